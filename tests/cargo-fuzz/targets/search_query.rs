//! Fuzzes the query parser and the evaluation of what it accepts: a query and its negation must divide the documents
//! between them.

#![no_main]

use redstart_fuzz as seeds;

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::search_query), |data: &[u8]| {
    redstart_modules::search_fuzzing::check_query(data);
});
