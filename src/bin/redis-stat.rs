//! redis-stat: reports the activity, latency and problems of servers.

use redstart_server::runtime::version::REDIS_VERSION;
use redstart_tools::secret_arguments;

fn main() {
    let argv = secret_arguments::take(secret_arguments::mask_stat);
    std::process::exit(redstart_tools::stat::main(argv, REDIS_VERSION));
}
