//! `--rdb`, `--functions-rdb`: a snapshot of a running server as a file here.
//!
//! *Duty:* ask as a replica does, and write what comes. *Does not know:* what is in it.
//! *Invariant:* a file that was there before is replaced by a whole snapshot or stays, unless its folder takes no other file
//! and no other name: then it is written to.
//! *Counterpart in C Redis:* `getRDB`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::client::Client;
use super::options::Options;
use super::outlet::complain;
use super::transfer::{self, End};
use super::{Stop, connected};
use crate::base::errors::reason;
use crate::sys::files;

pub fn run(options: &Options, name: &[u8], functions: bool) -> Result<i32, Stop> {
    let mut client = connected(options)?;
    transfer::configure(&mut client, "capa", "eof")?;
    transfer::configure(&mut client, "rdb-only", "1")?;
    if functions && !transfer::configure(&mut client, "rdb-filter-only", "functions")? {
        return Err(Stop::with("Failed requesting functions only RDB from server, aborting"));
    }
    fetch(&mut client, name)?;
    Ok(0)
}

/// The connection is of no further use afterwards.
pub fn fetch(client: &mut Client, name: &[u8]) -> Result<(), Stop> {
    let shown = String::from_utf8_lossy(name).into_owned();
    client.send_bytes(b"SYNC\r\n")?;
    let end = transfer::begin(client)?;
    match &end {
        End::After(len) => complain(format_args!("SYNC sent to master, writing {len} bytes to '{shown}'")),
        _ => {
            complain(format_args!("SYNC sent to master, writing bytes of bulk transfer until EOF marker to '{shown}'"))
        }
    }
    let len = if name == b"-" {
        let mut out = io::stdout().lock();
        let len = transfer::copy(client, &end, |bytes| out.write_all(bytes))?;
        out.flush()?;
        len
    } else {
        let opened = |error: io::Error| Stop::with(format!("Error opening '{shown}': {}", reason(&error)));
        let mut target = Target::open(Path::new(&shown)).map_err(opened)?;
        let len = transfer::copy(client, &end, |bytes| target.file.write_all(bytes))?;
        target.finish().map_err(|error| Stop::with(format!("Fail to fsync '{shown}': {}", reason(&error))))?;
        len
    };
    match end {
        End::After(_) => complain("Transfer finished with success."),
        _ => complain(format_args!("Transfer finished with success after {len} bytes")),
    }
    Ok(())
}

/// A file that takes its name when it is whole. A device or pipe is written to as it is.
struct Target {
    file: File,
    names: Option<(PathBuf, PathBuf)>,
}

impl Target {
    fn open(path: &Path) -> io::Result<Target> {
        // A link goes on pointing where it does.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        if fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Ok(Target { file: OpenOptions::new().write(true).open(&path)?, names: None });
        }
        let mut part = path.clone().into_os_string();
        part.push(format!(".{}.part", std::process::id()));
        let part = PathBuf::from(part);
        match files::create_new(&part, 0o644) {
            Err(error) if files::requires_in_place_write(&error) && path.exists() => {
                Ok(Target { file: overwrite(&path)?, names: None })
            }
            file => Ok(Target { file: file?, names: Some((part, path)) }),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self.file.sync_all() {
            // Pipes and devices know nothing of it.
            Err(error) if self.names.is_none() && error.kind() == ErrorKind::InvalidInput => {}
            synced => synced?,
        }
        let Some((part, path)) = &self.names else { return Ok(()) };
        match files::rename_durable(part, path) {
            // The file is a mount of its own, as containers have them.
            Err(error) if files::requires_in_place_write(&error) => {
                let mut file = overwrite(path)?;
                io::copy(&mut File::open(part)?, &mut file)?;
                file.sync_all()
            }
            renamed => renamed,
        }
    }
}

fn overwrite(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).truncate(true).open(path)
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Some((part, _)) = &self.names {
            // It has got its name, or what remains of a transfer that failed helps nobody.
            let _ = fs::remove_file(part);
        }
    }
}
