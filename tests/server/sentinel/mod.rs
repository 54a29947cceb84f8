//! Sentinel: monitoring, failover and administration.

mod admin;
pub mod basics;
mod lease_file;
mod partitions;
