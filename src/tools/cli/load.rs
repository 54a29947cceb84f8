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

const PIPELINE: usize = 250;

/// Writes and reads `lru:N` keys with a power-law distribution, and prints the hit rate every second.
pub fn lru_test(options: &Options, keys: u64) -> Result<i32, CliError> {
    let (mut client, mut out) = (connect(options)?, io::stdout().lock());
    let mut rng = Rng::new(clock::monotonic_ns());
    let mut key = move || format!("lru:{}", by_power_law(keys, rng.below(1 << 53) as f64 / (1u64 << 53) as f64));
    loop {
        let (begun, mut hits, mut misses) = (Instant::now(), 0u64, 0u64);
        while begun.elapsed() < Duration::from_secs(1) {
            for writes in [true, false] {
                let mut requests = Vec::new();
                for _ in 0..PIPELINE {
                    let key = key();
                    let write: &[&[u8]] = &[b"SET", key.as_bytes(), b"val"];
                    let read: &[&[u8]] = &[b"GET", key.as_bytes()];
                    encode::request(&mut requests, if writes { write } else { read }.iter().copied());
                }
                client.send_bytes(&requests)?;
                for _ in 0..PIPELINE {
                    match client.read()? {
                        Reply::Error(text) => eprint_line(format_args!("{}", String::from_utf8_lossy(&text))),
                        _ if writes => {}
                        Reply::Nil => misses += 1,
                        _ => hits += 1,
                    }
                }
            }
        }
        let gets = hits + misses;
        let part = |of: u64| 100.0 * of as f64 / gets.max(1) as f64;
        writeln!(out, "{gets} Gets/sec | Hits: {hits} ({:.2}%) | Misses: {misses} ({:.2}%)", part(hits), part(misses))?;
        out.flush()?;
    }
}

/// Maps `uniform`, which is between 0 and 1, to a number from 1 to `max` with a power-law distribution that favours
/// small numbers.
fn by_power_law(max: u64, uniform: f64) -> u64 {
    const POWER: f64 = 7.2;
    let most = ((max + 1) as f64).powf(POWER);
    max + 1 - (((most - 1.0) * uniform + 1.0).powf(1.0 / POWER) as u64).clamp(1, max.max(1))
}

#[cfg(test)]
mod tests {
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
    fn power_law_favours_small_numbers() {
        assert_eq!([by_power_law(1000, 0.0), by_power_law(1000, 0.9999999)], [1000, 1]);
        assert!(by_power_law(1000, 0.5) < 150);
    }
}
