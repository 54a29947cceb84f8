//! Replication: the driver of the cores in `repl`.
//!
//! *Duty:* the state ([`Replication`]), and the stream of operations as far as this server makes it. `master` serves
//! replicas, `replica` follows a master. *Does not know:* who may continue where, who shares a child, when to give up:
//! that is decided in `repl`.
//! *Invariants:* the stream is made here only while this server is a master; a replica passes on what its master says,
//! byte for byte. *Counterpart in C Redis:* `replication.c`.

use crate::base::ids::RunId;
use crate::base::millis::Millis;
use crate::call::effects::{PropagationBuffer, Targets};
use crate::repl::{Backlog, Failover, Ids, Replicas, Resume, command};
use crate::server::Server;
use crate::server::cluster::atomic_migration::AtomicMigrations;
use crate::server::propagate::{Feed, Wrap};
use crate::server::sentinel::lease::LeaseState;

pub mod master;
pub mod replica;

pub use replica::{LocalExpires, ReplicaState};

/// A larger buffer for one unit's operations is not kept.
const SCRATCH_MAX: usize = 256 * 1024;

#[derive(Debug)]
pub struct Replication {
    pub ids: Ids,
    pub backlog: Backlog,
    pub replicas: Replicas,
    pub failover: Failover,
    /// What sentinels allow this server as a master.
    pub lease: LeaseState,
    /// What this server keeps of its replicas' connections.
    pub master: master::Master,
    /// The way to the master, on a replica.
    pub replica_state: Option<Box<ReplicaState>>,
    /// What the snapshot told, until the master is followed.
    resume_at_start: Option<Resume>,
    /// What clients of a writable replica have made and nobody else will end.
    pub local_expires: LocalExpires,
    /// Slot migrations of a Redis or Valkey master that are under way at this point of the stream.
    pub atomic_migrations: AtomicMigrations,
    /// This server is a replica, or will be one as soon as everything is loaded.
    replica: bool,
    feed: Feed,
    /// Where a unit's operations become a piece of the stream.
    scratch: Vec<u8>,
    /// From the first offset to the second the stream holds requests of this server's own, and no change.
    control_range: (u64, u64),
}

impl Replication {
    pub fn new(id: RunId, backlog_size: u64, now: Millis) -> Replication {
        Replication {
            ids: Ids::new(id),
            backlog: Backlog::new(backlog_size),
            replicas: Replicas::new(now),
            failover: Failover::default(),
            lease: LeaseState::default(),
            master: master::Master::default(),
            replica_state: None,
            resume_at_start: None,
            local_expires: LocalExpires::default(),
            atomic_migrations: AtomicMigrations::default(),
            replica: false,
            feed: Feed::default(),
            scratch: Vec::new(),
            control_range: (0, 0),
        }
    }

    /// The offset behind the last change, whoever made it.
    pub fn last_write_offset(&self) -> u64 {
        match (self.backlog.offset(), self.control_range) {
            (offset, (from, to)) if offset == to => from,
            (offset, _) => offset,
        }
    }

    /// Whether operations become a stream.
    #[inline]
    pub fn is_propagating(&self) -> bool {
        self.backlog.is_active() && !self.replica
    }

    #[inline]
    pub fn is_replica(&self) -> bool {
        self.replica
    }

    /// At a start, before anything is loaded: the role that the configuration asks for.
    pub fn expect_role(&mut self, replica: bool) {
        self.replica = replica;
    }
}

impl Server {
    /// Adds a unit's operations to the stream.
    pub(in crate::server) fn feed_replicas(&mut self, ops: &PropagationBuffer, wrap: Wrap) {
        let replication = &mut self.replication;
        replication.scratch.clear();
        replication.feed.write(ops, wrap, Targets::REPLICAS, &mut replication.scratch);
        if !replication.scratch.is_empty() {
            let (opened, streamed) = (replication.backlog.append(&replication.scratch), replication.scratch.len());
            // The room of a large unit would count as data, and keys would go for it.
            if replication.scratch.capacity() > SCRATCH_MAX {
                replication.scratch = Vec::new();
            }
            self.charge_stream(streamed);
            if opened {
                self.check_replicas_output();
            }
        }
    }

    /// Adds a request of this server's own to the stream, which changes nothing.
    pub(in crate::server) fn feed_control_command(&mut self, args: &[&[u8]]) {
        let from = self.replication.last_write_offset();
        let opened = self.replication.backlog.append(&command(args));
        self.replication.control_range = (from, self.replication.backlog.offset());
        if opened {
            self.check_replicas_output();
        }
    }
}
