//! Decoding of the template hashes of Redis 8.10, which store their field names apart from their values. They become
//! ordinary hashes.
//!
//! Counterpart in C Redis: the `RDB_TYPE_HASH_TMPL_*` branches of `rdbLoadObject`.
//!
//! ```text
//! F2       length: id; length (string: field)...              a template, which precedes the keys that use it
//! 30       string: a listpack of the template's id, value...
//! 32       length: the template's id; (string: value)...      one value for each field of the template
//!
//! 29       fields; string: a listpack of an unused id, value...      in DUMP payloads
//! 31       fields; (string: value)...
//! fields   0, string: a listpack of field...
//!          1, length (string: field)...
//! ```

use std::collections::BTreeMap;
use std::io::Read;

use redstart_base::num::MAX_DECIMAL_LEN;

use super::{PackedEncoding, check_element, each_string, initial_capacity, packed_elements, require_unique};
use crate::ds::element::Elem;
use crate::rdb::RdbErrorKind as Kind;
use crate::rdb::format::kind;
use crate::rdb::source::{Result, Source};
use crate::value::hash::HashBuilder;
use crate::value::{Hash, Limits};

const VALUE: &str = "Hash";
const FIELDS_IN_LISTPACK: u64 = 0;
const FIELDS_ONE_BY_ONE: u64 = 1;
const UNKNOWN_TEMPLATE: &str = "an unknown template id";
const WRONG_VALUE_COUNT: &str = "more or fewer values than its template has fields";

type Fields = Vec<Vec<u8>>;

/// The templates that a file has defined so far, by id.
#[derive(Default)]
pub(in crate::rdb) struct Templates(BTreeMap<u64, Fields>);

impl Templates {
    /// Reads the definition of a template.
    pub fn read<R: Read>(&mut self, source: &mut Source<R>) -> Result<()> {
        let id = source.length()?;
        match self.0.insert(id, read_fields(source, FIELDS_ONE_BY_ONE)?) {
            None => Ok(()),
            Some(_) => source.fail(Kind::BadValue("two hash templates have the same id")),
        }
    }
}

fn read_fields<R: Read>(source: &mut Source<R>, format: u64) -> Result<Fields> {
    let mut fields = Fields::new();
    match format {
        FIELDS_IN_LISTPACK => packed_elements(source, PackedEncoding::Listpack(VALUE), |field| {
            fields.push(field.to_vec());
            Ok(())
        })?,
        FIELDS_ONE_BY_ONE => {
            let count = source.count()?;
            each_string(source, count, VALUE, |field| {
                fields.push(field.to_vec());
                Ok(())
            })?;
        }
        _ => return source.fail(Kind::BadValue("the fields of a hash template have an unknown format")),
    }
    if fields.is_empty() { source.fail(Kind::BadValue("a hash template has no fields")) } else { Ok(fields) }
}

pub(super) fn decode<R: Read>(
    source: &mut Source<R>,
    code: u8,
    templates: &Templates,
    limits: &Limits,
) -> Result<Hash> {
    match code {
        kind::HASH_TEMPLATE_LISTPACK_REF => from_listpack(source, |id| templates.0.get(&id), limits),
        kind::HASH_TEMPLATE_ARRAY_REF => match templates.0.get(&source.length()?) {
            Some(fields) => from_strings(source, fields, limits),
            None => source.fail(Kind::BadElements { value: VALUE, encoding: "value", reason: UNKNOWN_TEMPLATE }),
        },
        _ => {
            let format = source.length()?;
            let fields = read_fields(source, format)?;
            match code {
                kind::HASH_TEMPLATE_LISTPACK => from_listpack(source, |_| Some(&fields), limits),
                _ => from_strings(source, &fields, limits),
            }
        }
    }
}

fn from_strings<R: Read>(source: &mut Source<R>, fields: &Fields, limits: &Limits) -> Result<Hash> {
    let mut hash = HashBuilder::new(initial_capacity(fields.len() as u64), limits);
    let mut digits = [0; MAX_DECIMAL_LEN];
    for field in fields {
        let is_new = hash.add(Elem::Str(field), Elem::Str(source.string()?.bytes(&mut digits)), None, limits);
        check_element(source, VALUE, require_unique(is_new))?;
    }
    Ok(hash.finish())
}

/// Reads a listpack of a template id and values. `template` returns the fields for that id.
fn from_listpack<'t, R: Read>(
    source: &mut Source<R>,
    template: impl Fn(u64) -> Option<&'t Fields>,
    limits: &Limits,
) -> Result<Hash> {
    let (encoding, mut hash) = (PackedEncoding::Listpack(VALUE), HashBuilder::new(0, limits));
    let mut remaining: Option<std::slice::Iter<'_, Vec<u8>>> = None;
    packed_elements(source, encoding, |element| {
        if let Some(fields) = &mut remaining {
            return require_unique(hash.add(Elem::Str(fields.next().ok_or(WRONG_VALUE_COUNT)?), element, None, limits));
        }
        let id = element.as_int().and_then(|id| u64::try_from(id).ok());
        remaining = Some(id.and_then(&template).ok_or(UNKNOWN_TEMPLATE)?.iter());
        Ok(())
    })?;
    if remaining.is_none_or(|fields| fields.len() > 0) {
        return encoding.bad_element(source, WRONG_VALUE_COUNT);
    }
    Ok(hash.finish())
}
