//! Checks that a sentinel that votes and crashes at once does not vote again in the same epoch after its restart.
//!
//! `sentinel` tests whole elections.

use std::net::{IpAddr, Ipv4Addr};

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::quote;
use redstart_base::rng::Rng;
use redstart_coordination::sentinel::{Action, Address, Facts, Sentinel, config_file};

const EPOCH: i64 = 5;
const FACTS: Facts = Facts { now: Millis(100_000), wall: Millis(100_000), is_executable: |_| true };

fn address() -> Address {
    let ip = Ipv4Addr::new(10, 0, 0, 1);
    Address { host: ip.to_string(), ip: IpAddr::V4(ip), port: 6379 }
}

/// Starts a sentinel from these config file lines.
fn start(disk: &[Vec<u8>]) -> Sentinel {
    let mut core = Sentinel::new(RunId::ZERO, 1);
    let mut lines: Vec<Vec<Vec<u8>>> = disk.iter().map(|line| quote::split_args(line).unwrap().split_off(1)).collect();
    lines.sort_by_key(|words| config_file::load_phase(words));
    lines.iter().for_each(|words| core.read_line(&FACTS, words).unwrap());
    core
}

/// Requests a vote for `candidate`. Returns the leader that the sentinel voted for, and the file that it fsynced before
/// replying, if any.
fn request_vote(core: &mut Sentinel, candidate: &str) -> (String, Option<Vec<Vec<u8>>>) {
    let answer = core.is_master_down(&FACTS, "10.0.0.1", 6379, EPOCH, candidate);
    let mut disk = None;
    while let Some(action) = core.take_action() {
        if matches!(action, Action::Save { sync: true }) {
            disk = Some(core.config_lines());
        }
    }
    (answer.leader, disk)
}

#[test]
fn sentinel_remembers_its_vote_after_restart() {
    let mut rng = Rng::new(1);
    let [first, second] = [(); 2].map(|()| RunId::random(&mut rng).to_string());
    let mut core = Sentinel::new(RunId::random(&mut rng), 1);
    core.monitor(&FACTS, "m", address(), 2).unwrap();
    let before = core.config_lines();
    let (leader, after) = request_vote(&mut start(&before), &first);
    assert_eq!(leader, first);
    assert_eq!(request_vote(&mut start(&after.expect("the vote is on disk")), &second).0, "*");
    // Negative control: without the persisted vote, one epoch would have two leaders.
    assert_eq!(request_vote(&mut start(&before), &second).0, second);
}
