//! redis-check-aof: validates an append only file and reports where it is corrupt.

use redstart::server::runtime::version::REDIS_VERSION;
use redstart::server::scripting::functions::check_libraries;
use redstart::tools::Tool;

fn main() {
    redstart::modules::register();
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(Tool::CheckAof.run(&argv, REDIS_VERSION, check_libraries));
}
