//! `--sentinel NAME`: discovers a master and its replicas through sentinels.
//!
//! Queries the sentinels at startup and then periodically, because replicas can be added. The roles are not tracked
//! here; each server reports its own.
//!
//! Invariants: a password is sent to a sentinel only if the sentinel requires one.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use redstart_base::resp::reader::Element;

use super::info::Info;
use super::sample::{Connection, bulk_text};
use crate::connection::{Login, Server, elements};

/// The default sentinel port.
pub const PORT: u16 = 26379;
/// The time between two queries for new replicas.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Sentinels {
    /// The sentinels to query. Any of them may be down.
    pub servers: Vec<Server>,
    pub name: Vec<u8>,
    /// The credentials for the monitored servers.
    pub login: Login,
}

impl Sentinels {
    /// Returns the master and its replicas, as reported by the first sentinel that knows the master's name.
    pub(crate) fn discover(&self) -> Result<Vec<Server>, String> {
        let mut reasons = Vec::new();
        for sentinel in &self.servers {
            match query_addresses(sentinel, &self.name) {
                Ok(addresses) => {
                    let server = |(host, port)| Server {
                        host,
                        port,
                        socket: None,
                        login: self.login.clone(),
                        ..sentinel.clone()
                    };
                    return Ok(addresses.into_iter().map(server).collect());
                }
                Err(why) => reasons.push(format!("{}: {why}", sentinel.endpoint())),
            }
        }
        Err(format!("No sentinel reports the master {}. {}", String::from_utf8_lossy(&self.name), reasons.join("; ")))
    }

    /// Starts a thread that sends the current server list periodically. Nothing is sent while no sentinel answers.
    pub fn follow(&self) -> Receiver<Vec<Server>> {
        let ((sender, receiver), sentinels) = (channel(), self.clone());
        // The thread exits when the receiver is dropped.
        thread::spawn(move || {
            while sentinels.discover().map_or(Ok(()), |servers| sender.send(servers)).is_ok() {
                thread::sleep(REFRESH_INTERVAL);
            }
        });
        receiver
    }
}

/// A connection to a sentinel, which authenticates only after the sentinel has asked for it.
pub struct SentinelConnection {
    sentinel: Server,
    conn: Connection,
}

impl SentinelConnection {
    pub fn new(sentinel: &Server) -> SentinelConnection {
        let conn = Connection::new(Server { login: Login::default(), ..sentinel.clone() });
        SentinelConnection { sentinel: sentinel.clone(), conn }
    }

    /// Sends SENTINEL with `args` and returns the raw reply. After an I/O error, the next call reconnects.
    pub fn call(&mut self, args: &[&[u8]]) -> Result<Vec<u8>, String> {
        let command = [&[b"SENTINEL".as_slice()], args].concat();
        let mut reply = self.conn.call(&command);
        if reply.as_ref().is_ok_and(|reply| reply.starts_with(b"-NOAUTH")) && self.sentinel.login.password.is_some() {
            self.conn = Connection::new(self.sentinel.clone());
            reply = self.conn.call(&command);
        }
        if reply.is_err() {
            *self = SentinelConnection::new(&self.sentinel);
        }
        reply
    }
}

/// Parses a reply that describes one or more instances, each as a list of field names and values.
pub fn records(reply: &[u8]) -> Vec<Info> {
    let elements = elements(reply);
    let lists = elements.split(|element| matches!(element, Element::Array(_))).filter(|fields| fields.len() > 1);
    let field = |pair: &[Element<'_>; 2]| bulk_text(&pair[0]).zip(bulk_text(&pair[1]));
    lists.map(|fields| fields.as_chunks::<2>().0.iter().filter_map(field).collect()).collect()
}

fn query_addresses(sentinel: &Server, name: &[u8]) -> Result<Vec<(String, u16)>, String> {
    let mut conn = SentinelConnection::new(sentinel);
    let master = conn.call(&[b"GET-MASTER-ADDR-BY-NAME", name])?;
    let address = match elements(&master)[..] {
        [Element::Array(2), Element::Bulk(host), Element::Bulk(port)] => parse_address(host, port),
        [Element::Error(text)] => return Err(String::from_utf8_lossy(text).into_owned()),
        [Element::NullArray | Element::NullBulk | Element::Null] => {
            return Err("the sentinel does not know this master".to_owned());
        }
        _ => None,
    };
    let mut found = vec![address.ok_or("unexpected reply")?];
    // Use SENTINEL SLAVES, the old name of SENTINEL REPLICAS, because all versions support it.
    for replica in records(&conn.call(&[b"SLAVES", name])?) {
        let address = replica.text("ip").zip(replica.text("port"));
        found.extend(address.and_then(|(host, port)| parse_address(host.as_bytes(), port.as_bytes())));
    }
    Ok(found)
}

fn parse_address(host: &[u8], port: &[u8]) -> Option<(String, u16)> {
    Some((str::from_utf8(host).ok()?.to_owned(), str::from_utf8(port).ok()?.parse().ok()?))
}
