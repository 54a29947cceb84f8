//! Tests the arena against a list of live blocks. Each block has its own fill pattern, which detects overlaps and
//! corruption.

use super::*;
use redstart_base::rng::Rng;
use std::collections::HashMap;

#[derive(Clone, Copy)]
struct LiveBlock {
    block: NonNull<u8>,
    size: usize,
    pattern: u8,
}

/// An arena and its live blocks.
#[derive(Default)]
struct Fixture {
    blocks: Blocks,
    live: Vec<LiveBlock>,
    made: usize,
}

impl Fixture {
    fn alloc(&mut self, size: usize) {
        self.made += 1;
        let (block, pattern) = (self.blocks.alloc(size), (self.made * 37) as u8);
        assert_eq!(block.as_ptr().addr() % ALIGN, 0);
        // SAFETY: the block is as large as its size class.
        unsafe { block.write_bytes(pattern, Blocks::class_size(size)) }
        self.live.push(LiveBlock { block, size, pattern });
    }

    /// Checks the fill pattern of the n-th live block and frees it.
    fn free(&mut self, n: usize) {
        let LiveBlock { block, size, pattern } = self.live.swap_remove(n);
        // SAFETY: the block is live and initialised.
        let bytes = unsafe { std::slice::from_raw_parts(block.as_ptr(), Blocks::class_size(size)) };
        assert!(bytes.iter().all(|&byte| byte == pattern), "block of {size} bytes was overwritten");
        // SAFETY: the block is live, has this size and was just removed from the list.
        unsafe { self.blocks.free(block, size) }
    }

    fn free_all(&mut self) {
        while !self.live.is_empty() {
            self.free(self.live.len() - 1);
        }
    }

    /// Asserts the arena's invariants.
    fn check(&self) {
        let used: usize = self.live.iter().map(|live| Blocks::class_size(live.size)).sum();
        assert_eq!(self.blocks.used_bytes(), used);
        assert_eq!(self.blocks.large_blocks(), self.live.iter().filter(|live| live.size > SMALL_MAX).count());
        let is_large = self.blocks.large_block_test();
        assert!(self.live.iter().all(|live| is_large(live.block) == (live.size > SMALL_MAX)));
        let mut small: Vec<_> = self.live.iter().map(|live| live.block).filter(|block| !is_large(*block)).collect();
        let mut walked: Vec<_> = self.blocks.small_blocks().collect();
        small.sort_unstable();
        walked.sort_unstable();
        assert_eq!(walked, small);
        let mut live_per_page: HashMap<usize, u16> = HashMap::new();
        for live in self.live.iter().filter(|live| live.size <= SMALL_MAX) {
            *live_per_page.entry(live.block.as_ptr().addr() / PAGE).or_default() += 1;
        }
        let pages_in_use = self.blocks.all_pages - self.blocks.free_pages;
        assert_eq!(live_per_page.len(), pages_in_use, "pages in use are those with blocks");
        let mut with_room = 0;
        for (class, first) in self.blocks.pages.iter().enumerate().skip(SMALLEST_CLASS) {
            let Some(first) = *first else {
                continue;
            };
            let mut page = first;
            loop {
                let head = page.head();
                assert!(head.class as usize == class && head.live > 0 && head.live < head.capacity);
                assert_eq!(live_per_page[&(page.0.as_ptr().addr() / PAGE)], head.live);
                assert!(head.next.head().prev == page);
                with_room += 1;
                page = head.next;
                if page == first {
                    break;
                }
            }
        }
        assert!(with_room <= pages_in_use);
        for (number, chunk) in self.blocks.chunks.iter().enumerate() {
            let has_room = self.blocks.chunks_with_room[number / 64] >> (number % 64) & 1 == 1;
            assert_eq!(has_room, chunk.as_ref().is_some_and(|chunk| chunk.free != 0));
        }
    }
}

#[test]
fn class_sizes_are_eight_apart() {
    let sizes: Vec<usize> = [0, 1, 16, 17, 24, 33, 511, 512, 513].map(Blocks::class_size).to_vec();
    assert_eq!(sizes, [16, 16, 16, 24, 24, 40, 512, 512, 513]);
}

#[test]
fn empty_arena_allocates_nothing_and_small_arena_one_page() {
    let mut fixture = Fixture::default();
    assert_eq!((fixture.blocks.held_bytes(), fixture.blocks.used_bytes()), (0, 0));
    fixture.alloc(20);
    assert_eq!((fixture.blocks.held_bytes(), fixture.blocks.used_bytes()), (PAGE, 24));
    fixture.free_all();
    assert!(fixture.blocks.held_bytes() <= PAGE);
}

#[test]
fn random_allocs_and_frees_preserve_block_contents() {
    for seed in 1..=12 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::default();
        let largest = [64, 520, 700, 200][seed as usize % 4];
        for step in 0..12_000 {
            let growing = step / 2_000 % 2 == 0;
            if rng.index(100) < if growing { 70 } else { 25 } || fixture.live.is_empty() {
                fixture.alloc(1 + rng.index(largest));
            } else {
                fixture.free(rng.index(fixture.live.len()));
            }
            if step % 500 == 0 {
                fixture.check();
            }
        }
        fixture.check();
        fixture.free_all();
        fixture.check();
        assert!(fixture.blocks.held_bytes() <= SPARE_PAGES * PAGE);
    }
}

#[test]
fn overhead_is_small_when_many_blocks_are_alive() {
    let mut fixture = Fixture::default();
    for n in 0..60_000 {
        fixture.alloc(40 + n % 32);
    }
    let (used, held) = (fixture.blocks.used_bytes(), fixture.blocks.held_bytes());
    assert!(held - used < used / 4, "{held} held for {used}");
    fixture.check();
    fixture.free_all();
}

/// Frees seven of every eight blocks and then allocates as many again. The gaps must be reused before the arena grows.
#[test]
fn holes_are_filled_and_emptied_chunks_returned() {
    let mut fixture = Fixture::default();
    (0..80_000).for_each(|_| fixture.alloc(64));
    let full = fixture.blocks.held_bytes();
    for n in (0..fixture.live.len()).rev() {
        if n % 8 != 0 {
            fixture.free(n);
        }
    }
    fixture.check();
    (0..70_000).for_each(|_| fixture.alloc(64));
    assert_eq!(fixture.blocks.held_bytes(), full);
    let keep = 500;
    fixture.live.sort_by_key(|live| live.block);
    while fixture.live.len() > keep {
        fixture.free(fixture.live.len() - 1);
    }
    fixture.check();
    assert!(fixture.blocks.held_bytes() < full / 4, "{} of {full} held", fixture.blocks.held_bytes());
    fixture.free_all();
}

/// Relocates the blocks in random order, as a scan of the owner's hash table would.
#[test]
fn relocation_consolidates_pages_and_preserves_contents() {
    let mut rng = Rng::new(11);
    for largest in [64, SMALL_MAX + 100] {
        let mut fixture = Fixture::default();
        (0..40_000).for_each(|_| fixture.alloc(1 + rng.index(largest)));
        (0..36_000).for_each(|_| fixture.free(rng.index(fixture.live.len())));
        let sparse = fixture.blocks.held_bytes();
        for boundary in [Some(EvacuationBoundary::NONE), None] {
            let mut boundary = boundary.unwrap_or_else(|| fixture.blocks.evacuation_boundary());
            for n in 0..fixture.live.len() {
                let LiveBlock { block, size, pattern } = fixture.live[n];
                // SAFETY: the block is alive and has this size.
                let Some(better) = (unsafe { fixture.blocks.alloc_for_relocation(block, size, &mut boundary) }) else {
                    continue;
                };
                // SAFETY: both blocks have the same size, and the old one is not used again.
                unsafe {
                    better.copy_from_nonoverlapping(block, Blocks::class_size(size));
                    fixture.blocks.free(block, size);
                }
                fixture.live[n] = LiveBlock { block: better, size, pattern };
            }
            fixture.check();
        }
        let (held, used) = (fixture.blocks.held_bytes(), fixture.blocks.used_bytes());
        assert!(held < sparse / 2 && held < 3 * used, "{held} of {sparse} held for {used}");
        fixture.free_all();
        fixture.check();
    }
}

#[test]
fn arena_can_be_dropped_on_another_thread_with_live_blocks() {
    let mut fixture = Fixture::default();
    (0..10_000).for_each(|n| fixture.alloc(16 + n % 400));
    let blocks = std::mem::take(&mut fixture.blocks);
    fixture.live.clear();
    std::thread::spawn(move || drop(blocks)).join().unwrap();
    assert_eq!(fixture.blocks.held_bytes(), 0);
}

#[test]
fn large_blocks_are_freed_in_any_order_or_on_drop() {
    let mut rng = Rng::new(5);
    let (mut large, mut live) = (LargeBlocks::default(), Vec::new());
    for round in 0..4000u32 {
        if live.is_empty() || rng.index(5) < 3 {
            let size = 8 + rng.index(2000);
            let block = large.alloc(size);
            assert_eq!(block.as_ptr().addr() % 8, 0);
            // SAFETY: the block has `size` bytes.
            unsafe { block.write_bytes(round as u8, size) };
            live.push((block, size, round as u8));
        } else {
            let (block, size, mark) = live.swap_remove(rng.index(live.len()));
            // SAFETY: the block was fully initialised above and is freed only once.
            unsafe {
                assert!(std::slice::from_raw_parts(block.as_ptr(), size).iter().all(|&byte| byte == mark));
                large.free(block);
            }
        }
        assert_eq!(large.count(), live.len());
    }
    assert_eq!(large.bytes(), live.iter().map(|(_, size, _)| size + size_of::<Link>()).sum::<usize>());
    for (block, ..) in live.drain(..live.len() / 2) {
        // SAFETY: each block is freed only once.
        unsafe { large.free(block) };
    }
}

#[test]
#[ignore = "a deliberate fault that scripts/memcheck must find"]
fn memcheck_control_reads_a_freed_block() {
    assert!(valgrind::is_running());
    let mut blocks = Blocks::new();
    let block = blocks.alloc(24);
    // SAFETY: deliberately violated by the read. Valgrind reports it, and the page is still mapped.
    unsafe {
        blocks.free(block, 24);
        std::hint::black_box(block.add(8).read_volatile());
    }
}

#[test]
#[ignore = "a deliberate fault that scripts/memcheck must find"]
fn memcheck_control_reads_past_a_large_block() {
    assert!(valgrind::is_running());
    let (mut blocks, size) = (Blocks::new(), SMALL_MAX + 8);
    let block = blocks.alloc(size);
    // SAFETY: deliberately violated by the read. Valgrind reports it, and pads every block.
    unsafe {
        std::hint::black_box(block.add(size).read_volatile());
        blocks.free(block, size);
    }
}
