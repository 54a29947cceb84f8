//! The PUBSUB command: lists active channels and counts subscribers.
//!
//! Counterpart in C Redis: `pubsubCommand`, `channelList`.

use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help::unknown_or_misused;
use redstart_store::command::spec::*;
use redstart_store::pubsub::Kind;
use redstart_store::pubsub::PubSub;

use super::command;
use crate::Server;
use crate::commands::ServerCommand;

pub const PUBSUB: ServerCommand = command(
    container,
    Spec {
        name: "pubsub",
        arity: -2,
        since: "2.8.0",
        complexity: "Varies by subcommand.",
        summary: "Groups the subcommands that inspect pub/sub channels and subscriptions.",
        ..Spec::BASE
    },
);

/// Placeholder handler for PUBSUB without a subcommand. The arity check rejects such a call before it gets here.
fn container(_: &mut Server, _: &mut Call<'_>) -> CmdResult {
    Err(CmdError::Syntax)
}

const QUERY_FLAGS: Flags = redstart_store::command::spec::PUBSUB.or(LOADING).or(STALE);

pub const CHANNELS: ServerCommand = command(
    |srv, call| channels(srv, call, Kind::Channel),
    Spec {
        name: "pubsub|channels",
        arity: -2,
        flags: QUERY_FLAGS,
        since: "2.8.0",
        complexity: "O(N) pattern matches for N channels that have subscribers.",
        summary: "Lists the channels that have subscribers.",
        syntax: "[pattern]",
        ..Spec::BASE
    },
);

pub const SHARDCHANNELS: ServerCommand = command(
    |srv, call| channels(srv, call, Kind::Shard),
    Spec {
        name: "pubsub|shardchannels",
        arity: -2,
        flags: QUERY_FLAGS,
        since: "7.0.0",
        complexity: "O(N) pattern matches for N shard channels that have subscribers.",
        summary: "Lists the shard channels that have subscribers.",
        syntax: "[pattern]",
        ..Spec::BASE
    },
);

fn channels(srv: &mut Server, call: &mut Call<'_>, kind: Kind) -> CmdResult {
    if call.args.len() > 3 {
        return Err(unknown_or_misused(call));
    }
    let mark = call.reply.defer();
    let mut count = 0;
    for name in srv.pubsub.channels(kind, call.args.opt(2)) {
        call.reply.bulk(name);
        count += 1;
    }
    call.reply.close_array(mark, count);
    Ok(())
}

pub const NUMSUB: ServerCommand = command(
    |srv, call| numsub(&srv.pubsub, call, Kind::Channel),
    Spec {
        name: "pubsub|numsub",
        arity: -2,
        flags: QUERY_FLAGS,
        since: "2.8.0",
        complexity: "O(N) for N given channels.",
        summary: "Returns the number of subscribers of each given channel.",
        syntax: "[channel [channel ...]]",
        ..Spec::BASE
    },
);

pub const SHARDNUMSUB: ServerCommand = command(
    |srv, call| numsub(&srv.pubsub, call, Kind::Shard),
    Spec {
        name: "pubsub|shardnumsub",
        arity: -2,
        flags: QUERY_FLAGS,
        since: "7.0.0",
        complexity: "O(N) for N given shard channels.",
        summary: "Returns the number of subscribers of each given shard channel.",
        syntax: "[shardchannel [shardchannel ...]]",
        ..Spec::BASE
    },
);

fn numsub(pubsub: &PubSub, call: &mut Call<'_>, kind: Kind) -> CmdResult {
    call.reply.array(2 * (call.args.len() - 2));
    for channel in call.args.from(2) {
        call.reply.bulk(channel);
        call.reply.len_of(pubsub.subscribers(kind, channel));
    }
    Ok(())
}

pub const NUMPAT: ServerCommand = command(
    numpat,
    Spec {
        name: "pubsub|numpat",
        arity: 2,
        flags: QUERY_FLAGS,
        since: "2.8.0",
        complexity: "O(1)",
        summary: "Returns the number of patterns that have subscribers.",
        ..Spec::BASE
    },
);

fn numpat(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.len_of(srv.pubsub.pattern_count());
    Ok(())
}

pub const HELP: ServerCommand =
    command(help, Spec { name: "pubsub|help", acl: Categories::NONE, since: "6.2.0", ..Spec::HELP });

fn help(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    redstart_store::command::help::reply(
        call,
        &[
            "CHANNELS [<pattern>]",
            "    List the channels that have subscribers, optionally filtered by <pattern>.",
            "NUMPAT",
            "    Return the number of patterns that have subscribers.",
            "NUMSUB [<channel> ...]",
            "    Return the number of subscribers of each channel, not counting patterns.",
            "SHARDCHANNELS [<pattern>]",
            "    List the shard channels that have subscribers, optionally filtered by <pattern>.",
            "SHARDNUMSUB [<shardchannel> ...]",
            "    Return the number of subscribers of each shard channel.",
        ],
    );
    Ok(())
}
