//! The identity of this process: facts that are fixed at startup.
//!
//! They are reported by INFO server and in the process title.
//!
//! Counterpart in C Redis: `server.runid`, `server.executable`, `server.stat_starttime`.

use std::ffi::OsString;
use std::path::PathBuf;

use redstart_base::ids::RunId;
use redstart_base::rng::Rng;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::process::PidFile;
use redstart_os::sys::temp_files::TempNames;

use crate::startup::ConfigSources;

pub struct Identity {
    pub run_id: RunId,
    pub started_mono_us: u64,
    /// The command line.
    pub argv: Vec<OsString>,
    /// The program name from `argv[0]`. In a forked child, the child's process title instead.
    pub program: String,
    /// The absolute path of the program.
    pub executable: String,
    /// The absolute path of the main configuration file; empty without one.
    pub config_file: PathBuf,
    pub(crate) config_sources: ConfigSources,
    /// The data directory at startup; CONFIG SET may choose another one.
    pub initial_dir: PathBuf,
    /// The pid file, if this process created one.
    pub pidfile: Option<PidFile>,
    /// The absolute path of the Unix socket, if this process created one.
    pub unix_socket: Option<PathBuf>,
    pub temp_names: TempNames,
    /// The original `oom_score_adj` value, saved while `oom-score-adj` is enabled.
    pub oom_score_before: Option<i32>,
}

impl Identity {
    pub fn new(argv: &[OsString], config_file: Option<PathBuf>, clock: &Clock, rng: &mut Rng) -> Identity {
        let text = |p: PathBuf| p.to_string_lossy().into_owned();
        let program = argv.first().map(|a| a.to_string_lossy().into_owned()).unwrap_or_default();
        Identity {
            argv: argv.to_vec(),
            run_id: RunId::random(rng),
            started_mono_us: clock.mono_us(),
            executable: std::env::current_exe().map(text).unwrap_or_else(|_| program.clone()),
            program,
            initial_dir: std::env::current_dir().unwrap_or_default(),
            pidfile: None,
            unix_socket: None,
            temp_names: TempNames::default(),
            oom_score_before: None,
            config_file: config_file.unwrap_or_default(),
            config_sources: ConfigSources::default(),
        }
    }
}
