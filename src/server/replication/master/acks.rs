//! WAIT, WAITAOF and `min-replicas-to-write`.
//!
//! Blocks a client until enough replicas have acknowledged its last write, and requests ACKs from the replicas.
//!
//! Invariants: a waiting client is `BLOCKED` and has exactly one [`Waiter`]. Waiters are rechecked when a replica sends
//! an ACK, not when another client starts to wait.
//!
//! Counterpart in C Redis: `waitCommand`, `processClientsWaitingReplicas`, `refreshGoodSlavesCount`.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_coordination::repl::master::{Ack, Acked};
use redstart_os::sys::clock::Clock;
use redstart_store::call::options::timeout_millis;
use redstart_store::call::{Call, ClientIndex, ClientRef, CmdError, CmdResult, Origin};
use redstart_store::config::Config;

use crate::Server;
use crate::client::Flags;
use crate::client::clients::Clients;
use crate::exec::Exec;
use crate::exec::blocking::{ROLE_CHANGED, UNBLOCKED, UnblockReason};
use crate::exec::checks::SlowPathFlags;
use crate::persistence::aof::AofOffset;
use crate::replication::{GETACK_FSYNC, Replication};

const NOT_AN_INTEGER: CmdError = CmdError::Fixed("ERR value is not an integer or out of range");

const AOF_DISABLED: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// A client blocked in WAIT or WAITAOF.
#[derive(Clone, Copy, Debug)]
pub struct Waiter {
    client_ref: ClientRef,
    condition: WaitCondition,
    deadline: Option<Millis>,
}

/// The condition that a client in WAIT or WAITAOF is waiting for.
#[derive(Clone, Copy, Debug)]
struct WaitCondition {
    /// The replication offset that the replicas must acknowledge.
    offset: u64,
    replicas: i64,
    disk: Option<LocalFsync>,
}

/// The local part of WAITAOF: waiting for an fsync of this server's own AOF.
#[derive(Clone, Copy, Debug)]
struct LocalFsync {
    /// The AOF offset that must be fsynced.
    aof_offset: AofOffset,
    needed: bool,
}

impl super::Master {
    /// Returns the earliest timeout of all clients blocked in WAIT or WAITAOF.
    pub fn next_deadline(&self) -> Option<Millis> {
        self.waiters.iter().filter_map(|waiter| waiter.deadline).min()
    }

    fn take_waiter(&mut self, clients: &mut Clients, client_ref: ClientRef) -> Option<Waiter> {
        let waiters = &mut self.waiters;
        let at = waiters.iter().position(|waiter| waiter.client_ref == client_ref)?;
        let waiter = waiters.remove(at);
        if clients.find_any(client_ref).is_some() {
            clients.unpark(client_ref.index);
        }
        Some(waiter)
    }

    /// Cancels the WAIT or WAITAOF of a client that is disconnecting.
    pub fn drop_ack_wait(&mut self, clients: &mut Clients, client_index: ClientIndex) {
        let client_ref = clients[client_index].reference(client_index);
        self.take_waiter(clients, client_ref);
    }
}

impl Replication {
    /// Returns the number of replicas whose lag is within `min-replicas-max-lag`.
    pub fn good_replicas(&self, clock: &Clock, config: &Config) -> usize {
        self.replicas.count_good(clock.steady(), i64::from(config.min_replicas_max_lag))
    }

    /// Returns true if `min-replicas-to-write` is satisfied.
    pub fn has_enough_replicas(&self, clock: &Clock, config: &Config) -> bool {
        self.is_replica() || self.good_replicas(clock, config) >= config.min_replicas_to_write as usize
    }
}

impl Exec {
    pub fn refresh_min_replicas(&mut self, config: &Config) {
        let on = config.min_replicas_to_write > 0 && config.min_replicas_max_lag > 0;
        self.set_flag(SlowPathFlags::MIN_REPLICAS, on);
    }
}

impl Server {
    /// Handles WAIT.
    pub fn wait_for_replicas(&mut self, call: &mut Call<'_>) -> CmdResult {
        if self.replication.is_replica() {
            return Err(CmdError::Fixed("ERR WAIT cannot be used with replica instances. Send it to the master."));
        }
        let replicas = num::parse_i64(call.arg(1)).ok_or(NOT_AN_INTEGER)?;
        let deadline = timeout_millis(call.arg(2), self.clock.steady())?;
        // Wait for the last write of any client, because this client may have read that write's result, or may have
        // made the write on another connection.
        let offset = self.replication.last_write_offset();
        self.block_for_acks(call, WaitCondition { offset, replicas, disk: None }, deadline)
    }

    /// Handles WAITAOF, which waits for fsyncs of this server's own AOF and of the replicas' AOFs.
    pub fn wait_for_disk(&mut self, call: &mut Call<'_>) -> CmdResult {
        if self.replication.is_replica() {
            return Err(CmdError::Fixed("ERR WAITAOF cannot be used with replica instances. Send it to the master."));
        }
        let local = num::parse_i64(call.arg(1)).ok_or(NOT_AN_INTEGER)?;
        if !(0..=1).contains(&local) {
            return Err(CmdError::Fixed("ERR value is out of range, value must between 0 and 1"));
        }
        let replicas = num::parse_i64(call.arg(2)).ok_or(NOT_AN_INTEGER)?;
        if replicas < 0 {
            return Err(CmdError::Fixed("ERR value is out of range, must be positive"));
        }
        let deadline = timeout_millis(call.arg(3), self.clock.steady())?;
        if local > 0 && !self.persistence.aof.is_on() {
            return Err(CmdError::Fixed(AOF_DISABLED));
        }
        let offset = self.replication.last_write_offset();
        let disk = Some(LocalFsync { aof_offset: self.persistence.aof.end_offset(), needed: local > 0 });
        self.block_for_acks(call, WaitCondition { offset, replicas, disk }, deadline)
    }

    fn block_for_acks(&mut self, call: &mut Call<'_>, condition: WaitCondition, deadline: Option<Millis>) -> CmdResult {
        let client_ref = call.caller.client;
        if self.is_wait_satisfied(&condition) || call.caller.origin != Origin::Client {
            self.write_wait_reply(&condition, call.reply);
            return Ok(());
        }
        let client_index = client_ref.index;
        self.clients.park(client_index);
        if condition.disk.is_some_and(|disk| disk.needed) {
            self.persistence.aof.request_fsync();
        }
        let master = &mut self.replication.master;
        master.waiters.push(Waiter { client_ref, condition, deadline });
        master.wants_acks = true;
        Ok(())
    }

    /// Returns the number of replicas that have acknowledged the offset in `condition`, and whether the local AOF has
    /// been fsynced as far as `condition` requires.
    fn wait_progress(&self, condition: &WaitCondition) -> (i64, bool) {
        let all = &self.replication.replicas;
        let replicas = if condition.disk.is_some() {
            all.count_disk_acks(condition.offset)
        } else {
            all.count_acks(condition.offset)
        };
        let replicas = replicas as i64;
        (replicas, condition.disk.is_some_and(|disk| self.persistence.aof.is_durable(disk.aof_offset)))
    }

    fn is_wait_satisfied(&self, condition: &WaitCondition) -> bool {
        let (replicas, on_disk) = self.wait_progress(condition);
        replicas >= condition.replicas && condition.disk.is_none_or(|disk| on_disk || !disk.needed)
    }

    fn write_wait_reply(&self, condition: &WaitCondition, reply: &mut redstart_base::resp::ReplyBuf) {
        let (replicas, on_disk) = self.wait_progress(condition);
        if condition.disk.is_some() {
            reply.array(2);
            reply.int(i64::from(on_disk));
        }
        reply.int(replicas);
    }

    /// Handles REPLCONF ACK from a replica.
    pub fn replica_acked(&mut self, client_index: ClientIndex, acked: Acked) {
        let now = self.clock.steady();
        let id = self.clients[client_index].id.0;
        let mut ack = self.replication.replicas.ack(id, acked, now);
        if ack == Ack::CheckChild {
            self.reap_child();
            ack = self.replication.replicas.ack(id, acked, now);
        }
        if ack == Ack::StartStream {
            self.clients.schedule_write(client_index);
        }
        self.replication.master.acked = true;
    }

    /// Sends REPLCONF GETACK if a client in WAIT or WAITAOF needs it, and unblocks the clients whose condition is met.
    /// Called from `before_sleep`.
    pub(super) fn process_replica_acks(&mut self) {
        if self.replication.master.wants_acks && !self.pause.freezes_dataset() {
            self.replication.master.wants_acks = false;
            self.request_replica_acks();
        }
        let disk_waits = self.replication.master.waiters.iter().any(|waiter| waiter.condition.disk.is_some());
        if disk_waits && self.persistence.aof.is_on() {
            self.poll_background_fsyncs();
        }
        if std::mem::take(&mut self.replication.master.acked) || disk_waits {
            self.unblock_satisfied_waiters();
            self.tick_failover();
            self.continue_shutdown();
        }
    }

    /// Appends REPLCONF GETACK to the replication stream. While a WAITAOF waits for replicas, it also requests an fsync.
    pub fn request_replica_acks(&mut self) {
        if !self.replication.replicas.is_empty() && self.replication.is_propagating() {
            let needs_fsync = |waiter: &Waiter| waiter.condition.disk.is_some() && waiter.condition.replicas > 0;
            let argument = if self.replication.master.waiters.iter().any(needs_fsync) { GETACK_FSYNC } else { b"*" };
            self.feed_control_command(&[b"REPLCONF", b"GETACK", argument]);
        }
    }

    fn unblock_satisfied_waiters(&mut self) {
        let met: Vec<ClientRef> = {
            let waiters = self.replication.master.waiters.iter();
            waiters.filter(|waiter| self.is_wait_satisfied(&waiter.condition)).map(|waiter| waiter.client_ref).collect()
        };
        met.into_iter().for_each(|client_ref| {
            self.end_ack_wait(client_ref, UnblockReason::Timeout);
        });
        if !self.persistence.aof.is_on() {
            let needs = |waiter: &&Waiter| waiter.condition.disk.is_some_and(|disk| disk.needed);
            let lost: Vec<ClientRef> =
                self.replication.master.waiters.iter().filter(needs).map(|waiter| waiter.client_ref).collect();
            lost.into_iter().for_each(|client_ref| {
                self.finish_ack_wait(client_ref, Some(AOF_DISABLED.as_bytes()));
            });
        }
    }

    /// Unblocks the clients whose WAIT or WAITAOF has timed out. Called when the event loop runs its timers.
    pub fn time_out_ack_waits(&mut self) {
        if self.replication.master.waiters.is_empty() {
            return;
        }
        let now = self.clock.steady();
        let waiters = self.replication.master.waiters.iter();
        let timed_out = waiters.filter(|waiter| waiter.deadline.is_some_and(|at| at <= now));
        let timed_out: Vec<ClientRef> = timed_out.map(|waiter| waiter.client_ref).collect();
        timed_out.into_iter().for_each(|client_ref| {
            self.end_ack_wait(client_ref, UnblockReason::Timeout);
        });
    }

    /// Unblocks a client in WAIT or WAITAOF, replying with the number of acknowledgements so far or with an error.
    /// Returns false if the client was not in one of those commands.
    pub fn end_ack_wait(&mut self, client_ref: ClientRef, why: UnblockReason) -> bool {
        self.finish_ack_wait(client_ref, (why == UnblockReason::Error).then_some(UNBLOCKED))
    }

    /// Fails all pending WAIT and WAITAOF commands and closes their clients when this server becomes a replica. The
    /// writes that they wait for are no longer propagated, and later ACKs refer to a different stream.
    pub fn end_ack_waits_for_new_role(&mut self) {
        for waiter in self.replication.master.waiters.clone() {
            self.finish_ack_wait(waiter.client_ref, Some(ROLE_CHANGED));
            if let Some(client) = self.clients.find(waiter.client_ref) {
                client.flags.insert(Flags::CLOSE_AFTER_REPLY);
            }
        }
    }

    fn finish_ack_wait(&mut self, client_ref: ClientRef, error: Option<&[u8]>) -> bool {
        let Some(waiter) = self.replication.master.take_waiter(&mut self.clients, client_ref) else { return false };
        self.reply_to_blocked(client_ref.index, |srv, reply| match error {
            Some(error) => {
                reply.error(error);
                srv.stats.count_error(error);
            }
            None => srv.write_wait_reply(&waiter.condition, reply),
        });
        self.blocking.resume(client_ref);
        true
    }
}
