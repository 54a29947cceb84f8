//! SUBSCRIBE, UNSUBSCRIBE, PSUBSCRIBE, PUNSUBSCRIBE, PUBLISH and their shard channel variants.
//!
//! The handlers keep the client's subscriptions, the global table and the `SUBSCRIBED` flag consistent, and write one
//! confirmation per channel or pattern. PUBSUB is in the `introspection` submodule.
//!
//! Counterpart in C Redis: `pubsub.c`.

mod introspection;

use redstart_base::resp::ReplyBuf;
use redstart_coordination::sentinel::HELLO_CHANNEL;
use redstart_store::call::{Call, ClientIndex, CmdError, CmdResult, Origin};
use redstart_store::command::spec::*;
use redstart_store::pubsub::Kind;

use super::{ServerCommand, ServerHandler};
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::sentinel::commands as sentinel;

pub const COMMANDS: &[ServerCommand] = &[
    PSUBSCRIBE,
    PUBLISH,
    introspection::PUBSUB,
    introspection::CHANNELS,
    introspection::HELP,
    introspection::NUMPAT,
    introspection::NUMSUB,
    introspection::SHARDCHANNELS,
    introspection::SHARDNUMSUB,
    PUNSUBSCRIBE,
    SPUBLISH,
    SSUBSCRIBE,
    SUBSCRIBE,
    SUNSUBSCRIBE,
    UNSUBSCRIBE,
];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::PubSub, ..spec })
}

const PUBSUB_FLAG: Flags = redstart_store::command::spec::PUBSUB;

const SUBSCRIBE_SPEC: Spec =
    Spec { flags: PUBSUB_FLAG.or(NOSCRIPT).or(LOADING).or(STALE), since: "2.0.0", ..Spec::BASE };

pub const SUBSCRIBE: ServerCommand = command(
    |srv, call| subscribe(srv, call, Kind::Channel),
    Spec {
        name: "subscribe",
        arity: -2,
        complexity: "O(N) for N given channels.",
        summary: "Subscribes to channels.",
        syntax: "channel [channel ...]",
        ..SUBSCRIBE_SPEC
    },
);

pub const PSUBSCRIBE: ServerCommand = command(
    |srv, call| subscribe(srv, call, Kind::Pattern),
    Spec {
        name: "psubscribe",
        arity: -2,
        complexity: "O(N) for N given patterns.",
        summary: "Subscribes to all channels that match the given patterns.",
        syntax: "(pattern) [(pattern) ...]",
        ..SUBSCRIBE_SPEC
    },
);

pub const UNSUBSCRIBE: ServerCommand = command(
    |srv, call| unsubscribe(srv, call, Kind::Channel),
    Spec {
        name: "unsubscribe",
        arity: -1,
        complexity: "O(N) per channel, for a channel with N subscribers.",
        summary: "Unsubscribes from the given channels, or from all channels.",
        syntax: "[channel [channel ...]]",
        ..SUBSCRIBE_SPEC
    },
);

pub const PUNSUBSCRIBE: ServerCommand = command(
    |srv, call| unsubscribe(srv, call, Kind::Pattern),
    Spec {
        name: "punsubscribe",
        arity: -1,
        complexity: "O(N) per pattern, for a pattern with N subscribers.",
        summary: "Unsubscribes from the given patterns, or from all patterns.",
        syntax: "[pattern [pattern ...]]",
        ..SUBSCRIBE_SPEC
    },
);

/// Base spec of the commands that subscribe to shard channels. The channels are declared in a key spec, so that client
/// libraries can compute their hash slot.
const SHARD_SUBSCRIBE_SPEC: Spec =
    Spec { keys: &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)], since: "7.0.0", ..SUBSCRIBE_SPEC };

pub const SSUBSCRIBE: ServerCommand = command(
    |srv, call| subscribe(srv, call, Kind::Shard),
    Spec {
        name: "ssubscribe",
        arity: -2,
        complexity: "O(N) for N given shard channels.",
        summary: "Subscribes to shard channels.",
        syntax: "shardchannel [shardchannel ...]",
        ..SHARD_SUBSCRIBE_SPEC
    },
);

pub const SUNSUBSCRIBE: ServerCommand = command(
    |srv, call| unsubscribe(srv, call, Kind::Shard),
    Spec {
        name: "sunsubscribe",
        arity: -1,
        complexity: "O(N) per channel, for a channel with N subscribers.",
        summary: "Unsubscribes from the given shard channels, or from all shard channels.",
        syntax: "[shardchannel [shardchannel ...]]",
        ..SHARD_SUBSCRIBE_SPEC
    },
);

fn confirm(reply: &mut ReplyBuf, word: &[u8], name: Option<&[u8]>, left: usize) {
    reply.push(3);
    reply.bulk(word);
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.int(left as i64);
}

/// Returns the buffer for subscribe and unsubscribe confirmations. They are push messages, which CLIENT REPLY must not
/// suppress. With OFF or SKIP they therefore bypass the command's reply and go directly to the client's output.
fn confirmations<'a>(srv: &'a mut Server, call: &'a mut Call<'_>, client_index: ClientIndex) -> &'a mut ReplyBuf {
    let silenced = ClientFlags::REPLY_OFF | ClientFlags::REPLY_SKIP;
    if srv.clients[client_index].flags.intersects(silenced) { &mut srv.clients[client_index].reply } else { call.reply }
}

fn confirmation_names(kind: Kind) -> (&'static [u8], &'static [u8]) {
    match kind {
        Kind::Channel => (b"subscribe", b"unsubscribe"),
        Kind::Pattern => (b"psubscribe", b"punsubscribe"),
        Kind::Shard => (b"ssubscribe", b"sunsubscribe"),
    }
}

fn subscribe(srv: &mut Server, call: &mut Call<'_>, kind: Kind) -> CmdResult {
    let client_index = call.caller.client.index;
    // Subscribing sends one reply per channel, but scripts and EXEC expect one per command. Clients have long relied on
    // SUBSCRIBE inside a transaction, so EXEC rejects only the newer shard variant.
    let is_top_level = call.caller.origin == Origin::Client;
    if !is_top_level && (kind == Kind::Shard || call.caller.origin == Origin::Script) {
        return Err(CmdError::text(format!(
            "ERR {} isn't allowed for a DENY BLOCKING client",
            confirmation_names(kind).0.escape_ascii().to_string().to_ascii_uppercase()
        )));
    }
    srv.publish_events(call.fx);
    let mut subscriptions = srv.clients[client_index].subscriptions.take().unwrap_or_default();
    for name in call.args.from(1) {
        srv.pubsub.subscribe(kind, call.caller.client, &mut subscriptions, name);
        confirm(
            confirmations(srv, call, client_index),
            confirmation_names(kind).0,
            Some(name),
            subscriptions.count(kind),
        );
    }
    srv.clients[client_index].subscriptions = Some(subscriptions);
    srv.clients[client_index].flags.insert(ClientFlags::SUBSCRIBED);
    srv.refresh_effect_mask();
    Ok(())
}

fn unsubscribe(srv: &mut Server, call: &mut Call<'_>, kind: Kind) -> CmdResult {
    let client_index = call.caller.client.index;
    let word = confirmation_names(kind).1;
    srv.publish_events(call.fx);
    let mut subscriptions = srv.clients[client_index].subscriptions.take().unwrap_or_default();
    let named = call.args.from(1);
    let names = if named.len() > 0 { named.map(Box::from).collect() } else { subscriptions.names(kind) };
    for name in &names {
        srv.pubsub.unsubscribe(kind, &mut subscriptions, name);
        confirm(confirmations(srv, call, client_index), word, Some(name), subscriptions.count(kind));
    }
    if names.is_empty() {
        confirm(confirmations(srv, call, client_index), word, None, subscriptions.count(kind));
    }
    if subscriptions.is_empty() {
        srv.clients[client_index].flags.remove(ClientFlags::SUBSCRIBED);
    } else {
        srv.clients[client_index].subscriptions = Some(subscriptions);
    }
    srv.refresh_effect_mask();
    Ok(())
}

impl Server {
    /// Removes all subscriptions of a client that is being closed or reset.
    pub fn drop_subscriptions(&mut self, client_index: ClientIndex) {
        let client = &mut self.clients[client_index];
        let Some(subscriptions) = client.subscriptions.take() else { return };
        client.flags.remove(ClientFlags::SUBSCRIBED);
        self.pubsub.drop_client(&subscriptions);
        self.refresh_effect_mask();
    }
}

pub const PUBLISH: ServerCommand = command(
    publish,
    Spec {
        name: "publish",
        arity: 3,
        flags: PUBSUB_FLAG.or(LOADING).or(STALE).or(FAST).or(MAY_REPLICATE),
        since: "2.0.0",
        complexity: "O(N+M) for N receiving clients and M subscribed patterns on the server.",
        summary: "Publishes a message to a channel.",
        syntax: "channel message",
        ..Spec::BASE
    },
);

fn publish(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.publish_events(call.fx);
    if srv.sentinel.is_some() {
        return sentinel::publish_hello(srv, call);
    }
    srv.observe_hello(call.arg(1), call.arg(2));
    let receivers = srv.publish(call.arg(1), call.arg(2));
    // Sentinels publish their hellos to each replica themselves. With `min-replicas-to-ack`, a propagated hello would be
    // a write that all later replies wait for. A master without replicas may have been replaced, and a hello in its
    // replication stream would cost it the partial resync with the new master.
    let skips_hellos = srv.replication.group.is_on() || srv.cluster.is_none() && srv.replication.replicas.is_empty();
    if !(skips_hellos && call.arg(1) == HELLO_CHANNEL) {
        propagate_publish(srv, call, false);
    }
    call.reply.len_of(receivers);
    Ok(())
}

/// Forwards a published message to the other cluster nodes or, outside a cluster, to the replicas.
fn propagate_publish(srv: &mut Server, call: &mut Call<'_>, is_sharded: bool) {
    if srv.cluster.is_some() {
        srv.publish_to_cluster(is_sharded, call.arg(1), call.arg(2));
    } else if !srv.replication.lease.suppresses_propagation() {
        call.propagate_to_replicas();
    }
}

pub const SPUBLISH: ServerCommand = command(
    |srv, call| {
        srv.publish_events(call.fx);
        let receivers = srv.publish_to_shard(call.arg(1), call.arg(2));
        propagate_publish(srv, call, true);
        call.reply.len_of(receivers);
        Ok(())
    },
    Spec {
        name: "spublish",
        arity: 3,
        flags: PUBSUB_FLAG.or(LOADING).or(STALE).or(FAST).or(MAY_REPLICATE),
        keys: &[KeySpec::one(1, KeyFlags::NOT_KEY)],
        since: "7.0.0",
        complexity: "O(N) for N receiving clients.",
        summary: "Sends a message to the subscribers of a shard channel.",
        syntax: "shardchannel message",
        ..Spec::BASE
    },
);
