//! Stack traces and register dumps for the crash report.
//!
//! Invariants: `addresses` and `registers` do not allocate, and read untrusted memory only through the kernel, which
//! returns an error instead of faulting. Only `symbols` uses the heap.
//!
//! Counterpart in C Redis: `logStackTrace`, `logRegisters`, `logStackContent`.

use std::ffi::c_void;
use std::fmt::Write as _;

use super::{raw, text};

const MAX_FRAMES: usize = 256;

unsafe extern "C" {
    fn _Unwind_Backtrace(each: extern "C" fn(*mut c_void, *mut c_void) -> i32, argument: *mut c_void) -> i32;
    fn _Unwind_GetIP(context: *mut c_void) -> usize;
    /// Linker symbol for the start of the executable. addr2line expects addresses relative to it.
    static __executable_start: u8;
}

struct Frames {
    at: [usize; MAX_FRAMES],
    len: usize,
}

/// Returns the offset of an address from the start of the executable.
pub(super) fn offset(at: usize) -> usize {
    at.wrapping_sub(&raw const __executable_start as usize)
}

/// Writes the return addresses, starting at the faulting instruction, and returns the stack depth. For a fault, the
/// signal handler's own frames are omitted.
pub(super) fn addresses(instruction: Option<usize>) -> usize {
    each_address(instruction, |_| ())
}

/// Like `addresses`, but also passes each written address to `keep`.
pub(super) fn each_address(instruction: Option<usize>, mut keep: impl FnMut(usize)) -> usize {
    extern "C" fn each(context: *mut c_void, frames: *mut c_void) -> i32 {
        // SAFETY: `frames` is the pointer passed to `_Unwind_Backtrace` below, and `context` comes from the unwinder.
        let (frames, at) = unsafe { (&mut *frames.cast::<Frames>(), _Unwind_GetIP(context)) };
        if frames.len == MAX_FRAMES {
            return 5; // _URC_END_OF_STACK stops the unwinder.
        }
        frames.at[frames.len] = at;
        frames.len += 1;
        0
    }
    let mut frames = Frames { at: [0; MAX_FRAMES], len: 0 };
    // SAFETY: the argument has the type that the callback expects, and outlives the call.
    unsafe { _Unwind_Backtrace(each, (&raw mut frames).cast()) };
    let all = &frames.at[..frames.len];
    let found = instruction.and_then(|at| all.iter().position(|&frame| frame == at));
    raw("Addresses (pass the second column to addr2line -f -e redis-server):\n");
    if let (Some(at), None) = (instruction, found) {
        text(format_args!("{at:#018x}\n"));
        keep(at);
    }
    for &at in &all[found.unwrap_or(0)..] {
        text(format_args!("{at:#018x} {:#x}\n", offset(at)));
        keep(at);
    }
    frames.len
}

/// Writes the backtrace with function names, files and lines. Skips this if the stack has `MAX_FRAMES` frames, as after
/// infinite recursion; the addresses can then be resolved with addr2line.
pub(super) fn symbols(depth: usize) {
    if depth == MAX_FRAMES {
        return raw("\nThe stack is too deep to symbolize.\n");
    }
    let trace = std::backtrace::Backtrace::force_capture().to_string();
    raw("\nBacktrace:\n");
    raw(&compact(&trace));
}

/// Reformats a backtrace to one line per frame, without the frames of the crash handler. With debug information, it
/// also omits those of the standard library.
fn compact(trace: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in trace.lines() {
        let line = line.trim();
        match line.strip_prefix("at ") {
            Some(location) if location.contains("sys/crash.rs:") || location.contains("sys/crash/dump.rs:") => {
                lines.clear()
            }
            Some(location) if location.starts_with("/rustc/") => drop(lines.pop()),
            Some(location) => {
                if let Some(frame) = lines.last_mut() {
                    // Writing to a String cannot fail.
                    let _ = write!(frame, " at {location}");
                }
            }
            // A program without debug information has no locations, so the handler is recognised by its function names.
            None if line.contains("sys::crash::on_") || line.contains("sys::crash::dump::") => lines.clear(),
            // The frames up to this one belong to the panic runtime.
            None if line.ends_with("core::panicking::panic_fmt") => {
                lines = vec!["core::panicking::panic_fmt".to_owned()]
            }
            None => lines.push(line.split_once(": ").map_or(line, |(_, name)| name).to_string()),
        }
    }
    lines.iter().fold(String::new(), |all, line| all + line + "\n")
}

#[cfg(target_arch = "x86_64")]
pub(super) fn instruction_pointer(context: &libc::ucontext_t) -> Option<usize> {
    Some(context.uc_mcontext.gregs[libc::REG_RIP as usize] as usize)
}

#[cfg(target_arch = "aarch64")]
pub(super) fn instruction_pointer(context: &libc::ucontext_t) -> Option<usize> {
    Some(context.uc_mcontext.pc as usize)
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(super) fn instruction_pointer(_: &libc::ucontext_t) -> Option<usize> {
    None
}

/// Writes the registers at the time of the fault, and the 16 words at the stack pointer.
#[cfg(target_arch = "x86_64")]
pub(super) fn registers(context: &libc::ucontext_t) {
    const NAMES: [(&str, libc::c_int); 19] = [
        ("RAX", libc::REG_RAX),
        ("RBX", libc::REG_RBX),
        ("RCX", libc::REG_RCX),
        ("RDX", libc::REG_RDX),
        ("RDI", libc::REG_RDI),
        ("RSI", libc::REG_RSI),
        ("RBP", libc::REG_RBP),
        ("RSP", libc::REG_RSP),
        ("R8 ", libc::REG_R8),
        ("R9 ", libc::REG_R9),
        ("R10", libc::REG_R10),
        ("R11", libc::REG_R11),
        ("R12", libc::REG_R12),
        ("R13", libc::REG_R13),
        ("R14", libc::REG_R14),
        ("R15", libc::REG_R15),
        ("RIP", libc::REG_RIP),
        ("EFL", libc::REG_EFL),
        ("CSGSFS", libc::REG_CSGSFS),
    ];
    raw("\n------ REGISTERS ------\n");
    for (n, (name, register)) in NAMES.iter().enumerate() {
        let end = if n % 2 == 1 || n + 1 == NAMES.len() { "\n" } else { " " };
        text(format_args!("{name}:{:016x}{end}", context.uc_mcontext.gregs[*register as usize]));
    }
    stack(context.uc_mcontext.gregs[libc::REG_RSP as usize] as usize);
}

#[cfg(target_arch = "aarch64")]
pub(super) fn registers(context: &libc::ucontext_t) {
    raw("\n------ REGISTERS ------\n");
    for (n, value) in context.uc_mcontext.regs.iter().enumerate() {
        text(format_args!("X{n:<2}:{value:016x}\n"));
    }
    text(format_args!("SP :{:016x}\nPC :{:016x}\n", context.uc_mcontext.sp, context.uc_mcontext.pc));
    stack(context.uc_mcontext.sp as usize);
}

#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
pub(super) fn registers(_: &libc::ucontext_t) {
    raw("\n------ REGISTERS ------\nRegisters are shown on x86_64 and aarch64 only.\n");
}

fn stack(pointer: usize) {
    if crate::sys::log::hides_user_data() {
        return;
    }
    let mut words = [0usize; 16];
    let bytes = size_of_val(&words);
    let local = libc::iovec { iov_base: words.as_mut_ptr().cast(), iov_len: bytes };
    let remote = libc::iovec { iov_base: pointer as *mut c_void, iov_len: bytes };
    // SAFETY: `local` describes the array. An invalid `remote` only makes the call fail or return a short count.
    let read = unsafe { libc::process_vm_readv(libc::getpid(), &local, 1, &remote, 1, 0) };
    let whole = usize::try_from(read).unwrap_or(0) / size_of::<usize>();
    for (n, word) in words[..whole].iter().enumerate().rev() {
        text(format_args!("({:016x}) -> {word:016x}\n", pointer + n * size_of::<usize>()));
    }
}

#[cfg(test)]
mod tests {
    use super::compact;

    #[test]
    fn compact_joins_frames_and_drops_handler_and_std_frames() {
        let trace = "   0: capture\n             at /rustc/lib.rs:1:2\n   1: on_signal\n\
                     \x20            at ./src/os/sys/crash.rs:9:9\n\
                     \x20  2: <unknown>\n   3: black_box<usize>\n             at /rustc/1/hint.rs:1:1\n\
                     \x20  4: redstart_server::debug_command\n             at ./src/server/x.rs:3:4\n   5: main\n";
        assert_eq!(compact(trace), "<unknown>\nredstart_server::debug_command at ./src/server/x.rs:3:4\nmain\n");
    }

    #[test]
    fn compact_drops_handler_frames_without_debug_information() {
        let trace = "   0: redstart_os::sys::crash::dump::symbols\n   1: redstart_os::sys::crash::on_signal\n\
                     \x20  2: <unknown>\n   3: redstart_os::sys::crash::fault\n   4: main\n";
        assert_eq!(compact(trace), "<unknown>\nredstart_os::sys::crash::fault\nmain\n");
        let panic = "   0: std::panicking::panic_with_hook\n   1: core::panicking::panic_fmt\n   2: main\n";
        assert_eq!(compact(panic), "core::panicking::panic_fmt\nmain\n");
    }
}
