//! ARGET, ARMGET, ARGETRANGE and ARSCAN: reading elements by index.
//!
//! Counterpart in C Redis: `argetCommand`, `armgetCommand`, `argetrangeCommand`, `arscanCommand`.

use redstart_base::resp::ReplyBuf;

use super::{IndexRange, READ, check_indexes, limit_arg, parse_index, write_element};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::array::{Array, ArrayRef};

/// The widest range of ARGETRANGE, whose reply has a null for each unused index.
const MAX_RANGE: u64 = 1_000_000;

fn write_element_at(reply: &mut ReplyBuf, array: Option<ArrayRef<'_>>, index: u64) {
    match array.and_then(|array| array.get(index)) {
        Some(elem) => write_element(reply, elem),
        None => reply.null(),
    }
}

pub(super) const ARGET: DataCommand = Command::new(
    arget,
    Spec {
        name: "arget",
        arity: 3,
        flags: READONLY.or(FAST),
        complexity: "O(log N) for an array of N elements.",
        summary: "Returns the element at an index of an array.",
        syntax: "key index",
        ..READ
    },
);

fn arget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let array = ks.read_typed::<Array>(call.arg(1), call)?;
    let index = parse_index(call.arg(2))?;
    write_element_at(call.reply, array, index);
    Ok(())
}

pub(super) const ARMGET: DataCommand = Command::new(
    armget,
    Spec {
        name: "armget",
        arity: -3,
        flags: READONLY.or(FAST),
        complexity: "O(log N) for each index, in an array of N elements.",
        summary: "Returns the elements at several indexes of an array.",
        syntax: "key index [index ...]",
        ..READ
    },
);

fn armget(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let array = ks.read_typed::<Array>(call.arg(1), call)?;
    check_indexes(call.args.from(2))?;
    call.reply.array(call.args.len() - 2);
    for arg in call.args.from(2) {
        write_element_at(call.reply, array, parse_index(arg)?);
    }
    Ok(())
}

pub(super) const ARGETRANGE: DataCommand = Command::new(
    argetrange,
    Spec {
        name: "argetrange",
        arity: 4,
        complexity: "O(N) for a range of N indexes.",
        summary: "Returns the element or a null for each index in a range of an array.",
        syntax: "key start end",
        ..READ
    },
);

fn argetrange(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let range = IndexRange::parse(call, 2)?;
    let array = ks.read_typed::<Array>(call.arg(1), call)?;
    if range.width() > MAX_RANGE {
        return Err(CmdError::text(format!("ERR range exceeds maximum of {MAX_RANGE} items")));
    }
    call.reply.array(range.width() as usize);
    range.write_positions(array, call.reply);
    Ok(())
}

pub(super) const ARSCAN: DataCommand = Command::new(
    arscan,
    Spec {
        name: "arscan",
        arity: -4,
        complexity: "O(N) for N elements returned.",
        summary: "Returns the elements in a range of an array, each with its index.",
        syntax: "key start end [LIMIT limit]",
        ..READ
    },
);

fn arscan(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let range = IndexRange::parse(call, 2)?;
    let limit = match call.args.len() {
        4 => usize::MAX,
        6 if call.args.is(4, "LIMIT") => limit_arg(call, 5)?,
        6 => return Err(CmdError::Syntax),
        _ => return Err(CmdError::Arity("arscan".into())),
    };
    let array = ks.read_typed::<Array>(call.arg(1), call)?;
    range.reply_selected(array, limit, true, call.reply, |_| true);
    Ok(())
}
