//! Fuzzes the loaders of the four encodings of JSON documents: a loaded document must be unchanged after saving and
//! loading it again. The first byte of the input is the encoding version.

#![no_main]

use redstart_fuzz as seeds;
use redstart_modules::json::Document;
use redstart_store::value::module::{ItemBuffer, ModuleValue};

fn save(document: &Document) -> ItemBuffer {
    let mut items = ItemBuffer::default();
    document.save(&mut items);
    items
}

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::json_load), |data: &[u8]| {
    let Some((version, input)) = data.split_first() else { return };
    if let Ok(document) = Document::load(&mut seeds::Items(input), (version % 5).into()) {
        let saved = save(&document);
        assert_eq!(save(&Document::load(&mut saved.clone(), Document::VERSION).unwrap()), saved);
    }
});
