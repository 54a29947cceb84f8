//! [`Spec`]: what is known of a command without running it: COMMAND, ACL categories, keys, help and the gates follow
//! from it.
//!
//! *Duty:* the words of a specification, and what can be told from one: the arguments as a tree ([`syntax`]), the keys
//! of a request ([`extract_keys`]), the specification that a name means ([`Table`]). *Does not know:* handlers, replies,
//! the keyspace, the server; so a program that needs no more than this is not linked with them. Each command's own
//! specification stands above its handler; `server::specs` has them all. *Reading order:* this file, `keys`, `syntax`,
//! `table`. *Counterpart in C Redis:* `commands/*.json`, and what `struct redisCommand` has of them.

mod getkeys;
mod keys;
pub mod names;
pub mod syntax;
pub mod table;

pub use keys::{Begin, Find, KeyFlags, KeySpec, extract_keys};
pub use table::Table;

/// Command flags, as COMMAND names them (see [`Flags::NAMES`]).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(pub u32);

impl std::ops::BitOr for Flags {
    type Output = Flags;
    fn bitor(self, other: Flags) -> Flags {
        self.or(other)
    }
}

macro_rules! flags {
    ($($bit:expr, $name:ident, $text:expr;)*) => {
        $(pub const $name: Flags = Flags(1 << $bit);)*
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

/// Finds keys that no argument names, and may meet overdue ones among them. Their removals are no transaction. COMMAND
/// does not show this flag.
pub const TOUCHES_ARBITRARY_KEYS: Flags = Flags(1 << 20);

impl Flags {
    pub const NONE: Flags = Flags(0);

    pub const fn or(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    pub const fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }

    #[inline]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }
}

/// The group of the manual, as COMMAND DOCS names it; it also decides an ACL category.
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
        }
    }
}

/// Extra ACL categories: those that do not follow from flags and group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Categories(pub u32);

impl Categories {
    pub const NONE: Categories = Categories(0);
    pub const KEYSPACE: Categories = Categories(1 << 0);
    pub const READ: Categories = Categories(1 << 1);
    pub const WRITE: Categories = Categories(1 << 2);
    pub const SET: Categories = Categories(1 << 3);
    pub const SORTEDSET: Categories = Categories(1 << 4);
    pub const LIST: Categories = Categories(1 << 5);
    pub const HASH: Categories = Categories(1 << 6);
    pub const STRING: Categories = Categories(1 << 7);
    pub const BITMAP: Categories = Categories(1 << 8);
    pub const HYPERLOGLOG: Categories = Categories(1 << 9);
    pub const GEO: Categories = Categories(1 << 10);
    pub const STREAM: Categories = Categories(1 << 11);
    pub const PUBSUB: Categories = Categories(1 << 12);
    pub const ADMIN: Categories = Categories(1 << 13);
    pub const FAST: Categories = Categories(1 << 14);
    pub const SLOW: Categories = Categories(1 << 15);
    pub const BLOCKING: Categories = Categories(1 << 16);
    pub const DANGEROUS: Categories = Categories(1 << 17);
    pub const CONNECTION: Categories = Categories(1 << 18);
    pub const TRANSACTION: Categories = Categories(1 << 19);
    pub const SCRIPTING: Categories = Categories(1 << 20);

    /// In the order of the bits.
    pub const NAMES: [&'static str; 21] = [
        "keyspace",
        "read",
        "write",
        "set",
        "sortedset",
        "list",
        "hash",
        "string",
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
    ];

    pub const fn or(self, other: Categories) -> Categories {
        Categories(self.0 | other.0)
    }

    pub const fn has(self, other: Categories) -> bool {
        self.0 & other.0 != 0
    }

    /// The names of the set bits.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        (0..21).filter(move |bit| self.0 & (1 << bit) != 0).map(|bit| Categories::NAMES[bit])
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Lower case; a subcommand is `container|name`.
    pub name: &'static str,
    /// Arguments, the name included; negative: at least that many.
    pub arity: i16,
    pub flags: Flags,
    pub keys: &'static [KeySpec],
    /// ACL categories beyond those that follow from flags and group.
    pub acl: Categories,
    pub group: Group,
    pub since: &'static str,
    pub complexity: &'static str,
    pub summary: &'static str,
    /// The arguments as the manual writes them; the argument tree of COMMAND DOCS is parsed from it.
    pub syntax: &'static str,
    /// Hints for clients, `request_policy:all_nodes` and the like.
    pub tips: &'static [&'static str],
    /// Releases that changed it, with what they changed.
    pub history: &'static [(&'static str, &'static str)],
    /// Since when it is deprecated, and what to call instead.
    pub deprecated: Option<(&'static str, &'static str)>,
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
    };

    /// A container's HELP, less its name and since when.
    pub const HELP: Spec = Spec {
        arity: 2,
        flags: LOADING.or(STALE),
        complexity: "O(1)",
        summary: "Lists the subcommands.",
        ..Spec::BASE
    };

    /// The name without its container: `set` of `config|set`.
    pub fn short_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }

    #[inline]
    pub fn arity_fits(&self, argc: usize) -> bool {
        if self.arity >= 0 { argc == self.arity as usize } else { argc >= self.arity.unsigned_abs() as usize }
    }

    /// All ACL categories: what flags and group imply, and the row's own.
    pub fn categories(&self) -> Categories {
        let mut set = self.acl;
        let implied = [
            (WRITE, Categories::WRITE),
            (READONLY, if self.group == Group::Scripting { Categories::NONE } else { Categories::READ }),
            (ADMIN, Categories::ADMIN.or(Categories::DANGEROUS)),
            (PUBSUB, Categories::PUBSUB),
            (FAST, Categories::FAST),
            (BLOCKING, Categories::BLOCKING),
        ];
        for (flag, category) in implied {
            if self.flags.has(flag) {
                set = set.or(category);
            }
        }
        if !set.has(Categories::FAST) {
            set = set.or(Categories::SLOW);
        }
        set
    }

    /// Whether an append only file may hold it: what changes data, and what says where and together with what. The
    /// replay refuses all others. `is_data`: it needs nothing but the keyspace.
    pub fn belongs_in_aof(&self, is_data: bool) -> bool {
        let frames = ["select", "multi", "exec", "discard"].contains(&self.name);
        // Up to 6.2 scripts went there as they were, and what became of them.
        let scripts = ["eval", "evalsha", "script|load", "script|flush"].contains(&self.name);
        // Valkey marks the start and the end of a slot import there.
        let marks = self.name == "cluster|syncslots";
        frames || scripts || marks || is_data || self.flags.has(WRITE)
    }

    /// The legacy triple of COMMAND: first key, last key, step; zeros when there is none. `shard_channels`: they count
    /// as keys, as COMMAND has it.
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
                // Keys side by side read as one range, as SMOVE's two and BITOP's target and sources do.
                Some((f, l, s)) if l >= 0 && first == l + 1 => (f, last, s),
                Some(r) => r,
            });
        }
        range.unwrap_or((0, 0, 0))
    }
}
