//! The command line of redis-stat.
//!
//! Accepts the syntax of the redis-stat Ruby gem and that of the original C program of the same name.
//!
//! Invariants: invalid arguments are rejected before any connection is made.

use std::ffi::OsStr;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use super::check::Check;
use super::sentinel::{self, Sentinels};
use crate::connection::{Login, Server, reason};
use crate::tls;

pub const USAGE: &str = include_str!("usage.txt");
/// The default port of the web page, as in the Ruby gem.
const DEFAULT_WEB_PORT: u16 = 63790;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Table,
    Overview,
    Latency,
    Doctor,
    Keys,
    SizesOnDisk,
}

impl Mode {
    fn from_name(word: &str) -> Option<Mode> {
        Some(match word {
            "overview" => Mode::Overview,
            "latency" => Mode::Latency,
            "doctor" => Mode::Doctor,
            "keys" => Mode::Keys,
            "ondisk-size" => Mode::SizesOnDisk,
            _ => return None,
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    Table,
    Csv,
    Json,
    Prometheus,
}

/// The address of the HTTP server for browsers and Prometheus.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    pub address: SocketAddr,
    /// The host as given on the command line, which is accepted in the `Host` header.
    pub name: Option<String>,
    /// Whether to serve the web page in addition to `/metrics`.
    pub page: bool,
}

pub struct Options {
    /// The servers to monitor. Never empty.
    pub servers: Vec<Server>,
    pub cluster: bool,
    /// The sentinels that provide the server list (`--sentinel`).
    pub sentinels: Option<Sentinels>,
    pub mode: Mode,
    pub output: Output,
    /// A CSV file to write in addition to the main output.
    pub csv: Option<PathBuf>,
    pub interval: Option<Duration>,
    pub count: Option<u64>,
    pub verbose: bool,
    /// Whether to draw with Unicode characters; `None` follows the locale.
    pub unicode: Option<bool>,
    pub colour: bool,
    pub checks: Vec<Check>,
    pub listen: Option<Listen>,
    pub token_file: Option<PathBuf>,
    /// Whether to run HOTKEYS sessions for the web page (`--hotkeys`).
    pub hot_keys: bool,
    /// Whether to scan for the largest keys for the web page (`--bigkeys`).
    pub big_keys: bool,
    /// Whether to divide the keys by prefix for the web page (`--prefixes`).
    pub prefixes: bool,
    /// Whether `keys` measures every key (`--exact`).
    pub exact: bool,
    pub samples: u64,
    pub logscale: bool,
    /// Whether to measure stalls of the local machine (`--intrinsic`).
    pub intrinsic: bool,
}

/// A reason to exit right after parsing the options, such as `--help` or a usage error.
#[derive(Debug, PartialEq, Eq)]
pub enum EarlyExit {
    Usage,
    Version,
    Columns,
    Invalid(String),
}

impl From<String> for EarlyExit {
    fn from(why: String) -> EarlyExit {
        EarlyExit::Invalid(why)
    }
}

impl Options {
    /// Parses the arguments after the program name. `password` is the value of `REDISCLI_AUTH`.
    pub fn parse(args: &[Vec<u8>], password: Option<Vec<u8>>) -> Result<Options, EarlyExit> {
        let mut options = Options {
            servers: Vec::new(),
            cluster: false,
            sentinels: None,
            mode: Mode::Table,
            output: Output::Table,
            csv: None,
            interval: None,
            count: None,
            verbose: false,
            unicode: None,
            colour: true,
            checks: Vec::new(),
            listen: None,
            token_file: None,
            hot_keys: false,
            big_keys: false,
            prefixes: false,
            exact: false,
            samples: 1000,
            logscale: false,
            intrinsic: false,
        };
        let (mut base, mut hosts, mut rest) = (Server::new(password), Vec::new(), args.iter());
        let (mut is_first, mut has_type) = (true, false);
        while let Some(arg) = rest.next() {
            let text = String::from_utf8_lossy(arg);
            if text.starts_with('-') && text.len() > 1 {
                options.option(&text, arg, &mut base, &mut rest)?;
                continue;
            }
            match Mode::from_name(&text).filter(|_| is_first) {
                Some(mode) => (options.mode, has_type) = (mode, true),
                None if text == "help" && args.len() == 1 => return Err(EarlyExit::Usage),
                None if matches!(&*text, "vmstat" | "vmpage") && is_first => {
                    return Err(format!("{text}: Redis has no virtual memory feature since 2.6.").into());
                }
                None if has_type && options.legacy_keyword(&text, &mut base, &mut rest)? => {}
                None => options.positional(&text, arg, &mut hosts)?,
            }
            is_first = false;
        }
        if options.sentinels.is_some() && base.port == Server::new(None).port {
            base.port = sentinel::PORT;
        }
        for host in hosts {
            options.servers.push(server(&base, host)?);
        }
        if options.servers.is_empty() {
            options.servers.push(base.clone());
        }
        if let Some(sentinels) = &mut options.sentinels {
            (sentinels.servers, sentinels.login) = (options.servers.clone(), base.login);
        }
        options.check()
    }

    /// Applies a keyword argument of the original redis-stat, as in `overview port 6379`, where it follows the mode
    /// name. Returns false if `word` is not such a keyword.
    fn legacy_keyword<'a>(
        &mut self,
        word: &str,
        base: &mut Server,
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<bool, EarlyExit> {
        let mut value = || rest.next().ok_or_else(|| EarlyExit::Invalid(format!("{word} needs a value")));
        match word {
            "host" => base.host = String::from_utf8_lossy(value()?).into_owned(),
            "port" => base.option("-p", value()?).unwrap_or(Ok(()))?,
            "delay" => {
                let ms: f64 = parse_duration(word, &String::from_utf8_lossy(value()?))?;
                self.interval = Some(Duration::from_secs_f64(ms / 1000.0));
            }
            "samplesize" => self.samples = parse_count(word, &String::from_utf8_lossy(value()?))?,
            "logscale" => self.logscale = true,
            "help" => return Err(EarlyExit::Usage),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Applies a positional argument: the first two numbers are the interval and the count, and anything else is a
    /// host.
    fn positional<'a>(&mut self, text: &str, arg: &'a [u8], hosts: &mut Vec<&'a [u8]>) -> Result<(), EarlyExit> {
        if text.parse::<f64>().is_err() {
            hosts.push(arg);
        } else if self.interval.is_none() {
            self.interval = Some(Duration::from_secs_f64(parse_duration("the interval", text)?));
        } else if self.count.is_none() {
            self.count = Some(parse_count("the count", text)?);
        } else {
            return Err(format!("\"{text}\": extra argument after the interval and the count").into());
        }
        Ok(())
    }

    fn option<'a>(
        &mut self,
        text: &str,
        arg: &'a [u8],
        base: &mut Server,
        rest: &mut impl Iterator<Item = &'a Vec<u8>>,
    ) -> Result<(), EarlyExit> {
        // `--name=value` is the same as `--name value`. An optional value must use `=` and is never taken from the next
        // argument.
        let equals = arg.iter().position(|byte| *byte == b'=').filter(|_| text.starts_with("--"));
        let name = text.split('=').next().filter(|_| equals.is_some()).unwrap_or(text);
        let inline_value = equals.map(|at| &arg[at + 1..]);
        let inline_text = inline_value.map(|value| String::from_utf8_lossy(value).into_owned());
        match (name, inline_text) {
            ("--help", None) => return Err(EarlyExit::Usage),
            ("--version", None) => return Err(EarlyExit::Version),
            ("--columns", None) => return Err(EarlyExit::Columns),
            ("-v" | "--verbose", None) => self.verbose = true,
            ("--no-color" | "--no-colour", None) => self.colour = false,
            ("--cluster", None) => self.cluster = true,
            ("--intrinsic", None) => self.intrinsic = true,
            ("--hotkeys", None) => self.hot_keys = true,
            ("--bigkeys", None) => self.big_keys = true,
            ("--prefixes", None) => self.prefixes = true,
            ("--exact", None) => self.exact = true,
            ("--json", None) => self.output = Output::Json,
            ("--prometheus", None) => self.output = Output::Prometheus,
            ("--csv", None) => self.output = Output::Csv,
            ("--csv", Some(_)) => self.csv = inline_value.map(|path| PathBuf::from(OsStr::from_bytes(path))),
            ("--server", address) => self.listen = Some(listen(name, address.as_deref().unwrap_or(""), true)?),
            ("--daemon", None) => {
                return Err("--daemon is not supported: use a service manager or nohup to run in the background"
                    .to_owned()
                    .into());
            }
            ("--es", _) => {
                return Err("--es is not supported: have a log shipper send the output of --json to Elasticsearch"
                    .to_owned()
                    .into());
            }
            (_, None) if base.tls.flag(name) => {}
            _ if takes_value(name) => {
                let value = inline_value.or_else(|| rest.next().map(Vec::as_slice));
                let value = value.ok_or_else(|| EarlyExit::Invalid(format!("{name} needs a value")))?;
                self.value(name, value, base)?;
            }
            _ => return Err(format!("Unknown option {name}; see --help").into()),
        }
        Ok(())
    }

    fn value(&mut self, name: &str, value: &[u8], base: &mut Server) -> Result<(), EarlyExit> {
        let name = if name == "--auth" { "-a" } else { name };
        if let Some(done) = base.option(name, value) {
            return Ok(done?);
        }
        let text = String::from_utf8_lossy(value);
        match name {
            "--style" => {
                self.unicode = Some(match &*text {
                    "unicode" => true,
                    "ascii" => false,
                    _ => {
                        return Err(format!("Invalid value of --style: \"{text}\" is neither unicode nor ascii").into());
                    }
                });
            }
            "--sentinel" => {
                let (servers, name) = (Vec::new(), value.to_vec());
                self.sentinels = Some(Sentinels { servers, name, login: Login::default() });
            }
            "--check" => self.checks.push(Check::parse(&text)?),
            "--listen" => self.listen = Some(listen(name, &text, false)?),
            "--token-file" => self.token_file = Some(PathBuf::from(OsStr::from_bytes(value))),
            _ => unreachable!("takes_value accepts no other option"),
        }
        Ok(())
    }

    /// Returns true if a server admits this program by something that other local users may lack: a password, a client
    /// certificate, or the permissions of a Unix socket.
    pub fn has_credentials(&self) -> bool {
        let mut servers = self.servers.iter().chain(self.sentinels.iter().flat_map(|all| &all.servers));
        servers.any(|server| server.login.password.is_some() || server.tls.has_identity() || server.socket.is_some())
    }

    /// Returns true if the web page is served.
    pub fn has_page(&self) -> bool {
        self.listen.as_ref().is_some_and(|listen| listen.page)
    }

    fn check(self) -> Result<Options, EarlyExit> {
        let with_tls = self.servers.iter().filter(|server| server.tls.enabled).count();
        let is_table = self.mode == Mode::Table;
        let conflicts = [
            (![0, self.servers.len()].contains(&with_tls), "either all servers or none must use TLS"),
            (!self.checks.is_empty() && !is_table, "--check cannot be combined with a TYPE such as doctor"),
            (!self.checks.is_empty() && self.listen.is_some(), "--check cannot be combined with --server or --listen"),
            (
                self.output != Output::Table && !is_table,
                "--csv, --json and --prometheus cannot be combined with a TYPE such as doctor",
            ),
            (self.cluster && self.sentinels.is_some(), "--cluster and --sentinel are mutually exclusive"),
            (self.intrinsic && self.mode != Mode::Latency, "--intrinsic requires the TYPE 'latency'"),
            (self.listen.is_some() && !is_table, "--server and --listen cannot be combined with a TYPE such as doctor"),
            ((self.hot_keys || self.big_keys) && !self.has_page(), "--hotkeys and --bigkeys require --server"),
            (self.prefixes && !self.has_page(), "--prefixes requires --server; in a terminal, use the TYPE 'keys'"),
            (self.exact && self.mode != Mode::Keys, "--exact requires the TYPE 'keys'"),
        ];
        match conflicts.iter().find(|(wrong, _)| *wrong) {
            Some((_, words)) => Err((*words).to_owned().into()),
            None => Ok(self),
        }
    }
}

pub(crate) fn takes_value(name: &str) -> bool {
    const NAMES: &str = "-h -p -s -a --auth --user -u --style --sentinel --check --listen --token-file";
    NAMES.split(' ').chain(tls::VALUE_OPTIONS).any(|known| known == name)
}

/// Parses a duration, which must be above 0 and below 3e7 (about a year in seconds).
fn parse_duration(what: &str, text: &str) -> Result<f64, EarlyExit> {
    let number = text.parse::<f64>().ok().filter(|number| *number > 0.0 && *number < 3e7);
    number.ok_or_else(|| format!("Invalid value of {what}: \"{text}\" is not a time above 0").into())
}

fn parse_count(what: &str, text: &str) -> Result<u64, EarlyExit> {
    let number = text.parse::<u64>().ok().filter(|number| *number > 0);
    number.ok_or_else(|| format!("Invalid value of {what}: \"{text}\" is not a whole number above 0").into())
}

/// Parses `HOST[:PORT][/PASSWORD]`, a socket path or a URI. Missing parts are taken from `base`.
fn server(base: &Server, word: &[u8]) -> Result<Server, EarlyExit> {
    let mut server = Server { socket: None, ..base.clone() };
    if word.windows(3).any(|part| part == b"://") {
        server.option("-u", word).unwrap_or(Ok(()))?;
        return Ok(server);
    }
    if word.starts_with(b"/") || word.starts_with(b"./") {
        server.socket = Some(PathBuf::from(OsStr::from_bytes(word)));
        return Ok(server);
    }
    let (address, password) = match word.iter().position(|byte| *byte == b'/') {
        Some(slash) => (&word[..slash], Some(&word[slash + 1..])),
        None => (word, None),
    };
    if let Some(password) = password {
        server.login.password = Some(password.to_vec());
    }
    let text = String::from_utf8_lossy(address);
    let (host, port) = split_host_port(&text);
    if let Some(port) = port {
        server.option("-p", port.as_bytes()).unwrap_or(Ok(()))?;
    }
    if !host.is_empty() {
        host.clone_into(&mut server.host);
    }
    Ok(server)
}

/// Splits `text` into host and port. An IPv6 address needs brackets if a port follows.
fn split_host_port(text: &str) -> (&str, Option<&str>) {
    if let Some((host, rest)) = text.strip_prefix('[').and_then(|text| text.split_once(']')) {
        return (host, rest.strip_prefix(':'));
    }
    match text.split_once(':') {
        Some((_, port)) if port.contains(':') => (text, None),
        Some((host, port)) => (host, Some(port)),
        None => (text, None),
    }
}

/// Parses `[HOST:]PORT`. Without a host, the server listens on the loopback address only.
fn listen(option: &str, text: &str, page: bool) -> Result<Listen, EarlyExit> {
    let (host, port) = match split_host_port(text) {
        ("", port) => (None, port.unwrap_or("")),
        (port, None) if port.bytes().all(|byte| byte.is_ascii_digit()) => (None, port),
        (host, port) => (Some(host), port.unwrap_or("")),
    };
    let port = match port {
        "" if page => DEFAULT_WEB_PORT,
        port => port.parse().map_err(|_| format!("Invalid value of {option}: \"{text}\" is not [HOST:]PORT"))?,
    };
    let Some(host) = host else {
        return Ok(Listen { address: (IpAddr::V4(Ipv4Addr::LOCALHOST), port).into(), name: None, page });
    };
    let found = (host, port).to_socket_addrs().map(|mut addresses| addresses.next());
    let address = found.map_err(|error| format!("{option}: {host}: {}", reason(&error)))?;
    let address = address.ok_or_else(|| format!("{option}: {host} has no address"))?;
    Ok(Listen { address, name: Some(host.to_owned()), page })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Options, EarlyExit> {
        let args: Vec<Vec<u8>> = line.split_ascii_whitespace().map(|word| word.as_bytes().to_vec()).collect();
        Options::parse(&args, Some(b"env".to_vec()))
    }

    fn parse_ok(line: &str) -> Options {
        parse(line).unwrap_or_else(|exit| panic!("{line}: {exit:?}"))
    }

    fn addresses(options: &Options) -> String {
        options.servers.iter().map(|server| server.endpoint().to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn ruby_gem_command_line_is_accepted() {
        let options =
            parse_ok("-a pw localhost:6380 10.0.0.1/secret [::1]:7 ::1 /run/s redis://ann:x@h:8 0.5 10 -v --no-color");
        assert_eq!(addresses(&options), "localhost:6380 10.0.0.1:6379 [::1]:7 [::1]:6379 /run/s h:8");
        let password = |at: usize| options.servers[at].login.password.clone().unwrap();
        assert_eq!((password(0), password(1), password(5)), (b"pw".to_vec(), b"secret".to_vec(), b"x".to_vec()));
        assert_eq!((options.interval, options.count), (Some(Duration::from_millis(500)), Some(10)));
        assert!(options.verbose && !options.colour);
        assert_eq!(addresses(&parse_ok("1 10")), "127.0.0.1:6379");
        let options = parse_ok("--auth=a=b --csv=/tmp/x --style=ascii");
        assert_eq!(options.servers[0].login.password.as_deref(), Some(b"a=b".as_slice()));
        assert_eq!((options.csv, options.unicode, options.output), (Some("/tmp/x".into()), Some(false), Output::Table));
    }

    #[test]
    fn original_c_command_line_is_accepted() {
        let options = parse_ok("latency host db port 7000 delay 100 samplesize 50 logscale");
        assert_eq!((options.mode, addresses(&options)), (Mode::Latency, "db:7000".to_owned()));
        assert_eq!((options.interval, options.samples), (Some(Duration::from_millis(100)), 50));
        assert_eq!([parse("help").err(), parse("overview help").err()], [const { Some(EarlyExit::Usage) }; 2]);
        // A word such as `latency` selects a mode only in the first position; otherwise it is a host name.
        assert_eq!(addresses(&parse_ok("host latency")), "host:6379 latency:6379");
        assert_eq!(addresses(&parse_ok("doctor db1 db2")), "db1:6379 db2:6379");
    }

    #[test]
    fn sentinel_option_changes_default_port() {
        let options = parse_ok("--sentinel main -a pw s1 s2:5/own latency");
        let sentinels = options.sentinels.unwrap();
        assert_eq!((sentinels.name.as_slice(), sentinels.servers.len()), (b"main".as_slice(), 3));
        let addresses: Vec<String> = sentinels.servers.iter().map(|server| server.endpoint().to_string()).collect();
        assert_eq!(addresses[..2], ["s1:26379", "s2:5"]);
        assert_eq!(sentinels.servers[1].login.password.as_deref(), Some(b"own".as_slice()));
        assert_eq!(sentinels.login.password.as_deref(), Some(b"pw".as_slice()));
    }

    #[test]
    fn listen_address_defaults_to_loopback() {
        let at = |line: &str| parse_ok(line).listen.unwrap();
        assert_eq!(at("--server").address.to_string(), "127.0.0.1:63790");
        assert_eq!(at("--server=8080").address.to_string(), "127.0.0.1:8080");
        assert!(at("--server").page && !at("--listen 9121").page);
        let listen = at("--listen=0.0.0.0:9121");
        assert_eq!((listen.address.to_string().as_str(), listen.name.as_deref()), ("0.0.0.0:9121", Some("0.0.0.0")));
        assert_eq!(at("--server=[::1]").address.to_string(), "[::1]:63790");
    }

    #[test]
    fn invalid_options_are_reported() {
        for (line, words) in [
            ("--nothing", "Unknown option --nothing"),
            ("-p", "-p needs a value"),
            ("db:port", "Invalid server port."),
            ("1 2 3", "\"3\": extra argument after the interval and the count"),
            ("0", "Invalid value of the interval"),
            ("1 1.5", "Invalid value of the count"),
            ("nan", "Invalid value of the interval"),
            ("latency port", "port needs a value"),
            ("--listen", "--listen needs a value"),
            ("--listen=here:x", "Invalid value of --listen"),
            ("--style=neon", "Invalid value of --style"),
            ("--check p99", "Invalid check"),
            ("--check well latency", "--check cannot be combined with a TYPE such as doctor"),
            ("doctor --json", "--csv, --json"),
            ("--sentinel", "--sentinel needs a value"),
            ("--sentinel main --cluster", "--cluster and --sentinel are mutually exclusive"),
            ("--intrinsic", "--intrinsic requires the TYPE 'latency'"),
            ("--bigkeys --listen 1", "--hotkeys and --bigkeys require --server"),
            ("--prefixes", "--prefixes requires --server"),
            ("--exact", "--exact requires the TYPE 'keys'"),
            ("vmstat", "vmstat: Redis has no virtual memory"),
            ("--es=x", "--es is not supported"),
        ] {
            let Err(EarlyExit::Invalid(error)) = parse(line) else { panic!("{line}") };
            assert!(error.starts_with(words), "{line}: {error}");
        }
    }
}
