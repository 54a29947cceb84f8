//! The functions of the expression language.
//!
//! An argument of the wrong type gives what it gives in RediSearch: NaN from the mathematical functions, null from
//! `lower`, `upper` and the date functions, and otherwise an error.
//!
//! Invariants: a function whose result can be much larger than its arguments reports the bytes to the meter before it
//! allocates them.

use std::borrow::Cow;

use memchr::memmem;
use redstart_store::call::CmdError;

use super::super::limits::Meter;
use super::super::value::{lowercase, uppercase};
use super::time::{self, DateTime};
use super::{Evaluated, Node, Value};
use crate::bytes::starts_with;
use crate::search::args::shown;
use crate::search::geo::Point;

/// The most elements that `split` returns.
const MAX_SPLIT: usize = 1024;
/// The default and the largest number of terms that `matched_terms` returns.
const MAX_MATCHED_TERMS: usize = 100;

type Computed = Result<Value, CmdError>;

#[derive(Debug)]
pub(super) struct Function {
    name: &'static str,
    min_arguments: usize,
    max_arguments: usize,
    body: Body,
}

#[derive(Debug)]
enum Body {
    Math(fn(f64) -> f64),
    /// A function of a Unix time that is not negative.
    Date(fn(&DateTime) -> i64),
    /// A function of its evaluated arguments.
    General(fn(&Arguments<'_>, &mut Meter) -> Computed),
    /// Accepts a missing property.
    Exists,
    /// Evaluates only the branch that the condition selects.
    Case,
}

const fn function(name: &'static str, min_arguments: usize, max_arguments: usize, body: Body) -> Function {
    Function { name, min_arguments, max_arguments, body }
}

static FUNCTIONS: &[Function] = &[
    function("exists", 1, 1, Body::Exists),
    function("case", 3, 3, Body::Case),
    function("abs", 1, 1, Body::Math(f64::abs)),
    function("ceil", 1, 1, Body::Math(f64::ceil)),
    function("exp", 1, 1, Body::Math(f64::exp)),
    function("floor", 1, 1, Body::Math(f64::floor)),
    function("log", 1, 1, Body::Math(f64::ln)),
    function("log2", 1, 1, Body::Math(f64::log2)),
    function("sqrt", 1, 1, Body::Math(f64::sqrt)),
    function("contains", 2, 2, Body::General(contains)),
    function("format", 1, usize::MAX, Body::General(format)),
    function("lower", 1, 1, Body::General(|args, meter| change_case(args, meter, lowercase))),
    function("upper", 1, 1, Body::General(|args, meter| change_case(args, meter, uppercase))),
    function("matched_terms", 0, 1, Body::General(matched_terms)),
    function("split", 1, 3, Body::General(split)),
    function("startswith", 2, 2, Body::General(|args, _| Ok(starts_with(args.string(0)?, args.string(1)?).into()))),
    function("strlen", 1, 1, Body::General(|args, _| Ok(Value::Number(args.string(0)?.len() as f64)))),
    function("substr", 3, 3, Body::General(substr)),
    function("to_number", 1, 1, Body::General(|args, _| args.number(0).map(Value::Number))),
    function("to_str", 1, 1, Body::General(|args, meter| copy(&args.values[0].to_bytes(), meter))),
    function("timefmt", 1, 2, Body::General(timefmt)),
    function("parsetime", 2, 2, Body::General(parsetime)),
    function("minute", 1, 1, Body::Date(|time| time.unix - time.second)),
    function("hour", 1, 1, Body::Date(|time| time.unix - time.unix % 3600)),
    function("day", 1, 1, Body::Date(DateTime::start_of_day)),
    function("month", 1, 1, Body::Date(|time| time.start_of_day() - (time.day - 1) * time::DAY)),
    function("year", 1, 1, Body::Date(|time| time.year)),
    function("dayofweek", 1, 1, Body::Date(DateTime::weekday)),
    function("dayofmonth", 1, 1, Body::Date(|time| time.day)),
    function("dayofyear", 1, 1, Body::Date(DateTime::day_of_year)),
    function("monthofyear", 1, 1, Body::Date(|time| time.month - 1)),
    function("geodistance", 2, 4, Body::General(geodistance)),
];

impl Function {
    pub(super) fn find(name: &[u8]) -> Result<&'static Function, CmdError> {
        let found = FUNCTIONS.iter().find(|function| name.eq_ignore_ascii_case(function.name.as_bytes()));
        found.ok_or_else(|| CmdError::text(format!("Unknown function name '{}'", shown(name))))
    }

    pub(super) fn check_arity(&self, count: usize) -> Result<(), CmdError> {
        if (self.min_arguments..=self.max_arguments).contains(&count) {
            return Ok(());
        }
        Err(CmdError::text(format!("Function '{}' does not take {count} arguments", self.name)))
    }

    /// Returns true if the parser must pass the document's matched terms as an additional first argument.
    pub(super) fn reads_matched_terms(&self) -> bool {
        self.name == "matched_terms"
    }

    /// Returns true if the result can be the argument at `position` itself.
    pub(super) fn may_return_argument(&self, position: usize) -> bool {
        matches!(self.body, Body::Case) && position > 0
    }

    /// Calls the function with arguments that have passed `check_arity`.
    pub(super) fn call<'a>(&self, arguments: &'a [Node], row: &'a [Value], meter: &mut Meter) -> Evaluated<'a> {
        Ok(Cow::Owned(match self.body {
            Body::Math(body) => Value::Number(arguments[0].evaluate(row, meter)?.to_number().map_or(f64::NAN, body)),
            Body::Date(body) => {
                let seconds = arguments[0].evaluate(row, meter)?.to_number().filter(|seconds| *seconds >= 0.0);
                seconds.and_then(DateTime::from_unix).map_or(Value::Null, |time| Value::Number(body(&time) as f64))
            }
            Body::General(body) => {
                let values = arguments.iter().map(|node| node.evaluate(row, meter)).collect::<Result<_, _>>()?;
                body(&Arguments { function: self.name, values }, meter)?
            }
            Body::Exists => match &arguments[0] {
                Node::Property { slot, .. } => row.get(*slot).is_some_and(|value| !value.is_absent()).into(),
                other => (!other.evaluate(row, meter)?.is_absent()).into(),
            },
            Body::Case => {
                let branch = if arguments[0].evaluate(row, meter)?.is_true() { 1 } else { 2 };
                return arguments[branch].evaluate(row, meter);
            }
        }))
    }
}

#[derive(Debug)]
struct Arguments<'a> {
    function: &'static str,
    values: Vec<Cow<'a, Value>>,
}

impl Arguments<'_> {
    fn wrong_type(&self, index: usize, expected: &str) -> CmdError {
        CmdError::text(format!(
            "Invalid type for argument {index} in function '{}': expected {expected}",
            self.function
        ))
    }

    fn string(&self, index: usize) -> Result<&[u8], CmdError> {
        if let Value::String(bytes) = &*self.values[index] {
            Ok(bytes)
        } else {
            Err(self.wrong_type(index, "a string"))
        }
    }

    fn string_or<'a>(&'a self, index: usize, default: &'a [u8]) -> Result<&'a [u8], CmdError> {
        if index < self.values.len() { self.string(index) } else { Ok(default) }
    }

    fn number(&self, index: usize) -> Result<f64, CmdError> {
        self.values[index].to_number().ok_or_else(|| self.wrong_type(index, "a number"))
    }
}

fn copy(bytes: &[u8], meter: &mut Meter) -> Computed {
    meter.compute(size_of::<Value>() + bytes.len())?;
    Ok(Value::String(bytes.to_vec()))
}

fn change_case(args: &Arguments<'_>, meter: &mut Meter, convert: fn(&[u8]) -> Vec<u8>) -> Computed {
    let Ok(bytes) = args.string(0) else { return Ok(Value::Null) };
    meter.compute(bytes.len())?;
    Ok(Value::String(convert(bytes)))
}

/// Counts the occurrences of the second string in the first, including those that overlap.
fn contains(args: &Arguments<'_>, meter: &mut Meter) -> Computed {
    let (haystack, needle) = (args.string(0)?, args.string(1)?);
    if needle.is_empty() {
        return Ok(Value::Number(haystack.len() as f64 + 1.0));
    }
    let (finder, mut from, mut count) = (memmem::Finder::new(needle), 0, 0.0);
    while let Some(found) = finder.find(&haystack[from..]) {
        meter.work(needle.len())?;
        from += found + 1;
        count += 1.0;
    }
    Ok(Value::Number(count))
}

/// Replaces each `%s` with the next argument, and `%%` with a percent sign.
fn format(args: &Arguments<'_>, meter: &mut Meter) -> Computed {
    let (mut pattern, mut values, mut out) = (args.string(0)?, args.values[1..].iter(), Vec::new());
    meter.compute(pattern.len())?;
    while let Some(percent) = memchr::memchr(b'%', pattern) {
        out.extend_from_slice(&pattern[..percent]);
        match pattern.get(percent + 1) {
            Some(b'%') => out.push(b'%'),
            Some(b's') => {
                let value = values.next().ok_or(CmdError::Fixed("Not enough arguments for format"))?;
                let bytes = if value.is_absent() { Cow::Borrowed(&b"(null)"[..]) } else { value.to_bytes() };
                meter.compute(bytes.len())?;
                out.extend_from_slice(&bytes);
            }
            Some(_) => return Err(CmdError::Fixed("Unknown format specifier passed")),
            None => return Err(CmdError::Fixed("Bad format string!")),
        }
        pattern = &pattern[percent + 2..];
    }
    out.extend_from_slice(pattern);
    Ok(Value::String(out))
}

fn matched_terms(args: &Arguments<'_>, meter: &mut Meter) -> Computed {
    let requested = args.values.get(1).and_then(|value| value.to_number()).filter(|count| *count >= 1.0);
    let count = requested.map_or(MAX_MATCHED_TERMS, |count| MAX_MATCHED_TERMS.min(count as usize));
    let Value::Array(terms) = &*args.values[0] else { return Ok(Value::Null) };
    let terms = terms.iter().take(count).map(|term| copy(&term.to_bytes(), meter)).collect::<Result<Vec<_>, _>>()?;
    Ok(if terms.is_empty() { Value::Null } else { Value::Array(terms) })
}

/// Splits a string at any of the separators, strips the given bytes from each part, and drops the empty parts.
fn split(args: &Arguments<'_>, meter: &mut Meter) -> Computed {
    let set_of = |bytes: &[u8]| {
        let mut set = [false; 256];
        bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
        move |byte: &u8| set[usize::from(*byte)]
    };
    let (is_separator, is_stripped) = (set_of(args.string_or(1, b",")?), set_of(args.string_or(2, b" ")?));
    let parts = args.string(0)?.split(is_separator).filter_map(|part| {
        let first = part.iter().position(|byte| !is_stripped(byte))?;
        Some(&part[first..=part.iter().rposition(|byte| !is_stripped(byte))?])
    });
    let parts = parts.take(MAX_SPLIT + 1).map(|part| copy(part, meter)).collect::<Result<Vec<_>, _>>()?;
    if parts.len() > MAX_SPLIT {
        return Err(CmdError::text(format!("Function 'split' would return more than {MAX_SPLIT} elements")));
    }
    Ok(Value::Array(parts))
}

/// Returns a range of bytes. A negative offset counts from the end, and a negative count leaves out bytes at the end.
fn substr(args: &Arguments<'_>, meter: &mut Meter) -> Computed {
    let (bytes, offset, count) = (args.string(0)?, args.number(1)? as i64, args.number(2)? as i64);
    let start = if offset < 0 { offset + bytes.len() as i64 } else { offset };
    let tail = usize::try_from(start).ok().and_then(|start| bytes.get(start..)).unwrap_or_default();
    let len = if count < 0 { count + tail.len() as i64 } else { count };
    copy(&tail[..len.clamp(0, tail.len() as i64) as usize], meter)
}

fn timefmt(args: &Arguments<'_>, meter: &mut Meter) -> Computed {
    let pattern = args.string_or(1, b"%FT%TZ")?;
    let Some(time) = args.values[0].to_number().and_then(DateTime::from_unix) else { return Ok(Value::Null) };
    meter.compute(pattern.len().saturating_mul(time::MAX_EXPANSION))?;
    let mut out = Vec::new();
    time.format(pattern, &mut out);
    Ok(if out.is_empty() { Value::Null } else { Value::String(out) })
}

fn parsetime(args: &Arguments<'_>, _: &mut Meter) -> Computed {
    Ok(time::parse(args.string(0)?, args.string(1)?).map_or(Value::Null, |seconds| Value::Number(seconds as f64)))
}

/// Returns the distance in metres between two points, or NaN if one is invalid. Each point is either a string with
/// longitude and latitude, or two numbers.
fn geodistance(args: &Arguments<'_>, _: &mut Meter) -> Computed {
    let mut coordinates = Vec::new();
    for value in &args.values {
        let pair = if let Value::String(bytes) = &**value { split_point(bytes) } else { None };
        match pair {
            Some(pair) if coordinates.len() % 2 == 0 => coordinates.extend(pair),
            _ => coordinates.push(value.to_number().unwrap_or(f64::NAN)),
        }
    }
    let point = |longitude: f64, latitude: f64| {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then_some(Point { longitude, latitude })
    };
    let points = if let [a, b, c, d] = coordinates[..] { point(a, b).zip(point(c, d)) } else { None };
    Ok(Value::Number(points.map_or(f64::NAN, |(from, to)| (from.distance(to) * 100.0).round() / 100.0)))
}

fn split_point(bytes: &[u8]) -> Option<[f64; 2]> {
    let (longitude, latitude) = str::from_utf8(bytes).ok()?.trim().split_once([',', ' '])?;
    Some([longitude.parse().ok()?, latitude.trim().parse().ok()?])
}
