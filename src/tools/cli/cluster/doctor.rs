//! The `doctor` subcommand, which finds problems and reports whether the cluster would survive the loss of a master.
//!
//! Prints a verdict for each node and one for the whole cluster. Notes give advice on a working cluster, and do not
//! affect the exit code. Nothing is changed.
//!
//! Invariants: unresponsive nodes delay the report by a few seconds in all, but do not prevent it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use redstart_base::slots::SLOTS;
use redstart_coordination::repl::group::{DataRank, Outage, Report, Voter, choose, outage_without};
use redstart_store::metrics::info::{Info, part};

use super::nodes::{Node, NodeInfo, ranges};
use super::topology::Cluster;
use super::{output, placement, reshard};
use crate::cli::CliError;
use crate::cli::keys::field;
use crate::cli::options::Options;
use crate::collector::{self, Settings};
use crate::default_user::{self, DefaultUser};
use crate::profile::{self, Finding, Profile};
use crate::stat::verdicts;
use crate::{bus_secret, recent_flush, replication_user, short_history};

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// The INFO, CLUSTER INFO and settings of one node.
struct Facts {
    info: String,
    state: String,
    /// The fields of `info` and `state`.
    fields: Info,
    settings: Settings,
    profile: Profile,
    /// The findings about the permissions of the replication users on this node.
    replication_users: Vec<Finding>,
    /// The disk errors for which this node rejects writes.
    disk_problems: Vec<String>,
}

impl Facts {
    fn query(node: &mut Node) -> Result<Facts, String> {
        let sections = ["server", "persistence", "replication", "cluster", "keyspace"];
        let info = sections.map(|section| node.call_for_string(&["INFO", section]));
        let info = info.into_iter().collect::<Result<String, String>>()?;
        let state = node.call_for_string(&["CLUSTER", "INFO"])?;
        let settings = match Settings::query(|words| node.call(&words)) {
            Ok(settings) => settings,
            // The node denies CONFIG GET.
            Err(_) if node.client.is_open() => Settings::default(),
            Err(text) => return Err(text),
        };
        let fields = Info::parse(format!("{info}\n{state}").as_bytes());
        let profile = Profile::query(&fields, &settings, |words| node.call(words));
        let disk_problems = disk_problems(&fields, || node.call_for_string(&["PING"]).unwrap_or_else(|error| error));
        Ok(Facts { info, state, fields, settings, profile, replication_users: Vec::new(), disk_problems })
    }

    /// Returns `cluster-databases`, which is 1 for a server without that directive, or `None` if it is unknown.
    fn databases(&self) -> Option<u64> {
        match self.settings.text("cluster-databases") {
            Some(count) => count.parse().ok(),
            None => self.settings.text("databases").map(|_| 1),
        }
    }

    fn info_field(&self, name: &str) -> Option<&str> {
        self.fields.text(name)
    }

    /// Returns the number of keys in all databases.
    fn keys(&self) -> u64 {
        self.fields.databases().filter_map(|(_, parts)| part(parts, "keys")?.parse::<u64>().ok()).sum()
    }

    fn version(&self) -> String {
        match self.info_field("redstart_version") {
            Some(version) => format!("Redstart {version}"),
            None => format!("Redis {}", self.info_field("redis_version").unwrap_or("of unknown version")),
        }
    }
}

/// Returns the failed saves that stop writes. INFO does not say whether they do, but MISCONF also rejects PING.
fn disk_problems(info: &Info, ping: impl FnOnce() -> String) -> Vec<String> {
    if verdicts::failed_saves(info, None).is_empty() {
        return Vec::new();
    }
    let reply = ping();
    // If PING is denied, only an AOF error on a master is certain to stop writes.
    let has_aof_error =
        info.is("role", "master") && info.is("aof_enabled", "1") && info.is("aof_last_write_status", "err");
    let rejects_writes = reply.starts_with("MISCONF") || reply != "PONG" && has_aof_error;
    if !rejects_writes {
        return Vec::new();
    }
    let found = verdicts::failed_saves(info, Some(reply.as_str()));
    found.iter().map(|verdict| format!("On this node, {}: {}", verdict.problem, verdict.remedy)).collect()
}

/// Runs `--cluster doctor`: prints the problems of each node and of the cluster. Returns exit code 1 if there are any.
pub fn run(options: &Options, addr: &str) -> Result<i32, CliError> {
    let mut first = Node::open_with_timeout(options, addr, NODE_TIMEOUT)?;
    // A node learns its own address only from its peers, so use the address from the command line.
    first.myself.addr.clone_from(&first.addr);
    let known = [vec![first.myself.clone()], first.others.clone()].concat();
    let mut facts = vec![Facts::query(&mut first).map_err(|text| first.fatal_error(&text))?];
    let voters = query_voters(&mut first, &known);
    let mut nodes = vec![first];
    let mut unreachable = Vec::new();
    let peers = &known[1..];
    for (line, result) in peers.iter().zip(collector::query_all(peers, |line| query_peer(options, &line.addr))) {
        match result {
            Ok((node, node_facts)) => {
                nodes.push(node);
                facts.push(node_facts);
            }
            Err(reason) => unreachable.push((line, reason)),
        }
    }
    check_replication_users(&mut nodes, &mut facts);
    let mut notes = crate::cli::clocks::notes(&mut nodes);
    notes.extend(nodes.iter().zip(&facts).filter_map(|(node, facts)| recent_flush::note(&node.addr, &facts.info)));
    for (node, node_facts) in nodes.iter().zip(&facts) {
        notes.extend(node_notes(node, node_facts));
        if node.myself.is_witness() && known.iter().any(|line| !line.slots.is_empty()) {
            notes.push(format!(
                "{} is a master without slots (a witness). Spring Data Redis on Jedis fails on such a node, because \
                 CLUSTER SLOTS omits it. Give it slots, or make it a replica with CLUSTER REPLICATE if it has the \
                 memory for a master's data",
                node.addr
            ));
        }
    }
    let cluster = Cluster::new(options, nodes);
    let mut problems = 0;
    for (node, node_facts) in cluster.nodes.iter().zip(&facts) {
        let found = node_problems(&cluster, node, node_facts, &facts, &mut notes);
        problems += print_verdict(&heading(&cluster, node, node_facts), &found);
    }
    for (line, reason) in unreachable {
        let role = if line.has("slave") { "replica" } else { "master" };
        problems += print_verdict(&format!("{} {role}", line.addr), &[reason]);
    }
    let known = with_announced_address(&cluster, known);
    let (failover, cluster_problems) = check_cluster(&cluster, &facts, &known, &mut notes);
    problems += print_verdict(&format!("cluster: {failover}"), &cluster_problems);
    notes.extend(placement::critical_machines(&known, &voters));
    notes.extend(uneven_slots(&cluster));
    notes.iter().for_each(|note| output::warn(format!("[NOTE] {note}")));
    Ok(i32::from(problems > 0))
}

/// Returns the notes about the settings and the files of one node.
fn node_notes(node: &Node, node_facts: &Facts) -> Vec<String> {
    let (info, mut notes) = (Info::parse(node_facts.info.as_bytes()), Vec::new());
    if let Some(what) = node_facts.settings.default_user.and_then(DefaultUser::ignored_password) {
        notes.push(format!("{}: {what}. Run {}", node.addr, default_user::ADVICE));
    }
    if let Some(what) = short_history::describe(&info) {
        notes.push(format!("{}: {what}; {}", node.addr, short_history::ADVICE));
    }
    if let Some((what, advice)) = node_facts.settings.oversized_backlog() {
        notes.push(format!("{}: {what}; {advice}", node.addr));
    }
    for (what, advice) in crate::kept_copies::describe(&info) {
        notes.push(format!("{}: {what}; {advice}", node.addr));
    }
    if let Some(path) = node_facts.info_field("presync_copy_path")
        && node_facts.info_field("presync_copy_keys_missing") != Some("0")
    {
        notes.push(format!(
            "{} keeps the data that a full sync replaced in {path}. If keys are missing, run the commands in \
                 its log",
            node.addr
        ));
    }
    notes
}

/// Checks the replication users of all nodes on each node, since any node may become the replica of any other.
fn check_replication_users(nodes: &mut [Node], facts: &mut [Facts]) {
    let users = facts.iter().filter_map(|facts| replication_user::of(&facts.settings)).collect();
    let found: Vec<_> =
        nodes.iter_mut().map(|node| replication_user::check(&users, |words| node.call(words))).collect();
    facts.iter_mut().zip(found).for_each(|(facts, found)| facts.replication_users = found);
}

fn query_peer(options: &Options, addr: &str) -> Result<(Node, Facts), String> {
    let mut node = Node::connect(options, addr, NODE_TIMEOUT)?;
    match node.refresh().and_then(|()| Facts::query(&mut node)) {
        Ok(facts) => Ok((node, facts)),
        Err(text) => Err(format!("No valid cluster reply from this node: {text}")),
    }
}

/// Returns the IDs of the voters. On a server without CLUSTER VOTERS, these are the masters with slots.
fn query_voters(node: &mut Node, known: &[NodeInfo]) -> Vec<String> {
    let reply = node.call(&["CLUSTER", "VOTERS"]).ok();
    let fields = reply.as_ref().map_or(&[][..], |reply| reply.elements());
    match fields.as_chunks::<2>().0.iter().find(|field| field[0].text() == Some(b"voters")) {
        Some(field) => {
            let ids = field[1].elements().iter().filter_map(|id| id.text());
            ids.map(|id| String::from_utf8_lossy(id).into_owned()).collect()
        }
        None => known.iter().filter(|line| !line.slots.is_empty()).map(|line| line.id.clone()).collect(),
    }
}

/// Gives the first node the address that its peers know. The command line may have another name, such as `localhost`.
fn with_announced_address(cluster: &Cluster<'_>, mut known: Vec<NodeInfo>) -> Vec<NodeInfo> {
    if let Some(line) = cluster.nodes.iter().flat_map(|peer| &peer.others).find(|line| line.id == known[0].id) {
        known[0].addr.clone_from(&line.addr);
    }
    known
}

fn uneven_slots(cluster: &Cluster<'_>) -> Option<String> {
    let sizes = || cluster.nodes.iter().map(|node| node.myself.slots.len()).filter(|slots| *slots > 0);
    let owners: Vec<(usize, f32)> = sizes().map(|slots| (slots, 1.0)).collect();
    // A slot with two claimants would be counted twice.
    let has_one_owner_each = cluster.uncovered().is_empty() && sizes().sum::<usize>() == SLOTS;
    if !has_one_owner_each || reshard::balance(&owners, cluster.options.cluster.threshold).is_none() {
        return None;
    }
    let (least, most) = (sizes().min()?, sizes().max()?);
    Some(format!("Slots are unevenly distributed ({least} to {most} per master): --cluster rebalance evens them out"))
}

/// Prints the verdict for one node or for the whole cluster, and returns the number of problems.
fn print_verdict(about: &str, problems: &[String]) -> usize {
    if problems.is_empty() {
        output::success(format!("[OK] {about}"));
    } else {
        output::error(format!("[ERR] {about}"));
        problems.iter().for_each(|problem| output::line(format!("      {problem}")));
    }
    problems.len()
}

fn heading(cluster: &Cluster<'_>, node: &Node, facts: &Facts) -> String {
    let version = facts.version();
    match &node.myself.master {
        Some(master) => {
            let master = cluster.find(master).map_or(master.as_str(), |at| &cluster.nodes[at].addr);
            format!("{} replica of {master}, {version}", node.addr)
        }
        None => {
            let (slots, replicas) = (node.myself.slots.len(), cluster.replicas(&node.myself.id));
            format!("{} master, {slots} slots, {replicas} replicas, {version}", node.addr)
        }
    }
}

fn node_problems(
    cluster: &Cluster<'_>,
    node: &Node,
    node_facts: &Facts,
    all: &[Facts],
    notes: &mut Vec<String>,
) -> Vec<String> {
    let mut problems = node_facts.disk_problems.clone();
    if node_facts.info_field("cluster_state") != Some("ok") {
        let reason = node_facts.info_field("cluster_fault").map_or(String::new(), |reason| format!(": {reason}"));
        problems.push(format!("This node reports that the cluster is down{reason}"));
    }
    if !node.myself.slots.is_empty() && cluster.replicas(&node.myself.id) == 0 {
        problems.push("This master has no reachable replica, so it cannot fail over".to_owned());
    }
    if let Some(status) = node_facts.info_field("master_link_status").filter(|status| *status != "up") {
        let reason = match node_facts.info_field("master_link_error") {
            Some(reason) => format!(": {reason}"),
            None if node_facts.info_field("master_link_down_since_seconds") == Some("-1") => {
                " and has never been up: retry in a moment, and check its log if this persists".to_owned()
            }
            None => String::new(),
        };
        problems.push(format!("This replica's link to its master is {status}{reason}"));
    }
    let failover = node_facts.info_field("cluster_failover");
    problems.extend(failover.and_then(|text| split_failover_text(text).1).map(str::to_owned));
    if let Some((what, advice)) = bus_secret::mismatch(&node_facts.fields) {
        problems.push(format!("{what}: {advice}"));
    }
    problems.extend(missing_secret_problem(node_facts, all).map(str::to_owned));
    problems.extend(masterauth_problem(node_facts, all).map(str::to_owned));
    problems.extend(databases_problem(node_facts, all));
    problems.extend(guarantee_problem(node_facts, all));
    check_profile(cluster, node, node_facts, all, &mut problems, notes);
    let is_this_node = |line: &&NodeInfo| line.id == node.myself.id;
    let disconnected_peers: Vec<&str> = cluster
        .nodes
        .iter()
        .filter(|peer| peer.others.iter().any(|line| is_this_node(&line) && !line.is_linked))
        .map(|peer| peer.addr.as_str())
        .collect();
    let seen: BTreeSet<String> = cluster
        .nodes
        .iter()
        .flat_map(|peer| peer.others.iter().filter(is_this_node))
        .map(|line| format!("{} with bus port {}", line.addr, line.bus_port))
        .collect();
    let seen: Vec<String> = seen.into_iter().collect();
    if !disconnected_peers.is_empty() {
        problems.push(format!(
            "This node is known as {}, but these peers cannot reach it at that address: {}",
            seen.join(", "),
            disconnected_peers.join(", ")
        ));
    } else if seen.len() > 1 {
        problems.push(format!("Other nodes know this node under different addresses: {}", seen.join(", ")));
    }
    for (word, open) in [("is migrating", &node.myself.migrating), ("is importing", &node.myself.importing)] {
        if !open.is_empty() {
            let slots = ranges(&open.iter().map(|open| open.slot).collect());
            problems
                .push(format!("The node {word} slots {slots}: if the migration was interrupted, run --cluster fix"));
        }
    }
    problems
}

/// Compares the node's users and settings with those of its master, and with its own files.
fn check_profile(
    cluster: &Cluster<'_>,
    node: &Node,
    facts: &Facts,
    all: &[Facts],
    problems: &mut Vec<String>,
    notes: &mut Vec<String>,
) {
    let master = node.myself.master.as_ref().and_then(|id| cluster.find(id));
    let differences = master.map(|at| facts.profile.compare_with_master(&all[at].profile, &cluster.nodes[at].addr));
    for finding in differences.iter().flatten().chain(&facts.profile.unsaved).chain(&facts.replication_users) {
        match finding.is_failure {
            true => problems.push(format!("{}; {}", finding.what, finding.advice)),
            false => notes.push(format!("{}: {}; {}", node.addr, finding.what, finding.advice)),
        }
    }
}

/// Checks that the node has as many databases as any other, since it may receive the keys of any of them.
fn databases_problem(node: &Facts, all: &[Facts]) -> Option<String> {
    let (own, most) = (node.databases()?, all.iter().filter_map(Facts::databases).max()?);
    (own < most).then(|| format!("cluster-databases is {own} on this node, but {most} on another: use the same value"))
}

/// Checks that the node has the same `min-replicas-to-ack` as the others, and that its guarantee holds.
fn guarantee_problem(node: &Facts, all: &[Facts]) -> Option<String> {
    let acks = |facts: &Facts| field(&facts.info, "min_replicas_to_ack").unwrap_or(0);
    let (own, most) = (acks(node), all.iter().map(acks).max()?);
    if own < most {
        return Some(format!("min-replicas-to-ack is {own} on this node, but {most} on another: use the same value"));
    }
    let reason = node.info_field("ack_guarantee_reason")?;
    Some(format!("The guarantee of min-replicas-to-ack does not hold: {reason}"))
}

fn missing_secret_problem(node: &Facts, all: &[Facts]) -> Option<&'static str> {
    let is_required = all.iter().any(|facts| facts.info_field("cluster_bus_secret_required") == Some("1"));
    let is_missing = node.info_field("cluster_bus_secret_used") != Some("1");
    (is_required && is_missing)
        .then_some("This node uses no cluster-secret, but other nodes require it: set it here too")
}

/// Compares the nodes' `cluster-secret`. Open links survive a difference, so it would otherwise show only at a restart.
/// The report contains nothing that is derived from a secret, such as a hash.
fn check_secrets(cluster: &Cluster<'_>, all: &[Facts], problems: &mut Vec<String>, notes: &mut Vec<String>) {
    let (mut groups, mut unknown) = (Vec::<(&str, Vec<&str>)>::new(), Vec::new());
    let uses_secret = |(_, facts): &(&Node, &Facts)| facts.info_field("cluster_bus_secret_used") == Some("1");
    for (node, facts) in cluster.nodes.iter().zip(all).filter(uses_secret) {
        let Some(secrets) = facts.settings.text("cluster-secret") else {
            unknown.push(node.addr.as_str());
            continue;
        };
        match groups.iter_mut().find(|(other, _)| *other == secrets) {
            Some((_, addrs)) => addrs.push(&node.addr),
            None => groups.push((secrets, vec![&node.addr])),
        }
    }
    if !unknown.is_empty() {
        let unknown = unknown.join(", ");
        let list = if all.iter().any(|facts| facts.profile.denies_config) { &mut *problems } else { &mut *notes };
        list.push(format!("cluster-secret was not compared on {unknown}: the doctor needs CONFIG GET"));
    }
    match &groups[..] {
        [(secrets, _)] if secrets.contains(' ') => {
            notes.push("cluster-secret has two values, so a change of the secret is not finished".to_owned());
        }
        [] | [_] => {}
        _ => {
            let groups: Vec<String> = groups.iter().map(|(_, addrs)| format!("({})", addrs.join(", "))).collect();
            problems.push(format!(
                "cluster-secret differs between these groups of nodes: {}. A node that restarts may not rejoin: set \
                 the same secrets in the same order on every node",
                groups.join(", ")
            ));
        }
    }
}

/// Checks the node's `masterauth` against the passwords of all nodes, since it may become the replica of any of them.
fn masterauth_problem(node: &Facts, all: &[Facts]) -> Option<&'static str> {
    let mut passwords =
        all.iter().filter_map(|facts| facts.settings.text("requirepass")).filter(|password| !password.is_empty());
    // If `masterauth` is unset, a Redstart node authenticates to its master with its own `requirepass`.
    let fallback = node.settings.text("requirepass").filter(|_| node.info_field("cluster_failover").is_some());
    let given = node.settings.text("masterauth")?;
    if given.is_empty() {
        let is_needed = passwords.any(|password| Some(password) != fallback);
        return is_needed
            .then_some("masterauth is missing: this node cannot replicate from a master that requires a password");
    }
    // Compare `masterauth` with `requirepass` only if `masteruser` is unset. Other users have their own passwords.
    let differs = node.settings.is("masteruser", "") && passwords.any(|password| password != given);
    differs.then_some("masterauth does not match the requirepass of every node")
}

/// Applies the rules of `min-replicas-to-ack` to the shard of `master`, once without each node and each machine.
fn check_group(
    cluster: &Cluster<'_>,
    all: &[Facts],
    known: &[NodeInfo],
    master: &Node,
    problems: &mut Vec<String>,
    notes: &mut Vec<String>,
) {
    let mut members: Vec<Member<'_>> = Vec::new();
    for (node, facts) in cluster.nodes.iter().zip(all) {
        let is_in_shard = node.myself.master.as_ref().unwrap_or(&node.myself.id) == &master.myself.id;
        if is_in_shard && let Some(report) = facts.info_field("ack_group_report").and_then(|text| text.parse().ok()) {
            members.push(Member { node, report, facts });
        }
    }
    let mut voters = Vec::new();
    for Member { node, report, .. } in &members {
        let priority = (!node.myself.has("nofailover")).then_some(0);
        voters.push(Voter { report, priority, is_master: node.myself.master.is_none() });
    }
    let awaits_election = voters.iter().any(|voter| voter.is_master && !voter.report.is_leading);
    if awaits_election && let (Err(why), Some(advice)) = (choose(&voters), recovery_advice(&members)) {
        return problems.push(format!("{} serves no data (min-replicas-to-ack): {why}. {advice}", master.addr));
    }
    let mut critical = Vec::new();
    for (index, Member { node, .. }) in members.iter().enumerate() {
        match outage_without(&voters, &[index]) {
            Some(Outage::NoMaster(why)) if voters[index].is_master => {
                problems.push(format!("No replica could replace {} (min-replicas-to-ack): {why}", node.addr));
            }
            Some(Outage::NoWrites) => critical.push(node.addr.as_str()),
            // A master that has no term now reports that itself.
            Some(Outage::NoMaster(_)) | None => {}
        }
    }
    if !critical.is_empty() {
        notes.push(format!(
            "The failure of {} would stop the writes of its shard (min-replicas-to-ack): add a replica without \
             cluster-replica-no-failover",
            critical.join(" or ")
        ));
    }
    for machine in placement::machines(known) {
        let is_here = |id: &str| known.iter().any(|line| line.id == id && placement::host(&line.addr) == machine);
        let failed: Vec<usize> = (0..members.len()).filter(|at| is_here(&members[*at].node.myself.id)).collect();
        if failed.len() > 1 && outage_without(&voters, &failed).is_some() {
            let (count, addr) = (failed.len(), &master.addr);
            notes.push(format!(
                "Machine {machine} has {count} nodes of the shard of {addr}: its crash stops that shard's writes \
                 (min-replicas-to-ack). Exchange a replica with one on another machine, with CLUSTER REPLICATE"
            ));
        }
    }
}

/// A node of a shard with `min-replicas-to-ack`.
struct Member<'a> {
    node: &'a Node,
    report: Report,
    facts: &'a Facts,
}

impl Member<'_> {
    fn name(&self) -> String {
        format!("{} ({} keys)", self.node.addr, self.facts.keys())
    }

    fn promotion_command(&self) -> &'static str {
        match self.node.is_master() {
            true => "CONFIG SET min-replicas-to-ack 0 on it, and then set the directive back",
            false => "CLUSTER FAILOVER TAKEOVER on it",
        }
    }

    fn rank(&self) -> DataRank {
        // A replica that has not synced since its start may have been stopped long before its master crashed.
        let has_restarted = self.facts.info_field("master_link_down_since_seconds") == Some("-1");
        let offset = self.report.offset.filter(|_| !has_restarted);
        DataRank::new(&Report { offset, ..self.report.clone() }, self.facts.keys())
    }
}

/// Names each node that may have the newest data, and the command that promotes it.
fn recovery_advice(members: &[Member<'_>]) -> Option<String> {
    if members.iter().any(|member| member.facts.info_field("loading") == Some("1")) {
        return Some("Wait until all nodes have loaded their data.".to_owned());
    }
    let best = members.iter().max_by_key(|member| (member.rank(), member.node.is_master()))?;
    if !best.rank().has_data && members.iter().all(|member| member.report.record.promised.is_none()) {
        return None;
    }
    let mut text = format!(
        "Start the missing nodes, if there are any. Of those that answer, {} probably has the newest data.",
        best.name()
    );
    let may_be_newer =
        |other: &&Member<'_>| other.node.addr != best.node.addr && other.rank().may_be_ahead_of(best.rank());
    let others: Vec<&Member<'_>> = members.iter().filter(may_be_newer).collect();
    if !others.is_empty() {
        text += " That is not certain, so first compare its files and log with those of the nodes named below.";
    }
    text += &format!(" To continue with that data only, run {}.", best.promotion_command());
    for other in others {
        text += &format!(" If {} has later writes, instead run {}.", other.name(), other.promotion_command());
    }
    Some(text)
}

/// Returns a description of whether a failover is possible now, and the cluster-wide problems.
fn check_cluster(
    cluster: &Cluster<'_>,
    facts: &[Facts],
    known: &[NodeInfo],
    notes: &mut Vec<String>,
) -> (String, Vec<String>) {
    let mut problems = Vec::new();
    for master in cluster.nodes.iter().filter(|node| !node.myself.slots.is_empty()) {
        check_group(cluster, facts, known, master, &mut problems, notes);
    }
    let mut failover = match quorum(cluster, facts, known).and_then(|text| require_replicas(cluster).map(|()| text)) {
        Ok(text) if problems.is_empty() => text,
        result => {
            problems.extend(result.err());
            "no failover is possible if a master fails now".to_owned()
        }
    };
    if facts.iter().all(|facts| facts.info_field("ack_guarantee") == Some("1")) {
        failover.push_str(", and the guarantee of min-replicas-to-ack holds");
    }
    let uncovered = cluster.uncovered();
    if !uncovered.is_empty() {
        problems.push(format!("No reachable node owns the slots {}", ranges(&uncovered)));
    }
    problems.extend(blocked_failovers(cluster, facts, known));
    if !cluster.is_consistent() {
        problems.push("The nodes disagree about slot ownership".to_owned());
    }
    check_secrets(cluster, facts, &mut problems, notes);
    // One open node opens the whole bus.
    notes.extend(cluster.nodes.iter().zip(facts).find_map(|(node, facts)| {
        let (what, advice) = bus_secret::open_bus(&Info::parse(facts.info.as_bytes()))?;
        Some(format!("{}: {what}; {advice}", node.addr))
    }));
    let power_cut = facts.iter().find_map(|facts| profile::power_cut_warning(&facts.settings));
    notes.extend(power_cut.map(|(what, advice)| format!("Durable writes: {what}; {advice}")));
    let mut versions = BTreeMap::<String, Vec<&str>>::new();
    for (node, facts) in cluster.nodes.iter().zip(facts) {
        versions.entry(facts.version()).or_default().push(&node.addr);
    }
    if versions.len() > 1 {
        let versions: Vec<String> =
            versions.into_iter().map(|(version, addrs)| format!("{version} ({})", addrs.join(", "))).collect();
        problems.push(format!("Versions differ: {}", versions.join("; ")));
    }
    (failover, problems)
}

/// Returns a problem for each failed master that has a reachable replica, if no node reaches enough voters to elect it.
fn blocked_failovers(cluster: &Cluster<'_>, all: &[Facts], known: &[NodeInfo]) -> Vec<String> {
    let masters = || known.iter().filter(|line| !line.slots.is_empty());
    // A master that only the doctor or only the first node cannot reach has not failed.
    let has_failed = |line: &&NodeInfo| (line.has("fail") || line.has("fail?")) && cluster.find(&line.id).is_none();
    let has_quorum =
        |facts: &Facts| match ["cluster_voters_reachable", "cluster_quorum"].map(|name| field(&facts.state, name)) {
            [Some(reachable), Some(needed)] => reachable >= needed,
            _ => 2 * masters().filter(has_failed).count() < masters().count(),
        };
    if all.iter().any(has_quorum) {
        return Vec::new();
    }
    let blocked = masters().filter(has_failed).filter(|line| cluster.replicas(&line.id) > 0);
    blocked.map(|line| format!("The master {} is down: {}", line.addr, verdicts::NO_QUORUM_REMEDY)).collect()
}

/// Checks that a replica of each master has answered. The nodes notice a hung replica only after the node timeout, and
/// Redis does not report a missing one.
fn require_replicas(cluster: &Cluster<'_>) -> Result<(), String> {
    let masters = cluster.nodes.iter().filter(|node| !node.myself.slots.is_empty());
    let alone: Vec<&str> =
        masters.filter(|node| cluster.replicas(&node.myself.id) == 0).map(|node| node.addr.as_str()).collect();
    match alone.is_empty() {
        true => Ok(()),
        false => Err(format!("These masters have no reachable replica: {}", alone.join(", "))),
    }
}

/// Splits `cluster_failover` into the text about the cluster and the reason why this replica is not promoted.
fn split_failover_text(text: &str) -> (&str, Option<&str>) {
    text.split_once("; no automatic promotion. ").map_or((text, None), |(cluster, replica)| (cluster, Some(replica)))
}

/// Checks whether a failover quorum exists. Uses `cluster_failover_possible` if the servers report it. Otherwise a
/// majority of the masters must remain after one more fails.
fn quorum(cluster: &Cluster<'_>, facts: &[Facts], known: &[NodeInfo]) -> Result<String, String> {
    let failover_possible = |facts: &&Facts| field(&facts.state, "cluster_failover_possible");
    if let Some(facts) = facts.iter().find(|facts| failover_possible(facts) == Some(0)) {
        return Err(facts
            .info_field("cluster_failover")
            .map_or("A node reports that no failover is possible", |text| split_failover_text(text).0)
            .to_owned());
    }
    if facts.iter().all(|facts| failover_possible(&facts) == Some(1)) {
        let count = |name: &str| field(&facts[0].state, name).unwrap_or(0);
        let (reachable, voters) = (count("cluster_voters_reachable"), count("cluster_voters"));
        return Ok(format!(
            "a failover is possible, {reachable} of {voters} voters are reachable, quorum is {}",
            count("cluster_quorum")
        ));
    }
    let masters = known.iter().filter(|line| line.is_master() && !line.slots.is_empty()).count();
    let alive = cluster.nodes.iter().filter(|node| !node.myself.slots.is_empty()).count();
    let needed = masters / 2 + 1;
    match alive > needed {
        true => Ok(format!("a failover is possible, {alive} of {masters} masters are reachable, quorum is {needed}")),
        false => Err(format!(
            "{alive} of {masters} masters are reachable and the quorum is {needed}: if one fails, too few \
             remain to elect a replacement"
        )),
    }
}
