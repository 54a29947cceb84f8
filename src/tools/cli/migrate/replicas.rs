//! The replicas of the target. `Throttle` slows the copy to their speed, and `ReplicaWatch` shows whether they have it.
//!
//! Invariants: every wait is bounded, and none delays the target's first write after the cutover.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use super::Copier;
use crate::cli::cluster::output;
use crate::cli::deployment::{Deployment, Failure, Info, Kind, Node, Pair, TIMEOUT};
use crate::connection::Endpoint;

/// The most bytes that a master gets before its replicas must catch up.
const WINDOW_BYTES_MAX: u64 = 8 << 20;
/// The estimated size of a command apart from its arguments.
const COMMAND_OVERHEAD: u64 = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A replica acknowledges once a second, so it is compared with an offset of its master that is at least this old.
const ACK_DELAY: Duration = Duration::from_millis(1500);
/// How long a replica may take to connect again, before it counts as missing.
pub const RECONNECT_WAIT: Duration = Duration::from_secs(10);
/// How long the replicas may take for the writes so far, when the user asks for the cutover.
const RECENT_WRITES_WAIT: Duration = Duration::from_secs(5);
/// How long the replicas may take for the last writes, after the cutover.
const LAST_WRITES_WAIT: Duration = Duration::from_millis(500);

/// Returns the connected replicas of a master that have not acknowledged `offset`.
fn lagging(master: &Info, offset: u64) -> Vec<Endpoint> {
    master.replicas().filter(|replica| replica.offset < Some(offset)).map(|replica| replica.endpoint).collect()
}

fn join(replicas: &[Endpoint]) -> String {
    replicas.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(", ")
}

fn describe_lag(replicas: &[Endpoint]) -> String {
    format!("These replicas of the target lack part of the copy: {}. Let them catch up, or stop them.", join(replicas))
}

/// Returns a description if `min-replicas-to-write` makes `node` reject writes, or would once it is a master.
pub fn find_shortage(node: &mut Node, info: &Info) -> Result<Option<String>, Failure> {
    // INFO has this field only while the directive is at least 1.
    let Ok(good) = info.text("min_slaves_good_slaves").parse::<u64>() else { return Ok(None) };
    let required = node.config_number("min-replicas-to-write")?.unwrap_or(1);
    Ok((good < required).then(|| {
        format!(
            "The min-replicas-to-write of {} is {required}, but it has {good} good replicas and would reject writes. \
             Start its replicas, or lower that directive.",
            node.name
        )
    }))
}

/// Returns true if `count` replicas acknowledge the writes of this connection within `POLL_INTERVAL`.
fn request_acks(master: &mut Node, count: usize) -> Result<bool, Failure> {
    let timeout = POLL_INTERVAL.as_millis().to_string();
    let reply = master.try_call(&[b"WAIT", count.to_string().as_bytes(), timeout.as_bytes()])?;
    if reply.error().is_some() {
        thread::sleep(POLL_INTERVAL);
    }
    Ok(reply.int() >= Some(count as i64))
}

/// Waits until the connected replicas of the master `at` have this program's writes, and returns those that lack some
/// at the deadline. It calls `idle` while it waits.
fn wait_for_writes(
    target: &mut Deployment<'_>,
    at: usize,
    deadline: Instant,
    mut idle: impl FnMut() -> Result<(), Failure>,
) -> Result<Vec<Endpoint>, Failure> {
    let mut info = target.masters[at].info("replication")?;
    let offset = info.number("master_repl_offset");
    loop {
        let behind = lagging(&info, offset);
        if behind.is_empty() || request_acks(&mut target.masters[at], info.replicas().count())? {
            return Ok(Vec::new());
        }
        if Instant::now() >= deadline {
            return Ok(behind);
        }
        idle()?;
        target.keep_alive()?;
        info = target.masters[at].info("replication")?;
    }
}

/// Waits until the connected replicas have all writes so far, or returns why the cutover must not begin. `ReplicaWatch`
/// ignores those of the last few seconds, which can be any amount of data.
pub fn wait_for_recent_writes(pair: &mut Pair<'_>) -> Result<Option<String>, Failure> {
    let deadline = Instant::now() + RECENT_WRITES_WAIT;
    let mut behind = Vec::new();
    for at in 0..pair.target.masters.len() {
        behind.extend(wait_for_writes(&mut pair.target, at, deadline, || pair.source.keep_alive())?);
    }
    Ok((!behind.is_empty()).then(|| describe_lag(&behind)))
}

/// Waits briefly for the writes of the cutover, and names the replicas that do not confirm them.
pub fn confirm_last_writes(target: &mut Deployment<'_>) -> Result<(), Failure> {
    let deadline = Instant::now() + LAST_WRITES_WAIT;
    for at in 0..target.masters.len() {
        let behind = wait_for_writes(target, at, deadline, || Ok(()))?;
        if !behind.is_empty() {
            output::warn(format!(
                "These replicas of the target have not confirmed the last writes: {}.",
                join(&behind)
            ));
        }
    }
    Ok(())
}

/// Keeps the copy from overflowing the output buffers of the replicas, which would cost each a full sync.
pub struct Throttle {
    /// One for each master.
    windows: Vec<Window>,
}

struct Window {
    bytes: u64,
    /// The bytes that the master was sent since the last wait.
    used: u64,
    /// Whether the last wait has timed out. The copy then goes on until the replicas have caught up by themselves.
    is_stalled: bool,
}

impl Throttle {
    pub fn new(target: &mut Deployment<'_>) -> Result<Throttle, Failure> {
        let mut windows = Vec::new();
        for node in &mut target.masters {
            let classes = node.config("client-output-buffer-limit")?.unwrap_or_default();
            // The name of a class is followed by its hard and soft limits, where 0 means none.
            let limits = classes.split(' ').skip_while(|word| !["slave", "replica"].contains(word)).skip(1).take(2);
            let limits = limits.filter_map(|limit| limit.parse::<u64>().ok()).filter(|limit| *limit > 0);
            let bytes = limits.map(|limit| limit / 4).fold(WINDOW_BYTES_MAX, u64::min);
            windows.push(Window { bytes, used: 0, is_stalled: false });
        }
        Ok(Throttle { windows })
    }

    /// Records a command for the master `to`.
    pub fn count(&mut self, to: usize, args: &[&[u8]]) {
        self.windows[to].used += COMMAND_OVERHEAD + args.iter().map(|arg| arg.len() as u64).sum::<u64>();
    }

    /// Waits for the replicas of each master whose window is used up.
    pub fn wait(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for (at, window) in self.windows.iter_mut().enumerate().filter(|(_, window)| window.used > window.bytes) {
            let limit = if window.is_stalled { Duration::ZERO } else { TIMEOUT };
            let behind = wait_for_writes(&mut pair.target, at, Instant::now() + limit, || pair.source.keep_alive())?;
            if !behind.is_empty() && !window.is_stalled {
                output::warn(format!("The copy no longer waits for these replicas of the target: {}.", join(&behind)));
            }
            window.is_stalled = !behind.is_empty();
            window.used = 0;
        }
        Ok(())
    }
}

/// Shows which replicas lack more of the copy than the writes of the last few seconds.
pub struct ReplicaWatch {
    /// The replicas that were connected before the copy. A single server does not list the others.
    initial: Vec<Endpoint>,
    /// The replicas that were not connected at the last poll, and since when there have been any.
    missing: Vec<Endpoint>,
    missing_since: Option<Instant>,
    /// The offset that the replicas of each master must have.
    required: Vec<u64>,
    /// The offsets that are required next, and when they were read.
    upcoming: Vec<u64>,
    upcoming_time: Instant,
}

fn connected(masters: &[Info]) -> Vec<Endpoint> {
    masters.iter().flat_map(Info::replicas).map(|replica| replica.endpoint).collect()
}

impl ReplicaWatch {
    /// Must be called before the copy, which can disconnect replicas.
    pub fn new(target: &mut Deployment<'_>) -> Result<ReplicaWatch, Failure> {
        Ok(ReplicaWatch {
            initial: connected(&target.infos("replication")?),
            missing: Vec::new(),
            missing_since: None,
            required: Vec::new(),
            upcoming: Vec::new(),
            upcoming_time: Instant::now(),
        })
    }

    /// Returns the replicas for which a cutover must wait.
    pub fn poll(&mut self, target: &mut Deployment<'_>) -> Result<Vec<Endpoint>, Failure> {
        let masters = target.infos("replication")?;
        self.advance_offsets(&masters);
        let expected = if target.kind == Kind::Single { &self.initial } else { &target.layout.replicas };
        let present = connected(&masters);
        // The number decides, because a master can know a replica under another address than the cluster does.
        if present.len() < expected.len() {
            self.missing = expected.iter().filter(|replica| !present.contains(replica)).cloned().collect();
            self.missing_since.get_or_insert_with(Instant::now);
        } else {
            self.missing.clear();
            self.missing_since = None;
        }
        let mut behind: Vec<_> =
            masters.iter().zip(&self.required).flat_map(|(master, offset)| lagging(master, *offset)).collect();
        if self.missing_since.is_some_and(|since| since.elapsed() < RECONNECT_WAIT) {
            behind.extend_from_slice(&self.missing);
        }
        Ok(behind)
    }

    fn advance_offsets(&mut self, masters: &[Info]) {
        let current: Vec<u64> = masters.iter().map(|master| master.number("master_repl_offset")).collect();
        let age = self.upcoming_time.elapsed();
        if self.upcoming.is_empty() || age > 2 * ACK_DELAY {
            self.required.clone_from(&current);
        } else if age > ACK_DELAY {
            self.required.clone_from(&self.upcoming);
        } else {
            return;
        }
        self.upcoming = current;
        self.upcoming_time = Instant::now();
    }

    /// Follows the source until the replicas have the copy. After `limit`, returns why the cutover must not begin.
    pub fn wait(
        &mut self,
        pair: &mut Pair<'_>,
        copier: &mut dyn Copier,
        limit: Duration,
    ) -> Result<Option<String>, Failure> {
        let begun = Instant::now();
        let mut is_announced = false;
        loop {
            let behind = self.poll(&mut pair.target)?;
            if behind.is_empty() {
                return Ok(None);
            }
            if begun.elapsed() > limit {
                return Ok(Some(describe_lag(&behind)));
            }
            if begun.elapsed() > ACK_DELAY && !is_announced {
                output::line(format!("Waiting for these replicas of the target: {}.", join(&behind)));
                is_announced = true;
            }
            copier.keep_up(pair)?;
            pair.keep_alive()?;
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Describes the replicas that were not connected at the last poll, if there were any.
    pub fn describe_missing(&self) -> Option<String> {
        (!self.missing.is_empty()).then(|| {
            format!(
                "These replicas of the target are not connected, and may lack the copy: {}. Let them sync before you \
                 give up the source's data.",
                join(&self.missing)
            )
        })
    }
}
