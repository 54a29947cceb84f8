//! The `backup` subcommand, which fetches an RDB snapshot from each master and writes the layout to `nodes.json`.
//!
//! Invariants: all files are first written to the subdirectory `incomplete`. They replace the earlier backup only if
//! they are known to hold the keys of all assigned slots, and of all slots of that backup.
//!
//! Counterpart in C Redis: `clusterManagerCommandBackup`, which writes in place and only warns about missing masters.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::slots::{SLOTS, Slot, SlotSet};
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::{files, fsync};

use super::nodes::{Node, NodeInfo, OpenSlot, ranges};
use super::topology::Cluster;
use super::{consistent_backup, output};
use crate::cli::client::Client;
use crate::cli::options::Protocol;
use crate::cli::{CliError, snapshot};

const STAGING_DIR: &str = "incomplete";
const LAYOUT_FILE: &str = "nodes.json";
const SNAPSHOT_PREFIX: &str = "redis-node-";

impl Cluster<'_> {
    /// Writes an RDB file for each master, and `nodes.json`, to `dir`.
    pub fn back_up(&mut self, dir: &str) -> Result<i32, CliError> {
        let is_healthy = self.check(false)?;
        let staging = Path::new(dir).join(STAGING_DIR);
        let _lock = prepare_directory(Path::new(dir), &staging)?;
        if let Err(error) = self.write_files(Path::new(dir), &staging, is_healthy) {
            if !error.text.is_empty() {
                output::error(error.text);
            }
            // Only an empty directory is removed. The snapshots of the other shards may be the last ones.
            if fs::remove_dir(&staging).is_err() {
                output::line(format!("The files of this attempt are in: {}", staging.display()));
            }
            return Err(CliError::new("[ERR] The backup has failed. The files of an earlier backup are unchanged."));
        }
        self.publish(&staging, Path::new(dir)).map_err(|error| {
            output::fatal(format!("[ERR] Could not move all files out of '{}': {}", staging.display(), reason(&error)))
        })?;
        if !is_healthy {
            output::warn("*** The cluster check found problems, which this backup may contain too.");
        }
        output::success(format!("[OK] Backup created into: {dir}"));
        Ok(0)
    }

    /// Writes all files to `staging`, and fails if they may lack keys.
    fn write_files(&mut self, dir: &Path, staging: &Path, is_healthy: bool) -> Result<(), CliError> {
        let masters: Vec<&Node> = self.nodes.iter().filter(|node| node.is_master()).collect();
        if !self.options.cluster.consistent {
            for node in masters {
                output::step(format!(">>> Node {} -> Saving RDB...", node.addr));
                let earlier = earlier_snapshot(dir, node)?;
                snapshot::fetch(&mut open_snapshot_link(node)?, &snapshot_path(staging, node), earlier.as_deref())?;
            }
        } else if !is_healthy {
            return Err(CliError::new("[ERR] A consistent backup needs a cluster without these problems."));
        } else if names_in(dir)?.iter().any(|name| name.ends_with(".rdb")) {
            // The file of a node that has left the cluster would remain, and the directory would mix two instants.
            let dir = dir.display();
            return Err(CliError::new(format!(
                "Error: The directory '{dir}' already has snapshots. Choose another one."
            )));
        } else {
            consistent_backup::fetch_snapshots(self.options, &masters, staging)?;
        }
        let error_count = if is_healthy { 0 } else { self.error_count };
        let described: Vec<String> = self.nodes.iter().map(|node| node_json(node, error_count)).collect();
        output::step(format!("Saving cluster configuration to: {}", dir.join(LAYOUT_FILE).display()));
        let (path, text) = (staging.join(LAYOUT_FILE), format!("[\n{}\n]", described.join(",\n")));
        let file = FileAccess::like(&dir.join(LAYOUT_FILE)).create_new(&path);
        file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| fsync::all(&file))).map_err(
            |error| CliError::new(format!("Could not save nodes to: {}: {}", path.display(), reason(&error))),
        )?;
        self.require_slot_owners()?;
        self.require_earlier_slots(dir)?;
        if self.options.cluster.consistent { Ok(()) } else { self.require_stable_slots() }
    }

    /// Fails if the node has left its cluster, or the cluster has lost slots that the backup in `dir` has.
    fn require_earlier_slots(&self, dir: &Path) -> Result<(), CliError> {
        let uncovered = self.uncovered();
        if uncovered.len() == SLOTS {
            let addr = &self.nodes[0].addr;
            return Err(CliError::new(format!("[ERR] {addr} knows no master with slots. Name a node of the cluster.")));
        }
        let earlier = match fs::read(dir.join(LAYOUT_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            // A layout that cannot be read may have any slot.
            text => text.ok().and_then(|text| slots_of_layout(&text)).unwrap_or_else(|| Slot::all().collect()),
        };
        if earlier.intersects(&uncovered) {
            return Err(CliError::new(
                "[ERR] No node has some slots of the earlier backup. Restore them, or choose another directory.",
            ));
        }
        Ok(())
    }

    /// Fails if keys may have moved to a master whose snapshot was already taken.
    fn require_stable_slots(&mut self) -> Result<(), CliError> {
        let has_open_slots = |line: &NodeInfo| !line.migrating.is_empty() || !line.importing.is_empty();
        for node in self.nodes.iter_mut().filter(|node| node.is_master()) {
            let before = node.myself.clone();
            node.refresh().map_err(|text| node.fatal_error(&text))?;
            if has_open_slots(&before) || has_open_slots(&node.myself) || before.slots != node.myself.slots {
                return Err(CliError::new(format!(
                    "[ERR] Slots of {} are open or have moved, so keys may be missing. Try again when the resharding \
                     or failover has ended, or after --cluster fix.",
                    node.addr
                )));
            }
        }
        Ok(())
    }

    /// Moves the files into `dir`, and removes the earlier snapshots of this cluster's nodes.
    fn publish(&self, staging: &Path, dir: &Path) -> io::Result<()> {
        let snapshots: Vec<String> = names_in(staging)?.into_iter().filter(|name| is_snapshot(name)).collect();
        snapshots.iter().try_for_each(|name| fs::rename(staging.join(name), dir.join(name)))?;
        files::rename_durable(&staging.join(LAYOUT_FILE), &dir.join(LAYOUT_FILE))?;
        // After a failover or a change of address, a shard's earlier snapshot has another name.
        let lines = || self.nodes[0].others.iter().chain([&self.nodes[0].myself]);
        for name in names_in(dir)?.iter().filter(|name| is_snapshot(name) && !snapshots.contains(name)) {
            if lines().any(|line| name.ends_with(&format!("-{}.rdb", line.id))) {
                fs::remove_file(dir.join(name))?;
            }
        }
        // The user may have added files.
        let _ = fs::remove_dir(staging);
        Ok(())
    }
}

/// Creates both directories, and removes the files of a failed backup. Returns the open directory, which is locked if
/// the file system has locks.
fn prepare_directory(dir: &Path, staging: &Path) -> Result<fs::File, CliError> {
    let prepare = || {
        fs::create_dir_all(dir)?;
        let lock = fs::File::open(dir)?;
        if let Err(fs::TryLockError::WouldBlock) = lock.try_lock() {
            return Err(io::Error::other("Another backup is writing to it"));
        }
        fs::create_dir_all(staging)?;
        for name in names_in(staging)?.iter().filter(|name| name.starts_with(SNAPSHOT_PREFIX) || *name == LAYOUT_FILE) {
            fs::remove_file(staging.join(name))?;
        }
        Ok(lock)
    };
    prepare().map_err(|error| {
        output::fatal(format!("[ERR] Could not create the backup directory '{}': {}", dir.display(), reason(&error)))
    })
}

fn names_in(dir: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Returns the snapshot in `dir` whose permissions the node's next one gets. After a failover, it is that of another node.
fn earlier_snapshot(dir: &Path, node: &Node) -> io::Result<Option<PathBuf>> {
    let own = format!("-{}.rdb", node.myself.id);
    let snapshots = names_in(dir)?.into_iter().filter(|name| is_snapshot(name));
    Ok(snapshots.max_by_key(|name| (name.ends_with(&own), name.clone())).map(|name| dir.join(name)))
}

fn is_snapshot(name: &str) -> bool {
    name.starts_with(SNAPSHOT_PREFIX) && name.ends_with(".rdb")
}

pub fn open_snapshot_link(node: &Node) -> Result<Client, CliError> {
    let mut client = Client::new(node.client.server.clone(), Protocol::ServerDefault);
    client.open().map_err(CliError::new)?;
    Ok(client)
}

pub fn snapshot_path(dir: &Path, node: &Node) -> Vec<u8> {
    let (host, port) = (&node.client.server.host, node.client.server.port);
    let path = dir.join(format!("{SNAPSHOT_PREFIX}{host}-{port}-{}.rdb", node.myself.id));
    path.into_os_string().into_encoded_bytes()
}

/// Returns the slots of all nodes in the text of a `nodes.json`.
fn slots_of_layout(text: &[u8]) -> Option<SlotSet> {
    let layout: serde_json::Value = serde_json::from_slice(text).ok()?;
    let slot = |number: Option<&serde_json::Value>| Slot::new(number?.as_u64()?);
    let mut slots = SlotSet::default();
    for node in layout.as_array()? {
        for range in node.get("slots")?.as_array()? {
            let ends = range.as_array()?;
            slots.insert_range(slot(ends.first())?, slot(ends.last())?);
        }
    }
    Some(slots)
}

/// Formats a node as JSON. Its strings are IDs, addresses and flags, which need no escaping.
fn node_json(node: &Node, error_count: usize) -> String {
    let myself = &node.myself;
    let text = |value: &str| format!("\"{value}\"");
    let mut fields = vec![
        ("name", text(&myself.id)),
        ("host", text(&node.client.server.host)),
        ("port", node.client.server.port.to_string()),
        ("replicate", myself.master.as_deref().map_or("null".to_owned(), text)),
        ("slots", format!("[{}]", ranges(&myself.slots).replace('-', ","))),
        ("slots_count", myself.slots.len().to_string()),
        (
            "flags",
            text(
                &myself.flags.iter().map(String::as_str).filter(|flag| *flag != "myself").collect::<Vec<_>>().join(","),
            ),
        ),
        ("current_epoch", myself.epoch.to_string()),
    ];
    if error_count > 0 {
        fields.push(("cluster_errors", error_count.to_string()));
    }
    for (name, open) in [("migrating", &myself.migrating), ("importing", &myself.importing)] {
        if !open.is_empty() {
            let pair = |OpenSlot { slot, peer }: &OpenSlot| format!("\"{slot}\": \"{peer}\"");
            fields.push((name, format!("{{{}}}", open.iter().map(pair).collect::<Vec<_>>().join(","))));
        }
    }
    let lines: Vec<String> = fields.into_iter().map(|(name, value)| format!("    \"{name}\": {value}")).collect();
    format!("  {{\n{}\n  }}", lines.join(",\n"))
}
