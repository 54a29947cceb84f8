//! Compares the queries that skip work with a plain evaluation of the same query.
//!
//! The index `i` follows random writes, and is asked for short pages. The index `plain` is built afterwards and asked
//! for all matches, so it can skip no document. It sorts and groups by copies of the values that only the keys hold.

use redstart_base::rng::Rng;

use super::{CREATE as CREATE_SMALL, call, found, start};
use crate::harness::{Client, Reply, status, wait_until};

const KEYS: usize = 400;
const WORDS: [&str; 12] = [
    "run",
    "running",
    "sea",
    "seas",
    "boat",
    "Goat",
    "rung",
    "seat",
    "ÄRGER",
    "İstanbul",
    "internationalisation",
    "中文",
];
const SCORERS: [&str; 8] =
    ["BM25STD", "BM25STD.NORM", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE"];

/// Returns a word. The first ones are the most frequent.
fn word(rng: &mut Rng) -> &'static str {
    WORDS[rng.index(WORDS.len()).min(rng.index(WORDS.len()))]
}

fn words(rng: &mut Rng, most: u64, separator: &str) -> String {
    (0..=rng.below(most)).map(|_| word(rng)).collect::<Vec<_>>().join(separator)
}

/// Sets or deletes one field of a document, and a copy of the value by which the field sorts.
fn write_field(client: &mut Client, rng: &mut Rng, is_json: bool, key: &str, field: &str) {
    let value = match field {
        "t" | "u" => words(rng, 6, "·"),
        "g" => words(rng, 3, ","),
        "n" => (rng.below(120) as i64 - 60).to_string(),
        _ => ["1", "0.5", "0.25", "0", "-1"][rng.index(5)].to_owned(),
    };
    // Only the strings of hashes sort without regard to case.
    let copy: String = if is_json { value.clone() } else { value.chars().flat_map(char::to_lowercase).collect() };
    let (value, copy) = match (is_json, field) {
        (false, _) => (value, copy),
        (true, "n") if rng.below(3) == 0 => (format!("[{value},{}]", rng.below(200) as i64 - 100), copy),
        (true, "n" | "s") => (value, copy),
        (true, _) => (format!("\"{value}\""), format!("\"{copy}\"")),
    };
    let command = match (is_json, rng.below(10) == 0) {
        (false, false) => format!("HSET {key} {field} {value} {field}_copy {copy} other 1"),
        (false, true) => format!("HDEL {key} {field} {field}_copy"),
        (true, false) => format!("JSON.MERGE {key} $ {{\"{field}\":{value},\"{field}_copy\":{copy}}}"),
        (true, true) => format!("JSON.MERGE {key} $ {{\"{field}\":null,\"{field}_copy\":null}}"),
    };
    call(client, &command);
}

fn query(rng: &mut Rng, depth: u32, has_text: bool) -> String {
    let low = rng.below(120) as i64 - 70;
    let kind = rng.below(if depth == 0 { 7 } else { 14 });
    let mut operand = || query(rng, depth - 1, has_text);
    match kind {
        7 | 8 => format!("({}·{})", operand(), operand()),
        9 | 10 => format!("({}|{}|{})", operand(), operand(), operand()),
        11 => format!("({}·~{})", operand(), operand()),
        12 => format!("(-{})", operand()),
        13 => format!("(({})=>{{$weight:{}}})", operand(), ["0", "0.1", "3", "1e-200", "1e200"][rng.index(5)]),
        0 => format!("@n:[{low}·{}]", low + rng.below(100) as i64),
        1 => format!("@g:{{{}}}", words(rng, 2, "|")),
        _ if !has_text => format!("@g:{{{}}}", word(rng)),
        2 => format!("@u:{}", word(rng)),
        3 => ["se*", "*oat", "%seal%", "%%rug%%"][rng.index(4)].to_owned(),
        4 => format!("\"{}·{}\"", word(rng), word(rng)),
        _ => word(rng).to_owned(),
    }
}

fn check_search(client: &mut Client, rng: &mut Rng, query: &str, sortable: &[&str]) {
    let (offset, count) = ([0, 0, 7][rng.index(3)], 1 + rng.index(8));
    let options = format!("NOCONTENT WITHSCORES WITHSORTKEYS DIALECT 2 SCORER {}", SCORERS[rng.index(SCORERS.len())]);
    let (field, direction) = (sortable[rng.index(sortable.len())], ["ASC", "DESC"][rng.index(2)]);
    let is_sorted = rng.below(5) < 2;
    let order = |suffix: &str| if is_sorted { format!(" SORTBY {field}{suffix} {direction}") } else { String::new() };
    let command = format!("FT.SEARCH i {query} {options}{} LIMIT {offset} {count}", order(""));
    let all = call(client, &format!("FT.SEARCH plain {query} {options}{} LIMIT 0 {KEYS}", order("_copy")));
    let page = all.list()[1..].iter().skip(3 * offset).take(3 * count);
    let expected: Vec<_> = all.list()[..1].iter().chain(page).cloned().collect();
    assert_eq!(call(client, &command).list(), expected, "{command}");
}

fn check_aggregation(client: &mut Client, query: &str) {
    let reducers = "REDUCE COUNT 0 AS c REDUCE AVG 1 @n AS mean";
    for (steps, plain_steps) in [
        (format!("GROUPBY 1 @g {reducers}"), format!("LOAD 6 g_copy AS g n_copy AS n GROUPBY 1 @g {reducers}")),
        (
            "LOAD 3 __key g n LIMIT 2 9".to_owned(),
            "LOAD 7 __key g_raw AS g n_copy AS n SORTBY 1 @__key LIMIT 2 9".to_owned(),
        ),
    ] {
        let expected = call(client, &format!("FT.AGGREGATE plain {query} {plain_steps} DIALECT 2"));
        assert_eq!(call(client, &format!("FT.AGGREGATE i {query} {steps} DIALECT 2")), expected, "{query} {steps}");
    }
}

fn compare_with_plain_evaluation(seed: u64, is_json: bool, has_text: bool) {
    let ((_server, client), rng) = (&mut start(""), &mut Rng::new(seed));
    let (key_type, root) = if is_json { ("JSON", "$.") } else { ("HASH", "") };
    let (score, text) = match has_text {
        true => (format!(" SCORE_FIELD {root}s"), "$t AS t TEXT WEIGHT 2 SORTABLE $u AS u TEXT "),
        false => (String::new(), ""),
    };
    let schema = format!("{text}$g AS g TAG SEPARATOR , SORTABLE $n AS n NUMERIC").replace('$', root);
    let definition = format!("ON {key_type} PREFIX 1 d:{score} SCHEMA {schema}");
    call(client, &format!("DEBUG SET-ACTIVE-EXPIRE 0; FT.CREATE i {definition}"));

    // Temporary documents leave a gap in the ids, so that the others lie in several windows of the score bounds.
    let create = if is_json { "'JSON.SET','d:x'..n,'$','{}'" } else { "'HSET','d:x'..n,'other',1" };
    let for_gap = |arguments: &str| format!("EVAL for·n=1,4000·do·redis.call({arguments})·end 0");
    for number in 0..KEYS {
        if number == KEYS / 2 {
            call(client, &for_gap(create));
        }
        for field in ["t", "u", "g", "n", "s"] {
            write_field(client, rng, is_json, &format!("d:{number}"), field);
        }
    }
    call(client, &for_gap("'DEL','d:x'..n"));
    for _ in 0..KEYS {
        let key = format!("d:{}", rng.index(KEYS));
        match rng.index(6) {
            5 if rng.below(3) == 0 => _ = call(client, &format!("DEL {key}")),
            field => write_field(client, rng, is_json, &key, ["t", "u", "g", "n", "s", "n"][field]),
        }
    }
    let copies = "$t_copy AS t_copy TAG NOINDEX $g_copy AS g_copy TAG NOINDEX $g AS g_raw TAG NOINDEX \
                  $n_copy AS n_copy NUMERIC NOINDEX";
    call(client, &format!("FT.CREATE plain {definition} {}", copies.replace('$', root)));
    let is_complete = [status("indexing"), Reply::Int(0)];
    wait_until("the scan ends", || call(client, "FT.INFO plain").list().windows(2).any(|pair| pair == is_complete));
    // Expired keys stay in both indexes, and every shortcut must hide them.
    (0..KEYS).step_by(9).for_each(|number| _ = call(client, &format!("PEXPIRE d:{number} 1")));
    call(client, "DEBUG SLEEP 0.002");

    for round in 0..250 {
        let query = if round % 6 == 0 { "*".to_owned() } else { query(rng, round % 3, has_text) };
        check_search(client, rng, &query, if has_text { &["n", "g", "t"] } else { &["n", "g"] });
        if !is_json && round % 5 == 0 {
            check_aggregation(client, &query);
        }
    }
}

#[test]
#[ignore = "slow"]
fn search_shortcuts_equal_a_plain_evaluation_for_hashes() {
    compare_with_plain_evaluation(1, false, true);
}

#[test]
#[ignore = "slow"]
fn search_shortcuts_equal_a_plain_evaluation_for_json() {
    compare_with_plain_evaluation(2, true, true);
}

#[test]
#[ignore = "slow"]
fn search_shortcuts_equal_a_plain_evaluation_without_text() {
    compare_with_plain_evaluation(3, false, false);
}

#[test]
fn search_analyses_unchanged_text_again_if_its_language_or_the_schema_changes() {
    let (_server, client) = &mut start("");
    let count =
        |client: &mut Client, query: &str| call(client, &format!("FT.SEARCH i {query} LIMIT 0 0")).list()[0].clone();
    call(client, "FT.CREATE i LANGUAGE_FIELD l SCHEMA t TEXT; HSET d t running u boats l german");
    assert_eq!(count(client, "run"), Reply::Int(0));
    call(client, "HSET d l english");
    assert_eq!(count(client, "run"), Reply::Int(1));
    call(client, "FT.ALTER i SCHEMA ADD u TEXT");
    assert_eq!(count(client, "run·boat"), Reply::Int(1));
}

/// An unseeded XXH3 ignores the second eight bytes of a 32-byte value with this start.
#[test]
fn changed_text_is_indexed_again_even_if_a_public_hash_of_it_is_equal() {
    let (_server, client) = &mut start("");
    let script = "for _, word in ipairs({'hello', 'world'}) do \
                  redis.call('HSET', 'd:1', 't', '\\184\\254l9#\\164K\\190 ' .. word .. '  and sixteen more') end";
    call(client, CREATE_SMALL);
    assert_eq!(client.call(&["EVAL", script, "0"]), Reply::Nil);
    assert_eq!([found(client, "hello"), found(client, "world")], ["", "d:1"]);
}

#[test]
fn dropped_index_causes_no_eviction() {
    let (_server, client) = &mut start("maxmemory-policy allkeys-lru\n");
    let script = "for n = 1, 1000 do local tags = {} for k = 1, 50 do tags[k] = n .. 'x' .. k end \
                  redis.call('HSET', 'd:' .. n, 'g', table.concat(tags, ',')) end";
    call(client, CREATE_SMALL);
    assert_eq!(client.call(&["EVAL", script, "0"]), Reply::Nil);
    let limit = client.info("used_memory").parse::<u64>().unwrap() + 200_000;
    call(client, &format!("CONFIG SET maxmemory {limit}; MULTI; FT.DROPINDEX i; SETRANGE big 700000 x; EXEC"));
    wait_until("the index to be freed", || client.info("lazyfreed_objects") != "0");
    assert_eq!(client.info("evicted_keys"), "0");
}

#[test]
fn search_union_of_ranges_matches_and_scores_like_separate_ranges() {
    let ((_server, client), rng) = (&mut start(""), &mut Rng::new(1));
    call(client, "FT.CREATE i ON JSON SCHEMA $.t AS t TEXT $.n AS n NUMERIC $.m AS m NUMERIC");
    for key in 0..150 {
        let [a, b, m] = [(); 3].map(|()| rng.below(100));
        call(client, &format!("JSON.SET d:{key} $ {{\"t\":\"{}\",\"n\":[{a},{b}],\"m\":{m}}}", words(rng, 3, "·")));
    }
    for round in 0..120 {
        let mut clauses = Vec::new();
        for _ in 0..2 + rng.below(12) {
            let (field, low, open) = (["n", "m"][rng.index(1 + round % 2)], rng.below(100), ["", "("][rng.index(2)]);
            clauses.push(format!("@{field}:[{open}{low}·{}]", low + rng.below(12)));
        }
        clauses.extend((round % 3 == 0).then(|| word(rng).to_owned()));
        // The planner does not look for ranges inside an intersection.
        let separate: Vec<_> = clauses.iter().map(|clause| format!("({clause}·-@m:[-1·-1])")).collect();
        let (filter, scorer) =
            (["", "@m:[0·9]·", "@t:sea·"][rng.index(3)], ["BM25STD", "DOCSCORE", "DISMAX"][rng.index(3)]);
        let [merged, separate] = [clauses, separate].map(|clauses| {
            let query = format!("{filter}({})", clauses.join("|"));
            call(client, &format!("FT.SEARCH i {query} NOCONTENT WITHSCORES SCORER {scorer} DIALECT 2 LIMIT 0 150"))
        });
        assert_eq!(merged, separate, "{round}");
    }
}

#[test]
fn search_ranking_by_length_follows_writes_and_equals_ranking_all_matches() {
    for score in ["1", "0"] {
        let ((_server, client), rng) = (&mut start(""), &mut Rng::new(2));
        call(client, &format!("FT.CREATE i SCORE {score} SCHEMA t TEXT g TAG n NUMERIC"));
        for round in 0..6 {
            for _ in 0..200 {
                let (key, text, n) = (rng.below(300), words(rng, 1 + 2 * round, "·"), rng.below(9));
                match rng.below(20) {
                    0 | 1 => call(client, &format!("DEL d:{key}")),
                    2 => call(client, &format!("HDEL d:{key} t")),
                    _ => call(client, &format!("HSET d:{key} t {text} g g{} n {n}", n % 2)),
                };
            }
            for (query, scorer) in ["*", "@g:{g0}", "@n:[2·8]", "@g:{g0}·-@n:[2·2]"]
                .into_iter()
                .zip(["BM25STD"; 4])
                .chain(SCORERS.map(|scorer| ("*", scorer)))
            {
                let request = format!("FT.SEARCH i {query} NOCONTENT WITHSCORES SCORER {scorer} DIALECT 2 LIMIT 0");
                let all = call(client, &format!("{request} 300"));
                for count in [1, 3, 20] {
                    assert_eq!(
                        call(client, &format!("{request} {count}")).list(),
                        &all.list()[..=2 * count],
                        "{request}"
                    );
                }
            }
        }
    }
}

#[test]
fn search_large_values_are_indexed_again_when_they_change() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i ON JSON SCHEMA $.g AS g TAG $.n AS n NUMERIC INDEXMISSING");
    // The shorter arrays are packed, and the longer ones are trees.
    for len in [100, 1000] {
        let list = |item: fn(usize) -> String| (0..len).map(item).collect::<Vec<_>>().join(",");
        let (tags, numbers) = (list(|n| format!("\"tag{n}\"")), list(|n| format!("{n}.5")));
        call(client, &format!("JSON.SET d $ {{\"other\":1,\"g\":[{tags}],\"n\":[{numbers}]}}"));
        for (change, query, expected) in [
            ("JSON.NUMINCRBY d $.other 1", "@g:{tag70}·@n:[70·71]", "d"),
            ("JSON.SET d $.g[70] \"new70\"", "@g:{new70}·-@g:{tag70}·@n:[70·71]", "d"),
            ("JSON.NUMINCRBY d $.n[70] 1", "@n:[70·71]", ""),
            ("JSON.ARRAPPEND d $.n -3", "@g:{new70}·@n:[-3·-3]", "d"),
            ("JSON.DEL d $.n", "ismissing(@n)", "d"),
            (format!("JSON.SET d $.n [{numbers}]").as_str(), "@n:[70·71]·-ismissing(@n)", "d"),
            ("JSON.ARRAPPEND d $.n true", "*", ""),
            ("JSON.ARRPOP d $.n", "@g:{new70}·@n:[70·71]", "d"),
        ] {
            call(client, change);
            assert_eq!(found(client, query), expected, "{change}");
        }
    }
}

#[test]
fn search_groups_by_length_count_as_index_memory() {
    let (_server, client) = &mut start("");
    call(client, CREATE_SMALL);
    for n in 0..200 {
        call(client, &format!("HSET d:{n} t sea{}", "·boat".repeat(n % 5)));
    }
    let memory = |client: &mut Client| client.info("mem_search_indexes").parse::<usize>().unwrap();
    let before = memory(client);
    call(client, "FT.SEARCH i * NOCONTENT LIMIT 0 1");
    assert!(memory(client) > before);
}

#[test]
fn search_follows_json_writes_at_and_beside_the_indexed_paths() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i ON JSON SCORE_FIELD $.score SCHEMA $.list[*].tag AS g TAG $.list[0].n AS n NUMERIC");
    call(client, r#"JSON.SET d $ {"visits":0,"score":1,"list":[{"tag":"x","n":1,"m":1},{"tag":"y","n":2}]}"#);
    for (change, query, expected) in [
        ("JSON.NUMINCRBY d $.visits 1", "@g:{x}·@n:[1·1]", "d"),
        ("JSON.DEL d $.list[0].m", "@g:{x}·@n:[1·1]", "d"),
        ("JSON.NUMINCRBY d $..n 4", "@n:[5·5]", "d"),
        ("JSON.STRAPPEND d list[0].tag \"z\"", "@g:{xz}", "d"),
        ("JSON.ARRPOP d $.list 0", "@n:[6·6]·-@g:{xz}", "d"),
        ("MULTI; JSON.SET d $.list[0].n 7; JSON.NUMINCRBY d $.visits 1; EXEC", "@n:[7·7]", "d"),
        ("JSON.MERGE d $.list[0] {\"n\":true}", "*", ""),
        ("JSON.NUMINCRBY d $.visits 1", "*", ""),
        ("JSON.DEL d $.*[0].n", "@g:{y}", "d"),
        ("FT.ALTER i SKIPINITIALSCAN SCHEMA ADD $.list[0].tag AS b TAG; JSON.NUMINCRBY d $.visits 1", "@b:{y}", "d"),
    ] {
        call(client, change);
        assert_eq!(found(client, query), expected, "{change}");
    }
    let reply = call(client, "JSON.SET d $.score 0.5; FT.SEARCH i * NOCONTENT WITHSCORES SCORER DOCSCORE");
    assert_eq!(reply.list()[2].text(), "0.5");
}
