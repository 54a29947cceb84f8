//! The MODULE command. It lists the built-in modules. Loading one of them only applies its arguments, and loading any
//! other module fails.
//!
//! Invariants: the command table entries match those of Redis, so ACL rules and `enable-module-command` have the same
//! meaning.
//!
//! Counterpart in C Redis: `moduleCommand`.

use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;
use redstart_store::config::loadmodule;
use redstart_store::config::module::{self, Module};

use super::{ServerCommand, ServerHandler};
use crate::Server;

pub const COMMANDS: &[ServerCommand] = &[MODULE, HELP, LIST, LOAD, LOADEX, UNLOAD];

const NOT_ALLOWED: &str = "ERR MODULE command not allowed. Restart the server with enable-module-command set to \
    \"yes\", or to \"local\" for local connections only.";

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
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that manage modules.",
        ..CHANGE_SPEC
    },
);

pub const LIST: ServerCommand = command(
    |_, call| {
        write_list(module::all(), call.reply);
        Ok(())
    },
    Spec {
        name: "module|list",
        arity: 2,
        flags: ADMIN.or(NOSCRIPT),
        complexity: "O(N) for N loaded modules.",
        summary: "Lists the loaded modules.",
        tips: &["nondeterministic_output_order"],
        ..CHANGE_SPEC
    },
);

/// Writes the module list of MODULE LIST and HELLO. A built-in module has no path and no arguments.
pub fn write_list(modules: impl Iterator<Item = &'static Module>, reply: &mut ReplyBuf) {
    let (mark, mut count) = (reply.defer(), 0);
    for module in modules {
        reply.map(4);
        ["name", module.name, "ver"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.int(module.version.into());
        ["path", "", "args"].iter().for_each(|word| reply.bulk(word.as_bytes()));
        reply.array(0);
        count += 1;
    }
    reply.close_array(mark, count);
}

pub const LOAD: ServerCommand = command(
    |srv, call| load(srv, call, call.args.from(2).map(<[u8]>::to_vec).collect(), &[]),
    Spec {
        name: "module|load",
        arity: -3,
        summary: "Applies arguments to a built-in module. Other modules cannot be loaded.",
        syntax: "path [arg [arg ...]]",
        ..CHANGE_SPEC
    },
);

pub const LOADEX: ServerCommand = command(
    loadex,
    Spec {
        name: "module|loadex",
        arity: -3,
        since: "7.0.0",
        summary: "Loads a module with configuration parameters.",
        syntax: "path [CONFIG name value [CONFIG name value ...]]:configs [ARGS arg [arg ...]]",
        ..CHANGE_SPEC
    },
);

fn loadex(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (mut configs, mut at) = (Vec::new(), 3);
    while at + 2 < call.args.len() && call.args.is(at, "config") {
        configs.push((call.arg(at + 1), call.arg(at + 2).to_vec()));
        at += 3;
    }
    if at < call.args.len() && !call.args.is(at, "args") {
        return Err(CmdError::Syntax);
    }
    let words = std::iter::once(call.arg(2)).chain(call.args.iter().skip(at + 1));
    load(srv, call, words.map(<[u8]>::to_vec).collect(), &configs)
}

/// Sets the directives of a built-in module: all of them, or none if one is invalid. `words` holds the module's path and
/// its arguments, and `configs` holds directive names and values.
fn load(srv: &mut Server, call: &mut Call<'_>, words: Vec<Vec<u8>>, configs: &[(&[u8], Vec<u8>)]) -> CmdResult {
    allowed(srv, call.caller.client.index)?;
    let failure = |reason: &str| CmdError::text(format!("ERR Error loading the extension. {reason}."));
    let mut request =
        loadmodule::parse_load_request(&words).ok_or_else(|| failure("Only the built-in modules are supported"))?;
    for (name, value) in configs {
        let directive = request.module.directives.iter().find(|directive| directive.matches_name(name));
        let unknown = || failure(&format!("The module has no directive '{}'", name.escape_ascii()));
        request.settings.push((directive.ok_or_else(unknown)?, value));
    }
    let mut config = srv.config.clone();
    for (directive, value) in &request.settings {
        let result = directive.set(&mut config, std::slice::from_ref(value));
        result.map_err(|error| failure(&format!("Invalid value for {}: {error}", directive.name)))?;
    }
    if let Some(warning) = request.warning() {
        log::warn!("{warning}");
    }
    srv.config = config;
    srv.apply_config_changes(&request.settings.iter().map(|(directive, _)| *directive).collect::<Vec<_>>());
    call.reply.ok();
    Ok(())
}

pub const UNLOAD: ServerCommand = command(
    |srv, call| {
        allowed(srv, call.caller.client.index)?;
        Err(CmdError::Fixed(match module::all().any(|module| module.name.as_bytes() == call.arg(2)) {
            true => "ERR Error unloading module: the module is built in",
            false => "ERR Error unloading module: no such module with that name",
        }))
    },
    Spec {
        name: "module|unload",
        arity: 3,
        summary: "Requests that a module be unloaded, which always fails.",
        syntax: "name",
        ..CHANGE_SPEC
    },
);

/// Returns an error unless `enable-module-command` allows this client to load and unload modules.
pub fn allowed(srv: &Server, client_index: ClientIndex) -> CmdResult {
    if srv.config.enable_module_command.allows(|| srv.clients.is_local(client_index)) {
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
                "    Request that a module be unloaded, which always fails.",
            ],
        );
        Ok(())
    },
    Spec { name: "module|help", since: "5.0.0", ..Spec::HELP },
);
