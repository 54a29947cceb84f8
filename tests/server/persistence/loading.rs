//! Loading data: progress and replies during a long load or full sync, duplicate keys, and the fast path.

use std::process::Command;

use crate::harness::{Reply, Server, TempDir, binary, encode_request, free_port, skip_missing, status, wait_until};

/// With these delays, saving or loading the keys of `populated` takes at least 20 seconds.
const SLOW_SAVE: &str = "rdb-key-save-delay 1000\n";
const SLOW_LOAD: &str = "key-load-delay 1000\nloading-process-events-interval-bytes 1024\n";

fn populated(config: &str) -> Server {
    let config =
        format!("save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\nrdbcompression no\n{config}");
    let server = Server::with_config(&config);
    assert_eq!(server.client().call(&["DEBUG", "POPULATE", "20000", "key", "2000"]), status("OK"));
    server
}

fn replica_of(master: &Server, config: &str) -> Server {
    Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n{config}", master.port))
}

/// Waits for a log line with `task`, the total amount of work and an estimate of the time left.
fn wait_for_estimate(server: &Server, task: &str, total: &str) {
    let has_estimate = |line: &str| line.contains(task) && line.contains(total) && line.ends_with(" s left");
    wait_until(task, || server.log().lines().any(has_estimate));
}

#[test]
#[ignore = "slow"]
fn slow_load_logs_progress() {
    let server = populated("");
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    let server = Server::start_loading(server.into_dir(), SLOW_LOAD);
    wait_for_estimate(&server, "Loading the dataset: ", " of 38.");
}

#[test]
#[ignore = "slow"]
fn slow_full_sync_logs_progress_on_master_and_replica() {
    let masters = [populated(SLOW_SAVE), populated(SLOW_SAVE)];
    let to_file = replica_of(&masters[0], "");
    let diskless = replica_of(&masters[1], "repl-diskless-load swapdb\nloading-process-events-interval-bytes 1024\n");
    wait_for_estimate(&masters[0], "Writing the RDB for a full sync: ", " of 20000 keys");
    wait_for_estimate(&to_file, "Receiving the RDB: ", " of 20000 keys");
    wait_for_estimate(&diskless, "Loading the dataset: ", " of 20000 keys");
}

/// The file is smaller than `loading-process-events-interval-bytes`.
#[test]
fn small_aof_of_slow_commands_leaves_the_server_responsive() {
    let dir = TempDir::new();
    std::fs::write(dir.join("appendonly.aof"), encode_request(&["INCR", "n"]).repeat(90_000)).unwrap();
    let mut server = Server::start_loading(dir, "appendonly yes\nkey-load-delay 300\n");
    assert_eq!(server.client().info("loading"), "1");
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn duplicate_key_fails_the_load_and_is_reported_with_its_offset() {
    let mut rdb = b"REDIS0010\xfe\x00".to_vec();
    for key in *b"abacd" {
        rdb.extend([0, 1, key, 1, b'v']);
    }
    rdb.extend([0xff, 0, 0, 0, 0, 0, 0, 0, 0]);
    let dir = TempDir::new();
    std::fs::write(dir.join("dump.rdb"), rdb).unwrap();
    let Err((_, exit)) = Server::try_start(dir, "", &[]) else { panic!("the server loaded a duplicate key") };
    assert!(exit.output.contains("[offset 26] duplicate key 'a' in DB 0"), "{}", exit.output);
    assert!(!exit.output.contains("Reading key"), "{}", exit.output);
}

#[test]
fn reload_keeps_runs_of_strings_between_other_types() {
    let server = Server::with_config("save \"\"\nenable-debug-command yes\nmaxmemory-policy allkeys-lfu\n");
    let mut client = server.client();
    let script = "for i = 1, 20000 do \
            local values = {i, -i * 1e6, redis.sha1hex(i), string.rep(i, i % 900), ''} \
            if i % 97 == 0 then redis.call('HSET', i, 'f', i) else redis.call('SET', 'k' .. i, values[i % 5 + 1]) end \
            if i % 3 == 0 then redis.call('EXPIREAT', 'k' .. i, 4e9 + i) end \
        end";
    client.call(&["EVAL", script, "0"]);
    let before = [client.call(&["DEBUG", "DIGEST"]), client.call(&["EXPIRETIME", "k3"])];
    assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
    assert_eq!(client.info("rdb_last_load_keys_loaded"), "20000");
    assert_eq!([client.call(&["DEBUG", "DIGEST"]), client.call(&["EXPIRETIME", "k3"])], before);
}

/// On one core, no thread faults in memory ahead of the load.
#[test]
#[ignore = "slow"]
fn second_core_adds_at_most_two_percent_to_the_memory_of_a_load() {
    if std::thread::available_parallelism().unwrap().get() < 2 {
        return skip_missing("a second CPU core");
    }
    let writes = [
        "for i = 1, 40000 do redis.call('SET', i, string.rep('v', 4000)) end",
        // The arena of each hash leaves a part of its last chunk untouched.
        "for i = 1, 280000 do redis.call('HSET', i % 100, i, string.rep('v', 480)) end",
    ];
    for script in writes {
        let mut server = Server::with_config("save \"\"\n");
        assert_eq!(server.client().call(&["EVAL", script, "0"]), Reply::Nil);
        assert_eq!(server.client().call(&["SAVE"]), status("OK"));
        let all_cores = server.proc_status("Cpus_allowed_list");
        let mut kilobytes = Vec::new();
        for cores in [all_cores.split([',', '-']).next().unwrap(), &all_cores] {
            let mut command = Command::new("taskset");
            command.args(["-c", cores]).arg(binary()).args(["--bind", "127.0.0.1", "--save", "", "--huge-pages", "no"]);
            server = Server::loading_on_port(server.into_dir(), &mut command, free_port());
            wait_until("the load", || server.client().info("loading") == "0");
            kilobytes.push(server.proc_status("RssAnon").parse::<usize>().unwrap());
        }
        assert!(kilobytes[1] <= kilobytes[0] * 102 / 100, "{kilobytes:?} after {script}");
    }
}
