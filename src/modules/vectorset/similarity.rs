//! VADD and VSIM, the commands that take a vector.
//!
//! Counterpart in C Redis: `VADD_RedisCommand`, `VSIM_RedisCommand`, `parseVector`.

use std::ops::RangeInclusive;

use redstart_base::float::parse_f64;
use redstart_base::resp::{Proto, ReplyBuf};
use redstart_store::call::{Args, Call, CmdError, CmdResult, Event};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Expire, Keyspace, NewValue};

use super::commands::{READ_SPEC, WRITE_SPEC, reply_optional, reply_score, wrong_arity};
use super::filter::Filter;
use super::quantization::{Projection, Quantization, floats};
use super::set::{DEFAULT_M, MIN_M, VectorSet};
use crate::vector::{Hit, HnswParams, Limits, MAX_DIMENSION};

const INVALID_VECTOR: CmdError = CmdError::Fixed("ERR invalid vector specification");
const EF_RANGE: RangeInclusive<usize> = 1..=1_000_000;
const POSITIVE: RangeInclusive<usize> = 1..=usize::MAX;
const DEFAULT_COUNT: usize = 10;
const DEFAULT_SEARCH_EF: usize = 100;
/// The default of FILTER-EF, as a multiple of COUNT.
const FILTER_EF_PER_RESULT: usize = 100;

fn integer_in(args: Args<'_>, index: usize, range: RangeInclusive<usize>) -> Option<usize> {
    let value = redstart_base::num::parse_i64(args.opt(index)?)?;
    usize::try_from(value).ok().filter(|value| range.contains(value))
}

/// Parses `FP32 blob` or `VALUES count value ...` at `start`. Returns the vector and the index of the next argument.
fn parse_vector(args: Args<'_>, start: usize) -> Option<(Vec<f32>, usize)> {
    if args.is(start, "fp32") {
        let blob =
            args.opt(start + 1).filter(|blob| blob.len() % 4 == 0 && (4..=4 * MAX_DIMENSION).contains(&blob.len()))?;
        return Some((floats(blob).collect(), start + 2));
    }
    let count = integer_in(args, start + 1, 1..=MAX_DIMENSION).filter(|_| args.is(start, "values"))?;
    let values: Option<Vec<f32>> = args.from(start + 2).take(count).map(|text| Some(parse_f64(text)? as f32)).collect();
    Some((values.filter(|values| values.len() == count)?, start + 2 + count))
}

fn dimension_mismatch(given: usize, set: &VectorSet) -> CmdError {
    CmdError::text(format!("ERR Vector dimension mismatch - got {given} but set has {}", set.dimension()))
}

fn project(projection: &Projection, values: &[f32]) -> Result<Vec<f32>, CmdError> {
    let (given, expected) = (values.len(), projection.input_dimension());
    if given != expected {
        let text =
            format!("ERR Input dimension mismatch for projection - got {given} but projection expects {expected}");
        return Err(CmdError::text(text));
    }
    Ok(projection.apply(values))
}

pub(super) const VADD: DataCommand = Command::new(
    vadd,
    Spec {
        name: "vadd",
        arity: -5,
        flags: WRITE.or(DENYOOM),
        complexity: "O(log(N)) for a set of N elements.",
        summary: "Adds an element to a vector set, or updates its vector.",
        syntax: "key [REDUCE dim:integer] <FP32 vector|VALUES num:integer value [value ...]>:format element [CAS] \
                 [<NOQUANT|BIN|Q8>:quant-type] [EF build-exploration-factor:integer] [SETATTR attributes] \
                 [M numlinks:integer]",
        undo: Undo::Repeat,
        ..WRITE_SPEC
    },
);

struct AddArgs<'a> {
    reduce: Option<usize>,
    values: Vec<f32>,
    name: &'a [u8],
    quantization: Quantization,
    m: usize,
    ef: Option<usize>,
    attributes: Option<&'a [u8]>,
}

impl<'a> AddArgs<'a> {
    fn parse(args: Args<'a>) -> Result<AddArgs<'a>, CmdError> {
        let has_reduce = args.is(2, "reduce");
        let (values, mut index) = parse_vector(args, if has_reduce { 4 } else { 2 }).ok_or(INVALID_VECTOR)?;
        let reduce = has_reduce.then(|| integer_in(args, 3, 1..=values.len()).ok_or(INVALID_VECTOR)).transpose()?;
        let name = args.opt(index).ok_or_else(|| wrong_arity("VADD"))?;
        let mut parsed =
            AddArgs { reduce, values, name, quantization: Quantization::Q8, m: DEFAULT_M, ef: None, attributes: None };
        index += 1;
        while index < args.len() {
            let takes_value = |option| args.is(index, option) && index + 1 < args.len();
            if takes_value("ef") {
                index += 1;
                parsed.ef = Some(integer_in(args, index, EF_RANGE).ok_or(CmdError::Fixed("ERR invalid EF"))?);
            } else if takes_value("m") {
                index += 1;
                parsed.m =
                    integer_in(args, index, MIN_M..=HnswParams::MAX_M).ok_or(CmdError::Fixed("ERR invalid M"))?;
            } else if takes_value("setattr") {
                index += 1;
                parsed.attributes = args.opt(index);
            } else if args.is(index, "noquant") {
                parsed.quantization = Quantization::None;
            } else if args.is(index, "bin") {
                parsed.quantization = Quantization::Binary;
            } else if args.is(index, "q8") {
                parsed.quantization = Quantization::Q8;
            } else if !args.is(index, "cas") {
                return Err(CmdError::Fixed("ERR invalid option after element"));
            }
            index += 1;
        }
        Ok(parsed)
    }

    /// Adds the element if the arguments agree with the set. Returns true if the element is new.
    fn add_to(self, set: &mut VectorSet) -> Result<bool, CmdError> {
        if self.quantization != set.quantization {
            return Err(CmdError::Fixed("ERR asked quantization mismatch with existing vector set"));
        }
        if self.m != set.m() {
            return Err(CmdError::Fixed("ERR asked M value mismatch with existing vector set"));
        }
        if set.len() == u32::MAX as usize - 1 || u32::try_from(self.name.len()).is_err() {
            return Err(CmdError::Fixed("ERR the vector set is full, or the element's name is too long"));
        }
        let values = match (&set.projection, self.reduce) {
            (Some(projection), Some(reduce)) if reduce == set.dimension() => project(projection, &self.values)?,
            (None, None) if self.values.len() == set.dimension() => self.values,
            (None, Some(_)) if self.values.len() == set.dimension() => {
                return Err(CmdError::Fixed("ERR cannot add projection to existing set without projection"));
            }
            _ => return Err(dimension_mismatch(self.values.len(), set)),
        };
        Ok(set.add(self.name, &values, self.attributes, self.ef))
    }
}

fn vadd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, args) = (call.arg(1), AddArgs::parse(call.args)?);
    let is_new = if ks.exists_for_write::<VectorSet>(key, call)? {
        args.add_to(&mut *ks.write_typed::<VectorSet>(key, call)?.ok_or(CmdError::NoSuchKey)?)?
    } else {
        let mut budget = ks.memory_budget(call);
        let space = args.quantization.space(args.reduce.unwrap_or(args.values.len())).ok_or(INVALID_VECTOR)?;
        let projection = args.reduce.map(|output| Projection::new(args.values.len(), output, &mut budget));
        let mut set = VectorSet::new(space, args.quantization, args.m, projection.transpose()?);
        args.add_to(&mut set)?;
        ks.set(key, NewValue::of(set), Expire::Keep, call);
        true
    };
    call.reply.boolean(is_new);
    call.modified(key, Event::NONE, 1);
    Ok(())
}

pub(super) const VSIM: DataCommand = Command::new(
    vsim,
    Spec {
        name: "vsim",
        arity: -4,
        complexity: "O(log(N)) for a set of N elements, or O(N) with TRUTH.",
        summary: "Returns the elements of a vector set that are most similar to a vector or an element.",
        syntax: "key <ELE element|FP32 vector|VALUES num:integer value [value ...]>:format [WITHSCORES] \
                 [WITHATTRIBS] [COUNT count] [EPSILON max-distance:double] [EF search-exploration-factor:integer] \
                 [FILTER expression] [FILTER-EF max-filtering-effort:integer] [TRUTH] [NOTHREAD]",
        ..READ_SPEC
    },
);

#[derive(Default)]
struct SimilarArgs<'a> {
    with_scores: bool,
    with_attributes: bool,
    is_exact: bool,
    count: Option<usize>,
    epsilon: Option<f64>,
    ef: Option<usize>,
    filter: Option<Filter<'a>>,
    filter_ef: Option<usize>,
}

impl<'a> SimilarArgs<'a> {
    fn parse(args: Args<'a>, mut index: usize) -> Result<SimilarArgs<'a>, CmdError> {
        let mut parsed = SimilarArgs::default();
        while index < args.len() {
            let takes_value = |option| args.is(index, option) && index + 1 < args.len();
            let integer = |range, error| integer_in(args, index + 1, range).map(Some).ok_or(CmdError::Fixed(error));
            if takes_value("count") {
                parsed.count = integer(POSITIVE, "ERR invalid COUNT")?;
            } else if takes_value("ef") {
                parsed.ef = integer(EF_RANGE, "ERR invalid EF")?;
            } else if takes_value("filter-ef") {
                parsed.filter_ef = integer(POSITIVE, "ERR invalid FILTER-EF")?;
            } else if takes_value("filter") {
                parsed.filter = Some(Filter::parse(args.get(index + 1))?);
            } else if takes_value("epsilon") {
                let epsilon = parse_f64(args.get(index + 1)).filter(|epsilon| *epsilon > 0.0);
                parsed.epsilon = Some(epsilon.ok_or(CmdError::Fixed("ERR invalid EPSILON"))?);
            } else {
                if args.is(index, "withscores") {
                    parsed.with_scores = true;
                } else if args.is(index, "withattribs") {
                    parsed.with_attributes = true;
                } else if args.is(index, "truth") {
                    parsed.is_exact = true;
                } else if !args.is(index, "nothread") {
                    return Err(CmdError::Fixed("ERR syntax error in VSIM command"));
                }
                index += 1;
                continue;
            }
            index += 2;
        }
        Ok(parsed)
    }

    fn search(&self, set: &VectorSet, values: &[f32]) -> Vec<Hit> {
        let query = set.quantization.encode(set.graph.space(), values).0;
        let count = self.count.unwrap_or(DEFAULT_COUNT).min(set.len());
        let mut accepts = self.filter.as_ref().map(|filter| {
            |slot| set.members.get(slot).attributes().is_some_and(|attributes| filter.matches(attributes))
        });
        let mut limits = Limits::NONE;
        if let Some(accepts) = &mut accepts {
            // The node at which the search begins counts as one unit of FILTER-EF.
            limits.max_expansions = self.filter_ef.unwrap_or(count * FILTER_EF_PER_RESULT) - 1;
            limits.filter = Some(accepts);
        }
        let mut hits;
        if self.is_exact {
            hits = set.graph.scan(&query, count, f64::INFINITY, limits).hits;
        } else {
            hits = set.graph.nearest(&query, count + 1, self.ef.unwrap_or(DEFAULT_SEARCH_EF), limits).hits;
            // Among equal distances Redis lists last the node that it visited first, which is the entry point.
            let entry = set.graph.links().entry().map(|(_, slot)| slot);
            hits.sort_by(|a, b| {
                a.distance.total_cmp(&b.distance).then(entry.eq(&Some(a.id)).cmp(&entry.eq(&Some(b.id))))
            });
            hits.truncate(count);
        }
        hits.retain(|hit| self.epsilon.is_none_or(|epsilon| hit.distance.min(2.0) / 2.0 <= epsilon));
        hits
    }

    fn reply(&self, set: &VectorSet, hits: &[Hit], reply: &mut ReplyBuf) {
        let extras = usize::from(self.with_scores) + usize::from(self.with_attributes);
        let is_map = extras > 0 && reply.proto != Proto::Resp2;
        if is_map {
            reply.map(hits.len());
        } else {
            reply.array(hits.len() * (1 + extras));
        }
        for hit in hits {
            let member = set.members.get(hit.id);
            reply.bulk(member.name());
            if is_map && extras == 2 {
                reply.array(2);
            }
            if self.with_scores {
                reply_score(reply, hit.distance);
            }
            if self.with_attributes {
                reply_optional(reply, member.attributes());
            }
        }
    }
}

fn vsim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let Some(set) = ks.read_typed::<VectorSet>(call.arg(1), call)? else {
        call.reply.array(0);
        return Ok(());
    };
    let (mut values, options) = if call.args.is(2, "ele") {
        (set.values(set.members.find(call.arg(3)).ok_or(CmdError::Fixed("ERR element not found in set"))?), 4)
    } else {
        parse_vector(call.args, 2).ok_or(INVALID_VECTOR)?
    };
    // A query may have the dimension from before or after the projection. If those are equal, it counts as before.
    let is_input = set.projection.as_ref().is_some_and(|projection| projection.input_dimension() == values.len());
    if values.len() != set.dimension() || (is_input && !call.args.is(2, "ele")) {
        values = project(set.projection.as_ref().ok_or_else(|| dimension_mismatch(values.len(), set))?, &values)?;
    }
    let args = SimilarArgs::parse(call.args, options)?;
    args.reply(set, &args.search(set, &values), call.reply);
    Ok(())
}
