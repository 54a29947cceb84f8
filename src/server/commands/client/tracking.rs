//! CLIENT TRACKING, CACHING, GETREDIR and TRACKINGINFO.
//!
//! This file parses and validates the options. Key tracking and invalidation are in `server/client/tracking.rs`.
//!
//! Counterpart in C Redis: the branches of `clientCommand` with these names, `checkPrefixCollisionsOrReply`.

use redstart_store::call::{Args, Call, ClientId, ClientRef, CmdError, CmdResult};
use redstart_store::command::spec::*;

use super::{USER_SPEC, caller, command};
use crate::Server;
use crate::client::clients::Clients;
use crate::client::{Client, Flags as ClientFlags};
use crate::commands::ServerCommand;

pub const TRACKING: ServerCommand = command(
    tracking,
    Spec {
        name: "client|tracking",
        arity: -3,
        since: "6.0.0",
        complexity: "O(1) without prefixes. Each PREFIX is checked for overlap with the client's other prefixes.",
        summary: "Enables or disables invalidation messages for client-side caching.",
        syntax: "<ON|OFF>:status [REDIRECT client-id] [PREFIX prefix [PREFIX prefix ...]] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        ..USER_SPEC
    },
);

/// The parsed options of CLIENT TRACKING.
struct TrackingArgs<'a> {
    options: ClientFlags,
    redirect: Option<ClientRef>,
    prefixes: Vec<&'a [u8]>,
}

fn tracking(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let parsed = parse(srv, call.args)?;
    if call.args.is(2, "ON") {
        check(caller(srv, call), &parsed)?;
        srv.enable_tracking(call.caller.client.index, parsed.options, parsed.redirect, &parsed.prefixes);
    } else if call.args.is(2, "OFF") {
        srv.disable_tracking(call.caller.client.index);
    } else {
        return Err(CmdError::Syntax);
    }
    call.reply.ok();
    Ok(())
}

fn parse<'a>(srv: &Server, args: Args<'a>) -> Result<TrackingArgs<'a>, CmdError> {
    let mut parsed = TrackingArgs { options: ClientFlags::default(), redirect: None, prefixes: Vec::new() };
    let flags = [
        ("BCAST", ClientFlags::TRACKING_BCAST),
        ("OPTIN", ClientFlags::TRACKING_OPTIN),
        ("OPTOUT", ClientFlags::TRACKING_OPTOUT),
        ("NOLOOP", ClientFlags::TRACKING_NOLOOP),
    ];
    let mut at = 3;
    while at < args.len() {
        if let Some((_, flag)) = flags.iter().find(|(word, _)| args.is(at, word)) {
            parsed.options.insert(*flag);
        } else if args.is(at, "REDIRECT") && at + 1 < args.len() {
            at += 1;
            if parsed.redirect.is_some() {
                return Err(CmdError::Fixed("ERR A client can only redirect to a single other client"));
            }
            parsed.redirect = redirect(&srv.clients, args.int(at)?)?;
        } else if args.is(at, "PREFIX") && at + 1 < args.len() {
            at += 1;
            parsed.prefixes.push(args.get(at));
        } else {
            return Err(CmdError::Syntax);
        }
        at += 1;
    }
    Ok(parsed)
}

fn redirect(clients: &Clients, id: i64) -> Result<Option<ClientRef>, CmdError> {
    let client_index = u64::try_from(id).ok().and_then(|id| clients.by_id(ClientId(id)));
    match client_index {
        Some(client_index) => Ok(Some(clients[client_index].reference(client_index))),
        None => Err(CmdError::Fixed("ERR The client ID you want redirect to does not exist")),
    }
}

/// Checks that the options are compatible with each other and with the client's current tracking mode.
fn check(client: &Client, parsed: &TrackingArgs<'_>) -> CmdResult {
    let (old, new) = (client.flags, parsed.options);
    let bcast = new.contains(ClientFlags::TRACKING_BCAST);
    let (opt_in, opt_out) = (ClientFlags::TRACKING_OPTIN, ClientFlags::TRACKING_OPTOUT);
    let error = if !bcast && !parsed.prefixes.is_empty() {
        "ERR PREFIX option requires BCAST mode to be enabled"
    } else if old.contains(ClientFlags::TRACKING) && old.contains(ClientFlags::TRACKING_BCAST) != bcast {
        "ERR You can't switch BCAST mode on/off while tracking is on. Send CLIENT TRACKING OFF first."
    } else if bcast && (new.intersects(opt_in) || new.intersects(opt_out)) {
        "ERR OPTIN and OPTOUT are not compatible with BCAST"
    } else if new.intersects(opt_in) && new.intersects(opt_out) {
        "ERR You can't specify both OPTIN mode and OPTOUT mode"
    } else if new.intersects(opt_in) && old.intersects(opt_out) || new.intersects(opt_out) && old.intersects(opt_in) {
        "ERR You can't switch OPTIN/OPTOUT mode while tracking is on. Send CLIENT TRACKING OFF first."
    } else if bcast {
        return check_prefixes(client, &parsed.prefixes);
    } else {
        return Ok(());
    };
    Err(CmdError::Fixed(error))
}

/// Rejects overlapping prefixes, which would cause duplicate invalidation messages.
fn check_prefixes(client: &Client, prefixes: &[&[u8]]) -> CmdResult {
    // After sorting, any overlap shows up between two adjacent prefixes.
    let mut sorted = prefixes.to_vec();
    sorted.sort_unstable();
    let some_overlap = sorted.windows(2).any(|pair| pair[1].starts_with(pair[0]));
    for (at, prefix) in prefixes.iter().enumerate() {
        let refuse = |what: &str, other: &[u8]| {
            let head = [b"ERR Prefix '", *prefix, b"' overlaps with ", what.as_bytes(), b" '", other, b"'. "].concat();
            Err(CmdError::text([&head, b"Prefixes for a single client must not overlap.".as_slice()].concat()))
        };
        if let Some(other) = client.tracking.as_ref().and_then(|caching| caching.overlapping(prefix)) {
            return refuse("an existing prefix", other);
        }
        let overlaps = |other: &&&[u8]| other.starts_with(prefix) || prefix.starts_with(other);
        if some_overlap && let Some(other) = prefixes[at + 1..].iter().find(overlaps) {
            return refuse("another provided prefix", other);
        }
    }
    Ok(())
}

pub const CACHING: ServerCommand = command(
    caching,
    Spec {
        name: "client|caching",
        arity: 3,
        since: "6.0.0",
        summary: "Sets whether the keys of the next command are tracked.",
        syntax: "<YES|NO>:mode",
        ..USER_SPEC
    },
);

fn caching(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let flags = &mut caller(srv, call).flags;
    if !flags.contains(ClientFlags::TRACKING) {
        return Err(CmdError::Fixed(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    }
    if call.args.is(2, "YES") {
        if !flags.contains(ClientFlags::TRACKING_OPTIN) {
            return Err(CmdError::Fixed(
                "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
            ));
        }
    } else if !call.args.is(2, "NO") {
        return Err(CmdError::Syntax);
    } else if !flags.contains(ClientFlags::TRACKING_OPTOUT) {
        return Err(CmdError::Fixed("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."));
    }
    flags.insert(ClientFlags::TRACKING_CACHING);
    call.reply.ok();
    Ok(())
}

pub const GETREDIR: ServerCommand = command(
    |srv, call| {
        let id = redirect_of(caller(srv, call));
        call.reply.int(id);
        Ok(())
    },
    Spec {
        name: "client|getredir",
        arity: 2,
        since: "6.0.0",
        summary: "Returns the id of the client that receives the connection's invalidation messages.",
        ..USER_SPEC
    },
);

/// Returns the id of the client that receives `client`'s invalidation messages: 0 for itself, or -1 if tracking is off.
pub(super) fn redirect_of(client: &Client) -> i64 {
    match &client.tracking {
        Some(caching) if client.flags.contains(ClientFlags::TRACKING) => caching.redirect_id() as i64,
        _ => -1,
    }
}

pub const TRACKINGINFO: ServerCommand = command(
    trackinginfo,
    Spec {
        name: "client|trackinginfo",
        arity: 2,
        since: "6.2.0",
        summary: "Returns the client-side caching settings of the connection.",
        ..USER_SPEC
    },
);

fn trackinginfo(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let client = caller(srv, call);
    let flags = client.flags;
    let said = flags.contains(ClientFlags::TRACKING_CACHING);
    let opt_in = flags.contains(ClientFlags::TRACKING_OPTIN);
    let opt_out = flags.contains(ClientFlags::TRACKING_OPTOUT);
    let words = [
        (flags.contains(ClientFlags::TRACKING), "on"),
        (!flags.contains(ClientFlags::TRACKING), "off"),
        (flags.contains(ClientFlags::TRACKING_BCAST), "bcast"),
        (opt_in, "optin"),
        (opt_in && said, "caching-yes"),
        (opt_out, "optout"),
        (opt_out && said, "caching-no"),
        (flags.contains(ClientFlags::TRACKING_NOLOOP), "noloop"),
        (flags.contains(ClientFlags::TRACKING_BROKEN), "broken_redirect"),
    ];
    let reply = &mut *call.reply;
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(words.iter().filter(|(is_set, _)| *is_set).count());
    words.iter().filter(|(is_set, _)| *is_set).for_each(|(_, word)| reply.bulk(word.as_bytes()));
    reply.bulk(b"redirect");
    reply.int(redirect_of(client));
    reply.bulk(b"prefixes");
    let prefixes = client.tracking.iter().flat_map(|caching| &caching.prefixes);
    reply.array(prefixes.clone().count());
    prefixes.for_each(|prefix| reply.bulk(prefix));
    Ok(())
}
