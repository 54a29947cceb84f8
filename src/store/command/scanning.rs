//! Shared code of the SCAN family: cursor and option parsing, the work limit per call, and the reply.
//!
//! Invariants: each step visits a whole bucket, so a cursor never points into the middle of a bucket.
//!
//! Counterpart in C Redis: `scanGenericCommand`, `parseScanCursorOrReply`.

use redstart_base::glob::{self, Case};
use redstart_base::num;
use redstart_base::resp::ReplyBuf;

use crate::call::{Call, CmdError};
use crate::ds::element::Elem;
use crate::keyspace::EntryRef;

/// The options of the SCAN family.
pub struct Filter<'a> {
    pattern: Option<&'a [u8]>,
    /// The TYPE option, which only SCAN and CLUSTERSCAN accept.
    pub type_name: Option<&'a [u8]>,
    /// The SLOT option of CLUSTERSCAN.
    pub slot: Option<&'a [u8]>,
    count: u64,
    /// Whether to return only names: NOVALUES of HSCAN, or NOSCORES of ZSCAN.
    pub(crate) names_only: bool,
}

impl<'a> Filter<'a> {
    /// Parses the options of SCAN, which follow the cursor.
    pub(crate) fn parse_for_keyspace(call: &Call<'a>) -> Result<Filter<'a>, CmdError> {
        Filter::parse(call, 2, &["TYPE"], None)
    }

    /// Parses the options of CLUSTERSCAN, which follow the cursor.
    pub fn parse_for_cluster(call: &Call<'a>) -> Result<Filter<'a>, CmdError> {
        Filter::parse(call, 2, &["TYPE", "SLOT"], None)
    }

    /// Parses the options of SSCAN, HSCAN and ZSCAN, which follow the key and the cursor. `names_only` is the keyword
    /// that omits values or scores (NOVALUES or NOSCORES), if the command has one.
    pub(crate) fn parse_for_collection(call: &Call<'a>, names_only: Option<&str>) -> Result<Filter<'a>, CmdError> {
        Filter::parse(call, 3, &[], names_only)
    }

    /// Parses the options from argument `from` on. `extra` names those that the command has besides COUNT and MATCH.
    fn parse(call: &Call<'a>, from: usize, extra: &[&str], names_only: Option<&str>) -> Result<Filter<'a>, CmdError> {
        let mut filter = Filter { pattern: None, type_name: None, slot: None, count: 10, names_only: false };
        let mut i = from;
        while i < call.args.len() {
            if names_only.is_some_and(|word| call.args.is(i, word)) {
                filter.names_only = true;
                i += 1;
                continue;
            }
            if call.args.is(i, "NOVALUES") {
                return Err(CmdError::Fixed("ERR NOVALUES option can only be used in HSCAN"));
            }
            let value = call.args.opt(i + 1).ok_or(CmdError::Syntax)?;
            if call.args.is(i, "COUNT") {
                filter.count = match call.args.int(i + 1)? {
                    count if count >= 1 => count as u64,
                    _ => return Err(CmdError::Syntax),
                };
            } else if call.args.is(i, "MATCH") {
                filter.pattern = Some(value);
            } else if extra.contains(&"TYPE") && call.args.is(i, "TYPE") {
                filter.type_name = Some(value);
            } else if extra.contains(&"SLOT") && call.args.is(i, "SLOT") {
                if filter.slot.replace(value).is_some() {
                    return Err(CmdError::Fixed("ERR SLOT option can only be specified once"));
                }
            } else {
                return Err(CmdError::Syntax);
            }
            i += 2;
        }
        Ok(filter)
    }

    /// Returns true if no MATCH pattern was given.
    pub(crate) fn matches_all(&self) -> bool {
        self.pattern.is_none()
    }

    #[inline]
    pub fn matches(&self, name: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| name_matches(pattern, name))
    }

    /// Returns true if the entry passes the TYPE filter. An unknown type name matches nothing.
    pub fn matches_type(&self, entry: EntryRef<'_>) -> bool {
        self.type_name.is_none_or(|name| name.eq_ignore_ascii_case(entry.type_name().as_bytes()))
    }

    /// Returns the start of the MATCH pattern if it puts all matching keys into one slot.
    pub fn tagged_prefix(&self) -> Option<&'a [u8]> {
        self.pattern.and_then(tagged_prefix)
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn matches_elem(&self, name: Elem<'_>) -> bool {
        self.pattern.is_none() || self.matches(name.to_bytes(&mut Default::default()))
    }

    /// Calls `step` until COUNT elements have been visited, the scan is complete or too many buckets were empty.
    /// Returns the next cursor. Each call of `step` visits one hash table bucket, adds the bucket's elements to the
    /// counter in its second argument and returns the next cursor. `parts` is the number of reply items per element,
    /// such as 2 for a field and its value.
    pub(crate) fn walk(&self, mut cursor: u64, parts: u64, mut step: impl FnMut(u64, &mut u64) -> u64) -> u64 {
        let (mut visited, mut steps) = (0, self.count.saturating_mul(10 * parts));
        loop {
            cursor = step(cursor, &mut visited);
            if cursor == 0 || steps == 0 || visited >= self.count {
                return cursor;
            }
            steps -= 1;
        }
    }
}

/// Returns true if `name` matches the glob pattern. Quirk: a lone `*` matches the empty name, but no other pattern with
/// a star does (`tests/commands/keys_scan.txt`).
#[inline]
pub(crate) fn name_matches(pattern: &[u8], name: &[u8]) -> bool {
    pattern == b"*" || glob::matches(pattern, name, Case::Sensitive)
}

/// Returns the literal prefix of `pattern` up to the end of its hash tag, if there is one. In cluster mode, all
/// matching keys are in that tag's slot.
pub(crate) fn tagged_prefix(pattern: &[u8]) -> Option<&[u8]> {
    let open = pattern.iter().position(|byte| *byte == b'{')?;
    let close = open + pattern[open..].iter().position(|byte| *byte == b'}')?;
    Some(&pattern[..=close]).filter(|prefix| close > open + 1 && glob::is_literal(prefix))
}

/// Writes the next cursor and the header of an array of `len` items. The caller writes the items.
pub(crate) fn reply_head(reply: &mut ReplyBuf, cursor: u64, len: usize) {
    reply.array(2);
    let mut digits = [0; 20];
    reply.bulk(num::format_u64(cursor, &mut digits));
    reply.array(len);
}

/// Writes the empty scan reply, which is used for a missing key.
pub(crate) fn reply_empty(reply: &mut ReplyBuf) {
    reply_head(reply, 0, 0);
}

/// Parses a cursor like C's `strtoul`: a sign is allowed, a negative value wraps modulo 2^64, and an empty string is 0.
pub(crate) fn parse_cursor(arg: &[u8]) -> Result<u64, CmdError> {
    let invalid = CmdError::Fixed("ERR invalid cursor");
    let (negative, digits) = match arg {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        _ => (false, arg),
    };
    if arg.is_empty() {
        return Ok(0);
    }
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return Err(invalid);
    }
    let add = |n: Option<u64>, digit: &u8| n?.checked_mul(10)?.checked_add((digit - b'0') as u64);
    let value = digits.iter().fold(Some(0), add).ok_or(invalid)?;
    Ok(if negative { value.wrapping_neg() } else { value })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_cursor_is_parsed_like_strtoul() {
        let read = |text: &str| parse_cursor(text.as_bytes()).ok();
        assert_eq!(read(""), Some(0));
        assert_eq!(read("007"), Some(7));
        assert_eq!(read("+5"), Some(5));
        assert_eq!(read("-1"), Some(u64::MAX));
        assert_eq!(read("18446744073709551615"), Some(u64::MAX));
        for bad in ["18446744073709551616", " 1", "1 ", "x", "-", "+", "1x", "--1"] {
            assert_eq!(read(bad), None, "{bad}");
        }
    }
}
