//! Backslashes and quoted affixes in queries, and the fields of a result.

use super::{CREATE, call, found, start, try_call};
use crate::harness::{Reply, bulk};

#[test]
fn search_backslash_before_an_ascii_letter_is_an_ordinary_character() {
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
fn search_backslash_escapes_non_ascii_characters_except_letters_in_a_tag_value() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    call(client, r"HSET d:1 g it’s t it\’s; HSET d:2 g Müller t Müller; HSET d:3 g M\üller; HSET d:4 t x\—y·\Öl");
    for (expected, queries) in [
        ("d:1", r#"@g:{it\’s} @g:{"it\’s"} @g:{$mark} @g:{it\’*} @g:{w'it\’?'} it\’s it’s $mark"#),
        ("d:2", r#"@g:{M\üller} @g:{M\ü*} M\üller "M\üller" $name"#),
        ("d:3", r#"@g:{"M\üller"} @g:{"M\ü"*} @g:{$name} @g:{$name*} @g:{M\\üller}"#),
        ("d:4", r"x—y x\—y öl"),
    ] {
        for query in queries.split(' ') {
            assert_eq!(found(client, &format!(r"{query} PARAMS 4 mark it\’s name M\üller")), expected, "{query}");
        }
    }
    client.send_raw(b"*4\r\n$9\r\nFT.SEARCH\r\n$1\r\ni\r\n$14\r\n@g:{M\\\xc3\\\xbcller}\r\n$9\r\nNOCONTENT\r\n");
    assert_eq!(client.reply().list(), [Reply::Int(1), bulk("d:2")]);
    let reply = call(client, r"FT.AGGREGATE i * LOAD 1 g FILTER exists(@g)&&@g=='M\üller'");
    assert_eq!(reply.list()[1].list()[1], bulk(r"M\üller"));
}

#[test]
fn search_escaped_backslash_finds_a_text_that_escapes_it_or_not() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    call(client, r"HSET d:1 t SHOP\kim; HSET d:2 t SHOP\\kim; HSET d:3 t SHOPkim; HSET d:4 t \\srv\share");
    for query in [r"@t:SHOP\\kim", r#"@t:"SHOP\\kim""#, r"SHOP\\k*", r#"*"OP\\kim""#, "$name"] {
        assert_eq!(found(client, &format!(r"{query} SCORER DOCSCORE PARAMS 2 name SHOP\\kim")), "d:1 d:2", "{query}");
    }
    assert_eq!(found(client, r"\\\\srv\\share"), "d:4");
}

#[test]
fn search_escaped_backslash_does_not_find_a_part_of_its_text() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    call(client, r"HSET d:1 t CORP\\it; HSET d:2 t acme·corp; HSET d:3 t C\:\\a; HSET d:4 t vitamin·c");
    call(client, r"HSET d:5 t SHOP\anna; HSET d:6 t acme·corp·news");
    for (expected, queries) in [
        ("d:1", r#"CORP\\it @t:"CORP\\it" $name CORP\\* "CORP\\"*"#),
        ("d:3", r"C\:\\a"),
        ("d:5", r"SHOP\\an*"),
        ("", r"CORP\\ acme\\corp\\it"),
    ] {
        for query in queries.split(' ') {
            assert_eq!(found(client, &format!(r"{query} PARAMS 2 name CORP\\it")), expected, "{query}");
        }
    }
}

#[test]
fn search_quoted_affix_with_an_open_stop_word_finds_its_own_text() {
    for (language, prefix) in [("english", ""), ("chinese", "北京·")] {
        let (_server, client) = &mut start("");
        call(client, &format!("FT.CREATE i LANGUAGE {language} SCHEMA t TEXT"));
        for text in ["gone·with·the·wind", "gone·without", "state·of·the·art", "the·matrix", "theme"] {
            call(client, &format!("HSET {} t {prefix}{text}", text.replace('·', "-")));
        }
        for (query, expected) in [
            (format!(r#""{prefix}gone·with"*"#), "gone-with-the-wind gone-without"),
            (format!(r#"*"{prefix}state·of·the"*"#), "state-of-the-art"),
            (r#""state·of·the"*"#.to_owned(), "state-of-the-art"),
            (r#"*"the·matrix""#.to_owned(), "the-matrix"),
            (r#"*"the·matr"*"#.to_owned(), "the-matrix"),
            (r#""the"*"#.to_owned(), "theme"),
        ] {
            assert_eq!(found(client, &format!("{query} SCORER DOCSCORE")), expected, "{language} {query}");
        }
    }
}

#[test]
fn search_star_opens_the_word_that_it_touches_even_a_stop_word() {
    for (language, prefix) in [("english", ""), ("chinese", "北京·")] {
        let (_server, client) = &mut start("");
        call(client, &format!("FT.CREATE i LANGUAGE {language} SCHEMA t TEXT"));
        for text in "red·anchor red·shoes redis cat·food dog·food the·theme c++ SHOP\\anna SHOP\\bob".split(' ') {
            call(client, &format!("HSET {} t {prefix}{text}", text.replace('·', "-")));
        }
        for (query, expected) in [
            (format!(r#""{prefix}red·an"*"#), "red-anchor red-shoes"),
            (format!(r#"*"{prefix}red·anc"*"#), "red-anchor"),
            (r#""the·the"*"#.to_owned(), "the-theme"),
            (r#"*"at·food""#.to_owned(), "cat-food dog-food"),
            (r"SHOP\an*".to_owned(), r"SHOP\anna"),
            (r#""c++"*"#.to_owned(), "c++"),
            (r#""red·"*"#.to_owned(), "red-anchor red-shoes"),
            (r#"*"·ood""#.to_owned(), ""),
        ] {
            assert_eq!(found(client, &format!("{query} SCORER DOCSCORE")), expected, "{language} {query}");
        }
        // Only the best match has a longer word in place of the stop word.
        for (query, best) in [(format!(r#"*"{prefix}red·an"*"#), "red-anchor"), (r#"*"at·food""#.into(), "cat-food")]
        {
            assert_eq!(found(client, &format!("{query} LIMIT 0 1")), best, "{language} {query}");
        }
    }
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
