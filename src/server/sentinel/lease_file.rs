//! The lease file, from which a master learns after a restart that it needs a lease.
//!
//! The file is written when its content changes and read at startup. `redstart_coordination::sentinel::lease` defines
//! its text. The state has a file of its own because Redis rejects unknown directives, many masters have no
//! configuration file, and a snapshot may be old or loaded elsewhere.
//!
//! The first line holds the file's own inode number. A copy in a restored directory has a different one, and a file of
//! release 0.1.0, where leases were the default, has none. Such a file is unconfirmed: it applies only if a sentinel
//! offers a lease.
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
use redstart_os::sys::bio::{Bio, Job};
use redstart_os::sys::files;
use redstart_store::config::Config;

use crate::Server;
use crate::replication::Replication;

#[derive(Debug, Default)]
pub struct LeaseFile {
    /// The path of the lease file on disk, and its text after the first line (the inode number). The text is empty if
    /// that inode number is missing or wrong.
    written: Option<(PathBuf, String)>,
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

/// Replaces the lease file atomically. The fsync runs on a background thread. If a power failure leaves the file empty,
/// it applies after the restart only if a sentinel offers a lease.
fn write_lease_file(bio: &Bio, path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    // An earlier process may have left a temporary file.
    let _ = std::fs::remove_file(&temporary);
    let mut file = files::create_new_private(&temporary)?;
    file.write_all((first_line(&file)? + text).as_bytes())?;
    std::fs::rename(&temporary, path)?;
    for fd in [file, File::open(files::parent_dir(path))?] {
        bio.submit(Job::Close { fd: fd.into(), fsync: true });
    }
    Ok(())
}

impl Replication {
    /// Writes or removes the lease file to match the current lease state. A replica keeps its file, because it restarts
    /// as a master if its configuration could not be rewritten.
    pub(super) fn update_lease_file(&mut self, bio: &Bio, config: &Config) {
        if self.is_replica() {
            return;
        }
        let new = self.lease.to_file().map(|text| (lease_file_path(config), text));
        if new == self.lease.file.written {
            return;
        }
        if let Some((path, text)) = &new {
            let written = write_lease_file(bio, path, text);
            let had_failed = std::mem::replace(&mut self.lease.file.has_failed, written.is_err());
            if let Err(error) = written {
                if !had_failed {
                    log::warn!(
                        "Can't write '{}': {}. If this master is replaced while it is down, it will briefly accept writes \
                         after its restart.",
                        path.display(),
                        reason(&error)
                    );
                }
                // Give up for now. The next FAILOVER LEASE command from a sentinel retries writing the file.
                return;
            }
        }
        let old = std::mem::replace(&mut self.lease.file.written, new);
        let current = self.lease.file.written.as_ref().map(|(path, _)| path);
        if let Some((path, _)) = old.filter(|(path, _)| Some(path) != current)
            && let Err(error) = std::fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            log::warn!(
                "Can't remove '{}': {}. While it exists, this master waits for sentinels when it starts.",
                path.display(),
                reason(&error)
            );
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
            return self.replication.update_lease_file(&self.bio, &self.config);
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
