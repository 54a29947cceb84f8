//! The parts of CONFIG GET and CONFIG SET that need no server state.
//!
//! Selects parameters by pattern, and sets several parameters atomically, with the error messages and error precedence
//! of Redis 7.0.15. The caller applies the new `Config`; if that fails, it keeps the old one and replies with
//! `apply_failed`. If applying cannot fail, `set_one` avoids copying the `Config`.
//!
//! Counterpart in C Redis: `configGetCommand`, `configSetCommand`.

use redstart_base::glob::{self, Case};

use super::Config;
use super::directive::{Change, Directive, Flags};
use super::newer::{self, UnsupportedDirective};
use super::table::{lookup, table};

/// The text of an error reply, including the error code but not the leading `-` or the trailing CRLF.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReplyText(pub Vec<u8>);

impl ErrorReplyText {
    /// Concatenates `parts`, replacing CR and LF with spaces because they would break the protocol.
    fn new(parts: &[&[u8]]) -> ErrorReplyText {
        let blank = |byte: u8| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
        ErrorReplyText(parts.concat().into_iter().map(blank).collect())
    }
}

/// The server and client state that CONFIG SET depends on.
#[derive(Clone, Copy, Debug)]
pub struct SetContext {
    /// Whether a dataset is being loaded.
    pub loading: bool,
    /// Whether the client may set the parameters guarded by `enable-protected-configs`.
    pub protected: bool,
}

/// A parameter that CONFIG GET or CONFIG SET can name.
enum Parameter {
    Supported(&'static Directive),
    /// A directive from a Redis or Valkey release newer than Redis 7.0. It has no effect.
    Unsupported(UnsupportedDirective),
}

impl Parameter {
    /// An unlisted `search-` name exists only if the configuration file has it, so that CONFIG SET rejects typing errors.
    fn find(config: &Config, name: &[u8]) -> Option<Parameter> {
        let unsupported = || newer::find(name).filter(|later| later.get(config).is_some());
        lookup(name).map(Parameter::Supported).or_else(|| unsupported().map(Parameter::Unsupported))
    }

    fn get(&self, config: &Config) -> Option<Vec<u8>> {
        match self {
            Parameter::Supported(directive) => Some(directive.get(config)),
            Parameter::Unsupported(later) => later.get(config),
        }
    }
}

/// Returns the names and values of the parameters that match `patterns`, for CONFIG GET.
///
/// Each name appears once, spelled as it was requested. An alias is matched and returned as a separate name. Hidden
/// parameters match only by exact name. So do the unsupported directives of newer Redis releases, unless they have been
/// set.
pub fn get_many<P: AsRef<[u8]>>(config: &Config, patterns: &[P]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    let mut add = |name: &[u8], parameter: Parameter| {
        if !found.iter().any(|(known, _)| known.eq_ignore_ascii_case(name)) {
            found.extend(parameter.get(config).map(|value| (name.to_vec(), value)));
        }
    };
    for pattern in patterns {
        let pattern = pattern.as_ref();
        if !pattern.iter().any(|byte| b"[*?".contains(byte)) {
            if let Some(parameter) = Parameter::find(config, pattern) {
                add(pattern, parameter);
            }
            continue;
        }
        let matches = |name: &str| glob::matches(pattern, name.as_bytes(), Case::Insensitive);
        for directive in table().filter(|directive| !directive.has(Flags::HIDDEN)) {
            let names = directive.names().filter(|name| matches(name));
            names.for_each(|name| add(name.as_bytes(), Parameter::Supported(directive)));
        }
        for name in config.unsupported.keys().filter(|name| matches(name)).map(|name| name.as_bytes()) {
            Parameter::find(config, name).into_iter().for_each(|parameter| add(name, parameter));
        }
    }
    found
}

/// Splits a CONFIG SET value into the arguments for `directive`.
pub(crate) fn split_value(directive: &Directive, value: &[u8]) -> Vec<Vec<u8>> {
    if !directive.has(Flags::MULTI_ARG) {
        vec![value.to_vec()]
    } else if value.is_empty() {
        Vec::new()
    } else {
        value.split(|&byte| byte == b' ').map(<[u8]>::to_vec).collect()
    }
}

/// Returns a copy of `config` with all `pairs` set, and the directives whose value changed. The copy is `None` if every
/// value already matches, which is common with tools that set the same values repeatedly.
pub fn set_many<B: AsRef<[u8]>>(
    config: &Config,
    pairs: &[(B, B)],
    context: SetContext,
) -> Result<(Option<Config>, Vec<&'static Directive>), ErrorReplyText> {
    let parameters = resolve_settable(config, pairs, context)?;
    let mut next: Option<Config> = None;
    let mut changed = Vec::new();
    for (parameter, (name, value)) in parameters.into_iter().zip(pairs) {
        let value = value.as_ref();
        if matches!(parameter, Parameter::Supported(it) if it.is_already_set_to(next.as_ref().unwrap_or(config), value))
        {
            continue;
        }
        let next = next.get_or_insert_with(|| config.clone());
        let directive = match parameter {
            Parameter::Supported(directive) => directive,
            Parameter::Unsupported(later) => {
                later.set(next, value).map_err(|reason| set_failed(later.name.as_bytes(), reason.as_bytes()))?;
                continue;
            }
        };
        match set_value(next, directive, name.as_ref(), value)? {
            Change::Changed => changed.push(directive),
            Change::Same => {}
        }
    }
    Ok((next, changed))
}

/// Like `set_many`, but sets one directive in place. No rollback copy is needed, because a rejected value leaves
/// `config` unchanged.
pub fn set_one(
    config: &mut Config,
    directive: &Directive,
    (name, value): (&[u8], &[u8]),
    context: SetContext,
) -> Result<Change, ErrorReplyText> {
    resolve_settable(config, &[(name, value)], context)?;
    if directive.is_already_set_to(config, value) {
        Ok(Change::Same)
    } else {
        set_value(config, directive, name, value)
    }
}

fn set_value(config: &mut Config, directive: &Directive, name: &[u8], value: &[u8]) -> Result<Change, ErrorReplyText> {
    let outcome = directive.set(config, &split_value(directive, value));
    outcome.map_err(|error| set_failed(&name.to_ascii_lowercase(), error.0.as_bytes()))
}

/// Looks up the parameters in `pairs` and checks that each may be set now. Returns the first error.
fn resolve_settable<B: AsRef<[u8]>>(
    config: &Config,
    pairs: &[(B, B)],
    context: SetContext,
) -> Result<Vec<Parameter>, ErrorReplyText> {
    let mut parameters: Vec<Parameter> = Vec::with_capacity(pairs.len());
    for (name, _) in pairs {
        let name = name.as_ref();
        let Some(parameter) = Parameter::find(config, name) else {
            return Err(ErrorReplyText::new(&[
                b"ERR Unknown option or number of arguments for CONFIG SET - '",
                name,
                b"'",
            ]));
        };
        let has = |flag| matches!(parameter, Parameter::Supported(directive) if directive.has(flag));
        if has(Flags::IMMUTABLE) {
            return Err(set_failed(name, b"can't set immutable config"));
        }
        if has(Flags::PROTECTED) && !context.protected {
            return Err(set_failed(name, b"can't set protected config"));
        }
        if has(Flags::DENY_LOADING) && context.loading {
            return Err(ErrorReplyText::new(&[b"LOADING Redis is loading the dataset in memory"]));
        }
        // Quirk: a directive and its alias do not count as duplicates; the last value wins (see
        // `set_does_not_treat_alias_as_duplicate`).
        let same_name = |(earlier, _): &(B, B)| earlier.as_ref().eq_ignore_ascii_case(name);
        if pairs[..parameters.len()].iter().any(same_name) {
            return Err(set_failed(name, b"duplicate parameter"));
        }
        parameters.push(parameter);
    }
    Ok(parameters)
}

/// Returns the CONFIG SET error reply for a valid value that the server failed to apply.
pub fn apply_failed(directive: &Directive, reason: &str) -> ErrorReplyText {
    set_failed(directive.name.as_bytes(), reason.as_bytes())
}

fn set_failed(name: &[u8], reason: &[u8]) -> ErrorReplyText {
    ErrorReplyText::new(&[b"ERR CONFIG SET failed (possibly related to argument '", name, b"') - ", reason])
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT_CONTEXT: SetContext = SetContext { loading: false, protected: false };

    fn names(patterns: &[&str]) -> Vec<String> {
        let found = get_many(&Config::default(), patterns);
        found.into_iter().map(|(name, _)| String::from_utf8(name).unwrap()).collect()
    }

    fn set(config: &mut Config, pairs: &[(&str, &str)]) -> Result<Vec<&'static str>, String> {
        set_in(config, pairs, DEFAULT_CONTEXT)
    }

    fn set_in(config: &mut Config, pairs: &[(&str, &str)], context: SetContext) -> Result<Vec<&'static str>, String> {
        match set_many(config, pairs, context) {
            Ok((updated, changed)) => {
                *config = updated.unwrap_or_else(|| config.clone());
                Ok(changed.into_iter().map(|directive| directive.name).collect())
            }
            Err(text) => Err(String::from_utf8(text.0).unwrap()),
        }
    }

    #[test]
    fn get_returns_each_matching_name_or_alias_once() {
        assert_eq!(names(&["SAVE", "save"]), ["SAVE"]);
        assert_eq!(
            names(&["repl-ping-*", "REPL-ping-slave-period"]),
            ["repl-ping-replica-period", "repl-ping-slave-period"]
        );
        assert_eq!(
            names(&["maxmemory", "maxmemory-s*", "b?nd", "*of"]),
            ["maxmemory", "maxmemory-samples", "bind", "replicaof", "slaveof"]
        );
        assert_eq!(names(&["lua-*"]), ["lua-time-limit"]);
        assert!(names(&["nothing", "no*thing", ""]).is_empty());
    }

    #[test]
    fn get_returns_hidden_parameters_only_by_exact_name() {
        assert_eq!(names(&["key-load-delay"]), ["key-load-delay"]);
        assert!(names(&["key-load-dela?"]).is_empty());
    }

    #[test]
    fn get_returns_newer_directives_by_exact_name_or_once_set() {
        assert_eq!(names(&["primaryauth", "MPTCP", "mp*"]), ["primaryauth", "MPTCP"]);
        let mut config = Config::default();
        assert_eq!(set(&mut config, &[("mptcp", "yes"), ("primaryuser", "u")]), Ok(vec!["masteruser"]));
        let found = get_many(&config, &["m*tcp", "masteruser"]);
        assert_eq!(found, [(b"mptcp".to_vec(), b"yes".to_vec()), (b"masteruser".to_vec(), b"u".to_vec())]);
        let expected_error = "ERR CONFIG SET failed (possibly related to argument 'MPTCP') - duplicate parameter";
        assert_eq!(set(&mut config, &[("mptcp", "no"), ("MPTCP", "no")]), Err(expected_error.to_owned()));
    }

    #[test]
    fn set_multiple_parameters_returns_the_changed_ones() {
        let mut config = Config::default();
        let pairs = [("maxmemory", "12.5gb"), ("timeout", "0"), ("SAVE", "3000 5"), ("slave-priority", "7")];
        assert_eq!(set(&mut config, &pairs), Ok(vec!["maxmemory", "save", "replica-priority"]));
        assert_eq!(config.maxmemory, 13_421_772_800);
        assert_eq!(config.replica_priority, 7);
    }

    #[test]
    fn set_with_one_invalid_value_changes_nothing() {
        let mut config = Config::default();
        let pairs = [("maxmemory", "1"), ("maxmemory-clients", "200%"), ("client-query-buffer-limit", "bad")];
        let expected_error = "ERR CONFIG SET failed (possibly related to argument 'maxmemory-clients') - \
                       percentage argument must be less or equal to 100";
        assert_eq!(set(&mut config, &pairs), Err(expected_error.to_owned()));
        assert_eq!(config, Config::default());
    }

    #[test]
    fn set_errors_use_the_requested_name() {
        let mut config = Config::default();
        let cases = [
            (
                ("Daemonize", "yes"),
                "ERR CONFIG SET failed (possibly related to argument 'Daemonize') - can't set immutable config",
            ),
            (("dir", "/"), "ERR CONFIG SET failed (possibly related to argument 'dir') - can't set protected config"),
            (("a\r\nb", "/"), "ERR Unknown option or number of arguments for CONFIG SET - 'a  b'"),
            (
                ("Slave-Priority", "x"),
                "ERR CONFIG SET failed (possibly related to argument 'slave-priority') - \
                 argument couldn't be parsed into an integer",
            ),
            (("save", "9001"), "ERR CONFIG SET failed (possibly related to argument 'save') - Invalid save parameters"),
        ];
        for (pair, expected_error) in cases {
            assert_eq!(set(&mut config, &[pair]), Err(expected_error.to_owned()));
        }
    }

    #[test]
    fn set_rejects_duplicate_parameter() {
        let expected_error = "ERR CONFIG SET failed (possibly related to argument 'SaVe') - duplicate parameter";
        assert_eq!(set(&mut Config::default(), &[("save", ""), ("SaVe", "")]), Err(expected_error.to_owned()));
    }

    #[test]
    fn set_does_not_treat_alias_as_duplicate() {
        let mut config = Config::default();
        let pairs = [("replica-priority", "1"), ("slave-priority", "2")];
        assert!(set(&mut config, &pairs).is_ok());
        assert_eq!(config.replica_priority, 2);
    }

    #[test]
    fn set_of_protected_parameter_requires_permission() {
        let mut config = Config::default();
        assert!(set(&mut config, &[("dbfilename", "x")]).is_err());
        let allowed = SetContext { loading: false, protected: true };
        assert_eq!(set_in(&mut config, &[("dbfilename", "x")], allowed), Ok(vec!["dbfilename"]));
    }

    #[test]
    fn set_rejects_some_parameters_while_loading() {
        let loading = SetContext { loading: true, protected: true };
        let expected_error = "LOADING Redis is loading the dataset in memory";
        assert_eq!(set_in(&mut Config::default(), &[("appendonly", "yes")], loading), Err(expected_error.to_owned()));
        assert_eq!(set_in(&mut Config::default(), &[("loglevel", "debug")], loading), Ok(vec!["loglevel"]));
    }

    #[test]
    fn set_splits_lists_at_single_spaces() {
        let mut config = Config::default();
        assert!(set(&mut config, &[("save", "900  1")]).is_err());
        assert_eq!(set(&mut config, &[("save", "")]), Ok(vec!["save"]));
        assert!(config.save.is_empty());
        assert_eq!(set(&mut config, &[("bind", "")]), Ok(vec!["bind"]));
        assert!(config.bind.is_empty());
    }
}
