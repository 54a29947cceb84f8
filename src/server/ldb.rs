//! Sessions of the debugger of scripts.
//!
//! *Duty:* who wants to debug, and how; the connection as the debugger's console; the child in which a session runs, so
//! that the server goes on and nothing that the script does is there afterwards. With SYNC there is no child: the
//! server waits for the one who debugs, and what the script does stays. *Does not know:* the debugger's commands.
//! *Invariants:* a session ends with its connection; a child never touches the loop or the files of the server, nor any
//! other server.
//! *Counterpart in C Redis:* `ldbStartSession`, `ldbEndSession`, `evalGenericCommandWithDebugging`.

use std::any::Any;
use std::time::Duration;

use nix::unistd;

use super::Server;
use super::client::Flags as ClientFlags;
use super::commands::eval::key_count;
use super::diagnostics::latency;
use super::scripting::ScriptMode;
use crate::base::errors::reason;
use crate::call::{Call, ClientRef, CmdError, CmdResult};
use crate::net::Stream;
use crate::net::stream::IoStatus;
use crate::resp::{Batch, Limits, request};
use crate::script::cache::{Retention, digest};
use crate::script::debugger::{Console, Debugger};
use crate::sys::clock::{self, ns_since, ticks};
use crate::sys::fork::{self, Pid};
use crate::sys::log::{Level, log_raw};
use crate::sys::signals;

/// Where a session runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugMode {
    Forked,
    Synchronous,
}

#[derive(Default)]
pub struct LdbState {
    /// Whose next EVAL is a session.
    requested: Vec<(ClientRef, DebugMode)>,
    children: Vec<Pid>,
    /// This process is the child of a session: a copy, whose commands must not reach other servers or files.
    pub is_child: bool,
}

impl LdbState {
    pub fn has_child(&self, pid: Pid) -> bool {
        self.children.contains(&pid)
    }
}

/// How long a line may take to be sent.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a script goes on when nobody has answered its debugger, where `busy-reply-threshold` does not say.
const DEFAULT_TIMEOUT_MS: u64 = 5000;
/// How often the console looks whether the server is to end.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The connection of who debugs, which its client lends. Reads and writes wait.
struct Terminal {
    stream: Stream,
    input: Vec<u8>,
    /// When it last answered, in ticks.
    last_input: u64,
    timeout_ms: u64,
}

impl Terminal {
    fn of(stream: Stream, timeout_ms: u64) -> Terminal {
        Terminal { stream, input: Vec::new(), last_input: ticks(), timeout_ms }
    }

    /// Takes a request out of what has come. An error: what has come is none.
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
                // Whoever is gone is missed when the next question comes.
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
    /// SCRIPT DEBUG.
    pub fn set_debug_mode(&mut self, client_ref: ClientRef, debug_mode: Option<DebugMode>) {
        let clients = &self.clients;
        let is_there = |other: &ClientRef| clients.get(other.slot as usize).is_some_and(|client| client.id == other.id);
        self.ldb.requested.retain(|(other, _)| *other != client_ref && is_there(other));
        self.ldb.requested.extend(debug_mode.map(|debug_mode| (client_ref, debug_mode)));
    }

    /// Where this client's scripts are debugged, if they are.
    pub fn debug_mode_of(&self, client_ref: ClientRef) -> Option<DebugMode> {
        self.ldb.requested.iter().find(|(other, _)| *other == client_ref).map(|(_, debug_mode)| *debug_mode)
    }

    /// EVAL of a client who debugs. The connection ends with the session.
    pub fn debug_script(&mut self, call: &mut Call<'_>, debug_mode: DebugMode, mode: ScriptMode) -> CmdResult {
        let client_ref = call.caller.client;
        self.set_debug_mode(client_ref, None);
        let slot = client_ref.slot as usize;
        let timeout_ms = match self.config.busy_reply_threshold {
            0 => DEFAULT_TIMEOUT_MS,
            ms => ms,
        };
        let stream = std::mem::replace(&mut self.clients[slot].stream, Stream::null());
        let terminal = Terminal::of(stream, timeout_ms);
        if debug_mode == DebugMode::Forked {
            return self.debug_in_child(call, terminal, mode);
        }
        log::warn!("Redis synchronous debugging eval session started");
        let (result, terminal) = self.run_session(call, terminal, mode);
        log::warn!("Redis synchronous debugging eval session ended");
        if let Some(terminal) = terminal {
            self.clients[slot].stream = terminal.stream;
        }
        self.clients[slot].flags.set(ClientFlags::CLOSE_AFTER_REPLY);
        result
    }

    fn debug_in_child(&mut self, call: &mut Call<'_>, terminal: Terminal, mode: ScriptMode) -> CmdResult {
        let slot = call.caller.client.slot as usize;
        let (server, began) = (unistd::getpid(), clock::monotonic_ns());
        let mut terminal = Some(terminal);
        let forked = fork::fork_child(|| {
            let orphan = !fork::exit_with_parent(server);
            let Some(terminal) = terminal.take().filter(|_| !orphan) else { return 1 };
            self.close_sockets_in_child();
            // The server's own child is none of this one's: FLUSHALL would end it.
            self.persistence.child = None;
            self.ldb.is_child = true;
            // Commands that are not meant for scripts save, listen and connect.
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
            self.clients[slot].stream = terminal.stream;
        }
        let pid = forked.map_err(|error| {
            CmdError::text(format!("ERR Fork() failed: can't run EVAL in debugging mode: {}", reason(&error)))
        })?;
        let took_us = (clock::monotonic_ns() - began) / 1000;
        self.record_latency(latency::FORK, took_us);
        self.stats.total_forks += 1;
        self.ldb.children.push(pid);
        // The child has the connection now.
        self.clients[slot].stream.hand_off();
        self.clients.close_asap(slot);
        Ok(())
    }

    /// The terminal comes back, unless the debugger did not start.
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

    /// Children that have ended are let go.
    pub fn reap_debugging(&mut self) {
        self.ldb.children.retain(|pid| fork::wait_nohang(*pid).is_none());
    }
}
