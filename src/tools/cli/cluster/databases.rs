//! The databases of a cluster node, of which there are several if `cluster-databases` is set.
//!
//! DBSIZE, MIGRATE, CLUSTER COUNTKEYSINSLOT and CLUSTER GETKEYSINSLOT see only the selected database, so redis-cli
//! repeats them for each database that has keys.
//!
//! Counterpart in Valkey: the loops over `getDatabases` in `valkey-cli.c`.

use redstart_base::slots::Slot;

use super::nodes::Node;
use crate::cli::CliError;

impl Node {
    /// Returns the databases that may have keys, in ascending order. Database 0 is always one of them.
    pub fn databases(&mut self) -> Result<Vec<i64>, String> {
        match self.call_for_string(&["INFO", "keyspace"]) {
            Ok(info) => {
                let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
                Ok(std::iter::once(0).chain(info.lines().filter_map(number).filter(|db| *db != 0)).collect())
            }
            Err(text) if !self.client.is_open() => Err(text),
            // INFO is renamed or forbidden. Keys in an overlooked database would be lost with their slot.
            Err(_) => {
                let mut count = 1;
                loop {
                    match self.select(count) {
                        Ok(()) => count += 1,
                        Err(text) if !self.client.is_open() => return Err(text),
                        Err(_) => return Ok((0..count).collect()),
                    }
                }
            }
        }
    }

    /// Selects a database for the following requests, also after a reconnection.
    pub fn select(&mut self, db: i64) -> Result<(), String> {
        if self.client.server.login.database != db {
            self.call(&["SELECT", &db.to_string()])?;
            (self.client.server.login.database, self.client.database) = (db, db);
        }
        Ok(())
    }

    /// Returns true if the node has `min-replicas-to-ack` set.
    pub fn has_ack_group(&mut self) -> bool {
        self.call_for_string(&["INFO", "replication"]).is_ok_and(|info| info.contains("\nmin_replicas_to_ack:"))
    }

    /// Returns the number of keys in all databases.
    pub fn count_all_keys(&mut self) -> Result<i64, CliError> {
        // A master that waits for an election (`min-replicas-to-ack`) refuses DBSIZE.
        if self.has_ack_group() {
            let info = self.call_for_string(&["INFO", "keyspace"]).map_err(|text| self.fatal_error(&text))?;
            let counts =
                info.lines().filter_map(|line| line.split_once(":keys=")?.1.split(',').next()?.parse::<i64>().ok());
            return Ok(counts.sum());
        }
        let mut total = 0;
        self.in_each_database(|node| {
            total += node.call_or_fail(&["DBSIZE"])?.int().unwrap_or(0);
            Ok(())
        })?;
        Ok(total)
    }

    /// Returns the number of keys in each of `slots`, in all databases.
    pub fn count_keys(&mut self, slots: &[Slot]) -> Result<Vec<i64>, CliError> {
        let mut totals = vec![0; slots.len()];
        self.in_each_database(|node| {
            let counts = node.count_keys_in_selected_database(slots)?;
            totals.iter_mut().zip(counts).for_each(|(total, count)| *total += count);
            Ok(())
        })?;
        Ok(totals)
    }

    fn in_each_database(&mut self, mut visit: impl FnMut(&mut Node) -> Result<(), CliError>) -> Result<(), CliError> {
        for db in self.databases().map_err(|text| self.fatal_error(&text))? {
            self.select(db).map_err(|text| self.fatal_error(&text))?;
            visit(self)?;
        }
        Ok(())
    }
}
