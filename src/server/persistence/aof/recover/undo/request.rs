//! `Request`: what the user has selected, and what redis-cli has learned from the server.

use std::path::PathBuf;

use redstart_base::glob::{self, Case};

use super::super::Point;
use super::mistake::FLUSHES;
use super::{AofEnd, Source};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// A list of the likely mistakes, at least those since the Unix time `since`. It also has each second from then up to
    /// `until` in which there are selected writes.
    List {
        since: i64,
        until: i64,
    },
    /// A list of the flushes, at least the last one.
    ListLastFlush,
    /// Unix times. The second `until` is not included.
    Period {
        from: i64,
        until: i64,
    },
    Flushes {
        first: Point,
        last: Point,
    },
    Sync(usize),
    PresyncCopy,
    Attempt(i64),
}

pub struct Request {
    pub subject: Subject,
    pub filter: Filter,
    /// Its size is 0 if the server has no history.
    pub end: AofEnd,
    pub source: Source,
    pub presync_copy: Option<PathBuf>,
    pub presync_time: i64,
    /// The number of this attempt, which all shards share.
    pub attempt: i64,
    /// The Unix time since which the node has been a master without interruption, if that is known.
    pub master_since: Option<i64>,
    /// True if redis-cli can read another node instead of one whose times may be late.
    pub refuses_gaps: bool,
}

/// The values of `--command` and `--pattern`. A missing option selects everything.
#[derive(Clone)]
pub struct Filter {
    pub commands: Vec<&'static str>,
    pub pattern: Option<Vec<u8>>,
}

impl Filter {
    pub(super) fn has_command(&self, name: &str) -> bool {
        let container = name.split_once('|').map_or(name, |(container, _)| container);
        self.commands.is_empty() || self.commands.contains(&name) || self.commands.contains(&container)
    }

    pub(super) fn has_only_flushes(&self) -> bool {
        !self.commands.is_empty() && self.commands.iter().all(|name| FLUSHES.contains(name))
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        matches(self.pattern.as_deref(), key)
    }
}

pub(super) fn matches(pattern: Option<&[u8]>, key: &[u8]) -> bool {
    pattern.is_none_or(|pattern| pattern == b"*" || glob::matches(pattern, key, Case::Sensitive))
}
