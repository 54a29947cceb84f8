//! Helpers for the unit tests of the probabilistic types.

use redstart_base::rng::Rng;
use redstart_store::keyspace::{Keyspace, MemoryBudget};
use redstart_store::value::module::{Item, ItemBuffer, ModuleValue};

use super::chunks::{Chunked, HEADER_CURSOR};

pub(super) fn unlimited() -> MemoryBudget {
    MemoryBudget::UNLIMITED
}

/// Returns the budget of a client on a server with 1 MiB of free memory.
pub(super) fn small_budget() -> MemoryBudget {
    use redstart_base::resp::{Argv, Proto, ReplyBuf};
    use redstart_store::call::{Args, Call, Caller, Effects};
    let mut ks = Keyspace::new(1, 1);
    ks.settings.memory_limit.bytes = 1 << 20;
    let (argv, caller) = (Argv::from_args(&[b"x".as_slice()]), Caller::default());
    let (reply, fx) = (&mut ReplyBuf::new(Proto::Resp2), &mut Effects::default());
    let now = redstart_base::millis::Millis(0);
    ks.memory_budget(&Call { args: Args::of(&argv), caller: &caller, now, woken_by: None, reply, fx })
}

pub(super) fn item(number: u64) -> Vec<u8> {
    format!("element {number}").into_bytes()
}

pub(super) fn saved(value: &impl ModuleValue) -> ItemBuffer {
    let mut items = ItemBuffer::default();
    value.save(&mut items);
    items
}

/// Saves and loads `value`, and checks that the copy is saved as the same items.
pub(super) fn reloaded<T: ModuleValue>(value: &T) -> T {
    let mut items = saved(value);
    let copy = T::load(&mut items, T::VERSION).expect("a saved value can be loaded");
    assert!(items.0.is_empty(), "the loader left items unread");
    assert_eq!(saved(&copy), saved(value));
    copy
}

/// Copies the arrays of `source` to `target` chunk by chunk.
pub(super) fn copy_chunks<T: Chunked>(source: &T, target: &mut T) {
    let mut cursor = HEADER_CURSOR;
    while let Some((next, chunk)) = source.chunk_after(cursor) {
        target.load_chunk(next, chunk).expect("a chunk fits into a filter with the same header");
        cursor = next;
    }
}

/// Loads many corrupted copies of `value`. Calls `exercise` on each that is accepted, and checks that the result can be
/// saved and loaded.
pub(super) fn load_corrupted<T: ModuleValue>(value: &T, exercise: impl Fn(&mut T)) {
    const INTEGERS: [u64; 11] = [0, 1, 2, 3, 63, 64, 255, 65_536, 1 << 32, 1 << 63, u64::MAX];
    const DOUBLES: [f64; 11] = [0.0, -1.0, 0.5, 1.0, 5e-324, 1e9, 9e15, f64::MAX, f64::MIN, f64::INFINITY, f64::NAN];
    let (original, mut rng, mut accepted) = (saved(value), Rng::new(1), 0);
    for _ in 0..1500 {
        let mut items = original.clone();
        for _ in 0..=rng.below(3) {
            match &mut items.0[rng.index(original.0.len())] {
                Item::Unsigned(number) => *number = INTEGERS[rng.index(INTEGERS.len())],
                Item::Double(number) => *number = DOUBLES[rng.index(DOUBLES.len())],
                Item::String(bytes) if rng.below(2) == 0 => bytes.resize(rng.index(2 * bytes.len() + 1), 0xff),
                Item::String(bytes) => rng.fill(bytes),
                Item::Float(_) => {}
            }
        }
        if let Ok(mut value) = T::load(&mut items, T::VERSION) {
            exercise(&mut value);
            reloaded(&value);
            accepted += 1;
        }
    }
    assert!((1..1500).contains(&accepted), "{accepted} corrupted values were accepted");
    assert!(T::load(&mut original.clone(), T::VERSION + 1).is_err());
}
