//! Parses expressions by precedence climbing.
//!
//! From the lowest precedence to the highest: `||`, `&&`, `== !=`, `< <= > >=`, `+ -`, `* / %`, `^`, and the prefixes
//! `! - +`. Only `^` groups to the right.
//!
//! Invariants: every recursion passes through [`Parser::nested`], which limits the depth.

use redstart_store::call::CmdError;

use super::super::limits::{MAX_EXPRESSION_DEPTH, MAX_EXPRESSION_LEN};
use super::{Expression, Function, Names, Node, Operator, Value};
use crate::search::args::shown;
use crate::search::text::{is_escapable, is_escapable_in_value};

/// The operators and their precedences. A spelling comes before those that are a prefix of it.
const OPERATORS: &[(&str, Operator, u8)] = &[
    ("||", Operator::Or, 1),
    ("&&", Operator::And, 2),
    ("==", Operator::Equal, 3),
    ("!=", Operator::NotEqual, 3),
    ("<=", Operator::LessOrEqual, 4),
    (">=", Operator::GreaterOrEqual, 4),
    ("<", Operator::Less, 4),
    (">", Operator::Greater, 4),
    ("+", Operator::Add, 5),
    ("-", Operator::Subtract, 5),
    ("*", Operator::Multiply, 6),
    ("/", Operator::Divide, 6),
    ("%", Operator::Remainder, 6),
    ("^", Operator::Power, 7),
];

type Parsed = Result<Node, CmdError>;

struct Parser<'a> {
    source: &'a [u8],
    offset: usize,
    depth: usize,
    /// The length of the source and of the parameter values that it has used so far.
    expanded_len: usize,
    names: &'a mut dyn Names,
}

pub(super) fn parse(source: &[u8], names: &mut dyn Names) -> Result<Expression, CmdError> {
    let mut parser = Parser { source, offset: 0, depth: 0, expanded_len: 0, names };
    parser.add_len(source.len())?;
    let root = parser.operators(0)?;
    if !parser.rest().is_empty() {
        return Err(parser.syntax_error());
    }
    Ok(Expression { root, memory: source.len() * size_of::<(Operator, Node)>() + parser.expanded_len })
}

impl<'a> Parser<'a> {
    fn add_len(&mut self, len: usize) -> Result<(), CmdError> {
        self.expanded_len += len;
        if self.expanded_len > MAX_EXPRESSION_LEN {
            return Err(CmdError::text(format!("The expression is longer than {MAX_EXPRESSION_LEN} bytes")));
        }
        Ok(())
    }

    /// Skips whitespace and returns the remaining input.
    fn rest(&mut self) -> &'a [u8] {
        let rest = self.source[self.offset..].trim_ascii_start();
        self.offset = self.source.len() - rest.len();
        rest
    }

    /// Consumes `byte` if it is next. Returns true if it was.
    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.rest().first() == Some(&byte);
        self.offset += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, byte: u8) -> Result<(), CmdError> {
        self.accept(byte).ok_or_else(|| self.syntax_error())
    }

    fn syntax_error(&self) -> CmdError {
        CmdError::text(format!("Syntax error at offset {} near '{}'", self.offset, shown(&self.source[self.offset..])))
    }

    fn nested(&mut self, parse: impl FnOnce(&mut Self) -> Parsed) -> Parsed {
        if self.depth == MAX_EXPRESSION_DEPTH {
            return Err(CmdError::text(format!("The expression is nested deeper than {MAX_EXPRESSION_DEPTH} levels")));
        }
        self.depth += 1;
        let node = parse(self);
        self.depth -= 1;
        node
    }

    /// Parses operands that are joined by operators of at least the precedence `lowest`.
    fn operators(&mut self, lowest: u8) -> Parsed {
        let (first, mut chain) = (self.operand()?, Vec::new());
        loop {
            let rest = self.rest();
            let next = OPERATORS.iter().find(|(spelling, ..)| rest.starts_with(spelling.as_bytes()));
            let Some(&(spelling, operator, precedence)) = next.filter(|(.., precedence)| *precedence >= lowest) else {
                return Ok(if chain.is_empty() { first } else { Node::Chain(Box::new(first), chain) });
            };
            self.offset += spelling.len();
            let lowest = precedence + u8::from(operator != Operator::Power);
            chain.push((operator, self.nested(|parser| parser.operators(lowest))?));
        }
    }

    fn operand(&mut self) -> Parsed {
        let Some(&first) = self.rest().first() else { return Err(self.syntax_error()) };
        match first {
            b'0'..=b'9' | b'.' => return self.number(),
            b'a'..=b'z' | b'A'..=b'Z' => return self.symbol(),
            b'(' | b'!' | b'-' | b'+' | b'"' | b'\'' | b'@' | b'$' => self.offset += 1,
            _ => return Err(self.syntax_error()),
        }
        match first {
            b'(' => {
                let inner = self.nested(|parser| parser.operators(0))?;
                self.expect(b')').map(|()| inner)
            }
            b'!' => Ok(Node::Not(Box::new(self.nested(Self::operand)?))),
            b'-' | b'+' => {
                let sign = if first == b'-' { -1.0 } else { 1.0 };
                Ok(match self.nested(Self::operand)? {
                    Node::Literal(Value::Number(number)) => Node::Literal(Value::Number(sign * number)),
                    other => {
                        Node::Chain(Box::new(other), vec![(Operator::Multiply, Node::Literal(Value::Number(sign)))])
                    }
                })
            }
            b'@' => {
                let name = self.name()?;
                Ok(Node::Property { slot: self.names.property(&name)?, name: name.into() })
            }
            b'$' => self.parameter(),
            quote => self.string(quote),
        }
    }

    fn number(&mut self) -> Parsed {
        let rest = self.rest();
        let digits_end = |from: usize| from + rest[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        let mut len = digits_end(0);
        if rest.get(len) == Some(&b'.') {
            len = digits_end(len + 1);
        }
        if matches!(rest.get(len), Some(b'e' | b'E')) {
            len = digits_end(len + 1 + usize::from(matches!(rest.get(len + 1), Some(b'+' | b'-'))));
        }
        let number = str::from_utf8(&rest[..len]).ok().and_then(|digits| digits.parse().ok());
        let number = number.ok_or_else(|| self.syntax_error())?;
        self.offset += len;
        Ok(Node::Literal(Value::Number(number)))
    }

    /// Parses the rest of a string. A backslash before a letter or digit stands for itself.
    fn string(&mut self, quote: u8) -> Parsed {
        let mut bytes = Vec::new();
        loop {
            match self.source[self.offset..] {
                [] => return Err(self.syntax_error()),
                [b'\\', escaped, ..] if is_escapable_in_value(&self.source[self.offset + 1..]) => {
                    bytes.push(escaped);
                    self.offset += 2;
                }
                [byte, ..] => {
                    self.offset += 1;
                    if byte == quote {
                        return Ok(Node::Literal(Value::String(bytes)));
                    }
                    bytes.push(byte);
                }
            }
        }
    }

    /// Parses a name of letters, digits, underscores, non-ASCII bytes, escaped bytes and other backslashes.
    fn name(&mut self) -> Result<Vec<u8>, CmdError> {
        let mut name = Vec::new();
        loop {
            let (byte, len) = match self.source[self.offset..] {
                [b'\\', escaped, ..] if is_escapable(escaped) => (escaped, 2),
                [b'\\', _, ..] => (b'\\', 1),
                [byte, ..] if byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii() => (byte, 1),
                _ if name.is_empty() => return Err(self.syntax_error()),
                _ => return Ok(name),
            };
            name.push(byte);
            self.offset += len;
        }
    }

    fn parameter(&mut self) -> Parsed {
        let name = self.name()?;
        let unknown = || CmdError::text(format!("No such parameter `{}`", shown(&name)));
        let len = self.names.parameter(&name).ok_or_else(unknown)?.len();
        self.add_len(len)?;
        Ok(Node::Literal(Value::String(self.names.parameter(&name).unwrap_or_default().to_vec())))
    }

    /// Parses a constant or a function call.
    fn symbol(&mut self) -> Parsed {
        let name = self.name()?;
        if !self.accept(b'(') {
            return match name.to_ascii_lowercase().as_slice() {
                b"inf" => Ok(Node::Literal(Value::Number(f64::INFINITY))),
                b"null" => Ok(Node::Literal(Value::Null)),
                _ => Err(CmdError::text(format!("Unknown symbol '{}'", shown(&name)))),
            };
        }
        let function = Function::find(&name)?;
        let mut arguments = Vec::new();
        while !self.accept(b')') {
            if !arguments.is_empty() {
                self.expect(b',')?;
            }
            arguments.push(self.nested(|parser| parser.operators(0))?);
        }
        function.check_arity(arguments.len())?;
        if function.reads_matched_terms() {
            arguments.insert(0, Node::Property { slot: self.names.matched_terms()?, name: name.into() });
        }
        Ok(Node::Call(function, arguments))
    }
}
