//! `--stat`, which prints server statistics in columns, and `--lru-test`, which simulates a cache workload.
//!
//! Counterpart in C Redis: `statMode`, `LRUTestMode`.

use std::io::{self, Write};
use std::thread;
use std::time::{Duration, Instant};

use redstart_base::resp::encode;
use redstart_base::rng::Rng;
use redstart_os::sys::clock;

use super::keys::field;
use super::options::Options;
use super::reply::Reply;
use super::stdio::eprint_line;
use super::{CliError, connect};

const HEADER: &str = "\
------- data ------ --------------------- load -------------------- - child -
keys       mem      clients blocked requests            connections          
";

pub fn stat(options: &Options) -> Result<i32, CliError> {
    let span = Duration::from_micros(if options.interval_us == 0 { 1_000_000 } else { options.interval_us });
    let (mut client, mut out) = (connect(options)?, io::stdout().lock());
    let (mut lines, mut before) = (0, None);
    loop {
        // Keep reconnecting, because the server may be restarting.
        let reply = match client.call(&[b"INFO"]) {
            Ok(reply) => reply,
            Err(_) => {
                eprint_line("Reconnecting...");
                while client.open().is_err() {
                    thread::sleep(Duration::from_secs(1));
                }
                continue;
            }
        };
        if let Some(text) = reply.error() {
            return Err(CliError::new(format!("ERROR: {}", String::from_utf8_lossy(text))));
        }
        let info = String::from_utf8_lossy(reply.text().unwrap_or_default()).into_owned();
        if lines % 20 == 0 {
            out.write_all(HEADER.as_bytes())?;
        }
        writeln!(out, "{}", format_stat_line(&info, &mut before))?;
        out.flush()?;
        lines += 1;
        thread::sleep(span);
    }
}

/// Formats one line of `--stat`. `before` holds the request count of the previous line and is updated.
fn format_stat_line(info: &str, before: &mut Option<i64>) -> String {
    let number = |name: &str| field(info, name).unwrap_or(0);
    let keys: i64 =
        info.lines().filter_map(|line| line.split_once(":keys=")?.1.split(',').next()?.parse::<i64>().ok()).sum();
    let requests = number("total_commands_processed");
    let more = requests - before.replace(requests).unwrap_or(requests);
    let child = match (number("rdb_bgsave_in_progress"), number("aof_rewrite_in_progress")) {
        (0, 0) => "",
        (_, 0) => "SAVE",
        (0, _) => "AOF",
        _ => "SAVE+AOF",
    };
    format!(
        "{keys:<11}{:<8} {:<8}{:<8}{:<19} {:<12}{child}",
        size(number("used_memory")),
        number("connected_clients"),
        number("blocked_clients"),
        format!("{requests} (+{more})"),
        number("total_connections_received"),
    )
}

fn size(bytes: i64) -> String {
    let in_units = |shift: u32| bytes as f64 / (1u64 << shift) as f64;
    match bytes {
        ..=0x3ff => format!("{bytes}B"),
        0x400..=0xf_ffff => format!("{:.2}K", in_units(10)),
        0x10_0000..=0x3fff_ffff => format!("{:.2}M", in_units(20)),
        _ => format!("{:.2}G", in_units(30)),
    }
}

/// The number of SETs, and of GETs, in one pipeline of `--lru-test`.
const PAIRS_PER_PIPELINE: usize = 200;

/// Runs `--lru-test`, which writes and reads random keys, and reports the hit rate every second.
pub fn lru_test(options: &Options, keys: u64) -> Result<i32, CliError> {
    let (mut client, mut out) = (connect(options)?, io::stdout().lock());
    let mut rng = Rng::new(clock::monotonic_ns());
    let mut random_key = || format!("lru:{}", skewed_number(&mut rng, keys));
    loop {
        let (mut hits, mut misses, begun) = (0u64, 0u64, Instant::now());
        while begun.elapsed() < Duration::from_secs(1) {
            let mut pipeline = Vec::new();
            for _ in 0..PAIRS_PER_PIPELINE {
                encode::request(&mut pipeline, ["SET", &random_key(), "value"].into_iter().map(str::as_bytes));
                encode::request(&mut pipeline, ["GET", &random_key()].into_iter().map(str::as_bytes));
            }
            client.send_bytes(&pipeline)?;
            for _ in 0..2 * PAIRS_PER_PIPELINE {
                match client.read()? {
                    Reply::Bulk(_) => hits += 1,
                    Reply::Nil => misses += 1,
                    Reply::Error(text) => eprint_line(String::from_utf8_lossy(&text)),
                    _ => {}
                }
            }
        }
        let gets = hits + misses;
        let share = |count: u64| format!("{count} ({:.2}%)", 100.0 * count as f64 / gets.max(1) as f64);
        writeln!(out, "{gets} Gets/sec | Hits: {} | Misses: {}", share(hits), share(misses))?;
        out.flush()?;
    }
}

/// Draws a number from 1 to `max` from a truncated exponential distribution, by inverse transform sampling.
fn skewed_number(rng: &mut Rng, max: u64) -> u64 {
    // With this rate, the lowest fifth of the range gets 1 - e^(-8/5), or 80%, of the draws.
    const RATE: f64 = 8.0;
    let uniform = rng.next_u64() as f64 / u64::MAX as f64;
    let fraction = -(uniform * (-RATE).exp_m1()).ln_1p() / RATE;
    ((fraction * max as f64).ceil() as u64).clamp(1, max.max(1))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn stat_line_is_formatted_in_columns() {
        let info = "used_memory:944414\r\nconnected_clients:1\r\ntotal_commands_processed:5\r\n\
            total_connections_received:2\r\ndb0:keys=20,expires=0\r\ndb3:keys=10,expires=0\r\n";
        let mut before = None;
        let expected = "30         922.28K  1       0       5 (+0)              2           ";
        assert_eq!(format_stat_line(info, &mut before), expected);
        assert!(format_stat_line(&info.replace("processed:5", "processed:9"), &mut before).contains(" 9 (+4) "));
        assert_eq!([size(12), size(5 << 20), size(3 << 30)], ["12B", "5.00M", "3.00G"]);
    }

    #[test]
    fn lru_test_favours_small_numbers() {
        let mut rng = Rng::new(1);
        let draws: Vec<u64> = (0..100_000).map(|_| skewed_number(&mut rng, 1000)).collect();
        let percent_up_to = |limit| draws.iter().filter(|number| (1..=limit).contains(*number)).count() / 1000;
        assert_matches!([100, 200, 1000].map(percent_up_to), [54..=55, 79..=80, 100]);
        assert_eq!([0, 1].map(|max| skewed_number(&mut rng, max)), [1, 1]);
    }
}
