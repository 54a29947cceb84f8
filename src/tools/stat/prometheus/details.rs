//! Queries the [`Details`] of a server: the metrics that INFO does not have.
//!
//! Invariants: a command that the server rejects only leaves its metrics out. It is not sent again on the same
//! connection, so that it does not fill the ACL log or raise the server's error counts.

use std::collections::BTreeSet;

use redstart_base::resp::reader::Element;
use redstart_store::metrics::info::{Info, part};
use redstart_store::metrics::{Details, LatencySpike, MonitoredMaster, SlowlogSummary};

use super::super::sample::{Connection, string_reply};
use crate::connection::elements;

/// The commands, each with its subcommand, that a server does not know or does not permit.
pub type Rejected = BTreeSet<[&'static str; 2]>;

/// Returns the details of the server whose INFO is `info`. Fails only if the connection fails.
pub fn query(conn: &mut Connection, info: &Info) -> Result<Details, String> {
    if info.text("sentinel_masters").is_some() {
        let masters = info.monitored_masters().map(|(name, parts)| monitored_master(conn, name, parts));
        let masters = masters.filter_map(Result::transpose).collect::<Result<_, _>>()?;
        return Ok(Details { masters, ..Details::default() });
    }
    Ok(Details {
        script_busy: None,
        io_threads: directive(conn, "io-threads")?,
        databases: directive(conn, "databases")?,
        slowlog: slowlog(conn)?,
        spikes: spikes(&call(conn, ["LATENCY", "LATEST"], None)?),
        masters: Vec::new(),
    })
}

/// Returns the raw reply to a command, or an empty reply if the server does not know or permit the command.
pub fn call(conn: &mut Connection, command: [&'static str; 2], argument: Option<&str>) -> Result<Vec<u8>, String> {
    if conn.rejected.contains(&command) {
        return Ok(Vec::new());
    }
    let words: Vec<&[u8]> = command.into_iter().chain(argument).map(str::as_bytes).collect();
    let reply = conn.call(&words)?;
    if reply.starts_with(b"-NOPERM") || reply.get(..12).is_some_and(|start| start.eq_ignore_ascii_case(b"-ERR unknown"))
    {
        conn.rejected.insert(command);
        return Ok(Vec::new());
    }
    Ok(reply)
}

fn directive(conn: &mut Connection, name: &str) -> Result<Option<u32>, String> {
    Ok(match elements(&call(conn, ["CONFIG", "GET"], Some(name))?)[..] {
        [_, _, Element::Bulk(value)] => String::from_utf8_lossy(value).parse().ok(),
        _ => None,
    })
}

fn slowlog(conn: &mut Connection) -> Result<Option<SlowlogSummary>, String> {
    let (len, newest) = (call(conn, ["SLOWLOG", "LEN"], None)?, call(conn, ["SLOWLOG", "GET"], Some("1"))?);
    let [Element::Int(len)] = elements(&len)[..] else { return Ok(None) };
    let (id, us) = match elements(&newest)[..] {
        [Element::Array(0)] => (0, 0),
        [_, _, Element::Int(id), _, Element::Int(us), ..] => (id, us),
        _ => return Ok(None),
    };
    Ok(Some(SlowlogSummary { len: len as u64, last_id: id as u64, last_us: us as u64 }))
}

/// Parses the reply of LATENCY LATEST.
fn spikes(reply: &[u8]) -> Vec<LatencySpike> {
    let spike = |window: &[Element<'_>]| match *window {
        [Element::Bulk(event), Element::Int(unix_s), Element::Int(ms)] => {
            Some(LatencySpike { event: String::from_utf8_lossy(event).into_owned(), unix_s, ms: ms as u64 })
        }
        _ => None,
    };
    elements(reply).windows(3).filter_map(spike).collect()
}

/// Queries a sentinel about the master `name`, which its INFO describes as `parts`. Returns `None` if the sentinel does
/// not list that master's sentinels and replicas.
fn monitored_master(conn: &mut Connection, name: &str, parts: &str) -> Result<Option<MonitoredMaster>, String> {
    let mut ask = |subcommand| call(conn, ["SENTINEL", subcommand], Some(name));
    let (Some(peers), Some(ok_replicas)) = (count_reachable(&ask("SENTINELS")?), count_reachable(&ask("SLAVES")?))
    else {
        return Ok(None);
    };
    let text = |reply: Vec<u8>| string_reply(&reply).map(|text| String::from_utf8_lossy(&text).into_owned());
    Ok(Some(MonitoredMaster {
        name: name.to_owned(),
        address: part(parts, "address").unwrap_or("").to_owned(),
        ok_sentinels: peers + 1,
        ok_replicas,
        quorum: text(ask("CKQUORUM")?),
        failover_possible: text(ask("DOCTOR")?).ok().map(|diagnosis| diagnosis.contains("' would succeed: ")),
    }))
}

/// Returns how many instances in the reply of SENTINEL SENTINELS or SENTINEL SLAVES are not down.
fn count_reachable(reply: &[u8]) -> Option<usize> {
    let all = elements(reply);
    let is_reachable = |pair: &&[Element<'_>]| match pair {
        [Element::Bulk(b"flags"), Element::Bulk(flags)] => !String::from_utf8_lossy(flags).contains("_down"),
        _ => false,
    };
    matches!(all.first()?, Element::Array(_)).then(|| all.windows(2).filter(is_reachable).count())
}
