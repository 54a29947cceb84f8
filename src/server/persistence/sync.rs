//! Loading the dataset of a full sync on a replica.
//!
//! Loads from a file or directly from the socket, into the server's databases or into temporary ones, and classifies
//! failures. `replication::replica` handles the transfer and the old dataset.
//!
//! Invariants: those of `load` apply. Expired keys are loaded too, because the master propagates their deletion. A
//! failed load does not terminate the server.
//!
//! Counterpart in C Redis: the second half of `readSyncBulkPayload`.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_coordination::repl::replica::LoadFailure;
use redstart_modules::state::LoadedState;
use redstart_store::keyspace::Db;
use redstart_store::rdb::{Item, KeyCounts, RdbErrorKind, ReadOptions, Reader};
use redstart_store::value::Limits;

use super::load::{LoadAbort, LoadMode, unloadable_reason};
use crate::Server;
use crate::exec::checks::SlowPathFlags;
use crate::persistence::load::read_options;
use crate::scripting::functions::Functions;

/// The databases into which the dataset of a full sync is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadTarget {
    /// The server's databases, which the caller has emptied.
    InPlace,
    /// Temporary databases. With `serve`, clients can read the old dataset during the load.
    TempDbs { serve: bool },
}

/// The result of a successfully loaded full sync.
pub struct LoadedDataset {
    /// Size of the RDB data in bytes.
    pub len: u64,
    /// The database that is selected in the replication stream.
    pub stream_db: Option<u32>,
    /// The loaded databases, unless the load was in place.
    pub temp_dbs: Option<Vec<Db>>,
    pub temp_functions: Option<Functions>,
    pub modules: LoadedState,
}

/// The category and message of a failure to load the dataset of a full sync.
pub type SyncLoadError = (LoadFailure, String);

/// The result of validating RDB data without loading it.
pub struct ValidatedRdb {
    pub len: u64,
    /// The sources of the function libraries, which only the script engine can validate.
    pub libraries: Vec<Vec<u8>>,
}

/// How much of the RDB data [`validate_rdb`] checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValidationDepth {
    /// The checksum, the lengths, and that this server supports every type, database and record.
    Structure,
    /// Also the contents of every value, which takes about as long as loading them.
    Values,
}

/// The number of keys between two progress reports of [`validate_rdb`].
const REPORT_KEYS: u64 = 64;

/// Validates RDB data by parsing it to its end without storing any keys. Calls `report` regularly with its progress.
pub fn validate_rdb<R: Read>(
    input: R,
    options: ReadOptions,
    databases: usize,
    depth: ValidationDepth,
    mut report: impl FnMut(KeyCounts),
) -> Result<ValidatedRdb, SyncLoadError> {
    // The decoded lists are dropped, so compressing their nodes would be wasted.
    let limits = Limits { list_compress_depth: 0, ..options.limits };
    let mut reader = Reader::new(input, ReadOptions { limits, ..options });
    let mut libraries = Vec::new();
    let mut walk = || loop {
        if reader.key_counts().read.is_multiple_of(REPORT_KEYS) {
            report(reader.key_counts());
        }
        if depth == ValidationDepth::Structure && reader.skip_entry()? {
            continue;
        }
        match reader.next_item()? {
            Item::Eof(_) => return Ok(()),
            Item::Function(code) => libraries.push(code.to_vec()),
            item => {
                if let Some(text) = unloadable_reason(&item, databases) {
                    return Err(LoadAbort::Unloadable(text));
                }
            }
        }
    };
    walk().map_err(|stop| classify_error(stop, true))?;
    Ok(ValidatedRdb { len: reader.file_offset(), libraries })
}

/// After a full sync is loaded, the interval at which the `is_ready` callback is polled until it lets loading end.
/// Clients are served between polls, so this bounds their delay.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(1);

const LOAD_MODE: LoadMode =
    LoadMode { merge: false, serve: true, keep_expired: true, propagate_expired: false, from_master: true };

impl Server {
    /// Loads the dataset of a full sync from a received file. Afterwards the server stays in the loading state until
    /// `is_ready` returns true.
    pub(crate) fn load_sync_file(
        &mut self,
        path: &Path,
        mut is_ready: impl FnMut() -> bool,
    ) -> Result<LoadedDataset, SyncLoadError> {
        let unreadable = |error: io::Error| {
            let text = format!("Failed to open the RDB file {}: {}", path.display(), reason(&error));
            (LoadFailure::Storage, text)
        };
        let file = File::open(path).map_err(unreadable)?;
        let size = file.metadata().map_err(unreadable)?.len();
        self.load_sync_stream(file, (Some(size), Some(path)), LoadTarget::InPlace, |_| {}, |_, _| is_ready()).1
    }

    /// Loads a dataset from `input`, whose length is `size` if known, and returns the input with the result. After the
    /// last byte, the server stays in the loading state and keeps serving clients until `is_ready` returns true.
    /// `keepalive` is called regularly while search indexes are built, which can take longer than `repl-timeout`.
    pub(crate) fn load_sync_stream<R: Read>(
        &mut self,
        input: R,
        (size, path): (Option<u64>, Option<&Path>),
        target: LoadTarget,
        keepalive: fn(&mut R),
        mut is_ready: impl FnMut(&mut Server, &mut R) -> bool,
    ) -> (R, Result<LoadedDataset, SyncLoadError>) {
        self.begin_loading(size.unwrap_or(0));
        let mut loader = self.new_loader(LOAD_MODE);
        if let LoadTarget::TempDbs { serve } = target {
            loader.temp_dbs = Some(self.ks.dbs().iter().map(Db::empty_like).collect());
            loader.temp_functions = Some(Functions::default());
            if serve {
                self.persistence.async_loading = true;
                self.exec.set_flag(SlowPathFlags::LOADING, false);
                self.exec.set_flag(SlowPathFlags::ASYNC_LOADING, true);
            }
        }
        let mut reader = Reader::new(input, read_options(&self.ks, &self.config, size));
        let mut outcome = loader.run_with_keepalive(self, &mut reader, keepalive);
        while outcome.is_ok() && !is_ready(self, reader.input()) {
            std::thread::sleep(READY_POLL_INTERVAL);
            outcome = self.loading_progress(reader.file_offset(), true);
        }
        let result = match outcome {
            Ok(()) => {
                self.end_loading(&loader);
                if loader.temp_dbs.is_none() {
                    // Clients may stay blocked through a change of master, and the new dataset may contain the keys
                    // that they wait for.
                    self.signal_dataset_replaced();
                }
                let (temp_dbs, temp_functions) = (loader.temp_dbs.take(), loader.temp_functions.take());
                let (len, stream_db) = (reader.file_offset(), loader.stream_db());
                Ok(LoadedDataset { len, stream_db, temp_dbs, temp_functions, modules: loader.modules })
            }
            Err(stop) => {
                if !matches!(stop, LoadAbort::Exit) {
                    self.clear_loading_state();
                }
                stop.report(path, &reader);
                Err(classify_error(stop, path.is_some()))
            }
        };
        (reader.into_parts().0, result)
    }
}

fn classify_error(stop: LoadAbort, from_file: bool) -> SyncLoadError {
    match stop {
        LoadAbort::Corrupt(error) => {
            let failure = match &error.kind {
                RdbErrorKind::Io(_) if from_file => LoadFailure::Storage,
                RdbErrorKind::Io(_) => LoadFailure::ConnectionLost,
                RdbErrorKind::ShortRead if !from_file => LoadFailure::ConnectionLost,
                _ => LoadFailure::Corrupt,
            };
            let detail = format!("{} at byte {}", error.cause(), error.offset);
            (failure, format!("Failed trying to load the MASTER synchronization DB: {detail}"))
        }
        LoadAbort::Unloadable(text) => {
            (LoadFailure::Corrupt, format!("Failed trying to load the MASTER synchronization DB: {text}"))
        }
        LoadAbort::Reported | LoadAbort::Exit => {
            (LoadFailure::ConnectionLost, "Loading the MASTER's dataset was interrupted".to_owned())
        }
    }
}
