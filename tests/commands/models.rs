//! Compares commands on seeded random data with simple reference implementations.

use redstart_base::rng::Rng;

use crate::executor::Executor;

/// Returns a word from a small alphabet, so that many words are equal or differ only after their eighth byte.
fn word(prefix: &str, rng: &mut Rng) -> String {
    let parts = ["a", "b", "aaaaaaaa"];
    (0..rng.index(4)).fold(prefix.to_owned(), |word, _| word + parts[rng.index(parts.len())])
}

#[test]
fn sort_with_any_limit_matches_a_stable_sort() {
    let mut rng = Rng::new(1);
    for mode in ["", "ALPHA", "BY w_* ALPHA"].repeat(60) {
        let (mut executor, prefix) = (Executor::new(false), ["", "a-long-common-prefix"][rng.index(2)]);
        let mut items: Vec<(i64, Option<String>, String)> = Vec::new();
        for n in 0..rng.index(60) {
            let (number, key) = (rng.index(40) as i64 - 20, word(prefix, &mut rng));
            let item = match mode {
                "" => (number, Some(format!("{number}.{}", "0".repeat(n % 3))), None),
                "ALPHA" => (0, Some(key), None),
                _ if n % 5 == 0 => (0, None, Some(n)),
                _ => {
                    executor.request(&format!("SET w_{n} '{key}'"));
                    (0, Some(key), Some(n))
                }
            };
            let element = item.2.map_or_else(|| item.1.clone().unwrap(), |n| n.to_string());
            executor.request(&format!("RPUSH list '{element}'"));
            items.push((item.0, item.1, element));
        }
        let (direction, offset, count) = (["ASC", "DESC"][rng.index(2)], rng.index(3) * rng.index(30), rng.index(70));
        items.sort_by(|a, b| {
            let (a, b) = if direction == "ASC" { (a, b) } else { (b, a) };
            (a.0, &a.1).cmp(&(b.0, &b.1))
        });
        for (_, _, element) in items.iter().skip(offset).take(count) {
            executor.request(&format!("RPUSH expected '{element}'"));
        }
        let request = format!("SORT list {mode} {direction} LIMIT {offset} {count}");
        assert_eq!(executor.request(&request).reply, executor.request("LRANGE expected 0 -1").reply, "{request}");
    }
}
