//! redis-check-aof: validates an append only file and reports where it is corrupt.

use redstart_server::runtime::version::REDIS_VERSION;
use redstart_server::scripting::functions::check_libraries;
use redstart_tools::Tool;

fn main() {
    redstart_modules::register();
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(Tool::CheckAof.run(&argv, REDIS_VERSION, check_libraries));
}
