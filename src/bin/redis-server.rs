//! redis-server.
//!
//! All the code is in the library, including the global allocator (`sys::alloc`). When invoked under the name of a
//! tool, the binary runs that tool.

use redstart::server::runtime::version;
use redstart::server::scripting::functions;
use redstart::server::startup;

fn main() {
    version::init_commit(option_env!("REDSTART_GIT_SHA1").unwrap_or_default());
    redstart::modules::register();
    std::process::exit(match redstart::tools::invoked_tool() {
        Some((tool, argv)) => tool.run(&argv, version::REDIS_VERSION, functions::check_libraries),
        None => startup::main(),
    });
}
