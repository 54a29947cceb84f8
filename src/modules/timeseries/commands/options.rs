//! Parses the options of the TS.* commands.
//!
//! As in Redis, an option is found by its keyword anywhere among the options, and unknown words are ignored. Clients
//! rely on this: redis-py sends IGNORE and ON_DUPLICATE after the labels.
//!
//! Counterpart in C Redis: `query_language.c`.

use redstart_base::float;
use redstart_store::call::{Args, Caller, CmdError};

use crate::timeseries::aggregator::{Aggregator, Buckets};
use crate::timeseries::chunk::{Encoding, nearest_chunk_size};
use crate::timeseries::labels::Labels;
use crate::timeseries::query::{Aggregation, Query};
use crate::timeseries::series::{DuplicatePolicy, Ignore, Series};
use crate::timeseries::settings::{parse_chunk_size, parse_distance, parse_time};
use crate::timeseries::{Direction, MAX_TIME, find_by_name};

/// The most aggregators in one query.
const MAX_AGGREGATORS: usize = 16;

/// The arguments of a command from the position `start` on.
#[derive(Clone, Copy)]
pub(super) struct Options<'a> {
    pub args: Args<'a>,
    pub start: usize,
}

impl<'a> Options<'a> {
    /// Returns the position of `keyword`. A word after AGGREGATION or REDUCE, such as `count`, is not a keyword.
    pub(super) fn find(self, keyword: &str) -> Option<usize> {
        let is_aggregator =
            |at| at > self.start && (self.args.is(at - 1, "AGGREGATION") || self.args.is(at - 1, "REDUCE"));
        (self.start..self.args.len()).find(|at| self.args.is(*at, keyword) && !is_aggregator(*at))
    }

    pub(super) fn has(self, keyword: &str) -> bool {
        self.find(keyword).is_some()
    }

    /// Parses the argument at position `at`. Fails with `message` if it is missing or invalid.
    pub(super) fn parse_at<T>(
        self,
        at: usize,
        parse: impl FnOnce(&'a [u8]) -> Option<T>,
        message: &'static str,
    ) -> Result<T, CmdError> {
        self.args.opt(at).and_then(parse).ok_or(CmdError::Fixed(message))
    }

    /// Parses the argument after `keyword`, if the keyword is present.
    pub(super) fn value<T>(
        self,
        keyword: &str,
        parse: impl FnOnce(&'a [u8]) -> Option<T>,
        message: &'static str,
    ) -> Result<Option<T>, CmdError> {
        self.find(keyword).map(|at| self.parse_at(at + 1, parse, message)).transpose()
    }

    pub(super) fn policy(self, keyword: &str) -> Result<Option<DuplicatePolicy>, CmdError> {
        self.value(keyword, |name| find_by_name(&DuplicatePolicy::ALL, name), "ERR TSDB: Unknown DUPLICATE_POLICY")
    }

    pub(super) fn encoding(self) -> Result<Option<Encoding>, CmdError> {
        let parse = |name| find_by_name(&Encoding::ALL, name);
        // Older clients send the name without ENCODING.
        let bare = || Encoding::ALL.into_iter().find(|(name, _)| self.has(name)).map(|(_, encoding)| encoding);
        Ok(self.value("ENCODING", parse, "ERR TSDB: unknown ENCODING parameter")?.or_else(bare))
    }

    /// Sets the options that TS.ALTER can change. Changes nothing if one of them is invalid.
    pub(super) fn configure(self, series: &mut Series, caller: &Caller) -> Result<(), CmdError> {
        const BAD_SIZE: &str = "ERR TSDB: CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]";
        let labels = self.labels()?;
        let retention = self.value("RETENTION", parse_time, "ERR TSDB: Couldn't parse RETENTION")?;
        let parse_size =
            |text| if caller.must_obey() { parse_time(text).map(nearest_chunk_size) } else { parse_chunk_size(text) };
        let chunk_size = self.value("CHUNK_SIZE", parse_size, BAD_SIZE)?;
        let (policy, ignore) = (self.policy("DUPLICATE_POLICY")?, self.ignore()?);
        series.retention = retention.unwrap_or(series.retention);
        series.samples.layout.chunk_size = chunk_size.unwrap_or(series.samples.layout.chunk_size);
        series.duplicate_policy = policy.or(series.duplicate_policy);
        series.ignore = ignore.unwrap_or(series.ignore);
        if let Some(labels) = labels {
            series.labels = labels;
        }
        Ok(())
    }

    fn ignore(self) -> Result<Option<Ignore>, CmdError> {
        const INVALID: &str = "ERR TSDB: Couldn't parse IGNORE";
        let Some(at) = self.find("IGNORE") else { return Ok(None) };
        let time = self.parse_at(at + 1, parse_time, INVALID)?;
        Ok(Some(Ignore { time, value: self.parse_at(at + 2, parse_distance, INVALID)? }))
    }

    fn labels(self) -> Result<Option<Labels>, CmdError> {
        let Some(at) = self.find("LABELS") else { return Ok(None) };
        let labels = self.args.from(at + 1).step_by(2).zip(self.args.from(at + 1).skip(1).step_by(2));
        // A filter could not name a value that contains its syntax.
        let is_valid_value = |value: &[u8]| !value.is_empty() && !value.iter().any(|byte| b"(),".contains(byte));
        if !labels.clone().all(|(name, value)| !name.is_empty() && is_valid_value(value)) {
            return Err(CmdError::Fixed("ERR TSDB: Couldn't parse LABELS"));
        }
        Ok(Some(labels.collect()))
    }

    /// Parses the two arguments before the options as a range of time.
    pub(super) fn range(self) -> Result<(u64, u64), CmdError> {
        let from = |text| if text == b"-" { Some(0) } else { parse_time(text) };
        let to = |text| if text == b"+" { Some(MAX_TIME) } else { parse_time(text) };
        let from = self.parse_at(self.start - 2, from, "ERR TSDB: wrong fromTimestamp")?;
        Ok((from, self.parse_at(self.start - 1, to, "ERR TSDB: wrong toTimestamp")?))
    }

    pub(super) fn query(self, direction: Direction) -> Result<Query, CmdError> {
        let (from, to) = self.range()?;
        let count =
            self.value("COUNT", |text| parse_time(text).filter(|count| *count > 0), "ERR TSDB: Invalid COUNT value")?;
        let aggregation = self.aggregation(from, to)?;
        let (values, times) = (self.value_filter()?, self.time_filter()?);
        Ok(Query { from, to, direction, times, values, count: count.unwrap_or(u64::MAX), aggregation })
    }

    fn value_filter(self) -> Result<Option<(f64, f64)>, CmdError> {
        let Some(at) = self.find("FILTER_BY_VALUE") else { return Ok(None) };
        self.parse_at(at + 2, Some, "ERR TSDB: FILTER_BY_VALUE one or more arguments are missing")?;
        let min = self.parse_at(at + 1, float::parse_f64, "ERR TSDB: Couldn't parse MIN")?;
        Ok(Some((min, self.parse_at(at + 2, float::parse_f64, "ERR TSDB: Couldn't parse MAX")?)))
    }

    fn time_filter(self) -> Result<Option<Vec<u64>>, CmdError> {
        let Some(at) = self.find("FILTER_BY_TS") else { return Ok(None) };
        self.parse_at(at + 1, Some, "ERR TSDB: FILTER_BY_TS one or more arguments are missing")?;
        let mut times: Vec<u64> = self.args.from(at + 1).map_while(parse_time).collect();
        times.sort_unstable();
        Ok((!times.is_empty()).then_some(times))
    }

    /// Parses the aggregators and the bucket duration that follow the keyword AGGREGATION at position `at`.
    pub(super) fn aggregators(self, at: usize) -> Result<(Vec<Aggregator>, u64), CmdError> {
        let duration = self.parse_at(at + 2, redstart_base::num::parse_i64, "ERR TSDB: Couldn't parse AGGREGATION")?;
        let parse =
            |list: &[u8]| list.split(|byte| *byte == b',').map(|name| find_by_name(&Aggregator::ALL, name)).collect();
        let aggregators: Vec<Aggregator> = self.parse_at(at + 1, parse, "ERR TSDB: Unknown aggregation type")?;
        if aggregators.len() > MAX_AGGREGATORS {
            return Err(CmdError::Fixed("ERR TSDB: Too many aggregation types"));
        }
        if duration <= 0 {
            return Err(CmdError::Fixed("ERR TSDB: bucketDuration must be greater than zero"));
        }
        Ok((aggregators, duration as u64))
    }

    fn aggregation(self, from: u64, to: u64) -> Result<Option<Aggregation>, CmdError> {
        let alignment = self.alignment(from, to)?;
        let Some(at) = self.find("AGGREGATION") else {
            let error = CmdError::Fixed("ERR TSDB: ALIGN parameter can only be used with AGGREGATION");
            return if alignment.is_some() { Err(error) } else { Ok(None) };
        };
        let (aggregators, duration) = self.aggregators(at)?;
        let half = duration / 2;
        let offsets = [
            ("-", 0),
            ("start", 0),
            ("low", 0),
            ("~", half),
            ("mid", half),
            ("+", duration),
            ("end", duration),
            ("high", duration),
        ];
        let parse = |name| find_by_name(&offsets, name);
        let offset = self.value("BUCKETTIMESTAMP", parse, "ERR TSDB: unknown BUCKETTIMESTAMP parameter")?.unwrap_or(0);
        let buckets = Buckets { duration, alignment: alignment.unwrap_or(0) };
        Ok(Some(Aggregation { aggregators, buckets, offset, reports_empty: self.has("EMPTY") }))
    }

    fn alignment(self, from: u64, to: u64) -> Result<Option<u64>, CmdError> {
        let Some(at) = self.find("ALIGN") else { return Ok(None) };
        let is = |word, symbol| self.args.is(at + 1, word) || self.args.is(at + 1, symbol);
        if is("start", "-") && self.args.is(self.start - 2, "-") {
            return Err(CmdError::Fixed("ERR TSDB: start alignment can only be used with explicit start timestamp"));
        }
        if is("end", "+") && self.args.is(self.start - 1, "+") {
            return Err(CmdError::Fixed("ERR TSDB: end alignment can only be used with explicit end timestamp"));
        }
        let named = [("start", from), ("-", from), ("end", to), ("+", to)];
        let parse = |text| find_by_name(&named, text).or_else(|| parse_time(text));
        self.parse_at(at + 1, parse, "ERR TSDB: unknown ALIGN parameter").map(Some)
    }
}
