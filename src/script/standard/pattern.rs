//! A backtracking matcher for Lua 5.1 patterns.
//!
//! Supports classes, sets, repetitions, captures, `%b` and `%f`, with the same errors as Lua 5.1.5. A pattern ends at
//! its first NUL byte, and the position past the end of the subject reads as NUL.
//!
//! Invariants: every byte examined is charged to the caller's `Budget`, which can abort the search, so no pattern
//! blocks the event loop. Backtracking uses an explicit stack, so no pattern overflows the native stack.
//!
//! Counterpart in C Redis: `match` and its helpers in `deps/lua/src/lstrlib.c`.

use crate::raw::BYTES_PER_STEP;

/// Maximum number of captures in a pattern.
pub const MAX_CAPTURES: usize = 32;

/// The reason why a search was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchError {
    /// The pattern is malformed. Holds the error message.
    Pattern(&'static str),
    /// The caller's `Budget` aborted the search, because the script must stop.
    Stopped,
}

/// Counts the work done by a pattern search, so that a long search can be aborted.
pub trait Budget {
    /// Records `steps` units of matching work. Returns false if the search must be aborted.
    fn spend(&mut self, steps: usize) -> bool;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capture {
    /// An unfinished capture, with its start offset.
    Open(usize),
    /// A finished capture, with its start offset and length.
    Closed(usize, usize),
    /// A position capture, `()`.
    Position(usize),
}

/// An entry of the backtracking stack: an alternative to try or a change to undo.
#[derive(Clone, Copy)]
enum Backtrack {
    /// Retry a greedy repetition with one match fewer. Holds the start offset in the subject, the number of repetitions
    /// that can still be dropped, and the pattern position after the item.
    Fewer(usize, usize, usize),
    /// Retry a lazy repetition with one more match. Holds the subject offset and the item's pattern position.
    More(usize, usize),
    /// Skip an optional item. Holds the subject offset and pattern position to continue from.
    SkipOptional(usize, usize),
    /// Undo the start of the last capture.
    DropCapture,
    /// Undo the end of the capture with this index.
    Reopen(usize),
}

/// Number of backtracking entries that are stored without allocating.
const INLINE_BACKTRACKS: usize = 12;

/// The range and captures of a match. It needs no dropping, so a Lua error may longjmp over it.
pub struct Match {
    pub start: usize,
    pub end: usize,
    level: usize,
    captures: [Capture; MAX_CAPTURES],
    inline_stack: [Backtrack; INLINE_BACKTRACKS],
}

impl Match {
    pub fn new() -> Match {
        Match {
            start: 0,
            end: 0,
            level: 0,
            captures: [Capture::Open(0); MAX_CAPTURES],
            inline_stack: [Backtrack::DropCapture; INLINE_BACKTRACKS],
        }
    }

    pub fn captures(&self) -> &[Capture] {
        &self.captures[..self.level]
    }
}

/// A subject string and the pattern to search for.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    subject: &'a [u8],
    pattern: &'a [u8],
    /// The match must begin at the search's start offset.
    pub anchored: bool,
    /// The byte or character class that every match must start with, if the pattern determines one.
    first: FirstByte,
}

#[derive(Clone, Copy)]
enum FirstByte {
    Unknown,
    Byte(u8),
    /// A character class: its bit in `CLASSES`, and false if the class is complemented (as in `%D`).
    Class(u16, bool),
}

/// Maximum number of subject bytes scanned for a member of a character class before the search reports its work to
/// `Budget` and can be aborted.
const LOOK_AHEAD: usize = 4096;

/// A pattern item that matches a single byte.
enum Item<'a> {
    Any,
    Byte(u8),
    Class(u8),
    Set(&'a [u8]),
}

impl<'a> Search<'a> {
    /// Prepares a search. If `may_be_anchored` is true, a leading `^` is an anchor and not a literal.
    pub fn new(subject: &'a [u8], pattern: &'a [u8], may_be_anchored: bool) -> Search<'a> {
        let pattern = &pattern[..pattern.iter().position(|byte| *byte == 0).unwrap_or(pattern.len())];
        if may_be_anchored && let Some(rest) = pattern.strip_prefix(b"^") {
            return Search { subject, pattern: rest, anchored: true, first: FirstByte::Unknown };
        }
        let first = match pattern {
            [b'%', _, b'*' | b'?' | b'-', ..] => FirstByte::Unknown,
            [b'%', class, ..] => {
                class_bit(*class).map_or(FirstByte::Unknown, |(bit, wanted)| FirstByte::Class(bit, wanted))
            }
            [b'$' | b'.' | b'(' | b')' | b'[' | b'%', ..] | [_, b'*' | b'?' | b'-', ..] | [] => FirstByte::Unknown,
            [byte, ..] => FirstByte::Byte(*byte),
        };
        Search { subject, pattern, anchored: false, first }
    }

    /// Finds the first match that starts at or after `from` and stores it in `found`. Returns false if there is none.
    pub fn next(&self, from: usize, found: &mut Match, budget: &mut impl Budget) -> Result<bool, MatchError> {
        let mut start = from;
        while start <= self.subject.len() {
            match self.first {
                FirstByte::Unknown => {}
                FirstByte::Byte(first) => {
                    let Some(ahead) = memchr::memchr(first, &self.subject[start..]) else { break };
                    charge(ahead / BYTES_PER_STEP, budget)?;
                    start += ahead;
                }
                FirstByte::Class(bit, wanted) => {
                    let next = self.subject[start..].iter().take(LOOK_AHEAD);
                    let ahead = next.take_while(|byte| (CLASSES[usize::from(**byte)] & bit != 0) != wanted).count();
                    charge(ahead, budget)?;
                    start += ahead;
                }
            }
            if let Some(end) = (Attempt { search: self, found, overflow: Vec::new(), count: 0 }).run(start, budget)? {
                (found.start, found.end) = (start, end);
                return Ok(true);
            }
            if self.anchored {
                break;
            }
            start += 1;
        }
        Ok(false)
    }

    fn at(&self, pos: usize) -> u8 {
        self.pattern.get(pos).copied().unwrap_or(0)
    }

    /// Returns the pattern position after the item that starts at `pos`.
    #[inline(always)]
    fn item_end(&self, pos: usize) -> Result<usize, MatchError> {
        match self.at(pos) {
            b'%' if self.at(pos + 1) == 0 => Err(MatchError::Pattern("malformed pattern (ends with '%')")),
            b'%' => Ok(pos + 2),
            b'[' => {
                let mut at = pos + 1 + usize::from(self.at(pos + 1) == b'^');
                // A `]` at the start of a set is a literal member.
                loop {
                    match self.at(at) {
                        0 => return Err(MatchError::Pattern("malformed pattern (missing ']')")),
                        b'%' if self.at(at + 1) != 0 => at += 2,
                        _ => at += 1,
                    }
                    if self.at(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(pos + 1),
        }
    }

    #[inline(always)]
    fn item(&self, pos: usize, end: usize) -> Item<'a> {
        match self.at(pos) {
            b'.' => Item::Any,
            b'%' => Item::Class(self.at(pos + 1)),
            b'[' => Item::Set(&self.pattern[pos + 1..end - 1]),
            byte => Item::Byte(byte),
        }
    }
}

impl Item<'_> {
    #[inline(always)]
    fn matches(&self, byte: u8) -> bool {
        match self {
            Item::Any => true,
            Item::Byte(expected) => *expected == byte,
            Item::Class(class) => in_class(byte, *class),
            Item::Set(set) => in_set(byte, set),
        }
    }

    /// Returns the number of leading bytes that match this item.
    #[inline(always)]
    fn count_matches(&self, bytes: &[u8]) -> usize {
        let first = match self {
            Item::Any => None,
            Item::Byte(expected) => bytes.iter().position(|byte| byte != expected),
            Item::Class(class) => match class_bit(*class) {
                Some((bit, wanted)) => bytes.iter().position(|byte| (CLASSES[usize::from(*byte)] & bit != 0) != wanted),
                None => bytes.iter().position(|byte| byte != class),
            },
            Item::Set(set) => bytes.iter().position(|byte| !in_set(*byte, set)),
        };
        first.unwrap_or(bytes.len())
    }
}

/// For each byte, a bit mask of its character classes, with one bit per letter of `LETTERS`.
const CLASSES: [u16; 256] = classes();
const LETTERS: &[u8; 10] = b"acdlpsuwxz";

const fn classes() -> [u16; 256] {
    let mut table = [0; 256];
    let mut at = 0;
    while at < 256 {
        let byte = at as u8;
        let belongs = [
            byte.is_ascii_alphabetic(),
            byte.is_ascii_control(),
            byte.is_ascii_digit(),
            byte.is_ascii_lowercase(),
            byte.is_ascii_punctuation(),
            byte == b' ' || (byte >= 9 && byte <= 13),
            byte.is_ascii_uppercase(),
            byte.is_ascii_alphanumeric(),
            byte.is_ascii_hexdigit(),
            byte == 0,
        ];
        let mut letter = 0;
        while letter < belongs.len() {
            table[at] |= (belongs[letter] as u16) << letter;
            letter += 1;
        }
        at += 1;
    }
    table
}

/// Returns the bit in `CLASSES` for a class letter such as the `d` of `%d`. The boolean is false for an uppercase
/// letter, which selects the complement.
fn class_bit(class: u8) -> Option<(u16, bool)> {
    const BITS: [u16; 256] = {
        let (mut bits, mut letter) = ([0; 256], 0);
        while letter < LETTERS.len() {
            bits[LETTERS[letter] as usize] = 1 << letter;
            bits[LETTERS[letter].to_ascii_uppercase() as usize] = 1 << letter;
            letter += 1;
        }
        bits
    };
    let bit = BITS[usize::from(class)];
    (bit != 0).then_some((bit, class.is_ascii_lowercase()))
}

fn in_class(byte: u8, class: u8) -> bool {
    match class_bit(class) {
        Some((bit, wanted)) => (CLASSES[usize::from(byte)] & bit != 0) == wanted,
        None => byte == class,
    }
}

/// Returns true if `byte` is in `set`, which is the pattern text between the brackets.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let (wanted, set) = match set.strip_prefix(b"^") {
        Some(rest) => (false, rest),
        None => (true, set),
    };
    let mut at = 0;
    while let Some(expected) = set.get(at) {
        let (fits, len) = match (expected, set.get(at + 1), set.get(at + 2)) {
            (b'%', Some(class), _) => (in_class(byte, *class), 2),
            (low, Some(b'-'), Some(high)) => (*low <= byte && byte <= *high, 3),
            _ => (*expected == byte, 1),
        };
        if fits {
            return wanted;
        }
        at += len;
    }
    !wanted
}

/// One match attempt from a fixed offset in the subject.
struct Attempt<'s, 'a> {
    search: &'s Search<'a>,
    found: &'s mut Match,
    /// Backtracking entries beyond the first `INLINE_BACKTRACKS`.
    overflow: Vec<Backtrack>,
    count: usize,
}

/// The subject offset and pattern position to continue from, or `None` if the current path failed.
type NextState = Option<(usize, usize)>;

impl Attempt<'_, '_> {
    #[inline(always)]
    fn push(&mut self, entry: Backtrack) {
        match self.found.inline_stack.get_mut(self.count) {
            Some(slot) => *slot = entry,
            None => self.overflow.push(entry),
        }
        self.count += 1;
    }

    fn pop(&mut self) -> Option<Backtrack> {
        self.count = self.count.checked_sub(1)?;
        if self.count < INLINE_BACKTRACKS { Some(self.found.inline_stack[self.count]) } else { self.overflow.pop() }
    }

    /// Returns the end offset of the match that begins at `start`, if there is one.
    fn run(mut self, start: usize, budget: &mut impl Budget) -> Result<Option<usize>, MatchError> {
        self.found.level = 0;
        let (mut at, mut pos) = (start, 0);
        loop {
            if pos >= self.search.pattern.len() {
                return Ok(Some(at));
            }
            let mut steps = 1;
            let mut next = self.step(at, pos, &mut steps)?;
            while next.is_none() {
                let Some(entry) = self.pop() else { return charge(steps, budget).map(|()| None) };
                steps += 1;
                next = self.backtrack(entry, &mut steps)?;
            }
            charge(steps, budget)?;
            (at, pos) = next.unwrap_or_default();
        }
    }

    /// Matches the pattern element at `pos` against the subject at `at`.
    fn step(&mut self, at: usize, pos: usize, steps: &mut usize) -> Result<NextState, MatchError> {
        let search = self.search;
        match (search.at(pos), search.at(pos + 1)) {
            (b'(', b')') => self.start_capture(Capture::Position(at)).map(|()| Some((at, pos + 2))),
            (b'(', _) => self.start_capture(Capture::Open(at)).map(|()| Some((at, pos + 1))),
            (b')', _) => {
                let open = |capture: &Capture| matches!(capture, Capture::Open(_));
                let Some(last) = self.found.captures().iter().rposition(open) else {
                    return Err(MatchError::Pattern("invalid pattern capture"));
                };
                if let Capture::Open(start) = self.found.captures[last] {
                    self.found.captures[last] = Capture::Closed(start, at - start);
                }
                self.push(Backtrack::Reopen(last));
                Ok(Some((at, pos + 1)))
            }
            (b'%', b'b') => Ok(self.balance(at, pos + 2, steps)?.map(|end| (end, pos + 4))),
            (b'%', b'f') => self.frontier(at, pos + 2),
            (b'%', digit @ b'0'..=b'9') => Ok(self.back_reference(at, digit, steps)?.map(|end| (end, pos + 2))),
            (b'$', 0) => Ok(Some((at, pos + 1)).filter(|_| at == search.subject.len())),
            _ => self.repeat(at, pos, steps),
        }
    }

    fn start_capture(&mut self, capture: Capture) -> Result<(), MatchError> {
        let Some(slot) = self.found.captures.get_mut(self.found.level) else {
            return Err(MatchError::Pattern("too many captures"));
        };
        *slot = capture;
        self.found.level += 1;
        self.push(Backtrack::DropCapture);
        Ok(())
    }

    /// Matches a single-byte item with its optional quantifier.
    fn repeat(&mut self, at: usize, pos: usize, steps: &mut usize) -> Result<NextState, MatchError> {
        let search = self.search;
        let end = search.item_end(pos)?;
        *steps += end - pos;
        let item = search.item(pos, end);
        let fits = |at: usize| search.subject.get(at).is_some_and(|byte| item.matches(*byte));
        let quantifier = search.at(end);
        if let b'*' | b'+' = quantifier {
            let max = item.count_matches(&search.subject[at..]);
            *steps += if let Item::Set(set) = item { max.saturating_mul(set.len()) } else { max };
            let min = usize::from(quantifier == b'+');
            if max < min {
                return Ok(None);
            }
            if max > min {
                self.push(Backtrack::Fewer(at + min, max - min, end + 1));
            }
            return Ok(Some((at + max, end + 1)));
        }
        match quantifier {
            b'?' if fits(at) => {
                self.push(Backtrack::SkipOptional(at, end + 1));
                Ok(Some((at + 1, end + 1)))
            }
            b'?' => Ok(Some((at, end + 1))),
            b'-' => {
                self.push(Backtrack::More(at, pos));
                Ok(Some((at, end + 1)))
            }
            _ => Ok(Some((at + 1, end)).filter(|_| fits(at))),
        }
    }

    /// Returns the byte or class that the next subject byte must match for the pattern to continue at `pos`, so that
    /// backtracking can skip offsets that cannot match. Returns `None` if the pattern at `pos` is more complex, or if
    /// skipping could hide a pattern error.
    #[inline]
    fn required_item(&self, pos: usize) -> Option<Item<'_>> {
        let rest = match (&self.search.pattern[pos..], self.found.captures()) {
            ([b')', rest @ ..], [.., Capture::Open(_)]) | (rest, _) => rest,
        };
        match rest {
            [b'%', b'b' | b'f' | b'0'..=b'9', ..] | [b'%', _, b'*' | b'?' | b'-', ..] => None,
            [b'%', class, ..] => Some(Item::Class(*class)),
            [b'$' | b'.' | b'(' | b')' | b'[' | b'%', ..] | [_, b'*' | b'?' | b'-', ..] | [] => None,
            [byte, ..] => Some(Item::Byte(*byte)),
        }
    }

    /// Applies a backtracking entry and returns the state to continue from, if any.
    fn backtrack(&mut self, entry: Backtrack, steps: &mut usize) -> Result<NextState, MatchError> {
        match entry {
            Backtrack::Fewer(start, mut left, pos) => {
                if let Some(next) = self.required_item(pos) {
                    let fitting = self.search.subject[start..start + left].iter().rposition(|byte| next.matches(*byte));
                    *steps += left - fitting.unwrap_or(0);
                    let Some(fitting) = fitting else { return Ok(None) };
                    left = fitting + 1;
                }
                if left > 1 {
                    self.push(Backtrack::Fewer(start, left - 1, pos));
                }
                return Ok(Some((start + left - 1, pos)));
            }
            Backtrack::More(at, pos) => {
                let end = self.search.item_end(pos)?;
                let item = self.search.item(pos, end);
                if self.search.subject.get(at).is_some_and(|byte| item.matches(*byte)) {
                    self.push(Backtrack::More(at + 1, pos));
                    return Ok(Some((at + 1, end + 1)));
                }
            }
            Backtrack::SkipOptional(at, pos) => return Ok(Some((at, pos))),
            Backtrack::DropCapture => self.found.level -= 1,
            Backtrack::Reopen(capture) => {
                if let Capture::Closed(start, _) = self.found.captures[capture] {
                    self.found.captures[capture] = Capture::Open(start);
                }
            }
        }
        Ok(None)
    }

    /// Matches `%b`: a balanced span between an opening and a closing byte.
    fn balance(&self, at: usize, pos: usize, steps: &mut usize) -> Result<Option<usize>, MatchError> {
        let (open, close) = (self.search.at(pos), self.search.at(pos + 1));
        if open == 0 || close == 0 {
            return Err(MatchError::Pattern("unbalanced pattern"));
        }
        let subject = self.search.subject;
        if subject.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1usize;
        for (ahead, byte) in subject[at + 1..].iter().enumerate() {
            if *byte == close {
                depth -= 1;
                if depth == 0 {
                    *steps += ahead;
                    return Ok(Some(at + ahead + 2));
                }
            } else if *byte == open {
                depth += 1;
            }
        }
        *steps += subject.len() - at;
        Ok(None)
    }

    /// Matches `%f`: the previous byte is not in the set and the current byte is.
    fn frontier(&self, at: usize, pos: usize) -> Result<NextState, MatchError> {
        if self.search.at(pos) != b'[' {
            return Err(MatchError::Pattern("missing '[' after '%f' in pattern"));
        }
        let end = self.search.item_end(pos)?;
        let set = &self.search.pattern[pos + 1..end - 1];
        let byte = |at: Option<usize>| at.and_then(|at| self.search.subject.get(at)).copied().unwrap_or(0);
        let crossed = !in_set(byte(at.checked_sub(1)), set) && in_set(byte(Some(at)), set);
        Ok(crossed.then_some((at, end)))
    }

    /// Matches a back reference such as `%1`.
    fn back_reference(&self, at: usize, digit: u8, steps: &mut usize) -> Result<Option<usize>, MatchError> {
        let index = usize::from(digit).checked_sub(usize::from(b'1'));
        match index.and_then(|index| self.found.captures().get(index)) {
            None | Some(Capture::Open(_)) => Err(MatchError::Pattern("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Closed(start, len)) => {
                *steps += len / BYTES_PER_STEP;
                let subject = self.search.subject;
                Ok(subject[at..].starts_with(&subject[*start..start + len]).then_some(at + len))
            }
        }
    }
}

fn charge(steps: usize, budget: &mut impl Budget) -> Result<(), MatchError> {
    if budget.spend(steps) { Ok(()) } else { Err(MatchError::Stopped) }
}
