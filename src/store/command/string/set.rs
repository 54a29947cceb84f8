//! SET with its options, and the older commands that it subsumes: SETNX, SETEX, PSETEX and GETSET.
//!
//! Invariants: an expire time is always propagated as an absolute time. Value conditions such as IFEQ are not
//! propagated, so replicas do not evaluate them again. SET without options does one lookup.
//!
//! Counterpart in C Redis: `setGenericCommand`, `parseExtendedStringArgumentsOrReply`.

use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::Argv;

use super::compare::Comparison;
use super::{SET_EVENT, STRING_SPEC, bytes_of, reply_string};
use crate::call::options::{ExpireUnit, expire_arg};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryMut, Expire, Keyspace, ValueBuf, event, string_arg};

pub(crate) const SET: DataCommand = Command::new(
    set,
    Spec {
        name: "set",
        arity: -3,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE).or(KeyFlags::VARIABLE))],
        summary: "Stores a string at a key, replacing any existing value of any type.",
        syntax: "key value [<NX|XX|IFEQ value@8.4.0|IFNE value@8.4.0|IFDEQ digest@8.4.0|IFDNE digest@8.4.0>:condition@2.6.12] [GET@6.2.0] [<EX seconds@2.6.12|PX milliseconds@2.6.12|EXAT unix-time-seconds@6.2.0|PXAT unix-time-milliseconds@6.2.0|KEEPTTL@6.0.0>]",
        history: &[
            ("2.6.12", "New options: `EX`, `PX`, `NX` and `XX`."),
            ("6.0.0", "New option: `KEEPTTL`."),
            ("6.2.0", "New options: `GET`, `EXAT` and `PXAT`."),
            ("7.0.0", "`NX` and `GET` can be combined."),
            ("8.4.0", "New options: `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE`."),
        ],
        undo: Undo::SetString,
        ..STRING_SPEC
    },
);

fn set(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    if call.args.len() == 3 {
        ks.set(key, string_arg(&call.args, 2), Expire::Clear, call);
        call.modified(key, SET_EVENT, 1);
        call.reply.ok();
        return Ok(());
    }
    let options = Options::parse(call.args)?;
    let expire_at = options.expiry.expire_at(call.now, "set")?;
    let reads_old_value = options.exists.is_some() || options.comparison.is_some() || options.get;
    if reads_old_value && !check_condition(&options, ks, call)? {
        return Ok(());
    }
    match expire_at {
        Some(expire_at) => set_with_expire(ks, call, 2, expire_at),
        None => {
            let expire = if options.expiry == ExpireOption::KeepTtlOrPersist { Expire::Keep } else { Expire::Clear };
            ks.set(key, string_arg(&call.args, 2), expire, call);
            call.modified(key, SET_EVENT, 1);
            if options.get || options.comparison.is_some() {
                call.replicate_argv(propagated_args(call.args));
            }
        }
    }
    if !options.get {
        call.reply.ok();
    }
    Ok(())
}

/// The expiry option of SET, GETEX or MSETEX. Different options conflict; if the same option is repeated, the last one
/// wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpireOption<'a> {
    None,
    /// The expiry option that takes no argument: KEEPTTL for SET and MSETEX, PERSIST for GETEX.
    KeepTtlOrPersist,
    At(ExpireUnit, &'a [u8]),
}

impl<'a> ExpireOption<'a> {
    /// Parses the expiry option `word`, taking its argument from `rest`. `keyword` is KEEPTTL or PERSIST, whichever the
    /// command accepts. Returns false if `word` is not an expiry option or conflicts with an earlier one.
    pub(super) fn parse_option(
        &mut self,
        word: &[u8],
        rest: &mut impl Iterator<Item = &'a [u8]>,
        keyword: &str,
    ) -> bool {
        let parsed = match (ExpireUnit::of(word), *self) {
            (None, ExpireOption::None | ExpireOption::KeepTtlOrPersist) if is(word, keyword) => {
                Some(ExpireOption::KeepTtlOrPersist)
            }
            (Some(unit), ExpireOption::None) => rest.next().map(|value| ExpireOption::At(unit, value)),
            (Some(unit), ExpireOption::At(old, _)) if unit == old => {
                rest.next().map(|value| ExpireOption::At(unit, value))
            }
            _ => None,
        };
        parsed.map(|expiry| *self = expiry).is_some()
    }

    pub(super) fn expire_at(self, now: Millis, command: &'static str) -> Result<Option<Millis>, CmdError> {
        match self {
            ExpireOption::At(unit, value) => expire_arg(value, unit, now, command).map(Some),
            ExpireOption::None | ExpireOption::KeepTtlOrPersist => Ok(None),
        }
    }

    /// Returns true for EXAT and PXAT, whose time may be in the past.
    pub(super) fn is_absolute(self) -> bool {
        matches!(self, ExpireOption::At(ExpireUnit::UnixSeconds | ExpireUnit::UnixMillis, _))
    }
}

struct Options<'a> {
    /// `Some(true)` for XX, and `Some(false)` for NX.
    exists: Option<bool>,
    comparison: Option<Comparison<'a>>,
    get: bool,
    expiry: ExpireOption<'a>,
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

impl<'a> Options<'a> {
    /// Parses the options of SET. As in Redis 8.8, NX or XX may follow a comparison such as IFEQ, but not precede it.
    /// A comparison may be repeated with the same keyword, and the last one counts.
    fn parse(args: Args<'a>) -> Result<Options<'a>, CmdError> {
        let mut options = Options { exists: None, comparison: None, get: false, expiry: ExpireOption::None };
        let mut words = args.from(3);
        while let Some(word) = words.next() {
            match options.exists {
                None | Some(false) if is(word, "NX") => options.exists = Some(false),
                None | Some(true) if is(word, "XX") => options.exists = Some(true),
                None if Comparison::is_keyword(word) => {
                    let comparison = Comparison::new(word, words.next().ok_or(CmdError::Syntax)?);
                    if options.comparison.replace(comparison).is_some_and(|other| !other.has_keyword_of(comparison)) {
                        return Err(CmdError::Syntax);
                    }
                }
                _ if is(word, "GET") => options.get = true,
                _ if options.expiry.parse_option(word, &mut words, "KEEPTTL") => {}
                _ => return Err(CmdError::Syntax),
            }
        }
        Ok(options)
    }
}

/// Returns true if the condition of SET (such as NX or IFEQ) is met. With GET, also replies with the old value. Without
/// GET, replies with null if the condition is not met.
fn check_condition(options: &Options<'_>, ks: &mut Keyspace, call: &mut Call<'_>) -> Result<bool, CmdError> {
    let key = call.arg(1);
    // SET counts as a read, for the keyspace hit and miss statistics and the `keymiss` event, only with the GET option.
    let entry = if options.get { ks.read(key, call) } else { ks.write(key, call).map(EntryMut::into_entry) };
    let mut buf = ValueBuf::new();
    let met = options.exists.is_none_or(|exists| exists == entry.is_some())
        && match options.comparison {
            Some(comparison) => comparison.holds(entry.map(|old| bytes_of(old, &mut buf)).transpose()?)?,
            None => true,
        };
    match entry {
        Some(entry) if options.get => reply_string(call.reply, entry)?,
        _ if options.get || !met => call.reply.null(),
        _ => {}
    }
    Ok(met)
}

/// Returns the SET command to propagate. It omits GET and comparisons such as IFEQ, which replicas and the AOF do not
/// need.
fn propagated_args(args: Args<'_>) -> Argv {
    let mut argv = Argv::new();
    args.iter().take(3).for_each(|arg| argv.push(arg));
    let mut words = args.from(3);
    while let Some(word) = words.next() {
        if Comparison::is_keyword(word) {
            words.next();
        } else if !is(word, "GET") {
            argv.push(word);
        }
    }
    argv
}

/// Sets the request's key to argument `i` with the given expire time, emits the events and propagates the command with
/// PXAT.
fn set_with_expire(ks: &mut Keyspace, call: &mut Call<'_>, i: usize, expire_at: Millis) {
    let key = call.arg(1);
    ks.set(key, string_arg(&call.args, i), Expire::At(expire_at), call);
    call.modified(key, SET_EVENT, 1);
    call.notify(key, event::EXPIRE);
    if call.needs_propagation() {
        let mut digits = [0; num::MAX_DECIMAL_LEN];
        call.replicate_as(&[b"SET", key, call.arg(i), b"PXAT", num::format_i64(expire_at.0, &mut digits)]);
    }
}

const SETEX_SPEC: Spec = Spec {
    arity: 4,
    flags: WRITE.or(DENYOOM),
    keys: &[KeySpec::one(1, KeyFlags::OW.or(KeyFlags::UPDATE))],
    ..STRING_SPEC
};

pub(crate) const SETEX: DataCommand = Command::new(
    |ks, call| set_with_ttl(ks, call, ExpireUnit::Seconds, "setex"),
    Spec {
        name: "setex",
        since: "2.0.0",
        summary: "Stores a string at a key with a TTL in seconds.",
        syntax: "key seconds value",
        undo: Undo::RecordedAs(&["SET"]),
        ..SETEX_SPEC
    },
);

pub(crate) const PSETEX: DataCommand = Command::new(
    |ks, call| set_with_ttl(ks, call, ExpireUnit::Millis, "psetex"),
    Spec {
        name: "psetex",
        since: "2.6.0",
        summary: "Stores a string at a key with a TTL in milliseconds.",
        syntax: "key milliseconds value",
        undo: Undo::RecordedAs(&["SET"]),
        ..SETEX_SPEC
    },
);

fn set_with_ttl(ks: &mut Keyspace, call: &mut Call<'_>, unit: ExpireUnit, command: &'static str) -> CmdResult {
    let expire_at = expire_arg(call.arg(2), unit, call.now, command)?;
    set_with_expire(ks, call, 3, expire_at);
    call.reply.ok();
    Ok(())
}

pub(crate) const SETNX: DataCommand = Command::new(
    setnx,
    Spec {
        name: "setnx",
        arity: 3,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::OW.or(KeyFlags::INSERT))],
        summary: "Stores a string at a key if the key does not exist.",
        syntax: "key value",
        undo: Undo::SameReply,
        ..STRING_SPEC
    },
);

fn setnx(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key = call.arg(1);
    if ks.write(key, call).is_some() {
        call.reply.int(0);
        return Ok(());
    }
    ks.set(key, string_arg(&call.args, 2), Expire::Clear, call);
    call.modified(key, SET_EVENT, 1);
    call.reply.int(1);
    Ok(())
}

pub(crate) const GETSET: DataCommand = Command::new(
    getset,
    Spec {
        name: "getset",
        arity: 3,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
        summary: "Stores a string at a key and returns the previous value.",
        syntax: "key value",
        deprecated: Some(("6.2.0", "`SET`, using `!GET`")),
        undo: Undo::RecordedAs(&["SET"]),
        ..STRING_SPEC
    },
);

fn getset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, value) = (call.arg(1), call.arg(2));
    match ks.read(key, call) {
        Some(entry) => reply_string(call.reply, entry)?,
        None => call.reply.null(),
    }
    ks.set(key, string_arg(&call.args, 2), Expire::Clear, call);
    call.modified(key, SET_EVENT, 1);
    call.replicate_as(&[b"SET", key, value]);
    Ok(())
}
