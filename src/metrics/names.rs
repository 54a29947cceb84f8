//! Tables that map INFO fields to metrics.
//!
//! Invariants: a metric that `redis_exporter` has keeps that name, even where the name breaks a Prometheus convention.

/// A metric's name, the field that holds its value, and its help text.
pub type Row = (&'static str, &'static str, &'static str);

/// Numeric INFO fields that are gauges.
#[rustfmt::skip]
pub const GAUGES: &[Row] = &[
    ("redis_uptime_in_seconds", "uptime_in_seconds", "seconds since startup"),
    ("redis_process_id", "process_id", "process id"),
    ("redis_io_threads_active", "io_threads_active", "1 while I/O threads are active"),
    ("redis_connected_clients", "connected_clients", "connected clients"),
    ("redis_blocked_clients", "blocked_clients", "clients blocked in a command"),
    ("redis_tracking_clients", "tracking_clients", "clients with client-side caching enabled (CLIENT TRACKING)"),
    ("redis_pubsub_clients", "pubsub_clients", "clients with a Pub/Sub subscription"),
    ("redis_watching_clients", "watching_clients", "clients that watch keys"),
    ("redis_clients_in_timeout_table", "clients_in_timeout_table", "blocked clients that have a timeout"),
    ("redis_client_recent_max_input_buffer_bytes", "client_recent_max_input_buffer", "largest recent input buffer of a client"),
    ("redis_client_recent_max_output_buffer_bytes", "client_recent_max_output_buffer", "largest recent output buffer of a client"),
    ("redis_max_clients", "maxclients", "maximum number of clients"),
    ("redis_config_maxclients", "maxclients", "value of the maxclients directive"),
    ("redis_memory_used_bytes", "used_memory", "memory used by the data and the server"),
    ("redis_memory_used_rss_bytes", "used_memory_rss", "resident set size of the process"),
    ("redis_memory_used_peak_bytes", "used_memory_peak", "peak memory usage"),
    ("redis_memory_used_overhead_bytes", "used_memory_overhead", "memory used for anything other than the data"),
    ("redis_memory_used_startup_bytes", "used_memory_startup", "memory used at startup"),
    ("redis_memory_used_dataset_bytes", "used_memory_dataset", "memory used by the data"),
    ("redis_memory_used_lua_bytes", "used_memory_lua", "memory used by the Lua engine"),
    ("redis_memory_used_scripts_bytes", "used_memory_scripts", "memory used by scripts and functions"),
    ("redis_number_of_cached_scripts", "number_of_cached_scripts", "scripts in the script cache"),
    ("redis_number_of_functions", "number_of_functions", "loaded functions"),
    ("redis_memory_max_bytes", "maxmemory", "memory limit, or 0 if there is none"),
    ("redis_config_maxmemory", "maxmemory", "value of the maxmemory directive"),
    ("redis_total_system_memory_bytes", "total_system_memory", "total memory of the machine"),
    ("redis_mem_fragmentation_ratio", "mem_fragmentation_ratio", "ratio of resident memory to used memory"),
    ("redis_mem_fragmentation_bytes", "mem_fragmentation_bytes", "resident memory minus used memory"),
    ("redis_mem_clients_normal", "mem_clients_normal", "memory used by client connections"),
    ("redis_mem_clients_slaves", "mem_clients_slaves", "memory used by replica connections"),
    ("redis_mem_cluster_links_bytes", "mem_cluster_links", "memory used by cluster bus connections"),
    ("redis_mem_aof_buffer_bytes", "mem_aof_buffer", "memory used by the AOF buffer"),
    ("redis_mem_replication_backlog_bytes", "mem_replication_backlog", "memory used by the replication backlog"),
    ("redis_mem_total_replication_buffers_bytes", "mem_total_replication_buffers", "memory used by all replication buffers"),
    ("redis_mem_not_counted_for_eviction_bytes", "mem_not_counted_for_evict", "memory not counted against maxmemory"),
    ("redis_allocator_allocated_bytes", "allocator_allocated", "bytes allocated by the allocator"),
    ("redis_allocator_active_bytes", "allocator_active", "bytes in the allocator's active pages"),
    ("redis_allocator_resident_bytes", "allocator_resident", "bytes resident in the allocator"),
    ("redis_allocator_frag_ratio", "allocator_frag_ratio", "ratio of active bytes to allocated bytes"),
    ("redis_allocator_frag_bytes", "allocator_frag_bytes", "active bytes minus allocated bytes"),
    ("redis_allocator_rss_ratio", "allocator_rss_ratio", "ratio of the allocator's resident bytes to its active bytes"),
    ("redis_allocator_rss_bytes", "allocator_rss_bytes", "the allocator's resident bytes minus its active bytes"),
    ("redis_active_defrag_running", "active_defrag_running", "0 unless active defragmentation is running"),
    ("redis_defrag_hits", "active_defrag_hits", "allocations moved by active defragmentation"),
    ("redis_defrag_misses", "active_defrag_misses", "allocations that active defragmentation left in place"),
    ("redis_defrag_key_hits", "active_defrag_key_hits", "keys moved by active defragmentation"),
    ("redis_defrag_key_misses", "active_defrag_key_misses", "keys that active defragmentation left in place"),
    ("redis_lazyfree_pending_objects", "lazyfree_pending_objects", "values waiting to be freed in the background"),
    ("redis_expired_stale_percentage", "expired_stale_perc", "estimated percentage of keys that have expired but still exist"),
    ("redis_migrate_cached_sockets_total", "migrate_cached_sockets", "open connections of MIGRATE"),
    ("redis_tracking_total_keys", "tracking_total_keys", "keys tracked for client-side caching"),
    ("redis_tracking_total_items", "tracking_total_items", "pairs of a tracked key and a client"),
    ("redis_tracking_total_prefixes", "tracking_total_prefixes", "prefixes tracked for client-side caching"),
    ("redis_pubsub_channels", "pubsub_channels", "Pub/Sub channels with subscribers"),
    ("redis_pubsub_patterns", "pubsub_patterns", "Pub/Sub patterns with subscribers"),
    ("redis_pubsubshard_channels", "pubsubshard_channels", "shard channels with subscribers"),
    ("redis_connected_slaves", "connected_slaves", "connected replicas"),
    ("redis_master_repl_offset", "master_repl_offset", "current replication offset"),
    ("redis_second_repl_offset", "second_repl_offset", "offset up to which the previous replication id is accepted, or -1"),
    ("redis_replication_backlog_bytes", "repl_backlog_size", "size of the replication backlog"),
    ("redis_repl_backlog_is_active", "repl_backlog_active", "1 if the replication backlog is active"),
    ("redis_repl_backlog_first_byte_offset", "repl_backlog_first_byte_offset", "replication offset of the first byte in the backlog"),
    ("redis_repl_backlog_history_bytes", "repl_backlog_histlen", "bytes of data in the replication backlog"),
    ("redis_replica_resyncs_full", "sync_full", "full syncs with replicas"),
    ("redis_replica_partial_resync_accepted", "sync_partial_ok", "partial resync requests that were accepted"),
    ("redis_replica_partial_resync_denied", "sync_partial_err", "partial resync requests that were denied"),
    ("redis_slave_priority", "slave_priority", "replica priority: the lowest is promoted first, and 0 is never promoted"),
    ("redis_slave_expires_tracked_keys", "slave_expires_tracked_keys", "keys with a TTL that were written on this replica"),
    ("redis_loading_dump_file", "loading", "1 while the server is loading its data"),
    ("redis_async_loading", "async_loading", "1 while a replica serves its old data and loads new data"),
    ("redis_rdb_changes_since_last_save", "rdb_changes_since_last_save", "changes since the last snapshot"),
    ("redis_rdb_last_save_timestamp_seconds", "rdb_last_save_time", "Unix time of the last snapshot"),
    ("redis_rdb_bgsave_in_progress", "rdb_bgsave_in_progress", "1 while a snapshot is being saved"),
    ("redis_rdb_last_bgsave_duration_sec", "rdb_last_bgsave_time_sec", "duration of the last snapshot, or -1 if there was none"),
    ("redis_rdb_current_bgsave_duration_sec", "rdb_current_bgsave_time_sec", "duration of the running snapshot, or -1 if there is none"),
    ("redis_rdb_last_cow_size_bytes", "rdb_last_cow_size", "copy-on-write memory of the last snapshot"),
    ("redis_aof_enabled", "aof_enabled", "1 if the AOF is enabled"),
    ("redis_aof_current_size_bytes", "aof_current_size", "size of the AOF"),
    ("redis_aof_base_size_bytes", "aof_base_size", "size of the AOF after the last rewrite"),
    ("redis_aof_rewrite_in_progress", "aof_rewrite_in_progress", "1 while the AOF is being rewritten"),
    ("redis_aof_rewrite_scheduled", "aof_rewrite_scheduled", "1 if an AOF rewrite will start after the running snapshot"),
    ("redis_aof_last_rewrite_duration_sec", "aof_last_rewrite_time_sec", "duration of the last AOF rewrite, or -1 if there was none"),
    ("redis_aof_current_rewrite_duration_sec", "aof_current_rewrite_time_sec", "duration of the running AOF rewrite, or -1 if there is none"),
    ("redis_aof_delayed_fsync", "aof_delayed_fsync", "AOF writes delayed by a slow fsync"),
    ("redis_aof_buffer_length", "aof_buffer_length", "bytes waiting to be written to the AOF"),
    ("redis_aof_pending_bio_fsync", "aof_pending_bio_fsync", "queued background fsyncs of the AOF"),
    ("redis_aof_pending_rewrite", "aof_pending_rewrite", "1 if an AOF rewrite will start after the running snapshot"),
    ("redis_aof_last_cow_size_bytes", "aof_last_cow_size", "copy-on-write memory of the last AOF rewrite"),
    ("redis_module_fork_in_progress", "module_fork_in_progress", "1 while a module's child process is running"),
    ("redis_module_fork_last_cow_size", "module_fork_last_cow_size", "copy-on-write memory of the last child process of a module"),
    ("redis_tls_server_cert_expires_in_seconds", "tls_server_cert_expires_in_seconds", "seconds until the server's TLS certificate expires"),
    ("redis_cluster_enabled", "cluster_enabled", "1 if cluster mode is enabled"),
    ("redis_cluster_connections", "cluster_connections", "connections of the cluster bus"),
    ("redis_sentinel_masters", "sentinel_masters", "masters monitored by the sentinel"),
    ("redis_sentinel_tilt", "sentinel_tilt", "1 while the sentinel is in TILT mode"),
    ("redis_sentinel_running_scripts", "sentinel_running_scripts", "scripts that the sentinel is running"),
    ("redis_sentinel_scripts_queue_length", "sentinel_scripts_queue_length", "scripts queued on the sentinel"),
    ("redis_sentinel_simulate_failure_flags", "sentinel_simulate_failure_flags", "flags set by SENTINEL SIMULATE-FAILURE"),
];

/// Numeric INFO fields that are counters.
#[rustfmt::skip]
pub const COUNTERS: &[Row] = &[
    ("redis_cpu_sys_seconds_total", "used_cpu_sys", "system CPU time of the server"),
    ("redis_cpu_user_seconds_total", "used_cpu_user", "user CPU time of the server"),
    ("redis_cpu_sys_children_seconds_total", "used_cpu_sys_children", "system CPU time of child processes"),
    ("redis_cpu_user_children_seconds_total", "used_cpu_user_children", "user CPU time of child processes"),
    ("redis_cpu_sys_main_thread_seconds_total", "used_cpu_sys_main_thread", "system CPU time of the main thread"),
    ("redis_cpu_user_main_thread_seconds_total", "used_cpu_user_main_thread", "user CPU time of the main thread"),
    ("redis_connections_received_total", "total_connections_received", "connections accepted"),
    ("redis_rejected_connections_total", "rejected_connections", "connections rejected because of maxclients"),
    ("redis_commands_processed_total", "total_commands_processed", "commands processed"),
    ("redis_total_error_replies", "total_error_replies", "error replies"),
    ("redis_unexpected_error_replies", "unexpected_error_replies", "errors in commands from the master or the AOF"),
    ("redis_total_reads_processed", "total_reads_processed", "reads from client connections"),
    ("redis_total_writes_processed", "total_writes_processed", "writes to client connections"),
    ("redis_io_threaded_reads_processed", "io_threaded_reads_processed", "reads performed by I/O threads"),
    ("redis_io_threaded_writes_processed", "io_threaded_writes_processed", "writes performed by I/O threads"),
    ("redis_eventloop_cycles_total", "eventloop_cycles", "event loop iterations"),
    ("redis_eventloop_duration_sum_usec_total", "eventloop_duration_sum", "microseconds that the event loop was busy"),
    ("redis_net_input_bytes_total", "total_net_input_bytes", "bytes read from the network"),
    ("redis_net_output_bytes_total", "total_net_output_bytes", "bytes written to the network"),
    ("redis_net_repl_input_bytes_total", "total_net_repl_input_bytes", "bytes read from the master"),
    ("redis_net_repl_output_bytes_total", "total_net_repl_output_bytes", "bytes written to replicas"),
    ("redis_expired_keys_total", "expired_keys", "keys that expired"),
    ("redis_expired_subkeys_total", "expired_subkeys", "hash fields that expired"),
    ("redis_expired_time_cap_reached_total", "expired_time_cap_reached_count", "times that active expiry reached its time limit"),
    ("redis_evicted_keys_total", "evicted_keys", "keys evicted because of maxmemory"),
    ("redis_evicted_clients_total", "evicted_clients", "clients evicted because they used too much memory"),
    ("redis_keyspace_hits_total", "keyspace_hits", "lookups that found their key"),
    ("redis_keyspace_misses_total", "keyspace_misses", "lookups that found no key"),
    ("redis_rdb_saves_total", "rdb_saves", "snapshots saved"),
    ("redis_dump_payload_sanitizations", "dump_payload_sanitizations", "payloads that were fully validated"),
    ("redis_client_query_buffer_limit_disconnections_total", "client_query_buffer_limit_disconnections", "clients closed for a full input buffer"),
    ("redis_client_output_buffer_limit_disconnections_total", "client_output_buffer_limit_disconnections", "clients closed for a full output buffer"),
    ("redis_acl_access_denied_auth_total", "acl_access_denied_auth", "failed authentications"),
    ("redis_acl_access_denied_cmd_total", "acl_access_denied_cmd", "calls denied because of the command"),
    ("redis_acl_access_denied_key_total", "acl_access_denied_key", "calls denied because of a key"),
    ("redis_acl_access_denied_channel_total", "acl_access_denied_channel", "calls denied because of a channel"),
];

/// INFO fields whose value `ok` is reported as 1, and any other as 0.
#[rustfmt::skip]
pub const STATUSES: &[Row] = &[
    ("redis_rdb_last_bgsave_status", "rdb_last_bgsave_status", "0 if the last snapshot failed"),
    ("redis_aof_last_write_status", "aof_last_write_status", "0 if the last AOF write failed"),
    ("redis_aof_last_bgrewrite_status", "aof_last_bgrewrite_status", "0 if the last AOF rewrite failed"),
];

/// INFO fields of a replica, which are labeled with its master's address.
#[rustfmt::skip]
pub const REPLICA_GAUGES: &[Row] = &[
    ("redis_master_last_io_seconds_ago", "master_last_io_seconds_ago", "seconds since the replica last received data from its master"),
    ("redis_master_sync_in_progress", "master_sync_in_progress", "1 while the replica is in a full sync"),
    ("redis_slave_repl_offset", "slave_repl_offset", "replication offset of the replica"),
];

/// Fields of CLUSTER INFO that are gauges.
#[rustfmt::skip]
pub const CLUSTER_GAUGES: &[Row] = &[
    ("redis_cluster_slots_assigned", "cluster_slots_assigned", "slots assigned to a node"),
    ("redis_cluster_slots_ok", "cluster_slots_ok", "slots whose node is reachable"),
    ("redis_cluster_slots_pfail", "cluster_slots_pfail", "slots whose node is in PFAIL state"),
    ("redis_cluster_slots_fail", "cluster_slots_fail", "slots whose node is in FAIL state"),
    ("redis_cluster_known_nodes", "cluster_known_nodes", "known nodes, including those in handshake state"),
    ("redis_cluster_size", "cluster_size", "masters that own slots"),
    ("redis_cluster_current_epoch", "cluster_current_epoch", "current epoch of the cluster, which increases with each failover"),
    ("redis_cluster_my_epoch", "cluster_my_epoch", "config epoch of this node's slots"),
    ("redis_cluster_voters", "cluster_voters", "nodes that vote in a failover"),
    ("redis_cluster_quorum", "cluster_quorum", "votes that a failover needs"),
    ("redis_cluster_voters_reachable", "cluster_voters_reachable", "voters that respond"),
    ("redis_cluster_failover_possible", "cluster_failover_possible", "1 if a failed master could be replaced now"),
];

/// Fields of CLUSTER INFO that are counters.
#[rustfmt::skip]
pub const CLUSTER_COUNTERS: &[Row] = &[
    ("redis_cluster_messages_sent_total", "cluster_stats_messages_sent", "messages sent on the cluster bus"),
    ("redis_cluster_messages_received_total", "cluster_stats_messages_received", "messages received on the cluster bus"),
];

/// Parts of the fields of INFO commandstats: metric name, part name, divisor and help text.
pub const COMMAND_COUNTERS: &[(&str, &str, f64, &str)] = &[
    ("redis_commands_total", "calls", 1.0, "calls of a command"),
    ("redis_commands_duration_seconds_total", "usec", 1e6, "total execution time of a command"),
    ("redis_commands_rejected_calls_total", "rejected_calls", 1.0, "calls rejected before execution"),
    ("redis_commands_failed_calls_total", "failed_calls", 1.0, "calls that failed during execution"),
];
