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

impl Cluster<'_> {
    /// Saves each master that has received keys and relies on save points. Fails if a snapshot has failed. A master
    /// that refuses the commands only causes a warning, because a script would answer a failure by moving more slots.
    pub fn save_targets(&mut self) -> Result<(), CliError> {
        let mut failed = Vec::new();
        for at in std::mem::take(&mut self.unsaved_targets) {
            let node = &mut self.nodes[at];
            let saved = if node.client.is_open() { node.save_if_needed() } else { Err("no connection".to_owned()) };
            match saved {
                Ok(true) => {}
                Ok(false) => failed.push(node.addr.clone()),
                Err(why) => output::warn(format!(
                    "*** WARNING: It is unknown whether {} has saved the moved keys ({why}). Run BGSAVE there, unless it \
                     has an AOF or is a cache.",
                    node.addr
                )),
            }
        }
        if failed.is_empty() {
            return Ok(());
        }
        Err(CliError::new(format!(
            "[ERR] The keys have moved, but the snapshot has failed on {}. Do not repeat the move. Remove the cause that \
             the server's log names, and run BGSAVE there.",
            failed.join(", ")
        )))
    }

    /// If the user has pressed Ctrl-C, saves the keys that have moved so far, and terminates the program.
    pub fn exit_if_stopped(&mut self, stop: &StopRequest) -> Result<(), CliError> {
        if !stop.is_pending() {
            return Ok(());
        }
        self.save_targets()?;
        stop.exit_if_pending()
    }
}

impl Node {
    fn default_info(&mut self) -> Result<Info, String> {
        Ok(Info::parse(self.call_for_string(&["INFO"])?.as_bytes()))
    }

    /// Returns false if the node needed a snapshot, and that has failed.
    fn save_if_needed(&mut self) -> Result<bool, String> {
        let before = self.default_info()?;
        if before.is("aof_enabled", "1") || before.is("rdb_changes_since_last_save", "0") {
            return Ok(true);
        }
        let save_points = self.call(&["CONFIG", "GET", "save"])?;
        if save_points.elements().get(1).is_some_and(|points| points.text() == Some(b"")) {
            return Ok(true);
        }
        output::step(format!(">>> Saving the moved keys on {}, which has no AOF", self.addr));
        let deadline = Instant::now() + SNAPSHOT_WAIT;
        let pause = || {
            thread::sleep(POLL_INTERVAL);
            if Instant::now() < deadline { Ok(()) } else { Err("a child process is still running".to_owned()) }
        };
        // A snapshot that is already running may have begun before the last key arrived.
        while let Err(why) = self.call(&["BGSAVE"]) {
            if !why.contains("in progress") && !why.contains("child process") {
                return if why.starts_with("NOPERM") || why.contains("unknown command") { Err(why) } else { Ok(false) };
            }
            pause()?;
        }
        loop {
            let now = self.default_info()?;
            if !now.is("rdb_bgsave_in_progress", "1") {
                return Ok(now.text("run_id") == before.text("run_id") && now.is("rdb_last_bgsave_status", "ok"));
            }
            pause()?;
        }
    }
}
