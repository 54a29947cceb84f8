//! The `help` command, generated from the built-in command table.
//!
//! Prints the entry of a command, the entries of a group or general usage, and formats the syntax of a command's
//! arguments. The connected server is not consulted.
//!
//! Counterpart in C Redis: `cliOutputHelp`, `help.h`.

use std::io::{self, Write};

use crate::server::commands::specs;
use crate::spec::Spec;
use crate::spec::syntax::{self, Argument, ArgumentType};

const GENERAL: &str = "\
To get help about Redis commands type:
      \"help @<group>\" to get a list of commands in <group>
      \"help <command>\" for help on <command>
      \"help <tab>\" to get a list of possible help topics
      \"quit\" to exit

To see what a key holds:
      \"peek <key>\" shows its type, its size and the start of its value

To set redis-cli preferences:
      \":set hints\" enable online hints
      \":set nohints\" disable online hints
      \":set nokeys\" disable <tab> completion of key names
      \":set json\" pretty-print JSON values
      \":set pager\" show long replies page by page ($PAGER)
      \":get <preference>\" print a preference as 1 or 0
Set your preferences in ~/.redisclirc
";

/// Prints the help for the arguments `words`. `version` is the version of redis-cli.
pub fn print_help(words: &[Vec<u8>], version: &str, out: &mut impl Write) -> io::Result<()> {
    if words.is_empty() {
        return write!(out, "redis-cli {version}\n{GENERAL}");
    }
    writeln!(out, "\r")?;
    let wanted = words.join(b" ".as_slice());
    let group = wanted.strip_prefix(b"@");
    let mut commands: Vec<&Spec> = specs::DATA.iter().chain(&specs::SERVER).collect();
    commands.sort_by_key(|spec| spec.name);
    for spec in commands {
        let is_match = match group {
            Some(group) => group.eq_ignore_ascii_case(group_name(spec).as_bytes()),
            None => starts_with_words(spec.name, &wanted),
        };
        if is_match {
            entry(spec, group.is_none(), out)?;
        }
    }
    Ok(())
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

/// Returns the name for `help @<group>`. The commands of a module are grouped by their prefix, such as `json` or `bf`.
pub fn group_name(spec: &Spec) -> &'static str {
    spec.name.split_once('.').map_or(spec.group.name(), |(prefix, _)| prefix)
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
    ArgumentSyntax { optional, multiple, multiple_token, token: argument.token.map(str::to_owned) }.format(&value)
}

/// The token and flags that determine how an argument's syntax is displayed.
pub struct ArgumentSyntax {
    pub optional: bool,
    pub multiple: bool,
    /// Whether the keyword (token) is repeated before each value, as in `GET pattern [GET pattern ...]`.
    pub multiple_token: bool,
    pub token: Option<String>,
}

impl ArgumentSyntax {
    /// Formats the argument, using `value` as the text of its value.
    pub fn format(&self, value: &str) -> String {
        let once = match (self.token.as_deref(), value) {
            (Some(""), value) => format!("\"\" {value}").trim_end().to_owned(),
            (Some(token), "") => token.to_owned(),
            (Some(token), value) => format!("{token} {value}"),
            (None, value) => value.to_owned(),
        };
        let text = match (self.multiple, self.multiple_token) {
            (false, _) => once,
            (true, true) => format!("{once} [{once} ...]"),
            (true, false) => format!("{once} [{value} ...]"),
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
    fn help_for_a_group_lists_its_commands() {
        let text = help_for(&["@hyperloglog"]);
        assert!(text.contains("PFADD") && text.contains("PFMERGE") && !text.contains("group:"));
        assert!(help_for(&["@json"]).contains("JSON.SET") && !help_for(&["@bf"]).contains("CF.ADD"));
        assert!(help_for(&[]).starts_with("redis-cli 7.0.15\nTo get help"));
    }
}
