//! An intercepted system call: its arguments, the memory that they refer to, and its possible results.
//!
//! The program's pointers are trusted, except for null. An invalid one crashes the program instead of giving EFAULT.

#![allow(unsafe_code)]

use std::ffi::CStr;

use crate::kernel;
use crate::model::machine::MachineId;
use crate::model::scheduler::Subject;
use crate::model::{Errno, Pid, SECOND, Time};

/// What a signal does to a waiting call.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnSignal {
    Fail,
    Restart,
    KeepWaiting,
}

/// The reasons for which a call does not return a value at once.
pub enum Stop {
    Error(Errno),
    /// The call is attempted again after one of the subjects has changed, or at the given time.
    Wait {
        subjects: Vec<Subject>,
        until: Time,
        on_signal: OnSignal,
    },
    /// The call concerns nothing that is simulated and cannot block, so the kernel executes it.
    Real,
    /// The simulator does not know the call or this use of it, and ends the run.
    Unknown,
}

impl From<Errno> for Stop {
    fn from(error: Errno) -> Stop {
        Stop::Error(error)
    }
}

pub type Outcome<T = i64> = Result<T, Stop>;

pub fn wait<T>(subject: Subject, until: Time, on_signal: OnSignal) -> Outcome<T> {
    Err(Stop::Wait { subjects: vec![subject], until, on_signal })
}

/// A type for which any bytes are a valid value.
pub trait Plain: Copy {
    fn zeroed() -> Self {
        // SAFETY: zeros are a valid value of each implementing type.
        unsafe { std::mem::zeroed() }
    }
}

macro_rules! plain {
    ($($name:ty),*) => { $(impl Plain for $name {})* };
}
plain!(u8, i32, u32, u64, [i32; 2], [libc::timespec; 2], kernel::SignalAction);
plain!(libc::timespec, libc::timeval, libc::itimerspec, libc::itimerval, libc::rusage, libc::sysinfo, libc::stack_t);
plain!(libc::stat, libc::statx, libc::statfs, libc::iovec, libc::pollfd, libc::epoll_event, libc::sockaddr_in);
plain!(libc::msghdr);

#[derive(Clone)]
pub struct Call {
    pub number: i64,
    pub arguments: [usize; 6],
    pub pid: Pid,
    pub machine: MachineId,
    /// The time and the file system's sequence number at the first attempt.
    pub started: Time,
    pub sequence: u64,
    pub has_waited: bool,
    /// The last wait was ended by a change, and not by its time limit.
    pub was_woken: bool,
}

impl Call {
    pub fn int(&self, index: usize) -> i32 {
        self.arguments[index] as i32
    }

    pub fn is_null(&self, index: usize) -> bool {
        self.arguments[index] == 0
    }

    /// Returns the array that an argument refers to.
    pub fn array<T: Plain>(&self, index: usize, length: usize) -> Outcome<&mut [T]> {
        self.array_at(self.arguments[index], length)
    }

    #[allow(clippy::mut_from_ref)]
    pub fn array_at<T: Plain>(&self, address: usize, length: usize) -> Outcome<&mut [T]> {
        match (address, length) {
            (_, 0) => Ok(&mut []),
            (0, _) => Err(libc::EFAULT.into()),
            // SAFETY: the program lends this memory for the call, and none of its threads runs meanwhile.
            _ => Ok(unsafe { std::slice::from_raw_parts_mut(address as *mut T, length) }),
        }
    }

    /// Returns the bytes that an argument refers to. The next argument is their number.
    pub fn buffer(&self, index: usize) -> Outcome<&mut [u8]> {
        self.array(index, self.arguments[index + 1])
    }

    pub fn read<T: Plain>(&self, index: usize) -> Outcome<T> {
        Ok(self.array(index, 1)?[0])
    }

    pub fn write<T: Plain>(&self, index: usize, value: T) -> Outcome {
        self.array(index, 1)?[0] = value;
        Ok(0)
    }

    pub fn text(&self, index: usize) -> Outcome<&str> {
        if self.is_null(index) {
            return Err(libc::EFAULT.into());
        }
        // SAFETY: the program passes a string that ends with a zero byte.
        unsafe { CStr::from_ptr(self.arguments[index] as *const _) }.to_str().map_err(|_| Stop::Unknown)
    }

    /// Returns the `timespec` that an argument refers to, or `None` for a null pointer.
    pub fn time(&self, index: usize) -> Option<Time> {
        self.read(index).ok().map(from_timespec)
    }

    /// Lets the kernel execute the call.
    pub fn execute(&self) -> Outcome {
        // SAFETY: the program has chosen these arguments.
        Ok(kernel::checked(unsafe { kernel::syscall(self.number, &self.arguments) })?)
    }

    /// Returns a copy of the call with one other argument, which must not be a pointer.
    pub fn with_argument(&self, index: usize, value: i32) -> Call {
        let mut call = self.clone();
        call.arguments[index] = value as usize;
        call
    }
}

pub fn from_timespec(time: libc::timespec) -> Time {
    (time.tv_sec.max(0) as Time).saturating_mul(SECOND).saturating_add(time.tv_nsec as Time)
}

pub fn to_timespec(time: Time) -> libc::timespec {
    libc::timespec { tv_sec: (time / SECOND) as i64, tv_nsec: (time % SECOND) as i64 }
}
