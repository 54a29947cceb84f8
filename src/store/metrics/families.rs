//! Derives the metric families from the state of one or more servers.
//!
//! A metric that is a single field is a row in `names`. This file has the metrics that need labels or a computation.

use std::collections::{BTreeMap, BTreeSet};

use super::info::{Info, part, part_number};
use super::names::{CLUSTER_COUNTERS, CLUSTER_GAUGES, COMMAND_COUNTERS, COUNTERS, GAUGES, REPLICA_GAUGES, STATUSES};
use super::text::Kind::{Counter, Gauge, Histogram, Summary};
use super::text::Text;
use super::{MonitoredMaster, Source};

/// Empty databases with a lower number than this are reported with 0 keys. The limit keeps the text small if the
/// directive `databases` is large.
const LISTED_DATABASES: u32 = 16;

/// Returns the metrics of `sources` in the Prometheus text format. `unreachable` has the `server` label, if any, of
/// each server that does not answer.
pub fn render(sources: &[Source<'_>], unreachable: &[Option<&str>]) -> Vec<u8> {
    let mut text = Text::new(sources);
    text.up(unreachable);
    instance(&mut text);
    fields(&mut text);
    databases(&mut text);
    master_link(&mut text);
    replicas(&mut text);
    cluster(&mut text);
    sentinel_summaries(&mut text);
    sentinel_details(&mut text);
    slow_events(&mut text);
    commands(&mut text);
    text.finish()
}

fn flag(value: bool) -> f64 {
    f64::from(u8::from(value))
}

fn instance(text: &mut Text<'_>) {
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
    text.family("redis_instance_info", Gauge, "server version and role", |Source { info, .. }, samples| {
        let of = |name| match name {
            // Valkey calls this field `server_mode`.
            "redis_mode" => info.text(name).or_else(|| info.text("server_mode")),
            name => info.text(name),
        };
        let mut labels = LABELS.map(|name| (name, of(name).unwrap_or(""))).to_vec();
        let zone = info.text("availability_zone").filter(|zone| !zone.is_empty());
        labels.extend(zone.map(|zone| ("availability_zone", zone)));
        samples.put(&labels, Some(1.0));
    });
    text.single(
        "redis_start_time_seconds",
        Gauge,
        "Unix time at which the server started",
        |Source { info, .. }| {
            Some((info.number("server_time_usec")? / 1e6).floor() - info.number("uptime_in_seconds")?)
        },
    );
    text.single("redis_config_io_threads", Gauge, "value of the io-threads directive", |source| {
        source.details.io_threads.map(f64::from)
    });
    let help = "1 while a script or function has exceeded busy-reply-threshold";
    text.single("redis_script_busy", Gauge, help, |source| source.details.script_busy.map(flag));
    text.single("redis_clients_paused", Gauge, "1 while writes or all commands are paused", |source| {
        Some(flag(source.info.text("paused_actions")? != "none"))
    });
    text.family("redis_tls_certificate_info", Gauge, "serial number of a TLS certificate", |source, samples| {
        for (field, serial) in source.info.with_prefix("tls_") {
            if let Some(kind) = field.strip_suffix("_cert_serial") {
                samples.put(&[("certificate", kind), ("serial", serial)], Some(1.0));
            }
        }
    });
}

fn fields(text: &mut Text<'_>) {
    for (kind, table) in [(Gauge, GAUGES), (Counter, COUNTERS)] {
        for (name, field, help) in table {
            text.single(name, kind, help, |source| source.info.number(field));
        }
    }
    for (name, field, help) in STATUSES {
        text.single(name, Gauge, help, |source| Some(flag(source.info.text(field)? == "ok")));
    }
    text.single("redis_latest_fork_seconds", Gauge, "duration of the last fork", |source| {
        Some(source.info.number("latest_fork_usec")? / 1e6)
    });
    text.family("redis_errors_total", Counter, "error replies by error code", |source, samples| {
        for (code, parts) in source.info.with_prefix("errorstat_") {
            samples.put(&[("err", code)], part_number(parts, "count"));
        }
    });
}

fn databases(text: &mut Text<'_>) {
    for (name, field, help) in [
        ("redis_db_keys", "keys", "keys in a database"),
        ("redis_db_keys_expiring", "expires", "keys with a TTL in a database"),
    ] {
        text.family(name, Gauge, help, |Source { info, details, .. }, samples| {
            for (number, parts) in info.databases() {
                samples.put(&[("db", &format!("db{number}"))], part_number(parts, field));
            }
            let listed = if info.is("cluster_enabled", "1") { 1 } else { details.databases.unwrap_or(0) };
            let names = (0..listed.min(LISTED_DATABASES)).map(|number| format!("db{number}"));
            names.filter(|db| info.text(db).is_none()).for_each(|db| samples.put(&[("db", &db)], Some(0.0)));
        });
    }
    text.family("redis_db_avg_ttl_seconds", Gauge, "average TTL of the keys that have one", |source, samples| {
        for (number, parts) in source.info.databases() {
            samples.put(&[("db", &format!("db{number}"))], part_number(parts, "avg_ttl").map(|ms| ms / 1e3));
        }
    });
    text.family(
        "redis_db_keys_with_expiring_items",
        Gauge,
        "hashes that have a field with a TTL",
        |source, samples| {
            for (number, parts) in source.info.databases() {
                // The second name is Valkey's.
                let hashes = part_number(parts, "subexpiry").or_else(|| part_number(parts, "keys_with_volatile_items"));
                samples.put(&[("db", &format!("db{number}"))], hashes);
            }
        },
    );
}

/// Writes a replica's metrics about its master.
fn master_link(text: &mut Text<'_>) {
    fn master(info: &Info) -> Option<[(&str, &str); 2]> {
        Some([("master_host", info.text("master_host")?), ("master_port", info.text("master_port")?)])
    }
    text.family("redis_slave_info", Gauge, "information about a replica and its master", |source, samples| {
        if let Some([host, port]) = master(source.info) {
            samples.put(&[host, port, ("read_only", source.info.text("slave_read_only").unwrap_or(""))], Some(1.0));
        }
    });
    text.family("redis_master_link_up", Gauge, "1 if the replica's link to its master is up", |source, samples| {
        if let Some(master) = master(source.info) {
            samples.put(&master, source.info.text("master_link_status").map(|status| flag(status == "up")));
        }
    });
    for (name, field, help) in REPLICA_GAUGES {
        text.family(name, Gauge, help, |source, samples| {
            if let Some(master) = master(source.info) {
                samples.put(&master, source.info.number(field));
            }
        });
    }
}

/// Returns a master's replicas by IP address, port and state. Replicas behind one NAT address can agree in all three.
/// A series must be unique, so the one that is furthest behind represents them.
fn distinct_replicas(info: &Info) -> BTreeMap<[&str; 3], &str> {
    let mut distinct = BTreeMap::new();
    for parts in info.replicas() {
        let kept = distinct.entry(["ip", "port", "state"].map(|name| part(parts, name).unwrap_or(""))).or_insert(parts);
        if part_number(parts, "offset") < part_number(kept, "offset") {
            *kept = parts;
        }
    }
    distinct
}

/// Writes a master's metrics about its replicas, and the replication lag.
fn replicas(text: &mut Text<'_>) {
    let mut per_replica = |name: &str, help: &str, value: &dyn Fn(&Info, &str) -> Option<f64>| {
        text.family(name, Gauge, help, |source, samples| {
            for ([ip, port, state], parts) in distinct_replicas(source.info) {
                let labels = [("slave_ip", ip), ("slave_port", port), ("slave_state", state)];
                samples.put(&labels, value(source.info, parts));
            }
        });
    };
    per_replica("redis_connected_slave_offset_bytes", "replication offset acknowledged by a replica", &|_, parts| {
        part_number(parts, "offset")
    });
    per_replica("redis_connected_slave_lag_seconds", "seconds since a replica's last acknowledgement", &|_, parts| {
        part_number(parts, "lag")
    });
    per_replica("redis_connected_slave_lag_bytes", "bytes that a replica has not acknowledged", &|info, parts| {
        let acknowledged = part_number(parts, "offset").filter(|_| part(parts, "state") == Some("online"))?;
        Some((info.number("master_repl_offset")? - acknowledged).max(0.0))
    });
    let help = "seconds by which this replica, or the slowest replica of this master, is behind";
    text.single("redis_replication_lag_seconds", Gauge, help, |source| source.lag_seconds);
}

fn cluster(text: &mut Text<'_>) {
    const MESSAGES: &str = "cluster_stats_messages_";
    text.single("redis_cluster_state", Gauge, "1 if this node considers the cluster up", |source| {
        Some(flag(source.cluster?.text("cluster_state")? == "ok"))
    });
    text.single("redis_cluster_failover_possible", Gauge, "1 if a failed master could be replaced now", |source| {
        // The field of this name ignores masters that have no replicas.
        let is_possible = source.cluster?.text("cluster_failover_possible")? == "1";
        let lacks_replicas =
            source.cluster?.number("cluster_masters_without_replicas").is_some_and(|count| count > 0.0);
        Some(flag(is_possible && !lacks_replicas))
    });
    for (kind, table) in [(Gauge, CLUSTER_GAUGES), (Counter, CLUSTER_COUNTERS)] {
        for (name, field, help) in table {
            text.single(name, kind, help, |source| source.cluster?.number(field));
        }
    }
    // CLUSTER INFO has a field such as `…_ping_sent` for each message type that has occurred.
    let fields = text.sources().iter().filter_map(|source| source.cluster).flat_map(|info| info.with_prefix(MESSAGES));
    let is_valid = |end: &&str| end.contains('_') && end.bytes().all(|b| b.is_ascii_lowercase() || b"_-".contains(&b));
    for end in fields.map(|(end, _)| end).filter(is_valid).collect::<BTreeSet<_>>() {
        let (name, field) = (format!("redis_{MESSAGES}{}", end.replace('-', "_")), format!("{MESSAGES}{end}"));
        text.single(&name, Gauge, "cluster bus messages of one type", |source| source.cluster?.number(&field));
    }
}

/// Writes the metrics from a sentinel's INFO about the masters that it monitors.
fn sentinel_summaries(text: &mut Text<'_>) {
    fn labels<'a>(master: &'a str, parts: &'a str) -> [(&'a str, &'a str); 2] {
        [("master_name", master), ("master_address", part(parts, "address").unwrap_or(""))]
    }
    let help = "1 if the sentinel considers the master healthy";
    text.family("redis_sentinel_master_status", Gauge, help, |source, samples| {
        for (master, parts) in source.info.monitored_masters() {
            let ([name, address], status) = (labels(master, parts), part(parts, "status").unwrap_or(""));
            samples.put(&[name, address, ("master_status", status)], Some(flag(status == "ok")));
        }
    });
    for (name, field, help) in [
        ("redis_sentinel_master_slaves", "slaves", "known replicas of a master"),
        ("redis_sentinel_master_sentinels", "sentinels", "sentinels monitoring a master, including this one"),
    ] {
        text.family(name, Gauge, help, |source, samples| {
            for (master, parts) in source.info.monitored_masters() {
                samples.put(&labels(master, parts), part_number(parts, field));
            }
        });
    }
}

/// Writes the metrics that show whether a sentinel could fail a master over.
fn sentinel_details(text: &mut Text<'_>) {
    let mut per_master = |name: &str, help: &str, value: &dyn Fn(&MonitoredMaster) -> Option<f64>| {
        text.family(name, Gauge, help, |source, samples| {
            for master in &source.details.masters {
                samples.put(&[("master_name", &master.name), ("master_address", &master.address)], value(master));
            }
        });
    };
    per_master("redis_sentinel_master_ok_sentinels", "sentinels of a master that are not down", &|master| {
        Some(master.ok_sentinels as f64)
    });
    per_master("redis_sentinel_master_ok_slaves", "replicas of a master that are not down", &|master| {
        Some(master.ok_replicas as f64)
    });
    per_master("redis_sentinel_master_failover_possible", "1 if a failover would succeed now", &|master| {
        master.failover_possible.map(flag)
    });
    let help = "1 if enough sentinels are reachable to authorize a failover";
    text.family("redis_sentinel_master_ckquorum_status", Gauge, help, |source, samples| {
        for MonitoredMaster { name, quorum, .. } in &source.details.masters {
            let (Ok(message) | Err(message)) = quorum;
            samples.put(&[("master_name", name), ("message", message)], Some(flag(quorum.is_ok())));
        }
    });
}

/// Writes the metrics of the slow log and the latency monitor.
fn slow_events(text: &mut Text<'_>) {
    text.single("redis_slowlog_length", Gauge, "entries in the slow log", |source| {
        Some(source.details.slowlog?.len as f64)
    });
    text.single("redis_slowlog_last_id", Gauge, "id of the newest slow log entry", |source| {
        Some(source.details.slowlog?.last_id as f64)
    });
    let help = "duration of the newest slow log entry";
    text.single("redis_last_slow_execution_duration_seconds", Gauge, help, |source| {
        Some(source.details.slowlog?.last_us as f64 / 1e6)
    });
    text.family("redis_latency_spike_last", Gauge, "Unix time of an event's last latency spike", |source, samples| {
        for spike in &source.details.spikes {
            samples.put(&[("event_name", &spike.event)], Some(spike.unix_s as f64));
        }
    });
    let help = "duration of an event's last latency spike";
    text.family("redis_latency_spike_duration_seconds", Gauge, help, |source, samples| {
        for spike in &source.details.spikes {
            samples.put(&[("event_name", &spike.event)], Some(spike.ms as f64 / 1e3));
        }
    });
}

fn commands(text: &mut Text<'_>) {
    fn statistics<'a>(info: &'a Info, command: &str) -> &'a str {
        info.text(&["cmdstat_", command].concat()).unwrap_or("")
    }
    for (name, field, divisor, help) in COMMAND_COUNTERS {
        text.family(name, Counter, help, |source, samples| {
            for (command, parts) in source.info.with_prefix("cmdstat_") {
                samples.put(&[("cmd", command)], part_number(parts, field).map(|number| number / divisor));
            }
        });
    }
    let help = "percentiles of command execution time in microseconds";
    text.family("redis_latency_percentiles_usec", Summary, help, |source, samples| {
        for (command, parts) in source.info.with_prefix("latency_percentiles_usec_") {
            let percentiles = parts.split(',').filter_map(|part| part.strip_prefix('p')?.split_once('='));
            for (percent, us) in percentiles {
                let Ok(number) = percent.parse::<f64>() else { continue };
                // `redis_exporter` puts the percentage into this label, such as 99.9, and dashboards select by it.
                samples.put(&[("cmd", command), ("quantile", percent)], us.parse().ok());
                // Queries for redis-stat's output with the label `server` may select by the fraction instead. It is
                // rounded, because 99.9 / 100 is not exactly 0.999.
                if source.name.is_some() && number > 0.0 {
                    let fraction = ((number * 1e6).round() / 1e8).to_string();
                    samples.put(&[("cmd", command), ("quantile", &fraction)], us.parse().ok());
                }
            }
            let parts = statistics(source.info, command);
            samples.put_suffixed("_sum", &[("cmd", command)], part_number(parts, "usec"));
            samples.put_suffixed("_count", &[("cmd", command)], part_number(parts, "calls"));
        }
    });
    let help = "histogram of command execution time in microseconds";
    text.family("redis_commands_latencies_usec", Histogram, help, |source, samples| {
        for histogram in &source.histograms {
            let labels = [("cmd", histogram.command)];
            samples.put_histogram(&labels, &histogram.cumulative, histogram.calls);
            samples.put_suffixed("_sum", &labels, part_number(statistics(source.info, histogram.command), "usec"));
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Details;

    #[test]
    fn metrics_have_the_labels_of_redis_exporter() {
        let infos = [
            "maxclients:10 master_repl_offset:100 slave0:ip=::1,port=7,state=online,offset=90,lag=1 \
             errorstat_OOM:count=4 cmdstat_get:calls=4,usec=100,rejected_calls=1,failed_calls=2 \
             latency_percentiles_usec_get:p50=1.003,p99.9=3.007 db1:keys=5,expires=1,avg_ttl=1500,subexpiry=2 \
             tls_ca_cert_serial:0A tls_ca_cert_expires_in_seconds:60",
            "master_host:h master_port:7 master_link_status:up slave_read_only:1 slave_repl_offset:80",
            "sentinel_masters:1 master0:name=m,status=odown,address=h:7,slaves=2,sentinels=3",
            "cluster_state:ok cluster_stats_messages_auth-req_sent:2 cluster_stats_messages_{_sent:1",
        ];
        let [master, replica, sentinel, cluster] = infos.map(|text| Info::parse(text.replace(' ', "\n").as_bytes()));
        let details = Details { databases: Some(2), ..Details::default() };
        let sources = [("a", &master), ("b", &replica), ("c", &sentinel)].map(|(name, info)| Source {
            name: Some(name),
            info,
            cluster: Some(&cluster),
            details: &details,
            histograms: Vec::new(),
            lag_seconds: None,
        });
        let output = String::from_utf8(render(&sources, &[Some("d")])).unwrap();
        for line in [
            r#"redis_up{server="d"} 0"#,
            r#"redis_config_maxclients{server="a"} 10"#,
            r#"redis_connected_slave_lag_seconds{server="a",slave_ip="::1",slave_port="7",slave_state="online"} 1"#,
            r#"redis_connected_slave_lag_bytes{server="a",slave_ip="::1",slave_port="7",slave_state="online"} 10"#,
            r#"redis_errors_total{server="a",err="OOM"} 4"#,
            r#"redis_commands_failed_calls_total{server="a",cmd="get"} 2"#,
            r#"redis_commands_duration_seconds_total{server="a",cmd="get"} 0.0001"#,
            r#"redis_latency_percentiles_usec{server="a",cmd="get",quantile="99.9"} 3.007"#,
            r#"redis_latency_percentiles_usec{server="a",cmd="get",quantile="0.999"} 3.007"#,
            r#"redis_latency_percentiles_usec_count{server="a",cmd="get"} 4"#,
            r#"redis_db_keys{server="a",db="db0"} 0"#,
            r#"redis_db_keys{server="a",db="db1"} 5"#,
            r#"redis_db_avg_ttl_seconds{server="a",db="db1"} 1.5"#,
            r#"redis_db_keys_with_expiring_items{server="a",db="db1"} 2"#,
            r#"redis_tls_certificate_info{server="a",certificate="ca",serial="0A"} 1"#,
            r#"redis_tls_ca_cert_expires_in_seconds{server="a"} 60"#,
            r#"redis_master_link_up{server="b",master_host="h",master_port="7"} 1"#,
            r#"redis_slave_info{server="b",master_host="h",master_port="7",read_only="1"} 1"#,
            r#"redis_slave_repl_offset{server="b",master_host="h",master_port="7"} 80"#,
            r#"redis_sentinel_master_status{server="c",master_name="m",master_address="h:7",master_status="odown"} 0"#,
            r#"redis_sentinel_master_slaves{server="c",master_name="m",master_address="h:7"} 2"#,
            r#"redis_cluster_state{server="c"} 1"#,
            r#"redis_cluster_stats_messages_auth_req_sent{server="c"} 2"#,
        ] {
            assert_eq!(output.lines().filter(|own| *own == line).count(), 1, "{line}: {output}");
        }
        assert!(!output.contains("messages_{"), "a field of a server cannot make a metric name invalid");
        assert!(!output.contains("redis_slowlog_length"), "a family without samples has no header");
    }

    #[test]
    fn metric_names_are_unique() {
        let rows = [GAUGES, COUNTERS, STATUSES, REPLICA_GAUGES, CLUSTER_GAUGES, CLUSTER_COUNTERS].concat();
        assert_eq!(rows.iter().map(|(name, ..)| name).collect::<BTreeSet<_>>().len(), rows.len());
    }
}
