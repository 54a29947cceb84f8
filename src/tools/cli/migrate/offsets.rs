//! Samples the replication offsets of one master of the source, in a thread with a connection of its own.
//!
//! The offsets of its replicas limit what a link may acknowledge. Its own offset dates the commands of the stream.
//!
//! Counterpart in C Redis: none.

use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use super::spawn;
use crate::cli::deployment::{Deployment, Failure, Info, Node};
use crate::connection::Server;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// While a client waits for the replicas, the interval starts with this and doubles.
const SHORTEST_INTERVAL: Duration = Duration::from_micros(500);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// The largest error in the time of a command that keeps its TTL within the default tolerance of the comparison.
const TIME_ERROR_MAX: Duration = Duration::from_millis(700);

/// Starts to sample the master `at`, until the `AckLimit` is dropped.
pub fn start(source: &Deployment<'_>, at: usize) -> Result<(AckLimit, Timeline), Failure> {
    let node = source.connect(&source.masters[at].endpoint)?;
    let (request_sender, requests) = mpsc::channel();
    let (limits, limit_receiver) = mpsc::channel();
    let (samples, sample_receiver) = mpsc::channel();
    let now = Instant::now();
    let sampler = Sampler { server: source.server.clone(), node, requests, limits, samples };
    spawn(|| sampler.run());
    let limit = AckLimit { requests: request_sender, limits: limit_receiver, requested: 0, allowed: 0 };
    let latest = Sample { offset: 0, asked: now, answered: now };
    Ok((limit, Timeline { samples: sample_receiver, latest, not_before: now }))
}

/// Decides which offset a link acknowledges.
pub struct AckLimit {
    requests: Sender<u64>,
    limits: Receiver<u64>,
    requested: u64,
    allowed: u64,
}

impl AckLimit {
    /// Records that the master has asked for an acknowledgement of the stream up to `offset`.
    pub fn request(&mut self, offset: u64) {
        self.requested = offset;
        // The thread outlasts this object.
        let _ = self.requests.send(offset);
    }

    /// Returns as much of the requested offset as all real replicas have acknowledged.
    pub fn allowed(&mut self) -> u64 {
        self.allowed = self.limits.try_iter().fold(self.allowed, u64::max);
        self.allowed
    }

    pub fn is_pending(&self) -> bool {
        self.allowed < self.requested
    }
}

/// The master had this offset at some time between the request and the reply.
struct Sample {
    offset: u64,
    asked: Instant,
    answered: Instant,
}

/// When the master ran a command.
#[derive(Clone, Copy)]
pub struct CommandTime {
    pub latest: Instant,
    /// Whether it may have been much earlier, because the master did not answer for a while.
    pub is_uncertain: bool,
}

impl CommandTime {
    pub fn now() -> CommandTime {
        CommandTime { latest: Instant::now(), is_uncertain: false }
    }
}

/// Dates the commands of the stream, which may have waited in the master or in the spool.
pub struct Timeline {
    samples: Receiver<Sample>,
    latest: Sample,
    /// The last time at which the master is known not to have run the current command.
    not_before: Instant,
}

impl Timeline {
    /// Returns the time of the command that ends at `offset`. The offsets must ascend.
    pub fn time_of(&mut self, offset: u64) -> CommandTime {
        while self.latest.offset < offset {
            self.not_before = self.latest.asked;
            let Ok(sample) = self.samples.try_recv() else { break };
            self.latest = sample;
        }
        let latest = if self.latest.offset < offset { Instant::now() } else { self.latest.answered };
        CommandTime { latest, is_uncertain: latest - self.not_before > TIME_ERROR_MAX }
    }
}

struct Sampler {
    server: Server,
    node: Node,
    requests: Receiver<u64>,
    limits: Sender<u64>,
    samples: Sender<Sample>,
}

impl Sampler {
    fn run(mut self) {
        let (mut requested, mut allowed) = (0, 0);
        let mut backoff = SHORTEST_INTERVAL;
        let mut next_sample = Instant::now();
        loop {
            let asked = Instant::now();
            let mut interval = RECONNECT_INTERVAL;
            if let Some(info) = self.read_info() {
                // Sending fails only if the result is not needed.
                if asked >= next_sample {
                    next_sample = asked + SAMPLE_INTERVAL;
                    let offset = info.number("master_repl_offset");
                    let _ = self.samples.send(Sample { offset, asked, answered: Instant::now() });
                }
                let limit = info.replicas().map(|replica| replica.offset.unwrap_or(0)).fold(requested, u64::min);
                if limit > allowed {
                    allowed = limit;
                    let _ = self.limits.send(limit);
                }
                interval = if allowed < requested { backoff } else { SAMPLE_INTERVAL };
            }
            match self.requests.recv_timeout(interval) {
                Ok(offset) => {
                    requested = self.requests.try_iter().last().unwrap_or(offset);
                    backoff = SHORTEST_INTERVAL;
                }
                Err(RecvTimeoutError::Timeout) => backoff = (backoff * 2).min(SAMPLE_INTERVAL),
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// After a failure, connects again for the next call.
    fn read_info(&mut self) -> Option<Info> {
        let info = self.node.info("replication").ok();
        if info.is_none() {
            match Node::open("source", &self.server, &self.node.endpoint) {
                Ok(node) => self.node = node,
                Err(_) => self.node.abandon_replies(),
            }
        }
        info
    }
}
