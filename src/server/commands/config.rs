//! CONFIG GET, SET, REWRITE, RESETSTAT and HELP.
//!
//! Directives are parsed by `redstart_store::config`, and changes are applied by `apply_config`.
//!
//! Counterpart in C Redis: the commands of `config.c`.

use redstart_base::errors::reason;
use redstart_os::net::stream::is_loopback;
use redstart_os::sys::fsync::{self, Exemption};
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::config::{
    Change, ErrorReplyText, SetContext, command, get_many, is_secret, lookup, newer, set_many, set_one,
};

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::client::clients::Clients;
use crate::config::can_fail_to_apply;
use crate::exec::checks::SlowPathFlags;

pub const COMMANDS: &[ServerCommand] = &[CONFIG, CONFIG_GET, CONFIG_HELP, CONFIG_RESETSTAT, CONFIG_REWRITE, CONFIG_SET];

const fn server_command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

const ADMIN_FLAGS: Flags = ADMIN.or(NOSCRIPT).or(LOADING).or(STALE);

pub const CONFIG: ServerCommand = server_command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "config",
        arity: -2,
        since: "2.0.0",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that read and change the configuration.",
        ..Spec::BASE
    },
);

pub const CONFIG_GET: ServerCommand = server_command(
    get,
    Spec {
        name: "config|get",
        arity: -3,
        flags: ADMIN_FLAGS,
        since: "2.0.0",
        complexity: "O(N) for N given names or patterns.",
        summary: "Returns the values of configuration parameters.",
        syntax: "(parameter) [(parameter) ...]",
        history: &[("7.0.0", "Several patterns may be given at once.")],
        ..Spec::BASE
    },
);

fn get(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let patterns: Vec<&[u8]> = call.args.from(2).collect();
    let found = get_many(&srv.config, &patterns);
    call.reply.map(found.len());
    for (name, value) in &found {
        call.reply.bulk(name);
        call.reply.bulk(value);
    }
    Ok(())
}

pub const CONFIG_SET: ServerCommand = server_command(
    set,
    Spec {
        name: "config|set",
        arity: -4,
        flags: ADMIN_FLAGS,
        since: "2.0.0",
        complexity: "O(N) for N given directives.",
        summary: "Sets configuration parameters atomically: if one is rejected, none is changed.",
        syntax: "parameter value [parameter value ...]",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        history: &[("7.0.0", "Several parameters may be set at once.")],
        ..Spec::BASE
    },
);

fn set(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if !call.args.len().is_multiple_of(2) {
        return Err(CmdError::Syntax);
    }
    let words: Vec<&[u8]> = call.args.from(2).collect();
    let pairs: Vec<(&[u8], &[u8])> = words.as_chunks::<2>().0.iter().map(|pair| (pair[0], pair[1])).collect();
    let context = SetContext {
        loading: srv.exec.has_flag(SlowPathFlags::LOADING) || srv.exec.has_flag(SlowPathFlags::ASYNC_LOADING),
        protected: srv.config.enable_protected_configs.allows(|| srv.clients.is_local(call.caller.client.index)),
    };
    srv.publish_events(call.fx);
    if pairs.iter().any(|(_, value)| value.ends_with(b"%")) {
        // Read the limit again, because a container can be resized while it runs.
        srv.config.available_memory = redstart_os::sys::kernel::available_memory();
    }
    let to_error = |text: ErrorReplyText| CmdError::text(text.0);
    if let [pair] = pairs[..]
        && let Some(directive) = lookup(pair.0).filter(|directive| !can_fail_to_apply(directive))
    {
        if set_one(&mut srv.config, directive, pair, context).map_err(to_error)? == Change::Changed {
            srv.apply_config_changes(&[directive]);
        }
    } else if let (Some(new_config), changed) = set_many(&srv.config, &pairs, context).map_err(to_error)? {
        srv.change_config(new_config, &changed).map_err(|refused| {
            let name = refused.directive.name;
            log::warn!(
                "Failed to apply the new value of {name} ({}). The previous configuration remains in effect.",
                refused.reason
            );
            to_error(command::apply_failed(refused.directive, &refused.reason))
        })?;
    }
    for (name, value) in pairs {
        if let Some(warning) = newer::find(name).and_then(|later| later.warning(value)) {
            log::warn!("CONFIG SET: {warning}");
        }
        srv.config.named_secrets.extend(lookup(name).filter(|_| is_secret(name)).map(|directive| directive.name));
        // An unchanged value is not applied, but ACL SETUSER may have opened the default user since it was set.
        if name.eq_ignore_ascii_case(b"requirepass") {
            srv.acl.users.default_user_mut().apply_requirepass(value, &[]);
        }
    }
    call.reply.ok();
    Ok(())
}

pub const CONFIG_REWRITE: ServerCommand = server_command(
    rewrite,
    Spec {
        name: "config|rewrite",
        arity: 2,
        flags: ADMIN_FLAGS,
        since: "2.8.0",
        complexity: "O(1)",
        summary: "Writes the current configuration to the configuration file.",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::BASE
    },
);

fn rewrite(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.rewrite_config(false)?;
    call.reply.ok();
    Ok(())
}

pub const CONFIG_RESETSTAT: ServerCommand = server_command(
    resetstat,
    Spec {
        name: "config|resetstat",
        arity: 2,
        flags: ADMIN_FLAGS,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Resets the statistics reported by INFO.",
        tips: &["request_policy:all_nodes", "response_policy:all_succeeded"],
        ..Spec::BASE
    },
);

fn resetstat(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.stats.reset();
    srv.stats.lazyfreed_before = srv.bio.dropped_objects();
    srv.evict.reset_stats();
    srv.reset_defrag_stats();
    srv.event_loop.reset_stats();
    srv.diagnostics.stalls.log.clear();
    srv.persistence.reset_stats();
    srv.registry.reset_stats();
    srv.reset_slot_costs();
    call.reply.ok();
    Ok(())
}

pub const CONFIG_HELP: ServerCommand = server_command(help, Spec { name: "config|help", since: "5.0.0", ..Spec::HELP });

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    redstart_store::command::help::reply(
        call,
        &[
            "GET <pattern> [<pattern> ...]",
            "    Return the parameters that match a glob-style pattern, with their values.",
            "SET <directive> <value> [<directive> <value> ...]",
            "    Set parameters. The values last until the next restart, unless saved with REWRITE.",
            "REWRITE",
            "    Write the current configuration to the configuration file.",
            "RESETSTAT",
            "    Reset the statistics reported by INFO.",
        ],
    );
    Ok(())
}

impl Clients {
    /// Returns true if the client is connected over a Unix socket or the loopback interface.
    pub fn is_local(&self, client_index: ClientIndex) -> bool {
        let client = &self[client_index];
        client.flags.contains(ClientFlags::UNIX_SOCKET) || is_loopback(client.stream.peer())
    }
}

impl Server {
    /// Rewrites the configuration file to match the current configuration. If `all` is true, parameters at their
    /// default values are written too.
    pub fn rewrite_config(&mut self, all: bool) -> CmdResult {
        let _exempt = fsync::allow(Exemption::Command);
        let path = self.identity.config_file.as_path();
        if path.as_os_str().is_empty() {
            return Err(CmdError::Fixed("ERR The server is running without a config file"));
        }
        if let Err(error) = self.replace_config(path, all) {
            let reason = reason(&error);
            log::warn!("CONFIG REWRITE failed: {reason}");
            return Err(CmdError::text(format!("ERR Rewriting config file: {reason}")));
        }
        log::info!("CONFIG REWRITE executed with success.");
        self.persistence.aof_dir_saved(&self.config);
        self.persistence.aof.set_configured(&self.config);
        Ok(())
    }
}
