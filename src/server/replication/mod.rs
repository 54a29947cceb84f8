//! The driver of the replication cores in `repl`.
//!
//! Holds the state ([`Replication`]) and feeds this server's writes into the replication stream. `master` serves
//! replicas, and `replica` replicates from a master. `group` implements `min-replicas-to-ack`. All decisions are made in `repl`.
//!
//! Invariants: the stream is generated here only while this server is a master. A replica forwards its master's stream
//! byte for byte.
//!
//! Counterpart in C Redis: `replication.c`.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_coordination::repl::restart::RestartCheck;
use redstart_coordination::repl::{Backlog, Failover, Ids, Replicas, Resume, command};
use redstart_os::sys::alloc::unforked::UnforkedBuffer;
use redstart_store::call::effects::{PropagationBuffer, Targets};

use crate::Server;
use crate::cluster::slot_records::SlotRecords;
use crate::exec::propagate::{Feed, Wrap};
use crate::persistence::aof::Aof;
use crate::sentinel::lease::LeaseState;

/// The argument of REPLCONF GETACK that asks a replica to fsync its AOF. Other servers ignore the argument.
const GETACK_FSYNC: &[u8] = b"FSYNC";

mod final_offset;
pub mod group;
pub mod master;
pub mod replica;
pub(crate) mod restart;

pub use replica::{LocalExpires, ReplicaState};

#[derive(Debug)]
pub struct Replication {
    pub ids: Ids,
    pub backlog: Backlog,
    pub replicas: Replicas,
    pub failover: Failover,
    pub restart: RestartCheck,
    copy_back: Option<replica::CopyBack>,
    /// The state of the write lease that sentinels grant to this master. It determines whether the master may accept
    /// writes.
    pub lease: LeaseState,
    pub group: group::AckGroup,
    /// The state of the connections to this server's replicas.
    pub master: master::Master,
    /// On a replica, the state of the link to the master.
    pub replica_state: Option<Box<ReplicaState>>,
    /// The replication id and offset of the data loaded at startup. Kept until they are used to request a partial
    /// resync.
    resume_at_start: Option<Resume>,
    /// The keys with a TTL that clients of a writable replica have written. The master will not expire them.
    pub local_expires: LocalExpires,
    /// The atomic slot migrations that this replica's Redis or Valkey master has in progress, as of the applied
    /// replication offset.
    pub slot_records: SlotRecords,
    /// True if this server is a replica, or will be one once loading has finished.
    replica: bool,
    /// True while the child process of a full sync is being forked, and in that child.
    is_starting_sync: bool,
    feed: Feed,
    /// The latest range of replication offsets that contains no writes, only this server's PING and REPLCONF GETACK
    /// commands.
    control_range: (u64, u64),
}

impl Replication {
    pub fn new(id: RunId, backlog_size: u64, now: Millis) -> Replication {
        Replication {
            ids: Ids::new(id),
            backlog: Backlog::new(backlog_size, UnforkedBuffer::default()),
            replicas: Replicas::new(now),
            failover: Failover::default(),
            restart: RestartCheck::default(),
            copy_back: None,
            lease: LeaseState::default(),
            group: group::AckGroup::default(),
            master: master::Master::default(),
            replica_state: None,
            resume_at_start: None,
            local_expires: LocalExpires::default(),
            slot_records: SlotRecords::default(),
            replica: false,
            is_starting_sync: false,
            feed: Feed::default(),
            control_range: (0, 0),
        }
    }

    /// Returns the replication offset after the last write by any client, ignoring any PING or REPLCONF GETACK that
    /// follows it.
    pub fn last_write_offset(&self) -> u64 {
        match (self.backlog.offset(), self.control_range) {
            (offset, (from, to)) if offset == to => from,
            (offset, _) => offset,
        }
    }

    /// Returns true if this server's writes are added to the replication stream.
    #[inline]
    pub fn is_propagating(&self) -> bool {
        self.backlog.is_active() && !self.replica
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        self.replica
    }

    /// Returns true while this master copies newer data from a replica. It then counts as a replica, without `replicaof`.
    pub(crate) fn is_copying_back(&self) -> bool {
        self.copy_back.is_some() && self.replica
    }

    /// Records that this server, if it is a replica, has made a change that its master has not sent.
    pub(crate) fn record_replica_write(&mut self, aof: &mut Aof) {
        if self.replica_state.is_some() {
            self.ids.mark_diverged(self.ids.id);
            aof.differs_from_stream = true;
        }
    }

    /// Sets the configured role at startup, before the dataset is loaded.
    pub fn expect_role(&mut self, replica: bool) {
        self.replica = replica;
    }
}

impl Server {
    /// Appends the commands of an execution unit to the replication stream.
    pub(crate) fn feed_replicas(&mut self, ops: &PropagationBuffer, wrap: Wrap) {
        let replication = &mut self.replication;
        let (start, mut opened) = (replication.backlog.offset(), false);
        replication.feed.write(ops, wrap, Targets::REPLICAS, |bytes| opened |= replication.backlog.append(bytes));
        let streamed = replication.backlog.offset() - start;
        if streamed > 0 {
            self.charge_stream(streamed as usize);
        }
        if opened {
            self.check_replicas_output();
        }
    }

    /// Appends a control command that modifies no data, such as PING, to the replication stream.
    pub(crate) fn feed_control_command(&mut self, args: &[&[u8]]) {
        let from = self.replication.last_write_offset();
        let opened = self.replication.backlog.append(&command(args));
        self.replication.control_range = (from, self.replication.backlog.offset());
        if opened {
            self.check_replicas_output();
        }
    }
}
