//! Fuzzes the loaders of the five probabilistic types: an accepted value must accept commands, and must behave like a
//! copy that was saved and loaded again.
//!
//! Input: a DUMP payload without its footer. The type id in the payload selects the loader and the encoding version.

#![no_main]

use redstart_fuzz as seeds;
use seeds::sketches::Database;

/// The RDB type of module values, and the first byte of their 64-bit type id.
const MODULE_PREFIX: [u8; 2] = [7, 0x81];

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::sketches::payloads), |data: &[u8]| {
    let mut database = Database::default();
    if data.starts_with(&MODULE_PREFIX) && database.restore(data) {
        database.check();
    }
});
