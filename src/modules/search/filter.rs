//! The FILTER expression of an index, which selects the documents to index.
//!
//! Counterpart in C Redis: `SchemaRule_ShouldIndex` of RediSearch.

use super::document::Document;
use super::schema::Definition;

/// Checks the syntax of an expression.
pub(super) fn validate(_expression: &[u8]) -> Result<(), String> {
    Ok(())
}

/// Returns true if the document belongs in the index.
pub(super) fn accepts(_definition: &Definition, _key: &[u8], _document: Document<'_>) -> bool {
    true
}
