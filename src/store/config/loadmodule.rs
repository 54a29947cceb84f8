//! What `loadmodule` and MODULE LOAD mean for a built-in module: its file name selects it, and its arguments set
//! directives. No file is ever opened.
//!
//! Counterpart in C Redis: `moduleLoadFromQueue`, and the argument parsing of each module.

use super::Directive;
use super::module::{self, Module};

/// A request to load a built-in module.
pub struct LoadRequest<'a> {
    pub module: &'static Module,
    /// The directives that the arguments set, with their values.
    pub settings: Vec<(&'static Directive, &'a Vec<u8>)>,
    /// The arguments that have no effect.
    pub(crate) ignored: Vec<&'a [u8]>,
}

/// Parses a path followed by the module's arguments. Returns `None` if the path is not that of a built-in module.
pub fn parse_load_request(words: &[Vec<u8>]) -> Option<LoadRequest<'_>> {
    let (path, mut rest) = words.split_first()?;
    let file = path.rsplit(|byte| *byte == b'/').next()?;
    let module = module::all().find(|module| module.files.iter().any(|known| known.as_bytes() == file))?;
    let mut request = LoadRequest { module, settings: Vec::new(), ignored: Vec::new() };
    while let [name, after_name @ ..] = rest {
        let known = module.arguments.iter().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name));
        if let (Some((_, directive)), [value, after_value @ ..]) = (known, after_name) {
            request.settings.push((directive, value));
            rest = after_value;
        } else {
            request.ignored.push(name);
            rest = after_name;
        }
    }
    Some(request)
}

impl LoadRequest<'_> {
    /// Returns the warning about the arguments that have no effect, if there are any.
    pub fn warning(&self) -> Option<String> {
        let (name, ignored) = (self.module.name, self.ignored.join(&b' '));
        let text = || format!("The built-in module '{name}' ignores the arguments '{}'.", ignored.escape_ascii());
        (!self.ignored.is_empty()).then(text)
    }
}
