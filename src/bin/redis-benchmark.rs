//! redis-benchmark: generates load and measures a server's throughput and latency.

use redstart_server::runtime::version::REDIS_VERSION;
use redstart_tools::secret_arguments;

fn main() {
    let argv = secret_arguments::take(secret_arguments::mask_client);
    std::process::exit(redstart_tools::benchmark::main(argv, REDIS_VERSION));
}
