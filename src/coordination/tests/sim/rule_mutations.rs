//! Mutation tests for the safety rules of the voter protocol.
//!
//! Each scenario runs twice. With one rule disabled, the checks must report the expected violation. With all rules
//! enabled, they must report none. `scenarios` covers random faults.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use redstart_base::ids::RunId;
use redstart_coordination::cluster::Slot;
use redstart_coordination::cluster::admin::SetSlotAction;
use redstart_coordination::cluster::manual_failover::FailoverMode;
use redstart_coordination::cluster::voters::{Policy, Rule};

use crate::message_filters::{accept, accepted, any, grant, pong, release, update};
use crate::world::{MessageFilter, TIMEOUT, World};

/// Node indexes: the masters M1 and M2, and their replicas S1 and S2.
const M1: usize = 0;
const M2: usize = 1;
const S1: usize = 2;
const S2: usize = 3;
/// The second replicas of M1 and M2, if there are any.
const R1: usize = 4;
const R2: usize = 5;

struct Mutation {
    rule: Rule,
    /// `cluster-node-timeout`, the number of masters, and the number of replicas per master.
    world: (i64, usize, usize),
    run: fn(&mut World),
    expected_violation: &'static str,
}

const TWO_WRITERS: &str = "write the same slots";
const WRITES_LOST: &str = "ms of writes";
const DISJOINT_QUORUMS: &str = "two voter configurations have disjoint quorums";

impl World {
    /// Sets `cluster-voters` to these nodes everywhere, and waits until they are able to vote.
    fn configure_voters(&mut self, voters: &[usize]) {
        let named: Vec<RunId> = voters.iter().map(|node| self.id(*node)).collect();
        for node in &mut self.nodes {
            node.core.settings.voters = Policy::Explicit(named.clone());
        }
        let has_them = |world: &World, node: usize| {
            let config = world.nodes[node].core.voter_config();
            config.version.is_committed && config.members.len() == named.len() && named.iter().all(|id| config.has(*id))
        };
        self.when("the configured voters are in force", |w| (0..w.nodes.len()).all(|node| has_them(w, node)));
        // Wait, because voters do not vote right after a start or a change of the voter configuration.
        self.run(5 * self.timeout() / 4);
    }

    /// Runs CLUSTER VOTERS on the node `at`.
    fn choose_voters(&mut self, at: usize, voters: &[usize]) {
        let ids: Vec<RunId> = voters.iter().map(|node| self.id(*node)).collect();
        self.nodes[at].core.settings.voters = Policy::Auto;
        self.apply(at, |core, facts| core.set_voters(facts, &ids, false)).unwrap();
        // An unknown node id in `cluster-voters` prevents all automatic changes of the voters.
        self.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Explicit(vec![RunId::ZERO]));
    }

    fn cut(&mut self, one: usize, others: &[usize]) {
        for other in others {
            self.cuts.extend([(one, *other), (*other, one)]);
        }
    }

    /// Holds back matching messages from these senders to these receivers, along with all later messages on the same
    /// connections.
    fn delay(&mut self, from: &[usize], to: &[usize], filter: MessageFilter) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to, filter)));
        self.hold_rules.extend(pairs);
    }

    fn has_voted(&self, node: usize) -> bool {
        self.nodes[node].core.voters_text().contains("voted")
    }

    fn is_config_committed(&self, node: usize) -> bool {
        self.nodes[node].core.voter_config().version.is_committed
    }

    fn epoch(&self, node: usize) -> u64 {
        self.nodes[node].core.current_epoch()
    }

    fn last_vote(&self, node: usize) -> u64 {
        self.nodes[node].core.last_vote_epoch()
    }

    fn voter_config_epoch(&self, node: usize) -> u64 {
        self.nodes[node].core.voter_config().version.epoch
    }

    /// Sorts nodes by id. Tests need this order because, among the voters that could continue a change of the voter
    /// configuration, the one with the smallest id does so.
    fn sorted_by_id<const N: usize>(&self, mut nodes: [usize; N]) -> [usize; N] {
        nodes.sort_by_key(|node| self.id(*node));
        nodes
    }

    fn disable_failover(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].core.settings.no_failover = true);
    }

    /// Runs until the first millisecond in which `holds` returns true.
    #[track_caller]
    fn when(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        self.wait(what, 100 * self.timeout(), 1, holds);
    }
}

const MUTATIONS: &[Mutation] = &[
    // The replica S1 cannot reach its master M1, but all other nodes can.
    Mutation {
        rule: Rule::VoteWaitsForGrants,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The replica S1 receives no PONGs from its master M1, and asks M1 itself for a vote.
    Mutation {
        rule: Rule::VoteWaitsForOwnLease,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M1, S1, S2]);
            w.delay(&[M1], &[S1], pong);
            w.run(3 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The voter M2 grants the master M1 a write lease, restarts, and has forgotten that lease.
    Mutation {
        rule: Rule::VoteWaitsAfterStart,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2]);
            w.restart(M2);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The voters change. The new voters have never granted the master M1 a write lease, but the previous voters have.
    Mutation {
        rule: Rule::VoteWaitsAfterConfigChange,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.disable_failover(&[R1]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[R1, R2]);
            w.choose_voters(M2, &[S1, R1, R2]);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The cluster drops its voter configuration, so that only masters vote. The other masters cannot reach the first
    // master, but the previous voters have just granted that master a write lease.
    Mutation {
        rule: Rule::VoteWaitsAfterConfigChange,
        world: (TIMEOUT, 3, 1),
        run: |w| {
            w.configure_voters(&[3, 4, 5]);
            w.cut(0, &[1, 2, 3]);
            w.run(2 * TIMEOUT);
            w.delay(&[1, 2, 3, 4, 5], &[0], accept);
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Masters);
            w.run(5 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The voters elect a new master. Before the other masters learn of it, the cluster drops its voter configuration,
    // so that only masters vote.
    Mutation {
        rule: Rule::VoteWaitsAfterConfigChange,
        world: (TIMEOUT, 3, 1),
        run: |w| {
            let [first, second, third] = w.sorted_by_id([3, 4, 5]);
            let master = third - 3;
            w.configure_voters(&[first, second, third]);
            w.cut(master, &[third]);
            w.run(2 * TIMEOUT);
            w.delay(&[master], &[second], pong);
            w.when("it has a majority", |w| w.has_voted(second));
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Masters);
            w.cuts.extend([0, 1, 2, first, second].map(|other| (third, other)));
            w.when("its replica takes over", |w| w.writes(third));
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // Both masters fail, and both replicas request votes in the same epoch.
    Mutation {
        rule: Rule::OneVoteInAnEpoch,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M2, R1, R2]);
            w.disable_failover(&[R1, R2]);
            w.delay = 100;
            w.kill(M1);
            w.kill(M2);
            w.run(3 * TIMEOUT);
        },
        expected_violation: "votes twice in epoch",
    },
    // A voter that crashes before it has persisted its promise would make another one. `slow_disks` checks the votes.
    Mutation {
        rule: Rule::AnswerOnDiskFirst,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.kill(M1);
            w.run(2 * TIMEOUT);
        },
        expected_violation: "makes a promise that is not on disk",
    },
    // The voter M2 loses contact with the master M1 for a while and votes for M1's replica S1. M1 is reachable again
    // before M2 learns the election result.
    Mutation {
        rule: Rule::GrantChecksVotes,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.delay(&[M1], &[M2], pong);
            w.when("M2 votes", |w| w.has_voted(M2));
            w.cuts.extend([(S1, M2), (S1, S2)]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.release_held(M2);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The voters' replies that grant the master M1 its write lease are delayed. With the rule disabled, the lease would
    // start when they arrive, not when M1 requested it.
    Mutation {
        rule: Rule::LeaseFromRequestTime,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.delay(&[M2, S2], &[M1], grant);
            w.when("both answer", |w| w.held_count() > 1);
            w.split(&[M1]);
            w.run(TIMEOUT / 3);
            w.release_held(M1);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // Two administrators change the voters at the same time.
    Mutation {
        rule: Rule::ChangeNeedsElection,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M1, M2, S1]);
            w.choose_voters(M1, &[M1, M2, S2]);
            w.choose_voters(M2, &[M2, S1, S2]);
            w.run(TIMEOUT);
        },
        expected_violation: "without a majority",
    },
    // M1 and S2 are a quorum of the old voter configuration, and have not learned that three other nodes are the voters
    // now.
    Mutation {
        rule: Rule::ChangeNeedsBothMajorities,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.delay(&[M2, S1, R1, R2], &[M1, S2], accept);
            w.choose_voters(M2, &[S1, R1, R2]);
            w.run(TIMEOUT);
        },
        expected_violation: DISJOINT_QUORUMS,
    },
    // The voter S2 votes for S1 to replace M1, and restarts without its voter state file. With the rule disabled, S2
    // would then grant M1 a write lease again.
    Mutation {
        rule: Rule::VoterHasIncarnation,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.delay(&[M1], &[S2], pong);
            w.when("S2 votes", |w| w.has_voted(S2));
            w.cuts.extend([(S1, M2), (S1, S2)]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.release_held(S2);
            w.kill(S2);
            w.lose_votes(S2);
            w.restart(S2);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // M1 is the only master. It is replaced, and restarts without its voter state file. If it assumed that only masters
    // vote, it would be a majority by itself.
    Mutation {
        rule: Rule::NodesConfHasVotersEpoch,
        world: (TIMEOUT, 1, 3),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.disable_failover(&[M2, S2]);
            w.split(&[M1]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.kill(M1);
            w.lose_votes(M1);
            w.restart(M1);
            // A restarted master first waits 2 seconds for its replicas.
            w.run(2_000 + TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The master M1's clock is slow and the other clocks are fast. With the rule disabled, the voters would elect a
    // successor before M1's write lease ends.
    Mutation {
        rule: Rule::VoteWaitsLongerThanLease,
        world: (10 * TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            [(M1, -10), (M2, 10), (S1, 10), (S2, 10)].into_iter().for_each(|(node, drift)| w.set_clock(node, drift));
            w.cut(M1, &[S1]);
            w.run(3 * w.timeout());
            w.split(&[M1]);
            w.run(2 * w.timeout());
        },
        expected_violation: TWO_WRITERS,
    },
    // S1 replaced M1 long ago, and dies. M1 returns and requests votes for its old slots before it learns that it was
    // replaced.
    Mutation {
        rule: Rule::VoteForNewestOwner,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.limit_data_age();
            w.split(&[M1]);
            w.run(10 * TIMEOUT);
            w.kill(S1);
            w.run(2 * TIMEOUT);
            w.delay(&[M2], &[M1], update);
            w.delay(&[M1], &[M2], pong);
            w.cuts.clear();
            w.cut(M1, &[S2]);
            w.run(2 * TIMEOUT);
            w.release_held(M1);
            w.release_held(M2);
            w.run(2 * TIMEOUT);
        },
        expected_violation: WRITES_LOST,
    },
    // The master M1 has not learned of the new voter configuration. With the rule disabled, M1 would keep its write
    // lease through a grant from one node that has the new configuration.
    Mutation {
        rule: Rule::GrantForSameConfig,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.delay(&[M2], &[M1], accept);
            w.cut(M1, &[S1, S2]);
            w.choose_voters(M2, &[M2, S1, S2]);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // A delayed reply to an old ping grants a write lease. With the rule disabled, the master mistakes it for the reply
    // to a newer ping, which never arrived.
    Mutation {
        rule: Rule::GrantEchoesRequestTime,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, S1, R1]);
            w.disable_failover(&[R1]);
            w.delay(&[R1], &[M1], grant);
            w.cut(M1, &[S1]);
            w.when("R1 answers", |w| w.held_count() > 0);
            w.cut(M1, &[R1]);
            w.run(TIMEOUT / 3);
            let (slot, other) = (Slot::new(0).unwrap(), w.id(M2));
            w.apply(M1, |core, facts| core.set_slot(facts, slot, SetSlotAction::Migrating(other), false)).unwrap();
            w.release_held(M1);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The master M1 gives up its write lease for a manual failover to S1. An earlier lease grant then arrives late.
    // With the rule disabled, M1 would use it to resume writes when the failover times out.
    Mutation {
        rule: Rule::ReleaseVoidsGrants,
        world: (15 * TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.delay(&[M2, S2], &[M1], grant);
            w.when("both answer", |w| w.held_count() > 1);
            w.fail_over(S1, FailoverMode::Default).unwrap();
            w.run_to_transition(TIMEOUT).expect("a vote for S1");
            w.split(&[M1]);
            w.release_held(M1);
            w.run(12 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The master M1 releases its write lease so that S1 can take over. S1 is partitioned, so M1 gets a new lease. The
    // voter M2 then receives the delayed release message and, with the rule disabled, would revoke the new lease.
    Mutation {
        rule: Rule::ReleaseIsNewer,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.delay(&[M1], &[M2], release);
            w.fail_over(S1, FailoverMode::Default).unwrap();
            w.when("M1 releases its lease", |w| w.held_count() > 0);
            w.split(&[S1]);
            w.run(TIMEOUT);
            w.when("M1 writes again", |w| w.writes(M1));
            w.cuts.clear();
            w.run(2 * TIMEOUT);
            w.cut(S1, &[M1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2]);
            w.retain_held(release);
            w.release_held(M2);
            w.run(2 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // M2 and R2 vote for S1 while the voter configuration is changing, when the two are not a quorum. Once the change
    // is committed, their old votes would form a quorum.
    Mutation {
        rule: Rule::VotesCountForOneConfig,
        world: (400, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.disable_failover(&[R1]);
            let all = [M2, S1, S2, R1, R2];
            w.delay(&all, &[M1], accept);
            w.delay(&all, &[S2], accept);
            w.cut(M1, &[M2, R2, S1]);
            w.choose_voters(M2, &[M2, R2, S1]);
            // S1 stands only when a quorum has the joint configuration. M1 keeps the lease that S2 has granted before.
            w.run(w.timeout() + 20);
            w.delay(&[S2], &[M2], accepted);
            w.release_held(S2);
            w.when("both vote", |w| w.has_voted(M2) && w.has_voted(R2));
            w.release_held(M2);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // M2 has voted for S1 to replace M1, and then the voters change. With the rule disabled, the new voters would not
    // know of that vote, and would grant M1 a write lease.
    Mutation {
        rule: Rule::ChangeTransfersVotes,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2]);
            w.when("M2 votes", |w| w.has_voted(M2));
            w.cuts.extend([(S1, M2), (S1, S2)]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.when("S2 learns the new epoch", |w| w.epoch(S2) == w.epoch(M2));
            w.choose_voters(S2, &[M1, M2, S2]);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // S1 replaced the master M1 long ago. With the rule disabled, S2 and R2 become voters without knowing that, and
    // would vote for M1.
    Mutation {
        rule: Rule::ChangeTransfersOwners,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S1]);
            w.limit_data_age();
            w.kill(R1);
            w.cut(S1, &[M1, S2, R2]);
            w.cut(M1, &[M2]);
            w.run(10 * TIMEOUT);
            w.choose_voters(M2, &[M2, S2, R2]);
            w.run(5 * TIMEOUT);
        },
        expected_violation: WRITES_LOST,
    },
    // S2 and R2 have granted the master M1 a write lease, but are only two of five voters. After a change to three
    // voters, their old grants would be a quorum.
    Mutation {
        rule: Rule::ChangeClearsGrants,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M2, S1, S2, R1, R2]);
            w.disable_failover(&[R1]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2, R1]);
            w.when("both vote", |w| w.has_voted(M2) && w.has_voted(R1));
            w.cuts.extend([M2, S2, R1, R2].map(|other| (S1, other)));
            w.when("S1 takes over", |w| w.writes(S1));
            w.when("S2 learns the new epoch", |w| w.epoch(S2) == w.epoch(M2));
            w.choose_voters(S2, &[M2, S2, R2]);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // S2 and R2, two of five voters, grant the master M1 a write lease. Both grants arrive only after a change to three
    // voters, among which the two are a quorum.
    Mutation {
        rule: Rule::ChangeClearsGrants,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M2, S1, S2, R1, R2]);
            w.disable_failover(&[R1]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2, R1]);
            w.when("both vote", |w| w.has_voted(M2) && w.has_voted(R1));
            w.cuts.extend([M2, S2, R1, R2].map(|other| (S1, other)));
            w.when("S1 takes over", |w| w.writes(S1));
            w.delay(&[S2, R2], &[M1], grant);
            w.when("both answer", |w| w.held_count() > 1);
            w.choose_voters(S2, &[M2, S2, R2]);
            w.when("M1 receives the new configuration", |w| {
                w.is_config_committed(M1) && w.voter_config_epoch(M1) == w.epoch(S2)
            });
            w.release_held(M1);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // S2 commits a change of the voters and is partitioned before it announces the commit. The next node that proposes
    // a change must finish S2's change first.
    Mutation {
        rule: Rule::PendingChangeFinishesFirst,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.choose_voters(S2, &[S2, R1, R2]);
            w.when("they have the joint configuration", |w| {
                [M2, R1, R2].iter().all(|node| !w.is_config_committed(*node))
            });
            w.split(&[S2]);
            w.delay(&[M1, M2, S1, R2], &[R1], accept);
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Auto);
            w.run(10 * TIMEOUT);
        },
        expected_violation: DISJOINT_QUORUMS,
    },
    // S2 wins an election to change the voters, and stalls. M1 wins one in a later epoch, and S2 resumes before M2 has
    // received M1's voter configuration.
    Mutation {
        rule: Rule::ChangeRejectsStaleProposer,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.choose_voters(S2, &[S2, R1, R2]);
            w.pause(S2, 100);
            w.run(10);
            w.delay(&[M1], &[M2, S1, S2, R1, R2], accept);
            w.choose_voters(M1, &[M1, M2, S1]);
            w.when("M1 is elected", |w| !w.is_config_committed(M1));
            w.cut(M1, &[M2, S1, S2, R1, R2]);
            w.run(TIMEOUT);
        },
        expected_violation: DISJOINT_QUORUMS,
    },
    // Two changes of the voters compete. A node that has stored the later change receives the delayed `Accept` message
    // of the earlier one, and must not acknowledge it.
    Mutation {
        rule: Rule::AcceptedMatchesEpoch,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            let [next, first, last, late] = w.sorted_by_id([M2, S2, R1, R2]);
            let change = [next, first, last];
            w.configure_voters(&[M1, first, late]);
            w.delay(&[S1, next, first, last], &[M1, late], accept);
            w.choose_voters(first, &change);
            w.when("they have the joint configuration", |w| change.iter().all(|node| !w.is_config_committed(*node)));
            w.pause(next, 100);
            w.cut(M1, &change);
            w.cut(S1, &change);
            w.delay(&[late], &change, accept);
            w.choose_voters(M1, &[M1, S1, late]);
            w.when("the second change is stored", |w| !w.is_config_committed(late));
            w.cut(late, &[M1, S1]);
            w.when("the first change is resumed", |w| w.last_vote(first) > w.voter_config_epoch(late));
            w.release_held(first);
            w.release_held(late);
            w.run(TIMEOUT);
        },
        expected_violation: DISJOINT_QUORUMS,
    },
    // During a change of the voters, R1 and R2 have had the joint (old and new) configuration for a while. S1 learns at
    // once that the new configuration is committed. S2 has just granted the master M1 a write lease.
    Mutation {
        rule: Rule::VoteForSameConfig,
        world: (400, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.disable_failover(&[R1]);
            let all = [M2, S1, S2, R1, R2];
            w.delay(&all, &[M1, S2], accept);
            w.cut(M1, &[M2, R1, R2, S1]);
            w.choose_voters(M2, &[R1, R2, S1]);
            w.run(480);
            w.delay(&all, &[R1, R2], accept);
            w.delay(&[R1, R2], &[S1], any);
            w.release_held(S2);
            w.run(100);
            w.release_held(S1);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
];

/// Runs a scenario, and returns the safety violation that the simulator reports, if any.
fn run_scenario(mutation: &Mutation, seed: u64, disabled_rule: Option<Rule>) -> Option<String> {
    let result = catch_unwind(AssertUnwindSafe(|| {
        let (timeout, masters, replicas) = mutation.world;
        let mut world = World::new(masters * (replicas + 1), seed, timeout);
        world.form(masters);
        for node in &mut world.nodes {
            (node.core.settings.require_full_coverage, node.core.settings.allow_migration) = (false, false);
        }
        world.disable_rule(disabled_rule);
        // The winner accepts writes on its votes alone, because its request for a lease would hide a missing rule.
        world.nodes.iter_mut().for_each(|node| node.core.disable_second_rule(Rule::WinnerRequestsLease));
        (mutation.run)(&mut world);
        // A safety rule was disabled but the expected violation did not occur, so print the logs.
        if disabled_rule.is_some() {
            world.show();
        }
    }));
    result.err().map(panic_message)
}

pub fn panic_message(panic: Box<dyn Any + Send>) -> String {
    match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast::<&str>().map_or_else(|_| "?".to_owned(), |text| text.to_string()),
    }
}

/// A scenario depends on timing to within a few ms, so several seeds are tried.
#[test]
#[ignore = "slow"]
fn disabling_each_voter_rule_causes_a_violation() {
    let mut wrong = 0;
    for mutation in MUTATIONS {
        let causes_violation = |seed: &u64| {
            let found = run_scenario(mutation, *seed, Some(mutation.rule));
            println!("without {:?}, seed {seed}: {found:?}", mutation.rule);
            found.is_some_and(|found| found.contains(mutation.expected_violation))
        };
        let seed = (0..5).find(causes_violation);
        let found = seed.and_then(|seed| run_scenario(mutation, seed, None));
        println!("with it: {found:?}");
        wrong += u32::from(seed.is_none() || found.is_some());
    }
    assert_eq!(wrong, 0, "number of scenarios with an unexpected result");
}
