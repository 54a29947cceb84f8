//! The declaration of every directive, except those of the built-in modules.
//!
//! A row is one sentence of help, followed by `field: Type = default => syntax("name", ...).modifier(...);`. The rows
//! generate `Config`, its defaults, the directive table and `docs/directives.md`, to which links in the help are
//! relative. The syntaxes are the macros of the parent module, and the modifiers are methods of `Directive`. A row
//! without `origin` is a directive of Redis 7.0.
//!
//! Invariants: each field's type covers the bounds of its directive. `Config::default()` is the configuration of a
//! server started without a file or arguments. CONFIG GET and CONFIG REWRITE follow the order of the rows.
//!
//! Counterpart in C Redis: `static_configs[]`, and the configuration part of `struct redisServer`.

use std::collections::BTreeMap;

use super::{checks, special};
use crate::config::directive::DirectiveOrigin::{Redis8, Redis8AndValkey, Redstart, Valkey};
use crate::config::directive::{Directive, Flags, Kind};
use crate::config::module::{ModuleTexts, ModuleValues};
use crate::config::number::NumberFormat::{self, Memory, MemoryOrPercent, Octal, SignedMemory};
use crate::config::values::*;

const fn save_point(seconds: u64, changes: u64) -> SavePoint {
    SavePoint { seconds, changes }
}

const fn output_limit(hard: u64, soft: u64, soft_seconds: u64) -> OutputLimit {
    OutputLimit { hard, soft, soft_seconds }
}

const KB: u64 = 1 << 10;
const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;

directives! {
    "Network" {
        /// The addresses to listen on, at most 16, where a leading `-` marks one that may be unavailable.
        bind: Vec<String> = vec!["*".to_owned(), "-::*".to_owned()]
            => custom("bind", special::BIND).flags(Flags::MULTI_ARG);
        /// The source address of connections to the master and to other cluster nodes.
        bind_source_addr: String = String::new() => text("bind-source-addr");
        /// The TCP port (0: no plain TCP).
        port: u16 = 6379 => number("port", 0, 65535);
        /// The length of the kernel's queue of new connections, which `net.core.somaxconn` caps.
        tcp_backlog: u32 = 511 => number("tcp-backlog", 0, i32::MAX).immutable();
        /// Sends keepalive probes on a connection that has been idle for this many seconds (0: never).
        tcp_keepalive: u32 = 300 => number("tcp-keepalive", 0, i32::MAX);
        /// Closes a client after this many idle seconds, unless it is blocked or awaits pushed data (0: never).
        timeout: u32 = 0 => number("timeout", 0, i32::MAX);
        /// Accepts only local clients while the default user has no password.
        protected_mode: bool = true => yes_no("protected-mode");
        /// The path of a Unix socket to listen on.
        unixsocket: String = String::new() => text("unixsocket").immutable();
        /// The permissions of the Unix socket, in octal (0: the umask decides).
        unixsocketperm: u32 = 0 => number("unixsocketperm", 0, 0o777, Octal).immutable();
        /// The `SO_MARK` of the listening sockets, for firewall and routing rules (0: none).
        socket_mark_id: u32 = 0 => number("socket-mark-id", 0, u32::MAX).immutable();
        /// The maximum number of connected clients, if the open file limit allows that many.
        maxclients: u32 = 10_000 => number("maxclients", 1, u32::MAX);
        /// No effect: one thread runs all commands, and `--check-config` warns about a value above 1.
        io_threads: u32 = 1 => number("io-threads", 1, 256).immutable().flags(Flags::DEBUG);
        /// No effect: one thread does all network I/O.
        io_threads_do_reads: bool = false => yes_no("io-threads-do-reads").immutable().flags(Flags::DEBUG);
        /// The maximum size of a client's unprocessed input.
        client_query_buffer_limit: u64 = GB
            => number("client-query-buffer-limit", 1 << 20, i64::MAX, Memory).flags(Flags::DEBUG);
        /// The maximum size of one argument of a request.
        proto_max_bulk_len: u64 = 512 * MB
            => number("proto-max-bulk-len", 1 << 20, i64::MAX, Memory).flags(Flags::DEBUG);
        /// For each client class, the hard and soft limits of unsent output, and the seconds that a client may exceed
        /// the soft limit before it is closed (0 bytes: no limit).
        // Indexed by `ClientClass::index`.
        client_output_buffer_limit: [OutputLimit; 3] =
            [output_limit(0, 0, 0), output_limit(256 * MB, 64 * MB, 60), output_limit(32 * MB, 8 * MB, 60)]
            => custom("client-output-buffer-limit", special::CLIENT_OUTPUT_BUFFER_LIMIT).flags(Flags::MULTI_ARG);
        /// Serves [metrics and probes](monitoring.md#export-metrics-to-prometheus) on this HTTP port (0: none).
        metrics_port: u16 = 0 => number("metrics-port", 0, 65535).origin(Redstart);
        /// The addresses of `metrics-port`, written as for `bind`.
        metrics_bind: Vec<String> = vec!["127.0.0.1".to_owned(), "-::1".to_owned()]
            => custom("metrics-bind", special::METRICS_BIND).flags(Flags::MULTI_ARG).origin(Redstart);
    }

    "TLS" {
        /// The port for TLS connections (0: none).
        tls_port: u16 = 0 => number("tls-port", 0, 65535);
        /// The server's certificate.
        tls_cert_file: String = String::new() => text("tls-cert-file").flags(Flags::VOLATILE);
        /// The private key of `tls-cert-file`.
        tls_key_file: String = String::new() => text("tls-key-file").flags(Flags::VOLATILE);
        /// The passphrase of `tls-key-file`.
        tls_key_file_pass: String = String::new() => text("tls-key-file-pass");
        /// The certificate for outgoing connections, if it is not `tls-cert-file`.
        tls_client_cert_file: String = String::new() => text("tls-client-cert-file").flags(Flags::VOLATILE);
        /// The private key of `tls-client-cert-file`.
        tls_client_key_file: String = String::new() => text("tls-client-key-file").flags(Flags::VOLATILE);
        /// The passphrase of `tls-client-key-file`.
        tls_client_key_file_pass: String = String::new() => text("tls-client-key-file-pass");
        /// No effect: DHE cipher suites are not supported.
        tls_dh_params_file: String = String::new() => text("tls-dh-params-file").flags(Flags::VOLATILE);
        /// A file of trusted certificate authorities.
        tls_ca_cert_file: String = String::new() => text("tls-ca-cert-file").flags(Flags::VOLATILE);
        /// A directory of trusted certificate authorities.
        tls_ca_cert_dir: String = String::new() => text("tls-ca-cert-dir").flags(Flags::VOLATILE);
        /// Whether clients must present a certificate.
        tls_auth_clients: TlsAuthClients = TlsAuthClients::Yes => choice("tls-auth-clients");
        /// The certificate field that [names a client's ACL user](security.md#authenticate-by-certificate).
        tls_auth_clients_user: TlsAuthClientsUser = TlsAuthClientsUser::Off
            => choice("tls-auth-clients-user").origin(Redis8AndValkey);
        /// Seconds between checks for [renewed certificates](security.md#renew-certificates) (0: no checks).
        tls_auto_reload_interval: u32 = 10 => number("tls-auto-reload-interval", 0, i32::MAX).origin(Valkey);
        /// Uses TLS for the connection to the master.
        tls_replication: bool = false => yes_no("tls-replication");
        /// Uses TLS for the cluster bus.
        tls_cluster: bool = false => yes_no("tls-cluster");
        /// The TLS versions to offer, such as `"TLSv1.2 TLSv1.3"`.
        tls_protocols: String = String::new() => text("tls-protocols");
        /// The cipher suites to offer with TLS 1.2.
        tls_ciphers: String = String::new() => text("tls-ciphers");
        /// The cipher suites to offer with TLS 1.3.
        tls_ciphersuites: String = String::new() => text("tls-ciphersuites");
        /// Selects the cipher suite by the server's order instead of the client's.
        tls_prefer_server_ciphers: bool = false => yes_no("tls-prefer-server-ciphers");
        /// Lets clients resume TLS sessions.
        tls_session_caching: bool = true => yes_no("tls-session-caching");
        /// No effect: the clients store their TLS sessions, so the server has no session cache.
        tls_session_cache_size: u32 = 20_480 => number("tls-session-cache-size", 0, i32::MAX);
        /// No effect: the server has no session cache.
        tls_session_cache_timeout: u32 = 300 => number("tls-session-cache-timeout", 0, i32::MAX);
    }

    "Process and log" {
        /// Runs the server [in the background](configuration.md#startup-and-exit-codes).
        daemonize: bool = false => yes_no("daemonize").immutable();
        /// The service manager to notify when the server is ready.
        supervised: Supervised = Supervised::No => choice("supervised").immutable();
        /// The file for the process ID, which is `/var/run/redis.pid` if a daemonized server names none.
        pidfile: String = String::new() => text("pidfile").immutable();
        /// The least severe messages to log.
        loglevel: LogLevel = LogLevel::Notice => choice("loglevel");
        /// The log file (empty: standard output).
        logfile: String = String::new() => text("logfile").immutable();
        /// [Rotates the log file](monitoring.md#logs) at this size (0: never).
        logfile_max_size: u64 = 0 => number("logfile-max-size", 0, u64::MAX, Memory).origin(Redstart);
        /// Selects a plain or a [structured log](monitoring.md#structured-logs).
        log_format: LogFormat = LogFormat::Legacy => choice("log-format").origin(Valkey);
        /// How the log shows the time, where `milliseconds` is Unix time.
        log_timestamp_format: LogTimestampFormat = LogTimestampFormat::Legacy
            => choice("log-timestamp-format").origin(Valkey);
        /// [Keeps user data out of the log](monitoring.md#keep-user-data-out-of-the-log).
        hide_user_data_from_log: bool = false => yes_no("hide-user-data-from-log").origin(Redis8AndValkey);
        /// Sends the log to syslog too.
        syslog_enabled: bool = false => yes_no("syslog-enabled").immutable();
        /// The program name in syslog messages.
        syslog_ident: String = "redis".to_owned() => text("syslog-ident").immutable();
        /// The facility of syslog messages.
        syslog_facility: SyslogFacility = SyslogFacility::Local0 => choice("syslog-facility").immutable();
        /// Writes a report to the log after a crash.
        crash_log_enabled: bool = true => yes_no("crash-log-enabled");
        /// No effect: the crash report has no RAM test, so run `redis-server --test-memory` to find faulty RAM.
        crash_memcheck_enabled: bool = true => yes_no("crash-memcheck-enabled");
        /// For tests: exits instead of aborting after a panic.
        use_exit_on_panic: bool = false => yes_no("use-exit-on-panic").flags(Flags::HIDDEN);
        /// The number of databases outside cluster mode.
        databases: u32 = 16 => number("databases", 1, i32::MAX).immutable();
        /// Shows the startup logo even if the log is not a terminal.
        always_show_logo: bool = false => yes_no("always-show-logo").immutable();
        /// Sets the process title that `ps` shows.
        set_proc_title: bool = true => yes_no("set-proc-title").immutable();
        /// The process title, which may also contain `{port}`, `{tls-port}`, `{unixsocket}` and `{config-file}`.
        proc_title_template: String = "{title} {listen-addr} {server-mode}".to_owned()
            => text("proc-title-template").check(checks::proc_title_template);
        /// No effect: Redstart never issues the warning that this directive suppresses in Redis.
        ignore_warnings: String = String::new() => text("ignore-warnings");
        /// The locale for `SORT ALPHA` and for string comparison in scripts (empty: that of the environment).
        locale_collate: String = String::new() => text("locale-collate").origin(Redis8AndValkey);
        /// Sets `availability_zone` in `INFO`, for clients that prefer a nearby replica.
        availability_zone: String = String::new()
            => text("availability-zone").check(checks::availability_zone).origin(Valkey);
        /// How many times per second the periodic tasks run, clamped to between 1 and 500.
        hz: u32 = 10 => custom("hz", special::HZ);
        /// Raises `hz` with the number of clients.
        dynamic_hz: bool = true => yes_no("dynamic-hz");
        /// How long the server [polls for the next request](monitoring.md#shorten-round-trips) before it sleeps (0: never).
        busy_poll_microseconds: u32 = 0 => number("busy-poll-microseconds", 0, 100_000).origin(Redstart);
        /// Continues to resize hash tables while no command accesses them.
        activerehashing: bool = true => yes_no("activerehashing");
        /// Logs a stack trace if the event loop stalls for this many milliseconds (0: never).
        watchdog_period: u32 = 0 => number("watchdog-period", 0, i32::MAX).flags(Flags::HIDDEN);
        /// The most seconds that a shutdown waits for replicas to catch up.
        shutdown_timeout: u32 = 10 => number("shutdown-timeout", 0, i32::MAX);
        /// The `SHUTDOWN` options for SIGINT: `default`, or any of `save`, `nosave`, `now`, `force`, `safe` and
        /// `failover`.
        shutdown_on_sigint: ShutdownFlags = ShutdownFlags::default()
            => custom("shutdown-on-sigint", special::SHUTDOWN_ON_SIGINT).flags(Flags::MULTI_ARG);
        /// The `SHUTDOWN` options for SIGTERM, written as for `shutdown-on-sigint`.
        shutdown_on_sigterm: ShutdownFlags = ShutdownFlags::default()
            => custom("shutdown-on-sigterm", special::SHUTDOWN_ON_SIGTERM).flags(Flags::MULTI_ARG);
        /// Applies `oom-score-adj-values`, relative to the score at startup unless the value is `absolute`.
        oom_score_adj: OomScoreAdj = OomScoreAdj::No => choice("oom-score-adj");
        /// The OOM score adjustments of a master, a replica and a child process, from -2000 to 2000.
        oom_score_adj_values: [i32; 3] = [0, 200, 800]
            => custom("oom-score-adj-values", special::OOM_SCORE_ADJ_VALUES).flags(Flags::MULTI_ARG);
        /// Disables the kernel's automatic transparent huge pages for this process.
        disable_thp: bool = true => yes_no("disable-thp").immutable();
        /// Moves fully used regions of memory to [huge pages](memory.md#huge-pages), which shortens forks.
        huge_pages: bool = true => yes_no("huge-pages").origin(Redstart);
        /// Lets the allocator return unused memory to the kernel on a background thread.
        jemalloc_bg_thread: bool = true => yes_no("jemalloc-bg-thread");
        /// The CPUs for the main thread, such as `0-3`, `0,2` or `0-7:2`.
        server_cpulist: String = String::new() => text("server_cpulist").immutable();
        /// The CPUs for the background threads.
        bio_cpulist: String = String::new() => text("bio_cpulist").immutable();
        /// The CPUs for the process that rewrites the AOF.
        aof_rewrite_cpulist: String = String::new() => text("aof_rewrite_cpulist").immutable();
        /// The CPUs for the process that writes a snapshot.
        bgsave_cpulist: String = String::new() => text("bgsave_cpulist").immutable();
        /// How the server treats directives that Redis has removed.
        config_obsolete: ConfigObsolete = ConfigObsolete::Warn => choice("config-obsolete").origin(Redstart);
        /// With `8.0` or `8.8`, [reports that version](compatibility.md#reported-version) and prints doubles as Redis 8
        /// does; with `3.0`, errors say "slave" instead of "replica", as Redis did up to 4.0.
        compat_version: CompatVersion = CompatVersion::Redis70 => choice("compat-version").origin(Redstart);
    }

    "Access control" {
        /// The password of the default user,
        /// [unless ACL rules give it others](security.md#requirepass-and-the-default-user).
        requirepass: Vec<u8> = Vec::new() => secret("requirepass");
        /// The file that defines the ACL users, instead of `user` lines.
        aclfile: String = String::new() => text("aclfile").immutable();
        /// The maximum number of entries in `ACL LOG`.
        acllog_max_len: u64 = 128 => number("acllog-max-len", 0, i64::MAX);
        /// Whether a new user may use all Pub/Sub channels or none.
        acl_pubsub_default: AclPubsubDefault = AclPubsubDefault::Resetchannels => choice("acl-pubsub-default");
        /// The clients that may change `dir` and `dbfilename`.
        enable_protected_configs: ProtectedAction = ProtectedAction::No
            => choice("enable-protected-configs").immutable();
        /// The clients that may run `DEBUG`.
        enable_debug_command: ProtectedAction = ProtectedAction::No => choice("enable-debug-command").immutable();
        /// The clients that may load and unload modules.
        enable_module_command: ProtectedAction = ProtectedAction::No => choice("enable-module-command").immutable();
    }

    "Memory" {
        /// The [memory limit](memory.md), as a size or as a percentage of the cgroup's or machine's memory (0: none).
        // In bytes. Repeatable, because a size can replace a percentage that gives the same number of bytes.
        maxmemory: u64 = 0 => custom("maxmemory", special::MAXMEMORY).flags(Flags::REPEATABLE);
        /// The [keys to evict](memory.md#choose-an-eviction-policy) at the memory limit.
        maxmemory_policy: MaxmemoryPolicy = MaxmemoryPolicy::Noeviction => choice("maxmemory-policy");
        /// [Suspends expiry and eviction](memory.md#import-mode) while a tool copies data to this server.
        import_mode: bool = false => yes_no("import-mode").origin(Valkey);
        /// The number of keys that are sampled for each eviction.
        maxmemory_samples: u32 = 5 => number("maxmemory-samples", 1, i32::MAX);
        /// How long eviction may delay clients, where 0 gives the lowest latency.
        maxmemory_eviction_tenacity: u32 = 10 => number("maxmemory-eviction-tenacity", 0, 100);
        /// The limit for all client buffers together, as a size or as a percentage of `maxmemory` (0: none).
        // A percentage is stored as a negative number; see `maxmemory_clients_bytes`.
        maxmemory_clients: i64 = 0 => number("maxmemory-clients", -100, i64::MAX, MemoryOrPercent);
        /// Lets [unread output](memory.md#clients-that-read-late) exceed `maxmemory` by a quarter; beyond
        /// that, suspends growing pipelines, closes a stalled client if its pipeline is suspended or no key is left to
        /// evict, and closes lagging subscribers (beyond a half if the server does not evict keys).
        maxmemory_close_unread_clients: bool = true => yes_no("maxmemory-close-unread-clients").origin(Redstart);
        /// [Compresses strings, small hashes and JSON documents](compression.md) in memory.
        value_compression: bool = false => yes_no("value-compression").origin(Redstart);
        /// For tests: makes `value-compression` compress strings even if they grow.
        value_compression_always: bool = false
            => yes_no("value-compression-always").flags(Flags::HIDDEN).origin(Redstart);
        /// How slowly a key's LFU counter grows with its accesses.
        lfu_log_factor: u32 = 10 => number("lfu-log-factor", 0, i32::MAX);
        /// The idle minutes for each decrement of a key's LFU counter (0: no decay).
        lfu_decay_time: u32 = 1 => number("lfu-decay-time", 0, i32::MAX);
        /// Frees evicted values as `UNLINK` does, whereas `no` frees only very large ones in the background.
        lazyfree_lazy_eviction: bool = false => yes_no("lazyfree-lazy-eviction").flags(Flags::DEBUG);
        /// Like `lazyfree-lazy-eviction`, for expired values.
        lazyfree_lazy_expire: bool = false => yes_no("lazyfree-lazy-expire").flags(Flags::DEBUG);
        /// Like `lazyfree-lazy-eviction`, for values that a command overwrites.
        lazyfree_lazy_server_del: bool = false => yes_no("lazyfree-lazy-server-del").flags(Flags::DEBUG);
        /// Like `lazyfree-lazy-eviction`, for `DEL`.
        lazyfree_lazy_user_del: bool = false => yes_no("lazyfree-lazy-user-del").flags(Flags::DEBUG);
        /// Lets `FLUSHALL` and `FLUSHDB` reply before the memory is free.
        lazyfree_lazy_user_flush: bool = false => yes_no("lazyfree-lazy-user-flush").flags(Flags::DEBUG);
        /// How much CPU time may go into deleting expired keys that no client accesses.
        active_expire_effort: u32 = 1 => number("active-expire-effort", 1, 10);
        /// [Defragments memory](memory.md#fragmentation) by the thresholds below, whereas `no` does so only while more
        /// than a quarter of the used memory is wasted.
        activedefrag: bool = false => yes_no("activedefrag").flags(Flags::DEBUG);
        /// The percentage of a CPU for defragmentation at the lower threshold.
        active_defrag_cycle_min: u32 = 1 => number("active-defrag-cycle-min", 1, 99);
        /// The percentage of a CPU for defragmentation at the upper threshold.
        active_defrag_cycle_max: u32 = 25 => number("active-defrag-cycle-max", 1, 99);
        /// The percentage of fragmentation at which defragmentation starts.
        active_defrag_threshold_lower: u32 = 10 => number("active-defrag-threshold-lower", 0, 1000);
        /// The percentage of fragmentation at which defragmentation uses the most CPU time.
        active_defrag_threshold_upper: u32 = 100 => number("active-defrag-threshold-upper", 0, 1000);
        /// The wasted memory below which defragmentation does not start.
        active_defrag_ignore_bytes: u64 = 100 * MB => number("active-defrag-ignore-bytes", 1, i64::MAX, Memory);
        /// No effect: Redstart's defragmentation does not use it.
        active_defrag_max_scan_fields: u64 = 1000 => number("active-defrag-max-scan-fields", 1, i64::MAX);
        /// The number of keys beyond which `CLIENT TRACKING` invalidates keys early (0: no limit).
        tracking_table_max_keys: u64 = 1_000_000 => number("tracking-table-max-keys", 0, i64::MAX);
    }

    "Data types" {
        /// The most fields of a hash in the compact encoding.
        hash_max_listpack_entries: u64 = 512
            => number("hash-max-listpack-entries", 0, i64::MAX).alias("hash-max-ziplist-entries");
        /// The longest field or value of a hash in the compact encoding.
        hash_max_listpack_value: u64 = 64
            => number("hash-max-listpack-value", 0, i64::MAX, Memory).alias("hash-max-ziplist-value");
        /// The most elements of a list node, or with -1 to -5 a node size of 4, 8, 16, 32 or 64 KiB.
        list_max_listpack_size: i32 = -2
            => number("list-max-listpack-size", i32::MIN, i32::MAX).alias("list-max-ziplist-size");
        /// The number of nodes at each end of a list that stay uncompressed (0: all nodes).
        list_compress_depth: u32 = 0 => number("list-compress-depth", 0, i32::MAX).flags(Flags::DEBUG);
        /// The most members of a set of integers in the compact encoding.
        set_max_intset_entries: u64 = 512 => number("set-max-intset-entries", 0, i64::MAX);
        /// The most members of a sorted set in the compact encoding.
        zset_max_listpack_entries: u64 = 128
            => number("zset-max-listpack-entries", 0, i64::MAX).alias("zset-max-ziplist-entries");
        /// The longest member of a sorted set in the compact encoding.
        zset_max_listpack_value: u64 = 64
            => number("zset-max-listpack-value", 0, i64::MAX, Memory).alias("zset-max-ziplist-value");
        /// The maximum size of a HyperLogLog in the sparse encoding.
        hll_sparse_max_bytes: u64 = 3000 => number("hll-sparse-max-bytes", 0, i64::MAX, Memory);
        /// The width, a power of two, of the slices that [`ARINFO` reports](arrays.md#differences-from-redis-88).
        array_slice_size: u64 = 4096
            => number("array-slice-size", 256, 65536).check(checks::array_slice_size).origin(Redis8);
        /// The most elements of a slice that `ARINFO` reports as sparse.
        array_sparse_kmax: u64 = 10 => number("array-sparse-kmax", 0, 256).origin(Redis8);
        /// The maximum size of a stream node (0: no limit).
        stream_node_max_bytes: u64 = 4 * KB => number("stream-node-max-bytes", 0, i64::MAX, Memory);
        /// The most entries of a stream node (0: no limit).
        stream_node_max_entries: u64 = 100 => number("stream-node-max-entries", 0, i64::MAX);
        /// A [producer's record](streams.md#limits) expires this many seconds after the time in its entry's ID.
        stream_idmp_duration: u64 = 100 => number("stream-idmp-duration", 1, 86_400).origin(Redis8);
        /// The number of records per idempotent producer, beyond which a new one replaces the oldest.
        stream_idmp_maxsize: u64 = 100 => number("stream-idmp-maxsize", 1, 10_000).origin(Redis8);
    }

    "Diagnostics" {
        /// The execution time in microseconds from which a command enters the slow log (-1: never).
        slowlog_log_slower_than: i64 = 10_000
            => number("slowlog-log-slower-than", -1, i64::MAX).alias("commandlog-execution-slower-than");
        /// The maximum number of entries in the slow log.
        slowlog_max_len: u64 = 128 => number("slowlog-max-len", 0, i64::MAX).alias("commandlog-slow-execution-max-len");
        /// `COMMANDLOG` records requests that reach this size in bytes (-1: none).
        commandlog_request_larger_than: i64 = 1 << 20
            => number("commandlog-request-larger-than", -1, i64::MAX).origin(Valkey);
        /// The maximum number of large requests in `COMMANDLOG`.
        commandlog_large_request_max_len: u64 = 128
            => number("commandlog-large-request-max-len", 0, i64::MAX).origin(Valkey);
        /// `COMMANDLOG` records replies that reach this size in bytes (-1: none).
        commandlog_reply_larger_than: i64 = 1 << 20
            => number("commandlog-reply-larger-than", -1, i64::MAX).origin(Valkey);
        /// The maximum number of large replies in `COMMANDLOG`.
        commandlog_large_reply_max_len: u64 = 128
            => number("commandlog-large-reply-max-len", 0, i64::MAX).origin(Valkey);
        /// The duration in milliseconds from which `LATENCY` records an event (0: never).
        latency_monitor_threshold: u64 = 0 => number("latency-monitor-threshold", 0, i64::MAX);
        /// Keeps a latency histogram for each command.
        latency_tracking: bool = true => yes_no("latency-tracking");
        /// The percentiles in `INFO latencystats`.
        latency_tracking_info_percentiles: Vec<f64> = vec![50.0, 99.0, 99.9]
            => custom("latency-tracking-info-percentiles", special::LATENCY_TRACKING_INFO_PERCENTILES)
                .flags(Flags::MULTI_ARG);
        /// The channels and event classes of keyspace notifications, as letters such as `KEA`.
        notify_keyspace_events: NotifyFlags = NotifyFlags::NONE
            => custom("notify-keyspace-events", special::NOTIFY_KEYSPACE_EVENTS);
        /// Milliseconds that a script may run before other clients receive a `BUSY` error.
        busy_reply_threshold: u64 = 5000 => number("busy-reply-threshold", 0, i64::MAX).alias("lua-time-limit");
        /// Lets scripts call `getfenv`, `setfenv` and `newproxy`.
        lua_enable_deprecated_api: bool = false => yes_no("lua-enable-deprecated-api").immutable().flags(Flags::HIDDEN);
        /// What the server does when a command from the master or the AOF fails.
        propagation_error_behavior: PropagationErrorBehavior = PropagationErrorBehavior::Ignore
            => choice("propagation-error-behavior");
        /// No effect: a replica always logs a disk error and continues.
        replica_ignore_disk_write_errors: bool = false => yes_no("replica-ignore-disk-write-errors");
    }

    "Snapshots" {
        /// The directory of the data files and the base of relative paths (unset: where the server was started).
        // Startup replaces the value with the absolute path.
        dir: String = String::new() => text("dir").flags(Flags::PROTECTED).flags(Flags::DENY_LOADING);
        /// The name of the snapshot in `dir`.
        dbfilename: String = "dump.rdb".to_owned()
            => text("dbfilename").flags(Flags::PROTECTED).check(checks::dbfilename);
        /// Pairs of seconds and changes: a snapshot is written once both numbers of a pair are reached (`""`: never).
        save: Vec<SavePoint> = vec![save_point(3600, 1), save_point(300, 100), save_point(60, 10_000)]
            => custom("save", special::SAVE).flags(Flags::MULTI_ARG);
        /// Rejects writes after a background save has failed, unless `save` is empty.
        stop_writes_on_bgsave_error: bool = true => yes_no("stop-writes-on-bgsave-error");
        /// Compresses the strings in a snapshot.
        rdbcompression: bool = true => yes_no("rdbcompression");
        /// Writes and verifies the checksum of a snapshot.
        rdbchecksum: bool = true => yes_no("rdbchecksum").immutable();
        /// Flushes a snapshot to disk while it is written, to avoid a long fsync at the end.
        rdb_save_incremental_fsync: bool = true => yes_no("rdb-save-incremental-fsync");
        /// Deletes snapshots that were written only for replication, if persistence is disabled.
        rdb_del_sync_files: bool = false => yes_no("rdb-del-sync-files");
        /// No effect: Redstart validates every payload.
        sanitize_dump_payload: SanitizeDumpPayload = SanitizeDumpPayload::No
            => choice("sanitize-dump-payload").flags(Flags::DEBUG);
        /// For tests: microseconds of delay for each saved key.
        rdb_key_save_delay: i32 = 0 => number("rdb-key-save-delay", i32::MIN, i32::MAX).flags(Flags::HIDDEN);
        /// For tests: microseconds of delay for each loaded key or AOF command.
        key_load_delay: i32 = 0 => number("key-load-delay", i32::MIN, i32::MAX).flags(Flags::HIDDEN);
        /// While it loads data, the server answers clients each time it has read this many bytes.
        loading_process_events_interval_bytes: u64 = 2 * MB
            => number("loading-process-events-interval-bytes", 1024, i32::MAX).flags(Flags::HIDDEN);
        /// [Locks the data files](persistence.md#file-locks), so that a second server cannot overwrite them.
        file_lock: bool = true => yes_no("file-lock").origin(Redstart);
    }

    "AOF" {
        /// Logs every write to the [AOF](persistence.md).
        appendonly: bool = false => yes_no("appendonly").flags(Flags::DENY_LOADING).flags(Flags::REPEATABLE);
        /// The prefix of the AOF's file names.
        appendfilename: String = "appendonly.aof".to_owned()
            => text("appendfilename").immutable().check(checks::appendfilename);
        /// The name of the AOF's directory in `dir`.
        appenddirname: String = "appendonlydir".to_owned()
            => text("appenddirname").immutable().check(checks::appenddirname);
        /// Flushes the AOF to disk once per second, before each reply to a write, or when the kernel decides.
        appendfsync: AppendFsync = AppendFsync::Everysec => choice("appendfsync");
        /// Skips the AOF's fsync during a background save or rewrite, so a crash can lose more writes.
        no_appendfsync_on_rewrite: bool = false => yes_no("no-appendfsync-on-rewrite");
        /// Rewrites the AOF when it has grown by this percentage since the last rewrite (0: never).
        auto_aof_rewrite_percentage: u32 = 100 => number("auto-aof-rewrite-percentage", 0, i32::MAX);
        /// The size below which growth does not cause a rewrite of the AOF.
        auto_aof_rewrite_min_size: u64 = 64 * MB => number("auto-aof-rewrite-min-size", 0, i64::MAX, Memory);
        /// Loads an AOF that ends in an incomplete command or in zeros, instead of refusing to start.
        aof_load_truncated: bool = true => yes_no("aof-load-truncated");
        /// Writes the AOF's base file as a snapshot, which is smaller and loads faster.
        aof_use_rdb_preamble: bool = true => yes_no("aof-use-rdb-preamble");
        /// Writes timestamps to the AOF, for point-in-time recovery.
        aof_timestamp_enabled: bool = false => yes_no("aof-timestamp-enabled");
        /// Flushes the new file to disk during a rewrite, to avoid a long fsync at the end.
        aof_rewrite_incremental_fsync: bool = true => yes_no("aof-rewrite-incremental-fsync");
        /// Leaves the files that a rewrite has replaced in the AOF's directory.
        aof_disable_auto_gc: bool = false => yes_no("aof-disable-auto-gc");
        /// Writes and verifies [AOF checksums](persistence.md#aof-checksums) in a separate file.
        aof_checksum: bool = true => yes_no("aof-checksum").origin(Redstart);
        /// Keeps replaced AOF files for this long, to [undo mistakes](backup.md#keep-a-history) (0: keeps none).
        aof_history_seconds: u32 = 0 => number("aof-history-seconds", 0, i32::MAX).origin(Redstart);
        /// Limits the history to a size or to a percentage of the file system (0: only the free space does).
        // A percentage is stored as a negative number.
        aof_history_max_size: i64 = 0
            => number("aof-history-max-size", -100, i64::MAX, MemoryOrPercent).origin(Redstart);
    }

    "Replication" {
        /// Makes the server a [replica](replication.md) of the master at this host and port.
        replicaof: Option<MasterAddr> = None
            => custom("replicaof", special::REPLICAOF).alias("slaveof").immutable().flags(Flags::MULTI_ARG);
        /// The password for the master, in whose absence a cluster node tries its own `requirepass`.
        masterauth: Vec<u8> = Vec::new() => secret("masterauth");
        /// The ACL user as which a replica authenticates to its master.
        masteruser: String = String::new() => text("masteruser").flags(Flags::SENSITIVE);
        /// Serves reads while the link to the master is down.
        replica_serve_stale_data: bool = true => yes_no("replica-serve-stale-data").alias("slave-serve-stale-data");
        /// Rejects clients' writes on a replica, as a promotable replica with `min-replicas-to-ack` always does.
        replica_read_only: bool = true => yes_no("replica-read-only").alias("slave-read-only").flags(Flags::DEBUG);
        /// Loads a full sync while the old data is still being freed, which needs more memory.
        replica_lazy_flush: bool = false => yes_no("replica-lazy-flush").alias("slave-lazy-flush");
        /// Leaves eviction to the master.
        replica_ignore_maxmemory: bool = true => yes_no("replica-ignore-maxmemory").alias("slave-ignore-maxmemory");
        /// Sentinel prefers to promote the replica with the lowest number (0: never this one).
        replica_priority: u32 = 100 => number("replica-priority", 0, i32::MAX).alias("slave-priority");
        /// Whether Sentinel lists this replica for its clients.
        replica_announced: bool = true => yes_no("replica-announced");
        /// The address that a replica reports to its master, for example behind NAT.
        replica_announce_ip: String = String::new() => text("replica-announce-ip").alias("slave-announce-ip");
        /// The port that a replica reports to its master (0: the one that it listens on).
        replica_announce_port: u16 = 0 => number("replica-announce-port", 0, 65535).alias("slave-announce-port");
        /// Closes a replication link after this many seconds without data from the peer.
        repl_timeout: u32 = 60 => number("repl-timeout", 1, i32::MAX);
        /// Seconds between a master's pings to its replicas.
        repl_ping_replica_period: u32 = 10
            => number("repl-ping-replica-period", 1, i32::MAX).alias("repl-ping-slave-period");
        /// The size of the recent writes that are kept, so that a reconnecting replica needs no full sync.
        repl_backlog_size: u64 = MB => number("repl-backlog-size", 1, i64::MAX, Memory);
        /// Frees the backlog after this many seconds without a replica, unless the cluster lists one (0: never).
        repl_backlog_ttl: u64 = 3600 => number("repl-backlog-ttl", 0, i64::MAX);
        /// Sends fewer packets to replicas, at the cost of some replication lag.
        repl_disable_tcp_nodelay: bool = false => yes_no("repl-disable-tcp-nodelay");
        /// Sends a full sync to the replicas' sockets without writing a file.
        repl_diskless_sync: bool = true => yes_no("repl-diskless-sync").flags(Flags::DEBUG);
        /// Seconds that a diskless sync waits for more replicas to share it.
        repl_diskless_sync_delay: u32 = 5 => number("repl-diskless-sync-delay", 0, i32::MAX);
        /// Starts a diskless sync early once this many replicas are waiting (0: never).
        repl_diskless_sync_max_replicas: u32 = 0 => number("repl-diskless-sync-max-replicas", 0, i32::MAX);
        /// When a replica loads a full sync from the socket, where `swapdb` keeps the old data until the end.
        repl_diskless_load: ReplDisklessLoad = ReplDisklessLoad::Disabled
            => choice("repl-diskless-load").flags(Flags::DEBUG).flags(Flags::DENY_LOADING);
        /// Keeps the AOF or snapshot that a [full sync replaces](backup.md#undo-a-full-sync) for this long
        /// (0: keeps none).
        presync_copy_seconds: u32 = 86_400 => number("presync-copy-seconds", 0, i32::MAX).origin(Redstart);
        /// Rejects writes unless this many replicas are within `min-replicas-max-lag`.
        min_replicas_to_write: u32 = 0 => number("min-replicas-to-write", 0, i32::MAX).alias("min-slaves-to-write");
        /// The most seconds of lag with which a replica counts for `min-replicas-to-write`.
        min_replicas_max_lag: u32 = 10 => number("min-replicas-max-lag", 0, i32::MAX).alias("min-slaves-max-lag");
        /// A master replies only once this many replicas have its writes, which then
        /// [survive a failover](durable-writes.md).
        min_replicas_to_ack: u32 = 0
            => number("min-replicas-to-ack", 0, 100).flags(Flags::DENY_LOADING).origin(Redstart);
    }

    "Cluster" {
        /// Runs the server as a node of a [cluster](cluster.md).
        cluster_enabled: bool = false => yes_no("cluster-enabled").immutable();
        /// The node's [state file](cluster.md#edit-nodesconf), which the server writes.
        cluster_config_file: String = "nodes.conf".to_owned() => text("cluster-config-file").immutable();
        /// The number of [databases in a cluster](cluster.md#several-databases), which must be the same on all nodes.
        // Hidden, because programs for Redis 7.0 expect to be able to set every unknown name of `CONFIG GET *`.
        cluster_databases: u32 = 1
            => number("cluster-databases", 1, i32::MAX).immutable().flags(Flags::HIDDEN).origin(Valkey);
        /// Milliseconds without a reply before a node counts as failed; a lower value makes failovers faster, but
        /// causes more unnecessary ones.
        cluster_node_timeout: u64 = 15_000 => number("cluster-node-timeout", 0, i64::MAX);
        /// For tests: milliseconds between pings to each node, if less than the usual interval (0: the usual one).
        cluster_ping_interval: u64 = 0
            => number("cluster-ping-interval", 0, i64::MAX).flags(Flags::HIDDEN).origin(Redis8AndValkey);
        /// The port of the cluster bus (0: the client port plus 10000).
        cluster_port: u16 = 0 => number("cluster-port", 0, 65535).immutable();
        /// One or two [shared secrets](security.md#cluster-secret) that authenticate and encrypt the cluster bus.
        cluster_secret: Vec<String> = Vec::new()
            => custom("cluster-secret", special::CLUSTER_SECRET)
                .flags(Flags::MULTI_ARG).flags(Flags::SENSITIVE).origin(Redstart);
        /// Refuses plain links on the cluster bus always (`yes`, which needs `cluster-secret` or `tls-cluster`), never
        /// (`no`), or [once all nodes have proved the password](security.md#protect-the-cluster-bus) (`auto`).
        cluster_bus_port_protected_mode: BusProtection = BusProtection::Auto
            => choice("cluster-bus-port-protected-mode").origin(Redis8);
        /// The address that the node announces to nodes and clients, for example behind NAT.
        cluster_announce_ip: String = String::new() => text("cluster-announce-ip");
        /// The host name that the node announces.
        cluster_announce_hostname: String = String::new()
            => text("cluster-announce-hostname").check(checks::announced_hostname);
        /// The client port that the node announces (0: the one that it listens on).
        cluster_announce_port: u16 = 0 => number("cluster-announce-port", 0, 65535);
        /// The TLS port that the node announces (0: the one that it listens on).
        cluster_announce_tls_port: u16 = 0 => number("cluster-announce-tls-port", 0, 65535);
        /// The bus port that the node announces (0: the one that it listens on).
        cluster_announce_bus_port: u16 = 0 => number("cluster-announce-bus-port", 0, 65535);
        /// The IPv4 address for clients, if they need [another one than the nodes](cluster.md#addresses).
        cluster_announce_client_ipv4: String = String::new()
            => text("cluster-announce-client-ipv4").check(checks::optional_ipv4).origin(Valkey);
        /// The IPv6 address for clients, if they need another one than the nodes.
        cluster_announce_client_ipv6: String = String::new()
            => text("cluster-announce-client-ipv6").check(checks::optional_ipv6).origin(Valkey);
        /// The port for clients (0: the one announced to the nodes).
        cluster_announce_client_port: u16 = 0 => number("cluster-announce-client-port", 0, 65535).origin(Valkey);
        /// The TLS port for clients (0: the one announced to the nodes).
        cluster_announce_client_tls_port: u16 = 0
            => number("cluster-announce-client-tls-port", 0, 65535).origin(Valkey);
        /// Whether redirections name a node's address, its host name or only its port.
        cluster_preferred_endpoint_type: ClusterEndpointType = ClusterEndpointType::Ip
            => choice("cluster-preferred-endpoint-type");
        /// A replica whose data is older than this many node timeouts is not promoted automatically (0: no limit).
        cluster_replica_validity_factor: u32 = 10
            => number("cluster-replica-validity-factor", 0, i32::MAX).alias("cluster-slave-validity-factor");
        /// Lets this replica take over only in a manual failover.
        cluster_replica_no_failover: bool = false
            => yes_no("cluster-replica-no-failover").alias("cluster-slave-no-failover");
        /// The number of replicas that a master must keep when one moves to another master.
        cluster_migration_barrier: u32 = 1 => number("cluster-migration-barrier", 0, i32::MAX);
        /// Lets a replica move to a master without replicas, and a master that loses its last slot become a replica.
        cluster_allow_replica_migration: bool = true => yes_no("cluster-allow-replica-migration");
        /// The nodes that [vote on a failover](cluster.md#voters-and-quorum): `auto`, `masters`, or an odd number of node IDs.
        cluster_voters: ClusterVoters = ClusterVoters::Auto
            => custom("cluster-voters", special::CLUSTER_VOTERS).flags(Flags::MULTI_ARG).origin(Redstart);
        /// With `no`, the cluster serves the available slots while other slots are down.
        cluster_require_full_coverage: bool = true => yes_no("cluster-require-full-coverage");
        /// Serves reads of the node's own slots while the cluster is down.
        cluster_allow_reads_when_down: bool = false => yes_no("cluster-allow-reads-when-down");
        /// Serves sharded Pub/Sub in the node's own slots while the cluster is down.
        cluster_allow_pubsubshard_when_down: bool = true => yes_no("cluster-allow-pubsubshard-when-down");
        /// Closes a bus link whose send buffer exceeds this size (0: no limit).
        cluster_link_sendbuf_limit: u64 = 0 => number("cluster-link-sendbuf-limit", 0, u64::MAX, Memory);
        /// Adds CPU time and traffic to `CLUSTER SLOT-STATS`, which costs about 100 ns per command.
        cluster_slot_stats_enabled: bool = false => yes_no("cluster-slot-stats-enabled").origin(Redis8AndValkey);
        /// The number of [atomic slot migrations](cluster-resharding.md#move-slots-atomically) that a node remembers.
        cluster_slot_migration_log_max_len: u64 = 1000
            => number("cluster-slot-migration-log-max-len", 0, i64::MAX).origin(Valkey);
        /// The source of an atomic slot migration pauses writes once at most this much is unsent (-1: at once).
        slot_migration_max_failover_repl_bytes: i64 = 0
            => number("slot-migration-max-failover-repl-bytes", -1, i64::MAX, SignedMemory).origin(Valkey);
    }

    other_fields {
        /// The value of `protected_mode` if no line sets it. The server takes it from its environment.
        protected_mode_default: bool = true;
        /// The `user NAME RULE…` lines of the configuration, stored uninterpreted.
        user: Vec<RawDirective> = Vec::new();
        /// The `rename-command OLD NEW` lines of the configuration, stored uninterpreted.
        rename_command: Vec<RawDirective> = Vec::new();
        /// The `loadmodule PATH ARG…` lines of the configuration, stored uninterpreted.
        loadmodule: Vec<RawDirective> = Vec::new();
        /// The `MODULE.PARAMETER VALUE…` lines of the configuration. The first stored word is the parameter's name.
        module_parameters: Vec<RawDirective> = Vec::new();
        /// The values of the directives of built-in modules that differ from their defaults.
        module_values: ModuleValues = ModuleValues::new();
        module_texts: ModuleTexts = ModuleTexts::new();
        /// The values of directives from newer Redis or Valkey releases that have no effect in Redstart, keyed by name.
        unsupported: BTreeMap<std::borrow::Cow<'static, str>, Vec<u8>> = BTreeMap::new();
        /// Values set by included files, keyed by directive name. CONFIG REWRITE needs them because it does not modify
        /// included files.
        included: BTreeMap<&'static str, Vec<u8>> = BTreeMap::new();
        /// The secret directives that CONFIG SET has named. Their values outrank an edit of an included file.
        named_secrets: std::collections::BTreeSet<&'static str> = Default::default();
        /// The `sentinel …` lines of the configuration, stored only in sentinel mode.
        sentinel: Vec<RawDirective> = Vec::new();
        /// The percentage of `available_memory` that `maxmemory` was given as, if it was not given in bytes.
        maxmemory_percent: Option<u8> = None;
        /// The cgroup's memory limit, or else the machine's memory, in bytes. The server fills it in.
        available_memory: u64 = 0;
    }
}
