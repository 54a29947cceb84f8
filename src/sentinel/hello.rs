//! Greetings: how sentinels find each other, and spread which server is the master.
//!
//! *Duty:* say where this sentinel is and what it holds for the configuration; take over what is newer. *Does not know:*
//! elections. *Invariants:* the configuration with the higher epoch wins, and is taken over as a whole. *Counterpart in C
//! Redis:* `sentinelSendHello`, `sentinelProcessHelloMessage`.

use ::core::net::IpAddr;

use super::core::{Action, Address, Facts, Level, Purpose, Script, Sentinel};
use super::failover::Failover;
use super::instance::{Key, Master, Peer, Vote, Who};
use super::keeping::Rival;
use super::lines::{GREETINGS, Line, Question};
use crate::base::millis::Millis;
use crate::base::num;

/// Returns the sender's id if this PUBLISH is the hello of a sentinel.
pub fn hello_sender<'a>(channel: &[u8], message: &'a [u8]) -> Option<&'a str> {
    (channel == GREETINGS).then(|| Greeting::read(message))?.map(|hello| hello.id)
}

/// A greeting, word for word.
struct Greeting<'a> {
    host: &'a str,
    port: u16,
    id: &'a str,
    current_epoch: u64,
    master: &'a str,
    master_host: &'a str,
    master_port: u16,
    config_epoch: u64,
}

impl<'a> Greeting<'a> {
    fn read(text: &'a [u8]) -> Option<Greeting<'a>> {
        let words: Vec<&str> = std::str::from_utf8(text).ok()?.split(',').collect();
        let [host, port, id, current_epoch, master, master_host, master_port, config_epoch] = words[..] else {
            return None;
        };
        let epoch = |word: &str| num::parse_u64(word.as_bytes());
        Some(Greeting {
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
    /// Publishes a greeting at an instance. Other sentinels hear it there, or are addressed themselves.
    pub(super) fn greet(&mut self, facts: &Facts, who: Who) {
        let local = self.line_of(who).and_then(|key| self.lines[&key].commands.as_ref()?.local);
        let (Some(local), Some(master)) = (local, self.masters.get(&who.master())) else { return };
        // PUBLISH would block on a master that is paused for a handover, and delay the commands that follow it.
        let is_pausing = |it: &Failover| it.is_forced && it.promoted.is_some() && !it.is_promoted();
        if matches!(who, Who::Master(_)) && master.failover.as_ref().is_some_and(is_pausing) {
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
            self.shown(address),
            address.port,
            master.config_epoch
        );
        self.before_hello(facts, who);
        if self.ask(who, Question::None, vec![b"PUBLISH".to_vec(), GREETINGS.to_vec(), text.into_bytes()]) {
            *self.greeted_at_mut(who) = Some(facts.now);
        }
    }

    fn greeted_at_mut(&mut self, who: Who) -> &mut Option<Millis> {
        let master = self.masters.get_mut(&who.master()).expect("it was greeted");
        match who {
            Who::Master(_) => &mut master.server.greeted_at,
            Who::Replica(_, key) => &mut master.replicas.get_mut(&key).expect("it was greeted").server.greeted_at,
            Who::Peer(_, key) => &mut master.peers.get_mut(&key).expect("it was greeted").greeted_at,
        }
    }

    /// There is news for everybody.
    pub(super) fn greet_all(&mut self, facts: &Facts, key: Key) {
        let Some(master) = self.masters.get(&key) else { return };
        let replicas = master.replicas.keys().map(|replica| Who::Replica(key, *replica));
        let peers = master.peers.keys().map(|peer| Who::Peer(key, *peer));
        for who in peers.chain(replicas).chain([Who::Master(key)]).collect::<Vec<_>>() {
            self.greet(facts, who);
        }
    }

    /// What another sentinel has published, here or where this one is subscribed.
    pub fn on_greeting(&mut self, facts: &Facts, text: &[u8]) {
        let Some(greeting) = Greeting::read(text) else { return };
        let Some(key) = self.find_master(greeting.master) else { return };
        if greeting.id == self.id {
            return self.check_double(facts, &greeting);
        }
        let Some(peer) = self.learn_peer(facts, key, &greeting) else { return };
        self.learn_epoch(key, greeting.current_epoch);
        self.learn_config(facts, key, peer, &greeting);
        // Another configuration may have put the replicas in other places, but the sentinels stay.
        if let Some(peer) = self.masters.get_mut(&key).and_then(|master| master.peers.get_mut(&peer)) {
            (peer.heard_at, peer.has_greeted) = (facts.now, true);
        }
    }

    /// A copied configuration gives two sentinels one id; neither hears the other then.
    fn check_double(&mut self, facts: &Facts, greeting: &Greeting<'_>) {
        let settings = &self.settings;
        let port = if settings.announce_port == 0 { settings.port } else { settings.announce_port };
        let is_local = |line: &Line| {
            let local = line.commands.as_ref().and_then(|conn| conn.local);
            local.is_some_and(|local| local.to_string() == greeting.host)
        };
        let is_own_host = settings.announce_ip == greeting.host || self.lines.values().any(is_local);
        if greeting.port == port && is_own_host {
            return;
        }
        let shown = format!("{}:{}", greeting.host, greeting.port);
        if self.double.as_ref().is_none_or(|(known, _)| *known != shown) {
            let text = format!(
                "The sentinel at {shown} has the same id as this one. Take the line `sentinel myid` out of the \
                 configuration file of one of them and start it again."
            );
            self.log(Level::Warning, text);
        }
        self.double = Some((shown, facts.now));
    }

    fn learn_peer(&mut self, facts: &Facts, key: Key, greeting: &Greeting<'_>) -> Option<Key> {
        let address = self.locate(greeting.host, greeting.port)?;
        let peers = &self.masters[&key].peers;
        let known = peers.iter().find(|(_, peer)| peer.id == greeting.id);
        if let Some((peer, known)) = known {
            let peer = *peer;
            if !known.address.is_same(&address) {
                let more = format!(" ip {} port {} for {}", greeting.host, greeting.port, greeting.id);
                self.tell(Level::Notice, "+sentinel-address-switch", Who::Master(key), &more);
                self.move_peer(Who::Peer(key, peer), greeting.id, &address);
                self.act(Action::Save { sync: true });
            }
            return Some(peer);
        }
        let replaced = peers.iter().find(|(_, peer)| peer.address.is_same(&address)).map(|(peer, _)| *peer);
        if let Some(replaced) = replaced {
            // The one that was there has lost its configuration. It keeps its seat: the majority stays what it was.
            self.tell(Level::Notice, "+sentinel-invalid-addr", Who::Peer(key, replaced), "");
            let old = self.masters[&key].peers[&replaced].id.clone();
            self.rename_peer(&old, greeting.id);
        }
        let peer = self.masters[&key].find_peer(greeting.id);
        let peer = peer.unwrap_or_else(|| self.enter_peer(facts, key, greeting.id.to_string(), address));
        self.ask_for_make(Who::Peer(key, peer));
        self.tell(Level::Notice, "+sentinel", Who::Peer(key, peer), "");
        self.act(Action::Save { sync: true });
        Some(peer)
    }

    /// A sentinel greets from a new address, which holds for all masters that it watches.
    fn move_peer(&mut self, who: Who, id: &str, address: &Address) {
        let mut moved = 0;
        for peer in self.masters.values_mut().flat_map(|master| master.peers.values_mut()) {
            if peer.id == id {
                peer.address = address.clone();
                moved += 1;
            }
        }
        if let Some(line) = self.line_of(who) {
            self.close(line, Purpose::Commands);
        }
        if moved > 1 {
            let more = format!(" {} additional matching instances", moved - 1);
            self.tell(Level::Notice, "+sentinel-address-update", who, &more);
        }
    }

    fn rename_peer(&mut self, old: &str, new: &str) {
        let mut doubles = Vec::new();
        for (key, master) in &mut self.masters {
            let Some(peer) = master.find_peer(old) else { continue };
            if master.find_peer(new).is_some() {
                let gone = master.peers.remove(&peer).expect("it was found");
                doubles.push((gone.line, Who::Peer(*key, peer)));
            } else {
                let peer = master.peers.get_mut(&peer).expect("it was found");
                (peer.id, peer.vote, peer.gives_leases) = (new.to_string(), Vote::default(), None);
            }
        }
        for (line, who) in doubles {
            self.leave_line(line, who);
        }
    }

    pub(super) fn learn_epoch(&mut self, key: Key, epoch: u64) {
        if epoch > self.current_epoch {
            self.current_epoch = epoch;
            self.act(Action::Save { sync: true });
            self.tell_text(Level::Warning, "+new-epoch", key, epoch.to_string());
        }
    }

    fn learn_config(&mut self, facts: &Facts, key: Key, peer: Key, greeting: &Greeting<'_>) {
        let master = &self.masters[&key];
        if greeting.config_epoch <= master.config_epoch {
            return self.note_rival(facts, key, greeting);
        }
        // Without its address the epoch is worth nothing: the next greeting brings both again.
        let Some(address) = self.locate(greeting.master_host, greeting.master_port) else { return };
        let master = self.masters.get_mut(&key).expect("it was there a moment ago");
        master.config_epoch = greeting.config_epoch;
        if master.server.address.is_same(&address) {
            // The cached IP address of the old name may have been reassigned to the new master.
            if address.host.parse::<IpAddr>().is_err() {
                master.server.address = address;
            }
            // That one stays is settled.
            master.rest = None;
            if master.failover.as_ref().is_some_and(|failover| failover.epoch <= greeting.config_epoch) {
                self.abandon_failover(key);
            }
            return self.act(Action::Save { sync: true });
        }
        let old = master.server.address.clone();
        self.tell(Level::Warning, "+config-update-from", Who::Peer(key, peer), "");
        self.tell_switch(key, &address);
        self.switch_master(facts, key, address.clone());
        self.run_reconfig_script(key, "observer", &old, &address);
    }

    /// Before the first failover each sentinel has the address that its administrator gave it.
    fn note_rival(&mut self, facts: &Facts, key: Key, greeting: &Greeting<'_>) {
        let epoch = self.masters[&key].config_epoch;
        if greeting.config_epoch != epoch || epoch == 0 {
            return;
        }
        let Some(address) = self.locate(greeting.master_host, greeting.master_port) else { return };
        let master = self.masters.get_mut(&key).expect("it was there a moment ago");
        if !master.current_address().is_same(&address) {
            let since = master.rivalled_since().unwrap_or(facts.now);
            master.rival = Some(Rival { epoch, since, seen_at: facts.now });
        }
    }

    pub(super) fn tell_switch(&mut self, key: Key, to: &Address) {
        let master = &self.masters[&key];
        let shown = |address| format!("{} {}", self.shown(address), address.port);
        let text = format!("{} {} {}", master.name, shown(&master.server.address), shown(to));
        self.tell_text(Level::Warning, "+switch-master", key, text);
    }

    pub(super) fn run_reconfig_script(&mut self, key: Key, role: &str, from: &Address, to: &Address) {
        let master = &self.masters[&key];
        let Some(path) = master.rules.client_reconfig_script.clone() else { return };
        let (from_ip, to_ip) = (self.shown(from).into_owned(), self.shown(to).into_owned());
        let ports = [from.port.to_string(), to.port.to_string()];
        let [from_port, to_port] = ports;
        let name = master.name.clone();
        let arguments = vec![name, role.to_string(), "start".to_string(), from_ip, from_port, to_ip, to_port];
        self.act(Action::Run(Script { path, arguments }));
    }

    /// Whether a majority was heard a moment ago, this sentinel counted: what is known here is what holds then.
    pub(super) fn hears_majority(&self, facts: &Facts, master: &Master) -> bool {
        let limit = self.times.publish_period + self.times.publish_period / 2;
        let is_heard = |peer: &&Peer| peer.has_greeted && facts.now.since(peer.heard_at) <= limit;
        1 + master.peers.values().filter(is_heard).count() >= master.majority()
    }
}
