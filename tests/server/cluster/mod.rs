//! Cluster mode: formation, routing, failover and administration.

pub mod admin;
mod availability;
mod config_file;
mod file_share;
mod keys;
mod master_link;
mod routes;
mod runbook;
mod slow_disks;
mod start_script;
mod under_load;
