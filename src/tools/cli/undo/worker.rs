//! `Worker`, the redis-server process that replays the AOF. The server's `startup::undo` describes its protocol.

use std::collections::BTreeMap;
use std::env;
use std::io::{self, BufReader, Write};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};

use redstart_base::errors::reason;
use redstart_base::escape::Charset;
use redstart_base::num::parse_u64;
use redstart_base::resp::encode;
use redstart_base::resp::reader::{self, Element};
use redstart_base::slots::SlotSet;
use redstart_store::rdb::{Item, ReadOptions, Reader};

use super::relay::Relay;
use super::shard::{AofEnd, Shard, is_on_this_machine};
use crate::cli::definitions::{Class, Command as Words, Definitions};
use crate::cli::deployment::{Failure, Node, bytes_of, text_of};
use crate::cli::options::Options;
use crate::connection::elements;

/// The directives that affect a replay of local files. Their values may differ from those in the configuration file.
const SETTINGS: [&str; 7] = ["proto-max-bulk-len", "value-compression", "hll-*", "stream-*", "bf-*", "cf-*", "ts-*"];

/// A name and its value in the worker's first request.
pub type Field = (String, Vec<u8>);

pub fn field(name: &str, value: impl ToString) -> Field {
    (name.to_owned(), value.to_string().into_bytes())
}

pub fn text_in(word: &[u8]) -> String {
    String::from_utf8_lossy(word).into_owned()
}

/// The selection that undoes a later flush, which has removed keys that would return.
#[derive(Clone)]
pub struct LaterFlush {
    pub from: String,
    pub until: String,
    /// True if it has the flushes of this run too, so that it replaces this run.
    pub includes_mistake: bool,
}

/// What the worker reports after its replay.
#[derive(Default)]
pub struct Summary {
    /// True if the selection has matched a write.
    pub has_match: bool,
    pub has_earlier_attempt: bool,
    pub notes: Vec<String>,
    /// The reasons why the selection is probably incomplete.
    pub problems: Vec<String>,
    /// If the selection is a period of flushes, the Unix times of the flushes in and around it, each also as text.
    pub flushes: BTreeMap<u64, String>,
    /// The bytes that the AOF can grow before the server removes history.
    pub free_disk: u64,
    /// The free memory of the node's machine after the replay.
    pub free_memory: u64,
    /// True if the node may have received writes of the period late, as a replica.
    pub may_be_late: bool,
    /// The end of those writes, if they form a burst.
    pub late_until: Option<u64>,
    pub later_flush: Option<LaterFlush>,
    /// The arguments after the key of a RESTORE that carries the mark of this attempt. Empty if it needs no record.
    pub marked_restore: Words,
    /// The definitions that the mistake has removed.
    pub definitions: Definitions,
    /// The selected seconds, if the mistake is a period.
    pub period: Option<Range<u64>>,
    pub period_text: String,
    pub flush_time: Option<u64>,
    /// The slots that the shard has begun to import since the start of the mistake.
    pub imported_slots: SlotSet,
    /// Slots that it has owned before any import, including all that it has exported with keys.
    pub owned_slots: SlotSet,
}

impl Summary {
    pub fn add(&mut self, row: &[&[u8]]) -> Option<()> {
        match row {
            [b"free-disk", bytes] => self.free_disk = parse_u64(bytes)?,
            [b"free-memory", bytes] => self.free_memory = parse_u64(bytes)?,
            [b"problem", text] => self.problems.push(text_in(text)),
            [b"flush", time, text] => _ = self.flushes.insert(parse_u64(time)?, text_in(text)),
            [b"earlier-attempt"] => self.has_earlier_attempt = true,
            [b"match"] => self.has_match = true,
            [b"note", text] => self.notes.push(text_in(text)),
            [b"period", from, until, text] => {
                self.period = Some(parse_u64(from)?..parse_u64(until)?);
                self.period_text = text_in(text);
            }
            [b"flush-time", time] => self.flush_time = Some(parse_u64(time)?),
            [b"slots", imported, owned] => {
                self.imported_slots = SlotSet::from_bytes((*imported).try_into().ok()?);
                self.owned_slots = SlotSet::from_bytes((*owned).try_into().ok()?);
            }
            [b"late"] => self.may_be_late = true,
            [b"late", until] => (self.may_be_late, self.late_until) = (true, Some(parse_u64(until)?)),
            [kind @ (b"later-flush" | b"all-flushes"), from, until] => {
                let includes_mistake = *kind == b"all-flushes";
                self.later_flush = Some(LaterFlush { from: text_in(from), until: text_in(until), includes_mistake });
            }
            [b"marked-restore", words @ ..] => self.marked_restore = words.iter().map(|word| word.to_vec()).collect(),
            [b"definitions", snapshot, index @ ..] => {
                let mut found = definitions_in(snapshot).commands;
                found.retain(|key, _| index.iter().all(|name| *key == (Class::Index, name.to_vec())));
                // The earliest definition stays, because a later one may have been created in its place.
                found.append(&mut self.definitions.commands);
                self.definitions.commands = found;
            }
            [b"dropped", name] => self.definitions.remove_index_or_alias(name),
            [b"flushed"] => self.definitions.commands.retain(|(class, _), _| *class != Class::Index),
            _ => return None,
        }
        Some(())
    }
}

fn definitions_in(snapshot: &[u8]) -> Definitions {
    let (mut reader, mut found) = (Reader::new(snapshot, ReadOptions::default()), Definitions::default());
    loop {
        match reader.next_item() {
            Ok(Item::Function(code)) => found.add_library(code),
            Ok(Item::ModuleRecord { module, record }) => found.add_record(&module, &record),
            Ok(Item::Eof(_)) | Err(_) => return found,
            Ok(_) => {}
        }
    }
}

/// Returns the server's settings as lines of a configuration file. There are none if it refuses CONFIG.
fn read_settings(node: &mut Node) -> Result<String, Failure> {
    let command: Vec<&[u8]> = ["CONFIG", "GET"].iter().chain(&SETTINGS).map(|word| word.as_bytes()).collect();
    let reply = node.try_call(&command)?;
    let pairs = reply.elements().as_chunks::<2>().0.iter();
    Ok(pairs.map(|pair| format!("{} {}\n", text_of(&pair[0]), Charset::Ascii.quoted(&bytes_of(&pair[1])))).collect())
}

pub struct Worker {
    process: Child,
    socket: BufReader<UnixStream>,
    /// `None` if the worker reads the files itself.
    relay: Option<Relay>,
}

impl Worker {
    /// Starts the worker, which lists the files or replays them. Passes each row of its response to `visit`.
    pub fn start(
        options: &Options,
        shard: &mut Shard<'_>,
        selection: &[Field],
        visit: impl FnMut(&[&[u8]]) -> Option<()>,
    ) -> Result<Worker, Failure> {
        let run_id = shard.info.text("run_id").to_owned();
        let node = shard.local_node();
        let relay = Relay::open(&options.server, node, run_id)?;
        let mut info_fields = vec!["presync_copy_path", "presync_copy_time", "aof_master_since"];
        let mut settings = String::new();
        if relay.is_none() {
            if !is_on_this_machine(node) {
                return Err(Failure::Unsuitable(format!(
                    "Cannot read the files of {}, which lacks or refuses the AOF command. Run --undo on that machine.",
                    node.name
                )));
            }
            info_fields.extend(["process_id", "config_file"]);
            settings = read_settings(node)?;
        }
        let end = shard.aof_end()?;
        let mut fields = vec!["release", env!("CARGO_PKG_VERSION"), "settings", &settings];
        for name in info_fields {
            fields.extend([name, shard.info.text(name)]);
        }
        let mut fields: Vec<&[u8]> = fields.into_iter().map(str::as_bytes).collect();
        fields.extend(selection.iter().flat_map(|(name, value)| [name.as_bytes(), value]));
        fields.extend(options.pattern.iter().flat_map(|pattern| [b"--pattern", &pattern[..]]));
        let mut worker = Worker::spawn(relay).map_err(|error| {
            Failure::Fatal(format!("Cannot start redis-server, which replays the AOF: {}.", reason(&error)))
        })?;
        worker.call("start", &end, &fields, visit)?;
        Ok(worker)
    }

    fn spawn(relay: Option<Relay>) -> io::Result<Worker> {
        // The path in INFO is not used, because a server must not choose what its administrator runs.
        let sibling =
            env::current_exe().ok().map(|cli| cli.with_file_name("redis-server")).filter(|path| path.exists());
        let (socket, other_end) = UnixStream::pair()?;
        let mut command = Command::new(sibling.unwrap_or("redis-server".into()));
        let process = command.args(["--recover", "--undo-worker"]).stdin(OwnedFd::from(other_end)).spawn()?;
        Ok(Worker { process, socket: BufReader::with_capacity(1 << 16, socket), relay })
    }

    /// Sends a request, and passes each row of the response to `visit`. The response includes all writes up to `end`.
    /// `visit` returns `None` for a row that is unknown or invalid.
    pub fn call(
        &mut self,
        name: &str,
        end: &AofEnd,
        arguments: &[&[u8]],
        mut visit: impl FnMut(&[&[u8]]) -> Option<()>,
    ) -> Result<(), Failure> {
        let ended = |_| Failure::Fatal("The redis-server process that replays the AOF has ended.".to_owned());
        let (size, now_ms, mut request) = (end.size.to_string(), end.now_ms.to_string(), Vec::new());
        encode::request(
            &mut request,
            [&[name, &end.path, &size, &now_ms].map(str::as_bytes), arguments].concat().into_iter(),
        );
        self.socket.get_mut().write_all(&request).map_err(ended)?;
        loop {
            let bytes = reader::read(&mut self.socket, usize::MAX).map_err(ended)?;
            let word_of = |element| if let Element::Bulk(word) = element { Some(word) } else { None };
            match &elements(&bytes).into_iter().filter_map(word_of).collect::<Vec<_>>()[..] {
                [] => return Ok(()),
                [b"error", text] => return Err(Failure::Fatal(text_in(text))),
                [b"not-covered", text] => return Err(Failure::Unsuitable(text_in(text))),
                command @ [b"AOF", ..] => {
                    let relay = self.relay.as_mut().expect("a worker that reads local files sends no command");
                    self.socket.get_mut().write_all(&relay.forward(command)?).map_err(ended)?;
                }
                row => visit(row).ok_or_else(|| {
                    Failure::Fatal(format!(
                        "The redis-server process that replays the AOF has sent an invalid row, {}. It must be of the \
                         same release as redis-cli.",
                        Charset::Ascii.quoted(row[0])
                    ))
                })?,
            }
        }
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // The worker writes no file, and the kernel frees its memory fastest.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
