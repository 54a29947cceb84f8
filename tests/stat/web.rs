//! The HTTP server of redis-stat: the page, its event stream and the metrics.

use crate::harness::{Server, TempDir, poll_until, wait_until};
use crate::program::{RunningProcess, start};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Returns the listening port, which redis-stat prints to standard error.
pub fn port(running: &RunningProcess) -> u16 {
    let mut port = None;
    wait_until("the address", || {
        let stderr = running.error();
        port = stderr
            .split_once("Serving http://")
            .and_then(|(_, rest)| rest.split_once(':')?.1.split('/').next()?.parse().ok());
        port.is_some()
    });
    port.unwrap()
}

fn open(port: u16, path: &str, extra_headers: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let host = if extra_headers.contains("Host:") { "" } else { "Host: localhost\r\n" };
    // Ignore write errors. If the server has rejected the connection, the next read shows it.
    let _ = write!(stream, "GET {path} HTTP/1.1\r\n{host}{extra_headers}\r\n");
    stream
}

pub fn get(port: u16, path: &str, extra_headers: &str) -> String {
    let mut text = String::new();
    open(port, path, extra_headers).read_to_string(&mut text).unwrap();
    text
}

/// Reads until `words` has been received, and returns everything read.
fn read_until(stream: &mut TcpStream, words: &str) -> String {
    let (mut all, mut piece) = (Vec::new(), [0; 4096]);
    loop {
        let len = stream.read(&mut piece).unwrap();
        assert!(len > 0, "the stream ended before {words}: {}", String::from_utf8_lossy(&all));
        all.extend_from_slice(&piece[..len]);
        let text = String::from_utf8_lossy(&all);
        if text.contains(words) {
            return text.into_owned();
        }
    }
}

#[test]
fn page_events_and_metrics_are_served_only_for_allowed_hosts() {
    let server = Server::start();
    let running = start(&format!("127.0.0.1:{} 0.1 --server=127.0.0.1:0", server.port), &[]);
    let port = port(&running);
    let page = get(port, "/", "");
    assert!(page.starts_with("HTTP/1.1 200 OK\r\n") && page.ends_with("</html>\n"), "{page}");
    assert!(page.contains("Content-Security-Policy: default-src 'none'; "), "{page}");
    for path in ["/", "/main.js", "/state", "/events", "/metrics"] {
        let refused = get(port, path, "Host: evil.example\r\n");
        assert!(refused.starts_with("HTTP/1.1 421 "), "{path}: {refused}");
    }
    let mut events = open(port, "/events", "");
    // Rates appear from the second sample on.
    let text = read_until(&mut events, "\"commands_per_second\":");
    assert!(text.contains("Content-Type: text/event-stream\r\n") && text.contains("\r\n\r\ndata: [{\""), "{text}");
    let metrics = get(port, "/metrics", "");
    assert!(metrics.contains(&format!("\nredis_up{{server=\"127.0.0.1:{}\"}} 1\n", server.port)), "{metrics}");
    assert!(metrics.contains("\nredis_commands_latencies_usec_bucket{server="), "{metrics}");
    // The table is not printed when serving HTTP without a terminal.
    assert_eq!(running.out(), "");
}

#[test]
fn token_file_protects_metrics() {
    let dir = TempDir::new();
    let file = dir.join("token").display().to_string();
    dir.write("token", "0123456789abcdef\n");
    let server = Server::start();
    let running = start(&format!("127.0.0.1:{} --listen=127.0.0.1:0 --token-file={file}", server.port), &[]);
    let port = port(&running);
    assert!(get(port, "/metrics", "").starts_with("HTTP/1.1 401 "));
    assert!(get(port, "/metrics", "Authorization: Bearer 0123456789abcdee\r\n").starts_with("HTTP/1.1 401 "));
    let metrics = || get(port, "/metrics", "Authorization: Bearer 0123456789abcdef\r\n");
    assert!(metrics().starts_with("HTTP/1.1 200 "));
    wait_until("the first sample", || metrics().contains("redis_up{"));
    assert!(get(port, "/", "").starts_with("HTTP/1.1 404 "), "there is no page without --server");
    assert!(!running.error().contains("0123456789abcdef"));
    dir.write("token", "short");
    let result =
        start(&format!("127.0.0.1:{} --listen=127.0.0.1:0 --token-file={file}", server.port), &[]).wait_for_exit();
    assert!(result.code == Some(2) && result.error.contains("16 characters"), "{result:?}");
}

#[test]
fn slow_browsers_do_not_block_others_and_connections_are_limited() {
    let server = Server::start();
    let running = start(&format!("127.0.0.1:{} 0.05 --server=127.0.0.1:0", server.port), &[]);
    let port = port(&running);
    // Fill all but one of the 64 connection slots with clients that never read.
    let lazy: Vec<TcpStream> = (0..63).map(|_| open(port, "/events", "")).collect();
    let mut eager = open(port, "/events", "");
    let mut last = String::new();
    for _ in 0..20 {
        last = read_until(&mut eager, "\n\n");
    }
    assert!(last.contains("\"answers\":true"), "{last}");
    let refused: Vec<TcpStream> = (0..20).map(|_| open(port, "/events", "")).collect();
    let accepted = refused.into_iter().filter_map(|mut stream| stream.read(&mut [0; 10]).ok()).filter(|len| *len > 0);
    assert!(accepted.count() <= 1, "more than 64 connections");
    drop(lazy);
    // The connection slots become free again.
    assert!(poll_until(Duration::from_secs(60), || {
        let mut stream = open(port, "/", "");
        let mut text = String::new();
        // A rejected connection is closed, with or without an error.
        stream.read_to_string(&mut text).is_ok() && text.ends_with("</html>\n")
    }));
}

#[test]
fn page_on_loopback_needs_the_token_if_the_server_needs_a_password() {
    let server = Server::with_config("requirepass secret\n");
    let running = start(&format!("127.0.0.1:{} 0.1 --server=127.0.0.1:0", server.port), &[("REDISCLI_AUTH", "secret")]);
    wait_until("the whole address", || running.error().ends_with('\n'));
    let port = port(&running);
    for path in ["/state", "/events"] {
        assert!(get(port, path, "").starts_with("HTTP/1.1 401 "), "{path}");
    }
    let header = format!("Authorization: Bearer {}\r\n", running.error().split_once('#').unwrap().1.trim());
    assert!(get(port, "/state", &header).starts_with("HTTP/1.1 200 "));
    wait_until("the metrics", || get(port, "/metrics", "").contains("redis_connected_clients"));
}
