//! Client state flags.

bitflags::bitflags! {
    /// Bit flags that describe a client's state.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Flags: u64 {
        const AUTHENTICATED = 1 << 0;
        /// The client's user has ACL restrictions, so every command is checked.
        const RESTRICTED = 1 << 1;
        /// The link to this replica's master. Its commands are always executed and get no reply.
        const MASTER = 1 << 2;
        /// A replica of this server. It is sent only the snapshot and then the replication stream.
        const REPLICA = 1 << 3;
        /// Receives every command that other clients run (MONITOR).
        const MONITOR = 1 << 4;

        /// The client is blocked, whether on keys, replicas, the disk or a pause. Its input is not processed.
        const BLOCKED = 1 << 5;
        /// The client's command is postponed until a pause ends. `BLOCKED` is also set.
        const POSTPONED = 1 << 6;
        /// To be freed by `before_sleep` in this event loop iteration.
        const CLOSE_ASAP = 1 << 7;
        /// The client is freed once its replies have been written.
        const CLOSE_AFTER_REPLY = 1 << 8;

        /// The client is in the queue of pending writes.
        const WRITE_PENDING = 1 << 9;
        /// The socket's send buffer is full. Writing resumes on the next writable event.
        const WRITE_BLOCKED = 1 << 10;
        /// The client is in the queue of pending reads, because its socket may have more data.
        const READ_PENDING = 1 << 11;

        /// Inside MULTI.
        const MULTI = 1 << 12;
        /// Watches at least one key.
        const WATCHING = 1 << 13;
        /// A watched key was modified.
        const DIRTY_CAS = 1 << 14;
        /// A command could not be queued inside MULTI, so EXEC will fail.
        const DIRTY_EXEC = 1 << 15;

        /// CLIENT REPLY OFF.
        const REPLY_OFF = 1 << 16;
        /// CLIENT REPLY SKIP was just called: the next command gets no reply.
        const REPLY_SKIP_NEXT = 1 << 17;
        /// The current command gets no reply.
        const REPLY_SKIP = 1 << 18;

        /// Has at least one subscription.
        const SUBSCRIBED = 1 << 19;
        /// The client accepts REDIRECT errors that point from a replica to its master (CLIENT CAPA redirect).
        const CAPA_REDIRECT = 1 << 20;
        /// ASKING was just called: the next command may access a slot that is being imported.
        const ASKING = 1 << 21;
        /// READONLY was called: the client accepts reads from a replica.
        const READONLY = 1 << 22;

        /// CLIENT TRACKING ON, and its options.
        const TRACKING = 1 << 23;
        const TRACKING_BCAST = 1 << 24;
        const TRACKING_OPTIN = 1 << 25;
        const TRACKING_OPTOUT = 1 << 26;
        const TRACKING_NOLOOP = 1 << 27;
        /// CLIENT CACHING was just called and applies to the next command.
        const TRACKING_CACHING = 1 << 28;
        /// The REDIRECT target for invalidation messages has disconnected.
        const TRACKING_BROKEN = 1 << 29;

        const NO_TOUCH = 1 << 30;
        const NO_EVICT = 1 << 31;
        const UNIX_SOCKET = 1 << 32;
        /// The client waits until its synchronous flush has freed the data, or its BGREWRITEAOF has forked. See
        /// `keys::flush_wait`.
        const AWAITS_FREE = 1 << 33;
        /// CLIENT IMPORT-SOURCE ON. Set only while `import-mode` is on.
        const IMPORT_SOURCE = 1 << 34;
        /// The source of an atomic slot migration to this node. See `cluster::slot_migration::import`.
        const IMPORT = 1 << 40;
        /// The client's output waits until the replicas know of a new slot. See `cluster::setslot`.
        const AWAITS_REPLICAS = 1 << 41;
    }
}

impl Flags {
    /// Flags that disable the fast path, because they can fail a pre-execution check or change how a reply is sent.
    pub const SLOW_PATH: Flags = Flags::MULTI
        .union(Flags::SUBSCRIBED)
        .union(Flags::REPLY_OFF)
        .union(Flags::REPLY_SKIP_NEXT)
        .union(Flags::REPLY_SKIP)
        .union(Flags::MONITOR)
        .union(Flags::REPLICA)
        .union(Flags::IMPORT)
        .union(Flags::TRACKING)
        .union(Flags::CAPA_REDIRECT)
        .union(Flags::ASKING);
    /// Flags that stop the processing of a pipeline.
    pub const STOPPED: Flags =
        Flags::BLOCKED.union(Flags::CLOSE_ASAP).union(Flags::CLOSE_AFTER_REPLY).union(Flags::AWAITS_FREE);
    /// Flags that keep the server from writing the client's output.
    pub const CANNOT_WRITE: Flags = Flags::WRITE_BLOCKED.union(Flags::AWAITS_FREE).union(Flags::AWAITS_REPLICAS);
}
