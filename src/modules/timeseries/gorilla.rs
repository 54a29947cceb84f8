//! The Gorilla compression of samples: the change of the time step, and the XOR with the previous value.
//!
//! The bit layout is that of RedisTimeSeries, so a chunk is saved as it is stored. Unlike in the paper (Pelkonen et
//! al., VLDB 2015), numbers are written with their lowest bit first.
//!
//! Counterpart in C Redis: `gorilla.c`.

use super::Sample;

/// The widths of a change of the time step. The width at index `i` has a prefix of `i` ones and, except for the last
/// width, a zero.
const STEP_WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];
const LEADING_WIDTH: u32 = 5;
const LENGTH_WIDTH: u32 = 6;

/// Up to 64 bits: their value and their number.
pub(super) type Field = (u64, u32);

/// What the encoder and the decoder know after a sample.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    pub(crate) last: Sample,
    pub(crate) step: u64,
    /// The zero bits on each side of the *window*, the part of an XOR that is stored.
    pub(crate) leading: u8,
    pub(crate) trailing: u8,
    /// True if the encoder has seen NaN, which needs a newer RDB encoding.
    pub(crate) has_nan: bool,
}

impl State {
    pub(super) fn new(first: Sample) -> State {
        State { last: first, step: 0, leading: 32, trailing: 32, has_nan: first.value.is_nan() }
    }

    fn window(&self) -> u32 {
        64 - u32::from(self.leading + self.trailing)
    }

    /// Returns true if both states give the same encoding for all following samples.
    pub(super) fn encodes_like(&self, other: &State) -> bool {
        let parts = |it: &State| (it.last.time, it.last.value.to_bits(), it.step, it.leading, it.trailing);
        parts(self) == parts(other)
    }

    /// Advances to `sample`, and returns its encoding.
    pub(super) fn encode(&mut self, sample: Sample) -> [Field; 4] {
        let step = sample.time.wrapping_sub(self.last.time);
        let change = step.wrapping_sub(self.step) as i64;
        let needed = if change == 0 { 0 } else { 65 - (change ^ (change >> 63)).leading_zeros() };
        let ones = STEP_WIDTHS.iter().take_while(|width| **width < needed).count();
        let prefix = ((1 << ones) - 1, prefix_width(ones));
        let [header, bits] = self.encode_xor(sample.value.to_bits() ^ self.last.value.to_bits());
        (self.last, self.step) = (sample, step);
        [prefix, (low_bits(change as u64, STEP_WIDTHS[ones]), STEP_WIDTHS[ones]), header, bits]
    }

    fn encode_xor(&mut self, xor: u64) -> [Field; 2] {
        if xor == 0 {
            return [(0, 1), (0, 0)];
        }
        let (leading, trailing) = (xor.leading_zeros().min(31) as u8, xor.trailing_zeros() as u8);
        let length = 64 - u32::from(leading + trailing);
        let fits = leading >= self.leading && trailing >= self.trailing;
        let header = if fits && self.window() < LEADING_WIDTH + LENGTH_WIDTH + length {
            (0b01, 2)
        } else {
            (self.leading, self.trailing) = (leading, trailing);
            let window = u64::from(leading) | u64::from(length - 1) << LEADING_WIDTH;
            (0b11 | window << 2, 2 + LEADING_WIDTH + LENGTH_WIDTH)
        };
        [header, (xor >> self.trailing, self.window())]
    }

    /// Reads the next sample. Returns `None` if the input is truncated or invalid.
    #[inline(always)]
    pub(super) fn decode(&mut self, input: &mut BitReader<'_>) -> Option<Sample> {
        let mut head = input.peek();
        if head & 1 == 0 {
            input.skip(1);
            head >>= 1;
        } else {
            let ones = (head.trailing_ones() as usize).min(STEP_WIDTHS.len() - 1);
            input.skip(prefix_width(ones));
            let unused = 64 - STEP_WIDTHS[ones];
            self.step = self.step.wrapping_add_signed((input.read(STEP_WIDTHS[ones]) << unused) as i64 >> unused);
            head = input.peek();
        }
        // The step is negative if Redis has stored samples out of order.
        self.last.time = self.last.time.wrapping_add(self.step);
        if head & 1 == 0 {
            input.skip(1);
        } else {
            input.skip(2);
            if head & 2 != 0 {
                input.skip(LEADING_WIDTH + LENGTH_WIDTH);
                self.leading = low_bits(head >> 2, LEADING_WIDTH) as u8;
                let length = low_bits(head >> (2 + LEADING_WIDTH), LENGTH_WIDTH) as u8;
                self.trailing = (63 - self.leading).checked_sub(length)?;
            }
            let xor = input.read(self.window()) << self.trailing;
            self.last.value = f64::from_bits(self.last.value.to_bits() ^ xor);
        }
        (!input.is_past_end()).then_some(self.last)
    }
}

/// Returns the number of bits in the prefix of the width at index `ones` of `STEP_WIDTHS`.
fn prefix_width(ones: usize) -> u32 {
    (ones + 1).min(STEP_WIDTHS.len() - 1) as u32
}

fn low_bits(value: u64, width: u32) -> u64 {
    value & u64::MAX.checked_shr(64 - width).unwrap_or(0)
}

/// Reads zeros after the end of its input, so that the caller needs only one check per sample.
#[derive(Clone, Debug)]
pub(super) struct BitReader<'a> {
    words: &'a [u64],
    position: usize,
}

impl<'a> BitReader<'a> {
    pub(super) fn new(words: &'a [u64]) -> BitReader<'a> {
        BitReader { words, position: 0 }
    }

    /// Returns the number of bits that have been consumed.
    pub(super) fn position(&self) -> u32 {
        self.position as u32
    }

    /// Returns the next 64 bits without consuming them.
    #[inline]
    fn peek(&self) -> u64 {
        let word = |index: usize| u128::from(self.words.get(index).copied().unwrap_or(0));
        ((word(self.position / 64 + 1) << 64 | word(self.position / 64)) >> (self.position % 64)) as u64
    }

    #[inline]
    pub(super) fn skip(&mut self, width: u32) {
        self.position += width as usize;
    }

    /// Reads up to 64 bits.
    #[inline]
    pub(super) fn read(&mut self, width: u32) -> u64 {
        let value = low_bits(self.peek(), width);
        self.skip(width);
        value
    }

    /// Reads `count` whole words, or none if there are fewer. The position must be at the start of a word.
    pub(super) fn read_words(&mut self, count: usize) -> &'a [u64] {
        let start = self.position / 64;
        self.position += 64 * count;
        self.words.get(start..start + count).unwrap_or_default()
    }

    /// Returns true if more bits were consumed than the input has.
    #[inline]
    fn is_past_end(&self) -> bool {
        self.position > 64 * self.words.len()
    }
}
