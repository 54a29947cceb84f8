//! Fairness and resource limits: many, greedy or idle clients must not degrade the service for others.

use std::io::{Read, Write};
use std::net::TcpStream;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

fn info(client: &mut Client, field: &str) -> u64 {
    client.info(field).parse().expect("the field is a number")
}

#[test]
fn announced_bulk_length_allocates_nothing_until_the_data_arrives() {
    let server = Server::start();
    let mut client = server.client();
    let before = info(&mut client, "used_memory");
    let partial_request = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\nabc";
    let clients: Vec<TcpStream> = (0..100)
        .map(|_| {
            let mut stream = TcpStream::connect(("127.0.0.1", server.port)).expect("the server listens");
            stream.write_all(partial_request).expect("the socket buffer has room");
            stream
        })
        .collect();
    wait_until("the server to read all partial requests", || {
        info(&mut client, "total_net_input_bytes") >= 100 * partial_request.len() as u64
    });
    let held = info(&mut client, "used_memory").saturating_sub(before);
    assert!(held < 1 << 20, "{held} bytes are allocated for {} partial requests", clients.len());
}

#[test]
#[ignore = "slow"]
fn endless_pipeline_does_not_starve_other_clients() {
    let server = Server::start();
    let mut greedy = TcpStream::connect(("127.0.0.1", server.port)).expect("the server listens");
    greedy.set_nonblocking(true).expect("a socket can be made non-blocking");
    // Disable replies, so that the client that floods the server is limited only by how fast the server reads.
    let mut pipeline = b"CLIENT REPLY OFF\r\n".to_vec();
    pipeline.extend(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1\r\nv\r\n".repeat(5000));
    let mut patient = server.client();
    let mut sent = 0;
    for _ in 0..200 {
        // Fill the socket buffer, with at most 4 MB, so that the server always has more to read.
        let enough = sent + (4 << 20);
        while sent < enough
            && let Ok(n) = greedy.write(&pipeline[sent % pipeline.len()..])
        {
            sent += n;
        }
        assert_eq!(patient.call(&["PING"]), status("PONG"));
    }
    assert!(sent > 10 * pipeline.len(), "only {sent} bytes of pipeline");
    // Other clients are served in every event loop iteration, so the input per iteration determines their delay.
    let (read, iterations) = (info(&mut patient, "total_net_input_bytes"), info(&mut patient, "eventloop_cycles"));
    assert!(read / iterations <= 256 * 1024, "{read} bytes were read in {iterations} event loop iterations");
}

#[test]
fn large_reply_is_spread_over_many_event_loop_iterations() {
    const SIZE: usize = 64 << 20;
    let server = Server::start();
    let mut client = server.client();
    client.call(&["SETRANGE", "k", &(SIZE - 1).to_string(), "x"]);
    let mut iterations = || client.info("eventloop_cycles").parse::<usize>().expect("a number");
    let before = iterations();
    let mut reader = TcpStream::connect(("127.0.0.1", server.port)).expect("the server listens");
    reader.write_all(b"GET k\r\n").expect("the request is sent");
    let (mut left, mut buffer) = (SIZE + b"$67108864\r\n\r\n".len(), vec![0; 4 << 20]);
    while left > 0 {
        left -= reader.read(&mut buffer).expect("the reply is readable");
    }
    assert!(iterations() - before >= SIZE >> 20, "{} event loop iterations", iterations() - before);
}

/// Raises the file descriptor limit and returns `wanted`, capped so that 1000 descriptors remain for other tests.
fn available_connections(wanted: u64) -> u64 {
    let (_, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE).expect("getrlimit succeeds");
    setrlimit(Resource::RLIMIT_NOFILE, hard_limit, hard_limit).expect("the soft limit can be raised to the hard limit");
    wanted.min(hard_limit.saturating_sub(1000))
}

#[test]
#[ignore = "slow"]
fn busy_client_is_served_among_ten_thousand_idle_connections() {
    let count = available_connections(10_000);
    let server = Server::with_config("maxclients 10100\n");
    let mut busy = server.client();
    let mut idle: Vec<Client> = (0..count).map(|_| server.client()).collect();
    for client in &mut idle {
        client.send(&["PING"]);
    }
    for client in &mut idle {
        assert_eq!(client.reply(), status("PONG"));
    }
    assert_eq!(busy.call(&["SET", "k", "v"]), status("OK"));
    for _ in 0..1000 {
        assert_eq!(busy.call(&["GET", "k"]), bulk("v"));
    }
    assert_eq!(info(&mut busy, "connected_clients"), count + 1);
    drop(idle);
    wait_until("the idle connections to close", || info(&mut busy, "connected_clients") == 1);
}

#[test]
fn client_beyond_maxclients_gets_an_error() {
    let server = Server::with_config("maxclients 2\n");
    let (mut first, mut second) = (server.client(), server.client());
    assert_eq!((first.call(&["PING"]), second.call(&["PING"])), (status("PONG"), status("PONG")));
    assert_eq!(server.client().reply(), error("ERR max number of clients reached"));
}

#[test]
#[ignore = "slow"]
fn key_expires_on_time_among_many_keys_with_long_ttls() {
    let server = Server::with_config("notify-keyspace-events Ex\n");
    let mut client = server.client();
    for batch in 0..200 {
        let mut lines = Vec::new();
        (0..1000).for_each(|i| lines.extend(format!("SET long:{batch}:{i} x EX 36000\r\n").bytes()));
        client.send_raw(&lines);
        (0..1000).for_each(|_| assert_eq!(client.reply(), status("OK")));
    }
    let mut listener = server.client();
    listener.call(&["SUBSCRIBE", "__keyevent@0__:expired"]);
    assert_eq!(client.call(&["SET", "short", "x", "PX", "500"]), status("OK"));
    // The target for an expiry event's delay is 100 ms. Allow four such periods, each timed by the server, so that the
    // server gets to run in each of them even on a busy machine.
    for seconds in ["0.5", "0.1", "0.1", "0.1", "0.1"] {
        assert_eq!(client.call(&["BLPOP", "missing", seconds]), Reply::Nil);
    }
    assert_eq!(info(&mut client, "expired_keys"), 1);
    assert_eq!(listener.reply().list()[2].text(), "short");
    assert_eq!(client.call(&["EXISTS", "short", "long:0:0"]), Reply::Int(1));
}

#[test]
fn exec_above_maxmemory_aborts_the_transaction() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.call(&["MULTI"]), status("OK"));
    assert_eq!(client.call(&["SET", "k", "v"]), status("QUEUED"));
    assert_eq!(server.client().call(&["CONFIG", "SET", "maxmemory", "1"]), status("OK"));
    let text = client.call(&["EXEC"]).text();
    assert!(text.starts_with("EXECABORT Transaction discarded because of: OOM"), "{text}");
    assert_eq!(client.call(&["EXEC"]), error("ERR EXEC without MULTI"));
    assert_eq!(client.call(&["GET", "k"]), Reply::Nil);
}
