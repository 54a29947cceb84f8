//! What goes wrong without each rule of the voters: the shortest story in which it is missed.
//!
//! *Duty:* tell each story twice. With the rule nothing is found; without it the checks find what is said here.
//! *Does not know:* random trouble; `scenarios` has that.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redstart::base::ids::RunId;
use redstart::cluster::admin::SetSlotAction;
use redstart::cluster::manual_failover::FailoverMode;
use redstart::cluster::voters::{Policy, Rule};
use redstart::cluster::wire::{Body, ReconfigMsg};
use redstart::cluster::{Message, Slot};

use crate::world::{MessageFilter, TIMEOUT, World};

/// Of the first master M1 with its replica S1, and of the second one.
const M1: usize = 0;
const M2: usize = 1;
const S1: usize = 2;
const S2: usize = 3;
/// Where each has two.
const R1: usize = 4;
const R2: usize = 5;

struct Mutation {
    rule: Rule,
    /// `cluster-node-timeout`, masters, and replicas of each.
    world: (i64, usize, usize),
    run: fn(&mut World),
    expected_violation: &'static str,
}

const TWO_WRITERS: &str = "write the same slots";
const WRITES_LOST: &str = "ms of writes";
const DISJOINT_QUORUMS: &str = "two lists have majorities without a common node";

fn any(_: &Message) -> bool {
    true
}

fn pong(message: &Message) -> bool {
    matches!(message.body, Body::Pong(_))
}

fn grant(message: &Message) -> bool {
    pong(message) && message.lease_header.is_some_and(|header| header.is_granted)
}

fn release(message: &Message) -> bool {
    message.lease_header.is_some_and(|header| header.is_released)
}

fn update(message: &Message) -> bool {
    matches!(message.body, Body::Update { .. })
}

fn accept(message: &Message) -> bool {
    matches!(message.body, Body::Voters(ReconfigMsg::Accept(..)))
}

impl World {
    /// `cluster-voters` with these nodes, everywhere and for long.
    fn configure_voters(&mut self, voters: &[usize]) {
        let named: Vec<RunId> = voters.iter().map(|node| self.id(*node)).collect();
        for node in &mut self.nodes {
            node.core.settings.voters = Policy::Explicit(named.clone());
        }
        let has_them = |world: &World, node: usize| {
            let config = world.nodes[node].core.voter_config();
            config.version.is_committed && config.members.len() == named.len() && named.iter().all(|id| config.has(*id))
        };
        self.when("these voters decide", |w| (0..w.nodes.len()).all(|node| has_them(w, node)));
        // Nobody votes right after a start, or with a new list.
        self.run(5 * self.timeout() / 4);
    }

    /// CLUSTER VOTERS at a node.
    fn choose_voters(&mut self, at: usize, voters: &[usize]) {
        let ids: Vec<RunId> = voters.iter().map(|node| self.id(*node)).collect();
        self.nodes[at].core.settings.voters = Policy::Auto;
        self.apply(at, |core, facts| core.set_voters(facts, &ids, false)).unwrap();
        // An unknown id in `cluster-voters` prevents all automatic changes.
        self.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Explicit(vec![RunId::ZERO]));
    }

    fn cut(&mut self, one: usize, others: &[usize]) {
        for other in others {
            self.cuts.extend([(one, *other), (*other, one)]);
        }
    }

    /// What these say to those is late, with all that is said behind it.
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

    /// Of those that could go on with a change the first one does.
    fn sorted_by_id<const N: usize>(&self, mut nodes: [usize; N]) -> [usize; N] {
        nodes.sort_by_key(|node| self.id(*node));
        nodes
    }

    fn disable_failover(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].core.settings.no_failover = true);
    }

    /// Runs until exactly then.
    #[track_caller]
    fn when(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        self.wait(what, 100 * self.timeout(), 1, holds);
    }
}

const MUTATIONS: &[Mutation] = &[
    // S1 does not hear M1, and all others do.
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
    // S1 does not hear M1, and asks M1 itself for a vote.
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
    // M2 has let M1 write, starts again, and does not know it any more.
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
    // The next voters have never let M1 write, but those before them have.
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
    // The masters decide again, and do not reach the first one. Those who have decided until now have just let it write.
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
    // The masters decide again, just after others have elected a successor, of whom they have not heard.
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
    // Both masters are lost, and both replicas ask in the same epoch.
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
    // Whoever has voted and dies would vote again.
    Mutation {
        rule: Rule::VoteOnDiskFirst,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.kill(M1);
            w.run(2 * TIMEOUT);
        },
        expected_violation: "gives a vote that is not on disk",
    },
    // M2 has missed M1 for a while, and votes for S1. Before it hears what came of that M1 is back.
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
    // The answers to M1 take long, and its lease would begin when they are there.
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
    // Two administrators want other voters at the same time.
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
    // M1 and S2 decide with M2, and have not heard that three others do now.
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
    // S2 has voted for S1, and comes back without its file. It would let M1 write again.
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
    // M1 is the only master, is replaced, and comes back without its file. Without a list it would be a majority by itself.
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
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The clock of M1 is slow, and those of the others are fast: they vote before its lease ends.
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
    // S1 has replaced M1 for long, and dies. M1 returns, and asks for its slots before the news reaches it.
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
    // M1 has not heard that its voters are others now, and lives on the answer of one of them.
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
    // A late answer to an old ping is taken for the answer to a new one, which has not arrived.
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
    // M1 has given its lease back for S1. An answer from before is late, and M1 writes on when its patience is over.
    Mutation {
        rule: Rule::ReleaseVoidsGrants,
        world: (15 * TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.delay(&[M2, S2], &[M1], grant);
            w.when("both answer", |w| w.held_count() > 1);
            w.apply(S1, |core, facts| core.fail_over(facts, FailoverMode::Default)).unwrap();
            w.run_to_transition(TIMEOUT).expect("a vote for S1");
            w.split(&[M1]);
            w.release_held(M1);
            w.run(12 * TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // M1 gives its lease back for S1, which is cut off, and gets it anew. Then M2 hears of the first, and forgets the second.
    Mutation {
        rule: Rule::ReleaseIsNewer,
        world: (TIMEOUT, 2, 1),
        run: |w| {
            w.configure_voters(&[M2, S1, S2]);
            w.delay(&[M1], &[M2], release);
            w.apply(S1, |core, facts| core.fail_over(facts, FailoverMode::Default)).unwrap();
            w.when("M1 gives it back", |w| w.held_count() > 0);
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
    // M2 and R2 vote for S1 while the list changes, and that is no majority yet. The change is settled, and it would be one.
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
            w.when("both vote", |w| w.has_voted(M2) && w.has_voted(R2));
            w.release_held(S2);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // M2 has voted for S1, and the next voters do not know it. They let M1 write.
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
            w.when("S2 hears of it", |w| w.epoch(S2) == w.epoch(M2));
            w.choose_voters(S2, &[M1, M2, S2]);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // S1 has replaced M1 for long. S2 and R2 do not know it, and get a say. They would vote for M1.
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
    // S2 and R2 have let M1 write, and are two of five. Of the three that decide next they would be enough.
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
            w.when("S2 hears of it", |w| w.epoch(S2) == w.epoch(M2));
            w.choose_voters(S2, &[M2, S2, R2]);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // The same, and the answers of both are late.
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
            w.when("M1 hears of the next voters", |w| {
                w.is_config_committed(M1) && w.voter_config_epoch(M1) == w.epoch(S2)
            });
            w.release_held(M1);
            w.run(TIMEOUT);
        },
        expected_violation: TWO_WRITERS,
    },
    // S2 has changed the list and is cut off before it tells. Who goes on must not begin with another change.
    Mutation {
        rule: Rule::PendingChangeFinishesFirst,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            w.configure_voters(&[M1, M2, S2]);
            w.choose_voters(S2, &[S2, R1, R2]);
            w.when("they have both lists", |w| [M2, R1, R2].iter().all(|node| !w.is_config_committed(*node)));
            w.split(&[S2]);
            w.delay(&[M1, M2, S1, R2], &[R1], accept);
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Auto);
            w.run(10 * TIMEOUT);
        },
        expected_violation: DISJOINT_QUORUMS,
    },
    // S2 is elected to change the list and sleeps. M1 is elected after it, and S2 wakes before M2 has M1's record.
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
    // M1 has changed the list after S2, and M2 has stored that. Now the record of S2 arrives there, which was late.
    Mutation {
        rule: Rule::AcceptedMatchesEpoch,
        world: (TIMEOUT, 2, 2),
        run: |w| {
            let [next, first, last, late] = w.sorted_by_id([M2, S2, R1, R2]);
            let change = [next, first, last];
            w.configure_voters(&[M1, first, late]);
            w.delay(&[S1, next, first, last], &[M1, late], accept);
            w.choose_voters(first, &change);
            w.when("they have both lists", |w| change.iter().all(|node| !w.is_config_committed(*node)));
            w.pause(next, 100);
            w.cut(M1, &change);
            w.cut(S1, &change);
            w.delay(&[late], &change, accept);
            w.choose_voters(M1, &[M1, S1, late]);
            w.when("the other change is there", |w| !w.is_config_committed(late));
            w.cut(late, &[M1, S1]);
            w.when("the first one is gone on with", |w| w.last_vote(first) > w.voter_config_epoch(late));
            w.release_held(first);
            w.release_held(late);
            w.run(TIMEOUT);
        },
        expected_violation: DISJOINT_QUORUMS,
    },
    // R1 and R2 have both lists for long, and S1 hears at once that the next one is in force. S2 has just let M1 write.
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

/// What the checks find.
fn run_scenario(mutation: &Mutation, seed: u64, disabled_rule: Option<Rule>) -> Option<String> {
    let result = catch_unwind(AssertUnwindSafe(|| {
        let (timeout, masters, replicas) = mutation.world;
        let mut world = World::new(masters * (replicas + 1), seed, timeout);
        world.form(masters);
        for node in &mut world.nodes {
            (node.core.settings.require_full_coverage, node.core.settings.allow_migration) = (false, false);
        }
        world.disable_rule(disabled_rule);
        (mutation.run)(&mut world);
        // It should have been missed.
        if disabled_rule.is_some() {
            world.show();
        }
    }));
    result.err().map(|panic| match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast::<&str>().map_or_else(|_| "?".to_owned(), |text| text.to_string()),
    })
}

/// A story hangs on a few ms here and there, so another run may have to tell it.
#[test]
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
    assert_eq!(wrong, 0, "stories that go another way");
}
