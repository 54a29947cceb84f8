//! `backup --cluster-consistent`, which takes the snapshots of all masters at one instant.
//!
//! Pauses the writes of all masters, makes each one fork for a full sync, lifts the pause, and receives the snapshots.
//!
//! Invariants: the pause ends by itself if this program is killed. No file is written unless every master has forked
//! while all of them were paused.
//!
//! Counterpart in C Redis: none.

use std::io::{BufRead, Read};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use super::backup::{open_snapshot_link, snapshot_path};
use super::nodes::Node;
use super::output;
use crate::cli::client::Client;
use crate::cli::deployment::pause::{check_not_paused, pause, read_states};
use crate::cli::deployment::{Deployment, Failure, Info, TIMEOUT};
use crate::cli::options::Options;
use crate::cli::{CliError, snapshot};
use crate::printable;

const DEFAULT_MAX_PAUSE: Duration = Duration::from_secs(1);
/// The longest wait for running saves and AOF rewrites. A master cannot fork again before they end.
const CHILD_WAIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub fn fetch_snapshots(options: &Options, masters: &[&Node], dir: &Path) -> Result<(), CliError> {
    let links = request_snapshots(options, masters)?;
    // A master closes a link that is not read for `repl-timeout`, so all links are read at the same time.
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (mut link, node) in links.into_iter().zip(masters) {
            let path = snapshot_path(dir, node);
            let advice = format!("The snapshot of {} is missing. See the log of that node.", node.addr);
            threads.push(scope.spawn(move || {
                snapshot::receive(&mut link, &path, None)
                    .map_err(|error| CliError::new(format!("{}\n{advice}", error.text)))
            }));
        }
        threads.into_iter().try_for_each(|thread| thread.join().expect("receiving a snapshot does not panic"))
    })
}

/// Returns a link to each master, on which its snapshot will arrive.
fn request_snapshots(options: &Options, masters: &[&Node]) -> Result<Vec<Client>, CliError> {
    let mut cluster = Deployment::open_alone("source", &masters[0].client.server)?;
    if !masters.iter().all(|node| cluster.has_master(&node.myself.id, &node.myself.slots)) {
        return Err(CliError::new("Error: The masters of the cluster have changed."));
    }
    for node in &mut cluster.masters {
        if !node.permits(&[b"CLIENT", b"UNPAUSE"])? {
            return Err(CliError::new(format!("Error: MULTI and CLIENT UNPAUSE must be allowed on {}.", node.name)));
        }
    }
    wait_for_children(&mut cluster)?;
    check_not_paused(&mut cluster)?;
    let mut links = masters.iter().map(|node| open_snapshot_link(node)).collect::<Result<Vec<_>, _>>()?;
    for link in &mut links {
        link.with_session(|session| session.set_timeout(TIMEOUT))?;
        // The link does not announce `capa eof`, so the master forks without `repl-diskless-sync-delay`.
        link.call(&[b"REPLCONF", b"rdb-only", b"1"])?;
    }
    let (limit, begun) = (options.source.max_pause.unwrap_or(DEFAULT_MAX_PAUSE), Instant::now());
    let outcome = fork_during_pause(&mut cluster, &mut links, limit);
    let has_lapsed = begun.elapsed() >= limit;
    lift_pause(&mut cluster);
    if outcome.is_err() && has_lapsed {
        return Err(CliError::new(format!(
            "Error: The pause of {} ms ended before all masters had forked. --max-pause raises that limit.",
            limit.as_millis()
        )));
    }
    outcome?;
    output::step(format!(">>> The writes were paused for {} ms.", begun.elapsed().as_millis()));
    Ok(links)
}

/// Returns the name of a master that is saving or rewriting its AOF.
fn master_with_child(cluster: &mut Deployment<'_>) -> Result<Option<String>, Failure> {
    let has_child = |info: &Info| info.number("rdb_bgsave_in_progress") + info.number("aof_rewrite_in_progress") > 0;
    Ok(cluster.infos("persistence")?.iter().position(has_child).map(|at| cluster.masters[at].name.clone()))
}

fn wait_for_children(cluster: &mut Deployment<'_>) -> Result<(), Failure> {
    let deadline = Instant::now() + CHILD_WAIT;
    if let Some(name) = master_with_child(cluster)? {
        output::step(format!(">>> Waiting for a save or AOF rewrite on {name}..."));
    }
    while let Some(name) = master_with_child(cluster)? {
        if Instant::now() >= deadline {
            return Err(Failure::Fatal(format!("A save or AOF rewrite is still running on {name}.")));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

fn fork_during_pause(cluster: &mut Deployment<'_>, links: &mut [Client], limit: Duration) -> Result<(), CliError> {
    let states = read_states(cluster)?;
    let deadline = Instant::now() + limit;
    cluster.set_deadline(Some(deadline));
    pause(&mut cluster.masters, limit)?;
    // A link would join a save for a replica that began before the pause.
    if let Some(name) = master_with_child(cluster)? {
        return Err(CliError::new(format!("Error: A save or AOF rewrite has just begun on {name}. Try again.")));
    }
    links.iter_mut().try_for_each(|link| link.send(&[b"PSYNC", b"?", b"-1"]))?;
    links.iter_mut().try_for_each(|link| wait_for_fork(link, deadline))?;
    cluster.check_layout()?;
    // This request is sent only before the deadline, so it also proves that the forks were in time.
    if read_states(cluster)? != states {
        return Err(CliError::new("Error: A master has failed over, or another client has lifted the pause."));
    }
    Ok(())
}

/// Waits for the reply to PSYNC, which a master sends after the fork.
fn wait_for_fork(link: &mut Client, deadline: Instant) -> Result<(), CliError> {
    let mut line = Vec::new();
    // Empty lines are keepalives.
    while line.trim_ascii().is_empty() && Instant::now() < deadline {
        if link.is_readable(deadline.saturating_duration_since(Instant::now()))?
            && link.with_session(|session| session.input().take(4096).read_until(b'\n', &mut line))? == 0
        {
            break;
        }
    }
    if line.trim_ascii().starts_with(b"+FULLRESYNC") {
        return Ok(());
    }
    let reply = printable(line.trim_ascii());
    Err(CliError::new(format!("Error: The node {} has started no snapshot: '{reply}'", link.server.endpoint())))
}

/// An error is only reported, because the pause also ends by itself.
fn lift_pause(cluster: &mut Deployment<'_>) {
    cluster.set_deadline(Some(Instant::now() + DEFAULT_MAX_PAUSE));
    for node in &mut cluster.masters {
        node.abandon_replies();
        node.queue(&[b"CLIENT", b"UNPAUSE"]);
        let _ = node.flush();
    }
    for node in &mut cluster.masters {
        if let Err(failure) = node.read().and_then(|reply| node.accept(b"CLIENT UNPAUSE", reply)) {
            output::warn(format!("{} Its writes may stay paused for all of --max-pause.", failure.text()));
        }
    }
}
