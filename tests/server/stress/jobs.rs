//! Producers who push numbered jobs, consumers who wait for them and leave at any moment, and the account of it.
//!
//! *Duty:* each job that was acknowledged is received once or is still there. *Does not know:* the other actors; what
//! FLUSHALL took away is told by who called it. *Invariants:* who waits for `jobs:list` leaves only in ways that cost
//! nothing: he reads to the end. From `jobs:sorted` consumers are cut off, and one job may be lost with each of them.
//! `jobs:moved` and `jobs:stream` keep what was taken, so nothing may be missing there at all.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use super::SPIN;
use super::commands::{Request, words};
use super::context::{Connection, StressContext, is_busy};
use crate::crash::Rng;
use crate::harness::{Client, Reply};

const QUEUES: [&str; 4] = ["jobs:list", "jobs:moved", "jobs:sorted", "jobs:stream"];

/// All that is in the queues.
const READ_QUEUES: [&str; 5] = [
    "LRANGE jobs:list 0 -1",
    "LRANGE jobs:moved 0 -1",
    "LRANGE jobs:done 0 -1",
    "ZRANGE jobs:sorted 0 -1",
    "XRANGE jobs:stream - +",
];

/// The group of those who read `jobs:stream`.
pub const MAKE_GROUP: &str = "XGROUP CREATE jobs:stream workers 0 MKSTREAM";

#[derive(Default)]
struct LedgerState {
    /// Number and queue of each job whose push was acknowledged.
    pushed: BTreeMap<u64, &'static str>,
    /// Who received it.
    received: BTreeMap<u64, Vec<String>>,
    /// Seen in a queue, or where it keeps what was taken, when it was emptied or at the end.
    seen: Vec<u64>,
    /// Consumers that were cut off while they waited, by queue.
    disconnects: BTreeMap<&'static str, usize>,
}

#[derive(Default)]
pub struct Ledger(Mutex<LedgerState>);

impl Ledger {
    fn record_received(&self, consumer: &str, job: &Reply) {
        let number = job.text().parse().expect("a job's number");
        self.0.lock().unwrap().received.entry(number).or_default().push(consumer.to_owned());
    }

    fn record_disconnect(&self, queue: &'static str) {
        *self.0.lock().unwrap().disconnects.entry(queue).or_default() += 1;
    }

    /// Notes what answers to `LOOKS` tell.
    fn record_contents(&self, contents: &[Reply]) {
        let mut state = self.0.lock().unwrap();
        let (lists, stream) = contents.split_at(READ_QUEUES.len() - 1);
        let entries = stream[0].list().iter().map(|entry| &entry.list()[1].list()[1]);
        let jobs = lists.iter().flat_map(Reply::list).chain(entries);
        state.seen.extend(jobs.map(|job| job.text().parse::<u64>().unwrap()));
    }

    /// FLUSHALL, with a look at what it takes away.
    pub fn flush_all(&self, conn: &mut Connection) {
        let mut requests = vec![words("MULTI")];
        requests.extend(READ_QUEUES.map(words));
        requests.extend([words("FLUSHALL"), words(MAKE_GROUP), words("EXEC")]);
        if !conn.send(&requests) {
            return;
        }
        let replies: Vec<Reply> = requests.iter().map_while(|request| conn.expect_reply(request)).collect();
        if let Some(Reply::Array(contents)) = replies.get(requests.len() - 1) {
            self.record_contents(&contents[..READ_QUEUES.len()]);
        }
    }

    /// What is wrong at the end. `client` sees the queues as they are now.
    pub fn verify(&self, client: &mut Client, against_redis: bool) -> Vec<String> {
        self.record_contents(&READ_QUEUES.map(|command| client.call(&command.split(' ').collect::<Vec<_>>())));
        let state = self.0.lock().unwrap();
        let mut findings = Vec::new();
        let seen: BTreeSet<u64> = state.seen.iter().copied().collect();
        if seen.len() < state.seen.len() {
            findings.push(format!("{} jobs are in the queues twice", state.seen.len() - seen.len()));
        }
        let mut missing: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
        for (number, queue) in &state.pushed {
            let consumers = state.received.get(number).map_or(&[][..], Vec::as_slice);
            // A stream keeps its entries when they are read.
            let keeps = *queue == "jobs:stream";
            if consumers.len() > 1 || !keeps && !consumers.is_empty() && seen.contains(number) {
                findings.push(format!("job {number} of {queue} was received by {consumers:?} and is seen again"));
            }
            if !seen.contains(number) && (keeps || consumers.is_empty()) {
                missing.entry(queue).or_default().push(*number);
            }
        }
        for (queue, jobs) in missing {
            let allowed_losses = state.disconnects.get(queue).copied().unwrap_or(0);
            // 7.0.15 gives jobs to who has closed his half, if it sees that and the push in the same turn.
            let pops = matches!(queue, "jobs:list" | "jobs:sorted");
            let allowed_losses = if against_redis && pops { usize::MAX } else { allowed_losses };
            if jobs.len() > allowed_losses {
                findings.push(format!(
                    "{} jobs of {queue} are lost, {allowed_losses} at most may be: {jobs:?}",
                    jobs.len()
                ));
            }
        }
        findings
    }

    /// For the report: jobs pushed and received.
    pub fn counts(&self) -> (usize, usize) {
        let state = self.0.lock().unwrap();
        (state.pushed.len(), state.received.len())
    }
}

pub fn produce(ctx: &StressContext, ledger: &Ledger, mut rng: Rng) {
    let mut conn = Connection::new(ctx, &["CLIENT NO-EVICT ON"]);
    while !ctx.is_stopped() {
        let queue = QUEUES[rng.below(4) as usize];
        let jobs: Vec<u64> = (0..1 + rng.below(3)).map(|_| ctx.unique_number()).collect();
        let (requests, together) = pushes(queue, &jobs, &mut rng);
        if !conn.send(&requests) {
            continue;
        }
        // If the connection ends before all answers are there, nobody knows, and nobody asks for these jobs.
        if let Some(replies) = requests.iter().map(|request| conn.reply(request)).collect::<Option<Vec<Reply>>>() {
            let answer = |i: usize| &replies[if together { replies.len() - 1 } else { i }];
            let pushed = jobs.iter().enumerate().filter(|(i, _)| !matches!(answer(*i), Reply::Error(_) | Reply::Nil));
            ledger.0.lock().unwrap().pushed.extend(pushed.map(|(_, job)| (*job, queue)));
        }
        rng.sleep_up_to(Duration::from_micros(2_000));
    }
}

/// One request for each job, or a transaction or a script for all of them: then the last answer speaks for all.
fn pushes(queue: &'static str, jobs: &[u64], rng: &mut Rng) -> (Vec<Request>, bool) {
    let push = |job: &u64| match queue {
        "jobs:sorted" => words(&format!("ZADD {queue} {} {job}", job % 7)),
        "jobs:stream" => words(&format!("XADD {queue} * job {job}")),
        _ => words(&format!("RPUSH {queue} {job}")),
    };
    let singles: Vec<Request> = jobs.iter().map(push).collect();
    match rng.below(12) {
        0..=1 => ([vec![words("MULTI"), words("INCR beat")], singles, vec![words("EXEC")]].concat(), true),
        2 if queue != "jobs:stream" => {
            let command = if queue == "jobs:sorted" { "'ZADD', KEYS[1], 3, job" } else { "'LPUSH', KEYS[1], job" };
            let slow = if rng.below(4) == 0 { "spin(20) " } else { "" };
            let script = format!(
                "{SPIN}for _, job in ipairs(ARGV) do redis.call({command}) {slow}end redis.call('INCR', 'beat') return 1"
            );
            let mut request = vec!["EVAL".to_owned(), script, "1".to_owned(), queue.to_owned()];
            request.extend(jobs.iter().map(u64::to_string));
            (vec![request], true)
        }
        _ => (singles, false),
    }
}

/// How a consumer goes away.
#[derive(Clone, Copy, PartialEq)]
enum EndMode {
    /// With the answer, a job or none.
    Answered,
    /// He says that he will send nothing more, and reads to the end.
    HalfClosed,
    /// CLIENT UNBLOCK by somebody else.
    Unblocked,
    /// He wants no answer, and asks something else.
    Skipped,
    Closed,
    /// CLIENT KILL by somebody else.
    Killed,
}

pub fn consume(ctx: &StressContext, ledger: &Ledger, name: &str, mut rng: Rng) {
    let mut conn = Connection::new(ctx, &["CLIENT NO-EVICT ON"]);
    let mut other = Connection::new(ctx, &["CLIENT NO-EVICT ON"]);
    while !ctx.is_stopped() {
        let queue = QUEUES[rng.below(4) as usize];
        let end_mode = match (rng.below(10), queue) {
            (0..=4, _) => EndMode::Answered,
            (5, _) => EndMode::Unblocked,
            (6..=7, _) => EndMode::HalfClosed,
            (_, "jobs:moved") => EndMode::Skipped,
            (8, "jobs:sorted" | "jobs:stream") => EndMode::Closed,
            (9, "jobs:sorted" | "jobs:stream") => EndMode::Killed,
            _ => EndMode::HalfClosed,
        };
        ConsumeAttempt { ctx, ledger, name, queue, end_mode }.run(&mut conn, &mut other, &mut rng);
    }
}

/// One wait for a job.
struct ConsumeAttempt<'a> {
    ctx: &'a StressContext,
    ledger: &'a Ledger,
    name: &'a str,
    queue: &'static str,
    end_mode: EndMode,
}

impl ConsumeAttempt<'_> {
    fn run(&self, conn: &mut Connection, other: &mut Connection, rng: &mut Rng) {
        let request = match self.queue {
            "jobs:list" => words("BLPOP nobody:pushes jobs:list 0.2"),
            "jobs:moved" => words("BLMOVE jobs:moved jobs:done LEFT RIGHT 0.2"),
            "jobs:sorted" => words("BZPOPMIN jobs:sorted 0.2"),
            _ => words(&format!("XREADGROUP GROUP workers {} COUNT 2 BLOCK 200 STREAMS jobs:stream >", self.name)),
        };
        if self.end_mode == EndMode::Skipped {
            return self.skip(conn, request);
        }
        let Some(Reply::Int(id)) = conn.call(&words("CLIENT ID")) else { return };
        if !conn.send(std::slice::from_ref(&request)) {
            return;
        }
        if self.end_mode != EndMode::Answered {
            rng.sleep_up_to(Duration::from_micros(5_000));
        }
        match self.end_mode {
            EndMode::HalfClosed => conn.client().into_iter().for_each(|client| client.half_close()),
            EndMode::Unblocked => drop(other.call(&words(&format!("CLIENT UNBLOCK {id}")))),
            EndMode::Killed => drop(other.call(&words(&format!("CLIENT KILL ID {id}")))),
            EndMode::Closed => {
                self.ledger.record_disconnect(self.queue);
                return conn.disconnect();
            }
            EndMode::Answered | EndMode::Skipped => {}
        }
        let leaves = matches!(self.end_mode, EndMode::HalfClosed | EndMode::Killed);
        match if leaves { conn.reply(&request) } else { conn.expect_reply(&request) } {
            Some(reply) => self.record_reply(&reply),
            None if self.end_mode == EndMode::Killed => self.ledger.record_disconnect(self.queue),
            None => {}
        }
        if leaves {
            conn.disconnect();
        }
    }

    /// The next answer belongs to the next question.
    fn skip(&self, conn: &mut Connection, request: Request) {
        let number = self.ctx.unique_number().to_string();
        let requests = [words("CLIENT REPLY SKIP"), request, words(&format!("ECHO {number}"))];
        if !conn.send(&requests) {
            return;
        }
        let Some(reply) = conn.expect_reply(&requests[2]) else { return };
        // A script may have refused any of the three.
        let is_correct = is_busy(&reply) || reply == Reply::Bulk(number.into());
        let example = || format!("{:?} got {reply:?}", requests[1]);
        if !self.ctx.check(is_correct, "who wanted no answer got one", example) || is_busy(&reply) {
            conn.disconnect();
        }
    }

    fn record_reply(&self, reply: &Reply) {
        match reply {
            Reply::Array(items) if self.queue == "jobs:stream" => {
                for entry in items[0].list()[1].list() {
                    self.ledger.record_received(self.name, &entry.list()[1].list()[1]);
                }
            }
            Reply::Array(items) => self.ledger.record_received(self.name, &items[1]),
            // What is moved is found in `jobs:done`.
            _ => {}
        }
    }
}
