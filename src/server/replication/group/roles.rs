//! The events that change a node's part in its acknowledgement group: startup and shutdown, CONFIG SET, elections,
//! promotions and demotions, and the connection of a replica.

use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::group::{Access, Files, Group, Hello, Marker, NodeId, Record, Refusal, Term, parse};
use redstart_coordination::repl::master::PeerState;
use redstart_coordination::repl::replica::CloseReason;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult};
use redstart_store::config::{Config, MasterAddr};

use super::{AckGroup, run_actions, set_access, update};
use crate::Server;
use crate::client::clients::Clients;
use crate::exec::checks::SlowPathFlags;
use crate::exec::pause::PausePurpose;
use crate::persistence::Persistence;
use crate::persistence::aof::Aof;
use crate::replication::Replication;

/// The maximum number of refused replicas that INFO lists.
const REFUSED_MAX: usize = 32;

const NOT_SET: CmdError = CmdError::Fixed("ERR min-replicas-to-ack is not set on this server");

fn refused(refusal: Refusal) -> CmdError {
    CmdError::text(format!("ERR min-replicas-to-ack: {}", refusal.text()))
}

/// Returns a term for an administrator's decision.
fn forced_term(record: &Record, clock: &Clock, rng: &mut Rng) -> Term {
    record.promised.forced(clock.now().0.max(0) as u64, rng.next_u64())
}

fn address_text((host, port): &(String, i64)) -> String {
    format!("{host} {port}")
}

impl AckGroup {
    /// Makes this server a node without a record, if the directive is set. It reports that state while it loads its
    /// dataset, so that sentinels do not wait for the load. A lone master reports its stored record instead.
    pub fn prepare(&mut self, config: &Config, clock: &Clock, rng: &mut Rng) {
        if config.min_replicas_to_ack > 0 {
            let core = self.core.insert(Group::new(NodeId(rng.next_u64()), clock.steady()));
            self.file.reopen(config).writer.flush();
            if let Some(stored) = self.file.record().filter(|_| config.replicaof.is_none()) {
                core.prepare_to_resume(stored);
            }
        }
    }

    /// Restores the record from the group file. Called after the dataset has been loaded.
    pub fn restore(&mut self, config: &Config, clock: &Clock, rng: &mut Rng, persistence: &Persistence) {
        self.restore_record(config, clock, rng, persistence);
        self.file.writer.flush();
    }

    fn restore_record(&mut self, config: &Config, clock: &Clock, rng: &mut Rng, persistence: &Persistence) {
        self.file.reopen(config);
        let (record, freshness) = self.file.load(config, persistence).unzip();
        self.snapshot_group.take_if(|_| record.is_some());
        let is_master = config.replicaof.is_none();
        // Older files may lack guaranteed writes, which the former members would lose by copying them.
        let may_resume = is_master && freshness.is_some_and(|it| it.may_resume_alone);
        let Some(core) = &mut self.core else {
            if record.as_ref().is_some_and(|record| !record.is_lone_master()) {
                log::warn!("The guarantee of min-replicas-to-ack has ended: this server was started without it.");
            }
            return match record.filter(|_| may_resume) {
                Some(record) => self.continue_alone(&record, &persistence.aof, clock, rng),
                None => self.file.remove(),
            };
        };
        match record {
            Some(record) if may_resume && record.is_resumable() => {
                log::warn!(
                    "This master has had no members since an administrator promoted it or changed min-replicas-to-ack. \
                     It continues with the data of its files, and rejects writes until it has replicas."
                );
                core.resume(record, &mut self.file);
            }
            _ => {
                let files = freshness.map_or(Files::Unverified, |it| it.group_files);
                core.restore(record, files, clock.steady(), &mut self.file);
            }
        }
        if is_master {
            self.held.switch_on();
        }
    }

    /// Starts a new generation in the file of a master that runs without the directive, so that no former member replaces
    /// its data once it has the directive again.
    fn continue_alone(&mut self, record: &Record, aof: &Aof, clock: &Clock, rng: &mut Rng) {
        self.file.save_final(self.final_record.insert(record.successor(forced_term(record, clock, rng))), aof);
    }

    /// Leaves the group, because this replica's master does not accept its record.
    pub(in crate::replication) fn leave(&mut self, config: &Config) {
        let Some(core) = &mut self.core else { return };
        if config.cluster_enabled {
            log::warn!(
                "This replica leaves its group, because its master belongs to another shard, does not use \
                 min-replicas-to-ack, or knows another node with a copy of this directory."
            );
        } else {
            log::warn!(
                "The guarantee of min-replicas-to-ack has ended: this replica's master does not use it, belongs to \
                 another group, or knows another server with a copy of this directory. This replica leaves its group."
            );
        }
        core.leave(&mut self.file);
    }

    /// Handles REPLICAOF FORGET ABSENT.
    pub(crate) fn forget_absent_members(&mut self) -> CmdResult {
        // The core keeps the members that are connected.
        self.core.as_mut().ok_or(NOT_SET)?.forget_members(|_| true).map_err(refused)?;
        log::warn!(
            "An administrator has declared all absent members of this master's group lost (min-replicas-to-ack)."
        );
        Ok(())
    }

    /// Remembers a replica that may not sync, so that sentinels can discover it for the election.
    fn record_refused(&mut self, address: &(String, i64)) {
        let (host, port) = address;
        let is_plain = host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".:-_%".contains(&byte));
        let address = address_text(address);
        if is_plain && *port > 0 && self.refused.len() < REFUSED_MAX && !self.refused.contains(&address) {
            self.refused.push(address);
        }
    }
}

impl Replication {
    /// Stores this node's offset at a clean shutdown, after its last ACK and its last reply. `position` is that of the
    /// shutdown record.
    pub(crate) fn record_group_shutdown(&mut self, position: Option<RdbReplInfo>) {
        let applied = self.applied_offset();
        // A server that is still loading has not read its record, and must not replace it.
        if let Some(core) = &self.group.core
            && !core.record().promised.is_none()
        {
            self.group.file.save_at_shutdown(core.record(), core.offset(applied), position);
        }
        self.group.file.writer.flush();
        if let Some(error) = &self.group.file.writer.error {
            log::warn!("The next start is as after a crash: {error}.");
        }
    }

    /// Records that a REPLICAOF command names `master`. A repetition can only permit a sync that has been refused.
    pub(crate) fn on_master_chosen(&mut self, master: &MasterAddr, may_change_group: bool) {
        let is_up = self.replica_state.as_ref().is_some_and(|replica| replica.is_up());
        if self.follows(master) && (is_up || !may_change_group) {
            return;
        }
        if let Some(core) = &mut self.group.core {
            core.on_master_chosen(may_change_group);
        } else if may_change_group && let Some(record) = &mut self.group.final_record {
            *record = Record::new(record.id);
        }
    }

    fn must_leave(&self, hello: &Hello, address: &(String, i64), now: Millis) -> bool {
        let connected = self.replicas.iter().filter_map(|peer| {
            let silent_ms = if peer.state == PeerState::Online { now.since(peer.ack_time) } else { 0 };
            Some((peer.options.group.as_ref()?.report.record.id, silent_ms))
        });
        self.group.core.as_ref().is_some_and(|core| core.must_leave(hello, &address_text(address), connected))
    }

    /// Returns the reply to REPLCONF ack-group. After `LEAVE`, the replica forgets its record.
    pub(crate) fn answer_hello(&mut self, hello: &Hello, address: &(String, i64), now: Millis) -> &'static str {
        let Some(core) = &self.group.core else {
            let is_former_member =
                self.group.predecessor().is_some_and(|id| hello.report.record.group_id() == Some(id));
            return if is_former_member && !self.is_replica() { "LEAVE" } else { "OFF" };
        };
        if self.must_leave(hello, address, now) {
            return "LEAVE";
        }
        // A replica without a promise accepts any status. This one tells it that it may not become a member soon.
        let has_group = !core.record().membership.is_empty();
        if has_group || !hello.report.record.promised.is_none() { "OK" } else { "OK no group to join" }
    }

    /// Returns what this replica tells its master on a new connection.
    pub(in crate::replication) fn group_hello(&mut self, config: &Config, rng: &mut Rng) -> Option<Hello> {
        let applied = self.applied_offset();
        Some(self.group.core.as_mut()?.hello(rng.next_u64(), config.is_eligible_replica(), applied))
    }

    /// Call before this replica becomes a master.
    pub(in crate::replication) fn fix_group_position(&mut self) {
        let applied = self.applied_offset();
        if let Some(core) = &mut self.group.core {
            core.stop_replicating(applied);
        }
    }

    pub(in crate::replication) fn on_group_dataset_replaced(&mut self) {
        self.group.snapshot_group = None;
        if let Some(core) = &mut self.group.core {
            core.on_dataset_replaced();
        }
    }

    /// Handles the argument of REPLCONF GETACK from the master, which may be a marker.
    pub(in crate::replication) fn on_marker(&mut self, clients: &mut Clients, master: ClientIndex, text: &[u8]) {
        let AckGroup { core: Some(core), file, .. } = &mut self.group else { return };
        let Some(marker) = parse::<Marker>(text) else { return };
        let result = core.on_marker(&marker, file);
        if let Some(replica) = &mut self.replica_state {
            replica.link.withholds_offset |= core.awaits_disk();
        }
        if result.is_err() {
            let error = file.writer.error.clone().unwrap_or_default();
            self.record_master_close_reason(clients, master, CloseReason::GroupFile(error));
            clients.close_asap(master);
        }
    }
}

/// Applies a change of `min-replicas-to-ack`, `replica-priority` or `cluster-replica-no-failover`.
pub(crate) fn apply_config(srv: &mut Server) {
    let (was_on, is_on) = (srv.replication.group.is_on(), srv.config.min_replicas_to_ack > 0);
    let replication = &mut srv.replication;
    if is_on && !was_on {
        let _exempt = fsync::allow(Exemption::Command);
        replication.group.prepare(&srv.config, &srv.clock, &mut srv.ks.rng);
        let last_write = replication.last_write_offset();
        if let AckGroup { core: Some(core), file, .. } = &mut replication.group {
            if replication.replica_state.is_none() {
                let predecessor = file.record();
                let term = forced_term(predecessor.as_ref().unwrap_or(core.record()), &srv.clock, &mut srv.ks.rng);
                core.start_group(term, predecessor.as_ref(), last_write, file);
                update(srv);
            } else {
                core.restore(None, Files::Unverified, srv.clock.steady(), file);
            }
        }
    } else if was_on && !is_on {
        log::warn!("The guarantee of min-replicas-to-ack has ended: the directive was set to 0.");
        replication.group.held.reset(&mut srv.clients);
        let AckGroup { core, file, .. } = std::mem::take(&mut replication.group);
        let group = &mut replication.group;
        group.file = file;
        // While a lone master loads, `AckGroup::restore` still needs the stored record.
        if let Some(core) = core.filter(|core| !core.is_resuming()) {
            let term = forced_term(core.record(), &srv.clock, &mut srv.ks.rng);
            let record = group.final_record.insert(core.successor(term));
            match replication.replica_state {
                Some(_) => group.file.remove(),
                None => group.file.save_final(record, &srv.persistence.aof),
            }
        }
        if let Some(replica) = &mut replication.replica_state {
            replica.link.withholds_offset = false;
        }
        srv.refresh_hide_expired();
        // The replicas learn of the change when they reconnect.
        srv.drop_replicas();
    }
    if was_on != is_on {
        let _exempt = fsync::allow(Exemption::Command);
        srv.replication.group.file.writer.flush();
    }
    srv.exec.set_flag(SlowPathFlags::ACK_GROUP, is_on);
    srv.refresh_replica_slow_path_flags();
    srv.refresh_effect_mask();
    if was_on != is_on && srv.cluster.is_some() {
        srv.unpause_clients(PausePurpose::Election);
        srv.announce_to_cluster();
    }
    let Some(replica) = &mut srv.replication.replica_state else { return };
    let announced = replica.link.group_hello.as_ref().map(|hello| hello.is_eligible);
    if is_on && announced == Some(true) && !srv.config.is_eligible_replica() {
        log::warn!(
            "This replica can no longer be promoted, so it leaves the members of its group (min-replicas-to-ack). If \
             only two members remain, the failure of either stops writes."
        );
    }
    if announced != is_on.then_some(srv.config.is_eligible_replica()) && !replica.link.is_loading() {
        replica.link.reconnect(srv.clock.steady());
        srv.run_master_link_actions();
    }
}

/// Handles a promotion without an election. A master that is already leading keeps its term, unless it has resumed it.
pub(crate) fn force_promotion(srv: &mut Server) {
    let last_write = srv.replication.last_write_offset();
    if let AckGroup { core: Some(core), file, .. } = &mut srv.replication.group {
        core.force(forced_term(core.record(), &srv.clock, &mut srv.ks.rng), last_write, None, file);
    }
    if run_actions(srv) {
        update(srv);
    }
}

/// Starts or stops holding output after the role has changed. Without the directive, only a master keeps a group file.
pub(in crate::replication) fn on_role_changed(srv: &mut Server) {
    let group = &mut srv.replication.group;
    if group.is_on() && srv.replication.replica_state.is_none() {
        group.held.switch_on();
        set_access(srv, Access::Nothing);
    } else if group.is_on() {
        group.held.reset(&mut srv.clients);
        set_access(srv, Access::All);
    } else if srv.replication.replica_state.is_some() {
        group.file.reopen(&srv.config).remove();
    } else if let Some(record) = group.final_record.take() {
        group.file.reopen(&srv.config);
        group.continue_alone(&record, &srv.persistence.aof, &srv.clock, &mut srv.ks.rng);
    }
}

/// Ends this master's term before it becomes a replica.
pub(in crate::replication) fn on_demotion(srv: &mut Server) {
    if !srv.replication.group.is_on() {
        return;
    }
    update(srv);
    let last_write = srv.replication.last_write_offset();
    let group = &mut srv.replication.group;
    if let Some(core) = &mut group.core {
        core.demote(last_write, &mut group.file);
    }
    group.answers.clear();
    let closed = group.held.close_uncommitted(&mut srv.clients, last_write);
    if closed > 0 {
        log::warn!("This master was replaced. Closed {closed} client connections whose writes may be lost.");
    }
    run_actions(srv);
}

/// Decides whether the replica at `address`, which has sent `hello`, may sync with this server.
pub(in crate::replication) fn admit_replica(
    srv: &mut Server,
    hello: Option<&Hello>,
    address: &(String, i64),
) -> CmdResult {
    let has_promised = hello.is_some_and(|hello| !hello.report.record.promised.is_none());
    let is_replica = srv.replication.is_replica();
    let last_write = srv.replication.last_write_offset();
    // A replica with the same id may have synced since the hello. The next hello then gets the answer `LEAVE`.
    let must_leave = hello.is_some_and(|hello| srv.replication.must_leave(hello, address, srv.clock.steady()));
    let group = &mut srv.replication.group;
    let admitted = match &mut group.core {
        _ if must_leave => Err(Refusal::OtherGroup),
        Some(core) if !is_replica => {
            core.on_sync_request(hello, srv.clock.steady(), srv.ks.rng.next_u64(), last_write, &mut group.file);
            core.admit(hello, &address_text(address))
        }
        _ if !has_promised => Ok(()),
        _ if is_replica => Err(Refusal::IsReplica),
        _ => Err(Refusal::NotLeading),
    };
    if admitted.is_err() {
        group.record_refused(address);
    }
    run_actions(srv);
    admitted.map_err(|refusal| CmdError::text(format!("NOMASTERLINK min-replicas-to-ack: {}", refusal.text())))
}

/// Promotes this replica for a master that hands over with FAILOVER and has sent `hello`.
pub(in crate::replication) fn take_over(srv: &mut Server, hello: Option<&Hello>) -> CmdResult {
    let applied = srv.replication.applied_offset();
    let AckGroup { core: Some(core), file, .. } = &mut srv.replication.group else {
        srv.stop_following();
        return Ok(());
    };
    let forced = forced_term(core.record(), &srv.clock, &mut srv.ks.rng);
    core.take_over(hello.map(|hello| &hello.report), applied, forced, file).map_err(refused)?;
    run_actions(srv);
    Ok(())
}

/// Handles `REPLICAOF FENCE term` and `REPLICAOF LEAD "term elected-term elected-offset"`, the two steps of a sentinel's
/// election. They are forms of REPLICAOF because every sentinel's ACL user may run that command.
pub(crate) fn election_command(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.persistence.loading.is_some() {
        return Err(CmdError::Loading);
    }
    let (applied, last_write) = (srv.replication.applied_offset(), srv.replication.last_write_offset());
    let AckGroup { core: Some(core), file, .. } = &mut srv.replication.group else {
        return Err(NOT_SET);
    };
    let word = |at: usize| call.arg(2).split(|byte| *byte == b' ').nth(at);
    let term_at = |at: usize| word(at).and_then(parse::<Term>).ok_or(CmdError::Syntax);
    let term = term_at(0)?;
    if call.args.is(1, "fence") {
        // The sentinel reads the promise from INFO, which reports it only once it is durable.
        if core.fence(term, last_write, file).map_err(refused)? {
            log::warn!("A sentinel has started an election for term {term}. This server ignores older masters now.");
        }
    } else {
        let elected = (term_at(1)?, word(2).and_then(parse).ok_or(CmdError::Syntax)?);
        let was_leading = core.is_leading();
        core.lead(term, elected, applied, file).map_err(refused)?;
        if !was_leading {
            log::info!("MASTER MODE enabled (elected for term {term})");
        }
        // A server that forgot this step in a power failure could start the same term twice.
        let _exempt = fsync::allow(Exemption::Command);
        file.writer.flush();
    }
    let has_failed = file.writer.is_pending() && file.writer.error.is_some();
    update(srv);
    if has_failed {
        return Err(refused(Refusal::Unsaved));
    }
    call.reply.ok();
    Ok(())
}
