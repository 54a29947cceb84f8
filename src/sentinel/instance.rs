//! [`Master`], [`Replica`], [`Peer`]: what a sentinel knows of each instance.
//!
//! *Duty:* the records, and questions that need nothing else. *Does not know:* what follows from them. *Invariants:* a
//! [`Key`] is never used again, so what was asked of an instance that is gone reaches nobody. *Counterpart in C Redis:*
//! `sentinelRedisInstance`.

use std::collections::BTreeMap;

use super::core::Address;
use super::doctor::Health;
use super::failover::Failover;
use super::info::Info;
use super::instance_link::InstanceLinkKey;
use super::reconfirm::{EpochConflict, Reconfirmation};
use super::renewal::Grants;
use crate::base::millis::Millis;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub(super) u64);

/// One instance, by the master that it belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceId {
    Master(Key),
    Replica(Key, Key),
    Peer(Key, Key),
}

impl InstanceId {
    pub(super) fn master(self) -> Key {
        match self {
            InstanceId::Master(master) | InstanceId::Replica(master, _) | InstanceId::Peer(master, _) => master,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Master,
    Replica,
}

impl Role {
    pub fn name(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Replica => "slave",
        }
    }
}

/// A master or a replica, as it was seen.
#[derive(Clone, Debug)]
pub struct Server {
    pub(super) address: Address,
    pub(super) instance_link: InstanceLinkKey,
    /// Since when this sentinel holds it for down.
    pub(super) down_since: Option<Millis>,
    /// While it is down it was asked once to end a script.
    pub(super) is_script_killed: bool,
    pub(super) hello_sent_at: Option<Millis>,
    pub(super) info: Info,
    /// What the last INFO said, word for word, and when it came.
    pub(super) raw_info: Vec<u8>,
    pub(super) info_at: Option<Millis>,
    pub(super) info_sent_at: Option<Millis>,
    pub(super) is_info_pending: bool,
    /// What it says that it is, or what it should be while it has said nothing.
    pub(super) role: Role,
    pub(super) role_since: Millis,
    /// Since when it has followed the same master.
    pub(super) followed_since: Millis,
}

impl Server {
    pub(super) fn new(address: Address, instance_link: InstanceLinkKey, role: Role, now: Millis) -> Server {
        Server {
            address,
            instance_link,
            down_since: None,
            is_script_killed: false,
            hello_sent_at: Some(now),
            info: Info::default(),
            raw_info: Vec::new(),
            info_at: None,
            info_sent_at: None,
            is_info_pending: false,
            role,
            role_since: now,
            followed_since: now,
        }
    }

    pub fn address(&self) -> &Address {
        &self.address
    }
}

/// What an administrator says about one master.
#[derive(Clone, Debug)]
pub struct MasterConfig {
    pub quorum: u32,
    pub down_after: i64,
    pub failover_timeout: i64,
    pub parallel_syncs: i64,
    pub notification_script: Option<String>,
    pub client_reconfig_script: Option<String>,
    pub auth_user: Option<Vec<u8>>,
    pub auth_pass: Option<Vec<u8>>,
    /// Whether the master gets a lease.
    pub lease: bool,
    /// 0: a restart alone is no failure.
    pub reboot_down_after: i64,
    /// By their names in lower case: the name as it was written, and the one that the servers know.
    pub renamed: BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>,
}

/// For whom this sentinel has voted last.
#[derive(Clone, Debug, Default)]
pub struct Vote {
    /// Not on disk: after a restart only the epoch is known.
    pub leader: Option<String>,
    pub epoch: u64,
}

/// Somebody has tried or is trying a failover.
#[derive(Clone, Debug)]
pub struct FailoverBackoff {
    pub until: Millis,
    /// The sentinel that this one has voted for: if it is gone, nobody needs to wait for it.
    pub leader: Option<String>,
    pub is_logged: bool,
}

#[derive(Debug)]
pub struct Master {
    pub(super) name: String,
    pub(super) server: Server,
    pub(super) config: MasterConfig,
    pub(super) config_epoch: u64,
    pub(super) vote: Vote,
    /// Since when enough sentinels hold it for down.
    pub(super) odown_since: Option<Millis>,
    /// When it was seen to have restarted, until it answers.
    pub(super) rebooted_at: Option<Millis>,
    pub(super) failover: Option<Failover>,
    /// Until then no failover begins by itself.
    pub(super) backoff: Option<FailoverBackoff>,
    /// How many failovers of this sentinel came to nothing, one after the other.
    pub(super) failures: u32,
    pub(super) reconfirmation: Option<Reconfirmation>,
    pub(super) epoch_conflict: Option<EpochConflict>,
    pub(super) health: Health,
    pub(super) grants: Grants,
    pub(super) replicas: BTreeMap<Key, Replica>,
    pub(super) peers: BTreeMap<Key, Peer>,
}

impl Master {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn config(&self) -> &MasterConfig {
        &self.config
    }

    pub fn config_epoch(&self) -> u64 {
        self.config_epoch
    }

    pub fn failover(&self) -> Option<&Failover> {
        self.failover.as_ref()
    }

    /// Where clients find the master now: from its promotion on, that is the replica which takes over.
    pub fn current_address(&self) -> &Address {
        let promoted = self.failover.as_ref().filter(|failover| failover.is_promoted()).and_then(|f| f.promoted);
        promoted.and_then(|key| self.replicas.get(&key)).map_or(&self.server.address, |new| &new.server.address)
    }

    /// Of all sentinels that are known, alive or not.
    pub(super) fn majority(&self) -> usize {
        self.peers.len().div_ceil(2) + 1
    }

    /// Who has most votes in an epoch, as far as they are known.
    pub(super) fn leader_of(&self, epoch: u64) -> Option<String> {
        let votes = self.peers.values().map(|peer| &peer.vote).chain([&self.vote]).filter(|vote| vote.epoch == epoch);
        let leaders: Vec<&String> = votes.filter_map(|vote| vote.leader.as_ref()).collect();
        let count = |leader: &&&String| leaders.iter().filter(|other| other == leader).count();
        leaders.iter().max_by_key(count).map(|leader| leader.to_string())
    }

    /// Whether another sentinel is known to have voted for somebody else than this one has.
    pub(super) fn has_other_votes(&self, epoch: u64) -> bool {
        let votes = self.peers.values().map(|peer| &peer.vote).filter(|vote| vote.epoch == epoch);
        votes.filter(|vote| vote.leader.is_some()).any(|vote| vote.leader != self.vote.leader)
    }

    /// Returns true if the master or one of its replicas has this address.
    pub(super) fn has_server(&self, address: &Address) -> bool {
        let replicas = self.replicas.values().map(|replica| &replica.server);
        replicas.chain([&self.server]).any(|server| server.address.is_same(address))
    }

    pub(super) fn find_peer(&self, id: &str) -> Option<Key> {
        self.peers.iter().find(|(_, peer)| peer.id == id).map(|(key, _)| *key)
    }
}

/// How far a replica has come with its new master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reconf {
    Sent { at: Millis },
    InProgress,
    Done,
}

#[derive(Debug)]
pub struct Replica {
    pub(super) key: Key,
    pub(super) server: Server,
    pub(super) reconf: Option<Reconf>,
    /// It was seen as somebody's replica since it was entered.
    pub(super) has_followed: bool,
    /// As a master it would write without one.
    pub(super) lacks_leases: bool,
    /// It said that it was a master before it started again.
    pub(super) restarted_as_master: bool,
    /// When it was last told whom to follow because it was on a way of its own.
    pub(super) corrected_at: Option<Millis>,
}

impl Replica {
    pub fn server(&self) -> &Server {
        &self.server
    }
}

/// Another sentinel that watches the same master.
#[derive(Debug)]
pub struct Peer {
    pub(super) id: String,
    pub(super) address: Address,
    pub(super) instance_link: InstanceLinkKey,
    pub(super) down_since: Option<Millis>,
    pub(super) hello_sent_at: Option<Millis>,
    /// When it was last heard to speak of this master. One from the file has not been yet, and counts from the start.
    pub(super) hello_received_at: Millis,
    pub(super) has_received_hello: bool,
    /// What it says of the master, and when it was asked and last answered.
    pub(super) sees_master_down: bool,
    pub(super) asked_at: Option<Millis>,
    pub(super) answered_at: Option<Millis>,
    pub(super) vote: Vote,
    /// Whether it knows them, as far as that is known.
    pub(super) supports_leases: Option<bool>,
}

impl Peer {
    pub(super) fn new(id: String, address: Address, instance_link: InstanceLinkKey, now: Millis) -> Peer {
        Peer {
            id,
            address,
            instance_link,
            down_since: None,
            hello_sent_at: Some(now),
            hello_received_at: now,
            has_received_hello: false,
            sees_master_down: false,
            asked_at: None,
            answered_at: None,
            vote: Vote::default(),
            supports_leases: None,
        }
    }

    pub fn id(&self) -> &str {
        &self.id
    }
}
