//! [`Info`]: the fields of a server's INFO reply that Sentinel uses.
//!
//! Invariants: parsing never fails. A missing or malformed field gets a default value.
//!
//! Counterpart in C Redis: the first half of `sentinelRefreshInstanceInfo`.

use redstart_base::num;

use super::instance::Role;
use super::lease_command::NOT_OFFERED;
use crate::repl::group::{self, GroupId, Report};

/// A parsed INFO reply of Redis 2.8 or later. Older versions are supported as far as they have the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Info {
    pub run_id: Option<String>,
    pub role: Option<Role>,
    /// The host and port of each connected replica, as this server lists them.
    pub replicas: Vec<(String, u16)>,
    /// On a replica, the host and port of its master.
    pub master: Option<(String, u16)>,
    pub is_link_up: bool,
    /// How long the link to the master has been down; -1000 if it has not been up since the server started.
    pub link_down_ms: i64,
    /// How long the master has sent nothing on a link that is up, rounded down to seconds.
    pub link_idle_ms: i64,
    pub is_syncing: bool,
    pub priority: i64,
    pub offset: u64,
    /// `master_repl_offset`. A demoted master keeps this value, whereas Redis before 4.0 resets `offset`.
    pub stream_offset: u64,
    pub is_announced: bool,
    /// `master_replid` and `master_replid2`: the current and the previous replication id.
    pub replid: String,
    pub replid2: String,
    /// True while the server is handing over to a replica (FAILOVER).
    pub is_handing_over: bool,
    /// The server's Unix time in microseconds, or 0.
    pub time_us: i64,
    /// True for a cluster node, which Sentinel does not fail over.
    pub is_cluster_node: bool,
    /// The number of keys in all databases.
    pub keys: u64,
    /// True if an earlier INFO showed that the server had keys, and it has only followed the same replication
    /// stream since.
    pub had_keys: bool,
    pub is_loading: bool,
    /// True while a master that has crashed serves nothing, because a replica has newer data.
    pub is_behind_replica: bool,
    /// True while a shutdown waits for the replicas.
    pub is_stopping: bool,
    /// True if the replica has skipped a command from its master because it could not execute it.
    pub has_skipped: bool,
    /// True if a sentinel has offered this master a write lease, or if its lease file says that it needed one before a
    /// restart.
    pub uses_lease: bool,
    /// True if the server understands the lease commands of `lease auto`.
    pub supports_auto_lease: bool,
    /// The state of a server that has `min-replicas-to-ack` set, and why it says that the guarantee does not hold.
    pub ack_report: Option<Report>,
    pub ack_problem: Option<String>,
    /// The value of `min-replicas-to-ack`, and whether the server rejects writes because of it.
    pub acks: usize,
    pub ack_rejects_writes: bool,
    /// The group that a master continues, after it has switched the directive off or restored a backup.
    pub ack_predecessor: Option<GroupId>,
    /// The path at which the server keeps the data that a full sync has replaced, unless it reports no missing keys.
    pub presync_copy: Option<String>,
}

impl Default for Info {
    fn default() -> Info {
        Info {
            run_id: None,
            role: None,
            replicas: Vec::new(),
            master: None,
            is_link_up: false,
            link_down_ms: 0,
            link_idle_ms: 0,
            time_us: 0,
            is_syncing: false,
            priority: 100,
            offset: 0,
            stream_offset: 0,
            is_announced: true,
            replid: String::new(),
            replid2: String::new(),
            is_handing_over: false,
            is_cluster_node: false,
            keys: 0,
            had_keys: false,
            is_loading: false,
            is_behind_replica: false,
            is_stopping: false,
            has_skipped: false,
            uses_lease: false,
            supports_auto_lease: false,
            ack_report: None,
            ack_predecessor: None,
            ack_problem: None,
            acks: 0,
            ack_rejects_writes: false,
            presync_copy: None,
        }
    }
}

impl Info {
    pub fn parse(text: &[u8]) -> Info {
        let mut info = Info::default();
        let (mut host, mut port) = (String::new(), 0);
        for line in text.split(|byte| *byte == b'\n') {
            let line = line.trim_suffix(b"\r");
            let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
            let (name, value) = (&line[..colon], &line[colon + 1..]);
            let number = || num::parse_i64(value).unwrap_or(0);
            let string = || String::from_utf8_lossy(value).into_owned();
            match name {
                b"run_id" if value.len() >= 40 => info.run_id = Some(string()),
                b"redis_mode" => info.is_cluster_node = value == b"cluster",
                b"role" if value == b"master" => info.role = Some(Role::Master),
                b"role" if value == b"slave" => info.role = Some(Role::Replica),
                b"master_host" => host = string(),
                b"master_port" => port = number() as u16,
                b"master_link_status" => info.is_link_up = value == b"up",
                b"server_time_usec" => info.time_us = number(),
                b"master_last_io_seconds_ago" => info.link_idle_ms = number().saturating_mul(1_000),
                b"master_link_down_since_seconds" => info.link_down_ms = number().saturating_mul(1_000),
                b"master_sync_in_progress" => info.is_syncing = value == b"1",
                b"slave_priority" => info.priority = number(),
                b"slave_repl_offset" => info.offset = number().max(0) as u64,
                b"master_repl_offset" => info.stream_offset = number().max(0) as u64,
                b"master_behind_replica" => info.is_behind_replica = value == b"1",
                b"shutdown_in_milliseconds" => info.is_stopping = true,
                b"replica_announced" => info.is_announced = number() != 0,
                b"master_replid" => info.replid = string(),
                b"master_replid2" => info.replid2 = string(),
                b"master_failover_state" => info.is_handing_over = value != b"no-failover",
                b"slave_skipped_commands" => info.has_skipped = value == b"1",
                b"loading" => info.is_loading = value == b"1",
                b"min_replicas_to_ack" => info.acks = number().max(0) as usize,
                b"ack_rejects_writes" => info.ack_rejects_writes = value == b"1",
                b"ack_group_predecessor" => info.ack_predecessor = group::parse(value),
                b"ack_group_report" => info.ack_report = group::parse(value),
                b"ack_refused_replicas" => info.replicas.extend(addresses(&string())),
                b"ack_guarantee_reason" => info.ack_problem = Some(string()),
                b"presync_copy_path" => info.presync_copy = Some(string()),
                b"presync_copy_keys_missing" if value == b"0" => info.presync_copy = None,
                b"lease_protocol" => info.supports_auto_lease = number() >= 2,
                b"sentinel_lease" => info.uses_lease = true,
                b"sentinel_lease_reason" => info.uses_lease = value != NOT_OFFERED.as_bytes(),
                _ if name.starts_with(b"db") => info.keys = info.keys.saturating_add(keys(value).unwrap_or(0)),
                _ => info.replicas.extend(replica(name, value)),
            }
        }
        if info.role == Some(Role::Master) {
            info.offset = info.stream_offset;
        }
        info.master = (!host.is_empty()).then_some((host, port));
        info
    }

    /// Returns true if the server has keys, or is loading them.
    pub(crate) fn has_data(&self) -> bool {
        self.keys > 0 || self.is_loading
    }
}

/// Parses the value of `db0:keys=3,expires=0,avg_ttl=0`.
fn keys(value: &[u8]) -> Option<u64> {
    num::parse_u64(value.strip_prefix(b"keys=")?.split(|byte| *byte == b',').next()?)
}

/// Parses a list of hosts and ports that are all separated by spaces.
fn addresses(text: &str) -> Vec<(String, u16)> {
    let words: Vec<&str> = text.split(' ').collect();
    words.as_chunks::<2>().0.iter().filter_map(|pair| Some((pair[0].to_owned(), pair[1].parse().ok()?))).collect()
}

/// Returns false for the all-zero replication id, which means that there is none.
pub(super) fn is_replid_set(replid: &str) -> bool {
    replid.contains(|digit| digit != '0')
}

/// Parses a replica line: `slave0:ip=10.0.0.2,port=6379,state=online...`, or `slave0:10.0.0.2,6379,online` before Redis
/// 2.8.
fn replica(name: &[u8], value: &[u8]) -> Option<(String, u16)> {
    name.strip_prefix(b"slave").filter(|number| number.first().is_some_and(u8::is_ascii_digit))?;
    let mut parts = value.split(|byte| *byte == b',');
    let has_field_names = value.starts_with(b"ip=");
    let mut part = |name: &[u8]| match has_field_names {
        true => parts.find_map(|part| part.strip_prefix(name)),
        false => parts.next(),
    };
    let host = part(b"ip=")?;
    let port = num::parse_u64(part(b"port=")?).and_then(|port| u16::try_from(port).ok())?;
    Some((String::from_utf8_lossy(host).into_owned(), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn info_of_master_lists_replicas_and_replids() {
        let text = "# Server\r\nrun_id:0123456789012345678901234567890123456789\r\n# Replication\r\nrole:master\r\n\
            connected_slaves:3\r\nslave0:ip=10.0.0.2,port=6380,state=online,offset=14,lag=1\r\n\
            slave1:10.0.0.3,6381,online\r\nslave2:ip=fe80::1,port=x,state=online\r\nslave_read_only:1\r\n\
            master_failover_state:waiting-for-sync\r\nmaster_replid:aa\r\nmaster_replid2:bb\r\n";
        let info = Info::parse(text.as_bytes());
        assert_eq!(info.run_id.as_deref(), Some("0123456789012345678901234567890123456789"));
        assert_eq!(info.role, Some(Role::Master));
        assert_eq!(info.replicas, [("10.0.0.2".to_string(), 6380), ("10.0.0.3".to_string(), 6381)]);
        assert_eq!((info.replid.as_str(), info.replid2.as_str()), ("aa", "bb"));
        assert!(info.is_handing_over && info.master.is_none());
    }

    #[test]
    fn info_of_replica_has_master_address_and_link_state() {
        let text = "role:slave\r\nmaster_host:m.example\r\nmaster_port:6379\r\nmaster_link_status:down\r\n\
            master_sync_in_progress:0\r\nslave_repl_offset:77\r\nmaster_link_down_since_seconds:12\r\n\
            slave_priority:0\r\nreplica_announced:0\r\n";
        let info = Info::parse(text.as_bytes());
        assert_eq!(info.master, Some(("m.example".to_string(), 6379)));
        assert_eq!((info.role, info.is_link_up, info.link_down_ms), (Some(Role::Replica), false, 12_000));
        assert_eq!((info.priority, info.offset, info.is_announced), (0, 77, false));
    }

    #[test]
    fn info_counts_the_keys_of_all_databases_and_detects_a_lease() {
        let read = |text: &str| Info::parse(text.as_bytes());
        assert_eq!(read("db0:keys=3,expires=1,avg_ttl=0\r\ndb9:keys=4,expires=0\r\ndbx:y\r\n").keys, 7);
        assert!(read("loading:1\r\n").has_data() && !read("loading:0\r\nslave_repl_offset:900\r\n").has_data());
        assert!(read("sentinel_lease:held\r\n").uses_lease);
        assert!(!read(&format!("sentinel_lease:off\r\nsentinel_lease_reason:{NOT_OFFERED}\r\n")).uses_lease);
        assert_eq!(Info::parse(b"\xff:\n:\nrole\n"), Info::default());
    }
}
