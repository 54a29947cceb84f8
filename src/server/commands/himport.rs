//! HIMPORT: creating hashes from a list of fields that the client has prepared.
//!
//! This file finds the caller's fieldsets. `command::hash::Fieldsets` implements the subcommands.
//!
//! Invariants: a script starts without fieldsets, and those that it prepares end with it.
//!
//! Counterpart in C Redis: the HIMPORT commands of `t_hash.c`.

use redstart_store::call::{Call, Origin};
use redstart_store::command::hash::Fieldsets;
use redstart_store::command::help;
use redstart_store::command::spec::*;

use super::ServerCommand;
use crate::client::clients::Clients;
use crate::scripting::host::ScriptRunState;

pub const COMMANDS: &[ServerCommand] = &[HIMPORT, DISCARD, DISCARDALL, HELP, PREPARE, SET];

const BASE: Spec = Spec { acl: Categories::HASH, group: Group::Hash, since: "8.10.0", ..Spec::BASE };

/// In a cluster, a client needs its fieldsets on its connection to each master.
const ON_ALL_SHARDS: Spec = Spec { tips: &["request_policy:all_shards"], ..BASE };

fn fieldsets<'a>(clients: &'a mut Clients, scripts: &'a mut ScriptRunState, call: &Call<'_>) -> &'a mut Fieldsets {
    match &mut scripts.running {
        Some(script) if call.caller.origin == Origin::Script => script.fieldsets.get_or_insert_default(),
        _ => clients[call.caller.client.index].fieldsets.get_or_insert_default(),
    }
}

const HIMPORT: ServerCommand = Command::new(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "himport",
        arity: -2,
        acl: Spec::BASE.acl,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that create many hashes with the same fields.",
        ..BASE
    },
);

const PREPARE: ServerCommand = Command::new(
    |srv, call| fieldsets(&mut srv.clients, &mut srv.script_run, call).prepare(call),
    Spec {
        name: "himport|prepare",
        arity: -4,
        flags: DENYOOM,
        complexity: "O(N*log(N)) for N fields.",
        summary: "Stores a list of fields under a name, for HIMPORT SET on this connection.",
        syntax: "fieldset-name field [field ...]",
        ..ON_ALL_SHARDS
    },
);

const SET: ServerCommand = Command::new(
    |srv, call| fieldsets(&mut srv.clients, &mut srv.script_run, call).create_hash(&mut srv.ks, call),
    Spec {
        name: "himport|set",
        arity: -5,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(2, KeyFlags::OW.or(KeyFlags::UPDATE))],
        complexity: "O(N) for N fields.",
        summary: "Creates or replaces a hash, given a prepared fieldset and a value for each of its fields.",
        syntax: "key fieldset-name value [value ...]",
        undo: Undo::RecordedAs(&["HSET"]),
        ..BASE
    },
);

const DISCARD: ServerCommand = Command::new(
    |srv, call| fieldsets(&mut srv.clients, &mut srv.script_run, call).discard(call),
    Spec {
        name: "himport|discard",
        arity: 3,
        complexity: "O(N) for N fields.",
        summary: "Removes a fieldset of this connection.",
        syntax: "fieldset-name",
        ..ON_ALL_SHARDS
    },
);

const DISCARDALL: ServerCommand = Command::new(
    |srv, call| fieldsets(&mut srv.clients, &mut srv.script_run, call).discard_all(call),
    Spec {
        name: "himport|discardall",
        arity: 2,
        complexity: "O(N) for N fields in all fieldsets.",
        summary: "Removes all fieldsets of this connection.",
        ..ON_ALL_SHARDS
    },
);

const HELP: ServerCommand = Command::new(
    |_, call| {
        help::reply(
            call,
            &[
                "PREPARE <fieldset> <field> [<field> ...]",
                "    Store a list of fields under the name <fieldset>, for this connection.",
                "SET <key> <fieldset> <value> [<value> ...]",
                "    Create or replace the hash <key>, with one value for each field of <fieldset>.",
                "DISCARD <fieldset>",
                "    Remove a fieldset.",
                "DISCARDALL",
                "    Remove all fieldsets of this connection.",
            ],
        );
        Ok(())
    },
    Spec { name: "himport|help", acl: Categories::HASH, group: Group::Hash, since: "8.10.0", ..Spec::HELP },
);
