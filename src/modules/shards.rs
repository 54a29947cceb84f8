//! How a module's command uses the other masters of a cluster. See docs/internals/search.md.
//!
//! The node that receives the command is its *coordinator*. The handler there sends a *step* to the masters with
//! [`Context::ask`]. Each master runs the same handler, which finds the step in [`Context::step`] and calls
//! [`Context::answer`].
//!
//! A handler cannot wait, so `ask` first fails with an error that the server intercepts. The server blocks the client,
//! collects the answers, and runs the handler again from its start. This time `ask` returns the answers, and the handler
//! continues to its next `ask` or to its reply.
//!
//! Invariants: on the coordinator, a handler changes nothing before its last `ask`, and makes the same calls of `ask` and
//! `remember` in the same order in every run.

use redstart_base::codec::Codec;
use redstart_base::ids::RunId;
use redstart_base::resp::ReplyBuf;
use redstart_base::slots::{Slot, SlotSet};
use redstart_store::call::{Args, CmdError, CmdResult};

use super::context::Context;

pub const MALFORMED: CmdError = CmdError::Fixed("ERR another node has sent a malformed message");
pub(super) const TOO_LARGE: CmdError = CmdError::Fixed("ERR the reply is too large for a query over a cluster");
/// Makes the handler return while the server collects answers. No client sees this error.
const WAITING: CmdError = CmdError::Fixed("ERR the command is waiting for other nodes");

/// The part that this server plays in a command.
pub enum Role<'a> {
    /// The server is not a cluster node.
    Standalone,
    Coordinator(&'a dyn Topology, &'a mut Exchange),
    Shard(&'a mut ShardCall),
}

/// What a coordinator knows about its cluster.
pub trait Topology {
    /// Returns true if this node has every key of `slot`, or of the whole cluster if no slot is given.
    fn has_all_keys(&self, slot: Option<Slot>) -> bool;
    /// Returns true if this node is a replica, or if another master can be asked.
    fn has_other_master(&self) -> bool;
    fn own_id(&self) -> RunId;
    /// Returns the other reachable nodes that take part in queries, including replicas.
    fn query_nodes(&self) -> Vec<RunId>;
    /// Returns true if the client's library sends each change of a definition to several nodes.
    fn client_broadcasts(&self) -> bool;
    /// Fails if the cluster is down, because this node may then have missed changes.
    fn check_state(&self) -> CmdResult;
    /// Fails with the name of a master that has slots and runs a server that cannot be asked.
    fn check_masters(&self) -> CmdResult;
}

/// The nodes that receive a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// The masters that have the keys of this slot, or of all slots. The command fails unless all of them answer.
    Keys(Option<Slot>),
    /// One master, which is the same for all coordinators while the cluster is stable.
    Leader,
    /// Every master that answers in time.
    AvailableMasters,
    /// One master or replica.
    Node(RunId),
}

/// A step that the server must send.
#[derive(Debug)]
pub struct Question {
    pub audience: Audience,
    /// The command whose handler answers, and against which the caller's ACL rules are checked.
    pub args: Vec<Vec<u8>>,
    pub step: Vec<u8>,
    /// The limit for execution in milliseconds, or 0. The command waits `cluster-node-timeout` longer than this, except
    /// for [`Audience::AvailableMasters`].
    pub timeout_ms: u64,
}

/// What a coordinator's command has learned in its earlier runs.
#[derive(Debug, Default)]
pub struct Exchange {
    /// The result of each call of `ask` and `remember`.
    rounds: Vec<Vec<Vec<u8>>>,
    /// The number of rounds that the current run has used.
    position: usize,
    pub question: Option<Question>,
}

impl Exchange {
    /// Prepares for another run of the handler.
    pub fn rewind(&mut self) {
        self.position = 0;
    }

    /// Stores the answers to the last question.
    pub fn record(&mut self, answers: Vec<Vec<u8>>) {
        self.rounds.push(answers);
    }

    fn next_round(&mut self) -> Option<RoundId> {
        self.rounds.get(self.position)?;
        self.position += 1;
        Some(RoundId(self.position - 1))
    }
}

/// Identifies the answers to a step during one run of the handler.
#[derive(Clone, Copy)]
pub(super) struct RoundId(usize);

/// A step that this master must answer.
#[derive(Debug, Default)]
pub struct ShardCall {
    pub step: Vec<u8>,
    pub scope: Scope,
    /// The coordinator, unless it is this node.
    pub sender: Option<RunId>,
    /// True if no other shard has keys.
    pub has_all_keys: bool,
    pub answer: Vec<u8>,
    /// The keys in [`Scope::migrating`] that the answer covers. The target of the migration skips them.
    pub covered_keys: Vec<Vec<u8>>,
    /// If set, the coordinator asks again shortly, and reports this reason when its time is up.
    pub obstacle: Option<&'static str>,
}

/// The keys for which a master answers.
#[derive(Debug, Default)]
pub struct Scope {
    pub slots: SlotSet,
    /// Those of `slots` whose keys are moving to another master, which is asked afterwards.
    pub migrating: SlotSet,
    /// Keys in these slots for which another master has answered. Sorted.
    pub skipped_keys: Vec<Vec<u8>>,
    /// True if another master has referred to this one, which may therefore answer the step twice.
    pub is_referral: bool,
}

impl Scope {
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.slots.has(Slot::of(key)) && self.skipped_keys.binary_search_by(|skipped| skipped[..].cmp(key)).is_err()
    }
}

impl Role<'_> {
    /// Returns true if this is a node of a cluster in which other shards have keys.
    pub(crate) fn has_other_shards(&self) -> bool {
        match self {
            Role::Standalone => false,
            Role::Coordinator(cluster, _) => !cluster.has_all_keys(None),
            Role::Shard(shard) => !shard.has_all_keys,
        }
    }

    /// Returns the keys for which this master answers, or `None` if it does not answer a step.
    pub(crate) fn scope(&self) -> Option<&Scope> {
        if let Role::Shard(shard) = self { Some(&shard.scope) } else { None }
    }
}

impl Context<'_> {
    /// Returns true if this node coordinates the command, and other nodes have keys of `slot`, or of any slot.
    pub(super) fn needs_shards(&self, slot: Option<Slot>) -> bool {
        matches!(&self.env.role, Role::Coordinator(cluster, _) if !cluster.has_all_keys(slot))
    }

    fn exchange(&mut self) -> &mut Exchange {
        let Role::Coordinator(_, exchange) = &mut self.env.role else { unreachable!("only a coordinator asks") };
        exchange
    }

    /// Returns the answers of `audience` to the step that `step` builds, in no particular order. The handler of the command
    /// `args` answers it.
    pub(super) fn ask<S: Codec, A: Codec>(
        &mut self,
        args: Args<'_>,
        audience: Audience,
        timeout_ms: u64,
        step: impl FnOnce() -> S,
    ) -> Result<Vec<A>, CmdError> {
        let round = self.ask_encoded(args, audience, timeout_ms, step)?;
        self.answers(round)
    }

    pub(super) fn answers<A: Codec>(&mut self, round: RoundId) -> Result<Vec<A>, CmdError> {
        self.encoded_answers(round).iter().map(|bytes| A::decode(bytes).ok_or(MALFORMED)).collect()
    }

    pub(super) fn encoded_answers(&mut self, round: RoundId) -> &[Vec<u8>] {
        &self.exchange().rounds[round.0]
    }

    /// Like [`Context::ask`], for an audience of one node.
    pub(super) fn ask_one<S: Codec, A: Codec>(
        &mut self,
        args: Args<'_>,
        audience: Audience,
        step: impl FnOnce() -> S,
    ) -> Result<A, CmdError> {
        self.ask(args, audience, 0, step)?.pop().ok_or(MALFORMED)
    }

    /// Like [`Context::ask`], but does not decode the answers, which would copy them.
    pub(super) fn ask_encoded<S: Codec>(
        &mut self,
        args: Args<'_>,
        audience: Audience,
        timeout_ms: u64,
        step: impl FnOnce() -> S,
    ) -> Result<RoundId, CmdError> {
        let exchange = self.exchange();
        exchange.next_round().ok_or_else(|| {
            let args = args.iter().map(<[u8]>::to_vec).collect();
            exchange.question = Some(Question { audience, args, step: step().encode(), timeout_ms });
            WAITING
        })
    }

    /// Discards the answers that `ask` has just returned, so that the next `ask` sends its step.
    pub(super) fn forget_answers(&mut self) {
        let exchange = self.exchange();
        exchange.position -= 1;
        exchange.rounds.truncate(exchange.position);
    }

    /// Returns the result of `compute`, which is called only in the first run that reaches this call.
    pub(super) fn remember<T: Codec>(
        &mut self,
        compute: impl FnOnce(&mut Self) -> Result<T, CmdError>,
    ) -> Result<T, CmdError> {
        if let Some(round) = self.exchange().next_round() {
            return self.answers(round)?.pop().ok_or(MALFORMED);
        }
        let value = compute(self)?;
        self.depend_on(&value);
        Ok(value)
    }

    /// Declares that the following steps depend on `value`. If it has changed since the last run, they are sent again.
    pub(super) fn depend_on(&mut self, value: &impl Codec) {
        let (exchange, round) = (self.exchange(), vec![value.encode()]);
        if exchange.rounds.get(exchange.position) != Some(&round) {
            exchange.rounds.truncate(exchange.position);
            exchange.rounds.push(round);
        }
        exchange.position += 1;
    }

    /// Returns the step that this master must answer, or `None` if it runs a whole command.
    pub(super) fn step<S: Codec>(&self) -> Result<Option<S>, CmdError> {
        let Role::Shard(shard) = &self.env.role else { return Ok(None) };
        S::decode(&shard.step).map(Some).ok_or(MALFORMED)
    }

    pub(super) fn answer(&mut self, answer: &impl Codec) -> CmdResult {
        self.answer_encoded(answer.encode())
    }

    pub(super) fn answer_encoded(&mut self, answer: Vec<u8>) -> CmdResult {
        if let Role::Shard(shard) = &mut self.env.role {
            shard.answer = answer;
        }
        Ok(())
    }

    /// Returns an error after which the coordinator asks again. `reason` must describe a condition that ends by itself.
    pub(super) fn not_ready(&mut self, reason: &'static str) -> CmdError {
        if let Role::Shard(shard) = &mut self.env.role {
            shard.obstacle = Some(reason);
        }
        CmdError::Fixed(reason)
    }
}

/// Returns what `write` appends to `reply`, and removes it from there. A master uses this to format its part of a reply,
/// which the coordinator then only copies.
pub(super) fn render(reply: &mut ReplyBuf, write: impl FnOnce(&mut ReplyBuf)) -> Result<Vec<u8>, CmdError> {
    let start = reply.len();
    write(reply);
    if reply.is_full() {
        return Err(TOO_LARGE);
    }
    let bytes = reply.split_off(start);
    // The limit applies to the sum of the parts.
    reply.limit -= bytes.len();
    Ok(bytes)
}
