//! DUMP and RESTORE: serializing and deserializing a value.
//!
//! This file handles the options, the expire time and the LRU/LFU data. [`crate::rdb::dump_payload`] defines the
//! payload format.
//!
//! Invariants: an existing key is replaced only after the whole payload has been parsed. RESTORE is propagated with an
//! absolute expire time.
//!
//! Counterpart in C Redis: `dumpCommand`, `restoreCommand`.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;
use redstart_base::resp::Argv;

use crate::call::{Args, Call, Class, CmdError, CmdResult, Event};
use crate::command::spec::*;
use crate::keyspace::{Expire, Keyspace, NewValue, Removal, ValueBuf, View, discard, event};
use crate::rdb::RdbErrorKind::{BadModuleValue, MissingDataType, ModuleType, NewerRecord};
use crate::rdb::{self, DowngradedPayload, PayloadError, RdbError, RdbWarning, ValueOwned};
use crate::value::{HashRef, Value, ValueRef};

const RESTORED: Event = Event::new(Class::GENERIC, "restore");

pub(crate) const DUMP: DataCommand = Command::new(
    dump,
    Spec {
        name: "dump",
        arity: 2,
        flags: READONLY,
        keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        acl: Categories::KEYSPACE,
        group: Group::Generic,
        since: "2.6.0",
        complexity: "O(1) to find the key, O(N) for a value of N elements or bytes.",
        summary: "Serializes the value of a key in the format that RESTORE accepts.",
        syntax: "key",
        tips: &["nondeterministic_output"],
        ..Spec::BASE
    },
);

fn dump(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let compress = ks.settings.compress_dumps;
    match ks.read(call.arg(1), call) {
        Some(entry) => call.reply.bulk(&rdb::dump_payload(entry.view(&mut ValueBuf::new()), compress)),
        None => call.reply.null(),
    }
    Ok(())
}

const RESTORE_SPEC: Spec = Spec {
    arity: -4,
    flags: WRITE.or(DENYOOM),
    keys: &[KeySpec::one(1, KeyFlags::OW.or(KeyFlags::UPDATE))],
    acl: Categories::KEYSPACE.or(Categories::DANGEROUS),
    complexity: "O(1) to create the key, plus O(N) for a value of N elements, or O(N*log(N)) for a sorted set.",
    summary: "Deserializes a DUMP payload and stores it in a key.",
    syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    ..Spec::BASE
};

pub(crate) const RESTORE: DataCommand = Command::new(
    restore,
    Spec {
        name: "restore",
        group: Group::Generic,
        since: "2.6.0",
        history: &[
            ("3.0.0", "New option: `REPLACE`."),
            ("5.0.0", "New option: `ABSTTL`."),
            ("5.0.0", "New options: `IDLETIME` and `FREQ`."),
        ],
        undo: Undo::Restore { is_migration: false },
        ..RESTORE_SPEC
    },
);

pub(crate) const RESTORE_ASKING: DataCommand = Command::new(
    restore,
    Spec {
        name: "restore-asking",
        flags: WRITE.or(DENYOOM).or(ASKING),
        group: Group::Server,
        since: "3.0.0",
        summary: "Like RESTORE, but also accepted for a cluster slot that is being imported.",
        history: &[
            ("3.0.0", "New option: `REPLACE`."),
            ("5.0.0", "New option: `ABSTTL`."),
            ("5.0.0", "New options: `IDLETIME` and `FREQ`."),
        ],
        undo: Undo::Restore { is_migration: true },
        ..RESTORE_SPEC
    },
);

/// The arguments of RESTORE other than the key and the payload.
#[derive(Default)]
pub struct Options {
    ttl: i64,
    replace: bool,
    absolute: bool,
    idle: Option<u64>,
    frequency: Option<u8>,
}

impl Options {
    fn parse(args: Args<'_>) -> Result<Options, CmdError> {
        let mut options = Options::default();
        let mut at = 4;
        while at < args.len() {
            let has_value = at + 1 < args.len();
            if args.is(at, "REPLACE") {
                options.replace = true;
            } else if args.is(at, "ABSTTL") {
                options.absolute = true;
            } else if args.is(at, "IDLETIME") && has_value && options.frequency.is_none() {
                at += 1;
                let error = CmdError::Fixed("ERR Invalid IDLETIME value, must be >= 0");
                options.idle = Some(u64::try_from(args.int(at)?).map_err(|_| error)?);
            } else if args.is(at, "FREQ") && has_value && options.idle.is_none() {
                at += 1;
                let error = CmdError::Fixed("ERR Invalid FREQ value, must be >= 0 and <= 255");
                options.frequency = Some(u8::try_from(args.int(at)?).map_err(|_| error)?);
            } else {
                return Err(CmdError::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }

    /// Returns the LRU/LFU bits for the new key. IDLETIME and FREQ apply only if they match the current maxmemory
    /// policy.
    fn access(&self, ks: &Keyspace) -> u32 {
        match (ks.access.lfu, self.frequency, self.idle) {
            (true, Some(frequency), _) => ks.access.bits_for_frequency(frequency),
            (false, _, Some(seconds)) => ks.access.bits_for_idle(seconds),
            _ => ks.access.initial_bits(),
        }
    }
}

fn restore(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let options = check_restore_args(ks, call)?;
    let value = rdb::parse_payload(call.arg(3), &ks.settings.limits, verifies_checksum(ks, call));
    store(ks, call, &options, value)
}

/// Returns true if RESTORE must verify the checksum. Only payloads from the master or the AOF may omit it.
pub fn verifies_checksum(ks: &Keyspace, call: &Call<'_>) -> bool {
    ks.settings.checksums && !(call.caller.must_obey() && rdb::lacks_checksum(call.arg(3)))
}

/// Runs the checks of RESTORE that precede parsing the payload, which can be slow.
pub fn check_restore_args(ks: &mut Keyspace, call: &mut Call<'_>) -> Result<Options, CmdError> {
    let mut options = Options::parse(call.args)?;
    if !options.replace && ks.write(call.arg(1), call).is_some() {
        return Err(CmdError::BusyKey);
    }
    options.ttl = call.args.int(2)?;
    if options.ttl < 0 {
        return Err(CmdError::Fixed("ERR Invalid TTL value, must be >= 0"));
    }
    Ok(options)
}

/// Completes RESTORE with `value`, the result of parsing the payload.
pub fn store(
    ks: &mut Keyspace,
    call: &mut Call<'_>,
    options: &Options,
    value: Result<ValueOwned, PayloadError>,
) -> CmdResult {
    let (key, db) = (call.arg(1), call.db());
    if !matches!(value, Err(PayloadError::VersionOrChecksum)) {
        call.fx.counts.payloads_checked += 1;
    }
    let value = value.map_err(|error| match error {
        PayloadError::VersionOrChecksum => CmdError::Fixed("ERR DUMP payload version or checksum are wrong"),
        PayloadError::BadData(RdbError {
            kind: kind @ (ModuleType(_) | BadModuleValue { .. } | MissingDataType(_) | NewerRecord(_)),
            ..
        }) => CmdError::text(format!("ERR Bad data format: {kind}")),
        PayloadError::BadData(damage) => {
            log::debug!("RESTORE rejected an invalid payload: {damage}");
            CmdError::Fixed("ERR Bad data format")
        }
    })?;
    let old_type = ks.type_before_overwrite(db, key, call);
    let old = ks.remove(db, key, Removal::Deleted);
    let existed = old.is_some();
    if let Some(removed) = old {
        discard(removed, ks.settings.lazy_server_del, call.fx);
    }
    let expire_at = match options.ttl {
        0 => None,
        at if options.absolute => Some(Millis(at)),
        ms => Some(call.now.plus(ms)),
    };
    if expire_at.is_some_and(|at| has_passed(at, ks, call)) {
        if existed {
            call.modified(key, event::DEL, 1);
            call.replicate_as(&[b"DEL", key]);
        }
        call.reply.ok();
        return Ok(());
    }
    if rdb::is_protected_from_eviction(call.arg(3)) {
        ks.restored_protected_keys += 1;
        // A migration can restore many such keys, so the warnings become rarer.
        if ks.restored_protected_keys.is_power_of_two() {
            log::warn!("RESTORE: {}", RdbWarning::EvictionProtectionLost(ks.restored_protected_keys));
        }
    }
    ks.restored_since_flush += 1;
    let access = options.access(ks);
    let is_repaired = was_repaired(&value);
    let value = match value {
        ValueOwned::Int(int) => NewValue::Int(int),
        ValueOwned::Bytes(ref bytes) if bytes.len() <= rdb::OWNED_FROM => NewValue::Bytes(bytes),
        ValueOwned::Bytes(bytes) => NewValue::Owned(bytes),
        ValueOwned::Object(object) => NewValue::Object(object),
    };
    ks.insert(db, key, value, expire_at.map_or(Expire::Clear, Expire::At), access, call.now);
    call.notify(key, event::NEW);
    propagate(ks, call, expire_at.filter(|_| !options.absolute), is_repaired);
    call.modified(key, RESTORED, 1);
    call.fx.keep_idle_time();
    ks.notify_overwritten(db, key, old_type, call);
    call.reply.ok();
    Ok(())
}

fn was_repaired(value: &ValueOwned) -> bool {
    let ValueOwned::Object(object) = value else { return false };
    matches!(&**object, Value::Module(value) if value.load_warning().is_some())
}

/// Returns true if `expire_at` has passed and the key should be deleted immediately. As with EXPIRE, a replica or a
/// server loading the AOF waits for the explicit DEL instead.
fn has_passed(expire_at: Millis, ks: &Keyspace, call: &Call<'_>) -> bool {
    expire_at <= call.now && !ks.settings.hide_expired && !call.caller.must_obey()
}

/// Propagates RESTORE with an absolute expire time. A payload from a newer release is converted to one that Redis 7.0
/// can read. Hash field expire times follow as HPEXPIREAT commands, because no payload format for them works in both
/// Redis and Valkey. A value that was repaired while loading is dumped again, because a replica may reject the
/// original.
fn propagate(ks: &mut Keyspace, call: &mut Call<'_>, expire_at: Option<Millis>, is_repaired: bool) {
    if !call.needs_propagation() {
        return;
    }
    let mut expiring = ExpiringFields::new();
    let downgraded = if is_repaired { DowngradedPayload::NeedsRedump } else { rdb::downgrade_payload(call.arg(3)) };
    let payload = match downgraded {
        DowngradedPayload::Unchanged => None,
        DowngradedPayload::NewFooter(payload) => Some(payload),
        DowngradedPayload::NeedsRedump => {
            let compress = ks.settings.compress_dumps;
            ks.inspect_in(call.db(), call.arg(1), call).map(|entry| match entry.view(&mut ValueBuf::new()) {
                View::Object(ValueRef::Hash(hash)) if hash.first_expire().is_some() => {
                    expiring = expiring_fields(hash);
                    rdb::dump_without_field_expiry(hash, compress)
                }
                value => rdb::dump_payload(value, compress),
            })
        }
    };
    if payload.is_none() && expire_at.is_none() {
        return;
    }
    let expire_at = expire_at.map(|at| at.0.to_string());
    let mut argv = Argv::new();
    for (i, arg) in call.args.iter().enumerate() {
        argv.push(match (i, &expire_at, &payload) {
            (2, Some(expire_at), _) => expire_at.as_bytes(),
            (3, _, Some(payload)) => payload,
            _ => arg,
        });
    }
    if expire_at.is_some() {
        argv.push(b"ABSTTL");
    }
    call.replicate_argv(argv);
    for (at, fields) in expiring {
        let (at, count) = (at.0.to_string(), fields.len().to_string());
        let mut args = vec![b"HPEXPIREAT", call.arg(1), at.as_bytes(), b"FIELDS", count.as_bytes()];
        args.extend(fields.iter().map(Vec::as_slice));
        call.replicate_as(&args);
    }
}

/// The fields of a hash that have an expire time, grouped by that time.
type ExpiringFields = BTreeMap<Millis, Vec<Vec<u8>>>;

fn expiring_fields(hash: HashRef<'_>) -> ExpiringFields {
    let mut expiring = ExpiringFields::new();
    for (field, _, at) in hash.iter_with_expires() {
        if let Some(at) = at {
            let mut name = Vec::new();
            field.write_to(&mut name);
            expiring.entry(at).or_default().push(name);
        }
    }
    expiring
}
