//! Snapshots of the masters that have received keys.
//!
//! The source of a move deletes its copy. Without an AOF, a target would have the only copy in memory until its next
//! save point, which may be an hour away.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use redstart_store::metrics::info::Info;

use super::interrupt::StopRequest;
use super::nodes::Node;
use super::output;
use super::topology::Cluster;
use crate::cli::CliError;

/// How long a target may take for a child process that is already running, and for its snapshot.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a target has not saved the moved keys.
enum Unsaved {
    /// The user may not run a command, or the command is renamed.
    Refused(String),
    Failed(String),
}

impl From<String> for Unsaved {
    fn from(error: String) -> Unsaved {
        let is_refusal = error.starts_with("NOPERM") || error.contains("unknown command");
        if is_refusal { Unsaved::Refused(error) } else { Unsaved::Failed(error) }
    }
}

impl Cluster<'_> {
    /// Saves each master that has received keys and relies on save points. Prints each failure. A refusal only causes a
    /// warning, because it would make every resharding of such a cluster fail.
    pub fn save_targets(&mut self) -> Result<(), CliError> {
        let mut result = Ok(());
        for at in std::mem::take(&mut self.unsaved_targets) {
            let node = &mut self.nodes[at];
            match node.save_if_needed() {
                Ok(()) => {}
                Err(Unsaved::Refused(why)) => output::warn(format!(
                    "*** WARNING: It is unknown whether {} has saved the moved keys ({why}). Run BGSAVE there, unless it \
                     has an AOF or is a cache.",
                    node.addr
                )),
                Err(Unsaved::Failed(why)) => {
                    result = Err(output::fatal(format!(
                        "[ERR] {} may not have saved the moved keys ({why}). Read its log, and run BGSAVE there if it \
                         has no AOF. Run --cluster check before you move more slots.",
                        node.addr
                    )));
                }
            }
        }
        result
    }

    /// If the user has pressed Ctrl-C, saves the keys that have moved so far, and terminates the program.
    pub fn exit_if_stopped(&mut self, stop: &StopRequest) -> Result<(), CliError> {
        if stop.is_pending() { self.save_and_exit_if_stopped(stop) } else { Ok(()) }
    }

    /// Saves the moved keys. Then terminates the program if the user has pressed Ctrl-C, even during the snapshots.
    pub fn save_and_exit_if_stopped(&mut self, stop: &StopRequest) -> Result<(), CliError> {
        self.save_targets()?;
        stop.exit_if_pending()
    }
}

impl Node {
    fn default_info(&mut self) -> Result<Info, String> {
        Ok(Info::parse(self.call_for_string(&["INFO"])?.as_bytes()))
    }

    fn save_if_needed(&mut self) -> Result<(), Unsaved> {
        let failed = |why: &str| Err(Unsaved::Failed(why.to_owned()));
        // A node that has not answered during the move would cost another timeout.
        if !self.client.is_open() {
            return failed("the connection is lost");
        }
        let before = self.default_info()?;
        if before.is("aof_enabled", "1") || before.is("rdb_changes_since_last_save", "0") {
            return Ok(());
        }
        let save_points = self.call(&["CONFIG", "GET", "save"])?;
        if save_points.elements().get(1).is_some_and(|points| points.text() == Some(b"")) {
            return Ok(());
        }
        output::step(format!(">>> Saving the moved keys on {}, which has no AOF", self.addr));
        let deadline = Instant::now() + SNAPSHOT_WAIT;
        let pause = || {
            thread::sleep(POLL_INTERVAL);
            if Instant::now() < deadline { Ok(()) } else { failed("a child process is still running") }
        };
        // A snapshot that is already running may have begun before the last key arrived.
        while let Err(why) = self.call(&["BGSAVE"]) {
            if !why.contains("in progress") && !why.contains("child process") {
                return Err(why.into());
            }
            pause()?;
        }
        loop {
            match self.default_info()? {
                now if now.text("run_id") != before.text("run_id") => return failed("the server has restarted"),
                now if now.is("rdb_bgsave_in_progress", "1") => pause()?,
                now if now.is("rdb_last_bgsave_status", "ok") => return Ok(()),
                _ => return failed("the snapshot has failed"),
            }
        }
    }
}
