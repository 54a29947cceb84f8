//! The open cursors of FT.AGGREGATE, limited in number and in memory.
//!
//! Invariants: `memory` is the sum of the cursors' sizes, and no cursor expires before `next_expiry`.
//!
//! Counterpart in RediSearch: `CursorList`.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;
use redstart_store::call::CmdError;

/// The most cursors of all indexes together.
const MAX_CURSORS: usize = 4096;

/// The limits of a new cursor, which come from the configuration and the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct CursorLimits {
    pub per_index: usize,
    /// The most bytes of all cursors together.
    pub total_memory: usize,
    pub max_idle_ms: u32,
}

/// The open cursors, each with a state of type `T`.
#[derive(Debug)]
pub(crate) struct Cursors<T> {
    open: BTreeMap<u64, Cursor<T>>,
    memory: usize,
    next_expiry: Option<Millis>,
}

#[derive(Debug)]
struct Cursor<T> {
    index: Box<[u8]>,
    state: T,
    /// The size when the cursor was opened. The state only shrinks after that.
    memory: usize,
    max_idle_ms: i64,
    expires_at: Millis,
}

impl<T> Default for Cursors<T> {
    fn default() -> Self {
        Cursors { open: BTreeMap::new(), memory: 0, next_expiry: None }
    }
}

impl<T> Cursors<T> {
    pub(crate) fn count_all(&self) -> usize {
        self.open.len()
    }

    /// Returns the number of cursors of an index.
    pub(crate) fn count(&self, index: &[u8]) -> usize {
        self.open.values().filter(|cursor| *cursor.index == *index).count()
    }

    /// Stores a state of `memory` bytes. Returns the id of the new cursor, which is never 0, and its state.
    pub(super) fn open(
        &mut self,
        index: &[u8],
        (state, memory): (T, usize),
        CursorLimits { per_index, total_memory, max_idle_ms }: CursorLimits,
        now: Millis,
        mut new_id: impl FnMut() -> u64,
    ) -> Result<(u64, &T), CmdError> {
        self.expire(now);
        if self.count(index) >= per_index {
            return Err(CmdError::text(format!("INDEX_CURSOR_LIMIT of {per_index} has been reached for an index")));
        }
        if self.open.len() >= MAX_CURSORS || self.memory + memory > total_memory {
            let limits = format!("{MAX_CURSORS} cursors or {} MiB", total_memory >> 20);
            return Err(CmdError::text(format!("Too many open cursors: the limit is {limits}")));
        }
        let mut id = 0;
        while id == 0 || self.open.contains_key(&id) {
            id = new_id();
        }
        let max_idle_ms = i64::from(max_idle_ms);
        let expires_at = now.plus(max_idle_ms);
        self.memory += memory;
        self.next_expiry = Some(self.next_expiry.map_or(expires_at, |next| next.min(expires_at)));
        Ok((
            id,
            &self
                .open
                .entry(id)
                .or_insert(Cursor { index: index.into(), state, memory, max_idle_ms, expires_at })
                .state,
        ))
    }

    /// Returns the state of a cursor of `index`, and restarts its idle time.
    pub(super) fn resume(&mut self, index: &[u8], id: u64, now: Millis) -> Option<&mut T> {
        self.expire(now);
        let cursor = self.open.get_mut(&id).filter(|cursor| *cursor.index == *index)?;
        cursor.expires_at = cursor.expires_at.max(now.plus(cursor.max_idle_ms));
        Some(&mut cursor.state)
    }

    pub(super) fn close(&mut self, id: u64) {
        self.memory -= self.open.remove(&id).map_or(0, |cursor| cursor.memory);
    }

    /// Closes the cursors of an index that is dropped.
    pub(crate) fn close_all_of(&mut self, index: &[u8]) {
        self.close_if(|cursor| *cursor.index == *index);
    }

    /// Closes the cursors that have been idle for too long, and returns their number.
    pub(crate) fn expire(&mut self, now: Millis) -> usize {
        if self.next_expiry.is_some_and(|next| next <= now) {
            self.close_if(|cursor| cursor.expires_at <= now)
        } else {
            0
        }
    }

    fn close_if(&mut self, is_closed: impl Fn(&Cursor<T>) -> bool) -> usize {
        let before = self.open.len();
        self.open.retain(|_, cursor| !is_closed(cursor));
        self.memory = self.open.values().map(|cursor| cursor.memory).sum();
        self.next_expiry = self.open.values().map(|cursor| cursor.expires_at).min();
        before - self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    const MAX_MEMORY: usize = 1 << 30;
    const LIMITS: CursorLimits = CursorLimits { per_index: 3, total_memory: MAX_MEMORY, max_idle_ms: 100 };

    #[test]
    fn cursor_expires_unless_it_is_read() {
        let (mut cursors, rng) = (Cursors::default(), &mut Rng::new(1));
        let id = cursors.open(b"a", ((), 10), LIMITS, Millis(0), || rng.next_u64()).unwrap().0;
        assert!(cursors.resume(b"other", id, Millis(1)).is_none());
        assert!(cursors.resume(b"a", id, Millis(99)).is_some());
        assert_eq!(cursors.expire(Millis(198)), 0);
        assert!(cursors.resume(b"a", id, Millis(199)).is_none());
        assert_eq!((cursors.memory, cursors.next_expiry), (0, None));
    }

    #[test]
    fn cursors_are_limited_in_number_and_memory() {
        let (mut cursors, rng) = (Cursors::default(), &mut Rng::new(1));
        let mut open = |index: &[u8], memory, now| {
            cursors.open(index, ((), memory), LIMITS, Millis(now), || rng.next_u64()).is_ok()
        };
        assert!((0..LIMITS.per_index).all(|_| open(b"a", 1, 0)));
        assert!(!open(b"a", 1, 0) && !open(b"b", MAX_MEMORY, 0) && open(b"b", 1, 0));
        assert!(open(b"a", MAX_MEMORY, 100));
    }
}
