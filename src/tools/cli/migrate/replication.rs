//! The copy by replication: the target is an ordinary replica of the source until the cutover.
//!
//! Invariants: an offset counts only together with its replication ID.
//!
//! Counterpart in C Redis: `failoverCommand`, which also waits for the replica's offset.

use std::thread;
use std::time::{Duration, Instant};

use super::{Copier, target};
use crate::cli::compare::Follower;
use crate::cli::deployment::{Failure, Node, Pair};
use crate::cli::progress::Progress;
use crate::connection::{Endpoint, Login};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Replication is given up after the link has shown an error at this many polls.
const LINK_ERRORS_MAX: u32 = 40;
/// Replication is given up after the source has begun more full syncs than this, for any of its replicas.
const FULL_SYNCS_MAX: u64 = 5;
/// The longest time for which a target that lags may apply nothing.
const STALL_MAX: Duration = Duration::from_secs(60);

pub struct Replica;

impl Replica {
    /// Makes the target a replica of the source, and waits for the end of the full sync.
    pub fn start(pair: &mut Pair<'_>) -> Result<Replica, Failure> {
        let mut progress = Progress::new(pair.source.databases()?.values().sum());
        let (source, target) = (&mut pair.source.masters[0], &mut pair.target.masters[0]);
        let Endpoint::Tcp { host, port } = source.endpoint.clone() else {
            return Err(Failure::Unsuitable("The target cannot replicate through a Unix socket.".to_owned()));
        };
        let earlier_syncs = source.info("stats")?.number("sync_full");
        set_master_login(target, &pair.source.server.login)?;
        target.call(&[b"REPLICAOF", host.as_bytes(), port.to_string().as_bytes()])?;
        let mut errors = 0;
        loop {
            let info = target.info("default")?;
            let error = info.text("master_link_error");
            if info.text("master_link_status") == "up" {
                drop(progress);
                return Replica.catch_up(pair).map(|()| Replica);
            }
            let is_syncing = info.number("master_sync_in_progress") + info.number("loading") > 0;
            errors += u32::from(!error.is_empty() && !is_syncing);
            if errors == LINK_ERRORS_MAX || !info.is_replica() {
                let error = error.trim_end_matches('.');
                return Err(Failure::Transient(format!("The target cannot replicate the source: {error}.")));
            }
            // This also keeps the connection from becoming idle.
            if source.info("stats")?.number("sync_full") > earlier_syncs + FULL_SYNCS_MAX {
                return Err(Failure::Transient("The target's full sync keeps failing.".to_owned()));
            }
            let state = format!("{} MB received", info.number("total_net_repl_input_bytes") >> 20);
            progress.show(info.databases().map(|(_, keys)| keys).sum(), &state);
            thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Sets the credentials with which `node` logs in to its master.
pub fn set_master_login(node: &mut Node, login: &Login) -> Result<(), Failure> {
    let (user, password) = (login.user.as_deref().unwrap_or_default(), login.password.as_deref().unwrap_or_default());
    node.call(&[b"CONFIG", b"SET", b"masteruser", user, b"masterauth", password]).map(drop)
}

impl Follower for Replica {
    fn catch_up(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        let source = pair.source.masters[0].info("replication")?;
        let (mut last_offset, mut last_advance) = (0, Instant::now());
        loop {
            let target = pair.target.masters[0].info("replication")?;
            let (offset, wanted) = (target.number("slave_repl_offset"), source.number("master_repl_offset"));
            if target.number("slave_skipped_commands") > 0 {
                return Err(Failure::Fatal(
                    "The source has run a command that the target does not support. The target's log names it. \
                     --no-psync copies the data without replaying commands."
                        .to_owned(),
                ));
            }
            let is_following = target.text("master_link_status") == "up"
                && target.text("master_replid") == source.text("master_replid");
            if !is_following || source.is_replica() || last_advance.elapsed() > STALL_MAX {
                return Err(Failure::Transient("The target does not follow the source.".to_owned()));
            }
            if offset >= wanted {
                return Ok(());
            }
            if offset != last_offset {
                (last_offset, last_advance) = (offset, Instant::now());
            }
            pair.keep_alive()?;
            thread::sleep(Duration::from_millis(1));
        }
    }
}

impl Copier for Replica {
    fn knows_aliases(&self) -> bool {
        true
    }

    /// A read-only replica has no other writers, so it only needs to be following the source.
    fn check_target(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        self.catch_up(pair)
    }

    fn finish(&mut self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        let sources = pair.source.infos("default")?;
        target::promote(&mut pair.target.masters[0], &sources)
    }
}
