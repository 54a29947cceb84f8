//! The order of texts in a language, as the C library knows it.
//!
//! *Duty:* choose a locale for it, and make the keys by which texts are sorted. Lua compares its strings by the same
//! locale. *Does not know:* who sorts. *Invariants:* the main thread alone chooses and sorts; all else of a locale (forms
//! of numbers, messages) stays that of C. *Counterpart in C Redis:* the calls of `setlocale` and `strcoll`.

#![allow(unsafe_code)]

use std::ffi::{CStr, CString};

/// Whether texts can be ordered by this locale. No name stands for the one that the environment names.
pub fn is_known(locale: &str) -> bool {
    let Ok(name) = CString::new(locale) else { return false };
    // SAFETY: the name ends with a zero; a locale that was made is freed, once, and used by nobody.
    unsafe {
        let made = libc::newlocale(libc::LC_COLLATE_MASK, name.as_ptr(), std::ptr::null_mut());
        if !made.is_null() {
            libc::freelocale(made);
        }
        !made.is_null()
    }
}

/// Orders texts by this locale from now on; by their bytes if it is not known. Whether their order is another one
/// than that of their bytes.
pub fn set_locale(locale: &str) -> bool {
    let chosen = CString::new(locale).ok().and_then(|name| set(&name)).or_else(|| set(c"C"));
    chosen.is_some_and(|name| name != "C" && name != "POSIX" && !name.starts_with("C."))
}

/// The full name of the locale, if there is one.
fn set(name: &CStr) -> Option<String> {
    // SAFETY: the name ends with a zero. No other thread of ours compares texts or changes the locale. The answer is
    // copied before the next call, which may free it.
    unsafe {
        let chosen = libc::setlocale(libc::LC_COLLATE, name.as_ptr());
        (!chosen.is_null()).then(|| CStr::from_ptr(chosen).to_string_lossy().into_owned())
    }
}

/// Appends the key of a text: texts are ordered as the bytes of their keys. For C a text ends at its first zero.
pub fn sort_key(text: &[u8], out: &mut Vec<u8>) {
    let end = text.iter().position(|&byte| byte == 0).unwrap_or(text.len());
    let text = CString::new(&text[..end]).expect("no zero before the first");
    let mut needed = 4 * end;
    loop {
        out.reserve(needed + 1);
        let room = out.spare_capacity_mut();
        // SAFETY: the text ends with a zero. At most as many bytes are written as there is room for, and as many as the
        // answer says when they fit with the zero behind them.
        unsafe {
            needed = libc::strxfrm(room.as_mut_ptr().cast(), text.as_ptr(), room.len());
            if needed < room.len() {
                out.set_len(out.len() + needed);
                return;
            }
        }
    }
}
