//! `--sentinel NAME`: discovers a master and its replicas through sentinels.
//!
//! Queries the sentinels at startup and then periodically, because replicas can be added. The roles are not tracked
//! here; each server reports its own.
//!
//! Invariants: a password is sent to a sentinel only if the sentinel requires one.

use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use super::sample::Connection;
use crate::resp::reader::Element;
use crate::tools::connection::{Login, Server, elements};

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

fn query_addresses(sentinel: &Server, name: &[u8]) -> Result<Vec<(String, u16)>, String> {
    let mut conn = Connection::new(Server { login: Login::default(), ..sentinel.clone() });
    let mut call = |subcommand: &[u8]| {
        let command = [b"SENTINEL".as_slice(), subcommand, name];
        let reply = conn.call(&command)?;
        match elements(&reply).first() {
            Some(Element::Error(text)) if text.starts_with(b"NOAUTH") && sentinel.login.password.is_some() => {
                conn = Connection::new(sentinel.clone());
                conn.call(&command)
            }
            _ => Ok(reply),
        }
    };
    let master = call(b"GET-MASTER-ADDR-BY-NAME")?;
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
    let replicas = call(b"SLAVES")?;
    for fields in elements(&replicas).split(|element| matches!(element, Element::Array(_))) {
        let field = |name: &[u8]| {
            fields.chunks(2).find_map(|pair| match pair {
                [Element::Bulk(key), Element::Bulk(value)] if *key == name => Some(*value),
                _ => None,
            })
        };
        found.extend(field(b"ip").zip(field(b"port")).and_then(|(host, port)| self::parse_address(host, port)));
    }
    Ok(found)
}

fn parse_address(host: &[u8], port: &[u8]) -> Option<(String, u16)> {
    Some((str::from_utf8(host).ok()?.to_owned(), str::from_utf8(port).ok()?.parse().ok()?))
}
