//! Data from outside into a cluster, and copies of it to keep.
//!
//! *Duty:* `import` takes the keys of a server that is no node; `backup` fetches a snapshot of each master, and writes down
//! who the nodes are. *Does not know:* what the keys hold. *Counterpart in C Redis:* `clusterManagerCommandImport`,
//! `clusterManagerCommandBackup`.

use std::path::Path;

use super::all::Cluster;
use super::moving::{credentials, shown};
use super::nodes::{self, Node, Open, ranges};
use super::voice;
use crate::base::errors::reason;
use crate::cluster::slots::Slot;
use crate::sys::files;
use crate::tools::cli::client::Client;
use crate::tools::cli::keys::field;
use crate::tools::cli::options::{Options, Protocol};
use crate::tools::cli::reply::Reply;
use crate::tools::cli::{Stop, ask_password, snapshot};
use crate::tools::connection::Login;

/// The server that has the keys, and the name under which it was given.
struct Source {
    client: Client,
    place: String,
}

impl Source {
    fn open(options: &Options, place: &str) -> Result<Source, Stop> {
        let choices = &options.cluster;
        let (host, port) = nodes::parts(place).ok_or_else(|| {
            Stop::with("[ERR] Invalid --cluster-from host. You need to pass a valid address (ie. 120.0.0.1:7000).")
        })?;
        let password = match choices.asks_from_password {
            true => Some(ask_password("Please input import source node password: ")?),
            false => choices.from_password.clone(),
        };
        let mut server = options.server.clone();
        (server.host, server.port, server.socket) = (host.to_owned(), port, None);
        server.login = Login { user: choices.from_user.clone(), password, ..Login::default() };
        let mut client = Client::new(server, Protocol::Usual);
        client.open().map_err(Stop::with)?;
        Ok(Source { client, place: place.to_owned() })
    }

    fn ask(&mut self, words: &[&[u8]]) -> Result<Reply, Stop> {
        let refusal = |text: &str| voice::refuse(format!("Source {} replied with error:\n{text}", self.place));
        match self.client.ask(words).map_err(|trouble| refusal(&trouble.0))? {
            Reply::Error(text) => Err(refusal(&String::from_utf8_lossy(&text))),
            reply => Ok(reply),
        }
    }
}

impl Cluster<'_> {
    pub fn import(&mut self, from: &str) -> Result<i32, Stop> {
        if !self.check(false)? {
            return Ok(1);
        }
        let mut source = Source::open(self.options, from)?;
        let info = source.ask(&[b"INFO"])?;
        if field(&String::from_utf8_lossy(info.text().unwrap_or_default()), "cluster_enabled") == Some(1) {
            return Err(voice::refuse("[ERR] The source node should not be a cluster node."));
        }
        let size = source.ask(&[b"DBSIZE"])?.int().unwrap_or(0);
        voice::warn(format!("*** Importing {size} keys from DB 0"));
        let mut cursor = b"0".to_vec();
        loop {
            let reply = source.ask(&[b"SCAN", &cursor, b"COUNT", b"1000"])?;
            let [next, keys] = reply.parts() else {
                return Err(voice::refuse(format!("Source {from} does not answer SCAN as a Redis does")));
            };
            for key in keys.parts().iter().filter_map(Reply::text) {
                self.import_key(&mut source, key)?;
            }
            cursor = next.text().unwrap_or(b"0").to_vec();
            if cursor == b"0" {
                return Ok(0);
            }
        }
    }

    fn import_key(&self, source: &mut Source, key: &[u8]) -> Result<(), Stop> {
        let (options, slot) = (self.options, Slot::of(key));
        let target = self.nodes.iter().position(|node| node.own.slots.has(slot)).expect("all slots are covered");
        voice::part(format!("Migrating {} to {}: ", shown(key), self.nodes[target].place));
        let ((host, port), timeout) = (self.place_for_servers(target), options.cluster.timeout_ms.to_string());
        let mut words: Vec<&[u8]> = vec![b"MIGRATE", host.as_bytes(), port.as_bytes(), key, b"0", timeout.as_bytes()];
        words.extend(credentials(&options.server.login));
        words.extend(options.cluster.copies.then_some(b"COPY".as_slice()));
        words.extend(options.cluster.replaces.then_some(b"REPLACE".as_slice()));
        source.ask(&words)?;
        voice::good("OK");
        Ok(())
    }

    /// A file for each master, and `nodes.json`.
    pub fn back_up(&mut self, folder: &str) -> Result<i32, Stop> {
        let is_well = self.check(false)?;
        std::fs::create_dir_all(folder).map_err(|error| {
            voice::refuse(format!("[ERR] Could not create the backup directory '{folder}': {}", reason(&error)))
        })?;
        let mut described = Vec::new();
        for node in &self.nodes {
            described.push(describe(node, if is_well { 0 } else { self.faults }));
            if !node.is_master() {
                continue;
            }
            voice::step(format!(">>> Node {} -> Saving RDB...", node.place));
            let (host, port) = (&node.client.server.host, node.client.server.port);
            let name = Path::new(folder).join(format!("redis-node-{host}-{port}-{}.rdb", node.own.id));
            let mut client = Client::new(node.client.server.clone(), Protocol::Usual);
            client.open().map_err(Stop::with)?;
            snapshot::fetch(&mut client, name.as_os_str().as_encoded_bytes())?;
        }
        let path = Path::new(folder).join("nodes.json");
        voice::step(format!("Saving cluster configuration to: {}", path.display()));
        let text = format!("[\n{}\n]", described.join(",\n"));
        if let Err(error) = files::replace_file(&path, text.as_bytes(), 0o644) {
            voice::bad(format!("Could not save nodes to: {}: {}", path.display(), reason(&error)));
            return Err(voice::refuse("[ERR] Failed to back cluster!"));
        }
        if !is_well {
            voice::warn(
                "*** Cluster seems to have some problems, please be aware of it if you're going to restore this backup.",
            );
        }
        voice::good(format!("[OK] Backup created into: {folder}"));
        Ok(0)
    }
}

/// A node as JSON. All texts in it are ids, addresses and flags, which need no escapes.
fn describe(node: &Node, faults: usize) -> String {
    let own = &node.own;
    let text = |value: &str| format!("\"{value}\"");
    let mut fields = vec![
        ("name", text(&own.id)),
        ("host", text(&node.client.server.host)),
        ("port", node.client.server.port.to_string()),
        ("replicate", own.master.as_deref().map_or("null".to_owned(), text)),
        ("slots", format!("[{}]", ranges(&own.slots).replace('-', ","))),
        ("slots_count", own.slots.len().to_string()),
        (
            "flags",
            text(&own.flags.iter().map(String::as_str).filter(|flag| *flag != "myself").collect::<Vec<_>>().join(",")),
        ),
        ("current_epoch", own.epoch.to_string()),
    ];
    if faults > 0 {
        fields.push(("cluster_errors", faults.to_string()));
    }
    for (name, open) in [("migrating", &own.migrating), ("importing", &own.importing)] {
        if !open.is_empty() {
            let pair = |Open { slot, peer }: &Open| format!("\"{slot}\": \"{peer}\"");
            fields.push((name, format!("{{{}}}", open.iter().map(pair).collect::<Vec<_>>().join(","))));
        }
    }
    let lines: Vec<String> = fields.into_iter().map(|(name, value)| format!("    \"{name}\": {value}")).collect();
    format!("  {{\n{}\n  }}", lines.join(",\n"))
}
