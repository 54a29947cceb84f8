//! [`InstanceLink`]: the connections to one process, its pending requests, and the times of its last replies.
//!
//! Connects and reconnects, sends requests, and dispatches each reply to its handler. Failure detection is in
//! `down.rs`.
//!
//! Invariants: requests are sent only on an established connection, and replies arrive in request order. A peer that
//! monitors several of this sentinel's masters has one shared `InstanceLink`.
//!
//! Counterpart in C Redis: `instanceLink`, `sentinelReconnectInstance`.

use ::core::net::IpAddr;
use std::collections::VecDeque;

use redstart_base::millis::Millis;
use redstart_base::resp::reader::{self, Element};

use super::core::{Action, Address, Facts, Level, LinkEvent, LinkId, Purpose, Sentinel, UNSAVED};
use super::instance::{InstanceId, Key};
use super::permissions::{Denials, acl_name};

/// The Pub/Sub channel for hello messages.
pub const HELLO_CHANNEL: &[u8] = b"__sentinel__:hello";

/// An instance with this many unanswered requests is no longer polled.
const MAX_PENDING_REQUESTS: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct InstanceLinkKey(u64);

/// A request that is awaiting its reply. The variant determines how the reply is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PendingRequest {
    /// A request whose reply is ignored.
    Ignored,
    Ping,
    Info,
    /// The PUBLISH of a hello message.
    Hello,
    /// SENTINEL IS-MASTER-DOWN-BY-ADDR for the master at this address.
    IsDown {
        ip: IpAddr,
        port: u16,
    },
    /// A command of a handover, sent to the master during the failover with the given epoch.
    HandOver {
        epoch: u64,
    },
    /// The MULTI/EXEC that contains REPLICAOF NO ONE, sent during the failover with the given epoch.
    Promote {
        epoch: u64,
    },
    /// SENTINEL DOCTOR, sent to another sentinel to detect whether it supports write leases. Only Redstart sentinels
    /// know this subcommand.
    LeaseProbe,
    /// REPLICAOF FENCE, the first step of an election among the servers.
    Fence,
    /// FAILOVER LEASE, which either grants the server a write lease or only exchanges lease state with it.
    Lease {
        is_granted: bool,
    },
}

/// Why a running instance does not serve this sentinel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    Password,
    Permission,
    Tls(String),
}

#[derive(Debug)]
pub(super) struct Conn {
    pub link: LinkId,
    pub since: Millis,
    /// The local address of the connection; `None` while it is still connecting.
    pub local: Option<IpAddr>,
    /// For a Pub/Sub connection, true once it has received anything.
    pub has_replied: bool,
}

#[derive(Debug)]
pub(super) struct InstanceLink {
    /// The instances that use this link: one server, or the entries of one other sentinel (one entry per master that it
    /// monitors).
    pub users: Vec<InstanceId>,
    pub commands: Option<Conn>,
    pub pubsub: Option<Conn>,
    /// Each request with its instance and the ACL name of its command.
    pub pending_requests: VecDeque<(InstanceId, PendingRequest, String)>,
    /// The time of the last connection attempt.
    pub tried_at: Option<Millis>,
    /// True if the command connection has failed, or an attempt has timed out, and none has succeeded since.
    pub is_unreachable: bool,
    /// When the host last refused a connection, unless one has succeeded since.
    pub refused_at: Option<Millis>,
    /// When the oldest PING without a valid reply was sent. Before the first connection, the time at which the link was
    /// created.
    pub ping_since: Option<Millis>,
    pub pinged_at: Option<Millis>,
    /// The time of the last valid reply to PING. `answered_at` is the time of the last reply, valid or not.
    pub available_at: Millis,
    pub answered_at: Millis,
    /// When data was last received on the Pub/Sub connection.
    pub pubsub_active_at: Millis,
    /// Why the last PING or command connection failed, if the instance rejected it.
    pub rejection: Option<Rejection>,
    /// Since when the replies to PING have come from a master that has restarted with older data than a replica.
    pub behind_since: Option<Millis>,
    pub denials: Denials,
    /// True if the instance is a sentinel that does not vote, according to its last reply to a hello.
    pub withholds_votes: bool,
}

/// Whether the address of a connection is known to be that of the instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Certainty {
    Final,
    /// The connection uses the last known address while the instance's host name is being resolved.
    Provisional,
}

impl InstanceLink {
    fn needs_pubsub(&self) -> bool {
        !matches!(self.users.first(), Some(InstanceId::Peer(..)))
    }

    /// Resets all PING, reply and connection timestamps, as if the link had just been created.
    pub fn reset(&mut self, now: Millis) {
        (self.ping_since, self.pinged_at, self.tried_at) = (Some(now), None, None);
        (self.available_at, self.answered_at, self.pubsub_active_at) = (now, now, now);
        (self.rejection, self.behind_since) = (None, None);
    }

    /// Returns when the command connection was established, if it is up.
    pub(crate) fn connected_at(&self) -> Option<Millis> {
        let conn = self.commands.as_ref()?;
        conn.local.map(|_| conn.since)
    }

    /// Returns true if a request for which `is_meant` returns true is unanswered.
    pub fn awaits(&self, is_meant: impl Fn(PendingRequest) -> bool) -> bool {
        self.pending_requests.iter().any(|(_, request, _)| is_meant(*request))
    }

    pub fn awaits_promotion(&self) -> bool {
        self.awaits(|request| matches!(request, PendingRequest::Promote { .. }))
    }

    /// Returns true if the command connection, and the Pub/Sub connection where one is needed, are established.
    pub fn is_up(&self) -> bool {
        let is_up = |conn: &Option<Conn>| conn.as_ref().is_some_and(|conn| conn.local.is_some());
        is_up(&self.commands) && (is_up(&self.pubsub) || !self.needs_pubsub())
    }
}

impl Sentinel {
    pub(super) fn new_instance_link(&mut self, now: Millis, user: InstanceId) -> InstanceLinkKey {
        let key = InstanceLinkKey(self.next_id());
        let instance_link = InstanceLink {
            users: vec![user],
            commands: None,
            pubsub: None,
            pending_requests: VecDeque::new(),
            tried_at: None,
            is_unreachable: false,
            refused_at: None,
            ping_since: Some(now),
            pinged_at: None,
            available_at: now,
            answered_at: now,
            pubsub_active_at: now,
            rejection: None,
            behind_since: None,
            denials: Denials::default(),
            withholds_votes: false,
        };
        self.instance_links.insert(key, instance_link);
        key
    }

    /// Returns the id of the `InstanceLink` that an instance uses.
    pub(super) fn instance_link_of(&self, instance: InstanceId) -> Option<InstanceLinkKey> {
        let master = self.masters.get(&instance.master())?;
        match instance {
            InstanceId::Master(_) => Some(master.server.instance_link),
            InstanceId::Replica(_, key) => master.replicas.get(&key).map(|replica| replica.server.instance_link),
            InstanceId::Peer(_, key) => master.peers.get(&key).map(|peer| peer.instance_link),
        }
    }

    pub(super) fn address_of(&self, instance: InstanceId) -> Option<&Address> {
        let master = self.masters.get(&instance.master())?;
        match instance {
            InstanceId::Master(_) => Some(&master.server.address),
            InstanceId::Replica(_, key) => master.replicas.get(&key).map(|replica| &replica.server.address),
            InstanceId::Peer(_, key) => master.peers.get(&key).map(|peer| &peer.address),
        }
    }

    /// Removes an instance from the users of a link, and closes the link if no user remains.
    pub(super) fn release_instance_link(&mut self, key: InstanceLinkKey, instance: InstanceId) {
        let Some(instance_link) = self.instance_links.get_mut(&key) else { return };
        instance_link.users.retain(|user| *user != instance);
        if instance_link.users.is_empty() {
            self.close(key, Purpose::Commands);
            self.close(key, Purpose::PubSub);
            self.instance_links.remove(&key);
        }
    }

    pub(super) fn close(&mut self, key: InstanceLinkKey, purpose: Purpose) {
        let Some(instance_link) = self.instance_links.get_mut(&key) else { return };
        let conn = match purpose {
            Purpose::Commands => {
                instance_link.pending_requests.clear();
                instance_link.commands.take()
            }
            Purpose::PubSub => instance_link.pubsub.take(),
        };
        if let Some(conn) = conn {
            self.links.remove(&conn.link);
            self.push_action(Action::Disconnect(conn.link));
        }
    }

    /// Opens the missing connections of an instance. The retry interval grows to at most one ping period.
    pub(super) fn connect(&mut self, facts: &Facts, instance: InstanceId) {
        let period = self.times.ping_period;
        let Some(key) = self.instance_link_of(instance) else { return };
        // Abandon a slow connection attempt: TCP retransmits a lost SYN late, so a new attempt is faster.
        for purpose in [Purpose::Commands, Purpose::PubSub] {
            let instance_link = self.instance_links.get_mut(&key).expect("instance link exists");
            let conn = if purpose == Purpose::Commands { &instance_link.commands } else { &instance_link.pubsub };
            if conn.as_ref().is_some_and(|conn| conn.local.is_none() && facts.now.since(conn.since) > 2 * period) {
                instance_link.is_unreachable = true;
                self.close(key, purpose);
            }
        }
        let instance_link = &self.instance_links[&key];
        let is_complete =
            instance_link.commands.is_some() && (instance_link.pubsub.is_some() || !instance_link.needs_pubsub());
        // Retry quickly at first: a master that has just restarted accepts no writes until it gets a write lease.
        let pause = (facts.now.since(instance_link.answered_at) / 4).min(period);
        if is_complete || instance_link.tried_at.is_some_and(|at| facts.now.since(at) < pause) {
            return;
        }
        let Some(to) = self.address_of(instance).filter(|address| address.port != 0).cloned() else { return };
        let wants =
            [(Purpose::Commands, instance_link.commands.is_none()), (Purpose::PubSub, instance_link.pubsub.is_none())];
        let (needs_pubsub, is_retry) = (instance_link.needs_pubsub(), instance_link.tried_at.is_some());
        if is_retry && to.host.parse::<IpAddr>().is_err() {
            // The hostname may resolve to a different address by now.
            self.push_action(Action::Resolve(to.host.clone()));
        }
        for (purpose, is_missing) in wants {
            if !is_missing || (purpose == Purpose::PubSub && !needs_pubsub) {
                continue;
            }
            let link = LinkId(self.next_id());
            self.links.insert(link, key);
            let conn = Some(Conn { link, since: facts.now, local: None, has_replied: false });
            let instance_link = self.instance_links.get_mut(&key).expect("instance link exists");
            instance_link.tried_at = Some(facts.now);
            match purpose {
                Purpose::Commands => {
                    instance_link.commands = conn;
                    instance_link.ping_since = instance_link.ping_since.or(Some(facts.now));
                }
                Purpose::PubSub => instance_link.pubsub = conn,
            }
            self.push_action(Action::Connect { link, purpose, to: to.clone() });
        }
    }

    /// Handles a connection being established or lost. Events for connections that the sentinel has already closed are
    /// ignored.
    pub fn on_link(&mut self, facts: &Facts, link: LinkId, event: LinkEvent) {
        let Some(key) = self.links.get(&link).copied() else { return };
        let instance_link = self.instance_links.get_mut(&key).expect("every connection belongs to an instance link");
        let Some(instance) = instance_link.users.first().copied() else { return };
        let is_for_commands = instance_link.commands.as_ref().is_some_and(|conn| conn.link == link);
        let is_tls_failure = matches!(event, LinkEvent::TlsFailed(_));
        if matches!(event, LinkEvent::Refused(_)) {
            instance_link.refused_at = Some(facts.now);
        }
        match event {
            LinkEvent::Up { local, .. } => {
                let conn = if is_for_commands { &mut instance_link.commands } else { &mut instance_link.pubsub };
                if let Some(conn) = conn {
                    (conn.local, conn.since) = (Some(local), facts.now);
                }
                if is_for_commands {
                    instance_link.denials = Denials::default();
                }
                (instance_link.is_unreachable, instance_link.refused_at) = (false, None);
                instance_link.pubsub_active_at = facts.now;
                self.init_connection(facts, key, instance, link, is_for_commands);
            }
            LinkEvent::Down(reason) | LinkEvent::Refused(reason) | LinkEvent::TlsFailed(reason) => {
                self.links.remove(&link);
                let name = match is_for_commands {
                    true => {
                        instance_link.commands = None;
                        instance_link.is_unreachable = true;
                        instance_link.rejection = is_tls_failure.then(|| Rejection::Tls(reason.clone()));
                        instance_link.pending_requests.clear();
                        "-cmd-link-reconnection"
                    }
                    false => {
                        instance_link.pubsub = None;
                        "-pubsub-link-reconnection"
                    }
                };
                self.emit(Level::Debug, name, instance, &format!(" #{reason}"));
            }
        }
    }

    /// Sends the initial requests on a new connection.
    fn init_connection(
        &mut self,
        facts: &Facts,
        key: InstanceLinkKey,
        instance: InstanceId,
        link: LinkId,
        is_for_commands: bool,
    ) {
        let purpose = if is_for_commands { "cmd" } else { "pubsub" };
        let id: String = self.id.chars().take(8).collect();
        let name = format!("sentinel-{id}-{purpose}");
        let mut requests = vec![vec![b"CLIENT".to_vec(), b"SETNAME".to_vec(), name.into_bytes()]];
        if let (user, Some(password)) = self.credentials(instance) {
            let args = [Some(b"AUTH".to_vec()), user, Some(password)];
            requests.insert(0, args.into_iter().flatten().collect());
        }
        if is_for_commands {
            for request in requests {
                self.send_request(instance, PendingRequest::Ignored, request);
            }
            self.ping(facts, instance);
            // Request INFO immediately, because the server's role may have changed while it was disconnected.
            for user in self.instance_links[&key].users.clone() {
                self.schedule_info(user);
            }
            self.begin_lease(facts, instance);
            self.test_permissions(facts, instance);
        } else {
            requests.push(vec![b"SUBSCRIBE".to_vec(), HELLO_CHANNEL.to_vec()]);
            for request in requests {
                let request = self.apply_renames(instance.master(), request);
                self.push_action(Action::Send(link, request));
            }
        }
    }

    /// Returns the optional user name and the password for authenticating to an instance.
    pub(super) fn credentials(&self, instance: InstanceId) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
        let settings = &self.settings;
        match instance {
            InstanceId::Peer(..) if settings.peer_password.is_some() => {
                (settings.peer_user.clone(), settings.peer_password.clone())
            }
            InstanceId::Peer(..) => (None, settings.password.clone()),
            _ => {
                let config = self.masters.get(&instance.master()).map(|master| &master.config);
                config.map_or((None, None), |config| (config.auth_user.clone(), config.auth_pass.clone()))
            }
        }
    }

    fn schedule_info(&mut self, instance: InstanceId) {
        if let Some(server) = self.server_mut(instance) {
            (server.info_sent_at, server.is_info_pending) = (None, false);
            server.is_info_current = false;
        }
    }

    /// Applies the master's `rename-command` settings to a request.
    fn apply_renames(&self, master: Key, mut request: Vec<Vec<u8>>) -> Vec<Vec<u8>> {
        let names = self.masters.get(&master).map(|master| &master.config.renamed);
        if let Some((_, new)) = names.and_then(|names| names.get(&request[0].to_ascii_lowercase())) {
            request[0].clone_from(new);
        }
        request
    }

    /// Sends a request on the command connection. Returns false if that connection is not established, or if the
    /// server may belong to another group.
    pub(super) fn send_request(
        &mut self,
        instance: InstanceId,
        pending: PendingRequest,
        request: Vec<Vec<u8>>,
    ) -> bool {
        let command = acl_name(&request);
        if !self.may_send(instance, &command) {
            return false;
        }
        let request = self.apply_renames(instance.master(), request);
        let Some(instance_link) = self.instance_link_of(instance).and_then(|key| self.instance_links.get_mut(&key))
        else {
            return false;
        };
        let Some(link) = instance_link.commands.as_ref().filter(|conn| conn.local.is_some()).map(|conn| conn.link)
        else {
            return false;
        };
        instance_link.pending_requests.push_back((instance, pending, command));
        self.push_action(Action::Send(link, request));
        true
    }

    /// Returns true if the instance has too many unanswered requests to be sent more.
    pub(super) fn is_overloaded(&self, instance: InstanceId) -> bool {
        let instance_link = self.instance_link_of(instance).and_then(|key| self.instance_links.get(&key));
        instance_link.is_none_or(|instance_link| {
            instance_link.pending_requests.len() >= MAX_PENDING_REQUESTS * instance_link.users.len()
        })
    }

    pub(super) fn ping(&mut self, facts: &Facts, instance: InstanceId) {
        if self.send_request(instance, PendingRequest::Ping, vec![b"PING".to_vec()])
            && let Some(instance_link) =
                self.instance_link_of(instance).and_then(|key| self.instance_links.get_mut(&key))
        {
            instance_link.pinged_at = Some(facts.now);
            instance_link.ping_since = instance_link.ping_since.or(Some(facts.now));
        }
    }

    /// Handles one complete RESP2 reply or Pub/Sub message.
    pub fn on_reply(&mut self, facts: &Facts, link: LinkId, reply: &[u8], certainty: Certainty) {
        let Some(key) = self.links.get(&link).copied() else { return };
        let instance_link = self.instance_links.get_mut(&key).expect("every connection belongs to an instance link");
        if let Some(conn) = instance_link.pubsub.as_mut().filter(|conn| conn.link == link) {
            conn.has_replied = true;
            instance_link.pubsub_active_at = facts.now;
            return self.on_pubsub_reply(facts, key, reply);
        }
        let Some((instance, pending, command)) = instance_link.pending_requests.pop_front() else { return };
        let elements = elements(reply);
        let Some(first) = elements.first() else { return };
        if pending == PendingRequest::Hello {
            instance_link.withholds_votes = *first == Element::Error(UNSAVED.as_bytes());
        }
        self.record_permission(instance, &command, *first);
        match pending {
            PendingRequest::Ignored | PendingRequest::Hello => {}
            PendingRequest::Ping => self.on_pong(facts, instance, *first),
            PendingRequest::Info => {
                if let Some(server) = self.server_mut(instance) {
                    server.is_info_pending = false;
                }
                if let Element::Bulk(text) = first {
                    self.on_info(facts, instance, text, certainty);
                }
            }
            PendingRequest::IsDown { ip, port } => self.on_is_master_down_reply(facts, instance, (ip, port), &elements),
            PendingRequest::Lease { is_granted } => self.on_lease_reply(facts, instance, is_granted, &elements),
            PendingRequest::Fence => self.on_fence_reply(instance, *first),
            PendingRequest::LeaseProbe => self.on_lease_probe_reply(instance, *first),
            PendingRequest::Promote { epoch } => self.on_promotion_reply(facts, instance, epoch, &elements),
            PendingRequest::HandOver { epoch } => self.on_handover_reply(facts, instance.master(), epoch, *first),
        }
    }

    fn on_pubsub_reply(&mut self, facts: &Facts, key: InstanceLinkKey, reply: &[u8]) {
        let Some(instance) = self.instance_links[&key].users.first().copied() else { return };
        match elements(reply)[..] {
            [Element::Array(3), Element::Bulk(b"message"), _, Element::Status(text)] => {
                self.on_final_offset(facts, instance, text);
            }
            // Any client of the monitored server may have published this hello.
            [Element::Array(3), Element::Bulk(b"message"), ..]
                if !self.settings.discovery || !self.may_send(instance, "publish") => {}
            [Element::Array(3), Element::Bulk(b"message"), _, Element::Bulk(text)] => self.apply_hello(facts, text),
            [first @ Element::Array(3), ..] => self.record_permission(instance, "subscribe", first),
            // The command connection reports a denied CLIENT SETNAME, which does not prevent the subscription.
            [Element::Error(text)] if memchr::memmem::find(text, b"'client").is_some() => {}
            // SUBSCRIBE failed for lack of a password or permission, so the connection must not count as up.
            [error @ Element::Error(text)] if text.starts_with(b"NOAUTH") || text.starts_with(b"NOPERM") => {
                self.record_permission(instance, "subscribe", error);
                self.close(key, Purpose::PubSub);
            }
            _ => {}
        }
    }
}

/// Returns the first four elements of a reply, with nested arrays flattened. No handler needs more.
fn elements(reply: &[u8]) -> Vec<Element<'_>> {
    let (mut elements, mut rest) = (Vec::new(), reply);
    while let Ok(Some((element, remaining))) = reader::next(rest) {
        elements.push(element);
        if elements.len() == 4 {
            break;
        }
        rest = remaining;
    }
    elements
}
