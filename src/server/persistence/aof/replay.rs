//! Executes the commands of an AOF file during loading.
//!
//! Looks up each command, tracks the selected database, queues transactions until EXEC, and periodically serves
//! clients.
//!
//! Invariants: only commands that belong in an AOF are executed, and their effects do not reach watching clients,
//! subscribers or replicas.
//!
//! Counterpart in C Redis: the fake client of `loadSingleAppendOnlyFile`.

use redstart_base::num;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_os::sys::clock::monotonic_ns;
use redstart_os::sys::log::user_data;
use redstart_store::aof::Commands;
use redstart_store::call::{Args, Caller, DbId, Effects, Origin};
use redstart_store::spec::extract_keys;

use super::super::DataSource;
use super::super::load::LoadAbort;
use super::super::rdb::KeyDelay;
use crate::Server;
use crate::cluster::slot_records;
use crate::exec::prefetch::Prefetcher;
use crate::exec::registry::CommandId;
use crate::scripting::legacy;

pub(super) struct Replay {
    db: DbId,
    transaction: Option<Transaction>,
    prefetcher: Prefetcher,
    fx: Effects,
    reply: ReplyBuf,
    delay: KeyDelay,
    /// Total size of the AOF files loaded before this one.
    before: u64,
    serve: bool,
    serve_every: u64,
    serve_at: u64,
    serve_at_ns: u64,
    /// Number of commands that returned an error.
    errors: u64,
    /// The beginnings of the error replies that do not count as errors.
    pub ignored_errors: &'static [&'static [u8]],
}

struct Transaction {
    /// File offset of the MULTI command.
    start: u64,
    queue: Vec<(CommandId, Argv)>,
}

/// Maximum number of command errors that are logged per file.
const MAX_LOGGED_ERRORS: u64 = 10;
/// Clients and signals are handled after this time, even if few bytes were read, because a short command can be slow.
const SERVE_EVERY_NS: u64 = 100_000_000;

impl Replay {
    pub fn new(srv: &Server, before: u64, begin: u64, serve: bool) -> Replay {
        let serve_every = srv.config.loading_process_events_interval_bytes.max(1);
        Replay {
            db: DbId(0),
            transaction: None,
            prefetcher: Prefetcher::default(),
            fx: Effects::default(),
            reply: ReplyBuf::new(Proto::Resp2),
            delay: KeyDelay::new(srv.config.key_load_delay),
            before,
            serve,
            serve_every,
            serve_at: begin + serve_every,
            serve_at_ns: monotonic_ns() + SERVE_EVERY_NS,
            errors: 0,
            ignored_errors: &[],
        }
    }

    /// Returns the file offset of the open transaction's MULTI, if there is one.
    pub fn open_transaction(&self) -> Option<u64> {
        self.transaction.as_ref().map(|transaction| transaction.start)
    }

    pub fn run(&mut self, srv: &mut Server, file: &[u8], commands: Commands<'_>) -> Result<(), LoadAbort> {
        self.prefetcher.prepare(&srv.registry, &srv.ks.db(self.db).entries, commands.buf(), commands.batch());
        for i in 0..commands.len() {
            let args = Args::new(commands.buf(), commands.spans(i));
            let start = commands.start(i);
            let known = self.prefetcher.get(i).command_id(&srv.registry, args);
            let (command_id, args) = known.map_err(|_| {
                LoadAbort::Unloadable(format!(
                    "Unknown command '{}' reading the append only file {} at offset {start}",
                    user_data(args.get(0).escape_ascii()),
                    file.escape_ascii()
                ))
            })?;
            self.process_command(srv, command_id, args, start).map_err(|why| {
                LoadAbort::Unloadable(format!(
                    "Command '{}' at offset {start} of the append only file {}: {why}",
                    args.get(0).escape_ascii(),
                    file.escape_ascii()
                ))
            })?;
            self.delay.pause();
        }
        self.serve_if_due(srv, commands.end(commands.len() - 1))
    }

    fn process_command(
        &mut self,
        srv: &mut Server,
        command_id: CommandId,
        args: Args<'_>,
        start: u64,
    ) -> Result<(), String> {
        let spec = srv.registry.entry(command_id).spec;
        if !spec.arity_fits(args.len()) {
            return Err("wrong number of arguments".to_owned());
        }
        match (spec.name, &mut self.transaction) {
            ("multi", None) => self.transaction = Some(Transaction { start, queue: Vec::new() }),
            ("multi", Some(_)) => return Err("nested MULTI".to_owned()),
            ("exec", _) if args.len() > 1 => return Err("EXEC has arguments".to_owned()),
            ("exec", Some(_)) => self.exec(srv)?,
            ("discard", Some(_)) => self.transaction = None,
            ("exec" | "discard", None) => return Err("no transaction is open".to_owned()),
            ("exists", None) if slot_records::is_marker(args) => slot_records::apply_marker(srv, args.get(1)),
            (_, Some(transaction)) => transaction.queue.push((command_id, args.to_argv())),
            _ => self.call(srv, command_id, args)?,
        }
        Ok(())
    }

    fn exec(&mut self, srv: &mut Server) -> Result<(), String> {
        let queue = self.transaction.take().map(|transaction| transaction.queue).unwrap_or_default();
        queue.iter().try_for_each(|(command_id, argv)| self.call(srv, *command_id, Args::of(argv)))
    }

    #[inline]
    fn call(&mut self, srv: &mut Server, command_id: CommandId, args: Args<'_>) -> Result<(), String> {
        let entry = srv.registry.entry(command_id);
        let spec = entry.spec;
        if !entry.belongs_in_aof() || spec.name == "select" {
            if spec.name == "select" {
                return self.select(srv, args.get(1));
            }
            return Err("not a write command".to_owned());
        }
        if spec.name == "restore-asking" {
            slot_records::on_replayed_import(srv, args.get(1));
        }
        let caller = Caller { db: self.db, origin: Origin::Aof, ..Caller::default() };
        srv.replay(command_id, args, &caller, &mut self.reply, &mut self.fx);
        if self.reply.bytes().first() == Some(&b'-')
            && !self.ignored_errors.iter().any(|code| self.reply.bytes().starts_with(code))
        {
            self.errors += 1;
            srv.persistence.source = DataSource::AlteredAof;
            if self.errors <= MAX_LOGGED_ERRORS {
                let line = user_data(self.reply.bytes().trim_ascii_end().escape_ascii());
                let key = extract_keys(spec, args).first().map(|(at, _)| user_data(args.get(*at).escape_ascii()));
                let key = key.map(|key| format!(" (key '{key}')")).unwrap_or_default();
                log::warn!("A command in the append only file returned an error: {} {line}{key}", spec.name);
            }
            if legacy::is_sandbox_error(self.reply.bytes()) {
                return Err(legacy::AOF_ADVICE.to_owned());
            }
        }
        self.reply.truncate(0);
        Ok(())
    }

    fn select(&mut self, srv: &mut Server, db: &[u8]) -> Result<(), String> {
        let selected = num::parse_u64(db).and_then(|db| srv.ks.database(db));
        self.db = selected
            .ok_or_else(|| format!("there is no database {}; see the directive 'databases'", db.escape_ascii()))?;
        Ok(())
    }

    fn serve_if_due(&mut self, srv: &mut Server, offset: u64) -> Result<(), LoadAbort> {
        let now_ns = monotonic_ns();
        if offset < self.serve_at && now_ns < self.serve_at_ns {
            return Ok(());
        }
        self.serve_at = offset + self.serve_every;
        self.serve_at_ns = now_ns + SERVE_EVERY_NS;
        srv.loading_progress(self.before + offset, self.serve)
    }
}
