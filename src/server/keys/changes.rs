//! The subscribers to the stream of key changes (`keyspace::changes`).
//!
//! To add a subscriber, add a field to [`ChangeSubscribers`]. The compiler then points to the two functions that must
//! handle it.
//!
//! Invariants: the stream is enabled exactly while there is a subscriber. Changes are delivered before the next command
//! runs, also inside a transaction or script.
//!
//! Counterpart in C Redis: `moduleNotifyKeyspaceEvent`, `moduleFireServerEvent`.

use redstart_modules::state::State;
use redstart_store::keyspace::Keyspace;

use crate::commands::debug::mirror::Mirror;

#[derive(Default)]
pub struct ChangeSubscribers {
    /// The state of DEBUG KEY-MIRROR.
    pub mirror: Option<Box<Mirror>>,
    pub modules: State,
}

impl ChangeSubscribers {
    /// Enables the stream if there is a subscriber, and disables it otherwise. Must be called after a subscriber is
    /// added or removed. A new subscriber scans the existing keys itself.
    pub fn refresh(&self, ks: &mut Keyspace) {
        let ChangeSubscribers { mirror, modules } = self;
        ks.set_changes_enabled(mirror.is_some() || modules.needs_changes());
    }

    /// Delivers the recorded changes, if there are any.
    #[inline(always)]
    pub fn deliver(&mut self, ks: &mut Keyspace) {
        if ks.has_changes() {
            self.deliver_pending(ks);
        }
    }

    #[cold]
    #[inline(never)]
    fn deliver_pending(&mut self, ks: &mut Keyspace) {
        let ChangeSubscribers { mirror, modules } = self;
        ks.deliver_changes(|ks, change| {
            if let Some(mirror) = mirror {
                mirror.apply(ks, change);
            }
            modules.apply(ks, change);
        });
        // A flush can drop all state of the modules.
        self.refresh(ks);
    }
}
