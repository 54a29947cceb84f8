//! Connects the simulated world to the real processes.
//!
//! Syscall user dispatch (Linux 5.11) turns each system call of a program into a SIGSYS, including the calls inside the
//! C library. A thread gives up its turn only within a system call, so the world needs no lock.

#![allow(unsafe_code)]
// The names of the system calls are those of the C library.
#![allow(non_upper_case_globals)]

mod direct;
mod heap;
mod intercept;
mod lifecycle;
mod signals;
mod start;
mod turn;
