//! ZADD and ZINCRBY.
//!
//! *Counterpart in C Redis:* `zaddGenericCommand`, `zsetAdd`.

use super::{BASE, event, score_arg};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::Zset;

pub(crate) const ZADD: DataCommand = Command::new(
    |ks, call| add(ks, call, false),
    Spec {
        name: "zadd",
        arity: -4,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        since: "1.2.0",
        complexity: "O(log(N)) per member, for a sorted set of N members.",
        summary: "Sets the scores of sorted set members, adding the members and the key if needed.",
        syntax: "key [<NX|XX>@3.0.2] [<GT|LT>@6.2.0] [CH:change@3.0.2] [INCR:increment@3.0.2] score member [score member ...]",
        history: &[
            ("2.4.0", "Accepts multiple members."),
            ("3.0.2", "New options: `XX`, `NX`, `CH` and `INCR`."),
            ("6.2.0", "New options: `GT` and `LT`."),
        ],
        undo: Undo::Repeat,
        ..BASE
    },
);

pub(crate) const ZINCRBY: DataCommand = Command::new(
    |ks, call| add(ks, call, true),
    Spec {
        name: "zincrby",
        arity: 4,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS.or(KeyFlags::UPDATE)))],
        since: "1.2.0",
        complexity: "O(log(N)) for a sorted set of N members.",
        summary: "Adds a given amount to the score of a sorted set member.",
        syntax: "key increment member",
        undo: Undo::Repeat,
        ..BASE
    },
);

#[derive(Default)]
pub(in crate::command) struct Options {
    pub(crate) nx: bool,
    pub(crate) xx: bool,
    gt: bool,
    lt: bool,
    pub(crate) ch: bool,
    incr: bool,
    /// The argument index of the first score.
    first: usize,
}

impl Options {
    /// Parses the options of ZADD. Quirk: ZINCRBY uses this parser too. Its arity is fixed, so an option in place of
    /// the increment leaves an incomplete score-member pair and causes a syntax error.
    fn parse(call: &Call<'_>, incr: bool) -> Result<Options, CmdError> {
        let mut options = Options { incr, first: 2, ..Options::default() };
        while let Some(flag) = options.flag(call) {
            *flag = true;
            options.first += 1;
        }
        let rest = call.args.len() - options.first;
        if rest == 0 || rest % 2 == 1 {
            return Err(CmdError::Syntax);
        }
        let Options { nx, xx, gt, lt, incr, .. } = options;
        if nx && xx {
            return Err(CmdError::Fixed("ERR XX and NX options at the same time are not compatible"));
        }
        if nx && (gt || lt) || gt && lt {
            return Err(CmdError::Fixed("ERR GT, LT, and/or NX options at the same time are not compatible"));
        }
        if incr && rest > 2 {
            return Err(CmdError::Fixed("ERR INCR option supports a single increment-element pair"));
        }
        Ok(options)
    }

    fn flag(&mut self, call: &Call<'_>) -> Option<&mut bool> {
        let word = call.args.opt(self.first)?;
        // Fast path: the argument is usually a score, not an option.
        if !word.first().is_some_and(u8::is_ascii_alphabetic) {
            return None;
        }
        let flags = [
            ("nx", &mut self.nx),
            ("xx", &mut self.xx),
            ("ch", &mut self.ch),
            ("incr", &mut self.incr),
            ("gt", &mut self.gt),
            ("lt", &mut self.lt),
        ];
        flags.into_iter().find_map(|(name, flag)| word.eq_ignore_ascii_case(name.as_bytes()).then_some(flag))
    }

    /// Returns the member's new score, or `None` if NX, XX, GT or LT prevents the update.
    #[inline]
    fn decide(&self, old: Option<f64>, given: f64) -> Option<f64> {
        let Some(old) = old else { return (!self.xx).then_some(given) };
        if self.nx {
            return None;
        }
        let new = if self.incr { old + given } else { given };
        let rejected = self.lt && new >= old || self.gt && new <= old;
        (!rejected).then_some(new)
    }
}

/// The outcome of adding members.
#[derive(Default)]
struct AddOutcome {
    added: u64,
    updated: u64,
    /// The resulting score of the last member that NX, XX, GT or LT did not skip.
    score: Option<f64>,
}

fn add(ks: &mut Keyspace, call: &mut Call<'_>, incr: bool) -> CmdResult {
    let options = Options::parse(call, incr)?;
    // Validate all scores before modifying anything.
    for at in (options.first..call.args.len()).step_by(2) {
        score_arg(call.arg(at))?;
    }
    let args = call.args;
    let pairs = (options.first..args.len()).step_by(2).map(|at| {
        let score = score_arg(args.get(at)).expect("the score was validated above");
        (score, args.get(at + 1))
    });
    add_pairs(ks, call, &options, pairs).map(|_| ())
}

/// Adds members with their scores, replies and emits the keyspace event. Returns true if anything changed.
pub(in crate::command) fn add_pairs<'a>(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    options: &Options,
    pairs: impl ExactSizeIterator<Item = (f64, &'a [u8])>,
) -> Result<bool, CmdError> {
    let outcome = apply(ks, call, options, pairs)?;
    let changes = outcome.added + outcome.updated;
    match outcome.score {
        _ if !options.incr => call.reply.len_of(if options.ch { changes } else { outcome.added } as usize),
        Some(score) => call.reply.double(score),
        None => call.reply.null(),
    }
    if changes > 0 {
        call.modified(call.arg(1), event(if options.incr { "zincr" } else { "zadd" }), changes);
    }
    Ok(changes > 0)
}

/// In a sorted set with at least this many members, looking up a missing member is slower in a listpack than in the
/// tree encoding.
const SLOW_TO_SEARCH: usize = 32;

fn apply<'a>(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    options: &Options,
    pairs: impl ExactSizeIterator<Item = (f64, &'a [u8])>,
) -> Result<AddOutcome, CmdError> {
    let (key, limits) = (call.arg(1), ks.settings.limits);
    let mut outcome = AddOutcome::default();
    let mut zset = if options.xx {
        match ks.write_typed::<Zset>(key, call)? {
            Some(zset) => zset,
            None => return Ok(outcome),
        }
    } else {
        ks.write_or_create::<Zset>(key, call)?
    };
    // For a bulk insert, convert to the tree encoding first, which is faster than filling a listpack and converting it.
    // While the members would still fit in a listpack, normalize a score of -0 to 0, as a listpack does.
    let many = pairs.len() > limits.zset_max_listpack_entries
        && (!options.xx || zset.len() >= SLOW_TO_SEARCH)
        && matches!(*zset, Zset::Packed(_))
        && zset.as_ref().is_small(&limits);
    let mut small = many;
    if many {
        // Preallocate only for an empty set. In a non-empty set many of the members may already exist.
        if zset.is_empty() { *zset = Zset::new_tree(pairs.len(), &limits) } else { zset.convert_to_tree(&limits) }
    }
    for (given, member) in pairs {
        let fits = || zset.len() < limits.zset_max_listpack_entries && member.len() <= limits.zset_max_listpack_value;
        small = small && (fits() || zset.as_ref().score(member).is_some());
        let given = if small { given + 0.0 } else { given };
        let (mut nan, mut reply_score) = (false, None);
        let (old, new) = zset.update(member, &limits, |old| {
            let new = options.decide(old, given)?;
            nan = new.is_nan();
            reply_score = Some(new);
            // Keep the stored score if the new one is equal: 0 does not replace -0, although the reply is 0.
            (!nan).then_some(old.filter(|old| *old == new).unwrap_or(new))
        });
        if nan {
            return Err(CmdError::Fixed("ERR resulting score is not a number (NaN)"));
        }
        let Some(score) = new else { continue };
        outcome.added += old.is_none() as u64;
        outcome.updated += old.is_some_and(|old| old != score) as u64;
        outcome.score = reply_score;
    }
    if many {
        zset.pack_if_small(&limits);
    }
    Ok(outcome)
}
