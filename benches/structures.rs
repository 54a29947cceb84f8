//! Microbenchmarks of the data structures in `ds`: mean and worst-case time per operation.
//!
//! The output has one line per operation. docs/benchmarks.md has the measured results. Each operation is timed
//! individually with the monotonic clock, and the cost of reading that clock (about 20 ns) is subtracted. The worst
//! case uses the thread's CPU time instead, because other load on the machine adds milliseconds to elapsed time.
//!
//! Run `cargo bench --bench structures [-- NAME]`, where `NAME` selects structures by prefix. Without `--bench` (as
//! under `cargo test --benches`), each benchmark runs with few elements as a smoke test.

use std::hint::black_box;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use nix::time::{ClockId, clock_gettime};
use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
// Linking this crate selects the allocator of the server.
use redstart_os as _;
use redstart_store::ds::dict::Dict;
use redstart_store::ds::element::Elem;
use redstart_store::ds::intset::Intset;
use redstart_store::ds::listpack::Listpack;
use redstart_store::ds::pack::ForwardListpack;
use redstart_store::ds::quicklist::{End, NodeLimits, Quicklist};
use redstart_store::ds::wheel::Wheel;
use redstart_store::ds::zset_tree::ZsetTree;

/// Returns the CPU time of the current thread.
fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("Linux always supports CLOCK_THREAD_CPUTIME_ID").into()
}

/// Runs `step` `count` times and prints the mean and maximum time per call.
fn measure<R>(name: &str, count: usize, mut step: impl FnMut(usize) -> R) {
    let clock = Instant::now();
    (0..1000).for_each(|_| _ = black_box(Instant::now()));
    let clock_overhead = clock.elapsed() / 1000;
    let (mut total, mut longest) = (Duration::ZERO, Duration::ZERO);
    for i in 0..count {
        let before = thread_cpu_time();
        let began = Instant::now();
        black_box(step(i));
        total += began.elapsed().saturating_sub(clock_overhead);
        longest = longest.max(thread_cpu_time() - before);
    }
    let mean_ns = total.as_nanos() as f64 / count.max(1) as f64;
    println!("{name:<36} {count:>9} times {mean_ns:>9.1} ns   longest {:>9.1} us", longest.as_nanos() as f64 / 1000.0);
}

fn key(i: usize) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    let mut rest = i;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

fn dict(large: usize) {
    let (mut dict, mut rng) = (Dict::new(HashSeed::new(1)), Rng::new(1));
    measure("dict insert", large, |i| dict.insert(&key(i), b"value"));
    measure("dict get", large, |_| dict.get(&key(rng.index(large))).is_some());
    let mut cursor = 0;
    measure("dict scan of a bucket", large / 8, |_| cursor = dict.scan(cursor, |key, _| _ = black_box(key)));
    measure("dict remove", large, |i| dict.remove(&key(i)));
}

fn intset(_: usize) {
    let (mut set, mut rng) = (Intset::new(), Rng::new(1));
    measure("intset insert, up to 512", 512, |i| set.insert(i as i64 * 7919 % 512));
    measure("intset contains", 100_000, |_| set.as_ref().contains(rng.below(600) as i64));
}

fn packs(_: usize) {
    let (mut pack, mut list, mut rng) = (ForwardListpack::new(), Listpack::new(), Rng::new(1));
    measure("pack push, up to 128", 128, |i| pack.push(&key(i)));
    measure("pack find", 100_000, |_| pack.as_ref().find(&key(rng.index(128)), 1));
    measure("listpack push, up to 128", 128, |i| list.push(&key(i)));
    measure("listpack find", 100_000, |_| list.as_ref().find(&key(rng.index(128)), 1));
}

/// Benchmarks the quicklist with long elements, so that it has many nodes.
fn quicklist(large: usize) {
    let (mut list, mut rng) = (Quicklist::new(NodeLimits::default()), Rng::new(1));
    let long = [b'x'; 200];
    measure("quicklist push right, 200 bytes", large, |_| list.push(End::Right, Elem::parse(&long)));
    measure("quicklist element in the middle", 1000, |_| {
        let at = list.len() / 2 + rng.index(1 + large / 100);
        list.walk(at, End::Right, |elem| {
            black_box(elem);
            ControlFlow::Break(())
        });
    });
    measure("quicklist insert in the middle", 1000, |_| list.insert(list.len() / 2, Elem::Int(7)));
    measure("quicklist remove one in the middle", 1000, |_| list.remove(list.len() / 2, 1).free_effort());
    let mut garbage = Vec::new();
    measure("quicklist cut to its middle tenth", 1, |_| {
        let len = list.len();
        garbage.push(list.remove(len * 55 / 100, len));
        garbage.push(list.remove(0, len * 45 / 100));
    });
    measure("quicklist memory", 1000, |_| list.memory());
    let left = list.len();
    measure("quicklist pop left", left, |_| list.pop(End::Left, |elem| elem.str_len()));
}

fn ranked(large: usize) {
    let (mut tree, mut rng) = (ZsetTree::new(HashSeed::new(1)), Rng::new(1));
    measure("ranked insert", large, |i| tree.insert(&key(i), (i * 7919 % large) as f64));
    measure("ranked rank", large, |_| tree.rank(&key(rng.index(large))));
    measure("ranked new score", large, |i| tree.insert(&key(i), (i * 104_729 % large) as f64));
    measure("ranked range of 100", 10_000, |_| {
        let from = rng.index(large);
        tree.range(from..(from + 100).min(large)).map(|(_, score)| score).sum::<f64>()
    });
    measure("ranked remove", large, |i| tree.remove(&key(i)));
}

fn wheel(large: usize) {
    let (mut wheel, mut rng, mut fired) = (Wheel::new(), Rng::new(1), Vec::new());
    let start = 1_700_000_000_000;
    measure("wheel file, within a day", large, |i| {
        wheel.schedule(Millis(start), i as u64, Millis(start + rng.below(86_400_000) as i64))
    });
    let mut now = start;
    measure("wheel advance by 100 ms, budget 200", 10_000, |_| {
        now += 100;
        fired.clear();
        wheel.advance(Millis(now), 200, &mut fired)
    });
}

/// A benchmark function. Its argument is the number of elements.
type Bench = fn(usize);

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let is_full_run = args.iter().any(|arg| arg == "--bench");
    let wanted = args.iter().find(|arg| !arg.starts_with("--")).map_or("", String::as_str);
    let large = if is_full_run { 2_000_000 } else { 2_000 };
    let all: [(&str, Bench); 6] = [
        ("dict", dict),
        ("intset", intset),
        ("packs", packs),
        ("quicklist", quicklist),
        ("ranked", ranked),
        ("wheel", wheel),
    ];
    all.iter().filter(|(name, _)| name.starts_with(wanted)).for_each(|(_, run)| run(large));
}
