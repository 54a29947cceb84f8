//! `Executor`: runs transcript requests against a keyspace, a simulated clock and the state of one connection.
//!
//! For data commands and the commands of modules, it does what the server does: check the arity, call the handler,
//! propagate the command and update the modules' state. It also implements the few server commands that transcripts
//! need (SELECT, and CONFIG SET for keyspace settings).
//!
//! Invariants: a command that returns an error has written no reply and changed no data. A read-only command changes no
//! data.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_base::{quote, units};
use redstart_modules::context::{Clock, Context, ContextHandler, Environment, Unrestricted};
use redstart_modules::shards::Role;
use redstart_modules::state::State;
use redstart_modules::{COMMANDS, CONTEXT_COMMANDS};
use redstart_store::call::effects::{Replicate, Targets};
use redstart_store::call::{Args, Call, Caller, Class, CmdError, DbId, EffectMask, Effects};
use redstart_store::command::FAMILIES;
use redstart_store::command::spec::{DataHandler, MAY_REPLICATE, READONLY, Spec};
use redstart_store::config::Config;
use redstart_store::keyspace::Keyspace;
use redstart_store::value::compression::CompressionMode;

use crate::reply;

/// The time at which the simulated clock starts in each block of a transcript file.
const START: Millis = Millis(1000);
const EXPIRE_BUDGET: usize = 100;
/// The clock for time limits stands still, so that no query times out on a busy machine.
const CLOCK: Clock = || 0;

#[derive(Clone, Copy)]
enum Handler {
    Data(DataHandler),
    Context(ContextHandler),
}

pub struct Executor {
    ks: Keyspace,
    modules: State,
    config: Config,
    now: Millis,
    db: DbId,
    proto: Proto,
    commands: BTreeMap<&'static str, (&'static Spec, Handler)>,
}

/// The reply and side effects of one transcript step, formatted as transcript lines.
#[derive(Default)]
pub struct Outcome {
    pub reply: Vec<String>,
    pub effects: Vec<String>,
}

impl Executor {
    pub fn new(resp3: bool) -> Executor {
        redstart_modules::register();
        let data = FAMILIES.iter().chain(&COMMANDS).copied().flatten();
        let data = data.map(|command| (&command.spec, Handler::Data(command.run)));
        let others = CONTEXT_COMMANDS.into_iter().flatten();
        let others = others.map(|command| (&command.spec, Handler::Context(command.run)));
        let mut executor = Executor {
            ks: Keyspace::new(16, 1),
            modules: State::default(),
            config: Config::default(),
            now: START,
            db: DbId(0),
            proto: if resp3 { Proto::Resp3 } else { Proto::Resp2 },
            commands: data.chain(others).map(|(spec, handler)| (spec.name, (spec, handler))).collect(),
        };
        executor.ks.access.tick(START);
        executor
    }

    pub fn set_compression_mode(&mut self, mode: CompressionMode) {
        self.ks.set_compression_mode(mode);
    }

    pub fn advance(&mut self, ms: i64) -> Outcome {
        self.now = self.now.plus(ms);
        self.ks.access.tick(self.now);
        self.modules.cron(self.now);
        Outcome::default()
    }

    pub fn expire(&mut self) -> Outcome {
        let mut fx = all_effects();
        while self.ks.expire_slice(self.now, EXPIRE_BUDGET, &mut fx) {}
        self.update_modules();
        Outcome { reply: Vec::new(), effects: effect_lines(&fx) }
    }

    pub fn request(&mut self, line: &str) -> Outcome {
        let words = quote::split_args(line.as_bytes()).unwrap_or_else(|| panic!("unbalanced quotes: {line}"));
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if let Some(reply) = self.server_command(&words) {
            return Outcome { reply: vec![format!("< {reply}")], effects: Vec::new() };
        }
        let argv = Argv::from_args(&words);
        let mut reply = ReplyBuf::new(self.proto);
        let mut fx = all_effects();
        match self.run(Args::of(&argv), &mut reply, &mut fx) {
            Ok(()) if fx.block.is_some() => assert!(reply.is_empty(), "{line}: the command both replied and blocked"),
            Ok(()) => {}
            Err(error) => {
                assert!(
                    reply.is_empty() && fx.dirty == 0,
                    "{line}: the command replied or changed data before it returned an error"
                );
                reply.error(&error.message());
            }
        }
        if fx.dirty > 0 && fx.replicate == Replicate::Verbatim {
            fx.ops.push(self.db, Targets::ALL, Args::of(&argv).iter());
        }
        let reply = if fx.block.is_some() { Vec::new() } else { reply::lines(reply.bytes()) };
        Outcome { reply, effects: effect_lines(&fx) }
    }

    fn run(&mut self, args: Args<'_>, reply: &mut ReplyBuf, fx: &mut Effects) -> Result<(), CmdError> {
        let name = String::from_utf8_lossy(args.get(0)).to_ascii_lowercase();
        let sub = args.opt(1).map(|sub| String::from_utf8_lossy(sub).to_ascii_lowercase());
        let sub = sub.and_then(|sub| self.commands.get(format!("{name}|{sub}").as_str()));
        let (spec, handler) =
            *sub.or_else(|| self.commands.get(name.as_str())).unwrap_or_else(|| panic!("{name} needs a server"));
        if !spec.arity_fits(args.len()) {
            return Err(CmdError::Arity(spec.name.into()));
        }
        let caller = Caller { db: self.db, ..Caller::default() };
        let mut call = Call { args, caller: &caller, now: self.now, woken_by: None, reply, fx };
        let result = match handler {
            Handler::Data(run) => run(&mut self.ks, &mut call),
            Handler::Context(run) => {
                let config = &mut self.config;
                let env = Environment { clock: CLOCK, permissions: &Unrestricted, config, role: Role::Standalone };
                run(&mut Context::new(&mut self.ks, &mut self.modules, env), &mut call)
            }
        };
        self.update_modules();
        let unchanged = fx.dirty == 0 && fx.replicate == Replicate::Verbatim;
        let flags = spec.flags;
        assert!(
            unchanged || !flags.has(READONLY) || flags.has(MAY_REPLICATE),
            "{name} is read-only and changes the data"
        );
        result
    }

    /// Passes the changes of keys to the modules, and completes their background work.
    fn update_modules(&mut self) {
        if self.ks.has_changes() {
            self.ks.deliver_changes(|ks, change| self.modules.apply(ks, change));
        }
        self.ks.set_changes_enabled(self.modules.needs_changes());
        while self.modules.has_work() {
            self.modules.work(&self.ks, CLOCK);
        }
    }

    fn server_command(&mut self, words: &[&[u8]]) -> Option<&'static str> {
        let words: Vec<&str> = words.iter().map(|word| std::str::from_utf8(word).unwrap_or("")).collect();
        match words[..] {
            [name, db] if name.eq_ignore_ascii_case("select") => {
                self.db = DbId(db.parse().unwrap_or_else(|_| panic!("SELECT {db}")));
                Some("+OK")
            }
            [name, set, directive, value] if name.eq_ignore_ascii_case("config") && set.eq_ignore_ascii_case("set") => {
                self.configure(directive, value);
                Some("+OK")
            }
            _ => None,
        }
    }

    fn configure(&mut self, directive: &str, value: &str) {
        let settings = &mut self.ks.settings;
        match directive {
            "proto-max-bulk-len" => settings.max_string = units::parse_memory(value.as_bytes()).expect("a size"),
            "lazyfree-lazy-user-del" => settings.lazy_user_del = value == "yes",
            "lazyfree-lazy-expire" => settings.lazy_expire = value == "yes",
            "maxmemory-policy" => self.ks.access.lfu = value.ends_with("lfu"),
            "list-max-listpack-size" => settings.limits.list_max_listpack_size = value.parse().expect("a number"),
            "zset-max-listpack-entries" => settings.limits.zset_max_listpack_entries = value.parse().expect("a number"),
            _ => panic!("transcripts do not support the directive {directive}"),
        }
    }
}

/// Returns an `Effects` that records propagated commands, modified keys and all keyspace events.
fn all_effects() -> Effects {
    let mask =
        EffectMask { ops: true, touched: true, events: Class::all() - Class::REPLACEMENT, ..EffectMask::default() };
    Effects { mask, ..Effects::default() }
}

/// Renders a command's side effects as transcript lines: propagated commands, then keyspace events, then its request to
/// block the client, if any.
fn effect_lines(fx: &Effects) -> Vec<String> {
    let mut lines = Vec::new();
    for op in fx.ops.iter() {
        lines.push(format!("~ {}op{}", db_prefix(op.db), format_arguments(op.args().into_iter())));
    }
    for event in &fx.events {
        lines.push(format!(
            "~ {}event {}{}",
            db_prefix(event.db),
            event.event.name,
            format_arguments(std::iter::once(&*event.key))
        ));
    }
    if let Some(block) = &fx.block {
        let until = block.deadline.map_or("forever".to_string(), |at| format!("until {}", at.0));
        lines.push(format!("~ wait{} {until}", format_arguments(block.keys.iter().map(|key| &**key))));
    }
    lines
}

/// Returns the `dbN ` prefix of an effect line. It is empty for database 0, which nearly all lines use.
fn db_prefix(db: DbId) -> String {
    if db.0 == 0 { String::new() } else { format!("db{} ", db.0) }
}

/// Formats arguments with a space before each, quoting those that would not parse back as one argument.
fn format_arguments<'a>(args: impl Iterator<Item = &'a [u8]>) -> String {
    let mut out = String::new();
    for arg in args {
        let is_plain = |b: &u8| b.is_ascii_graphic() && !matches!(b, b'"' | b'\'' | b'\\');
        out.push(' ');
        if !arg.is_empty() && arg.iter().all(is_plain) {
            out += &String::from_utf8_lossy(arg);
        } else {
            out += &reply::repr(arg);
        }
    }
    out
}
