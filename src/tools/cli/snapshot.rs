//! `--rdb` and `--functions-rdb`, which save a running server's snapshot to a local file.
//!
//! Requests the snapshot as a replica does and writes it without parsing.
//!
//! Invariants: an existing file is either replaced by a complete snapshot or left unchanged. If a temporary file cannot
//! be created or renamed in its directory, the file is overwritten in place instead.
//!
//! Counterpart in C Redis: `getRDB`.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use redstart_base::errors::reason;
use redstart_os::sys::data_files::FileAccess;
use redstart_os::sys::{files, fsync};

use super::client::Client;
use super::options::Options;
use super::stdio::eprint_line;
use super::transfer::{self, PayloadEnd};
use super::{CliError, connect};

pub fn run(options: &Options, name: &[u8], functions: bool) -> Result<i32, CliError> {
    let mut client = connect(options)?;
    transfer::send_replconf(&mut client, "capa", "eof")?;
    transfer::send_replconf(&mut client, "rdb-only", "1")?;
    if functions && !transfer::send_replconf(&mut client, "rdb-filter-only", "functions")? {
        return Err(CliError::new("Failed requesting functions only RDB from server, aborting"));
    }
    fetch(&mut client, name, None)?;
    Ok(0)
}

/// Sends SYNC and writes the snapshot to the file `name`, or to standard output for `-`. The connection cannot be
/// reused afterwards. The file gets the permissions of `predecessor`, by default those of the file that it replaces.
pub fn fetch(client: &mut Client, name: &[u8], predecessor: Option<&Path>) -> Result<(), CliError> {
    client.send_bytes(b"SYNC\r\n")?;
    receive(client, name, predecessor)
}

/// Like `fetch`, for a snapshot that has already been requested.
pub fn receive(client: &mut Client, name: &[u8], predecessor: Option<&Path>) -> Result<(), CliError> {
    let display_name = String::from_utf8_lossy(name).into_owned();
    let end = transfer::read_header(client)?;
    match &end {
        PayloadEnd::Length(len) => {
            eprint_line(format_args!("SYNC sent to master, writing {len} bytes to '{display_name}'"))
        }
        _ => eprint_line(format_args!("SYNC sent to master, writing a snapshot of unknown size to '{display_name}'")),
    }
    let len = if name == b"-" {
        let mut out = io::stdout().lock();
        let len = transfer::copy(client, &end, |bytes| out.write_all(bytes))?;
        out.flush()?;
        len
    } else {
        let open_error =
            |error: io::Error| CliError::new(format!("Error opening '{display_name}': {}", reason(&error)));
        let mut target = OutputFile::open(Path::new(&display_name), predecessor).map_err(open_error)?;
        let len = transfer::copy(client, &end, |bytes| target.file.write_all(bytes))?;
        target
            .finish()
            .map_err(|error| CliError::new(format!("Fail to fsync '{display_name}': {}", reason(&error))))?;
        len
    };
    match end {
        PayloadEnd::Length(_) => eprint_line("Transfer finished with success."),
        _ => eprint_line(format_args!("Transfer finished with success after {len} bytes")),
    }
    Ok(())
}

/// An output file that is renamed into place once it is complete. A device or pipe is written directly.
struct OutputFile {
    file: File,
    names: Option<(PathBuf, PathBuf)>,
}

impl OutputFile {
    fn open(path: &Path, predecessor: Option<&Path>) -> io::Result<OutputFile> {
        // Resolve symlinks, so that the link's target is replaced and not the link.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        if fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            return Ok(OutputFile { file: OpenOptions::new().write(true).open(&path)?, names: None });
        }
        let mut part = path.clone().into_os_string();
        part.push(format!(".{}.part", std::process::id()));
        let part = PathBuf::from(part);
        match FileAccess::like(predecessor.unwrap_or(&path)).create_new(&part) {
            Err(error) if files::requires_in_place_write(&error) && path.exists() => {
                Ok(OutputFile { file: overwrite(&path)?, names: None })
            }
            file => Ok(OutputFile { file: file?, names: Some((part, path)) }),
        }
    }

    fn finish(self) -> io::Result<()> {
        match fsync::all(&self.file) {
            // Pipes and devices do not support fsync.
            Err(error) if self.names.is_none() && error.kind() == ErrorKind::InvalidInput => {}
            synced => synced?,
        }
        let Some((part, path)) = &self.names else { return Ok(()) };
        match files::rename_durable(part, path) {
            // The file cannot be replaced by a rename, for example because it is bind-mounted into a container.
            // Overwrite it in place.
            Err(error) if files::requires_in_place_write(&error) => {
                let mut file = overwrite(path)?;
                io::copy(&mut File::open(part)?, &mut file)?;
                fsync::all(&file)
            }
            renamed => renamed,
        }
    }
}

fn overwrite(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).truncate(true).open(path)
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some((part, _)) = &self.names {
            // Remove the temporary file. After a successful rename it no longer exists.
            let _ = fs::remove_file(part);
        }
    }
}
