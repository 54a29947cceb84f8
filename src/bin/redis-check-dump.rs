//! redis-check-dump, also installed as redis-check-rdb: validates an RDB file.

use redstart::server::runtime::version::REDIS_VERSION;
use redstart::server::scripting::functions::check_libraries;
use redstart::tools::Tool;

fn main() {
    redstart::modules::register();
    let argv: Vec<_> = std::env::args_os().collect();
    std::process::exit(Tool::CheckDump.run(&argv, REDIS_VERSION, check_libraries));
}
