//! `AccessLog`: the ACL LOG of recent denials, newest first.
//!
//! Matching denials within a minute are grouped into one entry with a count. The oldest entries are dropped when the
//! log is full. The caller supplies the time and the client description.
//!
//! Counterpart in C Redis: `ACLLog`, `addACLLogEntry`.

use std::collections::VecDeque;

use redstart_base::millis::Millis;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    Auth,
    Database,
    Command,
    Key,
    Channel,
}

impl Reason {
    pub fn name(self) -> &'static str {
        match self {
            Reason::Auth => "auth",
            Reason::Database => "database",
            Reason::Command => "command",
            Reason::Key => "key",
            Reason::Channel => "channel",
        }
    }
}

/// The context in which the denied command was issued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Context {
    TopLevel,
    Multi,
    Lua,
}

impl Context {
    pub fn name(self) -> &'static str {
        match self {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
            Context::Lua => "lua",
        }
    }
}

/// A denied command or failed authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Denial {
    pub reason: Reason,
    pub context: Context,
    /// Name of the denied database, command, key or channel.
    pub object: Vec<u8>,
    pub username: Vec<u8>,
    /// Description of the client in the format of CLIENT LIST.
    pub client: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub id: u64,
    pub count: u64,
    pub denial: Denial,
    pub created: Millis,
    pub updated: Millis,
}

/// Maximum time since an entry's last update for a matching denial to be grouped into it.
const GROUPING_WINDOW_MS: i64 = 60_000;
/// Number of most recent entries that are searched for a matching denial.
const GROUPING_SCAN_LEN: usize = 10;

#[derive(Default)]
pub struct AccessLog {
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl AccessLog {
    pub fn add(&mut self, denial: Denial, now: Millis, max_len: u64) {
        let is_same = |entry: &Entry| {
            let known = &entry.denial;
            known.reason == denial.reason
                && known.context == denial.context
                && now.since(entry.updated) <= GROUPING_WINDOW_MS
                && known.object == denial.object
                && known.username == denial.username
        };
        if let Some(at) = self.entries.iter().take(GROUPING_SCAN_LEN).position(is_same)
            && let Some(mut entry) = self.entries.remove(at)
        {
            (entry.denial, entry.updated, entry.count) = (denial, now, entry.count + 1);
            return self.entries.push_front(entry);
        }
        self.entries.push_front(Entry { id: self.next_id, count: 1, denial, created: now, updated: now });
        self.next_id += 1;
        self.entries.truncate(usize::try_from(max_len).unwrap_or(usize::MAX));
    }

    pub fn clear(&mut self) {
        self.entries.clear();
    }

    /// Iterates over the entries, newest first.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }
}
