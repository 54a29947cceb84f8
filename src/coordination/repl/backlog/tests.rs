//! Tests of the backlog, including a comparison with a plain `Vec` that keeps the whole stream.

use redstart_base::rng::Rng;

use super::*;

fn active(size: u64) -> Backlog {
    let mut backlog = Backlog::new(size, Vec::new());
    backlog.activate();
    backlog
}

fn bytes_from(backlog: &Backlog, offset: u64) -> Vec<u8> {
    backlog.slices_from(offset).unwrap().collect::<Vec<_>>().concat()
}

#[test]
fn backlog_stores_nothing_until_activated() {
    let mut backlog = Backlog::new(1 << 20, Vec::new());
    assert!(!backlog.append(b"SET a b"));
    assert_eq!((backlog.offset(), backlog.len(), backlog.can_continue_from(0)), (0, 0, false));
    backlog.activate();
    assert!(!backlog.append(b"0123456789"), "activation allocates the first block");
    assert!(!backlog.append(b"abc"));
    assert_eq!((backlog.first(), backlog.offset()), (0, 13));
    assert_eq!(bytes_from(&backlog, 8), b"89abc");
    assert_eq!(bytes_from(&backlog, 13), b"");
    assert!(backlog.slices_from(14).is_none());
    assert_eq!(backlog.tail(4), b"9abc");
    assert_eq!(backlog.tail(400), b"0123456789abc");
}

#[test]
fn backlog_without_cursors_stays_within_one_block_of_its_size() {
    let mut backlog = active(1 << 20);
    for _ in 0..10_000 {
        backlog.append(&[b'x'; 777]);
    }
    assert!((1 << 20..(1 << 20) + BLOCK).contains(&backlog.len()), "{}", backlog.len());
    assert_eq!(backlog.first() + backlog.len(), 7_770_000);
    let memory = backlog.memory();
    assert_eq!((memory.replicas, memory.backlog), (0, memory.total));
    assert!(memory.total <= (1 << 20) + BLOCK);
}

#[test]
fn backlog_keeps_only_the_tail_of_a_huge_append() {
    let mut backlog = active(1 << 20);
    let huge: Vec<u8> = (0..20_000_000u32).map(|i| (i % 251) as u8).collect();
    backlog.append(&huge);
    assert!(backlog.len() < (1 << 20) + BLOCK + 1);
    assert_eq!(bytes_from(&backlog, backlog.first()), huge[backlog.first() as usize..]);
}

#[test]
fn backlog_retains_data_for_a_slow_cursor_and_accounts_for_it() {
    let mut backlog = active(16 << 10);
    backlog.append(b"seen by all");
    let slow = backlog.attach(backlog.offset());
    let fast = backlog.attach(backlog.offset());
    for _ in 0..100 {
        backlog.append(&[b'y'; 10_000]);
        let rest = backlog.pending(fast);
        backlog.advance(fast, rest);
    }
    assert_eq!(backlog.pending(slow), 1_000_000);
    assert_eq!(bytes_from(&backlog, backlog.position(slow)).len(), 1_000_000);
    let memory = backlog.memory();
    assert_eq!(memory.replicas, memory.total - (16 << 10));
    assert!(backlog.output_memory(slow) >= 1_000_000 && backlog.output_memory(fast) <= BLOCK);
    assert!(memory.not_counted > 900_000);

    backlog.advance(slow, 900_000);
    assert!(backlog.len() < 100_000 + 2 * BLOCK, "what was sent is freed at once");
    backlog.detach(slow);
    assert!(backlog.len() < (16 << 10) + BLOCK);
    assert_eq!(backlog.memory().replicas, backlog.memory().total - (16 << 10));
    backlog.detach(fast);
    assert_eq!(backlog.memory().replicas, 0);
}

/// The Redis test suite kills a replica that lags by a megabyte and expects all that memory to be freed immediately.
#[test]
fn backlog_frees_a_megabyte_immediately_on_detach() {
    let mut backlog = active(16 << 10);
    let slow = backlog.attach(0);
    for _ in 0..1024 {
        backlog.append(&[b'v'; 1070]);
    }
    let before = backlog.memory().total;
    backlog.detach(slow);
    assert!(backlog.memory().total < before - (1 << 20), "{before} {:?}", backlog.memory());
}

#[test]
fn backlog_resize_shrinks_and_grows() {
    let mut backlog = active(1 << 20);
    for _ in 0..200 {
        backlog.append(&[b'k'; 10_000]);
    }
    backlog.resize(100_000);
    assert!((100_000..100_000 + BLOCK).contains(&backlog.len()));
    let before = backlog.len();
    backlog.resize(1 << 20);
    backlog.append(&[b'k'; 50_000]);
    assert_eq!(backlog.len(), before + 50_000);
    backlog.resize(1);
    assert_eq!(backlog.size(), SIZE_MIN);
    assert_eq!(
        (backlog.output_limit(0), backlog.output_limit(1), backlog.output_limit(1 << 30)),
        (0, SIZE_MIN, 1 << 30)
    );
}

#[test]
fn backlog_rebase_shifts_data_appended_during_load() {
    let mut backlog = active(1 << 20);
    backlog.append(b"DEL expired");
    backlog.rebase(5_000);
    assert_eq!((backlog.first(), backlog.offset()), (5_000, 5_011));
    assert_eq!(bytes_from(&backlog, 5_004), b"expired");
    backlog.restart_at(77);
    assert_eq!((backlog.first(), backlog.offset(), backlog.is_active()), (77, 77, true));
    assert!(backlog.can_continue_from(77) && !backlog.can_continue_from(76));
    backlog.deactivate();
    assert_eq!((backlog.offset(), backlog.can_continue_from(77)), (77, false));
}

#[test]
#[should_panic(expected = "still reads")]
fn backlog_restart_panics_with_an_attached_cursor() {
    let mut backlog = active(1 << 20);
    backlog.attach(0);
    backlog.restart_at(10);
}

/// Every cursor reads exactly the stream, for any sequence of appends, reads, detaches and resizes.
#[test]
fn backlog_matches_a_vec_model_under_random_operations() {
    for seed in 0..20 {
        let mut rng = Rng::new(seed);
        let mut backlog = active(SIZE_MIN << rng.below(4));
        let mut all: Vec<u8> = Vec::new();
        let mut readers: Vec<Cursor> = Vec::new();
        for step in 0..600 {
            match rng.below(10) {
                0..=4 => {
                    let len = if rng.below(30) == 0 { rng.below(300_000) } else { rng.below(9_000) };
                    let mut bytes = vec![0; len as usize];
                    rng.fill(&mut bytes);
                    backlog.append(&bytes);
                    all.extend_from_slice(&bytes);
                }
                5 | 6 if !readers.is_empty() => {
                    let reader = readers[rng.index(readers.len())];
                    let at = backlog.position(reader);
                    let piece = backlog.slices_from(at).unwrap().next().unwrap_or(b"").to_vec();
                    assert_eq!(piece, all[at as usize..at as usize + piece.len()], "seed {seed} step {step}");
                    let sent = rng.below(piece.len() as u64 + 1);
                    backlog.advance(reader, sent);
                }
                7 if readers.len() < 5 => {
                    let span = backlog.len() + 1;
                    readers.push(backlog.attach(backlog.first() + rng.below(span)));
                }
                8 if !readers.is_empty() => backlog.detach(readers.swap_remove(rng.index(readers.len()))),
                _ => backlog.resize(SIZE_MIN << rng.below(4)),
            }
            let first = backlog.first();
            assert_eq!(backlog.offset(), all.len() as u64);
            assert_eq!(first + backlog.len(), backlog.offset());
            assert!(readers.iter().all(|r| backlog.position(*r) >= first), "seed {seed} step {step}");
            if step % 20 == 0 {
                assert_eq!(bytes_from(&backlog, first), all[first as usize..], "seed {seed} step {step}");
                assert_eq!(backlog.memory().total, backlog.buffer.piece(0).len() as u64);
            }
        }
    }
}

#[test]
fn pings_from_before_a_restart_do_not_count_as_writes() {
    let mut backlog = Backlog::new(SIZE_MIN, Vec::new());
    backlog.restart_at(1_028);
    backlog.activate();
    backlog.set_lost_control_range(1_000..1_028);
    backlog.append(PING);
    assert_eq!(backlog.offset_before_messages(), 1_000);
    backlog.append(&command(&[b"DEL", b"key"]));
    assert_eq!(backlog.offset_before_messages(), backlog.offset());
}

#[test]
fn padding_fills_exactly_the_lost_control_range() {
    let mut backlog = Backlog::new(SIZE_MIN, Vec::new());
    backlog.restart_at(50_000);
    backlog.activate();
    backlog.set_lost_control_range(49_000..50_000);
    for length in (31..=1000).chain([14, 28]) {
        let padding = backlog.padding_from(50_000 - length).unwrap();
        assert_eq!(padding.len() as u64, length);
        let last = &padding[padding.chunks(PING.len()).take_while(|chunk| *chunk == PING).count() * PING.len()..];
        assert!(last.is_empty() || last == command(&[b"PING", &b"x".repeat(last.len() - 21)]));
    }
    assert_eq!([48_999, 49_999, 50_000].map(|offset| backlog.padding_from(offset)), [None, None, None]);

    backlog.set_lost_control_range(0..50_000);
    assert!(backlog.padding_from(50_000 - SIZE_MIN).is_some() && backlog.padding_from(49_999 - SIZE_MIN).is_none());
    backlog.append(&[0; 4 * BLOCK as usize]);
    assert_eq!(backlog.padding_from(49_000), None, "later writes have left the backlog");
    backlog.restart_at(50_000);
    assert_eq!(backlog.padding_from(49_000), None, "a full sync has replaced the history");
}

#[test]
fn data_offset_excludes_the_requests_of_a_shutdown() {
    let mut backlog = Backlog::new(SIZE_MIN, Vec::new());
    backlog.activate();
    backlog.append(&command(&[b"PERSIST", b"key"]));
    let last_write = backlog.offset();
    backlog.append(&command(&[b"REPLCONF", b"GETACK", b"*"]));
    backlog.append(&command(&[b"CLUSTER", b"FAILOVER", b"REPLICAID", b"id"]));
    backlog.append(PING);
    assert_eq!(backlog.data_offset(), last_write);
}

#[test]
fn offset_before_messages_is_that_of_the_last_write() {
    let mut backlog = Backlog::new(SIZE_MIN, Vec::new());
    backlog.activate();
    backlog.append(&command(&[b"SELECT", b"3"]));
    backlog.append(&command(&[b"PERSIST", b"key"]));
    let last_write = backlog.offset();
    backlog.append(PING);
    backlog.append(&command(&[b"SELECT", b"0"]));
    backlog.append(&command(&[b"PUBLISH", b"__sentinel__:hello", b"hello"]));
    backlog.append(&command(&[b"MULTI"]));
    backlog.append(&command(&[b"publish", b"news", b"x"]));
    backlog.append(&command(&[b"SPUBLISH", b"news", b"x"]));
    backlog.append(&command(&[b"EXEC"]));
    assert_eq!((backlog.offset_before_messages(), backlog.data_offset()), (last_write, backlog.offset()));
}
