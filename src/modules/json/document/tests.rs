//! Tests of the RDB encodings of documents.

use redstart_store::value::module::{Item, ItemBuffer, LoadError, ModuleValue};

use super::Document;
use crate::json::tests::parse;
use crate::json::to_text;

fn string(text: &str) -> Item {
    Item::String(text.into())
}

fn load(version: u16, items: Vec<Item>) -> Result<String, LoadError> {
    let mut input = ItemBuffer(items.into());
    let document = Document::load(&mut input, version)?;
    assert!(input.0.is_empty());
    Ok(String::from_utf8(to_text(document.root())).unwrap())
}

#[test]
fn json_document_loads_every_encoding() {
    use Item::{Double, Unsigned};
    #[rustfmt::skip]
    let tree = vec![
        Unsigned(32), Unsigned(1), Unsigned(128), string("a"), Unsigned(64), Unsigned(5),
        Unsigned(1), Unsigned(2), string("s"), Unsigned(4), Double(2.0), Unsigned(8), Unsigned(u64::MAX),
        Unsigned(16), string("1"),
    ];
    assert_eq!(load(0, tree).unwrap(), r#"{"a":[null,"s",2.0,-1,true]}"#);
    assert_eq!(load(2, vec![string("[1]"), Unsigned(0)]).unwrap(), "[1]");
    assert_eq!(load(2, vec![string("[1]"), Unsigned(1), string("key"), string("index")]).unwrap(), "[1]");
    assert_eq!(load(3, vec![string("[ 1e+21 ]")]).unwrap(), "[1e21]");
    assert_eq!(load(4, vec![Item::String(b"\x81\x01".to_vec())]).unwrap(), "[1]");
}

#[test]
fn json_document_rejects_invalid_encodings() {
    use Item::{Double, Unsigned};
    for (version, items) in [
        (0, vec![Unsigned(3)]),
        (0, vec![Unsigned(4), Double(f64::NAN)]),
        (0, vec![Unsigned(2), Item::String(vec![0xff])]),
        (0, vec![Unsigned(32), Unsigned(1), Unsigned(2), string("a"), Unsigned(1)]),
        (0, vec![Unsigned(64), Unsigned(u64::MAX)]),
        (0, vec![Unsigned(64); 100_000]),
        (1, vec![string("1")]),
        (2, vec![string("1")]),
        (3, vec![string("{")]),
        (5, vec![string("1")]),
    ] {
        assert!(load(version, items).is_err());
    }
}

#[test]
fn json_document_is_inline_only_while_it_is_small() {
    let mut document = Document::new(parse("\"a\""));
    assert!(document.as_inline().is_some());
    document.modify(|root| root.append_to_string(&[b'b'; 600]));
    assert!(document.as_inline().is_none());
    document.modify(|root| *root = parse("[1]"));
    assert_eq!(to_text(Document::view_inline(document.as_inline().unwrap())), b"[1]");
}
