//! Runs the server under the system call filter of its systemd unit.
//!
//! The test exercises a service's normal operations with only the system calls that `packaging/redis.service` allows;
//! any other call kills the server. The unit's other restrictions are not applied. Needs python3, libseccomp and
//! systemd-analyze.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Command;

use crate::harness::{Server, TempDir, binary, skip_missing, status, wait_until};

/// Returns a command that runs `program` under the systemd unit's system call filter, or `None` if a prerequisite is
/// missing.
fn filtered(program: &Path) -> Option<Command> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let under = |program: &Path| {
        let mut command = Command::new("python3");
        command
            .arg(root.join("tests/server/deployment/filtered.py"))
            .arg(root.join("packaging/redis.service"))
            .arg(program);
        command
    };
    if !under(Path::new("true")).status().is_ok_and(|status| status.success()) {
        skip_missing("python3, libseccomp or systemd-analyze");
        return None;
    }
    // Check that the filter is effective: a forbidden system call must kill the program.
    let nice = under(Path::new("nice")).arg("true").status().unwrap();
    assert_eq!(nice.signal(), Some(31), "{nice}");
    Some(under(program))
}

fn start(replica_of: Option<u16>) -> Option<Server> {
    let dir = TempDir::new();
    let mut text = format!("dir {}\nenable-debug-command yes\nrepl-diskless-sync-delay 0\n", dir.path().display());
    if let Some(master) = replica_of {
        text += &format!("replicaof 127.0.0.1 {master}\n");
    }
    let conf = dir.write("redis.conf", &text);
    let server = Server::from_command(dir, filtered(&binary())?.arg(conf));
    Some(server.unwrap_or_else(|(_, exited)| panic!("{:?}: {}", exited.code, exited.output)))
}

#[test]
#[ignore = "slow"]
fn server_needs_no_system_call_that_its_systemd_unit_forbids() {
    let Some(mut master) = start(None) else { return };
    let mut client = master.client();
    client.call(&["DEBUG", "POPULATE", "5000"]);
    assert_eq!(client.call(&["EVAL", "return redis.call('SET', 'k', 'v')", "0"]), status("OK"));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    client.call(&["BGSAVE"]);
    wait_until("the snapshot", || client.info("rdb_bgsave_in_progress") == "0");
    assert_eq!(client.info("rdb_last_bgsave_status"), "ok");
    client.call(&["CONFIG", "SET", "appendonly", "yes"]);
    wait_until("the append only file", || client.info("aof_rewrite_in_progress") == "0");
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok");
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));

    let mut replica = start(Some(master.port)).expect("the filter worked for the master");
    wait_until("the replica", || replica.client().info("master_link_status") == "up");
    assert_eq!(replica.client().call(&["DBSIZE"]), client.call(&["DBSIZE"]));
    assert_eq!(client.call(&["FLUSHALL", "ASYNC"]), status("OK"));
    assert_eq!(replica.stop(), Some(0));

    // Crash the server, because the crash report makes further system calls.
    client.send(&["DEBUG", "SEGFAULT"]);
    assert_eq!(master.wait(), None, "the server must be killed by a signal");
    let log = master.log();
    for part in ["STACK TRACE", "REGISTERS", "INFO OUTPUT", "BUG REPORT END"] {
        assert!(log.contains(part), "{part} is missing:\n{log}");
    }
}
