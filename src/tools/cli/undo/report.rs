//! `Report`: what the user learns about the keys of one or more shards, before and after the repair.

use std::collections::{BTreeMap, BTreeSet};

use crate::cli::cluster::output;
use crate::cli::options::Options;

const EXAMPLES: usize = 3;
const MAX_LISTED_KEYS: usize = 100;

/// A number of keys, with the databases and names of the first ones.
#[derive(Default)]
pub struct Keys {
    pub count: u64,
    first: Vec<(u64, Vec<u8>)>,
}

impl Keys {
    pub fn add(&mut self, db: u64, name: &[u8]) {
        self.add_many(db, 1, &[name]);
    }

    pub fn add_many(&mut self, db: u64, count: u64, examples: &[&[u8]]) {
        self.count += count;
        if self.first.len() < MAX_LISTED_KEYS {
            self.first.extend(examples.iter().map(|name| (db, name.to_vec())));
        }
    }

    fn extend(&mut self, other: &Keys) {
        self.count += other.count;
        self.first.extend_from_slice(&other.first);
    }

    /// Returns the number of the keys, and at most `limit` names.
    fn describe(&self, options: &Options, limit: usize) -> String {
        let quote = |(db, name): &(u64, Vec<u8>)| match db {
            0 => options.style.charset.quoted(name),
            _ => format!("db {db} {}", options.style.charset.quoted(name)),
        };
        let mut names: Vec<String> = self.first.iter().take(limit).map(quote).collect();
        if self.count > names.len() as u64 {
            names.push("...".to_owned());
        }
        if self.count == 0 { "0".to_owned() } else { format!("{} ({})", self.count, names.join(", ")) }
    }
}

#[derive(Default)]
pub struct Report {
    pub returning: Keys,
    pub changing: Keys,
    pub going: Keys,
    /// The keys that a client has created while the mistake made them missing.
    pub recreated: Keys,
    /// The affected keys that a client has deleted since.
    pub deleted: Keys,
    /// The keys that cannot be repaired, by the reason.
    pub kept: BTreeMap<String, Keys>,
    /// The keys that are partly wrong even after their repair, by the reason.
    pub inexact: BTreeMap<String, Keys>,
    /// The classes and names of the missing search indexes and other definitions.
    pub definitions: BTreeSet<String>,
}

impl Report {
    /// Adds the report of another shard.
    pub fn extend(&mut self, other: &Report) {
        self.returning.extend(&other.returning);
        self.changing.extend(&other.changing);
        self.going.extend(&other.going);
        self.recreated.extend(&other.recreated);
        self.deleted.extend(&other.deleted);
        other.kept.iter().for_each(|(reason, keys)| self.kept.entry(reason.clone()).or_default().extend(keys));
        other.inexact.iter().for_each(|(reason, keys)| self.inexact.entry(reason.clone()).or_default().extend(keys));
    }

    /// Returns the keys that a repair writes.
    pub fn differing(&self) -> Keys {
        let mut keys = Keys::default();
        [&self.returning, &self.changing, &self.going].into_iter().for_each(|part| keys.extend(part));
        keys
    }

    pub fn has_changes(&self) -> bool {
        self.differing().count > 0 || !self.definitions.is_empty()
    }

    /// Returns the part of the report that a repair does not change.
    pub fn only_remaining(self) -> Report {
        Report { kept: self.kept, inexact: self.inexact, ..Report::default() }
    }

    pub fn print_preview(&self, options: &Options) {
        let describe = |keys: &Keys| keys.describe(options, EXAMPLES);
        output::line(format!("  Keys that return: {}", describe(&self.returning)));
        output::line(format!("  Keys that change: {}", describe(&self.changing)));
        output::line(format!("  Keys that go:     {}", describe(&self.going)));
        self.definitions.iter().for_each(|definition| output::line(format!("  The {definition} returns.")));
        if self.deleted.count > 0 {
            output::line(format!("  Deleted later, so their old values do not return: {}", describe(&self.deleted)));
        }
        for (reason, keys) in &self.kept {
            output::warn(format!("  Cannot be repaired, because {reason}: {}", describe(keys)));
        }
        for (reason, keys) in &self.inexact {
            output::warn(format!("  Cannot be fully repaired, because {reason}: {}", describe(keys)));
        }
        if self.recreated.count > 0 {
            output::warn(format!("  Created again while missing: {}", describe(&self.recreated)));
            output::warn("    If their IDs were reused, the new writes overwrite the old contents.");
        }
        if !self.has_changes() && self.kept.is_empty() && self.inexact.is_empty() {
            output::line("There is nothing to undo: each key would be the same without the selected writes.");
        } else {
            output::line(
                "The undo cannot know what clients did, or did not do, because of wrong or missing data.\n\
                 For example, a lock returns if its owner has found it missing.",
            );
        }
    }

    /// Returns the lines that list the keys which are still wrong after the repair.
    pub fn problems(&self, options: &Options) -> Vec<String> {
        let list = |keys: &Keys| keys.describe(options, MAX_LISTED_KEYS);
        let mut lines = Vec::new();
        for (state, reasons) in [("Not repaired", &self.kept), ("Not fully repaired", &self.inexact)] {
            lines.extend(reasons.iter().map(|(reason, keys)| format!("{state}, because {reason}: {}", list(keys))));
        }
        if !lines.is_empty() {
            lines.push("redis-server --recover writes their earlier contents to a snapshot.".to_owned());
        }
        let busy = self.differing();
        if busy.count > 0 {
            lines.push(format!("Not repaired, because clients change them too often: {}", list(&busy)));
            lines.push("Their writers must stop. Then run the same command again.".to_owned());
        }
        lines
    }
}
