//! Tab completion of arguments: index names, configuration parameters and INFO sections.
//!
//! Decides what the word being typed stands for. Key names are left to `keynames.rs`, whose connection and time limit
//! the other look-ups share.
//!
//! Counterpart in C Redis: none.

use redstart_store::spec::syntax;

use super::help;
use super::keynames::{KeySource, pattern, quote_if_needed, words};

/// The arguments of INFO. The server cannot list them, because `INFO everything` omits some sections.
const INFO_SECTIONS: &str = "all clients cluster commandstats cpu default errorstats everything hotkeys keyspace \
                             latencystats memory modules persistence replication search sentinel server stats tls";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NameKind {
    Index,
    Parameter,
    InfoSection,
}

/// Returns the start offset and the completions of the last word of `line`, or `None` if there are no names for that
/// word. Without `server`, only INFO sections are completed.
pub fn complete_argument(line: &str, server: Option<&KeySource>) -> Option<(usize, Vec<String>)> {
    let (start, words) = words(line)?;
    let Some(kind) = kind_of_last(&words) else { return server?.complete(line) };
    let typed = words.last()?;
    let prefix = if kind == NameKind::Index { typed.clone() } else { typed.to_ascii_lowercase() };
    let fetch = |command: &[&[u8]], step: usize| -> Option<Vec<Vec<u8>>> {
        let reply = server?.call(command).ok()?;
        Some(reply.elements().iter().step_by(step).filter_map(|name| name.text().map(<[u8]>::to_vec)).collect())
    };
    let mut names = match kind {
        NameKind::Index => fetch(&[b"FT._LIST"], 1)?,
        NameKind::Parameter => fetch(&[b"CONFIG", b"GET", &pattern(&prefix)], 2)?,
        NameKind::InfoSection => INFO_SECTIONS.split(' ').map(Vec::from).collect(),
    };
    names.retain(|name| name.starts_with(&prefix));
    names.sort();
    Some((start, names.iter().map(|name| quote_if_needed(name)).collect()))
}

fn kind_of_last(words: &[Vec<u8>]) -> Option<NameKind> {
    let (command, at) = (words.first()?.to_ascii_lowercase(), words.len() - 1);
    let subcommand = words.get(1).map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    match (command.as_slice(), subcommand.as_slice(), at) {
        (b"info", _, 1..) => Some(NameKind::InfoSection),
        (b"config", b"get", 2..) => Some(NameKind::Parameter),
        (b"config", b"set", 2..) if at.is_multiple_of(2) => Some(NameKind::Parameter),
        // The name after FT.CREATE must be a new one.
        ([b'f', b't', b'.', rest @ ..], _, 1..) if rest != b"create" => {
            let spec = help::commands().find(|spec| spec.name.as_bytes() == command)?;
            (syntax::parse(spec).get(at - 1)?.name == "index").then_some(NameKind::Index)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn argument_kinds_are_detected() {
        let kind = |line: &str| kind_of_last(&words(line).expect("balanced quotes").1);
        for line in ["FT.SEARCH ", "ft.info b", "ft.aliasadd a b", "ft.cursor read b", "ft.del b"] {
            assert_eq!(kind(line), Some(NameKind::Index), "{line}");
        }
        for line in ["config get ", "CONFIG GET a b", "config set a", "config set a 1 b"] {
            assert_eq!(kind(line), Some(NameKind::Parameter), "{line}");
        }
        for line in
            ["", "info", "config get", "config set a 1", "ft.create ", "ft.search i q", "ft.sugget k", "lindex k "]
        {
            assert_eq!(kind(line), None, "{line}");
        }
    }

    #[test]
    fn info_sections_are_completed_without_a_server() {
        assert_eq!(complete_argument("INFO cpu MEM", None), Some((9, vec!["memory".to_owned()])));
        assert_eq!(complete_argument("config get max", None), None);
    }
}
