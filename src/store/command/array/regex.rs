//! The regular expressions of ARGREP: POSIX extended syntax over bytes, with the extensions of the TRE library.
//!
//! The syntax differs from that of the `regex` crate in brackets, escapes and errors, so this module parses it. Matching
//! is left to that crate's Pike VM, whose time is bounded by the length of the text times the size of the expression.
//!
//! Counterpart in C Redis: `tre_regncompb`, `tre_regnexecb`.

use redstart_base::glob::Case;
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::hir::{Class, ClassBytes, ClassBytesRange, Dot, Hir, Look, Repetition};

use crate::call::CmdError;

/// The bytes that the compiled expressions of one command may take together.
pub(super) const MEMORY_BUDGET: usize = 32 << 20;
const MAX_REPETITION: u32 = 255;

const BAD_PATTERN: &str = "Invalid regexp";
const BAD_BOUNDS: &str = "Invalid contents of {}";
const BAD_RANGE: &str = "Invalid character range";
const BAD_CLASS: &str = "Unknown character class name";
const MISSING_BRACE: &str = "Missing '}'";
const TOO_LARGE: &str = "Out of memory";

type Parsed<T> = Result<T, &'static str>;

pub(super) struct Regex {
    engine: PikeVM,
    cache: Cache,
}

impl Regex {
    /// Compiles a pattern, and subtracts its size from `budget`.
    pub(super) fn compile(pattern: &[u8], case: Case, budget: &mut usize) -> Result<Regex, CmdError> {
        let invalid = |reason: &str| CmdError::text(format!("ERR invalid regular expression: {reason}"));
        if pattern.is_empty() {
            return Err(CmdError::Fixed("ERR regular expression is empty"));
        }
        let mut parser = Parser { rest: pattern, case, is_quoted: false, depth: 0, groups: 0, back_reference: None };
        let hir = parser.alternation().map_err(invalid)?;
        match parser.back_reference {
            Some(group) if group > parser.groups => return Err(invalid("Invalid back reference")),
            Some(_) => return Err(CmdError::Fixed("ERR regular expression backreferences are not supported")),
            None => {}
        }
        let config =
            thompson::Config::new().utf8(false).nfa_size_limit(Some(*budget)).which_captures(WhichCaptures::Implicit);
        let nfa = thompson::Compiler::new().configure(config).build_from_hir(&hir).map_err(|_| invalid(TOO_LARGE))?;
        *budget = budget.saturating_sub(nfa.memory_usage());
        let engine = PikeVM::new_from_nfa(nfa).map_err(|_| invalid(TOO_LARGE))?;
        Ok(Regex { cache: engine.create_cache(), engine })
    }

    pub(super) fn is_match(&mut self, text: &[u8]) -> bool {
        self.engine.is_match(&mut self.cache, text)
    }
}

/// A recursive descent parser. The caller's limit on the length of a pattern bounds the recursion.
struct Parser<'a> {
    rest: &'a [u8],
    case: Case,
    /// True between `\Q` and `\E`.
    is_quoted: bool,
    /// The number of open parentheses.
    depth: usize,
    groups: usize,
    /// The highest group number in a back reference.
    back_reference: Option<usize>,
}

impl Parser<'_> {
    fn next(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }

    /// Consumes `prefix` if the rest of the pattern starts with it.
    fn eat(&mut self, prefix: &[u8]) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    /// Consumes up to `max_digits` digits. Returns `None` if there are none.
    fn number(&mut self, radix: u32, max_digits: usize) -> Option<u32> {
        let digits = self.rest.iter().take(max_digits).map_while(|&byte| char::from(byte).to_digit(radix));
        let (len, value) =
            digits.fold((0, 0u32), |(len, value), digit| (len + 1, value.saturating_mul(radix).saturating_add(digit)));
        self.rest = &self.rest[len..];
        (len > 0).then_some(value)
    }

    fn alternation(&mut self) -> Parsed<Hir> {
        let mut branches = vec![self.branch()?];
        while self.eat(b"|") {
            branches.push(self.branch()?);
        }
        Ok(Hir::alternation(branches))
    }

    fn branch(&mut self) -> Parsed<Hir> {
        let mut pieces = Vec::new();
        while let Some(&byte) = self.rest.first() {
            if !self.is_quoted && (byte == b'|' || (byte == b')' && self.depth > 0)) {
                break;
            }
            let mut piece = self.atom(byte)?;
            while let Some((min, max)) = self.repetition()? {
                piece = Hir::repetition(Repetition { min, max, greedy: true, sub: Box::new(piece) });
            }
            pieces.push(piece);
        }
        Ok(Hir::concat(pieces))
    }

    /// Parses a repetition operator, if there is one, into its bounds.
    fn repetition(&mut self) -> Parsed<Option<(u32, Option<u32>)>> {
        let bounds = match () {
            () if self.is_quoted => return Ok(None),
            () if self.eat(b"*") => (0, None),
            () if self.eat(b"+") => (1, None),
            () if self.eat(b"?") => (0, Some(1)),
            () if self.eat(b"{") => self.bounds()?,
            () => return Ok(None),
        };
        // A question mark asks for the shortest match, which does not change whether there is one.
        if !self.eat(b"?") && matches!(self.rest, [b'*' | b'+', ..]) {
            return Err("Invalid use of repetition operators");
        }
        Ok(Some(bounds))
    }

    fn bounds(&mut self) -> Parsed<(u32, Option<u32>)> {
        let min = self.number(10, usize::MAX);
        let has_comma = self.eat(b",");
        let max = if has_comma { self.number(10, usize::MAX) } else { min };
        if max.is_some() && min > max {
            return Err(BAD_BOUNDS);
        }
        if min.max(max) > Some(MAX_REPETITION) {
            return Err("Maximum repetition in {} larger than 255");
        }
        match self.next() {
            Some(b'}') if has_comma || min.is_some() => Ok((min.unwrap_or(0), max)),
            Some(_) => Err(BAD_BOUNDS),
            None => Err(MISSING_BRACE),
        }
    }

    /// Parses the atom that starts with `byte`.
    fn atom(&mut self, byte: u8) -> Parsed<Hir> {
        if self.is_quoted && self.eat(b"\\E") {
            self.is_quoted = false;
            return Ok(Hir::empty());
        }
        // An operator without an operand repeats the empty string.
        if !self.is_quoted && b"*+?{".contains(&byte) {
            return Ok(Hir::empty());
        }
        self.next();
        Ok(match byte {
            _ if self.is_quoted => self.literal(byte),
            b'(' if self.eat(b"?") => self.extension()?,
            b'(' => {
                self.groups += 1;
                self.group()?
            }
            b'[' => self.bracket()?,
            b'\\' => self.escape()?,
            b'.' => Hir::dot(Dot::AnyByte),
            b'^' => Hir::look(Look::Start),
            b'$' => Hir::look(Look::End),
            _ => self.literal(byte),
        })
    }

    fn group(&mut self) -> Parsed<Hir> {
        self.depth += 1;
        let inner = self.alternation()?;
        self.depth -= 1;
        if self.eat(b")") { Ok(inner) } else { Err("Missing ')'") }
    }

    /// Parses what follows `(?`: a comment, or flags for a group or for the rest of the enclosing group.
    fn extension(&mut self) -> Parsed<Hir> {
        let (outer_case, mut is_on) = (self.case, true);
        let inner = loop {
            match self.next().ok_or(BAD_PATTERN)? {
                b'i' => self.case = if is_on { Case::Insensitive } else { Case::Sensitive },
                b'n' | b'r' | b'U' => {}
                b'-' => is_on = false,
                b':' => break self.group(),
                b')' => break self.alternation(),
                b'#' => {
                    while self.next().ok_or(BAD_PATTERN)? != b')' {}
                    break self.alternation();
                }
                _ => return Err(BAD_PATTERN),
            }
        };
        self.case = outer_case;
        inner
    }

    fn escape(&mut self) -> Parsed<Hir> {
        let byte = self.next().ok_or("Trailing backslash")?;
        Ok(match byte {
            b'a' => Hir::literal([0x07]),
            b'e' => Hir::literal([0x1b]),
            b'f' => Hir::literal([0x0c]),
            b'n' => Hir::literal(*b"\n"),
            b'r' => Hir::literal(*b"\r"),
            b't' => Hir::literal(*b"\t"),
            b'd' | b'D' => self.class(named_class(b"digit")?, byte == b'D'),
            b's' | b'S' => self.class(named_class(b"space")?, byte == b'S'),
            b'w' | b'W' => self.class(class_of(|byte| byte.is_ascii_alphanumeric() || *byte == b'_'), byte == b'W'),
            // In TRE, both ends of the text are word boundaries.
            b'b' => Hir::alternation([Look::Start, Look::End, Look::WordAscii].map(Hir::look).into()),
            b'B' => Hir::look(Look::WordAsciiNegate),
            b'<' => Hir::look(Look::WordStartAscii),
            b'>' => Hir::look(Look::WordEndAscii),
            b'x' => self.hexadecimal()?,
            b'Q' => {
                self.is_quoted = true;
                Hir::empty()
            }
            b'0'..=b'9' => {
                self.back_reference = self.back_reference.max(Some(usize::from(byte - b'0')));
                Hir::empty()
            }
            _ => self.literal(byte),
        })
    }

    /// Parses what follows `\x`.
    fn hexadecimal(&mut self) -> Parsed<Hir> {
        let is_braced = self.eat(b"{");
        let code = self.number(16, if is_braced { usize::MAX } else { 2 }).unwrap_or(0);
        if is_braced && !self.eat(b"}") {
            return Err(MISSING_BRACE);
        }
        Ok(u8::try_from(code).map_or_else(|_| Hir::fail(), |byte| self.literal(byte)))
    }

    /// Parses what follows `[`. A backslash has no special meaning there.
    fn bracket(&mut self) -> Parsed<Hir> {
        let is_negated = self.eat(b"^");
        let (mut class, start) = (ClassBytes::empty(), self.rest.len());
        loop {
            let is_first = self.rest.len() == start;
            let len = match *self.rest {
                [] => return Err("Missing ']'"),
                [b']', ..] if !is_first => break,
                [low, b'-', high, ..] if high != b']' => {
                    if low > high {
                        return Err(BAD_RANGE);
                    }
                    class.push(ClassBytesRange::new(low, high));
                    3
                }
                [b'[', b'.' | b'=', ..] => return Err("Unknown collating element"),
                [b'[', b':', ref name @ ..] => {
                    let len = name.iter().position(|&byte| byte == b':').ok_or(BAD_CLASS)?;
                    class.union(&named_class(&name[..len])?);
                    self.rest.len().min(len + b"[::]".len())
                }
                [b'-', next, ..] if !is_first && next != b']' => return Err(BAD_RANGE),
                [byte, ..] => {
                    class.push(ClassBytesRange::new(byte, byte));
                    1
                }
            };
            self.rest = &self.rest[len..];
        }
        self.next();
        Ok(self.class(class, is_negated))
    }

    fn literal(&self, byte: u8) -> Hir {
        self.class(ClassBytes::new([ClassBytesRange::new(byte, byte)]), false)
    }

    fn class(&self, mut class: ClassBytes, is_negated: bool) -> Hir {
        if self.case == Case::Insensitive {
            class.case_fold_simple();
        }
        if is_negated {
            class.negate();
        }
        Hir::class(Class::Bytes(class))
    }
}

fn class_of(contains: fn(&u8) -> bool) -> ClassBytes {
    let members: Vec<u8> = (0..0x80).filter(contains).collect();
    ClassBytes::new(members.chunk_by(|a, b| a + 1 == *b).map(|run| ClassBytesRange::new(run[0], run[run.len() - 1])))
}

fn named_class(name: &[u8]) -> Parsed<ClassBytes> {
    Ok(class_of(match name {
        b"alnum" => u8::is_ascii_alphanumeric,
        b"alpha" => u8::is_ascii_alphabetic,
        b"ascii" => u8::is_ascii,
        b"blank" => |byte| matches!(byte, b' ' | b'\t'),
        b"cntrl" => u8::is_ascii_control,
        b"digit" => u8::is_ascii_digit,
        b"graph" => u8::is_ascii_graphic,
        b"lower" => u8::is_ascii_lowercase,
        b"print" => |byte| matches!(byte, b' '..=b'~'),
        b"punct" => u8::is_ascii_punctuation,
        b"space" => |byte| matches!(byte, b' ' | b'\t'..=b'\r'),
        b"upper" => u8::is_ascii_uppercase,
        b"xdigit" => u8::is_ascii_hexdigit,
        _ => return Err(BAD_CLASS),
    }))
}
