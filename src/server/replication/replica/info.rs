//! The replica's part of INFO replication and ROLE.
//!
//! Counterpart in C Redis: the replica's half of `genRedisInfoString` and `roleCommand`.

use redstart_os::sys::clock::Clock;
use redstart_store::call::Call;
use redstart_store::config::Config;

use crate::diagnostics::info::InfoWriter;
use crate::replication::Replication;
use crate::replication::replica::ReplicaState;

fn write_link_info(clock: &Clock, replica: &ReplicaState, out: &mut InfoWriter) {
    let (link, now) = (&replica.link, clock.steady());
    out.line("master_link_status", if replica.is_up() { "up" } else { "down" });
    out.line("master_last_io_seconds_ago", link.last_io_secs(now).unwrap_or(-1));
    out.flag("master_sync_in_progress", link.is_syncing());
    out.line("slave_read_repl_offset", link.read_offset().unwrap_or(1));
    out.line("slave_repl_offset", link.complete_up_to(link.offset().unwrap_or(1)));
    if link.skipped_at.is_some() {
        out.flag("slave_skipped_commands", true);
    }
    if let Some(progress) = link.progress(now) {
        let read = i64::try_from(progress.read).unwrap_or(i64::MAX);
        out.line("master_sync_total_bytes", progress.total);
        out.line("master_sync_read_bytes", read);
        out.line("master_sync_left_bytes", progress.total - read);
        let share = if progress.total > 0 { 100.0 * read as f64 / progress.total as f64 } else { 0.0 };
        out.hundredths("master_sync_perc", share);
        out.line("master_sync_last_io_seconds_ago", progress.last_io_secs);
    }
    if !replica.is_up() {
        let just_now = if link.is_online() { 0 } else { -1 };
        let since = link.down_since().map_or(just_now, |since| now.since(since).max(0) / 1000);
        out.line("master_link_down_since_seconds", since);
        if let Some(error) = link.error(now) {
            out.sentence("master_link_error", &error);
        }
    }
}

impl Replication {
    /// Writes `role:slave` and the other replica fields. Returns false if this server is a master.
    pub(crate) fn write_replica_info(&self, clock: &Clock, config: &Config, out: &mut InfoWriter) -> bool {
        let Some(master) = &config.replicaof else { return false };
        out.line("role", "slave");
        out.line("master_host", &master.host);
        out.line("master_port", master.port);
        match &self.replica_state {
            Some(replica) => write_link_info(clock, replica, out),
            // There is no link to the master yet. It starts after loading, or after the transaction that contains
            // REPLICAOF.
            None => {
                out.line("master_link_status", "down");
                out.line("master_last_io_seconds_ago", -1);
                out.flag("master_sync_in_progress", false);
                out.line("slave_read_repl_offset", 1);
                out.line("slave_repl_offset", 1);
                out.line("master_link_down_since_seconds", -1);
            }
        }
        out.line("slave_priority", config.replica_priority);
        out.flag("slave_read_only", config.is_read_only_as_replica());
        out.flag("replica_announced", config.replica_announced);
        true
    }

    /// Replies to ROLE on a replica. Returns false if this server is a master.
    pub(crate) fn reply_replica_role(&self, config: &Config, call: &mut Call<'_>) -> bool {
        let Some(master) = &config.replicaof else { return false };
        call.reply.array(5);
        call.reply.bulk(b"slave");
        call.reply.bulk(master.host.as_bytes());
        call.reply.int(i64::from(master.port));
        let Some(replica) = &self.replica_state else {
            call.reply.bulk(b"connect");
            call.reply.int(-1);
            return true;
        };
        let link = &replica.link;
        let ending = link.is_online() && !replica.is_up();
        call.reply.bulk(if ending { "connect" } else { link.role_state() }.as_bytes());
        let offset = if replica.is_up() { link.offset() } else { None };
        call.reply.int(offset.map_or(-1, |offset| offset as i64));
        true
    }
}
