//! [`Load`]: what the threads are to do, decided before they start.
//!
//! *Duty:* plain values, shared by all threads and changed by none. *Does not know:* where they come from.

use super::requests::{Request, Test};
use super::topology::NodeSelection;
use crate::tools::connection::{ConnectOptions, Login, ResolvedAddr};

/// One server, or one node of a cluster.
#[derive(Clone, Debug)]
pub struct Node {
    /// That of the cluster; empty without one.
    pub id: String,
    /// As messages name it.
    pub name: String,
    pub resolved_addr: ResolvedAddr,
    /// What a key says to be in a slot of this node. `None`: there is no cluster.
    pub tag: Option<[u8; 5]>,
}

pub struct Load {
    pub nodes: Vec<Node>,
    /// What those of a cluster are.
    pub selection: NodeSelection,
    pub test: Test,
    pub login: Login,
    pub connect_options: ConnectOptions,
    pub tracking: bool,
    pub clients: usize,
    pub threads: usize,
    /// The report tells of threads: somebody has asked for them.
    pub reports_threads: bool,
    pub pipeline: usize,
    /// Connections stay open from one sending to the next.
    pub keepalive: bool,
    /// The numbers in keys are below it.
    pub range: Option<u64>,
    /// They count up, and are not random.
    pub sequential: bool,
    /// Requests in a second, of all threads together.
    pub rate: Option<f64>,
    pub seed: u64,
    /// Significant digits of latencies.
    pub digits: usize,
}

impl Load {
    /// How many requests travel together.
    pub fn batch_size(&self) -> u64 {
        self.pipeline as u64 * self.test.commands
    }

    /// What is sent to a node with this tag.
    pub fn request(&self, tag: Option<&[u8; 5]>) -> Request {
        Request::new(&self.test.bytes, self.pipeline, self.range, self.sequential, tag)
    }

    /// How many connections a thread has: the first ones have one more where it does not come out even.
    pub fn clients_of(&self, thread: usize) -> usize {
        self.clients / self.threads + usize::from(thread < self.clients % self.threads)
    }
}
