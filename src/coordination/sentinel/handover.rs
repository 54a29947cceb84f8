//! [`Handover`]: how SENTINEL FAILOVER moves the role of a running master to a replica, the *target*.
//!
//! The sentinel first sends FAILOVER TO. The master then pauses writes, waits for the target, becomes its replica and
//! asks it to take over. If the master cannot do all that, the sentinel demotes the master, waits for the target and
//! promotes it. If the target fails or stays behind, the sentinel gives the master its role back.
//!
//! The sentinel demotes the master by making it a replica of itself. As a replica of a lagging target, the master would
//! replace its data in a full sync.
//!
//! Invariant: the target is promoted and announced only if the master has failed, or if the master is a replica and the
//! target has its last offset. No timeout promotes a replica.
//!
//! Counterpart in C Redis: none; Redis promotes the replica while the master still accepts writes.

use redstart_base::millis::Millis;
use redstart_base::resp::reader::Element;

use super::core::{Facts, Level, Purpose, Sentinel};
use super::fail_point::FailPoint;
use super::failover::{Failover, Protocol, State};
use super::info::Info;
use super::instance::{InstanceId, Key, Master, Restart, Role, Server};
use super::instance_link::PendingRequest;
use super::recency::compare;
use crate::recency::Recency;

/// The maximum time for which the master waits for the target.
const PAUSE_MAX_MS: i64 = 5_000;
/// The time that the master has for a step of FAILOVER TO, before the sentinel completes the handover itself.
const TAKEOVER_MS: i64 = 500;
/// With `min-replicas-to-ack`, an election replaces a handover that outlasts the master's pause by this time.
const OVERDUE_MS: i64 = 1_000;
/// For this long after a master has lost keys in a restart, the replicas' data counts as newer than its new writes.
const RESCUE_MS: i64 = 60_000;

#[derive(Clone, Debug)]
pub(super) struct Handover {
    phase: Phase,
    /// The target's replication id when this attempt began.
    replid: String,
    /// No further attempt begins after this time.
    pub(super) deadline: Millis,
}

/// The last command that the sentinel has sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// FAILOVER TO, to the master.
    Requesting,
    /// REPLICAOF with its own address, to the master.
    Demoting,
    /// REPLICAOF NO ONE, to the target.
    Promoting,
    /// FAILOVER ABORT or REPLICAOF NO ONE, to the master.
    Restoring,
}

/// What the sentinel knows after the master has executed its last command.
struct Observation<'a> {
    master: &'a Info,
    target: &'a Info,
    has_target_failed: bool,
    /// The time since the phase began, or since the master stepped down if that was later.
    waited_ms: i64,
    /// How long after that beginning the target sent `target`. `None` if that report may be outdated.
    reported_ms: Option<i64>,
    pause_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Next {
    Wait,
    Enter(Phase),
    /// The master accepts writes, so this attempt is over.
    End,
}

impl Handover {
    fn next(&self, seen: &Observation<'_>) -> Next {
        let (master, target) = (seen.master, seen.target);
        let has_stepped_down = master.role == Some(Role::Replica);
        let has_caught_up = seen.reported_ms.is_some()
            && target.role == Some(Role::Replica)
            && target.replid == self.replid
            && target.offset >= master.stream_offset;
        // A silent target may still execute a promotion, so only its own report shows that it is late.
        let has_reported_after = |ms: i64| seen.reported_ms > Some(ms);
        match self.phase {
            _ if !has_stepped_down && !master.is_handing_over => Next::End,
            Phase::Restoring => Next::Enter(Phase::Restoring),
            _ if seen.has_target_failed => Next::Enter(Phase::Restoring),
            // The master may be unable to log in to the target. A Redis master may also wait for a second although the
            // target has caught up, because it does not ask for the target's offset.
            Phase::Requesting
                if (has_stepped_down || has_caught_up) && has_reported_after(TAKEOVER_MS.min(seen.pause_ms / 2)) =>
            {
                Next::Enter(Phase::Demoting)
            }
            Phase::Demoting if has_stepped_down && has_caught_up => Next::Enter(Phase::Promoting),
            // A demoted master accepts no new replication link.
            Phase::Demoting if seen.waited_ms > seen.pause_ms || has_reported_after(0) && is_detached(target) => {
                Next::Enter(Phase::Restoring)
            }
            Phase::Promoting if has_reported_after(seen.pause_ms) => Next::Enter(Phase::Restoring),
            _ => Next::Wait,
        }
    }

    /// Returns true if the master has stepped down, and the target has been promoted with the master's data.
    fn is_complete(&self, master: &Info, target: &Info) -> bool {
        self.phase != Phase::Restoring
            && master.role == Some(Role::Replica)
            && target.role == Some(Role::Master)
            && target.replid2 == self.replid
    }

    /// Returns true if the sentinel has sent REPLICAOF NO ONE to the target.
    pub(super) fn has_sent_promotion(&self) -> bool {
        self.phase == Phase::Promoting
    }
}

fn is_detached(replica: &Info) -> bool {
    replica.role == Some(Role::Replica) && !replica.is_link_up
}

/// Returns how long the master may wait for the target. The wait is short enough that other sentinels do not flag the
/// master as down.
fn pause_ms(master: &Master) -> i64 {
    (master.config.down_after / 2).clamp(1, PAUSE_MAX_MS)
}

impl Sentinel {
    /// Returns true if a server is down, or has refused a connection or reported a load during the failover. A server
    /// that is merely silent may be running a slow command.
    fn has_failed(&self, server: &Server, failover: &Failover) -> bool {
        let start = Some(failover.started);
        server.down_since.is_some()
            || self.instance_links[&server.instance_link].refused_at >= start
            || server.info.is_loading && server.info_at >= start
    }

    /// Returns true if the master has failed. That includes a restart that has lost data, because a handover would wait
    /// until a replica has copied that state.
    pub(super) fn has_master_failed(&self, master: &Master, failover: &Failover) -> bool {
        let server = &master.server;
        let has_lost_keys = |restart: Restart| {
            // An earlier report or a lagging replica may lack the master's last deletions.
            let reports =
                master.replicas.values().map(|it| &it.server).filter(|it| it.info_at >= Some(failover.started));
            let newest = reports.map(|it| (it.info.offset, it.info.keys)).max();
            // Expiry explains a small difference.
            let kept = newest.map(|(_, keys)| keys - keys / 10);
            failover.started.since(restart.at) < RESCUE_MS && restart.keys.is_some_and(|keys| Some(keys) < kept)
        };
        self.has_failed(server, failover)
            || server.info.is_behind_replica && server.info_at >= Some(failover.started)
            || master.restart.is_some_and(has_lost_keys)
    }

    /// Returns true if a replica can replace a running master without a loss.
    pub(super) fn may_succeed_running_master(&self, master: &Master, replica: &Server) -> bool {
        let (own, info) = (&master.server.info, &replica.info);
        // Redis before 4.0 reports no replication id.
        let has_same_stream = info.replid == own.replid || own.replid.is_empty();
        match master.server.role {
            Role::Master => info.is_link_up && has_same_stream && !info.has_skipped && !own.is_handing_over,
            Role::Replica => self.is_successor(master, replica) || compare(own, info) == Recency::Older,
        }
    }

    /// Replaces the command connection to the master if a hello is unanswered. On a master with paused writes, that
    /// PUBLISH would delay all later commands until the pause ends.
    pub(super) fn unblock_master_link(&mut self, key: Key) {
        let link = self.masters[&key].server.instance_link;
        if self.instance_links[&link].awaits(|request| request == PendingRequest::Hello) {
            self.close(link, Purpose::Commands);
        }
    }

    /// Begins an attempt. Only the first one uses FAILOVER TO.
    pub(super) fn begin_handover(&mut self, facts: &Facts, key: Key, failover: &Failover, target: Key) {
        let master = &self.masters[&key];
        let (phase, deadline) = match &failover.protocol {
            Protocol::Handover(earlier) => (Phase::Demoting, earlier.deadline),
            _ => (Phase::Requesting, facts.now.plus(pause_ms(master))),
        };
        let handover = Handover { phase, replid: master.replicas[&target].server.info.replid.clone(), deadline };
        self.enter_phase(facts, key, failover, target, handover);
    }

    /// Sends the command of the handover's phase. If the connection is down, the next INFO shows that nothing happened.
    fn enter_phase(&mut self, facts: &Facts, key: Key, failover: &Failover, target: Key, handover: Handover) {
        let (master, instance) = (&self.masters[&key], InstanceId::Replica(key, target));
        let words = |words: &[&str]| words.iter().map(|word| word.as_bytes().to_vec()).collect::<Vec<_>>();
        let abort = master.server.info.is_handing_over.then(|| words(&["FAILOVER", "ABORT"]));
        let requests = match handover.phase {
            Phase::Requesting => {
                let (host, port) = self.announced_address(master, &master.replicas[&target]);
                vec![words(&["FAILOVER", "TO", host, &port.to_string(), "TIMEOUT", &pause_ms(master).to_string()])]
            }
            // The transaction keeps the master from accepting a write between the two commands.
            Phase::Demoting => {
                let own = &master.server.address;
                let demotion = words(&["SLAVEOF", &self.display_host(own), &own.port.to_string()]);
                [Some(words(&["MULTI"])), abort, Some(demotion), Some(words(&["EXEC"]))].into_iter().flatten().collect()
            }
            Phase::Promoting => {
                debug_assert!(master.server.role == Role::Replica, "a planned promotion follows the demotion");
                self.send_replicaof(instance, None);
                Vec::new()
            }
            Phase::Restoring => vec![abort.unwrap_or_else(|| words(&["SLAVEOF", "NO", "ONE"]))],
        };
        for request in requests {
            self.send_request(InstanceId::Master(key), PendingRequest::HandOver { epoch: failover.epoch }, request);
        }
        let is_repeated = failover.handover().is_some_and(|it| it.phase == handover.phase);
        if failover.state != State::HandOver {
            self.emit(Level::Notice, "+failover-state-wait-promotion", instance, "");
        } else if is_repeated {
            return;
        }
        self.update_failover(key, |it| it.protocol = Protocol::Handover(handover));
        self.enter_failover_state(facts, key, State::HandOver);
        self.request_info(facts, instance);
        self.request_info(facts, InstanceId::Master(key));
    }

    pub(super) fn on_handover_reply(&mut self, facts: &Facts, key: Key, epoch: u64, reply: Element<'_>) {
        let Element::Error(text) = reply else { return };
        let failover = self.masters.get(&key).and_then(Master::failover).filter(|it| it.epoch == epoch);
        let Some(handover) = failover.and_then(Failover::handover) else { return };
        let shown = String::from_utf8_lossy(text);
        match handover.phase {
            Phase::Requesting if text.ends_with(b"already in progress.") => {
                self.abort_to_keep_writes(key, "the master is running another FAILOVER. Wait for its result.");
            }
            Phase::Requesting => {
                self.log(Level::Warning, format!("The master rejected FAILOVER TO: {shown}"));
                self.select_again(facts, key);
            }
            Phase::Demoting if !self.masters[&key].server.info.is_handing_over => {
                self.abort_to_keep_writes(key, &format!("the master cannot be demoted: {shown}"));
            }
            _ => {}
        }
    }

    /// Advances the handover after an INFO of the master, unless that INFO precedes the last command.
    pub(super) fn on_handover_info(&mut self, facts: &Facts, key: Key) {
        self.announce_if_handed_over(facts, key);
        let master = &self.masters[&key];
        let Some(failover) = &master.failover.clone() else { return };
        let (Some(handover), Some(target)) = (failover.handover(), failover.promoted) else { return };
        let link_of = |server: &Server| &self.instance_links[&server.instance_link];
        if link_of(&master.server).awaits(|request| matches!(request, PendingRequest::HandOver { .. })) {
            return;
        }
        let server = &master.replicas[&target].server;
        let since = failover.since.max(master.server.role_since);
        let is_current = server.is_info_current && !link_of(server).awaits_promotion();
        let waited_ms = facts.now.since(since);
        let next = handover.next(&Observation {
            master: &master.server.info,
            target: &server.info,
            has_target_failed: self.has_failed(server, failover) || waited_ms > master.config.failover_timeout,
            waited_ms,
            reported_ms: server.info_at.filter(|_| is_current).map(|at| at.since(since)),
            pause_ms: pause_ms(master),
        });
        match next {
            Next::End => self.select_again(facts, key),
            // With `min-replicas-to-ack`, only an election may promote a server. `check_handover` starts it.
            Next::Enter(phase) if !master.is_ack_group() => {
                self.enter_phase(facts, key, failover, target, Handover { phase, ..handover.clone() });
            }
            _ => {}
        }
    }

    pub(super) fn announce_if_handed_over(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        let Some(failover) = &master.failover else { return };
        if let (Some(handover), Some(target)) = (failover.handover(), failover.promoted)
            && handover.is_complete(&master.server.info, &master.replicas[&target].server.info)
        {
            self.on_promoted(facts, key, target);
        }
    }

    /// Ends a handover that the master's INFO cannot advance.
    pub(super) fn check_handover(&mut self, facts: &Facts, key: Key, failover: &Failover) {
        let (master, waited) = (&self.masters[&key], facts.now.since(failover.since));
        let has_failed = self.has_master_failed(master, failover)
            || waited > OVERDUE_MS && self.fails_at(FailPoint::PromotesBesideSilentMaster);
        if master.is_ack_group() {
            let is_stuck =
                master.server.role == Role::Replica && facts.now.since(master.server.role_since) > TAKEOVER_MS;
            if has_failed || is_stuck || waited > pause_ms(master) + OVERDUE_MS {
                let abort = vec![b"FAILOVER".to_vec(), b"ABORT".to_vec()];
                self.send_request(InstanceId::Master(key), PendingRequest::Ignored, abort);
                self.select_again(facts, key);
            }
        } else if has_failed && failover.handover().is_some_and(|it| it.phase == Phase::Restoring) {
            self.select_again(facts, key);
        } else if has_failed {
            // The target may have taken over already, so no other replica is selected.
            self.update_failover(key, |it| it.protocol = Protocol::Direct);
            self.enter_failover_state(facts, key, State::SendReplicaofNoOne);
            self.advance_failover(facts, key);
        } else if waited > master.config.failover_timeout.saturating_mul(2) {
            self.abort_to_keep_writes(key, "the master has not completed the handover within failover-timeout.");
        }
    }

    /// Returns to the selection of a replica, which `min-replicas-to-ack` now leaves to an election.
    fn select_again(&mut self, facts: &Facts, key: Key) {
        if self.masters[&key].is_ack_group() {
            self.set_ballot(key, None);
        }
        self.update_failover(key, |it| (it.promoted, it.started) = (None, facts.now));
        self.enter_failover_state(facts, key, State::SelectReplica);
    }

    pub(super) fn abort_to_keep_writes(&mut self, key: Key, why: &str) {
        self.log(Level::Warning, format!("SENTINEL FAILOVER of '{}' is aborted: {why}", self.masters[&key].name));
        // There is no backoff, which would delay the automatic failover if the master now stops.
        self.emit(Level::Warning, "-failover-abort-no-good-slave", InstanceId::Master(key), "");
        self.abandon_failover(key);
    }
}

#[cfg(test)]
mod tests {
    use super::Next::{End, Enter, Wait};
    use super::Phase::{Demoting, Promoting, Requesting, Restoring};
    use super::*;

    fn handover(phase: Phase) -> Handover {
        Handover { phase, replid: "a".to_owned(), deadline: Millis(0) }
    }

    fn server(role: Role, offset: u64) -> Info {
        let replid = "a".to_owned();
        Info { role: Some(role), replid, offset, stream_offset: offset, is_link_up: true, ..Info::default() }
    }

    #[test]
    fn target_is_promoted_only_with_the_last_offset_of_a_demoted_master() {
        let (writing, demoted) = (server(Role::Master, 90), server(Role::Replica, 90));
        let paused = Info { is_handing_over: true, ..writing.clone() };
        let (equal, behind) = (server(Role::Replica, 90), server(Role::Replica, 89));
        let detached = Info { is_link_up: false, ..behind.clone() };
        let unrelated = Info { replid: "b".to_owned(), ..equal.clone() };
        // The numbers are the waiting time and the time of the target's last report.
        let table = [
            (Requesting, &writing, &equal, 10, Some(10), End),
            (Requesting, &paused, &equal, 400, Some(400), Wait),
            (Requesting, &paused, &equal, 600, Some(600), Enter(Demoting)),
            (Requesting, &paused, &behind, 600, Some(600), Wait),
            (Requesting, &demoted, &equal, 9_000, Some(0), Wait),
            (Requesting, &demoted, &equal, 600, Some(600), Enter(Demoting)),
            (Demoting, &writing, &equal, 10, Some(10), End),
            (Demoting, &paused, &equal, 10, Some(10), Wait),
            (Demoting, &demoted, &equal, 10, Some(10), Enter(Promoting)),
            (Demoting, &demoted, &equal, 10, None, Wait),
            (Demoting, &demoted, &unrelated, 10, Some(10), Wait),
            (Demoting, &demoted, &behind, 10, Some(10), Wait),
            (Demoting, &demoted, &behind, 2_600, Some(0), Enter(Restoring)),
            (Demoting, &demoted, &detached, 10, Some(10), Enter(Restoring)),
            (Promoting, &demoted, &equal, 9_000, None, Wait),
            (Promoting, &demoted, &equal, 2_600, Some(2_600), Enter(Restoring)),
            (Restoring, &demoted, &equal, 10, Some(10), Enter(Restoring)),
            (Restoring, &writing, &equal, 10, Some(10), End),
        ];
        for (row, (phase, master, target, waited_ms, reported_ms, next)) in table.into_iter().enumerate() {
            let seen =
                Observation { master, target, has_target_failed: false, waited_ms, reported_ms, pause_ms: 2_500 };
            assert_eq!(handover(phase).next(&seen), next, "row {row}");
            let after_failure = if next == End { End } else { Enter(Restoring) };
            assert_eq!(handover(phase).next(&Observation { has_target_failed: true, ..seen }), after_failure);
        }
    }

    #[test]
    fn target_is_announced_only_with_the_history_of_a_demoted_master() {
        let promoted = Info { replid2: "a".to_owned(), ..server(Role::Master, 90) };
        assert!(handover(Requesting).is_complete(&server(Role::Replica, 90), &promoted));
        assert!(!handover(Requesting).is_complete(&server(Role::Master, 90), &promoted));
        assert!(!handover(Promoting).is_complete(&server(Role::Replica, 90), &server(Role::Master, 0)));
        assert!(!handover(Restoring).is_complete(&server(Role::Replica, 90), &promoted));
    }
}
