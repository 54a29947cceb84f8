//! Fuzz tests of the RDB reader with corrupted DUMP payloads and snapshots.
//!
//! Valid inputs are mutated at random and then read. No input may cause a panic, a stall, or memory use out of
//! proportion to its size. An accepted value must be valid: it can be iterated, modified, serialized and read back. The
//! fuzzer is not coverage-guided; its mutations target lengths, types, counts and terminators.
//!
//! Invariants: a given seed produces the same inputs in the same order until the time limit. A failure prints the seed,
//! the iteration number and the input.
//!
//! `FUZZ_SECONDS` (default 2) sets the time per target, `REDSTART_SEED` (default 1) the seed, and `FUZZ_FROM`
//! (default 0) the first iteration.
//! `cargo test --release --test fuzz -- --nocapture` shows how many inputs were tried.

#[path = "../common/seeds.rs"]
mod seeds;

mod corpus;
mod invariants;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use crate::seeds::{env_number, first_seed};
use nix::time::{ClockId, clock_gettime};
use redstart_base::rng::Rng;
use redstart_os::sys::alloc::{control_action, control_number};
use redstart_store::rdb::{Item, ReadOptions, Reader, Trailing, Unsupported, parse_payload};

/// Memory allowed per input byte. One byte of LZF can expand to 88, and two bytes of a listpack can become a sorted set
/// member or a hash field TTL.
const MEMORY_PER_INPUT_BYTE: usize = 4096;
const BASE_MEMORY_LIMIT: usize = 1 << 20;
/// CPU time limit per input. It is generous because the stalls of interest take seconds.
const TIME_LIMIT: Duration = Duration::from_millis(500);
/// Each target gets at least this many inputs, even if its time is up.
const MIN_INPUTS: u64 = 100;

/// Returns the CPU time of the calling thread, which does not grow while other programs use the CPU.
fn cpu_time() -> Duration {
    Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux has a CPU clock for each thread"))
}

/// Feeds mutated copies of `seeds` to `target` until the time is up. `target` returns true if it accepted the input.
fn fuzz(name: &str, seeds: &[Vec<u8>], mut target: impl FnMut(&[u8], &mut Rng) -> bool) {
    redstart_modules::register();
    let (seed, first) = (first_seed(1), env_number("FUZZ_FROM", 0));
    let end = Instant::now() + Duration::from_secs(env_number("FUZZ_SECONDS", 2));
    let (mut number, mut accepted, mut max_peak) = (first, 0, (0, 0));
    while Instant::now() < end || number - first < MIN_INPUTS {
        let mut rng = Rng::new(seed ^ number << 20);
        let mut input = seeds[rng.index(seeds.len())].clone();
        for _ in 0..1 + rng.below(3) {
            mutate(&mut input, seeds, &mut rng);
        }
        control_action(c"thread.peak.reset").expect("jemalloc tracks per-thread peak memory");
        let began = cpu_time();
        let result = catch_unwind(AssertUnwindSafe(|| target(&input, &mut rng)));
        let (took, peak) = (
            cpu_time() - began,
            control_number(c"thread.peak.read", None).expect("jemalloc tracks per-thread peak memory") as usize,
        );
        let shown = || format!("{name}: REDSTART_SEED={seed} FUZZ_FROM={number}: \"{}\"", input.escape_ascii());
        match result {
            Ok(taken) => accepted += u64::from(taken),
            Err(panic) => {
                eprintln!("{}", shown());
                resume_unwind(panic);
            }
        }
        let allowed = BASE_MEMORY_LIMIT + input.len() * MEMORY_PER_INPUT_BYTE;
        assert!(peak <= allowed, "{peak} bytes of memory for {} of input: {}", input.len(), shown());
        assert!(took < TIME_LIMIT + Duration::from_micros(input.len() as u64), "reading took {took:?}: {}", shown());
        max_peak = max_peak.max((peak, input.len()));
        number += 1;
    }
    let tried = number - first;
    let (peak, len) = (max_peak.0 >> 10, max_peak.1);
    eprintln!("{name}: {tried} inputs tried, {accepted} accepted, at most {peak} KiB of memory (for {len} bytes)");
    assert!(
        accepted > 0 && accepted < tried,
        "{accepted} of {tried} inputs were accepted, but the mutations should produce both valid and invalid \
         inputs"
    );
}

/// Applies one random mutation to `input`.
fn mutate(input: &mut Vec<u8>, seeds: &[Vec<u8>], rng: &mut Rng) {
    const INTERESTING_BYTES: [u8; 17] =
        [0, 1, 2, 0x3f, 0x40, 0x7f, 0x80, 0x81, 0xbf, 0xc0, 0xc3, 0xdf, 0xe0, 0xf0, 0xf4, 0xfe, 0xff];
    let len = input.len();
    let at = rng.index(len + 1);
    // Favor the start of the input, where most type and length fields are.
    let at = if rng.below(2) == 0 { at.min(rng.index(24)) } else { at };
    let upto = (at + 1 + rng.index(20)).min(len);
    match rng.below(12) {
        0..=2 if at < len => input[at] ^= 1 << rng.below(8),
        3..=4 if at < len => input[at] = INTERESTING_BYTES[rng.index(INTERESTING_BYTES.len())],
        5 if at < len => input[at] = input[at].wrapping_add([1, 2, 255, 254][rng.index(4)]),
        6 => input.truncate(at),
        7 if at < upto => drop(input.drain(at..upto)),
        8 => input.splice(at..at, INTERESTING_BYTES[..rng.index(4)].to_vec()).for_each(drop),
        9 if at < upto => {
            let again = input[at..upto].to_vec();
            input.splice(at..at, again).for_each(drop);
        }
        10 => {
            let other = &seeds[rng.index(seeds.len())];
            let from = rng.index(other.len() + 1);
            input.splice(at.., other[from..].iter().copied()).for_each(drop);
        }
        _ => {
            // Insert an oversized 64-bit length.
            let huge = [1 << 31, 1 << 40, u64::MAX, len as u64 + 1, 1 << 20][rng.index(5)];
            let encoded = [&[0x81], &huge.to_be_bytes()[..]].concat();
            input.splice(at..(at + 1).min(len), encoded).for_each(drop);
        }
    }
}

/// Turns `body` into a DUMP payload by appending an RDB version that is high enough for every seed input, and a zero
/// checksum.
fn payload(body: &[u8]) -> Vec<u8> {
    [body, &[11, 0], &[0; 8]].concat()
}

#[test]
fn corrupted_dump_payload_is_parsed_or_rejected() {
    redstart_modules::register();
    let bodies = corpus::bodies();
    let limits = corpus::limits();
    for body in &bodies {
        let read = parse_payload(&payload(body), &limits[0], false);
        let value = read.unwrap_or_else(|error| panic!("{error}: \"{}\"", body.escape_ascii()));
        invariants::check(value, &limits[0], &mut Rng::new(1));
    }
    fuzz("payloads", &bodies, |body, rng| {
        let limits = &limits[rng.index(2)];
        parse_payload(&payload(body), limits, false).map(|value| invariants::check(value, limits, rng)).is_ok()
    });
}

#[test]
fn corrupted_rdb_file_is_parsed_or_rejected() {
    let files = corpus::files(&corpus::bodies());
    let read = |file: &[u8], rng: &mut Rng| {
        let limits = corpus::limits()[rng.index(2)];
        let options = ReadOptions {
            checksum: false,
            limit: (rng.below(8) > 0).then_some(file.len() as u64),
            trailing: Trailing::Allow,
            unsupported: if rng.below(2) == 0 { Unsupported::Skip } else { Unsupported::Refuse },
            limits,
        };
        let mut reader = Reader::new(file, options);
        let mut entries = 0;
        loop {
            match reader.next_item() {
                Ok(Item::Entry(entry)) => {
                    let value = entry.value.into_owned();
                    // Check only a sample of the values, because the fuzz test of DUMP payloads already covers them.
                    if rng.below(16) == 0 {
                        invariants::check(value, &limits, rng);
                    }
                    entries += 1;
                }
                Ok(Item::Eof(_)) => return entries > 0,
                Ok(_) => {}
                Err(error) => {
                    assert!(error.offset <= file.len() as u64 && !error.to_string().is_empty());
                    return false;
                }
            }
        }
    };
    for file in &files {
        assert!(read(file, &mut Rng::new(2)), "a valid file was rejected: \"{}\"", file[..50].escape_ascii());
    }
    fuzz("snapshots", &files, read);
}

/// Payloads of at most 21 bytes that declare lengths in the billions would stall or bloat a reader that trusts them.
#[test]
fn small_payloads_with_huge_lengths_are_rejected_quickly() {
    redstart_modules::register();
    let limits = &corpus::limits()[0];
    let huge: [&[u8]; 6] = [
        b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff",
        b"\x81\x00\x00\x00\x0f\xff\xff\xff\xff",
        b"\x80\xff\xff\xff\xff",
        b"\x80\x7f\xff\xff\xff",
        b"\xc3\x05\x81\x00\x00\x00\x0f\xff\xff\xff\xff",
        b"\xc3\x80\xff\xff\xff\xff\x80\xff\xff\xff\xff",
    ];
    for code in 0..=30u8 {
        for length in huge {
            let body = [&[code], length].concat();
            control_action(c"thread.peak.reset").expect("jemalloc tracks per-thread peak memory");
            // Use the best of five runs, because page faults and interrupts also count as CPU time.
            let times = (0..5).map(|_| {
                let began = cpu_time();
                assert!(parse_payload(&payload(&body), limits, false).is_err(), "type {code}");
                cpu_time() - began
            });
            let took = times.min().expect("there is at least one run");
            let peak = control_number(c"thread.peak.read", None).expect("jemalloc tracks per-thread peak memory");
            assert!(took < Duration::from_millis(10), "type {code} took {took:?}");
            assert!(peak < 1 << 20, "type {code} took {peak} bytes");
        }
    }
}
