//! MIGRATE: moving keys to another server, atomically for whoever asks either of them.
//!
//! *Duty:* send the keys as RESTORE over a connection that is kept for a while, and delete what the other side has
//! confirmed. *Does not know:* the format of a value (`rdb`). *Invariants:* the loop stands still meanwhile, for the
//! given time at most with each step, and only the bus of a cluster is served; a key is deleted only after its own confirmation; what travels to replicas is a
//! DEL of just those keys. A request is sent again, once, over a new connection, only if nothing of it was answered. A
//! payload that the other side could not read goes there once more in the form of Valkey, if there is one.
//! *Counterpart in C Redis:* `migrateCommand`, `migrateGetSocket`.

use std::collections::HashMap;
use std::io::{self, BufReader, ErrorKind, Write};
use std::time::Duration;

use super::{ServerCommand, ServerHandler};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::{EntryRef, event};
use crate::net::tls::Connector;
use crate::rdb::{View, dump_for_valkey, dump_payload};
use crate::resp::reader::{self, Element};
use crate::resp::{Argv, encode};
use crate::server::Server;
use crate::server::links::blocking::{BlockingConnection, BlockingIo, IdleCallback};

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
        complexity: "A DUMP and a DEL here and a RESTORE there for each key, and O(N) to send N bytes.",
        summary: "Moves keys to another server.",
        syntax: "host port <key|empty-string> destination-db timeout:integer [COPY] [REPLACE] \
                 [<AUTH password|AUTH2 username password>] [KEYS key ...]",
        tips: &["nondeterministic_output"],
        history: &[
            ("3.0.0", "Added the `COPY` and `REPLACE` options."),
            ("3.0.6", "Added the `KEYS` option."),
            ("4.0.7", "Added the `AUTH` option."),
            ("6.0.0", "Added the `AUTH2` option."),
        ],
        ..Spec::BASE
    },
);

/// Connections kept, and for how long without use.
const CACHED_CONNECTIONS_MAX: usize = 64;
const IDLE_TIMEOUT_US: u64 = 10_000_000;
/// Where the timeout makes no sense.
const DEFAULT_TIMEOUT_MS: u64 = 1000;
/// Behind a payload of so many bytes the bus of a cluster has a turn.
const LARGE_PAYLOAD: usize = 1 << 20;
/// A reply to RESTORE is one line; nobody needs more of it.
const REPLY_MAX: usize = 16 * 1024;

/// A connection to another server.
struct Peer {
    stream: BlockingConnection,
    /// The database selected there, if that is known.
    db: Option<i64>,
    used_us: u64,
}

/// Connections to other servers, by host and port.
#[derive(Default)]
pub struct Migrations {
    peers: HashMap<(Vec<u8>, Vec<u8>), Peer>,
}

impl Migrations {
    /// How many connections are kept.
    pub fn len(&self) -> usize {
        self.peers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// Part of cron: closes what was not used lately.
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

/// One answer: the text of an error, or none.
fn read_error_reply(stream: &mut BufReader<BlockingIo<'_>>) -> io::Result<Option<Vec<u8>>> {
    let reply = reader::read(stream, REPLY_MAX)?;
    match reader::next(&reply) {
        Ok(Some((Element::Error(text), _))) => Ok(Some(text.to_vec())),
        _ => Ok(None),
    }
}

/// What was asked for.
struct MigrateArgs<'a> {
    target: (Vec<u8>, Vec<u8>),
    db: i64,
    timeout: Duration,
    copy: bool,
    replace: bool,
    /// AUTH with its arguments, if there are any.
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

/// How far an attempt got.
#[derive(Default)]
struct Attempt {
    /// The error that AUTH or SELECT was answered with: then no key was stored where it should be.
    setup_error: Option<Vec<u8>>,
    /// The same for each key answered for. Without one the other side has it now.
    replies: Vec<Option<Vec<u8>>>,
    failed: Option<Failure>,
}

impl Attempt {
    /// The first error that the other side answered with. An answer to AUTH or SELECT alone says nothing of the keys.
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
            "ERR MIGRATE would really move keys, and this session changes only a copy of them",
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
        // A node of a cluster that is silent is held for dead.
        let mut while_waiting = || srv.serve_bus(Duration::ZERO);
        let peer = kept.map_or_else(|| connect(&options.target, tls.as_ref(), options.timeout, &mut while_waiting), Ok);
        let mut peer = peer.map_err(|_| CmdError::Fixed("IOERR error or timeout connecting to the client"))?;
        let mut attempt = exchange(&mut peer, &options, &restores, keys.len(), &mut while_waiting);
        retry_in_valkey_format(srv, &mut peer, &options, &keys, &mut attempt, call);
        let Some(failure) = &attempt.failed else {
            srv.migrations.keep(options.target.clone(), peer, srv.clock.mono_us());
            break attempt;
        };
        // A connection that was kept may have been closed by the other side: then nothing has happened.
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

/// A RESTORE for each key that is there and has a payload of this kind, and which they are.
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
        let Some((view, at)) = srv.ks.read(key, call).map(|entry: EntryRef<'_>| (entry.view(), entry.expires_at()))
        else {
            continue;
        };
        let ttl = at.map_or(0, |at| at.since(now).max(1)).to_string();
        let Some(payload) = dump(view, compress) else { continue };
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

/// What those answer who do not know the version of a payload.
const BAD_PAYLOAD_ERROR: &[u8] = b"ERR DUMP payload version or checksum are wrong";

/// Sends once more what the other side could not read, if there is a form for a Valkey.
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

/// Sends everything and reads the answers.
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

/// Deletes keys that are elsewhere now.
fn delete_migrated(srv: &mut Server, keys: &[&[u8]], call: &mut Call<'_>) {
    if keys.is_empty() {
        return;
    }
    let mut argv = Argv::new();
    argv.push(b"DEL");
    for key in keys {
        srv.ks.delete(key, call);
        call.modified(key, event::DEL, 1);
        argv.push(key);
    }
    call.replicate_argv(argv);
}
