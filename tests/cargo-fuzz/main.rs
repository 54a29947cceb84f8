//! Runs each fuzz target on its seed inputs, so that `cargo test` and clippy cover the targets.
//!
//! This crate stands in for both `libfuzzer_sys` and `redstart_fuzz`, which are only built by scripts/fuzz.

// Each included fuzz target has `#![no_main]` for cargo-fuzz. That attribute is unused when the file is a module here.
#![allow(unused_attributes)]

extern crate self as libfuzzer_sys;
extern crate self as redstart_fuzz;

#[macro_export]
macro_rules! seeded_test {
    (init: seeds::write($seeds:path), |$data:ident: &[u8]| $body:block) => {
        #[test]
        fn fuzz_target_accepts_its_seeds() {
            redstart_modules::register();
            let inputs = $seeds();
            assert!(!inputs.is_empty());
            inputs.iter().map(Vec::as_slice).for_each(|$data: &[u8]| $body);
        }
    };
}
pub use seeded_test as fuzz_target;

pub mod seeds;
pub use seeds::*;

mod targets {
    mod aof;
    mod bus;
    mod config;
    mod expression;
    mod json_load;
    mod json_path;
    mod loadchunk;
    mod nodes_conf;
    mod probabilistic;
    mod rdb;
    mod resp;
    mod search_load;
    mod search_query;
    mod vector_set;
}
