//! Checks that the parts of the server's state agree. A debug build runs them in each iteration of the event loop.

use crate::Server;
use crate::exec::checks::SlowPathFlags;
use crate::persistence::aof::AofOffset;

impl Server {
    /// Panics if the state is inconsistent. No command may be running.
    pub(super) fn check_invariants(&self) {
        self.check_cached_values();
        self.check_role();
        self.check_offsets();
    }

    /// Finds a change of state after which a cached value was not refreshed.
    fn check_cached_values(&self) {
        let exec = &self.exec;
        assert_eq!(exec.effect_mask, self.needed_effects(), "refresh_effect_mask is missing");
        assert_eq!(exec.tracks_write_acks, self.must_track_write_acks(), "refresh_effect_mask is missing");

        let has_disk_error = exec.has_flag(SlowPathFlags::DISK_ERROR);
        assert_eq!(has_disk_error, self.disk_error_blocks_writes(), "update_disk_error_flag is missing");

        let is_read_only = exec.has_flag(SlowPathFlags::READ_ONLY);
        assert_eq!(is_read_only, self.is_read_only_replica(), "refresh_replica_slow_path_flags is missing");
        let is_stale = exec.has_flag(SlowPathFlags::STALE);
        assert_eq!(is_stale, self.refuses_stale_data(), "refresh_replica_slow_path_flags is missing");

        // A cluster node refreshes this value at each tick, and may keep hiding expired keys until then.
        let hides_expired = self.ks.settings.hide_expired;
        if self.cluster.is_none() || !hides_expired {
            assert_eq!(hides_expired, self.must_hide_expired(), "refresh_hide_expired is missing");
        }
    }

    fn check_role(&self) {
        let is_cluster_node = self.config.cluster_enabled && self.sentinel.is_none();
        assert_eq!(self.cluster.is_some(), is_cluster_node, "the mode differs from `cluster-enabled`");
        let has_master = self.replication.replica_state.is_some();
        assert_eq!(self.replication.is_replica(), has_master, "the role differs from the link to the master");
        // A sentinel ignores `replicaof`. In a transaction, REPLICAOF sets the directive and defers the role change.
        if self.sentinel.is_none() && !self.exec.has_flag(SlowPathFlags::DEFERRED) {
            let has_master = has_master && !self.replication.is_copying_back();
            assert_eq!(self.config.replicaof.is_some(), has_master, "the role differs from `replicaof`");
        }
    }

    fn check_offsets(&self) {
        let replication = &self.replication;
        replication.backlog.check_invariants();
        let end = replication.backlog.offset();
        let last_write = replication.last_write_offset();
        assert!(last_write <= end, "the last write is after the end of the replication stream");
        assert!(!replication.group.held.is_committed(last_write + 1), "the committed offset is after the last write");

        if let Some(replica) = replication.replica_state.as_ref().filter(|replica| replica.is_up()) {
            assert_eq!(replica.link.offset(), Some(end), "the applied offset differs from the end of the backlog");
            assert!(replica.link.on_disk <= Some(end), "the fsynced offset is after the applied offset");
        }

        let aof = &self.persistence.aof;
        let first_unwritten = AofOffset(aof.written_offset().0 + 1);
        assert!(!aof.is_durable(first_unwritten), "the AOF counts unwritten changes as durable");
    }
}

#[cfg(test)]
mod tests {
    use redstart_os::sys::clock::Clock;
    use redstart_store::config::{Config, MasterAddr, Mode};

    use super::*;
    use crate::startup;

    fn check_after(change: impl FnOnce(&mut Server)) {
        let mut srv = startup::build(&[], Config::default(), None, Clock::new(), Mode::Server).unwrap();
        change(&mut srv);
        srv.check_invariants();
    }

    #[test]
    fn refreshed_values_pass() {
        check_after(|srv| {
            srv.replication.backlog.activate();
            srv.refresh_effect_mask();
            srv.config.import_mode = true;
            srv.refresh_hide_expired();
        });
    }

    #[test]
    #[should_panic(expected = "refresh_effect_mask")]
    fn stale_effect_mask_is_found() {
        check_after(|srv| srv.replication.backlog.activate());
    }

    #[test]
    #[should_panic(expected = "refresh_hide_expired")]
    fn stale_hide_expired_is_found() {
        check_after(|srv| srv.config.import_mode = true);
    }

    #[test]
    #[should_panic(expected = "update_disk_error_flag")]
    fn stale_disk_error_flag_is_found() {
        check_after(|srv| srv.exec.set_flag(SlowPathFlags::DISK_ERROR, true));
    }

    #[test]
    #[should_panic(expected = "refresh_replica_slow_path_flags")]
    fn stale_replica_flag_is_found() {
        check_after(|srv| srv.exec.set_flag(SlowPathFlags::READ_ONLY, true));
    }

    #[test]
    #[should_panic(expected = "the role differs")]
    fn master_with_replicaof_is_found() {
        check_after(|srv| srv.config.replicaof = Some(MasterAddr { host: "127.0.0.1".to_owned(), port: 1 }));
    }

    #[test]
    #[should_panic(expected = "the committed offset")]
    fn commit_of_unwritten_offset_is_found() {
        check_after(|srv| srv.replication.group.held.release(&mut srv.clients, Some(1)));
    }
}
