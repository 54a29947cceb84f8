//! The `sentinel ...` lines of sentinel.conf, which hold all state that must survive a restart.
//!
//! [`Sentinel::read_line`] applies one line, and [`Sentinel::config_lines`] generates all lines in the format that
//! Redis writes. The caller handles the file itself, its comments and other directives.
//!
//! Invariants: both Redstart and Redis can read the generated lines.
//!
//! Counterpart in C Redis: `sentinelHandleConfiguration`, `rewriteConfigSentinelOption`.

use std::collections::BTreeSet;

use redstart_base::num;
use redstart_base::quote;

use super::core::{Address, Facts, Sentinel};
use super::instance::{Key, Master};
use super::settings::LeaseMode;
use crate::repl::group;

/// The id of an acknowledgement group is stored as the new name of this command, which does not exist. Redis and Valkey
/// would refuse to start from a file with an unknown option.
const GROUP_ID: &[u8] = b"ack-group-id";
const GENERATION: &[u8] = b"ack-group-generation";

/// Returns the order in which a sentinel.conf line is applied, regardless of its position in the file: 0 for global
/// options, 1 for `monitor`, 2 for everything else.
pub fn load_phase(args: &[Vec<u8>]) -> u8 {
    const GLOBAL_OPTIONS: [&[u8]; 10] = [
        b"announce-ip",
        b"announce-port",
        b"deny-scripts-reconfig",
        b"sentinel-user",
        b"sentinel-pass",
        b"current-epoch",
        b"myid",
        b"resolve-hostnames",
        b"announce-hostnames",
        b"discovery",
    ];
    let name = args.first().map(|arg| arg.to_ascii_lowercase()).unwrap_or_default();
    match () {
        () if GLOBAL_OPTIONS.contains(&name.as_slice()) => 0,
        () if name == b"monitor" => 1,
        () => 2,
    }
}

/// Returns the host argument of a sentinel.conf line, if any. A hostname must be resolved and passed to
/// [`Sentinel::set_address`] before the line is applied.
pub fn host(args: &[Vec<u8>]) -> Option<&[u8]> {
    let name = args.first()?.to_ascii_lowercase();
    let has_host = matches!(name.as_slice(), b"monitor" | b"known-replica" | b"known-slave" | b"known-sentinel");
    args.get(2).filter(|_| has_host).map(Vec::as_slice)
}

/// Parses a number like C's `atoi`: returns 0 if the argument does not start with a number.
fn number(arg: &[u8]) -> i64 {
    let digits = arg.iter().enumerate().take_while(|(at, b)| b.is_ascii_digit() || (*at == 0 && **b == b'-')).count();
    let zeros = arg[..digits].iter().take_while(|b| **b == b'0').count();
    num::parse_i64(&arg[zeros.min(digits.saturating_sub(1))..digits]).unwrap_or(0)
}

fn parse_yes_no(arg: &[u8], option: &str) -> Result<bool, String> {
    match arg.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err(format!("Please specify yes or no for the {option}.")),
    }
}

fn parse_utf8(arg: &[u8]) -> Result<String, String> {
    String::from_utf8(arg.to_vec()).map_err(|_| "The argument is not valid UTF-8.".to_string())
}

impl Sentinel {
    /// Applies one sentinel.conf line, given without the leading word `sentinel`. The caller must sort the lines by
    /// [`load_phase`].
    pub fn read_line(&mut self, facts: &Facts, args: &[Vec<u8>]) -> Result<(), String> {
        let unknown = || Err("Unrecognized sentinel configuration statement.".to_string());
        let Some((name, values)) = args.split_first() else { return unknown() };
        let name = name.to_ascii_lowercase();
        match (name.as_slice(), values) {
            (b"announce-ip", [ip]) => self.settings.announce_ip = parse_utf8(ip)?,
            (b"announce-port", [port]) => {
                self.settings.announce_port = u16::try_from(number(port)).map_err(|_| "Invalid port number.")?;
            }
            (b"deny-scripts-reconfig", [arg]) => {
                self.settings.deny_scripts_reconfig = parse_yes_no(arg, "deny-scripts-reconfig options")?;
            }
            (b"resolve-hostnames", [arg]) => {
                self.settings.resolve_hostnames = parse_yes_no(arg, "resolve-hostnames option")?
            }
            (b"announce-hostnames", [arg]) => {
                self.settings.announce_hostnames = parse_yes_no(arg, "announce-hostnames option")?;
            }
            (b"discovery", [arg]) => self.settings.discovery = parse_yes_no(arg, "discovery option")?,
            (b"sentinel-user", [arg]) => self.settings.peer_user = (!arg.is_empty()).then(|| arg.clone()),
            (b"sentinel-pass", [arg]) => self.settings.peer_password = (!arg.is_empty()).then(|| arg.clone()),
            (b"current-epoch", [epoch]) => {
                self.current_epoch = self.current_epoch.max(num::parse_u64_lax(epoch).unwrap_or(0));
            }
            (b"myid", [id]) if id.len() == 40 && id.is_ascii() => self.id = parse_utf8(id)?,
            (b"myid", [_]) => return Err("Malformed Sentinel id in myid option.".to_string()),
            (b"monitor", [name, host, port, quorum]) => {
                let (name, quorum) = (parse_utf8(name)?, number(quorum));
                let address = self.read_address(host, port)?;
                self.add_master(facts, &name, address, quorum)?;
            }
            (_, [master, values @ ..]) if !values.is_empty() && load_phase(args) == 2 => {
                let Some(key) = parse_utf8(master).ok().and_then(|master| self.find_master(&master)) else {
                    let known = is_master_option(&name);
                    return if known { Err("No such master with specified name.".to_string()) } else { unknown() };
                };
                return self.read_master_line(facts, key, &name, values);
            }
            _ => return unknown(),
        }
        Ok(())
    }

    fn read_address(&self, host: &[u8], port: &[u8]) -> Result<Address, String> {
        let port = u16::try_from(number(port)).map_err(|_| "Invalid port number.")?;
        Ok(self.cached_address(&parse_utf8(host)?, port).ok_or("Can't resolve instance hostname.")?)
    }

    fn read_master_line(&mut self, facts: &Facts, key: Key, name: &[u8], values: &[Vec<u8>]) -> Result<(), String> {
        match (name, values) {
            (b"known-replica" | b"known-slave", [host, port]) => {
                let address = self.read_address(host, port)?;
                // `add_replica` skips duplicate addresses: Redstart 0.1.0 wrote some, and two names can resolve to one
                // address.
                self.add_replica(facts, key, address);
            }
            // Older versions wrote this line without a sentinel id. Ignore it: that sentinel's hellos will announce it.
            (b"known-sentinel", [_, _]) => {}
            (b"known-sentinel", [host, port, id]) => {
                let (address, id) = (self.read_address(host, port)?, parse_utf8(id)?);
                match self.masters[&key].peers.values().find(|peer| peer.id == id) {
                    // An administrator may add the line of a sentinel that a hello has already announced.
                    Some(known) if known.address.is_same(&address) => {}
                    Some(_) => return Err("Duplicate runid for sentinel.".to_string()),
                    None => _ = self.add_peer(facts, key, id, address),
                }
            }
            _ => return self.read_master_option(facts, key, name, values),
        }
        Ok(())
    }

    fn read_master_option(&mut self, facts: &Facts, key: Key, name: &[u8], values: &[Vec<u8>]) -> Result<(), String> {
        let master = self.masters.get_mut(&key).expect("master was found by name");
        let config = &mut master.config;
        let time = |arg: &[u8]| Some(number(arg)).filter(|ms| *ms > 0).ok_or("negative or zero time parameter.");
        let program = |arg: &[u8], what: &str| {
            let path = parse_utf8(arg)?;
            let is_executable = (facts.is_executable)(&path);
            is_executable.then_some(Some(path)).ok_or(format!("{what} script seems non existing or non executable."))
        };
        match (name, values) {
            (b"down-after-milliseconds", [ms]) => config.down_after = time(ms)?,
            (b"failover-timeout", [ms]) => config.failover_timeout = time(ms)?,
            (b"parallel-syncs", [count]) => config.parallel_syncs = number(count),
            (b"notification-script", [path]) => config.notification_script = program(path, "Notification")?,
            (b"client-reconfig-script", [path]) => {
                config.client_reconfig_script = program(path, "Client reconfiguration")?;
            }
            (b"lease", [arg]) => {
                config.lease = LeaseMode::parse(arg).ok_or("Please specify auto, yes or no for the lease option.")?;
            }
            (b"auth-pass", [arg]) => config.auth_pass = Some(arg.clone()),
            (b"auth-user", [arg]) => config.auth_user = Some(arg.clone()),
            (b"master-reboot-down-after-period" | b"primary-reboot-down-after-period", [ms]) => {
                let ms = Some(number(ms)).filter(|ms| *ms >= 0);
                config.reboot_down_after = ms.ok_or("negative time parameter.")?;
            }
            (b"rename-command", [old, id]) if old == GROUP_ID => master.group_id = group::parse(id),
            (b"rename-command", [old, number]) if old == GENERATION => master.generation = num::parse_u64(number),
            (b"rename-command", [old, new]) => {
                let names = (old.clone(), new.clone());
                if config.renamed.insert(old.to_ascii_lowercase(), names).is_some() {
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

    /// Returns all lines that belong in sentinel.conf, each starting with the word `sentinel`.
    pub fn config_lines(&self) -> Vec<Vec<u8>> {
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
        if !settings.discovery {
            lines.add("discovery", &[b"no"]);
        }
        for master in self.masters.values() {
            self.write_master_lines(&mut lines, master);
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
        debug_assert!(lines.0.iter().all(|line| quote::split_args(line).is_some()), "each line can be read again");
        lines.0
    }

    fn write_master_lines(&self, lines: &mut Lines, master: &Master) {
        let (config, name, times) = (&master.config, master.name.as_bytes(), &self.times);
        let current = master.current_address();
        // Write a hostname only with `resolve-hostnames yes`; otherwise the file could not be loaded again.
        let host_and_port = |address: &Address| match self.settings.resolve_hostnames {
            true => (self.display_host(address).into_owned(), address.port.to_string()),
            false => (address.ip.to_string(), address.port.to_string()),
        };
        let (host, port) = host_and_port(current);
        lines.add("monitor", &[name, host.as_bytes(), port.as_bytes(), config.quorum.to_string().as_bytes()]);
        let mut number = |option: &str, value: i64, default: i64| {
            if value != default {
                lines.add(option, &[name, value.to_string().as_bytes()]);
            }
        };
        number("down-after-milliseconds", config.down_after, times.default_down_after);
        number("failover-timeout", config.failover_timeout, times.default_failover_timeout);
        number("parallel-syncs", config.parallel_syncs, 1);
        number("master-reboot-down-after-period", config.reboot_down_after, 0);
        let texts = [
            ("notification-script", config.notification_script.as_deref().map(str::as_bytes)),
            ("client-reconfig-script", config.client_reconfig_script.as_deref().map(str::as_bytes)),
            ("auth-pass", config.auth_pass.as_deref()),
            ("auth-user", config.auth_user.as_deref()),
        ];
        for (option, value) in texts {
            if let Some(value) = value {
                lines.add(option, &[name, value]);
            }
        }
        // The default is not written, because Redis refuses a file with this option.
        if config.lease != LeaseMode::Auto {
            lines.add("lease", &[name, config.lease.name().as_bytes()]);
        }
        lines.add("config-epoch", &[name, master.config_epoch.to_string().as_bytes()]);
        lines.add("leader-epoch", &[name, master.vote.epoch.to_string().as_bytes()]);
        // During a failover the old master is written as a replica. Each address is written only once, because Redis
        // refuses a file with duplicates.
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
        if let Some(id) = master.group_id {
            lines.add("rename-command", &[name, GROUP_ID, id.to_string().as_bytes()]);
        }
        if let Some(generation) = master.generation {
            lines.add("rename-command", &[name, GENERATION, generation.to_string().as_bytes()]);
        }
        for (old, new) in config.renamed.values() {
            lines.add("rename-command", &[name, old, new]);
        }
    }
}

fn is_master_option(name: &[u8]) -> bool {
    const MASTER_OPTIONS: [&[u8]; 16] = [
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
    MASTER_OPTIONS.contains(&name)
}

struct Lines(Vec<Vec<u8>>);

impl Lines {
    fn add(&mut self, option: &str, words: &[&[u8]]) {
        let mut line = format!("sentinel {option}").into_bytes();
        for arg in words {
            line.push(b' ');
            // Redis writes all arguments unquoted. Quote only those that would otherwise not parse back to the same
            // value.
            match quote::split_args(arg).is_some_and(|args| args.len() == 1 && args[0] == *arg) {
                true => line.extend_from_slice(arg),
                false => quote::repr(&mut line, arg),
            }
        }
        self.0.push(line);
    }
}
