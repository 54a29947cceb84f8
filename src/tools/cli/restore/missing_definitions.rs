//! Decides which of the snapshots' definitions the target lacks, and restores or reports them.
//!
//! Invariants: a definition that the target has is never changed. A master creates each one in a transaction, so that
//! an interrupted run leaves no index with only some of its fields.
//!
//! Counterpart in C Redis: none.

use crate::cli::cluster::output;
use crate::cli::definitions::{self, Class, Command, Definitions};
use crate::cli::deployment::{Deployment, Failure, Node};
use crate::cli::options::Options;
use crate::cli::reply::Reply;

/// A text index can take this many times the memory of its documents.
const INDEX_MEMORY_FACTOR: u64 = 8;
const ADD_ALIAS: &[u8] = b"FT._ALIASADDIFNX";

impl Definitions {
    /// Names the definitions that the target lacks, for a restore that does not create them.
    pub fn warn_of_missing(&self, options: &Options, target: &mut Deployment<'_>) -> Result<(), Failure> {
        for (class, name) in self.commands.keys() {
            let state = match class.masters_without(name, target) {
                Ok(masters) if masters.is_empty() => continue,
                Ok(_) => "lacks",
                Err(Failure::Fatal(_)) => "may lack",
                Err(failure) => return Err(failure),
            };
            output::warn(format!(
                "Warning: the target {state} the {} {}. Only a restore of database 0 without --pattern creates it.",
                class.name(),
                options.style.charset.quoted(name)
            ));
        }
        Ok(())
    }

    pub fn remove_index_or_alias(&mut self, name: &[u8]) {
        self.commands.remove(&(Class::Index, name.to_vec()));
        self.commands.values_mut().for_each(|all| all.retain(|command| command[0] != ADD_ALIAS || command[1] != name));
    }

    /// Forgets the definitions that the target has. Those that it refuses to list stay, so that their restore fails.
    pub fn keep_only_missing(&mut self, target: &mut Deployment<'_>) -> Result<(), Failure> {
        // An application may have created an index again without its alias, or have given the alias to another index.
        let is_alias = |command: &mut Command| command[0] == ADD_ALIAS;
        let aliases: Vec<Command> = self.commands.values_mut().flat_map(|all| all.extract_if(.., is_alias)).collect();
        self.commands.extend(aliases.into_iter().map(|command| ((Class::Alias, command[1].clone()), vec![command])));
        for (class, name) in self.commands.keys().cloned().collect::<Vec<_>>() {
            match class.masters_without(&name, target) {
                Ok(masters) if masters.is_empty() => _ = self.commands.remove(&(class, name)),
                Ok(_) | Err(Failure::Fatal(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        Ok(())
    }

    /// Creates the definitions that the target lacks. Returns the number of those that it refuses.
    pub fn restore_missing(&self, options: &Options, target: &mut Deployment<'_>) -> Result<u64, Failure> {
        let mut refused = 0;
        for ((class, name), commands) in &self.commands {
            let subject = format!("the {} {}", class.name(), options.style.charset.quoted(name));
            let outcome = class.masters_without(name, target).and_then(|mut masters| {
                if *class == Class::Index && !options.source.allow_eviction {
                    masters.iter_mut().try_for_each(|node| check_index_memory(node))?;
                }
                if options.source.dry_run && !masters.is_empty() {
                    output::line(format!("Would restore {subject}."));
                } else if !masters.is_empty() {
                    masters.into_iter().try_for_each(|node| create_in_transaction(node, commands))?;
                    output::line(format!("Restored {subject}."));
                }
                Ok(())
            });
            match outcome {
                // The keys matter more, so the restore goes on.
                Err(Failure::Fatal(reason)) => {
                    output::warn(format!("failed: {subject}: {reason}"));
                    refused += 1;
                }
                outcome => outcome?,
            }
        }
        Ok(refused)
    }
}

impl Class {
    /// Returns the masters on which the definition must be created.
    fn masters_without<'a>(self, name: &[u8], target: &'a mut Deployment<'_>) -> Result<Vec<&'a mut Node>, Failure> {
        let mut lacking = Vec::new();
        for node in &mut target.masters {
            if !self.exists(name, node)? {
                lacking.push(node);
            } else if self != Class::Library {
                // The masters share these definitions, so creating one would replace it on all of them.
                return Ok(Vec::new());
            }
        }
        Ok(lacking)
    }

    fn exists(self, name: &[u8], node: &mut Node) -> Result<bool, Failure> {
        let is_name = |reply: &Reply| reply.text() == Some(name);
        Ok(match self {
            Class::Library => {
                let libraries = node.call(&[b"FUNCTION", b"LIST", b"LIBRARYNAME", name])?;
                libraries.elements().iter().filter_map(|library| library.field("library_name")).any(is_name)
            }
            // Only FT.INFO finds an alias of this name.
            Class::Index | Class::Alias => {
                node.call(&[b"FT._LIST"])?.elements().iter().any(is_name)
                    || node.try_call(&[b"FT.INFO", name])?.error().is_none()
            }
            Class::Dictionary => !node.try_call(&[b"FT.DICTDUMP", name])?.elements().is_empty(),
        })
    }
}

/// Fails if indexing the keys that a master already has could make it evict keys or reject writes.
fn check_index_memory(node: &mut Node) -> Result<(), Failure> {
    let info = node.info("default")?;
    let has_keys = info.databases().any(|(db, _)| db == 0);
    if has_keys && info.free_memory() / INDEX_MEMORY_FACTOR < info.number("used_memory_dataset") {
        return Err(Failure::Fatal(format!(
            "Indexing the existing keys may bring {} to its maxmemory. Raise that limit, or use --allow-eviction.",
            node.name
        )));
    }
    Ok(())
}

fn create_in_transaction(node: &mut Node, commands: &[Command]) -> Result<(), Failure> {
    node.call(&[b"MULTI"])?;
    let refusal = definitions::create(node, commands)?;
    let results = node.try_call(&[b"EXEC"])?;
    let mut replies = refusal.iter().chain(results.elements()).chain([&results]);
    replies.try_for_each(|reply| node.accept(&commands[0][0], reply.clone()).map(drop))
}
