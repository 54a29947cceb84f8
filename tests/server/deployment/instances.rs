//! Multiple instances on one machine, mostly in the same directory.

use std::fs::File;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use nix::fcntl::{Flock, FlockArg};

use crate::fixtures::netns::with_netns;
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, READY, Server, TempDir, binary, bulk, cluster_ports, free_port, run, status, wait_until};

/// Runs a second instance in the directory of `first`, expects it to exit, and returns its exit code and output.
fn run_second_instance(first: &Server, port: u16, text: &str) -> (Option<i32>, String) {
    let dir = first.dir.path().display();
    let conf = first.dir.write("redis-test.conf", &format!("port {port}\ndir {dir}\n{text}"));
    let exited = run(&first.dir, &[&conf]);
    (exited.code, exited.output)
}

/// Asserts that a second instance can run in the directory of `first`, and then stops it.
fn assert_second_instance_runs(first: &Server, text: &str) {
    let dir = first.dir.path().display().to_string();
    let conf = first.dir.write("redis-test.conf", &format!("dir {dir}\n{text}"));
    let mut other =
        Server::with_args(TempDir::new(), |port| vec![conf.clone(), "--port".to_string(), port.to_string()]);
    assert_eq!(other.client().config("dir"), dir);
    assert_eq!(first.client().call(&["PING"]), status("PONG"));
    assert_eq!(other.stop(), Some(0));
}

#[test]
fn second_instance_cannot_use_the_data_files_of_the_first() {
    let mut first = Server::with_config("save 900 1\n");
    assert_eq!(first.client().call(&["SET", "mine", "1"]), status("OK"));
    assert_eq!(first.client().call(&["SAVE"]), status("OK"));
    let port = free_port();
    let (code, output) = run_second_instance(&first, port, "save 900 1\n");
    assert_eq!(code, Some(1), "{output}");
    assert!(!output.contains(READY), "{output}");
    for expected in [first.pid().to_string(), first.port.to_string(), "dbfilename".to_string()] {
        assert!(output.contains(&expected), "{expected} in: {output}");
    }
    assert_eq!(first.client().call(&["GET", "mine"]), bulk("1"));
    assert_eq!(first.stop(), Some(0));
    // The lock on the data files is released when the process that holds it exits.
    let dir = std::mem::replace(&mut first.dir, TempDir::new());
    let again = Server::in_dir(dir, "save 900 1\n");
    assert_eq!(again.client().call(&["GET", "mine"]), bulk("1"));
}

#[test]
fn killed_instance_leaves_no_lock() {
    let mut first = Server::with_config("save 900 1\n");
    first.signal(nix::sys::signal::Signal::SIGKILL);
    assert_eq!(first.wait(), None);
    let dir = std::mem::replace(&mut first.dir, TempDir::new());
    let again = Server::in_dir(dir, "save 900 1\n");
    assert_eq!(again.client().call(&["PING"]), status("PONG"));
}

#[test]
fn instances_with_different_file_names_can_share_a_directory() {
    let first = Server::with_config("save 900 1\n");
    assert_second_instance_runs(&first, "save 900 1\ndbfilename test.rdb\n");
}

#[test]
fn instances_without_persistence_can_share_a_directory() {
    let first = Server::with_config("save \"\"\n");
    assert_second_instance_runs(&first, "save \"\"\n");
}

#[test]
fn file_lock_no_disables_locking() {
    let first = Server::with_config("save 900 1\n");
    assert_second_instance_runs(&first, "save 900 1\nfile-lock no\n");
}

#[test]
fn missing_config_file_fails_startup_and_suggests_a_similar_name() {
    let dir = TempDir::new();
    dir.write("redis-test.conf", "");
    let exited = run(&dir, &["./redis\u{2014}test.conf"]);
    assert_eq!(exited.code, Some(1));
    assert!(exited.output.contains("redis\u{2014}test.conf"), "{}", exited.output);
    assert!(exited.output.contains("No such file or directory"), "{}", exited.output);
    assert!(exited.output.contains("redis-test.conf"), "the error must suggest the existing file: {}", exited.output);
}

#[test]
fn default_is_to_bind_all_addresses_in_protected_mode() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.config("bind"), "* -::*");
    assert_eq!(client.config("protected-mode"), "yes");
    // The socket's line in `/proc/net/tcp`: 0.0.0.0 in hexadecimal, the port, and state 0A (listening).
    let listening = format!(" 00000000:{:04X} 00000000:0000 0A ", server.port);
    assert!(std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&listening));
}

#[test]
fn inline_commands_work_as_typed_in_telnet() {
    let server = Server::start();
    let mut telnet = server.client();
    telnet.send_raw(b"ping\r\n");
    assert_eq!(telnet.reply(), status("PONG"));
    telnet.send_raw(b"set greeting 'hello there'\r\nget greeting\r\nquit\r\n");
    assert_eq!(telnet.reply(), status("OK"));
    assert_eq!(telnet.reply(), bulk("hello there"));
    assert_eq!(telnet.reply(), status("OK"));
    assert_eq!(telnet.read_until_closed(), b"");
}

#[test]
fn protected_mode_rejects_remote_clients_until_a_password_is_set() {
    const ADDRESS: &str = "10.5.6.195";
    with_netns(&[ADDRESS], || {
        let server = Server::start();
        let mut remote_client = Client::connect_to(ADDRESS, server.port);
        let reply = remote_client.reply().text();
        assert!(reply.starts_with("DENIED Redis is running in protected mode"), "{reply}");
        assert_eq!(server.client().call(&["CONFIG", "SET", "requirepass", "johnny"]), status("OK"));
        assert_eq!(Client::connect_to(ADDRESS, server.port).call(&["AUTH", "johnny"]), status("OK"));
    });
}

#[test]
fn old_dir_stays_locked_until_the_aof_has_moved() {
    let text = "save \"\"\nappendonly yes\nenable-protected-configs yes\nrdb-key-save-delay 10000000\n";
    let first = Server::with_config(text);
    let mut client = first.client();
    client.call(&["SET", "mine", "1"]);
    let new = first.dir.join("new");
    std::fs::create_dir(&new).unwrap();
    assert_eq!(client.call(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    let (code, output) = run_second_instance(&first, free_port(), "save \"\"\nappendonly yes\n");
    assert_eq!(code, Some(1), "{output}");
}

#[test]
#[ignore = "slow"]
fn shutdown_releases_locks_and_ports_before_removing_the_pid_file() {
    let port = cluster_ports(1);
    let mut command = Command::new(binary());
    command.args([
        "--cluster-enabled",
        "yes",
        "--appendonly",
        "yes",
        "--pidfile",
        "pid",
        "--enable-debug-command",
        "yes",
    ]);
    let mut server =
        Server::on_port(TempDir::new(), &mut command, port).unwrap_or_else(|(_, exited)| panic!("{}", exited.output));
    assert_eq!(server.client().call(&["DEBUG", "POPULATE", "100000"]), status("OK"));
    let locked = [".dump.rdb.lock", "appendonlydir/.appendonly.aof.lock", "."];
    let files = locked.map(|name| File::open(server.dir.join(name)).unwrap());
    let can_lock = |file: &File| Flock::lock(file.try_clone().unwrap(), FlockArg::LockExclusiveNonblock).is_ok();
    assert!(!files.iter().any(can_lock));
    server.signal(nix::sys::signal::Signal::SIGTERM);
    wait_until("the pid file to be removed", || !server.dir.join("pid").exists());
    assert!(files.iter().all(can_lock));
    assert!(can_lock(&File::open(server.dir.join("nodes.conf")).unwrap()));
    assert!(TcpStream::connect(("127.0.0.1", port + 10_000)).is_err());
    assert_eq!(server.wait(), Some(0));
}

#[test]
fn startup_waits_for_a_file_lock() {
    // The server waits only briefly for the file lock, so a stalled test process may release it too late. Retry in that
    // case.
    wait_until("a server to start after waiting for the lock", || {
        let directory = TempDir::new();
        let (lock, log) = (File::create(directory.join(".dump.rdb.lock")).unwrap(), directory.join("stdout"));
        let lock = Flock::lock(lock, FlockArg::LockExclusive).unwrap();
        let holder = std::thread::spawn(move || {
            wait_until("the server to wait", || {
                std::fs::read_to_string(&log).is_ok_and(|log| log.contains("Waiting up to"))
            });
            lock.unlock().unwrap();
        });
        let started = Server::try_start(directory, "save 900 1\n", &[]);
        holder.join().unwrap();
        started.is_ok()
    });
}

#[test]
fn startup_error_names_all_locked_data_files() {
    let first = Server::with_config("save 900 1\ndbfilename taken.rdb\n");
    let directory = first.dir.path().display();
    let _aof_holder = Server::with_config(&format!("dir {directory}\nsave \"\"\nappendonly yes\n"));
    let (code, output) = run_second_instance(&first, free_port(), "save 900 1\ndbfilename taken.rdb\nappendonly yes\n");
    assert_eq!(code, Some(1), "{output}");
    assert!(output.lines().any(|line| line.contains("'appendfilename ") && line.contains("'dbfilename ")), "{output}");
}

#[test]
fn lock_of_nodes_conf_conflicts_with_that_of_redis() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    for (holder, other) in [(&redis, &binary()), (&binary(), &redis)] {
        let shared = TempDir::new();
        let start = |program: &Path| {
            let mut command = Command::new(program);
            command.args(["--cluster-enabled", "yes", "--cluster-config-file"]).arg(shared.join("nodes.conf"));
            Server::on_port(TempDir::new(), &mut command, cluster_ports(1)).map_err(|(_, exited)| exited.output)
        };
        let _holder = start(holder).unwrap();
        let output = start(other).err().expect("the second node does not start");
        assert!(output.contains("already used by a different Redis Cluster node"), "{output}");
    }
}
