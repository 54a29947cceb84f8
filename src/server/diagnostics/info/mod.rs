//! Generates the INFO report, section by section.
//!
//! `SECTIONS` defines the sections and their order. The long ones have their own files. Counters are kept by their
//! subsystems and are only named and formatted here.
//!
//! Invariants: an empty section still has its header. Lines end in `\r\n`, and a blank line separates sections. A field
//! is zero only if that is accurate, as it is for features that this release lacks.
//!
//! Counterpart in C Redis: `genRedisInfoString`.

mod commandstats;
mod memory;
mod persistence;
mod process;
mod replication;
mod sentinel;
mod stats;
mod tls;
mod writer;

pub use writer::InfoWriter;

use redstart_modules::state::State;
use redstart_store::call::ClientRef;
use redstart_store::config::module::Module;

use crate::Server;
use crate::startup::RestartRole;

struct Section {
    /// The section name that clients pass to INFO.
    name: &'static str,
    /// An alternative name that also selects this section.
    alias: &'static str,
    title: &'static str,
    /// True if INFO without arguments includes this section.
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
    Section { alias: "module_list", ..section("modules", "Modules", modules) },
    Section { default: false, ..section("commandstats", "Commandstats", commandstats::commands) },
    section("errorstats", "Errorstats", commandstats::errors),
    Section { default: false, ..section("latencystats", "Latencystats", commandstats::latencies) },
    section("cluster", "Cluster", replication::cluster),
    section("keyspace", "Keyspace", stats::keyspace),
];

/// The INFO sections in sentinel mode. INFO without arguments includes all of them.
const SENTINEL_SECTIONS: [Section; 5] = [
    section("server", "Server", process::server),
    section("clients", "Clients", process::clients),
    section("stats", "Stats", stats::write),
    section("cpu", "CPU", process::cpu),
    section("sentinel", "Sentinel", sentinel::write),
];

fn modules(_: &Server, out: &mut InfoWriter) {
    for Module { name, version, .. } in redstart_store::config::module::all() {
        out.line("module", format_args!("name={name},ver={version},api=1,filters=0,usedby=[],using=[],options=[]"));
    }
}

fn restart(srv: &Server, out: &mut InfoWriter) {
    let (role, file) = match srv.identity.config_sources.restart_role() {
        RestartRole::Master => ("master", None),
        RestartRole::Replica(file) => ("slave", file),
        RestartRole::Unknown => ("unknown", None),
    };
    out.lines(&[("restart_role", &role), ("restart_replicaof_file", &file.unwrap_or_default())]);
}

/// Returns the requested sections in table order, or the default sections if none is requested. Unknown names are
/// ignored. `reader` is the client that gets the report.
pub fn generate<'a>(
    srv: &Server,
    requested: impl Iterator<Item = &'a [u8]> + Clone,
    reader: Option<ClientRef>,
) -> Vec<u8> {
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
    // Only its name selects a module's section, so that `all` and `everything` have the sections of Redis 7.0.
    for section in State::INFO.iter().filter(|section| srv.sentinel.is_none() && names(section.title)) {
        out.section(section.title);
        for (name, value) in (section.fields)(&srv.subscribers.modules) {
            out.line(name, format_args!("{value}"));
        }
    }
    if srv.sentinel.is_none() && (names("hotkeys") || (srv.diagnostics.hotkeys.is_some() && (all || default))) {
        out.section("Hotkeys");
        srv.diagnostics.hotkeys.iter().for_each(|session| session.write_info(&mut out));
    }
    // Only its name selects this section, because it reads files.
    if srv.sentinel.is_none() && names("restart") {
        out.section("Restart");
        restart(srv, &mut out);
    }
    // Only its name selects this section, because it can be long. Its keys and clients are those of the slow log.
    if names("stalls") {
        out.section("Stalls");
        let shows_clients = reader.is_some_and(|reader| srv.may_read_slow_log(reader));
        srv.diagnostics.stalls.write_info(shows_clients, &mut out);
    }
    // Omit the `tls` section if no certificate is configured.
    if !srv.tls.certificates.is_empty() && (all || default || names("tls")) {
        out.section("TLS");
        tls::write(srv, &mut out);
    }
    out.finish()
}
