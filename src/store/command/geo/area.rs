//! Search areas for GEOSEARCH, and distance calculations.
//!
//! An [`Area`] tests whether a point is inside a circle, box or polygon, computes the point's distance from the center,
//! and lists the geohash cells to scan.
//!
//! Invariants: floating-point operations are done in the same order as in Redis 7.0, so distances match to the last
//! digit. Cells are also listed in the same order, which determines the order of unsorted replies.
//!
//! Counterpart in C Redis: `geohash_helper.c`, `geoWithinShape`.

use super::hash::{Cell, FULL_STEP, GeoPoint, LATITUDE, LONGITUDE};

/// The radius of the Earth, modelled as a sphere, in metres.
const EARTH_RADIUS: f64 = 6372797.560856;
/// Half the side length of the Mercator square, in metres.
const MERCATOR_MAX: f64 = 20037726.37;
const DEGREE: f64 = std::f64::consts::PI / 180.0;

fn radians(degrees: f64) -> f64 {
    degrees * DEGREE
}

fn degrees(radians: f64) -> f64 {
    radians / DEGREE
}

/// Returns the distance in metres between two latitudes.
fn latitude_distance(a: f64, b: f64) -> f64 {
    EARTH_RADIUS * (radians(b) - radians(a)).abs()
}

/// Returns the great-circle distance in metres between two points.
pub(super) fn distance(a: GeoPoint, b: GeoPoint) -> f64 {
    great_circle(sin_half_delta_lon(a, b), Parallel::of(a), Parallel::of(b))
}

/// Returns the sine of half the difference between the longitudes of two points.
fn sin_half_delta_lon(a: GeoPoint, b: GeoPoint) -> f64 {
    ((radians(b.longitude) - radians(a.longitude)) / 2.0).sin()
}

/// A latitude, with its cosine.
#[derive(Clone, Copy)]
struct Parallel {
    latitude: f64,
    cosine: f64,
}

impl Parallel {
    fn of(point: GeoPoint) -> Parallel {
        Parallel { latitude: point.latitude, cosine: radians(point.latitude).cos() }
    }
}

/// Returns the haversine distance in metres between points on the parallels `a` and `b`. `v` is the
/// `sin_half_delta_lon` of the two points.
fn great_circle(v: f64, a: Parallel, b: Parallel) -> f64 {
    if v == 0.0 {
        return latitude_distance(a.latitude, b.latitude);
    }
    let u = ((radians(b.latitude) - radians(a.latitude)) / 2.0).sin();
    let h = u * u + a.cosine * b.cosine * v * v;
    2.0 * EARTH_RADIUS * h.sqrt().asin()
}

/// The shape of a search area. Lengths are in the unit that the command gives (m, km, ft or mi).
#[derive(Clone, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
    Polygon(Polygon),
}

#[derive(Clone, Debug)]
pub(super) struct Area {
    pub center: GeoPoint,
    pub shape: Shape,
    /// The number of metres in the distance unit that the command gives (m, km, ft or mi).
    pub unit: f64,
}

impl Area {
    /// Returns the point's distance from the center, or `None` if the point is outside the area. The distance between
    /// antipodal points can be NaN; such a point is inside every circle.
    pub(crate) fn distance_within(&self, point: GeoPoint) -> Option<f64> {
        match self.shape {
            Shape::Polygon(ref polygon) => polygon.contains(point).then(|| distance(self.center, point)),
            Shape::Circle { radius } => {
                let found = distance(self.center, point);
                if found > radius * self.unit { None } else { Some(found) }
            }
            Shape::Box { width, height } => {
                let (width, height) = (width * self.unit, height * self.unit);
                if latitude_distance(point.latitude, self.center.latitude) > height / 2.0 {
                    return None;
                }
                // Measure the east-west distance to the center at the point's latitude, not at the center's.
                let (v, parallel) = (sin_half_delta_lon(self.center, point), Parallel::of(point));
                let beyond = great_circle(v, parallel, parallel) > width / 2.0;
                (!beyond).then(|| great_circle(v, Parallel::of(self.center), parallel))
            }
        }
    }

    /// Returns the geohash cells that cover the area: the center cell, followed by the neighbours that are needed.
    ///
    /// Quirk: for an area as large as the world, several neighbours can be the same cell. A repeated cell is skipped
    /// only if it equals the previous cell in the list and is not the center cell. Any other repeated cell is scanned
    /// again, so its points are found twice.
    pub(crate) fn cells(&self) -> Vec<Cell> {
        let (half_width, half_height) = match self.shape {
            Shape::Circle { radius } => (radius, radius),
            Shape::Box { width, height } => (width / 2.0, height / 2.0),
            Shape::Polygon(ref polygon) => return polygon.cells(),
        };
        let bounds = self.bounds(half_width, half_height);
        let mut step = self.step(half_width, half_height);
        if step > 1 && bounds.extends_beyond(Cell::containing(self.center, step)) {
            step -= 1;
        }
        let center = Cell::containing(self.center, step);
        let (longitudes, latitudes) = center.spans();
        let needed = |east: i8, north: i8| {
            step < 2
                || !(north < 0 && latitudes.min < bounds.south
                    || north > 0 && latitudes.max > bounds.north
                    || east < 0 && longitudes.min < bounds.west
                    || east > 0 && longitudes.max > bounds.east)
        };
        let mut cells = vec![center];
        for (east, north) in [(0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
            let cell = center.neighbour(east, north);
            let is_duplicate = cells.len() > 1 && cells.last() == Some(&cell);
            if needed(east, north) && !is_duplicate {
                cells.push(cell);
            }
        }
        cells
    }

    fn bounds(&self, half_width: f64, half_height: f64) -> Bounds {
        let GeoPoint { longitude, latitude } = self.center;
        let (width, height) = (self.unit * half_width, self.unit * half_height);
        let north_south = degrees(height / EARTH_RADIUS);
        // Compute the longitude range at the area's edge nearer to the pole, where a metre spans the most degrees. If
        // the center is on the equator, use the northern edge.
        let outer = if latitude < 0.0 { latitude - north_south } else { latitude + north_south };
        let east_west = degrees(width / EARTH_RADIUS / radians(outer).cos());
        Bounds {
            west: longitude - east_west,
            south: latitude - north_south,
            east: longitude + east_west,
            north: latitude + north_south,
        }
    }

    /// Returns the geohash step (precision) whose cells are about as large as the area.
    fn step(&self, half_width: f64, half_height: f64) -> u32 {
        let mut range = self.unit
            * match self.shape {
                Shape::Box { .. } => (half_width * half_width + half_height * half_height).sqrt(),
                _ => half_width,
            };
        if range == 0.0 {
            return FULL_STEP;
        }
        let mut step = 1i32;
        while range < MERCATOR_MAX {
            range *= 2.0;
            step += 1;
        }
        step -= 2;
        // Geohash cells get narrower towards the poles, so use a lower precision (larger cells) there.
        let latitude = self.center.latitude.abs();
        step -= (latitude > 66.0) as i32 + (latitude > 80.0) as i32;
        step.clamp(1, FULL_STEP as i32) as u32
    }
}

/// A closed polygon with at least three vertices. Its edges are straight lines in longitude/latitude space and do not
/// wrap around the antimeridian.
#[derive(Clone, Debug)]
pub(super) struct Polygon(Vec<GeoPoint>);

impl Polygon {
    pub fn new(corners: Vec<GeoPoint>) -> Polygon {
        debug_assert!(corners.len() >= 3);
        Polygon(corners)
    }

    /// Returns the polygon's center: the mean of its vertices, taken as 3D unit vectors. Search results report their
    /// distance from this point.
    pub(crate) fn center(&self) -> GeoPoint {
        let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
        for corner in &self.0 {
            let (longitude, latitude) = (radians(corner.longitude), radians(corner.latitude));
            x += latitude.cos() * longitude.cos();
            y += latitude.cos() * longitude.sin();
            z += latitude.sin();
        }
        GeoPoint { longitude: degrees(y.atan2(x)), latitude: degrees(z.atan2(x.hypot(y))) }
    }

    /// Returns true if the point is inside the polygon: a ray going east from it crosses an odd number of edges.
    fn contains(&self, point: GeoPoint) -> bool {
        let sides = self.0.iter().zip(self.0.iter().cycle().skip(1));
        let crossed = sides.filter(|(a, b)| {
            (a.latitude > point.latitude) != (b.latitude > point.latitude) && {
                let part = (point.latitude - a.latitude) / (b.latitude - a.latitude);
                point.longitude < a.longitude + part * (b.longitude - a.longitude)
            }
        });
        crossed.count() % 2 == 1
    }

    fn bounds(&self) -> Bounds {
        let edge =
            |of: fn(&GeoPoint) -> f64, pick: fn(f64, f64) -> f64| self.0.iter().map(of).reduce(pick).unwrap_or(0.0);
        Bounds {
            west: edge(|point| point.longitude, f64::min),
            south: edge(|point| point.latitude, f64::min),
            east: edge(|point| point.longitude, f64::max),
            north: edge(|point| point.latitude, f64::max),
        }
    }

    /// Returns the geohash cell at the center of the polygon's bounding box, and the neighbouring cells that overlap
    /// the box. Each cell is at least half the size of the box, so these cells cover the box.
    fn cells(&self) -> Vec<Cell> {
        let Bounds { west, south, east, north } = self.bounds();
        let halvings = |whole: f64, half: f64| (whole / half.max(f64::MIN_POSITIVE)).log2().floor();
        let step = halvings(LONGITUDE.max - LONGITUDE.min, (east - west) / 2.0)
            .min(halvings(LATITUDE.max - LATITUDE.min, (north - south) / 2.0))
            .clamp(1.0, f64::from(FULL_STEP)) as u32;
        let center =
            Cell::containing(GeoPoint { longitude: (west + east) / 2.0, latitude: (south + north) / 2.0 }, step);
        let mut cells: Vec<Cell> = Vec::new();
        for (x, y) in [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)] {
            let cell = center.neighbour(x, y);
            let (longitudes, latitudes) = cell.spans();
            let disjoint =
                longitudes.max < west || longitudes.min > east || latitudes.max < south || latitudes.min > north;
            if !disjoint && !cells.contains(&cell) {
                cells.push(cell);
            }
        }
        cells
    }
}

/// A bounding box, in degrees.
struct Bounds {
    west: f64,
    south: f64,
    east: f64,
    north: f64,
}

impl Bounds {
    /// Returns true if `cell` and its neighbours do not cover this bounding box.
    fn extends_beyond(&self, cell: Cell) -> bool {
        let spans = |east, north| cell.neighbour(east, north).spans();
        spans(0, 1).1.max < self.north
            || spans(0, -1).1.min > self.south
            || spans(1, 0).0.max < self.east
            || spans(-1, 0).0.min > self.west
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PALERMO: GeoPoint = GeoPoint { longitude: 13.361389338970184, latitude: 38.1155563954963 };
    const CATANIA: GeoPoint = GeoPoint { longitude: 15.087267458438873, latitude: 37.50266842333162 };

    #[test]
    fn geo_distance_matches_redis() {
        assert!((distance(PALERMO, CATANIA) - 166274.1516).abs() < 0.0001);
        assert_eq!(distance(PALERMO, PALERMO), 0.0);
    }

    #[test]
    fn circle_and_box_contain_only_points_inside() {
        let area = |shape| Area { center: PALERMO, shape, unit: 1000.0 };
        assert!(area(Shape::Circle { radius: 166.0 }).distance_within(CATANIA).is_none());
        assert!(area(Shape::Circle { radius: 167.0 }).distance_within(CATANIA).is_some());
        assert!(area(Shape::Box { width: 306.0, height: 137.0 }).distance_within(CATANIA).is_some());
        assert!(area(Shape::Box { width: 306.0, height: 136.0 }).distance_within(CATANIA).is_none());
        assert!(area(Shape::Box { width: 304.0, height: 137.0 }).distance_within(CATANIA).is_none());
    }

    /// Checks `Polygon::contains` (ray casting) against the winding number algorithm, for random polygons of several
    /// sizes.
    #[test]
    fn polygon_matches_winding_number_and_is_covered_by_its_cells() {
        let mut rng = redstart_base::rng::Rng::new(7);
        let mut inside = 0;
        for round in 0..300 {
            let spread = [0.001, 0.5, 20.0, 170.0][round % 4];
            let at = |rng: &mut redstart_base::rng::Rng, center: GeoPoint| GeoPoint {
                longitude: (center.longitude + spread * (rng.below(2001) as f64 / 1000.0 - 1.0)).clamp(-180.0, 180.0),
                latitude: (center.latitude + spread / 2.0 * (rng.below(2001) as f64 / 1000.0 - 1.0)).clamp(-85.0, 85.0),
            };
            let corners: Vec<GeoPoint> = (0..3 + rng.index(6)).map(|_| at(&mut rng, PALERMO)).collect();
            let polygon = Polygon::new(corners.clone());
            let cells = polygon.cells();
            for _ in 0..100 {
                let point = at(&mut rng, PALERMO);
                let direction = |a: &GeoPoint| (a.latitude - point.latitude).atan2(a.longitude - point.longitude);
                let turned = (0..corners.len()).map(|i| {
                    let turn = direction(&corners[(i + 1) % corners.len()]) - direction(&corners[i]);
                    turn - std::f64::consts::TAU * (turn / std::f64::consts::TAU).round()
                });
                let windings = (turned.sum::<f64>() / std::f64::consts::TAU).round() as i64;
                assert_eq!(polygon.contains(point), windings % 2 != 0, "{corners:?} {point:?}");
                if polygon.contains(point) {
                    inside += 1;
                    let holding = cells.iter().filter(|cell| {
                        let (longitudes, latitudes) = cell.spans();
                        longitudes.contains(point.longitude) && latitudes.contains(point.latitude)
                    });
                    assert!(holding.count() >= 1, "{corners:?} {point:?}");
                }
            }
        }
        assert!(inside > 1000, "{inside}");
    }

    /// The points and distances are from the example in Valkey's documentation.
    #[test]
    fn polygon_center_matches_valkey() {
        let corners = [
            (12.41098696654226, 38.05033923003755),
            (15.107936245794182, 38.00616649901906),
            (18.148439288534455, 38.63804787603499),
            (17.80831874257693, 39.50316813110968),
            (12.458468633214036, 38.57719533463012),
        ];
        let polygon = Polygon::new(corners.map(|(longitude, latitude)| GeoPoint { longitude, latitude }).to_vec());
        let edge = GeoPoint { longitude: 17.241510450839996, latitude: 38.78813451624225 };
        assert!((distance(polygon.center(), PALERMO) - 166482.0159).abs() < 0.0001);
        assert!((distance(polygon.center(), edge) - 180861.7725).abs() < 0.0001);
    }

    #[test]
    fn search_cells_cover_circle() {
        for radius in [0.0, 1.0, 50.0, 500.0, 3000.0, 30000.0] {
            let area = Area { center: PALERMO, shape: Shape::Circle { radius }, unit: 1000.0 };
            let covers = |point: GeoPoint| {
                area.cells().iter().any(|cell| {
                    let (longitudes, latitudes) = cell.spans();
                    longitudes.contains(point.longitude) && latitudes.contains(point.latitude)
                })
            };
            for i in 0..2000u32 {
                let point = GeoPoint {
                    longitude: f64::from(i.wrapping_mul(7919) % 3600) / 10.0 - 180.0,
                    latitude: f64::from(i.wrapping_mul(104_729) % 1700) / 10.0 - 85.0,
                };
                assert!(area.distance_within(point).is_none() || covers(point), "{radius} {point:?}");
            }
            assert!(covers(PALERMO));
        }
    }
}
