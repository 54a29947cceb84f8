//! The reducers of GROUPBY. Each computes one value from the rows of a group.
//!
//! Reducers skip the rows in which their property is missing, and the numeric ones skip values that are not numbers.
//! COUNT_DISTINCTISH and QUANTILE are exact.
//!
//! Invariants: every byte that an [`Accumulator`] keeps is reported to the meter.

use std::collections::HashSet;

use redstart_base::codec::{Codec, codec};
use redstart_base::float::parse_f64;
use redstart_base::num::parse_u64;
use redstart_base::rng::Rng;
use redstart_store::call::CmdError;

use super::limits::{MAX_SAMPLE, Meter};
use super::sort::SortKey;
use super::value::Value;
use crate::search::args::shown;

/// The approximate bytes of a hash table entry, in addition to its key's contents.
pub(super) const ENTRY_OVERHEAD: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) struct Reducer {
    kind: Kind,
    /// The position of the property in the input rows. COUNT has none.
    input: Option<usize>,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    StandardDeviation,
    Quantile(f64),
    ToList,
    FirstValue(Option<SortKey>),
    RandomSample(usize),
}

/// The state of one reducer for one group. Each kind of reducer uses only some of the fields.
#[derive(Debug, Default)]
pub(super) struct Accumulator {
    count: u64,
    /// The sum, the minimum, the maximum, or the mean for the standard deviation.
    number: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
    kept: Option<Box<KeptValues>>,
}
codec!(struct Accumulator { count, number, squares, kept });

#[derive(Debug, Default)]
struct KeptValues {
    values: Vec<Value>,
    /// The identities of the distinct values.
    seen: HashSet<Vec<u8>>,
}

impl Codec for KeptValues {
    fn put(&self, out: &mut Vec<u8>) {
        self.values.put(out);
        self.seen.len().put(out);
        self.seen.iter().for_each(|identity| identity.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<KeptValues> {
        Some(KeptValues { values: Vec::take(input)?, seen: Vec::take(input)?.into_iter().collect() })
    }
}

impl Reducer {
    /// Parses the name and the arguments of a reducer. `resolve` returns the position of a property.
    pub(super) fn parse(
        name: &[u8],
        args: &[&[u8]],
        resolve: &mut dyn FnMut(&[u8]) -> Result<usize, CmdError>,
    ) -> Result<Reducer, CmdError> {
        let invalid =
            |expected: &str| CmdError::text(format!("Bad arguments for {}: expected {expected}", shown(name)));
        let simple = |kind| if args.len() == 1 { Ok(kind) } else { Err(invalid("one property")) };
        let kind = match name.to_ascii_uppercase().as_slice() {
            b"COUNT" if args.is_empty() => Kind::Count,
            b"COUNT" => return Err(CmdError::Fixed("Count accepts 0 values only")),
            b"COUNT_DISTINCT" | b"COUNT_DISTINCTISH" => simple(Kind::CountDistinct)?,
            b"SUM" => simple(Kind::Sum)?,
            b"MIN" => simple(Kind::Min)?,
            b"MAX" => simple(Kind::Max)?,
            b"AVG" => simple(Kind::Average)?,
            b"STDDEV" => simple(Kind::StandardDeviation)?,
            b"TOLIST" => simple(Kind::ToList)?,
            b"QUANTILE" => {
                // The third argument is the resolution of RediSearch's estimate.
                let fraction = if let [_, fraction] | [_, fraction, _] = args { parse_f64(fraction) } else { None };
                let fraction = fraction.filter(|fraction| (0.0..=1.0).contains(fraction));
                Kind::Quantile(fraction.ok_or_else(|| invalid("a property and a quantile between 0 and 1"))?)
            }
            b"RANDOM_SAMPLE" => {
                let size = if let [_, size] = args { parse_u64(size) } else { None };
                let size = size.filter(|size| *size <= MAX_SAMPLE as u64);
                Kind::RandomSample(
                    size.ok_or_else(|| invalid(&format!("a property and a size up to {MAX_SAMPLE}")))? as usize
                )
            }
            b"FIRST_VALUE" => Kind::FirstValue(match args {
                [_] => None,
                [_, by, key, direction @ ..] if by.eq_ignore_ascii_case(b"BY") => {
                    let is_descending = match direction {
                        [] => Some(false),
                        [word] => SortKey::parse_direction(word),
                        _ => None,
                    };
                    Some(SortKey {
                        is_descending: is_descending.ok_or_else(|| invalid("ASC or DESC"))?,
                        slot: resolve(key)?,
                    })
                }
                _ => return Err(invalid("a property, optionally followed by BY and another property")),
            }),
            _ => return Err(CmdError::text(format!("No such reducer: {}", shown(name)))),
        };
        Ok(Reducer { kind, input: args.first().map(|property| resolve(property)).transpose()? })
    }

    /// Returns true if the rows must arrive in a defined order. FIRST_VALUE without BY takes any row of the group: as in
    /// RediSearch, the first in the index.
    pub(super) fn depends_on_order(&self) -> bool {
        matches!(self.kind, Kind::ToList | Kind::FirstValue(Some(_)))
    }

    /// Adds a row to a group.
    pub(super) fn add(
        &self,
        state: &mut Accumulator,
        row: &[Value],
        rng: &mut Rng,
        meter: &mut Meter,
    ) -> Result<(), CmdError> {
        let value = self.input.map_or(&Value::Missing, |slot| &row[slot]);
        meter.work(value.memory())?;
        match self.kind {
            Kind::Count => state.count += 1,
            Kind::FirstValue(key) => state.keep_first(value, key.map(|key| (key, &row[key.slot])), meter)?,
            _ if value.is_absent() => {}
            Kind::CountDistinct => state.count += u64::from(state.is_new(value, meter)?),
            Kind::ToList => {
                for element in value.elements() {
                    if state.is_new(element, meter)? {
                        state.keep(element, meter)?;
                    }
                }
            }
            Kind::RandomSample(size) => {
                // Reservoir sampling.
                state.count += 1;
                if state.count <= size as u64 {
                    state.keep(value, meter)?;
                } else if let position = rng.below(state.count) as usize
                    && position < size
                {
                    state.replace(position, value, meter)?;
                }
            }
            _ => {
                for number in value.elements().iter().filter_map(Value::to_number) {
                    self.add_number(state, number, meter)?;
                }
            }
        }
        Ok(())
    }

    fn add_number(&self, state: &mut Accumulator, number: f64, meter: &mut Meter) -> Result<(), CmdError> {
        state.count += 1;
        match self.kind {
            Kind::Min | Kind::Max if state.count == 1 => state.number = number,
            Kind::Min => state.number = state.number.min(number),
            Kind::Max => state.number = state.number.max(number),
            Kind::StandardDeviation => {
                // Welford's algorithm.
                let difference = number - state.number;
                state.number += difference / state.count as f64;
                state.squares += difference * (number - state.number);
            }
            Kind::Quantile(_) => state.keep(&Value::Number(number), meter)?,
            _ => state.number += number,
        }
        Ok(())
    }

    /// Adds the state that the same reducer has reached on other rows. The reducer must not depend on their order.
    pub(super) fn merge(
        &self,
        state: &mut Accumulator,
        other: Accumulator,
        rng: &mut Rng,
        meter: &mut Meter,
    ) -> Result<(), CmdError> {
        let KeptValues { values, seen } = other.kept.map(|kept| *kept).unwrap_or_default();
        let (own_count, other_count) = (state.count, other.count);
        state.count = own_count.saturating_add(other_count);
        match self.kind {
            Kind::FirstValue(_) if state.kept.is_none() => {
                values.iter().try_for_each(|value| state.keep(value, meter))?
            }
            _ if other_count == 0 => {}
            Kind::Min | Kind::Max if own_count == 0 => state.number = other.number,
            Kind::Min => state.number = state.number.min(other.number),
            Kind::Max => state.number = state.number.max(other.number),
            Kind::Sum | Kind::Average => state.number += other.number,
            Kind::StandardDeviation => {
                // The squares are relative to each part's mean, so the distance between the two means adds to them.
                let (difference, share) = (other.number - state.number, other_count as f64 / state.count as f64);
                state.number += difference * share;
                state.squares += other.squares + own_count as f64 * share * difference * difference;
            }
            Kind::CountDistinct => {
                meter.hold(seen.iter().map(|identity| identity.len() + ENTRY_OVERHEAD).sum())?;
                state.kept(meter)?.seen.extend(seen);
                state.count = state.kept(meter)?.seen.len() as u64;
            }
            Kind::Quantile(_) => {
                values.iter().try_for_each(|value| state.keep(value, meter))?;
                state.count = state.kept(meter)?.values.len() as u64;
            }
            Kind::RandomSample(size) => {
                meter.hold(values.iter().map(Value::memory).sum())?;
                let sample = &mut state.kept(meter)?.values;
                *sample = merge_samples([(std::mem::take(sample), own_count), (values, other_count)], size, rng);
            }
            Kind::Count | Kind::FirstValue(_) | Kind::ToList => {}
        }
        Ok(())
    }

    /// Returns the result for a group.
    pub(super) fn finish(&self, state: Accumulator) -> Value {
        let (count, mut values) = (state.count as f64, state.kept.map(|kept| kept.values).unwrap_or_default());
        Value::Number(match self.kind {
            Kind::Count | Kind::CountDistinct => count,
            Kind::Min if state.count == 0 => f64::INFINITY,
            Kind::Max if state.count == 0 => f64::NEG_INFINITY,
            Kind::Average | Kind::Quantile(_) if state.count == 0 => f64::NAN,
            Kind::Sum | Kind::Min | Kind::Max => state.number,
            Kind::Average => state.number / count,
            Kind::StandardDeviation if state.count < 2 => 0.0,
            Kind::StandardDeviation => (state.squares / (count - 1.0)).sqrt(),
            Kind::Quantile(fraction) => {
                let rank = ((fraction * count).ceil() as usize).clamp(1, values.len());
                return std::mem::take(values.select_nth_unstable_by(rank - 1, Value::sort_order).1);
            }
            Kind::ToList | Kind::RandomSample(_) => return Value::Array(values),
            Kind::FirstValue(_) => return values.into_iter().next().filter(|v| !v.is_absent()).unwrap_or(Value::Null),
        })
    }
}

/// Combines two random samples, each given with the number of values that it was drawn from. Every one of those values
/// has the same chance to be in the result.
fn merge_samples(mut samples: [(Vec<Value>, u64); 2], size: usize, rng: &mut Rng) -> Vec<Value> {
    let draw = |_| {
        let total = Some(samples[0].1.saturating_add(samples[1].1)).filter(|total| *total > 0)?;
        let (values, population) = &mut samples[usize::from(rng.below(total) >= samples[0].1)];
        *population -= 1;
        (!values.is_empty()).then(|| values.swap_remove(rng.below(values.len() as u64) as usize))
    };
    (0..size).map_while(draw).collect()
}

impl Accumulator {
    fn kept(&mut self, meter: &mut Meter) -> Result<&mut KeptValues, CmdError> {
        if self.kept.is_none() {
            meter.hold(size_of::<KeptValues>())?;
        }
        Ok(self.kept.get_or_insert_default())
    }

    /// Records a value. Returns true if it was not recorded before.
    fn is_new(&mut self, value: &Value, meter: &mut Meter) -> Result<bool, CmdError> {
        let mut identity = Vec::new();
        value.write_identity(&mut identity);
        let bytes = identity.len() + ENTRY_OVERHEAD;
        let is_new = self.kept(meter)?.seen.insert(identity);
        meter.hold(if is_new { bytes } else { 0 })?;
        Ok(is_new)
    }

    fn keep(&mut self, value: &Value, meter: &mut Meter) -> Result<(), CmdError> {
        meter.hold(value.memory())?;
        self.kept(meter)?.values.push(value.clone());
        Ok(())
    }

    fn replace(&mut self, position: usize, value: &Value, meter: &mut Meter) -> Result<(), CmdError> {
        let old = &mut self.kept(meter)?.values[position];
        meter.release(old.memory());
        meter.hold(value.memory())?;
        old.clone_from(value);
        Ok(())
    }

    /// Keeps the value of the first row, in the order of `by` if there is one, and that row's sort value after it.
    fn keep_first(&mut self, value: &Value, by: Option<(SortKey, &Value)>, meter: &mut Meter) -> Result<(), CmdError> {
        let sort_value = by.map_or(&Value::Missing, |(_, sort_value)| sort_value);
        meter.work(sort_value.memory())?;
        match &self.kept {
            None => self.keep(value, meter).and_then(|()| self.keep(sort_value, meter)),
            Some(kept) if by.is_some_and(|(key, _)| key.compare(sort_value, &kept.values[1]).is_lt()) => {
                self.replace(0, value, meter).and_then(|()| self.replace(1, sort_value, meter))
            }
            Some(_) => Ok(()),
        }
    }
}

#[cfg(test)]
crate::samples::codec_samples!(aggregate: Accumulator, KeptValues);
