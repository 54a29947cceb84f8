//! Function libraries: shebang parsing and the registry of loaded libraries.
//!
//! `Header` parses the line `#!lua name=...`. `Libraries` maps functions to libraries and detects name conflicts. A
//! function is identified by the index of its callback in the engine.
//!
//! Invariants: function names are case-insensitive and unique across libraries. Library names are case-sensitive.
//!
//! Counterpart in C Redis: `functionExtractLibMetaData`, `functionLibInfo`, `libraryJoin` of `functions.c`.

use std::collections::{BTreeMap, HashMap};

use redstart_base::quote;

use super::cache::ScriptFlags;

/// The parsed shebang line of a library.
#[derive(Debug, PartialEq, Eq)]
pub struct Header<'a> {
    pub name: String,
    /// The code after the shebang. It starts with the shebang's newline so that line numbers match the original source.
    pub body: &'a [u8],
}

pub(crate) const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least \
                            one character long";

/// Returns true if `name` is a valid library or function name.
pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
}

/// Converts bytes to a string for an error message, replacing invalid UTF-8.
fn lossy_string(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Header<'_> {
    pub fn parse(code: &[u8]) -> Result<Header<'_>, String> {
        if !code.starts_with(b"#!") {
            return Err("Missing library metadata".to_owned());
        }
        let invalid = || "Invalid library metadata".to_owned();
        let end = code.iter().position(|byte| *byte == b'\n').ok_or_else(invalid)?;
        let (line, body) = code.split_at(end);
        let words = quote::split_args(line).ok_or_else(invalid)?;
        let mut words = words.iter();
        let engine = words.next().map_or(&b""[..], |word| word.get(2..).unwrap_or_default());
        let mut name: Option<&[u8]> = None;
        for word in words {
            match word.split_at_checked(5) {
                Some((key, value)) if key.eq_ignore_ascii_case(b"name=") => {
                    if name.replace(value).is_some() {
                        return Err("Invalid metadata value, name argument was given multiple times".to_owned());
                    }
                }
                _ => return Err(format!("Invalid metadata value given: {}", lossy_string(word))),
            }
        }
        let name = name.ok_or("Library name was not given")?;
        if !is_valid_name(name) {
            return Err(BAD_NAME.to_owned());
        }
        if !engine.eq_ignore_ascii_case(b"lua") {
            return Err(format!("Engine '{}' not found", lossy_string(engine)));
        }
        Ok(Header { name: lossy_string(name), body })
    }
}

/// A function registered by a library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisteredFunction {
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: ScriptFlags,
    /// Index of the callback in the engine's function table.
    pub(crate) callback: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    pub name: String,
    /// Source as loaded, including the shebang line.
    pub code: Vec<u8>,
    pub functions: Vec<RegisteredFunction>,
}

/// Fixed overhead in bytes that the reported memory usage includes per library and per function, in addition to their
/// strings.
const LIBRARY_OVERHEAD: usize = 112;
const FUNCTION_OVERHEAD: usize = 96;
/// Maximum length of a function name that a lookup can lowercase without allocating.
const MAX_INLINE_NAME_LEN: usize = 64;

impl Library {
    fn memory(&self) -> usize {
        let functions = self.functions.iter().map(|function| {
            FUNCTION_OVERHEAD + 2 * function.name.len() + function.description.as_ref().map_or(0, Vec::len)
        });
        LIBRARY_OVERHEAD + 2 * self.name.len() + self.code.len() + functions.sum::<usize>()
    }
}

/// How FUNCTION RESTORE treats existing libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    Flush,
    Append,
    Replace,
}

/// The data that FCALL needs to call a registered function.
#[derive(Clone, Copy, Debug)]
pub struct Callable {
    pub callback: i64,
    pub flags: ScriptFlags,
}

#[derive(Debug, Default)]
pub struct Libraries {
    list: BTreeMap<String, Library>,
    /// Maps each lowercase function name to its library's name and its call data.
    functions: HashMap<Vec<u8>, (String, Callable)>,
    bytes: usize,
}

impl Libraries {
    /// Iterates over the libraries in name order.
    pub fn iter(&self) -> impl Iterator<Item = &Library> {
        self.list.values()
    }

    pub fn into_list(self) -> Vec<Library> {
        self.list.into_values().collect()
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// Returns the memory used by library sources and their bookkeeping in bytes, excluding the Lua state.
    pub fn memory(&self) -> usize {
        self.bytes
    }

    pub fn contains(&self, library: &str) -> bool {
        self.list.contains_key(library)
    }

    /// Looks up a function by name, ignoring case.
    pub fn function(&self, name: &[u8]) -> Option<&RegisteredFunction> {
        let library = self.list.get(&self.functions.get(&name.to_ascii_lowercase())?.0)?;
        library.functions.iter().find(|function| function.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Like `function`, but returns only the data needed for a call.
    pub fn callable(&self, name: &[u8]) -> Option<Callable> {
        let mut short = [0; MAX_INLINE_NAME_LEN];
        let found = match short.get_mut(..name.len()) {
            Some(lowercase) => {
                lowercase.copy_from_slice(name);
                lowercase.make_ascii_lowercase();
                self.functions.get(&*lowercase)
            }
            None => self.functions.get(&name.to_ascii_lowercase()),
        };
        found.map(|(_, callable)| *callable)
    }

    /// Returns the name of a function of `library` that another library already defines. An existing library with the
    /// same name is ignored, because `library` would replace it.
    pub fn conflicting_function<'l>(&self, library: &'l Library) -> Option<&'l str> {
        let other = |function: &&'l RegisteredFunction| {
            let owner = self.functions.get(&function.name.to_ascii_lowercase().into_bytes());
            owner.is_some_and(|(owner, _)| *owner != library.name)
        };
        library.functions.iter().find(other).map(|function| function.name.as_str())
    }

    /// Adds a library. The caller must have ruled out name conflicts.
    pub fn insert(&mut self, library: Library) {
        self.bytes += library.memory();
        for function in &library.functions {
            let callable = Callable { callback: function.callback, flags: function.flags };
            self.functions.insert(function.name.to_ascii_lowercase().into_bytes(), (library.name.clone(), callable));
        }
        self.list.insert(library.name.clone(), library);
    }

    pub fn remove(&mut self, name: &str) -> Option<Library> {
        let library = self.list.remove(name)?;
        self.bytes -= library.memory();
        for function in &library.functions {
            self.functions.remove(function.name.to_ascii_lowercase().as_bytes());
        }
        Some(library)
    }

    /// Adds all of `new` atomically and returns the libraries that were removed. On a conflict, changes nothing and
    /// returns the error message together with `new`.
    pub fn join(&mut self, new: Vec<Library>, policy: Policy) -> Result<Vec<Library>, (String, Vec<Library>)> {
        if policy == Policy::Flush {
            let removed = std::mem::take(self);
            new.into_iter().for_each(|library| self.insert(library));
            return Ok(removed.list.into_values().collect());
        }
        let clash = new.iter().find(|library| policy == Policy::Append && self.contains(&library.name));
        if let Some(library) = clash {
            return Err((format!("Library {} already exists", library.name), new));
        }
        let removed: Vec<Library> = new.iter().filter_map(|library| self.remove(&library.name)).collect();
        if let Some(function) = new.iter().find_map(|library| self.conflicting_function(library)) {
            let message = format!("Function {function} already exists");
            removed.into_iter().for_each(|library| self.insert(library));
            return Err((message, new));
        }
        new.into_iter().for_each(|library| self.insert(library));
        Ok(removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, functions: &[&str]) -> Library {
        let function = |name: &&str| RegisteredFunction {
            name: (*name).to_owned(),
            description: None,
            flags: ScriptFlags::default(),
            callback: 0,
        };
        Library { name: name.to_owned(), code: b"code".to_vec(), functions: functions.iter().map(function).collect() }
    }

    fn names(libraries: &Libraries) -> Vec<&str> {
        libraries.iter().map(|library| library.name.as_str()).collect()
    }

    #[test]
    fn library_header_is_parsed_and_validated() {
        let header = Header::parse(b"#!LUA NAME=\"lib\"\nreturn 1").unwrap();
        assert_eq!(header, Header { name: "lib".to_owned(), body: b"\nreturn 1" });
        let refused = [
            ("return 1", "Missing library metadata"),
            ("#!lua name=x", "Invalid library metadata"),
            ("#!lua name='x\n", "Invalid library metadata"),
            ("#!lua\n", "Library name was not given"),
            ("#!lua name=x foo=bar\n", "Invalid metadata value given: foo=bar"),
            ("#!lua name=x name=y\n", "Invalid metadata value, name argument was given multiple times"),
            ("#!lua name=\n", BAD_NAME),
            ("#!lua name=a-b\n", BAD_NAME),
            ("#! name=x\n", "Engine '' not found"),
            ("#!js name=x\n", "Engine 'js' not found"),
        ];
        for (code, error) in refused {
            assert_eq!(Header::parse(code.as_bytes()).unwrap_err(), error, "{code}");
        }
    }

    #[test]
    fn function_lookup_ignores_case() {
        let mut libraries = Libraries::default();
        libraries.insert(library("lib", &["One", "two"]));
        assert_eq!(libraries.function(b"ONE").unwrap().name, "One");
        assert!(libraries.function(b"three").is_none());
        assert!(libraries.function(b"\xff").is_none());
        assert_eq!((libraries.len(), libraries.function_count()), (1, 2));
        assert_eq!(libraries.conflicting_function(&library("other", &["ONE"])), Some("ONE"));
        assert_eq!(libraries.conflicting_function(&library("lib", &["ONE"])), None);
        assert!(libraries.memory() > 0);
        libraries.remove("lib");
        assert_eq!((libraries.len(), libraries.function_count(), libraries.memory()), (0, 0, 0));
    }

    #[test]
    fn library_join_is_all_or_nothing() {
        let mut libraries = Libraries::default();
        libraries.insert(library("a", &["f1"]));
        libraries.insert(library("b", &["f2"]));
        let error = libraries.join(vec![library("c", &["f3"]), library("a", &["f4"])], Policy::Append).unwrap_err();
        assert_eq!((error.0.as_str(), error.1.len()), ("Library a already exists", 2));
        let error = libraries.join(vec![library("a", &["f9", "F2"])], Policy::Replace).unwrap_err();
        assert_eq!(error.0, "Function F2 already exists");
        assert_eq!((names(&libraries), libraries.function_count()), (vec!["a", "b"], 2));
        assert!(libraries.function(b"f1").is_some(), "the replaced library is restored after the conflict");
        let removed = libraries.join(vec![library("a", &["f9"])], Policy::Replace).unwrap();
        assert_eq!((removed.len(), libraries.function_count()), (1, 2));
        assert!(libraries.function(b"f1").is_none());
        let removed = libraries.join(vec![library("z", &["f1"])], Policy::Flush).unwrap();
        assert_eq!((removed.len(), names(&libraries)), (2, vec!["z"]));
    }
}
