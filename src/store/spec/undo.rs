//! [`Undo`]: what `redis-cli --undo` must know about a write command.
//!
//! The undo runs the commands of the AOF in two datasets: the *actual* one, and the *repaired* one, which lacks the
//! mistake. A command finds other values in the repaired dataset than its client did, so some need a rule of their own.
//!
//! Counterpart in C Redis: none.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Undo {
    /// The command does not write. A test rejects this value for a write command.
    NoWrite,
    /// The command means the same for any earlier value, so it runs unchanged.
    Repeat,
    /// The AOF has these other commands in its place.
    RecordedAs(&'static [&'static str]),
    /// The command runs a script, whose keys are unknown. Only a master before Redis 7.0 propagates it.
    Script,
    /// The client relies on the reply, as with SETNX. If the two replies differ, the key cannot be repaired.
    SameReply,
    /// The command creates something, and fails if that exists. It may therefore fail on a value of the same type.
    Create,
    /// The command deletes each of its keys, independently of the others.
    DeleteKeys,
    /// The command removes the elements that it names. It succeeds if they are missing.
    RemoveElements,
    /// The command sets each of its keys to the following argument.
    SetKeys { if_all_missing: bool },
    /// SET, which may be conditional or carry the result of INCRBYFLOAT.
    SetString,
    /// HSET or HSETEX, which may carry the result of HINCRBYFLOAT.
    SetFields,
    /// The command takes elements from a list. The undo removes the same elements, wherever they are.
    Pop { from_left: bool },
    /// Like `Pop`, for a sorted set.
    PopScored,
    /// Like `Pop`, followed by a push to the second key.
    PopAndPush,
    /// LTRIM, which either limits the length or takes a batch of elements.
    TrimList,
    /// ZREMRANGEBYRANK, which has the same two uses.
    TrimSortedSet,
    /// XADD, whose approximate limit reaches the AOF as an exact one.
    AddEntry,
    /// The command may move the position of the consumer group that this argument names.
    MoveGroup { name_index: u8 },
    /// The command stores a value whose origin the AOF does not show.
    Restore { is_migration: bool },
    /// SORT, which may read keys that it does not name.
    Sort,
    /// Like `SameReply`. The option DB has the database of the second key.
    Copy,
    /// Like `SameReply`. The second argument is another database, in which the key changes too.
    Move,
    /// The command empties the selected database, or all.
    Flush { all_databases: bool },
    /// The command swaps the databases that its two arguments name.
    SwapDatabases,
    /// The command drops the search index that its first argument names.
    DropIndex,
}

impl Undo {
    /// Returns true for a removal of named keys or elements. With an AOF history, it is propagated even if it finds
    /// nothing, because the undo of an earlier mistake would otherwise bring back what the client has removed.
    #[inline]
    pub fn is_removal(self) -> bool {
        matches!(self, Undo::DeleteKeys | Undo::RemoveElements)
    }
}
