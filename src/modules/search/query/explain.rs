//! Prints the syntax tree of a query for FT.EXPLAIN.
//!
//! Counterpart in C Redis: `QAST_DumpExplain` of RediSearch.

use std::ops::Bound;

use redstart_store::call::CmdError;

use super::QueryOptions;
use super::terms::{expand_word, synonym_cost};
use super::tree::{
    ALL_FIELDS, FieldMask, Kind, Node, NumberRange, Pattern, Proximity, Query, VectorClause, VectorLimit,
};
use crate::search::deadline::{Deadline, TIMEOUT};
use crate::search::schema::{Definition, FieldOptions};
use crate::search::text::STEM_MARK;

/// The text repeats field names and synonyms, so it can be much longer than the query.
const MAX_BYTES: usize = 16 << 20;

struct Printer<'a> {
    definition: &'a Definition,
    options: &'a QueryOptions<'a>,
    /// Limits the searches for synonyms. All other work is proportional to the text.
    deadline: Deadline,
    out: String,
    depth: usize,
}

/// Returns the text. Fails if it is too long, or if the deadline passes.
pub(super) fn print(
    query: &Query,
    definition: &Definition,
    options: &QueryOptions<'_>,
    deadline: Deadline,
) -> Result<String, CmdError> {
    let mut printer = Printer { definition, options, deadline, out: String::new(), depth: 0 };
    match &query.knn {
        None => printer.node(&query.root),
        Some(knn) if matches!(query.root.kind, Kind::All) => {
            printer.line(&format!("VECTOR {{{}}}", printer.vector(knn)))
        }
        Some(knn) => {
            printer.block("VECTOR {", |printer| printer.node(&query.root));
            printer.append(&format!(" => {{{}}}", printer.vector(knn)));
        }
    }
    match printer.out.len() {
        _ if printer.deadline.has_passed() => Err(TIMEOUT),
        ..=MAX_BYTES => Ok(printer.out),
        _ => Err(CmdError::Fixed("ERR the query is too large to explain")),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn pattern_text(pattern: &Pattern) -> String {
    match pattern {
        Pattern::Word(word) | Pattern::Exact(word) if word.is_empty() => "\"\"".to_owned(),
        Pattern::Word(word) | Pattern::Exact(word) => text(word),
        Pattern::Affix { text: word, open_start: true, open_end: true } => format!("INFIX{{*{}*}}", text(word)),
        Pattern::Affix { text: word, open_start: true, .. } => format!("SUFFIX{{*{}}}", text(word)),
        Pattern::Affix { text: word, .. } => format!("PREFIX{{{}*}}", text(word)),
        Pattern::Fuzzy(word, _) => format!("FUZZY{{{}}}", text(word)),
        Pattern::Wildcard(word) => format!("WILDCARD{{{}}}", text(word)),
    }
}

fn range_text(name: &str, (low, high): NumberRange) -> String {
    let side = |bound, unbounded: f64| match bound {
        Bound::Included(value) => (value, "<="),
        Bound::Excluded(value) => (value, "<"),
        Bound::Unbounded => (unbounded, "<="),
    };
    let ((low, above), (high, below)) = (side(low, f64::NEG_INFINITY), side(high, f64::INFINITY));
    format!("NUMERIC {{{low:.6} {above} @{name} {below} {high:.6}}}")
}

impl Printer<'_> {
    fn line(&mut self, line: &str) {
        self.out += &format!("{}{line}\n", "  ".repeat(self.depth));
    }

    /// Adds `suffix` to the last line.
    fn append(&mut self, suffix: &str) {
        self.out.insert_str(self.out.len() - 1, suffix);
    }

    fn block(&mut self, opening: &str, contents: impl FnOnce(&mut Self)) {
        self.line(opening);
        self.depth += 1;
        contents(self);
        self.depth -= 1;
        self.line("}");
    }

    fn name(&self, field: usize) -> String {
        text(&self.definition.fields[field].name)
    }

    fn node(&mut self, node: &Node) {
        if self.out.len() > MAX_BYTES || self.deadline.has_passed() {
            return;
        }
        let mut children = |opening, nodes: &[Node]| {
            self.block(opening, |printer| nodes.iter().for_each(|node| printer.node(node)));
        };
        match &node.kind {
            Kind::And(nodes, Proximity::PHRASE) => children("EXACT {", nodes),
            Kind::And(nodes, _) => children("INTERSECT {", nodes),
            Kind::Or(nodes) => children("UNION {", nodes),
            Kind::Not(node) => children("NOT{", std::slice::from_ref(node)),
            Kind::Optional(node) => children("OPTIONAL{", std::slice::from_ref(node)),
            Kind::Fallback(node, substrings) => self.block("FALLBACK {", |printer| {
                printer.node(node);
                for substring in substrings {
                    printer.line(&format!("SUBSTRING{{{}}}", text(&substring.words.join(&b' '))));
                }
            }),
            Kind::All => self.line("<WILDCARD>"),
            Kind::Nothing => self.line("<empty>"),
            Kind::Text(mask, pattern) => self.text(*mask, pattern),
            Kind::Tag(field, patterns) => self.block(&format!("TAG:@{} {{", self.name(*field)), |printer| {
                patterns.iter().for_each(|pattern| printer.line(&pattern_text(pattern)));
            }),
            Kind::Numeric(field, range) => self.line(&range_text(&self.name(*field), *range)),
            Kind::Geo(field, circle) => {
                let (name, center, meters) = (self.name(*field), circle.center, circle.meters);
                self.line(&format!("GEO {name}:{{{:.6},{:.6} --> {meters:.6} m}}", center.longitude, center.latitude));
            }
            Kind::VectorRange(clause) => self.line(&format!("VECTOR {{{}}}", self.vector(clause))),
            Kind::Missing(field) => self.line(&format!("ISMISSING{{{}}}", self.name(*field))),
        }
        let mut attributes = if node.weight == 1.0 { String::new() } else { format!(" $weight: {};", node.weight) };
        if let Kind::And(_, proximity) = node.kind
            && ![Proximity::PHRASE, Proximity::default()].contains(&proximity)
        {
            attributes.extend(proximity.slop.map(|slop| format!(" $slop: {slop};")));
            attributes += &format!(" $inorder: {};", proximity.in_order);
        }
        if !attributes.is_empty() {
            self.append(&format!(" => {{{attributes} }}"));
        }
    }

    fn text(&mut self, mask: FieldMask, pattern: &Pattern) {
        let fields = self.definition.fields.iter().filter(|field| field.is_text()).enumerate();
        let fields: Vec<_> = fields.filter(|(bit, _)| mask >> bit & 1 == 1).map(|(_, field)| field).collect();
        let scope = match mask {
            ALL_FIELDS => String::new(),
            0 => "@NULL:".to_owned(),
            _ => format!("@{}:", fields.iter().map(|field| text(&field.name)).collect::<Vec<_>>().join("|")),
        };
        let mut lines = vec![pattern_text(pattern)];
        if let Pattern::Word(word) = pattern {
            self.deadline.charge(synonym_cost(word, self.definition));
            let is_stemmed = fields.iter().any(|field| !field.has(FieldOptions::NO_STEM));
            for (other, needs_stemming) in expand_word(word, self.definition, self.options).into_iter().rev() {
                match other.strip_prefix(&[STEM_MARK]) {
                    _ if other == *word || needs_stemming && !is_stemmed => {}
                    Some(stem) => lines.push(format!("+{}(expanded)", text(stem))),
                    None => lines.push(format!("{}(expanded)", text(&other))),
                }
            }
        }
        match &lines[..] {
            [line] => self.line(&format!("{scope}{line}")),
            _ => self.block(&format!("{scope}UNION {{"), |printer| {
                for line in &lines {
                    if printer.out.len() <= MAX_BYTES {
                        printer.line(&format!("{scope}{line}"));
                    }
                }
            }),
        }
    }

    fn vector(&self, clause: &VectorClause) -> String {
        let mut line = match clause.limit {
            VectorLimit::Count(k) => format!("K={k} nearest vectors to the query vector"),
            VectorLimit::Radius(radius) => {
                format!("Vectors that are within {radius} distance radius from the query vector")
            }
        };
        line += &format!(" in vector index associated with field @{}", self.name(clause.field));
        line.extend(clause.alias.as_ref().map(|alias| format!(", yields distance as `{}`", text(alias))));
        line
    }
}
