//! The checks before a migration, and the `Plan` that follows from them.
//!
//! Invariants: no check changes the data, the configuration or the role of a server.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use super::feed::Feed;
use super::fence::Fence;
use super::method::{self, Method};
use super::risks::{self, Risks};
use super::sentinels::{self, Monitoring};
use super::writers::WriterWatch;
use super::{ownership, slot_ranges};
use crate::cli::cluster::migration_job::{Job, LIST_JOBS};
use crate::cli::cluster::output;
use crate::cli::definitions::{Class, Definitions};
use crate::cli::deployment::{
    Deployment, Failure, Info, Kind, Node, Pair, Version, bytes_of, is_unknown, pause, text_of,
};
use crate::cli::options::Options;
use crate::connection::Endpoint;
use crate::printable;

/// The memory that the source needs below `maxmemory`, for the replies to this program.
pub const MEMORY_MARGIN: u64 = 8 << 20;
/// Clocks that differ by less count as equal. It is half of the default tolerance of the comparison.
const CLOCK_TOLERANCE_MS: i64 = 500;
/// How long the slots of the target must stay in place before another attempt.
const STABLE_TIME: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the first attempt found, before this program could have changed it.
#[derive(Clone, Default)]
pub struct Baseline {
    /// The `evicted_keys` of the source's masters, by run ID.
    evictions: BTreeMap<String, u64>,
    is_target_replica: bool,
}

/// A host and a port, as arguments of REPLICAOF.
pub type Address = [String; 2];

pub struct Plan {
    pub method: Method,
    /// The oldest release among the masters of the source.
    pub version: Version,
    /// The target's address, if the source could replicate it after the cutover.
    pub rollback_address: Option<Address>,
    baseline: Baseline,
    allow_eviction: bool,
    /// Why the cutover cannot stop the source's writes, if it cannot.
    pub pause_obstacle: Option<&'static str>,
    pub epoch: Instant,
    /// The Unix time of each master at `epoch`, in milliseconds.
    pub source_clocks: Vec<i64>,
    pub target_clocks: Vec<i64>,
}

impl Plan {
    /// Returns true for a source before Redis 7.0, which replicates relative TTLs and whose scripts ignore
    /// `min-replicas-to-write`.
    pub fn is_old(&self) -> bool {
        self.version < (7, 0)
    }

    /// Returns true if the target was a replica before this run, which its configuration may have caused.
    pub fn was_target_replica(&self) -> bool {
        self.baseline.is_target_replica
    }

    /// Returns true if the source has a pause that covers only writes and can be lifted.
    pub fn has_write_pause(&self) -> bool {
        self.version >= (6, 2)
    }
}

/// Returns the milliseconds to add to a time on the clock `source` to get the same moment on the clock `target`.
pub fn clock_shift(source: i64, target: i64) -> i64 {
    Some(target - source).filter(|shift| shift.abs() > CLOCK_TOLERANCE_MS).unwrap_or(0)
}

pub fn run(
    options: &Options,
    pair: &mut Pair<'_>,
    first_method: Method,
    baseline: &mut Baseline,
    writers: &WriterWatch,
) -> Result<Plan, Failure> {
    pair.check_distinct()?;
    let (sources, targets) = (pair.source.infos("all")?, pair.target.infos("all")?);
    check_servers(pair, &sources, &targets)?;
    ownership::check_exclusive(&mut pair.target)?;
    let is_first_attempt = baseline.evictions.is_empty();
    baseline.is_target_replica |= is_first_attempt && targets[0].is_replica();
    for info in &sources {
        baseline.evictions.entry(info.text("run_id").to_owned()).or_insert(info.number("evicted_keys"));
    }
    // A read-only replica has no data of its own, and cannot answer while it loads the source's.
    if !targets[0].is_replica() {
        writers.check_keys(&mut pair.target, &sources)?;
        ownership::check_definitions(pair)?;
    }
    check_capacity(options, pair, &sources, &targets)?;
    let (source_sentinels, target_sentinels) =
        (sentinels::detect(&mut pair.source)?, sentinels::detect(&mut pair.target)?);
    sentinels::check_separate(pair, source_sentinels, target_sentinels, &targets[0])?;
    let epoch = Instant::now();
    let mut plan = Plan {
        method: first_method,
        version: sources.iter().map(Info::version).min().unwrap_or_default(),
        rollback_address: None,
        baseline: baseline.clone(),
        allow_eviction: options.source.allow_eviction,
        pause_obstacle: None,
        epoch,
        source_clocks: read_clocks(&mut pair.source, epoch)?,
        target_clocks: read_clocks(&mut pair.target, epoch)?,
    };
    pair.keep_alive()?;
    plan.pause_obstacle = find_pause_obstacle(&mut pair.source, &plan, source_sentinels)?;
    let are_alone = [pair.source.kind, pair.target.kind] == [Kind::Single; 2]
        && [source_sentinels, target_sentinels] == [Monitoring::Absent; 2];
    // An old release cannot load the target's data, and its replica gets TTLs that are too long by its lag.
    let may_link = are_alone && !plan.is_old();
    if may_link {
        plan.rollback_address = method::address_for_peer(&mut pair.target.masters[0], &mut pair.source.masters[0])?;
    }
    plan.method = method::choose(options, pair, &plan, &sources, may_link)?;
    check_permissions(pair, &plan)?;
    if options.source.may_cut_over() && plan.pause_obstacle.is_none() && plan.has_write_pause() {
        pause::check_not_paused(&mut pair.source)?;
    }
    name_omissions(pair, &plan, &sources)?;
    risks::name_unchecked_settings(pair)?;
    name_limitations(pair, &plan, &sources, &targets);
    // The cutover checks the risks again. This check only saves the user the time for the copy.
    if options.source.may_cut_over()
        && is_first_attempt
        && let Some(obstacle) =
            Risks::find(pair, &plan, plan.method != Method::Scan)?.obstacle(&options.source.accepted)
    {
        return Err(Failure::Fatal(obstacle));
    }
    if let Some(obstacle) = plan.pause_obstacle.filter(|_| options.source.may_cut_over()) {
        output::warn(format!("The cutover will ask you to stop the writers, because {obstacle}."));
    }
    Ok(plan)
}

/// Fails while a failover or a resharding of the target is still going on. Another copy would make the source fork, and
/// then fail too.
pub fn check_target_stable(pair: &mut Pair<'_>) -> Result<(), Failure> {
    let begun = Instant::now();
    while pair.target.kind == Kind::Cluster && begun.elapsed() < STABLE_TIME {
        pair.target.check_layout()?;
        for node in &mut pair.target.masters {
            if Info::parse(&node.try_call(&[b"CLUSTER", b"INFO"])?).text("cluster_state") == "fail" {
                return Err(Failure::Transient("The cluster of the target is down.".to_owned()));
            }
            if Job::list(&node.try_call(&LIST_JOBS)?).iter().any(Job::is_running) {
                return Err(Failure::Transient("Slots of the target are being migrated.".to_owned()));
            }
        }
        pair.keep_alive()?;
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Checks the versions and roles.
fn check_servers(pair: &mut Pair<'_>, sources: &[Info], targets: &[Info]) -> Result<(), Failure> {
    let fatal = |text: String| Err(Failure::Fatal(text));
    for (node, info) in pair.source.masters.iter().zip(sources) {
        if info.version() < (3, 0) {
            return fatal(format!("This command needs Redis 3.0 or later, or Valkey, but {} is older.", node.name));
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
            master == pair.source.masters[0].endpoint || info.text("master_replid") == sources[0].replication_id();
        if info.is_replica() && !(is_source && pair.source.kind == Kind::Single && pair.target.kind == Kind::Single) {
            let text = format!("The target must be a master, but {} is a replica of {master}.", node.name);
            return Err(if pair.target.kind == Kind::Single { Failure::Fatal(text) } else { Failure::Transient(text) });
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
    for (node, info) in pair.source.masters.iter_mut().zip(sources) {
        let mut free = info.free_memory();
        // The INFO of Redis 3.0 lacks the limit.
        if info.text("maxmemory").is_empty()
            && let Some(limit @ 1..) = node.config_number("maxmemory")?
        {
            free = limit.saturating_sub(info.number("used_memory"));
        }
        if free < MEMORY_MARGIN && !options.source.allow_eviction {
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
    if pair.target.infos("memory")?.iter().any(|info| info.free_memory() == 0) {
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

fn name_limitations(pair: &mut Pair<'_>, plan: &Plan, sources: &[Info], targets: &[Info]) {
    if plan.version < (6, 0) && plan.pause_obstacle.is_none() {
        output::warn(
            "The cutover will disconnect the source's clients and change its password, which also stops reads. In \
             this release of Redis, scripts could otherwise go on writing.",
        );
    }
    let has_run_scripts = sources.iter().any(|info| info.counts("cmdstat_eval").next().is_some());
    if plan.version < (5, 0)
        && has_run_scripts
        && let Some(advice) = slot_ranges::advice(pair)
    {
        output::warn(advice);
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

/// Returns the server's Unix time in milliseconds.
fn read_time(node: &mut Node) -> Result<i64, Failure> {
    if let [seconds, micros] = node.try_call(&[b"TIME"])?.elements()
        && let (Ok(seconds), Ok(micros)) = (text_of(seconds).parse::<u32>(), text_of(micros).parse::<u32>())
    {
        return Ok(i64::from(seconds) * 1000 + i64::from(micros) / 1000);
    }
    match node.info("server")?.number("server_time_usec") {
        0 => Err(Failure::Fatal(format!("Cannot read the clock of {}. Allow TIME.", node.name))),
        micros => Ok((micros / 1000) as i64),
    }
}

/// Measures each master's clock with the fastest of several requests.
fn read_clocks(side: &mut Deployment<'_>, epoch: Instant) -> Result<Vec<i64>, Failure> {
    let measure = |node: &mut Node| {
        let mut best = (Duration::MAX, 0);
        for _ in 0..5 {
            let sent = epoch.elapsed();
            let time_ms = read_time(node)?;
            let delay = epoch.elapsed() - sent;
            best = best.min((delay, time_ms - (sent + delay / 2).as_millis() as i64));
        }
        Ok(best.1)
    };
    side.masters.iter_mut().map(measure).collect()
}

fn find_pause_obstacle(
    source: &mut Deployment<'_>,
    plan: &Plan,
    sentinels: Monitoring,
) -> Result<Option<&'static str>, Failure> {
    if source.kind == Kind::Single && sentinels == Monitoring::Present {
        return Ok(Some("sentinels monitor the source and could fail it over (give the URI of a sentinel instead)"));
    }
    if sentinels == Monitoring::Unknown && source.masters[0].info("replication")?.number("connected_slaves") > 0 {
        return Ok(Some("the source refuses PUBSUB NUMSUB, so it is unknown whether sentinels could fail it over"));
    }
    if !plan.has_write_pause() {
        let obstacle = "the source does not allow all of CONFIG, MULTI, CLIENT and, from Redis 6.0 on, ACL";
        return Ok(Fence::prepare(source, true)?.is_none().then_some(obstacle));
    }
    for node in &mut source.masters {
        if !node.permits(&[b"PING"])? {
            return Ok(Some(
                "the source does not allow MULTI, which is needed to test the permission for CLIENT PAUSE",
            ));
        }
        if !node.permits(&[b"CLIENT", b"PAUSE", b"0", b"WRITE"])? || !node.permits(&[b"CLIENT", b"UNPAUSE"])? {
            return Ok(Some("the source does not allow CLIENT PAUSE and CLIENT UNPAUSE"));
        }
    }
    Ok(None)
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
        if plan.method == Method::Scan {
            check(node, &[&[b"DUMP", KEY], &[b"PEXPIRETIME", KEY]])?;
        }
    }
    for node in &mut pair.target.masters {
        check(node, &[&[b"SCAN", b"x"], &[b"RESTORE-ASKING", KEY, b"x", b""]])?;
        check(node, &[&[b"FUNCTION", b"LOAD", b""], &[b"FUNCTION", b"DELETE", b""]])?;
    }
    match plan.method {
        Method::Replication | Method::Stream => Ok(()),
        Method::Scan => Feed::open_all(&pair.source).map(drop),
    }
}

/// Names what the migration leaves behind.
fn name_omissions(pair: &mut Pair<'_>, plan: &Plan, sources: &[Info]) -> Result<(), Failure> {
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
    if plan.method != Method::Replication {
        let definitions = Definitions::union(&Definitions::of_masters(&mut pair.source)?);
        for (class, error) in &definitions.unreadable {
            let (what, commands) = match class {
                Class::Library => ("Function libraries", "FUNCTION LIST"),
                Class::Index | Class::Dictionary | Class::Alias => {
                    ("Search indexes", "FT._LIST, FT.INFO or FT.SYNDUMP")
                }
            };
            let text = format!("{what} cannot be copied, because the source refuses {commands}: {error}");
            let has_libraries = sources.iter().any(|info| info.number("number_of_libraries") > 0);
            if error.starts_with("NOPERM") || (*class == Class::Library && has_libraries) {
                return Err(Failure::Fatal(text));
            }
            output::warn(text);
        }
        if definitions.commands.keys().any(|(class, _)| *class == Class::Index) {
            output::line("The options of an index that FT.INFO does not show do not move.");
        }
    }
    Ok(())
}
