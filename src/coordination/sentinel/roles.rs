//! Handling of INFO replies: discovers replicas, tracks role changes, and reconfigures servers that have the wrong role
//! or master.
//!
//! Invariants: a server is not demoted if it may have been promoted by a newer configuration that has not reached this
//! sentinel yet.
//!
//! Counterpart in C Redis: the second half of `sentinelRefreshInstanceInfo`.

use redstart_base::millis::Millis;

use super::core::{Action, Address, Facts, Level, Sentinel};
use super::fail_point::FailPoint;
use super::info::{Info, is_replid_set};
use super::instance::{InstanceId, Key, Master, Reconf, Replica, Restart, Role, Server};
use super::instance_link::{Certainty, PendingRequest};

/// The minimum interval between two attempts to reconfigure the same server.
const RETRY_MS: i64 = 900;
/// For this long after SENTINEL RESET, a removed replica still counts as a member if the master follows it.
const RECALL_MS: i64 = 60_000;

impl Sentinel {
    pub(super) fn on_info(&mut self, facts: &Facts, instance: InstanceId, text: &[u8], certainty: Certainty) {
        self.confirm_foreign_server(instance);
        let awaits_sync = self.masters.get(&instance.master()).is_some_and(|master| master.restart.is_some());
        let known_gap = self.lasting_gap(instance);
        let Some(server) = self.server_mut(instance) else { return };
        // Another master may have a provisional address by now, and its replicas would be remembered and later
        // reconfigured. At the first contact, the address has only just been resolved.
        let is_trusted = certainty == Certainty::Final || server.info.run_id.is_none();
        let mut info = Info::parse(text);
        info.run_id = info.run_id.or(server.info.run_id.clone());
        let is_restarted = server.info.run_id.is_some() && server.info.run_id != info.run_id;
        let old = &server.info;
        // A full sync that fails after the flush leaves the replication id, but resets the offset.
        let continues = !is_restarted && info.replid == old.replid && info.offset >= old.offset;
        info.had_keys = (old.had_keys || old.keys > 0) && continues;
        if info.role == Some(Role::Replica) && info.master != server.info.master {
            server.followed_since = facts.now;
        }
        if matches!(instance, InstanceId::Master(_)) {
            info.replid2 = previous_replid(&server.info, &info, awaits_sync).to_owned();
        }
        server.keep_evidence(&info, known_gap);
        let replicas = info.replicas.clone();
        let role = info.role;
        let has_restarted_as_master = is_restarted && server.role == Role::Replica && role == Some(Role::Master);
        (server.info, server.raw_info, server.info_at) = (info, text.to_vec(), Some(facts.now));
        server.is_info_current = true;
        self.learn_group_id(instance.master());
        self.track_restart(facts, instance, is_restarted);
        if is_restarted {
            self.emit(Level::Notice, "+reboot", instance, "");
        }
        if let InstanceId::Master(key) = instance {
            let master = self.masters.get_mut(&key).expect("master exists");
            master.removed_by_reset.retain(|(_, at)| facts.now.since(*at) < RECALL_MS);
            if is_restarted && master.config.reboot_down_after != 0 {
                master.rebooted_at = Some(facts.now);
            }
            if let Some((host, port)) = master.server.upstream().cloned() {
                // A later comparison with this address cannot wait for a lookup.
                self.resolve_cached(&host, port);
            }
            if is_trusted {
                self.learn_replicas(facts, key, replicas);
                self.recall_upstream(facts, key);
            } else if !replicas.is_empty() {
                // Ask again at once, so that new replicas are known as soon as the lookup has finished.
                self.masters.get_mut(&key).expect("master exists").server.info_sent_at = None;
            }
        }
        if let Some(role) = role {
            self.update_lease_from_info(facts, instance, role);
            self.learn_role(facts, instance, role, has_restarted_as_master);
        }
        self.check_master_term(facts, instance.master());
        if self.tilt_since.is_some() {
            return;
        }
        let InstanceId::Replica(key, replica) = instance else {
            self.on_handover_info(facts, instance.master());
            return self.restore_master_role(facts, instance.master());
        };
        match role {
            Some(Role::Master) => self.on_replica_reports_master(facts, key, replica),
            Some(Role::Replica) => self.on_replica_reports_replica(facts, key, replica),
            None => {}
        }
    }

    fn track_restart(&mut self, facts: &Facts, instance: InstanceId, is_restarted: bool) {
        let master = self.masters.get_mut(&instance.master()).expect("master exists");
        let info = &master.server.info;
        let was_loading = master.restart.is_some_and(|restart| restart.keys.is_none());
        if (is_restarted || was_loading) && matches!(instance, InstanceId::Master(_)) {
            master.restart = Some(Restart { at: facts.now, keys: (!info.is_loading).then_some(info.keys) });
        }
        if master.replicas.values().any(|replica| replica.server.info.replid == info.replid) {
            master.restart = None;
            if info.role == Some(Role::Master) {
                master.followed_run_id.clone_from(&info.run_id);
            }
        }
    }

    fn learn_replicas(&mut self, facts: &Facts, key: Key, replicas: Vec<(String, u16)>) {
        if self.masters[&key].is_foreign(&self.masters[&key].server) {
            return;
        }
        for (host, port) in replicas {
            let Some(address) = self.resolve_cached(&host, port) else { continue };
            if let Some(replica) = self.add_replica(facts, key, address) {
                self.emit(Level::Notice, "+slave", InstanceId::Replica(key, replica), "");
                self.push_action(Action::Save { sync: false });
            }
        }
    }

    /// Monitors a server that SENTINEL RESET has just removed again, if the master has become its replica. A replica does
    /// not list the other members, so the sentinel could not find that server otherwise.
    fn recall_upstream(&mut self, facts: &Facts, key: Key) {
        let master = &self.masters[&key];
        if let Some((host, port)) = master.server.info.master.clone()
            && master.removed_by_reset.iter().any(|(address, _)| self.matches_address(&host, port, address))
        {
            self.learn_replicas(facts, key, vec![(host, port)]);
        }
    }

    fn learn_role(&mut self, facts: &Facts, instance: InstanceId, role: Role, has_restarted_as_master: bool) {
        let Some(server) = self.server_mut(instance) else { return };
        if role != server.role {
            (server.role, server.role_since) = (role, facts.now);
            if role == Role::Replica {
                server.followed_since = facts.now;
            }
            let is_expected = matches!(
                (instance, role),
                (InstanceId::Master(_), Role::Master) | (InstanceId::Replica(..), Role::Replica)
            );
            let name = if is_expected { "+role-change" } else { "-role-change" };
            self.emit(Level::Verbose, name, instance, &format!(" new reported role is {}", role.name()));
        }
        if let InstanceId::Replica(key, replica) = instance {
            let master = self.masters.get_mut(&key).expect("master exists");
            let it = master.replicas.get_mut(&replica).expect("replica exists");
            it.has_followed |= role == Role::Replica;
            it.is_stale_master = role == Role::Master && (it.is_stale_master || has_restarted_as_master);
        }
    }

    /// Handles a replica that reports the master role.
    fn on_replica_reports_master(&mut self, facts: &Facts, key: Key, replica: Key) {
        let master = &self.masters[&key];
        if let Some(failover) = &master.failover {
            let has_won = failover.ballot().is_none_or(|ballot| ballot.is_won_by(&master.replicas[&replica].server));
            if failover.handover().is_some() {
                self.announce_if_handed_over(facts, key);
            } else if failover.promoted == Some(replica) && has_won {
                self.on_promoted(facts, key, replica);
            }
            return;
        }
        let it = &master.replicas[&replica];
        // Had another sentinel promoted this server, a hello announcing that would have arrived within this time.
        let has_waited = facts.now.since(it.server.role_since) > self.times.publish_period * 4;
        let is_sure =
            has_waited || self.is_former_master(facts, key, it) || self.fails_at(FailPoint::DemotesWithoutWaiting);
        if self.looks_sane(facts, master) && is_sure && may_retry(facts, it) {
            self.fix_replica_config(facts, key, replica, "+convert-to-slave");
        }
    }

    /// Returns true if this server is a former master that has come back, rather than one that another sentinel has
    /// promoted. Three conditions must hold. The server has not been a replica since it was replaced. Recent hellos
    /// from a majority of the sentinels name no newer master. The server's replication ids do not suggest that it was
    /// promoted after the current master.
    fn is_former_master(&self, facts: &Facts, key: Key, replica: &Replica) -> bool {
        let master = &self.masters[&key];
        let (old, new) = (&replica.server.info, &master.server.info);
        // Look for the current master's previous replication id (`replid2`) among this server's ids. A match means that
        // this server has, or restarted from, the history that preceded the current master's promotion.
        let is_past = |replid: &str| is_replid_set(replid) && replid == new.replid2;
        // The server also predates the current master if it restarted as a master or has no previous replication id.
        let is_older = replica.restarted_as_master
            || is_past(&old.replid)
            || is_past(&old.replid2)
            || !is_replid_set(&old.replid2);
        let is_replaced = master.config_epoch > 0 && !replica.has_followed;
        is_older && is_replaced && self.has_recent_majority(facts, master)
    }

    /// Handles a replica that reports the replica role, and checks that it replicates from the right master.
    fn on_replica_reports_replica(&mut self, facts: &Facts, key: Key, replica: Key) {
        let master = &self.masters[&key];
        let it = &master.replicas[&replica];
        let Some((host, port)) = it.server.info.master.clone() else { return };
        let promoted = master.failover.as_ref().and_then(|failover| failover.promoted);
        let promoted = promoted.and_then(|promoted| master.replicas.get(&promoted)).map(|new| &new.server.address);
        if let (Some(reconf), Some(to)) = (it.reconf, promoted.cloned()) {
            let has_new_master = self.resolves_to(&host, port, &to);
            return self.on_reconf(key, replica, reconf, has_new_master);
        }
        let address = master.server.address.clone();
        // An empty server of another group needs the command even if it has the right address.
        let is_refused = master.refuses(&it.server) && !it.server.info.has_data();
        if self.resolves_to(&host, port, &address) && !is_refused {
            return;
        }
        let (master, now) = (&self.masters[&key], facts.now);
        let it = &master.replicas[&replica];
        let wait = if self.has_bad_upstream(master, it, &host, port) && self.has_recent_majority(facts, master) {
            self.times.publish_period * 4
        } else {
            master.config.failover_timeout
        };
        let has_waited = now.since(it.server.followed_since) > wait.min(master.config.failover_timeout);
        if master.failover.is_none() && self.looks_sane(facts, master) && has_waited && may_retry(facts, it) {
            self.fix_replica_config(facts, key, replica, "+fix-slave-config");
        }
    }

    /// Returns true if a replica is neither connected to nor syncing with its master, or if it replicates from another
    /// replica.
    fn has_bad_upstream(&self, master: &Master, replica: &Replica, host: &str, port: u16) -> bool {
        let info = &replica.server.info;
        !info.is_link_up && !info.is_syncing || self.replicates_from_replica(master, &replica.server, host, port)
    }

    /// Returns true if `server` replicates from a known replica. That replica must have reported the replica role after
    /// `server` began to replicate from it.
    pub(super) fn replicates_from_replica(&self, master: &Master, server: &Server, host: &str, port: u16) -> bool {
        let follows = |other: &&Replica| self.matches_address(host, port, &other.server.address);
        let is_replica = |other: &Server| other.role == Role::Replica && other.info_at > Some(server.followed_since);
        master.replicas.values().find(follows).is_some_and(|other| is_replica(&other.server))
    }

    /// Returns true if a host and port reported by a server resolve to `address`.
    fn resolves_to(&mut self, host: &str, port: u16, address: &Address) -> bool {
        port == address.port
            && (host == address.host || self.resolve_cached(host, port).is_some_and(|to| to.is_same(address)))
    }

    /// Advances the reconfiguration state of a replica during a failover.
    fn on_reconf(&mut self, key: Key, replica: Key, mut reconf: Reconf, has_new_master: bool) {
        let is_link_up = self.masters[&key].replicas[&replica].server.info.is_link_up;
        let instance = InstanceId::Replica(key, replica);
        if matches!(reconf, Reconf::Sent { .. }) && has_new_master {
            reconf = Reconf::InProgress;
            self.emit(Level::Notice, "+slave-reconf-inprog", instance, "");
        }
        if reconf == Reconf::InProgress && is_link_up {
            reconf = Reconf::Done;
            self.emit(Level::Notice, "+slave-reconf-done", instance, "");
        }
        let master = self.masters.get_mut(&key).expect("master exists");
        master.replicas.get_mut(&replica).expect("replica exists").reconf = Some(reconf);
    }

    /// Returns true if the master is healthy enough for replicas to be pointed at it.
    pub(super) fn looks_sane(&self, facts: &Facts, master: &Master) -> bool {
        let server = &master.server;
        let is_fresh = |at: Millis| facts.now.since(at) < self.times.info_period * 2;
        server.role == Role::Master
            && server.down_since.is_none()
            && master.odown_since.is_none()
            && !master.is_foreign(server)
            && server.info_at.is_some_and(is_fresh)
    }

    /// Returns true if another sentinel may have promoted this server, or the server from which it replicates.
    fn may_belong_to_newer_master(&self, master: &Master, replica: &Replica) -> bool {
        let may_be_promoted = |it: &Replica| {
            // sentinel.conf does not name the replaced master, but a single sentinel has run the last failover itself.
            let is_replaced = master.peers.is_empty() && master.config_epoch > 0 && !it.has_followed;
            it.server.info.role != Some(Role::Replica) && !it.is_stale_master && !is_replaced
        };
        let Some((host, port)) = &replica.server.info.master else { return may_be_promoted(replica) };
        let is_upstream = |server: &Server| self.matches_address(host, *port, &server.address);
        !is_upstream(&master.server)
            && master.replicas.values().find(|it| is_upstream(&it.server)).is_none_or(may_be_promoted)
    }

    fn fix_replica_config(&mut self, facts: &Facts, key: Key, replica: Key, name: &'static str) {
        let (instance, to) = (InstanceId::Replica(key, replica), self.masters[&key].server.address.clone());
        let master = &self.masters[&key];
        let run_id = |server: &Server| server.info.run_id.clone();
        // The master may also be known as a replica under a second address, and must not be made a replica of itself.
        let is_master = master
            .replicas
            .get(&replica)
            .is_some_and(|it| run_id(&it.server).is_some() && run_id(&it.server) == run_id(&master.server))
            && !self.fails_at(FailPoint::DemotesMasterAlias);
        let has_conflict =
            master.epoch_conflict_since().is_some() && !self.fails_at(FailPoint::ReconfiguresDuringConflict);
        let may_undo_failover = self.may_miss_failover(facts, master)
            && self.may_belong_to_newer_master(master, &master.replicas[&replica]);
        let it =
            self.masters.get_mut(&key).and_then(|master| master.replicas.get_mut(&replica)).expect("replica exists");
        if !std::mem::replace(&mut it.is_left_unchanged, may_undo_failover) && may_undo_failover {
            let address = it.server.address.clone();
            let text = format!(
                "Not reconfiguring {}, because other sentinels may have failed over without this one. Start the missing \
                 sentinels, and check that they can reach this sentinel.",
                self.display_address(&address)
            );
            self.log(Level::Warning, text);
        }
        if !has_conflict && !is_master && !may_undo_failover && self.send_replicaof(instance, Some(&to)) {
            let master = self.masters.get_mut(&key).expect("master exists");
            master.replicas.get_mut(&replica).expect("replica exists").corrected_at = Some(facts.now);
            self.emit(Level::Notice, name, instance, "");
        }
    }

    /// Makes a server a replica of `master`, or promotes it if `master` is `None`, and rewrites its configuration. Its
    /// clients are disconnected, so that they ask for the master's address again. Returns true if the commands were
    /// sent.
    pub(super) fn send_replicaof(&mut self, instance: InstanceId, master: Option<&Address>) -> bool {
        let lead = self.masters.get(&instance.master()).and_then(Master::promotion_command);
        let role_change = match (master, lead) {
            (Some(master), _) => {
                vec!["SLAVEOF".into(), self.display_host(master).into_owned(), master.port.to_string()]
            }
            (None, Some(lead)) => lead,
            (None, None) => vec!["SLAVEOF".into(), "NO".into(), "ONE".into()],
        };
        let role_change: Vec<&str> = role_change.iter().map(String::as_str).collect();
        let requests: [&[&str]; 6] = [
            &["MULTI"],
            &role_change,
            &["CONFIG", "REWRITE"],
            &["CLIENT", "KILL", "TYPE", "normal"],
            &["CLIENT", "KILL", "TYPE", "pubsub"],
            &["EXEC"],
        ];
        let failover = self.masters.get(&instance.master()).and_then(|master| master.failover.as_ref());
        let epoch = failover.filter(|_| master.is_none()).map(|failover| failover.epoch);
        requests.iter().all(|args| {
            let request = args.iter().map(|word| word.as_bytes().to_vec()).collect();
            let pending = match epoch {
                Some(epoch) if args[0] == "EXEC" => PendingRequest::Promote { epoch },
                _ => PendingRequest::Ignored,
            };
            self.send_request(instance, pending, request)
        })
    }
}

/// Returns a master's previous replication id, given its last two INFO replies. A restarted master may have lost that
/// id, which its replicas still report. Until one of them has synced, no replica knows any of the master's later ids.
fn previous_replid<'a>(old: &'a Info, new: &'a Info, awaits_sync: bool) -> &'a str {
    match () {
        () if awaits_sync && is_replid_set(&old.replid2) => &old.replid2,
        () if is_replid_set(&new.replid2) => &new.replid2,
        () if new.replid == old.replid => &old.replid2,
        () => &old.replid,
    }
}

fn may_retry(facts: &Facts, replica: &Replica) -> bool {
    replica.corrected_at.is_none_or(|at| facts.now.since(at) >= RETRY_MS)
}
