//! The ACL command: inspecting, changing, loading and saving users.
//!
//! ACL LOG is in the `log` submodule. Rules are parsed in `redstart_store::acl` and enforced in `server::client::acl`.
//!
//! Counterpart in C Redis: `aclCommand`.

mod log;

use redstart_base::errors::reason;
use redstart_base::resp::{Argv, ReplyBuf};
use redstart_os::sys::random;
use redstart_store::acl::selector::Selector;
use redstart_store::acl::user::merge_selectors;
use redstart_store::acl::users::DEFAULT;
use redstart_store::acl::{Commands, Databases, Denied, has_spaces};
use redstart_store::call::{Args, Call, CmdError, CmdResult};
use redstart_store::command::help::{self, unknown_or_misused};
use redstart_store::command::spec::*;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::acl::db_context;

pub const COMMANDS: &[ServerCommand] =
    &[ACL, CAT, DELUSER, DRYRUN, GENPASS, GETUSER, HELP, LIST, LOAD, log::LOG, SAVE, SETUSER, USERS, WHOAMI];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

/// Base spec of the subcommands that are not administrative.
const USER_SPEC: Spec = Spec { flags: NOSCRIPT.or(LOADING).or(STALE), since: "6.0.0", ..Spec::BASE };
/// Base spec of the subcommands that manage users.
const ADMIN_SPEC: Spec = Spec { flags: ADMIN.or(USER_SPEC.flags), ..USER_SPEC };
const ON_ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];

pub const ACL: ServerCommand = command(
    |_, _| Err(CmdError::Syntax),
    Spec {
        name: "acl",
        arity: -2,
        flags: Flags::NONE,
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that manage users and their permissions.",
        ..USER_SPEC
    },
);

pub const CAT: ServerCommand = command(
    cat,
    Spec {
        name: "acl|cat",
        arity: -2,
        complexity: "O(1), because the command table has a fixed size.",
        summary: "Lists the names of all ACL categories, or of one category's commands.",
        syntax: "[categoryname]",
        ..USER_SPEC
    },
);

fn cat(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    match call.args.len() {
        2 => {
            call.reply.array(Categories::NAMES.len());
            Categories::NAMES.iter().for_each(|name| call.reply.bulk(name.as_bytes()));
        }
        3 => {
            let name = call.arg(2);
            let unknown = || CmdError::text([b"ERR Unknown category '", name, b"'"].concat());
            let category = Commands::category(name).ok_or_else(unknown)?;
            let commands = &srv.acl.commands;
            let found: Vec<_> = commands.in_order().filter(|id| commands.is_in(*id, category)).collect();
            call.reply.array(found.len());
            found.iter().for_each(|id| call.reply.bulk(commands.spec(*id).name.as_bytes()));
        }
        _ => return Err(unknown_or_misused(call)),
    }
    Ok(())
}

pub const DELUSER: ServerCommand = command(
    deluser,
    Spec {
        name: "acl|deluser",
        arity: -3,
        complexity: "O(N*M) for N deleted users and M connected clients.",
        summary: "Deletes users and closes their connections.",
        syntax: "username [username ...]",
        tips: ON_ALL_NODES,
        ..ADMIN_SPEC
    },
);

fn deluser(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.from(2).any(|name| name == DEFAULT) {
        return Err(CmdError::Fixed("ERR The 'default' user cannot be removed"));
    }
    let removed = srv.remove_users(call.args.from(2), call.caller.client.index);
    call.reply.len_of(removed);
    Ok(())
}

pub const DRYRUN: ServerCommand = command(
    dryrun,
    Spec {
        name: "acl|dryrun",
        arity: -4,
        since: "7.0.0",
        complexity: "O(1).",
        summary: "Checks whether a user may run a command, without running it.",
        syntax: "username command [(arg) [(arg) ...]]",
        ..ADMIN_SPEC
    },
);

fn dryrun(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let name = call.arg(2);
    let no_user = || CmdError::text([b"ERR User '", name, b"' not found"].concat());
    let user = srv.acl.users.find(name).ok_or_else(no_user)?;
    // The command to check starts at the fourth argument. Copying it is acceptable because DRYRUN is rare.
    let argv = call.args.from(3).fold(Argv::new(), |mut argv, word| {
        argv.push(word);
        argv
    });
    let args = Args::of(&argv);
    let no_command = |_| CmdError::text([b"ERR Command '", args.get(0), b"' not found"].concat());
    let command_id = srv.registry.lookup(args).map_err(no_command)?;
    let spec = srv.registry.entry(command_id).spec;
    if !spec.arity_fits(args.len()) {
        return Err(CmdError::Arity(spec.name.into()));
    }
    let checked = srv.acl.check(&srv.registry, Some(user), db_context(&srv.ks, call.db()), command_id, args);
    let (verb, what, kind): (&str, &[u8], &str) = match checked {
        Ok(()) => {
            call.reply.ok();
            return Ok(());
        }
        Err(Denied::Database(at)) => {
            let database = if at == 0 { spec.name.as_bytes() } else { args.get(at) };
            call.reply.bulk(&[b"User ", name, b" has no permissions to access database ", database].concat());
            return Ok(());
        }
        Err(Denied::Command) => ("run", spec.name.as_bytes(), "command"),
        Err(Denied::Key(at)) => ("access", args.get(at), "key"),
        Err(Denied::Channel(at)) => ("access", args.get(at), "channel"),
    };
    let subject = if srv.config.compat_version.is_redis_8() { [b"User ", name].concat() } else { "This user".into() };
    let denial = format!(" has no permissions to {verb} the '");
    call.reply.bulk(&[&subject[..], denial.as_bytes(), what, b"' ", kind.as_bytes()].concat());
    Ok(())
}

pub const GENPASS: ServerCommand = command(
    genpass,
    Spec {
        name: "acl|genpass",
        arity: -2,
        complexity: "O(1)",
        summary: "Generates a secure random password.",
        syntax: "[bits]",
        ..USER_SPEC
    },
);

const PASSWORD_BITS: i64 = 256;
const PASSWORD_BITS_MAX: i64 = 4096;

fn genpass(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let bits = match call.args.len() {
        2 => PASSWORD_BITS,
        3 => call.args.int(2)?,
        _ => return Err(unknown_or_misused(call)),
    };
    if !(1..=PASSWORD_BITS_MAX).contains(&bits) {
        return Err(CmdError::Fixed("ERR ACL GENPASS argument must be the number of bits, from 1 to 4096"));
    }
    let mut bytes = vec![0; (bits as usize).div_ceil(8)];
    random::fill(&mut bytes).map_err(|error| {
        CmdError::text(format!("ERR Failed to get random bytes from the kernel: {}", reason(&error)))
    })?;
    let digit = |at: usize| b"0123456789abcdef"[usize::from(bytes[at / 2] >> (at % 2 * 4) & 15)];
    let digits: Vec<u8> = (0..(bits as usize).div_ceil(4)).map(digit).collect();
    call.reply.bulk(&digits);
    Ok(())
}

pub const GETUSER: ServerCommand = command(
    getuser,
    Spec {
        name: "acl|getuser",
        arity: 3,
        complexity: "O(N) for a user with N rules and passwords.",
        summary: "Returns a user's flags, password hashes and permissions.",
        syntax: "username",
        history: &[
            ("6.2.0", "Added channel patterns."),
            ("7.0.0", "Added selectors. Permissions are returned in rule syntax."),
        ],
        ..ADMIN_SPEC
    },
);

fn getuser(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let Some(user) = srv.acl.users.by_name(call.arg(2)) else {
        call.reply.null();
        return Ok(());
    };
    let reply = &mut *call.reply;
    // Other users have the reply of Redis, which some clients compare exactly.
    let has_database_rules = user.selectors.iter().any(|selector| selector.databases != Databases::All);
    reply.map(6 + usize::from(has_database_rules));
    reply.bulk(b"flags");
    reply.set(user.flags().count());
    user.flags().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.passwords.len());
    user.passwords.iter().for_each(|digits| reply.bulk(digits));
    show_selector(&user.selectors[0], reply);
    reply.bulk(b"selectors");
    reply.array(user.selectors.len() - 1);
    for selector in &user.selectors[1..] {
        reply.map(3 + usize::from(has_database_rules));
        show_selector(selector, reply);
        if has_database_rules {
            show_databases(selector, reply);
        }
    }
    // This field comes last, because some clients read the fields of Redis 7.0 by position.
    if has_database_rules {
        show_databases(&user.selectors[0], reply);
    }
    Ok(())
}

fn show_databases(selector: &Selector, reply: &mut ReplyBuf) {
    reply.bulk(b"databases");
    reply.bulk(selector.databases.rule().unwrap_or_default().as_bytes());
}

fn show_selector(selector: &Selector, reply: &mut ReplyBuf) {
    let parts = [
        ("commands", Selector::describe_commands as fn(&_, &mut _)),
        ("keys", Selector::describe_keys),
        ("channels", Selector::describe_channels),
    ];
    let mut text = Vec::new();
    for (name, describe) in parts {
        text.clear();
        describe(selector, &mut text);
        reply.bulk(name.as_bytes());
        reply.bulk(&text);
    }
}

pub const LIST: ServerCommand = command(
    list,
    Spec {
        name: "acl|list",
        arity: 2,
        complexity: "O(N) for N users.",
        summary: "Lists all users in ACL file format.",
        ..ADMIN_SPEC
    },
);

fn list(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let mut line = Vec::with_capacity(256);
    call.reply.array(srv.acl.users.iter().len());
    for user in srv.acl.users.iter() {
        line.clear();
        user.describe(&mut line);
        call.reply.bulk(&line);
    }
    Ok(())
}

pub const LOAD: ServerCommand = command(
    load,
    Spec {
        name: "acl|load",
        arity: 2,
        complexity: "O(N) for N users.",
        summary: "Reloads the ACL file. If the file has an error, no user is changed.",
        ..ADMIN_SPEC
    },
);

fn load(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.load_acl_file(call.caller.client.index)?;
    call.reply.ok();
    Ok(())
}

pub const SAVE: ServerCommand = command(
    save,
    Spec {
        name: "acl|save",
        arity: 2,
        complexity: "O(N) for N users.",
        summary: "Saves all users to the ACL file.",
        tips: ON_ALL_NODES,
        ..ADMIN_SPEC
    },
);

fn save(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.acl.save_file(&srv.config)?;
    call.reply.ok();
    Ok(())
}

pub const SETUSER: ServerCommand = command(
    setuser,
    Spec {
        name: "acl|setuser",
        arity: -3,
        complexity: "O(N) for N given rules.",
        summary: "Creates or modifies a user. If any rule is invalid, none is applied.",
        syntax: "username [(rule) [(rule) ...]]",
        tips: ON_ALL_NODES,
        history: &[
            ("6.2.0", "Added channel patterns."),
            ("7.0.0", "Added selectors and read or write permissions for keys."),
        ],
        ..ADMIN_SPEC
    },
);

fn setuser(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let name = call.arg(2);
    if has_spaces(name) {
        return Err(CmdError::Fixed("ERR Usernames can't contain spaces or null characters"));
    }
    let words: Vec<&[u8]> = call.args.from(3).collect();
    let rules = merge_selectors(&words).map_err(|start| {
        CmdError::text([b"ERR Unmatched parenthesis in acl selector starting at '", words[start], b"'."].concat())
    })?;
    let changed =
        srv.acl.users.with_rules_applied(name, &rules, srv.acl.grammar(&srv.config)).map_err(|(index, error)| {
            let head = b"ERR Error in ACL SETUSER modifier '".as_slice();
            CmdError::text([head, &rules[index], b"': ", error.message().as_bytes()].concat())
        })?;
    rules.iter().for_each(|rule| srv.acl.warn_of_first_args(rule));
    srv.put_user(changed, call.caller.client.index);
    call.reply.ok();
    Ok(())
}

pub const USERS: ServerCommand = command(
    users,
    Spec {
        name: "acl|users",
        arity: 2,
        complexity: "O(N) for N users.",
        summary: "Lists the names of all users.",
        ..ADMIN_SPEC
    },
);

fn users(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let users = srv.acl.users.iter();
    call.reply.array(users.len());
    users.for_each(|user| call.reply.bulk(&user.name));
    Ok(())
}

pub const WHOAMI: ServerCommand = command(
    whoami,
    Spec {
        name: "acl|whoami",
        arity: 2,
        complexity: "O(1)",
        summary: "Returns the username of the current connection.",
        ..USER_SPEC
    },
);

fn whoami(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let user = srv.clients.find(call.caller.client).and_then(|client| client.user);
    match srv.acl.name_of(user) {
        Some(name) => call.reply.bulk(name),
        None => call.reply.null(),
    }
    Ok(())
}

pub const HELP: ServerCommand = command(show_help, Spec { name: "acl|help", since: "6.0.0", ..Spec::HELP });

fn show_help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    help::reply(
        call,
        &[
            "CAT [<category>]",
            "    List all ACL categories, or the commands of <category>.",
            "DELUSER <username> [<username> ...]",
            "    Delete users and close their connections.",
            "DRYRUN <username> <command> [<arg> ...]",
            "    Check whether a user may run a command, without running it.",
            "GETUSER <username>",
            "    Show a user's flags, password hashes and permissions.",
            "GENPASS [<bits>]",
            "    Generate a secure random password (default: 256 bits).",
            "LIST",
            "    List all users in ACL file format.",
            "LOAD",
            "    Reload the ACL file. If the file has an error, no user is changed.",
            "LOG [<count> | RESET]",
            "    Show recently denied commands and failed logins, or clear the log.",
            "SAVE",
            "    Save all users to the ACL file.",
            "SETUSER <username> <rule> [<rule> ...]",
            "    Create or modify a user.",
            "USERS",
            "    List the names of all users.",
            "WHOAMI",
            "    Return the username of the current connection.",
        ],
    );
    Ok(())
}
