//! Fuzzes the JSON path parser and evaluator. The input is a path, optionally followed by a NUL byte and a document.

#![no_main]

use redstart_fuzz as seeds;
use redstart_modules::json::{Budget, Document, Path, to_text};
use redstart_store::value::module::{Item, ItemBuffer, ModuleValue};

const DEFAULT_DOCUMENT: &[u8] = br#"{"a":[1,2.5,"text",null,{"a":true,"b":[[],{}]}],"b":{"a":"^t","c":-7}}"#;

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::json_path), |data: &[u8]| {
    let mut parts = data.splitn(2, |&byte| byte == 0);
    let Ok(path) = Path::parse(parts.next().unwrap()) else { return };
    let text = Item::String(parts.next().unwrap_or(DEFAULT_DOCUMENT).to_vec());
    let Ok(document) = Document::load(&mut ItemBuffer([text].into()), 3) else { return };
    let budget = Budget::for_document(document.root().size());
    if let Ok(matches) = path.select(document.root(), &mut budget.clone()) {
        let first = path.first(document.root(), &mut budget.clone()).unwrap();
        assert_eq!(first.map(to_text), matches.first().copied().map(to_text));
    }
});
