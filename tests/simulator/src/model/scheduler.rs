//! The processes and threads, and what each thread waits for.

use std::collections::BTreeMap;

use super::file_system::{DiskId, InodeId};
use super::machine::{Machine, MachineId};
use super::random::Random;
use super::{DescriptionId, NEVER, Pid, Time};

/// The address of the memory through which a thread is given its turn.
pub type ThreadId = usize;

/// Something whose change ends a thread's wait.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    Description(DescriptionId),
    Futex(Pid, usize),
    ProcessExit,
    Disk(DiskId),
    Lock(InodeId),
    Event,
}

pub struct Thread {
    pub id: ThreadId,
    pub pid: Pid,
    pub machine: MachineId,
    pub is_stopped: bool,
    pub wake_at: Time,
    pub waits_for: Vec<Subject>,
    pub pending_signals: u64,
}

/// Returns the signal's bit in the kernel's sets of signals.
pub const fn signal_bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

#[derive(Clone, Default)]
pub struct Process {
    pub parent: Pid,
    pub parent_death_signal: Option<i32>,
    pub machine: MachineId,
    /// The simulated descriptors. All others are the kernel's own.
    pub descriptors: BTreeMap<i32, DescriptionId>,
    /// The working directory, if that is simulated.
    pub directory: Option<InodeId>,
}

#[derive(Default)]
pub struct Scheduler {
    pub processes: BTreeMap<Pid, Process>,
    /// A process's main thread precedes its other threads.
    pub threads: Vec<Thread>,
    pub random: Random,
}

impl Scheduler {
    pub fn add_thread(&mut self, id: ThreadId, pid: Pid) {
        let machine = self.processes[&pid].machine;
        let waits_for = Vec::new();
        self.threads.push(Thread { id, pid, machine, is_stopped: false, wake_at: 0, waits_for, pending_signals: 0 });
    }

    pub fn thread(&mut self, id: ThreadId) -> &mut Thread {
        self.threads.iter_mut().find(|thread| thread.id == id).expect("the thread is alive")
    }

    pub fn process(&mut self, pid: Pid) -> &mut Process {
        self.processes.get_mut(&pid).expect("the process is alive")
    }

    pub fn threads_of(&mut self, pid: Pid) -> impl Iterator<Item = &mut Thread> {
        self.threads.iter_mut().filter(move |thread| thread.pid == pid)
    }

    /// Returns true for the main thread of a server, but not for that of a child that the server has forked.
    pub fn is_event_loop(&self, thread: ThreadId, pid: Pid) -> bool {
        let process = &self.processes[&pid];
        let is_child = self.processes.get(&process.parent).is_some_and(|parent| parent.machine == process.machine);
        !is_child && self.threads.iter().find(|it| it.pid == pid).is_some_and(|main_thread| main_thread.id == thread)
    }

    pub fn has_children(&self, pid: Pid) -> bool {
        self.processes.values().any(|process| process.parent == pid)
    }

    /// Records a signal for the main thread of a process, if that is alive.
    pub fn signal(&mut self, pid: Pid, signal: i32) {
        if let Some(main_thread) = self.threads_of(pid).next() {
            main_thread.pending_signals |= signal_bit(signal);
            main_thread.wake();
        }
    }

    /// Removes a process, and signals its parent and its children.
    pub fn remove_process(&mut self, pid: Pid) {
        let parent = self.processes.remove(&pid).expect("the process is alive").parent;
        self.threads.retain(|thread| thread.pid != pid);
        self.signal(parent, libc::SIGCHLD);
        let children = self.processes.iter().filter(|(_, process)| process.parent == pid);
        let signals: Vec<_> = children.filter_map(|(&child, it)| Some((child, it.parent_death_signal?))).collect();
        for (child, signal) in signals {
            self.signal(child, signal);
        }
        self.wake(Subject::ProcessExit);
    }

    /// Wakes up to `most` of the threads that wait for the subject, and returns their number.
    pub fn wake_some(&mut self, subject: Subject, most: usize) -> usize {
        let waiting = self.threads.iter_mut().filter(|thread| thread.waits_for.contains(&subject));
        waiting.take(most).map(Thread::wake).count()
    }

    pub fn wake(&mut self, subject: Subject) {
        self.wake_some(subject, usize::MAX);
    }

    /// Returns a random one of the threads that can run now, or else the earliest time at which one can.
    pub fn choose(&mut self, now: Time, machines: &[Machine]) -> Result<&mut Thread, Time> {
        let start = |thread: &Thread| match thread.is_stopped {
            true => NEVER,
            false => thread.wake_at.max(machines[thread.machine].held_until),
        };
        let count = self.threads.iter().filter(|thread| start(thread) <= now).count();
        if count == 0 {
            return Err(self.threads.iter().map(start).min().unwrap_or(NEVER));
        }
        let chosen = self.random.index(count);
        Ok(self.threads.iter_mut().filter(|thread| start(thread) <= now).nth(chosen).expect("it was counted"))
    }
}

impl Thread {
    pub fn wake(&mut self) {
        self.wake_at = 0;
        self.waits_for.clear();
    }
}
