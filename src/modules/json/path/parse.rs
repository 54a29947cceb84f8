//! The recursive descent parser for paths.
//!
//! Invariants: the parser's recursion and the depth of the syntax tree are bounded by `MAX_PATH_NESTING`. Names are valid
//! UTF-8, because JSON.SET stores them.

use std::borrow::Cow;

use redstart_store::call::CmdError;

use super::pattern::Mode;
use super::{Comparison, Condition, Operand, Path, Query, Segment, Selector, Step};
use crate::json::limits::{MAX_PATH_NESTING, MAX_PATH_SIZE};
use crate::json::node::Node;
use crate::json::text;
use crate::json::view::Json;

type ParseResult<T> = Result<T, CmdError>;

/// The largest index that RFC 9535 allows.
const MAX_EXACT_INTEGER: u64 = (1 << 53) - 1;

/// The bytes of which a name without quotes may consist.
static NAME_BYTES: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = (byte as u8).is_ascii_alphanumeric()
            || matches!(
                byte as u8,
                b'_' | b'-' | b'$' | b':' | b'/' | b'#' | b'%' | b'+' | b'^' | b'~' | b'`' | 0x80..
            );
        byte += 1;
    }
    table
};

#[inline]
pub(super) fn parse(text: &[u8]) -> ParseResult<Path<'_>> {
    if let [first @ (b'$' | b'.')] = text {
        return Ok(Path { segments: Vec::new(), is_legacy: *first == b'.' });
    }
    if text.len() > MAX_PATH_SIZE {
        return Err(CmdError::Fixed("ERR the path is longer than 4 MiB"));
    }
    if !text.is_ascii() && str::from_utf8(text).is_err() {
        return Err(CmdError::Fixed("ERR the path is not valid UTF-8"));
    }
    let is_legacy = !matches!(text, [b'$', b'.' | b'[' | b' ' | b'\t' | b'\n' | b'\r', ..]);
    let mut parser = Parser { text, at: usize::from(!is_legacy), nesting: 0 };
    let mut segments = Vec::with_capacity(4);
    if is_legacy && parser.peek() != Some(b'.') {
        segments.push(parser.segment_after_dot()?);
    }
    parser.segments(&mut segments)?;
    if parser.at < text.len() {
        return Err(parser.expected("'.' or '['"));
    }
    Ok(Path { segments, is_legacy })
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    nesting: usize,
}

impl<'a> Parser<'a> {
    #[cold]
    fn expected(&self, what: &str) -> CmdError {
        CmdError::text(format!("ERR invalid path: expected {what} at position {}", self.at))
    }

    #[inline]
    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    #[inline]
    fn take_while(&mut self, accept: impl Fn(u8) -> bool) -> &'a [u8] {
        let start = self.at;
        while self.peek().is_some_and(&accept) {
            self.at += 1;
        }
        &self.text[start..self.at]
    }

    #[inline]
    fn skip_whitespace(&mut self) {
        self.take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
    }

    /// Consumes `token` if it comes next.
    #[inline]
    fn accept_adjacent(&mut self, token: &str) -> bool {
        let is_next = self.text[self.at..].starts_with(token.as_bytes());
        self.at += if is_next { token.len() } else { 0 };
        is_next
    }

    /// Skips whitespace, and consumes `token` if it comes next.
    #[inline]
    fn accept(&mut self, token: &str) -> bool {
        self.skip_whitespace();
        self.accept_adjacent(token)
    }

    fn expect(&mut self, token: &str) -> ParseResult<()> {
        self.accept(token).ok_or_else(|| self.expected(&format!("'{token}'")))
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> ParseResult<T>) -> ParseResult<T> {
        if self.nesting == MAX_PATH_NESTING {
            return Err(CmdError::Fixed("ERR the path has more than 64 nested filters, parentheses and functions"));
        }
        self.nesting += 1;
        let result = parse(self);
        self.nesting -= 1;
        result
    }

    #[inline]
    fn segments(&mut self, segments: &mut Vec<Segment<'a>>) -> ParseResult<()> {
        while self.at < self.text.len() {
            let start = self.at;
            if self.accept("..") {
                segments.push(Segment::Descendants(match self.segment_after_dot()? {
                    Segment::Step(step) => vec![Selector::Step(step)],
                    Segment::Children(selectors) | Segment::Descendants(selectors) => selectors,
                }));
            } else if self.accept_adjacent(".") || self.peek() == Some(b'[') {
                segments.push(self.segment_after_dot()?);
            } else {
                self.at = start;
                break;
            }
        }
        Ok(())
    }

    /// Parses a name, a wildcard, or selectors in brackets.
    #[inline]
    fn segment_after_dot(&mut self) -> ParseResult<Segment<'a>> {
        self.take_while(|byte| byte == b' ');
        match self.take_while(|byte| NAME_BYTES[usize::from(byte)]) {
            [] if self.accept_adjacent("[") => self.bracketed_selectors(),
            [] if self.accept_adjacent("*") => Ok(Segment::Children(vec![Selector::Wildcard])),
            [] => Err(self.expected("a name, '*' or '['")),
            name => Ok(Segment::Step(Step::Name(Cow::Borrowed(name)))),
        }
    }

    fn bracketed_selectors(&mut self) -> ParseResult<Segment<'a>> {
        let mut selectors = match self.selector()? {
            Selector::Step(step) if self.accept("]") => return Ok(Segment::Step(step)),
            first => vec![first],
        };
        while self.accept(",") {
            selectors.push(self.selector()?);
        }
        self.expect("]")?;
        Ok(Segment::Children(selectors))
    }

    fn selector(&mut self) -> ParseResult<Selector<'a>> {
        if self.accept("*") {
            return Ok(Selector::Wildcard);
        }
        if self.accept("?") {
            return Ok(Selector::Filter(self.nested(Parser::disjunction)?));
        }
        if let Some(quote @ (b'"' | b'\'')) = self.peek() {
            self.at += 1;
            // RedisJSON ignores spaces at the start of a quoted name.
            self.take_while(|byte| byte == b' ');
            return Ok(Selector::Step(Step::Name(self.rest_of_string(quote)?)));
        }
        let start = self.integer()?;
        if !self.accept(":") {
            let index = start.ok_or_else(|| self.expected("a quoted name, an index, a slice, '*' or '?'"))?;
            return Ok(Selector::Step(Step::Index(index)));
        }
        let end = self.integer()?;
        let step = if self.accept(":") { self.integer()?.unwrap_or(1) } else { 1 };
        // RedisJSON has only positive steps, so the stricter rules of the RFC apply to the others.
        let is_exact = [start, end, Some(step)].iter().flatten().all(|bound| bound.unsigned_abs() <= MAX_EXACT_INTEGER);
        if step <= 0 && (!is_exact || self.text[..self.at].ends_with(b"-0")) {
            return Err(self.expected("a slice within the range of exact integers"));
        }
        Ok(Selector::Slice { start, end, step })
    }

    /// Parses an optional integer. A number outside the range of `i64` saturates.
    fn integer(&mut self) -> ParseResult<Option<i64>> {
        let is_negative = self.accept("-");
        match self.take_while(|byte| byte.is_ascii_digit()) {
            [] if !is_negative => Ok(None),
            [] | [b'0', _, ..] => Err(self.expected("an integer without leading zeros")),
            digits => {
                let value =
                    digits.iter().fold(0i64, |sum, digit| sum.saturating_mul(10).saturating_add((digit - b'0').into()));
                Ok(Some(if is_negative { -value } else { value }))
            }
        }
    }

    /// Parses a string after its opening quote.
    fn rest_of_string(&mut self, quote: u8) -> ParseResult<Cow<'a, [u8]>> {
        let is_plain = |byte| byte != quote && byte != b'\\';
        let mut string = Cow::Borrowed(self.take_while(is_plain));
        while self.accept_adjacent("\\") {
            let escaped = self.escape_sequence(quote).ok_or_else(|| self.expected("a valid escape sequence"))?;
            string.to_mut().extend_from_slice(escaped.encode_utf8(&mut [0; 4]).as_bytes());
            string.to_mut().extend_from_slice(self.take_while(is_plain));
        }
        if self.peek().is_none() {
            return Err(self.expected("a closing quote"));
        }
        self.at += 1;
        Ok(string)
    }

    fn escape_sequence(&mut self, quote: u8) -> Option<char> {
        let byte = self.peek()?;
        self.at += 1;
        match byte {
            b'b' => Some('\x08'),
            b'f' => Some('\x0c'),
            b'n' => Some('\n'),
            b'r' => Some('\r'),
            b't' => Some('\t'),
            b'u' => {
                let first = self.code_unit()?;
                let is_pair = (0xd800..0xdc00).contains(&first) && self.accept_adjacent("\\u");
                let second = if is_pair { Some(self.code_unit()?) } else { None };
                char::decode_utf16([first].into_iter().chain(second)).next()?.ok()
            }
            _ => (byte == quote || matches!(byte, b'/' | b'\\')).then_some(byte.into()),
        }
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.text.get(self.at..self.at + 4)?;
        self.at += 4;
        digits.iter().try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
    }

    fn disjunction(&mut self) -> ParseResult<Condition<'a>> {
        self.list("||", Condition::Any, |parser| parser.list("&&", Condition::All, Parser::basic_condition))
    }

    /// Parses conditions that are separated by `operator`.
    fn list(
        &mut self,
        operator: &str,
        combine: fn(Vec<Condition<'a>>) -> Condition<'a>,
        parse: fn(&mut Self) -> ParseResult<Condition<'a>>,
    ) -> ParseResult<Condition<'a>> {
        let mut conditions = vec![parse(self)?];
        while self.accept(operator) {
            conditions.push(parse(self)?);
        }
        Ok(if conditions.len() == 1 { conditions.remove(0) } else { combine(conditions) })
    }

    fn basic_condition(&mut self) -> ParseResult<Condition<'a>> {
        let is_negated = self.accept("!");
        let condition = if self.accept("(") {
            let inner = self.nested(Parser::disjunction)?;
            self.expect(")")?;
            inner
        } else if self.accept_adjacent("match(") {
            self.pattern_function(Mode::Match)?
        } else if self.accept_adjacent("search(") {
            self.pattern_function(Mode::Search)?
        } else {
            self.comparison_or_test()?
        };
        Ok(if is_negated { Condition::Not(Box::new(condition)) } else { condition })
    }

    fn pattern_function(&mut self, mode: Mode) -> ParseResult<Condition<'a>> {
        let string = self.function_argument()?;
        self.expect(",")?;
        let pattern = self.function_argument()?;
        self.expect(")")?;
        Ok(Condition::Matches(mode, Box::new([string, pattern])))
    }

    fn comparison_or_test(&mut self) -> ParseResult<Condition<'a>> {
        const OPERATORS: [(&str, Comparison); 6] = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::LessOrEqual),
            (">=", Comparison::GreaterOrEqual),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        let left = self.operand()?;
        if self.accept("=~") {
            return Ok(Condition::Matches(Mode::Operator, Box::new([left, self.operand()?])));
        }
        let Some(&(_, comparison)) = OPERATORS.iter().find(|(token, _)| self.accept_adjacent(token)) else {
            return match left {
                Operand::Query(query) => Ok(Condition::Exists(query)),
                // In RedisJSON, every literal exists and therefore passes the test.
                Operand::Literal(_) => Ok(Condition::All(Vec::new())),
                _ => Err(self.expected("a comparison")),
            };
        };
        let operands = [left, self.operand()?];
        if operands.iter().any(mixes_selectors) {
            return Err(self.expected("a comparison of single values"));
        }
        Ok(Condition::Compare(comparison, Box::new(operands)))
    }

    fn operand(&mut self) -> ParseResult<Operand<'a>> {
        self.skip_whitespace();
        let function = match self.peek() {
            Some(b'@' | b'$') => return Ok(Operand::Query(self.query()?)),
            Some(quote @ (b'"' | b'\'')) => {
                self.at += 1;
                return Ok(Operand::Literal(Node::string(&self.rest_of_string(quote)?)));
            }
            _ if self.accept_adjacent("length(") => Operand::Length(Box::new(self.function_argument()?)),
            _ if self.accept_adjacent("count(") => Operand::Count(self.query()?),
            _ if self.accept_adjacent("value(") => Operand::Value(self.query()?),
            _ => return self.scalar_literal(),
        };
        self.expect(")")?;
        Ok(function)
    }

    fn scalar_literal(&mut self) -> ParseResult<Operand<'a>> {
        let start = self.at;
        let word = self.take_while(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.'));
        match text::parse(word, None) {
            Ok(parsed) if matches!(parsed.node.as_ref().get(), Json::Null | Json::Bool(_) | Json::Number(_)) => {
                Ok(Operand::Literal(parsed.node))
            }
            _ => {
                self.at = start;
                Err(self.expected("'@', '$', a literal or a function"))
            }
        }
    }

    /// Parses an operand that cannot have several values.
    fn function_argument(&mut self) -> ParseResult<Operand<'a>> {
        match self.nested(Parser::operand)? {
            Operand::Query(query) if !query.segments.iter().all(|segment| matches!(segment, Segment::Step(_))) => {
                Err(self.expected("an argument with a single value"))
            }
            operand => Ok(operand),
        }
    }

    fn query(&mut self) -> ParseResult<Query<'a>> {
        let is_absolute = self.accept("$");
        if !is_absolute {
            self.expect("@")?;
        }
        let mut segments = Vec::new();
        // RedisJSON allows omitting the first dot.
        if self.peek().is_some_and(|byte| NAME_BYTES[usize::from(byte)] || byte == b'*') {
            segments.push(self.segment_after_dot()?);
        }
        self.segments(&mut segments)?;
        Ok(Query { is_absolute, segments })
    }
}

/// Returns true if a query combines selectors of different kinds. The RFC does not allow comparing any query with several
/// selectors, and RedisJSON allows only lists of names and lists of indexes.
fn mixes_selectors(operand: &Operand<'_>) -> bool {
    let Operand::Query(query) = operand else { return false };
    query.segments.iter().any(|segment| match segment {
        Segment::Step(_) => false,
        Segment::Children(selectors) | Segment::Descendants(selectors) => {
            selectors.len() > 1
                && !selectors.iter().all(|selector| matches!(selector, Selector::Step(Step::Name(_))))
                && !selectors.iter().all(|selector| matches!(selector, Selector::Step(Step::Index(_))))
        }
    })
}
