//! The BF commands.
//!
//! Invariants: a command that creates a filter is propagated with all parameters, so that the directives of a replica
//! have no effect. A command that adds several items stops at the first one that fails, and is propagated without that
//! item and the following ones.
//!
//! Counterpart in C Redis: the `BF*_RedisCommand` functions in RedisBloom.

use redstart_base::resp::Proto;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{Keyspace, MemoryBudget};

use super::filter::{BloomFilter, DEFAULT_EXPANSION, Options, Parameters, SubFilter};
use super::persistence::BAD_DATA;
use crate::probabilistic::chunks::{ChunkError, Chunked, HEADER_CURSOR, reply_chunk};
use crate::probabilistic::{
    CREATED_KEY, READ_SPEC, UPDATED_KEY, WRITE_SPEC, double, integer, integer_in, is_insert_option, max_capacity,
    probability, propagate_prefix, record_write, reply_count, store, tuning_in, wrong_arity,
};
use crate::{builtin, configured};

pub(super) const ALL: &[DataCommand] =
    &[ADD, CARD, DEBUG, EXISTS, INFO, INSERT, LOADCHUNK, MADD, MEXISTS, RESERVE, SCANDUMP];

const BF_READ: Spec = Spec { flags: READONLY.or(FAST), acl: Categories::BLOOM, ..READ_SPEC };
const BF_WRITE: Spec = Spec { acl: Categories::BLOOM, ..WRITE_SPEC };
const ACL_FAST: Categories = Categories::BLOOM.or(Categories::FAST);
const ONE_ITEM: &str = "O(K) for K hash functions.";
const MANY_ITEMS: &str = "O(K*N) for K hash functions and N items.";

const MAX_EXPANSION: u64 = 32_768;
/// A higher error rate is lowered to this one, as in Redis.
const MAX_ERROR_RATE: f64 = 0.25;

const NOT_FOUND: CmdError = CmdError::Fixed("ERR not found");

/// The parameters that a request specifies. The directives supply the others.
#[derive(Clone, Copy, Default)]
struct CreateArgs {
    capacity: Option<u64>,
    error_rate: Option<f64>,
    expansion: Option<u32>,
    is_non_scaling: bool,
}

impl CreateArgs {
    fn resolve(self, ks: &Keyspace) -> Parameters {
        let expansion = match self.expansion {
            Some(expansion) => expansion,
            None if self.is_non_scaling => DEFAULT_EXPANSION,
            None => configured::integer(ks, &builtin::BF_EXPANSION_FACTOR),
        };
        let error_rate = self.error_rate.unwrap_or_else(|| configured::fraction(ks, &builtin::BF_ERROR_RATE));
        Parameters {
            capacity: self.capacity.unwrap_or_else(|| configured::integer(ks, &builtin::BF_INITIAL_SIZE).into()),
            error_rate: error_rate.min(MAX_ERROR_RATE),
            expansion,
            is_scaling: !self.is_non_scaling && expansion > 0,
        }
    }
}

const RESERVE: DataCommand = Command::new(
    reserve,
    Spec {
        name: "bf.reserve",
        arity: -4,
        keys: CREATED_KEY,
        acl: ACL_FAST,
        summary: "Creates an empty Bloom filter with a given error rate and capacity.",
        syntax: "key error_rate:double capacity:integer [EXPANSION expansion:integer] [NONSCALING]",
        undo: Undo::Create,
        ..BF_WRITE
    },
);

fn reserve(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let create = parse_reserve(call)?;
    if ks.exists_for_write::<BloomFilter>(call.arg(1), call)? {
        return Err(CmdError::Fixed("ERR item exists"));
    }
    let parameters = create.resolve(ks);
    let filter = BloomFilter::new(parameters, &mut ks.memory_budget(call))?;
    store(ks, filter, call);
    if create.expansion.is_none() && !create.is_non_scaling {
        let (args, expansion) = (call.args, parameters.expansion.to_string());
        call.replicate_as(&[args.get(0), args.get(1), args.get(2), args.get(3), b"EXPANSION", expansion.as_bytes()]);
    }
    call.reply.ok();
    Ok(())
}

fn parse_reserve(call: &Call<'_>) -> Result<CreateArgs, CmdError> {
    let (args, max_capacity) = (call.args, max_capacity(call));
    if args.len() > 7 {
        return Err(wrong_arity(args));
    }
    double(args, 2, "ERR bad error rate")?;
    let error_rate = probability(args, 2, "ERR error rate must be in the range (0.000000, 1.000000)")?;
    integer(args, 3, "ERR bad capacity")?;
    let capacity = integer_in(args, 3, 1..=max_capacity, "ERR capacity must be in the range [1, 1073741824]")?;
    // Like Redis, ignore unknown options.
    let find = |word| (4..args.len()).find(|at| args.is(*at, word));
    let expansion = match find("expansion") {
        None => None,
        Some(at) if at + 1 == args.len() => return Err(CmdError::Fixed("ERR no expansion")),
        Some(at) => {
            integer(args, at + 1, "ERR bad expansion")?;
            Some(tuning_in(call, at + 1, 0..=MAX_EXPANSION, "ERR expansion must be in the range [0, 32768]")? as u32)
        }
    };
    let is_non_scaling = find("nonscaling").is_some();
    if is_non_scaling && expansion.is_some_and(|expansion| expansion > 0) {
        return Err(CmdError::Fixed("Nonscaling filters cannot expand"));
    }
    Ok(CreateArgs { capacity: Some(capacity), error_rate: Some(error_rate), expansion, is_non_scaling })
}

const ADD: DataCommand = Command::new(
    add,
    Spec {
        name: "bf.add",
        arity: 3,
        complexity: ONE_ITEM,
        summary: "Adds an item to a Bloom filter. Creates the filter if the key does not exist.",
        syntax: "key item",
        undo: Undo::Repeat,
        ..BF_WRITE
    },
);

fn add(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    insert_items(ks, call, InsertArgs { is_single: true, ..InsertArgs::DEFAULT })
}

const MADD: DataCommand = Command::new(
    |ks, call| insert_items(ks, call, InsertArgs::DEFAULT),
    Spec {
        name: "bf.madd",
        arity: -3,
        complexity: MANY_ITEMS,
        summary: "Adds items to a Bloom filter. Creates the filter if the key does not exist.",
        syntax: "key item [item ...]",
        undo: Undo::Repeat,
        ..BF_WRITE
    },
);

const INSERT: DataCommand = Command::new(
    |ks, call| insert_items(ks, call, parse_insert(call)?),
    Spec {
        name: "bf.insert",
        arity: -4,
        complexity: MANY_ITEMS,
        summary: "Adds items to a Bloom filter. Can create the filter with given parameters.",
        syntax: "key [CAPACITY capacity:integer] [ERROR error:double] [EXPANSION expansion:integer] [NOCREATE] \
                 [NONSCALING] ITEMS item ...",
        undo: Undo::Repeat,
        ..BF_WRITE
    },
);

#[derive(Clone, Copy)]
struct InsertArgs {
    create: CreateArgs,
    may_create: bool,
    /// The index of the first item among the arguments.
    first_item: usize,
    /// True if the reply is a single value instead of an array.
    is_single: bool,
}

impl InsertArgs {
    const DEFAULT: InsertArgs = InsertArgs {
        create: CreateArgs { capacity: None, error_rate: None, expansion: None, is_non_scaling: false },
        may_create: true,
        first_item: 2,
        is_single: false,
    };
}

fn parse_insert(call: &Call<'_>) -> Result<InsertArgs, CmdError> {
    let (args, max_capacity) = (call.args, max_capacity(call));
    let (mut insert, mut at) = (InsertArgs::DEFAULT, 2);
    while !is_insert_option(call, at, "items", 1) {
        if at + 1 >= args.len() {
            return Err(wrong_arity(args));
        } else if is_insert_option(call, at, "nocreate", 3) {
            insert.may_create = false;
        } else if is_insert_option(call, at, "nonscaling", 1) {
            insert.create.is_non_scaling = true;
        } else if is_insert_option(call, at, "capacity", 1) {
            at += 1;
            insert.create.capacity = Some(integer_in(args, at, 1..=max_capacity, "Bad capacity")?);
        } else if is_insert_option(call, at, "error", 2) {
            at += 1;
            insert.create.error_rate = Some(probability(args, at, "Bad error rate")?);
        } else if is_insert_option(call, at, "expansion", 1) {
            at += 1;
            insert.create.expansion = Some(tuning_in(call, at, 0..=MAX_EXPANSION, "Bad expansion")? as u32);
        } else {
            return Err(CmdError::Fixed("Unknown argument received"));
        }
        at += 1;
    }
    insert.first_item = at + 1;
    if insert.first_item < args.len() { Ok(insert) } else { Err(wrong_arity(args)) }
}

fn insert_items(ks: &mut Keyspace, call: &mut Call<'_>, insert: InsertArgs) -> CmdResult {
    let (key, mut budget) = (call.arg(1), ks.memory_budget(call));
    if let Some(mut filter) = ks.write_typed::<BloomFilter>(key, call)? {
        let (processed, is_changed) = add_and_reply(&mut filter, insert, &mut budget, call)?;
        if is_changed {
            record_write(call);
            if insert.first_item + processed < call.args.len() {
                propagate_prefix(call, insert.first_item + processed);
            }
        }
        return Ok(());
    }
    if !insert.may_create {
        return Err(NOT_FOUND);
    }
    let parameters = insert.create.resolve(ks);
    let mut filter = BloomFilter::new(parameters, &mut budget)?;
    let (processed, _) = add_and_reply(&mut filter, insert, &mut budget, call)?;
    store(ks, filter, call);

    let Parameters { capacity, error_rate, expansion, is_scaling } = parameters;
    let non_scaling = if is_scaling { "" } else { " NONSCALING" };
    let options = format!("CAPACITY {capacity} ERROR {error_rate:?} EXPANSION {expansion}{non_scaling} ITEMS");
    let mut command = vec![b"BF.INSERT".as_slice(), key];
    command.extend(options.split(' ').map(str::as_bytes));
    command.extend(call.args.from(insert.first_item).take(processed));
    call.replicate_as(&command);
    Ok(())
}

/// Adds the items of the request until one fails. Returns the number of items before that one, and whether any of them
/// was new.
fn add_and_reply(
    filter: &mut BloomFilter,
    insert: InsertArgs,
    budget: &mut MemoryBudget,
    call: &mut Call<'_>,
) -> Result<(usize, bool), CmdError> {
    if insert.is_single {
        let is_new = filter.add(call.arg(insert.first_item), budget)?;
        call.reply.boolean(is_new);
        return Ok((1, is_new));
    }
    let (array, mut processed, mut is_changed) = (call.reply.defer(), 0, false);
    for item in call.args.from(insert.first_item) {
        match filter.add(item, budget) {
            Ok(is_new) => {
                call.reply.boolean(is_new);
                is_changed |= is_new;
                processed += 1;
            }
            Err(error) => {
                call.reply.error(&error.message());
                call.reply.close_array(array, processed + 1);
                return Ok((processed, is_changed));
            }
        }
    }
    call.reply.close_array(array, processed);
    Ok((processed, is_changed))
}

const EXISTS: DataCommand = Command::new(
    exists,
    Spec {
        name: "bf.exists",
        arity: 3,
        complexity: ONE_ITEM,
        summary: "Checks whether an item was probably added to a Bloom filter.",
        syntax: "key item",
        ..BF_READ
    },
);

/// Replies with one boolean per item. As in Redis, a key of another type counts as an empty filter.
fn exists(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let filter = ks.read_typed::<BloomFilter>(call.arg(1), call).unwrap_or(None);
    for item in call.args.from(2) {
        call.reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

const MEXISTS: DataCommand = Command::new(
    mexists,
    Spec {
        name: "bf.mexists",
        arity: -3,
        complexity: MANY_ITEMS,
        summary: "Checks for each item whether it was probably added to a Bloom filter.",
        syntax: "key item [item ...]",
        ..BF_READ
    },
);

fn mexists(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    call.reply.array(call.args.len() - 2);
    exists(ks, call)
}

const CARD: DataCommand = Command::new(
    card,
    Spec {
        name: "bf.card",
        arity: 2,
        acl: ACL_FAST,
        since: "2.4.4",
        summary: "Returns the number of items that were added to a Bloom filter.",
        syntax: "key",
        ..BF_READ
    },
);

fn card(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let items = ks.read_typed::<BloomFilter>(call.arg(1), call)?.map_or(0, BloomFilter::items);
    reply_count(call.reply, items);
    Ok(())
}

const INFO: DataCommand = Command::new(
    info,
    Spec {
        name: "bf.info",
        arity: -2,
        acl: ACL_FAST,
        summary: "Returns the parameters and statistics of a Bloom filter.",
        syntax: "key [<CAPACITY|SIZE|FILTERS|ITEMS|EXPANSION>:field]",
        ..BF_READ
    },
);

fn info(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 3 {
        return Err(wrong_arity(call.args));
    }
    let filter = ks.read_typed::<BloomFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
    // The overheads are those of Redis, so that both report the same size.
    let size = 32 + filter.arrays().map(|array| 64 + array.len() as u64).sum::<u64>();
    let mut fields = vec![
        ("capacity", "Capacity", Some(filter.capacity())),
        ("size", "Size", Some(size)),
        ("filters", "Number of filters", Some(filter.filters.len() as u64)),
        ("items", "Number of items inserted", Some(filter.items())),
        ("expansion", "Expansion rate", filter.is_scaling().then_some(filter.expansion.into())),
    ];
    fields.retain(|(option, ..)| call.args.len() == 2 || call.args.is(2, option));
    let has_names = fields.len() > 1 || call.reply.proto == Proto::Resp3;
    match fields.len() {
        0 => return Err(CmdError::Fixed("Invalid information value")),
        len if has_names => call.reply.map(len),
        len => call.reply.array(len),
    }
    for (_, name, value) in fields {
        if has_names {
            call.reply.status(name);
        }
        match value {
            Some(value) => reply_count(call.reply, value),
            None => call.reply.null(),
        }
    }
    Ok(())
}

const DEBUG: DataCommand = Command::new(
    debug,
    Spec {
        name: "bf.debug",
        arity: -1,
        summary: "Describes the sub-filters of a Bloom filter.",
        syntax: "key",
        ..BF_READ
    },
);

fn debug(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() != 2 {
        return Err(wrong_arity(call.args));
    }
    let bloom = ks.read_typed::<BloomFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
    let width = if bloom.options.contains(Options::HASH_64) { 64 } else { 32 };
    call.reply.array(1 + bloom.filters.len());
    call.reply.bulk(format!("size:{}", bloom.items()).as_bytes());
    for SubFilter { capacity, error_rate, hashes, bits, items, array, .. } in &bloom.filters {
        let (bytes, ratio) = (array.len(), format_error_rate(*error_rate));
        let line = format!(
            "bytes:{bytes} bits:{bits} hashes:{hashes} hashwidth:{width} capacity:{capacity} size:{items} ratio:{ratio}"
        );
        call.reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// Formats a number between 0 and 1 like `%g` in C.
fn format_error_rate(rate: f64) -> String {
    let rounded = format!("{rate:.5e}");
    match (rounded.parse::<f64>(), rounded.split_once("e-")) {
        (Ok(rate), Some((digits, exponent))) if rate < 1e-4 => {
            format!("{}e-{exponent:0>2}", digits.trim_end_matches('0').trim_end_matches('.'))
        }
        (parsed, _) => parsed.unwrap_or(rate).to_string(),
    }
}

const SCANDUMP: DataCommand = Command::new(
    scandump,
    Spec {
        name: "bf.scandump",
        arity: 3,
        complexity: "O(N) for a chunk of N bytes.",
        summary: "Returns the next chunk of a Bloom filter, for BF.LOADCHUNK.",
        syntax: "key iterator:integer",
        ..BF_READ
    },
);

fn scandump(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let filter = ks.read_typed::<BloomFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
    match integer(call.args, 2, "Second argument must be numeric")? {
        0 => reply_chunk(call.reply, HEADER_CURSOR, Some(&filter.header())),
        cursor => {
            let (cursor, chunk) = filter.chunk_after(cursor).unwrap_or((0, b""));
            reply_chunk(call.reply, cursor, Some(chunk));
        }
    }
    Ok(())
}

const LOADCHUNK: DataCommand = Command::new(
    loadchunk,
    Spec {
        name: "bf.loadchunk",
        arity: 4,
        keys: UPDATED_KEY,
        complexity: "O(N) for a chunk of N bytes.",
        summary: "Restores a chunk of a Bloom filter that BF.SCANDUMP returned.",
        syntax: "key iterator:integer data",
        undo: Undo::Repeat,
        ..BF_WRITE
    },
);

fn loadchunk(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (cursor, chunk) = (integer(call.args, 2, "ERR Second argument must be numeric")?, call.arg(3));
    if cursor == HEADER_CURSOR && !ks.exists_for_write::<BloomFilter>(call.arg(1), call)? {
        let filter = BloomFilter::from_header(chunk, &mut ks.memory_budget(call))?;
        store(ks, filter, call);
    } else {
        let mut filter = ks.write_typed::<BloomFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
        filter.load_chunk(cursor, chunk).map_err(|error| match error {
            ChunkError::Malformed => BAD_DATA,
            ChunkError::PastEnd => CmdError::Fixed("ERR invalid offset - no link found"),
            ChunkError::TooLong => CmdError::Fixed("ERR invalid chunk - Too big for current filter"),
        })?;
        record_write(call);
    }
    call.reply.ok();
    Ok(())
}
