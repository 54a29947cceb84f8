//! Compares every kind of query with a brute-force scan of a model, while random writes change the documents.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::rng::Rng;

use super::{call, start};
use crate::harness::{Client, Reply};

/// Words with their stems. None is a stop word.
#[rustfmt::skip]
const WORDS: [(&str, &str); 10] = [
    ("run", "run"), ("running", "run"), ("runs", "run"), ("rung", "rung"), ("sea", "sea"), ("seas", "sea"),
    ("seat", "seat"), ("boat", "boat"), ("boats", "boat"), ("goat", "goat"),
];
const TAGS: [&str; 5] = ["red", "green", "grey", "deep blue", "a-b"];
const KEYS: usize = 150;

#[derive(Clone, Debug, Default)]
struct Doc {
    /// Positions in `WORDS`, for the stemmed field `t` and the field `u`, which is not stemmed.
    texts: [Vec<usize>; 2],
    tags: Vec<&'static str>,
    number: Option<i64>,
    point: Option<(i64, i64)>,
    vector: Option<[u8; 2]>,
}

/// A query with the test that a document must pass to match it.
struct Query(String, Box<dyn Fn(&Doc) -> bool>);

fn query(text: String, test: impl Fn(&Doc) -> bool + 'static) -> Query {
    Query(text, Box::new(test))
}

fn sometimes<T>(rng: &mut Rng, make: impl FnOnce(&mut Rng) -> T) -> Option<T> {
    (rng.below(5) > 0).then(|| make(rng))
}

fn random_vector(rng: &mut Rng) -> [u8; 2] {
    [0; 2].map(|_| b'a' + rng.below(8) as u8)
}

/// Returns a point near the antimeridian, in whole degrees.
fn random_point(rng: &mut Rng) -> (i64, i64) {
    ([-179, -178, 177, 179][rng.index(4)], 60 + rng.below(4) as i64)
}

fn kilometers(a: (i64, i64), b: (i64, i64)) -> f64 {
    let [x1, y1, x2, y2] = [a.0, a.1, b.0, b.1].map(|degrees| (degrees as f64).to_radians());
    6372.797 * (y1.sin() * y2.sin() + y1.cos() * y2.cos() * (x1 - x2).cos()).min(1.0).acos()
}

fn distance(doc: &Doc, to: [u8; 2]) -> Option<u32> {
    doc.vector.map(|vector| vector.iter().zip(to).map(|(a, b)| u32::from(a.abs_diff(b)).pow(2)).sum())
}

fn edit_distance(a: &[u8], b: &[u8]) -> usize {
    let ([x, rest_a @ ..], [y, rest_b @ ..]) = (a, b) else { return a.len() + b.len() };
    if x == y {
        return edit_distance(rest_a, rest_b);
    }
    1 + edit_distance(rest_a, rest_b).min(edit_distance(rest_a, b)).min(edit_distance(a, rest_b))
}

impl Doc {
    fn random(rng: &mut Rng) -> Doc {
        Doc {
            texts: [0; 2].map(|_| (0..rng.below(5)).map(|_| rng.index(WORDS.len())).collect()),
            tags: (0..rng.below(3)).map(|_| TAGS[rng.index(TAGS.len())]).collect(),
            number: sometimes(rng, |rng| rng.below(40) as i64 - 20),
            point: sometimes(rng, random_point),
            vector: sometimes(rng, random_vector),
        }
    }

    /// Writes the document in place of the key's previous fields, without deleting the key.
    fn write(&self, client: &mut Client, key: &str, is_json: bool) {
        let text = |words: &Vec<usize>| words.iter().map(|word| WORDS[*word].0).collect::<Vec<_>>().join(", the ");
        let quoted = |text: String| if is_json { format!("{text:?}") } else { text };
        let vector =
            |bytes: [u8; 2]| if is_json { format!("{bytes:?}") } else { String::from_utf8(bytes.into()).unwrap() };
        let fields = [
            ("t", Some(quoted(text(&self.texts[0])))),
            ("u", Some(quoted(text(&self.texts[1]).to_ascii_uppercase()))),
            ("g", Some(if is_json { format!("{:?}", self.tags) } else { self.tags.join(" , ").to_ascii_uppercase() })),
            ("n", self.number.map(|number| number.to_string())),
            ("p", self.point.map(|(x, y)| quoted(format!("{x},{y}")))),
            ("v", self.vector.map(vector)),
        ];
        let present = fields.iter().filter_map(|(name, value)| Some((*name, value.as_deref()?)));
        if is_json {
            let members: Vec<_> = present.map(|(name, value)| format!("\"{name}\":{value}")).collect();
            client.call(&["JSON.SET", key, "$", &format!("{{{}}}", members.join(","))]);
        } else {
            client.call(
                &["HSET", key].into_iter().chain(present.flat_map(|(name, value)| [name, value])).collect::<Vec<_>>(),
            );
            let absent = fields.iter().filter(|(_, value)| value.is_none()).map(|(name, _)| *name);
            client.call(&["HDEL", key, "none"].into_iter().chain(absent).collect::<Vec<_>>());
        }
    }
}

fn text_query(rng: &mut Rng) -> Query {
    let (scope, fields): (_, &[usize]) =
        [("", &[0, 1][..]), ("@t:", &[0]), ("@u:", &[1]), ("@t|u:", &[0, 1])][rng.index(4)];
    let ((word, stem), other) = (WORDS[rng.index(WORDS.len())], WORDS[rng.index(WORDS.len())].0);
    type WordTest = Box<dyn Fn(usize, (&str, &str)) -> bool>;
    let any_word = |text: String, test: WordTest| {
        let in_field = move |doc: &Doc, field: usize| doc.texts[field].iter().any(|at| test(field, WORDS[*at]));
        query(format!("({scope}{text})"), move |doc| fields.iter().any(|field| in_field(doc, *field)))
    };
    let (start, end) = (&word[..2], &word[word.len() - 2..]);
    let (slop, in_order) = (rng.index(3), rng.below(2) == 0);
    let near = move |slop: usize, in_order: bool| {
        move |doc: &Doc| {
            let positions = |word| (0..doc.texts[1].len()).filter(move |at| WORDS[doc.texts[1][*at]].0 == word);
            positions(word).any(|a| positions(other).any(|b| a.abs_diff(b) <= slop + 1 && (a < b || !in_order)))
        }
    };
    match rng.below(9) {
        0 | 1 => any_word(word.into(), Box::new(move |field, found| found.0 == word || field == 0 && found.1 == stem)),
        2 => any_word(format!("\"{word}\""), Box::new(move |_, found| found.0 == word)),
        3 => any_word(format!("{start}*"), Box::new(move |_, found| found.0.starts_with(start))),
        4 => any_word(format!("*{end}"), Box::new(move |_, found| found.0.ends_with(end))),
        5 => any_word(format!("*{end}*"), Box::new(move |_, found| found.0.contains(end))),
        6 => any_word(
            format!("%{word}%"),
            Box::new(move |_, found| edit_distance(found.0.as_bytes(), word.as_bytes()) < 2),
        ),
        7 => query(format!("(@u:\"{word} the {other}\")"), near(0, true)),
        _ => query(format!("(@u:({word} {other})=>{{$slop:{slop}; $inorder:{in_order}}})"), near(slop, in_order)),
    }
}

fn leaf_query(rng: &mut Rng, dialect: u64, vector: [u8; 2]) -> Query {
    let (low, tag, other) = (rng.below(40) as i64 - 20, TAGS[rng.index(TAGS.len())], TAGS[rng.index(TAGS.len())]);
    let (high, center) = (low + rng.below(30) as i64, random_point(rng));
    let number = |text: String, test: Box<dyn Fn(i64) -> bool>| query(text, move |doc| doc.number.is_some_and(&test));
    match rng.below(if dialect == 1 { 9 } else { 13 }) {
        0 => query(format!("@g:{{{tag} | {other}}}").replace('-', "\\-"), move |doc| {
            doc.tags.contains(&tag) || doc.tags.contains(&other)
        }),
        1 => query("@g:{gre*}".into(), |doc| doc.tags.iter().any(|tag| tag.starts_with("gre"))),
        2 => number(format!("@n:[({low} {high}]"), Box::new(move |n| low < n && n <= high)),
        3 => number(format!("@n:[-inf ({high}]"), Box::new(move |n| n < high)),
        4 => query(format!("@p:[{} {} 200 km]", center.0, center.1), move |doc| {
            doc.point.is_some_and(|point| kilometers(point, center) <= 200.0)
        }),
        9 => query("ismissing(@n)".into(), |doc| doc.number.is_none()),
        10 => query(format!("@n!={low}"), move |doc| doc.number != Some(low)),
        11 => query("@g:{w'?re*'}".into(), |doc| doc.tags.iter().any(|tag| tag[1..].starts_with("re"))),
        12 => query("@v:[VECTOR_RANGE 9 $v]".into(), move |doc| distance(doc, vector).is_some_and(|d| d <= 9)),
        _ => text_query(rng),
    }
}

fn random_query(rng: &mut Rng, depth: u32, dialect: u64, vector: [u8; 2]) -> Query {
    let kind = if depth == 0 { 0 } else { rng.below(6) };
    if kind < 2 {
        return leaf_query(rng, dialect, vector);
    }
    let [Query(a, is_a), Query(b, is_b)] = [0; 2].map(|_| random_query(rng, depth - 1, dialect, vector));
    match kind {
        2 => query(format!("({a} {b})"), move |doc| is_a(doc) && is_b(doc)),
        3 => query(format!("({a} | {b})"), move |doc| is_a(doc) || is_b(doc)),
        4 => query(format!("(-{a})"), move |doc| !is_a(doc)),
        _ => query(format!("({a} ~{b})"), is_a),
    }
}

/// Runs a random query, and compares its total and its keys with the model.
fn check_query(client: &mut Client, rng: &mut Rng, model: &BTreeMap<String, Doc>) {
    let (dialect, vector) = (1 + rng.below(2), random_vector(rng));
    let Query(mut text, test) = match rng.below(10) {
        0 => query("*".into(), |_| true),
        _ => random_query(rng, 3, dialect, vector),
    };
    let mut expected: Vec<_> = model.iter().filter(|(_, doc)| test(doc)).collect();
    let (order, mut total) = (rng.below(dialect + 1), expected.len());
    let options = match order {
        0 => format!("LIMIT 0 {KEYS} SCORER {}", ["BM25STD", "TFIDF", "BM25", "DISMAX"][rng.index(4)]),
        1 => {
            expected.sort_by_key(|(_, doc)| doc.number.unwrap_or(i64::MAX));
            expected = expected.into_iter().skip(3).take(7).collect();
            "SORTBY n LIMIT 3 7".to_owned()
        }
        _ => {
            expected.retain(|(_, doc)| doc.vector.is_some());
            expected.sort_by_key(|(_, doc)| distance(doc, vector));
            expected.truncate(6);
            (text, total) = (format!("{text}=>[KNN 6 @v $v AS d]"), expected.len());
            "SORTBY d".to_owned()
        }
    };
    let options = format!("{options} NOCONTENT DIALECT {dialect} PARAMS 2 v {}", std::str::from_utf8(&vector).unwrap());
    let reply = client.call(&["FT.SEARCH", "i", &text].into_iter().chain(options.split(' ')).collect::<Vec<_>>());
    let Reply::Array(items) = &reply else { panic!("{text} {options}: {reply:?}") };
    let mut keys: Vec<_> = items[1..].iter().map(Reply::text).collect();
    if order == 0 {
        keys.sort();
    }
    let expected: Vec<_> = expected.into_iter().map(|(key, _)| key.clone()).collect();
    assert_eq!((&items[0], keys), (&Reply::Int(total as i64), expected), "{text} {options}");
}

#[test]
#[ignore = "slow"]
fn search_results_equal_a_brute_force_scan_under_random_writes() {
    let (_server, client) = &mut start("");
    for (seed, key_type, root, algorithm) in [(1, "HASH", "", "FLAT"), (2, "JSON", "$.", "HNSW")] {
        let (mut rng, mut model) = (Rng::new(seed), BTreeMap::new());
        call(
            client,
            &format!(
                "FLUSHALL; FT.CREATE i ON {key_type} PREFIX 1 d: SCHEMA {root}t AS t TEXT {root}u AS u TEXT NOSTEM {root}g \
                 AS g TAG {root}n AS n NUMERIC INDEXMISSING {root}p AS p GEO {root}v AS v VECTOR {algorithm} 6 TYPE INT8 \
                 DIM 2 DISTANCE_METRIC L2"
            ),
        );
        for step in 0..600 {
            let [key, other] = [0; 2].map(|_| format!("d:{}", rng.index(KEYS)));
            // The index first grows, and then shrinks.
            if rng.below(10) < if step < 400 { 8 } else { 2 } {
                let doc = Doc::random(&mut rng);
                doc.write(client, &key, key_type == "JSON");
                model.insert(key, doc);
            } else if let Some(doc) = model.remove(&key) {
                let is_renamed = rng.below(4) == 0;
                call(client, &if is_renamed { format!("RENAME {key} {other}") } else { format!("DEL {key}") });
                model.extend(is_renamed.then_some((other, doc)));
            }
            check_query(client, &mut rng, &model);
        }
        let tags: BTreeSet<_> = model.values().flat_map(|doc| &doc.tags).map(|tag| tag.to_string()).collect();
        assert!(call(client, "FT.TAGVALS i g").list().iter().map(Reply::text).eq(tags));
    }
}
