//! A sentinel with `lease yes` that has a full disk stops voting, but keeps monitoring and follows failovers.

use super::fixture::*;
use crate::harness::{Server, binary, wait_until};
use crate::persistence::disk_errors::SmallDisk;
use crate::sentinel::basics::master_port;

/// Restarts the group's first sentinel with its file on a small disk, as the group's last sentinel.
fn move_to_small_disk(group: &mut Group) -> Option<SmallDisk> {
    let old = group.sentinels.remove(0);
    let (port, directory) = (old.port, old.into_dir());
    let disk = SmallDisk::new(directory.join("disk"))?;
    disk.run("cp ../sentinel.conf .");
    let mut command = disk.command(&binary());
    command.arg(directory.join("disk/sentinel.conf")).arg("--sentinel");
    let started = Server::on_port(directory, &mut command, port);
    group.sentinels.push(started.unwrap_or_else(|(_, ended)| panic!("no sentinel: {}", ended.output)));
    wait_for_diagnosis(&group.sentinels[2], "would succeed");
    Some(disk)
}

/// Takes the last free space in one step. A sentinel that can still write to a nearly full disk waits for a minute.
fn fill(disk: &SmallDisk) {
    disk.run("head -c 512k /dev/zero > filler");
    // The remount fails if a temporary file of the sentinel exists at that moment.
    disk.run("for attempt in 1 2 3; do mount -o remount,size=$(du -ck filler *.conf | tail -n 1 | cut -f 1)k . && break; done");
}

#[test]
#[ignore = "slow"]
fn sentinel_with_a_full_disk_follows_a_failover_and_saves_it_later() {
    let mut group = Group::start(true, NEVER);
    let Some(disk) = move_to_small_disk(&mut group) else { return };
    let full = &group.sentinels[2];
    fill(&disk);
    wait_for_diagnosis(full, "This sentinel does not vote");
    manual_failover(&group.sentinels[0]);
    let new = wait_for_new_master(&group.sentinels[0], group.first);
    wait_until("the sentinel to name the new master", || master_port(full) == new);
    wait_for_info(new, "sentinel_lease:held");
    disk.run("rm filler");
    wait_for_diagnosis(full, "would take over.\n");
    disk.run(&format!("grep -q 'monitor main 127.0.0.1 {new} ' sentinel.conf"));
}

#[test]
#[ignore = "slow"]
fn doctor_of_every_sentinel_reports_two_full_disks() {
    let mut group = Group::start(true, NEVER);
    let Some(first) = move_to_small_disk(&mut group) else { return };
    let Some(second) = move_to_small_disk(&mut group) else { return };
    fill(&first);
    let note = format!("127.0.0.1:{} does not vote, because it cannot write", group.sentinels[1].port);
    wait_for_diagnosis(&group.sentinels[0], &note);
    wait_for_diagnosis(&group.sentinels[0], "would succeed");
    fill(&second);
    for sentinel in &group.sentinels {
        wait_for_diagnosis(sentinel, "would not succeed: 2 of 3 sentinels are needed, but 2 cannot vote.");
    }
    assert!(accepts_write(group.first));
    first.run("rm filler");
    group.sentinels.iter().for_each(|sentinel| _ = wait_for_diagnosis(sentinel, "would succeed"));
}

/// A sentinel enters TILT mode if its timer has not run for a while, and only the timer detects a failure.
#[test]
#[ignore = "slow"]
fn timer_keeps_running_while_the_disk_is_full() {
    let mut group = Group::start(true, NEVER);
    let Some(disk) = move_to_small_disk(&mut group) else { return };
    fill(&disk);
    wait_for_diagnosis(&group.sentinels[2], "This sentinel does not vote");
    group.servers.truncate(1);
    // The reply is an error, but the setting applies.
    group.sentinels[2].client().call(&["SENTINEL", "SET", "main", "down-after-milliseconds", "1000"]);
    wait_for_diagnosis(&group.sentinels[2], " is down");
}
