//! The cutover: stops the source's writes, copies the last changes and hands the data over to the target.
//!
//! A short pause, which ends by itself, covers the last changes. The commit extends it to a day. The source is then
//! made to reject writes if it allows that, and the pause is lifted.
//!
//! Invariants: the commit counts only if it arrived before the short pause could end. A failure before the commit
//! leaves the source unchanged, and a failure after it leaves the source stopped.
//!
//! Counterpart in C Redis: `failoverCommand`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::thread;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;

use super::checks::{self, Address, Plan};
use super::{Copier, ownership, replication};
use crate::base::errors::reason;
use crate::tools::cli::cluster::output;
use crate::tools::cli::definitions::MARKER_LIBRARY;
use crate::tools::cli::deployment::{Deployment, Failure, Info, Node, Pair, text_of};
use crate::tools::cli::terminal::Interrupts;
use crate::tools::connection::{Login, ResolvedAddr};

/// The short pause lasts at most this long, plus a multiple of the time that the last `catch_up` took.
const PAUSE_BASE: Duration = Duration::from_secs(10);
const LONG_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// A `min-replicas-to-write` that no master reaches.
const UNREACHABLE_REPLICAS: &[u8] = b"1000000";
/// How long to wait for the link of the demoted source, before its state is reported.
const LINK_WAIT: Duration = Duration::from_millis(250);
/// How long the source must run no write, if it cannot be paused.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub fn run(pair: &mut Pair<'_>, copier: &mut dyn Copier, plan: &Plan) -> Result<(), Failure> {
    output::step("Cutting over.");
    match plan.pause_obstacle {
        None => with_pause(pair, copier, plan),
        Some(obstacle) => without_pause(pair, copier, plan, obstacle),
    }
}

/// Removes the markers, after which no run can replace the target's data. `state` describes the source.
fn complete(pair: &mut Pair<'_>, plan: &Plan, state: &str) {
    if let Err(failure) = ownership::remove_markers(&mut pair.target) {
        output::warn(format!("{} Run FUNCTION DELETE {MARKER_LIBRARY} on the target.", failure.text()));
    }
    output::line(state);
    if plan.baseline.was_target_replica {
        output::warn(checks::REPLICAOF_WARNING);
    }
    output::success(format!("The migration is complete. Point the clients at {}.", pair.target.masters[0].name));
}

/// Catches up until the lag no longer shrinks, and returns how long the last round took.
fn reduce_lag(pair: &mut Pair<'_>, copier: &mut dyn Copier) -> Result<Duration, Failure> {
    let mut previous = Duration::MAX;
    loop {
        let begun = Instant::now();
        copier.catch_up(pair)?;
        let round = begun.elapsed();
        if round < Duration::from_millis(20) || round > previous / 10 * 9 {
            return Ok(round);
        }
        previous = round;
    }
}

/// Opens new connections to the source's masters, followed by the replicas that a failover could promote.
fn connect_all(source: &mut Deployment<'_>) -> Result<Vec<Node>, Failure> {
    source.check_layout()?;
    let mut nodes =
        source.masters.iter().map(|master| source.connect(&master.endpoint)).collect::<Result<Vec<_>, _>>()?;
    for endpoint in &source.layout.replicas {
        match source.connect(endpoint) {
            Ok(node) => nodes.push(node),
            Err(failure) => output::warn(format!("{} Keep this replica from becoming a master.", failure.text())),
        }
    }
    Ok(nodes)
}

/// Sends a command to all `nodes` before it reads a reply.
fn broadcast(nodes: &mut [Node], args: &[&[u8]]) -> Result<(), Failure> {
    for node in nodes.iter_mut() {
        node.queue(args);
        node.flush()?;
    }
    nodes.iter_mut().try_for_each(|node| node.read().and_then(|reply| node.accept(args[0], reply)).map(drop))
}

fn pause(nodes: &mut [Node], length: Duration) -> Result<(), Failure> {
    broadcast(nodes, &[b"CLIENT", b"PAUSE", length.as_millis().to_string().as_bytes(), b"WRITE"])
}

/// Lifts the pause through new connections, because a failure may have left replies on the old ones.
fn unpause(source: &Deployment<'_>, nodes: &[Node]) {
    for node in nodes {
        if let Err(failure) = source.connect(&node.endpoint).and_then(|mut node| node.call(&[b"CLIENT", b"UNPAUSE"])) {
            output::warn(format!("{} If its writes are still paused, run CLIENT UNPAUSE there.", failure.text()));
        }
    }
}

fn is_readable(fd: BorrowedFd<'_>, wait_ms: u8) -> bool {
    poll(&mut [PollFd::new(fd, PollFlags::POLLIN)], PollTimeout::from(wait_ms)).is_ok_and(|ready| ready > 0)
}

fn with_pause(pair: &mut Pair<'_>, copier: &mut dyn Copier, plan: &Plan) -> Result<(), Failure> {
    let mut nodes = connect_all(&mut pair.source)?;
    let demotion_address = find_demotion_address(pair, plan)?;
    checks::check_not_paused(&mut pair.source)?;
    let lag = reduce_lag(pair, copier)?;
    checks::check_memory(pair, plan)?;
    let limit = PAUSE_BASE + 4 * lag;
    output::line(format!(
        "The lag is {} ms. Pausing the source's writes for at most {} s.",
        lag.as_millis(),
        limit.as_secs()
    ));
    let signals = Interrupts::watch_with(&[Signal::SIGTERM, Signal::SIGHUP])
        .map_err(|error| Failure::Fatal(format!("Cannot catch signals: {}", reason(&error))))?;
    let begun = Instant::now();
    pair.target.masters.iter_mut().for_each(|node| node.set_deadline(Some(begun + limit)));
    if let Err(failure) = commit(pair, copier, plan, &mut nodes, limit, &signals) {
        unpause(&pair.source, &nodes);
        // A signal must also prevent the next attempt.
        return check_signals(&signals).and(Err(failure));
    }
    pair.target.masters.iter_mut().for_each(|node| node.set_deadline(None));
    let login = &pair.target.server.login;
    let is_demoted = demotion_address.is_some_and(|address| demote(&mut nodes[0], &address, login).unwrap_or(false));
    let rejecting = if is_demoted { Some(String::new()) } else { reject_writes(&mut nodes) };
    let state = match rejecting {
        Some(state) => {
            unpause(&pair.source, &nodes);
            let paused_ms = begun.elapsed().as_millis();
            let state = if is_demoted { describe_replica(&mut nodes[0]) } else { state };
            format!("The writes were paused for {paused_ms} ms.\n{state}")
        }
        None => format!(
            "The source's writes stay paused for {} hours, or until it restarts. After that it accepts writes again, \
             so move all clients or shut it down before then.\n\
             To go back, run CLIENT UNPAUSE on each server of the source. It will lack the target's later writes.",
            LONG_PAUSE.as_secs() / 3600
        ),
    };
    if let Some([host, port]) = plan.rollback_address.as_ref().filter(|_| !is_demoted) {
        output::warn(format!(
            "The source does not follow the target. REPLICAOF {host} {port} on the source would change that, but deletes \
             the source's data, including what did not move. Run it only if the target has saved its data, and the source \
             reaches the target at that address."
        ));
    }
    complete(pair, plan, &state);
    Ok(())
}

/// Returns the target's address if the source can safely become its replica, which replaces the source's data. Only
/// replication has copied all of it, and only the source's own list of replicas shows where the address leads from there.
fn find_demotion_address(pair: &mut Pair<'_>, plan: &Plan) -> Result<Option<Address>, Failure> {
    let is_candidate = plan.master_address.is_some() && plan.rollback_address.is_some() && !plan.loses_persistence;
    let address = match pair.target.masters[0].session.resolved_addr() {
        ResolvedAddr::Tcp { address, .. } if is_candidate => *address,
        _ => return Ok(None),
    };
    let replicas = text_of(&pair.source.masters[0].call(&[b"INFO", b"replication"])?);
    let is_listed = replicas.contains(&format!(":ip={},port={},", address.ip(), address.port()));
    Ok(is_listed.then(|| [address.ip().to_string(), address.port().to_string()]))
}

fn check_signals(signals: &Interrupts) -> Result<(), Failure> {
    if is_readable(signals.as_fd(), 0) { Err(Failure::Fatal("Interrupted.".to_owned())) } else { Ok(()) }
}

/// Pauses the source, completes the copy, and extends the pause.
fn commit(
    pair: &mut Pair<'_>,
    copier: &mut dyn Copier,
    plan: &Plan,
    nodes: &mut [Node],
    limit: Duration,
    signals: &Interrupts,
) -> Result<(), Failure> {
    // Returns the role of each node, and how often a client has lifted a pause.
    let read_states = |nodes: &mut [Node]| {
        let state =
            |info: Info| (info.is_replica(), info.counts("cmdstat_client|unpause").next().map(|(_, calls)| calls));
        nodes.iter_mut().map(|node| node.info("everything").map(state)).collect::<Result<Vec<_>, _>>()
    };
    let (masters, before) = (pair.source.masters.len(), read_states(nodes)?);
    let begun = Instant::now();
    pause(&mut nodes[..masters], limit)?;
    copier.catch_up(pair)?;
    checks::check_memory(pair, plan)?;
    check_signals(signals)?;
    let check_time = || match begun.elapsed() < limit.mul_f64(0.9) {
        true => Ok(()),
        false => Err(Failure::Fatal("The last changes took too long to copy, so the pause may have ended.".to_owned())),
    };
    check_time()?;
    copier.finish(pair)?;
    pause(nodes, LONG_PAUSE)?;
    check_time()?;
    let is_promoted = before[masters..].iter().any(|(is_replica, _)| !is_replica);
    if is_promoted || read_states(nodes)? != before {
        return Err(Failure::Transient(
            "The source has failed over, or another client has lifted the pause.".to_owned(),
        ));
    }
    pair.source.check_layout()?;
    pair.target.check_layout()
}

/// Makes the source a replica of the target. Returns false if it may still accept writes.
fn demote(source: &mut Node, [host, port]: &Address, login: &Login) -> Result<bool, Failure> {
    if !checks::permits(source, &[b"REPLICAOF", b"NO", b"ONE"])? {
        return Ok(false);
    }
    // Without CONFIG SET the link may stay down, but the source rejects writes all the same.
    if checks::permits(source, &[b"CONFIG", b"SET", b"masterauth", b""])? {
        replication::set_master_login(source, login)?;
        source.call(&[b"CONFIG", b"SET", b"replica-read-only", b"yes"])?;
    }
    source.call(&[b"REPLICAOF", host.as_bytes(), port.as_bytes()])?;
    Ok(source.info("replication")?.number("slave_read_only") == 1)
}

fn describe_replica(source: &mut Node) -> String {
    let begun = Instant::now();
    let link = loop {
        match source.info("replication") {
            Ok(info) if info.text("master_link_status") == "up" => break "up",
            Ok(_) if begun.elapsed() < LINK_WAIT => thread::sleep(Duration::from_millis(10)),
            _ => break "not up yet",
        }
    };
    format!(
        "The source is a replica of the target and rejects writes, until it restarts. Its link is {link}.\n\
         To go back, wait until the source shows master_link_status:up, and run FAILOVER on the target, whose \
         masteruser and masterauth must be valid for the source. If the link stays down, run REPLICAOF NO ONE on the \
         source, which then lacks the target's later writes."
    )
}

/// Makes all `nodes` reject writes. Returns the description of that state, or `None` if one of them does not allow it.
fn reject_writes(nodes: &mut [Node]) -> Option<String> {
    let mut values = Vec::new();
    for node in nodes.iter_mut() {
        // With a maximum lag of 0, the number of replicas is not checked.
        let lag = checks::config(node, "min-replicas-max-lag").ok()??;
        let is_permitted = checks::permits(node, &[b"CONFIG", b"SET", b"min-replicas-to-write", b"0"]).ok()?;
        if lag == b"0" || !is_permitted {
            return None;
        }
        let reply = node.call(&[b"CONFIG", b"GET", b"min-replicas-to-write"]).ok()?;
        values.push(format!(
            "  {}: CONFIG SET min-replicas-to-write {}",
            node.endpoint,
            text_of(reply.elements().get(1)?)
        ));
    }
    broadcast(nodes, &[b"CONFIG", b"SET", b"min-replicas-to-write", UNREACHABLE_REPLICAS]).ok()?;
    Some(format!(
        "The source rejects writes with NOREPLICAS, until it restarts.\n\
         To go back, run these commands. The source will lack the target's later writes.\n{}",
        values.join("\n")
    ))
}

/// Like `with_pause`, but the user stops the writers.
fn without_pause(pair: &mut Pair<'_>, copier: &mut dyn Copier, plan: &Plan, obstacle: &str) -> Result<(), Failure> {
    let digests = |source: &mut Deployment<'_>| -> Result<Vec<String>, Failure> {
        Ok(source.infos("everything")?.iter().map(ownership::write_digest).collect())
    };
    output::warn(format!("This program cannot stop the source's writes, because {obstacle}."));
    let quiet = loop {
        output::partial_line("Stop all writers of the source, then type 'yes': ");
        while !is_readable(io::stdin().as_fd(), 200) {
            copier.keep_up(pair)?;
            // Keep the connections from becoming idle.
            pair.source.infos("server")?;
            pair.target.infos("server")?;
        }
        if !output::confirm("").map_err(|error| Failure::Fatal(error.text))? {
            return Err(Failure::Fatal("The writers were not confirmed to be stopped.".to_owned()));
        }
        let before = digests(&mut pair.source)?;
        thread::sleep(QUIET_TIME);
        copier.catch_up(pair)?;
        if digests(&mut pair.source)? == before {
            break before;
        }
        output::warn("The source is still running write commands.");
    };
    checks::check_memory(pair, plan)?;
    pair.target.check_layout()?;
    let mut nodes = connect_all(&mut pair.source)?;
    copier.finish(pair)?;
    let still_writable = "The source still accepts writes, which the target will not receive. Keep its writers \
        stopped.\nTo go back, point the clients at the source. It will lack the target's later writes.";
    let state = reject_writes(&mut nodes).unwrap_or_else(|| still_writable.to_owned());
    match digests(&mut pair.source) {
        Ok(now) if now == quiet => complete(pair, plan, &state),
        outcome => {
            let reason =
                outcome.as_ref().map_or_else(Failure::text, |_| "The source has run a write after the last copy.");
            return Err(Failure::Fatal(format!("{reason}\n{state}")));
        }
    }
    Ok(())
}
