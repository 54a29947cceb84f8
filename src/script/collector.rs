//! `Collector`: decides when Lua's garbage collector runs, and advances it between scripts.
//!
//! A GC cycle visits every live object, so it should have enough garbage to free. Scripts that allocate much may
//! therefore leave `MAX_EXTRA_GARBAGE` more bytes before a cycle starts. Scripts that allocate little keep the heap
//! small instead, although Lua on its own would take a long time to collect their garbage.
//!
//! Counterpart in C Redis: `luaGC`.

#![allow(unsafe_code)]

use mlua::ffi;

use super::entry::drop_arg_tables;
use super::internals::{heap_size, postpone_gc};
use super::sandbox::Sandbox;

/// Minimum heap size at which a cycle starts. For much larger heaps the threshold approaches Lua's default of twice the
/// live size.
const MIN_THRESHOLD: usize = 92 * 1024;
/// Minimum heap growth between two cycles.
const MIN_GROWTH: usize = 16 * 1024;
/// A cycle waits until this many scripts have run since the last one, or until the heap exceeds the threshold by
/// `MAX_EXTRA_GARBAGE`.
const MIN_RUNS: u32 = 64;
const MAX_EXTRA_GARBAGE: usize = 192 * 1024;
/// A heap that exceeds the threshold by this many bytes shows that the last script was a large one.
const LARGE_EXCESS: usize = 3 * MIN_THRESHOLD;
/// Size of the incremental step that follows each script until the cycle completes. A step takes about 10 us.
const STEP_KB: usize = 10;

pub struct Collector {
    /// Heap size, in bytes, at which the next cycle is due.
    threshold: usize,
    /// Number of cycles left to complete. While it is above 0, a step follows each script.
    cycles_left: u8,
    /// Number of scripts that have run since the last cycle.
    runs: u32,
}

impl Collector {
    pub fn new() -> Collector {
        Collector { threshold: MIN_THRESHOLD, cycles_left: 0, runs: 0 }
    }

    /// Runs an incremental step if a cycle is due.
    pub fn after_script(&mut self, sandbox: &Sandbox) {
        let state = sandbox.allocator.state();
        // SAFETY: the sandbox keeps the state alive.
        let heap = unsafe { heap_size(state) };
        if heap < MIN_THRESHOLD {
            // Lua may have finished the cycle during the script. Another step would then start the next cycle at once.
            (self.cycles_left, self.threshold) = (0, MIN_THRESHOLD);
        }
        if self.cycles_left == 0 {
            self.runs = self.runs.saturating_add(1);
            let extra = if self.runs < MIN_RUNS { MAX_EXTRA_GARBAGE } else { 0 };
            if heap >= self.threshold + extra {
                self.start(sandbox, heap);
            }
        }
        if self.cycles_left > 0 {
            self.step(sandbox);
        }
        if self.cycles_left == 0 {
            // SAFETY: the sandbox keeps the state alive.
            unsafe { postpone_gc(state, self.threshold + MAX_EXTRA_GARBAGE) };
        }
    }

    fn start(&mut self, sandbox: &Sandbox, heap: usize) {
        (self.cycles_left, self.runs) = (1, 0);
        if heap > self.threshold + LARGE_EXCESS {
            // `KEYS` and `ARGV` may take most of the heap, so drop them. Freeing them takes extra cycles, because
            // a cycle already in progress keeps whatever was alive when it started.
            drop_arg_tables(&sandbox.globals);
            self.cycles_left = 3;
        }
        sandbox.allocator.release_unused();
    }

    fn step(&mut self, sandbox: &Sandbox) {
        // A step only fails if a Lua finalizer fails, which is not an error of the script that just ended.
        let mut has_ended = true;
        // SAFETY: the closure leaves nothing on the stack. Each call does the work for 1 KiB of allocation.
        let _ = unsafe {
            sandbox.lua.exec_raw::<()>((), |state| {
                has_ended = (0..STEP_KB).any(|_| ffi::lua_gc(state, ffi::LUA_GCSTEP, 0) != 0);
            })
        };
        if has_ended {
            self.cycles_left -= 1;
            let left = sandbox.lua.used_memory();
            self.threshold = MIN_THRESHOLD.max(left + MIN_GROWTH).max((2 * left).saturating_sub(MIN_THRESHOLD));
            if self.cycles_left > 0 {
                sandbox.allocator.release_unused();
            }
        }
    }
}
