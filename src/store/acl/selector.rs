//! `Selector`: one set of database, command, key and channel permissions.
//!
//! A user has a root selector and may have additional ones. This file applies rules to a selector and checks requests
//! against it.
//!
//! Invariants: a rejected rule leaves the selector unchanged. `all_commands` implies that every bit of `allowed` is
//! set.
//!
//! Counterpart in C Redis: `aclSelector`, `ACLSetSelector`, `ACLSelectorCheckCmd`.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::glob::{self, Case};

use super::commands::{CmdId, Commands, MAX_COMMANDS};
use super::databases::{Databases, DbArg};
use super::has_spaces;
use crate::call::Args;
use crate::spec::{Begin, Categories, Find, KeyFlags, KeySpec, MOVABLEKEYS, NO_AUTH, PUBSUB, Spec};

const WORDS: usize = MAX_COMMANDS / 64;
/// Reserved bit in the bitmap of allowed commands. It says whether commands added in the future are allowed. Only
/// `+@all` sets it and only `-@all` clears it.
const FUTURE: CmdId = CmdId(MAX_COMMANDS as u16 - 1);

/// A bitmap with one bit per command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Bits([u64; WORDS]);

impl Bits {
    pub const NONE: Bits = Bits([0; WORDS]);
    pub const ALL: Bits = Bits([u64::MAX; WORDS]);

    pub fn has(&self, id: CmdId) -> bool {
        self.0[id.0 as usize / 64] & 1 << (id.0 % 64) != 0
    }

    pub fn set(&mut self, id: CmdId, on: bool) {
        let (word, bit) = (&mut self.0[id.0 as usize / 64], 1 << (id.0 % 64));
        if on { *word |= bit } else { *word &= !bit }
    }

    pub fn allow_future(&self) -> bool {
        self.has(FUTURE)
    }
}

/// Read and write permissions for the keys that match a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    pub read: bool,
    pub write: bool,
}

impl Access {
    pub(crate) const BOTH: Access = Access { read: true, write: true };

    /// Returns the permissions that a key access with these flags requires. An existence check requires neither read
    /// nor write.
    fn needed(flags: KeyFlags) -> Access {
        let changes = KeyFlags::INSERT.or(KeyFlags::DELETE).or(KeyFlags::UPDATE);
        Access { read: flags.has(KeyFlags::ACCESS), write: flags.has(changes) }
    }

    fn covers(self, needed: Access) -> bool {
        (self.read || !needed.read) && (self.write || !needed.write)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyPattern {
    pub pattern: Box<[u8]>,
    pub access: Access,
}

/// The reason why a rule was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleError {
    UnknownCommand,
    Syntax,
    AllKeys,
    AllChannels,
    NoSuchPassword,
    BadHash,
    Duplicate,
    FirstArgOfSubcommand,
    DatabaseOutOfRange,
}

impl RuleError {
    pub fn message(self) -> &'static str {
        match self {
            RuleError::UnknownCommand => "Unknown command or category name in ACL",
            RuleError::Syntax => "Syntax error",
            RuleError::AllKeys => {
                "Adding a pattern after the * pattern is not valid ('allkeys' adds that pattern). Put 'resetkeys' \
                 before this pattern, to start with an empty list of patterns"
            }
            RuleError::AllChannels => {
                "Adding a pattern after the * pattern is not valid ('allchannels' adds that pattern). Put \
                 'resetchannels' before this pattern, to start with an empty list of channels"
            }
            RuleError::NoSuchPassword => "The password you are trying to remove from the user does not exist",
            RuleError::BadHash => {
                "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
            }
            RuleError::Duplicate => "Duplicate user found. Merge its definitions into one line",
            RuleError::FirstArgOfSubcommand => "Allowing first-arg of a subcommand is not supported",
            RuleError::DatabaseOutOfRange => "The provided database ID is out of range",
        }
    }
}

/// A key argument of a request, with its access flags.
#[derive(Clone, Copy, Debug)]
pub struct KeyArg<'a> {
    /// Index of the key in the command's arguments.
    pub at: usize,
    pub name: &'a [u8],
    pub flags: KeyFlags,
}

/// A channel or channel pattern argument of a request.
#[derive(Clone, Copy, Debug)]
pub struct ChannelArg<'a> {
    pub at: usize,
    pub name: &'a [u8],
    pub is_pattern: bool,
}

/// A command invocation to check against the ACL.
#[derive(Clone, Debug)]
pub struct Request<'a> {
    pub command: CmdId,
    /// The argument after the command name, which may be a subcommand name.
    pub first_arg: Option<&'a [u8]>,
    pub databases: Vec<DbArg>,
    pub keys: Vec<KeyArg<'a>>,
    pub channels: Vec<ChannelArg<'a>>,
}

/// The reason why a request was denied, with the index of the offending argument. The databases are checked first, then
/// the command, the keys and the channels. `Ord` follows that order, so the greater denial is from the later check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Denied {
    /// The index is 0 if the request does not name the database.
    Database(usize),
    Command,
    Key(usize),
    Channel(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selector {
    pub databases: Databases,
    pub all_keys: bool,
    pub all_channels: bool,
    pub(crate) all_commands: bool,
    pub(crate) allowed: Bits,
    /// For each denied command, the first arguments with which it is still allowed, as in `+select|0`.
    pub(crate) first_args: BTreeMap<CmdId, Vec<Box<[u8]>>>,
    pub(crate) keys: Vec<KeyPattern>,
    pub(crate) channels: Vec<Box<[u8]>>,
    /// The command rules given since the last `+@all` or `-@all`, each with its `+` or `-`. Rules superseded by a later
    /// rule are removed.
    command_rules: Vec<Box<[u8]>>,
}

impl Selector {
    /// Creates a selector for all databases that allows nothing, except all channels if `all_channels` is true.
    pub(crate) fn new(all_channels: bool) -> Selector {
        Selector {
            databases: Databases::All,
            all_keys: false,
            all_channels,
            all_commands: false,
            allowed: Bits::NONE,
            first_args: BTreeMap::new(),
            keys: Vec::new(),
            channels: Vec::new(),
            command_rules: Vec::new(),
        }
    }

    pub(crate) fn is_unrestricted(&self) -> bool {
        self.all_keys && self.all_channels && self.all_commands && self.databases == Databases::All
    }

    /// Applies one rule about commands, keys, channels or databases.
    pub(crate) fn apply(&mut self, commands: &Commands, rule: &[u8]) -> Result<(), RuleError> {
        // Patterns are case-sensitive, so they are taken from `rule`.
        let lowercase = rule.to_ascii_lowercase();
        match lowercase.as_slice() {
            b"" => {}
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            [b'~' | b'%', ..] if self.all_keys => return Err(RuleError::AllKeys),
            [b'~' | b'%', ..] => self.grant_keys(KeyPattern::parse(rule).ok_or(RuleError::Syntax)?),

            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            [b'&', ..] if self.all_channels => return Err(RuleError::AllChannels),
            [b'&', ..] if !has_spaces(rule) => push_once(&mut self.channels, &rule[1..]),

            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only(BTreeSet::new()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Databases::parse(list)?,

            b"allcommands" | b"+@all" => self.reset_commands(true),
            b"nocommands" | b"-@all" => self.reset_commands(false),
            [b'+' | b'-', name @ ..] if is_removed_command(name) => {}
            [sign @ (b'+' | b'-'), name @ ..] => {
                let is_allowed = *sign == b'+';
                self.set_commands(commands, Target::parse(commands, name, is_allowed)?, is_allowed);
                let is_superseded = |old: &[u8]| matches!(old[1..].strip_prefix(name), Some([] | [b'|', ..]));
                self.command_rules.retain(|old| !is_superseded(old));
                self.command_rules.push(lowercase.into());
            }
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    /// Appends the selector's command rules to `out`, as they were given in ACL SETUSER or the ACL file.
    pub fn describe_commands(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.allowed.allow_future() { b"+@all" } else { b"-@all" });
        for rule in &self.command_rules {
            out.push(b' ');
            out.extend_from_slice(rule);
        }
    }

    fn grant_keys(&mut self, granted: KeyPattern) {
        match self.keys.iter_mut().find(|known| known.pattern == granted.pattern) {
            Some(KeyPattern { access, .. }) => {
                access.read |= granted.access.read;
                access.write |= granted.access.write;
            }
            None => self.keys.push(granted),
        }
    }

    fn reset_commands(&mut self, is_allowed: bool) {
        self.all_commands = is_allowed;
        self.allowed = if is_allowed { Bits::ALL } else { Bits::NONE };
        self.first_args.clear();
        self.command_rules.clear();
    }

    fn set_commands(&mut self, commands: &Commands, target: Target<'_>, is_allowed: bool) {
        let named = match target {
            Target::FirstArg(id, word) => return push_once(self.first_args.entry(id).or_default(), word),
            Target::Command(id) => vec![id],
            Target::Category(category) => commands.in_order().filter(|id| commands.is_in(*id, category)).collect(),
        };
        for id in named.iter().chain(named.iter().flat_map(|id| commands.children(*id))) {
            self.allowed.set(*id, is_allowed);
            self.first_args.remove(id);
            self.all_commands &= is_allowed;
        }
    }

    /// Checks that this selector allows the command and all of its databases, keys and channels.
    pub fn check(&self, commands: &Commands, request: &Request<'_>) -> Result<(), Denied> {
        self.databases.check(&request.databases)?;
        self.check_command(commands, request)?;
        if !self.all_keys {
            let denied = request.keys.iter().find(|key| !self.allows_key(key));
            denied.map_or(Ok(()), |key| Err(Denied::Key(key.at)))?;
        }
        if !self.all_channels {
            let denied = request
                .channels
                .iter()
                .find(|channel| !allows_channel(&self.channels, channel.name, channel.is_pattern));
            denied.map_or(Ok(()), |channel| Err(Denied::Channel(channel.at)))?;
        }
        Ok(())
    }

    /// Returns true if a quick test, which builds no `Request`, shows that `check` would succeed. It requires every
    /// kind of access that the command's options could ask for.
    #[inline]
    pub fn allows_quickly(&self, id: CmdId, spec: &Spec, args: Args<'_>) -> bool {
        let allows_keys = |keys: &KeySpec| {
            let allows = |at| self.allows_key(&KeyArg { at, name: args.get(at), flags: keys.flags });
            match (keys.begin, keys.find) {
                (Begin::Index(at), Find::Range { last: 0, .. }) if (at as usize) < args.len() => allows(at as usize),
                _ => keys.positions(args).is_some_and(|mut positions| positions.all(allows)),
            }
        };
        matches!(self.databases, Databases::All)
            && self.allowed.has(id)
            && (self.all_channels || !spec.flags.has(PUBSUB))
            && (self.all_keys || !spec.flags.has(MOVABLEKEYS) && spec.keys.iter().all(allows_keys))
    }

    /// Returns true if the command is allowed with any first argument.
    pub fn allows_command(&self, id: CmdId) -> bool {
        self.allowed.has(id)
    }

    /// Checks that the command is allowed, ignoring its keys and channels. Commands that can run before authentication
    /// (`NO_AUTH`) are allowed for every user.
    fn check_command(&self, commands: &Commands, request: &Request<'_>) -> Result<(), Denied> {
        let id = request.command;
        if self.all_commands || self.allowed.has(id) || commands.spec(id).flags.has(NO_AUTH) {
            return Ok(());
        }
        let arg = request.first_arg.ok_or(Denied::Command)?;
        let known = self.first_args.get(&id).ok_or(Denied::Command)?;
        known.iter().any(|allowed| allowed.eq_ignore_ascii_case(arg)).ok_or(Denied::Command)
    }

    #[inline]
    fn allows_key(&self, key: &KeyArg<'_>) -> bool {
        let needed = Access::needed(key.flags);
        let matches_key = |known: &KeyPattern| glob::matches(&known.pattern, key.name, Case::Sensitive);
        self.keys.iter().any(|known| known.access.covers(needed) && matches_key(known))
    }

    /// Returns true if one pattern grants `needed` for every key that starts with `prefix`.
    pub fn allows_prefix(&self, prefix: &[u8], needed: Access) -> bool {
        let covers_prefix = |pattern: &[u8]| {
            let Some(start) = pattern.strip_suffix(b"*") else { return false };
            // The final star is no wildcard if it is escaped, or inside a character class that is not closed.
            let is_escaped = start.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 1;
            let matches = |key: &[u8]| glob::matches(pattern, key, Case::Sensitive);
            start.is_empty() || !is_escaped && matches(prefix) && matches(&[prefix, b"?"].concat())
        };
        self.all_keys || self.keys.iter().any(|known| known.access.covers(needed) && covers_prefix(&known.pattern))
    }

    /// Returns true if the selector grants read access to the key `name`.
    pub(crate) fn reads_key(&self, name: &[u8]) -> bool {
        self.all_keys || self.allows_key(&KeyArg { at: 0, name, flags: KeyFlags::ACCESS })
    }

    /// Like `reads_all_keys`, in all databases.
    pub fn reads_everything(&self) -> bool {
        self.databases == Databases::All && self.reads_all_keys()
    }

    /// Returns true if the selector grants read access to every key.
    pub fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|known| known.access.read && &*known.pattern == b"*")
    }
}

/// Returns true for the commands that Redis 6 writes into the rules of its files, and that later releases lack.
fn is_removed_command(name: &[u8]) -> bool {
    ["post", "host:", "stralgo"].iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
}

/// What a rule that starts with `+` or `-` applies to.
#[derive(Clone, Copy)]
enum Target<'a> {
    Category(Categories),
    /// A subcommand, or a command with all its subcommands.
    Command(CmdId),
    /// A command without subcommands, if it is called with this first argument. Such a call can only be allowed.
    FirstArg(CmdId, &'a [u8]),
}

impl<'a> Target<'a> {
    /// Parses the text after the sign.
    fn parse(commands: &Commands, name: &'a [u8], is_allowed: bool) -> Result<Target<'a>, RuleError> {
        if let Some(category) = name.strip_prefix(b"@") {
            return Commands::category(category).map(Target::Category).ok_or(RuleError::UnknownCommand);
        }
        if let Some(id) = commands.find(name) {
            return Ok(Target::Command(id));
        }
        let bar =
            name.iter().rposition(|byte| *byte == b'|').filter(|_| is_allowed).ok_or(RuleError::UnknownCommand)?;
        match (commands.find(&name[..bar]), &name[bar + 1..]) {
            (Some(id), _) if commands.parent(id).is_some() => Err(RuleError::FirstArgOfSubcommand),
            (Some(_), []) => Err(RuleError::Syntax),
            (Some(id), word) if commands.children(id).is_empty() => Ok(Target::FirstArg(id, word)),
            _ => Err(RuleError::UnknownCommand),
        }
    }
}

impl KeyPattern {
    /// Parses `~pattern`, or the same after `%` and the letters of the permissions.
    fn parse(rule: &[u8]) -> Option<KeyPattern> {
        let mut parts = rule.splitn(2, |byte| *byte == b'~');
        let access = match parts.next()?.to_ascii_uppercase().as_slice() {
            b"" | b"%RW" | b"%WR" => Access::BOTH,
            b"%R" => Access { read: true, write: false },
            b"%W" => Access { read: false, write: true },
            _ => return None,
        };
        let pattern = parts.next().unwrap_or_default();
        (!has_spaces(pattern)).then(|| KeyPattern { pattern: pattern.into(), access })
    }
}

fn push_once(list: &mut Vec<Box<[u8]>>, item: &[u8]) {
    if !list.iter().any(|known| **known == *item) {
        list.push(item.into());
    }
}

/// Returns true if the allowed patterns in `channels` permit `name`. If `name` is itself a pattern (`is_pattern`), it
/// must equal one of them exactly.
pub(crate) fn allows_channel(channels: &[Box<[u8]>], name: &[u8], is_pattern: bool) -> bool {
    channels.iter().any(|known| if is_pattern { &**known == name } else { glob::matches(known, name, Case::Sensitive) })
}
