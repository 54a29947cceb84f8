//! A model of a data server: the behaviour that sentinels can observe, and the writes that the server holds.
//!
//! It covers roles, INFO, the commands that sentinels send, and FAILOVER. The caller supplies the time and simulates
//! the network.
//!
//! Invariant: a replica has the data that its master had at their last contact.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::sentinel::{FinalOffset, Lease};

use super::rule_mutations;

/// The port of all servers, which differ by host.
pub const PORT: u16 = 6379;

pub struct Server {
    pub is_up: bool,
    /// The index of this server's master, if it is a replica.
    pub master: Option<usize>,
    /// The index of this server's master as last saved by CONFIG REWRITE.
    pub disk: Option<usize>,
    /// How long CONFIG REWRITE blocks this server.
    pub rewrite_ms: i64,
    pub priority: i64,
    /// Supports the FAILOVER command, which Redis added in 6.2.
    pub supports_failover: bool,
    /// If true, this replica receives nothing, although its link stays up.
    pub is_lagging: bool,
    /// If true, this replica reports that it has skipped a command.
    pub has_skipped: bool,
    /// If true, a restart restores the data and the replication id.
    pub is_persistent: bool,
    /// If true, a restart restores a snapshot from before the last failover.
    pub has_old_snapshot: bool,
    /// Whether a restart restores the replication offset. False models an AOF, which stores no replication id or
    /// offset.
    pub restores_offset: bool,
    pub writes: Vec<u64>,
    pub reports_keys: bool,
    run_id: RunId,
    pub replid: RunId,
    replid2: RunId,
    /// Since when the replication link has been down. `None` while it is up.
    pub link_down_since: Option<i64>,
    has_synced: bool,
    /// The target replica and the deadline of a FAILOVER in progress.
    pub failover: Option<(usize, i64)>,
    pub loads_until: i64,
    /// Whether the server supports the write leases that sentinels grant. False models a Redis or Valkey server.
    pub supports_leases: bool,
    pub lease: Lease,
    /// The contents of the lease file, from which a restarted master learns that it needs a write lease from the
    /// sentinels.
    lease_file: Option<String>,
    /// The number of times this server has become a master.
    pub term: u32,
    /// A write whose reply is delayed until all replicas that could be promoted have received it.
    pub pending_write: Option<u64>,
}

/// The simulation state that a server needs for its INFO reply. Replicas are given by index.
pub struct View<'a> {
    pub now: i64,
    pub clock: i64,
    pub replicas: Vec<usize>,
    pub host: &'a dyn Fn(usize) -> String,
}

impl Server {
    pub fn new(master: Option<usize>, rng: &mut Rng) -> Server {
        let mut lease = Lease::default();
        lease.set_fail_point(rule_mutations::fail_point());
        Server {
            is_up: true,
            master,
            disk: master,
            rewrite_ms: 0,
            priority: 100,
            supports_failover: true,
            is_lagging: false,
            has_skipped: false,
            is_persistent: true,
            has_old_snapshot: false,
            restores_offset: true,
            writes: Vec::new(),
            reports_keys: true,
            run_id: RunId::random(rng),
            replid: RunId::random(rng),
            replid2: RunId::ZERO,
            link_down_since: Some(0),
            has_synced: false,
            failover: None,
            loads_until: 0,
            supports_leases: true,
            lease,
            lease_file: None,
            term: 0,
            pending_write: None,
        }
    }

    /// Restarts the server from its persisted state. `clock` is the reading of its own clock.
    pub fn restart(&mut self, now: i64, clock: i64, rng: &mut Rng) {
        (self.is_up, self.master, self.failover) = (true, self.disk, None);
        (self.run_id, self.link_down_since, self.has_synced) = (RunId::random(rng), Some(now), false);
        self.replid2 = match self.is_persistent && self.restores_offset {
            true if self.has_old_snapshot => RunId::random(rng),
            true => self.replid,
            false => RunId::ZERO,
        };
        self.replid = RunId::random(rng);
        let lease_file = self.lease_file.as_ref().filter(|_| self.master.is_none());
        self.lease =
            lease_file.map_or_else(Lease::default, |lease_file| Lease::resume(Millis(clock), lease_file, true));
        self.lease.set_fail_point(rule_mutations::fail_point());
        (self.pending_write, self.term) = (None, self.term + 1);
        if !self.is_persistent {
            self.writes.clear();
        }
    }

    /// Promotes the server to master. `clock` is the reading of its own clock.
    pub fn promote(&mut self, clock: i64, rng: &mut Rng) {
        let was_master = self.master.is_none();
        // Start a new term (period as master) also for a master without a write lease: it may have been replaced and
        // chosen again.
        self.term += u32::from(!was_master || !self.lease.is_held(Millis(clock)));
        self.lease.on_promotion(Millis(clock), was_master);
        if self.master.take().is_some() {
            self.replid2 = self.replid;
            self.replid = RunId::random(rng);
        }
        self.link_down_since = None;
        self.save_lease_file();
    }

    pub fn abort_failover(&mut self, clock: i64, rng: &mut Rng) {
        if self.failover.take().is_some() && self.master.is_some() {
            self.promote(clock, rng);
        }
    }

    pub fn follow(&mut self, master: usize, now: i64, clock: i64) {
        if self.master.is_none() {
            self.lease.on_demotion(Millis(clock));
            self.pending_write = None;
        }
        if self.master != Some(master) {
            (self.master, self.link_down_since, self.has_synced) = (Some(master), Some(now), false);
        }
    }

    /// If this server is a master, saves the file that records its need for a write lease across restarts.
    pub fn save_lease_file(&mut self) {
        if self.master.is_none() {
            self.lease_file = self.lease.to_file();
        }
    }

    /// Replicates the master's data.
    pub fn copy(&mut self, replid: RunId, writes: &[u64]) {
        let known = self.writes.len();
        if known <= writes.len() && self.writes.last() == known.checked_sub(1).map(|last| &writes[last]) {
            self.writes.extend_from_slice(&writes[known..]);
        } else {
            self.writes = writes.to_vec();
        }
        (self.replid, self.link_down_since, self.has_synced) = (replid, None, true);
    }

    /// Returns true if the server accepts client writes.
    pub fn accepts_writes(&self, now: i64) -> bool {
        self.is_up && self.master.is_none() && self.failover.is_none() && now >= self.loads_until
    }

    /// Deletes all present and future keys, as FLUSHALL or their expiry does. The offset is unaffected.
    pub fn delete_keys(&mut self) {
        self.reports_keys = false;
    }

    fn offset(&self) -> u64 {
        self.writes.len() as u64 * 10 + 1
    }

    /// Returns what this master announces at a clean shutdown.
    pub fn final_offset(&self, now: i64) -> FinalOffset {
        FinalOffset { replids: [self.replid, self.replid2], stamp: now * 1_000, offset: Some(self.offset()) }
    }

    pub fn info(&self, view: &View<'_>) -> String {
        let mut text = format!("# Server\r\nrun_id:{}\r\n# Replication\r\n", self.run_id);
        text += &format!("server_time_usec:{}\r\n", view.now * 1_000);
        let offset = if self.restores_offset || self.has_synced { self.offset() } else { 1 };
        text += &format!("loading:{}\r\n", u8::from(view.now < self.loads_until));
        if self.reports_keys && !self.writes.is_empty() {
            text += &format!("db0:keys={},expires=0\r\n", self.writes.len());
        }
        if self.supports_leases {
            text += "lease_protocol:2\r\n";
        }
        if self.master.is_none() && self.lease.is_monitored(Millis(view.clock)) {
            text += &format!("sentinel_lease:{}\r\n", if self.lease.is_on() { "held" } else { "off" });
            text.extend(self.lease.off_reason().map(|reason| format!("sentinel_lease_reason:{reason}\r\n")));
        }
        match self.master {
            None => text += "role:master\r\n",
            Some(master) => {
                let status = if self.link_down_since.is_none() { "up" } else { "down" };
                let host = (view.host)(master);
                text += &format!("role:slave\r\nmaster_host:{host}\r\nmaster_port:{PORT}\r\n");
                text += &format!("master_link_status:{status}\r\nslave_repl_offset:{offset}\r\n");
                if let Some(since) = self.link_down_since {
                    let seconds = if self.has_synced { (view.now - since) / 1_000 } else { -1 };
                    text += &format!("master_link_down_since_seconds:{seconds}\r\n");
                }
                if self.has_skipped {
                    text += "slave_skipped_commands:1\r\n";
                }
                text += &format!("slave_priority:{}\r\nreplica_announced:1\r\n", self.priority);
            }
        }
        for (number, replica) in view.replicas.iter().enumerate() {
            let host = (view.host)(*replica);
            text += &format!("slave{number}:ip={host},port={PORT},state=online,offset={offset},lag=0\r\n");
        }
        if self.failover.is_some() {
            text += "master_failover_state:failover-in-progress\r\n";
        }
        text + &format!(
            "master_repl_offset:{offset}\r\nmaster_replid:{}\r\nmaster_replid2:{}\r\n",
            self.replid, self.replid2
        )
    }
}
