//! Actors of the random workload: writers, a slow reader, a publisher, a caching client, an administrator and replica
//! controllers.
//!
//! Each actor uses one or two connections, picks actions at random and checks the replies against its requests. Unique
//! numbers in the requests reveal replies that are misrouted or out of order. `jobs.rs` has the job queue actors, and
//! `comparison.rs` checks the final data.

use std::time::Duration;

use super::SPIN;
use super::commands::{Request, key, random_command, words};
use super::context::{Connection, StressContext, is_busy, is_error, shorten};
use super::jobs::Ledger;
use crate::harness::{Reply, Server};
use crate::persistence::crash::Rng;

/// The expected reply to a request.
enum Expected {
    /// Any reply except an error that indicates a malformed request.
    Any,
    /// The reply must be the given number, or an error.
    Number(String),
    /// The reply must be an array that ends with the given number, or null.
    Last(String),
}

impl Expected {
    fn check(&self, ctx: &StressContext, request: &Request, reply: &Reply) -> bool {
        if let Reply::Error(text) = reply {
            let test_bugs = ["unknown command", "wrong number of arg", "syntax error", "unknown subcommand"];
            assert!(!test_bugs.iter().any(|part| text.contains(part)), "{request:?}: {text}");
            return true;
        }
        let is_correct = match self {
            Expected::Any => true,
            Expected::Number(number) => {
                *reply == Reply::Bulk(number.clone().into()) || reply == &Reply::Status("QUEUED".into())
            }
            Expected::Last(number) => match reply {
                Reply::Array(items) => items.last() == Some(&Reply::Bulk(number.clone().into())),
                other => *other == Reply::Nil,
            },
        };
        ctx.check(is_correct, "a reply does not match its request", || format!("{request:?} got {reply:?}"))
    }
}

/// Sends pipelines of random commands, interleaved with requests that have a unique expected reply.
pub fn write(ctx: &StressContext, database: u64, mut rng: Rng) {
    let select = format!("SELECT {database}");
    let mut conn = Connection::new(ctx, &[&select]);
    while !ctx.is_stopped() {
        let mut batch = Vec::new();
        for _ in 0..1 + rng.below(30) {
            match rng.below(12) {
                0 => transaction(ctx, &mut batch, &mut rng),
                1 => batch.push(script(ctx, &mut rng)),
                2 => batch.push(echo(ctx)),
                _ => batch.push((random_command(&mut rng, ctx.against_redis), Expected::Any)),
            }
        }
        batch.push(echo(ctx));
        let requests: Vec<Request> = batch.iter().map(|(request, _)| request.clone()).collect();
        if !conn.send(&requests) {
            continue;
        }
        for (request, expected) in &batch {
            let Some(reply) = conn.reply(request) else { break };
            if !expected.check(ctx, request, &reply) {
                conn.disconnect();
                break;
            }
        }
    }
}

fn echo(ctx: &StressContext) -> (Request, Expected) {
    let number = ctx.unique_number().to_string();
    (words(&format!("ECHO {number}")), Expected::Number(number))
}

fn transaction(ctx: &StressContext, batch: &mut Vec<(Request, Expected)>, rng: &mut Rng) {
    if rng.below(3) == 0 {
        batch.push((words(&format!("WATCH {}", key(rng, "s"))), Expected::Any));
    }
    batch.push((words("MULTI"), Expected::Any));
    for _ in 0..1 + rng.below(5) {
        batch.push((random_command(rng, ctx.against_redis), Expected::Any));
    }
    let (request, expected) = echo(ctx);
    let Expected::Number(number) = &expected else { unreachable!("ECHO wants a number") };
    let last = Expected::Last(number.clone());
    batch.push((request, expected));
    batch.push((words("EXEC"), last));
}

/// Body of the test scripts and of the function `work`: alternates writes with busy-waiting and returns the first
/// argument.
const WORK: &str = "redis.pcall('INCR', KEYS[1]) spin(ARGV[2]) redis.pcall('RPUSH', KEYS[2], ARGV[1]) \
                    redis.pcall('SET', KEYS[3], string.rep('s', 3000), 'EX', 100000) spin(ARGV[2]) \
                    redis.pcall('HINCRBY', KEYS[4], 'weight', 1) return ARGV[1]";

/// Returns the library that defines the function `work`. It is loaded before the workload starts.
pub fn library() -> String {
    format!("#!lua name=work\n{SPIN}redis.register_function('work', function(KEYS, ARGV) {WORK} end)")
}

/// Returns an EVAL or FCALL request that writes, sometimes slowly, and replies with a unique number.
fn script(ctx: &StressContext, rng: &mut Rng) -> (Request, Expected) {
    let number = ctx.unique_number().to_string();
    let spin = match rng.below(30) {
        0 => "20",
        1 => "1",
        _ => "0",
    };
    let call = match rng.below(3) {
        0 => ["FCALL".to_owned(), "work".to_owned()],
        _ => ["EVAL".to_owned(), format!("{SPIN}{WORK}")],
    };
    let keys = ["n", "l", "s", "h"].map(|letter| key(rng, letter));
    let request = [&call[..], &["4".to_owned()], &keys, &[number.clone(), spin.to_owned()]].concat();
    (request, Expected::Number(number))
}

/// Requests large replies and reads them slowly, starting a slow script while they are still being sent.
pub fn read_slowly(ctx: &StressContext, mut rng: Rng) {
    let mut conn = Connection::new(ctx, &[]);
    while !ctx.is_stopped() {
        let number = ctx.unique_number().to_string();
        // Only occasionally use a reply that is larger than the socket buffer accepts in one write.
        let max_len = [4 << 20, 100_000, 100_000, 100_000][rng.below(4) as usize];
        let count = (rng.below(max_len) / number.len() as u64).to_string();
        let big = ["EVAL", "return string.rep(ARGV[1], ARGV[2])", "0", &number, &count].map(str::to_owned).to_vec();
        let small = ["EVAL", &format!("{SPIN}spin({}) return ARGV[1]", rng.below(10)), "0", &number]
            .map(str::to_owned)
            .to_vec();
        if !conn.send(&[big.clone(), big.clone(), big.clone()]) {
            continue;
        }
        rng.sleep_up_to(Duration::from_millis(20));
        if !conn.send(std::slice::from_ref(&small)) {
            continue;
        }
        rng.sleep_up_to(Duration::from_millis(50));
        for _ in 0..3 {
            let Some(reply) = conn.reply(&big) else { break };
            let is_intact = reply == Reply::Bulk(number.repeat(count.parse().unwrap()).into());
            let example = || shorten(&format!("{reply:?}"), 300);
            if !ctx.check(is_intact || is_error(&reply), "a large reply has the wrong content", example) {
                conn.disconnect();
            }
        }
        let Some(reply) = conn.reply(&small) else { continue };
        if !Expected::Number(number).check(ctx, &small, &reply) {
            conn.disconnect();
        }
    }
}

/// Publishes numbers and checks that a subscriber receives all of them in order.
pub fn publish(ctx: &StressContext, mut rng: Rng) {
    let mut conn = Connection::new(ctx, &["CLIENT NO-EVICT ON"]);
    let mut listener = Connection::new(ctx, &["CLIENT NO-EVICT ON", "SUBSCRIBE numbers"]);
    while !ctx.is_stopped() {
        listener.client();
        let mut sent = Vec::new();
        for _ in 0..1 + rng.below(20) {
            let request = words(&format!("PUBLISH numbers {}", ctx.unique_number()));
            if !conn.send(std::slice::from_ref(&request)) {
                break;
            }
            let Some(reply) = conn.expect_reply(&request) else { break };
            if !is_busy(&reply) {
                ctx.check(reply == Reply::Int(1), "a subscriber was not counted", || {
                    format!("{request:?} got {reply:?}")
                });
                sent.push(request);
            }
        }
        for request in sent {
            let Some(message) = listener.expect_reply(&request) else { break };
            let right = message.list()[2].text() == request[2];
            if !ctx.check(right, "a message was lost", || {
                format!("got {message:?} instead of the message for {request:?}")
            }) {
                listener.disconnect();
            }
        }
        rng.sleep_up_to(Duration::from_millis(5));
    }
}

/// Reads keys with CLIENT TRACKING on and checks that each modification sends an invalidation.
pub fn cache(ctx: &StressContext, mut rng: Rng) {
    let mut conn = Connection::new(ctx, &["SELECT 3"]);
    let mut cacher = Connection::new(ctx, &["HELLO 3", "CLIENT NO-EVICT ON", "SELECT 3", "CLIENT TRACKING ON"]);
    while !ctx.is_stopped() {
        let (name, number) = (format!("cached:{}", rng.below(5)), ctx.unique_number());
        let Some((_, read)) = call_with_pushes(&mut cacher, &words(&format!("GET {name}"))) else { continue };
        let changed = conn.call(&words(&format!("SET {name} {number}")));
        if is_error(&read) || changed.is_none_or(|reply| is_error(&reply)) {
            continue;
        }
        let Some((pushes, _)) = call_with_pushes(&mut cacher, &words("PING")) else { continue };
        // FLUSHALL and FLUSHDB invalidate all keys, with a null in place of the key list.
        let invalidates = |push: &Reply| match &push.list()[1] {
            Reply::Array(keys) => keys.contains(&Reply::Bulk(name.clone().into())),
            other => *other == Reply::Nil,
        };
        let invalidated = pushes.iter().any(invalidates);
        ctx.check(invalidated, "a cached key changed without an invalidation", || format!("{name}, only {pushes:?}"));
        rng.sleep_up_to(Duration::from_millis(5));
    }
}

/// Sends a request. Returns the push messages that preceded its reply, and the reply.
fn call_with_pushes(conn: &mut Connection, request: &Request) -> Option<(Vec<Reply>, Reply)> {
    if !conn.send(std::slice::from_ref(request)) {
        return None;
    }
    let mut pushes = Vec::new();
    loop {
        match conn.expect_reply(request)? {
            push @ Reply::Push(_) => pushes.push(push),
            reply => return Some((pushes, reply)),
        }
    }
}

/// Runs random administrative commands.
pub fn administer(ctx: &StressContext, ledger: &Ledger, mut rng: Rng) {
    let mut conn = Connection::new(ctx, &["CLIENT NO-EVICT ON", "SELECT 1"]);
    let mut flusher = Connection::new(ctx, &["CLIENT NO-EVICT ON"]);
    while !ctx.is_stopped() {
        rng.sleep_up_to(Duration::from_millis(40));
        let requests = match rng.below(18) {
            0 => {
                ledger.flush_all(&mut flusher);
                continue;
            }
            1 | 2 => limit_memory(&mut conn, &mut rng),
            3 => exchange_libraries(&mut rng),
            _ => admin_commands(ctx.against_redis, &mut rng),
        };
        if conn.send(&requests) {
            for request in &requests {
                let Some(reply) = conn.expect_reply(request) else { break };
                Expected::Any.check(ctx, request, &reply);
            }
        }
    }
}

/// Returns a request that sets `maxmemory` to at most 4 MB above the current usage. Only volatile policies are used, so
/// keys without a TTL, including the job queues, are never evicted.
fn limit_memory(conn: &mut Connection, rng: &mut Rng) -> Vec<Request> {
    let Some(Reply::Bulk(info)) = conn.call(&words("INFO memory")) else { return Vec::new() };
    let info = String::from_utf8_lossy(&info).into_owned();
    let used = info.lines().find_map(|line| line.strip_prefix("used_memory:")).expect("used_memory");
    let limit = used.parse::<u64>().unwrap() + rng.below(4 << 20);
    let policy = ["volatile-lru", "volatile-ttl", "volatile-random", "volatile-lfu"][rng.below(4) as usize];
    vec![words(&format!("CONFIG SET maxmemory {limit} maxmemory-policy {policy}"))]
}

fn exchange_libraries(rng: &mut Rng) -> Vec<Request> {
    let n = rng.below(3);
    let code = format!("#!lua name=lib{n}\nredis.register_function('f{n}',function()return {n}end)");
    let load = ["FUNCTION", "LOAD", "REPLACE", &code].map(str::to_owned).to_vec();
    vec![load, words(&format!("FUNCTION DELETE lib{}", rng.below(3)))]
}

fn admin_commands(against_redis: bool, rng: &mut Rng) -> Vec<Request> {
    let one_of = |rng: &mut Rng, texts: [&'static str; 2]| vec![words(texts[rng.below(2) as usize])];
    match rng.below(14) {
        0 => vec![words("BGSAVE")],
        1 | 2 => vec![words("BGREWRITEAOF")],
        3 => ["CONFIG SET appendonly no", "CONFIG SET appendonly yes"].map(words).to_vec(),
        4 => ["MULTI", "INCR n:1", "CONFIG SET appendonly no", "RPUSH l:1 exec", "EXEC"].map(words).to_vec(),
        // Enabling the AOF inside EXEC while a rewrite is in progress can crash Redis 7.0.15.
        5 if !against_redis => {
            ["MULTI", "INCR n:1", "CONFIG SET appendonly yes", "RPUSH l:1 exec", "EXEC"].map(words).to_vec()
        }
        6 => vec![words("CONFIG SET maxmemory 0")],
        7 => one_of(rng, ["CONFIG SET maxmemory-clients 0", "CONFIG SET maxmemory-clients 300000"]),
        8 => ["SWAPDB 1 2", "CLIENT KILL TYPE replica"].map(words).to_vec(),
        9 => one_of(rng, ["CONFIG SET repl-diskless-sync yes", "CONFIG SET repl-diskless-sync no"]),
        // CLIENT UNBLOCK of a paused client crashes Redis 7.0.15.
        10 if !against_redis => vec![words("CLIENT PAUSE 20 WRITE")],
        // Redis 7.0.15 does not propagate the deletion of keys that it finds expired while loading.
        11 if !against_redis => ["MULTI", "INCR n:1", "DEBUG RELOAD", "INCR n:1", "EXEC"].map(words).to_vec(),
        12 if !against_redis => ["INCR n:2", "WAITAOF 1 0 20"].map(words).to_vec(),
        _ => ["DEBUG SLEEP 0.01", "WAIT 1 10"].map(words).to_vec(),
    }
}

/// Repeatedly detaches and reconnects a replica, and checks that data does not change while a script runs on it.
pub fn exercise_replica(ctx: &StressContext, replica: &Server, mut rng: Rng) {
    let mut conn = Connection::with_port(ctx, replica.port, &[]);
    let join = words(&format!("REPLICAOF 127.0.0.1 {}", ctx.port));
    let script =
        format!("{SPIN}local beat = redis.call('GET', 'beat') spin(15) return beat == redis.call('GET', 'beat')");
    let script = vec!["EVAL_RO".to_owned(), script, "0".to_owned()];
    while !ctx.is_stopped() {
        match rng.below(10) {
            0 => {
                conn.call(&words("REPLICAOF NO ONE"));
                conn.call(&join);
            }
            1 => drop(conn.call(&words("CLIENT KILL TYPE master"))),
            2 => {
                let how = ["disabled", "swapdb"][rng.below(2) as usize];
                conn.call(&words(&format!("CONFIG SET repl-diskless-load {how}")));
            }
            _ => {
                let reply = conn.call(&script);
                let is_consistent = reply != Some(Reply::Nil);
                ctx.check(is_consistent, "a value changed while a script ran on a replica", String::new);
            }
        }
        rng.sleep_up_to(Duration::from_millis(100));
    }
}
