//! Memory sizes with units: parsing configuration values such as `100mb`, and human-readable formatting.
//!
//! The `config` module handles percentages and the range of each directive.
//!
//! Invariants: an accepted size is exact. Redis reads a missing number (`gb`) as 0 and lets large products wrap around;
//! both are rejected here. Fractions that amount to whole bytes (`12.5gb`) are accepted.
//!
//! Counterpart in C Redis: `memtoull`, `bytesToHuman`, `rewriteConfigFormatMemory`.

use super::num::{shift_right_half_even, write_u64};

const KB: u64 = 1 << 10;
const MB: u64 = 1 << 20;
const GB: u64 = 1 << 30;

/// Parses a size in bytes: a number with an optional fraction, followed by a case-insensitive unit. The units are `b`
/// or none, `k m g` (powers of 1000) and `kb mb gb` (powers of 1024).
pub fn parse_memory(text: &[u8]) -> Option<u64> {
    let number_len = text.iter().take_while(|b| b.is_ascii_digit() || **b == b'.').count();
    let (number, unit) = text.split_at(number_len);
    let scale = match unit.to_ascii_lowercase().as_slice() {
        b"" | b"b" => 1,
        b"k" => 1000,
        b"kb" => KB,
        b"m" => 1000 * 1000,
        b"mb" => MB,
        b"g" => 1000 * 1000 * 1000,
        b"gb" => GB,
        _ => return None,
    };
    let (whole, fraction) = match number.iter().position(|&b| b == b'.') {
        Some(dot) => (&number[..dot], Some(&number[dot + 1..])),
        None => (number, None),
    };
    if whole.is_empty() || fraction.is_some_and(<[u8]>::is_empty) {
        return None;
    }
    let whole_bytes = digits_value(whole)?.checked_mul(scale.into())?;
    u64::try_from(whole_bytes.checked_add(fraction_bytes(fraction.unwrap_or(b""), scale)?)?).ok()
}

/// Returns `0.digits * scale`, or `None` if that is not a whole number.
fn fraction_bytes(digits: &[u8], scale: u64) -> Option<u128> {
    let trailing_zeros = digits.iter().rev().take_while(|&&b| b == b'0').count();
    let digits = &digits[..digits.len() - trailing_zeros];
    let numerator = digits_value(digits)?.checked_mul(scale.into())?;
    let denominator = 10u128.checked_pow(u32::try_from(digits.len()).ok()?)?;
    (numerator % denominator == 0).then_some(numerator / denominator)
}

fn digits_value(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0u128, |value, &byte| {
        let digit = byte.is_ascii_digit().then(|| u128::from(byte - b'0'))?;
        value.checked_mul(10)?.checked_add(digit)
    })
}

/// Appends a size with two decimal places and a unit, such as `1.05M`. Sizes below 1024 or of at least 1024P are
/// written as a byte count, such as `512B`.
pub fn write_human(out: &mut Vec<u8>, bytes: u64) {
    let step = bytes.checked_ilog2().map_or(0, |bit| bit / 10);
    if step == 0 || step > 5 {
        write_u64(out, bytes);
        out.push(b'B');
        return;
    }
    let hundredths = shift_right_half_even(u128::from(bytes) * 100, step * 10) as u64;
    write_u64(out, hundredths / 100);
    let cents = (hundredths % 100) as u8;
    out.extend([b'.', b'0' + cents / 10, b'0' + cents % 10, b" KMGTP"[step as usize]]);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_memory_applies_units() {
        for (text, bytes) in [
            (&b"0"[..], 0),
            (b"0100", 100),
            (b"1b", 1),
            (b"1k", 1000),
            (b"1KB", 1024),
            (b"1m", 1_000_000),
            (b"1Mb", 1 << 20),
            (b"2G", 2_000_000_000),
            (b"1gB", 1 << 30),
            (b"18446744073709551615", u64::MAX),
            (b"17179869183gb", 17_179_869_183 << 30),
            (b"12.5gb", 25 << 29),
            (b"0.5k", 500),
            (b"1.50kb", 1536),
            (b"7.0b", 7),
            (b"0.0009765625kb", 1),
        ] {
            assert_eq!(parse_memory(text), Some(bytes), "{}", text.escape_ascii());
        }
    }

    #[test]
    fn parse_memory_rejects_malformed_and_inexact_sizes() {
        let refused: [&[u8]; 20] = [
            b"",
            b"b",
            b"gb",
            b"-1",
            b"+1",
            b" 1",
            b"1 kb",
            b"100xb",
            b"1t",
            b"1kbb",
            b".5gb",
            b"5.gb",
            b"1.2.3k",
            b"0.5b",
            b"1.0001k",
            b"0.3kb",
            b"18446744073709551616",
            b"17179869184gb",
            b"1e3",
            b"1\0",
        ];
        for text in refused {
            assert_eq!(parse_memory(text), None, "{}", text.escape_ascii());
        }
        assert_eq!(parse_memory(&b"9".repeat(1000)), None);
        assert_eq!(parse_memory(&[b"0.".to_vec(), b"1".repeat(1000)].concat()), None);
    }

    #[test]
    fn write_human_formats_sizes_with_units() {
        for (bytes, expected) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.00K"),
            (1152, "1.12K"),
            (1408, "1.38K"),
            (1_048_575, "1024.00K"),
            (1_100_000, "1.05M"),
            (1 << 30, "1.00G"),
            (15 << 38, "3.75T"),
            (1 << 50, "1.00P"),
            ((1 << 60) - 1, "1024.00P"),
            (1 << 60, "1152921504606846976B"),
        ] {
            let mut out = Vec::new();
            write_human(&mut out, bytes);
            assert_eq!(String::from_utf8_lossy(&out), expected);
        }
    }
}
