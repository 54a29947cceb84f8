//! What connections may do to each other, and what the server does to them: pauses, tracked keys, memory, limits.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

fn id(client: &mut Client) -> String {
    let Reply::Int(id) = client.ask(&["CLIENT", "ID"]) else { panic!("an id") };
    id.to_string()
}

fn push(items: &[Reply]) -> Reply {
    Reply::Push(items.to_vec())
}

fn invalidate(key: &str) -> Reply {
    push(&[bulk("invalidate"), Reply::Array(vec![bulk(key)])])
}

fn blocked(client: &mut Client, count: &str) {
    wait_until("clients to wait", || client.info("blocked_clients") == count);
}

#[test]
fn a_pause_holds_writes_and_what_is_behind_them_in_order() {
    let server = Server::start();
    let (mut keeper, mut writer) = (server.client(), server.client());
    let writer_id = id(&mut writer);
    assert_eq!(keeper.ask(&["CLIENT", "PAUSE", "100000", "WRITE"]), status("OK"));
    writer.send_raw(b"GET k\r\nSET k \"a b\"\r\nGET k\r\nCLIENT REPLY SKIP\r\nSET k 2\r\nGET k\r\n");
    assert_eq!(writer.reply(), Reply::Nil);
    blocked(&mut keeper, "1");
    assert_eq!(keeper.ask(&["CLIENT", "UNBLOCK", &writer_id]), Reply::Int(0));
    assert_eq!(keeper.ask(&["GET", "k"]), Reply::Nil);
    assert_eq!(keeper.ask(&["CLIENT", "UNPAUSE"]), status("OK"));
    assert_eq!((writer.reply(), writer.reply(), writer.reply()), (status("OK"), bulk("a b"), bulk("2")));
}

#[test]
fn a_pause_ends_by_itself_and_is_never_made_shorter() {
    let server = Server::start();
    let mut client = server.client();
    let began = std::time::Instant::now();
    client.send_raw(b"CLIENT PAUSE 300\r\n");
    assert_eq!(client.reply(), status("OK"));
    assert_eq!(client.ask(&["CLIENT", "PAUSE", "1", "WRITE"]), status("OK"));
    assert!(began.elapsed().as_millis() >= 290, "the pause lasted {:?}", began.elapsed());
    let endless = client.ask(&["CLIENT", "PAUSE", "9223372036854775807"]);
    assert_eq!(endless, error("ERR timeout is out of range"));
    assert_eq!(client.ask(&["SET", "a", "1"]), status("OK"));
}

#[test]
fn who_monitors_can_end_a_pause() {
    let server = Server::start();
    let (mut monitor, mut writer) = (server.client(), server.client());
    monitor.ask(&["MONITOR"]);
    writer.ask(&["CLIENT", "PAUSE", "100000", "ALL"]);
    monitor.ask(&["CLIENT", "UNPAUSE"]);
    assert_eq!(writer.ask(&["SET", "k", "v"]), status("OK"));
}

#[test]
fn the_prefix_of_all_keys_overlaps_with_every_other() {
    let server = Server::start();
    let mut client = server.client();
    client.ask(&["HELLO", "3"]);
    let mut track = |prefix: &[&str]| client.ask(&[&["CLIENT", "TRACKING", "ON", "BCAST"][..], prefix].concat());
    // BCAST alone is taken beside prefixes, as in 7.0.15.
    assert_eq!([track(&["PREFIX", "a"]), track(&[])], [status("OK"), status("OK")]);
    let refusal = "ERR Prefix 'b' overlaps with an existing prefix ''. Prefixes for a single client must not overlap.";
    assert_eq!(track(&["PREFIX", "b"]), error(refusal));
}

#[test]
fn a_client_that_goes_away_in_a_pause_takes_its_command_with_it() {
    let server = Server::start();
    let (mut keeper, mut writer) = (server.client(), server.client());
    let writer_id = id(&mut writer);
    keeper.ask(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    writer.send(&["SET", "k", "v"]);
    blocked(&mut keeper, "1");
    assert_eq!(keeper.ask(&["CLIENT", "KILL", "ID", &writer_id]), Reply::Int(1));
    assert_eq!(writer.until_closed(), b"");
    blocked(&mut keeper, "0");
    keeper.ask(&["CLIENT", "UNPAUSE"]);
    assert_eq!(keeper.ask(&["GET", "k"]), Reply::Nil);
}

#[test]
fn what_a_command_makes_void_for_its_own_client_follows_the_reply() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    client.ask(&["HELLO", "3"]);
    client.ask(&["CLIENT", "TRACKING", "ON"]);
    client.send_raw(b"GET a\r\nSET a 1\r\nMULTI\r\nSET b 1\r\nGET b\r\nEXEC\r\n");
    assert_eq!((client.reply(), client.reply(), client.reply()), (Reply::Nil, status("OK"), invalidate("a")));
    assert_eq!((client.reply(), client.reply(), client.reply()), (status("OK"), status("QUEUED"), status("QUEUED")));
    // The transaction read `b` after it had changed it, so what it has read is good.
    assert_eq!(client.reply(), Reply::Array(vec![status("OK"), bulk("1")]));
    assert_eq!(client.ask(&["PING"]), status("PONG"));
    other.ask(&["DEL", "b"]);
    assert_eq!(client.reply(), invalidate("b"));
    for all in [&["FLUSHALL"][..], &["SWAPDB", "0", "1"]] {
        other.ask(all);
        assert_eq!(client.reply(), push(&[bulk("invalidate"), Reply::Nil]));
    }
}

#[test]
fn what_a_script_reads_and_what_it_is_given_is_tracked() {
    const LIBRARY: &str = "#!lua name=l
        local function get(keys, args) return redis.call('GET', args[1]) end
        redis.register_function('get', get)
        redis.register_function{function_name = 'get_ro', callback = get, flags = {'no-writes'}}";
    const READ: &str = "return redis.call('GET', ARGV[1])";
    let server = Server::start();
    let mut writer = server.client();
    writer.ask(&["FUNCTION", "LOAD", LIBRARY]);
    let digest = writer.ask(&["SCRIPT", "LOAD", READ]).text();
    let ways = [
        ["EVAL", READ],
        ["EVAL_RO", READ],
        ["EVALSHA", &digest],
        ["EVALSHA_RO", &digest],
        ["FCALL", "get"],
        ["FCALL_RO", "get_ro"],
    ];
    // The mode, what is said before the script, and whether the client keeps what it reads then.
    for (mode, said, keeps) in [
        (None, None, true),
        (Some("OPTIN"), None, false),
        (Some("OPTIN"), Some("YES"), true),
        (Some("OPTOUT"), None, true),
        (Some("OPTOUT"), Some("NO"), false),
    ] {
        let mut reader = server.client();
        reader.ask(&["HELLO", "3"]);
        reader.ask(&[&["CLIENT", "TRACKING", "ON"], mode.as_slice()].concat());
        for [command, what] in ways {
            said.iter().for_each(|word| _ = reader.ask(&["CLIENT", "CACHING", word]));
            assert_eq!(reader.ask(&[command, what, "1", "given", "read"]), Reply::Nil);
            writer.ask(&["SET", "read", "1"]);
            writer.ask(&["SET", "given", "1"]);
            if keeps {
                assert_eq!([reader.reply(), reader.reply()], ["read", "given"].map(invalidate), "{command} {mode:?}");
            }
            assert_eq!(reader.ask(&["PING"]), status("PONG"), "{command} {mode:?} {said:?}");
            writer.ask(&["DEL", "read", "given"]);
        }
    }
}

#[test]
fn a_resp2_client_has_its_messages_sent_elsewhere() {
    let server = Server::start();
    let (mut reader, mut listener, mut writer) = (server.client(), server.client(), server.client());
    let listener_id = id(&mut listener);
    listener.ask(&["SUBSCRIBE", "__redis__:invalidate"]);
    assert_eq!(
        reader.ask(&["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "u:", "REDIRECT", &listener_id]),
        status("OK")
    );
    writer.send_raw(b"SET u:2 x\r\nSET v:1 x\r\nSET u:1 x\r\n");
    let keys = Reply::Array(vec![bulk("u:1"), bulk("u:2")]);
    let told = listener.reply();
    let expected = Reply::Array(vec![bulk("message"), bulk("__redis__:invalidate"), keys]);
    // Both keys in one message, unless the three commands came in two reads.
    assert!(told == expected || told.list()[2].list().len() == 1, "{told:?}");
    assert_eq!(reader.ask(&["CLIENT", "GETREDIR"]), Reply::Int(listener_id.parse().unwrap()));
}

#[test]
fn a_client_that_goes_away_leaves_nothing_in_the_table_of_keys() {
    let server = Server::start();
    let (mut keeper, mut reader) = (server.client(), server.client());
    reader.ask(&["CLIENT", "TRACKING", "ON"]);
    for i in 0..3000 {
        reader.send(&["GET", &format!("key:{i}")]);
        assert_eq!(reader.reply(), Reply::Nil);
    }
    assert_eq!(keeper.info("tracking_total_keys"), "3000");
    drop(reader);
    wait_until("the table to be empty", || keeper.info("tracking_total_items") == "0");
    assert_eq!((keeper.info("tracking_total_keys"), keeper.info("tracking_clients")), ("0".into(), "0".into()));
}

#[test]
fn the_largest_client_goes_first_and_one_that_may_stay_stays() {
    let server = Server::start();
    let mut keeper = server.client();
    let mut crowd: Vec<Client> = (0..3).map(|_| server.client()).collect();
    for (client, size) in crowd.iter_mut().zip([300_000, 700_000, 900_000]) {
        client.send_raw(format!("*1\r\n${}\r\n{}", size + 1, "x".repeat(size)).as_bytes());
    }
    wait_until("all input has come", || keeper.info("total_net_input_bytes").parse::<u64>().unwrap() > 1_900_000);
    let mut stays = server.client();
    stays.ask(&["CLIENT", "NO-EVICT", "ON"]);
    assert_eq!(keeper.ask(&["CONFIG", "SET", "maxmemory-clients", "1200000"]), status("OK"));
    assert_eq!(crowd.pop().unwrap().until_closed(), b"");
    assert_eq!((keeper.info("evicted_clients"), keeper.info("connected_clients")), ("1".into(), "4".into()));
    assert_eq!(stays.ask(&["PING"]), status("PONG"));
}

#[test]
fn a_pipeline_stops_where_its_replies_are_too_much() {
    let server = Server::start();
    let (mut keeper, mut greedy) = (server.client(), server.client());
    keeper.ask(&["SET", "big", &"x".repeat(50_000)]);
    keeper.ask(&["CONFIG", "SET", "client-output-buffer-limit", "normal 100000 0 0"]);
    greedy.send_raw(&[b"GET big\r\n".repeat(5), b"SET reached 1\r\n".to_vec()].concat());
    assert_eq!(greedy.until_closed(), b"");
    assert_eq!(keeper.ask(&["EXISTS", "reached"]), Reply::Int(0));
    assert_eq!(keeper.info("client_output_buffer_limit_disconnections"), "1");
    let log = server.log();
    let line = log.lines().find(|line| line.contains("scheduled to be closed ASAP")).expect("a line about it");
    assert!(line.contains(" omem=102520 ") && line.contains(" cmd=get "), "{line}");
}

#[test]
fn shard_channels_are_not_the_others() {
    let server = Server::start();
    let (mut listener, mut sender) = (server.client(), server.client());
    let confirmed = |word: &str, count| Reply::Array(vec![bulk(word), bulk("c"), Reply::Int(count)]);
    assert_eq!(listener.ask(&["SSUBSCRIBE", "c"]), confirmed("ssubscribe", 1));
    assert_eq!(listener.ask(&["SUBSCRIBE", "c"]), confirmed("subscribe", 1));
    assert_eq!(
        (sender.ask(&["SPUBLISH", "c", "x"]), sender.ask(&["PUBLISH", "c", "y"])),
        (Reply::Int(1), Reply::Int(1))
    );
    assert_eq!(listener.reply(), Reply::Array(vec![bulk("smessage"), bulk("c"), bulk("x")]));
    assert_eq!(listener.reply(), Reply::Array(vec![bulk("message"), bulk("c"), bulk("y")]));
    assert_eq!(sender.ask(&["PUBSUB", "SHARDNUMSUB", "c"]), Reply::Array(vec![bulk("c"), Reply::Int(1)]));
    assert_eq!(listener.ask(&["SUNSUBSCRIBE"]), confirmed("sunsubscribe", 0));
    let refusal = "ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                   this context";
    assert_eq!(listener.ask(&["GET", "k"]), error(refusal));
    assert_eq!(sender.ask(&["MULTI"]), status("OK"));
    sender.ask(&["SSUBSCRIBE", "c"]);
    let refused = error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");
    assert_eq!(sender.ask(&["EXEC"]), Reply::Array(vec![refused]));
}

/// The number behind ` name=` in a client's line.
fn figure(client: &mut Client, id: &str, name: &str) -> usize {
    let line = client.ask(&["CLIENT", "LIST", "ID", id]).text();
    let mut fields = line.trim().split(' ').filter_map(|field| field.split_once('='));
    fields.find(|(field, _)| *field == name).expect(name).1.parse().expect(name)
}

#[test]
fn idle_connection_owns_no_buffers() {
    let server = Server::start();
    let (mut watcher, mut idle) = (server.client(), server.client());
    let id = id(&mut idle);
    idle.ask(&["SET", "k", &"x".repeat(40_000)]);
    assert_eq!(idle.ask(&["GET", "k"]).text().len(), 40_000);
    crate::harness::wait_until("the buffers to be released", || {
        figure(&mut watcher, &id, "qbuf-free") == 0 && figure(&mut watcher, &id, "rbs") == 0
    });
}

#[test]
fn connections_are_listed_and_ended_by_filters() {
    let server = Server::start();
    let (mut asker, mut other) = (server.client(), server.client());
    let (own, id) = (id(&mut asker), id(&mut other));
    other.ask(&["CLIENT", "SETNAME", "other"]);
    other.ask(&["CLIENT", "SETINFO", "LIB-NAME", "lib"]);
    other.ask(&["SELECT", "3"]);
    let mut listed = |filters: &[&str]| {
        let text = asker.ask(&[&["CLIENT", "LIST"], filters].concat()).text();
        let ids = text.lines().map(|line| line.split(' ').next().unwrap().trim_start_matches("id=").to_owned());
        ids.collect::<Vec<_>>()
    };
    for filters in [
        &["NAME", "other"][..],
        &["NOT-NAME", ""],
        &["DB", "3", "FLAGS", "N"],
        &["LIB-NAME", "lib", "IP", "127.0.0.1"],
        &["NOT-ID", &own, "TYPE", "normal"],
        &["SKIPME", "yes"],
        &["ID", &id, "77", "USER", "default"],
    ] {
        assert_eq!(listed(filters), [id.as_str()], "{filters:?}");
    }
    assert_eq!(listed(&["ID", &own, &id, "MAXAGE", "1000"]), [""; 0]);
    assert_eq!(listed(&["NOT-TYPE", "pubsub", "NOT-FLAGS", "x"]).len(), 2);
    for (request, refusal) in [
        (&["CLIENT", "LIST", "DB", "x"][..], "ERR DB is not an integer or out of range"),
        (&["CLIENT", "LIST", "NAME"], "ERR syntax error"),
        (&["CLIENT", "LIST", "NOT-MAXAGE", "1"], "ERR syntax error"),
        (&["CLIENT", "KILL", "ID", "10", "wrong"], "ERR syntax error"),
        (&["CLIENT", "KILL", "ID", "x"], "ERR client-id should be greater than 0"),
        (&["CLIENT", "KILL", "IDLE", "0"], "ERR idle should be greater than 0"),
    ] {
        assert_eq!(asker.ask(request), error(refusal), "{request:?}");
    }
    assert_eq!(asker.ask(&["CLIENT", "KILL", "NAME", "other", "NOT-DB", "3"]), Reply::Int(0));
    assert_eq!(asker.ask(&["CLIENT", "KILL", "NAME", "other", "NOT-DB", "2"]), Reply::Int(1));
}

/// The master need not be there: its address is all that is told of it.
#[test]
fn a_replica_sends_those_to_its_master_who_understand_it() {
    let server = Server::start();
    let (mut c, mut other) = (server.client(), server.client());
    assert_eq!(c.ask(&["READONLY"]), error("ERR This instance has cluster support disabled"));
    assert_eq!(c.ask(&["CLIENT", "CAPA", "dance", "Redirect"]), status("OK"));
    assert_eq!(c.ask(&["SET", "k", "v"]), status("OK"));
    assert_eq!(c.ask(&["REPLICAOF", "127.0.0.1", "1"]), status("OK"));
    let away = error("REDIRECT 127.0.0.1:1");
    assert_eq!((c.ask(&["GET", "k"]), c.ask(&["SET", "k", "w"])), (away.clone(), away.clone()));
    assert_eq!(other.ask(&["GET", "k"]), bulk("v"));
    assert_eq!(other.ask(&["SET", "k", "w"]), error("READONLY You can't write against a read only replica."));
    assert_eq!(c.ask(&["READONLY"]), status("OK"));
    assert_eq!((c.ask(&["GET", "k"]), c.ask(&["SET", "k", "w"])), (bulk("v"), away.clone()));
    assert_eq!(c.ask(&["READWRITE"]), status("OK"));
    assert_eq!(c.ask(&["GET", "k"]), away);
    let listed = |c: &mut Client, args: &[&str]| match c.ask(args) {
        Reply::Bulk(text) => text.iter().filter(|byte| **byte == b'\n').count(),
        other => panic!("{other:?}"),
    };
    assert_eq!(listed(&mut other, &["CLIENT", "LIST", "CAPA", "r"]), 1);
    assert_eq!(listed(&mut other, &["CLIENT", "LIST", "NOT-CAPA", "r"]), 1);
    assert_eq!(c.ask(&["RESET"]), status("RESET"));
    assert_eq!(c.ask(&["GET", "k"]), bulk("v"));
}

#[test]
fn a_filter_given_twice_is_the_last_one_and_ids_add_up() {
    let server = Server::start();
    let mut asker = server.client();
    let named = |name: &str| {
        let mut client = server.client();
        client.ask(&["CLIENT", "SETNAME", name]);
        let Reply::Int(id) = client.ask(&["CLIENT", "ID"]) else { panic!("an id") };
        (client, id.to_string())
    };
    let (_a, _b, (_c, c), (_d, d)) = (named("a"), named("b"), named("c"), named("d"));
    assert_eq!(asker.ask(&["CLIENT", "KILL", "NAME", "a", "NAME", "b"]), Reply::Int(1));
    assert_eq!(asker.ask(&["CLIENT", "KILL", "NAME", "b"]), Reply::Int(0));
    assert_eq!(asker.ask(&["CLIENT", "KILL", "ID", &c, "ID", &d]), Reply::Int(2));
    assert_eq!(asker.ask(&["CLIENT", "KILL", "NAME", "a"]), Reply::Int(1));
}

#[test]
fn capa_redirect_applies_to_blocked_clients_and_open_transactions() {
    let (server, master) = (Server::start(), Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n"));
    let [mut popper, mut reader, mut transaction, mut admin] = [(); 4].map(|()| server.client());
    for client in [&mut popper, &mut reader, &mut transaction] {
        assert_eq!(client.ask(&["CLIENT", "CAPA", "redirect"]), status("OK"));
    }
    popper.send(&["BLPOP", "jobs", "0"]);
    reader.ask(&["READONLY"]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]);
    transaction.ask(&["MULTI"]);
    transaction.ask(&["SET", "k", "v"]);
    wait_until("both clients to block", || admin.info("blocked_clients") == "2");
    master.client().ask(&["XADD", "s", "1-0", "f", "v"]);
    admin.ask(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    let redirect = error(&format!("REDIRECT 127.0.0.1:{}", master.port));
    assert_eq!(popper.reply(), redirect);
    assert_eq!(reader.reply().list()[0].list()[0], bulk("s"), "a READONLY client is served by the replica");
    wait_until("the full sync", || admin.info("master_link_status") == "up");
    assert_eq!(transaction.ask(&["EXEC"]), redirect);
    assert_eq!([popper.ask(&["PING"]), transaction.ask(&["PING"])], [status("PONG"), status("PONG")]);
}
