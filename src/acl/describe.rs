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
    pub fn describe(&self, text: &mut Vec<u8>) {
        if self.all_keys || !self.keys.is_empty() {
            self.describe_keys(text);
            text.push(b' ');
        }
        if !self.all_channels {
            text.extend_from_slice(b"resetchannels ");
        }
        if self.all_channels || !self.channels.is_empty() {
            self.describe_channels(text);
            text.push(b' ');
        }
        self.describe_commands(text);
    }

    pub fn describe_keys(&self, text: &mut Vec<u8>) {
        if self.all_keys {
            return text.extend_from_slice(b"~*");
        }
        let mark = |known: &KeyPattern| match known.access {
            Access { read: true, write: true } => "~",
            Access { write: false, .. } => "%R~",
            Access { read: false, .. } => "%W~",
        };
        words(text, self.keys.iter().map(|known| (mark(known), &*known.pattern)));
    }

    pub fn describe_channels(&self, text: &mut Vec<u8>) {
        if self.all_channels {
            return text.extend_from_slice(b"&*");
        }
        words(text, self.channels.iter().map(|channel| ("&", &**channel)));
    }
}

/// Appends patterns, each behind its mark, with blanks between them.
fn words<'a>(text: &mut Vec<u8>, patterns: impl Iterator<Item = (&'static str, &'a [u8])>) {
    for (number, (mark, pattern)) in patterns.enumerate() {
        text.extend((number > 0).then_some(b' '));
        text.extend_from_slice(mark.as_bytes());
        text.extend_from_slice(pattern);
    }
}
