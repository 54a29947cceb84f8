//! redis-cli: sends commands to a server from its arguments, a pipe or an interactive prompt.

use redstart::server::runtime::version::REDIS_VERSION;

fn main() {
    // --migrate-from and --restore-from decode the values of a snapshot.
    redstart::modules::register();
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(redstart::tools::cli::main(&argv, REDIS_VERSION));
}
