//! The CMS commands.
//!
//! Counterpart in C Redis: `rm_cms.c` in RedisBloom.

use std::collections::BTreeMap;

use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::sketch::{CountMinSketch, WeightedSum};
use crate::probabilistic::{
    CREATED_KEY, MAX_DEPTH, READ_KEY, READ_SPEC, WRITE_SPEC, integer, integer_in, probability, record_write,
    reply_fields, store, wrong_arity,
};

pub(super) const ALL: &[DataCommand] = &[INCRBY, INFO, INITBYDIM, INITBYPROB, MERGE, QUERY];

const ACL_FAST: Categories = Categories::CMS.or(Categories::FAST);
const CMS_READ: Spec = Spec { acl: Categories::CMS, since: "2.0.0", ..READ_SPEC };
const CMS_WRITE: Spec = Spec { acl: Categories::CMS, since: "2.0.0", ..WRITE_SPEC };
const INIT_SPEC: Spec = Spec { arity: 4, keys: CREATED_KEY, acl: ACL_FAST, ..CMS_WRITE };
const PER_ITEM: &str = "O(N*D) for N items and a sketch of depth D.";

const NO_KEY: CmdError = CmdError::Fixed("CMS: key does not exist");

const INITBYDIM: DataCommand = Command::new(
    initbydim,
    Spec {
        name: "cms.initbydim",
        summary: "Creates a Count-min sketch with a given width and depth.",
        syntax: "key width:integer depth:integer",
        undo: Undo::Create,
        ..INIT_SPEC
    },
);

fn initbydim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let width = integer_in(call.args, 2, 1..=u64::MAX, "CMS: invalid width")?;
    let depth = integer_in(call.args, 3, 1..=MAX_DEPTH, "CMS: invalid depth")?;
    create(ks, width, depth as u32, call)
}

const INITBYPROB: DataCommand = Command::new(
    initbyprob,
    Spec {
        name: "cms.initbyprob",
        summary: "Creates a Count-min sketch with a given error and probability of exceeding that error.",
        syntax: "key error:double probability:double",
        undo: Undo::Create,
        ..INIT_SPEC
    },
);

fn initbyprob(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let error = probability(call.args, 2, "CMS: invalid overestimation value")?;
    let (width, depth) = CountMinSketch::dimensions_for(error, probability(call.args, 3, "CMS: invalid prob value")?);
    create(ks, width, depth, call)
}

fn create(ks: &mut Keyspace, width: u64, depth: u32, call: &mut Call<'_>) -> CmdResult {
    if ks.write(call.arg(1), call).is_some() {
        return Err(CmdError::Fixed("CMS: key already exists"));
    }
    let sketch = CountMinSketch::new(width, depth, &mut ks.memory_budget(call))?;
    store(ks, sketch, call);
    call.reply.ok();
    Ok(())
}

const INCRBY: DataCommand = Command::new(
    incrby,
    Spec {
        name: "cms.incrby",
        arity: -4,
        complexity: PER_ITEM,
        summary: "Increases the counts of items in a Count-min sketch.",
        syntax: "key item increment [item increment ...]",
        undo: Undo::Repeat,
        ..CMS_WRITE
    },
);

fn incrby(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    if args.len() % 2 == 1 {
        return Err(wrong_arity(args));
    }
    let mut sketch = ks.write_typed::<CountMinSketch>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let parse = |at| {
        let increment = integer(args, at, "CMS: Cannot parse number")?;
        u64::try_from(increment).map_err(|_| CmdError::Fixed("CMS: Number cannot be negative"))
    };
    let increments = (3..args.len()).step_by(2).map(parse).collect::<Result<Vec<u64>, CmdError>>()?;
    call.reply.array(increments.len());
    for (item, increment) in args.from(2).step_by(2).zip(increments) {
        match sketch.increase(item, increment) {
            u32::MAX => call.reply.error(b"CMS: INCRBY overflow"),
            count => call.reply.int(count.into()),
        }
    }
    record_write(call);
    Ok(())
}

const QUERY: DataCommand = Command::new(
    query,
    Spec {
        name: "cms.query",
        arity: -3,
        complexity: PER_ITEM,
        summary: "Returns the estimated counts of items in a Count-min sketch.",
        syntax: "key item [item ...]",
        ..CMS_READ
    },
);

fn query(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let sketch = ks.read_typed::<CountMinSketch>(call.arg(1), call)?.ok_or(NO_KEY)?;
    call.reply.array(call.args.len() - 2);
    for item in call.args.from(2) {
        call.reply.int(sketch.count(item).into());
    }
    Ok(())
}

// Redis declares only the destination as a key, so it checks neither the slots nor the permissions of the sources.
const MERGE: DataCommand = Command::new(
    merge,
    Spec {
        name: "cms.merge",
        arity: -4,
        flags: WRITE.or(DENYOOM).or(MOVABLEKEYS),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE)), KeySpec::numkeys(2, READ_KEY)],
        complexity: "O(N*W*D) for N sources of width W and depth D.",
        summary: "Replaces the counts of a Count-min sketch with the weighted sum of other sketches.",
        syntax: "destination numkeys source [source ...] [WEIGHTS weight ...]",
        undo: Undo::Repeat,
        ..CMS_WRITE
    },
);

fn merge(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let destination = ks.write_typed::<CountMinSketch>(call.arg(1), call)?;
    let (width, depth) = destination.map(|sketch| (sketch.width, sketch.depth)).ok_or(NO_KEY)?;
    let sources = parse_sources(call.args)?;
    let mut sum = WeightedSum::new(width * u64::from(depth), &mut ks.memory_budget(call))?;
    for (key, weight) in sources {
        let source = ks.read_typed::<CountMinSketch>(key, call)?.ok_or(NO_KEY)?;
        if (source.width, source.depth) != (width, depth) {
            return Err(CmdError::Fixed("CMS: width/depth is not equal"));
        }
        sum.add(source, weight)?;
    }
    sum.store_in(&mut *ks.write_typed::<CountMinSketch>(call.arg(1), call)?.ok_or(NO_KEY)?)?;
    record_write(call);
    call.reply.ok();
    Ok(())
}

/// Returns each source with its weight. The weights of a repeated source are added, so that it is read only once.
fn parse_sources(args: Args<'_>) -> Result<BTreeMap<&[u8], i64>, CmdError> {
    integer(args, 2, "CMS: invalid numkeys")?;
    let count = integer_in(args, 2, 1..=u64::MAX, "CMS: Number of keys must be positive")? as usize;
    let has_weights = args.len() - 3 != count;
    if has_weights && !(args.is(3 + count, "weights") && args.len() - 4 - count == count) {
        let has_keyword = (3..args.len()).any(|at| args.is(at, "weights"));
        let message = if has_keyword { "CMS: wrong number of keys/weights" } else { "CMS: wrong number of keys" };
        return Err(CmdError::Fixed(message));
    }
    let mut sources = BTreeMap::new();
    for at in 3..3 + count {
        let weight = if has_weights { integer(args, at + count + 1, "CMS: invalid weight value")? } else { 1 };
        let sum: &mut i64 = sources.entry(args.get(at)).or_default();
        *sum = sum.checked_add(weight).ok_or(CmdError::Fixed("CMS: MERGE overflow"))?;
    }
    Ok(sources)
}

const INFO: DataCommand = Command::new(
    info,
    Spec {
        name: "cms.info",
        arity: 2,
        acl: ACL_FAST,
        summary: "Returns the width, the depth and the total count of a Count-min sketch.",
        syntax: "key",
        ..CMS_READ
    },
);

fn info(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let sketch = ks.read_typed::<CountMinSketch>(call.arg(1), call)?.ok_or(NO_KEY)?;
    call.reply.map(3);
    reply_fields(call.reply, &[("width", sketch.width), ("depth", sketch.depth.into()), ("count", sketch.total)]);
    Ok(())
}
