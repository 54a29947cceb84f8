//! `Release`: a release of Redis, Valkey or Redstart, and the features of a snapshot that it can load.
//!
//! Invariants: a release that is not listed here is rejected, not guessed. A release has no loadable module unless the
//! user names it, because many builds of Redis 8 come without them.
//!
//! Counterpart in C Redis: none.

use std::fmt;

use redstart_store::rdb::VALKEY_VERSION;

use crate::printable;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Product {
    Redis,
    Valkey,
    Redstart,
}

/// A major and a minor version.
type Version = (u32, u32);

/// Each known release, with the newest RDB versions that it reads in Redis's format and in Valkey's.
const RELEASES: &[(Product, Version, u32, u32)] = &[
    (Product::Redis, (2, 6), 6, 0),
    (Product::Redis, (2, 8), 6, 0),
    (Product::Redis, (3, 0), 6, 0),
    (Product::Redis, (3, 2), 7, 0),
    (Product::Redis, (4, 0), 8, 0),
    (Product::Redis, (5, 0), 9, 0),
    (Product::Redis, (6, 0), 9, 0),
    (Product::Redis, (6, 2), 9, 0),
    (Product::Redis, (7, 0), 10, 0),
    (Product::Redis, (7, 2), 11, 0),
    (Product::Redis, (7, 4), 12, 0),
    (Product::Redis, (8, 0), 12, 0),
    (Product::Redis, (8, 2), 12, 0),
    (Product::Redis, (8, 4), 12, 0),
    (Product::Redis, (8, 6), 13, 0),
    (Product::Redis, (8, 8), 14, 0),
    (Product::Redis, (8, 10), 15, 0),
    (Product::Redis, (8, 12), 17, 0),
    (Product::Valkey, (7, 2), 11, 0),
    (Product::Valkey, (8, 0), 11, 0),
    (Product::Valkey, (8, 1), 11, 0),
    (Product::Valkey, (9, 0), 11, 80),
    (Product::Valkey, (9, 1), 11, 80),
    (Product::Valkey, (9, 2), 11, 81),
    (Product::Redstart, (0, 8), 15, 81),
    (Product::Redstart, (0, 9), 15, 81),
];

/// A module that Redis or Valkey loads from a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Module {
    Json,
    Bloom,
    Search,
    TimeSeries,
}

impl Module {
    /// Accepts the names of MODULE LIST. `json` is that of Valkey.
    fn parse(name: &str) -> Result<Module, String> {
        match &*name.to_ascii_lowercase() {
            "rejson" | "json" => Ok(Module::Json),
            "bf" => Ok(Module::Bloom),
            "search" => Ok(Module::Search),
            "timeseries" => Ok(Module::TimeSeries),
            _ => Err(format!("Unknown module '{name}'. --modules accepts ReJSON, bf, search and timeseries.")),
        }
    }
}

/// Something in a snapshot that not every release can load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Feature {
    FieldTtls,
    /// Hash field TTLs in a file that Valkey saved.
    ValkeyFieldTtls,
    Producers,
    /// A stream element whose listpack encoding differs between releases.
    AmbiguousLength,
    Array,
    VectorSet,
    Json,
    Probabilistic,
    TimeSeries,
    /// A time series in the encoding that can hold NaN.
    NanTimeSeries,
    Suggestions,
    Index,
    /// An index with INDEXALL, which makes the record of all indexes use a newer version.
    IndexAll,
    Tagalog,
    Malay,
    WordList,
    /// A function library that uses the global `server` while it loads.
    ServerAlias,
    /// A key or record of a module about which nothing else is known.
    OtherModule,
}

impl Feature {
    /// Returns what has the feature, which releases can load it, and how to remove it.
    pub fn describe(self) -> [&'static str; 3] {
        const DELETE: &str = "Delete the keys";
        const DROP: &str = "Remove them with FT.DROPINDEX";
        const SEARCH: &str = "Redis 7.2 or later with the module search";
        match self {
            Feature::FieldTtls | Feature::ValkeyFieldTtls => [
                "Hashes with field TTLs",
                "Redis 7.4 or later",
                "Remove the TTLs with HPERSIST. Valkey 9 can receive them by replication instead",
            ],
            Feature::Producers => {
                ["Streams with idempotent producers", "Redis 8.6 or later", "Remove the producer state with XCFGSET"]
            }
            Feature::AmbiguousLength => [
                "Streams with a field or value of exactly 16378, 2097146 or 268435450 bytes",
                "a release before Redis 8.8 or Valkey 9.1; later ones load them and then crash",
                "Delete those entries with XDEL",
            ],
            Feature::Array => ["Arrays", "Redis 8.8 or later", DELETE],
            Feature::VectorSet => ["Vector sets", "Redis 8.0 or later", DELETE],
            Feature::Json => ["JSON documents", "Redis with the module ReJSON, or Valkey with the module json", DELETE],
            Feature::Probabilistic => ["Probabilistic keys", "Redis with the module bf", DELETE],
            Feature::TimeSeries => ["Time series", "Redis 7.4 or later with the module timeseries", DELETE],
            Feature::NanTimeSeries => [
                "Time series with NaN samples, or with rules that need NaN support",
                "Redis 8.6 or later with the module timeseries",
                DELETE,
            ],
            Feature::Suggestions => ["Suggestion keys", SEARCH, DELETE],
            Feature::Index => ["Search indexes", SEARCH, DROP],
            Feature::IndexAll => {
                ["Indexes with INDEXALL", "Redis 8.0 or later with the module search", "Create them without it"]
            }
            Feature::Tagalog => ["Indexes in Tagalog", "Redstart, or Redis 8.8 or later with search", DROP],
            Feature::Malay => ["Indexes in Malay", "Redstart, or Redis 8.10 or later with search", DROP],
            Feature::WordList => ["Word lists", SEARCH, "Remove their words with FT.DICTDEL"],
            Feature::ServerAlias => [
                "Function libraries that use the name 'server' while they load",
                "Valkey or Redstart",
                "Write 'redis' instead, and run FUNCTION LOAD REPLACE",
            ],
            Feature::OtherModule => [
                "Other module data",
                "the module that saved it",
                "Load the file into Redstart, which drops empty records",
            ],
        }
    }
}

#[derive(Clone, Debug)]
pub struct Release {
    product: Product,
    version: Version,
    max_redis_format: u32,
    max_valkey_format: u32,
    modules: Vec<Module>,
}

impl Release {
    /// Parses a name such as `redis-7.0` or `redis-7.0.15`, and a comma-separated list of modules.
    pub fn parse(name: &[u8], modules: Option<&[u8]>) -> Result<Release, String> {
        let (name, modules) = (printable(name), printable(modules.unwrap_or_default()));
        let modules = modules.split_terminator(',').map(Module::parse).collect::<Result<Vec<_>, _>>()?;
        let known = RELEASES.iter().map(|&(product, version, max_redis_format, max_valkey_format)| Release {
            product,
            version,
            max_redis_format,
            max_valkey_format,
            modules: modules.clone(),
        });
        let is_named = |release: &Release| match name.to_ascii_lowercase().strip_prefix(&release.to_string()) {
            Some(rest) => rest.is_empty() || rest.strip_prefix('.').is_some_and(|patch| patch.parse::<u32>().is_ok()),
            None => false,
        };
        known.clone().find(is_named).ok_or_else(|| {
            let names: Vec<String> = known.map(|release| release.to_string()).collect();
            format!("Unknown target '{name}'. The known targets are {}.", names.join(", "))
        })
    }

    /// Returns true if the release accepts a file whose header has this RDB version.
    pub fn reads_format(&self, version: u32) -> bool {
        version <= if version < VALKEY_VERSION { self.max_redis_format } else { self.max_valkey_format }
    }

    /// Returns true if the release accepts a file that is compressed as a whole.
    pub fn reads_compressed_files(&self) -> bool {
        // The releases that read this version of Valkey's format also have its compression.
        self.reads_format(81)
    }

    pub fn loads(&self, feature: Feature) -> bool {
        let redis = |oldest: Version| self.product == Product::Redis && self.version >= oldest;
        let valkey = |oldest: Version| self.product == Product::Valkey && self.version >= oldest;
        let has = |module| self.modules.contains(&module);
        // Valkey's modules for Bloom filters and search have formats of their own.
        match feature {
            _ if self.product == Product::Redstart => true,
            Feature::Tagalog => redis((8, 8)) && has(Module::Search),
            Feature::Malay => redis((8, 10)) && has(Module::Search),
            Feature::FieldTtls => redis((7, 4)),
            Feature::ValkeyFieldTtls => redis((7, 4)) || valkey((9, 0)),
            Feature::Producers => redis((8, 6)),
            Feature::AmbiguousLength => !redis((8, 8)) && !valkey((9, 1)),
            Feature::Array => redis((8, 8)),
            Feature::VectorSet => redis((8, 0)),
            Feature::Json => has(Module::Json),
            Feature::Probabilistic => self.product == Product::Redis && has(Module::Bloom),
            Feature::TimeSeries => redis((7, 4)) && has(Module::TimeSeries),
            Feature::NanTimeSeries => redis((8, 6)) && has(Module::TimeSeries),
            Feature::Suggestions | Feature::Index | Feature::WordList => redis((7, 2)) && has(Module::Search),
            Feature::IndexAll => redis((8, 0)) && has(Module::Search),
            Feature::ServerAlias => self.product != Product::Redis,
            Feature::OtherModule => false,
        }
    }

    /// Returns true if the release would load the feature with a module that the user has not named.
    pub fn lacks_only_a_module(&self, feature: Feature) -> bool {
        let modules = vec![Module::Json, Module::Bloom, Module::Search, Module::TimeSeries];
        Release { modules, ..*self }.loads(feature) != self.loads(feature)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let product = match self.product {
            Product::Redis => "redis",
            Product::Valkey => "valkey",
            Product::Redstart => "redstart",
        };
        write!(f, "{product}-{}.{}", self.version.0, self.version.1)
    }
}
