//! Integration tests that run the built server as a process, with real sockets, files, signals and exit codes.
//!
//! All modules under `tests/server/` share one test binary, so they need only one link step. Behaviour that can be
//! tested without a process belongs in unit tests.

#[path = "server/harness.rs"]
mod harness;

#[path = "server/netns.rs"]
mod netns;

#[path = "server/nodes.rs"]
mod nodes;

#[path = "server/acl.rs"]
mod acl;

#[path = "server/aggregate.rs"]
mod aggregate;

#[path = "server/clients.rs"]
mod clients;

#[path = "server/aof_durability.rs"]
mod aof_durability;

#[path = "server/aof.rs"]
mod aof;

#[path = "server/arrays.rs"]
mod arrays;

#[path = "server/atomic_migration.rs"]
mod atomic_migration;

#[path = "server/backups.rs"]
mod backups;

#[path = "server/blocking.rs"]
mod blocking;

#[path = "server/check_config.rs"]
mod check_config;

#[path = "server/child_failures.rs"]
mod child_failures;

#[path = "server/clocks.rs"]
mod clocks;

#[path = "server/chaos.rs"]
mod chaos;

#[path = "server/cluster.rs"]
mod cluster;

#[path = "server/cluster_admin/mod.rs"]
mod cluster_admin;

#[path = "server/cluster_config_file.rs"]
mod cluster_config_file;

#[path = "server/cluster_keys.rs"]
mod cluster_keys;

#[path = "server/cluster_master_link.rs"]
mod cluster_master_link;

#[path = "server/cluster_routes.rs"]
mod cluster_routes;

#[path = "server/compat_version.rs"]
mod compat_version;

#[path = "server/config.rs"]
mod config;

#[path = "server/config_errors.rs"]
mod config_errors;

#[path = "server/config_atomicity.rs"]
mod config_atomicity;

#[path = "server/late_readers.rs"]
mod late_readers;

#[path = "server/pressure.rs"]
mod pressure;

#[path = "server/json.rs"]
mod json;

#[path = "server/key_changes.rs"]
mod key_changes;

#[path = "server/seccomp.rs"]
mod seccomp;

#[path = "server/connection.rs"]
mod connection;

#[path = "server/container.rs"]
mod container;

#[path = "server/crash.rs"]
mod crash;

#[path = "server/aof_damage.rs"]
mod aof_damage;

#[path = "server/disk_errors.rs"]
mod disk_errors;

#[path = "server/debug.rs"]
mod debug;

#[path = "server/debugger.rs"]
mod debugger;

#[path = "server/defrag.rs"]
mod defrag;

#[path = "server/evict.rs"]
mod evict;

#[path = "server/group_commit.rs"]
mod group_commit;

#[path = "server/foreign_snapshots.rs"]
mod foreign_snapshots;

#[path = "server/functions.rs"]
mod functions;

#[path = "server/cluster_availability.rs"]
mod cluster_availability;

#[path = "server/large_values.rs"]
mod large_values;

#[path = "server/info.rs"]
mod info;

#[path = "server/hotkeys.rs"]
mod hotkeys;

#[path = "server/idempotent_streams.rs"]
mod idempotent_streams;

#[path = "server/fairness.rs"]
mod fairness;

#[path = "server/install.rs"]
mod install;

#[path = "server/probabilistic.rs"]
mod probabilistic;

#[path = "server/vector_sets.rs"]
mod vector_sets;

#[path = "server/process_setup.rs"]
mod process_setup;

#[path = "server/diagnostics.rs"]
mod diagnostics;

#[path = "server/memory_pressure.rs"]
mod memory_pressure;

#[path = "server/metrics.rs"]
mod metrics;

#[path = "server/older_replicas.rs"]
mod older_replicas;

#[path = "server/migrate.rs"]
mod migrate;

#[path = "server/modules.rs"]
mod modules;

#[path = "server/proxy.rs"]
mod proxy;

#[path = "server/persistence.rs"]
mod persistence;

#[path = "server/replica.rs"]
mod replica;

#[path = "server/replica_link.rs"]
mod replica_link;

#[path = "server/replication.rs"]
mod replication;

#[path = "server/runbook_cluster.rs"]
mod runbook_cluster;

#[path = "server/skipped_commands.rs"]
mod skipped_commands;

#[path = "server/search_lifecycle.rs"]
mod search_lifecycle;

#[path = "server/scripting.rs"]
mod scripting;

#[path = "server/search.rs"]
mod search;

#[path = "server/standalone_admin.rs"]
mod standalone_admin;

#[path = "server/instances.rs"]
mod instances;

#[path = "server/loading.rs"]
mod loading;

#[path = "server/master_and_replica.rs"]
mod master_and_replica;

#[path = "server/sentinel.rs"]
mod sentinel;
#[path = "server/sentinel_admin/mod.rs"]
mod sentinel_admin;
#[path = "server/sentinel_partitions.rs"]
mod sentinel_partitions;

#[path = "server/shutdown.rs"]
mod shutdown;

#[path = "server/smoke.rs"]
mod smoke;

#[path = "server/start.rs"]
mod start;

#[path = "server/start_cluster.rs"]
mod start_cluster;

#[path = "server/time_series.rs"]
mod time_series;
#[path = "server/tls.rs"]
mod tls;
#[path = "server/tls_setups.rs"]
mod tls_setups;

#[path = "server/watch.rs"]
mod watch;

#[path = "server/stress.rs"]
mod stress;
