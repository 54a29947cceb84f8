//! Parses the arguments of FT.AGGREGATE into a list of steps, without looking at the index.
//!
//! As in RediSearch, a SORTBY and a LIMIT form one step unless a FILTER or a GROUPBY is between them.
//!
//! Counterpart in RediSearch: `AGGPlan`.

use redstart_store::call::CmdError;

use super::limits::{MAX_PROPERTIES, MAX_STEPS};
use super::sort::SortKey;
use crate::search::args::{ArgCursor, bad_value, shown};

type Words<'a> = &'a [&'a [u8]];

#[derive(Debug, Default)]
pub(super) struct Request<'a> {
    pub steps: Vec<Step<'a>>,
    pub adds_scores: bool,
    /// True for FT.HYBRID, whose rows have a score without ADDSCORES, and whose total counts all rows that pass FILTER.
    pub is_ranked: bool,
    pub cursor: Option<CursorOptions>,
}

#[derive(Debug)]
pub(super) enum Step<'a> {
    /// Fields or JSON paths, each with the name that it gets in the row.
    Load(Vec<(&'a [u8], &'a [u8])>),
    LoadAll,
    Apply {
        expression: &'a [u8],
        name: &'a [u8],
    },
    Filter(&'a [u8]),
    Group {
        keys: Vec<&'a [u8]>,
        reducers: Vec<Reduce<'a>>,
    },
    Arrange(Arrange<'a>),
}

#[derive(Debug)]
pub(super) struct Reduce<'a> {
    pub function: &'a [u8],
    pub args: Words<'a>,
    pub name: Vec<u8>,
}

/// A SORTBY, a LIMIT, or both.
#[derive(Debug, Default)]
pub(super) struct Arrange<'a> {
    /// The properties to sort by, each with true for descending order.
    pub keys: Vec<(&'a [u8], bool)>,
    pub offset: usize,
    pub count: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CursorOptions {
    /// The rows per reply.
    pub count: Option<usize>,
    pub max_idle_ms: Option<usize>,
}

/// Returns a property's name without the optional `@`.
pub(super) fn without_at(name: &[u8]) -> &[u8] {
    name.trim_prefix(b"@")
}

/// Parses a count and that many arguments.
fn list<'a>(args: &mut ArgCursor<'a, 'a>, option: &str) -> Result<Words<'a>, CmdError> {
    let too_long = || bad_value(option, &format!("The limit is {MAX_PROPERTIES} arguments"));
    Some(args.list(option)?).filter(|list| list.len() <= MAX_PROPERTIES).ok_or_else(too_long)
}

/// Parses an optional `AS name`.
fn alias<'a>(args: &mut ArgCursor<'a, 'a>) -> Result<Option<&'a [u8]>, CmdError> {
    args.accept("AS").then(|| args.value("AS")).transpose()
}

impl CursorOptions {
    pub(super) fn parse(args: &mut ArgCursor<'_, '_>) -> Result<CursorOptions, CmdError> {
        let mut options = CursorOptions::default();
        loop {
            let (name, option) = if args.accept("COUNT") {
                ("COUNT", &mut options.count)
            } else if args.accept("MAXIDLE") {
                ("MAXIDLE", &mut options.max_idle_ms)
            } else {
                return Ok(options);
            };
            *option = Some(args.count(name)?).filter(|number| *number > 0);
        }
    }
}

fn parse_load<'a>(args: &mut ArgCursor<'a, 'a>) -> Result<Step<'a>, CmdError> {
    if args.accept("*") {
        return Ok(Step::LoadAll);
    }
    let (mut list, mut fields) = (ArgCursor::new(list(args, "LOAD")?), Vec::new());
    while let Some(field) = list.take().map(without_at) {
        fields.push((field, alias(&mut list)?.unwrap_or(field)));
    }
    Ok(Step::Load(fields))
}

fn parse_group<'a>(args: &mut ArgCursor<'a, 'a>) -> Result<Step<'a>, CmdError> {
    let property = |word: &&'a [u8]| {
        let unknown = || bad_value("GROUPBY", &format!("Unknown property `{0}`. Did you mean `@{0}`?", shown(word)));
        word.strip_prefix(b"@").ok_or_else(unknown)
    };
    let (keys, mut reducers) = (list(args, "GROUPBY")?.iter().map(property).collect::<Result<_, _>>()?, Vec::new());
    while args.accept("REDUCE") {
        let (function, operands) = (args.value("REDUCE")?, list(args, "REDUCE")?);
        let name = alias(args)?.map_or_else(|| generated_name(function, operands), <[u8]>::to_vec);
        reducers.push(Reduce { function, args: operands, name });
    }
    Ok(Step::Group { keys, reducers })
}

fn parse_sort<'a>(args: &mut ArgCursor<'a, 'a>, step: &mut Arrange<'a>) -> Result<(), CmdError> {
    if !step.keys.is_empty() {
        return Err(CmdError::Fixed("Multiple SORTBY steps are not allowed. List all fields in one SORTBY"));
    }
    for word in list(args, "SORTBY")? {
        match (word.strip_prefix(b"@"), SortKey::parse_direction(word), step.keys.last_mut()) {
            (Some(name), ..) => step.keys.push((name, false)),
            (None, Some(is_descending), Some(key)) => key.1 = is_descending,
            _ => return Err(CmdError::text(format!("MISSING ASC or DESC after sort field ({})", shown(word)))),
        }
    }
    if args.accept("MAX") {
        step.count = Some(args.count("MAX")?).filter(|max| *max > 0).or(step.count);
    }
    Ok(())
}

/// Returns the name of a reducer without `AS`, such as `__generated_aliasminyear`.
fn generated_name(function: &[u8], args: Words<'_>) -> Vec<u8> {
    let args: Vec<_> = args.iter().map(|arg| without_at(arg)).collect();
    [b"__generated_alias", function, &args.join(&b',')].concat().to_ascii_lowercase()
}

impl<'a> Request<'a> {
    /// Parses the next option if it belongs to the aggregation rather than to the query. Returns true if it does.
    pub(super) fn parse_option(&mut self, args: &mut ArgCursor<'a, 'a>) -> Result<bool, CmdError> {
        if args.accept("LOAD") {
            self.steps.push(parse_load(args)?);
        } else if args.accept("APPLY") {
            let expression = args.value("APPLY")?;
            self.steps.push(Step::Apply { expression, name: alias(args)?.unwrap_or(expression) });
        } else if args.accept("FILTER") {
            self.steps.push(Step::Filter(args.value("FILTER")?));
        } else if args.accept("GROUPBY") {
            self.steps.push(parse_group(args)?);
        } else if args.accept("SORTBY") {
            self.change_arrange_step(|step| parse_sort(args, step))?;
        } else if args.accept("LIMIT") {
            self.change_arrange_step(|step| {
                (step.offset, step.count) = (args.count("LIMIT")?, Some(args.count("LIMIT")?));
                Ok(())
            })?;
        } else if args.accept("ADDSCORES") {
            self.adds_scores = true;
        } else if args.accept("WITHCURSOR") {
            self.cursor = Some(CursorOptions::parse(args)?);
        } else {
            return Ok(false);
        }
        if self.steps.len() > MAX_STEPS {
            return Err(CmdError::text(format!("The aggregation has more than {MAX_STEPS} steps")));
        }
        Ok(true)
    }

    /// Fails if a LIMIT or MAX asks for more than `max` rows.
    pub(super) fn check_limits(&self, max: usize) -> Result<(), CmdError> {
        if self.steps.iter().any(|step| matches!(step, Step::Arrange(step) if step.count > Some(max))) {
            return Err(CmdError::text(format!("LIMIT exceeds maximum of {max}")));
        }
        Ok(())
    }

    /// Applies a SORTBY or LIMIT to the step that it belongs to, which may be a new one.
    pub(super) fn change_arrange_step(
        &mut self,
        change: impl FnOnce(&mut Arrange<'a>) -> Result<(), CmdError>,
    ) -> Result<(), CmdError> {
        let keeps_rows = |step: &Step<'_>| matches!(step, Step::Load(_) | Step::LoadAll | Step::Apply { .. });
        if let Some(Step::Arrange(step)) = self.steps.iter_mut().rfind(|step| !keeps_rows(step)) {
            return change(step);
        }
        let mut step = Arrange::default();
        change(&mut step)?;
        self.steps.push(Step::Arrange(step));
        Ok(())
    }
}
