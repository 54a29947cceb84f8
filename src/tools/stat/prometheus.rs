//! The Prometheus metrics of the monitored servers.
//!
//! Converts samples for `redstart_store::metrics`, which has the names and the format. `details` queries what INFO
//! lacks.
//!
//! Invariants: a request for one server only selects among the latest samples. It never causes a connection.

pub mod details;

use std::collections::BTreeMap;

use redstart_os::net::http::{metrics_response, text_response};
use redstart_store::metrics::{self, BUCKETS_USEC, CommandHistogram, Source};

use super::fleet::Fleet;
use super::lag;
use super::sample::Sample;

/// The name of each monitored server, with its latest sample if it answers.
#[derive(Default)]
pub struct Latest(Vec<(String, Option<Sample>)>);

impl Latest {
    pub fn of(fleet: &Fleet) -> Latest {
        Latest(fleet.members.iter().map(|member| (member.name.clone(), member.current().cloned())).collect())
    }

    /// Returns the metrics of all servers, which the label `server` distinguishes.
    pub fn render_all(&self) -> Vec<u8> {
        render(self.0.iter().map(|(name, sample)| (Some(name.as_str()), sample.as_ref())))
    }

    /// Returns the HTTP response to `/scrape?target=`. As with `redis_exporter`, the target may be a URL, and the
    /// metrics have no label `server`.
    pub fn scrape_response(&self, target: &str) -> Vec<u8> {
        let name = server_name(target);
        match self.0.iter().find(|(own, _)| own == target || *own == name) {
            Some((_, sample)) => metrics_response(render([(None, sample.as_ref())].into_iter())),
            None if self.0.is_empty() => text_response("503 Service Unavailable", "", "no server has been sampled yet"),
            None => {
                let names: Vec<&str> = self.0.iter().map(|(name, _)| name.as_str()).collect();
                text_response("404 Not Found", "", &format!("the target must be one of: {}", names.join(" ")))
            }
        }
    }
}

/// Returns the name of the server at a URL, whose scheme, port and database number are optional.
fn server_name(url: &str) -> String {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    match rest.split_once('/').map_or(rest, |(address, _)| address) {
        _ if url.starts_with("unix://") => rest.to_owned(),
        host if host.ends_with(']') || !host.contains(':') => format!("{host}:6379"),
        address => address.to_owned(),
    }
}

pub fn render_fleet(fleet: &Fleet) -> String {
    String::from_utf8_lossy(&Latest::of(fleet).render_all()).into_owned()
}

fn render<'a>(servers: impl Iterator<Item = (Option<&'a str>, Option<&'a Sample>)>) -> Vec<u8> {
    let (mut sources, mut unreachable) = (Vec::new(), Vec::new());
    for (name, sample) in servers {
        match sample {
            Some(sample) => sources.push(source(name, sample)),
            None => unreachable.push(name),
        }
    }
    metrics::render(&sources, &unreachable)
}

fn source<'a>(name: Option<&'a str>, sample: &'a Sample) -> Source<'a> {
    let commands = sample.durations.iter().flat_map(|durations| durations.commands());
    Source {
        name,
        info: &sample.info,
        cluster: sample.cluster.as_ref().map(|cluster| &cluster.info),
        details: &sample.details,
        histograms: commands.map(|(command, buckets)| histogram(command, buckets)).collect(),
        lag_seconds: lag::seconds(sample).known(),
    }
}

fn histogram<'a>(command: &'a str, buckets: &BTreeMap<u64, u64>) -> CommandHistogram<'a> {
    let calls_up_to = |bound: u64| buckets.range(..=bound).map(|(_, calls)| calls).sum();
    CommandHistogram { command, cumulative: BUCKETS_USEC.map(calls_up_to), calls: calls_up_to(u64::MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scrape_target_may_omit_the_port_or_name_a_unix_socket() {
        let targets = ["db1", "rediss://db1/2", "redis://[::1]", "[::1]:7000", "unix:///run/redis.sock"];
        assert_eq!(targets.map(server_name), ["db1:6379", "db1:6379", "[::1]:6379", "[::1]:7000", "/run/redis.sock"]);
    }
}
