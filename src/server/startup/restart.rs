//! `ConfigSources`, which tells whether a restart with the same command line would make the server a replica.
//!
//! Counterpart in C Redis: none.

use std::fs;
use std::path::{Path, PathBuf};

use redstart_store::config::parse::{self, Include, Mode};

use super::files;

/// The inputs of the configuration, in the order in which startup reads them.
#[derive(Clone, Default)]
pub struct ConfigSources {
    /// The working directory before `dir` changed it. Relative `include` paths start there.
    pub(super) start_dir: PathBuf,
    /// The main configuration file, if it is a regular file.
    pub(super) file: Option<PathBuf>,
    /// The name and text of each input that cannot be read again: a pipe, standard input and the options.
    pub(super) texts: Vec<(&'static str, Vec<u8>)>,
}

pub enum RestartRole {
    Master,
    /// The file that has the `replicaof` line, or `None` if it came with the command line or standard input.
    Replica(Option<String>),
    /// A configuration file cannot be read.
    Unknown,
}

impl ConfigSources {
    /// Reads the configuration files as they are now.
    pub fn restart_role(&self) -> RestartRole {
        let Ok(mut loader) = files::new_loader(Mode::Server) else { return RestartRole::Unknown };
        let mut is_complete = true;
        let mut read = |include: Include<'_>| {
            let dir = self.start_dir.join(include.dir);
            let texts = match may_block(&dir.join(include.pattern)) {
                true => Err(String::new()),
                false => files::read_include(Include { dir: &dir.to_string_lossy(), ..include }),
            };
            is_complete &= texts.is_ok();
            texts
        };
        if let Some(path) = &self.file {
            let Some(Ok(text)) = path.is_file().then(|| fs::read(path)) else { return RestartRole::Unknown };
            parse::parse_lines(&text, &path.to_string_lossy(), &mut loader, &mut read);
        }
        self.texts.iter().for_each(|(name, text)| parse::parse_lines(text, name, &mut loader, &mut read));
        let loaded = loader.finish();
        match loaded.origin_of("replicaof").filter(|_| loaded.config.replicaof.is_some()) {
            Some(origin) if [parse::ARGUMENTS, parse::STDIN].contains(&&*origin.source) => RestartRole::Replica(None),
            Some(origin) => RestartRole::Replica(Some(origin.source.clone())),
            None if is_complete => RestartRole::Master,
            None => RestartRole::Unknown,
        }
    }
}

/// Returns true for a pipe or a device, whose read could stop the server.
fn may_block(path: &Path) -> bool {
    path.exists() && !path.is_file()
}
