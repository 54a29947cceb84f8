//! Sentinel: monitoring, failover and administration.

mod admin;
pub mod basics;
mod incomplete_data;
mod lease_file;
mod partitions;
