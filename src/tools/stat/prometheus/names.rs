//! Which field of INFO has which name in Prometheus.
//!
//! *Duty:* the names of `redis_exporter`, as tables. *Does not know:* how they are written. *Invariant:* a name that ends
//! in `_total` is a counter, any other may fall.

/// Name, field, factor, and what it is.
#[rustfmt::skip]
pub const FIELDS: &[(&str, &str, f64, &str)] = &[
    ("redis_uptime_in_seconds", "uptime_in_seconds", 1.0, "time since the start"),
    ("redis_process_id", "process_id", 1.0, "number of the process"),
    ("redis_connected_clients", "connected_clients", 1.0, "connections of clients"),
    ("redis_blocked_clients", "blocked_clients", 1.0, "clients that wait in a command"),
    ("redis_tracking_clients", "tracking_clients", 1.0, "clients that are told when their keys change"),
    ("redis_max_clients", "maxclients", 1.0, "clients that it takes at most"),
    ("redis_config_maxclients", "maxclients", 1.0, "the same, by the name of the directive"),
    ("redis_memory_used_bytes", "used_memory", 1.0, "memory that the data and the server take"),
    ("redis_memory_used_rss_bytes", "used_memory_rss", 1.0, "memory that the process has from the system"),
    ("redis_memory_used_peak_bytes", "used_memory_peak", 1.0, "the most that was ever taken"),
    ("redis_memory_used_overhead_bytes", "used_memory_overhead", 1.0, "memory for anything but the data"),
    ("redis_memory_used_startup_bytes", "used_memory_startup", 1.0, "memory taken at the start"),
    ("redis_memory_used_dataset_bytes", "used_memory_dataset", 1.0, "memory for the data"),
    ("redis_memory_used_lua_bytes", "used_memory_lua", 1.0, "memory of the engine that runs scripts"),
    ("redis_memory_used_scripts_bytes", "used_memory_scripts", 1.0, "memory for scripts and functions"),
    ("redis_memory_max_bytes", "maxmemory", 1.0, "memory that it may use; 0: all"),
    ("redis_config_maxmemory", "maxmemory", 1.0, "the same, by the name of the directive"),
    ("redis_total_system_memory_bytes", "total_system_memory", 1.0, "memory of the machine"),
    ("redis_mem_fragmentation_ratio", "mem_fragmentation_ratio", 1.0, "memory from the system for each byte in use"),
    ("redis_mem_fragmentation_bytes", "mem_fragmentation_bytes", 1.0, "memory from the system that is not in use"),
    ("redis_mem_clients_normal", "mem_clients_normal", 1.0, "memory for the connections of clients"),
    ("redis_mem_clients_slaves", "mem_clients_slaves", 1.0, "memory for the connections of replicas"),
    ("redis_mem_not_counted_for_eviction_bytes", "mem_not_counted_for_evict", 1.0, "memory that maxmemory does not count"),
    ("redis_allocator_allocated_bytes", "allocator_allocated", 1.0, "memory that the allocator has given away"),
    ("redis_allocator_active_bytes", "allocator_active", 1.0, "memory in pages of which any part is given away"),
    ("redis_allocator_resident_bytes", "allocator_resident", 1.0, "memory that the allocator has from the system"),
    ("redis_allocator_frag_ratio", "allocator_frag_ratio", 1.0, "active memory for each byte given away"),
    ("redis_lazyfree_pending_objects", "lazyfree_pending_objects", 1.0, "values that wait to be freed"),
    ("redis_cpu_sys_seconds_total", "used_cpu_sys", 1.0, "processor time of the kernel for the server"),
    ("redis_cpu_user_seconds_total", "used_cpu_user", 1.0, "processor time of the server"),
    ("redis_cpu_sys_children_seconds_total", "used_cpu_sys_children", 1.0, "processor time of the kernel for those who save"),
    ("redis_cpu_user_children_seconds_total", "used_cpu_user_children", 1.0, "processor time of those who save"),
    ("redis_cpu_sys_main_thread_seconds_total", "used_cpu_sys_main_thread", 1.0, "processor time of the kernel for the thread that runs commands"),
    ("redis_cpu_user_main_thread_seconds_total", "used_cpu_user_main_thread", 1.0, "processor time of the thread that runs commands"),
    ("redis_connections_received_total", "total_connections_received", 1.0, "connections of clients"),
    ("redis_rejected_connections_total", "rejected_connections", 1.0, "clients turned away because there were too many"),
    ("redis_commands_processed_total", "total_commands_processed", 1.0, "commands"),
    ("redis_net_input_bytes_total", "total_net_input_bytes", 1.0, "bytes read"),
    ("redis_net_output_bytes_total", "total_net_output_bytes", 1.0, "bytes written"),
    ("redis_net_repl_input_bytes_total", "total_net_repl_input_bytes", 1.0, "bytes read from the master"),
    ("redis_net_repl_output_bytes_total", "total_net_repl_output_bytes", 1.0, "bytes written to replicas"),
    ("redis_expired_keys_total", "expired_keys", 1.0, "keys whose time was over"),
    ("redis_evicted_keys_total", "evicted_keys", 1.0, "keys thrown out because memory was full"),
    ("redis_evicted_clients_total", "evicted_clients", 1.0, "clients thrown out because they took too much memory"),
    ("redis_keyspace_hits_total", "keyspace_hits", 1.0, "lookups that found their key"),
    ("redis_keyspace_misses_total", "keyspace_misses", 1.0, "lookups that found no key"),
    ("redis_pubsub_channels", "pubsub_channels", 1.0, "channels that somebody listens to"),
    ("redis_pubsub_patterns", "pubsub_patterns", 1.0, "patterns of channels that somebody listens to"),
    ("redis_connected_slaves", "connected_slaves", 1.0, "replicas that are connected"),
    ("redis_master_repl_offset", "master_repl_offset", 1.0, "bytes in the stream of changes"),
    ("redis_replication_backlog_bytes", "repl_backlog_size", 1.0, "changes that are kept for replicas that come back"),
    ("redis_repl_backlog_is_active", "repl_backlog_active", 1.0, "1 if such changes are kept"),
    ("redis_repl_backlog_history_bytes", "repl_backlog_histlen", 1.0, "how many of them there are"),
    ("redis_replica_resyncs_full", "sync_full", 1.0, "replicas that were sent all data"),
    ("redis_replica_partial_resync_accepted", "sync_partial_ok", 1.0, "replicas that were sent only what they lacked"),
    ("redis_replica_partial_resync_denied", "sync_partial_err", 1.0, "replicas that had asked for that in vain"),
    ("redis_slave_priority", "slave_priority", 1.0, "the lowest replica is promoted first; 0: never"),
    ("redis_loading_dump_file", "loading", 1.0, "1 while it loads its data"),
    ("redis_rdb_changes_since_last_save", "rdb_changes_since_last_save", 1.0, "changes since the last snapshot"),
    ("redis_rdb_last_save_timestamp_seconds", "rdb_last_save_time", 1.0, "when the last snapshot was made"),
    ("redis_rdb_bgsave_in_progress", "rdb_bgsave_in_progress", 1.0, "1 while a snapshot is made"),
    ("redis_rdb_last_bgsave_duration_sec", "rdb_last_bgsave_time_sec", 1.0, "how long the last snapshot took; -1: there was none"),
    ("redis_rdb_current_bgsave_duration_sec", "rdb_current_bgsave_time_sec", 1.0, "how long this one has taken; -1: there is none"),
    ("redis_rdb_last_cow_size_bytes", "rdb_last_cow_size", 1.0, "memory that the last snapshot took beside the data"),
    ("redis_aof_enabled", "aof_enabled", 1.0, "1 with an append only file"),
    ("redis_aof_current_size_bytes", "aof_current_size", 1.0, "size of the append only file"),
    ("redis_aof_base_size_bytes", "aof_base_size", 1.0, "its size after the last rewrite"),
    ("redis_aof_rewrite_in_progress", "aof_rewrite_in_progress", 1.0, "1 while it is rewritten"),
    ("redis_aof_rewrite_scheduled", "aof_rewrite_scheduled", 1.0, "1 if it will be as soon as a snapshot is done"),
    ("redis_aof_last_rewrite_duration_sec", "aof_last_rewrite_time_sec", 1.0, "how long the last rewrite took; -1: there was none"),
    ("redis_aof_current_rewrite_duration_sec", "aof_current_rewrite_time_sec", 1.0, "how long this one has taken; -1: there is none"),
    ("redis_aof_delayed_fsync", "aof_delayed_fsync", 1.0, "writes that waited for the disk"),
    ("redis_latest_fork_seconds", "latest_fork_usec", 1e-6, "standstill at the last fork"),
    ("redis_cluster_enabled", "cluster_enabled", 1.0, "1 for a node of a cluster"),
    ("redis_sentinel_masters", "sentinel_masters", 1.0, "masters that a sentinel watches"),
    ("redis_sentinel_tilt", "sentinel_tilt", 1.0, "1 while a sentinel does not trust its clock, and does nothing"),
    ("redis_sentinel_running_scripts", "sentinel_running_scripts", 1.0, "scripts that a sentinel runs"),
    ("redis_sentinel_scripts_queue_length", "sentinel_scripts_queue_length", 1.0, "scripts that it will run"),
];

/// Name, field, the word that is 1, and what it is.
pub const STATUS_FIELDS: &[(&str, &str, &str, &str)] = &[
    ("redis_rdb_last_bgsave_status", "rdb_last_bgsave_status", "ok", "0 after a snapshot that failed"),
    ("redis_aof_last_write_status", "aof_last_write_status", "ok", "0 after a write that failed"),
    ("redis_aof_last_bgrewrite_status", "aof_last_bgrewrite_status", "ok", "0 after a rewrite that failed"),
];

/// What a replica says of its master, whose address is in the labels.
pub const REPLICA_FIELDS: &[(&str, &str, &str)] = &[
    ("redis_master_last_io_seconds_ago", "master_last_io_seconds_ago", "since a replica has heard its master"),
    ("redis_master_sync_in_progress", "master_sync_in_progress", "1 while a replica copies all data"),
    ("redis_slave_repl_offset", "slave_repl_offset", "how far a replica is in the stream of changes"),
];

/// Name, part, factor, and what it is: of the lines that INFO has for each database, command and so on. Behind the name of
/// the label stands what the field begins with.
#[rustfmt::skip]
pub const LABELED_FIELDS: &[(&str, &str, &str, &str, f64, &str)] = &[
    ("redis_db_keys", "db", "db", "keys", 1.0, "keys of a database"),
    ("redis_db_keys_expiring", "db", "db", "expires", 1.0, "keys of a database that have a deadline"),
    ("redis_db_avg_ttl_seconds", "db", "db", "avg_ttl", 1e-3, "how long those have on average"),
    ("redis_commands_total", "cmd", "cmdstat_", "calls", 1.0, "calls of a command"),
    ("redis_commands_duration_seconds_total", "cmd", "cmdstat_", "usec", 1e-6, "time that a command took in the server"),
    ("redis_commands_rejected_calls_total", "cmd", "cmdstat_", "rejected_calls", 1.0, "calls refused before they ran"),
    ("redis_commands_failed_calls_total", "cmd", "cmdstat_", "failed_calls", 1.0, "calls that ended with an error"),
    ("redis_errors_total", "err", "errorstat_", "count", 1.0, "errors, by their first word"),
];

/// What a node of a cluster says in CLUSTER INFO.
pub const CLUSTER_FIELDS: &[(&str, &str, &str)] = &[
    ("redis_cluster_slots_assigned", "cluster_slots_assigned", "slots that belong to a node"),
    ("redis_cluster_slots_ok", "cluster_slots_ok", "slots whose node answers"),
    ("redis_cluster_slots_pfail", "cluster_slots_pfail", "slots whose node does not answer this one"),
    ("redis_cluster_slots_fail", "cluster_slots_fail", "slots whose node has failed"),
    ("redis_cluster_known_nodes", "cluster_known_nodes", "nodes, with those that are not in use"),
    ("redis_cluster_size", "cluster_size", "masters that have slots"),
    ("redis_cluster_current_epoch", "cluster_current_epoch", "grows with each failover"),
    ("redis_cluster_my_epoch", "cluster_my_epoch", "that of this node's slots"),
    ("redis_cluster_messages_sent_total", "cluster_stats_messages_sent", "messages to other nodes"),
    ("redis_cluster_messages_received_total", "cluster_stats_messages_received", "messages of other nodes"),
];
