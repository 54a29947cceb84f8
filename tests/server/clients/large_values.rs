//! Big arguments and zero-copy replies: clients must see no difference from small values.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, encode_request, status, wait_until};

#[test]
fn large_pipelined_replies_arrive_intact_and_in_order() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    let value = |n: usize| format!("{n:07}").repeat(20_000);
    (0..4).for_each(|n| _ = client.call(&["SET", &format!("k{n}"), &value(n)]));
    // The replies exceed the socket buffer, and are followed by a command that blocks.
    let requests: String = (0..120).map(|n| format!("GET k{}\r\nECHO {n}\r\n", n % 4)).collect();
    client.send_raw(format!("{requests}BLPOP list 0\r\nPING\r\n").as_bytes());
    wait_until("the client to block", || other.info("blocked_clients") == "1");
    for n in 0..120 {
        assert!(client.reply() == bulk(&value(n % 4)), "reply {n} has the wrong value");
        assert_eq!(client.reply(), bulk(&n.to_string()));
    }
    other.call(&["RPUSH", "list", "x"]);
    assert_eq!(client.reply(), Reply::Array(vec![bulk("list"), bulk("x")]));
    assert_eq!(client.reply(), status("PONG"));
}

/// GET uses a zero-copy reply whenever possible.
#[test]
#[ignore = "slow"]
fn large_string_replies_match_those_for_small_strings() {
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
        "MGET old k none old",
        "STRLEN old",
        "HGET old wrong-type",
        "GET",
        "GETEX old EX 1000",
        "MULTI",
        "GET old",
        "MGET k old",
        "EXEC",
        "MULTI",
        "GET old",
        "SETRANGE old 0 0",
        "RENAME old k",
        "EXEC",
        "GET k",
        "SELECT 1",
        "GET k",
        "SELECT 0",
        "GETEX k PXAT 1",
        "GET k",
        "QUIT\r\n",
    ];
    let restricted = "user default on nopass ~* &* +@all -debug\n";
    for config in ["", "appendonly yes\n", "appendonly yes\nappendfsync always\n", "maxmemory 1gb\n", restricted] {
        let server = Server::with_config(config);
        let replies_for = |size: usize| {
            let mut client = server.client();
            client.call(&["MSET", "k", &value(size), "old", &value(size)]);
            client.send_raw(pipeline.join("\r\n").as_bytes());
            String::from_utf8(client.read_until_closed()).unwrap()
        };
        let small = replies_for(100);
        assert_eq!(small.matches(&value(100)).count(), 15, "{small}");
        for size in [9_000, 20_000, 40_000, 1_500_000] {
            let large = format!("${size}\r\n{}", value(size));
            let expected =
                small.replace(&format!("$100\r\n{}", value(100)), &large).replace(":100\r", &format!(":{size}\r"));
            assert!(replies_for(size) == expected, "of {size} bytes, {config:?}");
        }
    }
}

/// Covers zero-copy replies for collection elements, with writes between the reads.
#[test]
#[ignore = "slow"]
fn large_element_replies_match_those_for_small_elements() {
    let value = |size: usize| "0123456789".repeat(size / 10);
    let readers = "HGET h a; HMGET h b none a; HVALS one; HGETALL one; LINDEX l 2; LINDEX l 9; LRANGE l 0 -1; LRANGE l 2 3; \
        XRANGE x - +; XREVRANGE x + - COUNT 1; XRANGE x - + COUNT 0; GET k";
    let others = [
        "SET other 1; DEL other; EXPIRE k 1000; PEXPIRE h 1000000; EXPIRE k soon",
        "HSET h a changed",
        "HDEL h b",
        "LPUSH l first",
        "LSET l 2 changed",
        "XTRIM x MAXLEN 1",
        "EXPIRE k 0",
        "PEXPIRE one -1",
        "MOVE l 1",
        "SELECT 1",
        "FLUSHALL",
    ];
    for config in ["", "appendonly yes\n", "list-compress-depth 1\n", "hash-max-listpack-value 1000000\n"] {
        let server = Server::with_config(config);
        let replies_for = |size: usize, between: &str| {
            let (mut client, value) = (server.client(), value(size));
            client.call(&["FLUSHALL"]);
            client.call(&["SET", "k", &value]);
            client.call(&["HSET", "h", "a", &value, "b", &format!("{value}b"), "c", "small"]);
            client.call(&["HSET", "one", "7", &value]);
            client.call(&["RPUSH", "l", &format!("{value}0"), "1", &format!("{value}2"), &value, "4"]);
            client.call(&["XADD", "x", "1-1", "a", "1", "b", &value, "c", &format!("{value}c")]);
            client.call(&["XADD", "x", "1-2", "a", &value]);
            let each: String = readers.split("; ").map(|reader| format!("{reader}; {between}; ")).collect();
            let first =
                readers.split("; ").filter(|reader| between.split(' ').nth(1) == reader.split(' ').nth(1)).take(1);
            let first: String = first.map(|reader| format!("{reader}; {between}; ")).collect();
            let requests = format!("{readers}; MULTI; {readers}; EXEC; SELECT 0; {first}{each}QUIT; ");
            client.send_raw(requests.replace("; ", "\r\n").as_bytes());
            String::from_utf8(client.read_until_closed()).unwrap()
        };
        for (between, size) in others.into_iter().flat_map(|between| [(between, 33_000), (between, 200_000)]) {
            let expected = (0..2).fold(replies_for(100, between), |text, more| {
                text.replace(
                    &format!("${}\r\n{}", 100 + more, value(100)),
                    &format!("${}\r\n{}", size + more, value(size)),
                )
            });
            assert!(
                expected.len() > 30 * size && replies_for(size, between) == expected,
                "{size}, {between}, {config:?}"
            );
        }
    }
}

/// Replies to consecutive GETs are written together. This test exceeds both the batch size and the socket buffer.
#[test]
fn consecutive_large_replies_keep_their_order() {
    let server = Server::start();
    let mut client = server.client();
    let mut values = [9_000, 100_000, 40_000, 700_000, 5].map(|len| len.to_string().repeat(len)[..len].to_owned());
    for (key, value) in values.iter().enumerate() {
        client.call(&["SET", &key.to_string(), value]);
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
    assert!(client.read_until_closed() == (expected + "+OK\r\n").as_bytes());
}

/// `maxmemory` and cluster mode use different code paths, so each is tested.
#[test]
fn large_and_small_replies_are_sent_in_one_write() {
    let node = Server::cluster_nodes(1).remove(0);
    node.client().call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_until("the cluster to be up", || node.client().call(&["CLUSTER", "INFO"]).text().contains("cluster_state:ok"));
    for server in [Server::start(), Server::with_config("maxmemory 1gb\n"), node] {
        let (mut client, value) = (server.client(), "x".repeat(33_000));
        client.call(&["SET", "k", &value]);
        let writes = |client: &mut Client| client.info("total_writes_processed").parse::<usize>().unwrap();
        // Retry, because a new connection starts with a small socket buffer.
        wait_until("all replies to be sent in one write", || {
            let before = writes(&mut client);
            client.send_raw(b"GET k\r\nTTL k\r\nGET k\r\nPING\r\n");
            assert!([(); 4].map(|()| client.reply()) == [bulk(&value), Reply::Int(-1), bulk(&value), status("PONG")]);
            // Expect two socket writes: one for all four replies, and one for the reply to the INFO that read the write
            // count.
            writes(&mut client) - before == 2
        });
    }
}

#[test]
fn zero_copy_reply_survives_lazy_expiry_by_a_later_read() {
    let server = Server::start();
    let (mut client, value) = (server.client(), "x".repeat(40_000));
    let cases = [
        ("SET k", "PEXPIRE k 3\r\nGET k", 1, "EXISTS k"),
        ("SET k", "GET k\r\nPEXPIRE k 3", 0, "EXISTS k"),
        ("SET k", "PING\r\nGETEX k PX 3", 1, "EXISTS k"),
        ("HSET k f", "PEXPIRE k 3\r\nHGET k f", 1, "EXISTS k"),
        ("HSET k f", "HPEXPIRE k 3 FIELDS 1 f\r\nHGET k f", 1, "HEXISTS k f"),
    ];
    for (writer, readers, value_index, later) in cases {
        let mut len = 500;
        wait_until("the key to expire while LCS runs", || {
            len = (2 * len).min(8000);
            client.call(&["FLUSHALL"]);
            client.call(&["MSET", "a", &"ab".repeat(len / 2), "b", &"ba".repeat(len / 2)]);
            client.call(&writer.split(' ').chain([value.as_str()]).collect::<Vec<_>>());
            client.send_raw(format!("{readers}\r\nLCS a b\r\nLCS b a\r\n{later}\r\n").as_bytes());
            let replies = [(); 5].map(|()| client.reply());
            assert!(replies[value_index] == bulk(&value) || replies[value_index] == Reply::Nil);
            replies[value_index] != Reply::Nil && replies[4] == Reply::Int(0)
        });
    }
}

/// Sending a zero-copy reply must not also send the reply to an earlier write command before that command is
/// replicated. Otherwise a master that crashes after the GET would have acknowledged a write that no replica has
/// received.
#[test]
fn zero_copy_reply_does_not_flush_a_write_ack_before_replication() {
    let master = Server::start();
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\n", master.port));
    let mut client = master.client();
    client.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    wait_until("the link", || replica.client().info("master_link_status") == "up");
    client.call(&["SET", "large", &"x".repeat(300_000)]);
    let sent = |info: Reply| field(&info, "total_net_output_bytes") - field(&info, "total_net_repl_output_bytes");
    client.send_raw(b"INFO\r\nSET k v\r\nGET large\r\nINFO\r\n");
    let [before, _, _, after] = [(); 4].map(|()| client.reply());
    assert_eq!(sent(after), sent(before));
}

#[test]
#[ignore = "slow"]
fn string_commands_neither_copy_a_large_argument_nor_a_large_reply() {
    const SIZE_KB: usize = 32 << 10;
    let value = "x".repeat(SIZE_KB << 10);
    let writes: [&[&[&str]]; 6] = [
        &[&["SET", "k", &value]],
        &[&["SETEX", "k", "1000", &value]],
        &[&["MSET", "other", "v", "k", &value]],
        &[&["APPEND", "k", &value]],
        &[&["GETSET", "k", &value]],
        &[&["MULTI"], &["SET", "k", &value, "NX"], &["EXEC"]],
    ];
    let reads: [&[&str]; 6] = [
        &["GET", "k"],
        &["GETDEL", "k"],
        &["GETEX", "k", "PX", "100000"],
        &["GETSET", "k", "v"],
        &["SET", "k", "v", "GET"],
        &["MGET", "k", "k"],
    ];
    for (write, read) in writes.into_iter().zip(reads) {
        let server = Server::start();
        let (mut client, before) = (server.client(), peak_kb(&server));
        client.try_call(write).unwrap();
        let expected = if read[0] == "MGET" { Reply::Array(vec![bulk(&value); 2]) } else { bulk(&value) };
        assert!(client.call(read) == expected, "{read:?}");
        assert!(peak_kb(&server) < before + SIZE_KB * 3 / 2, "{} and {read:?}", write[0][0]);
    }
}

#[test]
#[ignore = "slow"]
fn unsent_zero_copy_reply_keeps_its_value_when_the_key_changes() {
    let server = Server::start();
    let (mut writer, value) = (server.client(), "x".repeat(16 << 20));
    let changes: [&[&str]; 5] = [
        &["SETRANGE", "k", "16000000", "y"],
        &["APPEND", "k", "y"],
        &["SET", "k", "y"],
        &["UNLINK", "k"],
        &["FLUSHALL"],
    ];
    for change in changes {
        writer.call(&["SET", "k", &value]);
        let mut reader = server.client();
        reader.send(&["GET", "k"]);
        reader.wait_until_read();
        let list = writer.call(&["CLIENT", "LIST"]).text();
        let mut totals = list.split(' ').filter_map(|field| field.strip_prefix("tot-mem=")?.parse::<usize>().ok());
        assert!(totals.any(|bytes| bytes >= value.len()), "{list}");
        assert!(!matches!(writer.call(change), Reply::Error(_)));
        assert!(reader.reply() == bulk(&value), "{change:?}");
    }
}

#[test]
fn lcs_len_does_not_allocate_the_full_table() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SETRANGE", "long", "8000000", "x"]);
    client.call(&["SET", "short", "x"]);
    let before = peak_kb(&server);
    assert_eq!(client.call(&["LCS", "long", "short", "LEN"]), Reply::Int(1));
    assert!(peak_kb(&server) < before + 32_000, "the full table would take 64 MB");
}

#[test]
fn zadd_to_an_existing_set_does_not_reserve_space_for_every_pair() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["ZADD", "z", "1", "0"]);
    let members: Vec<String> = (0..20_000).map(|number| (number % 200).to_string()).collect();
    let pairs = members.iter().flat_map(|member| ["1", member]);
    assert_eq!(client.call(&["ZADD", "z"].into_iter().chain(pairs).collect::<Vec<_>>()), Reply::Int(199));
    let usage = client.call(&["MEMORY", "USAGE", "z"]);
    assert_matches!(usage, Reply::Int(..20_000), "{usage:?}");
}

fn peak_kb(server: &Server) -> usize {
    server.proc_status("VmHWM").parse().unwrap()
}

#[test]
fn commandlog_large_reply_counts_zero_copy_bytes() {
    let server = Server::with_config("commandlog-reply-larger-than 50000\n");
    let mut client = server.client();
    client.call(&["SET", "k", &"x".repeat(20_000)]);
    client.send_raw(b"GET k\r\nGET k\r\nGET k\r\nMGET k k k\r\n");
    (0..4).for_each(|_| _ = client.reply());
    let log = client.call(&["COMMANDLOG", "GET", "-1", "large-reply"]);
    let sizes: Vec<_> = log.list().iter().map(|entry| &entry.list()[2]).collect();
    assert_eq!(sizes, [&Reply::Int(4 + 3 * 20_010)]);
}

#[test]
fn big_arguments_in_a_transaction_arrive_intact() {
    let server = Server::with_config("appendonly yes\nenable-debug-command yes\n");
    let mut client = server.client();
    let [a, b, c] = ["a,", "bb,", "ccc,"].map(|text| text.repeat(100_000));
    let queued: [&[&str]; 8] = [
        &["SET", "a", &a],
        &["APPEND", "a", &b],
        &["SET", "a", &c, "NX"],
        &["SET", &b, &c, "EX", "1000", "GET"],
        &["GET", &b],
        &["SET", "gone", &a, "PXAT", "1"],
        &["HSET", "h", "f", &a, "g", &c],
        &["GET", "a"],
    ];
    let commands: Vec<u8> = queued.iter().flat_map(|command| encode_request(command)).collect();
    for end in ["DISCARD", "EXEC"] {
        client.send_raw(&[encode_request(&["MULTI"]), commands.clone(), encode_request(&[end])].concat());
        assert_eq!(client.reply(), status("OK"));
        queued.iter().for_each(|_| assert_eq!(client.reply(), status("QUEUED")));
        let (ok, both, reply) = (|| status("OK"), a.clone() + &b, client.reply());
        let done = [ok(), Reply::Int(500_000), Reply::Nil, Reply::Nil, bulk(&c), ok(), Reply::Int(2), bulk(&both)];
        assert!(reply == if end == "EXEC" { Reply::Array(done.to_vec()) } else { ok() });
    }
    assert_eq!(client.call(&["EXISTS", "gone"]), Reply::Int(0));
    let digest = client.call(&["DEBUG", "DIGEST"]);
    assert_eq!(client.call(&["DEBUG", "LOADAOF"]), status("OK"));
    assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest);
}

/// A temporary copy of the values would be freed before any command could observe it, so this test checks the peak RSS.
#[test]
#[ignore = "slow"]
fn mset_of_large_values_peaks_at_their_size() {
    let value = "x".repeat(20 << 20);
    let mset: &[&str] = &["MSET", "a", &value, "b", &value, "c", &value];
    for commands in [&[mset][..], &[&["MULTI"], mset, &["EXEC"]]] {
        let server = Server::start();
        let mut client = server.client();
        let before = peak_kb(&server);
        commands.iter().for_each(|command| _ = client.call(command));
        assert_eq!(client.call(&["STRLEN", "c"]), Reply::Int(20 << 20));
        assert!(peak_kb(&server).saturating_sub(before) < 80 << 10, "{before} kB, then {}", peak_kb(&server));
    }
}

/// Command templates. `A` and `B` stand for big arguments and `-` for an empty one. `MANY` inserts many small arguments
/// first.
const WITH_LARGE_ARGUMENTS: [&str; 28] = [
    "MSET a A b B c small",
    "MSET twice A twice B",
    "MSET shrunk A shrunk small empty B empty -",
    "MSET grown small grown A",
    "MSETNX a B new A",
    "MSETNX A B B A",
    "MSETEX 2 c A gone B PXAT 1",
    "MSETEX 2 d A e B EX 100000",
    "MSET odd A odd",
    "MANY MSET last A but B",
    "RPUSH l A 1 B",
    "HSET h A B B A",
    "EVAL return{redis.call('MSET',KEYS[1],ARGV[1]),ARGV[2]} 1 scripted A B",
    "NOSUCH A B",
    "A B",
    "MULTI",
    "MSET q A r B q B",
    "APPEND q A",
    "MGET q A B",
    "EXEC",
    "MULTI",
    "MSET discarded A",
    "DISCARD",
    "PERSIST d",
    "PERSIST e",
    "MGET a b c twice shrunk empty grown new A B gone d e odd last but scripted q r discarded",
    "LRANGE l 0 -1",
    "HMGET h A B",
];

/// Each big argument has its own buffer, at any position and whether it comes from a client, the master or the AOF.
#[test]
#[ignore = "slow"]
fn multiple_big_arguments_behave_like_small_ones() {
    let master = Server::with_config("appendonly yes\nenable-debug-command yes\nrepl-diskless-sync-delay 0\n");
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\nenable-debug-command yes\n", master.port));
    let mut client = master.client();
    wait_until("the link", || replica.client().info("master_link_status") == "up");
    let mut replies_for = |size: usize| {
        let [a, b] = ["<A>", "<B>"].map(|text| text.repeat(size / 3));
        let word = |word: &'static str| match word {
            "A" => a.as_str(),
            "B" => &b,
            "-" => "",
            _ => word,
        };
        client.call(&["FLUSHALL"]);
        for line in WITH_LARGE_ARGUMENTS {
            let mut words: Vec<_> = line.trim_start_matches("MANY ").split(' ').map(word).collect();
            if line.starts_with("MANY") {
                words.splice(1..1, ["pad"; 3000]);
            }
            client.send(&words);
        }
        let replies = WITH_LARGE_ARGUMENTS.map(|_| normalize_reply(client.reply(), &a, &b));
        assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
        let digest = client.call(&["DEBUG", "DIGEST"]);
        assert_eq!(replica.client().call(&["DEBUG", "DIGEST"]), digest);
        replies
    };
    let small = replies_for(300);
    for size in [33_000, 120_000, 1_500_000] {
        assert_eq!(replies_for(size), small, "of {size} bytes");
    }
    let digest = client.call(&["DEBUG", "DIGEST"]);
    assert_eq!((client.call(&["DEBUG", "LOADAOF"]), client.call(&["DEBUG", "DIGEST"])), (status("OK"), digest));
}

/// Replaces the values `a` and `b` in a reply with the placeholders `A` and `B`, and their combined length with `both`.
fn normalize_reply(reply: Reply, a: &str, b: &str) -> Reply {
    match reply {
        Reply::Array(list) => Reply::Array(list.into_iter().map(|reply| normalize_reply(reply, a, b)).collect()),
        Reply::Bulk(bytes) => bulk(&String::from_utf8(bytes).unwrap().replace(a, "A").replace(b, "B")),
        Reply::Int(len) if len as usize == a.len() + b.len() => bulk("both"),
        other => other,
    }
}

/// The server reads consecutive large commands in one event loop iteration, but stops reading while replies are unsent.
#[test]
fn pipelined_large_set_and_get_stay_within_the_output_buffer_limit() {
    let server = Server::with_config("client-output-buffer-limit normal 256kb 0 0\n");
    let (mut client, value) = (server.client(), "x".repeat(40_000));
    let pair = [encode_request(&["SET", "k", &value]), encode_request(&["GET", "k"])].concat();
    for _ in 0..30 {
        client.send_raw(&pair.repeat(10));
        (0..10).for_each(|_| assert!(client.reply() == status("OK") && client.reply() == bulk(&value)));
    }
}

#[test]
#[ignore = "slow"]
fn pipelined_commands_of_mixed_sizes_parse_at_any_read_boundary() {
    let server = Server::start();
    let mut new = server.client();
    let values: Vec<_> = (0..150).map(|n| format!("{n},").repeat(n * n * 7919 % [30, 3000, 20_000][n % 3])).collect();
    let requests: Vec<_> = values.iter().flat_map(|value| encode_request(&["APPEND", "k", value])).collect();
    for client in [&mut new, &mut server.client()] {
        for piece in [requests.len(), 50_001, 4_999] {
            for part in requests.chunks(piece) {
                client.send_raw(part);
                client.wait_until_read();
            }
            values.iter().for_each(|_| assert_matches!(client.reply(), Reply::Int(_)));
            assert!(client.call(&["GETDEL", "k"]) == bulk(&values.concat()), "in pieces of {piece}");
        }
    }
}

#[test]
fn small_commands_after_large_ones_are_read_in_large_chunks() {
    let server = Server::start();
    let mut client = server.client();
    (0..3).for_each(|_| _ = client.call(&["SET", "k", &"x".repeat(100_000)]));
    let reads = |client: &mut Client| client.info("total_reads_processed").parse::<usize>().unwrap();
    let before = reads(&mut client);
    // The command length divides every read size, so each read ends at a command boundary.
    client.send_raw(&b"EXISTS a b c d\r\n".repeat(20_000));
    (0..20_000).for_each(|_| assert_eq!(client.reply(), Reply::Int(0)));
    assert!(reads(&mut client) - before < 60);
}

fn field(info: &Reply, name: &str) -> usize {
    let info = info.text();
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')?.parse().ok()).expect("INFO has the field")
}

fn used_memory(info: &Reply) -> usize {
    field(info, "used_memory")
}

#[test]
fn options_after_big_arguments_do_not_grow_the_query_buffer() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    // This command leaves a query buffer that is larger than the following values need.
    client.call(&["HSET", "h", "f", &"x".repeat(110_000)]);
    client.send_raw(&encode_request(&["SET", "k", &"x".repeat(100_000), "EX", "1000"]).repeat(8));
    (0..8).for_each(|_| assert_eq!(client.reply(), status("OK")));
    let list = other.call(&["CLIENT", "LIST"]).text();
    let free_sizes = list.split(' ').filter_map(|word| word.strip_prefix("qbuf-free=")?.parse::<usize>().ok());
    assert!(free_sizes.max().is_some_and(|free| free < 150_000), "{list}");
}

#[test]
fn medium_arguments_after_big_ones_are_read_in_large_chunks() {
    let server = Server::start();
    let (mut client, large, middle) = (server.client(), "x".repeat(40_000), "y".repeat(31_000));
    let reads = |client: &mut Client| client.info("total_reads_processed").parse::<usize>().unwrap();
    let before = reads(&mut client);
    client.send(&[&["EXISTS"][..], &[large.as_str(), &middle].repeat(20)].concat());
    assert_eq!(client.reply(), Reply::Int(0));
    assert!(reads(&mut client) - before < 160);
}

#[test]
#[ignore = "slow"]
fn command_with_many_arguments_uses_at_most_twice_its_size() {
    let server = Server::start();
    let (mut client, mut other) = (server.client(), server.client());
    for len in [1000, 100_000] {
        let words: Vec<_> =
            std::iter::once("EXISTS".to_owned()).chain(vec!["k".repeat(len); 30_000_000 / len]).collect();
        let (command, before) = (encode_request(&words), used_memory(&other.call(&["INFO"])));
        for (part, mb) in command[..command.len() - 1].chunks(1_000_000).zip(1..) {
            client.send_raw(part);
            client.wait_until_read();
            let more = used_memory(&other.call(&["INFO"])).saturating_sub(before);
            assert!(more < (mb + 1) * 2_200_000, "{more} bytes for {mb} MB");
        }
        client.send_raw(b"\n");
        assert_eq!(client.reply(), Reply::Int(0));
    }
}

#[test]
fn big_argument_is_not_copied_when_more_commands_follow_in_the_same_read() {
    let server = Server::start();
    let (mut client, value) = (server.client(), "x".repeat(10_000_000));
    let following = [encode_request(&["INFO", "memory"]), encode_request(&["EXISTS", &"y".repeat(20_000)])].concat();
    for set in [encode_request(&["SET", "k", &value]), encode_request(&["SET", "k", &value, "EX", "1000"])] {
        for late in [1, 10, 20_000] {
            let (begun, end) = set.split_at(set.len() - late);
            client.send_raw(begun);
            client.wait_until_read();
            client.send_raw(&[end, &following].concat());
            assert_eq!(client.reply(), status("OK"));
            let used = used_memory(&client.reply());
            assert!(used < 18_000_000, "{used} bytes used when the last {late} bytes arrive separately");
            assert_eq!((client.reply(), client.call(&["FLUSHALL", "SYNC"])), (Reply::Int(0), status("OK")));
            wait_until("the value to be freed", || used_memory(&client.call(&["INFO"])) < 8_000_000);
        }
    }
}

#[test]
fn large_reply_is_sent_after_client_unpause() {
    let server = Server::start();
    let (mut monitor, mut first, mut second) = (server.client(), server.client(), server.client());
    let value = "x".repeat(100_000);
    first.call(&["SET", "k", &value]);
    monitor.call(&["MONITOR"]);
    first.call(&["CLIENT", "PAUSE", "100000", "ALL"]);
    first.send_raw(b"GET k\r\nPING\r\n");
    first.wait_until_read();
    second.send_raw(b"GET k\r\n");
    second.wait_until_read();
    monitor.send(&["CLIENT", "UNPAUSE"]);
    assert!(first.reply() == bulk(&value) && first.reply() == status("PONG"));
    assert!(second.reply() == bulk(&value));
}

#[test]
fn big_argument_arrives_intact_when_split_across_reads() {
    let server = Server::start();
    let mut client = server.client();
    let value = "0123456789".repeat(500_000);
    client.send_raw(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", value.len()).as_bytes());
    for part in value.as_bytes().chunks(1_234_567) {
        client.send_raw(part);
    }
    client.send_raw(b"\r\nPING\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n");
    assert_eq!((client.reply(), client.reply()), (status("OK"), status("PONG")));
    assert!(client.reply() == bulk(&value), "GET returned a different value");
    // The arguments after the value arrive later, in pieces, and together with the next request.
    let head = format!("*5\r\n$3\r\nSET\r\n$1\r\nl\r\n${}\r\n", value.len());
    client.send_raw([head.as_bytes(), value.as_bytes(), b"\r\n$2\r\nE"].concat().as_slice());
    client.wait_until_read();
    client.send_raw(b"X\r\n$4\r\n10");
    client.wait_until_read();
    client.send_raw(b"00\r\nTTL l\r\nGET l\r\n");
    assert_eq!(client.reply(), status("OK"));
    assert_matches!(client.reply(), Reply::Int(999..=1000));
    assert!(client.reply() == bulk(&value), "GET returned a different value");
    assert_eq!(client.call(&["NOSUCH"]).text().split(' ').next(), Some("ERR"));
}

#[test]
#[ignore = "slow"]
fn big_argument_arrives_intact_in_pipelines_multi_scripts_and_the_aof() {
    [5_000, 16_000, 300_000].into_iter().for_each(assert_large_values_intact);
}

fn assert_large_values_intact(numbers: usize) {
    let config = "save \"\"\nappendonly yes\nappendfsync always\n";
    let server = Server::with_config(config);
    let (mut client, mut other) = (server.client(), server.client());
    let value: String = (0..numbers).map(|i| format!("{i:07}")).collect();
    let len = Reply::Int(value.len() as i64);
    let assert_intact = |client: &mut Client, key: &str| {
        let Reply::Bulk(got) = client.call(&["GET", key]) else { panic!("{key} is not a string") };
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
    assert_matches!(client.reply(), Reply::Int(999..=1000));
    assert_eq!((client.reply(), client.reply()), (status("OK"), Reply::Int(0)));
    client.send(&["MULTI"]);
    client.send(&["SET", "queued", &value]);
    client.send(&["STRLEN", "queued"]);
    client.send(&["EXEC"]);
    assert_eq!((client.reply(), client.reply(), client.reply()), (status("OK"), status("QUEUED"), status("QUEUED")));
    assert_eq!(client.reply(), Reply::Array(vec![status("OK"), len.clone()]));
    let script = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('STRLEN', KEYS[1])";
    assert_eq!(client.call(&["EVAL", script, "1", "scripted", &value]), len);
    let keys = ["plain", "options", "ex", "queued", "scripted"];
    keys.iter().for_each(|key| assert_intact(&mut other, key));
    let server = Server::in_dir(server.into_dir(), config);
    let mut client = server.client();
    keys.iter().for_each(|key| assert_intact(&mut client, key));
}

/// Once the socket's receive buffer has grown, the server asks the kernel to delay wakeups until much of a large value
/// has arrived.
#[test]
fn slowly_sent_big_argument_is_read_and_a_stalled_sender_times_out() {
    let server = Server::start();
    let (mut client, command) = (server.client(), encode_request(&["SET", "k", &"x".repeat(3_000_000)]));
    client.send_raw(&command.repeat(20));
    (0..20).for_each(|_| assert_eq!(client.reply(), status("OK")));
    for piece in [&command[..1_000_000], &command[1_000_000..1_000_010], &command[1_000_010..]] {
        client.send_raw(piece);
        client.wait_until_read();
    }
    assert_eq!((client.reply(), client.call(&["PING"])), (status("OK"), status("PONG")));

    client.send_raw(&command[..1_000_000]);
    server.client().call(&["CONFIG", "SET", "timeout", "1"]);
    assert_eq!(client.read_until_closed(), b"");
}

#[test]
fn client_that_half_closes_in_a_big_argument_and_never_reads_times_out() {
    let server = Server::start();
    let mut client = server.client();
    let command = encode_request(&["SET", "k", &"x".repeat(3_000_000)]);
    client.send_raw(&command.repeat(20));
    (0..20).for_each(|_| assert_eq!(client.reply(), status("OK")));
    client.send_raw(&[&b"GET k\r\n".repeat(10), &command[..1_000_000]].concat());
    client.wait_until_read();
    client.send_raw(b"the last");
    client.half_close();
    server.client().call(&["CONFIG", "SET", "timeout", "2", "loglevel", "debug"]);
    let address = format!("addr=127.0.0.1:{} ", client.port());
    wait_until("the client to be closed as idle", || {
        server.log().lines().any(|line| line.contains("idle client") && line.contains(&address))
    });
}
