//! `redis-stat doctor`: reports current and potential problems of each server, with remedies.
//!
//! In addition to the findings that the table shows (`verdicts`), it checks for harmful settings, the consequences of a
//! failure, and the kernel settings if the server is local. It changes nothing.
//!
//! Invariants: a query that is denied is an error, because the diagnosis is incomplete. No password is
//! shown. One line lists the areas without findings. The exit code is 0 if nothing is wrong, 1 if something is, and 2 if
//! a server refuses clients or does not answer.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::thread;
use std::time::Duration;

use redstart_os::sys::clock::wall_us;
use redstart_os::sys::kernel::{self, KernelChecks};
use redstart_store::metrics::memory::Parts;
use redstart_store::metrics::stall::Cause;

use super::check::Status;
use super::fleet::Member;
use super::info::Info;
use super::metrics::{SamplePair, Unit, format_short, format_span};
use super::options::Options;
use super::sample::{Cluster, Connection, Sample, string_reply};
use super::sentinel::SentinelConnection;
use super::table::{server_summary, wrapped};
use super::verdicts::{Level, Verdict, by_subject, current_problems};
use super::{ExitError, POLL_TIMEOUT, Screen, backlog, fleet, screen, slowness, write_report};
use crate::cli::reply::Reply;
use crate::collector::{self, Settings};
use crate::connection::{Endpoint, Server};
use crate::default_user::{self, DefaultUser};
use crate::profile::{self, Profile};
use crate::{bus_secret, printable, replication_user, short_history};

/// The areas that `redis-stat doctor` checks on each server. The report's last line lists those without problems.
const SUBJECTS: &[&str] =
    &["answers", "disk", "replication", "memory", "clients", "speed", "cluster", "masters", "access", "kernel"];

pub fn run(options: &Options, out: &mut dyn Write) -> Result<i32, ExitError> {
    let mut report = Vec::new();
    let status = diagnose(options, &mut report)?;
    write_report(&report, status, out)
}

/// Examines all servers, writes the report and returns the worst status.
fn diagnose(options: &Options, out: &mut dyn Write) -> io::Result<Status> {
    let (mut fleet, screen) = (fleet(options), screen(options));
    fleet.poll(POLL_TIMEOUT);
    // Wait before taking a second sample, because some problems show only in the difference between two samples.
    thread::sleep(options.interval.unwrap_or(Duration::from_millis(500)));
    fleet.poll(POLL_TIMEOUT);
    fleet.probe_write_pauses();
    let (mut status, mut findings, mut good) = (Status::Ok, Findings::default(), SUBJECTS.to_vec());
    let settings = collector::query_all(&fleet.members, |member| {
        let mut conn = member.current().map(|_| member.new_connection())?;
        Some((Settings::query(|words| call(&mut conn, &words)), conn.is_local()))
    });
    let users = settings.iter().flatten().filter_map(|(it, _)| replication_user::of(it.as_ref().ok()?)).collect();
    let servers: Vec<_> = fleet.members.iter().zip(&settings).collect();
    let diagnoses = collector::query_all(&servers, |(member, settings)| {
        let pair = SamplePair { now: member.current()?, before: member.before.as_ref() };
        let (settings, is_local) = settings.as_ref()?;
        Some(diagnose_server(member, &pair, settings, *is_local, &users))
    });
    let profiles = collector::query_all(&servers, |(member, settings)| query_profile(member, &settings.as_ref()?.0));
    for (at, (member, diagnosis)) in fleet.members.iter().zip(diagnoses).enumerate() {
        let name = printable(member.name.as_bytes());
        let found = match member.current().zip(diagnosis) {
            Some((now, (mut found, mut healthy))) => {
                let differences = profile_verdicts(&fleet.members, &profiles, at);
                healthy.retain(|subject| differences.is_empty() || *subject != "replication");
                found.extend(differences);
                writeln!(out, "{name} {}", server_summary(&now.info))?;
                good.retain(|subject| healthy.contains(subject));
                status = found.iter().map(Verdict::status).fold(status, Status::max);
                found
            }
            None => {
                writeln!(out, "{name} no answer")?;
                (status, good) = (Status::Critical, Vec::new());
                current_problems(member)
            }
        };
        found.into_iter().for_each(|verdict| findings.add(&name, verdict));
    }
    writeln!(out)?;
    // All nodes describe the same cluster, so one view is enough. Prefer a node that reports the cluster as up.
    let clusters = fleet.members.iter().filter_map(|member| member.current()?.cluster.as_ref());
    if let Some(cluster) = clusters.max_by_key(|cluster| cluster.info.is("cluster_state", "ok")) {
        let found = failovers(cluster);
        // The nodes notice a hung replica or voter only after the node timeout.
        if found.is_empty() && fleet.members.iter().all(|member| member.current().is_some()) {
            good.push("each master of the cluster can be replaced by a replica");
        }
        found.into_iter().for_each(|verdict| findings.add("the cluster", verdict));
    }
    if let Some(sentinels) = &options.sentinels {
        let denials = collector::query_all(&sentinels.servers, |sentinel| sentinel_denials(sentinel, &sentinels.name));
        for (sentinel, found) in sentinels.servers.iter().zip(denials) {
            good.retain(|subject| found.is_empty() || *subject != "access");
            found.into_iter().for_each(|verdict| findings.add(&sentinel.endpoint().to_string(), verdict));
        }
    }
    findings.print(fleet.members.len(), &good, screen, out)?;
    Ok(status)
}

/// The distinct findings, each with the names of the servers that it applies to.
#[derive(Default)]
struct Findings(Vec<(Verdict, Vec<String>)>);

impl Findings {
    fn add(&mut self, name: &str, verdict: Verdict) {
        match self.0.iter_mut().find(|(known, _)| *known == verdict) {
            Some((_, names)) => names.push(name.to_owned()),
            None => self.0.push((verdict, vec![name.to_owned()])),
        }
    }

    /// Prints the findings, worst first, then one line with the checked areas that have no problem on any server.
    fn print(mut self, servers: usize, good: &[&str], screen: Screen, out: &mut dyn Write) -> io::Result<()> {
        self.0.sort_by_key(|(verdict, _)| verdict.rank());
        for (verdict, names) in &self.0 {
            let prefix = match &names[..] {
                [_] if servers == 1 => String::new(),
                all if all.len() == servers => "all servers: ".to_owned(),
                [first, second] => format!("{first} and {second}: "),
                [first, rest @ ..] if !rest.is_empty() => format!("{first} and {} others: ", rest.len()),
                _ => format!("{}: ", names.join(" ")),
            };
            let colour = match verdict.level {
                Level::Error => "31;1",
                Level::Warning => "33",
                Level::Note | Level::Good => "",
            };
            paragraph(verdict.level.word(), colour, &format!("{prefix}{}", verdict.problem), screen, out)?;
            paragraph("", "", &format!("> {}", verdict.remedy), screen, out)?;
        }
        if good.is_empty() { Ok(()) } else { paragraph(Level::Good.word(), "", &good.join(", "), screen, out) }
    }
}

/// Prints a label with wrapped text next to it.
fn paragraph(word: &str, colour: &str, text: &str, screen: Screen, out: &mut dyn Write) -> io::Result<()> {
    const INDENT: usize = 8;
    for (at, conn) in wrapped(&printable(text.as_bytes()), screen.columns - INDENT).iter().enumerate() {
        let word = format!("{:<INDENT$}", if at == 0 { word } else { "" });
        let word = if screen.colour && !colour.is_empty() { format!("\x1b[{colour}m{word}\x1b[0m") } else { word };
        writeln!(out, "{word}{conn}")?;
    }
    Ok(())
}

fn call(conn: &mut Connection, words: &[&str]) -> Result<Reply, String> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    Reply::parse(&conn.call(&words)?).ok_or_else(|| "the reply is malformed".to_owned())
}

fn query_profile(member: &Member, settings: &Result<Settings, String>) -> Option<Profile> {
    let info = &member.current().filter(|_| !member.is_sentinel())?.info;
    let mut conn = member.new_connection();
    Some(Profile::query(info, settings.as_ref().unwrap_or(&Settings::default()), |words| {
        let reply = call(&mut conn, words)?;
        reply.error().map(printable).map_or(Ok(reply), Err)
    }))
}

/// Returns the index of the master of `replica`, if the doctor examines that server too.
fn master_of(members: &[Member], replica: &Member) -> Option<usize> {
    let info = &replica.current()?.info;
    let address = format!("{}:{}", info.text("master_host")?, info.text("master_port")?);
    // The command line may have another name for the master than the replica does.
    let has_same_history = |member: &Member| {
        let id = member.current().and_then(|sample| sample.info.text("master_replid"));
        member.is_master() && id.is_some() && id == info.text("master_replid")
    };
    members.iter().position(|member| member.name == address).or_else(|| members.iter().position(has_same_history))
}

/// Compares the users and settings of the server at index `at` with those of its master, and with its own files.
fn profile_verdicts(members: &[Member], profiles: &[Option<Profile>], at: usize) -> Vec<Verdict> {
    let Some(own) = &profiles[at] else { return Vec::new() };
    let master = master_of(members, &members[at]);
    let differences = master.and_then(|at| Some(own.compare_with_master(profiles[at].as_ref()?, &members[at].name)));
    let level = |is_failure| if is_failure { Level::Error } else { Level::Note };
    let found = differences.iter().flatten().chain(&own.unsaved);
    found.map(|finding| Verdict::new(level(finding.is_failure), &finding.what, &finding.advice)).collect()
}

/// Returns the permissions that SENTINEL DOCTOR reports as missing for the master `name`.
fn sentinel_denials(sentinel: &Server, name: &[u8]) -> Vec<Verdict> {
    let report = SentinelConnection::new(sentinel).call(&[b"DOCTOR", name]).and_then(|reply| string_reply(&reply));
    let report = String::from_utf8_lossy(&report.unwrap_or_default()).into_owned();
    let denials = report.lines().filter(|line| line.contains("lacks the ACL permission"));
    let parts = denials.filter_map(|line| line.rsplit_once(". "));
    parts.map(|(what, remedy)| Verdict::new(Level::Warning, what, remedy)).collect()
}

/// Returns the permissions that a sentinel lacks, or that `replication_users` lack on a cluster node.
fn missing_permissions(member: &Member, info: &Info, replication_users: &BTreeSet<&str>) -> Vec<Verdict> {
    if !info.is("cluster_enabled", "1") {
        let masters = info.monitored_masters();
        return masters.flat_map(|(name, _)| sentinel_denials(&member.server, name.as_bytes())).collect();
    }
    let mut conn = member.new_connection();
    let found = replication_user::check(replication_users, |words| {
        let reply = call(&mut conn, words)?;
        reply.error().map(printable).map_or(Ok(reply), Err)
    });
    let level = |is_failure| if is_failure { Level::Error } else { Level::Warning };
    found.into_iter().map(|finding| Verdict::new(level(finding.is_failure), finding.what, finding.advice)).collect()
}

/// Checks one server. Returns the problems found, and the names of the checked areas that have no problem.
fn diagnose_server(
    member: &Member,
    pair: &SamplePair<'_>,
    settings: &Result<Settings, String>,
    is_local: bool,
    replication_users: &BTreeSet<&str>,
) -> (Vec<Verdict>, Vec<&'static str>) {
    let is_sentinel = pair.now.info.text("sentinel_masters").is_some();
    let mut found = Vec::new();
    // A sentinel has no CONFIG command, data or snapshots.
    if let (Err(why), false) = (settings, is_sentinel) {
        let what = format!("the configuration cannot be read: {why}");
        found.push(match crate::profile::is_missing_command(why) {
            true => Verdict::new(Level::Note, what, "check the settings in the configuration file"),
            false => Verdict::new(Level::Error, what, "allow this user to run CONFIG GET"),
        });
    }
    let (info, is_known, unknown) = (&pair.now.info, settings.is_ok(), Settings::default());
    let settings = settings.as_ref().unwrap_or(&unknown);
    let denials = missing_permissions(member, info, replication_users);
    let process = info.number("process_id").filter(|_| is_local).map(|number| (number as u64).to_string());
    let limit = process.and_then(|process| kernel::memory_limit_of(&process));
    let is_examined = is_local && !is_sentinel;
    let kernel = if is_examined { kernel_settings(&kernel::kernel_checks(), settings) } else { Vec::new() };
    let (disk_stalls, mut speed) = stalls(pair.now, settings);
    let has_stalls = !disk_stalls.is_empty();
    speed.extend(debug_logging(settings));
    let mut urgent = by_subject(pair);
    let mut good = vec!["answers"];
    for (subject, is_known, additional) in [
        ("disk", is_known, [disk(info, settings), disk_stalls].concat()),
        ("replication", is_known, replication(pair, settings)),
        ("memory", !is_sentinel, memory(info, limit)),
        ("clients", true, Vec::new()),
        ("speed", is_known && !has_stalls, speed),
        ("cluster", pair.now.cluster.is_some(), Vec::new()),
        ("masters", is_sentinel, Vec::new()),
        ("access", is_known, [access(settings, settings.default_user), bus_access(&pair.now.info), denials].concat()),
        ("kernel", is_examined, kernel),
    ] {
        let immediate = urgent.iter_mut().find(|(own, _)| *own == subject).map(|(_, found)| std::mem::take(found));
        let all = [immediate.unwrap_or_default(), additional].concat();
        if all.is_empty() && is_known {
            good.push(subject);
        }
        found.extend(all);
    }
    (found, good)
}

fn disk(info: &Info, settings: &Settings) -> Vec<Verdict> {
    let mut found = Vec::new();
    let (saves, appends) = (settings.has("save"), info.is("aof_enabled", "1"));
    let unsaved = info.number("rdb_changes_since_last_save").unwrap_or(0.0);
    let age = info.number("rdb_last_save_time").map(|at| wall_us() as f64 / 1e6 - at).unwrap_or(0.0);
    if settings.text("save").is_some() && !saves && !appends {
        let what = "persistence is off: all keys are lost on restart";
        found.push(Verdict::new(Level::Note, what, "fine for a cache; otherwise run CONFIG SET appendonly yes"));
    } else if saves && !appends && unsaved > 0.0 && age > 86_400.0 {
        let what = format!(
            "{} changes are not saved, and the last snapshot is {} old",
            format_short(Unit::Count, unsaved),
            format_span(age)
        );
        found.push(Verdict::new(
            Level::Warning,
            what,
            "run BGSAVE, or CONFIG SET appendonly yes to lose at most one second of writes",
        ));
    }
    if appends && settings.is("appendfsync", "no") {
        let what = "the AOF is not fsynced: the kernel may take about 30 s to write it to disk";
        found.push(Verdict::new(Level::Note, what, "CONFIG SET appendfsync everysec"));
    }
    found.extend(profile::power_cut_warning(settings).map(|(what, advice)| Verdict::new(Level::Warning, what, advice)));
    if let Some(what) = short_history::describe(info) {
        found.push(Verdict::new(Level::Warning, what, short_history::ADVICE));
    }
    found.extend(crate::recent_flush::describe(info).map(|(what, advice)| Verdict::new(Level::Note, what, advice)));
    let kept = crate::kept_copies::describe(info);
    found.extend(kept.into_iter().map(|(what, advice)| Verdict::new(Level::Note, what, advice)));
    if let Some(path) = info.text("presync_copy_path")
        && !info.is("presync_copy_keys_missing", "0")
    {
        let age = (wall_us() as f64 / 1e6 - info.number("presync_copy_time").unwrap_or(0.0)).max(0.0);
        let what = format!(
            "a full sync {} ago replaced data that the master may lack: {} is kept in {path}",
            format_span(age),
            format_size(info.number("presync_copy_size").unwrap_or(0.0))
        );
        found.push(Verdict::new(Level::Note, what, "if keys are missing, run the commands in this server's log"));
    }
    found
}

/// Formats a size for a sentence. The short form, which is meant for columns, has no unit below 1K.
fn format_size(bytes: f64) -> String {
    let text = format_short(Unit::Bytes, bytes);
    if text.ends_with(|last: char| last.is_ascii_digit()) { text + "B" } else { text }
}

/// Checks memory usage. `limit` is the cgroup memory limit, if it is known.
fn memory(info: &Info, limit: Option<u64>) -> Vec<Verdict> {
    let mut found = Vec::new();
    let number = |name| info.number(name).unwrap_or(0.0);
    let (used, rss, maxmemory) = (number("used_memory"), number("used_memory_rss"), number("maxmemory"));
    let available = info.number("total_system_memory").filter(|available| *available > 0.0);
    let available = available.map(|available| limit.map_or(available, |limit| available.min(limit as f64)));
    if let Some(available) = available {
        let size = format_short(Unit::Bytes, available);
        if maxmemory > available * 0.9 {
            let what = format!(
                "maxmemory {} is close to or above the {size} of available memory",
                format_short(Unit::Bytes, maxmemory)
            );
            found.push(Verdict::new(
                Level::Warning,
                what,
                "set maxmemory to 60% of the available memory, to leave room for snapshots and clients",
            ));
        } else if maxmemory == 0.0 && rss > available * 0.7 {
            let largest = Parts::of(info).largest();
            let what = format!(
                "the server uses {} of {size} and has no maxmemory: the OOM killer may terminate it; {largest}",
                format_short(Unit::Bytes, rss)
            );
            let remedy = format!("CONFIG SET maxmemory and maxmemory-policy, or {}", largest.part.remedy());
            found.push(Verdict::new(Level::Error, what, remedy));
        } else if maxmemory == 0.0 {
            let what = format!("maxmemory is not set: at {size} the OOM killer would terminate the server");
            found.push(Verdict::new(Level::Note, what, "CONFIG SET maxmemory to 60% of the memory size"));
        }
    }
    if rss > used * 1.5 && rss - used > 200e6 {
        let what = format!("{} of memory is lost to fragmentation", format_short(Unit::Bytes, rss - used));
        found.push(Verdict::new(Level::Warning, what, "run MEMORY PURGE; a restart or a failover releases all of it"));
    }
    found
}

fn replication(pair: &SamplePair<'_>, settings: &Settings) -> Vec<Verdict> {
    let info = &pair.now.info;
    let mut found = Vec::from_iter(backlog::too_small_for_restart(info, pair.rate("master_repl_offset")));
    found.extend(settings.oversized_backlog().map(|(what, remedy)| Verdict::new(Level::Warning, what, remedy)));
    let is_replica = info.is("role", "slave");
    let may_become_one = is_replica || info.is("cluster_enabled", "1") || info.replicas().next().is_some();
    // Without `masterauth`, a Redstart cluster node authenticates to its master with its own password.
    let has_fallback = info.text("cluster_failover").is_some();
    if may_become_one && !has_fallback && settings.has("requirepass") && !settings.has("masterauth") {
        let what = "requirepass is set but masterauth is not: as a replica, this server could not authenticate to a \
                    master with the same password";
        found.push(Verdict::new(Level::Warning, what, "CONFIG SET masterauth, then CONFIG REWRITE"));
    }
    if is_replica && (settings.is("replica-read-only", "no") || settings.is("slave-read-only", "no")) {
        let what = "this replica accepts writes; they are not replicated, and the next full sync discards them";
        found.push(Verdict::new(Level::Warning, what, "CONFIG SET replica-read-only yes"));
    }
    if info.is("role", "master") && !info.is("cluster_enabled", "1") && info.replicas().next().is_none() {
        found.push(Verdict::new(
            Level::Note,
            "this master has no replica: its data is unavailable while it is down",
            "start a second server with replicaof",
        ));
    }
    found
}

fn access(settings: &Settings, user: Option<DefaultUser>) -> Vec<Verdict> {
    let mut found = Vec::new();
    let password = settings.text("requirepass").unwrap_or("");
    let loopback = |address: &str| matches!(address.trim_start_matches('-'), "127.0.0.1" | "::1" | "localhost");
    let bind = settings.text("bind").unwrap_or("");
    let is_open = bind.is_empty() || !bind.split(' ').all(loopback);
    let is_unprotected = is_open && !settings.is("protected-mode", "yes");
    if let Some(what) = user.and_then(DefaultUser::ignored_password) {
        let is_exposed = is_unprotected && user == Some(DefaultUser::NoPasswordDespiteRequirepass);
        return vec![Verdict::new(if is_exposed { Level::Error } else { Level::Warning }, what, default_user::ADVICE)];
    }
    match user {
        Some(DefaultUser::ProtectedByAcl) => return found,
        Some(DefaultUser::Denied) => {
            let what = "it is unknown whether the default user needs a password";
            found.push(Verdict::new(Level::Error, what, "run the doctor as a user that may run ACL GETUSER"));
        }
        _ => {}
    }
    if is_unprotected && settings.is("requirepass", "") {
        let what = "anyone who can connect has full access: there is no password, and protected mode is off";
        found.push(Verdict::new(Level::Error, what, "CONFIG SET requirepass, or bind 127.0.0.1"));
    } else if is_open && !password.is_empty() && password.len() < 16 {
        let what = "the password is short, and an attacker can try thousands per second";
        found.push(Verdict::new(Level::Warning, what, "use a random password of 32 characters (ACL GENPASS)"));
    }
    found
}

fn bus_access(info: &Info) -> Vec<Verdict> {
    let found = bus_secret::mismatch(info).into_iter().chain(bus_secret::open_bus(info));
    found.map(|(what, remedy)| Verdict::new(Level::Warning, what, remedy)).collect()
}

/// Returns the findings on stalls: those that the disk has caused, and the others.
fn stalls(sample: &Sample, settings: &Settings) -> (Vec<Verdict>, Vec<Verdict>) {
    let (mut disk, mut others) = (Vec::new(), Vec::new());
    for (cause, verdict) in slowness::summary(sample) {
        if matches!(cause, Cause::Fsync | Cause::Disk) { &mut disk } else { &mut others }.push(verdict);
    }
    if let Some(limits) = &sample.stalls.limits {
        let waits_for_disk = sample.info.is("aof_enabled", "1") && settings.is("appendfsync", "always");
        let found = if limits.hides_disk && waits_for_disk { &mut disk } else { &mut others };
        found.push(Verdict::new(Level::Note, &limits.what, limits.remedy));
    }
    (disk, others)
}

fn debug_logging(settings: &Settings) -> Option<Verdict> {
    let what = "debug logging is on (loglevel debug)";
    settings.is("loglevel", "debug").then(|| Verdict::new(Level::Warning, what, "CONFIG SET loglevel notice"))
}

fn kernel_settings(checks: &KernelChecks, settings: &Settings) -> Vec<Verdict> {
    let mut found = Vec::new();
    if checks.overcommit_memory.is_some_and(|value| value != 1) {
        let what = "a snapshot may fail when memory is low (vm.overcommit_memory is not 1)";
        let remedy = "run sysctl vm.overcommit_memory=1, and add the setting to /etc/sysctl.conf";
        found.push(Verdict::new(Level::Warning, what, remedy));
    }
    if checks.transparent_hugepages.as_deref() == Some("always") && !settings.is("disable-thp", "yes") {
        let what = "transparent huge pages slow down snapshots and increase their memory use";
        found.push(Verdict::new(Level::Warning, what, "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled"));
    }
    let backlog = settings.values.number("tcp-backlog").unwrap_or(0.0);
    if let Some(somaxconn) = checks.somaxconn.filter(|somaxconn| f64::from(*somaxconn) < backlog) {
        let what = format!("the kernel limits the listen backlog to {somaxconn}, below tcp-backlog {backlog}");
        found.push(Verdict::new(Level::Note, what, format!("sysctl net.core.somaxconn={backlog}")));
    }
    found
}

/// Returns the findings that would prevent a failover if a master failed now.
fn failovers(cluster: &Cluster) -> Vec<Verdict> {
    let mut found = Vec::new();
    let masters: Vec<_> = cluster.masters().collect();
    let (reachable, quorum) = (masters.iter().filter(|master| !master.has_failed()).count(), masters.len() / 2 + 1);
    // In Redstart, nodes other than masters can vote in a failover, so use `cluster_failover_possible` from CLUSTER
    // INFO. If the server lacks that field, count the masters.
    let is_possible = match cluster.info.text("cluster_failover_possible") {
        Some(reported) => reported == "1",
        None => reachable > quorum,
    };
    let count = |name: &str| cluster.info.number(name);
    if !is_possible && count("cluster_voters_reachable") > count("cluster_quorum") {
        let what = "a master might not be replaced if it fails now: it has no replica that is up and synchronized";
        found.push(Verdict::new(Level::Warning, what, "see cluster_failover in INFO, and the replicas' logs"));
    } else if let (false, Some(live), Some(all)) =
        (is_possible, count("cluster_voters_reachable"), count("cluster_voters"))
        && all >= 3.0
    {
        let what = format!("only {live} of {all} voters answer: a further failure could not be failed over");
        found.push(Verdict::new(Level::Warning, what, "start the nodes that are down; see CLUSTER VOTERS"));
    } else if !masters.is_empty() && !is_possible {
        let what = format!(
            "a master that fails now cannot be failed over: {quorum} of {} masters must agree, and only {} \
             would be left",
            masters.len(),
            reachable.saturating_sub(1)
        );
        found.push(Verdict::new(
            Level::Warning,
            what,
            "add a master so that there is an odd number of at least three, or add voters if the server \
             supports them",
        ));
    }
    for master in &masters {
        let replicas = cluster.nodes.iter().filter(|node| node.master.as_ref() == Some(&master.id));
        if !replicas.into_iter().any(|replica| !replica.has_failed()) {
            let what =
                format!("{} has no replica: its {} slots become unavailable if it fails", master.address, master.slots);
            found.push(Verdict::new(Level::Warning, what, "start another node and run CLUSTER REPLICATE on it"));
        }
    }
    for node in cluster.nodes.iter().filter(|node| node.has_failed()) {
        let what = format!("{} is marked as failing by the other nodes", node.address);
        found.push(Verdict::new(Level::Warning, what, "restart the node, or run CLUSTER FORGET for it on all nodes"));
    }
    found.extend(two_machines(cluster));
    found.sort_by_key(|verdict| verdict.level);
    found
}

/// One of two machines always has at least half of the voters, so no quorum is left if that machine crashes.
fn two_machines(cluster: &Cluster) -> Option<Verdict> {
    let hosts = cluster.nodes.iter().filter_map(|node| match &node.address {
        Endpoint::Tcp { host, .. } if !host.is_empty() => Some(host),
        _ => None,
    });
    let what = "the nodes run on two machines, and the crash of the one with more voters stops the cluster";
    let advice = "add a replica on a third machine; redis-cli --cluster doctor shows how";
    (hosts.collect::<BTreeSet<_>>().len() == 2).then(|| Verdict::new(Level::Note, what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stat::sample::Node;

    fn settings(text: &str) -> Settings {
        Settings { values: Info::parse(text.replace(' ', "\n").replace('_', " ").as_bytes()), default_user: None }
    }

    fn info(text: &str) -> Info {
        Info::parse(text.replace(' ', "\n").as_bytes())
    }

    fn levels(found: &[Verdict]) -> Vec<Level> {
        found.iter().map(|verdict| verdict.level).collect()
    }

    #[test]
    fn unprotected_server_is_reported() {
        use Level::{Error, Warning};
        for (text, expected) in [
            ("requirepass: protected-mode:no bind:*_-::*", &[Error][..]),
            ("requirepass: bind:", &[Error]),
            ("requirepass: protected-mode:no bind:127.0.0.1_-::1", &[]),
            ("requirepass: protected-mode:yes bind:*", &[]),
            ("requirepass:johnny protected-mode:yes bind:*", &[Warning]),
            ("requirepass:abcdefghijklmnopqrstuvwxyz bind:*", &[]),
            // Empty settings, as when CONFIG GET is not available, produce no findings.
            ("", &[]),
        ] {
            assert_eq!(levels(&access(&settings(text), None)), expected, "{text}");
        }
    }

    #[test]
    fn default_user_decides_whether_a_server_is_unprotected() {
        for (text, user, expected) in [
            ("requirepass:x bind:*", DefaultUser::NoPasswordDespiteRequirepass, &[Level::Error][..]),
            ("requirepass:x bind:127.0.0.1", DefaultUser::NoPasswordDespiteRequirepass, &[Level::Warning]),
            ("requirepass:x bind:*", DefaultUser::RejectsRequirepass, &[Level::Warning]),
            ("requirepass: bind:*", DefaultUser::NoPassword, &[Level::Error]),
            ("requirepass: bind:*", DefaultUser::ProtectedByAcl, &[]),
        ] {
            assert_eq!(levels(&access(&settings(text), Some(user))), expected, "{text} {user:?}");
        }
    }

    #[test]
    fn size_of_a_presync_copy_has_a_unit() {
        for (size, expected) in [(582, "582B is kept in"), (2048, "2K is kept in")] {
            let found = disk(&info(&format!("presync_copy_path:copy presync_copy_size:{size}")), &settings(""));
            assert!(found.iter().any(|verdict| verdict.problem.contains(expected)), "{found:?}");
        }
    }

    #[test]
    fn data_loss_and_memory_risks_are_reported() {
        assert_eq!(levels(&disk(&info("aof_enabled:0"), &settings("save:"))), [Level::Note]);
        let old = "aof_enabled:0 rdb_changes_since_last_save:5 rdb_last_save_time:1000";
        assert_eq!(levels(&disk(&info(old), &settings("save:3600_1"))), [Level::Warning]);
        assert_eq!(levels(&disk(&info("aof_enabled:1"), &settings("save: appendfsync:everysec"))), []);
        let full = info("used_memory:800 used_memory_rss:800 maxmemory:0 total_system_memory:4000");
        assert_eq!(
            (levels(&memory(&full, None)), levels(&memory(&full, Some(1000)))),
            (vec![Level::Note], vec![Level::Error])
        );
    }

    #[test]
    fn advice_for_maxmemory_is_the_recommended_setting() {
        let production = include_str!("../../../conf/production.conf");
        let recommended = production.lines().find_map(|line| line.strip_prefix("maxmemory ")).unwrap();
        for maxmemory in [0, 4000] {
            let found = memory(&info(&format!("maxmemory:{maxmemory} total_system_memory:4000")), None);
            assert!(found[0].remedy.contains(recommended), "{}", found[0].remedy);
        }
    }

    /// Builds a cluster of masters with 100 slots each. Each tuple says whether the master is up and whether it has a
    /// replica.
    fn cluster(masters: &[(bool, bool)], info: &str) -> Cluster {
        let node = |id: String, flags: &str, master, slots| {
            let address = Endpoint::Tcp { host: id.clone(), port: 1 };
            Node { id, address, flags: flags.to_owned(), master, epoch: 0, slots, ranges: Vec::new() }
        };
        let mut nodes = Vec::new();
        for (at, (runs, has_replica)) in masters.iter().enumerate() {
            nodes.push(node(format!("m{at}"), if *runs { "master" } else { "master,fail" }, None, 100));
            if *has_replica {
                nodes.push(node(format!("r{at}"), "slave", Some(format!("m{at}")), 0));
            }
        }
        Cluster { info: Info::parse(info.as_bytes()), nodes }
    }

    #[test]
    fn cluster_on_two_machines_gets_a_note() {
        let found = failovers(&cluster(&[(true, true)], "cluster_failover_possible:1"));
        assert_eq!(levels(&found), [Level::Note]);
    }

    #[test]
    fn cluster_that_cannot_fail_over_is_reported() {
        let count_findings = |masters: &[(bool, bool)], info: &str| failovers(&cluster(masters, info)).len();
        assert_eq!(count_findings(&[(true, true); 3], ""), 0);
        assert_eq!(count_findings(&[(true, true); 2], ""), 1, "2 of 2 must agree");
        assert_eq!(count_findings(&[(true, true); 2], "cluster_failover_possible:1"), 0, "voters help");
        let no_data = "cluster_failover_possible:0\r\ncluster_voters_reachable:3\r\ncluster_quorum:2";
        assert_eq!(count_findings(&[(true, true); 3], no_data), 1, "the replicas have no data");
        let one_down =
            "cluster_failover_possible:0\r\ncluster_voters:3\r\ncluster_voters_reachable:2\r\ncluster_quorum:2";
        assert!(failovers(&cluster(&[(true, true); 2], one_down))[0].problem.starts_with("only 2 of 3 voters answer"));
        assert_eq!(count_findings(&[(true, true), (true, false), (true, true)], ""), 1);
        // One finding for the failed master, and one because a second failure would lose the quorum.
        assert_eq!(count_findings(&[(true, true), (false, true), (true, true)], ""), 2);
    }
}
