//! Locale-aware string collation through the C library.
//!
//! Selects the collation locale and computes sort keys. Lua compares strings with the same locale.
//!
//! Invariants: only the main thread selects the locale and sorts. All other locale categories, such as number formats
//! and messages, stay at "C".
//!
//! Counterpart in C Redis: the calls to `setlocale` and `strcoll`.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString};

/// Returns true if `locale` is available for collation. An empty name means the locale from the environment.
pub fn is_known(locale: &str) -> bool {
    let Ok(name) = CString::new(locale) else { return false };
    // SAFETY: the name is NUL-terminated. A created locale is freed exactly once and never used.
    unsafe {
        let made = libc::newlocale(libc::LC_COLLATE_MASK, name.as_ptr(), std::ptr::null_mut());
        if !made.is_null() {
            libc::freelocale(made);
        }
        !made.is_null()
    }
}

/// Selects the collation locale, falling back to byte order if it is unknown. Returns true if the resulting order
/// differs from byte order.
pub fn set_locale(locale: &str) -> bool {
    let chosen = CString::new(locale).ok().and_then(|name| set(&name)).or_else(|| set(c"C"));
    chosen.is_some_and(|name| name != "C" && name != "POSIX" && !name.starts_with("C."))
}

/// Sets LC_COLLATE. Returns the full name of the locale, or `None` if it is unknown.
fn set(name: &CStr) -> Option<String> {
    // SAFETY: the name is NUL-terminated. No other thread collates strings or changes the locale. The result is copied
    // before the next call, which may free it.
    unsafe {
        let chosen = libc::setlocale(libc::LC_COLLATE, name.as_ptr());
        (!chosen.is_null()).then(|| CStr::from_ptr(chosen).to_string_lossy().into_owned())
    }
}

/// Appends the sort key of `text` to `out`. Comparing keys bytewise gives the collation order. As in C, the string ends
/// at its first NUL byte.
pub fn sort_key(text: &[u8], out: &mut Vec<u8>) {
    let end = text.iter().position(|&byte| byte == 0).unwrap_or(text.len());
    let text = CString::new(&text[..end]).expect("the slice ends before the first NUL");
    let mut needed = 4 * end;
    loop {
        out.reserve(needed + 1);
        let room = out.spare_capacity_mut();
        // SAFETY: the string is NUL-terminated. `strxfrm` writes at most `room.len()` bytes, and has initialized
        // `needed` bytes if they fit together with the terminator.
        unsafe {
            needed = libc::strxfrm(room.as_mut_ptr().cast(), text.as_ptr(), room.len());
            if needed < room.len() {
                out.set_len(out.len() + needed);
                return;
            }
        }
    }
}
