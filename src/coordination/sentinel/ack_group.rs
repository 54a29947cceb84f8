//! The failover of a group that uses `min-replicas-to-ack`.
//!
//! The sentinel that leads the failover fences the servers, reads their positions from INFO, and promotes the newest.
//! The old master takes part too, and may be elected again. `crate::repl::group` has the rules. `lineage` decides which
//! servers belong to the group, and `advice` helps the administrator if no election is possible.
//!
//! Invariants: the servers enforce the rules, so a stale or concurrent failover can delay writes but not lose them.
//! A server is fenced only if the election is expected to succeed, because a fence stops a working replication link.
//!
//! Counterpart in C Redis: none.

mod advice;
mod lineage;

use redstart_base::millis::Millis;
use redstart_base::resp::reader::Element;

use super::core::{Facts, Level, Sentinel};
use super::failover::{Failover, Protocol};
use super::instance::{FailoverBackoff, InstanceId, Key, Master, Server};
use super::instance_link::PendingRequest;
use crate::repl::group::{Report, Term, Voter, choose, outage_without};

/// A server counts as reachable for this long after its last INFO, which is requested every second.
const REACHABLE_MS: i64 = 2_000;
/// How long the master must be without a usable term before it counts as down. A handover takes less time.
const GRACE_MS: i64 = 400;
/// How long each step waits for the servers that have not replied, if the others are enough.
const REPLY_MS: i64 = 500;
/// How long the sentinel waits for enough servers to confirm the fence. Each of them needs two fsyncs. Every failed
/// attempt adds this time once more, so that an election also ends on slower disks.
const FENCE_MS: i64 = 10_000;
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

    /// Returns true if writes may have been acknowledged under the guarantee, so that a failover needs an election. A
    /// server that is loading or has lost its files reports no members, so the directive alone is enough, unless the
    /// master is known to run without it.
    pub(super) fn is_ack_group(&self) -> bool {
        let is_off = self.server.info_at.is_some() && self.server.info.ack_report.is_none();
        // Even then, a replica that is loading may turn out to be a former member.
        let is_loading =
            |server: &Server| server.info.is_loading && server.info.ack_report.is_some() && server.down_since.is_none();
        let may_have_former_member =
            self.generation.is_some() && self.replicas.values().any(|it| is_loading(&it.server));
        self.has_members() || may_have_former_member || self.group_id.is_some() || self.has_ack_reports() && !is_off
    }

    /// Returns true if the master or a running replica reports that the group has members.
    pub(super) fn has_members(&self) -> bool {
        let is_member = |server: &Server| {
            server.info.ack_report.as_ref().is_some_and(|report| !report.record.membership.is_empty())
        };
        is_member(&self.server)
            || self.replicas.values().any(|it| it.server.down_since.is_none() && is_member(&it.server))
    }

    /// Returns true if the master has needed an election for long enough to count as down.
    pub(super) fn awaits_election(&self) -> bool {
        let has_lasted =
            |since: Option<Millis>, ms: i64| since.is_some_and(|at| self.server.info_at >= Some(at.plus(ms)));
        has_lasted(self.needs_election_since, GRACE_MS) || has_lasted(self.cut_off_since, self.config.down_after)
    }

    /// Returns the command to send instead of REPLICAOF NO ONE, which would end the guarantee. After a handover the
    /// server is the master already, and must not be promoted again if it has lost that role since.
    pub(super) fn promotion_command(&self) -> Option<Vec<String>> {
        let failover = self.failover.as_ref()?;
        if failover.has_tried_handover() && self.is_ack_group() {
            return Some(vec!["PING".into()]);
        }
        let ballot = failover.ballot()?;
        let (term, offset) = ballot.elected?;
        Some(vec!["SLAVEOF".into(), "LEAD".into(), format!("{} {term} {offset}", ballot.term)])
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

fn cannot_promise(server: &Server) -> bool {
    server.info.ack_problem.as_ref().is_some_and(|text| text.contains("can't write"))
}

impl Sentinel {
    fn is_reachable(&self, facts: &Facts, server: &Server) -> bool {
        self.is_up(server) && server.info_at.is_some_and(|at| facts.now.since(at) <= REACHABLE_MS)
    }

    /// Returns the servers of the group for which `takes_part` returns true, and their last reports in the same order.
    fn voters(
        &self,
        facts: &Facts,
        key: Key,
        takes_part: impl Fn(InstanceId, &Server, &Report) -> bool,
    ) -> (Vec<InstanceId>, Vec<Voter<'_>>) {
        let master = &self.masters[&key];
        let excludes_master = master.failover.as_ref().is_some_and(Failover::excludes_master);
        let mut instances = Vec::new();
        let mut voters = Vec::new();
        for (instance, server) in master.servers(key) {
            let Some(report) = master.report_of(server).filter(|it| takes_part(instance, server, it)) else { continue };
            debug_assert!(!master.has_foreign_data(server), "a server of another group is not counted");
            let is_master = instance == InstanceId::Master(key);
            // A server with a full disk sends reports, but answers PING with an error, so no replica could follow it.
            let fails_pings = self.unresponsive_ms(facts, instance) > master.config.down_after;
            let priority = match server.info.priority {
                _ if master.is_former_member(server) => None,
                _ if is_master => (!excludes_master && !fails_pings).then_some(0),
                0 => None,
                _ if fails_pings => Some(i64::MAX),
                priority => Some(priority),
            };
            instances.push(instance);
            voters.push(Voter { report, priority, is_master });
        }
        (instances, voters)
    }

    /// Runs the election rules on the last reports of the servers for which `takes_part` returns true.
    fn elect_among(
        &self,
        facts: &Facts,
        key: Key,
        takes_part: impl Fn(InstanceId, &Server, &Report) -> bool,
    ) -> Result<(InstanceId, &Report), String> {
        let (instances, voters) = self.voters(facts, key, takes_part);
        let is_former = |id: &InstanceId| self.server(*id).is_some_and(|it| self.masters[&key].is_former_member(it));
        if !instances.is_empty() && instances.iter().all(is_former) {
            return Err(
                "the servers that answer have not synchronized since the master continued without them".to_owned()
            );
        }
        choose(&voters).map(|index| (instances[index], voters[index].report))
    }

    /// Returns true if the master rejects writes, although its replicas could elect one of them and acknowledge writes.
    fn is_master_cut_off(&self, facts: &Facts, key: Key) -> bool {
        let master = &self.masters[&key];
        let Some(own) = master.report_of(&master.server) else { return false };
        if !own.is_leading || !master.server.info.ack_rejects_writes {
            return false;
        }
        // Only replicas that have followed this master count. A fault that would affect any master, such as a wrong
        // password, then causes one failover and not an endless series.
        let (_, voters) = self.voters(facts, key, |instance, server, report| {
            let has_followed = report.record.term == own.record.term && !server.info.is_syncing;
            instance == InstanceId::Master(key)
                || has_followed && server.info.priority != 0 && self.is_reachable(facts, server)
        });
        debug_assert!(voters[0].is_master);
        let replicas = voters.len() - 1;
        replicas > master.server.info.acks && outage_without(&voters, &[0]).is_none()
    }

    /// Returns the server that an election would choose now. With `without_master`, assumes that the master has failed,
    /// and that a server that cannot write its group file does not recover.
    pub(super) fn predict_election(&self, facts: &Facts, key: Key, without_master: bool) -> Result<InstanceId, String> {
        let takes_part = |instance: InstanceId, server: &Server, _: &Report| {
            let is_left_out = without_master && (instance == InstanceId::Master(key) || cannot_promise(server));
            self.is_reachable(facts, server) && !is_left_out
        };
        self.elect_among(facts, key, takes_part).map(|(instance, _)| instance)
    }

    /// Updates whether the master needs an election: it has no term, or an unfinished election has fenced a replica.
    pub(super) fn check_master_term(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let needs_election = master.server.info.ack_report.as_ref().is_some_and(|own| {
            let is_fenced = |server: &Server| {
                // A replica that was promoted by force forgets its term when it is made a replica again.
                let report = master.report_of(server).filter(|report| !report.record.is_lone_master());
                let promised = report.map(|report| report.record.promised);
                self.is_reachable(facts, server) && promised.is_some_and(|it| !own.record.term.admits(it))
            };
            let has_fenced_replica = master.replicas.values().any(|replica| is_fenced(&replica.server));
            let is_resuming = master.server.info.is_loading && own.record.is_resumable();
            master.has_members()
                && !is_resuming
                && (!own.is_leading || has_fenced_replica && self.predict_election(facts, key, false).is_ok())
        });
        let is_cut_off = self.is_master_cut_off(facts, key);
        let is_reachable = self.is_reachable(facts, &master.server);
        let master = self.masters.get_mut(&key).expect("master exists");
        master.cut_off_since = is_cut_off.then(|| master.cut_off_since.unwrap_or(facts.now));
        if needs_election || master.is_foreign(&master.server) {
            master.needs_election_since.get_or_insert(facts.now);
        } else if master.needs_election_since.take().is_some() && master.failover.is_none() && is_reachable {
            // The sentinel that this one has voted for announces nothing if it elects the same master again.
            master.backoff = None;
        }
    }

    pub(super) fn advance_election(&mut self, facts: &Facts, key: Key, failover: &Failover) -> Step {
        let (master, started) = (&self.masters[&key], failover.started);
        let Some(ballot) = failover.ballot() else {
            return self.fence_servers(facts, key, started);
        };
        let waited = facts.now.since(ballot.since);
        let is_fenced = |report: &Report| report.record.promised == ballot.term;
        let is_awaited = |server: &Server| {
            let is_behind = |report: &Report| report.record.promised < ballot.term && !server.info.is_loading;
            let is_alive = server.down_since.is_none() || server.info_at >= Some(started);
            // At first, the error may be that of an earlier write.
            let has_failed = cannot_promise(server) && waited > REACHABLE_MS;
            self.is_up(server) && is_alive && !has_failed && master.report_of(server).is_some_and(is_behind)
        };
        let awaits = master.servers(key).any(|(_, it)| is_awaited(it));
        let (instance, report) = match self.elect_among(facts, key, |_, server, it| self.is_up(server) && is_fenced(it))
        {
            Ok(_) if awaits && waited < REPLY_MS => return Step::Waiting,
            Err(_) if awaits && waited < FENCE_MS * (1 + i64::from(master.failures.min(5))) => return Step::Waiting,
            Err(why) => return Step::Impossible(why),
            Ok(elected) => elected,
        };
        let elected = report.offset.map(|offset| (report.record.term, offset));
        debug_assert!(elected.is_some(), "a candidate knows its offset");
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
        if let Err(why) = self.elect_among(facts, key, |_, server, _| is_current(server)) {
            let may_improve = master.servers(key).any(|(_, it)| is_awaited(it));
            return if may_improve { Step::Waiting } else { Step::Impossible(why) };
        }
        let reports = || master.servers(key).filter_map(|(id, it)| Some((id, master.report_of(it)?)));
        let highest = reports().map(|(_, report)| report.record.promised).max().unwrap_or_default();
        let instances: Vec<InstanceId> = reports().map(|(instance, _)| instance).collect();
        debug_assert!(!instances.is_empty(), "the election is expected to succeed");
        let term = highest.next(self.rng.next_u64());
        for instance in instances {
            let request = vec![b"SLAVEOF".to_vec(), b"FENCE".to_vec(), term.to_string().into_bytes()];
            self.send_request(instance, PendingRequest::Fence, request);
        }
        self.set_ballot(key, Some(Ballot { term, since: facts.now, elected: None }));
        Step::Waiting
    }

    pub(super) fn on_fence_reply(&mut self, instance: InstanceId, reply: Element<'_>) {
        if let (Element::Error(text), Some(server)) = (reply, self.server(instance)) {
            let (address, text) = (self.display_address(&server.address), text.escape_ascii());
            self.log(Level::Warning, format!("{address} does not take part in the election: {text}"));
        }
    }

    pub(super) fn set_ballot(&mut self, key: Key, ballot: Option<Ballot>) {
        self.update_failover(key, |failover| failover.protocol = Protocol::Election(ballot));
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
}
