//! Geohash encoding: a point on Earth as the interleaved bits of its longitude and latitude.
//!
//! Converts between points and a [`Cell`], finds a cell's neighbours, and computes the range of sorted set scores that
//! a cell covers. Each step of precision halves a cell in both directions. Bit 2i belongs to the latitude and bit 2i +
//! 1 to the longitude, so the scores of all points in a cell start with the cell's bits.
//!
//! Invariants: floating-point operations are done in the same order as in Redis 7.0, so coordinates match to the last
//! digit.
//!
//! Counterpart in C Redis: `geohash.c`.

/// The geohash precision of a sorted set score: 26 bits per axis. A double represents these 52 bits exactly.
pub(super) const FULL_STEP: u32 = 26;
/// Mask of the even-numbered bits of a geohash, which hold the latitude.
const LATITUDE_BITS: u64 = 0x5555_5555_5555_5555;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Span {
    pub min: f64,
    pub max: f64,
}

pub(super) const LONGITUDE: Span = Span { min: -180.0, max: 180.0 };
/// The latitude range in which the Mercator projection is a square.
pub(super) const LATITUDE: Span = Span { min: -85.05112878, max: 85.05112878 };

impl Span {
    pub fn contains(self, x: f64) -> bool {
        (self.min..=self.max).contains(&x)
    }

    /// Divides the span into `2^step` equal parts and returns the index of the part that contains `x`.
    fn part(self, x: f64, step: u32) -> u32 {
        ((x - self.min) / (self.max - self.min) * (1u64 << step) as f64) as u32
    }

    fn of_part(self, part: u32, step: u32) -> Span {
        // The divisor is a power of two, so multiplying by its reciprocal is exact and faster than dividing.
        let (size, share) = (self.max - self.min, 1.0 / (1u64 << step) as f64);
        let edge = |part: u32| self.min + (f64::from(part) * share) * size;
        Span { min: edge(part), max: edge(part.wrapping_add(1)) }
    }

    fn center(self) -> f64 {
        (self.min + self.max) / 2.0
    }
}

/// Converts a sorted set score to geohash bits. A score that is not a valid geohash gives the same bits as in Redis
/// 7.0, because this function imitates the machine code of C's cast from `double` to `uint64_t`. That code uses signed
/// conversions, which yield `i64::MIN` when out of range.
fn bits_of(score: f64) -> u64 {
    const HALF: f64 = (1u64 << 63) as f64;
    let converted = |score: f64| if score.abs() < HALF { score as i64 as u64 } else { 1 << 63 };
    if score < HALF { converted(score) } else { converted(score - HALF) ^ 1 << 63 }
}

/// A longitude and a latitude.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct GeoPoint {
    pub longitude: f64,
    pub latitude: f64,
}

impl GeoPoint {
    /// Returns the center of the full-precision cell that a score encodes.
    pub(crate) fn from_score(score: f64) -> GeoPoint {
        let (longitude, latitude) = Cell { bits: bits_of(score), step: FULL_STEP }.spans();
        GeoPoint {
            longitude: longitude.center().clamp(LONGITUDE.min, LONGITUDE.max),
            latitude: latitude.center().clamp(LATITUDE.min, LATITUDE.max),
        }
    }

    pub fn score(self) -> f64 {
        Cell::containing(self, FULL_STEP).bits as f64
    }

    /// Returns the standard 11-character geohash string, which uses the latitude range -90 to 90. The last character is
    /// always `0`, because a score has too few bits for it.
    pub(crate) fn geohash_string(self) -> [u8; 11] {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let cell = Cell::within(self, Span { min: -90.0, max: 90.0 }, FULL_STEP);
        std::array::from_fn(|i| {
            let five = if i == 10 { 0 } else { cell.bits >> (52 - (i + 1) * 5) & 31 };
            ALPHABET[five as usize]
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    bits: u64,
    step: u32,
}

impl Cell {
    /// Returns the cell that contains `point` at precision `step`.
    pub(crate) fn containing(point: GeoPoint, step: u32) -> Cell {
        Cell::within(point, LATITUDE, step)
    }

    fn within(point: GeoPoint, latitudes: Span, step: u32) -> Cell {
        let (x, y) = (LONGITUDE.part(point.longitude, step), latitudes.part(point.latitude, step));
        Cell { bits: spread(y) | spread(x) << 1, step }
    }

    /// Returns the longitude and latitude ranges of the cell.
    pub fn spans(self) -> (Span, Span) {
        let (x, y) = (gather(self.bits >> 1), gather(self.bits));
        (LONGITUDE.of_part(x, self.step), LATITUDE.of_part(y, self.step))
    }

    /// Returns the adjacent cell at the offsets `east` and `north`, each -1, 0 or 1. Both axes wrap around.
    pub(crate) fn neighbour(self, east: i8, north: i8) -> Cell {
        let inside = u64::MAX >> (64 - 2 * self.step);
        let (latitude, longitude) = (LATITUDE_BITS & inside, !LATITUDE_BITS & inside);
        let moved = |own: u64, between: u64, by: i8| match by {
            // Fill the other axis's bits with ones, so that the carry of the increment propagates across them.
            1 => (self.bits & own | between).wrapping_add(1) & own,
            -1 => (self.bits & own).wrapping_sub(own.isolate_lowest_one()) & own,
            _ => self.bits & own,
        };
        let (x, y) = (moved(longitude, latitude, east), moved(latitude, !latitude, north));
        Cell { bits: x | y, step: self.step }
    }

    /// Returns the half-open range of sorted set scores of the points in this geohash cell.
    pub fn scores(self) -> (f64, f64) {
        let shift = 52 - 2 * self.step;
        ((self.bits << shift) as f64, ((self.bits + 1) << shift) as f64)
    }
}

/// Interleaves the bits of `x` with zeros, moving bit i to bit 2i.
fn spread(x: u32) -> u64 {
    let mut x = u64::from(x);
    for (shift, mask) in [
        (16, 0x0000_ffff_0000_ffff),
        (8, 0x00ff_00ff_00ff_00ff),
        (4, 0x0f0f_0f0f_0f0f_0f0f),
        (2, 0x3333_3333_3333_3333),
        (1, LATITUDE_BITS),
    ] {
        x = (x | x << shift) & mask;
    }
    x
}

/// Extracts the even-numbered bits. This is the inverse of [`spread`].
fn gather(x: u64) -> u32 {
    let mut x = x & LATITUDE_BITS;
    for (shift, mask) in [
        (1, 0x3333_3333_3333_3333),
        (2, 0x0f0f_0f0f_0f0f_0f0f),
        (4, 0x00ff_00ff_00ff_00ff),
        (8, 0x0000_ffff_0000_ffff),
        (16, 0x0000_0000_ffff_ffff),
    ] {
        x = (x | x >> shift) & mask;
    }
    x as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gather_inverts_spread() {
        for x in [0, 1, 0xffff_ffff, 0x1234_5678, 1 << 26, 0x8000_0001] {
            assert_eq!(gather(spread(x)), x);
            assert_eq!(gather(spread(x) << 1), 0);
        }
        assert_eq!(spread(0b1011), 0b100_0101);
    }

    #[test]
    fn geohash_neighbours_are_adjacent_and_wrap_around() {
        for step in [1, 2, 5, 26] {
            let parts = 1u64 << step;
            for (x, y) in [(0, 0), (1, 1), (parts - 1, parts - 1), (parts / 2, parts / 2 - 1)] {
                let cell = Cell { bits: spread(y as u32) | spread(x as u32) << 1, step };
                for (east, north) in [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
                    let other = cell.neighbour(east, north);
                    let wrapped = |at: u64, by: i8| at.wrapping_add(by as i64 as u64) % parts;
                    assert_eq!(u64::from(gather(other.bits >> 1)), wrapped(x, east), "{step} {x} {east}");
                    assert_eq!(u64::from(gather(other.bits)), wrapped(y, north), "{step} {y} {north}");
                }
            }
        }
    }

    #[test]
    fn geohash_score_matches_redis() {
        // The expected score is from GEOADD and ZSCORE in Redis 7.0.15.
        let palermo = GeoPoint { longitude: 13.361389, latitude: 38.115556 };
        assert_eq!(palermo.score(), 3479099956230698.0);
        assert_eq!(&GeoPoint::from_score(palermo.score()).geohash_string(), b"sqc8b49rny0");
    }
}
