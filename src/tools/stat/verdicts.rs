//! Detects problems of a server from its samples.
//!
//! The table, the web page and `--check well` show the same `Verdict`s, worst first. The doctor adds findings that need
//! further queries.
//!
//! Invariants: each verdict states the problem and a remedy. `Level::Error` means that clients are refused or data is
//! at risk; `Level::Warning` means that this may happen. Strings from the server are included unescaped, so the caller
//! must escape them for display.

use redstart_base::slots::SLOTS;
use redstart_store::metrics::memory::Shortage;

use super::check::Status;
use super::fleet::Member;
use super::info::{Info, part, part_number};
use super::metrics::{SamplePair, Unit, format_short, format_span};
use super::sample::{Cluster, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Error,
    Warning,
    Note,
    Good,
}

impl Level {
    pub fn word(self) -> &'static str {
        match self {
            Level::Error => "WRONG",
            Level::Warning => "warning",
            Level::Note => "note",
            Level::Good => "good",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub level: Level,
    pub problem: String,
    /// What to do about the problem; empty for `Level::Good`.
    pub remedy: String,
    /// True if clients are refused or kept waiting. The level is then `Error`.
    pub is_critical: bool,
}

impl Verdict {
    pub fn new(level: Level, what: impl Into<String>, remedy: impl Into<String>) -> Verdict {
        Verdict { level, problem: what.into(), remedy: remedy.into(), is_critical: false }
    }

    /// Returns a verdict for a state in which clients are refused or kept waiting.
    fn critical(what: impl Into<String>, remedy: impl Into<String>) -> Verdict {
        Verdict { is_critical: true, ..Verdict::new(Level::Error, what, remedy) }
    }

    /// Returns a sort key that puts the most severe verdict first.
    pub fn rank(&self) -> (Level, bool) {
        (self.level, !self.is_critical)
    }

    pub fn status(&self) -> Status {
        match self.level {
            Level::Error if self.is_critical => Status::Critical,
            Level::Error => Status::Failed,
            Level::Warning | Level::Note | Level::Good => Status::Ok,
        }
    }
}

/// The seconds without an acknowledgement after which a replica is reported. Replicas acknowledge every second.
const LAG_WARNING_S: f64 = 10.0;

/// Error codes that are caused by the server's state rather than by a client's mistake. READONLY is left out because a
/// healthy replica returns it.
const REFUSALS: [&str; 7] = ["OOM", "MISCONF", "NOREPLICAS", "MASTERDOWN", "CLUSTERDOWN", "LOADING", "BUSY"];

/// Returns the current problems of a server, worst first.
pub fn current_problems(member: &Member) -> Vec<Verdict> {
    if let Some((why, since)) = &member.error {
        let seconds = since.elapsed().as_secs_f64();
        let since = if seconds < 1.0 { String::new() } else { format!(", for {}", format_span(seconds)) };
        let prefix = match why {
            _ if why.starts_with("no answer") => "",
            _ if is_login_error(why) => "cannot be sampled: ",
            _ => "no answer: ",
        };
        let what = format!("{prefix}{}{since}", why.trim_end_matches('.'));
        let verdict = Verdict::new(Level::Error, what, connection_remedy(why));
        // If redis-stat's own login is rejected, that is not critical, because other clients may still be served.
        return vec![Verdict { is_critical: !is_login_error(why), ..verdict }];
    }
    let Some(now) = &member.now else { return Vec::new() };
    let pair = SamplePair { now, before: member.before.as_ref() };
    let mut found: Vec<Verdict> = by_subject(&pair).into_iter().flat_map(|(_, found)| found).collect();
    found.sort_by_key(Verdict::rank);
    found
}

/// Returns true if the error `why` shows that the server runs, although redis-stat cannot sample it.
pub fn is_rejection(why: &str) -> bool {
    is_login_error(why)
        || ["BUSY", "DENIED", "LOADING", "ERR "].iter().any(|code| why.starts_with(code))
        || why.contains("certificate")
}

pub fn is_login_error(why: &str) -> bool {
    !why.starts_with("DENIED") && ["the password", "NOAUTH", "NOPERM"].iter().any(|word| why.contains(word))
}

/// Returns the remedy for a server that cannot be sampled, based on the error message.
fn connection_remedy(why: &str) -> &'static str {
    let contains_any = |words: &[&str]| words.iter().any(|word| why.contains(word));
    if is_login_error(why) {
        "set the password in the REDISCLI_AUTH environment variable, and pass --user if needed"
    } else if contains_any(&["Name or service not known", "No address associated"]) {
        "check the host name"
    } else if why.starts_with("BUSY") {
        "wait for the script, or stop it with SCRIPT KILL or FUNCTION KILL"
    } else if contains_any(&["max number of clients"]) {
        "close idle connections, or raise maxclients"
    } else if why.starts_with("DENIED") {
        "set a password on the server, or connect from its own machine (protected mode)"
    } else if why.starts_with("no answer") {
        "check for CLIENT PAUSE, a slow command or a stopped process, and that this machine can reach the server"
    } else {
        "check that the server is running (systemctl status, its log) and that this machine can reach it"
    }
}

/// Returns the problems of a server, grouped by area.
pub fn by_subject(pair: &SamplePair<'_>) -> [(&'static str, Vec<Verdict>); 7] {
    let mut all = [
        ("disk", persistence(pair)),
        ("replication", replication(pair)),
        ("memory", memory(pair)),
        ("clients", clients(pair)),
        ("speed", speed(pair)),
        ("cluster", pair.now.cluster.as_ref().and_then(cluster_state).into_iter().collect()),
        ("masters", sentinel(&pair.now.info)),
    ];
    let refused = refused_commands(pair, all.iter().flat_map(|(_, found)| found));
    if let Some((_, found)) = all.iter_mut().find(|(subject, _)| *subject == "clients") {
        found.extend(write_pause(pair).into_iter().chain(refused));
    }
    all
}

/// Returns a verdict for each error code in `REFUSALS`, such as OOM, that the server returned during the interval.
/// Skips codes that a verdict in `known` already mentions. This catches problems that begin and end between two
/// samples.
fn refused_commands<'a>(pair: &SamplePair<'_>, known: impl Iterator<Item = &'a Verdict> + Clone) -> Vec<Verdict> {
    let Some(before) = pair.before else { return Vec::new() };
    let verdict = |code: &&str| {
        let count = |info: &Info| part_number(info.text(&format!("errorstat_{code}"))?, "count");
        let refused = count(&pair.now.info)? - count(&before.info).unwrap_or(0.0);
        let is_known = known.clone().any(|verdict| verdict.is_critical && verdict.problem.contains(code));
        (refused > 0.0 && !is_known).then(|| {
            let what = format!("commands were refused with {code} in the last interval: {refused}");
            Verdict::critical(what, "see the server's log; INFO commandstats shows which commands (rejected_calls)")
        })
    };
    REFUSALS.iter().filter_map(verdict).collect()
}

/// Returns a verdict if writes are paused.
fn write_pause(pair: &SamplePair<'_>) -> Option<Verdict> {
    let info = &pair.now.info;
    if info.text("master_failover_state").is_some_and(|state| state != "no-failover") {
        return Some(Verdict::critical("writes are paused by FAILOVER", "wait for the replica, or run FAILOVER ABORT"));
    }
    if info.is("shutdown_save_failed", "1") {
        let what = "a shutdown is pending because the server cannot save its data";
        let remedy = "check the server's log and the disk (df -h); SHUTDOWN ABORT cancels the shutdown";
        return Some(match info.is("paused_actions", "none") {
            true => Verdict::new(Level::Error, what, remedy),
            false => Verdict::critical(format!("{what}, and writes are paused"), remedy),
        });
    }
    if info.text("shutdown_in_milliseconds").is_some() {
        let remedy = "wait for the replicas, or run SHUTDOWN ABORT";
        return Some(Verdict::critical("writes are paused by a shutdown", remedy));
    }
    // CLIENT UNPAUSE does not end these pauses.
    if info.is("paused_reason", "cluster_majority") || info.is("paused_reason", "sentinel_lease") {
        let remedy = "check its connections to the other nodes or to the sentinels";
        return Some(Verdict::critical("writes are paused until this master's role is confirmed", remedy));
    }
    // Redstart and Valkey report pauses in INFO.
    let is_paused = pair.now.probes.writes_paused || info.text("paused_actions").is_some_and(|paused| paused != "none");
    is_paused.then(|| Verdict::critical("writes are paused", "wait for the pause to end, or run CLIENT UNPAUSE"))
}

/// Returns the problems that a sentinel reports about its masters and itself.
fn sentinel(info: &Info) -> Vec<Verdict> {
    let mut found = Vec::new();
    for (name, parts) in info.monitored_masters() {
        let address = part(parts, "address").unwrap_or("?");
        let (level, what, remedy) = match part(parts, "status") {
            Some("sdown") => (
                Level::Warning,
                "does not respond to this sentinel",
                "check that the master is running, and what the other sentinels report",
            ),
            Some("odown") => {
                (Level::Error, "is down", "wait for the failover; SENTINEL CKQUORUM shows whether one is possible")
            }
            _ => continue,
        };
        found.push(Verdict::new(level, format!("master {name} at {address} {what}"), remedy));
    }
    if info.is("sentinel_tilt", "1") {
        let what = "the sentinel is in TILT mode and takes no action";
        found.push(Verdict::new(
            Level::Warning,
            what,
            "wait 30 s; if it happens again, check for clock jumps and machine stalls",
        ));
    }
    found
}

/// Returns the verdicts about a failed snapshot or AOF write. `ping` is the status or error that PING returned.
pub fn failed_saves(info: &Info, ping: Option<&str>) -> Vec<Verdict> {
    let mut found = Vec::new();
    if info.is("rdb_last_bgsave_status", "err") {
        let remedy = "check the server's log and the disk (df -h, permissions of its directory), then run BGSAVE";
        found.push(match ping {
            // PING succeeds, so writes are still accepted: there are no save points, or `stop-writes-on-bgsave-error`
            // is off.
            Some("PONG") => Verdict::new(Level::Error, "the last snapshot failed", remedy),
            Some(error) if error.starts_with("MISCONF") => {
                Verdict::critical("the last snapshot failed, so writes are refused (MISCONF)", remedy)
            }
            _ => Verdict::critical("the last snapshot failed, so writes may be refused (MISCONF)", remedy),
        });
    }
    if info.is("aof_last_write_status", "err") {
        let what = "the append only file cannot be written, so writes are refused (MISCONF)";
        found.push(Verdict::critical(what, "check the server's log and the disk (df -h)"));
    }
    found
}

fn persistence(pair: &SamplePair<'_>) -> Vec<Verdict> {
    let (info, mut found) = (&pair.now.info, Vec::new());
    if info.is("loading", "1") {
        let left = info.number("loading_eta_seconds").map(|left| format!(", {} left", format_span(left.max(0.0))));
        let what = format!("the server is loading its data and refuses commands{} (LOADING)", left.unwrap_or_default());
        found.push(Verdict::critical(what, "wait"));
    }
    found.extend(failed_saves(info, pair.now.probes.ping.as_deref()));
    if info.is("aof_files_status", "deleted") {
        let what = "the append only file has been deleted, so a crash would lose data";
        found.push(Verdict::new(Level::Error, what, "run BGREWRITEAOF, unless a rewrite is in progress"));
    }
    if info.is("aof_files_status", "replaced") {
        let what = "another file has taken the place of the append only file, so a crash would lose data";
        let remedy = "run BGREWRITEAOF to keep the data in memory, or SHUTDOWN NOSAVE and a start to load that file";
        found.push(Verdict::new(Level::Error, what, remedy));
    }
    if info.is("aof_last_bgrewrite_status", "err") {
        let remedy = "check the server's log and the disk (df -h), then run BGREWRITEAOF";
        found.push(Verdict::new(Level::Warning, "the last rewrite of the append only file failed", remedy));
    }
    found
}

/// Returns a verdict for each replication problem that makes the server reject client commands, or that voids the
/// guarantee of `min-replicas-to-ack`.
fn replication_refusals(pair: &SamplePair<'_>) -> Vec<Verdict> {
    let (info, probes, mut found) = (&pair.now.info, &pair.now.probes, Vec::new());
    if probes.ping.as_deref().is_some_and(|reply| reply.starts_with("MASTERDOWN")) {
        let what = "reads are refused until the link to the master is up (MASTERDOWN)";
        found.push(Verdict::critical(what, "restore the link, or CONFIG SET replica-serve-stale-data yes"));
    }
    // INFO has this field only if min-replicas-to-write is at least 1.
    let good = info.number("min_slaves_good_slaves").filter(|_| info.is("role", "master"));
    if let Some(good) = good.filter(|good| *good < probes.min_replicas.unwrap_or(1.0)) {
        let what = format!("writes are refused: too few good replicas ({good}) for min-replicas-to-write (NOREPLICAS)");
        found.push(Verdict::critical(what, "restore the replicas, or lower min-replicas-to-write"));
    }
    let why = info.text("ack_guarantee_reason").unwrap_or_default();
    let remedy = "check the replicas with SENTINEL DOCTOR or redis-cli --cluster doctor";
    if info.is("ack_rejects_writes", "1") {
        found.push(Verdict::critical(format!("writes are refused by min-replicas-to-ack (NOREPLICAS): {why}"), remedy));
    } else if info.is("ack_guarantee", "0") {
        let what = format!("the guarantee of min-replicas-to-ack does not hold: {why}");
        found.push(Verdict::new(Level::Error, what, remedy));
    }
    let lease = match info.text("sentinel_lease") {
        Some("lost") => Some("writes are refused: the master has lost its sentinel lease (READONLY)"),
        Some("awaited") => Some("writes are paused: the master is waiting for its sentinel lease"),
        _ => None,
    };
    let remedy = "check that the sentinels and replicas run and can reach this master (SENTINEL DOCTOR)";
    found.extend(lease.map(|what| Verdict::critical(what, remedy)));
    found
}

fn replication(pair: &SamplePair<'_>) -> Vec<Verdict> {
    let (info, mut found) = (&pair.now.info, replication_refusals(pair));
    if info.is("role", "slave") && !info.is("master_link_status", "up") {
        let master =
            format!("{}:{}", info.text("master_host").unwrap_or("its master"), info.text("master_port").unwrap_or("?"));
        if info.is("master_sync_in_progress", "1") {
            let what = format!("a full sync from {master} is in progress, so the data is not up to date");
            found.push(Verdict::new(Level::Warning, what, "wait; if the sync does not finish, check the master's log"));
        } else {
            let since = info.number("master_link_down_since_seconds").filter(|seconds| *seconds >= 0.0);
            let since =
                since.map(|seconds| format!(" for {}", format_span(seconds))).unwrap_or_else(|| " yet".to_owned());
            let why = info.text("master_link_error").map(|why| format!(": {why}")).unwrap_or_default();
            let remedy = if info.is("cluster_enabled", "1") {
                "if the master is down, wait for the failover or restart the master; otherwise check masterauth"
            } else {
                "check that the master is running, and that masterauth and the master's address are correct"
            };
            found.push(Verdict::new(Level::Error, format!("no link to {master}{since}{why}"), remedy));
        }
    }
    for parts in info.replicas() {
        let name = format!("{}:{}", part(parts, "ip").unwrap_or("?"), part(parts, "port").unwrap_or("?"));
        let lag = part_number(parts, "lag").filter(|lag| *lag >= LAG_WARNING_S);
        match (part(parts, "state"), lag) {
            (Some("online"), Some(lag)) => {
                let what = format!("replica {name} has not acknowledged anything for {}", format_span(lag));
                found.push(Verdict::new(
                    Level::Warning,
                    what,
                    "check whether the replica is hanging or the network is down",
                ));
            }
            (Some("online") | None, _) => {}
            // This is a backup that is receiving its snapshot.
            _ if part(parts, "port") == Some("0") => {}
            (Some(_), _) => {
                let what = format!("replica {name} is not up to date yet");
                found.push(Verdict::new(
                    Level::Warning,
                    what,
                    "wait; if the sync does not finish, check the master's log",
                ));
            }
        }
    }
    found
}

fn memory(pair: &SamplePair<'_>) -> Vec<Verdict> {
    let info = &pair.now.info;
    let Some(shortage) = Shortage::of(info) else { return Vec::new() };
    let limit = format_short(Unit::Bytes, shortage.maxmemory);
    let problem =
        |effect| format!("{:.0} % of maxmemory {limit} is used; {effect}; {}", shortage.percent(), shortage.largest);
    vec![if shortage.used < shortage.maxmemory {
        Verdict::new(Level::Warning, problem("at the limit writes are refused (OOM)"), shortage.remedy())
    } else if info.is("role", "slave") && !info.is("slave_read_only", "0") {
        Verdict::new(Level::Error, problem("after a promotion writes would be refused (OOM)"), shortage.remedy())
    } else {
        Verdict::critical(problem("writes are refused (OOM)"), shortage.remedy())
    }]
}

fn clients(pair: &SamplePair<'_>) -> Vec<Verdict> {
    let info = &pair.now.info;
    if pair.delta("rejected_connections").is_some_and(|more| more > 0.0) {
        let remedy = "inspect the clients with CLIENT LIST; raise maxclients, or set timeout to close idle connections";
        return vec![Verdict::critical(
            "connections were refused in the last interval (maxclients or protected mode)",
            remedy,
        )];
    }
    let (Some(clients), Some(maxclients)) = (info.number("connected_clients"), info.number("maxclients")) else {
        return Vec::new();
    };
    // Replicas count against `maxclients`. Cluster bus links count too in Redis and Valkey, but not in Redstart.
    let links = info.number("cluster_connections").filter(|_| info.text("redstart_version").is_none());
    let clients = clients + info.number("connected_slaves").unwrap_or(0.0) + links.unwrap_or(0.0);
    if clients >= maxclients {
        let what = format!("new connections are refused: {clients} are open and maxclients is {maxclients}");
        return vec![Verdict::critical(what, "close idle connections (CLIENT LIST), or raise maxclients")];
    }
    if clients < maxclients * 0.9 {
        return Vec::new();
    }
    let what = format!("{clients} of at most {maxclients} clients are connected");
    vec![Verdict::new(Level::Warning, what, "inspect the clients with CLIENT LIST, or raise maxclients")]
}

fn speed(pair: &SamplePair<'_>) -> Vec<Verdict> {
    let busy = pair.busy().filter(|busy| *busy >= 90.0).map(|busy| {
        let what = format!("the server is busy {:.0} % of the time, so clients wait for each other", busy.min(100.0));
        let remedy =
            "find the expensive commands with SLOWLOG GET and INFO commandstats; spread the keys over more servers";
        Verdict::new(Level::Warning, what, remedy)
    });
    busy.into_iter().collect()
}

/// Returns a verdict if the node reports that the cluster is down or that some slots are not served.
fn cluster_state(cluster: &Cluster) -> Option<Verdict> {
    let missing = SLOTS as f64 - cluster.info.number("cluster_slots_assigned").unwrap_or(0.0);
    let is_up = cluster.info.is("cluster_state", "ok");
    // With cluster-require-full-coverage no, the state is "ok" even if some slots are not served.
    if is_up && missing == 0.0 && cluster.info.number("cluster_slots_fail").unwrap_or(0.0) == 0.0 {
        return None;
    }
    let failed: Vec<&Node> = cluster.nodes.iter().filter(|node| node.has_failed() && node.slots > 0).collect();
    let addresses: Vec<String> = failed.iter().map(|node| node.address.to_string()).collect();
    let (why, remedy) = match (missing > 0.0, failed.is_empty()) {
        (true, _) => (format!("{missing} slots are not assigned"), "assign the slots with CLUSTER ADDSLOTSRANGE"),
        (_, false) => (format!("cannot reach {}", addresses.join(" ")), failover_remedy(cluster, &failed)),
        _ => (
            "this node cannot reach a majority of the masters".to_owned(),
            "check that the nodes can reach each other on the cluster bus port (port + 10000)",
        ),
    };
    let state = if is_up { "some slots are not served" } else { "the cluster is down" };
    Some(Verdict::critical(format!("{state}: {why} (CLUSTERDOWN)"), remedy))
}

/// The remedy for a failed master whose replica cannot win an election.
pub const NO_QUORUM_REMEDY: &str = "too few voters answer for a failover, so restart the failed nodes or restore the \
    network. Only if they are lost, run CLUSTER FAILOVER TAKEOVER on a replica, which may lose the latest writes";

/// Returns the remedy for the `failed` masters. TAKEOVER bypasses the election, so it is the last resort.
fn failover_remedy(cluster: &Cluster, failed: &[&Node]) -> &'static str {
    let has_quorum = match ["cluster_voters_reachable", "cluster_quorum"].map(|field| cluster.info.number(field)) {
        [Some(reachable), Some(needed)] => reachable >= needed,
        _ => 2 * cluster.masters().filter(|master| !master.has_failed()).count() > cluster.masters().count(),
    };
    let each_has_replica = |is_suitable: fn(&Node) -> bool| {
        let replicas = cluster.nodes.iter().filter(|node| !node.has_failed() && is_suitable(node));
        failed.iter().all(|master| replicas.clone().any(|replica| replica.master.as_ref() == Some(&master.id)))
    };
    if !each_has_replica(|_| true) {
        "restart the failed master, or restore the network to it: no reachable replica can replace it"
    } else if !has_quorum {
        NO_QUORUM_REMEDY
    } else if each_has_replica(|replica| !replica.is("nofailover")) {
        "wait for the automatic failover. If it does not happen, the replica may not have synced (see its log), so \
         restart the failed master. Only if the master is lost, run CLUSTER FAILOVER FORCE on the replica, which \
         loses all data that the replica lacks"
    } else {
        "restart the failed master, or run CLUSTER FAILOVER FORCE on its replica (cluster-replica-no-failover)"
    }
}

#[cfg(test)]
mod tests {
    use super::super::metrics::tests::two_samples;
    use super::*;

    fn problems(before: &str, now: &str) -> Vec<(Level, String)> {
        let [before, now] = two_samples(before, now);
        let by_subject = by_subject(&SamplePair { now: &now, before: Some(&before) });
        let verdicts: Vec<Verdict> = by_subject.into_iter().flat_map(|(_, found)| found).collect();
        assert!(verdicts.iter().all(|verdict| !verdict.remedy.is_empty()));
        verdicts.into_iter().map(|verdict| (verdict.level, verdict.problem)).collect()
    }

    #[test]
    fn healthy_server_has_no_verdicts() {
        let text = "role:master loading:0 rdb_last_bgsave_status:ok aof_last_write_status:ok used_memory:99 maxmemory:0 \
                    connected_clients:5 maxclients:10000 rejected_connections:7 slave0:ip=a,port=1,state=online,lag=1";
        assert_eq!(problems(text, text), []);
        assert_eq!(problems("", ""), []);
        let backup = "role:master slave0:ip=a,port=0,state=wait_bgsave,lag=0";
        assert_eq!(problems(backup, backup), []);
        // Reaching `maxmemory` is not a problem for a server that can evict keys.
        let full = "used_memory:99 maxmemory:100 maxmemory_policy:allkeys-lru db0:keys=1,expires=0";
        assert_eq!(problems(full, full), []);
    }

    #[test]
    fn only_states_that_refuse_clients_are_critical() {
        let full = "used_memory:101 maxmemory:100 maxmemory_policy";
        for (now, expected) in [
            ("loading:1".to_owned(), Status::Critical),
            ("aof_last_write_status:err".to_owned(), Status::Critical),
            ("sentinel_lease:awaited".to_owned(), Status::Critical),
            ("sentinel_lease:replicas".to_owned(), Status::Ok),
            ("ack_guarantee:0 ack_rejects_writes:1".to_owned(), Status::Critical),
            ("ack_guarantee:0 ack_rejects_writes:0".to_owned(), Status::Failed),
            ("ack_guarantee:1 ack_rejects_writes:0".to_owned(), Status::Ok),
            ("master_failover_state:waiting-for-sync".to_owned(), Status::Critical),
            ("shutdown_in_milliseconds:900".to_owned(), Status::Critical),
            ("shutdown_save_failed:1 paused_actions:write".to_owned(), Status::Critical),
            ("paused_actions:write".to_owned(), Status::Critical),
            ("paused_actions:none".to_owned(), Status::Ok),
            ("role:master min_slaves_good_slaves:0".to_owned(), Status::Critical),
            ("role:slave master_link_status:up min_slaves_good_slaves:0".to_owned(), Status::Ok),
            ("connected_clients:6 connected_slaves:2 cluster_connections:2 maxclients:10".to_owned(), Status::Critical),
            ("errorstat_OOM:count=4".to_owned(), Status::Critical),
            ("errorstat_BUSY:count=1".to_owned(), Status::Critical),
            ("errorstat_OOM:count=3 errorstat_READONLY:count=9".to_owned(), Status::Ok),
            (format!("{full}:volatile-lru db0:keys=5,expires=0"), Status::Critical),
            (format!("{full}:volatile-lru db0:keys=5,expires=1"), Status::Ok),
            (format!("{full}:noeviction mem_not_counted_for_evict:50"), Status::Ok),
            (format!("{full}:noeviction role:slave master_link_status:up"), Status::Failed),
        ] {
            let [before, sample] = two_samples("errorstat_OOM:count=3", &now);
            let all = by_subject(&SamplePair { now: &sample, before: Some(&before) });
            let status = all.iter().flat_map(|(_, found)| found).map(Verdict::status).max();
            assert_eq!(status.unwrap_or(Status::Ok), expected, "{now}");
        }
    }

    #[test]
    fn takeover_is_advised_only_if_no_election_can_succeed() {
        let node = |id: &str, flags: &str, master: Option<&str>| Node {
            id: id.to_owned(),
            address: crate::connection::Server::new(None).endpoint(),
            flags: flags.to_owned(),
            master: master.map(str::to_owned),
            epoch: 0,
            slots: u32::from(master.is_none()),
            ranges: Vec::new(),
        };
        for (voters, second, replica, advice) in [
            ("", "master", "slave", "wait for the automatic failover"),
            ("", "master", "slave", "Only if the master is lost, run CLUSTER FAILOVER FORCE"),
            ("", "master", "slave,nofailover", "FAILOVER FORCE"),
            ("", "master", "slave,fail", "no reachable replica"),
            ("", "master,fail?", "slave", "TAKEOVER"),
            (
                "cluster_voters_reachable:3\ncluster_quorum:3",
                "master,fail?",
                "slave",
                "wait for the automatic failover",
            ),
            ("cluster_voters_reachable:2\ncluster_quorum:3", "master", "slave", "TAKEOVER"),
        ] {
            let masters = [node("a", "master,fail", None), node("b", second, None), node("c", "master", None)];
            let nodes = [&masters[..], &[node("d", replica, Some("a")), node("e", "slave", Some("b"))]].concat();
            let info = Info::parse(format!("cluster_slots_assigned:16384\n{voters}").as_bytes());
            let remedy = cluster_state(&Cluster { info, nodes }).unwrap().remedy;
            assert!(remedy.contains(advice) && remedy.contains("TAKEOVER") == (advice == "TAKEOVER"), "{remedy}");
        }
    }

    #[test]
    fn connection_remedy_matches_the_error() {
        assert!(connection_remedy("the server rejected the password: WRONGPASS invalid").contains("REDISCLI_AUTH"));
        assert!(connection_remedy("NOAUTH Authentication required.").contains("REDISCLI_AUTH"));
        assert!(connection_remedy("Name or service not known").contains("host name"));
        assert!(connection_remedy("Connection refused").contains("server is running"));
    }

    #[test]
    fn each_problem_has_its_level_and_details() {
        for (now, level, words) in [
            (
                "loading:1 loading_eta_seconds:120",
                Level::Error,
                "the server is loading its data and refuses commands, 2m left",
            ),
            ("rdb_last_bgsave_status:err", Level::Error, "the last snapshot failed"),
            ("aof_files_status:deleted", Level::Error, "the append only file has been deleted"),
            ("aof_files_status:replaced", Level::Error, "another file has taken the place"),
            ("aof_last_write_status:err", Level::Error, "the append only file cannot be written"),
            (
                "role:slave master_host:h master_port:7 master_link_status:down master_link_down_since_seconds:30",
                Level::Error,
                "no link to h:7 for 30s",
            ),
            (
                "slave0:ip=h,port=7,state=online,lag=20",
                Level::Warning,
                "replica h:7 has not acknowledged anything for 20s",
            ),
            ("slave0:ip=h,port=7,state=wait_bgsave,lag=0", Level::Warning, "replica h:7 is not up to date yet"),
            ("used_memory:95 maxmemory:100 maxmemory_policy:noeviction", Level::Warning, "95 % of maxmemory 100"),
            ("used_memory:101 maxmemory:100 maxmemory_policy:noeviction", Level::Error, "101 % of maxmemory 100"),
            ("master0:name=m,status=odown,address=h:7", Level::Error, "master m at h:7 is down"),
            (
                "master0:name=m,status=sdown,address=h:7",
                Level::Warning,
                "master m at h:7 does not respond to this sentinel",
            ),
            ("sentinel_tilt:1", Level::Warning, "the sentinel is in TILT mode"),
            ("rejected_connections:8", Level::Error, "connections were refused"),
            ("connected_clients:95 maxclients:100", Level::Warning, "95 of at most 100 clients"),
            ("used_cpu_user:1.9 used_cpu_sys:0.0", Level::Warning, "the server is busy 95 % of the time"),
        ] {
            let before = "rejected_connections:7 used_cpu_user:0.0 used_cpu_sys:0.0";
            let [(actual_level, actual)] = &problems(before, now)[..] else { panic!("{now}") };
            assert!(*actual_level == level && actual.starts_with(words), "{now}: {actual}");
        }
    }
}
