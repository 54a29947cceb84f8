//! COMMAND and its subcommands COUNT, INFO, DOCS, GETKEYS, GETKEYSANDFLAGS, LIST and HELP.
//!
//! This file selects the requested commands. The `describe` submodule formats them.
//!
//! Counterpart in C Redis: `commandCommand` and related functions in `server.c`, `getKeysSubcommandImpl`.

mod describe;

use redstart_base::glob::{self, Case};
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::exec::registry::{CommandEntry, Registry};

pub const COMMANDS: &[ServerCommand] = &[
    COMMAND,
    COMMAND_COUNT,
    COMMAND_DOCS,
    COMMAND_GETKEYS,
    COMMAND_GETKEYSANDFLAGS,
    COMMAND_HELP,
    COMMAND_INFO,
    COMMAND_LIST,
];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, flags: LOADING.or(STALE), acl: Categories::CONNECTION, ..spec })
}

const UNORDERED: &[&str] = &["nondeterministic_output_order"];

pub const COMMAND: ServerCommand = command(
    all,
    Spec {
        name: "command",
        arity: -1,
        since: "2.8.13",
        complexity: "O(N) for N commands in the command table.",
        summary: "Returns details about all commands.",
        tips: UNORDERED,
        ..Spec::BASE
    },
);

fn all(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.array(srv.registry.count());
    for (id, _) in srv.registry.commands() {
        describe::info(&srv.registry, id, call.reply);
    }
    Ok(())
}

pub const COMMAND_COUNT: ServerCommand = command(
    count,
    Spec {
        name: "command|count",
        arity: 2,
        since: "2.8.13",
        complexity: "O(1)",
        summary: "Returns the number of commands.",
        ..Spec::BASE
    },
);

fn count(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.len_of(srv.registry.count());
    Ok(())
}

pub const COMMAND_INFO: ServerCommand = command(
    info,
    Spec {
        name: "command|info",
        arity: -2,
        since: "2.8.13",
        complexity: "O(N) for N returned commands.",
        summary: "Returns the arity, flags and key specs of the given commands, or of all commands.",
        syntax: "[command-name [command-name ...]]",
        tips: UNORDERED,
        history: &[("7.0.0", "With no command name, returns all commands.")],
        ..Spec::BASE
    },
);

fn info(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.len() == 2 {
        return all(srv, call);
    }
    call.reply.array(call.args.len() - 2);
    for name in call.args.from(2) {
        match srv.registry.by_full_name(name) {
            Some(id) => describe::info(&srv.registry, id, call.reply),
            None => call.reply.null(),
        }
    }
    Ok(())
}

pub const COMMAND_DOCS: ServerCommand = command(
    docs,
    Spec {
        name: "command|docs",
        arity: -2,
        since: "7.0.0",
        complexity: "O(N) for N returned commands.",
        summary: "Returns the documentation of the given commands, or of all commands.",
        syntax: "[command-name [command-name ...]]",
        tips: UNORDERED,
        ..Spec::BASE
    },
);

fn docs(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let registry = &srv.registry;
    let wanted: Vec<_> = if call.args.len() == 2 {
        registry.commands().map(|(id, _)| id).collect()
    } else {
        call.args.from(2).filter_map(|name| registry.by_full_name(name)).collect()
    };
    call.reply.map(wanted.len());
    for id in wanted {
        call.reply.bulk(registry.entry(id).spec.name.as_bytes());
        describe::docs(registry, id, call.reply);
    }
    Ok(())
}

pub const COMMAND_LIST: ServerCommand = command(
    list,
    Spec {
        name: "command|list",
        arity: -2,
        since: "7.0.0",
        complexity: "O(N) for N commands in the command table.",
        summary: "Lists command and subcommand names, optionally filtered.",
        syntax: "[FILTERBY <MODULE module-name|ACLCAT category|PATTERN pattern>:filterby]",
        tips: UNORDERED,
        ..Spec::BASE
    },
);

/// Commands that a sentinel omits from COMMAND LIST, because some programs expect the same count as in Redis 7.0.15.
/// They can still be called.
const BEYOND_7_0: [&str; 9] = [
    "client|capa",
    "client|import-source",
    "client|no-touch",
    "client|setinfo",
    "sentinel|doctor",
    "sentinel|get-primary-addr-by-name",
    "sentinel|is-primary-down-by-addr",
    "sentinel|primaries",
    "sentinel|primary",
];

/// The FILTERBY option of COMMAND LIST.
enum Filter<'a> {
    None,
    Module(&'a [u8]),
    Category(Option<Categories>),
    Pattern(&'a [u8]),
}

impl Filter<'_> {
    fn passes(&self, spec: &Spec) -> bool {
        match self {
            Filter::None => true,
            Filter::Module(name) => {
                redstart_modules::of_command(spec.name).is_some_and(|module| module.name.as_bytes() == *name)
            }
            Filter::Category(category) => category.is_some_and(|c| spec.categories().has(c)),
            Filter::Pattern(pattern) => glob::matches(pattern, spec.name.as_bytes(), Case::Insensitive),
        }
    }
}

/// Parses the optional `FILTERBY` clause. At most one filter is accepted.
fn filter(args: Args<'_>) -> Result<Filter<'_>, CmdError> {
    if args.len() == 2 {
        return Ok(Filter::None);
    }
    if args.len() != 5 || !args.is(2, "filterby") {
        return Err(CmdError::Syntax);
    }
    let value = args.get(4);
    if args.is(3, "module") {
        Ok(Filter::Module(value))
    } else if args.is(3, "aclcat") {
        let named = |name: &str| name.as_bytes().eq_ignore_ascii_case(value);
        let bit = Categories::NAMES.iter().position(|name| named(name));
        Ok(Filter::Category(bit.map(|bit| Categories(1 << bit))))
    } else if args.is(3, "pattern") {
        Ok(Filter::Pattern(value))
    } else {
        Err(CmdError::Syntax)
    }
}

fn list(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (filter, is_sentinel) = (filter(call.args)?, srv.sentinel.is_some());
    let mark = call.reply.defer();
    let mut found = 0;
    let mut show = |entry: &CommandEntry| {
        if filter.passes(entry.spec) && !(is_sentinel && BEYOND_7_0.contains(&entry.spec.name)) {
            call.reply.bulk(entry.spec.name.as_bytes());
            found += 1;
        }
    };
    for (_, entry) in srv.registry.commands() {
        show(entry);
        entry.subcommands.iter().for_each(|id| show(srv.registry.entry(*id)));
    }
    call.reply.close_array(mark, found);
    Ok(())
}

pub const COMMAND_GETKEYS: ServerCommand = command(
    |srv, call| keys(&srv.registry, call, |reply, key, _| reply.bulk(key)),
    Spec {
        name: "command|getkeys",
        arity: -4,
        since: "2.8.13",
        complexity: "O(N) for a command with N arguments.",
        summary: "Extracts the key names from a command.",
        ..Spec::BASE
    },
);

pub const COMMAND_GETKEYSANDFLAGS: ServerCommand = command(
    |srv, call| {
        keys(&srv.registry, call, |reply, key, flags| {
            reply.array(2);
            reply.bulk(key);
            describe::key_flags(flags, reply);
        })
    },
    Spec {
        name: "command|getkeysandflags",
        arity: -4,
        since: "7.0.0",
        complexity: "O(N) for a command with N arguments.",
        summary: "Extracts the key names and their access flags from a command.",
        ..Spec::BASE
    },
);

type ShowKey = fn(&mut redstart_base::resp::ReplyBuf, &[u8], KeyFlags);

fn keys(registry: &Registry, call: &mut Call<'_>, show: ShowKey) -> CmdResult {
    // The command to inspect starts at the third argument. Copying it is acceptable because this request is rare.
    let argv = call.args.from(2).fold(redstart_base::resp::Argv::new(), |mut argv, word| {
        argv.push(word);
        argv
    });
    let args = Args::of(&argv);
    let Ok(id) = registry.lookup(args) else {
        return Err(CmdError::Fixed("ERR Invalid command specified"));
    };
    let spec = registry.entry(id).spec;
    if spec.keys.is_empty() {
        return Err(CmdError::Fixed("ERR The command has no key arguments"));
    }
    if !spec.arity_fits(args.len()) {
        return Err(CmdError::Fixed("ERR Invalid number of arguments specified for command"));
    }
    let found = extract_keys(spec, args);
    let lacks_keys = found.is_empty() || spec.keys.iter().any(|keys| keys.lacks_counted_keys(args));
    if lacks_keys && !spec.flags.has(NO_MANDATORY_KEYS) {
        return Err(CmdError::Fixed("ERR Invalid arguments specified for command"));
    }
    call.reply.array(found.len());
    for (at, flags) in found {
        show(call.reply, args.get(at), flags);
    }
    Ok(())
}

pub const COMMAND_HELP: ServerCommand = command(
    help,
    Spec {
        name: "command|help",
        arity: 2,
        since: "5.0.0",
        complexity: "O(1)",
        summary: "Lists the subcommands.",
        ..Spec::BASE
    },
);

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    redstart_store::command::help::reply(
        call,
        &[
            "(no subcommand)",
            "    Describe every command.",
            "COUNT",
            "    Return the number of commands.",
            "LIST [FILTERBY (MODULE <name>|ACLCAT <category>|PATTERN <pattern>)]",
            "    List command and subcommand names, optionally filtered.",
            "INFO [<command-name> ...]",
            "    Return the arity, flags and key specs of the given commands (default: all).",
            "DOCS [<command-name> ...]",
            "    Return the documentation of the given commands (default: all).",
            "GETKEYS <full-command>",
            "    Extract the key names from a command.",
            "GETKEYSANDFLAGS <full-command>",
            "    Extract the key names and their access flags from a command.",
        ],
    );
    Ok(())
}
