//! Queries that are small compared with their work or their intermediate results. Each server has a cap on its memory.

use std::process::Command;

use crate::harness::{Client, Reply, Server, bulk, error, status};

/// Starts a server with the index `i` and the document `d`, and without a default time limit.
fn start(options: &str, text: &str) -> (Server, Client) {
    let server = Server::with_config("save \"\"\nsearch-timeout 0\n");
    let mut client = server.client();
    let create = format!("FT.CREATE i {options}SCHEMA t TEXT g TAG SEPARATOR ;");
    assert_eq!(client.call(&create.split(' ').collect::<Vec<_>>()), status("OK"));
    assert_eq!(client.call(&["HSET", "d", "t", text]), Reply::Int(1));
    let cap = (kilobytes(&server, "VmSize") << 10) + (512 << 20);
    let arguments = [format!("--pid={}", server.pid()), format!("--as={cap}")];
    assert!(Command::new("prlimit").args(arguments).status().unwrap().success());
    (server, client)
}

fn kilobytes(server: &Server, field: &str) -> u64 {
    server.proc_status(field).parse().unwrap()
}

fn run(client: &mut Client, command: &str, query: &str, options: &str) -> Reply {
    let words = [command, "i", query, "DIALECT", "2"].into_iter().chain(options.split_whitespace());
    client.call(&words.collect::<Vec<_>>())
}

/// Asserts that each query finds the document, and that none raises the server's peak memory by 32 MiB.
#[track_caller]
fn assert_found_in_little_memory((server, mut client): (Server, Client), queries: &[(String, &str)]) {
    let before = kilobytes(&server, "VmHWM");
    for (query, options) in queries {
        let shown: String = query.chars().take(30).collect();
        let reply = run(&mut client, "FT.SEARCH", query, options);
        assert_eq!(reply.list()[..2], [Reply::Int(1), bulk("d")], "{shown} {options}");
        let growth = kilobytes(&server, "VmHWM").saturating_sub(before);
        assert!(growth < 32 << 10, "{shown} {options}: {growth} kB");
    }
}

#[test]
fn search_phrase_that_repeats_a_word_shares_its_positions() {
    let phrase = |words| format!("\"{}\"", "0 ".repeat(words));
    let queries = [(phrase(10_000), "NOCONTENT"), (phrase(2000), "HIGHLIGHT SUMMARIZE")];
    assert_found_in_little_memory(start("", &"0 ".repeat(50_000)), &queries);
}

#[test]
fn search_operators_and_scorers_share_the_positions_of_a_repeated_word() {
    let distinct_unions = (0..1000).map(|n| format!("(00|x{n}) ")).collect();
    let queries = [
        ("00 ".repeat(1000), "NOCONTENT SLOP 0"),
        ("00 ".repeat(1000), "NOCONTENT INORDER"),
        ("00 ".repeat(1000), "NOCONTENT SCORER TFIDF"),
        (["00"; 1000].join("|"), "NOCONTENT SCORER BM25"),
        (format!("({}) 00", ["00"; 1000].join("|")), "NOCONTENT SLOP 1"),
        (distinct_unions, "NOCONTENT SLOP 1"),
        (format!("~\"{}\"", "00 ".repeat(1000)), "NOCONTENT"),
        (format!("{}00{}", "(00 00 00 00 ".repeat(100), ")".repeat(100)), "NOCONTENT SLOP 1"),
        ("00* *00 %00% w'0?' $p ".repeat(200), "NOCONTENT SLOP 0 INORDER PARAMS 2 p 00"),
    ];
    assert_found_in_little_memory(start("", &"00 ".repeat(50_000)), &queries);
}

#[test]
#[ignore = "slow"]
fn search_chinese_phrase_that_repeats_a_word_shares_its_positions() {
    let queries = [(format!("\"{}\"", "猫,".repeat(2000)), "NOCONTENT SCORER TFIDF")];
    assert_found_in_little_memory(start("LANGUAGE chinese ", &"猫,".repeat(10_000)), &queries);
}

#[test]
#[ignore = "slow"]
fn search_timeout_interrupts_the_work_within_one_document() {
    // Every run of the word is one too short for the phrase, which shows only at the end of the run.
    let (_server, client) = &mut start("", &format!("{}1 ", "0 ".repeat(3999)).repeat(20));
    let phrase = format!("\"{}\"", "0 ".repeat(4000));
    // An optional operand is evaluated only for the score.
    let optional = format!("~{phrase}");
    assert_eq!(client.call(&["CONFIG", "SET", "search-on-timeout", "return"]), status("OK"));
    let partial = run(client, "FT.SEARCH", &format!("-{phrase}"), "NOCONTENT TIMEOUT 100");
    assert_eq!(partial.list(), [Reply::Int(0)], "an interrupted phrase must not count as absent");
    assert_eq!(client.call(&["CONFIG", "SET", "search-on-timeout", "fail"]), status("OK"));
    for (command, query, options) in [
        ("FT.SEARCH", &phrase, "NOCONTENT TIMEOUT 100"),
        ("FT.SEARCH", &optional, "NOCONTENT TIMEOUT 100"),
        ("FT.SEARCH", &optional, "NOCONTENT SCORER BM25STD.NORM TIMEOUT 100"),
        ("FT.AGGREGATE", &optional, "ADDSCORES TIMEOUT 100"),
    ] {
        assert_eq!(run(client, command, query, options), error(crate::search::TIMEOUT), "{command} {options}");
    }
}

#[test]
#[ignore = "slow"]
fn search_fails_if_the_terms_of_its_patterns_need_too_much_memory() {
    // Each pattern stands for 2 MB of terms.
    let terms: Vec<_> = (0..20).map(|n| format!("aa{n}{}", "0".repeat(100_000))).collect();
    let (_server, client) = &mut start("", &terms.join(" "));
    assert_eq!(client.call(&["HSET", "d", "g", &terms.join(";")]), Reply::Int(1));
    for operand in ["aa* ", "w'a*' ", "@g:{aa*} "] {
        assert_eq!(run(client, "FT.SEARCH", &operand.repeat(10), "NOCONTENT").list(), [Reply::Int(1), bulk("d")]);
        for command in ["FT.SEARCH", "FT.AGGREGATE"] {
            let reply = run(client, command, &operand.repeat(1000), "");
            assert!(reply.text().starts_with("The terms of the query need more than 128 MiB"), "{operand}{reply:?}");
        }
    }
}

#[test]
fn search_synonyms_count_for_the_limits_of_explain() {
    let (_server, client) = &mut start("", "x");
    let words: Vec<_> = (0..10_000).map(|n| format!("w{n}")).collect();
    let update = ["FT.SYNUPDATE", "i", "large"].into_iter().chain(words.iter().map(String::as_str));
    assert_eq!(client.call(&update.collect::<Vec<_>>()), status("OK"));
    assert_eq!(client.call(&["FT.SYNUPDATE", "i", "small", "x", "y"]), status("OK"));
    assert_eq!(run(client, "FT.EXPLAIN", &"x ".repeat(5000), "TIMEOUT 10"), error(crate::search::TIMEOUT));

    // The line of each synonym repeats the name of the field.
    let name = "f".repeat(100_000);
    assert_eq!(client.call(&["FT.ALTER", "i", "SCHEMA", "ADD", &name, "TEXT"]), status("OK"));
    assert_eq!(run(client, "FT.EXPLAIN", &format!("@{name}:w1"), ""), error("ERR the query is too large to explain"));
}

#[test]
fn search_highlighting_stops_at_the_output_buffer_limit() {
    let (server, client) = &mut start("", &format!("x{}", " ".repeat(200_000)));
    assert_eq!(client.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0"]), status("OK"));
    let names: String = (0..2000).map(|n| format!(" t AS t{n}")).collect();
    client.send(&format!("FT.SEARCH i x HIGHLIGHT RETURN 6000{names}").split(' ').collect::<Vec<_>>());
    client.read_until_closed();
    assert_eq!(server.client().info("client_output_buffer_limit_disconnections"), "1");
}

#[test]
fn search_refuses_long_tags_and_separators_before_it_writes_them() {
    let (server, client) = &mut start("", &"x 1 2 3 4 5 6 7 8 9 ".repeat(100));
    let (before, long) = (kilobytes(server, "VmHWM"), "-".repeat(1 << 20));
    for options in [format!("HIGHLIGHT TAGS {long} >"), format!("SUMMARIZE FRAGS 100 SEPARATOR {long}")] {
        let reply = run(client, "FT.SEARCH", "x", &options);
        assert!(reply.text().starts_with("HIGHLIGHT and SUMMARIZE add more than 64 MiB"), "{reply:?}");
    }
    assert!(kilobytes(server, "VmHWM") < before + (32 << 10));
}

#[test]
fn search_memory_follows_maxmemory_and_a_full_server_still_answers() {
    let (server, client) = &mut start("", "x");
    let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let mut call = |text: &str| client.call(&words(text).iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(call("FT.ALTER i SCHEMA ADD v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"), status("OK"));
    for n in 0..40 {
        assert_eq!(call(&format!("HSET d{n} t y v abcd other {}", "-".repeat(40_000))), Reply::Int(3));
    }
    assert_eq!(call("CONFIG SET maxmemory 1"), status("OK"));
    let (before, long) = (kilobytes(server, "VmHWM"), "-".repeat(4 << 20));
    let doubled = |times| format!("APPLY 'x' AS s{}", " APPLY format('%s%s',@s,@s) AS s".repeat(times));
    let repeats: String = (0..100).map(|n| format!(" other AS o{n}")).collect();
    for request in [
        format!("FT.AGGREGATE i y {}", doubled(22)),
        format!("FT.AGGREGATE i y {} LIMIT 0 1", doubled(26)),
        format!("FT.AGGREGATE i y LOAD 1 __key {} GROUPBY 2 @__key @s", doubled(22)),
        format!("FT.HYBRID i SEARCH y VSIM @v $v {} LIMIT 0 20 PARAMS 2 v abcd", doubled(23)),
        format!("FT.SEARCH i y LIMIT 0 40 HIGHLIGHT TAGS {long} >"),
        format!("FT.SEARCH i y LIMIT 0 40 RETURN 3 t AS {long}"),
        format!("FT.SEARCH i y LIMIT 0 40 RETURN 300{repeats}"),
    ] {
        let reply = call(&request);
        assert!(matches!(&reply, Reply::Error(_)) && reply.text().contains("more than 64 MiB"), "{}", &request[..40]);
    }
    assert!(kilobytes(server, "VmHWM") < before + (384 << 10));
    assert_eq!(call("FT.AGGREGATE i y LOAD *").list().len(), 41);
    assert_eq!(call("FT.SEARCH i y LIMIT 0 40 HIGHLIGHT RETURN 2 t other").list().len(), 81);

    // Each cursor holds 48 MiB.
    let cursor = format!("FT.AGGREGATE i y LOAD 1 __key {} SORTBY 1 @__key MAX 12 WITHCURSOR COUNT 1", doubled(21));
    (0..2).for_each(|_| assert_eq!(call(&cursor).list().len(), 2));
    assert_eq!(call(&cursor), error("Too many open cursors: the limit is 4096 cursors or 128 MiB"));
}

#[test]
fn search_groups_may_take_64_mib_or_half_of_maxmemory() {
    let (_server, client) = &mut start("", "x");
    for n in 0..40 {
        assert_eq!(client.call(&["HSET", &format!("d{n}"), "t", "y"]), Reply::Int(1));
    }
    for (maxmemory, doublings, fits) in [("64mb", 18, true), ("64mb", 20, false), ("400mb", 20, true)] {
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", maxmemory]), status("OK"));
        let steps = " APPLY format('%s%s',@s,@s) AS s".repeat(doublings);
        let options = format!("LOAD 1 __key APPLY 'x' AS s{steps} GROUPBY 2 @__key @s GROUPBY 0 REDUCE COUNT 0");
        let reply = run(client, "FT.AGGREGATE", "y", &options);
        if fits {
            assert_eq!(reply.list()[1].list()[1], bulk("40"));
        } else {
            assert!(reply.text().contains("64 MiB") && reply.text().contains("A higher maxmemory"), "{reply:?}");
        }
    }
}
