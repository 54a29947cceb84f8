//! Several instances on one machine, most of them in the same folder.

use std::fs::File;
use std::net::TcpStream;
use std::process::Command;

use crate::harness::{Client, Folder, READY, Server, binary, bulk, cluster_ports, free_port, run, status, wait_until};
use crate::machines::with_machines;

/// Starts a second instance in the folder of the first; it is expected to end by itself.
fn second(first: &Server, port: u16, text: &str) -> (Option<i32>, String) {
    let dir = first.folder.path().display();
    let conf = first.folder.write("redis-test.conf", &format!("port {port}\ndir {dir}\n{text}"));
    let ended = run(&first.folder, &[&conf]);
    (ended.code, ended.output)
}

/// Starts a second instance in the folder of the first, which is expected to run, and stops it again.
fn second_runs(first: &Server, text: &str) {
    let dir = first.folder.path().display().to_string();
    let conf = first.folder.write("redis-test.conf", &format!("dir {dir}\n{text}"));
    let mut other = Server::with_args(Folder::new(), |port| vec![conf.clone(), "--port".to_string(), port.to_string()]);
    assert_eq!(other.client().config("dir"), dir);
    assert_eq!(first.client().ask(&["PING"]), status("PONG"));
    assert_eq!(other.stop(), Some(0));
}

#[test]
fn b1_a_second_instance_never_takes_the_files_of_the_first() {
    let mut first = Server::with_config("save 900 1\n");
    assert_eq!(first.client().ask(&["SET", "mine", "1"]), status("OK"));
    assert_eq!(first.client().ask(&["SAVE"]), status("OK"));
    let port = free_port();
    let (code, output) = second(&first, port, "save 900 1\n");
    assert_eq!(code, Some(1), "{output}");
    assert!(!output.contains(READY), "{output}");
    for told in [first.pid().to_string(), first.port.to_string(), "dbfilename".to_string()] {
        assert!(output.contains(&told), "{told} in: {output}");
    }
    assert_eq!(first.client().ask(&["GET", "mine"]), bulk("1"));
    assert_eq!(first.stop(), Some(0));
    // The lock ends with the process that held it.
    let folder = std::mem::replace(&mut first.folder, Folder::new());
    let again = Server::in_folder(folder, "save 900 1\n");
    assert_eq!(again.client().ask(&["GET", "mine"]), bulk("1"));
}

#[test]
fn b1_a_killed_instance_leaves_no_lock() {
    let mut first = Server::with_config("save 900 1\n");
    first.signal(nix::sys::signal::Signal::SIGKILL);
    assert_eq!(first.wait(), None);
    let folder = std::mem::replace(&mut first.folder, Folder::new());
    let again = Server::in_folder(folder, "save 900 1\n");
    assert_eq!(again.client().ask(&["PING"]), status("PONG"));
}

#[test]
fn b1_other_file_names_in_one_folder_run_as_ever() {
    let first = Server::with_config("save 900 1\n");
    second_runs(&first, "save 900 1\ndbfilename test.rdb\n");
}

#[test]
fn b1_two_that_save_nothing_run_as_ever() {
    let first = Server::with_config("save \"\"\n");
    second_runs(&first, "save \"\"\n");
}

#[test]
fn b1_file_lock_no_switches_the_guard_off() {
    let first = Server::with_config("save 900 1\n");
    second_runs(&first, "save 900 1\nfile-lock no\n");
}

#[test]
fn b2_a_file_that_is_not_there_ends_the_start() {
    let folder = Folder::new();
    folder.write("redis-test.conf", "");
    let ended = run(&folder, &["./redis\u{2014}test.conf"]);
    assert_eq!(ended.code, Some(1));
    assert!(ended.output.contains("redis\u{2014}test.conf"), "{}", ended.output);
    assert!(ended.output.contains("No such file or directory"), "{}", ended.output);
    assert!(ended.output.contains("redis-test.conf"), "the file that was meant: {}", ended.output);
}

#[test]
fn b3_all_addresses_in_protected_mode_by_default() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(client.config("bind"), "* -::*");
    assert_eq!(client.config("protected-mode"), "yes");
    // 0.0.0.0 in hexadecimal, the port, state 0A = listening.
    let listening = format!(" 00000000:{:04X} 00000000:0000 0A ", server.port);
    assert!(std::fs::read_to_string("/proc/net/tcp").unwrap().contains(&listening));
}

#[test]
fn b4_telnet_gets_an_answer() {
    let server = Server::start();
    let mut telnet = server.client();
    telnet.send_raw(b"ping\r\n");
    assert_eq!(telnet.reply(), status("PONG"));
    telnet.send_raw(b"set greeting 'hello there'\r\nget greeting\r\nquit\r\n");
    assert_eq!(telnet.reply(), status("OK"));
    assert_eq!(telnet.reply(), bulk("hello there"));
    assert_eq!(telnet.reply(), status("OK"));
    assert_eq!(telnet.until_closed(), b"");
}

#[test]
fn b4_from_another_machine_nobody_gets_in_without_a_password() {
    const ADDRESS: &str = "10.5.6.195";
    with_machines(&[ADDRESS], || {
        let server = Server::start();
        let mut stranger = Client::connect_to(ADDRESS, server.port);
        let said = stranger.reply().text();
        assert!(said.starts_with("DENIED Redis is running in protected mode"), "{said}");
        assert_eq!(server.client().ask(&["CONFIG", "SET", "requirepass", "johnny"]), status("OK"));
        assert_eq!(Client::connect_to(ADDRESS, server.port).ask(&["AUTH", "johnny"]), status("OK"));
    });
}

#[test]
fn a_folder_that_the_append_only_file_has_not_left_yet_stays_locked() {
    let text = "save \"\"\nappendonly yes\nenable-protected-configs yes\nrdb-key-save-delay 10000000\n";
    let first = Server::with_config(text);
    let mut client = first.client();
    client.ask(&["SET", "mine", "1"]);
    let new = first.folder.join("new");
    std::fs::create_dir(&new).unwrap();
    assert_eq!(client.ask(&["CONFIG", "SET", "dir", new.to_str().unwrap()]), status("OK"));
    let (code, output) = second(&first, free_port(), "save \"\"\nappendonly yes\n");
    assert_eq!(code, Some(1), "{output}");
}

#[test]
fn locks_and_ports_are_free_when_the_pid_file_is_gone() {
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
        Server::on_port(Folder::new(), &mut command, port).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    assert_eq!(server.client().ask(&["DEBUG", "POPULATE", "100000"]), status("OK"));
    let locked = [".dump.rdb.lock", "appendonlydir/.appendonly.aof.lock", "."];
    let files = locked.map(|name| File::open(server.folder.join(name)).unwrap());
    assert!(files.iter().all(|file| file.try_lock().is_err()));
    server.signal(nix::sys::signal::Signal::SIGTERM);
    wait_until("the pid file to be removed", || !server.folder.join("pid").exists());
    assert!(files.iter().all(|file| file.try_lock().is_ok()));
    assert!(File::open(server.folder.join("nodes.conf")).unwrap().try_lock().is_ok());
    assert!(TcpStream::connect(("127.0.0.1", port + 10_000)).is_err());
    assert_eq!(server.wait(), Some(0));
}

#[test]
fn a_starting_server_waits_for_a_lock() {
    // The wait is short, so a stalled test process can miss it. It then tries again.
    wait_until("a server to start after waiting for the lock", || {
        let directory = Folder::new();
        let (lock, log) = (File::create(directory.join(".dump.rdb.lock")).unwrap(), directory.join("stdout"));
        lock.lock().unwrap();
        let holder = std::thread::spawn(move || {
            wait_until("the server to wait", || {
                std::fs::read_to_string(&log).is_ok_and(|log| log.contains("Waiting up to"))
            });
            lock.unlock().unwrap();
        });
        let started = Server::start_or_end(directory, "save 900 1\n", &[]);
        holder.join().unwrap();
        started.is_ok()
    });
}

#[test]
fn all_locked_data_files_are_named_in_one_refusal() {
    let first = Server::with_config("save 900 1\ndbfilename taken.rdb\n");
    let directory = first.folder.path().display();
    let _aof_holder = Server::with_config(&format!("dir {directory}\nsave \"\"\nappendonly yes\n"));
    let (code, output) = second(&first, free_port(), "save 900 1\ndbfilename taken.rdb\nappendonly yes\n");
    assert_eq!(code, Some(1), "{output}");
    assert!(output.lines().any(|line| line.contains("'appendfilename ") && line.contains("'dbfilename ")), "{output}");
}
