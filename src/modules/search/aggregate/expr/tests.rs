//! Tests of the expression language.

use super::super::limits::{MAX_EXPRESSION_DEPTH, MAX_EXPRESSION_LEN};
use super::*;

/// Evaluates an expression in a row where `@n` is 7, `@s` is "Hello" and all other properties are missing.
fn evaluate(source: &str) -> Result<String, String> {
    let mut names = vec![b"n".to_vec(), b"s".to_vec()];
    let row = [Value::Number(7.0), Value::String(b"Hello".to_vec())];
    let value =
        Expression::parse(source.as_bytes(), &mut names).and_then(|tree| tree.evaluate(&row, &mut Meter::default()));
    value
        .map(|value| super::super::tests::render(&value))
        .map_err(|error| String::from_utf8_lossy(&error.message()).into())
}

#[track_caller]
fn check(cases: &[(&str, &str)]) {
    for (source, expected) in cases {
        assert_eq!(evaluate(source).as_deref(), Ok(*expected), "{source}");
    }
}

#[track_caller]
fn check_error(source: &str, expected: &str) {
    let error = evaluate(source).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn expression_operators_have_the_usual_precedence() {
    check(&[
        ("1 + 2 * 3 - 4", "3"),
        ("10-2-3", "5"),
        ("2^3^2", "512"),
        ("2*3^2 % 5", "3"),
        ("-@n*-2", "14"),
        ("1 || 0 && 0", "1"),
        ("0 && 0 || 1", "1"),
        ("1 < 2 == 1", "1"),
        ("!0 + 1", "2"),
        ("!(@n >= 7)", "0"),
    ]);
}

#[test]
fn expression_numbers_print_as_integers_or_with_twelve_digits() {
    check(&[
        ("1/3", "0.333333333333"),
        ("2^62", "4611686018427387904"),
        ("2^63", "9.22337203685e+18"),
        ("1e-5", "1e-05"),
        (".0001", "0.0001"),
        ("999999999999.9", "1e+12"),
        ("0 * -1", "0"),
        ("-1/0", "-inf"),
        ("abs('x')", "nan"),
    ]);
}

#[test]
fn expression_comparisons_convert_strings_to_numbers() {
    check(&[("'10' > 9", "1"), ("'10' > '9'", "0"), ("@s == 1", "0"), ("@s != 1", "1"), ("NULL < -inf", "1")]);
    check(&[("0/0 == 0/0", "0"), ("null == NULL", "1"), ("'2' * '3'", "6")]);
    check_error("@s < 1", "converting string");
    check_error("@s + 1", "Invalid numeric value");
}

#[test]
fn expression_with_missing_property_fails_unless_guarded() {
    check_error("@x + 1", "Test for it with exists()");
    check(&[("exists(@x) && @x > 1", "0"), ("!exists(@x) || @x", "1"), ("case(exists(@x), @x, @s)", "Hello")]);
}

#[test]
fn expression_string_functions() {
    check(&[
        ("UPPER('straße')", "STRASSE"),
        ("lower(@n)", "null"),
        (r#"'it\'s \d' == "it's \\d""#, "1"),
        ("contains('aaaa', 'aa')", "3"),
        ("startswith(@s, 'Hel') + strlen(@s)", "6"),
        ("substr(@s, 1, -1)", "ell"),
        ("substr(@s, -2, inf)", "lo"),
        ("substr(@s, -inf, -inf)", ""),
        ("format('%s%% of %s, %s', @n, @s, null)", "7% of Hello, (null)"),
        ("split(' a, b ,,c')", "[a b c]"),
        ("split('-a-;b:c', ';:', '-')", "[a b c]"),
        ("to_str(1.5) == '1.5' && to_number('2') == 2", "1"),
    ]);
    check_error("format('%s')", "Not enough arguments");
    check_error("format('%d', 1)", "Unknown format specifier");
    check_error("strlen(1)", "expected a string");
}

#[test]
fn expression_date_functions() {
    // 1709210096 is Thursday, 29 February 2024, 12:34:56.
    check(&[
        ("timefmt(1709210096)", "2024-02-29T12:34:56Z"),
        ("timefmt(-1, '%c|%-m|%j|%I%p|%q%')", "Wed Dec 31 23:59:59 1969|12|365|11PM|%q%"),
        ("timefmt(1609459200, '%G-W%V-%u %U %W')", "2020-W53-5 00 00"),
        ("timefmt(1e300)", "null"),
        ("timefmt(minute(1709210096), '%T')", "12:34:00"),
        ("timefmt(hour(1709210096), '%T')", "12:00:00"),
        ("timefmt(day(1709210096))", "2024-02-29T00:00:00Z"),
        ("timefmt(month(1709210096))", "2024-02-01T00:00:00Z"),
        ("format('%s %s', year(1709210096), monthofyear(1709210096))", "2024 1"),
        ("format('%s %s %s', dayofweek(1709210096), dayofmonth(1709210096), dayofyear(1709210096))", "4 29 59"),
        ("year(-1)", "null"),
        ("parsetime('29 feb 24 12:34:56 PM', '%d %B %y %r')", "1709210096"),
        ("parsetime('2024-13-01', '%F')", "null"),
    ]);
}

#[test]
fn parsetime_reverses_timefmt() {
    for seconds in (-3_000_000_000i64..8_000_000_000).step_by(9_876_543) {
        assert_eq!(evaluate(&format!("parsetime(timefmt({seconds}), '%FT%TZ')")), Ok(seconds.to_string()));
    }
}

#[test]
fn geodistance_accepts_strings_and_numbers() {
    let distance = evaluate("geodistance('0,0', '1,0')").unwrap();
    assert_eq!(distance, "111226.3");
    check(&[("geodistance(0, 0, '1 0')", &distance), ("geodistance('0,0', 1, 0)", &distance)]);
    check(&[
        ("geodistance(0, 0, 1, 0)", &distance),
        ("geodistance(0, 0)", "nan"),
        ("geodistance('0,0', '0,91')", "nan"),
    ]);
}

#[test]
fn expression_errors_name_the_cause() {
    for source in ["", "1 +", "(1", "1)", "'a", "@", "1e", ".", "1 2", "abs(1,)", "1 = 1"] {
        check_error(source, "Syntax error");
    }
    check_error("concat('a')", "Unknown function name 'concat'");
    check_error("abs()", "'abs' does not take 0 arguments");
    check_error("price", "Unknown symbol 'price'");
    check_error("$p", "No such parameter `p`");
}

#[test]
fn expression_depth_and_length_are_limited() {
    let nested = |depth: usize| format!("{}1{}", "abs(".repeat(depth), ")".repeat(depth));
    check(&[(&nested(MAX_EXPRESSION_DEPTH), "1"), (&format!("0{}", "+1".repeat(30_000)), "30000")]);
    check_error(&nested(MAX_EXPRESSION_DEPTH + 1), "nested deeper");
    for prefix in ["(", "!", "-", "2^", "1||1&&1==1<1+1*("] {
        check_error(&prefix.repeat(3000), "nested deeper");
    }
    check_error(&" ".repeat(MAX_EXPRESSION_LEN + 1), "longer than");
}
