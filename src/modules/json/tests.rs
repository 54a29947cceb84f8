//! Tests of the representation, the text and the numbers of JSON values.

mod model;

use redstart_base::rng::Rng;

use super::items::{Items, NewItem};
use super::node::Node;
use super::number::{Number, Operation, Precision, f16_to_f64};
use super::{Json, cbor, packed, text};

pub(super) fn parse(json: &str) -> Node {
    let node = text::parse(json.as_bytes(), None).unwrap().node;
    node.check_invariants();
    node
}

pub(super) fn show(node: &Node) -> String {
    String::from_utf8(text::to_text(node.as_ref())).unwrap()
}

fn list(count: usize, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(",")
}

#[test]
fn json_text_is_unchanged_by_parsing() {
    let strings = [95, 96, 2045, 2046, 65535, 65536].map(|len| format!(r#"{{"{0}":["{0}",1]}}"#, "x".repeat(len)));
    let arrays = [127, 128, 129, 10_000].map(|len| format!("[[{0}],{{\"a\":[{0}]}}]", list(len, |i| i.to_string())));
    let objects = [63, 64, 65, 3000].map(|len| format!("{{{}}}", list(len, |i| format!("\"m{}\":{i}", len - i))));
    let others = [
        "[0,127,128,-1,-128,-129,32767,32768,9223372036854775807,-9223372036854775808,18446744073709551615]",
        "[2.0,-0.0,0.1,1e-7,0.00001,1e16,1000000000000000.0,1.5e300,5e-324,0.30000000000000004]",
        r#"{"b":null,"a":[true,false,{},[]],"":"é\"\\\b\f\n\r\t\u0000\u000b\u001f/ more than sixteen plain bytes\n"}"#,
    ];
    for json in strings.iter().chain(&arrays).chain(&objects).map(String::as_str).chain(others) {
        assert_eq!(show(&parse(json)), json);
    }
}

#[test]
fn json_floats_keep_their_bits() {
    let mut rng = Rng::new(1);
    for value in (0..5000).map(|_| f64::from_bits(rng.next_u64())).filter(|value| value.is_finite()) {
        let Node::Packed(bytes) = parse(&show(&Node::number(Number::Float(value)))) else { unreachable!() };
        assert_eq!(packed::as_number(&bytes), Some(Number::Float(value)));
    }
}

#[test]
fn json_duplicate_member_keeps_first_position_and_last_value() {
    assert_eq!(show(&parse(r#"{"a":1,"b":2,"a":{"c":3,"c":4}}"#)), r#"{"a":{"c":4},"b":2}"#);
    for distinct in [3, 64, 200] {
        let node = parse(&format!("{{{}}}", list(5 * distinct, |i| format!("\"m{}\":{i}", i % distinct))));
        assert_eq!(show(&node), format!("{{{}}}", list(distinct, |i| format!("\"m{i}\":{}", 4 * distinct + i))));
    }
}

#[test]
fn json_text_is_rejected_if_invalid_or_too_deep() {
    let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    assert_eq!(text::parse(nested(127).as_bytes(), None).unwrap().depth, 127);
    for json in ["", "{a:1}", "[1,]", "1 2", "1e400", "\"\\ud800\"", &nested(128), &nested(100_000)] {
        assert!(text::parse(json.as_bytes(), None).is_err(), "{json:.20}");
    }
    assert!(text::parse(b"\"\xff\"", None).is_err());
}

#[test]
fn json_large_containers_take_little_more_than_their_packed_size() {
    let floats = parse(&format!("[{}]", list(20_000, |i| format!("{i}.5"))));
    assert!(floats.memory() < 20_000 * 10, "{}", floats.memory());
    let mut items = Items::default();
    for index in 0..20_000 {
        items.insert(index / 2, NewItem::Packed(&[1]));
    }
    assert!(items.memory() < 20_000 * 3, "{}", items.memory());
    items.remove(10, 19_980);
    assert!(items.memory() < 4096, "{}", items.memory());
}

#[test]
fn json_items_match_a_vector_through_several_levels() {
    let (mut rng, mut items, mut model) = (Rng::new(2), Items::default(), Vec::new());
    for round in 0..12_000 {
        // Values of this size make short runs, so the tree grows to three levels and shrinks again.
        let string = format!("{round:0len$}", len = [1, 900, 1100, 2100][rng.index(4)]).into_bytes();
        let index = rng.index(model.len() + 1);
        if index == model.len() || (round < 6000 && rng.below(4) > 0) {
            items.insert(index, NewItem::Owned(Node::string(&string)));
            model.insert(index, string);
        } else if rng.below(2) == 0 {
            items.update(index, &mut |node| *node = Node::string(&string));
            model[index] = string;
        } else {
            let count = (1 + rng.index(3)).min(model.len() - index);
            assert_eq!(items.get(index).name(), model[index]);
            items.remove(index, count);
            model.drain(index..index + count);
        }
        if round % 500 == 0 {
            items.check_invariants();
            assert!(items.iter().map(|item| item.name()).eq(model.iter().map(Vec::as_slice)));
        }
    }
}

#[test]
fn json_arithmetic_keeps_integers_and_reports_overflow() {
    use Number::{Float, Signed, Unsigned};
    assert_eq!(Signed(2).apply(Operation::Power, Signed(62)), Ok(Signed(1 << 62)));
    assert_eq!(Signed(2).apply(Operation::Multiply, Float(2.0)), Ok(Float(4.0)));
    assert_eq!(Unsigned(u64::MAX).apply(Operation::Add, Signed(1)), Ok(Float(2f64.powi(64))));
    assert_eq!(Unsigned(u64::MAX - 1).apply(Operation::Add, Signed(1)), Ok(Unsigned(u64::MAX)));
    assert_eq!(Unsigned(1 << 63).apply(Operation::Add, Signed(-1)), Ok(Float(2f64.powi(63))));
    assert_eq!(Signed(1).apply(Operation::Multiply, Unsigned(u64::MAX)), Ok(Unsigned(u64::MAX)));
    assert_eq!(Unsigned(u64::MAX).apply(Operation::Multiply, Unsigned(u64::MAX)), Ok(Float(2f64.powi(128))));
    assert!(Signed(i64::MAX).apply(Operation::Add, Signed(1)).is_err());
    assert!(Signed(2).apply(Operation::Power, Signed(-1)).is_err());
    assert!(Float(1e308).apply(Operation::Multiply, Signed(10)).is_err());
    assert!(Signed(i64::MAX).compare(Unsigned(1 << 63)).is_lt());
}

#[test]
fn json_fpha_rounds_only_arrays_of_numbers() {
    let round = |json: &str, precision| text::parse(json.as_bytes(), Some(precision)).map(|new| show(&new.node));
    let json = r#"{"v":[3.14159265358979,2],"mixed":[0.333333,"a"],"n":0.333333,"e":[]}"#;
    let rest = r#"2.0],"mixed":[0.333333,"a"],"n":0.333333,"e":[]}"#;
    for (precision, pi) in [(Precision::F16, "3.14"), (Precision::BF16, "3.14"), (Precision::F32, "3.1415927")] {
        assert_eq!(round(json, precision).unwrap(), format!(r#"{{"v":[{pi},{rest}"#));
    }
    assert_eq!(round("[65519,1e-9,6e-8]", Precision::F16).unwrap(), "[65504.0,0.0,6e-8]");
    assert_eq!(round("[8192,100.125]", Precision::F16).unwrap(), "[8192.0,100.125]");
    assert!(round("[65520]", Precision::F16).is_err() && round("[4e38]", Precision::F32).is_err());
    assert_eq!([0x3c00, 0xc100, 0x7bff, 1].map(f16_to_f64), [1.0, -2.5, 65504.0, 2f64.powi(-24)]);
}

#[test]
fn json_cbor_is_read_with_typed_arrays() {
    let cases: &[(&[u8], &str)] = &[
        (b"\xa2\x61b\x83\xf6\xf5\xf4\x61a\x62\xc3\xa9", r#"{"b":[null,true,false],"a":"é"}"#),
        (b"\x83\x18\xff\x38\xff\x1b\xff\xff\xff\xff\xff\xff\xff\xff", "[255,-256,18446744073709551615]"),
        (b"\x83\xf9\x41\x00\xfa\x47\xc3\x50\x00\xfb\x3f\xb9\x99\x99\x99\x99\x99\x9a", "[2.5,100000.0,0.1]"),
        (b"\x9f\x01\xbf\x61a\x02\xff\xff", r#"[1,{"a":2}]"#),
        (b"\x82\xd8\x40\x42\xff\x01\xd8\x48\x42\xff\x01", "[[255,1],[-1,1]]"),
        (b"\x82\xd8\x45\x42\x00\x80\xd8\x4d\x42\x00\x80", "[[32768],[-32768]]"),
        (b"\x82\xd8\x46\x44\xfe\xff\xff\xff\xd8\x4e\x44\xfe\xff\xff\xff", "[[4294967294],[-2]]"),
        (b"\xd8\x47\x48\xff\xff\xff\xff\xff\xff\xff\xff", "[18446744073709551615]"),
        (b"\xd8\x4f\x48\xff\xff\xff\xff\xff\xff\xff\xff", "[-1]"),
        (b"\x82\xd8\x54\x42\x66\x32\xda\x00\x01\x00\x00\x42\x4d\x3e", "[[0.199951171875],[0.2001953125]]"),
        (
            b"\x82\xd8\x55\x44\xcd\xcc\x4c\x3e\xd8\x56\x48\x00\x00\x00\x00\x00\x00\x00\x40",
            "[[0.20000000298023224],[2.0]]",
        ),
    ];
    for (bytes, json) in cases {
        assert_eq!(show(&cbor::parse(bytes).unwrap()), *json);
        assert!((0..bytes.len()).all(|len| cbor::parse(&bytes[..len]).is_err()));
    }
}

/// Loads a typed array of the finite `elements`, and checks their bits, also after the document is saved as text.
fn check_typed_array<const N: usize>(tag: &[u8], elements: impl Iterator<Item = ([u8; N], f64)>) {
    let (bytes, values): (Vec<[u8; N]>, Vec<f64>) = elements.filter(|(_, value)| value.is_finite()).unzip();
    let size = (bytes.len() * N) as u32;
    let loaded = cbor::parse(&[tag, b"\x5a", &size.to_be_bytes(), bytes.as_flattened()].concat()).unwrap();
    for node in [parse(&show(&loaded)), loaded] {
        assert_eq!(node.as_ref().children().count(), values.len());
        for ((_, element), value) in node.as_ref().children().zip(&values) {
            let Json::Number(Number::Float(float)) = element.get() else { panic!("{value} is not a float") };
            assert_eq!(float.to_bits(), value.to_bits(), "{value} became {float}");
        }
    }
}

#[test]
fn json_cbor_keeps_every_16_bit_float_and_random_32_bit_floats() {
    let halves = (0..=u16::MAX).map(|bits| (bits.to_le_bytes(), half::f16::from_bits(bits).to_f64()));
    check_typed_array(b"\xd8\x54", halves);
    let bfloats = (0..=u16::MAX).map(|bits| (bits.to_le_bytes(), half::bf16::from_bits(bits).to_f64()));
    check_typed_array(b"\xda\x00\x01\x00\x00", bfloats);
    let mut rng = Rng::new(3);
    let singles = (0..50_000).map(|_| f32::from_bits(rng.next_u64() as u32));
    check_typed_array(b"\xd8\x55", singles.map(|value| (value.to_le_bytes(), value.into())));
}

#[test]
fn json_cbor_is_rejected_if_json_cannot_express_it() {
    let cases: &[&[u8]] = &[
        b"\x01\x01",
        b"\x41a",
        b"\x61\xff",
        b"\xa1\x01\x01",
        b"\xf7",
        b"\xf9\x7c\x00",
        b"\x3b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\x9b\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\xc1\x01",
        b"\xd8\x45\x41\x00",
        b"\xd8\x54\x42\x00\x7e",
        b"\xd8\x55\x44\x00\x00\x80\x7f",
        &[0x81; 100_000],
        &[&[0x81; 127][..], b"\xd8\x40\x40"].concat(),
    ];
    for bytes in cases {
        assert!(cbor::parse(bytes).is_err(), "{:?}", &bytes[..bytes.len().min(9)]);
    }
}
