//! XADD and XTRIM.
//!
//! Parses the shared trimming options and XADD's ID argument. For propagation, `*` and `~` are replaced by exact
//! values, and KEEPREF, DELREF and ACKED are rewritten because Redis 7.0 does not support them.
//!
//! Counterpart in C Redis: `xaddCommand`, `xtrimCommand`, `streamParseAddOrTrimArgsOrReply`.

use redstart_base::num;
use redstart_base::resp::Argv;

use super::delete::{refs_option, replicate_steps};
use super::idempotent::{IdempotentId, count_duplicate};
use super::{id_arg, reply_id, stream_event};
use crate::call::{Args, Call, CmdError, CmdResult, Event, Garbage};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::stream::{DeletionSteps, IdArg, Log, Node, RefPolicy, StreamId, TrimThreshold};
use crate::value::{Limits, Stream};

const ADDED: Event = stream_event("xadd");
const TRIMMED: Event = stream_event("xtrim");

pub(crate) const XADD: DataCommand = Command::new(
    xadd,
    Spec {
        name: "xadd",
        arity: -5,
        flags: WRITE.or(DENYOOM).or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        acl: Categories::STREAM,
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(1) to add the entry, plus O(N) for N trimmed entries.",
        summary: "Appends an entry to a stream, creating the key if needed.",
        syntax: "key [NOMKSTREAM] [<KEEPREF|DELREF|ACKED>@8.2.0] [<IDMPAUTO pid|IDMP pid iid>:idmp@8.6.0] [<MAXLEN|MINID> [<=|~>] threshold [LIMIT count]] <*|id> field value [field value ...]",
        tips: &["nondeterministic_output"],
        history: &[
            ("6.2.0", "Added the options `NOMKSTREAM`, `MINID` and `LIMIT`."),
            ("7.0.0", "The ID may have the form `<ms>-*` to generate the sequence number automatically."),
            ("8.2.0", "Added the options `KEEPREF`, `DELREF` and `ACKED`."),
            ("8.6.0", "Added the options `IDMP` and `IDMPAUTO`."),
        ],
        undo: Undo::AddEntry,
        ..Spec::BASE
    },
);

pub(crate) const XTRIM: DataCommand = Command::new(
    xtrim,
    Spec {
        name: "xtrim",
        arity: -4,
        flags: WRITE,
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::DELETE))],
        acl: Categories::STREAM,
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(N) for N removed entries, which are removed in blocks of about 100 entries.",
        summary: "Trims a stream by removing its oldest entries.",
        syntax: "key <MAXLEN|MINID> [<=|~>] threshold [LIMIT count] [<KEEPREF|DELREF|ACKED>@8.2.0]",
        tips: &["nondeterministic_output"],
        history: &[
            ("6.2.0", "Added the options `MINID` and `LIMIT`."),
            ("8.2.0", "Added the options `KEEPREF`, `DELREF` and `ACKED`."),
        ],
        undo: Undo::Repeat,
        ..Spec::BASE
    },
);

/// The trimming options of XADD and XTRIM.
struct Trim {
    bound: TrimThreshold,
    /// The argument index of the MAXLEN or MINID threshold.
    at: usize,
    /// Whether `~` was given, in which case trimming removes only whole stream nodes.
    approximate: bool,
    limit: u64,
    refs: RefPolicy,
}

/// The options that XADD and XTRIM share.
#[derive(Default)]
struct Options {
    trim: Option<Trim>,
    limit: Option<u64>,
    refs: Option<RefPolicy>,
    no_mkstream: bool,
    /// The argument index of XADD's ID and the parsed ID, which is `None` for `*`.
    id: Option<(usize, Option<IdArg>)>,
    /// The argument index of XADD's IDMP or IDMPAUTO.
    idmp_at: Option<usize>,
}

impl Options {
    fn parse(args: Args<'_>, xadd: bool, must_obey: bool) -> Result<Options, CmdError> {
        let mut options = Options::default();
        let mut i = 2;
        while i < args.len() {
            let more = args.len() - 1 - i;
            if xadd && args.get(i) == b"*" {
                options.id = Some((i, None));
                break;
            } else if args.is(i, "MAXLEN") && more > 0 {
                i = options.threshold(args, i, max_len)?;
            } else if args.is(i, "MINID") && more > 0 {
                i = options.threshold(args, i, |arg| Ok(TrimThreshold::MinId(id_arg(arg, 0)?)))?;
            } else if args.is(i, "LIMIT") && more > 0 {
                i += 1;
                let limit = u64::try_from(args.int(i)?);
                options.limit = Some(limit.map_err(|_| CmdError::Fixed("ERR The LIMIT argument must be >= 0."))?);
            } else if xadd && args.is(i, "NOMKSTREAM") {
                options.no_mkstream = true;
            } else if xadd && let Some(len) = IdempotentId::option_len(args, i)? {
                if options.idmp_at.replace(i).is_some() {
                    return Err(CmdError::Fixed("ERR syntax error, IDMP/IDMPAUTO specified multiple times"));
                }
                i += len - 1;
            } else if let Some(refs) = refs_option(args, i).filter(|_| options.refs.is_none()) {
                options.refs = Some(refs);
            } else if xadd {
                options.id = Some((i, Some(IdArg::parse(args.get(i), 0).ok_or(super::INVALID_ID)?)));
                if options.idmp_at.is_some() && !must_obey {
                    return Err(CmdError::Fixed(
                        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
                    ));
                }
                break;
            } else {
                return Err(CmdError::Syntax);
            }
            i += 1;
        }
        Ok(options)
    }

    /// Parses the threshold after the MAXLEN or MINID at index `i`. Returns the threshold's index.
    fn threshold(
        &mut self,
        args: Args<'_>,
        i: usize,
        read: impl FnOnce(&[u8]) -> Result<TrimThreshold, CmdError>,
    ) -> Result<usize, CmdError> {
        if self.trim.is_some() {
            return Err(CmdError::Fixed(
                "ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let sign = args.opt(i + 2).map(|_| args.get(i + 1));
        let at = if matches!(sign, Some(b"~" | b"=")) { i + 2 } else { i + 1 };
        let bound = read(args.get(at))?;
        self.trim = Some(Trim { bound, at, approximate: sign == Some(b"~"), limit: 0, refs: RefPolicy::Keep });
        Ok(at)
    }

    /// Validates the combination of options and sets the trimming limit.
    fn validate(&mut self, xadd: bool, must_obey: bool, limits: &Limits) -> Result<(), CmdError> {
        let Some(trim) = &mut self.trim else {
            return match self.limit {
                Some(1..) => Err(CmdError::Fixed(
                    "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
                )),
                _ if !xadd => Err(CmdError::Fixed("ERR syntax error, XTRIM must be called with a trimming strategy")),
                // Quirk: a client's `LIMIT 0` without a trimming strategy is also rejected.
                Some(0) if !must_obey => Err(LIMIT_NEEDS_TILDE),
                _ => Ok(()),
            };
        };
        trim.refs = self.refs.unwrap_or_default();
        if must_obey {
            // A command from the master or the AOF needs no trimming limit, because the originating server has already
            // replaced `~` with an exact threshold.
            return Ok(());
        }
        trim.limit = match self.limit {
            Some(_) if !trim.approximate => return Err(LIMIT_NEEDS_TILDE),
            Some(limit) => limit,
            None if trim.approximate => default_limit(limits),
            None => 0,
        };
        Ok(())
    }

    /// Returns true if the options have the same effect on every Redis release, so that they can be propagated
    /// unchanged.
    fn are_exact(&self) -> bool {
        self.refs.is_none() && self.trim.as_ref().is_none_or(|trim| !trim.approximate)
    }
}

const LIMIT_NEEDS_TILDE: CmdError =
    CmdError::Fixed("ERR syntax error, LIMIT cannot be used without the special ~ option");

fn max_len(arg: &[u8]) -> Result<TrimThreshold, CmdError> {
    let max = num::parse_i64(arg).ok_or(CmdError::NotInteger)?;
    let max = u64::try_from(max).map_err(|_| CmdError::Fixed("ERR The MAXLEN argument must be >= 0."))?;
    Ok(TrimThreshold::MaxLen(max))
}

/// Returns the default LIMIT for `~` trimming: the number of entries in 100 full nodes.
fn default_limit(limits: &Limits) -> u64 {
    match limits.stream_node_max_entries.saturating_mul(100) {
        0 => 10_000,
        limit => limit.min(1_000_000) as u64,
    }
}

impl Trim {
    /// Trims the stream. Returns the number of removed entries, and any XACK and XDEL steps that must also be
    /// propagated. If many stream nodes are removed, they are freed on the background thread.
    fn run(&self, stream: &mut Stream, call: &mut Call<'_>) -> (u64, DeletionSteps) {
        let trimmed = stream.trim(self.refs, self.bound, self.approximate, self.limit);
        if !trimmed.garbage.is_empty() {
            let bytes = trimmed.garbage.iter().map(Node::memory).sum();
            call.fx.garbage.push(Garbage { objects: 0, bytes, what: Box::new(trimmed.garbage), timed: false });
        }
        (trimmed.removed, trimmed.steps)
    }

    /// Propagates the trim just performed as commands of its own.
    fn replicate(&self, call: &mut Call<'_>, log: &Log, steps: &DeletionSteps) {
        if self.refs != RefPolicy::Acked {
            call.replicate_as(&[b"XTRIM", call.arg(1), b"MAXLEN", log.len().to_string().as_bytes()]);
        }
        replicate_steps(call.arg(1), steps, call);
    }

    /// Returns the MAXLEN or MINID threshold with which an exact trim (without `~`) reproduces the trim just performed.
    fn exact(&self, log: &Log) -> Vec<u8> {
        match self.bound {
            TrimThreshold::MaxLen(_) => log.len().to_string().into_bytes(),
            TrimThreshold::MinId(_) => log.edge_id().to_formatted(),
        }
    }
}

/// Propagates the command in a syntax that every Redis release supports, with `id` in place of an auto-generated ID and
/// an exact threshold in place of `~`.
fn replicate_exact(call: &mut Call<'_>, options: &Options, id: Option<&[u8]>, log: &Log, steps: &DeletionSteps) {
    let mut argv = Argv::new();
    if call.needs_propagation() {
        let id_at = options.id.map_or(usize::MAX, |(at, _)| at);
        let trim = options.trim.as_ref();
        let trims_singly = trim.is_some_and(|trim| trim.refs == RefPolicy::Acked);
        let threshold = trim.filter(|trim| trim.approximate).map(|trim| (trim.at, trim.exact(log)));
        for (i, arg) in call.args.iter().enumerate() {
            let is_option = (2..id_at).contains(&i);
            match (id, &threshold) {
                _ if is_option && (trims_singly || refs_option(call.args, i).is_some()) => {}
                (Some(id), _) if id_at == i => argv.push(id),
                (_, Some((at, exact))) if *at == i => argv.push(exact),
                (_, Some((at, _))) if *at == i + 1 => argv.push(b"="),
                _ => argv.push(arg),
            }
        }
    }
    call.replicate_argv(argv);
    replicate_steps(call.arg(1), steps, call);
}

fn xadd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let limits = ks.settings.limits;
    let must_obey = call.caller.must_obey();
    let mut options = Options::parse(call.args, true, must_obey)?;
    options.validate(true, must_obey, &limits)?;
    let (id_at, given) = options.id.ok_or(CmdError::Arity("xadd".into()))?;
    let item = call.args.from(id_at + 1);
    if item.len() < 2 || item.len() % 2 == 1 {
        return Err(CmdError::Arity("xadd".into()));
    }
    if given == Some(IdArg::Full(StreamId::MIN)) {
        return Err(CmdError::Fixed("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let (key, idempotent) = (call.arg(1), options.idmp_at.map(|at| IdempotentId::of_xadd(call.args, at, id_at + 1)));
    // Redis also propagates an XADD that it has rejected as a duplicate. The ID of that command is still `*`.
    let is_rejected = must_obey && idempotent.is_some() && given.is_none();
    let mut stream = if options.no_mkstream || is_rejected {
        match ks.write_typed::<Stream>(key, call)? {
            Some(stream) => stream,
            None => {
                call.reply.null();
                return Ok(());
            }
        }
    } else {
        ks.write_or_create::<Stream>(key, call)?
    };
    if is_rejected {
        count_duplicate(&mut stream, limits.stream_idmp);
        call.reply.null();
        return Ok(());
    }
    if let Some(idempotent) = &idempotent
        && !must_obey
        && idempotent.reply_if_duplicate(&mut stream, limits.stream_idmp, call)
    {
        return Ok(());
    }
    let log = stream.log_mut();
    let id = new_id(log, given, call.now.0 as u64)?;
    if !log.append(id, item, &limits) {
        return Err(TOO_LARGE);
    }
    reply_id(call.reply, id);
    call.modified(key, ADDED, 1);
    let (removed, steps) = options.trim.as_ref().map(|trim| trim.run(&mut stream, call)).unwrap_or_default();
    if removed > 0 {
        call.notify(key, TRIMMED);
    }
    let id_generated = !matches!(given, Some(IdArg::Full(_)));
    if let Some(idempotent) = &idempotent {
        idempotent.record(&mut stream, id, limits.stream_idmp, call.now);
        replicate_untrimmed(call, id, id_at);
        idempotent.replicate(id, call);
        options.trim.iter().filter(|_| removed > 0).for_each(|trim| trim.replicate(call, stream.log(), &steps));
        drop(stream);
        ks.track_producers(call.db(), key);
    } else if id_generated || !options.are_exact() {
        let id_bytes = id.to_formatted();
        replicate_exact(call, &options, id_generated.then_some(&id_bytes), stream.log(), &steps);
    }
    Ok(())
}

/// Propagates XADD with the ID `id` and without options. The entry must still exist when XIDMPRECORD follows.
fn replicate_untrimmed(call: &mut Call<'_>, id: StreamId, id_at: usize) {
    let mut argv = Argv::new();
    if call.needs_propagation() {
        let id = id.to_formatted();
        [b"XADD", call.arg(1), &id].into_iter().chain(call.args.from(id_at + 1)).for_each(|arg| argv.push(arg));
    }
    call.replicate_argv(argv);
}

const TOO_LARGE: CmdError = CmdError::Fixed("ERR Elements are too large to be stored");

/// Returns the ID of the entry to add.
fn new_id(log: &Log, given: Option<IdArg>, now: u64) -> Result<StreamId, CmdError> {
    let last = log.last_id();
    if last == StreamId::MAX {
        return Err(CmdError::Fixed("ERR The stream has exhausted the last possible ID, unable to add more items"));
    }
    let id = match given {
        None => log.next_id(now).expect("the last ID is below the maximum"),
        Some(IdArg::Full(id)) => id,
        Some(IdArg::Milliseconds(ms)) if ms == last.ms => {
            // Quirk: Redis 7.0 has no dedicated error for running out of sequence numbers in a millisecond, so reuse
            // `TOO_LARGE`.
            StreamId { ms, seq: last.seq.checked_add(1).ok_or(TOO_LARGE)? }
        }
        Some(IdArg::Milliseconds(ms)) => StreamId { ms, seq: 0 },
    };
    if id <= last {
        return Err(CmdError::Fixed(
            "ERR The ID specified in XADD is equal or smaller than the target stream top item",
        ));
    }
    Ok(id)
}

fn xtrim(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let limits = ks.settings.limits;
    let mut options = Options::parse(call.args, false, false)?;
    options.validate(false, call.caller.must_obey(), &limits)?;
    let trim = options.trim.as_ref().expect("XTRIM was validated to have a trimming strategy");
    let key = call.arg(1);
    let Some(mut stream) = ks.write_typed::<Stream>(key, call)? else {
        call.reply.int(0);
        return Ok(());
    };
    let (removed, steps) = trim.run(&mut stream, call);
    if removed > 0 {
        call.modified(key, TRIMMED, removed);
        match trim.refs {
            RefPolicy::Acked => replicate_steps(key, &steps, call),
            _ if options.are_exact() => {}
            _ => replicate_exact(call, &options, None, stream.log(), &steps),
        }
    }
    call.reply.int(removed as i64);
    Ok(())
}
