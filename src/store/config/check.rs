//! Cross-checks for a configuration whose individual lines are all valid.
//!
//! Finds parameters that conflict with each other, exceed the machine's resources or are likely mistakes.
//! `--check-config` prints the findings, each with the line to change. The caller supplies the machine's limits as
//! `Facts` and checks for fatal startup errors itself.
//!
//! Invariants: `check` produces only warnings and notes, never errors. Parameters left at their defaults are not reported.
//!
//! Counterpart in C Redis: none, apart from scattered warnings at startup.

use redstart_base::progress::human;

use super::Config;
use super::finding::{Finding, Severity};
use super::parse::LoadedConfig;
use super::values::{AppendFsync, LogLevel, Origin};

/// Passwords shorter than this many bytes can be brute-forced over a fast network.
const SHORT_PASSWORD: usize = 12;

/// How clients can log in as the default user, once the `user` lines or the ACL file have been applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultUser {
    NoPassword,
    Requirepass,
    OtherPassword,
    Disabled,
}

/// Returns the reason and the advice if `requirepass` is set but has no effect.
pub fn ignored_password(config: &Config, user: DefaultUser) -> Option<(String, &'static str)> {
    if config.requirepass.is_empty() {
        return None;
    }
    let line = config.user.iter().rfind(|line| line.words[0] == b"default");
    let (result, advice) = match user {
        DefaultUser::Requirepass | DefaultUser::NoPassword => return None,
        DefaultUser::Disabled => ("the default user is disabled", "remove requirepass, or enable that user"),
        DefaultUser::OtherPassword => (
            "the default user does not accept this password",
            "append 'resetpass >PASSWORD' to the 'user default' line, or remove requirepass if its password is outdated",
        ),
    };
    let cause = match line {
        Some(line) => format!("the 'user default' line at {}:{}", line.origin.source, line.origin.line),
        None => format!("the ACL file {}", config.aclfile),
    };
    Some((format!("requirepass has no effect, because {cause} overrides it: {result}"), advice))
}

/// Returns an error if `cluster-bus-port-protected-mode` demands an authenticated cluster bus, and the bus is not.
pub fn require_protected_bus(config: &Config) -> Result<(), &'static str> {
    let can_authenticate = config.tls_cluster || !config.cluster_secret.is_empty();
    if config.cluster_enabled
        && config.cluster_bus_port_protected_mode == super::BusProtection::Yes
        && !can_authenticate
    {
        return Err(
            "cluster-bus-port-protected-mode is enabled but tls-cluster is disabled and cluster-secret is not set, so \
             every host that reaches the cluster bus port could join the cluster",
        );
    }
    Ok(())
}

/// Returns the reason and the advice if the replication backlog may take more than a third of `maxmemory`.
pub fn oversized_backlog(backlog_size: u64, maxmemory: u64) -> Option<(String, &'static str)> {
    (maxmemory > 0 && backlog_size > maxmemory / 3).then(|| {
        let (backlog_size, maxmemory) = (human(backlog_size), human(maxmemory));
        let reason = format!(
            "repl-backlog-size ({backlog_size}) is more than a third of maxmemory ({maxmemory}), and counts toward it: \
             as the backlog fills, keys are evicted or writes are refused"
        );
        (reason, "lower repl-backlog-size, or raise maxmemory")
    })
}

/// Information from outside the configuration, for checking against it. A field that is `None` is unknown, and the
/// check that needs it is skipped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    pub ram_bytes: Option<u64>,
    /// The memory limit of the cgroup that the server will run in.
    pub cgroup_limit_bytes: Option<u64>,
    pub default_user: Option<DefaultUser>,
}

/// Checks the loaded configuration for conflicts, exceeded machine limits and likely mistakes. Returns the warnings and
/// notes, most severe first.
pub fn check(loaded: &LoadedConfig, facts: &Facts) -> Vec<Finding> {
    let mut checker = Checker { loaded, findings: Vec::new() };
    checker.check_ignored_password(facts);
    checker.check_security(facts);
    checker.check_memory(facts);
    checker.check_persistence();
    checker.check_replication();
    checker.check_process();
    checker.findings.sort_by_key(|finding| finding.severity);
    checker.findings
}

/// Like `check`, for a sentinel, which has no dataset.
pub fn check_sentinel(loaded: &LoadedConfig, facts: &Facts) -> Vec<Finding> {
    let mut checker = Checker { loaded, findings: Vec::new() };
    checker.check_ignored_password(facts);
    checker.findings
}

struct Checker<'a> {
    loaded: &'a LoadedConfig,
    findings: Vec<Finding>,
}

impl Checker<'_> {
    fn config(&self) -> &Config {
        &self.loaded.config
    }

    /// Adds a warning or note that points at the configuration line that set the directive `name`. If no line set it,
    /// the finding has no location.
    fn report(&mut self, severity: Severity, name: &str, reason: impl Into<String>, suggestion: &str) {
        let no_origin = Origin::default();
        let origin = self.loaded.origin_of(name).unwrap_or(&no_origin);
        let finding = Finding::new(severity, origin, reason).with_suggestion(Some(suggestion.to_owned()));
        self.findings.push(finding);
    }

    fn warn(&mut self, name: &str, reason: impl Into<String>, suggestion: &str) {
        self.report(Severity::Warning, name, reason, suggestion);
    }

    fn check_ignored_password(&mut self, facts: &Facts) {
        if let Some((reason, advice)) = facts.default_user.and_then(|user| ignored_password(self.config(), user)) {
            self.warn("requirepass", reason, advice);
        }
    }

    fn check_security(&mut self, facts: &Facts) {
        let config = self.config();
        let has_users = !config.user.is_empty() || !config.aclfile.is_empty();
        let without_users =
            if config.requirepass.is_empty() { DefaultUser::NoPassword } else { DefaultUser::Requirepass };
        let user = facts.default_user.or((!has_users).then_some(without_users));
        let is_open = user == Some(DefaultUser::NoPassword) && !config.protected_mode;
        if is_open && config.bind.iter().any(|address| is_any_address(address)) {
            let reason = "everyone who reaches this machine has the default user's access to the data: \
                          all addresses are bound, there is no password, and protected-mode is set to 'no'";
            self.warn(
                "protected-mode",
                reason,
                "give the default user a password, bind to private addresses, or leave protected-mode on",
            );
        }
        let len = self.config().requirepass.len();
        if user == Some(DefaultUser::Requirepass) && (1..SHORT_PASSWORD).contains(&len) {
            let reason = format!("a password of only {len} bytes is easy to guess");
            self.report(Severity::Note, "requirepass", reason, "generate a strong password: redis-cli ACL GENPASS");
        }
    }

    fn check_memory(&mut self, facts: &Facts) {
        let limits =
            [(facts.cgroup_limit_bytes, "the control group's limit"), (facts.ram_bytes, "this machine's memory")];
        let known = limits.into_iter().filter_map(|(bytes, what)| Some((bytes?, what)));
        let maxmemory = self.config().maxmemory;
        if let Some((bytes, what)) = known.min_by_key(|(bytes, _)| *bytes).filter(|(bytes, _)| maxmemory > *bytes) {
            let reason = format!("maxmemory is {maxmemory} bytes, but {what} is {bytes}");
            self.warn(
                "maxmemory",
                reason,
                "leave room for copy-on-write during saves: set maxmemory to 60% of the available memory",
            );
        }
    }

    fn check_persistence(&mut self) {
        let config = self.config();
        if !config.appendonly && config.appendfsync == AppendFsync::Always {
            let reason = "'appendfsync always' has no effect, because the append only file is off";
            self.warn("appendfsync", reason, "set appendonly yes, or remove appendfsync");
        }
        if !self.config().appendonly && self.config().aof_history_seconds > 0 {
            let reason =
                "aof-history-seconds has no effect, because the append only file is off: no mistake can be undone";
            self.warn("aof-history-seconds", reason, "set appendonly yes, or remove aof-history-seconds");
        }
    }

    fn check_replication(&mut self) {
        let config = self.config();
        // Warn only if `replicaof` is set. A cluster replica without `masterauth` authenticates with its own
        // `requirepass`.
        if config.replicaof.is_some() && !config.requirepass.is_empty() && config.masterauth.is_empty() {
            let reason = "requirepass is set and masterauth is not: \
                          if the master has the same password, this server cannot replicate from it";
            self.warn("replicaof", reason, "set masterauth to the master's password");
        }
        if let Some((reason, advice)) = oversized_backlog(self.config().repl_backlog_size, self.config().maxmemory) {
            self.warn("repl-backlog-size", reason, advice);
        }
    }

    fn check_process(&mut self) {
        let config = self.config();
        let has_no_log = config.daemonize && config.logfile.is_empty() && !config.syslog_enabled;
        let is_debug = config.loglevel == LogLevel::Debug;
        let [master, replica, child] = config.oom_score_adj_values;
        let is_decreasing = replica < master || child < replica;
        let io_threads = config.io_threads;
        if io_threads > 1 {
            let reason = format!("io-threads {io_threads} has no effect: one thread does all network I/O");
            self.warn("io-threads", reason, "remove io-threads; for more cores, run several servers or a cluster");
        }
        if has_no_log {
            self.warn("daemonize", "a daemon without logfile or syslog discards its log", "set logfile");
        }
        if is_debug {
            self.report(
                Severity::Note,
                "loglevel",
                "loglevel debug is for development: the log grows fast",
                "use notice",
            );
        }
        if is_decreasing {
            let reason = "oom-score-adj-values should not decrease from master to replica to background child: \
                an unprivileged process cannot lower its OOM score";
            self.warn("oom-score-adj-values", reason, "0 200 800 is the default");
        }
    }
}

/// Returns true if binding to `address` opens the port on every interface.
fn is_any_address(address: &str) -> bool {
    matches!(address.trim_prefix('-'), "*" | "0.0.0.0" | "::" | "::*")
}

#[cfg(test)]
mod tests {
    use super::super::parse::{Loader, Mode, parse_lines};
    use super::*;

    fn findings(text: &str, facts: &Facts) -> Vec<Finding> {
        let mut loader = Loader::new(Mode::Server);
        parse_lines(text.as_bytes(), "redis.conf", &mut loader, &mut |_| Ok(Vec::new()));
        let loaded = loader.finish();
        assert_eq!(loaded.findings, []);
        check(&loaded, facts)
    }

    /// Checks the configuration `text`. For each warning or note, returns the severity, the line number and the first
    /// word of the reason.
    fn summarize(text: &str) -> Vec<(Severity, u32, String)> {
        let first_word = |reason: &str| reason.split(' ').next().unwrap().to_owned();
        let findings = findings(text, &Facts::default());
        findings.iter().map(|finding| (finding.severity, finding.line, first_word(&finding.reason))).collect()
    }

    #[test]
    fn default_config_has_no_findings() {
        assert_eq!(summarize(""), []);
    }

    #[test]
    fn loglevel_debug_causes_one_note() {
        assert_eq!(summarize("loglevel debug\n"), [(Severity::Note, 1, "loglevel".to_owned())]);
    }

    #[test]
    fn appendfsync_always_without_aof_causes_one_warning() {
        assert_eq!(
            summarize("appendonly no\nappendfsync always\n"),
            [(Severity::Warning, 2, "'appendfsync".to_owned())]
        );
        assert_eq!(summarize("appendonly yes\nappendfsync always\n"), []);
        assert_eq!(summarize("appendfsync no\n"), []);
        assert_eq!(summarize("appendfsync everysec\n"), [], "every shipped redis.conf sets this");
    }

    #[test]
    fn history_without_aof_causes_a_warning() {
        assert_eq!(summarize("aof-history-seconds 60\n"), [(Severity::Warning, 1, "aof-history-seconds".to_owned())]);
        assert_eq!(summarize("aof-history-seconds 60\nappendonly yes\n"), []);
    }

    #[test]
    fn unprotected_server_causes_a_warning() {
        let open = "protected-mode no\n";
        assert_eq!(summarize(open), [(Severity::Warning, 1, "everyone".to_owned())]);
        assert_eq!(summarize(&format!("{open}bind 0.0.0.0\n")).len(), 1);
        assert_eq!(summarize(&format!("{open}bind 127.0.0.1 -::1\n")), []);
        assert_eq!(summarize(&format!("{open}requirepass 0123456789abcdef\n")), []);
        assert_eq!(summarize(&format!("{open}aclfile users.acl\n")), []);
    }

    #[test]
    fn short_password_causes_a_note() {
        assert_eq!(summarize("requirepass johnny\n"), [(Severity::Note, 1, "a".to_owned())]);
    }

    #[test]
    fn maxmemory_above_ram_or_cgroup_limit_causes_a_warning() {
        let facts = Facts { ram_bytes: Some(8 << 30), cgroup_limit_bytes: Some(1 << 30), default_user: None };
        let found = findings("maxmemory 2gb\n", &facts);
        assert_eq!(found.len(), 1);
        assert!(found[0].reason.contains("control group"), "{}", found[0].reason);
        assert!(found[0].suggestion.as_ref().unwrap().contains("60%"), "conf/production.conf sets 60%");
        assert_eq!(findings("maxmemory 1gb\n", &facts), []);
    }

    #[test]
    fn replicas_with_a_password_need_masterauth_outside_a_cluster() {
        let password = "requirepass 0123456789abcdef\n";
        assert_eq!(
            summarize(&format!("{password}slaveof 10.5.6.195 6379\n")),
            [(Severity::Warning, 2, "requirepass".to_owned())]
        );
        assert_eq!(summarize(&format!("{password}cluster-enabled yes\n")), []);
        assert_eq!(summarize(&format!("{password}slaveof 10.5.6.195 6379\nmasterauth x\n")), []);
    }

    #[test]
    fn backlog_above_a_third_of_maxmemory_causes_a_warning() {
        let with = |maxmemory: &str| summarize(&format!("repl-backlog-size 100mb\nmaxmemory {maxmemory}\n"));
        assert_eq!(with("299mb"), [(Severity::Warning, 1, "repl-backlog-size".to_owned())]);
        assert_eq!((with("300mb"), with("0")), (vec![], vec![]));
    }

    #[test]
    fn daemonize_without_log_causes_a_warning() {
        assert_eq!(summarize("daemonize yes\n").len(), 1);
        assert_eq!(summarize("daemonize yes\nlogfile redis.log\n"), []);
    }

    #[test]
    fn io_threads_above_one_cause_a_warning() {
        assert_eq!(summarize("io-threads 4\n"), [(Severity::Warning, 1, "io-threads".to_owned())]);
        assert_eq!(summarize("io-threads 1\n"), []);
    }

    #[test]
    fn decreasing_oom_scores_cause_a_warning() {
        assert_eq!(summarize("oom-score-adj-values 0 -1 5\n").len(), 1);
        assert_eq!(summarize("oom-score-adj-values 5 5 5\n"), []);
    }
}
