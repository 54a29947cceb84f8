//! `redis-server --recover --undo-worker`, the process that `redis-cli --undo` starts for its replay.
//!
//! Standard input is a socket to redis-cli. A request is a RESP array of strings. A response consists of such arrays, and
//! an empty one ends it. A row that begins with `AOF` is a command instead, which redis-cli answers with the server's
//! reply (see `recover::remote`). Standard output is the user's.
//!
//! Counterpart in C Redis: none.

use std::ffi::{OsStr, OsString};
use std::io::{self, BufWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use nix::sys::prctl;
use nix::sys::signal::Signal;
use redstart_base::errors::reason;
use redstart_base::num;
use redstart_base::resp::encode;
use redstart_base::resp::reader::{self, Element};
use redstart_base::slots::SlotSet;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::log::{self as server_log, LogOptions};
use redstart_os::sys::{files, fork, kernel};
use redstart_store::config::{Config, Mode};
use redstart_store::spec;

use super::recover::{offline_config, parse_point};
use super::{StartupError, open};
use crate::exec::registry::Registry;
use crate::persistence::aof::recover::undo::{
    self, AofEnd, Filter, Request, Respond, Source, Subject, Undo, UndoError,
};
use crate::persistence::aof::recover::{Listing, Point};

const OTHER_RELEASE: &str = "redis-cli and redis-server must be of the same release.";

type Words = [Vec<u8>];

/// Returns the next request, or `None` if redis-cli has ended.
fn read_request() -> Option<Vec<Vec<u8>>> {
    let bytes = reader::read(&mut io::stdin().lock(), usize::MAX).ok()?;
    let (mut rest, mut words) = (&bytes[..], Vec::new());
    while let Ok(Some((element, following))) = reader::next(rest) {
        if let Element::Bulk(word) = element {
            words.push(word.to_vec());
        }
        rest = following;
    }
    Some(words)
}

/// Splits a request into its name, the end of the AOF, and its arguments.
fn split_request(words: &Words) -> Result<(&[u8], AofEnd, &Words), String> {
    let [name, path, size, now_ms, arguments @ ..] = words else { return Err(OTHER_RELEASE.to_owned()) };
    let (size, now_ms) = num::parse_u64(size).zip(num::parse_i64(now_ms)).ok_or(OTHER_RELEASE)?;
    Ok((name, AofEnd { path: OsStr::from_bytes(path).into(), size, now_ms }, arguments))
}

/// The arguments of the first request: alternating names and values.
struct Fields<'a>(&'a Words);

impl Fields<'_> {
    fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.0.as_chunks::<2>().0.iter().filter(move |pair| pair[0] == name.as_bytes()).map(|pair| &pair[1][..])
    }

    fn text(&self, name: &str) -> Option<String> {
        self.all(name).next().map(|value| String::from_utf8_lossy(value).into_owned())
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.text(name).filter(|path| !path.is_empty()).map(PathBuf::from)
    }

    /// Returns 0 for a field that is missing or empty.
    fn number(&self, name: &str) -> Result<i64, String> {
        let Some(value) = self.all(name).find(|value| !value.is_empty()) else { return Ok(0) };
        num::parse_i64(value).ok_or(format!("Invalid value for {name}: '{}'", value.escape_ascii()))
    }

    fn point(&self, name: &str) -> Result<Option<Point>, String> {
        let point = self.text(name).map(|text| parse_point(name, &text)).transpose();
        // The other lines are the usage of `--recover`.
        point.map_err(|error| error.lines().next().unwrap_or_default().to_owned())
    }

    fn source(&self) -> Result<Source, String> {
        let pid = self.number("process_id")?;
        Ok(if self.text("process_id").is_some() { Source::Local { pid } } else { Source::Remote })
    }

    fn local_config(&self) -> Result<Config, String> {
        let (file, settings) = (self.path("config_file"), self.text("settings").unwrap_or_default());
        let read = || offline_config(file.as_deref(), &settings);
        // A relative `include` depends on the directory in which the server was started. That is often the file's own.
        read().or_else(|error| match &file {
            Some(file) if std::env::set_current_dir(files::parent_dir(file)).is_ok() => read(),
            _ => Err(error),
        })
    }

    fn subject(&self, now: i64) -> Result<Subject, String> {
        if let Some(word) = self.text("--undo") {
            return match (word.strip_prefix("undo-").and_then(|id| id.parse().ok()), parse_point("--undo", &word)) {
                _ if word == "presync" => Ok(Subject::PresyncCopy),
                (Some(id), _) => Ok(Subject::Attempt(id)),
                (_, Ok(flush @ (Point::LastFlush | Point::Flush(_)))) => {
                    Ok(Subject::Flushes { first: flush, last: flush })
                }
                (_, Ok(Point::Sync(number))) => Ok(Subject::Sync(number)),
                _ => Err(format!(
                    "--undo takes last-flush, flush-NUMBER, sync-NUMBER, presync or undo-NUMBER, not '{word}'."
                )),
            };
        }
        let (from, until) = match self.point("--from")?.zip(self.point("--until")?) {
            None if self.text("list-last-flush").is_some() => return Ok(Subject::ListLastFlush),
            None => return Ok(Subject::List { since: self.number("list-since")?, until: self.number("list-until")? }),
            Some((first @ Point::Flush(_), last @ (Point::Flush(_) | Point::LastFlush)))
                if self.text("--command").is_none() =>
            {
                return Ok(Subject::Flushes { first, last });
            }
            Some((Point::Time { time: from, .. }, Point::Time { time: until, .. })) => (from.unix, until.unix),
            Some(_) => return Err("--from and --until take two times, or two flushes without --command.".to_owned()),
        };
        if from >= until {
            Err("--until must be later than --from. It is the first second after the mistake.".to_owned())
        } else if until > now + 1 {
            Err(format!("--until is {} s in the future by a server's clock.", until - now))
        } else {
            Ok(Subject::Period { from, until })
        }
    }

    /// Returns the name of a selected command. Fails if the selection would miss its writes.
    fn command(&self, registry: &Registry, wanted: &[u8]) -> Result<&'static str, String> {
        let mut specs = registry.entries().map(|(_, entry)| entry.spec);
        let spec = specs.find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(wanted));
        let spec = spec.ok_or(format!("Invalid value for --command: '{}'", wanted.escape_ascii()))?;
        let is_selected = |name: &str| self.all("--command").any(|other| other.eq_ignore_ascii_case(name.as_bytes()));
        let recorded = match spec.undo {
            spec::Undo::RecordedAs(names) if !names.iter().copied().any(is_selected) => names.join(" or "),
            spec::Undo::DropIndex if !spec.name.contains("._") && !is_selected("del") => {
                "FT._DROPINDEXIFX, or with DD as DEL".to_owned()
            }
            spec::Undo::Script => "the commands that the script runs".to_owned(),
            _ => return Ok(spec.name),
        };
        Err(format!(
            "--command takes the names in the AOF, which has {} as {recorded}.",
            spec.name.to_ascii_uppercase()
        ))
    }

    fn to_request(&self, registry: &Registry, end: AofEnd) -> Result<Request, String> {
        let commands = self.all("--command").map(|name| self.command(registry, name)).collect::<Result<_, _>>()?;
        Ok(Request {
            subject: self.subject(end.now_ms / 1000)?,
            filter: Filter { commands, pattern: self.all("--pattern").next().map(<[u8]>::to_vec) },
            end,
            source: self.source()?,
            presync_copy: self.path("presync_copy_path"),
            presync_time: self.number("presync_copy_time")?,
            attempt: self.number("attempt")?,
            master_since: Some(self.number("aof_master_since")?).filter(|since| *since != 0),
            refuses_gaps: self.number("refuses_gaps")? != 0,
        })
    }
}

fn serve(argv: &[OsString], respond: &mut Respond<'_>) -> Result<(), UndoError> {
    let words = read_request().unwrap_or_default();
    let (_, end, fields) = split_request(&words)?;
    let fields = Fields(fields);
    if fields.text("release").as_deref() != Some(env!("CARGO_PKG_VERSION")) {
        return Err(OTHER_RELEASE.to_owned().into());
    }
    let listing = (fields.source()? == Source::Remote).then(Listing::read).transpose()?;
    let config = match &listing {
        Some(listing) => offline_config(None, &listing.settings)?,
        None => fields.local_config()?,
    };
    let listing = listing.unwrap_or_default();
    let mut registry = open::build_registry(&config, Mode::Server)?;
    listing.apply_renames(&mut registry);
    let request = fields.to_request(&registry, end)?;
    if matches!(request.subject, Subject::List { .. } | Subject::ListLastFlush) {
        return Ok(undo::list(&config, &registry, &request, respond)?);
    }
    server_log::init(LogOptions::default()).map_err(|error| reason(&error))?;
    let memory_limit = kernel::free_memory().ok_or("Can't determine the free memory.".to_owned())? / 4 * 3;
    let new_server = || open::build(argv, config.clone(), None, Clock::new(), Mode::Server);
    let mut servers = [new_server()?, new_server()?];
    servers.iter_mut().for_each(|server| listing.apply_renames(&mut server.registry));
    // The notices of the loader would distract from the preview.
    server_log::set_level(server_log::Level::Warning);
    // If memory runs out despite the limit, the kernel should kill this process and not the server. This is optional.
    let _ = fork::set_oom_score_adj(1000);
    let mut undo = Undo::start(servers, &registry, &request, memory_limit, respond)?;
    loop {
        respond(&[]);
        let Some(words) = read_request() else { return Ok(()) };
        let number = |word: &[u8]| num::parse_u64(word).ok_or(OTHER_RELEASE.to_owned());
        match split_request(&words)? {
            (b"plan", end, [slots]) => {
                let slots = slots.first_chunk().map(SlotSet::from_bytes);
                undo.plan(&end, slots.as_ref(), respond)?
            }
            (b"restore", end, [db, pass, cursor, limit]) => {
                undo.restore(&end, number(db)?, number(pass)? as usize, number(cursor)?, number(limit)?, respond)?
            }
            (b"repair", end, [db, keys @ ..]) => undo.repair(&end, number(db)?, keys, respond)?,
            _ => return Err(OTHER_RELEASE.to_owned().into()),
        }
    }
}

pub(super) fn run(argv: &[OsString]) -> Result<(), StartupError> {
    let socket = io::stdin().as_fd().try_clone_to_owned().map(UnixStream::from).ok();
    let socket = socket.filter(|socket| socket.peer_addr().is_ok()).ok_or("Only redis-cli --undo uses this option.")?;
    // Without this, the process would notice the end of redis-cli only after the replay.
    let _ = prctl::set_pdeathsig(Signal::SIGKILL);
    let mut output = BufWriter::new(socket);
    let mut respond = |row: &[&[u8]]| {
        let mut bytes = Vec::new();
        encode::request(&mut bytes, row.iter().copied());
        // A write fails only if redis-cli has ended, which the next read reports.
        let _ = output.write_all(&bytes).and_then(|()| if row.is_empty() { output.flush() } else { Ok(()) });
    };
    match serve(argv, &mut respond) {
        Ok(()) => {}
        Err(UndoError::NotCovered(message)) => respond(&[b"not-covered", message.as_bytes()]),
        Err(UndoError::Other(message)) => respond(&[b"error", message.as_bytes()]),
    }
    respond(&[]);
    Ok(())
}
