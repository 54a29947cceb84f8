//! The undo worker's side of the AOF command.
//!
//! The worker writes the command to standard input, which is its socket to redis-cli, and reads the server's reply there.
//! redis-cli ends the undo at any error except that of an unreadable file.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, BufReader, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;

use redstart_base::escape::Charset;
use redstart_base::glob::{self, Case};
use redstart_base::num;
use redstart_base::resp::encode;
use redstart_base::resp::reader::{self, Element};

use super::super::export::REPLAY_SETTINGS;
use crate::commands::specs;
use crate::exec::registry::Registry;

const SOCKET_BUFFER_BYTES: usize = 64 << 10;

fn call(command: &[&[u8]]) -> io::Result<Vec<u8>> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut request = Vec::new();
    encode::request(&mut request, command.iter().copied());
    socket.write_all(&request)?;
    let reply = reader::read(&mut BufReader::with_capacity(SOCKET_BUFFER_BYTES, socket), usize::MAX)?;
    match reply.strip_prefix(b"-IOERR ") {
        Some(text) => Err(io::Error::other(printable(text.trim_ascii_end()))),
        None => Ok(reply),
    }
}

fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text).replace(char::is_control, "?")
}

fn elements(mut reply: &[u8]) -> Vec<Element<'_>> {
    let mut elements = Vec::new();
    while let Ok(Some((element, rest))) = reader::next(reply) {
        elements.push(element);
        reply = rest;
    }
    elements
}

/// Reads a part of the file `id`. Returns the number of bytes read, and the file's size.
pub(super) fn read_at(id: &[u8], buffer: &mut [u8], offset: u64) -> io::Result<(usize, u64)> {
    let reply = call(&[b"AOF", b"READ", id, offset.to_string().as_bytes(), buffer.len().to_string().as_bytes()])?;
    match elements(&reply)[..] {
        [_, Element::Int(size @ 0..), Element::Bulk(bytes)] if bytes.len() <= buffer.len() => {
            buffer[..bytes.len()].copy_from_slice(bytes);
            Ok((bytes.len(), size as u64))
        }
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// Returns the original name of a command in the files. New names may be secret, so the server does not list them.
pub(super) fn original_name(name: &[u8]) -> Option<&'static str> {
    thread_local! {
        static RESOLVED: Cell<BTreeMap<Vec<u8>, Option<&'static str>>> = const { Cell::new(BTreeMap::new()) };
    }
    let mut resolved = RESOLVED.take();
    let original = resolved.get(name).copied().unwrap_or_else(|| {
        let reply = call(&[b"AOF", b"RESOLVE", name]).unwrap_or_default();
        // The server writes some commands under their original names, such as the DEL of an expired key.
        let wanted = if let [Element::Bulk(original)] = elements(&reply)[..] { original } else { name };
        let original = specs::all().map(|spec| spec.name).find(|known| known.as_bytes().eq_ignore_ascii_case(wanted));
        resolved.insert(name.to_vec(), original);
        original
    });
    RESOLVED.set(resolved);
    original
}

pub(super) struct ListedFile {
    pub id: Vec<u8>,
    pub name: String,
    pub len: u64,
    pub modified: i64,
    pub checksums: Option<Box<ListedFile>>,
}

impl ListedFile {
    fn parse(words: &[&[u8]]) -> Option<ListedFile> {
        let [id, len, modified] = *words.first_chunk()?;
        Some(ListedFile {
            id: id.to_vec(),
            name: str::from_utf8(id).ok()?.rsplit_once('@')?.0.to_owned(),
            len: num::parse_u64(len)?,
            modified: num::parse_i64(modified)?,
            checksums: None,
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Current { now: i64 },
    History { first: i64, last: i64 },
    PresyncCopy,
}

pub(super) struct ListedGeneration {
    pub role: Role,
    pub files: Result<Vec<ListedFile>, String>,
}

/// The reply to AOF LIST.
#[derive(Default)]
pub struct Listing {
    pub(super) generations: Vec<ListedGeneration>,
    /// The lines of a configuration file.
    pub settings: String,
    /// The original names of the renamed commands.
    pub(super) renamed: Vec<Vec<u8>>,
    pub(super) free_disk: Option<u64>,
    pub(super) free_memory: Option<u64>,
}

impl Listing {
    /// Also releases the held files, except the one that was read last.
    pub fn read() -> Result<Listing, String> {
        Listing::request(&[b"AOF", b"LIST"])
    }

    /// Also makes the server keep the files of its current AOF open.
    pub(super) fn read_and_hold() -> Result<Listing, String> {
        Listing::request(&[b"AOF", b"LIST", b"HOLD"])
    }

    fn request(command: &[&[u8]]) -> Result<Listing, String> {
        let reply = call(command).map_err(|error| format!("Can't list the server's files: {error}"))?;
        let mut listing = Listing::default();
        for row in elements(&reply).split(|element| matches!(element, Element::Array(_))) {
            let words =
                row.iter().filter_map(|element| if let Element::Bulk(word) = element { Some(*word) } else { None });
            listing.add_row(&words.collect::<Vec<_>>()).ok_or("The server's reply to AOF LIST is invalid.")?;
        }
        Ok(listing)
    }

    fn add_row(&mut self, row: &[&[u8]]) -> Option<()> {
        let mut begin = |role| self.generations.push(ListedGeneration { role, files: Ok(Vec::new()) });
        match row {
            [b"current", now, ..] => begin(Role::Current { now: num::parse_i64(now)? }),
            [b"history", first, last, ..] => {
                begin(Role::History { first: num::parse_i64(first)?, last: num::parse_i64(last)? })
            }
            [b"presync", ..] => begin(Role::PresyncCopy),
            [b"unreadable", why] => self.generations.last_mut()?.files = Err(printable(why)),
            [b"file", words @ ..] => self.last_files()?.push(ListedFile::parse(words)?),
            [b"checksums", words @ ..] => {
                self.last_files()?.last_mut()?.checksums = Some(ListedFile::parse(words)?.into())
            }
            // A server must not choose other directives, such as `include`, for its administrator's machine.
            [b"setting", name, value]
                if REPLAY_SETTINGS.iter().any(|it| glob::matches(it.as_bytes(), name, Case::Sensitive)) =>
            {
                self.settings += &format!("{} {}\n", Charset::Ascii.quoted(name), Charset::Ascii.quoted(value));
            }
            [b"renamed", original] => self.renamed.push(original.to_vec()),
            [b"free-disk", bytes] => self.free_disk = Some(num::parse_u64(bytes)?),
            [b"free-memory", bytes] => self.free_memory = Some(num::parse_u64(bytes)?),
            _ => {}
        }
        Some(())
    }

    fn last_files(&mut self) -> Option<&mut Vec<ListedFile>> {
        self.generations.last_mut()?.files.as_mut().ok()
    }

    /// Returns the newest file with this name in the AOF or its history.
    pub(super) fn file(&self, name: &str) -> Option<&ListedFile> {
        let current = self.generations.iter().filter(|it| matches!(it.role, Role::Current { .. }));
        let history = self.generations.iter().rev().filter(|it| matches!(it.role, Role::History { .. }));
        current.chain(history).flat_map(|it| it.files.iter().flatten()).find(|file| file.name == name)
    }

    /// Makes `registry` find the renamed commands.
    pub fn apply_renames(&self, registry: &mut Registry) {
        for original in &self.renamed {
            // Another command may have this name now.
            registry.rename(original, b"");
            registry.resolve_name = Some(original_name);
        }
    }
}
