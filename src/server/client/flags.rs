//! [`Flags`]: what is known of a connection in one bit each.

/// A connection's state, as bits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(pub u64);

impl Flags {
    pub const AUTHENTICATED: Flags = Flags(1 << 0);
    /// Its user may not do everything: each command is checked.
    pub const RESTRICTED: Flags = Flags(1 << 1);
    /// Stands for the master of this replica: what it says is done, and never answered.
    pub const MASTER: Flags = Flags(1 << 2);
    /// Follows this server: it is owed a data set, then the stream, and nothing else.
    pub const REPLICA: Flags = Flags(1 << 3);
    /// Sees every call of the others (MONITOR).
    pub const MONITOR: Flags = Flags(1 << 4);

    /// It waits, for whatever it may be: nothing that it sends is dealt with.
    pub const BLOCKED: Flags = Flags(1 << 5);
    /// Its command waits for the end of a pause; `BLOCKED` is set too.
    pub const POSTPONED: Flags = Flags(1 << 6);
    /// To be freed in this turn's `before_sleep`.
    pub const CLOSE_ASAP: Flags = Flags(1 << 7);
    /// To be freed when its replies have been written.
    pub const CLOSE_AFTER_REPLY: Flags = Flags(1 << 8);

    /// Listed among those with replies to write.
    pub const WRITE_PENDING: Flags = Flags(1 << 9);
    /// The kernel had no room; readiness will tell.
    pub const WRITE_BLOCKED: Flags = Flags(1 << 10);
    /// Listed among those whose socket may hold more.
    pub const READ_PENDING: Flags = Flags(1 << 11);

    /// Inside MULTI.
    pub const MULTI: Flags = Flags(1 << 12);
    /// Watches at least one key.
    pub const WATCHING: Flags = Flags(1 << 13);
    /// A watched key was touched.
    pub const DIRTY_CAS: Flags = Flags(1 << 14);
    /// A command could not be queued.
    pub const DIRTY_EXEC: Flags = Flags(1 << 15);

    /// CLIENT REPLY OFF.
    pub const REPLY_OFF: Flags = Flags(1 << 16);
    /// CLIENT REPLY SKIP was just called: the next command gets no reply.
    pub const REPLY_SKIP_NEXT: Flags = Flags(1 << 17);
    /// The command that runs gets no reply.
    pub const REPLY_SKIP: Flags = Flags(1 << 18);

    /// Has at least one subscription.
    pub const SUBSCRIBED: Flags = Flags(1 << 19);
    /// Understands being sent from a replica to its master (CLIENT CAPA redirect).
    pub const CAPA_REDIRECT: Flags = Flags(1 << 20);
    /// ASKING was just called: the next command may be about a slot that comes here.
    pub const ASKING: Flags = Flags(1 << 21);
    /// READONLY: it takes what a replica has.
    pub const READONLY: Flags = Flags(1 << 22);

    /// CLIENT TRACKING ON, and its options.
    pub const TRACKING: Flags = Flags(1 << 23);
    pub const TRACKING_BCAST: Flags = Flags(1 << 24);
    pub const TRACKING_OPTIN: Flags = Flags(1 << 25);
    pub const TRACKING_OPTOUT: Flags = Flags(1 << 26);
    pub const TRACKING_NOLOOP: Flags = Flags(1 << 27);
    /// CLIENT CACHING was just called: it is about the next command.
    pub const TRACKING_CACHING: Flags = Flags(1 << 28);
    /// The connection that was to get the messages is gone.
    pub const TRACKING_BROKEN: Flags = Flags(1 << 29);

    pub const NO_TOUCH: Flags = Flags(1 << 30);
    pub const NO_EVICT: Flags = Flags(1 << 31);
    pub const UNIX_SOCKET: Flags = Flags(1 << 32);

    /// Any of these sends a command through all gates.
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
    /// Any of these ends the processing of a pipeline.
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
