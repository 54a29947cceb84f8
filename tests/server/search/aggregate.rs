//! FT.AGGREGATE and its cursors, suggestions and dictionaries.

use crate::harness::{Client, Reply, Server, wait_until};

/// Renders a reply on one line, with brackets around arrays.
fn render(reply: &Reply) -> String {
    match reply {
        Reply::Int(number) => number.to_string(),
        Reply::Nil => "nil".to_owned(),
        Reply::Array(items) | Reply::Set(items) => {
            format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(" "))
        }
        Reply::Error(message) => format!("error: {message}"),
        other => other.text(),
    }
}

fn call(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

fn run(client: &mut Client, line: &str) -> String {
    render(&call(client, line))
}

#[track_caller]
fn expect(client: &mut Client, steps: &[(&str, &str)]) {
    for (line, expected) in steps {
        assert_eq!(run(client, line), *expected, "{line}");
    }
}

/// Starts a server with the index `shop` of four hashes.
fn shop(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("save \"\"\n{config}"));
    let mut client = server.client();
    expect(&mut client, &[("FT.CREATE shop SCHEMA name TEXT SORTABLE kind TAG price NUMERIC", "OK")]);
    for item in
        ["1 name Apple kind fruit price 1.50", "2 name Pear kind fruit price 2", "3 name Leek price 10", "4 name Salt"]
    {
        call(&mut client, &format!("HSET item:{item}"));
    }
    (server, client)
}

/// Runs a command that returns a cursor. Returns the rendered rows and the cursor's id.
fn read_cursor(client: &mut Client, line: &str) -> (String, String) {
    let reply = call(client, line);
    let [rows, id] = reply.list() else { panic!("{reply:?}") };
    (rows.list()[1..].iter().map(render).collect(), render(id))
}

#[test]
fn aggregate_loads_groups_and_sorts_hashes() {
    let (_server, mut client) = shop("");
    expect(
        &mut client,
        &[
            ("FT.AGGREGATE shop apple LOAD 5 __key @name price AS cost", "[1 [__key item:1 name Apple cost 1.5]]"),
            ("FT.AGGREGATE shop apple LOAD * APPLY @price*2 AS name", "[1 [price 1.5 name 3 kind fruit]]"),
            ("FT.AGGREGATE shop * SORTBY 2 @price DESC MAX 2", "[4 [price 10] [price 2]]"),
            ("FT.AGGREGATE shop * FILTER @name==$n PARAMS 2 n pear DIALECT 2", "[1 [name pear]]"),
            (
                "FT.AGGREGATE shop * GROUPBY 1 @kind REDUCE SUM 1 @price AS sum",
                "[2 [kind nil sum 10] [kind fruit sum 3.5]]",
            ),
            ("FT.AGGREGATE shop salt SCORER DOCSCORE ADDSCORES", "[1 [__score 1]]"),
            ("FT.AGGREGATE shop * LIMIT 0 0", "[4]"),
            ("FT.AGGREGATE shop * FILTER @name>'m' LIMIT 0 0", "[2]"),
            ("FT.AGGREGATE shop * GROUPBY 1 @name FILTER @name=='pear' LIMIT 0 0", "[1]"),
        ],
    );
    assert!(run(&mut client, "FT.AGGREGATE shop * NOSUCHOPTION").contains("NOSUCHOPTION"));
}

#[test]
fn aggregate_loads_json_paths() {
    let server = Server::start();
    expect(
        &mut server.client(),
        &[
            ("FT.CREATE docs ON JSON SCHEMA $.a.n AS n NUMERIC", "OK"),
            (r#"JSON.SET d $ {"a":{"n":2},"s":"x","z":null}"#, "OK"),
            ("FT.AGGREGATE docs * LOAD 7 n $.s AS s $.a $.z $.none", r#"[1 [n 2 s x $.a {"n":2} $.z nil]]"#),
            ("FT.AGGREGATE docs * LOAD 1 n APPLY @n+1 AS m DIALECT 3", "[1 [n [2] m 3]]"),
            ("FT.AGGREGATE docs * LOAD *", r#"[1 [$ {"a":{"n":2},"s":"x","z":null}]]"#),
        ],
    );
}

#[test]
fn index_filter_selects_the_documents_to_index() {
    let (_server, mut client) = shop("");
    let create = "FT.CREATE cheap SKIPINITIALSCAN FILTER @price<5&&startswith(@__key,'new') SCHEMA name TEXT";
    expect(&mut client, &[(create, "OK")]);
    for write in ["new:1 price 1", "new:2 price 1", "new:2 price 10", "new:3 name x", "old:1 price 1"] {
        call(&mut client, &format!("HSET {write}"));
    }
    expect(&mut client, &[("FT.AGGREGATE cheap * LOAD 1 __key", "[1 [__key new:1]]")]);
    assert!(run(&mut client, "FT.CREATE bad FILTER 1+ SCHEMA name TEXT").contains("Syntax error"));
}

#[test]
fn aggregate_cursor_reads_current_documents_and_skips_deleted_ones() {
    let (_server, mut client) = shop("");
    let (rows, id) = read_cursor(&mut client, "FT.AGGREGATE shop * LOAD 1 name WITHCURSOR COUNT 1");
    assert_eq!(rows, "[name Apple]");
    expect(&mut client, &[("DEL item:2", "1"), ("HSET item:3 name Kale", "0")]);
    assert_eq!(read_cursor(&mut client, &format!("FT.CURSOR READ shop {id}")), ("[name Kale]".into(), id.clone()));
    assert_eq!(
        read_cursor(&mut client, &format!("FT.CURSOR READ shop {id} COUNT 9")),
        ("[name Salt]".into(), "0".into())
    );
    assert!(run(&mut client, &format!("FT.CURSOR READ shop {id}")).contains("Cursor not found"));
}

#[test]
fn aggregate_cursors_are_limited_and_close_with_their_index() {
    let (_server, mut client) = shop("search-index-cursor-limit 1\n");
    let open = "FT.AGGREGATE shop * SORTBY 1 @name WITHCURSOR COUNT 1";
    let (_, id) = read_cursor(&mut client, open);
    assert!(run(&mut client, open).contains("INDEX_CURSOR_LIMIT of 1"));
    assert_eq!(read_cursor(&mut client, &format!("FT.CURSOR READ shop {id}")).0, "[name leek]");
    expect(&mut client, &[(&format!("FT.CURSOR DEL shop {id}"), "OK")]);

    read_cursor(&mut client, &format!("{open} MAXIDLE 1"));
    let mut reply = String::new();
    wait_until("the idle cursor expires", || {
        reply = run(&mut client, open);
        !reply.starts_with("error")
    });
    let id = reply.rsplit(' ').next().unwrap().trim_end_matches(']');
    expect(&mut client, &[("FT.DROPINDEX shop", "OK"), ("FT.CREATE shop SCHEMA name TEXT", "OK")]);
    assert!(run(&mut client, &format!("FT.CURSOR READ shop {id}")).contains("Cursor not found"));
}

#[test]
fn aggregate_stops_at_its_timeout() {
    let (_server, mut client) = shop("");
    // Each row belongs to 2^50 combinations of keys.
    let applies: String = (0..50).map(|i| format!(" APPLY split('a,a') AS k{i}")).collect();
    let keys: String = (0..50).map(|i| format!(" @k{i}")).collect();
    let reply = run(&mut client, &format!("FT.AGGREGATE shop * TIMEOUT 1{applies} GROUPBY 50{keys}"));
    assert_eq!(reply, format!("error: {}", super::TIMEOUT));
}

#[test]
fn aggregate_cursor_opens_when_its_first_batch_times_out() {
    let (_server, mut client) = shop("");
    for item in 5..300 {
        call(&mut client, &format!("HSET item:{item} price 1"));
    }
    let slow = format!("contains('{}','{}')", "a".repeat(40_000), "a".repeat(100));
    let open = format!("FT.AGGREGATE shop * TIMEOUT 10 FILTER {slow} WITHCURSOR");
    // On a busy machine, the query itself may time out.
    wait_until(
        "a cursor is open",
        || matches!(call(&mut client, &open), Reply::Array(parts) if parts[1] != Reply::Int(0)),
    );
}

#[test]
fn suggestion_commands_add_rank_and_delete() {
    let server = Server::start();
    expect(
        &mut server.client(),
        &[
            ("FT.SUGADD s Hello 2 PAYLOAD p", "1"),
            ("FT.SUGADD s hey 1", "2"),
            ("FT.SUGADD s Hello 2 INCR", "2"),
            ("TYPE s", "trietype0"),
            ("FT.SUGGET s H WITHPAYLOADS", "[Hello p hey nil]"),
            ("FT.SUGGET s hello WITHSCORES MAX 1", "[Hello 2147483648]"),
            ("FT.SUGGET s jell FUZZY", "[Hello]"),
            ("FT.SUGADD s hey nan", "error: ERR invalid score"),
            ("FT.SUGDEL s hello", "0"),
            ("FT.SUGDEL s Hello", "1"),
            ("FT.SUGLEN s", "1"),
            ("FT.SUGDEL s hey", "1"),
            ("EXISTS s", "0"),
        ],
    );
}

const WORDS_WRITTEN: &[(&str, &str)] =
    &[("FT.DICTADD d b a c a", "3"), ("FT.DICTDEL d c x", "1"), ("FT.SUGADD s word 1 PAYLOAD p", "1")];
const WORDS_READ: &[(&str, &str)] = &[("FT.DICTDUMP d", "[a b]"), ("FT.SUGGET s w WITHPAYLOADS", "[word p]")];

#[test]
fn dictionaries_and_suggestions_survive_restarts() {
    let aof = "save \"\"\nappendonly yes\n";
    let plain_aof = &format!("{aof}aof-use-rdb-preamble no\n");
    for (config, command) in [("", "SAVE"), (aof, "PING"), (aof, "BGREWRITEAOF"), (plain_aof, "BGREWRITEAOF")] {
        let mut server = Server::with_config(config);
        let mut client = server.client();
        expect(&mut client, WORDS_WRITTEN);
        call(&mut client, command);
        wait_until("the rewrite ends", || client.info("aof_rewrite_in_progress") == "0");
        server.stop();
        let server = Server::in_dir(server.into_dir(), config);
        let mut client = server.client();
        expect(&mut client, WORDS_READ);
        expect(&mut client, &[("FLUSHALL", "OK"), ("FT.DICTDUMP d", "[]")]);
    }
}

#[test]
fn dictionaries_and_suggestions_reach_replicas() {
    let (master, replica) = (Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n"), Server::start());
    let (mut writer, mut reader) = (master.client(), replica.client());
    expect(&mut writer, WORDS_WRITTEN);
    expect(&mut reader, &[("FT.DICTADD stale x", "1"), (&format!("REPLICAOF 127.0.0.1 {}", master.port), "OK")]);
    wait_until("the full sync ends", || reader.info("master_link_status") == "up");
    expect(&mut reader, WORDS_READ);
    expect(&mut reader, &[("FT.DICTDUMP stale", "[]")]);
    expect(&mut writer, &[("_FT.DICTADD d e", "1"), ("_FT.DICTDEL d a", "1")]);
    wait_until("the replica has the changes", || run(&mut reader, "FT.DICTDUMP d") == "[b e]");
}
