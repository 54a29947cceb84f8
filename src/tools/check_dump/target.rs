//! `redis-check-rdb --target`: says whether another release can load a snapshot, and names what it cannot load.
//!
//! Reads a file that has passed the ordinary check, finds the features of each key and record, and compares them with
//! those of the [`Release`].
//!
//! Invariants: the memory does not grow with the number of keys, and neither does the output unless the user asks for
//! all names. Names are quoted as in redis-cli.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use redstart_base::quote;
use redstart_store::rdb::{Item, ReadOptions, Reader, VALKEY_VERSION, View};
use redstart_store::value::ValueRef;
use redstart_store::value::module::AuxType;

use super::release::{Feature, Release};
use crate::LibraryCheck;
use crate::library_name;

/// The number of names that are listed for each feature.
const MAX_LISTED: usize = 10;
/// Listed names are cut after this many bytes.
const MAX_NAME_LEN: usize = 200;
/// The first encoding version of time series that can hold NaN.
const NAN_SERIES_VERSION: u16 = 9;

/// The keys, indexes or libraries that have one feature.
#[derive(Default)]
struct Found {
    count: u64,
    listed: Vec<String>,
}

struct Findings<'a> {
    release: &'a Release,
    /// Whether to print every name when it is found, instead of listing a few at the end.
    prints_all: bool,
    found: BTreeMap<Feature, Found>,
    out: &'a mut dyn Write,
}

/// Prints the obstacles and the verdict. Returns true if `release` can load the snapshot.
pub fn check(
    input: impl Read,
    size: Option<u64>,
    release: &Release,
    prints_all: bool,
    check_libraries: LibraryCheck,
    out: &mut dyn Write,
) -> io::Result<bool> {
    let mut reader = Reader::new(input, ReadOptions { limit: size, ..ReadOptions::default() });
    let changed = |error| io::Error::other(format!("the file changed while it was being checked: {error}"));
    let format = reader.header().map_err(changed)?;
    let is_compressed = reader.is_compressed();
    let mut findings = Findings { release, prints_all, found: BTreeMap::new(), out };
    let mut db = 0;
    loop {
        match reader.next_item().map_err(changed)? {
            Item::SelectDb(id) => db = id,
            Item::Entry(entry) => {
                let View::Object(value) = entry.value.as_ref() else { continue };
                for feature in features(value, format).into_iter().flatten() {
                    findings.add(feature, Some(db), entry.key)?;
                }
            }
            Item::Function(code) if check_libraries(&[code.to_vec()], false).is_err() => {
                findings.add(Feature::ServerAlias, None, library_name(code))?;
            }
            Item::ModuleRecord { module, record } => {
                let kind = AuxType::find(&module);
                let mut names = kind.map_or(Vec::new(), |kind| (kind.names)(&record));
                for name in names.iter().filter(|_| module == *b"ft_index0") {
                    let create = kind.and_then(|kind| (kind.commands)(&record, name).into_iter().next());
                    let mut features = create.iter().flat_map(|create| create.windows(2)).filter_map(index_feature);
                    features.try_for_each(|feature| findings.add(feature, None, name))?;
                }
                // Even an empty record, which Redis Stack writes, needs its module.
                if names.is_empty() {
                    names.push(b"(empty record)");
                }
                names.iter().try_for_each(|name| findings.add(module_feature(&module, 0), None, name))?;
            }
            Item::ModuleAux { module, .. } => findings.add(module_feature(&module, 0), None, &module)?,
            Item::Eof(_) => return findings.finish(format, is_compressed),
            _ => {}
        }
    }
}

/// Returns the features of a value in a file of the RDB version `format`.
fn features(value: ValueRef<'_>, format: u32) -> [Option<Feature>; 2] {
    let only = |feature| [Some(feature), None];
    match value {
        ValueRef::Hash(hash) if hash.first_expire().is_some() => {
            only(if format < VALKEY_VERSION { Feature::FieldTtls } else { Feature::ValkeyFieldTtls })
        }
        ValueRef::Stream(stream) => [
            stream.persistent_producers().map(|_| Feature::Producers),
            stream.log().nodes().any(|node| node.has_ambiguous_element()).then_some(Feature::AmbiguousLength),
        ],
        ValueRef::Array(_) => only(Feature::Array),
        ValueRef::Module(value) => only(value.with(|value| module_feature(value.name().as_bytes(), value.version()))),
        ValueRef::Hash(_) | ValueRef::List(_) | ValueRef::Set(_) | ValueRef::Zset(_) => [None, None],
    }
}

/// Returns the feature that two consecutive arguments of FT.CREATE stand for.
fn index_feature(arguments: &[Vec<u8>]) -> Option<Feature> {
    match &arguments.join(&b' ')[..] {
        b"INDEXALL ENABLE" => Some(Feature::IndexAll),
        b"LANGUAGE tagalog" => Some(Feature::Tagalog),
        b"LANGUAGE malay" => Some(Feature::Malay),
        _ => None,
    }
}

fn module_feature(type_name: &[u8], version: u16) -> Feature {
    match type_name {
        b"ReJSON-RL" => Feature::Json,
        b"MBbloom--" | b"MBbloomCF" | b"CMSk-TYPE" | b"TopK-TYPE" | b"TDIS-TYPE" => Feature::Probabilistic,
        b"TSDB-TYPE" if version >= NAN_SERIES_VERSION => Feature::NanTimeSeries,
        b"TSDB-TYPE" => Feature::TimeSeries,
        b"vectorset" => Feature::VectorSet,
        b"trietype0" => Feature::Suggestions,
        b"ft_index0" => Feature::Index,
        b"scdtype00" => Feature::WordList,
        _ => Feature::OtherModule,
    }
}

/// Quotes at most `max_len` bytes of a name. A key also gets its database.
fn label(db: Option<u64>, name: &[u8], max_len: usize) -> String {
    let mut quoted = db.map_or(Vec::new(), |db| format!("DB {db} ").into_bytes());
    quote::repr(&mut quoted, &name[..name.len().min(max_len)]);
    String::from_utf8_lossy(&quoted).into_owned() + if name.len() > max_len { "..." } else { "" }
}

impl Findings<'_> {
    fn add(&mut self, feature: Feature, db: Option<u64>, name: &[u8]) -> io::Result<()> {
        if self.release.loads(feature) {
            return Ok(());
        }
        let found = self.found.entry(feature).or_default();
        found.count += 1;
        if self.prints_all {
            writeln!(self.out, "[key] {}: {}", feature.describe()[0], label(db, name, usize::MAX))?;
        } else if found.listed.len() < MAX_LISTED {
            found.listed.push(label(db, name, MAX_NAME_LEN));
        }
        Ok(())
    }

    /// Prints the findings and the verdict. Returns true if the release can load the file.
    fn finish(self, format: u32, is_compressed: bool) -> io::Result<bool> {
        let Findings { release, prints_all, found, out } = self;
        let mut can_load = release.reads_format(format);
        if !can_load {
            writeln!(out, "[target] The file has RDB version {format}, which {release} does not read.")?;
        }
        if is_compressed && !release.reads_compressed_files() {
            can_load = false;
            writeln!(out, "[target] The file is compressed with LZ4, which {release} does not read. Save it again.")?;
        }
        for (&feature, Found { count, listed }) in &found {
            let [what, needs, remedy] = feature.describe();
            can_load = false;
            writeln!(out, "[target] {what}: {count}. Needed: {needs}. {remedy}.")?;
            listed.iter().try_for_each(|name| writeln!(out, "[target]     {name}"))?;
            if !prints_all && *count > MAX_LISTED as u64 {
                writeln!(out, "[target]     and {} more, which --keys lists", count - MAX_LISTED as u64)?;
            }
        }
        if found.keys().any(|feature| release.lacks_only_a_module(*feature)) {
            writeln!(out, "[target] If MODULE LIST on the target shows the needed modules, name them with --modules.")?;
        }
        writeln!(out, "[target] {release} {} load this file.", if can_load { "can" } else { "CANNOT" })?;
        Ok(can_load)
    }
}

#[cfg(test)]
mod tests {
    use redstart_store::value::module::ModuleType;

    use super::*;

    #[test]
    fn every_built_in_module_type_has_a_feature() {
        redstart_modules::register();
        for module_type in ModuleType::all() {
            assert_ne!(module_feature(module_type.name.as_bytes(), 0), Feature::OtherModule, "{}", module_type.name);
        }
    }
}
