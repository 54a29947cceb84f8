//! What the core of a sentinel wants to be done, and what comes of it.
//!
//! *Duty:* each [`Action`]; connections, and the replies on them, one by one. *Does not know:* what is said.
//! *Invariants:* actions are carried out in their order, all of them, before the core hears of the next reply; none while
//! a sentinel that grants leases cannot write sentinel.conf. *Counterpart in C Redis:* `sentinelReconnectInstance`, `sentinelEvent`,
//! and the callbacks of hiredis.

use crate::base::errors::reason;
use crate::resp::encode;
use crate::resp::reader::End;
use crate::sentinel::{Action, Address, Event, Facts, Fate, Level, LinkId, Refusal, Sentinel};
use crate::server::Server;
use crate::server::links::{self, Owner, Target};
use crate::sys::fork::exit_now;

/// A connection of the core.
pub struct Line {
    link: links::LinkId,
    /// How far the next reply has been looked at.
    end: End,
    to: Address,
}

/// Who takes longer to be connected is tried again.
const CONNECT_US: u64 = 10_000_000;
/// No instance has so much to say. INFO of a server with many clients has some 10 KiB.
const REPLY_MAX: usize = 64 << 20;
/// The exit code of a simulated failure.
const CRASHED: i32 = 99;

pub(super) const UNSAVED: &str = "ERR Failed to save config file. Check server logs.";

impl Server {
    /// Does what the core wants.
    pub(super) fn carry_out_sentinel(&mut self) {
        let mut is_changed = false;
        while let Some(node) = self.sentinel.as_mut().filter(|node| !node.waits_for_disk)
            && let Some(action) = node.core.take_action()
        {
            match action {
                Action::Connect { link, to, .. } => self.connect_watched(link, to),
                Action::Disconnect(link) => {
                    if let Some(line) = node.lines.remove(&link) {
                        self.links.close(&mut self.net, line.link);
                    }
                }
                Action::Send(link, words) => {
                    let Some(line) = node.lines.get(&link) else { continue };
                    let mut request = Vec::new();
                    encode::request(&mut request, words.iter().map(Vec::as_slice));
                    self.links.send(line.link, &request);
                }
                Action::LookUp(host) => self.look_up_for_sentinel(&host),
                Action::Save { sync: true } => {
                    self.save_sentinel(true);
                    is_changed = false;
                }
                Action::Save { sync: false } => is_changed = true,
                Action::Tell(event) => self.tell_event(&event),
                Action::Log(level, text) => log_at(level, &text),
                Action::Run(script) => self.enqueue_script(script),
                Action::Crash => exit_now(CRASHED),
            }
        }
        if is_changed {
            self.save_sentinel(false);
        }
    }

    /// Runs a command that changes the configuration. Fails if the change could not be saved, as in Redis.
    pub(super) fn configure_sentinel(
        &mut self,
        change: impl FnOnce(&mut Sentinel, &Facts) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.order_sentinel(change)?;
        let is_unsaved = self.sentinel.as_ref().is_some_and(|node| node.is_unsaved);
        if is_unsaved { Err(Refusal(UNSAVED.to_owned())) } else { Ok(()) }
    }

    /// Runs a command on the core, and the actions that it causes. Fails while the sentinel waits for its disk.
    pub(super) fn order_sentinel<T>(
        &mut self,
        order: impl FnOnce(&mut Sentinel, &Facts) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let facts = self.sentinel_facts();
        let Some(node) = &mut self.sentinel else { return Err(Refusal("ERR This is no sentinel".to_owned())) };
        if node.waits_for_disk {
            return Err(Refusal(UNSAVED.to_owned()));
        }
        let done = order(&mut node.core, &facts)?;
        self.carry_out_sentinel();
        match self.sentinel.as_ref().is_some_and(|node| node.waits_for_disk) {
            true => Err(Refusal(UNSAVED.to_owned())),
            false => Ok(done),
        }
    }

    /// The log has it, and those who listen to the channel of its name.
    pub(super) fn tell_event(&mut self, event: &Event) {
        log_at(event.level, &format!("{} {}", event.name, event.text));
        if event.level != Level::Debug {
            self.publish(event.name.as_bytes(), event.text.as_bytes());
        }
    }

    fn connect_watched(&mut self, id: LinkId, to: Address) {
        let source = self.config.bind_source_addr.parse().ok();
        // A name may lead elsewhere by now. Without one this is the address.
        let tls = self.tls.connector.as_ref().filter(|_| self.config.tls_replication);
        let target = Target { host: &to.host, port: to.port, source, limit_us: Some(CONNECT_US), tls };
        let link = self.links.open(&mut self.net, Owner::Watched(id), &target, self.clock.mono_us());
        if let Some(node) = &mut self.sentinel {
            node.lines.insert(id, Line { link, end: End::default(), to });
        }
    }

    pub(in crate::server) fn on_watched_link(&mut self, link: links::LinkId, id: LinkId, event: links::Event) {
        match event {
            links::Event::Input(_) => self.read_watched(id),
            links::Event::Up => match self.links.ends(link) {
                Some((remote, local)) => {
                    let line = self.sentinel.as_ref().and_then(|node| node.lines.get(&id));
                    let has_moved = line.is_some_and(|line| line.to.ip != remote);
                    if let (true, Some(node)) = (has_moved, &mut self.sentinel) {
                        let host = node.lines[&id].to.host.clone();
                        node.core.set_address(&host, remote);
                    }
                    self.watched_link_is(id, Fate::Up { remote, local });
                }
                None => self.end_watched(id, "the connection was closed at once"),
            },
            links::Event::Failed { error, .. } => self.watched_link_is(id, Fate::Down(reason(&error))),
            links::Event::Closed(error) => {
                let why = error.map_or_else(|| "Server closed the connection".to_owned(), |error| reason(&error));
                self.watched_link_is(id, Fate::Down(why));
            }
        }
    }

    fn watched_link_is(&mut self, id: LinkId, fate: Fate) {
        let facts = self.sentinel_facts();
        let Some(node) = &mut self.sentinel else { return };
        if matches!(fate, Fate::Down(_)) {
            node.lines.remove(&id);
        }
        node.core.on_link(&facts, id, fate);
        self.carry_out_sentinel();
    }

    /// Closes a connection on which something went wrong.
    fn end_watched(&mut self, id: LinkId, why: &str) {
        let Some(line) = self.sentinel.as_ref().and_then(|node| node.lines.get(&id)) else { return };
        self.links.close(&mut self.net, line.link);
        self.watched_link_is(id, Fate::Down(why.to_owned()));
    }

    /// Shows the core all whole replies that have come.
    fn read_watched(&mut self, id: LinkId) {
        let facts = self.sentinel_facts();
        while let Some(node) = self.sentinel.as_mut().filter(|node| !node.waits_for_disk)
            && let Some(line) = node.lines.get_mut(&id)
        {
            let (link, input) = (line.link, self.links.input(line.link));
            match line.end.find(input) {
                Ok(Some(length)) => {
                    line.end = End::default();
                    node.core.on_reply(&facts, id, &input[..length]);
                    self.links.take(link, length);
                    self.carry_out_sentinel();
                }
                Ok(None) if input.len() <= REPLY_MAX => return,
                Ok(None) => return self.end_watched(id, "the reply is too long"),
                Err(_) => return self.end_watched(id, "what came is no reply"),
            }
        }
    }

    pub(super) fn read_all_watched(&mut self) {
        let all: Vec<LinkId> = self.sentinel.iter().flat_map(|node| node.lines.keys().copied()).collect();
        all.into_iter().for_each(|id| self.read_watched(id));
    }
}

fn log_at(level: Level, text: &str) {
    match level {
        Level::Debug => log::trace!("{text}"),
        Level::Verbose => log::debug!("{text}"),
        Level::Notice => log::info!("{text}"),
        Level::Warning => log::warn!("{text}"),
    }
}
