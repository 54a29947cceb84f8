//! The keyspace: all databases, with typed access to keys, expiry and LRU/LFU tracking.
//!
//! Every key lookup and modification goes through this module, which keeps expire times, access bits and hit counts
//! consistent. Side effects such as propagation and notifications are recorded in [`Effects`]. Suggested reading order:
//! `entry` (byte layout), `entries` (ownership), `db` (expire times), this file (lookup rules), `value_guard`
//! (collections).
//!
//! Invariants: every modification happens inside a [`Call`]. An expired key is never visible; looking it up deletes it,
//! propagates a `DEL` and raises the `expired` event. Every function that can modify a key records it in the stream of
//! key changes (`changes`).
//!
//! Counterpart in C Redis: `db.c`, `expire.c`.

pub mod access;
pub(crate) mod budget;
pub(crate) mod by_slot;
pub(crate) mod changes;
pub mod compact;
pub mod compression;
mod databases;
pub mod db;
mod db_list;
pub(crate) mod entries;
pub(crate) mod entry;
pub mod evict;
mod key_sample;
mod links;
mod overwrite;
mod queries;
mod stream_waiters;
pub(crate) mod value_guard;

pub use access::AccessClock;
pub use budget::MemoryBudget;
pub(crate) use budget::MemoryLimit;
pub use changes::{Change, DbChange, Removal};
pub use db::{Db, Expire, Replaced};
pub(crate) use db::{ExpireStep, FieldExpireStep, KeyEntry, LookupResult};
pub use entries::Entries;
pub(crate) use entries::EntryMut;
pub use entry::{EntryRef, NewValue, RemovedValue, ValueBuf, View};
pub use key_sample::KeySample;
pub use value_guard::ValueGuard;

use std::collections::BTreeMap;

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::rng::Rng;
use redstart_base::shared_bytes::SHARED_MIN;

use self::changes::{ChangeLog, KeyChange};
use self::db_list::DbList;
use crate::call::effects::{Subkeys, Touched};
use crate::call::{Args, Call, Class, CmdError, DbId, Effects, Event, Garbage};
use crate::value::{Limits, Typed, Value};

/// A function that appends the collation key of a string. Strings sort in the byte order of their collation keys.
pub type SortKey = fn(&[u8], &mut Vec<u8>);

/// The parts of the configuration and of the server's role that the keyspace depends on.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `lazyfree-lazy-user-del`: DEL behaves like UNLINK.
    pub lazy_user_del: bool,
    /// `lazyfree-lazy-server-del`: values are freed on the background thread when a command replaces them.
    pub lazy_server_del: bool,
    /// `lazyfree-lazy-expire`: expired values are freed on the background thread, and the deletion is propagated as
    /// UNLINK.
    pub lazy_expire: bool,
    /// `rdbcompression`: DUMP compresses long strings.
    pub compress_dumps: bool,
    /// Replica behaviour: an expired key is hidden from reads but kept until the master deletes it or a client writes
    /// to it.
    pub hide_expired: bool,
    /// Disables updates of the keys' LRU/LFU bits, to avoid copy-on-write while a forked child is running.
    pub(crate) freeze_access: bool,
    /// `proto-max-bulk-len`: the maximum length of a string, in bytes.
    pub max_string: u64,
    /// Integers below this value are reported as shared by OBJECT REFCOUNT, as in Redis 7.0.
    pub shared_integers: i64,
    /// `cluster-enabled`: only database 0 can be used.
    pub cluster: bool,
    /// `compat-version 8.8`: XINFO STREAM has the fields of idempotent producers even for streams that have none.
    pub always_reports_producers: bool,
    /// Whether active expiry runs. Set by DEBUG SET-ACTIVE-EXPIRE.
    pub active_expire: bool,
    /// Whether the checksums of files and payloads are verified. Set by DEBUG SET-SKIP-CHECKSUM-VALIDATION.
    pub checksums: bool,
    /// The collation for `locale-collate`. If `None`, strings are compared bytewise.
    pub sort_key: Option<SortKey>,
    /// The size limits of the compact collection encodings.
    pub limits: Limits,
    pub memory_limit: MemoryLimit,
    /// The values of the module directives that differ from their defaults, by name.
    pub module_values: BTreeMap<&'static str, f64>,
    /// The same for the module directives whose values are text.
    pub module_texts: BTreeMap<&'static str, String>,
}

/// The number of small integers that Redis 7.0 shares.
pub const SHARED_INTEGERS: i64 = 10_000;

impl Settings {
    fn new(seed: HashSeed) -> Settings {
        Settings {
            lazy_user_del: false,
            lazy_server_del: false,
            lazy_expire: false,
            compress_dumps: true,
            hide_expired: false,
            freeze_access: false,
            max_string: 512 << 20,
            shared_integers: SHARED_INTEGERS,
            cluster: false,
            always_reports_producers: false,
            active_expire: true,
            checksums: true,
            sort_key: None,
            limits: Limits::new(seed),
            memory_limit: MemoryLimit::NONE,
            module_values: BTreeMap::new(),
            module_texts: BTreeMap::new(),
        }
    }
}

/// The purpose of a key lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LookupMode {
    Read,
    Write,
    /// The value is about to be overwritten. Does not count as an access for LRU/LFU.
    Replace,
    /// An internal lookup by the server. Does not count as an access for LRU/LFU.
    Inspect,
}

pub struct Keyspace {
    /// The allocated databases. Those beyond the initial ones are created on demand by [`Keyspace::database`].
    /// Private, so that no other module can change a key without a record in `changes`.
    dbs: DbList,
    changes: ChangeLog,
    /// The number of databases that a loaded file may use. At least `databases`, also in cluster mode, so that the AOF
    /// of a former standalone server can be replayed.
    pub databases: usize,
    /// The number of databases that clients and a master may use: `databases`, or `cluster-databases` in cluster mode.
    pub selectable_databases: usize,
    pub access: AccessClock,
    pub settings: Settings,
    pub rng: Rng,
    pub eviction_history: evict::History,
    pub compaction: compact::Compaction,
    /// The number of keys that RESTORE has stored without the protection from eviction that their payloads asked for.
    pub(crate) restored_protected_keys: u64,
    /// The number of keys that RESTORE has stored since the last flush that removed keys.
    pub restored_since_flush: u64,
    /// A reusable buffer into which `ValueGuard` copies a small collection from its entry in order to modify it.
    scratch: Vec<u8>,
}

/// The number of databases allocated at startup. Each takes about 2 KB, and all periodic tasks visit it.
const INITIAL_DATABASES: usize = 16;

/// Thresholds for freeing a value on the background thread, as the number of `free` calls that the value needs.
/// `LAZY_EFFORT` applies when lazy freeing is enabled. `SYNC_FREE_EFFORT` applies otherwise, so that the event loop
/// never stalls for more than about 1 ms: freeing a block that is not in the CPU cache takes up to 0.8 us.
const LAZY_EFFORT: usize = 64;
const SYNC_FREE_EFFORT: usize = 1024;
/// The size in bytes from which a string buffer is freed on the background thread when lazy freeing is enabled.
const LAZY_BYTES: usize = 256 * 1024;
/// The same without lazy freeing.
const SYNC_FREE_BYTES: usize = 64 * 1024 * 1024;
/// A database with more keys than this is always freed on the background thread.
const SYNC_FREE_KEYS: usize = 4096;
/// The limits for a database whose values must be freed one by one. They are low, because FLUSHALL frees many databases.
const SYNC_WALK_EFFORT: usize = 64;
const SYNC_WALK_BYTES: usize = 256 * 1024;

pub mod event {
    //! Keyspace notification events that more than one command family raises.
    use super::{Class, Event};

    pub const DEL: Event = Event::new(Class::GENERIC, "del");
    pub(crate) const EXPIRED: Event = Event::new(Class::EXPIRED, "expired");
    pub(crate) const EXPIRE: Event = Event::new(Class::GENERIC, "expire");
    pub(crate) const PERSIST: Event = Event::new(Class::GENERIC, "persist");
    /// Keyspace event: fields of a hash have expired.
    pub(crate) const FIELD_EXPIRED: Event = Event::new(Class::HASH, "hexpired");
    pub(crate) const KEY_MISS: Event = Event::new(Class::KEY_MISS, "keymiss");
    pub const NEW: Event = Event::new(Class::NEW, "new");
}

impl Keyspace {
    pub fn new(databases: usize, seed: u64) -> Keyspace {
        let hash_seed = HashSeed::new(seed);
        Keyspace {
            dbs: (0..databases.min(INITIAL_DATABASES)).map(|_| Db::new(hash_seed)).collect(),
            changes: ChangeLog::default(),
            databases,
            selectable_databases: databases,
            access: AccessClock::new(),
            settings: Settings::new(hash_seed),
            rng: Rng::new(seed ^ 0x9e37_79b9_7f4a_7c15),
            eviction_history: evict::History::default(),
            compaction: compact::Compaction::default(),
            restored_protected_keys: 0,
            restored_since_flush: 0,
            scratch: Vec::new(),
        }
    }

    /// Enables cluster mode, which indexes keys by hash slot. Must be called once, before any key is added.
    pub fn enable_cluster_mode(&mut self, databases: usize, slot_of: by_slot::SlotOf) {
        self.settings.cluster = true;
        self.selectable_databases = databases;
        self.databases = self.databases.max(databases);
        self.dbs.for_each(|db| db.entries.enable_slot_index(slot_of));
    }

    /// Returns true in a cluster that has only database 0, as a Redis cluster does.
    pub fn is_single_database_cluster(&self) -> bool {
        self.settings.cluster && self.selectable_databases == 1
    }

    /// Like [`Keyspace::database`], for a database that a client or the master names.
    pub fn selectable_database(&mut self, number: u64) -> Option<DbId> {
        if number < self.selectable_databases as u64 { self.database(number) } else { None }
    }

    /// Returns the id of database `number`, or `None` if it is out of range. Allocates the database on first use, so
    /// every database number from external input must go through this function.
    pub fn database(&mut self, number: u64) -> Option<DbId> {
        let index = usize::try_from(number).ok().filter(|index| *index < self.databases)?;
        while self.dbs.len() <= index {
            let mut db = self.dbs[0].empty_like();
            db.entries.set_resize_paused(self.settings.freeze_access);
            self.dbs.push(db);
        }
        Some(DbId(index as u32))
    }

    #[inline]
    pub fn db(&self, id: DbId) -> &Db {
        &self.dbs[id.0 as usize]
    }

    /// Looks up a key for reading. Counts the hit or miss, deletes the key if it has expired, and records the access.
    // Not inlined into callers. The lookup is inlined here instead, because this function's result fits in a register,
    // while the lookup's intermediate results do not.
    #[inline(never)]
    pub fn read(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        self.lookup_for_read(key, call).map(EntryMut::into_entry)
    }

    /// Like [`Keyspace::read`], and prepares the entry for `EntryRef::buffered_collection`.
    #[inline(never)]
    fn read_buffered(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        let mut entry = self.lookup_for_read(key, call)?;
        entry.fill_read_buffer();
        Some(entry.into_entry())
    }

    #[inline(always)]
    fn lookup_for_read(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryMut<'_>> {
        match self.lookup(call.db(), key, call, LookupMode::Read) {
            Some(entry) => {
                call.fx.counts.hits += 1;
                Some(entry)
            }
            None => {
                call.fx.counts.misses += 1;
                call.notify(key, event::KEY_MISS);
                None
            }
        }
    }

    /// Looks up a key for writing, without counting a hit or miss. An expired key is always deleted, even on a replica,
    /// where a read would only hide it. The old key is then also gone wherever the write is replayed.
    pub fn write(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryMut<'_>> {
        self.lookup(call.db(), key, call, LookupMode::Write)
    }

    /// Looks up a key without recording an access or counting a hit or miss (for OBJECT, TTL and the server's own
    /// existence checks).
    pub fn inspect(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        self.lookup(call.db(), key, call, LookupMode::Inspect).map(EntryMut::into_entry)
    }

    pub fn inspect_in(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        self.lookup(db, key, call, LookupMode::Inspect).map(EntryMut::into_entry)
    }

    #[inline(always)]
    fn lookup(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>, mode: LookupMode) -> Option<EntryMut<'_>> {
        let Keyspace { dbs, changes, access, settings, rng, .. } = self;
        let dbs = &mut dbs[db.0 as usize];
        if settings.hide_expired
            && matches!(mode, LookupMode::Read | LookupMode::Inspect)
            && !call.caller.ignores_expiry()
        {
            return lookup_hiding_expired(dbs, key, call.now);
        }
        let now = if call.caller.ignores_expiry() { Millis(i64::MIN) } else { call.now };
        match dbs.lookup(hash_of(dbs, key, call), key, now) {
            LookupResult::Absent => None,
            LookupResult::Present(mut entry) => {
                if matches!(mode, LookupMode::Read | LookupMode::Write) {
                    record_access(&mut entry, true, access, settings, rng, call);
                }
                if mode == LookupMode::Write {
                    changes.record(db, key, KeyChange::Write);
                }
                Some(entry)
            }
            LookupResult::Expired(removed) => {
                discard_expired(removed, settings.lazy_expire, call.fx);
                on_key_expired(settings.lazy_expire, db, key, changes, call.fx);
                None
            }
        }
    }

    /// Returns the value of `key` as a `T`, or `WRONGTYPE`.
    #[inline]
    pub fn read_typed<T: Typed>(&mut self, key: &[u8], call: &mut Call<'_>) -> Result<Option<T::Ref<'_>>, CmdError> {
        match self.read_buffered(key, call).map(EntryRef::buffered_collection) {
            None => Ok(None),
            Some(Some(value)) => T::of(value).map(Some).ok_or(CmdError::WrongType),
            Some(None) => Err(CmdError::WrongType),
        }
    }

    /// Returns the value of `key` as a mutable `T`, or `WRONGTYPE`.
    // The functions that return a `ValueGuard` are inlined so that the large guard is constructed in the caller's
    // frame.
    #[inline(always)]
    pub fn write_typed<'k, T: Typed>(
        &'k mut self,
        key: &'k [u8],
        call: &mut Call<'_>,
    ) -> Result<Option<ValueGuard<'k, T>>, CmdError> {
        let (key_entry, scratch, _) = self.key_entry(key, false, call);
        match key_entry.entry() {
            None => Ok(None),
            Some(_) => ValueGuard::existing(key_entry, key, scratch).map(Some).ok_or(CmdError::WrongType),
        }
    }

    /// Returns whether `key` exists, or `WRONGTYPE` if it does not hold a `T`. Looks the key up like
    /// [`Keyspace::write_typed`], but does not copy a small value out of its entry.
    pub fn exists_for_write<T: Typed>(&mut self, key: &[u8], call: &mut Call<'_>) -> Result<bool, CmdError> {
        let mut buf = ValueBuf::new();
        match self.write(key, call).map(|entry| entry.into_entry().collection(&mut buf)) {
            None => Ok(false),
            Some(Some(value)) if T::of(value).is_some() => Ok(true),
            Some(_) => Err(CmdError::WrongType),
        }
    }

    /// Like [`Keyspace::write_typed`], but returns an empty `T` and raises the `new` event if the key is missing. The
    /// key is created when the guard is dropped, unless the value is still empty.
    #[inline(always)]
    pub(crate) fn write_or_create<'k, T: Typed + Default>(
        &'k mut self,
        key: &'k [u8],
        call: &mut Call<'_>,
    ) -> Result<ValueGuard<'k, T>, CmdError> {
        let (key_entry, scratch, access) = self.key_entry(key, true, call);
        match key_entry.entry() {
            Some(_) => ValueGuard::existing(key_entry, key, scratch).ok_or(CmdError::WrongType),
            None => {
                call.notify(key, event::NEW);
                Ok(ValueGuard::new(key_entry, key, access, T::default(), scratch))
            }
        }
    }

    /// Returns the `KeyEntry` for `key` in the selected database, the scratch buffer for a `ValueGuard`, and the
    /// initial LRU/LFU bits for a new key. The caller may insert a missing key only if `may_create` is true.
    #[inline(always)]
    fn key_entry<'k>(
        &'k mut self,
        key: &[u8],
        may_create: bool,
        call: &mut Call<'_>,
    ) -> (KeyEntry<'k>, &'k mut Vec<u8>, u32) {
        let Keyspace { dbs, changes, access, settings, rng, scratch, eviction_history, .. } = self;
        let db = call.db();
        let now = if call.caller.ignores_expiry() { Millis(i64::MIN) } else { call.now };
        let db = &mut dbs[db.0 as usize];
        let hash = hash_of(db, key, call);
        let (mut key_entry, removed) = db.key_entry(hash, key, now, call.now);
        if let Some(removed) = removed {
            discard_expired(removed, settings.lazy_expire, call.fx);
            on_key_expired(settings.lazy_expire, call.db(), key, changes, call.fx);
        }
        let mut bits = 0;
        match &mut key_entry.state {
            db::KeyEntryState::Occupied(entry) => record_access(entry, true, access, settings, rng, call),
            _ => bits = eviction_history.admit(call.db(), || hash, access),
        }
        if may_create || key_entry.entry().is_some() {
            changes.record(call.db(), key, KeyChange::Write);
        }
        (key_entry, scratch, bits)
    }

    /// Sets the value of a key, creating the key if needed. The caller raises the keyspace events.
    #[inline]
    pub fn put(&mut self, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        self.put_in(call.db(), key, value, expire, call);
    }

    pub(crate) fn put_in(&mut self, db: DbId, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        if self.settings.hide_expired {
            // An earlier read may have reported an expired key as missing without deleting it. Delete it now.
            self.lookup(db, key, call, LookupMode::Replace);
        }
        let access = self.eviction_history.admit(db, || self.dbs[db.0 as usize].entries.hash(key), &self.access);
        if let Some(removed) = self.insert(db, key, value, expire, access, call.now) {
            discard(removed, self.settings.lazy_server_del, call.fx);
        }
    }

    /// Sets the value of a key with SET semantics, in a single lookup. If the old key has expired, its expiry is
    /// processed first. A new key raises the `new` event, and overwriting a live key counts as an access. The caller
    /// raises the event for the write itself.
    #[inline]
    pub fn set(&mut self, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        let old_type = self.type_before_overwrite(call.db(), key, call);
        self.update(key, value, expire, call);
        self.notify_overwritten(call.db(), key, old_type, call);
    }

    /// Like `set`, for a value that is derived from the old one. Does not raise the `overwritten` event.
    #[inline(always)]
    pub(crate) fn update(&mut self, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        // KEEPTTL must not keep the TTL of an expired key.
        let lost = expire == Expire::Keep && self.lookup(call.db(), key, call, LookupMode::Replace).is_none();
        let expire = if lost { Expire::Clear } else { expire };
        let Keyspace { dbs, changes, access, settings, rng, eviction_history, .. } = self;
        let (id, frozen) = (call.db(), settings.freeze_access);
        let db = &mut dbs[id.0 as usize];
        let hash = hash_of(db, key, call);
        let bits = |old: Option<u32>| match old {
            Some(bits) if access.lfu && frozen => bits,
            Some(bits) => access.after_access(bits, false, rng),
            None => eviction_history.admit(id, || hash, access),
        };
        changes.record(id, key, KeyChange::Write);
        match db.set(hash, key, value, expire, bits, call.now) {
            Replaced::Live(removed) => discard(removed, settings.lazy_server_del, call.fx),
            Replaced::Expired(removed) if call.caller.ignores_expiry() => {
                discard_expired(removed, settings.lazy_expire, call.fx)
            }
            Replaced::Nothing => call.notify(key, event::NEW),
            Replaced::Expired(removed) => {
                discard_expired(removed, settings.lazy_expire, call.fx);
                on_key_expired(settings.lazy_expire, call.db(), key, changes, call.fx);
                call.notify(key, event::NEW);
            }
        }
    }

    /// Deletes a key. Returns true if it existed and had not expired. The caller raises the keyspace events.
    pub fn delete(&mut self, key: &[u8], call: &mut Call<'_>) -> bool {
        self.delete_in(call.db(), key, call)
    }

    pub fn delete_in(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>) -> bool {
        self.delete_with_lazyfree(db, key, self.settings.lazy_server_del, call)
    }

    /// Like [`Keyspace::delete_in`], but the caller decides whether the value is freed lazily.
    pub(crate) fn delete_with_lazyfree(&mut self, db: DbId, key: &[u8], lazy: bool, call: &mut Call<'_>) -> bool {
        self.delete_because(db, key, lazy, Removal::Deleted, call)
    }

    /// Like [`Keyspace::delete`], for a key that MIGRATE has moved to another server.
    pub fn delete_migrated(&mut self, key: &[u8], call: &mut Call<'_>) -> bool {
        self.delete_because(call.db(), key, self.settings.lazy_server_del, Removal::Migrated, call)
    }

    #[inline(always)]
    fn delete_because(&mut self, db: DbId, key: &[u8], lazy: bool, why: Removal, call: &mut Call<'_>) -> bool {
        let key_entry = self.existing_entry(db, key, call, KeyChange::Remove(why));
        let Some(removed) = key_entry.and_then(|mut key_entry| key_entry.take()) else { return false };
        discard(removed, lazy, call.fx);
        true
    }

    /// Sets or clears the expire time of a key. The caller raises the keyspace events.
    pub(crate) fn set_expire(&mut self, key: &[u8], expire_at: Option<Millis>, call: &mut Call<'_>) -> bool {
        let exists = self.dbs[call.db().0 as usize].set_expire(key, expire_at, call.now);
        if exists {
            self.changes.record(call.db(), key, KeyChange::Expire);
        }
        exists
    }

    /// Returns the `KeyEntry` of an existing key, to change its TTL or delete it. Counts as an access for LRU/LFU, like
    /// [`Keyspace::write`].
    pub(crate) fn write_entry(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<KeyEntry<'_>> {
        self.existing_entry(call.db(), key, call, KeyChange::Expire)
    }

    /// Like [`Keyspace::lookup`], but returns a `KeyEntry`, which can also change the TTL or delete the key. A lookup
    /// in order to remove the key does not count as an access.
    fn existing_entry(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>, change: KeyChange) -> Option<KeyEntry<'_>> {
        let Keyspace { dbs, changes, access, settings, rng, .. } = self;
        let id = db;
        let db = &mut dbs[id.0 as usize];
        let cutoff = if call.caller.ignores_expiry() { Millis(i64::MIN) } else { call.now };
        let (mut key_entry, removed) = db.key_entry(hash_of(db, key, call), key, cutoff, call.now);
        if let Some(removed) = removed {
            discard_expired(removed, settings.lazy_expire, call.fx);
            on_key_expired(settings.lazy_expire, id, key, changes, call.fx);
        }
        let db::KeyEntryState::Occupied(entry) = &mut key_entry.state else { return None };
        changes.record(id, key, change);
        if change == KeyChange::Expire {
            record_access(entry, false, access, settings, rng, call);
        }
        Some(key_entry)
    }

    /// Under an LRM policy, resets the idle time of the keys that were modified. A lookup for writing cannot do that,
    /// because the command may then change nothing.
    #[inline]
    pub fn record_modifications(&mut self, touched: &[Touched]) {
        if !self.access.lrm || self.settings.freeze_access {
            return;
        }
        for Touched { db, key, .. } in touched.iter().filter(|touched| !touched.keeps_idle_time) {
            let entries = &mut self.dbs[db.0 as usize].entries;
            if let Some(mut entry) = entries.get_mut(entries.hash(key), key) {
                entry.set_access(self.access.initial_bits());
            }
        }
    }

    /// Deletes a key if it has expired, even on a replica. Returns the key's expire time if the key still exists and
    /// has a TTL.
    pub fn expire_one(&mut self, db: DbId, key: &[u8], now: Millis, fx: &mut Effects) -> Option<Millis> {
        let lazy = self.settings.lazy_expire;
        let db_of = &mut self.dbs[db.0 as usize];
        match db_of.lookup(db_of.entries.hash(key), key, now) {
            LookupResult::Absent => None,
            LookupResult::Present(entry) => entry.entry().expires_at(),
            LookupResult::Expired(removed) => {
                discard_expired(removed, lazy, fx);
                on_key_expired(lazy, db, key, &mut self.changes, fx);
                None
            }
        }
    }

    /// Selects the databases that active expiry and the sweep for stale records visit.
    pub fn begin_expiry_poll(&mut self, now: Millis) {
        if self.expires_actively() {
            self.dbs.activate_due(now);
        }
    }

    /// Returns when active expiry must run next, unless a command sets an earlier expire time.
    pub fn end_expiry_poll(&mut self, now: Millis) -> Option<Millis> {
        self.dbs.deactivate(now).filter(|_| self.expires_actively())
    }

    fn expires_actively(&self) -> bool {
        self.settings.active_expire && !self.settings.hide_expired
    }

    /// Returns true if active expiry is enabled and any database has expire times to process.
    #[inline]
    pub fn may_expire(&self) -> bool {
        let any = || self.dbs.active().any(|db| db.volatile() > 0 || !db.wheel_is_empty());
        self.expires_actively() && any()
    }

    /// Runs active expiry of keys and hash fields in each database, with the work limited by `budget`. Returns true if
    /// more expired keys or fields are waiting for deletion.
    pub fn expire_slice(&mut self, now: Millis, budget: usize, fx: &mut Effects) -> bool {
        if !self.expires_actively() {
            return false;
        }
        let mut more = false;
        self.dbs.for_each_active(|i, db| {
            if db.volatile() == 0 && db.wheel_is_empty() {
                return;
            }
            let id = DbId(i as u32);
            more |= db.expire_some(now, budget, |step| match step {
                ExpireStep::Key(entry) => {
                    on_key_expired(self.settings.lazy_expire, id, entry.key(), &mut self.changes, fx)
                }
                ExpireStep::Value(removed) => discard_expired(removed, self.settings.lazy_expire, fx),
            });
            let mut fields = Subkeys::new(fx.mask);
            more |= db.expire_fields(now, budget, |step| match step {
                FieldExpireStep::Field(key, field) => {
                    fx.counts.expired_fields += 1;
                    fields.add(field);
                    fx.propagate_deletion(id, &[b"HDEL", key, field]);
                }
                FieldExpireStep::Hash(key) => {
                    self.changes.record(id, key, KeyChange::Write);
                    fx.notify_fields(id, event::FIELD_EXPIRED, key, fields.take());
                    fx.touch(id, key);
                }
                FieldExpireStep::Key(key) => {
                    self.changes.record(id, key, KeyChange::Remove(Removal::Expired));
                    fx.notify(id, event::DEL, key);
                }
                FieldExpireStep::Value(removed) => discard(removed, self.settings.lazy_expire, fx),
            });
        });
        more
    }

    /// Removes stale records from the expiry timing wheels of databases that have many. Stops at the first database
    /// that needs more than `budget` steps. Clients cannot observe this cleanup, so it may run even while expiry is
    /// disabled. Returns true if work remains.
    pub fn sweep_stale_records(&mut self, budget: usize) -> bool {
        let mut more = false;
        self.dbs.for_each_active(|_, db| more = more || db.sweep(budget));
        more
    }

    /// Returns the time against which hash field TTLs are checked. For commands from the master or the AOF this is the
    /// minimum time, so no field counts as expired.
    #[inline]
    pub(crate) fn field_clock(call: &Call<'_>) -> Millis {
        if call.caller.ignores_expiry() { Millis(i64::MIN) } else { call.now }
    }

    /// Empties the given databases and returns the number of keys removed. The contents are freed on the background
    /// thread, unless they are small and `lazy` is false.
    pub fn flush(&mut self, which: std::ops::Range<usize>, lazy: bool, fx: &mut Effects) -> u64 {
        which.clone().for_each(|index| self.changes.record_database(DbChange::Flushed(DbId(index as u32))));
        let mut removed = 0;
        for index in which {
            let db = &self.dbs[index];
            if db.is_empty() && db.wheel_is_empty() {
                if db.has_periodic_work() {
                    self.dbs[index].entries.reset_compression();
                }
                continue;
            }
            let gone = self.dbs[index].take();
            self.restored_since_flush = 0;
            removed += gone.len() as u64;
            if !lazy && is_quick_to_free(&gone) {
                continue;
            }
            let bytes = gone.entries.held_bytes() + gone.wheel_bytes();
            fx.garbage.push(Garbage { objects: gone.len(), bytes, what: Box::new(gone), timed: false });
        }
        removed
    }

    /// Returns true if any database has a hash with field TTLs.
    pub fn has_expiring_hashes(&self) -> bool {
        self.dbs.with_keys().any(|(_, db)| db.expiring_hashes() > 0)
    }

    pub fn has_arrays(&self) -> bool {
        self.dbs.with_keys().any(|(_, db)| db.entries.has_arrays())
    }

    pub fn total_keys(&self) -> usize {
        self.dbs.totals().keys
    }

    /// Returns the number of keys with a TTL in all databases.
    pub fn total_volatile_keys(&self) -> usize {
        self.dbs.totals().volatile
    }

    /// Returns true if any entry owns memory outside the arenas.
    pub fn has_heap_values(&self) -> bool {
        self.dbs.totals().with_heap_values > 0
    }

    /// Pauses or resumes table resizing and updates of the keys' LRU/LFU bits, to limit copy-on-write while a forked
    /// child is running.
    pub fn set_fork_child_active(&mut self, active: bool) {
        self.settings.freeze_access = active;
        self.dbs.for_each(|db| db.entries.set_resize_paused(active));
    }

    /// Returns the allocated but unused bytes in all arenas, including the arenas of values. These bytes are subtracted
    /// from the allocator's count of used memory.
    #[inline]
    pub fn spare_bytes(&self) -> usize {
        self.dbs.totals().spare_bytes
    }
}

/// Converts a string to a value for insertion, using the integer encoding if the string is a canonical integer.
#[inline]
pub(crate) fn string(bytes: &[u8]) -> NewValue<'_> {
    match bytes.first() {
        Some(b'0'..=b'9' | b'-') if bytes.len() <= 20 => match num::parse_i64(bytes) {
            Some(i) => NewValue::Int(i),
            None => NewValue::Bytes(bytes),
        },
        _ => NewValue::Bytes(bytes),
    }
}

/// Like [`string`], for argument `i` of a request. A very large argument is stored in the buffer that it arrived in.
#[inline(always)]
pub(crate) fn string_arg<'a>(args: &Args<'a>, i: usize) -> NewValue<'a> {
    #[cold]
    fn large<'a>(args: &Args<'a>, i: usize) -> NewValue<'a> {
        match args.shared(i) {
            Some(shared) if !shared.is_stored() => NewValue::Shared(shared.clone()),
            _ => NewValue::Bytes(args.get(i)),
        }
    }
    let bytes = args.get(i);
    if bytes.len() >= SHARED_MIN { large(args, i) } else { string(bytes) }
}

/// Returns the hash of a key, reusing the hash precomputed for the request if there is one.
#[inline(always)]
fn hash_of(db: &Db, key: &[u8], call: &Call<'_>) -> u64 {
    let hash = call.args.hash_of(key).unwrap_or_else(|| db.entries.hash(key));
    debug_assert_eq!(hash, db.entries.hash(key));
    hash
}

#[inline]
fn record_access(
    entry: &mut EntryMut<'_>,
    uses_value: bool,
    clock: &AccessClock,
    settings: &Settings,
    rng: &mut Rng,
    call: &Call<'_>,
) {
    if settings.freeze_access || clock.lrm || call.caller.no_touch {
        return;
    }
    let old = entry.entry().access();
    let new = clock.after_access(old, uses_value, rng);
    if new != old {
        entry.set_access(new);
    }
}

fn lookup_hiding_expired<'a>(db: &'a mut Db, key: &[u8], now: Millis) -> Option<EntryMut<'a>> {
    let hash = db.entries.hash(key);
    db.entries.get_mut(hash, key).filter(|e| !e.entry().is_expired(now))
}

/// Records the side effects of a key's expiry: the statistic, the propagated DEL or UNLINK, and the notifications.
fn on_key_expired(lazy: bool, db: DbId, key: &[u8], changes: &mut ChangeLog, fx: &mut Effects) {
    changes.record(db, key, KeyChange::Remove(Removal::Expired));
    fx.counts.expired += 1;
    fx.propagate_deletion(db, &[if lazy { b"UNLINK".as_slice() } else { b"DEL" }, key]);
    fx.notify(db, event::EXPIRED, key);
    fx.touch_expired(db, key);
}

/// Frees a removed value, synchronously if that is cheap and otherwise on the background thread. `lazy` is the
/// applicable `lazyfree-*` setting. If it is true, smaller values go to the background thread too.
#[inline]
pub fn discard(removed: RemovedValue, lazy: bool, fx: &mut Effects) {
    if !matches!(removed, RemovedValue::Plain) {
        discard_owned(removed, lazy, false, fx);
    }
}

/// Frees the value of an expired key, either synchronously or on the background thread, like `discard`.
#[inline]
fn discard_expired(removed: RemovedValue, lazy: bool, fx: &mut Effects) {
    if !matches!(removed, RemovedValue::Plain) {
        discard_owned(removed, lazy, fx.mask.time_frees, fx);
    }
}

/// Returns true if freeing a flushed database is cheap enough for the event loop.
fn is_quick_to_free(db: &Db) -> bool {
    if !db.entries.needs_walk() {
        return db.len() <= SYNC_FREE_KEYS;
    }
    let effort = |entry: EntryRef<'_>| entry.object().map_or(1, Value::free_effort).max(1);
    let bytes = |entry: EntryRef<'_>| entry.block_size() + entry.external_len();
    db.len() <= SYNC_WALK_EFFORT
        && db.entries.held_bytes() < SYNC_WALK_BYTES
        && db.entries.iter().map(effort).sum::<usize>() <= SYNC_WALK_EFFORT
        && db.entries.iter().map(bytes).sum::<usize>() < SYNC_WALK_BYTES
}

fn discard_owned(removed: RemovedValue, lazy: bool, timed: bool, fx: &mut Effects) {
    let (effort, bytes) = if lazy { (LAZY_EFFORT, LAZY_BYTES) } else { (SYNC_FREE_EFFORT, SYNC_FREE_BYTES) };
    let quick = match &removed {
        RemovedValue::Plain => true,
        RemovedValue::Buffer(buffer) => buffer.capacity() < bytes,
        RemovedValue::Shared(shared) => shared.capacity() < bytes || !shared.is_unique(),
        RemovedValue::Object(object) => object.free_effort() <= effort,
    };
    if quick && !timed {
        return;
    }
    let timed = quick;
    match removed {
        RemovedValue::Plain => {}
        RemovedValue::Buffer(buffer) => {
            fx.garbage.push(Garbage { objects: 1, bytes: buffer.capacity(), what: Box::new(buffer), timed });
        }
        RemovedValue::Shared(shared) => {
            fx.garbage.push(Garbage { objects: 1, bytes: shared.capacity(), what: Box::new(shared), timed });
        }
        RemovedValue::Object(object) => {
            fx.garbage.push(Garbage { objects: 1, bytes: object.memory(), what: object, timed })
        }
    }
}
