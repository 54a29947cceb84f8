//! Extreme sizes and counts in the arguments of stream and module commands. docs/advisories.md names these tests.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, status};

const HUGE: i64 = i64::MAX;

fn run(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_refused(client: &mut Client, command: &str, reason: &str) {
    let reply = run(client, command);
    assert_matches!(&reply, Reply::Error(text) if text.contains(reason), "{command}: {reply:?}");
}

#[test]
fn xackdel_answers_each_of_many_ids() {
    let server = Server::start();
    let client = &mut server.client();
    assert_eq!(run(client, "XGROUP CREATE s g 0 MKSTREAM"), status("OK"));
    let reply = run(client, &format!("XACKDEL s g IDS 1000{}", " 1-1".repeat(1000)));
    assert_eq!(reply.list(), vec![Reply::Int(-1); 1000]);
}

#[test]
fn cuckoo_filter_refuses_parameters_and_chunks_out_of_range() {
    let server = Server::start();
    let client = &mut server.client();
    for options in [&HUGE.to_string(), "100 BUCKETSIZE 0", "100 EXPANSION 65536", "100 MAXITERATIONS 0"] {
        assert_refused(client, &format!("CF.RESERVE f {options}"), "must be in the range");
    }
    assert_refused(client, "CF.LOADCHUNK f 1 short", "Couldn't create filter");
    assert_eq!(run(client, "CF.RESERVE f 100"), status("OK"));
    for position in [2, HUGE] {
        assert_refused(client, &format!("CF.LOADCHUNK f {position} chunk"), "Couldn't load chunk");
    }
}

#[test]
fn count_min_sketch_refuses_dimensions_that_overflow() {
    let server = Server::start();
    assert_refused(&mut server.client(), &format!("CMS.INITBYDIM c {} 4", 1_u64 << 62), "exceeds the limit");
}

#[test]
fn timeseries_filter_handles_a_very_long_list() {
    let server = Server::start();
    let client = &mut server.client();
    assert_eq!(run(client, "TS.CREATE t LABELS a last"), status("OK"));
    assert_eq!(run(client, &format!("TS.QUERYINDEX a=({}last)", "x,".repeat(70_000))).list(), [bulk("t")]);
}

#[test]
fn search_bounds_a_huge_limit_or_knn_count() {
    let server = Server::start();
    let client = &mut server.client();
    assert_eq!(run(client, "FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"), status("OK"));
    run(client, "HSET h v aaaa");
    for command in ["FT.SEARCH", "FT.AGGREGATE"] {
        assert_refused(client, &format!("{command} i * LIMIT {HUGE} {HUGE}"), "exceeds maximum");
    }
    let query = format!("*=>[KNN {HUGE} @v $q]");
    let reply = client.call(&["FT.SEARCH", "i", &query, "NOCONTENT", "PARAMS", "2", "q", "aaaa", "DIALECT", "2"]);
    assert_eq!(reply.list(), [Reply::Int(1), bulk("h")]);
}
