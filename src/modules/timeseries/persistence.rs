//! Saves and loads a series. Encoding versions 0 to 9 can be loaded.
//!
//! Invariants: loading decodes every sample and encodes it again, so the redundant fields of the input are never
//! trusted. A series is saved in version 8, which Redis Stack 7.4 can read, unless it needs version 9 for NaN.
//!
//! Counterpart in C Redis: `rdb.c` of RedisTimeSeries.

use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::aggregator::{Accumulator, Aggregator, Buckets};
use super::chunk::{
    Chunk, Decoder, Encoding, Layout, MAX_CHUNK_SIZE, MIN_CHUNK_SIZE, UNCOMPRESSED_SAMPLE_SIZE, nearest_chunk_size,
};
use super::gorilla::State;
use super::labels::Labels;
use super::rule::Rule;
use super::samples::Samples;
use super::series::{DuplicatePolicy, Ignore, Series};
use super::{Direction, MAX_TIME, Sample};

/// The first encoding version with each feature.
mod since {
    pub(super) const OPTIONS: u16 = 1;
    pub(super) const CHUNKS: u16 = 2;
    pub(super) const DUPLICATE_POLICY: u16 = 3;
    pub(super) const AVG_OVERFLOW: u16 = 4;
    pub(super) const ALIGNMENT: u16 = 6;
    pub(super) const NO_EMPTY_FLAG: u16 = 7;
    pub(super) const IGNORE: u16 = 8;
    pub(super) const NAN: u16 = 9;
}

/// The start of the open bucket of a rule that has none.
const NO_BUCKET: u64 = u64::MAX;

impl ModuleValue for Series {
    const NAME: &'static str = "TSDB-TYPE";
    const VERSION: u16 = since::IGNORE;
    type Ref<'a> = &'a Series;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Series, LoadError> {
        if version > since::NAN {
            return Err(LoadError::unknown_version(version));
        }
        let mut series = load_header(input, version)?;
        series.labels = load_labels(input)?;
        for _ in 0..input.unsigned()? {
            series.rules.push(load_rule(input, version)?);
        }
        load_samples(input, version, &mut series)?;
        Ok(series)
    }

    fn load_warning(&self) -> Option<&'static str> {
        self.was_reordered.then_some("the samples of its time series were out of order and have been sorted")
    }

    fn version(&self) -> u16 {
        let needs_nan = |rule: &Rule| {
            matches!(rule.aggregator(), Aggregator::CountNan | Aggregator::CountAll)
                || rule.open.is_some() && rule.accumulator.count == 0
        };
        if self.samples.has_nan() || self.rules.iter().any(needs_nan) { since::NAN } else { Self::VERSION }
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        let (layout, last) = (self.samples.layout, self.samples.last().unwrap_or_default());
        out.key_name();
        save_integers(out, &[self.retention, layout.chunk_size.into(), layout.encoding as u64, last.time]);
        out.double(last.value);
        let policy = self.duplicate_policy.map_or(0, |policy| policy as u64);
        save_integers(out, &[self.samples.len(), policy, self.source.is_some().into()]);
        self.source.iter().for_each(|source| out.string(source));
        out.unsigned(self.ignore.time);
        out.double(self.ignore.value);
        out.unsigned(self.labels.iter().count() as u64);
        self.labels.iter().flat_map(|(name, value)| [name, value]).for_each(|text| out.string(text));
        out.unsigned(self.rules.len() as u64);
        let version = self.version();
        self.rules.iter().for_each(|rule| save_rule(out, rule, version));
        out.unsigned(self.samples.chunks().len().max(1) as u64);
        self.samples.chunks().iter().for_each(|chunk| save_chunk(out, chunk, layout.encoding));
        if self.samples.chunks().is_empty() {
            // Redis expects every series to have a chunk.
            let (first, words) = (Sample::default(), vec![0; MIN_CHUNK_SIZE as usize / 8]);
            save_chunk(out, &Chunk { words, bits: 0, len: 0, first, state: State::new(first) }, layout.encoding);
        }
    }

    fn memory(&self) -> usize {
        let names: usize = self.linked_keys().iter().map(|key| key.len()).sum();
        let checkpoints: usize = self.rules.iter().filter_map(|rule| rule.checkpoint.as_deref()).map(size_of_val).sum();
        self.samples.memory() + self.labels.memory() + self.rules.capacity() * size_of::<Rule>() + names + checkpoints
    }

    fn free_effort(&self) -> usize {
        1 + self.samples.chunks().len() + self.rules.len()
    }

    fn is_indexed(&self) -> bool {
        !self.labels.is_empty()
    }

    fn linked_keys(&self) -> Vec<&[u8]> {
        self.source.iter().chain(self.rules.iter().map(|rule| &rule.destination)).map(|key| &**key).collect()
    }

    fn relink(&mut self, old: &[u8], new: Option<&[u8]>) {
        if self.has_source(old) {
            self.source = new.map(Box::from);
        }
        let is_old = |rule: &Rule| *rule.destination == *old;
        match new {
            Some(new) => {
                self.rules.iter_mut().filter(|rule| is_old(rule)).for_each(|rule| rule.destination = new.into())
            }
            None => self.rules.retain(|rule| !is_old(rule)),
        }
    }
}

fn save_integers(out: &mut dyn ItemWriter, integers: &[u64]) {
    integers.iter().for_each(|integer| out.unsigned(*integer));
}

fn load_integers<const N: usize>(input: &mut dyn ItemReader) -> Result<[u64; N], LoadError> {
    let mut integers = [0; N];
    for integer in &mut integers {
        *integer = input.unsigned()?;
    }
    Ok(integers)
}

/// Returns the item of `table` whose discriminant is `code`. The discriminants start at 1.
fn by_code<T: Copy>(table: &[(&str, T)], code: u64) -> Option<T> {
    table.get(usize::try_from(code).ok()?.checked_sub(1)?).map(|(_, item)| *item)
}

fn load_header(input: &mut dyn ItemReader, version: u16) -> Result<Series, LoadError> {
    let _key_name = input.string()?;
    let [retention, size] = load_integers(input)?;
    let size = if version < since::CHUNKS { size.saturating_mul(UNCOMPRESSED_SAMPLE_SIZE) } else { size };
    let chunk_size = nearest_chunk_size(size);
    let is_uncompressed = version < since::OPTIONS || input.unsigned()? & Encoding::Uncompressed as u64 != 0;
    let encoding = if is_uncompressed { Encoding::Uncompressed } else { Encoding::Compressed };
    let mut series = Series { retention: retention.min(MAX_TIME), ..Series::new(Layout { encoding, chunk_size }) };
    if version >= since::CHUNKS {
        let _last_sample_and_len = (input.unsigned()?, input.double()?, input.unsigned()?);
        let policy = if version >= since::DUPLICATE_POLICY { input.unsigned()? } else { 0 };
        if policy != 0 {
            series.duplicate_policy = Some(by_code(&DuplicatePolicy::ALL, policy).ok_or("unknown duplicate policy")?);
        }
        if input.unsigned()? != 0 {
            series.source = Some(input.string()?.into());
        }
    }
    if version >= since::IGNORE {
        series.ignore = Ignore { time: input.unsigned()?.min(MAX_TIME), value: input.double()? };
    }
    Ok(series)
}

fn load_labels(input: &mut dyn ItemReader) -> Result<Labels, LoadError> {
    let mut labels = Vec::new();
    for _ in 0..input.unsigned()? {
        let (name, value) = (input.string()?, input.string()?);
        u32::try_from(name.len().max(value.len())).map_err(|_| "a label is too long")?;
        labels.push((name, value));
    }
    Ok(labels.iter().map(|(name, value)| (&name[..], &value[..])).collect())
}

fn save_rule(out: &mut dyn ItemWriter, rule: &Rule, version: u16) {
    use Aggregator::*;
    let (state, start) = (&rule.accumulator, rule.open.map_or(NO_BUCKET, |open| open.start));
    out.string(&rule.destination);
    save_integers(out, &[rule.buckets.duration, rule.buckets.alignment, state.aggregator as u64, start]);
    if version >= since::NAN {
        out.unsigned((state.count > 0).into());
    }
    match state.aggregator {
        Min | Max | Range if state.count == 0 => [f64::MIN, f64::MAX].into_iter().for_each(|limit| out.double(limit)),
        Min | Max | Range => [state.max, state.min].into_iter().for_each(|extreme| out.double(extreme)),
        Sum | Last => out.double(state.value),
        Count | CountNan | CountAll => out.double(state.count as f64),
        Avg => {
            out.double(state.value);
            out.double(state.count as f64);
            out.unsigned(state.holds_mean.into());
        }
        First => {
            out.double(state.value);
            out.unsigned((state.count == 0).into());
        }
        StdP | StdS | VarP | VarS => {
            out.double(state.value);
            out.double(state.squares);
            out.unsigned(state.count);
        }
        Twa => {
            let (previous, (start, end)) =
                (state.previous.unwrap_or_default(), rule.open.map_or((0, 0), |open| (open.start, open.end)));
            out.double(state.value);
            out.unsigned(previous.time);
            out.double(previous.value);
            let (has_no_previous, is_reverse) = (state.previous.is_none().into(), 0);
            save_integers(out, &[start, end, state.origin, previous.time, has_no_previous, state.count, is_reverse]);
        }
    }
}

fn load_rule(input: &mut dyn ItemReader, version: u16) -> Result<Rule, LoadError> {
    let (destination, duration) = (input.string()?, input.unsigned()?);
    let alignment = if version >= since::ALIGNMENT { input.unsigned()? } else { 0 };
    let aggregator = by_code(&Aggregator::ALL, input.unsigned()?).ok_or("unknown aggregator")?;
    let start = Some(input.unsigned()?).filter(|start| *start != NO_BUCKET);
    if !(1..=MAX_TIME).contains(&duration) || alignment > MAX_TIME || start > Some(MAX_TIME) {
        return Err("the buckets of a compaction rule are out of range".into());
    }
    let has_value = version < since::NAN || input.unsigned()? != 0;
    let state = load_accumulator(input, version, aggregator)?;
    let mut rule = Rule::new(&destination, aggregator, Buckets { duration, alignment });
    rule.open = start.map(|start| rule.buckets.at(start));
    match rule.open {
        Some(_) if has_value && state.count > 0 => rule.accumulator = state,
        Some(open) => rule.accumulator = Accumulator::start(aggregator, open.start, state.previous),
        None => {}
    }
    Ok(rule)
}

fn load_accumulator(
    input: &mut dyn ItemReader,
    version: u16,
    aggregator: Aggregator,
) -> Result<Accumulator, LoadError> {
    use Aggregator::*;
    let mut state = Accumulator { count: 1, value: input.double()?, ..Accumulator::new(aggregator) };
    match aggregator {
        Min | Max | Range => {
            (state.max, state.min) = (std::mem::take(&mut state.value), input.double()?);
            state.count = ((state.max, state.min) != (f64::MIN, f64::MAX)).into();
            if version < since::ALIGNMENT && input.string()?.iter().any(|is_empty| *is_empty != 0) {
                state.count = 0;
            }
        }
        Sum | First | Last | Count | CountNan | CountAll => {
            if aggregator.is_count() {
                state.count = state.value as u64;
            }
            let has_flag =
                version >= since::DUPLICATE_POLICY && (aggregator == First || version < since::NO_EMPTY_FLAG);
            // Redis maintains the flag only for `first`.
            if has_flag && input.unsigned()? != 0 && aggregator == First {
                state.count = 0;
            }
        }
        Avg => {
            state.count = input.double()? as u64;
            state.holds_mean = version >= since::AVG_OVERFLOW && input.unsigned()? != 0;
        }
        StdP | StdS | VarP | VarS => (state.squares, state.count) = (input.double()?, input.unsigned()?),
        Twa => {
            let previous = Sample { time: input.unsigned()?, value: input.double()? };
            let [_start, _end, origin, _last_time, has_no_previous, count, _is_reverse] = load_integers(input)?;
            (state.origin, state.count) = (origin, count);
            state.previous = (count > 0 || has_no_previous == 0).then_some(previous);
        }
    }
    Ok(state)
}

fn save_chunk(out: &mut dyn ItemWriter, chunk: &Chunk, encoding: Encoding) {
    let mut bytes: Vec<u8> = chunk.words.iter().flat_map(|word| word.to_le_bytes()).collect();
    bytes.resize(bytes.len().max(MIN_CHUNK_SIZE as usize), 0);
    let (Chunk { first, state, .. }, size, len) = (chunk, bytes.len() as u64, chunk.len.into());
    match encoding {
        Encoding::Uncompressed => save_integers(out, &[first.time, len, size]),
        Encoding::Compressed => {
            save_integers(out, &[size, len, chunk.bits.into(), first.value.to_bits(), first.time, state.last.time]);
            save_integers(out, &[state.step, state.last.value.to_bits(), state.leading.into(), state.trailing.into()]);
        }
    }
    out.string(&bytes);
}

fn load_samples(input: &mut dyn ItemReader, version: u16, series: &mut Series) -> Result<(), LoadError> {
    let layout = series.samples.layout;
    // A saved chunk stays one chunk, even if TS.ALTER has since lowered the chunk size.
    let chunk_size = if version < since::CHUNKS { layout.chunk_size } else { MAX_CHUNK_SIZE };
    let mut loader = SampleLoader::new(Layout { chunk_size, ..layout });
    for _ in 0..input.unsigned()? {
        if version < since::CHUNKS {
            loader.push(Sample { time: input.unsigned()?, value: input.double()? }, false)?;
        } else {
            load_chunk(input, &mut loader)?;
        }
    }
    loader.flush();
    loader.samples.layout = layout;
    series.was_reordered = !loader.late.is_empty();
    series.samples = if series.was_reordered { loader.merge_late()? } else { loader.samples };
    series.samples.shrink_last_chunk();
    Ok(())
}

fn load_chunk(input: &mut dyn ItemReader, loader: &mut SampleLoader) -> Result<(), LoadError> {
    let encoding = loader.samples.layout.encoding;
    let (first, len) = match encoding {
        Encoding::Uncompressed => load_integers(input).map(|[_time, len, _size]| (Sample::default(), len))?,
        Encoding::Compressed => {
            let [_size, len, _bits, value, time, _final_state @ ..] = load_integers::<10>(input)?;
            (Sample { time, value: f64::from_bits(value) }, len)
        }
    };
    let words: Vec<u64> = input.string()?.as_chunks().0.iter().map(|bytes| u64::from_le_bytes(*bytes)).collect();
    let mut decoder = Decoder::new(encoding, first, len, &words);
    (0..len).try_for_each(|index| loader.push(decoder.next().ok_or("a chunk is truncated or invalid")?, index == 0))
}

/// Puts loaded samples in order. Of several with the same timestamp, which Redis can store, it keeps the last.
struct SampleLoader {
    samples: Samples,
    /// The newest sample, and whether it starts a chunk.
    pending: Option<(Sample, bool)>,
    /// The samples that came after a newer one. Redis writes them to the destination of a rule after a backfill.
    late: Vec<Sample>,
}

impl SampleLoader {
    fn new(layout: Layout) -> SampleLoader {
        SampleLoader { samples: Samples::new(layout), pending: None, late: Vec::new() }
    }

    /// Returns all samples, including the late ones, in new chunks.
    fn merge_late(mut self) -> Result<Samples, LoadError> {
        self.late.sort_by_key(|sample| sample.time);
        let (mut merged, mut late) = (SampleLoader::new(self.samples.layout), self.late.into_iter().peekable());
        for sample in self.samples.scan(0, MAX_TIME, Direction::Forward) {
            while let Some(older) = late.next_if(|late| late.time < sample.time) {
                merged.push(older, false)?;
            }
            merged.push(sample, false)?;
        }
        merged.flush();
        Ok(merged.samples)
    }

    fn push(&mut self, sample: Sample, starts_chunk: bool) -> Result<(), LoadError> {
        match &mut self.pending {
            _ if sample.time > MAX_TIME => return Err("a timestamp is out of range".into()),
            Some((newest, _)) if sample.time < newest.time => self.late.push(sample),
            Some((newest, _)) if sample.time == newest.time => *newest = sample,
            _ => {
                self.flush();
                self.pending = Some((sample, starts_chunk));
            }
        }
        Ok(())
    }

    fn flush(&mut self) {
        if let Some((sample, starts_chunk)) = self.pending.take()
            && (starts_chunk || !self.samples.push_to_last_chunk(sample))
        {
            self.samples.push_to_new_chunk(sample);
        }
    }
}
