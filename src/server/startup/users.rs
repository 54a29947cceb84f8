//! Validation of the `user` lines of a configuration, so that their errors are reported with all others.
//!
//! Finds invalid ACL rules and users declared twice in one file. As in Redis 7.0.15, unknown command names are detected
//! later in startup, when the users are loaded.
//!
//! Counterpart in C Redis: `ACLAppendUserForLoading`.

use redstart_store::acl::{Commands, RuleContext, RuleError, User, file_syntax, line_rules};
use redstart_store::config::parse::LoadedConfig;
use redstart_store::config::{AclPubsubDefault, Config, Finding, Mode, Origin, RawDirective, Severity};

use crate::exec::registry::Registry;

/// The advice that replaces the wrong word in the log.
const WORD_IS_HIDDEN: &str =
    "redis-server --check-config names the wrong word; it is not logged, because it may be a password";

pub fn validate(loaded: &mut LoadedConfig, mode: Mode) {
    let config = &loaded.config;
    if config.user.is_empty() {
        return;
    }
    let commands = commands(mode);
    for (index, line) in config.user.iter().enumerate() {
        let (name, rules) = (&line.words[0], &line.words[1..]);
        // Only a duplicate in the same file is an error; a later file may redeclare a user. CONFIG REWRITE relies on
        // this, because it does not modify included files.
        let is_same_user =
            |earlier: &RawDirective| earlier.words[0] == *name && earlier.origin.source == line.origin.source;
        let is_duplicate = config.user[..index].iter().any(is_same_user);
        let error =
            if is_duplicate { Some(RuleError::Duplicate.message()) } else { rule_error(rules, &commands, config) };
        if let Some(text) = error {
            let reason = format!("Error in user declaration '{}': {text}", name.escape_ascii());
            let advice = (text == RuleError::Syntax.message()).then(|| WORD_IS_HIDDEN.to_owned());
            loaded.findings.push(Finding::new(Severity::Error, &line.origin, reason).with_suggestion(advice));
        }
    }
}

/// Names the wrong words in the syntax errors of `user` lines, and adds a note for each such line of the ACL file. The
/// result is for `--check-config` only, because a wrong word may be a password that lacks its `>`.
pub fn name_wrong_words(findings: &mut Vec<Finding>, config: &Config, mode: Mode) {
    let commands = commands(mode);
    for finding in findings.iter_mut().filter(|finding| finding.suggestion.as_deref() == Some(WORD_IS_HIDDEN)) {
        let line =
            config.user.iter().find(|line| line.origin.source == finding.source && line.origin.line == finding.line);
        finding.suggestion = line.and_then(|line| wrong_word(&line.words[1..], &commands, config));
    }
    file_syntax::for_each_line(&acl_file(config), |line, words| {
        let [b"user", _, rules @ ..] = words else { return };
        let origin = Origin { source: config.aclfile.clone(), line, text: String::new() };
        findings.extend(wrong_word(rules, &commands, config).map(|text| Finding::new(Severity::Note, &origin, text)));
    });
}

/// Returns the warnings that the server logs when it has loaded the ACL file.
pub fn acl_file_warnings(config: &Config) -> Vec<Finding> {
    file_syntax::warnings(&acl_file(config), &config.aclfile)
}

fn acl_file(config: &Config) -> Vec<u8> {
    // Startup reports a file that cannot be read.
    std::fs::read(&config.aclfile).unwrap_or_default()
}

fn commands(mode: Mode) -> Commands {
    Commands::new(Registry::new(mode).entries().map(|(_, command)| command.spec))
}

/// Applies `rules` to a new user. Returns the rejected rules with their errors, or `None` for an unclosed selector.
fn rejected_rules(
    rules: &[impl AsRef<[u8]>],
    commands: &Commands,
    config: &Config,
) -> Option<Vec<(RuleError, Vec<u8>)>> {
    let grammar = RuleContext { commands, all_channels: config.acl_pubsub_default == AclPubsubDefault::Allchannels };
    let mut user = User::new(b"", grammar);
    let rules = line_rules(rules).ok()?.into_iter();
    Some(rules.filter_map(|rule| Some((user.apply(grammar, &rule).err()?, rule))).collect())
}

fn rule_error(rules: &[Vec<u8>], commands: &Commands, config: &Config) -> Option<&'static str> {
    let Some(rejected) = rejected_rules(rules, commands, config) else {
        return Some("Unmatched parenthesis in a selector");
    };
    rejected
        .into_iter()
        .map(|(error, _)| error)
        .find(|error| *error != RuleError::UnknownCommand)
        .map(RuleError::message)
}

/// Describes the first of `rules` that has a syntax error.
fn wrong_word(rules: &[impl AsRef<[u8]>], commands: &Commands, config: &Config) -> Option<String> {
    let (_, word) =
        rejected_rules(rules, commands, config)?.into_iter().find(|(error, _)| *error == RuleError::Syntax)?;
    Some(format!(
        "'{}' is not an ACL rule; a password starts with >, a key pattern with ~, a channel with &, a command with + or -",
        String::from_utf8_lossy(&word).escape_debug()
    ))
}
