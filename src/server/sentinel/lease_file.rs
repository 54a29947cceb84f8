//! The lease file, from which a master learns after a restart that it needs a lease.
//!
//! The file is written when its content changes and read at startup. `redstart_coordination::sentinel::lease` defines
//! its text. The state has a file of its own because Redis rejects unknown directives, many masters have no
//! configuration file, and a snapshot may be old or loaded elsewhere.
//!
//! The first line holds the file's own inode number. A copy in a restored directory has a different one, and a file of
//! `lease auto` or of release 0.1.0 has none. Such a file is unconfirmed: in every release, it applies only if a
//! sentinel offers a lease.
//!
//! Invariants: without the file a master starts without a lease, so a failed write only loses the fencing after a
//! restart.
//!
//! Counterpart in C Redis: none; Redis ignores the file.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_coordination::sentinel::Lease;
use redstart_os::sys::disk_task::DiskTask;
use redstart_os::sys::files::{self, Replacement};
use redstart_os::sys::fsync;
use redstart_store::config::Config;

use crate::Server;
use crate::replication::Replication;

#[derive(Debug, Default)]
pub struct LeaseFile {
    /// The path of the lease file on disk, and its text after the first line (the inode number). The text is empty if
    /// that inode number is missing or wrong.
    written: Option<(PathBuf, String)>,
    /// The fsyncs of the last write.
    task: Option<DiskTask>,
    /// True if the last write of the lease file failed. The failure has been logged.
    has_failed: bool,
}

fn first_line(file: &File) -> io::Result<String> {
    Ok(format!("inode {}\n", file.metadata()?.ino()))
}

/// Returns the text of the lease file, and whether the file is confirmed. It is confirmed if its first line holds its
/// own inode number, which shows that it is not a copy.
fn read(path: &Path) -> io::Result<(String, bool)> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let rest = text.strip_prefix(&first_line(&file)?);
    Ok((rest.unwrap_or(&text).to_owned(), rest.is_some()))
}

/// Returns the path of the lease file. The name includes the port because servers may share a directory.
fn lease_file_path(config: &Config) -> PathBuf {
    config.data_dir().join(format!("sentinel-lease-{}", config.main_port()))
}

fn temp_path(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

/// Writes the lease file, and returns the task that makes it durable.
fn begin_write(path: &Path, text: &str) -> io::Result<DiskTask> {
    let write = |file: &mut File| {
        let inode = if Lease::is_auto_file(text) { String::new() } else { first_line(file)? };
        file.write_all((inode + text).as_bytes())
    };
    if path.symlink_metadata().is_ok() {
        let mut replacement = Replacement::create(path, temp_path(path))?;
        write(&mut replacement.file)?;
        return Ok(DiskTask::start(move || replacement.commit()));
    }
    // The first version has its name at once, so that it applies even if the process is killed during the fsync.
    let mut file = files::create_new_private(path)?;
    write(&mut file).inspect_err(|_| _ = std::fs::remove_file(path))?;
    let dir = files::parent_dir(path).to_owned();
    Ok(DiskTask::start(move || fsync::all(&file).and_then(|()| files::fsync_dir(&dir))))
}

fn remove(path: &Path) {
    // A replacement that waits for its fsync would bring the file back.
    let _ = std::fs::remove_file(temp_path(path));
    match std::fs::remove_file(path) {
        Ok(()) => {
            let dir = files::parent_dir(path).to_owned();
            DiskTask::start(move || files::fsync_dir(&dir));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => log::warn!(
            "Can't remove '{}': {}. While it exists, this master waits for sentinels when it starts.",
            path.display(),
            reason(&error)
        ),
    }
}

impl LeaseFile {
    /// Makes the file hold `text`. If a write is running or fails, the next FAILOVER LEASE command repeats the call.
    fn store(&mut self, path: PathBuf, text: String) {
        if let Some(task) = self.task.take_if(DiskTask::is_finished) {
            self.record_result(&path, task.wait());
        }
        let new = Some((path.clone(), text.clone()));
        if self.task.is_some() || self.written == new && !self.has_failed {
            return;
        }
        match begin_write(&path, &text) {
            Ok(task) => self.task = Some(task),
            Err(error) => return self.record_result(&path, Err(error)),
        }
        if let Some((old, _)) = std::mem::replace(&mut self.written, new).filter(|(old, _)| *old != path) {
            remove(&old);
        }
    }

    /// Repeats a write whose fsync has failed. A replica gets no FAILOVER LEASE command that would do so.
    pub(crate) fn retry(&mut self) {
        if (self.task.is_some() || self.has_failed)
            && let Some((path, text)) = self.written.clone().filter(|(_, text)| !text.is_empty())
        {
            self.store(path, text);
        }
    }

    fn record_result(&mut self, path: &Path, result: io::Result<()>) {
        let had_failed = std::mem::replace(&mut self.has_failed, result.is_err());
        if let Some(error) = result.err().filter(|_| !had_failed) {
            log::warn!(
                "Can't write '{}': {}. If this master is replaced while it is down, it will briefly accept writes after \
                 its restart.",
                path.display(),
                reason(&error)
            );
        }
    }
}

impl Replication {
    /// Writes or removes the lease file to match the current lease state. A replica keeps its file, because it restarts
    /// as a master if its configuration could not be rewritten.
    pub(super) fn update_lease_file(&mut self, config: &Config) {
        if self.is_replica() {
            return;
        }
        match self.lease.to_file() {
            Some(text) => self.lease.file.store(lease_file_path(config), text),
            None => self.lease.file.written.take().iter().for_each(|(path, _)| remove(path)),
        }
    }
}

impl Server {
    /// Restores the state of the Sentinel write lease from the lease file. Called after the dataset has been loaded.
    pub(crate) fn resume_lease(&mut self) {
        let path = lease_file_path(&self.config);
        let (text, is_confirmed) = match read(&path) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return,
            Err(error) => {
                log::warn!("Can't read '{}': {}.", path.display(), reason(&error));
                (String::new(), false)
            }
        };
        self.replication.lease.file.written = Some((path, if is_confirmed { text.clone() } else { String::new() }));
        if self.config.cluster_enabled {
            // Sentinels do not monitor cluster nodes, so this node has no lease and `update_lease_file` removes the
            // file.
            return self.replication.update_lease_file(&self.config);
        }
        if !self.replication.is_replica() {
            self.replication.lease.resume(&text, is_confirmed);
            self.refresh_effect_mask();
            log::info!(
                "This master had a Sentinel lease before its restart. Writes wait until it has a new lease or all \
                 replicas acknowledge it as their master, for at most {}. 'FAILOVER LEASE OFF' ends the wait.",
                if is_confirmed { "a minute" } else { "1.5 seconds unless a sentinel offers a lease" }
            );
        }
    }
}
