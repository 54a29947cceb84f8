//! The advice for a data file that the server has kept instead of replacing it. The log and the doctors give it.

use std::path::Path;

use crate::config::fix::shell_word;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeptKind {
    Snapshot,
    Aof,
}

impl KeptKind {
    /// Returns the start of the names of the INFO fields, which end with the number of the copy.
    pub fn info_prefix(self) -> &'static str {
        match self {
            KeptKind::Snapshot => "kept_snapshot",
            KeptKind::Aof => "kept_aof",
        }
    }
}

/// Says how to use the copy. `address` holds the options with which redis-cli connects.
pub fn restore_advice(kind: KeptKind, copy: &Path, address: &str) -> String {
    let copy = shell_word(&copy.to_string_lossy());
    let commands = match kind {
        KeptKind::Snapshot => format!("redis-cli {address} --restore-from {copy}"),
        KeptKind::Aof => format!(
            "redis-server --recover {copy} --until end --output kept.rdb && redis-cli {address} --restore-from kept.rdb"
        ),
    };
    format!(
        "delete it if you do not need it. To restore the keys that the server lacks, including those that clients have \
         deleted on purpose, run: {commands}"
    )
}
