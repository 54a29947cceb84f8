//! Mistakes in configuration lines that come from word processors, input methods and other file formats.
//!
//! Each rule rewrites one kind of mistake. `repair` decides whether the result is a valid line.
//!
//! Invariants: no advice contains text of the line, which may hold a password.
//!
//! Counterpart in C Redis: none.

use redstart_base::quote;
use redstart_base::text_file::{DOUBLE_QUOTES, SINGLE_QUOTES, is_curly_quote, is_unusual_space};

use super::repair::NON_TABLE_DIRECTIVES;
use super::table::lookup;
use super::trailing_comment;

/// One kind of mistake.
pub(super) struct Rule {
    pub advice: &'static str,
    /// Returns the line without this mistake. A line that does not have it yields `None` or the same text.
    pub rewrite: fn(&str) -> Option<String>,
}

const USE_SPACES: &str = "use an ordinary space instead of a no-break, full-width or zero-width space";
const USE_QUOTES: &str = "use straight quotes instead of curly quotes";

/// The rules, in the order in which they are applied.
pub(super) const RULES: [Rule; 5] = [
    Rule { advice: USE_SPACES, rewrite: ordinary_spaces },
    Rule { advice: "separate the name and the value with a space", rewrite: without_separator },
    Rule { advice: USE_QUOTES, rewrite: straight_quotes },
    Rule { advice: "use ASCII instead of full-width characters", rewrite: half_width_values },
    Rule { advice: "separate the host and the port with a space", rewrite: split_address },
];

fn is_directive(name: &str) -> bool {
    lookup(name.as_bytes()).is_some() || NON_TABLE_DIRECTIVES.contains(&name)
}

/// Returns the advice for an invalid line: about its trailing comment, or else that of the first rule that applies.
pub(super) fn advice(line: &str) -> Option<&'static str> {
    // Advice about the comment would hide the suggestion for a misspelled name.
    let name = line.split_ascii_whitespace().next()?;
    if is_directive(&name.to_ascii_lowercase()) && trailing_comment::strip(line.as_bytes()).is_some() {
        return Some(trailing_comment::ADVICE);
    }
    RULES.iter().find(|rule| (rule.rewrite)(line).is_some_and(|new| new != line)).map(|rule| rule.advice)
}

/// Returns a warning and advice for a valid line whose values probably hold characters that were meant as syntax. Text
/// from the first straight quote on is taken to be deliberate.
pub(super) fn warning(line: &str) -> Option<(&'static str, &'static str)> {
    if trailing_comment::is_taken_as_values(line.as_bytes()) {
        return Some(("the comment is read as further values", trailing_comment::ADVICE));
    }
    let unquoted = line.split(['"', '\'']).next()?;
    if unquoted.split_ascii_whitespace().any(|word| word.starts_with(is_curly_quote) || word.ends_with(is_curly_quote))
    {
        return Some(("the curly quotes are part of the value", USE_QUOTES));
    }
    unquoted.contains(is_unusual_space).then_some(("an invisible character is part of the value", USE_SPACES))
}

/// Replaces the unusual spaces before the first quote and after the last word. Quoted text may need them.
fn ordinary_spaces(line: &str) -> Option<String> {
    let line = line.trim_matches(|c| c == ' ' || is_unusual_space(c));
    let (head, quoted) = line.split_at(line.find(|c| c == '"' || c == '\'' || is_curly_quote(c)).unwrap_or(line.len()));
    Some(head.replace(is_unusual_space, " ") + quoted)
}

/// Rewrites `name=value`, `name = value` and `name: value`.
fn without_separator(line: &str) -> Option<String> {
    let (name, rest) = line.split_at(line.find(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_')?);
    // After a space, a colon may start an IPv6 address.
    let value =
        rest.strip_prefix([':', '\u{ff1a}']).or_else(|| rest.trim_ascii_start().strip_prefix(['=', '\u{ff1d}']))?;
    is_directive(name).then(|| format!("{name} {}", value.trim_ascii_start()))
}

/// Replaces the curly quotes at the start and the end of words. Between double quotes, single ones are text.
fn straight_quotes(line: &str) -> Option<String> {
    let (curly, straight) = if line.contains(DOUBLE_QUOTES) { (DOUBLE_QUOTES, "\"") } else { (SINGLE_QUOTES, "'") };
    let replace_ends = |piece: &str| {
        let (word, blank) = piece.split_at(piece.trim_ascii_end().len());
        let word = word.strip_prefix(curly).map_or_else(|| word.to_owned(), |rest| [straight, rest].concat());
        word.strip_suffix(curly).map_or_else(|| word.clone(), |rest| [rest, straight].concat()) + blank
    };
    Some(line.split_inclusive([' ', '\t']).map(replace_ends).collect())
}

/// Replaces the full-width forms of ASCII characters after the name.
fn half_width_values(line: &str) -> Option<String> {
    /// The distance from an ASCII character to its full-width form.
    const OFFSET: u32 = 0xfee0;
    let narrow =
        |c: char| char::from_u32(u32::from(c).wrapping_sub(OFFSET)).filter(char::is_ascii_graphic).unwrap_or(c);
    let (name, values) = line.split_at(line.find([' ', '\t'])?);
    Some(name.chars().chain(values.chars().map(narrow)).collect())
}

/// Rewrites `replicaof HOST:PORT` and `replicaof [IPV6]:PORT`.
fn split_address(line: &str) -> Option<String> {
    let [name, address] = <[Vec<u8>; 2]>::try_from(quote::split_args(line.as_bytes())?).ok()?;
    lookup(&name).filter(|directive| directive.name == "replicaof")?;
    let (host, port) = str::from_utf8(&address).ok()?.rsplit_once(':')?;
    let bracketed = host.strip_circumfix('[', ']');
    let host = bracketed.or((!host.contains(':')).then_some(host))?;
    let is_plain = host.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:%".contains(c));
    let port = port.parse::<u16>().ok()?;
    is_plain.then(|| format!("{} {host} {port}", name.escape_ascii()))
}
