//! Points and circles on the Earth, and the keys under which a GEO field stores its points.
//!
//! A key consists of a band of latitude and the longitude, so a circle is covered by one or two key ranges per band.
//!
//! Counterpart in C Redis: `geo_index.c` of RediSearch.

use std::ops::RangeInclusive;

use redstart_base::float;
use redstart_store::call::CmdError;

use super::args::find_keyword;

/// The values that the GEO commands use.
const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;
const MAX_LATITUDE: f64 = 85.051_128_78;

const BANDS_PER_DEGREE: f64 = 16.0;
const UNITS: [(&str, f64); 4] = [("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Point {
    pub longitude: f64,
    pub latitude: f64,
}

fn band_of(latitude: f64) -> u64 {
    ((latitude.clamp(-90.0, 90.0) + 90.0) * BANDS_PER_DEGREE) as u64
}

fn key_of(band: u64, longitude: f64) -> u64 {
    band << 32 | ((longitude.clamp(-180.0, 180.0) + 180.0) * 1e7) as u64
}

impl Point {
    fn new(longitude: f64, latitude: f64) -> Option<Point> {
        (longitude.abs() <= 180.0 && latitude.abs() <= MAX_LATITUDE).then_some(Point { longitude, latitude })
    }

    /// Parses a longitude and a latitude that are separated by a comma or a space.
    pub(crate) fn parse(text: &[u8]) -> Option<Point> {
        let text = text.trim_ascii();
        let (longitude, rest) = text.split_at(text.iter().position(|byte| b", ".contains(byte))?);
        Point::new(float::parse_f64(longitude)?, float::parse_f64(rest[1..].trim_ascii())?)
    }

    pub(super) fn key(self) -> u64 {
        key_of(band_of(self.latitude), self.longitude)
    }

    /// Returns the great-circle distance in meters, by the haversine formula (R. W. Sinnott, "Virtues of the
    /// Haversine", Sky and Telescope 68(2), 1984).
    pub(crate) fn distance(self, other: Point) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let scale = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(other.latitude - self.latitude) + scale * haversine(other.longitude - self.longitude);
        2.0 * EARTH_RADIUS_METERS * sum.sqrt().min(1.0).asin()
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Circle {
    pub center: Point,
    pub meters: f64,
}

impl Circle {
    pub(super) fn new(longitude: f64, latitude: f64, radius: f64, unit: &[u8]) -> Result<Circle, CmdError> {
        let unit = find_keyword(&UNITS, unit).ok_or(CmdError::Fixed("Invalid GeoFilter unit"))?;
        let center = Point::new(longitude, latitude).ok_or(CmdError::Fixed("Invalid GeoFilter lat/lon"))?;
        if radius <= 0.0 {
            return Err(CmdError::Fixed("Invalid GeoFilter radius"));
        }
        Ok(Circle { center, meters: radius * unit })
    }

    pub(super) fn contains(&self, point: Point) -> bool {
        self.center.distance(point) <= self.meters
    }

    /// Returns key ranges that include the key of every point in the circle.
    pub(super) fn key_ranges(&self) -> impl Iterator<Item = RangeInclusive<u64>> {
        const MARGIN_DEGREES: f64 = 1e-6;
        let Point { longitude, latitude } = self.center;
        let angle = self.meters / EARTH_RADIUS_METERS;
        let height = angle.to_degrees() + MARGIN_DEGREES;
        let width = match latitude.abs() + height < 90.0 {
            true => (angle.sin() / latitude.to_radians().cos()).min(1.0).asin().to_degrees() + MARGIN_DEGREES,
            false => 360.0,
        };
        let (west, east) = (longitude - width, longitude + width);
        // A circle that crosses the antimeridian continues at the other end of the band.
        let wrapped = match (west < -180.0, east > 180.0) {
            (true, false) => Some((west + 360.0, 180.0)),
            (false, true) => Some((-180.0, east - 360.0)),
            _ => None,
        };
        (band_of(latitude - height)..=band_of(latitude + height)).flat_map(move |band| {
            [(west, east)].into_iter().chain(wrapped).map(move |(west, east)| key_of(band, west)..=key_of(band, east))
        })
    }
}
