//! `Users`: the registry of ACL users, by name and by id.
//!
//! Also parses the contents of an ACL file, which loads either completely or not at all. The caller performs the I/O.
//!
//! Invariants: `default` has the id `UserId::DEFAULT` and is never removed. An id is never reused for another user.
//!
//! Counterpart in C Redis: `Users` (a radix tree), `ACLLoadFromFile`, `ACLSaveToFile`.

use std::collections::BTreeMap;

use redstart_base::text_file;

use super::file_syntax::{for_each_line, typing_error};
use super::has_spaces;
use super::selector::RuleError;
use super::user::{RuleContext, User, merge_selectors};

/// Name of the user that new connections start as.
pub const DEFAULT: &[u8] = b"default";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UserId(u64);

impl UserId {
    pub const DEFAULT: UserId = UserId(0);
}

pub struct Users {
    users: BTreeMap<UserId, User>,
    by_name: BTreeMap<Box<[u8]>, UserId>,
    last_id: u64,
}

impl Users {
    /// Creates a registry that contains only the `default` user, with all permissions.
    pub fn new(context: RuleContext<'_>) -> Users {
        let by_name = BTreeMap::from([(DEFAULT.into(), UserId::DEFAULT)]);
        Users { users: BTreeMap::from([(UserId::DEFAULT, User::default_user(context))]), by_name, last_id: 0 }
    }

    pub fn find(&self, name: &[u8]) -> Option<UserId> {
        self.by_name.get(name).copied()
    }

    #[inline]
    pub fn get(&self, id: UserId) -> Option<&User> {
        self.users.get(&id)
    }

    pub fn by_name(&self, name: &[u8]) -> Option<&User> {
        self.get(self.find(name)?)
    }

    pub fn default_user(&self) -> &User {
        &self.users[&UserId::DEFAULT]
    }

    pub fn default_user_mut(&mut self) -> &mut User {
        self.users.get_mut(&UserId::DEFAULT).expect("the default user is never removed")
    }

    /// Iterates over the users in name order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &User> {
        self.by_name.values().map(|id| &self.users[id])
    }

    /// Inserts a user, or replaces the user with the same name and keeps its id.
    pub fn put(&mut self, user: User) -> UserId {
        let id = self.find(&user.name).unwrap_or_else(|| {
            self.last_id += 1;
            UserId(self.last_id)
        });
        self.by_name.insert(user.name.clone(), id);
        self.users.insert(id, user);
        id
    }

    /// Removes a user other than `default`.
    pub fn remove(&mut self, name: &[u8]) -> Option<UserId> {
        if name == DEFAULT {
            return None;
        }
        let id = self.by_name.remove(name)?;
        self.users.remove(&id);
        Some(id)
    }

    /// Replaces all users and returns the previous ones. `default_user` is used if `users` has no `default`. A user
    /// whose name already existed keeps its id.
    pub fn replace(&mut self, users: Vec<User>, default_user: User) -> BTreeMap<UserId, User> {
        let before = std::mem::take(&mut self.users);
        for user in std::iter::once(default_user).chain(users) {
            self.put(user);
        }
        let users = &self.users;
        self.by_name.retain(|_, id| users.contains_key(id));
        before
    }

    /// Returns the user's id if the name and password are valid.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<UserId> {
        let id = self.find(name)?;
        self.users[&id].accepts(password).then_some(id)
    }

    /// Returns the id of an enabled user without checking a password. For names authenticated by other means, such as a
    /// TLS client certificate.
    pub fn find_enabled(&self, name: &[u8]) -> Option<UserId> {
        self.find(name).filter(|id| self.users[id].enabled)
    }

    /// Returns a copy of the named user, or a new user, with `rules` applied. On failure, returns the index of the
    /// rejected rule and the error.
    pub fn with_rules_applied(
        &self,
        name: &[u8],
        rules: &[Vec<u8>],
        context: RuleContext<'_>,
    ) -> Result<User, (usize, RuleError)> {
        let mut user = self.by_name(name).cloned().unwrap_or_else(|| User::new(name, context));
        for (index, rule) in rules.iter().enumerate() {
            user.apply(context, rule).map_err(|error| (index, error))?;
        }
        Ok(user)
    }

    /// Serializes all users in the ACL file format.
    pub fn to_text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        for user in self.iter() {
            user.describe(&mut text);
            text.push(b'\n');
        }
        text
    }
}

/// Suffix of every error about an ACL file.
const NOTHING_CHANGED: &str = "WARNING: ACL errors detected, so all users keep their current rules";

/// Parses a complete ACL file. On failure, returns the concatenated errors of all invalid lines.
pub fn read_file(text: &[u8], name: &str, context: RuleContext<'_>) -> Result<Vec<User>, Vec<u8>> {
    if text_file::is_utf16(text) {
        return Err(format!("{name}: {}. {NOTHING_CHANGED}", text_file::UTF16_ERROR).into_bytes());
    }
    let mut users = BTreeMap::new();
    let mut errors = Vec::new();
    for_each_line(text, |number, words| {
        let (location, before) = (format!("{name}:{number}"), errors.len());
        read_line(words, &location, number, context, &mut users, &mut errors);
        if let Some(cause) = typing_error(words).filter(|_| errors.len() > before) {
            errors.extend_from_slice(format!("{location}: {cause}. ").as_bytes());
        }
    });
    if errors.is_empty() {
        return Ok(users.into_values().collect());
    }
    errors.extend_from_slice(NOTHING_CHANGED.as_bytes());
    Err(errors)
}

fn read_line(
    words: &[&[u8]],
    location: &str,
    number: u32,
    context: RuleContext<'_>,
    users: &mut BTreeMap<Box<[u8]>, User>,
    errors: &mut Vec<u8>,
) {
    let [b"user", name, rules @ ..] = words else {
        let text = match words {
            [b"role", ..] => format!("{location}: roles were added in Valkey 9.2 and are not supported. "),
            _ => format!("{location} should start with user keyword followed by the username. "),
        };
        return errors.extend_from_slice(text.as_bytes());
    };
    if has_spaces(name) {
        let parts = [b"'", location.as_bytes(), b": username '", name, b"' contains invalid characters. "];
        return errors.extend_from_slice(&parts.concat());
    }
    if users.contains_key(*name) {
        let end = format!("' found on line {number}. ");
        return errors.extend_from_slice(&[b"WARNING: Duplicate user '", *name, end.as_bytes()].concat());
    }
    let mut user = User::new(name, context);
    match merge_selectors(rules) {
        Err(_) => {
            errors.extend_from_slice(format!("{location}: Unmatched parenthesis in selector definition.").as_bytes());
        }
        Ok(rules) => apply_all(&mut user, &rules, location, context, errors),
    }
    users.insert(user.name.clone(), user);
}

/// Applies the rules of one ACL file line and collects the errors. Every unknown command is reported by name, because a
/// command name is not a secret. Of the other errors, only the first is reported, because it may cause the later ones.
fn apply_all(user: &mut User, rules: &[Vec<u8>], location: &str, context: RuleContext<'_>, errors: &mut Vec<u8>) {
    let mut reported = false;
    for rule in rules {
        let Err(error) = user.apply(context, rule.trim_ascii()) else { continue };
        if error == RuleError::UnknownCommand {
            let (head, end) =
                (format!("{location}: Error in applying operation '"), format!("': {}. ", error.message()));
            errors.extend_from_slice(&[head.as_bytes(), rule.trim_ascii(), end.as_bytes()].concat());
        } else if !std::mem::replace(&mut reported, true) {
            errors.extend_from_slice(format!("{location}: {}. ", error.message()).as_bytes());
        }
    }
}
