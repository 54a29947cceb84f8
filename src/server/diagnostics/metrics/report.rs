//! The contents of `/metrics` and `/readyz`.
//!
//! The metrics are derived from the server's own INFO text, so they always agree with INFO and with redis-stat.
//!
//! Invariants: the endpoint has no authentication, so nothing here may come from a key, a value or a secret.

use redstart_base::histogram::Doublings;
use redstart_coordination::repl::master::PeerState;
use redstart_os::sys::clock::ticks_to_ns;
use redstart_store::metrics::info::Info;
use redstart_store::metrics::{
    self, CommandHistogram, Details, LatencySpike, MonitoredMaster, SlowlogSummary, Source, lag,
};

use crate::Server;
use crate::diagnostics::info::{self, InfoWriter};
use crate::diagnostics::stats::Stats;
use crate::diagnostics::stats::is_builtin;
use crate::exec::registry::Registry;
use crate::replication::{ReplicaState, Replication};
use crate::scripting::host::ScriptRunState;
use crate::sentinel::sentinel_facts;

/// The INFO sections that have metrics. `error_counts` replaces the section `errorstats`.
const SECTIONS: [&str; 14] = [
    "server",
    "clients",
    "memory",
    "persistence",
    "stats",
    "replication",
    "cpu",
    "commandstats",
    "latencystats",
    "cluster",
    "keyspace",
    "search",
    "sentinel",
    "tls",
];

/// Returns the reason why clients should not be sent to this server, or `None` if the server is ready.
///
/// A busy script is not a reason: an unready pod is removed from its Service, through which SCRIPT KILL must arrive.
pub fn unready_reason(srv: &Server) -> Option<&'static str> {
    if srv.persistence.loading.is_some() && !srv.persistence.async_loading {
        return Some("the dataset is loading");
    }
    if srv.replication.is_replica() {
        // The link forgets its offset when the dataset is discarded, for example by a full sync that fails.
        let has_data = |own: &&ReplicaState| own.data_age(srv.clock.steady()).is_some() && own.link.offset().is_some();
        let Some(replica) = srv.replication.replica_state.as_deref().filter(has_data) else {
            return Some("the replica has not synchronized with its master yet");
        };
        if srv.replication.awaits_membership(&srv.config) {
            return Some("the replica is not a member of its group yet (min-replicas-to-ack)");
        }
        if !srv.config.replica_serve_stale_data && !replica.is_up() {
            return Some("the link to the master is down, and replica-serve-stale-data is no");
        }
    }
    srv.cluster.as_ref().is_some_and(|node| !node.is_state_ok()).then_some("the cluster is down")
}

/// Returns the latest replication offset that this server knows, and the offset that the slowest replica has applied.
pub fn replication_offsets(replication: &Replication) -> Option<(u64, u64)> {
    if let Some(replica) = &replication.replica_state {
        return replica.link.read_offset().zip(replica.link.offset());
    }
    let online = replication.replicas.iter().filter(|peer| peer.state == PeerState::Online);
    Some((replication.backlog.offset(), online.map(|peer| peer.ack_offset).min()?))
}

/// Returns the server's metrics in the Prometheus text format. `pending_s` is the age of the oldest replication offset
/// that is not applied yet.
pub fn render(srv: &Server, pending_s: f64) -> Vec<u8> {
    let mut text = info::generate(srv, SECTIONS.iter().map(|name| name.as_bytes()), None);
    text.extend(error_counts(&srv.stats));
    let info = Info::parse(&text);
    let cluster = srv.cluster.is_some().then(|| Info::parse(srv.cluster_info().as_bytes()));
    let source = Source {
        name: None,
        info: &info,
        cluster: cluster.as_ref(),
        details: &details(srv),
        // A sentinel has no INFO commandstats, which holds the sums of the histograms.
        histograms: if srv.sentinel.is_some() { Vec::new() } else { histograms(&srv.registry) },
        lag_seconds: lag::seconds(&info, pending_s, f64::from(srv.config.repl_ping_replica_period)),
    };
    metrics::render(&[source], &[])
}

/// Returns the fields of INFO errorstats with all custom error codes combined into one. A script chooses its own error
/// code, which may be a key name or a value.
fn error_counts(stats: &Stats) -> Vec<u8> {
    let (mut out, mut custom) = (InfoWriter::default(), 0);
    for (code, count) in &stats.errors {
        if is_builtin(code) {
            out.sanitized_line("errorstat_", code, format_args!("count={count}"));
        } else {
            custom += count;
        }
    }
    if custom > 0 {
        out.line("errorstat_other", format_args!("count={custom}"));
    }
    out.finish()
}

fn histograms(registry: &Registry) -> Vec<CommandHistogram<'static>> {
    let doublings = Doublings::new(ticks_to_ns);
    let of_commands = registry.entries().filter_map(|(_, entry)| {
        let cumulative = entry.durations.as_ref()?.counts_up_to(&doublings);
        Some(CommandHistogram { command: entry.spec.name, cumulative, calls: *cumulative.last()? })
    });
    of_commands.collect()
}

/// Returns true if the running script or function has exceeded `busy-reply-threshold`, which is when its name is
/// recorded. `Server::busy_with_script` would miss the requests that `poll` answers, because it holds only while
/// clients are being served.
fn is_script_busy(script_run: &ScriptRunState) -> bool {
    script_run.running.as_ref().is_some_and(|running| !running.name.is_empty())
}

fn details(srv: &Server) -> Details {
    if let Some(node) = &srv.sentinel {
        let (core, facts) = (&node.core, sentinel_facts(&srv.clock));
        let masters = core.summaries().into_iter().map(|summary| MonitoredMaster {
            ok_sentinels: summary.reachable_sentinels,
            ok_replicas: summary.reachable_replicas,
            quorum: core.check_quorum(&summary.name).map_err(|refusal| refusal.0),
            failover_possible: core.doctor(&facts, &summary.name).ok().map(|diagnosis| diagnosis.would_succeed),
            name: summary.name,
            address: summary.address,
        });
        return Details { masters: masters.collect(), ..Details::default() };
    }
    let slowlog = &srv.diagnostics.slowlog;
    let (last_id, last_us) = slowlog.iter().next().map_or((0, 0), |entry| (entry.id, entry.call.cost));
    let spikes = srv.diagnostics.latency.iter().filter_map(|(event, series)| {
        series.last().map(|sample| LatencySpike { event: event.to_owned(), unix_s: sample.unix_s, ms: sample.ms })
    });
    Details {
        io_threads: Some(srv.config.io_threads),
        databases: Some(srv.config.databases),
        script_busy: Some(is_script_busy(&srv.script_run)),
        slowlog: Some(SlowlogSummary { len: slowlog.len() as u64, last_id, last_us }),
        spikes: spikes.collect(),
        masters: Vec::new(),
    }
}
