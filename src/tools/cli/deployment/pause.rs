//! Pauses the writes of a deployment, and detects the pauses and CLIENT UNPAUSE commands of other clients.
//!
//! Counterpart in C Redis: none.

use std::time::Duration;

use super::{Deployment, Failure, Info, Node, broadcast};

/// How long a command must wait to count as paused.
const PAUSE_PROBE_TIME: Duration = Duration::from_secs(1);

/// What must not change on a server during the pause.
#[derive(PartialEq)]
pub struct ServerState {
    pub is_replica: bool,
    unpause_calls: u64,
}

pub fn pause<'a>(nodes: impl IntoIterator<Item = &'a mut Node>, length: Duration) -> Result<(), Failure> {
    broadcast(nodes, &[b"CLIENT", b"PAUSE", length.as_millis().to_string().as_bytes(), b"WRITE"]).map(drop)
}

pub fn read_states(source: &mut Deployment<'_>) -> Result<Vec<ServerState>, Failure> {
    let state = |info: Info| ServerState {
        is_replica: info.is_replica(),
        unpause_calls: info.counts("cmdstat_client|unpause").map(|(_, calls)| calls).sum(),
    };
    Ok(broadcast(source.nodes(), &[b"INFO", b"all"])?.iter().map(Info::parse).map(state).collect())
}

/// Fails if a master's writes are paused. A server has only one pause, so this program would lift that one too.
pub fn check_not_paused(source: &mut Deployment<'_>) -> Result<(), Failure> {
    for (at, info) in source.infos("default")?.iter().enumerate() {
        let is_paused = match info.text("paused_actions") {
            "" => probe_pause(source.connect(&source.masters[at].endpoint)?, &mut source.masters[at])?,
            actions => actions != "none",
        };
        if is_paused {
            return Err(Failure::Fatal(format!(
                "The writes of {} are already paused, by an earlier cutover or by another client. If it should accept \
                 writes, run CLIENT UNPAUSE there.",
                source.masters[at].name
            )));
        }
    }
    Ok(())
}

/// Returns true if a command that a write pause delays gets no reply on `probe`, while `other` is served.
fn probe_pause(mut probe: Node, other: &mut Node) -> Result<bool, Failure> {
    // The commands never run, because closing the connection discards the transaction. The user may be denied one.
    probe.call(&[b"MULTI"])?;
    let commands: [&[&[u8]]; 2] = [&[b"PUBLISH", b"redis-cli", b"probe"], &[b"PFCOUNT", b"probe"]];
    for command in commands {
        probe.queue(command);
        probe.flush()?;
        let mut is_silent = || matches!(probe.session.wait(false, Some(PAUSE_PROBE_TIME)), Ok(None));
        if is_silent() && other.call(&[b"PING"]).is_ok() && is_silent() {
            return Ok(true);
        }
        // A redirection is also a reply.
        let _ = probe.read();
    }
    Ok(false)
}
