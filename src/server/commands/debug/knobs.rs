//! DEBUG subcommands that inspect or adjust server internals other than the data.
//!
//! Implements ASSERT, CHANGE-REPL-ID, MALLCTL, MALLCTL-STR, PAUSE-CRON, REPLICATE, REPLYBUFFER,
//! SET-SKIP-CHECKSUM-VALIDATION and STRUCTSIZE.
//!
//! Counterpart in C Redis: the same branches of `debugCommand`, `mallctl_int`, `mallctl_string`.

use std::ffi::CString;

use redstart_base::errors::reason;
use redstart_base::ids::RunId;
use redstart_base::num;
use redstart_os::sys::alloc;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::command::help::unknown_or_misused;
use redstart_store::keyspace::Db;
use redstart_store::value::Value;

use crate::Server;
use crate::client::Client;

pub(super) fn assert(srv: &mut Server, _: &mut Call<'_>) -> CmdResult {
    panic!("ASSERTION FAILED: DEBUG ASSERT was called at Unix time {}", srv.clock.now().secs());
}

pub(super) fn change_replid(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let id = RunId::random(&mut srv.ks.rng);
    srv.replication.ids.change(id);
    log::info!("The replication id was changed by DEBUG CHANGE-REPL-ID: {id}");
    call.reply.ok();
    Ok(())
}

pub(super) fn replicate(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if srv.replication.is_propagating() {
        let request: Vec<&[u8]> = call.args.from(2).collect();
        srv.feed_control_command(&request);
    }
    call.reply.ok();
    Ok(())
}

fn is_on(arg: &[u8]) -> bool {
    num::parse_i64(arg).is_some_and(|n| n != 0)
}

pub(super) fn skip_checksums(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.ks.settings.checksums = num::parse_i64(call.arg(2)).is_none_or(|n| n == 0);
    call.reply.ok();
    Ok(())
}

pub(super) fn pause_cron(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.event_loop.cron_paused = is_on(call.arg(2));
    call.reply.ok();
    Ok(())
}

pub(super) fn aof_flush_sleep(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    srv.persistence.aof.flush_sleep_us = num::parse_u64(call.arg(2)).ok_or(CmdError::NotInteger)?;
    call.reply.ok();
    Ok(())
}

pub(super) fn sizes(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    call.reply.status(&format!(
        "bits:{} value:{} database:{} client:{}",
        usize::BITS,
        size_of::<Value>(),
        size_of::<Db>(),
        size_of::<Client>()
    ));
    Ok(())
}

fn control_name(name: &[u8]) -> Result<CString, CmdError> {
    CString::new(name).map_err(|_| CmdError::Fixed("ERR No such file or directory"))
}

/// Converts an errno from the allocator into an error reply.
fn mallctl_error(errno: i32) -> CmdError {
    CmdError::text(format!("ERR {}", reason(&std::io::Error::from_raw_os_error(errno))))
}

pub(super) fn mallctl(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let name = control_name(call.arg(2))?;
    let new = match call.args.len() {
        4 => Some(call.args.int(3)?),
        _ => None,
    };
    let old = alloc::control_number(&name, new).map_err(mallctl_error)?;
    call.reply.int(old);
    Ok(())
}

pub(super) fn mallctl_str(_: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let name = control_name(call.arg(2))?;
    match call.args.opt(3) {
        // The argument VOID invokes an allocator control that performs an action and has no value.
        Some(word) if word.eq_ignore_ascii_case(b"VOID") => {
            alloc::control_action(&name).map_err(mallctl_error)?;
            call.reply.ok();
        }
        Some(_) => {
            return Err(CmdError::Fixed("ERR MALLCTL-STR cannot set values; the only supported argument is VOID"));
        }
        None => match alloc::control_string(&name).map_err(mallctl_error)? {
            Some(text) => call.reply.bulk(text.as_bytes()),
            None => call.reply.null(),
        },
    }
    Ok(())
}

/// Implements DEBUG REPLYBUFFER. PEAK-RESET-TIME is validated but ignored: reply buffers return to a pool once they are
/// sent, so no peak size is tracked. With `RESIZING 0`, each connection keeps its buffer.
pub(super) fn reply_buffer(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    if call.args.is(2, "RESIZING") {
        srv.exec.buffers.pooling_disabled = num::parse_i64(call.arg(3)) == Some(0);
    } else if call.args.is(2, "PEAK-RESET-TIME") {
        let word = call.args.is(3, "NEVER") || call.args.is(3, "RESET");
        if !word && num::parse_i64(call.arg(3)).is_none() {
            return Err(CmdError::NotInteger);
        }
    } else {
        return Err(unknown_or_misused(call));
    }
    call.reply.ok();
    Ok(())
}
