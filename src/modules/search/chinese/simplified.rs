//! Converts traditional Chinese characters to simplified ones.
//!
//! Invariants: the conversion ignores the context, so that it is the same in a document and in a query. It keeps the
//! length of each character in UTF-8, so that byte offsets apply to both forms of a text.

use std::ops::Range;
use std::sync::LazyLock;

/// The code points that are converted, and that they are converted to. Each takes three bytes.
const CONVERTED: Range<usize> = 0x3400..0xa000;

/// Lines with a character, a tab and its simplified forms. A constant keeps the crate's other tables out of the program.
const OPENCC_CHARACTERS: &str = hanconv::RawDictionary::TSCharacters.text();

/// The simplified form of each character of [`CONVERTED`] that has one.
static TABLE: LazyLock<Vec<Option<char>>> = LazyLock::new(|| {
    let mut table = vec![None; CONVERTED.len()];
    let first = |text: &str| text.chars().next().filter(|character| CONVERTED.contains(&(*character as usize)));
    for (traditional, simplified) in OPENCC_CHARACTERS.lines().filter_map(|line| line.split_once('\t')) {
        if let Some(traditional) = first(traditional) {
            table[traditional as usize - CONVERTED.start] = first(simplified);
        }
    }
    table
});

pub(super) fn load_table() {
    LazyLock::force(&TABLE);
}

#[inline]
pub(super) fn simplify(character: char) -> char {
    TABLE.get((character as usize).wrapping_sub(CONVERTED.start)).copied().flatten().unwrap_or(character)
}

/// Returns `text` in simplified characters, or `None` if it has no traditional ones.
pub(crate) fn simplified(text: &[u8]) -> Option<Vec<u8>> {
    text.utf8_chunks().flat_map(|chunk| chunk.valid().chars()).find(|character| simplify(*character) != *character)?;
    let mut converted = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        converted.extend(chunk.valid().chars().map(simplify).collect::<String>().bytes());
        converted.extend(chunk.invalid());
    }
    Some(converted)
}
