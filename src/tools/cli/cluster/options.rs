//! Parsing of the `--cluster-…` options.
//!
//! Counterpart in C Redis: `clusterManagerCommand`, and the related part of `parseOptions`.

use crate::cli::options::{parse_float, parse_int};

/// How `reshard` and `rebalance` move slots.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MigrationMethod {
    /// Atomically where the nodes support it. Key by key otherwise, and after a failed job.
    Auto,
    /// Like `Auto`, but a failed job is an error.
    Atomic,
    KeyByKey,
}

pub struct ClusterOptions {
    pub replicas: usize,
    pub yes: bool,
    pub only_masters: bool,
    pub only_replicas: bool,
    /// For `reshard`, the source node IDs or `all`. For `import`, the address of the source server.
    pub from: Option<String>,
    pub to: Option<String>,
    /// The number of slots to move. If it is 0, the user is prompted for the number.
    pub slots: i64,
    /// The timeout argument of MIGRATE, which applies to each I/O step. An atomic migration may stall as long.
    pub timeout_ms: i64,
    /// The number of keys per MIGRATE.
    pub pipeline: i64,
    pub replace: bool,
    pub copy: bool,
    /// Whether `backup` takes all snapshots at one instant.
    pub consistent: bool,
    /// Node weights for `rebalance`, each as `id=weight`.
    pub weights: Vec<String>,
    pub use_empty_masters: bool,
    /// The imbalance that `rebalance` tolerates, in percent of a master's slots.
    pub threshold: f32,
    pub simulate: bool,
    pub method: MigrationMethod,
    pub search_multiple_owners: bool,
    pub fix_with_unreachable_masters: bool,
    pub add_as_replica: bool,
    pub master: Option<String>,
    pub from_user: Option<Vec<u8>>,
    pub from_password: Option<Vec<u8>>,
    pub asks_from_password: bool,
}

impl Default for ClusterOptions {
    fn default() -> ClusterOptions {
        ClusterOptions {
            replicas: 0,
            yes: false,
            only_masters: false,
            only_replicas: false,
            from: None,
            to: None,
            slots: 0,
            timeout_ms: 60_000,
            pipeline: 10,
            replace: false,
            copy: false,
            consistent: false,
            weights: Vec::new(),
            use_empty_masters: false,
            threshold: 2.0,
            simulate: false,
            method: MigrationMethod::Auto,
            search_multiple_owners: false,
            fix_with_unreachable_masters: false,
            add_as_replica: false,
            master: None,
            from_user: None,
            from_password: None,
            asks_from_password: false,
        }
    }
}

impl ClusterOptions {
    /// Applies an option without a value, in Redis or Valkey spelling. Returns false if `name` is not such an option.
    pub fn parse_flag(&mut self, name: &str) -> bool {
        let flag = match name {
            "--cluster-yes" => &mut self.yes,
            "--cluster-only-masters" | "--cluster-only-primaries" => &mut self.only_masters,
            "--cluster-only-replicas" => &mut self.only_replicas,
            "--cluster-replace" => &mut self.replace,
            "--cluster-consistent" => &mut self.consistent,
            "--cluster-copy" => &mut self.copy,
            "--cluster-use-empty-masters" | "--cluster-use-empty-primaries" => &mut self.use_empty_masters,
            "--cluster-simulate" => &mut self.simulate,
            "--cluster-search-multiple-owners" => &mut self.search_multiple_owners,
            "--cluster-fix-with-unreachable-masters" | "--cluster-fix-with-unreachable-primaries" => {
                &mut self.fix_with_unreachable_masters
            }
            "--cluster-slave" | "--cluster-replica" => &mut self.add_as_replica,
            "--cluster-from-askpass" => &mut self.asks_from_password,
            _ => return self.parse_method(name),
        };
        *flag = true;
        true
    }

    fn parse_method(&mut self, name: &str) -> bool {
        self.method = match name {
            "--cluster-use-atomic-slot-migration" => MigrationMethod::Atomic,
            "--cluster-key-by-key" => MigrationMethod::KeyByKey,
            _ => return false,
        };
        true
    }

    /// Applies an option with a value. Returns false if `name` is not such an option.
    pub fn parse_value_option(&mut self, name: &str, value: &[u8]) -> bool {
        let text = || Some(String::from_utf8_lossy(value).into_owned());
        match name {
            "--cluster-replicas" => self.replicas = usize::try_from(parse_int(value)).unwrap_or(0),
            "--cluster-from" => self.from = text(),
            "--cluster-to" => self.to = text(),
            "--cluster-slots" => self.slots = parse_int(value),
            "--cluster-timeout" => self.timeout_ms = parse_int(value),
            "--cluster-pipeline" => self.pipeline = parse_int(value),
            "--cluster-threshold" => self.threshold = parse_float(value) as f32,
            "--cluster-master-id" | "--cluster-primary-id" => self.master = text(),
            "--cluster-from-user" => self.from_user = Some(value.to_vec()),
            "--cluster-from-pass" => self.from_password = Some(value.to_vec()),
            _ => return false,
        }
        true
    }

    /// Parses the `id=weight` arguments that follow `--cluster-weight`, and returns how many it consumed.
    pub fn parse_weights(&mut self, following: &[Vec<u8>]) -> Result<usize, String> {
        if !self.weights.is_empty() {
            return Err(
                "Give --cluster-weight only once, followed by all weights: --cluster-weight ID1=WEIGHT ID2=WEIGHT"
                    .to_owned(),
            );
        }
        let is_weight = |word: &&Vec<u8>| !word.starts_with(b"--") && word.contains(&b'=');
        self.weights =
            following.iter().take_while(is_weight).map(|word| String::from_utf8_lossy(word).into_owned()).collect();
        Ok(self.weights.len())
    }
}
