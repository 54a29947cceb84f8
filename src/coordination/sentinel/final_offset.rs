//! [`FinalOffset`]: where the data of a master ends that is shutting down and keeps that data on its disk.
//!
//! The master sends it to the subscribers of the hello channel as a simple string. PUBLISH delivers only bulk strings,
//! so no client can forge it, and other sentinels ignore it. While the master is down, the sentinels repeat it to each
//! other, because the one that leads the failover may have missed it. That sentinel may also have missed the master's
//! return, so the others withdraw an announcement that they know to be outdated.
//!
//! Counterpart in C Redis: none.

use std::fmt;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;

use super::core::{Facts, Sentinel};
use super::data_gap::DataGap;
use super::info::{Info, is_replid_set};
use super::instance::{InstanceId, Key, Server};
use super::instance_link::{HELLO_CHANNEL, PendingRequest};

const PREFIX: &str = "final-offset";
const WITHDRAWN: &str = "none";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinalOffset {
    /// The master's current and previous replication id. The latter skips runs without writes and replicas.
    pub replids: [RunId; 2],
    /// The master's Unix time in microseconds. It orders the announcements, which can arrive late.
    pub stamp: i64,
    /// The offset after the last write. `None` withdraws an earlier announcement.
    pub offset: Option<u64>,
}

impl fmt::Display for FinalOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.offset.map_or_else(|| WITHDRAWN.to_owned(), |offset| offset.to_string());
        write!(f, "{PREFIX} {} {} {} {offset}", self.replids[0], self.replids[1], self.stamp)
    }
}

impl FinalOffset {
    fn parse(text: &str) -> Option<FinalOffset> {
        let [PREFIX, replid, replid2, stamp, offset] = text.split(' ').collect::<Vec<_>>()[..] else { return None };
        let replids = [RunId::parse(replid.as_bytes())?, RunId::parse(replid2.as_bytes())?];
        let offset = if offset == WITHDRAWN { None } else { Some(offset.parse().ok()?) };
        Some(FinalOffset { replids, stamp: stamp.parse().ok()?, offset })
    }

    fn withdrawal(self) -> FinalOffset {
        FinalOffset { offset: None, ..self }
    }

    fn names(&self, replid: &str) -> bool {
        is_replid_set(replid) && self.replids.iter().any(|id| id.as_str() == replid)
    }

    /// Returns true if an INFO from after the announcement, which was made at `at`, shows that the master serves again.
    fn is_superseded(&self, master: &Server, at: Millis) -> bool {
        let has_resumed = self.offset.is_none() || master.info.replid != self.replids[0].as_str();
        // Either test suffices: `at` is too late if the announcement was delayed, and a clock can be set back.
        let is_later = master.info_at > Some(at) || master.info.time_us > self.stamp;
        has_resumed && !master.info.is_loading && is_later
    }

    /// Returns what a replica that knows its offset lacks.
    pub(super) fn gap_of(&self, replica: &Info) -> Option<DataGap> {
        if self.names(&replica.replid) || self.names(&replica.replid2) {
            (Some(replica.offset) < self.offset).then_some(DataGap::Behind)
        } else {
            // This replica has missed a whole run that had writes or other replicas, or that followed a crash.
            is_replid_set(&replica.replid).then_some(DataGap::Unsynced)
        }
    }
}

impl Sentinel {
    /// Handles the announcement of a server that is shutting down.
    pub(super) fn on_final_offset(&mut self, facts: &Facts, instance: InstanceId, text: &[u8]) {
        if let InstanceId::Master(key) = instance
            && let Some(announced) = str::from_utf8(text).ok().and_then(FinalOffset::parse)
        {
            let known = &mut self.masters.get_mut(&key).expect("master exists").server.final_offset;
            if known.is_none_or(|(held, _)| announced.stamp >= held.stamp) {
                *known = Some((announced, facts.now));
            }
        }
    }

    /// Repeats the final offset of a master that does not answer to another sentinel.
    pub(super) fn relay_final_offset(&mut self, facts: &Facts, peer: InstanceId) {
        let server = &self.masters[&peer.master()].server;
        let is_away = server.down_since.is_some() || !self.is_up(server);
        if let Some((announced, at)) = server.final_offset.filter(|(it, _)| is_away && it.offset.is_some()) {
            self.send_final_offset(peer, announced, facts.now.since(at).max(0));
        }
    }

    fn send_final_offset(&mut self, peer: InstanceId, announced: FinalOffset, age_ms: i64) {
        let text = format!("{announced} {age_ms} {}", self.masters[&peer.master()].name);
        let request = vec![b"PUBLISH".to_vec(), HELLO_CHANNEL.to_vec(), text.into_bytes()];
        self.send_request(peer, PendingRequest::Ignored, request);
    }

    /// Adopts a final offset that another sentinel has repeated, unless this sentinel knows of the same or a later
    /// shutdown, or has seen the master run since. Either sentinel may have been cut off from the master.
    pub(super) fn on_relayed_final_offset(&mut self, facts: &Facts, text: &[u8]) {
        if let Ok(text) = str::from_utf8(text)
            && let [name, age_ms, announced] = text.rsplitn(3, ' ').collect::<Vec<_>>()[..]
            && let (Some(announced), Ok(age_ms)) = (FinalOffset::parse(announced), age_ms.parse::<u32>())
            && let Some(key) = self.find_master(name)
        {
            let server = &mut self.masters.get_mut(&key).expect("master exists").server;
            let at = facts.now.plus(-i64::from(age_ms));
            // While the master is just returning, or after another shutdown, a lagging replica must stay excluded.
            let has_crashed =
                server.down_since > server.info_at && server.final_offset.is_none_or(|(held, _)| held.offset.is_none());
            if let Some((held, _)) = &mut server.final_offset
                && announced == held.withdrawal()
            {
                *held = announced;
            } else if !announced.is_superseded(server, at) {
                if server.final_offset.is_none_or(|(held, _)| announced.stamp > held.stamp) {
                    server.final_offset = Some((announced, at));
                }
            } else if announced.offset.is_some() && has_crashed {
                for peer in Vec::from_iter(self.masters[&key].peers.keys().copied()) {
                    self.send_final_offset(InstanceId::Peer(key, peer), announced.withdrawal(), age_ms.into());
                }
            }
        }
    }

    /// Forgets the final offset once the master has restarted and serves clients or a replica. A failover that is still
    /// running, or that starts before the master's flag is cleared, must not find a lagging replica eligible.
    pub(super) fn expire_final_offset(&mut self, key: Key) {
        let master = &self.masters[&key];
        let server = &master.server;
        let Some((announced, at)) = server.final_offset.filter(|_| master.failover.is_none()) else { return };
        // A sentinel that is cut off from the master learns of its return from the replicas.
        let follows_later_run = |Server { info, info_at, .. }: &Server| {
            let is_master = |(host, port): &(String, u16)| self.matches_address(host, *port, &server.address);
            // A link to an earlier run of the master can still count as up, until it times out.
            let is_live = info.is_link_up && info_at.is_some_and(|read| read.since(at) - 1_000 > info.link_idle_ms);
            is_live && info.master.as_ref().is_some_and(is_master) && !announced.names(&info.replid)
        };
        if server.down_since.is_none() && announced.is_superseded(server, at)
            || master.replicas.values().any(|replica| follows_later_run(&replica.server))
        {
            self.masters.get_mut(&key).expect("master exists").server.final_offset = None;
        }
    }
}
