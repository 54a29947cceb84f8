//! Checks the invariants of a sentinel's state. Debug builds, and so the simulators, do that after each tick.
//!
//! The invariants of a single change are asserted where that change is made.

use super::core::Sentinel;
use super::failover::{Protocol, State};
use super::instance::{InstanceId, Key, Master};

impl Sentinel {
    pub(super) fn check_invariants(&self) {
        for (key, link) in &self.instance_links {
            assert!(!link.users.is_empty(), "a link has a user");
            assert!(link.users.iter().all(|user| self.instance_link_of(*user) == Some(*key)), "a user has its link");
            assert!(link.pending_requests.is_empty() || link.connected_at().is_some(), "requests need a connection");
            for conn in link.commands.iter().chain(&link.pubsub) {
                assert_eq!(self.links.get(&conn.link), Some(key), "replies reach the link of their connection");
            }
        }
        for (key, master) in &self.masters {
            self.check_members(*key, master);
            check_failover(master);
        }
    }

    fn check_members(&self, key: Key, master: &Master) {
        let replicas = master.replicas.keys().map(|replica| InstanceId::Replica(key, *replica));
        let peers = master.peers.keys().map(|peer| InstanceId::Peer(key, *peer));
        for instance in replicas.chain(peers).chain([InstanceId::Master(key)]) {
            let link = self.instance_link_of(instance).and_then(|link| self.instance_links.get(&link));
            assert!(link.is_some_and(|link| link.users.contains(&instance)), "an instance has a link");
        }
        let mut keys = master.replicas.keys().chain(master.peers.keys()).chain([&key]);
        assert!(keys.all(|key| key.0 <= self.id_counter), "no key is given out again");
    }
}

fn check_failover(master: &Master) {
    let Some(failover) = &master.failover else {
        return assert!(master.replicas.values().all(|it| it.reconf.is_none()), "only a failover reconfigures");
    };
    let has_replica = failover.promoted.is_some_and(|key| master.replicas.contains_key(&key));
    assert_eq!(has_replica, failover.state > State::SelectReplica, "the selection yields a known replica");
    assert!(failover.is_forced() || !failover.has_tried_handover(), "only SENTINEL FAILOVER hands over");
    let promotes_directly = matches!(failover.state, State::SendReplicaofNoOne | State::WaitPromotion);
    assert!(!promotes_directly || !failover.has_tried_handover(), "a handover promotes only through its own phases");
    assert!(failover.state != State::HandOver || matches!(failover.protocol, Protocol::Handover(_)));
    assert!(failover.is_promoted() || *master.current_address() == master.server.address, "no early announcement");
}
