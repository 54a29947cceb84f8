//! The whole state of a simulation, and the passing of time.

use std::collections::{BTreeMap, BTreeSet};

use super::descriptors::{Description, READABLE};
use super::file_system::{FileSystem, InodeId};
use super::machine::{MACHINES, Machine, MachineId};
use super::network::Network;
use super::random::{Random, Trace};
use super::scheduler::{Process, Scheduler, Subject, ThreadId};
use super::{DescriptionId, MILLISECOND, NEVER, Pid, Time};

/// How long a machine stands still after an event for which the test waits.
const HOLD_TIME: Time = MILLISECOND;

/// The event for which the test waits, in order to inject a fault at that moment.
pub struct Watch {
    pub machines: Vec<MachineId>,
    pub patterns: Vec<String>,
    pub skipped: u64,
    pub found: Option<(MachineId, String)>,
}

/// Totals of the work that the servers cause, by which two builds are compared.
#[derive(Default)]
pub struct Costs {
    pub fsyncs: u64,
    /// The time in which the main thread of a server has waited for its disk.
    pub blocked_time: Time,
    /// The bytes written to the INCR files of AOFs.
    pub aof_bytes: usize,
}

pub struct World {
    pub seed: u64,
    pub now: Time,
    pub trace: Trace,
    /// The source of the programs' random bytes and of the disks' behaviour.
    pub random: Random,
    pub machines: Vec<Machine>,
    pub scheduler: Scheduler,
    pub network: Network,
    pub files: FileSystem,
    pub descriptions: BTreeMap<DescriptionId, Description>,
    /// The armed timer descriptors by expiry time.
    pub timers: BTreeSet<(Time, DescriptionId)>,
    pub watch: Option<Watch>,
    /// An fsync does nothing if the file's name contains one of these patterns.
    pub ignored_fsyncs: Vec<String>,
    pub costs: Costs,
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut world = World {
            seed,
            now: 0,
            trace: Trace::default(),
            random: Random::default(),
            machines: vec![Machine::default(); MACHINES],
            scheduler: Scheduler::default(),
            network: Network::default(),
            files: FileSystem::new(),
            descriptions: BTreeMap::new(),
            timers: BTreeSet::new(),
            watch: None,
            ignored_fsyncs: Vec::new(),
            costs: Costs::default(),
        };
        world.reseed();
        world
    }

    pub fn reseed(&mut self) {
        self.trace = Trace::default();
        self.random = Random::new(self.seed);
        self.scheduler.random = Random::new(self.random.next());
        self.network.random = Random::new(self.random.next());
    }

    /// Delivers the packets and expires the timers that are due, and wakes the threads that wait for them.
    pub fn run_timers(&mut self) {
        self.network.run_timers(self.now, &self.machines);
        for (id, events) in std::mem::take(&mut self.network.changes) {
            self.notify(id, events);
        }
        while let Some(&(time, id)) = self.timers.first().filter(|(time, _)| *time <= self.now) {
            self.timers.remove(&(time, id));
            self.notify(id, READABLE);
        }
    }

    /// Returns the thread that runs next, and advances the time if none can run now. Returns `None` if none ever can.
    pub fn next_thread(&mut self) -> Option<ThreadId> {
        loop {
            self.run_timers();
            match self.scheduler.choose(self.now, &self.machines) {
                Ok(thread) => {
                    thread.waits_for.clear();
                    self.trace.add(self.now);
                    self.trace.add(thread.pid as u64);
                    return Some(thread.id);
                }
                Err(first_thread) => {
                    let first_timer = self.timers.first().map_or(NEVER, |(time, _)| *time);
                    let next = first_thread.min(first_timer).min(self.network.next_timer().unwrap_or(NEVER));
                    if next == NEVER {
                        return None;
                    }
                    self.now = next;
                }
            }
        }
    }

    /// Returns true if the test waits for an event on this machine.
    pub fn is_watched(&self, machine: MachineId) -> bool {
        self.watch.as_ref().is_some_and(|watch| watch.found.is_none() && watch.machines.contains(&machine))
    }

    pub fn report_event(&mut self, machine: MachineId, text: &str) {
        if !self.is_watched(machine) {
            return;
        }
        let Some(watch) = &mut self.watch else { return };
        if !watch.patterns.iter().any(|pattern| text.contains(pattern)) {
            return;
        }
        if watch.skipped > 0 {
            watch.skipped -= 1;
            return;
        }
        watch.found = Some((machine, text.trim_end().to_string()));
        self.machines[machine].held_until = self.now + HOLD_TIME;
        self.scheduler.wake(Subject::Event);
    }

    pub fn add_process(&mut self, pid: Pid, machine: MachineId, main_thread: ThreadId) {
        self.scheduler.processes.insert(pid, Process { machine, ..Process::default() });
        self.scheduler.add_thread(main_thread, pid);
    }

    pub fn fork(&mut self, parent: Pid, child: Pid, main_thread: ThreadId) {
        let Process { machine, descriptors, directory, .. } = self.scheduler.process(parent).clone();
        self.add_process(child, machine, main_thread);
        self.scheduler.process(child).parent = parent;
        self.set_directory(child, directory);
        for (descriptor, id) in descriptors {
            self.add_descriptor(child, descriptor, id);
        }
    }

    pub fn set_directory(&mut self, pid: Pid, directory: Option<InodeId>) {
        if let Some(new) = directory {
            self.files.inode_mut(new).opens += 1;
        }
        if let Some(old) = std::mem::replace(&mut self.scheduler.process(pid).directory, directory) {
            self.files.inode_mut(old).opens -= 1;
        }
    }

    pub fn remove_process(&mut self, pid: Pid) {
        for descriptor in self.scheduler.process(pid).descriptors.clone().into_keys() {
            self.remove_descriptor(pid, descriptor);
        }
        self.set_directory(pid, None);
        self.scheduler.remove_process(pid);
    }

    /// Turns a machine off, and returns the processes that have ended.
    pub fn cut_power(&mut self, machine: MachineId) -> Vec<Pid> {
        self.machines[machine].is_off = true;
        self.network.cut_power(machine);
        let processes = self.scheduler.processes.iter().filter(|(_, process)| process.machine == machine);
        let pids: Vec<Pid> = processes.map(|(pid, _)| *pid).collect();
        for &pid in &pids {
            self.remove_process(pid);
        }
        self.files.cut_power(machine, &mut self.random);
        pids
    }
}
