//! `Fleet`: the monitored servers, each sampled by its own thread.
//!
//! Samples all servers at the same time, keeps the last two samples of each, records since when a server has been
//! unreachable, and discovers cluster nodes.
//!
//! Invariants: a hanging server does not block the others. After the round's time limit, it counts as unreachable until
//! its thread returns. The threads communicate only through channels.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use super::own_calls::Ledger;
use super::sample::{Cluster, Connection, Node, Sample, SampleOptions, writes_are_paused};
use crate::connection::{Endpoint, Server};

/// How long to wait for a server that did not answer in the previous sampling round.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_millis(100);
/// If a wait ends this long after its time limit, redis-stat itself was not running.
const OVERSLEEP_MIN: Duration = Duration::from_millis(500);

pub struct Member {
    pub name: String,
    /// The cluster node id, if known.
    pub id: Option<String>,
    pub server: Server,
    ledger: Ledger,
    requests: Sender<SampleOptions>,
    /// The time at which the pending sample was requested, or `None` if no request is pending.
    requested_at: Option<Instant>,
    pub now: Option<Sample>,
    /// The sample of the last earlier round in which the server answered, if it came from the same process. The
    /// intervals of consecutive rounds therefore leave nothing out, not even a command that delayed an answer.
    pub before: Option<Sample>,
    /// Whether a round has ended with `now` as the current sample.
    is_reported: bool,
    /// Why sampling fails, and since when.
    pub error: Option<(String, Instant)>,
}

impl Member {
    /// Returns the latest sample, or `None` if the server does not answer.
    pub fn current(&self) -> Option<&Sample> {
        self.now.as_ref().filter(|_| self.error.is_none())
    }

    /// Returns true if the server was a master when it last answered.
    pub fn is_master(&self) -> bool {
        self.now.as_ref().is_some_and(|sample| sample.info.is("role", "master"))
    }

    pub fn is_sentinel(&self) -> bool {
        self.now.as_ref().is_some_and(|sample| sample.info.text("sentinel_masters").is_some())
    }

    /// Returns true if the latest sample is the first of its server process.
    pub fn is_new_process(&self) -> bool {
        self.current().is_some() && self.before.is_none()
    }

    /// Returns a separate connection for additional commands.
    pub fn new_connection(&self) -> Connection {
        Connection::with_ledger(self.server.clone(), self.ledger.clone())
    }

    fn record(&mut self, result: Result<Sample, String>) {
        self.requested_at = None;
        match result {
            Ok(mut sample) => {
                let same = |field, other: &Sample| other.info.text(field) == sample.info.text(field);
                let mut previous = self.now.take();
                let continued = previous.as_mut().filter(|it| same("run_id", it) && same("role", it));
                let pending = continued.map(|previous| std::mem::take(&mut previous.pending));
                let before = if std::mem::take(&mut self.is_reported) { previous } else { self.before.take() };
                self.before = before.filter(|before| same("run_id", before));
                sample.pending = pending.unwrap_or_default();
                sample.pending.record(sample.at, super::lag::offsets(&sample.info));
                if let Some(own) = sample.cluster.as_ref().and_then(Cluster::myself) {
                    self.id = Some(own.id.clone());
                }
                (self.now, self.error) = (Some(sample), None);
            }
            Err(why) => self.set_error(why),
        }
    }

    fn set_error(&mut self, why: String) {
        let since = self.error.as_ref().map_or_else(Instant::now, |(_, since)| *since);
        self.error = Some((why, since));
    }
}

pub struct Fleet {
    pub members: Vec<Member>,
    results: (Sender<SampleResult>, Receiver<SampleResult>),
    wants: SampleOptions,
    /// Whether to also monitor the cluster nodes that the monitored servers list in CLUSTER NODES.
    discovers_nodes: bool,
    /// Receives additional servers that are discovered through sentinels.
    pub discovered: Option<Receiver<Vec<Server>>>,
}

/// A monitored server's name and the result of sampling it.
type SampleResult = (String, Result<Sample, String>);

impl Fleet {
    pub fn new(servers: Vec<Server>, discovers_nodes: bool, wants: SampleOptions) -> Fleet {
        let mut fleet = Fleet { members: Vec::new(), results: channel(), wants, discovers_nodes, discovered: None };
        servers.into_iter().for_each(|server| fleet.add(server, None));
        fleet
    }

    /// Adds a server unless it is already monitored. `id` is given for a discovered cluster node.
    fn add(&mut self, server: Server, id: Option<String>) {
        let name = server.endpoint().to_string();
        if self.members.iter().any(|member| member.name == name) {
            return;
        }
        let (requests, inbox) = channel();
        let (results, own, ledger) = (self.results.0.clone(), name.clone(), Ledger::default());
        let mut conn = Connection::with_ledger(server.clone(), ledger.clone());
        // The sampling thread exits when this server's `Member` or the whole `Fleet` is dropped.
        thread::spawn(move || {
            while let Ok(wants) = inbox.recv() {
                if results.send((own.clone(), conn.sample(wants))).is_err() {
                    return;
                }
            }
        });
        self.members.push(Member {
            name,
            id,
            server,
            ledger,
            requests,
            requested_at: None,
            now: None,
            before: None,
            is_reported: false,
            error: None,
        });
    }

    /// Samples all servers. A server that has not answered within `limit` counts as unreachable.
    pub fn poll(&mut self, limit: Duration) {
        let discovered: Vec<Server> =
            self.discovered.iter().flat_map(|discovered| discovered.try_iter().flatten()).collect();
        discovered.into_iter().for_each(|server| self.add(server, None));
        let mut from = 0;
        while from < self.members.len() {
            self.poll_round(from, limit);
            from = self.members.len();
            if self.discovers_nodes {
                self.add_discovered_nodes();
            }
        }
        if self.discovers_nodes {
            self.remove_departed_nodes();
        }
        self.members.iter_mut().for_each(|member| member.is_reported |= member.error.is_none());
    }

    /// Returns when to sample next, if the last round was due at `due`.
    ///
    /// Missed rounds are skipped, and a late sample postpones the next one. Over a very short interval, the commands
    /// of redis-stat itself would appear as a spike.
    pub fn next_round(&self, due: Instant, interval: Duration) -> Instant {
        let sampled = self.members.iter().filter_map(|member| Some(member.now.as_ref()?.at + interval * 3 / 4));
        sampled.fold((due + interval).max(Instant::now()), Instant::max)
    }

    /// Tests in parallel whether writes are paused (CLIENT PAUSE) on each master whose INFO lacks `paused_actions`.
    /// Stores the result in that master's latest sample.
    pub fn probe_write_pauses(&mut self) {
        thread::scope(|scope| {
            for Member { server, now, error, .. } in &mut self.members {
                let Some(now) = now.as_mut().filter(|_| error.is_none()) else { continue };
                if now.info.is("role", "master") && now.info.text("paused_actions").is_none() {
                    scope.spawn(move || now.probes.writes_paused = writes_are_paused(server));
                }
            }
        });
    }

    /// Samples the monitored servers from index `from` on. Does not wait for a server that has not answered an earlier
    /// request.
    fn poll_round(&mut self, from: usize, limit: Duration) {
        while let Ok((name, result)) = self.results.1.try_recv() {
            self.record(&name, result);
        }
        let begun = Instant::now();
        for member in self.members[from..].iter_mut().filter(|member| member.requested_at.is_none()) {
            if member.requests.send(self.wants).is_ok() {
                member.requested_at = Some(Instant::now());
            }
        }
        let (mut waits_from, mut was_paused) = (begun, false);
        loop {
            let waited = || {
                self.members
                    .iter()
                    .filter(|member| member.requested_at.is_some_and(|requested_at| requested_at >= begun))
            };
            let until = match waited().next() {
                None => break,
                // Wait only briefly for servers that were already unreachable.
                Some(_) if waited().all(|member| member.error.is_some()) => waits_from + limit.min(UNREACHABLE_TIMEOUT),
                Some(_) => waits_from + limit,
            };
            let rest = until.saturating_duration_since(Instant::now());
            match self.results.1.recv_timeout(rest) {
                Ok((name, result)) => self.record(&name, result),
                // The sampling threads were paused too, so the servers get their time again.
                Err(_) if !was_paused && until.elapsed() > OVERSLEEP_MIN => {
                    (waits_from, was_paused) = (Instant::now(), true);
                }
                Err(_) => break,
            }
        }
        for member in self.members[from..].iter_mut().filter(|member| member.requested_at.is_some()) {
            // Keep an earlier error, which is probably still the cause.
            if member.error.is_none() {
                member.set_error("no answer".to_owned());
            }
        }
    }

    fn record(&mut self, name: &str, result: Result<Sample, String>) {
        // A server that is no longer monitored may still deliver a sample, which is ignored.
        if let Some(member) = self.members.iter_mut().find(|member| member.name == name) {
            member.record(result);
        }
    }

    /// Starts monitoring every cluster node that a monitored server knows. Nodes are matched by id, because the address
    /// used to reach a node may differ from its cluster address.
    fn add_discovered_nodes(&mut self) {
        let named = self.members.iter().filter_map(|member| Some((member, member.current()?.cluster.as_ref()?)));
        let nodes = named.flat_map(|(member, cluster)| cluster.nodes.iter().map(move |node| (member, node)));
        // A node is already monitored if a member has its id and either answers or has its current address. An
        // unreachable member with another address does not count, because the node may have moved.
        let watches = |member: &Member, node: &Node| {
            member.id.as_ref() == Some(&node.id)
                && (member.current().is_some() || member.name == node.address.to_string())
        };
        let is_watched = |node: &Node| self.members.iter().any(|member| watches(member, node));
        let new = nodes.filter(|(_, node)| !node.is("noaddr") && !node.is("handshake") && !is_watched(node));
        let new: Vec<(Server, String)> = new
            .filter_map(|(member, node)| {
                let Endpoint::Tcp { host, port } = node.address.clone() else { return None };
                Some((Server { host, port, socket: None, ..member.server.clone() }, node.id.clone()))
            })
            .collect();
        for (server, id) in new {
            self.add(server, Some(id));
        }
    }

    /// Removes unreachable cluster nodes that no monitored server lists any more. A node that answers at two addresses
    /// is kept only under the first.
    fn remove_departed_nodes(&mut self) {
        let clusters = self.members.iter().filter_map(|member| member.current()?.cluster.as_ref());
        let named: Vec<String> =
            clusters.flat_map(|cluster| cluster.nodes.iter().map(|node| node.id.clone())).collect();
        let answering = self.members.iter().filter(|member| member.current().is_some());
        let answering: Vec<(Option<String>, String)> =
            answering.map(|member| (member.id.clone(), member.name.clone())).collect();
        self.members.retain(|member| {
            let Some(id) = &member.id else { return true };
            match answering.iter().find(|(own, _)| own.as_ref() == Some(id)) {
                Some((_, name)) => *name == member.name,
                None => named.is_empty() || named.contains(id),
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    /// Starts a mock server that sends `answer` for every request and runs until the test process exits.
    fn mock_server(answer: String) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            for stream in listener.incoming() {
                let (mut stream, answer) = (stream.unwrap(), answer.clone());
                thread::spawn(move || {
                    while stream.read(&mut [0; 1000]).is_ok_and(|len| len > 0) {
                        stream.write_all(answer.as_bytes()).unwrap();
                    }
                });
            }
        });
        Server { port, ..Server::new(None) }
    }

    #[test]
    fn hanging_server_does_not_block_others() {
        let text = "redis_version:3.0.4\r\nrun_id:a\r\n";
        let good = mock_server(format!("${}\r\n{text}\r\n", text.len()));
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let hangs = Server { port: silent.local_addr().unwrap().port(), ..Server::new(None) };
        let mut fleet = Fleet::new(
            vec![good.clone(), hangs, mock_server("+x\r\n".to_owned()), good],
            false,
            SampleOptions::default(),
        );
        assert_eq!(fleet.members.len(), 3, "duplicate servers are merged");
        let reports =
            |member: &Member, text: &str| member.error.as_ref().is_some_and(|(error, _)| error.contains(text));
        // On a busy machine, a server that answers can miss a round too.
        let is_sampled = |_| {
            fleet.poll(Duration::from_millis(300));
            let [good, hangs, other] = &fleet.members[..] else { unreachable!() };
            assert!(hangs.current().is_none() && reports(hangs, "no answer"));
            good.current().is_some() && good.before.is_some() && reports(other, "has no redis_version")
        };
        assert!((0..200).any(is_sampled));
    }

    #[test]
    fn interval_begins_at_the_last_reported_sample_of_the_process() {
        let mut fleet = Fleet::new(vec![Server::new(None)], false, SampleOptions::default());
        let member = &mut fleet.members[0];
        let record = |member: &mut Member, text: &str| {
            let [sample, _] = super::super::metrics::tests::two_samples(text, "");
            member.record(Ok(sample));
            member.before.as_ref().and_then(|before| before.info.number("n"))
        };
        assert_eq!(record(member, "run_id:a n:1"), None);
        member.is_reported = true;
        member.set_error("no answer".to_owned());
        // The late answer and the next sample arrive in the same round.
        assert_eq!([record(member, "run_id:a n:2"), record(member, "run_id:a n:3")], [Some(1.0); 2]);
        assert_eq!(record(member, "run_id:b n:4"), None);
    }

    /// Sets a monitored server's node id and the cluster nodes that it knows. If `nodes` is `None`, marks it
    /// unreachable.
    fn set(member: &mut Member, id: &str, nodes: Option<&[(&str, u16)]>) {
        member.id = Some(id.to_owned());
        let node = |(id, port): &(&str, u16)| Node {
            id: (*id).to_owned(),
            address: Endpoint::Tcp { host: "h".to_owned(), port: *port },
            flags: "master".to_owned(),
            master: None,
            epoch: 0,
            slots: 0,
            ranges: Vec::new(),
        };
        member.now = nodes.map(|nodes| {
            let [mut sample, _] = super::super::metrics::tests::two_samples("", "");
            sample.cluster = Some(Cluster { info: Default::default(), nodes: nodes.iter().map(node).collect() });
            sample
        });
    }

    #[test]
    fn cluster_nodes_are_added_moved_and_removed() {
        let at = |port| Server { host: "h".to_owned(), port, ..Server::new(None) };
        let mut fleet = Fleet::new(vec![at(1), at(2), at(3)], true, SampleOptions::default());
        let names =
            |fleet: &Fleet| fleet.members.iter().map(|member| member.name.clone()).collect::<Vec<_>>().join(" ");
        // Node `b` has moved from port 2 to port 4, `c` has been forgotten, and `d` has joined.
        let nodes = [("a", 1), ("b", 4), ("d", 5)];
        set(&mut fleet.members[0], "a", Some(&nodes));
        set(&mut fleet.members[1], "b", None);
        set(&mut fleet.members[2], "c", None);
        fleet.add_discovered_nodes();
        assert_eq!(names(&fleet), "h:1 h:2 h:3 h:4 h:5");
        fleet.add_discovered_nodes();
        assert_eq!(fleet.members.len(), 5);
        set(&mut fleet.members[3], "b", Some(&nodes));
        fleet.remove_departed_nodes();
        assert_eq!(names(&fleet), "h:1 h:4 h:5");
    }
}
