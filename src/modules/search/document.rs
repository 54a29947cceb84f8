//! Read access to the hash or JSON value of an indexed key.
//!
//! An index stores no copy of a document. Values that its record lacks are read from the keyspace.
//!
//! Invariants: a document hides expired hash fields. Reading changes nothing, not even the access time of the key.
//!
//! Counterpart in C Redis: `RLookup_LoadDocument` of RediSearch.

use std::borrow::Cow;

use redstart_base::float;
use redstart_base::millis::Millis;
use redstart_store::ds::element::Elem;
use redstart_store::keyspace::{Db, EntryRef, ValueBuf};
use redstart_store::value::hash::{Hash, HashRef};
use redstart_store::value::{Typed, ValueRef};

use super::schema::{Definition, KeyType};
use crate::json::{self, Budget, Json, JsonRef, Number, Path};

/// The name under which a query returns the key of a document.
pub(crate) const KEY: &[u8] = b"__key";

#[derive(Clone, Copy)]
pub(crate) enum Document<'a> {
    Hash(HashRef<'a>),
    Json(JsonRef<'a>),
}

/// The name and the value of a field.
pub(crate) type NamedValue<'a> = (Cow<'a, [u8]>, Cow<'a, [u8]>);

/// The location of a value within a document.
#[derive(Clone, Debug)]
pub(crate) enum FieldPath<'a> {
    Hash(&'a [u8]),
    Json(Path<'a>),
    /// Text that is not a JSON path. No document has a value there.
    Invalid,
}

impl<'a> FieldPath<'a> {
    /// Interprets `path` as a hash field or a JSON path.
    pub(crate) fn new(key_type: KeyType, path: &'a [u8]) -> FieldPath<'a> {
        match key_type {
            KeyType::Hash => FieldPath::Hash(path),
            KeyType::Json => Path::parse(path).map_or(FieldPath::Invalid, FieldPath::Json),
        }
    }

    /// Interprets `name` as the name of a schema field, or else as a hash field or a JSON path that starts with `$`.
    pub(crate) fn resolve(definition: &'a Definition, name: &'a [u8]) -> FieldPath<'a> {
        match definition.field(name) {
            Some((_, field)) => FieldPath::new(definition.key_type, &field.path),
            None if definition.key_type == KeyType::Json && !name.starts_with(b"$") => FieldPath::Invalid,
            None => FieldPath::new(definition.key_type, name),
        }
    }

    pub(crate) fn is_valid(&self) -> bool {
        !matches!(self, FieldPath::Invalid)
    }
}

/// A value in a document. Every value of a hash is `Bytes`. A JSON boolean is the integer 0 or 1, and an array or an
/// object is its JSON text.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FieldValue<'a> {
    Null,
    Integer(i64),
    Float(f64),
    Bytes(Cow<'a, [u8]>),
}

impl<'a> FieldValue<'a> {
    fn from_json(value: JsonRef<'a>) -> FieldValue<'a> {
        match value.get() {
            Json::Null => FieldValue::Null,
            Json::Bool(value) => FieldValue::Integer(value.into()),
            Json::Number(Number::Signed(value)) => FieldValue::Integer(value),
            Json::Number(number) => FieldValue::Float(number.as_f64()),
            Json::String(string) => FieldValue::Bytes(Cow::Borrowed(string)),
            Json::Array(_) | Json::Object(_) => FieldValue::Bytes(Cow::Owned(json::to_text(value))),
        }
    }

    fn into_owned(self) -> FieldValue<'static> {
        match self {
            FieldValue::Null => FieldValue::Null,
            FieldValue::Integer(value) => FieldValue::Integer(value),
            FieldValue::Float(value) => FieldValue::Float(value),
            FieldValue::Bytes(bytes) => FieldValue::Bytes(Cow::Owned(bytes.into_owned())),
        }
    }

    /// Returns the value as a number. A string is parsed.
    pub(crate) fn as_number(&self) -> Option<f64> {
        match self {
            FieldValue::Null => None,
            FieldValue::Integer(value) => Some(*value as f64),
            FieldValue::Float(value) => Some(*value),
            FieldValue::Bytes(bytes) => float::parse_f64(bytes),
        }
    }

    /// Returns the value as a reply shows it, or `None` for a JSON null.
    pub(crate) fn into_bytes(self) -> Option<Cow<'a, [u8]>> {
        match self {
            FieldValue::Null => None,
            FieldValue::Integer(value) => Some(Cow::Owned(value.to_string().into_bytes())),
            FieldValue::Float(value) => Some(Cow::Owned(format_number(value))),
            FieldValue::Bytes(bytes) => Some(bytes),
        }
    }
}

/// Returns the shortest text that parses as `value`.
pub(super) fn format_number(value: f64) -> Vec<u8> {
    let mut text = Vec::new();
    float::DoubleFormat::Short.write(&mut text, value);
    text
}

pub(super) fn bytes_of(elem: Elem<'_>) -> Cow<'_, [u8]> {
    match elem {
        Elem::Str(bytes) => Cow::Borrowed(bytes),
        Elem::Int(_) => Cow::Owned(elem.to_vec()),
    }
}

impl<'a> Document<'a> {
    /// Returns the value of `entry` as of `now`, or `None` if it is not of the type `key_type`.
    pub(crate) fn of(
        entry: EntryRef<'a>,
        key_type: KeyType,
        now: Millis,
        buf: &'a mut ValueBuf,
    ) -> Option<Document<'a>> {
        Document::of_value(entry.collection(buf)?, key_type, now)
    }

    fn of_value(value: ValueRef<'a>, key_type: KeyType, now: Millis) -> Option<Document<'a>> {
        match key_type {
            KeyType::Hash => Hash::of(value).map(|hash| hash.at(now)).filter(|hash| !hash.is_empty()).map(Self::Hash),
            KeyType::Json => json::Document::of(value).map(Document::Json),
        }
    }

    /// Looks up `key`. Returns `None` if the key is missing, has expired or is of another type.
    pub(crate) fn open(
        db: &'a Db,
        key: &[u8],
        key_type: KeyType,
        now: Millis,
        buf: &'a mut ValueBuf,
    ) -> Option<Document<'a>> {
        let entry = db.entries.get(db.entries.hash(key), key).filter(|entry| !entry.is_expired(now))?;
        Document::of(entry, key_type, now, buf)
    }

    /// Returns one value of the document `key`. It is a copy only if the document is compressed.
    pub(crate) fn read_field(
        db: &'a Db,
        key: &[u8],
        key_type: KeyType,
        now: Millis,
        path: &FieldPath<'_>,
    ) -> Option<FieldValue<'a>> {
        let entry = db.entries.get(db.entries.hash(key), key).filter(|entry| !entry.is_expired(now))?;
        match entry.uncompressed_collection() {
            Some(value) => Document::of_value(value, key_type, now)?.get(path),
            None => Some(Document::of(entry, key_type, now, &mut ValueBuf::new())?.get(path)?.into_owned()),
        }
    }

    /// Returns the value of a hash field, or the first match of a JSON path.
    pub(crate) fn get(self, path: &FieldPath<'_>) -> Option<FieldValue<'a>> {
        match (self, path) {
            (Document::Hash(hash), FieldPath::Hash(field)) => hash.get(field).map(bytes_of).map(FieldValue::Bytes),
            (Document::Json(root), FieldPath::Json(path)) => {
                path.first(root, &mut Budget::for_document(root.size())).ok()?.map(FieldValue::from_json)
            }
            _ => None,
        }
    }

    /// Like [`Document::get`], but from dialect 3 on returns all matches of a JSON path as the text of an array.
    pub(crate) fn get_in_dialect(self, path: &FieldPath<'_>, dialect: u32) -> Option<FieldValue<'a>> {
        let (Document::Json(root), FieldPath::Json(path), 3..) = (self, path, dialect) else { return self.get(path) };
        let matches = path.select(root, &mut Budget::for_document(root.size())).ok()?;
        // Matches can repeat or contain each other, so their total size needs a bound.
        let size = matches.iter().fold(0usize, |size, value| size.saturating_add(value.size()));
        if matches.is_empty() || size > (64 << 20) + 32 * root.size() {
            return None;
        }
        let texts: Vec<_> = matches.into_iter().map(json::to_text).collect();
        Some(FieldValue::Bytes(Cow::Owned([b"[", &texts.join(&b',')[..], b"]"].concat())))
    }

    /// Returns the fields of a hash other than its metadata, or a JSON document as the single field `$`.
    pub(crate) fn contents(self, definition: &Definition, dialect: u32) -> Vec<NamedValue<'a>> {
        match self {
            Document::Hash(hash) => {
                let fields = hash.iter().map(|(field, value)| (bytes_of(field), bytes_of(value)));
                fields.filter(|(field, _)| !definition.is_metadata(field)).collect()
            }
            Document::Json(root) => {
                let text = json::to_text(root);
                let text = if dialect >= 3 { [b"[", &text[..], b"]"].concat() } else { text };
                vec![(Cow::Borrowed(&b"$"[..]), Cow::Owned(text))]
            }
        }
    }
}
