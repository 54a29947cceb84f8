//! Renders metrics in the Prometheus text format.
//!
//! Counters, gauges and command histograms use the names of `redis_exporter`, so that its dashboards and alerts work.
//!
//! Invariants: all samples of a metric family follow its single header. A metric that a server does not report is
//! omitted, and `redis_up` shows whether the server answers. Label values are escaped.

mod names;

use std::fmt::Write;

use super::fleet::Fleet;
use super::info::{Info, part, part_number};
use super::sample::Sample;
use names::{CLUSTER_FIELDS, FIELDS, LABELED_FIELDS, REPLICA_FIELDS, STATUS_FIELDS};

pub fn render(fleet: &Fleet) -> String {
    let mut text = String::new();
    header(&mut text, "redis_up", "1 if the server answers");
    for member in &fleet.members {
        line(&mut text, "redis_up", &[("server", &member.name)], flag(member.current().is_some()));
    }
    let all: Vec<(&str, &Sample)> =
        fleet.members.iter().filter_map(|member| Some((member.name.as_str(), member.current()?))).collect();
    text + &samples(&all)
}

/// Renders the metrics of the servers that answered.
fn samples(all: &[(&str, &Sample)]) -> String {
    let mut text = String::new();
    instance(&mut text, all);
    for (name, field, factor, help) in FIELDS {
        family(&mut text, name, help, all, |info, put| {
            if let Some(number) = info.number(field) {
                put(&[], number * factor);
            }
        });
    }
    for (name, field, good, help) in STATUS_FIELDS {
        family(&mut text, name, help, all, |info, put| {
            if let Some(word) = info.text(field) {
                put(&[], flag(word == *good));
            }
        });
    }
    for (name, label, prefix, field, factor, help) in LABELED_FIELDS {
        family(&mut text, name, help, all, |info, put| {
            for (of, parts) in info.with_prefix(prefix) {
                let of = if *label == "db" { format!("db{of}") } else { of.to_owned() };
                if let Some(number) = part_number(parts, field) {
                    put(&[(label, &of)], number * factor);
                }
            }
        });
    }
    replication(&mut text, all);
    sentinel_masters(&mut text, all);
    cluster(&mut text, all);
    percentiles(&mut text, all);
    histograms(&mut text, all);
    text
}

fn flag(value: bool) -> f64 {
    if value { 1.0 } else { 0.0 }
}

fn instance(text: &mut String, all: &[(&str, &Sample)]) {
    const LABELS: [&str; 10] = [
        "role",
        "redis_version",
        "redis_build_id",
        "redis_mode",
        "os",
        "maxmemory_policy",
        "tcp_port",
        "run_id",
        "process_id",
        "master_replid",
    ];
    family(text, "redis_instance_info", "server version and role", all, |info, put| {
        let of = |name| match name {
            // Valkey calls this field `server_mode`.
            "redis_mode" => info.text(name).or_else(|| info.text("server_mode")),
            name => info.text(name),
        };
        put(&LABELS.map(|name| (name, of(name).unwrap_or(""))), 1.0);
    });
}

/// Renders the replication metrics of masters and replicas.
fn replication(text: &mut String, all: &[(&str, &Sample)]) {
    fn master(info: &Info) -> Option<[(&str, &str); 2]> {
        Some([("master_host", info.text("master_host")?), ("master_port", info.text("master_port")?)])
    }
    family(text, "redis_slave_info", "information about a replica and its master", all, |info, put| {
        if let Some(master) = master(info) {
            let read_only = info.text("slave_read_only").unwrap_or("");
            put(&[&master[..], &[("read_only", read_only)]].concat(), 1.0);
        }
    });
    family(text, "redis_master_link_up", "1 if the replica's link to its master is up", all, |info, put| {
        if let (Some(master), Some(status)) = (master(info), info.text("master_link_status")) {
            put(&master, flag(status == "up"));
        }
    });
    for (name, field, help) in REPLICA_FIELDS {
        family(text, name, help, all, |info, put| {
            if let (Some(master), Some(number)) = (master(info), info.number(field)) {
                put(&master, number);
            }
        });
    }
    for (name, field, help) in [
        ("redis_connected_slave_offset_bytes", "offset", "replication offset acknowledged by a replica"),
        ("redis_connected_slave_lag_seconds", "lag", "seconds since a replica's last acknowledgement"),
    ] {
        family(text, name, help, all, |info, put| {
            for parts in info.replicas() {
                let of = |name| part(parts, name).unwrap_or("");
                let labels = [("slave_ip", of("ip")), ("slave_port", of("port")), ("slave_state", of("state"))];
                if let Some(number) = part_number(parts, field) {
                    put(&labels, number);
                }
            }
        });
    }
}

/// Renders the metrics of the masters that a sentinel monitors.
fn sentinel_masters(text: &mut String, all: &[(&str, &Sample)]) {
    fn labels(parts: &str) -> [(&str, &str); 2] {
        [("master_name", part(parts, "name").unwrap_or("")), ("master_address", part(parts, "address").unwrap_or(""))]
    }
    family(text, "redis_sentinel_master_status", "1 if the sentinel considers the master healthy", all, |info, put| {
        for parts in info.monitored_masters() {
            let status = part(parts, "status").unwrap_or("");
            put(&[&labels(parts)[..], &[("master_status", status)]].concat(), flag(status == "ok"));
        }
    });
    for (name, field, help) in [
        ("redis_sentinel_master_slaves", "slaves", "known replicas of a master"),
        ("redis_sentinel_master_sentinels", "sentinels", "sentinels monitoring a master, including this one"),
    ] {
        family(text, name, help, all, |info, put| {
            for parts in info.monitored_masters() {
                if let Some(number) = part_number(parts, field) {
                    put(&labels(parts), number);
                }
            }
        });
    }
}

fn cluster(text: &mut String, all: &[(&str, &Sample)]) {
    let mut of_all = |name: &str, help: &str, value: &dyn Fn(&Info) -> Option<f64>| {
        let values = all.iter().filter_map(|(server, now)| Some((server, value(&now.cluster.as_ref()?.info)?)));
        let mut lines = String::new();
        values.for_each(|(server, value)| line(&mut lines, name, &[("server", server)], value));
        if !lines.is_empty() {
            header(text, name, help);
            text.push_str(&lines);
        }
    };
    let state = |info: &Info| info.text("cluster_state").map(|state| flag(state == "ok"));
    of_all("redis_cluster_state", "1 if this node considers the cluster up", &state);
    for (name, field, help) in CLUSTER_FIELDS {
        of_all(name, help, &|info| info.number(field));
    }
}

/// Renders the latency percentiles that the server has computed since startup.
fn percentiles(text: &mut String, all: &[(&str, &Sample)]) {
    const NAME: &str = "redis_latency_percentiles_usec";
    let mut lines = String::new();
    for (server, sample) in all {
        for (command, parts) in sample.info.with_prefix("latency_percentiles_usec_") {
            let labels = [("server", *server), ("cmd", command)];
            for (percent, us) in parts.split(',').filter_map(|part| part.strip_prefix('p')?.split_once('=')) {
                if let (Ok(percent), Ok(us)) = (percent.parse::<f64>(), us.parse()) {
                    // Prometheus expects a quantile. Round it, because 99.9 / 100 is not exactly 0.999.
                    let quantile = ((percent * 1e6).round() / 1e8).to_string();
                    line(&mut lines, NAME, &[&labels[..], &[("quantile", &quantile)]].concat(), us);
                }
            }
            let counted = sample.info.text(&format!("cmdstat_{command}")).unwrap_or("");
            for (end, part) in [("sum", "usec"), ("count", "calls")] {
                if let Some(number) = part_number(counted, part) {
                    line(&mut lines, &format!("{NAME}_{end}"), &labels, number);
                }
            }
        }
    }
    if !lines.is_empty() {
        let _ = writeln!(
            text,
            "# HELP {NAME} percentiles of command execution time in microseconds\n# TYPE {NAME} summary"
        );
        text.push_str(&lines);
    }
}

/// Renders one metric family for all servers. The callback `of` is called per server and emits its labels and values.
fn family(
    text: &mut String,
    name: &str,
    help: &str,
    all: &[(&str, &Sample)],
    of: impl Fn(&Info, &mut dyn FnMut(&[(&str, &str)], f64)),
) {
    let mut lines = String::new();
    for (server, sample) in all {
        of(&sample.info, &mut |labels, value| {
            line(&mut lines, name, &[&[("server", *server)], labels].concat(), value);
        });
    }
    if !lines.is_empty() {
        header(text, name, help);
        text.push_str(&lines);
    }
}

/// Renders the histograms from LATENCY HISTOGRAM, with the sums from INFO commandstats.
fn histograms(text: &mut String, all: &[(&str, &Sample)]) {
    const NAME: &str = "redis_commands_latencies_usec";
    let mut lines = String::new();
    for (server, sample) in all {
        for (command, buckets) in sample.durations.iter().flat_map(|durations| durations.commands()) {
            let labels = [("server", *server), ("cmd", command)];
            let mut count = 0;
            for (upto, calls) in buckets {
                count += calls;
                let upto = upto.to_string();
                let labels = [&labels[..], &[("le", upto.as_str())]].concat();
                line(&mut lines, &format!("{NAME}_bucket"), &labels, count as f64);
            }
            line(&mut lines, &format!("{NAME}_bucket"), &[&labels[..], &[("le", "+Inf")]].concat(), count as f64);
            line(&mut lines, &format!("{NAME}_count"), &labels, count as f64);
            let parts = sample.info.text(&format!("cmdstat_{command}"));
            if let Some(sum) = parts.and_then(|parts| part_number(parts, "usec")) {
                line(&mut lines, &format!("{NAME}_sum"), &labels, sum);
            }
        }
    }
    if !lines.is_empty() {
        let _ = writeln!(
            text,
            "# HELP {NAME} histogram of command execution time in microseconds\n# TYPE {NAME} histogram"
        );
        text.push_str(&lines);
    }
}

fn header(text: &mut String, name: &str, help: &str) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    // Writing to a string cannot fail.
    let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

fn line(text: &mut String, name: &str, labels: &[(&str, &str)], value: f64) {
    let labels: Vec<String> = labels.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect();
    let _ = writeln!(text, "{name}{{{}}} {value}", labels.join(","));
}

fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::super::sample::Cluster;
    use super::*;

    #[test]
    fn labels_match_redis_exporter() {
        let sample = |text| {
            let [mut sample, _] = super::super::metrics::tests::two_samples(text, "");
            sample.cluster =
                Some(Cluster { info: Info::parse(b"cluster_state:ok\ncluster_size:3\n"), nodes: Vec::new() });
            sample
        };
        let master = sample(
            "maxclients:10 slave0:ip=::1,port=7,state=online,offset=90,lag=1 errorstat_OOM:count=4 \
             cmdstat_get:calls=4,usec=100,rejected_calls=1,failed_calls=2 \
             latency_percentiles_usec_get:p50=1.003,p99.9=3.007 db3:keys=5,expires=1,avg_ttl=1500",
        );
        let replica =
            sample("master_host:h master_port:7 master_link_status:up slave_read_only:1 slave_repl_offset:80");
        let sentinel = sample("sentinel_masters:1 master0:name=m,status=odown,address=h:7,slaves=2,sentinels=3");
        let output = samples(&[("a", &master), ("b", &replica), ("c", &sentinel)]);
        for line in [
            "redis_config_maxclients{server=\"a\"} 10",
            "redis_connected_slave_lag_seconds{server=\"a\",slave_ip=\"::1\",slave_port=\"7\",slave_state=\"online\"} 1",
            "redis_errors_total{server=\"a\",err=\"OOM\"} 4",
            "redis_commands_failed_calls_total{server=\"a\",cmd=\"get\"} 2",
            "redis_latency_percentiles_usec{server=\"a\",cmd=\"get\",quantile=\"0.999\"} 3.007",
            "redis_latency_percentiles_usec_count{server=\"a\",cmd=\"get\"} 4",
            "redis_db_avg_ttl_seconds{server=\"a\",db=\"db3\"} 1.5",
            "redis_master_link_up{server=\"b\",master_host=\"h\",master_port=\"7\"} 1",
            "redis_slave_info{server=\"b\",master_host=\"h\",master_port=\"7\",read_only=\"1\"} 1",
            "redis_slave_repl_offset{server=\"b\",master_host=\"h\",master_port=\"7\"} 80",
            "redis_sentinel_master_status{server=\"c\",master_name=\"m\",master_address=\"h:7\",master_status=\"odown\"} 0",
            "redis_sentinel_master_slaves{server=\"c\",master_name=\"m\",master_address=\"h:7\"} 2",
            "redis_cluster_state{server=\"c\"} 1",
        ] {
            assert_eq!(output.lines().filter(|own| *own == line).count(), 1, "{line}: {output}");
        }
        let heads: Vec<&str> = output.lines().filter(|line| line.starts_with("# TYPE ")).collect();
        let once: std::collections::BTreeSet<&str> = heads.iter().copied().collect();
        assert_eq!(once.len(), heads.len(), "each family has one header");
    }

    #[test]
    fn label_values_are_escaped() {
        let mut text = String::new();
        line(&mut text, "up", &[("server", "a\"} 1\nup{x=\"\\"), ("db", "0")], 0.5);
        assert_eq!(text, "up{server=\"a\\\"} 1\\nup{x=\\\"\\\\\",db=\"0\"} 0.5\n");
    }
}
