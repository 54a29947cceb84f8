//! Fuzzes the loader of search index definitions: a loaded definition must be usable, and must load again after it is
//! saved. The first byte of the input is the encoding version.

#![no_main]

use redstart_fuzz as seeds;

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::search_load), |data: &[u8]| {
    let Some((version, input)) = data.split_first() else { return };
    redstart_modules::search_fuzzing::check_definitions(&mut seeds::Items(input), (version % 32).into());
});
