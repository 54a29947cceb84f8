//! [`MemoryBudget`]: checks an allocation whose size a client chooses, such as a filter's capacity, before it is made.
//!
//! The `maxmemory` check before each command assumes that a command allocates about as much as its arguments take. A
//! short command such as BF.RESERVE can ask for gigabytes, so its handler checks the size itself.
//!
//! Invariants: a command from the master or the AOF is rejected only if the allocator fails.
//!
//! Counterpart in C Redis: none.

use super::Keyspace;
use super::db::KeyScope;
use crate::call::{Call, CmdError};

/// The most that one command may allocate. The AOF reader's command buffer must be able to hold a DUMP payload of this
/// size.
const MAX_BYTES: u64 = 3 << 30;
/// The amount that a command may always allocate, like any other command that has passed the `maxmemory` check.
const MIN_BYTES: u64 = 64 * 1024;
/// The size that a reply may always have. A cache that evicts keys has no unused memory.
const MIN_REPLY_BYTES: u64 = 4 << 20;

const TOO_LARGE: CmdError = CmdError::Fixed("ERR the requested size exceeds the limit of 3 GiB");
const ABOVE_MAXMEMORY: CmdError = CmdError::Fixed("OOM the requested size does not fit within 'maxmemory'");
const ALLOCATION_FAILED: CmdError = CmdError::Fixed("OOM the requested size cannot be allocated");

/// What the keyspace knows about `maxmemory`.
#[derive(Clone, Copy, Debug)]
pub struct MemoryLimit {
    /// `maxmemory`, or 0 for no limit.
    pub bytes: u64,
    /// The keys that `maxmemory-policy` may evict, or `None` for `noeviction`.
    pub evictable: Option<KeyScope>,
    /// Returns the total of all live allocations.
    pub allocated: fn() -> usize,
    /// The allocated bytes outside the keyspace that do not count toward the limit, as of the last cron run.
    pub not_counted: usize,
}

impl MemoryLimit {
    pub(super) const NONE: MemoryLimit = MemoryLimit { bytes: 0, evictable: None, allocated: || 0, not_counted: 0 };
}

/// The memory that the current command may still allocate. It does not borrow the keyspace, so a handler can create it
/// first and use it while it modifies a value.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    claimed: u64,
    /// The bytes that `maxmemory` leaves for the command.
    room: u64,
    /// The limit that applies regardless of `maxmemory`.
    max: u64,
}

impl Keyspace {
    /// Returns the budget of the command `call`. It is the unused part of `maxmemory` plus the part that eviction can
    /// free, which is estimated from the share of evictable keys.
    pub fn memory_budget(&self, call: &Call<'_>) -> MemoryBudget {
        if call.caller.skips_size_limits() {
            return MemoryBudget::UNLIMITED;
        }
        MemoryBudget { claimed: 0, room: self.room_for_allocation().max(MIN_BYTES), max: MAX_BYTES }
    }

    /// Returns the budget for a reply that can be far larger than the data that it is computed from. It is at most
    /// `proto-max-bulk-len` and the unused part of `maxmemory`, because a reply is not worth evicting keys for.
    pub fn reply_budget(&self) -> MemoryBudget {
        let room = self.room_after_evicting(None).max(MIN_REPLY_BYTES);
        MemoryBudget { claimed: 0, room, max: self.settings.max_string }
    }

    fn room_for_allocation(&self) -> u64 {
        self.room_after_evicting(self.settings.memory_limit.evictable)
    }

    pub(super) fn room_after_evicting(&self, evictable: Option<KeyScope>) -> u64 {
        let limit = &self.settings.memory_limit;
        let used = || ((limit.allocated)().saturating_sub(self.spare_bytes() + limit.not_counted)) as u64;
        match evictable {
            _ if limit.bytes == 0 => u64::MAX,
            Some(KeyScope::All) => limit.bytes,
            Some(KeyScope::Volatile) => {
                let volatile = self.total_volatile_keys();
                let persistent_share = 1.0 - volatile as f64 / self.total_keys().max(1) as f64;
                limit.bytes.saturating_sub((used() as f64 * persistent_share) as u64)
            }
            None => limit.bytes.saturating_sub(used()),
        }
    }
}

impl MemoryBudget {
    pub const UNLIMITED: MemoryBudget = MemoryBudget { claimed: 0, room: u64::MAX, max: u64::MAX };

    /// Deducts `bytes` from the budget, or returns the error for the client. Compute `bytes` with saturating
    /// arithmetic.
    pub fn claim(&mut self, bytes: u64) -> Result<(), CmdError> {
        match self.claimed.saturating_add(bytes) {
            total if total > self.room => Err(ABOVE_MAXMEMORY),
            total if total > self.max => Err(TOO_LARGE),
            total => {
                self.claimed = total;
                Ok(())
            }
        }
    }

    /// Claims and allocates an empty vector with room for `len` elements.
    pub fn with_capacity<T>(&mut self, len: u64) -> Result<Vec<T>, CmdError> {
        self.claim(len.saturating_mul(size_of::<T>() as u64))?;
        let mut vector = Vec::new();
        let len = usize::try_from(len).map_err(|_| ALLOCATION_FAILED)?;
        vector.try_reserve_exact(len).map_err(|_| ALLOCATION_FAILED)?;
        Ok(vector)
    }

    /// Claims and allocates a vector of `len` default values. If `T` is a number, the pages of a large vector are not
    /// touched.
    pub fn zeroed<T: Clone + Default>(&mut self, len: u64) -> Result<Vec<T>, CmdError> {
        // The standard library has no fallible way to allocate zeroed memory, so try an uninitialised allocation first.
        drop(std::hint::black_box(self.with_capacity::<T>(len)?));
        Ok(vec![T::default(); len as usize])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_budget_adds_up_claims_and_keeps_them_after_a_refusal() {
        let mut budget = MemoryBudget { claimed: 0, room: 100, max: MAX_BYTES };
        assert_eq!(budget.zeroed::<u32>(20), Ok(vec![0; 20]));
        assert_eq!(budget.claim(21), Err(ABOVE_MAXMEMORY));
        assert_eq!(budget.claim(20), Ok(()));
    }

    #[test]
    fn memory_budget_under_a_volatile_policy_counts_only_keys_with_a_ttl_as_evictable() {
        use redstart_base::millis::Millis;

        use crate::call::DbId;
        use crate::keyspace::{Expire, NewValue};

        let mut ks = Keyspace::new(1, 1);
        for key in 0..100u8 {
            let expire = if key < 10 { Expire::At(Millis(1_000)) } else { Expire::Clear };
            ks.insert(DbId(0), &[key], NewValue::Int(1), expire, 0, Millis(0));
        }
        let evictable = Some(KeyScope::Volatile);
        ks.settings.memory_limit = MemoryLimit { bytes: 100 << 20, evictable, allocated: || 100 << 20, not_counted: 0 };
        assert_eq!(ks.room_for_allocation() >> 20, 10);
    }

    #[test]
    fn memory_budget_rejects_huge_sizes_without_maxmemory() {
        let mut budget = MemoryBudget { max: MAX_BYTES, ..MemoryBudget::UNLIMITED };
        assert_eq!(budget.zeroed::<u64>(u64::MAX), Err(TOO_LARGE));
        assert_eq!(MemoryBudget::UNLIMITED.clone().zeroed::<u64>(u64::MAX), Err(ALLOCATION_FAILED));
    }
}
