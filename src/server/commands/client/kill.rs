//! CLIENT KILL.
//!
//! Closes the matching clients. If the caller matches, it receives its reply first.
//!
//! Counterpart in C Redis: the KILL branch of `clientCommand`.

use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::filter::Filter;
use super::{ADMIN_SPEC, command};
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::commands::ServerCommand;

pub const KILL: ServerCommand = command(
    kill,
    Spec {
        name: "client|kill",
        arity: -3,
        since: "2.4.0",
        complexity: "O(N) for N connected clients.",
        summary: "Closes client connections.",
        syntax: "<ip:port|<[ID client-id ...]|[TYPE <NORMAL|MASTER|SLAVE|REPLICA|PUBSUB>]|[USER username]|[ADDR ip:port]|[LADDR ip:port]|[SKIPME <YES|NO>]|[MAXAGE maxage]|[NAME name]|[IDLE idle]|[FLAGS flags]|[LIB-NAME lib-name]|[LIB-VER lib-ver]|[DB db]|[CAPA capa]|[IP ip]|[NOT-TYPE <NORMAL|MASTER|SLAVE|REPLICA|PUBSUB>]|[NOT-ID not-client-id ...]|[NOT-USER not-username]|[NOT-ADDR ip:port]|[NOT-LADDR ip:port]|[NOT-NAME not-name]|[NOT-FLAGS not-flags]|[NOT-LIB-NAME not-lib-name]|[NOT-LIB-VER not-lib-ver]|[NOT-DB not-db]|[NOT-CAPA not-capa]|[NOT-IP not-ip]> [<[ID client-id ...]|[TYPE <NORMAL|MASTER|SLAVE|REPLICA|PUBSUB>]|[USER username]|[ADDR ip:port]|[LADDR ip:port]|[SKIPME <YES|NO>]|[MAXAGE maxage]|[NAME name]|[IDLE idle]|[FLAGS flags]|[LIB-NAME lib-name]|[LIB-VER lib-ver]|[DB db]|[CAPA capa]|[IP ip]|[NOT-TYPE <NORMAL|MASTER|SLAVE|REPLICA|PUBSUB>]|[NOT-ID not-client-id ...]|[NOT-USER not-username]|[NOT-ADDR ip:port]|[NOT-LADDR ip:port]|[NOT-NAME not-name]|[NOT-FLAGS not-flags]|[NOT-LIB-NAME not-lib-name]|[NOT-LIB-VER not-lib-ver]|[NOT-DB not-db]|[NOT-CAPA not-capa]|[NOT-IP not-ip]> ...]>",
        history: &[
            ("2.8.12", "Clients may be selected with filters."),
            ("2.8.12", "New filter: `ID`."),
            ("3.2.0", "`TYPE` accepts `master`."),
            ("5.0.0", "`TYPE` accepts `replica` as the new name of `slave`."),
            ("6.2.0", "New filter: `LADDR`."),
            ("7.4.0", "New filter: `MAXAGE`."),
            (
                "8.1.0",
                "Added the Valkey filters: multiple ids, `NAME`, `IDLE`, `FLAGS`, `DB`, `CAPA`, `IP`, \
                 `LIB-NAME`, `LIB-VER`, `NOT-...`.",
            ),
        ],
        ..ADMIN_SPEC
    },
);

fn kill(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let old_form = call.args.len() == 3;
    let filter = if old_form { Filter::by_address(call.arg(2)) } else { Filter::parse(srv, call.args, 2, true)? };
    let caller_index = call.caller.client.index;
    let matched = filter.matching_indexes(srv, caller_index);
    match (old_form, matched.len()) {
        (true, 0) => return Err(CmdError::Fixed("ERR No such client")),
        (true, _) => call.reply.ok(),
        (false, count) => call.reply.len_of(count),
    }
    for client_index in matched {
        if client_index == caller_index {
            srv.clients[client_index].flags.insert(ClientFlags::CLOSE_AFTER_REPLY);
        } else {
            srv.kill_client(client_index);
        }
    }
    Ok(())
}
