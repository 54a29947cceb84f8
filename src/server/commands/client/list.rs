//! CLIENT LIST and CLIENT INFO: formats a client as one line of text.
//!
//! The fields of Redis 7.2 come first, in their order, followed by those added in Redis 8, so parsers written for Redis
//! 7.0 keep working. Output is kept in a single buffer here but is reported the way Redis stores it, which is what
//! limits and monitoring tools rely on: the first 16 KiB as `obl`, and the rest as `oll` blocks totaling `omem` bytes.
//!
//! Counterpart in C Redis: `catClientInfoString`, `getClientMemoryUsage`.

use std::net::SocketAddr;

use redstart_base::num;
use redstart_base::resp::Proto;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::log::user_data;
use redstart_store::call::{Call, ClientId, ClientIndex, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::config::Config;

use super::filter::{self, Filter};
use super::tracking::redirect_of;
use super::{ADMIN_SPEC, USER_SPEC, command, parse_int};
use crate::Server;
use crate::client::{Client, FIXED_OUTPUT, Flags as ClientFlags, Memory};
use crate::commands::ServerCommand;

pub const LIST: ServerCommand = command(
    list,
    Spec {
        name: "client|list",
        arity: -2,
        since: "2.4.0",
        complexity: "O(N) for N connected clients.",
        summary: "Lists client connections.",
        syntax: "[ID client-id ...] [TYPE <NORMAL|MASTER|REPLICA|PUBSUB>] [USER username] [ADDR ip:port] [LADDR ip:port] [SKIPME <YES|NO>] [MAXAGE maxage] [NAME name] [IDLE idle] [FLAGS flags] [LIB-NAME lib-name] [LIB-VER lib-ver] [DB db] [CAPA capa] [IP ip] [NOT-TYPE <NORMAL|MASTER|REPLICA|PUBSUB>] [NOT-ID not-client-id ...] [NOT-USER not-username] [NOT-ADDR ip:port] [NOT-LADDR ip:port] [NOT-NAME not-name] [NOT-FLAGS not-flags] [NOT-LIB-NAME not-lib-name] [NOT-LIB-VER not-lib-ver] [NOT-DB not-db] [NOT-CAPA not-capa] [NOT-IP not-ip]",
        tips: &["nondeterministic_output"],
        history: &[
            ("2.8.12", "New field: `id`."),
            ("5.0.0", "New filter: `TYPE`."),
            ("6.0.0", "New field: `user`."),
            ("6.2.0", "New fields: `argv-mem`, `tot-mem`, `laddr` and `redir`. New filter: `ID`."),
            ("8.1.0", "Added the same filters as for `CLIENT KILL`, as in Valkey."),
        ],
        ..ADMIN_SPEC
    },
);

fn list(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let mut shown: Vec<(ClientId, ClientIndex)> = Vec::new();
    let only_ids = call.args.is(2, "ID") && (3..call.args.len()).all(|i| filter::word(call.args, i).is_none());
    if call.args.len() > 3 && only_ids {
        for arg in call.args.from(3) {
            let id = parse_int(arg, "ERR Invalid client ID")?;
            let id = ClientId(u64::try_from(id).unwrap_or_default());
            shown.extend(srv.clients.by_id(id).map(|client_index| (id, client_index)));
        }
    } else {
        let filter = Filter::parse(srv, call.args, 2, false)?;
        let matched = filter.matching_indexes(srv, call.caller.client.index);
        shown.extend(matched.into_iter().map(|client_index| (srv.clients[client_index].id, client_index)));
        // Client table indexes are reused, so sort by id to list clients in connection order.
        shown.sort();
    }
    shown.iter().for_each(|(_, client_index)| srv.clients[*client_index].cache_addrs());
    let mut text = Vec::with_capacity(LINE_CAPACITY * shown.len());
    shown.iter().for_each(|(_, client_index)| line(srv, *client_index, memory(srv, *client_index, call), &mut text));
    call.reply.verbatim("txt", &text);
    Ok(())
}

/// Bytes reserved per line of CLIENT LIST output, enough for most lines.
const LINE_CAPACITY: usize = 512;

pub const INFO: ServerCommand = command(
    info,
    Spec {
        name: "client|info",
        arity: 2,
        since: "6.2.0",
        summary: "Returns information about the current connection.",
        tips: &["nondeterministic_output"],
        ..USER_SPEC
    },
);

fn info(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let mut text = Vec::new();
    let client_index = call.caller.client.index;
    srv.clients[client_index].cache_addrs();
    line(srv, client_index, memory(srv, client_index, call), &mut text);
    call.reply.verbatim("txt", &text);
    Ok(())
}

pub(super) fn seconds_since(clock: &Clock, then_ms: u64) -> u64 {
    (clock.mono_us() / 1000).saturating_sub(then_ms) / 1000
}

/// Returns the client's remote address as CLIENT LIST shows it.
pub fn peer(srv: &Server, client: &Client) -> String {
    address(&srv.config, client, client.addrs().peer)
}

/// Returns the client's local address as CLIENT LIST shows it.
pub(super) fn local(srv: &Server, client: &Client) -> String {
    address(&srv.config, client, client.local_addr())
}

fn address(config: &Config, client: &Client, address: Option<SocketAddr>) -> String {
    match address {
        _ if client.stream.is_unix() => format!("{}:0", config.unixsocket),
        Some(address) => address.to_string(),
        None => "?:0".to_owned(),
    }
}

pub(super) fn flag_letters(client: &Client) -> String {
    let letters = [
        (ClientFlags::REPLICA, 'S'),
        (ClientFlags::MASTER, 'M'),
        (ClientFlags::MONITOR, 'O'),
        (ClientFlags::SUBSCRIBED, 'P'),
        (ClientFlags::MULTI, 'x'),
        (ClientFlags::BLOCKED, 'b'),
        (ClientFlags::TRACKING, 't'),
        (ClientFlags::TRACKING_BROKEN, 'R'),
        (ClientFlags::TRACKING_BCAST, 'B'),
        (ClientFlags::DIRTY_CAS, 'd'),
        (ClientFlags::CLOSE_AFTER_REPLY, 'c'),
        (ClientFlags::CLOSE_ASAP, 'A'),
        (ClientFlags::UNIX_SOCKET, 'U'),
        (ClientFlags::READONLY, 'r'),
        (ClientFlags::NO_EVICT, 'e'),
        (ClientFlags::NO_TOUCH, 'T'),
        (ClientFlags::IMPORT_SOURCE, 'I'),
        (ClientFlags::IMPORT, 'i'),
    ];
    let set = letters.iter().filter(|(flag, _)| client.flags.intersects(*flag));
    let text: String = set.map(|(_, letter)| *letter).chain(client.is_suspended().then_some('w')).collect();
    if text.is_empty() { "N".to_owned() } else { text }
}

/// Returns a client's memory usage. The calling client's input and reply buffers are moved out while its command runs,
/// so their sizes come from `call`.
fn memory(srv: &Server, client_index: ClientIndex, call: &Call<'_>) -> Memory {
    let memory = srv.client_memory(client_index);
    if client_index != call.caller.client.index {
        return memory;
    }
    Memory {
        input: srv.exec.input_len,
        argv: call.args.total_len(),
        reply: call.reply.capacity(),
        reply_used: call.reply.len().min(call.reply.capacity()),
        ..memory
    }
}

/// Returns the CLIENT INFO line of a client whose request was denied, for the ACL log. `argv` is the size of its
/// arguments.
pub fn denied_client_info(srv: &Server, client_index: ClientIndex, argv: usize) -> String {
    info_string(srv, client_index, Memory { input: srv.exec.input_len, argv, ..srv.client_memory(client_index) })
}

impl Server {
    /// Returns the CLIENT INFO line of a client, for log messages.
    pub fn describe(&self, client_index: ClientIndex) -> String {
        let line = info_string(self, client_index, self.client_memory(client_index));
        let redact = |field: &str| match field.split_once('=') {
            Some((name @ ("name" | "user"), value)) => format!("{name}={}", user_data(value)),
            _ => field.to_owned(),
        };
        line.split(' ').map(redact).collect::<Vec<_>>().join(" ")
    }
}

fn info_string(srv: &Server, client_index: ClientIndex, memory: Memory) -> String {
    let mut text = Vec::new();
    line(srv, client_index, memory, &mut text);
    String::from_utf8_lossy(text.trim_ascii_end()).into_owned()
}

/// A writer for the `name=value` fields of a line. It avoids `format!`, which is 1.6 times slower, because metrics
/// exporters list all clients frequently.
struct Fields<'t>(&'t mut Vec<u8>);

impl Fields<'_> {
    fn text(&mut self, name: &str, value: &[u8]) {
        [name.as_bytes(), b"=", value, b" "].into_iter().for_each(|part| self.0.extend_from_slice(part));
    }

    fn number(&mut self, name: &str, value: impl TryInto<i64>) {
        let value = value.try_into().unwrap_or(i64::MAX);
        self.text(name, num::format_i64(value, &mut [0; num::MAX_DECIMAL_LEN]));
    }
}

fn line(srv: &Server, client_index: ClientIndex, memory: Memory, text: &mut Vec<u8>) {
    let client = &srv.clients[client_index];
    let names = client.names.as_deref();
    let subscriptions = client.subscriptions.as_ref();
    let (sub, psub, ssub) =
        subscriptions.map_or((0, 0, 0), |s| (s.channels.len(), s.pattern_count(), s.shard_channels.len()));
    let multi = match &client.transaction {
        _ if !client.flags.contains(ClientFlags::MULTI) => -1,
        None => 0,
        Some(transaction) => transaction.queue.len() as i64,
    };
    let mut fields = Fields(text);
    fields.number("id", client.id.0);
    fields.text("addr", peer(srv, client).as_bytes());
    fields.text("laddr", local(srv, client).as_bytes());
    fields.number("fd", client.stream.fd());
    fields.text("name", client.name());
    fields.number("age", seconds_since(&srv.clock, client.created_ms));
    fields.number("idle", seconds_since(&srv.clock, client.last_seen_ms));
    fields.text("flags", flag_letters(client).as_bytes());
    fields.number("db", client.db.0);
    fields.number("sub", sub);
    fields.number("psub", psub);
    fields.number("ssub", ssub);
    fields.number("multi", multi);
    fields.number("qbuf", memory.input);
    fields.number("qbuf-free", memory.input_free);
    fields.number("argv-mem", memory.argv);
    fields.number("multi-mem", memory.queued);
    fields.number("rbs", memory.reply);
    fields.number("rbp", memory.reply_used);
    fields.number("obl", memory.unsent.min(FIXED_OUTPUT));
    fields.number("oll", client.output_blocks());
    fields.number(
        "omem",
        client.output_memory()
            + srv.replication.replica_output_memory(&srv.clients, client_index).unwrap_or(0) as usize,
    );
    fields.number("tot-mem", memory.total());
    fields.text("events", if client.flags.contains(ClientFlags::WRITE_BLOCKED) { b"rw" } else { b"r" });
    fields.text("cmd", client.last_command.map_or("NULL", |id| srv.registry.entry(id).spec.name).as_bytes());
    fields.text("user", srv.acl.name_of(client.user).unwrap_or(b"(superuser)"));
    fields.number("redir", redirect_of(client));
    fields.number("resp", if client.proto() == Proto::Resp3 { 3 } else { 2 });
    fields.text("lib-name", names.map_or(b"", |names| &names.lib_name));
    fields.text("lib-ver", names.map_or(b"", |names| &names.lib_ver));
    fields.number("watch", srv.watch.keys_of(client.reference(client_index)));
    fields.number("tot-net-in", client.received);
    fields.number("tot-net-out", client.sent);
    fields.number("tot-cmds", client.requests.saturating_sub(client.flags.contains(ClientFlags::BLOCKED).into()));
    text.pop();
    text.push(b'\n');
}
