//! The replication handshake: PING, AUTH, REPLCONF, CLUSTER MYID and PSYNC.
//!
//! Processes the master's replies line by line, from the reply to PING up to the transfer header or the start of the
//! stream. An error reply to REPLCONF is ignored, because old masters do not support it. Other errors end the attempt
//! and record the likely cause. Empty lines are keepalives.
//!
//! Invariants: AUTH and all REPLCONF commands are pipelined, and their replies are read one by one. A step whose
//! command was not sent is skipped.
//!
//! Counterpart in C Redis: `syncWithMaster`, `slaveTryPartialResynchronization`.

use crate::repl::group::Refusal;
use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::num;

use super::link_failure::{Cause, quote};
use super::{Action, Consumed, MasterLink, Phase, Resume, Retry, State, StreamStart, Takeover};
use crate::repl::replica::transfer::{Kind, Transfer};
use crate::repl::restart;

/// The maximum length of a reply line.
const LINE_MAX: usize = 1024;

/// The Valkey version that this replica announces to its master; it can read that version's RDB format. A Valkey master
/// does not send hashes with field TTLs to a replica that announces an older version or none. Valkey has no patch
/// release 255, so this number also lets a Redstart master recognize a Redstart replica.
pub(in crate::repl) const ANNOUNCED_VALKEY_VERSION: &[u8] = b"9.0.255";

/// The reply that the handshake expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Pong,
    Auth,
    Port,
    Ip,
    Capa,
    Version,
    Group,
    /// The reply to CLUSTER MYID: an error, or the length line of the id.
    NodeIdHeader,
    NodeId,
    Psync,
}

impl MasterLink {
    /// Processes one reply line of the handshake, or the header line of the RDB transfer.
    pub(super) fn on_line_bytes(&mut self, now: Millis, input: &[u8]) -> Consumed {
        let Some(end) = input.iter().take(LINE_MAX).position(|b| *b == b'\n') else {
            if input.len() < LINE_MAX {
                return Consumed::NeedMore;
            }
            self.warning("Bad protocol from MASTER: the reply line is too long");
            self.abort_handshake(now, Cause::NotRedis(quote(input)), Retry::Delayed);
            return Consumed::Dropped;
        };
        self.last_io = now;
        let line = input[..end].trim_suffix(b"\r");
        match self.state {
            State::Handshake(step) => self.on_reply(now, step, line),
            State::Header { .. } => self.on_header(now, line),
            _ => {}
        }
        if matches!(self.state, State::Stopped | State::Waiting { .. } | State::Connecting) {
            return Consumed::Dropped;
        }
        Consumed::Protocol(end + 1)
    }

    fn on_reply(&mut self, now: Millis, step: Step, line: &[u8]) {
        match step {
            Step::Pong => self.on_pong(now, line),
            Step::Auth => match line.first() {
                Some(b'-') => {
                    self.warning(format!("Unable to AUTH to MASTER: {}", quote(line)));
                    let cause = match self.settings.password {
                        Some(_) => Cause::WrongPassword(quote(&line[1..])),
                        None => Cause::FallbackPasswordRejected,
                    };
                    self.abort_handshake(now, cause, Retry::Delayed);
                }
                _ => self.next_step(Step::Auth),
            },
            Step::Port => self.on_optional(step, "listening-port", line),
            Step::Ip => self.on_optional(step, "ip-address", line),
            Step::Capa => self.on_optional(step, "capa", line),
            // Only Valkey supports REPLCONF version, so an error reply is expected and not logged.
            Step::Version => self.next_step(step),
            Step::Group => self.on_group_reply(now, line),
            Step::NodeIdHeader => self.on_node_id_header(now, line),
            Step::NodeId => self.on_node_id(now, line),
            Step::Psync if line.is_empty() => {}
            Step::Psync => self.on_psync_reply(now, line),
        }
    }

    /// Handles the reply to PING. Authentication errors are accepted, because AUTH is sent next.
    fn on_pong(&mut self, now: Millis, line: &[u8]) {
        const ACCEPTED: [&[u8]; 4] = [b"+", b"-NOAUTH", b"-NOPERM", b"-ERR operation not permitted"];
        if !ACCEPTED.iter().any(|start| line.starts_with(start)) && !restart::is_ping_refusal(line) {
            self.warning(format!("Error reply to PING from master: '{}'", quote(line)));
            return self.abort_handshake(now, cause_of(line), Retry::Delayed);
        }
        self.notice("Master replied to PING, replication can continue...");
        self.sent_auth = self.send_auth(line.starts_with(b"-NOAUTH"));
        let port = self.settings.listening_port.to_string();
        self.send(&[b"REPLCONF", b"listening-port", port.as_bytes()]);
        if let Some(ip) = self.settings.announce_ip.clone() {
            self.send(&[b"REPLCONF", b"ip-address", &ip]);
        }
        match self.claim.map(|claim| claim.to_string()) {
            Some(claim) => self.send(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2", b"capa", claim.as_bytes()]),
            None => self.send(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"]),
        }
        // The node id comes last, because a master applies the options before the first one that it rejects.
        match self.node.map(|node| node.replica_id) {
            Some(id) => {
                self.send(&[b"REPLCONF", b"version", ANNOUNCED_VALKEY_VERSION, b"set-cluster-node-id", id.as_bytes()])
            }
            None => self.send(&[b"REPLCONF", b"version", ANNOUNCED_VALKEY_VERSION]),
        }
        self.sent_myid = self.node.is_some();
        if self.sent_myid {
            self.send(&[b"CLUSTER", b"MYID"]);
        }
        // This follows CLUSTER MYID, because only the reply of the real master may make this replica leave its group.
        if let Some(hello) = self.group_hello.as_ref().map(ToString::to_string) {
            self.send(&[b"REPLCONF", b"ack-group", hello.as_bytes()]);
        }
        self.sent_ip = self.settings.announce_ip.is_some();
        self.next_step(Step::Pong);
    }

    /// Sends AUTH if there is a password to try, and returns whether it did.
    fn send_auth(&mut self, is_required: bool) -> bool {
        if let Some(password) = self.settings.password.clone() {
            match self.settings.user.clone() {
                Some(user) => self.send(&[b"AUTH", &user, &password]),
                None => self.send(&[b"AUTH", &password]),
            }
            return true;
        }
        // Do not send this node's `requirepass` if the cluster bus has found a different node at the master's address.
        let may_try = is_required && !self.is_address_lost();
        let Some(password) = self.settings.fallback_password.clone().filter(|_| may_try) else { return false };
        if !std::mem::replace(&mut self.logged_fallback, true) {
            self.notice("The master requires a password and masterauth is not set: trying this node's requirepass.");
        }
        // `requirepass` is the password of the default user, regardless of `masteruser`.
        self.send(&[b"AUTH", &password]);
        true
    }

    fn is_address_lost(&self) -> bool {
        self.node.is_some_and(|node| node.address_lost)
    }

    /// Handles the reply to REPLCONF ack-group. `+LEAVE` comes from a master that has checked this replica's record. Any
    /// other server without `min-replicas-to-ack` replies `+OFF`, or does not know the option.
    fn on_group_reply(&mut self, now: Millis, line: &[u8]) {
        self.master_has_group = line == b"+OK";
        let member = self.group_hello.as_ref().filter(|hello| !hello.report.record.promised.is_none());
        let Some(hello) = member.filter(|_| line != b"+OK") else {
            return self.on_optional(Step::Group, "ack-group", line);
        };
        if line == b"+OFF" || line.starts_with(b"-ERR Unrecognized REPLCONF option") {
            // A cluster node has checked its master's node id.
            if self.has_keys && !hello.may_change_group && self.node.is_none() {
                return self.abort_handshake(now, Cause::OtherGroup, Retry::Delayed);
            }
        } else if line != b"+LEAVE" {
            return self.abort_handshake(now, cause_of(line), Retry::Delayed);
        }
        self.actions.push_back(Action::LeaveGroup);
        self.reconnect(now);
    }

    fn on_node_id_header(&mut self, now: Millis, line: &[u8]) {
        if line == b"$40" {
            return self.next_step(Step::NodeIdHeader);
        }
        if line.starts_with(b"-ERR This instance has cluster support disabled") {
            return self.reject_node(now, "a server without cluster support");
        }
        match cause_of(line) {
            // CLUSTER MYID failed temporarily, so retry the handshake. If the node id check were skipped, an unverified
            // server might accept PSYNC a moment later.
            cause @ (Cause::Loading | Cause::Busy | Cause::NotRedis(_)) => {
                self.abort_handshake(now, cause, Retry::Delayed)
            }
            // CLUSTER MYID is renamed or not permitted, so only the cluster bus can identify the node.
            _ if self.is_address_lost() => self.reject_node(now, "a different node, according to the cluster bus"),
            _ => {
                self.warning(format!(
                    "Syncing without a check of the master's node ID, so an empty node at its address could erase this \
                     replica's data. CLUSTER MYID must not be renamed, and the replication user needs the ACL \
                     permission +cluster|myid: {}",
                    quote(line)
                ));
                self.next_step(Step::NodeId);
            }
        }
    }

    fn on_node_id(&mut self, now: Millis, line: &[u8]) {
        if self.node.is_some_and(|node| parse_id(line) != Some(node.id)) {
            return self.reject_node(now, &format!("node {}", quote(line)));
        }
        self.next_step(Step::NodeId);
    }

    /// Ends the connection attempt because the server is not the expected cluster node. PSYNC has not been sent, so the
    /// dataset, its age, and the id and offset saved for a partial resync are unchanged.
    fn reject_node(&mut self, now: Millis, found: &str) {
        let expected = self.node.map(|node| node.id.to_string()).unwrap_or_default();
        self.abort_handshake(now, Cause::WrongNode { expected, found: found.to_owned() }, Retry::Delayed);
    }

    fn on_optional(&mut self, step: Step, option: &str, line: &[u8]) {
        if line.first() == Some(&b'-') {
            let text = quote(line);
            self.notice(format!("(Non critical) Master does not understand REPLCONF {option}: {text}"));
        }
        self.next_step(step);
    }

    fn next_step(&mut self, done: Step) {
        let next = match done {
            Step::Pong if self.sent_auth => Step::Auth,
            Step::Pong | Step::Auth => Step::Port,
            Step::Port if self.sent_ip => Step::Ip,
            Step::Port | Step::Ip => Step::Capa,
            Step::Capa => Step::Version,
            Step::Version if self.sent_myid => Step::NodeIdHeader,
            Step::NodeIdHeader => Step::NodeId,
            Step::Version | Step::NodeId if self.group_hello.is_some() => Step::Group,
            Step::Version | Step::Group | Step::NodeId | Step::Psync => Step::Psync,
        };
        self.state = State::Handshake(next);
        if next == Step::Psync {
            self.send_psync();
        }
    }

    fn send_psync(&mut self) {
        let (id, byte) = match self.resume {
            Some(Resume { id, offset, .. }) => {
                let byte = crate::repl::ids::byte_number(offset);
                self.notice(format!("Trying a partial resynchronization (request {id}:{byte})."));
                (id.as_str().to_string(), byte)
            }
            None => {
                self.notice("Partial resynchronization not possible (no cached master)");
                ("?".to_string(), -1)
            }
        };
        let byte = byte.to_string();
        self.takeover = self.takeover.map(|takeover| match takeover {
            Takeover::Unsent => Takeover::FirstRequest,
            Takeover::FirstRequest => Takeover::RepeatedRequest,
            later => later,
        });
        match self.takeover {
            None | Some(Takeover::Verification) => self.send(&[b"PSYNC", id.as_bytes(), byte.as_bytes()]),
            Some(_) => self.send(&[b"PSYNC", id.as_bytes(), byte.as_bytes(), b"FAILOVER"]),
        }
    }

    /// Makes the next PSYNC ask the other server to become the master (FAILOVER).
    pub fn request_takeover(&mut self) {
        self.takeover = Some(Takeover::Unsent);
    }

    fn on_psync_reply(&mut self, now: Millis, line: &[u8]) {
        let is_busy = line.starts_with(b"-LOADING") || line.starts_with(b"-BUSY ");
        match self.takeover {
            None => {}
            // Two masters would remain if this server resumed its role after the other one has taken over.
            Some(Takeover::RepeatedRequest | Takeover::Verification) if is_busy => {}
            Some(Takeover::RepeatedRequest) if line.ends_with(b"sent to a master.") => {
                self.takeover = Some(Takeover::Verification);
                return self.send_psync();
            }
            Some(takeover) => {
                self.takeover = None;
                let may_sync_fully = takeover != Takeover::Verification;
                if !line.starts_with(b"+CONTINUE") && !(may_sync_fully && line.starts_with(b"+FULLRESYNC")) {
                    return self.reject_failover(now, line);
                }
                self.actions.push_back(Action::FailoverAccepted);
            }
        }
        if let Some(rest) = line.strip_prefix(b"+FULLRESYNC") {
            self.on_full_resync(rest);
        } else if let Some(rest) = line.strip_prefix(b"+CONTINUE") {
            self.on_continue(now, rest);
        } else if self.claim.is_some() && line == restart::COPY_BACK_LINE.trim_ascii_end() {
            self.actions.push_back(Action::SendCopy);
            self.disconnect(now, false);
            self.fail(now, Cause::MasterBehind, Retry::Delayed);
        } else if is_busy || line.starts_with(b"-NOMASTERLINK") {
            self.notice(format!(
                "Master is currently unable to PSYNC, so this replica will try again: {}",
                quote(line)
            ));
            self.abort_handshake(now, cause_of(line), Retry::Delayed);
        } else {
            if line.starts_with(b"-ERR") {
                self.notice(format!("Master does not support PSYNC or is in error state (reply: {})", quote(line)));
            } else {
                self.warning(format!("Unexpected reply to PSYNC from master: {}", quote(line)));
            }
            self.notice("Retrying with SYNC...");
            self.actions.push_back(Action::Send(b"SYNC\r\n".to_vec()));
            self.state = State::Header { id: None, offset: 0 };
        }
    }

    fn reject_failover(&mut self, now: Millis, line: &[u8]) {
        self.warning(format!("The FAILOVER target refused to take over: {}", quote(line)));
        self.disconnect(now, true);
        self.actions.push_back(Action::FailoverRejected);
    }

    /// Handles `+FULLRESYNC`. `rest` is the remainder of the line: ` <id> <offset>`.
    fn on_full_resync(&mut self, rest: &[u8]) {
        let mut words = rest.split(|b| *b == b' ').skip(1);
        let id = words.next().and_then(parse_id);
        let offset = words.next().and_then(num::parse_u64);
        let (id, offset) = match (id, offset) {
            (Some(id), Some(offset)) => {
                self.notice(format!("Full resync from master: {id}:{offset}"));
                (Some(id), offset)
            }
            _ => {
                self.warning("Master replied with wrong +FULLRESYNC syntax.");
                (None, 0)
            }
        };
        self.state = State::Header { id, offset };
    }

    /// Handles `+CONTINUE`. `rest` is the remainder of the line: empty, or ` <id>`.
    fn on_continue(&mut self, now: Millis, rest: &[u8]) {
        let word = rest.split(|b| *b == b' ').nth(1).filter(|word| !word.is_empty());
        let new = word.map(parse_id);
        let (Some(resume), false) = (self.resume, new == Some(None)) else {
            self.warning(
                "The master replied +CONTINUE with an invalid ID, or this replica had not requested a partial resync",
            );
            let text = format!("+CONTINUE{}", quote(rest));
            return self.abort_handshake(now, Cause::InvalidStream(text), Retry::Delayed);
        };
        self.notice("Successful partial resynchronization with master.");
        let new_id = new.flatten().filter(|id| *id != resume.id);
        if let Some(id) = new_id {
            self.warning(format!("Master replication ID changed to {id}"));
        }
        let Resume { id, offset, db } = resume;
        self.go_online(now, Some(new_id.unwrap_or(id)), offset, db);
        self.actions.push_back(Action::Online(StreamStart::Continued { new_id, offset, db }));
        self.notice("MASTER <-> REPLICA sync: Master accepted a Partial Resynchronization.");
    }

    fn on_header(&mut self, now: Millis, line: &[u8]) {
        let State::Header { id, offset } = self.state else { return };
        if line.is_empty() {
            return;
        }
        if line[0] == b'-' {
            self.warning(format!("MASTER aborted replication with an error: {}", quote(&line[1..])));
            return self.abort_handshake(now, cause_of(line), Retry::Delayed);
        }
        let Some(kind) = Kind::parse(line) else {
            let text = quote(line);
            self.warning(format!(
                "Bad protocol from MASTER: expected the length of a snapshot, but got '{text}'. Check the address in \
                 'replicaof'."
            ));
            return self.abort_handshake(now, Cause::NotRedis(text), Retry::Delayed);
        };
        self.state = State::Transfer { id, offset, transfer: Box::new(Transfer::new(kind)) };
        self.actions.push_back(Action::BeginTransfer(kind));
        if kind == Kind::Size(0) {
            self.begin_load_if_complete();
        }
    }

    fn abort_handshake(&mut self, now: Millis, cause: Cause, retry: Retry) {
        debug_assert!(self.phase() != Phase::Online);
        self.disconnect(now, true);
        self.fail(now, cause, retry);
    }
}

/// Returns the most likely cause of an unexpected reply.
fn cause_of(line: &[u8]) -> Cause {
    let Some(error) = line.strip_prefix(b"-") else { return Cause::NotRedis(quote(line)) };
    if let Some(why) = error.strip_prefix(b"NOMASTERLINK min-replicas-to-ack: ") {
        let is_other_group = why == Refusal::OtherGroup.text().as_bytes();
        return if is_other_group { Cause::OtherGroup } else { Cause::RefusedByGroup(quote(why)) };
    }
    if error == restart::DATA_REFUSAL.as_bytes() {
        return Cause::MasterBehind;
    }
    let code = error.split(|b| *b == b' ').next().unwrap_or(b"");
    match code {
        b"NOAUTH" => Cause::NeedsPassword,
        b"WRONGPASS" => Cause::WrongPassword(quote(error)),
        b"NOPERM" => Cause::NotPermitted(quote(error)),
        b"LOADING" => Cause::Loading,
        b"BUSY" => Cause::Busy,
        b"NOMASTERLINK" => Cause::NoMasterLink,
        _ if error.starts_with(b"ERR operation not permitted") => Cause::NeedsPassword,
        _ => Cause::Rejected(quote(error)),
    }
}

/// Parses an id of forty hexadecimal digits in either case.
fn parse_id(word: &[u8]) -> Option<RunId> {
    RunId::parse(&word.to_ascii_lowercase())
}
