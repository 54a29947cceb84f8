//! The names, versions, files and directives of the Redis modules that are built in.
//!
//! The versions are those of Redis Stack 7.4, which match the Redis version that the server reports by default. The
//! directives and their defaults are those of Redis 8.
//!
//! Counterpart in C Redis: the `RedisModule_Init` calls of RedisJSON and RedisBloom.

use redstart_store::config::Directive;

use super::Module;

pub(crate) const JSON: Module = Module {
    name: "ReJSON",
    version: 20808,
    files: &["rejson.so", "librejson.so", "libjson.so"],
    directives: &[],
    arguments: &[],
};

/// The module of all five probabilistic types.
pub(crate) const BLOOM: Module = Module {
    name: "bf",
    version: 20805,
    files: &["redisbloom.so", "libvalkey_bloom.so"],
    directives: &[
        BF_ERROR_RATE,
        BF_EXPANSION_FACTOR,
        BF_INITIAL_SIZE,
        CF_BUCKET_SIZE,
        CF_EXPANSION_FACTOR,
        CF_INITIAL_SIZE,
        CF_MAX_EXPANSIONS,
        CF_MAX_ITERATIONS,
    ],
    arguments: &[
        ("ERROR_RATE", BF_ERROR_RATE),
        ("INITIAL_SIZE", BF_INITIAL_SIZE),
        ("CF_MAX_EXPANSIONS", CF_MAX_EXPANSIONS),
    ],
};

pub(crate) const BF_ERROR_RATE: Directive = Directive::module_fraction("bf-error-rate", 0.01)
    .help("The error rate of a new [Bloom filter](probabilistic.md#directives).");
pub(crate) const BF_EXPANSION_FACTOR: Directive = Directive::module_integer("bf-expansion-factor", 2, 0, 32768)
    .help("The default `EXPANSION` of a Bloom filter (0: `NONSCALING`).");
pub(crate) const BF_INITIAL_SIZE: Directive =
    Directive::module_integer("bf-initial-size", 100, 1, 1 << 30).help("The capacity of a new Bloom filter.");
pub(crate) const CF_BUCKET_SIZE: Directive = Directive::module_integer("cf-bucket-size", 2, 1, 255)
    .help("The default `BUCKETSIZE` of a Cuckoo filter: its slots per bucket.");
pub(crate) const CF_EXPANSION_FACTOR: Directive = Directive::module_integer("cf-expansion-factor", 1, 0, 32768)
    .help("The default `EXPANSION` of a Cuckoo filter, rounded up to a power of two (0: it does not grow).");
pub(crate) const CF_INITIAL_SIZE: Directive =
    Directive::module_integer("cf-initial-size", 1024, 2, 1 << 30).help("The capacity of a new Cuckoo filter.");
pub(crate) const CF_MAX_EXPANSIONS: Directive = Directive::module_integer("cf-max-expansions", 32, 1, 65536)
    .help("A Cuckoo filter with this many sub-filters rejects further items.");
pub(crate) const CF_MAX_ITERATIONS: Directive = Directive::module_integer("cf-max-iterations", 20, 1, 65535)
    .help("The default `MAXITERATIONS`: how many entries an insertion may move before a Cuckoo filter grows.");
