//! FLUSHDB, FLUSHALL and TIME.
//!
//! A flush also affects watched keys, a snapshot in progress and replication.
//!
//! Invariants: regardless of a database's size, a flush blocks the event loop no longer than swapping in an empty
//! database. SYNC differs from ASYNC only in that small databases are freed before the reply is sent.
//!
//! Counterpart in C Redis: `flushallCommand`, `emptyData`.

use std::ops::Range;

use redstart_os::sys::clock::wall_us;
use redstart_os::sys::log::user_data;
use redstart_store::call::{Call, CmdError, CmdResult, DbId, Effects};
use redstart_store::command::spec::*;
use redstart_store::config::Config;

use super::{ServerCommand, ServerHandler};
use crate::Server;

pub const COMMANDS: &[ServerCommand] = &[FLUSHALL, FLUSHDB, TIME];

const fn command(run: ServerHandler, spec: Spec) -> ServerCommand {
    Command::new(run, Spec { group: Group::Server, ..spec })
}

const FLUSH: Spec = Spec {
    arity: -1,
    flags: WRITE,
    acl: Categories::DANGEROUS.or(Categories::KEYSPACE),
    syntax: "[<ASYNC@4.0.0|SYNC@6.2.0>:async]",
    tips: &["request_policy:all_shards", "response_policy:all_succeeded"],
    history: &[("4.0.0", "New option: `ASYNC`."), ("6.2.0", "New option: `SYNC`.")],
    ..Spec::BASE
};

pub const FLUSHDB: ServerCommand = command(
    flushdb,
    Spec {
        name: "flushdb",
        complexity: "O(N) for N removed keys.",
        summary: "Removes all keys of the selected database.",
        undo: Undo::Flush { all_databases: false },
        ..FLUSH
    },
);

fn flushdb(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let lazy = is_lazy(&srv.config, call)?;
    let db = call.db().0 as usize;
    call.fx.dirty += flush(srv, call, db..db + 1, lazy, &format!("FLUSHDB of database {db}"));
    // Propagate the flush even if the database was already empty on this server.
    call.replicate_argv(call.args.to_argv());
    call.reply.ok();
    Ok(())
}

pub const FLUSHALL: ServerCommand = command(
    flushall,
    Spec {
        name: "flushall",
        complexity: "O(N) for N removed keys.",
        summary: "Removes all keys of all databases.",
        undo: Undo::Flush { all_databases: true },
        ..FLUSH
    },
);

fn flushall(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let lazy = is_lazy(&srv.config, call)?;
    let all = 0..srv.ks.dbs().len();
    let removed = flush(srv, call, all, lazy, "FLUSHALL");
    // Update the counters now, not at the end of the execution unit, because `on_flushall` may save and reset `dirty`.
    srv.exec.dirty += removed;
    if let Ok(command_id) = srv.registry.lookup(call.args) {
        srv.registry.count_changes(command_id, call.caller, removed);
    }
    srv.on_flushall();
    call.replicate_argv(call.args.to_argv());
    call.reply.ok();
    Ok(())
}

/// Empties databases and returns the number of keys removed. Unless `lazy` is set, the caller gets its reply only when
/// the memory has been freed. `label` names the command in the log.
fn flush(srv: &mut Server, call: &mut Call<'_>, which: Range<usize>, lazy: bool, label: &str) -> u64 {
    let owns_slots = srv.cluster.as_ref().is_some_and(|node| node.core.nodes().me().owns_slots());
    if owns_slots && which.contains(&0) && !call.caller.must_obey() {
        srv.subscribers.modules.before_cluster_flush(call.now, call.fx);
    }
    let queued = call.fx.garbage.len();
    let removed = srv.empty_databases(which, lazy, call.fx);
    if !lazy && call.fx.garbage.len() > queued {
        srv.exec.flush_waits.add(&mut srv.clients, call.caller);
    }
    let time = srv.persistence.loading.is_none().then(|| call.now.secs());
    srv.persistence.aof.history.record_flush(time, removed);
    if srv.persistence.loading.is_none() && srv.clients.find_any(call.caller.client).is_some() {
        let address = srv.peer_name(call.caller.client.index);
        let can_undo = removed > 0 && srv.config.appendonly && srv.config.aof_history_seconds > 0;
        let undo_port = can_undo.then(|| srv.config.main_port());
        srv.diagnostics.flush_log.record(srv.clock.mono_secs(), removed, undo_port, || {
            let client = &srv.clients[call.caller.client.index];
            let name = user_data(client.name().escape_ascii());
            let user = user_data(srv.acl.name_of(client.user).unwrap_or(b"(master)").escape_ascii());
            let time = call.now.secs();
            format!("{label} removed {removed} keys at Unix time {time}: addr={address} name={name} user={user}")
        });
    }
    removed
}

/// Returns true if the reply need not wait until the data is freed. The ASYNC or SYNC argument decides; without one,
/// `lazyfree-lazy-user-flush` does.
fn is_lazy(config: &Config, call: &Call<'_>) -> Result<bool, CmdError> {
    match call.args.len() {
        1 => Ok(config.lazyfree_lazy_user_flush),
        2 if call.args.is(1, "ASYNC") => Ok(true),
        2 if call.args.is(1, "SYNC") => Ok(false),
        _ => Err(CmdError::Syntax),
    }
}

impl Server {
    /// Empties databases and notifies watching, blocked and tracking clients. Returns the number of keys removed.
    pub fn empty_databases(&mut self, which: Range<usize>, lazy: bool, fx: &mut Effects) -> u64 {
        let mut gone: Vec<(DbId, Box<[u8]>)> = Vec::new();
        for db in which.clone().map(|i| DbId(i as u32)) {
            gone.extend(self.existing_watched_keys(db).into_iter().map(|key| (db, key)));
            self.blocking.keys_in(db).filter(|key| self.ks.key_exists(db, key)).for_each(|key| fx.touch(db, key));
        }
        let removed = self.ks.flush(which, lazy, fx);
        // Signal the watching clients only after the flush. Removing a key that was already expired at WATCH time does
        // not count as a change, and `touch_watchers` recognizes that case only if the key is gone.
        for (db, key) in gone {
            self.touch_watchers(db, &key);
        }
        self.invalidate_everything();
        crate::cluster::slot_migration::on_flush(self);
        removed
    }
}

pub const TIME: ServerCommand = command(
    time,
    Spec {
        name: "time",
        arity: 1,
        flags: LOADING.or(STALE).or(FAST),
        since: "2.6.0",
        complexity: "O(1)",
        summary: "Returns the server time as Unix seconds and microseconds.",
        tips: &["nondeterministic_output"],
        ..Spec::BASE
    },
);

fn time(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    // Read the system clock, not the cached time, so that two pipelined TIME calls can differ. In a transaction or
    // script, time stays frozen.
    let now = if srv.is_time_frozen() { srv.clock.now_us() } else { wall_us() };
    call.reply.array(2);
    call.reply.bulk_int(now.div_euclid(1_000_000));
    call.reply.bulk_int(now.rem_euclid(1_000_000));
    Ok(())
}
