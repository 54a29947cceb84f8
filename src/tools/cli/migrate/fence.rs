//! `Fence`, the settings with which the servers of the source reject all writes, and the commands that restore them.
//!
//! `min-replicas-to-write` suffices from Redis 7.0 on. Before that, scripts ignore it. Redis 6 therefore also loses the
//! write permissions of its users. An older release gets another password and closes the connections of its clients.
//!
//! Invariants: a fence changes no data and no role, and ends when the server restarts. No text contains the password
//! that the user has given.
//!
//! Counterpart in C Redis: none.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::Duration;

use super::link;
use crate::cli::definitions::{Command, words};
use crate::cli::deployment::{Deployment, Failure, Node, text_of};
use crate::connection::{Endpoint, Server};

/// A `min-replicas-to-write` that no master reaches.
const UNREACHABLE_REPLICAS: &str = "1000000";

/// The commands for one server.
#[derive(Default)]
struct Changes {
    settings: Vec<Command>,
    /// These follow a round trip later, so that clients get the replies to their last writes before they are closed.
    lockout: Vec<Command>,
    undo: Vec<Command>,
    /// `undo`, as it is shown to the user.
    instructions: Vec<String>,
    /// Whether a change may have reached the server.
    is_sent: bool,
}

pub struct Fence {
    /// In the order of `Deployment::nodes`.
    servers: Vec<Changes>,
    /// What a lockout appends to the password. It is random, because a password turns protected mode off.
    password_suffix: String,
}

impl Fence {
    /// Reads the current settings. Returns `None` if a server does not allow the changes. Without `stops_scripts`, the
    /// fence consists only of `min-replicas-to-write`.
    pub fn prepare(source: &mut Deployment<'_>, stops_scripts: bool) -> Result<Option<Fence>, Failure> {
        let password = source.server.login.password.clone().unwrap_or_default();
        let password_suffix = format!("moved-{:016x}", RandomState::new().hash_one(std::process::id()));
        let mut servers = Vec::new();
        for node in source.nodes() {
            let (mut changes, (major, _)) = (Changes::default(), node.info("server")?.version());
            let is_allowed = changes.require_replicas(node, if major < 5 { "slaves" } else { "replicas" })?
                && match major {
                    ..6 if stops_scripts => changes.lock_out(node, &password, &password_suffix)?,
                    6 if stops_scripts => changes.revoke_writes(node)?,
                    _ => true,
                };
            if !is_allowed {
                return Ok(None);
            }
            servers.push(changes);
        }
        Ok(Some(Fence { servers, password_suffix }))
    }

    /// Makes these servers of `Deployment::nodes` reject writes.
    pub fn raise(&mut self, source: &mut Deployment<'_>, servers: Range<usize>) -> Result<(), Failure> {
        self.servers[servers.clone()].iter_mut().for_each(|changes| changes.is_sent = true);
        let mut nodes: Vec<_> = source.nodes().zip(&self.servers).take(servers.end).skip(servers.start).collect();
        let steps: [fn(&Changes) -> &[Command]; 2] = [|changes| &changes.settings, |changes| &changes.lockout];
        for step in steps {
            nodes.iter_mut().try_for_each(|(node, changes)| send(node, step(changes)))?;
            nodes.iter_mut().try_for_each(|(node, changes)| confirm(node, step(changes)))?;
        }
        Ok(())
    }

    /// Returns the commands that restore the settings of a server.
    pub fn undo(&self, server: usize) -> &[Command] {
        let changes = &self.servers[server];
        if changes.is_sent { &changes.undo } else { &[] }
    }

    /// Connects to a server whose password the lockout has changed. Returns `None` if that fails.
    pub fn open_locked_out(&self, server: &Server, endpoint: &Endpoint, limit: Duration) -> Option<Node> {
        if !self.has_lockout() {
            return None;
        }
        let mut server = server.clone();
        server.login.password.get_or_insert_default().extend(self.password_suffix.bytes());
        Node::open_within("source", &server, endpoint, limit).ok()
    }

    /// Describes the source while the fence is raised.
    pub fn state(&self) -> &'static str {
        match self.has_lockout() {
            true => "The source has disconnected its clients and has another password, until it restarts.",
            false => "The source rejects writes with NOREPLICAS (NOPERM in Redis 6), until it restarts.",
        }
    }

    fn has_lockout(&self) -> bool {
        self.servers.iter().any(|changes| !changes.lockout.is_empty())
    }

    /// Returns a line for each command with which the user can remove the fence.
    pub fn instructions(&self) -> String {
        let mut lines = Vec::new();
        if self.has_lockout() {
            lines.push(format!("  Log in with the old password, if any, followed by {}", self.password_suffix));
        }
        lines.extend(self.servers.iter().flat_map(|changes| changes.instructions.clone()));
        lines.join("\n")
    }
}

impl Changes {
    /// Adds a change and its reversal. The arguments are separated by spaces.
    fn add(&mut self, node: &Node, change: &str, undo: &str) {
        let split = |line: &str| line.split_whitespace().map(Vec::from).collect::<Command>();
        self.settings.push(split(change));
        self.undo.push(split(undo));
        self.instructions.push(format!("  {}: {undo}", node.endpoint));
    }

    /// `replicas` is the word for them in this release's directives.
    fn require_replicas(&mut self, node: &mut Node, replicas: &str) -> Result<bool, Failure> {
        let (count, lag) = (format!("min-{replicas}-to-write"), format!("min-{replicas}-max-lag"));
        let (Some(old_count), Some(old_lag)) = (node.config(&count)?, node.config(&lag)?) else { return Ok(false) };
        self.add(
            node,
            &format!("CONFIG SET {count} {UNREACHABLE_REPLICAS}"),
            &format!("CONFIG SET {count} {old_count}"),
        );
        // With a maximum lag of 0, the number of replicas is not checked.
        if old_lag == "0" {
            self.add(node, &format!("CONFIG SET {lag} 10"), &format!("CONFIG SET {lag} 0"));
        }
        // A managed service may accept CONFIG SET only for some directives, so try it with the current value.
        Ok(node.try_call(&[b"CONFIG", b"SET", count.as_bytes(), old_count.as_bytes()])?.error().is_none())
    }

    fn revoke_writes(&mut self, node: &mut Node) -> Result<bool, Failure> {
        let users = node.try_call(&[b"ACL", b"USERS"])?;
        for user in users.elements().iter().map(text_of) {
            // The rules begin with +@all or -@all, so they replace all earlier rules for commands.
            let rules = node.try_call(&[b"ACL", b"GETUSER", user.as_bytes()])?.field("commands").map(text_of);
            let Some(rules) = rules else { return Ok(false) };
            self.add(node, &format!("ACL SETUSER {user} -@write"), &format!("ACL SETUSER {user} {rules}"));
        }
        Ok(users.error().is_none() && node.permits(&[b"ACL", b"SETUSER", b"default"])?)
    }

    fn lock_out(&mut self, node: &mut Node, password: &[u8], suffix: &str) -> Result<bool, Failure> {
        let new_password = [password, suffix.as_bytes()].concat();
        self.lockout = vec![
            words(&[b"MULTI"]),
            words(&[b"CONFIG", b"SET", b"requirepass", &new_password]),
            words(&[b"AUTH", &new_password]),
            words(&[b"CLIENT", b"KILL", b"TYPE", b"normal"]),
            words(&[b"CLIENT", b"KILL", b"TYPE", b"pubsub"]),
        ];
        // A replica that has never logged in would get NOAUTH errors in its stream, and count them in its offset.
        if password.is_empty() {
            for client in text_of(&node.try_call(&[b"CLIENT", b"LIST"])?).lines() {
                let field = |name: &str| client.split(' ').find_map(|word| word.strip_prefix(name)).unwrap_or_default();
                if field("flags=").contains('S') && field("name=") != link::CLIENT_NAME {
                    self.lockout.push(words(&[b"CLIENT", b"KILL", b"ID", field("id=").as_bytes()]));
                }
            }
        }
        self.lockout.push(words(&[b"EXEC"]));
        self.undo.push(words(&[b"CONFIG", b"SET", b"requirepass", password]));
        let shown = if password.is_empty() { "\"\"" } else { "OLD-PASSWORD" };
        self.instructions.push(format!("  {}: CONFIG SET requirepass {shown}", node.endpoint));
        // A sentinel keeps a connection whose login has failed, and would then take the master for down.
        self.undo.push(words(&[b"CLIENT", b"KILL", b"TYPE", b"normal"]));
        self.instructions.push(format!("  {}: CLIENT KILL TYPE normal", node.endpoint));
        node.permits(&[b"CLIENT", b"KILL", b"ID", b"0"])
    }
}

pub fn send(node: &mut Node, commands: &[Command]) -> Result<(), Failure> {
    for command in commands {
        node.queue(&command.iter().map(Vec::as_slice).collect::<Vec<_>>());
    }
    node.flush()
}

/// Reads the replies to `commands`, and fails for any error, also inside a transaction.
pub fn confirm(node: &mut Node, commands: &[Command]) -> Result<(), Failure> {
    for command in commands {
        let reply = node.read()?;
        let nested_error = reply.elements().iter().find(|element| element.error().is_some()).cloned();
        node.accept(&command[0], nested_error.unwrap_or(reply))?;
    }
    Ok(())
}
