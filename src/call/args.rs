//! [`Args`]: the borrowed arguments of a command, `argv[0]` included.
//!
//! *Duty:* index, iterate and convert arguments without copying them, and carry the hash of a key that was computed
//! ahead. `Copy`, so slices of it outlive a `&mut` borrow of the call it came from.
//! *Counterpart in C Redis:* `c->argv`, `c->argc`, `getLongLongFromObjectOrReply`.

use std::num::NonZeroU64;

use crate::base::num;
use crate::call::CmdError;
use crate::resp::{Argv, Batch, BigArgs, Span};

#[derive(Clone, Copy)]
pub struct Args<'a> {
    buf: &'a [u8],
    spans: &'a [Span],
    big_args: Option<&'a BigArgs>,
    /// The hash of the argument behind the name, if it is a key whose memory was asked for ahead.
    key_hash: Option<NonZeroU64>,
}

impl<'a> Args<'a> {
    pub fn new(buf: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args { buf, spans, big_args: None, key_hash: None }
    }

    pub fn of(argv: &'a Argv) -> Args<'a> {
        Args::new(argv.bytes(), argv.spans())
    }

    /// Of the command number `i` of a batch that was cut out of `buf`.
    #[inline(always)]
    pub fn in_batch(buf: &'a [u8], batch: &'a Batch, i: usize) -> Args<'a> {
        Args { big_args: Some(&batch.big_args), ..Args::new(buf, batch.spans(batch.command(i))) }
    }

    #[inline(always)]
    fn at(self, span: Span) -> &'a [u8] {
        let start = span.at as usize;
        self.buf.get(start..start + span.len as usize).unwrap_or_else(|| big_arg(self.big_args, span))
    }

    /// The first eight bytes of the command's name as a number, zeros behind a shorter one.
    #[inline]
    pub fn name_word(self) -> u64 {
        let name = self.spans[0];
        // What stands behind the name is read with it and masked out.
        match self.buf[name.at as usize..].first_chunk() {
            Some(bytes) if name.len < 8 => u64::from_le_bytes(*bytes) & ((1 << (8 * name.len)) - 1),
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => word_of(name.of(self.buf)),
        }
    }

    /// The same arguments, with the hash of the one behind the name, which is a key.
    #[inline]
    pub fn with_key_hash(self, key_hash: Option<NonZeroU64>) -> Args<'a> {
        Args { key_hash, ..self }
    }

    /// The hash of `key` if it came with the request: if `key` is that argument, the very same bytes and not equal
    /// ones.
    #[inline]
    pub fn hash_of(self, key: &[u8]) -> Option<u64> {
        self.key_hash.filter(|_| std::ptr::eq(key, self.get(1))).map(NonZeroU64::get)
    }

    #[inline]
    pub fn len(self) -> usize {
        self.spans.len()
    }

    pub fn is_empty(self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `i`; arity has been checked, so commands index without fear up to their minimum.
    #[inline]
    pub fn get(self, i: usize) -> &'a [u8] {
        self.at(self.spans[i])
    }

    pub fn opt(self, i: usize) -> Option<&'a [u8]> {
        self.spans.get(i).map(|s| self.at(*s))
    }

    /// All arguments from index `i` on; empty when there are fewer.
    pub fn from(self, i: usize) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        self.spans[i.min(self.spans.len())..].iter().map(move |s| self.at(*s))
    }

    pub fn iter(self) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        self.from(0)
    }

    /// `argv[i]` equals `word`, whatever the case.
    #[inline]
    pub fn is(self, i: usize, word: &str) -> bool {
        self.opt(i).is_some_and(|a| a.eq_ignore_ascii_case(word.as_bytes()))
    }

    pub fn int(self, i: usize) -> Result<i64, CmdError> {
        num::parse_i64(self.get(i)).ok_or(CmdError::NotInteger)
    }

    /// The bytes of all arguments, for accounting.
    pub fn total_len(self) -> usize {
        self.iter().map(<[u8]>::len).sum()
    }

    pub fn to_argv(self) -> Argv {
        let mut argv = Argv::with_capacity(self.len(), self.total_len());
        self.iter().for_each(|a| argv.push(a));
        argv
    }
}

#[cold]
#[inline(never)]
fn big_arg(big_args: Option<&BigArgs>, span: Span) -> &[u8] {
    let (big_args, number) = big_args.zip(span.big_arg_index()).expect("an argument lies in the buffer or apart");
    big_args.get(number)
}

/// Up to eight first bytes of a text as a number.
pub fn word_of(bytes: &[u8]) -> u64 {
    bytes.iter().take(8).rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_word_ignores_the_bytes_after_the_name() {
        for name in [b"".as_slice(), b"g", b"get", b"exists", b"getrange", b"zremrangebyscore"] {
            for following in [b"".as_slice(), b"x", b"some more bytes"] {
                let mut argv = Argv::from_args(&[name]);
                assert_eq!(Args::of(&argv).name_word(), word_of(name));
                argv.push(following);
                assert_eq!(Args::of(&argv).name_word(), word_of(name));
            }
        }
    }

    #[test]
    fn precomputed_hash_applies_only_to_the_first_argument() {
        let argv = Argv::from_args(&[b"COPY", b"key", b"key"]);
        let args = Args::of(&argv);
        assert_eq!(args.hash_of(args.get(1)), None);
        let args = args.with_key_hash(NonZeroU64::new(7));
        assert_eq!(args.hash_of(args.get(1)), Some(7));
        assert_eq!([args.get(0), args.get(2), b"key"].map(|other| args.hash_of(other)), [None; 3]);
        assert_eq!(args.hash_of(&args.get(1)[..2]), None);
    }
}
