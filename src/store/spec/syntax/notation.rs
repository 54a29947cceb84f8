//! Parser for the notation of syntax strings.
//!
//! Turns a string into nested items (brackets, words and their annotations) and folds repetitions. The parent module
//! converts the items to arguments.
//!
//! Invariants: a bracket that ends in `...` repeats the items before it if it contains the same items; otherwise it
//! repeats its own last item.

use super::ArgumentType;

/// The annotation after a word or bracket: `:text`, `#key_spec`, `@since`, `!deprecated_since`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Annotation {
    pub(super) text: Option<&'static str>,
    pub(super) key_spec: Option<usize>,
    pub(super) since: Option<&'static str>,
    pub(super) deprecated_since: Option<&'static str>,
}

#[derive(Clone, Debug)]
pub(super) enum Item {
    /// A literal token. `...` is also a token until `fold` removes it.
    Token(&'static str, Annotation),
    /// A named argument. The annotation's `text` is a type name.
    Name(&'static str, Annotation),
    Optional(Vec<Item>, Annotation),
    OneOf(Vec<Vec<Item>>, Annotation),
    Block(Vec<Item>, Annotation),
    /// Items that can be repeated.
    Repeated(Vec<Item>),
}

const DOTS: &str = "...";
const BRACKETS: &[u8] = b"[]<>()|";

impl Item {
    /// Returns true if a literal token directly before this item attaches to the item, as `EX` does in `EX seconds`.
    pub(super) fn can_carry_a_token(&self) -> bool {
        match self {
            Item::Name(..) | Item::OneOf(..) | Item::Block(..) => true,
            Item::Token(..) | Item::Optional(..) => false,
            Item::Repeated(items) => items[0].can_carry_a_token(),
        }
    }

    fn is_dots(&self) -> bool {
        matches!(self, Item::Token(DOTS, _))
    }

    /// Returns true if both items have the same words and brackets, ignoring annotations.
    fn same_structure(&self, other: &Item) -> bool {
        match (self, other) {
            (Item::Token(a, _), Item::Token(b, _)) | (Item::Name(a, _), Item::Name(b, _)) => a == b,
            (Item::Optional(a, _), Item::Optional(b, _))
            | (Item::Block(a, _), Item::Block(b, _))
            | (Item::Repeated(a), Item::Repeated(b)) => all_same_structure(a, b),
            (Item::OneOf(a, _), Item::OneOf(b, _)) => {
                a.len() == b.len() && a.iter().zip(b).all(|(a, b)| all_same_structure(a, b))
            }
            _ => false,
        }
    }
}

fn all_same_structure(a: &[Item], b: &[Item]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.same_structure(b))
}

pub(super) fn read(line: &'static str) -> Result<Vec<Item>, String> {
    let mut reader = Reader { rest: line };
    let items = reader.items()?;
    if reader.rest.is_empty() { fold(items) } else { Err(format!("unmatched delimiter at {:?}", reader.rest)) }
}

struct Reader {
    rest: &'static str,
}

impl Reader {
    /// Reads items up to a closing bracket, a `|` or the end of the string.
    fn items(&mut self) -> Result<Vec<Item>, String> {
        let mut items = Vec::new();
        loop {
            self.rest = self.rest.trim_start();
            match self.rest.chars().next() {
                None | Some(']' | '>' | ')' | '|') => return Ok(items),
                Some('[') => {
                    let (inside, annotation) = self.bracket(']')?;
                    items.push(Item::Optional(inside, annotation));
                }
                Some('(') => {
                    let (inside, annotation) = self.bracket(')')?;
                    items.push(Item::Block(inside, annotation));
                }
                Some('<') => items.push(self.choice()?),
                Some(_) => items.push(word_item(self.word())?),
            }
        }
    }

    /// Reads the items between the next opening bracket and `closing`, and the annotation that follows.
    fn bracket(&mut self, closing: char) -> Result<(Vec<Item>, Annotation), String> {
        self.rest = &self.rest[1..];
        let inside = self.items()?;
        self.close(closing)?;
        Ok((inside, self.annotation()?))
    }

    fn choice(&mut self) -> Result<Item, String> {
        let mut branches = Vec::new();
        while self.rest.starts_with(['<', '|']) {
            self.rest = &self.rest[1..];
            branches.push(self.items()?);
        }
        self.close('>')?;
        Ok(Item::OneOf(branches, self.annotation()?))
    }

    fn close(&mut self, bracket: char) -> Result<(), String> {
        let rest = self.rest.strip_prefix(bracket);
        self.rest = rest.ok_or_else(|| format!("{bracket:?} is missing before {:?}", self.rest))?;
        Ok(())
    }

    /// Reads the optional annotation after a closing bracket.
    fn annotation(&mut self) -> Result<Annotation, String> {
        if !self.rest.starts_with([':', '#', '@', '!']) {
            return Ok(Annotation::default());
        }
        let (text, annotation) = split_annotation(self.word())?;
        Ok(Annotation { text: text.strip_prefix(':'), ..annotation })
    }

    fn word(&mut self) -> &'static str {
        let end = self.rest.bytes().position(|byte| byte == b' ' || BRACKETS.contains(&byte));
        let (word, rest) = self.rest.split_at(end.unwrap_or(self.rest.len()));
        self.rest = rest;
        word
    }
}

/// Splits the suffix `#key_spec@since!deprecated_since` off a word.
fn split_annotation(word: &'static str) -> Result<(&'static str, Annotation), String> {
    if !word.bytes().any(|byte| matches!(byte, b'!' | b'@' | b'#')) {
        return Ok((word, Annotation::default()));
    }
    let (word, deprecated_since) = split_at_last(word, b'!');
    let (word, since) = split_at_last(word, b'@');
    let (word, key_spec) = split_at_last(word, b'#');
    let key_spec =
        key_spec.map(str::parse).transpose().map_err(|_| format!("{word:?} has an invalid key spec index"))?;
    Ok((word, Annotation { text: None, key_spec, since, deprecated_since }))
}

/// Splits `word` at the last occurrence of the ASCII character `mark`. Words are short, so a byte loop is faster than a
/// string search.
fn split_at_last(word: &'static str, mark: u8) -> (&'static str, Option<&'static str>) {
    let at = word.bytes().rposition(|byte| byte == mark);
    at.map_or((word, None), |at| (&word[..at], Some(&word[at + 1..])))
}

fn word_item(word: &'static str) -> Result<Item, String> {
    let (word, annotation) = split_annotation(word)?;
    let (head, text) = word.split_once(':').map_or((word, None), |(head, text)| (head, Some(text)));
    if !head.bytes().any(|byte| byte.is_ascii_lowercase()) {
        return Ok(Item::Token(head, Annotation { text, ..annotation }));
    }
    // A colon does not always start a type annotation: it may be part of a name, as in `ip:port`.
    Ok(match split_at_last(word, b':') {
        (name, Some(kind)) if ArgumentType::from_name(kind).is_some() => {
            Item::Name(name, Annotation { text: Some(kind), ..annotation })
        }
        _ => Item::Name(word, annotation),
    })
}

/// Recursively replaces `...` repetitions with [`Item::Repeated`].
fn fold(items: Vec<Item>) -> Result<Vec<Item>, String> {
    let mut folded: Vec<Item> = Vec::with_capacity(items.len());
    for item in items {
        match item {
            dots if dots.is_dots() => {
                let last = folded.pop().ok_or("'...' has no preceding item to repeat")?;
                folded.push(Item::Repeated(vec![last]));
            }
            Item::Optional(inside, annotation) if inside.last().is_some_and(Item::is_dots) => {
                let again = fold(inside[..inside.len() - 1].to_vec())?;
                let before = folded.len().checked_sub(again.len());
                match before.filter(|&from| all_same_structure(&folded[from..], &again)) {
                    Some(from) => {
                        let repeated = folded.split_off(from);
                        folded.push(Item::Repeated(repeated));
                    }
                    None => folded.push(Item::Optional(fold(inside)?, annotation)),
                }
            }
            Item::Optional(inside, annotation) => folded.push(Item::Optional(fold(inside)?, annotation)),
            Item::OneOf(branches, annotation) => {
                folded.push(Item::OneOf(branches.into_iter().map(fold).collect::<Result<_, _>>()?, annotation));
            }
            Item::Block(inside, annotation) => folded.push(Item::Block(fold(inside)?, annotation)),
            other => folded.push(other),
        }
    }
    Ok(folded)
}
