//! FT.HYBRID and FT.ADD on a running server. The transcripts cover their options.

use std::collections::BTreeMap;

use redstart_base::rng::Rng;

use super::{CREATE, call, found, start, try_call};
use crate::harness::{Client, Reply, Server, error, status, wait_until};
use crate::seeds::first_seed;

const CREATE_WITH_VECTORS: &str =
    "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT n NUMERIC v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2";

/// Returns two letters, which are also a vector.
fn letters(rng: &mut Rng) -> String {
    (0..2).map(|_| char::from(b'p' + rng.below(5) as u8)).collect()
}

fn number(reply: &Reply) -> f64 {
    reply.text().parse().unwrap()
}

/// Returns the keys that FT.SEARCH finds, each with its score or with its only returned field.
fn ranking(client: &mut Client, arguments: &str) -> Vec<(String, f64)> {
    let reply = call(client, &format!("FT.SEARCH i {arguments} DIALECT 2"));
    let value = |reply: &Reply| if let Reply::Array(field) = reply { number(&field[1]) } else { number(reply) };
    reply.list()[1..].chunks(2).map(|result| (result[0].text(), value(&result[1]))).collect()
}

#[test]
fn hybrid_scores_follow_from_two_separate_searches() {
    let (_server, client) = &mut start("");
    let rng = &mut Rng::new(first_seed(1));
    call(client, CREATE_WITH_VECTORS);
    for n in 0..200 {
        let words: Vec<_> = (0..=rng.below(12)).map(|_| letters(rng)).collect();
        call(client, &format!("HSET d:{n} t {} n {n} v {}", words.join("·"), letters(rng)));
    }
    for round in 0..40 {
        let (is_linear, is_range) = (round % 2 == 0, round % 4 < 2);
        let (window, limit) = (1 + rng.below(30), 1 + rng.below(20));
        let text = format!("{}|{}", letters(rng), letters(rng));
        let filter = format!("@n:[{}·+inf]", rng.below(200));
        let parameters = format!("PARAMS 2 q {}", letters(rng));
        let (method, clause) = match is_range {
            true => ("RANGE 2 RADIUS", format!("·@v:[VECTOR_RANGE·{limit}·$q]=>{{$yield_distance_as:d}}")),
            false => ("KNN 2 K", format!("=>[KNN·{limit}·@v·$q·AS·d]")),
        };
        let best = ranking(client, &format!("{text} WITHSCORES NOCONTENT LIMIT 0 {window}"));
        let nearest = ranking(client, &format!("{filter}{clause} SORTBY d RETURN 1 d LIMIT 0 {window} {parameters}"));
        let mut scores: BTreeMap<String, f64> = BTreeMap::new();
        for (rank, (key, score)) in (1..).zip(best) {
            scores.insert(key, if is_linear { 0.5 * score } else { 1.0 / f64::from(60 + rank) });
        }
        for (rank, (key, distance)) in (1..).zip(nearest) {
            *scores.entry(key).or_default() +=
                if is_linear { 2.0 / (1.0 + distance) } else { 1.0 / f64::from(60 + rank) };
        }
        let mut expected = Vec::from_iter(scores);
        expected.sort_by(|left, right| right.1.total_cmp(&left.1));

        let combine = if is_linear { "LINEAR 6 ALPHA 0.5 BETA 2" } else { "RRF 2" };
        let command = format!(
            "FT.HYBRID i SEARCH {text} VSIM @v $q {method} {limit} FILTER {filter} COMBINE {combine} WINDOW {window} \
             LIMIT 0 100 {parameters}"
        );
        let reply = call(client, &command);
        let rows = reply.list()[3].list();
        assert_eq!(rows.len(), expected.len(), "{command}");
        for (row, (key, score)) in rows.iter().map(Reply::list).zip(expected) {
            assert!(row[1].text() == key && (number(&row[3]) - score).abs() < 1e-9, "{command}: {key} {score} {row:?}");
        }
    }
}

#[test]
fn hybrid_timeout_gives_warnings_or_an_error() {
    let (_server, client) = &mut start("");
    // Every run of the word is one too short for the phrase, which shows only at the end of the run.
    let text = format!("{}1·", "0·".repeat(3999)).repeat(4);
    call(client, &format!("{CREATE_WITH_VECTORS}; HSET d:1 t {text} v aa"));
    let phrase = format!("\"{}\"", "0·".repeat(4000));
    let slow_text = format!("FT.HYBRID i SEARCH {phrase} VSIM @v $q PARAMS 2 q aa TIMEOUT 1");
    let slow_filter = format!("FT.HYBRID i SEARCH x VSIM @v $q FILTER {phrase} PARAMS 2 q aa TIMEOUT 1");
    for (command, clause) in [(&slow_text, "SEARCH"), (&slow_filter, "VSIM")] {
        let reply = call(client, &format!("CONFIG SET search-on-timeout return; {command}"));
        assert!(
            reply.list()[5].list().contains(&status(&format!("Timeout limit was reached ({clause})"))),
            "{reply:?}"
        );
        call(client, "CONFIG SET search-on-timeout fail");
        assert_eq!(try_call(client, command), error(crate::search::TIMEOUT));
    }
}

#[test]
fn hybrid_and_document_commands_obey_acl_rules() {
    let (server, admin) = &mut start("");
    call(admin, &format!("{CREATE_WITH_VECTORS}; FT.ALIASADD alias i; HSET d:1 t secret v aa"));
    let hybrid = "FT.HYBRID alias SEARCH * VSIM @v $q LOAD * PARAMS 2 q aa";
    let add = "FT.ADD i d:1 1 REPLACE FIELDS t x";
    for (rules, command, is_allowed) in [
        ("+@read %R~d:*", hybrid, true),
        ("+@all ~d:1*", hybrid, false),
        ("+@all %W~d:*", hybrid, false),
        ("+@all -@search ~*", hybrid, false),
        ("+@read %R~d:*", "FT.MGET i d:1 d:2", true),
        ("+@all ~d:*", "FT.MGET i d:1 other", false),
        ("+@all ~d:1", "FT.GET i d:1", false),
        ("+@search ~d:*", add, true),
        ("+@all %R~d:*", add, false),
        ("+@all -@write ~*", add, false),
        ("+@all ~d:* %W~other", "FT.ADD i other 1 REPLACE IF @t FIELDS t x", false),
    ] {
        call(admin, &format!("ACL SETUSER u reset on nopass {rules}"));
        let client = &mut server.client();
        call(client, "AUTH u x");
        match try_call(client, command) {
            Reply::Error(text) => assert!(!is_allowed && text.starts_with("NOPERM"), "{rules}: {command}: {text}"),
            _ => assert!(is_allowed, "{rules}: {command}"),
        }
    }
}

#[test]
fn ft_add_reaches_the_replica_and_the_aof() {
    let (mut master, mut client) = start("appendonly yes\n");
    let (_replica, replica_client) = &mut start(&format!("replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the full sync", || replica_client.info("master_link_status") == "up");
    call(&mut client, &format!("{CREATE}; FT.ADD i d:1 1 FIELDS t old g old; FT.ADD i d:1 1 REPLACE FIELDS t new"));
    call(&mut client, "EVAL return(redis.call(unpack(ARGV))) 0 FT.ADD i d:1 1 REPLACE PARTIAL FIELDS n 7");
    assert_eq!(call(&mut client, "WAIT 1 0"), Reply::Int(1));
    master.stop();
    let restarted = Server::in_dir(master.into_dir(), "appendonly yes\n");
    for client in [replica_client, &mut restarted.client()] {
        assert_eq!(found(client, "new·@n:[7·7]·-@g:{old}"), "d:1");
    }
}
