//! redis-benchmark: how many requests does a server answer in a second, and how soon?
//!
//! *Duty:* the order of things: connect, look at the server, run the tests one after the other, tell each result.
//! *Does not know:* options (`options`), load (`crew`, `worker`), output (`report`), two servers (`versus`).
//! *Invariants:* what cannot be measured ends the program with exit code 1 and a line on standard error. Results go to
//! standard output. *Counterpart in C Redis:* `redis-benchmark.c`.

mod crew;
mod functions;
mod fuzz;
pub mod latency;
mod load;
mod options;
mod replies;
mod report;
mod requests;
mod topology;
mod versus;
mod worker;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStringExt;

use super::connection::{Endpoint, Server, Session, elements, reason};
use crate::base::rng::Rng;
use crate::resp::reader::Element;
use crate::sys::clock::{self, Clock};
use crate::sys::process;
use crew::{Order, employ};
use load::{Load, Node};
use options::{Options, Output};
use report::{Persistence, Running};
use requests::Test;
use versus::Process;

const REQUESTS: u64 = 100_000;
/// Descriptors beside those of the connections.
const SPARE_FILES: u64 = 64;

/// The whole program; answers its exit code.
pub fn main(argv: &[OsString], version: &str) -> i32 {
    let password = std::env::var_os("REDISCLI_AUTH").map(OsString::into_vec);
    let out = &mut io::stdout().lock();
    let options = match Options::parse(argv.get(1..).unwrap_or_default(), password, version) {
        Ok(options) => options,
        Err(stop) => {
            // Where nobody reads, nothing is to be said.
            let _ = out.write_all(stop.out.as_bytes());
            eprint!("{}", stop.error);
            return stop.code;
        }
    };
    match run(options, out) {
        Ok(()) => 0,
        Err(error) => {
            if !error.is_empty() {
                eprintln!("{error}");
            }
            1
        }
    }
}

/// The servers of one side: what is loaded, and what they say of themselves.
struct Side {
    nodes: Vec<Node>,
    persistence: Vec<Option<Persistence>>,
    process: Option<Process>,
}

fn run(mut options: Options, out: &mut dyn Write) -> Result<(), String> {
    // Calibrates the counter by which latencies are measured; itself it is not looked at.
    let _clock = Clock::new();
    if options.last_from_stdin {
        let mut last = Vec::new();
        io::stdin().read_to_end(&mut last).map_err(|error| format!("Error: standard input: {}", reason(&error)))?;
        options.command.push(last);
    }
    options.server.tls.install()?;
    let mut sides = vec![if options.cluster { cluster(&options, out)? } else { single(&options.server)? }];
    if let Some(server) = &options.versus {
        sides.push(single(server)?);
    }
    if !options.keepalive {
        eprintln!(
            "WARNING: Keepalive disabled. You probably need 'echo 1 > /proc/sys/net/ipv4/tcp_tw_reuse' for Linux in order \
             to use a lot of clients/requests"
        );
    }
    // Where it cannot be raised, the connection that is one too many says so.
    let _ = process::adjust_nofile_limit((options.clients * sides.len()) as u64 + SPARE_FILES);
    if options.idle {
        return idle(&options, &sides[0], out);
    }
    if options.fuzzes {
        return fuzz::run(&options, &sides[0].nodes, out);
    }
    measure(&options, &sides, out)
}

/// A connection that has logged in.
fn enter(server: &Server, place: &Endpoint) -> Result<Session, String> {
    let failed = |error: &io::Error| format!("Could not connect to Redis at {place}: {}", reason(error));
    let mut session = Session::open(place, server.connect_options).map_err(|error| failed(&error))?;
    if let Some(auth) = server.login.auth() {
        let reply = session.call(&auth).map_err(|error| failed(&error))?;
        if let Some(Element::Error(text)) = elements(&reply).first() {
            return Err(format!("Node {place} replied with error:\n{}", String::from_utf8_lossy(text)));
        }
    }
    Ok(session)
}

fn persistence(session: &mut Session, place: &Endpoint) -> Option<Persistence> {
    let mut value = |name: &[u8]| {
        let reply = session.call(&[b"CONFIG", b"GET", name]).ok()?;
        match elements(&reply)[..] {
            [Element::Error(text), ..] => {
                eprintln!("ERROR: {}", String::from_utf8_lossy(text));
                None
            }
            [_, Element::Bulk(_), Element::Bulk(value)] => Some(String::from_utf8_lossy(value).into_owned()),
            _ => None,
        }
    };
    let known = value(b"save").and_then(|save| Some(Persistence { save, appendonly: value(b"appendonly")? }));
    if known.is_none() {
        eprintln!("ERROR: failed to fetch CONFIG from {place}");
    }
    known
}

fn single(server: &Server) -> Result<Side, String> {
    let place = server.endpoint();
    let mut session = enter(server, &place)?;
    let known = persistence(&mut session, &place);
    if known.is_none() {
        eprintln!("WARNING: Could not fetch server CONFIG");
    }
    let node = Node { id: String::new(), name: place.to_string(), door: session.resolved_addr().clone(), tag: None };
    Ok(Side { nodes: vec![node], persistence: vec![known], process: Process::of(&mut session) })
}

fn cluster(options: &Options, out: &mut dyn Write) -> Result<Side, String> {
    let (place, asked) = (options.server.endpoint(), options.asked);
    let members = topology::ask(&mut enter(&options.server, &place)?, &place, asked)
        .map_err(|error| format!("{error}\nFailed to fetch cluster configuration from {place}"))?;
    if members.is_empty() {
        return Err(format!("Invalid cluster: it has no {}.", asked.name()));
    }
    let mut list = format!("Cluster has {} {}:\n\n", members.len(), asked.name());
    let mut side = Side { nodes: Vec::new(), persistence: Vec::new(), process: None };
    for (number, topology::Member { id, place, tag, is_replica }) in members.into_iter().enumerate() {
        let role = if is_replica { "Replica" } else { "Master" };
        list.push_str(&format!("{role} {number}: {id} {place}\n"));
        let mut session = enter(&options.server, &place)?;
        let known = persistence(&mut session, &place);
        if known.is_none() {
            eprintln!("WARNING: Could not fetch node CONFIG {place}");
        }
        side.persistence.push(known);
        side.nodes.push(Node { id, name: place.to_string(), door: session.resolved_addr().clone(), tag: Some(tag) });
    }
    if options.output != Output::Json {
        writeln!(out, "{list}").map_err(|error| told(&error))?;
    }
    Ok(side)
}

fn load(options: &Options, side: &Side, test: Test, seed: u64) -> Load {
    let mut login = options.server.login.clone();
    if options.cluster {
        login.database = 0;
    }
    let threads = if options.cluster && options.threads == 0 { side.nodes.len() } else { options.threads.max(1) };
    Load {
        nodes: side.nodes.clone(),
        asked: options.asked,
        test,
        login,
        reach: options.server.connect_options,
        tracking: options.tracking,
        clients: options.clients,
        threads,
        names_threads: options.cluster || options.threads > 0,
        pipeline: options.pipeline,
        keepalive: options.keepalive,
        range: options.range,
        counts: options.counts,
        rate: options.rate,
        seed,
        digits: options.digits,
    }
}

fn idle(options: &Options, side: &Side, out: &mut dyn Write) -> Result<(), String> {
    let clients = options.clients;
    writeln!(out, "Creating {clients} idle connections and waiting forever (Ctrl+C when done)")
        .and_then(|()| out.flush())
        .map_err(|error| told(&error))?;
    employ(&load(options, side, Test::own(&[b"PING".to_vec()]), 0), |crew| {
        // A reader of the output who has gone away does not end the connections.
        let tell =
            &mut |progress: crew::Progress| drop(write!(out, "clients: {}\r", progress.clients).and(out.flush()));
        crew.run(Order::Idle, tell).map(|_| ())
    })
}

/// What is ordered for one of `parts` equal parts of a test.
fn order(options: &Options, parts: u64) -> Order {
    let within_ns = options.duration.map_or(u64::MAX, ns) / parts;
    let requests = options.requests.unwrap_or(if options.duration.is_some() { u64::MAX } else { REQUESTS });
    Order::Send { requests: requests.div_ceil(parts), within_ns }
}

/// What is ordered before it, and does not count.
fn warmup(options: &Options) -> Option<Order> {
    (options.warmup > 0.0).then(|| Order::Send { requests: u64::MAX, within_ns: ns(options.warmup) })
}

fn ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

fn measure(options: &Options, sides: &[Side], out: &mut dyn Write) -> Result<(), String> {
    if options.tests.is_some() && !options.command.is_empty() {
        eprintln!("WARNING: Option -t is ignored.");
    }
    let names = options.tests.iter().flatten().map(String::as_str);
    let unknown: Vec<&str> = names.filter(|name| !requests::is_known(name) && !name.is_empty()).collect();
    for name in &unknown {
        eprintln!("WARNING: there is no test {name}");
    }
    let written = match (sides, options.output) {
        ([a, b], output) => versus::head(output, [&a.nodes[0], &b.nodes[0]], out),
        (_, Output::Csv) => writeln!(out, "{}", report::CSV_HEAD),
        _ => Ok(()),
    };
    written.map_err(|error| told(&error))?;
    let tests = if options.command.is_empty() {
        let data = requests::data(options.size);
        let chosen = options.tests.as_deref();
        let usual = requests::tests(chosen, &data, options.range.is_some(), options.cluster);
        let (count, keys) = (options.functions, options.function_keys);
        [usual, functions::tests(chosen.unwrap_or_default(), count, keys, options.cluster)].concat()
    } else {
        vec![Test::with_data(&options.command, options.size, options.last_from_stdin)?]
    };
    let mut seeds = Rng::new(options.seed.unwrap_or_else(clock::monotonic_ns));
    loop {
        for test in &tests {
            sides.iter().try_for_each(|side| prepare(options, side, test))?;
            // Each test has keys of its own, and two servers have the same.
            let seed = seeds.next_u64();
            match sides {
                [a, b] => {
                    let loads = [a, b].map(|side| load(options, side, test.clone(), seed));
                    let order = order(options, versus::PAIRS);
                    let row = versus::test(&loads, [a.process, b.process], warmup(options).unwrap_or(order), order)?;
                    row.tell(options.output, &test.title, out).map_err(|error| told(&error))?;
                }
                _ => one(options, &sides[0], load(options, &sides[0], test.clone(), seed), out)?,
            }
        }
        if options.command.is_empty() && matches!(options.output, Output::Blocks | Output::Quiet) {
            writeln!(out).map_err(|error| told(&error))?;
        }
        if !options.forever || tests.is_empty() {
            break;
        }
    }
    if !unknown.is_empty() && options.command.is_empty() {
        return Err(format!("Error: unknown test in -t: {}. --help lists the tests.", unknown.join(", ")));
    }
    if tests.is_empty() {
        return Err("Error: -t names no test. --help lists the tests.".to_owned());
    }
    Ok(())
}

/// Does what a test needs on each server.
fn prepare(options: &Options, side: &Side, test: &Test) -> Result<(), String> {
    let Some(before) = &test.before else { return Ok(()) };
    let words: Vec<&[u8]> = before.iter().map(Vec::as_slice).collect();
    for Node { name, door, .. } in &side.nodes {
        let reply = enter(&options.server, &door.endpoint())?.call(&words);
        let reply = reply.map_err(|error| format!("Error: {} ({name})", reason(&error)))?;
        if let Some(Element::Error(text)) = elements(&reply).first() {
            return Err(format!("Error from server {name}: {}", String::from_utf8_lossy(text)));
        }
    }
    Ok(())
}

/// One test on one side.
fn one(options: &Options, side: &Side, load: Load, out: &mut dyn Write) -> Result<(), String> {
    let is_shown = matches!(options.output, Output::Blocks | Output::Quiet);
    let (mut running, mut written) = (Running::default(), Ok(()));
    let done = employ(&load, |crew| {
        if let Some(warmup) = warmup(options) {
            crew.run(warmup, &mut |_| ())?;
        }
        crew.run(order(options, 1), &mut |progress| {
            if is_shown && written.is_ok() {
                written = running.tell(&load.test.title, progress, out);
            }
        })
    })?;
    written
        .and_then(|()| if is_shown { running.wipe(out) } else { Ok(()) })
        .and_then(|()| report::result(options.output, &load, &side.persistence, &done, out))
        .map_err(|error| told(&error))
}

/// Why the results cannot be written; nothing when nobody reads them any more.
fn told(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return String::new();
    }
    format!("Writing to standard output failed: {}", reason(error))
}
