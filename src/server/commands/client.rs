//! The CLIENT command: inspecting and managing connections.
//!
//! This file holds the command definitions and the small subcommands. LIST, KILL, PAUSE and TRACKING have their own
//! submodules, and `filter` selects the clients for LIST and KILL.
//!
//! Counterpart in C Redis: `clientCommand`.

mod filter;
mod kill;
mod list;
mod pause;
mod tracking;

pub use list::{denied_client_info, peer};

use redstart_base::num;
use redstart_store::call::{Args, Call, ClientId, CmdError, CmdResult};
use redstart_store::command::help::unknown_or_misused;
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::{Client, Flags as ClientFlags, Names};
use crate::exec::blocking::UnblockReason;

pub const COMMANDS: &[ServerCommand] = &[
    CLIENT,
    tracking::CACHING,
    CAPA,
    GETNAME,
    tracking::GETREDIR,
    HELP,
    ID,
    IMPORT_SOURCE,
    list::INFO,
    kill::KILL,
    list::LIST,
    NO_EVICT,
    NO_TOUCH,
    pause::PAUSE,
    REPLY,
    SETINFO,
    SETNAME,
    tracking::TRACKING,
    tracking::TRACKINGINFO,
    UNBLOCK,
    pause::UNPAUSE,
];

/// Base spec of the subcommands that affect only the calling connection.
const USER_SPEC: Spec = Spec { flags: NOSCRIPT.or(LOADING).or(STALE), complexity: "O(1)", ..Spec::BASE };
/// Base spec of the administrative subcommands, which inspect or affect other connections.
const ADMIN_SPEC: Spec = Spec { flags: ADMIN.or(USER_SPEC.flags), ..USER_SPEC };

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { acl: Categories::CONNECTION, ..container(spec) })
}

const fn container(spec: Spec) -> Spec {
    Spec { group: Group::Connection, ..spec }
}

fn caller<'s>(srv: &'s mut Server, call: &Call<'_>) -> &'s mut Client {
    &mut srv.clients[call.caller.client.index]
}

pub const CLIENT: ServerCommand = Command::new(
    // This handler would run only for CLIENT without a subcommand, which the arity check rejects.
    |_, _| Err(CmdError::Syntax),
    container(Spec {
        name: "client",
        arity: -2,
        since: "2.4.0",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that manage client connections.",
        ..Spec::BASE
    }),
);

pub const ID: ServerCommand = command(
    |_, call| {
        call.reply.int(call.caller.client.id.0 as i64);
        Ok(())
    },
    Spec { name: "client|id", arity: 2, since: "5.0.0", summary: "Returns the id of the connection.", ..USER_SPEC },
);

pub const GETNAME: ServerCommand = command(
    |srv, call| {
        match caller(srv, call).name() {
            b"" => call.reply.null(),
            name => call.reply.bulk(name),
        }
        Ok(())
    },
    Spec {
        name: "client|getname",
        arity: 2,
        since: "2.6.9",
        summary: "Returns the name that CLIENT SETNAME gave to this connection.",
        ..USER_SPEC
    },
);

pub const SETNAME: ServerCommand = command(
    |srv, call| {
        caller(srv, call).set_name(call.arg(2))?;
        call.reply.ok();
        Ok(())
    },
    Spec {
        name: "client|setname",
        arity: 3,
        since: "2.6.9",
        summary: "Sets the name of the connection.",
        syntax: "connection-name",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..USER_SPEC
    },
);

pub const SETINFO: ServerCommand = command(
    setinfo,
    Spec {
        name: "client|setinfo",
        arity: 4,
        since: "7.2.0",
        summary: "Sets the client library name or version of the connection.",
        syntax: "<LIB-NAME libname|LIB-VER libver>",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..USER_SPEC
    },
);

fn setinfo(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (option, value) = (call.arg(2), call.arg(3));
    let is_name = call.args.is(2, "LIB-NAME");
    if !is_name && !call.args.is(2, "LIB-VER") {
        return Err(CmdError::text([b"ERR Unrecognized option '", option, b"'"].concat()));
    }
    if !Names::is_valid(value) {
        let rest = b" cannot contain spaces, newlines or special characters.";
        return Err(CmdError::text([b"ERR ", option, rest.as_slice()].concat()));
    }
    let names = caller(srv, call).names.get_or_insert_default();
    if is_name {
        names.lib_name = value.to_vec();
    } else {
        names.lib_ver = value.to_vec();
    }
    call.reply.ok();
    Ok(())
}

pub const CAPA: ServerCommand = command(
    |srv, call| {
        // Ignore unknown capabilities, which may be meant for a newer server.
        if (2..call.args.len()).any(|i| call.args.is(i, "redirect")) {
            caller(srv, call).flags.insert(ClientFlags::CAPA_REDIRECT);
        }
        call.reply.ok();
        Ok(())
    },
    Spec {
        name: "client|capa",
        arity: -3,
        since: "8.0.0",
        summary: "Declares client capabilities. With `redirect`, a replica redirects the client to its master.",
        syntax: "capability [capability ...]",
        ..USER_SPEC
    },
);

pub const REPLY: ServerCommand = command(
    reply,
    Spec {
        name: "client|reply",
        arity: 3,
        since: "3.2.0",
        summary: "Turns replies on or off for the connection, or skips the next reply.",
        syntax: "<ON|OFF|SKIP>",
        ..USER_SPEC
    },
);

fn reply(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let flags = &mut caller(srv, call).flags;
    if call.args.is(2, "ON") {
        flags.remove(ClientFlags::REPLY_OFF | ClientFlags::REPLY_SKIP);
        call.reply.ok();
    } else if call.args.is(2, "OFF") {
        flags.insert(ClientFlags::REPLY_OFF);
    } else if !call.args.is(2, "SKIP") {
        return Err(CmdError::Syntax);
    } else if !flags.contains(ClientFlags::REPLY_OFF) {
        flags.insert(ClientFlags::REPLY_SKIP_NEXT);
    }
    Ok(())
}

pub const NO_EVICT: ServerCommand = command(
    |srv, call| switch(srv, call, ClientFlags::NO_EVICT),
    Spec {
        name: "client|no-evict",
        arity: 3,
        since: "7.0.0",
        summary: "Sets whether the connection is exempt from client eviction.",
        syntax: "<ON|OFF>:enabled",
        ..ADMIN_SPEC
    },
);

pub const NO_TOUCH: ServerCommand = command(
    |srv, call| switch(srv, call, ClientFlags::NO_TOUCH),
    Spec {
        name: "client|no-touch",
        arity: 3,
        since: "7.2.0",
        summary: "Sets whether the connection's commands update the LRU/LFU data of keys.",
        syntax: "<ON|OFF>:enabled",
        ..USER_SPEC
    },
);

pub const IMPORT_SOURCE: ServerCommand = command(
    |srv, call| match srv.config.import_mode || call.args.is(2, "OFF") {
        true => switch(srv, call, ClientFlags::IMPORT_SOURCE),
        false => Err(CmdError::Fixed("ERR Server is not in import mode")),
    },
    Spec {
        name: "client|import-source",
        arity: 3,
        since: "8.1.0",
        summary: "Sets whether the connection sees expired keys while the server is in import mode.",
        syntax: "<ON|OFF>:enabled",
        ..USER_SPEC
    },
);

fn switch(srv: &mut Server, call: &mut Call<'_>, flag: ClientFlags) -> CmdResult {
    let flags = &mut caller(srv, call).flags;
    if call.args.is(2, "ON") {
        flags.insert(flag);
    } else if call.args.is(2, "OFF") {
        flags.remove(flag);
    } else {
        return Err(CmdError::Syntax);
    }
    call.reply.ok();
    Ok(())
}

pub const UNBLOCK: ServerCommand = command(
    unblock,
    Spec {
        name: "client|unblock",
        arity: -3,
        since: "5.0.0",
        complexity: "O(log N) for N connected clients.",
        summary: "Unblocks a client that is blocked by a command.",
        syntax: "client-id [<TIMEOUT|ERROR>]",
        ..ADMIN_SPEC
    },
);

fn unblock(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let why = match call.args.len() {
        3 => UnblockReason::Timeout,
        4 if call.args.is(3, "TIMEOUT") => UnblockReason::Timeout,
        4 if call.args.is(3, "ERROR") => UnblockReason::Error,
        4 => return Err(CmdError::Fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => return Err(unknown_or_misused(call)),
    };
    let id = call.args.int(2)?;
    let client_index = u64::try_from(id).ok().and_then(|id| srv.clients.by_id(ClientId(id)));
    let ended =
        client_index.is_some_and(|client_index| srv.unblock(srv.clients[client_index].reference(client_index), why));
    call.reply.int(ended as i64);
    Ok(())
}

/// A client type, as named by the `TYPE` filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClientType {
    Normal,
    Master,
    Replica,
    PubSub,
}

impl ClientType {
    fn parse(args: Args<'_>, i: usize) -> Result<ClientType, CmdError> {
        let names = [
            ("normal", ClientType::Normal),
            ("slave", ClientType::Replica),
            ("replica", ClientType::Replica),
            ("pubsub", ClientType::PubSub),
            ("master", ClientType::Master),
        ];
        match names.into_iter().find(|(name, _)| args.is(i, name)) {
            Some((_, kind)) => Ok(kind),
            None => Err(CmdError::text([b"ERR Unknown client type '", args.get(i), b"'"].concat())),
        }
    }

    fn of(client: &Client) -> ClientType {
        if client.flags.contains(ClientFlags::MASTER) {
            ClientType::Master
        } else if client.flags.contains(ClientFlags::REPLICA) {
            ClientType::Replica
        } else if client.flags.contains(ClientFlags::SUBSCRIBED) {
            ClientType::PubSub
        } else {
            ClientType::Normal
        }
    }
}

/// Parses an integer option such as a client id. Returns `error` if the argument is not an integer.
fn parse_int(arg: &[u8], error: &'static str) -> Result<i64, CmdError> {
    num::parse_i64(arg).ok_or(CmdError::Fixed(error))
}

pub const HELP: ServerCommand = command(help, Spec { name: "client|help", since: "5.0.0", ..Spec::HELP });

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    redstart_store::command::help::reply(
        call,
        &[
            "CACHING (YES|NO)",
            "    Set whether the next command's keys are tracked in OPTIN or OPTOUT mode.",
            "CAPA <capability> [...]",
            "    Declare client capabilities. With `redirect`, a replica redirects the client to its",
            "    master, except for reads after READONLY.",
            "GETREDIR",
            "    Return the id of the client that receives invalidation messages (0: no redirection).",
            "GETNAME",
            "    Return the name of this connection.",
            "ID",
            "    Return the id of this connection.",
            "INFO",
            "    Return information about this connection, in the format of CLIENT LIST.",
            "KILL <ip:port>",
            "    Close the connection from <ip:port>.",
            "KILL <option> <value> [<option> <value> [...]]",
            "    Close the connections that match all filters:",
            "    * ID <client-id>: has this id.",
            "    * ADDR (<ip:port>|<unixsocket>:0): has this remote address.",
            "    * LADDR (<ip:port>|<unixsocket>:0): has this local address.",
            "    * TYPE (NORMAL|MASTER|REPLICA|PUBSUB): is of this type.",
            "    * USER <username>: is authenticated as this user.",
            "    * MAXAGE <seconds>: is at least this old.",
            "    * IDLE <seconds>: has been idle for at least this long.",
            "    * NAME, LIB-NAME, LIB-VER, FLAGS, DB, IP <value>: has this value in CLIENT LIST.",
            "    * NOT-<option> <value>: does not match the filter.",
            "    * SKIPME (YES|NO): skip the calling connection (default: yes).",
            "LIST [<option> <value> [...]]",
            "    List connections, one per line. Accepts the same filters as KILL.",
            "    ID accepts several ids. The calling connection is included by default.",
            "NO-EVICT (ON|OFF)",
            "    Set whether this connection is exempt from client eviction.",
            "IMPORT-SOURCE (ON|OFF)",
            "    When ON, this connection sees expired keys. Requires import-mode.",
            "NO-TOUCH (ON|OFF)",
            "    When ON, this connection's commands do not update the LRU/LFU data of keys.",
            "PAUSE <timeout> [WRITE [SKIPME]|ALL]",
            "    Suspend all commands, or only writes, for <timeout> milliseconds. SKIPME exempts this connection.",
            "REPLY (ON|OFF|SKIP)",
            "    Turn replies on or off for this connection, or skip the next reply.",
            "SETINFO (LIB-NAME <name>|LIB-VER <version>)",
            "    Set the client library name or version of this connection.",
            "SETNAME <name>",
            "    Set the name of this connection.",
            "TRACKING (ON|OFF) [REDIRECT <client-id>] [BCAST] [PREFIX <prefix> [...]]",
            "         [OPTIN] [OPTOUT] [NOLOOP]",
            "    Enable or disable invalidation messages for client-side caching.",
            "TRACKINGINFO",
            "    Return the tracking settings of this connection.",
            "UNBLOCK <client-id> [TIMEOUT|ERROR]",
            "    Unblock a client that is blocked by a command.",
            "UNPAUSE",
            "    End a pause started by CLIENT PAUSE.",
        ],
    );
    Ok(())
}
