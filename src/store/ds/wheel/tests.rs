//! Tests the wheel against a map of all scheduled records: each must fire once, on time and with its id.

use super::*;
use redstart_base::rng::Rng;
use std::collections::{BTreeMap, HashMap};

const SECOND: i64 = 1_000;
const DAY: i64 = 86_400 * SECOND;
const YEAR: i64 = 365 * DAY;
const START: i64 = 1_700_000_000_000;
/// The precision in ms to which level 3 of the wheel rounds deadlines. `FAR_ROUNDING` is the same for the list of
/// deadlines beyond level 3.
const ROUNDING: i64 = 16;
const FAR_ROUNDING: i64 = 1 << 28;

/// Returns a random duration below `n`.
fn below(rng: &mut Rng, n: i64) -> i64 {
    rng.below(n as u64) as i64
}

/// A wheel, a model of the records it should hold, and a clock.
struct Fixture {
    wheel: Wheel,
    now: i64,
    /// The records that the wheel should hold: maps a key hash and slot id to the `(deadline, time of scheduling)` of
    /// each record.
    scheduled: HashMap<(u64, SlotId), Vec<(i64, i64)>>,
    by_deadline: BTreeMap<i64, usize>,
    fired: usize,
    /// Whether the clock was set back. Records may then have been reinserted relative to an earlier time, with coarser
    /// rounding.
    was_set_back: bool,
}

impl Fixture {
    fn at(now: i64) -> Fixture {
        Fixture {
            wheel: Wheel::new(),
            now,
            scheduled: HashMap::new(),
            by_deadline: BTreeMap::new(),
            fired: 0,
            was_set_back: false,
        }
    }

    fn schedule(&mut self, hash: u64, deadline: i64) -> SlotId {
        let id = self.wheel.schedule(Millis(self.now), hash, Millis(deadline));
        self.scheduled.entry((hash & HASH_MASK, id)).or_default().push((deadline, self.now));
        *self.by_deadline.entry(deadline).or_default() += 1;
        id
    }

    /// Removes a record from the model. Returns its deadline and the time of scheduling.
    fn take(&mut self, hash40: u64, id: SlotId) -> (i64, i64) {
        let records =
            self.scheduled.get_mut(&(hash40, id)).expect("a record fires with the hash and id it was scheduled with");
        let record = records.pop().unwrap();
        if records.is_empty() {
            self.scheduled.remove(&(hash40, id));
        }
        let count = self.by_deadline.get_mut(&record.0).unwrap();
        *count -= 1;
        if *count == 0 {
            self.by_deadline.remove(&record.0);
        }
        record
    }

    fn forget(&mut self, hash40: u64, id: SlotId) {
        self.take(hash40, id);
    }

    fn len(&self) -> usize {
        self.by_deadline.values().sum()
    }

    /// Advances the wheel until no work remains, and reschedules records that fired early, as the keyspace does.
    fn advance(&mut self, budget: usize) {
        let mut fired = Vec::new();
        while self.wheel.advance(Millis(self.now), budget, &mut fired).more {
            assert!(fired.len() < 10_000_000);
        }
        self.fired += fired.len();
        for Fired { hash40, id } in fired {
            let (deadline, scheduled_at) = self.take(hash40, id);
            if deadline > self.now {
                let early = deadline - self.now;
                let allowed = if deadline - scheduled_at > YEAR { FAR_ROUNDING } else { ROUNDING };
                assert!(early <= allowed && (self.was_set_back || deadline - scheduled_at > DAY), "{early} ms early");
                self.schedule(hash40, deadline);
            }
        }
        self.check();
    }

    fn check(&self) {
        assert_eq!(self.wheel.len(), self.len());
        let earliest = self.by_deadline.keys().next().copied();
        assert!(earliest.is_none_or(|earliest| earliest > self.now), "all that is due has fired");
        let next_due = self.wheel.next_due(Millis(self.now));
        assert_eq!(next_due.is_some(), earliest.is_some());
        assert!(next_due.is_none_or(|due| due.0 >= self.now && due.0 <= earliest.unwrap()));
        assert_eq!(self.wheel.lag(Millis(self.now)), 0);
    }

    /// Repeatedly advances the clock to `next_due` until the wheel is empty. Returns the number of steps.
    fn run_until_empty(&mut self) -> usize {
        let mut stops = 0;
        while let Some(due) = self.wheel.next_due(Millis(self.now)) {
            assert!(due.0 >= self.now);
            self.now = due.0;
            self.advance(1_000);
            stops += 1;
            assert!(stops < 1_000_000);
        }
        stops
    }
}

/// Returns a log-uniform random duration, from milliseconds to decades.
fn span(rng: &mut Rng) -> i64 {
    let bits = below(rng, 41);
    below(rng, 2 << bits)
}

#[test]
fn empty_wheel_allocates_nothing() {
    let mut wheel = Wheel::new();
    assert_eq!((wheel.memory_usage(), wheel.len(), wheel.next_due(Millis(5))), (0, 0, None));
    assert_eq!(wheel.advance(Millis(START), 10, &mut Vec::new()), Progress { more: false });
    assert_eq!(wheel.lag(Millis(START)), 0);
    wheel.schedule(Millis(START), 1, Millis(START + 60_000));
    assert!(wheel.memory_usage() < 8_192, "{}", wheel.memory_usage());
}

#[test]
fn fires_at_the_millisecond_and_not_before() {
    for ahead in [0, 1, 2, 15, 16, 17, 255, 4_095, 4_096, 8_191, 8_192, 60_000, 1 << 20, 3_600_000, DAY] {
        let mut wheel = Wheel::new();
        let id = wheel.schedule(Millis(START), 0xabcd_ef01_2345_6789, Millis(START + ahead));
        let mut fired = Vec::new();
        if ahead > 0 {
            wheel.advance(Millis(START + ahead - 1), 100, &mut fired);
            assert_eq!(fired, []);
        }
        wheel.advance(Millis(START + ahead), 100, &mut fired);
        assert_eq!(fired, [Fired { hash40: 0x01_2345_6789, id }], "{ahead} ms ahead");
        assert!(wheel.is_empty());
    }
}

#[test]
fn past_deadlines_fire_at_once() {
    let mut fixture = Fixture::at(START);
    fixture.schedule(9, START + 50_000);
    for (n, deadline) in [START, START - 1, START - DAY, 0, -5, i64::MIN].into_iter().enumerate() {
        fixture.schedule(n as u64, deadline);
    }
    fixture.advance(100);
    assert_eq!(fixture.fired, 6);
}

#[test]
#[ignore = "slow"]
fn random_deadlines_fire_once_and_in_time() {
    for seed in 1..=40 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::at(START + below(&mut rng, YEAR));
        let longest = [10, 14, 22, 30, 41][seed as usize % 5];
        for _ in 0..600 {
            for _ in 0..below(&mut rng, 12) {
                let bits = below(&mut rng, longest);
                let ahead = below(&mut rng, 2 << bits) - below(&mut rng, 20);
                fixture.schedule(rng.next_u64(), fixture.now + ahead);
            }
            let bits = below(&mut rng, longest);
            fixture.now += below(&mut rng, 2 << bits);
            let budget = 1 + below(&mut rng, 60) as usize;
            fixture.advance(budget);
        }
        fixture.run_until_empty();
    }
}

#[test]
fn next_due_reaches_every_deadline_with_few_wakeups() {
    let mut rng = Rng::new(7);
    let mut fixture = Fixture::at(START);
    for _ in 0..2_000 {
        let ahead = span(&mut rng).min(10 * YEAR);
        fixture.schedule(rng.next_u64(), fixture.now + ahead);
    }
    let stops = fixture.run_until_empty();
    assert!(stops < 5 * 2_000, "{stops} stops");
}

#[test]
fn largest_deadlines_do_not_fire_early() {
    let mut fixture = Fixture::at(START);
    let ids: Vec<SlotId> = [i64::MAX, i64::MAX - 1, 1 << 52, 1 << 60].iter().map(|&d| fixture.schedule(1, d)).collect();
    assert_eq!(ids.len(), fixture.wheel.len());
    fixture.now += 500 * YEAR;
    fixture.advance(100);
    assert_eq!((fixture.fired, fixture.wheel.len()), (0, 4));
}

#[test]
#[ignore = "slow"]
fn million_deadlines_in_one_second_fire_within_budget() {
    let mut fixture = Fixture::at(START);
    let mut rng = Rng::new(3);
    for n in 0..1_000_000 {
        fixture.schedule(n, START + 10 * SECOND + below(&mut rng, SECOND));
    }
    let bytes = fixture.wheel.memory_usage() as f64 / 1e6;
    assert!(bytes < 10.0, "{bytes} bytes per record");
    let (mut largest, mut fired) = (0, Vec::new());
    while !fixture.wheel.is_empty() {
        fixture.now += 1;
        let before = fired.len();
        fixture.wheel.advance(Millis(fixture.now), 2_000, &mut fired);
        largest = largest.max(fired.len() - before);
        assert!(fixture.now < START + 12 * SECOND);
    }
    assert!(largest <= 2_000 + 15);
    assert_eq!(fired.len(), 1_000_000);
    fired.into_iter().for_each(|Fired { hash40, id }| fixture.forget(hash40, id));
    assert_eq!(fixture.len(), 0);
    assert!(fixture.wheel.memory_usage() < 30_000);
}

#[test]
fn large_wheel_uses_under_ten_bytes_per_record() {
    let mut wheel = Wheel::new();
    let mut rng = Rng::new(3);
    for n in 0..200_000 {
        wheel.schedule(Millis(START), n, Millis(START + below(&mut rng, 3_600_000)));
    }
    let bytes = wheel.memory_usage() as f64 / 2e5;
    assert!(bytes < 10.0, "{bytes} bytes per record");
}

#[test]
fn lag_reports_how_late_the_oldest_record_is() {
    let mut wheel = Wheel::new();
    for n in 0..100 {
        wheel.schedule(Millis(START), n, Millis(START + 100));
    }
    assert_eq!(wheel.lag(Millis(START + 50)), 0);
    let mut fired = Vec::new();
    assert!(wheel.advance(Millis(START + 1_000), 10, &mut fired).more);
    let lag = wheel.lag(Millis(START + 1_000));
    assert!((900..900 + ROUNDING).contains(&lag), "{lag}");
    assert_eq!(wheel.next_due(Millis(START + 1_000)), Some(Millis(START + 1_000)));
}

#[test]
fn advance_finishes_a_tick_with_more_records_than_the_budget() {
    let mut wheel = Wheel::new();
    for n in 0..500 {
        wheel.schedule(Millis(START), n, Millis(START + 15));
    }
    wheel.schedule(Millis(START), 500, Millis(START + 3));
    wheel.schedule(Millis(START), 501, Millis(START + 9));
    let mut fired = Vec::new();
    for (now, due) in [(START + 3, 500), (START + 9, 501)] {
        let calls = (1..).take_while(|_| wheel.advance(Millis(now), 20, &mut fired).more).take(200).count();
        assert!((2..60).contains(&calls), "{calls} calls");
        assert_eq!(fired.drain(..).map(|record| record.hash40).collect::<Vec<_>>(), [due]);
    }
    assert_eq!(wheel.next_due(Millis(START + 9)), Some(Millis(START + 15)));
}

#[test]
fn records_scheduled_or_swept_during_a_tick_scan_fire_on_time() {
    for compact in [false, true] {
        let mut wheel = Wheel::new();
        for n in 0..500 {
            wheel.schedule(Millis(START), n, Millis(START + 15 - i64::from(n == 499) * 12));
        }
        let mut fired = Vec::new();
        assert!(wheel.advance(Millis(START + 3), 20, &mut fired).more);
        if compact {
            wheel.compact(490, |_, _| true);
        }
        wheel.schedule(Millis(START + 3), 500, Millis(START + 4));
        for now in [START + 3, START + 4] {
            (0..60).find(|_| !wheel.advance(Millis(now), 20, &mut fired).more).expect("advance runs out of work");
        }
        assert_eq!(fired.iter().map(|record| record.hash40).collect::<Vec<_>>(), [499, 500], "{compact}");
    }
}

#[test]
fn clock_set_forward_fires_all_due_records() {
    let mut fixture = Fixture::at(START);
    let mut rng = Rng::new(11);
    for _ in 0..5_000 {
        let ahead = span(&mut rng).min(40 * YEAR);
        fixture.schedule(rng.next_u64(), START + ahead);
    }
    fixture.now += 20 * YEAR;
    fixture.advance(100);
    fixture.now += 30 * YEAR;
    fixture.advance(1_000_000);
    assert!(fixture.wheel.is_empty());
}

#[test]
#[ignore = "slow"]
fn clock_set_back_does_not_delay_new_deadlines() {
    for back in [1, 20, 3_000, 5_000, 3_600_000, DAY, YEAR, 15 * YEAR] {
        let mut fixture = Fixture::at(START);
        fixture.was_set_back = true;
        let mut rng = Rng::new(back as u64);
        for round in 0..4 {
            for _ in 0..300 {
                let ahead = span(&mut rng).min(2 * YEAR);
                fixture.schedule(rng.next_u64(), fixture.now + ahead);
            }
            fixture.advance(50);
            // Set back only the test's clock. The wheel's own current time stays where it is.
            fixture.now -= if round < 3 { back } else { 0 };
            for _ in 0..300 {
                let ahead = span(&mut rng).min(2 * YEAR);
                fixture.schedule(rng.next_u64(), fixture.now + ahead);
            }
            for _ in 0..50 {
                fixture.now += below(&mut rng, 300);
                fixture.advance(50);
            }
        }
        assert!(back >= YEAR || fixture.wheel.draining.is_empty());
        fixture.run_until_empty();
    }
}

#[test]
#[ignore = "slow"]
fn compact_drops_exactly_the_rejected_records() {
    let mut fixture = Fixture::at(START);
    let mut rng = Rng::new(5);
    for n in 0..30_000 {
        let ahead = span(&mut rng).min(20 * YEAR);
        fixture.schedule(n, START + 10 * SECOND + ahead);
        if n % 3 != 0 {
            fixture.wheel.mark_stale();
        }
    }
    assert_eq!(fixture.wheel.stale(), 20_000);
    let mut dropped = Vec::new();
    let mut calls = 0;
    while fixture
        .wheel
        .compact(700, |hash40, id| {
            if hash40 % 3 != 0 {
                dropped.push((hash40, id));
            }
            hash40 % 3 == 0
        })
        .more
    {
        calls += 1;
    }
    assert!(calls > 30);
    assert_eq!((dropped.len(), fixture.wheel.len(), fixture.wheel.stale()), (20_000, 10_000, 0));
    dropped.into_iter().for_each(|(hash40, id)| fixture.forget(hash40, id));
    fixture.run_until_empty();
}

#[test]
#[ignore = "slow"]
fn compact_interleaved_with_advance_loses_no_records() {
    for seed in 1..=10 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::at(START);
        let mut dropped = Vec::new();
        for _ in 0..800 {
            for _ in 0..below(&mut rng, 40) {
                let ahead = span(&mut rng).min(8 * YEAR);
                fixture.schedule(rng.next_u64(), fixture.now + ahead);
            }
            let budget = below(&mut rng, 100) as usize;
            fixture.wheel.compact(budget, |hash40, id| {
                if hash40 % 5 == 0 {
                    dropped.push((hash40, id));
                }
                hash40 % 5 != 0
            });
            dropped.drain(..).for_each(|(hash40, id)| fixture.forget(hash40, id));
            let bits = below(&mut rng, 34);
            fixture.now += below(&mut rng, 2 << bits);
            let budget = 1 + below(&mut rng, 300) as usize;
            fixture.advance(budget);
        }
        fixture.run_until_empty();
    }
}

#[test]
fn sweep_corrects_a_wrong_stale_count() {
    let mut wheel = Wheel::new();
    for hash in 0..100 {
        wheel.schedule(Millis(0), hash, Millis(1_000_000));
        wheel.mark_stale();
    }
    while wheel.compact(30, |_, _| true).more {}
    assert_eq!((wheel.stale(), wheel.len()), (0, 100));
    // A record marked stale during a sweep may already have been visited, so it must remain in the stale count
    // afterwards.
    assert!(wheel.compact(30, |_, _| true).more);
    wheel.mark_stale();
    while wheel.compact(30, |_, _| true).more {}
    assert_eq!(wheel.stale(), 1);
}

#[test]
fn stale_count_follows_the_owners_reports() {
    let mut wheel = Wheel::new();
    wheel.mark_stale();
    assert_eq!(wheel.stale(), 0, "the stale count never exceeds the number of records");
    wheel.schedule(Millis(START), 1, Millis(START + 5));
    wheel.schedule(Millis(START), 1, Millis(START + 900));
    assert_eq!(wheel.stale(), 1);
    wheel.on_stale_fired();
    assert_eq!(wheel.stale(), 0);
}

#[test]
fn wheel_is_send() {
    let mut wheel = Wheel::new();
    wheel.schedule(Millis(START), 1, Millis(START + 5));
    assert_eq!(std::thread::spawn(move || wheel.len()).join().unwrap(), 1);
}
