//! Expands the escapes of a JSON string (RFC 8259, section 7), one fixed-size batch of output at a time.
//!
//! Bytes outside escapes pass unchanged, also control bytes and invalid UTF-8.
//!
//! Counterpart in C Redis: the strings of `cjson.decode`.

use std::mem::MaybeUninit;

use redstart_base::copy;

/// A run of plain bytes that is shorter than a word is scanned and copied without a call.
pub const WORD_LEN: usize = 8;

/// Space for one batch. Most strings fit, and so need no allocation besides the Lua string.
pub type Batch = [MaybeUninit<u8>; 8192];

/// Why a batch has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    BatchFull,
    Quote,
    EndOfText,
    BadEscape,
    BadUnicodeEscape,
}

/// The byte for which each letter stands after a backslash, or 0.
static ESCAPED: [u8; 256] = {
    let (letters, bytes) = (b"\"\\/bfnrt", b"\"\\/\x08\x0c\n\r\t");
    let mut table = [0; 256];
    let mut at = 0;
    while at < letters.len() {
        table[letters[at] as usize] = bytes[at];
        at += 1;
    }
    table
};

/// The value of each hexadecimal digit, or -1.
static HEX_DIGITS: [i8; 256] = {
    let mut table = [-1; 256];
    let mut at = 0;
    while at < table.len() {
        if let Some(digit) = (at as u8 as char).to_digit(16) {
            table[at] = digit as i8;
        }
        at += 1;
    }
    table
};

/// Returns the offset of the first quote or backslash in `word`.
#[inline(always)]
pub fn find_special(word: [u8; WORD_LEN]) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; WORD_LEN]);
    // Subtracting 1 sets the clear top bit of a zero byte. The borrow can mark later bytes too, but no earlier one.
    let zero_bytes = |bits: u64| bits.wrapping_sub(ONES) & !bits & (ONES << 7);
    let bits = u64::from_le_bytes(word);
    let marks = zero_bytes(bits ^ (ONES * u64::from(b'"'))) | zero_bytes(bits ^ (ONES * u64::from(b'\\')));
    (marks != 0).then(|| marks.trailing_zeros() as usize / 8)
}

/// Expands the start of `text` into `batch`. Returns the output, the unread text, and why the batch has ended.
pub fn expand<'t, 'b>(mut text: &'t [u8], batch: &'b mut Batch) -> (&'b [u8], &'t [u8], Stop) {
    let mut len = 0usize;
    let stop = loop {
        let Some(room) = batch.get_mut(len..).and_then(<[_]>::first_chunk_mut::<WORD_LEN>) else {
            break Stop::BatchFull;
        };
        let (read, written) = match text {
            [b'\\', b'u', ..] => {
                let Some((character, read)) = unicode_escape(text) else { break Stop::BadUnicodeEscape };
                let mut utf8 = [0; WORD_LEN];
                let written = character.encode_utf8(&mut utf8).len();
                *room = utf8.map(MaybeUninit::new);
                (read, written)
            }
            [b'\\', letter, ..] if ESCAPED[usize::from(*letter)] != 0 => {
                room[0].write(ESCAPED[usize::from(*letter)]);
                (2, 1)
            }
            [b'\\', ..] => break Stop::BadEscape,
            [b'"', ..] => break Stop::Quote,
            [] => break Stop::EndOfText,
            [byte, ..] => {
                // The whole word is stored, and the next round overwrites what is not plain.
                let plain = if let Some(word) = text.first_chunk() {
                    *room = word.map(MaybeUninit::new);
                    find_special(*word).unwrap_or_else(|| copy_plain_run(text, &mut batch[len..]))
                } else {
                    room[0].write(*byte);
                    1
                };
                (plain, plain)
            }
        };
        text = &text[read..];
        len += written;
    };
    // SAFETY: each round has initialized the bytes by which it advanced `len`.
    (unsafe { std::slice::from_raw_parts(batch.as_ptr().cast(), len) }, text, stop)
}

/// Copies the bytes before the first quote or backslash, as far as they fit, and returns their number.
fn copy_plain_run(text: &[u8], room: &mut [MaybeUninit<u8>]) -> usize {
    let text = &text[..text.len().min(room.len())];
    let run = &text[..memchr::memchr2(b'"', b'\\', text).unwrap_or(text.len())];
    // SAFETY: `run` is no longer than `room`, which is borrowed exclusively.
    unsafe { copy::short(run, room.as_mut_ptr().cast()) };
    run.len()
}

/// Reads one `\uXXXX`, or the two of a surrogate pair. Returns the character and the length of its escapes.
#[inline(always)]
fn unicode_escape(text: &[u8]) -> Option<(char, usize)> {
    let first = code_unit(text)?;
    if let Some(character) = char::from_u32(u32::from(first)) {
        return Some((character, 6));
    }
    let character = char::decode_utf16([first, code_unit(&text[6..])?]).next()?.ok()?;
    Some((character, 12))
}

#[inline(always)]
fn code_unit(text: &[u8]) -> Option<u16> {
    let [b'\\', b'u', digits @ ..] = text.first_chunk::<6>()? else { return None };
    // A digit of -1 makes the whole number negative.
    let unit = digits.iter().fold(0i32, |unit, digit| unit << 4 | i32::from(HEX_DIGITS[usize::from(*digit)]));
    u16::try_from(unit).ok()
}
