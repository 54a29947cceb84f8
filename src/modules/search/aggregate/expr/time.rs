//! Calendar dates in UTC, and their formatting and parsing with the patterns of `strftime` in the C locale.
//!
//! jiff does the calendar arithmetic. The patterns are interpreted here, because jiff's differ from those of the C library,
//! which RediSearch uses.
//!
//! Invariants: a [`DateTime`] is less than a billion years from 1970, so no calculation overflows.

use jiff::civil::date;
use redstart_base::date::utc_datetime;

pub(super) const DAY: i64 = 86_400;
/// An upper bound of the bytes that [`DateTime::format`] writes for each byte of a pattern.
pub(super) const MAX_EXPANSION: usize = 16;
const MAX_SECONDS: f64 = 3e16;
/// The calendar repeats every 400 years. Dates are shifted by whole cycles, because jiff's years end at 9999.
const CYCLE_YEARS: i64 = 400;
const CYCLE_DAYS: i64 = 146_097;

const WEEKDAYS: [&str; 7] = ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
#[rustfmt::skip]
const MONTHS: [&str; 12] = [
    "January", "February", "March", "April", "May", "June", "July", "August", "September", "October", "November",
    "December",
];

/// Returns the days from 1970-01-01 to the first day of a month, which counts from 1.
fn days_before(year: i64, month: i64) -> i64 {
    let shifted = date(year.rem_euclid(CYCLE_YEARS) as i16, month as i8, 1);
    shifted.duration_since(date(1970, 1, 1)).as_secs() / DAY + year.div_euclid(CYCLE_YEARS) * CYCLE_DAYS
}

/// Returns the pattern that a conversion such as `%F` abbreviates.
fn abbreviated(conversion: u8) -> Option<&'static [u8]> {
    Some(match conversion {
        b'c' => b"%a %b %e %H:%M:%S %Y",
        b'D' | b'x' => b"%m/%d/%y",
        b'F' => b"%Y-%m-%d",
        b'r' => b"%I:%M:%S %p",
        b'R' => b"%H:%M",
        b'T' | b'X' => b"%H:%M:%S",
        _ => return None,
    })
}

/// Splits the input after a `%` into the padding flag, the conversion and the rest of the pattern.
fn conversion(pattern: &[u8]) -> Option<(Option<u8>, u8, &[u8])> {
    let (flag, pattern) = match pattern {
        [flag @ (b'-' | b'_' | b'0'), rest @ ..] => (Some(*flag), rest),
        _ => (None, pattern),
    };
    match pattern {
        [b'E' | b'O', conversion, rest @ ..] | [conversion, rest @ ..] => Some((flag, *conversion, rest)),
        [] => None,
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DateTime {
    pub unix: i64,
    pub year: i64,
    /// From 1 to 12.
    pub month: i64,
    /// From 1 to 31.
    pub day: i64,
    pub hour: i64,
    pub minute: i64,
    pub second: i64,
}

impl DateTime {
    /// Returns `None` if the time is out of range or NaN.
    pub(super) fn from_unix(seconds: f64) -> Option<DateTime> {
        (seconds.abs() < MAX_SECONDS).then(|| DateTime::at(seconds as i64))
    }

    fn at(unix: i64) -> DateTime {
        let shifted = utc_datetime(unix.rem_euclid(CYCLE_DAYS * DAY));
        DateTime {
            unix,
            year: i64::from(shifted.year()) + unix.div_euclid(CYCLE_DAYS * DAY) * CYCLE_YEARS,
            month: shifted.month().into(),
            day: shifted.day().into(),
            hour: shifted.hour().into(),
            minute: shifted.minute().into(),
            second: shifted.second().into(),
        }
    }

    pub(super) fn start_of_day(&self) -> i64 {
        self.unix - self.unix.rem_euclid(DAY)
    }

    /// Returns 0 for Sunday, up to 6 for Saturday.
    pub(super) fn weekday(&self) -> i64 {
        (self.unix.div_euclid(DAY) + 4).rem_euclid(7)
    }

    fn days_since_monday(&self) -> i64 {
        (self.weekday() + 6) % 7
    }

    /// Returns 0 for the first of January.
    pub(super) fn day_of_year(&self) -> i64 {
        self.unix.div_euclid(DAY) - days_before(self.year, 1)
    }

    /// Returns the Thursday of the same ISO week, which determines the number and the year of the week.
    fn thursday(&self) -> DateTime {
        DateTime::at(self.unix + (3 - self.days_since_monday()) * DAY)
    }

    /// Returns the value, the width and the default padding flag of a numeric conversion.
    fn number(&self, conversion: u8) -> Option<(i64, usize, u8)> {
        let hour_of_12 = (self.hour + 11) % 12 + 1;
        Some(match conversion {
            b'C' => (self.year.div_euclid(100), 2, b'0'),
            b'd' => (self.day, 2, b'0'),
            b'e' => (self.day, 2, b'_'),
            b'G' => (self.thursday().year, 1, b'0'),
            b'g' => (self.thursday().year.rem_euclid(100), 2, b'0'),
            b'H' => (self.hour, 2, b'0'),
            b'I' => (hour_of_12, 2, b'0'),
            b'j' => (self.day_of_year() + 1, 3, b'0'),
            b'k' => (self.hour, 2, b'_'),
            b'l' => (hour_of_12, 2, b'_'),
            b'M' => (self.minute, 2, b'0'),
            b'm' => (self.month, 2, b'0'),
            b'S' => (self.second, 2, b'0'),
            b's' => (self.unix, 1, b'0'),
            b'U' => ((self.day_of_year() + 7 - self.weekday()) / 7, 2, b'0'),
            b'u' => (self.days_since_monday() + 1, 1, b'0'),
            b'V' => (self.thursday().day_of_year() / 7 + 1, 2, b'0'),
            b'W' => ((self.day_of_year() + 7 - self.days_since_monday()) / 7, 2, b'0'),
            b'w' => (self.weekday(), 1, b'0'),
            b'Y' => (self.year, 1, b'0'),
            b'y' => (self.year.rem_euclid(100), 2, b'0'),
            _ => return None,
        })
    }

    /// Returns the result of a conversion that is not numeric.
    fn word(&self, conversion: u8) -> Option<&'static str> {
        let (weekday, month) = (WEEKDAYS[self.weekday() as usize], MONTHS[self.month as usize - 1]);
        Some(match conversion {
            b'A' => weekday,
            b'a' => &weekday[..3],
            b'B' => month,
            b'b' | b'h' => &month[..3],
            b'P' => ["am", "pm"][usize::from(self.hour >= 12)],
            b'p' => ["AM", "PM"][usize::from(self.hour >= 12)],
            b'Z' => "GMT",
            b'z' => "+0000",
            b'n' => "\n",
            b't' => "\t",
            b'%' => "%",
            _ => return None,
        })
    }

    /// Appends the time like `strftime`. An unknown conversion is copied.
    pub(super) fn format(&self, mut pattern: &[u8], out: &mut Vec<u8>) {
        while let Some((&byte, after)) = pattern.split_first() {
            let Some((flag, conversion, rest)) = conversion(after).filter(|_| byte == b'%') else {
                out.push(byte);
                pattern = after;
                continue;
            };
            if let Some(long) = abbreviated(conversion) {
                self.format(long, out);
            } else if let Some((number, width, default)) = self.number(conversion) {
                let digits = match flag.unwrap_or(default) {
                    b'0' => format!("{number:0width$}"),
                    b'_' => format!("{number:width$}"),
                    _ => number.to_string(),
                };
                out.extend_from_slice(digits.as_bytes());
            } else {
                let unknown = &pattern[..pattern.len() - rest.len()];
                out.extend_from_slice(self.word(conversion).map_or(unknown, str::as_bytes));
            }
            pattern = rest;
        }
    }
}

/// Parses the start of `input` like `strptime`, and returns the Unix time. As in C, the parts that the pattern leaves
/// out are those of day 0 of January 1900.
pub(super) fn parse(input: &[u8], pattern: &[u8]) -> Option<i64> {
    let mut scanner = Scanner { input, year: 1900, month: 1, ..Scanner::default() };
    scanner.scan(pattern)?;
    let year = scanner.century.map_or(scanner.year, |century| century * 100 + scanner.year.rem_euclid(100));
    let hour = scanner.hour + if scanner.has_12_hours && scanner.is_afternoon { 12 } else { 0 };
    let days = days_before(year, scanner.month) + scanner.day - 1;
    Some(days * DAY + hour * 3600 + scanner.minute * 60 + scanner.second)
}

#[derive(Default)]
struct Scanner<'a> {
    input: &'a [u8],
    century: Option<i64>,
    year: i64,
    month: i64,
    day: i64,
    hour: i64,
    minute: i64,
    second: i64,
    has_12_hours: bool,
    is_afternoon: bool,
}

impl Scanner<'_> {
    fn scan(&mut self, mut pattern: &[u8]) -> Option<()> {
        while let Some((&byte, after)) = pattern.split_first() {
            pattern = after;
            if byte == b'%' {
                let (_, conversion, rest) = conversion(after)?;
                pattern = rest;
                match abbreviated(conversion) {
                    Some(long) => self.scan(long)?,
                    None => self.convert(conversion)?,
                }
            } else if byte.is_ascii_whitespace() {
                self.input = self.input.trim_ascii_start();
            } else {
                self.input = self.input.strip_prefix(&[byte])?;
            }
        }
        Some(())
    }

    fn convert(&mut self, conversion: u8) -> Option<()> {
        match conversion {
            b'A' | b'a' => _ = self.name(&WEEKDAYS)?,
            b'B' | b'b' | b'h' => self.month = self.name(&MONTHS)? + 1,
            b'C' => self.century = Some(self.number(0, 99)?),
            b'd' | b'e' => self.day = self.number(1, 31)?,
            b'H' | b'k' => (self.hour, self.has_12_hours) = (self.number(0, 23)?, false),
            b'I' | b'l' => (self.hour, self.has_12_hours) = (self.number(1, 12)? % 12, true),
            b'j' => (self.month, self.day) = (1, self.number(1, 366)?),
            b'M' => self.minute = self.number(0, 59)?,
            b'm' => self.month = self.number(1, 12)?,
            b'p' => self.is_afternoon = self.name(&["AM", "PM"])? == 1,
            b'S' => self.second = self.number(0, 61)?,
            b's' => {
                let DateTime { year, month, day, hour, minute, second, .. } = DateTime::at(self.number(0, 1 << 53)?);
                *self = Scanner { input: self.input, year, month, day, hour, minute, second, ..Scanner::default() };
            }
            b'u' | b'w' => _ = self.number(0, 7)?,
            b'Y' => self.year = self.number(0, 9999)?,
            b'y' => self.year = self.number(0, 99).map(|year| year + if year < 69 { 2000 } else { 1900 })?,
            b'Z' => self.skip_while(|byte| !byte.is_ascii_whitespace()),
            // The offset is read and ignored, as in RediSearch.
            b'z' => {
                self.name(&["Z", "+", "-"])?;
                self.skip_while(|byte| byte.is_ascii_digit() || *byte == b':');
            }
            b'n' | b't' => self.input = self.input.trim_ascii_start(),
            b'%' => self.input = self.input.strip_prefix(b"%")?,
            _ => return None,
        }
        Some(())
    }

    fn skip_while(&mut self, is_skipped: fn(&u8) -> bool) {
        self.input = &self.input[self.input.iter().take_while(|byte| is_skipped(byte)).count()..];
    }

    /// Reads a number with at most as many digits as `max`.
    fn number(&mut self, min: i64, max: i64) -> Option<i64> {
        let input = self.input.trim_ascii_start();
        let len = input.iter().take(max.ilog10() as usize + 1).take_while(|byte| byte.is_ascii_digit()).count();
        self.input = &input[len..];
        str::from_utf8(&input[..len]).ok()?.parse().ok().filter(|number| (min..=max).contains(number))
    }

    /// Reads one of `names` or its first three letters, in any case. Returns its position.
    fn name(&mut self, names: &[&str]) -> Option<i64> {
        let input = self.input;
        let (position, len) = (0..).zip(names).find_map(|(position, name)| {
            let is_next =
                |len: &usize| input.get(..*len).is_some_and(|s| s.eq_ignore_ascii_case(&name.as_bytes()[..*len]));
            [name.len(), name.len().min(3)].into_iter().find(is_next).map(|len| (position, len))
        })?;
        self.input = &input[len..];
        Some(position)
    }
}
