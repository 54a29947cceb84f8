//! The TDIGEST commands.
//!
//! Invariants: a command parses all of its arguments before it changes a digest or writes a reply.
//!
//! Counterpart in C Redis: `rm_tdigest.c` in RedisBloom.

use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::digest::{Centroid, MAX_COMPRESSION, TDigest};
use crate::probabilistic::{
    CREATED_KEY, READ_KEY, READ_SPEC, UPDATE_KEY, UPDATED_KEY, WRITE_SPEC, double, integer, integer_in, record_write,
    reply_fields, store, wrong_arity,
};

pub(super) const ALL: &[DataCommand] =
    &[ADD, BYRANK, BYREVRANK, CDF, CREATE, INFO, MAX, MERGE, MIN, QUANTILE, RANK, RESET, REVRANK, TRIMMED_MEAN];

const ACL_FAST: Categories = Categories::TDIGEST.or(Categories::FAST);
const TDIGEST_READ: Spec = Spec { arity: 2, acl: ACL_FAST, since: "2.4.0", syntax: "key", ..READ_SPEC };
const TDIGEST_WRITE: Spec = Spec { acl: Categories::TDIGEST, since: "2.4.0", keys: UPDATED_KEY, ..WRITE_SPEC };
const QUERY_SPEC: Spec = Spec {
    arity: -3,
    complexity: "O(N*log(C)) for N arguments and compression C, plus O(C*log(C)) after a write.",
    syntax: "key value:double ...",
    ..TDIGEST_READ
};

const DEFAULT_COMPRESSION: u64 = 100;
/// The most centroids that the sources of one TDIGEST.MERGE may have in total, which limits its duration.
const MAX_MERGED_CENTROIDS: usize = 1 << 24;

const NO_KEY: CmdError = CmdError::Fixed("ERR T-Digest: key does not exist");
const WRONG_KEYWORD: CmdError = CmdError::Fixed("ERR T-Digest: wrong keyword");

fn read<'k>(ks: &'k mut Keyspace, key: &[u8], call: &mut Call<'_>) -> Result<&'k TDigest, CmdError> {
    ks.read_typed::<TDigest>(key, call)?.ok_or(NO_KEY)
}

fn parse_compression(args: Args<'_>, at: usize) -> Result<u64, CmdError> {
    integer(args, at, "ERR T-Digest: error parsing compression parameter")?;
    integer_in(args, at, 1..=u64::MAX, "ERR T-Digest: compression parameter needs to be a positive integer")?;
    integer_in(args, at, 1..=MAX_COMPRESSION, "ERR T-Digest: allocation failed")
}

/// Parses the arguments after the key as numbers.
fn parse_values(args: Args<'_>, message: &'static str) -> Result<Vec<f64>, CmdError> {
    (2..args.len()).map(|at| double(args, at, message)).collect()
}

/// Returns an empty digest, after checking that there is memory for its full capacity.
fn new_digest(ks: &Keyspace, compression: u64, call: &Call<'_>) -> Result<TDigest, CmdError> {
    let digest = TDigest::new(compression);
    ks.memory_budget(call).claim((digest.capacity() * size_of::<Centroid>()) as u64)?;
    Ok(digest)
}

const CREATE: DataCommand = Command::new(
    create,
    Spec {
        name: "tdigest.create",
        arity: -2,
        keys: CREATED_KEY,
        acl: ACL_FAST,
        summary: "Creates an empty t-digest.",
        syntax: "key [COMPRESSION compression:integer]",
        undo: Undo::Create,
        ..TDIGEST_WRITE
    },
);

fn create(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let compression = match call.args.len() {
        2 => DEFAULT_COMPRESSION,
        4 if call.args.is(2, "compression") => parse_compression(call.args, 3)?,
        4 => return Err(WRONG_KEYWORD),
        _ => return Err(wrong_arity(call.args)),
    };
    if ks.exists_for_write::<TDigest>(call.arg(1), call)? {
        return Err(CmdError::Fixed("ERR T-Digest: key already exists"));
    }
    store(ks, new_digest(ks, compression, call)?, call);
    call.reply.ok();
    Ok(())
}

const RESET: DataCommand = Command::new(
    reset,
    Spec {
        name: "tdigest.reset",
        arity: 2,
        acl: ACL_FAST,
        summary: "Removes all values from a t-digest.",
        syntax: "key",
        undo: Undo::Repeat,
        ..TDIGEST_WRITE
    },
);

fn reset(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut digest = ks.write_typed::<TDigest>(call.arg(1), call)?.ok_or(NO_KEY)?;
    *digest = TDigest::new(digest.compression);
    record_write(call);
    call.reply.ok();
    Ok(())
}

const ADD: DataCommand = Command::new(
    add,
    Spec {
        name: "tdigest.add",
        arity: -3,
        complexity: "O(N*log(C)) amortized, for N values and compression C.",
        summary: "Adds values to a t-digest.",
        syntax: "key value:double ...",
        undo: Undo::Repeat,
        ..TDIGEST_WRITE
    },
);

fn add(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut digest = ks.write_typed::<TDigest>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let values = parse_values(call.args, "ERR T-Digest: error parsing val parameter")?;
    if !values.iter().all(|value| value.is_finite()) {
        return Err(CmdError::Fixed("ERR T-Digest: val parameter needs to be a finite number"));
    }
    digest.add(&values)?;
    record_write(call);
    call.reply.ok();
    Ok(())
}

const MERGE: DataCommand = Command::new(
    merge,
    Spec {
        name: "tdigest.merge",
        arity: -4,
        flags: WRITE.or(DENYOOM).or(MOVABLEKEYS),
        keys: &[KeySpec::one(1, UPDATE_KEY), KeySpec::numkeys(2, READ_KEY)],
        complexity: "O(N*C*log(C)) for N sources and compression C.",
        summary: "Adds the values of t-digests to another t-digest. Creates the destination if it does not exist.",
        syntax: "destination numkeys source [source ...] [COMPRESSION compression:integer] [OVERRIDE]",
        undo: Undo::Repeat,
        ..TDIGEST_WRITE
    },
);

struct MergeArgs<'a> {
    sources: Vec<&'a [u8]>,
    compression: Option<u64>,
    /// True if the values of the destination are discarded.
    is_override: bool,
}

fn parse_merge<'a>(call: &Call<'a>) -> Result<MergeArgs<'a>, CmdError> {
    let args = call.args;
    integer(args, 2, "ERR T-Digest: error parsing numkeys")?;
    let count = integer_in(args, 2, 1..=u64::MAX, "ERR T-Digest: numkeys needs to be a positive integer")? as usize;
    if count > args.len() - 3 {
        return Err(wrong_arity(args));
    }
    let mut merge = MergeArgs { sources: args.from(3).take(count).collect(), compression: None, is_override: false };
    let mut at = 3 + count;
    while at < args.len() {
        if args.is(at, "override") {
            merge.is_override = true;
        } else if !args.is(at, "compression") {
            // RedisBloom ignores unknown words next to a known option.
            if !call.caller.must_obey() {
                return Err(WRONG_KEYWORD);
            }
        } else if at + 1 == args.len() {
            return Err(wrong_arity(args));
        } else {
            at += 1;
            merge.compression = Some(parse_compression(args, at)?);
        }
        at += 1;
    }
    Ok(merge)
}

fn merge(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let MergeArgs { mut sources, mut compression, is_override } = parse_merge(call)?;
    let destination = call.arg(1);
    if ks.exists_for_write::<TDigest>(destination, call)? && !is_override {
        compression = compression.or(Some(read(ks, destination, call)?.compression));
        sources.insert(0, destination);
    }
    let (mut highest_compression, mut centroids) = (0, 0);
    for key in &sources {
        let source = read(ks, key, call)?;
        highest_compression = highest_compression.max(source.compression);
        centroids += source.distribution().centroids().len();
    }
    if centroids > MAX_MERGED_CENTROIDS && !call.caller.must_obey() {
        return Err(CmdError::Fixed("ERR T-Digest: the sources have too many centroids for one command"));
    }
    let mut merged = new_digest(ks, compression.unwrap_or(highest_compression), call)?;
    for key in sources {
        merged.merge(read(ks, key, call)?)?;
    }
    merged.compress();
    store(ks, merged, call);
    call.reply.ok();
    Ok(())
}

const MIN: DataCommand = Command::new(
    |ks, call| reply_estimate(ks, call, |digest| digest.min),
    Spec { name: "tdigest.min", summary: "Returns the smallest value of a t-digest.", ..TDIGEST_READ },
);

const MAX: DataCommand = Command::new(
    |ks, call| reply_estimate(ks, call, |digest| digest.max),
    Spec { name: "tdigest.max", summary: "Returns the largest value of a t-digest.", ..TDIGEST_READ },
);

const TRIMMED_MEAN: DataCommand = Command::new(
    trimmed_mean,
    Spec {
        name: "tdigest.trimmed_mean",
        arity: 4,
        acl: Categories::TDIGEST,
        complexity: "O(C), where C is the compression, plus O(C*log(C)) after a write",
        summary: "Estimates the mean of the values between two quantiles of a t-digest.",
        syntax: "key low_cut_quantile:double high_cut_quantile:double",
        ..TDIGEST_READ
    },
);

fn trimmed_mean(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let low = double(call.args, 2, "ERR T-Digest: error parsing low_cut_percentile")?;
    let high = double(call.args, 3, "ERR T-Digest: error parsing high_cut_percentile")?;
    if ![low, high].iter().all(|quantile| (0.0..=1.0).contains(quantile)) {
        return Err(CmdError::Fixed("ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]"));
    }
    if low >= high {
        return Err(CmdError::Fixed("ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile"));
    }
    reply_estimate(ks, call, |digest| digest.distribution().trimmed_mean(low, high))
}

/// Replies with the result of `estimate`, or with NaN if the digest is empty.
fn reply_estimate(ks: &mut Keyspace, call: &mut Call<'_>, estimate: impl Fn(&TDigest) -> f64) -> CmdResult {
    let digest = read(ks, call.arg(1), call)?;
    reply_unless_empty(call.reply, digest, || estimate(digest));
    Ok(())
}

/// Replies with an array that has the result of `estimate` for each of `inputs`, or NaN if the digest is empty.
fn reply_estimates<T: Copy>(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    inputs: &[T],
    estimate: impl Fn(&TDigest, T) -> f64,
) -> CmdResult {
    let digest = read(ks, call.arg(1), call)?;
    call.reply.array(inputs.len());
    for input in inputs {
        reply_unless_empty(call.reply, digest, || estimate(digest, *input));
    }
    Ok(())
}

fn reply_unless_empty(reply: &mut ReplyBuf, digest: &TDigest, estimate: impl FnOnce() -> f64) {
    if digest.weight == 0 { reply.double_text(b"nan") } else { reply.double(estimate()) }
}

const QUANTILE: DataCommand = Command::new(
    quantile,
    Spec {
        name: "tdigest.quantile",
        summary: "Estimates the values at given quantiles of a t-digest.",
        syntax: "key quantile:double ...",
        ..QUERY_SPEC
    },
);

fn quantile(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let quantiles = parse_values(call.args, "ERR T-Digest: error parsing quantile")?;
    if !quantiles.iter().all(|quantile| (0.0..=1.0).contains(quantile)) {
        return Err(CmdError::Fixed("ERR T-Digest: quantile should be in [0,1]"));
    }
    reply_estimates(ks, call, &quantiles, |digest, q| digest.distribution().value_at(q * digest.weight as f64))
}

const CDF: DataCommand = Command::new(
    cdf,
    Spec {
        name: "tdigest.cdf",
        summary: "Estimates the fraction of the values of a t-digest that are below each given value.",
        ..QUERY_SPEC
    },
);

fn cdf(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let values = parse_values(call.args, "ERR T-Digest: error parsing cdf")?;
    reply_estimates(ks, call, &values, |digest, value| digest.distribution().rank_of(value) / digest.weight as f64)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Ascending,
    Descending,
}

const BYRANK: DataCommand = Command::new(
    |ks, call| by_rank(ks, call, Order::Ascending),
    Spec {
        name: "tdigest.byrank",
        summary: "Estimates the values with given ranks in a t-digest. The smallest value has rank 0.",
        syntax: "key rank [rank ...]",
        ..QUERY_SPEC
    },
);

const BYREVRANK: DataCommand = Command::new(
    |ks, call| by_rank(ks, call, Order::Descending),
    Spec {
        name: "tdigest.byrevrank",
        summary: "Estimates the values with given reverse ranks in a t-digest. The largest value has rank 0.",
        syntax: "key reverse_rank:integer ...",
        ..QUERY_SPEC
    },
);

fn by_rank(ks: &mut Keyspace, call: &mut Call<'_>, order: Order) -> CmdResult {
    let args = call.args;
    let parse = |at| {
        let rank = integer(args, at, "ERR T-Digest: error parsing rank")?;
        u64::try_from(rank).map_err(|_| CmdError::Fixed("ERR T-Digest: rank needs to be non negative"))
    };
    let ranks = (2..args.len()).map(parse).collect::<Result<Vec<u64>, CmdError>>()?;
    reply_estimates(ks, call, &ranks, |digest, rank| match order {
        Order::Ascending if rank >= digest.weight => f64::INFINITY,
        Order::Descending if rank >= digest.weight => f64::NEG_INFINITY,
        Order::Ascending => digest.distribution().value_at(rank as f64),
        Order::Descending => digest.distribution().value_at((digest.weight - 1 - rank) as f64),
    })
}

const RANK: DataCommand = Command::new(
    |ks, call| rank(ks, call, Order::Ascending),
    Spec {
        name: "tdigest.rank",
        summary: "Estimates the number of values of a t-digest that are below each given value.",
        ..QUERY_SPEC
    },
);

const REVRANK: DataCommand = Command::new(
    |ks, call| rank(ks, call, Order::Descending),
    Spec {
        name: "tdigest.revrank",
        summary: "Estimates the number of values of a t-digest that are above each given value.",
        ..QUERY_SPEC
    },
);

/// Replies with -2 for an empty digest, and with -1 for a value that comes before all values in `order`.
fn rank(ks: &mut Keyspace, call: &mut Call<'_>, order: Order) -> CmdResult {
    let values = parse_values(call.args, "ERR T-Digest: error parsing value")?;
    let digest = read(ks, call.arg(1), call)?;
    call.reply.array(values.len());
    for value in values {
        // In both orders, a half is rounded towards rank 0.
        call.reply.int(match order {
            _ if digest.weight == 0 => -2,
            Order::Ascending if value < digest.min => -1,
            Order::Descending if value > digest.max => -1,
            Order::Ascending => (digest.distribution().rank_of(value) - 0.5).ceil() as i64,
            Order::Descending => digest.weight as i64 - digest.distribution().rank_of(value).round() as i64,
        });
    }
    Ok(())
}

const INFO: DataCommand = Command::new(
    info,
    Spec { name: "tdigest.info", summary: "Returns the parameters and statistics of a t-digest.", ..TDIGEST_READ },
);

fn info(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let digest = read(ks, call.arg(1), call)?;
    // TDIGEST.MERGE ends with a compression, so each unmerged centroid is a single value.
    let unmerged = (digest.centroids.len() - digest.merged_len) as u64;
    let fields = [
        ("Compression", digest.compression),
        ("Capacity", digest.capacity() as u64),
        ("Merged nodes", digest.merged_len as u64),
        ("Unmerged nodes", unmerged),
        ("Merged weight", digest.weight - unmerged),
        ("Unmerged weight", unmerged),
        ("Observations", digest.weight),
        ("Total compressions", digest.compressions),
        // This is the size in Redis, which allocates the full capacity at once.
        ("Memory usage", (80 + digest.capacity() * size_of::<Centroid>()) as u64),
    ];
    call.reply.map(fields.len());
    reply_fields(call.reply, &fields);
    Ok(())
}
