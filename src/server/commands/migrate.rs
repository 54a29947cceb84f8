//! MIGRATE: atomically moves keys to another server.
//!
//! Keys are sent as RESTORE commands over a cached connection and are deleted once the target confirms them.
//!
//! Invariants: the event loop blocks during the transfer, for at most the given timeout per step, and serves only the
//! cluster bus. A key is deleted only after its own confirmation, and replicas receive a DEL of exactly those keys. A
//! request is retried once on a new connection, and only if no key was answered. A payload that the target cannot read
//! is sent again in Valkey's format, if the value has one.
//!
//! Counterpart in C Redis: `migrateCommand`, `migrateGetSocket`.

use std::collections::HashMap;
use std::io::{self, BufReader, ErrorKind, Write};
use std::time::Duration;

use redstart_base::resp::reader::{self, Element};
use redstart_base::resp::{Argv, encode};
use redstart_coordination::cluster::Slot;
use redstart_os::net::tls::Connector;
use redstart_store::call::{Args, Call, CmdError, CmdResult, RemovalMark};
use redstart_store::command::spec::*;
use redstart_store::keyspace::{ValueBuf, event};
use redstart_store::rdb::{View, dump_for_valkey, dump_payload};

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::runtime::links::blocking::{BlockingConnection, BlockingIo, IdleCallback};

pub const COMMANDS: &[ServerCommand] = &[MIGRATE];

const MOVED: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE);

pub const MIGRATE: ServerCommand = Command::new(
    migrate as ServerHandler,
    Spec {
        name: "migrate",
        arity: -6,
        flags: WRITE.or(MOVABLEKEYS),
        keys: &[
            KeySpec::one(3, MOVED),
            KeySpec {
                begin: Begin::Keyword { word: "KEYS", from: -2 },
                find: Find::Range { last: -1, step: 1, limit: 0 },
                flags: MOVED.or(KeyFlags::INCOMPLETE),
            },
        ],
        acl: Categories::KEYSPACE.or(Categories::DANGEROUS),
        group: Group::Generic,
        since: "2.6.0",
        complexity: "A DUMP and a DEL on the source and a RESTORE on the target for each key, plus O(N) to transfer N bytes.",
        summary: "Moves keys to another server.",
        syntax: "host port <key|empty-string> destination-db timeout:integer [COPY] [REPLACE] \
                 [<AUTH password|AUTH2 username password>] [KEYS key ...]",
        tips: &["nondeterministic_output"],
        history: &[
            ("3.0.0", "New options: `COPY` and `REPLACE`."),
            ("3.0.6", "New option: `KEYS`."),
            ("4.0.7", "New option: `AUTH`."),
            ("6.0.0", "New option: `AUTH2`."),
        ],
        undo: Undo::RecordedAs(&["DEL"]),
        ..Spec::BASE
    },
);

/// Maximum number of cached connections, and their idle timeout in microseconds.
const CACHED_CONNECTIONS_MAX: usize = 64;
const IDLE_TIMEOUT_US: u64 = 10_000_000;
/// Timeout used when the timeout argument of MIGRATE is zero or negative.
const DEFAULT_TIMEOUT_MS: u64 = 1000;
/// Serializing a payload of at least this many bytes is slow, so MIGRATE handles pending cluster bus messages
/// afterwards.
const LARGE_PAYLOAD: usize = 1 << 20;
/// Maximum size of a reply from the target. RESTORE replies with a single line.
const REPLY_MAX: usize = 16 * 1024;

/// A connection to the target server of MIGRATE.
struct Peer {
    stream: BlockingConnection,
    /// The database selected on the target, if known.
    db: Option<i64>,
    used_us: u64,
}

/// Cached connections to MIGRATE targets, by host and port.
#[derive(Default)]
pub struct Migrations {
    peers: HashMap<(Vec<u8>, Vec<u8>), Peer>,
}

impl Migrations {
    /// Returns the number of cached connections.
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    /// Closes idle connections. Called from cron.
    pub fn close_idle(&mut self, now_us: u64) {
        self.peers.retain(|_, peer| now_us.saturating_sub(peer.used_us) <= IDLE_TIMEOUT_US);
    }

    fn keep(&mut self, target: (Vec<u8>, Vec<u8>), peer: Peer, now_us: u64) {
        if self.peers.len() >= CACHED_CONNECTIONS_MAX {
            let oldest = self.peers.iter().min_by_key(|(_, peer)| peer.used_us).map(|(target, _)| target.clone());
            oldest.and_then(|target| self.peers.remove(&target));
        }
        self.peers.insert(target, Peer { used_us: now_us, ..peer });
    }
}

fn connect(
    (host, port): &(Vec<u8>, Vec<u8>),
    tls: Option<&Connector>,
    timeout: Duration,
    while_waiting: IdleCallback<'_>,
) -> io::Result<Peer> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let port: u16 = text(port).trim().parse().map_err(|_| io::Error::from(ErrorKind::InvalidInput))?;
    let stream = BlockingConnection::open((&text(host), port), tls, timeout, while_waiting)?;
    Ok(Peer { stream, db: None, used_us: 0 })
}

/// Reads one reply. Returns its message if it is an error, otherwise `None`.
fn read_error_reply(stream: &mut BufReader<BlockingIo<'_>>) -> io::Result<Option<Vec<u8>>> {
    let reply = reader::read(stream, REPLY_MAX)?;
    match reader::next(&reply) {
        Ok(Some((Element::Error(text), _))) => Ok(Some(text.to_vec())),
        _ => Ok(None),
    }
}

/// The parsed arguments of MIGRATE.
struct MigrateArgs<'a> {
    target: (Vec<u8>, Vec<u8>),
    db: i64,
    timeout: Duration,
    copy: bool,
    replace: bool,
    /// The AUTH command to send, or empty if no credentials were given.
    auth: Vec<&'a [u8]>,
    keys: Vec<&'a [u8]>,
}

impl<'a> MigrateArgs<'a> {
    fn parse(args: Args<'a>) -> Result<MigrateArgs<'a>, CmdError> {
        let (mut copy, mut replace, mut auth, mut keys) = (false, false, Vec::new(), vec![args.get(3)]);
        let mut at = 6;
        while at < args.len() {
            let remaining = args.len() - at - 1;
            if args.is(at, "COPY") {
                copy = true;
            } else if args.is(at, "REPLACE") {
                replace = true;
            } else if args.is(at, "AUTH") && remaining >= 1 {
                auth = vec![b"AUTH", args.get(at + 1)];
                at += 1;
            } else if args.is(at, "AUTH2") && remaining >= 2 {
                auth = vec![b"AUTH", args.get(at + 1), args.get(at + 2)];
                at += 2;
            } else if args.is(at, "KEYS") {
                if !args.get(3).is_empty() {
                    return Err(CmdError::Fixed(
                        "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string",
                    ));
                }
                keys = args.from(at + 1).collect();
                break;
            } else {
                return Err(CmdError::Syntax);
            }
            at += 1;
        }
        let timeout = u64::try_from(args.int(5)?).ok().filter(|ms| *ms > 0).unwrap_or(DEFAULT_TIMEOUT_MS);
        let target = (args.get(1).to_vec(), args.get(2).to_vec());
        Ok(MigrateArgs { target, db: args.int(4)?, timeout: Duration::from_millis(timeout), copy, replace, auth, keys })
    }
}

/// The outcome of one attempt to send the keys to the MIGRATE target.
#[derive(Default)]
struct Attempt {
    /// The error reply to AUTH or SELECT, if any. In that case no key was stored in the intended database.
    setup_error: Option<Vec<u8>>,
    /// The reply for each key answered so far: an error message, or `None` if the target stored the key.
    replies: Vec<Option<Vec<u8>>>,
    failed: Option<Failure>,
}

impl Attempt {
    /// Returns the target's first error reply. An AUTH or SELECT error is ignored if the connection then failed before
    /// any key was answered.
    fn first_error(&self) -> Option<&Vec<u8>> {
        let setup_error = self.setup_error.as_ref().filter(|_| self.failed.is_none() || !self.replies.is_empty());
        setup_error.or_else(|| self.replies.iter().flatten().next())
    }
}

struct Failure {
    error: io::Error,
    operation: &'static str,
}

impl Failure {
    fn is_timeout(&self) -> bool {
        self.error.kind() == ErrorKind::TimedOut
    }

    fn message(&self) -> CmdError {
        CmdError::text(format!("IOERR error or timeout {} to target instance", self.operation))
    }
}

fn migrate(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let options = MigrateArgs::parse(call.args)?;
    if srv.ldb.is_child {
        return Err(CmdError::Fixed(
            "ERR MIGRATE is not allowed in a forked debugging session, because it would really move the keys",
        ));
    }
    let (found, restores) =
        encode_restores(srv, &options, &options.keys, |view, compress| Some(dump_payload(view, compress)), call);
    let keys: Vec<&[u8]> = found.into_iter().map(|at| options.keys[at]).collect();
    if keys.is_empty() {
        call.reply.status("NOKEY");
        return Ok(());
    }
    let mut may_retry = true;
    let attempt = loop {
        let kept = srv.migrations.peers.remove(&options.target);
        let tls = srv.tls.connector.clone().filter(|_| srv.config.tls_cluster);
        // Keep serving the cluster bus while blocked, or other nodes would mark this one as failing.
        let mut while_waiting = || srv.serve_bus(Duration::ZERO);
        let peer = kept.map_or_else(|| connect(&options.target, tls.as_ref(), options.timeout, &mut while_waiting), Ok);
        let mut peer = peer.map_err(|_| CmdError::Fixed("IOERR error or timeout connecting to the client"))?;
        let mut attempt = exchange(&mut peer, &options, &restores, keys.len(), &mut while_waiting);
        retry_in_valkey_format(srv, &mut peer, &options, &keys, &mut attempt, call);
        let Some(failure) = &attempt.failed else {
            srv.migrations.keep(options.target.clone(), peer, srv.clock.mono_us());
            break attempt;
        };
        // The target may have closed the cached connection earlier. It has then received no key, so retry once on a new
        // connection.
        if attempt.replies.is_empty() && may_retry && !failure.is_timeout() {
            may_retry = false;
            continue;
        }
        break attempt;
    };
    if !options.copy {
        let moved =
            keys.iter().zip(&attempt.replies).filter(|(_, error)| attempt.setup_error.is_none() && error.is_none());
        delete_migrated(srv, &moved.map(|(key, _)| *key).collect::<Vec<_>>(), call);
    }
    if let Some(text) = attempt.first_error() {
        return Err(CmdError::text([b"ERR Target instance replied with error: ", text.as_slice()].concat()));
    }
    match attempt.failed {
        Some(failure) => Err(failure.message()),
        None => {
            call.reply.ok();
            Ok(())
        }
    }
}

/// Encodes a RESTORE command for each key that exists and that `dump` can serialize. Returns the indexes of those keys
/// and the encoded commands.
fn encode_restores(
    srv: &mut Server,
    options: &MigrateArgs<'_>,
    keys: &[&[u8]],
    dump: impl Fn(View<'_>, bool) -> Option<Vec<u8>>,
    call: &mut Call<'_>,
) -> (Vec<usize>, Vec<u8>) {
    let compress = srv.config.rdbcompression;
    let name: &[u8] = if srv.ks.settings.cluster { b"RESTORE-ASKING" } else { b"RESTORE" };
    let (mut found, mut out) = (Vec::new(), Vec::new());
    for (index, key) in keys.iter().enumerate() {
        let now = call.now;
        let Some(entry) = srv.ks.read(key, call) else { continue };
        let ttl = entry.expires_at().map_or(0, |at| at.since(now).max(1)).to_string();
        let Some(payload) = dump(entry.view(&mut ValueBuf::new()), compress) else { continue };
        let mut words = vec![name, key, ttl.as_bytes(), &payload];
        if options.replace {
            words.push(b"REPLACE");
        }
        encode::request(&mut out, words.into_iter());
        found.push(index);
        if payload.len() >= LARGE_PAYLOAD {
            srv.serve_bus(Duration::ZERO);
        }
    }
    (found, out)
}

/// The error returned by a target that does not support the payload's RDB version.
const BAD_PAYLOAD_ERROR: &[u8] = b"ERR DUMP payload version or checksum are wrong";

/// Resends the keys whose DUMP payload the target rejected, this time serialized in Valkey's format.
fn retry_in_valkey_format(
    srv: &mut Server,
    peer: &mut Peer,
    options: &MigrateArgs<'_>,
    keys: &[&[u8]],
    attempt: &mut Attempt,
    call: &mut Call<'_>,
) {
    let is_unread = |at: &usize| attempt.replies[*at].as_deref() == Some(BAD_PAYLOAD_ERROR);
    let unread: Vec<usize> = (0..attempt.replies.len()).filter(is_unread).collect();
    if unread.is_empty() || attempt.failed.is_some() || attempt.setup_error.is_some() {
        return;
    }
    let again: Vec<&[u8]> = unread.iter().map(|at| keys[*at]).collect();
    let (found, restores) = encode_restores(srv, options, &again, dump_for_valkey, call);
    if found.is_empty() {
        return;
    }
    let second = exchange(peer, options, &restores, found.len(), &mut || srv.serve_bus(Duration::ZERO));
    for (at, answer) in found.into_iter().zip(second.replies) {
        attempt.replies[unread[at]] = answer;
    }
    (attempt.setup_error, attempt.failed) = (second.setup_error, second.failed);
}

/// Sends AUTH and SELECT if needed, then the RESTORE commands, and reads the replies.
fn exchange(
    peer: &mut Peer,
    options: &MigrateArgs<'_>,
    restores: &[u8],
    count: usize,
    while_waiting: IdleCallback<'_>,
) -> Attempt {
    let mut attempt = Attempt::default();
    let mut head = Vec::new();
    if !options.auth.is_empty() {
        encode::request(&mut head, options.auth.iter().copied());
    }
    let selects = peer.db != Some(options.db);
    if selects {
        encode::request(&mut head, [b"SELECT".as_slice(), options.db.to_string().as_bytes()].into_iter());
    }
    let mut stream = peer.stream.io(options.timeout, while_waiting);
    let sent = stream.write_all(&head).and_then(|()| stream.write_all(restores));
    if let Err(error) = sent {
        attempt.failed = Some(Failure { error, operation: "writing" });
        return attempt;
    }
    let mut answers = BufReader::new(stream);
    let before = usize::from(!options.auth.is_empty()) + usize::from(selects);
    for n in 0..before + count {
        match read_error_reply(&mut answers) {
            Ok(refusal) if n < before => attempt.setup_error = attempt.setup_error.or(refusal),
            Ok(refusal) => attempt.replies.push(refusal),
            Err(error) => {
                attempt.failed = Some(Failure { error, operation: "reading" });
                return attempt;
            }
        }
    }
    drop(answers);
    peer.db = attempt.setup_error.is_none().then_some(options.db);
    attempt
}

/// Deletes the migrated keys and propagates their deletion.
fn delete_migrated(srv: &mut Server, keys: &[&[u8]], call: &mut Call<'_>) {
    let Some(first) = keys.first() else { return };
    let mut argv = Argv::new();
    argv.push(b"DEL");
    for key in keys {
        srv.ks.delete_migrated(key, call);
        call.modified(key, event::DEL, 1);
        argv.push(key);
    }
    call.replicate_argv(argv);
    // The keys of another slot leave the cluster, which may be a mistake.
    if srv.cluster.as_ref().is_some_and(|node| node.is_slot_open(Slot::of(first))) {
        call.fx.mark_removal(RemovalMark::Migration);
    }
}
