//! Fuzzes the cluster bus decoder: a decoded message must be unchanged after encoding and decoding it again.

#![no_main]

use redstart_coordination::cluster::Message;
use redstart_fuzz as seeds;

libfuzzer_sys::fuzz_target!(init: seeds::write(seeds::bus), |data: &[u8]| {
    let _ = Message::parse(data);
    // Correct the length field, or the decoder's length check would reject nearly every input that the fuzzer has
    // lengthened or shortened.
    let mut bytes = data.to_vec();
    let Some(length) = bytes.get_mut(4..8) else { return };
    length.copy_from_slice(&(data.len() as u32).to_be_bytes());
    match Message::parse(&bytes) {
        Ok(message) => assert_eq!(Message::parse(&message.to_bytes()), Ok(message)),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
});
