//! Validation of the `user` lines of a configuration, so that their errors are reported with all others.
//!
//! Finds invalid ACL rules and users declared twice in one file. As in Redis 7.0.15, unknown command names are detected
//! later in startup, when the users are loaded.
//!
//! Counterpart in C Redis: `ACLAppendUserForLoading`.

use crate::acl::user::merge_selectors;
use crate::acl::{Commands, RuleContext, RuleError, User};
use crate::config::parse::LoadedConfig;
use crate::config::{AclPubsubDefault, Finding, Mode, RawDirective, Severity};
use crate::server::exec::registry::Registry;

pub fn validate(loaded: &mut LoadedConfig, mode: Mode) {
    let config = &loaded.config;
    if config.user.is_empty() {
        return;
    }
    let registry = Registry::new(mode);
    let commands = Commands::new(registry.entries().map(|(_, command)| command.spec));
    let all_channels = config.acl_pubsub_default == AclPubsubDefault::Allchannels;
    let grammar = RuleContext { commands: &commands, all_channels };
    for (index, line) in config.user.iter().enumerate() {
        let (name, rules) = (&line.words[0], &line.words[1..]);
        // Only a duplicate in the same file is an error; a later file may redeclare a user. CONFIG REWRITE relies on
        // this, because it does not modify included files.
        let is_same_user =
            |earlier: &RawDirective| earlier.words[0] == *name && earlier.origin.source == line.origin.source;
        let is_duplicate = config.user[..index].iter().any(is_same_user);
        let error = if is_duplicate { Some(RuleError::Duplicate.message()) } else { rule_error(name, rules, grammar) };
        if let Some(text) = error {
            let reason = format!("Error in user declaration '{}': {text}", name.escape_ascii());
            loaded.findings.push(Finding::new(Severity::Error, &line.origin, reason));
        }
    }
}

fn rule_error(name: &[u8], rules: &[Vec<u8>], grammar: RuleContext<'_>) -> Option<&'static str> {
    let Ok(rules) = merge_selectors(rules) else { return Some("Unmatched parenthesis in a selector") };
    let mut user = User::new(name, grammar);
    let mut errors = rules.iter().filter_map(|rule| user.apply(grammar, rule).err());
    errors.find(|error| *error != RuleError::UnknownCommand).map(RuleError::message)
}
