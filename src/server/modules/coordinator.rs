//! [`Coordinator`]: sends the steps of this node's commands to the masters, and collects their answers.
//!
//! A *round* consists of the requests for one step. Its client stays blocked until the round has ended, and the command
//! then runs again.
//!
//! Invariants: every round ends by its deadline. A round about keys yields either answers for all keys or an error. The
//! remaining requests of a round that has ended are cancelled, and their replies are ignored.

use std::collections::{BTreeMap, VecDeque};

use redstart_coordination::cluster::NodeId;
use redstart_coordination::cluster::coverage::Assignment;
use redstart_modules::shards::{Audience, Exchange};
use redstart_store::call::{ClientRef, CmdError};

use super::admission::Admission;
use super::logins::Logins;
use super::messages::{Command, Message, Reply};
use super::peers::{self, Network, Peers};
use super::shard::QueuedRequest;

/// The pause before a step is sent again to nodes that were not ready.
const RETRY_US: u64 = 5_000;
/// The most referrals in a row. More mean that nodes refer to each other, until the cluster bus has updated them.
const MAX_REFERRALS: u32 = 4;
const SLOTS_UNSETTLED: &[u8] = b"the masters disagree about the owner of a slot";
/// Admitted queries should end within the node timeout divided by this.
const LATENCY_DIVISOR: u64 = 8;
pub(super) const OVERLOADED: CmdError = CmdError::Fixed("TRYAGAIN Too many queries are waiting for the masters");

#[derive(Default)]
pub struct Coordinator {
    pub(super) peers: Peers,
    pub(super) logins: Logins,
    admission: Admission,
    commands: BTreeMap<ClientRef, BlockedCommand>,
    /// The requests without a reply, by id.
    requests: BTreeMap<u64, SentRequest>,
    last_id: u64,
    /// The requests that this node must answer, including its own.
    pub(super) queue: VecDeque<QueuedRequest>,
    /// The clients whose round has ended.
    pub(super) ready: VecDeque<ClientRef>,
    /// The node that has last been sent a periodic notice, and when the next notice is due.
    pub(super) last_notified: Option<NodeId>,
    pub(super) next_notice_us: u64,
}

/// The state of a command between two runs of its handler.
#[derive(Default)]
pub(super) struct BlockedCommand {
    pub exchange: Exchange,
    /// A write does not wait for admission, and each of its steps has a time limit of its own.
    pub is_write: bool,
    /// The `Question::timeout_ms` of the current step, in microseconds.
    pub timeout_us: u64,
    deadline_us: Option<u64>,
    /// When to stop repeating a step for nodes that are not ready.
    retry_end_us: Option<u64>,
    phase: Phase,
}

#[derive(Default)]
enum Phase {
    #[default]
    Runnable,
    /// The command waits for admission.
    Queued,
    Waiting(Box<Round>),
    /// A node was not ready for this reason. The handler runs again at this time.
    Pausing(Vec<u8>, u64),
    Failed(CmdError),
}

struct Round {
    command: Command,
    /// True if the round goes on without the nodes that fail.
    is_optional: bool,
    /// The ids of the requests without a reply.
    open: Vec<u64>,
    answers: Vec<Vec<u8>>,
}

struct SentRequest {
    client: ClientRef,
    to: NodeId,
    referrals: u32,
}

/// What the server must do with a blocked command.
pub(super) enum Progress {
    Run(BlockedCommand),
    /// Keep the client blocked, at most until this time.
    Wait(u64),
    Fail(CmdError),
}

impl Coordinator {
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty() || !self.ready.is_empty() || self.admission.can_admit()
    }

    /// Returns the clients whose commands have not been finished.
    pub(super) fn clients(&self) -> impl Iterator<Item = ClientRef> {
        self.commands.keys().copied()
    }

    /// Forgets a client's command, which has ended.
    pub(super) fn finish(&mut self, network: &mut Network<'_>, client: ClientRef) {
        self.remove(network, client);
        self.admission.leave(client, network.now_us, network.node_timeout_us() / LATENCY_DIVISOR);
    }

    /// Takes a client's command out, and cancels its open requests.
    fn remove(&mut self, network: &mut Network<'_>, client: ClientRef) -> Option<BlockedCommand> {
        let command = self.commands.remove(&client)?;
        let Phase::Waiting(round) = &command.phase else { return Some(command) };
        for &id in &round.open {
            let Some(SentRequest { to, .. }) = self.requests.remove(&id) else { continue };
            if to == network.cluster.nodes().me().id {
                self.queue.retain(|queued| (queued.link, queued.id) != (None, id));
            } else {
                _ = self.peers.send(network, to, &Message::Cancel(id));
            }
        }
        Some(command)
    }

    /// Makes as many waiting commands ready as there is room for. See [`Admission::admit_next`].
    pub(super) fn admit(&mut self, now_us: u64, mut has_closed: impl FnMut(ClientRef) -> bool) {
        while let Some(client) = self.admission.admit_next(now_us, &mut has_closed) {
            if let Some(command) = self.commands.get_mut(&client) {
                // With only the rest of its time, a command would often fail after the masters have worked on it.
                command.deadline_us = None;
                command.phase = Phase::Runnable;
                self.ready.push_back(client);
            }
        }
    }

    /// Returns how a client's command continues. Unless it must wait, the caller must then call `ask` or `finish`.
    pub(super) fn progress(&mut self, network: &mut Network<'_>, client: ClientRef) -> Progress {
        let Some(command) = self.commands.get(&client) else { return Progress::Run(BlockedCommand::default()) };
        let deadline_us = command.deadline_us.unwrap_or(0);
        let is_late = network.now_us >= deadline_us;
        let error = match &command.phase {
            Phase::Queued | Phase::Waiting(_) if !is_late => return Progress::Wait(deadline_us),
            Phase::Queued => Some(OVERLOADED),
            Phase::Waiting(round) if !round.is_optional => {
                let silent = round.open.first().and_then(|id| self.requests.get(id));
                let node = silent.map(|request| peers::describe(network.cluster, request.to)).unwrap_or_default();
                Some(CmdError::text(format!("Timeout limit was reached: the node {node} has not answered")))
            }
            Phase::Pausing(reason, _)
                if is_late || command.retry_end_us.is_some_and(|end_us| network.now_us >= end_us) =>
            {
                Some(CmdError::text([b"TRYAGAIN ", &reason[..]].concat()))
            }
            Phase::Pausing(_, until_us) if network.now_us < *until_us => return Progress::Wait(*until_us),
            Phase::Failed(error) => Some(error.clone()),
            _ => None,
        };
        let mut command = self.remove(network, client).unwrap_or_default();
        if let Phase::Waiting(round) = std::mem::take(&mut command.phase) {
            command.exchange.record(round.answers);
            command.deadline_us = None;
        }
        command.exchange.rewind();
        error.map_or_else(|| Progress::Run(command), Progress::Fail)
    }

    /// Starts a round, or makes the command wait for admission. Returns the deadline.
    pub(super) fn ask(
        &mut self,
        network: &mut Network<'_>,
        client: ClientRef,
        mut blocked: BlockedCommand,
        audience: Audience,
        command: Command,
    ) -> Result<u64, CmdError> {
        let is_optional = audience == Audience::AvailableMasters;
        let limit_us = blocked.timeout_us.saturating_add(if is_optional { 0 } else { network.node_timeout_us() });
        let deadline_us = *blocked.deadline_us.get_or_insert(network.now_us.saturating_add(limit_us));
        // A query of one shard must not wait behind queries that a stalled master delays.
        let needs_admission = !blocked.is_write && !matches!(audience, Audience::Keys(Some(_)));
        if needs_admission && !self.admission.enter(client, network.now_us) {
            self.commands.insert(client, BlockedCommand { phase: Phase::Queued, ..blocked });
            return Ok(deadline_us);
        }
        let cluster = network.cluster;
        let receivers: Vec<(NodeId, Option<Assignment>)> = match audience {
            Audience::Keys(slot) => {
                let assigned = cluster.assignments(slot).ok_or(CmdError::Fixed("CLUSTERDOWN Hash slot not served"))?;
                assigned.into_iter().map(|(id, assignment)| (id, Some(assignment))).collect()
            }
            Audience::Leader => vec![(cluster.query_leader(), None)],
            Audience::Node(id) => vec![(id, None)],
            Audience::AvailableMasters => {
                let members = cluster.query_peers().filter(|node| self.logins.is_member(network, node));
                members.chain([cluster.nodes().me()]).map(|node| (node.id, None)).collect()
            }
        };
        blocked.phase = Phase::Waiting(Box::new(Round { command, is_optional, open: Vec::new(), answers: Vec::new() }));
        self.commands.insert(client, blocked);
        for (to, assignment) in receivers {
            if let Err(error) = self.send(network, SentRequest { client, to, referrals: 0 }, assignment)
                && !is_optional
            {
                return Err(error);
            }
        }
        Ok(deadline_us)
    }

    fn round(&mut self, client: ClientRef) -> Option<&mut Round> {
        if let Phase::Waiting(round) = &mut self.commands.get_mut(&client)?.phase { Some(round) } else { None }
    }

    /// Adds a request to the round of its client.
    fn send(
        &mut self,
        network: &mut Network<'_>,
        sent: SentRequest,
        assignment: Option<Assignment>,
    ) -> Result<(), CmdError> {
        let Some(command) = self.round(sent.client).map(|round| round.command.clone()) else { return Ok(()) };
        self.last_id += 1;
        let (id, receiver) = (self.last_id, sent.to);
        let request = network.request(receiver, command, assignment);
        if receiver == request.sender {
            self.queue.push_back(QueuedRequest { link: None, id, request, since_us: network.now_us });
        } else {
            self.peers.send(network, receiver, &Message::Request(id, request))?;
        }
        self.round(sent.client).into_iter().for_each(|round| round.open.push(id));
        self.requests.insert(id, sent);
        Ok(())
    }

    /// Returns true if the request with this id still needs a reply, and was sent to `node`.
    pub(super) fn awaits(&self, id: u64, node: NodeId) -> bool {
        self.requests.get(&id).is_some_and(|request| request.to == node)
    }

    pub(super) fn on_reply(&mut self, network: &mut Network<'_>, id: u64, reply: Reply) {
        let Some(SentRequest { client, to: node, referrals: depth }) = self.requests.remove(&id) else { return };
        let Some(round) = self.round(client) else { return };
        round.open.retain(|open| *open != id);
        let retry_us = network.now_us + RETRY_US;
        match reply {
            Reply::Done { referrals, .. } if depth == MAX_REFERRALS && !referrals.is_empty() => {
                return self.end_round(network, client, Phase::Pausing(SLOTS_UNSETTLED.to_vec(), retry_us));
            }
            Reply::Done { answer, referrals } => {
                round.answers.extend(answer);
                for (to, assignment) in referrals {
                    let sent = SentRequest { client, to, referrals: depth + 1 };
                    if let Err(error) = self.send(network, sent, Some(assignment)) {
                        return self.end_round(network, client, Phase::Failed(error));
                    }
                }
            }
            _ if round.is_optional => {}
            Reply::NotReady(reason) => return self.end_round(network, client, Phase::Pausing(reason, retry_us)),
            // This node knows the command, so the error would mislead the client without the other node's address.
            Reply::Failed(error) if error.starts_with(b"ERR unknown command") => {
                let node = peers::describe(network.cluster, node);
                let error = format!("ERR the node {node} does not support this command. Upgrade all masters first");
                return self.end_round(network, client, Phase::Failed(CmdError::text(error)));
            }
            Reply::Failed(error) => return self.end_round(network, client, Phase::Failed(CmdError::Text(error))),
        }
        if let Some(command) = self.commands.get_mut(&client)
            && let Phase::Waiting(round) = &mut command.phase
            && round.open.is_empty()
        {
            command.exchange.record(std::mem::take(&mut round.answers));
            command.deadline_us.take_if(|_| command.is_write);
            self.end_round(network, client, Phase::Runnable);
        }
    }

    fn end_round(&mut self, network: &mut Network<'_>, client: ClientRef, phase: Phase) {
        if let Some(mut command) = self.remove(network, client) {
            if matches!(phase, Phase::Pausing(..)) {
                // Each repetition is work for the other masters, so the limit for execution applies.
                let limit_us = (command.timeout_us > 0).then(|| network.now_us.saturating_add(command.timeout_us));
                // A new admission renews the deadline, but must not prolong the repetitions.
                let deadline_us = command.deadline_us.filter(|_| !command.is_write);
                command.retry_end_us = command.retry_end_us.or(limit_us).or(deadline_us);
                // Queries that wait for one index must not keep those of other indexes from being admitted.
                self.admission.leave(client, network.now_us, network.node_timeout_us() / LATENCY_DIVISOR);
            }
            self.commands.insert(client, BlockedCommand { phase, ..command });
            self.ready.push_back(client);
        }
    }

    /// Fails the requests to a node whose link has been closed.
    pub(super) fn on_link_lost(&mut self, network: &mut Network<'_>, node: NodeId) {
        let lost = self.requests.iter().filter(|(_, request)| request.to == node).map(|(id, _)| *id);
        for id in lost.collect::<Vec<_>>() {
            self.on_reply(network, id, peers::unreachable(network.cluster, node).into());
        }
    }
}
