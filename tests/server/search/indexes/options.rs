//! What transcripts cannot show of FT.CONFIG, `search-on-timeout`, HIGHLIGHT and SUMMARIZE: permissions, the server's
//! configuration, time limits and Chinese text.

use super::{CREATE, call, fill, start, try_call};
use crate::harness::{Client, Reply, bulk, error};

#[test]
fn search_config_set_changes_the_directive_if_the_user_may_run_config_set() {
    let (server, admin) = &mut start("");
    for (rules, may_set) in
        [("+@search", false), ("+@all -config", false), ("+@all -@dangerous", false), ("+ft.config +config|set", true)]
    {
        call(admin, &format!("ACL SETUSER u reset on nopass ~* +eval {rules}"));
        let user = &mut server.client();
        call(user, "AUTH u any; FT.CONFIG GET TIMEOUT");
        for command in ["FT.CONFIG SET TIMEOUT 750", "EVAL return·redis.pcall('FT.CONFIG','SET','TIMEOUT',750) 0"] {
            assert_eq!(try_call(user, command).text().starts_with("NOPERM"), !may_set, "{rules}: {command}");
        }
        assert_eq!(call(admin, "CONFIG GET search-timeout").list()[1], bulk(if may_set { "750" } else { "0" }));
    }
    assert_eq!(call(admin, "CONFIG SET search-timeout 9; FT.CONFIG GET TIMEOUT").list()[0].list()[1], bulk("9"));
}

#[test]
#[ignore = "slow"]
fn search_timeout_is_an_error_unless_partial_results_are_configured() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    fill(client, 2000);
    let slow_query = format!("-({})", (0..20_000).map(|n| format!("*z{n}z*")).collect::<Vec<_>>().join("|"));
    let slow_steps = format!("LOAD 1 t{}", " APPLY upper(format('%s',lower(@t))) AS t".repeat(200));
    let search = format!("FT.SEARCH i {slow_query} TIMEOUT 1");
    let profile = format!("FT.PROFILE i SEARCH QUERY {slow_query} TIMEOUT 1");
    for command in [search.clone(), profile, format!("FT.AGGREGATE i * {slow_steps} TIMEOUT 10")] {
        assert_eq!(try_call(client, &command), error(crate::search::TIMEOUT), "{}", &command[..12]);
    }
    call(client, &format!("CONFIG SET search-on-timeout return; {search}"));
}

/// Returns the field `t` of the only result.
#[track_caller]
fn rewritten(client: &mut Client, query: &str, options: &str) -> String {
    let reply = call(client, &format!("FT.SEARCH i {query} RETURN 1 t {options} HIGHLIGHT TAGS [ ]"));
    assert_eq!(reply.list()[0], Reply::Int(1), "{query}");
    reply.list()[2].list()[1].text()
}

#[test]
fn search_highlights_and_summarizes_chinese_text() {
    let (_server, client) = &mut start("");
    let text = "不锈钢保温杯，适合ｉＰｈｏｎｅ用户，中华人民共和国制造，请喝一杯，杯，很好";
    call(client, &format!("FT.CREATE i LANGUAGE_FIELD l SCHEMA t TEXT; HSET d l chinese t {text}"));
    for (query, before, after) in [
        // The single character further on is not part of a match.
        ("保温杯", "保温杯", "[保温杯]"),
        ("保温", "保温", "[保温]"),
        ("华人", "华人", "[华人]"),
        ("iphone", "ｉＰｈｏｎｅ", "[ｉＰｈｏｎｅ]"),
        ("\"保温杯适合\"", "保温杯，适合", "[保温杯]，[适合]"),
        ("\"共和国制造\"", "共和国制造", "[共和国制造]"),
    ] {
        assert_eq!(rewritten(client, query, "DIALECT 2"), text.replace(before, after), "{query}");
    }
    assert_eq!(rewritten(client, "用户", "SUMMARIZE LEN 8"), "适合ｉＰｈｏｎｅ[用户]，中华人民共和国... ");
    // Text in another language is split only at spaces.
    call(client, "HSET d l english t 你好·世界·世界");
    assert_eq!(rewritten(client, "\"你好·世界\"", "DIALECT 2"), "[你好] [世界] 世界");
}
