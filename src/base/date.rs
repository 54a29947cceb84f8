//! Parses and formats dates as operators type them.
//!
//! Counterpart in C Redis: none.

use std::fmt;

const DAY: i64 = 86_400;
const MONTHS: [&str; 12] = ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
/// The Unix time of the end of the year 9999. A larger number is probably in milliseconds.
const LATEST: i64 = 253_402_300_799;

/// A Unix time, with the offset of a time zone in seconds east of UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZonedTime {
    pub unix: i64,
    pub offset: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateError {
    Invalid,
    /// A change of daylight saving time skips or repeats this local time.
    NeedsOffset,
}

/// Returns the days from 1970 to the first day of a month. Month 13 is January of the next year.
fn days_until(year: i64, month: i64) -> i64 {
    // Count years from March, so that the leap day comes last.
    let year = year - i64::from(month < 3);
    year * 365 + year / 4 - year / 100 + year / 400 + (153 * ((month + 9) % 12) + 2) / 5 - 719_468
}

impl fmt::Display for ZonedTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let local = self.unix.saturating_add(self.offset).clamp(0, LATEST);
        let days = local / DAY;
        let year = (1970..=1970 + days / 365).rfind(|year| days_until(*year, 1) <= days).unwrap_or(1970);
        let month = (1..=12).rfind(|month| days_until(year, *month) <= days).unwrap_or(1);
        write!(f, "{year}-{month:02}-{:02} ", days - days_until(year, month) + 1)?;
        write!(f, "{:02}:{:02}:{:02} ", local % DAY / 3600, local / 60 % 60, local % 60)?;
        let sign = if self.offset < 0 { '-' } else { '+' };
        write!(f, "{sign}{:02}:{:02}", self.offset.abs() / 3600, self.offset.abs() / 60 % 60)
    }
}

/// Parses a Unix time or `[DATE] HH:MM[:SS] [ZONE]`. The date defaults to that of `now`, and the zone to the local one.
/// `local_offset` returns the local zone's offset at a Unix time.
pub fn parse(text: &str, now: i64, local_offset: impl Fn(i64) -> i64) -> Result<ZonedTime, DateError> {
    let text = text.trim().to_ascii_uppercase();
    if let Some(unix) = number(&text, LATEST) {
        return Ok(ZonedTime { unix, offset: local_offset(unix) });
    }
    let (before_colon, _) = text.split_once(':').ok_or(DateError::Invalid)?;
    let (date, rest) = text.split_at(before_colon.trim_end_matches(|c: char| c.is_ascii_digit()).len());
    let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == ':' || c == '.');
    let seconds = parse_time_of_day(&rest[..rest.len() - zone.len()]).ok_or(DateError::Invalid)?;
    let offset = if zone.is_empty() { None } else { Some(parse_zone(zone.trim()).ok_or(DateError::Invalid)?) };
    let days = match date {
        "" => (now + offset.unwrap_or_else(|| local_offset(now))) / DAY,
        date => parse_date(date.trim_end_matches([' ', 'T'])).ok_or(DateError::Invalid)?,
    };
    let local = days * DAY + seconds;
    if let Some(offset) = offset {
        return Ok(ZonedTime { unix: local - offset, offset });
    }
    let mut offsets = vec![local_offset(local - DAY), local_offset(local + DAY)];
    offsets.dedup();
    offsets.retain(|offset| local_offset(local - offset) == *offset);
    match offsets[..] {
        [offset] => Ok(ZonedTime { unix: local - offset, offset }),
        _ => Err(DateError::NeedsOffset),
    }
}

fn number(text: &str, max: i64) -> Option<i64> {
    text.parse().ok().filter(|number| *number <= max && text.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Returns the days since 1970 for `2026-12-30`, `2026/12/30`, or `30 DEC 2026` as in the server's log.
fn parse_date(text: &str) -> Option<i64> {
    let [first, month, last] = text.split(['-', '/', ' ']).collect::<Vec<_>>()[..] else { return None };
    let (year, month, day) = match MONTHS.iter().position(|name| *name == month) {
        Some(index) => (number(last, 9999)?, index as i64 + 1, number(first, 31)?),
        None => (number(first, 9999)?, number(month, 12)?, number(last, 31)?),
    };
    let days = days_until(year, month) + day - 1;
    (year >= 1970 && month >= 1 && day >= 1 && days < days_until(year, month + 1)).then_some(days)
}

/// Returns the seconds since midnight. A fraction of a second is dropped.
fn parse_time_of_day(text: &str) -> Option<i64> {
    let (hours, rest) = text.split_once(':')?;
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let (seconds, fraction) = seconds.split_once('.').unwrap_or((seconds, "0"));
    number(fraction, i64::MAX)?;
    Some(number(hours, 23)? * 3600 + number(minutes, 59)? * 60 + number(seconds, 59)?)
}

/// Parses `Z`, `UTC`, `+08:00`, `-0330` or `UTC+8`. Abbreviations such as `CST` are ambiguous, and are rejected.
fn parse_zone(text: &str) -> Option<i64> {
    if matches!(text, "Z" | "UTC" | "GMT") {
        return Some(0);
    }
    let signed = text.strip_prefix("UTC").or(text.strip_prefix("GMT")).unwrap_or(text);
    let digits = signed.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };
    let offset = number(hours, 14)? * 3600 + number(minutes, 59)? * 60;
    Some(if signed.starts_with('-') { -offset } else { offset })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-01 00:00:00 UTC.
    const NEW_YEAR: i64 = 1_767_225_600;

    #[test]
    fn every_notation_gives_the_same_time() {
        let notations = "1767225600|2026-01-01 08:00|2026/1/1 8:00:00|08:00|01 Jan 2026 08:00:00.731|00:00 utc|\
                         2026-01-01T00:00:00Z|2025-12-31T20:30-0330|2026-01-01 01:00 +01:00|9:00 UTC+9";
        for text in notations.split('|') {
            assert_eq!(parse(text, NEW_YEAR + 60, |_| 8 * 3600).map(|time| time.unix), Ok(NEW_YEAR), "{text}");
        }
    }

    #[test]
    fn invalid_and_ambiguous_notations_are_rejected() {
        let texts =
            "|-5|1767225600000|2026-01-01|2026-02-29 1:00|01/02/03 1:00|24:00|8:00 CST|8:00 pm|8:00+八1|8:00.30";
        for text in texts.split('|') {
            assert_eq!(parse(text, NEW_YEAR, |_| 0), Err(DateError::Invalid), "{text}");
        }
        for (before, after) in [(0, 3600), (3600, 0)] {
            let zone = |unix| if unix < NEW_YEAR { before } else { after };
            assert_eq!(parse("2026-01-01 00:30", 0, zone), Err(DateError::NeedsOffset));
            assert_eq!(parse("2026-01-01 01:30", 0, zone).map(|time| time.offset), Ok(after));
        }
    }

    #[test]
    fn formatted_times_can_be_parsed() {
        for step in 0..3000 {
            let time = ZonedTime { unix: NEW_YEAR + step * 80_021, offset: (step % 40 - 20) * 1800 };
            assert_eq!(parse(&time.to_string(), 0, |_| 0), Ok(time));
        }
    }
}
