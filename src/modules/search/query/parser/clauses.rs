//! The parts of the query parser for TAG, NUMERIC, GEO and VECTOR fields, and for attributes.
//!
//! Counterpart in C Redis: `parser.y`, `query_param.c` and `QueryNode_ApplyAttributes` of RediSearch.

use std::ops::Bound;

use redstart_base::{float, num};
use redstart_store::call::CmdError;

use super::{FieldName, Parser};
use crate::search::args::{find_keyword, is_keyword, shown, unsupported};
use crate::search::geo::Circle;
use crate::search::query::lexer::{Token, unescape, unescape_value};
use crate::search::query::tree::{Kind, Node, Pattern, VectorClause, VectorLimit};
use crate::search::schema::{FieldKind, FieldOptions, VectorSpec};
use crate::search::text::folded;

pub(super) const NEEDS_INDEX_EMPTY: CmdError =
    CmdError::Fixed("Use `INDEXEMPTY` in field creation to make empty strings searchable");

/// The name and the value of an attribute.
type Attribute<'a> = (&'a [u8], Vec<u8>);

fn invalid_attribute((name, value): &Attribute<'_>) -> CmdError {
    CmdError::text(format!("Invalid value ({}) for `{}`", shown(value), shown(name)))
}

fn parse_boolean(attribute: &Attribute<'_>) -> Result<bool, CmdError> {
    let table = [("true", true), ("1", true), ("false", false), ("0", false)];
    find_keyword(&table, &attribute.1).ok_or_else(|| invalid_attribute(attribute))
}

pub(super) fn apply_attributes(node: &mut Node, attributes: &[Attribute<'_>]) -> Result<(), CmdError> {
    for attribute @ (name, value) in attributes {
        let invalid = || invalid_attribute(attribute);
        match (&name.to_ascii_lowercase()[..], &mut node.kind) {
            (b"weight", _) => {
                let weight = float::parse_f64(value).filter(|weight| weight.is_finite() && *weight >= 0.0);
                node.weight = weight.ok_or_else(invalid)?;
            }
            (b"slop" | b"inorder", Kind::Fallback(operand, _)) => {
                apply_attributes(operand, std::slice::from_ref(attribute))?
            }
            (b"slop", kind) => {
                let slop = num::parse_i64(value).filter(|slop| *slop >= -1).ok_or_else(invalid)?;
                if let Kind::And(_, proximity) = kind {
                    proximity.slop = u32::try_from(slop).ok();
                }
            }
            (b"inorder", Kind::And(_, proximity)) => proximity.in_order = parse_boolean(attribute)?,
            (b"phonetic", _) if parse_boolean(attribute)? => return Err(unsupported("Phonetic matching")),
            (b"inorder" | b"phonetic", _) => _ = parse_boolean(attribute)?,
            (_, Kind::VectorRange(clause)) => clause.set_option(attribute)?,
            _ => return Err(CmdError::text(format!("Invalid attribute {}", shown(name)))),
        }
    }
    Ok(())
}

impl VectorClause {
    pub(crate) fn new(
        field: usize,
        spec: VectorSpec,
        blob: &[u8],
        limit: VectorLimit,
    ) -> Result<VectorClause, CmdError> {
        if blob.len() != spec.blob_size() {
            return Err(CmdError::text(format!(
                "Error parsing vector similarity query: query vector blob size ({}) does not match index's expected \
                 size ({}).",
                blob.len(),
                spec.blob_size()
            )));
        }
        let blob = blob.to_vec();
        Ok(VectorClause { field, blob, limit, alias: None, ef_runtime: None, epsilon: None, is_exact: false })
    }

    pub(crate) fn set_option(&mut self, attribute @ (name, value): &Attribute<'_>) -> Result<(), CmdError> {
        let invalid = |reason: &str| CmdError::text(format!("Error parsing vector similarity parameters: {reason}"));
        let positive = || num::parse_i64(value).filter(|count| *count > 0).ok_or_else(|| invalid_attribute(attribute));
        match (&name.to_ascii_uppercase()[..], self.limit) {
            (b"AS" | b"YIELD_DISTANCE_AS", _) => self.alias = Some(value.clone()),
            (b"EF_RUNTIME", VectorLimit::Count(_)) => self.ef_runtime = Some(positive()? as usize),
            // The search chooses its own batches.
            (b"BATCH_SIZE", VectorLimit::Count(_)) => _ = positive()?,
            // Each master of a cluster always returns its K nearest documents.
            (b"SHARD_K_RATIO", _) => {
                let ratio = float::parse_f64(value).filter(|ratio| *ratio > 0.0 && *ratio <= 1.0);
                ratio.ok_or_else(|| invalid_attribute(attribute))?;
            }
            (b"HYBRID_POLICY", VectorLimit::Count(_)) => {
                let is_exact = find_keyword(&[("ADHOC_BF", true), ("BATCHES", false)], value);
                self.is_exact = is_exact.ok_or_else(|| invalid("invalid hybrid policy was given"))?;
            }
            (b"EPSILON", VectorLimit::Radius(_)) => {
                let epsilon = float::parse_f64(value).filter(|epsilon| epsilon.is_finite() && *epsilon > 0.0);
                self.epsilon = Some(epsilon.ok_or_else(|| invalid_attribute(attribute))?);
            }
            (b"EPSILON", _) => return Err(invalid("range query attributes were sent for a non-range query")),
            (b"BATCH_SIZE" | b"HYBRID_POLICY", _) => {
                return Err(invalid("hybrid query attributes were sent for a non-hybrid query"));
            }
            _ => return Err(invalid(&format!("Invalid option {}", shown(name)))),
        }
        Ok(())
    }
}

impl<'a> Parser<'a> {
    /// Parses a literal argument or a parameter, and returns its value.
    fn value(&mut self) -> Result<Vec<u8>, CmdError> {
        match self.lexer.argument() {
            [] => Err(self.syntax_error()),
            [b'$', name @ ..] => Ok(self.parameter(name)?.to_vec()),
            literal => Ok(unescape(literal)),
        }
    }

    fn number(&mut self) -> Result<f64, CmdError> {
        let (sign, name) = match self.lexer.argument() {
            [b'$', name @ ..] | [b'+', b'$', name @ ..] => (1.0, name),
            [b'-', b'$', name @ ..] => (-1.0, name),
            literal => return float::parse_f64(literal).ok_or_else(|| self.syntax_error()),
        };
        let value = self.parameter(name)?;
        let invalid =
            || CmdError::text(format!("Invalid numeric value ({}) for parameter `{}`", shown(value), shown(name)));
        Ok(sign * float::parse_f64(value).ok_or_else(invalid)?)
    }

    fn bound(&mut self) -> Result<Bound<f64>, CmdError> {
        let is_exclusive = self.lexer.accept_literal("(");
        self.number().map(if is_exclusive { Bound::Excluded } else { Bound::Included })
    }

    /// Parses `=> { $name: value; ... }` if it follows.
    pub(super) fn attributes(&mut self) -> Result<Option<Vec<Attribute<'a>>>, CmdError> {
        // Unlike a copy, the lexer itself remembers the token for the enclosing operands.
        if self.lexer.peek() != Token::Arrow {
            return Ok(None);
        }
        let mut ahead = self.lexer;
        ahead.advance();
        if ahead.advance() != Token::Symbol(b'{') {
            return Ok(None);
        }
        self.lexer = ahead;
        let mut attributes = Vec::new();
        while !self.accept_symbol(b'}') {
            let Token::Parameter(name) = self.lexer.advance() else { return Err(self.syntax_error()) };
            self.expect(Token::Symbol(b':'))?;
            self.count_operand()?;
            attributes.push((name, self.value()?));
            if self.lexer.peek() != Token::Symbol(b'}') {
                self.expect(Token::Symbol(b';'))?;
            }
        }
        Ok(Some(attributes))
    }

    /// Parses the rest of `ismissing(@field)`.
    pub(super) fn missing(&mut self) -> Result<Kind, CmdError> {
        let name = self.field_name()?;
        self.expect(Token::Symbol(b')'))?;
        match self.field(&name, "")? {
            Some((number, field)) if field.has(FieldOptions::INDEX_MISSING) => Ok(Kind::Missing(number)),
            _ => Err(CmdError::text(format!(
                "'ismissing' requires defining the field with 'INDEXMISSING', and the field '{}' does not have it",
                shown(name.escaped)
            ))),
        }
    }

    fn field_name(&mut self) -> Result<FieldName<'a>, CmdError> {
        let Token::Field(escaped) = self.lexer.advance() else { return Err(self.syntax_error()) };
        Ok(FieldName { escaped, offset: self.lexer.token_start })
    }

    /// Parses the rest of `@field:{a | b}`.
    pub(super) fn tags(&mut self, name: &FieldName<'a>) -> Result<Kind, CmdError> {
        let field = self.field(name, "TAG")?;
        let normalize: fn(&[u8]) -> Vec<u8> = match field.map(|(_, field)| field.kind) {
            Some(FieldKind::Tag { is_case_sensitive: true, .. }) => <[u8]>::to_vec,
            _ => folded,
        };
        let mut patterns = vec![self.tag(normalize)?];
        while self.accept_symbol(b'|') {
            patterns.push(self.tag(normalize)?);
        }
        self.expect(Token::Symbol(b'}'))?;
        let Some((number, field)) = field else { return Ok(Kind::Nothing) };
        let is_empty = |pattern: &Pattern| matches!(pattern, Pattern::Exact(text) if text.is_empty());
        if patterns.iter().any(is_empty) && !field.has(FieldOptions::INDEX_EMPTY) {
            return Err(NEEDS_INDEX_EMPTY);
        }
        Ok(Kind::Tag(number, patterns))
    }

    /// Parses one alternative of a tag list. Several words stand for a tag with a space between each two.
    fn tag(&mut self, normalize: fn(&[u8]) -> Vec<u8>) -> Result<Pattern, CmdError> {
        let mut words = Vec::new();
        while words.is_empty() || matches!(self.lexer.peek(), Token::Word(_) | Token::Parameter(_)) {
            self.count_operand()?;
            words.push(match self.lexer.advance() {
                Token::Word(word) => unescape(word),
                Token::Quoted(text) if self.is_modern() || !text.is_empty() => unescape_value(text),
                Token::Parameter(name) => unescape_value(self.parameter(name)?),
                Token::Affix { text, is_parameter, is_quoted, open_start, open_end } if is_parameter || is_quoted => {
                    let text = normalize(&unescape_value(if is_parameter { self.parameter(text)? } else { text }));
                    return Ok(Pattern::Affix { text, open_start, open_end });
                }
                token => return self.partial_pattern(token, normalize),
            });
        }
        Ok(Pattern::Exact(normalize(&words.join(&b' '))))
    }

    /// Parses the rest of a comparison such as `@field >= 5`, if one follows.
    pub(super) fn comparison(&mut self, name: &FieldName<'a>) -> Result<Option<Kind>, CmdError> {
        let mut operators = ["==", "!=", ">=", "<=", ">", "<"].into_iter();
        let Some(operator) = operators.find(|operator| self.is_modern() && self.lexer.accept_literal(operator)) else {
            return Ok(None);
        };
        let value = self.number()?;
        let range = match operator {
            ">=" => (Bound::Included(value), Bound::Unbounded),
            "<=" => (Bound::Unbounded, Bound::Included(value)),
            ">" => (Bound::Excluded(value), Bound::Unbounded),
            "<" => (Bound::Unbounded, Bound::Excluded(value)),
            _ => (Bound::Included(value), Bound::Included(value)),
        };
        let kind = self.field(name, "NUMERIC")?.map_or(Kind::Nothing, |(number, _)| Kind::Numeric(number, range));
        Ok(Some(if operator == "!=" { Kind::Not(Box::new(kind.into())) } else { kind }))
    }

    /// Parses the rest of `@field:[...]`, which is a numeric range, a circle or a vector range.
    pub(super) fn bracket_clause(&mut self, name: &FieldName<'a>) -> Result<Kind, CmdError> {
        let first = self.lexer.peek();
        let starts_with = |keyword| matches!(first, Token::Word(word) if is_keyword(word, keyword));
        if ["WITHIN", "CONTAINS", "INTERSECTS", "DISJOINT"].into_iter().any(starts_with) {
            return Err(unsupported("GEOSHAPE"));
        } else if self.is_modern() && starts_with("VECTOR_RANGE") {
            self.lexer.advance();
            return self.vector_range(name);
        }
        let low = self.bound()?;
        let is_single = self.is_modern() && matches!(low, Bound::Included(_)) && self.lexer.accept_literal("]");
        let high = if is_single { low } else { self.bound()? };
        if is_single || self.lexer.accept_literal("]") {
            let field = self.field(name, "NUMERIC")?;
            return Ok(field.map_or(Kind::Nothing, |(number, _)| Kind::Numeric(number, (low, high))));
        }
        let (Bound::Included(longitude), Bound::Included(latitude)) = (low, high) else {
            return Err(self.syntax_error());
        };
        let (radius, unit) = (self.number()?, self.value()?);
        self.expect(Token::Symbol(b']'))?;
        let circle = Circle::new(longitude, latitude, radius, &unit)?;
        Ok(self.field(name, "GEO")?.map_or(Kind::Nothing, |(number, _)| Kind::Geo(number, circle)))
    }

    fn vector_range(&mut self, name: &FieldName<'a>) -> Result<Kind, CmdError> {
        let radius = self.number()?;
        let clause = self.vector_clause(name, VectorLimit::Radius(radius))?;
        self.expect(Token::Symbol(b']'))?;
        if radius < 0.0 {
            let reason = format!("negative radius ({radius}) given in a range query");
            return Err(CmdError::text(format!("Error parsing vector similarity query: {reason}")));
        }
        Ok(Kind::VectorRange(Box::new(clause)))
    }

    /// Parses the parameter that holds the query vector.
    fn vector_clause(&mut self, name: &FieldName<'a>, limit: VectorLimit) -> Result<VectorClause, CmdError> {
        if self.options.is_hybrid {
            return Err(CmdError::Fixed("A query within FT.HYBRID cannot contain KNN or VECTOR_RANGE. Use VSIM"));
        }
        let Token::Parameter(parameter) = self.lexer.advance() else { return Err(self.syntax_error()) };
        let field = self.field(name, "VECTOR")?.map(|(number, field)| (number, field.kind));
        let Some((field, FieldKind::Vector(spec))) = field else { return Err(self.syntax_error()) };
        VectorClause::new(field, spec, self.parameter(parameter)?, limit)
    }

    /// Parses the rest of `=>[KNN k @field $vector option value ...]`.
    pub(super) fn knn(&mut self) -> Result<VectorClause, CmdError> {
        self.expect(Token::Symbol(b'['))?;
        if !is_keyword(self.lexer.argument(), "KNN") {
            return Err(self.syntax_error());
        }
        let count = num::parse_u64(&self.value()?).ok_or_else(|| self.syntax_error())?;
        let name = self.field_name()?;
        let mut clause = self.vector_clause(&name, VectorLimit::Count(count as usize))?;
        clause.alias = Some([b"__", &self.definition.fields[clause.field].name[..], b"_score"].concat());
        while !self.lexer.accept_literal("]") {
            self.count_operand()?;
            clause.set_option(&(self.lexer.argument(), self.value()?))?;
        }
        self.attributes()?.iter().flatten().try_for_each(|attribute| clause.set_option(attribute))?;
        Ok(clause)
    }
}
