//! The commands that describe values: JSON.TYPE, JSON.STRLEN, JSON.ARRLEN, JSON.OBJLEN, JSON.OBJKEYS and JSON.DEBUG.
//!
//! The commands differ in whether a missing key or path gives null or an error. Clients depend on each of these choices
//! of RedisJSON.

use redstart_base::resp::{Proto, ReplyBuf};
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help;
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::{NO_ARRAY, NO_KEY, NO_PATH, READ_SPEC, budget_for, check_max_args, optional_path, reply_each, wrong_type};
use crate::json::{Document, Json, JsonRef, ObjectRef};

/// Replies with a property of each match. `describe` returns `None` for a value of the wrong type. If a legacy path has
/// no match or one of the wrong type, `legacy_error` chooses between an error and null.
fn describe_matches<'k, T>(
    ks: &'k mut Keyspace,
    call: &mut Call<'_>,
    describe: impl Fn(Json<'k>) -> Option<T>,
    write: impl Fn(&mut ReplyBuf, T),
    legacy_error: fn(Option<Json<'_>>) -> Option<CmdError>,
) -> CmdResult {
    let (root, path) = (ks.read_typed::<Document>(call.arg(1), call)?, optional_path(call, 2)?);
    if !path.is_legacy() {
        let root = root.ok_or(NO_KEY)?;
        let matches = path.select(root, &mut budget_for(call, root))?;
        reply_each(call.reply, matches.into_iter().map(|value| describe(value.get())), write);
        return Ok(());
    }
    if let Some(root) = root {
        let first = path.first(root, &mut budget_for(call, root))?.map(JsonRef::get);
        if let Some(result) = first.and_then(describe) {
            write(call.reply, result);
            return Ok(());
        }
        legacy_error(first).map_or(Ok(()), Err)?;
    }
    call.reply.null();
    Ok(())
}

pub(super) const STRLEN: DataCommand = Command::new(
    |ks, call| {
        let len = |value| if let Json::String(string) = value { Some(string.len()) } else { None };
        describe_matches(ks, call, len, ReplyBuf::len_of, |first| {
            Some(first.map_or(NO_PATH, |found| wrong_type("string", found)))
        })
    },
    Spec { name: "json.strlen", summary: "Returns the length in bytes of the strings at a path.", ..READ_SPEC },
);

pub(super) const ARRLEN: DataCommand = Command::new(
    |ks, call| {
        let len = |value| if let Json::Array(array) = value { Some(array.len()) } else { None };
        describe_matches(ks, call, len, ReplyBuf::len_of, |_| Some(NO_ARRAY))
    },
    Spec { name: "json.arrlen", summary: "Returns the length of the arrays at a path.", ..READ_SPEC },
);

fn as_object(value: Json<'_>) -> Option<ObjectRef<'_>> {
    if let Json::Object(object) = value { Some(object) } else { None }
}

pub(super) const OBJLEN: DataCommand = Command::new(
    |ks, call| {
        let len = |value| as_object(value).map(ObjectRef::len);
        describe_matches(ks, call, len, ReplyBuf::len_of, |first| Some(wrong_type("object", first?)))
    },
    Spec { name: "json.objlen", summary: "Returns the number of members of the objects at a path.", ..READ_SPEC },
);

pub(super) const OBJKEYS: DataCommand = Command::new(
    object_keys,
    Spec {
        name: "json.objkeys",
        complexity: "O(N) for N members, plus the evaluation of the path.",
        summary: "Returns the member names of the objects at a path.",
        ..READ_SPEC
    },
);

fn object_keys(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let write = |reply: &mut ReplyBuf, object: ObjectRef<'_>| {
        reply.array(object.len());
        object.iter().for_each(|(name, _)| reply.bulk(name));
    };
    let path = optional_path(call, 2)?;
    if path.is_legacy() {
        return describe_matches(ks, call, as_object, write, |first| {
            first.map(|_| CmdError::Fixed("ERR Path does not exist or not an object"))
        });
    }
    let root = ks.read_typed::<Document>(call.arg(1), call)?.ok_or(NO_KEY)?;
    let mut budget = budget_for(call, root);
    let matches = path.select(root, &mut budget)?;
    let objects = matches.iter().map(|value| as_object(value.get()));
    for (name, _) in objects.clone().flatten().flat_map(ObjectRef::iter) {
        budget.charge_output(name.len() + "$0\r\n\r\n".len())?;
    }
    reply_each(call.reply, objects, write);
    Ok(())
}

pub(super) const TYPE: DataCommand = Command::new(
    type_of,
    Spec { name: "json.type", summary: "Returns the JSON type of the values at a path.", ..READ_SPEC },
);

fn type_of(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (root, path) = (ks.read_typed::<Document>(call.arg(1), call)?, optional_path(call, 2)?);
    let matches = match root {
        Some(root) if path.is_legacy() => path.first(root, &mut budget_for(call, root))?.map(|first| vec![first]),
        Some(root) => Some(path.select(root, &mut budget_for(call, root))?),
        None => None,
    };
    if call.reply.proto == Proto::Resp3 {
        call.reply.array(1);
    }
    match &matches {
        None => call.reply.null(),
        Some(matches) if !path.is_legacy() => call.reply.array(matches.len()),
        Some(_) => {}
    }
    matches.iter().flatten().for_each(|value| call.reply.bulk(value.get().type_name().as_bytes()));
    Ok(())
}

pub(super) const DEBUG: DataCommand = Command::new(
    |_, call| Err(help::unknown_subcommand(call)),
    Spec {
        name: "json.debug",
        keys: &[],
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect how documents are stored.",
        syntax: "",
        ..READ_SPEC
    },
);

pub(super) const DEBUG_HELP: DataCommand = Command::new(
    |_, call| {
        call.reply.array(2);
        call.reply.bulk(b"MEMORY <key> [<path>] - Return the bytes of memory that the values at <path> take.");
        call.reply.bulk(b"HELP - Print this help.");
        Ok(())
    },
    Spec { name: "json.debug|help", acl: Categories::JSON, group: Group::Module, ..Spec::HELP },
);

pub(super) const DEBUG_MEMORY: DataCommand = Command::new(
    debug_memory,
    Spec {
        name: "json.debug|memory",
        arity: -3,
        keys: &[KeySpec::one(2, KeyFlags::RO)],
        summary: "Returns the bytes of memory that the values at a path take.",
        tips: &["nondeterministic_output"],
        ..READ_SPEC
    },
);

fn debug_memory(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    check_max_args(call, 4, "json.debug|memory")?;
    match (ks.read_typed::<Document>(call.arg(2), call)?, optional_path(call, 3)?) {
        (None, path) if path.is_legacy() => call.reply.int(0),
        (None, _) => call.reply.array(0),
        (Some(root), path) if path.is_legacy() => {
            let first = path.first(root, &mut budget_for(call, root))?.ok_or(NO_PATH)?;
            call.reply.len_of(first.size());
        }
        (Some(root), path) => {
            let matches = path.select(root, &mut budget_for(call, root))?;
            reply_each(call.reply, matches.into_iter().map(|value| Some(value.size())), ReplyBuf::len_of);
        }
    }
    Ok(())
}
