//! Evaluates a path by a depth-first traversal, without intermediate lists of values.
//!
//! Invariants: all work is charged to the budget. Each recursive call descends one level in the document or enters one
//! nested part of the path, so the limits on both bound the stack.

use std::cmp::Ordering;

use redstart_store::call::CmdError;

use super::{Comparison, Condition, MatchVisitor, Operand, Query, Segment, Selector, Step};
use crate::json::limits::{Budget, MAX_DESCENT};
use crate::json::number::Number;
use crate::json::view::{ArrayRef, Json, JsonRef};

/// The reason why a traversal ends early.
pub(super) enum Stop {
    /// The visitor needs no more matches.
    Done,
    Failed(Box<CmdError>),
}

impl From<CmdError> for Stop {
    #[cold]
    fn from(error: CmdError) -> Stop {
        Stop::Failed(Box::new(error))
    }
}

type Visitor<'f, 'v> = MatchVisitor<'f, 'v, Stop>;

/// The bytes of a string that count as one step when they are compared or hashed.
const BYTES_PER_STEP: usize = 16;

pub(super) struct Evaluator<'b, 'v> {
    root: JsonRef<'v>,
    budget: &'b mut Budget,
    /// The location of the current value. The queries of a filter extend it temporarily.
    location: Vec<u32>,
}

impl<'b, 'v> Evaluator<'b, 'v> {
    pub(super) fn new(root: JsonRef<'v>, budget: &'b mut Budget) -> Evaluator<'b, 'v> {
        Evaluator { root, budget, location: Vec::new() }
    }

    pub(super) fn run(&mut self, segments: &[Segment<'_>], visit: &mut Visitor<'_, 'v>) -> Result<(), CmdError> {
        match self.walk(self.root, segments, visit) {
            Ok(()) | Err(Stop::Done) => Ok(()),
            Err(Stop::Failed(error)) => Err(*error),
        }
    }

    /// Visits the matches of `segments` below `value`.
    fn walk(&mut self, value: JsonRef<'v>, segments: &[Segment<'_>], visit: &mut Visitor<'_, 'v>) -> Result<(), Stop> {
        let Some((segment, rest)) = segments.split_first() else { return visit(value, &self.location, self.budget) };
        if !matches!(value.get(), Json::Array(_) | Json::Object(_)) {
            return Ok(());
        }
        match segment {
            Segment::Step(step) => self.step(value, step, rest, visit),
            Segment::Children(selectors) => self.select(value, selectors, rest, visit),
            Segment::Descendants(selectors) => {
                self.select(value, selectors, rest, visit)?;
                value.children().try_for_each(|child| self.descend(child, segments, visit))
            }
        }
    }

    fn enter(&mut self, item: usize) -> Result<(), Stop> {
        if self.location.len() == MAX_DESCENT {
            return Err(CmdError::Fixed("ERR the path and its filters descend more than 384 levels in total").into());
        }
        self.budget.charge_steps(1)?;
        self.location.push(item as u32);
        Ok(())
    }

    fn descend(
        &mut self,
        (item, child): (usize, JsonRef<'v>),
        segments: &[Segment<'_>],
        visit: &mut Visitor<'_, 'v>,
    ) -> Result<(), Stop> {
        self.enter(item)?;
        let result = self.walk(child, segments, visit);
        self.location.pop();
        result
    }

    fn step(
        &mut self,
        value: JsonRef<'v>,
        step: &Step<'_>,
        rest: &[Segment<'_>],
        visit: &mut Visitor<'_, 'v>,
    ) -> Result<(), Stop> {
        if let Step::Name(name) = step {
            self.budget.charge_steps(name.len() / BYTES_PER_STEP)?;
        }
        step.select(value).map_or(Ok(()), |child| self.descend(child, rest, visit))
    }

    fn select(
        &mut self,
        value: JsonRef<'v>,
        selectors: &[Selector<'_>],
        rest: &[Segment<'_>],
        visit: &mut Visitor<'_, 'v>,
    ) -> Result<(), Stop> {
        for selector in selectors {
            self.budget.charge_steps(1)?;
            match (selector, value.get()) {
                (Selector::Step(step), _) => self.step(value, step, rest, visit)?,
                (Selector::Wildcard, _) => value.children().try_for_each(|child| self.descend(child, rest, visit))?,
                (&Selector::Slice { start, end, step }, Json::Array(array)) => {
                    slice(array, start, end, step).try_for_each(|child| self.descend(child, rest, visit))?;
                }
                (Selector::Slice { .. }, _) => {}
                (Selector::Filter(condition), _) => {
                    for child in value.children() {
                        if self.test(child.1, condition)? {
                            self.descend(child, rest, visit)?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    fn test(&mut self, current: JsonRef<'v>, condition: &Condition<'_>) -> Result<bool, Stop> {
        self.budget.charge_steps(1)?;
        match condition {
            Condition::Any(conditions) | Condition::All(conditions) => {
                let decisive = matches!(condition, Condition::Any(_));
                for condition in conditions {
                    if self.test(current, condition)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Condition::Not(condition) => Ok(!self.test(current, condition)?),
            Condition::Exists(query) => Ok(self.query(current, query, 1)?.0 > 0),
            Condition::Compare(comparison, operands) => self.compare(current, *comparison, operands),
            Condition::Matches(mode, operands) => {
                match (self.operand(current, &operands[0])?, self.operand(current, &operands[1])?) {
                    (Some(Json::String(string)), Some(Json::String(pattern))) => {
                        let mut patterns = self.budget.patterns.take().unwrap_or_default();
                        let result = patterns.is_match(*mode, pattern, string, self.budget);
                        self.budget.patterns = Some(patterns);
                        Ok(result?)
                    }
                    _ => Ok(false),
                }
            }
        }
    }

    fn compare(
        &mut self,
        current: JsonRef<'v>,
        comparison: Comparison,
        operands: &[Operand<'_>; 2],
    ) -> Result<bool, Stop> {
        let (order, is_equal) = match (self.operand(current, &operands[0])?, self.operand(current, &operands[1])?) {
            (Some(Json::Number(left)), Some(Json::Number(right))) => (Some(left.compare(right)), false),
            (Some(Json::String(left)), Some(Json::String(right))) => {
                self.budget.charge_steps(left.len().min(right.len()) / BYTES_PER_STEP)?;
                (Some(left.cmp(right)), false)
            }
            (Some(left), Some(right)) => {
                self.budget.charge_steps(left.size().min(right.size()) / 4)?;
                (None, left.equals(right, |left, right| left.compare(right).is_eq()))
            }
            // Two absent values are equal in the RFC, but not in RedisJSON, which has no functions.
            (None, None) => (None, !operands.iter().all(|operand| matches!(operand, Operand::Query(_)))),
            _ => (None, false),
        };
        let is_equal = is_equal || order == Some(Ordering::Equal);
        Ok(match comparison {
            Comparison::Equal => is_equal,
            Comparison::NotEqual => !is_equal,
            Comparison::Less => order == Some(Ordering::Less),
            Comparison::LessOrEqual => order == Some(Ordering::Less) || is_equal,
            Comparison::Greater => order == Some(Ordering::Greater),
            Comparison::GreaterOrEqual => order == Some(Ordering::Greater) || is_equal,
        })
    }

    /// Returns the value of an operand, or `None` if it is absent.
    fn operand<'o>(&mut self, current: JsonRef<'v>, operand: &'o Operand<'_>) -> Result<Option<Json<'o>>, Stop>
    where
        'v: 'o,
    {
        let integer = |value: usize| Some(Json::Number(Number::Signed(value as i64)));
        Ok(match operand {
            Operand::Literal(node) => Some(node.as_ref().get()),
            Operand::Query(query) | Operand::Value(query) => match self.query(current, query, 2)? {
                (1, only) => only.map(JsonRef::get),
                _ => None,
            },
            Operand::Count(query) => integer(self.query(current, query, usize::MAX)?.0),
            Operand::Length(argument) => match self.operand(current, argument)? {
                Some(Json::String(string)) => {
                    self.budget.charge_steps(string.len() / BYTES_PER_STEP)?;
                    // Each character has exactly one byte that is not a UTF-8 continuation byte.
                    integer(string.iter().filter(|&byte| byte & 0xc0 != 0x80).count())
                }
                Some(Json::Array(array)) => integer(array.len()),
                Some(Json::Object(object)) => integer(object.len()),
                _ => None,
            },
        })
    }

    /// Counts the matches of a query up to `limit`, and returns the count and the last counted match.
    fn query(
        &mut self,
        current: JsonRef<'v>,
        query: &Query<'_>,
        limit: usize,
    ) -> Result<(usize, Option<JsonRef<'v>>), Stop> {
        let (mut count, mut last) = (0, None);
        let start = if query.is_absolute { self.root } else { current };
        let result = self.walk(start, &query.segments, &mut |value, _, _| {
            (count, last) = (count + 1, Some(value));
            if count == limit { Err(Stop::Done) } else { Ok(()) }
        });
        match result {
            Ok(()) | Err(Stop::Done) => Ok((count, last)),
            Err(error) => Err(error),
        }
    }
}

/// Returns the elements that a slice selects, each with its index.
fn slice(
    array: ArrayRef<'_>,
    start: Option<i64>,
    end: Option<i64>,
    step: i64,
) -> impl Iterator<Item = (usize, JsonRef<'_>)> {
    let len = array.len() as i64;
    let (low, high) = if step < 0 { (-1, len - 1) } else { (0, len) };
    let clamp = |bound: i64| (if bound < 0 { len + bound } else { bound }).clamp(low, high);
    let (default_start, default_end) = if step < 0 { (high, low) } else { (low, high) };
    let (start, end) = (start.map_or(default_start, clamp), end.map_or(default_end, clamp));
    std::iter::successors(Some(start), move |index| index.checked_add(step))
        .take_while(move |&index| (step > 0 && index < end) || (step < 0 && index > end))
        .filter_map(move |index| Some((index as usize, array.get(index as usize)?)))
}
