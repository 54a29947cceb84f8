//! The argument tree of a command, parsed from the syntax string in its specification.
//!
//! The tree is the source of the COMMAND DOCS reply and of the redis-cli hints. The notation is:
//!
//! ```text
//! key            an argument; its type comes from its name (`type_of_name`) or from the key specifications
//! NX             a literal token: any word without lowercase letters (including `*`, `$` and `""`)
//! [ ... ]        optional; several arguments inside form one block
//! < a | b >      one of the alternatives
//! ( ... )        an explicit block
//! x y [x y ...]  one or more repetitions (a block if several arguments repeat); also `x ...`
//! ```
//!
//! A token at the start of `[ ]`, of an alternative or of a repetition applies to the whole rest of that group.
//! Elsewhere it applies to the next argument. Annotations directly follow an argument or a closing bracket, in this
//! order: `:integer` (type of an argument) or `:name` (name of a group or token), `#1` (index of the key
//! specification), `@7.0.0` (release that added it), `!2.8.12` (release that deprecated it). Unnamed groups are named
//! after their contents (`group_name`).
//!
//! Counterpart in C Redis: the `arguments` of `commands/*.json`.

mod notation;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

use crate::spec::{Begin, Find, KeyFlags, Spec};
use notation::{Annotation, Item};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgumentType {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    PureToken,
    OneOf,
    Block,
}

impl ArgumentType {
    const NAMES: [(&'static str, ArgumentType); 9] = [
        ("string", ArgumentType::String),
        ("integer", ArgumentType::Integer),
        ("double", ArgumentType::Double),
        ("key", ArgumentType::Key),
        ("pattern", ArgumentType::Pattern),
        ("unix-time", ArgumentType::UnixTime),
        ("pure-token", ArgumentType::PureToken),
        ("oneof", ArgumentType::OneOf),
        ("block", ArgumentType::Block),
    ];

    /// Returns the type name used by COMMAND DOCS.
    pub fn name(self) -> &'static str {
        ArgumentType::NAMES.iter().find(|(_, kind)| *kind == self).expect("every type has a name").0
    }

    fn from_name(name: &str) -> Option<ArgumentType> {
        ArgumentType::NAMES.iter().find(|(text, _)| *text == name).map(|(_, kind)| *kind)
    }
}

/// A node of the argument tree. Choices and blocks have child arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Argument {
    pub name: Cow<'static, str>,
    pub kind: ArgumentType,
    /// The literal token that precedes the argument, such as `EX`. An argument such as `NX` consists of the token
    /// alone.
    pub token: Option<&'static str>,
    /// The index of the key specification that locates this argument.
    pub key_spec: Option<usize>,
    pub since: Option<&'static str>,
    pub deprecated_since: Option<&'static str>,
    pub optional: bool,
    pub multiple: bool,
    /// True if the token is repeated before each value, as in `GET pattern [GET pattern ...]`.
    pub multiple_token: bool,
    pub arguments: Vec<Argument>,
}

impl Argument {
    /// Returns the COMMAND DOCS names of the flags that are set.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [(self.optional, "optional"), (self.multiple, "multiple"), (self.multiple_token, "multiple_token")];
        flags.into_iter().filter_map(|(set, name)| set.then_some(name))
    }

    fn new(name: impl Into<Cow<'static, str>>, kind: ArgumentType) -> Argument {
        Argument {
            name: name.into(),
            kind,
            token: None,
            key_spec: None,
            since: None,
            deprecated_since: None,
            optional: false,
            multiple: false,
            multiple_token: false,
            arguments: Vec::new(),
        }
    }

    fn group(kind: ArgumentType, arguments: Vec<Argument>) -> Argument {
        Argument { arguments, ..Argument::new("", kind) }
    }

    /// Applies an annotation from the syntax string, such as `#1` or `@7.0.0`, to this argument.
    fn annotated(mut self, annotation: Annotation) -> Argument {
        if let Some(text) = annotation.text {
            self.name = text.into();
        }
        self.since = annotation.since.or(self.since);
        self.deprecated_since = annotation.deprecated_since.or(self.deprecated_since);
        self.key_spec = annotation.key_spec.or(self.key_spec);
        self
    }
}

/// Parses the argument tree of a command. An invalid syntax string yields no arguments; a test checks the string of
/// every command.
pub fn parse(spec: &Spec) -> Vec<Argument> {
    try_parse(spec).unwrap_or_default()
}

fn try_parse(spec: &Spec) -> Result<Vec<Argument>, String> {
    let mut arguments = sequence(&notation::read(spec.syntax)?)?;
    arguments.iter_mut().for_each(name_groups);
    let containers = spec.name.matches('|').count();
    find_keys(&mut arguments, spec, Some(1 + containers));
    find_keyword_keys(&mut arguments, spec);
    Ok(arguments)
}

/// Converts a sequence of parsed items of the syntax string (words and brackets) to arguments.
fn sequence(items: &[Item]) -> Result<Vec<Argument>, String> {
    let mut arguments = Vec::new();
    let mut rest = items;
    while let Some((item, tail)) = rest.split_first() {
        rest = tail;
        let owner = match item {
            Item::Token(word, annotation) if tail.first().is_some_and(Item::can_carry_a_token) => {
                Some((*word, *annotation))
            }
            _ => None,
        };
        let Some((word, annotation)) = owner else {
            arguments.push(single(item)?);
            continue;
        };
        let mut argument = single(&tail[0])?;
        rest = &tail[1..];
        argument.token = Some(word);
        argument.since = argument.since.or(annotation.since);
        arguments.push(argument);
    }
    Ok(arguments)
}

/// Converts one parsed item of the syntax string (a word or a bracket) to an argument.
fn single(item: &Item) -> Result<Argument, String> {
    Ok(match item {
        Item::Token(word, annotation) => {
            let argument = Argument::new(word.to_ascii_lowercase(), ArgumentType::PureToken);
            Argument { token: Some(word.trim_matches('"')), ..argument }.annotated(*annotation)
        }
        Item::Name(name, annotation) => {
            let kind = annotation.text.and_then(ArgumentType::from_name).unwrap_or_else(|| type_of_name(name));
            Argument::new(*name, kind).annotated(Annotation { text: None, ..*annotation })
        }
        Item::Optional(items, annotation) => Argument { optional: true, ..enclosed(items)? }.annotated(*annotation),
        Item::OneOf(branches, annotation) => {
            let choices = branches.iter().map(|branch| enclosed(branch)).collect::<Result<_, _>>()?;
            Argument::group(ArgumentType::OneOf, choices).annotated(*annotation)
        }
        Item::Block(items, annotation) => Argument::group(ArgumentType::Block, sequence(items)?).annotated(*annotation),
        Item::Repeated(items) => {
            let multiple_token = items.len() > 1 && matches!(items[0], Item::Token(..));
            Argument { multiple: true, multiple_token, ..enclosed(items)? }
        }
    })
}

/// Converts the items inside a pair of brackets to one argument. Several items become a block argument. A leading token
/// applies to all of the items.
fn enclosed(items: &[Item]) -> Result<Argument, String> {
    if let [Item::Token(word, annotation), rest @ ..] = items
        && !rest.is_empty()
        && !matches!(rest[0], Item::Token(..))
    {
        let mut inner = sequence(rest)?;
        let mut argument = match inner.len() {
            1 if inner[0].token.is_none() && !inner[0].optional => inner.remove(0),
            1 => Argument::group(ArgumentType::Block, inner).annotated(Annotation { text: None, ..*annotation }),
            _ => Argument::group(ArgumentType::Block, inner),
        };
        argument.token = Some(word);
        argument.since = argument.since.or(annotation.since);
        return Ok(argument);
    }
    let mut inner = sequence(items)?;
    match inner.len() {
        0 => Err("an empty bracket".into()),
        1 => Ok(inner.remove(0)),
        _ => Ok(Argument::group(ArgumentType::Block, inner)),
    }
}

/// Assigns names to the groups that the syntax string leaves unnamed.
fn name_groups(argument: &mut Argument) {
    argument.arguments.iter_mut().for_each(name_groups);
    if argument.name.is_empty() {
        argument.name = match (&*argument.arguments, argument.token) {
            ([_], Some(token)) => token.to_ascii_lowercase().into(),
            (parts, _) => group_name(parts),
        };
    }
}

/// Returns the name for an unnamed group of arguments: the conventional name if it is a common set of alternatives, or
/// else the names of its parts joined by `_`.
fn group_name(parts: &[Argument]) -> Cow<'static, str> {
    let joined = parts.iter().map(|part| &*part.name).collect::<Vec<_>>().join("_");
    Cow::Borrowed(match joined.as_str() {
        "nx_xx" | "nx_xx_gt_lt" => "condition",
        "gt_lt" => "comparison",
        "asc_desc" => "order",
        "left_right" | "min_max" | "before_after" => "where",
        "async_sync" => "async",
        "byte_bit" => "index_unit",
        "m_km_ft_mi" => "unit",
        "byscore_bylex" => "sortby",
        "sum_min_max" => "aggregate",
        "maxlen_minid" => "strategy",
        name if name.starts_with("seconds_milliseconds_") => "expiration",
        _ => return Cow::Owned(joined),
    })
}

/// Returns the default type of an argument with this name, ignoring trailing digits. An annotation can override it.
fn type_of_name(name: &str) -> ArgumentType {
    match name.trim_end_matches(|c: char| c.is_ascii_digit()) {
        "pattern" => ArgumentType::Pattern,
        "longitude" | "latitude" | "radius" | "width" | "height" | "score" | "min" | "max" | "timeout" => {
            ArgumentType::Double
        }
        "seconds" | "milliseconds" | "count" | "numkeys" | "offset" | "increment" | "decrement" | "index" | "start"
        | "stop" | "end" | "db" | "destination-db" | "cursor" | "bit" | "bits" | "slot" | "start-slot" | "end-slot"
        | "port" | "rank" | "num-matches" | "len" | "limit" | "client-id" | "protover" | "frequency" | "version"
        | "ms" | "min-match-len" | "cluster-bus-port" | "entries-read" | "entries-added" | "numreplicas"
        | "numlocal" | "numfields" | "ttl" | "weight" | "config-epoch" => ArgumentType::Integer,
        name if name.starts_with("unix-time-") => ArgumentType::UnixTime,
        _ => ArgumentType::String,
    }
}

/// Marks the arguments that the key specifications identify as keys. `at` is the request index of the first of
/// `arguments`, or `None` if that index varies between requests. Returns the index of the argument that follows them.
fn find_keys(arguments: &mut [Argument], spec: &Spec, mut at: Option<usize>) -> Option<usize> {
    for argument in arguments {
        if argument.token.is_some() && argument.kind != ArgumentType::PureToken {
            at = at.map(|at| at + 1);
        }
        let next = match argument.kind {
            ArgumentType::OneOf => {
                let ends: Vec<_> = argument
                    .arguments
                    .iter_mut()
                    .map(|choice| find_keys(std::slice::from_mut(choice), spec, at))
                    .collect();
                ends[0].filter(|end| ends.iter().all(|other| *other == Some(*end)))
            }
            ArgumentType::Block => find_keys(&mut argument.arguments, spec, at),
            ArgumentType::PureToken => at.map(|at| at + 1),
            _ => {
                let key_spec = at.and_then(|at| key_spec_at(spec, at));
                if let Some(index) = key_spec.filter(|_| argument.key_spec.is_none()) {
                    mark_as_key(argument, index);
                }
                at.map(|at| at + 1)
            }
        };
        at = next.filter(|_| !argument.optional && !argument.multiple);
    }
    at
}

fn mark_as_key(argument: &mut Argument, key_spec: usize) {
    argument.kind = ArgumentType::Key;
    argument.key_spec = Some(key_spec);
}

/// Returns the index of the key specification for which argument `at` is a key in every request. This includes the
/// first key of a variable-length key list.
fn key_spec_at(spec: &Spec, at: usize) -> Option<usize> {
    spec.keys.iter().position(|key| {
        let Begin::Index(begin) = key.begin else { return false };
        if key.flags.has(KeyFlags::NOT_KEY) {
            return false;
        }
        let from_begin = at as i16 - begin;
        match key.find {
            Find::Range { last, step, .. } => {
                from_begin == 0 || from_begin > 0 && from_begin <= last && from_begin % step.max(1) == 0
            }
            Find::KeyNum { first, .. } => from_begin == first,
            Find::Unknown => false,
        }
    })
}

/// Marks as keys the arguments that follow the keyword of a key specification.
fn find_keyword_keys(arguments: &mut [Argument], spec: &Spec) {
    for (index, key) in spec.keys.iter().enumerate() {
        let Begin::Keyword { word, .. } = key.begin else {
            continue;
        };
        for argument in arguments.iter_mut().filter(|a| a.token == Some(word)) {
            match argument.arguments.first_mut() {
                Some(first) => mark_as_key(first, index),
                None => mark_as_key(argument, index),
            }
        }
    }
}
