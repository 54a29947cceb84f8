//! The MODULE command. Modules are not supported, so the list is empty and loading fails.
//!
//! Invariants: the command table entries match those of Redis, so ACL rules and `enable-module-command` have the same
//! meaning.
//!
//! Counterpart in C Redis: `moduleCommand`.

use super::{ServerCommand, ServerHandler};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::help;
use crate::command::spec::*;
use crate::server::Server;

pub const COMMANDS: &[ServerCommand] = &[MODULE, HELP, LIST, LOAD, LOADEX, UNLOAD];

const NOT_ALLOWED: &str = "ERR MODULE command not allowed. If the enable-module-command option is set to \"local\", you can \
                       run it from a local connection, otherwise you need to set this option in the configuration \
                       file, and then restart the server.";

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// Base spec of the subcommands that load or unload modules.
const CHANGE_SPEC: Spec =
    Spec { flags: ADMIN.or(NOSCRIPT).or(NO_ASYNC_LOADING), since: "4.0.0", complexity: "O(1)", ..Spec::BASE };

pub const MODULE: ServerCommand = command(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "module",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Depends on subcommand.",
        summary: "A container for module commands.",
        ..CHANGE_SPEC
    },
);

pub const LIST: ServerCommand = command(
    |_, call| {
        call.reply.array(0);
        Ok(())
    },
    Spec {
        name: "module|list",
        arity: 2,
        flags: ADMIN.or(NOSCRIPT),
        complexity: "O(N) where N is the number of loaded modules.",
        summary: "Lists the loaded modules.",
        tips: &["nondeterministic_output_order"],
        ..CHANGE_SPEC
    },
);

pub const LOAD: ServerCommand = command(
    load,
    Spec { name: "module|load", arity: -3, summary: "Loads a module.", syntax: "path [arg [arg ...]]", ..CHANGE_SPEC },
);

pub const LOADEX: ServerCommand = command(
    load,
    Spec {
        name: "module|loadex",
        arity: -3,
        since: "7.0.0",
        summary: "Loads a module with configuration parameters.",
        syntax: "path [CONFIG name value [CONFIG name value ...]]:configs [ARGS arg [arg ...]]",
        ..CHANGE_SPEC
    },
);

fn load(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    allowed(srv, call.caller.client.slot as usize)?;
    Err(CmdError::Fixed("ERR Error loading the extension. Modules are not part of this release yet."))
}

pub const UNLOAD: ServerCommand = command(
    |srv, call| {
        allowed(srv, call.caller.client.slot as usize)?;
        Err(CmdError::Fixed("ERR Error unloading module: no such module with that name"))
    },
    Spec { name: "module|unload", arity: 3, summary: "Unloads a module.", syntax: "name", ..CHANGE_SPEC },
);

/// Returns an error unless `enable-module-command` allows this client to load and unload modules.
pub fn allowed(srv: &Server, slot: usize) -> CmdResult {
    if srv.config.enable_module_command.allows(|| srv.clients.is_local(slot)) {
        Ok(())
    } else {
        Err(CmdError::Fixed(NOT_ALLOWED))
    }
}

pub const HELP: ServerCommand = command(
    |_, call| {
        help::reply(
            call,
            &[
                "LIST",
                "    List the loaded modules.",
                "LOAD <path> [<arg> ...]",
                "    Load a module from <path>, passing it the optional arguments.",
                "LOADEX <path> [[CONFIG NAME VALUE] [CONFIG NAME VALUE]] [ARGS ...]",
                "    Like LOAD, with values for the module's configuration parameters.",
                "UNLOAD <name>",
                "    Unload a module.",
            ],
        );
        Ok(())
    },
    Spec { name: "module|help", since: "5.0.0", ..Spec::HELP },
);
