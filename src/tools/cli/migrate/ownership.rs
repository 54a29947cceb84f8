//! Decides whether the target's data is an earlier copy of the same source, which a migration may replace.
//!
//! A copy carries a marker: a function library that names the source, and records how many changes clients have made on
//! this master. A migration writes keys only with RESTORE-ASKING and REPLAY, which the server does not count. For
//! releases without that counter, the marker also records how often each other write command has run.
//!
//! Invariants: in doubt, such as after a restart of the target, the data counts as another client's.
//!
//! Counterpart in C Redis: none.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use redstart_server::commands::specs;
use redstart_store::spec::Flags;
use twox_hash::XxHash3_64;

use crate::cli::definitions::{Definitions, MARKER_LIBRARY};
use crate::cli::deployment::{Deployment, Failure, Info, Node, Pair, text_of};
use crate::cli::escape::Charset;

const CLIENT_NAME_PREFIX: &str = "redis-cli-migration-";

/// Returns a hash of the server's run ID and of the number of calls of each write command, except those that a
/// migration sends to the target. `info` must have the sections `server` and `commandstats`.
pub fn write_digest(info: &Info) -> String {
    let is_write = |name: &str| specs::all().any(|spec| spec.name == name && spec.flags.has(Flags::WRITE));
    let mut text = info.text("run_id").to_owned();
    for (name, calls) in info.counts("cmdstat_") {
        let name = name.to_ascii_lowercase();
        if calls > 0 && is_write(&name) && !specs::is_sent_by_migration(&name) {
            text += &format!(" {name} {calls}");
        }
    }
    format!("{:016x}", XxHash3_64::oneshot(text.as_bytes()))
}

/// Returns the number of changes that ordinary clients have made on this server. Redis does not show it.
pub fn client_changes(info: &Info) -> Option<u64> {
    info.text("total_client_changes").parse().ok()
}

/// Returns the marker's line for `client_changes`. It has the replication ID because the counter omits the changes
/// that the server receives as a replica.
fn changes_line(info: &Info) -> Option<String> {
    Some(format!("-- changes {} {} {}\n", info.text("run_id"), info.replication_id(), client_changes(info)?))
}

/// Returns true if another client has written to a master between two readings of its INFO, or if that is unknown.
pub fn has_other_writes(before: &Info, now: &Info) -> bool {
    client_changes(before).is_none_or(|changes| client_changes(now) != Some(changes))
}

/// Returns the IDs by which a master is recognized. A failover or a restart changes the run ID, and the first replica
/// changes the replication ID.
fn identities(info: &Info) -> impl Iterator<Item = &str> {
    let ids = ["run_id", "master_replid", "master_replid2"].into_iter().map(|name| info.text(name));
    ids.filter(|id| id.bytes().any(|digit| digit != b'0'))
}

/// Returns the code of the marker for a master of the target, whose INFO is `target`.
pub fn marker(sources: &[Info], target: &Info) -> String {
    let ids = sources.iter().flat_map(identities).collect::<Vec<_>>().join(" ");
    format!(
        "#!lua name={MARKER_LIBRARY}\n\
         -- redis-cli --migrate-from marks an unfinished copy with this library, and removes it at the cutover.\n\
         -- source {ids}\n\
         -- writes {}\n\
         {}\
         redis.register_function('{MARKER_LIBRARY}', function() return 1 end)\n",
        write_digest(target),
        changes_line(target).unwrap_or_default()
    )
}

fn read_marker(node: &mut Node) -> Result<Option<String>, Failure> {
    let reply = node.call(&[b"FUNCTION", b"LIST", b"LIBRARYNAME", MARKER_LIBRARY.as_bytes(), b"WITHCODE"])?;
    Ok(reply.elements().first().and_then(|library| library.field("library_code")).map(text_of))
}

pub fn remove_markers(target: &mut Deployment<'_>) -> Result<(), Failure> {
    let mut masters = target.masters.iter_mut();
    masters.try_for_each(|node| node.call(&[b"FUNCTION", b"DELETE", MARKER_LIBRARY.as_bytes()]).map(drop))
}

fn names_sources(marker: &str, sources: &[Info]) -> bool {
    sources.iter().all(|source| identities(source).any(|id| marker.contains(id)))
}

/// Returns true if the target has markers, and all of them name `sources`. A master that was just added has none.
pub fn is_marked_for(target: &mut Deployment<'_>, sources: &[Info]) -> Result<bool, Failure> {
    let mut markers = Vec::new();
    for node in &mut target.masters {
        markers.extend(read_marker(node)?);
    }
    Ok(!markers.is_empty() && markers.iter().all(|marker| names_sources(marker, sources)))
}

/// Returns the reason why the keys of a master of the target may be other data than a copy of `sources`.
fn find_doubt(marker: Option<&str>, info: &Info, sources: &[Info]) -> Option<&'static str> {
    let Some(marker) = marker else { return Some("is not empty") };
    // CONFIG RESETSTAT removes the counts, including that of the command that loaded the marker.
    let has_counts = info.counts("cmdstat_function|load").any(|(_, calls)| calls > 0);
    let has_same_calls = has_counts && marker.contains(&write_digest(info));
    let has_same_changes = changes_line(info).is_some_and(|line| marker.contains(&line));
    if !names_sources(marker, sources) {
        Some("holds a copy of another source, or the source has restarted since the copy")
    } else if !has_same_calls && !has_same_changes {
        Some("holds an earlier copy, but has failed over or restarted since, or another client has written to it")
    } else {
        None
    }
}

/// Fails unless each master of the target is empty or holds only a copy of `sources`.
pub fn check_keys(target: &mut Deployment<'_>, sources: &[Info]) -> Result<(), Failure> {
    for node in &mut target.masters {
        let (marker, info) = (read_marker(node)?, node.info("all")?);
        let keys: u64 = info.databases().map(|(_, keys)| keys).sum();
        if let Some(doubt) = find_doubt(marker.as_deref(), &info, sources).filter(|_| keys > 0) {
            return Err(Failure::Fatal(format!(
                "Refusing to overwrite {}, which {doubt}. If you do not need its {keys} keys, run FLUSHALL there.",
                node.name
            )));
        }
    }
    Ok(())
}

/// Fails if the target has a library or index that is not a copy of the source's.
pub fn check_definitions(pair: &mut Pair<'_>) -> Result<(), Failure> {
    let source = Definitions::union(&Definitions::of_masters(&mut pair.source)?);
    for node in &mut pair.target.masters {
        // The source may have changed a definition since an earlier run copied it.
        let is_marked = read_marker(node)?.is_some();
        for (id, commands) in Definitions::read(node)?.commands {
            if !source.commands.get(&id).is_some_and(|original| is_marked || *original == commands) {
                let (class, name) = (id.0.name(), Charset::Ascii.quoted(&id.1));
                return Err(Failure::Fatal(format!(
                    "Refusing to overwrite {}, whose {class} {name} is not the source's. Delete it if you do not \
                     need it.",
                    node.name
                )));
            }
        }
    }
    Ok(())
}

/// Fails if another migration is connected to the target. Of two that start together, at least one sees the other.
pub fn check_exclusive(target: &mut Deployment<'_>) -> Result<(), Failure> {
    // The connections of this program's previous attempt may not be closed yet. They have the same name.
    static OWN_NAME: LazyLock<String> =
        LazyLock::new(|| format!("{CLIENT_NAME_PREFIX}{:016x}", RandomState::new().hash_one(std::process::id())));
    for node in &mut target.masters {
        node.call(&[b"CLIENT", b"SETNAME", OWN_NAME.as_bytes()])?;
        let clients = node.call(&[b"CLIENT", b"LIST"])?;
        let is_other = |name: &str| name.starts_with(CLIENT_NAME_PREFIX) && name != *OWN_NAME;
        if text_of(&clients).split(' ').filter_map(|field| field.strip_prefix("name=")).any(is_other) {
            return Err(Failure::Fatal(format!("Another migration is connected to {}.", node.name)));
        }
    }
    Ok(())
}
