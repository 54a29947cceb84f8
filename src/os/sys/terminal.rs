//! Queries about the terminal's size and encoding.
//!
//! Counterpart in C Redis: `getColumns` of linenoise.

#![allow(unsafe_code)]

use std::os::fd::{AsFd, AsRawFd};

/// Returns the terminal's width in columns, or `None` if `output` is not a terminal or its size is unknown.
pub fn columns(output: &impl AsFd) -> Option<usize> {
    size(output).map(|(_, columns)| columns)
}

/// Returns the terminal's size as (rows, columns).
pub fn size(output: &impl AsFd) -> Option<(usize, usize)> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the descriptor is open as long as `output` lives, and `size` is what this request fills.
    let done = unsafe { libc::ioctl(output.as_fd().as_raw_fd(), libc::TIOCGWINSZ, &mut size) };
    (done == 0 && size.ws_col > 0).then_some((size.ws_row.into(), size.ws_col.into()))
}

/// Returns true if the locale in the environment has the encoding UTF-8.
pub fn is_utf8() -> bool {
    let mut locales = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().filter_map(|name| std::env::var(name).ok());
    let locale = locales.find(|locale| !locale.is_empty());
    locale.is_some_and(|locale| locale.to_ascii_lowercase().replace('-', "").contains("utf8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_no_width() {
        assert_eq!(columns(&std::fs::File::open("/dev/null").unwrap()), None);
    }
}
