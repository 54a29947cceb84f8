//! redis-server.
//!
//! When invoked under the name of a tool, the binary runs that tool.

use redstart_server::runtime::version;
use redstart_server::scripting::functions;
use redstart_server::startup;
use redstart_tools::secret_arguments;

fn main() {
    version::init_commit(option_env!("REDSTART_GIT_SHA1").unwrap_or_default());
    redstart_modules::register();
    std::process::exit(match redstart_tools::invoked_tool() {
        Some((tool, argv)) => tool.run(&argv, version::REDIS_VERSION, functions::check_libraries),
        None => {
            secret_arguments::take(secret_arguments::mask_server);
            startup::main()
        }
    });
}
