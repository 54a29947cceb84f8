//! `Call`: the context of one command invocation, independent of the server.
//!
//! A handler does three things in this order: it accesses the keyspace, writes its reply (`call.reply`), and records
//! its effects (`call.modified`, `call.fx`).
//!
//! Counterpart in C Redis: `client *c` as command procedures use it.

use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, ReplyBuf};

use crate::call::effects::{Replicate, Targets};
use crate::call::{Args, BlockOn, CmdError, Effects, Event, RemovalMark};

pub type CmdResult = Result<(), CmdError>;

/// Index of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DbId(pub u32);

/// A client id, never reused during the life of the process. 0 denotes the server itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientId(pub u64);

/// The position of a client in the server's client table. A later client can reuse it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientIndex(pub u32);

/// A weak reference to a client. The id detects that another client has reused the index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClientRef {
    pub index: ClientIndex,
    pub id: ClientId,
}

/// On whose behalf the command runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Client,
    /// The command runs inside EXEC, so it must not block.
    Exec,
    /// The command is called by a script, so it must not block.
    Script,
    /// Replayed from the append only file.
    Aof,
    /// Received from this server's master.
    Master,
    /// The server itself: expiry, eviction.
    Internal,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Caller {
    pub client: ClientRef,
    pub db: DbId,
    pub origin: Origin,
    /// CLIENT NO-TOUCH: reading does not change access times.
    pub no_touch: bool,
    /// True inside a script that came from the master or the AOF. The commands that the script calls are treated as
    /// coming from there too.
    pub replayed: bool,
    /// CLIENT IMPORT-SOURCE: the client copies the writes of another server, which also decides when keys expire.
    pub is_import_source: bool,
}

impl Caller {
    /// Returns true if the command comes from the master or the AOF. Such a command skips the checks that could reject
    /// a client's command.
    #[inline]
    pub fn must_obey(&self) -> bool {
        self.replayed || matches!(self.origin, Origin::Master | Origin::Aof)
    }

    /// Returns true if a client has sent the command, or the script that calls it, inside REPLAY.
    #[inline]
    pub fn is_under_replay_command(&self) -> bool {
        self.replayed && self.is_import_source
    }

    /// Returns true if the command may exceed the limits on sizes. A client's REPLAY may not, because no other server is
    /// known to have run it.
    #[inline]
    pub fn skips_size_limits(&self) -> bool {
        self.must_obey() && !self.is_under_replay_command()
    }

    /// Returns true if the command sees logically expired keys and fields, because its source deletes them explicitly.
    #[inline]
    pub(crate) fn ignores_expiry(&self) -> bool {
        self.is_import_source || self.must_obey()
    }
}

pub struct Call<'a> {
    /// The arguments, including `argv[0]`.
    pub args: Args<'a>,
    pub caller: &'a Caller,
    /// The current time, frozen for the whole execution unit.
    pub now: Millis,
    /// If a blocked command is running again because a key became ready, that key.
    pub woken_by: Option<&'a [u8]>,
    pub reply: &'a mut ReplyBuf,
    pub fx: &'a mut Effects,
}

impl<'a> Call<'a> {
    #[inline]
    pub fn arg(&self, i: usize) -> &'a [u8] {
        self.args.get(i)
    }

    #[inline]
    pub fn db(&self) -> DbId {
        self.caller.db
    }

    /// Records `changes` modifications of `key` in the selected database, with the keyspace event `event`.
    #[inline]
    pub fn modified(&mut self, key: &[u8], event: Event, changes: u64) {
        self.modified_in(self.caller.db, key, event, changes);
    }

    #[inline]
    pub fn modified_in(&mut self, db: DbId, key: &[u8], event: Event, changes: u64) {
        self.fx.dirty += changes;
        self.fx.touch(db, key);
        self.fx.notify(db, event, key);
    }

    /// Like `Call::modified`, for a change to these fields of a hash.
    #[inline]
    pub(crate) fn modified_fields(
        &mut self,
        key: &[u8],
        event: Event,
        changes: u64,
        fields: impl IntoIterator<Item: Into<Box<[u8]>>>,
    ) {
        self.modified(key, Event::NONE, changes);
        self.fx.notify_fields(self.caller.db, event, key, fields);
    }

    /// Records a keyspace event for `key`, in addition to the one passed to `Call::modified`.
    pub fn notify(&mut self, key: &[u8], event: Event) {
        self.fx.notify(self.caller.db, event, key);
    }

    /// Propagates `args` to the AOF and replicas instead of the original command.
    pub fn replicate_as(&mut self, args: &[&[u8]]) {
        self.fx.replicate = Replicate::Rewritten;
        self.fx.also_propagate(self.caller.db, args);
    }

    /// Like `Call::replicate_as`, for arguments that are built one by one.
    pub fn replicate_argv(&mut self, argv: Argv) {
        self.fx.replicate = Replicate::Rewritten;
        if self.fx.mask.ops {
            self.fx.ops.push(self.caller.db, Targets::ALL, Args::of(&argv).iter());
            self.fx.mark_if_ambiguous(Args::of(&argv).get(0));
        }
    }

    /// Propagates the deletion of a key that was missing, if the AOF history needs it (`Undo::is_removal`).
    pub(crate) fn replicate_deletion_of_missing(&mut self, key: &[u8]) {
        if self.fx.mask.history {
            self.replicate_as(&[b"DEL", key]);
            self.fx.mark_removal(RemovalMark::NothingFound);
        }
    }

    /// Propagates the command verbatim to replicas only, although it changed nothing. Used by PUBLISH.
    pub fn propagate_to_replicas(&mut self) {
        self.fx.replicate = Replicate::Rewritten;
        if self.fx.mask.ops {
            self.fx.ops.push(self.caller.db, Targets::REPLICAS, self.args.iter());
        }
    }

    /// Returns true if commands are being propagated to the AOF or replicas. Check this before building a command for
    /// propagation that is expensive to build.
    #[inline]
    pub fn needs_propagation(&self) -> bool {
        self.fx.mask.ops
    }

    /// Blocks the caller, without a reply, until the command can be served.
    pub fn block_on(&mut self, wait: BlockOn) {
        self.fx.block = Some(Box::new(wait));
    }

    /// Returns true if a blocking command may be served from `key`. On its first run any key qualifies. When it runs
    /// again after blocking, only the key that woke it does.
    #[inline]
    pub(crate) fn may_serve_from(&self, key: &[u8]) -> bool {
        self.woken_by.is_none_or(|ready| ready == key)
    }
}
