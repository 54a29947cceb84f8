//! ZUNION, ZINTER, ZDIFF, their STORE variants and ZINTERCARD.
//!
//! This file parses the keys and options, and replies with or stores the result. [`super::algebra`] computes it.
//!
//! Counterpart in C Redis: `zunionInterDiffGenericCommand`.

use redstart_base::float;

use super::algebra::{Aggregate, Op, Source, Weighted, combine, count_shared};
use super::store::{propagate_result, store};
use super::{BASE, event, int_at_least, pair, pairs_head};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, Keyspace};
use crate::value::{ValueRef, Zset};

const READ_SPEC: Spec = Spec {
    arity: -3,
    flags: READONLY.or(MOVABLEKEYS),
    keys: &[KeySpec::numkeys(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    since: "6.2.0",
    ..BASE
};

const STORE_SPEC: Spec = Spec {
    arity: -4,
    flags: WRITE.or(DENYOOM).or(MOVABLEKEYS),
    keys: &[KeySpec::one(1, KeyFlags::OW.or(KeyFlags::UPDATE)), KeySpec::numkeys(2, KeyFlags::RO.or(KeyFlags::ACCESS))],
    since: "2.0.0",
    ..BASE
};

const UNION_COMPLEXITY: &str = "O(N)+O(M*log(M)) with N members in all inputs and M in the result.";
const INTER_COMPLEXITY: &str = "O(N*K)+O(M*log(M)) with N members in the smallest of K inputs and M in the result.";
const DIFF_COMPLEXITY: &str = "O(N*K)+O(M*log(M)) with N members in the first of K inputs and M in the result.";

pub(crate) const ZUNION: DataCommand = Command::new(
    |ks, call| reply_with(ks, call, Op::Union),
    Spec {
        name: "zunion",
        complexity: UNION_COMPLEXITY,
        summary: "Returns the members that are in at least one of the given sorted sets.",
        syntax: "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>] [WITHSCORES]",
        ..READ_SPEC
    },
);

pub(crate) const ZINTER: DataCommand = Command::new(
    |ks, call| reply_with(ks, call, Op::Inter),
    Spec {
        name: "zinter",
        complexity: INTER_COMPLEXITY,
        summary: "Returns the members that several sorted sets have in common.",
        syntax: "numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>] [WITHSCORES]",
        ..READ_SPEC
    },
);

pub(crate) const ZDIFF: DataCommand = Command::new(
    |ks, call| reply_with(ks, call, Op::Diff),
    Spec {
        name: "zdiff",
        complexity: DIFF_COMPLEXITY,
        summary: "Returns the members of the first sorted set that are in none of the others.",
        syntax: "numkeys key [key ...] [WITHSCORES]",
        ..READ_SPEC
    },
);

pub(crate) const ZUNIONSTORE: DataCommand = Command::new(
    |ks, call| store_result(ks, call, Op::Union),
    Spec {
        name: "zunionstore",
        complexity: UNION_COMPLEXITY,
        summary: "Stores the members that are in at least one of the given sorted sets.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>]",
        undo: Undo::Repeat,
        ..STORE_SPEC
    },
);

pub(crate) const ZINTERSTORE: DataCommand = Command::new(
    |ks, call| store_result(ks, call, Op::Inter),
    Spec {
        name: "zinterstore",
        complexity: INTER_COMPLEXITY,
        summary: "Stores the members that several sorted sets have in common.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE <SUM|MIN|MAX|COUNT>]",
        undo: Undo::Repeat,
        ..STORE_SPEC
    },
);

pub(crate) const ZDIFFSTORE: DataCommand = Command::new(
    |ks, call| store_result(ks, call, Op::Diff),
    Spec {
        name: "zdiffstore",
        since: "6.2.0",
        complexity: DIFF_COMPLEXITY,
        summary: "Stores the members of the first sorted set that are in none of the others.",
        syntax: "destination numkeys key [key ...]",
        undo: Undo::Repeat,
        ..STORE_SPEC
    },
);

pub(crate) const ZINTERCARD: DataCommand = Command::new(
    inter_card,
    Spec {
        name: "zintercard",
        since: "7.0.0",
        complexity: "O(N*K) with N members in the smallest of K inputs.",
        summary: "Returns the number of members that several sorted sets have in common, up to an optional limit.",
        syntax: "numkeys key [key ...] [LIMIT limit]",
        ..READ_SPEC
    },
);

/// The input keys of a request, looked up and type-checked.
struct Inputs<'a> {
    keys: Vec<&'a [u8]>,
    found: Vec<bool>,
    /// The index of the first argument after the keys.
    rest: usize,
}

impl<'a> Inputs<'a> {
    /// Parses the key count at argument `at` and looks up each key.
    fn find(ks: &mut Keyspace, call: &mut Call<'a>, at: usize) -> Result<Inputs<'a>, CmdError> {
        let count = call.args.int(at)?;
        if count < 1 {
            let name = String::from_utf8_lossy(call.arg(0)).to_ascii_lowercase();
            let message = format!("ERR at least 1 input key is needed for '{name}' command");
            return Err(CmdError::text(message));
        }
        if count as usize > call.args.len() - (at + 1) {
            return Err(CmdError::Syntax);
        }
        let keys: Vec<&[u8]> = call.args.from(at + 1).take(count as usize).collect();
        let mut found = Vec::with_capacity(keys.len());
        for key in &keys {
            let entry = ks.read(key, call);
            if entry.is_some_and(|entry| source_of(entry).is_none()) {
                return Err(CmdError::WrongType);
            }
            found.push(entry.is_some());
        }
        Ok(Inputs { rest: at + 1 + keys.len(), keys, found })
    }

    fn sources<'k>(&self, ks: &'k Keyspace, call: &Call<'_>, weights: &[f64]) -> Vec<Weighted<'k>> {
        let entries = &ks.db(call.db()).entries;
        let source = |(key, found): (&&[u8], &bool)| {
            let entry = entries.get(entries.hash(key), key).filter(|_| *found);
            entry.and_then(source_of).unwrap_or(Source::Nothing)
        };
        let sources = self.keys.iter().zip(&self.found).map(source);
        let weights = weights.iter().copied().chain(std::iter::repeat(1.0));
        sources.zip(weights).map(|(source, weight)| Weighted { source, weight }).collect()
    }
}

fn source_of(entry: EntryRef<'_>) -> Option<Source<'_>> {
    match entry.uncompressed_collection() {
        Some(ValueRef::Zset(zset)) => Some(Source::Zset(zset)),
        Some(ValueRef::Set(set)) => Some(Source::Set(set)),
        _ => None,
    }
}

/// The options that follow the keys.
struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// Whether `AGGREGATE COUNT` appears in the command, even if a later `AGGREGATE` overrides it.
    mentions_count: bool,
}

impl Options {
    fn parse(call: &Call<'_>, inputs: &Inputs<'_>, op: Op, storing: bool) -> Result<Options, CmdError> {
        let mut options =
            Options { weights: Vec::new(), aggregate: Aggregate::Sum, with_scores: false, mentions_count: false };
        let (args, count) = (call.args, inputs.keys.len());
        let mut i = inputs.rest;
        while i < args.len() {
            let remaining = args.len() - i - 1;
            if op != Op::Diff && remaining >= count && args.is(i, "WEIGHTS") {
                let weight = |arg| float::parse_f64(arg).ok_or(CmdError::Fixed("ERR weight value is not a float"));
                options.weights = args.from(i + 1).take(count).map(weight).collect::<Result<_, _>>()?;
                i += 1 + count;
            } else if op != Op::Diff && remaining >= 1 && args.is(i, "AGGREGATE") {
                let named = Aggregate::NAMES.iter().find(|(name, _)| args.is(i + 1, name));
                options.aggregate = named.ok_or(CmdError::Syntax)?.1;
                options.mentions_count |= options.aggregate == Aggregate::Count;
                i += 2;
            } else if !storing && args.is(i, "WITHSCORES") {
                options.with_scores = true;
                i += 1;
            } else {
                return Err(CmdError::Syntax);
            }
        }
        Ok(options)
    }
}

fn reply_with(ks: &mut Keyspace, call: &mut Call<'_>, op: Op) -> CmdResult {
    let inputs = Inputs::find(ks, call, 1)?;
    let options = Options::parse(call, &inputs, op, false)?;
    let sources = inputs.sources(ks, call, &options.weights);
    let result = combine(sources, op, options.aggregate, ks.settings.limits.seed);
    pairs_head(call.reply, result.len(), options.with_scores);
    for (member, score) in result {
        pair(call.reply, member, score, options.with_scores);
    }
    Ok(())
}

fn store_result(ks: &mut Keyspace, call: &mut Call<'_>, op: Op) -> CmdResult {
    let inputs = Inputs::find(ks, call, 2)?;
    let options = Options::parse(call, &inputs, op, true)?;
    let sources = inputs.sources(ks, call, &options.weights);
    let limits = &ks.settings.limits;
    let result = Zset::from_sorted(&combine(sources, op, options.aggregate, limits.seed), limits);
    let name = match op {
        Op::Union => "zunionstore",
        Op::Inter => "zinterstore",
        Op::Diff => "zdiffstore",
    };
    let dirty = call.fx.dirty;
    store(ks, call, call.arg(1), result, event(name), 1);
    if options.mentions_count && call.fx.dirty > dirty {
        propagate_result(ks, call.arg(1), call);
    }
    Ok(())
}

fn inter_card(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let inputs = Inputs::find(ks, call, 1)?;
    let mut limit = usize::MAX;
    for i in (inputs.rest..call.args.len()).step_by(2) {
        if i + 1 == call.args.len() || !call.args.is(i, "LIMIT") {
            return Err(CmdError::Syntax);
        }
        limit = match int_at_least(call, i + 1, 0, "ERR LIMIT can't be negative")? {
            0 => usize::MAX,
            limit => limit as usize,
        };
    }
    let shared = count_shared(inputs.sources(ks, call, &[]), limit, ks.settings.limits.seed);
    call.reply.len_of(shared);
    Ok(())
}
