//! Converts between the vectors that clients send and those that a set stores: projection, scaling and quantization.
//!
//! Invariants: a stored vector was scaled to length 1 before it was quantized.
//!
//! Counterpart in C Redis: `hnsw_node_new`, `hnsw_get_node_vector`, `applyProjection`.

use redstart_store::call::CmdError;
use redstart_store::keyspace::MemoryBudget;

use crate::vector::{Element, MAX_DIMENSION, Metric, Space, Vector};

/// The discriminants are those in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quantization {
    None = 0,
    Q8 = 1,
    Binary = 2,
}

impl Quantization {
    pub(super) fn name(self) -> &'static str {
        match self {
            Quantization::None => "f32",
            Quantization::Q8 => "int8",
            Quantization::Binary => "bin",
        }
    }

    /// Returns `None` if the dimension is out of range.
    pub(super) fn space(self, dimension: usize) -> Option<Space> {
        let element = match self {
            Quantization::None => Element::F32,
            Quantization::Q8 => Element::ScaledI8,
            Quantization::Binary => Element::Binary,
        };
        Space::new(element, Metric::Cosine, dimension)
    }

    /// Returns the stored form of a vector that has the dimension of `space`, and the vector's original length.
    pub(super) fn encode(self, space: &Space, values: &[f32]) -> (Vector, f32) {
        let squares = |values: &[f32]| values.iter().map(|x| x * x).sum::<f32>();
        let (fours, tail) = values.as_chunks::<4>();
        let sum = tail.iter().fold(fours.iter().map(|four| squares(four)).sum::<f32>(), |sum, x| sum + x * x);
        // A NaN must spread to all elements. Otherwise the rest would stay unscaled and outrank the true neighbours.
        let norm = if sum == 0.0 { 1.0 } else { sum.sqrt() };
        let unit: Vec<f32> = values.iter().map(|x| x / norm).collect();
        let mut bytes = Vec::with_capacity(space.stored_len());
        match self {
            Quantization::None => bytes.extend(unit.iter().flat_map(|x| x.to_le_bytes())),
            Quantization::Q8 => {
                let range = unit.iter().fold(0.0, |range, x| if x.abs() > range { x.abs() } else { range });
                let scale = 127.0 / range;
                // Rounds half away from zero without a library call. The sum is exact in double precision.
                bytes.extend(unit.iter().map(|x| f64::from(x * scale)).map(|x| (x + 0.5f64.copysign(x)) as i8 as u8));
                bytes.extend(range.to_le_bytes());
            }
            Quantization::Binary => {
                let pack = |eight: &[f32]| eight.iter().rev().fold(0, |byte, &x| byte << 1 | u8::from(x > 0.0));
                bytes.extend(unit.chunks(8).map(pack));
                bytes.resize(space.stored_len(), 0);
            }
        }
        (space.decode_stored(bytes).expect("the caller has checked the dimension"), norm)
    }

    /// Returns the approximate original of a stored vector whose length was `norm`.
    pub(super) fn decode(self, space: &Space, stored: &[u8], norm: f32) -> Vec<f32> {
        let (blob, range) = split_range(space, stored);
        match self {
            Quantization::None => floats(blob).map(|x| x * norm).collect(),
            Quantization::Q8 => blob.iter().map(|&x| f32::from(x as i8) * range / 127.0 * norm).collect(),
            Quantization::Binary => {
                (0..space.dimension()).map(|i| if blob[i / 8] >> (i % 8) & 1 == 1 { 1.0 } else { -1.0 }).collect()
            }
        }
    }
}

/// Splits a stored vector into its elements and its Q8 range, which is 0 for the other quantizations.
pub(super) fn split_range<'a>(space: &Space, stored: &'a [u8]) -> (&'a [u8], f32) {
    let (blob, range) = stored.split_at(space.blob_len());
    (blob, floats(range).next().unwrap_or(0.0))
}

/// Iterates over little-endian floats.
pub(super) fn floats(bytes: &[u8]) -> impl Iterator<Item = f32> {
    bytes.as_chunks().0.iter().map(|x| f32::from_le_bytes(*x))
}

/// The matrix of the REDUCE option. It is stored because older releases of Redis saved random matrices.
#[derive(Clone, Debug)]
pub(super) struct Projection {
    input: usize,
    /// One row of little-endian floats per output dimension.
    matrix: Vec<u8>,
}

impl Projection {
    /// Creates the first `output` rows of a Hadamard matrix, scaled to length 1.
    pub(super) fn new(input: usize, output: usize, budget: &mut MemoryBudget) -> Result<Projection, CmdError> {
        let mut matrix = budget.with_capacity(input as u64 * output as u64 * 4)?;
        let scale = 1.0 / (input as f32).sqrt();
        for row in 0..output {
            let entry = |column: usize| if (row & column).count_ones() % 2 == 1 { -scale } else { scale };
            matrix.extend((0..input).flat_map(|column| entry(column).to_le_bytes()));
        }
        Ok(Projection { input, matrix })
    }

    /// Returns `None` if `input` is out of range or the matrix has the wrong size.
    pub(super) fn from_matrix(input: usize, output: usize, matrix: Vec<u8>) -> Option<Projection> {
        ((1..=MAX_DIMENSION).contains(&input) && matrix.len() == input * output * 4)
            .then_some(Projection { input, matrix })
    }

    pub(super) fn input_dimension(&self) -> usize {
        self.input
    }

    pub(super) fn matrix(&self) -> &[u8] {
        &self.matrix
    }

    /// Multiplies the matrix by a vector that has the input dimension. Each row is summed from left to right, so that a
    /// replica of a Redis master stores the same bits. Eight rows at a time hide the latency of the additions.
    pub(super) fn apply(&self, values: &[f32]) -> Vec<f32> {
        let mut output = Vec::new();
        for block in self.matrix.as_chunks::<4>().0.chunks(8 * values.len()) {
            let count = block.len() / values.len();
            let rows: [_; 8] = std::array::from_fn(|row| &block[row % count * values.len()..][..values.len()]);
            let mut sums = [0f32; 8];
            for (column, value) in values.iter().enumerate() {
                for (sum, row) in sums.iter_mut().zip(&rows) {
                    *sum += f32::from_le_bytes(row[column]) * value;
                }
            }
            output.extend_from_slice(&sums[..count]);
        }
        output
    }
}
