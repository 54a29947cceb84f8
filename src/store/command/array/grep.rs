//! ARGREP: searching the elements in a range with text predicates.
//!
//! Counterpart in C Redis: `argrepCommand`.

use memchr::memmem::Finder;
use redstart_base::glob::{self, Case};

use super::regex::{self, Regex};
use super::{IndexRange, READ, limit_arg, parse_index};
use crate::call::{Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::ds::element::DigitBuf;
use crate::keyspace::Keyspace;
use crate::value::Array;

const MAX_PREDICATES: usize = 250;
const MAX_REGEX_LEN: usize = 2048;

pub(super) const ARGREP: DataCommand = Command::new(
    argrep,
    Spec {
        name: "argrep",
        arity: -6,
        complexity: "O(N * M) for N bytes in the elements of the range and predicates of size M.",
        summary: "Returns the indexes of the elements in a range of an array that match text predicates.",
        syntax: "key start:string end:string <EXACT string|MATCH string|GLOB pattern|RE pattern>:predicate \
                 [<EXACT string|MATCH string|GLOB pattern|RE pattern> ...] \
                 [<AND|OR|LIMIT limit|WITHVALUES|NOCASE>:options ...]",
        ..READ
    },
);

fn argrep(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let (start, end) = (parse_bound(call.arg(2))?, parse_bound(call.arg(3))?);
    let options = Options::parse(call)?;
    let mut predicates = options.compile()?;
    let array = ks.read_typed::<Array>(call.arg(1), call)?;
    let last = || array.map_or(0, |array| array.end() - 1);
    let range = IndexRange::new(start.unwrap_or_else(last), end.unwrap_or_else(last));
    let mut lowercase = Vec::new();
    range.reply_selected(array, options.limit, options.with_values, call.reply, |elem| {
        let mut digits = DigitBuf::default();
        let text = elem.to_bytes(&mut digits);
        let matches = |predicate: &mut Predicate<'_>| predicate.matches(text, options.case, &mut lowercase);
        if options.needs_all { predicates.iter_mut().all(matches) } else { predicates.iter_mut().any(matches) }
    });
    Ok(())
}

/// Parses one end of the range. Returns `None` for `+`, which stands for the array's last index.
fn parse_bound(arg: &[u8]) -> Result<Option<u64>, CmdError> {
    match arg {
        b"-" => Ok(Some(0)),
        b"+" => Ok(None),
        _ => parse_index(arg).map(Some),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Substring,
    Glob,
    Regex,
}

const KINDS: [(&str, Kind); 4] =
    [("EXACT", Kind::Exact), ("MATCH", Kind::Substring), ("GLOB", Kind::Glob), ("RE", Kind::Regex)];

struct Options<'a> {
    patterns: Vec<(Kind, &'a [u8])>,
    needs_all: bool,
    case: Case,
    limit: usize,
    with_values: bool,
}

impl<'a> Options<'a> {
    fn parse(call: &Call<'a>) -> Result<Options<'a>, CmdError> {
        let args = call.args;
        let mut options = Options {
            patterns: Vec::new(),
            needs_all: false,
            case: Case::Sensitive,
            limit: usize::MAX,
            with_values: false,
        };
        let mut positions = 4..args.len();
        while let Some(i) = positions.next() {
            if let Some(&(_, kind)) = KINDS.iter().find(|(name, _)| args.is(i, name)) {
                options.add(kind, args.get(positions.next().ok_or(CmdError::Syntax)?))?;
            } else if args.is(i, "LIMIT") {
                options.limit = limit_arg(call, positions.next().ok_or(CmdError::Syntax)?)?;
            } else if args.is(i, "WITHVALUES") {
                options.with_values = true;
            } else if args.is(i, "NOCASE") {
                options.case = Case::Insensitive;
            } else if args.is(i, "AND") || args.is(i, "OR") {
                options.needs_all = args.is(i, "AND");
            } else {
                return Err(CmdError::Syntax);
            }
        }
        if options.patterns.is_empty() { Err(CmdError::Syntax) } else { Ok(options) }
    }

    fn add(&mut self, kind: Kind, pattern: &'a [u8]) -> Result<(), CmdError> {
        if self.patterns.len() == MAX_PREDICATES {
            return Err(CmdError::text(format!("ERR too many predicates, maximum is {MAX_PREDICATES}")));
        }
        if kind == Kind::Regex && pattern.len() > MAX_REGEX_LEN {
            return Err(CmdError::text(format!(
                "ERR regular expression is too long, maximum is {MAX_REGEX_LEN} bytes"
            )));
        }
        self.patterns.push((kind, pattern));
        Ok(())
    }

    fn compile(&self) -> Result<Vec<Predicate<'a>>, CmdError> {
        let mut budget = regex::MEMORY_BUDGET;
        let compile = |&(kind, pattern): &(Kind, &'a [u8])| {
            Ok(match kind {
                Kind::Exact => Predicate::Exact(pattern),
                Kind::Substring if self.case == Case::Sensitive => Predicate::Substring(Box::new(Finder::new(pattern))),
                Kind::Substring => {
                    Predicate::Substring(Box::new(Finder::new(&pattern.to_ascii_lowercase()).into_owned()))
                }
                Kind::Glob => Predicate::Glob(pattern),
                Kind::Regex => Predicate::Regex(Box::new(Regex::compile(pattern, self.case, &mut budget)?)),
            })
        };
        self.patterns.iter().map(compile).collect()
    }
}

enum Predicate<'a> {
    Exact(&'a [u8]),
    /// Holds the substring, in lowercase if case is ignored.
    Substring(Box<Finder<'a>>),
    Glob(&'a [u8]),
    Regex(Box<Regex>),
}

impl Predicate<'_> {
    /// Returns true if `text` matches. `lowercase` is a scratch buffer.
    #[inline]
    fn matches(&mut self, text: &[u8], case: Case, lowercase: &mut Vec<u8>) -> bool {
        match (self, case) {
            (Predicate::Exact(pattern), Case::Sensitive) => text == *pattern,
            (Predicate::Exact(pattern), Case::Insensitive) => text.eq_ignore_ascii_case(pattern),
            (Predicate::Substring(finder), Case::Sensitive) => finder.find(text).is_some(),
            (Predicate::Substring(finder), Case::Insensitive) => {
                lowercase.clear();
                lowercase.extend(text.iter().map(u8::to_ascii_lowercase));
                finder.find(lowercase).is_some()
            }
            (Predicate::Glob(pattern), _) => glob::matches(pattern, text, case),
            (Predicate::Regex(regex), _) => regex.is_match(text),
        }
    }
}
