//! The CF commands.
//!
//! Invariants: the creation of a filter is propagated as a CF.RESERVE with all parameters, so that the directives of a
//! replica have no effect. Items that could not be inserted are not propagated, because a replica applies neither
//! `cf-max-expansions` nor `maxmemory`.
//!
//! Counterpart in C Redis: the `CF*_RedisCommand` functions in RedisBloom.

use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::filter::{CuckooFilter, InsertError, InsertLimits, MAX_FILTERS, Parameters};
use crate::probabilistic::chunks::{Chunked, HEADER_CURSOR, reply_chunk};
use crate::probabilistic::{
    CREATED_KEY, READ_SPEC, UPDATED_KEY, WRITE_SPEC, integer, integer_in, is_insert_option, max_capacity, record_write,
    reply_fields, store, tuning_in, wrong_arity,
};
use crate::{builtin, configured};

pub(super) const ALL: &[DataCommand] =
    &[ADD, ADDNX, COMPACT, COUNT, DEBUG, DEL, EXISTS, INFO, INSERT, INSERTNX, LOADCHUNK, MEXISTS, RESERVE, SCANDUMP];

const ACL_FAST: Categories = Categories::CUCKOO.or(Categories::FAST);
const LOOKUP: &str = "O(F), where F is the number of sub-filters";
const CF_READ: Spec = Spec { flags: READONLY.or(FAST), acl: Categories::CUCKOO, complexity: LOOKUP, ..READ_SPEC };
const CF_WRITE: Spec = Spec { acl: Categories::CUCKOO, ..WRITE_SPEC };
const ADD_SPEC: Spec = Spec {
    arity: 3,
    complexity: "O(F+I), where F is the number of sub-filters and I is MAXITERATIONS",
    syntax: "key item",
    ..CF_WRITE
};
const INSERT_SPEC: Spec = Spec {
    arity: -4,
    complexity: "O(N*(F+I)) for N items and F sub-filters, where I is MAXITERATIONS.",
    syntax: "key [CAPACITY capacity:integer] [NOCREATE] ITEMS item ...",
    ..CF_WRITE
};

const NOT_FOUND: CmdError = CmdError::Fixed("ERR not found");
const KEY_EXISTS: CmdError = CmdError::Fixed("ERR item exists");

fn default_parameters(ks: &Keyspace) -> Parameters {
    Parameters {
        bucket_size: configured::integer(ks, &builtin::CF_BUCKET_SIZE) as u8,
        max_iterations: configured::integer(ks, &builtin::CF_MAX_ITERATIONS) as u16,
        expansion: configured::integer(ks, &builtin::CF_EXPANSION_FACTOR) as u16,
    }
}

fn min_capacity(parameters: Parameters) -> u64 {
    2 * u64::from(parameters.bucket_size)
}

/// Stores an empty filter under the key at argument 1, and propagates its creation.
fn create(ks: &mut Keyspace, filter: CuckooFilter, capacity: u64, call: &mut Call<'_>) {
    let Parameters { bucket_size, max_iterations, expansion } = filter.parameters;
    store(ks, filter, call);
    let options = format!("{capacity} BUCKETSIZE {bucket_size} MAXITERATIONS {max_iterations} EXPANSION {expansion}");
    let mut command = vec![b"CF.RESERVE".as_slice(), call.arg(1)];
    command.extend(options.split(' ').map(str::as_bytes));
    call.replicate_as(&command);
}

const RESERVE: DataCommand = Command::new(
    reserve,
    Spec {
        name: "cf.reserve",
        arity: -3,
        keys: CREATED_KEY,
        acl: ACL_FAST,
        summary: "Creates an empty Cuckoo filter with a given capacity.",
        syntax: "key capacity:integer [BUCKETSIZE bucketsize:integer] [MAXITERATIONS maxiterations:integer] \
                 [EXPANSION expansion:integer]",
        undo: Undo::Create,
        ..CF_WRITE
    },
);

fn reserve(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (args, mut parameters) = (call.args, default_parameters(ks));
    if args.len() % 2 == 0 {
        return Err(wrong_arity(args));
    }
    integer(args, 2, "Bad capacity")?;
    // Like Redis, ignore unknown options.
    for at in (4..args.len()).step_by(2) {
        if args.is(at - 1, "bucketsize") {
            integer(args, at, "Couldn't parse BUCKETSIZE")?;
            parameters.bucket_size =
                tuning_in(call, at, 1..=255, "BUCKETSIZE: value must be in the range [1, 255]")? as u8;
        } else if args.is(at - 1, "maxiterations") {
            integer(args, at, "Couldn't parse MAXITERATIONS")?;
            let message = "MAXITERATIONS: value must be in the range [1, 65535]";
            parameters.max_iterations = tuning_in(call, at, 1..=65_535, message)? as u16;
        } else if args.is(at - 1, "expansion") {
            integer(args, at, "Couldn't parse EXPANSION")?;
            let message = "EXPANSION: value must be in the range [0, 32768]";
            parameters.expansion = tuning_in(call, at, 0..=32_768, message)? as u16;
        }
    }
    let message = "Capacity must be in the range [2 * BUCKETSIZE, 1073741824]";
    let capacity = integer_in(args, 2, min_capacity(parameters)..=max_capacity(call), message)?;
    if ks.exists_for_write::<CuckooFilter>(call.arg(1), call)? {
        return Err(KEY_EXISTS);
    }
    let filter = CuckooFilter::new(capacity, parameters, &mut ks.memory_budget(call))?;
    create(ks, filter, capacity, call);
    call.reply.ok();
    Ok(())
}

const ADD: DataCommand = Command::new(
    |ks, call| insert_items(ks, call, InsertArgs::SINGLE),
    Spec {
        name: "cf.add",
        summary: "Adds an item to a Cuckoo filter. Creates the filter if the key does not exist.",
        undo: Undo::Repeat,
        ..ADD_SPEC
    },
);

const ADDNX: DataCommand = Command::new(
    |ks, call| insert_items(ks, call, InsertArgs { is_nx: true, ..InsertArgs::SINGLE }),
    Spec {
        name: "cf.addnx",
        summary: "Adds an item to a Cuckoo filter, unless it seems to be there.",
        undo: Undo::Repeat,
        ..ADD_SPEC
    },
);

const INSERT: DataCommand = Command::new(
    |ks, call| insert_items(ks, call, parse_insert(ks, call)?),
    Spec {
        name: "cf.insert",
        summary: "Adds items to a Cuckoo filter. Can create the filter with a given capacity.",
        undo: Undo::Repeat,
        ..INSERT_SPEC
    },
);

const INSERTNX: DataCommand = Command::new(
    |ks, call| insert_items(ks, call, InsertArgs { is_nx: true, ..parse_insert(ks, call)? }),
    Spec {
        name: "cf.insertnx",
        summary: "Adds the items that do not seem to be in a Cuckoo filter. Can create the filter.",
        undo: Undo::Repeat,
        ..INSERT_SPEC
    },
);

#[derive(Clone, Copy)]
struct InsertArgs {
    capacity: Option<u64>,
    may_create: bool,
    /// The index of the first item among the arguments.
    first_item: usize,
    /// True if the reply is a single value instead of an array.
    is_single: bool,
    /// True if items that the filter seems to contain are skipped.
    is_nx: bool,
}

impl InsertArgs {
    const SINGLE: InsertArgs =
        InsertArgs { capacity: None, may_create: true, first_item: 2, is_single: true, is_nx: false };
}

fn parse_insert(ks: &Keyspace, call: &Call<'_>) -> Result<InsertArgs, CmdError> {
    let (args, mut insert, mut at): (Args<'_>, _, _) = (call.args, InsertArgs::SINGLE, 2);
    while !is_insert_option(call, at, "items", 1) {
        if at + 1 >= args.len() {
            return Err(wrong_arity(args));
        } else if is_insert_option(call, at, "nocreate", 1) {
            insert.may_create = false;
        } else if is_insert_option(call, at, "capacity", 1) {
            at += 1;
            integer(args, at, "Bad capacity")?;
            // The master has checked the capacity against its own bucket size.
            let min = if call.caller.must_obey() { 1 } else { min_capacity(default_parameters(ks)) };
            let message = "Capacity must be in the range [cf-bucket-size * 2, 1073741824]";
            insert.capacity = Some(integer_in(args, at, min..=max_capacity(call), message)?);
        } else {
            return Err(CmdError::Fixed("Unknown argument received"));
        }
        at += 1;
    }
    if at + 1 == args.len() {
        return Err(wrong_arity(args));
    }
    Ok(InsertArgs { first_item: at + 1, is_single: false, ..insert })
}

fn insert_items(ks: &mut Keyspace, call: &mut Call<'_>, insert: InsertArgs) -> CmdResult {
    let max_filters = match call.caller.must_obey() {
        true => MAX_FILTERS,
        false => configured::integer(ks, &builtin::CF_MAX_EXPANSIONS) as usize,
    };
    let (key, mut limits) = (call.arg(1), InsertLimits::new(ks.memory_budget(call), max_filters));
    let is_created = !ks.exists_for_write::<CuckooFilter>(key, call)? && insert.may_create;
    if is_created {
        let parameters = default_parameters(ks);
        let capacity = insert.capacity.unwrap_or_else(|| configured::integer(ks, &builtin::CF_INITIAL_SIZE).into());
        let capacity = capacity.max(min_capacity(parameters));
        let filter = CuckooFilter::new(capacity, parameters, &mut limits.memory)?;
        create(ks, filter, capacity, call);
    }
    let mut filter = ks.write_typed::<CuckooFilter>(key, call)?.ok_or(NOT_FOUND)?;
    if filter.filters.len() >= max_filters.max(2) && !call.caller.must_obey() {
        return Err(CmdError::Fixed("Maximum expansions reached"));
    }
    if insert.is_single {
        let is_added = insert_one(&mut filter, call.arg(2), insert, &mut limits).map_err(|error| match error {
            InsertError::Full => CmdError::Fixed("Filter is full"),
            InsertError::Memory(error) => error,
        })?;
        call.reply.boolean(is_added);
        if is_created {
            call.replicate_as(&[call.arg(0), key, call.arg(2)]);
        } else if is_added {
            record_write(call);
        }
    } else {
        insert_many(&mut filter, insert, &mut limits, call);
    }
    Ok(())
}

/// Returns true if `item` was inserted, and false if it was skipped.
fn insert_one(
    filter: &mut CuckooFilter,
    item: &[u8],
    insert: InsertArgs,
    limits: &mut InsertLimits,
) -> Result<bool, InsertError> {
    if insert.is_nx && filter.contains(item) { Ok(false) } else { filter.insert(item, limits).map(|()| true) }
}

/// Inserts the items of the request, replies with an array, and propagates the items that were inserted.
fn insert_many(filter: &mut CuckooFilter, insert: InsertArgs, limits: &mut InsertLimits, call: &mut Call<'_>) {
    let mut command = vec![b"CF.INSERT".as_slice(), call.arg(1), b"NOCREATE", b"ITEMS"];
    let first_item = command.len();
    call.reply.array(call.args.len() - insert.first_item);
    for item in call.args.from(insert.first_item) {
        let result = insert_one(filter, item, insert, limits);
        command.extend((result == Ok(true)).then_some(item));
        match result {
            Ok(is_added) if insert.is_nx => call.reply.int(is_added.into()),
            Ok(is_added) => call.reply.boolean(is_added),
            Err(InsertError::Full) => call.reply.int(-1),
            Err(InsertError::Memory(error)) => call.reply.error(&error.message()),
        }
    }
    if command.len() > first_item {
        record_write(call);
        call.replicate_as(&command);
    }
}

const DEL: DataCommand = Command::new(
    del,
    Spec {
        name: "cf.del",
        arity: 3,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        complexity: LOOKUP,
        summary: "Removes one copy of an item from a Cuckoo filter.",
        syntax: "key item",
        undo: Undo::Repeat,
        ..CF_WRITE
    },
);

fn del(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let mut filter = ks.write_typed::<CuckooFilter>(call.arg(1), call)?.ok_or(CmdError::Fixed("Not found"))?;
    let is_deleted = filter.delete(call.arg(2));
    if is_deleted {
        record_write(call);
    }
    call.reply.boolean(is_deleted);
    Ok(())
}

// Redis marks this command as read-only, which lets a client change the filter on a read-only replica.
const COMPACT: DataCommand = Command::new(
    compact,
    Spec {
        name: "cf.compact",
        arity: -1,
        flags: WRITE.or(FAST),
        keys: UPDATED_KEY,
        complexity: "O(N*F) for N items and F sub-filters.",
        summary: "Moves the items of a Cuckoo filter into earlier sub-filters, and frees the emptied ones.",
        syntax: "key",
        undo: Undo::Repeat,
        ..CF_WRITE
    },
);

fn compact(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() != 2 {
        return Err(wrong_arity(call.args));
    }
    let filter = ks.write_typed::<CuckooFilter>(call.arg(1), call)?;
    filter.ok_or(CmdError::Fixed("Cuckoo filter was not found"))?.compact(true);
    record_write(call);
    call.reply.ok();
    Ok(())
}

const EXISTS: DataCommand = Command::new(
    exists,
    Spec {
        name: "cf.exists",
        arity: 3,
        summary: "Checks whether an item is probably in a Cuckoo filter.",
        syntax: "key item",
        ..CF_READ
    },
);

/// Replies with one boolean per item. As in Redis, a key of another type counts as an empty filter.
fn exists(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let filter = ks.read_typed::<CuckooFilter>(call.arg(1), call).unwrap_or(None);
    for item in call.args.from(2) {
        call.reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

const MEXISTS: DataCommand = Command::new(
    mexists,
    Spec {
        name: "cf.mexists",
        arity: -3,
        complexity: "O(N*F) for N items and F sub-filters.",
        summary: "Checks for each item whether it is probably in a Cuckoo filter.",
        syntax: "key item [item ...]",
        ..CF_READ
    },
);

fn mexists(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    call.reply.array(call.args.len() - 2);
    exists(ks, call)
}

const COUNT: DataCommand = Command::new(
    count,
    Spec {
        name: "cf.count",
        arity: 3,
        summary: "Estimates the number of copies of an item in a Cuckoo filter.",
        syntax: "key item",
        ..CF_READ
    },
);

fn count(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let filter = ks.read_typed::<CuckooFilter>(call.arg(1), call).unwrap_or(None);
    call.reply.len_of(filter.map_or(0, |filter| filter.count(call.args.get(2))));
    Ok(())
}

const INFO: DataCommand = Command::new(
    info,
    Spec {
        name: "cf.info",
        arity: 2,
        acl: ACL_FAST,
        summary: "Returns the parameters and statistics of a Cuckoo filter.",
        syntax: "key",
        ..CF_READ
    },
);

fn info(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let filter = ks.read_typed::<CuckooFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
    let fields = [
        // The overheads are those of Redis, so that both report the same size.
        ("Size", 40 + filter.arrays().map(|array| 16 + array.len() as u64).sum::<u64>()),
        ("Number of buckets", filter.filters[0].buckets),
        ("Number of filters", filter.filters.len() as u64),
        ("Number of items inserted", filter.items),
        ("Number of items deleted", filter.deletions),
        ("Bucket size", filter.parameters.bucket_size.into()),
        ("Expansion rate", filter.parameters.expansion.into()),
        ("Max iterations", filter.parameters.max_iterations.into()),
    ];
    call.reply.map(fields.len());
    reply_fields(call.reply, &fields);
    Ok(())
}

const DEBUG: DataCommand = Command::new(
    debug,
    Spec { name: "cf.debug", arity: -1, summary: "Describes a Cuckoo filter in one line.", syntax: "key", ..CF_READ },
);

fn debug(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() != 2 {
        return Err(wrong_arity(call.args));
    }
    let CuckooFilter { parameters, filters, items, deletions } =
        ks.read_typed::<CuckooFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
    let Parameters { bucket_size, max_iterations, expansion } = parameters;
    let (buckets, count) = (filters[0].buckets, filters.len());
    let line = format!(
        "bktsize:{bucket_size} buckets:{buckets} items:{items} deletes:{deletions} filters:{count} \
         max_iterations:{max_iterations} expansion:{expansion}"
    );
    call.reply.bulk(line.as_bytes());
    Ok(())
}

const SCANDUMP: DataCommand = Command::new(
    scandump,
    Spec {
        name: "cf.scandump",
        arity: 3,
        complexity: "O(N) for a chunk of N bytes.",
        summary: "Returns the next chunk of a Cuckoo filter, for CF.LOADCHUNK.",
        syntax: "key iterator:integer",
        ..CF_READ
    },
);

fn scandump(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let cursor = integer_in(call.args, 2, 0..=u64::MAX, "Invalid position")? as i64;
    let filter = ks.read_typed::<CuckooFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
    // As in Redis, a filter without items has no chunks.
    match filter.chunk_after(cursor) {
        _ if filter.items == 0 => reply_chunk(call.reply, 0, None),
        Some((cursor, chunk)) => reply_chunk(call.reply, cursor, Some(chunk)),
        None if cursor == 0 => reply_chunk(call.reply, HEADER_CURSOR, Some(&filter.header())),
        None => reply_chunk(call.reply, 0, None),
    }
    Ok(())
}

const LOADCHUNK: DataCommand = Command::new(
    loadchunk,
    Spec {
        name: "cf.loadchunk",
        arity: 4,
        keys: UPDATED_KEY,
        complexity: "O(N) for a chunk of N bytes.",
        summary: "Restores a chunk of a Cuckoo filter that CF.SCANDUMP returned.",
        syntax: "key iterator:integer data",
        undo: Undo::Repeat,
        ..CF_WRITE
    },
);

fn loadchunk(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (cursor, chunk) = (integer_in(call.args, 2, 1..=u64::MAX, "Invalid position")? as i64, call.arg(3));
    if cursor == HEADER_CURSOR {
        if ks.exists_for_write::<CuckooFilter>(call.arg(1), call)? {
            return Err(KEY_EXISTS);
        }
        let filter = CuckooFilter::from_header(chunk, &mut ks.memory_budget(call))?;
        store(ks, filter, call);
    } else {
        let mut filter = ks.write_typed::<CuckooFilter>(call.arg(1), call)?.ok_or(NOT_FOUND)?;
        filter.load_chunk(cursor, chunk).map_err(|_| CmdError::Fixed("Couldn't load chunk!"))?;
        record_write(call);
    }
    call.reply.ok();
    Ok(())
}
