//! Number formatting and parsing compatible with C's `printf` and `strtod`.
//!
//! Formats `%g` with a precision of up to 14, and parses the number at the start of a string.
//!
//! Counterpart in C Redis: `fpconv.c` and the C library functions that it calls.

use std::fmt::{self, Write};

use redstart_base::float::parse_f64;
use redstart_base::num::{IntBuf, MAX_DECIMAL_LEN, format_i64};

/// Formats `value` like `%.{precision}g`, for a precision of at most 14.
pub fn format_g(value: f64, precision: usize, buf: &mut [u8; 32]) -> &[u8] {
    let precision = precision.clamp(1, 14);
    let is_small = value.is_finite() && value.abs() < POWERS[precision];
    if is_small && value as i64 as f64 == value && !(value == 0.0 && value.is_sign_negative()) {
        let digits: &mut IntBuf =
            (&mut buf[..MAX_DECIMAL_LEN]).try_into().expect("the slice has exactly the length of an IntBuf");
        return format_i64(value as i64, digits);
    }
    let mut out = FixedWriter { buf, len: 0 };
    // Cannot fail: a number with 14 significant digits fits in 32 bytes.
    let _ = write_g(&mut out, value, precision);
    let FixedWriter { buf, len } = out;
    &buf[..len]
}

const POWERS: [f64; 15] = [1.0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14];

struct FixedWriter<'a> {
    buf: &'a mut [u8; 32],
    len: usize,
}

impl Write for FixedWriter<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let dest = self.buf.get_mut(self.len..self.len + text.len()).ok_or(fmt::Error)?;
        dest.copy_from_slice(text.as_bytes());
        self.len += text.len();
        Ok(())
    }
}

fn write_g(out: &mut FixedWriter<'_>, value: f64, precision: usize) -> fmt::Result {
    if value.is_nan() {
        return out.write_str(if value.is_sign_negative() { "-nan" } else { "nan" });
    }
    if value.is_infinite() {
        return out.write_str(if value < 0.0 { "-inf" } else { "inf" });
    }
    // If the shortest decimal that parses back to the same double fits the precision, `%g` prints the same digits.
    let (mut shortest, mut exact) =
        (FixedWriter { buf: &mut [0; 32], len: 0 }, FixedWriter { buf: &mut [0; 32], len: 0 });
    write!(shortest, "{value:e}")?;
    let digits = shortest.buf[..shortest.len].iter().take_while(|byte| **byte != b'e');
    let is_short = digits.filter(|byte| byte.is_ascii_digit()).count() <= precision && value.abs() > f64::MIN_POSITIVE;
    let scientific = if is_short || value == 0.0 {
        shortest
    } else {
        write!(exact, "{value:.*e}", precision - 1)?;
        exact
    };
    let text = std::str::from_utf8(&scientific.buf[..scientific.len]).map_err(|_| fmt::Error)?;
    let (mantissa, exponent) = text.split_once('e').ok_or(fmt::Error)?;
    let exponent: i32 = exponent.parse().map_err(|_| fmt::Error)?;
    let mantissa = if mantissa.contains('.') { mantissa.trim_end_matches('0').trim_end_matches('.') } else { mantissa };
    if exponent < -4 || exponent >= precision as i32 {
        let sign = if exponent < 0 { '-' } else { '+' };
        return write!(out, "{mantissa}e{sign}{:02}", exponent.unsigned_abs());
    }
    let (sign, mantissa) = mantissa.split_at(usize::from(mantissa.starts_with('-')));
    let (first, others) = mantissa.split_at(1);
    let others = others.trim_start_matches('.');
    out.write_str(sign)?;
    if exponent < 0 {
        out.write_str(&"0.0000"[..1 + exponent.unsigned_abs() as usize])?;
        out.write_str(first)?;
        return out.write_str(others);
    }
    let whole = (exponent as usize).min(others.len());
    out.write_str(first)?;
    out.write_str(&others[..whole])?;
    out.write_str(&"00000000000000"[..exponent as usize - whole])?;
    if whole < others.len() {
        out.write_str(".")?;
    }
    out.write_str(&others[whole..])
}

/// Parses the number at the start of `input` and returns it with its length. Accepts decimal, hexadecimal, `inf`,
/// `infinity`, `nan` and `nan(chars)`, with an optional sign. Does not skip leading whitespace.
pub fn leading_number(input: &[u8]) -> Option<(f64, usize)> {
    if let Some(found) = small_integer(input) {
        return Some(found);
    }
    let signed = matches!(input.first(), Some(b'+' | b'-'));
    let start = usize::from(signed);
    let negative = input.first() == Some(&b'-');
    let rest = &input[start..];
    let (value, len) = inf_or_nan(rest).or_else(|| hexadecimal(rest)).or_else(|| decimal(rest))?;
    Some((if negative { -value } else { value }, start + len))
}

/// Fast path for an integer of up to 15 digits that is not followed by a fraction, exponent or hex marker.
fn small_integer(input: &[u8]) -> Option<(f64, usize)> {
    let signed = usize::from(input.first() == Some(&b'-'));
    let (mut value, mut at) = (0u64, signed);
    while let Some(digit @ b'0'..=b'9') = input.get(at) {
        value = value.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
        at += 1;
    }
    let continues = matches!(input.get(at), Some(b'.' | b'e' | b'E' | b'x' | b'X'));
    if at == signed || at - signed > 15 || continues {
        return None;
    }
    Some((if signed == 1 { -(value as f64) } else { value as f64 }, at))
}

fn inf_or_nan(input: &[u8]) -> Option<(f64, usize)> {
    let begins = |word: &[u8]| input.get(..word.len()).is_some_and(|t| t.eq_ignore_ascii_case(word));
    if begins(b"infinity") {
        return Some((f64::INFINITY, 8));
    }
    if begins(b"inf") {
        return Some((f64::INFINITY, 3));
    }
    if !begins(b"nan") {
        return None;
    }
    let inner = input[3..].iter().skip(1).take_while(|b| b.is_ascii_alphanumeric() || **b == b'_').count();
    let closed = input.get(3) == Some(&b'(') && input.get(4 + inner) == Some(&b')');
    Some((f64::NAN, if closed { inner + 5 } else { 3 }))
}

/// Returns the length of the leading digits, with an optional decimal point, or `None` if there is no digit.
fn mantissa(input: &[u8], is_digit: fn(&u8) -> bool) -> Option<usize> {
    let whole = input.iter().take_while(|b| is_digit(b)).count();
    if input.get(whole) != Some(&b'.') {
        return (whole > 0).then_some(whole);
    }
    let fraction = input[whole + 1..].iter().take_while(|b| is_digit(b)).count();
    (whole + fraction > 0).then_some(whole + 1 + fraction)
}

/// Returns the length of a leading exponent such as `e+12`, or 0 if there is none.
fn exponent(input: &[u8], mark: u8) -> usize {
    if !input.first().is_some_and(|b| b.eq_ignore_ascii_case(&mark)) {
        return 0;
    }
    let sign = usize::from(matches!(input.get(1), Some(b'+' | b'-')));
    let digits = input[1 + sign..].iter().take_while(|b| b.is_ascii_digit()).count();
    if digits == 0 { 0 } else { 1 + sign + digits }
}

fn decimal(input: &[u8]) -> Option<(f64, usize)> {
    let digits = mantissa(input, u8::is_ascii_digit)?;
    let len = digits + exponent(&input[digits..], b'e');
    let value = std::str::from_utf8(&input[..len]).ok()?.parse().ok()?;
    Some((value, len))
}

fn hexadecimal(input: &[u8]) -> Option<(f64, usize)> {
    if input.first() != Some(&b'0') || !input.get(1).is_some_and(|b| b.eq_ignore_ascii_case(&b'x')) {
        return None;
    }
    let digits = mantissa(&input[2..], u8::is_ascii_hexdigit)? + 2;
    let power = exponent(&input[digits..], b'p');
    let small = input[digits..digits + power].contains(&b'-');
    let value = parse_f64(&input[..digits + power]).unwrap_or(if small { 0.0 } else { f64::INFINITY });
    Some((value, digits + power))
}

#[cfg(test)]
mod tests {
    use redstart_base::rng::Rng;

    use super::*;

    fn g(value: f64, precision: usize) -> String {
        String::from_utf8(format_g(value, precision, &mut [0; 32]).to_vec()).unwrap()
    }

    #[test]
    fn format_g_matches_printf() {
        let cases = [
            (0.0, 14, "0"),
            (-0.0, 14, "-0"),
            (0.1, 14, "0.1"),
            (1e300, 14, "1e+300"),
            (123_456_789_012_345.0, 14, "1.2345678901234e+14"),
            (12_345_678_901_234.0, 14, "12345678901234"),
            (0.000_1, 14, "0.0001"),
            (0.000_012, 14, "1.2e-05"),
            (2.345_678_9, 5, "2.3457"),
            (9.99, 1, "1e+01"),
            (f64::NEG_INFINITY, 14, "-inf"),
            (5e-324, 14, "4.9406564584125e-324"),
            (-1.7976931348623157e308, 14, "-1.7976931348623e+308"),
            (99_999_999_999_999.9, 14, "1e+14"),
            (1e14, 14, "1e+14"),
            (-12_345.0, 3, "-1.23e+04"),
            (1_200.5, 14, "1200.5"),
            (0.000_099_999, 3, "0.0001"),
            (-0.012, 14, "-0.012"),
        ];
        for (value, precision, expected) in cases {
            assert_eq!(g(value, precision), expected);
        }
    }

    /// Covers the fast paths of `include/redstart/numbers.h` and the inputs that it must leave to `strtod`.
    #[test]
    fn lua_tonumber_matches_strtod() {
        let lua = mlua::Lua::new();
        let tonumber: mlua::Function = lua.globals().get("tonumber").unwrap();
        let parse = |text: &str| tonumber.call::<Option<f64>>(text).unwrap();
        let long = ["9007199254740993", "999999999999999999", "-9999999999999999999", "123456789012345678901234"];
        for text in ["0", "007", "-12", "+12", "1e3", "1.5", "12a", "-", "--1", ""].into_iter().chain(long) {
            assert_eq!(parse(text), text.parse().ok(), "{text}");
        }
        let fractions = ["1.", ".5", ".", "-0.1", "1.2.3", "1.5e3", "1.5a", "0.30000000000000", "900719925474099.3"];
        let digits = "9007199254740993171";
        let cuts = (1..=digits.len()).flat_map(|end| (0..end).map(move |dot| (&digits[..dot], &digits[dot..end])));
        for text in cuts.map(|(whole, part)| format!("{whole}.{part}")).chain(fractions.map(String::from)) {
            assert_eq!(parse(&text), text.parse().ok(), "{text}");
        }
        assert_eq!([" 12", "12 ", "0x10"].map(parse), [12.0, 12.0, 16.0].map(Some));
        assert_eq!(lua.load("return 1 / tonumber('-0')").eval::<f64>().unwrap(), f64::NEG_INFINITY);
    }

    /// Compares with Lua's `tostring`, which uses C's `%.14g`.
    #[test]
    fn format_g_matches_lua_tostring_for_random_numbers() {
        let lua = mlua::Lua::new();
        let tostring: mlua::Function = lua.globals().get("tostring").unwrap();
        let mut rng = Rng::new(4);
        for round in 0..60_000 {
            let bits = rng.next_u64();
            let few = rng.below(1_000_000) as f64 / 10f64.powi(rng.below(12) as i32 - 2);
            let value = [f64::from_bits(bits), few, -few * 1e-5, (bits >> 8) as i64 as f64 / 1e6][round % 4];
            if value.is_finite() {
                assert_eq!(g(value, 14), tostring.call::<String>(value).unwrap(), "{value:e}");
            }
        }
    }

    /// Covers the fast path for integers in `include/redstart/numbers.h`.
    #[test]
    fn lua_concatenation_formats_numbers_like_printf() {
        let lua = mlua::Lua::new();
        let both = lua.load("local n = ... return '' .. n, string.format('%.14g', n)").into_function().unwrap();
        let near_powers = (0..21).flat_map(|power| [-1.0, -0.5, 0.0, 1.0].map(|step| 10f64.powi(power) + step));
        for value in near_powers.chain([f64::NAN, f64::INFINITY, 1_234_567_890.0]).flat_map(|value| [value, -value]) {
            let (joined, printed): (String, String) = both.call(value).unwrap();
            assert_eq!(joined, printed);
        }
    }

    #[test]
    fn leading_number_matches_strtod() {
        assert_eq!(leading_number(b"-0,").map(|n| n.0.to_bits()), Some((-0.0f64).to_bits()));
        assert_eq!(leading_number(b"0123456789012345"), Some((123_456_789_012_345.0, 16)));
        assert_eq!(leading_number(b"9007199254740993]"), Some((9_007_199_254_740_992.0, 16)));
        assert_eq!(leading_number(b"1.5e3]"), Some((1500.0, 5)));
        assert_eq!(leading_number(b"1e,"), Some((1.0, 1)));
        assert_eq!(leading_number(b"-0x10,"), Some((-16.0, 5)));
        assert_eq!(leading_number(b"0x1p4"), Some((16.0, 5)));
        assert_eq!(leading_number(b"0xg"), Some((0.0, 1)));
        assert_eq!(leading_number(b"-infinityx"), Some((f64::NEG_INFINITY, 9)));
        assert_eq!(leading_number(b"nan(12)").map(|n| n.1), Some(7));
        assert_eq!(leading_number(b"nan(12").map(|n| n.1), Some(3));
        assert_eq!(leading_number(b"1e400"), Some((f64::INFINITY, 5)));
        assert_eq!(leading_number(b".5"), Some((0.5, 2)));
        assert_eq!(leading_number(b"5."), Some((5.0, 2)));
        for refused in [&b""[..], b"-", b"x", b".", b"-x"] {
            assert_eq!(leading_number(refused), None);
        }
    }
}
