//! Finds out whether sentinels monitor a side, and whether they take the target for a replica of the source.
//!
//! Sentinels never forget a replica. If it becomes a master, they make it a replica again, which discards its writes.
//!
//! Invariants: a refused command never counts as the absence of sentinels.
//!
//! Counterpart in C Redis: none.

use std::time::{Duration, Instant};

use crate::cli::deployment::{Deployment, Failure, Info, Kind, Pair, text_of};

const HELLO_CHANNEL: &[u8] = b"__sentinel__:hello";
/// Each sentinel publishes a hello message every two seconds.
const HELLO_WAIT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Monitoring {
    Absent,
    Present,
    Unknown,
}

pub fn detect(side: &mut Deployment<'_>) -> Result<Monitoring, Failure> {
    let node = match side.kind {
        Kind::Sentinel => return Ok(Monitoring::Present),
        Kind::Cluster => return Ok(Monitoring::Absent),
        Kind::Single => &mut side.masters[0],
    };
    let reply = node.try_call(&[b"PUBSUB", b"NUMSUB", HELLO_CHANNEL])?;
    if let Some(count) = reply.elements().get(1).and_then(|count| count.int()) {
        return Ok(if count > 0 { Monitoring::Present } else { Monitoring::Absent });
    }
    // A server without any subscriber has no sentinel either.
    let has_no_channels = node.info("stats")?.text("pubsub_channels") == "0";
    Ok(if has_no_channels { Monitoring::Absent } else { Monitoring::Unknown })
}

/// Fails unless the source's sentinels are known not to count the target as a member of their group.
pub fn check_separate(
    pair: &mut Pair<'_>,
    source: Monitoring,
    target: Monitoring,
    target_info: &Info,
) -> Result<(), Failure> {
    if source == Monitoring::Absent {
        return Ok(());
    }
    let mut may_be_member =
        target_info.is_replica() || pair.source.layout.replicas.contains(&pair.target.masters[0].endpoint);
    if !may_be_member && target != Monitoring::Absent {
        let groups = read_group(&pair.source).zip(read_group(&pair.target));
        may_be_member = groups.is_none_or(|(source, target)| source == target);
    }
    if may_be_member {
        return Err(Failure::Fatal(format!(
            "Sentinels may know {} as a replica of the source. They would make it one again after the cutover, which \
             discards its writes. Stop it, run SENTINEL RESET on each sentinel, and start it empty and without \
             'replicaof'. If it has never been such a replica, allow PUBSUB and SUBSCRIBE on both sides.",
            pair.target.masters[0].name
        )));
    }
    Ok(())
}

/// Returns the name and address of the master in the next hello message on this side, or `None` if none can be read.
fn read_group(side: &Deployment<'_>) -> Option<Vec<String>> {
    let mut node = side.connect(&side.masters[0].endpoint).ok()?;
    node.set_deadline(Some(Instant::now() + HELLO_WAIT));
    node.call(&[b"SUBSCRIBE", HELLO_CHANNEL]).ok()?;
    let hello = text_of(node.read().ok()?.elements().get(2)?);
    // The first four fields describe the sentinel.
    Some(hello.split(',').skip(4).take(3).map(str::to_owned).collect())
}
