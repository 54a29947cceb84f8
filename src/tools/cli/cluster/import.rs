//! The `import` subcommand, which migrates the keys in database 0 of a standalone server into the cluster.
//!
//! Counterpart in C Redis: `clusterManagerCommandImport`.

use redstart_base::slots::Slot;

use super::migration::{credentials, display_key};
use super::topology::Cluster;
use super::{nodes, output};
use crate::cli::client::Client;
use crate::cli::deployment::Info;
use crate::cli::options::{Options, Protocol};
use crate::cli::reply::Reply;
use crate::cli::{CliError, ask_password};
use crate::connection::Login;

/// The server to import from, with its address as given on the command line.
struct ImportSource {
    client: Client,
    addr: String,
}

impl ImportSource {
    fn open(options: &Options, addr: &str) -> Result<ImportSource, CliError> {
        let cluster_options = &options.cluster;
        let (host, port) = nodes::split_addr(addr)
            .ok_or_else(|| CliError::new("[ERR] Invalid --cluster-from host. Give it as HOST:PORT."))?;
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
        let info = Info::parse(&source.call(&[b"INFO"])?);
        if info.number("cluster_enabled") == 1 {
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
                break;
            }
        }
        match info.databases().filter(|(db, _)| *db != 0).map(|(_, keys)| keys).sum::<u64>() {
            0 => Ok(0),
            left => Err(output::fatal(format!(
                "[ERR] Only DB 0 was imported. Keys in other databases of the source: {left}. --migrate-from copies all \
                 databases."
            ))),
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
}
