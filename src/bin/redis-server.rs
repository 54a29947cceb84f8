//! redis-server. Everything is in the library, the global allocator included (`sys::alloc`). Started under the name
//! of a tool it is that tool.

use redstart::server::{functions, startup, version};

fn main() {
    std::process::exit(match redstart::tools::invoked_tool() {
        Some((tool, argv)) => tool.run(&argv, version::REDIS_VERSION, functions::check_libraries),
        None => startup::main(),
    });
}
