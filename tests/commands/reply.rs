//! Renders replies as transcript lines and matches them against expected lines, which may contain wildcards.
//!
//! Implements the table of replies in FORMAT.md.
//!
//! Invariants: `lines` consumes exactly one reply. Extra or missing bytes indicate a bug in the command and fail the
//! test.

use redstart_base::quote;
use redstart_base::resp::reader::{self, Element};

/// Renders the single reply in `bytes` as transcript lines.
pub fn lines(bytes: &[u8]) -> Vec<String> {
    let mut lines = Vec::new();
    let rest = render_element(bytes, &mut lines);
    assert!(rest.is_empty(), "trailing bytes after the reply: {:?}", rest.escape_ascii().to_string());
    lines
}

fn render_element<'a>(bytes: &'a [u8], lines: &mut Vec<String>) -> &'a [u8] {
    let (element, rest) = reader::next(bytes).expect("a reply").expect("a complete reply");
    let (head, parts) = match element {
        Element::NullBulk => ("_".into(), 0),
        Element::NullArray => ("*_".into(), 0),
        Element::Bulk(text) => (format!("$ {}", repr(text)), 0),
        Element::Verbatim { format, text } => (format!("= {}", repr(&[format, b":", text].concat())), 0),
        Element::Array(len) => (format!("*{len}"), len),
        Element::Set(len) => (format!("~{len}"), len),
        Element::Push(len) => (format!(">{len}"), len),
        Element::Map(pairs) => (format!("%{pairs}"), 2 * pairs),
        Element::Attribute(pairs) => (format!("|{pairs}"), 2 * pairs),
        _ => (String::from_utf8_lossy(bytes[..bytes.len() - rest.len()].trim_ascii_end()).into_owned(), 0),
    };
    lines.push(format!("< {head}"));
    (0..parts).fold(rest, |rest, _| render_element(rest, lines))
}

pub fn repr(bytes: &[u8]) -> String {
    let mut out = Vec::new();
    quote::repr(&mut out, bytes);
    String::from_utf8(out).expect("a quoted string is ASCII")
}

struct Node<'a> {
    head: &'a str,
    unordered: bool,
    /// Number of elements per item: 1, or 2 for key-value pairs.
    step: usize,
    elements: Vec<Node<'a>>,
}

/// Returns true if `got` matches `expected`, in which `?` matches any element and `unordered` allows any order.
pub fn matches(expected: &[String], got: &[String]) -> bool {
    if expected.is_empty() || got.is_empty() {
        return expected.len() == got.len();
    }
    let (Some(expected), Some(got)) = (tree(expected), tree(got)) else {
        return false;
    };
    same(&expected, &got)
}

/// Parses `lines` into a tree. Returns `None` if there are too few or too many lines for one reply.
fn tree(lines: &[String]) -> Option<Node<'_>> {
    let mut rest = lines.iter();
    let node = node(&mut rest)?;
    rest.next().is_none().then_some(node)
}

fn node<'a>(rest: &mut std::slice::Iter<'a, String>) -> Option<Node<'a>> {
    let text = rest.next()?.strip_prefix("< ")?;
    let head = text.trim_suffix(" unordered");
    let step = if head.starts_with(['%', '|']) { 2 } else { 1 };
    let count = match head.strip_prefix(['*', '~', '>', '%', '|']) {
        Some(digits) => digits.parse().unwrap_or(0) * step,
        None => 0,
    };
    let elements: Option<Vec<Node<'_>>> = (0..count).map(|_| node(rest)).collect();
    Some(Node { head, unordered: head.len() < text.len(), step, elements: elements? })
}

fn same(expected: &Node<'_>, got: &Node<'_>) -> bool {
    if expected.head == "?" {
        return true;
    }
    if expected.head != got.head || expected.elements.len() != got.elements.len() {
        return false;
    }
    let all_same = |a: &[Node<'_>], b: &[Node<'_>]| a.iter().zip(b).all(|(a, b)| same(a, b));
    if !expected.unordered {
        return all_same(&expected.elements, &got.elements);
    }
    let mut left: Vec<&[Node<'_>]> = got.elements.chunks(got.step).collect();
    expected.elements.chunks(expected.step).all(|wanted| {
        let hit = left.iter().position(|group| all_same(wanted, group));
        hit.map(|at| left.swap_remove(at)).is_some()
    })
}

#[test]
fn wildcard_and_unordered_patterns_match() {
    let lines = |text: &str| text.lines().map(|line| format!("< {line}")).collect::<Vec<String>>();
    let holds = |expected: &str, got: &str| matches(&lines(expected), &lines(got));
    assert!(holds("*2\n:1\n:2", "*2\n:1\n:2") && !holds("*2\n:1\n:2", "*2\n:2\n:1"));
    assert!(holds("*2 unordered\n:1\n:2", "*2\n:2\n:1") && !holds("*2 unordered\n:1\n:1", "*2\n:1\n:2"));
    assert!(holds("%1 unordered\n:1\n?", "%1\n:1\n*1\n:5") && !holds("%1\n:1\n?", "%1\n:2\n:3"));
    assert!(!holds("*2\n:1", "*2\n:1\n:2") && !holds("_", "") && holds("", ""));
}

#[test]
fn every_reply_type_renders_as_lines() {
    let bytes = b"*7\r\n$-1\r\n*-1\r\n%1\r\n$1\r\na\r\n:1\r\n,3.5\r\n#t\r\n=6\r\ntxt:\r\n\r\n-ERR no\r\n";
    let expected = "*7 _ *_ %1 $ \"a\" :1 ,3.5 #t = \"txt:\\r\\n\" -ERR no";
    let lines: Vec<String> = lines(bytes).iter().map(|line| line[2..].to_string()).collect();
    assert_eq!(lines.join(" "), expected);
}
