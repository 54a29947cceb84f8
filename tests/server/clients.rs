//! What connections may do to each other, and what the server does to them: pauses, tracked keys, memory, limits.

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until, wire};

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
fn large_answers_to_a_pipeline_come_whole_and_in_order() {
    let server = Server::start();
    let _crowd = crowd(&server);
    let (mut client, mut other) = (server.client(), server.client());
    let value = |n: usize| format!("{n:07}").repeat(20_000);
    (0..4).for_each(|n| _ = client.ask(&["SET", &format!("k{n}"), &value(n)]));
    // More than the kernel takes at once, and a command behind it that has no answer for now.
    let requests: String = (0..120).map(|n| format!("GET k{}\r\nECHO {n}\r\n", n % 4)).collect();
    client.send_raw(format!("{requests}BLPOP list 0\r\nPING\r\n").as_bytes());
    blocked(&mut other, "1");
    for n in 0..120 {
        assert!(client.reply() == bulk(&value(n % 4)), "answer {n} is another one");
        assert_eq!(client.reply(), bulk(&n.to_string()));
    }
    other.ask(&["RPUSH", "list", "x"]);
    assert_eq!(client.reply(), Reply::Array(vec![bulk("list"), bulk("x")]));
    assert_eq!(client.reply(), status("PONG"));
}

/// So many that a new connection has no buffers of its own.
fn crowd(server: &Server) -> Vec<Client> {
    (0..33).map(|_| server.client()).collect()
}

/// Where nothing stands in the way, the reply to GET is written from where the value lies.
#[test]
fn a_large_value_is_read_like_a_small_one() {
    let value = |size: usize| "0123456789".repeat(size / 10);
    let pipeline = [
        "PING",
        "GET k",
        "CLIENT REPLY SKIP",
        "GET k",
        "GET k",
        "MULTI",
        "GET k",
        "EXEC",
        "GET k",
        "GET none",
        "GET k",
        "SET k new GET",
        "GET k",
        "CLIENT REPLY OFF",
        "GET old",
        "CLIENT REPLY ON",
        "GET old",
        "PING",
        "QUIT\r\n",
    ];
    for config in ["", "appendonly yes\n", "appendonly yes\nappendfsync always\n"] {
        let server = Server::with_config(config);
        let _crowd = crowd(&server);
        let answers = |size: usize| {
            let mut client = server.client();
            client.ask(&["MSET", "k", &value(size), "old", &value(size)]);
            client.send_raw(pipeline.join("\r\n").as_bytes());
            String::from_utf8(client.until_closed()).unwrap()
        };
        let small = answers(100);
        assert_eq!(small.matches(&value(100)).count(), 7, "{small}");
        for size in [9_000, 20_000, 40_000, 900_000] {
            let large = format!("${size}\r\n{}", value(size));
            let expected = small.replace(&format!("$100\r\n{}", value(100)), &large);
            assert!(answers(size) == expected, "of {size} bytes, {config:?}");
        }
    }
}

/// Those of GETs in a row leave together. There are more than a batch holds and than the kernel takes at once.
#[test]
fn large_values_in_a_row_keep_their_order() {
    let server = Server::start();
    let _crowd = crowd(&server);
    let mut client = server.client();
    let mut values = [9_000, 100_000, 40_000, 700_000, 5].map(|len| len.to_string().repeat(len)[..len].to_owned());
    for (key, value) in values.iter().enumerate() {
        client.ask(&["SET", &key.to_string(), value]);
    }
    let (mut requests, mut expected) = (String::new(), String::new());
    for (i, key) in [0, 1, 1, 2, 0, 3, 3, 4, 2].into_iter().cycle().take(90).enumerate() {
        requests += &format!("GET {key}\r\n");
        expected += &format!("${}\r\n{}\r\n", values[key].len(), values[key]);
        if i % 7 == 2 {
            values[key].push('!');
            requests += &format!("APPEND {key} !\r\n");
            expected += &format!(":{}\r\n", values[key].len());
        }
    }
    client.send_raw((requests + "QUIT\r\n").as_bytes());
    assert!(client.until_closed() == (expected + "+OK\r\n").as_bytes());
}

/// Large commands in a row are read in one turn, but not while replies wait.
#[test]
fn who_reads_what_he_writes_in_large_pieces_stays_within_his_limit() {
    let server = Server::with_config("client-output-buffer-limit normal 256kb 0 0\n");
    let _crowd = crowd(&server);
    let (mut client, value) = (server.client(), "x".repeat(40_000));
    let pair = [wire(&["SET", "k", &value]), wire(&["GET", "k"])].concat();
    for _ in 0..30 {
        client.send_raw(&pair.repeat(10));
        (0..10).for_each(|_| assert!(client.reply() == status("OK") && client.reply() == bulk(&value)));
    }
}

#[test]
fn commands_of_all_sizes_in_a_row_arrive_whole_wherever_a_read_ends() {
    let server = Server::start();
    let mut new = server.client();
    let _crowd = crowd(&server);
    let values: Vec<_> = (0..150).map(|n| format!("{n},").repeat(n * n * 7919 % [30, 3000, 20_000][n % 3])).collect();
    let requests: Vec<_> = values.iter().flat_map(|value| wire(&["APPEND", "k", value])).collect();
    for client in [&mut new, &mut server.client()] {
        for piece in [requests.len(), 50_001, 4_999] {
            for part in requests.chunks(piece) {
                client.send_raw(part);
                client.until_read();
            }
            values.iter().for_each(|_| assert!(matches!(client.reply(), Reply::Int(_))));
            assert!(client.ask(&["GETDEL", "k"]) == bulk(&values.concat()), "in pieces of {piece}");
        }
    }
}

#[test]
fn small_commands_behind_large_ones_are_read_in_large_pieces() {
    let server = Server::start();
    let _crowd = crowd(&server);
    let mut client = server.client();
    (0..3).for_each(|_| _ = client.ask(&["SET", "k", &"x".repeat(100_000)]));
    let reads = |client: &mut Client| client.info("total_reads_processed").parse::<usize>().unwrap();
    let before = reads(&mut client);
    // Their length divides that of any read.
    client.send_raw(&b"EXISTS a b c d\r\n".repeat(20_000));
    (0..20_000).for_each(|_| assert_eq!(client.reply(), Reply::Int(0)));
    assert!(reads(&mut client) - before < 60);
}

fn used_memory(info: &Reply) -> usize {
    let info = info.text();
    info.lines().find_map(|line| line.strip_prefix("used_memory:")?.parse().ok()).expect("INFO has it")
}

#[test]
fn a_command_of_many_arguments_takes_twice_its_size_at_most() {
    let server = Server::start();
    let _crowd = crowd(&server);
    let (mut client, mut other) = (server.client(), server.client());
    for len in [1000, 100_000] {
        let words: Vec<_> =
            std::iter::once("EXISTS".to_owned()).chain(vec!["k".repeat(len); 30_000_000 / len]).collect();
        let (command, before) = (wire(&words), used_memory(&other.ask(&["INFO"])));
        for (part, mb) in command[..command.len() - 1].chunks(1_000_000).zip(1..) {
            client.send_raw(part);
            client.until_read();
            let more = used_memory(&other.ask(&["INFO"])).saturating_sub(before);
            assert!(more < (mb + 1) * 2_200_000, "{more} bytes for {mb} MB");
        }
        client.send_raw(b"\n");
        assert_eq!(client.reply(), Reply::Int(0));
    }
}

#[test]
fn a_large_value_is_there_once_whatever_comes_with_its_end() {
    let server = Server::start();
    let _crowd = crowd(&server);
    let (mut client, value) = (server.client(), "x".repeat(10_000_000));
    let behind = [wire(&["INFO", "memory"]), wire(&["EXISTS", &"y".repeat(20_000)])].concat();
    for set in [wire(&["SET", "k", &value]), wire(&["SET", "k", &value, "EX", "1000"])] {
        for late in [1, 10, 20_000] {
            let (begun, end) = set.split_at(set.len() - late);
            client.send_raw(begun);
            client.until_read();
            client.send_raw(&[end, &behind].concat());
            assert_eq!(client.reply(), status("OK"));
            let used = used_memory(&client.reply());
            assert!(used < 18_000_000, "{used} bytes, with the last {late} late");
            assert_eq!((client.reply(), client.ask(&["FLUSHALL", "SYNC"])), (Reply::Int(0), status("OK")));
            wait_until("the value has gone", || used_memory(&client.ask(&["INFO"])) < 8_000_000);
        }
    }
}

#[test]
fn a_large_value_comes_after_a_pause() {
    let server = Server::start();
    let _crowd = crowd(&server);
    let (mut monitor, mut first, mut second) = (server.client(), server.client(), server.client());
    let value = "x".repeat(100_000);
    first.ask(&["SET", "k", &value]);
    monitor.ask(&["MONITOR"]);
    first.ask(&["CLIENT", "PAUSE", "100000", "ALL"]);
    first.send_raw(b"GET k\r\nPING\r\n");
    first.until_read();
    second.send_raw(b"GET k\r\n");
    second.until_read();
    monitor.send(&["CLIENT", "UNPAUSE"]);
    assert!(first.reply() == bulk(&value) && first.reply() == status("PONG"));
    assert!(second.reply() == bulk(&value));
}

#[test]
fn a_large_value_arrives_whole_however_it_is_cut() {
    let server = Server::start();
    let mut client = server.client();
    let value = "0123456789".repeat(500_000);
    client.send_raw(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).as_bytes());
    for part in value.as_bytes().chunks(1_234_567) {
        client.send_raw(part);
    }
    client.send_raw(b"\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
    assert_eq!((client.reply(), client.reply()), (status("OK"), status("PONG")));
    assert!(client.reply() == bulk(&value), "another value came back");
    // What follows the value comes late, in pieces, and with the next request.
    let head = format!("*5\r\n$3\r\nSET\r\n$1\r\nl\r\n${}\r\n", value.len());
    client.send_raw([head.as_bytes(), value.as_bytes(), b"\r\n$2\r\nE"].concat().as_slice());
    client.until_read();
    client.send_raw(b"X\r\n$4\r\n10");
    client.until_read();
    client.send_raw(b"00\r\nTTL l\r\nGET l\r\n");
    assert_eq!(client.reply(), status("OK"));
    assert!(matches!(client.reply(), Reply::Int(999..=1000)));
    assert!(client.reply() == bulk(&value), "another value came back");
    assert_eq!(client.ask(&["NOSUCH"]).text().split(' ').next(), Some("ERR"));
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

/// Buffers of its own: 16 KiB to read to, and the replies'; after some seconds it shares both with the others.
#[test]
fn a_new_connection_has_buffers_for_its_first_seconds() {
    let server = Server::start();
    let (mut watcher, mut new) = (server.client(), server.client());
    let id = id(&mut new);
    assert_eq!((figure(&mut watcher, &id, "qbuf"), figure(&mut watcher, &id, "qbuf-free")), (0, 16384));
    assert_eq!(figure(&mut watcher, &id, "rbs"), 1024);
    new.ask(&["SET", "k", &"x".repeat(40_000)]);
    new.ask(&["GET", "k"]);
    assert_eq!(figure(&mut watcher, &id, "rbs"), 16384);
    crate::harness::wait_until("the buffers to go", || {
        figure(&mut watcher, &id, "qbuf-free") == 0 && figure(&mut watcher, &id, "rbs") == 0
    });
    assert_eq!(new.ask(&["GET", "k"]).text().len(), 40_000);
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

/// A large value is not copied: the key gets the buffer in which it came, once the command is over.
#[test]
fn a_large_value_arrives_whole_whatever_stands_around_it() {
    [5_000, 16_000, 300_000].into_iter().for_each(large_values_arrive_whole);
}

fn large_values_arrive_whole(numbers: usize) {
    let config = "save \"\"\nappendonly yes\nappendfsync always\n";
    let server = Server::with_config(config);
    let (mut client, mut other) = (server.client(), server.client());
    let value: String = (0..numbers).map(|i| format!("{i:07}")).collect();
    let len = Reply::Int(value.len() as i64);
    let is_whole = |client: &mut Client, key: &str| {
        let Reply::Bulk(got) = client.ask(&["GET", key]) else { panic!("{key} has no text") };
        assert!(got == value.as_bytes(), "{key}");
    };
    client.send(&["SET", "plain", &value]);
    client.send(&["STRLEN", "plain"]);
    client.send(&["APPEND", "plain", ""]);
    client.send(&["SET", "options", &value, "EX", "1000", "GET"]);
    client.send(&["SETEX", "ex", "1000", &value]);
    client.send(&["TTL", "ex"]);
    client.send(&["SET", "past", &value, "PXAT", "1"]);
    client.send(&["EXISTS", "past"]);
    for wanted in [status("OK"), len.clone(), len.clone(), Reply::Nil, status("OK")] {
        assert_eq!(client.reply(), wanted);
    }
    assert!(matches!(client.reply(), Reply::Int(999..=1000)));
    assert_eq!((client.reply(), client.reply()), (status("OK"), Reply::Int(0)));
    client.send(&["MULTI"]);
    client.send(&["SET", "queued", &value]);
    client.send(&["STRLEN", "queued"]);
    client.send(&["EXEC"]);
    assert_eq!((client.reply(), client.reply(), client.reply()), (status("OK"), status("QUEUED"), status("QUEUED")));
    assert_eq!(client.reply(), Reply::Array(vec![status("OK"), len.clone()]));
    let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('STRLEN', KEYS[1])";
    assert_eq!(client.ask(&["EVAL", script, "1", "scripted", &value]), len);
    let keys = ["plain", "options", "ex", "queued", "scripted"];
    keys.iter().for_each(|key| is_whole(&mut other, key));
    let server = Server::in_folder(server.into_folder(), config);
    let mut client = server.client();
    keys.iter().for_each(|key| is_whole(&mut client, key));
}
