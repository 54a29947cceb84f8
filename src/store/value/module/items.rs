//! The items that a module value is saved as: integers, floats, doubles and strings, each marked with its kind.
//!
//! `rdb` implements the two traits for files and DUMP payloads. [`ItemBuffer`] implements them in memory, for tests and
//! fuzz targets.
//!
//! Counterpart in C Redis: `RedisModule_SaveUnsigned`, `RedisModule_LoadUnsigned` and similar functions.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::fmt;

/// Receives the items of one value. The implementation keeps the first I/O error for its caller.
pub trait ItemWriter {
    /// Writes an integer. A signed integer is written as its 64 bits.
    fn unsigned(&mut self, value: u64);
    fn float(&mut self, value: f32);
    fn double(&mut self, value: f64);
    fn string(&mut self, bytes: &[u8]);

    /// Writes the name of the value's key as a string. The name is empty except in an RDB file.
    fn key_name(&mut self) {
        self.string(b"");
    }
}

/// Supplies the items of one value. Each method fails if the next item is of another kind or if there is none.
pub trait ItemReader {
    fn unsigned(&mut self) -> Result<u64, LoadError>;
    fn float(&mut self) -> Result<f32, LoadError>;
    fn double(&mut self) -> Result<f64, LoadError>;
    /// Reads a string. The allocation is bounded by the input that has actually arrived.
    fn string(&mut self) -> Result<Vec<u8>, LoadError>;

    /// Declares that the loader reads no further items, and that the remaining ones are no error.
    fn skip_rest(&mut self) {}
}

/// The reason why a saved value is invalid. The caller of the loader adds the type's name and the offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadError(pub Cow<'static, str>);

impl LoadError {
    /// Returns the error for an encoding version that the type cannot read.
    pub fn unknown_version(version: u16) -> LoadError {
        format!("encoding version {version} is not supported").into()
    }

    /// Returns the error for an item that is missing or of another kind. `expected` is a phrase such as "a string".
    pub fn expected(expected: &str) -> LoadError {
        format!("expected {expected}").into()
    }
}

impl From<&'static str> for LoadError {
    fn from(reason: &'static str) -> LoadError {
        LoadError(Cow::Borrowed(reason))
    }
}

impl From<String> for LoadError {
    fn from(reason: String) -> LoadError {
        LoadError(Cow::Owned(reason))
    }
}

impl fmt::Display for LoadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Item {
    Unsigned(u64),
    Float(f32),
    Double(f64),
    String(Vec<u8>),
}

/// A queue of items in memory. Writing appends items, and reading removes them from the front.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ItemBuffer(pub VecDeque<Item>);

impl ItemWriter for ItemBuffer {
    fn unsigned(&mut self, value: u64) {
        self.0.push_back(Item::Unsigned(value));
    }

    fn float(&mut self, value: f32) {
        self.0.push_back(Item::Float(value));
    }

    fn double(&mut self, value: f64) {
        self.0.push_back(Item::Double(value));
    }

    fn string(&mut self, bytes: &[u8]) {
        self.0.push_back(Item::String(bytes.to_vec()));
    }
}

impl ItemReader for ItemBuffer {
    fn unsigned(&mut self) -> Result<u64, LoadError> {
        let Some(Item::Unsigned(value)) = self.0.pop_front() else { return Err(LoadError::expected("an integer")) };
        Ok(value)
    }

    fn float(&mut self) -> Result<f32, LoadError> {
        let Some(Item::Float(value)) = self.0.pop_front() else { return Err(LoadError::expected("a float")) };
        Ok(value)
    }

    fn double(&mut self) -> Result<f64, LoadError> {
        let Some(Item::Double(value)) = self.0.pop_front() else { return Err(LoadError::expected("a double")) };
        Ok(value)
    }

    fn string(&mut self) -> Result<Vec<u8>, LoadError> {
        let Some(Item::String(bytes)) = self.0.pop_front() else { return Err(LoadError::expected("a string")) };
        Ok(bytes)
    }
}
