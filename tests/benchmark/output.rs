//! The output formats, compared with those of redis-benchmark 7.0.15.

use crate::harness::Server;
use crate::harness::prerequisites::redis7_binary;
use crate::program::{BENCHMARK, RunningProcess, run_ok};
use std::path::Path;

/// Normalizes output: replaces each number with `N`, keeps only the final text of an overwritten line, and merges
/// identical consecutive lines.
fn shape(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for line in text.lines() {
        let mut shaped = String::new();
        for letter in line.rsplit('\r').next().unwrap_or_default().chars() {
            match letter {
                '0'..='9' if shaped.ends_with('N') => {}
                '0'..='9' => shaped.push('N'),
                // Drop decimal points and column padding.
                '.' if shaped.ends_with('N') => {}
                ' ' if shaped.ends_with(' ') => {}
                _ => shaped.push(letter),
            }
        }
        if lines.last() != Some(&shaped) {
            lines.push(shaped);
        }
    }
    lines.join("\n")
}

const BLOCK: &str = "====== GET ======
 N requests completed in N seconds
 N parallel clients
 N bytes payload
 keep alive: N
 host configuration \"save\": N N
 host configuration \"appendonly\": no
 multi-thread: yes
 threads: N

Latency by percentile distribution:
N% <= N milliseconds (cumulative count N)

Cumulative distribution of latencies:
N% <= N milliseconds (cumulative count N)

Summary:
 throughput summary: N requests per second
 latency summary (msec):
 avg min pN pN pN max
 N N N N N N
";

#[test]
#[ignore = "slow"]
fn output_formats_match_redis_benchmark() {
    let server = Server::with_config("save 3600 1\n");
    let csv = "\"test\",\"rps\",\"avg_latency_ms\",\"min_latency_ms\",\"pN_latency_ms\",\"pN_latency_ms\",\
               \"pN_latency_ms\",\"max_latency_ms\"\n\
               \"GET\",\"N\",\"N\",\"N\",\"N\",\"N\",\"N\",\"N\"";
    for (line, expected) in [
        ("-t get -n 20000 --threads 2", BLOCK),
        ("-t set,get -n 20000 -q", "SET: N requests per second, pN=N msec\nGET: N requests per second, pN=N msec\n"),
        ("-n 20000 -P 2 -q get key", "get key: N requests per second, pN=N msec"),
        ("-t get -n 20000 --csv", csv),
    ] {
        assert_eq!(shape(&run_ok(server.port, line)), expected, "{line}");
        if let Some(program) = redis7_binary("redis-benchmark") {
            let theirs = RunningProcess::start(&program, server.port, line, b"", &[]).wait_for_exit();
            assert_eq!(shape(&theirs.out), expected, "7.0.15: {line}");
        }
    }
}

#[test]
fn help_lists_every_redis_benchmark_flag() {
    let Some(program) = redis7_binary("redis-benchmark") else { return };
    let theirs = RunningProcess::start(&program, 1, "--help", b"", &[]).wait_for_exit().out;
    let ours = RunningProcess::start(Path::new(BENCHMARK), 1, "--help", b"", &[]).wait_for_exit().out;
    let words: Vec<&str> = ours.split([' ', '\n', ',']).collect();
    let flags: Vec<&str> = theirs.lines().filter_map(|line| line.strip_prefix(" -")?.split(' ').next()).collect();
    assert!(flags.len() > 30, "{theirs}");
    for flag in flags {
        assert!(words.contains(&format!("-{flag}").as_str()), "-{flag}");
    }
}

#[test]
fn progress_line_is_shown_except_with_csv() {
    let server = Server::start();
    // Run long enough for the first progress line, which appears after 250 ms.
    let out = run_ok(server.port, "--duration 0.6 --rps 500 -q get key");
    let running = out.split('\r').find(|part| part.contains("rps=")).unwrap();
    assert_eq!(shape(running), "get key: rps=N (overall: N) avg_msec=N (overall: N)");
    assert!(!run_ok(server.port, "--duration 0.6 --rps 500 --csv get key").contains('\r'));
}

#[test]
fn json_has_a_line_for_each_test() {
    let server = Server::start();
    let out = run_ok(server.port, "-t ping -n 500 --json");
    let lines: Vec<&str> = out.lines().collect();
    assert_eq!(lines.len(), 2, "{out}");
    for (line, name) in lines.into_iter().zip(["PING_INLINE", "PING_MBULK"]) {
        let object: serde_json::Value = line.parse().unwrap();
        assert!(object["test"] == name && object["requests"] == 500, "{line}");
        assert!(object["seconds"].is_f64() && object["latency_ms"]["p99.9"].is_f64(), "{line}");
    }
}

#[test]
fn help_and_version_need_no_server() {
    let result = RunningProcess::start(Path::new(BENCHMARK), 1, "--help", b"", &[]).wait_for_exit();
    assert!(
        result.code == Some(0) && result.out.starts_with("Usage: redis-benchmark [OPTIONS] [--] [COMMAND ARGS...]\n")
    );
    let result = RunningProcess::start(Path::new(BENCHMARK), 1, "--version", b"", &[]).wait_for_exit();
    assert!(result.code == Some(0) && result.out.starts_with("redis-benchmark 7."), "{result:?}");
}
