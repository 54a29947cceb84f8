//! [`Permissions`]: what the rules of an ACL user allow, regardless of how a server prints them.
//!
//! Redis up to 7.0 prints equal rules in a random order, and each release has its own commands and categories. The rules
//! are therefore evaluated against the command table of the server that printed them. The server's `Selector` cannot do
//! that, because it is bound to Redstart's table.

use std::collections::{BTreeMap, BTreeSet};

use redstart_server::commands::specs;
use redstart_store::acl::user::merge_selectors;
use redstart_store::spec::{Categories, NO_AUTH, Spec};

use crate::cli::reply::Reply;
use crate::printable;

/// The categories, such as `@read`, of each command and subcommand of a server that ACL rules can deny.
pub struct CommandTable(BTreeMap<String, BTreeSet<String>>);

impl CommandTable {
    /// Parses the reply to COMMAND.
    pub fn parse(reply: &Reply) -> CommandTable {
        fn part(command: &Reply, at: usize) -> &[Reply] {
            command.elements().get(at).map_or(&[], Reply::elements)
        }
        let words = |command, at| part(command, at).iter().filter_map(Reply::text).map(printable);
        let all = reply.elements().iter().flat_map(|command| part(command, 9).iter().chain([command]));
        let deniable = all.filter(|command| !words(command, 2).any(|flag| flag == "no_auth"));
        let name = |command: &Reply| Some(printable(command.elements().first()?.text()?).to_ascii_lowercase());
        CommandTable(deniable.filter_map(|command| Some((name(command)?, words(command, 6).collect()))).collect())
    }

    /// Returns Redstart's table, which stands in for that of a server that denies COMMAND.
    pub fn built_in() -> CommandTable {
        let categories = |spec: &Spec| {
            let own = (0..).zip(Categories::NAMES).filter(|(bit, _)| spec.categories().has(Categories(1 << bit)));
            own.map(|(_, name)| format!("@{name}")).collect()
        };
        let deniable = specs::all().filter(|spec| !spec.flags.has(NO_AUTH));
        CommandTable(deniable.map(|spec| (spec.name.to_owned(), categories(spec))).collect())
    }

    /// Returns the categories of `command` or `command|argument`, or `None` if the server cannot run it.
    fn categories(&self, name: &str) -> Option<&BTreeSet<String>> {
        let without_subcommands = |name: &str| {
            let prefix = format!("{name}|");
            let has_subcommands = self.0.range(prefix.clone()..).next().is_some_and(|it| it.0.starts_with(&prefix));
            self.0.get(name).filter(|_| !has_subcommands)
        };
        without_subcommands(name).or_else(|| without_subcommands(name.split_once('|')?.0))
    }
}

/// The selectors of a user. A request is allowed if one of them allows it.
pub struct Permissions(Vec<Selector>);

struct Selector {
    /// The rules that start with `+` or `-`, in order and in lowercase.
    commands: Vec<String>,
    /// The patterns that can be read (`R`) or written (`W`), the channels (`&`) and the databases (`d`).
    scope: BTreeSet<(char, String)>,
}

/// The commands for which two users have different permissions.
#[derive(Default)]
pub struct Difference {
    pub by_rules: Vec<String>,
    /// The servers put these commands into different categories, and the two sets of rules would agree on one of them.
    pub by_release: Vec<String>,
}

impl Permissions {
    /// Parses the words of a line of ACL LIST that follow the name, without the flags and passwords.
    pub fn parse(words: &[String]) -> Option<Permissions> {
        let rules: Vec<String> = merge_selectors(words).ok()?.iter().map(|rule| printable(rule)).collect();
        let additional = rules.iter().filter_map(|rule| rule.strip_circumfix('(', ')'));
        let root = Selector::parse(rules.iter().map(String::as_str));
        Some(Permissions(additional.map(|inner| Selector::parse(inner.split(' '))).chain([root]).collect()))
    }

    /// Compares two users on the commands that both of their servers have. `has_original_text` is false if both servers
    /// derive the printed rules from their own categories, so that the rules mean nothing with the other's table.
    pub fn compare(
        [(a, table_a), (b, table_b)]: [(&Permissions, &CommandTable); 2],
        has_original_text: bool,
    ) -> Difference {
        // A rule can also name a first argument, as in `+select|0`.
        let in_rules = a.0.iter().chain(&b.0).flat_map(|selector| &selector.commands).map(|rule| &rule[1..]);
        let names: BTreeSet<&str> = table_a.0.keys().chain(table_b.0.keys()).map(|it| &**it).chain(in_rules).collect();
        let mut difference = Difference::default();
        for name in names {
            let (Some(in_a), Some(in_b)) = (table_a.categories(name), table_b.categories(name)) else { continue };
            let is_equal = |table_a, table_b| {
                let (a, b) = (a.allowing(name, table_a), b.allowing(name, table_b));
                let includes = |wide: &[&Selector], narrow: &[&Selector]| {
                    let has_channels = in_a.contains("@pubsub");
                    narrow.iter().all(|narrow| wide.iter().any(|wide| wide.includes_scope(narrow, has_channels)))
                };
                includes(&a, &b) && includes(&b, &a)
            };
            if !is_equal(table_a, table_b) {
                let is_by_release =
                    in_a != in_b && (!has_original_text || is_equal(table_a, table_a) || is_equal(table_b, table_b));
                let list = if is_by_release { &mut difference.by_release } else { &mut difference.by_rules };
                list.push(name.to_owned());
            }
        }
        difference
    }

    /// Returns the selectors that allow a command. In each, the last rule that applies to the command decides.
    fn allowing(&self, name: &str, table: &CommandTable) -> Vec<&Selector> {
        let names = [name, name.split_once('|').map_or(name, |(container, _)| container)];
        let is_in = |name: &str, category: &str| table.0.get(name).is_some_and(|own| own.contains(category));
        let applies = |target: &str| target == "@all" || names.iter().any(|it| *it == target || is_in(it, target));
        let allows = |selector: &&Selector| {
            selector.commands.iter().rfind(|rule| applies(&rule[1..])).is_some_and(|rule| rule.starts_with('+'))
        };
        self.0.iter().filter(allows).collect()
    }
}

impl Selector {
    fn parse<'a>(rules: impl Iterator<Item = &'a str>) -> Selector {
        // A server that cannot restrict channels or databases prints no rule for them.
        let mut scope = BTreeSet::from(['&', 'd'].map(|kind| (kind, "*".to_owned())));
        let mut commands = Vec::new();
        for rule in rules {
            if rule.starts_with(['+', '-']) {
                commands.push(rule.to_ascii_lowercase());
            } else if rule == "resetchannels" {
                scope.retain(|(kind, _)| *kind != '&');
            } else if let Some(channel) = rule.strip_prefix('&') {
                scope.insert(('&', channel.to_owned()));
            } else if rule == "resetdbs" || rule.starts_with("db=") {
                scope.retain(|(kind, _)| *kind != 'd');
                let list = rule.strip_prefix("db=").unwrap_or_default();
                scope.extend(list.split_terminator(',').map(|db| ('d', db.to_owned())));
            } else if let Some((access, pattern)) = rule.split_once('~').filter(|_| !rule.starts_with('(')) {
                let access = access.strip_prefix('%').unwrap_or("RW");
                scope.extend(access.chars().map(|kind| (kind, pattern.to_owned())));
            }
        }
        Selector { commands, scope }
    }

    fn includes_scope(&self, other: &Selector, has_channels: bool) -> bool {
        let mut needed = other.scope.iter().filter(|(kind, _)| has_channels || *kind != '&');
        needed.all(|item| self.scope.contains(item) || self.scope.contains(&(item.0, "*".to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compare(a: (&str, &CommandTable), b: (&str, &CommandTable)) -> Difference {
        let parse = |rules: &str| Permissions::parse(&rules.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap();
        Permissions::compare([(&parse(a.0), a.1), (&parse(b.0), b.1)], true)
    }

    #[test]
    fn rules_are_compared_by_their_effect() {
        let table = CommandTable::built_in();
        for (a, b, expected) in [
            ("~* -@all +@read -keys +ping -scan", "~* -@all +@read -scan -keys +ping", ""),
            ("~* -@all +@transaction -watch", "%R~* %W~* -@all +multi +exec +discard +unwatch", ""),
            ("~a &* alldbs -@all +get", "resetchannels -@all (~a resetchannels -@all +get)", ""),
            ("-@all (~a -@all +get) (~b -@all +set)", "~b -@all +set (~a -@all +get)", ""),
            ("~* +@all -auth", "~* +@all", ""),
            ("~* -@all +@read -keys", "~* -@all -keys +@read", "keys"),
            ("~* -@all +config", "~* -@all +config -config|set", "config|set"),
            ("-@all +select|0", "-@all +select|1", "select|0 select|1"),
            ("~a -@all +get", "%R~a -@all +get", "get"),
            ("~a db=1 -@all +get", "~a db=1,2 -@all +get", "get"),
            ("resetchannels &a -@all +publish +get", "-@all +publish +get", "publish"),
            ("-@all (~a -@all +get) (~b -@all +set)", "-@all (~b -@all +get) (~a -@all +set)", "get set"),
        ] {
            let difference = compare((a, &table), (b, &table));
            assert_eq!((difference.by_rules.join(" "), difference.by_release.len()), (expected.to_owned(), 0), "{a}");
        }
    }

    #[test]
    fn each_server_is_judged_by_its_own_commands() {
        let row = |(name, categories): (&str, &str)| (name.into(), categories.split(' ').map(str::to_owned).collect());
        let old = [("get", "@read"), ("post", "@read"), ("select", "@keyspace"), ("client", "@slow")];
        let new =
            [("get", "@read"), ("lcs", "@read"), ("select", "@fast"), ("client", "@slow"), ("client|id", "@slow")];
        let (old, new) = (CommandTable(old.map(row).into()), CommandTable(new.map(row).into()));
        let same = compare(("-@all +get +post +@keyspace +client|id", &old), ("-@all +@read +@slow +@keyspace", &new));
        assert_eq!((same.by_rules, same.by_release), (vec![], vec!["select".to_owned()]));
        let [all, derived] = [&["+@all"][..], &["+@all", "-select"]]
            .map(|rules| Permissions::parse(&rules.iter().map(|rule| rule.to_string()).collect::<Vec<_>>()).unwrap());
        assert_eq!(Permissions::compare([(&all, &old), (&derived, &new)], false).by_release, ["select"]);
        assert_eq!(compare(("+@all", &old), ("+@all -select", &new)).by_rules, ["select"]);
        assert_eq!(compare(("-@all +@read +client", &old), ("-@all +lcs", &new)).by_rules, ["client|id", "get"]);
    }
}
