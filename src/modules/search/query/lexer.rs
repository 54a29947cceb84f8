//! Splits a query into tokens.
//!
//! Invariants: punctuation without a meaning separates words and is otherwise ignored. A lexer is a position in the
//! query, so a copy of it can look ahead.
//!
//! Counterpart in C Redis: `lexer.rl` of RediSearch's two query parsers.

use crate::search::text::{is_escapable_in_value, is_word_byte, unescaped_bytes};

/// Words and names in tokens still contain their backslashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// A word or a number.
    Word(&'a [u8]),
    /// `$name`
    Parameter(&'a [u8]),
    /// A word, a parameter or quoted text with `*` at its start, its end or both.
    Affix {
        text: &'a [u8],
        is_parameter: bool,
        is_quoted: bool,
        open_start: bool,
        open_end: bool,
    },
    /// `@name`
    Field(&'a [u8]),
    /// The text between quotes.
    Quoted(&'a [u8]),
    /// The text within `w'...'`.
    Pattern(&'a [u8]),
    /// `=>`
    Arrow,
    Symbol(u8),
    End,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Lexer<'a> {
    text: &'a [u8],
    pub offset: usize,
    /// True from dialect 2 on, which has single quotes, quoted affixes and patterns.
    is_modern: bool,
    /// The offset of the latest token, and the latest word or name. Error messages report them.
    pub token_start: usize,
    pub last_word: &'a [u8],
    /// The result of the latest scan, and the offset at which it began. Each level of a nested query looks at the same
    /// token, which can be megabytes long.
    scanned: Option<(usize, Scanned<'a>)>,
}

/// A token and its position in the query.
#[derive(Clone, Copy, Debug)]
struct Scanned<'a> {
    token: Token<'a>,
    start: usize,
    end: usize,
}

/// Removes the backslashes that escape the next byte.
pub(super) fn unescape(text: &[u8]) -> Vec<u8> {
    unescaped_bytes(text).map(|(byte, _)| byte).collect()
}

/// Like [`unescape`], for a quoted tag or the value of a parameter in a tag list.
pub(super) fn unescape_value(mut text: &[u8]) -> Vec<u8> {
    let mut value = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let at = usize::from(*first == b'\\' && is_escapable_in_value(rest));
        value.push(text[at]);
        text = &text[at + 1..];
    }
    value
}

/// Returns true if `text` has an escaped backslash.
pub(super) fn has_escaped_backslash(text: &[u8]) -> bool {
    unescaped_bytes(text).any(|byte| byte == (b'\\', true))
}

/// Returns true if `text` has a backslash that escapes nothing. In a TEXT field, that separates words.
pub(super) fn has_bare_backslash(text: &[u8]) -> bool {
    unescaped_bytes(text).any(|byte| byte == (b'\\', false))
}

fn word_len(text: &[u8]) -> usize {
    let mut len = 0;
    loop {
        match text[len..] {
            [b'\\', _, ..] => len += 2,
            [byte, ..] if is_word_byte(byte) => len += 1,
            _ => return len,
        }
    }
}

/// Returns the length of a number such as `-1.5e-3` at the start of `text`, or 0.
fn number_len(text: &[u8]) -> usize {
    let after_digits = |start: usize| {
        let count = text.iter().skip(start).take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then_some(start + count)
    };
    let after_sign = |start: usize| start + usize::from(text.get(start) == Some(&b'-'));
    let Some(mut len) = after_digits(after_sign(0)) else { return 0 };
    if text.get(len) == Some(&b'.') {
        len = after_digits(len + 1).unwrap_or(len);
    }
    if matches!(text.get(len), Some(b'e' | b'E')) {
        len = after_digits(after_sign(len + 1)).unwrap_or(len);
    }
    len
}

/// Returns the text between the quote at the start of `text` and the next such quote that is not escaped.
fn quoted(text: &[u8]) -> Option<&[u8]> {
    let mut end = 1;
    while *text.get(end)? != text[0] {
        end += if text[end] == b'\\' { 2 } else { 1 };
    }
    Some(&text[1..end])
}

/// Returns the word, parameter or affix at the start of `text`, with its length.
fn word_token(text: &[u8]) -> Option<(Token<'_>, usize)> {
    let open_start = text.starts_with(b"*");
    let is_parameter = text[usize::from(open_start)..].starts_with(b"$");
    let start = usize::from(open_start) + usize::from(is_parameter);
    let len = word_len(&text[start..]).max(if is_parameter { 0 } else { number_len(&text[start..]) });
    let (word, open_end) = (&text[start..start + len], text.get(start + len) == Some(&b'*'));
    let token = match is_parameter {
        _ if len == 0 => return None,
        _ if open_start || open_end => {
            Token::Affix { text: word, is_parameter, is_quoted: false, open_start, open_end }
        }
        true => Token::Parameter(word),
        false => Token::Word(word),
    };
    Some((token, start + len + usize::from(open_end)))
}

/// Returns the quoted text at the start of `text` with its length, if a `*` precedes or follows it.
fn quoted_affix(text: &[u8]) -> Option<(Token<'_>, usize)> {
    let open_start = text.starts_with(b"*");
    let rest @ [b'"' | b'\'', ..] = &text[usize::from(open_start)..] else { return None };
    let text = quoted(rest)?;
    let open_end = rest.get(text.len() + 2) == Some(&b'*');
    let token = Token::Affix { text, is_parameter: false, is_quoted: true, open_start, open_end };
    (open_start || open_end).then_some((token, usize::from(open_start) + text.len() + 2 + usize::from(open_end)))
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a [u8], dialect: u32) -> Lexer<'a> {
        Lexer { text, offset: 0, is_modern: dialect >= 2, token_start: 0, last_word: b"", scanned: None }
    }

    fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    pub(super) fn peek(&mut self) -> Token<'a> {
        self.scan().token
    }

    /// Consumes and returns the next token.
    pub(super) fn advance(&mut self) -> Token<'a> {
        let Scanned { token, start, end } = self.scan();
        if let Token::Word(text) | Token::Field(text) | Token::Parameter(text) | Token::Affix { text, .. } = token {
            self.last_word = text;
        }
        if token != Token::End {
            self.token_start = start;
        }
        self.offset = end;
        token
    }

    /// Returns the next token without consuming it.
    fn scan(&mut self) -> Scanned<'a> {
        if let Some((_, scanned)) = self.scanned.filter(|(offset, _)| *offset == self.offset) {
            return scanned;
        }
        let found = (self.offset..=self.text.len())
            .find_map(|start| self.token_at(start).map(|(token, len)| Scanned { token, start, end: start + len }));
        let scanned = found.expect("the end of the query is a token");
        self.scanned = Some((self.offset, scanned));
        scanned
    }

    /// Returns the token at `start` with its length, or `None` if the byte there is ignored.
    fn token_at(&self, start: usize) -> Option<(Token<'a>, usize)> {
        let rest = &self.text[start..];
        if self.is_modern
            && rest.starts_with(b"w'")
            && let Some(pattern) = quoted(&rest[1..])
        {
            return Some((Token::Pattern(pattern), pattern.len() + 3));
        } else if self.is_modern
            && let Some(affix) = quoted_affix(rest)
        {
            return Some(affix);
        }
        let string = || quoted(rest).map(|text| (Token::Quoted(text), text.len() + 2));
        word_token(rest).or_else(|| match *rest {
            [] => Some((Token::End, 0)),
            [b'=', b'>', ..] => Some((Token::Arrow, 2)),
            [b'"', ..] => string().or(Some((Token::Symbol(b'"'), 1))),
            [b'\'', ..] if self.is_modern => string(),
            [b'@', ref name @ ..] => {
                Some(word_len(name)).filter(|len| *len > 0).map(|len| (Token::Field(&name[..len]), len + 1))
            }
            [byte, ..] => b"(){}[]|-~*%:;".contains(&byte).then_some((Token::Symbol(byte), 1)),
        })
    }

    /// Consumes the next token if it is `token`. Returns true if it was.
    pub(super) fn accept(&mut self, token: Token<'_>) -> bool {
        let is_next = self.peek() == token;
        if is_next {
            self.advance();
        }
        is_next
    }

    fn skip_blanks(&mut self) {
        self.offset += self.rest().iter().take_while(|byte| byte.is_ascii_whitespace() || **byte == b',').count();
    }

    /// Consumes `literal` if it follows after blanks. Returns true if it does.
    pub(super) fn accept_literal(&mut self, literal: &str) -> bool {
        self.skip_blanks();
        let is_next = self.rest().starts_with(literal.as_bytes());
        self.offset += if is_next { literal.len() } else { 0 };
        is_next
    }

    /// Consumes and returns the bytes up to the next blank, bracket or separator. Arguments such as `+inf` and `.5` need this,
    /// because they are not tokens.
    pub(super) fn argument(&mut self) -> &'a [u8] {
        self.skip_blanks();
        let (rest, mut len) = (self.rest(), 0);
        while rest.get(len).is_some_and(|byte| !byte.is_ascii_whitespace() && !b"()[]{},;|=".contains(byte)) {
            len = (len + if rest[len] == b'\\' { 2 } else { 1 }).min(rest.len());
        }
        self.token_start = self.offset;
        self.offset += len;
        if len > 0 {
            self.last_word = &rest[..len];
        }
        &rest[..len]
    }
}
