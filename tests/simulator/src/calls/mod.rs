//! The system calls that the simulator knows.
//!
//! No function here blocks. A call that has to wait returns [`Stop::Wait`], and is attempted again later.

// The names of the system calls are those of the C library.
#![allow(non_upper_case_globals)]

pub mod call;
pub mod clock;
pub mod control;
mod descriptor;
mod file;
mod metadata;
mod path;
mod poll;
pub mod process;
mod socket;
mod transfer;

use libc::*;

use self::call::{Call, Outcome, Stop};
use crate::model::world::World;

pub fn attempt(world: &mut World, call: &Call) -> Outcome {
    match call.number {
        SYS_read | SYS_readv | SYS_pread64 | SYS_recvfrom => transfer::read(world, call),
        SYS_write | SYS_writev | SYS_pwrite64 | SYS_sendto | SYS_sendmsg => transfer::write(world, call),
        // Callers then copy with `read` and `write`.
        SYS_sendfile | SYS_splice | SYS_copy_file_range => Err(ENOSYS.into()),

        SYS_epoll_create | SYS_epoll_create1 => poll::epoll_create(world, call),
        SYS_epoll_ctl => poll::epoll_control(world, call),
        SYS_epoll_wait => poll::epoll_wait(world, call),
        SYS_poll => poll::poll(world, call),

        SYS_clock_gettime => clock::get_time(world, call),
        SYS_nanosleep | SYS_clock_nanosleep => clock::sleep(world, call),
        SYS_sched_yield => poll::no_events(world, call, Vec::new(), 0),
        SYS_timerfd_create => clock::create_timer(world, call),
        SYS_timerfd_settime => clock::set_timer(world, call),
        SYS_setitimer => clock::set_interval_timer(call),

        SYS_futex => process::futex(world, call),
        SYS_prctl => process::control(world, call),
        SYS_wait4 | SYS_waitid => process::wait_for_child(call),
        SYS_getrandom | SYS_getrusage | SYS_sysinfo | SYS_sched_getaffinity => process::describe_host(world, call),
        // A process stays on its processor and its stack, and no alarm limits a crash report.
        SYS_sched_setaffinity | SYS_sigaltstack | SYS_alarm => Ok(0),
        SYS_mmap if call.int(3) & MAP_ANONYMOUS == 0 => descriptor::require_real(world, call, 4),
        SYS_mmap | SYS_munmap | SYS_mremap | SYS_mprotect | SYS_madvise | SYS_brk | SYS_memfd_create => Err(Stop::Real),
        SYS_getpid | SYS_gettid | SYS_getppid | SYS_getuid | SYS_geteuid | SYS_getgid | SYS_getegid => Err(Stop::Real),
        SYS_setsid | SYS_umask | SYS_uname | SYS_prlimit64 => Err(Stop::Real),
        SYS_set_robust_list | SYS_process_vm_readv => Err(Stop::Real),

        control::NUMBER => control::execute(world, call),
        _ => attempt_on_descriptor(world, call),
    }
}

fn attempt_on_descriptor(world: &mut World, call: &Call) -> Outcome {
    match call.number {
        SYS_close => descriptor::close(world, call),
        SYS_close_range => descriptor::close_range(world, call),
        SYS_dup | SYS_dup2 | SYS_dup3 => descriptor::duplicate(world, call),
        SYS_fcntl => descriptor::control(world, call),
        SYS_ioctl => descriptor::device_control(world, call),
        SYS_pipe2 => descriptor::pipe(world, call),
        SYS_eventfd2 => descriptor::event_counter(world, call),

        SYS_socket => socket::open(world, call),
        SYS_bind | SYS_listen | SYS_shutdown => socket::change_state(world, call),
        SYS_connect => socket::connect(world, call),
        SYS_accept | SYS_accept4 => socket::accept(world, call),
        SYS_getsockname | SYS_getpeername => socket::name(world, call),
        SYS_getsockopt => socket::get_option(world, call),
        SYS_setsockopt => socket::set_option(world, call),

        SYS_fsync | SYS_fdatasync => file::sync(world, call),
        SYS_ftruncate => file::truncate(world, call),
        SYS_lseek => file::seek(world, call),
        SYS_flock => file::lock(world, call),
        SYS_getdents64 => file::list(world, call),
        SYS_fallocate => Err(EOPNOTSUPP.into()),
        SYS_fadvise64 | SYS_sync_file_range => Ok(0),
        _ => attempt_on_path(world, call),
    }
}

fn attempt_on_path(world: &mut World, call: &Call) -> Outcome {
    match call.number {
        SYS_open | SYS_openat => path::open(world, call),
        SYS_mkdir | SYS_mkdirat => path::make_directory(world, call),
        SYS_unlink | SYS_unlinkat | SYS_rmdir => path::remove(world, call),
        SYS_rename | SYS_renameat | SYS_link | SYS_linkat => path::rename_or_link(world, call),
        SYS_chdir | SYS_fchdir => path::change_directory(world, call),
        SYS_getcwd => path::working_directory(world, call),

        SYS_fstat | SYS_newfstatat => metadata::stat(world, call),
        SYS_statx => metadata::extended_stat(world, call),
        SYS_statfs | SYS_fstatfs => metadata::file_system_stat(world, call),
        SYS_chmod | SYS_fchmod => metadata::set_permissions(world, call),
        SYS_utimensat => metadata::set_times(world, call),
        SYS_access | SYS_faccessat | SYS_faccessat2 | SYS_fchown => path::target(world, call).map(|_| 0),
        // There are neither symbolic links nor extended attributes.
        SYS_readlink => path::target(world, call).and(Err(EINVAL.into())),
        SYS_listxattr | SYS_llistxattr => path::target(world, call).map(|_| 0),
        _ => Err(Stop::Unknown),
    }
}
