//! RENAME, RENAMENX, COPY, MOVE and SWAPDB: moving or copying keys between names and databases.
//!
//! A key keeps its value and expire time and, unless it is copied, its LRU/LFU data. SWAPDB records a single effect,
//! from which the server notifies watching and blocked clients.
//!
//! Invariants: a value that is stored outside its entry is moved without being copied.
//!
//! Counterpart in C Redis: `renameGenericCommand`, `copyCommand`, `moveCommand`, `swapdbCommand`.

use redstart_base::millis::Millis;
use redstart_base::num;

use crate::call::effects::Replicate;
use crate::call::{Call, Class, CmdError, CmdResult, DbId, Event, Origin};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, Expire, Keyspace, NewValue, Removal, RemovedValue, ValueBuf, View, discard, event};
use crate::rdb;
use crate::value::{InlineEncoding, Value, ValueRef};

const RENAME_FROM: Event = Event::new(Class::GENERIC, "rename_from");
const RENAME_TO: Event = Event::new(Class::GENERIC, "rename_to");
const MOVE_FROM: Event = Event::new(Class::GENERIC, "move_from");
const MOVE_TO: Event = Event::new(Class::GENERIC, "move_to");
const COPY_TO: Event = Event::new(Class::GENERIC, "copy_to");

const SOURCE_KEY: KeySpec = KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE));

const RENAME_SPEC: Spec = Spec {
    arity: 3,
    acl: Categories::KEYSPACE,
    group: Group::Generic,
    since: "1.0.0",
    complexity: "O(1)",
    syntax: "key newkey",
    ..Spec::BASE
};

pub(crate) const RENAME: DataCommand = Command::new(
    rename,
    Spec {
        name: "rename",
        flags: WRITE,
        keys: &[SOURCE_KEY, KeySpec::one(2, KeyFlags::OW.or(KeyFlags::UPDATE))],
        summary: "Changes the name of a key, replacing any existing key with the new name.",
        undo: Undo::Repeat,
        ..RENAME_SPEC
    },
);

fn rename(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, newkey) = (call.arg(1), call.arg(2));
    ks.write(key, call).ok_or(CmdError::NoSuchKey)?;
    call.reply.ok();
    if key != newkey {
        // If the destination key has expired, this lookup deletes it first, with the usual notification and
        // propagation.
        ks.write(newkey, call);
        rename_key(ks, call);
    }
    Ok(())
}

pub(crate) const RENAMENX: DataCommand = Command::new(
    renamenx,
    Spec {
        name: "renamenx",
        flags: WRITE.or(FAST),
        keys: &[SOURCE_KEY, KeySpec::one(2, KeyFlags::OW.or(KeyFlags::INSERT))],
        summary: "Changes the name of a key if the new name is not in use.",
        history: &[("3.2.0", "Using the same name for the source and the destination is no longer an error.")],
        undo: Undo::SameReply,
        ..RENAME_SPEC
    },
);

fn renamenx(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (key, newkey) = (call.arg(1), call.arg(2));
    ks.write(key, call).ok_or(CmdError::NoSuchKey)?;
    let free = key != newkey && ks.write(newkey, call).is_none();
    if free {
        rename_key(ks, call);
    }
    call.reply.int(free as i64);
    Ok(())
}

fn rename_key(ks: &mut Keyspace, call: &mut Call<'_>) {
    let (db, key, newkey) = (call.db(), call.arg(1), call.arg(2));
    let old_type = ks.type_before_overwrite(db, newkey, call);
    move_entry(ks, (db, key), (db, newkey), call);
    ks.rename_links(db, key, newkey);
    call.notify(newkey, event::NEW);
    call.modified(key, RENAME_FROM, 1);
    call.modified(newkey, RENAME_TO, 0);
    ks.notify_overwritten(db, newkey, old_type, call);
}

pub(crate) const MOVE: DataCommand = Command::new(
    move_key,
    Spec {
        name: "move",
        arity: 3,
        flags: WRITE.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))],
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Moves a key to another database if that database has no key with the same name.",
        syntax: "key db",
        undo: Undo::Move,
        ..Spec::BASE
    },
);

fn move_key(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if ks.is_single_database_cluster() && call.caller.origin != Origin::Aof {
        return Err(CmdError::Fixed("ERR MOVE is not allowed in cluster mode"));
    }
    let (key, from, to) = (call.arg(1), call.db(), database(ks, call.arg(2))?);
    if is_hidden(ks, call, to) {
        return Err(CmdError::DbIndexOutOfRange);
    }
    if from == to {
        return Err(CmdError::SameObject);
    }
    let moves = ks.write(key, call).is_some() && ks.inspect_in(to, key, call).is_none();
    if moves {
        move_entry(ks, (from, key), (to, key), call);
        call.fx.notify(to, event::NEW, key);
        call.modified(key, MOVE_FROM, 1);
        call.modified_in(to, key, MOVE_TO, 0);
    }
    call.reply.int(moves as i64);
    Ok(())
}

/// Moves an existing key from one `(database, name)` to another, overwriting the destination.
fn move_entry(ks: &mut Keyspace, from: (DbId, &[u8]), to: (DbId, &[u8]), call: &mut Call<'_>) {
    let source = ks.db(from.0);
    let entry =
        source.entries.get(source.entries.hash(from.1), from.1).expect("the caller has checked that the key exists");
    let (access, expire) = (entry.access(), expire_of(entry));
    // A small value stored inside the key's entry is copied. A value with its own allocation is moved.
    let mut buf = Vec::new();
    let plain = if entry.external_len() == 0 { duplicate(entry, &mut buf) } else { NewValue::Bytes(b"") };
    let why = if from.0 == to.0 { Removal::Renamed } else { Removal::Moved };
    let value = match ks.remove(from.0, from.1, why).expect("the key was just looked up") {
        RemovedValue::Plain => plain,
        RemovedValue::Buffer(buffer) => NewValue::Owned(buffer),
        RemovedValue::Shared(shared) => NewValue::Shared(shared),
        RemovedValue::Object(object) => NewValue::Object(object),
    };
    if let Some(old) = ks.insert(to.0, to.1, value, expire, access, call.now) {
        discard(old, ks.settings.lazy_server_del, call.fx);
    }
}

fn expire_of(entry: EntryRef<'_>) -> Expire {
    entry.expires_at().map_or(Expire::Clear, Expire::At)
}

pub(crate) const COPY: DataCommand = Command::new(
    copy,
    Spec {
        name: "copy",
        arity: -3,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS)), KeySpec::one(2, KeyFlags::OW.or(KeyFlags::UPDATE))],
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "6.2.0",
        complexity: "O(1) for a string, O(N) for a collection of N elements.",
        summary: "Copies a key's value to another key.",
        syntax: "source destination [DB destination-db] [REPLACE]",
        undo: Undo::Copy,
        ..Spec::BASE
    },
);

fn copy(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (to, replace) = copy_options(ks, call)?;
    if is_hidden(ks, call, to) {
        return Err(match ks.is_single_database_cluster() {
            true => CmdError::Fixed("ERR Copying to another database is not allowed in cluster mode"),
            false => CmdError::DbIndexOutOfRange,
        });
    }
    let (key, newkey) = (call.arg(1), call.arg(2));
    if to == call.db() && key == newkey {
        return Err(CmdError::SameObject);
    }
    let mut buf = Vec::new();
    let now = Keyspace::field_clock(call);
    let found = ks.read(key, call).filter(|entry| !all_fields_expired(*entry, now));
    let copied = found.map(|entry| (duplicate(entry, &mut buf), expire_of(entry)));
    let Some((value, expire)) = copied else {
        call.reply.int(0);
        return Ok(());
    };
    if ks.inspect_in(to, newkey, call).is_some() && !replace {
        call.reply.int(0);
        return Ok(());
    }
    let old_type = ks.type_before_overwrite(to, newkey, call);
    ks.put_in(to, newkey, value, expire, call);
    call.fx.notify(to, event::NEW, newkey);
    call.modified_in(to, newkey, COPY_TO, 1);
    ks.notify_overwritten(to, newkey, old_type, call);
    if call.needs_propagation() {
        propagate_copy_of_vector_set(ks, to, call);
    }
    call.reply.int(1);
    Ok(())
}

/// The size of the largest vector set whose copy is propagated as RESTORE. A larger payload could exceed the output
/// buffer limit of the replicas.
const MAX_RESTORED_COPY_BYTES: usize = 16 << 20;

/// Propagates the new key as RESTORE if it is a vector set, because Redis cannot COPY that type.
fn propagate_copy_of_vector_set(ks: &mut Keyspace, to: DbId, call: &mut Call<'_>) {
    let (key, compress) = (call.arg(2), ks.settings.compress_dumps);
    let Some(entry) = ks.inspect_in(to, key, call) else { return };
    if let Some(value @ ValueRef::Module(module)) = entry.uncompressed_collection()
        && module.type_name() == "vectorset"
        && value.memory() <= MAX_RESTORED_COPY_BYTES
    {
        let payload = rdb::dump_payload(View::Object(value), compress);
        let expire_at = entry.expires_at().map_or(0, |at| at.0).to_string();
        call.fx.replicate = Replicate::Rewritten;
        call.fx.also_propagate(to, &[b"RESTORE", key, expire_at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
    }
}

/// Returns true if the entry is a hash whose fields have all expired but have not been deleted yet.
fn all_fields_expired(entry: EntryRef<'_>, now: Millis) -> bool {
    matches!(entry.uncompressed_collection(), Some(ValueRef::Hash(hash)) if hash.at(now).is_empty())
}

fn copy_options(ks: &mut Keyspace, call: &Call<'_>) -> Result<(DbId, bool), CmdError> {
    let (mut to, mut replace) = (call.db(), false);
    let mut i = 3;
    while i < call.args.len() {
        if call.args.is(i, "REPLACE") {
            replace = true;
        } else if call.args.is(i, "DB") && i + 1 < call.args.len() {
            i += 1;
            to = database(ks, call.arg(i))?;
        } else {
            return Err(CmdError::Syntax);
        }
        i += 1;
    }
    Ok((to, replace))
}

/// Returns a copy of the entry's value. `buf` holds the bytes of a small value that will be stored inside the new key's
/// entry.
fn duplicate<'t>(entry: EntryRef<'_>, buf: &'t mut Vec<u8>) -> NewValue<'t> {
    if let Some(value) = entry.decompressed_collection() {
        return NewValue::Object(Box::new(value));
    }
    match entry.view(&mut ValueBuf::new()) {
        View::Int(i) => NewValue::Int(i),
        View::Str(s) if entry.external_len() == 0 => {
            buf.extend_from_slice(s);
            NewValue::Bytes(buf)
        }
        View::Str(s) => NewValue::Owned(s.to_vec()),
        View::Object(_) => match entry.small() {
            // Store a copied hash with field TTLs as a heap object, so that its field expiry is tracked separately.
            Some((encoding @ InlineEncoding::ListpackEx, bytes)) => {
                NewValue::Object(Box::new(Value::from_inline(encoding, bytes.to_vec())))
            }
            Some((encoding, bytes)) => {
                buf.extend_from_slice(bytes);
                NewValue::Small(encoding, buf)
            }
            None => NewValue::Object(Box::new(
                entry.object().expect("a collection that is not inline is an object").clone(),
            )),
        },
    }
}

pub(crate) const SWAPDB: DataCommand = Command::new(
    swapdb,
    Spec {
        name: "swapdb",
        arity: 3,
        flags: WRITE.or(FAST),
        acl: Categories::KEYSPACE.or(Categories::DANGEROUS),
        group: Group::Server,
        since: "4.0.0",
        complexity: "O(N) for N clients that are watching or blocked on keys in either database.",
        summary: "Exchanges the contents of two databases.",
        syntax: "index1 index2",
        undo: Undo::SwapDatabases,
        ..Spec::BASE
    },
);

fn swapdb(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if ks.settings.cluster {
        return Err(CmdError::Fixed("ERR SWAPDB is not allowed in cluster mode"));
    }
    let index = |i: usize, bad| int32(call.arg(i)).map_err(|_| CmdError::Fixed(bad));
    let first = index(1, "ERR invalid first DB index")?;
    let second = index(2, "ERR invalid second DB index")?;
    let (first, second) = (database_at(ks, first)?, database_at(ks, second)?);
    if first != second {
        ks.swap(first, second);
        call.fx.swap(first, second);
    }
    call.fx.dirty += 1;
    call.reply.ok();
    Ok(())
}

/// Returns true if `db` is beyond `cluster-databases`. The AOF may use such a database, because the node checks after
/// loading that it is empty.
fn is_hidden(ks: &Keyspace, call: &Call<'_>, db: DbId) -> bool {
    db.0 as usize >= ks.selectable_databases && call.caller.origin != Origin::Aof
}

/// Parses a database index argument.
fn database(ks: &mut Keyspace, arg: &[u8]) -> Result<DbId, CmdError> {
    database_at(ks, int32(arg)?)
}

fn database_at(ks: &mut Keyspace, index: i32) -> Result<DbId, CmdError> {
    u64::try_from(index).ok().and_then(|index| ks.database(index)).ok_or(CmdError::DbIndexOutOfRange)
}

fn int32(arg: &[u8]) -> Result<i32, CmdError> {
    let value = num::parse_i64(arg).ok_or(CmdError::NotInteger)?;
    let bad = "ERR value is out of range, value must between -2147483648 and 2147483647";
    i32::try_from(value).map_err(|_| CmdError::Fixed(bad))
}
