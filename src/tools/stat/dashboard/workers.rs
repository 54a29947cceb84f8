//! `Workers`: background queries, with one thread and one connection per server.
//!
//! Invariants: the owner never waits for a thread, so a hanging server delays only its own report. A thread exits
//! after its current step once its server is no longer wanted.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, TrySendError, sync_channel};
use std::thread;
use std::time::Duration;

use crate::connection::Server;
use crate::stat::fleet::Member;
use crate::stat::sample::Connection;

/// The number of reports that a thread may queue between two updates.
const QUEUE_LEN: usize = 64;

/// A query that is repeated or continued in steps.
pub trait Job: Send + 'static {
    type Report: Send;

    /// Performs one step. Returns the current report and the time to wait before the next step.
    fn step(&mut self) -> (Self::Report, Duration);
}

struct Worker<Report> {
    inbox: Receiver<Report>,
    latest: Option<Report>,
}

pub struct Workers<J: Job>(BTreeMap<String, Worker<J::Report>>);

impl<J: Job> Workers<J> {
    pub fn new() -> Workers<J> {
        Workers(BTreeMap::new())
    }

    /// Runs a job for each of `servers`, stops all other jobs, and receives the new reports.
    pub fn update<'a>(&mut self, servers: impl Iterator<Item = &'a Server>, new_job: impl Fn(&Server) -> J) {
        self.update_named(servers.map(|server| (server.endpoint().to_string(), server)).collect(), new_job);
    }

    /// Like [`Workers::update`], for jobs that inspect keys. The samples of a member know the commands of its job.
    pub fn inspect<'a>(&mut self, members: impl Iterator<Item = &'a Member>, new_job: impl Fn(Connection) -> J) {
        let members = members.map(|member| (member.name.clone(), member)).collect();
        self.update_named(members, |member: &Member| new_job(member.new_connection()));
    }

    fn update_named<T>(&mut self, servers: BTreeMap<String, &T>, new_job: impl Fn(&T) -> J) {
        self.0.retain(|name, _| servers.contains_key(name));
        for (name, server) in servers {
            let worker = self.0.entry(name).or_insert_with(|| Worker { inbox: spawn(new_job(server)), latest: None });
            worker.latest = worker.inbox.try_iter().last().or(worker.latest.take());
        }
    }

    /// Stops the jobs of the servers that have just restarted, because their reports describe the previous process.
    pub fn forget_restarted(&mut self, members: &[Member]) {
        for member in members.iter().filter(|member| member.is_new_process()) {
            self.0.remove(&member.name);
        }
    }

    /// Returns the latest report of each server, with the server's name.
    pub fn reports(&self) -> impl Iterator<Item = (&str, &J::Report)> {
        self.0.iter().filter_map(|(name, worker)| Some((name.as_str(), worker.latest.as_ref()?)))
    }
}

fn spawn<J: Job>(mut job: J) -> Receiver<J::Report> {
    let (outbox, inbox) = sync_channel(QUEUE_LEN);
    thread::spawn(move || {
        loop {
            let (report, pause) = job.step();
            if let Err(TrySendError::Disconnected(_)) = outbox.try_send(report) {
                return;
            }
            thread::sleep(pause);
        }
    });
    inbox
}
