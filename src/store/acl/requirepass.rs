//! How `requirepass` combines with a stored definition of the default user.
//!
//! `requirepass` is the password of the default user, unless the definition has passwords of its own. CONFIG REWRITE
//! therefore omits a definition that adds nothing to `requirepass`, unless the file already has one with a password. A
//! written definition must repeat the password, because Redis ignores `requirepass` beside it. That copy is marked, so
//! that an edited `requirepass` replaces it.
//!
//! Invariants: loading never leaves the user open if `requirepass` is set, and never removes an unmarked password or
//! the last one.
//!
//! Counterpart in C Redis: none. There, a definition always overrides `requirepass`.

use super::user::{RuleContext, SanitizePayload, User, hash, merge_selectors};

/// Returns the rules that mark a hash as a copy of `requirepass`. They remove the password and add it again, so they
/// have no effect in Redis, and disappear when Redis rewrites the file.
fn copy_marker(digits: &[u8]) -> [Vec<u8>; 2] {
    [[b"!", digits].concat(), [b"#", digits].concat()]
}

/// Returns the rules of a `user` line, without a marker whose password an operator has replaced in that line. Fails as
/// [`merge_selectors`] does.
pub fn line_rules(words: &[impl AsRef<[u8]>]) -> Result<Vec<Vec<u8>>, usize> {
    let mut rules = merge_selectors(words)?;
    // The digits of the password that a rule adds. Those of `nopass` are empty.
    let added = |rule: &Vec<u8>| match rule.split_first() {
        Some((b'#', digits)) => Some(digits.to_vec()),
        Some((b'>', password)) => Some(hash(password).to_vec()),
        _ => rule.eq_ignore_ascii_case(b"nopass").then(Vec::new),
    };
    let is_stale = |(at, pair): (usize, &[Vec<u8>])| {
        let digits = pair[0].get(1..).unwrap_or_default();
        let mut earlier = rules[..at].iter().filter_map(added).peekable();
        // Without a replacement, the marker stays and stops the start, because no client could log in.
        pair == copy_marker(digits) && earlier.peek().is_some() && earlier.all(|known| known != digits)
    };
    if let Some(at) = rules.windows(2).enumerate().position(is_stale) {
        rules.drain(at..at + 2);
    }
    Ok(rules)
}

impl User {
    /// Gives `requirepass` to the default user, in place of `nopass` or of a copy that `rules` mark. `rules` are the
    /// words of the `user` line that defined the user, if any.
    pub fn apply_requirepass(&mut self, requirepass: &[u8], rules: &[Vec<u8>]) {
        // An operator who sees the hash in the line may delete `requirepass` as redundant, which must not open the server.
        if requirepass.is_empty() {
            return;
        }
        let count = self.passwords.len();
        self.passwords.retain(|known| !rules.windows(2).any(|pair| pair == copy_marker(known)));
        if (self.nopass || self.passwords.len() < count) && !self.passwords.contains(&hash(requirepass)) {
            self.passwords.push(hash(requirepass));
            self.nopass = false;
        }
    }

    /// Returns true if `requirepass` alone recreates this default user.
    pub fn is_implied_by(&self, requirepass: &[u8], context: RuleContext<'_>) -> bool {
        let mut implied = User::default_user(context);
        implied.apply_requirepass(requirepass, &[]);
        // Loading a `user default` line sets this flag, which has no effect.
        if self.sanitize_payload == SanitizePayload::Sanitize {
            implied.sanitize_payload = SanitizePayload::Sanitize;
        }
        implied == *self
    }

    /// Appends the marker to the user's `line`, if `requirepass` is one of the user's passwords.
    pub fn mark_requirepass(&self, requirepass: &[u8], line: &mut Vec<u8>) {
        let digits = hash(requirepass);
        if !requirepass.is_empty() && self.passwords.contains(&digits) {
            line.push(b' ');
            line.extend(copy_marker(&digits).join(&b' '));
        }
    }
}
