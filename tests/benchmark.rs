//! redis-benchmark as built, against servers that the tests start.
//!
//! *Duty:* what it sends, what it prints, how it ends. Where the machine has the program of 7.0.15, its output must have
//! the same shape. *Does not know:* how fast anything is.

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
