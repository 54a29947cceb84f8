//! `--check-config`, which reports whether a server would start with a given file.
//!
//! Prints all findings, corrects the file if requested, and runs the startup steps that have no externally visible
//! effects. Those steps are in `prepare`, which a real start also uses.
//!
//! Counterpart in C Redis: none.

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::Path;

use redstart_base::errors::reason;
use redstart_os::net::listener;
use redstart_os::sys::clock::Clock;
use redstart_os::sys::files::rewrite_file;
use redstart_os::sys::kernel;
use redstart_os::sys::log::{self as server_log, LogOptions};
use redstart_store::config::parse::{self, Mode};
use redstart_store::config::values::Origin;
use redstart_store::config::{Finding, Severity, check, finding, fix};

use super::{StartupConfig, conflicts, files, open, prepare, users};
use crate::cluster::check_cluster_config;
use crate::persistence::aof::Aof;

/// The permissions for the corrected configuration file, used only if the original has disappeared since it was read.
const FIXED_MODE: u32 = 0o640;

/// Runs `--check-config`: prints all problems found, writes a corrected configuration file if `repair` is set, and
/// returns the exit code.
pub fn check_config(argv: &[OsString], path: &Path, repair: bool, mode: Mode) -> i32 {
    let mut loader = match files::new_loader(mode) {
        Ok(loader) => loader,
        Err(error) => {
            eprintln!("{error}");
            return 1;
        }
    };
    let file = &path.display().to_string();
    let text = match std::fs::read(path) {
        Ok(text) => text,
        Err(error) => {
            eprintln!("{}", files::unreadable_config_error(file, &error));
            return 1;
        }
    };
    let text = if repair {
        let (fixed, changes) = fix::fix(&text, file);
        changes.iter().for_each(print_line);
        if fixed != text {
            if let Err(error) = rewrite_file(path, &fixed, FIXED_MODE) {
                eprintln!("Can't write '{file}': {}", reason(&error));
                return 1;
            }
            print_line(format_args!(
                "{file}: corrected; the old lines are kept as comments in this configuration file."
            ));
        }
        fixed
    } else {
        text
    };
    // Resolved before `finish_and_validate` changes the working directory.
    let absolute_path = files::to_absolute(path);
    parse::parse_lines(&text, file, &mut loader, &mut files::read_include);
    let source = files::finish_and_validate(loader, None, mode);
    let mut findings = source.loaded.findings.clone();
    let mut facts = machine_facts();
    if !finding::is_fatal(&findings) {
        findings.extend(dry_run_error(argv, &source, file, &mut facts));
        findings.extend(conflicts::find(&source.loaded, file, absolute_path.as_deref(), mode));
    }
    let check = if mode == Mode::Server { check::check } else { check::check_sentinel };
    findings.extend(check(&source.loaded, &facts));
    if finding::is_fatal(&findings) {
        users::name_wrong_words(&mut findings, &source.loaded.config, mode);
    } else {
        findings.extend(users::acl_file_warnings(&source.loaded.config));
    }
    findings.sort_by_key(|finding| finding.severity);
    findings.iter().for_each(print_line);
    fix::hints(&findings, mode).iter().for_each(print_line);
    let bad = finding::is_fatal(&findings);
    print_line(format_args!("{file}: {}", if bad { "not usable" } else { "usable" }));
    bad as i32
}

/// Prints a line of the report. A closed pipe, as after `| head`, changes neither the correction nor the exit code.
fn print_line(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Does a dry run of startup and returns the error that would abort it, if any. Adds the default user to `facts`.
fn dry_run_error(argv: &[OsString], source: &StartupConfig, file: &str, facts: &mut check::Facts) -> Option<Finding> {
    // Discard the log output, but keep the warnings to include in the error.
    let silent = LogOptions { file: Some("/dev/null".into()), ..LogOptions::default() };
    let prepared = server_log::init(silent).map_err(|error| error.to_string()).and_then(|()| {
        server_log::capture_warnings();
        prepare(argv, source, |_| Ok(Clock::new()))
    });
    facts.default_user = prepared.as_ref().ok().map(|srv| srv.acl.default_user_state(&srv.config));
    // The steps below only check that the `bind` addresses exist on this machine. `conflicts` reports ports that are in
    // use.
    let prepared = prepared.and_then(|srv| check_cluster_config(&srv.config).map(|()| srv));
    let tried = prepared.and_then(|srv| {
        Aof::check_single_file(&srv.config)?;
        open::check_has_endpoint(&srv.config)?;
        open::open_on_each_address(&srv.config.bind, srv.config.port, listener::try_address)?;
        open::open_on_each_address(&srv.config.bind, srv.config.tls_port, listener::try_address)?;
        open::open_on_each_address(&srv.config.metrics_bind, srv.config.metrics_port, listener::try_address)
    });
    let origin = Origin { source: file.to_owned(), ..Origin::default() };
    let reason = [server_log::take_captured_warnings(), vec![tried.err()?]].concat().join(" ");
    Some(Finding::new(Severity::Error, &origin, reason))
}

fn machine_facts() -> check::Facts {
    check::Facts {
        ram_bytes: Some(kernel::total_ram()).filter(|n| *n > 0),
        cgroup_limit_bytes: kernel::cgroup_memory_limit(),
        default_user: None,
    }
}
