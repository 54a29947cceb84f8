//! GEOSEARCH, GEOSEARCHSTORE and the deprecated GEORADIUS commands.
//!
//! All of them share one parser and one search. `Variant` describes how their arguments differ.
//!
//! Counterpart in C Redis: `georadiusGeneric`.

use redstart_base::float;
use redstart_base::resp::ReplyBuf;

use super::area::{Area, Polygon, Shape};
use super::hash::GeoPoint;
use super::{BASE, point_arg, point_of, reply_distance, reply_point, unit_arg};
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::command::spec::*;
use crate::command::zset::store::{propagate_result, store};
use crate::command::zset::{bulk, event};
use crate::ds::element::{DigitBuf, Elem};
use crate::keyspace::Keyspace;
use crate::value::{Limits, Zset, ZsetRef};

const COMPLEXITY: &str =
    "O(N+log(M)) for N members in the geohash cells that cover the area and M members inside the area.";

/// Returns the key specifications of a GEORADIUS command that accepts STORE: the source key, and the keys after STORE
/// and STOREDIST. The search for these keywords starts at argument `from`.
const fn keys_and_store(from: i16) -> [KeySpec; 3] {
    const fn named(word: &'static str, from: i16) -> KeySpec {
        KeySpec {
            begin: Begin::Keyword { word, from },
            find: Find::Range { last: 0, step: 1, limit: 0 },
            flags: KeyFlags::OW.or(KeyFlags::UPDATE),
        }
    }
    [KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS)), named("STORE", from), named("STOREDIST", from)]
}

pub(crate) const GEORADIUS: DataCommand = Command::new(
    |ks, call| search(ks, call, Variant::AROUND_POINT),
    Spec {
        name: "georadius",
        arity: -6,
        flags: WRITE.or(DENYOOM).or(MOVABLEKEYS),
        keys: &const { keys_and_store(6) },
        complexity: COMPLEXITY,
        summary: "Returns or stores the members within a given distance of a point.",
        syntax: "key longitude latitude radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [(COUNT count [ANY@6.2.0]):count] [<ASC|DESC>] [STORE key:key#1] [STOREDIST key:key#2]",
        history: &[("6.2.0", "New option: `ANY`."), ("7.0.0", "Unit names may be uppercase.")],
        deprecated: Some(("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE`, using `BYRADIUS`")),
        undo: Undo::Repeat,
        ..BASE
    },
);

pub(crate) const GEORADIUS_RO: DataCommand = Command::new(
    |ks, call| search(ks, call, Variant { may_store: false, ..Variant::AROUND_POINT }),
    Spec {
        name: "georadius_ro",
        arity: -6,
        since: "3.2.10",
        complexity: COMPLEXITY,
        summary: "Returns the members within a given distance of a point.",
        syntax: "key longitude latitude radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [(COUNT count [ANY@6.2.0]):count] [<ASC|DESC>]",
        history: &[("6.2.0", "New option: `ANY`.")],
        deprecated: Some(("6.2.0", "`GEOSEARCH`, using `BYRADIUS`")),
        ..BASE
    },
);

pub(crate) const GEORADIUSBYMEMBER: DataCommand = Command::new(
    |ks, call| search(ks, call, Variant::AROUND_MEMBER),
    Spec {
        name: "georadiusbymember",
        arity: -5,
        flags: WRITE.or(DENYOOM).or(MOVABLEKEYS),
        keys: &const { keys_and_store(5) },
        complexity: COMPLEXITY,
        summary: "Returns or stores the members within a given distance of another member.",
        syntax: "key member radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [(COUNT count [ANY]):count] [<ASC|DESC>] [STORE key:key#1] [STOREDIST key:key#2]",
        history: &[("7.0.0", "Unit names may be uppercase.")],
        deprecated: Some(("6.2.0", "`GEOSEARCH` and `GEOSEARCHSTORE`, using `BYRADIUS` and `FROMMEMBER`")),
        undo: Undo::Repeat,
        ..BASE
    },
);

pub(crate) const GEORADIUSBYMEMBER_RO: DataCommand = Command::new(
    |ks, call| search(ks, call, Variant { may_store: false, ..Variant::AROUND_MEMBER }),
    Spec {
        name: "georadiusbymember_ro",
        arity: -5,
        since: "3.2.10",
        complexity: COMPLEXITY,
        summary: "Returns the members within a given distance of another member.",
        syntax: "key member radius <M|KM|FT|MI> [WITHCOORD] [WITHDIST] [WITHHASH] [(COUNT count [ANY]):count] [<ASC|DESC>]",
        deprecated: Some(("6.2.0", "`GEOSEARCH`, using `BYRADIUS` and `FROMMEMBER`")),
        ..BASE
    },
);

pub(crate) const GEOSEARCH: DataCommand = Command::new(
    |ks, call| search(ks, call, Variant::SEARCH),
    Spec {
        name: "geosearch",
        arity: -7,
        since: "6.2.0",
        complexity: COMPLEXITY,
        summary: "Returns the members inside a circle, box or polygon.",
        syntax: "key <FROMMEMBER member|FROMLONLAT longitude latitude>:from <(BYRADIUS radius <M|KM|FT|MI>):circle|(BYBOX width height <M|KM|FT|MI>):box|(BYPOLYGON num-vertices longitude latitude [longitude latitude ...]):polygon>:by [<ASC|DESC>] [(COUNT count [ANY]):count] [WITHCOORD] [WITHDIST] [WITHHASH]",
        history: &[
            ("7.0.0", "Unit names may be uppercase."),
            (
                "9.0.0",
                "Added the `BYPOLYGON` option, as in Valkey. It cannot be combined with `FROMMEMBER` or \
                 `FROMLONLAT`.",
            ),
        ],
        ..BASE
    },
);

pub(crate) const GEOSEARCHSTORE: DataCommand = Command::new(
    |ks, call| search(ks, call, Variant::SEARCH_AND_STORE),
    Spec {
        name: "geosearchstore",
        arity: -8,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::OW.or(KeyFlags::UPDATE)), KeySpec::one(2, KeyFlags::RO.or(KeyFlags::ACCESS))],
        since: "6.2.0",
        complexity: COMPLEXITY,
        summary: "Stores the members inside a circle, box or polygon in a new sorted set.",
        syntax: "destination source <FROMMEMBER member|FROMLONLAT longitude latitude>:from <(BYRADIUS radius <M|KM|FT|MI>):circle|(BYBOX width height <M|KM|FT|MI>):box|(BYPOLYGON num-vertices longitude latitude [longitude latitude ...]):polygon>:by [<ASC|DESC>] [(COUNT count [ANY]):count] [STOREDIST]",
        history: &[
            ("7.0.0", "Unit names may be uppercase."),
            (
                "9.0.0",
                "Added the `BYPOLYGON` option, as in Valkey. It cannot be combined with `FROMMEMBER` or \
                 `FROMLONLAT`.",
            ),
        ],
        undo: Undo::Repeat,
        ..BASE
    },
);

/// The argument layout of one command of the GEOSEARCH and GEORADIUS family.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Variant {
    /// The argument index of the key to search.
    source: usize,
    positional: Positional,
    /// Whether the `STORE key` and `STOREDIST key` options are accepted.
    may_store: bool,
}

/// The positional arguments that follow the key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Positional {
    /// The arguments `longitude latitude radius unit`, as in GEORADIUS.
    LonLat,
    /// The arguments `member radius unit`, as in GEORADIUSBYMEMBER.
    Member,
    /// No positional arguments: options give the center and the shape.
    Options,
}

impl Variant {
    const AROUND_POINT: Variant = Variant { source: 1, positional: Positional::LonLat, may_store: true };
    const AROUND_MEMBER: Variant = Variant { source: 1, positional: Positional::Member, may_store: true };
    const SEARCH: Variant = Variant { source: 1, positional: Positional::Options, may_store: false };
    const SEARCH_AND_STORE: Variant = Variant { source: 2, positional: Positional::Options, may_store: false };

    fn is_search(self) -> bool {
        self.positional == Positional::Options
    }

    fn stores_always(self) -> bool {
        self.source == 2
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sort {
    No,
    Ascending,
    Descending,
}

/// The parsed arguments of a search command.
struct Query<'a> {
    center: Option<GeoPoint>,
    shape: Option<Shape>,
    unit: f64,
    with_distance: bool,
    with_hash: bool,
    with_coord: bool,
    sort: Sort,
    /// The maximum number of results, or 0 for no limit.
    count: usize,
    any: bool,
    store_at: Option<&'a [u8]>,
    store_distance: bool,
}

/// A member inside the search area.
struct Found<'a> {
    member: Elem<'a>,
    point: GeoPoint,
    /// The distance from the center in metres.
    distance: f64,
    score: f64,
}

fn search(ks: &mut Keyspace, call: &mut Call<'_>, variant: Variant) -> CmdResult {
    let limits = ks.settings.limits;
    let zset = ks.read_typed::<Zset>(call.arg(variant.source), call)?;
    let query = Query::parse(call.args, variant, zset)?;
    let found = match zset.zip(query.area()) {
        Some((zset, area)) => query.run(zset, area),
        None => Vec::new(),
    };
    let Some(key) = query.store_at else {
        query.reply(call.reply, &found);
        return Ok(());
    };
    let result = query.result(&found, &limits);
    let (name, changes) = (if variant.is_search() { "geosearchstore" } else { "georadiusstore" }, found.len() as u64);
    let dirty = call.fx.dirty;
    store(ks, call, key, result, event(name), changes);
    if matches!(query.shape, Some(Shape::Polygon(_))) && call.fx.dirty > dirty {
        propagate_result(ks, key, call);
    }
    Ok(())
}

fn float_arg(arg: &[u8], error: &'static str) -> Result<f64, CmdError> {
    float::parse_f64(arg).ok_or(CmdError::Fixed(error))
}

fn member_point(zset: ZsetRef<'_>, member: &[u8]) -> Result<GeoPoint, CmdError> {
    point_of(zset, member).ok_or(CmdError::Fixed("ERR could not decode requested zset member"))
}

impl<'a> Query<'a> {
    /// Parses the arguments. Quirk: if the key does not exist, the center member is not looked up and GEORADIUSBYMEMBER
    /// does not parse its radius, so errors in those arguments are not reported.
    fn parse(args: Args<'a>, variant: Variant, zset: Option<ZsetRef<'_>>) -> Result<Query<'a>, CmdError> {
        let mut query = Query {
            center: None,
            shape: None,
            unit: 1.0,
            with_distance: false,
            with_hash: false,
            with_coord: false,
            sort: Sort::No,
            count: 0,
            any: false,
            store_at: variant.stores_always().then(|| args.get(1)),
            store_distance: false,
        };
        let options_at = match variant.positional {
            Positional::LonLat => {
                query.center = Some(point_arg(args, 2)?);
                query.circle(args, 4)?;
                6
            }
            Positional::Member => {
                if let Some(zset) = zset {
                    query.center = Some(member_point(zset, args.get(2))?);
                    query.circle(args, 3)?;
                }
                5
            }
            Positional::Options => variant.source + 1,
        };
        let mut from = None;
        let mut at = options_at;
        while at < args.len() {
            at = match query.common_option(args, at)? {
                Some(next) => next,
                None if variant.is_search() => query.search_option(args, at, variant, zset, &mut from)?,
                None if variant.may_store => query.store_option(args, at)?,
                None => return Err(CmdError::Syntax),
            };
        }
        query.check(args, variant, from)?;
        Ok(query)
    }

    /// Parses a radius and its unit.
    fn circle(&mut self, args: Args<'a>, at: usize) -> Result<(), CmdError> {
        let radius = float_arg(args.get(at), "ERR need numeric radius")?;
        if radius < 0.0 {
            return Err(CmdError::Fixed("ERR radius cannot be negative"));
        }
        self.unit = unit_arg(args.get(at + 1))?;
        self.shape = Some(Shape::Circle { radius });
        Ok(())
    }

    /// Parses a width, a height and their unit.
    fn rectangle(&mut self, args: Args<'a>, at: usize) -> Result<(), CmdError> {
        let width = float_arg(args.get(at), "ERR need numeric width")?;
        let height = float_arg(args.get(at + 1), "ERR need numeric height")?;
        if height < 0.0 || width < 0.0 {
            return Err(CmdError::Fixed("ERR height or width cannot be negative"));
        }
        self.unit = unit_arg(args.get(at + 2))?;
        self.shape = Some(Shape::Box { width, height });
        Ok(())
    }

    /// Parses the vertices of a polygon, which also determine the center. Returns the index of the next option.
    fn polygon(&mut self, args: Args<'a>, at: usize) -> Result<usize, CmdError> {
        let corners = args.int(at).map_err(|_| CmdError::Fixed("ERR invalid number of vertices"))?;
        let (first, most) = (at + 1, (args.len() - at - 1) / 2);
        let Some(corners) = usize::try_from(corners).ok().filter(|corners| (3..=most).contains(corners)) else {
            let name = if self.store_at.is_some() { "GEOSEARCHSTORE" } else { "GEOSEARCH" };
            return Err(CmdError::text(format!("ERR {name} BYPOLYGON must have at least 3 vertices")));
        };
        let end = first + 2 * corners;
        let points = (first..end).step_by(2).map(|at| point_arg(args, at)).collect::<Result<Vec<_>, _>>()?;
        let polygon = Polygon::new(points);
        self.center = Some(polygon.center());
        self.shape = Some(Shape::Polygon(polygon));
        Ok(end)
    }

    /// Parses an option that all GEOSEARCH and GEORADIUS commands accept. Returns the index of the next option, or
    /// `None` if the argument is not such an option.
    fn common_option(&mut self, args: Args<'a>, at: usize) -> Result<Option<usize>, CmdError> {
        match () {
            _ if args.is(at, "WITHDIST") => self.with_distance = true,
            _ if args.is(at, "WITHHASH") => self.with_hash = true,
            _ if args.is(at, "WITHCOORD") => self.with_coord = true,
            _ if args.is(at, "ANY") => self.any = true,
            _ if args.is(at, "ASC") => self.sort = Sort::Ascending,
            _ if args.is(at, "DESC") => self.sort = Sort::Descending,
            _ if args.is(at, "COUNT") && at + 1 < args.len() => {
                self.count = match args.int(at + 1)? {
                    count if count > 0 => count as usize,
                    _ => return Err(CmdError::Fixed("ERR COUNT must be > 0")),
                };
                return Ok(Some(at + 2));
            }
            _ => return Ok(None),
        }
        Ok(Some(at + 1))
    }

    fn store_option(&mut self, args: Args<'a>, at: usize) -> Result<usize, CmdError> {
        let distance = args.is(at, "STOREDIST");
        if at + 1 == args.len() || !distance && !args.is(at, "STORE") {
            return Err(CmdError::Syntax);
        }
        (self.store_at, self.store_distance) = (Some(args.get(at + 1)), distance);
        Ok(at + 2)
    }

    fn search_option(
        &mut self,
        args: Args<'a>,
        at: usize,
        variant: Variant,
        zset: Option<ZsetRef<'_>>,
        from: &mut Option<CenterOption>,
    ) -> Result<usize, CmdError> {
        let remaining = args.len() - at - 1;
        if variant.stores_always() && args.is(at, "STOREDIST") {
            self.store_distance = true;
            return Ok(at + 1);
        }
        if args.is(at, "BYPOLYGON") && remaining >= 1 && from.is_none() && self.shape.is_none() {
            *from = Some(CenterOption::Polygon);
            return self.polygon(args, at + 1);
        }
        if *from == Some(CenterOption::Polygon) {
            return Err(CmdError::Syntax);
        }
        if args.is(at, "FROMMEMBER") && remaining >= 1 && *from != Some(CenterOption::LonLat) {
            *from = Some(CenterOption::Member);
            if let Some(zset) = zset {
                self.center = Some(member_point(zset, args.get(at + 1))?);
            }
            return Ok(at + 2);
        }
        if args.is(at, "FROMLONLAT") && remaining >= 2 && *from != Some(CenterOption::Member) {
            self.center = Some(point_arg(args, at + 1)?);
            *from = Some(CenterOption::LonLat);
            return Ok(at + 3);
        }
        if args.is(at, "BYRADIUS") && remaining >= 2 && !matches!(self.shape, Some(Shape::Box { .. })) {
            self.circle(args, at + 1)?;
            return Ok(at + 3);
        }
        if args.is(at, "BYBOX") && remaining >= 3 && !matches!(self.shape, Some(Shape::Circle { .. })) {
            self.rectangle(args, at + 1)?;
            return Ok(at + 4);
        }
        Err(CmdError::Syntax)
    }

    /// Rejects conflicting options and missing required options.
    fn check(&self, args: Args<'a>, variant: Variant, from: Option<CenterOption>) -> Result<(), CmdError> {
        if self.store_at.is_some() && (self.with_distance || self.with_hash || self.with_coord) {
            let subject = if variant.is_search() { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            let message = format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options");
            return Err(CmdError::text(message));
        }
        let missing = match variant.is_search() {
            true if from.is_none() => Some("FROMMEMBER or FROMLONLAT"),
            true if self.shape.is_none() => Some("BYRADIUS and BYBOX"),
            _ => None,
        };
        if let Some(missing) = missing {
            let name = String::from_utf8_lossy(args.get(0));
            let message = format!("ERR exactly one of {missing} can be specified for {name}");
            return Err(CmdError::text(message));
        }
        if self.any && self.count == 0 {
            return Err(CmdError::Fixed("ERR the ANY argument requires COUNT argument"));
        }
        Ok(())
    }

    fn area(&self) -> Option<Area> {
        let (center, shape) = self.center.zip(self.shape.clone())?;
        Some(Area { center, shape, unit: self.unit })
    }

    /// Scans the cells that cover the area, then sorts the matches and applies COUNT.
    fn run<'z>(&self, zset: ZsetRef<'z>, area: Area) -> Vec<Found<'z>> {
        let enough = if self.any { self.count } else { usize::MAX };
        let mut found = Vec::new();
        let mut visit = |(member, score): (Elem<'z>, f64)| {
            let point = GeoPoint::from_score(score);
            if found.len() < enough
                && let Some(distance) = area.distance_within(point)
            {
                found.push(Found { member, point, distance, score });
            }
            found.len() < enough
        };
        // A listpack does not support binary search, so decode it once instead of once per geohash cell.
        let listed: Vec<_> = if let ZsetRef::Packed(_) = zset { zset.iter().collect() } else { Vec::new() };
        for cell in area.cells() {
            let (low, high) = cell.scores();
            let more = if let ZsetRef::Packed(_) = zset {
                let start = listed.partition_point(|(_, score)| *score < low);
                listed[start..].iter().take_while(|(_, score)| *score < high).all(|item| visit(*item))
            } else {
                let start = zset.count_below(low, false);
                zset.range(start..zset.count_below(high, false).max(start), false).all(&mut visit)
            };
            if !more {
                break;
            }
        }
        // COUNT without ANY must return the nearest members, so it implies ASC if no order is given.
        let sort = if self.count > 0 && !self.any && self.sort == Sort::No { Sort::Ascending } else { self.sort };
        match sort {
            Sort::No => {}
            Sort::Ascending => found.sort_by(|a, b| a.distance.total_cmp(&b.distance)),
            Sort::Descending => found.sort_by(|a, b| b.distance.total_cmp(&a.distance)),
        }
        if self.count > 0 {
            found.truncate(self.count);
        }
        found
    }

    fn reply(&self, reply: &mut ReplyBuf, found: &[Found<'_>]) {
        let extras = self.with_distance as usize + self.with_hash as usize + self.with_coord as usize;
        reply.array(found.len());
        for found in found {
            if extras > 0 {
                reply.array(extras + 1);
            }
            bulk(reply, found.member);
            if self.with_distance {
                reply_distance(reply, found.distance / self.unit);
            }
            if self.with_hash {
                reply.int(found.score as i64);
            }
            if self.with_coord {
                reply_point(reply, found.point);
            }
        }
    }

    fn result(&self, found: &[Found<'_>], limits: &Limits) -> Zset {
        // The matches are not in score order, so each insertion into a listpack would need a linear search. Build the
        // result in the tree encoding, and convert it to a listpack afterwards if it is small.
        let mut result = Zset::new_tree(found.len(), limits);
        for found in found {
            let score = if self.store_distance { found.distance / self.unit } else { found.score };
            result.insert(found.member.to_bytes(&mut DigitBuf::default()), score, limits);
        }
        result.pack_if_small(limits);
        result
    }
}

/// The GEOSEARCH option that specified the center of the search area.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CenterOption {
    Member,
    LonLat,
    Polygon,
}
