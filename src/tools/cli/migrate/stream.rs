//! The copy by stream: routes the snapshot and the replication stream of each master to the masters of the target.
//!
//! Invariants: the commands for one key keep their order, because they come from one link and go to one connection.
//! The target changes only inside `catch_up`. A command that cannot be routed or that fails ends the copy.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, HashSet};
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::num;
use redstart_server::commands::specs;
use redstart_store::call::Args;
use redstart_store::rdb::RdbWarning;
use redstart_store::spec::{Spec, Table, extract_keys};
use twox_hash::XxHash3_64;

use super::checks::Plan;
use super::link::{Event, Link};
use super::offsets::CommandTime;
use super::target::{self, ClearedTarget};
use super::unlisted::Unlisted;
use super::writers::WriterWatch;
use super::{Copier, slot_ranges};
use crate::cli::cluster::output;
use crate::cli::compare::{Follower, ScriptKeys};
use crate::cli::deployment::{
    BATCH_KEYS, Failure, Kind, PIPELINE_BYTES, Pair, TIMEOUT, Version, broadcast, is_demoted,
};
use crate::cli::escape::Charset;
use crate::cli::progress::Progress;
use crate::printable;

const POLL_INTERVAL: Duration = Duration::from_micros(500);
/// The longest wait for a snapshot to begin, while the master shows that it is alive.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(3600);
const CHANGED_KEYS_MAX: usize = 1 << 20;
/// Earlier releases replicate INCRBYFLOAT, which keeps the TTL, as a plain SET, which removes it.
const KEEPTTL_VERSION: Version = (6, 0);
/// The commands with which an old release can replicate a relative TTL, apart from SET with options.
const RELATIVE_TTL_COMMANDS: [&str; 7] = ["setex", "psetex", "expire", "pexpire", "restore", "eval", "evalsha"];

/// The position in the stream of one master of the source.
struct Position {
    link: Link,
    db: u64,
    offset: Option<u64>,
}

/// A command that is queued for the target.
struct Queued {
    name: &'static str,
    key: Vec<u8>,
}

pub struct StreamCopy<'a> {
    plan: &'a Plan,
    target: ClearedTarget<'a>,
    commands: Table,
    positions: Vec<Position>,
    /// Each command with its database.
    queued: Vec<(u64, Queued)>,
    restored_keys: u64,
    /// The hashes of the keys that the last `catch_up` has written.
    changed_keys: HashSet<u64>,
    /// The hashes of the scripts that all masters of the target have cached.
    scripts: HashSet<u64>,
    script_keys: ScriptKeys,
    /// For each database, the keys whose TTL may be missing or wrong in the target.
    doubtful_ttls: BTreeMap<u64, Vec<Vec<u8>>>,
    unlisted: Unlisted,
    /// Whether a snapshot had indexes of an unknown format, whose aliases are therefore unknown.
    has_skipped_indexes: bool,
    has_new_definitions: bool,
    has_script_errors: bool,
    has_corrected_ttls: bool,
}

impl<'a> StreamCopy<'a> {
    /// Replaces the target's data with the source's. The checks must have shown that it may be replaced.
    pub fn start(pair: &mut Pair<'_>, plan: &'a Plan, writers: &'a mut WriterWatch) -> Result<StreamCopy<'a>, Failure> {
        let sources = pair.source.infos("default")?;
        let mut copy = StreamCopy {
            plan,
            target: ClearedTarget::clear(pair, &sources, writers)?,
            commands: specs::table(),
            positions: Vec::new(),
            queued: Vec::new(),
            restored_keys: 0,
            changed_keys: HashSet::new(),
            scripts: HashSet::new(),
            script_keys: ScriptKeys::default(),
            doubtful_ttls: BTreeMap::new(),
            unlisted: Unlisted::default(),
            has_skipped_indexes: false,
            // A change just before the snapshot is not in the stream.
            has_new_definitions: true,
            has_script_errors: false,
            has_corrected_ttls: false,
        };
        // From now on, only the source decides when a key expires.
        broadcast(&mut pair.target.masters, &[b"REPLAY", b"0"])?;
        // With the indexes in place, the target indexes each key as it arrives.
        target::copy_definitions(pair)?;
        for at in 0..sources.len() {
            copy.positions.push(Position { link: Link::open(&pair.source, at, plan.is_old())?, db: 0, offset: None });
        }
        let mut progress = Progress::new(pair.source.databases()?.values().sum());
        while copy.positions.iter().any(|position| position.offset.is_none()) {
            copy.advance(pair, Instant::now() + SNAPSHOT_WAIT)?;
            progress.show(copy.restored_keys, "copying");
        }
        copy.catch_up(pair)?;
        Ok(copy)
    }

    /// Waits for data from any master, and applies at most about one pipeline from each.
    fn advance(&mut self, pair: &mut Pair<'_>, deadline: Instant) -> Result<(), Failure> {
        while Instant::now() < deadline {
            let mut has_advanced = false;
            for from in 0..self.positions.len() {
                let mut bytes = 0;
                while bytes < PIPELINE_BYTES
                    && let Some(chunk) = self.positions[from].link.poll()?
                {
                    chunk.events.into_iter().try_for_each(|event| self.apply(pair, from, event))?;
                    self.positions[from].offset = chunk.offset;
                    bytes += chunk.bytes as u64;
                    has_advanced = true;
                }
                self.flush(pair)?;
                self.target.supervise(pair)?;
            }
            pair.keep_alive()?;
            if has_advanced {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        Err(Failure::Fatal("The source's replication stream did not arrive within the time limit.".to_owned()))
    }

    /// Sends the queued commands and checks their replies.
    fn flush(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for ((db, Queued { name, key }), reply) in self.queued.drain(..).zip(pair.target.exchange()?) {
            if let Some(error) = reply.error() {
                let (name, key) = (name.to_ascii_uppercase(), Charset::Ascii.quoted(&key));
                let text = format!("The target cannot apply {name} to the key {key}: {}", printable(error));
                return Err(match error {
                    _ if is_demoted(&reply) => Failure::Transient(text),
                    _ if error.starts_with(b"OOM ") => Failure::Fatal(text),
                    _ if name.starts_with("EVAL") => script_failure(pair, text),
                    _ => Failure::Unsuitable(text),
                });
            }
            if name.starts_with("eval") && reply.int() == Some(0) {
                self.script_keys.add(db, &key, true);
                if !std::mem::replace(&mut self.has_script_errors, true) {
                    let key = Charset::Ascii.quoted(&key);
                    output::warn(format!(
                        "A script on the key {key} ended with an error, as it may have on the source."
                    ));
                }
            } else if name == "persist" && reply.int() == Some(1) && self.plan.version < KEEPTTL_VERSION {
                self.doubtful_ttls.entry(db).or_default().push(key);
            }
        }
        Ok(())
    }

    /// Gives the keys of `doubtful_ttls` the TTLs that they have in the source. If a write that is still in the stream has
    /// set such a TTL, it sets it again later.
    fn restore_ttls(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for (db, keys) in std::mem::take(&mut self.doubtful_ttls) {
            pair.source.select(db)?;
            pair.target.select(db)?;
            for keys in keys.chunks(BATCH_KEYS) {
                keys.iter().for_each(|key| pair.source.queue(key, &[b"PTTL", key]));
                for (key, reply) in keys.iter().zip(pair.source.exchange()?) {
                    let reply = pair.source.masters[pair.source.master_of(key)].accept(b"PTTL", reply)?;
                    if let Some(ttl @ 0..) = reply.int() {
                        pair.target.queue(key, &[b"REPLAY", b"0", b"PEXPIRE", key, ttl.max(1).to_string().as_bytes()]);
                        self.queued.push((db, Queued { name: "pexpire", key: key.clone() }));
                    }
                }
                self.flush(pair)?;
            }
        }
        Ok(())
    }

    /// Queues a command from the source's master `from` for the target's master `to`.
    fn queue(
        &mut self,
        pair: &mut Pair<'_>,
        from: usize,
        to: usize,
        args: &[&[u8]],
        queued: Queued,
    ) -> Result<(), Failure> {
        if self.queued.is_empty() {
            pair.target.select(self.positions[from].db)?;
        }
        args.iter().try_for_each(|arg| self.target.size_limit.check(&queued.key, arg))?;
        self.target.throttle.count(to, args);
        pair.target.queue_for(to, args);
        self.queued.push((self.positions[from].db, queued));
        Ok(())
    }

    fn apply(&mut self, pair: &mut Pair<'_>, from: usize, event: Event) -> Result<(), Failure> {
        match event {
            Event::Select(db) => self.select(pair, from, db),
            // No client can reach a key in a slot of another master.
            Event::Key { name, .. } if pair.source.master_of(&name) != from => Ok(()),
            Event::Key { name, expire_time, payload } => {
                self.restored_keys += 1;
                let (to, time) = (pair.target.master_of(&name), expire_time.to_string());
                let args: [&[u8]; 6] = [b"RESTORE-ASKING", &name, time.as_bytes(), &payload, b"REPLACE", b"ABSTTL"];
                self.queue(pair, from, to, &args, Queued { name: "restore", key: name.clone() })
            }
            Event::Command { argv, time } => self.apply_command(pair, from, Args::of(&argv), time),
            Event::Definition(command) => {
                self.unlisted.record(&command[0], &command[1]);
                Ok(())
            }
            // The indexes themselves are read with commands.
            Event::Warning(RdbWarning::SearchIndexesSkipped) => {
                self.has_skipped_indexes = true;
                Ok(())
            }
            Event::Warning(warning) => {
                output::warn(warning);
                Ok(())
            }
        }
    }

    fn select(&mut self, pair: &mut Pair<'_>, from: usize, db: u64) -> Result<(), Failure> {
        self.positions[from].db = db;
        if !self.queued.is_empty() {
            pair.target.queue_select(db);
            self.queued.extend(pair.target.masters.iter().map(|_| (db, Queued { name: "select", key: Vec::new() })));
        }
        Ok(())
    }

    fn apply_command(
        &mut self,
        pair: &mut Pair<'_>,
        from: usize,
        args: Args<'_>,
        time: CommandTime,
    ) -> Result<(), Failure> {
        let spec = self.commands.lookup(args.get(0), args.opt(1)).ok().map(|entry| entry.spec);
        let spec = spec.filter(|spec| spec.arity_fits(args.len())).ok_or_else(|| unsupported(args.get(0)))?;
        match spec.name {
            // Nobody reads the target in the middle of a transaction, and messages are not data.
            "multi" | "exec" | "ping" | "replconf" | "publish" | "spublish" | "script|flush" => Ok(()),
            "select" => self.select(pair, from, num::parse_u64(args.get(1)).ok_or_else(|| unsupported(b"SELECT"))?),
            "flushall" | "flushdb" => {
                self.flush(pair)?;
                self.has_new_definitions = true;
                let db = (spec.name == "flushdb").then_some(self.positions[from].db);
                (0..pair.target.masters.len()).try_for_each(|at| target::delete_keys(pair, at, db, Some(from)))
            }
            "script|load" => self.load_script(pair, from, args.get(2)),
            "eval" => {
                self.load_script(pair, from, args.get(1))?;
                self.route(pair, from, spec, args, time)
            }
            "set" if self.plan.version < KEEPTTL_VERSION && args.len() == 3 && is_decimal(args.get(2)) => {
                // The reply to PERSIST shows whether the SET removes a TTL.
                let key = args.get(1);
                let (to, queued) = (pair.target.master_of(key), Queued { name: "persist", key: key.to_vec() });
                self.queue(pair, from, to, &[b"REPLAY", b"0", b"PERSIST", key], queued)?;
                self.route(pair, from, spec, args, time)
            }
            name if is_about_definitions(name) => {
                self.has_new_definitions = true;
                self.unlisted.record(args.get(0), args.opt(1).unwrap_or_default());
                if may_delete_documents(name, args) { Err(unsupported(args.get(0))) } else { Ok(()) }
            }
            _ => self.route(pair, from, spec, args, time),
        }
    }

    /// Caches a script in all masters of the target, because the source sends its code only once.
    fn load_script(&mut self, pair: &mut Pair<'_>, from: usize, code: &[u8]) -> Result<(), Failure> {
        if self.scripts.insert(XxHash3_64::oneshot(code)) {
            for to in 0..pair.target.masters.len() {
                self.queue(pair, from, to, &[b"SCRIPT", b"LOAD", code], Queued { name: "script", key: Vec::new() })?;
            }
        }
        Ok(())
    }

    /// Queues a write for the master of its keys. The target rejects one that spans several slots.
    fn route(
        &mut self,
        pair: &mut Pair<'_>,
        from: usize,
        spec: &Spec,
        args: Args<'_>,
        time: CommandTime,
    ) -> Result<(), Failure> {
        let keys: Vec<&[u8]> = extract_keys(spec, args).into_iter().filter_map(|(at, _)| args.opt(at)).collect();
        if keys.iter().any(|key| pair.source.master_of(key) != from) {
            return Err(Failure::Transient("A slot of the source has moved.".to_owned()));
        }
        if self.changed_keys.len() < CHANGED_KEYS_MAX {
            self.changed_keys.extend(keys.iter().map(|key| XxHash3_64::oneshot(key)));
        }
        if spec.name.starts_with("eval") {
            keys.iter().for_each(|key| self.script_keys.add(self.positions[from].db, key, false));
        }
        if time.is_uncertain && (RELATIVE_TTL_COMMANDS.contains(&spec.name) || (spec.name == "set" && args.len() > 3)) {
            keys.iter().for_each(|key| self.correct_ttl(self.positions[from].db, key));
        }
        let words: Vec<&[u8]> = args.from(1).collect();
        // These commands treat each key on its own, so a cluster can get one command for each. MSETNX has succeeded.
        let words_per_key = match spec.name {
            _ if pair.target.kind != Kind::Cluster => None,
            "del" | "unlink" => Some(1),
            "mset" | "msetnx" => Some(2),
            _ => None,
        };
        let name = if spec.name == "msetnx" { b"MSET" } else { args.get(0) };
        let parts = if words.is_empty() {
            vec![&words[..]]
        } else {
            words.chunks(words_per_key.unwrap_or(words.len())).collect()
        };
        for (at, part) in parts.into_iter().enumerate() {
            let to = match keys.get(at) {
                Some(key) => pair.target.master_of(key),
                None => match pair.target_of_master(from) {
                    Some(to) => to,
                    None if spec.name.starts_with("eval") => {
                        self.flush(pair)?;
                        return Err(script_failure(pair, "The source has run a script without keys.".to_owned()));
                    }
                    None => return Err(unsupported(name)),
                },
            };
            // An old source sends relative TTLs, which must count from the time at which it ran the command.
            let time_ms = self.plan.target_clocks[to] + (time.latest - self.plan.epoch).as_millis() as i64;
            let time_ms = if self.plan.is_old() { time_ms } else { 0 }.to_string();
            let command = [&[b"REPLAY", time_ms.as_bytes(), name], part].concat();
            let key = keys.get(at).copied().unwrap_or_default().to_vec();
            self.queue(pair, from, to, &command, Queued { name: spec.name, key })?;
        }
        Ok(())
    }
}

fn unsupported(command: &[u8]) -> Failure {
    Failure::Unsuitable(format!(
        "The source has run {}, which the target lacks or which does not name its keys.",
        printable(command)
    ))
}

/// Returns the failure for a script that cannot run in the target, with advice if its slots may be the cause.
/// No command may be queued.
fn script_failure(pair: &mut Pair<'_>, text: String) -> Failure {
    // A script gets no redirection after a failover or a resharding.
    if let Err(changed) = pair.target.check_layout() {
        return changed;
    }
    match slot_ranges::advice(pair) {
        Some(advice) => Failure::Unsuitable(format!("{text}\n{advice}")),
        None => Failure::Unsuitable(text),
    }
}

fn is_decimal(value: &[u8]) -> bool {
    value.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'-'))
}

/// Returns true for the commands that change libraries and indexes. Suggestions are keys.
fn is_about_definitions(name: &str) -> bool {
    ["function|", "ft.", "_ft."].iter().any(|prefix| name.starts_with(prefix)) && !name.starts_with("ft.sug")
}

fn may_delete_documents(name: &str, args: Args<'_>) -> bool {
    match args.opt(2) {
        _ if !name.contains("drop") => false,
        Some(option) if name.contains("dropindex") => option.eq_ignore_ascii_case(b"DD"),
        option => !name.contains("dropindex") && option.is_none_or(<[u8]>::is_empty),
    }
}

impl Follower for StreamCopy<'_> {
    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.changed_keys.clear();
        self.target.supervise(pair)?;
        let sources = pair.source.infos("replication")?;
        for (position, info) in self.positions.iter().zip(&sources) {
            // A master without replicas can stop counting its writes.
            let has_link = info.number("connected_slaves") > 0;
            // Some old releases announce too high an offset for a full sync. The last writes would then be missed.
            let is_ahead = position.offset > Some(info.number("master_repl_offset"));
            // The link knows more about the cause, but a cutover has no time to wait for it.
            if !has_link
                && pair.source.masters[0].deadline().is_none()
                && let Some(failure) = position.link.wait_for_failure()
            {
                return Err(failure);
            }
            if info.is_replica() || !has_link || is_ahead {
                return Err(Failure::Transient(
                    "The source has failed over or ended its replication stream.".to_owned(),
                ));
            }
        }
        for (at, info) in sources.iter().enumerate() {
            let (wanted, mut last_advance) = (Some(info.number("master_repl_offset")), Instant::now());
            while self.positions[at].offset < wanted {
                let before = self.positions[at].offset;
                self.advance(pair, pair.source.masters[at].deadline().unwrap_or(last_advance + TIMEOUT))?;
                if self.positions[at].offset != before {
                    last_advance = Instant::now();
                }
            }
        }
        if std::mem::take(&mut self.has_new_definitions) {
            target::copy_definitions(pair)?;
            self.unlisted.copy(pair)?;
        }
        self.restore_ttls(pair)
    }

    fn correct_ttl(&mut self, db: u64, key: &[u8]) {
        // Later releases replicate absolute times, so another TTL is a real difference.
        if !self.plan.is_old() {
            return;
        }
        self.doubtful_ttls.entry(db).or_default().push(key.to_vec());
        if !std::mem::replace(&mut self.has_corrected_ttls, true) {
            output::line(format!(
                "Some writes have arrived late, as after a stall of the source. Their TTLs are copied again, starting \
                 with the key {}.",
                Charset::Ascii.quoted(key)
            ));
        }
    }

    fn take_script_keys(&mut self) -> ScriptKeys {
        std::mem::take(&mut self.script_keys)
    }

    fn is_changing(&self, key: &[u8]) -> bool {
        self.changed_keys.contains(&XxHash3_64::oneshot(key))
    }
}

impl Copier for StreamCopy<'_> {
    fn knows_aliases(&self) -> bool {
        !self.has_skipped_indexes
    }

    fn check_target(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.target.check_untouched(&mut pair.target)
    }
}
