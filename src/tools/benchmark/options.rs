//! The command line of redis-benchmark.
//!
//! Invariants: an invalid value is rejected before any connection is made. In contrast, Redis's tool uses the leading
//! digits of an invalid number, or zero.
//!
//! Counterpart in C Redis: `parseOptions`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use super::fuzz::{Extras, LogLevel};
use super::topology::NodeSelection;
use crate::connection::Server;
use crate::tls;

pub const THREADS_MAX: usize = 500;
const SIZE_MAX: usize = 1 << 30;
const USAGE: &str = include_str!("usage.txt");

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    Blocks,
    Quiet,
    Csv,
    Json,
}

#[derive(Clone)]
pub struct Options {
    pub server: Server,
    /// The second server, given with `--vs`.
    pub versus: Option<Server>,
    pub clients: usize,
    /// The number of requests per test; `None` without `-n`.
    pub requests: Option<u64>,
    /// The length of each test in seconds. `warmup` is the number of unmeasured seconds before it.
    pub duration: Option<f64>,
    pub warmup: f64,
    pub size: usize,
    pub threads: usize,
    pub cluster: bool,
    /// Which cluster nodes receive load (`--rfr`).
    pub selection: NodeSelection,
    pub tracking: bool,
    pub keepalive: bool,
    pub range: Option<u64>,
    /// Whether the numbers in keys are sequential instead of random.
    pub sequential: bool,
    pub pipeline: usize,
    pub rate: Option<f64>,
    pub seed: Option<u64>,
    pub digits: usize,
    pub output: Output,
    pub forever: bool,
    pub idle: bool,
    /// Whether to send random commands instead of running the tests.
    pub is_fuzzing: bool,
    pub fuzz: Extras,
    pub fuzz_log_level: LogLevel,
    pub tests: Option<Vec<String>>,
    /// The number of functions in the `function_load` library. `function_keys` is the number of keys per FCALL.
    pub functions: usize,
    pub function_keys: usize,
    pub last_from_stdin: bool,
    /// A custom command to run instead of the built-in tests.
    pub command: Vec<Vec<u8>>,
}

/// An early exit from option parsing: the text for standard output and standard error, and the exit code.
#[derive(Debug, PartialEq, Eq)]
pub struct EarlyExit {
    pub out: String,
    pub error: String,
    pub code: i32,
}

impl From<String> for EarlyExit {
    fn from(error: String) -> EarlyExit {
        EarlyExit { out: String::new(), error: format!("{error}\n"), code: 1 }
    }
}

impl Options {
    pub fn new(password: Option<Vec<u8>>) -> Options {
        Options {
            server: Server::new(password),
            versus: None,
            clients: 50,
            requests: None,
            duration: None,
            warmup: 0.0,
            size: 3,
            threads: 0,
            cluster: false,
            selection: NodeSelection::Masters,
            tracking: false,
            keepalive: true,
            range: None,
            sequential: false,
            pipeline: 1,
            rate: None,
            seed: None,
            digits: 3,
            output: Output::Blocks,
            forever: false,
            idle: false,
            is_fuzzing: false,
            fuzz: Extras::default(),
            fuzz_log_level: LogLevel::Info,
            tests: None,
            functions: 10,
            function_keys: 1,
            last_from_stdin: false,
            command: Vec::new(),
        }
    }

    /// Parses the arguments after the program name. `password` is the value of `REDISCLI_AUTH`.
    pub fn parse(args: &[OsString], password: Option<Vec<u8>>, version: &str) -> Result<Options, EarlyExit> {
        let mut options = Options::new(password);
        // `--vs` is resolved last, because the second server inherits credentials from options that may follow it.
        let mut versus = None;
        let mut rest = args.iter().map(|arg| arg.as_bytes());
        while let Some(arg) = rest.next() {
            let name = String::from_utf8_lossy(arg);
            if name == "--" {
                options.command = rest.map(<[u8]>::to_vec).collect();
                break;
            }
            if !name.starts_with('-') {
                options.command = std::iter::once(arg).chain(rest).map(<[u8]>::to_vec).collect();
                break;
            }
            match &*name {
                "--help" => return Err(EarlyExit { out: USAGE.to_owned(), error: String::new(), code: 0 }),
                "-v" | "--version" => {
                    let out = crate::version_line("redis-benchmark", version);
                    return Err(EarlyExit { out, error: String::new(), code: 0 });
                }
                _ if options.server.tls.flag(&name) => continue,
                _ if options.apply_flag(&name) => continue,
                _ => {}
            }
            let invalid = || {
                let out = format!("Invalid option \"{name}\" or option argument missing\n\n{USAGE}");
                EarlyExit { out, error: String::new(), code: 1 }
            };
            let value = if takes_value(&name) { rest.next() } else { None }.ok_or_else(invalid)?;
            if name == "--vs" {
                versus = Some(value);
            } else {
                options.apply_value(&name, value)?;
            }
        }
        options.versus = versus.map(|address| second_server(&options.server, address)).transpose()?;
        options.check()
    }

    /// Applies an option that takes no value. Returns false if `name` is not such an option.
    fn apply_flag(&mut self, name: &str) -> bool {
        match name {
            "-3" => self.server.login.resp3 = true,
            "--mptcp" => self.server.connect_options.multipath = true,
            "--cluster" => self.cluster = true,
            "--enable-tracking" => self.tracking = true,
            "-q" if self.output == Output::Blocks => self.output = Output::Quiet,
            "-q" => {}
            "--csv" => self.output = Output::Csv,
            "--json" => self.output = Output::Json,
            "--sequential" => self.sequential = true,
            "-l" => self.forever = true,
            "-I" => self.idle = true,
            "--fuzz" => self.is_fuzzing = true,
            "-x" => self.last_from_stdin = true,
            "-e" => {
                eprintln!("WARNING: -e option has no effect. An error reply always ends the benchmark.");
            }
            _ => return false,
        }
        true
    }

    fn apply_value(&mut self, name: &str, apply_value: &[u8]) -> Result<(), String> {
        if let Some(done) = self.server.option(name, apply_value) {
            return done;
        }
        let text = String::from_utf8_lossy(apply_value);
        let integer =
            || text.parse::<i64>().map_err(|_| format!("Invalid value of {name}: \"{text}\" is not a number"));
        let size = || integer().map(|number| usize::try_from(number.max(1)).unwrap_or(usize::MAX));
        let seconds = || {
            let number = text.parse::<f64>().ok().filter(|number| number.is_finite() && *number > 0.0);
            number.ok_or_else(|| format!("Invalid value of {name}: \"{text}\" is not a number above 0"))
        };
        match name {
            "-c" => self.clients = size()?,
            "-n" => {
                let requests = u64::try_from(integer()?).ok().filter(|requests| *requests > 0);
                self.requests = Some(requests.ok_or("Invalid value of -n: at least one request is required")?);
            }
            "-d" => self.size = size()?.min(SIZE_MAX),
            "--dbnum" => self.server.login.database = integer()?,
            "-k" => self.keepalive = integer()? != 0,
            "-P" => self.pipeline = size()?,
            "-r" => self.range = Some(integer()?.max(0) as u64),
            "--precision" => self.digits = integer()?.clamp(0, 4) as usize,
            "--threads" => {
                self.threads = integer()?.max(0) as usize;
                if self.threads > THREADS_MAX {
                    eprintln!("WARNING: Too many threads, limiting threads to {THREADS_MAX}.");
                    self.threads = THREADS_MAX;
                }
            }
            "-t" => self.tests = Some(text.to_ascii_lowercase().split(',').map(str::to_owned).collect()),
            "--fuzz-mode" => self.fuzz = Extras::from_names(&text)?,
            "--fuzz-loglevel" => {
                let known = || {
                    format!("Invalid value of --fuzz-loglevel: \"{text}\" is not one of none, error, info and debug")
                };
                self.fuzz_log_level = LogLevel::from_name(&text).ok_or_else(known)?;
            }
            "--num-functions" => self.functions = size()?,
            "--num-keys-in-fcall" => self.function_keys = integer()?.max(0) as usize,
            "--rps" => self.rate = Some(seconds()?),
            "--duration" => self.duration = Some(seconds()?),
            "--warmup" => self.warmup = seconds()?,
            "--rfr" => {
                let known = || format!("Invalid value of --rfr: \"{text}\" is not one of no, yes and all");
                self.selection = NodeSelection::from_name(&text).ok_or_else(known)?;
            }
            "--seed" => self.seed = Some(integer()? as u64),
            _ => unreachable!("takes_value accepts no other option"),
        }
        Ok(())
    }

    fn check(self) -> Result<Options, EarlyExit> {
        std::iter::once(&self.server).chain(&self.versus).try_for_each(Server::check)?;
        let conflicts = [
            (self.selection != NodeSelection::Masters && !self.cluster, "--rfr requires --cluster"),
            (self.versus.is_some() && self.cluster, "--vs compares two servers, not clusters"),
            (self.versus.is_some() && (self.idle || self.is_fuzzing), "--vs cannot be combined with -I or --fuzz"),
            (
                self.last_from_stdin && self.command.is_empty(),
                "-x requires a command; it reads the command's last argument",
            ),
        ];
        match conflicts.iter().find(|(wrong, _)| *wrong) {
            Some((_, words)) => Err((*words).to_owned().into()),
            None => Ok(self),
        }
    }
}

fn takes_value(name: &str) -> bool {
    const NAMES: &str = "-h -p -s -a --user -u -c -n -d --dbnum -k -P -r --precision --threads -t --rps --duration \
                         --warmup --seed --rfr --num-functions --num-keys-in-fcall --fuzz-mode \
                         --fuzz-loglevel --vs";
    NAMES.split(' ').chain(tls::VALUE_OPTIONS).any(|known| known == name)
}

/// Parses the value of `--vs`: `HOST:PORT`, a socket path or a URI. Other settings are copied from `first`.
fn second_server(first: &Server, address: &[u8]) -> Result<Server, String> {
    let mut server = Server { socket: None, ..first.clone() };
    let text = String::from_utf8_lossy(address);
    if text.contains("://") {
        server.option("-u", address).unwrap_or(Ok(()))?;
    } else if text.contains('/') {
        server.socket = Some(text.as_ref().into());
    } else {
        let (host, port) = text.rsplit_once(':').ok_or("Invalid value of --vs: HOST:PORT is expected")?;
        server.option("-p", port.as_bytes()).unwrap_or(Ok(()))?;
        host.trim_matches(['[', ']']).clone_into(&mut server.host);
    }
    Ok(server)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, EarlyExit> {
        let args: Vec<OsString> = line.split_ascii_whitespace().map(OsString::from).collect();
        Options::parse(&args, None, "7.0.15")
    }

    #[test]
    fn options_end_where_a_command_begins() {
        let options = parse("-n 10 -P 4 -r 9 -q -t SET,get lpush -q x").unwrap_or_else(|stop| panic!("{stop:?}"));
        assert_eq!((options.requests, options.pipeline, options.range), (Some(10), 4, Some(9)));
        assert_eq!(
            (options.output, options.command),
            (Output::Quiet, vec![b"lpush".into(), b"-q".into(), b"x".into()])
        );
        assert_eq!(options.tests.unwrap(), ["set", "get"]);
        let options = parse("-c 0 -d -5 -P 0 --precision 9 --csv -q").unwrap_or_else(|stop| panic!("{stop:?}"));
        assert_eq!((options.clients, options.size, options.pipeline, options.digits), (1, 1, 1, 4));
        assert_eq!(options.output, Output::Csv);
    }

    #[test]
    fn vs_server_inherits_credentials() {
        let versus = |line: &str| parse(line).unwrap_or_else(|stop| panic!("{stop:?}")).versus.unwrap();
        let server = versus("--vs [::1]:7 -a pw");
        assert_eq!(
            (server.endpoint().to_string(), server.login.password),
            ("[::1]:7".to_owned(), Some(b"pw".to_vec()))
        );
        assert_eq!(versus("--vs /run/s").endpoint().to_string(), "/run/s");
        assert_eq!(versus("-s /run/s --vs redis://h:8").endpoint().to_string(), "h:8");
    }

    #[test]
    fn invalid_options_are_reported() {
        for (line, words) in [
            ("-n ten", "Invalid value of -n: \"ten\" is not a number\n"),
            ("-n 0", "Invalid value of -n: at least one request is required\n"),
            ("--rps -1", "Invalid value of --rps: \"-1\" is not a number above 0\n"),
            ("-p 70000", "Invalid server port.\n"),
            ("--vs here", "Invalid value of --vs: HOST:PORT is expected\n"),
            ("-x", "-x requires a command; it reads the command's last argument\n"),
        ] {
            let stop = parse(line).err().unwrap();
            assert_eq!((stop.error.as_str(), stop.code), (words, 1), "{line}");
        }
        assert!(parse("--tls --cacert ca.crt -n 5").unwrap().server.tls.enabled);
        for line in ["-n", "--none", "-c"] {
            let stop = parse(line).err().unwrap();
            let first = format!("Invalid option \"{line}\" or option argument missing\n\nUsage: redis-benchmark ");
            assert!(stop.code == 1 && stop.out.starts_with(&first), "{stop:?}");
        }
        assert!(parse("--version").err().unwrap().out.starts_with("redis-benchmark 7.0.15 (Redstart "));
        assert_eq!(parse("-c 5 --help").err().unwrap().code, 0);
    }
}
