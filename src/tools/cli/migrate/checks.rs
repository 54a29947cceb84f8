//! The checks before a migration, and the `Plan` that follows from them.
//!
//! Invariants: no check changes the data, the configuration or the role of a server.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{SockaddrStorage, getsockname};

use super::feed::Feed;
use super::ownership;
use crate::tools::cli::cluster::output;
use crate::tools::cli::definitions::{Class, Definitions};
use crate::tools::cli::deployment::{Deployment, Failure, Info, Kind, Node, Pair, bytes_of, is_unknown, text_of};
use crate::tools::cli::options::Options;
use crate::tools::connection::{Endpoint, ResolvedAddr};
use crate::tools::printable;

/// The memory that the source needs below `maxmemory`, for the replies to this program.
pub const MEMORY_MARGIN: u64 = 8 << 20;
/// Clocks that differ by less count as equal. It is half of the default tolerance of the comparison.
const CLOCK_TOLERANCE_MS: i64 = 500;

/// How long a command must wait to count as paused.
const PAUSE_PROBE_TIME: Duration = Duration::from_secs(1);

pub const REPLICAOF_WARNING: &str = "The target was a replica before this run. If its configuration file or command line has \
    'replicaof', remove it at the cutover (CONFIG REWRITE does so for the file). Otherwise its next restart discards its \
    writes.";

/// What the first attempt found, before this program could have changed it.
#[derive(Clone, Default)]
pub struct Baseline {
    /// The `evicted_keys` of the source's masters, by run ID.
    evictions: BTreeMap<String, u64>,
    pub was_target_replica: bool,
}

/// A host and a port, as arguments of REPLICAOF.
pub type Address = [String; 2];

pub struct Plan {
    /// The source's address, if the target is to replicate it. Otherwise the data is copied by scan.
    pub master_address: Option<Address>,
    /// The target's address, if the source could replicate it after the cutover.
    pub rollback_address: Option<Address>,
    /// Whether the source saves its data and the target does not.
    pub loses_persistence: bool,
    pub baseline: Baseline,
    allow_eviction: bool,
    /// Why the cutover cannot pause the source, if it cannot.
    pub pause_obstacle: Option<&'static str>,
    /// How far the clock of each master is ahead of an arbitrary common clock, in milliseconds.
    pub source_clocks: Vec<i64>,
    pub target_clocks: Vec<i64>,
}

/// Returns the milliseconds to add to a time on the clock `source` to get the same moment on the clock `target`.
pub fn clock_shift(source: i64, target: i64) -> i64 {
    Some(target - source).filter(|shift| shift.abs() > CLOCK_TOLERANCE_MS).unwrap_or(0)
}

pub fn run(
    options: &Options,
    pair: &mut Pair<'_>,
    may_replicate: bool,
    baseline: &mut Baseline,
) -> Result<Plan, Failure> {
    pair.check_distinct()?;
    let (sources, targets) = (pair.source.infos("everything")?, pair.target.infos("everything")?);
    check_servers(pair, &sources, &targets)?;
    ownership::check_exclusive(&mut pair.target)?;
    baseline.was_target_replica |= baseline.evictions.is_empty() && targets[0].is_replica();
    for info in &sources {
        baseline.evictions.entry(info.text("run_id").to_owned()).or_insert(info.number("evicted_keys"));
    }
    // A read-only replica has no data of its own, and cannot answer while it loads the source's.
    if !targets[0].is_replica() {
        ownership::check_keys(&mut pair.target, &sources)?;
        ownership::check_definitions(pair)?;
    }
    check_capacity(options, pair, &sources, &targets)?;
    let (source_has_sentinels, target_has_sentinels) =
        (has_sentinels(&mut pair.source)?, has_sentinels(&mut pair.target)?);
    let epoch = Instant::now();
    let mut plan = Plan {
        master_address: None,
        rollback_address: None,
        loses_persistence: is_persistent(&mut pair.source, &sources)? == Some(true)
            && is_persistent(&mut pair.target, &targets)? == Some(false),
        baseline: baseline.clone(),
        allow_eviction: options.source.allow_eviction,
        pause_obstacle: find_pause_obstacle(&mut pair.source, source_has_sentinels)?,
        source_clocks: read_clocks(&mut pair.source, epoch)?,
        target_clocks: read_clocks(&mut pair.target, epoch)?,
    };
    if pair.source.kind == Kind::Cluster || pair.target.kind == Kind::Cluster {
        output::line("Replication is not used, because a cluster replicates only within itself.");
    } else if source_has_sentinels || target_has_sentinels {
        output::line("Replication is not used, because the sentinels would take both servers for one group.");
    } else {
        let (source, target) = (&mut pair.source.masters[0], &mut pair.target.masters[0]);
        plan.rollback_address = address_for_peer(target, source)?;
        let address = address_for_peer(source, target)?.filter(|_| may_replicate);
        match find_replication_obstacle(options, pair, &sources[0], &plan)? {
            _ if !may_replicate => {}
            Some(obstacle) => output::line(format!("Replication is not used, because {obstacle}.")),
            None if address.is_none() => {
                output::line("Replication is not used, because the source's address is local.")
            }
            None => plan.master_address = address,
        }
    }
    check_permissions(pair, &plan)?;
    if options.source.cutover && plan.pause_obstacle.is_none() {
        check_not_paused(&mut pair.source)?;
    }
    name_omissions(pair, &plan)?;
    name_risks(&plan, &sources, &targets);
    if let Some(obstacle) = plan.pause_obstacle.filter(|_| options.source.cutover) {
        output::warn(format!("The cutover will ask you to stop the writers, because {obstacle}."));
    }
    Ok(plan)
}

/// Checks the versions and roles.
fn check_servers(pair: &mut Pair<'_>, sources: &[Info], targets: &[Info]) -> Result<(), Failure> {
    let fatal = |text: String| Err(Failure::Fatal(text));
    for (node, info) in pair.source.masters.iter().zip(sources) {
        let major = info.text("redis_version").split('.').next().and_then(|major| major.parse::<u32>().ok());
        if major < Some(7) && info.text("redstart_version").is_empty() {
            return fatal(format!("This command needs Redis 7.0 or later, or Valkey, but {} is older.", node.name));
        }
        if info.is_replica() {
            let text = format!("The source must be a master, but {} is a replica.", node.name);
            return Err(if pair.source.kind == Kind::Single { Failure::Fatal(text) } else { Failure::Transient(text) });
        }
    }
    for (node, info) in pair.target.masters.iter().zip(targets) {
        if info.text("redstart_version").is_empty() {
            return fatal(format!("The target must run Redstart, but {} does not.", node.name));
        }
        let master =
            Endpoint::Tcp { host: info.text("master_host").to_owned(), port: info.number("master_port") as u16 };
        let is_source =
            master == pair.source.masters[0].endpoint || info.text("master_replid") == sources[0].text("master_replid");
        if info.is_replica() && !(is_source && pair.source.kind == Kind::Single && pair.target.kind == Kind::Single) {
            return fatal(format!("The target must be a master, but {} is a replica of {master}.", node.name));
        }
        if info.is_replica() && info.number("slave_read_only") != 1 {
            return fatal(format!(
                "Refusing to overwrite {}, which is a writable replica and may have keys of its own. If you do not \
                 need them, set its replica-read-only to yes.",
                node.name
            ));
        }
    }
    Ok(())
}

/// Returns the bytes that a server can allocate before it evicts keys or rejects writes.
pub fn free_memory(info: &Info) -> u64 {
    match info.number("maxmemory") {
        0 => u64::MAX,
        limit => (limit + info.number("mem_not_counted_for_evict")).saturating_sub(info.number("used_memory")),
    }
}

/// Returns the failure for a source that is too close to `maxmemory`.
pub fn memory_failure(node: &Node, needed: u64) -> Failure {
    Failure::Fatal(format!(
        "The copy needs {} MB below the maxmemory of {}, which might otherwise evict keys or reject writes. Raise its \
         maxmemory, or use --allow-eviction.",
        needed.div_ceil(1 << 20),
        node.name
    ))
}

/// Checks the memory of both sides and the target's databases.
fn check_capacity(options: &Options, pair: &mut Pair<'_>, sources: &[Info], targets: &[Info]) -> Result<(), Failure> {
    for (node, info) in pair.source.masters.iter().zip(sources) {
        if free_memory(info) < MEMORY_MARGIN && !options.source.allow_eviction {
            return Err(memory_failure(node, MEMORY_MARGIN));
        }
    }
    let needed: u64 = sources.iter().map(|info| info.number("used_memory_dataset")).sum();
    let limits = targets.iter().map(|info| Some(info.number("maxmemory")).filter(|limit| *limit > 0));
    if let Some(limit) = limits.sum::<Option<u64>>().filter(|limit| *limit < needed) {
        return Err(Failure::Fatal(format!(
            "The data takes {needed} bytes in the source, but the target's maxmemory is {limit} bytes."
        )));
    }
    for db in pair.source.databases()?.into_keys() {
        if !pair.target.try_select(db)? {
            return Err(Failure::Fatal(format!(
                "The source has keys in database {db}, which the target lacks. Raise the target's 'databases', or in a \
                 cluster its 'cluster-databases'."
            )));
        }
    }
    Ok(())
}

/// Fails if the copy has filled the target or may have made the source evict keys. If the user allows evictions, returns
/// a description of them instead.
pub fn check_memory(pair: &mut Pair<'_>, plan: &Plan) -> Result<Option<String>, Failure> {
    // The first check only had an estimate, and a replica ignores maxmemory.
    if pair.target.infos("memory")?.iter().any(|info| free_memory(info) == 0) {
        return Err(Failure::Fatal("The data exceeds the target's maxmemory.".to_owned()));
    }
    let growth = |info: &Info| {
        let before = plan.baseline.evictions.get(info.text("run_id"));
        before.map_or(0, |before| info.number("evicted_keys").saturating_sub(*before))
    };
    let evicted: u64 = pair.source.infos("default")?.iter().map(growth).sum();
    let text = format!("The source has evicted {evicted} keys during this run, which the target lacks as well.");
    if evicted > 0 && !plan.allow_eviction {
        return Err(Failure::Fatal(format!(
            "{text} The copy may have caused that. Raise the source's maxmemory, or use --allow-eviction."
        )));
    }
    Ok((evicted > 0).then_some(text))
}

/// Fails if the source's writes are paused. A server has only one pause, so the cutover would lift that one too.
pub fn check_not_paused(source: &mut Deployment<'_>) -> Result<(), Failure> {
    for (at, info) in source.infos("default")?.iter().enumerate() {
        let is_paused = match info.text("paused_actions") {
            "" => probe_pause(source.connect(&source.masters[at].endpoint)?, &mut source.masters[at])?,
            actions => actions != "none",
        };
        if is_paused {
            return Err(Failure::Fatal(format!(
                "The writes of {} are already paused, by an earlier cutover or by another client. If it should accept \
                 writes, run CLIENT UNPAUSE there.",
                source.masters[at].name
            )));
        }
    }
    Ok(())
}

/// Returns true if a command that a write pause delays gets no reply on `probe`, while `other` is served.
fn probe_pause(mut probe: Node, other: &mut Node) -> Result<bool, Failure> {
    // The commands never run, because closing the connection discards the transaction. The user may be denied one.
    probe.call(&[b"MULTI"])?;
    let commands: [&[&[u8]]; 2] = [&[b"PUBLISH", b"redis-cli", b"probe"], &[b"PFCOUNT", b"probe"]];
    for command in commands {
        probe.queue(command);
        probe.flush()?;
        let mut is_silent = || matches!(probe.session.wait(false, Some(PAUSE_PROBE_TIME)), Ok(None));
        if is_silent() && other.call(&[b"PING"]).is_ok() && is_silent() {
            return Ok(true);
        }
        // A redirection is also a reply.
        let _ = probe.read();
    }
    Ok(false)
}

/// Returns whether the first master saves its data, or `None` if it does not show that.
fn is_persistent(side: &mut Deployment<'_>, infos: &[Info]) -> Result<Option<bool>, Failure> {
    if infos[0].number("aof_enabled") == 1 {
        return Ok(Some(true));
    }
    Ok(config(&mut side.masters[0], "save")?.map(|points| !points.is_empty()))
}

fn name_risks(plan: &Plan, sources: &[Info], targets: &[Info]) {
    if plan.loses_persistence {
        output::warn(
            "The source saves its data, but the target has neither 'save' nor 'appendonly'. A restart of the \
             target will lose the data.",
        );
    }
    if plan.baseline.was_target_replica {
        output::warn(REPLICAOF_WARNING);
    }
    for (side, infos, unnoticed) in [
        ("source", sources, "SWAPDB, CLIENT UNPAUSE, or writers that you were asked to stop"),
        ("target", targets, "the writes of other clients"),
    ] {
        if infos.iter().any(|info| info.counts("cmdstat_").next().is_none()) {
            output::warn(format!("The {side} hides INFO commandstats, so this program cannot detect {unnoticed}."));
        }
    }
}

fn has_sentinels(side: &mut Deployment<'_>) -> Result<bool, Failure> {
    let reply = side.masters[0].try_call(&[b"PUBSUB", b"NUMSUB", b"__sentinel__:hello"])?;
    Ok(side.kind == Kind::Sentinel || reply.elements().get(1).and_then(|count| count.int()) > Some(0))
}

/// Measures each master's clock with the fastest of several requests.
fn read_clocks(side: &mut Deployment<'_>, epoch: Instant) -> Result<Vec<i64>, Failure> {
    let measure = |node: &mut Node| {
        let mut best = (Duration::MAX, 0);
        for _ in 0..5 {
            let sent = epoch.elapsed();
            let time_ms = node.info("server")?.number("server_time_usec") as i64 / 1000;
            let delay = epoch.elapsed() - sent;
            best = best.min((delay, time_ms - (sent + delay / 2).as_millis() as i64));
            if time_ms == 0 {
                return Err(Failure::Fatal(format!("The INFO of {} lacks server_time_usec.", node.name)));
            }
        }
        Ok(best.1)
    };
    side.masters.iter_mut().map(measure).collect()
}

/// Returns true if the server would accept the command. It is queued in a transaction, but never runs.
pub fn permits(node: &mut Node, args: &[&[u8]]) -> Result<bool, Failure> {
    if node.try_call(&[b"MULTI"])?.error().is_some() {
        return Ok(false);
    }
    let reply = node.try_call(args)?;
    node.call(&[b"DISCARD"])?;
    Ok(reply.error().is_none())
}

fn find_pause_obstacle(source: &mut Deployment<'_>, has_sentinels: bool) -> Result<Option<&'static str>, Failure> {
    if has_sentinels && source.kind == Kind::Single {
        return Ok(Some("sentinels monitor the source and could fail it over (give the URI of a sentinel instead)"));
    }
    for node in &mut source.masters {
        if !permits(node, &[b"PING"])? {
            return Ok(Some(
                "the source does not allow MULTI, which is needed to test the permission for CLIENT PAUSE",
            ));
        }
        if !permits(node, &[b"CLIENT", b"PAUSE", b"0", b"WRITE"])? || !permits(node, &[b"CLIENT", b"UNPAUSE"])? {
            return Ok(Some("the source does not allow CLIENT PAUSE and CLIENT UNPAUSE"));
        }
    }
    Ok(None)
}

/// Returns true if the server sees this connection with the port from which this program opened it. Behind a tunnel or
/// a port forwarding it does not.
fn is_direct(node: &mut Node) -> Result<bool, Failure> {
    let local = getsockname::<SockaddrStorage>(node.session.as_fd().as_raw_fd()).ok();
    let local = local.and_then(|local| local.to_string().parse::<SocketAddr>().ok());
    let client = text_of(&node.try_call(&[b"CLIENT", b"INFO"])?);
    Ok(local.is_some_and(|local| client.contains(&format!(" addr={local} "))))
}

/// Returns the address under which `peer` can reach `node`. A loopback address may mean another server to `peer`, whose
/// data would then replace that of `peer`.
fn address_for_peer(node: &mut Node, peer: &mut Node) -> Result<Option<Address>, Failure> {
    let is_local = |node: &Node| node.session.resolved_addr().is_local();
    let is_unix = matches!(peer.session.resolved_addr(), ResolvedAddr::Unix(_));
    if is_local(node) && !(is_local(peer) && is_direct(node)? && (is_unix || is_direct(peer)?)) {
        return Ok(None);
    }
    Ok(match &node.endpoint {
        Endpoint::Tcp { host, port } => Some([host.clone(), port.to_string()]),
        Endpoint::Unix(_) => None,
    })
}

/// Returns the value of a directive, or `None` if the server does not show it.
pub fn config(node: &mut Node, name: &str) -> Result<Option<Vec<u8>>, Failure> {
    Ok(node.try_call(&[b"CONFIG", b"GET", name.as_bytes()])?.field(name).map(bytes_of))
}

fn find_replication_obstacle(
    options: &Options,
    pair: &mut Pair<'_>,
    info: &Info,
    plan: &Plan,
) -> Result<Option<&'static str>, Failure> {
    let (source, target) = (&mut pair.source.masters[0], &mut pair.target.masters[0]);
    // The invalid offset is rejected after the permissions have been checked, and before a sync begins.
    let refusal = source.try_call(&[b"PSYNC", b"?", b"x"])?;
    let password = pair.source.server.login.password.as_deref().unwrap_or_default();
    let backlog = if info.number("repl_backlog_active") == 0 { info.number("repl_backlog_size") } else { 0 };
    let tls = if pair.source.server.tls.enabled { "yes" } else { "no" };
    Ok(Some(if !refusal.error().is_some_and(|text| text.starts_with(b"ERR value is not an integer")) {
        "the source refuses PSYNC"
    } else if clock_shift(plan.source_clocks[0], plan.target_clocks[0]) != 0 {
        "the clocks differ, which would change the TTLs"
    } else if free_memory(info) < MEMORY_MARGIN + backlog && !options.source.allow_eviction {
        "the source has no memory for a replication backlog"
    } else if !permits(target, &[b"REPLICAOF", b"NO", b"ONE"])?
        || !permits(target, &[b"CONFIG", b"SET", b"masterauth", b""])?
    {
        "the target does not allow REPLICAOF and CONFIG SET"
    } else if !config(target, "masterauth")?.is_some_and(|own| own.is_empty() || own == password) {
        "the target has a masterauth of its own"
    } else if config(target, "tls-replication")?.as_deref() != Some(tls.as_bytes()) {
        "the target's tls-replication must be yes if the source's URI has TLS, and no otherwise"
    } else {
        return Ok(None);
    }))
}

/// Checks the commands that the other checks have not sent already.
fn check_permissions(pair: &mut Pair<'_>, plan: &Plan) -> Result<(), Failure> {
    // These commands fail for their arguments or only read. A cluster checks permissions before it redirects.
    const KEY: &[u8] = b"\xff redis-cli permission check";
    let check = |node: &mut Node, commands: &[&[&[u8]]]| {
        commands.iter().try_for_each(|args| match node.try_call(args) {
            Ok(reply) if is_unknown(&reply) || reply.error().is_some_and(|text| text.starts_with(b"NOPERM")) => {
                node.accept(args[0], reply).map(drop)
            }
            Ok(_) | Err(Failure::Transient(_)) => Ok(()),
            Err(failure) => Err(failure),
        })
    };
    for node in &mut pair.source.masters {
        check(node, &[&[b"SCAN", b"x"], &[b"TYPE", KEY]])?;
        if plan.master_address.is_none() {
            check(node, &[&[b"DUMP", KEY], &[b"PEXPIRETIME", KEY]])?;
        }
    }
    for node in &mut pair.target.masters {
        check(node, &[&[b"SCAN", b"x"], &[b"RESTORE-ASKING", KEY, b"x", b""]])?;
        check(node, &[&[b"FUNCTION", b"LOAD", b""], &[b"FUNCTION", b"DELETE", b""]])?;
    }
    match plan.master_address {
        Some(_) => Ok(()),
        None => Feed::open_all(&pair.source).map(drop),
    }
}

/// Names what the migration leaves behind.
fn name_omissions(pair: &mut Pair<'_>, plan: &Plan) -> Result<(), Failure> {
    output::line(
        "These do not move: ACL users and passwords, the configuration, and the scripts that EVAL has cached.",
    );
    let modules = |node: &mut Node| {
        let list = node.call(&[b"MODULE", b"LIST"]).ok()?;
        Some(list.elements().iter().filter_map(|module| module.field("name")).map(bytes_of).collect::<Vec<_>>())
    };
    let lists = modules(&mut pair.source.masters[0]).zip(modules(&mut pair.target.masters[0]));
    let (loaded, built_in) = lists.unwrap_or_default();
    for module in loaded {
        // Valkey lists its Lua engine as a module, and has another name for the JSON module.
        if !built_in.contains(&module) && module != b"lua" && module != b"json" {
            let module = printable(&module);
            output::warn(format!("The target lacks the module {module}. The copy fails if a key belongs to it."));
        }
    }
    if plan.master_address.is_none() {
        let definitions = Definitions::union(&Definitions::of_masters(&mut pair.source)?);
        for (class, error) in &definitions.unreadable {
            let (what, commands) = match class {
                Class::Library => ("Function libraries", "FUNCTION LIST"),
                Class::Index => ("Search indexes", "FT._LIST, FT.INFO or FT.SYNDUMP"),
            };
            let text = format!("{what} cannot be copied, because the source refuses {commands}: {error}");
            if error.starts_with("NOPERM") {
                return Err(Failure::Fatal(text));
            }
            output::warn(text);
        }
        if definitions.commands.keys().any(|(class, _)| *class == Class::Index) {
            output::warn("Index aliases, dictionaries, and the options that FT.INFO does not show do not move.");
        }
    }
    Ok(())
}
