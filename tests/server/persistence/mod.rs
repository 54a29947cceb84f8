//! Snapshots and the AOF: restarts, damage, disk errors and backups.

pub mod aof;
mod aof_changes;
mod aof_command;
mod aof_damage;
mod aof_deletion;
mod aof_durability;
pub mod aof_history;
mod aof_history_limits;
mod aof_single_file;
mod aof_zero_tail;
mod backups;
mod child_failures;
pub mod crash;
pub mod disk_errors;
mod failed_appends;
mod foreign_snapshots;
mod group_commit;
mod loading;
mod permissions;
pub mod presync_copy;
mod rdb;
mod replaced_files;
mod replay;
mod slow_fsync;
mod start_choice;
mod undo;
