//! INFO stats and keyspace.
//!
//! Reports the counters since startup or the last CONFIG RESETSTAT, and the size of each database.
//!
//! Counterpart in C Redis: the same sections of `genRedisInfoString`.

use redstart_os::sys::clock;
use redstart_store::pubsub::Kind;

use super::InfoWriter;
use super::persistence::persistence_status;
use crate::Server;
use crate::diagnostics::stats::Stats;

pub fn write(srv: &Server, out: &mut InfoWriter) {
    traffic(&srv.stats, out);
    keys(srv, out);
    let moves = &srv.ks.compaction.moves;
    let (moved, stayed) = (moves.moved, moves.scanned - moves.moved);
    let (defrag_current_us, defrag_total_us) = srv.defrag.times(srv.clock.mono_us());
    out.numbers(&[
        ("pubsub_channels", srv.pubsub.channel_count(Kind::Channel) as u64),
        ("pubsub_patterns", srv.pubsub.pattern_count() as u64),
        ("pubsubshard_channels", srv.pubsub.channel_count(Kind::Shard) as u64),
        ("latest_fork_usec", persistence_status(srv).latest_fork_us),
        ("total_forks", srv.stats.total_forks),
        ("migrate_cached_sockets", srv.migrations.len() as u64),
        ("slave_expires_tracked_keys", srv.replication.local_expires.len() as u64),
        ("active_defrag_hits", moved),
        ("active_defrag_misses", stayed),
        ("active_defrag_key_hits", moved),
        ("active_defrag_key_misses", stayed),
        ("total_active_defrag_time", defrag_total_us / 1000),
        ("current_active_defrag_time", defrag_current_us / 1000),
        ("tracking_total_keys", srv.tracking.keys.len() as u64),
        ("tracking_total_items", srv.tracking.keys.items() as u64),
        ("tracking_total_prefixes", srv.tracking.prefixes.len() as u64),
    ]);
    errors_and_event_loop(srv, out);
}

fn traffic(stats: &Stats, out: &mut InfoWriter) {
    let rates = &stats.rates;
    out.numbers(&[
        ("total_connections_received", stats.connections_received),
        ("total_commands_processed", stats.commands_processed),
        ("instantaneous_ops_per_sec", rates.commands.per_second()),
        ("total_net_input_bytes", stats.net_input_bytes + stats.net_repl_input_bytes),
        ("total_net_output_bytes", stats.net_output_bytes + stats.net_repl_output_bytes),
        ("total_net_repl_input_bytes", stats.net_repl_input_bytes),
        ("total_net_repl_output_bytes", stats.net_repl_output_bytes),
    ]);
    out.hundredths("instantaneous_input_kbps", rates.input_bytes.per_second() as f64 / 1024.0);
    out.hundredths("instantaneous_output_kbps", rates.output_bytes.per_second() as f64 / 1024.0);
    out.hundredths("instantaneous_input_repl_kbps", rates.repl_input_bytes.per_second() as f64 / 1024.0);
    out.hundredths("instantaneous_output_repl_kbps", rates.repl_output_bytes.per_second() as f64 / 1024.0);
    out.numbers(&[
        ("rejected_connections", stats.rejected_connections),
        ("sync_full", stats.sync_full),
        ("sync_partial_ok", stats.sync_partial_ok),
        ("sync_partial_err", stats.sync_partial_err),
    ]);
}

fn keys(srv: &Server, out: &mut InfoWriter) {
    let (stats, now) = (&srv.stats, srv.clock.now());
    let with_keys = srv.ks.dbs().iter().filter(|db| !db.is_empty());
    let lag = with_keys.map(|db| db.expire_lag(now)).max().unwrap_or(0);
    out.line("expired_subkeys", stats.expired_fields);
    out.line("expired_keys", stats.expired_keys);
    // Valkey's name for `expired_subkeys`.
    out.line("expired_fields", stats.expired_fields);
    // Always 0: Redis estimates this by sampling keys, but Redstart finds expired keys through an exact index.
    out.hundredths("expired_stale_perc", 0.0);
    out.line("expired_time_cap_reached_count", stats.expire_slices_cut);
    out.line("expire_cycle_cpu_milliseconds", clock::ticks_to_ns(stats.expire_ticks) / 1_000_000);
    out.line("expire_lag_ms", lag);
    let (total_exceeded, current_exceeded) = srv.evict.exceeded_ms(srv.clock.mono_us());
    out.numbers(&[
        ("evicted_keys", stats.evicted_keys),
        ("evicted_clients", stats.evicted_clients),
        ("evicted_scripts", stats.evicted_scripts),
        ("total_eviction_exceeded_time", total_exceeded),
        ("current_eviction_exceeded_time", current_exceeded),
        ("keyspace_hits", stats.keyspace_hits),
        ("keyspace_misses", stats.keyspace_misses),
    ]);
}

fn errors_and_event_loop(srv: &Server, out: &mut InfoWriter) {
    let stats = &srv.stats;
    let us = |ticks: u64| clock::ticks_to_ns(ticks) / 1000;
    // Container commands such as CONFIG have no stats of their own, so this sum does not count a subcommand's call
    // twice.
    let in_commands: u64 = srv.registry.entries().map(|(_, command)| command.stats.ticks).sum();
    let in_commands = in_commands.saturating_sub(stats.nested_ticks);
    let iterations_per_second = stats.rates.iterations.per_second();
    let iteration_us = us(stats.rates.busy_ticks.per_second()).checked_div(iterations_per_second).unwrap_or(0);
    out.numbers(&[
        ("unexpected_error_replies", stats.unexpected_error_replies),
        ("total_error_replies", stats.error_replies),
        ("dump_payload_sanitizations", stats.payloads_checked),
        ("total_reads_processed", stats.reads_processed),
        ("total_writes_processed", stats.writes_processed),
        ("io_threaded_reads_processed", 0),
        ("io_threaded_writes_processed", 0),
        ("client_query_buffer_limit_disconnections", stats.query_buffer_limit_disconnections),
        ("client_output_buffer_limit_disconnections", stats.output_buffer_limit_disconnections),
        ("client_unread_output_disconnections", stats.unread_output_disconnections),
        ("client_pipeline_suspensions", stats.pipeline_suspensions),
        ("total_client_changes", srv.registry.client_changes()),
        ("reply_buffer_shrinks", 0),
        ("reply_buffer_expands", 0),
        ("eventloop_cycles", srv.event_loop.iterations),
        ("eventloop_duration_sum", us(srv.event_loop.busy_ticks)),
        ("eventloop_duration_max", us(srv.event_loop.longest_ticks)),
        ("eventloop_duration_cmd_sum", us(in_commands)),
        ("instantaneous_eventloop_cycles_per_sec", iterations_per_second),
        ("instantaneous_eventloop_duration_usec", iteration_us),
        ("acl_access_denied_auth", stats.auth_failures),
        ("acl_access_denied_cmd", stats.denied_commands),
        ("acl_access_denied_key", stats.denied_keys),
        ("acl_access_denied_channel", stats.denied_channels),
        ("acl_access_denied_db", stats.denied_databases),
    ]);
}

pub fn keyspace(srv: &Server, out: &mut InfoWriter) {
    let now = srv.clock.now();
    for (id, db) in srv.ks.dbs().iter().enumerate().filter(|(_, db)| !db.is_empty()) {
        let (keys, expires, ttl, hashes) =
            (db.entries.visible_len(), db.volatile(), db.average_ttl(now), db.expiring_hashes());
        // Omit `subexpiry` when it is zero: some exporters know only the first three fields and drop a line that has a
        // fourth.
        let hashes = if hashes > 0 { format!(",subexpiry={hashes}") } else { String::new() };
        out.line(format_args!("db{id}"), format_args!("keys={keys},expires={expires},avg_ttl={ttl}{hashes}"));
    }
}
