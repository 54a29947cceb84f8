//! What goes wrong without each rule of the voters: the shortest story in which it is missed.
//!
//! *Duty:* tell each story twice. With the rule nothing is found; without it the checks find what is said here.
//! *Does not know:* random trouble; `scenarios` has that.

use std::panic::{AssertUnwindSafe, catch_unwind};

use redstart::base::ids::RunId;
use redstart::cluster::manual_failover::Manner;
use redstart::cluster::orders::SlotOrder;
use redstart::cluster::voters::{Policy, Rule};
use redstart::cluster::wire::{Body, Word};
use redstart::cluster::{Message, Slot};

use crate::world::{Kind, TIMEOUT, World};

/// Of the first master M1 with its replica S1, and of the second one.
const M1: usize = 0;
const M2: usize = 1;
const S1: usize = 2;
const S2: usize = 3;
/// Where each has two.
const R1: usize = 4;
const R2: usize = 5;

struct Story {
    without: Rule,
    /// `cluster-node-timeout`, masters, and replicas of each.
    world: (i64, usize, usize),
    tell: fn(&mut World),
    finds: &'static str,
}

const TWO_WRITE: &str = "write the same slots";
const WRITES_LOST: &str = "ms of writes";
const TWO_LISTS: &str = "two lists have majorities without a common node";

fn any(_: &Message) -> bool {
    true
}

fn answer(message: &Message) -> bool {
    matches!(message.body, Body::Pong(_))
}

fn grant(message: &Message) -> bool {
    answer(message) && message.stamp.is_some_and(|stamp| stamp.is_granted)
}

fn release(message: &Message) -> bool {
    message.stamp.is_some_and(|stamp| stamp.is_released)
}

fn update(message: &Message) -> bool {
    matches!(message.body, Body::Update { .. })
}

fn record(message: &Message) -> bool {
    matches!(message.body, Body::Voters(Word::Record(..)))
}

impl World {
    /// `cluster-voters` with these nodes, everywhere and for long.
    fn name_voters(&mut self, voters: &[usize]) {
        let named: Vec<RunId> = voters.iter().map(|node| self.id(*node)).collect();
        for node in &mut self.nodes {
            node.core.settings.voters = Policy::These(named.clone());
        }
        let has_them = |world: &World, node: usize| {
            let list = world.nodes[node].core.voters_list();
            list.number.is_settled && list.seats.len() == named.len() && named.iter().all(|id| list.has(*id))
        };
        self.when("these voters decide", |w| (0..w.nodes.len()).all(|node| has_them(w, node)));
        // Nobody votes right after a start, or with a new list.
        self.run(5 * self.timeout() / 4);
    }

    /// CLUSTER VOTERS at a node.
    fn choose_voters(&mut self, at: usize, voters: &[usize]) {
        let ids: Vec<RunId> = voters.iter().map(|node| self.id(*node)).collect();
        self.nodes[at].core.settings.voters = Policy::Auto;
        self.order(at, |core, facts| core.set_voters(facts, &ids, false)).unwrap();
        // An unknown id in `cluster-voters` prevents all automatic changes.
        self.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::These(vec![RunId::ZERO]));
    }

    fn cut(&mut self, one: usize, others: &[usize]) {
        for other in others {
            self.cuts.extend([(one, *other), (*other, one)]);
        }
    }

    /// What these say to those is late, with all that is said behind it.
    fn delay(&mut self, from: &[usize], to: &[usize], what: Kind) {
        let pairs = from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to, what)));
        self.late.extend(pairs);
    }

    fn has_voted(&self, node: usize) -> bool {
        self.nodes[node].core.voters_text().contains("voted")
    }

    fn has_settled(&self, node: usize) -> bool {
        self.nodes[node].core.voters_list().number.is_settled
    }

    fn epoch(&self, node: usize) -> u64 {
        self.nodes[node].core.current_epoch()
    }

    fn last_vote(&self, node: usize) -> u64 {
        self.nodes[node].core.last_vote_epoch()
    }

    fn list_epoch(&self, node: usize) -> u64 {
        self.nodes[node].core.voters_list().number.epoch
    }

    /// Of those that could go on with a change the first one does.
    fn by_name<const N: usize>(&self, mut nodes: [usize; N]) -> [usize; N] {
        nodes.sort_by_key(|node| self.id(*node));
        nodes
    }

    fn stands_back(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.nodes[*node].core.settings.no_failover = true);
    }

    /// Runs until exactly then.
    #[track_caller]
    fn when(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        self.wait(what, 100 * self.timeout(), 1, holds);
    }
}

const STORIES: &[Story] = &[
    // S1 does not hear M1, and all others do.
    Story {
        without: Rule::VoteWaitsForGrants,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // S1 does not hear M1, and asks M1 itself for a vote.
    Story {
        without: Rule::VoteWaitsForOwnLease,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M1, S1, S2]);
            w.delay(&[M1], &[S1], answer);
            w.run(3 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // M2 has let M1 write, starts again, and does not know it any more.
    Story {
        without: Rule::VoteWaitsAfterStart,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2]);
            w.restart(M2);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // The next voters have never let M1 write, but those before them have.
    Story {
        without: Rule::VoteWaitsAfterList,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.stands_back(&[R1]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[R1, R2]);
            w.choose_voters(M2, &[S1, R1, R2]);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // The masters decide again, and do not reach the first one. Those who have decided until now have just let it write.
    Story {
        without: Rule::VoteWaitsAfterList,
        world: (TIMEOUT, 3, 1),
        tell: |w| {
            w.name_voters(&[3, 4, 5]);
            w.cut(0, &[1, 2, 3]);
            w.run(2 * TIMEOUT);
            w.delay(&[1, 2, 3, 4, 5], &[0], record);
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Masters);
            w.run(5 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // The masters decide again, just after others have elected a successor, of whom they have not heard.
    Story {
        without: Rule::VoteWaitsAfterList,
        world: (TIMEOUT, 3, 1),
        tell: |w| {
            let [first, second, third] = w.by_name([3, 4, 5]);
            let master = third - 3;
            w.name_voters(&[first, second, third]);
            w.cut(master, &[third]);
            w.run(2 * TIMEOUT);
            w.delay(&[master], &[second], answer);
            w.when("it has a majority", |w| w.has_voted(second));
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Masters);
            w.cuts.extend([0, 1, 2, first, second].map(|other| (third, other)));
            w.when("its replica takes over", |w| w.writes(third));
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // Both masters are lost, and both replicas ask in the same epoch.
    Story {
        without: Rule::OneVoteInAnEpoch,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M2, R1, R2]);
            w.stands_back(&[R1, R2]);
            w.delay = 100;
            w.kill(M1);
            w.kill(M2);
            w.run(3 * TIMEOUT);
        },
        finds: "votes twice in epoch",
    },
    // Whoever has voted and dies would vote again.
    Story {
        without: Rule::VoteOnDiskFirst,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.kill(M1);
            w.run(2 * TIMEOUT);
        },
        finds: "gives a vote that is not on disk",
    },
    // M2 has missed M1 for a while, and votes for S1. Before it hears what came of that M1 is back.
    Story {
        without: Rule::GrantKnowsVotes,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.delay(&[M1], &[M2], answer);
            w.when("M2 votes", |w| w.has_voted(M2));
            w.cuts.extend([(S1, M2), (S1, S2)]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.let_go(M2);
            w.run(TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // The answers to M1 take long, and its lease would begin when they are there.
    Story {
        without: Rule::LeaseFromQuestion,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.delay(&[M2, S2], &[M1], grant);
            w.when("both answer", |w| w.are_late() > 1);
            w.split(&[M1]);
            w.run(TIMEOUT / 3);
            w.let_go(M1);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // Two administrators want other voters at the same time.
    Story {
        without: Rule::ListByElection,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M1, M2, S1]);
            w.choose_voters(M1, &[M1, M2, S2]);
            w.choose_voters(M2, &[M2, S1, S2]);
            w.run(TIMEOUT);
        },
        finds: "without a majority",
    },
    // M1 and S2 decide with M2, and have not heard that three others do now.
    Story {
        without: Rule::ListByBothMajorities,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.delay(&[M2, S1, R1, R2], &[M1, S2], record);
            w.choose_voters(M2, &[S1, R1, R2]);
            w.run(TIMEOUT);
        },
        finds: TWO_LISTS,
    },
    // S2 has voted for S1, and comes back without its file. It would let M1 write again.
    Story {
        without: Rule::SeatHasToken,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.delay(&[M1], &[S2], answer);
            w.when("S2 votes", |w| w.has_voted(S2));
            w.cuts.extend([(S1, M2), (S1, S2)]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.let_go(S2);
            w.kill(S2);
            w.lose_votes(S2);
            w.restart(S2);
            w.run(TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // M1 is the only master, is replaced, and comes back without its file. Without a list it would be a majority by itself.
    Story {
        without: Rule::NodesConfKnowsTheList,
        world: (TIMEOUT, 1, 3),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.stands_back(&[M2, S2]);
            w.split(&[M1]);
            w.when("S1 takes over", |w| w.writes(S1));
            w.kill(M1);
            w.lose_votes(M1);
            w.restart(M1);
            w.run(TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // The clock of M1 is slow, and those of the others are fast: they vote before its lease ends.
    Story {
        without: Rule::VoteWaitsLongerThanLease,
        world: (10 * TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            [(M1, -10), (M2, 10), (S1, 10), (S2, 10)].into_iter().for_each(|(node, excess)| w.set_clock(node, excess));
            w.cut(M1, &[S1]);
            w.run(3 * w.timeout());
            w.split(&[M1]);
            w.run(2 * w.timeout());
        },
        finds: TWO_WRITE,
    },
    // S1 has replaced M1 for long, and dies. M1 returns, and asks for its slots before the news reaches it.
    Story {
        without: Rule::VoteForNewestOwner,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.limit_data_age();
            w.split(&[M1]);
            w.run(10 * TIMEOUT);
            w.kill(S1);
            w.run(2 * TIMEOUT);
            w.delay(&[M2], &[M1], update);
            w.delay(&[M1], &[M2], answer);
            w.cuts.clear();
            w.cut(M1, &[S2]);
            w.run(2 * TIMEOUT);
            w.let_go(M1);
            w.let_go(M2);
            w.run(2 * TIMEOUT);
        },
        finds: WRITES_LOST,
    },
    // M1 has not heard that its voters are others now, and lives on the answer of one of them.
    Story {
        without: Rule::GrantForSameList,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.delay(&[M2], &[M1], record);
            w.cut(M1, &[S1, S2]);
            w.choose_voters(M2, &[M2, S1, S2]);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // A late answer to an old ping is taken for the answer to a new one, which has not arrived.
    Story {
        without: Rule::AnswerTellsQuestion,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, S1, R1]);
            w.stands_back(&[R1]);
            w.delay(&[R1], &[M1], grant);
            w.cut(M1, &[S1]);
            w.when("R1 answers", |w| w.are_late() > 0);
            w.cut(M1, &[R1]);
            w.run(TIMEOUT / 3);
            let (slot, other) = (Slot::new(0).unwrap(), w.id(M2));
            w.order(M1, |core, facts| core.set_slot(facts, slot, SlotOrder::Migrating(other), false)).unwrap();
            w.let_go(M1);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // M1 has given its lease back for S1. An answer from before is late, and M1 writes on when its patience is over.
    Story {
        without: Rule::ReleaseVoidsAnswers,
        world: (15 * TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.delay(&[M2, S2], &[M1], grant);
            w.when("both answer", |w| w.are_late() > 1);
            w.order(S1, |core, facts| core.fail_over(facts, Manner::Agreed)).unwrap();
            w.run_to_moment(TIMEOUT).expect("a vote for S1");
            w.split(&[M1]);
            w.let_go(M1);
            w.run(12 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // M1 gives its lease back for S1, which is cut off, and gets it anew. Then M2 hears of the first, and forgets the second.
    Story {
        without: Rule::ReleaseIsNewer,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
            w.delay(&[M1], &[M2], release);
            w.order(S1, |core, facts| core.fail_over(facts, Manner::Agreed)).unwrap();
            w.when("M1 gives it back", |w| w.are_late() > 0);
            w.split(&[S1]);
            w.run(TIMEOUT);
            w.when("M1 writes again", |w| w.writes(M1));
            w.cuts.clear();
            w.run(2 * TIMEOUT);
            w.cut(S1, &[M1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2]);
            w.keep_late(release);
            w.let_go(M2);
            w.run(2 * TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // M2 and R2 vote for S1 while the list changes, and that is no majority yet. The change is settled, and it would be one.
    Story {
        without: Rule::VotesCountForOneList,
        world: (400, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.stands_back(&[R1]);
            let all = [M2, S1, S2, R1, R2];
            w.delay(&all, &[M1], record);
            w.delay(&all, &[S2], record);
            w.cut(M1, &[M2, R2, S1]);
            w.choose_voters(M2, &[M2, R2, S1]);
            w.when("both vote", |w| w.has_voted(M2) && w.has_voted(R2));
            w.let_go(S2);
            w.run(TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // M2 has voted for S1, and the next voters do not know it. They let M1 write.
    Story {
        without: Rule::ListHandsOnVotes,
        world: (TIMEOUT, 2, 1),
        tell: |w| {
            w.name_voters(&[M2, S1, S2]);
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
        finds: TWO_WRITE,
    },
    // S1 has replaced M1 for long. S2 and R2 do not know it, and get a say. They would vote for M1.
    Story {
        without: Rule::ListHandsOnOwners,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S1]);
            w.limit_data_age();
            w.kill(R1);
            w.cut(S1, &[M1, S2, R2]);
            w.cut(M1, &[M2]);
            w.run(10 * TIMEOUT);
            w.choose_voters(M2, &[M2, S2, R2]);
            w.run(5 * TIMEOUT);
        },
        finds: WRITES_LOST,
    },
    // S2 and R2 have let M1 write, and are two of five. Of the three that decide next they would be enough.
    Story {
        without: Rule::ListEmptiesGrants,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M2, S1, S2, R1, R2]);
            w.stands_back(&[R1]);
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
        finds: TWO_WRITE,
    },
    // The same, and the answers of both are late.
    Story {
        without: Rule::ListEmptiesGrants,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M2, S1, S2, R1, R2]);
            w.stands_back(&[R1]);
            w.cut(M1, &[S1]);
            w.run(2 * TIMEOUT);
            w.cut(M1, &[M2, R1]);
            w.when("both vote", |w| w.has_voted(M2) && w.has_voted(R1));
            w.cuts.extend([M2, S2, R1, R2].map(|other| (S1, other)));
            w.when("S1 takes over", |w| w.writes(S1));
            w.delay(&[S2, R2], &[M1], grant);
            w.when("both answer", |w| w.are_late() > 1);
            w.choose_voters(S2, &[M2, S2, R2]);
            w.when("M1 hears of the next voters", |w| w.has_settled(M1) && w.list_epoch(M1) == w.epoch(S2));
            w.let_go(M1);
            w.run(TIMEOUT);
        },
        finds: TWO_WRITE,
    },
    // S2 has changed the list and is cut off before it tells. Who goes on must not begin with another change.
    Story {
        without: Rule::ListBegunIsFinished,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.choose_voters(S2, &[S2, R1, R2]);
            w.when("they have both lists", |w| [M2, R1, R2].iter().all(|node| !w.has_settled(*node)));
            w.split(&[S2]);
            w.delay(&[M1, M2, S1, R2], &[R1], record);
            w.nodes.iter_mut().for_each(|node| node.core.settings.voters = Policy::Auto);
            w.run(10 * TIMEOUT);
        },
        finds: TWO_LISTS,
    },
    // S2 is elected to change the list and sleeps. M1 is elected after it, and S2 wakes before M2 has M1's record.
    Story {
        without: Rule::ListNotByLateWinner,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.choose_voters(S2, &[S2, R1, R2]);
            w.pause(S2, 100);
            w.run(10);
            w.delay(&[M1], &[M2, S1, S2, R1, R2], record);
            w.choose_voters(M1, &[M1, M2, S1]);
            w.when("M1 is elected", |w| !w.has_settled(M1));
            w.cut(M1, &[M2, S1, S2, R1, R2]);
            w.run(TIMEOUT);
        },
        finds: TWO_LISTS,
    },
    // M1 has changed the list after S2, and M2 has stored that. Now the record of S2 arrives there, which was late.
    Story {
        without: Rule::ListConfirmedByItsOwn,
        world: (TIMEOUT, 2, 2),
        tell: |w| {
            let [next, first, last, late] = w.by_name([M2, S2, R1, R2]);
            let change = [next, first, last];
            w.name_voters(&[M1, first, late]);
            w.delay(&[S1, next, first, last], &[M1, late], record);
            w.choose_voters(first, &change);
            w.when("they have both lists", |w| change.iter().all(|node| !w.has_settled(*node)));
            w.pause(next, 100);
            w.cut(M1, &change);
            w.cut(S1, &change);
            w.delay(&[late], &change, record);
            w.choose_voters(M1, &[M1, S1, late]);
            w.when("the other change is there", |w| !w.has_settled(late));
            w.cut(late, &[M1, S1]);
            w.when("the first one is gone on with", |w| w.last_vote(first) > w.list_epoch(late));
            w.let_go(first);
            w.let_go(late);
            w.run(TIMEOUT);
        },
        finds: TWO_LISTS,
    },
    // R1 and R2 have both lists for long, and S1 hears at once that the next one is in force. S2 has just let M1 write.
    Story {
        without: Rule::VoteForSameList,
        world: (400, 2, 2),
        tell: |w| {
            w.name_voters(&[M1, M2, S2]);
            w.stands_back(&[R1]);
            let all = [M2, S1, S2, R1, R2];
            w.delay(&all, &[M1, S2], record);
            w.cut(M1, &[M2, R1, R2, S1]);
            w.choose_voters(M2, &[R1, R2, S1]);
            w.run(480);
            w.delay(&all, &[R1, R2], record);
            w.delay(&[R1, R2], &[S1], any);
            w.let_go(S2);
            w.run(100);
            w.let_go(S1);
            w.run(TIMEOUT);
        },
        finds: TWO_WRITE,
    },
];

/// What the checks find.
fn tell(story: &Story, seed: u64, without: Option<Rule>) -> Option<String> {
    let told = catch_unwind(AssertUnwindSafe(|| {
        let (timeout, masters, replicas) = story.world;
        let mut world = World::new(masters * (replicas + 1), seed, timeout);
        world.form(masters);
        for node in &mut world.nodes {
            (node.core.settings.require_full_coverage, node.core.settings.allow_migration) = (false, false);
        }
        world.lack(without);
        (story.tell)(&mut world);
        // It should have been missed.
        if without.is_some() {
            world.show();
        }
    }));
    told.err().map(|panic| match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => panic.downcast::<&str>().map_or_else(|_| "?".to_owned(), |text| text.to_string()),
    })
}

/// A story hangs on a few ms here and there, so another run may have to tell it.
#[test]
fn each_rule_is_missed() {
    let mut wrong = 0;
    for story in STORIES {
        let is_missed = |seed: &u64| {
            let found = tell(story, *seed, Some(story.without));
            println!("without {:?}, seed {seed}: {found:?}", story.without);
            found.is_some_and(|found| found.contains(story.finds))
        };
        let seed = (0..5).find(is_missed);
        let found = seed.and_then(|seed| tell(story, seed, None));
        println!("with it: {found:?}");
        wrong += u32::from(seed.is_none() || found.is_some());
    }
    assert_eq!(wrong, 0, "stories that go another way");
}
