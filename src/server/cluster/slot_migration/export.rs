//! The outgoing connection of a migration job: its handshake and, for an export, the snapshot and the later writes.
//!
//! A child process writes the snapshot to a pipe, from which this module forwards it. Writes to the slots are buffered
//! meanwhile, and follow it. The link holds little unsent data, so the target sets the child's pace.
//!
//! Invariant: every write after the fork is sent, in order, after the snapshot and before any later signal.
//!
//! Counterpart in Valkey: `connectSlotExportJob`, `slotMigrationPipeReadHandler`, `clusterFeedSlotExportJobs`.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, PipeReader, Read};
use std::os::fd::AsRawFd;

use redstart_base::errors::reason;
use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::resp::request::{self, End};
use redstart_base::resp::{Batch, Limits, Span, encode};
use redstart_coordination::cluster::slot_migration::{Job, JobName, Progress, Signal};
use redstart_coordination::cluster::{NodeId, Peer, Slot, SlotSet};
use redstart_store::call::effects::PropagationBuffer;
use redstart_store::call::{Args, DbId};
use redstart_store::config::ClientClass;

use super::import::BATCHES_ACCEPTED;
use super::{fail, update};
use crate::Server;
use crate::cluster::bus::master_address;
use crate::cluster::slot_records::is_marker;
use crate::persistence::slot_snapshot;
use crate::runtime::event_loop::Route;
use crate::runtime::links::{Event, LinkId, Links, Owner, Target};

/// The size of one read from the pipe, and of one block of buffered writes.
const CHUNK_BYTES: usize = 128 << 10;
/// The number of chunks that are sent before clients are served again.
const CHUNKS_PER_ITERATION: usize = 8;
/// The maximum length of a reply or signal from the other node.
const INPUT_MAX: usize = 16 << 10;

const CONNECTION_LOST: &str = "Connection lost to target. Its CLUSTER GETSLOTMIGRATIONS may show the reason.";

pub(super) struct Outgoing {
    name: JobName,
    link: LinkId,
    is_export: bool,
    /// The replies that the handshake still awaits.
    expected: VecDeque<Expected>,
    /// True if the target accepts keys in RDB batches.
    sends_batches: bool,
    /// Present from the fork on.
    data: Option<Data>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Auth,
    /// The reply to AUTH with this node's `requirepass`. It is an error if the other node needs no password.
    FallbackAuth,
    Request,
}

struct Data {
    slots: SlotSet,
    /// The pipe from the child, until its end has been read.
    pipe: Option<(PipeReader, mio::Token)>,
    is_child_running: bool,
    /// The writes and signals that have not been passed to the link, and their total length.
    blocks: VecDeque<Vec<u8>>,
    buffered: usize,
    selected: Option<DbId>,
    /// True if data may be ready that the link can take now.
    can_send_more: bool,
    /// When `buffered` exceeded the soft output buffer limit.
    over_soft_limit_since: Option<Millis>,
    /// A propagated command that `rename-command` has hidden. Its slot is unknown, so the export must fail.
    renamed_command: Option<String>,
}

impl Outgoing {
    pub(super) fn can_send_more(&self) -> bool {
        self.data.as_ref().is_some_and(|data| data.can_send_more)
    }
}

impl Data {
    fn is_snapshot_sent(&self) -> bool {
        self.pipe.is_none() && !self.is_child_running
    }

    fn append(&mut self, mut bytes: &[u8]) {
        self.buffered += bytes.len();
        self.can_send_more |= self.is_snapshot_sent();
        while !bytes.is_empty() {
            if self.blocks.back().is_none_or(|block| block.len() == CHUNK_BYTES) {
                self.blocks.push_back(Vec::new());
            }
            let block = self.blocks.back_mut().expect("a block was just added");
            let (head, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES - block.len()));
            block.extend_from_slice(head);
            bytes = rest;
        }
    }

    /// Passes data to the link while the link keeps up. Returns true at the end of the pipe.
    fn forward(&mut self, links: &mut Links, link: LinkId) -> io::Result<bool> {
        self.can_send_more = false;
        let mut chunk = Vec::new();
        for _ in 0..CHUNKS_PER_ITERATION {
            if links.unsent(link) > 0 {
                return Ok(false);
            }
            if let Some((pipe, _)) = &mut self.pipe {
                chunk.resize(CHUNK_BYTES, 0);
                match pipe.read(&mut chunk) {
                    Ok(0) => return Ok(true),
                    Ok(count) => links.send(link, &chunk[..count]),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                    Err(error) if error.kind() == ErrorKind::Interrupted => {}
                    Err(error) => return Err(error),
                }
            } else if !self.is_child_running
                && let Some(block) = self.blocks.pop_front()
            {
                self.buffered -= block.len();
                debug_assert!(self.is_snapshot_sent(), "a write overtakes the snapshot");
                debug_assert_eq!(self.buffered == 0, self.blocks.is_empty());
                links.send(link, &block);
            } else {
                return Ok(false);
            }
        }
        self.can_send_more = true;
        Ok(false)
    }
}

fn find(srv: &mut Server, name: JobName) -> Option<&mut Outgoing> {
    srv.cluster.as_mut()?.transfers.outgoing.iter_mut().find(|outgoing| outgoing.name == name)
}

/// Returns the request that opens a job's connection. `me` is this node's id.
fn opening_request(job: &Job, me: NodeId) -> Vec<u8> {
    let (verb, role) = if job.is_export { ("ESTABLISH", "SOURCE") } else { ("EXPORT", "TARGET") };
    let head = ["CLUSTER", "SYNCSLOTS", verb, role, me.as_str(), "NAME", job.name.as_str(), "SLOTSRANGE"];
    let ends = job.slots.ranges().into_iter().flat_map(|(first, last)| [first.to_string(), last.to_string()]);
    let words: Vec<String> = head.into_iter().map(str::to_owned).chain(ends).collect();
    let mut bytes = Vec::new();
    encode::request(&mut bytes, words.iter().map(String::as_bytes));
    bytes
}

/// Connects to the job's other node with the settings of replication, and sends the opening request.
pub(super) fn connect(srv: &mut Server, name: JobName, peer: Peer) {
    let (Some(node), config) = (&mut srv.cluster, &srv.config) else { return };
    let (Some(job), Some(other)) = (node.core.migrations.find(name), node.core.nodes().get(peer)) else { return };
    if other.is_displaced() {
        return fail(srv, name, "Unable to connect to target node: its address is unknown");
    }
    if !node.secret.trusts_address_of(other) {
        return fail(
            srv,
            name,
            "Unable to connect to target node: it has not confirmed its address on the cluster bus",
        );
    }
    let address = master_address(config, &node.core, &other.address);
    let tls = srv.tls.connector.as_ref().filter(|_| config.tls_replication);
    let source = config.bind_source_addr.parse().ok();
    let to = Target { host: &address.host, port: address.port, source, limit_us: None, tls };
    let link = srv.links.open(&mut srv.net, Owner::Migration(name), &to, srv.clock.mono_us());
    let (mut bytes, mut expected) = (Vec::new(), VecDeque::new());
    if !config.masterauth.is_empty() {
        let user = Some(config.masteruser.as_bytes()).filter(|user| !user.is_empty());
        let words: Vec<&[u8]> =
            [Some(b"AUTH".as_slice()), user, Some(&config.masterauth)].into_iter().flatten().collect();
        encode::request(&mut bytes, words.into_iter());
        expected.push_back(Expected::Auth);
    } else if !config.requirepass.is_empty() && node.may_send_requirepass(other) {
        encode::request(&mut bytes, [b"AUTH".as_slice(), &config.requirepass].into_iter());
        expected.push_back(Expected::FallbackAuth);
    }
    bytes.extend(opening_request(job, node.core.nodes().me().id));
    expected.push_back(Expected::Request);
    srv.links.send(link, &bytes);
    let is_export = job.is_export;
    node.transfers.outgoing.push(Outgoing { name, link, is_export, expected, sends_batches: false, data: None });
}

pub(crate) fn on_link_event(srv: &mut Server, name: JobName, event: Event) {
    let Some(is_export) = find(srv, name).map(|outgoing| outgoing.is_export) else { return };
    let other = if is_export { "target" } else { "source" };
    match event {
        Event::Up => {}
        Event::Input(_) => loop {
            match read_message(srv, name) {
                Ok(true) => {}
                Ok(false) => return,
                Err(message) => return fail(srv, name, &message),
            }
        },
        Event::Failed { error, .. } => {
            fail(srv, name, &format!("Unable to connect to {other} node: {}", reason(&error)))
        }
        Event::Closed(_) if is_export => fail(srv, name, CONNECTION_LOST),
        Event::Closed(_) => fail(srv, name, "Connection lost to source"),
    }
}

/// Handles the next reply or signal in the link's input. Returns false if there is no complete one.
fn read_message(srv: &mut Server, name: JobName) -> Result<bool, String> {
    let Some((link, is_handshake)) = find(srv, name).map(|it| (it.link, !it.expected.is_empty())) else {
        return Ok(false);
    };
    let input = srv.links.input(link);
    let mut input = input[..input.len().min(INPUT_MAX)].to_vec();
    let incomplete =
        if input.len() < INPUT_MAX { Ok(false) } else { Err("The other node's reply is too long".to_owned()) };
    if is_handshake {
        let Some(end) = input.iter().position(|byte| *byte == b'\n') else { return incomplete };
        srv.links.take(link, end + 1);
        return on_reply(srv, name, &String::from_utf8_lossy(input[..end].trim_ascii_end())).map(|()| true);
    }
    // The parser reads one request at a time under these limits.
    let (mut batch, limits) = (Batch::default(), Limits { max_bulk: INPUT_MAX as u64, authenticated: false });
    let parsed = request::parse(&mut input, 0, &mut None, limits, &mut batch);
    if batch.is_empty() {
        return if parsed.end == End::NeedMore { incomplete } else { Err("Protocol error from the target".to_owned()) };
    }
    srv.links.take(link, batch.command(0).end as usize);
    let args = Args::in_batch(&input, &batch, 0);
    match args.opt(2).filter(|_| args.is(0, "CLUSTER") && args.is(1, "SYNCSLOTS")).map(Signal::parse) {
        Some(Some(signal)) => _ = update(srv, |core, facts| core.on_migration_signal(facts, name, signal)),
        Some(None) if args.is(2, "CAPA") && args.len() == 4 && args.is(3, "FUNCTIONS") => {
            let mut bytes = Vec::new();
            for library in srv.functions.libraries().iter() {
                let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", &library.code];
                encode::request(&mut bytes, words.into_iter());
            }
            send(srv, name, &bytes);
        }
        Some(None) if args.is(2, "CAPA") => {}
        _ => return Err(format!("Unexpected message from the target: {}", args.get(0).escape_ascii())),
    }
    Ok(true)
}

fn on_reply(srv: &mut Server, name: JobName, line: &str) -> Result<(), String> {
    let Some(outgoing) = find(srv, name) else { return Ok(()) };
    let other = if outgoing.is_export { "target" } else { "source" };
    match (outgoing.expected.pop_front(), line.starts_with('+')) {
        (Some(Expected::Auth), false) => return Err(format!("Failed to AUTH to {other} node: {line}")),
        (Some(Expected::Request), false) => return Err(format!("Received error during handshake to {other}: {line}")),
        (Some(Expected::Request), true) if outgoing.is_export => {
            outgoing.sends_batches = line == BATCHES_ACCEPTED;
            update(srv, |core, facts| core.on_migration_accepted(facts, name));
        }
        // The source connects to this node by itself.
        (Some(Expected::Request), true) => close(srv, name),
        _ => {}
    }
    Ok(())
}

pub(super) fn start_snapshot(srv: &mut Server, name: JobName) {
    let slots = srv.cluster.as_ref().and_then(|node| Some(node.core.migrations.find(name)?.slots.clone()));
    let (Some(slots), Some(batches)) = (slots, find(srv, name).map(|outgoing| outgoing.sends_batches)) else { return };
    let between = srv.between_units().expect("jobs advance only between execution units");
    let started = slot_snapshot::start(srv, &between, name, &slots, batches)
        .and_then(|pipe| Ok((srv.net.add_fd(pipe.as_raw_fd(), Route::SlotPipe)?, pipe)));
    match (started, find(srv, name)) {
        (Ok((token, pipe)), Some(outgoing)) => {
            debug_assert!(outgoing.data.is_none(), "a second fork discards the buffered writes");
            outgoing.data = Some(Data {
                slots,
                pipe: Some((pipe, token)),
                is_child_running: true,
                blocks: VecDeque::new(),
                buffered: 0,
                selected: None,
                can_send_more: false,
                over_soft_limit_since: None,
                renamed_command: None,
            });
            srv.refresh_effect_mask();
        }
        (Ok(_), None) => {}
        (Err(error), _) => fail(srv, name, &format!("Failed to start snapshot: {}", reason(&error))),
    }
}

/// Handles the exit of a job's child process.
pub(crate) fn on_snapshot_exit(srv: &mut Server, name: JobName, succeeded: bool, cow_bytes: u64) {
    match find(srv, name).and_then(|outgoing| outgoing.data.as_mut()) {
        Some(data) if succeeded => {
            (data.is_child_running, data.can_send_more) = (false, true);
            update(srv, |core, _| core.migrations.record_cow_size(name, cow_bytes));
        }
        Some(_) => fail(srv, name, "Failed to perform snapshot"),
        None => {}
    }
}

/// Returns true if an export needs the commands that are propagated.
#[inline]
pub(crate) fn needs_writes(srv: &Server) -> bool {
    srv.cluster.as_ref().is_some_and(|node| node.transfers.outgoing.iter().any(|outgoing| outgoing.data.is_some()))
}

/// Returns the bytes of buffered writes, which like a replica's do not count toward `maxmemory`.
pub(crate) fn buffer_memory(srv: &Server) -> usize {
    let all = srv.cluster.iter().flat_map(|node| &node.transfers.outgoing);
    all.filter_map(|outgoing| Some(outgoing.data.as_ref()?.buffered + srv.links.memory(outgoing.link))).sum()
}

/// Buffers each command in `ops` for the export of its slot. The target hides the slots, so the commands of a
/// transaction need not arrive together.
#[cold]
pub(crate) fn feed(srv: &mut Server, ops: &PropagationBuffer) {
    let Some(node) = &mut srv.cluster else { return };
    let mut spans = Vec::new();
    for op in ops.iter() {
        split_command(op.bytes, &mut spans);
        let args = Args::new(op.bytes, &spans);
        if args.is(0, "EXISTS") && is_marker(args) {
            continue;
        }
        let mut all = node.transfers.outgoing.iter_mut().filter_map(|outgoing| outgoing.data.as_mut());
        let Ok(command_id) = srv.registry.lookup(args) else {
            all.for_each(|data| data.renamed_command = Some(args.get(0).escape_ascii().to_string()));
            continue;
        };
        let Some(slot) = srv.registry.keys_of(command_id, args).first().map(|key| Slot::of(key)) else { continue };
        // The deletion of slots that the target has taken over may begin before the job has ended.
        if !node.core.owners().is_own(slot) {
            continue;
        }
        let Some(data) = all.find(|data| data.slots.has(slot)) else { continue };
        if data.selected.replace(op.db) != Some(op.db) {
            let mut select = Vec::new();
            encode::request(&mut select, [b"SELECT".as_slice(), op.db.0.to_string().as_bytes()].into_iter());
            data.append(&select);
        }
        data.append(op.bytes);
    }
}

/// Finds the arguments of the first command in `bytes`, which this server has encoded.
fn split_command(bytes: &[u8], spans: &mut Vec<Span>) {
    let header = |at: usize| {
        let digits = bytes[at + 1..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (num::parse_u64(&bytes[at + 1..][..digits]).unwrap_or(0) as usize, at + digits + 3)
    };
    let (count, mut at) = header(0);
    spans.clear();
    for _ in 0..count {
        let (len, start) = header(at);
        spans.push(Span { at: start as u32, len: len as u32 });
        at = start + len + 2;
    }
}

/// Sends commands after all data so far, if the job has an outgoing connection.
pub(super) fn send(srv: &mut Server, name: JobName, bytes: &[u8]) {
    match find(srv, name).filter(|outgoing| outgoing.is_export) {
        Some(Outgoing { data: Some(data), .. }) => data.append(bytes),
        Some(&mut Outgoing { link, .. }) => srv.links.send(link, bytes),
        None => {}
    }
}

/// Forwards the data of all exports, and fails those that miss a write or exceed a replica's output buffer limit.
pub(super) fn send_data(srv: &mut Server) {
    let Some(node) = &mut srv.cluster else { return };
    let (limit, now) = (srv.config.client_output_buffer_limit[ClientClass::Replica.index()], srv.clock.mono_ms());
    let hard = srv.replication.backlog.output_limit(limit.hard);
    let mut failures = Vec::new();
    for Outgoing { name, link, data, .. } in &mut node.transfers.outgoing {
        let Some(data) = data else { continue };
        if let Some(command) = data.renamed_command.take() {
            failures.push((*name, format!("A write needs the command {command}, which rename-command has changed")));
            continue;
        }
        match data.forward(&mut srv.links, *link) {
            Ok(false) => {}
            Ok(true) => {
                data.pipe.take().into_iter().for_each(|(pipe, token)| srv.net.remove_fd(pipe.as_raw_fd(), token));
                data.can_send_more = true;
            }
            Err(error) => failures.push((*name, format!("Failed to read the snapshot: {}", reason(&error)))),
        }
        let buffered = data.buffered as u64;
        let since = data.over_soft_limit_since.unwrap_or(now);
        data.over_soft_limit_since = (limit.soft > 0 && buffered >= limit.soft).then_some(since);
        let is_over_soft = data.over_soft_limit_since.is_some() && now.since(since) as u64 / 1000 > limit.soft_seconds;
        if is_over_soft || hard > 0 && buffered >= hard {
            let why = "the buffered writes exceed the client-output-buffer-limit of replicas";
            failures.push((*name, format!("Connection lost to target: {why}")));
        }
    }
    failures.into_iter().for_each(|(name, message)| fail(srv, name, &message));
}

pub(super) fn report(srv: &Server, name: JobName, progress: &mut Progress) {
    progress.can_fork = srv.persistence.can_fork();
    let mut all = srv.cluster.iter().flat_map(|node| &node.transfers.outgoing);
    if let Some(Outgoing { link, data: Some(data), .. }) = all.find(|outgoing| outgoing.name == name) {
        progress.is_snapshot_sent = data.is_snapshot_sent();
        progress.unsent = (data.buffered + srv.links.unsent(*link)) as u64;
    }
}

pub(super) fn close(srv: &mut Server, name: JobName) {
    let Some(all) = srv.cluster.as_mut().map(|node| &mut node.transfers.outgoing) else { return };
    let Some(at) = all.iter().position(|outgoing| outgoing.name == name) else { return };
    let outgoing = all.remove(at);
    srv.links.close(&mut srv.net, outgoing.link);
    slot_snapshot::stop(srv, name);
    if let Some((pipe, token)) = outgoing.data.and_then(|data| data.pipe) {
        srv.net.remove_fd(pipe.as_raw_fd(), token);
    }
    srv.refresh_effect_mask();
}
