//! Each cause of a stall is injected, and must be named by `redis-stat latency`, the doctor and the web page.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::browser::Browser;
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Server, TempDir, binary, build_preload_library, poll_until, wait_until};
use crate::program::{RunningProcess, run, start};
use crate::web::{get, port};

/// Delays `fdatasync` and `fork` while the file `slow` exists in the server's directory.
const SLOW_CALLS: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <unistd.h>
static void delay(void) { if (access("slow", F_OK) == 0) usleep(300000); }
int fdatasync(int fd) { delay(); return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(fd); }
pid_t fork(void) { delay(); return ((pid_t (*)(void))dlsym(RTLD_NEXT, "fork"))(); }
"#;

/// Runs for at least ARGV[1] milliseconds. The fixed loop makes it slow by itself, however little CPU time it gets.
const SPIN: &str = "local function ms() local t = redis.call('time') return t[1] * 1000 + t[2] / 1000 end \
    local began = ms() for _ = 1, 3e7 do end while ms() - began < tonumber(ARGV[1]) do end";

fn server_with_slow_calls(program: &std::path::Path, args: &str) -> Option<Server> {
    let dir = TempDir::new();
    let library = build_preload_library(&dir, SLOW_CALLS)?;
    let mut command = Command::new(program);
    command.env("LD_PRELOAD", library).args(["--save", ""]).args(args.split_ascii_whitespace());
    let server = Server::from_command(dir, &mut command).ok().expect("the server starts");
    server.dir().write("slow", "");
    Some(server)
}

/// Joins the lines that redis-stat has wrapped.
fn unwrapped(text: &str) -> String {
    text.split_whitespace().filter(|word| *word != "?").collect::<Vec<_>>().join(" ")
}

/// Repeats `inject` until `redis-stat latency` names `cause` in a row and explains it with `words`.
#[track_caller]
fn check_terminal(port: u16, cause: &str, words: &str, mut inject: impl FnMut()) {
    let latency = start(&format!("latency 127.0.0.1:{port} 0.2"), &[]);
    latency.wait_for_output("busy");
    let is_named = || {
        let out = latency.out();
        let is_row = |line: &str| !line.starts_with('?') && line.ends_with(&format!(" {cause}"));
        out.lines().any(is_row) && unwrapped(&out).contains(&format!("{cause}: {words}"))
    };
    wait_until(&format!("the cause {cause}: {words}"), || {
        inject();
        poll_until(Duration::from_secs(1), is_named)
    });
    assert!(latency.out().lines().all(|line| line.chars().count() <= 80), "{}", latency.out());
}

/// Checks that a page that starts after the stall shows it.
#[track_caller]
fn check_page(server: &Server, cause: &str, words: &str) {
    let stat = start(&format!("127.0.0.1:{} 0.1 --server=127.0.0.1:0", server.port), &[]);
    let port = port(&stat);
    wait_until("the stall on the page", || {
        let state: serde_json::Value =
            serde_json::from_str(get(port, "/state", "").split_once("\r\n\r\n").unwrap().1).unwrap();
        let mut stalls = state["overview"]["stalls"][0]["stalls"].as_array().into_iter().flatten();
        stalls.any(|stall| stall["cause"] == cause && stall["what"].as_str().unwrap().starts_with(words))
    });
}

fn doctor(server: &Server) -> String {
    unwrapped(&run(&format!("doctor 127.0.0.1:{} 0.1", server.port)).out)
}

/// Checks a stall of at least 100 ms while it happens, and then with tools that start after it.
#[track_caller]
fn check_everywhere(server: &Server, cause: &str, words: &str, inject: impl FnMut()) {
    check_terminal(server.port, cause, words, inject);
    check_page(server, cause, words);
    let report = doctor(server);
    assert!(report.contains(&format!("warning {cause}: {words}")), "{report}");
    let latency = start(&format!("latency 127.0.0.1:{} 0.1", server.port), &[]);
    wait_until("the earlier stall", || unwrapped(&latency.out()).contains(&format!("earlier, {cause}: {words}")));
}

/// Returns a pattern that takes long to match against a long name.
fn slow_pattern(number: usize) -> String {
    format!("*{}x{number}*", "?".repeat(200))
}

#[test]
fn slow_command_is_named_with_its_key_and_client() {
    let server = Server::with_config("save \"\"\nslowlog-log-slower-than -1\n");
    let mut client = server.client();
    client.call(&["CLIENT", "SETNAME", "billing"]);
    let scan = ["SSCAN", "text:a,b", "0", "MATCH", &slow_pattern(0)];
    // The member grows until the scan is a long stall. With a fixed length, a debug build on a busy machine would take
    // longer than redis-stat waits for a reply.
    let cpu_seconds = |client: &mut Client| client.info("used_cpu_user").parse::<f64>().unwrap();
    let is_slow = (12..24).any(|power| {
        client.call(&["DEL", "text:a,b"]);
        client.call(&["SADD", "text:a,b", &"k".repeat(1 << power)]);
        let before = cpu_seconds(&mut client);
        client.call(&scan);
        cpu_seconds(&mut client) - before >= 0.15
    });
    assert!(is_slow);
    client.call(&["CONFIG", "RESETSTAT"]);
    let words = format!("SSCAN on key text:a,b from 127.0.0.1:{} (billing) stalled", client.port());
    check_everywhere(&server, "command", &words, || drop(client.call(&scan)));

    // Keys and clients are hidden from a user that may not read the slow log.
    client.call(&["ACL", "SETUSER", "watcher", "on", "nopass", "+info"]);
    assert!(!client.call(&["INFO", "everything"]).text().contains("stall"));
    let mut watcher = server.client();
    watcher.call(&["AUTH", "watcher", "any"]);
    let section = watcher.call(&["INFO", "stalls"]).text();
    assert!(section.contains(",command=sscan\r\n") && !section.contains("billing"), "{section}");
    client.call(&["CONFIG", "RESETSTAT"]);
    assert!(!client.call(&["INFO", "stalls"]).text().contains("sscan"));
}

#[test]
fn slow_script_is_one_stall_although_the_server_answers_busy() {
    let server = Server::with_config("save \"\"\nbusy-reply-threshold 50\n");
    let mut client = server.client();
    let sha = client.call(&["SCRIPT", "LOAD", SPIN]).text();
    client.call(&["EVAL", SPIN, "1", "jobs", "300"]);
    let words = format!("EVAL {sha} on key jobs from");
    assert!(doctor(&server).contains(&format!("warning script: {words}")), "{}", doctor(&server));
    assert_eq!(client.call(&["INFO", "stalls"]).text().matches("cause=script").count(), 1);
    client.call(&["CONFIG", "SET", "busy-reply-threshold", "5000"]);
    check_everywhere(&server, "script", &words, || drop(client.call(&["EVAL", SPIN, "1", "jobs", "300"])));
}

#[test]
fn slow_fsync_is_named_and_the_disk_is_not_called_good() {
    let Some(server) = server_with_slow_calls(&binary(), "--appendonly yes --appendfsync always") else { return };
    let mut client = server.client();
    check_everywhere(&server, "fsync", "an fsync of the AOF", || drop(client.call(&["INCR", "orders"])));
    assert!(!doctor(&server).split("good answers").nth(1).unwrap().contains("disk"));

    // With several writers, another thread fsyncs while the event loop is idle.
    client.call(&["CONFIG", "RESETSTAT"]);
    thread::scope(|scope| {
        for mut writer in [server.client(), server.client(), server.client()] {
            scope.spawn(move || (0..3).for_each(|_| drop(writer.call(&["INCR", "orders"]))));
        }
    });
    let section = client.call(&["INFO", "stalls"]).text();
    assert!(section.matches("cause=fsync").count() >= 3, "{section}");
}

#[test]
fn slow_fork_is_named() {
    let Some(server) = server_with_slow_calls(&binary(), "") else { return };
    let mut client = server.client();
    check_everywhere(&server, "fork", "a fork", || drop(client.call(&["BGSAVE"])));
}

#[test]
fn slow_expiry_is_named() {
    let server = Server::with_config("save \"\"\nnotify-keyspace-events Kx\n");
    let (mut client, mut subscriber, words) = (server.client(), server.client(), "the removal of expired keys");
    for number in 0..20 {
        subscriber.call(&["PSUBSCRIBE", &slow_pattern(number)]);
    }
    check_terminal(server.port, "expiry", words, || drop(client.call(&["SET", &"k".repeat(4000), "v", "PX", "50"])));
    check_page(&server, "expiry", words);
}

#[test]
fn slow_eviction_is_named() {
    let config = "save \"\"\nenable-debug-command yes\nmaxmemory-policy allkeys-lru\nmaxmemory-eviction-tenacity 100\n";
    let server = Server::with_config(config);
    let (mut client, words) = (server.client(), "the eviction of keys");
    check_terminal(server.port, "evict", words, || {
        client.call(&["CONFIG", "SET", "maxmemory", "0"]);
        client.call(&["DEBUG", "POPULATE", "100000"]);
        client.wait_server_ms(500);
        client.call(&["CONFIG", "SET", "maxmemory", "1"]);
    });
    check_page(&server, "evict", words);
}

#[test]
fn wait_for_the_cpu_is_named() {
    let server = Server::start();
    let (pid, allowed) = (server.pid().to_string(), server.proc_status("Cpus_allowed_list"));
    let cpu = allowed.split([',', '-']).next().unwrap();
    for words in [&["taskset", "-pc", cpu, &pid][..], &["chrt", "--idle", "-p", "0", &pid]] {
        assert!(Command::new(words[0]).args(&words[1..]).output().unwrap().status.success(), "{words:?}");
    }
    let spin = ["-c", cpu, "sh", "-c", "while :; do :; done"];
    let rival = RunningProcess::new(Command::new("taskset").args(spin), b"");
    check_terminal(server.port, "cpu", "a wait for the CPU", || {});
    drop(rival);
    // Other work could keep the server from answering the page. Only a privileged user may restore its priority.
    assert!(Command::new("taskset").args(["-pc", &allowed, &pid]).output().unwrap().status.success());
    Command::new("chrt").args(["--other", "-p", "0", &pid]).output().unwrap();
    check_page(&server, "cpu", "a wait for the CPU");
}

#[test]
fn stopped_process_has_an_unknown_cause() {
    let server = Server::start();
    check_everywhere(&server, "unknown", "the server stalled for", || {
        server.signal(Signal::SIGSTOP);
        thread::sleep(Duration::from_millis(500));
        server.signal(Signal::SIGCONT);
    });
}

#[test]
fn pause_under_load_is_not_blamed_on_a_command() {
    let server = Server::with_config("save \"\"\n");
    let mut writer = server.client();
    writer.send(&["CLIENT", "REPLY", "OFF"]);
    for _ in 0..10 {
        writer.send_raw("SET key value\r\n".repeat(20_000).as_bytes());
        thread::sleep(Duration::from_millis(2));
        server.signal(Signal::SIGSTOP);
        thread::sleep(Duration::from_millis(400));
        server.signal(Signal::SIGCONT);
    }
    let section = server.client().call(&["INFO", "stalls"]).text();
    let us = |line: &str| line.split(',').find_map(|part| part.strip_prefix("usec=")?.parse::<u64>().ok());
    let pauses: Vec<&str> = section.lines().filter(|line| us(line) >= Some(300_000)).collect();
    assert!(!pauses.is_empty() && pauses.iter().all(|line| !line.contains("cause=command")), "{section}");
}

#[test]
fn end_of_a_full_sync_is_a_stall_of_loading_and_no_warning() {
    let master = Server::with_config("save \"\"\nrepl-diskless-sync-delay 0\n");
    master.client().call(&["MSET", "a", "1", "b", "2"]);
    let replica = Server::with_config("save \"\"\nkey-load-delay 200000\n");
    let mut client = replica.client();
    client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the sync", || client.call(&["INFO", "replication"]).text().contains("master_link_status:up"));
    wait_until("the stall", || client.call(&["INFO", "stalls"]).text().contains("cause=loading"));
    let report = doctor(&replica);
    assert!(!report.contains("warning loading"), "{report}");
}

#[test]
fn redis_calls_that_the_slow_log_lacks_are_reported() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let mut command = Command::new(redis);
    command.args(["--save", "", "--enable-debug-command", "yes", "--slowlog-max-len", "2"]);
    let server = Server::from_command(TempDir::new(), &mut command).ok().expect("the server starts");
    let mut client = server.client();
    client.call(&["DEBUG", "SLEEP", "0.011"]);
    client.call(&["MULTI"]);
    for _ in 0..100 {
        client.call(&["DEBUG", "SLEEP", "0.004"]);
    }
    client.call(&["EXEC"]);
    let report = doctor(&server);
    assert!(report.contains("warning command: EXEC stalled the server for at least"), "{report}");

    // The histogram ends at one second, and the later calls displace this one from the slow log.
    client.call(&["EVAL", SPIN, "0", "2100"]);
    for _ in 0..2 {
        client.call(&["DEBUG", "SLEEP", "0.011"]);
    }
    let report = doctor(&server);
    assert!(report.contains("warning script: EVAL stalled the server for at least 2"), "{report}");
}

/// Forwards one connection to `server`, delays each PING, and returns the port.
fn start_slow_link(server: &Server) -> u16 {
    let (listener, target) = (TcpListener::bind("127.0.0.1:0").unwrap(), server.port);
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut client, mut server) =
            (listener.accept().unwrap().0, TcpStream::connect(("127.0.0.1", target)).unwrap());
        let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
        thread::spawn(move || std::io::copy(&mut from, &mut to));
        let mut request = [0; 1024];
        while let Ok(len @ 1..) = client.read(&mut request) {
            if request[..len].ends_with(b"PING\r\n") {
                thread::sleep(Duration::from_millis(200));
            }
            let _ = server.write_all(&request[..len]);
        }
    });
    port
}

#[test]
fn slow_network_is_named() {
    let server = Server::start();
    check_terminal(start_slow_link(&server), "network", "a round trip took", || {});
}

#[test]
fn redis_is_explained_as_far_as_it_reports() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    let Some(server) = server_with_slow_calls(&redis, "--appendonly yes --appendfsync always") else { return };
    let mut client = server.client();
    check_terminal(server.port, "unknown", "a round trip took", || drop(client.call(&["INCR", "orders"])));
    let report = doctor(&server);
    assert!(report.contains("does not report stalls from fsyncs"), "{report}");
    assert!(!report.split("good answers").nth(1).unwrap().contains("disk"), "{report}");
    check_everywhere(&server, "fork", "a fork", || drop(client.call(&["BGSAVE"])));
    check_everywhere(&server, "script", "EVAL \"local", || drop(client.call(&["EVAL", SPIN, "1", "jobs", "300"])));
    client.call(&["CONFIG", "SET", "latency-monitor-threshold", "10"]);
    check_everywhere(&server, "fsync", "an fsync of the AOF", || drop(client.call(&["INCR", "orders"])));
}

#[test]
#[ignore = "slow"]
fn page_lists_stalls_with_their_causes() {
    let Some(mut browser) = Browser::start() else { return };
    let server = Server::start();
    let stat = start(&format!("127.0.0.1:{} 0.2 --server=127.0.0.1:0", server.port), &[]);
    browser.open(&format!("http://127.0.0.1:{}/", port(&stat)));
    // The page lists only the latest and the longest stalls. On a busy machine, waits for the CPU can displace the script.
    wait_until("a stall by the script on the page", || {
        server.client().call(&["EVAL", SPIN, "1", "<b>jobs</b>", "300"]);
        poll_until(Duration::from_secs(1), || {
            let stalls = browser.text("#stalls");
            stalls.contains("script EVAL") && stalls.contains("on key <b>jobs</b> from 127.0.0.1:")
        })
    });
    assert_eq!(browser.errors, Vec::<String>::new());
}
