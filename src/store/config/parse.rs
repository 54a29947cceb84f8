//! Parser for configuration text: the file, its includes, standard input and command-line options.
//!
//! Later lines override earlier ones. The parser reports the errors of all lines, with suggestions where possible, and
//! records which line set each parameter. It performs no I/O: the caller resolves `include` lines through a callback.
//! Lines for other subsystems (`user`, `rename-command`, `loadmodule`, `sentinel`) are stored uninterpreted.
//!
//! Invariants: an invalid line changes nothing and does not stop parsing. The first `save` line from any source
//! replaces the default save points, and further lines add to them. However, the first `save` line after an included
//! file with save points replaces all of them, and `save ""` removes all of them.
//!
//! Counterpart in C Redis: `loadServerConfigFromString`, which stops at the first error.

use redstart_base::{quote, text_file};

use super::Config;
use super::directive::{ConfigError, Directive, Flags};
use super::finding::{Finding, Severity};
use super::newer;
use super::obsolete::{self, Obsolete};
use super::repair::{nearest_name, repair};
use super::table::{lookup, special};
use super::typing_errors;
use super::values::{ConfigObsolete, Origin, RawDirective};

/// The maximum nesting depth of `include` lines. Deeper nesting is assumed to be an include cycle.
const MAX_INCLUDE_DEPTH: usize = 16;

/// The name shown in place of a file name for configuration lines from the command line.
pub const ARGUMENTS: &str = "the arguments";
/// The name shown in place of a file name for configuration lines from standard input.
pub const STDIN: &str = "standard input";

const BAD_DIRECTIVE: &str = "Bad directive or wrong number of arguments";
const UNBALANCED: &str = "Unbalanced quotes in configuration line";
const NO_SENTINEL: &str = "sentinel directive while not in sentinel mode";
const START_SENTINEL: &str = "start redis-sentinel, or redis-server with --sentinel, to use this file";

/// An `include` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Include<'a> {
    /// A path, or a glob pattern if it contains `*`, `?` or `[`. A pattern may match nothing, but a path must exist.
    pub pattern: &'a str,
    /// The working directory set by the `dir` lines so far, or empty if there were none.
    pub dir: &'a str,
}

/// The callback that resolves an `include`. Returns the name and contents of each matching file in order, or an error
/// message.
pub type ReadInclude<'a> = dyn FnMut(Include<'_>) -> Result<Vec<(String, Vec<u8>)>, String> + 'a;

/// Whether the configuration is for a server or for a sentinel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Server,
    Sentinel,
}

/// Directives that a sentinel ignores because it has no dataset.
pub(crate) const DATASET_DIRECTIVES: [&str; 4] = ["save", "appendonly", "replicaof", "cluster-enabled"];

/// Returns the default configuration of a sentinel. Protected mode is off, because a sentinel must be reachable from
/// other machines.
fn sentinel_defaults() -> Config {
    Config { port: 26_379, protected_mode: false, save: Vec::new(), ..Config::default() }
}

/// Parser state that accumulates one configuration from files, standard input and the command line.
pub struct Loader {
    config: Config,
    findings: Vec<Finding>,
    origins: Vec<(&'static Directive, Origin)>,
    /// The name of each obsolete directive found, and the index of its warning in `findings`. The final severity is
    /// decided after all lines are read.
    obsolete: Vec<(&'static str, usize)>,
    mode: Mode,
    depth: usize,
    /// True from an `include` that is nested too deeply until the outermost `include` ends. No more files are read
    /// meanwhile, because a cycle through a pattern has exponentially many paths.
    is_too_deep: bool,
    /// Whether the most recent `save` line came from a file included by the text that is now being parsed.
    save_is_included: bool,
    /// False while a correction is being tried, which must not start the search for another correction.
    suggests: bool,
}

/// The result of loading a configuration.
#[derive(Clone, Debug)]
pub struct LoadedConfig {
    pub config: Config,
    /// The errors, warnings and notes: first those about single lines, in line order, then those about the whole
    /// configuration.
    pub findings: Vec<Finding>,
    /// Every line that set a parameter, in reading order. A parameter may appear more than once.
    pub origins: Vec<(&'static Directive, Origin)>,
}

impl LoadedConfig {
    /// Returns the last line that set `name`, if any.
    pub fn origin_of(&self, name: &str) -> Option<&Origin> {
        let given = self.origins.iter().rev().find(|(directive, _)| directive.name == name);
        given.map(|(_, origin)| origin)
    }
}

/// Parses the text of one file, of standard input or of the command line into `loader`. Its lines override those parsed
/// earlier.
pub fn parse_lines(text: &[u8], source: &str, loader: &mut Loader, read: &mut ReadInclude<'_>) {
    if text_file::is_utf16(text) {
        let origin = Origin { source: source.to_owned(), line: 1, text: String::new() };
        return loader.add_error(&origin, text_file::UTF16_ERROR, None);
    }
    let text = if source == ARGUMENTS { text.into() } else { text_file::normalize(text) };
    for (index, line) in text.split(|&byte| byte == b'\n').enumerate() {
        let line = text_file::trim(line);
        if line.is_empty() || line[0] == b'#' {
            continue;
        }
        let number = u32::try_from(index + 1).unwrap_or(u32::MAX);
        let text = String::from_utf8_lossy(line).into_owned();
        let origin = Origin { source: source.to_owned(), line: number, text };
        let before = loader.findings.len();
        loader.parse_line(line, origin.clone(), read);
        if let Some((reason, advice)) = typing_errors::warning(&origin.text).filter(|_| loader.findings.len() == before)
        {
            loader
                .findings
                .push(Finding::new(Severity::Warning, &origin, reason).with_suggestion(Some(advice.to_owned())));
        }
    }
}

/// Returns the errors and warnings of one trimmed line on its own, without suggestions. Included files are not read.
pub(super) fn check_line(line: &[u8]) -> Vec<Finding> {
    // Only a sentinel accepts every kind of line.
    let mut loader = Loader { suggests: false, ..Loader::new(Mode::Sentinel) };
    if !line.starts_with(b"#") {
        loader.parse_line(line, Origin::default(), &mut |_| Ok(Vec::new()));
    }
    loader.findings
}

impl Loader {
    pub fn new(mode: Mode) -> Loader {
        let (findings, origins, obsolete) = (Vec::new(), Vec::new(), Vec::new());
        let config = if mode == Mode::Sentinel { sentinel_defaults() } else { Config::default() };
        Loader {
            config,
            findings,
            origins,
            obsolete,
            mode,
            depth: 0,
            is_too_deep: false,
            save_is_included: false,
            suggests: true,
        }
    }

    /// Sets the number of bytes that a percentage in `maxmemory` refers to.
    pub fn with_available_memory(mut self, bytes: u64) -> Loader {
        self.config.available_memory = bytes;
        self
    }

    /// Turns protected mode off unless a line sets it. A sentinel has that default anyway.
    pub fn unprotected_by_default(mut self) -> Loader {
        self.config.protected_mode = false;
        self.config.protected_mode_default = false;
        self
    }

    /// Parses one line that is neither blank nor a comment.
    fn parse_line(&mut self, parse_line: &[u8], origin: Origin, read: &mut ReadInclude<'_>) {
        let Some(words) = quote::split_args(parse_line) else {
            return self.add_error(&origin, UNBALANCED, self.correction(parse_line));
        };
        let Some((name, values)) = words.split_first() else {
            return;
        };
        let obsolete = obsolete::find(name);
        if let Some(obsolete) = obsolete {
            self.record_obsolete(obsolete, &origin);
        }
        if let Some(later) = newer::find(name) {
            let value = values.join(&b' ');
            if let Err(reason) = later.set(&mut self.config, &value) {
                return self.add_error(&origin, &reason, None);
            }
            let warning = later.warning(&value).map(|text| Finding::new(Severity::Warning, &origin, text));
            return self.findings.extend(warning);
        }
        if let Some(directive) = lookup(name) {
            return match self.set_with_fallback(directive, values, &origin) {
                Ok(()) => self.origins.push((directive, origin)),
                Err(error) => {
                    self.add_error(&origin, &error.0, self.correction(parse_line).or_else(|| suggest_units(&error.0)))
                }
            };
        }
        if obsolete.is_some() {
            return;
        }
        if let Err(reason) = self.parse_other_line(&name.to_ascii_lowercase(), values, &origin, read) {
            let hint = if reason == NO_SENTINEL {
                Some(START_SENTINEL.to_owned())
            } else {
                self.correction(parse_line).or_else(|| suggest_name(name))
            };
            self.add_error(&origin, &reason, hint);
        }
    }

    /// Returns the corrected form of an invalid line, or else advice about a typing error in it.
    fn correction(&self, line: &[u8]) -> Option<String> {
        if !self.suggests {
            return None;
        }
        let advice = || typing_errors::advice(&String::from_utf8_lossy(line)).map(str::to_owned);
        repair(line).map(|repair| repair.suggestion()).or_else(advice)
    }

    fn add_error(&mut self, origin: &Origin, reason: &str, suggestion: Option<String>) {
        self.findings.push(Finding::new(Severity::Error, origin, reason).with_suggestion(suggestion));
    }

    /// Sets the directive. A value that only newer Redis or Valkey releases accept is replaced by the closest supported
    /// value, with a warning.
    fn set_with_fallback(
        &mut self,
        directive: &'static Directive,
        values: &[Vec<u8>],
        origin: &Origin,
    ) -> Result<(), ConfigError> {
        let Err(error) = self.set(directive, values) else { return Ok(()) };
        let Some((fallback, warning)) = newer::fallback_value(directive.name, values) else {
            return Err(newer::value_refusal(directive.name, values).map_or(error, ConfigError::from));
        };
        self.set(directive, &fallback).map_err(|_| error)?;
        self.findings.push(Finding::new(Severity::Warning, origin, warning));
        Ok(())
    }

    fn set(&mut self, directive: &'static Directive, values: &[Vec<u8>]) -> Result<(), ConfigError> {
        let unquoted;
        let values = match values {
            [only] if directive.has(Flags::MULTI_ARG) && !only.is_empty() => {
                unquoted = quote::split_args(only).ok_or(ConfigError::from(UNBALANCED))?;
                &unquoted
            }
            values => values,
        };
        if directive.name == "save" {
            return self.add_save_points(values);
        }
        let previous_dir = if directive.name == "dir" { self.config.dir.clone() } else { String::new() };
        directive.set(&mut self.config, values)?;
        // A relative `dir` is resolved against the previous `dir`.
        if !previous_dir.is_empty() && !self.config.dir.starts_with('/') {
            self.config.dir = format!("{previous_dir}/{}", self.config.dir);
        }
        Ok(())
    }

    fn add_save_points(&mut self, values: &[Vec<u8>]) -> Result<(), ConfigError> {
        let points = special::parse_save(values)?;
        let is_first = !self.origins.iter().any(|(directive, _)| directive.name == "save");
        let removes_all = matches!(values, [only] if only.is_empty());
        if std::mem::take(&mut self.save_is_included) || is_first || removes_all {
            self.config.save.clear();
        }
        self.config.save.extend(points);
        Ok(())
    }

    /// Handles a line that is not in the directive table, such as `include`, `user` or `sentinel`.
    fn parse_other_line(
        &mut self,
        name: &[u8],
        values: &[Vec<u8>],
        origin: &Origin,
        read: &mut ReadInclude<'_>,
    ) -> Result<(), String> {
        let kept = || RawDirective { words: values.to_vec(), origin: origin.clone() };
        match (name, values) {
            (b"include", [pattern]) => self.include(pattern, read)?,
            (b"rename-command", [_, _]) => self.config.rename_command.push(kept()),
            (b"user", [_, ..]) => self.config.user.push(kept()),
            (b"loadmodule", [_, ..]) => self.config.loadmodule.push(kept()),
            (b"sentinel", []) => {}
            (b"sentinel", _) if self.mode == Mode::Sentinel => self.config.sentinel.push(kept()),
            // Outside sentinel mode every `sentinel` line is an error for the same reason, so report only the first.
            (b"sentinel", _) if self.findings.iter().any(|finding| finding.reason == NO_SENTINEL) => {}
            (b"sentinel", _) => return Err(NO_SENTINEL.to_owned()),
            (dotted, []) if dotted.contains(&b'.') => return Err("Module config specified without value".to_owned()),
            (dotted, _) if dotted.contains(&b'.') => {
                let words = std::iter::once(name.to_vec()).chain(values.iter().cloned()).collect();
                self.config.module_parameters.push(RawDirective { words, origin: origin.clone() });
            }
            _ => return Err(BAD_DIRECTIVE.to_owned()),
        }
        Ok(())
    }

    fn include(&mut self, pattern: &[u8], read: &mut ReadInclude<'_>) -> Result<(), String> {
        if self.is_too_deep {
            return Ok(());
        }
        if self.depth == MAX_INCLUDE_DEPTH {
            self.is_too_deep = true;
            return Err(format!(
                "include is nested more than {MAX_INCLUDE_DEPTH} deep; check for a file that includes itself"
            ));
        }
        let pattern = std::str::from_utf8(pattern).map_err(|_| "the name of an included file must be UTF-8 text")?;
        let failed = |why: String| format!("Fatal error, can't open config file '{pattern}': {why}");
        let texts = read(Include { pattern, dir: &self.config.dir }).map_err(failed)?;
        let (before, save_was_included) = (self.origins.len(), std::mem::take(&mut self.save_is_included));
        self.depth += 1;
        for (name, text) in texts {
            parse_lines(&text, &name, self, read);
            if self.is_too_deep {
                break;
            }
        }
        self.depth -= 1;
        self.is_too_deep &= self.depth > 0;
        let given = self.origins[before..].iter().map(|(directive, _)| directive);
        self.save_is_included = save_was_included || given.clone().any(|directive| directive.name == "save");
        let values = given.map(|directive| (directive.name, directive.get(&self.config)));
        self.config.included.extend(values.collect::<Vec<_>>());
        Ok(())
    }

    /// Runs the checks that are possible only after all lines have been read, and returns the loaded configuration.
    pub fn finish(mut self) -> LoadedConfig {
        self.apply_obsolete_policy();
        if self.mode == Mode::Sentinel {
            self.ignore_dataset_directives();
        }
        if self.config.cluster_enabled && self.config.replicaof.is_some() {
            let origin = self.origin_of("replicaof");
            let advice = "remove this line; a cluster node becomes a replica with CLUSTER REPLICATE. Start a former \
                          replica without its data files, or it competes with its master for the slots of their keys";
            self.add_error(&origin, "replicaof directive not allowed in cluster mode", Some(advice.to_owned()));
        }
        if let Err(reason) = super::check::require_protected_bus(&self.config) {
            let origin = self.origin_of("cluster-bus-port-protected-mode");
            let advice = "set cluster-secret or tls-cluster yes; if a firewall protects that port, set \
                          cluster-bus-port-protected-mode no";
            self.add_error(&origin, reason, Some(advice.to_owned()));
        }
        LoadedConfig { config: self.config, findings: self.findings, origins: self.origins }
    }

    /// Returns where a directive was last given.
    fn origin_of(&self, name: &str) -> Origin {
        let given = self.origins.iter().rev().find(|(directive, _)| directive.name == name);
        given.map(|(_, origin)| origin.clone()).unwrap_or_default()
    }

    /// Warns about `save`, `appendonly` and the other `DATASET_DIRECTIVES` and disables them, because a sentinel has no
    /// dataset.
    fn ignore_dataset_directives(&mut self) {
        for (directive, origin) in &self.origins {
            if DATASET_DIRECTIVES.contains(&directive.name) {
                let reason = format!("{} has no effect: a sentinel has no data set", directive.name);
                self.findings.push(Finding::new(Severity::Warning, origin, reason));
            }
        }
        self.config.save.clear();
        (self.config.appendonly, self.config.replicaof, self.config.cluster_enabled) = (false, None, false);
    }

    /// Adds a warning about an obsolete directive, unless the same directive has already been reported.
    fn record_obsolete(&mut self, obsolete: &'static Obsolete, origin: &Origin) {
        if self.obsolete.iter().any(|(name, _)| *name == obsolete.name) {
            return;
        }
        self.obsolete.push((obsolete.name, self.findings.len()));
        let finding = Finding::new(Severity::Warning, origin, obsolete.reason());
        self.findings.push(finding.with_suggestion(Some(obsolete.advice.to_owned())));
    }

    /// Keeps, escalates or drops the warnings about obsolete directives, according to `config-obsolete`.
    fn apply_obsolete_policy(&mut self) {
        match self.config.config_obsolete {
            ConfigObsolete::Warn => {}
            ConfigObsolete::Refuse => {
                for (_, index) in &self.obsolete {
                    self.findings[*index].severity = Severity::Error;
                }
            }
            ConfigObsolete::Silent => {
                let silenced: Vec<usize> = self.obsolete.iter().map(|(_, index)| *index).collect();
                let mut index = 0..;
                self.findings.retain(|_| !silenced.contains(&index.next().expect("the range is infinite")));
            }
        }
    }
}

/// Lists the units if `reason` is the error for an invalid memory size.
fn suggest_units(reason: &str) -> Option<String> {
    let units = || "units are b, k, kb, m, mb, g and gb; k is 1000 bytes, kb is 1024".to_owned();
    reason.starts_with("argument must be a memory").then(units)
}

/// Suggests the most similar directive if `name` is unknown.
fn suggest_name(name: &[u8]) -> Option<String> {
    let known = nearest_name(name)?;
    let differs = !known.as_bytes().eq_ignore_ascii_case(name);
    differs.then(|| format!("there is no directive '{}', did you mean: {known}", String::from_utf8_lossy(name)))
}

#[cfg(test)]
mod tests;
