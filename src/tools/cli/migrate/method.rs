//! Chooses the way to copy the data.
//!
//! Invariants: no probe starts a sync or changes a server.
//!
//! Counterpart in C Redis: none.

use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};

use nix::sys::socket::{SockaddrStorage, getsockname};

use super::checks::{Address, MEMORY_MARGIN, Plan, clock_shift};
use crate::cli::cluster::output;
use crate::cli::deployment::{Failure, Info, Node, Pair, Version, is_unknown, text_of};
use crate::cli::options::Options;
use crate::connection::{Endpoint, ResolvedAddr};

/// The ways to copy, in the order of preference.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// The target is a replica of the source.
    Replication,
    /// This program reads the replication stream of each master, and routes it to the target.
    Stream,
    /// This program dumps each key, and again after each change.
    Scan,
}

impl Method {
    /// Returns the method to try after this one has proved unsuitable for a source of this release.
    pub fn fallback(self, version: Version) -> Option<Method> {
        match self {
            Method::Replication => Some(Method::Stream),
            Method::Stream => (version >= (7, 0)).then_some(Method::Scan),
            Method::Scan => None,
        }
    }
}

/// Returns the first possible method from `plan.method` on. `may_link` says whether one side may replicate the other.
pub fn choose(
    options: &Options,
    pair: &mut Pair<'_>,
    plan: &Plan,
    sources: &[Info],
    may_link: bool,
) -> Result<Method, Failure> {
    let mut obstacle = match plan.method {
        Method::Scan if options.source.no_psync => Some("of --no-psync"),
        Method::Scan => Some("it has failed"),
        _ => find_sync_obstacle(options, pair, plan, sources)?,
    };
    if obstacle.is_none() && may_link && plan.method == Method::Replication {
        match find_replication_obstacle(pair)? {
            Some(obstacle) => output::line(format!("The target does not become a replica, because {obstacle}.")),
            None => return Ok(Method::Replication),
        }
    }
    for node in &mut pair.target.masters {
        // Any other error, such as that of a replica, comes after the check of the permissions.
        let reply = node.try_call(&[b"REPLAY", b"x"])?;
        if obstacle.is_none() && (is_unknown(&reply) || reply.error().is_some_and(|text| text.starts_with(b"NOPERM"))) {
            obstacle = Some("the target lacks or refuses REPLAY");
        }
    }
    let Some(obstacle) = obstacle else { return Ok(Method::Stream) };
    let text = format!("The replication stream is not used, because {obstacle}.");
    if plan.is_old() {
        return Err(Failure::Fatal(format!("{text} A source before Redis 7.0 cannot be copied without it.")));
    }
    output::line(text);
    Ok(Method::Scan)
}

/// An invalid number is rejected after the permissions have been checked, and before the command has any effect.
const NOT_AN_INTEGER: &[u8] = b"ERR value is not an integer";

fn fails_with(node: &mut Node, args: &[&[u8]], error: &[u8]) -> Result<bool, Failure> {
    Ok(node.try_call(args)?.error().is_some_and(|text| text.starts_with(error)))
}

/// Returns why the source's replication stream cannot be used, if it cannot.
fn find_sync_obstacle(
    options: &Options,
    pair: &mut Pair<'_>,
    plan: &Plan,
    sources: &[Info],
) -> Result<Option<&'static str>, Failure> {
    for (at, info) in sources.iter().enumerate() {
        let node = &mut pair.source.masters[at];
        // An old release answers an invalid offset with a full sync.
        let allows_psync = match plan.is_old() {
            true => fails_with(node, &[b"PSYNC"], b"ERR wrong number")?,
            false => fails_with(node, &[b"PSYNC", b"?", b"x"], NOT_AN_INTEGER)?,
        };
        if !allows_psync {
            return Ok(Some("the source refuses PSYNC"));
        }
        let has_failed_to_save = info.text("rdb_last_bgsave_status") == "err";
        if has_failed_to_save && node.config("repl-diskless-sync")?.as_deref() != Some("yes") {
            output::warn(format!(
                "The last snapshot of {} has failed, so it may reject writes. Repair its disk and run BGSAVE there, or \
                 set its stop-writes-on-bgsave-error to no and its repl-diskless-sync to yes.",
                node.name
            ));
            return Ok(Some("the source cannot write a snapshot"));
        }
        if plan.target_clocks.iter().any(|target| clock_shift(plan.source_clocks[at], *target) != 0) {
            return Ok(Some("the clocks differ, which would change the TTLs"));
        }
        let backlog = if info.number("repl_backlog_active") == 0 { info.number("repl_backlog_size") } else { 0 };
        if info.free_memory() < MEMORY_MARGIN + backlog && !options.source.allow_eviction {
            return Ok(Some("the source has no memory for a replication backlog"));
        }
    }
    Ok(None)
}

fn find_replication_obstacle(pair: &mut Pair<'_>) -> Result<Option<&'static str>, Failure> {
    let (source, target) = (&mut pair.source.masters[0], &mut pair.target.masters[0]);
    let password = String::from_utf8_lossy(pair.source.server.login.password.as_deref().unwrap_or_default());
    let tls = if pair.source.server.tls.enabled { "yes" } else { "no" };
    Ok(Some(
        if !target.permits(&[b"REPLICAOF", b"NO", b"ONE"])?
            || !target.permits(&[b"CONFIG", b"SET", b"masterauth", b""])?
        {
            "it does not allow REPLICAOF and CONFIG SET"
        } else if !target.config("masterauth")?.is_some_and(|own| own.is_empty() || own == password) {
            "it has a masterauth of its own"
        } else if target.config("tls-replication")?.as_deref() != Some(tls) {
            "its tls-replication must be yes if the source's URI has TLS, and no otherwise"
        } else if target.info("replication")?.number("min_replicas_to_ack") > 0 {
            "with min-replicas-to-ack, its replicas would get the data only after the cutover"
        } else if address_for_peer(source, target)?.is_none() {
            "the source's address is local"
        } else {
            return Ok(None);
        },
    ))
}

/// Returns true if the server sees this connection with the port from which this program opened it. Behind a tunnel or
/// a port forwarding it does not.
fn is_direct(node: &mut Node) -> Result<bool, Failure> {
    let local = getsockname::<SockaddrStorage>(node.session.as_fd().as_raw_fd()).ok();
    let local = local.and_then(|local| local.to_string().parse::<SocketAddr>().ok());
    let client = text_of(&node.try_call(&[b"CLIENT", b"INFO"])?);
    Ok(local.is_some_and(|local| client.contains(&format!(" addr={local} "))))
}

/// Returns the address under which `peer` can reach `node`. A loopback address may mean another server to `peer`, whose
/// data would then replace that of `peer`.
pub fn address_for_peer(node: &mut Node, peer: &mut Node) -> Result<Option<Address>, Failure> {
    let is_local = |node: &Node| node.session.resolved_addr().is_local();
    let is_unix = matches!(peer.session.resolved_addr(), ResolvedAddr::Unix(_));
    if is_local(node) && !(is_local(peer) && is_direct(node)? && (is_unix || is_direct(peer)?)) {
        return Ok(None);
    }
    Ok(match &node.endpoint {
        Endpoint::Tcp { host, port } => Some([host.clone(), port.to_string()]),
        Endpoint::Unix(_) => None,
    })
}
