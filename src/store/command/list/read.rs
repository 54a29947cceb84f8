//! Read-only list commands: LLEN, LRANGE, LINDEX and LPOS.
//!
//! Counterpart in C Redis: `llenCommand`, `addListRangeReply`, `lindexCommand`, `lposCommand`.

use std::ops::ControlFlow;

use redstart_base::num;

use super::{clip, write_element};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::ds::element::Needle;
use crate::keyspace::Keyspace;
use crate::value::list::End;
use crate::value::{List, ListRef};

const READ_SPEC: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    acl: Categories::LIST,
    group: Group::List,
    ..Spec::BASE
};

pub(crate) const LLEN: DataCommand = Command::new(
    llen,
    Spec {
        name: "llen",
        arity: 2,
        flags: READONLY.or(FAST),
        keys: &[KeySpec::one(1, KeyFlags::RO)],
        complexity: "O(1)",
        summary: "Returns how many elements a list contains.",
        syntax: "key",
        ..READ_SPEC
    },
);

fn llen(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let len = ks.read_typed::<List>(call.arg(1), call)?.map_or(0, ListRef::len);
    call.reply.len_of(len);
    Ok(())
}

pub(crate) const LRANGE: DataCommand = Command::new(
    lrange,
    Spec {
        name: "lrange",
        arity: 4,
        complexity: "O(S+N) for N returned elements, where S is the distance from the nearer end to the first of them, \
                     counted in list elements.",
        summary: "Returns the elements of a list within a range of indices.",
        syntax: "key start stop",
        ..READ_SPEC
    },
);

fn lrange(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (start, stop) = (call.args.int(2)?, call.args.int(3)?);
    let Some(list) = ks.read_typed::<List>(call.arg(1), call)? else {
        call.reply.array(0);
        return Ok(());
    };
    let (start, count) = clip(start, stop, list.len());
    call.reply.array(count);
    reply_range(call, list, start, count);
    Ok(())
}

/// Replies with `count` elements, starting at index `start`.
fn reply_range(call: &mut Call<'_>, list: ListRef<'_>, start: usize, count: usize) {
    let (mut index, end) = (start, start + count);
    if count == 0 {
        return;
    }
    list.walk(
        start,
        End::Right,
        #[inline(always)]
        |elem| {
            write_element(call.reply, elem);
            index += 1;
            if index == end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        },
    );
}

pub(crate) const LINDEX: DataCommand = Command::new(
    lindex,
    Spec {
        name: "lindex",
        arity: 3,
        complexity: "O(N) for N elements between the index and the nearer end of the list; O(1) for the first \
                     and last elements.",
        summary: "Returns the element at a given index of a list.",
        syntax: "key index",
        ..READ_SPEC
    },
);

fn lindex(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let Some(list) = ks.read_typed::<List>(call.arg(1), call)? else {
        call.reply.null();
        return Ok(());
    };
    let index = call.args.int(2)?;
    let (index, count) = clip(index, index, list.len());
    if count == 1 {
        reply_range(call, list, index, 1);
    } else {
        call.reply.null();
    }
    Ok(())
}

pub(crate) const LPOS: DataCommand = Command::new(
    lpos,
    Spec {
        name: "lpos",
        arity: -3,
        since: "6.0.6",
        complexity: "O(N) for N compared elements; O(1) if the match is close to the end where the search starts.",
        summary: "Returns the indices at which an element occurs in a list.",
        syntax: "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        ..READ_SPEC
    },
);

/// The options of LPOS.
struct Search {
    /// The number of matches to skip, as selected by the RANK option.
    skip: u64,
    from: End,
    /// The number of matches to return, or 0 for all. With `None`, the reply is a single index instead of an array.
    count: Option<u64>,
    /// The maximum number of elements to compare, or 0 for no limit.
    max_len: u64,
}

impl Search {
    fn parse(call: &Call<'_>) -> Result<Search, CmdError> {
        let mut search = Search { skip: 0, from: End::Right, count: None, max_len: 0 };
        let mut i = 3;
        while i < call.args.len() {
            let Some(value) = call.args.opt(i + 1) else { return Err(CmdError::Syntax) };
            let not_negative = |error| match num::parse_i64(value) {
                Some(n) if n >= 0 => Ok(n as u64),
                _ => Err(CmdError::Fixed(error)),
            };
            if call.args.is(i, "RANK") {
                let rank = call.args.int(i + 1)?;
                // As in Redis 7.2 and later, reject a RANK of `i64::MIN`, whose absolute value does not fit in an
                // `i64`.
                if rank == i64::MIN {
                    return Err(CmdError::Fixed(
                        "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
                    ));
                }
                if rank == 0 {
                    return Err(CmdError::Fixed(
                        "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
                         negative to start from the end of the list",
                    ));
                }
                search.from = if rank < 0 { End::Left } else { End::Right };
                search.skip = rank.unsigned_abs() - 1;
            } else if call.args.is(i, "COUNT") {
                search.count = Some(not_negative("ERR COUNT can't be negative")?);
            } else if call.args.is(i, "MAXLEN") {
                search.max_len = not_negative("ERR MAXLEN can't be negative")?;
            } else {
                return Err(CmdError::Syntax);
            }
            i += 2;
        }
        Ok(search)
    }

    /// Calls `found` with the index of each match until it returns `Break`.
    fn run(&self, list: ListRef<'_>, element: &[u8], mut found: impl FnMut(usize) -> ControlFlow<()>) {
        let (needle, len) = (Needle::new(element), list.len());
        let max = if self.max_len == 0 { len as u64 } else { self.max_len.min(len as u64) };
        let (mut seen, mut skip) = (0, self.skip);
        list.walk(if self.from == End::Right { 0 } else { len - 1 }, self.from, |elem| {
            if seen == max {
                return ControlFlow::Break(());
            }
            seen += 1;
            if !needle.matches(elem) {
                return ControlFlow::Continue(());
            }
            if skip > 0 {
                skip -= 1;
                return ControlFlow::Continue(());
            }
            let number = seen as usize - 1;
            found(if self.from == End::Right { number } else { len - 1 - number })
        });
    }
}

fn lpos(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let search = Search::parse(call)?;
    let list = ks.read_typed::<List>(call.arg(1), call)?;
    let element = call.arg(2);
    let Some(count) = search.count else {
        let mut first = None;
        if let Some(list) = list {
            search.run(list, element, |index| {
                first = Some(index);
                ControlFlow::Break(())
            });
        }
        match first {
            Some(index) => call.reply.len_of(index),
            None => call.reply.null(),
        }
        return Ok(());
    };
    let mark = call.reply.defer();
    let mut written = 0;
    if let Some(list) = list {
        search.run(list, element, |index| {
            call.reply.len_of(index);
            written += 1;
            if written as u64 == count { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    }
    call.reply.close_array(mark, written);
    Ok(())
}
