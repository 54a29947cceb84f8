//! Copying and comparing data between servers, with MIGRATE and with redis-cli.

pub mod compare_tool;
mod follow;
mod migrate;
pub mod migration_tool;
mod old_redis;
mod restore_tool;
mod risks;
