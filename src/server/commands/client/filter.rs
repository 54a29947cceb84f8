//! The filters shared by CLIENT LIST and CLIENT KILL.
//!
//! A client is selected if it matches all filters. A filter can be negated (`NOT-ADDR`) and can appear more than once.
//!
//! Counterpart in C Redis: the filters of `clientCommand`. Filters that Redis 7.4 lacks come from Valkey's
//! `parseClientFiltersOrReply`.

use std::mem::discriminant;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use redstart_base::num;
use redstart_store::acl::UserId;
use redstart_store::call::{Args, ClientId, ClientIndex, CmdError};

use super::{ClientType, list, parse_int};
use crate::Server;
use crate::client::{Client, Flags as ClientFlags};

enum Condition<'a> {
    Ids(Vec<u64>),
    Kind(ClientType),
    /// The address as text and in parsed form, which avoids formatting the address of each TCP client.
    Addr(&'a [u8], Option<SocketAddr>),
    Laddr(&'a [u8], Option<SocketAddr>),
    Ip(Option<IpAddr>),
    User(UserId),
    /// Minimum age in seconds.
    MinAge(u64),
    MinIdle(u64),
    Name(&'a [u8]),
    LibName(&'a [u8]),
    LibVer(&'a [u8]),
    Flags(&'a [u8]),
    /// Capability letters. Only `r` (redirect) exists.
    Capa(&'a [u8]),
    Db(u32),
}

/// The conditions that a client must meet to be selected.
pub(super) struct Filter<'a> {
    conditions: Vec<(Condition<'a>, bool)>,
    /// True if the calling client is excluded.
    skip_caller: bool,
}

/// The filter keywords of CLIENT LIST and CLIENT KILL. The first `NEGATABLE` of them accept a `NOT-` prefix.
const KEYWORDS: [&str; 15] = [
    "ID", "TYPE", "ADDR", "LADDR", "IP", "USER", "NAME", "LIB-NAME", "LIB-VER", "FLAGS", "DB", "CAPA", "IDLE",
    "MAXAGE", "SKIPME",
];
const NEGATABLE: usize = 12;

/// Returns the filter keyword at argument `i` and whether it is negated.
pub(super) fn word(args: Args<'_>, i: usize) -> Option<(&'static str, bool)> {
    let text = args.opt(i)?;
    if let Some(word) = KEYWORDS.iter().find(|word| args.is(i, word)) {
        return Some((*word, false));
    }
    let rest = text.get(4..).filter(|_| text[..4].eq_ignore_ascii_case(b"NOT-"))?;
    let words = KEYWORDS[..NEGATABLE].iter();
    words.clone().find(|word| rest.eq_ignore_ascii_case(word.as_bytes())).map(|word| (*word, true))
}

impl<'a> Filter<'a> {
    pub fn by_address(addr: &'a [u8]) -> Filter<'a> {
        Filter { conditions: vec![(Condition::Addr(addr, parse_address(addr)), true)], skip_caller: false }
    }

    /// Parses the filters from argument `from` to the end of `args`.
    pub fn parse(srv: &Server, args: Args<'a>, from: usize, skip_caller: bool) -> Result<Filter<'a>, CmdError> {
        let mut filter = Filter { conditions: Vec::new(), skip_caller };
        let mut at = from;
        while at < args.len() {
            let (word, negated) = word(args, at).ok_or(CmdError::Syntax)?;
            args.opt(at + 1).ok_or(CmdError::Syntax)?;
            if word == "SKIPME" {
                filter.skip_caller = args.is(at + 1, "YES");
                if !filter.skip_caller && !args.is(at + 1, "NO") {
                    return Err(CmdError::Syntax);
                }
                at += 2;
                continue;
            }
            let (test, next) = Condition::parse(srv, word, args, at + 1)?;
            filter.add(test, !negated);
            at = next;
        }
        Ok(filter)
    }

    /// Adds a condition. A repeated filter replaces the earlier one, except that ids accumulate.
    fn add(&mut self, test: Condition<'a>, wanted: bool) {
        let same = |(known, known_wanted): &&mut (Condition<'a>, bool)| {
            *known_wanted == wanted && discriminant(known) == discriminant(&test)
        };
        match (self.conditions.iter_mut().find(same), test) {
            (None, test) => self.conditions.push((test, wanted)),
            (Some((Condition::Ids(known), _)), Condition::Ids(more)) => known.extend(more),
            (Some((known, _)), test) => *known = test,
        }
    }

    /// Returns the client table indexes of the matching clients in ascending order. `caller_index` is the index of the
    /// calling client.
    pub fn matching_indexes(&self, srv: &mut Server, caller_index: ClientIndex) -> Vec<ClientIndex> {
        let needs_addrs =
            |test: &Condition<'_>| matches!(test, Condition::Addr(..) | Condition::Laddr(..) | Condition::Ip(_));
        let needs_addrs = self.conditions.iter().any(|(test, _)| needs_addrs(test));
        // The most common filters have a loop of their own, which is several times faster than the general test below.
        let mut indexes: Vec<ClientIndex> = match &self.conditions[..] {
            [(Condition::Ids(ids), true), ..] => {
                let mut indexes: Vec<_> = ids.iter().filter_map(|id| srv.clients.by_id(ClientId(*id))).collect();
                indexes.sort_unstable();
                indexes.dedup();
                indexes
            }
            [(Condition::Kind(kind), true), ..] => candidates(srv, |client| ClientType::of(client) == *kind),
            [(Condition::Addr(_, Some(address)), true), ..] => candidates(srv, |client| {
                let peer = client.cached_addrs.as_ref().and_then(|addrs| addrs.peer.as_ref());
                peer.is_none_or(|peer| peer.port() == address.port())
            }),
            _ => candidates(srv, |_| true),
        };
        // Read each client in one pass only, because thousands of clients do not fit into the CPU cache.
        indexes.retain(|client_index| {
            if needs_addrs {
                srv.clients[*client_index].cache_addrs();
            }
            let client = &srv.clients[*client_index];
            self.conditions.iter().all(|(test, wanted)| test.matches(srv, client) == *wanted)
                && client.is_open()
                && !(self.skip_caller && *client_index == caller_index)
        });
        indexes
    }
}

impl<'a> Condition<'a> {
    /// Parses the value of filter `word` at argument `at`. Returns the condition and the index of the next keyword.
    fn parse(srv: &Server, word: &str, args: Args<'a>, at: usize) -> Result<(Condition<'a>, usize), CmdError> {
        let value = args.get(at);
        let test = match word {
            "ID" => return Condition::ids(args, at),
            "TYPE" => Condition::Kind(ClientType::parse(args, at)?),
            "ADDR" => Condition::Addr(value, parse_address(value)),
            "LADDR" => Condition::Laddr(value, parse_address(value)),
            "IP" => Condition::Ip(parse_address(value)),
            "USER" => {
                let no_such = || CmdError::text([b"ERR No such user '", value, b"'"].concat());
                Condition::User(srv.acl.users.find(value).ok_or_else(no_such)?)
            }
            "NAME" => Condition::Name(value),
            "LIB-NAME" => Condition::LibName(value),
            "LIB-VER" => Condition::LibVer(value),
            "FLAGS" => Condition::Flags(value),
            "CAPA" => Condition::Capa(value),
            "DB" => {
                let db = parse_int(value, "ERR DB is not an integer or out of range")?;
                Condition::Db(u32::try_from(db).map_err(|_| CmdError::Fixed("ERR DB index is out of range"))?)
            }
            "IDLE" => {
                parse_int(value, "ERR idle is not an integer or out of range")?;
                Condition::MinIdle(positive(value, "ERR idle should be greater than 0")?)
            }
            _ => {
                parse_int(value, "ERR maxage is not an integer or out of range")?;
                Condition::MinAge(positive(value, "ERR maxage should be greater than 0")?)
            }
        };
        Ok((test, at + 1))
    }

    /// Parses one or more ids, stopping at the first argument that is not a number.
    fn ids(args: Args<'a>, at: usize) -> Result<(Condition<'a>, usize), CmdError> {
        let end = (at + 1..args.len()).find(|i| num::parse_i64(args.get(*i)).is_none()).unwrap_or(args.len());
        let ids = (at..end).map(|i| positive(args.get(i), "ERR client-id should be greater than 0"));
        Ok((Condition::Ids(ids.collect::<Result<_, _>>()?), end))
    }

    #[inline]
    fn matches(&self, srv: &Server, client: &Client) -> bool {
        let names = client.names.as_deref();
        let equals = |name: Option<&'_ Vec<u8>>, wanted: &[u8]| name.map_or(b"".as_slice(), |n| n) == wanted;
        match self {
            Condition::Ids(ids) => ids.contains(&client.id.0),
            Condition::Kind(kind) => ClientType::of(client) == *kind,
            Condition::Addr(text, address) => match client.addrs().peer {
                None => list::peer(srv, client).as_bytes() == *text,
                peer => peer == *address,
            },
            Condition::Laddr(text, address) => match client.local_addr() {
                None => list::local(srv, client).as_bytes() == *text,
                local => local == *address,
            },
            Condition::Ip(ip) => client.addrs().peer.is_some_and(|peer| Some(peer.ip()) == *ip),
            Condition::User(user) => client.user == Some(*user),
            Condition::MinAge(seconds) => list::seconds_since(&srv.clock, client.created_ms) >= *seconds,
            Condition::MinIdle(seconds) => list::seconds_since(&srv.clock, client.last_seen_ms) >= *seconds,
            Condition::Name(name) => client.name() == *name,
            Condition::LibName(name) => equals(names.map(|n| &n.lib_name), name),
            Condition::LibVer(version) => equals(names.map(|n| &n.lib_ver), version),
            Condition::Flags(letters) => {
                let has = list::flag_letters(client);
                letters.iter().all(|letter| has.as_bytes().contains(letter))
            }
            Condition::Capa(letters) => {
                letters.iter().all(|letter| *letter == b'r' && client.flags.contains(ClientFlags::CAPA_REDIRECT))
            }
            Condition::Db(db) => client.db.0 == *db,
        }
    }
}

/// Returns the client table indexes of the clients that `may_match` accepts, in ascending order.
fn candidates(srv: &Server, may_match: impl Fn(&Client) -> bool) -> Vec<ClientIndex> {
    srv.clients.iter().filter(|(_, client)| may_match(client)).map(|(client_index, _)| client_index).collect()
}

/// Parses an address that is spelled exactly as CLIENT LIST shows it. Another spelling matches no client, as in Redis.
fn parse_address<T: FromStr + ToString>(text: &[u8]) -> Option<T> {
    str::from_utf8(text).ok()?.parse().ok().filter(|address: &T| address.to_string().as_bytes() == text)
}

fn positive(arg: &[u8], error: &'static str) -> Result<u64, CmdError> {
    match parse_int(arg, error)? {
        n @ 1.. => Ok(n as u64),
        _ => Err(CmdError::Fixed(error)),
    }
}
