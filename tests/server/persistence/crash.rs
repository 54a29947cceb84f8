//! Acknowledged writes survive SIGKILL under load.
//!
//! In each round, several clients write, the server is killed at a random moment (also during an AOF rewrite or BGSAVE)
//! and restarted on the same files, and every key is compared with its writer's model. Power failures are not covered:
//! the page cache outlives the process, so a missing fsync goes undetected. `REDSTART_CRASH_ROUNDS` sets the number of
//! rounds and `REDSTART_SEED` the random seed.
//!
//! Invariants: each writer has one operation in flight, and a transaction counts as one operation. The recovered state
//! therefore includes all acknowledged operations and at most one more. With `everysec`, an AOF write may wait up to
//! two seconds for a slow fsync, as in Redis 7.0.15, so a suffix of whole acknowledged operations may be missing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::harness::{Client, READY, Reply, Server, TEST_TIMEOUT, TempDir, wait_until};
use crate::seeds::{env_number, first_seed};

const WRITERS: usize = 6;
const KINDS: u64 = 12;
/// Base expire time for keys that must not expire during the test: the year 2096.
const FAR_FUTURE_MS: u64 = 4_000_000_000_000;

/// Maximum age of a write that `everysec` may lose: one second between fsyncs, two seconds of waiting for a slow fsync,
/// and the time to stop the writers.
const EVERYSEC_MAX_LOSS: Duration = Duration::from_millis(3500);

/// The expected contents of one writer's keys after its first `next` operations.
#[derive(Clone, Default, PartialEq)]
pub struct Model {
    name: String,
    pub next: u64,
    strings: BTreeMap<String, String>,
    list: Vec<String>,
    hash: BTreeMap<String, String>,
    set: BTreeSet<String>,
    zset: BTreeMap<String, String>,
    stream: Vec<(String, String)>,
    expire_times: BTreeMap<String, i64>,
    transaction: Vec<String>,
    /// The time at which each operation was acknowledged, since the server was last started.
    times: Vec<Instant>,
}

impl Model {
    pub fn new(name: String) -> Model {
        Model { name, ..Model::default() }
    }

    fn key(&self, kind: &str) -> String {
        format!("{}:{kind}", self.name)
    }

    /// Returns the requests of the next operation. The reply to the last request acknowledges the operation.
    fn requests(&self) -> Vec<Vec<String>> {
        let (i, n) = (self.next, self.next / KINDS);
        let one = |words: &[&str]| vec![words.iter().map(|word| (*word).to_owned()).collect::<Vec<String>>()];
        let (id, text) = (format!("{}-1", n + 1), i.to_string());
        match i % KINDS {
            0 => one(&["SET", &self.key(&format!("string:{}", n % 50)), &text]),
            1 => one(&["RPUSH", &self.key("list"), &text]),
            2 => one(&["HSET", &self.key("hash"), &format!("field:{}", n % 200), &text]),
            3 => one(&["SADD", &self.key("set"), &text]),
            4 => one(&["ZADD", &self.key("zset"), &n.to_string(), &format!("member:{}", n % 200)]),
            5 => one(&["XADD", &self.key("stream"), &id, "operation", &text]),
            6 => one(&["INCR", &self.key("counter")]),
            7 => {
                one(&["SET", &self.key(&format!("until:{}", n % 20)), &text, "PXAT", &(FAR_FUTURE_MS + i).to_string()])
            }
            8 => {
                let parts: [&[&str]; 5] = [
                    &["MULTI"],
                    &["SET", &self.key("part:1"), &text],
                    &["INCR", &self.key("part:2")],
                    &["RPUSH", &self.key("parts"), &text],
                    &["EXEC"],
                ];
                parts.into_iter().flat_map(one).collect()
            }
            9 => one(&["DEL", &self.key(&format!("string:{}", (n * 7) % 50))]),
            10 => one(&["HDEL", &self.key("hash"), &format!("field:{}", (n * 3) % 200)]),
            _ => one(&["SET", &self.key("gone"), &text, "PX", "1"]),
        }
    }

    /// Applies the next operation to the model.
    fn apply(&mut self) {
        let (i, n) = (self.next, self.next / KINDS);
        let text = i.to_string();
        let count = (n + 1).to_string();
        match i % KINDS {
            0 => drop(self.strings.insert(self.key(&format!("string:{}", n % 50)), text)),
            1 => self.list.push(text),
            2 => drop(self.hash.insert(format!("field:{}", n % 200), text)),
            3 => drop(self.set.insert(text)),
            4 => drop(self.zset.insert(format!("member:{}", n % 200), n.to_string())),
            5 => self.stream.push((format!("{}-1", n + 1), text)),
            6 => drop(self.strings.insert(self.key("counter"), count)),
            7 => {
                let key = self.key(&format!("until:{}", n % 20));
                self.expire_times.insert(key.clone(), (FAR_FUTURE_MS + i) as i64);
                self.strings.insert(key, text);
            }
            8 => {
                self.strings.insert(self.key("part:1"), text.clone());
                self.strings.insert(self.key("part:2"), count);
                self.transaction.push(text);
            }
            9 => drop(self.strings.remove(&self.key(&format!("string:{}", (n * 7) % 50)))),
            10 => drop(self.hash.remove(&format!("field:{}", (n * 3) % 200))),
            _ => {}
        }
        self.next += 1;
    }

    /// Writes until `stop` is set or the connection fails, applying each acknowledged operation to the model. Returns
    /// the number of these operations.
    pub fn write(&mut self, port: u16, stop: &AtomicBool) -> u64 {
        let Some(mut client) = Client::try_connect(port, TEST_TIMEOUT) else { return 0 };
        let began = self.next;
        self.times.clear();
        while !stop.load(Ordering::Relaxed) {
            let requests = self.requests();
            let requests: Vec<Vec<&str>> = requests.iter().map(|r| r.iter().map(String::as_str).collect()).collect();
            let requests: Vec<&[&str]> = requests.iter().map(Vec::as_slice).collect();
            match client.try_call(&requests) {
                None => break,
                Some(Reply::Error(text)) => panic!("{requests:?}: {text}"),
                Some(_) => {
                    self.apply();
                    self.times.push(Instant::now());
                }
            }
        }
        self.next - began
    }

    /// Reads this writer's keys from the server into a new model.
    pub fn read(&self, client: &mut Client) -> Model {
        let mut found = Model { next: self.next, ..Model::new(self.name.clone()) };
        let texts = |reply: Reply| reply.list().iter().map(Reply::text).collect::<Vec<_>>();
        let pairs = |texts: Vec<String>| texts.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
        assert_eq!(client.call(&["EXISTS", &self.key("gone")]), Reply::Int(0), "the key must have expired");
        for key in texts(client.call(&["KEYS", &format!("{}:*", self.name)])) {
            if client.call(&["TYPE", &key]).text() == "string" {
                found.strings.insert(key.clone(), client.call(&["GET", &key]).text());
                if let Reply::Int(at @ 1..) = client.call(&["PEXPIRETIME", &key]) {
                    found.expire_times.insert(key, at);
                }
            }
        }
        found.list = texts(client.call(&["LRANGE", &self.key("list"), "0", "-1"]));
        found.transaction = texts(client.call(&["LRANGE", &self.key("parts"), "0", "-1"]));
        found.hash = pairs(texts(client.call(&["HGETALL", &self.key("hash")])));
        found.set = texts(client.call(&["SMEMBERS", &self.key("set")])).into_iter().collect();
        found.zset = pairs(texts(client.call(&["ZRANGE", &self.key("zset"), "0", "-1", "WITHSCORES"])));
        let stream = client.call(&["XRANGE", &self.key("stream"), "-", "+"]);
        found.stream = stream.list().iter().map(|e| (e.list()[0].text(), e.list()[1].list()[1].text())).collect();
        found
    }

    /// Applies up to `operations` more operations to a copy of this model. If the copy then equals `found`, returns the
    /// number of operations applied and the copy.
    pub fn reaches(&self, found: &Model, operations: usize) -> Option<(usize, Model)> {
        let mut model = Model { times: Vec::new(), ..self.clone() };
        let mut found = found.clone();
        // Use the last state that equals `found`, so that an operation that changes nothing counts as applied.
        let mut reached = None;
        for done in 0..=operations {
            found.next = model.next;
            if found == model {
                reached = Some((done, model.clone()));
            }
            model.apply();
        }
        reached
    }

    /// Prints the parts of `found` that differ from this model, and returns their number.
    pub fn differences(&self, found: &Model) -> usize {
        let parts = [
            ("strings", self.strings == found.strings),
            ("list", self.list == found.list),
            ("hash", self.hash == found.hash),
            ("set", self.set == found.set),
            ("zset", self.zset == found.zset),
            ("stream", self.stream == found.stream),
            ("expire times", self.expire_times == found.expire_times),
            ("transaction", self.transaction == found.transaction),
        ];
        let bad = parts.iter().filter(|(_, same)| !same);
        bad.inspect(|(what, _)| eprintln!("writer {} differs at operation {}: {what}", self.name, self.next)).count()
    }
}

pub struct Rng(pub u64);

impl Rng {
    pub fn below(&mut self, n: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % n
    }

    /// Sleeps for a random time below `max`.
    pub fn sleep_up_to(&mut self, max: Duration) {
        thread::sleep(Duration::from_micros(self.below(max.as_micros() as u64)));
    }
}

/// Repeats `command` until `stop` is set or the connection fails, so that a BGSAVE or AOF rewrite child is nearly
/// always running.
fn keep_saving(port: u16, command: &str, stop: &AtomicBool) {
    let mut client = Client::connect(port);
    while !stop.load(Ordering::Relaxed) && client.try_call(&[&[command]]).is_some() {
        thread::sleep(Duration::from_millis(5));
    }
}

/// Runs the writers and kills the server at a random moment. Returns the number of acknowledged operations.
fn kill_under_load(server: &mut Server, models: &mut [Model], meanwhile: &str, rng: &mut Rng) -> u64 {
    let (port, stop) = (server.port, AtomicBool::new(false));
    thread::scope(|scope| {
        let stop = &stop;
        if !meanwhile.is_empty() {
            scope.spawn(move || keep_saving(port, meanwhile, stop));
        }
        let writers: Vec<_> = models.iter_mut().map(|model| scope.spawn(move || model.write(port, stop))).collect();
        rng.sleep_up_to(Duration::from_millis(550));
        server.signal(Signal::SIGKILL);
        server.wait();
        // Stop the writers explicitly. A writer whose connection the killed server never accepted could wait forever.
        stop.store(true, Ordering::Relaxed);
        writers.into_iter().map(|writer| writer.join().unwrap()).sum()
    })
}

/// Returns the number of BGSAVE and AOF rewrite children that started but did not finish, according to the log.
fn unfinished_children(log: &str) -> usize {
    log.matches(" started by pid ").count() - log.matches(" terminated with ").count()
}

pub fn start(dir: TempDir, config: &str) -> Server {
    let before = dir.read("stdout").matches(READY).count();
    let server = Server::in_dir(dir, config);
    wait_until("the data to be loaded", || server.log().matches(READY).count() > before);
    server
}

#[test]
#[ignore = "slow"]
fn acknowledged_writes_survive_kills_under_load() {
    let rounds = env_number("REDSTART_CRASH_ROUNDS", 6);
    let mut rng = Rng(first_seed(0x9E37_79B9_7F4A_7C15));
    let mut models: Vec<Model> = (0..WRITERS).map(|i| Model::new(format!("w{i}"))).collect();
    let mut dir = TempDir::new();
    let (mut acknowledged, mut one_more, mut lost, mut during_child, mut waiting) = (0, 0, 0, 0, 0);
    let mut writes_by_case = BTreeMap::new();
    for round in 0..rounds {
        let fsync = ["always", "everysec"][(round % 2) as usize];
        let meanwhile = ["", "BGREWRITEAOF", "BGSAVE"][(round / 2 % 3) as usize];
        let preamble = ["yes", "no"][(round / 6 % 2) as usize];
        // A delay per saved key keeps the forked child running long enough that most kills happen while it runs.
        let delay = [0, 100, 1000][rng.below(3) as usize];
        let config = format!(
            "save \"\"\nappendonly yes\nappendfsync {fsync}\naof-use-rdb-preamble {preamble}\n\
             rdb-key-save-delay {delay}\nauto-aof-rewrite-percentage 0\n"
        );
        let mut server = start(dir, &config);
        let before = models.clone();
        let written = kill_under_load(&mut server, &mut models, meanwhile, &mut rng);
        let killed = Instant::now();
        acknowledged += written;
        *writes_by_case.entry((fsync, meanwhile)).or_insert(0) += written;
        during_child = unfinished_children(&server.log());
        let server = start(server.into_dir(), &config);
        let mut client = server.client();
        for (model, before) in models.iter_mut().zip(&before) {
            let found = model.read(&mut client);
            let done = model.times.len();
            if let Some((more, state)) = model.reaches(&found, 1) {
                one_more += more;
                *model = state;
            } else if let Some((kept, state)) = before.reaches(&found, done).filter(|_| fsync == "everysec") {
                let age = killed.duration_since(model.times[kept]);
                assert!(age < EVERYSEC_MAX_LOSS, "round {round}: acknowledged {age:?} before the kill");
                waiting += done - kept;
                *model = state;
            } else {
                lost += model.differences(&found);
            }
        }
        assert_eq!(lost, 0, "round {round}: {fsync}, {meanwhile:?}");
        drop(client);
        dir = server.into_dir();
    }
    println!(
        "{rounds} kills ({during_child} while a child was running), {acknowledged} writes acknowledged, \
         {lost} lost; {one_more} in-flight writes were applied; {waiting} everysec writes were dropped while \
         waiting less than two seconds for an fsync"
    );
    for ((fsync, meanwhile), written) in writes_by_case {
        println!("  {fsync:8} {:12} {written} acknowledged", if meanwhile.is_empty() { "-" } else { meanwhile });
    }
}
