//! `Unlisted`, the aliases and dictionaries of the source's search indexes, which no command lists.
//!
//! The snapshot and the replication stream give their names. Their present state is then read from the source.
//!
//! Counterpart in C Redis: none.

use std::collections::BTreeSet;

use crate::cli::deployment::{Failure, Node, Pair, bytes_of};

#[derive(Default)]
pub struct Unlisted {
    /// The names that the source has used. It may have deleted them since.
    aliases: BTreeSet<Vec<u8>>,
    dictionaries: BTreeSet<Vec<u8>>,
}

impl Unlisted {
    /// Records the alias or dictionary `name` if `command` can create one.
    pub fn record(&mut self, command: &[u8], name: &[u8]) {
        let command = String::from_utf8_lossy(command).to_ascii_lowercase();
        if command.contains("aliasadd") || command.contains("aliasupdate") {
            self.aliases.insert(name.to_vec());
        } else if command.contains("dictadd") {
            self.dictionaries.insert(name.to_vec());
        }
    }

    /// Gives each master of the target the source's state. Both sides must have selected database 0, and the target
    /// must have the indexes. It uses only commands that do not count as the writes of another client.
    pub fn copy(&self, pair: &mut Pair<'_>) -> Result<(), Failure> {
        for alias in &self.aliases {
            let found = pair.source.masters.iter_mut().find_map(|node| index_of(node, alias).transpose());
            let index = found.transpose()?;
            for node in &mut pair.target.masters {
                let present = index_of(node, alias)?;
                if present != index {
                    if present.is_some() {
                        node.call(&[b"FT._ALIASDELIFX", alias])?;
                    }
                    // The target lacks an index that is newer than this copy. The stream then causes another one.
                    if let Some(index) = &index
                        && index_of(node, index)?.is_some()
                    {
                        node.call(&[b"FT._ALIASADDIFNX", alias, index])?;
                    }
                }
            }
        }
        for name in &self.dictionaries {
            let mut wanted = BTreeSet::new();
            for node in &mut pair.source.masters {
                wanted.extend(words_of(node, name)?);
            }
            for node in &mut pair.target.masters {
                let found = words_of(node, name)?;
                for (command, words) in [(b"_FT.DICTADD", &wanted - &found), (b"_FT.DICTDEL", &found - &wanted)] {
                    if !words.is_empty() {
                        let mut args: Vec<&[u8]> = vec![command, name];
                        args.extend(words.iter().map(Vec::as_slice));
                        node.call(&args)?;
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the name of the index that has this name or alias.
fn index_of(node: &mut Node, name: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
    Ok(node.try_call(&[b"FT.INFO", name])?.field("index_name").map(bytes_of))
}

fn words_of(node: &mut Node, dictionary: &[u8]) -> Result<BTreeSet<Vec<u8>>, Failure> {
    let reply = node.try_call(&[b"FT.DICTDUMP", dictionary])?;
    // Redis Stack replies with this error for a dictionary that does not exist.
    if reply.error().is_some_and(|text| text.starts_with(b"could not open dict")) {
        return Ok(BTreeSet::new());
    }
    Ok(node.accept(b"FT.DICTDUMP", reply)?.elements().iter().map(bytes_of).collect())
}
