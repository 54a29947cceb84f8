//! Types of configuration values: enumerations, bit sets and small structs.
//!
//! Every value that is more than a number or a string has a type here, with the value names that Redis uses.
//!
//! Invariants: `Choice::NAMES` lists the names in the same order as Redis' error message. If two names map to one
//! value, the first is printed.
//!
//! Counterpart in C Redis: `configEnum`, `struct saveparam`, `clientBufferLimitsConfig`, `NOTIFY_*`.

use redstart_base::float::DoubleFormat;
use redstart_base::ids::RunId;

/// An enumeration whose values are configured by name.
pub trait Choice: Copy + PartialEq + Sized + 'static {
    const NAMES: &'static [(&'static str, Self)];

    /// Returns the value named `name`, ignoring case.
    fn parse(name: &[u8]) -> Option<Self> {
        let found = Self::NAMES.iter().find(|(known, _)| known.as_bytes().eq_ignore_ascii_case(name))?;
        Some(found.1)
    }

    /// Returns the name that CONFIG GET prints.
    fn name(self) -> &'static str {
        let found = Self::NAMES.iter().find(|(_, value)| *value == self);
        found.expect("every value of a choice has a name").0
    }

    /// Returns all value names of this enumeration, for an error message. `_value` is used only to infer the type.
    fn names_like(_value: Self) -> Vec<&'static str> {
        Self::NAMES.iter().map(|(name, _)| *name).collect()
    }
}

/// Implements `Choice` from a list of names.
macro_rules! choice {
    ($type:ident: $($name:literal => $value:ident),+ $(,)?) => {
        impl Choice for $type {
            const NAMES: &'static [(&'static str, $type)] = &[$(($name, $type::$value)),+];
        }
    };
}

/// `maxmemory-policy`: which keys are evicted when `maxmemory` is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaxmemoryPolicy {
    VolatileLru,
    VolatileLfu,
    VolatileRandom,
    VolatileTtl,
    VolatileLrm,
    AllkeysLru,
    AllkeysLfu,
    AllkeysRandom,
    AllkeysLrm,
    Noeviction,
}
choice!(MaxmemoryPolicy: "volatile-lru" => VolatileLru, "volatile-lfu" => VolatileLfu,
    "volatile-random" => VolatileRandom, "volatile-ttl" => VolatileTtl, "volatile-lrm" => VolatileLrm,
    "allkeys-lru" => AllkeysLru, "allkeys-lfu" => AllkeysLfu, "allkeys-random" => AllkeysRandom,
    "allkeys-lrm" => AllkeysLrm, "noeviction" => Noeviction);

impl MaxmemoryPolicy {
    /// Returns true for the LFU policies, which track access frequency instead of the last access time.
    pub fn is_lfu(self) -> bool {
        matches!(self, MaxmemoryPolicy::VolatileLfu | MaxmemoryPolicy::AllkeysLfu)
    }

    /// Returns true for the LRU and LRM policies, which evict by idle time.
    pub fn is_lru(self) -> bool {
        matches!(self, MaxmemoryPolicy::VolatileLru | MaxmemoryPolicy::AllkeysLru) || self.is_lrm()
    }

    /// Returns true for the LRM policies, under which only a modification resets a key's idle time.
    pub fn is_lrm(self) -> bool {
        matches!(self, MaxmemoryPolicy::VolatileLrm | MaxmemoryPolicy::AllkeysLrm)
    }
}

/// `loglevel`, ordered from most to least verbose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
    /// Disables logging. Added in Redis 7.2.
    Nothing,
}
choice!(LogLevel: "debug" => Debug, "verbose" => Verbose, "notice" => Notice, "warning" => Warning,
    "nothing" => Nothing);

/// `log-format`: the layout of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Legacy,
    Logfmt,
    Json,
}
choice!(LogFormat: "legacy" => Legacy, "logfmt" => Logfmt, "json" => Json);

/// `log-timestamp-format`: how a log line shows its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogTimestampFormat {
    Legacy,
    Iso8601,
    Milliseconds,
}
choice!(LogTimestampFormat: "legacy" => Legacy, "iso8601" => Iso8601, "milliseconds" => Milliseconds);

/// `supervised`: which service manager is notified of the server's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supervised {
    Upstart,
    Systemd,
    Auto,
    No,
}
choice!(Supervised: "upstart" => Upstart, "systemd" => Systemd, "auto" => Auto, "no" => No);

/// `appendfsync`: when the AOF is fsynced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendFsync {
    Everysec,
    Always,
    No,
}
choice!(AppendFsync: "everysec" => Everysec, "always" => Always, "no" => No);

/// `syslog-facility`: the facility under which messages are sent to syslog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyslogFacility {
    User,
    Local0,
    Local1,
    Local2,
    Local3,
    Local4,
    Local5,
    Local6,
    Local7,
}
choice!(SyslogFacility: "user" => User, "local0" => Local0, "local1" => Local1, "local2" => Local2,
    "local3" => Local3, "local4" => Local4, "local5" => Local5, "local6" => Local6, "local7" => Local7);

/// `repl-diskless-load`: whether a replica reads the master's data set straight from the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplDisklessLoad {
    Disabled,
    OnEmptyDb,
    Swapdb,
}
choice!(ReplDisklessLoad: "disabled" => Disabled, "on-empty-db" => OnEmptyDb, "swapdb" => Swapdb);

/// `tls-auth-clients`: whether clients must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsAuthClients {
    No,
    Yes,
    Optional,
}
choice!(TlsAuthClients: "no" => No, "yes" => Yes, "optional" => Optional);

/// `cluster-bus-port-protected-mode`: whether the cluster bus refuses plain links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusProtection {
    No,
    Yes,
    /// Once all nodes have proved the password.
    Auto,
}
choice!(BusProtection: "no" => No, "yes" => Yes, "auto" => Auto);

/// `tls-auth-clients-user`: which certificate field is used to authenticate a client as an ACL user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsAuthClientsUser {
    Off,
    CommonName,
    Uri,
}
choice!(TlsAuthClientsUser: "off" => Off, "CN" => CommonName, "URI" => Uri);

/// `oom-score-adj`: whether and how the server adjusts its score for the kernel's OOM killer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OomScoreAdj {
    No,
    Relative,
    Absolute,
}
choice!(OomScoreAdj: "no" => No, "yes" => Relative, "relative" => Relative, "absolute" => Absolute);

/// `acl-pubsub-default`: which channels a new user may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclPubsubDefault {
    Allchannels,
    Resetchannels,
}
choice!(AclPubsubDefault: "allchannels" => Allchannels, "resetchannels" => Resetchannels);

/// `sanitize-dump-payload`: when RESTORE payloads and RDB files get deep validation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SanitizeDumpPayload {
    No,
    Yes,
    Clients,
}
choice!(SanitizeDumpPayload: "no" => No, "yes" => Yes, "clients" => Clients);

/// `enable-debug-command` and similar directives: which clients may perform a dangerous action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtectedAction {
    No,
    Yes,
    Local,
}
choice!(ProtectedAction: "no" => No, "yes" => Yes, "local" => Local);

impl ProtectedAction {
    /// Returns true if the client may perform the action. `is_local` returns whether the client connects from this
    /// machine.
    pub fn allows(self, is_local: impl FnOnce() -> bool) -> bool {
        self == ProtectedAction::Yes || (self == ProtectedAction::Local && is_local())
    }
}

/// `cluster-preferred-endpoint-type`: the kind of address used in redirections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterEndpointType {
    Ip,
    Hostname,
    UnknownEndpoint,
}
choice!(ClusterEndpointType: "ip" => Ip, "hostname" => Hostname, "unknown-endpoint" => UnknownEndpoint);

/// `cluster-voters`: the nodes that decide whether a master has failed and elect its replacement. Redstart extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterVoters {
    /// The voters are the masters that own slots. If there are fewer than three such masters, the cluster chooses the
    /// voting nodes automatically.
    Auto,
    Masters,
    Nodes(Vec<RunId>),
}

/// `propagation-error-behavior`: what happens when a command from the master or the AOF fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PropagationErrorBehavior {
    Ignore,
    Panic,
    PanicOnReplicas,
}
choice!(PropagationErrorBehavior: "ignore" => Ignore, "panic" => Panic, "panic-on-replicas" => PanicOnReplicas);

/// `config-obsolete`: how obsolete directives are handled. Redstart extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigObsolete {
    Refuse,
    Warn,
    Silent,
}
choice!(ConfigObsolete: "refuse" => Refuse, "warn" => Warn, "silent" => Silent);

/// `compat-version`: the Redis release that clients are to see, in the reported version, the format of doubles and the
/// wording of errors. Redstart extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompatVersion {
    /// Like `Redis70`, but errors say "slave" instead of "replica".
    Redis3,
    /// The default: behaves like Redis 7.0 and reports 7.4.0.
    Redis70,
    Redis80,
    Redis88,
}
choice!(CompatVersion: "3.0" => Redis3, "7.0" => Redis70, "8.0" => Redis80, "8.8" => Redis88);

impl CompatVersion {
    pub fn is_redis_8(self) -> bool {
        matches!(self, CompatVersion::Redis80 | CompatVersion::Redis88)
    }

    /// Returns the Redis version that is reported to clients.
    pub const fn reported(self) -> &'static str {
        match self {
            CompatVersion::Redis3 | CompatVersion::Redis70 => "7.4.0",
            CompatVersion::Redis80 => "8.0.0",
            CompatVersion::Redis88 => "8.8.0",
        }
    }

    pub fn doubles(self) -> DoubleFormat {
        match self {
            CompatVersion::Redis3 | CompatVersion::Redis70 => DoubleFormat::SeventeenDigits,
            CompatVersion::Redis80 | CompatVersion::Redis88 => DoubleFormat::Short,
        }
    }
}

/// One save point: a snapshot after `seconds` when at least `changes` keys have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavePoint {
    pub seconds: u64,
    pub changes: u64,
}

/// The `client-output-buffer-limit` of one client class. 0 means no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputLimit {
    pub hard: u64,
    pub soft: u64,
    pub soft_seconds: u64,
}

/// The client classes that have an output buffer limit, in the order of `Config::client_output_buffer_limit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientClass {
    Normal,
    Replica,
    Pubsub,
}

impl ClientClass {
    pub(crate) const ALL: [ClientClass; 3] = [ClientClass::Normal, ClientClass::Replica, ClientClass::Pubsub];

    /// Returns the index of this class in `Config::client_output_buffer_limit`.
    pub fn index(self) -> usize {
        self as usize
    }

    /// Returns the name that CONFIG GET prints.
    pub(crate) fn name(self) -> &'static str {
        ["normal", "slave", "pubsub"][self.index()]
    }

    /// Parses a class name. Returns `None` for `master`, which is a client class but has no limit.
    pub(crate) fn parse(name: &[u8]) -> Option<ClientClass> {
        if name.eq_ignore_ascii_case(b"replica") {
            return Some(ClientClass::Replica);
        }
        ClientClass::ALL.into_iter().find(|class| class.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// The master address set by `replicaof`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MasterAddr {
    pub host: String,
    pub port: u16,
}

/// `notify-keyspace-events`: the classes of event that are published, and on which channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NotifyFlags(u32);

bitflags::bitflags! {
    impl NotifyFlags: u32 {
        const KEYSPACE = 1 << 0;
        const KEYEVENT = 1 << 1;
        const GENERIC = 1 << 2;
        const STRING = 1 << 3;
        const LIST = 1 << 4;
        const SET = 1 << 5;
        const HASH = 1 << 6;
        const ZSET = 1 << 7;
        const EXPIRED = 1 << 8;
        const EVICTED = 1 << 9;
        const STREAM = 1 << 10;
        /// The `keymiss` event, for a read of a missing key. Not part of [`NotifyFlags::ALL`].
        const KEY_MISS = 1 << 11;
        const ARRAY = 1 << 12;
        const MODULE = 1 << 13;
        /// The `new` event, for the creation of a key. Not part of [`NotifyFlags::ALL`].
        const NEW = 1 << 14;
        /// The events for the replacement of a whole value. Not part of [`NotifyFlags::ALL`].
        const OVERWRITTEN = 1 << 15;
        const TYPE_CHANGED = 1 << 16;
        /// The channels whose messages name the affected fields of a hash.
        const SUBKEYSPACE = 1 << 17;
        const SUBKEYEVENT = 1 << 18;
        const SUBKEYSPACE_ITEM = 1 << 19;
        const SUBKEYSPACE_EVENT = 1 << 20;
        const SUBKEY_CHANNELS = 0b1111 << 17;
        /// The event classes selected by the letter `A`.
        const ALL = 0b0011_0111_1111_1100;
    }
}

impl NotifyFlags {
    pub(crate) const NONE: NotifyFlags = NotifyFlags::empty();

    /// The letters of the event classes, in the order in which CONFIG GET prints them. They are omitted when it prints
    /// `A`.
    const MEMBERS: [(u8, NotifyFlags); 11] = [
        (b'g', NotifyFlags::GENERIC),
        (b'$', NotifyFlags::STRING),
        (b'l', NotifyFlags::LIST),
        (b's', NotifyFlags::SET),
        (b'h', NotifyFlags::HASH),
        (b'z', NotifyFlags::ZSET),
        (b'x', NotifyFlags::EXPIRED),
        (b'e', NotifyFlags::EVICTED),
        (b't', NotifyFlags::STREAM),
        (b'd', NotifyFlags::MODULE),
        (b'a', NotifyFlags::ARRAY),
    ];
    const OTHERS: [(u8, NotifyFlags); 10] = [
        (b'n', NotifyFlags::NEW),
        (b'o', NotifyFlags::OVERWRITTEN),
        (b'c', NotifyFlags::TYPE_CHANGED),
        (b'K', NotifyFlags::KEYSPACE),
        (b'E', NotifyFlags::KEYEVENT),
        (b'm', NotifyFlags::KEY_MISS),
        (b'S', NotifyFlags::SUBKEYSPACE),
        (b'T', NotifyFlags::SUBKEYEVENT),
        (b'I', NotifyFlags::SUBKEYSPACE_ITEM),
        (b'V', NotifyFlags::SUBKEYSPACE_EVENT),
    ];

    pub(crate) fn with(self, other: NotifyFlags) -> NotifyFlags {
        self.union(other)
    }

    /// Parses a string of flag letters. Returns `None` if a letter is unknown.
    pub(crate) fn parse(letters: &[u8]) -> Option<NotifyFlags> {
        letters.iter().try_fold(NotifyFlags::NONE, |flags, &letter| {
            if letter == b'A' {
                return Some(flags.with(NotifyFlags::ALL));
            }
            let mut known = NotifyFlags::MEMBERS.iter().chain(&NotifyFlags::OTHERS);
            known.find(|(name, _)| *name == letter).map(|(_, flag)| flags.with(*flag))
        })
    }

    /// Returns the flag letters as CONFIG GET prints them.
    pub(crate) fn letters(self) -> String {
        let pick = |&(letter, flag): &(u8, NotifyFlags)| self.contains(flag).then_some(char::from(letter));
        let mut text: String = if self.contains(NotifyFlags::ALL) {
            "A".to_owned()
        } else {
            NotifyFlags::MEMBERS.iter().filter_map(pick).collect()
        };
        text.extend(NotifyFlags::OTHERS.iter().filter_map(pick));
        text
    }
}

/// `shutdown-on-sigint` and `shutdown-on-sigterm`: the SHUTDOWN options to use when the signal arrives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownFlags {
    pub save: bool,
    pub nosave: bool,
    pub now: bool,
    pub force: bool,
    pub safe: bool,
    pub failover: bool,
}

impl ShutdownFlags {
    /// The accepted flag names, in the order in which CONFIG GET prints them.
    pub(crate) const NAMES: [&'static str; 7] = ["default", "save", "nosave", "now", "force", "safe", "failover"];

    /// Parses and combines the flags in `words`. Returns `None` if `words` is empty or contains an unknown flag.
    pub(crate) fn parse<W: AsRef<[u8]>>(words: &[W]) -> Option<ShutdownFlags> {
        let mut flags = ShutdownFlags::default();
        for word in words {
            let known = |name: &&str| name.as_bytes().eq_ignore_ascii_case(word.as_ref());
            match *ShutdownFlags::NAMES.iter().find(|name| known(name))? {
                "save" => flags.save = true,
                "nosave" => flags.nosave = true,
                "now" => flags.now = true,
                "force" => flags.force = true,
                "safe" => flags.safe = true,
                "failover" => flags.failover = true,
                _ => {}
            }
        }
        (!words.is_empty()).then_some(flags)
    }

    /// Returns the flags as CONFIG GET prints them.
    pub(crate) fn text(self) -> String {
        let set = [self.save, self.nosave, self.now, self.force, self.safe, self.failover];
        let words: Vec<&str> =
            ShutdownFlags::NAMES[1..].iter().zip(set).filter(|(_, on)| *on).map(|(n, _)| *n).collect();
        if words.is_empty() { ShutdownFlags::NAMES[0].to_owned() } else { words.join(" ") }
    }
}

/// The location and text of a configuration line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The file name, or `parse::ARGUMENTS` or `parse::STDIN`.
    pub source: String,
    /// The 1-based line number, or 0 if there is no specific line.
    pub line: u32,
    /// The text of the line, trimmed.
    pub text: String,
}

/// A line that is stored for another subsystem to interpret (`user`, `rename-command`, `loadmodule`, `sentinel` or a
/// module parameter). `words` holds the arguments after the directive name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawDirective {
    pub words: Vec<Vec<u8>>,
    pub origin: Origin,
}
