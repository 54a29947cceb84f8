//! Tests of planning and running aggregations on documents in memory.

use redstart_base::rng::Rng;
use redstart_store::call::CmdError;

use super::limits::{Meter, TIMEOUT};
use super::pipeline::{Documents, Pipeline};
use super::plan::{Catalog, FieldTraits, Load, Plan};
use super::request::Request;
use super::{Row, Value};
use crate::search::args::ArgCursor;
use crate::search::deadline::Deadline;

/// Documents numbered from 0. The sortable field `n` is the number, `t` is "even" or "odd", and `third` is the number
/// if it is a multiple of 3.
struct Numbers {
    range: std::ops::Range<usize>,
    loads: Vec<(usize, Load)>,
    width: usize,
}

struct Schema;

impl Catalog for Schema {
    fn field(&self, name: &[u8]) -> Option<FieldTraits> {
        matches!(name, b"n" | b"t" | b"third")
            .then_some(FieldTraits { is_sortable: name == b"n", is_normalized: false })
    }

    fn is_json(&self) -> bool {
        false
    }

    fn dialect(&self) -> u32 {
        2
    }

    fn distances(&self) -> &[&[u8]] {
        &[]
    }

    fn parameter(&self, name: &[u8]) -> Option<&[u8]> {
        (name == b"two").then_some(b"2")
    }
}

impl Documents for Numbers {
    fn remaining(&self) -> usize {
        self.range.len()
    }

    fn next(&mut self, _: &mut Meter) -> Result<Option<Row>, CmdError> {
        let (n, mut row) = (self.range.next().unwrap(), vec![Value::Missing; self.width]);
        for (slot, load) in &self.loads {
            let Load::Field { name, .. } = load else { continue };
            row[*slot] = match name.as_slice() {
                b"n" => Value::Number(n as f64),
                b"third" if n % 3 == 0 => Value::Number(n as f64),
                b"t" => Value::String(["even", "odd"][n % 2].into()),
                _ => Value::Missing,
            };
        }
        Ok(Some(row))
    }
}

/// Returns a meter whose deadline has passed when it first reads the clock.
fn late_meter() -> Meter {
    Meter::new(Deadline::after_ms(|| u64::MAX, 1), crate::search::memory::MAX_BYTES)
}

pub(super) fn render(value: &Value) -> String {
    match value {
        Value::Missing => "-".into(),
        Value::Null => "null".into(),
        Value::Array(items) => format!("[{}]", items.iter().map(render).collect::<Vec<_>>().join(" ")),
        _ => String::from_utf8_lossy(&value.to_bytes()).into(),
    }
}

fn start(options: &str, documents: usize, meter: &mut Meter) -> Result<(Pipeline, Numbers), CmdError> {
    let words: Vec<_> = options.split(' ').map(str::as_bytes).collect();
    let (mut request, mut parser) = (Request::default(), ArgCursor::new(&words));
    while request.parse_option(&mut parser)? {}
    assert!(parser.peek().is_none());
    let plan = Plan::new(&request, &Schema)?;
    let mut documents = Numbers { range: 0..documents, loads: plan.loads.clone(), width: plan.width };
    Ok((Pipeline::start(plan, &mut documents, &mut Rng::new(1), meter)?, documents))
}

/// Returns the rows, separated by commas, or the error message.
fn run_with(options: &str, documents: usize, mut meter: Meter) -> String {
    let rows = start(options, documents, &mut meter).and_then(|(mut pipeline, mut documents)| {
        let rows = pipeline.read(usize::MAX, &mut documents, &mut meter)?.rows;
        let render_row =
            |row: &Row| pipeline.plan.columns.iter().map(|column| render(&row[column.slot])).collect::<Vec<_>>();
        Ok(rows.iter().map(|row| render_row(row).join(" ")).collect::<Vec<_>>().join(", "))
    });
    rows.unwrap_or_else(|error| String::from_utf8_lossy(&error.message()).into())
}

fn run(options: &str, documents: usize) -> String {
    run_with(options, documents, Meter::default())
}

#[test]
fn aggregate_steps_run_in_order() {
    assert_eq!(run("APPLY @n*$two AS n FILTER @n>2 LIMIT 1 2 APPLY @n+1 AS m", 9), "6 7, 8 9");
    assert_eq!(run("LIMIT 0 3 FILTER @n>0 LIMIT 0 9", 9), "1, 2");
    assert_eq!(run("APPLY 1 AS t APPLY @t+1 AS u LOAD 4 t third AS x", 2), "even 2 0, odd 2 -");
}

#[test]
fn aggregate_sortby_returns_ten_rows_unless_limited() {
    assert_eq!(run("SORTBY 2 @n DESC", 100).split(", ").count(), 10);
    assert_eq!(run("SORTBY 2 @n DESC APPLY 1 AS one LIMIT 11 2", 100), "88 1, 87 1");
    assert_eq!(run("SORTBY 3 @t @n DESC MAX 3", 4), "even 2, even 0, odd 3");
    assert_eq!(run("SORTBY 1 @n LIMIT 9223372036854775807 9223372036854775807", 4), "");
}

#[test]
fn aggregate_sortby_puts_missing_values_last() {
    assert_eq!(run("SORTBY 2 @third ASC", 4), "0, 3, -, -");
    assert_eq!(run("SORTBY 2 @third DESC", 4), "3, 0, -, -");
}

#[test]
fn aggregate_reducers() {
    for (reducer, expected) in [
        ("COUNT 0", "10"),
        ("COUNT_DISTINCT 1 @t", "2"),
        ("COUNT_DISTINCTISH 1 @third", "4"),
        ("SUM 1 @third", "18"),
        ("AVG 1 third", "4.5"),
        ("AVG 1 @t", "nan"),
        ("MIN 1 @n", "0"),
        ("MAX 1 @n", "9"),
        ("STDDEV 1 @third", "3.87298334621"),
        ("QUANTILE 2 @n 0.5", "4"),
        ("QUANTILE 2 @n 0", "0"),
        ("QUANTILE 2 @n 1", "9"),
        ("TOLIST 1 @t", "[even odd]"),
        ("FIRST_VALUE 1 @t", "even"),
        ("FIRST_VALUE 4 @n BY @t DESC", "1"),
        ("FIRST_VALUE 4 @t BY @third DESC", "odd"),
        ("RANDOM_SAMPLE 2 @third 9", "[0 3 6 9]"),
        ("RANDOM_SAMPLE 2 @third 0", "[]"),
    ] {
        assert_eq!(run(&format!("GROUPBY 0 REDUCE {reducer}"), 10), expected, "{reducer}");
    }
    assert_eq!(run("GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @n 3", 100).split(' ').count(), 3);
}

#[test]
fn aggregate_groupby_expands_arrays_and_groups_missing_values() {
    assert_eq!(run("GROUPBY 1 @third REDUCE COUNT 0", 4), "null 2, 0 1, 3 1");
    let pairs = "APPLY split('a,b') AS x APPLY split('c,d') AS y GROUPBY 2 @x @y REDUCE COUNT 0 AS c";
    assert_eq!(run(pairs, 3), "a c 3, a d 3, b c 3, b d 3");
    assert_eq!(run(&format!("{pairs} APPLY @c*2 AS d GROUPBY 1 @y REDUCE SUM 1 @d"), 3), "c 12, d 12");
}

#[test]
fn aggregate_errors_name_the_cause() {
    for (options, expected) in [
        ("APPLY @t AS x", "Property `t` not loaded nor in pipeline"),
        ("GROUPBY 1 @t SORTBY 1 @n", "Property `n` not loaded nor in schema"),
        ("GROUPBY 1 @x", "No such property `x`"),
        ("GROUPBY 1 t", "Did you mean `@t`?"),
        ("GROUPBY 2 @t @t", "specified more than once"),
        ("GROUPBY 0 LOAD *", "LOAD cannot be applied"),
        ("GROUPBY 0 REDUCE COLLECT 0", "No such reducer: COLLECT"),
        ("GROUPBY 0 REDUCE QUANTILE 2 @n 2", "between 0 and 1"),
        ("SORTBY 1 @n SORTBY 1 @t", "Multiple SORTBY"),
        ("LOAD 2 n", "Bad arguments for LOAD"),
        ("LIMIT -1 1", "Bad arguments for LIMIT"),
        (&["FILTER 1"; 257].join(" "), "more than 256 steps"),
    ] {
        let error = run(options, 1);
        assert!(error.contains(expected), "{options}: {error}");
    }
}

#[test]
fn aggregate_memory_is_limited_and_sortby_keeps_only_the_top_rows() {
    let run = |options| run_with(options, 5000, Meter::new(Deadline::NEVER, 4096));
    assert_eq!(run("SORTBY 2 @n DESC MAX 2"), "4999, 4998");
    assert_eq!(run("GROUPBY 1 @t REDUCE FIRST_VALUE 4 @n BY @n DESC"), "odd 4999, even 4998");
    for options in
        ["LOAD 1 n", "SORTBY 1 @n MAX 5000", "GROUPBY 1 @n LIMIT 0 1", "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @n"]
    {
        assert!(run(options).contains("needs more than"), "{options}");
    }
}

#[test]
fn aggregate_limits_the_strings_of_a_row() {
    let options = format!("APPLY 'x' AS s {}", ["APPLY format('%s%s',@s,@s) AS s"; 40].join(" "));
    assert!(run(&options, 1).contains("more than 64 MiB for one row"));
}

#[test]
fn aggregate_timeout_fails_blocking_steps_and_shortens_other_results() {
    for options in ["GROUPBY 0 REDUCE COUNT 0", "SORTBY 1 @n"] {
        assert_eq!(start(options, usize::MAX, &mut late_meter()).err(), Some(TIMEOUT));
    }
    let meter = &mut late_meter();
    let (mut pipeline, mut documents) = start("LOAD 1 n", usize::MAX, meter).unwrap();
    let batch = pipeline.read(usize::MAX, &mut documents, meter).unwrap();
    assert!(batch.has_timed_out && !batch.is_last);
    let next = pipeline.read(1, &mut documents, &mut Meter::default()).unwrap();
    assert_eq!(next.rows, [[Value::Number(batch.rows.len() as f64)]]);
}

#[test]
fn aggregate_timeout_interrupts_the_combinations_of_one_row() {
    let applies: Vec<_> = (0..60).map(|i| format!("APPLY split('a,a') AS k{i}")).collect();
    let keys: Vec<_> = (0..60).map(|i| format!("@k{i}")).collect();
    let options = format!("{} GROUPBY 60 {}", applies.join(" "), keys.join(" "));
    assert_eq!(start(&options, 1, &mut late_meter()).err(), Some(TIMEOUT));
}
