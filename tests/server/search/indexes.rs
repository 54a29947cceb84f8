//! Search indexes on a running server: consistency with the keyspace, persistence, replication, permissions and
//! background work. `model` compares the results of queries with a brute-force scan.

mod completeness;
mod hybrid;
mod languages;
mod model;
mod options;
mod permissions;
mod redisearch;
mod shortcuts;
mod syntax;

use std::assert_matches;
use std::process::Command;

use redstart_base::rng::Rng;

use crate::harness::{Client, Reply, Server, bulk, encode_request, error, program, status, wait_until};

const CONFIG: &str = "save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\nsearch-timeout 0\n";
const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT g TAG n NUMERIC";

/// Runs one command. Its words are separated by spaces, and `·` stands for a space within a word.
fn try_call(client: &mut Client, command: &str) -> Reply {
    let words: Vec<_> = command.split(' ').map(|word| word.replace('·', " ")).collect();
    client.call(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Runs commands that are separated by `; ` and must succeed. Returns the last reply.
#[track_caller]
fn call(client: &mut Client, commands: &str) -> Reply {
    let mut reply = Reply::Nil;
    for command in commands.split("; ") {
        reply = try_call(client, command);
        assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    }
    reply
}

fn start(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("{CONFIG}{config}"));
    let client = server.client();
    (server, client)
}

/// Returns the keys that a query on the index `i` finds, separated by spaces.
#[track_caller]
fn found(client: &mut Client, query: &str) -> String {
    let reply = call(client, &format!("FT.SEARCH i {query} NOCONTENT DIALECT 2"));
    reply.list()[1..].iter().map(Reply::text).collect::<Vec<_>>().join(" ")
}

fn index_info(client: &mut Client, name: &str) -> Reply {
    call(client, "FT.INFO i").list().chunks(2).find(|pair| pair[0].text() == name).unwrap()[1].clone()
}

/// Writes the hashes `d:0` to `d:<count - 1>`, each with a unique word and a random vector.
fn fill(client: &mut Client, count: usize) {
    let mut rng = Rng::new(7);
    for batch in (0..count).collect::<Vec<_>>().chunks(500) {
        let mut requests = Vec::new();
        for n in batch {
            let vector: String = (0..8).map(|_| char::from(b'A' + rng.below(58) as u8)).collect();
            let (key, text, tag) = (format!("d:{n}"), format!("word{n} running"), format!("g{}", n % 7));
            requests.extend(encode_request(&["HSET", &key, "t", &text, "g", &tag, "n", &n.to_string(), "v", &vector]));
        }
        client.send_raw(&requests);
        batch.iter().for_each(|_| assert_matches!(client.reply(), Reply::Int(_)));
    }
}

#[test]
fn search_wildcard_matches_a_character_of_a_text_and_a_byte_of_a_tag() {
    let (_server, client) = &mut start("");
    call(client, &format!("{CREATE}; HSET d:1 t 北京 g 北京; HSET d:2 t 北戴河 g 北戴河"));
    for (query, key) in [("w'北?'", "d:1"), ("w'*???'", "d:2"), ("@g:{w'北???'}", "d:1")] {
        let reply = call(client, &format!("FT.SEARCH i {query} NOCONTENT DIALECT 2"));
        assert_eq!(reply.list(), [Reply::Int(1), bulk(key)], "{query}");
    }
}

#[test]
fn search_finds_a_write_inside_a_transaction_and_a_script() {
    let (_server, client) = &mut start("");
    let replies =
        call(client, &format!("MULTI; HSET d:1 t old; {CREATE}; HSET d:2 t old; FT.SEARCH i old NOCONTENT; EXEC"));
    assert_eq!(replies.list()[3].list(), [Reply::Int(2), bulk("d:1"), bulk("d:2")]);
    let script = "redis.call('HSET','d:1','t','new')return(redis.call('FT.SEARCH','i','new','NOCONTENT'))";
    assert_eq!(call(client, &format!("EVAL {script} 0")).list(), [Reply::Int(1), bulk("d:1")]);
}

#[test]
fn search_follows_every_way_in_which_a_key_comes_and_goes() {
    let ((_server, client), (other, _)) = (&mut start(""), start(""));
    call(client, &format!("{CREATE}; HSET d:1 n 1; HSET d:2 n 2; HSET d:3 n 3"));
    for (commands, expected) in [
        ("RENAME d:1 x", "d:2 d:3"),
        ("COPY x d:4; RENAME d:2 d:5", "d:3 d:4 d:5"),
        ("MOVE d:3 1; SET d:4 string", "d:5"),
        ("SWAPDB 0 1", "d:3"),
        ("SWAPDB 0 1; SELECT 1; FLUSHDB; SELECT 0; HSET d:6 n text; HSET d:7 n 7", "d:5 d:7"),
        (&format!("MIGRATE 127.0.0.1 {} d:5 0 30000; HSET d:6 n 6", other.port), "d:6 d:7"),
        ("CONFIG SET maxmemory-policy allkeys-random maxmemory 1; PING; CONFIG SET maxmemory 0", ""),
    ] {
        call(client, commands);
        wait_until(commands, || found(client, "@n:[-inf·inf]") == expected);
    }
    assert_eq!(index_info(client, "hash_indexing_failures"), Reply::Int(1));
    assert_eq!(call(client, "FLUSHALL; FT._LIST").list(), []);
}

#[test]
fn ft_info_counts_open_cursors() {
    let (_server, client) = &mut start("");
    call(client, &format!("{CREATE}; FT.CREATE other SCHEMA n NUMERIC; HSET d:1 n 1; HSET d:2 n 2"));
    call(client, "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1; FT.AGGREGATE other * LOAD 1 n WITHCURSOR COUNT 1");
    let expected = [("global_idle", 2), ("global_total", 2), ("index_capacity", 128), ("index_total", 1)];
    let expected = expected.map(|(name, count)| [status(name), Reply::Int(count)]).concat();
    assert_eq!(index_info(client, "cursor_stats").list(), expected);
}

#[test]
fn search_hides_expired_keys_and_fields_on_a_master_and_its_replica() {
    let (server, master) = &mut start("");
    let (_replica, replica) = &mut start(&format!("replicaof 127.0.0.1 {}\n", server.port));
    call(master, &format!("DEBUG SET-ACTIVE-EXPIRE 0; {CREATE}; HSET d:1 g a; HSET d:2 g b n 2; HSET d:3 g c"));
    wait_until("the full sync", || replica.info("master_link_status") == "up");
    call(master, "MULTI; PEXPIRE d:1 1; HPEXPIRE d:2 1 FIELDS 1 g; HPEXPIRE d:3 1 FIELDS 1 g; EXEC");
    for client in [master, replica] {
        wait_until("the expiry", || found(client, "*") == "d:2" && found(client, "@g:{a|b|c}").is_empty());
        assert_eq!(found(client, "-@g:{b}·@n:[2·2]"), "d:2");
        assert_eq!(call(client, "FT.TAGVALS i g").list(), []);
        assert_eq!(index_info(client, "num_docs"), Reply::Int(1));
    }
}

/// Creates indexes that use most options, and enough vectors that queries use the HNSW graph.
fn create_all(client: &mut Client) {
    call(
        client,
        "FT.CREATE i PREFIX 1 d: STOPWORDS 1 x SCHEMA t TEXT WEIGHT 2 SORTABLE g TAG SEPARATOR | n NUMERIC INDEXMISSING \
         v VECTOR HNSW 12 TYPE INT8 DIM 8 DISTANCE_METRIC L2 M 4 EF_CONSTRUCTION 8 EPSILON 0.5; \
         FT.CREATE j ON JSON PREFIX 2 a: b: LANGUAGE german SCORE 0.5 NOHL SCHEMA $.t AS t TEXT NOSTEM $.p AS p GEO; \
         FT.ALTER j SCHEMA ADD $.g[*] AS g TAG CASESENSITIVE INDEXEMPTY; FT.ALIASADD alias j; FT.SYNUPDATE j 1 auto wagen; \
         JSON.SET a:1 $ {\"t\":\"auto\",\"p\":\"1,2\",\"g\":[\"A\"]}",
    );
    fill(client, 700);
}

/// Returns the definitions and the replies to some queries. The results of approximate searches depend on the graph.
fn answers(client: &mut Client, with_approximate: bool) -> Vec<Reply> {
    let mut answers = Vec::new();
    for name in ["i", "j"] {
        answers.extend_from_slice(&call(client, &format!("FT.INFO {name}")).list()[..10]);
    }
    for query in ["i run|word1* WITHSCORES", "i @g:{g1} SORTBY g DESC LIMIT 5 5", "alias wagen·@p:[1·2·1·m]·@g:{A}"]
    {
        answers.push(call(client, &format!("FT.SEARCH {query}")));
        assert!(answers.last().unwrap().list().len() > 1, "{query}");
    }
    for letter in ('A'..='Z').filter(|_| with_approximate) {
        let vector = format!("{letter}a").repeat(4);
        answers.push(call(client, &format!("FT.SEARCH i *=>[KNN·2·@v·$v·EF_RUNTIME·1] PARAMS 2 v {vector} DIALECT 2")));
    }
    answers
}

#[test]
#[ignore = "slow"]
fn search_gives_the_same_answers_after_loading_a_snapshot_that_redis_check_rdb_accepts() {
    let (server, mut client) = start("");
    create_all(&mut client);
    let before = answers(&mut client, true);
    call(&mut client, "DEBUG RELOAD");
    assert_eq!(answers(&mut client, true), before);
    let dir = server.into_dir();
    let check = Command::new(program("redis-check-dump")).arg(dir.join("dump.rdb")).output().unwrap();
    assert!(check.status.success(), "{check:?}");
    let server = Server::in_dir(dir, CONFIG);
    assert_eq!(answers(&mut server.client(), true), before);
    call(&mut server.client(), "FT.DROPINDEX i; FT.DROPINDEX j; SAVE");
    let file = std::fs::read(server.dir().join("dump.rdb")).unwrap();
    assert!(!file.windows(11).any(|bytes| bytes == b"search-hnsw"));
}

#[test]
#[ignore = "slow"]
fn search_restores_a_graph_whose_keys_have_partly_expired_or_whose_links_are_damaged() {
    let config = format!("{CONFIG}rdbchecksum no\nrdbcompression no\n");
    let server = Server::with_config(&config);
    create_all(&mut server.client());
    call(&mut server.client(), "DEBUG SET-ACTIVE-EXPIRE 0; PEXPIRE d:5 1; PEXPIRE d:6 1; SAVE");
    let mut dir = server.into_dir();
    for is_damaged in [false, true] {
        let mut file = std::fs::read(dir.join("dump.rdb")).unwrap();
        let links = file.windows(17).position(|bytes| bytes == b"search-hnsw-links").unwrap();
        file[links + 400..links + 440].iter_mut().filter(|_| is_damaged).for_each(|byte| *byte = 1);
        std::fs::write(dir.join("dump.rdb"), file).unwrap();
        let server = Server::in_dir(dir, &config);
        let query = "FT.SEARCH i *=>[KNN·900·@v·$v·HYBRID_POLICY·ADHOC_BF] PARAMS 2 v AAAAAAAA DIALECT 2 LIMIT 0 0";
        assert_eq!(call(&mut server.client(), query).list(), [Reply::Int(698)]);
        dir = server.into_dir();
    }
}

#[test]
#[ignore = "slow"]
fn search_gives_the_same_answers_after_loading_an_aof() {
    for (preamble, rewrites) in [("yes", false), ("yes", true), ("no", true)] {
        let config = format!("appendonly yes\naof-use-rdb-preamble {preamble}\n");
        let (mut server, mut client) = start(&config);
        create_all(&mut client);
        if rewrites {
            call(&mut client, "BGREWRITEAOF");
            wait_until("the AOF is rewritten", || client.info("aof_rewrite_in_progress") == "0");
        }
        call(&mut client, "HSET d:1 t changed; FT.CREATE k PREFIX 1 d:2 SCHEMA n NUMERIC; FT.DROPINDEX k DD");
        let before = answers(&mut client, preamble == "yes");
        server.stop();
        let server = Server::in_dir(server.into_dir(), &format!("{CONFIG}{config}"));
        assert_eq!(answers(&mut server.client(), preamble == "yes"), before, "preamble {preamble}");
    }
}

#[test]
#[ignore = "slow"]
fn search_gives_the_same_answers_on_replicas() {
    let (server, master) = &mut start("");
    create_all(master);
    for (diskless_sync, load) in [("no", "disabled"), ("yes", "swapdb")] {
        call(master, &format!("CONFIG SET repl-diskless-sync {diskless_sync}"));
        let (_replica, replica) = &mut start(&format!("repl-diskless-load {load}\n"));
        call(replica, &format!("FT.CREATE stale SCHEMA n NUMERIC; REPLICAOF 127.0.0.1 {}", server.port));
        wait_until("the full sync", || replica.info("master_link_status") == "up");
        assert_eq!(answers(replica, true), answers(master, true), "{load}");
        call(
            master,
            &format!("FT.CREATE {load} SCHEMA n NUMERIC; FT.ALIASUPDATE {load}2 i; HSET d:1 v {}", "a".repeat(8)),
        );
        wait_until("the replica has the writes", || {
            master.info("master_repl_offset") == replica.info("slave_repl_offset")
        });
        assert_eq!(answers(replica, true), answers(master, true), "{load}");
        assert_eq!(call(replica, "FT._LIST"), call(master, "FT._LIST"));
        call(replica, &format!("FT.INFO {load}2"));
        assert!(try_call(replica, "FT.DROPINDEX i").text().starts_with("READONLY"));
    }
}

#[test]
#[ignore = "slow"]
fn search_indexes_and_deletes_many_keys_in_slices() {
    const KEYS: i64 = 10_000;
    let (server, client) = &mut start("");
    fill(client, KEYS as usize);
    // Inside the transaction, only the first slice has run.
    let replies = call(client, &format!("MULTI; {CREATE}; FT.INFO i; DEL d:1; HSET d:2 t changed; EXEC"));
    assert!(replies.list()[1].list().windows(2).any(|pair| pair == [status("indexing"), Reply::Int(1)]));
    wait_until("the keys are indexed", || index_info(client, "percent_indexed") == bulk("1"));
    assert_eq!(index_info(client, "num_docs"), Reply::Int(KEYS - 1));
    assert_eq!(found(client, "changed|word1|word2"), "d:2");

    let mut dropper = server.client();
    dropper
        .send_raw(&[encode_request(&["FT.DROPINDEX", "i", "DD"]), encode_request(&["HSET", "d:1", "n", "1"])].concat());
    let mut sizes = std::collections::BTreeSet::new();
    wait_until("the index is dropped", || {
        sizes.insert(format!("{:?}", client.call(&["DBSIZE"])));
        call(client, "FT._LIST").list().is_empty()
    });
    assert_eq!((dropper.reply(), dropper.reply()), (status("OK"), Reply::Int(1)));
    assert_eq!(call(client, "DBSIZE"), Reply::Int(1));
    assert!(sizes.len() > 2, "other clients are served between slices: {sizes:?}");
}

#[test]
#[ignore = "slow"]
fn search_returns_its_memory_when_documents_are_deleted() {
    let (_server, client) = &mut start("");
    let used = |client: &mut Client| client.info("used_memory").parse::<i64>().unwrap();
    fill(client, 10_000);
    let without_index = used(client);
    call(client, CREATE);
    wait_until("the keys are indexed", || index_info(client, "indexing") == Reply::Int(0));
    let size = used(client) - without_index;
    assert!((500_000..2_500_000).contains(&size), "{size}");
    // A value of the wrong type removes a document from the index, and leaves the size of its key nearly unchanged.
    call(client, "EVAL for·n=0,9999·do·redis.call('HSET','d:'..n,'n','x')·end 0");
    wait_until("the memory is returned", || used(client) - without_index < size / 4);
}

#[test]
#[ignore = "slow"]
fn search_rejects_excessive_queries_and_stops_at_the_timeout() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    fill(client, 2000);
    for dialect in ["1", "2"] {
        for query in ["(".repeat(100_000), "-~".repeat(100_000), "@t:".repeat(100_000), "a|".repeat(100_001) + "a"] {
            let reply = client.call(&["FT.SEARCH", "i", &query, "DIALECT", dialect]);
            assert!(reply.text().starts_with("Syntax error: the query"), "{reply:?}");
        }
        let deepest = format!("{}running{}", "(word1|-".repeat(63), ")".repeat(63));
        call(client, &format!("FT.SEARCH i {deepest} SCORER TFIDF DIALECT {dialect}"));
    }
    let slow = format!("-({})", ["%%%zzzzzzzz%%%"; 5000].join("|"));
    let reply = call(client, &format!("CONFIG SET search-on-timeout return; HELLO 3; FT.SEARCH i {slow} TIMEOUT 1"));
    assert_eq!(
        reply.list()[7..],
        [Reply::Int(0), status("warning"), Reply::Array(vec![status("Timeout limit was reached")])]
    );
    assert_eq!(call(client, "FT.SEARCH i word* LIMIT 0 0").list()[7], Reply::Int(2000));
}

#[test]
fn search_errors_have_the_texts_that_clients_expect() {
    let (_server, client) = &mut start("");
    call(client, CREATE);
    for (command, expected) in [
        (CREATE, "Index already exists"),
        ("FT.DROPINDEX x", "Unknown Index name"),
        ("FT.INFO x", "Unknown index name. Index not found: x: no such index"),
        ("FT.SEARCH x *", "x: no such index"),
        ("FT.SEARCH i @g:{", "Syntax error at offset 3 near g"),
        ("FT.SEARCH i @x:{a} DIALECT 2", "Unknown field at offset 0 near x"),
        ("FT.SEARCH i * EXPLAINSCORE", "ERR EXPLAINSCORE is not supported by this server"),
        ("FT.CREATE x SCHEMA s GEOSHAPE", "ERR GEOSHAPE is not supported by this server"),
    ] {
        assert_eq!(try_call(client, command), error(expected));
    }
    call(client, "_FT._CREATEIFNX i SCHEMA x TAG; FT._ALTERIFNX i SCHEMA ADD t TAG; FT._DROPINDEXIFX x _FORCEKEEPDOCS");
}

#[test]
fn search_requires_permission_for_the_prefixes_of_an_index() {
    let (server, admin) = &mut start("");
    call(admin, &format!("{CREATE}; FT.ALIASADD alias i; HSET d:1 t secret"));
    for (keys, may_read) in [("~d:1*", false), ("~d:", false), ("%W~d:*", false), ("~x*", false), ("%R~d*", true)] {
        call(admin, &format!("ACL SETUSER u reset on nopass +@all {keys}"));
        let client = &mut server.client();
        call(client, "AUTH u x");
        let script = "EVAL return(redis.call('FT.SEARCH','i','*')) 0";
        for command in ["FT.SEARCH i *", "FT.SEARCH alias *", "FT.TAGVALS i g", "FT.INFO i", script] {
            let is_denied = matches!(try_call(client, command), Reply::Error(text) if text.contains("NOPERM"));
            assert_eq!(is_denied, !may_read, "{keys} {command}");
        }
        assert!(try_call(client, "FT.DROPINDEX i DD").text().starts_with("NOPERM"));
    }
}

#[test]
fn search_module_is_listed_and_accepts_its_configuration() {
    let (_server, client) =
        &mut start("loadmodule /opt/redisearch.so MAXSEARCHRESULTS 5 MAXAGGREGATERESULTS -1\nsearch-workers 0\n");
    assert!(call(client, "MODULE LIST").list().iter().any(|module| module.list()[1] == bulk("search")));
    call(client, CREATE);
    assert_eq!(try_call(client, "FT.SEARCH i * LIMIT 0 6"), error("LIMIT exceeds maximum of 5"));
}
