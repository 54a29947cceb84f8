//! The cutover: stops the source's writes, copies the last changes and hands the data over to the target.
//!
//! A short pause, which ends by itself, covers the last changes. The commit raises the fence, or extends the pause to a
//! day if the source allows no fence. Before Redis 6.2 a pause cannot be lifted, so the fence is raised first instead.
//!
//! Invariants: all connections are open before the writes stop, and share one deadline. The commit counts only if it
//! arrived before the short pause could end. A failure before that restores the source, or says that it could not.
//!
//! Counterpart in C Redis: `failoverCommand`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::thread;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::Signal;
use redstart_base::errors::reason;

use super::budget::Budget;
use super::checks::{self, Plan};
use super::demotion::{self, Demotion};
use super::fence::{self, Fence};
use super::method::Method;
use super::unverified::Unverified;
use super::{Copier, VerifiedCopy, durability, ownership, replicas};
use crate::cli::cluster::output;
use crate::cli::definitions::{Command, MARKER_LIBRARY, words};
use crate::cli::deployment::pause::{ServerState, check_not_paused, pause, read_states};
use crate::cli::deployment::{Deployment, Failure, Kind, Node, Pair};
use crate::cli::options::Options;
use crate::cli::terminal::Interrupts;

const LONG_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// How long a server may take to answer just before and after the pause.
const REPLY_WAIT: Duration = Duration::from_secs(5);
/// How long the source must run no write, if it cannot be paused.
const QUIET_TIME: Duration = Duration::from_secs(1);
/// How long the cutover waits for a replica of the target that has fallen behind again.
const REPLICA_WAIT: Duration = Duration::from_secs(2);

pub enum Outcome {
    Complete,
    /// The cutover has not begun, for this reason. The copy is intact, and the source's clients have noticed nothing.
    Refused(String),
}

struct Cutover<'a, 'b> {
    options: &'a Options,
    pair: &'a mut Pair<'b>,
    copier: &'a mut dyn Copier,
    plan: &'a Plan,
    fence: Option<Fence>,
    unverified: &'a mut Unverified,
    /// The number of keys that the cutover has not compared either.
    unverified_count: usize,
    is_target_saved: bool,
}

pub fn run(copy: &mut VerifiedCopy<'_, '_>) -> Result<Outcome, Failure> {
    if let Some(obstacle) = copy.replicas.wait(copy.pair, copy.copier, REPLICA_WAIT)? {
        return Ok(Outcome::Refused(obstacle));
    }
    let infos = copy.pair.target.infos("replication")?;
    for (node, info) in copy.pair.target.masters.iter_mut().zip(&infos) {
        if let Some(shortage) = replicas::find_shortage(node, info)? {
            return Ok(Outcome::Refused(shortage));
        }
    }
    if let Some(obstacle) = copy.check_risks()? {
        return Ok(Outcome::Refused(obstacle));
    }
    output::step("Cutting over.");
    let plan = copy.plan;
    let mut cutover = Cutover {
        options: copy.options,
        pair: copy.pair,
        copier: copy.copier,
        plan,
        fence: None,
        unverified: &mut copy.unverified,
        unverified_count: 0,
        is_target_saved: false,
    };
    if let Some(obstacle) = plan.pause_obstacle {
        cutover.without_pause(obstacle)?;
    } else if let Outcome::Refused(reason) = cutover.with_pause(&mut copy.budget)? {
        copy.pair.source.release_connections();
        copy.pair.target.release_connections();
        return Ok(Outcome::Refused(reason));
    }
    if !cutover.is_target_saved {
        cutover.start_snapshots();
    }
    if cutover.unverified_count > 0 {
        output::warn(format!(
            "Keys that were copied, but changed too often to be verified: {}. The target has received all their \
             writes. To verify them, run this command with --compare in place of --migrate-from and its options. That \
             also lists the keys that clients have changed in the target since.",
            cutover.unverified_count
        ));
    }
    copy.replicas.describe_missing().into_iter().for_each(output::warn);
    output::success(format!("The migration is complete. Point the clients at {}.", copy.pair.target.masters[0].name));
    Ok(Outcome::Complete)
}

impl Cutover<'_, '_> {
    /// Opens all connections, because the clients that wait in the pause can bring a server to `maxclients`.
    fn prepare(&mut self) -> Result<(), Failure> {
        for failure in self.pair.source.reserve_connections(true, REPLY_WAIT)? {
            output::warn(format!("{} Keep this replica from becoming a master.", failure.text()));
        }
        if self.pair.source.kind == Kind::Single {
            self.name_unfenced_replicas()?;
        }
        self.pair.target.reserve_connections(false, REPLY_WAIT)?;
        self.fence = Fence::prepare(&mut self.pair.source, self.plan.pause_obstacle.is_none())?;
        Ok(())
    }

    /// The fence omits the replicas of a single server, because nothing promotes them.
    fn name_unfenced_replicas(&mut self) -> Result<(), Failure> {
        let connected = self.pair.source.masters[0].info("replication")?.number("connected_slaves");
        let own = u64::from(self.plan.method != Method::Scan);
        if connected > own {
            output::warn(
                "The source has replicas, which the cutover does not change. They keep serving their own data, so move \
                 their clients too.",
            );
        }
        Ok(())
    }

    fn set_deadline(&mut self, deadline: Option<Instant>) {
        self.pair.source.set_deadline(deadline);
        self.pair.target.set_deadline(deadline);
    }

    fn with_pause(&mut self, budget: &mut Budget) -> Result<Outcome, Failure> {
        self.prepare()?;
        if self.plan.has_write_pause() {
            match check_not_paused(&mut self.pair.source) {
                Err(Failure::Fatal(reason)) => return Ok(Outcome::Refused(reason)),
                checked => checked?,
            }
        } else if self.fence.is_none() {
            return Ok(Outcome::Refused("A replica of the source does not allow CONFIG, CLIENT or ACL.".to_owned()));
        }
        let demotion = match Demotion::prepare(self.pair, self.plan) {
            Err(Failure::Transient(reason)) => return Err(Failure::Transient(reason)),
            demotion => demotion,
        };
        checks::check_memory(self.pair, self.plan)?;
        budget.measure(self.options, self.pair, self.copier, self.unverified)?;
        if let Some(obstacle) = budget.obstacle() {
            return Ok(Outcome::Refused(obstacle));
        }
        self.copier.check_target(self.pair)?;
        output::line(budget.describe());
        if let Some(fence) = self.fence.as_ref().filter(|_| !self.plan.has_write_pause()) {
            output::line(format!("If this program is killed now, restore the source:\n{}", fence.instructions()));
        }
        let states = read_states(&mut self.pair.source)?;
        let signals = defer_signals()?;
        let begun = Instant::now();
        self.set_deadline(Some(begun + budget.commit_time()));
        if let Err(failure) = self.stop_and_copy(budget, &signals).and_then(|()| self.commit(&states)) {
            if !self.release(true) {
                let advice = self.fence.as_ref().map(Fence::instructions).unwrap_or_default();
                return Err(Failure::Fatal(format!(
                    "{}\nThe servers that are named above may still refuse writes. Restore them:\n{advice}",
                    failure.text()
                )));
            }
            // A signal must also prevent the next attempt.
            return check_signals(&signals).and(Err(failure));
        }
        // The exit code must show that the cutover took place.
        signals.ignore_until_exit();
        self.set_deadline(Some(Instant::now() + REPLY_WAIT));
        self.remove_markers();
        output::line(format!(
            "The writes were paused for {} ms. The target takes writes now.",
            begun.elapsed().as_millis()
        ));
        self.confirm_last_writes();
        self.set_deadline(None);
        let state = self.retire_source(demotion);
        output::line(state);
        Ok(Outcome::Complete)
    }

    /// Stops the writes of the source's masters, and completes the copy.
    fn stop_and_copy(&mut self, budget: &Budget, signals: &Interrupts) -> Result<(), Failure> {
        let masters = 0..self.pair.source.masters.len();
        match &mut self.fence {
            Some(fence) if !self.plan.has_write_pause() => fence.raise(&mut self.pair.source, masters)?,
            _ => pause(&mut self.pair.source.masters, budget.limit)?,
        }
        self.copier.complete(self.pair)?;
        self.verify()?;
        check_signals(signals)?;
        self.copier.finish(self.pair)
    }

    /// Checks the copy while the writes are stopped.
    fn verify(&mut self) -> Result<(), Failure> {
        self.unverified_count = self.unverified.verify(self.options, self.pair, self.copier)?;
        checks::check_memory(self.pair, self.plan).map(drop)
    }

    /// Stops the writes for good, also on the replicas, and checks that the pause has had no gap.
    fn commit(&mut self, before: &[ServerState]) -> Result<(), Failure> {
        let masters = self.pair.source.masters.len();
        let first_unfenced = if self.plan.has_write_pause() { 0 } else { masters };
        match &mut self.fence {
            Some(fence) => fence.raise(&mut self.pair.source, first_unfenced..before.len())?,
            None => pause(self.pair.source.nodes(), LONG_PAUSE)?,
        }
        // This request is sent only before the deadline, so it also proves that the commit was in time.
        if read_states(&mut self.pair.source)? != before || before[masters..].iter().any(|state| !state.is_replica) {
            return Err(Failure::Transient(
                "The source has failed over, or another client has lifted the pause.".to_owned(),
            ));
        }
        // An old release does not show whether the pause had a gap, so copy whatever one may have let through.
        if self.plan.is_old() {
            self.copier.complete(self.pair)?;
        }
        self.pair.source.check_layout()?;
        self.pair.target.check_layout()
    }

    /// Lifts the pause, and the fence too if `removes_fence` is set. Names each server that does not confirm that, and
    /// returns false if there is one.
    fn release(&mut self, removes_fence: bool) -> bool {
        let mut sent = Vec::new();
        // Use the same connections, so that a stalled server runs these commands after those that they undo.
        for (at, node) in self.pair.source.nodes().enumerate() {
            let fence = self.fence.as_ref().filter(|_| removes_fence);
            let mut commands: Vec<Command> = fence.map(|fence| fence.undo(at).to_vec()).unwrap_or_default();
            if self.plan.has_write_pause() {
                commands.push(words(&[b"CLIENT", b"UNPAUSE"]));
            }
            node.abandon_replies();
            node.set_deadline(Some(Instant::now() + REPLY_WAIT));
            sent.push((fence::send(node, &commands), commands));
        }
        let (server, mut is_confirmed) = (self.pair.source.server, true);
        for (node, (outcome, commands)) in self.pair.source.nodes().zip(sent) {
            node.set_deadline(Some(Instant::now() + REPLY_WAIT));
            let mut outcome = outcome.and_then(|()| fence::confirm(node, &commands));
            if matches!(outcome, Err(Failure::Transient(_))) {
                let endpoint = &node.endpoint;
                let reopened = match self.fence.as_ref().and_then(|it| it.open_locked_out(server, endpoint, REPLY_WAIT))
                {
                    Some(node) => Ok(node),
                    None => Node::open_within("source", server, endpoint, REPLY_WAIT),
                };
                outcome = reopened.and_then(|mut node| {
                    fence::send(&mut node, &commands)?;
                    fence::confirm(&mut node, &commands)
                });
            }
            if let Err(failure) = outcome {
                let advice = if self.fence.is_none() { " Run CLIENT UNPAUSE there." } else { "" };
                output::warn(format!("{}{advice}", failure.text()));
                is_confirmed = false;
            }
        }
        is_confirmed
    }

    /// After this, no run can replace the target's data.
    fn remove_markers(&mut self) {
        if let Err(failure) = ownership::remove_markers(&mut self.pair.target) {
            output::warn(format!("{} Run FUNCTION DELETE {MARKER_LIBRARY} on the target.", failure.text()));
            self.pair.target.nodes().for_each(Node::abandon_replies);
        }
    }

    fn confirm_last_writes(&mut self) {
        if let Err(failure) = replicas::confirm_last_writes(&mut self.pair.target) {
            output::warn(format!("{} Its replicas may lack the last writes.", failure.text()));
            self.pair.target.nodes().for_each(Node::abandon_replies);
        }
    }

    fn start_snapshots(&mut self) {
        self.set_deadline(Some(Instant::now() + REPLY_WAIT));
        for node in &mut self.pair.target.masters {
            node.abandon_replies();
            if let Err(failure) = durability::start_snapshot(node) {
                output::warn(format!("{}\nLet it save its data before you remove the source.", failure.text()));
            }
        }
    }

    /// Brings the source into its final state, and returns the description of that state.
    fn retire_source(&mut self, demotion: Result<Demotion, Failure>) -> String {
        let Err(obstacle) = demotion.and_then(|demotion| demotion.run(self.pair)) else {
            self.is_target_saved = true;
            self.release(true);
            return demotion::describe_replica(&mut self.pair.source.masters[0]);
        };
        if let Some([host, port]) = &self.plan.rollback_address {
            output::warn(format!(
                "The source does not follow the target. {}\nREPLICAOF {host} {port} on the source would change that, but \
                 deletes the source's data, including what did not move. Run it only if the target has saved its data, \
                 and the source reaches the target at that address.",
                obstacle.text()
            ));
        }
        let source = &mut self.pair.source.masters[0];
        source.abandon_replies();
        let state = if let Some(fence) = &self.fence {
            describe_fence(fence)
        } else if self.plan.method == Method::Replication && demotion::make_read_only(source).is_ok() {
            "The source is a replica without a master and rejects writes, until it restarts.\n\
             To go back, run REPLICAOF NO ONE there. It will lack the target's later writes."
                .to_owned()
        } else {
            return format!(
                "The source's writes stay paused for {} hours, or until it restarts. After that it accepts writes \
                 again, so move all clients or shut it down before then.\n\
                 To go back, run CLIENT UNPAUSE on each server of the source. It will lack the target's later writes.",
                LONG_PAUSE.as_secs() / 3600
            );
        };
        self.release(false);
        state
    }

    /// Like `with_pause`, but the user stops the writers.
    fn without_pause(&mut self, obstacle: &str) -> Result<(), Failure> {
        output::warn(format!("This program cannot stop the source's writes, because {obstacle}."));
        let quiet = loop {
            output::partial_line("Stop all writers of the source, then type 'yes': ");
            while !is_readable(io::stdin().as_fd(), 200) {
                self.copier.keep_up(self.pair)?;
                self.pair.keep_alive()?;
            }
            if !output::confirm("").map_err(|error| Failure::Fatal(error.text))? {
                return Err(Failure::Fatal("The writers were not confirmed to be stopped.".to_owned()));
            }
            let before = write_digests(&mut self.pair.source)?;
            thread::sleep(QUIET_TIME);
            self.copier.complete(self.pair)?;
            if write_digests(&mut self.pair.source)? == before {
                break before;
            }
            output::warn("The source is still running write commands.");
        };
        self.verify()?;
        self.prepare()?;
        let signals = defer_signals()?;
        self.copier.finish(self.pair)?;
        let source = &mut self.pair.source;
        let servers = 0..source.nodes().count();
        let raised = self.fence.as_mut().map_or(Ok(()), |fence| fence.raise(source, servers));
        let still_writable = "The source still accepts writes, which the target will not receive. Keep its writers \
            stopped.\nTo go back, point the clients at the source. It will lack the target's later writes.";
        let state = self.fence.as_ref().map_or_else(|| still_writable.to_owned(), describe_fence);
        match raised.and_then(|()| write_digests(source)) {
            Ok(now) if now == quiet => {}
            Ok(_) => return Err(Failure::Fatal(format!("The source has run a write after the last copy.\n{state}"))),
            Err(failure) => return Err(Failure::Fatal(format!("{}\n{state}", failure.text()))),
        }
        signals.ignore_until_exit();
        self.remove_markers();
        self.confirm_last_writes();
        output::line(state);
        if self.plan.is_old() {
            output::warn("Scripts can still write to the source. Keep its writers stopped.");
        }
        Ok(())
    }
}

fn describe_fence(fence: &Fence) -> String {
    let (state, instructions) = (fence.state(), fence.instructions());
    format!("{state}\nTo go back, run these commands. The source will lack the target's later writes.\n{instructions}")
}

fn write_digests(source: &mut Deployment<'_>) -> Result<Vec<String>, Failure> {
    Ok(source.infos("all")?.iter().map(ownership::write_digest).collect())
}

pub fn is_readable(fd: BorrowedFd<'_>, wait_ms: u8) -> bool {
    poll(&mut [PollFd::new(fd, PollFlags::POLLIN)], PollTimeout::from(wait_ms)).is_ok_and(|ready| ready > 0)
}

fn defer_signals() -> Result<Interrupts, Failure> {
    Interrupts::watch_with(&[Signal::SIGTERM, Signal::SIGHUP, Signal::SIGTSTP])
        .map_err(|error| Failure::Fatal(format!("Cannot catch signals: {}", reason(&error))))
}

fn check_signals(signals: &Interrupts) -> Result<(), Failure> {
    if is_readable(signals.as_fd(), 0) { Err(Failure::Fatal("Interrupted.".to_owned())) } else { Ok(()) }
}
