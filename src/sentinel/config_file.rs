//! The `sentinel …` lines of sentinel.conf: where everything stands that must outlive a restart.
//!
//! *Duty:* [`Sentinel::read_line`] takes them in, [`Sentinel::lines`] gives them out, as Redis writes them. *Does not
//! know:* the file, its comments, other directives. *Invariants:* what is written can be read, by Redis too. *Counterpart
//! in C Redis:* `sentinelHandleConfiguration`, `rewriteConfigSentinelOption`.

use std::collections::BTreeSet;

use super::core::{Address, Facts, Sentinel};
use super::instance::{Key, Master};
use crate::base::num;
use crate::base::quote;

/// When a line has its turn, whatever its place in the file: first what holds for all, then the masters, then the rest.
pub fn turn(words: &[Vec<u8>]) -> u8 {
    const FIRST: [&[u8]; 9] = [
        b"announce-ip",
        b"announce-port",
        b"deny-scripts-reconfig",
        b"sentinel-user",
        b"sentinel-pass",
        b"current-epoch",
        b"myid",
        b"resolve-hostnames",
        b"announce-hostnames",
    ];
    let name = words.first().map(|word| word.to_ascii_lowercase()).unwrap_or_default();
    match () {
        () if FIRST.contains(&name.as_slice()) => 0,
        () if name == b"monitor" => 1,
        () => 2,
    }
}

/// The host that a line names. If it is a name, [`Sentinel::set_address`] must say first where it leads.
pub fn host(words: &[Vec<u8>]) -> Option<&[u8]> {
    let name = words.first()?.to_ascii_lowercase();
    let has_host = matches!(name.as_slice(), b"monitor" | b"known-replica" | b"known-slave" | b"known-sentinel");
    words.get(2).filter(|_| has_host).map(Vec::as_slice)
}

/// A number as C reads it: what is none is 0.
fn number(word: &[u8]) -> i64 {
    let digits = word.iter().enumerate().take_while(|(at, b)| b.is_ascii_digit() || (*at == 0 && **b == b'-')).count();
    let zeros = word[..digits].iter().take_while(|b| **b == b'0').count();
    num::parse_i64(&word[zeros.min(digits.saturating_sub(1))..digits]).unwrap_or(0)
}

fn yes(word: &[u8], option: &str) -> Result<bool, String> {
    match word.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err(format!("Please specify yes or no for the {option}.")),
    }
}

fn text(word: &[u8]) -> Result<String, String> {
    String::from_utf8(word.to_vec()).map_err(|_| "This is no text in UTF-8.".to_string())
}

impl Sentinel {
    /// One line, without the word `sentinel`. Lines come in the order of their [`turn`].
    pub fn read_line(&mut self, facts: &Facts, words: &[Vec<u8>]) -> Result<(), String> {
        let unknown = || Err("Unrecognized sentinel configuration statement.".to_string());
        let Some((name, values)) = words.split_first() else { return unknown() };
        let name = name.to_ascii_lowercase();
        match (name.as_slice(), values) {
            (b"announce-ip", [ip]) => self.settings.announce_ip = text(ip)?,
            (b"announce-port", [port]) => {
                self.settings.announce_port = u16::try_from(number(port)).map_err(|_| "Invalid port number.")?;
            }
            (b"deny-scripts-reconfig", [word]) => {
                self.settings.deny_scripts_reconfig = yes(word, "deny-scripts-reconfig options")?;
            }
            (b"resolve-hostnames", [word]) => self.settings.resolve_hostnames = yes(word, "resolve-hostnames option")?,
            (b"announce-hostnames", [word]) => {
                self.settings.announce_hostnames = yes(word, "announce-hostnames option")?;
            }
            (b"sentinel-user", [word]) => self.settings.peer_user = (!word.is_empty()).then(|| word.clone()),
            (b"sentinel-pass", [word]) => self.settings.peer_password = (!word.is_empty()).then(|| word.clone()),
            (b"current-epoch", [epoch]) => {
                self.current_epoch = self.current_epoch.max(num::parse_u64_lax(epoch).unwrap_or(0));
            }
            (b"myid", [id]) if id.len() == 40 && id.is_ascii() => self.id = text(id)?,
            (b"myid", [_]) => return Err("Malformed Sentinel id in myid option.".to_string()),
            (b"monitor", [name, host, port, quorum]) => {
                let (name, quorum) = (text(name)?, number(quorum));
                let address = self.read_address(host, port)?;
                self.enter_master(facts, &name, address, quorum)?;
            }
            (_, [master, values @ ..]) if !values.is_empty() && turn(words) == 2 => {
                let Some(key) = text(master).ok().and_then(|master| self.find_master(&master)) else {
                    let known = is_known(&name);
                    return if known { Err("No such master with specified name.".to_string()) } else { unknown() };
                };
                return self.read_of_master(facts, key, &name, values);
            }
            _ => return unknown(),
        }
        Ok(())
    }

    fn read_address(&self, host: &[u8], port: &[u8]) -> Result<Address, String> {
        let port = u16::try_from(number(port)).map_err(|_| "Invalid port number.")?;
        let host = text(host)?;
        let by_name = self.names.get(&host).copied().filter(|_| self.settings.resolve_hostnames);
        let ip = host.parse().ok().or(by_name).ok_or("Can't resolve instance hostname.")?;
        Ok(Address { host, ip, port })
    }

    fn read_of_master(&mut self, facts: &Facts, key: Key, name: &[u8], values: &[Vec<u8>]) -> Result<(), String> {
        match (name, values) {
            (b"known-replica" | b"known-slave", [host, port]) => {
                let address = self.read_address(host, port)?;
                // Duplicates are skipped: release 0.1.0 wrote some, and two names can resolve to one address.
                self.enter_replica(facts, key, address);
            }
            // Older versions wrote it without an id; it will greet.
            (b"known-sentinel", [_, _]) => {}
            (b"known-sentinel", [host, port, id]) => {
                let (address, id) = (self.read_address(host, port)?, text(id)?);
                if self.masters[&key].find_peer(&id).is_some() {
                    return Err("Duplicate runid for sentinel.".to_string());
                }
                self.enter_peer(facts, key, id, address);
            }
            _ => return self.read_rule(facts, key, name, values),
        }
        Ok(())
    }

    fn read_rule(&mut self, facts: &Facts, key: Key, name: &[u8], values: &[Vec<u8>]) -> Result<(), String> {
        let master = self.masters.get_mut(&key).expect("it was found by name");
        let rules = &mut master.rules;
        let time = |word: &[u8]| Some(number(word)).filter(|ms| *ms > 0).ok_or("negative or zero time parameter.");
        let program = |word: &[u8], what: &str| {
            let path = text(word)?;
            let is_there = (facts.is_program)(&path);
            is_there.then_some(Some(path)).ok_or(format!("{what} script seems non existing or non executable."))
        };
        match (name, values) {
            (b"down-after-milliseconds", [ms]) => rules.down_after = time(ms)?,
            (b"failover-timeout", [ms]) => rules.failover_timeout = time(ms)?,
            (b"parallel-syncs", [count]) => rules.parallel_syncs = number(count),
            (b"notification-script", [path]) => rules.notification_script = program(path, "Notification")?,
            (b"client-reconfig-script", [path]) => {
                rules.client_reconfig_script = program(path, "Client reconfiguration")?;
            }
            (b"lease", [word]) => rules.lease = yes(word, "lease option")?,
            (b"auth-pass", [word]) => rules.auth_pass = Some(word.clone()),
            (b"auth-user", [word]) => rules.auth_user = Some(word.clone()),
            (b"master-reboot-down-after-period" | b"primary-reboot-down-after-period", [ms]) => {
                let ms = Some(number(ms)).filter(|ms| *ms >= 0);
                rules.reboot_down_after = ms.ok_or("negative time parameter.")?;
            }
            (b"rename-command", [old, new]) => {
                let names = (old.clone(), new.clone());
                if rules.renamed.insert(old.to_ascii_lowercase(), names).is_some() {
                    return Err("Same command renamed multiple times with rename-command.".to_string());
                }
            }
            (b"config-epoch", [epoch]) => {
                master.config_epoch = num::parse_u64_lax(epoch).unwrap_or(0);
                self.current_epoch = self.current_epoch.max(master.config_epoch);
            }
            (b"leader-epoch", [epoch]) => master.vote.epoch = num::parse_u64_lax(epoch).unwrap_or(0),
            _ => return Err("Unrecognized sentinel configuration statement.".to_string()),
        }
        Ok(())
    }

    /// All lines that must be in the file, each with the word `sentinel`.
    pub fn lines(&self) -> Vec<Vec<u8>> {
        let settings = &self.settings;
        let mut lines = Lines(Vec::new());
        lines.add("myid", &[self.id.as_bytes()]);
        if !settings.deny_scripts_reconfig {
            lines.add("deny-scripts-reconfig", &[b"no"]);
        }
        if settings.resolve_hostnames {
            lines.add("resolve-hostnames", &[b"yes"]);
        }
        if settings.announce_hostnames {
            lines.add("announce-hostnames", &[b"yes"]);
        }
        for master in self.masters.values() {
            self.add_master(&mut lines, master);
        }
        lines.add("current-epoch", &[self.current_epoch.to_string().as_bytes()]);
        if !settings.announce_ip.is_empty() {
            lines.add("announce-ip", &[settings.announce_ip.as_bytes()]);
        }
        if settings.announce_port != 0 {
            lines.add("announce-port", &[settings.announce_port.to_string().as_bytes()]);
        }
        if let Some(user) = &settings.peer_user {
            lines.add("sentinel-user", &[user]);
        }
        if let Some(password) = &settings.peer_password {
            lines.add("sentinel-pass", &[password]);
        }
        lines.0
    }

    fn add_master(&self, lines: &mut Lines, master: &Master) {
        let (rules, name, times) = (&master.rules, master.name.as_bytes(), &self.times);
        let current = master.current_address();
        // A name can be read back only with `resolve-hostnames yes`.
        let host_and_port = |address: &Address| match self.settings.resolve_hostnames {
            true => (self.shown(address).into_owned(), address.port.to_string()),
            false => (address.ip.to_string(), address.port.to_string()),
        };
        let (host, port) = host_and_port(current);
        lines.add("monitor", &[name, host.as_bytes(), port.as_bytes(), rules.quorum.to_string().as_bytes()]);
        let mut number = |option: &str, value: i64, usual: i64| {
            if value != usual {
                lines.add(option, &[name, value.to_string().as_bytes()]);
            }
        };
        number("down-after-milliseconds", rules.down_after, times.default_down_after);
        number("failover-timeout", rules.failover_timeout, times.default_failover_timeout);
        number("parallel-syncs", rules.parallel_syncs, 1);
        number("master-reboot-down-after-period", rules.reboot_down_after, 0);
        let texts = [
            ("notification-script", rules.notification_script.as_deref().map(str::as_bytes)),
            ("client-reconfig-script", rules.client_reconfig_script.as_deref().map(str::as_bytes)),
            ("auth-pass", rules.auth_pass.as_deref()),
            ("auth-user", rules.auth_user.as_deref()),
        ];
        for (option, value) in texts {
            if let Some(value) = value {
                lines.add(option, &[name, value]);
            }
        }
        if rules.lease {
            lines.add("lease", &[name, b"yes"]);
        }
        lines.add("config-epoch", &[name, master.config_epoch.to_string().as_bytes()]);
        lines.add("leader-epoch", &[name, master.vote.epoch.to_string().as_bytes()]);
        // During a failover the old master is written as a replica. Redis refuses a file that has an address twice.
        let mut written = BTreeSet::from([(host, port)]);
        for server in master.replicas.values().map(|replica| &replica.server).chain([&master.server]) {
            let (host, port) = host_and_port(&server.address);
            if !written.insert((host.clone(), port.clone())) {
                continue;
            }
            lines.add("known-replica", &[name, host.as_bytes(), port.as_bytes()]);
        }
        for peer in master.peers.values() {
            let (host, port) = host_and_port(&peer.address);
            lines.add("known-sentinel", &[name, host.as_bytes(), port.as_bytes(), peer.id.as_bytes()]);
        }
        for (old, new) in rules.renamed.values() {
            lines.add("rename-command", &[name, old, new]);
        }
    }
}

fn is_known(name: &[u8]) -> bool {
    const OF_MASTERS: [&[u8]; 16] = [
        b"lease",
        b"down-after-milliseconds",
        b"failover-timeout",
        b"parallel-syncs",
        b"notification-script",
        b"client-reconfig-script",
        b"auth-pass",
        b"auth-user",
        b"config-epoch",
        b"leader-epoch",
        b"known-slave",
        b"known-replica",
        b"known-sentinel",
        b"rename-command",
        b"master-reboot-down-after-period",
        b"primary-reboot-down-after-period",
    ];
    OF_MASTERS.contains(&name)
}

struct Lines(Vec<Vec<u8>>);

impl Lines {
    fn add(&mut self, option: &str, words: &[&[u8]]) {
        let mut line = format!("sentinel {option}").into_bytes();
        for word in words {
            line.push(b' ');
            // Redis puts everything plain. What would not be read again as the same word needs quotes.
            match quote::split_args(word).is_some_and(|args| args.len() == 1 && args[0] == *word) {
                true => line.extend_from_slice(word),
                false => quote::repr(&mut line, word),
            }
        }
        self.0.push(line);
    }
}
