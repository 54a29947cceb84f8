//! The failover of a group that uses `min-replicas-to-ack`.
//!
//! The sentinel that leads the failover fences the servers, reads their positions from INFO, and promotes the newest.
//! The old master takes part too, and may be elected again. `crate::repl::group` has the rules.
//!
//! Invariants: the servers enforce the rules, so a stale or concurrent failover can delay writes but not lose them.
//! A server is fenced only if the election is expected to succeed, because a fence stops a working replication link.
//! A server of another group is neither fenced, counted nor elected. Nor is one of a later generation than the
//! master's, unless that generation has replaced the master. A server of an earlier generation is counted but not
//! elected.
//!
//! Counterpart in C Redis: none.

use std::cmp::{Ordering, Reverse};

use super::core::{Action, Facts, Level, Sentinel};
use super::instance::{FailoverBackoff, InstanceId, Key, Master, Server};
use super::instance_link::PendingRequest;
use crate::base::millis::Millis;
use crate::repl::group::{DataRank, GroupId, Outage, Record, Report, Term, Voter, choose, outage_without};
use crate::resp::reader::Element;

/// A server counts as reachable for this long after its last INFO, which is requested every second.
const REACHABLE_MS: i64 = 2_000;
/// After this long without an INFO, the sentinel may have missed the failure of a server or its promotion.
const WATCHED_MS: i64 = 3_000;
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

/// A reachable server of the group.
struct RankedServer<'a> {
    rank: DataRank,
    instance: InstanceId,
    server: &'a Server,
}

impl Master {
    fn servers(&self, key: Key) -> impl Iterator<Item = (InstanceId, &Server)> {
        let replicas = self.replicas.values().map(move |it| (InstanceId::Replica(key, it.key), &it.server));
        [(InstanceId::Master(key), &self.server)].into_iter().chain(replicas)
    }

    /// Compares the generation of a server's record with the monitored one. An unknown generation counts as equal.
    fn compare_generation(&self, record: &Record) -> Ordering {
        let both = record.lineage().zip(self.generation);
        both.map_or(Ordering::Equal, |(theirs, own)| theirs.generation.cmp(&own))
    }

    /// Returns true if the server belongs to another group than the monitored one, or has been detached from it by a
    /// forced promotion of another server than the master.
    pub(super) fn is_foreign(&self, server: &Server) -> bool {
        self.is_of_other_group(server) || self.has_later_generation(server) && !self.is_successor(server)
    }

    fn has_later_generation(&self, server: &Server) -> bool {
        let is_later = |report: &Report| self.compare_generation(&report.record).is_gt();
        !self.is_of_other_group(server) && server.info.ack_report.as_ref().is_some_and(is_later)
    }

    /// Returns true if this sentinel has seen the server leave a master that has kept running.
    pub(super) fn is_detached(&self, server: &Server) -> bool {
        server.is_watched && self.has_later_generation(server)
    }

    /// Returns true if an administrator has replaced the master by promoting this server or its master directly.
    pub(super) fn is_successor(&self, server: &Server) -> bool {
        let Some(theirs) = &server.info.ack_report else { return false };
        let (own, theirs) = (self.server.info.ack_report.as_ref(), &theirs.record.membership);
        // A master that has removed all those servers from its members has acknowledged writes without them.
        let members = own.map(|own| &own.record.membership).filter(|members| !members.is_empty());
        let has_member = theirs.all().any(|id| members.is_none_or(|members| members.all().any(|it| it == id)));
        let accepts_writes = self.is_leading() && !self.server.info.ack_rejects_writes;
        self.has_later_generation(server) && !server.is_watched && has_member && !accepts_writes
    }

    fn is_leading(&self) -> bool {
        self.server.down_since.is_none() && self.server.info.ack_report.as_ref().is_some_and(|own| own.is_leading)
    }

    /// Updates `Server::is_watched` of each replica.
    fn watch_replicas(&mut self, now: Millis) {
        let is_recent = |server: &Server| server.info_at.is_some_and(|at| now.since(at) <= WATCHED_MS);
        let is_leading = self.is_leading() && is_recent(&self.server);
        for replica in self.replicas.values_mut() {
            let server = &mut replica.server;
            let lineage = server.info.ack_report.as_ref().and_then(|report| report.record.lineage());
            let is_current = lineage.is_some_and(|lineage| Some(lineage.generation) == self.generation);
            server.is_watched = is_leading && is_recent(server) && (server.is_watched || is_current);
        }
    }

    fn is_of_other_group(&self, server: &Server) -> bool {
        let Some(report) = &server.info.ack_report else { return false };
        if let (Some(own), Some(theirs)) = (self.group_id, report.record.group_id()) {
            return own != theirs;
        }
        self.server.info.ack_report.as_ref().is_some_and(|master| master.record.is_of_other_group(&report.record))
    }

    /// Returns the server's last report, unless it belongs to another group.
    pub(super) fn report_of<'a>(&self, server: &'a Server) -> Option<&'a Report> {
        server.info.ack_report.as_ref().filter(|_| !self.is_foreign(server))
    }

    /// Returns true if the monitored master's report with another id shows that the old group has ended. It may instead
    /// come from a recreated server, or from the master of another group that has got this address.
    fn may_adopt(&self, id: GroupId, term: Term) -> bool {
        // Only an administrator starts a group by a command or with the keys of a backup.
        let is_deliberate = term.has_named(id) && (!term.is_first() || self.server.info.has_loaded_keys);
        let may_be_member = |server: &Server| {
            let theirs = server.info.ack_report.as_ref().and_then(|report| report.record.group_id());
            let is_gone = is_deliberate && server.down_since.is_some();
            !is_gone && (server.info_at.is_none() || server.info.is_loading || theirs == self.group_id)
        };
        self.group_id.is_none_or(|own| own == id) || !self.replicas.values().any(|it| may_be_member(&it.server))
    }

    /// Returns true if the master has lost its record, and no replica can be of the monitored generation.
    fn has_generation_ended(&self) -> bool {
        let is_elsewhere = |server: &Server| {
            let record = server.info.ack_report.as_ref().map(|report| &report.record);
            let generation = record.and_then(Record::lineage).map(|lineage| lineage.generation);
            server.info_at.is_some() && !server.info.is_loading && generation != self.generation
        };
        is_elsewhere(&self.server) && self.replicas.values().all(|replica| is_elsewhere(&replica.server))
    }

    /// Returns true if this replica of the master needs a REPLICAOF command that lets it leave another group.
    pub(super) fn must_change_group(&self, replica: &Server) -> bool {
        // A master that has started its group by itself may be the one that was recreated.
        let is_confirmed = self.report_of(&self.server).is_some_and(|report| !report.record.term.is_founding());
        let is_refused = self.is_foreign(replica) && !replica.info.is_link_up && !replica.info.is_syncing;
        is_refused && (is_confirmed || self.is_detached(replica) || !replica.info.has_data())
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
        self.has_members() || (self.has_ack_reports() || self.group_id.is_some()) && !is_off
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
        if failover.is_handed_over && self.is_ack_group() {
            return Some(vec!["PING".into()]);
        }
        let ballot = failover.ballot?;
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
        let excludes_master = master.failover.as_ref().is_some_and(|failover| failover.excludes_master);
        let mut instances = Vec::new();
        let mut voters = Vec::new();
        for (instance, server) in master.servers(key) {
            let Some(report) = master.report_of(server).filter(|it| takes_part(instance, server, it)) else { continue };
            let is_master = instance == InstanceId::Master(key);
            // A server with a full disk sends reports, but answers PING with an error, so no replica could follow it.
            let fails_pings = self.unresponsive_ms(facts, instance) > master.config.down_after;
            let priority = match server.info.priority {
                _ if master.compare_generation(&report.record).is_lt() => None,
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
        let is_earlier = |voter: &Voter<'_>| self.masters[&key].compare_generation(&voter.report.record).is_lt();
        if !voters.is_empty() && voters.iter().all(is_earlier) {
            return Err(
                "the servers that answer have not synchronized since the master was promoted by force".to_owned()
            );
        }
        choose(&voters).map(|index| (instances[index], voters[index].report))
    }

    /// Stores the id and the generation that the master reports, unless a replica may have the data of another group.
    pub(super) fn learn_group_id(&mut self, key: Key) {
        let master = self.masters.get_mut(&key).expect("master exists");
        let record = master.server.info.ack_report.as_ref().map(|report| &report.record);
        let learned = match record.and_then(|record| Some((record.lineage()?, record.term))) {
            Some((lineage, term)) if master.may_adopt(lineage.id, term) => (Some(lineage.id), Some(lineage.generation)),
            Some(_) => return,
            None if record.is_none() && !master.is_ack_group() => (None, None),
            // The replicas of the previous generation have the newest data that is left.
            None if master.has_generation_ended() => (master.group_id, None),
            None => return,
        };
        if (master.group_id, master.generation) != learned {
            // Without the generation, a restarted sentinel only repeats the wait for the master's report.
            let sync = learned.0 != master.group_id || learned.1 > Some(0);
            (master.group_id, master.generation) = learned;
            self.push_action(Action::Save { sync });
        }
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
        replicas > master.server.info.acks && outage_without(&voters, 0).is_none()
    }

    /// Returns the server that an election would choose now. With `without_master`, assumes that the master has failed,
    /// and that a server that cannot write its group file does not recover.
    pub(super) fn predict_election(&self, facts: &Facts, key: Key, without_master: bool) -> Result<InstanceId, String> {
        let takes_part = |instance: InstanceId, server: &Server, _: &Report| {
            let cannot_promise = server.info.ack_problem.as_ref().is_some_and(|text| text.contains("can't write"));
            let is_left_out = without_master && (instance == InstanceId::Master(key) || cannot_promise);
            self.is_reachable(facts, server) && !is_left_out
        };
        self.elect_among(facts, key, takes_part).map(|(instance, _)| instance)
    }

    /// Updates whether the master needs an election: it has no term, or an unfinished election has fenced a replica.
    pub(super) fn check_master_term(&mut self, facts: &Facts, key: Key) {
        self.masters.get_mut(&key).expect("master exists").watch_replicas(facts.now);
        let master = &self.masters[&key];
        let needs_election = master.server.info.ack_report.as_ref().is_some_and(|own| {
            let is_fenced = |server: &Server| {
                // A replica that was promoted by force forgets its term when it is made a replica again.
                let report = master.report_of(server).filter(|report| !report.record.is_lone_master());
                let promised = report.map(|report| report.record.promised);
                self.is_reachable(facts, server) && promised.is_some_and(|it| !own.record.term.admits(it))
            };
            let has_fenced_replica = master.replicas.values().any(|replica| is_fenced(&replica.server));
            master.has_members()
                && (!own.is_leading || has_fenced_replica && self.predict_election(facts, key, false).is_ok())
        });
        let is_cut_off = self.is_master_cut_off(facts, key);
        let master = self.masters.get_mut(&key).expect("master exists");
        master.cut_off_since = is_cut_off.then(|| master.cut_off_since.unwrap_or(facts.now));
        if needs_election || master.is_foreign(&master.server) {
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
            self.is_up(server) && is_alive && master.report_of(server).is_some_and(is_behind)
        };
        let (awaits, waited) = (master.servers(key).any(|(_, it)| is_awaited(it)), facts.now.since(ballot.since));
        let (instance, report) = match self.elect_among(facts, key, |_, server, it| self.is_up(server) && is_fenced(it))
        {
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
        let master = self.masters.get_mut(&key).expect("master exists");
        if let Some(failover) = &mut master.failover {
            failover.ballot = ballot;
        }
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

    /// Returns the reachable servers of the group, beginning with the one that probably has the newest data.
    fn servers_by_data(&self, facts: &Facts, key: Key) -> Vec<RankedServer<'_>> {
        let master = &self.masters[&key];
        let has_master = self.is_reachable(facts, &master.server) && master.server.down_since.is_none();
        let mut ranked = Vec::new();
        for (instance, server) in master.servers(key).filter(|(_, server)| self.is_reachable(facts, server)) {
            // An administrator may have replaced a master that does not answer by promoting a replica directly.
            let is_left_out = if has_master { master.is_foreign(server) } else { master.is_of_other_group(server) };
            if let Some(report) = server.info.ack_report.as_ref().filter(|_| !is_left_out) {
                ranked.push(RankedServer { rank: DataRank::new(report, server.info.keys), instance, server });
            }
        }
        ranked.sort_by_key(|RankedServer { rank, instance, server }| {
            (Reverse(*rank), *instance != InstanceId::Master(key), server.info.priority == 0, server.info.priority)
        });
        ranked
    }

    /// Returns the reachable servers that may have the newest data.
    fn newest_servers(&self, facts: &Facts, key: Key) -> Vec<RankedServer<'_>> {
        let mut ranked = self.servers_by_data(facts, key).into_iter().filter(|it| it.rank.has_data);
        let Some(first) = ranked.next() else { return Vec::new() };
        let best = first.rank;
        [first].into_iter().chain(ranked.filter(|it| it.rank.may_be_ahead_of(best))).collect()
    }

    /// Returns true if the master is reachable, and a promotion without an election could discard data that it has.
    pub(super) fn has_master_newest_data(&self, facts: &Facts, key: Key) -> bool {
        let master = &self.masters[&key];
        let server = &master.server;
        // Right after a failover or a start of this sentinel, the master has not sent its INFO yet.
        if server.info_at.is_none() || server.info.is_loading || !self.is_reachable(facts, server) {
            return self.is_up(server) && (server.down_since.is_none() || self.is_reachable(facts, server));
        }
        self.newest_servers(facts, key).iter().any(|it| it.instance == InstanceId::Master(key))
    }

    /// Returns the replica that SENTINEL FAILOVER promotes if no election is possible.
    pub(super) fn replica_to_force(&self, facts: &Facts, key: Key) -> Option<Key> {
        if self.has_master_newest_data(facts, key) {
            return None;
        }
        for RankedServer { instance, server, .. } in self.servers_by_data(facts, key) {
            if let InstanceId::Replica(_, replica) = instance
                && server.info.priority != 0
            {
                return Some(replica);
            }
        }
        let master = &self.masters[&key];
        self.select_among(facts, master, |server| !master.is_foreign(server))
    }

    /// Returns the command that resumes service with the smallest loss if no election is possible, as a sentence.
    pub(super) fn recovery_advice(&self, facts: &Facts, key: Key) -> String {
        let master = &self.masters[&key];
        let name = &master.name;
        if master.servers(key).any(|(_, server)| server.info.is_loading && self.is_reachable(facts, server)) {
            return "Wait until all servers have loaded their data.".to_owned();
        }
        let (instance, server) = match &self.newest_servers(facts, key)[..] {
            [] if master.is_foreign(&master.server) => {
                return format!(
                    "The master has started a new group. If the old members are gone for good, run 'SENTINEL RESET {name}'."
                );
            }
            [] if master.servers(key).all(|(_, server)| self.is_reachable(facts, server)) => {
                return "No server has any data. To start empty, run 'REPLICAOF NO ONE' on the master.".to_owned();
            }
            [] if self.is_reachable(facts, &master.server) => {
                return format!("Start the missing servers. If they are gone for good, run 'SENTINEL RESET {name}'.");
            }
            [] => return "Start the missing servers.".to_owned(),
            [newest] => (newest.instance, newest.server),
            several => {
                let describe = |it: &RankedServer<'_>| {
                    format!("{} ({} keys)", self.display_address(&it.server.address), it.server.info.keys)
                };
                return format!(
                    "It is unknown which of these servers has the latest writes: {}. Compare their files and logs, and \
                     stop all but the best one. This message then names the next step.",
                    several.iter().map(describe).collect::<Vec<_>>().join(", ")
                );
            }
        };
        let command = match instance {
            InstanceId::Master(_) if master.report_of(server).is_some_and(|report| report.is_leading) => {
                return "The master keeps its role. Try again when its replicas have caught up.".to_owned();
            }
            InstanceId::Master(_) => "run 'REPLICAOF NO ONE' on it".to_owned(),
            _ if server.info.priority == 0 => format!("give it a replica-priority and run 'SENTINEL FAILOVER {name}'"),
            _ => format!("run 'SENTINEL FAILOVER {name}'"),
        };
        format!(
            "Of the servers that answer, {} has the newest data ({} keys). A missing server may have more. To continue \
             with that data only, {command}.",
            self.display_address(&server.address),
            server.info.keys
        )
    }

    /// Returns a sentence that names the servers whose failure would stop writes, if there are any.
    pub(super) fn write_outage_warning(&self, facts: &Facts, key: Key) -> Option<String> {
        let (instances, voters) = self.voters(facts, key, |_, server, _| self.is_reachable(facts, server));
        let mut critical = Vec::new();
        for (index, instance) in instances.into_iter().enumerate() {
            if outage_without(&voters, index) == Some(Outage::NoWrites) {
                critical.push(self.display_address(self.address_of(instance)?));
            }
        }
        let has_excluded = self.masters[&key].replicas.values().any(|replica| replica.server.info.priority == 0);
        let advice = match has_excluded {
            true => {
                " A replica with replica-priority 0 does not count. To steer a failover, give it a high value instead."
            }
            false => "",
        };
        (!critical.is_empty()).then(|| {
            format!(
                "The failure of {} would stop writes, because too few replicas would remain for \
                 min-replicas-to-ack.{advice}",
                critical.join(" or ")
            )
        })
    }

    /// Returns the sentence of SENTINEL DOCTOR about the guarantee, if a server has `min-replicas-to-ack` set.
    pub(super) fn guarantee_report(&self, key: Key) -> Option<String> {
        let master = self.masters.get(&key).filter(|master| master.has_ack_reports())?;
        let known = master.servers(key).filter(|(_, it)| it.info_at.is_some() && it.down_since.is_none());
        let problems = known.filter_map(|(_, server)| {
            let address = self.display_address(&server.address);
            match &server.info.ack_report {
                None => Some(format!("{address} is a Redis or Valkey server or does not have the directive")),
                Some(_) if master.is_foreign(server) => Some(format!("{address} belongs to another group")),
                Some(_) => server.info.ack_problem.as_ref().map(|problem| format!("{address} says: {problem}")),
            }
        });
        let peers = master.peers.values().filter(|peer| peer.holds_elections == Some(false)).map(|peer| {
            format!(
                "the sentinel at {} would promote a replica without an election",
                self.display_address(&peer.address)
            )
        });
        let mut reasons: Vec<String> = problems.chain(peers).collect();
        if master.server.down_since.is_some() {
            reasons.push("the master is down or waits for an election".to_owned());
        }
        Some(match reasons.is_empty() {
            true => "The guarantee of min-replicas-to-ack holds: a failover loses no acknowledged write.".to_owned(),
            false => format!("The guarantee of min-replicas-to-ack needs attention: {}.", reasons.join("; ")),
        })
    }
}
