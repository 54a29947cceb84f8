//! The keyspace: what an RDB file saves. Typed access to keys, expiry, access times.
//!
//! *Duty:* every lookup and every change of a key goes through here, so that expiry, access bits, hit counts and
//! deadlines are right whoever asks. *Does not know:* clients, files, sockets; what follows from a change is told
//! through [`Effects`]. *Invariants:* every change happens inside a [`Call`]. A key that is
//! overdue is never seen; looking at it takes it out, with the `DEL` and the event that belong to it. *Reading order:*
//! `entry` (bytes), `entries` (ownership), `db` (deadlines), this file (rules), `typing` (collections). *Counterpart in
//! C Redis:* `db.c`, `expire.c`.

pub mod access;
pub mod by_slot;
pub mod compact;
pub mod db;
pub mod entries;
pub mod entry;
pub mod evict;
pub mod value_guard;

pub use access::AccessClock;
pub use db::{Db, Expire, ExpireStep, FieldExpireStep, KeyEntry, LookupResult, Replaced};
pub use entries::{Entries, EntryMut};
pub use entry::{EntryRef, NewValue, RemovedValue, View};
pub use value_guard::ValueGuard;

use crate::base::hash::HashSeed;
use crate::base::millis::Millis;
use crate::base::num;
use crate::base::rng::Rng;
use crate::call::{Call, Class, CmdError, DbId, Effects, Event, Garbage};
use crate::value::{Limits, Typed};

/// Appends the key of a text: texts are ordered as the bytes of their keys.
pub type SortKey = fn(&[u8], &mut Vec<u8>);

/// What the keyspace is told of the configuration and of the server's role.
#[derive(Clone, Debug)]
pub struct Settings {
    /// `lazyfree-lazy-user-del`: DEL does as UNLINK does.
    pub lazy_user_del: bool,
    /// `lazyfree-lazy-server-del`: values are freed on the background thread when a command replaces them.
    pub lazy_server_del: bool,
    /// `lazyfree-lazy-expire`: the same for expired keys, which are propagated as UNLINK.
    pub lazy_expire: bool,
    /// `rdbcompression`: DUMP compresses long strings.
    pub compress_dumps: bool,
    /// An overdue key is hidden from readers but stays, until the master says DEL or somebody writes to it.
    pub hide_expired: bool,
    /// Access bits stay as they are (a child shares the memory).
    pub freeze_access: bool,
    /// `proto-max-bulk-len`: no string grows beyond it, bytes.
    pub max_string: u64,
    /// Integers below this are reported as shared (OBJECT REFCOUNT), as the reference shares them.
    pub shared_integers: i64,
    /// `cluster-enabled`: there is one database only.
    pub cluster: bool,
    /// `active-expire`: DEBUG SET-ACTIVE-EXPIRE switches it.
    pub active_expire: bool,
    /// Checksums of files and payloads count: DEBUG SET-SKIP-CHECKSUM-VALIDATION switches it.
    pub checksums: bool,
    /// `locale-collate`. Without it a text's own bytes are its key.
    pub sort_key: Option<SortKey>,
    /// Up to where collections keep their small forms.
    pub limits: Limits,
}

/// How many small integers the reference shares.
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
            active_expire: true,
            checksums: true,
            sort_key: None,
            limits: Limits::new(seed),
        }
    }
}

/// What a key is looked up for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LookupMode {
    Read,
    Write,
    /// Something else comes in its place: that is no use of it.
    Replace,
    /// On behalf of the server, which is no use either.
    Inspect,
}

pub struct Keyspace {
    /// Those up to the last that was [asked for](Keyspace::database).
    pub dbs: Vec<Db>,
    /// `databases`.
    pub databases: usize,
    pub access: AccessClock,
    pub settings: Settings,
    pub rng: Rng,
    pub compaction: compact::Compaction,
    /// See [`typing`].
    scratch: Vec<u8>,
}

/// So many databases are there from the beginning. Each costs some 2 KB, and a look twenty times a second.
const INITIAL_DATABASES: usize = 16;

/// What takes more than so many frees is freed on the background thread: where lazy freeing is asked for, and where it
/// is not, since nothing may stop the loop for longer than about a millisecond: a block that was not touched for a
/// while takes up to 0.8 us.
const LAZY_EFFORT: usize = 64;
const SYNC_FREE_EFFORT: usize = 1024;
/// The same for buffers, in bytes.
const LAZY_BYTES: usize = 256 * 1024;
/// Databases with more keys are never freed in the loop.
const SYNC_FREE_KEYS: usize = 4096;
const SYNC_FREE_BYTES: usize = 64 * 1024 * 1024;

pub mod event {
    //! Events that more than one command family raises.
    use super::{Class, Event};

    pub const DEL: Event = Event::new(Class::GENERIC, "del");
    pub const EXPIRED: Event = Event::new(Class::EXPIRED, "expired");
    pub const EXPIRE: Event = Event::new(Class::GENERIC, "expire");
    pub const PERSIST: Event = Event::new(Class::GENERIC, "persist");
    /// Fields of a hash expired.
    pub const FIELD_EXPIRED: Event = Event::new(Class::HASH, "hexpired");
    pub const KEY_MISS: Event = Event::new(Class::KEY_MISS, "keymiss");
    pub const NEW: Event = Event::new(Class::NEW, "new");
}

impl Keyspace {
    pub fn new(databases: usize, seed: u64) -> Keyspace {
        let hash_seed = HashSeed::new(seed);
        Keyspace {
            dbs: (0..databases.min(INITIAL_DATABASES)).map(|_| Db::new(hash_seed)).collect(),
            databases,
            access: AccessClock::new(),
            settings: Settings::new(hash_seed),
            rng: Rng::new(seed ^ 0x9e37_79b9_7f4a_7c15),
            compaction: compact::Compaction::default(),
            scratch: Vec::new(),
        }
    }

    /// Once, before there are keys: this is a node of a cluster, which asks for the keys of slots.
    pub fn enable_cluster_mode(&mut self, slot_of: by_slot::SlotOf) {
        self.settings.cluster = true;
        self.dbs.iter_mut().for_each(|db| db.entries.enable_slot_index(slot_of));
    }

    /// The database of this number, if there are so many. Every [`DbId`] of a number that somebody names comes from here,
    /// where the database is made if it is not there yet.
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

    #[inline]
    pub fn db_mut(&mut self, id: DbId) -> &mut Db {
        &mut self.dbs[id.0 as usize]
    }

    /// Looks a key up to read it: counts the hit or miss, takes an overdue key out, marks the use.
    // One function from here to the bucket: what it finds fits a register, what the steps between hand on does not.
    #[inline(never)]
    pub fn read(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        match self.lookup(call.db(), key, call, LookupMode::Read) {
            Some(entry) => {
                call.fx.counts.hits += 1;
                Some(entry.into_entry())
            }
            None => {
                call.fx.counts.misses += 1;
                call.notify(key, event::KEY_MISS);
                None
            }
        }
    }

    /// Looks a key up to change it: no hit or miss is counted. An overdue key is never hidden from who writes, but taken
    /// out: where his change is repeated, the old key must be gone as well.
    pub fn write(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryMut<'_>> {
        self.lookup(call.db(), key, call, LookupMode::Write)
    }

    /// Looks a key up without marking a use or counting anything (OBJECT, TTL, EXISTS on behalf of the server).
    pub fn inspect(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        self.lookup(call.db(), key, call, LookupMode::Inspect).map(EntryMut::into_entry)
    }

    pub fn inspect_in(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>) -> Option<EntryRef<'_>> {
        self.lookup(db, key, call, LookupMode::Inspect).map(EntryMut::into_entry)
    }

    #[inline(always)]
    fn lookup(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>, mode: LookupMode) -> Option<EntryMut<'_>> {
        let Keyspace { dbs, access, settings, rng, .. } = self;
        let dbs = &mut dbs[db.0 as usize];
        if settings.hide_expired && matches!(mode, LookupMode::Read | LookupMode::Inspect) && !call.caller.must_obey() {
            return lookup_hiding_expired(dbs, key, call.now);
        }
        let now = if call.caller.must_obey() { Millis(i64::MIN) } else { call.now };
        match dbs.lookup(hash_of(dbs, key, call), key, now) {
            LookupResult::Absent => None,
            LookupResult::Present(mut entry) => {
                if matches!(mode, LookupMode::Read | LookupMode::Write) {
                    record_access(&mut entry, access, settings, rng, call);
                }
                Some(entry)
            }
            LookupResult::Expired(removed) => {
                discard_expired(removed, settings.lazy_expire, call.fx);
                on_key_expired(settings.lazy_expire, db, key, call.fx);
                None
            }
        }
    }

    /// The value of `key` as a `T`, or `WRONGTYPE`.
    #[inline]
    pub fn read_typed<T: Typed>(&mut self, key: &[u8], call: &mut Call<'_>) -> Result<Option<T::Ref<'_>>, CmdError> {
        match self.read(key, call).map(EntryRef::view) {
            None => Ok(None),
            Some(View::Object(value)) => T::of(value).map(Some).ok_or(CmdError::WrongType),
            Some(_) => Err(CmdError::WrongType),
        }
    }

    /// The value of `key` as a `T` to be changed, or `WRONGTYPE`.
    // This and its like are inlined, so that a loan, which is large, is made where it is used.
    #[inline(always)]
    pub fn write_typed<'k, T: Typed>(
        &'k mut self,
        key: &'k [u8],
        call: &mut Call<'_>,
    ) -> Result<Option<ValueGuard<'k, T>>, CmdError> {
        let (key_entry, scratch, _) = self.key_entry(key, call);
        match key_entry.entry() {
            None => Ok(None),
            Some(_) => ValueGuard::existing(key_entry, key, scratch).map(Some).ok_or(CmdError::WrongType),
        }
    }

    /// Whether [`Keyspace::write_typed`] would lend a value, or `WRONGTYPE`; nothing is copied out.
    pub fn exists_for_write<T: Typed>(&mut self, key: &[u8], call: &mut Call<'_>) -> Result<bool, CmdError> {
        match self.write(key, call).map(|entry| entry.into_entry().view()) {
            None => Ok(false),
            Some(View::Object(value)) if T::of(value).is_some() => Ok(true),
            Some(_) => Err(CmdError::WrongType),
        }
    }

    /// As [`Keyspace::write_typed`]; for a key that is not there `T`'s empty value is lent, and the key is made when
    /// the loan ends, if something is in it then. Raises `new` for such a key.
    #[inline(always)]
    pub fn write_or_create<'k, T: Typed + Default>(
        &'k mut self,
        key: &'k [u8],
        call: &mut Call<'_>,
    ) -> Result<ValueGuard<'k, T>, CmdError> {
        let (key_entry, scratch, access) = self.key_entry(key, call);
        match key_entry.entry() {
            Some(_) => ValueGuard::existing(key_entry, key, scratch).ok_or(CmdError::WrongType),
            None => {
                call.notify(key, event::NEW);
                Ok(ValueGuard::new(key_entry, key, access, T::default(), scratch))
            }
        }
    }

    /// The place of `key` in the selected database, with what [`ValueGuard`] needs besides; the bits are for a new key.
    #[inline(always)]
    fn key_entry<'k>(&'k mut self, key: &[u8], call: &mut Call<'_>) -> (KeyEntry<'k>, &'k mut Vec<u8>, u32) {
        let Keyspace { dbs, access, settings, rng, scratch, .. } = self;
        let db = call.db();
        let now = if call.caller.must_obey() { Millis(i64::MIN) } else { call.now };
        let db = &mut dbs[db.0 as usize];
        let (mut key_entry, removed) = db.key_entry(hash_of(db, key, call), key, now, call.now);
        if let Some(removed) = removed {
            discard_expired(removed, settings.lazy_expire, call.fx);
            on_key_expired(settings.lazy_expire, call.db(), key, call.fx);
        }
        if let db::KeyEntryState::Occupied(entry) = &mut key_entry.state {
            record_access(entry, access, settings, rng, call);
        }
        (key_entry, scratch, access.initial_bits())
    }

    /// Sets a key's value, making the key if it is not there. The caller raises the events.
    #[inline]
    pub fn put(&mut self, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        self.put_in(call.db(), key, value, expire, call);
    }

    pub fn put_in(&mut self, db: DbId, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        if self.settings.hide_expired {
            // Whoever looked may not have seen it.
            self.lookup(db, key, call, LookupMode::Replace);
        }
        let access = self.access.initial_bits();
        if let Some(removed) = self.dbs[db.0 as usize].put(key, value, expire, access, call.now) {
            discard(removed, self.settings.lazy_server_del, call.fx);
        }
    }

    /// Sets a key's value as SET does, in one lookup: an overdue key in its place expires first, a key that was not
    /// there raises `new`, and one that was counts a use. The caller raises the event of the change itself.
    #[inline]
    pub fn set(&mut self, key: &[u8], value: NewValue<'_>, expire: Expire, call: &mut Call<'_>) {
        // An overdue key has no deadline to keep.
        let lost = expire == Expire::Keep && self.lookup(call.db(), key, call, LookupMode::Replace).is_none();
        let expire = if lost { Expire::Clear } else { expire };
        let Keyspace { dbs, access, settings, rng, .. } = self;
        let frozen = settings.freeze_access;
        let bits = |old: Option<u32>| match old {
            Some(bits) if access.lfu => {
                if frozen {
                    bits
                } else {
                    access.after_access(bits, rng)
                }
            }
            _ => access.initial_bits(),
        };
        let db = &mut dbs[call.db().0 as usize];
        match db.set(hash_of(db, key, call), key, value, expire, bits, call.now) {
            Replaced::Live(removed) => discard(removed, settings.lazy_server_del, call.fx),
            Replaced::Expired(removed) if call.caller.must_obey() => {
                discard_expired(removed, settings.lazy_expire, call.fx)
            }
            Replaced::Nothing => call.notify(key, event::NEW),
            Replaced::Expired(removed) => {
                discard_expired(removed, settings.lazy_expire, call.fx);
                on_key_expired(settings.lazy_expire, call.db(), key, call.fx);
                call.notify(key, event::NEW);
            }
        }
    }

    /// Takes a key out. `true`: it was there (and not overdue). The caller raises the events.
    pub fn delete(&mut self, key: &[u8], call: &mut Call<'_>) -> bool {
        self.delete_in(call.db(), key, call)
    }

    pub fn delete_in(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>) -> bool {
        self.delete_with_lazyfree(db, key, self.settings.lazy_server_del, call)
    }

    /// As [`Keyspace::delete_in`], where another setting says whether the value is freed lazily.
    pub fn delete_with_lazyfree(&mut self, db: DbId, key: &[u8], lazy: bool, call: &mut Call<'_>) -> bool {
        let Some(removed) = self.existing_entry(db, key, call, false).and_then(|mut key_entry| key_entry.take()) else {
            return false;
        };
        discard(removed, lazy, call.fx);
        true
    }

    /// Sets or clears a key's deadline. The caller raises the events.
    pub fn set_expire(&mut self, key: &[u8], expire_at: Option<Millis>, call: &mut Call<'_>) -> bool {
        self.dbs[call.db().0 as usize].set_expire(key, expire_at, call.now)
    }

    /// The place of a key that is there, to change its deadline or to take it out: a use, as with [`Keyspace::write`].
    pub fn write_entry(&mut self, key: &[u8], call: &mut Call<'_>) -> Option<KeyEntry<'_>> {
        self.existing_entry(call.db(), key, call, true)
    }

    /// As [`Keyspace::lookup`], with what it takes to change more than the value.
    fn existing_entry(&mut self, db: DbId, key: &[u8], call: &mut Call<'_>, touch: bool) -> Option<KeyEntry<'_>> {
        let Keyspace { dbs, access, settings, rng, .. } = self;
        let id = db;
        let db = &mut dbs[id.0 as usize];
        let cutoff = if call.caller.must_obey() { Millis(i64::MIN) } else { call.now };
        let (mut key_entry, removed) = db.key_entry(hash_of(db, key, call), key, cutoff, call.now);
        if let Some(removed) = removed {
            discard_expired(removed, settings.lazy_expire, call.fx);
            on_key_expired(settings.lazy_expire, id, key, call.fx);
        }
        let db::KeyEntryState::Occupied(entry) = &mut key_entry.state else { return None };
        if touch {
            record_access(entry, access, settings, rng, call);
        }
        Some(key_entry)
    }

    /// Deletes a key if it has expired, also on a replica. Returns its expire time if it still has one.
    pub fn expire_one(&mut self, db: DbId, key: &[u8], now: Millis, fx: &mut Effects) -> Option<Millis> {
        let lazy = self.settings.lazy_expire;
        let db_of = &mut self.dbs[db.0 as usize];
        match db_of.lookup(db_of.entries.hash(key), key, now) {
            LookupResult::Absent => None,
            LookupResult::Present(entry) => entry.entry().expires_at(),
            LookupResult::Expired(removed) => {
                discard_expired(removed, lazy, fx);
                on_key_expired(lazy, db, key, fx);
                None
            }
        }
    }

    /// Whether active expiry has anything to look at.
    pub fn may_expire(&self) -> bool {
        let any = || self.dbs.iter().any(|db| db.volatile() > 0 || !db.wheel_is_empty());
        self.settings.active_expire && !self.settings.hide_expired && any()
    }

    /// One slice of active expiry over all databases. `true`: there is more to do at once.
    pub fn expire_slice(&mut self, now: Millis, budget: usize, fx: &mut Effects) -> bool {
        if self.settings.hide_expired || !self.settings.active_expire {
            return false;
        }
        let mut more = false;
        for (i, db) in self.dbs.iter_mut().enumerate() {
            if db.volatile() == 0 && db.wheel_is_empty() {
                continue;
            }
            let id = DbId(i as u32);
            more |= db.expire_some(now, budget, |overdue| match overdue {
                ExpireStep::Key(entry) => on_key_expired(self.settings.lazy_expire, id, entry.key(), fx),
                ExpireStep::Value(removed) => discard_expired(removed, self.settings.lazy_expire, fx),
            });
            more |= db.expire_fields(now, budget, |step| match step {
                FieldExpireStep::Field(key, field) => {
                    fx.counts.expired_fields += 1;
                    fx.propagate_deletion(id, &[b"HDEL", key, field]);
                }
                FieldExpireStep::Hash(key) => {
                    fx.notify(id, event::FIELD_EXPIRED, key);
                    fx.touch(id, key);
                }
                FieldExpireStep::Key(key) => fx.notify(id, event::DEL, key),
                FieldExpireStep::Value(removed) => discard(removed, self.settings.lazy_expire, fx),
            });
        }
        more
    }

    /// Throws out what deadlines that count no more have left behind, where it is much, in the first database of
    /// which that is so; `budget` bounds the work. It is nobody's business but ours, so it is done where nothing may
    /// expire, too. `true`: there is more.
    pub fn sweep_stale_records(&mut self, budget: usize) -> bool {
        self.dbs.iter_mut().any(|db| db.sweep(budget))
    }

    /// The time by which the fields of hashes are overdue for this caller: never for who repeats what happened
    /// elsewhere or before.
    #[inline]
    pub fn field_clock(call: &Call<'_>) -> Millis {
        if call.caller.must_obey() { Millis(i64::MIN) } else { call.now }
    }

    /// Empties databases. What was in them goes to the background thread, unless it is little and freeing lazily was
    /// not asked for. Returns the number of keys removed.
    pub fn flush(&mut self, which: std::ops::Range<usize>, lazy: bool, fx: &mut Effects) -> u64 {
        let mut removed = 0;
        for db in self.dbs[which].iter_mut().filter(|db| !db.is_empty() || !db.wheel_is_empty()) {
            let gone = db.take();
            removed += gone.len() as u64;
            if !lazy && gone.len() <= SYNC_FREE_KEYS && !gone.entries.needs_walk() {
                continue;
            }
            let bytes = gone.entries.held_bytes() + gone.wheel_bytes();
            fx.garbage.push(Garbage { objects: gone.len(), bytes, what: Box::new(gone), timed: false });
        }
        removed
    }

    /// Whether a hash anywhere has fields with deadlines.
    pub fn has_expiring_hashes(&self) -> bool {
        self.dbs.iter().any(|db| db.expiring_hashes() > 0)
    }

    pub fn total_keys(&self) -> usize {
        self.dbs.iter().map(Db::len).sum()
    }

    /// Tells all tables to put off growing and shrinking, and keys to keep their access bits, while a child lives.
    pub fn set_fork_child_active(&mut self, active: bool) {
        self.settings.freeze_access = active;
        self.dbs.iter_mut().for_each(|db| db.entries.set_resize_paused(active));
    }

    /// Bytes of arenas, also of those in values, that hold nothing at the moment: to be taken off the allocator's count of
    /// used memory.
    pub fn spare_bytes(&self) -> usize {
        self.dbs.iter().map(|db| db.entries.spare_bytes()).sum()
    }
}

/// A string on its way in: an integer if its text is exactly how an integer prints.
#[inline]
pub fn string(bytes: &[u8]) -> NewValue<'_> {
    match bytes.first() {
        Some(b'0'..=b'9' | b'-') if bytes.len() <= 20 => match num::parse_i64(bytes) {
            Some(i) => NewValue::Int(i),
            None => NewValue::Bytes(bytes),
        },
        _ => NewValue::Bytes(bytes),
    }
}

/// The hash of a key, which came with the request perhaps.
#[inline(always)]
fn hash_of(db: &Db, key: &[u8], call: &Call<'_>) -> u64 {
    let hash = call.args.hash_of(key).unwrap_or_else(|| db.entries.hash(key));
    debug_assert_eq!(hash, db.entries.hash(key));
    hash
}

#[inline]
fn record_access(entry: &mut EntryMut<'_>, clock: &AccessClock, settings: &Settings, rng: &mut Rng, call: &Call<'_>) {
    if settings.freeze_access || call.caller.no_touch {
        return;
    }
    let old = entry.entry().access();
    let new = clock.after_access(old, rng);
    if new != old {
        entry.set_access(new);
    }
}

fn lookup_hiding_expired<'a>(db: &'a mut Db, key: &[u8], now: Millis) -> Option<EntryMut<'a>> {
    let hash = db.entries.hash(key);
    db.entries.get_mut(hash, key).filter(|e| !e.entry().is_expired(now))
}

/// What follows from a key's expiry, whoever found it: the operation, the event, the count.
fn on_key_expired(lazy: bool, db: DbId, key: &[u8], fx: &mut Effects) {
    fx.counts.expired += 1;
    fx.propagate_deletion(db, &[if lazy { b"UNLINK".as_slice() } else { b"DEL" }, key]);
    fx.notify(db, event::EXPIRED, key);
    fx.touch_expired(db, key);
}

/// Frees what an entry owned: here if that is quick, else on the background thread. `lazy`: whether the setting that
/// belongs to the occasion asks for the latter where there is a choice.
#[inline]
pub fn discard(removed: RemovedValue, lazy: bool, fx: &mut Effects) {
    if !matches!(removed, RemovedValue::Plain) {
        discard_owned(removed, lazy, false, fx);
    }
}

/// The same for a value whose time was over.
#[inline]
fn discard_expired(removed: RemovedValue, lazy: bool, fx: &mut Effects) {
    if !matches!(removed, RemovedValue::Plain) {
        discard_owned(removed, lazy, fx.mask.time_frees, fx);
    }
}

fn discard_owned(removed: RemovedValue, lazy: bool, timed: bool, fx: &mut Effects) {
    let (effort, bytes) = if lazy { (LAZY_EFFORT, LAZY_BYTES) } else { (SYNC_FREE_EFFORT, SYNC_FREE_BYTES) };
    let quick = match &removed {
        RemovedValue::Plain => true,
        RemovedValue::Buffer(buffer) => buffer.capacity() < bytes,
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
        RemovedValue::Object(object) => {
            fx.garbage.push(Garbage { objects: 1, bytes: object.memory(), what: object, timed })
        }
    }
}
