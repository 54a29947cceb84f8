//! The events that change a node's part in its acknowledgement group: startup and shutdown, CONFIG SET, elections,
//! promotions and demotions, and the connection of a replica.

use super::file::{self, GroupFile};
use super::{Access, AckGroup, set_access, update};
use crate::base::rng::Rng;
use crate::call::{Call, ClientIndex, CmdError, CmdResult};
use crate::config::Config;
use crate::repl::group::{Group, Hello, Marker, NodeId, Record, Refusal, Store, Term, parse};
use crate::repl::replica::CloseReason;
use crate::server::Server;
use crate::server::client::clients::Clients;
use crate::server::exec::checks::SlowPathFlags;
use crate::server::exec::pause::PausePurpose;
use crate::server::persistence::aof::Aof;
use crate::server::replication::Replication;
use crate::sys::clock::Clock;

/// The maximum number of refused replicas that INFO lists.
const REFUSED_MAX: usize = 32;

fn refused(refusal: Refusal) -> CmdError {
    CmdError::text(format!("ERR min-replicas-to-ack: {}", refusal.text()))
}

impl AckGroup {
    /// Makes this server a node without a record, if the directive is set. It reports that state while it loads its
    /// dataset, so that sentinels do not wait for the load.
    pub fn prepare(&mut self, config: &Config, clock: &Clock, rng: &mut Rng) {
        if config.min_replicas_to_ack > 0 {
            self.core = Some(Group::start(Record::new(NodeId(rng.next_u64())), false, clock.steady()));
            self.file = GroupFile::new(config);
        }
    }

    /// Restores the record from the group file. Called after the dataset has been loaded.
    pub fn restore(&mut self, config: &Config, clock: &Clock, aof: &Aof) {
        let Some(core) = &mut self.core else {
            // The writes from now on are outside the guarantee, so the record would be wrong at a later start.
            if GroupFile::new(config).remove() {
                log::warn!("The guarantee of min-replicas-to-ack has ended: this server was started without it.");
            }
            return;
        };
        let (record, data) = self.file.read().unwrap_or_else(|| (core.record().clone(), None));
        let loaded = match aof.complete_file() {
            Some(path) => [file::aof_identity(path, true), file::aof_identity(path, false)],
            None if config.appendonly => [None, None],
            None => [file::snapshot_identity(&config.snapshot_path()), None],
        };
        let data = data.filter(|data| loaded.iter().flatten().any(|it| it == data));
        *core = Group::start(record, data.is_some(), clock.steady());
        self.file.data = data;
        self.file.save(core.record());
        if config.replicaof.is_none() {
            self.held.switch_on();
        }
    }

    /// Leaves the group, because this replica's master does not use `min-replicas-to-ack` or is in another shard.
    pub(in crate::server::replication) fn leave(&mut self, config: &Config) {
        if let Some(core) = &mut self.core {
            if config.cluster_enabled {
                log::warn!(
                    "This replica leaves its group, because its master belongs to another shard or does not use \
                     min-replicas-to-ack."
                );
            } else {
                log::warn!("The guarantee of min-replicas-to-ack has ended: this replica's master does not use it.");
            }
            core.leave(&mut self.file);
        }
    }

    /// Remembers a replica that may not sync, so that sentinels can discover it for the election.
    pub(in crate::server::replication) fn record_refused(&mut self, (host, port): (String, i64)) {
        let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_%".contains(&byte));
        let address = format!("{host} {port}");
        if is_plain && port > 0 && self.refused.len() < REFUSED_MAX && !self.refused.contains(&address) {
            self.refused.push(address);
        }
    }
}

impl Replication {
    /// Records that the snapshot written at shutdown holds all of this master's writes.
    pub(in crate::server) fn record_final_snapshot(&mut self, config: &Config) {
        let applied = self.applied_offset();
        if let Some(core) = self.group.core.as_ref().filter(|core| core.offset(applied).is_some() && !config.appendonly)
        {
            self.group.file.set_data(file::snapshot_identity(&config.snapshot_path()), core.record());
        }
    }

    /// Returns what this replica tells its master on a new connection.
    pub(in crate::server::replication) fn group_hello(&mut self, config: &Config, rng: &mut Rng) -> Option<Hello> {
        let applied = self.applied_offset();
        Some(self.group.core.as_mut()?.hello(rng.next_u64(), config.is_eligible_replica(), applied))
    }

    /// Call before this replica becomes a master.
    pub(in crate::server::replication) fn fix_group_position(&mut self) {
        let applied = self.applied_offset();
        self.group.core.iter_mut().for_each(|core| core.stop_replicating(applied));
    }

    pub(in crate::server::replication) fn on_group_dataset_replaced(&mut self) {
        self.group.core.iter_mut().for_each(Group::on_dataset_replaced);
    }

    /// Handles the argument of REPLCONF GETACK from the master, which may be a marker.
    pub(in crate::server::replication) fn on_marker(
        &mut self,
        clients: &mut Clients,
        master: ClientIndex,
        text: &[u8],
    ) {
        let AckGroup { core: Some(core), file, .. } = &mut self.group else { return };
        let Some(marker) = parse::<Marker>(text) else { return };
        if core.on_marker(&marker, file).is_err() {
            let error = file.error.clone().unwrap_or_default();
            self.record_master_close_reason(clients, master, CloseReason::GroupFile(error));
            clients.close_asap(master);
        }
    }
}

/// Applies a change of `min-replicas-to-ack`, `replica-priority` or `cluster-replica-no-failover`.
pub(in crate::server) fn apply_config(srv: &mut Server) {
    let (was_on, is_on) = (srv.replication.group.is_on(), srv.config.min_replicas_to_ack > 0);
    let replication = &mut srv.replication;
    if is_on && !was_on {
        replication.group.prepare(&srv.config, &srv.clock, &mut srv.ks.rng);
        if let Some(core) = &replication.group.core {
            replication.group.file.save(core.record());
        }
        if !replication.is_replica() {
            start_group(srv, false);
        }
    } else if was_on && !is_on {
        log::warn!("The guarantee of min-replicas-to-ack has ended: the directive was set to 0.");
        replication.group.held.reset(&mut srv.clients);
        replication.group.file.remove();
        replication.group = AckGroup::default();
        srv.refresh_hide_expired();
        // The replicas learn of the change when they reconnect.
        srv.drop_replicas();
    }
    srv.exec.set_flag(SlowPathFlags::ACK_GROUP, is_on);
    if was_on != is_on && srv.cluster.is_some() {
        srv.unpause_clients(PausePurpose::Election);
        srv.announce_to_cluster();
    }
    let Some(replica) = &mut srv.replication.replica_state else { return };
    let announced = replica.link.group_hello.as_ref().map(|hello| hello.is_eligible);
    if announced != is_on.then_some(srv.config.is_eligible_replica()) && !replica.link.is_loading() {
        replica.link.reconnect(srv.clock.steady());
        srv.run_master_link_actions();
    }
}

/// Makes this master the only node of a group with a new term. See `Group::start_group` for `is_forced`.
fn start_group(srv: &mut Server, is_forced: bool) {
    srv.ensure_backlog();
    let last_write = srv.replication.last_write_offset();
    let AckGroup { core: Some(core), file, held, .. } = &mut srv.replication.group else { return };
    let term = core.record().promised.forced(srv.clock.now().0.max(0) as u64, srv.ks.rng.next_u64());
    core.start_group(term, last_write, is_forced, file);
    held.switch_on();
    update(srv);
}

/// Handles a promotion without an election. A master that is already leading keeps its term.
pub(in crate::server) fn force_promotion(srv: &mut Server) {
    if srv.replication.group.core.as_ref().is_some_and(|core| !core.is_leading()) {
        log::warn!(
            "The guarantee of min-replicas-to-ack has ended: this server became the master without an election, so it \
             may lack acknowledged writes. The guarantee applies again once enough replicas follow it."
        );
        start_group(srv, true);
    }
}

/// Starts or stops holding output after the role has changed.
pub(in crate::server::replication) fn on_role_changed(srv: &mut Server) {
    let group = &mut srv.replication.group;
    if group.is_on() && srv.replication.replica_state.is_none() {
        group.held.switch_on();
        set_access(srv, Access::Nothing);
    } else if group.is_on() {
        group.held.reset(&mut srv.clients);
        set_access(srv, Access::All);
    }
}

/// Ends this master's term before it becomes a replica.
pub(in crate::server::replication) fn on_demotion(srv: &mut Server) {
    if !srv.replication.group.is_on() {
        return;
    }
    update(srv);
    let last_write = srv.replication.last_write_offset();
    let group = &mut srv.replication.group;
    group.core.iter_mut().for_each(|core| core.demote(last_write, &mut group.file));
    group.answers.clear();
    let closed = group.held.close_uncommitted(&mut srv.clients, last_write);
    if closed > 0 {
        log::warn!("This master was replaced. Closed {closed} client connections whose writes may be lost.");
    }
    srv.drop_replicas();
}

/// Decides whether a replica that has sent `hello` may sync with this server.
pub(in crate::server::replication) fn admit_replica(srv: &mut Server, hello: Option<&Hello>) -> CmdResult {
    let promised = hello.map_or(Term::default(), |hello| hello.report.record.promised);
    let is_replica = srv.replication.is_replica();
    let core = srv.replication.group.core.as_mut().filter(|_| !is_replica);
    if core.is_some_and(|core| core.may_start_group(promised, srv.clock.steady())) {
        srv.ensure_backlog();
        let last_write = srv.replication.last_write_offset();
        if let AckGroup { core: Some(core), file, .. } = &mut srv.replication.group {
            core.start_group(Term::first(srv.ks.rng.next_u64()), last_write, false, file);
        }
    }
    let admitted = match srv.replication.group.core.as_ref().filter(|_| !is_replica) {
        Some(core) => core.admit(promised),
        None if promised.is_none() => Ok(()),
        None if is_replica => Err(Refusal::IsReplica),
        None => Err(Refusal::NotLeading),
    };
    admitted.map_err(|refusal| CmdError::text(format!("NOMASTERLINK min-replicas-to-ack: {}", refusal.text())))
}

/// Promotes this replica for a master that hands over with FAILOVER and has sent `hello`.
pub(in crate::server::replication) fn take_over(srv: &mut Server, hello: Option<&Hello>) -> CmdResult {
    let applied = srv.replication.applied_offset();
    if let (AckGroup { core: Some(core), file, .. }, Some(hello)) = (&mut srv.replication.group, hello) {
        match core.take_over(&hello.report, applied, file) {
            // With FORCE, the master hands over to a replica that has not caught up.
            Ok(()) | Err(Refusal::MissingData) => {}
            Err(refusal) => return Err(refused(refusal)),
        }
    }
    srv.stop_following();
    force_promotion(srv);
    Ok(())
}

/// Handles `REPLICAOF FENCE term` and `REPLICAOF LEAD "term elected-term elected-offset"`, the two steps of a sentinel's
/// election. They are forms of REPLICAOF because every sentinel's ACL user may run that command.
pub(in crate::server) fn election_command(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.persistence.loading.is_some() {
        return Err(CmdError::Loading);
    }
    let (applied, last_write) = (srv.replication.applied_offset(), srv.replication.last_write_offset());
    let AckGroup { core: Some(core), file, .. } = &mut srv.replication.group else {
        return Err(CmdError::Fixed("ERR min-replicas-to-ack is not set on this server"));
    };
    let word = |at: usize| call.arg(2).split(|byte| *byte == b' ').nth(at);
    let term_at = |at: usize| word(at).and_then(parse::<Term>).ok_or(CmdError::Syntax);
    let term = term_at(0)?;
    if call.args.is(1, "fence") {
        if core.fence(term, last_write, file).map_err(refused)? {
            log::warn!("A sentinel has started an election for term {term}. This server ignores older masters now.");
            srv.replication.replica_state.iter_mut().for_each(|replica| replica.link.reconnect(srv.clock.steady()));
            srv.run_master_link_actions();
            srv.drop_replicas();
        }
    } else {
        let elected = (term_at(1)?, word(2).and_then(parse).ok_or(CmdError::Syntax)?);
        let was_leading = core.is_leading();
        core.lead(term, elected, applied, file).map_err(refused)?;
        if !was_leading {
            // An unfinished FAILOVER of this server would keep its writes paused.
            if srv.replication.failover.abort().is_ok() {
                srv.run_failover_actions();
            }
            srv.stop_following();
            srv.ensure_backlog();
            log::info!("MASTER MODE enabled (elected for term {term})");
        }
    }
    update(srv);
    call.reply.ok();
    Ok(())
}
