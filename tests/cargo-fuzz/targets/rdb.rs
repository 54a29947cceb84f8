//! Fuzzes the RDB reader with DUMP payloads and files: an accepted value must be consistent, survive DUMP and RESTORE,
//! and accept modifications.
//!
//! Input: one byte of flags, then a file or a payload without its footer. Checksums are not verified.

#![no_main]

#[path = "../../fuzz/invariants.rs"]
mod value_checks;

use redstart_base::rng::Rng;
use redstart_fuzz as seeds;
use redstart_store::rdb::{Item, ReadOptions, Reader, Unsupported, parse_functions, parse_payload};

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::rdb), |data: &[u8]| {
    let [flags, bytes @ ..] = data else { return };
    let limits = seeds::rdb_corpus::limits()[usize::from(flags & 2 != 0)];
    let mut rng = Rng::new(u64::from(*flags));
    if flags & 1 == 0 {
        let payload = [bytes, &[11, 0], &[0; 8]].concat();
        let _ = parse_functions(&payload);
        if let Ok(value) = parse_payload(&payload, &limits, false) {
            value_checks::check(value, &limits, &mut rng);
        }
        return;
    }
    let limit = (flags & 4 == 0).then_some(bytes.len() as u64);
    let unsupported = if flags & 8 == 0 { Unsupported::Refuse } else { Unsupported::Skip };
    let options = ReadOptions { checksum: false, limit, unsupported, limits, ..Default::default() };
    let mut reader = Reader::new(bytes, options);
    loop {
        match reader.next_item() {
            Ok(Item::Entry(entry)) => value_checks::check(entry.value.into_owned(), &limits, &mut rng),
            Ok(Item::Eof(_)) => return,
            Ok(_) => {}
            Err(error) => return assert!(error.offset <= bytes.len() as u64 && !error.to_string().is_empty()),
        }
    }
});
