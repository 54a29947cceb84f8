//! The FAILOVER command, on the master that hands over its role and on the replica that takes over.
//!
//! Supplies the inputs of `repl::Failover` and executes its actions.
//!
//! Counterpart in C Redis: `failoverCommand`, `updateFailoverStatus`, the start of `syncCommand`.

use redstart_base::millis::Millis;
use redstart_coordination::repl::failover::{Candidate, Command, FailoverAction, FailoverFacts};
use redstart_coordination::repl::group::Hello;
use redstart_coordination::repl::master::PeerState;
use redstart_coordination::repl::replica::Address;
use redstart_os::sys::clock::Clock;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::config::MasterAddr;

use super::sync::log_line;
use crate::Server;
use crate::client::clients::Clients;
use crate::exec::pause::{PausePurpose, PauseScope};
use crate::replication::Replication;
use crate::replication::group::roles;

impl Replication {
    fn failover_facts<'a>(&self, clock: &Clock, replicas: &'a [Candidate]) -> FailoverFacts<'a> {
        FailoverFacts { now: clock.steady(), is_replica: self.is_replica(), offset: self.last_write_offset(), replicas }
    }

    fn failover_candidates(&self, clients: &Clients) -> Vec<Candidate> {
        let peers = self.replicas.iter();
        peers
            .filter_map(|peer| {
                let client = clients.get(self.master.peer(peer.id)?.index)?;
                let (host, port) = client.replica_address();
                Some(Candidate { host, port, online: peer.state == PeerState::Online, ack_offset: peer.ack_offset })
            })
            .collect()
    }
}

impl Server {
    /// Handles FAILOVER.
    pub fn failover(&mut self, call: &mut Call<'_>) -> CmdResult {
        let refused = |text: &str| CmdError::text(format!("ERR {text}"));
        if self.config.cluster_enabled {
            return Err(refused("FAILOVER not allowed in cluster mode. Use CLUSTER FAILOVER command instead."));
        }
        if call.args.is(1, "lease") {
            return self.failover_lease(call);
        }
        let args: Vec<&[u8]> = call.args.from(1).collect();
        let candidates = self.replication.failover_candidates(&self.clients);
        let facts = self.replication.failover_facts(&self.clock, &candidates);
        let mut needs_ack = false;
        let done = match Command::parse(&args).map_err(refused)? {
            Command::Abort => self.replication.failover.abort(),
            Command::Start(options) => {
                needs_ack = !candidates
                    .iter()
                    .any(|replica| replica.ack_offset >= facts.offset && options.allows_target(replica));
                self.replication.failover.start(options, &facts)
            }
        };
        done.map_err(refused)?;
        // Request an ACK now: replicas send one only once a second, and clients stay paused until it arrives. Skip this
        // if a failover target is already up to date. That replica could be promoted before it reads the GETACK, and
        // would then lack part of the stream.
        if needs_ack {
            self.request_replica_acks();
        }
        self.run_failover_actions();
        call.reply.ok();
        // Make `before_sleep` check the failover without waiting for an ACK, as the target may already be up to date.
        self.replication.master.acked = true;
        Ok(())
    }

    /// Checks whether a running failover can proceed or has timed out.
    pub(super) fn tick_failover(&mut self) {
        if self.replication.failover.is_active() {
            let candidates = self.replication.failover_candidates(&self.clients);
            let facts = self.replication.failover_facts(&self.clock, &candidates);
            self.replication.failover.tick(&facts);
            self.run_failover_actions();
        }
    }

    /// Handles the reply to PSYNC FAILOVER, with which the target replica accepts or refuses to become the master.
    pub fn on_failover_psync_reply(&mut self, accepted: bool) {
        self.replication.failover.on_psync_reply(accepted);
        self.run_failover_actions();
    }

    /// Executes the actions that the FAILOVER state machine has queued. Must be called after each input to that state
    /// machine.
    pub fn run_failover_actions(&mut self) {
        while let Some(action) = self.replication.failover.take_action() {
            match action {
                FailoverAction::PauseWrites => {
                    self.pause_clients(PausePurpose::Failover, PauseScope::Writes, Millis(i64::MAX))
                }
                FailoverAction::ResumeWrites => self.unpause_clients(PausePurpose::Failover),
                FailoverAction::ReplicateFrom(target) => self.hand_over_to(&target),
                FailoverAction::StayMaster => {
                    self.stop_following();
                }
                FailoverAction::Log(line) => log_line(line),
            }
        }
    }

    /// Makes this server a replica of `target` and asks `target` to take over as master.
    fn hand_over_to(&mut self, target: &Address) {
        self.follow_master(MasterAddr { host: target.host.clone(), port: target.port });
        if let Some(replica) = &mut self.replication.replica_state {
            replica.link.request_takeover();
        }
    }

    /// Handles `PSYNC ... FAILOVER`, by which the master asks this replica to take over.
    pub(super) fn on_psync_failover(&mut self, call: &Call<'_>, hello: Option<&Hello>) -> CmdResult {
        let id = call.arg(1);
        log::warn!("Failover request received for replid {}.", id.escape_ascii());
        if !self.replication.is_replica() {
            // The former master repeats its request if the reply was lost, and would resume its role after an error.
            let ids = &self.replication.ids;
            let has_its_writes = call.args.int(2).is_ok_and(|byte| (0..=ids.second_offset()).contains(&byte));
            if id.eq_ignore_ascii_case(ids.second_id().as_bytes()) && has_its_writes {
                return Ok(());
            }
            return Err(CmdError::Fixed("ERR PSYNC FAILOVER can't be sent to a master."));
        }
        if !id.eq_ignore_ascii_case(self.replication.ids.id.as_bytes()) {
            return Err(CmdError::Fixed("ERR PSYNC FAILOVER replid must match my replid."));
        }
        roles::take_over(self, hello)?;
        let client_info = self.describe(call.caller.client.index);
        log::info!("MASTER MODE enabled (failover request from '{client_info}')");
        Ok(())
    }
}
