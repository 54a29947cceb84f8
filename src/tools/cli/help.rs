//! The `help` command, generated from the built-in command table.
//!
//! Prints the entry of a command, the entries of a group or general usage, and formats the syntax of a command's
//! arguments. The connected server is not consulted.
//!
//! Counterpart in C Redis: `cliOutputHelp`, `help.h`.

use std::collections::BTreeSet;
use std::io::{self, Write};

use redstart_server::commands::specs;
use redstart_store::spec::syntax::{self, Argument, ArgumentType};
use redstart_store::spec::{Categories, Group, Spec};

/// The repetition of a longer group of arguments is abbreviated, as in `[field ...]` or `[...]`.
const MAX_REPEATED_LEN: usize = 100;

const GENERAL: &str = "\
To look up commands:
      \"help @<group>\" lists the commands of a group
      \"help <command>\" describes one command
      \"help <tab>\" completes the name of a group or command
      \"quit\" ends redis-cli

To see what a key holds:
      \"peek <key>\" shows its type, its size and the start of its value

To set redis-cli preferences:
      \":set hints\" enable online hints
      \":set nohints\" disable online hints
      \":set nokeys\" disable <tab> completion of key, index and parameter names
      \":set json\" pretty-print JSON values
      \":set pager\" show long replies page by page ($PAGER)
      \":get <preference>\" print a preference as 1 or 0
Set your preferences in ~/.redisclirc
";

/// Prints the help for the arguments `words`. `version` is the version of redis-cli.
pub(crate) fn print_help(words: &[Vec<u8>], version: &str, out: &mut impl Write) -> io::Result<()> {
    if words.is_empty() {
        return write!(out, "redis-cli {version}\n{GENERAL}");
    }
    writeln!(out, "\r")?;
    let wanted = words.join(b" ".as_slice());
    let group = wanted.strip_prefix(b"@");
    let mut found: Vec<&Spec> = match group {
        Some(group) => commands_of_group(&String::from_utf8_lossy(group).to_ascii_lowercase()),
        None => commands().filter(|spec| starts_with_words(spec.name, &wanted)).collect(),
    };
    if found.is_empty() && group.is_some() {
        let groups: BTreeSet<&str> = commands().map(group_name).collect();
        return writeln!(out, "  The groups are: @{}\r\n\r", Vec::from_iter(groups).join(" @"));
    }
    found.sort_by_key(|spec| spec.name);
    found.into_iter().try_for_each(|spec| entry(spec, group.is_none(), out))
}

/// Returns the specifications of all commands and subcommands.
pub fn commands() -> impl Iterator<Item = &'static Spec> {
    specs::all()
}

/// Returns true for the variants of the search commands that only masters and the AOF use.
pub fn is_internal(spec: &Spec) -> bool {
    spec.name.starts_with('_') || (spec.name.starts_with("ft._") && spec.name != "ft._list")
}

/// Returns the commands of a group, or with a prefix such as `ts`. If there are none, returns those of the ACL category.
fn commands_of_group(name: &str) -> Vec<&'static Spec> {
    let listed = || commands().filter(|spec| !is_internal(spec));
    let has_prefix = |spec: &Spec| spec.name.split_once('.').is_some_and(|(prefix, _)| prefix == name);
    let found: Vec<&Spec> = listed().filter(|spec| group_name(spec) == name || has_prefix(spec)).collect();
    if !found.is_empty() {
        return found;
    }
    listed().filter(|spec| spec.categories().names().any(|category| category == name)).collect()
}

/// Returns true if the command name starts with the whole words in `wanted`, so that `config` also matches its
/// subcommands.
fn starts_with_words(name: &str, wanted: &[u8]) -> bool {
    let (name, len) = (name.replace('|', " "), wanted.len());
    name.as_bytes().get(..len).is_some_and(|head| head.eq_ignore_ascii_case(wanted))
        && matches!(name.as_bytes().get(len), None | Some(b' '))
}

fn entry(spec: &Spec, with_group: bool, out: &mut impl Write) -> io::Result<()> {
    let line = |out: &mut dyn Write, name: &str, text: &str| write!(out, "  \x1b[33m{name}:\x1b[0m {text}\r\n");
    write!(out, "  \x1b[1m{}\x1b[0m \x1b[90m{}\x1b[0m\r\n", name(spec), arguments(spec).join(" "))?;
    line(out, "summary", spec.summary.trim_end_matches('.'))?;
    line(out, "since", spec.since)?;
    if with_group {
        line(out, "group", group_name(spec))?;
    }
    writeln!(out, "\r")
}

/// Returns the name for `help @<group>`. The commands of a module are grouped by the ACL category of their data type.
pub fn group_name(spec: &Spec) -> &'static str {
    if spec.group != Group::Module {
        return spec.group.name();
    }
    // The categories of the modules follow all others. Only vector sets have none.
    Categories(spec.acl.0 & !(Categories::JSON.0 - 1)).names().next().unwrap_or("vectorset")
}

/// Returns the display name of a command, such as `CONFIG GET`.
pub fn name(spec: &Spec) -> String {
    spec.name.replace('|', " ").to_ascii_uppercase()
}

/// Returns the syntax of each argument, such as `key`, `[NX|XX]` or `[field value ...]`.
pub fn arguments(spec: &Spec) -> Vec<String> {
    syntax::parse(spec).iter().map(format_argument).collect()
}

fn format_argument(argument: &Argument) -> String {
    let of_parts = |between: &str| argument.arguments.iter().map(format_argument).collect::<Vec<_>>().join(between);
    let value = match argument.kind {
        ArgumentType::PureToken => String::new(),
        ArgumentType::OneOf => of_parts("|"),
        ArgumentType::Block => of_parts(" "),
        _ => argument.name.to_string(),
    };
    let Argument { optional, multiple, multiple_token, .. } = *argument;
    let is_choice = argument.kind == ArgumentType::OneOf;
    ArgumentSyntax { optional, multiple, multiple_token, is_choice, token: argument.token.map(str::to_owned) }
        .format(&value)
}

/// The token and flags that determine how an argument's syntax is displayed.
pub(crate) struct ArgumentSyntax {
    pub optional: bool,
    pub multiple: bool,
    /// Whether the keyword (token) is repeated before each value, as in `GET pattern [GET pattern ...]`.
    pub multiple_token: bool,
    /// Whether the value is a list of alternatives.
    pub is_choice: bool,
    pub token: Option<String>,
}

impl ArgumentSyntax {
    /// Formats the argument, using `value` as the text of its value.
    pub fn format(&self, value: &str) -> String {
        // Without brackets, the reader cannot tell where an alternative of several words ends.
        let is_enclosed = self.optional && !self.multiple && self.token.is_none();
        let needs_brackets = self.is_choice && value.contains(' ') && !is_enclosed;
        let value = if needs_brackets { format!("<{value}>") } else { value.to_owned() };
        let repeated = match value.split_once(' ').filter(|_| value.len() > MAX_REPEATED_LEN) {
            Some((first, _)) if first.starts_with(char::is_lowercase) => format!("{first} "),
            Some(_) => String::new(),
            None => format!("{value} "),
        };
        let once = match (self.token.as_deref(), value.as_str()) {
            (Some(""), value) => format!("\"\" {value}").trim_end().to_owned(),
            (Some(token), "") => token.to_owned(),
            (Some(token), value) => format!("{token} {value}"),
            (None, value) => value.to_owned(),
        };
        let text = match (self.multiple, self.multiple_token) {
            (false, _) => once,
            (true, true) => format!("{once} [{once} ...]"),
            (true, false) => format!("{once} [{repeated}...]"),
        };
        if self.optional { format!("[{text}]") } else { text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn help_for(words: &[&str]) -> String {
        let mut out = Vec::new();
        let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_bytes().to_vec()).collect();
        print_help(&words, "7.0.15", &mut out).expect("memory");
        String::from_utf8(out).expect("text")
    }

    #[test]
    fn help_for_a_command_shows_its_syntax() {
        assert!(
            help_for(&["get"]).starts_with("\r\n  \x1b[1mGET\x1b[0m \x1b[90mkey\x1b[0m\r\n  \x1b[33msummary:\x1b[0m ")
        );
        assert!(help_for(&["mset"]).contains("key value [key value ...]"));
        assert!(help_for(&["zunion"]).contains("[WEIGHTS weight [weight ...]]"));
        assert!(
            help_for(&["CONFIG"]).contains("CONFIG REWRITE") && !help_for(&["config", "get"]).contains("CONFIG SET")
        );
        assert_eq!(help_for(&["nothing"]), "\r\n");
    }

    #[test]
    fn help_shows_the_options_of_search_commands() {
        for (command, text) in [
            ("ft.create", "|NUMERIC|GEO|VECTOR FLAT|HNSW count"),
            ("ft.create", " [field ...]"),
            ("ft.alter", "SCHEMA ADD field"),
            ("ft.search", "[SORTBY field [ASC|DESC]]"),
            ("ft.aggregate", "[GROUPBY count"),
        ] {
            assert!(help_for(&[command]).contains(text), "{}", help_for(&[command]));
        }
    }

    #[test]
    fn help_knows_module_groups_prefixes_and_acl_categories() {
        for (group, member, other) in [
            ("@search", "FT.SUGADD", "FT._CREATEIFNX"),
            ("@timeseries", "TS.MRANGE", "VADD"),
            ("@ts", "TS.ADD", "VADD"),
            ("@BLOOM", "BF.ADD", "CF.ADD"),
            ("@cuckoo", "CF.ADD", "BF.ADD"),
            ("@vectorset", "VSIM", "TOPK.ADD"),
            ("@sortedset", "ZADD", "SADD"),
            ("@dangerous", "FLUSHALL", "APPEND"),
        ] {
            let text = help_for(&[group]);
            assert!(text.contains(member) && !text.contains(other), "{group}");
        }
        assert!(commands().all(|spec| group_name(spec) != "vectorset" || spec.name.starts_with('v')));
    }

    #[test]
    fn help_for_a_group_lists_its_commands() {
        let text = help_for(&["@hyperloglog"]);
        assert!(text.contains("PFADD") && text.contains("PFMERGE") && !text.contains("group:"));
        assert!(help_for(&["@json"]).contains("JSON.SET") && !help_for(&["@bf"]).contains("CF.ADD"));
        assert!(help_for(&["@nothing"]).contains("The groups are: @array @bitmap @bloom "));
        assert!(help_for(&[]).starts_with("redis-cli 7.0.15\nTo look up commands"));
    }
}
