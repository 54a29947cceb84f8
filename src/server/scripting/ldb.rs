//! Sessions of the Lua debugger (LDB).
//!
//! The client's connection becomes the debugger's console. By default a session runs in a forked child, so the server
//! keeps running and the script's changes are discarded. With SYNC it runs in the server process, which blocks, and the
//! changes persist. The debugger's commands are in `script::debugger`.
//!
//! Invariants: a session ends with its connection. A child never touches the server's event loop or files, or any other
//! server.
//!
//! Counterpart in C Redis: `ldbStartSession`, `ldbEndSession`, `evalGenericCommandWithDebugging`.

use std::any::Any;
use std::time::Duration;

use nix::unistd;
use redstart_base::errors::reason;
use redstart_base::resp::{Batch, Limits, request};
use redstart_os::net::Stream;
use redstart_os::net::stream::IoStatus;
use redstart_os::sys::clock::{self, ns_since, ticks};
use redstart_os::sys::fork::{self, Pid};
use redstart_os::sys::log::{Level, log_raw};
use redstart_os::sys::signals;
use redstart_script::cache::{Retention, digest};
use redstart_script::debugger::{Console, Debugger};
use redstart_store::call::{Call, ClientRef, CmdError, CmdResult};
use redstart_store::metrics::stall::Cause;

use super::ScriptMode;
use crate::Server;
use crate::client::Flags as ClientFlags;
use crate::commands::eval::key_count;
use crate::diagnostics::latency;

/// Whether a debugging session runs in a forked child or in the server process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugMode {
    Forked,
    Synchronous,
}

#[derive(Default)]
pub struct LdbState {
    /// Clients whose next EVAL starts a debugging session.
    requested: Vec<(ClientRef, DebugMode)>,
    children: Vec<Pid>,
    /// True in the forked child of a Lua debugging session. Commands run there must not affect other servers or any
    /// files.
    pub is_child: bool,
}

impl LdbState {
    pub fn has_child(&self, pid: Pid) -> bool {
        self.children.contains(&pid)
    }

    /// Returns the client's debug mode, if it has requested one.
    pub fn debug_mode_of(&self, client_ref: ClientRef) -> Option<DebugMode> {
        self.requested.iter().find(|(other, _)| *other == client_ref).map(|(_, debug_mode)| *debug_mode)
    }

    /// Reaps debugging children that have exited.
    pub fn reap_children(&mut self) {
        self.children.retain(|pid| fork::wait_nohang(*pid).is_none());
    }
}

/// Timeout for sending one reply to the debugging client.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a script may run without input from the debugging client, if `busy-reply-threshold` is 0.
const DEFAULT_TIMEOUT_MS: u64 = 5000;
/// How often the debugger checks for a shutdown request while it waits for its client.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The debugging client's connection, taken from its `Client` for the session. Reads and writes block.
struct Terminal {
    stream: Stream,
    input: Vec<u8>,
    /// When the client last sent a command, in ticks.
    last_input: u64,
    timeout_ms: u64,
}

impl Terminal {
    fn of(stream: Stream, timeout_ms: u64) -> Terminal {
        Terminal { stream, input: Vec::new(), last_input: ticks(), timeout_ms }
    }

    /// Removes one complete request from the buffered input, if there is one. Fails on a protocol error.
    fn take_request(&mut self) -> Result<Option<Vec<Vec<u8>>>, request::ProtocolError> {
        let limits = Limits { max_bulk: 1 << 20, authenticated: true };
        let mut batch = Batch::default();
        let progress = request::parse(&mut self.input, 0, &mut None, limits, &mut batch);
        if batch.is_empty() {
            return match progress.end {
                request::End::Error(error) => Err(error),
                _ => Ok(None),
            };
        }
        let command = batch.command(0);
        let words = batch.spans(command).iter().map(|span| span.of(&self.input).to_vec()).collect();
        self.input.drain(..command.end as usize);
        Ok(Some(words))
    }
}

impl Console for Terminal {
    fn send(&mut self, reply: &[u8]) {
        let (mut sent, began) = (0, ticks());
        while sent < reply.len() {
            match self.stream.write(&reply[sent..]) {
                Ok(IoStatus::Bytes(count)) => sent += count,
                Ok(_) if Duration::from_nanos(ns_since(began)) < WRITE_TIMEOUT => {
                    self.stream.wait(true, POLL_INTERVAL);
                }
                // Ignore a failed write. If the client has disconnected, the next read detects it.
                _ => return,
            }
        }
    }

    fn read_command(&mut self) -> Option<Vec<Vec<u8>>> {
        let mut buffer = [0; 4096];
        loop {
            if let Some(words) = self.take_request().ok()? {
                self.last_input = ticks();
                return Some(words);
            }
            match self.stream.read(&mut buffer).ok()? {
                IoStatus::Bytes(count) => self.input.extend_from_slice(&buffer[..count]),
                IoStatus::WouldBlock if !signals::shutdown_requested() => self.stream.wait(false, POLL_INTERVAL),
                IoStatus::WouldBlock | IoStatus::Closed => return None,
            }
        }
    }

    fn timed_out(&self) -> bool {
        ns_since(self.last_input) / 1_000_000 >= self.timeout_ms
    }
}

impl Server {
    /// Implements SCRIPT DEBUG: sets or clears the debug mode for the client's next EVAL.
    pub fn set_debug_mode(&mut self, client_ref: ClientRef, debug_mode: Option<DebugMode>) {
        let clients = &self.clients;
        let is_there = |other: &ClientRef| clients.get(other.index).is_some_and(|client| client.id == other.id);
        self.ldb.requested.retain(|(other, _)| *other != client_ref && is_there(other));
        self.ldb.requested.extend(debug_mode.map(|debug_mode| (client_ref, debug_mode)));
    }

    /// Runs EVAL under the debugger. The connection is closed when the session ends.
    pub fn debug_script(&mut self, call: &mut Call<'_>, debug_mode: DebugMode, mode: ScriptMode) -> CmdResult {
        let client_ref = call.caller.client;
        self.set_debug_mode(client_ref, None);
        let client_index = client_ref.index;
        let timeout_ms = match self.config.busy_reply_threshold {
            0 => DEFAULT_TIMEOUT_MS,
            ms => ms,
        };
        let stream = std::mem::replace(&mut self.clients[client_index].stream, Stream::null());
        let terminal = Terminal::of(stream, timeout_ms);
        if debug_mode == DebugMode::Forked {
            return self.debug_in_child(call, terminal, mode);
        }
        log::warn!("Redis synchronous debugging eval session started");
        let (result, terminal) = self.run_session(call, terminal, mode);
        log::warn!("Redis synchronous debugging eval session ended");
        if let Some(terminal) = terminal {
            self.clients[client_index].stream = terminal.stream;
        }
        self.clients[client_index].flags.insert(ClientFlags::CLOSE_AFTER_REPLY);
        result
    }

    fn debug_in_child(&mut self, call: &mut Call<'_>, terminal: Terminal, mode: ScriptMode) -> CmdResult {
        let client_index = call.caller.client.index;
        let (server, began) = (unistd::getpid(), clock::monotonic_ns());
        let mut terminal = Some(terminal);
        let forked = fork::fork_child(|| {
            let orphan = !fork::exit_with_parent(server);
            let Some(terminal) = terminal.take().filter(|_| !orphan) else { return 1 };
            self.close_sockets_in_child();
            // Forget the server's BGSAVE or AOF rewrite child. Otherwise a FLUSHALL in this forked debugging session
            // would kill it.
            self.persistence.child = None;
            self.ldb.is_child = true;
            // Reject `NOSCRIPT` commands in the child even after DEBUG SET-DISABLE-DENY-SCRIPTS, because such commands
            // can save files, listen and connect.
            self.script_run.allow_noscript = false;
            log_raw(Level::Warning, "Redis forked for debugging eval");
            let start = call.reply.len();
            let (result, terminal) = self.run_session(call, terminal, mode);
            let answer = match result {
                Ok(()) => call.reply.since(start).into_owned(),
                Err(error) => [b"-", error.message().as_ref(), b"\r\n"].concat(),
            };
            let is_there = terminal.is_some();
            if let Some(mut terminal) = terminal {
                terminal.send(&answer);
            }
            log_raw(Level::Warning, "Lua debugging session child exiting");
            i32::from(!is_there)
        });
        if let Some(terminal) = terminal {
            self.clients[client_index].stream = terminal.stream;
        }
        let pid = forked.map_err(|error| {
            CmdError::text(format!("ERR Fork() failed: can't run EVAL in debugging mode: {}", reason(&error)))
        })?;
        let took_us = (clock::monotonic_ns() - began) / 1000;
        self.diagnostics.record_work(&self.config, Cause::Fork, latency::FORK, took_us);
        self.stats.total_forks += 1;
        self.ldb.children.push(pid);
        // From here on, only the forked debugging child uses the client's connection.
        self.clients[client_index].stream.hand_off();
        self.clients.close_asap(client_index);
        Ok(())
    }

    /// Runs the script under the debugger. Returns the result and, unless the debugger failed to start, the client's
    /// connection (`Terminal`).
    fn run_session(
        &mut self,
        call: &mut Call<'_>,
        terminal: Terminal,
        mode: ScriptMode,
    ) -> (CmdResult, Option<Terminal>) {
        let mut debugger = Some(Debugger::new(Box::new(terminal), call.arg(1)));
        let result = key_count(call).and_then(|keys| {
            let digest = digest(call.arg(1));
            self.load_script(digest, call.arg(1), Retention::Evictable)?;
            self.scripts.attach(&mut debugger)?;
            self.script_run.debugged = true;
            let result = self.eval(call, &digest, keys, mode);
            self.script_run.debugged = false;
            debugger = self.scripts.detach();
            result
        });
        let console = debugger.map(|debugger| debugger.end() as Box<dyn Any>);
        (result, console.and_then(|console| console.downcast().ok()).map(|terminal| *terminal))
    }
}
