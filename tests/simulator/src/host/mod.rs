//! Connects the simulated world to the real processes.
//!
//! Syscall user dispatch (Linux 5.11) turns each system call of a program into a SIGSYS, including the calls inside the
//! C library. The handler is the only place where a thread gives up its turn, so the world needs no lock.

#![allow(unsafe_code)]
// The names of the system calls are those of the C library.
#![allow(non_upper_case_globals)]

mod heap;
mod intercept;
mod lifecycle;
mod signals;
mod start;
mod turn;
