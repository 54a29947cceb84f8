//! Parsing of options that several commands share: expire times and timeouts.
//!
//! This is the single place for `EX`, `PX`, `EXAT` and `PXAT`, the range checks of times and their error messages.
//!
//! Counterpart in C Redis: `parseExtendedStringArgumentsOrReply`, `getExpireMillisecondsOrReply`,
//! `getTimeoutFromObjectOrReply`.

use redstart_base::millis::Millis;
use redstart_base::{float, num};

use crate::call::CmdError;

/// The unit of an expire argument, and whether it is relative or absolute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpireUnit {
    /// EX: seconds from now.
    Seconds,
    /// PX: milliseconds from now.
    Millis,
    /// EXAT: Unix seconds.
    UnixSeconds,
    /// PXAT: Unix milliseconds.
    UnixMillis,
}

impl ExpireUnit {
    /// Parses an option name such as `EX`.
    pub fn of(word: &[u8]) -> Option<ExpireUnit> {
        [
            ("EX", ExpireUnit::Seconds),
            ("PX", ExpireUnit::Millis),
            ("EXAT", ExpireUnit::UnixSeconds),
            ("PXAT", ExpireUnit::UnixMillis),
        ]
        .into_iter()
        .find_map(|(name, unit)| word.eq_ignore_ascii_case(name.as_bytes()).then_some(unit))
    }

    fn in_seconds(self) -> bool {
        matches!(self, ExpireUnit::Seconds | ExpireUnit::UnixSeconds)
    }

    fn relative(self) -> bool {
        matches!(self, ExpireUnit::Seconds | ExpireUnit::Millis)
    }

    /// Converts `value` to an absolute expire time. Fails with an error that names `command` on overflow, or if the
    /// value is not positive and `any_sign` is false. The EXPIRE family sets `any_sign` because it accepts times in the
    /// past.
    pub fn expire_at(self, value: i64, now: Millis, any_sign: bool, command: &'static str) -> Result<Millis, CmdError> {
        let bad = CmdError::InvalidExpire(command);
        if value <= 0 && !any_sign {
            return Err(bad);
        }
        let ms = if self.in_seconds() { value.checked_mul(1000) } else { Some(value) };
        let base = if self.relative() { now.0 } else { 0 };
        match ms.and_then(|ms| ms.checked_add(base)) {
            Some(at) => Ok(Millis(at)),
            None => Err(bad),
        }
    }
}

/// Parses an expire argument and converts it with `ExpireUnit::expire_at`.
pub(crate) fn expire_arg(arg: &[u8], unit: ExpireUnit, now: Millis, command: &'static str) -> Result<Millis, CmdError> {
    let value = num::parse_i64(arg).ok_or(CmdError::NotInteger)?;
    unit.expire_at(value, now, false, command)
}

/// Parses a blocking command's timeout in fractional seconds. Returns the deadline, or `None` to block forever.
pub(crate) fn timeout_seconds(arg: &[u8], now: Millis) -> Result<Option<Millis>, CmdError> {
    let bad = CmdError::Fixed("ERR timeout is not a float or out of range");
    let ms = (float::parse_f64(arg).ok_or(bad)? * 1000.0).ceil();
    if !ms.is_finite() || ms > i64::MAX as f64 {
        return Err(CmdError::Fixed("ERR timeout is out of range"));
    }
    timeout(ms as i64, now)
}

/// Like `timeout_seconds`, for a timeout in whole milliseconds.
pub fn timeout_millis(arg: &[u8], now: Millis) -> Result<Option<Millis>, CmdError> {
    let bad = CmdError::Fixed("ERR timeout is not an integer or out of range");
    timeout(num::parse_i64(arg).ok_or(bad)?, now)
}

/// Converts a timeout to a deadline. The addition saturates, because clients pass the maximum value to mean forever.
fn timeout(ms: i64, now: Millis) -> Result<Option<Millis>, CmdError> {
    match ms {
        ..0 => Err(CmdError::Fixed("ERR timeout is negative")),
        0 => Ok(None),
        _ => Ok(Some(now.plus(ms))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_parses_to_a_deadline_or_an_error() {
        let now = Millis(5);
        let shown = |timeout: Result<Option<Millis>, CmdError>| match timeout {
            Ok(Some(at)) => at.0.to_string(),
            Ok(None) => "for ever".to_owned(),
            Err(error) => String::from_utf8_lossy(&error.message()).into_owned(),
        };
        for (arg, seconds, millis) in [
            ("0", "for ever", "for ever"),
            ("100", "100005", "105"),
            ("0.0001", "6", "ERR timeout is not an integer or out of range"),
            ("-1", "ERR timeout is negative", "ERR timeout is negative"),
            ("x", "ERR timeout is not a float or out of range", "ERR timeout is not an integer or out of range"),
            ("9223372036854775", "9223372036854775807", "9223372036854780"),
            ("9223372036854775807", "ERR timeout is out of range", "9223372036854775807"),
            ("9223372036854775808", "ERR timeout is out of range", "ERR timeout is not an integer or out of range"),
        ] {
            let both = [timeout_seconds(arg.as_bytes(), now), timeout_millis(arg.as_bytes(), now)].map(shown);
            assert_eq!(both, [seconds, millis], "{arg}");
        }
    }
}
