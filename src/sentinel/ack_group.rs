//! The failover of a group that uses `min-replicas-to-ack`.
//!
//! The sentinel that leads the failover fences the servers, reads their positions from INFO, and promotes the newest.
//! The old master takes part too, and may be elected again. `crate::repl::group` has the rules.
//!
//! Invariants: the servers enforce the rules, so a stale or concurrent failover can delay writes but not lose them.
//! A server is fenced only if the election is expected to succeed, because a fence stops a working replication link.
//!
//! Counterpart in C Redis: none.

use super::core::{Facts, Level, Sentinel};
use super::instance::{FailoverBackoff, InstanceId, Key, Master, Server};
use super::instance_link::PendingRequest;
use crate::base::millis::Millis;
use crate::repl::group::{Report, Term, Voter, choose};

/// A server counts as reachable for this long after its last INFO, which is requested every second.
const REACHABLE_MS: i64 = 2_000;
/// How long the master must be without a usable term before it counts as down. A handover takes less time.
const GRACE_MS: i64 = 400;
/// How long each step waits for the servers that have not replied, if the others are enough.
const REPLY_MS: i64 = 500;
/// How long the sentinel waits for enough servers to confirm the fence. Each of them must fsync a file.
const FENCE_MS: i64 = 5_000;
/// After the old master is elected again, the time for the other sentinels to see that it is no longer down.
const RECOVERY_MS: i64 = 1_500;

/// The progress of an election among the servers.
#[derive(Clone, Copy, Debug)]
pub struct Ballot {
    pub(super) term: Term,
    since: Millis,
    /// The position that the chosen server has reported.
    elected: Option<(Term, u64)>,
}

/// The result of one step of an election.
pub(super) enum Step {
    Waiting,
    Promote(Key),
    /// The monitored master has the newest data and stays the master.
    MasterElected,
    Impossible(String),
}

impl Master {
    fn servers(&self, key: Key) -> impl Iterator<Item = (InstanceId, &Server)> {
        let replicas = self.replicas.values().map(move |it| (InstanceId::Replica(key, it.key), &it.server));
        [(InstanceId::Master(key), &self.server)].into_iter().chain(replicas)
    }

    /// Returns true if a server has `min-replicas-to-ack` set.
    pub(super) fn has_ack_reports(&self) -> bool {
        self.server.info.ack_report.is_some() || self.replicas.values().any(|it| it.server.info.ack_report.is_some())
    }

    /// Returns true if writes may have been acknowledged under the guarantee, so that a failover needs an election.
    ///
    /// A server without a record does not show that no group exists: it may be loading or may have lost its files,
    /// while the members are unreachable. Only a master that is known not to have the directive shows that.
    pub(super) fn is_ack_group(&self) -> bool {
        let lacks_directive = self.server.info_at.is_some() && self.server.info.ack_report.is_none();
        self.has_ack_members() || self.has_ack_reports() && !lacks_directive
    }

    /// Returns true if the master or a replica that is not down reports that the group has formed.
    fn has_ack_members(&self) -> bool {
        let is_member = |server: &Server| {
            server.info.ack_report.as_ref().is_some_and(|report| !report.record.membership.is_empty())
        };
        is_member(&self.server)
            || self.replicas.values().any(|it| it.server.down_since.is_none() && is_member(&it.server))
    }

    /// Returns true if the master has needed an election for long enough to count as down.
    pub(super) fn awaits_election(&self) -> bool {
        self.needs_election_since.is_some_and(|since| self.server.info_at >= Some(since.plus(GRACE_MS)))
    }

    /// Returns the command that promotes the chosen server, if the running failover has held an election.
    pub(super) fn lead_command(&self) -> Option<Vec<String>> {
        let ballot = self.failover.as_ref()?.ballot?;
        let (term, offset) = ballot.elected?;
        Some(vec!["FAILOVER".into(), "LEAD".into(), ballot.term.to_string(), term.to_string(), offset.to_string()])
    }
}

impl Ballot {
    /// Returns true if the chosen server reports that it is the master of this election's term.
    pub(super) fn is_won_by(&self, server: &Server) -> bool {
        server.info.ack_report.as_ref().is_some_and(|report| report.is_leading && report.record.term == self.term)
    }

    /// Returns true if the chosen server can no longer be promoted, because of a later election or a restart.
    pub(super) fn is_lost_by(&self, server: &Server) -> bool {
        server.info.ack_report.as_ref().is_none_or(|report| {
            let has_ended = report.record.term == self.term && !report.is_leading;
            report.record.promised != self.term || report.offset.is_none() || has_ended
        })
    }
}

impl Sentinel {
    fn is_reachable(&self, facts: &Facts, server: &Server) -> bool {
        self.is_up(server) && server.info_at.is_some_and(|at| facts.now.since(at) <= REACHABLE_MS)
    }

    /// Runs the election rules on the last reports of the servers for which `takes_part` returns true.
    fn elect_among(
        &self,
        key: Key,
        takes_part: impl Fn(InstanceId, &Server, &Report) -> bool,
    ) -> Result<(InstanceId, &Report), String> {
        let (mut instances, mut voters) = (Vec::new(), Vec::new());
        let reports = self.masters[&key].servers(key).filter_map(|(_, server)| server.info.ack_report.as_ref());
        let newest_term = reports.map(|report| report.record.term).max().unwrap_or_default();
        for (instance, server) in self.masters[&key].servers(key) {
            let Some(report) = server.info.ack_report.as_ref().filter(|it| takes_part(instance, server, it)) else {
                continue;
            };
            // On a tie the master stays, so that no client has to move.
            let priority = match instance {
                // A master that was promoted by force needs no quorum, so it must not win after a later term has begun.
                _ if report.record.membership.is_empty() && report.record.term < newest_term => None,
                InstanceId::Master(_) => Some(i64::MIN),
                _ => Some(server.info.priority).filter(|priority| *priority != 0),
            };
            instances.push(instance);
            voters.push(Voter { report, priority });
        }
        choose(&voters).map(|index| (instances[index], voters[index].report))
    }

    /// Returns the server that an election would choose now. With `without_master`, assumes that the master has failed.
    pub(super) fn predict_election(&self, facts: &Facts, key: Key, without_master: bool) -> Result<InstanceId, String> {
        let takes_part = |instance: InstanceId, server: &Server, _: &Report| {
            self.is_reachable(facts, server) && !(without_master && instance == InstanceId::Master(key))
        };
        self.elect_among(key, takes_part).map(|(instance, _)| instance)
    }

    /// Updates whether the master needs an election: it has no term, or an unfinished election has fenced a replica.
    pub(super) fn check_master_term(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let needs_election = master.server.info.ack_report.as_ref().is_some_and(|own| {
            let is_fenced = |server: &Server| {
                let promised = server.info.ack_report.as_ref().map(|report| report.record.promised);
                self.is_reachable(facts, server) && promised.is_some_and(|it| !own.record.term.admits(it))
            };
            let has_fenced_replica = master.replicas.values().any(|replica| is_fenced(&replica.server));
            master.has_ack_members()
                && (!own.is_leading || has_fenced_replica && self.predict_election(facts, key, false).is_ok())
        });
        let master = self.masters.get_mut(&key).expect("master exists");
        if needs_election {
            master.needs_election_since.get_or_insert(facts.now);
        } else if master.needs_election_since.take().is_some() && master.failover.is_none() {
            // The sentinel that this one has voted for announces nothing if it elects the same master again.
            master.backoff = None;
        }
    }

    /// Advances the election of the failover that began at `started`.
    pub(super) fn advance_election(&mut self, facts: &Facts, key: Key, started: Millis) -> Step {
        let master = &self.masters[&key];
        let Some(ballot) = master.failover.as_ref().and_then(|failover| failover.ballot) else {
            return self.fence_servers(facts, key, started);
        };
        let is_fenced = |report: &Report| report.record.promised == ballot.term;
        let is_awaited = |server: &Server| {
            let is_behind = |report: &Report| report.record.promised < ballot.term && !server.info.is_loading;
            let is_alive = server.down_since.is_none() || server.info_at >= Some(started);
            self.is_up(server) && is_alive && server.info.ack_report.as_ref().is_some_and(is_behind)
        };
        let (awaits, waited) = (master.servers(key).any(|(_, it)| is_awaited(it)), facts.now.since(ballot.since));
        let (instance, report) = match self.elect_among(key, |_, server, it| self.is_up(server) && is_fenced(it)) {
            Ok(_) if awaits && waited < REPLY_MS => return Step::Waiting,
            Err(_) if awaits && waited < FENCE_MS => return Step::Waiting,
            Err(why) => return Step::Impossible(why),
            Ok(elected) => elected,
        };
        let elected = report.offset.map(|offset| (report.record.term, offset));
        self.set_ballot(key, Some(Ballot { elected, ..ballot }));
        match instance {
            InstanceId::Replica(_, replica) => Step::Promote(replica),
            _ => Step::MasterElected,
        }
    }

    /// Asks all servers to ignore the masters of earlier terms, once their current INFO shows that they are enough.
    fn fence_servers(&mut self, facts: &Facts, key: Key, started: Millis) -> Step {
        let master = &self.masters[&key];
        let is_current = |server: &Server| self.is_up(server) && server.info_at >= Some(started);
        let is_awaited = |server: &Server| self.is_reachable(facts, server) && !is_current(server);
        if let Err(why) = self.elect_among(key, |_, server, _| is_current(server)) {
            let may_improve = master.servers(key).any(|(_, it)| is_awaited(it));
            return if may_improve { Step::Waiting } else { Step::Impossible(why) };
        }
        let reports = || master.servers(key).filter_map(|(id, it)| Some((id, it.info.ack_report.as_ref()?)));
        let highest = reports().map(|(_, report)| report.record.promised).max().unwrap_or_default();
        let instances: Vec<InstanceId> = reports().map(|(instance, _)| instance).collect();
        let term = highest.next(self.rng.next_u64());
        for instance in instances {
            let request = vec![b"FAILOVER".to_vec(), b"FENCE".to_vec(), term.to_string().into_bytes()];
            self.send_request(instance, PendingRequest::Ignored, request);
        }
        self.set_ballot(key, Some(Ballot { term, since: facts.now, elected: None }));
        Step::Waiting
    }

    pub(super) fn set_ballot(&mut self, key: Key, ballot: Option<Ballot>) {
        let master = self.masters.get_mut(&key).expect("master exists");
        master.failover.iter_mut().for_each(|failover| failover.ballot = ballot);
    }

    /// Ends the failover by promoting the monitored master again.
    pub(super) fn reinstate_master(&mut self, facts: &Facts, key: Key) {
        let instance = InstanceId::Master(key);
        self.announce_promotion(instance);
        self.send_replicaof(instance, None);
        let text = format!("The master of '{}' has the newest data and stays the master.", self.masters[&key].name);
        self.log(Level::Warning, text);
        self.emit(Level::Warning, "-failover-abort-master-elected", instance, "");
        self.abandon_failover(key);
        let master = self.masters.get_mut(&key).expect("master exists");
        master.backoff = Some(FailoverBackoff { until: facts.now.plus(RECOVERY_MS), leader: None, is_logged: true });
    }

    /// Returns the sentence of SENTINEL DOCTOR about the guarantee, if a server has `min-replicas-to-ack` set.
    pub(super) fn guarantee_report(&self, key: Key) -> Option<String> {
        let master = self.masters.get(&key).filter(|master| master.has_ack_reports())?;
        let known = master.servers(key).filter(|(_, it)| it.info_at.is_some() && it.down_since.is_none());
        let foreign = known.filter(|(_, it)| it.info.ack_report.is_none()).map(|(_, server)| {
            let address = self.display_address(&server.address);
            format!("{address} is a Redis or Valkey server or does not have the directive")
        });
        let peers = master.peers.values().filter(|peer| peer.holds_elections == Some(false)).map(|peer| {
            format!(
                "the sentinel at {} would promote a replica without an election",
                self.display_address(&peer.address)
            )
        });
        let mut reasons: Vec<String> = foreign.chain(peers).collect();
        if reasons.is_empty() {
            reasons.extend(master.server.info.ack_problem.clone());
        }
        Some(match reasons.is_empty() {
            true => "The guarantee of min-replicas-to-ack holds: a failover loses no acknowledged write.".to_owned(),
            false => format!("The guarantee of min-replicas-to-ack does not hold: {}.", reasons.join("; ")),
        })
    }
}
