//! Rights back to rules: the text of a selector.
//!
//! *Duty:* keys, channels and commands as ACL LIST shows them. *Does not know:* passwords, other selectors.
//! *Invariant:* the rules, applied to an empty selector, give the same rights.
//! *Counterpart in C Redis:* `ACLDescribeSelector`. As there since 7.2, and unlike 7.0.15, which looks for the shortest
//! list that gives the same rights, commands are shown as they were asked for: tools compare what they set with what
//! they read.

use super::selector::{Access, KeyPattern, Selector};

/// Each appends to `text`.
impl Selector {
    /// Keys, channels and commands: what ACL LIST shows.
    pub fn describe(&self, out: &mut Vec<u8>) {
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

/// Appends patterns, each behind its mark, with blanks between them.
fn write_patterns<'a>(out: &mut Vec<u8>, patterns: impl Iterator<Item = (&'static str, &'a [u8])>) {
    for (number, (prefix, pattern)) in patterns.enumerate() {
        out.extend((number > 0).then_some(b' '));
        out.extend_from_slice(prefix.as_bytes());
        out.extend_from_slice(pattern);
    }
}
