//! Hello messages, by which sentinels discover each other and spread the address of the current master.
//!
//! Publishes this sentinel's address and configuration, and adopts newer configurations from other sentinels.
//!
//! Invariants: the configuration with the higher epoch wins and is adopted as a whole.
//!
//! Counterpart in C Redis: `sentinelSendHello`, `sentinelProcessHelloMessage`.

use ::core::net::IpAddr;

use redstart_base::millis::Millis;
use redstart_base::num;

use super::core::{Action, Address, Facts, Level, Purpose, Script, Sentinel};
use super::fail_point::FailPoint;
use super::failover::Failover;
use super::instance::{InstanceId, Key, Master, Peer, Vote};
use super::instance_link::{HELLO_CHANNEL, InstanceLink, PendingRequest};
use super::reconfirm::EpochConflict;

/// A peer counts as sending no hellos after this many publish periods without one.
const MISSED_HELLOS: i64 = 3;

/// Returns the sender's id if this PUBLISH is the hello of a sentinel.
pub fn hello_sender<'a>(channel: &[u8], message: &'a [u8]) -> Option<&'a str> {
    (channel == HELLO_CHANNEL).then(|| Hello::parse(message))?.map(|hello| hello.id)
}

/// The fields of a hello message, in wire order.
struct Hello<'a> {
    host: &'a str,
    port: u16,
    id: &'a str,
    current_epoch: u64,
    master: &'a str,
    master_host: &'a str,
    master_port: u16,
    config_epoch: u64,
}

impl<'a> Hello<'a> {
    fn parse(text: &'a [u8]) -> Option<Hello<'a>> {
        let fields: Vec<&str> = std::str::from_utf8(text).ok()?.split(',').collect();
        let [host, port, id, current_epoch, master, master_host, master_port, config_epoch] = fields[..] else {
            return None;
        };
        let epoch = |word: &str| num::parse_u64(word.as_bytes());
        Some(Hello {
            host,
            port: port.parse().ok()?,
            id: Some(id).filter(|id| !id.is_empty() && !id.contains(char::is_whitespace))?,
            current_epoch: epoch(current_epoch)?,
            master,
            master_host,
            master_port: master_port.parse().ok()?,
            config_epoch: epoch(config_epoch)?,
        })
    }
}

impl Sentinel {
    /// Publishes a hello on an instance. On a master or replica, the other sentinels receive it as subscribers; a
    /// sentinel receives it directly.
    pub(super) fn send_hello(&mut self, facts: &Facts, instance: InstanceId) {
        let local = self.instance_link_of(instance).and_then(|key| self.instance_links[&key].commands.as_ref()?.local);
        let local = local.filter(|_| self.may_send(instance, "publish"));
        let (Some(local), Some(master)) = (local, self.masters.get(&instance.master())) else { return };
        // During SENTINEL FAILOVER the master's writes may be paused. PUBLISH would then block later commands.
        let is_pausing = |it: &Failover| it.is_forced() && !it.is_promoted();
        if matches!(instance, InstanceId::Master(_)) && master.failover.as_ref().is_some_and(is_pausing) {
            return;
        }
        let settings = &self.settings;
        let host = if settings.announce_ip.is_empty() { local.to_string() } else { settings.announce_ip.clone() };
        let port = if settings.announce_port == 0 { settings.port } else { settings.announce_port };
        let address = master.current_address();
        let text = format!(
            "{host},{port},{},{},{},{},{},{}",
            self.id,
            self.current_epoch,
            master.name,
            self.display_host(address),
            address.port,
            master.config_epoch
        );
        if let InstanceId::Peer(_, peer) = instance
            && master.has_ack_reports()
            && master.peers.get(&peer).is_some_and(|peer| peer.holds_elections != Some(true))
        {
            self.probe_lease_support(instance);
        }
        if matches!(instance, InstanceId::Peer(..)) {
            self.relay_final_offset(facts, instance);
        }
        self.before_hello(facts, instance);
        if self.send_request(
            instance,
            PendingRequest::Hello,
            vec![b"PUBLISH".to_vec(), HELLO_CHANNEL.to_vec(), text.into_bytes()],
        ) {
            *self.hello_sent_at_mut(instance) = Some(facts.now);
        }
    }

    fn hello_sent_at_mut(&mut self, instance: InstanceId) -> &mut Option<Millis> {
        let master = self.masters.get_mut(&instance.master()).expect("master exists");
        match instance {
            InstanceId::Master(_) => &mut master.server.hello_sent_at,
            InstanceId::Replica(_, key) => {
                &mut master.replicas.get_mut(&key).expect("replica exists").server.hello_sent_at
            }
            InstanceId::Peer(_, key) => &mut master.peers.get_mut(&key).expect("peer exists").hello_sent_at,
        }
    }

    /// Sends a hello to a master and all its replicas and sentinels immediately, to spread a new epoch or master
    /// address.
    pub(super) fn broadcast_hello(&mut self, facts: &Facts, key: Key) {
        let Some(master) = self.masters.get(&key) else { return };
        let replicas = master.replicas.keys().map(|replica| InstanceId::Replica(key, *replica));
        let peers = master.peers.keys().map(|peer| InstanceId::Peer(key, *peer));
        for instance in peers.chain(replicas).chain([InstanceId::Master(key)]).collect::<Vec<_>>() {
            self.send_hello(facts, instance);
        }
    }

    /// Handles a message that another sentinel has published directly on this one.
    pub fn on_hello(&mut self, facts: &Facts, text: &[u8]) {
        self.on_relayed_final_offset(facts, text);
        self.apply_hello(facts, text);
    }

    /// Handles a hello, which may also come from a subscription.
    pub(super) fn apply_hello(&mut self, facts: &Facts, text: &[u8]) {
        let Some(hello) = Hello::parse(text) else { return };
        let Some(key) = self.find_master(hello.master) else { return };
        if hello.id == self.id {
            return match self.has_own_address(&hello) {
                true => self.drop_entry_for_self(key, &hello),
                false => self.report_duplicate_id(facts, &hello),
            };
        }
        let Some(peer) = self.learn_peer(facts, key, &hello) else { return };
        self.learn_epoch(key, hello.current_epoch);
        self.learn_config(facts, key, peer, &hello);
        // `learn_config` may have switched the master. That recreates the replicas but keeps the peers, so `peer` is
        // still valid.
        if let Some(peer) = self.masters.get_mut(&key).and_then(|master| master.peers.get_mut(&peer)) {
            (peer.hello_received_at, peer.has_received_hello) = (facts.now, true);
        }
    }

    fn has_own_address(&self, hello: &Hello<'_>) -> bool {
        let settings = &self.settings;
        let port = if settings.announce_port == 0 { settings.port } else { settings.announce_port };
        let is_local = |link: &InstanceLink| {
            let local = link.commands.as_ref().and_then(|conn| conn.local);
            local.is_some_and(|local| local.to_string() == hello.host)
        };
        hello.port == port && (settings.announce_ip == hello.host || self.instance_links.values().any(is_local))
    }

    /// Removes a peer that is this sentinel under another id, because the sentinel would count and vote twice. Such an
    /// entry comes from a copied sentinel.conf, or from a delayed hello after the loss of that file.
    ///
    /// The announced address is no proof, because it can be wrong. The connection must also lead to this sentinel's own
    /// host and port. Sentinels in containers can have equal addresses, so the entry stays while hellos with its id
    /// arrive, and while the master that would relay them does not answer.
    fn drop_entry_for_self(&mut self, key: Key, own_hello: &Hello<'_>) {
        let master = &self.masters[&key];
        let master_available_at = self.instance_links[&master.server.instance_link].available_at;
        let is_self = |peer: &Peer| {
            let local_ip = self.instance_links[&peer.instance_link].commands.as_ref().and_then(|conn| conn.local);
            let is_local = local_ip == Some(peer.address.ip) && peer.address.port == self.settings.port;
            let is_silent =
                master_available_at.since(peer.hello_received_at) > MISSED_HELLOS * self.times.publish_period;
            is_local && is_silent && self.matches_address(own_hello.host, own_hello.port, &peer.address)
        };
        let Some((&peer, _)) = master.peers.iter().find(|(_, peer)| is_self(peer)) else { return };
        let instance = InstanceId::Peer(key, peer);
        self.emit(Level::Notice, "-dup-sentinel", instance, " #duplicate of this sentinel");
        let gone = self.masters.get_mut(&key).and_then(|master| master.peers.remove(&peer));
        self.release_instance_link(gone.expect("peer was found above").instance_link, instance);
        self.push_action(Action::Save { sync: true });
    }

    /// Warns of a hello with this sentinel's id from another address. A copied configuration file gives two sentinels the
    /// same id, and they then ignore each other.
    fn report_duplicate_id(&mut self, facts: &Facts, hello: &Hello<'_>) {
        let address = format!("{}:{}", hello.host, hello.port);
        if self.duplicate_id.as_ref().is_none_or(|(known, _)| *known != address) {
            let text = format!(
                "The sentinel at {address} has the same id as this one. Remove the `sentinel myid` line from \
                 the configuration file of one of them and restart it."
            );
            self.log(Level::Warning, text);
        }
        self.duplicate_id = Some((address, facts.now));
    }

    fn learn_peer(&mut self, facts: &Facts, key: Key, hello: &Hello<'_>) -> Option<Key> {
        let address = self.resolve_cached(hello.host, hello.port)?;
        let peers = &self.masters[&key].peers;
        let known = peers.iter().find(|(_, peer)| peer.id == hello.id);
        if let Some((peer, known)) = known {
            let peer = *peer;
            if !known.address.is_same(&address) {
                let suffix = format!(" ip {} port {} for {}", hello.host, hello.port, hello.id);
                self.emit(Level::Notice, "+sentinel-address-switch", InstanceId::Master(key), &suffix);
                self.move_peer(InstanceId::Peer(key, peer), hello.id, &address);
                self.push_action(Action::Save { sync: true });
            }
            // sentinel.conf may also list this sentinel under a former id. It must not count or vote twice.
            let is_former = |it: &&Peer| it.id != hello.id && !it.has_received_hello && it.address.is_same(&address);
            if let Some(old) = self.masters[&key].peers.values().find(is_former).map(|it| it.id.clone()) {
                self.rename_peer(&old, hello.id);
                self.push_action(Action::Save { sync: true });
            }
            return Some(peer);
        }
        let replaced = peers.iter().find(|(_, peer)| peer.address.is_same(&address)).map(|(peer, _)| *peer);
        if let Some(replaced) = replaced {
            // The sentinel at this address has lost its configuration and has a new id. Reuse its entry, so that the
            // number of sentinels needed for a majority does not change.
            self.emit(Level::Notice, "+sentinel-invalid-addr", InstanceId::Peer(key, replaced), "");
            let old = self.masters[&key].peers[&replaced].id.clone();
            self.rename_peer(&old, hello.id);
        }
        let peer = self.masters[&key].find_peer(hello.id);
        let peer = peer.unwrap_or_else(|| self.add_peer(facts, key, hello.id.to_string(), address));
        self.probe_lease_support(InstanceId::Peer(key, peer));
        self.emit(Level::Notice, "+sentinel", InstanceId::Peer(key, peer), "");
        self.push_action(Action::Save { sync: true });
        Some(peer)
    }

    /// Updates the address of another sentinel in its entries under all masters that it monitors.
    fn move_peer(&mut self, instance: InstanceId, id: &str, address: &Address) {
        let mut moved = 0;
        for peer in self.masters.values_mut().flat_map(|master| master.peers.values_mut()) {
            if peer.id == id {
                peer.address = address.clone();
                moved += 1;
            }
        }
        if let Some(link) = self.instance_link_of(instance) {
            self.close(link, Purpose::Commands);
        }
        if moved > 1 {
            let suffix = format!(" {} additional matching instances", moved - 1);
            self.emit(Level::Notice, "+sentinel-address-update", instance, &suffix);
        }
    }

    fn rename_peer(&mut self, old: &str, new: &str) {
        let mut duplicates = Vec::new();
        for (key, master) in &mut self.masters {
            let Some(peer) = master.find_peer(old) else { continue };
            if master.find_peer(new).is_some() {
                let gone = master.peers.remove(&peer).expect("peer was found above");
                duplicates.push((gone.instance_link, InstanceId::Peer(*key, peer)));
            } else {
                let peer = master.peers.get_mut(&peer).expect("peer was found above");
                (peer.id, peer.vote, peer.supports_leases) = (new.to_string(), Vote::default(), None);
                peer.holds_elections = None;
            }
        }
        for (link, instance) in duplicates {
            self.release_instance_link(link, instance);
        }
    }

    pub(super) fn learn_epoch(&mut self, key: Key, epoch: u64) {
        if epoch > self.current_epoch {
            self.current_epoch = epoch;
            self.push_action(Action::Save { sync: true });
            self.emit_text(Level::Warning, "+new-epoch", key, epoch.to_string());
        }
    }

    fn learn_config(&mut self, facts: &Facts, key: Key, peer: Key, hello: &Hello<'_>) {
        let known_epoch = if self.fails_at(FailPoint::AdoptsOlderConfig) { 0 } else { self.masters[&key].config_epoch };
        if hello.config_epoch <= known_epoch {
            return self.record_epoch_conflict(facts, key, hello);
        }
        // If the master's hostname is not resolved yet, do not adopt the configuration epoch either. The next hello
        // carries both again.
        let Some(address) = self.resolve_cached(hello.master_host, hello.master_port) else { return };
        let master = self.masters.get_mut(&key).expect("master exists");
        debug_assert!(hello.config_epoch > known_epoch, "the higher epoch wins");
        master.config_epoch = hello.config_epoch;
        if master.server.address.is_same(&address) {
            // Adopt the master's hostname from the hello, even though the addresses match. They may match only because
            // the new master now has the IP address that is cached for the old hostname.
            if address.host.parse::<IpAddr>().is_err() {
                master.server.address = address;
            }
            // The newer epoch confirms the current master, so stop delaying the next failover attempt.
            master.backoff = None;
            if master.failover.as_ref().is_some_and(|failover| failover.epoch <= hello.config_epoch) {
                self.abandon_failover(key);
            }
            return self.push_action(Action::Save { sync: true });
        }
        let old = master.server.address.clone();
        self.emit(Level::Warning, "+config-update-from", InstanceId::Peer(key, peer), "");
        self.emit_switch_master(key, &address);
        self.switch_master(facts, key, address.clone());
        self.run_reconfig_script(key, "observer", &old, &address);
    }

    /// Records a hello that names a different master in the same configuration epoch. Epoch 0 is ignored: before the
    /// first failover, each sentinel uses the address that its administrator configured.
    fn record_epoch_conflict(&mut self, facts: &Facts, key: Key, hello: &Hello<'_>) {
        let epoch = self.masters[&key].config_epoch;
        if hello.config_epoch != epoch || epoch == 0 {
            return;
        }
        let Some(address) = self.resolve_cached(hello.master_host, hello.master_port) else { return };
        let master = self.masters.get_mut(&key).expect("master exists");
        if !master.current_address().is_same(&address) {
            let since = master.epoch_conflict_since().unwrap_or(facts.now);
            master.epoch_conflict = Some(EpochConflict { epoch, since, seen_at: facts.now });
        }
    }

    pub(super) fn emit_switch_master(&mut self, key: Key, to: &Address) {
        let master = &self.masters[&key];
        let host_and_port = |address| format!("{} {}", self.display_host(address), address.port);
        let text = format!("{} {} {}", master.name, host_and_port(&master.server.address), host_and_port(to));
        self.emit_text(Level::Warning, "+switch-master", key, text);
    }

    pub(super) fn run_reconfig_script(&mut self, key: Key, role: &str, from: &Address, to: &Address) {
        let master = &self.masters[&key];
        let Some(path) = master.config.client_reconfig_script.clone() else { return };
        let (from_ip, to_ip) = (self.display_host(from).into_owned(), self.display_host(to).into_owned());
        let ports = [from.port.to_string(), to.port.to_string()];
        let [from_port, to_port] = ports;
        let name = master.name.clone();
        let arguments = vec![name, role.to_string(), "start".to_string(), from_ip, from_port, to_ip, to_port];
        self.push_action(Action::Run(Script { path, arguments }));
    }

    /// Returns true if this sentinel and those that recently sent it a hello form a majority of all sentinels. This
    /// sentinel then knows the latest master address, because the hellos would have carried a newer one.
    pub(super) fn has_recent_majority(&self, facts: &Facts, master: &Master) -> bool {
        let limit = self.times.publish_period + self.times.publish_period / 2;
        let is_recent = |peer: &&Peer| peer.has_received_hello && facts.now.since(peer.hello_received_at) <= limit;
        1 + master.peers.values().filter(is_recent).count() >= master.majority()
    }

    /// Returns true if other sentinels may have replaced the master although no hello has announced that. With
    /// discovery, their hellos also arrive through the server that they have promoted.
    pub(super) fn may_miss_failover(&self, facts: &Facts, master: &Master) -> bool {
        let knows_quorum = master.peers.len() + 1 >= master.config.quorum as usize;
        !(self.settings.discovery || knows_quorum && self.has_recent_majority(facts, master))
    }
}
