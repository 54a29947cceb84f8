//! [`Nodes`]: the data servers of a group, with their clients, the commands of the sentinels and the changes of role.
//!
//! The `Group` core makes the decisions, and this model executes its actions. Only a master can run without the
//! directive, and every write reaches the AOF at once.

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::resp::ReplyBuf;
use redstart_base::rng::Rng;
use redstart_coordination::repl::group::{
    Access, FailPoint, Follower, Group, GroupAction, LeaderFacts, NodeId, Promotion, Refusal, Term, parse,
};

use super::super::server::PORT;
use super::super::world::{ip, machine};
use super::ledger::Ledger;
use super::node::{Entry, Handover, HeldReply, LinkState, Node, Restart};
use super::replication::{Network, Wire};

/// The interval between two event loop iterations of the servers.
pub const STEP_MS: i64 = 10;
/// The value of `min-replicas-max-lag`.
pub const MAX_LAG_MS: i64 = 4_000;
const PING_MS: i64 = 1_000;
const SNAPSHOT_MS: i64 = 2_000;

pub struct Nodes {
    pub all: Vec<Node>,
    pub ledger: Ledger,
    pub neighbour_ledger: Ledger,
    /// The rule that the servers break, if any.
    pub mutation: Option<FailPoint>,
    /// If true, clients send unique writes to every server that accepts them.
    pub has_clients: bool,
    /// The number of the last write that a client has sent.
    pub last_sent: u64,
    /// The number of entries that a replica can miss without a full sync.
    pub backlog_limit: usize,
    pub full_syncs: usize,
    pub partial_syncs: usize,
    pub log: Vec<(usize, String)>,
    pub(super) wires: Vec<Wire>,
    pub(super) now: i64,
    pub(super) rng: Rng,
}

impl Nodes {
    /// Returns a running master, a running replica for each priority, and one stopped replica.
    pub fn new(now: i64, priorities: &[i64], acks: usize, seed: u64) -> Nodes {
        let replicas = priorities.iter().chain(&[100]).map(|priority| Node::new(Some(0), *priority, acks));
        let mut nodes = Nodes::stopped(now, [Node::new(None, 100, acks)].into_iter().chain(replicas).collect(), seed);
        (0..=priorities.len()).for_each(|number| nodes.start(number));
        nodes
    }

    pub fn stopped(now: i64, all: Vec<Node>, seed: u64) -> Nodes {
        Nodes {
            all,
            ledger: Ledger::default(),
            neighbour_ledger: Ledger::default(),
            mutation: None,
            has_clients: true,
            last_sent: 0,
            backlog_limit: 1_000,
            full_syncs: 0,
            partial_syncs: 0,
            log: Vec::new(),
            wires: Vec::new(),
            now,
            rng: Rng::new(seed),
        }
    }

    pub fn start(&mut self, number: usize) {
        self.all[number].start(self.now, &mut self.rng);
    }

    pub fn set_mutation(&mut self, mutation: Option<FailPoint>) {
        self.mutation = mutation;
        for node in &mut self.all {
            node.core.set_fail_point(mutation);
        }
    }

    pub fn stop(&mut self, number: usize, restart: Restart) {
        self.log.push((number, format!("stops and keeps: {restart:?}")));
        self.disconnect(number, 0);
        self.drop_replicas(number);
        self.all[number].stop(restart);
        if restart == Restart::NoFiles {
            let records = || self.all.iter().filter_map(|node| node.file.record.as_ref());
            self.ledger.forget_erased_terms(number, |term| records().any(|record| record.term == term));
        }
    }

    /// Runs one event loop iteration of each server.
    pub fn step(&mut self, now: i64, network: &Network<'_>) {
        self.now = now;
        self.deliver(network);
        for number in 0..self.all.len() {
            let node = &mut self.all[number];
            if !node.is_up || network.paused_until[number] > now || node.loads_until.is_some_and(|end| now < end) {
                continue;
            }
            if node.loads_until.is_some() {
                node.core.set_fail_point(self.mutation);
                node.restore(now);
                self.run_actions(number);
            }
            self.run_timers(number);
            self.write(number);
            self.update(number);
            self.send_stream(number);
        }
    }

    fn run_timers(&mut self, number: usize) {
        let (node, now) = (&mut self.all[number], self.now);
        if now % SNAPSHOT_MS < STEP_MS && !node.is_loading() {
            node.snapshot = node.data.clone();
        }
        if now % PING_MS < STEP_MS && !node.peers.is_empty() && node.handover.is_none() {
            node.append(Entry::Ping);
        }
        if let Some(Handover::WaitsForSync { to, deadline }) = node.handover {
            if now >= deadline {
                node.handover = None;
            } else if node.peers.iter().any(|peer| peer.number == to && peer.acked >= node.last_write) {
                node.handover = Some(Handover::InProgress);
                self.follow_master(number, to);
            }
        }
        self.maintain_links(number);
    }

    fn write(&mut self, number: usize) {
        let node = &mut self.all[number];
        let ledger = if node.is_neighbour { &mut self.neighbour_ledger } else { &mut self.ledger };
        let is_paused = node.handover.is_some();
        // The guarantee does not cover a group that recreated servers have started.
        let has_clients =
            self.has_clients && (node.is_switched_off || !ledger.is_of_other_group(node.core.record().term));
        if has_clients && node.master.is_none() && node.accepts_writes && !is_paused && self.rng.below(2) == 0 {
            self.last_sent += 1;
            node.append(Entry::Write(self.last_sent));
            node.held.push_back(HeldReply { write: self.last_sent, offset: node.last_write, since: self.now });
        }
    }

    /// Commits a master's writes and releases their replies.
    pub fn update(&mut self, number: usize) {
        let (node, now) = (&mut self.all[number], self.now);
        let ledger = if node.is_neighbour { &mut self.neighbour_ledger } else { &mut self.ledger };
        node.track_aof();
        if node.master.is_some() {
            return;
        }
        if node.is_switched_off {
            node.accepts_writes = true;
            let term = node.file.record.as_ref().unwrap().term;
            return node.held.drain(..).for_each(|reply| ledger.record_acknowledgement(reply.write, term));
        }
        let online = node.peers.iter().filter(|peer| peer.full_sync.is_none());
        let followers: Vec<Follower> = online
            .map(|peer| Follower {
                id: peer.hello.report.record.id,
                session: peer.hello.session,
                is_eligible: peer.hello.is_eligible,
                acked: peer.acked,
                silent_ms: now - peer.acked_at,
            })
            .collect();
        let facts = LeaderFacts {
            now: Millis(now),
            acks: node.acks,
            max_silence_ms: MAX_LAG_MS,
            last_write: node.last_write,
            followers: &followers,
        };
        let mut appended = None;
        let access = node.core.advance(&facts, &mut node.file, |marker| {
            appended = Some(marker.clone());
            node.data.offset + 1
        });
        if let Some(marker) = appended {
            self.log.push((number, format!("appends at {} a marker with {}", node.data.offset + 1, marker.membership)));
            node.append(Entry::Marker(marker));
        }
        node.accepts_writes = access == Access::All;
        let committed = node.core.committed();
        while let Some(reply) = node.held.front().filter(|reply| Some(reply.offset) <= committed) {
            ledger.record_acknowledgement(reply.write, node.core.record().term);
            node.held.pop_front();
        }
        // A client reads whenever the master would answer at once, and sees the latest write.
        if self.has_clients
            && access != Access::Nothing
            && committed >= Some(node.last_write)
            && !node.core.record().membership.is_empty()
            && let Some(write) = node.data.writes.last()
        {
            ledger.record_read(*write, node.core.record().term);
        }
        node.held.retain(|reply| now - reply.since <= MAX_LAG_MS);
        self.run_actions(number);
    }
}

/// Changes of the role.
impl Nodes {
    pub fn follow_master(&mut self, number: usize, master: usize) {
        if self.all[number].master == Some(master) {
            return;
        }
        self.log.push((number, format!("follows {master}")));
        if self.all[number].master.is_none() {
            self.update(number);
            let node = &mut self.all[number];
            node.core.demote(node.last_write, &mut node.file);
            node.held.clear();
            // A master that has written nothing since its start resumes from the position of its snapshot.
            if let Some((replid, _)) = node.previous.take_if(|_| node.backlog.is_empty() && !node.has_synced) {
                node.data.replid = Some(replid);
            }
            (node.has_synced, node.accepts_writes) = (false, false);
            self.run_actions(number);
        }
        self.disconnect(number, 0);
        self.all[number].master = Some(master);
    }

    pub fn stop_following(&mut self, number: usize) {
        if self.all[number].master.is_some() {
            let applied = self.all[number].applied();
            self.all[number].core.stop_replicating(applied);
            self.disconnect(number, 0);
            self.all[number].master = None;
            self.all[number].shift_replid(RunId::random(&mut self.rng));
        }
    }

    pub(super) fn forced_term(&mut self, number: usize) -> Term {
        self.all[number].core.record().promised.forced(self.now as u64, self.rng.next_u64())
    }

    /// Executes the actions that a server's core has queued. Returns true if the server has begun a term.
    pub fn run_actions(&mut self, number: usize) -> bool {
        let mut has_begun_term = false;
        while let Some(action) = self.all[number].core.take_action() {
            match action {
                GroupAction::CloseLinks => {
                    self.disconnect(number, 0);
                    self.drop_replicas(number);
                }
                GroupAction::Connect => self.all[number].connects_at = self.now,
                GroupAction::Lead(promotion) => {
                    self.all[number].handover = None;
                    self.stop_following(number);
                    self.record_leader(number, promotion);
                    has_begun_term = true;
                }
            }
        }
        has_begun_term
    }

    fn record_leader(&mut self, number: usize, promotion: Promotion) {
        let (node, term) = (&self.all[number], self.all[number].core.record().term);
        let ledger = if node.is_neighbour { &mut self.neighbour_ledger } else { &mut self.ledger };
        self.log.push((number, format!("leads term {term}: {promotion:?}")));
        if promotion == Promotion::Forced {
            ledger.record_forced_promotion(number);
        }
        if promotion != Promotion::Resumed {
            ledger.record_leader(number, term, &node.data.writes);
        }
    }

    /// Applies CONFIG SET min-replicas-to-ack 0 on a master.
    pub fn switch_off(&mut self, number: usize) {
        let term = self.forced_term(number);
        let node = &mut self.all[number];
        node.file.record = Some(node.core.successor(term));
        node.core = Group::new(NodeId(self.rng.next_u64()), Millis(self.now));
        node.is_switched_off = true;
        self.ledger.record_forced_promotion(number);
        self.drop_replicas(number);
    }

    /// Undoes `switch_off`.
    pub fn switch_on(&mut self, number: usize) {
        let node = &mut self.all[number];
        let stored = node.file.record.clone().unwrap();
        let term = stored.promised.forced(self.now as u64, self.rng.next_u64());
        node.is_switched_off = false;
        node.core.start_group(term, Some(&stored), node.last_write, &mut node.file);
        self.run_actions(number);
    }

    /// Applies CONFIG SET replica-priority.
    pub fn set_priority(&mut self, number: usize, priority: i64) {
        let node = &mut self.all[number];
        let was_eligible = std::mem::replace(&mut node.priority, priority) != 0;
        if was_eligible != (priority != 0) && !node.is_loading() {
            self.disconnect(number, 0);
        }
    }
}

/// The commands of the sentinels.
impl Nodes {
    /// Executes a command. Returns false if the command does not depend on this model.
    pub fn execute(&mut self, now: i64, number: usize, words: &[Vec<u8>], reply: &mut ReplyBuf) -> bool {
        self.now = now;
        let words: Vec<&str> = words.iter().map(|word| std::str::from_utf8(word).unwrap()).collect();
        let node = &mut self.all[number];
        let result = match words[..] {
            ["INFO"] => {
                reply.bulk(self.info(number).as_bytes());
                return true;
            }
            ["FAILOVER", "LEASE", ..] => return false,
            ["PING" | "SLAVEOF" | "FAILOVER", ..] if node.is_loading() => Err("LOADING the dataset".to_owned()),
            ["SLAVEOF", step @ ("FENCE" | "LEAD"), text] => {
                let arguments: Vec<&str> = [step].into_iter().chain(text.split(' ')).collect();
                self.change_master(number, &arguments)
            }
            ["SLAVEOF", ..] if node.handover.is_some() => Err("ERR REPLICAOF not allowed while failing over".into()),
            ["SLAVEOF", host, _] => {
                let is_empty = node.data.writes.is_empty();
                self.change_role(number, machine(host), is_empty);
                Ok(())
            }
            ["CONFIG", "REWRITE"] => {
                node.configured_master = node.master;
                Ok(())
            }
            ["FAILOVER", ..] => self.change_master(number, &words[1..]),
            _ => return false,
        };
        match result {
            Ok(()) => reply.ok(),
            Err(text) => reply.error(text.as_bytes()),
        }
        true
    }

    /// Executes an administrator's REPLICAOF.
    pub fn replicaof(&mut self, number: usize, master: Option<usize>) {
        self.change_role(number, master, true);
    }

    fn change_role(&mut self, number: usize, master: Option<usize>, may_change_group: bool) {
        let Some(master) = master else {
            self.stop_following(number);
            let term = self.forced_term(number);
            let node = &mut self.all[number];
            node.core.force(term, node.last_write, None, &mut node.file);
            self.run_actions(number);
            return self.update(number);
        };
        let node = &mut self.all[number];
        if node.master != Some(master) || !node.is_online() && may_change_group {
            node.core.on_master_chosen(may_change_group);
        }
        self.follow_master(number, master);
    }

    /// Executes and logs a step of an election, or the arguments of FAILOVER.
    fn change_master(&mut self, number: usize, words: &[&str]) -> Result<(), String> {
        let result = self.failover(number, words);
        self.log.push((number, format!("{}: {result:?}, {}", words.join(" "), self.report(number))));
        result
    }

    fn failover(&mut self, number: usize, words: &[&str]) -> Result<(), String> {
        let term = |text: &str| parse::<Term>(text.as_bytes()).unwrap();
        let refused = |refusal: Refusal| format!("ERR {}", refusal.text());
        let node = &mut self.all[number];
        match *words {
            ["FENCE", new] => {
                node.core.fence(term(new), node.last_write, &mut node.file).map_err(refused)?;
            }
            ["LEAD", new, old, offset] => {
                let elected = (term(old), offset.parse().unwrap());
                node.core.lead(term(new), elected, node.applied(), &mut node.file).map_err(refused)?;
                node.file.advance(node.file.delay_ms);
            }
            ["ABORT"] => {
                node.handover.take().ok_or("ERR No failover in progress.")?;
                self.stop_following(number);
            }
            ["TO", host, _, "TIMEOUT", ms] => {
                let to = machine(host).unwrap();
                let is_online = node.peers.iter().any(|peer| peer.number == to && peer.full_sync.is_none());
                if node.handover.is_some() || !is_online {
                    return Err("ERR FAILOVER target replica is not online.".to_owned());
                }
                node.handover = Some(Handover::WaitsForSync { to, deadline: self.now + ms.parse::<i64>().unwrap() });
            }
            _ => panic!("unexpected arguments of FAILOVER: {words:?}"),
        }
        self.run_actions(number);
        self.update(number);
        Ok(())
    }

    pub fn report(&self, number: usize) -> String {
        let node = &self.all[number];
        node.core.report(node.applied()).to_string()
    }

    fn info(&self, number: usize) -> String {
        let (node, offset) = (&self.all[number], self.all[number].data.offset);
        let mut text = format!("run_id:{}\r\nloading:{}\r\n", node.run_id, u8::from(node.is_loading()));
        if let Some(master) = node.master {
            let status = if node.is_online() { "up" } else { "down" };
            let is_syncing = matches!(node.link_state(), Some(LinkState::Transfer | LinkState::Loading));
            text += &format!("role:slave\r\nmaster_host:{}\r\nmaster_port:{PORT}\r\n", ip(master));
            text += &format!("master_link_status:{status}\r\nmaster_sync_in_progress:{}\r\n", u8::from(is_syncing));
            text += &format!("slave_repl_offset:{offset}\r\nslave_priority:{}\r\n", node.priority);
            if !node.is_online() {
                let seconds = if node.has_synced { (self.now - node.down_since) / 1_000 } else { -1 };
                text += &format!("master_link_down_since_seconds:{seconds}\r\n");
            }
        } else {
            text += &format!("role:master\r\nmaster_repl_offset:{offset}\r\n");
        }
        for (at, peer) in node.peers.iter().enumerate() {
            text += &format!("slave{at}:ip={},port={PORT}\r\n", ip(peer.number));
        }
        if node.handover.is_some() {
            text += "master_failover_state:failover-in-progress\r\n";
        }
        let previous = node.previous.map_or(RunId::ZERO, |(replid, _)| replid);
        text += &format!("master_replid:{}\r\nmaster_replid2:{previous}\r\n", node.data.replid.unwrap_or(node.run_id));
        if !node.is_switched_off {
            let rejects_writes = node.master.is_none() && !node.accepts_writes;
            text +=
                &format!("min_replicas_to_ack:{}\r\nack_rejects_writes:{}\r\n", node.acks, u8::from(rejects_writes));
            text += &format!("ack_group_report:{}\r\n", self.report(number));
        }
        let left = node.file.record.as_ref().filter(|_| node.is_switched_off).and_then(|record| record.group_id());
        if let Some(id) = left.or(node.restored_from) {
            text += &format!("ack_group_predecessor:{id}\r\n");
        }
        text + &format!("db0:keys={},expires=0\r\n", node.data.writes.len())
    }
}

/// Queries for the tests.
impl Nodes {
    pub fn running(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.all.iter().enumerate().filter(|(_, node)| node.is_up)
    }

    /// Returns the running master with the highest term.
    pub fn leader(&self) -> Option<usize> {
        let leaders = self
            .running()
            .filter(|(_, node)| node.core.is_leading() && !self.ledger.is_of_other_group(node.core.record().term));
        leaders.max_by_key(|(_, node)| node.core.record().term).map(|(number, _)| number)
    }

    /// Returns the master if it accepts writes under the configured K, all running servers have its term and its
    /// membership, and the running members are exactly the master and its eligible replicas.
    pub fn stable_leader(&self) -> Option<usize> {
        let leader = self.leader()?;
        let (master, record) = (&self.all[leader], self.all[leader].core.record());
        let [set] = &record.membership.0[..] else { return None };
        let has_joined = |(number, node): (usize, &Node)| {
            let own = node.core.record();
            (own.promised, own.term, &own.membership) == (record.term, record.term, &record.membership)
                && set.nodes.contains(&own.id) == (number == leader || node.priority != 0)
                && node.core.offset(node.applied()).is_some()
                && node.handover.is_none()
        };
        (master.accepts_writes && set.acks == master.acks && self.running().all(has_joined)).then_some(leader)
    }

    /// Returns the number of members that do not run, and the number of those that do.
    pub fn absent_and_present_members(&self, leader: usize) -> (usize, usize) {
        let members = &self.all[leader].core.record().membership.0[0].nodes;
        let is_running = |id: &&NodeId| self.running().any(|(_, node)| node.core.record().id == **id);
        let present = members.iter().filter(is_running).count();
        (members.len() - present, present)
    }

    pub fn have_same_data(&self) -> bool {
        self.running().zip(self.running().skip(1)).all(|((_, a), (_, b))| a.data.writes == b.data.writes)
    }

    /// Returns the number of acknowledged writes that a server lacks.
    pub fn lost_writes(&self, number: usize) -> usize {
        self.ledger.missing_from(&self.all[number].data.writes)
    }
}
