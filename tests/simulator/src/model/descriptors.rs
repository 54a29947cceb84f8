//! Open file descriptions, their readiness, and epoll.

use std::collections::{BTreeMap, VecDeque};

use super::file_system::InodeId;
use super::machine::Clock;
use super::scheduler::Subject;
use super::world::World;
use super::{DescriptionId, Pid, Time};

pub const PIPE_CAPACITY: usize = 64 << 10;
pub const READABLE: u32 = libc::EPOLLIN as u32;
pub const WRITABLE: u32 = libc::EPOLLOUT as u32;
/// The events that are reported without being asked for.
pub const ALWAYS_REPORTED: u32 = (libc::EPOLLERR | libc::EPOLLHUP) as u32;

pub struct Interest {
    pub description: DescriptionId,
    pub events: u32,
    pub data: u64,
}

#[derive(Default)]
pub struct Epoll {
    pub interests: BTreeMap<i32, Interest>,
    /// The descriptors that may be ready. An edge-triggered one returns to this list only at its next event.
    pub candidates: Vec<i32>,
}

pub enum Kind {
    File {
        inode: InodeId,
        offset: usize,
    },
    /// `listed` is the last name that `getdents64` has returned.
    Directory {
        inode: InodeId,
        listed: String,
    },
    Socket,
    PipeReader {
        writer: DescriptionId,
        bytes: VecDeque<u8>,
    },
    PipeWriter {
        reader: DescriptionId,
    },
    Epoll(Epoll),
    EventCounter(u64),
    Timer {
        clock: Clock,
        expires_at: Option<Time>,
    },
    /// The unread part of a file in `/proc`.
    Text(VecDeque<u8>),
    RandomBytes,
}

pub struct Description {
    pub kind: Kind,
    /// The access mode, `O_APPEND` and `O_NONBLOCK`.
    pub flags: i32,
    /// The epoll instances that watch this description, each with the descriptor under which it does.
    pub watchers: Vec<(DescriptionId, i32)>,
    pub references: usize,
}

impl Description {
    pub fn new(kind: Kind, flags: i32) -> Description {
        Description { kind, flags, watchers: Vec::new(), references: 0 }
    }

    pub fn inode(&self) -> Option<InodeId> {
        match self.kind {
            Kind::File { inode, .. } | Kind::Directory { inode, .. } => Some(inode),
            _ => None,
        }
    }
}

impl World {
    pub fn description(&mut self, id: DescriptionId) -> &mut Description {
        self.descriptions.get_mut(&id).expect("the description is open")
    }

    pub fn epoll(&mut self, id: DescriptionId) -> Option<&mut Epoll> {
        match &mut self.descriptions.get_mut(&id)?.kind {
            Kind::Epoll(epoll) => Some(epoll),
            _ => None,
        }
    }

    pub fn add_descriptor(&mut self, pid: Pid, descriptor: i32, id: DescriptionId) {
        self.description(id).references += 1;
        self.remove_descriptor(pid, descriptor);
        self.scheduler.process(pid).descriptors.insert(descriptor, id);
    }

    pub fn remove_descriptor(&mut self, pid: Pid, descriptor: i32) {
        let Some(id) = self.scheduler.process(pid).descriptors.remove(&descriptor) else { return };
        let description = self.description(id);
        description.references -= 1;
        if description.references == 0 {
            self.close(id);
        }
    }

    fn close(&mut self, id: DescriptionId) {
        let description = self.descriptions.remove(&id).expect("the description is open");
        for &(watcher, descriptor) in &description.watchers {
            if let Some(epoll) = self.epoll(watcher)
                && epoll.interests.get(&descriptor).is_some_and(|interest| interest.description == id)
            {
                epoll.interests.remove(&descriptor);
            }
        }
        match description.kind {
            Kind::File { inode, .. } | Kind::Directory { inode, .. } => {
                self.files.inode_mut(inode).opens -= 1;
                self.unlock(inode, id);
            }
            Kind::Socket => self.network.close(id, self.now),
            Kind::PipeReader { writer: other, .. } | Kind::PipeWriter { reader: other } => self.notify(other, u32::MAX),
            Kind::Timer { expires_at: Some(time), .. } => _ = self.timers.remove(&(time, id)),
            _ => {}
        }
    }

    pub fn unlock(&mut self, inode: InodeId, holder: DescriptionId) {
        if self.files.inode_mut(inode).locks.remove(&holder).is_some() {
            self.scheduler.wake(Subject::Lock(inode));
        }
    }

    /// Returns the description's poll events.
    pub fn readiness(&mut self, id: DescriptionId) -> u32 {
        let when = |condition: bool, events: u32| if condition { events } else { 0 };
        match &self.descriptions[&id].kind {
            Kind::Socket => self.network.readiness(id),
            Kind::PipeReader { writer, bytes } => {
                when(!bytes.is_empty(), READABLE) | when(!self.descriptions.contains_key(writer), libc::EPOLLHUP as u32)
            }
            Kind::PipeWriter { reader } => match self.descriptions.get(reader).map(|reader| &reader.kind) {
                Some(Kind::PipeReader { bytes, .. }) => when(bytes.len() < PIPE_CAPACITY, WRITABLE),
                _ => WRITABLE | libc::EPOLLERR as u32,
            },
            Kind::EventCounter(count) => WRITABLE | when(*count > 0, READABLE),
            Kind::Timer { expires_at, .. } => when(expires_at.is_some_and(|time| time <= self.now), READABLE),
            Kind::Epoll(epoll) => when(!epoll.candidates.is_empty(), READABLE),
            Kind::File { .. } | Kind::Directory { .. } | Kind::Text(_) | Kind::RandomBytes => READABLE | WRITABLE,
        }
    }

    /// Wakes the threads that wait for the description, directly or through epoll.
    pub fn notify(&mut self, id: DescriptionId, events: u32) {
        let Some(description) = self.descriptions.get(&id) else { return };
        self.scheduler.wake(Subject::Description(id));
        for (watcher, descriptor) in description.watchers.clone() {
            let Some(epoll) = self.epoll(watcher) else { continue };
            let wanted = epoll.interests.get(&descriptor).map_or(0, |interest| interest.events | ALWAYS_REPORTED);
            if wanted & events != 0 && !epoll.candidates.contains(&descriptor) {
                epoll.candidates.push(descriptor);
                self.scheduler.wake(Subject::Description(watcher));
            }
        }
    }

    /// Returns up to `most` ready descriptions of an epoll instance, each as its events and its user data.
    pub fn take_ready(&mut self, id: DescriptionId, most: usize) -> Vec<(u32, u64)> {
        let Some(epoll) = self.epoll(id) else { return Vec::new() };
        let mut unchecked = std::mem::take(&mut epoll.candidates).into_iter();
        let mut ready = Vec::new();
        let mut level_triggered = Vec::new();
        while ready.len() < most {
            let Some(descriptor) = unchecked.next() else { break };
            let interest = self.epoll(id).and_then(|epoll| epoll.interests.get(&descriptor));
            let Some(&Interest { description, events, data }) = interest else { continue };
            let occurred = self.readiness(description) & (events | ALWAYS_REPORTED);
            if occurred != 0 {
                ready.push((occurred, data));
                if events & libc::EPOLLET as u32 == 0 {
                    level_triggered.push(descriptor);
                }
            }
        }
        self.epoll(id).expect("it was checked").candidates = unchecked.chain(level_triggered).collect();
        ready
    }
}
