//! `Generator`: builds random commands from the argument syntax in the command table.
//!
//! Invariants: no generated command shuts down, pauses or flushes the server, makes it write a file or connect to
//! another server, takes the connection out of request/reply mode, or blocks for long. For that reason the commands
//! come from an allowlist, not a denylist.
//!
//! Counterpart in C Redis: none; `fuzzer_command_generator.c` in Valkey.

use redstart_base::rng::Rng;
use redstart_server::commands::specs;
use redstart_store::spec::syntax::{self, Argument, ArgumentType};
use redstart_store::spec::{ADMIN, BLOCKING, Group, Spec};

/// The commands that the fuzzer may send in addition to those that access only the keyspace.
const OTHER_ALLOWED: &str = "acl|cat acl|genpass acl|whoami client|getname client|id client|info client|list client|setname \
    client|setinfo command|count command|docs command|getkeys command|getkeysandflags command|info command|list echo eval \
    eval_ro evalsha evalsha_ro fcall fcall_ro function|delete function|dump function|list function|load function|stats info \
    lastsave lolwut memory|stats memory|usage ping publish pubsub|channels pubsub|numpat pubsub|numsub role script|exists \
    script|load spublish time";

/// The directives, with safe values, that the fuzzer may change with CONFIG SET.
const DIRECTIVES: &[(&str, &str)] = &[
    ("active-expire-effort", "1 5 10"),
    ("hash-max-listpack-entries", "0 4 128"),
    ("hash-max-listpack-value", "8 64"),
    ("hll-sparse-max-bytes", "0 300 3000"),
    ("hz", "1 10 100"),
    ("latency-tracking", "yes no"),
    ("lazyfree-lazy-expire", "yes no"),
    ("lazyfree-lazy-user-del", "yes no"),
    ("list-compress-depth", "0 1 2"),
    ("list-max-listpack-size", "-2 1 16"),
    ("maxmemory-policy", "noeviction allkeys-lru allkeys-lfu volatile-ttl"),
    ("notify-keyspace-events", "KEA Kg E"),
    ("proto-max-bulk-len", "1048576 536870912"),
    ("set-max-intset-entries", "4 512"),
    ("slowlog-log-slower-than", "-1 0 10000"),
    ("stream-node-max-entries", "0 2 100"),
    ("zset-max-listpack-entries", "0 4 128"),
    ("zset-max-listpack-value", "8 64"),
];

const SCRIPTS: &[&str] = &[
    "return redis.call('incr', KEYS[1] or 'string:0')",
    "return {1, 'two', {3}, ARGV[1] or false}",
    "return redis.pcall('lpush', KEYS[1] or 'list:0', #ARGV)",
    "return redis.error_reply('no')",
];
const LIBRARY: &str = "#!lua name=fuzz\nredis.register_function('foo', function(keys, args) return #keys + #args end)";

/// Boundary values for numbers and strings.
const EDGE_CASES: &[&[u8]] = &[
    b"",
    b"-1",
    b"9223372036854775807",
    b"-9223372036854775808",
    b"18446744073709551616",
    b"1e400",
    b"nan",
    b"\r\n\0\xff",
];

/// Kinds of commands to send in addition to valid data commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extras {
    /// Whether to send some commands with extra, missing or invalid arguments.
    pub malformed: bool,
    /// Whether to send CONFIG SET commands too.
    pub config: bool,
}

impl Extras {
    /// Parses the value of `--fuzz-mode`.
    pub fn from_names(list: &str) -> Result<Extras, String> {
        let mut extras = Extras::default();
        for name in list.split(',') {
            match name {
                "malformed-commands" => extras.malformed = true,
                "config-commands" => extras.config = true,
                _ => return Err(format!("Invalid fuzz mode: {name}")),
            }
        }
        Ok(extras)
    }
}

struct CommandSyntax {
    spec: &'static Spec,
    arguments: Vec<Argument>,
}

pub type Command = Vec<Vec<u8>>;

pub struct Generator {
    commands: Vec<CommandSyntax>,
    rng: Rng,
    /// The number of keys of each type.
    keys: u64,
    /// The prefix of every key. In a cluster, this is a hash tag that puts all keys in one slot.
    prefix: Vec<u8>,
    extras: Extras,
    /// The count just generated for `numkeys` or `numfields`, which the next repeated argument must match.
    repeat_count: Option<u64>,
}

impl Generator {
    pub fn new(seed: u64, keys: u64, prefix: &[u8], extras: Extras) -> Generator {
        let table = specs::table();
        let is_container = |name: &str| {
            table.entries().iter().any(|entry| entry.spec.name.split_once('|').is_some_and(|(outer, _)| outer == name))
        };
        let may_be_sent = |spec: &Spec, is_data: bool| {
            (is_data && !spec.flags.has(ADMIN) && !is_container(spec.name))
                || OTHER_ALLOWED.split_ascii_whitespace().any(|name| name == spec.name)
        };
        let known = table.entries().iter().filter(|entry| may_be_sent(entry.spec, entry.is_data));
        let commands =
            known.map(|entry| CommandSyntax { spec: entry.spec, arguments: syntax::parse(entry.spec) }).collect();
        Generator {
            commands,
            rng: Rng::new(seed),
            keys: keys.max(1),
            prefix: prefix.to_vec(),
            extras,
            repeat_count: None,
        }
    }

    fn one_in(&mut self, times: u64) -> bool {
        self.rng.below(times) == 0
    }

    fn pick<'a, T: ?Sized>(&mut self, of: &[&'a T]) -> &'a T {
        of[self.rng.index(of.len())]
    }

    /// Returns the next commands to send: a single command or a transaction.
    pub fn next(&mut self) -> Vec<Command> {
        if !self.one_in(50) {
            return vec![self.command()];
        }
        let inside = (0..self.rng.below(5)).map(|_| self.command()).collect::<Vec<_>>();
        [vec![vec![b"MULTI".to_vec()]], inside, vec![vec![b"EXEC".to_vec()]]].concat()
    }

    fn command(&mut self) -> Command {
        if self.extras.config && self.one_in(50) {
            let (name, values) = DIRECTIVES[self.rng.index(DIRECTIVES.len())];
            let value = self.pick(&values.split(' ').collect::<Vec<_>>());
            return ["CONFIG", "SET", name, value].map(|word| word.as_bytes().to_vec()).to_vec();
        }
        let at = self.rng.index(self.commands.len());
        let spec = self.commands[at].spec;
        let mut words: Command = spec.name.split('|').map(|word| word.to_ascii_uppercase().into_bytes()).collect();
        self.repeat_count = None;
        let arguments = std::mem::take(&mut self.commands[at].arguments);
        arguments.iter().for_each(|argument| self.argument(spec, argument, &mut words));
        self.commands[at].arguments = arguments;
        // Never malform a blocking command, because the result could be a valid command that blocks forever.
        if self.extras.malformed && !spec.flags.has(BLOCKING) && self.one_in(20) {
            self.corrupt(&mut words);
        }
        words
    }

    fn corrupt(&mut self, words: &mut Command) {
        let at = self.rng.index(words.len());
        match self.rng.below(4) {
            0 => words.truncate(at.max(1)),
            1 => words.push(words[at].clone()),
            2 => words[0].push(b'X'),
            _ => words[at] = self.pick(EDGE_CASES).to_vec(),
        }
    }

    fn argument(&mut self, spec: &Spec, argument: &Argument, words: &mut Command) {
        let counted = if argument.multiple { self.repeat_count } else { None };
        if argument.optional && counted.is_none() && self.one_in(2) {
            return;
        }
        let times = match argument.multiple {
            true => counted.unwrap_or_else(|| 1 + self.rng.below(3)),
            false => 1,
        };
        for time in 0..times {
            let token = argument.token.filter(|_| argument.kind != ArgumentType::PureToken);
            if time == 0 || argument.multiple_token {
                words.extend(token.map(|token| token.as_bytes().to_vec()));
            }
            match argument.kind {
                ArgumentType::PureToken => words.extend(argument.token.map(|token| token.as_bytes().to_vec())),
                ArgumentType::OneOf => {
                    let choice = &argument.arguments[self.rng.index(argument.arguments.len())];
                    self.argument(spec, choice, words);
                }
                ArgumentType::Block => argument.arguments.iter().for_each(|part| self.argument(spec, part, words)),
                ArgumentType::Key => words.push(self.key(spec)),
                _ => words.push(self.value(spec, argument)),
            }
        }
    }

    /// Returns a key name. Each type has its own key names, so most commands find a value of the right type.
    fn key(&mut self, spec: &Spec) -> Vec<u8> {
        const DATA: &[Group] = &[
            Group::String,
            Group::List,
            Group::Set,
            Group::Hash,
            Group::SortedSet,
            Group::Stream,
            Group::Geo,
            Group::Bitmap,
        ];
        // The commands of a module type share the part of their name before the dot.
        let own = spec.name.split_once('.').map(|(family, _)| family);
        let own = own.or(DATA.contains(&spec.group).then(|| spec.group.name()));
        let kind = own.filter(|_| !self.one_in(20)).unwrap_or_else(|| DATA[self.rng.index(DATA.len())].name());
        let key = format!("{kind}:{}", self.rng.below(self.keys));
        [self.prefix.as_slice(), key.as_bytes()].concat()
    }

    fn value(&mut self, spec: &Spec, argument: &Argument) -> Vec<u8> {
        let integer = |number: u64| number.to_string().into_bytes();
        match (&*argument.name, argument.kind) {
            ("numkeys" | "numfields", _) => {
                let count = 1 + self.rng.below(3);
                self.repeat_count = Some(count);
                integer(count)
            }
            // Block for only 10 ms. Integer timeouts are in milliseconds, and others are in seconds.
            ("timeout", ArgumentType::Integer) => b"10".to_vec(),
            ("timeout", _) => b"0.01".to_vec(),
            ("cursor", _) => b"0".to_vec(),
            ("db" | "destination-db" | "index1" | "index2", _) => integer(self.rng.below(4)),
            (_, ArgumentType::Integer) if self.one_in(5) => format!("-{}", self.rng.below(20)).into_bytes(),
            (_, ArgumentType::Integer) => integer(1 + self.rng.below(50)),
            (_, ArgumentType::Double) => format!("{}.{}", self.rng.below(80), self.rng.below(10)).into_bytes(),
            (name, ArgumentType::UnixTime) => {
                // Use a Unix time in the year 2100, which is far in the future.
                let seconds = 4_102_444_800 + self.rng.below(1000);
                integer(if name.contains("milli") { seconds * 1000 } else { seconds })
            }
            (_, ArgumentType::Pattern) => self.pick(&["*", "?[a-m]*:*", "list:1", "h[^a]\\*"]).as_bytes().to_vec(),
            (name, _) => self.string(spec.group, name),
        }
    }

    fn string(&mut self, group: Group, name: &str) -> Vec<u8> {
        let known: &[&str] = match (name, group) {
            ("script", _) => SCRIPTS,
            ("function-code", _) => &[LIBRARY],
            ("function" | "library-name", _) => &["foo", "fuzz"],
            ("operation", _) => &["AND", "OR", "XOR", "NOT"],
            ("encoding", _) => &["u8", "i16", "u1", "i64"],
            ("id" | "start" | "end" | "last-id" | "min-idle-time" | "threshold", Group::Stream) => {
                &["0", "1-1", "5-0", "99999999999999-1", "7"]
            }
            ("start" | "stop", Group::SortedSet) => &["0", "1", "3", "-1"],
            ("min" | "max", Group::SortedSet) => &["-", "+", "[a", "(c", "[member"],
            ("group" | "consumer" | "username" | "connection-name", _) => &["one", "two"],
            _ => &[],
        };
        if !known.is_empty() {
            return self.pick(known).as_bytes().to_vec();
        }
        match self.rng.below(10) {
            0..4 => self.rng.below(30).to_string().into_bytes(),
            4..8 => self.pick(&["a", "b", "member", "3.5", "", "-7"]).as_bytes().to_vec(),
            8 => vec![b'x'; self.rng.index(200)],
            _ => {
                let mut bytes = vec![0; self.rng.index(40)];
                self.rng.fill(&mut bytes);
                bytes
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(extras: Extras) -> BTreeSet<String> {
        let mut generator = Generator::new(1, 5, b"", extras);
        let sent = (0..20_000).flat_map(|_| generator.next());
        sent.map(|words| String::from_utf8_lossy(&words[0]).into_owned()).collect()
    }

    #[test]
    fn generates_many_commands_and_no_destructive_ones() {
        let names = names(Extras::default());
        assert!(names.len() > 150, "{}", names.len());
        for destructive in
            ["SHUTDOWN", "FLUSHALL", "MIGRATE", "REPLICAOF", "DEBUG", "CLUSTER", "SUBSCRIBE", "CONFIG", "SAVE", "AUTH"]
        {
            assert!(!names.contains(destructive), "{destructive}");
        }
        for other in OTHER_ALLOWED.split_ascii_whitespace() {
            assert!(specs::table().entries().iter().any(|entry| entry.spec.name == other), "{other}");
        }
    }

    #[test]
    fn same_seed_repeats_commands_and_numkeys_matches_key_count() {
        let mut both = [1, 2].map(|_| Generator::new(7, 5, b"{a}", Extras::default()));
        for _ in 0..20_000 {
            let [one, two] = both.each_mut().map(Generator::next);
            assert_eq!(one, two);
            for words in one.iter().filter(|words| words[0] == b"SINTERCARD") {
                let keys = words.iter().filter(|word| word.starts_with(b"{a}")).count();
                assert_eq!(words[1], keys.to_string().as_bytes());
            }
        }
    }

    #[test]
    fn fuzz_modes_are_parsed_by_name() {
        assert_eq!(Extras::from_names("config-commands"), Ok(Extras { config: true, malformed: false }));
        assert_eq!(Extras::from_names("malformed-commands,x"), Err("Invalid fuzz mode: x".to_owned()));
        assert!(names(Extras { config: true, malformed: true }).contains("CONFIG"));
    }
}
