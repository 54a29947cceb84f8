//! Job queue actors: producers push numbered jobs, blocking consumers disconnect at arbitrary times, and a ledger
//! accounts for every job.
//!
//! Each acknowledged job must either be received once or still be in its queue. The caller of FLUSHALL records the jobs
//! that it deletes.
//!
//! Invariants: consumers of `jobs:list` always read until EOF, so they lose no jobs. Consumers of `jobs:sorted` may be
//! disconnected abruptly, which can lose one job each time. `jobs:moved` and `jobs:stream` retain consumed jobs, so
//! none may be missing there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use super::SPIN;
use super::commands::{Request, words};
use super::context::{Connection, StressContext, is_busy};
use crate::harness::{Client, Reply};
use crate::persistence::crash::Rng;

const QUEUES: [&str; 4] = ["jobs:list", "jobs:moved", "jobs:sorted", "jobs:stream"];

/// Commands that read the full contents of all queues.
const READ_QUEUES: [&str; 5] = [
    "LRANGE jobs:list 0 -1",
    "LRANGE jobs:moved 0 -1",
    "LRANGE jobs:done 0 -1",
    "ZRANGE jobs:sorted 0 -1",
    "XRANGE jobs:stream - +",
];

/// Command that creates the consumer group of `jobs:stream`.
pub const MAKE_GROUP: &str = "XGROUP CREATE jobs:stream workers 0 MKSTREAM";

#[derive(Default)]
struct LedgerState {
    /// Number and queue of each job whose push was acknowledged.
    pushed: BTreeMap<u64, &'static str>,
    /// The consumers that received each job.
    received: BTreeMap<u64, Vec<String>>,
    /// Jobs found in a queue or in `jobs:done`, just before a FLUSHALL or at the end of the run.
    seen: Vec<u64>,
    /// Number of consumers per queue that were disconnected while blocked.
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

    /// Records the jobs in the replies to `READ_QUEUES`.
    fn record_contents(&self, contents: &[Reply]) {
        let mut state = self.0.lock().unwrap();
        let (lists, stream) = contents.split_at(READ_QUEUES.len() - 1);
        let entries = stream[0].list().iter().map(|entry| &entry.list()[1].list()[1]);
        let jobs = lists.iter().flat_map(Reply::list).chain(entries);
        state.seen.extend(jobs.map(|job| job.text().parse::<u64>().unwrap()));
    }

    /// Runs FLUSHALL and, in the same transaction, records the jobs that it deletes.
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

    /// Reads the final queue contents through `client` and returns a description of each lost or duplicated job.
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
            // Redis 7.0.15 delivers a job to a half-closed client if it sees the EOF and the push in the same event
            // loop iteration.
            let pops = matches!(queue, "jobs:list" | "jobs:sorted");
            let allowed_losses = if against_redis && pops { usize::MAX } else { allowed_losses };
            if jobs.len() > allowed_losses {
                findings.push(format!(
                    "{} jobs of {queue} were lost, but at most {allowed_losses} may be: {jobs:?}",
                    jobs.len()
                ));
            }
        }
        findings
    }

    /// Returns the numbers of jobs pushed and received.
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
        // If the connection closes before all replies arrive, the outcome is unknown and these jobs are not tracked.
        if let Some(replies) = requests.iter().map(|request| conn.reply(request)).collect::<Option<Vec<Reply>>>() {
            let answer = |i: usize| &replies[if together { replies.len() - 1 } else { i }];
            let pushed = jobs.iter().enumerate().filter(|(i, _)| !matches!(answer(*i), Reply::Error(_) | Reply::Nil));
            ledger.0.lock().unwrap().pushed.extend(pushed.map(|(_, job)| (*job, queue)));
        }
        rng.sleep_up_to(Duration::from_micros(2_000));
    }
}

/// Returns requests that push `jobs`: either one request per job, or a single transaction or script. The returned flag
/// is true for a transaction or script, whose last reply applies to all jobs.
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

/// How a consumer's blocking call ends.
#[derive(Clone, Copy, PartialEq)]
enum EndMode {
    /// The consumer waits for the reply, which is a job or a timeout.
    Answered,
    /// The consumer shuts down its write side and reads until EOF.
    HalfClosed,
    /// Another client unblocks the consumer with CLIENT UNBLOCK.
    Unblocked,
    /// The consumer suppresses the reply with CLIENT REPLY SKIP and sends another command.
    Skipped,
    Closed,
    /// Another client disconnects the consumer with CLIENT KILL.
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

/// One blocking call of a consumer.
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

    /// Sends `request` after CLIENT REPLY SKIP and checks that the next reply belongs to the following command.
    fn skip(&self, conn: &mut Connection, request: Request) {
        let number = self.ctx.unique_number().to_string();
        let requests = [words("CLIENT REPLY SKIP"), request, words(&format!("ECHO {number}"))];
        if !conn.send(&requests) {
            return;
        }
        let Some(reply) = conn.expect_reply(&requests[2]) else { return };
        // Any of the three commands may have been rejected with BUSY.
        let is_correct = is_busy(&reply) || reply == Reply::Bulk(number.into());
        let example = || format!("{:?} got {reply:?}", requests[1]);
        if !self.ctx.check(is_correct, "a reply was sent despite CLIENT REPLY SKIP", example) || is_busy(&reply) {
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
            // Nothing to record: jobs taken with BLMOVE are counted later, in the list `jobs:done`.
            _ => {}
        }
    }
}
