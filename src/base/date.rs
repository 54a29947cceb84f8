//! Parses and formats times as operators type them, or copy them from logs.
//!
//! Invariants: a notation that could mean two times is rejected.
//!
//! Counterpart in C Redis: none.

use std::fmt;

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{Span, Timestamp};

/// The notations of a date, after its punctuation has become spaces.
const DATE_FORMATS: [&str; 7] =
    ["%Y %m %d", "%d %b %Y", "%b %d %Y", "%d %B %Y", "%B %d %Y", "%a %d %b %Y", "%a %b %d %Y"];
const TIME_FORMATS: [&str; 4] = ["%H:%M", "%H:%M:%S%.f", "%I:%M %p", "%I:%M:%S%.f %p"];

/// The Chinese words of a relative time, and what replaces them.
const RELATIVE_WORDS: [(&str, &str); 5] = [("天", "d"), ("小时", "h"), ("分钟", "m"), ("秒", "s"), ("前", " ago")];
/// The Chinese words of a date and time, and what replaces them.
const ABSOLUTE_WORDS: [(&str, &str); 9] = [
    ("年", " "),
    ("月", " "),
    ("日", " "),
    ("时", ":"),
    ("点", ":"),
    ("分", ":"),
    ("秒", " "),
    ("上午", " am "),
    ("下午", " pm "),
];

/// A Unix time, with the UTC offset in which it is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZonedTime {
    pub unix: i64,
    offset: Offset,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateError {
    Invalid,
    /// A change of daylight saving time skips or repeats this local time.
    NeedsOffset,
    /// The zone is an abbreviation other than the local one. `CST`, for example, names three zones.
    UnknownZone,
    /// The time has no offset, and the local zone is unknown.
    NoLocalZone,
}

/// Returns the nearest time within the years -9999 to 9999.
fn timestamp(unix: i64) -> Timestamp {
    Timestamp::from_second(unix.clamp(Timestamp::MIN.as_second(), Timestamp::MAX.as_second())).unwrap_or_default()
}

/// Returns the date and time in UTC. It neither locks nor allocates, so a forked child or a signal handler may call it.
pub fn utc_datetime(unix: i64) -> DateTime {
    Offset::UTC.to_datetime(timestamp(unix))
}

impl ZonedTime {
    pub fn new(unix: i64, zone: &TimeZone) -> ZonedTime {
        ZonedTime { unix, offset: zone.to_offset(timestamp(unix)) }
    }
}

impl fmt::Display for ZonedTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        timestamp(self.unix).to_zoned_datetime(self.offset.to_time_zone()).strftime("%F %T %:z").fmt(f)
    }
}

/// Parses a Unix time, `DURATION ago`, or `[DATE] TIME [ZONE]`. The date defaults to that of `now`, and the zone to the
/// local one. A fraction of a second is dropped.
pub fn parse(text: &str, now: i64, local: &TimeZone) -> Result<ZonedTime, DateError> {
    let local_time = |unix| ZonedTime::new(unix, local);
    let text = text.trim().chars().map(to_half_width).collect::<String>().to_ascii_lowercase();
    if is_number(&text) {
        // A time in milliseconds is out of range.
        let unix = text.parse().ok().filter(|unix| *unix <= Timestamp::MAX.as_second());
        return unix.map(local_time).ok_or(DateError::Invalid);
    }
    if text.ends_with(" ago") || text.ends_with('前') {
        let span: Span = translate(&text, &RELATIVE_WORDS).parse().map_err(|_| DateError::Invalid)?;
        let time = timestamp(now).to_zoned_datetime(local.clone()).checked_add(span).map_err(|_| DateError::Invalid)?;
        return Ok(local_time(time.timestamp().as_second()));
    }
    let parts = Parts::split(&text).ok_or(DateError::Invalid)?;
    let offset = parse_offset(&parts.zone);
    let abbreviation = if offset.is_some() { "" } else { parts.zone.as_str() };
    if !abbreviation.bytes().all(|byte| byte.is_ascii_alphabetic()) {
        return Err(DateError::Invalid);
    }
    let zone = offset.map_or_else(|| local.clone(), Offset::to_time_zone);
    if zone.is_unknown() {
        return Err(DateError::NoLocalZone);
    }
    let date = match parts.date.as_str() {
        "" => Some(zone.to_datetime(timestamp(now)).date()),
        date => DATE_FORMATS.iter().find_map(|format| Date::strptime(format, date).ok()),
    };
    // This also rejects a year of two digits, which could be the day.
    let date = date.filter(|date| date.year() >= 1970).ok_or(DateError::Invalid)?;
    let time = TIME_FORMATS.iter().find_map(|format| Time::strptime(format, &parts.time).ok());
    resolve(date.to_datetime(time.ok_or(DateError::Invalid)?), &zone, abbreviation)
}

/// Returns the only time at which the clocks of `zone` showed `datetime`, and `abbreviation` unless that is empty.
fn resolve(datetime: DateTime, zone: &TimeZone, abbreviation: &str) -> Result<ZonedTime, DateError> {
    let offsets = match zone.to_ambiguous_timestamp(datetime).offset() {
        AmbiguousOffset::Unambiguous { offset } => vec![offset],
        AmbiguousOffset::Fold { before, after } => vec![before, after],
        AmbiguousOffset::Gap { .. } => return Err(DateError::NeedsOffset),
    };
    let time_at = |offset: Offset| Some(ZonedTime { unix: offset.to_timestamp(datetime).ok()?.as_second(), offset });
    let mut times: Vec<ZonedTime> =
        offsets.into_iter().map(time_at).collect::<Option<_>>().ok_or(DateError::Invalid)?;
    let is_named = |unix| zone.to_offset_info(timestamp(unix)).abbreviation().eq_ignore_ascii_case(abbreviation);
    times.retain(|time| abbreviation.is_empty() || is_named(time.unix));
    match times[..] {
        [] => Err(DateError::UnknownZone),
        [time] => Ok(time),
        _ => Err(DateError::NeedsOffset),
    }
}

/// The words of a date and time, sorted by what they describe. The date and the zone may be empty.
struct Parts {
    date: String,
    time: String,
    zone: String,
}

impl Parts {
    fn split(text: &str) -> Option<Parts> {
        let is_weekday = |word: &str| word.starts_with("星期") && word.chars().count() == 3;
        let words: Vec<&str> = text.split_whitespace().filter(|word| !is_weekday(word)).collect();
        let text = translate(&words.join(" "), &ABSOLUTE_WORDS);

        let (before_colon, _) = text.split_once(':')?;
        let (before, rest) = text.split_at(before_colon.trim_end_matches(|c: char| c.is_ascii_digit()).len());
        let after = rest.trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c));
        let mut time = rest.strip_suffix(after)?.trim_end_matches(':').replace(',', ".");
        // jiff rejects a fraction of more than nine digits. Its value is not used, so keep one digit.
        if let Some(point) = time.find('.').filter(|point| is_number(&time[point + 1..])) {
            time.truncate(point + 2);
        }
        let mut date = Vec::new();
        let mut zone = Vec::new();
        // ISO 8601 has a T between the date and the time.
        for word in before.trim_suffix('t').split([' ', '-', '/', '.', ',']) {
            match word {
                "" | "t" => {}
                "am" | "pm" => time = format!("{time} {word}"),
                _ => date.push(word),
            }
        }
        for word in after.split_whitespace() {
            match word {
                "am" | "pm" => time = format!("{time} {word}"),
                // The program `date` prints the year last.
                _ if is_number(word) => date.push(word),
                _ => zone.push(word),
            }
        }
        // A missing day must not be taken from the digits of the year.
        matches!(date.len(), 0 | 3 | 4).then(|| Parts { date: date.join(" "), time, zone: zone.join(" ") })
    }
}

/// Maps the full-width characters of Chinese input methods to ASCII.
fn to_half_width(c: char) -> char {
    match c {
        '！'..='～' => char::from(b'!' + (u32::from(c) - u32::from('！')) as u8),
        _ if c.is_whitespace() => ' ',
        _ => c,
    }
}

fn translate(text: &str, words: &[(&str, &str)]) -> String {
    words.iter().fold(text.to_owned(), |text, (word, replacement)| text.replace(word, replacement))
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Parses `z`, `utc`, `+08:00`, `-0330` or `utc+8`.
fn parse_offset(text: &str) -> Option<Offset> {
    if matches!(text, "z" | "utc" | "gmt") {
        return Some(Offset::UTC);
    }
    let signed = text.strip_prefix("utc").or(text.strip_prefix("gmt")).unwrap_or(text);
    let digits = signed.strip_prefix(['+', '-'])?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };
    let number = |text: &str, max: i32| text.parse::<i32>().ok().filter(|number| *number <= max && is_number(text));
    let seconds = number(hours, 14)? * 3600 + number(minutes, 59)? * 60;
    Offset::from_seconds(if signed.starts_with('-') { -seconds } else { seconds }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-01-01 00:00:00 UTC.
    const NEW_YEAR: i64 = 1_767_225_600;

    /// Parses `text` five minutes after `NEW_YEAR`.
    fn parse_in(zone: &str, text: &str) -> Result<i64, DateError> {
        parse(text, NEW_YEAR + 300, &TimeZone::posix(zone).unwrap()).map(|time| time.unix)
    }

    #[test]
    fn every_notation_gives_the_same_time() {
        let notations = "1767225600|2026-01-01 08:00|2026/1/1 8:00:00|08:00|01 Jan 2026 08:00:00.731|00:00 utc|\
                         2026-01-01T00:00:00Z|2025-12-31T20:30-0330|2026-01-01 01:00 +01:00|9:00 UTC+9|\
                         2026年1月1日 08:00:00|2026年01月01日8时00分00秒|2026-01-01\u{3000}０８：00：00|上午8点00分|\
                         2026-01-01 08:00:00,123|Thu Jan  1 08:00:00 CST 2026|Wed Dec 31 07:00:00 PM -05 2025|\
                         Thu 01 Jan 2026 12:00:00 AM UTC|Thu  1 Jan 08:00:00 CST 2026|January 1, 2026 8:00am|\
                         2026年 01月 01日 星期四 08:00:00 CST|Thu, 01 Jan 2026 08:00:00 +0800|\
                         5 minutes ago|4 min 60 sec ago|5分钟前|08:00:00.999999999999";
        for text in notations.split('|') {
            assert_eq!(parse_in("CST-8", text), Ok(NEW_YEAR), "{text}");
        }
        assert_eq!(parse_in("UTC0", "Thu  1 Oct 00:00:00 UTC 2026"), Ok(NEW_YEAR + 273 * 86_400));
    }

    #[test]
    fn invalid_and_ambiguous_notations_are_rejected() {
        let texts = "|-5|1767225600000|2026-01-01|2026-02-29 1:00|01/02/03 1:00|01/02/2026 1:00|24:00|13:00 pm|\
                     8:00:00.|8:00:00.12.3|\
                     8:00+八1|8:00.30|5 minutes|-5 minutes ago|19000 years ago|2026-112 1:00|Mon Jan 1 1:00 2026";
        for text in texts.split('|') {
            assert_eq!(parse_in("UTC0", text), Err(DateError::Invalid), "{text}");
        }
        assert_eq!(parse_in("UTC0", "8:00 CST"), Err(DateError::UnknownZone));
    }

    #[test]
    fn time_that_daylight_saving_skips_or_repeats_needs_a_zone() {
        let parse = |text| parse_in("CET-1CEST,M3.5.0,M10.5.0/3", text);
        assert_eq!(parse("2026-03-29 02:30"), Err(DateError::NeedsOffset));
        assert_eq!(parse("2026-10-25 02:30"), Err(DateError::NeedsOffset));
        assert_eq!(parse("2026-03-29 03:30").unwrap(), parse("2026-03-29 01:30Z").unwrap());
        assert_eq!(parse("2026-10-25 02:30 CEST").unwrap(), parse("2026-10-25 00:30Z").unwrap());
        assert_eq!(parse("2026-10-25 02:30 CET").unwrap(), parse("2026-10-25 01:30Z").unwrap());
    }

    #[test]
    fn formatted_times_can_be_parsed() {
        for step in 0..3000 {
            let offset = Offset::from_seconds((step % 40 - 20) * 1800).unwrap();
            let time = ZonedTime { unix: NEW_YEAR + i64::from(step) * 80_021, offset };
            assert_eq!(parse(&time.to_string(), 0, &TimeZone::UTC), Ok(time));
        }
    }
}
