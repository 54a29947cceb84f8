//! [`Run`]: injects faults into a deployment under load, and checks the result.
//!
//! Each fault begins in a healthy group. If a quorum remains, writes must resume before the fault is repaired. After
//! the repair, the group must become healthy again without an administrator. The seed determines the faults and their
//! durations, but not the timing of the processes. In a cluster, a node of the second shard fails in place of a sentinel.

use std::time::{Duration, Instant};

use redstart_base::rng::Rng;

use super::cluster::SECOND_SHARD;
use super::deployment::{ADDRESSES, Deployment, Loss, SENTINELS, SERVERS, connect, request, trace};
use super::history::{LIST, Outcome, REGISTERS, check_list, check_register};
use super::workload::Workload;
use crate::harness::{Reply, TEST_TIMEOUT, wait_for, wait_until};
use crate::seeds::env_number;

#[derive(Clone, Copy, Debug)]
pub enum Fault {
    CutMaster,
    /// The replica with the best priority misses writes, and then the master is cut off.
    CutMasterWithLaggingReplica,
    /// No election quorum remains, but the master still has a write quorum.
    CutMasterAndReplica,
    /// Either the packets that the master sends or those that it receives are dropped.
    CutMasterOneWay,
    KillMaster,
    FreezeMaster,
    RestartMaster,
    RestartMasterWithoutData,
    RestartMasterWithoutDirectory,
    CutReplica,
    CutReplicaOneWay,
    KillReplica,
    FreezeReplica,
    RestartReplicaWithoutFiles,
    /// Adds a third replica, or removes one of three.
    AddOrRemoveReplica,
    /// The master is killed while the membership changes.
    AddReplicaAndKillMaster,
    KillSentinelAndMaster,
    /// All servers are killed, with or without the sentinels, and restart in a random order.
    RestartAll,
    /// Random cuts, kills, freezes and restarts overlap, so that they also interrupt elections.
    Overlapping,
    /// In a cluster, the clients' slot moves to the second shard and back. Each time, a master fails during the move.
    MoveSlot,
}

impl Fault {
    /// The faults of a seeded run. `Overlapping` has the most variants, so it is listed three times.
    pub const ALL: [Fault; 21] = [
        Fault::CutMaster,
        Fault::CutMasterWithLaggingReplica,
        Fault::CutMasterAndReplica,
        Fault::CutMasterOneWay,
        Fault::KillMaster,
        Fault::FreezeMaster,
        Fault::RestartMaster,
        Fault::RestartMasterWithoutData,
        Fault::RestartMasterWithoutDirectory,
        Fault::CutReplica,
        Fault::CutReplicaOneWay,
        Fault::KillReplica,
        Fault::FreezeReplica,
        Fault::RestartReplicaWithoutFiles,
        Fault::AddOrRemoveReplica,
        Fault::AddReplicaAndKillMaster,
        Fault::KillSentinelAndMaster,
        Fault::RestartAll,
        Fault::Overlapping,
        Fault::Overlapping,
        Fault::Overlapping,
    ];
}

pub struct Run {
    workload: Workload,
    pub nodes: Deployment,
    /// The master when the group was last healthy.
    pub master: usize,
    rng: Rng,
}

impl Run {
    pub fn start(nodes: Deployment, mut rng: Rng) -> Run {
        let master = nodes.wait_until_healthy();
        let run = Run { workload: Workload::start(nodes.settings.layout, &mut rng), nodes, master, rng };
        run.wait_for_writes(20);
        run
    }

    pub fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.rng.index(items.len())]
    }

    /// Returns the replicas. The last one has the best priority.
    pub fn replicas(&self) -> Vec<usize> {
        self.nodes.servers().into_iter().filter(|node| *node != self.master).collect()
    }

    /// Waits until the clients that follow the master have sent `count` new writes that were acknowledged.
    #[track_caller]
    pub fn wait_for_writes(&self, count: usize) {
        let since = Instant::now();
        wait_until("writes to be acknowledged", || self.workload.acknowledgements(since).len() >= count);
    }

    /// Lets the current faults last for a random time, up to `timeouts` times `down-after-milliseconds`.
    fn prolong(&mut self, timeouts: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.below(timeouts * self.nodes.settings.down_after_ms)));
    }

    /// Injects the fault, repairs it, waits for the group to recover, and prints the longest pauses of the writes.
    pub fn inject(&mut self, fault: Fault) {
        let servers = self.nodes.servers().len();
        trace(&format!("{fault:?}; the master is {}", ADDRESSES[self.master]));
        let began = Instant::now();
        self.apply(fault);
        self.wait_for_writes(20);
        let repaired = Instant::now();
        let during = self.longest_pause_ms(began);
        self.recover();
        trace(&format!(
            "measured {fault:?} with {servers} servers and down-after-milliseconds {}: writes paused for {during} ms \
             during the fault and for {} ms after the repair; healthy {} ms after the repair",
            self.nodes.settings.down_after_ms,
            self.longest_pause_ms(repaired),
            repaired.elapsed().as_millis()
        ));
    }

    fn recover(&mut self) {
        self.nodes.repair();
        self.master = self.nodes.wait_until_healthy();
        self.wait_for_writes(20);
    }

    /// Returns the longest time without an acknowledgement between `since` and the latest acknowledgement.
    fn longest_pause_ms(&self, since: Instant) -> u128 {
        let times = [vec![since], self.workload.acknowledgements(since)].concat();
        times.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).max().unwrap_or(0)
    }

    /// Injects the fault, and returns in a state in which writes must resume.
    fn apply(&mut self, fault: Fault) {
        let (master, replicas) = (self.master, self.replicas());
        let (replica, sentinel) = (self.pick(&replicas), self.pick(&SENTINELS));
        match fault {
            Fault::CutMaster if self.nodes.is_cluster() => self.nodes.isolate(&[master]),
            Fault::CutMaster => self.nodes.isolate(&[master, sentinel][..1 + self.rng.index(2)]),
            Fault::CutMasterWithLaggingReplica => {
                let lagging = replicas[replicas.len() - 1];
                self.nodes.cut([(master, lagging), (lagging, master)]);
                self.wait_for_writes(20);
                self.nodes.isolate(&[master]);
            }
            Fault::CutMasterAndReplica => {
                self.nodes.isolate(&[master, replica, sentinel]);
                self.prolong(5);
            }
            Fault::CutMasterOneWay => self.cut_one_way(master),
            Fault::KillMaster => self.nodes.kill(master),
            Fault::FreezeMaster => self.nodes.freeze(master),
            Fault::RestartMaster => {
                self.nodes.kill(master);
                self.nodes.restart(master);
            }
            Fault::RestartMasterWithoutData => self.nodes.restart_without(master, Loss::DataFiles),
            Fault::RestartMasterWithoutDirectory => self.nodes.restart_without(master, Loss::Directory),
            Fault::CutReplica => self.nodes.isolate(&[replica]),
            Fault::CutReplicaOneWay => self.cut_one_way(replica),
            Fault::KillReplica => self.nodes.kill(replica),
            Fault::FreezeReplica => self.nodes.freeze(replica),
            Fault::RestartReplicaWithoutFiles => {
                let loss = self.pick(&[Loss::DataFiles, Loss::Directory]);
                self.nodes.restart_without(replica, loss);
            }
            Fault::AddOrRemoveReplica if replicas.len() > 2 => self.nodes.remove(replica),
            Fault::AddOrRemoveReplica => self.add_replica(),
            Fault::AddReplicaAndKillMaster => self.add_replica_and_kill_master(),
            Fault::KillSentinelAndMaster => [sentinel, master].into_iter().for_each(|node| self.nodes.kill(node)),
            Fault::RestartAll => self.restart_all(),
            Fault::Overlapping => self.overlap_faults(),
            Fault::MoveSlot => (0..2).for_each(|_| self.move_slot()),
        }
        // A cluster stops its writes when too few voters remain, and a master in a minority partition does too.
        if self.nodes.is_cluster() && matches!(fault, Fault::CutMasterAndReplica | Fault::KillSentinelAndMaster) {
            self.prolong(3);
            self.nodes.repair();
        }
        if matches!(fault, Fault::CutReplica | Fault::CutReplicaOneWay | Fault::KillReplica | Fault::FreezeReplica) {
            self.prolong(4);
        }
    }

    fn cut_one_way(&mut self, node: usize) {
        let is_outgoing = self.pick(&[true, false]);
        self.nodes.cut((0..ADDRESSES.len()).map(|other| if is_outgoing { (node, other) } else { (other, node) }));
    }

    /// Adds the spare server, unless all servers are in use.
    fn add_replica(&mut self) {
        let servers = self.nodes.servers();
        if let Some(spare) = SERVERS.into_iter().find(|node| !servers.contains(node)) {
            self.nodes.add_server(spare, Some(self.master));
        }
    }

    fn add_replica_and_kill_master(&mut self) {
        self.add_replica();
        self.prolong(2);
        self.nodes.kill(self.master);
        // The sentinels may not have discovered the new member, without which there is no election quorum.
        self.prolong(3);
        self.nodes.restart(self.master);
        self.wait_for_writes(20);
        // As in Redis, an administrator must point a replica to the new master if no sentinel has discovered it.
        for node in self.nodes.servers().into_iter().filter(|_| !self.nodes.is_cluster()) {
            self.nodes.introduce_to_sentinels(node);
        }
    }

    /// Moves the clients' slot to the other shard. The first attempt meets a fault.
    fn move_slot(&mut self) {
        let (first, second) = (self.nodes.servers(), SECOND_SHARD.to_vec());
        let owner = |nodes: &Deployment| wait_for("the slot to have an owner", || nodes.slot_owner());
        let (from, to) = if first.contains(&owner(&self.nodes)) { (first, second) } else { (second, first) };
        let mut has_fault = true;
        while from.contains(&owner(&self.nodes)) {
            let source = owner(&self.nodes);
            let target = wait_for("the other shard to have a master", || self.nodes.master_of(&to));
            // Without its replicas the source cannot commit its offer, so the fault can be timed to meet the handover.
            let meets_handover = has_fault && self.rng.below(3) > 0;
            from.iter().filter(|node| meets_handover && **node != source).for_each(|node| self.nodes.freeze(*node));
            self.nodes.start_migration(source, &self.nodes.node_id(target));
            if meets_handover {
                let is_granted = || self.nodes.job_states(source).iter().any(|state| state == "failover-granted");
                wait_until("the handover", || is_granted() || !self.nodes.is_migrating(source));
                self.nodes.repair();
            }
            if std::mem::take(&mut has_fault) {
                std::thread::sleep(Duration::from_micros(self.rng.below(if meets_handover { 10_000 } else { 60_000 })));
                let node = self.pick(&[source, target]);
                match self.rng.below(4) {
                    0 => self.nodes.kill(node),
                    1 => self.nodes.freeze(node),
                    2 => self.nodes.isolate(&[node]),
                    _ => self.nodes.restart_without(node, Loss::DataFiles),
                }
                self.wait_for_writes(20);
            }
            self.recover();
        }
    }

    fn restart_all(&mut self) {
        let mut down = self.nodes.servers();
        down.extend(self.pick(&[&SENTINELS[..], &[]]));
        down.iter().for_each(|node| self.nodes.kill(*node));
        while !down.is_empty() {
            self.nodes.restart(down.swap_remove(self.rng.index(down.len())));
            if self.rng.below(3) == 0 {
                self.prolong(2);
            }
        }
    }

    fn overlap_faults(&mut self) {
        let servers = self.nodes.servers();
        let all = [&servers[..], &SENTINELS].concat();
        for step in 0..3 + self.rng.below(4) {
            // The first fault affects the master, so that the later ones often coincide with a failover.
            let node = if step == 0 { self.master } else { self.pick(&[&servers[..], &all].concat()) };
            let other = self.pick(&all);
            match self.rng.below(8) {
                0 => self.nodes.isolate(&[node]),
                1 => self.nodes.isolate(&[node, other]),
                2 => self.nodes.cut(servers.iter().map(|server| (*server, node))),
                3 => self.cut_one_way(node),
                4 => self.nodes.freeze(node),
                5 => self.nodes.kill(node),
                6 => {
                    self.nodes.kill(node);
                    self.nodes.restart(node);
                }
                _ => self.nodes.repair(),
            }
            self.prolong(2);
        }
        self.nodes.repair();
    }

    /// Repairs all faults, stops the clients and checks their history against the data of the servers.
    pub fn finish(mut self) {
        self.recover();
        let (nodes, writes) = (self.nodes, self.workload.finish());
        let read = |node| -> Option<Vec<Reply>> {
            let commands = [vec!["LRANGE", LIST, "0", "-1"], [&["MGET"][..], &REGISTERS].concat()];
            let mut client = connect(node, TEST_TIMEOUT)?;
            // A cluster replica needs this, and any other server refuses it.
            request(&mut client, &["READONLY"])?;
            let replies = commands.map(|words| request(&mut client, &words).filter(|it| matches!(it, Reply::Array(_))));
            replies.into_iter().collect()
        };
        let mut data = None;
        wait_until("all servers to have the same data", || {
            data = read(nodes.wait_until_healthy());
            data.is_some() && nodes.servers().into_iter().all(|node| read(node) == data)
        });
        let data = data.expect("the master has replied");
        let mut problems = check_list(&writes, &data[0].list().iter().map(Reply::text).collect::<Vec<_>>());
        let registers = REGISTERS.iter().zip(data[1].list());
        problems.extend(registers.filter_map(|(key, last)| check_register(&writes, key, last)));
        let logs = nodes.all_logs();
        if env_number("REDSTART_ACK_LOGS", 0) > 0 {
            println!("{logs}");
        }
        let ends_guarantee =
            |line: &&str| line.contains("min-replicas-to-ack has ended") || line.contains("ends the guarantee");
        problems.extend(logs.lines().filter(ends_guarantee).map(str::to_owned));
        assert!(problems.is_empty(), "{problems:#?}");
        let count = |outcome: Outcome| writes.iter().filter(|write| write.outcome == outcome).count();
        let (refused, unknown) = (count(Outcome::Refused), count(Outcome::Unknown));
        let acknowledged = writes.len() - refused - unknown;
        trace(&format!("checked {acknowledged} acknowledged writes, {refused} refused and {unknown} without a reply"));
    }
}
