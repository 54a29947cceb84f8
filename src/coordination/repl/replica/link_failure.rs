//! [`LinkFailure`]: why the link to the master is down, with advice for the operator.
//!
//! Records the cause of each failed attempt and produces INFO's `master_link_error`. A new cause is logged immediately;
//! a repeated one only at attempts 10, 100, 1000 and so on.
//!
//! Invariants: every message is a single line, whatever the other side sent, and never contains a password.
//!
//! Counterpart in C Redis: none. Redis logs `Connection refused` every second, and INFO reports only `down`.

use redstart_base::millis::Millis;

use super::{Address, LogLine};

/// Why the last attempt to connect to the master and sync with it failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Refused,
    /// The connection attempt could not start: unknown hostname or no route.
    Unreachable(String),
    /// Nothing was received for `repl-timeout` seconds.
    Timeout {
        phase: Phase,
        secs: i64,
    },
    /// The connection was closed or failed.
    ConnectionLost {
        phase: Phase,
        how: String,
    },
    /// The master of a cluster node cannot be reached. The cluster supplies its address, so no directive is at fault.
    NodeDown(String),
    Tls(String),
    NeedsPassword,
    WrongPassword(String),
    /// There is no `masterauth`, and the master rejected this node's `requirepass`.
    FallbackPasswordRejected,
    /// The server at the master's address is not the cluster node that this replica follows.
    WrongNode {
        expected: String,
        found: String,
    },
    NotPermitted(String),
    NotRedis(String),
    Loading,
    Busy,
    NoMasterLink,
    /// The master has restarted with older data than one of its replicas.
    MasterBehind,
    Rejected(String),
    BadSnapshot(String),
    InvalidStream(String),
    /// This server could not store the received RDB.
    Storage(String),
    /// The master has `min-replicas-to-ack` set and may lack acknowledged writes.
    RefusedByGroup(String),
    /// The master is outside this replica's acknowledgement group.
    OtherGroup,
    OtherGroupInCluster,
    GroupFile(String),
}

/// The phase that an attempt to sync with the master had reached when it failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Connecting,
    Handshake,
    Transfer,
    Online,
}

impl Cause {
    fn text(&self, at: &Address) -> String {
        match self {
            Cause::Refused => refused_text(at),
            Cause::Unreachable(how) => format!("{at} cannot be reached: {how}; check the host in replicaof"),
            Cause::NodeDown(how) => format!("{at} {how}; the node or the network is down"),
            Cause::Timeout { phase: Phase::Connecting, secs } => {
                format!("{at} did not accept a connection within {secs} s: the host is down or a firewall blocks it")
            }
            Cause::Timeout { phase: Phase::Handshake, secs } => {
                format!(
                    "{at} accepts connections but has not answered for {secs} s: it is hung or is not a Redis server"
                )
            }
            Cause::Timeout { phase: Phase::Transfer, secs } => {
                format!("no RDB data received from {at} for {secs} s; if the master is slow, increase repl-timeout")
            }
            Cause::Timeout { phase: Phase::Online, secs } => {
                format!("no data or PING received from {at} for {secs} s: the network or the master is stalled")
            }
            Cause::ConnectionLost { phase: Phase::Connecting, how } => format!("the connection to {at} failed: {how}"),
            Cause::ConnectionLost { phase: Phase::Handshake, how } => format!(
                "{at} closed the connection during the handshake ({how}): it is restarting, has reached \
                 maxclients, expects TLS, or is not a Redis server"
            ),
            Cause::ConnectionLost { phase: Phase::Transfer, how } => {
                format!("the connection to {at} was lost during the RDB transfer ({how}); check the master's log")
            }
            Cause::ConnectionLost { phase: Phase::Online, how } => {
                format!(
                    "the connection to {at} was lost ({how}): the master stopped or closed it, or the network failed"
                )
            }
            Cause::Tls(why) => format!("{at} cannot be reached over TLS: {why}"),
            Cause::NeedsPassword => {
                format!("{at} asks for a password: set masterauth (and masteruser) on this replica")
            }
            Cause::WrongPassword(reply) => {
                format!("{at} does not accept masterauth (and masteruser) as set on this replica: {reply}")
            }
            Cause::FallbackPasswordRejected => format!(
                "{at} asks for a password and rejects this node's requirepass: set masterauth (and \
                 masteruser) on this replica"
            ),
            Cause::WrongNode { expected, found } => format!(
                "{at} is not the master {expected} but {found}, so this replica keeps its data and does not sync; \
                 restore the master, promote a replica, or choose another master with CLUSTER REPLICATE"
            ),
            Cause::NotPermitted(reply) => {
                format!("the replication user on {at} needs the ACL permissions +ping +replconf +psync +sync: {reply}")
            }
            Cause::NotRedis(reply) => format!("the reply from {at} is not that of a Redis master: {reply}"),
            Cause::Busy => format!("{at} is busy with a script; the link will come up when the script ends"),
            Cause::Loading => format!("{at} is loading its dataset; the link will come up when loading finishes"),
            Cause::NoMasterLink => {
                format!("{at} is itself a replica and not in sync with its own master, or is failing over")
            }
            Cause::MasterBehind => format!("{at} has restarted with older data than a replica, and refuses to sync"),
            Cause::Rejected(reply) => format!("{at} rejected the replication request: {reply}"),
            Cause::BadSnapshot(what) => format!("the RDB sent by {at} cannot be loaded: {what}"),
            Cause::InvalidStream(what) => format!("the replication stream from {at} is invalid: {what}"),
            Cause::Storage(what) => format!("the RDB from {at} cannot be stored locally: {what}"),
            Cause::RefusedByGroup(why) => {
                format!("this replica keeps its data, because {at} refuses to sync (min-replicas-to-ack): {why}")
            }
            Cause::OtherGroup => other_group_text(at, &format!("REPLICAOF {} {}", at.host, at.port)),
            Cause::OtherGroupInCluster => other_group_text(at, "CONFIG SET min-replicas-to-ack 0 and set it back"),
            Cause::GroupFile(what) => format!("this replica cannot join the group of {at}: {what}"),
        }
    }

    /// Returns the cause as a cluster node reports it, without advice about `replicaof`.
    pub fn in_cluster(self) -> Cause {
        match self {
            Cause::Refused => Cause::NodeDown("refuses connections".to_owned()),
            Cause::Unreachable(how) => Cause::NodeDown(format!("cannot be reached: {how}")),
            Cause::OtherGroup => Cause::OtherGroupInCluster,
            other => other,
        }
    }

    /// Returns true if the master's data was invalid or could not be stored, so an immediate retry would probably fail
    /// in the same way.
    pub fn is_data_error(&self) -> bool {
        matches!(self, Cause::BadSnapshot(_) | Cause::InvalidStream(_) | Cause::Storage(_) | Cause::GroupFile(_))
    }
}

fn other_group_text(at: &Address, command: &str) -> String {
    format!(
        "this replica keeps its data, because {at} is outside its group (min-replicas-to-ack); to replace the data with \
         that server's, run {command} on this replica"
    )
}

fn refused_text(at: &Address) -> String {
    let advice = if is_typo_of_default_port(at.port) {
        format!("; did you mean {DEFAULT_PORT}? Check the port in replicaof")
    } else {
        ", or a firewall rejects the connection; check the host and port in replicaof, and the master's bind setting"
            .to_owned()
    };
    format!("{at} refuses connections: nothing listens on port {} at that host{advice}", at.port)
}

/// Formats a reply as a single line of limited length.
pub fn quote(reply: &[u8]) -> String {
    const MAX_LEN: usize = 200;
    let shown = reply.get(..MAX_LEN).unwrap_or(reply);
    let more = if shown.len() < reply.len() { "..." } else { "" };
    format!("{}{more}", String::from_utf8_lossy(shown)).chars().map(|c| if c.is_control() { '?' } else { c }).collect()
}

/// A series of consecutive failed attempts to reach one master.
#[derive(Clone, Debug)]
pub(crate) struct LinkFailure {
    cause: Cause,
    at: Address,
    since: Millis,
    attempts: u64,
}

/// The default Redis port, which is suggested when the configured port looks like a typo.
const DEFAULT_PORT: u16 = 6379;

/// Returns true if `port` is the default port with its digits reordered, or with one digit missing or added: 6739, 637,
/// 16379.
fn is_typo_of_default_port(port: u16) -> bool {
    let (default, typed) = (DEFAULT_PORT.to_string(), port.to_string());
    let sorted = |digits: &str| {
        let mut digits = digits.as_bytes().to_vec();
        digits.sort_unstable();
        digits
    };
    let without_one = |long: &str, short: &str| {
        (0..long.len()).any(|at| long.len() == short.len() + 1 && [&long[..at], &long[at + 1..]].concat() == short)
    };
    let swapped = typed != default && sorted(&typed) == sorted(&default);
    swapped || without_one(&default, &typed) || without_one(&typed, &default)
}

impl LinkFailure {
    /// Records a failed attempt to sync with the master. Returns a log line if the cause is new or the number of
    /// attempts is a power of ten.
    pub fn record(failure: &mut Option<LinkFailure>, now: Millis, cause: Cause, at: &Address) -> Option<LogLine> {
        let cause = cause.sanitized();
        let (since, attempts, known) = match failure.as_ref().filter(|t| t.at == *at) {
            Some(t) => (t.since, t.attempts + 1, std::mem::discriminant(&t.cause) == std::mem::discriminant(&cause)),
            None => (now, 1, false),
        };
        let text = cause.text(at);
        *failure = Some(LinkFailure { cause, at: at.clone(), since, attempts });
        let is_power_of_ten = attempts >= 10 && (0..19).any(|power| 10u64.pow(power) == attempts);
        (!known || is_power_of_ten)
            .then(|| LogLine::warning(format!("No link to the master: {text} (attempt {attempts}).")))
    }

    /// Returns the value of `master_link_error`.
    pub fn text(&self, now: Millis) -> String {
        let secs = now.since(self.since) / 1000;
        let times = if self.attempts == 1 { "attempt" } else { "attempts" };
        format!("{}; for {secs} s, {} {times}", self.cause.text(&self.at), self.attempts)
    }

    #[cfg(test)]
    pub fn since(&self) -> Millis {
        self.since
    }
}

impl Cause {
    /// Makes the error text in this cause safe for the log and INFO. The text comes from the remote server or the OS
    /// and may contain anything.
    fn sanitized(mut self) -> Cause {
        match &mut self {
            Cause::Unreachable(text)
            | Cause::NodeDown(text)
            | Cause::Tls(text)
            | Cause::WrongPassword(text)
            | Cause::NotPermitted(text)
            | Cause::NotRedis(text)
            | Cause::Rejected(text)
            | Cause::BadSnapshot(text)
            | Cause::InvalidStream(text)
            | Cause::Storage(text)
            | Cause::RefusedByGroup(text)
            | Cause::GroupFile(text)
            | Cause::WrongNode { found: text, .. }
            | Cause::ConnectionLost { how: text, .. } => *text = quote(text.as_bytes()),
            Cause::Refused
            | Cause::Timeout { .. }
            | Cause::NeedsPassword
            | Cause::FallbackPasswordRejected
            | Cause::Loading
            | Cause::Busy
            | Cause::MasterBehind
            | Cause::OtherGroup
            | Cause::OtherGroupInCluster
            | Cause::NoMasterLink => {}
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_error_includes_address_cause_and_duration() {
        let at = Address::new("10.5.6.195", 6739);
        let mut failure = None;
        let first = LinkFailure::record(&mut failure, Millis(1_000), Cause::Refused, &at).unwrap();
        assert!(
            first.text.contains("10.5.6.195:6739 refuses connections: nothing listens on port 6739"),
            "{}",
            first.text
        );
        let mut logged = 0;
        for second in 2..=100 {
            logged +=
                u32::from(LinkFailure::record(&mut failure, Millis(second * 1_000), Cause::Refused, &at).is_some());
        }
        assert_eq!(logged, 2, "at the tenth and the hundredth attempt");
        let text = failure.as_ref().unwrap().text(Millis(101_000));
        assert!(text.ends_with("; for 100 s, 100 attempts"), "{text}");

        let other = LinkFailure::record(&mut failure, Millis(102_000), Cause::NeedsPassword, &at).unwrap();
        assert!(other.text.contains("set masterauth"));
        assert_eq!(failure.as_ref().unwrap().since(), Millis(1_000), "it is the same outage");

        LinkFailure::record(&mut failure, Millis(103_000), Cause::Refused, &Address::new("10.5.6.195", 6379));
        assert_eq!(failure.unwrap().since(), Millis(103_000), "a different master starts a new outage");
    }

    #[test]
    fn link_error_suggests_default_port_for_typos() {
        for port in [6739, 3679, 637, 679, 63779, 16379, 26379] {
            let text = Cause::Refused.text(&Address::new("10.5.6.195", port));
            assert!(
                text.contains(&format!("nothing listens on port {port} at that host; did you mean 6379?")),
                "{text}"
            );
        }
        for port in [6379, 6378, 6380, 7000, 7379, 1, 63] {
            assert!(!Cause::Refused.text(&Address::new("10.5.6.195", port)).contains("did you mean"), "{port}");
        }
    }

    #[test]
    fn link_error_keeps_remote_text_on_one_line() {
        let mut failure = None;
        let reply = format!("HTTP/1.1 400\r\nServer: x\r\n{}", "y".repeat(1_000));
        LinkFailure::record(&mut failure, Millis(0), Cause::NotRedis(reply), &Address::new("::1", 80));
        let text = failure.unwrap().text(Millis(0));
        assert!(text.contains("[::1]:80") && text.contains("HTTP/1.1 400??Server") && text.len() < 400, "{text}");
        assert!(!text.contains(['\r', '\n']));
    }
}
