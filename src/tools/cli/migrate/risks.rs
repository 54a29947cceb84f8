//! What the target is known to lack. Each such `Risk` prevents the cutover, unless `--accept` names it.
//!
//! Invariants: no check changes a server. A setting that a side hides is only a warning, because managed services deny
//! CONFIG. The exceptions are a target that saves nothing, and a replica that cannot tell its role after a restart.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeSet;
use std::time::Duration;

use super::checks::Plan;
use super::durability::Durability;
use super::method::Method;
use crate::cli::cluster::output;
use crate::cli::definitions::{Class, Definitions};
use crate::cli::deployment::{Deployment, Failure, Node, Pair};
use crate::cli::source_options::Risk;
use crate::printable;
use crate::profile::includes_events;

/// How long a replica of the source may take to answer.
const REPLICA_WAIT: Duration = Duration::from_secs(5);

/// The risks that were found, each with its description and remedy.
#[derive(Default)]
pub struct Risks(BTreeSet<(Risk, String)>);

impl Risks {
    /// Compares the configuration and the definitions of both sides. `knows_aliases` says whether the copy includes the
    /// aliases of indexes.
    pub fn find(pair: &mut Pair<'_>, plan: &Plan, knows_aliases: bool) -> Result<Risks, Failure> {
        let mut risks = Risks::default();
        let sources = Settings::of_masters(&mut pair.source)?;
        for (target, node) in Settings::of_masters(&mut pair.target)?.iter().zip(&mut pair.target.masters) {
            sources.iter().for_each(|source| risks.compare(source, target, &node.name));
            risks.add_replicaof(node, plan)?;
        }
        let definitions = Definitions::union(&Definitions::of_masters(&mut pair.source)?);
        if !knows_aliases && definitions.commands.keys().any(|(class, _)| *class == Class::Index) {
            let text = "The aliases and dictionaries of the search indexes do not move, because only a readable snapshot \
                lists them. Let this program use PSYNC, or be ready to create them after the cutover.";
            risks.add(Risk::Aliases, text.to_owned());
        }
        if plan.method != Method::Replication
            && let Some(error) = definitions.unreadable.get(&Class::Index)
        {
            risks.add(Risk::Indexes, format!(
                "The search indexes do not move, because the source refuses FT._LIST, FT.INFO or FT.SYNDUMP ({error}). \
                 Allow these commands."
            ));
        }
        Ok(risks)
    }

    fn add_replicaof(&mut self, node: &mut Node, plan: &Plan) -> Result<(), Failure> {
        let (info, name) = (node.info("restart")?, &node.name);
        if info.text("restart_role") == "slave" {
            let remedy = match info.text("restart_replicaof_file") {
                "" => "Restart it without the 'replicaof' of its command line or standard input. Then run FLUSHALL \
                       there, so that the next run can copy the data again."
                    .to_owned(),
                file => format!(
                    "Remove the 'replicaof' or 'slaveof' lines from {} there. Do not restart it before the cutover.",
                    printable(file.as_bytes())
                ),
            };
            let text = format!("The next restart of {name} would make it a replica, and discard its writes. {remedy}");
            self.add(Risk::Replicaof, text);
        } else if info.text("restart_role") != "master" && plan.was_target_replica() {
            let text = format!(
                "The next restart of {name} may discard its writes: it was a replica before this run, and cannot tell \
                 its role after a restart. Let it read its configuration files. Or make sure yourself that neither \
                 those files nor its command line have 'replicaof' or 'slaveof', and accept this risk."
            );
            self.add(Risk::Replicaof, text);
        }
        Ok(())
    }

    fn compare(&mut self, source: &Settings, target: &Settings, name: &str) {
        if target.durability.is_known_to_be_below(&source.durability) {
            let (wanted, found) = (source.durability.describe(), target.durability.describe());
            let text = format!(
                "A crash of {name} ({found}) would lose more writes than one of the source. Give it the source's \
                 persistence: {wanted}."
            );
            self.add(Risk::Durability, text);
        } else if target.durability.saves_nothing() && !source.durability.saves_nothing() {
            let text = format!(
                "A restart of {name} would lose all data, and the source does not show whether it saves snapshots. \
                 Give the target 'appendonly yes' or a 'save' point."
            );
            self.add(Risk::Durability, text);
        }
        if let (Some(wanted), Some(found)) = (&source.events, &target.events)
            && !includes_events(found, wanted)
        {
            let wanted = printable(wanted.as_bytes());
            self.add(
                Risk::Events,
                format!(
                    "Subscribers of {name} would miss keyspace events. Set its notify-keyspace-events to '{wanted}'."
                ),
            );
        }
        if let (Some(wanted), Some(found)) = (source.effective_policy(), target.policy.as_deref())
            && wanted != found
            && target.has_memory_limit()
        {
            let (wanted, found) = (printable(wanted.as_bytes()), printable(found.as_bytes()));
            let (behaviour, other_remedy) = match source.maxmemory {
                Some(0) => ("evict keys, whereas the source has no maxmemory", ", or its maxmemory to 0"),
                _ => ("not evict the same keys as the source", ""),
            };
            self.add(
                Risk::EvictionPolicy,
                format!("At its maxmemory, {name} ({found}) would {behaviour}. Set its maxmemory-policy to {wanted}{other_remedy}."),
            );
        }
    }

    /// Adds the replicas of the source that do not answer. The cutover cannot make them reject writes.
    pub fn add_source_replicas(&mut self, source: &mut Deployment<'_>) -> Result<(), Failure> {
        let failures = source.reserve_connections(true, REPLICA_WAIT)?;
        source.release_connections();
        for failure in failures {
            self.add(
                Risk::SourceReplicas,
                format!(
                    "{} That server could become a master after the cutover, and accept writes. Start it, or remove it \
                 from the source.",
                    failure.text()
                ),
            );
        }
        Ok(())
    }

    pub fn add(&mut self, risk: Risk, text: String) {
        self.0.insert((risk, text));
    }

    /// Returns why the cutover must not begin, unless the user has accepted all risks.
    pub fn obstacle(&self, accepted: &[Risk]) -> Option<String> {
        let open = || self.0.iter().filter(|(risk, _)| !accepted.contains(risk));
        let mut names: Vec<&str> = open().map(|(risk, _)| risk.name()).collect();
        names.dedup();
        let lines: String = open().map(|(_, text)| format!("{text}\n")).collect();
        (!names.is_empty())
            .then(|| format!("{lines}To cut over without that change, add: --accept {}", names.join(",")))
    }
}

/// The directives of one master on which an application relies. `None` means that the server does not show one.
struct Settings {
    durability: Durability,
    events: Option<String>,
    policy: Option<String>,
    maxmemory: Option<u64>,
}

impl Settings {
    fn of_masters(side: &mut Deployment<'_>) -> Result<Vec<Settings>, Failure> {
        side.masters.iter_mut().map(Settings::read).collect()
    }

    fn read(node: &mut Node) -> Result<Settings, Failure> {
        let info = node.info("memory")?;
        // From Redis 3.2 on, INFO has the eviction policy, also for a user that may not run CONFIG.
        let policy = Some(info.text("maxmemory_policy").to_owned()).filter(|policy| !policy.is_empty());
        Ok(Settings {
            durability: Durability::read(node)?,
            events: node.config("notify-keyspace-events")?,
            policy: node.config("maxmemory-policy")?.or(policy),
            maxmemory: node.config_number("maxmemory")?.or(info.text("maxmemory").parse().ok()),
        })
    }

    fn has_memory_limit(&self) -> bool {
        self.maxmemory.is_some_and(|bytes| bytes > 0)
    }

    /// A server without a limit evicts nothing, whatever its policy is.
    fn effective_policy(&self) -> Option<&str> {
        if self.maxmemory == Some(0) { Some("noeviction") } else { self.policy.as_deref() }
    }
}

/// Warns about the settings that cannot be compared, and about an eviction policy that has no effect yet.
pub fn name_unchecked_settings(pair: &mut Pair<'_>) -> Result<(), Failure> {
    let (source, target) = (Settings::read(&mut pair.source.masters[0])?, Settings::read(&mut pair.target.masters[0])?);
    for (side, settings) in [("source", &source), ("target", &target)] {
        if settings.events.is_none() {
            output::warn(format!(
                "The {side} refuses CONFIG GET. Check that the target has the source's appendfsync, save and \
                 notify-keyspace-events."
            ));
        }
    }
    if let (Some(wanted), Some(found), false) = (&source.policy, &target.policy, target.has_memory_limit())
        && wanted != found
    {
        let (wanted, found) = (printable(wanted.as_bytes()), printable(found.as_bytes()));
        output::warn(format!(
            "maxmemory-policy is '{wanted}' in the source and '{found}' in the target, which has no maxmemory."
        ));
    }
    Ok(())
}
