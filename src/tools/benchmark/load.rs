//! `Load`: the parameters of one test run.
//!
//! The values are fixed before the threads start and are shared read-only.

use super::requests::{Request, Test};
use super::topology::NodeSelection;
use crate::connection::{ConnectOptions, Login, ResolvedAddr};

/// One server, or one node of a cluster.
#[derive(Clone, Debug)]
pub struct Node {
    /// The cluster node id; empty outside cluster mode.
    pub id: String,
    /// The address as shown in messages.
    pub name: String,
    pub resolved_addr: ResolvedAddr,
    /// A hash tag that maps to a slot of this node; `None` outside cluster mode.
    pub tag: Option<[u8; 5]>,
}

pub struct Load {
    pub nodes: Vec<Node>,
    /// Which cluster nodes are in `nodes`.
    pub selection: NodeSelection,
    pub test: Test,
    pub login: Login,
    pub connect_options: ConnectOptions,
    pub tracking: bool,
    pub clients: usize,
    pub threads: usize,
    /// Whether the report shows the thread count, which it does with `--threads` or `--cluster`.
    pub reports_threads: bool,
    pub pipeline: usize,
    /// Whether connections stay open between pipelined batches of requests (`-k`).
    pub keepalive: bool,
    /// The exclusive upper bound of the numbers in keys (`-r`).
    pub range: Option<u64>,
    /// Whether the numbers in keys are sequential instead of random.
    pub sequential: bool,
    /// The target requests per second, over all threads.
    pub rate: Option<f64>,
    pub seed: u64,
    /// Significant digits of latencies.
    pub digits: usize,
}

impl Load {
    /// Returns the number of requests in one pipelined batch.
    pub fn batch_size(&self) -> u64 {
        self.pipeline as u64 * self.test.commands
    }

    /// Builds the pipelined batch of requests for the node whose keys use the hash tag `tag`.
    pub fn request(&self, tag: Option<&[u8; 5]>) -> Request {
        Request::new(&self.test.bytes, self.pipeline, self.range, self.sequential, tag)
    }

    /// Returns the number of connections that a thread opens. If they do not divide evenly, the first threads get one
    /// more each.
    pub fn clients_of(&self, thread: usize) -> usize {
        self.clients / self.threads + usize::from(thread < self.clients % self.threads)
    }
}
