//! Element types and metrics: how a vector is stored, and how the distance of two vectors is computed.
//!
//! Invariants: a distance is never NaN. With the cosine metric, floating-point vectors are stored with length 1, and
//! integer vectors are followed by the `f32` that scales them to length 1.
//!
//! Counterpart in C Redis: the `spaces` directory of VectorSimilarity.

use half::{bf16, f16};

use super::kernels::Kernel;
use super::simd;

pub const MAX_DIMENSION: usize = 65536;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Element {
    F32,
    F64,
    BF16,
    F16,
    I8,
    U8,
    /// The Q8 encoding of vector sets: `i8` elements, followed by the `f32` that the element 127 represents.
    ScaledI8,
    /// One bit per element, lowest bit first, padded to a multiple of 8 bytes. Set is 1 and clear is -1.
    Binary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// 1 minus the dot product.
    InnerProduct,
    /// 1 minus the cosine. The zero vector has distance 1 from every vector.
    Cosine,
}

/// A vector in the stored form of the [`Space`] that created it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vector(Vec<u8>);

impl Vector {
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

/// Converts the result of a kernel into a distance.
#[derive(Clone, Copy, Debug)]
enum Formula {
    Sum,
    /// 1 minus the sum, in single precision.
    OneMinusSingle,
    OneMinusDouble,
    /// 1 minus the sum times the factors that follow both vectors, each divided by this number.
    Scaled(f32),
    /// Twice the share of differing bits.
    Hamming,
}

#[derive(Clone, Copy, Debug)]
pub struct Space {
    element: Element,
    metric: Metric,
    dimension: usize,
    kernel: Kernel,
    formula: Formula,
}

impl Space {
    /// Returns `None` if the dimension is out of range, or if `ScaledI8` or `Binary` has a metric other than cosine.
    pub fn new(element: Element, metric: Metric, dimension: usize) -> Option<Space> {
        let formula = match (element, metric) {
            (Element::ScaledI8, Metric::Cosine) => Formula::Scaled(127.0),
            (Element::Binary, Metric::Cosine) => Formula::Hamming,
            (Element::ScaledI8 | Element::Binary, _) => return None,
            (_, Metric::L2) => Formula::Sum,
            (Element::I8 | Element::U8, Metric::Cosine) => Formula::Scaled(1.0),
            (Element::F64 | Element::I8 | Element::U8, _) => Formula::OneMinusDouble,
            _ => Formula::OneMinusSingle,
        };
        let kernel =
            if metric == Metric::L2 { simd::fastest::<true>(element) } else { simd::fastest::<false>(element) };
        (1..=MAX_DIMENSION).contains(&dimension).then_some(Space { element, metric, dimension, kernel, formula })
    }

    pub fn dimension(&self) -> usize {
        self.dimension
    }

    /// Returns the length of the byte string that `encode` accepts.
    pub fn blob_len(&self) -> usize {
        match self.element {
            Element::F64 => self.dimension * 8,
            Element::F32 => self.dimension * 4,
            Element::F16 | Element::BF16 => self.dimension * 2,
            Element::I8 | Element::U8 | Element::ScaledI8 => self.dimension,
            Element::Binary => self.dimension.div_ceil(64) * 8,
        }
    }

    /// Returns the length of a stored vector.
    pub fn stored_len(&self) -> usize {
        self.blob_len() + if matches!(self.formula, Formula::Scaled(_)) { 4 } else { 0 }
    }

    /// Converts little-endian elements to the stored form. Returns `None` unless `blob` has `blob_len` bytes.
    pub fn encode(&self, blob: &[u8]) -> Option<Vector> {
        if blob.len() != self.blob_len() {
            return None;
        }
        let mut bytes = Vec::with_capacity(self.stored_len());
        bytes.extend_from_slice(blob);
        if self.metric == Metric::Cosine && self.element != Element::Binary {
            self.normalize(&mut bytes);
        }
        Some(Vector(bytes))
    }

    /// Rounds numbers to the element type and encodes them. Returns `None` unless there are `dimension` numbers.
    pub fn encode_numbers(&self, numbers: &[f64]) -> Option<Vector> {
        if numbers.len() != self.dimension {
            return None;
        }
        let mut blob = Vec::with_capacity(self.blob_len());
        for (index, &number) in numbers.iter().enumerate() {
            match self.element {
                Element::F32 => blob.extend((number as f32).to_le_bytes()),
                Element::F64 => blob.extend(number.to_le_bytes()),
                Element::F16 => blob.extend(f16::from_f32(number as f32).to_le_bytes()),
                Element::BF16 => blob.extend(bf16::from_f32(number as f32).to_le_bytes()),
                Element::I8 | Element::ScaledI8 => blob.push(number as i8 as u8),
                Element::U8 => blob.push(number as u8),
                Element::Binary => {
                    blob.resize(self.blob_len(), 0);
                    blob[index / 8] |= u8::from(number > 0.0) << (index % 8);
                }
            }
        }
        self.encode(&blob)
    }

    /// Wraps bytes that are already in the stored form. Returns `None` unless there are `stored_len` bytes.
    pub fn decode_stored(&self, bytes: Vec<u8>) -> Option<Vector> {
        (bytes.len() == self.stored_len()).then_some(Vector(bytes))
    }

    fn normalize(&self, bytes: &mut Vec<u8>) {
        let mut length = (self.kernel)(bytes, bytes).sqrt();
        if self.element == Element::F32 && !(1e-15..1e15).contains(&length) {
            // The squares overflow or underflow in single precision.
            let elements = bytes.as_chunks().0.iter().map(|x| f64::from(f32::from_le_bytes(*x)));
            length = elements.map(|x| x * x).sum::<f64>().sqrt();
        }
        let length = if length > 0.0 { length } else { 1.0 };
        let single = length as f32;
        match self.element {
            Element::F32 => map_elements(bytes, |x| (f32::from_le_bytes(x) / single).to_le_bytes()),
            Element::F64 => map_elements(bytes, |x| (f64::from_le_bytes(x) / length).to_le_bytes()),
            Element::F16 => {
                map_elements(bytes, |x| f16::from_f32(f16::from_le_bytes(x).to_f32() / single).to_le_bytes())
            }
            Element::BF16 => {
                map_elements(bytes, |x| bf16::from_f32(bf16::from_le_bytes(x).to_f32() / single).to_le_bytes());
            }
            Element::ScaledI8 => bytes.extend((127.0 / single).to_le_bytes()),
            Element::I8 | Element::U8 => bytes.extend((1.0 / single).to_le_bytes()),
            Element::Binary => {}
        }
    }

    /// Returns the distance of two vectors in the stored form. A result that would be NaN is infinite.
    #[inline]
    pub fn distance(&self, a: &[u8], b: &[u8]) -> f64 {
        let distance = match self.formula {
            Formula::Sum => (self.kernel)(a, b),
            Formula::OneMinusSingle => f64::from(1.0 - (self.kernel)(a, b) as f32),
            Formula::OneMinusDouble => 1.0 - (self.kernel)(a, b),
            Formula::Hamming => f64::from((self.kernel)(a, b) as f32 * 2.0 / self.dimension as f32),
            Formula::Scaled(divisor) => {
                let (Some((a, a_scale)), Some((b, b_scale))) = (a.split_last_chunk(), b.split_last_chunk()) else {
                    return f64::INFINITY;
                };
                let scale = (f32::from_le_bytes(*a_scale) / divisor) * (f32::from_le_bytes(*b_scale) / divisor);
                f64::from(1.0 - (self.kernel)(a, b) as f32 * scale)
            }
        };
        if distance.is_nan() { f64::INFINITY } else { distance }
    }
}

fn map_elements<const N: usize>(bytes: &mut [u8], map: impl Fn([u8; N]) -> [u8; N]) {
    for element in bytes.as_chunks_mut().0 {
        *element = map(*element);
    }
}
