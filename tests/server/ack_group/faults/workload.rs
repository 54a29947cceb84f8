//! [`Workload`]: clients that write unique values and record the replies.
//!
//! Two clients follow the master. Each server also has a client that stays with it whatever its role, and waits for
//! each reply for as long as the connection lasts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use redstart_base::rng::Rng;

use super::cluster::{SECOND_SHARD, ask_for_slot_owner};
use super::deployment::{Layout, SENTINELS, SERVERS, ask_for_master, connect, request};
use super::history::{LIST, Outcome, REGISTERS, Write};
use crate::harness::{Reply, TEST_TIMEOUT};

/// The time between a reply and the client's next request.
const THINK_TIME: Duration = Duration::from_millis(5);
const RETRY_DELAY: Duration = Duration::from_millis(40);
/// How long a client that follows the master waits for a reply.
const FOLLOWER_TIMEOUT: Duration = Duration::from_millis(250);
/// The errors with which a server may refuse a write.
const REFUSALS: [&str; 6] = ["READONLY", "NOREPLICAS", "MASTERDOWN", "LOADING", "MOVED", "CLUSTERDOWN"];

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    /// The writes in the order in which they ended.
    writes: Mutex<Vec<Write>>,
}

pub struct Workload {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

impl Workload {
    pub fn start(layout: Layout, rng: &mut Rng) -> Workload {
        let shared = Arc::new(Shared::default());
        let spawn = |(id, server)| {
            let (shared, rng) = (Arc::clone(&shared), Rng::new(rng.next_u64()));
            std::thread::spawn(move || run_client(&shared, layout, id, server, rng))
        };
        let servers = SERVERS.into_iter().chain(SECOND_SHARD.into_iter().filter(|_| layout != Layout::Sentinel));
        let clients = servers.map(Some).chain([None, None]).enumerate().map(spawn).collect();
        Workload { shared, clients }
    }

    /// Returns the times at which the clients that follow the master got an acknowledgement for a write that they
    /// sent after `since`.
    pub fn acknowledgements(&self, since: Instant) -> Vec<Instant> {
        let writes = self.shared.writes.lock().unwrap();
        let recent = writes.iter().rev().take_while(|write| write.ended >= since);
        let is_counted = |write: &&Write| {
            write.follows_master && write.sent >= since && matches!(write.outcome, Outcome::Acknowledged(_))
        };
        let mut times: Vec<Instant> = recent.filter(is_counted).map(|write| write.ended).collect();
        times.reverse();
        times
    }

    /// Stops the clients and returns their writes.
    pub fn finish(mut self) -> Vec<Write> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.clients.drain(..).for_each(|client| client.join().unwrap());
        std::mem::take(&mut self.shared.writes.lock().unwrap())
    }
}

impl Drop for Workload {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
    }
}

/// Writes to `fixed_server`, or else to the master that a random sentinel or cluster node reports.
fn run_client(shared: &Shared, layout: Layout, id: usize, fixed_server: Option<usize>, mut rng: Rng) {
    let timeout = if fixed_server.is_some() { TEST_TIMEOUT } else { FOLLOWER_TIMEOUT };
    let mut connection = None;
    for number in (0u64..).take_while(|_| !shared.stop.load(Ordering::Relaxed)) {
        if connection.is_none() {
            let server = fixed_server.or_else(|| match layout {
                Layout::Sentinel => ask_for_master(SENTINELS[rng.index(SENTINELS.len())], timeout),
                Layout::Cluster { .. } => ask_for_slot_owner(rng.index(SERVERS.len() + SECOND_SHARD.len()), timeout),
            });
            connection = server.and_then(|server| Some((server, connect(server, timeout)?)));
        }
        let Some((server, client)) = &mut connection else {
            std::thread::sleep(RETRY_DELAY);
            continue;
        };
        let (server, value) = (*server, format!("{id}-{number}"));
        let (command, key) =
            if rng.below(2) == 0 { ("RPUSH", LIST) } else { ("GETSET", REGISTERS[rng.index(REGISTERS.len())]) };
        let sent = Instant::now();
        let outcome = match request(client, &[command, key, &value]) {
            None => Outcome::Unknown,
            Some(Reply::Error(text)) if REFUSALS.iter().any(|code| text.starts_with(code)) => Outcome::Refused,
            Some(Reply::Error(text)) => panic!("unexpected reply to {command}: {text}"),
            Some(reply) => Outcome::Acknowledged(reply),
        };
        let (is_acknowledged, follows_master) = (matches!(outcome, Outcome::Acknowledged(_)), fixed_server.is_none());
        if outcome == Outcome::Unknown || follows_master && !is_acknowledged {
            connection = None;
        }
        let mut writes = shared.writes.lock().unwrap();
        writes.push(Write { key, value, server, follows_master, sent, ended: Instant::now(), outcome });
        drop(writes);
        std::thread::sleep(if is_acknowledged { THINK_TIME } else { RETRY_DELAY });
    }
}
