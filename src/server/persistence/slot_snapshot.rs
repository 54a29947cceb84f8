//! The child process that writes the keys of some slots for an atomic slot migration.
//!
//! The output is a stream of commands, as in an AOF. For a Redstart target, small values are grouped into RDB batches
//! (`CLUSTER SYNCSLOTS KEYS`), which load faster and keep their encoding and LRU/LFU data. A large collection is sent
//! as many commands, so that it does not block the target.
//!
//! Counterpart in Valkey: `childSnapshotForSyncSlot`.

use std::io::{self, PipeReader, Write};
use std::os::fd::AsRawFd;

use redstart_base::errors::reason;
use redstart_coordination::cluster::slot_migration::JobName;
use redstart_coordination::cluster::{Slot, SlotSet};
use redstart_os::sys::log::{Level, log_raw};
use redstart_os::sys::pipe;
use redstart_store::aof::rewrite;
use redstart_store::keyspace::{EntryRef, ValueBuf, View};
use redstart_store::rdb::{self, WriteOptions};

use super::child::{ChildLabels, ChildPurpose, Reporter};
use super::rdb::{KeyDelay, REPORT_KEYS, Snapshot};
use crate::Server;
use crate::exec::execution_unit::NoOpenUnit;

/// A batch is sent once it has this size. Only smaller values are put into a batch.
const BATCH_BYTES: usize = 96 << 10;
/// A pipe of this size lets the child work ahead while the server serves its clients.
const PIPE_BYTES: usize = 1 << 20;

/// Forks the child for the job `name`, and returns the pipe that delivers its output.
pub(crate) fn start(
    srv: &mut Server,
    between: &NoOpenUnit,
    name: JobName,
    slots: &SlotSet,
    uses_batches: bool,
) -> io::Result<PipeReader> {
    let (reader, writer) = pipe::from_child()?;
    pipe::try_resize(&reader, PIPE_BYTES);
    let reader_fd = reader.as_raw_fd();
    let work = move |srv: &Server, mut reporter: Reporter| {
        // Ignore errors: this inherited descriptor is valid, and the child never uses it.
        let _ = nix::unistd::close(reader_fd);
        let output = Output { commands: rewrite::Writer::new(writer), batch: None, uses_batches };
        if let Err(error) = write_slots(&Snapshot::in_child(srv), slots, output, &mut reporter) {
            log_raw(
                Level::Warning,
                &format!("Writing the snapshot of slot migration {name} failed: {}", reason(&error)),
            );
            return 1;
        }
        reporter.finish();
        0
    };
    let labels = ChildLabels { title: "redis-slot-migration", noun: "RDB" };
    let (pid, reports) = srv.fork_child(between, labels, work)?;
    log::info!("Started child process {pid} for slot migration {name}");
    srv.register_child(pid, reports, ChildPurpose::Slots { name, cow_bytes: 0 });
    Ok(reader)
}

/// Stops the child if it works for the job `name`.
pub(crate) fn stop(srv: &mut Server, name: JobName) {
    if srv.persistence.slot_snapshot_job() == Some(name) {
        srv.persistence.stop_child(&srv.bio);
    }
}

fn write_slots<W: Write>(
    snapshot: &Snapshot<'_>,
    slots: &SlotSet,
    mut output: Output<W>,
    reporter: &mut Reporter,
) -> io::Result<()> {
    let (mut delay, mut written) = (KeyDelay::new(snapshot.key_delay), 0);
    for (id, db) in snapshot.ks.dbs().iter().enumerate().filter(|(_, db)| !db.is_empty()) {
        let count: usize = slots.iter().map(|slot| db.entries.count_in_slot(slot.index())).sum();
        output.commands.begin_db(id as u64, count as u64)?;
        let write = |entry: EntryRef<'_>| -> io::Result<()> {
            written += 1;
            if written % REPORT_KEYS == 0 {
                reporter.progress(written);
            }
            delay.pause();
            output.entry(snapshot, entry)?;
            // SAFETY: a child writes one snapshot, which reads each value once.
            #[allow(unsafe_code)]
            unsafe {
                snapshot.release(entry)
            };
            Ok(())
        };
        if db.entries.is_index_faster(count) {
            slots.iter().flat_map(|slot| db.entries.entries_in_slot(slot.index(), usize::MAX)).try_for_each(write)?;
        } else {
            db.entries.iter_by_address().filter(|entry| slots.has(Slot::of(entry.key()))).try_for_each(write)?;
        }
        output.end_batch()?;
    }
    output.commands.finish().map(drop)
}

struct Output<W> {
    commands: rewrite::Writer<W>,
    batch: Option<rdb::Writer<Vec<u8>>>,
    uses_batches: bool,
}

impl<W: Write> Output<W> {
    fn entry(&mut self, snapshot: &Snapshot<'_>, entry: EntryRef<'_>) -> io::Result<()> {
        let mut buf = ValueBuf::new();
        let value = entry.view(&mut buf);
        let size = match value {
            View::Int(_) => 0,
            View::Str(bytes) => bytes.len(),
            View::Object(value) => value.memory(),
        };
        if !self.uses_batches || size >= BATCH_BYTES {
            return self.commands.moved_entry(entry.key(), value, entry.expires_at());
        }
        let options = WriteOptions { compress: false, checksum: false, version: rdb::TEMPLATE_VERSION };
        let batch = self.batch.get_or_insert_with(|| rdb::Writer::new(Vec::new(), options));
        batch.entry(entry.key(), value, entry.expires_at(), snapshot.access_of(entry))?;
        if batch.progress().bytes >= BATCH_BYTES as u64 { self.end_batch() } else { Ok(()) }
    }

    fn end_batch(&mut self) -> io::Result<()> {
        let Some(batch) = self.batch.take() else { return Ok(()) };
        self.commands.command(&[b"CLUSTER", b"SYNCSLOTS", b"KEYS", &batch.finish()?.0])
    }
}
