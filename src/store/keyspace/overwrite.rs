//! The keyspace events `overwritten` and `type_changed`, for commands that replace a key's whole value.
//!
//! Counterpart in C Redis: `NOTIFY_OVERWRITTEN` and `NOTIFY_TYPE_CHANGED`.

use super::Keyspace;
use crate::call::{Call, Class, DbId, Event};

const OVERWRITTEN: Event = Event::new(Class::OVERWRITTEN, "overwritten");
const TYPE_CHANGED: Event = Event::new(Class::TYPE_CHANGED, "type_changed");

impl Keyspace {
    /// Returns the type of a value that is about to be replaced, or `None` if the key does not exist or the events are
    /// disabled.
    #[inline(always)]
    pub(crate) fn type_before_overwrite(&self, db: DbId, key: &[u8], call: &Call<'_>) -> Option<&'static str> {
        if call.fx.mask.events.has(Class::REPLACEMENT) { self.live_type(db, key, call) } else { None }
    }

    /// Raises the events for a key that held a value of `old_type` and now holds its new value.
    #[inline(always)]
    pub(crate) fn notify_overwritten(&self, db: DbId, key: &[u8], old_type: Option<&str>, call: &mut Call<'_>) {
        let Some(old_type) = old_type else { return };
        call.fx.notify(db, OVERWRITTEN, key);
        if self.stored_type(db, key) != Some(old_type) {
            call.fx.notify(db, TYPE_CHANGED, key);
        }
    }

    #[cold]
    fn live_type(&self, db: DbId, key: &[u8], call: &Call<'_>) -> Option<&'static str> {
        let entries = &self.db(db).entries;
        let entry = entries.get(entries.hash(key), key)?;
        (!entry.is_expired(Keyspace::field_clock(call))).then(|| entry.type_name())
    }

    #[cold]
    fn stored_type(&self, db: DbId, key: &[u8]) -> Option<&'static str> {
        let entries = &self.db(db).entries;
        entries.get(entries.hash(key), key).map(|entry| entry.type_name())
    }
}
