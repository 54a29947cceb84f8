//! The arguments and the reply of FAILOVER LEASE, which sentinels send to data servers.
//!
//! This module only encodes and decodes. `lease` and `renewal` implement the protocol.
//!
//! Invariants: the encoding does not change, because servers and sentinels of the previous release may be in the group.
//! Only a server that reports `lease_protocol` in INFO is sent the argument `auto`.
//!
//! Counterpart in C Redis: none.

use redstart_base::num;

/// The word that is sent in place of the timestamp argument to mark a [`LeaseCommand::Promote`].
const NEXT: &str = "next";
/// The optional last argument of a renewal from a sentinel with `lease auto`.
const AUTO: &str = "auto";
const ON: &str = "on";
const RESTARTED: &str = "back";
/// A marker in the list of sentinel ids in the FAILOVER LEASE reply, meaning that the master holds the write lease.
const HELD: &str = "held";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseCommand {
    Renew(Renewal),
    /// The server is about to be promoted, and needs a write lease from the sentinels before its first write.
    Promote(Renewal),
    /// The sentinel with this id stops monitoring the server.
    Leave(String),
    /// FAILOVER LEASE OFF: the master accepts writes without a lease until a majority of the sentinels grants one
    /// again.
    Off,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Renewal {
    pub(crate) sentinel: String,
    /// The duration of the granted write lease in milliseconds; 0 if leases are disabled on the sending sentinel.
    pub(crate) ms: i64,
    /// The server's own timestamp, echoed from its last reply. The granted write lease starts at this time. With 0, the
    /// command grants no lease.
    pub(crate) stamp: i64,
    /// The number of sentinels that the sender knows, alive or not. `lease auto` omits those that have long been down.
    pub(crate) sentinels: usize,
    /// The ids of running sentinels that do not support write leases.
    pub(crate) non_granting: Vec<String>,
    /// The replicas that could be promoted in a failover, as `host:port`.
    pub(crate) replicas: Vec<String>,
    /// True if the sentinel has `lease auto`. The master then does not depend on sentinels that seem to be gone.
    pub(crate) is_auto: bool,
}

impl LeaseCommand {
    /// Parses the arguments after FAILOVER LEASE.
    pub fn parse(args: &[&[u8]]) -> Option<LeaseCommand> {
        let string = |arg: &[u8]| String::from_utf8(arg.to_vec()).ok();
        let list = |arg: &[u8]| Some(string(arg)?.split(',').filter(|part| *part != "-").map(str::to_string).collect());
        let number = |arg: &[u8]| num::parse_i64(arg).filter(|number| *number >= 0);
        match args {
            [off] if off.eq_ignore_ascii_case(b"off") => Some(LeaseCommand::Off),
            [sentinel] => string(sentinel).map(LeaseCommand::Leave),
            [sentinel, ms, stamp, sentinels, non_granting, replicas, mode @ ..] => {
                let is_auto = match mode {
                    [] => false,
                    [mode] if *mode == AUTO.as_bytes() => true,
                    _ => return None,
                };
                let is_promotion = *stamp == NEXT.as_bytes();
                let renewal = Renewal {
                    sentinel: string(sentinel)?,
                    ms: number(ms)?,
                    stamp: if is_promotion { 0 } else { number(stamp)? },
                    sentinels: number(sentinels)? as usize,
                    non_granting: list(non_granting)?,
                    replicas: list(replicas)?,
                    is_auto,
                };
                Some(if is_promotion { LeaseCommand::Promote(renewal) } else { LeaseCommand::Renew(renewal) })
            }
            _ => None,
        }
    }

    /// Returns the whole request, starting with FAILOVER LEASE.
    pub(crate) fn to_request(&self) -> Vec<Vec<u8>> {
        let list = |all: &[String]| if all.is_empty() { "-".to_string() } else { all.join(",") };
        let encode = |it: &Renewal, stamp: String| {
            let (ms, sentinels) = (it.ms.to_string(), it.sentinels.to_string());
            let args = [it.sentinel.clone(), ms, stamp, sentinels, list(&it.non_granting), list(&it.replicas)];
            args.into_iter().chain(it.is_auto.then(|| AUTO.to_string())).collect()
        };
        let args = match self {
            LeaseCommand::Renew(renewal) => encode(renewal, renewal.stamp.to_string()),
            LeaseCommand::Promote(renewal) => encode(renewal, NEXT.to_string()),
            LeaseCommand::Leave(sentinel) => vec![sentinel.clone()],
            LeaseCommand::Off => vec!["OFF".to_string()],
        };
        [b"FAILOVER".to_vec(), b"LEASE".to_vec()].into_iter().chain(args.into_iter().map(String::into_bytes)).collect()
    }
}

/// Why a master accepts writes without a lease from the sentinels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OffReason {
    NotOffered,
    /// There is only one sentinel, which cannot distinguish whether it or the master is cut off from the network.
    SingleSentinel,
    NoMajority,
    /// The sentinel with this id does not send FAILOVER LEASE, so it grants no write leases.
    Unsupported(String),
    /// The sentinel with this id offers no lease, for example because of `lease no` or durable writes.
    Disabled(String),
    /// An administrator ran FAILOVER LEASE OFF.
    Command,
    TimedOut,
    /// Most sentinels have long been absent, and no failover has happened.
    Abandoned,
}

/// The text of [`OffReason::NotOffered`]. A sentinel that finds it in a master's INFO knows that the master uses no
/// write lease.
pub(super) const NOT_OFFERED: &str = "no sentinel has offered one";

impl std::fmt::Display for OffReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            OffReason::NotOffered => f.write_str(NOT_OFFERED),
            OffReason::SingleSentinel => write!(f, "there is a single sentinel"),
            OffReason::NoMajority => write!(f, "no majority of the sentinels has granted one yet"),
            OffReason::Unsupported(id) => write!(f, "sentinel {id} does not grant leases"),
            OffReason::Disabled(id) => write!(f, "sentinel {id} offers no lease"),
            OffReason::Command => write!(f, "an administrator ran FAILOVER LEASE OFF"),
            OffReason::TimedOut => write!(f, "no majority of the sentinels has granted one within a minute"),
            OffReason::Abandoned => write!(f, "most sentinels are gone, and all replicas still follow this master"),
        }
    }
}

/// The reply to FAILOVER LEASE, except for the timestamp that precedes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The text of the [`OffReason`], if the master accepts writes without a lease.
    pub(crate) off: Option<String>,
    /// True if the server restarted as a master and has not held a write lease since. This shows that no sentinel has
    /// promoted it.
    pub(crate) is_restarted: bool,
    pub(crate) is_held: bool,
    /// The ids of the sentinels that have sent FAILOVER LEASE, each with whether the write lease that it granted is
    /// still valid.
    pub(crate) grantors: Vec<(String, bool)>,
}

impl Status {
    /// Returns the two strings that follow the timestamp in the FAILOVER LEASE reply.
    pub fn encode(&self) -> (String, String) {
        let state = self.off.as_deref().unwrap_or(if self.is_restarted { RESTARTED } else { ON });
        let grantors = self.grantors.iter().map(|(id, is_valid)| format!("{id}{}", if *is_valid { "+" } else { "" }));
        (state.to_string(), grantors.chain(self.is_held.then(|| HELD.to_string())).collect::<Vec<_>>().join(","))
    }

    pub(super) fn decode(state: &[u8], list: &[u8]) -> Status {
        let (state, list) = (String::from_utf8_lossy(state), String::from_utf8_lossy(list));
        let entries = list.split(',').filter(|entry| ![HELD, ""].contains(entry));
        Status {
            off: (state != ON && state != RESTARTED).then(|| state.to_string()),
            is_restarted: state == RESTARTED,
            is_held: list.split(',').any(|entry| entry == HELD),
            grantors: entries.map(|entry| (entry.trim_end_matches('+').to_string(), entry.ends_with('+'))).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::samples;

    fn parse(line: &str) -> Option<LeaseCommand> {
        LeaseCommand::parse(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn lease_commands_of_the_first_release_round_trip() {
        for line in ["s1 900 5 3 - 10.0.0.2:6379", "s1 0 0 2 a,b -", "s1 900 next 3 - a:1,b:2", "s1", "OFF"] {
            assert_eq!(parse(line).unwrap().to_request().join(&b' '), format!("FAILOVER LEASE {line}").into_bytes());
        }
        for malformed in ["s1 1", "s1 x 1 3 - -", "s1 1 -1 3 - -"] {
            assert_eq!(parse(malformed), None);
        }
    }

    #[test]
    fn lease_command_accepts_only_auto_as_its_mode() {
        let command = parse("s1 900 5 3 - - auto").unwrap();
        assert_matches!(&command, LeaseCommand::Renew(renewal) if renewal.is_auto);
        assert_eq!(command.to_request().join(&b' '), b"FAILOVER LEASE s1 900 5 3 - - auto");
        assert_eq!((parse("s1 900 5 3 - - yes"), parse("s1 900 5 3 - - auto auto")), (None, None));
    }

    #[test]
    fn lease_replies_round_trip() {
        for (state, list) in [("on", "a+,b,held"), ("back", "a"), (NOT_OFFERED, "")] {
            let status = Status::decode(state.as_bytes(), list.as_bytes());
            assert_eq!(status.encode(), (state.to_string(), list.to_string()));
            assert_eq!((status.off.is_some(), status.is_held), (state == NOT_OFFERED, state == "on"));
        }
    }

    #[test]
    fn lease_messages_match_format_samples() {
        samples::check("lease.LeaseCommand", |bytes| {
            let command = parse(str::from_utf8(bytes).ok()?.strip_prefix("FAILOVER LEASE ")?)?;
            Some((format!("{command:?}"), command.to_request().join(&b' ')))
        });
        // A line feed separates the two strings of the reply.
        samples::check("lease.Status", |bytes| {
            let (state, list) = str::from_utf8(bytes).ok()?.split_once('\n')?;
            let status = Status::decode(state.as_bytes(), list.as_bytes());
            let (state, list) = status.encode();
            Some((format!("{status:?}"), format!("{state}\n{list}").into_bytes()))
        });
    }
}
