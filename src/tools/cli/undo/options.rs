//! The options of `--undo`, and the commands that it prints.

use redstart_store::config::fix::shell_word;

use crate::cli::cluster::nodes::split_addr;
use crate::cli::options::{Mode, Options};
use crate::connection::Endpoint;

#[derive(Default)]
pub struct UndoOptions {
    /// The names and values of `--undo`, `--from`, `--until` and `--command`. The worker interprets them.
    pub selection: Vec<(String, Vec<u8>)>,
    pub yes: bool,
    /// True for `--cluster undo`.
    pub(super) all_shards: bool,
    /// The options of this run for TLS and the login, each after a space.
    login_options: String,
}

impl UndoOptions {
    pub(super) fn values(&self, wanted: &str) -> impl Iterator<Item = &[u8]> {
        self.selection.iter().filter(move |(name, _)| name == wanted).map(|(_, value)| &value[..])
    }

    pub(super) fn is_listing(&self) -> bool {
        self.selection.iter().all(|(name, _)| name == "--command")
    }

    pub(super) fn is_presync_copy(&self) -> bool {
        self.values("--undo").any(|word| word == b"presync")
    }

    pub(super) fn is_sync(&self) -> bool {
        self.is_presync_copy() || self.values("--undo").any(|word| word.starts_with(b"sync-"))
    }

    /// Returns an undo without a selection that connects to `endpoint` as this run does. It never contains the password.
    pub(super) fn command_for(&self, endpoint: &Endpoint) -> String {
        let address = match endpoint {
            Endpoint::Tcp { host, port } if host == "127.0.0.1" => format!("-p {port}"),
            Endpoint::Tcp { host, port } => format!("-h {} -p {port}", shell_word(host)),
            Endpoint::Unix(path) => format!("-s {}", shell_word(&path.to_string_lossy())),
        };
        format!("redis-cli {address}{} --undo", self.login_options)
    }

    /// Like `command_for`, for all shards of the node's cluster.
    pub(super) fn cluster_command_for(&self, endpoint: &Endpoint) -> String {
        format!("redis-cli{} --cluster undo {}", self.login_options, shell_word(&endpoint.to_string()))
    }
}

impl Options {
    /// Returns the command of this run without its selection.
    pub(super) fn undo_command(&self) -> String {
        let endpoint = self.server.endpoint();
        if self.undo.all_shards { self.undo.cluster_command_for(&endpoint) } else { self.undo.command_for(&endpoint) }
    }

    /// Applies the arguments of `--cluster undo`.
    fn parse_cluster_undo(&mut self, arguments: &[Vec<u8>]) -> Result<(), &'static str> {
        let address = String::from_utf8_lossy(arguments.first().map_or(&[], |address| address));
        let (host, port) = split_addr(&address).ok_or("--cluster undo needs the host:port of a node first.")?;
        (self.server.host, self.server.port, self.server.socket) = (host.to_owned(), port, None);
        self.mode = Mode::Undo;
        self.undo.all_shards = true;
        self.undo.selection.extend(arguments[1..].iter().map(|event| ("--undo".to_owned(), event.clone())));
        let names_flush = self.undo.selection.iter().any(|(_, value)| value.starts_with(b"flush-"));
        if names_flush || self.undo.is_sync() {
            return Err("flush-NUMBER, sync-NUMBER and presync belong to one node. Use --undo with that node.");
        }
        Ok(())
    }

    /// Refuses options that would make `--undo` select other writes than the user expects.
    pub(in crate::cli) fn finish_undo(&mut self, argv: &[Vec<u8>]) -> Result<(), &'static str> {
        if let Mode::Cluster(words) = &self.mode
            && words[0] == b"undo"
        {
            let arguments = words[1..].to_vec();
            self.parse_cluster_undo(&arguments)?;
            self.undo.yes |= argv.iter().any(|arg| arg == b"--cluster-yes");
        }
        if self.mode != Mode::Undo {
            let has_option = self.undo.yes || !self.undo.selection.is_empty();
            return if has_option {
                Err("Options --from, --until, --command and --yes require --undo.")
            } else {
                Ok(())
            };
        }
        self.undo.login_options = self.login_options(argv);
        let count = |name: &str| argv.iter().filter(|arg| *arg == name.as_bytes()).count();
        let selection = ["--undo", "--from", "--until", "--command"].map(|name| self.undo.values(name).count());
        if !matches!(selection, [1, 0, 0, 0] | [0, 1, 1, _] | [0, 0, 0, _]) {
            Err("Option --undo takes either one event, such as last-flush, or --from and --until with any --command.")
        } else if count("-n") > 0 || self.server.login.database != 0 {
            Err("Option --undo applies to all databases, and takes no database number.")
        } else if count("--pattern") + count("--quoted-pattern") > 1 {
            Err("Option --undo takes one pattern. Run it once for each.")
        } else if self.undo.yes && self.source.dry_run {
            Err("Options --dry-run and --yes are mutually exclusive.")
        } else if self.undo.yes && self.undo.is_listing() {
            Err("Option --yes needs an event, or --from and --until. --undo alone lists them.")
        } else {
            Ok(())
        }
    }

    fn login_options(&self, argv: &[Vec<u8>]) -> String {
        let has = |name: &str| argv.iter().any(|arg| arg == name.as_bytes());
        let has_password_option = self.server.login.password.is_some() && ["-a", "--pass", "-u"].into_iter().any(has);
        let mut words: Vec<&[u8]> = Vec::new();
        for (is_set, flag) in [
            (self.server.tls.enabled, "--tls"),
            (has("--insecure"), "--insecure"),
            (self.ask_password || has_password_option, "--askpass"),
        ] {
            words.extend(is_set.then_some(flag.as_bytes()));
        }
        words.extend(self.server.login.user.iter().flat_map(|user| [b"--user", &user[..]]));
        let is_tls_option =
            |pair: &&[Vec<u8>]| crate::tls::Options::default().value(&String::from_utf8_lossy(&pair[0]), &pair[1]);
        words.extend(argv.windows(2).filter(is_tls_option).flatten().map(Vec::as_slice));
        words.iter().map(|word| format!(" {}", shell_word(&String::from_utf8_lossy(word)))).collect()
    }
}
