//! A fixed-size stack buffer for formatting without allocation, used by the log prefix and the crash report.
//!
//! Invariants: nothing is allocated. Text that does not fit is truncated at a character boundary.
//!
//! Counterpart in C Redis: the `snprintf` buffers of the log and of the signal handlers.

use std::fmt;

pub struct StackText<const CAPACITY: usize> {
    bytes: [u8; CAPACITY],
    len: usize,
}

impl<const CAPACITY: usize> StackText<CAPACITY> {
    pub fn of(text: fmt::Arguments<'_>) -> Self {
        let mut built = StackText { bytes: [0; CAPACITY], len: 0 };
        // An error only means that the text was truncated, which is expected.
        let _ = fmt::write(&mut built, text);
        built
    }

    pub fn as_str(&self) -> &str {
        // The contents are valid UTF-8, except that truncation may have split the last character.
        match std::str::from_utf8(&self.bytes[..self.len]) {
            Ok(text) => text,
            Err(cut) => std::str::from_utf8(&self.bytes[..cut.valid_up_to()]).unwrap_or_default(),
        }
    }
}

impl<const CAPACITY: usize> fmt::Write for StackText<CAPACITY> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let room = CAPACITY - self.len;
        let taken = text.len().min(room);
        self.bytes[self.len..self.len + taken].copy_from_slice(&text.as_bytes()[..taken]);
        self.len += taken;
        (taken == text.len()).ok_or(fmt::Error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_built_and_cut() {
        assert_eq!(StackText::<16>::of(format_args!("{}-{:03}", "ab", 7)).as_str(), "ab-007");
        assert_eq!(StackText::<4>::of(format_args!("{}", 123456)).as_str(), "1234");
        assert_eq!(StackText::<4>::of(format_args!("abc\u{e9}")).as_str(), "abc");
    }
}
