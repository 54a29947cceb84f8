//! Admin commands: SENTINEL MONITOR, REMOVE, SET, RESET, CKQUORUM, CONFIG and SIMULATE-FAILURE.
//!
//! Validates and executes each command, and returns the same errors as Redis. The caller parses the arguments, except
//! for the options of SET and CONFIG.
//!
//! Counterpart in C Redis: the branches of `sentinelCommand`, `sentinelSetCommand`, `sentinelConfigSetCommand`.

use redstart_base::glob::{self, Case};
use redstart_base::num;

use super::core::{Action, Address, Facts, Level, Purpose, Refusal, Sentinel, SimulatedFailure};
use super::instance::{InstanceId, Key, Master};
use super::settings::{LeaseMode, bad_value};

const NO_MASTER: &str = "ERR No such master with that name";
const DENIED: &str = "ERR Reconfiguration of scripts path is denied for security reasons. To allow it, start the \
    sentinel with 'sentinel deny-scripts-reconfig no'.";

impl Sentinel {
    fn master_key(&self, name: &str) -> Result<Key, Refusal> {
        self.find_master(name).ok_or_else(|| Refusal(NO_MASTER.to_string()))
    }

    /// Handles SENTINEL MONITOR: starts monitoring a master.
    pub fn monitor(&mut self, facts: &Facts, name: &str, address: Address, quorum: i64) -> Result<(), Refusal> {
        let key = self.add_master(facts, name, address, quorum).map_err(|text| Refusal(format!("ERR {text}")))?;
        self.push_action(Action::Save { sync: true });
        self.emit_monitor(key);
        Ok(())
    }

    fn emit_monitor(&mut self, key: Key) {
        let quorum = self.masters[&key].config.quorum;
        self.emit(Level::Warning, "+monitor", InstanceId::Master(key), &format!(" quorum {quorum}"));
    }

    /// Logs the sentinel's id and emits `+monitor` for each master. Called once the configuration has been loaded.
    pub fn start(&mut self) {
        self.log(Level::Warning, format!("Sentinel ID is {}", self.id));
        for key in self.masters.keys().copied().collect::<Vec<_>>() {
            self.emit_monitor(key);
        }
    }

    /// Notifies all masters that this sentinel is shutting down, so that they do not wait for it to renew their write
    /// leases.
    pub fn stop(&mut self) {
        for key in self.masters.keys().copied().collect::<Vec<_>>() {
            self.send_lease_leave(key);
        }
    }

    /// Handles SENTINEL REMOVE: stops monitoring a master.
    pub fn remove(&mut self, name: &str) -> Result<(), Refusal> {
        let key = self.master_key(name)?;
        self.emit(Level::Warning, "-monitor", InstanceId::Master(key), "");
        self.send_lease_leave(key);
        self.drop_replicas(key);
        self.drop_peers(key);
        if let Some(master) = self.masters.get(&key) {
            self.release_instance_link(master.server.instance_link, InstanceId::Master(key));
        }
        self.masters.remove(&key);
        self.push_action(Action::Save { sync: true });
        Ok(())
    }

    /// Handles SENTINEL RESET: discards the discovered state of the masters whose names match `pattern`. A master
    /// that has become a replica of a known server is replaced by that server. Returns the number of masters reset.
    pub fn reset(&mut self, facts: &Facts, pattern: &[u8]) -> usize {
        let matches = |master: &Master| glob::matches(pattern, master.name.as_bytes(), Case::Sensitive);
        let found: Vec<_> = self.masters.iter().filter(|(_, master)| matches(master)).map(|(key, _)| *key).collect();
        for key in &found {
            // Without discovery, this sentinel would never find the others again, and would be a majority by itself.
            if self.settings.discovery {
                self.drop_peers(*key);
            }
            // Only a master lists the group's servers, so a sentinel that is left with a replica would not find them.
            let master = &self.masters[key];
            let from = master.server.address.clone();
            let promoted = Some(master.current_address().clone()).filter(|address| *address != from);
            let to = promoted.or_else(|| self.upstream_address(master));
            let removed: Vec<_> = master.replicas.values().map(|it| (it.server.address.clone(), facts.now)).collect();
            self.reset_master(facts, *key);
            let master = self.masters.get_mut(key).expect("master exists");
            master.group_id = None;
            master.removed_by_reset.extend(removed);
            self.emit(Level::Warning, "+reset-master", InstanceId::Master(*key), "");
            if let Some(to) = to {
                self.emit_switch_master(*key, &to);
                self.run_reconfig_script(*key, "observer", &from, &to);
                self.masters.get_mut(key).expect("master exists").server.address = to;
            }
        }
        if !found.is_empty() {
            self.push_action(Action::Save { sync: true });
        }
        found.len()
    }

    /// Handles SENTINEL SET, given the arguments after the master name. Options that precede an invalid one remain
    /// applied.
    pub fn set(&mut self, facts: &Facts, name: &str, args: &[Vec<u8>]) -> Result<(), Refusal> {
        let key = self.master_key(name)?;
        let (mut rest, mut result) = (args, Ok(()));
        while let [option, ..] = rest {
            let used = match self.set_one(facts, key, rest) {
                Ok(used) => used,
                Err(refusal) => {
                    result = Err(refusal);
                    break;
                }
            };
            let mut shown: Vec<_> = rest[..used].iter().map(|word| String::from_utf8_lossy(word)).collect();
            if option.eq_ignore_ascii_case(b"auth-pass") {
                shown[1] = "******".into();
            }
            self.emit(Level::Warning, "+set", InstanceId::Master(key), &format!(" {}", shown.join(" ")));
            if option.to_ascii_lowercase().starts_with(b"auth-") {
                self.drop_server_links(key);
            }
            rest = &rest[used..];
        }
        if rest.len() < args.len() {
            self.push_action(Action::Save { sync: true });
        }
        result
    }

    /// Closes the connections to a master and its replicas, so that they are reopened with the new credentials.
    fn drop_server_links(&mut self, key: Key) {
        let Some(master) = self.masters.get(&key) else { return };
        let replicas = master.replicas.values().map(|replica| replica.server.instance_link);
        for link in replicas.chain([master.server.instance_link]).collect::<Vec<_>>() {
            self.close(link, Purpose::Commands);
            self.close(link, Purpose::PubSub);
        }
    }

    /// Applies the first option in `args`. Returns the number of arguments consumed.
    fn set_one(&mut self, facts: &Facts, key: Key, args: &[Vec<u8>]) -> Result<usize, Refusal> {
        let option = String::from_utf8_lossy(&args[0]).into_owned();
        let unknown = format!("ERR Unknown option or number of arguments for SENTINEL SET '{option}'");
        let Some(value) = args.get(1) else { return Err(Refusal(unknown)) };
        let is_denied = self.settings.deny_scripts_reconfig;
        let config = &mut self.masters.get_mut(&key).expect("master was found by name").config;
        let number =
            |min: i64| num::parse_i64(value).filter(|n| *n >= min).ok_or_else(|| bad_value("SET", value, &option));
        let text = || (!value.is_empty()).then(|| value.clone());
        let script = |what: &str| {
            let path = String::from_utf8_lossy(value).into_owned();
            match () {
                () if is_denied => Err(Refusal(DENIED.to_string())),
                () if path.is_empty() => Ok(None),
                () if (facts.is_executable)(&path) => Ok(Some(path)),
                () => Err(Refusal(format!("ERR {what} script seems non existing or non executable"))),
            }
        };
        match args[0].to_ascii_lowercase().as_slice() {
            b"down-after-milliseconds" => config.down_after = number(1)?,
            b"failover-timeout" => config.failover_timeout = number(1)?,
            b"parallel-syncs" => config.parallel_syncs = number(1)?,
            b"quorum" => {
                let quorum = u32::try_from(number(1)?).map_err(|_| bad_value("SET", value, &option))?;
                config.quorum = quorum;
            }
            b"master-reboot-down-after-period" | b"primary-reboot-down-after-period" => {
                config.reboot_down_after = number(0)?;
            }
            b"lease" => config.lease = LeaseMode::parse(value).ok_or_else(|| bad_value("SET", value, &option))?,
            b"notification-script" => config.notification_script = script("Notification")?,
            b"client-reconfig-script" => config.client_reconfig_script = script("Client reconfiguration")?,
            b"auth-pass" => config.auth_pass = text(),
            b"auth-user" => config.auth_user = text(),
            b"rename-command" => {
                let new = args.get(2).ok_or(Refusal(unknown))?;
                if let Some(empty) = [value, new].into_iter().find(|name| name.is_empty()) {
                    return Err(bad_value("SET", empty, &option));
                }
                let old = value.to_ascii_lowercase();
                config.renamed.remove(&old);
                if !value.eq_ignore_ascii_case(new) {
                    config.renamed.insert(old, (value.clone(), new.clone()));
                }
                return Ok(3);
            }
            _ => return Err(Refusal(unknown)),
        }
        Ok(2)
    }

    /// Handles SENTINEL CKQUORUM: checks that enough sentinels are reachable to reach the quorum and to elect a leader.
    pub fn check_quorum(&self, name: &str) -> Result<String, Refusal> {
        let master = &self.masters[&self.master_key(name)?];
        let usable = 1 + master.peers.values().filter(|peer| peer.down_since.is_none()).count();
        let mut problems = Vec::new();
        if usable < master.config.quorum as usize {
            problems.push("Not enough available Sentinels to reach the specified quorum for this master");
        }
        if usable < master.majority() {
            problems.push("Not enough available Sentinels to reach the majority and authorize a failover");
        }
        match problems.is_empty() {
            true => Ok(format!("OK {usable} usable Sentinels. Quorum and failover authorization can be reached")),
            false => Err(Refusal(format!("NOQUORUM {usable} usable Sentinels. {}", problems.join(". ")))),
        }
    }

    /// Handles SENTINEL SIMULATE-FAILURE.
    pub fn simulate_failure(&mut self, failure: SimulatedFailure) {
        self.simulated = failure;
        let prefix = "Failure simulation: this Sentinel will crash after";
        if failure.crash_after_election {
            self.log(Level::Warning, format!("{prefix} being successfully elected as failover leader"));
        }
        if failure.crash_after_promotion {
            self.log(Level::Warning, format!("{prefix} promoting the selected replica to master"));
        }
    }

    /// Handles SENTINEL CONFIG SET.
    pub fn config_set(&mut self, name: &[u8], value: &[u8]) -> Result<(), Refusal> {
        let shown = |bytes| String::from_utf8_lossy(bytes).into_owned();
        let bad = || Refusal(format!("ERR Invalid value '{}' to SENTINEL CONFIG SET '{}'", shown(value), shown(name)));
        let is_yes = || match value.to_ascii_lowercase().as_slice() {
            b"yes" => Ok(true),
            b"no" => Ok(false),
            _ => Err(bad()),
        };
        let text = || (!value.is_empty()).then(|| value.to_vec());
        let settings = &mut self.settings;
        match name.to_ascii_lowercase().as_slice() {
            b"resolve-hostnames" => settings.resolve_hostnames = is_yes()?,
            b"announce-hostnames" => settings.announce_hostnames = is_yes()?,
            b"discovery" => settings.discovery = is_yes()?,
            b"announce-ip" => settings.announce_ip = String::from_utf8(value.to_vec()).map_err(|_| bad())?,
            b"announce-port" => {
                let port = num::parse_u64(value).and_then(|port| u16::try_from(port).ok());
                settings.announce_port = port.ok_or_else(bad)?;
            }
            b"sentinel-user" => settings.peer_user = text(),
            b"sentinel-pass" => settings.peer_password = text(),
            _ => return Err(Refusal(format!("ERR Invalid argument '{}' to SENTINEL CONFIG SET", shown(name)))),
        }
        self.push_action(Action::Save { sync: true });
        if name.to_ascii_lowercase().starts_with(b"sentinel-") {
            // Reconnect to the other sentinels with the new credentials.
            let peers = self.masters.values().flat_map(|master| master.peers.values().map(|peer| peer.instance_link));
            for link in peers.collect::<Vec<_>>() {
                self.close(link, Purpose::Commands);
            }
        }
        Ok(())
    }

    /// Handles SENTINEL CONFIG GET.
    pub fn config_get(&self, pattern: &[u8]) -> Vec<(&'static str, String)> {
        let settings = &self.settings;
        let yes = |is: bool| if is { "yes" } else { "no" }.to_string();
        let text = |bytes: &Option<Vec<u8>>| String::from_utf8_lossy(bytes.as_deref().unwrap_or(b"")).into_owned();
        // Patterns match only the options that Redis has.
        if pattern.eq_ignore_ascii_case(b"discovery") {
            return vec![("discovery", yes(settings.discovery))];
        }
        let all = [
            ("resolve-hostnames", yes(settings.resolve_hostnames)),
            ("announce-hostnames", yes(settings.announce_hostnames)),
            ("announce-ip", settings.announce_ip.clone()),
            ("announce-port", settings.announce_port.to_string()),
            ("sentinel-user", text(&settings.peer_user)),
            ("sentinel-pass", text(&settings.peer_password)),
        ];
        all.into_iter().filter(|(name, _)| glob::matches(pattern, name.as_bytes(), Case::Insensitive)).collect()
    }
}
