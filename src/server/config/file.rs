//! Writes the running configuration and the users to the configuration file, for CONFIG REWRITE and for a sentinel.
//!
//! Invariants: the written file does not rely on `requirepass` overriding `nopass`, so Redis demands the password too.
//!
//! Counterpart in C Redis: `rewriteConfig`, `rewriteConfigUserOption`.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_os::sys::files::rewrite_file;
use redstart_store::acl::User;
use redstart_store::acl::users::DEFAULT;
use redstart_store::config::secrets::{adds_secret, clear_included};
use redstart_store::config::{Config, Mode, rewrite};

use crate::Server;

/// Permission bits of a configuration file that CONFIG REWRITE creates.
const NEW_FILE_MODE: u32 = 0o644;

/// The permission bits of users outside a file's owner and group.
const OTHERS: u32 = 0o007;

/// Like `rewrite_file`, but other users lose access to the file if `new` adds a secret to its `old` contents.
pub fn rewrite_with_secrets(path: &Path, old: &[u8], new: &[u8], mode: u32) -> io::Result<()> {
    if !adds_secret(old, new) {
        return rewrite_file(path, new, mode);
    }
    let make_private = || match fs::metadata(path)? {
        file if !file.is_file() || file.mode() & OTHERS == 0 => Ok(()),
        file => fs::set_permissions(path, Permissions::from_mode(file.mode() & !OTHERS)),
    };
    // Only the owner may change the mode. The server may own only the file that replaces this one, so it tries twice.
    let _ = make_private();
    rewrite_file(path, new, mode & !OTHERS)?;
    if let Err(error) = make_private() {
        let (path, reason) = (path.display(), reason(&error));
        log::warn!("{path} now holds a secret, but its mode cannot be changed: {reason}. Run chmod o= on that file.");
    }
    Ok(())
}

/// How the `user default` line is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DefaultLine {
    Omitted,
    /// An edited `requirepass` replaces its copy in the line.
    FollowsRequirepass,
    OverridesRequirepass,
}

impl Server {
    /// Rewrites the file at `path`, or creates it. If `all` is true, parameters at their defaults are written too.
    pub fn replace_config(&self, path: &Path, all: bool) -> io::Result<()> {
        let old = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        rewrite_with_secrets(path, &old, &self.rewritten_config(&old, all), NEW_FILE_MODE)
    }

    /// Returns the new contents of the configuration file, given its `old` contents.
    pub fn rewritten_config(&self, old: &[u8], all: bool) -> Vec<u8> {
        let mode = self.config_mode();
        let mut config = self.config.clone();
        // After `ACL SETUSER default nopass`, a saved `requirepass` would bring the password back. A sentinel keeps the
        // line, because it logs in to the other sentinels with that password.
        if mode == Mode::Server && self.acl.allows_anonymous() {
            config.requirepass.clear();
        }
        let text_with = |written: &Config, default_line| {
            let users = self.user_lines(&config, default_line);
            match &self.sentinel {
                Some(node) => rewrite::rewrite_sentinel(old, written, &users, &node.core.config_lines()),
                None => rewrite::rewrite(old, written, &users, all),
            }
        };
        // The new text is read, because its `dir` decides where a relative `include` leads.
        let included = self.identity.config_sources.included_values(&text_with(&config, DefaultLine::Omitted), mode);
        let mut written = config.clone();
        clear_included(&mut written, &included);
        let text = text_with(&written, DefaultLine::Omitted);
        let saved_password = included.get("requirepass").filter(|_| written.requirepass != config.requirepass);
        match self.needed_default_line(old, &text, &config, saved_password.unwrap_or(&config.requirepass)) {
            DefaultLine::Omitted => text,
            default_line => text_with(&written, default_line),
        }
    }

    fn config_mode(&self) -> Mode {
        if self.sentinel.is_some() { Mode::Sentinel } else { Mode::Server }
    }

    /// Returns the line that `text`, which has none, needs so that a restart restores the default user. `saved_password`
    /// is the `requirepass` of `text` and its included files, and `old` is the text that it replaces.
    fn needed_default_line(&self, old: &[u8], text: &[u8], config: &Config, saved_password: &[u8]) -> DefaultLine {
        let next = match self.identity.config_sources.reload(text, self.config_mode()) {
            Some((next, true)) if next.config.requirepass == saved_password => next.config,
            // The command line may still have a password that CONFIG SET has replaced.
            _ => return DefaultLine::OverridesRequirepass,
        };
        let is_defined_elsewhere = next.user.iter().any(|line| line.words[0] == DEFAULT);
        let is_implied = self.acl.users.default_user().is_implied_by(&config.requirepass, self.acl.grammar(config));
        // An operator who has put the password in the line may later delete `requirepass` as redundant.
        let keeps_password = !config.requirepass.is_empty() && rewrite::has_user_password(old, DEFAULT);
        if is_implied && !is_defined_elsewhere && !keeps_password {
            DefaultLine::Omitted
        } else {
            DefaultLine::FollowsRequirepass
        }
    }

    /// Returns the `user` lines, or none if an ACL file holds the users.
    fn user_lines(&self, config: &Config, default_line: DefaultLine) -> Vec<Vec<u8>> {
        let is_written = |user: &&User| *user.name != *DEFAULT || default_line != DefaultLine::Omitted;
        let describe = |user: &User| {
            let mut line = Vec::new();
            user.describe(&mut line);
            if *user.name == *DEFAULT && default_line == DefaultLine::FollowsRequirepass {
                user.mark_requirepass(&config.requirepass, &mut line);
            }
            line
        };
        self.acl.users.iter().filter(|_| config.aclfile.is_empty()).filter(is_written).map(describe).collect()
    }
}
