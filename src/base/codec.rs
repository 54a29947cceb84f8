//! [`Codec`]: a binary encoding for the values that Redstart nodes send to each other.
//!
//! Numbers are little-endian. A sequence starts with its length, an enum with the number of its variant, and a struct is
//! its fields in order. The encoding has no field names, so both sides must agree on the type.
//!
//! Invariants: decoding never panics, and reserves no memory based only on a length in the input.

use super::ids::RunId;

pub trait Codec: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes a value from the front of `input`, and advances past it.
    fn take(input: &mut &[u8]) -> Option<Self>;

    /// Encodes the items of a sequence. `u8` overrides this and [`Codec::take_items`] to copy all bytes at once.
    fn put_items(items: &[Self], out: &mut Vec<u8>) {
        items.iter().for_each(|item| item.put(out));
    }

    fn take_items(count: usize, input: &mut &[u8]) -> Option<Vec<Self>> {
        (0..count).map(|_| Self::take(input)).collect()
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.put(&mut out);
        out
    }

    /// Decodes a value that must fill all of `bytes`.
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        Self::take(&mut bytes).filter(|_| bytes.is_empty())
    }
}

/// Implements [`Codec`] for a struct with the listed fields, or for an enum with the listed variants and their numbers.
#[macro_export]
macro_rules! impl_codec {
    (struct $name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::codec::Codec for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $($crate::codec::Codec::put(&self.$field, out);)*
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                Some($name { $($field: $crate::codec::Codec::take(input)?),* })
            }
        }
    };
    (enum $name:ident { $($number:literal => $variant:ident $(($($item:ident),*))? $({ $($field:ident),* })?),* $(,)? }) => {
        impl $crate::codec::Codec for $name {
            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $($name::$variant $(($($item),*))? $({ $($field),* })? => {
                        out.push($number);
                        $($($crate::codec::Codec::put($item, out);)*)?
                        $($($crate::codec::Codec::put($field, out);)*)?
                    })*
                }
            }

            fn take(input: &mut &[u8]) -> Option<Self> {
                match input.split_off_first()? {
                    $($number => {
                        $($(let $item = $crate::codec::Codec::take(input)?;)*)?
                        $($(let $field = $crate::codec::Codec::take(input)?;)*)?
                        Some($name::$variant $(($($item),*))? $({ $($field),* })?)
                    })*
                    _ => None,
                }
            }
        }
    };
}
pub use impl_codec as codec;

impl Codec for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn take(input: &mut &[u8]) -> Option<u8> {
        input.split_off_first().copied()
    }

    fn put_items(items: &[u8], out: &mut Vec<u8>) {
        out.extend_from_slice(items);
    }

    fn take_items(count: usize, input: &mut &[u8]) -> Option<Vec<u8>> {
        input.split_off(..count).map(<[u8]>::to_vec)
    }
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Codec for $type {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_le_bytes());
            }

            fn take(input: &mut &[u8]) -> Option<$type> {
                Some(<$type>::from_le_bytes(input.split_off(..size_of::<$type>())?.try_into().ok()?))
            }
        }
    )*};
}
numbers!(u32, u64, f64);

impl Codec for usize {
    fn put(&self, out: &mut Vec<u8>) {
        (*self as u64).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<usize> {
        u64::take(input)?.try_into().ok()
    }
}

impl Codec for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn take(input: &mut &[u8]) -> Option<bool> {
        u8::take(input).map(|byte| byte != 0)
    }
}

impl Codec for RunId {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn take(input: &mut &[u8]) -> Option<RunId> {
        RunId::parse(input.split_off(..RunId::LEN)?)
    }
}

impl<T: Codec> Codec for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.len().put(out);
        T::put_items(self, out);
    }

    fn take(input: &mut &[u8]) -> Option<Vec<T>> {
        T::take_items(usize::take(input)?, input)
    }
}

impl<T: Codec> Codec for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn take(input: &mut &[u8]) -> Option<Option<T>> {
        if bool::take(input)? { T::take(input).map(Some) } else { Some(None) }
    }
}

impl<T: Codec> Codec for Box<T> {
    fn put(&self, out: &mut Vec<u8>) {
        T::put(self, out);
    }

    fn take(input: &mut &[u8]) -> Option<Box<T>> {
        T::take(input).map(Box::new)
    }
}

impl<A: Codec, B: Codec> Codec for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<(A, B)> {
        Some((A::take(input)?, B::take(input)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    enum Sample {
        Empty,
        Pair(bool, f64),
        Named { words: Vec<Vec<u8>>, limit: Option<usize> },
    }
    codec!(enum Sample { 0 => Empty, 1 => Pair(flag, number), 2 => Named { words, limit } });

    #[test]
    fn values_are_decoded_only_from_their_whole_encoding() {
        let named = Sample::Named { words: vec![b"a".to_vec(), Vec::new()], limit: Some(7) };
        let samples = vec![Sample::Empty, Sample::Pair(true, -0.5), named];
        let mut bytes = samples.encode();
        assert_eq!(Vec::decode(&bytes), Some(samples));
        assert!((0..bytes.len()).all(|len| Vec::<Sample>::decode(&bytes[..len]).is_none()));
        bytes.push(0);
        assert_eq!(Vec::<Sample>::decode(&bytes), None);
    }

    #[test]
    fn length_beyond_the_input_is_rejected() {
        assert_eq!(Vec::<u8>::decode(&u64::MAX.encode()), None);
        assert_eq!(Vec::<u64>::decode(&u64::MAX.encode()), None);
    }
}
