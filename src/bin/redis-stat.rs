//! redis-stat: reports the activity, latency and problems of servers.

use redstart_server::runtime::version::REDIS_VERSION;

fn main() {
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(redstart_tools::stat::main(&argv, REDIS_VERSION));
}
