//! `ConfigSources`, which tells what configuration a restart with the same command line would load.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use redstart_store::config::parse::{self, Include, LoadedConfig, Mode};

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
    /// Loads the configuration with `text` as the main file, and the included files as they are now. Also returns
    /// whether all of those could be read.
    pub fn reload(&self, text: &[u8], mode: Mode) -> Option<(LoadedConfig, bool)> {
        self.load(text, mode, true)
    }

    /// Returns the values that the files included by `text` have now. A later start may lack the present command line.
    pub fn included_values(&self, text: &[u8], mode: Mode) -> BTreeMap<&'static str, Vec<u8>> {
        self.load(text, mode, false).map(|(loaded, _)| loaded.config.included).unwrap_or_default()
    }

    fn load(&self, text: &[u8], mode: Mode, with_command_line: bool) -> Option<(LoadedConfig, bool)> {
        let mut loader = files::new_loader(mode).ok()?;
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
        let name = self.file.as_deref().map(Path::to_string_lossy).unwrap_or_default();
        parse::parse_lines(text, &name, &mut loader, &mut read);
        if with_command_line {
            self.texts.iter().for_each(|(name, text)| parse::parse_lines(text, name, &mut loader, &mut read));
        }
        Some((loader.finish(), is_complete))
    }

    /// Like `reload`, with the main file as it is now.
    fn reload_files(&self, mode: Mode) -> Option<(LoadedConfig, bool)> {
        let text = match &self.file {
            Some(path) => path.is_file().then(|| fs::read(path).ok())??,
            None => Vec::new(),
        };
        self.reload(&text, mode)
    }

    /// Reads the configuration files as they are now.
    pub fn restart_role(&self) -> RestartRole {
        let Some((loaded, is_complete)) = self.reload_files(Mode::Server) else { return RestartRole::Unknown };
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
