//! [`Master`], [`Replica`] and [`Peer`]: the state that a sentinel keeps for each instance.
//!
//! Invariants: a [`Key`] is never reused, so a late reply from a removed instance is never attributed to another one.
//!
//! Counterpart in C Redis: `sentinelRedisInstance`.

use std::collections::BTreeMap;

use redstart_base::millis::Millis;

use super::core::Address;
use super::data_gap::DataGap;
use super::doctor::Health;
use super::failover::Failover;
use super::final_offset::FinalOffset;
use super::info::Info;
use super::instance_link::InstanceLinkKey;
use super::reconfirm::{EpochConflict, Reconfirmation};
use super::renewal::Grants;
use super::settings::LeaseMode;
use crate::repl::group::GroupId;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(pub(super) u64);

/// Identifies a monitored instance: the id (`Key`) of its master and, for a replica or another sentinel, its own id.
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

/// The observed state of a master or replica.
#[derive(Clone, Debug)]
pub struct Server {
    pub(super) address: Address,
    pub(super) instance_link: InstanceLinkKey,
    /// When this sentinel flagged the server as subjectively down.
    pub(super) down_since: Option<Millis>,
    /// True if SCRIPT KILL has been sent since the server was flagged as down.
    pub(super) is_script_killed: bool,
    pub(super) hello_sent_at: Option<Millis>,
    pub(super) info: Info,
    /// The raw text of the last INFO reply, received at `info_at`.
    pub(super) raw_info: Vec<u8>,
    pub(super) info_at: Option<Millis>,
    pub(super) info_sent_at: Option<Millis>,
    pub(super) is_info_pending: bool,
    /// False from a new connection until its first INFO reply, because another process may have the address by then.
    pub(super) is_info_current: bool,
    /// What an administrator can do about a server that is outside the acknowledgement group.
    pub(super) advice: Option<String>,
    /// The role that the server reports, or the expected role until its first INFO reply.
    pub(super) role: Role,
    pub(super) role_since: Millis,
    /// When the server began to replicate from its current master.
    pub(super) followed_since: Millis,
    /// What a master has announced at its shutdown, and when.
    pub(super) final_offset: Option<(FinalOffset, Millis)>,
    /// While the server is loading, its last INFO from before the load.
    pub(super) info_before_load: Option<Box<Info>>,
    /// What a replica was known to lack before a restart or a role change made it forget. Kept until it has synced.
    pub(super) earlier_gap: Option<DataGap>,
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
            is_info_current: false,
            advice: None,
            role,
            role_since: now,
            followed_since: now,
            final_offset: None,
            info_before_load: None,
            earlier_gap: None,
        }
    }

    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Returns the host and port of the server's master, if the server is connected to that master or syncing with it.
    pub(super) fn upstream(&self) -> Option<&(String, u16)> {
        self.info.master.as_ref().filter(|_| self.info.is_link_up || self.info.is_syncing)
    }
}

/// The settings of one monitored master.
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
    pub lease: LeaseMode,
    /// `master-reboot-down-after-period`; 0 means that a restart alone does not count as a failure.
    pub reboot_down_after: i64,
    /// The `rename-command` entries, keyed by lowercase command name: the name as configured, and the name that the
    /// servers use.
    pub renamed: BTreeMap<Vec<u8>, (Vec<u8>, Vec<u8>)>,
}

/// A sentinel's latest vote in a leader election.
#[derive(Clone, Debug, Default)]
pub struct Vote {
    /// The id of the sentinel voted for. It is not persisted: after a restart only the epoch is known.
    pub leader: Option<String>,
    pub epoch: u64,
}

/// The wait before the next failover attempt, after this sentinel has tried one or has voted for another sentinel.
#[derive(Clone, Debug)]
pub struct FailoverBackoff {
    pub until: Millis,
    /// The sentinel that is expected to run the failover. If it goes down, this sentinel may try its own failover
    /// early.
    pub leader: Option<String>,
    pub is_logged: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    /// The time of the master's first INFO after it has loaded its data, or of its latest one until then.
    pub at: Millis,
    /// The number of keys in that INFO, once the load has ended.
    pub keys: Option<u64>,
}

#[derive(Debug)]
pub struct Master {
    pub(super) name: String,
    pub(super) server: Server,
    pub(super) config: MasterConfig,
    pub(super) config_epoch: u64,
    pub(super) vote: Vote,
    /// When the master was flagged as objectively down.
    pub(super) odown_since: Option<Millis>,
    /// When a restart of the master was detected. Cleared when the master replies PONG.
    pub(super) rebooted_at: Option<Millis>,
    /// The master's run id when a replica was last seen to have synced from it. SENTINEL RESET keeps it.
    pub(super) followed_run_id: Option<String>,
    /// The master's last restart, until a replica has synced from it.
    pub(super) restart: Option<Restart>,
    /// Since when the master has needed an election among the servers (`min-replicas-to-ack`).
    pub(super) needs_election_since: Option<Millis>,
    /// Since when the master has lacked replicas that could acknowledge writes without it (`min-replicas-to-ack`).
    pub(super) cut_off_since: Option<Millis>,
    /// The id of the servers' acknowledgement group. Servers with another id are neither counted nor commanded.
    pub(super) group_id: Option<GroupId>,
    /// The generation of that group that the master has reported. No server of an earlier one is elected. `None`
    /// until a new master has reported one.
    pub(super) generation: Option<u64>,
    pub(super) failover: Option<Failover>,
    /// No automatic failover starts until this backoff ends.
    pub(super) backoff: Option<FailoverBackoff>,
    /// The number of consecutive failed failover attempts by this sentinel.
    pub(super) failures: u32,
    pub(super) reconfirmation: Option<Reconfirmation>,
    pub(super) epoch_conflict: Option<EpochConflict>,
    pub(super) health: Health,
    pub(super) grants: Grants,
    pub(super) replicas: BTreeMap<Key, Replica>,
    /// The replicas that a recent SENTINEL RESET has removed, each with the time of that command.
    pub(super) removed_by_reset: Vec<(Address, Millis)>,
    pub(super) peers: BTreeMap<Key, Peer>,
}

impl Master {
    pub fn name(&self) -> &str {
        &self.name
    }

    #[cfg(test)]
    pub(crate) fn config(&self) -> &MasterConfig {
        &self.config
    }

    pub fn config_epoch(&self) -> u64 {
        self.config_epoch
    }

    pub fn failover(&self) -> Option<&Failover> {
        self.failover.as_ref()
    }

    /// Returns the master's address for clients. During a failover this is the selected replica's address once it has
    /// been promoted.
    pub(crate) fn current_address(&self) -> &Address {
        let promoted = self.failover.as_ref().filter(|failover| failover.is_promoted()).and_then(|f| f.promoted);
        promoted.and_then(|key| self.replicas.get(&key)).map_or(&self.server.address, |new| &new.server.address)
    }

    /// Returns the size of a majority of all known sentinels, reachable or not.
    pub(super) fn majority(&self) -> usize {
        self.peers.len().div_ceil(2) + 1
    }

    /// Returns the id of the sentinel with the most known votes in the leader election of `epoch`.
    pub(super) fn leader_of(&self, epoch: u64) -> Option<String> {
        let votes = self.peers.values().map(|peer| &peer.vote).chain([&self.vote]).filter(|vote| vote.epoch == epoch);
        let leaders: Vec<&String> = votes.filter_map(|vote| vote.leader.as_ref()).collect();
        let count = |leader: &&&String| leaders.iter().filter(|other| other == leader).count();
        leaders.iter().max_by_key(count).map(|leader| leader.to_string())
    }

    /// Returns true if a peer is known to have voted differently from this sentinel in `epoch`.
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

/// The progress of a replica's reconfiguration to the new master.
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
    /// True if the server has reported the replica role since it was added.
    pub(super) has_followed: bool,
    /// True if this sentinel has seen the server being replaced as the master, or restart from a replica into a master,
    /// and the server has not been a replica since. Its master role then does not come from a newer failover.
    pub(super) is_stale_master: bool,
    /// True once the log has said that this server is not reconfigured, because a failover may have been missed.
    pub(super) is_left_unchanged: bool,
    /// True if the server does not support write leases from sentinels, so as a master it would accept writes without
    /// one.
    pub(super) lacks_leases: bool,
    /// True if the server reports that it restarted as a master and has not been promoted since.
    pub(super) restarted_as_master: bool,
    /// When REPLICAOF was last sent to correct the server's role or master.
    pub(super) corrected_at: Option<Millis>,
}

impl Replica {
    pub fn server(&self) -> &Server {
        &self.server
    }
}

/// Another sentinel that monitors the same master.
#[derive(Debug)]
pub struct Peer {
    pub(super) id: String,
    pub(super) address: Address,
    pub(super) instance_link: InstanceLinkKey,
    pub(super) down_since: Option<Millis>,
    pub(super) hello_sent_at: Option<Millis>,
    /// When the peer's last hello about this master was received. Until the first one, the time at which the peer was
    /// added.
    pub(super) hello_received_at: Millis,
    pub(super) has_received_hello: bool,
    /// Whether the peer considers the master down. The next two fields are the times of the last request and reply.
    pub(super) sees_master_down: bool,
    pub(super) asked_at: Option<Millis>,
    pub(super) answered_at: Option<Millis>,
    pub(super) vote: Vote,
    /// Whether this other sentinel supports granting write leases to masters; `None` if not known yet.
    pub(super) supports_leases: Option<bool>,
    /// Whether this other sentinel holds the elections of `min-replicas-to-ack`; `None` if not known yet.
    pub(super) holds_elections: Option<bool>,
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
            holds_elections: None,
        }
    }

    #[cfg(test)]
    pub(crate) fn id(&self) -> &str {
        &self.id
    }
}
