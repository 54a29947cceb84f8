//! sentinel.conf: what a sentinel must know after a restart.
//!
//! *Duty:* read the `sentinel` lines in the order in which they make sense, and write the file anew, everything else in it
//! as it was. *Does not know:* what the lines say. *Invariant:* the sentinel can start from every file that it
//! writes. *Counterpart in C Redis:* `loadSentinelConfigFromQueue`, `sentinelFlushConfig`.

use std::net::{IpAddr, Ipv4Addr};

use crate::base::errors::reason;
use crate::base::ids::RunId;
use crate::base::millis::Millis;
use crate::base::rng::Rng;
use crate::config::parse::LoadedConfig;
use crate::config::values::RawDirective;
use crate::config::{Finding, Severity};
use crate::sentinel::{Facts, Sentinel, config_file};
use crate::server::Server;

/// What the lines make of a sentinel, and what is wrong with them. `locate` says where a host is.
pub(super) fn read(
    lines: &[RawDirective],
    facts: &Facts,
    rng: &mut Rng,
    mut resolve: impl FnMut(&str) -> IpAddr,
) -> (Sentinel, Vec<Finding>) {
    let mut core = Sentinel::new(RunId::random(rng), rng.next_u64());
    let mut findings = Vec::new();
    let mut ordered: Vec<&RawDirective> = lines.iter().filter(|line| !is_superseded(line, lines)).collect();
    ordered.sort_by_key(|line| config_file::load_phase(&line.words));
    for line in ordered {
        let host = config_file::host(&line.words).and_then(|host| std::str::from_utf8(host).ok());
        if let Some(host) = host.filter(|host| core.settings.resolve_hostnames && host.parse::<IpAddr>().is_err()) {
            core.set_address(host, resolve(host));
        }
        if let Err(why) = core.read_line(facts, &line.words) {
            findings.push(Finding::new(Severity::Error, &line.origin, why));
        }
    }
    findings.sort_by_key(|finding| finding.line);
    (core, findings)
}

/// Returns true for a line of an included file or the command line that a rewrite has copied into the sentinel's own
/// file, which is the one with `myid`. Reading both would fail as a duplicate.
fn is_superseded(line: &RawDirective, all: &[RawDirective]) -> bool {
    let is =
        |line: &RawDirective, name: &str| line.words.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let Some(own) = all.iter().find(|it| is(it, "myid")).map(|it| &it.origin.source) else { return false };
    // The words that identify the subject of a line.
    let subjects = [("monitor", 1..2), ("rename-command", 1..3), ("known-sentinel", 4..5)];
    subjects.into_iter().filter(|(name, _)| line.origin.source != *own && is(line, name)).any(|(name, subject)| {
        let is_copy =
            |it: &RawDirective| is(it, name) && it.words.get(subject.clone()) == line.words.get(subject.clone());
        all.iter().any(|it| it.origin.source == *own && is_copy(it))
    })
}

/// Judges the `sentinel` lines with everything else that is wrong with a configuration. Whether there are the programs
/// that they name is seen later, from the folder that `dir` says.
pub fn validate(loaded: &mut LoadedConfig) {
    let facts = Facts { now: Millis(0), wall: Millis(0), is_executable: |_| true };
    let unresolved = |_: &str| Ipv4Addr::UNSPECIFIED.into();
    let (_, findings) = read(&loaded.config.sentinel, &facts, &mut Rng::new(1), unresolved);
    loaded.findings.extend(findings);
}

impl Server {
    /// Writes sentinel.conf. If that fails with `must`, a sentinel that grants leases stops until it succeeds, because it
    /// could vote twice in an epoch after a restart. Any other sentinel continues, as in Redis.
    pub(super) fn save_sentinel(&mut self, required: bool) -> bool {
        let path = self.identity.config_file.as_path();
        let written = self.replace_config(path, false);
        let Some(node) = &mut self.sentinel else { return true };
        let was_unsaved = std::mem::replace(&mut node.is_unsaved, written.is_err());
        node.waits_for_disk = written.is_err() && (required || node.waits_for_disk) && node.core.grants_leases();
        match &written {
            Ok(()) => log::info!("Sentinel new configuration saved on disk"),
            Err(error) if !was_unsaved => log::warn!(
                "WARNING: Sentinel was not able to save the new configuration on disk!!!: {}. {}",
                reason(error),
                match node.core.grants_leases() {
                    true => "It stops voting and granting leases until the file can be written.",
                    false => "It continues and retries.",
                }
            ),
            // That was said, and nothing has changed.
            Err(_) => {}
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests;
