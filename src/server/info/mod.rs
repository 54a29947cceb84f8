//! INFO: what the server tells of itself, section by section.
//!
//! *Duty:* [`SECTIONS`] is the order and the choice of the sections; a file for each of the long ones. Whatever
//! counter is shown is kept by its owner; here it only gets its name.
//! *Does not know:* how a request is answered (`commands/info.rs`).
//! *Invariants:* a section with no line still shows its head; lines end in `\r\n`; a blank line parts sections. A
//! zero stands only where zero is the truth: of what this release does not have, there is none.
//! *Counterpart in C Redis:* `genRedisInfoString`.

mod commandstats;
mod memory;
mod persistence;
mod process;
mod replication;
mod sentinel;
mod stats;
mod tls;
mod writer;

pub use persistence::{PersistenceStatus, persistence_status};
pub use writer::InfoWriter;

use super::Server;

struct Section {
    /// As clients ask for it.
    name: &'static str,
    /// Another name for it.
    alias: &'static str,
    title: &'static str,
    /// Part of what INFO without arguments shows.
    default: bool,
    write: fn(&Server, &mut InfoWriter),
}

const fn section(name: &'static str, title: &'static str, write: fn(&Server, &mut InfoWriter)) -> Section {
    Section { name, alias: name, title, default: true, write }
}

const SECTIONS: [Section; 13] = [
    section("server", "Server", process::server),
    section("clients", "Clients", process::clients),
    section("memory", "Memory", memory::write),
    section("persistence", "Persistence", persistence::write),
    section("stats", "Stats", stats::write),
    section("replication", "Replication", replication::write),
    section("cpu", "CPU", process::cpu),
    Section { alias: "module_list", ..section("modules", "Modules", |_, _| ()) },
    Section { default: false, ..section("commandstats", "Commandstats", commandstats::commands) },
    section("errorstats", "Errorstats", commandstats::errors),
    Section { default: false, ..section("latencystats", "Latencystats", commandstats::latencies) },
    section("cluster", "Cluster", replication::cluster),
    section("keyspace", "Keyspace", stats::keyspace),
];

/// All that a sentinel has, and all of it whenever nothing else is asked for.
const SENTINEL_SECTIONS: [Section; 5] = [
    section("server", "Server", process::server),
    section("clients", "Clients", process::clients),
    section("stats", "Stats", stats::write),
    section("cpu", "CPU", process::cpu),
    section("sentinel", "Sentinel", sentinel::write),
];

/// The sections that `asked` names, in the order of the table; those of `default` when nothing is asked for. What
/// there is not shows nothing.
pub fn generate<'a>(srv: &Server, requested: impl Iterator<Item = &'a [u8]> + Clone) -> Vec<u8> {
    let names = |word: &str| requested.clone().any(|a| a.eq_ignore_ascii_case(word.as_bytes()));
    let all = names("all") || names("everything");
    let default = names("default") || requested.clone().next().is_none();
    let mut out = InfoWriter::default();
    let sections = if srv.sentinel.is_some() { SENTINEL_SECTIONS.as_slice() } else { &SECTIONS };
    for section in sections {
        if all || (default && section.default) || names(section.name) || names(section.alias) {
            out.section(section.title);
            (section.write)(srv, &mut out);
        }
    }
    // Where nobody speaks TLS there is nothing to tell.
    if !srv.tls.certificates.is_empty() && (all || default || names("tls")) {
        out.section("TLS");
        tls::write(srv, &mut out);
    }
    out.finish()
}
