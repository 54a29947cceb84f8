//! `Config`, the typed value and default of every server parameter.
//!
//! There is one public field per directive of Redis 7.0.15 or Redstart, named after the directive with underscores.
//! Names, aliases and bounds are in `table/`.
//!
//! Invariants: each field's type covers the bounds of its directive. `Config::default()` is the configuration of a
//! server started without a file or arguments. Where Redis takes a default from the environment (`dir`), the default
//! here is a placeholder that startup fills in.
//!
//! Counterpart in C Redis: the configuration part of `struct redisServer`, and the defaults in `static_configs`.

use std::collections::BTreeMap;

use super::module::{ModuleTexts, ModuleValues};
use super::values::*;

/// Generates the struct and its `Default` impl from one list, so that every field has a default.
macro_rules! config {
    ($($(#[$doc:meta])* $field:ident: $type:ty = $default:expr,)+) => {
        /// The server configuration, with one field per directive.
        #[derive(Clone, Debug, PartialEq)]
        pub struct Config {
            $($(#[$doc])* pub $field: $type,)+
        }

        impl Default for Config {
            fn default() -> Config {
                Config { $($field: $default,)+ }
            }
        }
    };
}

/// Returns the empty string, the default for an unset string parameter.
const fn none() -> String {
    String::new()
}

const fn save_point(seconds: u64, changes: u64) -> SavePoint {
    SavePoint { seconds, changes }
}

const fn output_limit(hard: u64, soft: u64, soft_seconds: u64) -> OutputLimit {
    OutputLimit { hard, soft, soft_seconds }
}

const KB: u64 = 1 << 10;
const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;

config! {
    // Network directives.
    bind: Vec<String> = vec!["*".to_owned(), "-::*".to_owned()],
    bind_source_addr: String = none(),
    port: u16 = 6379,
    tcp_backlog: u32 = 511,
    tcp_keepalive: u32 = 300,
    /// Idle time in seconds after which a client is closed. 0 disables the timeout.
    timeout: u32 = 0,
    protected_mode: bool = true,
    /// The value of `protected_mode` if no line sets it. Not a directive: the server takes it from its environment.
    protected_mode_default: bool = true,
    unixsocket: String = none(),
    /// The permission bits of the Unix socket file. With 0, the umask determines them.
    unixsocketperm: u32 = 0,
    socket_mark_id: u32 = 0,
    maxclients: u32 = 10_000,
    io_threads: u32 = 1,
    io_threads_do_reads: bool = false,
    client_query_buffer_limit: u64 = GB,
    proto_max_bulk_len: u64 = 512 * MB,
    /// The output buffer limit of each client class, indexed by `ClientClass::index`.
    client_output_buffer_limit: [OutputLimit; 3] =
        [output_limit(0, 0, 0), output_limit(256 * MB, 64 * MB, 60), output_limit(32 * MB, 8 * MB, 60)],
    /// The HTTP port for metrics and probes. 0 disables it.
    metrics_port: u16 = 0,
    metrics_bind: Vec<String> = vec!["127.0.0.1".to_owned(), "-::1".to_owned()],

    // TLS directives.
    tls_port: u16 = 0,
    tls_cert_file: String = none(),
    tls_key_file: String = none(),
    tls_key_file_pass: String = none(),
    tls_client_cert_file: String = none(),
    tls_client_key_file: String = none(),
    tls_client_key_file_pass: String = none(),
    tls_dh_params_file: String = none(),
    tls_ca_cert_file: String = none(),
    tls_ca_cert_dir: String = none(),
    tls_auth_clients: TlsAuthClients = TlsAuthClients::Yes,
    tls_auth_clients_user: TlsAuthClientsUser = TlsAuthClientsUser::Off,
    tls_auto_reload_interval: u32 = 10,
    tls_replication: bool = false,
    tls_cluster: bool = false,
    tls_protocols: String = none(),
    tls_ciphers: String = none(),
    tls_ciphersuites: String = none(),
    tls_prefer_server_ciphers: bool = false,
    tls_session_caching: bool = true,
    tls_session_cache_size: u32 = 20_480,
    tls_session_cache_timeout: u32 = 300,

    // Directives for the server process and its logging.
    daemonize: bool = false,
    supervised: Supervised = Supervised::No,
    pidfile: String = none(),
    loglevel: LogLevel = LogLevel::Notice,
    logfile: String = none(),
    /// Size at which the log file is rotated. 0 disables rotation. Redstart extension.
    logfile_max_size: u64 = 0,
    hide_user_data_from_log: bool = false,
    log_timestamp_format: LogTimestampFormat = LogTimestampFormat::Legacy,
    log_format: LogFormat = LogFormat::Legacy,
    syslog_enabled: bool = false,
    syslog_ident: String = "redis".to_owned(),
    syslog_facility: SyslogFacility = SyslogFacility::Local0,
    crash_log_enabled: bool = true,
    crash_memcheck_enabled: bool = true,
    use_exit_on_panic: bool = false,
    databases: u32 = 16,
    always_show_logo: bool = false,
    set_proc_title: bool = true,
    proc_title_template: String = "{title} {listen-addr} {server-mode}".to_owned(),
    ignore_warnings: String = none(),
    locale_collate: String = none(),
    availability_zone: String = none(),
    /// Cron frequency in runs per second, from 1 to 500.
    hz: u32 = 10,
    dynamic_hz: bool = true,
    activerehashing: bool = true,
    watchdog_period: u32 = 0,
    shutdown_timeout: u32 = 10,
    shutdown_on_sigint: ShutdownFlags = ShutdownFlags::default(),
    shutdown_on_sigterm: ShutdownFlags = ShutdownFlags::default(),
    oom_score_adj: OomScoreAdj = OomScoreAdj::No,
    /// The OOM score adjustments of a master, a replica and a child process, in that order.
    oom_score_adj_values: [i32; 3] = [0, 200, 800],
    disable_thp: bool = true,
    huge_pages: bool = true,
    jemalloc_bg_thread: bool = true,
    server_cpulist: String = none(),
    bio_cpulist: String = none(),
    aof_rewrite_cpulist: String = none(),
    bgsave_cpulist: String = none(),
    config_obsolete: ConfigObsolete = ConfigObsolete::Warn,
    compat_version: CompatVersion = CompatVersion::Redis70,

    // Access control directives.
    requirepass: Vec<u8> = Vec::new(),
    aclfile: String = none(),
    acllog_max_len: u64 = 128,
    acl_pubsub_default: AclPubsubDefault = AclPubsubDefault::Resetchannels,
    enable_protected_configs: ProtectedAction = ProtectedAction::No,
    enable_debug_command: ProtectedAction = ProtectedAction::No,
    enable_module_command: ProtectedAction = ProtectedAction::No,
    /// The `user NAME RULE…` lines of the configuration, stored uninterpreted.
    user: Vec<RawDirective> = Vec::new(),
    /// The `rename-command OLD NEW` lines of the configuration, stored uninterpreted.
    rename_command: Vec<RawDirective> = Vec::new(),
    /// The `loadmodule PATH ARG…` lines of the configuration, stored uninterpreted.
    loadmodule: Vec<RawDirective> = Vec::new(),
    /// The `MODULE.PARAMETER VALUE…` lines of the configuration. The first stored word is the parameter's name.
    module_parameters: Vec<RawDirective> = Vec::new(),
    /// The values of the directives of built-in modules that differ from their defaults.
    module_values: ModuleValues = ModuleValues::new(),
    module_texts: ModuleTexts = ModuleTexts::new(),
    /// The values of directives from newer Redis or Valkey releases that have no effect in Redstart, keyed by name.
    unsupported: BTreeMap<&'static str, Vec<u8>> = BTreeMap::new(),
    /// Values set by included files, keyed by directive name. CONFIG REWRITE needs them because it does not modify
    /// included files.
    included: BTreeMap<&'static str, Vec<u8>> = BTreeMap::new(),
    /// The `sentinel …` lines of the configuration, stored only in sentinel mode.
    sentinel: Vec<RawDirective> = Vec::new(),

    // Memory directives.
    /// Memory limit in bytes. 0 means no limit.
    maxmemory: u64 = 0,
    /// The percentage of `available_memory` that `maxmemory` was given as, if it was not given in bytes.
    maxmemory_percent: Option<u8> = None,
    /// The cgroup's memory limit, or else the machine's memory, in bytes. Not a directive: the server fills it in.
    available_memory: u64 = 0,
    maxmemory_close_unread_clients: bool = true,
    value_compression: bool = false,
    value_compression_always: bool = false,
    maxmemory_policy: MaxmemoryPolicy = MaxmemoryPolicy::Noeviction,
    import_mode: bool = false,
    maxmemory_samples: u32 = 5,
    maxmemory_eviction_tenacity: u32 = 10,
    /// The memory limit for all clients together, in bytes. A negative value is a percentage of `maxmemory`; see
    /// [`Config::maxmemory_clients_bytes`].
    maxmemory_clients: i64 = 0,
    lfu_log_factor: u32 = 10,
    lfu_decay_time: u32 = 1,
    lazyfree_lazy_eviction: bool = false,
    lazyfree_lazy_expire: bool = false,
    lazyfree_lazy_server_del: bool = false,
    lazyfree_lazy_user_del: bool = false,
    lazyfree_lazy_user_flush: bool = false,
    active_expire_effort: u32 = 1,
    activedefrag: bool = false,
    active_defrag_cycle_min: u32 = 1,
    active_defrag_cycle_max: u32 = 25,
    active_defrag_threshold_lower: u32 = 10,
    active_defrag_threshold_upper: u32 = 100,
    active_defrag_ignore_bytes: u64 = 100 * MB,
    active_defrag_max_scan_fields: u64 = 1000,
    tracking_table_max_keys: u64 = 1_000_000,

    // Size limits of the compact encodings.
    hash_max_listpack_entries: u64 = 512,
    hash_max_listpack_value: u64 = 64,
    list_max_listpack_size: i32 = -2,
    list_compress_depth: u32 = 0,
    set_max_intset_entries: u64 = 512,
    zset_max_listpack_entries: u64 = 128,
    zset_max_listpack_value: u64 = 64,
    hll_sparse_max_bytes: u64 = 3000,
    array_slice_size: u64 = 4096,
    array_sparse_kmax: u64 = 10,
    stream_node_max_bytes: u64 = 4 * KB,
    stream_node_max_entries: u64 = 100,
    stream_idmp_duration: u64 = 100,
    stream_idmp_maxsize: u64 = 100,

    // Diagnostics directives.
    /// The execution time in microseconds from which a command enters the slow log. -1 disables the slow log.
    slowlog_log_slower_than: i64 = 10_000,
    slowlog_max_len: u64 = 128,
    /// The request size in bytes above which COMMANDLOG records a command. -1 disables this log.
    commandlog_request_larger_than: i64 = 1 << 20,
    commandlog_large_request_max_len: u64 = 128,
    commandlog_reply_larger_than: i64 = 1 << 20,
    commandlog_large_reply_max_len: u64 = 128,
    latency_monitor_threshold: u64 = 0,
    latency_tracking: bool = true,
    latency_tracking_info_percentiles: Vec<f64> = vec![50.0, 99.0, 99.9],
    notify_keyspace_events: NotifyFlags = NotifyFlags::NONE,
    /// Milliseconds that a script may run before other clients receive a BUSY error.
    busy_reply_threshold: u64 = 5000,
    lua_enable_deprecated_api: bool = false,
    propagation_error_behavior: PropagationErrorBehavior = PropagationErrorBehavior::Ignore,
    replica_ignore_disk_write_errors: bool = false,

    // RDB snapshot directives.
    /// The working directory. An empty string keeps the current one. Startup replaces the value with the absolute path.
    dir: String = none(),
    dbfilename: String = "dump.rdb".to_owned(),
    save: Vec<SavePoint> = vec![save_point(3600, 1), save_point(300, 100), save_point(60, 10_000)],
    stop_writes_on_bgsave_error: bool = true,
    rdbcompression: bool = true,
    rdbchecksum: bool = true,
    rdb_save_incremental_fsync: bool = true,
    rdb_del_sync_files: bool = false,
    sanitize_dump_payload: SanitizeDumpPayload = SanitizeDumpPayload::No,
    rdb_key_save_delay: i32 = 0,
    key_load_delay: i32 = 0,
    loading_process_events_interval_bytes: u64 = 2 * MB,
    /// Whether to refuse to use data files that another running server has locked. Redstart extension.
    file_lock: bool = true,

    // AOF directives.
    appendonly: bool = false,
    appendfilename: String = "appendonly.aof".to_owned(),
    appenddirname: String = "appendonlydir".to_owned(),
    appendfsync: AppendFsync = AppendFsync::Everysec,
    no_appendfsync_on_rewrite: bool = false,
    auto_aof_rewrite_percentage: u32 = 100,
    auto_aof_rewrite_min_size: u64 = 64 * MB,
    aof_load_truncated: bool = true,
    aof_use_rdb_preamble: bool = true,
    aof_timestamp_enabled: bool = false,
    aof_rewrite_incremental_fsync: bool = true,
    aof_disable_auto_gc: bool = false,
    /// Whether AOF checksums are written. Redstart extension.
    aof_checksum: bool = true,
    /// How long replaced AOF files are kept, or 0 to delete them at once. Redstart extension.
    aof_history_seconds: u32 = 0,
    /// The most bytes of replaced AOF files, or 0 if only the free disk space limits them. A negative value is a
    /// percentage of the file system. Redstart extension.
    aof_history_max_size: i64 = 0,

    // Replication directives.
    replicaof: Option<MasterAddr> = None,
    masterauth: Vec<u8> = Vec::new(),
    masteruser: String = none(),
    replica_serve_stale_data: bool = true,
    replica_read_only: bool = true,
    replica_lazy_flush: bool = false,
    replica_ignore_maxmemory: bool = true,
    replica_priority: u32 = 100,
    replica_announced: bool = true,
    replica_announce_ip: String = none(),
    replica_announce_port: u16 = 0,
    repl_timeout: u32 = 60,
    repl_ping_replica_period: u32 = 10,
    repl_backlog_size: u64 = MB,
    repl_backlog_ttl: u64 = 3600,
    repl_disable_tcp_nodelay: bool = false,
    repl_diskless_sync: bool = true,
    repl_diskless_sync_delay: u32 = 5,
    repl_diskless_sync_max_replicas: u32 = 0,
    repl_diskless_load: ReplDisklessLoad = ReplDisklessLoad::Disabled,
    /// How long the files that a full sync replaces are kept, or 0 to keep none. Redstart extension.
    presync_copy_seconds: u32 = 86_400,
    min_replicas_to_write: u32 = 0,
    min_replicas_max_lag: u32 = 10,
    min_replicas_to_ack: u32 = 0,

    // Cluster directives.
    cluster_enabled: bool = false,
    cluster_config_file: String = "nodes.conf".to_owned(),
    cluster_databases: u32 = 1,
    /// Milliseconds that a node may be unreachable before it is considered failing.
    cluster_node_timeout: u64 = 15_000,
    /// Milliseconds between pings to a node, if less than the usual interval. 0 means the usual interval. For tests.
    cluster_ping_interval: u64 = 0,
    /// The cluster bus port. 0 means the client port plus 10000.
    cluster_port: u16 = 0,
    cluster_announce_ip: String = none(),
    cluster_announce_hostname: String = none(),
    cluster_announce_port: u16 = 0,
    cluster_announce_tls_port: u16 = 0,
    cluster_announce_bus_port: u16 = 0,
    cluster_announce_client_ipv4: String = none(),
    cluster_announce_client_ipv6: String = none(),
    cluster_announce_client_port: u16 = 0,
    cluster_announce_client_tls_port: u16 = 0,
    cluster_preferred_endpoint_type: ClusterEndpointType = ClusterEndpointType::Ip,
    cluster_replica_validity_factor: u32 = 10,
    cluster_replica_no_failover: bool = false,
    cluster_migration_barrier: u32 = 1,
    cluster_allow_replica_migration: bool = true,
    cluster_voters: ClusterVoters = ClusterVoters::Auto,
    cluster_require_full_coverage: bool = true,
    cluster_allow_reads_when_down: bool = false,
    cluster_allow_pubsubshard_when_down: bool = true,
    cluster_link_sendbuf_limit: u64 = 0,
    cluster_slot_stats_enabled: bool = false,
    cluster_slot_migration_log_max_len: u64 = 1000,
    slot_migration_max_failover_repl_bytes: i64 = 0,
}

impl Config {
    /// Returns the port to show where there is room for only one: `port`, or `tls-port` if `port` is 0.
    pub(crate) fn main_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// Returns `maxmemory-clients` in bytes, resolving a percentage against `maxmemory`. 0 means no limit.
    pub(crate) fn maxmemory_clients_bytes(&self) -> u64 {
        match u64::try_from(self.maxmemory_clients) {
            Ok(bytes) => bytes,
            Err(_) => {
                let percent = u128::from(self.maxmemory_clients.unsigned_abs());
                u64::try_from(u128::from(self.maxmemory) * percent / 100).unwrap_or(u64::MAX)
            }
        }
    }

    /// Returns the output buffer limit for a class of clients.
    pub(crate) fn output_limit(&self, class: ClientClass) -> OutputLimit {
        self.client_output_buffer_limit[class.index()]
    }
}
