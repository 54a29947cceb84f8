//! Writes a base file in AOF format (`aof-use-rdb-preamble no`), together with its checksum file.
//!
//! Runs in the server at startup, or in a rewrite child.
//!
//! Counterpart in C Redis: `rewriteAppendOnlyFileRio`.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::fsync;
use redstart_store::aof::ChecksumWriter;
use redstart_store::aof::rewrite::Writer;
use redstart_store::keyspace::ValueBuf;

use super::super::rdb::{KeyDelay, REPORT_BYTES, REPORT_KEYS, Snapshot, create};
use super::incr_file::checksum_path;
use crate::cluster::slot_records::start_marker;

/// Number of bytes of the base file that are written between two checksum records.
const CHECKSUM_INTERVAL: u64 = 1 << 20;

impl Snapshot<'_> {
    /// Writes the dataset to `file` as commands. If `with_checksums` is set, also writes the checksum file for `path`.
    pub(in crate::persistence) fn write_commands(
        &self,
        file: File,
        path: &Path,
        with_checksums: bool,
        progress: &mut dyn FnMut(u64),
    ) -> io::Result<File> {
        let sink = self.sink(file);
        if !with_checksums {
            return Ok(self.put_commands(sink, progress)?.into_file());
        }
        let (sink, checksums) = self.put_commands(ChecksumWriter::new(sink, CHECKSUM_INTERVAL), progress)?.finish();
        let mut checksum_file = create(&checksum_path(path), &FileAccess::like(path))?;
        checksum_file.write_all(&checksums)?;
        fsync::all(&checksum_file)?;
        Ok(sink.into_file())
    }

    fn put_commands<W: Write>(&self, sink: W, progress: &mut dyn FnMut(u64)) -> io::Result<W> {
        let mut writer = Writer::new(sink);
        if self.annotate {
            writer.timestamp(self.created.secs())?;
        }
        self.libraries.iter().try_for_each(|library| writer.function(&library.code))?;
        for command in self.modules.to_commands() {
            writer.command(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
        }
        for record in &self.slot_records {
            writer.command(&[b"EXISTS", start_marker(record).as_bytes()])?;
        }
        let mut delay = KeyDelay::new(self.key_delay);
        for (id, db) in self.ks.dbs().iter().enumerate() {
            writer.begin_db(id as u64, db.len() as u64)?;
            for entry in db.entries.iter_by_address() {
                writer.entry(entry.key(), entry.view(&mut ValueBuf::new()), entry.expires_at())?;
                // SAFETY: a child writes one snapshot, which reads each value once.
                #[allow(unsafe_code)]
                unsafe {
                    self.release(entry)
                };
                delay.pause();
                if let Some(done) = writer.progress_every(REPORT_KEYS, REPORT_BYTES) {
                    progress(done.keys);
                }
            }
        }
        progress(writer.progress().keys);
        Ok(writer.finish()?.0)
    }
}
