//! Fuzzes BF.LOADCHUNK and CF.LOADCHUNK: an accepted filter must accept commands, and must behave like a copy that was
//! saved and loaded again.
//!
//! Input: one byte that selects the command, one byte with the length of the header, the header, a 64-bit cursor, and
//! one chunk.

#![no_main]

use redstart_fuzz as seeds;
use seeds::sketches::Database;

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::sketches::chunks), |data: &[u8]| {
    let [kind, header_len, rest @ ..] = data else { return };
    let Some((header, rest)) = rest.split_at_checked(usize::from(*header_len)) else { return };
    let Some((cursor, chunk)) = rest.split_first_chunk() else { return };
    let command = if kind & 1 == 0 { b"bf.loadchunk" } else { b"cf.loadchunk" };
    let mut database = Database::default();
    if database.run(&[command, b"k", b"1", header]).is_some() {
        database.run(&[command, b"k", i64::from_le_bytes(*cursor).to_string().as_bytes(), chunk]);
        database.check();
    }
});
