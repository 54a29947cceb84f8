//! What is wrong with a cluster, and would it survive the loss of a master?
//!
//! *Duty:* a verdict on each node, and one on the whole. *Does not know:* how any of it is mended; nothing is changed.
//! *Invariant:* a node that says nothing costs seconds, not the verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::all::Cluster;
use super::nodes::{Line, Node, ranges};
use super::{reshard, voice};
use crate::tools::cli::Stop;
use crate::tools::cli::keys::field;
use crate::tools::cli::options::Options;

const PATIENCE: Duration = Duration::from_secs(3);

/// What a node tells of itself.
#[derive(Default)]
struct Facts {
    info: String,
    state: String,
    /// `None`: whoever asks may not know.
    password: Option<String>,
    master_password: Option<String>,
    master_user: Option<String>,
}

impl Facts {
    fn ask(node: &mut Node) -> Result<Facts, String> {
        let mut setting = |name: &str| {
            let reply = node.ask(&["CONFIG", "GET", name]).ok()?;
            Some(String::from_utf8_lossy(reply.parts().get(1)?.text()?).into_owned())
        };
        let [password, master_password, master_user] = ["requirepass", "masterauth", "masteruser"].map(&mut setting);
        let info = ["server", "replication", "cluster"].map(|section| node.text(&["INFO", section]));
        let info = info.into_iter().collect::<Result<String, String>>()?;
        Ok(Facts { info, state: node.text(&["CLUSTER", "INFO"])?, password, master_password, master_user })
    }

    fn word(&self, name: &str) -> Option<&str> {
        let lines = self.info.lines().chain(self.state.lines());
        lines.filter_map(|line| line.split_once(':')).find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    fn version(&self) -> String {
        match self.word("redstart_version") {
            Some(version) => format!("Redstart {version}"),
            None => format!("Redis {}", self.word("redis_version").unwrap_or("of unknown version")),
        }
    }
}

/// Prints all verdicts. The exit code is 1 if something is wrong.
pub fn run(options: &Options, place: &str) -> Result<i32, Stop> {
    let mut first = Node::open_within(options, place, PATIENCE)?;
    // What it does not know itself, it has from its peers.
    first.own.place.clone_from(&first.place);
    let known = [vec![first.own.clone()], first.others.clone()].concat();
    let (mut nodes, mut silent) = (vec![first], Vec::new());
    for line in &known[1..] {
        match Node::open_within(options, &line.place, PATIENCE) {
            Ok(node) => nodes.push(node),
            Err(Stop { text }) => silent.push((line, text)),
        }
    }
    let mut facts = Vec::new();
    for node in &mut nodes {
        facts.push(Facts::ask(node).map_err(|text| node.refusal(&text))?);
    }
    let cluster = Cluster::of(options, nodes);
    let mut faults = 0;
    for (node, own) in cluster.nodes.iter().zip(&facts) {
        faults += verdict(&heading(&cluster, node, own), &faults_of(&cluster, node, own, &facts));
    }
    for (line, reason) in silent {
        let reason = if reason.is_empty() { "It does not answer as a node of a cluster".to_owned() } else { reason };
        let role = if line.has("slave") { "replica" } else { "master" };
        faults += verdict(&format!("{} {role}", line.place), &[reason]);
    }
    let (failover, faults_of_all) = judge(&cluster, &facts, &known);
    faults += verdict(&format!("cluster: {failover}"), &faults_of_all);
    Ok(i32::from(faults > 0))
}

/// Returns how many faults there are.
fn verdict(about: &str, faults: &[String]) -> usize {
    if faults.is_empty() {
        voice::good(format!("[OK] {about}"));
    } else {
        voice::bad(format!("[ERR] {about}"));
        faults.iter().for_each(|fault| voice::line(format!("      {fault}")));
    }
    faults.len()
}

fn heading(cluster: &Cluster<'_>, node: &Node, facts: &Facts) -> String {
    let version = facts.version();
    match &node.own.master {
        Some(master) => {
            let master = cluster.find(master).map_or(master.as_str(), |at| &cluster.nodes[at].place);
            format!("{} replica of {master}, {version}", node.place)
        }
        None => {
            let (slots, replicas) = (node.own.slots.len(), cluster.replicas(&node.own.id));
            format!("{} master, {slots} slots, {replicas} replicas, {version}", node.place)
        }
    }
}

fn faults_of(cluster: &Cluster<'_>, node: &Node, own: &Facts, all: &[Facts]) -> Vec<String> {
    let mut faults = Vec::new();
    if own.word("cluster_state") != Some("ok") {
        let reason = own.word("cluster_fault").map_or(String::new(), |reason| format!(": {reason}"));
        faults.push(format!("It says that the cluster is down{reason}"));
    }
    if !node.own.slots.is_empty() && cluster.replicas(&node.own.id) == 0 {
        faults.push("It has no replica that answers: nobody takes its place when it fails".to_owned());
    }
    if let Some(status) = own.word("master_link_status").filter(|status| *status != "up") {
        let reason = match own.word("master_link_error") {
            Some(reason) => format!(": {reason}"),
            None if own.word("master_link_down_since_seconds") == Some("-1") => {
                " and has not been up yet: ask again in a moment, and see its log if that lasts".to_owned()
            }
            None => String::new(),
        };
        faults.push(format!("Its link to its master is {status}{reason}"));
    }
    // Any node may become the replica of any other.
    let mut passwords = all.iter().filter_map(|facts| facts.password.as_ref()).filter(|password| !password.is_empty());
    // Without masterauth a Redstart node tries its own password.
    let fallback = own.password.as_ref().filter(|_| own.word("cluster_failover").is_some());
    match &own.master_password {
        Some(given) if given.is_empty() && passwords.clone().any(|password| Some(password) != fallback) => {
            faults.push("masterauth is missing: it gets no data from a master that wants a password".to_owned());
        }
        // Another user has another password.
        Some(given)
            if !given.is_empty() && own.master_user.as_deref() == Some("") && passwords.any(|one| one != given) =>
        {
            faults.push("masterauth is not the password of all other nodes".to_owned());
        }
        _ => {}
    }
    let sees = |line: &&Line| line.id == node.own.id;
    let lost: Vec<&str> = cluster
        .nodes
        .iter()
        .filter(|peer| peer.others.iter().any(|line| sees(&line) && !line.is_linked))
        .map(|peer| peer.place.as_str())
        .collect();
    let seen: BTreeSet<String> = cluster
        .nodes
        .iter()
        .flat_map(|peer| peer.others.iter().filter(sees))
        .map(|line| format!("{} with bus port {}", line.place, line.bus))
        .collect();
    let seen: Vec<String> = seen.into_iter().collect();
    if !lost.is_empty() {
        faults.push(format!(
            "Its peers look for it at {} and do not reach it there: {}",
            seen.join(", "),
            lost.join(", ")
        ));
    } else if seen.len() > 1 {
        faults.push(format!("Its peers know different addresses of it: {}", seen.join(", ")));
    }
    for (word, open) in [("gives away", &node.own.migrating), ("takes over", &node.own.importing)] {
        if !open.is_empty() {
            let slots = ranges(&open.iter().map(|open| open.slot).collect());
            faults.push(format!("It {word} {slots}, and --cluster fix goes on with what has stopped"));
        }
    }
    faults
}

/// Whether a failover would happen now, and the faults of the whole.
fn judge(cluster: &Cluster<'_>, facts: &[Facts], known: &[Line]) -> (String, Vec<String>) {
    let mut faults = Vec::new();
    let failover = match quorum(cluster, facts, known) {
        Ok(text) => text,
        Err(text) => {
            faults.push(text);
            "if a master fails now, nobody takes its place".to_owned()
        }
    };
    let uncovered = cluster.uncovered();
    if !uncovered.is_empty() {
        faults.push(format!("No node that answers has the slots {}", ranges(&uncovered)));
    }
    if !cluster.agrees() {
        faults.push("The nodes do not agree who has which slots".to_owned());
    }
    let owners = cluster.nodes.iter().map(|node| node.own.slots.len()).filter(|slots| *slots > 0);
    let owners: Vec<(usize, f32)> = owners.map(|slots| (slots, 1.0)).collect();
    if uncovered.is_empty() && reshard::balance(&owners, cluster.options.cluster.threshold).is_some() {
        let sizes = owners.iter().map(|(slots, _)| slots);
        let (least, most) = (sizes.clone().min().unwrap_or(&0), sizes.max().unwrap_or(&0));
        faults.push(format!("Slots are uneven, from {least} to {most} a master: --cluster rebalance spreads them"));
    }
    let mut versions = BTreeMap::<String, Vec<&str>>::new();
    for (node, facts) in cluster.nodes.iter().zip(facts) {
        versions.entry(facts.version()).or_default().push(&node.place);
    }
    if versions.len() > 1 {
        let versions: Vec<String> =
            versions.into_iter().map(|(version, places)| format!("{version} ({})", places.join(", "))).collect();
        faults.push(format!("Versions differ: {}", versions.join("; ")));
    }
    (failover, faults)
}

/// Servers that know say it themselves. Elsewhere a majority of the masters has to be left when one more of them fails.
fn quorum(cluster: &Cluster<'_>, facts: &[Facts], known: &[Line]) -> Result<String, String> {
    let says = |facts: &&Facts| field(&facts.state, "cluster_failover_possible");
    if let Some(facts) = facts.iter().find(|facts| says(facts) == Some(0)) {
        return Err(facts.word("cluster_failover").unwrap_or("A node says that no failover is possible").to_owned());
    }
    if facts.iter().all(|facts| says(&facts) == Some(1)) {
        let count = |name: &str| field(&facts[0].state, name).unwrap_or(0);
        let (reachable, voters) = (count("cluster_voters_reachable"), count("cluster_voters"));
        return Ok(format!(
            "a failover is possible, {reachable} of {voters} voters answer, {} decide",
            count("cluster_quorum")
        ));
    }
    let masters = known.iter().filter(|line| line.is_master() && !line.slots.is_empty()).count();
    let alive = cluster.nodes.iter().filter(|node| !node.own.slots.is_empty()).count();
    let needed = masters / 2 + 1;
    match alive > needed {
        true => Ok(format!("a failover is possible, {alive} of {masters} masters answer, {needed} decide")),
        false => Err(format!(
            "{alive} of {masters} masters answer and {needed} must agree: when one fails, too few are left to replace it"
        )),
    }
}
