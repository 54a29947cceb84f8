//! The doctors' finding about a flush that the AOF history can undo.

use redstart_os::sys::clock::wall_us;
use redstart_store::metrics::info::Info;

use crate::short_history::in_words;

/// Returns the finding and its advice, if INFO reports such a flush and it was not undone.
pub fn describe(info: &Info) -> Option<(String, String)> {
    // Some keys do not return, because they have expired or were replaced.
    if 2.0 * info.number("aof_last_flush_restored_keys").unwrap_or(0.0) > info.number("aof_last_flush_keys")? {
        return None;
    }
    let age = in_words((wall_us() as f64 / 1e6 - info.number("aof_last_flush_time")?) as u64);
    let (keys, port) = (info.text("aof_last_flush_keys")?, info.text("tcp_port")?);
    let advice = format!("if it was a mistake, run on that machine: redis-cli -p {port} --undo last-flush");
    Some((format!("a flush removed {keys} keys {age} ago"), advice))
}

/// Returns the finding as a note about the cluster node at `address`.
pub fn note(address: &str, info: &str) -> Option<String> {
    let (what, _) = describe(&Info::parse(info.as_bytes()))?;
    Some(format!("{address}: {what}; if it was a mistake, run: redis-cli --cluster undo {address} last-flush"))
}
