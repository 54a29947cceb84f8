//! A backtracking matcher for Lua 5.1 patterns.
//!
//! Supports classes, sets, repetitions, captures, `%b` and `%f`, with the same errors as Lua 5.1.5. A pattern ends at
//! its first NUL byte, and the position past the end of the subject reads as NUL.
//!
//! Invariants: every byte examined is charged to the caller's `Budget`, which can abort the search, so no pattern
//! blocks the event loop. Backtracking uses an explicit stack, so no pattern overflows the native stack.
//!
//! Counterpart in C Redis: Lua's patterns (Lua 5.1 Reference Manual, section 5.4.1).

use std::ops::Range;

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

    /// Returns the offset from which to search for the next match. Matches do not overlap, and no two start at the same
    /// offset.
    pub fn resume_offset(&self) -> usize {
        self.end.max(self.start + 1)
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

/// The steps that a match attempt collects before it reports them to `Budget`.
const STEPS_PER_CHARGE: usize = 1024;

/// A pattern item that matches a single byte.
enum Item<'a> {
    Any,
    Byte(u8),
    Class(u8),
    Set(Set<'a>),
}

/// A set in brackets, such as `[^%d_]`.
#[derive(Clone, Copy)]
struct Set<'a> {
    /// The text between the brackets, without a leading `^`.
    members: &'a [u8],
    is_complement: bool,
}

/// The unit in which a pattern is read. Elements are parsed when matching reaches them, because Lua reports no error
/// for a malformed element that is never reached.
enum Element<'a> {
    /// A single-byte item. A quantifier may follow it.
    Item(Item<'a>),
    /// `(` or `()`, with the capture that it creates.
    NewCapture(fn(usize) -> Capture),
    /// `)`
    EndOfCapture,
    /// `%0` to `%9`, with the ASCII digit.
    BackReference(u8),
    /// `%bxy`, with x and y.
    Balanced(u8, u8),
    /// `%f[set]`
    Frontier(Set<'a>),
    /// `$` as the last byte of the pattern.
    EndOfSubject,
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
}

impl<'a> Element<'a> {
    /// Returns the first element of `text` and its length.
    #[inline(always)]
    fn parse(text: &'a [u8]) -> Result<(Element<'a>, usize), MatchError> {
        Ok(match text {
            [b'(', b')', ..] => (Element::NewCapture(Capture::Position), 2),
            [b'(', ..] => (Element::NewCapture(Capture::Open), 1),
            [b')', ..] => (Element::EndOfCapture, 1),
            [b'$'] => (Element::EndOfSubject, 1),
            [b'%', digit @ b'0'..=b'9', ..] => (Element::BackReference(*digit), 2),
            [b'%', b'b', open, close, ..] => (Element::Balanced(*open, *close), 4),
            [b'%', b'b', ..] => return Err(MatchError::Pattern("unbalanced pattern")),
            [b'%', b'f', b'[', rest @ ..] => Set::parse(rest).map(|(set, len)| (Element::Frontier(set), 3 + len))?,
            [b'%', b'f', ..] => return Err(MatchError::Pattern("missing '[' after '%f' in pattern")),
            _ => Item::parse(text).map(|(item, len)| (Element::Item(item), len))?,
        })
    }
}

impl<'a> Set<'a> {
    /// Parses the `text` after a `[`. Returns the set and the number of bytes up to and including its `]`.
    #[inline(always)]
    fn parse(text: &'a [u8]) -> Result<(Set<'a>, usize), MatchError> {
        let is_complement = text.starts_with(b"^");
        let body = &text[usize::from(is_complement)..];
        // A set is never empty, so a `]` in the first place is a member.
        let mut rest = body.trim_prefix(b"]");
        loop {
            match rest {
                [b']', after @ ..] => {
                    let members = &body[..body.len() - rest.len()];
                    return Ok((Set { members, is_complement }, text.len() - after.len()));
                }
                [b'%', _, after @ ..] | [_, after @ ..] => rest = after,
                [] => return Err(MatchError::Pattern("malformed pattern (missing ']')")),
            }
        }
    }

    #[inline(always)]
    fn contains(self, byte: u8) -> bool {
        let mut rest = self.members;
        loop {
            let is_member;
            (is_member, rest) = match rest {
                [b'%', class, after @ ..] => (in_class(byte, *class), after),
                [low, b'-', high, after @ ..] => ((*low..=*high).contains(&byte), after),
                [member, after @ ..] => (*member == byte, after),
                [] => return self.is_complement,
            };
            if is_member {
                return !self.is_complement;
            }
        }
    }
}

impl<'a> Item<'a> {
    /// Returns the item at the start of `text`, which is not empty, and its length.
    #[inline(always)]
    fn parse(text: &'a [u8]) -> Result<(Item<'a>, usize), MatchError> {
        match text {
            [b'.', ..] => Ok((Item::Any, 1)),
            [b'[', rest @ ..] => Set::parse(rest).map(|(set, len)| (Item::Set(set), 1 + len)),
            [b'%', class, ..] => Ok((Item::Class(*class), 2)),
            [b'%'] => Err(MatchError::Pattern("malformed pattern (ends with '%')")),
            _ => Ok((Item::Byte(text[0]), 1)),
        }
    }

    #[inline(always)]
    fn matches(&self, byte: u8) -> bool {
        match self {
            Item::Any => true,
            Item::Byte(expected) => *expected == byte,
            Item::Class(class) => in_class(byte, *class),
            Item::Set(set) => set.contains(byte),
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
            // The run cannot be interrupted, so a long set is searched at most once for each byte value.
            Item::Set(set) if set.members.len() > 64 => {
                let mut is_member = [false; 256];
                bytes.iter().position(|byte| {
                    let known = &mut is_member[usize::from(*byte)];
                    *known = *known || set.contains(*byte);
                    !*known
                })
            }
            Item::Set(set) => bytes.iter().position(|byte| !set.contains(*byte)),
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

/// Returns the length of the shortest prefix of `text` that starts with `open` and has as many `open` as `close`.
fn balanced_len(text: &[u8], open: u8, close: u8, steps: &mut usize) -> Option<usize> {
    let inside = text.strip_prefix(&[open])?;
    let mut nested = 0usize;
    let last = inside.iter().position(|byte| {
        if *byte == close {
            return nested.checked_sub(1).map(|outer| nested = outer).is_none();
        }
        nested += usize::from(*byte == open);
        false
    });
    *steps += last.unwrap_or(inside.len());
    last.map(|last| last + 2)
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
        let mut steps = 0;
        loop {
            if pos >= self.search.pattern.len() {
                return charge(steps, budget).map(|()| Some(at));
            }
            let mut next = self.step(at, pos, &mut steps)?;
            while next.is_none() {
                let Some(entry) = self.pop() else { return charge(steps, budget).map(|()| None) };
                steps += 1;
                next = self.backtrack(entry, &mut steps)?;
            }
            if steps >= STEPS_PER_CHARGE {
                charge(std::mem::take(&mut steps), budget)?;
            }
            (at, pos) = next.unwrap_or_default();
        }
    }

    /// Matches the element at pattern position `pos` against the subject at offset `at`.
    #[inline(always)]
    fn step(&mut self, at: usize, pos: usize, steps: &mut usize) -> Result<NextState, MatchError> {
        let subject = self.search.subject;
        let (element, len) = Element::parse(&self.search.pattern[pos..])?;
        *steps += len;
        let matched_to = match element {
            Element::Item(item) => return Ok(self.repeat(item, at, pos..pos + len, steps)),
            Element::NewCapture(capture_at) => self.add_capture(capture_at(at)).map(|()| Some(at))?,
            Element::EndOfCapture => self.close_capture(at).map(|()| Some(at))?,
            Element::BackReference(digit) => self.back_reference(at, digit, steps)?,
            Element::Balanced(open, close) => balanced_len(&subject[at..], open, close, steps).map(|len| at + len),
            Element::Frontier(set) => {
                let (before, after) = subject.split_at(at);
                let is_inside = |byte: Option<&u8>| set.contains(byte.copied().unwrap_or(0));
                (is_inside(after.first()) && !is_inside(before.last())).then_some(at)
            }
            Element::EndOfSubject => (at == subject.len()).then_some(at),
        };
        Ok(matched_to.map(|at| (at, pos + len)))
    }

    #[inline(always)]
    fn add_capture(&mut self, capture: Capture) -> Result<(), MatchError> {
        *self.found.captures.get_mut(self.found.level).ok_or(MatchError::Pattern("too many captures"))? = capture;
        self.found.level += 1;
        self.push(Backtrack::DropCapture);
        Ok(())
    }

    /// Ends the innermost open capture at offset `at`.
    #[inline(always)]
    fn close_capture(&mut self, at: usize) -> Result<(), MatchError> {
        for (index, capture) in self.found.captures[..self.found.level].iter_mut().enumerate().rev() {
            if let Capture::Open(start) = *capture {
                *capture = Capture::Closed(start, at - start);
                self.push(Backtrack::Reopen(index));
                return Ok(());
            }
        }
        Err(MatchError::Pattern("invalid pattern capture"))
    }

    /// Matches a single-byte item with its optional quantifier. `span` is the item's place in the pattern.
    #[inline(always)]
    fn repeat(&mut self, item: Item<'_>, at: usize, span: Range<usize>, steps: &mut usize) -> NextState {
        let search = self.search;
        let Range { start: pos, end } = span;
        let fits = |at: usize| search.subject.get(at).is_some_and(|byte| item.matches(*byte));
        let quantifier = search.pattern.get(end).copied().unwrap_or(0);
        if let b'*' | b'+' = quantifier {
            let max = item.count_matches(&search.subject[at..]);
            *steps += if let Item::Set(set) = item { max.saturating_mul(set.members.len()) } else { max };
            let min = usize::from(quantifier == b'+');
            if max < min {
                return None;
            }
            if max > min {
                self.push(Backtrack::Fewer(at + min, max - min, end + 1));
            }
            return Some((at + max, end + 1));
        }
        match quantifier {
            b'?' if fits(at) => {
                self.push(Backtrack::SkipOptional(at, end + 1));
                Some((at + 1, end + 1))
            }
            b'?' => Some((at, end + 1)),
            b'-' => {
                self.push(Backtrack::More(at, pos));
                Some((at, end + 1))
            }
            _ => fits(at).then_some((at + 1, end)),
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
                let (item, len) = Item::parse(&self.search.pattern[pos..])?;
                *steps += len;
                if self.search.subject.get(at).is_some_and(|byte| item.matches(*byte)) {
                    self.push(Backtrack::More(at + 1, pos));
                    return Ok(Some((at + 1, pos + len + 1)));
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
    budget.spend(steps).ok_or(MatchError::Stopped)
}
