//! Search in Chinese text: segmentation of documents and queries, old snapshots, replicas, and the cost of the dictionary.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, TempDir, binary, status, wait_until};

const CONFIG: &str = "save \"\"\nrepl-diskless-sync-delay 0\nsearch-timeout 0\n";

/// The texts of `d:1` to `d:9`.
const TEXTS: [&str; 9] = [
    "无线蓝牙耳机，降噪效果很好，续航三十小时",
    "不锈钢保温杯，容量很大，适合户外旅行",
    "这款iPhone15手机的电池很耐用，屏幕也很清晰。",
    "儿童运动鞋，鞋底柔软，孩子很喜欢！",
    "耳机收到了，音质不错，就是快递有点慢",
    "机械键盘手感舒服，快递第二天就到了",
    "wireless keyboard",
    "「蘋果電腦」ＵＳＢ接口\u{3000}２０２４年、重1.5公斤 wi\\-fi",
    "中华人民共和国成立了",
];

/// Queries, each with the numbers of the texts that it finds.
const QUERIES: &[(&str, &str)] = &[
    ("耳机", "15"),
    // Text 6 has both characters, but not the word.
    ("手机", "3"),
    ("冰箱", ""),
    ("keyboard", "7"),
    ("耳机 快递", "5"),
    ("屏幕|键盘", "36"),
    ("快递 -耳机", "6"),
    ("@t:旅行", "2"),
    // Several words without spaces, or with full-width punctuation.
    ("快递耳机", "5"),
    ("无线蓝牙耳机", "1"),
    ("耳机，快递？", "5"),
    ("耳机 -音质快递", "1"),
    // Compounds and the words in them.
    ("保温杯", "2"),
    ("保温", "2"),
    ("华人 共和国", "9"),
    ("\"蓝牙耳机\"", "1"),
    ("\"耳机蓝牙\"", ""),
    ("\"无线耳机\"", ""),
    ("\"耳机。降噪\"", "1"),
    ("\"保温杯 容量\"", "2"),
    ("\"不锈钢保温\"", "2"),
    ("\"人民共和国成立\"", "9"),
    ("(保温杯 容量)=>{$slop:0;$inorder:true}", "2"),
    ("(容量 保温杯)=>{$slop:0;$inorder:true}", ""),
    ("耳*", "15"),
    ("无线蓝*", "1"),
    ("无线耳*", ""),
    ("*牙耳机", "1"),
    ("%保暖杯%", "2"),
    // Latin words and numbers.
    ("IPHONE15", "3"),
    ("iphone15手机", "3"),
    ("iph*", "3"),
    ("usb 2024", "8"),
    ("ｕｓｂ接口", "8"),
    ("\"1.5公斤\"", "8"),
    ("wi\\-fi", "8"),
    ("ｕｓｂ接*", "8"),
    // Traditional and simplified characters match each other.
    ("蘋果 電腦", "8"),
    ("\"蘋果電腦\"", "8"),
    ("電*", "8"),
    ("苹果", "8"),
    ("电脑苹果", "8"),
    ("\"果电脑\"", "8"),
    ("脑", "8"),
    ("藍牙耳機", "1"),
    // Characters and phrases inside words.
    ("机", "1356"),
    ("机 -耳", "36"),
    ("快递盘", "6"),
    ("\"牙耳\"", "1"),
    ("\"耳牙\"", ""),
    ("温杯容", "2"),
    // Adjacent characters do not match separately inside other words.
    ("屏池", ""),
    ("屏 池", "3"),
    // The slop counts parts, not characters.
    ("(无线 耳机)=>{$slop:1}", "1"),
    ("\"无线 耳机\"=>{$slop:1}", "1"),
    ("(线 耳机)=>{$slop:1;$inorder:true}", "1"),
    ("(线 耳机)=>{$slop:0}", ""),
    ("(耳机 线)=>{$inorder:true}", ""),
];

#[track_caller]
fn create(client: &mut Client, options: &str) {
    let command = format!("FT.CREATE i {options} SCHEMA t TEXT");
    assert_eq!(client.call(&command.split_whitespace().collect::<Vec<_>>()), status("OK"));
}

/// Starts a server with the texts in the index `i`. The field `l` has their language.
fn start(options: &str) -> (Server, Client) {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    create(&mut client, options);
    for (number, text) in (1..).zip(TEXTS) {
        let language = if text.is_ascii() { "english" } else { "chinese" };
        assert_eq!(client.call(&["HSET", &format!("d:{number}"), "t", text, "l", language]), Reply::Int(2));
    }
    (server, client)
}

/// Returns the numbers of the texts that a query finds, in ascending order.
#[track_caller]
fn found(client: &mut Client, query: &str, options: &[&str]) -> String {
    let reply = client.call(&[&["FT.SEARCH", "i", query, "NOCONTENT"], options].concat());
    let mut numbers: Vec<_> = reply.list()[1..].iter().map(|key| key.text().replace("d:", "")).collect();
    numbers.sort();
    numbers.concat()
}

#[track_caller]
fn assert_queries(client: &mut Client, options: &[&str]) {
    let results = QUERIES.iter().map(|(query, expected)| (query, expected, found(client, query, options)));
    let wrong: Vec<_> = results.filter(|(_, expected, found)| *expected != found).collect();
    assert!(wrong.is_empty(), "query, expected and found with {options:?}: {wrong:?}");
}

#[test]
#[ignore = "slow"]
fn search_chinese_index_finds_words_inside_sentences() {
    let (_server, client) = &mut start("LANGUAGE chinese");
    for options in [&[][..], &["DIALECT", "2"], &["LANGUAGE", "chinese"], &["VERBATIM"]] {
        assert_queries(client, options);
    }
    assert_eq!(found(client, "$q", &["PARAMS", "2", "q", "快递 耳机", "DIALECT", "2"]), "5");
    assert_eq!(found(client, "耳机 ， \"。\" 快递", &[]), "5");
    assert_eq!(found(client, "快递耳机", &["LANGUAGE", "english"]), "");
    assert_eq!(client.call(&["FT.SYNUPDATE", "i", "g", "耳机", "耳麦"]), status("OK"));
    assert_eq!(found(client, "蓝牙耳麦", &[]), "1");
    let reply = client.call(&["FT.SEARCH", "i", &"耳机".repeat(100_001)]);
    assert_matches!(&reply, Reply::Error(text) if text.contains("operands"), "{reply:?}");
}

#[test]
fn search_chinese_documents_name_their_language_in_a_field() {
    let (_server, client) = &mut start("LANGUAGE_FIELD l");
    assert_queries(client, &[]);
    assert_queries(client, &["LANGUAGE", "chinese"]);
    assert_eq!(found(client, "keyboards", &[]), "7");
    // A document in another language is not segmented, and is still found by its whole text.
    client.call(&["HSET", "d:1", "l", "english", "t", "无线蓝牙耳机"]);
    for (query, expected) in [("耳机", "5"), ("无线蓝牙耳机", "1"), ("\"无线蓝牙耳机\"", "1"), ("无线蓝*", "1")]
    {
        assert_eq!(found(client, query, &["LANGUAGE", "chinese"]), expected, "{query}");
    }
}

#[test]
fn search_chinese_stop_words_are_whole_words() {
    let (_server, client) = &mut start("LANGUAGE chinese STOPWORDS 2 的 杯");
    for (query, expected) in [("的", ""), ("蓝牙的耳机", "1"), ("\"手机电池\"", "3"), ("\"保温容量\"", "")]
    {
        assert_eq!(found(client, query, &[]), expected, "{query}");
    }
}

#[test]
fn search_chinese_index_that_was_saved_without_segmentation_finds_words() {
    // Release b55a9584 saved the texts in an index with `LANGUAGE chinese`, which it had loaded from a snapshot.
    let dir = TempDir::new();
    std::fs::write(dir.join("dump.rdb"), include_bytes!("../../data/search/chinese.rdb")).unwrap();
    let server = Server::in_dir(dir, CONFIG);
    assert_queries(&mut server.client(), &[]);
    assert!(!server.log().contains("no effect"), "{}", server.log());
}

#[test]
#[ignore = "slow"]
fn search_chinese_replica_gives_the_scores_of_its_master() {
    let (server, master) = &mut start("LANGUAGE chinese");
    let replica = Server::with_config(&format!("{CONFIG}replicaof 127.0.0.1 {}\n", server.port));
    let replica = &mut replica.client();
    wait_until("the full sync", || replica.info("master_link_status") == "up");
    master.call(&["HSET", "d:0", "t", "保温杯和蓝牙耳机一起寄来了"]);
    wait_until("the write", || found(replica, "保温杯", &[]) == "02");
    for (query, _) in QUERIES {
        let command = ["FT.SEARCH", "i", query, "WITHSCORES", "NOCONTENT"];
        assert_eq!(replica.call(&command), master.call(&command), "{query}");
    }
}

/// Starts a server with a Chinese index of `texts`, each of which is its own key.
fn start_with(texts: &[&str]) -> (Server, Client) {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    create(&mut client, "LANGUAGE chinese");
    texts.iter().for_each(|text| assert_eq!(client.call(&["HSET", text, "t", text]), Reply::Int(1)));
    (server, client)
}

/// Returns the texts that a query finds, in the order of their scores and with the matches in brackets.
#[track_caller]
fn highlighted(client: &mut Client, query: &str, options: &[&str]) -> Vec<String> {
    let reply = client.call(&[&["FT.SEARCH", "i", query, "HIGHLIGHT", "TAGS", "[", "]"], options].concat());
    reply.list()[1..].chunks(2).map(|result| result[1].list()[1].text()).collect()
}

#[test]
#[ignore = "slow"]
fn search_chinese_quoted_characters_find_exactly_the_texts_that_contain_them() {
    let texts = [
        "研究生命的起源",
        "研究生物理成绩很好",
        "中华人民共和国和服务员",
        "哈哈哈好哈哈好好哈哈哈哈好",
        "命源生起𠮷人华",
    ];
    let (_server, client) = &mut start_with(&texts);
    let characters: Vec<_> = texts.concat().chars().collect();
    for run in (1..=10).flat_map(|len| characters.windows(len)).map(String::from_iter) {
        let mut expected: Vec<_> = texts.into_iter().filter(|text| text.contains(&run)).collect();
        expected.sort_unstable();
        assert_eq!(found(client, &format!("\"{run}\""), &[]), expected.concat(), "{run}");
    }
}

#[test]
fn search_chinese_whole_words_rank_first() {
    let (_server, client) = &mut start_with(&["花园花朵花瓶", "昨天下午我们在市场门口看到了很多漂亮的花"]);
    let expected = ["昨天下午我们在市场门口看到了很多漂亮的[花]", "[花]园[花]朵[花]瓶"];
    for scorer in ["BM25STD", "BM25STD.NORM", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX"] {
        assert_eq!(highlighted(client, "花", &["SCORER", scorer]), expected, "{scorer}");
        assert_eq!(highlighted(client, "花", &["SCORER", scorer, "LIMIT", "0", "1"]), expected[..1], "{scorer}");
    }
}

#[test]
fn search_chinese_letters_digits_and_traditional_words_are_found_and_highlighted() {
    let texts =
        ["红米Ｎｏｔｅ１３Pro上市", "谷歌Pixel 8发布", "酱油2.5kg装", "纯棉T恤", "這臺電視很大", "大厦A座", "大厦B座"];
    let (_server, client) = &mut start_with(&texts);
    let cases: [(&str, &[&str]); 10] = [
        ("红米note13", &["[红米Ｎｏｔｅ１３]Pro上市"]),
        ("pro", &["红米Ｎｏｔｅ１３[Pro]上市"]),
        ("note1", &[]),
        ("pixel8", &["谷歌[Pixel] [8]发布"]),
        ("2.5kg", &["酱油[2].[5kg]装"]),
        ("*t恤*", &["纯棉[T恤]"]),
        ("电视", &["這臺[電視]很大"]),
        ("\"大厦A\"", &["[大厦A]座"]),
        ("\"厦A座\"", &["大[厦A座]"]),
        ("大厦A", &["[大厦A]座", "[大厦]B座"]),
    ];
    for (query, expected) in cases {
        assert_eq!(highlighted(client, query, &[]), expected, "{query}");
    }
}

#[test]
fn search_chinese_synonyms_outside_the_dictionary_are_phrases() {
    let (_server, client) = &mut start_with(&["出售共享单车", "维修小黄车", "租赁自行车", "单车可以共享"]);
    assert_eq!(client.call(&["FT.SYNUPDATE", "i", "g", "共享单车", "小黄车", "自行车"]), status("OK"));
    for query in ["小黄车", "自行车"] {
        assert_eq!(found(client, query, &[]), "出售共享单车租赁自行车维修小黄车", "{query}");
    }
    assert_eq!(highlighted(client, "维修共享单车", &[]), ["[维修小黄车]"]);
    assert_eq!(highlighted(client, "租赁共享单车", &[]), ["[租赁自行车]"]);
    assert_eq!(found(client, "小黄车", &["VERBATIM"]), "维修小黄车");
}

#[test]
fn search_chinese_substrings_follow_fields_and_updates() {
    let (_server, client) = &mut start_with(&[]);
    assert_eq!(client.call(&["FT.ALTER", "i", "SCHEMA", "ADD", "u", "TEXT"]), status("OK"));
    client.call(&["HSET", "d:1", "t", "雨伞雨衣", "u", "钢笔"]);
    let results =
        |client: &mut Client| ["雨", "伞", "@t:笔", "@u:笔", "\"衣钢\""].map(|query| found(client, query, &[]));
    assert_eq!(results(client), ["1", "1", "", "1", ""]);
    client.call(&["HSET", "d:1", "t", "雨衣铅笔"]);
    assert_eq!(results(client), ["1", "", "1", "1", ""]);
    assert_eq!(found(client, "\"衣铅\"", &[]), "1");
    client.call(&["DEL", "d:1"]);
    client.call(&["HSET", "d:2", "t", "书包"]);
    assert_eq!(results(client), [""; 5]);
}

#[test]
fn search_chinese_operands_match_inside_words_however_many_there_are() {
    let (_server, client) = &mut start_with(&[]);
    client.call(&["HSET", "d:1", "t", "雨伞"]);
    assert_eq!(found(client, &format!("{}伞", "笔|".repeat(100)), &[]), "1");
}

fn has_dictionary(client: &mut Client) -> bool {
    client.info("used_memory").parse::<u64>().unwrap() > 10_000_000
}

#[test]
fn search_chinese_dictionary_is_not_loaded_for_other_indexes() {
    let (_server, client) = &mut start("");
    assert_eq!(found(client, "耳机", &["LANGUAGE", "chinese"]), "");
    assert!(!has_dictionary(client));
    client.call(&["FT.DROPINDEX", "i"]);
    create(client, "LANGUAGE chinese");
    wait_until("the scan", || found(client, "耳机", &[]) == "15");
    assert!(has_dictionary(client));
}

#[test]
#[ignore = "slow"]
fn search_chinese_dictionary_is_loaded_before_its_first_use() {
    for options in ["LANGUAGE chinese", "LANGUAGE_FIELD l"] {
        let server = Server::with_config(CONFIG);
        let client = &mut server.client();
        create(client, options);
        wait_until("the dictionary of a new index", || has_dictionary(client));
        assert_eq!(client.call(&["SAVE"]), status("OK"));
        let server = Server::in_dir(server.into_dir(), CONFIG);
        let client = &mut server.client();
        wait_until("the dictionary of a saved index", || has_dictionary(client));
    }
}

#[test]
#[ignore = "slow"]
fn search_chinese_dictionary_is_only_in_the_server() {
    // A message of the code that decompresses the dictionary.
    let has_loader = |path| memchr::memmem::find(&std::fs::read(path).unwrap(), b"buffer was corrupted").is_some();
    assert!(has_loader(binary()));
    for tool in ["redis-cli", "redis-benchmark", "redis-stat", "redis-check-aof", "redis-check-dump"] {
        assert!(!has_loader(binary().with_file_name(tool)), "{tool}");
    }
}

#[test]
fn search_chinese_works_in_a_child_that_is_forked_while_the_dictionary_loads() {
    let server = Server::with_config(CONFIG);
    let client = &mut server.client();
    create(client, "LANGUAGE chinese");
    assert_eq!(client.call(&["SCRIPT", "DEBUG", "YES"]), status("OK"));
    let script = "redis.call('HSET', 'd', 't', '蓝牙耳机') return redis.call('FT.SEARCH', 'i', '耳机')[1]";
    client.call(&["EVAL", script, "0"]);
    client.call(&["continue"]);
    assert_eq!(client.reply(), Reply::Int(1));
}
