//! The settings that users of Redis Stack's container image give outside the command line.
//!
//! They may hold the password, so the server reads them itself: `sh -c` and a pod's `command` bypass the entry point.
//!
//! Counterpart in C Redis: none. Redis Stack has them in its entry point.

use std::env;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The image sets this variable to `yes`. On a host, the other variables may be meant for another program.
const IN_CONTAINER: &str = "REDSTART_CONTAINER";
const STACK_CONFIG: &str = "/redis-stack.conf";

/// Returns a data server's arguments, with the container's settings between the configuration file and the options.
pub fn with_container_settings(args: &[&[u8]]) -> Vec<Vec<u8>> {
    if env::var_os(IN_CONTAINER).is_none_or(|value| value != "yes") {
        return args.iter().map(|arg| arg.to_vec()).collect();
    }
    let variable = env::var_os("REDIS_ARGS").unwrap_or_default();
    let extra: Vec<&[u8]> = words(variable.as_bytes()).collect();
    // The command may pass the variable itself, and a repeated `--user` or `--rename-command` is an error.
    let given: Vec<&[u8]> = args.iter().flat_map(|arg| words(arg)).collect();
    let is_given = extra.is_empty() || given.windows(extra.len()).any(|window| window == extra);
    let (file, options) = args.split_at(file_arguments(args));
    let args = [file, if is_given { &[] } else { &extra }, options].concat();

    let (mut file, options) = args.split_at(file_arguments(&args));
    let mut dir = env::var_os("REDIS_DATA_DIR").filter(|dir| !dir.is_empty());
    let stack_file = [STACK_CONFIG, "--daemonize", "no"].map(str::as_bytes);
    if file.is_empty() && Path::new(STACK_CONFIG).is_file() {
        // Redis Stack overrides `daemonize` and `dir` too, so the file may have values that do not suit a container.
        file = &stack_file;
        dir.get_or_insert(".".into());
    }
    // A relative `--dir` would start at the `dir` of the file.
    let dir = dir.map(|dir| std::path::absolute(&dir).map_or(dir, Into::into));
    let dir_option = dir.iter().flat_map(|dir| [b"--dir", dir.as_bytes()]);
    file.iter().copied().chain(dir_option).chain(options.iter().copied()).map(<[u8]>::to_vec).collect()
}

/// Returns 1 if `args` start with a configuration file or the `-` for standard input, which must remain first, or else 0.
fn file_arguments(args: &[&[u8]]) -> usize {
    usize::from(args.first().is_some_and(|arg| !arg.starts_with(b"--")))
}

/// Splits `text` at white space. As in Redis Stack, quotes have no special meaning.
fn words(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    text.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty())
}
