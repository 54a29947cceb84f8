//! Backslashes and quoted affixes in queries, and the fields of a result.

use super::{CREATE, call, found, start, try_call};
use crate::harness::{Reply, bulk};

#[test]
fn search_backslash_escapes_only_punctuation_and_blanks() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    call(client, r"HSET d:1 g SHOP\kim t SHOP\kim; HSET d:2 g SHOPkim t SHOPkim; HSET d:3 g a-b·c t wi\-fi");
    for (expected, queries) in [
        ("d:1", r#"@g:{"SHOP\kim"} @g:{SHOP\kim} @g:{SHOP\\kim} @g:{SHOP\k*} @g:{*"P\k"*} @g:{w'SHOP\k?m'}"#),
        ("d:1", r#"SHOP\kim "SHOP\kim" SHOP\ki* kim $account @g:{$account} @g:{$account*} $account*"#),
        ("d:2", "@g:{shopkim} shopkim"),
        ("d:3", r#"@g:{a\-b\·c} @g:{"a\-b·c"} @g:{$tag*} wi\-fi $word $word* %$word%"#),
    ] {
        for query in queries.split(' ') {
            let parameters = r"PARAMS 6 account SHOP\kim tag a\-b word wi\-fi";
            assert_eq!(found(client, &format!("{query} {parameters}")), expected, "{query}");
        }
    }
    let reply = call(client, "FT.SEARCH i kim RETURN 1 t HIGHLIGHT TAGS [ ]");
    assert_eq!(reply.list()[2].list()[1], bulk(r"SHOP\[kim]"));
}

#[test]
fn search_star_beside_quoted_text_makes_an_affix_from_dialect_2_on() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    call(client, "HSET d:1 g eu:west:1 t bank·of·england; HSET d:2 g us:west:2 t england·bankers");
    for (query, expected) in [
        (r#"@g:{"eu:"*}"#, "d:1"),
        ("@g:{*':2'}", "d:2"),
        (r#"@g:{*":west:"*}"#, "d:1 d:2"),
        (r#"@g:{"us:"*·|·"eu:west"}"#, "d:2"),
        (r#""banke"*"#, "d:2"),
        (r#""bank·of·eng"*"#, "d:1"),
        (r#"*"land·ban"*"#, "d:2"),
    ] {
        assert_eq!(found(client, query), expected, "{query}");
    }
    assert!(try_call(client, r#"FT.SEARCH i @g:{"eu:"*} DIALECT 1"#).text().starts_with("Syntax error"));
}

#[test]
fn search_returns_metadata_fields_and_the_key_only_if_they_are_named() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i SCORE_FIELD score PAYLOAD_FIELD p LANGUAGE_FIELD l SCHEMA t TEXT score NUMERIC");
    call(client, "HSET d:1 t kettle score 0.5 p blob l english");
    for (command, expected) in [
        ("FT.SEARCH i *", "t kettle"),
        ("FT.SEARCH i * SORTBY score", "t kettle"),
        ("FT.AGGREGATE i * LOAD *", "t kettle"),
        ("FT.AGGREGATE i * LOAD 1 l", "l english"),
        ("FT.SEARCH i * RETURN 2 __key p", "__key d:1 p blob"),
        ("FT.SEARCH i * RETURN 3 __key AS id SORTBY id", "id d:1"),
    ] {
        let reply = call(client, command);
        let fields: Vec<_> = reply.list().last().unwrap().list().iter().map(Reply::text).collect();
        assert_eq!(fields.join(" "), expected, "{command}");
    }
}
