//! How the server handles a BGSAVE child that crashes or is killed.
//!
//! `persistence.rs` and `aof.rs` test the effect on the files.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::{Client, Server, status, wait_until};

/// Starts a slow BGSAVE and returns the child's pid.
fn save_slowly(server: &Server, client: &mut Client) -> Pid {
    let before = server.log().len();
    assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
    let log = server.log().split_off(before);
    let line = log
        .lines()
        .find_map(|line| line.split_once("Background saving started by pid "))
        .expect("the log has the child's pid");
    Pid::from_raw(line.1.trim().parse().unwrap())
}

fn start_with_slow_save(save_points: &str) -> (Server, Client) {
    let text = format!("pidfile server.pid\nsave {save_points}\nrdb-key-save-delay 1000000\n");
    let server = Server::with_config(&text);
    let mut client = server.client();
    (0..60).for_each(|n| assert_eq!(client.call(&["SET", &format!("k{n}"), "v"]), status("OK")));
    (server, client)
}

#[test]
fn child_crash_keeps_the_pid_file_of_the_server() {
    let (server, mut client) = start_with_slow_save("\"\"");
    let child = save_slowly(&server, &mut client);
    // Once the temporary RDB file exists, the BGSAVE child has installed its own signal handlers.
    wait_until("the child writes", || {
        std::fs::read_dir(server.dir().path())
            .unwrap()
            .any(|file| file.unwrap().file_name().to_string_lossy().starts_with("temp-"))
    });
    kill(child, Signal::SIGSEGV).unwrap();
    wait_until("the server to log the child's exit", || {
        server.log().contains("Background saving terminated by signal 11")
    });
    assert!(server.log().contains("REDIS BUG REPORT END"));
    assert_eq!(server.dir().read("server.pid").trim(), server.pid().to_string());
}

/// If the BGSAVE child had the same OOM score adjustment as the server, the OOM killer would choose the server, which
/// has more memory.
#[test]
fn child_raises_its_oom_score() {
    let (server, mut client) = start_with_slow_save("\"\"");
    let score = |pid: Pid| {
        let text = std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap();
        text.trim().parse::<i32>().unwrap()
    };
    let before = score(server.pid());
    let child = save_slowly(&server, &mut client);
    wait_until("the child's score", || score(child) == (before + 800).min(1000));
    assert_eq!(score(server.pid()), before);
    kill(child, Signal::SIGKILL).unwrap();
    wait_until("the hint", || server.log().contains("signal 9. Unless it was sent manually, the kernel's OOM killer"));
}

/// The server rejects writes after a failed BGSAVE, so it must retry without waiting for the next save point.
#[test]
#[ignore = "slow"]
fn failed_bgsave_is_retried() {
    let (server, mut client) = start_with_slow_save("3600 1");
    kill(save_slowly(&server, &mut client), Signal::SIGKILL).unwrap();
    wait_until("writes to be rejected", || client.call(&["SET", "k", "v"]).text().starts_with("MISCONF"));
    assert_eq!(client.call(&["CONFIG", "SET", "rdb-key-save-delay", "0"]), status("OK"));
    wait_until("writes to be accepted again", || client.call(&["SET", "k", "v"]) == status("OK"));
}

/// With a delay that doubles, the wait for the fourth retry would exceed the harness's limit.
#[test]
#[ignore = "slow"]
fn retries_of_a_failing_bgsave_do_not_slow_down() {
    let server = Server::with_config("save 3600 1\n");
    std::fs::create_dir_all(server.dir.join("dump.rdb/entry")).unwrap();
    server.client().call(&["BGSAVE"]);
    for retries in 1..=4 {
        wait_until("the next retry", || server.log().matches("Retrying the save").count() >= retries);
    }
}
