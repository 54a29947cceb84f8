//! Regular expressions in filters: the operator `=~` and the functions `match` and `search`.
//!
//! The syntax is that of the `regex` crate, which RedisJSON uses too. The engine is that crate's Pike VM, whose time is
//! bounded by the length of the string times the size of the expression, so the cost can be charged in advance.
//!
//! Invariants: an invalid expression matches nothing. An expression that is too large is an error.

use std::collections::HashMap;

use redstart_store::call::CmdError;
use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, WhichCaptures};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Hir, HirKind, Look};

use crate::json::limits::Budget;

const MAX_COMPILED_SIZE: usize = 10 << 20;
/// The memory at which the compiled expressions of a command are dropped. Patterns can come from the document.
const MAX_CACHED_SIZE: usize = 32 << 20;
const MAX_NESTING: u32 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// `=~`, which searches the string.
    Operator,
    /// `search`. As in `match`, a dot matches neither a line feed nor a carriage return.
    Search,
    /// `match`, which tests the whole string.
    Match,
}

/// The expressions that one command has compiled, by mode and pattern.
#[derive(Clone, Debug, Default)]
pub(in crate::json) struct Patterns {
    compiled: [HashMap<Vec<u8>, Option<Compiled>>; 3],
    memory: usize,
}

#[derive(Clone, Debug)]
struct Compiled {
    engine: PikeVM,
    cache: Cache,
    steps_per_byte: usize,
}

impl Patterns {
    pub(super) fn is_match(
        &mut self,
        mode: Mode,
        pattern: &[u8],
        string: &[u8],
        budget: &mut Budget,
    ) -> Result<bool, CmdError> {
        budget.charge_steps(pattern.len() / 16)?;
        if !self.compiled[mode as usize].contains_key(pattern) {
            if self.memory > MAX_CACHED_SIZE {
                *self = Patterns::default();
            }
            let compiled = compile(mode, pattern, budget)?;
            let size =
                compiled.as_ref().map_or(0, |new| new.engine.get_nfa().memory_usage() + new.cache.memory_usage());
            self.memory += size_of::<Compiled>() + pattern.len() + size;
            self.compiled[mode as usize].insert(pattern.to_vec(), compiled);
        }
        let Some(Some(compiled)) = self.compiled[mode as usize].get_mut(pattern) else { return Ok(false) };
        budget.charge_steps((string.len() + 1).saturating_mul(compiled.steps_per_byte))?;
        Ok(compiled.engine.is_match(&mut compiled.cache, string))
    }
}

/// Returns `None` if the pattern is invalid.
fn compile(mode: Mode, pattern: &[u8], budget: &mut Budget) -> Result<Option<Compiled>, CmdError> {
    const TOO_LARGE: CmdError = CmdError::Fixed("ERR the regular expression is too large or too deeply nested");
    budget.charge_steps(parsing_steps(pattern))?;
    let mut parser = ParserBuilder::new().nest_limit(MAX_NESTING).crlf(mode != Mode::Operator).build();
    let mut hir = match parser.parse(&String::from_utf8_lossy(pattern)) {
        Ok(hir) => hir,
        Err(regex_syntax::Error::Parse(error))
            if matches!(error.kind(), regex_syntax::ast::ErrorKind::NestLimitExceeded(_)) =>
        {
            return Err(TOO_LARGE);
        }
        Err(_) => return Ok(None),
    };
    if mode == Mode::Match {
        hir = Hir::concat(vec![Hir::look(Look::Start), hir, Hir::look(Look::End)]);
    }
    let config =
        thompson::Config::new().nfa_size_limit(Some(MAX_COMPILED_SIZE)).which_captures(WhichCaptures::Implicit);
    let nfa = thompson::Compiler::new().configure(config).build_from_hir(&hir).map_err(|_| TOO_LARGE)?;
    budget.charge_steps(8 * nfa.states().len())?;
    let engine = PikeVM::new_from_nfa(nfa).map_err(|_| TOO_LARGE)?;
    Ok(Some(Compiled { cache: engine.create_cache(), engine, steps_per_byte: 1 + positions(&hir) / 16 }))
}

/// Estimates the cost of parsing a pattern, which is dominated by its character classes. Ignoring case in a class that
/// covers most of Unicode takes milliseconds.
fn parsing_steps(pattern: &[u8]) -> usize {
    let count = |bytes: &[u8]| pattern.windows(bytes.len()).filter(|window| *window == bytes).count();
    let ignores_case = pattern.split(|&byte| byte == b'(').any(|group| {
        group
            .strip_prefix(b"?")
            .is_some_and(|rest| rest.iter().take_while(|c| c.is_ascii_alphabetic()).any(|&c| c == b'i'))
    });
    let may_be_wide = !pattern.is_ascii() || pattern.contains(&b'\\') || count(b"[^") + count(b":^") > 0;
    let steps_per_class = if ignores_case && may_be_wide { 65_536 } else { 1024 };
    64 * pattern.len() + 1024 * count(b"\\") + steps_per_class * (count(b"[") + count(b"\\p") + count(b"\\P"))
}

/// Returns the size of an expression with its repetitions written out. This bounds the engine's work for each byte.
fn positions(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) => 1,
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Capture(capture) => positions(&capture.sub),
        HirKind::Repetition(repetition) => {
            let copies = repetition.max.unwrap_or(repetition.min).max(1) as usize;
            positions(&repetition.sub).saturating_mul(copies).saturating_add(1)
        }
        HirKind::Concat(parts) | HirKind::Alternation(parts) => {
            parts.iter().map(positions).fold(0, usize::saturating_add)
        }
    }
}
