//! Fuzzes the expression language of FT.AGGREGATE: parsing and evaluating must not panic or overflow the stack.
//!
//! Input: an expression. Its properties get values of all types in turn.

#![no_main]

use redstart_fuzz as seeds;
use redstart_modules::search_fuzzing::{Expression, Meter, Value};

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::expression), |data: &[u8]| {
    let mut names: Vec<Vec<u8>> = Vec::new();
    let Ok(expression) = Expression::parse(data, &mut names) else { return };
    let values = [
        Value::Number(1_709_210_096.5),
        Value::String(data.to_vec()),
        Value::Number(f64::NAN),
        Value::Array(vec![Value::Number(-1.0), Value::String(b"13.4,52.5".to_vec())]),
        Value::Null,
        Value::Missing,
    ];
    for first in 0..values.len() {
        let row: Vec<Value> = values.iter().cycle().skip(first).take(names.len()).cloned().collect();
        let _ = expression.evaluate(&row, &mut Meter::default());
    }
});
