//! Loading and saving ACL users: `user` directives and `aclfile`.
//!
//! Covers loading at startup, ACL LOAD and ACL SAVE.
//!
//! Invariants: an ACL file is loaded and replaced atomically. Users are defined either in the configuration or in an
//! ACL file, never in both.
//!
//! Counterpart in C Redis: `ACLLoadUsersAtStartup`, `ACLLoadFromFile`, `ACLSaveToFile`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_os::sys::log::user_data;
use redstart_store::acl::users::{DEFAULT, read_file};
use redstart_store::acl::{User, UserId, file_syntax, has_spaces, line_rules};
use redstart_store::call::{ClientIndex, CmdError};
use redstart_store::config::Config;
use redstart_store::config::check::{DefaultUser, ignored_password};

use crate::Server;
use crate::client::acl::AclState;
use crate::config::file::rewrite_with_secrets;

/// Mode of a new ACL file. Owner-only, because the file contains password hashes.
const NEW_FILE_MODE: u32 = 0o600;

const ERR_USERS_AND_ACLFILE: &str =
    "The configuration has both 'user' lines and 'aclfile'. Move the users into the ACL file, or remove 'aclfile'.";

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. Set 'aclfile', or save the users \
    with CONFIG REWRITE.";

impl AclState {
    /// Logs a deprecation warning, as Redis 7.0 does, for rules that allow a command only with a specific first
    /// argument.
    pub fn warn_of_first_args(&self, rule: &[u8]) {
        for offender in self.commands.first_arg_rules(rule) {
            log::warn!(
                "The ACL rule +{} is deprecated, because it allows a command only with a certain first argument",
                offender.escape_ascii()
            );
        }
    }

    fn load_user_line(&mut self, config: &Config, index: usize) -> Result<(), String> {
        let grammar = self.grammar(config);
        let words = &config.user[index].words;
        let name = &words[0];
        if has_spaces(name) {
            return Err("Critical error while loading ACLs: Spaces not allowed in ACL usernames".to_owned());
        }
        let shown = user_data(name.escape_ascii());
        let rules = line_rules(&words[1..])
            .map_err(|_| format!("Unmatched parenthesis in the selectors of the user named '{shown}'"))?;
        // A `user default` line discards the default user's initial settings.
        let mut user = User::new(name, grammar);
        if name == DEFAULT {
            user.apply(grammar, b"reset").map_err(|error| error.message().to_owned())?;
        }
        for rule in &rules {
            self.warn_of_first_args(rule);
            user.apply(grammar, rule).map_err(|error| {
                let rule = rule.escape_ascii();
                format!("Error loading ACL rule '{rule}' for the user named '{shown}': {}", error.message())
            })?;
        }
        if name == DEFAULT {
            user.apply_requirepass(&config.requirepass, &rules);
        }
        if !user.enabled {
            log::info!("The user '{shown}' is disabled. Add the rule 'on' if it should be able to log in.");
        }
        self.users.put(user);
        Ok(())
    }

    /// Replaces all users with those in the ACL file. Returns the previous users, or the error message if the file is
    /// invalid.
    fn read_users(&mut self, config: &Config) -> Result<BTreeMap<UserId, User>, Vec<u8>> {
        let name = config.aclfile.clone();
        let text = std::fs::read(&name)
            .map_err(|error| format!("Error loading ACLs, opening file '{name}': {}", reason(&error)).into_bytes())?;
        let grammar = self.grammar(config);
        let users = read_file(&text, &name, grammar)?;
        file_syntax::warnings(&text, &name).iter().for_each(|warning| log::warn!("{warning}"));
        let fresh = User::default_user(grammar);
        text.split(|byte| byte.is_ascii_whitespace()).for_each(|rule| self.warn_of_first_args(rule));
        let before = self.users.replace(users, fresh);
        self.users.default_user_mut().apply_requirepass(&config.requirepass, &[]);
        Ok(before)
    }

    /// Loads the users at startup, before any client can connect.
    pub fn load_users(&mut self, config: &Config) -> Result<(), String> {
        if !config.aclfile.is_empty() && !config.user.is_empty() {
            return Err(ERR_USERS_AND_ACLFILE.to_owned());
        }
        for index in 0..config.user.len() {
            self.load_user_line(config, index).map_err(|error| {
                let origin = &config.user[index].origin;
                format!("{error} ({}:{})", origin.source, origin.line)
            })?;
        }
        if config.aclfile.is_empty() {
            return Ok(());
        }
        self.read_users(config).map(drop).map_err(|errors| {
            format!("Aborting Redis startup because of ACL errors: {}", String::from_utf8_lossy(&errors))
        })
    }

    /// Returns how clients can log in as the default user.
    pub fn default_user_state(&self, config: &Config) -> DefaultUser {
        match self.users.default_user() {
            user if !user.enabled => DefaultUser::Disabled,
            user if user.nopass => DefaultUser::NoPassword,
            user if user.accepts(&config.requirepass) => DefaultUser::Requirepass,
            _ => DefaultUser::OtherPassword,
        }
    }

    /// Logs a warning if the loaded default user is disabled, or has other passwords than `requirepass`.
    pub fn warn_of_ignored_password(&self, config: &Config) {
        if let Some((reason, advice)) = ignored_password(config, self.default_user_state(config)) {
            log::warn!("WARNING: {reason} ({advice})");
        }
    }

    /// Implements ACL SAVE.
    pub fn save_file(&self, config: &Config) -> Result<(), CmdError> {
        if config.aclfile.is_empty() {
            return Err(CmdError::Fixed(NO_FILE));
        }
        let path = Path::new(&config.aclfile);
        let old = path.is_file().then(|| std::fs::read(path).ok()).flatten().unwrap_or_default();
        let _exempt = fsync::allow(Exemption::Command);
        rewrite_with_secrets(path, &old, &self.users.to_text(), NEW_FILE_MODE).map_err(|error| {
            log::warn!("Saving the ACL file {} failed: {}", config.aclfile, reason(&error));
            CmdError::Fixed("ERR There was an error trying to save the ACLs. The server's log has the reason.")
        })
    }
}

impl Server {
    /// Implements ACL LOAD. As with ACL SETUSER and DELUSER, a client is closed only if its user was deleted or it is
    /// subscribed to a channel that the user can no longer access.
    pub fn load_acl_file(&mut self, current_index: ClientIndex) -> Result<(), CmdError> {
        if self.config.aclfile.is_empty() {
            return Err(CmdError::Fixed(NO_FILE));
        }
        self.broadcast_invalidations();
        let before = self
            .acl
            .read_users(&self.config)
            .map_err(|errors| CmdError::text([b"ERR ", errors.as_slice()].concat()))?;
        self.acl.warn_of_ignored_password(&self.config);
        let gone: BTreeSet<UserId> = before.keys().copied().filter(|id| self.acl.users.get(*id).is_none()).collect();
        self.close_clients_of(|id| gone.contains(&id), current_index);
        for (id, user) in &before {
            self.close_denied_subscribers(*id, user, current_index);
        }
        self.clients.refresh_restricted_flags(&self.acl);
        Ok(())
    }
}
