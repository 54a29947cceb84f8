//! Paths and settings that follow from several directives.

use std::path::PathBuf;

use super::{ClientClass, Config, OutputLimit};

impl Config {
    /// Returns the port to show where there is room for only one: `port`, or `tls-port` if `port` is 0.
    pub fn main_port(&self) -> u16 {
        if self.port == 0 { self.tls_port } else { self.port }
    }

    /// Returns `maxmemory-clients` in bytes, resolving a percentage against `maxmemory`. 0 means no limit.
    pub fn maxmemory_clients_bytes(&self) -> u64 {
        match u64::try_from(self.maxmemory_clients) {
            Ok(bytes) => bytes,
            Err(_) => {
                let percent = u128::from(self.maxmemory_clients.unsigned_abs());
                u64::try_from(u128::from(self.maxmemory) * percent / 100).unwrap_or(u64::MAX)
            }
        }
    }

    /// Returns the output buffer limit for a class of clients.
    pub(crate) fn output_limit(&self, class: ClientClass) -> OutputLimit {
        self.client_output_buffer_limit[class.index()]
    }

    /// Returns the data directory (`dir`).
    pub fn data_dir(&self) -> PathBuf {
        match self.dir.as_str() {
            "" => PathBuf::from("."),
            dir => PathBuf::from(dir),
        }
    }

    /// Returns the path of the RDB file. The path is empty if `dbfilename` is empty, as is common for pure caches.
    pub fn snapshot_path(&self) -> PathBuf {
        match self.dbfilename.as_str() {
            "" => PathBuf::new(),
            name => self.data_dir().join(name),
        }
    }

    /// Returns the AOF directory according to `dir` and `appenddirname`.
    pub fn aof_dir(&self) -> PathBuf {
        self.data_dir().join(&self.appenddirname)
    }

    /// Returns the path of the group file. The name includes the port, because servers may share a directory.
    pub fn ack_group_path(&self) -> PathBuf {
        self.data_dir().join(format!("ack-group-{}", self.main_port()))
    }

    /// Returns false for a replica that is never promoted automatically, and therefore is no member of its group.
    pub fn is_eligible_replica(&self) -> bool {
        if self.cluster_enabled { !self.cluster_replica_no_failover } else { self.replica_priority != 0 }
    }

    /// Returns true if this server rejects the writes of clients while it is a replica. A member of a group always
    /// does, because it would acknowledge them without any copy.
    pub fn is_read_only_as_replica(&self) -> bool {
        self.replica_read_only || self.min_replicas_to_ack > 0 && self.is_eligible_replica()
    }
}
