//! Rule: a file has at most 1,000 lines, and a function at most 70.
//!
//! Each exception needs a reason, because the rule cannot distinguish a long table from long control flow.
//!
//! Invariants: an exception that is no longer needed is itself a finding. Functions in test code are limited only by
//! the file limit.

use crate::source::{Finding, Source, body_or_end, closing, test_lines};

pub const FILE_LINES: usize = 1000;
pub const FUNCTION_LINES: usize = 70;

/// A file (`function: None`) or function that may exceed the limit, with the reason.
pub struct Exception {
    pub path: &'static str,
    pub function: Option<&'static str>,
    pub lines: usize,
    pub reason: &'static str,
}

/// The files and functions that may exceed the length limit. Keep this list short: each entry is code that does not fit
/// on one screen.
pub const EXCEPTIONS: &[Exception] = &[];

/// Returns the length violations of one file, given the exceptions.
pub fn check(source: &Source, exceptions: &[Exception]) -> Vec<Finding> {
    let limit_of = |function: Option<&str>, default: usize| {
        let exception = exceptions.iter().find(|e| e.path == source.path && e.function == function);
        exception.map_or(default, |e| e.lines)
    };
    let mut findings = Vec::new();
    let (lines, limit) = (source.text.lines().count(), limit_of(None, FILE_LINES));
    if lines > limit {
        findings.push(source.finding(limit + 1, format!("{lines} lines; a file has at most {limit}")));
    }
    for function in functions(source).iter().filter(|f| !f.in_tests) {
        let limit = limit_of(Some(&function.name), FUNCTION_LINES);
        if function.lines > limit {
            let what = format!("fn {} has {} lines; at most {limit}", function.name, function.lines);
            findings.push(source.finding(function.line, what));
        }
    }
    findings
}

/// Returns the exceptions that are no longer needed or have no reason.
pub fn stale(sources: &[Source], exceptions: &[Exception]) -> Vec<Finding> {
    let needed = |e: &Exception| {
        let source = sources.iter().find(|s| s.path == e.path);
        source.is_some_and(|s| match e.function {
            None => s.text.lines().count() > FILE_LINES,
            Some(name) => functions(s).iter().any(|f| f.name == name && f.lines > FUNCTION_LINES),
        })
    };
    let unused = exceptions.iter().filter(|e| !needed(e) || e.reason.is_empty());
    unused
        .map(|e| Finding {
            path: e.path.to_string(),
            line: 1,
            message: format!(
                "the length exception for {} is not needed or has no reason",
                e.function.unwrap_or("the file")
            ),
        })
        .collect()
}

struct Function {
    name: String,
    line: usize,
    lines: usize,
    in_tests: bool,
}

fn functions(source: &Source) -> Vec<Function> {
    let tokens = source.tokens();
    let tests = test_lines(&tokens);
    let mut found = Vec::new();
    for i in 0..tokens.len().saturating_sub(1) {
        let name = tokens[i + 1].text;
        // `fn(u8) -> u8` is a type, and has no name.
        if tokens[i].text != "fn" || name == "(" {
            continue;
        }
        let Some(open) = body_or_end(&tokens, i) else { continue };
        let end = if tokens[open].text == "{" { closing(&tokens, open) } else { open };
        let line = tokens[i].line;
        found.push(Function {
            name: name.to_string(),
            line,
            lines: tokens[end].line - line + 1,
            in_tests: source.is_test_file() || tests.iter().any(|t| t.contains(&line)),
        });
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn function_of(lines: usize) -> String {
        format!("fn long(a: [u8; 4]) -> fn() {{\n{}}}\n", "    x(\"{\"); // {\n".repeat(lines - 2))
    }

    #[test]
    fn a_long_function_is_found_and_one_line_less_passes() {
        let bad = Source::new("src/store/ds/a.rs", &function_of(FUNCTION_LINES + 1));
        assert_eq!(check(&bad, &[]).len(), 1);
        assert!(check(&Source::new("src/store/ds/a.rs", &function_of(FUNCTION_LINES)), &[]).is_empty());
    }

    #[test]
    fn tests_may_be_long() {
        let text = format!("#[cfg(test)]\nmod tests {{\n{}}}\n", function_of(200));
        assert!(check(&Source::new("src/store/ds/a.rs", &text), &[]).is_empty());
        assert!(check(&Source::new("src/store/ds/a/tests.rs", &function_of(200)), &[]).is_empty());
    }

    #[test]
    fn a_long_file_is_found_even_if_it_is_a_test() {
        let text = "// line\n".repeat(FILE_LINES + 1);
        assert_eq!(check(&Source::new("src/store/ds/tests.rs", &text), &[])[0].line, FILE_LINES + 1);
    }

    #[test]
    fn exception_raises_limit_and_is_reported_when_stale() {
        let exceptions = [Exception {
            path: "src/store/ds/a.rs",
            function: Some("long"),
            lines: 80,
            reason: "one match, one arm a row",
        }];
        let long = Source::new("src/store/ds/a.rs", &function_of(80));
        assert!(check(&long, &exceptions).is_empty());
        assert!(stale(&[long], &exceptions).is_empty());
        assert_eq!(check(&Source::new("src/store/ds/a.rs", &function_of(81)), &exceptions).len(), 1);
        assert_eq!(stale(&[Source::new("src/store/ds/a.rs", &function_of(30))], &exceptions).len(), 1);
    }
}
