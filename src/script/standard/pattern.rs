//! The patterns of Lua 5.1: find the next match in a text.
//!
//! *Duty:* classes, sets, repetitions, captures, `%b`, `%f`, and what is wrong with a pattern, as in 5.1.5.
//! *Does not know:* Lua's stack, who searches. *Invariants:* each byte that is looked at is a step, and after so many of
//! them the caller is asked whether the search goes on, so no pattern holds the loop. What is still to be tried lies on
//! a heap and not on the stack of the thread: no pattern is too deep. A pattern ends at its first zero byte; behind the
//! end of the text stands a zero.
//! *Counterpart in C Redis:* `match` and what it calls in `deps/lua/src/lstrlib.c`.

use crate::script::raw::BYTES_IN_A_STEP;

/// How many captures a pattern may have.
pub const MOST_CAPTURES: usize = 32;

/// Why a search ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// What is wrong with the pattern.
    Pattern(&'static str),
    /// The caller wants no more.
    Stopped,
}

/// What a search spends, and whom it asks when that is gone.
pub trait Pace {
    /// `false`: the search is to end.
    fn spend(&mut self, steps: usize) -> bool;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Capture {
    /// From here on, to an end that is still to come.
    Open(usize),
    /// From here on, so many bytes.
    Text(usize, usize),
    /// `()`: the place itself.
    Place(usize),
}

/// Something else to try when the way that was taken fails.
#[derive(Clone, Copy)]
enum Other {
    /// Repetitions, one less: where they begin, how many are left to give back, the pattern behind them.
    Fewer(usize, usize, usize),
    /// One repetition more of the item at this place of the pattern, if it fits here.
    More(usize, usize),
    /// Go on here with the pattern from there.
    Without(usize, usize),
    /// Nothing, but the last capture has not begun.
    Forget,
    /// Nothing, but this capture has not ended.
    Reopen(usize),
}

/// How many of these fit without a heap.
const FEW: usize = 12;

/// Where a match lies and what it has captured. It owns nothing, so errors of Lua may jump over it.
pub struct Found {
    pub start: usize,
    pub end: usize,
    level: usize,
    captures: [Capture; MOST_CAPTURES],
    few: [Other; FEW],
}

impl Found {
    pub fn new() -> Found {
        Found { start: 0, end: 0, level: 0, captures: [Capture::Open(0); MOST_CAPTURES], few: [Other::Forget; FEW] }
    }

    pub fn captures(&self) -> &[Capture] {
        &self.captures[..self.level]
    }
}

/// A text and a pattern for it.
#[derive(Clone, Copy)]
pub struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    /// Only a match that begins where the search does counts.
    pub anchored: bool,
    /// What each match begins with, if the pattern says so.
    first: First,
}

#[derive(Clone, Copy)]
enum First {
    Unknown,
    Byte(u8),
    /// As `class_bit` gives it.
    Class(u16, bool),
}

/// Bytes that are looked through for one of a class before the steps are counted.
const LOOK_AHEAD: usize = 4096;

/// What fits one byte.
enum Item<'a> {
    Any,
    Byte(u8),
    Class(u8),
    Set(&'a [u8]),
}

impl<'a> Search<'a> {
    /// `may_be_anchored`: a `^` in front is no byte like others.
    pub fn new(text: &'a [u8], pattern: &'a [u8], may_be_anchored: bool) -> Search<'a> {
        let pattern = &pattern[..pattern.iter().position(|byte| *byte == 0).unwrap_or(pattern.len())];
        if may_be_anchored && let Some(rest) = pattern.strip_prefix(b"^") {
            return Search { text, pattern: rest, anchored: true, first: First::Unknown };
        }
        let first = match pattern {
            [b'%', _, b'*' | b'?' | b'-', ..] => First::Unknown,
            [b'%', class, ..] => class_bit(*class).map_or(First::Unknown, |(bit, wanted)| First::Class(bit, wanted)),
            [b'$' | b'.' | b'(' | b')' | b'[' | b'%', ..] | [_, b'*' | b'?' | b'-', ..] | [] => First::Unknown,
            [byte, ..] => First::Byte(*byte),
        };
        Search { text, pattern, anchored: false, first }
    }

    /// The first match that begins at `from` or later.
    pub fn next(&self, from: usize, found: &mut Found, pace: &mut impl Pace) -> Result<bool, Trouble> {
        let mut start = from;
        while start <= self.text.len() {
            match self.first {
                First::Unknown => {}
                First::Byte(first) => {
                    let Some(ahead) = memchr::memchr(first, &self.text[start..]) else { break };
                    spent(ahead / BYTES_IN_A_STEP, pace)?;
                    start += ahead;
                }
                First::Class(bit, wanted) => {
                    let next = self.text[start..].iter().take(LOOK_AHEAD);
                    let ahead = next.take_while(|byte| (CLASSES[usize::from(**byte)] & bit != 0) != wanted).count();
                    spent(ahead, pace)?;
                    start += ahead;
                }
            }
            if let Some(end) = (Attempt { search: self, found, many: Vec::new(), count: 0 }).run(start, pace)? {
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

    fn at(&self, place: usize) -> u8 {
        self.pattern.get(place).copied().unwrap_or(0)
    }

    /// Where the pattern goes on behind the item that begins here.
    #[inline(always)]
    fn item_end(&self, place: usize) -> Result<usize, Trouble> {
        match self.at(place) {
            b'%' if self.at(place + 1) == 0 => Err(Trouble::Pattern("malformed pattern (ends with '%')")),
            b'%' => Ok(place + 2),
            b'[' => {
                let mut at = place + 1 + usize::from(self.at(place + 1) == b'^');
                // A bracket that comes first is a member.
                loop {
                    match self.at(at) {
                        0 => return Err(Trouble::Pattern("malformed pattern (missing ']')")),
                        b'%' if self.at(at + 1) != 0 => at += 2,
                        _ => at += 1,
                    }
                    if self.at(at) == b']' {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(place + 1),
        }
    }

    #[inline(always)]
    fn item(&self, place: usize, end: usize) -> Item<'a> {
        match self.at(place) {
            b'.' => Item::Any,
            b'%' => Item::Class(self.at(place + 1)),
            b'[' => Item::Set(&self.pattern[place + 1..end - 1]),
            byte => Item::Byte(byte),
        }
    }
}

impl Item<'_> {
    #[inline(always)]
    fn fits(&self, byte: u8) -> bool {
        match self {
            Item::Any => true,
            Item::Byte(own) => *own == byte,
            Item::Class(class) => in_class(byte, *class),
            Item::Set(set) => in_set(byte, set),
        }
    }

    /// How many bytes in front fit.
    #[inline(always)]
    fn run(&self, text: &[u8]) -> usize {
        let first = match self {
            Item::Any => None,
            Item::Byte(own) => text.iter().position(|byte| byte != own),
            Item::Class(class) => match class_bit(*class) {
                Some((bit, wanted)) => text.iter().position(|byte| (CLASSES[usize::from(*byte)] & bit != 0) != wanted),
                None => text.iter().position(|byte| byte != class),
            },
            Item::Set(set) => text.iter().position(|byte| !in_set(*byte, set)),
        };
        first.unwrap_or(text.len())
    }
}

/// For each byte, the classes that it belongs to: a bit for each letter of `LETTERS`.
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

/// The bit of a class, and whether its members are meant: an upper-case letter means all others.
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

/// `set` is what stands between the brackets.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let (wanted, set) = match set.strip_prefix(b"^") {
        Some(rest) => (false, rest),
        None => (true, set),
    };
    let mut at = 0;
    while let Some(own) = set.get(at) {
        let (fits, len) = match (own, set.get(at + 1), set.get(at + 2)) {
            (b'%', Some(class), _) => (in_class(byte, *class), 2),
            (low, Some(b'-'), Some(high)) => (*low <= byte && byte <= *high, 3),
            _ => (*own == byte, 1),
        };
        if fits {
            return wanted;
        }
        at += len;
    }
    !wanted
}

/// One attempt to match, from one place of the text on.
struct Attempt<'s, 'a> {
    search: &'s Search<'a>,
    found: &'s mut Found,
    /// What there is to try beyond the `FEW`.
    many: Vec<Other>,
    count: usize,
}

/// How it goes on: at this place of the text and of the pattern, or not at all.
type Way = Option<(usize, usize)>;

impl Attempt<'_, '_> {
    #[inline(always)]
    fn push(&mut self, other: Other) {
        match self.found.few.get_mut(self.count) {
            Some(place) => *place = other,
            None => self.many.push(other),
        }
        self.count += 1;
    }

    fn pop(&mut self) -> Option<Other> {
        self.count = self.count.checked_sub(1)?;
        if self.count < FEW { Some(self.found.few[self.count]) } else { self.many.pop() }
    }

    /// Where the match ends.
    fn run(mut self, start: usize, pace: &mut impl Pace) -> Result<Option<usize>, Trouble> {
        self.found.level = 0;
        let (mut at, mut place) = (start, 0);
        loop {
            if place >= self.search.pattern.len() {
                return Ok(Some(at));
            }
            let mut steps = 1;
            let mut way = self.step(at, place, &mut steps)?;
            while way.is_none() {
                let Some(other) = self.pop() else { return spent(steps, pace).map(|()| None) };
                steps += 1;
                way = self.instead(other, &mut steps)?;
            }
            spent(steps, pace)?;
            (at, place) = way.unwrap_or_default();
        }
    }

    /// Matches what stands at this place of the pattern.
    fn step(&mut self, at: usize, place: usize, steps: &mut usize) -> Result<Way, Trouble> {
        let search = self.search;
        match (search.at(place), search.at(place + 1)) {
            (b'(', b')') => self.begin(Capture::Place(at)).map(|()| Some((at, place + 2))),
            (b'(', _) => self.begin(Capture::Open(at)).map(|()| Some((at, place + 1))),
            (b')', _) => {
                let open = |capture: &Capture| matches!(capture, Capture::Open(_));
                let Some(last) = self.found.captures().iter().rposition(open) else {
                    return Err(Trouble::Pattern("invalid pattern capture"));
                };
                if let Capture::Open(start) = self.found.captures[last] {
                    self.found.captures[last] = Capture::Text(start, at - start);
                }
                self.push(Other::Reopen(last));
                Ok(Some((at, place + 1)))
            }
            (b'%', b'b') => Ok(self.balance(at, place + 2, steps)?.map(|end| (end, place + 4))),
            (b'%', b'f') => self.frontier(at, place + 2),
            (b'%', digit @ b'0'..=b'9') => Ok(self.again(at, digit, steps)?.map(|end| (end, place + 2))),
            (b'$', 0) => Ok(Some((at, place + 1)).filter(|_| at == search.text.len())),
            _ => self.repeat(at, place, steps),
        }
    }

    fn begin(&mut self, capture: Capture) -> Result<(), Trouble> {
        let Some(place) = self.found.captures.get_mut(self.found.level) else {
            return Err(Trouble::Pattern("too many captures"));
        };
        *place = capture;
        self.found.level += 1;
        self.push(Other::Forget);
        Ok(())
    }

    /// An item for one byte, with what says how often.
    fn repeat(&mut self, at: usize, place: usize, steps: &mut usize) -> Result<Way, Trouble> {
        let search = self.search;
        let end = search.item_end(place)?;
        *steps += end - place;
        let item = search.item(place, end);
        let fits = |at: usize| search.text.get(at).is_some_and(|byte| item.fits(*byte));
        let how = search.at(end);
        if let b'*' | b'+' = how {
            let most = item.run(&search.text[at..]);
            *steps += if let Item::Set(set) = item { most.saturating_mul(set.len()) } else { most };
            let least = usize::from(how == b'+');
            if most < least {
                return Ok(None);
            }
            if most > least {
                self.push(Other::Fewer(at + least, most - least, end + 1));
            }
            return Ok(Some((at + most, end + 1)));
        }
        match how {
            b'?' if fits(at) => {
                self.push(Other::Without(at, end + 1));
                Ok(Some((at + 1, end + 1)))
            }
            b'?' => Ok(Some((at, end + 1))),
            b'-' => {
                self.push(Other::More(at, place));
                Ok(Some((at, end + 1)))
            }
            _ => Ok(Some((at + 1, end)).filter(|_| fits(at))),
        }
    }

    /// What the next byte must fit for the pattern to go on from this place, where that is plain to see and nothing on the
    /// way can be wrong with the pattern.
    #[inline]
    fn needed(&self, place: usize) -> Option<Item<'_>> {
        let rest = match (&self.search.pattern[place..], self.found.captures()) {
            ([b')', rest @ ..], [.., Capture::Open(_)]) | (rest, _) => rest,
        };
        match rest {
            [b'%', b'b' | b'f' | b'0'..=b'9', ..] | [b'%', _, b'*' | b'?' | b'-', ..] => None,
            [b'%', class, ..] => Some(Item::Class(*class)),
            [b'$' | b'.' | b'(' | b')' | b'[' | b'%', ..] | [_, b'*' | b'?' | b'-', ..] | [] => None,
            [byte, ..] => Some(Item::Byte(*byte)),
        }
    }

    /// The next thing to try.
    fn instead(&mut self, other: Other, steps: &mut usize) -> Result<Way, Trouble> {
        match other {
            Other::Fewer(start, mut left, place) => {
                if let Some(next) = self.needed(place) {
                    let fitting = self.search.text[start..start + left].iter().rposition(|byte| next.fits(*byte));
                    *steps += left - fitting.unwrap_or(0);
                    let Some(fitting) = fitting else { return Ok(None) };
                    left = fitting + 1;
                }
                if left > 1 {
                    self.push(Other::Fewer(start, left - 1, place));
                }
                return Ok(Some((start + left - 1, place)));
            }
            Other::More(at, place) => {
                let end = self.search.item_end(place)?;
                let item = self.search.item(place, end);
                if self.search.text.get(at).is_some_and(|byte| item.fits(*byte)) {
                    self.push(Other::More(at + 1, place));
                    return Ok(Some((at + 1, end + 1)));
                }
            }
            Other::Without(at, place) => return Ok(Some((at, place))),
            Other::Forget => self.found.level -= 1,
            Other::Reopen(capture) => {
                if let Capture::Text(start, _) = self.found.captures[capture] {
                    self.found.captures[capture] = Capture::Open(start);
                }
            }
        }
        Ok(None)
    }

    /// `%b`: from one byte to the other that closes it.
    fn balance(&self, at: usize, place: usize, steps: &mut usize) -> Result<Option<usize>, Trouble> {
        let (open, close) = (self.search.at(place), self.search.at(place + 1));
        if open == 0 || close == 0 {
            return Err(Trouble::Pattern("unbalanced pattern"));
        }
        let text = self.search.text;
        if text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1usize;
        for (ahead, byte) in text[at + 1..].iter().enumerate() {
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
        *steps += text.len() - at;
        Ok(None)
    }

    /// `%f`: the byte before is not in the set, the one here is.
    fn frontier(&self, at: usize, place: usize) -> Result<Way, Trouble> {
        if self.search.at(place) != b'[' {
            return Err(Trouble::Pattern("missing '[' after '%f' in pattern"));
        }
        let end = self.search.item_end(place)?;
        let set = &self.search.pattern[place + 1..end - 1];
        let byte = |at: Option<usize>| at.and_then(|at| self.search.text.get(at)).copied().unwrap_or(0);
        let crossed = !in_set(byte(at.checked_sub(1)), set) && in_set(byte(Some(at)), set);
        Ok(crossed.then_some((at, end)))
    }

    /// `%1`: what a capture holds, once more.
    fn again(&self, at: usize, digit: u8, steps: &mut usize) -> Result<Option<usize>, Trouble> {
        let index = usize::from(digit).checked_sub(usize::from(b'1'));
        match index.and_then(|index| self.found.captures().get(index)) {
            None | Some(Capture::Open(_)) => Err(Trouble::Pattern("invalid capture index")),
            Some(Capture::Place(_)) => Ok(None),
            Some(Capture::Text(start, len)) => {
                *steps += len / BYTES_IN_A_STEP;
                let text = self.search.text;
                Ok(text[at..].starts_with(&text[*start..start + len]).then_some(at + len))
            }
        }
    }
}

fn spent(steps: usize, pace: &mut impl Pace) -> Result<(), Trouble> {
    if pace.spend(steps) { Ok(()) } else { Err(Trouble::Stopped) }
}
