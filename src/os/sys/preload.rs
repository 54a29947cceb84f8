//! Loads a large read-only table on a temporary thread, ahead of its first use.
//!
//! Invariants: the process has one such table. It is complete before a fork, because a child lacks the thread and would
//! wait for it forever.
//!
//! Counterpart in C Redis: none.

use std::sync::OnceLock;

use super::lookup::BackgroundTask;

static STARTED: OnceLock<fn()> = OnceLock::new();

/// Runs `load` on a new thread, unless it is `None` or has been started before. `load` must initialize a `LazyLock`, so
/// that another call of it only waits for the first.
pub fn start(load: Option<fn()>) {
    if let Some(load) = load
        && STARTED.set(load).is_ok()
    {
        // If no thread can be started, the first use loads the table.
        let _ = BackgroundTask::spawn("preload", load);
    }
}

/// Waits for the table if it is being loaded.
pub(super) fn wait() {
    if let Some(load) = STARTED.get() {
        load();
    }
}
