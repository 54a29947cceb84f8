//! End-to-end tests of the redis-benchmark binary, against servers that the tests start.
//!
//! They check what it sends, what it prints and how it exits, but not speed. If redis-benchmark 7.0.15 is installed,
//! the output formats are compared with it.

#[path = "server/harness.rs"]
mod harness;
#[path = "server/running.rs"]
mod running;

#[path = "benchmark/cluster.rs"]
mod cluster;
#[path = "benchmark/failures.rs"]
mod failures;
#[path = "benchmark/fuzz.rs"]
mod fuzz;
#[path = "benchmark/load.rs"]
mod load;
#[path = "benchmark/output.rs"]
mod output;
#[path = "benchmark/program.rs"]
mod program;
