//! Search indexes together with eviction, a slow full sync, the AOF, and changes during FT.DROPINDEX DD.

use crate::harness::{Client, Reply, Server, encode_request, status, wait_until};

/// Runs a command whose words are separated by spaces. It must succeed.
#[track_caller]
fn call(client: &mut Client, command: &str) -> Reply {
    let reply = client.call(&command.split(' ').collect::<Vec<_>>());
    assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
    reply
}

fn number(client: &mut Client, field: &str) -> u64 {
    client.info(field).parse().unwrap()
}

/// Writes `count` hashes whose field `t` has `words` words that occur nowhere else.
fn fill(client: &mut Client, prefix: &str, count: usize, words: usize) {
    let script = format!(
        "for n = 1, {count} do local t = {{}} for w = 1, {words} do t[w] = n .. 'x' .. w end \
         redis.call('HSET', '{prefix}' .. n, 't', table.concat(t, ',')) end"
    );
    assert_eq!(client.call(&["EVAL", &script, "0"]), Reply::Nil);
}

#[test]
#[ignore = "slow"]
fn search_index_memory_counts_as_freed_when_a_key_is_evicted() {
    let server = Server::with_config("save \"\"\nmaxmemory-policy allkeys-random\nmaxmemory-eviction-tenacity 100\n");
    let client = &mut server.client();
    let empty = number(client, "used_memory");
    call(client, "FT.CREATE i SCHEMA t TAG");
    fill(client, "d:", 100, 1000);
    let used = number(client, "used_memory");
    // The keys themselves take less than a quarter of the memory.
    call(client, &format!("CONFIG SET maxmemory {}", used - (used - empty) / 4));
    wait_until("keys are evicted", || number(client, "evicted_keys") > 0);
    let evicted = number(client, "evicted_keys");
    assert!(evicted < 60, "{evicted} of 100 keys were evicted");
}

fn index_info(client: &mut Client, name: &str) -> Reply {
    call(client, "FT.INFO i").list().chunks(2).find(|pair| pair[0].text() == name).unwrap()[1].clone()
}

/// Creates an index of 1,000 existing keys that needs about 3 MB, with 0.5 MB left below `maxmemory`. Returns the limit.
fn create_index_that_does_not_fit(client: &mut Client) -> u64 {
    fill(client, "d:", 1000, 50);
    let limit = number(client, "used_memory") + 500_000;
    call(client, &format!("CONFIG SET maxmemory {limit}"));
    call(client, "FT.CREATE i SCHEMA t TAG");
    limit
}

#[test]
#[ignore = "slow"]
fn search_scan_pauses_at_maxmemory_without_spinning_and_resumes() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\n");
    let client = &mut server.client();
    let is_paused = |client: &mut Client| index_info(client, "Index Errors").list()[7] == status("paused at maxmemory");
    let limit = create_index_that_does_not_fit(client);
    wait_until("the scan pauses", || is_paused(client));
    assert!(number(client, "used_memory") < limit + 1_000_000);
    assert_eq!(index_info(client, "indexing"), Reply::Int(1));

    let (start, cycles) = (std::time::Instant::now(), number(client, "eventloop_cycles"));
    assert_eq!(client.call(&["WAIT", "1", "300"]), Reply::Int(0));
    let cycles = number(client, "eventloop_cycles") - cycles;
    assert!(u128::from(cycles) < start.elapsed().as_millis(), "{cycles} event loop iterations");

    call(client, "CONFIG SET maxmemory 0");
    wait_until("the scan resumes", || index_info(client, "num_docs") == Reply::Int(1000));
    assert!(!is_paused(client));

    call(client, &format!("CONFIG SET maxmemory {limit}"));
    call(client, "DEBUG RELOAD");
    assert_eq!(index_info(client, "num_docs"), Reply::Int(1000), "a load ignores the limit");
}

#[test]
fn search_scan_evicts_keys_if_the_policy_allows_it() {
    let server = Server::with_config("save \"\"\nmaxmemory-policy allkeys-random\n");
    let client = &mut server.client();
    create_index_that_does_not_fit(client);
    wait_until("the scan ends", || index_info(client, "indexing") == Reply::Int(0));
    assert!(number(client, "evicted_keys") > 0);
}

#[test]
#[ignore = "slow"]
fn search_indexing_in_a_diskless_load_logs_its_progress_and_keeps_the_master_link_alive() {
    let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\nrepl-timeout 4\n");
    let client = &mut master.client();
    for n in 0..20 {
        call(client, &format!("FT.CREATE i{n} SCHEMA v VECTOR HNSW 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2"));
    }
    call(client, "HSET d v ab");
    // Each graph takes two slices, so the load takes eight seconds.
    let config = "save \"\"\nrepl-diskless-load swapdb\nkey-load-delay 200000\n";
    let replica = Server::with_config(&format!("{config}replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the progress is logged", || replica.log().contains(" of 20 vectors ("));
    wait_until("the full sync", || replica.client().info("master_link_status") == "up");
    assert!(!replica.log().contains("Loading the dataset: "), "{}", replica.log());
    assert!(!master.log().contains("timedout replica"), "{}", master.log());
}

#[test]
fn search_fields_named_like_options_survive_an_aof_rewrite() {
    let config = "save \"\"\nappendonly yes\naof-use-rdb-preamble no\n";
    let mut server = Server::with_config(config);
    let client = &mut server.client();
    call(client, "FT.CREATE i SCHEMA name TEXT SORTABLE weight NUMERIC g TAG SORTABLE separator AS s TAG");
    call(client, "FT.ALTER i SCHEMA ADD sortable TAG");
    call(client, "HSET d weight 5 sortable yes");
    let definition = call(client, "FT.INFO i").list()[..10].to_vec();
    call(client, "BGREWRITEAOF");
    wait_until("the AOF is rewritten", || client.info("aof_rewrite_in_progress") == "0");
    server.stop();
    let server = Server::in_dir(server.into_dir(), config);
    assert_eq!(call(&mut server.client(), "FT.INFO i").list()[..10], definition);
}

#[test]
#[ignore = "slow"]
fn search_dropindex_dd_deletes_only_the_documents_of_the_index_that_it_began_with() {
    let moves_alias = &["FT.ALIASUPDATE alias other"][..];
    let replaces_index = &["FT.DROPINDEX i", "FT.CREATE i PREFIX 1 kept: SCHEMA t TAG"][..];
    for commands in [moves_alias, replaces_index] {
        let server = Server::with_config("save \"\"\n");
        let (client, dropper) = (&mut server.client(), &mut server.client());
        call(client, "FT.CREATE i PREFIX 1 d: SCHEMA t TAG");
        call(client, "FT.CREATE other PREFIX 1 kept: SCHEMA t TAG");
        call(client, "FT.ALIASADD alias i");
        fill(client, "d:", 20_000, 2);
        fill(client, "kept:", 1, 1);
        // The script runs between two slices, and changes nothing before the first one.
        let calls: Vec<_> =
            commands.iter().map(|words| format!("redis.call('{}')", words.replace(' ', "','"))).collect();
        let script = format!("if redis.call('DBSIZE') <= 20000 then {} return 1 end", calls.join(" "));
        dropper.send(&["FT.DROPINDEX", "alias", "DD"]);
        while client.call(&["EVAL", &script, "0"]) == Reply::Nil {}
        let reply = dropper.reply();
        assert!(reply == status("OK") || reply.text().contains("was replaced"), "{reply:?}");
        assert_eq!(call(client, "EXISTS kept:1"), Reply::Int(1), "{commands:?}");
    }
}

#[test]
fn search_aliasupdate_and_synupdate_are_propagated_as_internal_commands() {
    let mut server = Server::with_config("appendonly yes\n");
    let client = &mut server.client();
    for command in ["FT.CREATE i SCHEMA t TEXT", "FT.ALIASUPDATE alias i", "FT.SYNUPDATE i group a b"] {
        call(client, command);
    }
    server.stop();
    let aof = std::fs::read(server.into_dir().join("appendonlydir/appendonly.aof.1.incr.aof")).unwrap();
    let expected = ["MULTI", "FT._ALIASDELIFX alias", "FT._ALIASADDIFNX alias i", "EXEC", "_FT.SYNUPDATE i group a b"];
    let expected = expected.map(|command| encode_request(&command.split(' ').collect::<Vec<_>>())).concat();
    assert!(aof.ends_with(&expected), "{}", aof.escape_ascii());
}
