//! redis-benchmark: generates load and measures a server's throughput and latency.

use redstart_server::runtime::version::REDIS_VERSION;

fn main() {
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(redstart_tools::benchmark::main(&argv, REDIS_VERSION));
}
