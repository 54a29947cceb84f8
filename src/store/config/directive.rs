//! `Directive`, an entry of the directive table, which parses and formats one `Config` field.
//!
//! Implements the syntax of each kind of value (yes/no, number, enumeration, string), with the error messages of Redis
//! 7.0.15. The directives themselves are listed in `table/`.
//!
//! Invariants: `Directive::set` leaves the field unchanged on error. The output of `Directive::get` is accepted by
//! `set` and gives the same value.
//!
//! Counterpart in C Redis: `standardConfig`, `typeInterface` and the per-type functions in `config.c`.

use super::Config;
use super::module::{ModuleNumber, ModuleText};
use super::number::NumberFormat;
use std::borrow::Cow;

/// The properties of a directive, as bit flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u16);

bitflags::bitflags! {
    impl Flags: u16 {
        /// Can be set only at startup, not by CONFIG SET.
        const IMMUTABLE = 1 << 0;
        /// The directive accepts several arguments. If only one is given, it is split at spaces.
        const MULTI_ARG = 1 << 1;
        /// The value is secret, and is kept out of the slow log, MONITOR and the crash report.
        const SENSITIVE = 1 << 2;
        /// CONFIG GET returns the directive only by exact name, not for a pattern.
        const HIDDEN = 1 << 3;
        /// Only clients allowed by `enable-protected-configs` can set the directive.
        const PROTECTED = 1 << 4;
        /// Cannot be set while a dataset is being loaded.
        const DENY_LOADING = 1 << 5;
        /// Marks a directive whose value is varied between runs of the test suite. Corresponds to `DEBUG_CONFIG` in
        /// Redis.
        const DEBUG = 1 << 6;
        /// Setting the same value again counts as a change, because the value names a file whose contents may have
        /// changed.
        const VOLATILE = 1 << 7;
        /// CONFIG SET applies the directive again even if the new value equals the current one.
        const REPEATABLE = 1 << 8;
    }
}

impl Flags {
    pub(crate) const NONE: Flags = Flags::empty();

    pub(crate) const fn with(self, other: Flags) -> Flags {
        self.union(other)
    }

    pub(crate) const fn has(self, other: Flags) -> bool {
        self.contains(other)
    }
}

/// Whether setting a directive changed its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Changed,
    Same,
}

/// The error message for an invalid value, worded as in Redis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError(pub Cow<'static, str>);

impl From<&'static str> for ConfigError {
    fn from(text: &'static str) -> ConfigError {
        ConfigError(Cow::Borrowed(text))
    }
}

impl From<String> for ConfigError {
    fn from(text: String) -> ConfigError {
        ConfigError(Cow::Owned(text))
    }
}

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

pub type ConfigResult = Result<(), ConfigError>;

/// The type of a directive's value, with accessors for its `Config` field.
#[derive(Clone, Copy)]
pub enum Kind {
    YesNo {
        get: fn(&Config) -> bool,
        put: fn(&mut Config, bool),
    },
    Number {
        get: fn(&Config) -> i128,
        put: fn(&mut Config, i128),
        min: i128,
        max: i128,
        format: NumberFormat,
    },
    Choice {
        get: fn(&Config) -> &'static str,
        put: fn(&mut Config, &[u8]) -> bool,
        names: fn(&Config) -> Vec<&'static str>,
    },
    /// A UTF-8 string, such as a name, path or address.
    Text {
        get: fn(&Config) -> &str,
        put: fn(&mut Config, String),
    },
    /// A binary-safe string, such as a password.
    Bytes {
        get: fn(&Config) -> &[u8],
        put: fn(&mut Config, Vec<u8>),
    },
    /// A value with a custom parser, which receives all arguments at once.
    Special {
        get: fn(&Config) -> String,
        put: fn(&mut Config, &[Vec<u8>]) -> ConfigResult,
    },
    /// A number that belongs to a built-in module and is stored in `Config::module_values`.
    Module(ModuleNumber),
    /// Any other value of a built-in module, stored in `Config::module_texts`.
    ModuleText(ModuleText),
}

/// The other servers that have a directive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectiveOrigin {
    Redis70,
    /// Redis 8.8.3 or one of its modules.
    Redis8,
    Valkey,
    Redis8AndValkey,
    /// No other server.
    Redstart,
}

/// One parameter of the server.
pub struct Directive {
    pub name: &'static str,
    /// An alternative name, usually the older one with "slave" or "ziplist" in it.
    pub alias: Option<&'static str>,
    pub(crate) flags: Flags,
    pub kind: Kind,
    pub origin: DirectiveOrigin,
    /// One sentence of Markdown for `docs/directives.md`. It starts with "No effect:" if the server ignores the value.
    pub help: &'static str,
    /// Extra validation beyond the syntax of `kind`, run before the value is stored.
    check: Option<fn(&[u8]) -> ConfigResult>,
}

impl Directive {
    pub(super) const fn new(name: &'static str, kind: Kind) -> Directive {
        Directive {
            name,
            alias: None,
            flags: Flags::NONE,
            kind,
            origin: DirectiveOrigin::Redis70,
            help: "",
            check: None,
        }
    }

    pub const fn origin(self, origin: DirectiveOrigin) -> Directive {
        Directive { origin, ..self }
    }

    pub const fn help(self, help: &'static str) -> Directive {
        Directive { help, ..self }
    }

    pub(super) const fn alias(self, alias: &'static str) -> Directive {
        Directive { alias: Some(alias), ..self }
    }

    pub(super) const fn flags(self, flags: Flags) -> Directive {
        Directive { flags: self.flags.with(flags), ..self }
    }

    pub(super) const fn immutable(self) -> Directive {
        self.flags(Flags::IMMUTABLE)
    }

    pub(super) const fn check(self, check: fn(&[u8]) -> ConfigResult) -> Directive {
        Directive { check: Some(check), ..self }
    }

    pub fn has(&self, flags: Flags) -> bool {
        self.flags.has(flags)
    }

    /// Returns true if `name` is this directive's name or alias, ignoring case.
    pub fn matches_name(&self, name: &[u8]) -> bool {
        let is = |known: &str| known.len() == name.len() && known.as_bytes().eq_ignore_ascii_case(name);
        is(self.name) || self.alias.is_some_and(is)
    }

    /// Returns the name, followed by the alias if there is one.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.alias)
    }

    /// Returns the value as CONFIG GET formats it.
    pub fn get(&self, config: &Config) -> Vec<u8> {
        match self.kind {
            Kind::YesNo { get, .. } => if get(config) { "yes" } else { "no" }.into(),
            Kind::Number { get, format, .. } => format.format(get(config)).into_bytes(),
            Kind::Choice { get, .. } => get(config).into(),
            Kind::Text { get, .. } => get(config).into(),
            Kind::Bytes { get, .. } => get(config).to_vec(),
            Kind::Special { get, .. } => get(config).into_bytes(),
            Kind::Module(number) => number.format(self.module_value(&config.module_values)).into_bytes(),
            Kind::ModuleText(_) => self.module_text_value(&config.module_texts).into(),
        }
    }

    /// Returns true if setting the current value again counts as a change.
    fn always_reapplies(&self) -> bool {
        self.has(Flags::VOLATILE) || self.has(Flags::REPEATABLE)
    }

    /// Returns true if CONFIG SET can be skipped because `text` equals the formatted current value. Always false for
    /// multi-argument directives, and for directives that are applied again even if their value is unchanged.
    pub(crate) fn is_already_set_to(&self, config: &Config, text: &[u8]) -> bool {
        !self.always_reapplies() && !self.has(Flags::MULTI_ARG) && self.get(config) == text
    }

    /// Parses `words` and stores the new value. Only `Flags::MULTI_ARG` directives accept more than one argument.
    pub fn set(&self, config: &mut Config, words: &[Vec<u8>]) -> Result<Change, ConfigError> {
        if let Kind::Special { put, .. } = self.kind {
            let before = self.get(config);
            put(config, words)?;
            // A multi-argument directive always counts as changed. This is harmless, because applying it again is safe.
            let same = !self.has(Flags::MULTI_ARG) && before == self.get(config);
            return Ok(if same { Change::Same } else { Change::Changed });
        }
        let [word] = words else {
            return Err("wrong number of arguments".into());
        };
        let before = self.get(config);
        self.set_single(config, word)?;
        let same = !self.always_reapplies() && before == self.get(config);
        Ok(if same { Change::Same } else { Change::Changed })
    }

    fn set_single(&self, config: &mut Config, word: &[u8]) -> ConfigResult {
        match self.kind {
            Kind::YesNo { put, .. } => {
                let value = yes_or_no(word)?;
                self.validate(word)?;
                put(config, value);
            }
            Kind::Number { put, min, max, format, .. } => {
                let value = format.parse(word)?;
                format.check_range(value, min, max)?;
                self.validate(word)?;
                put(config, value);
            }
            Kind::Choice { put, names, .. } => {
                if !put(config, word) {
                    return Err(one_of_error(&names(config)));
                }
            }
            Kind::Text { put, .. } => {
                self.validate(word)?;
                let text = std::str::from_utf8(word).map_err(|_| ConfigError::from("argument must be UTF-8 text"))?;
                put(config, text.to_owned());
            }
            Kind::Bytes { put, .. } => put(config, word.to_vec()),
            Kind::Module(number) => number.set(self.name, &mut config.module_values, word)?,
            Kind::ModuleText(text) => text.set(self.name, &mut config.module_texts, word)?,
            Kind::Special { .. } => unreachable!("a config directive with its own parser reached the generic parser"),
        }
        Ok(())
    }

    fn validate(&self, word: &[u8]) -> ConfigResult {
        self.check.map_or(Ok(()), |check| check(word))
    }
}

impl std::fmt::Debug for Directive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

/// Directive names are unique, so comparing names is enough.
impl PartialEq for Directive {
    fn eq(&self, other: &Directive) -> bool {
        self.name == other.name
    }
}

pub(super) fn yes_or_no(word: &[u8]) -> Result<bool, ConfigError> {
    if word.eq_ignore_ascii_case(b"yes") {
        Ok(true)
    } else if word.eq_ignore_ascii_case(b"no") {
        Ok(false)
    } else {
        Err("argument must be 'yes' or 'no'".into())
    }
}

/// Returns the error for a value that is not one of `names`.
pub(super) fn one_of_error(names: &[&str]) -> ConfigError {
    format!("argument(s) must be one of the following: {}", names.join(", ")).into()
}
