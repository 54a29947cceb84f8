//! Loading and saving sentinel.conf, which holds the state that a sentinel needs after a restart.
//!
//! Applies the `sentinel` lines in dependency order. A rewrite preserves the rest of the file.
//!
//! Invariants: the sentinel can start from every file that it writes.
//!
//! Counterpart in C Redis: `loadSentinelConfigFromQueue`, `sentinelFlushConfig`.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Instant;

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::sentinel::{Facts, Sentinel, config_file};
use redstart_os::sys::files;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::config::parse::LoadedConfig;
use redstart_store::config::values::RawDirective;
use redstart_store::config::{Finding, Severity};

use super::{NEEDS_PASSWORD, SentinelNode};
use crate::Server;

/// Builds a sentinel from the `sentinel` lines and returns it with the errors found. `resolve` resolves a hostname.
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

/// Returns true if `line` comes from an included file or the command line, and a config rewrite has copied it into the
/// sentinel's own file (the one with `myid`). Applying both the line and its copy would cause a duplicate error.
fn is_superseded(line: &RawDirective, all: &[RawDirective]) -> bool {
    let is =
        |line: &RawDirective, name: &str| line.words.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let Some(own) = all.iter().find(|it| is(it, "myid")).map(|it| &it.origin.source) else { return false };
    // For each directive, the range of words that must be equal for two lines to be duplicates.
    let subjects = [("monitor", 1..2), ("rename-command", 1..3), ("known-sentinel", 4..5)];
    subjects.into_iter().filter(|(name, _)| line.origin.source != *own && is(line, name)).any(|(name, subject)| {
        let is_copy =
            |it: &RawDirective| is(it, name) && it.words.get(subject.clone()) == line.words.get(subject.clone());
        all.iter().any(|it| it.origin.source == *own && is_copy(it))
    })
}

/// Validates the `sentinel` lines and adds their errors to `loaded.findings`. Whether the configured scripts exist is
/// checked later, because their paths are relative to `dir`.
pub fn validate(loaded: &mut LoadedConfig) {
    let facts = Facts { now: Millis(0), wall: Millis(0), is_executable: |_| true };
    let unresolved = |_: &str| Ipv4Addr::UNSPECIFIED.into();
    let (core, findings) = read(&loaded.config.sentinel, &facts, &mut Rng::new(1), unresolved);
    loaded.findings.extend(findings);
    if !core.settings.discovery && loaded.config.requirepass.is_empty() {
        let is_cause =
            |line: &&RawDirective| line.words.first().is_some_and(|it| it.eq_ignore_ascii_case(b"discovery"));
        let line = loaded.config.sentinel.iter().rfind(is_cause);
        loaded.findings.extend(line.map(|line| Finding::new(Severity::Error, &line.origin, NEEDS_PASSWORD)));
    }
}

/// With fewer free bytes than this, a write of sentinel.conf may fail.
const LOW_SPACE_BYTES: u64 = 64 << 10;
const SPACE_CHECK_US: u64 = 1_000_000;
/// The interval between two trial writes of sentinel.conf while the disk is nearly full.
const TRIAL_WRITE_US: u64 = 60_000_000;

impl SentinelNode {
    /// Returns true if sentinel.conf should be written now to find out whether that still works. Otherwise a sentinel
    /// with `lease yes` would learn only in an election that it cannot vote.
    pub(super) fn suspects_full_disk(&mut self, path: &Path, now_us: u64) -> bool {
        if now_us < self.next_space_check_us || !self.core.needs_saved_votes() {
            return false;
        }
        let is_low = files::available_bytes(path).is_some_and(|bytes| bytes < LOW_SPACE_BYTES);
        self.next_space_check_us = now_us + if is_low { TRIAL_WRITE_US } else { SPACE_CHECK_US };
        is_low
    }
}

impl Server {
    /// Writes sentinel.conf and returns true on success. A failed write is retried at each tick.
    pub(super) fn save_sentinel(&mut self) -> bool {
        let _exempt = fsync::allow(Exemption::SentinelFile);
        let path = self.identity.config_file.as_path();
        let started = Instant::now();
        let written = self.replace_config(path, false);
        let duration_ms = started.elapsed().as_millis() as i64;
        let Some(node) = &mut self.sentinel else { return true };
        let was_unsaved = node.core.is_unsaved();
        node.core.on_saved(written.is_ok(), duration_ms);
        for receiver in node.vote_receivers.drain(..).filter(|_| !node.core.may_vote()) {
            // The reply is already in the output buffer, so only closing the connection withholds the vote.
            if let Some(client) = self.clients.find_any(receiver) {
                client.stream.shutdown();
                self.clients.close_asap(receiver.index);
            }
        }
        match &written {
            Ok(()) => log::info!("Sentinel new configuration saved on disk"),
            Err(error) if !was_unsaved => log::warn!(
                "WARNING: Sentinel cannot save its configuration file: {}. {}",
                reason(error),
                match node.core.needs_saved_votes() {
                    true =>
                        "This sentinel does not vote, and grants no lease to a new master, until the file can be written.",
                    false => "This sentinel keeps running and will retry the write.",
                }
            ),
            // An earlier write failed too and was logged, so do not log again.
            Err(_) => {}
        }
        written.is_ok()
    }
}

#[cfg(test)]
mod tests;
