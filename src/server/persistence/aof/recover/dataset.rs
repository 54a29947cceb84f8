//! Loads a generation up to a position with the server's loader, and writes the result as a snapshot.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_base::progress::{Amount, ProgressLog, human};
use redstart_os::sys::{alloc, clock, files, fsync};
use redstart_store::aof::timeline::{FlushScope, Position};
use redstart_store::aof::{Chunk, Reader};
use redstart_store::call::DbId;
use redstart_store::keyspace::{Keyspace, Removal};
use redstart_store::rdb;

use super::super::replay::Replay;
use super::file::AofFile;
use super::generation::Generation;
use super::{RecoveryPoint, print_line};
use crate::Server;
use crate::persistence::DataSource;
use crate::persistence::load::read_options;
use crate::persistence::load::{LoadAbort, LoadMode};
use crate::persistence::rdb::Snapshot;

/// Expired keys stay, because they may have been valid at the time of the recovery point.
const LOAD_MODE: LoadMode =
    LoadMode { merge: false, serve: false, keep_expired: true, propagate_expired: false, from_master: false };

/// After a flush, a restore or the application creates keys and consumer groups again. If those writes are appended to
/// the data from before the flush, they fail with these errors, and that leaves the right result.
const ALREADY_EXISTS: &[&[u8]] = &[b"-BUSYKEY ", b"-BUSYGROUP "];

/// A snapshot is measured first, which takes time, unless the disk has this multiple of the used memory free.
const AMPLE_SPACE_FACTOR: u64 = 16;

/// The memory that the process may use to load a generation.
///
/// The `used-mem` field of a base file cannot predict the need, because it includes the backlog and the search indexes.
#[derive(Clone, Copy)]
struct MemoryLimit<'a> {
    bytes: u64,
    generation: &'a Generation,
}

impl MemoryLimit<'_> {
    fn check(self) -> Result<(), String> {
        if alloc::used_memory() as u64 <= self.bytes {
            return Ok(());
        }
        let paths: Vec<String> = self.generation.paths().iter().map(|path| format!("  {}\n", path.display())).collect();
        Err(format!(
            "Not enough memory: the recovery needs more than {}. Raise --max-memory, or copy these files into one \
             directory on another machine:\n{}Run --recover there without --until first, because \
             the listed numbers change.",
            human(self.bytes),
            paths.concat()
        ))
    }
}

/// Fails if writing the snapshot would leave less than `reserved_bytes` free, or fill the disk of a running server.
fn check_disk_space(snapshot: &Snapshot<'_>, output: &Path, reserved_bytes: u64) -> Result<(), String> {
    let Some(free) = files::available_bytes(files::parent_dir(output)) else { return Ok(()) };
    let usable = free.saturating_sub(reserved_bytes);
    if usable / AMPLE_SPACE_FACTOR > alloc::used_memory() as u64 {
        return Ok(());
    }
    let needed = snapshot.file_size().map_err(|error| reason(&error))?;
    if needed <= usable {
        return Ok(());
    }
    let reserve = match reserved_bytes {
        0 => String::new(),
        bytes => format!(" The server removes its history if less than {} remains.", human(bytes)),
    };
    Err(format!(
        "Not enough disk space: the snapshot needs {}, and {} is free.{reserve} Choose another disk for --output.",
        human(needed),
        human(free)
    ))
}

fn has_keys(ks: &Keyspace, scope: &FlushScope) -> bool {
    match scope {
        FlushScope::All => ks.total_keys() > 0,
        FlushScope::Databases(numbers) => numbers
            .iter()
            .filter_map(|number| ks.dbs().get(*number as usize))
            .any(|db| db.entries.iter().next().is_some()),
    }
}

/// A reader that fails once the process uses more memory than `limit`.
struct MemoryGuard<'a, R> {
    input: R,
    limit: MemoryLimit<'a>,
}

impl<R: Read> Read for MemoryGuard<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.limit.check().map_err(io::Error::other)?;
        self.input.read(buffer)
    }
}

/// Loads the data at `position` into the empty server.
pub(super) fn load(
    srv: &mut Server,
    generation: &Generation,
    position: Position,
    memory_limit: u64,
) -> Result<(), String> {
    let memory_limit = MemoryLimit { bytes: memory_limit, generation };
    srv.subscribers.modules.skip_indexing();
    let mut lengths: Vec<u64> = generation.files.iter().take(position.file).map(|file| file.len).collect();
    lengths.push(position.offset);
    srv.begin_loading(lengths.iter().sum());
    let mut loaded = 0;
    for (file, length) in generation.files.iter().zip(lengths) {
        load_file(srv, file, length, loaded, memory_limit).map_err(|abort| {
            let cause = abort.into_message().unwrap_or_default();
            memory_limit.check().err().unwrap_or(format!("Can't load {}: {cause}", file.path.display()))
        })?;
        loaded += length;
    }
    srv.clear_loading_state();
    Ok(())
}

/// Loads the data at `point` into the empty server, and writes it to the new file `output`.
pub(super) fn rebuild(
    srv: &mut Server,
    generation: &Generation,
    point: RecoveryPoint,
    memory_limit: u64,
    output: &Path,
    reserved_bytes: u64,
) -> Result<(), String> {
    load(srv, generation, point.position, memory_limit)?;
    if point.expects_keys_in.is_some_and(|scope| !has_keys(&srv.ks, &scope)) {
        return Err("The last flush removed no keys. Run without --until, and choose a listed flush.".to_owned());
    }
    let copied_slots = srv.replication.slot_records.aux_values_of_copies();
    for record in &copied_slots {
        let slots = record.split_once(' ').unwrap_or_default().1;
        print_line(format_args!(
            "Warning: slots {slots} were being migrated, so --restore-from skips their keys in this file. The other \
             shard has them. If its recovery prints this warning too, choose another time."
        ));
    }
    let time = point.time.map(|seconds| Millis(seconds.saturating_mul(1000)));
    if let Some(time) = time {
        remove_expired_keys(&mut srv.ks, time);
    }
    let mut snapshot = Snapshot::of(srv);
    snapshot.created = time.unwrap_or(snapshot.created);
    snapshot.slot_records = copied_slots;
    snapshot.flushed_dbs = point.flushed_dbs;
    check_disk_space(&snapshot, output, reserved_bytes)?;
    write_new_file(&snapshot, output)
        .map_err(|error| format!("Can't write {}: {}", output.display(), reason(&error)))?;
    print_line(format_args!("Wrote {} keys to {}.", srv.ks.total_keys(), output.display()));
    if srv.persistence.source == DataSource::AlteredAof {
        return Err(
            "Some commands failed, so keys may differ. They may need the server's configuration (--config).".to_owned()
        );
    }
    Ok(())
}

/// Loads the first `length` bytes of a file. `loaded` is the size of the files before it.
fn load_file(
    srv: &mut Server,
    file: &AofFile,
    length: u64,
    loaded: u64,
    limit: MemoryLimit<'_>,
) -> Result<(), LoadAbort> {
    let mut start = 0;
    if file.is_snapshot() || file.is_rdb_base() {
        let input = MemoryGuard { input: file.read_from(0), limit };
        let mut reader = rdb::Reader::new(input, read_options(&srv.ks, &srv.config, Some(file.len)));
        srv.new_loader(LOAD_MODE).run(srv, &mut reader)?;
        start = reader.file_offset();
    }
    let input = file.read_from(start);
    let mut reader = Reader::new(input.take(length.saturating_sub(start)), start);
    let mut replay = Replay::new(srv, loaded, start, false);
    if limit.generation.is_single_file {
        replay.ignored_errors = ALREADY_EXISTS;
    }
    let name = file.path.file_name().unwrap_or_default().as_encoded_bytes();
    loop {
        limit.check().map_err(LoadAbort::Unloadable)?;
        match reader.next().map_err(|error| LoadAbort::Unloadable(error.to_string()))? {
            Chunk::Commands(commands) => replay.run(srv, name, commands)?,
            Chunk::Annotation(_) => {}
            Chunk::End => return Ok(()),
        }
    }
}

/// Removes the keys that had expired at `time`, but that the server had not deleted yet.
fn remove_expired_keys(ks: &mut Keyspace, time: Millis) {
    for db in (0..ks.dbs().len() as u32).map(DbId) {
        let expired = ks.db(db).entries.iter().filter(|entry| entry.expires_at().is_some_and(|at| at < time));
        let keys: Vec<Box<[u8]>> = expired.map(|entry| entry.key().into()).collect();
        for key in keys {
            ks.remove(db, &key, Removal::Expired);
        }
    }
}

/// Writes a file that appears only when it is complete, and that replaces no other file.
fn write_new_file(snapshot: &Snapshot<'_>, output: &Path) -> io::Result<()> {
    let mut temp = output.as_os_str().to_owned();
    temp.push(format!(".{}.partial", std::process::id()));
    let temp = PathBuf::from(temp);
    let file = files::create_new_private(&temp)?;
    let total = snapshot.ks.total_keys() as u64;
    let mut progress = ProgressLog::new(clock::monotonic_ns() / 1_000_000);
    let mut report = |done| {
        if let Some(line) = progress.line(clock::monotonic_ns() / 1_000_000, Amount::Keys { done, total }) {
            log::info!("Writing the snapshot: {line}");
        }
    };
    let written = snapshot.write_items(file, false, &mut report).and_then(|file| {
        fsync::all(&file)?;
        // Claim the name first, because a rename would replace a file that has appeared in the meantime.
        files::create_new_private(output)?;
        files::rename_durable(&temp, output)
    });
    written.inspect_err(|_| _ = fs::remove_file(&temp))
}
