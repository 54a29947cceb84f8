//! `Args`: the borrowed arguments of a command, including `argv[0]`.
//!
//! Indexes, iterates and converts arguments without copying them, and carries a precomputed key hash. `Args` is `Copy`,
//! so its slices can outlive a `&mut` borrow of the call that it came from.
//!
//! Counterpart in C Redis: `c->argv`, `c->argc`, `getLongLongFromObjectOrReply`.

use std::num::NonZeroU64;

use redstart_base::num;
use redstart_base::resp::request::REUSED_BUFFER_MAX;
use redstart_base::resp::{Argv, Batch, BigArgs, Span};
use redstart_base::shared_bytes::SharedBytes;

use crate::call::CmdError;

#[derive(Clone, Copy)]
pub struct Args<'a> {
    buf: &'a [u8],
    spans: &'a [Span],
    big_args: Option<&'a BigArgs>,
    /// The hash of the first argument after the command name, if it is a key that was prefetched.
    key_hash: Option<NonZeroU64>,
}

impl<'a> Args<'a> {
    pub fn new(buf: &'a [u8], spans: &'a [Span]) -> Args<'a> {
        Args { buf, spans, big_args: None, key_hash: None }
    }

    pub fn of(argv: &'a Argv) -> Args<'a> {
        Args { big_args: argv.big_args(), ..Args::new(argv.bytes(), argv.spans()) }
    }

    /// Returns the arguments of command `i` of a batch that was parsed from `buf`.
    #[inline(always)]
    pub fn in_batch(buf: &'a [u8], batch: &'a Batch, i: usize) -> Args<'a> {
        Args { big_args: Some(&batch.big_args), ..Args::new(buf, batch.spans(batch.command(i))) }
    }

    #[inline(always)]
    fn at(self, span: Span) -> &'a [u8] {
        let start = span.at as usize;
        self.buf.get(start..start + span.len as usize).unwrap_or_else(|| big_arg(self.big_args, span))
    }

    /// Returns the first eight bytes of the command name as a little-endian integer, padded with zeros.
    #[inline]
    pub fn name_word(self) -> u64 {
        let name = self.spans[0];
        // Read eight bytes at once and mask out those after the name.
        match self.buf[name.at as usize..].first_chunk() {
            Some(bytes) if name.len < 8 => u64::from_le_bytes(*bytes) & ((1 << (8 * name.len)) - 1),
            Some(bytes) => u64::from_le_bytes(*bytes),
            None => word_of(name.of(self.buf)),
        }
    }

    /// Attaches the precomputed hash of the first argument after the command name, which must be a key.
    #[inline]
    pub fn with_key_hash(self, key_hash: Option<NonZeroU64>) -> Args<'a> {
        Args { key_hash, ..self }
    }

    /// Returns the precomputed hash if `key` is the first argument after the command name. The slices are compared by
    /// address, not by content.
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

    /// Returns argument `i`. Arity is checked before a handler runs, so indexes below the command's minimum cannot
    /// panic.
    #[inline]
    pub fn get(self, i: usize) -> &'a [u8] {
        self.at(self.spans[i])
    }

    /// Returns the buffer of argument `i` if the argument is so large that it should be shared instead of copied.
    #[inline]
    pub(crate) fn shared(self, i: usize) -> Option<&'a SharedBytes> {
        let index = self.spans[i].big_arg_index()?;
        Some(self.big_args?.get(index)).filter(|arg| arg.len() > REUSED_BUFFER_MAX)
    }

    #[inline]
    pub fn opt(self, i: usize) -> Option<&'a [u8]> {
        self.spans.get(i).map(|s| self.at(*s))
    }

    /// Iterates over the arguments from index `i`. Empty if there are not that many.
    #[inline]
    pub fn from(self, i: usize) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        self.spans[i.min(self.spans.len())..].iter().map(move |s| self.at(*s))
    }

    #[inline]
    pub fn iter(self) -> impl DoubleEndedIterator<Item = &'a [u8]> + ExactSizeIterator + Clone {
        self.from(0)
    }

    /// Returns true if argument `i` exists and equals `word`, ignoring case.
    #[inline]
    pub fn is(self, i: usize, word: &str) -> bool {
        self.opt(i).is_some_and(|a| a.eq_ignore_ascii_case(word.as_bytes()))
    }

    #[inline]
    pub fn int(self, i: usize) -> Result<i64, CmdError> {
        num::parse_i64(self.get(i)).ok_or(CmdError::NotInteger)
    }

    /// Returns the total length of all arguments in bytes.
    pub fn total_len(self) -> usize {
        self.iter().map(<[u8]>::len).sum()
    }

    pub fn to_argv(self) -> Argv {
        let copied = (0..self.len()).filter(|i| self.shared(*i).is_none());
        let mut argv = Argv::with_capacity(self.len(), copied.map(|i| self.get(i).len()).sum());
        for i in 0..self.len() {
            match self.shared(i) {
                Some(shared) => argv.push_shared(shared.clone()),
                None => argv.push(self.get(i)),
            }
        }
        argv
    }
}

#[cold]
#[inline(never)]
fn big_arg(big_args: Option<&BigArgs>, span: Span) -> &[u8] {
    let (big_args, number) =
        big_args.zip(span.big_arg_index()).expect("an argument is either in the buffer or a big argument");
    big_args.get(number)
}

/// Returns up to the first eight bytes of a string as a little-endian integer.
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
