//! The expression language of APPLY and FILTER: its syntax tree and evaluation.
//!
//! Invariants: the depth of a tree is at most `MAX_EXPRESSION_DEPTH`, which bounds the recursion of evaluating and
//! dropping it. A run of operators such as `a || b || c` is one node, however long it is.
//!
//! Counterpart in RediSearch: `RSExpr`, `ExprEval`.

mod functions;
mod parser;
#[cfg(test)]
mod tests;
mod time;

use std::borrow::Cow;
use std::cmp::Ordering;

use redstart_store::call::CmdError;

use self::functions::Function;
use super::limits::{MAX_PROPERTIES, Meter, too_many_properties};
use super::value::Value;
use crate::search::args::shown;

/// The work that evaluating one node counts as.
const WORK_PER_NODE: usize = 16;

/// Resolves the names in an expression while it is parsed.
pub trait Names {
    /// Returns the position of `@name` in a row.
    fn property(&mut self, name: &[u8]) -> Result<usize, CmdError>;

    /// Returns the value of `$name`.
    fn parameter(&self, _name: &[u8]) -> Option<&[u8]> {
        None
    }

    /// Returns the position in a row of the array of query terms that the document contains.
    fn matched_terms(&mut self) -> Result<usize, CmdError> {
        Err(CmdError::Fixed("The function matched_terms is not supported here"))
    }
}

/// Accepts every property, and lists the names in the order of their positions.
impl Names for Vec<Vec<u8>> {
    fn property(&mut self, name: &[u8]) -> Result<usize, CmdError> {
        if let Some(position) = self.iter().position(|known| known == name) {
            return Ok(position);
        } else if self.len() == MAX_PROPERTIES {
            return Err(too_many_properties());
        }
        self.push(name.to_vec());
        Ok(self.len() - 1)
    }
}

#[derive(Clone, Debug)]
pub struct Expression {
    root: Node,
    memory: usize,
}

#[derive(Clone, Debug)]
enum Node {
    Literal(Value),
    Property {
        slot: usize,
        name: Box<[u8]>,
    },
    /// A property that evaluates to [`Value::Missing`] instead of failing.
    OptionalProperty(usize),
    Not(Box<Node>),
    /// An operand and the operators that are applied to it, from left to right.
    Chain(Box<Node>, Vec<(Operator, Node)>),
    Call(&'static Function, Vec<Node>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Or,
    And,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

type Evaluated<'a> = Result<Cow<'a, Value>, CmdError>;

impl Expression {
    pub fn parse(source: &[u8], names: &mut dyn Names) -> Result<Expression, CmdError> {
        parser::parse(source, names)
    }

    /// Returns the value for one row. Fails if the expression uses a missing property outside `exists`.
    pub fn evaluate(&self, row: &[Value], meter: &mut Meter) -> Result<Value, CmdError> {
        let value = self.root.evaluate(row, meter)?;
        if let Cow::Borrowed(value) = value {
            meter.compute(value.memory())?;
        }
        Ok(value.into_owned())
    }

    /// Makes a missing property false as an operand of `&&` and `||`, and makes every comparison with it false.
    pub(crate) fn allow_missing_operands(&mut self) {
        self.root.allow_missing_operands(false);
    }

    /// Returns an upper bound of the tree's memory usage in bytes.
    pub(super) fn memory(&self) -> usize {
        self.memory
    }
}

impl Node {
    /// `is_operand` is true if a binary operator receives the value of this node.
    fn allow_missing_operands(&mut self, is_operand: bool) {
        match self {
            Node::Property { slot, .. } if is_operand => *self = Node::OptionalProperty(*slot),
            Node::Literal(_) | Node::Property { .. } | Node::OptionalProperty(_) => {}
            Node::Not(operand) => operand.allow_missing_operands(false),
            Node::Chain(first, rest) => {
                first.allow_missing_operands(true);
                rest.iter_mut().for_each(|(_, operand)| operand.allow_missing_operands(true));
            }
            Node::Call(function, arguments) => {
                for (position, argument) in arguments.iter_mut().enumerate() {
                    argument.allow_missing_operands(is_operand && function.may_return_argument(position));
                }
            }
        }
    }

    fn evaluate<'a>(&'a self, row: &'a [Value], meter: &mut Meter) -> Evaluated<'a> {
        let value = match self {
            Node::Literal(value) => Cow::Borrowed(value),
            Node::Property { slot, name } => match row.get(*slot) {
                None | Some(Value::Missing) => return Err(missing_value(name)),
                Some(value) => Cow::Borrowed(value),
            },
            Node::OptionalProperty(slot) => row.get(*slot).map_or(Cow::Owned(Value::Missing), Cow::Borrowed),
            Node::Not(operand) => Cow::Owned((!operand.evaluate(row, meter)?.is_true()).into()),
            Node::Chain(first, rest) => {
                let mut left = first.evaluate(row, meter)?;
                for (operator, right) in rest {
                    left = Cow::Owned(match operator {
                        Operator::Or if left.is_true() => true.into(),
                        Operator::And if !left.is_true() => false.into(),
                        _ if matches!(*left, Value::Missing) && operator.is_comparison() => false.into(),
                        _ => operator.apply(&left, &*right.evaluate(row, meter)?)?,
                    });
                }
                left
            }
            Node::Call(function, arguments) => function.call(arguments, row, meter)?,
        };
        // The caller takes time in proportion to the size of the value.
        meter.work(WORK_PER_NODE + value.memory())?;
        Ok(value)
    }
}

fn missing_value(name: &[u8]) -> CmdError {
    let name = shown(name);
    CmdError::text(format!("Could not find the value for a parameter name: {name}. Test for it with exists() first"))
}

impl Operator {
    fn is_comparison(self) -> bool {
        use Operator::*;
        matches!(self, Equal | NotEqual | Less | LessOrEqual | Greater | GreaterOrEqual)
    }

    fn apply(self, left: &Value, right: &Value) -> Result<Value, CmdError> {
        let arithmetic = |operation: fn(f64, f64) -> f64| match (left.to_number(), right.to_number()) {
            (Some(left), Some(right)) => Ok(Value::Number(operation(left, right))),
            _ => Err(CmdError::Fixed("Invalid numeric value: an arithmetic operator needs two numbers")),
        };
        let ordered = |holds: fn(Ordering) -> bool| Ok(compare(left, right)?.is_some_and(holds).into());
        let is_equal = || compare(left, right) == Ok(Some(Ordering::Equal));
        match self {
            _ if matches!(right, Value::Missing) && self.is_comparison() => Ok(false.into()),
            Operator::Or => Ok((left.is_true() || right.is_true()).into()),
            Operator::And => Ok((left.is_true() && right.is_true()).into()),
            Operator::Equal => Ok(is_equal().into()),
            Operator::NotEqual => Ok((!is_equal()).into()),
            Operator::Less => ordered(Ordering::is_lt),
            Operator::LessOrEqual => ordered(Ordering::is_le),
            Operator::Greater => ordered(Ordering::is_gt),
            Operator::GreaterOrEqual => ordered(Ordering::is_ge),
            Operator::Add => arithmetic(|a, b| a + b),
            Operator::Subtract => arithmetic(|a, b| a - b),
            Operator::Multiply => arithmetic(|a, b| a * b),
            Operator::Divide => arithmetic(|a, b| a / b),
            Operator::Remainder => arithmetic(|a, b| a % b),
            Operator::Power => arithmetic(f64::powf),
        }
    }
}

/// Compares two operands, as numbers if one of them is a number. Null is less than any other value. Returns `None` if
/// an operand is NaN.
fn compare(left: &Value, right: &Value) -> Result<Option<Ordering>, CmdError> {
    if left.is_absent() || right.is_absent() {
        return Ok(Some(right.is_absent().cmp(&left.is_absent())));
    }
    if !matches!(left, Value::Number(_)) && !matches!(right, Value::Number(_)) {
        return Ok(Some(left.sort_order(right)));
    }
    match (left.to_number(), right.to_number()) {
        (Some(left), Some(right)) => Ok(left.partial_cmp(&right)),
        _ => Err(CmdError::Fixed("Error converting string to number in a comparison")),
    }
}
