//! Checks decoders and encoders against the values that earlier releases wrote. See tests/data/formats/README.md.
//!
//! The crates in `src/` include this file for their unit tests.

#![allow(dead_code, unused_imports, unused_macros, reason = "each crate uses only some of the helpers")]

use std::fmt::{Debug, Display};
use std::fs;
use std::str::FromStr;

use redstart_base::codec::Codec;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/formats");

/// The debug output of a decoded sample, and the bytes that encoding it again gives. `None` if the sample is rejected.
pub(crate) type RoundTrip = Option<(String, Vec<u8>)>;

/// Expands `<1f>` to one byte, and `<00*7>` to seven.
fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split('<');
    let mut bytes = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        let (escape, plain) = part.split_once('>').unwrap();
        let (byte, count) = escape.split_once('*').unwrap_or((escape, "1"));
        bytes.resize(bytes.len() + count.parse::<usize>().unwrap(), u8::from_str_radix(byte, 16).unwrap());
        bytes.extend_from_slice(plain.as_bytes());
    }
    bytes
}

/// Checks that there are samples called `name`, and that each has the recorded value and is encoded unchanged.
pub(crate) fn check(name: &str, round_trip: fn(&[u8]) -> RoundTrip) {
    let mut count = 0;
    let paths = fs::read_dir(ROOT).unwrap().map(|release| release.unwrap().path().join(format!("values/{name}.txt")));
    for path in paths.filter(|path| path.exists()) {
        let (recorded, mut samples) = (fs::read_to_string(&path).unwrap(), Vec::new());
        for line in recorded.lines().filter_map(|line| line.strip_prefix("bytes ")) {
            let bytes = unescape(line);
            let (value, encoded) = round_trip(&bytes).unwrap_or_else(|| panic!("{path:?}: cannot decode {line}"));
            assert!(encoded == bytes, "{path:?}: {line} is now encoded as {}", encoded.escape_ascii());
            samples.push(format!("bytes {line}\nvalue {value}\n"));
        }
        count += samples.len();
        let actual = samples.join("\n");
        if std::env::var_os("BLESS_SAMPLES").is_some() {
            fs::write(&path, actual).unwrap();
        } else {
            assert!(actual == recorded, "{path:?} is now decoded as\n{actual}");
        }
    }
    assert!(count > 0, "{name} has no sample; see {ROOT}/README.md");
}

pub(crate) fn binary<T: Codec + Debug>(bytes: &[u8]) -> RoundTrip {
    T::decode(bytes).map(|value| (format!("{value:?}"), value.encode()))
}

pub(crate) fn text<T: FromStr + Display + Debug>(bytes: &[u8]) -> RoundTrip {
    let value: T = str::from_utf8(bytes).ok()?.parse().ok()?;
    Some((format!("{value:?}"), value.to_string().into_bytes()))
}

/// Defines a test that checks the samples `<group>.<type>` of each listed [`Codec`] type.
macro_rules! codec_samples {
    ($group:ident: $($type:ident),+) => {
        #[test]
        fn codec_matches_format_samples() {
            use $crate::samples::{binary, check};
            $(check(concat!(stringify!($group), ".", stringify!($type)), binary::<$type>);)+
        }
    };
}
pub(crate) use codec_samples;
