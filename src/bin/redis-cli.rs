//! redis-cli: sends commands to a server from its arguments, a pipe or an interactive prompt.

use redstart_server::runtime::version::REDIS_VERSION;
use redstart_tools::secret_arguments;

fn main() {
    // --migrate-from and --restore-from decode the values of a snapshot.
    redstart_modules::register();
    let argv = secret_arguments::take(secret_arguments::mask_client);
    std::process::exit(redstart_tools::cli::main(argv, REDIS_VERSION));
}
