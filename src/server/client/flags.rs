//! Client state flags.

/// Bit flags that describe a client's state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u64);

impl Flags {
    pub const AUTHENTICATED: Flags = Flags(1 << 0);
    /// The client's user has ACL restrictions, so every command is checked.
    pub const RESTRICTED: Flags = Flags(1 << 1);
    /// The link to this replica's master. Its commands are always executed and get no reply.
    pub const MASTER: Flags = Flags(1 << 2);
    /// A replica of this server. It is sent only the snapshot and then the replication stream.
    pub const REPLICA: Flags = Flags(1 << 3);
    /// Receives every command that other clients run (MONITOR).
    pub const MONITOR: Flags = Flags(1 << 4);

    /// The client is blocked for any reason, and its input is not processed.
    pub const BLOCKED: Flags = Flags(1 << 5);
    /// The client's command is postponed until a pause ends. `BLOCKED` is also set.
    pub const POSTPONED: Flags = Flags(1 << 6);
    /// To be freed by `before_sleep` in this event loop iteration.
    pub const CLOSE_ASAP: Flags = Flags(1 << 7);
    /// To be freed when its replies have been written.
    pub const CLOSE_AFTER_REPLY: Flags = Flags(1 << 8);

    /// The client is in the queue of pending writes.
    pub const WRITE_PENDING: Flags = Flags(1 << 9);
    /// The socket's send buffer is full. Writing resumes on the next writable event.
    pub const WRITE_BLOCKED: Flags = Flags(1 << 10);
    /// The client is in the queue of pending reads, because its socket may have more data.
    pub const READ_PENDING: Flags = Flags(1 << 11);

    /// Inside MULTI.
    pub const MULTI: Flags = Flags(1 << 12);
    /// Watches at least one key.
    pub const WATCHING: Flags = Flags(1 << 13);
    /// A watched key was modified.
    pub const DIRTY_CAS: Flags = Flags(1 << 14);
    /// A command could not be queued.
    pub const DIRTY_EXEC: Flags = Flags(1 << 15);

    /// CLIENT REPLY OFF.
    pub const REPLY_OFF: Flags = Flags(1 << 16);
    /// CLIENT REPLY SKIP was just called: the next command gets no reply.
    pub const REPLY_SKIP_NEXT: Flags = Flags(1 << 17);
    /// The current command gets no reply.
    pub const REPLY_SKIP: Flags = Flags(1 << 18);

    /// Has at least one subscription.
    pub const SUBSCRIBED: Flags = Flags(1 << 19);
    /// The client accepts REDIRECT errors that point from a replica to its master (CLIENT CAPA redirect).
    pub const CAPA_REDIRECT: Flags = Flags(1 << 20);
    /// ASKING was just called: the next command may access a slot that is being imported.
    pub const ASKING: Flags = Flags(1 << 21);
    /// READONLY was called: the client accepts reads from a replica.
    pub const READONLY: Flags = Flags(1 << 22);

    /// CLIENT TRACKING ON, and its options.
    pub const TRACKING: Flags = Flags(1 << 23);
    pub const TRACKING_BCAST: Flags = Flags(1 << 24);
    pub const TRACKING_OPTIN: Flags = Flags(1 << 25);
    pub const TRACKING_OPTOUT: Flags = Flags(1 << 26);
    pub const TRACKING_NOLOOP: Flags = Flags(1 << 27);
    /// CLIENT CACHING was just called and applies to the next command.
    pub const TRACKING_CACHING: Flags = Flags(1 << 28);
    /// The REDIRECT target for invalidation messages has disconnected.
    pub const TRACKING_BROKEN: Flags = Flags(1 << 29);

    pub const NO_TOUCH: Flags = Flags(1 << 30);
    pub const NO_EVICT: Flags = Flags(1 << 31);
    pub const UNIX_SOCKET: Flags = Flags(1 << 32);

    /// Flags that disable the fast path, so that each command goes through all pre-execution checks.
    pub const SLOW_PATH: Flags = Flags(
        Flags::MULTI.0
            | Flags::SUBSCRIBED.0
            | Flags::REPLY_OFF.0
            | Flags::REPLY_SKIP_NEXT.0
            | Flags::REPLY_SKIP.0
            | Flags::MONITOR.0
            | Flags::REPLICA.0
            | Flags::RESTRICTED.0
            | Flags::TRACKING.0
            | Flags::CAPA_REDIRECT.0
            | Flags::ASKING.0,
    );
    /// Flags that stop the processing of a pipeline.
    pub const STOPPED: Flags = Flags(Flags::BLOCKED.0 | Flags::CLOSE_ASAP.0 | Flags::CLOSE_AFTER_REPLY.0);

    #[inline]
    pub fn has(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }

    #[inline]
    pub fn set(&mut self, other: Flags) {
        self.0 |= other.0;
    }

    #[inline]
    pub fn clear(&mut self, other: Flags) {
        self.0 &= !other.0;
    }
}
