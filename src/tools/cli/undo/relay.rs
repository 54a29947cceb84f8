//! `Relay`, the connection on which redis-cli forwards the worker's AOF commands to the node.
//!
//! The connection to the master cannot carry them, because it may have a queued transaction.

use std::thread;
use std::time::{Duration, Instant};

use crate::cli::deployment::{Failure, Node, TIMEOUT};
use crate::connection::{self, Endpoint, Server};
use crate::printable;

const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub struct Relay {
    server: Server,
    run_id: String,
    node: Node,
}

fn connect(server: &Server, endpoint: &Endpoint, run_id: &str) -> Result<Node, Failure> {
    let mut node = Node::open("server", server, endpoint)?;
    if node.info("server")?.text("run_id") != run_id {
        return Err(Failure::Transient(
            "The server has restarted, or its address leads to several servers.".to_owned(),
        ));
    }
    Ok(node)
}

impl Relay {
    /// Opens another connection to `node`. Returns `None` if that lacks or refuses the AOF command.
    pub fn open(server: &Server, node: &mut Node, run_id: String) -> Result<Option<Relay>, Failure> {
        if node.try_call(&[b"AOF", b"RESOLVE", b"AOF"])?.text() != Some(b"aof") {
            return Ok(None);
        }
        Ok(Some(Relay { node: connect(server, &node.endpoint, &run_id)?, server: server.clone(), run_id }))
    }

    /// Returns the unparsed reply. The error of an unreadable file is left to the worker, which may not need that file.
    pub fn forward(&mut self, command: &[&[u8]]) -> Result<Vec<u8>, Failure> {
        let started = Instant::now();
        loop {
            let reply = self.call(command)?;
            match reply.strip_prefix(b"-").filter(|error| !error.starts_with(b"IOERR ")) {
                None => return Ok(reply),
                Some(error) if error.starts_with(b"BUSY ") && started.elapsed() < TIMEOUT => {
                    thread::sleep(BUSY_RETRY_INTERVAL);
                }
                Some(error) => {
                    let error = printable(error.trim_ascii_end());
                    return Err(Failure::Fatal(format!("Cannot read the files of {}: {error}", self.node.name)));
                }
            }
        }
    }

    fn call(&mut self, command: &[&[u8]]) -> Result<Vec<u8>, Failure> {
        self.node.session.call(command).or_else(|_| {
            // The server may have closed the connection as idle.
            self.node = connect(&self.server, &self.node.endpoint, &self.run_id)?;
            self.node.session.call(command).map_err(|error| {
                Failure::Transient(format!(
                    "Lost the connection to {}: {}.",
                    self.node.name,
                    connection::reason(&error)
                ))
            })
        })
    }
}
