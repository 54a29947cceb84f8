//! Formatting of a selector as ACL rules, as shown by ACL LIST.
//!
//! Invariants: applying the output to an empty selector yields the same permissions.
//!
//! Counterpart in C Redis: `ACLDescribeSelector`. As in Redis 7.2 and later, command rules are shown as they were
//! given, because tools compare what they set with what they read back. Redis 7.0.15 computes the shortest equivalent
//! list instead.

use super::databases::Databases;
use super::selector::{Access, KeyPattern, Selector};

/// Formatting as ACL rules. Each method appends its output to `out`.
impl Selector {
    /// Appends the key, channel, database and command rules in the format of ACL LIST.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        if self.all_keys || !self.keys.is_empty() {
            self.describe_keys(out);
            out.push(b' ');
        }
        if !self.all_channels {
            out.extend_from_slice(b"resetchannels ");
        }
        if self.all_channels || !self.channels.is_empty() {
            self.describe_channels(out);
            out.push(b' ');
        }
        // `alldbs` is the default. It is left out so that Redis can read the rules.
        if self.databases != Databases::All {
            out.extend_from_slice(self.databases.rule().as_deref().unwrap_or("resetdbs").as_bytes());
            out.push(b' ');
        }
        self.describe_commands(out);
    }

    pub fn describe_keys(&self, out: &mut Vec<u8>) {
        if self.all_keys {
            return out.extend_from_slice(b"~*");
        }
        let prefix = |known: &KeyPattern| match known.access {
            Access { read: true, write: true } => "~",
            Access { write: false, .. } => "%R~",
            Access { read: false, .. } => "%W~",
        };
        write_patterns(out, self.keys.iter().map(|known| (prefix(known), &*known.pattern)));
    }

    pub fn describe_channels(&self, out: &mut Vec<u8>) {
        if self.all_channels {
            return out.extend_from_slice(b"&*");
        }
        write_patterns(out, self.channels.iter().map(|channel| ("&", &**channel)));
    }
}

/// Appends the patterns, each with its prefix, separated by spaces.
fn write_patterns<'a>(out: &mut Vec<u8>, patterns: impl Iterator<Item = (&'static str, &'a [u8])>) {
    for (number, (prefix, pattern)) in patterns.enumerate() {
        out.extend((number > 0).then_some(b' '));
        out.extend_from_slice(prefix.as_bytes());
        out.extend_from_slice(pattern);
    }
}
