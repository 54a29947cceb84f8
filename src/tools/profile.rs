//! [`Profile`]: the users and settings of a server that matter to an application, for the doctors.
//!
//! Neither is replicated, so a failover changes them if the replica has others than its master.
//!
//! Invariants: no finding contains a password, a hash or an ACL rule. A denied comparison is a failure.

mod permissions;
mod unsaved;

use std::collections::{BTreeMap, BTreeSet};

use redstart_store::metrics::info::Info;

use super::cli::reply::Reply;
use super::collector::Settings;
use super::printable;
use permissions::{CommandTable, Difference, Permissions};

const SETTINGS: [&str; 8] = [
    "maxmemory-policy",
    "notify-keyspace-events",
    "maxmemory",
    "appendonly",
    "appendfsync",
    "save",
    "databases",
    "min-replicas-to-write",
];
const SAVE_USERS: &str = "CONFIG REWRITE, or ACL SAVE with an aclfile";
/// The number of commands that a finding names.
const MAX_NAMED: usize = 3;

pub struct Finding {
    pub what: String,
    pub advice: String,
    /// True if a failover or a restart would break an application, or if that is unknown. Other findings are notes.
    pub is_failure: bool,
}

impl Finding {
    fn note(what: String, advice: impl Into<String>) -> Finding {
        Finding { what, advice: advice.into(), is_failure: false }
    }
}

struct User {
    is_enabled: bool,
    /// The hashes, or `nopass`.
    passwords: BTreeSet<String>,
    permissions: Permissions,
}

type Users = BTreeMap<String, User>;

/// Parses a line of ACL LIST.
fn parse_user(line: &[u8]) -> Option<(String, User)> {
    let line = printable(line);
    let mut words = line.split(' ').skip(1).map(str::to_owned);
    let name = words.next()?;
    let (passwords, rules): (Vec<_>, Vec<_>) = words.partition(|word| word == "nopass" || word.starts_with('#'));
    let (is_enabled, permissions) = (rules.iter().any(|rule| rule == "on"), Permissions::parse(&rules)?);
    Some((name, User { is_enabled, passwords: passwords.into_iter().collect(), permissions }))
}

pub struct Profile {
    commands: CommandTable,
    /// The values of `SETTINGS`. Empty if CONFIG GET fails.
    settings: BTreeMap<&'static str, String>,
    /// `None` if ACL LIST fails.
    users: Option<Users>,
    /// False before Redis 6.
    has_acl: bool,
    /// True if ACL LIST prints the rules as they were given, as since Redis 7.2.
    keeps_rules: bool,
    /// Whether the doctor's user may not run CONFIG GET, and ACL LIST.
    pub denies_config: bool,
    denies_users: bool,
    can_be_promoted: bool,
    /// The findings about what a restart of this server would lose.
    pub unsaved: Vec<Finding>,
}

impl Profile {
    /// Queries a server through `call`, which returns an error reply as `Err`.
    pub fn query(info: &Info, settings: &Settings, mut call: impl FnMut(&[&str]) -> Result<Reply, String>) -> Profile {
        let numbers = info.text("redis_version").unwrap_or_default().split('.').map_while(|part| part.parse().ok());
        let version: Vec<u32> = numbers.collect();
        let has_acl = version.is_empty() || version[0] >= 6;
        let list = has_acl.then(|| call(&["ACL", "LIST"]));
        let denies_users = matches!(&list, Some(Err(why)) if !is_missing_command(why));
        let denies_config =
            !settings.has("databases") && call(&["CONFIG", "GET", "save"]).is_err_and(|why| !is_missing_command(&why));
        let list = list.and_then(Result::ok);
        let commands = list.as_ref().and_then(|_| call(&["COMMAND"]).ok());
        let never_promoted =
            [("replica-priority", "0"), ("slave-priority", "0"), ("cluster-replica-no-failover", "yes")];
        // A cluster ignores the priority.
        let never_promoted = if info.is("cluster_enabled", "1") { &never_promoted[2..] } else { &never_promoted[..2] };
        let mut profile = Profile {
            commands: commands.as_ref().map_or_else(CommandTable::built_in, CommandTable::parse),
            settings: SETTINGS.iter().filter_map(|name| Some((*name, settings.text(name)?.to_owned()))).collect(),
            users: list.and_then(|list| list.elements().iter().map(|line| parse_user(line.text()?)).collect()),
            has_acl,
            keeps_rules: version[..] >= [7, 2][..],
            denies_config,
            denies_users,
            can_be_promoted: !never_promoted.iter().any(|(name, value)| settings.is(name, value)),
            unsaved: Vec::new(),
        };
        profile.unsaved = unsaved::find(&profile, info, settings, call).unwrap_or_default();
        profile
    }

    /// Returns what would change for an application if this replica replaced `master`, whose address is `name`.
    pub fn compare_with_master(&self, master: &Profile, name: &str) -> Vec<Finding> {
        let mut found = self.compare_users(master, name);
        found.extend(self.compare_settings(master, name));
        found.iter_mut().for_each(|finding| finding.is_failure &= self.can_be_promoted);
        found
    }

    fn compare_users(&self, master: &Profile, name: &str) -> Vec<Finding> {
        let (Some(own_users), Some(master_users)) = (&self.users, &master.users) else {
            let what = format!("the users were not compared with those of the master {name}");
            let advice = "both servers must have ACL LIST, and the doctor needs +acl|list";
            let is_failure = self.denies_users || master.denies_users;
            let finding = Finding { is_failure, ..Finding::note(what, advice) };
            return Vec::from_iter((self.has_acl || master.has_acl).then_some(finding));
        };
        let mut found = Vec::new();
        for user in own_users.keys().chain(master_users.keys()).collect::<BTreeSet<_>>() {
            let [own, theirs] = [own_users, master_users].map(|users| users.get(user).filter(|it| it.is_enabled));
            let Difference { by_rules, by_release } = own.zip(theirs).map_or_else(Difference::default, |(a, b)| {
                Permissions::compare(
                    [(&a.permissions, &self.commands), (&b.permissions, &master.commands)],
                    self.keeps_rules || master.keeps_rules,
                )
            });
            let (difference, is_failure) = match (own, theirs) {
                (None, Some(_)) => ("is missing or disabled on this replica, but enabled on".into(), true),
                (Some(_), None) => ("is enabled on this replica, but missing or disabled on".into(), false),
                (Some(own), Some(theirs)) if !own.accepts_passwords_of(theirs) => {
                    ("rejects a login on this replica that succeeds on".into(), true)
                }
                _ if !by_rules.is_empty() => (other_permissions(&by_rules), true),
                _ if !by_release.is_empty() => {
                    let what = format!("the user '{user}' {} the master {name}", other_permissions(&by_release));
                    let advice = "the releases put these commands into other categories, so name them in the rules \
                                  if the user needs them";
                    found.push(Finding::note(what, advice));
                    continue;
                }
                (Some(own), Some(theirs)) if own.passwords != theirs.passwords => {
                    ("accepts more passwords on this replica than on".into(), false)
                }
                _ => continue,
            };
            let what = format!("the user '{user}' {difference} the master {name}");
            // Without `reset`, ACL SETUSER keeps the rules and passwords that differ.
            let advice = format!(
                "users are not replicated, so on both run ACL SETUSER with reset and all rules and passwords, then \
                 {SAVE_USERS}"
            );
            found.push(Finding { what, advice, is_failure });
        }
        found
    }

    fn compare_settings(&self, master: &Profile, name: &str) -> Vec<Finding> {
        if self.settings.is_empty() || master.settings.is_empty() {
            let what = format!("the settings were not compared with those of the master {name}");
            let note = Finding::note(what, "the doctor needs CONFIG GET on both servers");
            return vec![Finding { is_failure: self.denies_config || master.denies_config, ..note }];
        }
        let either_differs_from = |setting, value| {
            [self, master].iter().any(|server| server.settings.get(setting).is_some_and(|own| own != value))
        };
        let mut found = Vec::new();
        for (setting, own) in &self.settings {
            let Some(theirs) = master.settings.get(setting).filter(|theirs| !is_similar(setting, own, theirs)) else {
                continue;
            };
            let is_failure = match *setting {
                "maxmemory-policy" => either_differs_from("maxmemory", "0"),
                "notify-keyspace-events" => !includes_events(own, theirs),
                "appendfsync" if either_differs_from("appendonly", "yes") => continue,
                _ => false,
            };
            let what = format!("{setting} is '{own}' on this replica, but '{theirs}' on the master {name}");
            let advice = "a failover changes it, so use the same value on both unless that is intended".to_owned();
            found.push(Finding { what, advice, is_failure });
        }
        found
    }
}

impl User {
    fn accepts_passwords_of(&self, other: &User) -> bool {
        self.passwords.contains("nopass") || self.passwords.is_superset(&other.passwords)
    }
}

/// Returns true for the error of a server that lacks or has renamed a command. No permission would let a check run there,
/// so that is no failure.
pub fn is_missing_command(error: &str) -> bool {
    error.to_ascii_lowercase().starts_with("err unknown")
}

fn other_permissions(commands: &[String]) -> String {
    let named = commands[..commands.len().min(MAX_NAMED)].join(", ");
    let more = if commands.len() > MAX_NAMED { " and more" } else { "" };
    format!("has other permissions for {named}{more} on this replica than on")
}

/// Returns true if two values of a setting have about the same effect.
fn is_similar(setting: &str, a: &str, b: &str) -> bool {
    match (setting, a.parse::<u64>(), b.parse::<u64>()) {
        // A percentage gives slightly different sizes on machines of the same type.
        ("maxmemory", Ok(a), Ok(b)) => a.abs_diff(b) <= a.max(b) / 10,
        ("notify-keyspace-events", ..) => includes_events(a, b) && includes_events(b, a),
        _ => a == b,
    }
}

/// Returns true if `flags` of `notify-keyspace-events` enable all that `wanted` does.
pub fn includes_events(flags: &str, wanted: &str) -> bool {
    const CHANNELS: [char; 6] = ['K', 'E', 'S', 'T', 'I', 'V'];
    let is_in_alias = |flag| flags.contains('A') && "g$lshzxetda".contains(flag);
    let sends_events = wanted.contains(CHANNELS) && wanted.contains(|flag| !CHANNELS.contains(&flag));
    !sends_events || wanted.chars().all(|flag| flags.contains(flag) || is_in_alias(flag))
}

/// Returns the problem and the advice if `min-replicas-to-ack` is on, and the AOF may lack acknowledged writes.
pub fn power_cut_warning(settings: &Settings) -> Option<(String, &'static str)> {
    let policy = settings.text("appendfsync").filter(|policy| *policy != "always")?;
    let what = format!(
        "with min-replicas-to-ack and appendfsync {policy}, a power cut of all machines can lose the last writes, and \
         the group then waits for an administrator"
    );
    let is_affected = settings.is("appendonly", "yes") && settings.values.number("min-replicas-to-ack")? > 0.0;
    is_affected.then_some((what, "set appendfsync always if the machines can lose power together"))
}
