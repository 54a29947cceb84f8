//! The FILTER expressions of VSIM, such as `.year > 2000 and .genre in ["drama", "action"]`.
//!
//! The shunting-yard algorithm compiles an expression to postfix form, so neither compiling nor evaluating recurses.
//!
//! Invariants: every operator of a compiled program finds its operands on the stack, and one value remains.
//!
//! Counterpart in C Redis: `expr.c`.

use std::borrow::Cow;

use redstart_base::float::parse_f64;
use redstart_store::call::CmdError;

use super::attributes::{self, split_quoted};

/// The most operands, operators and parentheses in an expression, which also limits its depth. An array counts once.
const MAX_TOKENS: usize = 10_000;
const MAX_ARRAY_LEN: usize = 1 << 20;

#[derive(Clone, Debug)]
pub(super) enum Operand<'a> {
    Null,
    Number(f64),
    String(Cow<'a, [u8]>),
    Array(Vec<Operand<'a>>),
}

pub(super) fn parse_number(text: &[u8]) -> Option<f64> {
    // The second parser rounds numbers that are out of range to zero or infinity.
    parse_f64(text).or_else(|| std::str::from_utf8(text).ok()?.parse().ok())
}

impl Operand<'_> {
    fn number(&self) -> f64 {
        match self {
            Operand::Number(number) => *number,
            Operand::String(text) if text.len() < 256 => parse_number(text.trim_ascii_start()).unwrap_or(0.0),
            _ => 0.0,
        }
    }

    fn is_true(&self) -> bool {
        match self {
            Operand::Null => false,
            Operand::Number(number) => *number != 0.0,
            Operand::String(text) => !text.is_empty(),
            Operand::Array(_) => true,
        }
    }

    fn equals(&self, other: &Operand<'_>) -> bool {
        match (self, other) {
            (Operand::String(a), Operand::String(b)) => a == b,
            (Operand::Null, Operand::Null) => true,
            (Operand::Null, _) | (_, Operand::Null) => false,
            _ => self.number() == other.number(),
        }
    }

    fn is_in(&self, other: &Operand<'_>) -> bool {
        match (self, other) {
            (_, Operand::Array(items)) => items.iter().any(|item| self.equals(item)),
            (Operand::String(part), Operand::String(text)) => memchr::memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Not,
    Power,
    Multiply,
    Divide,
    Remainder,
    Add,
    Subtract,
    Greater,
    GreaterOrEqual,
    Less,
    LessOrEqual,
    Equal,
    NotEqual,
    In,
    And,
    Or,
}

impl Operator {
    /// Each spelling precedes the spellings that are its prefixes.
    const SPELLINGS: [(&str, Operator); 19] = [
        ("!=", Operator::NotEqual),
        ("!", Operator::Not),
        ("not", Operator::Not),
        ("**", Operator::Power),
        ("*", Operator::Multiply),
        ("/", Operator::Divide),
        ("%", Operator::Remainder),
        ("+", Operator::Add),
        ("-", Operator::Subtract),
        (">=", Operator::GreaterOrEqual),
        (">", Operator::Greater),
        ("<=", Operator::LessOrEqual),
        ("<", Operator::Less),
        ("==", Operator::Equal),
        ("in", Operator::In),
        ("and", Operator::And),
        ("&&", Operator::And),
        ("or", Operator::Or),
        ("||", Operator::Or),
    ];

    fn precedence(self) -> u8 {
        match self {
            Operator::Not => 6,
            Operator::Power => 5,
            Operator::Multiply | Operator::Divide | Operator::Remainder => 4,
            Operator::Add | Operator::Subtract => 3,
            Operator::And => 1,
            Operator::Or => 0,
            _ => 2,
        }
    }

    /// Applies the operator. `Not` ignores `a`.
    fn apply(self, a: &Operand<'_>, b: &Operand<'_>) -> f64 {
        match self {
            Operator::Not => (!b.is_true()).into(),
            Operator::Power => a.number().powf(b.number()),
            Operator::Multiply => a.number() * b.number(),
            Operator::Divide => a.number() / b.number(),
            Operator::Remainder => a.number() % b.number(),
            Operator::Add => a.number() + b.number(),
            Operator::Subtract => a.number() - b.number(),
            Operator::Greater => (a.number() > b.number()).into(),
            Operator::GreaterOrEqual => (a.number() >= b.number()).into(),
            Operator::Less => (a.number() < b.number()).into(),
            Operator::LessOrEqual => (a.number() <= b.number()).into(),
            Operator::Equal => a.equals(b).into(),
            Operator::NotEqual => (!a.equals(b)).into(),
            Operator::In => a.is_in(b).into(),
            Operator::And => (a.is_true() && b.is_true()).into(),
            Operator::Or => (a.is_true() || b.is_true()).into(),
        }
    }
}

#[derive(Debug)]
enum Step<'a> {
    Constant(Operand<'a>),
    Field(&'a [u8]),
    Operator(Operator),
}

enum Token<'a> {
    Step(Step<'a>),
    Open,
    Close,
}

/// Holds the text that has not been read yet. After an error, that is the text that the error message quotes.
struct Lexer<'a>(&'a [u8]);

impl<'a> Lexer<'a> {
    fn peek(&mut self) -> Option<u8> {
        self.0 = self.0.trim_ascii_start();
        self.0.first().copied()
    }

    /// Reads the next byte, and the bytes after it that `accepts` returns true for.
    fn take(&mut self, accepts: impl Fn(u8) -> bool) -> &'a [u8] {
        let (word, rest) = self.0.split_at(1 + self.0[1..].iter().take_while(|&&byte| accepts(byte)).count());
        self.0 = rest;
        word
    }

    /// Reads a number or a string. A string keeps its backslashes, as in Redis.
    fn scalar(&mut self) -> Option<Operand<'a>> {
        match self.peek()? {
            b'0'..=b'9' | b'-' => {
                parse_number(self.take(|byte| byte.is_ascii_digit() || b".eE".contains(&byte))).map(Operand::Number)
            }
            quote @ (b'"' | b'\'') => {
                let text = &std::mem::take(&mut self.0)[1..];
                let (string, rest) = split_quoted(text, quote)?;
                self.0 = rest;
                Some(Operand::String(Cow::Borrowed(string)))
            }
            _ => None,
        }
    }

    fn array(&mut self) -> Option<Operand<'a>> {
        let mut items = Vec::new();
        self.0 = &self.0[1..];
        while self.peek()? != b']' && items.len() < MAX_ARRAY_LEN {
            items.push(self.scalar()?);
            if self.peek()? != b']' {
                self.0 = self.0.strip_prefix(b",")?;
            }
        }
        self.0 = self.0.strip_prefix(b"]")?;
        Some(Operand::Array(items))
    }

    /// Reads a token. A minus sign belongs to a number unless it follows an operand.
    fn token(&mut self, follows_operand: bool) -> Option<Token<'a>> {
        let step = match self.0 {
            [bracket @ (b'(' | b')'), rest @ ..] => {
                self.0 = rest;
                return Some(if *bracket == b'(' { Token::Open } else { Token::Close });
            }
            [b'0'..=b'9' | b'"' | b'\'', ..] => Step::Constant(self.scalar()?),
            [b'-', b'0'..=b'9', ..] if !follows_operand => Step::Constant(self.scalar()?),
            [b'[', ..] => Step::Constant(self.array()?),
            [b'.', ..] => Step::Field(&self.take(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))[1..]),
            [b'n', b'u', b'l', b'l', rest @ ..] => {
                self.0 = rest;
                Step::Constant(Operand::Null)
            }
            text => {
                let known = Operator::SPELLINGS.iter().find(|(spelling, _)| text.starts_with(spelling.as_bytes()));
                let Some((spelling, operator)) = known else {
                    let is_operator_byte = |byte: &&u8| byte.is_ascii_alphabetic() || b"+-*%/!()<>=|&".contains(byte);
                    self.0 = &text[text.iter().take_while(is_operator_byte).count()..];
                    return None;
                };
                self.0 = &text[spelling.len()..];
                Step::Operator(*operator)
            }
        };
        Some(Token::Step(step))
    }
}

/// A compiled expression.
#[derive(Debug)]
pub struct Filter<'a> {
    program: Vec<Step<'a>>,
}

impl<'a> Filter<'a> {
    pub fn parse(text: &'a [u8]) -> Result<Filter<'a>, CmdError> {
        let syntax_error = |near: &[u8]| {
            let near = if near.is_empty() { text } else { near };
            CmdError::text([b"ERR syntax error in FILTER expression near: ", &near[..near.len().min(1024)]].concat())
        };
        let (mut lexer, mut tokens) = (Lexer(text), Vec::new());
        while lexer.peek().is_some() {
            if tokens.len() == MAX_TOKENS {
                return Err(CmdError::text(format!("ERR the FILTER expression has more than {MAX_TOKENS} tokens")));
            }
            let follows_operand = !matches!(tokens.last(), None | Some(Token::Open | Token::Step(Step::Operator(_))));
            tokens.push(lexer.token(follows_operand).ok_or_else(|| syntax_error(lexer.0))?);
        }
        let program = to_postfix(tokens).filter(|program| is_balanced(program));
        program.map(|program| Filter { program }).ok_or_else(|| syntax_error(text))
    }

    /// Returns true if the expression is true for these JSON attributes. It is false if any field in it is missing.
    pub fn matches(&self, json: &[u8]) -> bool {
        self.evaluate(json).is_some_and(|value| value.is_true())
    }

    fn evaluate<'b>(&'b self, json: &'b [u8]) -> Option<Cow<'b, Operand<'b>>> {
        let mut stack: Vec<Cow<'b, Operand<'b>>> = Vec::new();
        for step in &self.program {
            let value = match step {
                Step::Constant(constant) => Cow::Borrowed(constant),
                Step::Field(name) => Cow::Owned(attributes::field(json, name)?),
                Step::Operator(operator) => {
                    let b = stack.pop()?;
                    let a = if *operator == Operator::Not { Cow::Owned(Operand::Null) } else { stack.pop()? };
                    Cow::Owned(Operand::Number(operator.apply(&a, &b)))
                }
            };
            stack.push(value);
        }
        stack.pop()
    }
}

/// Returns `None` if the parentheses do not match.
fn to_postfix(tokens: Vec<Token<'_>>) -> Option<Vec<Step<'_>>> {
    let mut program = Vec::with_capacity(tokens.len());
    // `None` is an opening parenthesis.
    let mut pending: Vec<Option<Operator>> = Vec::new();
    for token in tokens {
        match token {
            Token::Open => pending.push(None),
            Token::Close => {
                while let Some(operator) = pending.pop()? {
                    program.push(Step::Operator(operator));
                }
            }
            Token::Step(Step::Operator(operator)) => {
                let minimum = operator.precedence() + u8::from(operator == Operator::Power);
                while let Some(earlier) = pending.pop_if(|top| top.is_some_and(|top| top.precedence() >= minimum)) {
                    program.extend(earlier.map(Step::Operator));
                }
                pending.push(Some(operator));
            }
            Token::Step(operand) => program.push(operand),
        }
    }
    for operator in pending.into_iter().rev() {
        program.push(Step::Operator(operator?));
    }
    Some(program)
}

/// Returns true if every operator has its operands and the program leaves one value.
fn is_balanced(program: &[Step<'_>]) -> bool {
    let depth = program.iter().try_fold(0usize, |depth, step| match step {
        Step::Operator(operator) => Some(depth.checked_sub(if *operator == Operator::Not { 1 } else { 2 })? + 1),
        _ => Some(depth + 1),
    });
    depth == Some(1)
}
