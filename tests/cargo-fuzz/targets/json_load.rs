//! Fuzzes the loaders of the four encodings of JSON documents: a loaded document must be unchanged after saving and
//! loading it again. The first byte of the input is the encoding version.

#![no_main]

use redstart::modules::json::Document;
use redstart::value::module::{ItemBuffer, ItemReader, LoadError, ModuleValue};
use redstart_fuzz as seeds;

/// Supplies whichever kind of item the loader asks for. An integer is one byte, and a string ends at the byte 0xfe.
struct Items<'a>(&'a [u8]);

impl Items<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], LoadError> {
        Ok(self.0.split_off(..N).ok_or("the input has ended")?.try_into().unwrap())
    }
}

impl ItemReader for Items<'_> {
    fn unsigned(&mut self) -> Result<u64, LoadError> {
        self.take().map(|[byte]| if byte == u8::MAX { u64::MAX } else { byte.into() })
    }

    fn float(&mut self) -> Result<f32, LoadError> {
        self.take().map(f32::from_le_bytes)
    }

    fn double(&mut self) -> Result<f64, LoadError> {
        self.take().map(f64::from_le_bytes)
    }

    fn string(&mut self) -> Result<Vec<u8>, LoadError> {
        let string = self.0.split(|&byte| byte == 0xfe).next().unwrap();
        self.0 = self.0.get(string.len() + 1..).unwrap_or_default();
        Ok(string.to_vec())
    }
}

fn save(document: &Document) -> ItemBuffer {
    let mut items = ItemBuffer::default();
    document.save(&mut items);
    items
}

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::json_load), |data: &[u8]| {
    let Some((version, input)) = data.split_first() else { return };
    if let Ok(document) = Document::load(&mut Items(input), (version % 5).into()) {
        let saved = save(&document);
        assert_eq!(save(&Document::load(&mut saved.clone(), Document::VERSION).unwrap()), saved);
    }
});
