//! Finds the contents of an intact snapshot that the server refuses to load.
//!
//! These are keys and data of unknown modules, duplicate keys, and function libraries that fail to load. The server's configuration
//! is not available here.
//!
//! Counterpart in C Redis: none.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use redstart_base::millis::Millis;
use redstart_store::rdb::{CheckEvent, CheckNote, KeyInfo};

use crate::{LibraryCheck, printable};

/// The default of the `databases` directive.
const DEFAULT_DATABASES: u64 = 16;
const MAX_LISTED_ERRORS: usize = 10;

#[derive(Default)]
pub struct LoadCheck {
    /// The server drops keys that expired before this time while it loads, so such keys do not count as duplicates.
    expired_before: Option<Millis>,
    /// 128-bit hashes of database and key, which need less memory than the keys.
    seen_keys: HashSet<[u64; 2]>,
    hashers: [RandomState; 2],
    libraries: Vec<Vec<u8>>,
    highest_db: u64,
    errors: Vec<String>,
    unlisted_errors: u64,
}

impl LoadCheck {
    pub fn new(expired_before: Option<Millis>) -> LoadCheck {
        LoadCheck { expired_before, ..LoadCheck::default() }
    }

    pub fn record(&mut self, passed: &CheckEvent<'_>) {
        match passed {
            CheckEvent::Key(KeyInfo { name, db, unknown_module: Some(module), .. }) => {
                let (name, module) = (printable(name), printable(module));
                self.add_error(format!("Key '{name}' in DB {db} has a module type that is not built in: '{module}'"));
            }
            CheckEvent::Key(key) => {
                let is_dropped = key.expire.zip(self.expired_before).is_some_and(|(expire, now)| expire < now);
                let hash = self.hashers.each_ref().map(|hasher| hasher.hash_one((key.db, key.name)));
                if !is_dropped && !self.seen_keys.insert(hash) {
                    self.add_error(format!("Key '{}' occurs twice in DB {}", printable(key.name), key.db));
                }
            }
            CheckEvent::Note(CheckNote::ModuleAux { module, is_optional: false }) => {
                self.add_error(format!("The file contains data of the module type '{}'", printable(module)));
            }
            CheckEvent::Note(CheckNote::Function(code)) => self.libraries.push(code.clone()),
            CheckEvent::Note(CheckNote::SelectDb(db)) if *db >= i32::MAX as u64 => {
                self.add_error(format!("DB {db} is out of range even with the largest value of 'databases'"));
            }
            CheckEvent::Note(CheckNote::SelectDb(db)) => self.highest_db = self.highest_db.max(*db),
            CheckEvent::Note(_) | CheckEvent::Value(_) => {}
        }
    }

    fn add_error(&mut self, error: String) {
        if self.errors.len() < MAX_LISTED_ERRORS {
            self.errors.push(error);
        } else {
            self.unlisted_errors += 1;
        }
    }

    /// Returns a warning if the file loads only with more databases than the default.
    pub fn warning(&self) -> Option<String> {
        let db = self.highest_db;
        (db >= DEFAULT_DATABASES).then(|| {
            format!("The file uses DB {db}: the server will refuse it unless 'databases' is at least {}", db + 1)
        })
    }

    /// Returns the reasons why the server refuses the file with any configuration.
    pub fn errors(mut self, check_libraries: LibraryCheck) -> Vec<String> {
        if !self.libraries.is_empty()
            && let Err(error) = check_libraries(&self.libraries, true)
        {
            self.add_error(format!("A function library fails to load: {}", printable(&error)));
        }
        if self.unlisted_errors > 0 {
            self.errors.push(format!("{} more errors are not listed", self.unlisted_errors));
        }
        self.errors
    }
}
