//! The seeds of random tests, and other numbers that a longer run sets in the environment.
//!
//! `REDSTART_SEED` replaces a test's first seed. `REDSTART_SEEDS` replaces the number of seeds in a test that runs
//! several.

#![allow(dead_code, reason = "each test binary uses only some of the functions")]

use std::ops::Range;

/// Returns the number in the environment variable `name`, or `default` if the variable is not set.
pub fn env_number(name: &str, default: u64) -> u64 {
    let Ok(text) = std::env::var(name) else { return default };
    text.parse().unwrap_or_else(|_| panic!("{name} is not a number: {text}"))
}

pub fn is_seed_chosen() -> bool {
    std::env::var_os("REDSTART_SEED").is_some()
}

pub fn first_seed(default: u64) -> u64 {
    env_number("REDSTART_SEED", default)
}

pub fn seed_range(default_first: u64, default_count: u64) -> Range<u64> {
    let first = first_seed(default_first);
    first..first + env_number("REDSTART_SEEDS", default_count)
}
