//! [`RemovalMark`]: why a removal is in the AOF, for `redis-cli --undo`.
//!
//! A master with an AOF history puts the mark into the letter case of the command's name. Every server ignores that case
//! and passes it on, so the mark reaches the AOF of each replica and adds no byte.
//!
//! Invariants: the master replaces the letter case of a client's removal, so a client cannot choose the mark. Other
//! masters pass that case on, so no mark is a spelling that programs use, such as `Del` or `hDel`.
//!
//! Counterpart in C Redis: none.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalMark {
    /// `del`: any removal to which no other mark applies.
    Explicit,
    /// `dEl`: the key or hash field has expired.
    Expiry,
    /// `deL`: the key or element was missing.
    NothingFound,
    /// `DeL`: an SPOP has taken all members. It stands for an SREM of those members.
    EmptiedSet,
    /// `dEL`: MIGRATE has moved the keys of a migrating or importing slot.
    Migration,
}

impl RemovalMark {
    /// Returns the mark in the name of a removal, or `None` if the name may be that of an unmarked expiry.
    pub fn of(name: &[u8]) -> Option<RemovalMark> {
        if RemovalMark::is_ambiguous(name) {
            return None;
        }
        let is_mixed = name.iter().any(u8::is_ascii_uppercase) && name.iter().any(u8::is_ascii_lowercase);
        let has = |mark: &RemovalMark| {
            let mut marked = name.to_vec();
            mark.apply(&mut marked);
            marked == name
        };
        let marks = [RemovalMark::NothingFound, RemovalMark::Expiry, RemovalMark::EmptiedSet, RemovalMark::Migration];
        Some(marks.into_iter().filter(|_| is_mixed).find(has).unwrap_or(RemovalMark::Explicit))
    }

    /// Returns true if a master without marks propagates an expiry under this name.
    #[inline]
    pub(crate) fn is_ambiguous(name: &[u8]) -> bool {
        matches!(name, b"DEL" | b"UNLINK" | b"HDEL")
    }

    pub(crate) fn apply(self, name: &mut [u8]) {
        name.make_ascii_lowercase();
        let mut letters = name.iter_mut().filter(|byte| byte.is_ascii_alphabetic());
        let capitals = match self {
            RemovalMark::Explicit => [None, None],
            RemovalMark::Expiry => [letters.nth_back(1), None],
            RemovalMark::NothingFound => [letters.next_back(), None],
            RemovalMark::EmptiedSet => [letters.next(), letters.next_back()],
            RemovalMark::Migration => [letters.next_back(), letters.next_back()],
        };
        capitals.into_iter().flatten().for_each(u8::make_ascii_uppercase);
    }
}

#[cfg(test)]
mod tests {
    use super::RemovalMark::{self, EmptiedSet, Expiry, Explicit, Migration, NothingFound};

    /// Later releases must read these spellings in the AOF.
    #[test]
    fn marks_keep_their_stored_format() {
        let marks = [
            (Explicit, "del"),
            (Expiry, "dEl"),
            (NothingFound, "deL"),
            (EmptiedSet, "DeL"),
            (Migration, "dEL"),
            (Expiry, "unliNk"),
        ];
        for (mark, stored) in marks {
            let mut name = stored.to_ascii_uppercase().into_bytes();
            mark.apply(&mut name);
            assert_eq!((name.as_slice(), RemovalMark::of(&name)), (stored.as_bytes(), Some(mark)));
        }
    }
}
