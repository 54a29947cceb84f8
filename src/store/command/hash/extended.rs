//! HGETEX, HSETEX and HGETDEL: commands that combine access to field values with a TTL change or a deletion.
//!
//! Invariants: HSETEX checks its conditions on all fields before it sets any. Propagated commands have no conditions.
//! They are HDEL or HSET if no TTL is involved, and otherwise HPEXPIREAT, HPERSIST, or HSETEX with PXAT or KEEPTTL.
//!
//! Counterpart in C Redis: `hgetexCommand`, `hsetexCommand` and `hgetdelCommand` in Redis 8.0. HSETEX also accepts the
//! key conditions NX and XX, as in Valkey 9.

use std::ops::Range;

use redstart_base::millis::Millis;
use redstart_base::num::{self, IntBuf};
use redstart_base::resp::Argv;

use super::expire::ExpireUpdate;
use super::fields::{FieldCommand, parse_expire_time, parse_fields, parse_fields_and_options};
use super::{EXPIRES, HASH_SPEC, PERSISTED, REMOVED, SET_EVENT, delete_expired_fields, reply_elem, reply_optional};
use crate::call::effects::Replicate;
use crate::call::options::ExpireUnit;
use crate::call::{Call, CmdError, CmdResult, RemovalMark};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::Hash;
use crate::value::hash::Lookup;

const EXTENDED_SPEC: Spec =
    Spec { arity: -5, flags: WRITE.or(FAST), since: "8.0.0", complexity: "O(N) for N given fields.", ..HASH_SPEC };

pub(crate) const HGETDEL: DataCommand = Command::new(
    hgetdel,
    Spec {
        name: "hgetdel",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        summary: "Deletes hash fields and returns the values that they had.",
        syntax: "key FIELDS numfields field [field ...]",
        undo: Undo::RecordedAs(&["HDEL"]),
        ..EXTENDED_SPEC
    },
);

fn hgetdel(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    let hash = ks.write_typed::<Hash>(key, call)?;
    let fields = parse_fields(call, 2)?;
    // The history needs the missing fields too.
    if call.fx.mask.history {
        replicate(call, &[b"HDEL", key], fields.clone());
        if hash.as_ref().is_none_or(|hash| fields.clone().all(|field| hash.as_ref().get(field).is_none())) {
            call.fx.mark_removal(RemovalMark::NothingFound);
        }
    }
    call.reply.array(fields.len());
    let Some(mut hash) = hash else {
        fields.for_each(|_| call.reply.null());
        return Ok(());
    };
    delete_expired_fields(&mut hash, key, fields.clone(), call);
    let mut removed = Vec::new();
    for field in fields {
        match hash.as_ref().get(field) {
            None => call.reply.null(),
            Some(value) => {
                reply_elem(call.reply, value);
                hash.remove(field);
                removed.push(field);
            }
        }
    }
    let is_empty = hash.is_empty();
    drop(hash);
    call.fx.replicate = Replicate::Rewritten;
    if !removed.is_empty() {
        call.modified_fields(key, REMOVED, removed.len() as u64, removed.iter().copied());
        if !call.fx.mask.history {
            replicate(call, &[b"HDEL", key], removed);
        }
    }
    if is_empty {
        call.notify(key, event::DEL);
    }
    Ok(())
}

pub(crate) const HGETEX: DataCommand = Command::new(
    hgetex,
    Spec {
        name: "hgetex",
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
        summary: "Returns the values of hash fields and optionally sets or removes their TTL.",
        syntax: "key [<EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST>] FIELDS numfields field [field ...]",
        undo: Undo::RecordedAs(&["HPEXPIREAT", "HPERSIST"]),
        ..EXTENDED_SPEC
    },
);

fn hgetex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, seed) = (call.arg(1), ks.settings.limits.seed);
    let hash = ks.write_typed::<Hash>(key, call)?;
    let mut time = TtlOption::new("hgetex", "PERSIST");
    let fields = parse_fields_and_options(call, FieldCommand::GetEx, |i| time.option(call, i))?;
    let fields = call.args.from(fields.start).take(fields.len());
    call.reply.array(fields.len());
    let Some(mut hash) = hash else {
        fields.for_each(|_| call.reply.null());
        return Ok(());
    };
    delete_expired_fields(&mut hash, key, fields.clone(), call);
    let mut update = time.at.map(|at| ExpireUpdate::new(at, seed, call));
    let mut persisted = Vec::new();
    if let Some(update) = update.as_mut().filter(|update| update.is_past()) {
        // A repeated field must be reported as missing after its deletion.
        for field in fields {
            let value = hash.as_ref().get(field);
            reply_optional(call.reply, value);
            if value.is_some() {
                update.apply(&mut hash, field);
            }
        }
    } else {
        let mut lookup = Lookup::new(hash.as_ref(), fields.len(), seed);
        let changes_ttls = update.is_some() || time.has_keyword;
        let mut found = Vec::with_capacity(if changes_ttls { fields.len() } else { 0 });
        for field in fields {
            let value = lookup.get(field);
            reply_optional(call.reply, value);
            if value.is_some() && changes_ttls {
                found.push(field);
            }
        }
        // A mutable borrow makes the guard store the hash again, so it must wait for a field that changes.
        if let Some(update) = update.as_mut().filter(|_| !found.is_empty()) {
            update.apply_all(&mut hash, &found);
        } else if let Some(first) = found.iter().position(|field| hash.as_ref().expire_at(field).is_some()) {
            persisted.extend(found.into_iter().skip(first).filter(|field| hash.set_expire(field, None, seed)));
        }
    }
    let is_empty = hash.is_empty();
    drop(hash);
    call.fx.replicate = Replicate::Rewritten;
    if let Some(update) = update {
        update.notify_and_propagate(key, call);
    }
    if !persisted.is_empty() {
        call.modified_fields(key, PERSISTED, persisted.len() as u64, persisted.iter().copied());
        let mut count = IntBuf::default();
        let count = num::format_i64(persisted.len() as i64, &mut count);
        replicate(call, &[b"HPERSIST", key, b"FIELDS", count], persisted);
    }
    if is_empty {
        call.notify(key, event::DEL);
    }
    Ok(())
}

/// Propagates a command that consists of `head` followed by `fields`.
fn replicate<'a>(call: &mut Call<'_>, head: &[&[u8]], fields: impl IntoIterator<Item = &'a [u8]>) {
    let mut argv = Argv::new();
    if call.needs_propagation() {
        head.iter().for_each(|arg| argv.push(arg));
        fields.into_iter().for_each(|arg| argv.push(arg));
    }
    call.replicate_argv(argv);
}

pub(crate) const HSETEX: DataCommand = Command::new(
    hsetex,
    Spec {
        name: "hsetex",
        arity: -6,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        summary: "Sets the values of hash fields, optionally with a TTL.",
        syntax: "key [<NX|XX>] [<FNX|FXX>] [<EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL>] FIELDS numfields field value [field value ...]",
        undo: Undo::SetFields,
        ..EXTENDED_SPEC
    },
);

/// The expiry option of HGETEX or HSETEX: an expire time, or the keyword PERSIST or KEEPTTL.
struct TtlOption {
    command: &'static str,
    /// The keyword that the command accepts: PERSIST or KEEPTTL.
    keyword: &'static str,
    has_keyword: bool,
    at: Option<Millis>,
}

impl TtlOption {
    fn new(command: &'static str, keyword: &'static str) -> TtlOption {
        TtlOption { command, keyword, has_keyword: false, at: None }
    }

    /// Parses the expiry option at argument `i`. Returns the number of arguments consumed, or 0 if the argument is not
    /// an expiry option.
    fn option(&mut self, call: &Call<'_>, i: usize) -> Result<usize, CmdError> {
        let (unit, is_keyword) = (ExpireUnit::of(call.arg(i)), call.args.is(i, self.keyword));
        if unit.is_none() && !is_keyword {
            return Ok(0);
        }
        if self.at.is_some() || self.has_keyword {
            let only = format!("ERR Only one of EX, PX, EXAT, PXAT or {} arguments can be specified", self.keyword);
            return Err(CmdError::text(only));
        }
        self.has_keyword = is_keyword;
        let Some(unit) = unit else { return Ok(1) };
        call.args.opt(i + 1).ok_or(CmdError::Fixed("ERR missing expire time"))?;
        self.at = Some(parse_expire_time(call, i + 1, unit, self.command)?);
        Ok(2)
    }
}

/// The options of HSETEX and the argument range of its field-value pairs.
struct Options {
    /// `Some(true)` if all fields must exist (FXX), `Some(false)` if none may exist (FNX).
    fields_exist: Option<bool>,
    key_exists: Option<bool>,
    time: TtlOption,
    pairs: Range<usize>,
}

impl Options {
    fn parse(call: &Call<'_>) -> Result<Options, CmdError> {
        let time = TtlOption::new("hsetex", "KEEPTTL");
        let mut options = Options { fields_exist: None, key_exists: None, time, pairs: 0..0 };
        options.pairs =
            parse_fields_and_options(call, FieldCommand::SetEx, |i| match options.time.option(call, i)? {
                0 => options.condition(call, i),
                consumed => Ok(consumed),
            })?;
        Ok(options)
    }

    fn condition(&mut self, call: &Call<'_>, at: usize) -> Result<usize, CmdError> {
        let words = [("FXX", true, true), ("FNX", true, false), ("XX", false, true), ("NX", false, false)];
        let Some((_, of_fields, exist)) = words.into_iter().find(|(name, ..)| call.args.is(at, name)) else {
            return Ok(0);
        };
        let condition = if of_fields { &mut self.fields_exist } else { &mut self.key_exists };
        match condition.replace(exist) {
            None => Ok(1),
            Some(_) if of_fields => Err(CmdError::Fixed("ERR Only one of FXX or FNX arguments can be specified")),
            Some(_) => Err(CmdError::Fixed("ERR Only one of XX or NX arguments can be specified")),
        }
    }

    /// Returns the fields and their values, alternating.
    fn pairs<'a>(&self, call: &Call<'a>) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        call.args.from(self.pairs.start).take(self.pairs.len())
    }

    fn fields<'a>(&self, call: &Call<'a>) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        self.pairs(call).step_by(2)
    }
}

fn hsetex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, limits) = (call.arg(1), ks.settings.limits);
    let options = Options::parse(call)?;
    if !allowed(ks, &options, call)? {
        call.reply.int(0);
        return Ok(());
    }
    let mut hash = ks.write_or_create::<Hash>(key, call)?;
    delete_expired_fields(&mut hash, key, options.fields(call), call);
    let mut update = options.time.at.map(|at| ExpireUpdate::new(at, limits.seed, call));
    for i in options.pairs.clone().step_by(2) {
        let (field, value) = (call.arg(i), call.arg(i + 1));
        match &mut update {
            Some(update) => update.apply_with(&mut hash, field, value, &limits),
            None if options.time.has_keyword => _ = hash.set_value(field, value, &limits),
            None => _ = hash.set(field, value, &limits),
        }
    }
    let mut fields = options.fields(call);
    let keeps_ttl = options.time.has_keyword && fields.any(|field| hash.as_ref().expire_at(field).is_some());
    let is_empty = hash.is_empty();
    drop(hash);
    call.modified_fields(key, SET_EVENT, options.pairs.len() as u64 / 2, options.fields(call));
    // Take the arguments `FIELDS numfields field value ...`, to reuse them in the propagated command.
    let counted = call.args.from(options.pairs.start - 2).take(options.pairs.len() + 2);
    match &update {
        Some(update) if update.is_past() => update.notify_and_propagate(key, call),
        Some(update) => {
            call.fx.notify_fields(call.caller.db, EXPIRES, key, options.fields(call));
            let mut at = IntBuf::default();
            let at = num::format_i64(update.at().0, &mut at);
            replicate(call, &[b"HSETEX", key, b"PXAT", at], counted);
        }
        None if keeps_ttl => {
            replicate(call, &[b"HSETEX", key, b"KEEPTTL"], counted);
        }
        None => replicate(call, &[b"HSET", key], options.pairs(call)),
    }
    if is_empty {
        call.notify(key, event::DEL);
    }
    call.reply.int(1);
    Ok(())
}

/// Returns true if the HSETEX conditions (NX, XX, FNX, FXX) are met. An expired field counts as missing, and so does a
/// key whose fields have all expired.
fn allowed(ks: &mut Keyspace, options: &Options, call: &mut Call<'_>) -> Result<bool, CmdError> {
    if options.key_exists.is_none() && options.fields_exist.is_none() {
        return Ok(true);
    }
    let key = call.arg(1);
    let fields = options.fields(call);
    let (mut key_exists, mut found) = (false, 0);
    if let Some(mut hash) = ks.write_typed::<Hash>(key, call)? {
        delete_expired_fields(&mut hash, key, fields.clone(), call);
        key_exists = !hash.as_ref().at(Keyspace::field_clock(call)).is_empty();
        found = fields.clone().filter(|field| hash.as_ref().contains(field)).count();
        let is_empty = hash.is_empty();
        drop(hash);
        if is_empty {
            call.notify(key, event::DEL);
        }
    }
    let wanted = if options.fields_exist == Some(true) { fields.len() } else { 0 };
    let fields_fit = options.fields_exist.is_none() || found == wanted;
    Ok(fields_fit && options.key_exists.is_none_or(|wanted| wanted == key_exists))
}
