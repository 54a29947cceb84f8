//! INFO persistence.
//!
//! `PersistenceStatus` collects everything that this section, CONFIG SET and the disk error check need to know about
//! snapshots.
//!
//! Counterpart in C Redis: the same section of `genRedisInfoString`.

use redstart_os::sys::bio::JobKind;

use super::InfoWriter;
use crate::Server;

/// The status of loading and of RDB snapshots.
#[derive(Clone, Debug, Default)]
pub struct PersistenceStatus {
    pub loading: Option<Loading>,
    /// Current and peak copy-on-write bytes of the running child, and the age of that report in seconds.
    pub cow_size: u64,
    pub cow_peak: u64,
    pub cow_age_s: u64,
    pub keys_processed: u64,
    pub keys_total: u64,
    pub bgsave_running: bool,
    /// Time of the last successful save, in Unix seconds.
    pub last_save_s: i64,
    pub last_bgsave_ok: bool,
    /// Durations of the last and of the running background save, in seconds. Each is `None` if there is no such save.
    pub last_bgsave_time_s: Option<i64>,
    pub current_bgsave_time_s: Option<i64>,
    pub saves: u64,
    pub last_cow_size: u64,
    pub last_load_keys_expired: u64,
    pub last_load_keys_loaded: u64,
    pub latest_fork_us: u64,
}

/// The progress of loading an RDB or AOF file.
#[derive(Clone, Debug, Default)]
pub struct Loading {
    /// When loading started, in Unix seconds.
    pub started_s: i64,
    pub total_bytes: u64,
    pub loaded_bytes: u64,
    /// Used memory of the server that wrote the RDB file, as recorded in that file.
    pub writer_memory: u64,
}

pub fn persistence_status(srv: &Server) -> PersistenceStatus {
    let (state, now) = (&srv.persistence, srv.clock.now());
    PersistenceStatus {
        loading: state.loading.map(|loading| Loading {
            started_s: loading.loading_start_time,
            total_bytes: loading.loading_total_bytes,
            loaded_bytes: loading.loading_loaded_bytes,
            writer_memory: loading.loading_rdb_used_mem,
        }),
        cow_size: state.current_cow_size,
        cow_peak: state.current_cow_peak,
        cow_age_s: state.current_cow_size_age(srv.clock.mono_us()),
        keys_processed: state.current_save_keys_processed,
        keys_total: state.current_save_keys_total,
        bgsave_running: state.rdb_bgsave_in_progress(),
        last_save_s: state.rdb_last_save_time,
        last_bgsave_ok: state.last_bgsave_ok,
        last_bgsave_time_s: Some(state.rdb_last_bgsave_time_sec).filter(|seconds| *seconds >= 0),
        current_bgsave_time_s: Some(state.rdb_current_bgsave_time_sec(now)).filter(|seconds| *seconds >= 0),
        saves: state.rdb_saves,
        last_cow_size: state.rdb_last_cow_size,
        last_load_keys_expired: state.rdb_last_load_keys_expired,
        last_load_keys_loaded: state.rdb_last_load_keys_loaded,
        latest_fork_us: state.latest_fork_usec,
    }
}

pub fn write(srv: &Server, out: &mut InfoWriter) {
    let status = persistence_status(srv);
    let percent =
        if status.keys_total == 0 { 0.0 } else { 100.0 * status.keys_processed as f64 / status.keys_total as f64 };
    out.flag("loading", status.loading.is_some() && !srv.persistence.async_loading);
    out.numbers(&[
        ("async_loading", srv.persistence.async_loading as u64),
        ("current_cow_peak", status.cow_peak),
        ("current_cow_size", status.cow_size),
        ("current_cow_size_age", status.cow_age_s),
    ]);
    out.hundredths("current_fork_perc", percent);
    out.numbers(&[
        ("current_save_keys_processed", status.keys_processed),
        ("current_save_keys_total", status.keys_total),
        ("rdb_changes_since_last_save", srv.exec.dirty),
        ("rdb_bgsave_in_progress", status.bgsave_running as u64),
    ]);
    out.line("rdb_last_save_time", status.last_save_s);
    out.line("rdb_last_bgsave_status", if status.last_bgsave_ok { "ok" } else { "err" });
    out.line("rdb_last_bgsave_time_sec", status.last_bgsave_time_s.unwrap_or(-1));
    out.line("rdb_current_bgsave_time_sec", status.current_bgsave_time_s.unwrap_or(-1));
    out.numbers(&[
        ("rdb_saves", status.saves),
        ("rdb_last_cow_size", status.last_cow_size),
        ("rdb_last_load_keys_expired", status.last_load_keys_expired),
        ("rdb_last_load_keys_loaded", status.last_load_keys_loaded),
    ]);
    append_only_file(srv, out);
    out.numbers(&[("module_fork_in_progress", 0), ("module_fork_last_cow_size", 0)]);
    out.numbers(&[("slot_migration_fork_in_progress", srv.persistence.slot_snapshot_job().is_some() as u64)]);
    presync_copy(srv, out);
    kept_copies(srv, out);
    append_only_growth(srv, out);
    if let Some(loading) = &status.loading {
        progress(loading, srv.clock.now().secs(), out);
    }
}

fn append_only_file(srv: &Server, out: &mut InfoWriter) {
    let state = &srv.persistence;
    let aof = &state.aof;
    out.numbers(&[
        ("aof_enabled", aof.is_on() as u64),
        ("aof_rewrite_in_progress", state.aof_rewrite_in_progress() as u64),
        ("aof_rewrite_scheduled", aof.rewrites.scheduled as u64),
    ]);
    out.line("aof_last_rewrite_time_sec", aof.rewrites.last_duration_secs.unwrap_or(-1));
    out.line("aof_current_rewrite_time_sec", state.aof_current_rewrite_time_sec(srv.clock.now()));
    out.line("aof_last_bgrewrite_status", if aof.rewrites.last_failed { "err" } else { "ok" });
    out.numbers(&[
        ("aof_rewrites", aof.rewrites.started),
        ("aof_rewrites_consecutive_failures", aof.rewrites.consecutive_failures),
    ]);
    out.line("aof_last_write_status", if aof.error().is_some() { "err" } else { "ok" });
    out.line("aof_last_cow_size", aof.rewrites.last_cow_bytes);
}

fn presync_copy(srv: &Server, out: &mut InfoWriter) {
    let copy = srv.persistence.aof.presync.copy();
    out.line("presync_copy_size", copy.map_or(0, |copy| copy.bytes));
    out.line("presync_copy_time", copy.map_or(0, |copy| copy.data.time));
    if let Some(copy) = copy {
        out.line("presync_copy_path", copy.path.to_string_lossy().replace(['\r', '\n'], "_"));
        let is_loaded = srv.persistence.loading.is_none();
        let are_missing = is_loaded && srv.persistence.aof.presync.are_keys_missing(&srv.ks, srv.clock.now());
        out.flag("presync_copy_keys_missing", are_missing);
    }
}

fn kept_copies(srv: &Server, out: &mut InfoWriter) {
    let copies = &srv.persistence.aof.kept.copies;
    out.line("kept_copies_size", copies.iter().map(|copy| copy.bytes).sum::<u64>());
    for (number, copy) in copies.iter().enumerate() {
        let path = copy.path.to_string_lossy().replace(['\r', '\n'], "_");
        out.line(format!("{}{number}", copy.kind.info_prefix()), path);
    }
}

/// Writes the fields that are present only while the AOF is enabled.
fn append_only_growth(srv: &Server, out: &mut InfoWriter) {
    let aof = &srv.persistence.aof;
    if !aof.is_on() {
        return;
    }
    out.numbers(&[
        ("aof_current_size", aof.aof_current_size),
        ("aof_base_size", aof.aof_base_size),
        ("aof_pending_rewrite", aof.rewrites.scheduled as u64),
        ("aof_buffer_length", aof.buffer_len() as u64),
        ("aof_pending_bio_fsync", srv.bio.pending(JobKind::Fsync) as u64),
        ("aof_delayed_fsync", aof.aof_delayed_fsync),
        ("aof_early_replies", aof.early_replies()),
        ("aof_bootstrapped_from_rdb", aof.aof_bootstrapped_from_rdb as u64),
        ("aof_history_size", aof.history.bytes()),
    ]);
    out.line("aof_files_status", aof.files_status());
    let oldest_time = aof.history.oldest_time().filter(|_| srv.config.aof_history_seconds > 0);
    out.line("aof_history_oldest_time", oldest_time.unwrap_or(0));
    if srv.config.aof_history_seconds > 0 {
        let now = srv.clock.now().secs();
        out.numbers(&[
            ("aof_history_configured_seconds", srv.config.aof_history_seconds.into()),
            ("aof_history_covered_seconds", aof.history.covered_seconds(now)),
            ("aof_history_shortened", aof.history.is_shortened(&srv.config, now).into()),
        ]);
        undo_fields(srv, out);
    }
}

/// Writes the fields that `redis-cli --undo` and the doctors need.
fn undo_fields(srv: &Server, out: &mut InfoWriter) {
    let aof = &srv.persistence.aof;
    let differs_from_master = srv.replication.is_replica() && aof.differs_from_stream;
    if let Some((path, size)) = aof.complete_file().zip(aof.current_incr_size()).filter(|_| !differs_from_master) {
        out.line("aof_current_file", path.to_string_lossy().replace(['\r', '\n'], "_"));
        out.line("aof_current_file_size", size.bytes);
    }
    if let Some(time) = aof.master_since().filter(|_| !srv.replication.is_replica()) {
        out.line("aof_master_since", time);
    }
    if let Some(flush) = aof.history.last_flush() {
        out.line("aof_last_flush_time", flush.time);
        out.line("aof_last_flush_keys", flush.keys);
        out.line("aof_last_flush_restored_keys", srv.ks.restored_since_flush);
    }
}

fn progress(loading: &Loading, now_s: i64, out: &mut InfoWriter) {
    let (done, total) = (loading.loaded_bytes, loading.total_bytes);
    let elapsed = (now_s - loading.started_s).max(0) as u64;
    // The remaining time cannot be estimated before the first byte is loaded. Report 1 second then, as Redis does.
    let eta = (elapsed * total.saturating_sub(done)).checked_div(done).unwrap_or(1);
    out.line("loading_start_time", loading.started_s);
    out.line("loading_total_bytes", total);
    out.line("loading_rdb_used_mem", loading.writer_memory);
    out.line("loading_loaded_bytes", done);
    out.hundredths("loading_loaded_perc", if total == 0 { 0.0 } else { 100.0 * done as f64 / total as f64 });
    out.line("loading_eta_seconds", eta);
}
