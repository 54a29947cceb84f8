//! Parsing of redis-cli's command-line options.
//!
//! The caller passes in the relevant environment settings.
//!
//! Invariants: an unknown option is rejected with an error that names it.
//!
//! Counterpart in C Redis: `parseOptions`, `parseEnv`.

use std::time::Duration;

use redstart_base::quote;

use super::cluster::ClusterOptions;
use super::escape::Charset;
use super::format::{Output, Style};
use super::source_options::SourceOptions;
use super::stdio::eprint_line;
use super::undo::UndoOptions;
use crate::connection::Server;

/// The operating mode selected by the options.
#[derive(Clone, Debug, PartialEq)]
pub enum Mode {
    Command,
    Eval(Vec<u8>),
    /// `--cluster`, with its subcommand and the subcommand's arguments.
    Cluster(Vec<Vec<u8>>),
    Compare,
    Migrate,
    /// `--restore-from`, with the names of the files.
    Restore(Vec<Vec<u8>>),
    Undo,
    Scan,
    Pipe,
    /// Saves an RDB snapshot to `file`. If `functions` is true, it contains only the functions.
    Snapshot {
        file: Vec<u8>,
        functions: bool,
    },
    Replica,
    Stat,
    Latency,
    LatencyHistory,
    LatencySpectrum,
    IntrinsicLatency(u64),
    BigKeys,
    /// `--memkeys`, with the SAMPLES argument for MEMORY USAGE.
    MemoryKeys(Option<i64>),
    HotKeys,
    /// `--keystats`, with the SAMPLES argument for MEMORY USAGE.
    KeyStats(Option<i64>),
    LruTest(u64),
}

/// The mode of the Lua debugger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DebugMode {
    /// `--ldb`: the script runs in a fork and its changes are discarded. The server keeps serving clients.
    Forked,
    /// `--ldb-sync-mode`: the script changes the real dataset and blocks the server.
    Sync,
}

/// The protocol version to request from the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Use the server's default, without sending HELLO.
    ServerDefault,
    Resp2,
    Resp3,
    /// RESP3, unless the server does not support it.
    Resp3IfSupported,
}

pub struct Options {
    /// The version of redis-cli.
    pub version: String,
    pub server: Server,
    pub protocol: Protocol,
    pub output: Output,
    pub style: Style,
    pub show_pushes: bool,
    /// How often to run the command. A negative value repeats forever.
    pub repeat: i64,
    pub interval_us: u64,
    pub follow_redirects: bool,
    pub exit_on_error: bool,
    pub verbose: bool,
    pub quoted_input: bool,
    pub last_from_stdin: bool,
    pub tag_from_stdin: Option<Vec<u8>>,
    pub ask_password: bool,
    pub warn_about_password: bool,
    pub pattern: Option<Vec<u8>>,
    /// The COUNT argument of SCAN. The next field, `cursor`, is the SCAN cursor to start from.
    pub scan_count: Option<i64>,
    pub cursor: Option<Vec<u8>>,
    /// The number of largest keys that `--keystats` lists.
    pub top: usize,
    /// Whether `--latency-dist` uses greyscale.
    pub monochrome: bool,
    pub pipe_timeout_s: u64,
    pub mode: Mode,
    /// The debugger mode. Only valid with `Mode::Eval`.
    pub debugging: Option<DebugMode>,
    pub cluster: ClusterOptions,
    pub source: SourceOptions,
    pub undo: UndoOptions,
    /// The command and its arguments.
    pub args: Vec<Vec<u8>>,
}

/// A reason to exit while parsing the options, such as `--help` or a usage error.
#[derive(Debug, PartialEq, Eq)]
pub enum EarlyExit {
    Usage,
    Version,
    /// Prints only what Redis prints, because Pacemaker takes the last word of `redis-cli -v` as the version.
    RedisVersion,
    Error(String),
}

fn usage_error<T>(text: impl Into<String>) -> Result<T, EarlyExit> {
    Err(EarlyExit::Error(text.into()))
}

impl Options {
    /// Returns the default options. `terminal` is true if standard output is a terminal. `password` comes from the
    /// environment.
    pub fn new(terminal: bool, password: Option<Vec<u8>>) -> Options {
        Options {
            version: String::new(),
            server: Server::new(password),
            protocol: Protocol::ServerDefault,
            output: if terminal { Output::Standard } else { Output::Raw },
            style: Style { element: b"\n".to_vec(), reply: b"\n".to_vec(), charset: Charset::Ascii },
            show_pushes: terminal,
            repeat: 1,
            interval_us: 0,
            follow_redirects: false,
            exit_on_error: false,
            verbose: false,
            quoted_input: false,
            last_from_stdin: false,
            tag_from_stdin: None,
            ask_password: false,
            warn_about_password: false,
            pattern: None,
            scan_count: None,
            cursor: None,
            top: 10,
            monochrome: false,
            pipe_timeout_s: 30,
            mode: Mode::Command,
            debugging: None,
            cluster: ClusterOptions::default(),
            source: SourceOptions::default(),
            undo: UndoOptions::default(),
            args: Vec::new(),
        }
    }

    /// Parses the arguments that follow the program name.
    pub fn parse(mut self, argv: &[Vec<u8>]) -> Result<Options, EarlyExit> {
        let (mut rest, mut quiet) = (argv, false);
        while let [first, following @ ..] = rest {
            let name = String::from_utf8_lossy(first).into_owned();
            if name == "--no-auth-warning" {
                quiet = true;
            } else if name == "--cluster-weight" && !following.is_empty() {
                let count = self.cluster.parse_weights(following).map_err(EarlyExit::Error)?;
                rest = &following[count..];
                continue;
            } else if !self.parse_flag(&name)? {
                match following.first() {
                    Some(value) if self.parse_value_option(&name, value)? => {
                        rest = &following[1..];
                        continue;
                    }
                    // After `--cluster`, words that are not options are arguments of its subcommand. After
                    // `--restore-from`, they are further files.
                    _ if !name.starts_with('-') && matches!(self.mode, Mode::Cluster(_) | Mode::Restore(_)) => {
                        if let Mode::Cluster(words) | Mode::Restore(words) = &mut self.mode {
                            words.push(first.clone());
                        }
                    }
                    _ if !name.starts_with('-') && self.mode == Mode::Undo => {
                        self.undo.selection.push(("--undo".to_owned(), first.clone()));
                    }
                    _ if name == "-h" => return Err(EarlyExit::Usage),
                    _ if name.starts_with('-') => {
                        // The rest may be a password.
                        let name =
                            name.split_once('=').map_or_else(|| name.to_string(), |(name, _)| format!("{name}=..."));
                        return usage_error(format!("Unrecognized option or bad number of args for: '{name}'"));
                    }
                    _ => break,
                }
            }
            rest = following;
        }
        self.args = rest.to_vec();
        self.warn_about_password &= !quiet;
        if matches!(self.mode, Mode::Restore(_)) {
            self.validate_restore(argv)?;
        }
        self.finish_undo(argv).or_else(usage_error)?;
        self.validate()
    }

    /// Refuses options that would make `--restore-from` select other keys than the user expects.
    fn validate_restore(&self, argv: &[Vec<u8>]) -> Result<(), EarlyExit> {
        let count = |name: &str| argv.iter().filter(|arg| *arg == name.as_bytes()).count();
        if count("-n") > 0 || self.server.login.database != 0 {
            return usage_error("Each key is restored into its own database. Use --source-db to choose one.");
        }
        if count("--pattern") + count("--quoted-pattern") > 1 || count("--source-db") > 1 {
            return usage_error("Option --restore-from takes one pattern and one database. Run it once for each.");
        }
        Ok(())
    }

    /// Checks options that exclude or require each other.
    fn validate(mut self) -> Result<Options, EarlyExit> {
        self.server.check().map_err(EarlyExit::Error)?;
        if self.server.socket.is_some() && self.follow_redirects {
            return usage_error("Options -c and -s are mutually exclusive.");
        }
        if self.last_from_stdin && self.tag_from_stdin.is_some() {
            return usage_error("Options -x and -X are mutually exclusive.");
        }
        if self.source.follow && self.mode != Mode::Migrate {
            return usage_error("Option --follow requires --migrate-from.");
        }
        if self.source.follow && self.source.cutover {
            return usage_error("Options --follow and --cutover are mutually exclusive.");
        }
        if self.source.cutover && self.mode != Mode::Migrate {
            return usage_error("Option --cutover requires --migrate-from.");
        }
        let has_database = self.source.database.is_some() || self.source.all_databases;
        let has_restore_option = self.source.replace || self.source.dry_run && self.mode != Mode::Undo || has_database;
        if has_restore_option && !matches!(self.mode, Mode::Restore(_)) {
            return usage_error("Options --replace, --dry-run and --source-db require --restore-from.");
        }
        if !self.source.accepted.is_empty() && !matches!(self.mode, Mode::Migrate | Mode::Restore(_)) {
            return usage_error("Option --accept requires --migrate-from or --restore-from.");
        }
        if self.source.strict && !matches!(self.mode, Mode::Restore(_)) {
            return usage_error("Option --strict requires --restore-from.");
        }
        if self.debugging.is_some() {
            if !matches!(self.mode, Mode::Eval(_)) {
                return usage_error(
                    "Options --ldb and --ldb-sync-mode require --eval.\nTry redis-cli --help for more information.",
                );
            }
            self.output = Output::Standard;
        }
        Ok(self)
    }

    /// Applies an option without a value. Returns false if `name` is not such an option.
    fn parse_flag(&mut self, name: &str) -> Result<bool, EarlyExit> {
        match name {
            "--help" => return Err(EarlyExit::Usage),
            "-v" => return Err(EarlyExit::RedisVersion),
            "--version" => return Err(EarlyExit::Version),
            "-x" => self.last_from_stdin = true,
            "-c" => self.follow_redirects = true,
            "-e" => self.exit_on_error = true,
            "-2" | "-3" => {
                let (wanted, other) =
                    if name == "-2" { (Protocol::Resp2, Protocol::Resp3) } else { (Protocol::Resp3, Protocol::Resp2) };
                if self.protocol == other {
                    return usage_error("Options -2 and -3 are mutually exclusive.");
                }
                self.protocol = wanted;
            }
            "--askpass" => self.ask_password = true,
            "--raw" => self.output = Output::Raw,
            "--no-raw" => (self.output, self.style.charset) = (Output::Standard, Charset::Ascii),
            "--csv" => self.output = Output::Csv,
            "--json" | "--quoted-json" => {
                self.output = if name == "--json" { Output::Json } else { Output::QuotedJson };
                if self.protocol == Protocol::ServerDefault {
                    self.protocol = Protocol::Resp3IfSupported;
                }
            }
            "--quoted-input" => self.quoted_input = true,
            "--verbose" => self.verbose = true,
            "--latency" => self.mode = Mode::Latency,
            "--latency-history" => self.mode = Mode::LatencyHistory,
            "--latency-dist" => self.mode = Mode::LatencySpectrum,
            "--mono" => self.monochrome = true,
            "--replica" | "--slave" => self.mode = Mode::Replica,
            "--undo" => self.mode = Mode::Undo,
            "--yes" => self.undo.yes = true,
            "--stat" => self.mode = Mode::Stat,
            "--scan" => self.mode = Mode::Scan,
            "--pipe" => self.mode = Mode::Pipe,
            "--bigkeys" => self.mode = Mode::BigKeys,
            "--memkeys" => self.mode = Mode::MemoryKeys(None),
            "--hotkeys" => self.mode = Mode::HotKeys,
            "--keystats" => self.mode = Mode::KeyStats(None),
            "-4" | "-6" => self.server.connect_options.v6_first = Some(name == "-6"),
            "--mptcp" => self.server.connect_options.multipath = true,
            "--ldb" => self.debugging = self.debugging.or(Some(DebugMode::Forked)),
            "--ldb-sync-mode" => self.debugging = Some(DebugMode::Sync),
            _ if self.server.tls.flag(name) || self.source.parse_flag(name) => {}
            _ => return Ok(self.cluster.parse_flag(name)),
        }
        Ok(true)
    }

    /// Applies an option with a value. Returns false if `name` is not such an option.
    fn parse_value_option(&mut self, name: &str, value: &[u8]) -> Result<bool, EarlyExit> {
        let server = if name == "--pass" { "-a" } else { name };
        if let Some(taken) = self.server.option(server, value) {
            taken.map_err(EarlyExit::Error)?;
            self.warn_about_password |= server == "-a" || (server == "-u" && value.contains(&b'@'));
            return Ok(true);
        }
        match name {
            "-X" => self.tag_from_stdin = Some(value.to_vec()),
            "-r" => self.repeat = parse_int(value),
            "-i" => self.interval_us = (parse_float(value) * 1e6) as u64,
            "-n" => self.server.login.database = parse_int(value),
            "-d" => self.style.element = value.to_vec(),
            "-D" => self.style.reply = value.to_vec(),
            "--show-pushes" => match value.first().map(u8::to_ascii_lowercase) {
                Some(b'y') => self.show_pushes = true,
                Some(b'n') => self.show_pushes = false,
                _ => {
                    let value = String::from_utf8_lossy(value);
                    eprint_line(format_args!("Unknown --show-pushes value '{value}' (valid: '[y]es', '[n]o')"));
                }
            },
            "--pattern" => self.pattern = Some(value.to_vec()),
            "--quoted-pattern" => match unquoted(value) {
                Some(pattern) => self.pattern = Some(pattern),
                None => return usage_error("Invalid quoted string specified for --quoted-pattern."),
            },
            "--cluster" => self.mode = Mode::Cluster(vec![value.to_vec()]),
            "--compare" => self.set_source(Mode::Compare, value)?,
            "--migrate-from" => self.set_source(Mode::Migrate, value)?,
            "--restore-from" => match &mut self.mode {
                _ if value.starts_with(b"--") => return Ok(false),
                Mode::Restore(files) => files.push(value.to_vec()),
                mode => *mode = Mode::Restore(vec![value.to_vec()]),
            },
            "--from" | "--until" | "--command" => self.undo.selection.push((name.to_owned(), value.to_vec())),
            "--eval" => self.mode = Mode::Eval(value.to_vec()),
            "--rdb" | "--functions-rdb" => {
                self.mode = Mode::Snapshot { file: value.to_vec(), functions: name == "--functions-rdb" };
            }
            "--pipe-timeout" => self.pipe_timeout_s = u64::try_from(parse_int(value)).unwrap_or(0),
            "--memkeys-samples" => self.mode = Mode::MemoryKeys(Some(parse_int(value))),
            "--keystats-samples" => self.mode = Mode::KeyStats(Some(parse_int(value))),
            "--count" => self.scan_count = Some(parse_int(value)),
            "--cursor" => self.cursor = Some(value.to_vec()),
            "--top" => self.top = usize::try_from(parse_int(value)).unwrap_or(0),
            "-t" => {
                let limit = str::from_utf8(value).ok().and_then(|text| text.parse().ok());
                let limit = limit.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
                let Some(limit) = limit else { return usage_error("Invalid connection timeout for -t.") };
                self.server.connect_options.timeout = Some(limit).filter(|limit| !limit.is_zero());
            }
            "--lru-test" => self.mode = Mode::LruTest(u64::try_from(parse_int(value)).unwrap_or(0)),
            "--intrinsic-latency" => self.mode = Mode::IntrinsicLatency(u64::try_from(parse_int(value)).unwrap_or(0)),
            _ if self.source.parse_value_option(name, value).map_err(EarlyExit::Error)? => {}
            _ => return Ok(self.cluster.parse_value_option(name, value)),
        }
        Ok(true)
    }

    fn set_source(&mut self, mode: Mode, uri: &[u8]) -> Result<(), EarlyExit> {
        self.mode = mode;
        self.warn_about_password |= uri.contains(&b'@');
        self.source.server.option("-u", uri).unwrap_or(Ok(())).map_err(EarlyExit::Error)
    }
}

/// Unquotes a single quoted argument. Text that does not start with a quote is returned unchanged.
pub fn unquoted(text: &[u8]) -> Option<Vec<u8>> {
    if !matches!(text, [b'"' | b'\'', ..]) {
        return Some(text.to_vec());
    }
    let mut args = quote::split_args(text)?;
    args.pop().filter(|_| args.is_empty())
}

/// Parses a leading integer like C's `atoi`, returning 0 if there is none.
pub fn parse_int(text: &[u8]) -> i64 {
    let text = text.trim_ascii_start();
    let signs = usize::from(matches!(text, [b'-' | b'+', ..]));
    let digits = text[signs..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    std::str::from_utf8(&text[..signs + digits]).ok().and_then(|text| text.parse().ok()).unwrap_or(0)
}

pub fn parse_float(text: &[u8]) -> f64 {
    std::str::from_utf8(text).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Options, EarlyExit> {
        let args: Vec<Vec<u8>> = line.split(' ').map(|arg| arg.as_bytes().to_vec()).collect();
        Options::new(false, None).parse(&args)
    }

    #[test]
    fn options_end_where_the_command_begins() {
        let options = parsed("-p 7 -r -1 -i 0.5 -n 3x --json set -x --raw").expect("good options");
        assert_eq!((options.server.port, options.repeat, options.interval_us), (7, -1, 500_000));
        assert_eq!((options.server.login.database, options.protocol), (3, Protocol::Resp3IfSupported));
        assert_eq!(options.args, [b"set".as_slice(), b"-x", b"--raw"]);
    }

    #[test]
    fn invalid_options_give_specific_errors() {
        for (line, words) in [
            ("--foo", "Unrecognized option or bad number of args for: '--foo'"),
            ("--pass=secret", "Unrecognized option or bad number of args for: '--pass=...'"),
            ("-X", "Unrecognized option or bad number of args for: '-X'"),
            ("-x -X tag", "Options -x and -X are mutually exclusive."),
            ("-c -s /run/s", "Options -c and -s are mutually exclusive."),
            ("-2 -3", "Options -2 and -3 are mutually exclusive."),
            ("--quoted-pattern \"a", "Invalid quoted string specified for --quoted-pattern."),
            ("-p 65536", "Invalid server port."),
            ("-t -1", "Invalid connection timeout for -t."),
            ("--mptcp -s /run/s", "Options --mptcp is only supported by TCP."),
        ] {
            assert_eq!(parsed(line).err(), Some(EarlyExit::Error(words.to_owned())), "{line}");
        }
        assert_eq!(parsed("-h").err(), Some(EarlyExit::Usage));
        assert!(parsed("--tls --cacert ca.crt ping").expect("good options").server.tls.enabled);
    }

    #[test]
    fn unquoted_accepts_exactly_one_argument() {
        assert_eq!(unquoted(b"\"\\x41 b\"").as_deref(), Some(b"A b".as_slice()));
        assert_eq!(unquoted(b"a \"b").as_deref(), Some(b"a \"b".as_slice()));
        assert_eq!((unquoted(b"\"a\" \"b\""), unquoted(b"'a")), (None, None));
    }
}
