//! The data outside the keys: function libraries, search indexes and their dictionaries.
//!
//! Reads each definition from a server or a snapshot as the commands that create it, so that one form serves for
//! comparing, migrating and restoring.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;

use redstart_store::value::module::{AuxRecord, AuxType};

use super::cluster::output;
use super::deployment::{Deployment, Failure, Info, Node, bytes_of, is_unknown, text_of};
use super::reply::Reply;
use crate::{library_name, printable};

/// The library that marks a target as an unfinished copy. It is not part of the data.
pub const MARKER_LIBRARY: &str = "redstart_migration";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Library,
    Index,
    /// Found only in snapshots, because no command lists the dictionaries of a server.
    Dictionary,
    /// Usually a part of its index. Only the undo separates it.
    Alias,
}

impl Class {
    pub fn name(self) -> &'static str {
        match self {
            Class::Library => "library",
            Class::Index => "index",
            Class::Dictionary => "dictionary",
            Class::Alias => "alias",
        }
    }
}

pub type Command = Vec<Vec<u8>>;

#[derive(Default)]
pub struct Definitions {
    /// The commands that create each definition, by class and name.
    pub commands: BTreeMap<(Class, Vec<u8>), Vec<Command>>,
    /// The commands for each index of a server, with the options that only some servers show in FT.INFO. A copy needs
    /// those options, but a comparison must ignore them.
    pub full_commands: BTreeMap<(Class, Vec<u8>), Vec<Command>>,
    /// The classes that the server refuses to list, each with its error.
    pub unreadable: BTreeMap<Class, String>,
}

impl Definitions {
    /// Returns the definitions of each master.
    pub fn of_masters(side: &mut Deployment<'_>) -> Result<Vec<Definitions>, Failure> {
        side.select(0)?;
        side.masters.iter_mut().map(Definitions::read).collect()
    }

    /// Returns the definitions that any of `masters` has.
    pub fn union(masters: &[Definitions]) -> Definitions {
        Definitions {
            commands: masters.iter().flat_map(|master| master.commands.clone()).collect(),
            full_commands: masters.iter().flat_map(|master| master.full_commands.clone()).collect(),
            unreadable: masters.iter().flat_map(|master| master.unreadable.clone()).collect(),
        }
    }

    pub fn read(node: &mut Node) -> Result<Definitions, Failure> {
        let mut found = Definitions::default();
        for library in found.list(node, Class::Library, &[b"FUNCTION", b"LIST", b"WITHCODE"])?.elements() {
            let (name, code) = (field(library, "library_name"), field(library, "library_code"));
            found.add(Class::Library, &name, vec![words(&[b"FUNCTION", b"LOAD", b"REPLACE", &code])]);
        }
        for name in found.list(node, Class::Index, &[b"FT._LIST"])?.elements().iter().map(bytes_of) {
            let info = found.list(node, Class::Index, &[b"FT.INFO", &name])?;
            if info.error().is_none() {
                let synonyms = synonym_commands(&name, &found.list(node, Class::Index, &[b"FT.SYNDUMP", &name])?);
                let commands = |is_full| [&[create_command(&name, &info, is_full)], &synonyms[..]].concat();
                found.add(Class::Index, &name, commands(false));
                found.full_commands.insert((Class::Index, name.clone()), commands(true));
            }
        }
        Ok(found)
    }

    /// Adds a library of a snapshot. Its command lacks REPLACE, because a restore changes no existing library.
    pub fn add_library(&mut self, code: &[u8]) {
        self.add(Class::Library, library_name(code), vec![words(&[b"FUNCTION", b"LOAD", code])]);
    }

    /// Adds the indexes or dictionaries in a module's record of a snapshot.
    pub fn add_record(&mut self, module: &[u8], record: &AuxRecord) {
        let Some(aux_type) = AuxType::find(module) else { return };
        for name in (aux_type.names)(record) {
            let commands = (aux_type.commands)(record, name);
            let Some(first) = commands.first() else { continue };
            let class = if first[0] == b"FT.DICTADD" { Class::Dictionary } else { Class::Index };
            self.add(class, name, commands);
        }
    }

    fn add(&mut self, class: Class, name: &[u8], commands: Vec<Command>) {
        if class != Class::Library || name != MARKER_LIBRARY.as_bytes() {
            self.commands.entry((class, name.to_vec())).or_insert(commands);
        }
    }

    /// Runs a command that describes definitions, and records an error unless the server lacks the feature.
    fn list(&mut self, node: &mut Node, class: Class, args: &[&[u8]]) -> Result<Reply, Failure> {
        let reply = node.try_call(args)?;
        if let Some(text) = reply.error()
            && (!is_unknown(&reply) || may_have(node, class)?)
        {
            self.unreadable.insert(class, printable(text));
        }
        Ok(reply)
    }
}

/// Sends the commands of one definition until one fails, and returns its error reply.
pub fn create(node: &mut Node, commands: &[Command]) -> Result<Option<Reply>, Failure> {
    for command in commands {
        let mut args: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let mut reply = node.try_call(&args)?;
        if reply.error().is_some_and(|text| text.starts_with(b"ERR LANGUAGE ")) {
            output::warn(format!("The target cannot stem the language of the index \"{}\".", printable(args[1])));
            // This form of FT.CREATE accepts the language, as a full sync does.
            args[0] = b"_FT._CREATEIFNX";
            reply = node.try_call(&args)?;
        }
        // The index may have spread from another master.
        if reply.error().is_some_and(|text| !text.ends_with(b"Index already exists")) {
            return Ok(Some(reply));
        }
    }
    Ok(None)
}

/// Returns false if the server shows that it has no such definitions. An unknown command does not show that, because it
/// may have been renamed.
fn may_have(node: &mut Node, class: Class) -> Result<bool, Failure> {
    let reply = node.call(&[b"INFO"])?;
    let info = Info::parse(&reply);
    Ok(match class {
        Class::Library => info.version() >= (7, 0) && info.text("number_of_libraries") != "0",
        Class::Index | Class::Dictionary | Class::Alias => {
            ["search,", "ft,"].iter().any(|name| text_of(&reply).contains(&format!("module:name={name}")))
        }
    })
}

pub fn words(args: &[&[u8]]) -> Command {
    args.iter().map(|arg| arg.to_vec()).collect()
}

fn field(reply: &Reply, name: &str) -> Vec<u8> {
    reply.field(name).map(bytes_of).unwrap_or_default()
}

/// Returns a number in a form that does not depend on how the server prints it.
fn number(reply: &Reply) -> Vec<u8> {
    text_of(reply).parse::<f64>().map_or_else(|_| bytes_of(reply), |number| number.to_string().into_bytes())
}

/// Returns `keyword`, the number of `items`, and the items.
fn counted(keyword: &[u8], items: Command) -> Command {
    [words(&[keyword, items.len().to_string().as_bytes()]), items].concat()
}

/// Returns the FT.CREATE command for the index that `info`, a reply of FT.INFO, describes. `is_full` selects the form
/// for [`Definitions::full_commands`].
fn create_command(name: &[u8], info: &Reply, is_full: bool) -> Command {
    let list = |reply: &Reply| reply.elements().iter().map(bytes_of).collect::<Command>();
    let keys = info.field("index_definition").unwrap_or(&Reply::Nil);
    let mut command = words(&[b"FT.CREATE", name, b"ON", &field(keys, "key_type")]);
    command.extend(keys.field("prefixes").into_iter().flat_map(|prefixes| counted(b"PREFIX", list(prefixes))));
    for (name, keyword) in [
        ("filter", "FILTER"),
        ("default_language", "LANGUAGE"),
        ("language_field", "LANGUAGE_FIELD"),
        ("score_field", "SCORE_FIELD"),
        ("payload_field", "PAYLOAD_FIELD"),
    ] {
        let value = field(keys, name);
        // Only some releases list these defaults.
        let is_default = match name {
            "default_language" => value == b"english",
            _ => value == format!("__{}", name.trim_end_matches("_field")).as_bytes(),
        };
        if !value.is_empty() && !is_default {
            command.extend([keyword.into(), value]);
        }
    }
    command.extend(keys.field("default_score").into_iter().flat_map(|score| [b"SCORE".to_vec(), number(score)]));
    command.extend(info.field("index_options").into_iter().flat_map(list));
    if let Some(mut stop_words) = info.field("stopwords_list").map(list) {
        stop_words.sort();
        command.extend(counted(b"STOPWORDS", stop_words));
    }
    if is_full && field(keys, "indexes_all") == b"true" {
        command.extend(words(&[b"INDEXALL", b"ENABLE"]));
    }
    command.push(b"SCHEMA".to_vec());
    let attributes = info.field("attributes").map_or(&[][..], Reply::elements);
    command.extend(attributes.iter().flat_map(|attribute| schema_field(attribute, is_full)));
    command
}

/// Returns the arguments of FT.CREATE for one element of the `attributes` of FT.INFO.
fn schema_field(attribute: &Reply, is_full: bool) -> Command {
    let mut args = words(&[&field(attribute, "identifier"), b"AS", &field(attribute, "attribute")]);
    let (mut algorithm, mut vector) = (None, Vec::new());
    let mut rest = attribute.elements().iter();
    while let Some(name) = rest.next().map(bytes_of) {
        let mut value = || rest.next().unwrap_or(&Reply::Nil);
        match &name[..] {
            b"identifier" | b"attribute" => {
                value();
            }
            b"type" | b"coord_system" => args.push(bytes_of(value())),
            b"WEIGHT" => args.extend([name, number(value())]),
            b"SEPARATOR" => {
                // The TAG fields of a JSON index have no separator by default.
                let separator = bytes_of(value());
                if !separator.is_empty() {
                    args.extend([name, separator]);
                }
            }
            b"algorithm" => algorithm = Some(bytes_of(value())),
            b"data_type" => vector.extend([b"TYPE".to_vec(), bytes_of(value())]),
            b"dim" | b"distance_metric" | b"M" | b"ef_construction" => {
                vector.extend([name.to_ascii_uppercase(), bytes_of(value())]);
            }
            b"ef_runtime" if is_full => vector.extend([name.to_ascii_uppercase(), bytes_of(value())]),
            // Any other parameter of a vector field has a value too. Flags are in upper case.
            [b'a'..=b'z', ..] if algorithm.is_some() => _ = value(),
            _ => args.push(name),
        }
    }
    if let Some(algorithm) = algorithm {
        args.splice(4.min(args.len())..4.min(args.len()), counted(&algorithm, vector));
    }
    // FT.INFO and FT.CREATE differ in their order: FT.CREATE takes the options that all types share last.
    let shared: [&[u8]; 3] = [b"SORTABLE", b"UNF", b"NOINDEX"];
    let start = 3.min(args.len());
    args[start..].sort_by_key(|arg| shared.contains(&arg.as_slice()));
    args
}

/// Returns the FT.SYNUPDATE commands for `dump`, a reply of FT.SYNDUMP.
fn synonym_commands(name: &[u8], dump: &Reply) -> Vec<Command> {
    let mut groups: BTreeMap<Vec<u8>, Command> = BTreeMap::new();
    for pair in dump.elements().as_chunks::<2>().0 {
        for group in pair[1].elements() {
            groups.entry(bytes_of(group)).or_default().push(bytes_of(&pair[0]));
        }
    }
    let command = |(group, mut terms): (Vec<u8>, Command)| {
        terms.sort();
        [words(&[b"FT.SYNUPDATE", name, &group]), terms].concat()
    };
    groups.into_iter().map(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ef_runtime_is_copied_but_not_compared_and_unknown_vector_parameters_are_ignored() {
        let info = "identifier v attribute v type VECTOR algorithm HNSW dim 2 ef_runtime 50 rerank TRUE INDEXMISSING";
        let attribute = Reply::Array(info.split(' ').map(|word| Reply::Bulk(word.into())).collect());
        let field = |is_full| String::from_utf8(schema_field(&attribute, is_full).join(&b' ')).unwrap();
        assert_eq!(field(true), "v AS v VECTOR HNSW 4 DIM 2 EF_RUNTIME 50 INDEXMISSING");
        assert_eq!(field(false), "v AS v VECTOR HNSW 2 DIM 2 INDEXMISSING");
    }
}
