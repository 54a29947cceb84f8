//! The built-in modules and their directives, such as `bf-initial-size`.
//!
//! A module declares its directives in `src/modules/` and is registered at startup, so the directives have no fields
//! in `Config`. Their values are stored by name in `Config::module_values` and `Config::module_texts`.
//!
//! Invariants: only values that differ from the default are stored.
//!
//! Counterpart in C Redis: `RedisModule_RegisterNumericConfig`.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use super::Config;
use super::directive::{ConfigResult, Directive, DirectiveOrigin, Kind, yes_or_no};
use super::loadmodule::parse_load_request;
use super::number::NumberFormat;

/// A Redis module as clients and configuration files know it.
#[derive(Debug)]
pub struct Module {
    /// The name in MODULE LIST, HELLO and INFO.
    pub name: &'static str,
    /// The reported version: major * 10000 + minor * 100 + patch.
    pub version: u32,
    /// The file names that `loadmodule` accepts for this module.
    pub files: &'static [&'static str],
    pub directives: &'static [Directive],
    /// The `loadmodule` arguments that take a value, each with the directive that it sets.
    pub arguments: &'static [(&'static str, Directive)],
}

static MODULES: OnceLock<&[&Module]> = OnceLock::new();

/// Sets the built-in modules. The list may repeat a module. Only the first call has an effect.
pub fn register(modules: &'static [&'static Module]) {
    MODULES.get_or_init(|| modules);
}

/// Iterates over the registered modules, each once.
pub fn all() -> impl Iterator<Item = &'static Module> {
    let modules = MODULES.get().copied().unwrap_or_default();
    let is_first =
        move |(i, module): &(usize, &Module)| modules[..*i].iter().all(|earlier| earlier.name != module.name);
    modules.iter().copied().enumerate().filter(is_first).map(|(_, module)| module)
}

/// The values of module directives that differ from their defaults, by directive name.
pub type ModuleValues = BTreeMap<&'static str, f64>;

/// Like [`ModuleValues`], for directives whose values are text.
pub type ModuleTexts = BTreeMap<&'static str, String>;

/// Validates the value of a directive. Returns the form that CONFIG GET shows, or the reason for rejecting it.
pub type Normalize = fn(&str) -> Result<String, &'static str>;

/// The default and the parser of a module directive whose value is text.
#[derive(Clone, Copy, Debug)]
pub struct ModuleText {
    default: &'static str,
    normalize: Normalize,
}

impl ModuleText {
    /// Validates `word` and stores it as the value of the directive `name`.
    pub(super) fn set(self, name: &'static str, texts: &mut ModuleTexts, word: &[u8]) -> ConfigResult {
        let text = (self.normalize)(&String::from_utf8_lossy(word))?;
        if text == self.default {
            texts.remove(name);
        } else {
            texts.insert(name, text);
        }
        Ok(())
    }
}

/// The default and the bounds of a module directive.
#[derive(Clone, Copy, Debug)]
pub enum ModuleNumber {
    Integer {
        default: u32,
        min: u32,
        max: u32,
    },
    /// An upper limit. A negative value stands for the largest one.
    Limit {
        default: u32,
    },
    /// A number above 0 and below 1.
    Fraction {
        default: f64,
    },
    /// Stored as 1 or 0.
    YesNo {
        default: bool,
    },
}

impl ModuleNumber {
    fn default(self) -> f64 {
        match self {
            ModuleNumber::Integer { default, .. } | ModuleNumber::Limit { default } => f64::from(default),
            ModuleNumber::Fraction { default } => default,
            ModuleNumber::YesNo { default } => f64::from(default),
        }
    }

    /// Returns `value` as CONFIG GET formats it.
    pub(super) fn format(self, value: f64) -> String {
        match self {
            ModuleNumber::YesNo { .. } => if value == 0.0 { "no" } else { "yes" }.to_owned(),
            _ => value.to_string(),
        }
    }

    /// Parses `word` and stores it as the value of the directive `name`.
    pub(super) fn set(self, name: &'static str, values: &mut ModuleValues, word: &[u8]) -> ConfigResult {
        let value = match self {
            ModuleNumber::Integer { min, max, .. } => {
                let value = NumberFormat::Integer.parse(word)?;
                NumberFormat::Integer.check_range(value, min.into(), max.into())?;
                value as f64
            }
            ModuleNumber::Limit { .. } => u32::try_from(NumberFormat::Integer.parse(word)?).unwrap_or(u32::MAX).into(),
            ModuleNumber::Fraction { .. } => {
                let value = std::str::from_utf8(word).ok().and_then(|text| text.parse::<f64>().ok());
                value.filter(|value| 0.0 < *value && *value < 1.0).ok_or("argument must be above 0 and below 1")?
            }
            ModuleNumber::YesNo { .. } => f64::from(yes_or_no(word)?),
        };
        if value == self.default() {
            values.remove(name);
        } else {
            values.insert(name, value);
        }
        Ok(())
    }
}

/// Returns the default configuration, changed by the arguments of the `loadmodule` lines in `config`. CONFIG REWRITE
/// keeps those lines, so it needs to write only the values that differ from this result.
pub(super) fn defaults_after_loadmodule(config: &Config) -> Config {
    let mut defaults = Config { protected_mode: config.protected_mode_default, ..Config::default() };
    let requests = config.loadmodule.iter().filter_map(|line| parse_load_request(&line.words));
    for (directive, value) in requests.flat_map(|request| request.settings) {
        // An invalid argument is accepted at startup only if the file also has the directive, whose line is kept.
        _ = directive.set(&mut defaults, std::slice::from_ref(value));
    }
    defaults
}

impl Directive {
    const fn of_module(name: &'static str, kind: Kind) -> Directive {
        Directive::new(name, kind).origin(DirectiveOrigin::Redis8)
    }

    pub const fn module_integer(name: &'static str, default: u32, min: u32, max: u32) -> Directive {
        Directive::of_module(name, Kind::Module(ModuleNumber::Integer { default, min, max }))
    }

    pub const fn module_limit(name: &'static str, default: u32) -> Directive {
        Directive::of_module(name, Kind::Module(ModuleNumber::Limit { default }))
    }

    pub const fn module_fraction(name: &'static str, default: f64) -> Directive {
        Directive::of_module(name, Kind::Module(ModuleNumber::Fraction { default }))
    }

    pub const fn module_yes_no(name: &'static str, default: bool) -> Directive {
        Directive::of_module(name, Kind::Module(ModuleNumber::YesNo { default }))
    }

    pub const fn module_text(name: &'static str, default: &'static str, normalize: Normalize) -> Directive {
        Directive::of_module(name, Kind::ModuleText(ModuleText { default, normalize }))
    }

    /// Returns the value of a directive that was declared with `module_text`. Panics for any other directive.
    pub fn module_text_value<'a>(&self, texts: &'a ModuleTexts) -> &'a str {
        let Kind::ModuleText(text) = self.kind else { unreachable!("{} is not a module's text", self.name) };
        texts.get(self.name).map_or(text.default, String::as_str)
    }

    /// Returns the value of a module directive. Panics for any other directive.
    pub fn module_value(&self, values: &ModuleValues) -> f64 {
        let Kind::Module(number) = self.kind else { unreachable!("{} is not a module directive", self.name) };
        values.get(self.name).copied().unwrap_or(number.default())
    }
}
