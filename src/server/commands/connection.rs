//! Connection commands: PING, ECHO, HELLO, AUTH, SELECT, QUIT and RESET.
//!
//! These set a connection's protocol, user and database. `Server::authenticate` is the only place that checks a
//! client's password.
//!
//! Invariants: a protocol change applies both to the checked-out reply buffer and to the placeholder left in the
//! client.
//!
//! Counterpart in C Redis: `helloCommand`, `resetCommand`, `authCommand`, `selectCommand`.

use redstart_base::num;
use redstart_base::resp::Proto;
use redstart_store::acl::users::DEFAULT;
use redstart_store::call::{Call, CmdError, CmdResult, DbId};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::clients::Clients;
use crate::client::{Flags as ClientFlags, Names};

pub const COMMANDS: &[ServerCommand] = &[AUTH, ECHO, HELLO, PING, QUIT, RESET, SELECT];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { acl: Categories::CONNECTION, group: Group::Connection, complexity: "O(1)", ..spec })
}

/// Flags of the commands that an unauthenticated client may run.
const PRE_AUTH: Flags = NOSCRIPT.or(LOADING).or(STALE).or(FAST).or(NO_AUTH).or(ALLOW_BUSY);

pub const PING: ServerCommand = command(
    ping,
    Spec {
        name: "ping",
        arity: -1,
        flags: FAST,
        summary: "Returns PONG, or the given message.",
        syntax: "[message]",
        tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
        ..Spec::BASE
    },
);

fn ping(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() > 2 {
        return Err(CmdError::Arity("ping".into()));
    }
    let message = call.args.opt(1);
    let is_subscribed = srv.clients[call.caller.client.index].flags.contains(ClientFlags::SUBSCRIBED);
    if is_subscribed && call.reply.proto == Proto::Resp2 {
        // A subscribed RESP2 client parses everything as a pub/sub message, so reply in that format.
        call.reply.array(2);
        call.reply.bulk(b"pong");
        call.reply.bulk(message.unwrap_or_default());
        return Ok(());
    }
    match message {
        Some(message) => call.reply.bulk(message),
        None => call.reply.raw(b"+PONG\r\n"),
    }
    Ok(())
}

pub const ECHO: ServerCommand = command(
    echo,
    Spec {
        name: "echo",
        arity: 2,
        flags: LOADING.or(STALE).or(FAST),
        summary: "Returns the given message.",
        syntax: "message",
        ..Spec::BASE
    },
);

fn echo(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.bulk(call.args.get(1));
    Ok(())
}

pub const AUTH: ServerCommand = command(
    auth,
    Spec {
        name: "auth",
        arity: -2,
        flags: PRE_AUTH,
        complexity: "O(N) for a password of N bytes.",
        summary: "Logs the connection in as a user, with a password.",
        syntax: "[username]@6.0.0 password",
        history: &[("6.0.0", "A username may precede the password.")],
        ..Spec::BASE
    },
);

const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the default user. Are you \
                           sure your configuration is correct?";

fn auth(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    match call.args.len() {
        2 if srv.acl.users.default_user().nopass => return Err(CmdError::Fixed(NO_PASSWORD)),
        2 => srv.authenticate(call, DEFAULT, call.arg(1))?,
        3 => srv.authenticate(call, call.arg(1), call.arg(2))?,
        _ => return Err(CmdError::Syntax),
    }
    call.reply.ok();
    Ok(())
}

impl Server {
    /// Authenticates the client as `user` if the password is correct. As in Redis 7.0, a failure is logged under the
    /// username that was given.
    pub fn authenticate(&mut self, call: &Call<'_>, user: &[u8], password: &[u8]) -> CmdResult {
        let client_index = call.caller.client.index;
        let Some(id) = self.acl.users.authenticate(user, password) else {
            self.log_failed_login(client_index, call.args, user);
            return Err(CmdError::WrongPass);
        };
        if self.clients[client_index].flags.contains(ClientFlags::TRACKING_BCAST) {
            self.broadcast_invalidations();
        }
        self.clients.set_user(&self.acl, client_index, id);
        Ok(())
    }
}

pub const HELLO: ServerCommand = command(
    hello,
    Spec {
        name: "hello",
        arity: -1,
        flags: PRE_AUTH,
        since: "6.0.0",
        summary: "Selects the protocol version and returns information about the server.",
        syntax: "[protover [AUTH username password] [SETNAME clientname]]:arguments",
        history: &[("6.2.0", "Without arguments, returns the server information and changes nothing.")],
        ..Spec::BASE
    },
);

const HELLO_NOAUTH: &str = "NOAUTH HELLO must be called with the client already authenticated. Send AUTH first, or \
    HELLO <proto> AUTH <user> <pass>.";

fn hello(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    let proto = match call.args.opt(1) {
        None => None,
        Some(version) => Some(protocol(version)?),
    };
    // Parse all options before applying any, so that a rejected HELLO neither authenticates nor names the client.
    let (mut login, mut name) = (None, None);
    let mut at = 2;
    while let Some(option) = call.args.opt(at) {
        let rest = call.args.len() - at - 1;
        if call.args.is(at, "AUTH") && rest >= 2 {
            login = Some((call.arg(at + 1), call.arg(at + 2)));
            at += 3;
        } else if call.args.is(at, "SETNAME") && rest >= 1 {
            let given = call.arg(at + 1);
            if !Names::is_valid(given) {
                // The name is invalid, so `set_name` changes nothing. It is called only to get the error of CLIENT
                // SETNAME.
                return srv.clients[client_index].set_name(given);
            }
            name = Some(given);
            at += 2;
        } else {
            return Err(CmdError::text([b"ERR Syntax error in HELLO option '", option, b"'"].concat()));
        }
    }
    if let Some((user, password)) = login {
        srv.authenticate(call, user, password)?;
    } else if !srv.clients.is_authenticated(&srv.acl, client_index) {
        return Err(CmdError::Fixed(HELLO_NOAUTH));
    }
    if let Some(name) = name {
        srv.clients[client_index].set_name(name)?;
    }
    if let Some(proto) = proto {
        set_protocol(&mut srv.clients, call, proto);
    }
    write_hello_reply(srv, call);
    Ok(())
}

fn protocol(version: &[u8]) -> Result<Proto, CmdError> {
    match num::parse_i64(version) {
        Some(2) => Ok(Proto::Resp2),
        Some(3) => Ok(Proto::Resp3),
        Some(_) => Err(CmdError::Fixed("NOPROTO unsupported protocol version")),
        None => Err(CmdError::Fixed("ERR Protocol version is not an integer or out of range")),
    }
}

/// Switches the client to `proto`, starting with the current reply.
fn set_protocol(clients: &mut Clients, call: &mut Call<'_>, proto: Proto) {
    call.reply.proto = proto;
    clients[call.caller.client.index].reply.proto = proto;
}

fn write_hello_reply(srv: &Server, call: &mut Call<'_>) {
    let id = srv.clients[call.caller.client.index].id;
    let version = match call.reply.proto {
        Proto::Resp2 => 2,
        Proto::Resp3 => 3,
    };
    let reply = &mut *call.reply;
    let is_sentinel = srv.sentinel.is_some();
    reply.map(if is_sentinel { 6 } else { 7 });
    for (name, value) in [("server", "redis"), ("version", srv.config.compat_version.reported())] {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.int(version);
    reply.bulk(b"id");
    reply.int(id.0 as i64);
    let mode = srv.mode();
    let role = if srv.replication.is_replica() && !srv.replication.is_copying_back() { "replica" } else { "master" };
    for (name, value) in [("mode", mode), ("role", role)].into_iter().take(if is_sentinel { 1 } else { 2 }) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    super::module::write_list(redstart_store::config::module::all().filter(|_| !is_sentinel), reply);
}

pub const SELECT: ServerCommand = command(
    select,
    Spec {
        name: "select",
        arity: 2,
        flags: LOADING.or(STALE).or(FAST),
        summary: "Selects the database for the connection.",
        syntax: "index",
        ..Spec::BASE
    },
);

fn select(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let Ok(index) = i32::try_from(call.args.int(1)?) else {
        return Err(CmdError::Fixed("ERR value is out of range, value must between -2147483648 and 2147483647"));
    };
    if srv.ks.is_single_database_cluster() && index != 0 {
        return Err(CmdError::Fixed("ERR SELECT is not allowed in cluster mode"));
    }
    let db = u64::try_from(index)
        .ok()
        .and_then(|index| srv.ks.selectable_database(index))
        .ok_or(CmdError::DbIndexOutOfRange)?;
    srv.clients[call.caller.client.index].db = db;
    call.reply.ok();
    Ok(())
}

pub const QUIT: ServerCommand = command(
    quit,
    Spec {
        name: "quit",
        arity: -1,
        flags: PRE_AUTH,
        summary: "Replies with OK and then disconnects the client.",
        ..Spec::BASE
    },
);

fn quit(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.ok();
    srv.clients[call.caller.client.index].flags.insert(ClientFlags::CLOSE_AFTER_REPLY);
    Ok(())
}

pub const RESET: ServerCommand = command(
    reset,
    Spec {
        name: "reset",
        arity: 1,
        flags: PRE_AUTH,
        since: "6.2.0",
        summary: "Resets the connection to its initial state.",
        ..Spec::BASE
    },
);

fn reset(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client_index = call.caller.client.index;
    srv.discard_transaction(client_index);
    srv.drop_subscriptions(client_index);
    srv.stop_monitor(client_index);
    srv.disable_tracking(client_index);
    set_protocol(&mut srv.clients, call, Proto::Resp2);
    let client = &mut srv.clients[client_index];
    client.db = DbId(0);
    client.fieldsets = None;
    // RESET clears only the client name. The `lib-name` and `lib-ver` attributes stay, because the client library is
    // the same.
    client.set_name(b"")?;
    if let Some(names) = &mut client.names {
        names.readonly = false;
    }
    client.flags.remove(
        ClientFlags::REPLY_OFF
            | ClientFlags::REPLY_SKIP_NEXT
            | ClientFlags::NO_TOUCH
            | ClientFlags::IMPORT_SOURCE
            | ClientFlags::NO_EVICT
            | ClientFlags::CAPA_REDIRECT
            | ClientFlags::ASKING
            | ClientFlags::READONLY,
    );
    srv.clients.set_default_user(&srv.acl, client_index);
    call.reply.status("RESET");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hello_accepts_only_protocol_2_and_3() {
        assert_eq!((protocol(b"2"), protocol(b"3")), (Ok(Proto::Resp2), Ok(Proto::Resp3)));
        assert!(protocol(b"4").is_err() && protocol(b"two").is_err());
    }
}
