//! INCREX: a bounded increment and a TTL update in one command, as used for rate limiting.
//!
//! Invariants: an increment that would exceed the bounds changes nothing, not even the TTL, unless SATURATE clamps the
//! result. The command is propagated as a SET of the result, or as a deletion.
//!
//! Counterpart in C Redis: `increxCommand` in Redis 8.8.

use redstart_base::longdouble::LongDouble;
use redstart_base::num;
use redstart_base::resp::ReplyBuf;

use super::compare::deletion;
use super::get::is_past;
use super::incr::{COUNTER_SPEC, FLOAT_INCREMENTED, INCREMENTED, float, integer};
use crate::call::options::{ExpireUnit, expire_arg};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryMut, EntryRef, Expire, Keyspace, NewValue, event};

pub(crate) const INCREX: DataCommand = Command::new(
    increx,
    Spec {
        name: "increx",
        arity: -2,
        since: "8.8.0",
        summary: "Increments a number within optional bounds and optionally sets its TTL. A missing key counts as 0.",
        syntax: "key [<BYFLOAT float:double|BYINT integer:integer>:increment] [SATURATE] [LBOUND lowerbound] [UBOUND upperbound] [<EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST>] [ENX]",
        undo: Undo::RecordedAs(&["SET"]),
        ..COUNTER_SPEC
    },
);

/// The options of INCREX, with their operands still unparsed. Each option may be given only once.
#[derive(Default)]
struct Options<'a> {
    by_int: Option<&'a [u8]>,
    by_float: Option<&'a [u8]>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturate: bool,
    expiry: Option<(ExpireUnit, &'a [u8])>,
    persist: bool,
    /// ENX: set the TTL only if the key has none.
    only_if_no_ttl: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Options<'a>, CmdError> {
        let mut options = Options::default();
        let mut words = args.from(2);
        while let Some(word) = words.next() {
            let flag = match word.to_ascii_uppercase().as_slice() {
                b"SATURATE" => Some(&mut options.saturate),
                b"PERSIST" => Some(&mut options.persist),
                b"ENX" => Some(&mut options.only_if_no_ttl),
                _ => None,
            };
            if let Some(flag) = flag {
                if std::mem::replace(flag, true) {
                    return Err(CmdError::Syntax);
                }
                continue;
            }
            let value = words.next().ok_or(CmdError::Syntax)?;
            let is_invalid = match (word.to_ascii_uppercase().as_slice(), ExpireUnit::of(word)) {
                (_, Some(unit)) => options.expiry.replace((unit, value)).is_some(),
                (b"BYINT", _) => options.by_int.replace(value).is_some(),
                (b"BYFLOAT", _) => options.by_float.replace(value).is_some(),
                (b"LBOUND", _) => options.lower.replace(value).is_some(),
                (b"UBOUND", _) => options.upper.replace(value).is_some(),
                _ => true,
            };
            if is_invalid {
                return Err(CmdError::Syntax);
            }
        }
        options.check()?;
        Ok(options)
    }

    fn check(&self) -> CmdResult {
        let two_kinds = self.by_int.is_some() && self.by_float.is_some();
        if two_kinds || self.persist && (self.expiry.is_some() || self.only_if_no_ttl) {
            return Err(CmdError::Syntax);
        }
        if self.only_if_no_ttl && self.expiry.is_none() {
            return Err(CmdError::Fixed("ERR ENX flag requires an expiration"));
        }
        Ok(())
    }

    /// Parses the increment and the bounds.
    fn numbers(&self) -> Result<Numbers, CmdError> {
        let is_float = self.by_float.is_some();
        let read = |arg: Option<&[u8]>, name: &str, missing: LongDouble| {
            let Some(arg) = arg else { return Ok(missing) };
            let number = if is_float { LongDouble::parse(arg) } else { num::parse_i64(arg).map(LongDouble::from_i64) };
            let wanted = if is_float { "a valid float" } else { "an integer or out of range" };
            number.ok_or_else(|| CmdError::text(format!("ERR {name} is not {wanted}")))
        };
        let (least, greatest) = match is_float {
            true => (LongDouble::from_f64(f64::NEG_INFINITY), LongDouble::from_f64(f64::INFINITY)),
            false => (LongDouble::from_i64(i64::MIN), LongDouble::from_i64(i64::MAX)),
        };
        let increment = read(self.by_float.or(self.by_int), "Increment", LongDouble::from_i64(1))?;
        if !increment.is_finite() {
            return Err(CmdError::Fixed("ERR BYFLOAT increment cannot be Infinity"));
        }
        let (lower, upper) = (read(self.lower, "LBOUND", least)?, read(self.upper, "UBOUND", greatest)?);
        if upper.is_below(lower) {
            return Err(CmdError::Fixed("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok(Numbers { is_float, increment, lower, upper })
    }
}

/// The increment and the lower and upper bounds of INCREX. Integers are stored as long doubles too, which exactly
/// represent every 64-bit integer and the difference of any two.
struct Numbers {
    is_float: bool,
    increment: LongDouble,
    lower: LongDouble,
    upper: LongDouble,
}

impl Numbers {
    /// Parses the key's current value as an integer or as a float, matching the type of the increment.
    fn old(&self, entry: Option<EntryRef<'_>>) -> Result<LongDouble, CmdError> {
        let old = match entry {
            None => LongDouble::from_i64(0),
            Some(entry) if self.is_float => float(entry)?,
            Some(entry) => LongDouble::from_i64(integer(entry)?),
        };
        if old.is_finite() { Ok(old) } else { Err(CmdError::Fixed("ERR value cannot be Infinity")) }
    }

    /// Returns `old` plus the increment. If the sum is out of bounds, returns the exceeded bound if `saturate` is true,
    /// and otherwise `None`.
    fn apply(&self, old: LongDouble, saturate: bool) -> Result<Option<LongDouble>, CmdError> {
        let sum = old.add(self.increment);
        let bound = match () {
            () if sum.is_below(self.lower) => self.lower,
            () if self.upper.is_below(sum) => self.upper,
            () if sum.is_finite() => return Ok(Some(sum)),
            () => sum,
        };
        match saturate {
            false => Ok(None),
            true if bound.is_finite() => Ok(Some(bound)),
            true => Err(CmdError::Fixed("ERR increment would produce NaN or Infinity")),
        }
    }

    fn reply(&self, text: &[u8], reply: &mut ReplyBuf) {
        match num::parse_i64(text).filter(|_| !self.is_float) {
            Some(value) => reply.int(value),
            None => reply.double_text(text),
        }
    }
}

fn digits(number: LongDouble) -> Vec<u8> {
    let mut text = Vec::with_capacity(32);
    number.write_human(&mut text);
    text
}

fn increx(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let options = Options::parse(call.args)?;
    let numbers = options.numbers()?;
    let expire_at = options.expiry.map(|(unit, value)| expire_arg(value, unit, call.now, "increx")).transpose()?;
    let entry = ks.write(call.arg(1), call).map(EntryMut::into_entry);
    let is_volatile = entry.is_some_and(|entry| entry.expires_at().is_some());
    let old = numbers.old(entry)?;
    let new = numbers.apply(old, options.saturate)?;
    let applied = digits(new.unwrap_or(old).minus(old));
    if !numbers.is_float && num::parse_i64(&applied).is_none() {
        return Err(CmdError::Fixed("ERR applied increment would overflow"));
    }
    let text = digits(new.unwrap_or(old));
    call.reply.array(2);
    numbers.reply(&text, call.reply);
    numbers.reply(&applied, call.reply);
    if new.is_some() {
        let expire = match expire_at {
            Some(at) if !(options.only_if_no_ttl && is_volatile) => Expire::At(at),
            _ if options.persist => Expire::Clear,
            _ => Expire::Keep,
        };
        store(ks, call, &text, numbers.is_float, expire);
        if options.persist && is_volatile {
            call.notify(call.arg(1), event::PERSIST);
        }
    }
    Ok(())
}

/// Stores the new value at the request's key, or deletes the key if the new expire time has already passed.
fn store(ks: &mut Keyspace, call: &mut Call<'_>, text: &[u8], is_float: bool, expire: Expire) {
    let key = call.arg(1);
    if let Expire::At(expire_at) = expire
        && is_past(expire_at, ks, call)
    {
        if ks.delete(key, call) {
            call.modified(key, event::DEL, 1);
            call.replicate_as(&[deletion(ks.settings.lazy_expire), key]);
        }
        return;
    }
    // As in INCRBYFLOAT, a floating-point result is stored as a string even if it is an integer.
    let integer = num::parse_i64(text).filter(|_| !is_float);
    ks.update(key, integer.map_or(NewValue::Bytes(text), NewValue::Int), expire, call);
    call.modified(key, if is_float { FLOAT_INCREMENTED } else { INCREMENTED }, 1);
    let mut at = num::IntBuf::default();
    match expire {
        Expire::At(expire_at) => {
            call.notify(key, event::EXPIRE);
            call.replicate_as(&[b"SET", key, text, b"PXAT", num::format_i64(expire_at.0, &mut at)]);
        }
        Expire::Keep => call.replicate_as(&[b"SET", key, text, b"KEEPTTL"]),
        Expire::Clear => call.replicate_as(&[b"SET", key, text]),
    }
}
