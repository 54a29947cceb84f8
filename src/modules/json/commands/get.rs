//! The commands that return values: JSON.GET, JSON.MGET and JSON.RESP.
//!
//! Invariants: JSON text is complete before its reply is started, so exceeding a limit gives a clean error.

use std::collections::HashSet;

use redstart_base::num;
use redstart_base::resp::ReplyBuf;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::spec::*;
use redstart_store::keyspace::Keyspace;

use super::{NO_PATH, READ_SPEC, budget_for, check_max_args, optional_path};
use crate::json::text::{Format, Writer};
use crate::json::{Budget, Document, Json, JsonRef, Number, Path};

pub(super) const GET: DataCommand = Command::new(
    get,
    Spec {
        name: "json.get",
        complexity: "O(N) for N bytes of reply, plus the evaluation of the paths.",
        summary: "Returns the values at one or more paths as JSON text.",
        syntax: "key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]",
        ..READ_SPEC
    },
);

fn get(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (mut format, mut first_path, mut more_paths) = (Format::default(), None, Vec::new());
    let mut args = call.args.from(2);
    while let Some(arg) = args.next() {
        let is = |option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
        let mut value = || args.next().ok_or(CmdError::Arity("json.get".into()));
        match arg {
            _ if is("INDENT") => format.indent = value()?,
            _ if is("NEWLINE") => format.newline = value()?,
            _ if is("SPACE") => format.space = value()?,
            // ReJSON 1 escaped non-ASCII characters without this option, and clients still send it.
            _ if is("NOESCAPE") => {}
            _ if is("FORMAT") => {
                if !value()?.eq_ignore_ascii_case(b"STRING") {
                    return Err(CmdError::Fixed("ERR wrong reply format: only STRING is supported"));
                }
            }
            _ if first_path.is_none() => first_path = Some(arg),
            _ => more_paths.push(arg),
        }
    }
    let Some(root) = ks.read_typed::<Document>(call.arg(1), call)? else {
        call.reply.null();
        return Ok(());
    };
    let (first_path, mut budget) = (first_path.unwrap_or(b"."), budget_for(call, root));
    let text = if more_paths.is_empty() {
        text_of_path(root, &Path::parse(first_path)?, format, &mut budget)?.ok_or(NO_PATH)?
    } else {
        more_paths.insert(0, first_path);
        text_of_paths(root, more_paths, format, &mut budget)?
    };
    call.reply.bulk(&text);
    Ok(())
}

/// Returns the text of the array of matches, or for a legacy path that of the first match if there is one.
#[inline]
fn text_of_path(
    root: JsonRef<'_>,
    path: &Path<'_>,
    format: Format<'_>,
    budget: &mut Budget,
) -> Result<Option<Vec<u8>>, CmdError> {
    let mut writer;
    if path.is_legacy() || path.steps().is_some() {
        let first = path.first(root, budget)?;
        writer = Writer::new(format, budget.remaining_output(), first.map_or(0, JsonRef::size));
        match first {
            _ if !path.is_legacy() => writer.array(first.into_iter()),
            Some(value) => writer.value(value),
            None => return Ok(None),
        }
    } else {
        let matches = path.select(root, budget)?;
        writer = Writer::new(format, budget.remaining_output(), 0);
        writer.array(matches.into_iter());
    }
    budget.charge_output(writer.out.len())?;
    Ok(Some(writer.out))
}

/// Returns the text of an object with a member for each distinct path. One JSONPath makes all paths reply like one.
fn text_of_paths(
    root: JsonRef<'_>,
    mut texts: Vec<&[u8]>,
    format: Format<'_>,
    budget: &mut Budget,
) -> Result<Vec<u8>, CmdError> {
    let mut seen = HashSet::new();
    texts.retain(|text| seen.insert(*text));
    let paths = texts.iter().map(|text| Path::parse(text)).collect::<Result<Vec<_>, _>>()?;
    let mut writer = Writer::new(format, budget.remaining_output(), 0);
    if paths.iter().all(Path::is_legacy) {
        let values = paths.iter().map(|path| path.first(root, budget)?.ok_or(NO_PATH));
        writer.object(texts.into_iter().zip(values.collect::<Result<Vec<_>, _>>()?), Writer::value);
    } else {
        let matches = paths.iter().map(|path| path.select(root, budget)).collect::<Result<Vec<_>, _>>()?;
        writer.object(texts.into_iter().zip(matches), |writer, matches| writer.array(matches.into_iter()));
    }
    budget.charge_output(writer.out.len())?;
    Ok(writer.out)
}

pub(super) const MGET: DataCommand = Command::new(
    mget,
    Spec {
        name: "json.mget",
        arity: -3,
        // RedisJSON declares only the first key, which hides the others from ACL checks and cluster redirects.
        keys: &[KeySpec::range(1, -2, 1, KeyFlags::RO.or(KeyFlags::ACCESS))],
        complexity: "O(N) for N bytes of reply, plus the evaluation of the path for each key.",
        summary: "Returns the values at one path in several documents as JSON text.",
        syntax: "key [key ...] path",
        ..READ_SPEC
    },
);

fn mget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let key_count = call.args.len() - 2;
    let path = Path::parse(call.arg(key_count + 1))?;
    call.reply.array(key_count);
    // The keys share one budget, to which each distinct key contributes once.
    let (mut budget, mut seen) = (Budget::for_document(0), HashSet::with_capacity(key_count));
    for key in call.args.from(1).take(key_count) {
        let text = match ks.read_typed::<Document>(key, call) {
            Ok(Some(root)) => {
                budget.add_document(if seen.insert(key) { root.size() } else { 0 });
                text_of_path(root, &path, Format::default(), &mut budget)?
            }
            _ => None,
        };
        match text {
            Some(text) => call.reply.bulk(&text),
            None => call.reply.null(),
        }
    }
    Ok(())
}

pub(super) const RESP: DataCommand = Command::new(
    resp,
    Spec {
        name: "json.resp",
        complexity: "O(N) for N bytes of reply, plus the evaluation of the path.",
        summary: "Returns the values at a path as nested RESP arrays.",
        ..READ_SPEC
    },
);

fn resp(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    check_max_args(call, 3, "json.resp")?;
    let Some(root) = ks.read_typed::<Document>(call.arg(1), call)? else {
        call.reply.null();
        return Ok(());
    };
    let (path, mut budget) = (optional_path(call, 2)?, budget_for(call, root));
    if path.is_legacy() {
        write_resp(call.reply, path.first(root, &mut budget)?.ok_or(NO_PATH)?);
    } else {
        let matches = path.select(root, &mut budget)?;
        matches.iter().try_for_each(|value| budget.charge_output(value.size()))?;
        super::reply_each(call.reply, matches.into_iter().map(Some), write_resp);
    }
    Ok(())
}

fn write_resp(reply: &mut ReplyBuf, value: JsonRef<'_>) {
    match value.get() {
        Json::Null => reply.null(),
        Json::Bool(value) => reply.status(if value { "true" } else { "false" }),
        Json::Number(number) => write_number(reply, number),
        Json::String(string) => reply.bulk(string),
        Json::Array(array) => {
            reply.array(1 + array.len());
            reply.status("[");
            array.iter().for_each(|element| write_resp(reply, element));
        }
        Json::Object(object) => {
            reply.array(1 + 2 * object.len());
            reply.status("{");
            for (name, value) in object.iter() {
                reply.bulk(name);
                write_resp(reply, value);
            }
        }
    }
}

pub(super) fn write_number(reply: &mut ReplyBuf, number: Number) {
    match number {
        Number::Signed(value) => reply.int(value),
        // RESP integers are signed. All digits are sent, so that a client that reads the text loses nothing.
        Number::Unsigned(value) => reply.double_text(num::format_u64(value, &mut Default::default())),
        Number::Float(value) => reply.double(value),
    }
}
