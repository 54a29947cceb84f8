//! The `import` and `backup` subcommands.
//!
//! `import` migrates the keys of a standalone server into the cluster. `backup` fetches an RDB snapshot from each
//! master and writes the cluster layout to `nodes.json`.
//!
//! Counterpart in C Redis: `clusterManagerCommandImport`, `clusterManagerCommandBackup`.

use std::path::Path;

use redstart_base::errors::reason;
use redstart_base::slots::Slot;
use redstart_os::sys::files;

use super::migration::{credentials, display_key};
use super::nodes::{self, Node, OpenSlot, ranges};
use super::topology::Cluster;
use super::{consistent_backup, output};
use crate::cli::client::Client;
use crate::cli::keys::field;
use crate::cli::options::{Options, Protocol};
use crate::cli::reply::Reply;
use crate::cli::{CliError, ask_password, snapshot};
use crate::connection::Login;

/// The server to import from, with its address as given on the command line.
struct ImportSource {
    client: Client,
    addr: String,
}

impl ImportSource {
    fn open(options: &Options, addr: &str) -> Result<ImportSource, CliError> {
        let cluster_options = &options.cluster;
        let (host, port) = nodes::split_addr(addr).ok_or_else(|| {
            CliError::new("[ERR] Invalid --cluster-from host. You need to pass a valid address (ie. 120.0.0.1:7000).")
        })?;
        let password = match cluster_options.asks_from_password {
            true => Some(ask_password("Please input import source node password: ")?),
            false => cluster_options.from_password.clone(),
        };
        let mut server = options.server.clone();
        (server.host, server.port, server.socket) = (host.to_owned(), port, None);
        server.login = Login { user: cluster_options.from_user.clone(), password, ..Login::default() };
        let mut client = Client::new(server, Protocol::ServerDefault);
        client.open().map_err(CliError::new)?;
        Ok(ImportSource { client, addr: addr.to_owned() })
    }

    fn call(&mut self, words: &[&[u8]]) -> Result<Reply, CliError> {
        let to_error = |text: &str| output::fatal(format!("Source {} replied with error:\n{text}", self.addr));
        match self.client.call(words).map_err(|error| to_error(&error.0))? {
            Reply::Error(text) => Err(to_error(&String::from_utf8_lossy(&text))),
            reply => Ok(reply),
        }
    }
}

impl Cluster<'_> {
    pub fn import(&mut self, from: &str) -> Result<i32, CliError> {
        if !self.check(false)? {
            return Ok(1);
        }
        let mut source = ImportSource::open(self.options, from)?;
        let info = source.call(&[b"INFO"])?;
        if field(&String::from_utf8_lossy(info.text().unwrap_or_default()), "cluster_enabled") == Some(1) {
            return Err(output::fatal("[ERR] The source node should not be a cluster node."));
        }
        let size = source.call(&[b"DBSIZE"])?.int().unwrap_or(0);
        output::warn(format!("*** Importing {size} keys from DB 0"));
        let mut cursor = b"0".to_vec();
        loop {
            let reply = source.call(&[b"SCAN", &cursor, b"COUNT", b"1000"])?;
            let [next, keys] = reply.elements() else {
                return Err(output::fatal(format!("Source {from} sent an unexpected reply to SCAN")));
            };
            for key in keys.elements().iter().filter_map(Reply::text) {
                self.import_key(&mut source, key)?;
            }
            cursor = next.text().unwrap_or(b"0").to_vec();
            if cursor == b"0" {
                return Ok(0);
            }
        }
    }

    fn import_key(&self, source: &mut ImportSource, key: &[u8]) -> Result<(), CliError> {
        let (options, slot) = (self.options, Slot::of(key));
        let target = self.nodes.iter().position(|node| node.myself.slots.has(slot)).expect("all slots are covered");
        output::partial_line(format!("Migrating {} to {}: ", display_key(key), self.nodes[target].addr));
        let ((host, port), timeout) = (self.addr_for_peers(target), options.cluster.timeout_ms.to_string());
        let mut words: Vec<&[u8]> = vec![b"MIGRATE", host.as_bytes(), port.as_bytes(), key, b"0", timeout.as_bytes()];
        words.extend(credentials(&options.server.login));
        words.extend(options.cluster.copy.then_some(b"COPY".as_slice()));
        words.extend(options.cluster.replace.then_some(b"REPLACE".as_slice()));
        source.call(&words)?;
        output::success("OK");
        Ok(())
    }

    /// Writes an RDB file for each master, and `nodes.json`, to `dir`.
    pub fn back_up(&mut self, dir: &str) -> Result<i32, CliError> {
        let is_healthy = self.check(false)?;
        std::fs::create_dir_all(dir).map_err(|error| {
            output::fatal(format!("[ERR] Could not create the backup directory '{dir}': {}", reason(&error)))
        })?;
        let masters: Vec<&Node> = self.nodes.iter().filter(|node| node.is_master()).collect();
        if !self.options.cluster.consistent {
            for node in masters {
                output::step(format!(">>> Node {} -> Saving RDB...", node.addr));
                snapshot::fetch(&mut open_snapshot_link(node)?, &snapshot_path(dir, node))?;
            }
        } else if is_healthy {
            consistent_backup::fetch_snapshots(self.options, &masters, dir)?;
        } else {
            return Err(output::fatal("[ERR] A consistent backup needs a cluster without these problems."));
        }
        let error_count = if is_healthy { 0 } else { self.error_count };
        let described: Vec<String> = self.nodes.iter().map(|node| node_json(node, error_count)).collect();
        let path = Path::new(dir).join("nodes.json");
        output::step(format!("Saving cluster configuration to: {}", path.display()));
        let text = format!("[\n{}\n]", described.join(",\n"));
        if let Err(error) = files::replace_file(&path, text.as_bytes(), 0o644) {
            output::error(format!("Could not save nodes to: {}: {}", path.display(), reason(&error)));
            return Err(output::fatal("[ERR] Failed to back cluster!"));
        }
        if !is_healthy {
            output::warn(
                "*** Cluster seems to have some problems, please be aware of it if you're going to restore this backup.",
            );
        }
        output::success(format!("[OK] Backup created into: {dir}"));
        Ok(0)
    }
}

pub fn open_snapshot_link(node: &Node) -> Result<Client, CliError> {
    let mut client = Client::new(node.client.server.clone(), Protocol::ServerDefault);
    client.open().map_err(CliError::new)?;
    Ok(client)
}

pub fn snapshot_path(dir: &str, node: &Node) -> Vec<u8> {
    let (host, port) = (&node.client.server.host, node.client.server.port);
    let path = Path::new(dir).join(format!("redis-node-{host}-{port}-{}.rdb", node.myself.id));
    path.into_os_string().into_encoded_bytes()
}

/// Formats a node as JSON. Its strings are IDs, addresses and flags, which need no escaping.
fn node_json(node: &Node, error_count: usize) -> String {
    let myself = &node.myself;
    let text = |value: &str| format!("\"{value}\"");
    let mut fields = vec![
        ("name", text(&myself.id)),
        ("host", text(&node.client.server.host)),
        ("port", node.client.server.port.to_string()),
        ("replicate", myself.master.as_deref().map_or("null".to_owned(), text)),
        ("slots", format!("[{}]", ranges(&myself.slots).replace('-', ","))),
        ("slots_count", myself.slots.len().to_string()),
        (
            "flags",
            text(
                &myself.flags.iter().map(String::as_str).filter(|flag| *flag != "myself").collect::<Vec<_>>().join(","),
            ),
        ),
        ("current_epoch", myself.epoch.to_string()),
    ];
    if error_count > 0 {
        fields.push(("cluster_errors", error_count.to_string()));
    }
    for (name, open) in [("migrating", &myself.migrating), ("importing", &myself.importing)] {
        if !open.is_empty() {
            let pair = |OpenSlot { slot, peer }: &OpenSlot| format!("\"{slot}\": \"{peer}\"");
            fields.push((name, format!("{{{}}}", open.iter().map(pair).collect::<Vec<_>>().join(","))));
        }
    }
    let lines: Vec<String> = fields.into_iter().map(|(name, value)| format!("    \"{name}\": {value}")).collect();
    format!("  {{\n{}\n  }}", lines.join(",\n"))
}
