//! Command specifications: the static metadata of each command.
//!
//! COMMAND, ACL categories, key extraction, help and the pre-execution checks are all derived from a [`Spec`]. This
//! module also provides the argument tree ([`syntax`]), the keys of a request ([`extract_keys`]) and lookup by name
//! ([`Table`]). It does not depend on handlers, the keyspace or the server, so tools can use it without linking those.
//! Each command's specification is defined above its handler, and `server::commands::specs` collects them all.
//!
//! Counterpart in C Redis: `commands/*.json` and the corresponding fields of `struct redisCommand`.

pub mod conditions;
mod getkeys;
mod keys;
pub mod names;
pub mod syntax;
pub mod table;
mod undo;

pub use keys::{Begin, Find, KeyFlags, KeySpec, extract_keys};
pub use table::Table;
pub use undo::Undo;

/// Command flags. [`Flags::NAMES`] has the names that COMMAND reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(pub u32);

macro_rules! flags {
    ($($bit:expr, $name:ident, $text:expr;)*) => {
        bitflags::bitflags! {
            impl Flags: u32 {
                $(const $name = 1 << $bit;)*
                const TOUCHES_ARBITRARY_KEYS = 1 << 20;
            }
        }
        $(pub const $name: Flags = Flags::$name;)*
        impl Flags {
            /// Each flag with its name on the wire, in the order in which COMMAND lists them.
            pub const NAMES: &'static [(Flags, &'static str)] = &[$(($name, $text)),*];
        }
    };
}

flags! {
    0, WRITE, "write";
    1, READONLY, "readonly";
    2, DENYOOM, "denyoom";
    3, ADMIN, "admin";
    4, PUBSUB, "pubsub";
    5, NOSCRIPT, "noscript";
    6, BLOCKING, "blocking";
    7, LOADING, "loading";
    8, STALE, "stale";
    9, SKIP_MONITOR, "skip_monitor";
    10, SKIP_SLOWLOG, "skip_slowlog";
    11, ASKING, "asking";
    12, FAST, "fast";
    13, NO_AUTH, "no_auth";
    14, MAY_REPLICATE, "may_replicate";
    19, NO_MANDATORY_KEYS, "no_mandatory_keys";
    15, NO_ASYNC_LOADING, "no_async_loading";
    16, NO_MULTI, "no_multi";
    18, MOVABLEKEYS, "movablekeys";
    17, ALLOW_BUSY, "allow_busy";
}

/// The command reads keys that are not among its arguments and may expire them lazily. The resulting DELs are
/// propagated without MULTI/EXEC. COMMAND does not report this flag.
pub const TOUCHES_ARBITRARY_KEYS: Flags = Flags::TOUCHES_ARBITRARY_KEYS;

impl Flags {
    pub const NONE: Flags = Flags::empty();

    pub const fn or(self, other: Flags) -> Flags {
        self.union(other)
    }

    pub const fn without(self, other: Flags) -> Flags {
        self.difference(other)
    }

    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.intersects(other)
    }
}

/// The documentation group of a command, as reported by COMMAND DOCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Generic,
    String,
    List,
    Set,
    SortedSet,
    Hash,
    PubSub,
    Transactions,
    Connection,
    Server,
    Scripting,
    HyperLogLog,
    Cluster,
    Sentinel,
    Geo,
    Stream,
    Bitmap,
    Array,
    /// The commands of all families in `src/modules/`.
    Module,
}

impl Group {
    pub fn name(self) -> &'static str {
        match self {
            Group::Generic => "generic",
            Group::String => "string",
            Group::List => "list",
            Group::Set => "set",
            Group::SortedSet => "sorted-set",
            Group::Hash => "hash",
            Group::PubSub => "pubsub",
            Group::Transactions => "transactions",
            Group::Connection => "connection",
            Group::Server => "server",
            Group::Scripting => "scripting",
            Group::HyperLogLog => "hyperloglog",
            Group::Cluster => "cluster",
            Group::Sentinel => "sentinel",
            Group::Geo => "geo",
            Group::Stream => "stream",
            Group::Bitmap => "bitmap",
            Group::Array => "array",
            Group::Module => "module",
        }
    }
}

/// A set of ACL categories.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Categories(pub u32);

bitflags::bitflags! {
    impl Categories: u32 {
        const KEYSPACE = 1 << 0;
        const READ = 1 << 1;
        const WRITE = 1 << 2;
        const SET = 1 << 3;
        const SORTEDSET = 1 << 4;
        const LIST = 1 << 5;
        const HASH = 1 << 6;
        const STRING = 1 << 7;
        const ARRAY = 1 << 8;
        const BITMAP = 1 << 9;
        const HYPERLOGLOG = 1 << 10;
        const GEO = 1 << 11;
        const STREAM = 1 << 12;
        const PUBSUB = 1 << 13;
        const ADMIN = 1 << 14;
        const FAST = 1 << 15;
        const SLOW = 1 << 16;
        const BLOCKING = 1 << 17;
        const DANGEROUS = 1 << 18;
        const CONNECTION = 1 << 19;
        const TRANSACTION = 1 << 20;
        const SCRIPTING = 1 << 21;
        const JSON = 1 << 22;
        const BLOOM = 1 << 23;
        const CUCKOO = 1 << 24;
        const CMS = 1 << 25;
        const TOPK = 1 << 26;
        const TDIGEST = 1 << 27;
        const SEARCH = 1 << 28;
        const TIMESERIES = 1 << 29;
    }
}

impl Categories {
    pub const NONE: Categories = Categories::empty();

    /// The category names, indexed by bit number.
    pub const NAMES: [&'static str; 30] = [
        "keyspace",
        "read",
        "write",
        "set",
        "sortedset",
        "list",
        "hash",
        "string",
        "array",
        "bitmap",
        "hyperloglog",
        "geo",
        "stream",
        "pubsub",
        "admin",
        "fast",
        "slow",
        "blocking",
        "dangerous",
        "connection",
        "transaction",
        "scripting",
        "json",
        "bloom",
        "cuckoo",
        "cms",
        "topk",
        "tdigest",
        "search",
        "timeseries",
    ];

    pub const fn or(self, other: Categories) -> Categories {
        self.union(other)
    }

    pub const fn has(self, other: Categories) -> bool {
        self.intersects(other)
    }

    /// Returns the names of the categories in this set.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..Categories::NAMES.len()).filter(move |bit| self.0 & (1 << bit) != 0).map(|bit| Categories::NAMES[bit])
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The lowercase name. A subcommand is named `container|name`.
    pub name: &'static str,
    /// The number of arguments, including the command name. A negative value `-n` means at least `n`.
    pub arity: i16,
    pub flags: Flags,
    pub keys: &'static [KeySpec],
    /// ACL categories in addition to those implied by the flags.
    pub acl: Categories,
    pub group: Group,
    pub since: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
    /// The argument syntax in documentation notation. The argument tree of COMMAND DOCS is parsed from this string.
    pub syntax: &'static str,
    /// Command tips for clients, such as `request_policy:all_nodes`.
    pub tips: &'static [&'static str],
    /// The releases that changed the command, each with a description of the change.
    pub history: &'static [(&'static str, &'static str)],
    /// The release that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// How `redis-cli --undo` replays the command. Every write command states it.
    pub undo: Undo,
}

impl Spec {
    pub const BASE: Spec = Spec {
        name: "",
        arity: 0,
        flags: Flags::NONE,
        keys: &[],
        acl: Categories::NONE,
        group: Group::Generic,
        since: "1.0.0",
        complexity: "",
        summary: "",
        syntax: "",
        tips: &[],
        history: &[],
        deprecated: None,
        undo: Undo::NoWrite,
    };

    /// Template for the HELP subcommand of a container command. Each use sets `name` and `since`.
    pub const HELP: Spec = Spec {
        arity: 2,
        flags: LOADING.or(STALE),
        complexity: "O(1)",
        summary: "Lists the subcommands.",
        ..Spec::BASE
    };

    /// Returns the name without the container prefix, for example `set` for `config|set`.
    pub fn short_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }

    #[inline]
    pub fn arity_fits(&self, argc: usize) -> bool {
        let (argc, arity) = (argc as i64, i64::from(self.arity));
        argc == arity || arity < 0 && argc >= -arity
    }

    /// Returns all ACL categories of the command: the explicit ones and those implied by its flags. As in
    /// Redis 8, a module command is never in `@slow`, and is in `@fast` only if `acl` says so.
    pub fn categories(&self) -> Categories {
        let mut set = self.acl;
        let is_module = self.group == Group::Module;
        let implied = [
            (WRITE, Categories::WRITE),
            (READONLY, if self.group == Group::Scripting { Categories::NONE } else { Categories::READ }),
            (ADMIN, Categories::ADMIN.or(Categories::DANGEROUS)),
            (PUBSUB, Categories::PUBSUB),
            (FAST, if is_module { Categories::NONE } else { Categories::FAST }),
            (BLOCKING, Categories::BLOCKING),
        ];
        for (flag, category) in implied {
            if self.flags.has(flag) {
                set = set.or(category);
            }
        }
        if !set.has(Categories::FAST) && !is_module {
            set = set.or(Categories::SLOW);
        }
        set
    }

    /// Returns true if the command may appear in an AOF: it modifies data, selects a database or delimits a
    /// transaction. AOF loading rejects all other commands. `is_data` is true for a command that needs only the
    /// keyspace.
    pub fn belongs_in_aof(&self, is_data: bool) -> bool {
        let frames = ["select", "multi", "exec", "discard"].contains(&self.name);
        // Redis 6.2 and earlier wrote scripts and script cache changes to the AOF verbatim.
        let scripts = ["eval", "evalsha", "script|load", "script|flush"].contains(&self.name);
        // Valkey marks the start and the end of a slot import in the AOF.
        let marks = self.name == "cluster|syncslots";
        frames || scripts || marks || is_data || self.flags.has(WRITE)
    }

    /// Returns the legacy `(first key, last key, step)` triple of COMMAND, or zeros if the command has none. With
    /// `shard_channels`, shard channels count as keys, as they do in the COMMAND reply.
    pub fn key_range(&self, shard_channels: bool) -> (i64, i64, i64) {
        let spans = self.keys.iter().filter(|k| shard_channels || !k.flags.has(KeyFlags::NOT_KEY));
        let mut range: Option<(i64, i64, i64)> = None;
        for key in spans {
            let (Begin::Index(first), Find::Range { last, step, .. }) = (key.begin, key.find) else {
                continue;
            };
            let (first, last, step) = (first as i64, last as i64, step as i64);
            let last = if last < 0 { last } else { first + last };
            range = Some(match range {
                None => (first, last, step),
                // Merge adjacent key specs into one range, such as SMOVE's two keys or BITOP's destination and sources.
                Some((f, l, s)) if l >= 0 && first == l + 1 => (f, last, s),
                Some(r) => r,
            });
        }
        range.unwrap_or((0, 0, 0))
    }
}
