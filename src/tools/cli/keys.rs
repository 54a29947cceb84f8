//! `--scan`, `--bigkeys`, `--memkeys` and `--hotkeys`, plus the keyspace scan that `--keystats` uses.
//!
//! Invariants: a key that is deleted or changes its type during the scan causes at most a warning. Any other
//! error ends the scan, because the result would be too low.
//!
//! Counterpart in C Redis: `scanMode`, `findBigKeys`, `findHotKeys`.

use std::io::{self, BufWriter, Write};
use std::thread;
use std::time::Duration;

use redstart_base::resp::encode;
use redstart_store::metrics::info::Info;

use super::client::Client;
use super::format::Output;
use super::options::Options;
use super::reply::Reply;
use super::stdio::eprint_line;
use super::{CliError, connect};

/// A SCAN iteration over all keys that match the pattern.
pub struct KeyScan<'a> {
    pub client: Client,
    options: &'a Options,
    pub cursor: Vec<u8>,
    /// Whether the server has accepted READONLY. `None` until the first key is read.
    is_readonly: Option<bool>,
}

impl<'a> KeyScan<'a> {
    pub fn start(options: &'a Options) -> Result<KeyScan<'a>, CliError> {
        let cursor = options.cursor.clone().unwrap_or_else(|| b"0".to_vec());
        Ok(KeyScan { client: connect(options)?, options, cursor, is_readonly: None })
    }

    /// Returns the next batch of keys, which may be empty. The scan is complete when the cursor is 0 again.
    fn next(&mut self) -> Result<Vec<Vec<u8>>, CliError> {
        let mut words = vec![b"SCAN".as_slice(), &self.cursor];
        if let Some(pattern) = &self.options.pattern {
            words.extend([b"MATCH".as_slice(), pattern]);
        }
        let count = self.options.scan_count.map(|count| count.to_string());
        if let Some(count) = &count {
            words.extend([b"COUNT".as_slice(), count.as_bytes()]);
        }
        let reply = self.client.call(&words)?;
        match reply.elements() {
            [cursor, keys] => {
                self.cursor = cursor.text().unwrap_or(b"0").to_vec();
                Ok(keys.elements().iter().filter_map(|key| key.text().map(<[u8]>::to_vec)).collect())
            }
            _ => Err(reply_error("SCAN error", &reply)),
        }
    }

    /// Like `next`, but pairs each key with the index of its type in `kinds`. Unknown types, from modules or newer
    /// releases, are appended to `kinds`. Keys deleted meanwhile are omitted.
    pub fn next_typed(&mut self, kinds: &mut Vec<KeyType>) -> Result<Vec<(usize, Vec<u8>)>, CliError> {
        let keys = self.next()?;
        let types = self.call_for_each(keys.iter(), |_| vec![b"TYPE"], &[])?;
        let mut type_index = |reply: &Reply| {
            let name = String::from_utf8_lossy(reply.text().filter(|name| *name != b"none")?);
            Some(kinds.iter().position(|kind| kind.name == name).unwrap_or_else(|| {
                kinds.push(
                    KeyType::countable(&name).unwrap_or_else(|| KeyType::new(&name, "bytes", &[b"MEMORY", b"USAGE"])),
                );
                kinds.len() - 1
            }))
        };
        Ok(types.iter().zip(keys).filter_map(|(reply, key)| Some((type_index(reply)?, key))).collect())
    }

    pub fn is_done(&self) -> bool {
        self.cursor == b"0"
    }

    /// Pipelines one command per key and returns the replies in the same order. The reply is nil for a key that has
    /// changed its type or moved to another node.
    pub fn call_for_each<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k Vec<u8>> + Clone,
        command: impl Fn(usize) -> Vec<&'a [u8]>,
        extra_args: &[&[u8]],
    ) -> Result<Vec<Reply>, CliError> {
        if self.is_readonly.is_none() {
            // Without READONLY, a replica in a cluster redirects all keys to its master. Other servers reject it.
            self.is_readonly = Some(self.client.call(&[b"READONLY"])?.error().is_none());
        }
        let mut requests = Vec::new();
        for (index, key) in keys.clone().enumerate() {
            let words = [&command(index), [key.as_slice()].as_slice(), extra_args].concat();
            encode::request(&mut requests, words.into_iter());
        }
        self.client.send_bytes(&requests)?;
        keys.map(|key| self.read_reply(key)).collect()
    }

    fn read_reply(&mut self, key: &[u8]) -> Result<Reply, CliError> {
        let reply = self.client.read()?;
        match reply.error().and_then(|text| text.split(|byte| *byte == b' ').next()) {
            None => Ok(reply),
            Some(b"WRONGTYPE" | b"ASK") => Ok(Reply::Nil),
            Some(b"MOVED") if self.is_readonly == Some(true) => Ok(Reply::Nil),
            Some(_) => {
                Err(reply_error(&format!("Error for the key {}", self.options.style.charset.quoted(key)), &reply))
            }
        }
    }

    pub fn total(&mut self) -> Result<u64, CliError> {
        let reply = self.client.call(&[b"DBSIZE"])?;
        let total = reply.int().and_then(|total| u64::try_from(total).ok());
        total.ok_or_else(|| reply_error("Couldn't determine DBSIZE", &reply))
    }
}

fn reply_error(what: &str, reply: &Reply) -> CliError {
    let text = reply.error().unwrap_or(b"Non INTEGER response!");
    CliError::new(format!("{what}: {}", String::from_utf8_lossy(text)))
}

pub fn scan(options: &Options) -> Result<i32, CliError> {
    let (mut scanner, mut out) = (KeyScan::start(options)?, BufWriter::new(io::stdout().lock()));
    loop {
        for key in scanner.next()? {
            match options.output {
                Output::Standard => out.write_all(options.style.charset.quoted(&key).as_bytes())?,
                _ => out.write_all(&key)?,
            }
            out.write_all(b"\n")?;
        }
        if scanner.is_done() {
            out.flush()?;
            return Ok(0);
        }
        if options.interval_us > 0 {
            out.flush()?;
            thread::sleep(Duration::from_micros(options.interval_us));
        }
    }
}

pub type CommandWords = &'static [&'static [u8]];

/// The description and accumulated statistics of one key type.
pub struct KeyType {
    pub name: String,
    pub unit: &'static str,
    /// The command that returns the size of a key of this type, such as LLEN. The size is measured in `unit`.
    pub size_command: CommandWords,
    count: u64,
    total: u64,
    biggest: Option<(Vec<u8>, u64)>,
}

impl KeyType {
    fn new(name: &str, unit: &'static str, size_command: CommandWords) -> KeyType {
        KeyType { name: name.to_owned(), unit, size_command, count: 0, total: 0, biggest: None }
    }

    /// Returns the type with this name, if a command counts its contents. Arrays are not among the `builtin_types`,
    /// which a summary lists even if the server has no such keys.
    pub fn countable(name: &str) -> Option<KeyType> {
        let array = KeyType::new("array", "elements", &[b"ARCOUNT"]);
        builtin_types().into_iter().chain([array]).find(|known| known.name == name)
    }
}

pub fn builtin_types() -> Vec<KeyType> {
    vec![
        KeyType::new("list", "items", &[b"LLEN"]),
        KeyType::new("hash", "fields", &[b"HLEN"]),
        KeyType::new("string", "bytes", &[b"STRLEN"]),
        KeyType::new("stream", "entries", &[b"XLEN"]),
        KeyType::new("set", "members", &[b"SCARD"]),
        KeyType::new("zset", "members", &[b"ZCARD"]),
    ]
}

fn print_header(what: &str, out: &mut impl Write) -> io::Result<()> {
    writeln!(out, "\n# Scanning all keys for the {what} ones and the average size of each type.")?;
    writeln!(out, "# To reduce the load on the server, add -i 0.1: the scan then pauses")?;
    writeln!(out, "# for 0.1 seconds after every 100 SCAN commands.\n")
}

/// Runs `--bigkeys` if `memory` is `None`, and otherwise `--memkeys`. The inner option is the SAMPLES argument of
/// MEMORY USAGE.
pub fn find_big_keys(options: &Options, memory: Option<Option<i64>>) -> Result<i32, CliError> {
    let (mut scanner, mut kinds, mut rounds) = (KeyScan::start(options)?, builtin_types(), 0);
    let total = scanner.total()?;
    let (mut sampled, mut key_bytes) = (0u64, 0u64);
    let mut out = io::stdout().lock();
    print_header("biggest", &mut out)?;
    let samples = memory.flatten().map(|samples| samples.to_string().into_bytes());
    let extra_args: Vec<&[u8]> = samples.iter().flat_map(|samples| [b"SAMPLES".as_slice(), samples]).collect();
    loop {
        let percent = percentage(sampled, total);
        let known = scanner.next_typed(&mut kinds)?;
        let commands: Vec<CommandWords> = known.iter().map(|(kind, _)| kinds[*kind].size_command).collect();
        let command = |index: usize| match memory {
            Some(_) => vec![b"MEMORY".as_slice(), b"USAGE"],
            None => commands[index].to_vec(),
        };
        let sizes = scanner.call_for_each(known.iter().map(|(_, key)| key), command, &extra_args)?;
        for ((kind, key), size) in known.into_iter().zip(sizes) {
            let kind = &mut kinds[kind];
            let unit = if memory.is_some() { "bytes" } else { kind.unit };
            let size = size.int().and_then(|size| u64::try_from(size).ok()).unwrap_or_else(|| {
                let command =
                    if memory.is_some() { b"MEMORY USAGE".to_vec() } else { kind.size_command.join(b" ".as_slice()) };
                let command = String::from_utf8_lossy(&command);
                eprint_line(format_args!(
                    "Warning:  {command} on '{}' failed (may have changed type)",
                    options.style.charset.quoted(&key)
                ));
                0
            });
            (kind.count, kind.total) = (kind.count + 1, kind.total + size);
            (sampled, key_bytes) = (sampled + 1, key_bytes + key.len() as u64);
            if kind.biggest.as_ref().map_or(0, |(_, size)| *size) < size {
                let (name, key) = (&kind.name, options.style.charset.quoted(&key));
                writeln!(out, "[{percent:05.2}%] Biggest {name:<6} found so far '{key}' with {size} {unit}")?;
                kind.biggest = Some((key.into_bytes(), size));
            }
            if sampled % 1_000_000 == 0 {
                writeln!(out, "[{percent:05.2}%] Sampled {sampled} keys so far")?;
            }
        }
        rounds += 1;
        if scanner.is_done() {
            break;
        }
        throttle(options, rounds);
    }
    print_summary(&kinds, memory.is_some(), sampled, key_bytes, &mut out)?;
    Ok(0)
}

fn print_summary(
    kinds: &[KeyType],
    memory: bool,
    sampled: u64,
    key_bytes: u64,
    out: &mut impl Write,
) -> io::Result<()> {
    let average = key_bytes as f64 / sampled.max(1) as f64;
    writeln!(out, "\n-------- summary -------\n\nSampled {sampled} keys in the keyspace!")?;
    writeln!(out, "Total key length in bytes is {key_bytes} (avg len {average:.2})\n")?;
    for kind in kinds {
        if let Some((key, size)) = &kind.biggest {
            let unit = if memory { "bytes" } else { kind.unit };
            writeln!(out, "Biggest {:>6} found '{}' has {size} {unit}", kind.name, String::from_utf8_lossy(key))?;
        }
    }
    writeln!(out)?;
    for KeyType { name, unit, count, total, .. } in kinds {
        let unit = if memory { "bytes" } else { unit };
        let (percent, average) = (percentage(*count, sampled), *total as f64 / (*count).max(1) as f64);
        writeln!(out, "{count} {name}s with {total} {unit} ({percent:05.2}% of keys, avg size {average:.2})")?;
    }
    Ok(())
}

pub fn percentage(count: u64, total: u64) -> f64 {
    if total == 0 { 0.0 } else { 100.0 * count as f64 / total as f64 }
}

/// Sleeps for the `-i` interval after every 100 SCAN calls.
pub fn throttle(options: &Options, rounds: u64) {
    if options.interval_us > 0 && rounds.is_multiple_of(100) {
        thread::sleep(Duration::from_micros(options.interval_us));
    }
}

/// The number of hot keys in the summary.
pub const HOTTEST: usize = 16;

/// Ranks the keys by their LFU counters.
pub fn find_hot_keys(options: &Options) -> Result<i32, CliError> {
    let (mut scanner, mut rounds, mut sampled) = (KeyScan::start(options)?, 0, 0);
    let (total, mut hottest) = (scanner.total()?, Vec::<(i64, String)>::new());
    let mut out = io::stdout().lock();
    print_header("hot", &mut out)?;
    loop {
        let percent = percentage(sampled, total);
        let keys = scanner.next()?;
        let counters = scanner.call_for_each(keys.iter(), |_| vec![b"OBJECT", b"FREQ"], &[])?;
        for (key, counter) in keys.iter().zip(counters) {
            sampled += 1;
            let key = options.style.charset.quoted(key);
            let counter = match counter {
                Reply::Int(counter) => counter,
                _ => {
                    eprint_line(format_args!("Warning: OBJECT freq on '{key}' failed (may have been deleted)"));
                    0
                }
            };
            let rank = hottest.iter().take_while(|(other, _)| *other >= counter).count();
            if counter > 0 && rank < HOTTEST {
                writeln!(out, "[{percent:05.2}%] Hot key '{key}' found so far with counter {counter}")?;
                hottest.insert(rank, (counter, key));
                hottest.truncate(HOTTEST);
            }
        }
        rounds += 1;
        if scanner.is_done() {
            break;
        }
        throttle(options, rounds);
    }
    writeln!(out, "\n-------- summary -------\n\nSampled {sampled} keys in the keyspace!")?;
    for (counter, key) in hottest {
        writeln!(out, "hot key found with counter: {counter}\tkeyname: {key}")?;
    }
    Ok(0)
}

/// Returns the integer value of the field `name` in INFO output.
pub fn field(info: &str, name: &str) -> Option<i64> {
    Info::parse(info.as_bytes()).text(name)?.parse().ok()
}
