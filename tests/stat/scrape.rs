//! `/scrape?target=`: the metrics of one monitored server.

use crate::harness::{Server, free_port, wait_until};
use crate::program::start;
use crate::web::{get, port};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::TcpListener;

fn families(response: &str) -> BTreeSet<&str> {
    response.lines().filter(|line| line.starts_with("# TYPE ")).collect()
}

#[test]
fn scrape_has_the_same_metrics_as_metrics_port() {
    let own = free_port();
    let server = Server::with_config(&format!(
        "save \"\"\nmetrics-port {own}\nenable-debug-command yes\nlatency-monitor-threshold 1\n"
    ));
    server.client().call(&["DEBUG", "SLEEP", "0.02"]);
    let running = start(&format!("127.0.0.1:{} --listen=127.0.0.1:0", server.port), &[]);
    let (port, mut scraped) = (port(&running), String::new());
    wait_until("the first sample", || {
        scraped = get(port, &format!("/scrape?target=redis%3A%2F%2F127.0.0.1%3A{}%2F0", server.port), "");
        scraped.starts_with("HTTP/1.1 200 ")
    });
    assert!(scraped.contains("\nredis_up 1\n") && !scraped.contains("server=\""), "{scraped}");
    let direct = get(own, "/metrics", "");
    // A server with a busy script rejects INFO, so only the server itself can report that script. `INFO all`,
    // which redis-stat reads, also lacks the search section.
    let (of_stat, of_server) = (families(&scraped), families(&direct));
    let differing: Vec<_> =
        of_stat.symmetric_difference(&of_server).filter(|line| !line.contains(" redis_search_")).collect();
    assert_eq!(differing, [&"# TYPE redis_script_busy gauge"]);
    for series in ["redis_commands_latencies_usec_bucket{cmd=\"debug\"", "redis_db_keys{", "redis_config_"] {
        let lines = |text: &str| text.lines().filter(|line| line.starts_with(series)).collect::<Vec<_>>().join("\n");
        assert!(!lines(&direct).is_empty());
        assert_eq!(lines(&scraped), lines(&direct));
    }
}

#[test]
fn scrape_is_limited_to_the_monitored_servers() {
    let (server, gone) = (Server::start(), free_port());
    let running = start(&format!("127.0.0.1:{} 127.0.0.1:{gone} --listen=127.0.0.1:0", server.port), &[]);
    let port = port(&running);
    wait_until("the first sample", || {
        get(port, &format!("/scrape?target=127.0.0.1:{gone}"), "").ends_with("\nredis_up 0\n")
    });
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    for path in [format!("/scrape?target={}", other.local_addr().unwrap()), "/scrape".to_owned()] {
        assert!(get(port, &path, "").starts_with("HTTP/1.1 404 "), "{path}");
    }
    other.set_nonblocking(true).unwrap();
    assert_eq!(other.accept().unwrap_err().kind(), ErrorKind::WouldBlock, "redis-stat must not connect to the target");
}
