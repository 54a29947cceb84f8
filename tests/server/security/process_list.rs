//! Passwords in the arguments of the programs do not stay in the process list.

use std::fs;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use crate::harness::{Server, TempDir, program, status, wait_for};

fn shown_arguments(pid: impl std::fmt::Display) -> String {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap().trim_end_matches('\0').replace('\0', " ")
}

#[test]
fn tools_hide_their_passwords_from_the_process_list() {
    for line in [
        "redis-cli -p PORT -a SECRET get key",
        "redis-cli -p PORT --pass SECRET --user ann get key",
        "redis-cli -u redis://SECRET@127.0.0.1:PORT get key",
        "redis-cli -p PORT --compare redis://SECRET@127.0.0.1:PORT",
        "redis-cli --cluster check 127.0.0.1:PORT --cluster-from-pass SECRET",
        "redis-cli -p PORT auth SECRET",
        "redis-benchmark -p PORT -a SECRET --vs redis://SECRET@127.0.0.1:PORT",
        "redis-stat --auth=SECRET --check cmd/s>0 127.0.0.1:PORT",
        "redis-stat 127.0.0.1:PORT/SECRET redis://SECRET@127.0.0.1:PORT/0",
    ] {
        // The listener never answers, so the tool keeps running.
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let line = line.replace("PORT", &listener.local_addr().unwrap().port().to_string());
        let (name, args) = line.split_once(' ').unwrap();
        let mut tool = Command::new(program(name)).args(args.split(' ')).stdout(Stdio::null()).spawn().unwrap();
        let _connection = wait_for(&line, || listener.accept().ok());
        let shown = shown_arguments(tool.id());
        tool.kill().unwrap();
        tool.wait().unwrap();
        assert!(shown.ends_with(&line.replace("SECRET", "******")), "{shown}");
    }
}

#[test]
fn server_without_a_title_hides_its_secrets_from_the_process_list() {
    let args = "--set-proc-title,no,--requirepass,--SECRET,--masterauth SECRET,--user,ann,on,>SECRET,\
                --tls-key-file-pass,SECRET,--port";
    let with_port = |port: u16| args.split(',').map(str::to_owned).chain([port.to_string()]).collect();
    let server = Server::with_args(TempDir::new(), with_port);
    let shown = shown_arguments(server.pid());
    assert!(!shown.contains("SECRET") && shown.ends_with(&format!("--port {}", server.port)), "{shown}");
    assert_eq!(server.client().call(&["AUTH", "--SECRET"]), status("OK"));
}
