//! Search areas for GEOSEARCH, and distance calculations.
//!
//! An [`Area`] tests whether a point is inside a circle, box or polygon, computes the point's distance from the center,
//! and lists the geohash cells to scan.
//!
//! Invariants: distances match those of Redis 7.0 to the last digit, so the order of floating-point operations matters.
//! The choice and order of cells match too, because they determine unsorted replies and the result of `COUNT n ANY`.
//!
//! Counterpart in C Redis: the shapes and distances of the GEO commands.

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

/// The offsets (east, north) of a cell and its neighbours, in the order in which a search scans them.
const SCAN_ORDER: [(i8, i8); 9] = [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// Returns the great-circle distance in metres.
pub(super) fn distance(a: GeoPoint, b: GeoPoint) -> f64 {
    Separation::between(a, b).distance()
}

/// Returns the distance in metres between two latitudes along a meridian.
fn meridian_distance(a: GeoPoint, b: GeoPoint) -> f64 {
    EARTH_RADIUS * (radians(b.latitude) - radians(a.latitude)).abs()
}

/// Two points, and the terms of the haversine formula that the width test of a box shares with the distance:
///
/// d = 2R asin(sqrt(sin²(Δφ/2) + cos φa cos φb sin²(Δλ/2))), for latitudes φ and longitudes λ.
///
/// See R. W. Sinnott, "Virtues of the Haversine", Sky and Telescope 68(2), 1984.
struct Separation {
    a: GeoPoint,
    b: GeoPoint,
    /// sin(Δλ/2)
    longitude_sine: f64,
    /// cos φb
    b_cosine: f64,
}

impl Separation {
    fn between(a: GeoPoint, b: GeoPoint) -> Separation {
        let longitude_sine = ((radians(b.longitude) - radians(a.longitude)) / 2.0).sin();
        Separation { a, b, longitude_sine, b_cosine: radians(b.latitude).cos() }
    }

    fn distance(&self) -> f64 {
        if self.longitude_sine == 0.0 {
            return meridian_distance(self.a, self.b);
        }
        let latitude_sine = ((radians(self.b.latitude) - radians(self.a.latitude)) / 2.0).sin();
        self.haversine(latitude_sine, radians(self.a.latitude).cos())
    }

    /// Returns the distance that remains if `a` is moved to the latitude of `b`.
    fn east_west_distance(&self) -> f64 {
        self.haversine(0.0, self.b_cosine)
    }

    fn haversine(&self, latitude_sine: f64, a_cosine: f64) -> f64 {
        let longitude_term = a_cosine * self.b_cosine * self.longitude_sine * self.longitude_sine;
        2.0 * EARTH_RADIUS * (latitude_sine * latitude_sine + longitude_term).sqrt().asin()
    }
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
    /// Returns the distance in metres from the center to `point`, if the point is inside the area or on its edge.
    pub(crate) fn distance_within(&self, point: GeoPoint) -> Option<f64> {
        // Rounding can make the distance to an antipode NaN. As in Redis, that exceeds no limit.
        let exceeds = |metres: f64, limit: f64| metres > limit * self.unit;
        match &self.shape {
            Shape::Circle { radius } => Some(distance(self.center, point)).filter(|metres| !exceeds(*metres, *radius)),
            Shape::Box { width, height } => {
                if exceeds(meridian_distance(self.center, point), height / 2.0) {
                    return None;
                }
                let separation = Separation::between(self.center, point);
                (!exceeds(separation.east_west_distance(), width / 2.0)).then(|| separation.distance())
            }
            Shape::Polygon(polygon) => polygon.contains(point).then(|| distance(self.center, point)),
        }
    }

    /// Returns the geohash cells to scan: the one at the center, and those of its neighbours that the area can reach.
    pub(crate) fn cells(&self) -> Vec<Cell> {
        let (half_width, half_height, radius) = match &self.shape {
            Shape::Circle { radius } => (*radius, *radius, *radius),
            Shape::Box { width, height } => {
                let (x, y) = (width / 2.0, height / 2.0);
                (x, y, (x * x + y * y).sqrt())
            }
            Shape::Polygon(polygon) => return polygon.cells(),
        };
        let extent = Bounds::around(self.center, half_width * self.unit, half_height * self.unit);
        let mut step = nominal_step(radius * self.unit, self.center.latitude);
        if step > 1 && extent.exceeds(&Bounds::of_neighbours(Cell::containing(self.center, step))) {
            step -= 1;
        }
        let center = Cell::containing(self.center, step);
        let (longitudes, latitudes) = center.spans();
        let is_needless = |(east, north): (i8, i8)| {
            (east > 0 && longitudes.max > extent.east)
                || (east < 0 && longitudes.min < extent.west)
                || (north > 0 && latitudes.max > extent.north)
                || (north < 0 && latitudes.min < extent.south)
        };
        let mut cells = Vec::with_capacity(SCAN_ORDER.len());
        cells.push(center);
        let offsets = SCAN_ORDER[1..].iter().filter(|offset| step == 1 || !is_needless(**offset));
        cells.extend(offsets.map(|(east, north)| center.neighbour(*east, *north)));
        // With only two cells on each axis, opposite neighbours are the same cell. They are adjacent in the list.
        cells.dedup();
        cells
    }
}

/// Returns the precision whose cells are about as large as a circle of `radius` metres at this latitude.
fn nominal_step(radius: f64, latitude: f64) -> u32 {
    // Cells get narrower towards the poles.
    let polar_steps = u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    let is_fine_enough = |step: &u32| radius * f64::from(1u32 << (step + 1 + polar_steps)) >= MERCATOR_MAX;
    (1..FULL_STEP).find(is_fine_enough).unwrap_or(FULL_STEP)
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
        for (x, y) in SCAN_ORDER {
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
    /// Returns the box that reaches the given metres to each side of `center`. It is neither clamped nor wrapped.
    fn around(center: GeoPoint, half_width: f64, half_height: f64) -> Bounds {
        let latitude_reach = degrees(half_height / EARTH_RADIUS);
        let (south, north) = (center.latitude - latitude_reach, center.latitude + latitude_reach);
        // A metre spans the most longitude on the edge that is nearer to a pole.
        let polar_edge = if center.latitude < 0.0 { south } else { north };
        let longitude_reach = degrees(half_width / EARTH_RADIUS / radians(polar_edge).cos());
        Bounds { west: center.longitude - longitude_reach, south, east: center.longitude + longitude_reach, north }
    }

    /// Returns the far edges of the four cells that share a side with `cell`.
    fn of_neighbours(cell: Cell) -> Bounds {
        let longitudes = |east| cell.neighbour(east, 0).spans().0;
        let latitudes = |north| cell.neighbour(0, north).spans().1;
        Bounds { west: longitudes(-1).min, south: latitudes(-1).min, east: longitudes(1).max, north: latitudes(1).max }
    }

    fn exceeds(&self, other: &Bounds) -> bool {
        self.west < other.west || self.south < other.south || self.east > other.east || self.north > other.north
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
