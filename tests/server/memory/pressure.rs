//! A slow disk, flushes and snapshots: the server stays within its memory limit and returns what it no longer needs.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use crate::fixtures::huge_pages::wait_for_huge_pages;
use crate::harness::{
    Client, Reply, Server, TempDir, build_preload_library, bulk, encode_request, skip_missing, status, wait_until,
};

pub(super) const MB: usize = 1 << 20;
const BASE_CONFIG: &str = "save \"\"\nenable-debug-command yes\n";

/// Replaces fdatasync. It fails with EROFS while the file `fail` exists. While `hold` exists, it creates `held` and waits.
const CONTROLLED_FSYNC: &str = r#"
#include <errno.h>
#include <fcntl.h>
#include <unistd.h>
int fdatasync(int fd) {
    while (access("hold", F_OK) == 0) { close(creat("held", 0600)); usleep(10000); }
    if (access("fail", F_OK) == 0) { errno = EROFS; return -1; }
    return 0;
}
"#;

fn start(config: &str) -> (Server, Client) {
    let server = Server::with_config(&format!("{BASE_CONFIG}{config}"));
    let client = server.client();
    (server, client)
}

pub fn start_with_controlled_fsync(config: &str) -> Option<Server> {
    let dir = TempDir::new();
    let library = build_preload_library(&dir, CONTROLLED_FSYNC)?;
    let config = format!("{BASE_CONFIG}appendonly yes\nauto-aof-rewrite-percentage 0\n{config}");
    Some(Server::try_start(dir, &config, &[("LD_PRELOAD", &library)]).ok().expect("the server starts"))
}

pub(super) fn anonymous_bytes(pid: impl std::fmt::Display) -> usize {
    let rollup = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let line = rollup.lines().find_map(|line| line.strip_prefix("Anonymous:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10
}

pub(super) fn number(client: &mut Client, field: &str) -> usize {
    client.info(field).parse().unwrap()
}

fn proc_bytes(server: &Server, field: &str) -> usize {
    server.proc_status(field).parse::<usize>().unwrap() << 10
}

#[test]
fn background_threads_have_the_priority_of_the_event_loop() {
    let (server, mut client) = start("appendonly yes\n");
    client.call(&["DEBUG", "POPULATE", "10000"]);
    assert_eq!(client.call(&["FLUSHALL", "SYNC"]), status("OK"));
    let nice_values: Vec<String> = fs::read_dir(format!("/proc/{}/task", server.pid()))
        .unwrap()
        .map(|task| fs::read_to_string(task.unwrap().path().join("stat")).unwrap())
        .map(|stat| stat.rsplit_once(") ").unwrap().1.split(' ').nth(16).unwrap().to_owned())
        .collect();
    assert!(nice_values.len() >= 4 && nice_values.iter().all(|nice| *nice == nice_values[0]), "{nice_values:?}");
}

#[test]
fn slow_fsync_does_not_delay_lazy_freeing() {
    let Some(server) = start_with_controlled_fsync("") else { return };
    let mut client = server.client();
    client.call(&["EVAL", "for i = 1, 2000 do redis.call('SADD', 'set', 'member' .. i) end", "0"]);
    server.dir().write("hold", "");
    wait_until("a slow fsync", || client.call(&["INCR", "n"]) != Reply::Nil && server.dir().join("held").exists());
    assert_eq!(client.call(&["UNLINK", "set"]), Reply::Int(1));
    wait_until("the set to be freed", || number(&mut client, "lazyfreed_objects") == 1);
    assert_eq!(number(&mut client, "aof_pending_bio_fsync"), 1);
}

#[test]
fn waitaof_clients_share_a_background_fsync_and_need_no_cron() {
    for policy in ["everysec", "no"] {
        let Some(server) = start_with_controlled_fsync(&format!("appendfsync {policy}\n")) else { return };
        let mut admin = server.client();
        admin.call(&["DEBUG", "PAUSE-CRON", "1"]);
        server.dir().write("hold", "");
        let mut clients: Vec<Client> = (0..10).map(|_| server.client()).collect();
        for (waiting, client) in clients.iter_mut().enumerate() {
            assert_eq!(client.call(&["SET", "k", "v"]), status("OK"));
            client.send(&["WAITAOF", "1", "0", "0"]);
            wait_until("the client to wait", || number(&mut admin, "blocked_clients") == waiting + 1);
            wait_until("the first fsync", || server.dir().join("held").exists());
        }
        assert_eq!(number(&mut admin, "aof_pending_bio_fsync"), 1);
        fs::remove_file(server.dir().join("hold")).unwrap();
        clients.iter_mut().for_each(|client| assert_eq!(client.reply().list(), [Reply::Int(1), Reply::Int(0)]));
    }
}

#[test]
fn fsync_that_fails_with_erofs_is_a_failure() {
    let Some(server) = start_with_controlled_fsync("") else { return };
    let mut client = server.client();
    server.dir().write("fail", "");
    assert_eq!(client.call(&["SET", "k", "v"]), status("OK"));
    // INFO shows the failure only until the rewrite that follows it has finished.
    wait_until("the failure to be reported", || server.log().contains("Write commands are rejected (MISCONF)"));
    assert!(server.log().contains("Error syncing the AOF file: Read-only file system"));
}

#[test]
#[ignore = "slow"]
fn synchronous_flush_replies_when_the_memory_is_free() {
    let (server, mut client) = start("");
    let flushes: [&[&[&str]]; 4] = [
        &[&["FLUSHALL"]],
        &[&["FLUSHDB", "SYNC"]],
        &[&["MULTI"], &["FLUSHALL", "SYNC"], &["EXEC"]],
        &[&["EVAL", "return redis.call('FLUSHALL')", "0"]],
    ];
    for flush in flushes {
        client.call(&["DEBUG", "POPULATE", "100000", "key", "600"]);
        let info = client.try_call(&[flush, &[&["INFO", "memory"]]].concat()).unwrap().text();
        assert!(info.contains("lazyfree_pending_objects:0\r\n"), "{flush:?}");
    }
    client.call(&["DEBUG", "POPULATE", "100000", "key", "600"]);
    let mut closing = server.client();
    closing.send_raw(&[encode_request(&["FLUSHALL"]), encode_request(&["SET", "after", "v"])].concat());
    closing.half_close();
    assert_eq!(closing.read_until_closed(), b"+OK\r\n+OK\r\n");
    assert_eq!(client.call(&["DBSIZE"]), Reply::Int(1));
}

#[test]
#[ignore = "slow"]
fn full_sync_and_debug_reload_free_the_old_dataset_before_they_load() {
    let (master, mut writer) = start("repl-diskless-sync-delay 0\n");
    writer.call(&["SET", "from", "master"]);
    let (_replica, mut client) = start("replica-lazy-flush no\n");
    client.call(&["SAVE"]);
    client.call(&["DEBUG", "POPULATE", "200000", "key", "600"]);
    let info = client.try_call(&[&["DEBUG", "RELOAD", "NOSAVE"], &["INFO", "memory"]]).unwrap().text();
    assert!(info.contains("lazyfree_pending_objects:0\r\n"));

    client.call(&["DEBUG", "POPULATE", "200000", "key", "600"]);
    client.call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the sync", || {
        let info = client.call(&["INFO"]).text();
        let is_synced = info.contains("master_link_status:up");
        assert!(!is_synced || info.contains("lazyfree_pending_objects:0\r\n"));
        is_synced
    });
}

#[test]
fn promotion_frees_the_expiry_records_of_a_writable_replica_in_the_background() {
    let (_server, mut client) = start("replicaof 127.0.0.1 1\nreplica-read-only no\n");
    assert_eq!(client.call(&["SET", "local", "v", "EX", "1000"]), status("OK"));
    assert_eq!(client.call(&["REPLICAOF", "NO", "ONE"]), status("OK"));
    wait_until("the records to be freed", || number(&mut client, "lazyfreed_objects") == 1);
    assert_matches!(client.call(&["TTL", "local"]), Reply::Int(1..));
}

#[test]
#[ignore = "slow"]
fn lowering_maxmemory_during_a_save_keeps_keys() {
    for (policy, ttl) in [("allkeys-lru", ""), ("volatile-lru", ", 'EX', 10000")] {
        let (_server, mut client) = start(&format!("maxmemory-policy {policy}\nrdb-key-save-delay 1000000\n"));
        client.call(&["EVAL", &format!("for i = 1, 500000 do redis.call('SET', i, i{ttl}) end"), "0"]);
        assert_eq!(client.call(&["BGSAVE"]), status("Background saving started"));
        client.call(&["CONFIG", "SET", "maxmemory", "4mb"]);
        wait_until("eviction to end", || number(&mut client, "used_memory") <= 4 * MB + 100_000);
        assert_eq!(client.call(&["SET", "one-more", "v"]), status("OK"));
        assert_matches!(client.call(&["DBSIZE"]), Reply::Int(5000..), "{policy}");
    }
}

#[test]
fn maxmemory_percentage_is_reported_in_bytes_and_rewritten_as_a_percentage() {
    let (server, mut client) = start("maxmemory 50%\n");
    let half: u64 = client.config("maxmemory").parse().unwrap();
    assert!(half > 1 << 24 && client.info("maxmemory") == half.to_string());
    let mut rewritten_after = |value: &str| {
        assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", value]), status("OK"));
        assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
        let file = server.dir().read("redis.conf");
        let line = file.lines().find(|line| line.starts_with("maxmemory ")).unwrap().to_owned();
        (line, client.config("maxmemory").parse::<u64>().unwrap())
    };
    assert_eq!(rewritten_after("25%"), ("maxmemory 25%".to_owned(), half / 2));
    assert!(!rewritten_after(&(half / 2).to_string()).0.ends_with('%'));
    assert_eq!(rewritten_after("1gb"), ("maxmemory 1gb".to_owned(), 1 << 30));
    for wrong in ["0%", "101%", "-5%", "7.5%", "%"] {
        assert!(client.call(&["CONFIG", "SET", "maxmemory", wrong]).text().contains("between 1 and 100"), "{wrong}");
    }
}

/// The expected digests are those of Redis 8.8.
#[test]
fn debug_digest_shows_whether_a_hash_field_has_a_ttl() {
    for config in ["", "hash-max-listpack-entries 0\n"] {
        let (_server, mut client) = start(config);
        client.call(&["HSET", "session", "token", "abc", "user", "ann"]);
        assert_eq!(client.call(&["DEBUG", "DIGEST"]), status("6eab4c37c7551d5f90d72af857109edf9a5ffb48"));
        client.call(&["HPEXPIREAT", "session", "4000000000000", "FIELDS", "1", "token"]);
        assert_eq!(client.call(&["DEBUG", "DIGEST"]), status("aa31ccebb7b52f4a2f950a94117673542d904009"));
    }
}

/// Each command stores one 32 kB value or element for the number `i`.
const LARGE_WRITES: [&str; 7] = [
    "'SET', i, value",
    "'RPUSH', i % 10, value",
    "'HSET', i % 10, i, value",
    "'SADD', i % 10, value",
    "'ZADD', i % 10, i, value",
    "'XADD', i % 10, '*', 'field', value",
    "'ARSET', i % 10, i, value",
];

#[test]
#[ignore = "slow"]
fn snapshot_child_releases_the_values_that_it_has_written() {
    for write in LARGE_WRITES {
        let (server, mut client) = start("rdb-key-save-delay 1000\n");
        let script = format!("for i = 1, 1000 do local value = string.rep(i % 10, 32000) .. i redis.call({write}) end");
        assert_eq!(client.call(&["EVAL", &script, "0"]), Reply::Nil);
        // These keys keep the child running after it has written the large values.
        client.call(&["SELECT", "1"]);
        client.call(&["DEBUG", "POPULATE", "100000"]);
        client.call(&["BGSAVE"]);
        let log = server.log();
        let child = log.split("Background saving started by pid ").nth(1).unwrap().lines().next().unwrap();
        wait_until(&format!("the child to release the values of {write}"), || {
            anonymous_bytes(child) + 20 * MB < anonymous_bytes(server.pid())
        });
    }
}

#[test]
#[ignore = "slow"]
fn snapshots_of_a_child_that_releases_values_are_complete() {
    let (server, mut client) = start("appendonly yes\naof-use-rdb-preamble no\nlist-compress-depth 1\n");
    for (db, write) in LARGE_WRITES.into_iter().enumerate() {
        client.call(&["SELECT", &db.to_string()]);
        let script = format!("for i = 1, 50 do local value = string.rep(i, 16000) redis.call({write}) end");
        assert_eq!(client.call(&["EVAL", &script, "0"]), Reply::Nil);
    }
    let digest = client.call(&["DEBUG", "DIGEST"]);
    let saves: [(&str, &str, &[&str]); 2] = [
        ("BGSAVE", "rdb_bgsave_in_progress", &["DEBUG", "RELOAD", "NOSAVE"]),
        ("BGREWRITEAOF", "aof_rewrite_in_progress", &["DEBUG", "LOADAOF"]),
    ];
    for (save, in_progress, load) in saves {
        assert!(client.call(&[save]).text().ends_with("started"), "{}", server.log());
        wait_until("the child to end", || client.info(in_progress) == "0");
        assert_eq!(client.call(load), status("OK"));
        assert_eq!(client.call(&["DEBUG", "DIGEST"]), digest, "{save}");
    }
}

/// Returns the bytes of the huge pages that the server uses but does not map. `flags` is `/proc/kpageflags`.
fn unmapped_bytes_of_huge_pages(server: &Server, flags: &File) -> usize {
    const PAGE: u64 = 4096;
    const PAGES_PER_HUGE_PAGE: u64 = 512;
    const FRAME_MASK: u64 = (1 << 55) - 1;
    const COMPOUND_TAIL_OF_THP: u64 = 1 << 16 | 1 << 22;
    let words = |file: &File, first: u64, count: u64| {
        let mut bytes = vec![0; count as usize * 8];
        file.read_exact_at(&mut bytes, first * 8).unwrap();
        bytes.as_chunks().0.iter().map(|word| u64::from_ne_bytes(*word)).collect::<Vec<_>>()
    };
    let pagemap = File::open(format!("/proc/{}/pagemap", server.pid())).unwrap();
    let mut frames = BTreeSet::new();
    for line in fs::read_to_string(format!("/proc/{}/maps", server.pid())).unwrap().lines() {
        let Some((range, _)) = line.split_once(" rw-p 00000000 00:00 0") else { continue };
        let (start, end) = range.split_once('-').unwrap();
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap() / PAGE);
        let present = words(&pagemap, start, end - start).into_iter().filter(|entry| entry >> 63 == 1);
        frames.extend(present.map(|entry| entry & FRAME_MASK));
    }
    let blocks: BTreeSet<u64> = frames.iter().map(|frame| frame - frame % PAGES_PER_HUGE_PAGE).collect();
    let is_huge = |first: &u64| {
        words(flags, first + 1, PAGES_PER_HUGE_PAGE - 1)
            .iter()
            .all(|it| it & COMPOUND_TAIL_OF_THP == COMPOUND_TAIL_OF_THP)
    };
    let unmapped = |first: u64| PAGES_PER_HUGE_PAGE as usize - frames.range(first..first + PAGES_PER_HUGE_PAGE).count();
    blocks.into_iter().filter(is_huge).map(unmapped).sum::<usize>() * PAGE as usize
}

#[test]
#[ignore = "slow"]
fn deleted_values_do_not_stay_allocated_in_huge_pages() {
    let Ok(flags) = File::open("/proc/kpageflags") else { return skip_missing("root, to read the page flags") };
    let (server, mut client) = start("");
    client.call(&["DEBUG", "POPULATE", "200000", "key", "450"]);
    if !wait_for_huge_pages(&server, 0) {
        return;
    }
    let full = proc_bytes(&server, "VmRSS");
    // A huge page holds about 4,400 keys, so some keys of each remain.
    client.call(&["EVAL", "for i = 0, 199999 do if i % 4000 >= 400 then redis.call('DEL', 'key:' .. i) end end", "0"]);
    wait_until("the memory to be returned", || {
        proc_bytes(&server, "VmRSS") + unmapped_bytes_of_huge_pages(&server, &flags) < full * 3 / 5
    });
    assert_eq!(client.call(&["GETRANGE", "key:39", "0", "7"]), bulk("value:39"));
}

#[test]
fn large_values_stay_out_of_huge_pages() {
    let (server, mut client) = start("");
    client.call(&["DEBUG", "POPULATE", "3000", "large", "32000"]);
    client.call(&["DEBUG", "POPULATE", "60000", "small", "450"]);
    if !wait_for_huge_pages(&server, 0) {
        return;
    }
    assert!(number(&mut client, "mem_huge_pages") < 40 * MB);
}

#[test]
fn medium_values_move_into_huge_pages() {
    let (server, mut client) = start("");
    for (count, size) in [("32000", "600"), ("10000", "2000"), ("4000", "4096")] {
        client.call(&["DEBUG", "POPULATE", count, size, size]);
    }
    // Each size takes about 20 MB, so all three must be in huge pages.
    _ = wait_for_huge_pages(&server, 44 * MB);
}

#[test]
fn large_values_between_medium_ones_stay_out_of_huge_pages() {
    let (server, mut client) = start("");
    // The medium values take 40 MB, and the large ones 25 MB.
    let script = "local medium, large = string.rep('m', 2000), string.rep('l', 100000) \
        for i = 1, 20000 do redis.call('SET', i, i % 80 == 0 and large or medium) end";
    assert_eq!(client.call(&["EVAL", script, "0"]), Reply::Nil);
    if !wait_for_huge_pages(&server, 0) {
        return;
    }
    assert!(number(&mut client, "mem_huge_pages") < 46 * MB);
}

/// Returns a cache of 48 MB that is full of large values. Its allocator returns memory only when it is purged.
fn full_cache_without_decay() -> (Server, Client) {
    let config = format!(
        "{BASE_CONFIG}maxmemory 48mb\nmaxmemory-policy allkeys-lru\nrepl-backlog-size 32mb\nrepl-diskless-sync-delay 0\n"
    );
    let started = Server::try_start(TempDir::new(), &config, &[("_RJEM_MALLOC_CONF", "dirty_decay_ms:-1")]);
    let server = started.ok().expect("the server starts");
    let mut client = server.client();
    write_values(&mut client, "old", 500, 100_000);
    (server, client)
}

fn write_values(client: &mut Client, prefix: &str, count: usize, size: usize) {
    let value = "v".repeat(size);
    for i in 0..count {
        assert_eq!(client.call(&["SET", &format!("{prefix}:{i}"), &value]), status("OK"));
    }
}

#[test]
fn memory_that_is_evicted_for_the_backlog_is_purged() {
    let (server, mut client) = full_cache_without_decay();
    let port = client.info("tcp_port");
    let (_replica, mut replica_client) = start(&format!("replicaof 127.0.0.1 {port}\n"));
    wait_until("the full sync", || replica_client.info("master_link_status") == "up");
    let before = anonymous_bytes(server.pid());
    write_values(&mut client, "new", 330, 100_000);
    wait_until("the purge", || anonymous_bytes(server.pid()) < before + 12 * MB);
}

#[test]
fn memory_that_is_evicted_for_smaller_values_is_purged() {
    let (server, mut client) = full_cache_without_decay();
    let before = anonymous_bytes(server.pid());
    write_values(&mut client, "new", 8000, 4000);
    wait_until("the purge", || anonymous_bytes(server.pid()) < before + 12 * MB);
}

#[test]
fn memory_that_is_freed_for_smaller_values_is_purged_without_maxmemory() {
    let (server, mut client) = full_cache_without_decay();
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory", "0"]), status("OK"));
    let before = anonymous_bytes(server.pid());
    for i in 0..300 {
        client.call(&["DEL", &format!("old:{i}")]);
        write_values(&mut client, &format!("new:{i}"), 24, 4000);
    }
    wait_until("the purge", || anonymous_bytes(server.pid()) < before + 12 * MB);
}

#[test]
fn huge_pages_are_rebuilt_after_small_purges() {
    let (server, mut client) = start("");
    client.call(&["DEBUG", "POPULATE", "15000", "key", "4000"]);
    if !wait_for_huge_pages(&server, 0) {
        return;
    }
    // This frees one ordinary page in each huge page.
    for i in (0..15000).step_by(500) {
        client.call(&["DEL", &format!("key:{i}")]);
    }
    assert_eq!(client.call(&["MEMORY", "PURGE"]), status("OK"));
    wait_until("the kernel to map the huge pages that INFO reports", || {
        let rollup = fs::read_to_string(format!("/proc/{}/smaps_rollup", server.pid())).unwrap();
        let line = rollup.lines().find_map(|line| line.strip_prefix("AnonHugePages:")).unwrap();
        let mapped = line.trim().trim_end_matches(" kB").parse::<usize>().unwrap() << 10;
        mapped + 4 * MB >= number(&mut client, "mem_huge_pages")
    });
}

#[test]
fn flush_frees_only_a_large_database_in_the_background() {
    let server = Server::with_config("");
    let mut client = server.client();
    for (script, freed_in_background) in [
        ("redis.call('SET', 'k', ('x'):rep(1000))", 0),
        ("redis.call('SET', 'k', ('x'):rep(1000000))", 1),
        ("for i = 1, 65 do redis.call('SET', i, ('x'):rep(1000)) end", 65),
        ("for i = 1, 2000 do redis.call('SADD', 'set', 'member' .. i) end", 1),
    ] {
        client.call(&["CONFIG", "RESETSTAT"]);
        client.call(&["EVAL", script, "0"]);
        client.call(&["FLUSHALL", "SYNC"]);
        assert_eq!(number(&mut client, "lazyfreed_objects"), freed_in_background, "{script}");
    }
}
