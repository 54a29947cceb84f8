//! How `requirepass` combines with a stored definition of the default user.
//!
//! `requirepass` is the password of the default user, unless the definition has passwords of its own. CONFIG REWRITE
//! therefore omits a definition that adds nothing to `requirepass`. Any other definition must repeat the password,
//! because Redis ignores `requirepass` beside it. That copy is marked, so that an edited `requirepass` replaces it.
//! ACL SAVE marks its copy too.
//!
//! Invariants: loading never leaves the user open if `requirepass` is set, and never removes an unmarked password.
//!
//! Counterpart in C Redis: none. There, a definition always overrides `requirepass`.

use super::file_syntax::for_each_line;
use super::user::{RuleContext, SanitizePayload, User, hash};
use super::users::DEFAULT;

/// Returns the rules that mark a hash as a copy of `requirepass`. They remove the password and add it again, so they
/// have no effect in Redis, and disappear when Redis rewrites the file.
fn copy_marker(digits: &[u8]) -> [Vec<u8>; 2] {
    [[b"!", digits].concat(), [b"#", digits].concat()]
}

impl User {
    /// Gives `requirepass` to the default user, in place of `nopass` or of a copy that `rules` mark. An empty one only
    /// removes that copy. `rules` are the words of the `user` line that defined the user, if any.
    pub fn apply_requirepass(&mut self, requirepass: &[u8], rules: &[Vec<u8>]) {
        let count = self.passwords.len();
        self.passwords.retain(|known| !rules.windows(2).any(|pair| pair == copy_marker(known)));
        if self.nopass || self.passwords.len() < count {
            if !requirepass.is_empty() && !self.passwords.contains(&hash(requirepass)) {
                self.passwords.push(hash(requirepass));
            }
            self.nopass = self.passwords.is_empty();
        }
    }

    /// Like `apply_requirepass`, for the default user of the ACL file `text`. Without `requirepass` the copy stays,
    /// because operators remove that line once the ACL file has the password.
    pub fn apply_requirepass_to_acl_file(&mut self, requirepass: &[u8], text: &[u8]) {
        let mut rules = Vec::new();
        for_each_line(text, |_, words| {
            if !requirepass.is_empty() && words.get(1) == Some(&DEFAULT) {
                rules = words.iter().map(|word| word.to_vec()).collect();
            }
        });
        self.apply_requirepass(requirepass, &rules);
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
