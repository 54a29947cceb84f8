//! Guards against classes of `docs/advisories.md` that concern listeners, the protocol and replication.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::harness::{
    Client, Reply, Server, TempDir, build_preload_library, bulk, encode_request, error, status, wait_until,
};

/// Prints the mode that a Unix socket's file has when `listen` is called.
const LISTEN_SHIM: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdio.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>

int listen(int fd, int backlog) {
    struct sockaddr_un address = {0};
    socklen_t len = sizeof address;
    struct stat file;
    if (!getsockname(fd, (struct sockaddr *)&address, &len) && address.sun_family == AF_UNIX
        && !stat(address.sun_path, &file))
        dprintf(2, "listen with mode %o\n", file.st_mode & 0777);
    return ((int (*)(int, int))dlsym(RTLD_NEXT, "listen"))(fd, backlog);
}
"#;

#[test]
fn unix_socket_has_its_mode_before_it_listens() {
    let dir = TempDir::new();
    let Some(library) = build_preload_library(&dir, LISTEN_SHIM) else { return };
    let config = "save \"\"\nunixsocket redis.sock\nunixsocketperm 600\n";
    let started = Server::try_start(dir, config, &[("LD_PRELOAD", &library)]);
    let server = started.unwrap_or_else(|(_, exit)| panic!("{}", exit.output));
    assert!(server.log().contains("listen with mode 600\n"), "{}", server.log());
    assert_eq!(fs::metadata(server.dir.join("redis.sock")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn listeners_accept_waiting_connections_after_a_failed_accept() {
    let server = Server::cluster_nodes(1).remove(0);
    let allow = |files: usize| {
        let args = ["--pid".to_owned(), server.pid().to_string(), format!("--nofile={files}:")];
        assert!(Command::new("prlimit").args(args).status().unwrap().success());
    };
    // Only the bus fails at first, so that it cannot depend on a retry of the client listener.
    allow(0);
    let mut peer = Client::connect(server.port + 10_000);
    wait_until("the bus listener fails", || server.log().contains("Error accepting cluster node: "));
    allow(256);
    // The node closes the link only if it has accepted it and read this invalid header.
    peer.send_raw(&[b'x'; 64]);
    assert_eq!(peer.read_until_closed(), b"");

    allow(0);
    let mut client = server.client();
    wait_until("the client listener fails", || server.log().contains("Accepting client connection: "));
    allow(256);
    assert_eq!(client.call(&["PING"]), status("PONG"));
}

#[test]
fn empty_request_does_not_affect_the_next_request() {
    let server = Server::start();
    let mut client = server.client();
    for empty in [&b"*0\r\n"[..], b"*-1\r\n", b"\r\n", b"\n", b"  \r\n"] {
        for next in [b"ECHO next\r\n".to_vec(), encode_request(&["ECHO", "next"])] {
            client.send_raw(&[empty, &next, empty, empty, &next].concat());
            assert_eq!([client.reply(), client.reply()], [bulk("next"), bulk("next")]);
            client.send_raw(empty);
            client.wait_until_read();
            client.send_raw(&next);
            assert_eq!(client.reply(), bulk("next"));
        }
    }
    assert_eq!(client.info("total_error_replies"), "0");
}

#[test]
fn script_error_with_line_breaks_is_one_reply() {
    let server = Server::start();
    let mut client = server.client();
    for text in [r"'ERR a\r\n+b'", r"'ERR a\0\r\n+b'"] {
        for code in ["return redis.error_reply(@)", "return redis.status_reply(@)", "error(@)", "error({err = @})"] {
            let reply = client.call(&["EVAL", &code.replace('@', text), "0"]);
            assert_matches!(reply, Reply::Error(_) | Reply::Status(_), "{code}: {reply:?}");
            assert_eq!(client.call(&["PING"]), status("PONG"), "{code} with {text}");
        }
    }
}

/// A full sync replaces the keys and the function libraries, including the one that is running.
#[test]
fn full_sync_waits_for_the_running_script() {
    let library = "#!lua name=old\nredis.register_function{function_name = 'watch', flags = {'no-writes'}, callback = \
                   function() while redis.call('get', 'k') == 'old' do end return 'replaced' end}";
    for load in ["disabled", "swapdb"] {
        let master = Server::with_config("save \"\"\nrepl-diskless-sync yes\nrepl-diskless-sync-delay 1000\n");
        let replica = Server::with_config(&format!("save \"\"\nbusy-reply-threshold 10\nrepl-diskless-load {load}\n"));
        let (mut source, mut other, mut slow) = (master.client(), replica.client(), replica.client());
        source.call(&["SET", "k", "new"]);
        other.call(&["SET", "k", "old"]);
        assert_eq!(other.call(&["FUNCTION", "LOAD", library]), bulk("old"));
        other.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
        wait_until("the replica waits for the snapshot", || source.info("connected_slaves") == "1");

        slow.send(&["FCALL_RO", "watch", "0"]);
        wait_until("the function is slow", || other.call(&["PING"]).text().starts_with("BUSY"));
        source.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        wait_until("the snapshot is sent", || source.info("slave0").contains("state=online"));
        // Each reply shows that the replica has polled its sockets again.
        (0..10).for_each(|_| assert!(other.call(&["PING"]).text().starts_with("BUSY")));

        assert_eq!(other.call(&["FUNCTION", "KILL"]), status("OK"));
        assert!(slow.reply().text().contains("killed"));
        wait_until("the snapshot is loaded", || other.call(&["GET", "k"]) == bulk("new"));
        assert_eq!(other.call(&["FCALL_RO", "watch", "0"]), error("ERR Function not found"));
        assert_eq!(source.info("sync_full"), "1");
    }
}
