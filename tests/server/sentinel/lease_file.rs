//! The lease file keeps its durable version until the next one is durable.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use crate::fixtures::disk::server_with_controlled_fsync;
use crate::harness::{Reply, Server, TempDir, free_port, wait_until};

fn grant_lease(server: &Server) {
    for sentinel in ["s1", "s2"] {
        let offer =
            |time: &str| server.client().call(&["FAILOVER", "LEASE", sentinel, "60000", time, "3", "-", "127.0.0.1:2"]);
        // A grant repeats the server's time from an earlier reply.
        let Reply::Int(time) = offer("0").list()[0] else { panic!("the reply has no time") };
        offer(&time.to_string());
    }
}

#[test]
fn lease_file_is_replaced_only_after_the_fsync_of_its_next_version() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let (dir, port) = (TempDir::new(), free_port());
    let name = format!("sentinel-lease-{port}");
    let durable = format!("inode {}\nthe durable version\n", fs::metadata(dir.write(&name, "")).unwrap().ino());
    dir.write(&name, &durable);
    dir.write("hang", "");
    let started = Server::on_port(dir, Command::new(program).args(["--save", ""]), port);
    let server = started.unwrap_or_else(|(_, exited)| panic!("{}", exited.output));
    let dir = server.dir();

    server.client().call(&["FAILOVER", "LEASE", "s1", "60000", "0", "3", "-", "127.0.0.1:2"]);
    assert!(dir.read(&format!("{name}.tmp")).contains("After a restart"));
    assert_eq!(dir.read(&name), durable);
    fs::remove_file(dir.join("hang")).unwrap();
    wait_until("the next version is durable", || dir.read(&name).contains("After a restart"));
}

#[test]
fn failed_fsync_of_the_lease_file_is_repeated_after_a_demotion() {
    let tools = TempDir::new();
    let Some(program) = server_with_controlled_fsync(&tools) else { return };
    let started = Server::on_port(TempDir::new(), Command::new(program).args(["--save", ""]), free_port());
    let (server, master) = (started.unwrap_or_else(|(_, exited)| panic!("{}", exited.output)), Server::with_config(""));
    let (dir, name) = (server.dir(), format!("sentinel-lease-{}", server.port));
    dir.write("fail", "");
    grant_lease(&server);
    // The open file keeps its inode number from being used again.
    let first = fs::File::open(dir.join(&name)).unwrap();
    server.client().call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the warning", || server.log().contains("Can't write"));
    fs::remove_file(dir.join("fail")).unwrap();
    wait_until("a new file", || first.metadata().unwrap().nlink() == 0);
    assert!(dir.read(&name).contains("After a restart"));
}

#[test]
fn demotion_ends_the_lease_without_a_warning_about_accepted_writes() {
    let (server, master) = (Server::with_config(""), Server::with_config(""));
    grant_lease(&server);
    wait_until("the lease", || server.log().contains("This master has a Sentinel lease"));
    server.client().call(&["REPLICAOF", "127.0.0.1", &master.port.to_string()]);
    wait_until("the sync", || server.client().info("master_link_status") == "up");
    assert!(!server.log().contains("accepts writes without one"), "{}", server.log());
}
