//! Makes the source a replica of the target after the cutover, if that cannot destroy data.
//!
//! A replica takes on whatever its master has after a crash.
//!
//! Invariants: the source follows only a target that is known to be as durable, and that has saved the final data.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use super::checks::{Address, Plan};
use super::durability::Durability;
use super::method::Method;
use super::replication;
use crate::cli::deployment::{Failure, Node, Pair, text_of};
use crate::connection::ResolvedAddr;

/// How long the target may take to save its data.
const SAVE_WAIT: Duration = Duration::from_secs(30);
/// How long to wait for the link of the demoted source, before its state is reported.
const LINK_WAIT: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the target's address if the source may follow it, and otherwise a failure that says why not.
fn find_address(pair: &mut Pair<'_>, plan: &Plan, durability: &Durability) -> Result<Address, Failure> {
    let refuse = |reason: &str| Err(Failure::Fatal(reason.to_owned()));
    let source = &mut pair.source.masters[0];
    if plan.method != Method::Replication {
        return refuse("The target was not its replica, and may lack some of its data.");
    }
    if !durability.covers(&Durability::read(source)?) {
        return refuse("The target's appendonly, appendfsync and save are not known to be as durable as the source's.");
    }
    // Only the source's own list of replicas shows where the address leads from there.
    let replicas = text_of(&source.call(&[b"INFO", b"replication"])?);
    match pair.target.masters[0].session.resolved_addr() {
        ResolvedAddr::Tcp { address, .. }
            if replicas.contains(&format!(":ip={},port={},", address.ip(), address.port())) =>
        {
            Ok([address.ip().to_string(), address.port().to_string()])
        }
        _ => refuse("It knows the target under another address."),
    }
}

pub struct Demotion {
    address: Address,
    target: Durability,
}

impl Demotion {
    /// Must be called while the target is still a replica. A failure says why the source must not follow the target.
    pub fn prepare(pair: &mut Pair<'_>, plan: &Plan) -> Result<Demotion, Failure> {
        let target = Durability::read(&mut pair.target.masters[0])?;
        let address = find_address(pair, plan, &target)?;
        if !pair.source.masters[0].permits(&[b"REPLICAOF", b"NO", b"ONE"])? {
            return Err(Failure::Fatal("It does not allow REPLICAOF.".to_owned()));
        }
        Ok(Demotion { address, target })
    }

    /// Lets the target save its data, and then makes the source its read-only replica.
    pub fn run(&self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        pair.target.set_deadline(Some(Instant::now() + SAVE_WAIT));
        if let Err(failure) = self.save(pair) {
            return Err(Failure::Fatal(format!("The target has not saved its data. {}", failure.text())));
        }
        let source = &mut pair.source.masters[0];
        // Without CONFIG SET the link may stay down, but the source rejects writes all the same.
        if source.permits(&[b"CONFIG", b"SET", b"masterauth", b""])? {
            replication::set_master_login(source, &pair.target.server.login)?;
            source.call(&[b"CONFIG", b"SET", b"replica-read-only", b"yes"])?;
        }
        follow(source, &self.address[0], &self.address[1])
    }

    /// Waits until the target's data is on its disk, or until the deadline of its connection.
    fn save(&self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        let target = &mut pair.target.masters[0];
        if self.target.has_aof && self.target.fsync > Some(0) {
            // This covers all data, because the last write of this connection has removed the marker.
            return target.call(&[b"WAITAOF", b"1", b"0", b"0"]).map(drop);
        }
        let (command, status) = match &self.target.save_points {
            _ if self.target.has_aof => ("BGREWRITEAOF", "aof_last_bgrewrite_status"),
            Some(points) if points.is_empty() => return Ok(()),
            _ => ("BGSAVE", "rdb_last_bgsave_status"),
        };
        let mut is_started = false;
        loop {
            let info = target.info("persistence")?;
            let activities = ["rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled"];
            if activities.iter().any(|name| info.number(name) == 1) {
                pair.source.keep_alive()?;
                thread::sleep(POLL_INTERVAL);
            } else if !is_started {
                target.call(&[command.as_bytes()])?;
                is_started = true;
            } else if info.text(status) == "ok" {
                return Ok(());
            } else {
                return Err(Failure::Fatal(format!("{command} has failed.")));
            }
        }
    }
}

fn follow(source: &mut Node, host: &str, port: &str) -> Result<(), Failure> {
    source.call(&[b"REPLICAOF", host.as_bytes(), port.as_bytes()])?;
    match source.info("replication")?.number("slave_read_only") {
        1 => Ok(()),
        _ => Err(Failure::Fatal("It has become a writable replica. Run REPLICAOF NO ONE there.".to_owned())),
    }
}

/// Makes the source a replica of a port on which nothing can listen, so that it rejects writes and keeps its data.
pub fn make_read_only(source: &mut Node) -> Result<(), Failure> {
    follow(source, "127.0.0.1", "0")
}

pub fn describe_replica(source: &mut Node) -> String {
    let begun = Instant::now();
    let link = loop {
        match source.info("replication") {
            Ok(info) if info.text("master_link_status") == "up" => break "up",
            Ok(_) if begun.elapsed() < LINK_WAIT => thread::sleep(POLL_INTERVAL),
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
