//! Removes passwords from the process list, where every user of the machine can read a program's arguments.
//!
//! Passwords are recognized by syntax, before the options are parsed, so that they are visible only while the program
//! is loaded. All other arguments stay, because people and scripts find processes by them.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use redstart_os::sys::title;
use redstart_store::config;

const MASK: u8 = b'*';

/// The options of the tools whose value is a password.
const PASSWORD_OPTIONS: [&[u8]; 4] = [b"-a", b"--pass", b"--auth", b"--cluster-from-pass"];

/// Returns the arguments of this process, and overwrites the passwords that `mask` finds in the process list. `mask`
/// receives the arguments after the program name.
pub fn take(mask: fn(&mut [Vec<u8>])) -> &'static [OsString] {
    let argv = title::original_args();
    let mut shown: Vec<Vec<u8>> = argv.iter().map(|arg| arg.as_bytes().to_vec()).collect();
    mask(shown.get_mut(1..).unwrap_or_default());
    if !shown.iter().eq(argv.iter().map(|arg| arg.as_bytes())) {
        title::overwrite_args(&shown);
    }
    argv
}

/// Masks the passwords in the options, the URIs and the command of redis-cli or redis-benchmark.
pub fn mask_client(args: &mut [Vec<u8>]) {
    let words: Vec<String> = args.iter().map(|arg| String::from_utf8_lossy(arg).to_ascii_lowercase()).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    mask_options(args);
    if let Some(name) = (0..words.len()).find(|at| is_secret_command(&words[*at..])) {
        args[name + 1..].iter_mut().for_each(|arg| arg.fill(MASK));
    }
}

/// Masks the passwords in the options, the URIs and the `HOST/PASSWORD` arguments of redis-stat.
pub fn mask_stat(args: &mut [Vec<u8>]) {
    mask_options(args);
    let mut is_value = false;
    for arg in args {
        let is_host = !is_value && !arg.starts_with(b"-") && !arg.starts_with(b"./") && scheme_end(arg).is_none();
        is_value = !is_value && crate::stat::takes_value(&String::from_utf8_lossy(arg));
        if is_host && let Some(slash @ 1..) = arg.iter().position(|byte| *byte == b'/') {
            arg[slash + 1..].fill(MASK);
        }
    }
}

/// Masks the values of the server's secret directives, up to the next option.
pub fn mask_server(args: &mut [Vec<u8>]) {
    let is_secret_name = |word: &[u8]| match word.to_ascii_lowercase().as_slice() {
        [b'-', b'-', name @ ..] => name == b"user" || config::is_secret(name),
        // As in `--sentinel auth-pass NAME PASSWORD`.
        word => word.ends_with(b"-pass"),
    };
    let (mut is_secret, mut expects_value) = (false, false);
    for arg in args {
        // A password may begin with two dashes.
        is_secret &= expects_value || !arg.starts_with(b"--");
        // One argument may hold both the name and the value.
        for word in arg.split_mut(u8::is_ascii_whitespace) {
            expects_value = !is_secret && is_secret_name(word);
            if is_secret {
                word.fill(MASK);
            }
            is_secret |= expects_value;
        }
    }
}

fn mask_options(args: &mut [Vec<u8>]) {
    let mut is_password = false;
    for arg in args {
        let name_len = arg.iter().position(|byte| *byte == b'=').unwrap_or(arg.len());
        if std::mem::take(&mut is_password) {
            arg.fill(MASK);
        } else if PASSWORD_OPTIONS.contains(&&arg[..name_len]) {
            is_password = name_len == arg.len();
            arg.get_mut(name_len + 1..).unwrap_or_default().fill(MASK);
        } else if let (Some(start), Some(at)) = (scheme_end(arg), arg.iter().rposition(|byte| *byte == b'@')) {
            arg.get_mut(start..at).unwrap_or_default().fill(MASK);
        }
    }
}

/// Returns the position after the `://` of a URI.
fn scheme_end(arg: &[u8]) -> Option<usize> {
    arg.windows(3).position(|part| part == b"://").map(|at| at + 3)
}

/// Returns true if a command, given in lower case, may contain a password.
pub(crate) fn is_secret_command(words: &[&str]) -> bool {
    match words {
        ["auth", ..] | ["acl", "setuser" | "deluser", ..] => true,
        ["config", rest @ ..] => rest.iter().any(|word| config::is_secret(word.as_bytes())),
        ["sentinel", rest @ ..] => rest.iter().any(|word| word.ends_with("-pass") || word.ends_with("-user")),
        ["hello" | "migrate", rest @ ..] => rest.iter().any(|word| matches!(*word, "auth" | "auth2")),
        _ => false,
    }
}
