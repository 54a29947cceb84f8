//! Fuzzes the parser of the cluster configuration file: a node that starts from a nodes.conf must be able to start
//! from the file that it then writes.

#![no_main]

use redstart_base::millis::Millis;
use redstart_coordination::cluster::voters::Policy;
use redstart_coordination::cluster::{Cluster, Facts, Settings};
use redstart_fuzz as seeds;

/// Loads the file and returns what the node would save, or the parse error.
fn load_and_save(file: &[u8]) -> Result<String, String> {
    let settings = Settings {
        node_timeout: 15_000,
        ping_interval: None,
        validity_factor: 10,
        replica_ping_ms: 10_000,
        no_failover: false,
        migration_barrier: 1,
        allow_migration: true,
        require_full_coverage: true,
        has_ack_group: false,
        voters: Policy::Auto,
        is_tls: false,
        address: Default::default(),
        client_address: Default::default(),
        hostname: Vec::new(),
        human_name: Vec::new(),
    };
    let now = Millis(1_000_000);
    let facts = Facts {
        now,
        wall: now,
        offset: 0,
        data_age: None,
        is_loading: false,
        is_in_sync: false,
        has_keys: false,
        has_skipped_command: false,
    };
    Cluster::load(file, settings, 1, now)
        .map(|cluster| cluster.config_text(&facts))
        .map_err(|error| format!("{error:?}"))
}

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::nodes_conf), |data: &[u8]| {
    let Ok(saved) = load_and_save(data) else { return };
    if let Err(error) = load_and_save(saved.as_bytes()) {
        panic!("{error} in {saved:?}");
    }
});
