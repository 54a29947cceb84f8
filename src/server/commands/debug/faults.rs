//! DEBUG subcommands that crash, restart or stress the server, or disable its safeguards.
//!
//! Implements CLIENT-EVICTION, CRASH-AND-RECOVER, LEAK, OOM, RESTART, SET-DISABLE-DENY-SCRIPTS and STRINGMATCH-TEST.
//! The restart itself is in `shutdown.rs`.
//!
//! Counterpart in C Redis: the same branches of `debugCommand`.

use std::time::Duration;

use redstart_base::glob::{self, Case};
use redstart_base::num;
use redstart_store::call::{Call, CmdError, CmdResult};

use crate::Server;

pub(super) fn restart(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    restart_after_delay(srv, call, true)
}

pub(super) fn crash_and_recover(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    restart_after_delay(srv, call, false)
}

fn restart_after_delay(srv: &mut Server, call: &Call<'_>, gracefully: bool) -> CmdResult {
    let delay = if call.args.len() > 2 { call.args.int(2)?.max(0) } else { 0 };
    let argv = srv.identity.argv.clone();
    // If `CONFIG SET dir` changed the data directory, add `--dir` so that the restarted server uses the new one.
    if let Some(dir) = std::env::current_dir().ok().filter(|dir| *dir != srv.identity.initial_dir) {
        let end = argv.len() - usize::from(argv.len() > 2 && argv[argv.len() - 1] == "-");
        srv.identity.argv.splice(end..end, ["--dir".into(), dir.into()]);
    }
    let reason = srv.restart_process(gracefully, Duration::from_millis(delay as u64));
    srv.identity.argv = argv;
    log::warn!("Can't restart: {reason}");
    Err(CmdError::Fixed("ERR failed to restart the server. Check server logs."))
}

pub(super) fn leak(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    Box::leak(Box::<[u8]>::from(call.arg(2)));
    call.reply.ok();
    Ok(())
}

/// Requests half of the address space, so that the server aborts as it does when it runs out of memory.
pub(super) fn out_of_memory(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    drop(std::hint::black_box(Vec::<u8>::with_capacity(isize::MAX as usize)));
    call.reply.ok();
    Ok(())
}

pub(super) fn allow_noscript(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.script_run.allow_noscript = num::parse_i64(call.arg(2)).is_some_and(|n| n != 0);
    call.reply.ok();
    Ok(())
}

const MATCHES: usize = 1_000_000;

/// Matches random patterns against random strings. The test passes if every match terminates.
pub(super) fn stringmatch_test(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let (mut pattern, mut text) = ([0u8; 32], [0u8; 32]);
    for _ in 0..MATCHES {
        let rng = &mut srv.ks.rng;
        let (pattern_len, text_len) = (rng.below(33) as usize, rng.below(33) as usize);
        pattern.iter_mut().chain(&mut text).for_each(|byte| *byte = rng.below(128) as u8);
        std::hint::black_box(glob::matches(&pattern[..pattern_len], &text[..text_len], Case::Sensitive));
    }
    call.reply.status("Apparently Redis did not crash: test passed");
    Ok(())
}

/// Log2 of the upper bound of the first bucket in the DEBUG CLIENT-EVICTION report, which groups clients by memory
/// usage. As in Redis 7.0, that bucket ends at 32 KiB, and the bound doubles with each further bucket.
const SMALLEST_LOG: u32 = 15;
const BUCKETS: usize = 19;

/// Implements DEBUG CLIENT-EVICTION, which groups clients into buckets by memory usage. The buckets exist only for this
/// report: client eviction simply picks the largest client.
pub(super) fn client_eviction(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.clients.memory_limit == 0 {
        return Err(CmdError::Fixed("ERR maxmemory-clients is disabled."));
    }
    let mut classes = [(0usize, 0usize); BUCKETS];
    for (_, client) in srv.clients.open() {
        let class = (client.accounted_memory >> (SMALLEST_LOG - 1)).checked_ilog2().unwrap_or(0) as usize;
        let class = &mut classes[class.min(BUCKETS - 1)];
        *class = (class.0 + client.accounted_memory, class.1 + 1);
    }
    let mut text = String::new();
    for (i, (memory, clients)) in classes.into_iter().enumerate() {
        let from = if i == 0 { 0 } else { 1usize << (SMALLEST_LOG as usize + i - 1) };
        let to = match i + 1 {
            BUCKETS => "+            ".to_owned(),
            _ => format!(" - {:>10}", (1usize << (SMALLEST_LOG as usize + i)) - 1),
        };
        text += &format!("bucket {from:>10}{to}: tot-mem: {memory:>10}, clients: {clients}\n");
    }
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}
