//! Checks whether the replication backlog holds the writes that a replica misses while it restarts.

use super::info::Info;
use super::metrics::{Unit, format_short};
use super::verdicts::{Level, Verdict};

/// The time for stopping, starting and reconnecting, without the load.
const RESTART_SECONDS: f64 = 5.0;
/// A cautious estimate of how many bytes of an AOF, or of a dataset in memory, a server loads per second.
const LOADED_PER_SECOND: f64 = 50e6;
const MEGABYTE: f64 = (1 << 20) as f64;

/// Returns a finding if a master's backlog is too small. `write_rate` is the growth of its offset in bytes per second.
pub(super) fn too_small_for_restart(info: &Info, write_rate: Option<f64>) -> Option<Verdict> {
    if !info.is("role", "master") || info.replicas().next().is_none() {
        return None;
    }
    let (size, write_rate) = (info.number("repl_backlog_size")?, write_rate?);
    let bytes_to_load = info.number("used_memory")?.max(info.number("aof_current_size").unwrap_or(0.0));
    let seconds = RESTART_SECONDS + bytes_to_load / LOADED_PER_SECOND;
    let missed_bytes = write_rate * seconds;
    if missed_bytes <= size {
        return None;
    }
    let what = format!(
        "a restart of a replica would need a full sync: it takes about {seconds:.0} s, and the backlog of {} holds {:.1} s \
         of the present writes",
        format_short(Unit::Bytes, size),
        size / write_rate
    );
    let megabytes = (2.0 * missed_bytes / MEGABYTE).ceil();
    let remedy = format!(
        "if that much memory is free, and at most a third of maxmemory, run CONFIG SET repl-backlog-size {megabytes}mb and CONFIG REWRITE on \
         the master and its replicas"
    );
    Some(Verdict::new(Level::Note, what, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_must_hold_the_writes_of_a_restart() {
        let check = |fields: &str, rate| {
            let text = format!("role:master\nrepl_backlog_size:1048576\nused_memory:1000\n{fields}");
            too_small_for_restart(&Info::parse(text.as_bytes()), Some(rate)).map(|verdict| verdict.remedy)
        };
        let replica = "connected_slaves:1\nslave0:ip=::1,port=1,state=online,offset=0,lag=0\n";
        assert_eq!(check(replica, 0.0), None);
        assert_eq!(check(replica, 100e3), None);
        assert_eq!(check("", 1e6), None);
        assert!(check(replica, 1e6).unwrap().contains("repl-backlog-size 10mb"));
        assert!(check(&format!("{replica}aof_current_size:1000000000\n"), 100e3).unwrap().contains("size 5mb"));
    }
}
