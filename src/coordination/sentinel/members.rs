//! Adding, resetting and removing masters, replicas and peers.
//!
//! Invariants: every instance has an `InstanceLink`, and every `InstanceLink` has at least one user.
//!
//! Counterpart in C Redis: `createSentinelRedisInstance`, `sentinelResetMaster`, `sentinelResetMasterAndChangeAddress`.

use std::collections::BTreeMap;

use super::core::{Action, Address, Facts, Level, Purpose, Sentinel};
use super::doctor::Health;
use super::instance::{InstanceId, Key, Master, MasterConfig, Peer, Replica, Role, Server, Vote};
use super::renewal::Grants;
use super::settings::LeaseMode;

impl Sentinel {
    pub(super) fn add_master(
        &mut self,
        facts: &Facts,
        name: &str,
        address: Address,
        quorum: i64,
    ) -> Result<Key, &'static str> {
        let quorum = u32::try_from(quorum).ok().filter(|quorum| *quorum > 0).ok_or("Quorum must be 1 or greater.")?;
        // The name must be representable in a line of sentinel.conf and in a hello message.
        if name.is_empty() || name.contains(|c: char| c.is_whitespace() || c.is_control() || "\"'".contains(c)) {
            return Err("The master name must not be empty or contain whitespace, quotes or control characters.");
        }
        if self.find_master(name).is_some() {
            return Err("Duplicate master name.");
        }
        let config = MasterConfig {
            quorum,
            down_after: self.times.default_down_after,
            failover_timeout: self.times.default_failover_timeout,
            parallel_syncs: 1,
            notification_script: None,
            client_reconfig_script: None,
            auth_user: None,
            auth_pass: None,
            lease: LeaseMode::Auto,
            reboot_down_after: 0,
            renamed: BTreeMap::new(),
        };
        let key = Key(self.next_id());
        let instance_link = self.new_instance_link(facts.now, InstanceId::Master(key));
        let master = Master {
            name: name.to_string(),
            server: Server::new(address, instance_link, Role::Master, facts.now),
            config,
            config_epoch: 0,
            vote: Vote::default(),
            odown_since: None,
            rebooted_at: None,
            followed_run_id: None,
            restart: None,
            needs_election_since: None,
            cut_off_since: None,
            group_id: None,
            generation: None,
            failover: None,
            backoff: None,
            failures: 0,
            reconfirmation: None,
            epoch_conflict: None,
            health: Health::default(),
            grants: Grants::new(facts.now),
            replicas: BTreeMap::new(),
            removed_by_reset: Vec::new(),
            peers: BTreeMap::new(),
        };
        self.masters.insert(key, master);
        Ok(key)
    }

    /// Adds a replica. Returns `None` if the master or a known replica has its address, or if the port is 0. A master
    /// lists a backup or another reader of its replication stream with that port.
    pub(super) fn add_replica(&mut self, facts: &Facts, master: Key, address: Address) -> Option<Key> {
        if address.port == 0 || self.masters[&master].has_server(&address) {
            return None;
        }
        let key = Key(self.next_id());
        let instance_link = self.new_instance_link(facts.now, InstanceId::Replica(master, key));
        let server = Server::new(address, instance_link, Role::Replica, facts.now);
        let replica = Replica {
            key,
            server,
            reconf: None,
            has_followed: false,
            is_stale_master: false,
            is_left_unchanged: false,
            lacks_leases: false,
            restarted_as_master: false,
            corrected_at: None,
        };
        self.masters.get_mut(&master).expect("master exists").replicas.insert(key, replica);
        Some(key)
    }

    /// Records another sentinel as monitoring a master. If that sentinel is already known for another master, both
    /// entries share one link.
    pub(super) fn add_peer(&mut self, facts: &Facts, master: Key, id: String, address: Address) -> Key {
        let key = Key(self.next_id());
        let instance = InstanceId::Peer(master, key);
        let known = self.masters.values().flat_map(|master| master.peers.values()).find(|peer| peer.id == id);
        let instance_link = match known.map(|peer| peer.instance_link) {
            Some(instance_link) => {
                self.instance_links
                    .get_mut(&instance_link)
                    .expect("every peer has an instance link")
                    .users
                    .push(instance);
                instance_link
            }
            None => self.new_instance_link(facts.now, instance),
        };
        let peer = Peer::new(id, address, instance_link, facts.now);
        self.masters.get_mut(&master).expect("master exists").peers.insert(key, peer);
        key
    }

    pub(super) fn drop_replicas(&mut self, key: Key) {
        let Some(master) = self.masters.get_mut(&key) else { return };
        for (replica, gone) in std::mem::take(&mut master.replicas) {
            self.release_instance_link(gone.server.instance_link, InstanceId::Replica(key, replica));
        }
    }

    pub(super) fn drop_peers(&mut self, key: Key) {
        let Some(master) = self.masters.get_mut(&key) else { return };
        for (peer, gone) in std::mem::take(&mut master.peers) {
            self.release_instance_link(gone.instance_link, InstanceId::Peer(key, peer));
        }
    }

    /// Forgets the replicas and the observed state of a master. Its settings and epochs are kept.
    pub(super) fn reset_master(&mut self, facts: &Facts, key: Key) {
        self.drop_replicas(key);
        let Some(master) = self.masters.get(&key) else { return };
        let instance_link = master.server.instance_link;
        self.close(instance_link, Purpose::Commands);
        self.close(instance_link, Purpose::PubSub);
        self.instance_links.get_mut(&instance_link).expect("every master has an instance link").reset(facts.now);
        let master = self.masters.get_mut(&key).expect("master exists");
        master.server = Server::new(master.server.address.clone(), instance_link, Role::Master, facts.now);
        master.vote.leader = None;
        (master.odown_since, master.rebooted_at, master.needs_election_since) = (None, None, None);
        (master.cut_off_since, master.generation, master.restart) = (None, None, None);
        (master.failover, master.backoff, master.failures) = (None, None, 0);
        (master.reconfirmation, master.epoch_conflict) = (None, None);
        master.grants.reset();
        master.peers.values_mut().for_each(|peer| peer.sees_master_down = false);
    }

    /// Changes the address of a master after a failover. The old master is added as a replica.
    pub(super) fn switch_master(&mut self, facts: &Facts, key: Key, to: Address) {
        let Some(master) = self.masters.get_mut(&key) else { return };
        let from = std::mem::replace(&mut master.server.address, to);
        let replicas = master.replicas.values().map(|replica| replica.server.address.clone());
        let others: Vec<_> = replicas.chain([from.clone()]).collect();
        self.reset_master(facts, key);
        for address in others {
            if let Some(replica) = self.add_replica(facts, key, address) {
                self.emit(Level::Notice, "+slave", InstanceId::Replica(key, replica), "");
            }
        }
        for replica in self.masters.get_mut(&key).expect("master exists").replicas.values_mut() {
            replica.is_stale_master = replica.server.address.is_same(&from);
        }
        self.push_action(Action::Save { sync: true });
    }

    /// Returns the address of the known server that is a master and from which the monitored master replicates. An
    /// unknown source may belong to another group, whose data the monitored master only copies for a while.
    pub(super) fn upstream_address(&self, master: &Master) -> Option<Address> {
        let monitored = &master.server;
        monitored.upstream().filter(|_| self.is_up(monitored) && monitored.is_info_current)?;
        let is_source = |it: &&Server| {
            it.info.role == Some(Role::Master) && it.info.replid == monitored.info.replid && self.is_up(it)
        };
        let known = master.replicas.values().map(|replica| &replica.server).find(is_source);
        known.map(|server| server.address.clone())
    }

    /// Returns the host and port under which the master lists a replica. The sentinel may know the same process under
    /// another address, for example the one from `sentinel monitor`.
    pub(super) fn announced_address<'a>(&self, master: &'a Master, replica: &'a Replica) -> (&'a str, u16) {
        let run_id = &replica.server.info.run_id;
        let aliases = master.replicas.values().filter(|other| run_id.is_some() && other.server.info.run_id == *run_id);
        let listed = [replica].into_iter().chain(aliases).find_map(|known| {
            let is_match = |(host, port): &&(String, u16)| self.matches_address(host, *port, &known.server.address);
            master.server.info.replicas.iter().find(is_match)
        });
        let address = &replica.server.address;
        listed.map_or((&address.host, address.port), |(host, port)| (host, *port))
    }

    pub(super) fn server(&self, instance: InstanceId) -> Option<&Server> {
        let master = self.masters.get(&instance.master())?;
        match instance {
            InstanceId::Master(_) => Some(&master.server),
            InstanceId::Replica(_, key) => master.replicas.get(&key).map(|replica| &replica.server),
            InstanceId::Peer(..) => None,
        }
    }

    pub(super) fn server_mut(&mut self, instance: InstanceId) -> Option<&mut Server> {
        let master = self.masters.get_mut(&instance.master())?;
        match instance {
            InstanceId::Master(_) => Some(&mut master.server),
            InstanceId::Replica(_, key) => master.replicas.get_mut(&key).map(|replica| &mut replica.server),
            InstanceId::Peer(..) => None,
        }
    }
}
