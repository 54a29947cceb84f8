//! Geo commands, which store coordinates as the scores of a sorted set.
//!
//! This file has the family's command table, GEOADD and the member lookups. `hash` encodes coordinates as scores,
//! `area` computes distances and search areas, and `search` has the search commands.
//!
//! Counterpart in C Redis: `geo.c`.

mod area;
mod hash;
mod search;

use redstart_base::float::DoubleFormat;
use redstart_base::longdouble::LongDouble;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_base::{float, num};

use self::area::distance;
use self::hash::{GeoPoint, LATITUDE, LONGITUDE};
use super::spec::*;
use super::zset::add::{self, add_pairs};
use super::zset::score_arg;
use crate::call::{Args, Call, CmdError, CmdResult};
use crate::keyspace::Keyspace;
use crate::value::{Zset, ZsetRef};

pub const COMMANDS: &[DataCommand] = &[
    GEOADD,
    GEODIST,
    GEOHASH,
    GEOPOS,
    search::GEORADIUS,
    search::GEORADIUS_RO,
    search::GEORADIUSBYMEMBER,
    search::GEORADIUSBYMEMBER_RO,
    search::GEOSEARCH,
    search::GEOSEARCHSTORE,
];

/// Default specification fields for the geo commands.
const BASE: Spec = Spec {
    flags: READONLY,
    keys: &[KeySpec::one(1, KeyFlags::RO.or(KeyFlags::ACCESS))],
    acl: Categories::GEO,
    group: Group::Geo,
    since: "3.2.0",
    ..Spec::BASE
};

pub(crate) const GEOADD: DataCommand = Command::new(
    geoadd,
    Spec {
        name: "geoadd",
        arity: -5,
        flags: WRITE.or(DENYOOM),
        keys: &[KeySpec::one(1, KeyFlags::RW.or(KeyFlags::UPDATE))],
        complexity: "O(log(N)) per member, for a sorted set of N members.",
        summary: "Adds members with their coordinates to a sorted set, creating the key if needed.",
        syntax: "key [<NX|XX>@6.2.0] [CH:change@6.2.0] longitude latitude member [longitude latitude member ...]",
        history: &[("6.2.0", "New options: `CH`, `NX` and `XX`.")],
        undo: Undo::Repeat,
        ..BASE
    },
);

pub(crate) const GEODIST: DataCommand = Command::new(
    geodist,
    Spec {
        name: "geodist",
        arity: -4,
        complexity: "O(1)",
        summary: "Returns the great-circle distance between two members.",
        syntax: "key member1 member2 [<M|KM|FT|MI>]",
        ..BASE
    },
);

pub(crate) const GEOHASH: DataCommand = Command::new(
    geohash,
    Spec {
        name: "geohash",
        arity: -2,
        complexity: "O(1) per requested member.",
        summary: "Returns the standard geohash string of each given member.",
        syntax: "key [member [member ...]]",
        ..BASE
    },
);

pub(crate) const GEOPOS: DataCommand = Command::new(
    geopos,
    Spec {
        name: "geopos",
        arity: -2,
        complexity: "O(1) per requested member.",
        summary: "Returns the coordinates (longitude, latitude) of each given member.",
        syntax: "key [member [member ...]]",
        ..BASE
    },
);

/// Parses the longitude at argument `at` and the latitude that follows it.
fn point_arg(args: Args<'_>, at: usize) -> Result<GeoPoint, CmdError> {
    let (longitude, latitude) = (score_arg(args.get(at))?, score_arg(args.get(at + 1))?);
    if !LONGITUDE.contains(longitude) || !LATITUDE.contains(latitude) {
        let message = format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
        return Err(CmdError::text(message));
    }
    Ok(GeoPoint { longitude, latitude })
}

/// Parses a distance unit and returns its length in metres.
fn unit_arg(arg: &[u8]) -> Result<f64, CmdError> {
    let units: [(&[u8], f64); 4] = [(b"m", 1.0), (b"km", 1000.0), (b"ft", 0.3048), (b"mi", 1609.34)];
    let unit = units.iter().find(|(name, _)| arg.eq_ignore_ascii_case(name));
    let unknown = CmdError::Fixed("ERR unsupported unit provided. please use M, KM, FT, MI");
    unit.map(|(_, metres)| *metres).ok_or(unknown)
}

/// A buffer capacity that fits nearly every formatted distance and coordinate.
const NUMBER_CAPACITY: usize = 64;

/// Replies with a distance, formatted with four decimal places.
fn reply_distance(reply: &mut ReplyBuf, distance: f64) {
    let mut text = Vec::with_capacity(NUMBER_CAPACITY);
    float::write_f64_fixed(&mut text, distance, 4);
    reply.bulk(&text);
}

/// Replies with the longitude and latitude. Redis 7.0 prints them as `long double`, and Redis 8 like other doubles.
fn reply_point(reply: &mut ReplyBuf, point: GeoPoint) {
    reply.array(2);
    if reply.doubles == DoubleFormat::Short {
        reply.double(point.longitude);
        return reply.double(point.latitude);
    }
    let mut text = Vec::with_capacity(NUMBER_CAPACITY);
    for coordinate in [point.longitude, point.latitude] {
        text.clear();
        LongDouble::from_f64(coordinate).write_human(&mut text);
        match reply.proto {
            Proto::Resp2 => reply.bulk(&text),
            Proto::Resp3 => {
                reply.raw(b",");
                reply.raw(&text);
                reply.raw(b"\r\n");
            }
        }
    }
}

fn point_of(zset: ZsetRef<'_>, member: &[u8]) -> Option<GeoPoint> {
    zset.score(member).map(GeoPoint::from_score)
}

/// Handles GEOADD. Quirk: after parsing, the command behaves as ZADD. It is propagated as ZADD, and errors from that
/// stage name ZADD.
fn geoadd(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let args = call.args;
    let mut options = add::Options::default();
    let mut first = 2;
    while first < args.len() {
        let flag = match () {
            _ if args.is(first, "NX") => &mut options.nx,
            _ if args.is(first, "XX") => &mut options.xx,
            _ if args.is(first, "CH") => &mut options.ch,
            _ => break,
        };
        *flag = true;
        first += 1;
    }
    let rest = args.len() - first;
    if !rest.is_multiple_of(3) || rest == 0 || options.nx && options.xx {
        return Err(CmdError::Syntax);
    }
    let mut pairs = Vec::with_capacity(rest / 3);
    for at in (first..args.len()).step_by(3) {
        pairs.push((point_arg(args, at)?.score(), args.get(at + 2)));
    }
    let changed = add_pairs(ks, call, &options, pairs.iter().copied())?;
    if changed && call.needs_propagation() {
        let mut zadd = Argv::from_args(&[b"zadd"]);
        args.iter().take(first).skip(1).for_each(|arg| zadd.push(arg));
        for (score, member) in pairs {
            zadd.push(num::format_u64(score as u64, &mut Default::default()));
            zadd.push(member);
        }
        call.replicate_argv(zadd);
    }
    Ok(())
}

fn geodist(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let unit = match call.args.len() {
        4 => 1.0,
        5 => unit_arg(call.arg(4))?,
        _ => return Err(CmdError::Syntax),
    };
    let zset = ks.read_typed::<Zset>(call.arg(1), call)?;
    let point = |at| zset.and_then(|zset| point_of(zset, call.args.get(at)));
    match point(2).zip(point(3)) {
        Some((from, to)) => reply_distance(call.reply, distance(from, to) / unit),
        None => call.reply.null(),
    }
    Ok(())
}

fn geohash(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let zset = ks.read_typed::<Zset>(call.arg(1), call)?;
    let members = call.args.from(2);
    call.reply.array(members.len());
    for member in members {
        match zset.and_then(|zset| point_of(zset, member)) {
            Some(point) => call.reply.bulk(&point.geohash_string()),
            None => call.reply.null(),
        }
    }
    Ok(())
}

fn geopos(ks: &mut Keyspace, call: &mut Call<'_>) -> CmdResult {
    let zset = ks.read_typed::<Zset>(call.arg(1), call)?;
    let members = call.args.from(2);
    call.reply.array(members.len());
    for member in members {
        match zset.and_then(|zset| point_of(zset, member)) {
            Some(point) => reply_point(call.reply, point),
            None => call.reply.null_array(),
        }
    }
    Ok(())
}
