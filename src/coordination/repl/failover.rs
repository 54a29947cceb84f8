//! [`Failover`]: the FAILOVER command, by which a master hands its role to a replica without losing writes.
//!
//! Writes are paused until the chosen replica has caught up. This server then becomes its replica and asks it to take
//! over with `PSYNC ... FAILOVER`. If the target refuses, this server becomes the master again.
//!
//! Invariants: writes are paused exactly from the start to the end of a failover; every path ends with one
//! `ResumeWrites`.
//!
//! Counterpart in C Redis: `failoverCommand`, `updateFailoverStatus`, `abortFailover`.

use std::collections::VecDeque;

use redstart_base::millis::Millis;
use redstart_base::num;

use super::LogLine;
use super::replica::Address;

/// An operation that the FAILOVER state machine asks the server to perform. Actions must be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailoverAction {
    /// Pause writes like CLIENT PAUSE WRITE, without a timeout. Expiry, eviction and the periodic PINGs to replicas
    /// stop as well.
    PauseWrites,
    ResumeWrites,
    /// Become a replica of this address. The caller then calls `MasterLink::request_takeover`.
    ReplicateFrom(Address),
    /// Become the master again, as with REPLICAOF NO ONE, because the target replica did not take over.
    StayMaster,
    Log(LogLine),
}

/// The arguments of FAILOVER.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailoverArgs {
    /// The host and port of the TO option. The port is not range-checked, because it is only compared with the ports of
    /// the connected replicas.
    pub(crate) target: Option<(String, i64)>,
    pub(crate) timeout_ms: i64,
    pub(crate) force: bool,
}

impl FailoverArgs {
    /// Returns true if the arguments of FAILOVER allow this replica to become the new master.
    pub fn allows_target(&self, replica: &Candidate) -> bool {
        self.target.as_ref().is_none_or(|(host, port)| replica.host.eq_ignore_ascii_case(host) && replica.port == *port)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    Abort,
    Start(FailoverArgs),
}

impl Command {
    /// Parses the arguments after `FAILOVER`. The error message has no `ERR ` prefix.
    pub fn parse(args: &[&[u8]]) -> Result<Command, &'static str> {
        if let [only] = args
            && only.eq_ignore_ascii_case(b"abort")
        {
            return Ok(Command::Abort);
        }
        let (mut options, mut rest) = (FailoverArgs::default(), args);
        while let [arg, after @ ..] = rest {
            rest = match (arg.to_ascii_lowercase().as_slice(), after) {
                (b"timeout", [ms, rest @ ..]) if options.timeout_ms == 0 => {
                    options.timeout_ms = integer(ms)?;
                    if options.timeout_ms <= 0 {
                        return Err("FAILOVER timeout must be greater than 0");
                    }
                    rest
                }
                (b"to", [host, port, rest @ ..]) if options.target.is_none() => {
                    let port = integer(port)?;
                    options.target = Some((String::from_utf8_lossy(host).into_owned(), port));
                    rest
                }
                (b"force", rest) if !options.force => {
                    options.force = true;
                    rest
                }
                _ => return Err("syntax error"),
            };
        }
        Ok(Command::Start(options))
    }
}

fn integer(text: &[u8]) -> Result<i64, &'static str> {
    num::parse_i64(text).ok_or("value is not an integer or out of range")
}

/// A replica that FAILOVER could promote. Its address is the one that it announced, or else the one it connected from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub host: String,
    pub port: i64,
    pub online: bool,
    pub ack_offset: u64,
}

/// The server state that the failover needs as input.
#[derive(Clone, Copy, Debug)]
pub struct FailoverFacts<'a> {
    pub now: Millis,
    pub is_replica: bool,
    /// This master's replication offset after its last write.
    pub offset: u64,
    pub replicas: &'a [Candidate],
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Idle,
    WaitForSync { target: Option<(String, i64)>, deadline: Option<Millis>, force: bool },
    InProgress { target: Address },
}

#[derive(Debug)]
pub struct Failover {
    phase: Phase,
    actions: VecDeque<FailoverAction>,
}

impl Default for Failover {
    fn default() -> Failover {
        Failover { phase: Phase::Idle, actions: VecDeque::new() }
    }
}

impl Failover {
    pub fn take_action(&mut self) -> Option<FailoverAction> {
        self.actions.pop_front()
    }

    pub fn is_active(&self) -> bool {
        self.phase != Phase::Idle
    }

    /// Returns the value of `master_failover_state` for INFO.
    pub fn state_name(&self) -> &'static str {
        match self.phase {
            Phase::Idle => "no-failover",
            Phase::WaitForSync { .. } => "waiting-for-sync",
            Phase::InProgress { .. } => "failover-in-progress",
        }
    }

    /// Returns true if no PING may be added to the replication stream, so that the master's offset stays fixed while
    /// the failover target catches up.
    pub fn holds_stream(&self) -> bool {
        matches!(self.phase, Phase::WaitForSync { deadline: Some(_), .. })
    }

    /// Starts a failover. The error message has no `ERR ` prefix.
    pub fn start(&mut self, options: FailoverArgs, facts: &FailoverFacts<'_>) -> Result<(), &'static str> {
        if self.is_active() {
            return Err("FAILOVER already in progress.");
        }
        if facts.is_replica {
            return Err("FAILOVER is not valid when server is a replica.");
        }
        if facts.replicas.is_empty() {
            return Err("FAILOVER requires connected replicas.");
        }
        if options.force && (options.timeout_ms == 0 || options.target.is_none()) {
            return Err("FAILOVER with force option requires both a timeout and target HOST and IP.");
        }
        match &options.target {
            Some(target) => {
                if connections(facts.replicas, target).next().is_none() {
                    return Err("FAILOVER target HOST and PORT is not a replica.");
                }
                if !connections(facts.replicas, target).any(|replica| replica.online) {
                    return Err("FAILOVER target replica is not online.");
                }
                self.notice(format!("FAILOVER requested to {}:{}.", target.0, target.1));
            }
            None => self.notice("FAILOVER requested to any replica."),
        }
        let deadline = (options.timeout_ms > 0).then(|| facts.now.plus(options.timeout_ms));
        self.phase = Phase::WaitForSync { target: options.target, deadline, force: options.force };
        self.actions.push_back(FailoverAction::PauseWrites);
        Ok(())
    }

    /// Handles FAILOVER ABORT. The error message has no `ERR ` prefix.
    pub fn abort(&mut self) -> Result<(), &'static str> {
        if !self.is_active() {
            return Err("No failover in progress.");
        }
        self.abort_with_reason("Failover manually aborted");
        Ok(())
    }

    /// Handles the target replica's reply to `PSYNC ... FAILOVER` (`Action::FailoverAccepted` or
    /// `Action::FailoverRejected`).
    pub fn on_psync_reply(&mut self, accepted: bool) {
        match self.phase {
            Phase::InProgress { .. } if accepted => self.end(),
            Phase::InProgress { .. } => self.abort_with_reason("Failover target rejected psync request"),
            _ => {}
        }
    }

    /// Checks whether a replica that may be promoted has caught up, or the FAILOVER timeout has expired. Called
    /// periodically and after each ACK from a replica.
    pub fn tick(&mut self, facts: &FailoverFacts<'_>) {
        let Phase::WaitForSync { target, deadline, force } = self.phase.clone() else { return };
        if deadline.is_some_and(|deadline| deadline <= facts.now) {
            return match target.and_then(address) {
                Some(target) if force => {
                    self.notice(format!("FAILOVER to {target} time out exceeded, failing over."));
                    self.start_handover(target);
                }
                _ => self.abort_with_reason("Replica never caught up before timeout"),
            };
        }
        let is_caught_up = |replica: &&Candidate| replica.online && replica.ack_offset >= facts.offset;
        let chosen = match &target {
            Some(target) => connections(facts.replicas, target).find(is_caught_up),
            // A program that only reads the stream, such as `redis-cli --migrate-from`, announces no port.
            None => facts.replicas.iter().filter(|replica| replica.port != 0).find(is_caught_up),
        };
        if let Some(target) = chosen.and_then(|replica| address((replica.host.clone(), replica.port))) {
            self.notice(format!("Failover target {target} is synced, failing over."));
            self.start_handover(target);
        }
    }

    fn start_handover(&mut self, target: Address) {
        self.phase = Phase::InProgress { target: target.clone() };
        self.actions.push_back(FailoverAction::ReplicateFrom(target));
    }

    fn abort_with_reason(&mut self, why: &str) {
        let target = match &self.phase {
            Phase::WaitForSync { target: Some((host, port)), .. } => format!("{host}:{port}"),
            Phase::InProgress { target } => target.to_string(),
            _ => "any replica".to_string(),
        };
        self.notice(format!("FAILOVER to {target} aborted: {why}"));
        if matches!(self.phase, Phase::InProgress { .. }) {
            self.actions.push_back(FailoverAction::StayMaster);
        }
        self.end();
    }

    fn end(&mut self) {
        self.phase = Phase::Idle;
        self.actions.push_back(FailoverAction::ResumeWrites);
    }

    fn notice(&mut self, text: impl Into<String>) {
        self.actions.push_back(FailoverAction::Log(LogLine::notice(text)));
    }
}

/// Returns the connections of the replica at `target`. After a reconnect, its old one remains until it times out.
fn connections<'a>(replicas: &'a [Candidate], target: &(String, i64)) -> impl Iterator<Item = &'a Candidate> {
    replicas.iter().filter(|replica| replica.host.eq_ignore_ascii_case(&target.0) && replica.port == target.1)
}

/// Converts a host and port to an address. Returns `None` if the port is out of range.
fn address((host, port): (String, i64)) -> Option<Address> {
    Some(Address::new(host, u16::try_from(port).ok()?))
}

#[cfg(test)]
mod tests;
