//! Applies configuration changes to the running server.
//!
//! Most directives need no action because they are read at the point of use. A change is atomic and has three phases.
//! First, `PREPARE_RULES` run the steps that can fail, without modifying the server. Second, the data files are locked
//! and opened, which has no dry run. Third, once nothing can fail, `APPLY_RULES` update the rest of the server.
//! Destructive actions (trimming a log, replacing a password, closing a file) belong in the third phase only.
//!
//! Counterpart in C Redis: the `apply` functions of `config.c`.

pub(crate) mod file;
mod prepare;

use std::path::{Path, PathBuf};

use redstart_os::sys::{crash, log as server_log, title};
use redstart_store::config::{CompatVersion, Config, Directive, MaxmemoryPolicy};
use redstart_store::keyspace::SHARED_INTEGERS;
use redstart_store::value::compression::CompressionMode;

pub use self::prepare::OOM_CHILD;
use self::prepare::{PrepareFn, PreparedChange};
use super::Server;
use super::exec::checks::SlowPathFlags;
use super::runtime::event_loop::EventLoop;
use super::startup;
use crate::diagnostics::metrics;
use crate::keys::evict;
use crate::runtime::cron;

/// A function that updates part of the server to match the current configuration. It cannot fail.
type ApplyFn = fn(&mut Server);

struct Rule<Run> {
    directives: &'static [&'static str],
    run: Run,
    /// True if the rule runs only for configuration changes at runtime. At startup, other code performs the same step
    /// at the point where it is needed.
    change_only: bool,
}

const fn rule<Run>(directives: &'static [&'static str], run: Run) -> Rule<Run> {
    Rule { directives, run, change_only: false }
}

const fn on_change<Run>(directives: &'static [&'static str], run: Run) -> Rule<Run> {
    Rule { directives, run, change_only: true }
}

impl<Run> Rule<Run> {
    /// Returns the changed directive that triggers this rule. If several do, returns the first in the rule's list.
    fn trigger(&self, changed: &[&'static Directive]) -> Option<&'static Directive> {
        self.directives.iter().find_map(|name| changed.iter().find(|directive| directive.name == *name).copied())
    }
}

const PREPARE_RULES: &[Rule<PrepareFn>] = &[
    on_change(&["cluster-bus-port-protected-mode", "cluster-secret", "tls-cluster"], prepare::protected_bus),
    on_change(
        &[
            "tls-cert-file",
            "tls-key-file",
            "tls-key-file-pass",
            "tls-client-cert-file",
            "tls-client-key-file",
            "tls-client-key-file-pass",
            "tls-ca-cert-file",
            "tls-ca-cert-dir",
            "tls-auth-clients",
            "tls-protocols",
            "tls-ciphers",
            "tls-ciphersuites",
            "tls-prefer-server-ciphers",
            "tls-session-caching",
            "tls-port",
            "tls-replication",
            "tls-cluster",
        ],
        prepare::certificates,
    ),
    on_change(&["dir"], prepare::working_dir),
    on_change(&["port", "tls-port", "bind"], prepare::sockets),
    on_change(&["metrics-port", "metrics-bind"], prepare::metrics_sockets),
    on_change(
        &["logfile-max-size", "log-format", "log-timestamp-format", "hide-user-data-from-log"],
        prepare::log_file,
    ),
    rule(&["oom-score-adj", "oom-score-adj-values"], |srv, new_config| prepare::oom_score(srv, new_config)),
    rule(&["jemalloc-bg-thread"], prepare::allocator_thread),
    on_change(&["maxclients"], prepare::file_limit),
    on_change(&["min-replicas-to-ack"], |srv, new_config| {
        prepare::ack_group(srv.cluster.as_ref().map(|node| &node.core), new_config)
    }),
    rule(&["locale-collate"], prepare::locale),
];

/// The directives that determine which files this instance writes, and therefore which locks it must hold.
const FILE_LOCKS: Rule<()> = on_change(&["dir", "dbfilename", "save", "file-lock", "port", "appendonly"], ());
const APPEND_ONLY: Rule<()> = on_change(&["appendonly"], ());

const APPLY_RULES: &[Rule<ApplyFn>] = &[
    on_change(&["dir", "dbfilename"], Server::invalidate_running_bgsave),
    rule(&["loglevel"], set_log_level),
    on_change(&["crash-log-enabled"], |srv| {
        crash::set_enabled(srv.config.crash_log_enabled);
    }),
    on_change(&["use-exit-on-panic"], |srv| {
        crash::set_exit_on_panic(srv.config.use_exit_on_panic);
    }),
    rule(&["watchdog-period"], |srv| cron::feed_watchdog(&srv.config)),
    rule(&["value-compression", "value-compression-always"], |srv| {
        srv.ks.set_compression_mode(compression_mode(&srv.config));
    }),
    rule(&["maxmemory"], update_memory_flag),
    on_change(&["maxmemory"], shrink_to_limit),
    rule(
        &[
            "proto-max-bulk-len",
            "rdbcompression",
            "lazyfree-lazy-user-del",
            "lazyfree-lazy-server-del",
            "lazyfree-lazy-expire",
            "maxmemory",
            "maxmemory-policy",
            "import-mode",
            "compat-version",
        ],
        set_keyspace_settings,
    ),
    rule(
        &[
            "hash-max-listpack-entries",
            "hash-max-listpack-value",
            "set-max-intset-entries",
            "zset-max-listpack-entries",
            "zset-max-listpack-value",
            "list-max-listpack-size",
            "list-compress-depth",
            "stream-node-max-bytes",
            "stream-node-max-entries",
            "stream-idmp-duration",
            "stream-idmp-maxsize",
            "hll-sparse-max-bytes",
            "array-slice-size",
            "array-sparse-kmax",
        ],
        set_value_limits,
    ),
    rule(&["maxmemory-policy", "lfu-log-factor", "lfu-decay-time"], set_access_clock),
    rule(&["import-mode"], |srv| {
        srv.refresh_hide_expired();
        if !srv.config.import_mode {
            srv.clients.iter_mut().for_each(|client| client.flags.remove(crate::client::Flags::IMPORT_SOURCE));
        }
    }),
    rule(&["notify-keyspace-events", "maxmemory-policy", "aof-history-seconds"], Server::refresh_effect_mask),
    rule(
        &[
            "slowlog-log-slower-than",
            "slowlog-max-len",
            "commandlog-request-larger-than",
            "commandlog-large-request-max-len",
            "commandlog-reply-larger-than",
            "commandlog-large-reply-max-len",
            "latency-monitor-threshold",
            "latency-tracking",
        ],
        |srv| {
            srv.refresh_diagnostics();
            srv.refresh_effect_mask();
        },
    ),
    on_change(&["replica-read-only", "replica-serve-stale-data"], |srv| {
        srv.refresh_replica_slow_path_flags();
        srv.refresh_effect_mask();
    }),
    rule(&["maxmemory-clients", "maxmemory"], Server::set_client_memory_limit),
    on_change(
        &[
            "cluster-announce-ip",
            "cluster-announce-hostname",
            "cluster-announce-port",
            "cluster-announce-tls-port",
            "cluster-announce-bus-port",
            "cluster-announce-client-ipv4",
            "cluster-announce-client-ipv6",
            "cluster-announce-client-port",
            "cluster-announce-client-tls-port",
            "cluster-allow-replica-migration",
            "cluster-migration-barrier",
            "cluster-node-timeout",
            "cluster-replica-no-failover",
            "cluster-replica-validity-factor",
            "cluster-require-full-coverage",
            "cluster-voters",
            "tls-cluster",
            "tls-port",
        ],
        Server::announce_to_cluster,
    ),
    on_change(&["cluster-slot-stats-enabled"], |srv| {
        srv.reset_slot_costs();
        srv.refresh_diagnostics();
    }),
    on_change(&["tracking-table-max-keys"], Server::refresh_tracking_flag),
    on_change(&["hz", "dynamic-hz"], reschedule_cron),
    on_change(&["stop-writes-on-bgsave-error", "save"], update_disk_flag),
    rule(&["min-replicas-to-write", "min-replicas-max-lag"], |srv| srv.exec.refresh_min_replicas(&srv.config)),
    on_change(
        &["min-replicas-to-ack", "replica-priority", "cluster-replica-no-failover"],
        crate::replication::group::roles::apply_config,
    ),
    on_change(&["repl-backlog-size"], |srv| {
        srv.config.repl_backlog_size = srv.config.repl_backlog_size.max(BACKLOG_MIN);
        srv.replication.backlog.resize(srv.config.repl_backlog_size);
    }),
    on_change(&["appendonly"], stop_aof_if_disabled),
    on_change(&["aof-disable-auto-gc"], Server::apply_aof_gc_config),
    on_change(&["aof-history-seconds"], |srv| {
        srv.persistence.aof.apply_history_config(&srv.bio, &srv.config, srv.clock.now().secs());
    }),
    on_change(&["presync-copy-seconds"], |srv| srv.persistence.aof.apply_presync_config(&srv.bio, &srv.config)),
    on_change(&["aof-timestamp-enabled"], |srv| srv.persistence.aof.apply_timestamp_config(&srv.config)),
    on_change(&["appendfsync"], Server::refresh_effect_mask),
    rule(&["metrics-port", "metrics-bind", "maxclients"], metrics::reserve_descriptors),
    rule(&["requirepass"], set_default_password),
    on_change(
        &["requirepass", "cluster-bus-port-protected-mode", "cluster-secret", "tls-cluster"],
        Server::refresh_bus_access,
    ),
    on_change(&["proc-title-template", "port", "tls-port", "bind"], set_title),
];

/// Returns true if a CONFIG SET of `directive` can fail even though the value is valid.
pub(crate) fn can_fail_to_apply(directive: &'static Directive) -> bool {
    FILE_LOCKS.trigger(&[directive]).is_some() || PREPARE_RULES.iter().any(|rule| rule.trigger(&[directive]).is_some())
}

/// Minimum size of the replication backlog in bytes.
const BACKLOG_MIN: u64 = 16 * 1024;

/// The reason a configuration change could not be applied.
pub struct ApplyError {
    /// The directive whose change failed.
    pub directive: &'static Directive,
    pub reason: String,
}

impl Server {
    /// Switches to `new_config`, which differs from the current configuration in the `changed` directives. On error,
    /// the server is unchanged.
    pub(crate) fn change_config(
        &mut self,
        mut new_config: Config,
        changed: &[&'static Directive],
    ) -> Result<(), ApplyError> {
        let mut steps: Vec<PreparedChange> = Vec::new();
        for rule in PREPARE_RULES {
            if let Some(directive) = rule.trigger(changed) {
                let step = (rule.run)(self, &mut new_config);
                steps.push(step.map_err(|reason| ApplyError { directive, reason })?);
            }
        }
        let before = std::mem::replace(&mut self.config, new_config);
        self.event_loop.uncommitted_sockets = steps.iter().flat_map(|step| step.sockets.iter().copied()).collect();
        let claimed = self.claim_files(&before, changed);
        self.event_loop.uncommitted_sockets.clear();
        if let Err(refused) = claimed {
            self.config = before;
            // A failed start of the AOF has computed the mask from the rejected configuration.
            self.refresh_effect_mask();
            return Err(refused);
        }
        steps.into_iter().for_each(|step| (step.commit)(self));
        self.apply_config_changes(changed);
        Ok(())
    }

    /// Updates the server after changes to the `changed` directives have been committed.
    pub(crate) fn apply_config_changes(&mut self, changed: &[&'static Directive]) {
        APPLY_RULES.iter().filter(|rule| rule.trigger(changed).is_some()).for_each(|rule| (rule.run)(self));
        let (settings, config) = (&self.ks.settings, &self.config);
        if settings.module_values != config.module_values || settings.module_texts != config.module_texts {
            set_keyspace_settings(self);
        }
    }

    /// Locks the data files that the server writes under the new configuration, and starts the AOF if it is being
    /// enabled. On error, the locks of the previous configuration `before` are restored.
    fn claim_files(&mut self, before: &Config, changed: &[&'static Directive]) -> Result<(), ApplyError> {
        let Some(directive) = FILE_LOCKS.trigger(changed) else { return Ok(()) };
        let dir = aof_dir_path(&self.config);
        let is_new = !dir.exists();
        let claimed = self.lock_files_and_start_aof(before, directive, changed);
        if claimed.is_err() && is_new {
            // Remove the AOF directory that this failed change created only to hold a lock file. Removal fails
            // harmlessly if the directory is not empty or was never created.
            let _ = std::fs::remove_dir(dir);
        } else if claimed.is_ok() && before.appendonly && aof_dir_path(before) != dir {
            // Remove the previous AOF directory if it is empty. That is the case only if it was created for a lock file
            // and the AOF never moved there.
            let _ = std::fs::remove_dir(aof_dir_path(before));
        }
        claimed
    }

    fn lock_files_and_start_aof(
        &mut self,
        before: &Config,
        directive: &'static Directive,
        changed: &[&'static Directive],
    ) -> Result<(), ApplyError> {
        let file = self.identity.config_file.clone();
        let file = Some(file.as_path()).filter(|path| !path.as_os_str().is_empty());
        let in_use = self.persistence.aof_directories_in_use();
        startup::lock_data(&self.config, file, &in_use, &mut self.event_loop.locks)
            .map_err(|reason| ApplyError { directive, reason })?;
        let Some(directive) = APPEND_ONLY.trigger(changed).filter(|_| self.config.appendonly) else { return Ok(()) };
        self.switch_aof().map_err(|reason| {
            if let Err(lost) = startup::lock_data(before, file, &in_use, &mut self.event_loop.locks) {
                log::error!("{lost}");
            }
            ApplyError { directive, reason }
        })
    }

    /// Applies the configuration at startup to every subsystem that caches part of it.
    pub(crate) fn apply_all_config(&mut self) {
        for rule in PREPARE_RULES.iter().filter(|rule| !rule.change_only) {
            let mut config = self.config.clone();
            match (rule.run)(self, &mut config) {
                Ok(step) => (step.commit)(self),
                Err(reason) => log::warn!("{}: {reason}", rule.directives.join(", ")),
            }
        }
        APPLY_RULES.iter().filter(|rule| !rule.change_only).for_each(|rule| (rule.run)(self));
        self.stats.startup_memory = self.used_memory();
        self.stats.startup_tables = self.ks.table_memory();
    }
}

/// Returns the AOF directory given by `dir` and `appenddirname`.
fn aof_dir_path(config: &Config) -> PathBuf {
    Path::new(&config.dir).join(&config.appenddirname)
}

/// Updates the OOM score after a role change, because masters and replicas use different values.
pub(super) fn set_oom_score(srv: &mut Server) -> Result<(), String> {
    let step = prepare::oom_score(srv, &srv.config)?;
    (step.commit)(srv);
    Ok(())
}

/// Stops the AOF if `appendonly` was turned off. Starting the AOF is done by `claim_files` instead, because it can
/// fail.
fn stop_aof_if_disabled(srv: &mut Server) {
    if !srv.config.appendonly
        && let Err(reason) = srv.switch_aof()
    {
        log::warn!("{reason}");
    }
}

fn set_log_level(srv: &mut Server) {
    server_log::set_level(startup::log_level(srv.config.loglevel));
}

fn update_memory_flag(srv: &mut Server) {
    srv.exec.set_flag(SlowPathFlags::MEMORY, srv.config.maxmemory > 0);
}

fn shrink_to_limit(srv: &mut Server) {
    let (limit, used) = (srv.config.maxmemory, srv.used_memory());
    if limit > 0 && limit < used as u64 {
        log::warn!(
            "WARNING: the new maxmemory ({limit}) is below the used memory ({used}). The server will evict keys or \
             refuse writes, as maxmemory-policy says."
        );
        srv.evict.restart();
    }
}

fn set_keyspace_settings(srv: &mut Server) {
    let (config, settings) = (&srv.config, &mut srv.ks.settings);
    settings.cluster = config.cluster_enabled;
    settings.always_reports_producers = config.compat_version == CompatVersion::Redis88;
    settings.max_string = config.proto_max_bulk_len;
    settings.lazy_user_del = config.lazyfree_lazy_user_del;
    settings.compress_dumps = config.rdbcompression;
    settings.lazy_server_del = config.lazyfree_lazy_server_del;
    settings.lazy_expire = config.lazyfree_lazy_expire;
    // Under an LRU or LFU policy each key needs its own access data, so Redis does not share integers. Imitate that.
    let own_bits = config.maxmemory > 0 && keeps_access_bits(config.maxmemory_policy);
    settings.shared_integers = if own_bits { 0 } else { SHARED_INTEGERS };
    settings.memory_limit.bytes = config.maxmemory;
    settings.memory_limit.evictable = evict::active_policy(config).map(|policy| policy.scope);
    settings.memory_limit.allocated = redstart_os::sys::alloc::used_memory;
    settings.module_values.clone_from(&config.module_values);
    settings.module_texts.clone_from(&config.module_texts);
}

fn compression_mode(config: &Config) -> CompressionMode {
    match (config.value_compression, config.value_compression_always) {
        (false, _) => CompressionMode::Off,
        (true, false) => CompressionMode::On,
        (true, true) => CompressionMode::Always,
    }
}

fn set_value_limits(srv: &mut Server) {
    let (config, limits) = (&srv.config, &mut srv.ks.settings.limits);
    limits.hash_max_listpack_entries = config.hash_max_listpack_entries as usize;
    limits.hash_max_listpack_value = config.hash_max_listpack_value as usize;
    limits.set_max_intset_entries = config.set_max_intset_entries as usize;
    limits.zset_max_listpack_entries = config.zset_max_listpack_entries as usize;
    limits.zset_max_listpack_value = config.zset_max_listpack_value as usize;
    limits.list_max_listpack_size = config.list_max_listpack_size;
    limits.list_compress_depth = config.list_compress_depth;
    limits.stream_node_max_bytes = config.stream_node_max_bytes as usize;
    limits.stream_node_max_entries = config.stream_node_max_entries as usize;
    limits.stream_idmp.duration_secs = config.stream_idmp_duration;
    limits.stream_idmp.max_size = config.stream_idmp_maxsize;
    limits.hll_sparse_max_bytes = config.hll_sparse_max_bytes as usize;
    limits.array_slice_size = config.array_slice_size;
    limits.array_sparse_kmax = config.array_sparse_kmax;
}

fn keeps_access_bits(policy: MaxmemoryPolicy) -> bool {
    policy.is_lru() || policy.is_lfu()
}

fn set_access_clock(srv: &mut Server) {
    srv.ks.access.lfu = srv.config.maxmemory_policy.is_lfu();
    srv.ks.access.lrm = srv.config.maxmemory_policy.is_lrm();
    srv.ks.access.log_factor = srv.config.lfu_log_factor;
    srv.ks.access.decay_minutes = srv.config.lfu_decay_time;
}

/// Brings the next cron run forward if needed, because it was scheduled with the old frequency.
fn reschedule_cron(srv: &mut Server) {
    let period_us = 1_000_000 / srv.clients.effective_hz(&srv.config) as u64;
    let EventLoop { next_cron_us, .. } = &mut srv.event_loop;
    *next_cron_us = (*next_cron_us).min(srv.clock.mono_us() + period_us);
}

fn update_disk_flag(srv: &mut Server) {
    srv.update_disk_error_flag();
}

/// Makes `requirepass` the only password of the default user.
fn set_default_password(srv: &mut Server) {
    srv.acl.users.default_user_mut().set_only_password(&srv.config.requirepass);
}

fn set_title(srv: &mut Server) {
    if srv.config.set_proc_title {
        title::set(&srv.process_title());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_name_only_mutable_directives() {
        let named =
            PREPARE_RULES.iter().map(|rule| rule.directives).chain(APPLY_RULES.iter().map(|rule| rule.directives));
        for name in named.chain([FILE_LOCKS.directives]).flatten() {
            let directive =
                redstart_store::config::lookup(name.as_bytes()).unwrap_or_else(|| panic!("no directive {name}"));
            assert_eq!(directive.name, *name, "an alias is never among the changed directives");
            assert!(!directive.has(redstart_store::config::Flags::IMMUTABLE), "{name} cannot be set");
        }
    }
}
