//! Reading and writing the values of module types.
//!
//! This file handles the type id, the kind of each item and the end marker. The type itself decides which items a value
//! consists of (`value::module`).
//!
//! Counterpart in C Redis: the `RDB_TYPE_MODULE_2` branches of `rdbSaveObject` and `rdbLoadObject`.
//!
//! ```text
//! 7 module            id (kind, data)... 0         kinds: 1 and 2 integer, 3 f32, 4 f64, 5 string
//! id                  a length of 64 bits: nine characters of 6 bits each, then 10 bits of encoding version
//! ```

use std::io::{self, Read, Write};

use super::format::module;
use super::object::Decoded;
use super::output::Output;
use super::source::{self, Source};
use super::{RdbError, RdbErrorKind as Kind};
use crate::value::Value;
use crate::value::module::{AuxPosition, AuxRecord, AuxType, ItemReader, ItemWriter, LoadError, ModuleRef, ModuleType};

const ID_CHARACTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const VERSION_BITS: usize = 10;

/// Returns the type name in a module type id.
pub(super) fn type_name(id: u64) -> [u8; 9] {
    std::array::from_fn(|i| ID_CHARACTERS[(id >> (VERSION_BITS + 6 * (8 - i)) & 63) as usize])
}

fn type_id(name: &str, version: u16) -> u64 {
    let code = |character| ID_CHARACTERS.iter().position(|known| *known == character);
    let codes = name.bytes().map(|character| code(character).expect("a type name has only the characters of an id"));
    codes.fold(0, |id, code| id << 6 | code as u64) << VERSION_BITS | u64::from(version)
}

/// Reads a value of RDB type 7. If its type is not built in, reads only the id.
pub(super) fn decode<R: Read>(source: &mut Source<R>) -> source::Result<Decoded> {
    let id = source.length()?;
    let name = type_name(id);
    let Some(module_type) = ModuleType::find(&name) else { return Ok(Decoded::UnknownModule(name)) };
    let value = read_items(source, module_type.name, |items| (module_type.load)(items, version_of(id)))?;
    Ok(Decoded::Value(Value::Module(value)))
}

/// Reads the items of a record that belongs to no key. Reads nothing and returns `None` if its type is not built in,
/// or skips the record's encoding version.
pub(super) fn decode_aux<R: Read>(source: &mut Source<R>, id: u64, when: u64) -> source::Result<Option<AuxRecord>> {
    let aux_type = AuxType::find(&type_name(id)).filter(|aux_type| !(aux_type.skips_version)(version_of(id)));
    let Some(aux_type) = aux_type else { return Ok(None) };
    let position = if when == AuxPosition::AfterKeys as u64 { AuxPosition::AfterKeys } else { AuxPosition::BeforeKeys };
    read_items(source, aux_type.name, |items| (aux_type.load)(items, version_of(id), position)).map(Some)
}

fn version_of(id: u64) -> u16 {
    (id % (1 << VERSION_BITS)) as u16
}

/// Runs the loader of the type `name`, and reads the end marker.
fn read_items<R: Read, T>(
    source: &mut Source<R>,
    name: &'static str,
    load: impl FnOnce(&mut dyn ItemReader) -> Result<T, LoadError>,
) -> source::Result<T> {
    let mut items = Items { source, error: None, skips_rest: false };
    let loaded = load(&mut items).and_then(|value| items.end().map(|()| value));
    match (items.error, loaded) {
        (Some(error), _) => Err(error),
        (None, Ok(value)) => Ok(value),
        (None, Err(reason)) => source.fail(Kind::BadModuleValue { name, reason }),
    }
}

/// Runs `load` on items that have no type id and no end marker, as `RedisModule_SaveDataTypeToString` writes them.
pub fn parse_module_items<T>(
    bytes: &[u8],
    load: impl FnOnce(&mut dyn ItemReader) -> Result<T, LoadError>,
) -> Result<T, LoadError> {
    let source = &mut Source::new(bytes, false, Some(bytes.len() as u64));
    load(&mut Items { source, error: None, skips_rest: false })
}

/// Reads items for a type's loader.
struct Items<'a, R: Read> {
    source: &'a mut Source<R>,
    /// The first error of the source. It takes precedence over the loader's result, so that the caller can distinguish
    /// a truncated input from an invalid value.
    error: Option<RdbError>,
    skips_rest: bool,
}

impl<R: Read> Items<'_, R> {
    fn read<T>(&mut self, read: impl FnOnce(&mut Source<R>) -> source::Result<T>) -> Result<T, LoadError> {
        if self.error.is_none() {
            match read(self.source) {
                Ok(value) => return Ok(value),
                Err(error) => self.error = Some(error),
            }
        }
        Err("the input cannot be read".into())
    }

    /// Reads the kind of the next item, which must be one of `kinds`.
    fn kind(&mut self, kinds: &[u64], expected: &str) -> Result<(), LoadError> {
        kinds.contains(&self.read(Source::length)?).ok_or_else(|| LoadError::expected(expected))
    }

    fn end(&mut self) -> Result<(), LoadError> {
        match self.skips_rest {
            true => self.read(super::skip::skip_module_data).map(drop),
            false => self.kind(&[module::EOF], "the end of the value"),
        }
    }
}

impl<R: Read> ItemReader for Items<'_, R> {
    fn unsigned(&mut self) -> Result<u64, LoadError> {
        self.kind(&[module::UINT, module::SINT], "an integer")?;
        self.read(Source::length)
    }

    fn float(&mut self) -> Result<f32, LoadError> {
        self.kind(&[module::FLOAT], "a float")?;
        self.read(Source::array).map(f32::from_le_bytes)
    }

    fn double(&mut self) -> Result<f64, LoadError> {
        self.kind(&[module::DOUBLE], "a double")?;
        self.read(Source::array).map(f64::from_le_bytes)
    }

    fn string(&mut self) -> Result<Vec<u8>, LoadError> {
        self.kind(&[module::STRING], "a string")?;
        let mut bytes = Vec::new();
        self.read(|source| source.string().map(|string| string.store(&mut bytes)))?;
        Ok(bytes)
    }

    fn skip_rest(&mut self) {
        self.skips_rest = true;
    }
}

impl<W: Write> Output<W> {
    pub(super) fn module_value(&mut self, key: &[u8], value: ModuleRef<'_>) -> io::Result<()> {
        value.with(|value| self.items_of_key(key, value.name(), value.version(), |items| value.save(items)))
    }

    /// Writes a type id, the items that `save` supplies, and the end marker.
    pub(super) fn module_items(
        &mut self,
        name: &str,
        version: u16,
        save: impl FnOnce(&mut dyn ItemWriter),
    ) -> io::Result<()> {
        self.items_of_key(b"", name, version, save)
    }

    fn items_of_key(
        &mut self,
        key: &[u8],
        name: &str,
        version: u16,
        save: impl FnOnce(&mut dyn ItemWriter),
    ) -> io::Result<()> {
        self.length(type_id(name, version))?;
        let mut items = ItemOutput { out: self, key, result: Ok(()) };
        save(&mut items);
        items.result?;
        self.length(module::EOF)
    }
}

/// Writes the items of a value until the first error.
struct ItemOutput<'a, W> {
    out: &'a mut Output<W>,
    key: &'a [u8],
    result: io::Result<()>,
}

impl<W: Write> ItemOutput<'_, W> {
    fn item(&mut self, kind: u64, write: impl FnOnce(&mut Output<W>) -> io::Result<()>) {
        if self.result.is_ok() {
            self.result = self.out.length(kind).and_then(|()| write(self.out));
        }
    }
}

impl<W: Write> ItemWriter for ItemOutput<'_, W> {
    fn unsigned(&mut self, value: u64) {
        self.item(module::UINT, |out| out.length(value));
    }

    fn float(&mut self, value: f32) {
        self.item(module::FLOAT, |out| out.put(&value.to_le_bytes()));
    }

    fn double(&mut self, value: f64) {
        self.item(module::DOUBLE, |out| out.put(&value.to_le_bytes()));
    }

    fn string(&mut self, bytes: &[u8]) {
        self.item(module::STRING, |out| out.string(bytes));
    }

    fn key_name(&mut self) {
        self.string(self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_type_ids_hold_the_name_and_the_version() {
        assert_eq!(type_id("ReJSON-RL", 3), 0x45e2_5238_df91_2c03);
        for name in ID_CHARACTERS.windows(9) {
            assert_eq!(type_name(type_id(str::from_utf8(name).unwrap(), 1023)), name);
        }
    }
}
