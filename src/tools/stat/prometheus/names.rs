//! Tables that map INFO fields to the metric names of `redis_exporter`.
//!
//! Invariants: a name that ends in `_total` is a counter; any other is a gauge.

/// Numeric fields: metric name, INFO field, scale factor and help text.
#[rustfmt::skip]
pub const FIELDS: &[(&str, &str, f64, &str)] = &[
    ("redis_uptime_in_seconds", "uptime_in_seconds", 1.0, "seconds since startup"),
    ("redis_process_id", "process_id", 1.0, "process id"),
    ("redis_connected_clients", "connected_clients", 1.0, "connected clients"),
    ("redis_blocked_clients", "blocked_clients", 1.0, "clients blocked in a command"),
    ("redis_tracking_clients", "tracking_clients", 1.0, "clients with client-side caching enabled (CLIENT TRACKING)"),
    ("redis_max_clients", "maxclients", 1.0, "maximum number of clients"),
    ("redis_config_maxclients", "maxclients", 1.0, "value of the maxclients directive"),
    ("redis_memory_used_bytes", "used_memory", 1.0, "memory used by the data and the server"),
    ("redis_memory_used_rss_bytes", "used_memory_rss", 1.0, "resident set size of the process"),
    ("redis_memory_used_peak_bytes", "used_memory_peak", 1.0, "peak memory usage"),
    ("redis_memory_used_overhead_bytes", "used_memory_overhead", 1.0, "memory used for anything other than the data"),
    ("redis_memory_used_startup_bytes", "used_memory_startup", 1.0, "memory used at startup"),
    ("redis_memory_used_dataset_bytes", "used_memory_dataset", 1.0, "memory used by the data"),
    ("redis_memory_used_lua_bytes", "used_memory_lua", 1.0, "memory used by the Lua engine"),
    ("redis_memory_used_scripts_bytes", "used_memory_scripts", 1.0, "memory used by scripts and functions"),
    ("redis_memory_max_bytes", "maxmemory", 1.0, "memory limit, or 0 if there is none"),
    ("redis_config_maxmemory", "maxmemory", 1.0, "value of the maxmemory directive"),
    ("redis_total_system_memory_bytes", "total_system_memory", 1.0, "total memory of the machine"),
    ("redis_mem_fragmentation_ratio", "mem_fragmentation_ratio", 1.0, "ratio of resident memory to used memory"),
    ("redis_mem_fragmentation_bytes", "mem_fragmentation_bytes", 1.0, "resident memory minus used memory"),
    ("redis_mem_clients_normal", "mem_clients_normal", 1.0, "memory used by client connections"),
    ("redis_mem_clients_slaves", "mem_clients_slaves", 1.0, "memory used by replica connections"),
    ("redis_mem_not_counted_for_eviction_bytes", "mem_not_counted_for_evict", 1.0, "memory not counted against maxmemory"),
    ("redis_allocator_allocated_bytes", "allocator_allocated", 1.0, "bytes allocated by the allocator"),
    ("redis_allocator_active_bytes", "allocator_active", 1.0, "bytes in the allocator's active pages"),
    ("redis_allocator_resident_bytes", "allocator_resident", 1.0, "bytes resident in the allocator"),
    ("redis_allocator_frag_ratio", "allocator_frag_ratio", 1.0, "ratio of active bytes to allocated bytes"),
    ("redis_lazyfree_pending_objects", "lazyfree_pending_objects", 1.0, "values waiting to be freed in the background"),
    ("redis_cpu_sys_seconds_total", "used_cpu_sys", 1.0, "system CPU time of the server"),
    ("redis_cpu_user_seconds_total", "used_cpu_user", 1.0, "user CPU time of the server"),
    ("redis_cpu_sys_children_seconds_total", "used_cpu_sys_children", 1.0, "system CPU time of child processes"),
    ("redis_cpu_user_children_seconds_total", "used_cpu_user_children", 1.0, "user CPU time of child processes"),
    ("redis_cpu_sys_main_thread_seconds_total", "used_cpu_sys_main_thread", 1.0, "system CPU time of the main thread"),
    ("redis_cpu_user_main_thread_seconds_total", "used_cpu_user_main_thread", 1.0, "user CPU time of the main thread"),
    ("redis_connections_received_total", "total_connections_received", 1.0, "connections accepted"),
    ("redis_rejected_connections_total", "rejected_connections", 1.0, "connections rejected because of maxclients"),
    ("redis_commands_processed_total", "total_commands_processed", 1.0, "commands processed"),
    ("redis_net_input_bytes_total", "total_net_input_bytes", 1.0, "bytes read from the network"),
    ("redis_net_output_bytes_total", "total_net_output_bytes", 1.0, "bytes written to the network"),
    ("redis_net_repl_input_bytes_total", "total_net_repl_input_bytes", 1.0, "bytes read from the master"),
    ("redis_net_repl_output_bytes_total", "total_net_repl_output_bytes", 1.0, "bytes written to replicas"),
    ("redis_expired_keys_total", "expired_keys", 1.0, "keys that expired"),
    ("redis_evicted_keys_total", "evicted_keys", 1.0, "keys evicted because of maxmemory"),
    ("redis_evicted_clients_total", "evicted_clients", 1.0, "clients evicted because they used too much memory"),
    ("redis_keyspace_hits_total", "keyspace_hits", 1.0, "lookups that found their key"),
    ("redis_keyspace_misses_total", "keyspace_misses", 1.0, "lookups that found no key"),
    ("redis_pubsub_channels", "pubsub_channels", 1.0, "Pub/Sub channels with subscribers"),
    ("redis_pubsub_patterns", "pubsub_patterns", 1.0, "Pub/Sub patterns with subscribers"),
    ("redis_connected_slaves", "connected_slaves", 1.0, "connected replicas"),
    ("redis_master_repl_offset", "master_repl_offset", 1.0, "current replication offset"),
    ("redis_replication_backlog_bytes", "repl_backlog_size", 1.0, "size of the replication backlog"),
    ("redis_repl_backlog_is_active", "repl_backlog_active", 1.0, "1 if the replication backlog is active"),
    ("redis_repl_backlog_history_bytes", "repl_backlog_histlen", 1.0, "bytes of data in the replication backlog"),
    ("redis_replica_resyncs_full", "sync_full", 1.0, "full syncs with replicas"),
    ("redis_replica_partial_resync_accepted", "sync_partial_ok", 1.0, "partial resync requests that were accepted"),
    ("redis_replica_partial_resync_denied", "sync_partial_err", 1.0, "partial resync requests that were denied"),
    ("redis_slave_priority", "slave_priority", 1.0, "replica priority: the lowest is promoted first, and 0 is never promoted"),
    ("redis_loading_dump_file", "loading", 1.0, "1 while the server is loading its data"),
    ("redis_rdb_changes_since_last_save", "rdb_changes_since_last_save", 1.0, "changes since the last snapshot"),
    ("redis_rdb_last_save_timestamp_seconds", "rdb_last_save_time", 1.0, "Unix time of the last snapshot"),
    ("redis_rdb_bgsave_in_progress", "rdb_bgsave_in_progress", 1.0, "1 while a snapshot is being saved"),
    ("redis_rdb_last_bgsave_duration_sec", "rdb_last_bgsave_time_sec", 1.0, "duration of the last snapshot, or -1 if there was none"),
    ("redis_rdb_current_bgsave_duration_sec", "rdb_current_bgsave_time_sec", 1.0, "duration of the running snapshot, or -1 if there is none"),
    ("redis_rdb_last_cow_size_bytes", "rdb_last_cow_size", 1.0, "copy-on-write memory of the last snapshot"),
    ("redis_aof_enabled", "aof_enabled", 1.0, "1 if the AOF is enabled"),
    ("redis_aof_current_size_bytes", "aof_current_size", 1.0, "size of the AOF"),
    ("redis_aof_base_size_bytes", "aof_base_size", 1.0, "size of the AOF after the last rewrite"),
    ("redis_aof_rewrite_in_progress", "aof_rewrite_in_progress", 1.0, "1 while the AOF is being rewritten"),
    ("redis_aof_rewrite_scheduled", "aof_rewrite_scheduled", 1.0, "1 if an AOF rewrite will start after the running snapshot"),
    ("redis_aof_last_rewrite_duration_sec", "aof_last_rewrite_time_sec", 1.0, "duration of the last AOF rewrite, or -1 if there was none"),
    ("redis_aof_current_rewrite_duration_sec", "aof_current_rewrite_time_sec", 1.0, "duration of the running AOF rewrite, or -1 if there is none"),
    ("redis_aof_delayed_fsync", "aof_delayed_fsync", 1.0, "AOF writes delayed by a slow fsync"),
    ("redis_latest_fork_seconds", "latest_fork_usec", 1e-6, "duration of the last fork"),
    ("redis_cluster_enabled", "cluster_enabled", 1.0, "1 if cluster mode is enabled"),
    ("redis_sentinel_masters", "sentinel_masters", 1.0, "masters monitored by the sentinel"),
    ("redis_sentinel_tilt", "sentinel_tilt", 1.0, "1 while the sentinel is in TILT mode"),
    ("redis_sentinel_running_scripts", "sentinel_running_scripts", 1.0, "scripts that the sentinel is running"),
    ("redis_sentinel_scripts_queue_length", "sentinel_scripts_queue_length", 1.0, "scripts queued on the sentinel"),
];

/// Status fields: metric name, INFO field, the value that maps to 1, and help text.
pub const STATUS_FIELDS: &[(&str, &str, &str, &str)] = &[
    ("redis_rdb_last_bgsave_status", "rdb_last_bgsave_status", "ok", "0 if the last snapshot failed"),
    ("redis_aof_last_write_status", "aof_last_write_status", "ok", "0 if the last AOF write failed"),
    ("redis_aof_last_bgrewrite_status", "aof_last_bgrewrite_status", "ok", "0 if the last AOF rewrite failed"),
];

/// Fields of a replica, labeled with its master's address: metric name, INFO field and help text.
pub const REPLICA_FIELDS: &[(&str, &str, &str)] = &[
    (
        "redis_master_last_io_seconds_ago",
        "master_last_io_seconds_ago",
        "seconds since the replica last received data from its master",
    ),
    ("redis_master_sync_in_progress", "master_sync_in_progress", "1 while the replica is in a full sync"),
    ("redis_slave_repl_offset", "slave_repl_offset", "replication offset of the replica"),
];

/// Parts of the INFO fields that exist per database, command or error: metric name, label name, field prefix, part
/// name, scale factor and help text.
#[rustfmt::skip]
pub const LABELED_FIELDS: &[(&str, &str, &str, &str, f64, &str)] = &[
    ("redis_db_keys", "db", "db", "keys", 1.0, "keys in a database"),
    ("redis_db_keys_expiring", "db", "db", "expires", 1.0, "keys with a TTL in a database"),
    ("redis_db_avg_ttl_seconds", "db", "db", "avg_ttl", 1e-3, "average TTL of the keys that have one"),
    ("redis_commands_total", "cmd", "cmdstat_", "calls", 1.0, "calls of a command"),
    ("redis_commands_duration_seconds_total", "cmd", "cmdstat_", "usec", 1e-6, "total execution time of a command"),
    ("redis_commands_rejected_calls_total", "cmd", "cmdstat_", "rejected_calls", 1.0, "calls rejected before execution"),
    ("redis_commands_failed_calls_total", "cmd", "cmdstat_", "failed_calls", 1.0, "calls that failed during execution"),
    ("redis_errors_total", "err", "errorstat_", "count", 1.0, "error replies by error code"),
];

/// Fields of CLUSTER INFO: metric name, field and help text.
pub const CLUSTER_FIELDS: &[(&str, &str, &str)] = &[
    ("redis_cluster_slots_assigned", "cluster_slots_assigned", "slots assigned to a node"),
    ("redis_cluster_slots_ok", "cluster_slots_ok", "slots whose node is reachable"),
    ("redis_cluster_slots_pfail", "cluster_slots_pfail", "slots whose node is in PFAIL state"),
    ("redis_cluster_slots_fail", "cluster_slots_fail", "slots whose node is in FAIL state"),
    ("redis_cluster_known_nodes", "cluster_known_nodes", "known nodes, including those in handshake state"),
    ("redis_cluster_size", "cluster_size", "masters that own slots"),
    (
        "redis_cluster_current_epoch",
        "cluster_current_epoch",
        "current epoch of the cluster, which increases with each failover",
    ),
    ("redis_cluster_my_epoch", "cluster_my_epoch", "config epoch of this node's slots"),
    ("redis_cluster_messages_sent_total", "cluster_stats_messages_sent", "messages sent on the cluster bus"),
    (
        "redis_cluster_messages_received_total",
        "cluster_stats_messages_received",
        "messages received on the cluster bus",
    ),
];
