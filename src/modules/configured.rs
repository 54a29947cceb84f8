//! The current values of the directives that the modules declare.

use redstart_store::config::Directive;
use redstart_store::keyspace::Keyspace;

/// Returns the current value of a directive that was declared with `Directive::module_integer`.
pub(crate) fn integer(ks: &Keyspace, directive: &Directive) -> u32 {
    directive.module_value(&ks.settings.module_values) as u32
}

/// Returns true if a numeric directive differs from its default.
pub(crate) fn is_changed(ks: &Keyspace, directive: &Directive) -> bool {
    ks.settings.module_values.contains_key(directive.name)
}

/// Returns the current value of a directive that was declared with `Directive::module_fraction`.
pub(crate) fn fraction(ks: &Keyspace, directive: &Directive) -> f64 {
    directive.module_value(&ks.settings.module_values)
}

/// Returns the current value of a directive that was declared with `Directive::module_text`.
pub(crate) fn text<'a>(ks: &'a Keyspace, directive: &Directive) -> &'a str {
    directive.module_text_value(&ks.settings.module_texts)
}
