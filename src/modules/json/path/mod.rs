//! Paths into JSON documents: the syntax tree, and the functions that select values.
//!
//! A path that starts with `$` is a JSONPath. Any other path is a *legacy path*, which selects the same values as the
//! JSONPath with `$` or `$.` in front, but makes commands reply with a single result. The dialect is RedisJSON's where
//! RedisJSON accepts a path, and RFC 9535 otherwise.
//!
//! A *static* path consists only of single names and indexes. It has at most one match, which a loop finds without
//! allocating.
//!
//! Invariants: matches are in document order within each selector, and may repeat or contain each other.

mod evaluate;
mod parse;
mod pattern;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use redstart_store::call::CmdError;

use super::limits::Budget;
use super::node::Node;
use super::view::{Json, JsonRef};
use evaluate::{Evaluator, Stop};
pub(super) use pattern::Patterns;

#[derive(Clone, Debug)]
pub struct Path<'a> {
    segments: Vec<Segment<'a>>,
    is_legacy: bool,
}

/// One step of a static path.
#[derive(Clone, Debug)]
pub(super) enum Step<'a> {
    Name(Cow<'a, [u8]>),
    Index(i64),
}

#[derive(Clone, Debug)]
enum Segment<'a> {
    Step(Step<'a>),
    Children(Vec<Selector<'a>>),
    Descendants(Vec<Selector<'a>>),
}

#[derive(Clone, Debug)]
enum Selector<'a> {
    Step(Step<'a>),
    Wildcard,
    Slice { start: Option<i64>, end: Option<i64>, step: i64 },
    Filter(Condition<'a>),
}

#[derive(Clone, Debug)]
enum Condition<'a> {
    Any(Vec<Condition<'a>>),
    All(Vec<Condition<'a>>),
    Not(Box<Condition<'a>>),
    Exists(Query<'a>),
    Compare(Comparison, Box<[Operand<'a>; 2]>),
    /// Tests a string, the first operand, against a regular expression, the second.
    Matches(pattern::Mode, Box<[Operand<'a>; 2]>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Debug)]
enum Operand<'a> {
    Literal(Node),
    /// The only match of a query. The operand is absent if the query has no match or several.
    Query(Query<'a>),
    /// The function `value`, which is evaluated like `Query`.
    Value(Query<'a>),
    Count(Query<'a>),
    Length(Box<Operand<'a>>),
}

/// A path within a filter.
#[derive(Clone, Debug)]
struct Query<'a> {
    /// True if the query starts at the root (`$`), false if it starts at the filtered value (`@`).
    is_absolute: bool,
    segments: Vec<Segment<'a>>,
}

impl Step<'_> {
    /// Returns the item index and the value of the selected child.
    #[inline]
    pub(super) fn select<'v>(&self, parent: JsonRef<'v>) -> Option<(usize, JsonRef<'v>)> {
        match (self, parent.get()) {
            (Step::Name(name), Json::Object(object)) => object.find(name),
            (&Step::Index(index), Json::Array(array)) => {
                // As in RedisJSON, an index before the start selects the first element.
                let index = if index < 0 { (array.len() as i64 + index).max(0) } else { index } as usize;
                Some((index, array.get(index)?))
            }
            _ => None,
        }
    }
}

impl<'a> Path<'a> {
    /// The path of a command that was given none.
    pub(super) const LEGACY_ROOT: Path<'static> = Path { segments: Vec::new(), is_legacy: true };

    #[inline]
    pub fn parse(text: &'a [u8]) -> Result<Path<'a>, CmdError> {
        parse::parse(text)
    }

    pub(crate) fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub(crate) fn is_root(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns true if no write at the path `written` can change the matches of this path, in any document. That is
    /// certain if the two paths name different members at the same depth.
    pub(crate) fn is_independent_of(&self, written: &Path<'_>) -> bool {
        // A filter can read values outside its matches.
        let has_filter = |segment: &Segment<'_>| match segment {
            Segment::Step(_) => false,
            Segment::Children(selectors) | Segment::Descendants(selectors) => {
                selectors.iter().any(|selector| matches!(selector, Selector::Filter(_)))
            }
        };
        for pair in self.segments.iter().zip(&written.segments) {
            match pair {
                (Segment::Descendants(_), _) | (_, Segment::Descendants(_)) => break,
                (Segment::Step(Step::Name(name)), Segment::Step(Step::Name(other))) if name[..] != other[..] => {
                    return !self.segments.iter().any(has_filter);
                }
                _ => {}
            }
        }
        false
    }

    /// Returns true if the path consists of one name.
    #[inline]
    pub(super) fn is_member_of_root(&self) -> bool {
        matches!(self.segments[..], [Segment::Step(Step::Name(_))])
    }

    /// Returns the steps of a static path, or `None` for any other path.
    #[inline]
    pub(super) fn steps(&self) -> Option<impl ExactSizeIterator<Item = &Step<'a>>> {
        self.segments.iter().all(|segment| matches!(segment, Segment::Step(_))).then(|| {
            self.segments.iter().map(|segment| match segment {
                Segment::Step(step) => step,
                _ => unreachable!("all segments are steps"),
            })
        })
    }

    /// Returns the first match.
    #[inline]
    pub fn first<'v>(&self, root: JsonRef<'v>, budget: &mut Budget) -> Result<Option<JsonRef<'v>>, CmdError> {
        if let Some(mut steps) = self.steps() {
            return Ok(steps.try_fold(root, |parent, step| Some(step.select(parent)?.1)));
        }
        let mut first = None;
        Evaluator::new(root, budget).run(&self.segments, &mut |value, _, _| {
            first = Some(value);
            Err(Stop::Done)
        })?;
        Ok(first)
    }

    /// Returns all matches.
    pub fn select<'v>(&self, root: JsonRef<'v>, budget: &mut Budget) -> Result<Vec<JsonRef<'v>>, CmdError> {
        if self.steps().is_some() {
            return Ok(self.first(root, budget)?.into_iter().collect());
        }
        let mut matches = Vec::new();
        self.for_each(root, budget, &mut |value, _, _| {
            matches.push(value);
            Ok(())
        })?;
        Ok(matches)
    }

    /// Calls `visit` with each match and its location.
    pub(super) fn for_each<'v>(
        &self,
        root: JsonRef<'v>,
        budget: &mut Budget,
        visit: &mut MatchVisitor<'_, 'v, CmdError>,
    ) -> Result<(), CmdError> {
        Evaluator::new(root, budget).run(&self.segments, &mut |value, location, budget| {
            budget.charge_match()?;
            Ok(visit(value, location, budget)?)
        })
    }
}

/// Receives a match, its location and the command's budget.
pub(super) type MatchVisitor<'f, 'v, E> = dyn FnMut(JsonRef<'v>, &[u32], &mut Budget) -> Result<(), E> + 'f;
