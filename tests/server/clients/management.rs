//! Client management: CLIENT PAUSE, KILL and LIST, client-side caching, client memory and buffer limits.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

fn id(client: &mut Client) -> String {
    let Reply::Int(id) = client.call(&["CLIENT", "ID"]) else { panic!("an id") };
    id.to_string()
}

fn push(items: &[Reply]) -> Reply {
    Reply::Push(items.to_vec())
}

fn invalidate(key: &str) -> Reply {
    push(&[bulk("invalidate"), Reply::Array(vec![bulk(key)])])
}

fn wait_for_blocked_clients(client: &mut Client, count: &str) {
    wait_until("clients to block", || client.info("blocked_clients") == count);
}

#[test]
fn pause_write_delays_writes_and_later_commands_in_order() {
    let server = Server::start();
    let (mut admin, mut writer) = (server.client(), server.client());
    let writer_id = id(&mut writer);
    assert_eq!(admin.call(&["CLIENT", "PAUSE", "100000", "WRITE"]), status("OK"));
    writer.send_raw(b"GET k\r\nSET k \"a b\"\r\nGET k\r\nCLIENT REPLY SKIP\r\nSET k 2\r\nGET k\r\n");
    assert_eq!(writer.reply(), Reply::Nil);
    wait_for_blocked_clients(&mut admin, "1");
    assert_eq!(admin.call(&["CLIENT", "UNBLOCK", &writer_id]), Reply::Int(0));
    assert_eq!(admin.call(&["GET", "k"]), Reply::Nil);
    assert_eq!(admin.call(&["CLIENT", "UNPAUSE"]), status("OK"));
    assert_eq!((writer.reply(), writer.reply(), writer.reply()), (status("OK"), bulk("a b"), bulk("2")));
}

#[test]
fn pause_expires_and_is_not_shortened_by_a_later_pause() {
    let server = Server::start();
    let mut client = server.client();
    let began = std::time::Instant::now();
    client.send_raw(b"CLIENT PAUSE 300\r\n");
    assert_eq!(client.reply(), status("OK"));
    assert_eq!(client.call(&["CLIENT", "PAUSE", "1", "WRITE"]), status("OK"));
    assert!(began.elapsed().as_millis() >= 290, "the pause lasted {:?}", began.elapsed());
    let endless = client.call(&["CLIENT", "PAUSE", "9223372036854775807"]);
    assert_eq!(endless, error("ERR timeout is out of range"));
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
}

#[test]
fn monitor_client_can_unpause() {
    let server = Server::start();
    let (mut monitor, mut writer) = (server.client(), server.client());
    monitor.call(&["MONITOR"]);
    writer.call(&["CLIENT", "PAUSE", "100000", "ALL"]);
    monitor.call(&["CLIENT", "UNPAUSE"]);
    assert_eq!(writer.call(&["SET", "k", "v"]), status("OK"));
}

#[test]
fn tracking_empty_prefix_overlaps_every_other_prefix() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["HELLO", "3"]);
    let mut track = |prefix: &[&str]| client.call(&[&["CLIENT", "TRACKING", "ON", "BCAST"][..], prefix].concat());
    // BCAST without a prefix is accepted in addition to existing prefixes, as in Redis 7.0.15.
    assert_eq!([track(&["PREFIX", "a"]), track(&[])], [status("OK"), status("OK")]);
    let refusal = "ERR Prefix 'b' overlaps with an existing prefix ''. Prefixes for a single client must not overlap.";
    assert_eq!(track(&["PREFIX", "b"]), error(refusal));
}

#[test]
fn paused_command_is_dropped_when_its_client_is_killed() {
    let server = Server::start();
    let (mut admin, mut writer) = (server.client(), server.client());
    let writer_id = id(&mut writer);
    admin.call(&["CLIENT", "PAUSE", "100000", "WRITE"]);
    writer.send(&["SET", "k", "v"]);
    wait_for_blocked_clients(&mut admin, "1");
    assert_eq!(admin.call(&["CLIENT", "KILL", "ID", &writer_id]), Reply::Int(1));
    assert_eq!(writer.read_until_closed(), b"");
    wait_for_blocked_clients(&mut admin, "0");
    admin.call(&["CLIENT", "UNPAUSE"]);
    assert_eq!(admin.call(&["GET", "k"]), Reply::Nil);
}

#[test]
fn tracking_invalidation_for_own_write_follows_the_reply() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    client.call(&["HELLO", "3"]);
    client.call(&["CLIENT", "TRACKING", "ON"]);
    client.send_raw(b"GET a\r\nSET a 1\r\nMULTI\r\nSET b 1\r\nGET b\r\nEXEC\r\n");
    assert_eq!((client.reply(), client.reply(), client.reply()), (Reply::Nil, status("OK"), invalidate("a")));
    assert_eq!((client.reply(), client.reply(), client.reply()), (status("OK"), status("QUEUED"), status("QUEUED")));
    // The transaction read `b` after writing it, so the cached value is current and no invalidation is sent.
    assert_eq!(client.reply(), Reply::Array(vec![status("OK"), bulk("1")]));
    assert_eq!(client.call(&["PING"]), status("PONG"));
    other.call(&["DEL", "b"]);
    assert_eq!(client.reply(), invalidate("b"));
    for all in [&["FLUSHALL"][..], &["SWAPDB", "0", "1"]] {
        other.call(all);
        assert_eq!(client.reply(), push(&[bulk("invalidate"), Reply::Nil]));
    }
}

#[test]
fn tracking_covers_keys_that_a_script_reads_or_declares() {
    const LIBRARY: &str = "#!lua name=l
        local function get(keys, args) return redis.call('GET', args[1]) end
        redis.register_function('get', get)
        redis.register_function{function_name = 'get_ro', callback = get, flags = {'no-writes'}}";
    const READ: &str = "return redis.call('GET', ARGV[1])";
    let server = Server::start();
    let mut writer = server.client();
    writer.call(&["FUNCTION", "LOAD", LIBRARY]);
    let digest = writer.call(&["SCRIPT", "LOAD", READ]).text();
    let invocations = [
        ["EVAL", READ],
        ["EVAL_RO", READ],
        ["EVALSHA", &digest],
        ["EVALSHA_RO", &digest],
        ["FCALL", "get"],
        ["FCALL_RO", "get_ro"],
    ];
    // Each case: the tracking mode, the CLIENT CACHING argument sent before the script, and whether the keys are
    // tracked.
    for (mode, caching, is_tracked) in [
        (None, None, true),
        (Some("OPTIN"), None, false),
        (Some("OPTIN"), Some("YES"), true),
        (Some("OPTOUT"), None, true),
        (Some("OPTOUT"), Some("NO"), false),
    ] {
        let mut reader = server.client();
        reader.call(&["HELLO", "3"]);
        reader.call(&[&["CLIENT", "TRACKING", "ON"], mode.as_slice()].concat());
        for [command, what] in invocations {
            caching.iter().for_each(|word| _ = reader.call(&["CLIENT", "CACHING", word]));
            assert_eq!(reader.call(&[command, what, "1", "given", "read"]), Reply::Nil);
            writer.call(&["SET", "read", "1"]);
            writer.call(&["SET", "given", "1"]);
            if is_tracked {
                assert_eq!([reader.reply(), reader.reply()], ["read", "given"].map(invalidate), "{command} {mode:?}");
            }
            assert_eq!(reader.call(&["PING"]), status("PONG"), "{command} {mode:?} {caching:?}");
            writer.call(&["DEL", "read", "given"]);
        }
    }
}

#[test]
fn tracking_redirect_sends_invalidations_to_a_resp2_subscriber() {
    let server = Server::start();
    let (mut reader, mut listener, mut writer) = (server.client(), server.client(), server.client());
    let listener_id = id(&mut listener);
    listener.call(&["SUBSCRIBE", "__redis__:invalidate"]);
    assert_eq!(
        reader.call(&["CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "u:", "REDIRECT", &listener_id]),
        status("OK")
    );
    writer.send_raw(b"SET u:2 x\r\nSET v:1 x\r\nSET u:1 x\r\n");
    let keys = Reply::Array(vec![bulk("u:1"), bulk("u:2")]);
    let message = listener.reply();
    let expected = Reply::Array(vec![bulk("message"), bulk("__redis__:invalidate"), keys]);
    // One invalidation message names both keys, unless the server received the three commands in two reads.
    assert!(message == expected || message.list()[2].list().len() == 1, "{message:?}");
    assert_eq!(reader.call(&["CLIENT", "GETREDIR"]), Reply::Int(listener_id.parse().unwrap()));
}

#[test]
fn tracking_table_drops_the_keys_of_a_disconnected_client() {
    let server = Server::start();
    let (mut admin, mut reader) = (server.client(), server.client());
    reader.call(&["CLIENT", "TRACKING", "ON"]);
    for i in 0..3000 {
        reader.send(&["GET", &format!("key:{i}")]);
        assert_eq!(reader.reply(), Reply::Nil);
    }
    assert_eq!(admin.info("tracking_total_keys"), "3000");
    drop(reader);
    wait_until("the table to be empty", || admin.info("tracking_total_items") == "0");
    assert_eq!((admin.info("tracking_total_keys"), admin.info("tracking_clients")), ("0".into(), "0".into()));
}

#[test]
fn client_eviction_closes_the_largest_client_and_spares_no_evict() {
    let server = Server::start();
    let mut admin = server.client();
    let mut clients: Vec<Client> = (0..3).map(|_| server.client()).collect();
    for (client, size) in clients.iter_mut().zip([300_000, 700_000, 900_000]) {
        client.send_raw(format!("*1\r\n${}\r\n{}", size + 1, "x".repeat(size)).as_bytes());
    }
    wait_until("the server to read all input", || {
        admin.info("total_net_input_bytes").parse::<u64>().unwrap() > 1_900_000
    });
    let mut stays = server.client();
    stays.call(&["CLIENT", "NO-EVICT", "ON"]);
    assert_eq!(admin.call(&["CONFIG", "SET", "maxmemory-clients", "1200000"]), status("OK"));
    assert_eq!(clients.pop().unwrap().read_until_closed(), b"");
    assert_eq!((admin.info("evicted_clients"), admin.info("connected_clients")), ("1".into(), "4".into()));
    assert_eq!(stays.call(&["PING"]), status("PONG"));
}

#[test]
fn pipeline_stops_at_the_output_buffer_limit() {
    let server = Server::start();
    let (mut admin, mut greedy) = (server.client(), server.client());
    admin.call(&["SET", "big", &"x".repeat(50_000)]);
    admin.call(&["CONFIG", "SET", "client-output-buffer-limit", "normal 100000 0 0"]);
    greedy.send_raw(&[b"GET big\r\n".repeat(5), b"SET reached 1\r\n".to_vec()].concat());
    assert_eq!(greedy.read_until_closed(), b"");
    assert_eq!(admin.call(&["EXISTS", "reached"]), Reply::Int(0));
    assert_eq!(admin.info("client_output_buffer_limit_disconnections"), "1");
    let log = server.log();
    let line =
        log.lines().find(|line| line.contains("scheduled to be closed ASAP")).expect("the disconnection is logged");
    assert!(line.contains(" omem=102520 ") && line.contains(" cmd=get "), "{line}");
}

#[test]
fn shard_channels_are_separate_from_regular_channels() {
    let server = Server::start();
    let (mut listener, mut sender) = (server.client(), server.client());
    let confirmed = |word: &str, count| Reply::Array(vec![bulk(word), bulk("c"), Reply::Int(count)]);
    assert_eq!(listener.call(&["SSUBSCRIBE", "c"]), confirmed("ssubscribe", 1));
    assert_eq!(listener.call(&["SUBSCRIBE", "c"]), confirmed("subscribe", 1));
    assert_eq!(
        (sender.call(&["SPUBLISH", "c", "x"]), sender.call(&["PUBLISH", "c", "y"])),
        (Reply::Int(1), Reply::Int(1))
    );
    assert_eq!(listener.reply(), Reply::Array(vec![bulk("smessage"), bulk("c"), bulk("x")]));
    assert_eq!(listener.reply(), Reply::Array(vec![bulk("message"), bulk("c"), bulk("y")]));
    assert_eq!(sender.call(&["PUBSUB", "SHARDNUMSUB", "c"]), Reply::Array(vec![bulk("c"), Reply::Int(1)]));
    assert_eq!(listener.call(&["SUNSUBSCRIBE"]), confirmed("sunsubscribe", 0));
    let refusal = "ERR Can't execute 'get': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in \
                   this context";
    assert_eq!(listener.call(&["GET", "k"]), error(refusal));
    assert_eq!(sender.call(&["MULTI"]), status("OK"));
    sender.call(&["SSUBSCRIBE", "c"]);
    let refused = error("ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client");
    assert_eq!(sender.call(&["EXEC"]), Reply::Array(vec![refused]));
}

/// Returns the numeric field `name` of the CLIENT LIST entry for client `id`.
fn client_field(client: &mut Client, id: &str, name: &str) -> usize {
    let line = client.call(&["CLIENT", "LIST", "ID", id]).text();
    let mut fields = line.trim().split(' ').filter_map(|field| field.split_once('='));
    fields.find(|(field, _)| *field == name).expect(name).1.parse().expect(name)
}

#[test]
fn idle_connection_owns_no_buffers() {
    let server = Server::start();
    let (mut watcher, mut idle) = (server.client(), server.client());
    let id = id(&mut idle);
    idle.call(&["SET", "k", &"x".repeat(40_000)]);
    assert_eq!(idle.call(&["GET", "k"]).text().len(), 40_000);
    crate::harness::wait_until("the buffers to be released", || {
        client_field(&mut watcher, &id, "qbuf-free") == 0 && client_field(&mut watcher, &id, "rbs") == 0
    });
}

#[test]
fn client_list_and_kill_apply_filters() {
    let server = Server::start();
    let (mut admin, mut other) = (server.client(), server.client());
    let (own, id) = (id(&mut admin), id(&mut other));
    other.call(&["CLIENT", "SETNAME", "other"]);
    other.call(&["CLIENT", "SETINFO", "LIB-NAME", "lib"]);
    other.call(&["SELECT", "3"]);
    let mut listed = |filters: &[&str]| {
        let text = admin.call(&[&["CLIENT", "LIST"], filters].concat()).text();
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
        assert_eq!(admin.call(request), error(refusal), "{request:?}");
    }
    assert_eq!(admin.call(&["CLIENT", "KILL", "NAME", "other", "NOT-DB", "3"]), Reply::Int(0));
    assert_eq!(admin.call(&["CLIENT", "KILL", "NAME", "other", "NOT-DB", "2"]), Reply::Int(1));
}

/// The master does not have to exist, because the REDIRECT error only reports the master's address.
#[test]
fn replica_redirects_only_clients_with_capa_redirect() {
    let server = Server::start();
    let (mut c, mut other) = (server.client(), server.client());
    assert_eq!(c.call(&["READONLY"]), error("ERR This instance has cluster support disabled"));
    assert_eq!(c.call(&["CLIENT", "CAPA", "dance", "Redirect"]), status("OK"));
    assert_eq!(c.call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(c.call(&["REPLICAOF", "127.0.0.1", "1"]), status("OK"));
    let redirect = error("REDIRECT 127.0.0.1:1");
    assert_eq!((c.call(&["GET", "k"]), c.call(&["SET", "k", "w"])), (redirect.clone(), redirect.clone()));
    assert_eq!(other.call(&["GET", "k"]), bulk("v"));
    assert_eq!(other.call(&["SET", "k", "w"]), error("READONLY You can't write against a read only replica."));
    assert_eq!(c.call(&["READONLY"]), status("OK"));
    assert_eq!((c.call(&["GET", "k"]), c.call(&["SET", "k", "w"])), (bulk("v"), redirect.clone()));
    assert_eq!(c.call(&["READWRITE"]), status("OK"));
    assert_eq!(c.call(&["GET", "k"]), redirect);
    let listed = |c: &mut Client, args: &[&str]| match c.call(args) {
        Reply::Bulk(text) => text.iter().filter(|byte| **byte == b'\n').count(),
        other => panic!("{other:?}"),
    };
    assert_eq!(listed(&mut other, &["CLIENT", "LIST", "CAPA", "r"]), 1);
    assert_eq!(listed(&mut other, &["CLIENT", "LIST", "NOT-CAPA", "r"]), 1);
    assert_eq!(c.call(&["RESET"]), status("RESET"));
    assert_eq!(c.call(&["GET", "k"]), bulk("v"));
}

#[test]
fn client_kill_uses_the_last_repeated_filter_but_accumulates_ids() {
    let server = Server::start();
    let mut admin = server.client();
    let named = |name: &str| {
        let mut client = server.client();
        client.call(&["CLIENT", "SETNAME", name]);
        let Reply::Int(id) = client.call(&["CLIENT", "ID"]) else { panic!("an id") };
        (client, id.to_string())
    };
    let (_a, _b, (_c, c), (_d, d)) = (named("a"), named("b"), named("c"), named("d"));
    assert_eq!(admin.call(&["CLIENT", "KILL", "NAME", "a", "NAME", "b"]), Reply::Int(1));
    assert_eq!(admin.call(&["CLIENT", "KILL", "NAME", "b"]), Reply::Int(0));
    assert_eq!(admin.call(&["CLIENT", "KILL", "ID", &c, "ID", &d]), Reply::Int(2));
    assert_eq!(admin.call(&["CLIENT", "KILL", "NAME", "a"]), Reply::Int(1));
}

#[test]
fn capa_redirect_applies_to_blocked_clients_and_open_transactions() {
    let (server, master) = (Server::start(), Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n"));
    let [mut popper, mut reader, mut transaction, mut admin] = [(); 4].map(|()| server.client());
    for client in [&mut popper, &mut reader, &mut transaction] {
        assert_eq!(client.call(&["CLIENT", "CAPA", "redirect"]), status("OK"));
    }
    popper.send(&["BLPOP", "jobs", "0"]);
    reader.call(&["READONLY"]);
    reader.send(&["XREAD", "BLOCK", "0", "STREAMS", "s", "$"]);
    transaction.call(&["MULTI"]);
    transaction.call(&["SET", "k", "v"]);
    wait_until("both clients to block", || admin.info("blocked_clients") == "2");
    master.client().call(&["XADD", "s", "1-0", "f", "v"]);
    admin.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    let redirect = error(&format!("REDIRECT 127.0.0.1:{}", master.port));
    assert_eq!(popper.reply(), redirect);
    assert_eq!(reader.reply().list()[0].list()[0], bulk("s"), "a READONLY client is served by the replica");
    wait_until("the full sync", || admin.info("master_link_status") == "up");
    assert_eq!(transaction.call(&["EXEC"]), redirect);
    assert_eq!([popper.call(&["PING"]), transaction.call(&["PING"])], [status("PONG"), status("PONG")]);
}
