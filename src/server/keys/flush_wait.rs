//! Delays the reply to a synchronous FLUSHDB or FLUSHALL until the flushed data has been freed.
//!
//! The background thread frees the data, so that other clients are served meanwhile. The calling client waits, so that
//! the memory is available to its next command. BGREWRITEAOF waits for its fork in the same way.
//!
//! Invariants: a waiting client has `Flags::AWAITS_FREE`. The server neither reads from it, writes to it nor runs its
//! commands. The wait ends when the background thread has freed the values that were queued before the wait began.
//!
//! Counterpart in C Redis: `flushCommandCommon` and `flushallSyncBgDone` of Redis 8.

use redstart_os::sys::bio::{Bio, FreePosition};
use redstart_store::call::{Caller, ClientId, ClientRef};

use crate::client::Flags;
use crate::client::clients::Clients;
use crate::exec::blocking::Blocking;

/// How often the event loop checks the background thread while a client waits, in microseconds.
pub const POLL_US: u64 = 250;

#[derive(Debug, Default)]
pub struct FlushWaits {
    /// The waiting clients. A position is `None` until the first check, because the flushed data is queued only after
    /// the command.
    waits: Vec<(ClientRef, Option<FreePosition>)>,
}

impl FlushWaits {
    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    /// Makes the caller wait once its command, transaction or script has ended. A master and the AOF never wait.
    pub fn add(&mut self, clients: &mut Clients, caller: &Caller) {
        if hold(clients, caller) {
            self.waits.push((caller.client, None));
        }
    }

    /// Resumes the clients whose data has been freed.
    #[cold]
    pub fn release(&mut self, clients: &mut Clients, blocking: &mut Blocking, bio: &Bio) {
        self.waits.retain_mut(|(client_ref, position)| {
            if !bio.has_freed(*position.get_or_insert_with(|| bio.free_position())) {
                return true;
            }
            resume(clients, blocking, *client_ref);
            false
        });
    }
}

/// Holds back the caller's output and further commands until `resume`. Returns false if the caller cannot wait, or
/// already waits.
pub fn hold(clients: &mut Clients, caller: &Caller) -> bool {
    let can_wait = !caller.must_obey() && caller.client.id != ClientId(0);
    match clients.find(caller.client) {
        Some(client) if can_wait && !client.flags.intersects(Flags::AWAITS_FREE | Flags::MASTER) => {
            client.flags.insert(Flags::AWAITS_FREE);
            true
        }
        _ => false,
    }
}

pub fn resume(clients: &mut Clients, blocking: &mut Blocking, client_ref: ClientRef) {
    if let Some(client) = clients.find(client_ref) {
        client.flags.remove(Flags::AWAITS_FREE);
        clients.schedule_write(client_ref.index);
        clients.schedule_read(client_ref.index);
        blocking.resume(client_ref);
    }
}
