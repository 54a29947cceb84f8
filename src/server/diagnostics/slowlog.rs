//! `SlowLog`: a bounded log of recent slow or large calls, newest first.
//!
//! The size of each entry is bounded too. The caller applies the threshold and redacts secrets.
//!
//! Invariants: ids are never reused, not even after SLOWLOG RESET.
//!
//! Counterpart in C Redis: `slowlog.c`.

use std::collections::VecDeque;

/// Maximum number of arguments kept per log entry. This includes the final marker that says how many were omitted.
const ARGS_MAX: usize = 32;
/// Maximum bytes kept per argument.
const ARG_LEN_MAX: usize = 128;

/// A logged call.
#[derive(Debug)]
pub struct Call {
    pub unix_s: i64,
    /// Duration in microseconds or size in bytes, depending on the log.
    pub cost: u64,
    /// The arguments, truncated by `truncate_args`.
    pub args: Vec<Vec<u8>>,
    pub peer: String,
    pub name: Vec<u8>,
}

#[derive(Debug)]
pub struct Entry {
    pub id: u64,
    pub call: Call,
}

#[derive(Debug, Default)]
pub struct SlowLog {
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl SlowLog {
    /// Adds a call and drops the oldest entries beyond `max_len`.
    pub fn push(&mut self, call: Call, max_len: u64) {
        self.entries.push_front(Entry { id: self.next_id, call });
        self.next_id += 1;
        self.trim(max_len);
    }

    pub fn trim(&mut self, max_len: u64) {
        self.entries.truncate(usize::try_from(max_len).unwrap_or(usize::MAX));
    }

    pub fn reset(&mut self) {
        self.entries = VecDeque::new();
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    #[cfg(test)]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Iterates over the entries, newest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Entry> {
        self.entries.iter()
    }
}

/// Copies the arguments, truncating their number and length. A marker states how much was omitted.
pub fn truncate_args(args: &[&[u8]]) -> Vec<Vec<u8>> {
    let kept = if args.len() > ARGS_MAX { ARGS_MAX - 1 } else { args.len() };
    let mut short: Vec<Vec<u8>> = args[..kept].iter().map(|arg| truncate_arg(arg, ARG_LEN_MAX)).collect();
    if kept < args.len() {
        short.push(format!("... ({} more arguments)", args.len() - kept).into_bytes());
    }
    short
}

/// Returns the first `max_len` bytes of `arg`, followed by the number of omitted bytes if there are any.
pub(super) fn truncate_arg(arg: &[u8], max_len: usize) -> Vec<u8> {
    match arg.split_at_checked(max_len) {
        Some((kept, rest)) if !rest.is_empty() => {
            [kept, format!("... ({} more bytes)", rest.len()).as_bytes()].concat()
        }
        _ => arg.to_vec(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(args: Vec<Vec<u8>>) -> Call {
        Call { unix_s: 1, cost: 2, args, peer: String::new(), name: Vec::new() }
    }

    #[test]
    fn slowlog_keeps_newest_entries_and_ids_continue_after_reset() {
        let mut log = SlowLog::default();
        (0..5).for_each(|_| log.push(call(vec![]), 3));
        assert_eq!(log.iter().map(|e| e.id).collect::<Vec<_>>(), [4, 3, 2]);
        log.reset();
        assert!(log.is_empty());
        log.push(call(vec![]), 3);
        assert_eq!((log.len(), log.iter().next().map(|e| e.id)), (1, Some(5)));
        log.push(call(vec![]), 0);
        assert!(log.is_empty());
    }

    #[test]
    fn slowlog_truncates_long_calls_with_a_marker() {
        let texts: Vec<String> = (0..33).map(|n| n.to_string()).collect();
        let args = truncate_args(&texts.iter().map(String::as_bytes).collect::<Vec<_>>());
        assert_eq!(args.len(), 32);
        assert_eq!((&*args[30], &*args[31]), (&b"30"[..], &b"... (2 more arguments)"[..]));
        let args = truncate_args(&[&[b'a'; 128], &[b'b'; 129]]);
        assert_eq!(args[0], [b'a'; 128]);
        assert_eq!(args[1], [&[b'b'; 128][..], b"... (1 more bytes)"].concat());
    }
}
