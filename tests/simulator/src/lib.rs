//! A library for `LD_PRELOAD` that runs unmodified programs in a deterministic simulation.
//!
//! Of all threads in all processes, one runs at a time. The kernel passes each of its system calls to this library,
//! which simulates the call, lets the kernel execute it, or ends the run because it does not know the call.
//!
//! - `model` is the simulated world: time, threads, the network and the disks. It makes no system calls.
//! - `calls` translates system calls and the test's commands into changes of that world.
//! - `host` intercepts the calls, shares the world between processes and lets the threads take turns.
//! - `kernel` makes the few real system calls that these need.

#![cfg(all(target_os = "linux", target_arch = "x86_64"))]
// The unit tests cover the model. They must not run inside a simulation themselves.
#![cfg_attr(test, allow(dead_code))]

#[cfg(not(test))]
mod calls;
#[cfg(not(test))]
mod host;
#[cfg(not(test))]
mod kernel;
mod model;
