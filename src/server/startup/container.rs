//! The settings that users of Redis Stack's container image give outside the command line.
//!
//! They may hold the password, so the server reads them itself: `sh -c` and a pod's `command` bypass the entry point.
//!
//! Counterpart in C Redis: none. Redis Stack has them in its entry point.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The image sets this variable to `yes`, and its entry point to `entrypoint` when it starts the server itself. On a
/// host, `REDIS_ARGS` may be meant for another program.
const IN_CONTAINER: &str = "REDSTART_CONTAINER";
const STACK_CONFIG: &str = "/redis-stack.conf";

/// Returns a data server's arguments, with the container's settings between the configuration file and the options.
pub fn with_container_settings(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let variable = env::var_os("REDIS_ARGS").unwrap_or_default();
    let extra: Vec<&[u8]> = match env::var(IN_CONTAINER).as_deref() {
        Ok("entrypoint") => words(variable.as_bytes()).collect(),
        // Another command may pass the variable itself, after a shell has interpreted it.
        Ok("yes") => missing_words(variable.as_bytes(), args),
        _ => return args.iter().map(|arg| arg.to_vec()).collect(),
    };
    let (file, options) = args.split_at(file_arguments(args));
    let mut args = [file, &extra, options].concat();
    // A relative `--dir` would start at the `dir` of the file.
    let dir = env::current_dir().unwrap_or_else(|_| ".".into());
    if file_arguments(&args) == 0 && Path::new(STACK_CONFIG).is_file() {
        // Redis Stack overrides `daemonize` and `dir` too, so the file may have values that do not suit a container.
        let stack_file = [STACK_CONFIG, "--daemonize", "no", "--dir"].map(str::as_bytes);
        args = [&stack_file[..], &[dir.as_os_str().as_bytes()], &args].concat();
    }
    args.into_iter().map(<[u8]>::to_vec).collect()
}

/// Returns the words of `variable`, except its configuration file if `args` have one, and the options that they name.
fn missing_words<'a>(variable: &'a [u8], args: &[&[u8]]) -> Vec<&'a [u8]> {
    let mut is_given = file_arguments(args) == 1;
    let is_missing = |word: &&[u8]| {
        if word.starts_with(b"--") {
            is_given = args.iter().flat_map(|arg| words(arg)).any(|given| given.eq_ignore_ascii_case(word));
        }
        !is_given
    };
    words(variable).filter(is_missing).collect()
}

/// Returns 1 if `args` start with a configuration file or the `-` for standard input, which must remain first, or else 0.
fn file_arguments(args: &[&[u8]]) -> usize {
    usize::from(args.first().is_some_and(|arg| !arg.starts_with(b"--")))
}

/// Splits `text` at white space. As in Redis Stack, quotes have no special meaning.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}
