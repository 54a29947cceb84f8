//! Loading the dataset at startup: gathers the facts about the data files, and acts on the decision of [`choice`].
//!
//! Invariants: the file that is not loaded stays unchanged until the other one has loaded.
//!
//! Counterpart in C Redis: `loadDataFromDisk`.

pub(super) mod choice;

use std::path::Path;

use redstart_base::errors::reason;
use redstart_coordination::repl::freshness::Freshness;
use redstart_coordination::repl::restart::Loaded;
use redstart_os::sys::{clock, temp_files};
use redstart_store::config::Config;
use redstart_store::config::fix::shell_word;

use self::choice::{Choice, Facts, SnapshotFacts};
use super::DataSource;
use super::aof::{Aof, AofLoadOutcome, LoadedChecksums, kept, two_aofs_error};
use super::origin::{self, AfterAof, Relation};
use crate::cluster::slot_records;
use crate::{Server, startup};

fn remove_leftovers(config: &Config) {
    match temp_files::clear(&config.data_dir(), &config.dbfilename) {
        Ok(cleared) => {
            for path in cleared.removed {
                log::info!("Removed {}, left behind by an interrupted save", path.display());
            }
            for path in cleared.kept {
                log::info!("Kept {}: it looks temporary, but may be a backup. Remove it if unneeded.", path.display());
            }
        }
        Err(error) => log::warn!("Failed to scan for leftover temporary files: {}", reason(&error)),
    }
}

/// Describes the data files. Call this after reading the manifest.
fn gather_facts(aof: &Aof, config: &Config) -> Facts {
    let (path, aof_facts) = (config.snapshot_path(), aof.facts(config));
    let in_aof_dir = || {
        let files = aof_facts?.fingerprint?;
        origin::find_in(&origin::path_in_aof_dir(config), &path)
            .filter(|entry| matches!(entry.relation, Relation::AfterAof(after) if after.aof == files))
    };
    let recorded = origin::find(&path).or_else(in_aof_dir).map(|entry| (entry.relation, entry.describes_copy(&path)));
    let in_manifest = || {
        let files = aof_facts?.fingerprint.filter(|_| aof.manifest_names_snapshot(&path))?;
        Some((Relation::AfterAof(AfterAof { aof: files, missing_bytes: 0, writes: 1 }), false))
    };
    let snapshot = match (path.metadata().map_or(0, |file| file.len()), in_manifest().or(recorded)) {
        (0, _) => SnapshotFacts::Missing,
        (_, None) if origin::has_file(&path) => SnapshotFacts::Foreign,
        (_, None) => SnapshotFacts::Unknown,
        (bytes, Some((relation, is_copy))) => SnapshotFacts::Own { relation, bytes, is_copy },
    };
    Facts { appendonly: config.appendonly, aof: aof_facts, snapshot }
}

impl Server {
    /// Removes temporary files of interrupted saves, and loads the AOF or the snapshot if there is one.
    ///
    /// On error, the details have been logged, and the returned message is the last log line before the process exits
    /// with status 1. After `Ok`, `event_loop.exit` may be set, which means that a client or a signal interrupted the
    /// load with a shutdown.
    pub fn load_at_start(&mut self) -> Result<(), String> {
        remove_leftovers(&self.config);
        self.persistence.aof.set_configured(&self.config);
        self.persistence.aof.read_manifest_at_start(&self.bio, &self.config)?;
        self.persistence.aof.list_kept_copies(&self.config);
        let facts = gather_facts(&self.persistence.aof, &self.config);
        let choice = choice::choose(&facts);
        if choice == Choice::NewerAof {
            self.enable_aof_at_start()?;
        }
        let checksums = self.load_choice(choice)?;
        if self.event_loop.exit.is_some() {
            return Ok(());
        }
        if matches!(choice, Choice::NewerSnapshot | Choice::RestoredSnapshot) {
            self.persistence.aof.retire_files(&self.bio, &self.config, self.clock.now().secs());
        }
        self.persistence.aof.adopt_single_file(&self.bio, &self.config)?;
        let freshness = self.restore_position();
        self.persistence.loaded_after_crash = self.loaded_after_crash(&facts);
        let snapshot = self.config.snapshot_path();
        match choice {
            Choice::Aof { keeps_snapshot } => self.settle_unloaded_snapshot(&snapshot, keeps_snapshot, &freshness),
            // The origin file must go on listing the snapshot, so the copy cannot wait for the next save.
            Choice::NewerAof => kept::keep_snapshot(&snapshot, "the AOF is loaded instead", self.config.main_port()),
            _ if !self.config.appendonly => self.continue_without_aof(&snapshot, &facts, &freshness),
            _ => {}
        }
        if slot_records::has_keys_of_moved_slots(self) {
            self.keep_loaded_files(&snapshot);
        }
        if self.config.appendonly {
            self.open_aof(checksums)?;
            // The AOF is current again. The file usually does not exist.
            let _ = std::fs::remove_file(origin::path_in_aof_dir(&self.config));
            if self.persistence.source == DataSource::Snapshot {
                self.persistence.aof.aof_bootstrapped_from_rdb = true;
                origin::claim(&snapshot, Relation::InAof(self.persistence.aof.stored_end(&self.config)));
            } else if facts.aof.is_none_or(|aof| aof.is_unused) && !self.config.dbfilename.is_empty() {
                origin::record_absence(&snapshot);
            }
        }
        if self.persistence.source == DataSource::Snapshot && self.persistence.is_load_incomplete {
            origin::disown(&snapshot);
        }
        self.persistence.aof.list_kept_copies(&self.config);
        Ok(())
    }

    /// Keeps the files with the keys of slots that have moved away, in case their new owner has lost them. Call this
    /// before `open_aof`, which then leaves the linked INCR file as it is and begins another one.
    fn keep_loaded_files(&self, snapshot: &Path) {
        let why = "this node may delete its keys of slots that another node now owns";
        if self.persistence.source.is_aof() {
            self.persistence.aof.keep_files(&self.config, why);
        } else {
            kept::keep_loaded_snapshot(snapshot, why, self.config.main_port());
        }
    }

    /// Repeats the CONFIG SET that had enabled the AOF. Otherwise every later start would load the same, stale AOF.
    fn enable_aof_at_start(&mut self) -> Result<(), String> {
        log::warn!(
            "appendonly is no, but CONFIG SET had enabled the AOF, which has the newest data. Loading it instead of {}, \
             and keeping it enabled. Put 'appendonly yes' into the configuration, or run CONFIG SET appendonly no.",
            self.config.dbfilename
        );
        self.config.appendonly = true;
        let file = Some(self.identity.config_file.as_path()).filter(|path| !path.as_os_str().is_empty());
        startup::lock_data(&self.config, file, &[], &mut self.event_loop.locks)
    }

    /// Loads the chosen file. Returns the checksum state of the last AOF file, if any.
    fn load_choice(&mut self, choice: Choice) -> Result<Option<LoadedChecksums>, String> {
        let (snapshot, aof_dir) = (self.config.dbfilename.clone(), self.config.appenddirname.clone());
        if self.config.appendonly && choice != Choice::RefuseTwoAofs {
            let loads_aof = matches!(choice, Choice::Aof { .. } | Choice::NewerAof);
            self.persistence.aof.settle_single_file(&self.config, loads_aof)?;
        }
        match choice {
            Choice::RefuseTwoAofs => Err(two_aofs_error(&self.config)),
            Choice::Snapshot => {
                if self.load_snapshot()? && self.config.appendonly && self.event_loop.exit.is_none() {
                    log::warn!(
                        "appendonly is yes, but there is no append only file yet. Creating it from the snapshot \
                         {snapshot}."
                    );
                }
                Ok(None)
            }
            Choice::NewerSnapshot => {
                log::warn!(
                    "The AOF is stale: {snapshot} was saved after its last write. Loading that snapshot instead."
                );
                self.load_snapshot().map(|_| None)
            }
            Choice::RestoredSnapshot => {
                log::warn!("The AOF has never held data, and {snapshot} may have some. Loading that snapshot.");
                self.load_snapshot().map(|_| None)
            }
            Choice::Aof { .. } => self.load_aof(),
            Choice::NewerAof => self.load_aof().inspect_err(|_| {
                log::warn!("To start from {snapshot} without the AOF's later writes, move {aof_dir} elsewhere.");
            }),
        }
    }

    fn load_aof(&mut self) -> Result<Option<LoadedChecksums>, String> {
        let began = clock::monotonic_ns();
        let outcome = self.load_append_only_files(true);
        match outcome.map_err(|error| self.persistence.aof.name_single_file(error))? {
            AofLoadOutcome::Interrupted | AofLoadOutcome::Empty => Ok(None),
            AofLoadOutcome::Loaded(checksums) => {
                let seconds = (clock::monotonic_ns() - began) as f64 / 1e9;
                log::info!("DB loaded from append only file: {seconds:.3} seconds");
                Ok(checksums)
            }
        }
    }

    /// Assesses the loaded files, and continues the replication stream from their position if it is known.
    fn restore_position(&mut self) -> Freshness {
        let freshness = self.persistence.assess_files(&self.config, self.ks.total_keys());
        let Some(position) = freshness.resume else {
            self.restore_repl_info(None);
            return freshness;
        };
        if self.persistence.source.is_aof() {
            log::info!("The AOF ends at offset {} of the replication ID {}.", position.offset, position.id);
            self.replication.backlog.activate();
            self.expiry.postpone_after_restart(&self.clock);
        }
        self.restore_repl_info(Some(position));
        if !self.persistence.source.is_aof() && self.persistence.aof.differs_from_stream {
            self.replication.ids.mark_diverged(position.id);
        }
        self.replication.ids.set_third(freshness.earlier.previous);
        self.replication.ids.set_complete_position(freshness.earlier.complete);
        if let Some(last_write) = freshness.earlier.last_write {
            self.replication.backlog.set_lost_control_range(last_write..position.offset);
        }
        freshness
    }

    /// Describes the loaded data, unless it is to prevail over that of the replicas: after a clean shutdown, if an
    /// operator has put the snapshot in place, or if it comes from an AOF, which normally has every write.
    fn loaded_after_crash(&self, facts: &Facts) -> Option<Loaded> {
        let evidence = &self.persistence.evidence;
        // A master that has started empty saves such a snapshot if it stops before its replicas have reconnected.
        let is_blank =
            evidence.snapshot_position.is_none() && self.ks.total_keys() == 0 && self.functions.libraries().is_empty();
        match (self.persistence.source, facts.snapshot) {
            _ if evidence.shutdown_record.is_some() => None,
            (DataSource::Nothing, _) => Some(Loaded::Nothing),
            (DataSource::Snapshot, SnapshotFacts::Own { is_copy: false, .. }) if is_blank => Some(Loaded::Nothing),
            (DataSource::Snapshot, SnapshotFacts::Own { is_copy: false, .. }) => {
                let age_ms = |secs: i64| self.clock.now().0.checked_sub(secs.checked_mul(1_000)?).filter(|ms| *ms >= 0);
                Some(Loaded::Snapshot {
                    position: evidence.snapshot_position.map(|position| (position.id, position.offset)),
                    saved_at: self.persistence.loaded_rdb_time.and_then(age_ms).map(|ms| self.clock.steady().plus(-ms)),
                })
            }
            (DataSource::Snapshot, _) => None,
            _ => facts.aof.is_some_and(|aof| aof.is_unused).then_some(Loaded::Nothing),
        }
    }

    /// Decides whether the next save may replace the snapshot, after the AOF has been loaded instead.
    fn settle_unloaded_snapshot(&mut self, snapshot: &Path, may_have_other_data: bool, freshness: &Freshness) {
        let is_aof_complete = self.persistence.source.is_aof() && !freshness.is_aof_edited;
        if may_have_other_data && freshness.matches_shutdown && self.persistence.is_final_snapshot(&self.config) {
            origin::claim(snapshot, Relation::InAof(None));
        } else if (may_have_other_data || !is_aof_complete) && snapshot.exists() {
            origin::disown(snapshot);
            log::warn!(
                "{} is not loaded, because there is an AOF. It may have other data, so the next save keeps a copy of it. \
                 To add its missing keys now, run: redis-cli -p {} --restore-from {}",
                self.config.dbfilename,
                self.config.main_port(),
                shell_word(&snapshot.to_string_lossy())
            );
        }
    }

    /// Records how the loaded data relates to the AOF on disk, which receives no writes from now on.
    fn continue_without_aof(&mut self, snapshot: &Path, facts: &Facts, freshness: &Freshness) {
        let (aof, config) = (&mut self.persistence.aof, &self.config);
        let relation = match facts.snapshot {
            SnapshotFacts::Own { relation, .. } => relation,
            _ => Relation::Unrelated,
        };
        // A restored snapshot prevails over the replicas only once. After a crash, they have the newer data.
        origin::claim_durably(snapshot, relation);
        let Some(files) = facts.aof else { return };
        if files.is_enabled_by_command {
            aof.remove_marker(config);
        }
        let (missing_bytes, writes) = match relation {
            Relation::AfterAof(after) if Some(after.aof) == files.fingerprint => (after.missing_bytes, after.writes),
            _ if freshness.snapshot_replaces_aof => (0, 0),
            Relation::InAof(Some(end)) => (aof.bytes_after(config, end).unwrap_or(files.bytes), 0),
            _ => (files.bytes, 0),
        };
        aof.continue_after(config, files.fingerprint.map(|aof| AfterAof { aof, missing_bytes, writes }));
        if missing_bytes > 0 {
            log::info!("The AOF in {} is not loaded, because appendonly is no. It is not deleted.", config.dir);
        }
    }
}
