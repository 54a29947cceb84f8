//! Cluster directives.
//!
//! Invariants: bounds fit the field's type, and flags match Redis 7.0.15 (see `table/tests.rs`).
//!
//! Counterpart in C Redis: the same entries of `static_configs[]`. `cluster-slot-stats-enabled`,
//! `cluster-databases`, `cluster-ping-interval` and `cluster-announce-client-*` come from Valkey.

use super::{checks, special};
use crate::config::directive::{Directive, Flags, Kind};
use crate::config::number::NumberFormat;
use crate::config::values::Choice;

pub(super) const DIRECTIVES: &[Directive] = &[
    yes_no!("cluster-enabled", cluster_enabled).immutable(),
    text!("cluster-config-file", cluster_config_file).immutable(),
    // Hidden, because programs for Redis 7.0 expect to be able to set every unknown name of `CONFIG GET *`.
    number!("cluster-databases", cluster_databases, 1, i32::MAX).immutable().flags(Flags::HIDDEN),
    number!("cluster-node-timeout", cluster_node_timeout, 0, i64::MAX),
    number!("cluster-ping-interval", cluster_ping_interval, 0, i64::MAX).flags(Flags::HIDDEN),
    number!("cluster-port", cluster_port, 0, 65535).immutable(),
    text!("cluster-announce-ip", cluster_announce_ip),
    text!("cluster-announce-hostname", cluster_announce_hostname).check(checks::announced_hostname),
    number!("cluster-announce-port", cluster_announce_port, 0, 65535),
    number!("cluster-announce-tls-port", cluster_announce_tls_port, 0, 65535),
    number!("cluster-announce-bus-port", cluster_announce_bus_port, 0, 65535),
    text!("cluster-announce-client-ipv4", cluster_announce_client_ipv4).check(checks::optional_ipv4),
    text!("cluster-announce-client-ipv6", cluster_announce_client_ipv6).check(checks::optional_ipv6),
    number!("cluster-announce-client-port", cluster_announce_client_port, 0, 65535),
    number!("cluster-announce-client-tls-port", cluster_announce_client_tls_port, 0, 65535),
    choice!("cluster-preferred-endpoint-type", cluster_preferred_endpoint_type),
    number!("cluster-replica-validity-factor", cluster_replica_validity_factor, 0, i32::MAX)
        .alias("cluster-slave-validity-factor"),
    yes_no!("cluster-replica-no-failover", cluster_replica_no_failover).alias("cluster-slave-no-failover"),
    number!("cluster-migration-barrier", cluster_migration_barrier, 0, i32::MAX),
    yes_no!("cluster-allow-replica-migration", cluster_allow_replica_migration),
    special::CLUSTER_VOTERS,
    yes_no!("cluster-require-full-coverage", cluster_require_full_coverage),
    yes_no!("cluster-allow-reads-when-down", cluster_allow_reads_when_down),
    yes_no!("cluster-allow-pubsubshard-when-down", cluster_allow_pubsubshard_when_down),
    number!("cluster-link-sendbuf-limit", cluster_link_sendbuf_limit, 0, u64::MAX, NumberFormat::Memory),
    yes_no!("cluster-slot-stats-enabled", cluster_slot_stats_enabled),
    number!("cluster-slot-migration-log-max-len", cluster_slot_migration_log_max_len, 0, i64::MAX),
    number!(
        "slot-migration-max-failover-repl-bytes",
        slot_migration_max_failover_repl_bytes,
        -1,
        i64::MAX,
        NumberFormat::SignedMemory
    ),
];
