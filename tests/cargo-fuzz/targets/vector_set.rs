//! Fuzzes the loader of vector sets, the parser of FILTER expressions and the reader of attributes.
//!
//! Input: an even byte and a DUMP payload without its footer; or an odd byte, an expression, 0xff and the attributes.

#![no_main]

use redstart_fuzz as seeds;
use redstart_modules::vectorset::Filter;

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::vector_sets::inputs), |data: &[u8]| {
    let [kind, rest @ ..] = data else { return };
    if kind & 1 == 0 {
        return seeds::vector_sets::check_payload(rest);
    }
    let mut parts = rest.splitn(2, |byte| *byte == seeds::vector_sets::SEPARATOR);
    if let Ok(filter) = Filter::parse(parts.next().unwrap()) {
        filter.matches(parts.next().unwrap_or_default());
    }
});
