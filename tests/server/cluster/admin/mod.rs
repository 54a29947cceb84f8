//! Routine cluster administration on real processes: resharding, failovers, restarts, voters and addresses.
//!
//! A test uses the short node timeout only if a timeout has to expire. All other tests use the long one, so that a
//! loaded machine causes no failover and a server that waits for the timeout fails the test.

mod addresses;
mod bus_access;
mod databases;
mod failover;
pub mod fixture;
mod incomplete_replicas;
mod no_tie_breaker;
mod queries;
mod query_clients;
mod query_links;
mod query_model;
mod recovery;
mod resharding;
mod restart_waits;
mod restarts;
mod scan;
mod secret;
mod shutdown;
mod slot_migration;
mod topology;
mod voters;
