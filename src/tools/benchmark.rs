//! redis-benchmark: measures the throughput and latency of a server.
//!
//! Connects, reads the server's configuration, runs the tests in order and prints each result.
//!
//! Invariants: results go to standard output. If a test cannot be measured, the program prints an error to standard
//! error and exits with code 1.
//!
//! Counterpart in C Redis: `redis-benchmark.c`.

mod functions;
mod fuzz;
pub(crate) mod latency;
mod load;
mod options;
mod pool;
mod replies;
mod report;
mod requests;
mod topology;
mod versus;
mod worker;

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStringExt;

use redstart_base::resp::reader::Element;
use redstart_base::rng::Rng;
use redstart_os::sys::clock::{self, Clock};
use redstart_os::sys::process;

use super::connection::{Endpoint, Server, Session, elements, reason};
use load::{Load, Node};
use options::{Options, Output};
use pool::{Job, with_pool};
use report::{Persistence, ProgressLine};
use requests::Test;
use versus::Process;

const DEFAULT_REQUESTS: u64 = 100_000;
/// File descriptors needed in addition to those of the connections.
const RESERVED_FDS: u64 = 64;

/// Runs redis-benchmark and returns its exit code.
pub fn main(argv: &[OsString], version: &str) -> i32 {
    let password = std::env::var_os("REDISCLI_AUTH").map(OsString::into_vec);
    let out = &mut io::stdout().lock();
    let options = match Options::parse(argv.get(1..).unwrap_or_default(), password, version) {
        Ok(options) => options,
        Err(stop) => {
            // A failure to write the help text cannot be reported anywhere.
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

/// One benchmark target (a server or a cluster) and the settings that its nodes report.
struct Target {
    nodes: Vec<Node>,
    persistence: Vec<Option<Persistence>>,
    process: Option<Process>,
}

fn run(mut options: Options, out: &mut dyn Write) -> Result<(), String> {
    // Creating the clock calibrates the tick counter that measures latencies. The clock is not otherwise used.
    let _clock = Clock::new();
    if options.last_from_stdin {
        let mut last = Vec::new();
        io::stdin().read_to_end(&mut last).map_err(|error| format!("Error: standard input: {}", reason(&error)))?;
        options.command.push(last);
    }
    options.server.tls.install()?;
    let mut targets =
        vec![if options.cluster { cluster_target(&options, out)? } else { single_server_target(&options.server)? }];
    if let Some(server) = &options.versus {
        targets.push(single_server_target(server)?);
    }
    if !options.keepalive {
        eprintln!(
            "WARNING: Keepalive disabled. A long run can use up the local ports. 'sysctl net.ipv4.tcp_tw_reuse=1' \
             lets Linux reuse them."
        );
    }
    // If the limit cannot be raised, the first connection that exceeds it reports the error.
    let _ = process::adjust_nofile_limit((options.clients * targets.len()) as u64 + RESERVED_FDS);
    if options.idle {
        return idle(&options, &targets[0], out);
    }
    if options.is_fuzzing {
        return fuzz::run(&options, &targets[0].nodes, out);
    }
    measure(&options, &targets, out)
}

/// Opens a connection and authenticates.
fn connect(server: &Server, address: &Endpoint) -> Result<Session, String> {
    let failed = |error: &io::Error| format!("Could not connect to Redis at {address}: {}", reason(error));
    let mut session = Session::open(address, server.connect_options).map_err(|error| failed(&error))?;
    if let Some(auth) = server.login.auth() {
        let reply = session.call(&auth).map_err(|error| failed(&error))?;
        if let Some(Element::Error(text)) = elements(&reply).first() {
            return Err(format!("Node {address} replied with error:\n{}", String::from_utf8_lossy(text)));
        }
    }
    Ok(session)
}

fn fetch_persistence_config(session: &mut Session, address: &Endpoint) -> Option<Persistence> {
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
    let config = value(b"save").and_then(|save| Some(Persistence { save, appendonly: value(b"appendonly")? }));
    if config.is_none() {
        eprintln!("ERROR: failed to fetch CONFIG from {address}");
    }
    config
}

fn single_server_target(server: &Server) -> Result<Target, String> {
    let address = server.endpoint();
    let mut session = connect(server, &address)?;
    let config = fetch_persistence_config(&mut session, &address);
    if config.is_none() {
        eprintln!("WARNING: Could not fetch server CONFIG");
    }
    let node = Node {
        id: String::new(),
        name: address.to_string(),
        resolved_addr: session.resolved_addr().clone(),
        tag: None,
    };
    Ok(Target { nodes: vec![node], persistence: vec![config], process: Process::of(&mut session) })
}

fn cluster_target(options: &Options, out: &mut dyn Write) -> Result<Target, String> {
    let (address, selection) = (options.server.endpoint(), options.selection);
    let members = topology::fetch_members(&mut connect(&options.server, &address)?, &address, selection)
        .map_err(|error| format!("{error}\nFailed to fetch cluster configuration from {address}"))?;
    if members.is_empty() {
        return Err(format!("Invalid cluster: it has no {}.", selection.name()));
    }
    let mut list = format!("Cluster has {} {}:\n\n", members.len(), selection.name());
    let mut target = Target { nodes: Vec::new(), persistence: Vec::new(), process: None };
    for (number, topology::Member { id, address, tag, is_replica }) in members.into_iter().enumerate() {
        let role = if is_replica { "Replica" } else { "Master" };
        list.push_str(&format!("{role} {number}: {id} {address}\n"));
        let mut session = connect(&options.server, &address)?;
        let config = fetch_persistence_config(&mut session, &address);
        if config.is_none() {
            eprintln!("WARNING: Could not fetch node CONFIG {address}");
        }
        target.persistence.push(config);
        target.nodes.push(Node {
            id,
            name: address.to_string(),
            resolved_addr: session.resolved_addr().clone(),
            tag: Some(tag),
        });
    }
    if options.output != Output::Json {
        writeln!(out, "{list}").map_err(|error| output_error(&error))?;
    }
    Ok(target)
}

fn load_config(options: &Options, target: &Target, test: Test, seed: u64) -> Load {
    let mut login = options.server.login.clone();
    if options.cluster {
        login.database = 0;
    }
    let threads = if options.cluster && options.threads == 0 { target.nodes.len() } else { options.threads.max(1) };
    Load {
        nodes: target.nodes.clone(),
        selection: options.selection,
        test,
        login,
        connect_options: options.server.connect_options,
        tracking: options.tracking,
        clients: options.clients,
        threads,
        reports_threads: options.cluster || options.threads > 0,
        pipeline: options.pipeline,
        keepalive: options.keepalive,
        range: options.range,
        sequential: options.sequential,
        rate: options.rate,
        seed,
        digits: options.digits,
    }
}

fn idle(options: &Options, target: &Target, out: &mut dyn Write) -> Result<(), String> {
    let clients = options.clients;
    writeln!(out, "Creating {clients} idle connections and waiting forever (Ctrl+C when done)")
        .and_then(|()| out.flush())
        .map_err(|error| output_error(&error))?;
    with_pool(&load_config(options, target, Test::from_command(&[b"PING".to_vec()]), 0), |pool| {
        // Ignore errors when printing progress, so that the idle connections stay open if standard output is closed.
        let on_progress =
            &mut |progress: pool::Progress| drop(write!(out, "clients: {}\r", progress.clients).and(out.flush()));
        pool.run(Job::Idle, on_progress).map(|_| ())
    })
}

/// Returns a job that runs `1/parts` of a test's requests or duration.
fn test_job(options: &Options, parts: u64) -> Job {
    let within_ns = options.duration.map_or(u64::MAX, seconds_to_ns) / parts;
    let requests = options.requests.unwrap_or(if options.duration.is_some() { u64::MAX } else { DEFAULT_REQUESTS });
    Job::Send { requests: requests.div_ceil(parts), within_ns }
}

/// Returns the warm-up job, whose results are discarded, if `--warmup` was given.
fn warmup_job(options: &Options) -> Option<Job> {
    (options.warmup > 0.0).then(|| Job::Send { requests: u64::MAX, within_ns: seconds_to_ns(options.warmup) })
}

fn seconds_to_ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

fn measure(options: &Options, targets: &[Target], out: &mut dyn Write) -> Result<(), String> {
    if options.tests.is_some() && !options.command.is_empty() {
        eprintln!("WARNING: Option -t is ignored.");
    }
    let names = options.tests.iter().flatten().map(String::as_str);
    let unknown: Vec<&str> = names.filter(|name| !requests::is_known(name) && !name.is_empty()).collect();
    for name in &unknown {
        eprintln!("WARNING: unknown test {name}");
    }
    let written = match (targets, options.output) {
        ([a, b], output) => versus::print_header(output, [&a.nodes[0], &b.nodes[0]], out),
        (_, Output::Csv) => writeln!(out, "{}", report::CSV_HEADER),
        _ => Ok(()),
    };
    written.map_err(|error| output_error(&error))?;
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
            targets.iter().try_for_each(|target| prepare(options, target, test))?;
            // Each test uses different keys. With `--vs`, both servers get the same keys.
            let seed = seeds.next_u64();
            match targets {
                [a, b] => {
                    let loads = [a, b].map(|target| load_config(options, target, test.clone(), seed));
                    let job = test_job(options, versus::PAIRS);
                    let comparison =
                        versus::test(&loads, [a.process, b.process], warmup_job(options).unwrap_or(job), job)?;
                    comparison.print(options.output, &test.title, out).map_err(|error| output_error(&error))?;
                }
                _ => run_test(options, &targets[0], load_config(options, &targets[0], test.clone(), seed), out)?,
            }
        }
        if options.command.is_empty() && matches!(options.output, Output::Blocks | Output::Quiet) {
            writeln!(out).map_err(|error| output_error(&error))?;
        }
        if !options.forever || tests.is_empty() {
            break;
        }
    }
    if !unknown.is_empty() && options.command.is_empty() {
        return Err(format!("Error: unknown test in -t: {}. --help lists the tests.", unknown.join(", ")));
    }
    if tests.is_empty() {
        return Err("Error: the list of tests given to -t is empty. --help lists the tests.".to_owned());
    }
    Ok(())
}

/// Runs the test's setup command, if any, on each node.
fn prepare(options: &Options, target: &Target, test: &Test) -> Result<(), String> {
    let Some(before) = &test.setup else { return Ok(()) };
    let words: Vec<&[u8]> = before.iter().map(Vec::as_slice).collect();
    for Node { name, resolved_addr, .. } in &target.nodes {
        let reply = connect(&options.server, &resolved_addr.endpoint())?.call(&words);
        let reply = reply.map_err(|error| format!("Error: {} ({name})", reason(&error)))?;
        if let Some(Element::Error(text)) = elements(&reply).first() {
            return Err(format!("Error from server {name}: {}", String::from_utf8_lossy(text)));
        }
    }
    Ok(())
}

/// Runs one test against one target and prints the result.
fn run_test(options: &Options, target: &Target, load: Load, out: &mut dyn Write) -> Result<(), String> {
    let is_shown = matches!(options.output, Output::Blocks | Output::Quiet);
    let (mut running, mut written) = (ProgressLine::default(), Ok(()));
    let done = with_pool(&load, |pool| {
        if let Some(warmup) = warmup_job(options) {
            pool.run(warmup, &mut |_| ())?;
        }
        pool.run(test_job(options, 1), &mut |progress| {
            if is_shown && written.is_ok() {
                written = running.print(&load.test.title, progress, out);
            }
        })
    })?;
    written
        .and_then(|()| if is_shown { running.clear(out) } else { Ok(()) })
        .and_then(|()| report::print_result(options.output, &load, &target.persistence, &done, out))
        .map_err(|error| output_error(&error))
}

/// Returns the message for a failed write to standard output. The message is empty for a broken pipe.
fn output_error(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::BrokenPipe {
        return String::new();
    }
    format!("Writing to standard output failed: {}", reason(error))
}
