//! redis-check-dump, also installed as redis-check-rdb: validates an RDB file.

use redstart_server::runtime::version::REDIS_VERSION;
use redstart_server::scripting::functions::check_libraries;
use redstart_tools::Tool;

fn main() {
    redstart_modules::register();
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(Tool::CheckDump.run(&argv, REDIS_VERSION, check_libraries));
}
