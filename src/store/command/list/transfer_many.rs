//! LMOVEM and BLMOVEM: moving several elements between lists.
//!
//! Invariants: all elements are popped before any is pushed, which matters if both keys are the same. The move is
//! propagated as commands that Redis 7.0 knows, and these keep the TTL of a list that is moved onto itself.
//!
//! Counterpart in C Redis: `lmovemMoveAndReply`.

use std::ops::Range;

use redstart_base::num;

use super::transfer::{BLOCKING_TRANSFER, TRANSFER};
use super::{end_arg, pop_name, popped, pushed};
use crate::call::options::timeout_seconds;
use crate::call::{BlockOn, Call, CmdError, CmdResult, WaitFor};
use crate::command::spec::*;
use crate::keyspace::{Keyspace, event};
use crate::value::List;
use crate::value::list::End;

const COMPLEXITY: &str = "O(N) for N moved elements.";

pub(crate) const LMOVEM: DataCommand = Command::new(
    lmovem,
    Spec {
        name: "lmovem",
        arity: -5,
        since: "8.10.0",
        complexity: COMPLEXITY,
        summary: "Moves several elements from either end of one list to either end of another.",
        syntax: "source destination <LEFT|RIGHT>:wherefrom <LEFT|RIGHT>:whereto \
                 [<COUNT count|EXACTLY exactly:integer>:selector <OBO|BULK>:ordering]:how-many",
        undo: Undo::RecordedAs(&["LMOVE", "LPOP", "RPOP", "LPUSH", "RPUSH"]),
        ..TRANSFER
    },
);

fn lmovem(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    if !MoveArgs::parse(call, 5)?.try_move(ks, call)? {
        call.reply.null_array();
    }
    Ok(())
}

pub(crate) const BLMOVEM: DataCommand = Command::new(
    blmovem,
    Spec {
        name: "blmovem",
        arity: -6,
        since: "8.10.0",
        complexity: COMPLEXITY,
        summary: "Moves several elements from either end of one list to either end of another, blocking until they \
                  are available.",
        syntax: "source destination <LEFT|RIGHT>:wherefrom <LEFT|RIGHT>:whereto timeout \
                 [<COUNT count|EXACTLY exactly:integer>:selector <OBO|BULK>:ordering]:how-many",
        undo: Undo::RecordedAs(&["LMOVE", "LPOP", "RPOP", "LPUSH", "RPUSH"]),
        ..BLOCKING_TRANSFER
    },
);

fn blmovem(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = MoveArgs::parse(call, 6)?;
    let deadline = timeout_seconds(call.arg(5), call.now)?;
    if !args.try_move(ks, call)? {
        call.block_on(BlockOn::new(WaitFor::List, std::iter::once(call.arg(1)), deadline));
    }
    Ok(())
}

/// The parsed arguments of LMOVEM and BLMOVEM.
struct MoveArgs {
    from: End,
    to: End,
    /// Nothing is moved unless the source has `min` elements.
    min: usize,
    max: usize,
    /// BULK: the elements keep their order. With OBO (one by one), they are pushed in the order in which they were
    /// popped.
    keeps_order: bool,
}

impl MoveArgs {
    fn parse(call: &Call<'_>, options_at: usize) -> Result<MoveArgs, CmdError> {
        let args = call.args;
        let one = MoveArgs { from: end_arg(call, 3)?, to: end_arg(call, 4)?, min: 1, max: 1, keeps_order: false };
        if args.len() == options_at {
            return Ok(one);
        }
        let is_exact = args.is(options_at, "EXACTLY");
        if args.len() != options_at + 3 || !(is_exact || args.is(options_at, "COUNT")) {
            return Err(CmdError::Syntax);
        }
        let max = match num::parse_i64(args.get(options_at + 1)) {
            Some(count @ 1..) => count as usize,
            _ => return Err(CmdError::Fixed("ERR count should be greater than 0")),
        };
        let keeps_order = args.is(options_at + 2, "BULK");
        if !keeps_order && !args.is(options_at + 2, "OBO") {
            return Err(CmdError::Syntax);
        }
        Ok(MoveArgs { min: if is_exact { max } else { 1 }, max, keeps_order, ..one })
    }

    /// Moves the elements and replies with them. Returns false, without replying, if the source has too few.
    fn try_move(&self, ks: &mut Keyspace, call: &mut Call<'_>) -> Result<bool, CmdError> {
        let (source, destination, limits) = (call.arg(1), call.arg(2), ks.settings.limits);
        let len = ks.write_typed::<List>(source, call)?.map_or(0, |list| list.len());
        if len < self.min {
            return Ok(false);
        }
        let (count, is_same_key) = (self.max.min(len), source == destination);
        // Check the destination's type before popping, so that a WRONGTYPE error does not lose the elements.
        ks.exists_for_write::<List>(destination, call)?;
        let mut list = ks.write_typed::<List>(source, call)?.expect("the source key was just looked up");
        let mut moved = Popped::take(&mut list, self.from, count);
        // Arrange the elements as they will be in the destination, from left to right.
        let is_reversed = if self.keeps_order { self.from == End::Right } else { self.to == End::Left };
        if is_reversed {
            moved.ranges.reverse();
        }
        if !is_same_key {
            drop(list);
            list = ks.write_or_create::<List>(destination, call)?;
        }
        moved.in_push_order(self.to).for_each(|element| list.push(self.to, element, &limits));
        drop(list);
        call.reply.array(count);
        moved.in_push_order(End::Right).for_each(|element| call.reply.bulk(element));
        let mut changes = [(destination, pushed(self.to), count as u64), (source, popped(self.from), 0)];
        if is_same_key {
            // Unlike for LMOVE, Redis emits the pop event first in this case.
            changes.reverse();
        }
        changes.into_iter().for_each(|(key, event, changes)| call.modified(key, event, changes));
        if count == len && !is_same_key {
            call.notify(source, event::DEL);
        }
        if call.needs_propagation() {
            self.propagate(&moved, count == len, call);
        }
        Ok(true)
    }

    /// Propagates the move as a series of LMOVE commands if that is equivalent and shorter. Otherwise propagates a pop
    /// and the pushes.
    fn propagate(&self, moved: &Popped, is_whole_list: bool, call: &mut Call<'_>) {
        /// The approximate size of an LMOVE command without its keys.
        const LMOVE_BYTES: usize = 48;
        let (source, destination, count) = (call.arg(1), call.arg(2), moved.ranges.len());
        let is_same_key = source == destination;
        let is_like_lmove = self.from != self.to || !(self.keeps_order || is_same_key);
        if count == 1 || is_like_lmove && moved.bytes.len() / count > LMOVE_BYTES + source.len() + destination.len() {
            (0..count).for_each(|_| call.replicate_as(&[b"LMOVE", source, destination, call.arg(3), call.arg(4)]));
            return;
        }
        let mut digits = [0; num::MAX_DECIMAL_LEN];
        let pop = [pop_name(self.from), source, num::format_u64(count as u64, &mut digits)];
        if is_same_key && is_whole_list {
            // Popping first would delete the key together with its TTL, so push to the other end first.
            moved.propagate_pushes(if self.from == End::Left { End::Right } else { End::Left }, call);
            call.replicate_as(&pop);
        } else {
            call.replicate_as(&pop);
            moved.propagate_pushes(self.to, call);
        }
    }
}

/// Elements that were popped from a list, in one buffer.
struct Popped {
    bytes: Vec<u8>,
    /// The position of each element in `bytes`.
    ranges: Vec<Range<usize>>,
}

impl Popped {
    /// Pops `count` elements and stores them in that order.
    fn take(list: &mut List, end: End, count: usize) -> Popped {
        let (mut bytes, mut ranges, mut digits) = (Vec::new(), Vec::with_capacity(count), Default::default());
        for _ in 0..count {
            let start = bytes.len();
            list.pop(end, |element| bytes.extend_from_slice(element.to_bytes(&mut digits)));
            ranges.push(start..bytes.len());
        }
        Popped { bytes, ranges }
    }

    /// Returns the elements in the order in which they must be pushed to `end`, so that the list has them in the order
    /// of `ranges`.
    fn in_push_order(&self, end: End) -> impl Iterator<Item = &[u8]> {
        let count = self.ranges.len();
        (0..count).map(move |i| &self.bytes[self.ranges[if end == End::Left { count - 1 - i } else { i }].clone()])
    }

    fn propagate_pushes(&self, end: End, call: &mut Call<'_>) {
        /// Limits the number of arguments of each propagated command.
        const BATCH: usize = 1024;
        let head: [&[u8]; 2] = [if end == End::Left { b"LPUSH" } else { b"RPUSH" }, call.arg(2)];
        let mut elements = self.in_push_order(end).peekable();
        while elements.peek().is_some() {
            let command: Vec<&[u8]> = head.into_iter().chain(elements.by_ref().take(BATCH)).collect();
            call.replicate_as(&command);
        }
    }
}
