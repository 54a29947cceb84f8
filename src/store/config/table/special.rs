//! The parsers and formatters of directives with a custom syntax: lists, flag sets and addresses.
//!
//! Each directive parses all of its arguments at once, uses the error messages of Redis 7.0.15 and formats its value
//! canonically. The file parser accumulates multiple `save` lines itself, using `parse_save`.
//!
//! Invariants: if any argument is invalid, the old value is kept.
//!
//! Counterpart in C Redis: the `setConfig…Option`/`getConfig…Option` pairs of `config.c`.

use redstart_base::ids::RunId;
use redstart_base::num;

use crate::config::Config;
use crate::config::directive::{ConfigError, ConfigResult, Kind, one_of_error};
use crate::config::number::{NumberFormat, parse_lenient, parse_memory};
use crate::config::values::{
    ClientClass, ClusterVoters, MasterAddr, NotifyFlags, OutputLimit, SavePoint, ShutdownFlags,
};

const BIND_MAX: usize = 16;
pub(crate) const SECRET_MIN_LEN: usize = 32;
const WRONG_COUNT: &str = "wrong number of arguments";
const INVALID_SAVE: &str = "Invalid save parameters";

/// Combines a formatter and a parser.
const fn syntax(get: fn(&Config) -> String, put: fn(&mut Config, &[Vec<u8>]) -> ConfigResult) -> Kind {
    Kind::Special { get, put }
}

pub(super) const BIND: Kind = syntax(|config| config.bind.join(" "), set_bind);

fn set_bind(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    config.bind = bind_addresses(words)?;
    Ok(())
}

pub(super) const METRICS_BIND: Kind = syntax(|config| config.metrics_bind.join(" "), set_metrics_bind);

fn set_metrics_bind(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    let addresses = bind_addresses(words)?;
    if addresses.is_empty() {
        return Err("at least one address is required; 'metrics-port 0' disables the endpoint".into());
    }
    config.metrics_bind = addresses;
    Ok(())
}

fn bind_addresses(words: &[Vec<u8>]) -> Result<Vec<String>, ConfigError> {
    match words {
        [only] if only.is_empty() => Ok(Vec::new()),
        _ if words.len() > BIND_MAX => Err("Too many bind addresses specified.".into()),
        _ => words.iter().map(|word| utf8(word)).collect(),
    }
}

fn utf8(word: &[u8]) -> Result<String, ConfigError> {
    String::from_utf8(word.to_vec()).map_err(|_| "argument must be UTF-8 text".into())
}

pub(super) const MAXMEMORY: Kind = syntax(|config| config.maxmemory.to_string(), set_maxmemory);

fn set_maxmemory(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    let [word] = words else { return Err(WRONG_COUNT.into()) };
    if let Some(digits) = word.strip_suffix(b"%") {
        let percent = num::parse_u64(digits).filter(|percent| (1..=100).contains(percent));
        let percent = percent.ok_or("percentage argument must be a whole number between 1 and 100")?;
        config.maxmemory = (u128::from(config.available_memory) * u128::from(percent) / 100) as u64;
        config.maxmemory_percent = Some(percent as u8);
    } else {
        let bytes = NumberFormat::Memory.parse(word)?;
        NumberFormat::Memory.check_range(bytes, 0, u64::MAX.into())?;
        (config.maxmemory, config.maxmemory_percent) = (bytes as u64, None);
    }
    Ok(())
}

pub(super) const SAVE: Kind = syntax(save_text, |config, words| {
    config.save = parse_save(words)?;
    Ok(())
});

pub(super) const CLUSTER_SECRET: Kind = syntax(|config| config.cluster_secret.join(" "), set_cluster_secret);

fn set_cluster_secret(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    let secrets = if matches!(words, [only] if only.is_empty()) { &[] } else { words };
    // A trailing comment must not become an accepted secret.
    if secrets.iter().any(|secret| secret.starts_with(b"#")) {
        return Err("a secret must not begin with '#'".into());
    }
    if secrets.len() > 2 {
        return Err("at most two secrets are allowed".into());
    }
    if secrets.iter().any(|secret| secret.len() < SECRET_MIN_LEN) {
        return Err(
            format!("a secret needs at least {SECRET_MIN_LEN} characters, as from 'openssl rand -hex 32'").into()
        );
    }
    // The configuration file and CONFIG SET would read other characters differently.
    if !secrets.iter().flatten().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(byte)) {
        return Err("a secret must be printable ASCII, without white space, quotes or backslashes".into());
    }
    config.cluster_secret = secrets.iter().map(|secret| String::from_utf8_lossy(secret).into_owned()).collect();
    Ok(())
}

pub(super) const CLUSTER_VOTERS: Kind = syntax(voters_text, |config, words| {
    config.cluster_voters = parse_voters(words)?;
    Ok(())
});

fn voters_text(config: &Config) -> String {
    match &config.cluster_voters {
        ClusterVoters::Auto => "auto".to_owned(),
        ClusterVoters::Masters => "masters".to_owned(),
        ClusterVoters::Nodes(nodes) => nodes.iter().map(RunId::to_string).collect::<Vec<_>>().join(" "),
    }
}

/// Parses `cluster-voters`: `auto`, `masters` or an odd number of node IDs. An even number is rejected: four voters
/// tolerate no more failures than three, and a network partition could split them in half.
fn parse_voters(words: &[Vec<u8>]) -> Result<ClusterVoters, ConfigError> {
    match words {
        [only] if only.eq_ignore_ascii_case(b"auto") => return Ok(ClusterVoters::Auto),
        [only] if only.eq_ignore_ascii_case(b"masters") => return Ok(ClusterVoters::Masters),
        _ => {}
    }
    let nodes: Option<Vec<RunId>> = words.iter().map(|word| RunId::parse(word)).collect();
    let nodes = nodes.ok_or("argument must be 'auto', 'masters' or a list of node IDs")?;
    let is_duplicate = |at: usize| nodes[..at].contains(&nodes[at]);
    if nodes.len().is_multiple_of(2) || (0..nodes.len()).any(is_duplicate) {
        return Err("argument must list an odd number of distinct node IDs".into());
    }
    Ok(ClusterVoters::Nodes(nodes))
}

/// Parses the `seconds changes` pairs of the `save` directive. A single empty argument means no save points.
pub(in crate::config) fn parse_save(words: &[Vec<u8>]) -> Result<Vec<SavePoint>, ConfigError> {
    if matches!(words, [only] if only.is_empty()) {
        return Ok(Vec::new());
    }
    if !words.len().is_multiple_of(2) {
        return Err(INVALID_SAVE.into());
    }
    let number = |word: &[u8], min: i64| {
        let value = parse_lenient(word).filter(|&value| value >= min);
        value.and_then(|value| u64::try_from(value).ok()).ok_or_else(|| ConfigError::from(INVALID_SAVE))
    };
    let point = |pair: &[Vec<u8>; 2]| Ok(SavePoint { seconds: number(&pair[0], 1)?, changes: number(&pair[1], 0)? });
    words.as_chunks::<2>().0.iter().map(point).collect()
}

fn save_text(config: &Config) -> String {
    let points = config.save.iter().map(|point| format!("{} {}", point.seconds, point.changes));
    points.collect::<Vec<_>>().join(" ")
}

pub(super) const CLIENT_OUTPUT_BUFFER_LIMIT: Kind = syntax(output_limit_text, set_output_limits);

fn set_output_limits(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    if !words.len().is_multiple_of(4) {
        return Err("Wrong number of arguments in buffer limit configuration.".into());
    }
    let mut limits = config.client_output_buffer_limit;
    for entry in words.as_chunks::<4>().0 {
        let class = ClientClass::parse(&entry[0])
            .ok_or(ConfigError::from("Invalid client class specified in buffer limit configuration."))?;
        limits[class.index()] = parse_output_limit(&entry[1..])
            .ok_or(ConfigError::from("Error in hard, soft or soft_seconds setting in buffer limit configuration."))?;
    }
    config.client_output_buffer_limit = limits;
    Ok(())
}

/// Parses the hard limit, the soft limit and the seconds allowed above the soft limit.
fn parse_output_limit(words: &[Vec<u8>]) -> Option<OutputLimit> {
    let bytes = |word: &[u8]| u64::try_from(parse_memory(word)?).ok();
    let seconds = u64::try_from(parse_lenient(&words[2])?).ok()?;
    Some(OutputLimit { hard: bytes(&words[0])?, soft: bytes(&words[1])?, soft_seconds: seconds })
}

fn output_limit_text(config: &Config) -> String {
    let entries = ClientClass::ALL.map(|class| {
        let limit = config.output_limit(class);
        format!("{} {} {} {}", class.name(), limit.hard, limit.soft, limit.soft_seconds)
    });
    entries.join(" ")
}

/// `hz` is only a hint: values outside 1 to 500 are clamped, not rejected.
pub(super) const HZ: Kind = syntax(
    |config| config.hz.to_string(),
    |config, words| {
        let [word] = words else {
            return Err(WRONG_COUNT.into());
        };
        let requested = NumberFormat::Integer.parse(word)?;
        NumberFormat::Integer.check_range(requested, 0, i128::from(i32::MAX))?;
        config.hz = u32::try_from(requested.clamp(1, 500)).expect("clamped to a small range");
        Ok(())
    },
);

pub(super) const SHUTDOWN_ON_SIGINT: Kind = syntax(
    |config| config.shutdown_on_sigint.text(),
    |config, words| {
        config.shutdown_on_sigint = parse_shutdown(words)?;
        Ok(())
    },
);

pub(super) const SHUTDOWN_ON_SIGTERM: Kind = syntax(
    |config| config.shutdown_on_sigterm.text(),
    |config, words| {
        config.shutdown_on_sigterm = parse_shutdown(words)?;
        Ok(())
    },
);

fn parse_shutdown(words: &[Vec<u8>]) -> Result<ShutdownFlags, ConfigError> {
    let flags = ShutdownFlags::parse(words).ok_or_else(|| one_of_error(&ShutdownFlags::NAMES))?;
    if flags.save && flags.nosave {
        return Err("shutdown options SAVE and NOSAVE can't be used simultaneously".into());
    }
    Ok(flags)
}

pub(super) const OOM_SCORE_ADJ_VALUES: Kind = syntax(oom_values_text, set_oom_values);

fn set_oom_values(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    let words: &[Vec<u8>; 3] = words.try_into().map_err(|_| ConfigError::from(WRONG_COUNT))?;
    let mut values = [0; 3];
    for (value, word) in values.iter_mut().zip(words) {
        *value = parse_lenient(word)
            .and_then(|value| i32::try_from(value).ok())
            .filter(|value| (-2000..=2000).contains(value))
            .ok_or(ConfigError::from("Invalid oom-score-adj-values, elements must be between -2000 and 2000."))?;
    }
    config.oom_score_adj_values = values;
    Ok(())
}

fn oom_values_text(config: &Config) -> String {
    config.oom_score_adj_values.map(|value| value.to_string()).join(" ")
}

pub(super) const NOTIFY_KEYSPACE_EVENTS: Kind = syntax(
    |config| config.notify_keyspace_events.letters(),
    |config, words| {
        let [letters] = words else {
            return Err(WRONG_COUNT.into());
        };
        config.notify_keyspace_events = NotifyFlags::parse(letters)
            .ok_or(ConfigError::from("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."))?;
        Ok(())
    },
);

pub(super) const REPLICAOF: Kind = syntax(replicaof_text, set_replicaof);

fn set_replicaof(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    let [host, port] = words else {
        return Err(WRONG_COUNT.into());
    };
    if host.eq_ignore_ascii_case(b"no") && port.eq_ignore_ascii_case(b"one") {
        config.replicaof = None;
        return Ok(());
    }
    let port = parse_lenient(port).and_then(|port| u16::try_from(port).ok());
    let port = port.ok_or(ConfigError::from("Invalid master port"))?;
    config.replicaof = Some(MasterAddr { host: utf8(host)?, port });
    Ok(())
}

fn replicaof_text(config: &Config) -> String {
    config.replicaof.as_ref().map_or_else(String::new, |master| format!("{} {}", master.host, master.port))
}

pub(super) const LATENCY_TRACKING_INFO_PERCENTILES: Kind = syntax(percentiles_text, set_percentiles);

fn set_percentiles(config: &mut Config, words: &[Vec<u8>]) -> ConfigResult {
    let mut percentiles = Vec::with_capacity(words.len());
    if !matches!(words, [only] if only.is_empty()) {
        for word in words {
            let text = std::str::from_utf8(word).ok();
            let value: f64 = text
                .and_then(|text| text.parse().ok())
                .filter(|value: &f64| !value.is_nan())
                .ok_or(ConfigError::from("Invalid latency-tracking-info-percentiles parameters"))?;
            if !(0.0..=100.0).contains(&value) {
                return Err("latency-tracking-info-percentiles parameters should sit between [0.0,100.0]".into());
            }
            percentiles.push(value);
        }
    }
    config.latency_tracking_info_percentiles = percentiles;
    Ok(())
}

fn percentiles_text(config: &Config) -> String {
    let texts = config.latency_tracking_info_percentiles.iter().map(|value| {
        let text = format!("{value:.6}");
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    });
    texts.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::lookup;

    fn words(line: &str) -> Vec<Vec<u8>> {
        line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    /// Sets the directive `name` to `line` and returns the formatted value or the error message.
    fn set(name: &str, line: &str) -> String {
        let directive = lookup(name.as_bytes()).unwrap();
        let mut config = Config::default();
        match directive.set(&mut config, &words(line)) {
            Ok(_) => String::from_utf8(directive.get(&config)).unwrap(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn save_takes_pairs_of_seconds_and_changes() {
        assert_eq!(set("save", "900 1 +60 0"), "900 1 60 0");
        assert_eq!(set("save", ""), "");
        for bad in ["9001", "900 1 300", "0 1", "900 -1", "900 x", "900 1 # text"] {
            assert_eq!(set("save", bad), INVALID_SAVE, "{bad}");
        }
    }

    #[test]
    fn output_limits_change_only_the_classes_named() {
        let directive = "client-output-buffer-limit";
        let normal = "normal 0 0 0 slave 1073741824 2000 3 pubsub 33554432 8388608 60";
        assert_eq!(set(directive, "Replica 1gb 2k 3"), normal);
        assert_eq!(set(directive, "normal 1 2"), "Wrong number of arguments in buffer limit configuration.");
        assert_eq!(set(directive, "master 1 2 3"), "Invalid client class specified in buffer limit configuration.");
        let expected_error = "Error in hard, soft or soft_seconds setting in buffer limit configuration.";
        for bad in ["normal x 2 3", "normal 1 -2 3", "normal 1 2 -3", "normal 1 2 3s"] {
            assert_eq!(set(directive, bad), expected_error, "{bad}");
        }
    }

    #[test]
    fn invalid_list_keeps_the_old_value() {
        let mut config = Config::default();
        for (name, line) in [
            ("oom-score-adj-values", "1 2 x"),
            ("latency-tracking-info-percentiles", "1 101"),
            ("client-output-buffer-limit", "normal 1 1 1 pubsub 1 1 x"),
        ] {
            assert!(lookup(name.as_bytes()).unwrap().set(&mut config, &words(line)).is_err(), "{name}");
        }
        assert_eq!(config, Config::default());
    }

    #[test]
    fn notify_flags_outside_of_a_are_printed_beside_it() {
        assert_eq!(set("notify-keyspace-events", "KEA"), "AKE");
        assert_eq!(set("notify-keyspace-events", "g$lshzxetdaK"), "AK");
        assert_eq!(set("notify-keyspace-events", "AnmK"), "AnKm");
        assert_eq!(set("notify-keyspace-events", "VITSmEKconA"), "AnocKEmSTIV");
        assert_eq!(set("notify-keyspace-events", "nxE"), "xnE");
        assert_eq!(set("notify-keyspace-events", "Q"), "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.");
    }

    #[test]
    fn hz_is_clamped() {
        assert_eq!(set("hz", "1000"), "500");
        assert_eq!(set("hz", "0"), "1");
        assert_eq!(set("hz", "-1"), "argument must be between 0 and 2147483647 inclusive");
        assert_eq!(set("hz", "abc"), "argument couldn't be parsed into an integer");
    }

    #[test]
    fn shutdown_flags_combine_except_save_with_nosave() {
        assert_eq!(set("shutdown-on-sigint", "force NOSAVE"), "nosave force");
        assert_eq!(set("shutdown-on-sigint", "default"), "default");
        let expected_error = "shutdown options SAVE and NOSAVE can't be used simultaneously";
        assert_eq!(set("shutdown-on-sigterm", "save nosave"), expected_error);
        let expected_error =
            "argument(s) must be one of the following: default, save, nosave, now, force, safe, failover";
        assert_eq!(set("shutdown-on-sigterm", "later"), expected_error);
    }

    #[test]
    fn replicaof_names_a_host_and_a_port_or_no_one() {
        assert_eq!(set("replicaof", "10.5.6.195 6379"), "10.5.6.195 6379");
        assert_eq!(set("replicaof", "NO one"), "");
        assert_eq!(set("replicaof", "host 65536"), "Invalid master port");
        assert_eq!(set("replicaof", "host"), WRONG_COUNT);
    }

    #[test]
    fn percentiles_print_without_trailing_zeros() {
        let directive = "latency-tracking-info-percentiles";
        assert_eq!(set(directive, "50.5 0.001 100 1e1"), "50.5 0.001 100 10");
        assert_eq!(set(directive, ""), "");
        assert_eq!(set(directive, "x"), "Invalid latency-tracking-info-percentiles parameters");
    }

    #[test]
    fn bind_has_a_limit_and_may_be_empty() {
        assert_eq!(set("bind", "127.0.0.1 -::1"), "127.0.0.1 -::1");
        assert_eq!(set("bind", ""), "");
        let many = vec!["::1"; 17].join(" ");
        assert_eq!(set("bind", &many), "Too many bind addresses specified.");
    }
}
