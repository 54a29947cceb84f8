//! `ScopedHost`: a pointer to the host that is valid for the duration of one run.
//!
//! The Rust functions of a Lua state outlive each run, because recreating them would cost more than most scripts. They
//! therefore cannot capture a borrow of the server, and read this pointer instead. This file is the only place where
//! the borrow's lifetime is erased.
//!
//! Invariants: the pointer is set only while the closure passed to `ScopedHost::scope` runs. Access requires
//! `&mut ScopedHost`, so the host is never aliased.
//!
//! Counterpart in C Redis: the `scriptRunCtx` in the registry of the Lua state.

#![allow(unsafe_code)]

use std::mem::DropGuard;
use std::ptr::NonNull;

use super::Host;

#[derive(Default)]
pub struct ScopedHost {
    host: Option<NonNull<dyn Host>>,
}

impl ScopedHost {
    /// Calls `run` with a pointer to `host` stored through `install`, and clears the pointer afterwards.
    pub fn scope<R>(host: &mut dyn Host, install: impl Fn(ScopedHost), run: impl FnOnce() -> R) -> R {
        let host: NonNull<dyn Host + '_> = NonNull::from(host);
        // SAFETY: only the lifetime changes. The pointer is only used through `ScopedHost::with`, and is cleared before
        // this function, which borrows the host mutably, returns or unwinds.
        let host: NonNull<dyn Host + 'static> = unsafe { std::mem::transmute(host) };
        let install = |host| install(ScopedHost { host });
        install(Some(host));
        let _guard = DropGuard::new(None, install);
        run()
    }

    /// Calls `f` with the host. Returns `None` if no script is running.
    pub fn with<R>(&mut self, f: impl FnOnce(&mut dyn Host) -> R) -> Option<R> {
        let mut host = self.host?;
        // SAFETY: the pointer comes from a `&mut` that `scope` holds. `scope` does not use that reference while the
        // pointer is set. `&mut self` prevents a second reference while `f` runs.
        Some(f(unsafe { host.as_mut() }))
    }
}
