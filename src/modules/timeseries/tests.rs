//! Seeded model tests of the storage, the compaction rules and the queries, and tests of the RDB encodings.

use std::collections::BTreeMap;

use redstart_base::rng::Rng;
use redstart_store::value::module::{Item, ItemBuffer, ModuleValue};

use super::aggregator::{Aggregator, Buckets};
use super::chunk::{Encoding, Layout};
use super::query::{Aggregation, Query, Rows, SeriesRows};
use super::rule::{Edit, Rule};
use super::series::{DuplicatePolicy, Series};
use super::{Direction, MAX_TIME, Sample};

fn new_series(encoding: Encoding) -> Series {
    Series::new(Layout { encoding, chunk_size: 64 })
}

fn saved(series: &Series) -> ItemBuffer {
    let mut items = ItemBuffer::default();
    series.save(&mut items);
    items
}

fn reloaded(series: &Series) -> Series {
    let mut items = saved(series);
    let copy = Series::load(&mut items, series.version()).unwrap();
    assert!(items.0.is_empty());
    // The debug form makes NaN equal to itself.
    assert_eq!(format!("{:?}", saved(&copy)), format!("{:?}", saved(series)));
    copy
}

fn query(series: &Series, (from, to): (u64, u64), direction: Direction, by: Option<Aggregation>) -> Vec<(u64, f64)> {
    let query = Query { from, to, direction, times: None, values: None, count: 1000, aggregation: by };
    let mut rows = SeriesRows::new(series, None, &query);
    std::iter::from_fn(|| rows.next_row().map(|(time, values)| (time, values[0]))).take(1000).collect()
}

fn all(series: &Series) -> Vec<(u64, f64)> {
    query(series, (0, MAX_TIME), Direction::Forward, None)
}

fn by(aggregator: Aggregator, buckets: Buckets, reports_empty: bool) -> Option<Aggregation> {
    Some(Aggregation { aggregators: vec![aggregator], buckets, offset: 0, reports_empty })
}

#[track_caller]
fn assert_close(left: &[(u64, f64)], right: &[(u64, f64)], context: Aggregator) {
    let is_close =
        |(a, b): (&(u64, f64), &(u64, f64))| a.0 == b.0 && ((a.1 - b.1).abs() < 1e-6 || a.1.is_nan() && b.1.is_nan());
    assert!(left.len() == right.len() && left.iter().zip(right).all(is_close), "{context:?}\n{left:?}\n{right:?}");
}

/// Returns a small whole number, or sometimes NaN.
fn small_value(rng: &mut Rng) -> f64 {
    if rng.below(8) == 0 { f64::NAN } else { rng.below(20) as f64 - 5.0 }
}

#[test]
fn timeseries_samples_match_a_sorted_map() {
    for seed in 0..24u64 {
        let (mut rng, mut model) = (Rng::new(seed), BTreeMap::<u64, u64>::new());
        let mut series = new_series(Encoding::ALL[usize::from(!seed.is_multiple_of(4))].1);
        for step in 0..300 {
            let newest = model.last_key_value().map_or(0, |(time, _)| *time);
            // Steps and values of every width.
            let time = match rng.below(4) {
                0 => model.keys().nth(rng.index(model.len() + 1)).map_or(0, |time| time.saturating_sub(rng.below(2))),
                _ => newest.saturating_add(rng.next_u64() >> (63 - rng.below(3 + seed * 5 / 2))).min(MAX_TIME),
            };
            let end = time.saturating_add(rng.below(newest / 8 + 1)).min(MAX_TIME);
            if rng.below(25) == 0 {
                let before = model.len();
                model.retain(|old, _| !(time..=end).contains(old));
                assert_eq!(series.delete(time, end).0 as usize, before - model.len());
            } else {
                let bits = (rng.next_u64() >> rng.below(64) << rng.below(64)) & !(1 << 52);
                series.add(Sample { time, value: f64::from_bits(bits) }, DuplicatePolicy::Last).unwrap();
                model.insert(time, bits);
            }
            if step % 50 == 0 {
                series = reloaded(&series);
            }
            let scan = |direction| series.samples.scan(time / 2, end, direction).map(|s| (s.time, s.value.to_bits()));
            let expected = model.range(time / 2..=end).map(|(time, bits)| (*time, *bits));
            assert!(scan(Direction::Forward).eq(expected.clone()) && scan(Direction::Reverse).eq(expected.rev()));
            assert_eq!(series.samples.count_before(time) as usize, model.range(..time).count());
            assert_eq!(series.samples.len() as usize, model.len());
        }
    }
}

#[test]
#[ignore = "slow"]
fn timeseries_compactions_equal_a_query_after_late_writes_deletions_and_reloads() {
    for (seed, (_, aggregator)) in (0..).zip(Aggregator::ALL) {
        let (mut rng, buckets) = (Rng::new(seed), Buckets { duration: 10, alignment: seed });
        let [mut source, mut destination] = [Encoding::Compressed; 2].map(new_series);
        source.rules.push(Rule::new(b"destination", aggregator, buckets));
        // A late sample does not update the `twa` of neighboring buckets.
        let is_twa = aggregator == Aggregator::Twa;
        for _ in 0..400 {
            let newest = source.samples.last().unwrap_or_default().time;
            let earlier = newest.saturating_sub(rng.below(60));
            let value = if is_twa { rng.below(9) as f64 } else { small_value(&mut rng) };
            let edits = match rng.below(10) {
                0 if !is_twa => source.delete(earlier, earlier + rng.below(25)).1,
                1..=3 if !is_twa => source.add(Sample { time: earlier, value }, DuplicatePolicy::Last).unwrap(),
                _ => source.add(Sample { time: newest + 1 + rng.below(14), value }, DuplicatePolicy::Last).unwrap(),
            };
            edits.into_iter().for_each(|(_, edit)| destination.apply(edit));
            if rng.below(10) == 0 {
                source = reloaded(&source);
            }
            let mut compacted = all(&destination);
            compacted.extend(source.rules[0].latest().map(|latest| (latest.time, latest.value)));
            let expected = query(&source, (0, MAX_TIME), Direction::Forward, by(aggregator, buckets, false));
            assert_close(&compacted, &expected, aggregator);
        }
    }
}

#[test]
fn timeseries_upsert_gives_the_same_chunks_as_encoding_them_again() {
    for seed in 0..12 {
        let layout = Layout { encoding: Encoding::Compressed, chunk_size: [48, 256][seed as usize % 2] };
        let (mut rng, mut fast, mut plain) = (Rng::new(seed), Series::new(layout), Series::new(layout));
        let mut time = 5000;
        for _ in 0..400 {
            time = if rng.below(10) == 0 { 2000 + rng.below(3000) } else { time + rng.below(4) * 3 - seed % 3 * 3 };
            let value = [1.0, small_value(&mut rng), rng.below(1000) as f64 / 7.0][rng.index(1 + seed as usize / 4)];
            let (sample, merge) = (Sample { time, value }, |_| Ok::<_, ()>(value));
            let index = plain.samples.chunks().partition_point(|chunk| chunk.first.time <= time).saturating_sub(1);
            fast.samples.upsert(sample, merge).unwrap();
            plain.samples.rewrite_chunk(index, sample, merge).unwrap();
            assert_eq!(format!("{:?}", fast.samples.chunks()), format!("{:?}", plain.samples.chunks()));
            assert_eq!(fast.samples.len(), plain.samples.len());
        }
    }
}

#[test]
fn timeseries_checkpoint_of_a_rule_changes_no_result() {
    for (seed, (_, aggregator)) in (0..).zip(Aggregator::ALL.repeat(3)) {
        let (mut rng, retention) = (Rng::new(seed), [0, 75, 270][seed as usize / Aggregator::ALL.len()]);
        let [mut fast, mut plain] = [Encoding::Compressed; 2].map(|it| Series { retention, ..new_series(it) });
        let mut time = 0;
        for step in 0..800 {
            let newest = fast.samples.last().unwrap_or_default().time;
            time = match rng.below(12) {
                0 => newest.saturating_sub(rng.below(200)),
                1..=3 => newest + rng.below(4),
                _ => time + rng.below(3),
            };
            let (sample, deletes) = (Sample { time, value: small_value(&mut rng) / 7.0 }, rng.below(40) == 0);
            plain.rules.iter_mut().for_each(|rule| rule.checkpoint = None);
            let [fast, plain] = [&mut fast, &mut plain].map(|series| {
                if step == 10 {
                    series.rules.push(Rule::new(b"destination", aggregator, Buckets { duration: 180, alignment: 0 }));
                }
                let edits = if deletes {
                    Ok(series.delete(time, time + 3).1)
                } else {
                    series.add(sample, DuplicatePolicy::Last)
                };
                format!("{edits:?} {:?}", series.rules.first().map(|rule| (rule.open, rule.accumulator)))
            });
            assert_eq!(fast, plain, "{seed} {step}");
        }
    }
}

#[test]
fn timeseries_upsert_among_few_samples_takes_no_memory() {
    let mut series = new_series(Encoding::Compressed);
    series.rules.push(Rule::new(b"destination", Aggregator::Sum, Buckets { duration: 1000, alignment: 0 }));
    for time in 0..20 {
        series.add(Sample { time, value: 1.0 }, DuplicatePolicy::Last).unwrap();
    }
    let before = series.memory();
    series.add(Sample { time: 19, value: 1.0 }, DuplicatePolicy::Last).unwrap();
    assert!(series.memory() <= before);
}

#[test]
fn timeseries_counter_and_backfill_do_not_read_the_earlier_samples_of_their_bucket() {
    for newest in [None, Some(1 << 20)] {
        let mut series = new_series(Encoding::Compressed);
        series.rules.push(Rule::new(b"destination", Aggregator::Sum, Buckets { duration: 1000, alignment: 0 }));
        for time in newest.into_iter().chain(0..500).chain([499]) {
            series.add(Sample { time, value: 1.0 }, DuplicatePolicy::Last).unwrap();
        }
        // A rule that read the bucket again would notice this deletion.
        series.samples.delete(0, 400);
        let edits = series.add(Sample { time: 499, value: 2.0 }, DuplicatePolicy::Last).unwrap();
        let sum = if let [(_, Edit::Update(sample))] = &edits[..] { Some(*sample) } else { series.rules[0].latest() };
        assert_eq!(sum, Some(Sample { time: 0, value: 501.0 }));
    }
}

#[test]
fn timeseries_reverse_aggregation_mirrors_the_forward_one() {
    let (mut rng, mut series) = (Rng::new(1), new_series(Encoding::Compressed));
    for _ in 0..60 {
        series.add(Sample { time: 20 + rng.below(500), value: small_value(&mut rng) }, DuplicatePolicy::Last).unwrap();
    }
    for (_, aggregator) in Aggregator::ALL.repeat(60) {
        let buckets = Buckets { duration: 1 + rng.below(30), alignment: rng.below(50) };
        let (range, reports_empty) = ((rng.below(400), rng.below(600)), rng.below(2) == 0);
        let mut reverse = query(&series, range, Direction::Reverse, by(aggregator, buckets, reports_empty));
        reverse.reverse();
        let forward = query(&series, range, Direction::Forward, by(aggregator, buckets, reports_empty));
        assert_close(&reverse, &forward, aggregator);
    }
}

#[test]
fn timeseries_aggregation_with_filters_and_latest_matches_a_list_of_samples() {
    let (mut rng, buckets) = (Rng::new(4), Buckets { duration: 150, alignment: 0 });
    let samples: Vec<Sample> = (0..1000).map(|time| Sample { time, value: rng.below(20) as f64 }).collect();
    for (_, encoding) in Encoding::ALL {
        let mut series = Series::new(Layout { encoding, chunk_size: 2048 });
        samples[..999].iter().for_each(|sample| _ = series.add(*sample, DuplicatePolicy::Block).unwrap());
        for round in 0..60 {
            let (from, to, values) = (rng.below(900), 500 + rng.below(1000), (round % 3 == 0).then_some((5.0, 15.0)));
            let mut sums = BTreeMap::new();
            for sample in samples.iter().filter(|sample| (from..=to).contains(&sample.time)) {
                if values.is_none_or(|(min, max)| (min..=max).contains(&sample.value)) {
                    *sums.entry(buckets.at(sample.time).start).or_insert(0.0) += sample.value;
                }
            }
            let (direction, aggregation) =
                ([Direction::Forward, Direction::Reverse][round % 2], by(Aggregator::Sum, buckets, false));
            let query = Query { from, to, direction, times: None, values, count: u64::MAX, aggregation };
            let mut rows = SeriesRows::new(&series, Some(samples[999]), &query);
            let rows = std::iter::from_fn(|| rows.next_row().map(|(time, values)| (time, values[0])));
            assert_eq!(rows.collect::<BTreeMap<_, _>>(), sums, "{query:?}");
        }
    }
}

#[test]
fn timeseries_uncompressed_chunk_is_updated_in_place() {
    let mut series = new_series(Encoding::Uncompressed);
    for (time, value) in [(20, 2.0), (30, f64::NAN), (40, 4.0)] {
        series.add(Sample { time, value }, DuplicatePolicy::Block).unwrap();
    }
    let buffer = series.samples.chunks()[0].words.as_ptr();
    for (time, value) in [(30, 3.0), (10, 1.0), (40, 5.0)] {
        series.add(Sample { time, value }, DuplicatePolicy::Last).unwrap();
        assert_eq!(series.samples.chunks()[0].words.as_ptr(), buffer);
    }
    assert_eq!(all(&reloaded(&series)), [(10, 1.0), (20, 2.0), (30, 3.0), (40, 5.0)]);
    assert_eq!((series.samples.last(), series.samples.has_nan()), (Some(Sample { time: 40, value: 5.0 }), false));
}

#[test]
fn timeseries_retention_frees_old_chunks() {
    let mut series = Series { retention: 100, ..new_series(Encoding::Uncompressed) };
    (0..10_000).for_each(|time| _ = series.add(Sample { time, value: 1.0 }, DuplicatePolicy::Block).unwrap());
    assert_eq!(all(&series).len(), 101);
    assert!(series.samples.len() < 110 && series.memory() < 5000, "{}", series.memory());
}

/// Builds items from words: `u` and a number, `d` and a number, or `s` and a string.
fn items(text: &str) -> ItemBuffer {
    let item = |word: &str| match word.split_at(1) {
        ("u", number) => Item::Unsigned(number.parse().unwrap()),
        ("d", number) => Item::Double(number.parse().unwrap()),
        (_, text) => Item::String(text.into()),
    };
    ItemBuffer(text.split_whitespace().map(item).collect())
}

#[test]
fn timeseries_loads_every_encoding_version() {
    for version in 0..=9 {
        let since = |first: u16, text| if version >= first { text } else { "" };
        let before = |end: u16, text| if version < end { text } else { "" };
        let rule = |code| format!("sdestination u10 {} u{code} u0 {}", since(6, "u0"), since(9, "u1"));
        let (max, sum, avg, first) = (rule(2), rule(3), rule(4), rule(6));
        let parts = [
            ["skey u0 u64", since(1, "u2"), since(2, "u7 d2.5 u1"), since(3, "u2"), since(2, "u1 ssource")].join(" "),
            [since(8, "u0 d0"), "u1 sroom shall u4"].join(" "),
            [&max, "d2.5 d2.5", before(6, "s\0"), &sum, "d2.5", since(3, before(7, "u0"))].join(" "),
            [&avg, "d2.5 d1", since(4, "u0"), &first, "d2.5", since(3, "u0")].join(" "),
            before(2, "u2 u7 d1 u7 d2.5").to_owned(),
            since(2, "u1 u8 u1 u0 u4612811918334230528 u7 u7 u0 u0 u32 u32 s\0\0\0\0\0\0\0\0").to_owned(),
        ];
        let mut input = items(&parts.join(" "));
        let series = Series::load(&mut input, version).unwrap();
        assert!(input.0.is_empty(), "version {version}");
        assert_eq!((all(&series), series.labels.get(b"room")), (vec![(7, 2.5)], Some(&b"hall"[..])));
        let latest: Vec<_> = series.rules.iter().map(Rule::latest).collect();
        assert_eq!(latest, [Some(Sample { time: 0, value: 2.5 }); 4], "version {version}");
        assert_eq!(series.version(), 8);
    }
    assert!(Series::load(&mut saved(&new_series(Encoding::Compressed)), 10).is_err());
}

#[test]
fn timeseries_loads_samples_that_are_out_of_order() {
    // Timestamps decrease within a chunk and between chunks, and 20 and 30 occur twice.
    let chunks: [&[(u64, f64)]; 2] =
        [&[(20, 0.0), (50, 5.0), (30, 0.0), (60, 6.0)], &[(30, 3.0), (10, 1.0), (20, 2.0)]];
    for (_, encoding) in Encoding::ALL {
        let mut series = Series::new(Layout { encoding, chunk_size: 4096 });
        for chunk in chunks {
            let mut samples = chunk.iter().map(|&(time, value)| Sample { time, value });
            series.samples.push_to_new_chunk(samples.next().unwrap());
            assert!(samples.all(|sample| series.samples.push_to_last_chunk(sample)));
        }
        let loaded = Series::load(&mut saved(&series), series.version()).unwrap();
        assert_eq!(all(&loaded), [(10, 1.0), (20, 2.0), (30, 3.0), (50, 5.0), (60, 6.0)]);
        assert!(loaded.load_warning().is_some() && reloaded(&loaded).load_warning().is_none());
    }
}

#[test]
fn timeseries_corrupt_items_are_rejected_or_give_a_usable_series() {
    const INTEGERS: [u64; 10] = [0, 1, 2, 13, 64, 65_536, 1 << 32, MAX_TIME, 1 << 63, u64::MAX];
    const DOUBLES: [f64; 5] = [0.0, -1.0, f64::MAX, f64::INFINITY, f64::NAN];
    let mut rng = Rng::new(1);
    for (_, encoding) in Encoding::ALL {
        let (mut series, buckets) = (new_series(encoding), Buckets { duration: 10, alignment: 3 });
        series.rules.extend(Aggregator::ALL.map(|(name, aggregator)| Rule::new(name.as_bytes(), aggregator, buckets)));
        for time in 0..40 {
            series.add(Sample { time: time * time, value: small_value(&mut rng) }, DuplicatePolicy::Block).unwrap();
        }
        let (original, mut accepted) = (saved(&series), 0);
        for _ in 0..2000 {
            let mut input = original.clone();
            match &mut input.0[rng.index(original.0.len())] {
                Item::Unsigned(number) => *number = INTEGERS[rng.index(INTEGERS.len())],
                Item::Double(number) => *number = DOUBLES[rng.index(DOUBLES.len())],
                Item::String(bytes) if rng.below(2) == 0 => bytes.truncate(rng.index(bytes.len() + 1)),
                Item::String(bytes) => rng.fill(bytes),
                Item::Float(_) => unreachable!("a series has no floats"),
            }
            let Ok(mut loaded) = Series::load(&mut input, series.version()) else { continue };
            assert!(all(&loaded).is_sorted_by(|a, b| a.0 < b.0));
            for time in [1525, MAX_TIME, 700] {
                _ = loaded.add(Sample { time, value: 1.0 }, DuplicatePolicy::Sum);
            }
            loaded.delete(100, MAX_TIME);
            reloaded(&loaded);
            accepted += 1;
        }
        assert!((1..2000).contains(&accepted), "{accepted}");
    }
}
