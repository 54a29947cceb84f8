//! Key eviction: keeps used memory below `maxmemory`.
//!
//! Keys are evicted before a command runs. If that runs out of time, the remaining excess is deferred to the event loop,
//! which evicts once per iteration. Later commands evict only for growth beyond the deferred excess. They therefore do
//! not each wait for the same excess, and sustained writes still wait for the evictions that they cause.
//!
//! If nothing can be evicted, a pre-execution check rejects commands that need memory. Victims are chosen by
//! `redstart_store::keyspace::evict`.
//!
//! Invariants: one cycle takes at most the time of its `Budget`, plus 16 keys. The effects of an eviction (DEL or UNLINK,
//! the `evicted` event, watchers) are applied here.
//!
//! Counterpart in C Redis: `performEvictions`, `getMaxmemoryState`.
//!
//! # What counts as used memory
//!
//! Used memory is the sum of all live allocations (`alloc::used_memory`, two counters that are always exact), minus
//! four things:
//!
//! * **Free space in the databases' arenas** (`Keyspace::spare_bytes`). An arena allocates 16 KiB pages and releases
//!   them only when they are empty. If pages were counted, most evictions would free nothing and too many keys would be
//!   evicted. Counting entries makes each eviction free exactly its entry's size, and each write into a hole add
//!   exactly its size. Redis counts the same way, since `used_memory` excludes the holes in its allocator's pages. The
//!   cost is also the same: a hole cannot be reused for another size, so resident memory may exceed the limit, which
//!   shows as fragmentation. The same applies to the space that removed members leave in the arena of a large
//!   collection.
//! * **Memory of the Lua states.** It is mostly garbage, which eviction cannot free. INFO reports it as
//!   `used_memory_vm_total`, without the freed blocks that the states keep for reuse.
//! * **Replication and AOF buffers.** They grow with the DELs that eviction itself generates
//!   (`Server::mem_not_counted_for_evict`).
//! * **Unsent output beyond an allowance.** `client::unread` and `client::messages` limit it.
//!
//! Hash tables count in full. A table grows in 64 KiB segments, so memory can exceed the limit by that much until the
//! next command.
//!
//! # Lazy freeing
//!
//! Memory that the background thread has yet to free (`Bio::pending_bytes`) is taken into account: if it covers the
//! excess, no key is evicted. The command waits for the thread within its time budget and then runs even if memory is
//! still above the limit. This lets a client that makes room with a DEL, which frees in the background, use that room
//! right away.

use std::time::Duration;

use redstart_base::resp::ReplyBuf;
use redstart_os::sys::alloc;
use redstart_os::sys::clock::{ns_since, ticks};
use redstart_store::call::{Class, Effects, Event};
use redstart_store::config::{Config, MaxmemoryPolicy};
use redstart_store::keyspace::db::KeyScope;
use redstart_store::keyspace::evict::{Eviction, Policy, Rank};
use redstart_store::keyspace::{Keyspace, Removal, RemovedValue, discard};
use redstart_store::metrics::stall::Cause;

use crate::Server;
use crate::client::unread::{self, UnreadOutput};
use crate::diagnostics::latency;
use crate::exec::checks::SlowPathFlags;
use crate::replication::Replication;

const EVICTED: Event = Event::new(Class::EVICTED, "evicted");
/// Keys evicted between two checks of the time budget.
const KEYS_PER_TIME_CHECK: usize = 16;
/// An excess that has been deferred may grow up to `1 / DEFERRED_SHARE` of `maxmemory`, which allows for a burst of large
/// writes.
const DEFERRED_SHARE: u64 = 32;
/// Deferred eviction may extend an event loop iteration by `1 / CATCH_UP_SHARE` of its duration, up to `CATCH_UP_NS_MAX`.
/// With only a fixed time limit, it would make little progress on a busy server.
const CATCH_UP_SHARE: u64 = 2;
const CATCH_UP_NS_MAX: u64 = 50_000_000;
/// Polling interval while waiting for the background thread to free memory.
const LAZYFREE_POLL_INTERVAL: Duration = Duration::from_micros(50);

#[derive(Default)]
pub struct Evict {
    eviction: Eviction,
    pub unread: UnreadOutput,
    pub pool_peaks: alloc::pools::PoolPeaks,
    /// True if eviction ran out of time while memory was above `maxmemory`. It continues in the next event loop
    /// iterations.
    pub running: bool,
    /// The bytes above `maxmemory` for which commands do not evict, because the event loop does.
    deferred: usize,
    /// True if memory was above `maxmemory` with nothing left to evict when the current command began.
    pub out_of_memory: bool,
    /// When used memory went above `maxmemory`, in monotonic microseconds.
    exceeded_since_us: Option<u64>,
    /// Total duration of the earlier periods in which used memory was above `maxmemory`.
    exceeded_us: u64,
    /// The state in which used memory was last found to be within `maxmemory`.
    last_fit: MemoryState,
}

/// Values that are cheap to read, and of which at least one changes when memory can have grown beyond `maxmemory`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct MemoryState {
    allocated: usize,
    /// A write can fill free space in an arena without allocating.
    dirty: u64,
    limit: u64,
    uncounted_output: usize,
}

impl Evict {
    /// Returns the milliseconds spent above `maxmemory`: in total, and since the limit was last exceeded.
    pub fn exceeded_ms(&self, now_us: u64) -> (u64, u64) {
        let current = self.exceeded_since_us.map_or(0, |since| now_us.saturating_sub(since));
        ((self.exceeded_us + current) / 1000, current / 1000)
    }

    /// Starts eviction after `maxmemory` has been lowered. The whole new excess can then be deferred.
    pub fn restart(&mut self) {
        self.running = true;
        self.deferred = 0;
    }

    /// Lets the event loop continue an eviction cycle that ran out of time with `excess` bytes above `limit`.
    fn defer(&mut self, excess: usize, limit: u64) {
        self.running = true;
        if self.deferred == 0 || excess < self.deferred || excess as u64 <= limit / DEFERRED_SHARE {
            self.deferred = excess;
        }
    }

    /// Resets the eviction timers for CONFIG RESETSTAT.
    pub fn reset_stats(&mut self) {
        (self.exceeded_since_us, self.exceeded_us) = (None, 0);
    }
}

/// What an eviction cycle runs for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Trigger {
    Command,
    EventLoop,
}

/// The result of an eviction cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EvictResult {
    Fits,
    /// Memory is still above `maxmemory`, but more can be freed.
    Shrinking,
    /// Memory is above `maxmemory`, and nothing can be evicted.
    OutOfMemory,
}

/// Returns the time limit of one eviction cycle, in nanoseconds.
fn time_limit_ns(tenacity: u32) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(tenacity as i32 - 10)) as u64,
        _ => u64::MAX,
    }
}

pub(crate) fn policy(configured: MaxmemoryPolicy) -> Option<Policy> {
    let (scope, rank) = match configured {
        MaxmemoryPolicy::AllkeysLru | MaxmemoryPolicy::AllkeysLrm => (KeyScope::All, Rank::Lru),
        MaxmemoryPolicy::AllkeysLfu => (KeyScope::All, Rank::Lfu),
        MaxmemoryPolicy::AllkeysRandom => (KeyScope::All, Rank::Random),
        MaxmemoryPolicy::VolatileLru | MaxmemoryPolicy::VolatileLrm => (KeyScope::Volatile, Rank::Lru),
        MaxmemoryPolicy::VolatileLfu => (KeyScope::Volatile, Rank::Lfu),
        MaxmemoryPolicy::VolatileTtl => (KeyScope::Volatile, Rank::Ttl),
        MaxmemoryPolicy::VolatileRandom => (KeyScope::Volatile, Rank::Random),
        MaxmemoryPolicy::Noeviction => return None,
    };
    Some(Policy { scope, rank })
}

/// Returns the policy in effect. In import mode a master evicts nothing, because later imported writes may need any key.
pub(crate) fn active_policy(config: &Config) -> Option<Policy> {
    policy(config.maxmemory_policy).filter(|_| !config.import_mode || config.replicaof.is_some())
}

/// Returns true if the policy evicts keys and the dataset has some that it may evict.
pub(crate) fn has_evictable_keys(ks: &Keyspace, config: &Config) -> bool {
    active_policy(config).is_some_and(|policy| {
        if policy.scope == KeyScope::All { ks.total_keys() > 0 } else { ks.total_volatile_keys() > 0 }
    })
}

/// Returns false while the server must not evict. During a load, the best keys to evict may not be loaded yet. During a
/// client pause, the dataset must not change.
pub(crate) fn is_active(srv: &Server) -> bool {
    let writes_paused =
        srv.pause.is_on() || srv.exec.has_flag(SlowPathFlags::LEASE) || srv.replication.group.rejects_writes();
    !(srv.exec.has_flag(SlowPathFlags::LOADING) || writes_paused || is_left_to_master(&srv.replication, &srv.config))
}

fn is_left_to_master(replication: &Replication, config: &Config) -> bool {
    replication.is_replica() && config.replica_ignore_maxmemory
}

/// Frees the record of evicted keys if the configuration no longer needs it, or if it is too large for the remaining
/// keys.
pub fn trim_eviction_history(ks: &mut Keyspace, config: &Config) {
    let is_needed = config.maxmemory > 0 && config.maxmemory_policy.is_lfu();
    ks.eviction_history.trim(if is_needed { ks.total_keys() } else { 0 });
}

fn us_since(began: u64) -> u64 {
    ns_since(began) / 1000
}

/// The time budget of one eviction cycle.
struct Budget {
    start: u64,
    limit_ns: u64,
}

impl Budget {
    fn is_spent(&self) -> bool {
        ns_since(self.start) > self.limit_ns
    }
}

impl Server {
    /// Returns the number of bytes by which used memory exceeds `maxmemory`, or `None` if it is within the limit.
    pub(crate) fn excess_memory(&self) -> Option<usize> {
        let limit = usize::try_from(self.config.maxmemory).unwrap_or(usize::MAX);
        // Common case: the allocator's total, an upper bound on used memory, is within the limit. Reading that total
        // takes only two loads.
        if limit == 0 || alloc::used_memory() <= limit {
            return None;
        }
        let used = self.used_memory().saturating_sub(self.mem_not_counted_for_evict() + self.evict.unread.not_counted);
        used.checked_sub(limit).filter(|excess| *excess > 0)
    }

    #[inline]
    fn memory_state(&self) -> MemoryState {
        MemoryState {
            allocated: alloc::used_memory(),
            dirty: self.exec.dirty,
            limit: self.config.maxmemory,
            uncounted_output: self.evict.unread.not_counted,
        }
    }

    /// Returns true if a quick test shows that `perform_evictions` has nothing to do. In a full cache the allocator's
    /// total is always above the limit, so the test also accepts the state that `excess_memory` has last accepted.
    #[inline]
    pub fn can_skip_eviction(&self) -> bool {
        let state = self.memory_state();
        let fits = state.allocated as u64 <= state.limit || state == self.evict.last_fit;
        // A replica that does not evict must still limit unread messages.
        let is_exempt = || is_left_to_master(&self.replication, &self.config) && !self.evict.unread.has_new_messages;
        // Only `perform_evictions` resets these two fields.
        !self.evict.out_of_memory && (fits && self.evict.exceeded_since_us.is_none() || is_exempt())
    }

    /// Evicts keys before a command if needed, and records whether the server is still out of memory. `reply` is
    /// the reply buffer of the command's client, if that client gets replies.
    pub fn perform_evictions(&mut self, reply: Option<&ReplyBuf>) {
        // Never evict during a transaction or script: the DELs would be propagated ahead of its earlier writes.
        if self.config.maxmemory > 0 && !self.exec.units.is_open() {
            self.evict.out_of_memory = self.evict_within_time(reply, Trigger::Command) == EvictResult::OutOfMemory;
        }
    }

    /// Continues an eviction cycle that ran out of time. Called in every event loop iteration.
    pub fn continue_eviction(&mut self) {
        // Messages also arise without a command, as from the cluster bus.
        if std::mem::take(&mut self.evict.unread.has_new_messages) {
            unread::check(self, None);
        }
        if self.evict.running {
            self.evict.running = self.evict_within_time(None, Trigger::EventLoop) == EvictResult::Shrinking;
            if !self.evict.running {
                self.evict.deferred = 0;
            }
        }
    }

    fn start_budget(&self, trigger: Trigger) -> Budget {
        let mut limit_ns = time_limit_ns(self.config.maxmemory_eviction_tenacity);
        if trigger == Trigger::EventLoop {
            limit_ns = limit_ns.max((self.event_loop.awake_ns() / CATCH_UP_SHARE).min(CATCH_UP_NS_MAX));
        }
        Budget { start: ticks(), limit_ns }
    }

    fn evict_within_time(&mut self, reply: Option<&ReplyBuf>, trigger: Trigger) -> EvictResult {
        unread::check(self, reply);
        if !is_active(self) {
            return EvictResult::Fits;
        }
        let state = self.memory_state();
        let tolerated = if trigger == Trigger::Command { self.evict.deferred } else { 0 };
        let memory = match self.excess_memory() {
            None => {
                self.evict.last_fit = state;
                EvictResult::Fits
            }
            Some(excess) if excess <= tolerated => EvictResult::Shrinking,
            Some(excess) => {
                let budget = self.start_budget(trigger);
                let memory = self.evict_keys(excess, tolerated, &budget);
                self.diagnostics.record_work(
                    &self.config,
                    Cause::Eviction,
                    latency::EVICTION_CYCLE,
                    us_since(budget.start),
                );
                memory
            }
        };
        let now_us = self.clock.mono_us();
        match memory {
            EvictResult::Fits => {
                let since = self.evict.exceeded_since_us.take();
                self.evict.exceeded_us += since.map_or(0, |since| now_us.saturating_sub(since));
            }
            _ => _ = self.evict.exceeded_since_us.get_or_insert(now_us),
        }
        memory
    }

    /// Evicts until used memory is at most `tolerated` bytes above `maxmemory`, or the budget is spent.
    #[cold]
    fn evict_keys(&mut self, mut excess: usize, tolerated: usize, budget: &Budget) -> EvictResult {
        // Free the pooled buffers before evicting keys, or buffers left over from invalidation messages cause more
        // evictions.
        self.exec.buffers.free_pool();
        if self.bio.pending_bytes() >= excess {
            self.await_background(budget);
            self.diagnostics.record_latency(&self.config, latency::EVICTION_LAZYFREE, us_since(budget.start));
        }
        // Count memory that the background thread has yet to free as already freed. Read that amount before the memory
        // usage: in the opposite order, a free that completes between the two reads would be missed by both.
        let pending = self.bio.pending_bytes();
        match self.excess_memory() {
            Some(rest) if rest > pending => excess = rest,
            _ => return EvictResult::Fits,
        }
        let Some(policy) = active_policy(&self.config) else { return EvictResult::OutOfMemory };
        self.replication.record_replica_write(&mut self.persistence.aof);
        let mut freed = pending as isize;
        let mut fx = Effects { mask: self.exec.effect_mask, ..Effects::default() };
        let (mut evicted, mut key) = (0, Vec::new());
        while freed < excess.saturating_sub(tolerated) as isize {
            let Some(gain) = self.evict_one(policy, &mut key, &mut fx) else {
                self.drain_server_side(&mut fx);
                if self.evict.unread.evicted_since > 0 {
                    // Unread messages stop counting when the last evictable key is gone.
                    unread::measure(self, None);
                }
                return if self.await_background(budget) { EvictResult::Fits } else { EvictResult::OutOfMemory };
            };
            freed += gain;
            evicted += 1;
            if evicted % KEYS_PER_TIME_CHECK == 0 {
                self.drain_server_side(&mut fx);
                if budget.is_spent() {
                    self.evict.defer((excess as isize - freed).max(0) as usize, self.config.maxmemory);
                    break;
                }
            }
        }
        self.drain_server_side(&mut fx);
        if freed < excess as isize { EvictResult::Shrinking } else { EvictResult::Fits }
    }

    /// Evicts one key. Returns the bytes freed, immediately or later, or `None` if there is no
    /// candidate. `key` is a reusable buffer for the key's name.
    fn evict_one(&mut self, policy: Policy, key: &mut Vec<u8>, fx: &mut Effects) -> Option<isize> {
        let (samples, lazy) = (self.config.maxmemory_samples as usize, self.config.lazyfree_lazy_eviction);
        let db = self.evict.eviction.victim(&mut self.ks, policy, samples, key)?;
        let (before, garbage) = (self.used_memory(), fx.garbage.len());
        let began = ticks();
        let taken = self.ks.remove(db, key, Removal::Evicted).expect("the eviction victim exists");
        // A string that unsent replies refer to is freed only later. It counts as their memory from now on.
        let left_to_replies = match &taken {
            RemovedValue::Shared(string) if !string.is_unique() => string.capacity(),
            _ => 0,
        };
        discard(taken, lazy, fx);
        // What search indexes held for the key is part of the gain, and can be much more than the key itself.
        self.subscribers.deliver(&mut self.ks);
        if self.config.latency_monitor_threshold > 0 {
            self.diagnostics.record_latency(&self.config, latency::EVICTION_DEL, us_since(began));
        }
        let lazy_bytes: usize = fx.garbage[garbage..].iter().map(|g| g.bytes).sum();
        // Measure the freed memory before recording the DEL and the notifications, whose allocations would distort the
        // result.
        let gain = before as isize - self.used_memory() as isize + (lazy_bytes + left_to_replies) as isize;
        self.stats.evicted_keys += 1;
        self.evict.unread.evicted_since += gain.max(0) as usize;
        fx.also_propagate(db, &[if lazy { b"UNLINK".as_slice() } else { b"DEL" }, key]);
        fx.notify(db, EVICTED, key);
        fx.touch(db, key);
        Some(gain)
    }

    /// Waits, within the time budget, for the background thread to free memory. Returns true if usage is then within
    /// `maxmemory`.
    fn await_background(&self, budget: &Budget) -> bool {
        loop {
            if self.excess_memory().is_none() {
                return true;
            }
            if self.bio.pending_bytes() == 0 || budget.is_spent() {
                return false;
            }
            std::thread::sleep(LAZYFREE_POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenacity_time_limit_is_linear_then_exponential() {
        assert_eq!([0, 1, 10].map(time_limit_ns), [0, 50_000, 500_000]);
        assert_eq!(time_limit_ns(11), 575_000);
        let minutes = time_limit_ns(99) / 1_000_000_000 / 60;
        assert_eq!((minutes, time_limit_ns(100)), (2, u64::MAX));
    }

    #[test]
    fn every_policy_except_noeviction_evicts() {
        use redstart_store::config::Choice;
        for configured in MaxmemoryPolicy::NAMES.iter().map(|(_, value)| *value) {
            let name = configured.name();
            let Some(policy) = policy(configured) else {
                assert_eq!(name, "noeviction");
                continue;
            };
            assert_eq!(policy.scope == KeyScope::Volatile, name.starts_with("volatile-"));
            let rank = format!("{:?}", policy.rank).to_ascii_lowercase();
            // The LRM policies rank by idle time too. They differ only in what resets it.
            assert!(name.replace("lrm", "lru").ends_with(&rank), "{name} {rank}");
        }
    }
}
