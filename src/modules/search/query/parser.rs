//! A recursive descent parser for queries in dialects 1 and 2. Later dialects have the syntax of dialect 2.
//!
//! In dialect 2, `-`, `~` and `@field:` apply to the next operand, and `|` has the lowest precedence. In dialect 1, `-`
//! and `~` apply to the operands that follow, adjacent words form one operand, and `|` binds tighter than a blank.
//!
//! Invariants: a stop word yields no node, so most functions return an `Option`.
//!
//! Counterpart in C Redis: `parser.y` of RediSearch's two query parsers.

mod chinese;
mod clauses;

use redstart_store::call::CmdError;

use super::QueryOptions;
use super::lexer::{Lexer, Token, has_bare_backslash, has_escaped_backslash, unescape};
use super::tree::{ALL_FIELDS, FieldMask, Kind, Node, Pattern, Proximity, Query};
use crate::search::args::{is_keyword, shown, unsupported};
use crate::search::schema::{Definition, Field, FieldOptions};
use crate::search::text::{self, folded, is_word_byte, unescaped_bytes};

/// The most parentheses and prefix operators that may enclose each other.
pub(crate) const MAX_DEPTH: usize = 128;
/// The most words, tags and other operands in a query.
pub(crate) const MAX_OPERANDS: usize = 100_000;
/// The most bytes of a query, including the values of the parameters each time they are used.
pub(crate) const MAX_QUERY_BYTES: usize = 16 << 20;
const MAX_PATTERN_BYTES: usize = 1024;
const MAX_EDIT_DISTANCE: usize = 3;

type Parsed = Result<Option<Node>, CmdError>;

/// The tokens that end the operand of a prefix operator in dialect 1.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operand {
    Whole,
    OfOptional,
    OfNegation,
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    definition: &'a Definition,
    options: &'a QueryOptions<'a>,
    depth: usize,
    operands: usize,
    bytes: usize,
    /// The number of Chinese words whose synonyms have been looked up.
    synonym_lookups: usize,
}

pub(super) fn parse(text: &[u8], definition: &Definition, options: &QueryOptions<'_>) -> Result<Query, CmdError> {
    let lexer = Lexer::new(text, options.dialect);
    let mut parser = Parser { lexer, definition, options, depth: 0, operands: 0, bytes: 0, synonym_lookups: 0 };
    parser.count_bytes(text.len())?;
    let mask = options.in_fields.map_or(ALL_FIELDS, |names| {
        names.iter().fold(0, |mask, name| mask | definition.field(name).map_or(0, |(at, _)| mask_of(definition, at)))
    });
    let root = if parser.lexer.peek() == Token::End { None } else { parser.expression(mask)? };
    let knn = if parser.is_modern() && parser.lexer.accept(Token::Arrow) { Some(parser.knn()?) } else { None };
    parser.expect(Token::End)?;
    Ok(Query { root: root.unwrap_or(Kind::Nothing.into()), knn })
}

/// Returns the mask of the field at position `number` of the schema, which is empty unless it is a TEXT field.
fn mask_of(definition: &Definition, number: usize) -> FieldMask {
    let earlier = definition.fields[..number].iter().filter(|field| field.is_text()).count();
    if definition.fields[number].is_text() { 1 << earlier } else { 0 }
}

fn combine(mut operands: Vec<Node>, kind: impl FnOnce(Vec<Node>) -> Kind) -> Option<Node> {
    if operands.len() > 1 { Some(kind(operands).into()) } else { operands.pop() }
}

/// Returns the operand that needs the patterns at consecutive positions.
fn phrase_of(mask: FieldMask, patterns: impl Iterator<Item = Pattern>) -> Option<Node> {
    let operands = patterns.map(|pattern| Kind::Text(mask, pattern).into()).collect();
    combine(operands, |operands| Kind::And(operands, Proximity::PHRASE))
}

/// Returns the patterns for consecutive words, each given with true if it is a stop word. An open word is kept even then,
/// because it stands for longer words.
fn open_words(words: Vec<(Vec<u8>, bool)>, open_start: bool, open_end: bool) -> impl Iterator<Item = Pattern> {
    let count = words.len();
    words.into_iter().enumerate().filter_map(move |(at, (text, is_stop_word))| {
        match (open_start && at == 0, open_end && at + 1 == count) {
            (false, false) => (!is_stop_word).then_some(Pattern::Exact(text)),
            (open_start, open_end) => Some(Pattern::Affix { text, open_start, open_end }),
        }
    })
}

impl<'a> Parser<'a> {
    fn is_modern(&self) -> bool {
        self.options.dialect >= 2
    }

    /// Returns an error about the latest token.
    fn error(&self, problem: &str) -> CmdError {
        let (offset, near) = (self.lexer.token_start, shown(self.lexer.last_word));
        CmdError::text(format!("{problem} at offset {offset} near {near}"))
    }

    fn syntax_error(&self) -> CmdError {
        self.error("Syntax error")
    }

    fn expect(&mut self, token: Token<'_>) -> Result<(), CmdError> {
        (self.lexer.advance() == token).ok_or_else(|| self.syntax_error())
    }

    fn accept_symbol(&mut self, symbol: u8) -> bool {
        self.lexer.accept(Token::Symbol(symbol))
    }

    fn count_operand(&mut self) -> Result<(), CmdError> {
        self.operands += 1;
        let error = || CmdError::text(format!("Syntax error: the query has more than {MAX_OPERANDS} operands"));
        if self.operands > MAX_OPERANDS { Err(error()) } else { Ok(()) }
    }

    fn count_bytes(&mut self, bytes: usize) -> Result<(), CmdError> {
        self.bytes += bytes;
        let error = || CmdError::text(format!("Syntax error: the query has more than {MAX_QUERY_BYTES} bytes"));
        if self.bytes > MAX_QUERY_BYTES { Err(error()) } else { Ok(()) }
    }

    fn parameter(&mut self, name: &[u8]) -> Result<&'a [u8], CmdError> {
        if !self.is_modern() {
            return Err(self.syntax_error());
        }
        let value = self.options.required_parameter(name)?;
        self.count_bytes(value.len())?;
        Ok(value)
    }

    fn intersection(&self, operands: Vec<Node>) -> Option<Node> {
        combine(operands, |operands| Kind::And(operands, self.options.proximity))
    }

    fn expression(&mut self, mask: FieldMask) -> Parsed {
        let mut operands = Vec::from_iter(self.sequence(mask, Operand::Whole)?);
        while self.accept_symbol(b'|') {
            operands.extend(self.sequence(mask, Operand::Whole)?);
        }
        Ok(combine(operands, Kind::Or))
    }

    /// Parses adjacent operands, all of which must match.
    fn sequence(&mut self, mask: FieldMask, extent: Operand) -> Parsed {
        let mut operands = Vec::new();
        loop {
            operands.extend(if self.is_modern() { self.operand(mask)? } else { self.legacy_union(mask, false)? });
            let continues = match self.lexer.peek() {
                Token::End | Token::Arrow | Token::Symbol(b')' | b'|') => false,
                Token::Symbol(b'~') => extent == Operand::Whole,
                Token::Symbol(b'-') | Token::Quoted(_) => extent != Operand::OfNegation,
                _ => true,
            };
            if !continues {
                return Ok(self.intersection(operands));
            }
        }
    }

    /// Parses alternatives in dialect 1. After `@field:`, an alternative that names another field ends the union.
    fn legacy_union(&mut self, mask: FieldMask, is_in_field: bool) -> Parsed {
        let mut operands = Vec::from_iter(self.operand(mask)?);
        loop {
            let is_bar = self.lexer.peek() == Token::Symbol(b'|');
            let mut ahead = self.lexer;
            ahead.advance();
            if !is_bar || is_in_field && matches!(ahead.peek(), Token::Field(_)) {
                return Ok(combine(operands, Kind::Or));
            }
            self.lexer = ahead;
            operands.extend(self.operand(mask)?);
        }
    }

    /// Parses one operand with its attributes. All recursion passes through this function.
    fn operand(&mut self, mask: FieldMask) -> Parsed {
        self.count_operand()?;
        if self.depth == MAX_DEPTH {
            return Err(CmdError::text(format!("Syntax error: the query is nested more than {MAX_DEPTH} deep")));
        }
        self.depth += 1;
        let mut node = self.bare_operand(mask)?;
        self.depth -= 1;
        while let Some(attributes) = self.attributes()? {
            node.iter_mut().try_for_each(|node| clauses::apply_attributes(node, &attributes))?;
        }
        Ok(node)
    }

    fn bare_operand(&mut self, mask: FieldMask) -> Parsed {
        match self.lexer.advance() {
            Token::Symbol(b'(') => {
                let node = self.expression(mask)?;
                self.expect(Token::Symbol(b')')).map(|()| node)
            }
            Token::Symbol(symbol @ (b'-' | b'~')) => {
                let (extent, kind): (_, fn(_) -> _) = if symbol == b'-' {
                    (Operand::OfNegation, Kind::Not)
                } else {
                    (Operand::OfOptional, Kind::Optional)
                };
                let operand = if self.is_modern() { self.operand(mask)? } else { self.sequence(mask, extent)? };
                Ok(operand.map(|operand| kind(Box::new(operand)).into()))
            }
            Token::Symbol(b'*') if !self.is_modern() && self.depth > 1 => Err(self.syntax_error()),
            Token::Symbol(b'*') => Ok(Some(Kind::All.into())),
            Token::Field(name) => self.field_clause(name, mask),
            Token::Word(word) if self.is_modern() && is_keyword(word, "ismissing") && self.accept_symbol(b'(') => {
                self.missing().map(|kind| Some(kind.into()))
            }
            Token::Word(word) => self.words(word, mask),
            Token::Quoted(text) => self.quoted(text, mask),
            Token::Parameter(name) => {
                let value = self.parameter(name)?;
                self.word(value, folded(&unescape(value)), mask)
            }
            token => {
                let forms = [self.pattern_operand(token, mask)?, self.without_open_stop_words(token, mask)?];
                Ok(combine(forms.into_iter().flatten().collect(), Kind::Or))
            }
        }
    }

    fn quoted(&mut self, text: &[u8], mask: FieldMask) -> Parsed {
        let node = self.phrase(text, mask)?;
        self.or_unescaped(node, text, (false, false), |parser, text| parser.phrase(text, mask))
    }

    /// Parses the affix, fuzzy word or wildcard pattern that starts with `token`.
    fn pattern_operand(&mut self, token: Token<'a>, mask: FieldMask) -> Parsed {
        let pattern = self.text_pattern(token)?;
        let segmented = match self.chinese_pattern(&pattern, mask)? {
            None => self.split_affix(token, mask)?,
            segmented => segmented,
        };
        let substring = self.affix_substring(&pattern, mask)?;
        let node = combine([Kind::Text(mask, pattern).into()].into_iter().chain(segmented).collect(), Kind::Or);
        Ok(chinese::with_fallback(node, Vec::from_iter(substring)))
    }

    /// If `token` is a quoted affix with a `*` at a stop word, returns its operand without that `*`. Stop words are not
    /// indexed, so the affix itself finds only longer words there, and misses its own text.
    fn without_open_stop_words(&mut self, token: Token<'a>, mask: FieldMask) -> Parsed {
        let Token::Affix { text, is_quoted: true, open_start, open_end, .. } = token else { return Ok(None) };
        let mut stops = Vec::new();
        if self.is_chinese(text) {
            stops.extend(crate::search::chinese::words(text).map(|(_, word)| self.definition.is_stop_word(&word)));
        } else {
            text::for_each_word(text, |word| stops.push(self.definition.is_stop_word(word)));
        }
        let (starts_in_word, ends_in_word) = text::ends_in_words(text);
        let closes_start = open_start && starts_in_word && stops.first() == Some(&true);
        let closes_end = open_end && ends_in_word && stops.last() == Some(&true);
        match (open_start && !closes_start, open_end && !closes_end) {
            _ if !closes_start && !closes_end || !stops.contains(&false) => Ok(None),
            (false, false) => self.quoted(text, mask),
            (open_start, open_end) => self.pattern_operand(
                Token::Affix { text, is_parameter: false, is_quoted: true, open_start, open_end },
                mask,
            ),
        }
    }

    /// Parses a word. In dialect 1, also parses the words that follow it.
    fn words(&mut self, first: &[u8], mask: FieldMask) -> Parsed {
        let (mut operands, mut next) = (Vec::new(), Some(first));
        while let Some(text) = next.take() {
            let word = folded(&unescape(text));
            if self.options.keeps_stop_words || !self.definition.is_stop_word(&word) {
                operands.extend(self.word(text, word, mask)?);
            }
            if let (false, Token::Word(word)) = (self.is_modern(), self.lexer.peek()) {
                self.lexer.advance();
                self.count_operand()?;
                next = Some(word);
            }
        }
        Ok(self.intersection(operands))
    }

    /// Returns the operand for `word`, which the query spells as `text`.
    fn word(&mut self, text: &[u8], word: Vec<u8>, mask: FieldMask) -> Parsed {
        let node = if has_bare_backslash(text) {
            // An operand with only stop words is left out, so a lone backslash would widen the query.
            self.phrase(text, mask)?.or(Some(Kind::Nothing.into()))
        } else if !text.is_empty() && self.is_chinese(text) {
            self.chinese_words(text, word, mask)?
        } else {
            Some(Kind::Text(mask, Pattern::Word(word)).into())
        };
        self.or_unescaped(node, text, (false, false), |parser, text| parser.phrase(text, mask))
    }

    /// Adds an alternative to `node`, the operand for `text`, if that has an escaped backslash. `node` finds the documents
    /// that escape the backslash too, and `parse` returns the operand for those that do not. The alternative is omitted if it
    /// has only one word or loses a stop word, because it would then find texts that have just a part of `text`.
    fn or_unescaped(
        &mut self,
        node: Option<Node>,
        text: &[u8],
        (open_start, open_end): (bool, bool),
        parse: impl FnOnce(&mut Self, &[u8]) -> Parsed,
    ) -> Parsed {
        if !has_escaped_backslash(text) {
            return Ok(node);
        }
        let text = unescape(text);
        let (count, patterns) = self.open_patterns(&text, open_start, open_end)?;
        if count < 2 || patterns.len() < count {
            return Ok(node);
        }
        Ok(combine(node.into_iter().chain(parse(self, &text)?).collect(), Kind::Or))
    }

    fn phrase(&mut self, text: &[u8], mask: FieldMask) -> Parsed {
        if text.is_empty() {
            if !self.is_modern() {
                return Err(self.syntax_error());
            }
            if mask != ALL_FIELDS && !self.text_fields(mask).any(|field| field.has(FieldOptions::INDEX_EMPTY)) {
                return Err(clauses::NEEDS_INDEX_EMPTY);
            }
            return Ok(Some(Kind::Text(mask, Pattern::Exact(Vec::new())).into()));
        }
        let mut words = Vec::new();
        text::for_each_word(text, |word| {
            if !self.definition.is_stop_word(word) && self.count_operand().is_ok() {
                words.push(word.to_vec());
            }
        });
        self.count_operand()?;
        if self.is_chinese(text) {
            return self.chinese_phrase(text, words, mask);
        }
        Ok(phrase_of(mask, words.into_iter().map(Pattern::Exact)))
    }

    /// Returns a phrase whose outer words are open, if `token` is an affix that a document would split into words.
    fn split_affix(&mut self, token: Token<'a>, mask: FieldMask) -> Parsed {
        let Token::Affix { text, is_parameter, is_quoted, open_start, open_end } = token else { return Ok(None) };
        let text = if is_parameter { self.options.required_parameter(text)? } else { text };
        let parse = |parser: &mut Self, text: &[u8]| {
            Ok(phrase_of(mask, parser.open_patterns(text, open_start, open_end)?.1.into_iter()))
        };
        let is_one_word = unescaped_bytes(text).all(|(byte, is_escaped)| is_escaped || is_word_byte(byte));
        let node = if is_quoted && !is_one_word || has_bare_backslash(text) { parse(self, text)? } else { None };
        self.or_unescaped(node, text, (open_start, open_end), parse)
    }

    /// Returns the number of words in `text`, and their [`open_words`]. A word is open only if it touches an open end.
    fn open_patterns(
        &mut self,
        text: &[u8],
        open_start: bool,
        open_end: bool,
    ) -> Result<(usize, Vec<Pattern>), CmdError> {
        let mut words = Vec::new();
        text::for_each_word(text, |word| {
            words.extend(self.count_operand().is_ok().then(|| (word.to_vec(), self.definition.is_stop_word(word))))
        });
        self.count_operand()?;
        let (starts_in_word, ends_in_word) = text::ends_in_words(text);
        Ok((words.len(), open_words(words, open_start && starts_in_word, open_end && ends_in_word).collect()))
    }

    fn text_fields(&self, mask: FieldMask) -> impl Iterator<Item = &'a Field> {
        let fields = self.definition.fields.iter().filter(|field| field.is_text());
        fields.enumerate().filter(move |(bit, _)| mask >> bit & 1 == 1).map(|(_, field)| field)
    }

    /// Parses the pattern that starts with `token` and is not a word or a parameter.
    fn text_pattern(&mut self, token: Token<'a>) -> Result<Pattern, CmdError> {
        match token {
            Token::Symbol(b'%') => {
                let distance = 1 + (1..MAX_EDIT_DISTANCE).take_while(|_| self.accept_symbol(b'%')).count();
                let word = match self.lexer.advance() {
                    Token::Word(word) => folded(&unescape(word)),
                    Token::Parameter(name) => folded(&unescape(self.parameter(name)?)),
                    _ => return Err(self.syntax_error()),
                };
                (0..distance).try_for_each(|_| self.expect(Token::Symbol(b'%')))?;
                Ok(Pattern::Fuzzy(word, distance))
            }
            token => self.partial_pattern(token, folded),
        }
    }

    /// Converts an affix or a wildcard pattern. `normalize` applies the field's case folding.
    fn partial_pattern(&mut self, token: Token<'a>, normalize: fn(&[u8]) -> Vec<u8>) -> Result<Pattern, CmdError> {
        match token {
            Token::Affix { text, is_parameter, open_start, open_end, .. } => {
                let text = normalize(&unescape(if is_parameter { self.parameter(text)? } else { text }));
                Ok(Pattern::Affix { text, open_start, open_end })
            }
            Token::Pattern(text) => {
                let text = if let Some(name) = text.strip_prefix(b"$") { self.parameter(name)? } else { text };
                if text.len() > MAX_PATTERN_BYTES {
                    return Err(self.error(&format!("Syntax error: a pattern has more than {MAX_PATTERN_BYTES} bytes")));
                }
                Ok(Pattern::Wildcard(normalize(text)))
            }
            _ => Err(self.syntax_error()),
        }
    }

    /// Looks up a field, which must be of the type `expected`. In dialect 1, any other field matches nothing.
    fn field(&self, name: &FieldName<'a>, expected: &str) -> Result<Option<(usize, &'a Field)>, CmdError> {
        let error =
            |problem: &str| CmdError::text(format!("{problem} at offset {} near {}", name.offset, shown(name.escaped)));
        match self.definition.field(&unescape(name.escaped)) {
            Some((number, field)) if expected.is_empty() || field.kind.name() == expected => Ok(Some((number, field))),
            Some((_, field)) if field.kind.name() == "GEOSHAPE" => Err(unsupported("GEOSHAPE")),
            _ if !self.is_modern() => Ok(None),
            Some(_) => Err(error(&format!("Syntax error: Expected a {expected} field"))),
            None => Err(error("Unknown field")),
        }
    }

    /// Parses what follows `@name`.
    fn field_clause(&mut self, escaped: &'a [u8], outer: FieldMask) -> Parsed {
        let name = FieldName { escaped, offset: self.lexer.token_start };
        if let Some(kind) = self.comparison(&name)? {
            return Ok(Some(kind.into()));
        }
        let mut names = vec![name];
        while self.accept_symbol(b'|') {
            let (Token::Word(escaped) | Token::Field(escaped)) = self.lexer.advance() else {
                return Err(self.syntax_error());
            };
            self.count_operand()?;
            names.push(FieldName { escaped, offset: self.lexer.token_start });
        }
        self.expect(Token::Symbol(b':'))?;
        if let [name] = &names[..] {
            if self.accept_symbol(b'{') {
                return self.tags(name).map(|kind| Some(kind.into()));
            } else if self.accept_symbol(b'[') {
                return self.bracket_clause(name).map(|kind| Some(kind.into()));
            }
        }
        let mut mask = 0;
        for name in &names {
            mask |= self.field(name, "TEXT")?.map_or(0, |(number, _)| mask_of(self.definition, number));
        }
        if self.is_modern() { self.operand(mask & outer) } else { self.legacy_union(mask & outer, true) }
    }
}

/// A field name in the query, with its offset for error messages.
struct FieldName<'a> {
    escaped: &'a [u8],
    offset: usize,
}
