//! Operating system error messages as C formats them, such as `No space left on device`.
//!
//! Logs, replies and tools all use the same wording as Redis 7.0.15, because people search for it and scripts match it.
//!
//! Counterpart in C Redis: `strerror`.

use std::io;

/// Returns the system's error message without the `(os error N)` suffix that Rust adds.
pub fn reason(error: &io::Error) -> String {
    let mut text = error.to_string();
    if let Some(number) = error.raw_os_error().and_then(|_| text.rfind(" (os error ")) {
        text.truncate(number);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_error_reason_matches_strerror() {
        let message = |errno| reason(&io::Error::from_raw_os_error(errno));
        assert_eq!(message(5), "Input/output error");
        assert_eq!(message(12), "Cannot allocate memory");
        assert_eq!(message(28), "No space left on device");
        assert_eq!(reason(&io::Error::other("a (os error 5) of ours")), "a (os error 5) of ours");
    }
}
