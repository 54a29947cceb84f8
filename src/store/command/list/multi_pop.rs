//! LMPOP, BLMPOP, BLPOP and BRPOP: popping from the first non-empty list among several keys.
//!
//! Each command is propagated as an LPOP or RPOP of the list that it popped from. The blocking commands wait for any of
//! the keys and, when they run again, pop from the key that became ready.
//!
//! Counterpart in C Redis: `blockingPopGenericCommand`, `mpopGenericCommand`, `serveClientBlockedOnList`.

use redstart_base::num;

use super::{end_arg, notify_removed, pop_into_reply, pop_name, popped};
use crate::call::options::timeout_seconds;
use crate::call::{BlockOn, Call, CmdError, CmdResult, WaitFor};
use crate::command::spec::*;
use crate::keyspace::Keyspace;
use crate::value::List;
use crate::value::list::End;

const BPOP_SPEC: Spec = Spec {
    arity: -3,
    flags: WRITE.or(BLOCKING),
    keys: &[KeySpec::range(1, -2, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
    acl: Categories::LIST,
    group: Group::List,
    since: "2.0.0",
    complexity: "O(N) for N keys.",
    syntax: "key [key ...] timeout",
    history: &[("6.0.0", "The timeout may be fractional.")],
    ..Spec::BASE
};

pub(crate) const BLPOP: DataCommand = Command::new(
    |ks, call| blocking_pop(ks, call, End::Left),
    Spec {
        name: "blpop",
        summary: "Pops the head of the first non-empty list, blocking until an element is available.",
        undo: Undo::RecordedAs(&["LPOP"]),
        ..BPOP_SPEC
    },
);

pub(crate) const BRPOP: DataCommand = Command::new(
    |ks, call| blocking_pop(ks, call, End::Right),
    Spec {
        name: "brpop",
        summary: "Pops the tail of the first non-empty list, blocking until an element is available.",
        undo: Undo::RecordedAs(&["RPOP"]),
        ..BPOP_SPEC
    },
);

fn blocking_pop(ks: &mut Keyspace, call: &mut Call<'_>, end: End) -> CmdResult {
    let last = call.args.len() - 1;
    let deadline = timeout_seconds(call.arg(last), call.now)?;
    let keys = call.args.from(1).take(last - 1);
    for key in keys.clone() {
        if !call.may_serve_from(key) {
            continue;
        }
        let Some(mut list) = ks.write_typed::<List>(key, call)? else {
            continue;
        };
        call.reply.array(2);
        call.reply.bulk(key);
        let emptied = pop_into_reply(&mut list, end, 1, call.reply);
        drop(list);
        notify_removed(call, key, popped(end), 1, emptied);
        call.replicate_as(&[pop_name(end), key]);
        return Ok(());
    }
    call.block_on(BlockOn::new(WaitFor::List, keys, deadline));
    Ok(())
}

const MPOP_SPEC: Spec = Spec {
    acl: Categories::LIST,
    group: Group::List,
    since: "7.0.0",
    complexity: "O(N+M) for N keys and M popped elements.",
    ..Spec::BASE
};

pub(crate) const LMPOP: DataCommand = Command::new(
    lmpop,
    Spec {
        name: "lmpop",
        arity: -4,
        flags: WRITE.or(MOVABLEKEYS),
        keys: &[KeySpec::numkeys(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        summary: "Pops elements from the first non-empty list.",
        syntax: "numkeys key [key ...] <LEFT|RIGHT> [COUNT count]",
        undo: Undo::RecordedAs(&["LPOP", "RPOP"]),
        ..MPOP_SPEC
    },
);

fn lmpop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = MpopArgs::parse(call, 1)?;
    if !args.try_pop(ks, call)? {
        call.reply.null_array();
    }
    Ok(())
}

pub(crate) const BLMPOP: DataCommand = Command::new(
    blmpop,
    Spec {
        name: "blmpop",
        arity: -5,
        flags: WRITE.or(BLOCKING).or(MOVABLEKEYS),
        keys: &[KeySpec::numkeys(2, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))],
        summary: "Pops elements from the first non-empty list, blocking until one is available.",
        syntax: "timeout numkeys key [key ...] <LEFT|RIGHT> [COUNT count]",
        undo: Undo::RecordedAs(&["LPOP", "RPOP"]),
        ..MPOP_SPEC
    },
);

fn blmpop(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = MpopArgs::parse(call, 2)?;
    let deadline = timeout_seconds(call.arg(1), call.now)?;
    if !args.try_pop(ks, call)? {
        let keys = call.args.from(args.first_key).take(args.keys);
        call.block_on(BlockOn::new(WaitFor::List, keys, deadline));
    }
    Ok(())
}

/// The parsed arguments of LMPOP and BLMPOP.
struct MpopArgs {
    first_key: usize,
    keys: usize,
    end: End,
    count: usize,
}

impl MpopArgs {
    /// Parses the arguments starting at `numkeys`.
    fn parse(call: &Call<'_>, numkeys_at: usize) -> Result<MpopArgs, CmdError> {
        let above_zero = |arg: &[u8], error| match num::parse_i64(arg) {
            Some(n) if n > 0 => Ok(n as usize),
            _ => Err(CmdError::Fixed(error)),
        };
        let keys = above_zero(call.arg(numkeys_at), "ERR numkeys should be greater than 0")?;
        let end_at = keys.saturating_add(numkeys_at + 1);
        if end_at >= call.args.len() {
            return Err(CmdError::Syntax);
        }
        let end = end_arg(call, end_at)?;
        let mut count = None;
        let mut i = end_at + 1;
        while i < call.args.len() {
            match call.args.opt(i + 1) {
                Some(value) if count.is_none() && call.args.is(i, "COUNT") => {
                    count = Some(above_zero(value, "ERR count should be greater than 0")?);
                }
                _ => return Err(CmdError::Syntax),
            }
            i += 2;
        }
        Ok(MpopArgs { first_key: numkeys_at + 1, keys, end, count: count.unwrap_or(1) })
    }

    /// Pops from the first existing list and replies with its key and the elements. Returns false if none of the lists
    /// exists.
    fn try_pop(&self, ks: &mut Keyspace, call: &mut Call<'_>) -> Result<bool, CmdError> {
        for key in call.args.from(self.first_key).take(self.keys) {
            if !call.may_serve_from(key) {
                continue;
            }
            let Some(mut list) = ks.write_typed::<List>(key, call)? else {
                continue;
            };
            let count = self.count.min(list.len());
            call.reply.array(2);
            call.reply.bulk(key);
            call.reply.array(count);
            let emptied = pop_into_reply(&mut list, self.end, count, call.reply);
            drop(list);
            notify_removed(call, key, popped(self.end), count, emptied);
            let mut digits = [0; num::MAX_DECIMAL_LEN];
            call.replicate_as(&[pop_name(self.end), key, num::format_u64(count as u64, &mut digits)]);
            return Ok(true);
        }
        Ok(false)
    }
}
