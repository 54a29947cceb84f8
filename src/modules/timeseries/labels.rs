//! The labels of a series, and the filters that select series by them.
//!
//! Counterpart in C Redis: `Label` and `parsePredicate` in `indexer.c`.

use redstart_store::call::CmdError;

/// A label's name and value.
pub(super) type Label<'a> = (&'a [u8], &'a [u8]);

/// Names and values in one allocation, each preceded by its length as a `u32`. A name can occur more than once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Labels(Box<[u8]>);

impl<'a> FromIterator<Label<'a>> for Labels {
    fn from_iter<I: IntoIterator<Item = Label<'a>>>(labels: I) -> Labels {
        let mut bytes = Vec::new();
        for text in labels.into_iter().flat_map(|(name, value)| [name, value]) {
            bytes.extend_from_slice(&(text.len() as u32).to_le_bytes());
            bytes.extend_from_slice(text);
        }
        Labels(bytes.into())
    }
}

impl Labels {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn memory(&self) -> usize {
        self.0.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Label<'_>> + Clone {
        let mut rest = &*self.0;
        let mut next_text = move || {
            let (len, after) = rest.split_first_chunk()?;
            let text;
            (text, rest) = after.split_at(u32::from_le_bytes(*len) as usize);
            Some(text)
        };
        std::iter::from_fn(move || Some((next_text()?, next_text()?)))
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.iter().find(|label| label.0 == name).map(|(_, value)| value)
    }
}

/// One expression of a filter, such as `room=hall`, `room!=(hall,attic)` or `room=`.
#[derive(Debug)]
pub(super) struct Matcher<'a> {
    pub name: &'a [u8],
    /// Sorted. If there are none, every value matches.
    pub values: Vec<&'a [u8]>,
    /// True if a series must have a matching label, and false if it must have none.
    is_required: bool,
}

impl<'a> Matcher<'a> {
    fn parse(text: &'a [u8]) -> Option<Matcher<'a>> {
        let equals = text.iter().position(|byte| *byte == b'=')?;
        let (name, is_negated) =
            text[..equals].strip_suffix(b"!").map_or((&text[..equals], false), |name| (name, true));
        let mut values: Vec<&[u8]> = match &text[equals + 1..] {
            [] => Vec::new(),
            [b'(', list @ .., b')'] => list.split(|byte| *byte == b',').collect(),
            [b'(', ..] => return None,
            value => vec![value],
        };
        values.sort_unstable();
        values.dedup();
        // Without a value, `name=` asks for the label's absence and `name!=` for its presence.
        (!name.is_empty()).then_some(Matcher { name, is_required: is_negated == values.is_empty(), values })
    }

    /// Returns true if the matcher lists the values of which a series must have one, so that the index can serve it.
    pub(super) fn is_selective(&self) -> bool {
        self.is_required && !self.values.is_empty()
    }

    fn matches(&self, labels: &Labels) -> bool {
        let has_value = |value| self.values.is_empty() || self.values.binary_search(&value).is_ok();
        labels.iter().any(|(name, value)| name == self.name && has_value(value)) == self.is_required
    }
}

/// Matchers that a series must all satisfy. At least one of them is selective.
#[derive(Debug)]
pub(super) struct Filter<'a>(pub(crate) Vec<Matcher<'a>>);

impl<'a> Filter<'a> {
    pub(super) fn parse(expressions: impl Iterator<Item = &'a [u8]>) -> Result<Filter<'a>, CmdError> {
        let matchers: Option<Vec<_>> = expressions.map(Matcher::parse).collect();
        let matchers = matchers.ok_or(CmdError::Fixed("ERR TSDB: failed parsing labels"))?;
        if !matchers.iter().any(Matcher::is_selective) {
            return Err(CmdError::Fixed("ERR TSDB: please provide at least one matcher"));
        }
        Ok(Filter(matchers))
    }

    pub(super) fn matches(&self, labels: &Labels) -> bool {
        self.0.iter().all(|matcher| matcher.matches(labels))
    }
}
