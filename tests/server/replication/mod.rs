//! Masters and replicas, also of other releases and of Redis.

mod aof_restart;
mod atomic_migration;
mod chaos;
mod copy_back;
mod crashed_master;
mod failover;
mod link;
mod master;
mod older_replicas;
mod replica;
mod setup;
mod skipped_commands;
