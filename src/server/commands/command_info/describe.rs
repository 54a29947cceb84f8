//! Formats a command table entry for COMMAND INFO and COMMAND DOCS, in RESP2 or RESP3.
//!
//! Counterpart in C Redis: `addReplyCommandInfo`, `addReplyCommandDocs`.

use redstart_base::resp::ReplyBuf;
use redstart_store::command::spec::syntax::{self, Argument, ArgumentType};
use redstart_store::command::spec::*;

use crate::exec::registry::{CommandEntry, CommandId, Description, Registry};

pub fn info(registry: &Registry, id: CommandId, out: &mut ReplyBuf) {
    out.raw(registry.cached_description(id, Description::Info, out.proto, |reply| write_info(registry, id, reply)));
}

/// Writes the ten positional fields of a COMMAND INFO entry.
fn write_info(registry: &Registry, id: CommandId, out: &mut ReplyBuf) {
    let command = registry.entry(id);
    let spec = command.spec;
    out.array(10);
    out.bulk(spec.name.as_bytes());
    out.int(spec.arity as i64);
    let shown = Flags::NAMES.iter().filter(|(flag, _)| spec.flags.has(*flag) && *flag != MAY_REPLICATE);
    let mut flags: Vec<&str> = shown.map(|(_, name)| *name).collect();
    if spec.group == Group::Module {
        let leading = flags.iter().take_while(|flag| ["write", "readonly", "denyoom"].contains(flag)).count();
        flags.insert(leading, "module");
    }
    statuses(flags.into_iter(), out);
    let (first, last, step) = spec.key_range(true);
    [first, last, step].into_iter().for_each(|n| out.int(n));
    let categories: Vec<String> = spec.categories().names().map(|name| format!("@{name}")).collect();
    statuses(categories.iter().map(String::as_str), out);
    out.set(spec.tips.len());
    spec.tips.iter().for_each(|tip| out.bulk(tip.as_bytes()));
    out.set(spec.keys.len());
    spec.keys.iter().for_each(|keys| key_spec(keys, out));
    if command.subcommands.is_empty() {
        out.set(0);
    } else {
        out.array(command.subcommands.len());
        command.subcommands.iter().for_each(|id| write_info(registry, *id, out));
    }
}

fn statuses<'a>(names: impl Iterator<Item = &'a str>, out: &mut ReplyBuf) {
    let mark = out.defer();
    let mut count = 0;
    for name in names {
        out.status(name);
        count += 1;
    }
    out.close_set(mark, count);
}

pub fn key_flags(flags: KeyFlags, out: &mut ReplyBuf) {
    let shown = KeyFlags::NAMES.iter().filter(|(flag, _)| flags.has(*flag));
    statuses(shown.map(|(_, name)| *name), out);
}

fn key_spec(keys: &KeySpec, out: &mut ReplyBuf) {
    out.map(3);
    word("flags", out);
    key_flags(keys.flags, out);
    word("begin_search", out);
    match keys.begin {
        Begin::Index(index) => typed("index", &[("index", Value::Number(index))], out),
        Begin::Keyword { word, from } => {
            typed("keyword", &[("keyword", Value::Word(word)), ("startfrom", Value::Number(from))], out);
        }
        Begin::Unknown => typed("unknown", &[], out),
    }
    word("find_keys", out);
    match keys.find {
        Find::Range { last, step, limit } => {
            let (last, step, limit) = (Value::Number(last), Value::Number(step), Value::Number(limit));
            typed("range", &[("lastkey", last), ("keystep", step), ("limit", limit)], out);
        }
        Find::KeyNum { count_at, first, step } => {
            let (at, first, step) = (Value::Number(count_at), Value::Number(first), Value::Number(step));
            typed("keynum", &[("keynumidx", at), ("firstkey", first), ("keystep", step)], out);
        }
        Find::Unknown => typed("unknown", &[], out),
    }
}

enum Value {
    Number(i16),
    Word(&'static str),
}

/// Writes the map `{type: kind, spec: {fields}}`.
fn typed(kind: &str, fields: &[(&str, Value)], out: &mut ReplyBuf) {
    out.map(2);
    pair("type", kind, out);
    word("spec", out);
    out.map(fields.len());
    for (name, value) in fields {
        word(name, out);
        match value {
            Value::Number(number) => out.int(*number as i64),
            Value::Word(text) => word(text, out),
        }
    }
}

fn word(text: &str, out: &mut ReplyBuf) {
    out.bulk(text.as_bytes());
}

fn pair(name: &str, value: &str, out: &mut ReplyBuf) {
    word(name, out);
    word(value, out);
}

/// Internal commands, called by other servers and by tests. They get the `syscmd` doc flag.
const SYSTEM: [&str; 5] = ["debug", "pfdebug", "pfselftest", "replconf", "restore-asking"];

pub fn docs(registry: &Registry, id: CommandId, out: &mut ReplyBuf) {
    out.raw(
        registry.cached_description(id, Description::Docs, out.proto, |reply| {
            write_docs(registry, registry.entry(id), reply)
        }),
    );
}

/// Writes a command's documentation as a map, omitting empty fields.
fn write_docs(registry: &Registry, command: &CommandEntry, out: &mut ReplyBuf) {
    let spec = command.spec;
    let mark = out.defer();
    let mut count = 0;
    let mut text = |name: &str, value: &str, out: &mut ReplyBuf| {
        if !value.is_empty() {
            pair(name, value, out);
            count += 1;
        }
    };
    text("summary", spec.summary, out);
    text("since", spec.since, out);
    text("group", spec.group.name(), out);
    text("complexity", spec.complexity, out);
    text("module", redstart_modules::of_command(spec.name).map_or("", |module| module.name), out);
    if SYSTEM.contains(&spec.name) {
        word("doc_flags", out);
        statuses(std::iter::once("syscmd"), out);
        count += 1;
    }
    if let Some((since, instead)) = spec.deprecated {
        word("doc_flags", out);
        statuses(std::iter::once("deprecated"), out);
        pair("deprecated_since", since, out);
        pair("replaced_by", instead, out);
        count += 3;
    }
    if !spec.history.is_empty() {
        word("history", out);
        out.set(spec.history.len());
        for (release, change) in spec.history {
            out.array(2);
            pair(release, change, out);
        }
        count += 1;
    }
    let arguments = syntax::parse(spec);
    if !arguments.is_empty() {
        word("arguments", out);
        argument_list(&arguments, out);
        count += 1;
    }
    if !command.subcommands.is_empty() {
        word("subcommands", out);
        out.map(command.subcommands.len());
        for command in command.subcommands.iter().map(|id| registry.entry(*id)) {
            word(command.spec.name, out);
            write_docs(registry, command, out);
        }
        count += 1;
    }
    out.close_map(mark, count);
}

fn argument_list(arguments: &[Argument], out: &mut ReplyBuf) {
    out.array(arguments.len());
    arguments.iter().for_each(|one| argument(one, out));
}

fn argument(argument: &Argument, out: &mut ReplyBuf) {
    let mark = out.defer();
    pair("name", &argument.name, out);
    pair("type", argument.kind.name(), out);
    let mut count = 2;
    if let Some(index) = argument.key_spec {
        word("key_spec_index", out);
        out.len_of(index);
        count += 1;
    }
    let texts = [("token", argument.token), ("since", argument.since), ("deprecated_since", argument.deprecated_since)];
    for (name, value) in texts {
        if let Some(value) = value {
            pair(name, value, out);
            count += 1;
        }
    }
    if argument.flags().next().is_some() {
        word("flags", out);
        statuses(argument.flags(), out);
        count += 1;
    }
    if matches!(argument.kind, ArgumentType::OneOf | ArgumentType::Block) {
        word("arguments", out);
        argument_list(&argument.arguments, out);
        count += 1;
    }
    out.close_map(mark, count);
}
