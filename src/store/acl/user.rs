//! `User`: an ACL user with a name, passwords and one or more selectors.
//!
//! Applies user-level rules and formats the user's canonical description.
//!
//! Invariants: the root selector always exists. Passwords are stored as hex SHA-256 hashes, without duplicates.
//!
//! Counterpart in C Redis: `user`, `ACLSetUser`, `ACLDescribeUser`, `ACLMergeSelectorArguments`.

use redstart_base::quote;
use sha2::{Digest as _, Sha256};

use super::commands::Commands;
use super::selector::{Access, Denied, Request, RuleError, Selector, allows_channel};
use crate::call::DbId;

/// The server settings needed to interpret ACL rules.
#[derive(Clone, Copy)]
pub struct RuleContext<'a> {
    pub commands: &'a Commands,
    /// New users and selectors may access all channels (`acl-pubsub-default allchannels`).
    pub all_channels: bool,
}

/// The user's `sanitize-payload` flag for RESTORE. It is reported but has no effect, because every payload is
/// validated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SanitizePayload {
    #[default]
    Unset,
    Skip,
    Sanitize,
}

const HASH_LEN: usize = 64;
type Hash = [u8; HASH_LEN];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub name: Box<[u8]>,
    pub enabled: bool,
    pub nopass: bool,
    pub(crate) sanitize_payload: SanitizePayload,
    pub passwords: Vec<Hash>,
    /// The first entry is the root selector, which holds the rules given outside parentheses.
    pub selectors: Vec<Selector>,
}

impl User {
    /// Creates a disabled user with no passwords and no permissions.
    pub fn new(name: &[u8], context: RuleContext<'_>) -> User {
        User {
            name: name.into(),
            enabled: false,
            nopass: false,
            sanitize_payload: SanitizePayload::default(),
            passwords: Vec::new(),
            selectors: vec![Selector::new(context.all_channels)],
        }
    }

    /// Creates the `default` user in its initial state: enabled, without a password, and with all permissions.
    pub fn default_user(context: RuleContext<'_>) -> User {
        let mut user = User::new(super::users::DEFAULT, context);
        for rule in ["+@all", "~*", "&*", "on", "nopass"] {
            user.apply(context, rule.as_bytes()).expect("the default user's rules are valid");
        }
        user
    }

    pub fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(Selector::is_unrestricted)
    }

    /// Applies one rule. A rejected rule leaves the user unchanged.
    pub fn apply(&mut self, context: RuleContext<'_>, rule: &[u8]) -> Result<(), RuleError> {
        let is = |word: &str| rule.eq_ignore_ascii_case(word.as_bytes());
        if is("on") || is("off") {
            self.enabled = is("on");
        } else if is("nopass") || is("resetpass") {
            (self.nopass, self.passwords) = (is("nopass"), Vec::new());
        } else if is("sanitize-payload") {
            self.sanitize_payload = SanitizePayload::Sanitize;
        } else if is("skip-sanitize-payload") {
            self.sanitize_payload = SanitizePayload::Skip;
        } else if is("clearselectors") {
            self.selectors.truncate(1);
        } else if is("reset") {
            self.reset(context);
        } else {
            return match rule {
                [b'>', password @ ..] => self.add_password(hash(password)),
                [b'#', digits @ ..] => self.add_password(checked_hash(digits)?),
                [b'<', password @ ..] => self.remove_password(&hash(password)),
                [b'!', digits @ ..] => self.remove_password(&checked_hash(digits)?),
                [b'(', inner @ .., b')'] => self.add_selector(context, inner),
                _ => self.selectors[0].apply(context.commands, rule),
            };
        }
        Ok(())
    }

    fn reset(&mut self, context: RuleContext<'_>) {
        let fresh = User::new(&self.name, context);
        *self = User { sanitize_payload: SanitizePayload::Sanitize, ..fresh };
    }

    /// Replaces all passwords with `password`. An empty password sets `nopass`.
    pub fn set_only_password(&mut self, password: &[u8]) {
        self.nopass = password.is_empty();
        self.passwords = if password.is_empty() { Vec::new() } else { vec![hash(password)] };
    }

    fn add_password(&mut self, digits: Hash) -> Result<(), RuleError> {
        if !self.passwords.contains(&digits) {
            self.passwords.push(digits);
        }
        self.nopass = false;
        Ok(())
    }

    fn remove_password(&mut self, digits: &Hash) -> Result<(), RuleError> {
        let at = self.passwords.iter().position(|known| known == digits).ok_or(RuleError::NoSuchPassword)?;
        self.passwords.remove(at);
        Ok(())
    }

    fn add_selector(&mut self, context: RuleContext<'_>, inner: &[u8]) -> Result<(), RuleError> {
        let mut selector = Selector::new(context.all_channels);
        for rule in quote::split_args(inner).unwrap_or_default() {
            selector.apply(context.commands, &rule)?;
        }
        self.selectors.push(selector);
        Ok(())
    }

    /// Returns, for each password, a value that only someone who knows the password's hash can compute. `salt` names the
    /// receiver, which therefore cannot pass the values on to another.
    pub fn password_proofs(&self, salt: &[u8]) -> Vec<Vec<u8>> {
        self.passwords.iter().map(|known| hash(&[salt, known].concat()).to_vec()).collect()
    }

    /// Like [`User::accepts`], for the [`User::password_proofs`] of the same user on another server.
    pub fn accepts_proofs(&self, salt: &[u8], proofs: &[Vec<u8>]) -> bool {
        let is_proved = |known: &Hash| {
            let expected = hash(&[salt, known].concat());
            proofs.iter().filter_map(|proof| proof.first_chunk()).any(|proof| constant_time_eq(&expected, proof))
        };
        self.enabled && (self.nopass || self.passwords.iter().any(is_proved))
    }

    /// Returns true if the user is enabled and accepts `password`. Always compares every stored password hash in full,
    /// to avoid a timing leak.
    pub fn accepts(&self, password: &[u8]) -> bool {
        let given = hash(password);
        let known = self.passwords.iter().fold(false, |found, known| found | constant_time_eq(known, &given));
        self.enabled && (self.nopass || known)
    }

    /// Succeeds if any one selector allows the whole request. Otherwise returns the denial of the selector that got
    /// furthest in checking the databases, the command, the keys and the channels.
    #[inline]
    pub fn check(&self, commands: &Commands, request: &Request<'_>) -> Result<(), Denied> {
        let mut reason = Denied::Database(0);
        for selector in &self.selectors {
            match selector.check(commands, request) {
                Ok(()) => return Ok(()),
                Err(denied) => reason = reason.max(denied),
            }
        }
        Err(reason)
    }

    /// Returns true if any selector grants `needed` for every key of `db` with `prefix`, as in Redis's check for modules.
    pub fn allows_prefix(&self, db: DbId, prefix: &[u8], needed: Access) -> bool {
        self.selectors.iter().any(|s| s.databases.allows(db) && s.allows_prefix(prefix, needed))
    }

    /// Returns true if a selector grants read access to `key` in `db`. Queries over several time series need this.
    pub fn reads_key(&self, db: DbId, key: &[u8]) -> bool {
        self.selectors.iter().any(|s| s.databases.allows(db) && s.reads_key(key))
    }

    /// Returns true if a selector grants read access to every key of every database.
    pub fn reads_everything(&self) -> bool {
        self.selectors.iter().any(Selector::reads_everything)
    }

    /// Compares a user before and after a change. If the user may have lost access to a channel, returns the channel
    /// patterns that are still allowed. Otherwise returns `None`.
    pub fn channels_after_revocation(before: &User, after: &User) -> Option<Vec<Box<[u8]>>> {
        if after.selectors.iter().any(|selector| selector.all_channels) {
            return None;
        }
        let channels = |user: &User| user.selectors.iter().flat_map(|s| s.channels.clone()).collect::<Vec<_>>();
        let remaining = channels(after);
        let had_all = before.selectors.iter().any(|selector| selector.all_channels);
        let lost = had_all || channels(before).iter().any(|channel| !remaining.contains(channel));
        lost.then_some(remaining)
    }

    /// Returns the user's flags in the order of ACL LIST.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let payloads = match self.sanitize_payload {
            SanitizePayload::Unset => None,
            SanitizePayload::Skip => Some("skip-sanitize-payload"),
            SanitizePayload::Sanitize => Some("sanitize-payload"),
        };
        [Some(if self.enabled { "on" } else { "off" }), self.nopass.then_some("nopass"), payloads].into_iter().flatten()
    }

    /// Appends the user as a line of an ACL file, without the newline: its name and the rules that recreate it.
    pub fn describe(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(b"user ");
        out.extend_from_slice(&self.name);
        for flag in self.flags() {
            out.push(b' ');
            out.extend_from_slice(flag.as_bytes());
        }
        for password in &self.passwords {
            out.extend_from_slice(b" #");
            out.extend_from_slice(password);
        }
        for (index, selector) in self.selectors.iter().enumerate() {
            let (open, close): (&[u8], &[u8]) = if index == 0 { (b" ", b"") } else { (b" (", b")") };
            out.extend_from_slice(open);
            selector.describe(out);
            out.extend_from_slice(close);
        }
    }
}

pub(super) fn hash(password: &[u8]) -> Hash {
    let mut digits = [0; HASH_LEN];
    for (pair, byte) in digits.as_chunks_mut::<2>().0.iter_mut().zip(Sha256::digest(password)) {
        *pair = [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[digit as usize]);
    }
    digits
}

fn checked_hash(digits: &[u8]) -> Result<Hash, RuleError> {
    let hash: Hash = digits.try_into().map_err(|_| RuleError::BadHash)?;
    let is_hex = hash.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if is_hex { Ok(hash) } else { Err(RuleError::BadHash) }
}

/// Compares two hashes in constant time.
fn constant_time_eq(known: &Hash, given: &Hash) -> bool {
    let difference = known.iter().zip(given).fold(0, |all, (a, b)| all | a ^ b);
    std::hint::black_box(difference) == 0
}

/// Joins the words of each parenthesized selector into one rule. If a selector is not closed, returns the index of its
/// first word as the error.
pub fn merge_selectors<B: AsRef<[u8]>>(words: &[B]) -> Result<Vec<Vec<u8>>, usize> {
    let words: Vec<&[u8]> = words.iter().map(B::as_ref).collect();
    let (mut rules, mut rest) = (Vec::new(), words.as_slice());
    while let Some(first) = rest.first() {
        let last = if first.starts_with(b"(") { rest.iter().position(|word| word.ends_with(b")")) } else { Some(0) };
        let (rule, after) = rest.split_at(last.ok_or(words.len() - rest.len())? + 1);
        rules.push(rule.join(&b' '));
        rest = after;
    }
    Ok(rules)
}

/// Returns true if the patterns in `allowed` permit every subscription, given as a name and whether it is a pattern.
pub fn allows_subscriptions<'a>(
    allowed: &[Box<[u8]>],
    mut subscriptions: impl Iterator<Item = (&'a [u8], bool)>,
) -> bool {
    subscriptions.all(|(name, is_pattern)| allows_channel(allowed, name, is_pattern))
}
