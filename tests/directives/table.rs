//! Tests the table for consistency and against the Redis data in `tests/data/config-defaults-7.0.15.txt`.

use std::collections::BTreeSet;

use redstart_store::config::rewrite::rewrite;
use redstart_store::config::{
    Change, Config, Directive, DirectiveOrigin, Flags, Kind, ModuleNumber, Severity, lookup, table,
};

struct RedisDirective {
    name: &'static str,
    flags: &'static str,
    default: &'static str,
}

fn redis_directives() -> Vec<RedisDirective> {
    let lines = include_str!("../data/config-defaults-7.0.15.txt").lines();
    let directives = lines.filter(|line| !line.starts_with('#')).map(|line| {
        let [name, flags, default] = line.splitn(3, '\t').collect::<Vec<_>>()[..] else {
            panic!("expected three columns: {line}");
        };
        RedisDirective { name, flags, default }
    });
    directives.collect()
}

fn text(directive: &Directive, config: &Config) -> String {
    String::from_utf8(directive.get(config)).unwrap()
}

/// Sets `directive` from a string, splitting it as CONFIG SET does.
fn set_text(directive: &Directive, config: &mut Config, text: &str) -> Result<Change, String> {
    let words: Vec<Vec<u8>> = match text {
        "" if directive.has(Flags::MULTI_ARG) => Vec::new(),
        text if directive.has(Flags::MULTI_ARG) => text.split(' ').map(|word| word.into()).collect(),
        text => vec![text.into()],
    };
    directive.set(config, &words).map_err(|error| error.to_string())
}

#[test]
fn names_are_unique() {
    redstart_modules::register();
    let mut seen = BTreeSet::new();
    for name in table().flat_map(Directive::names) {
        assert!(seen.insert(name), "{name}");
    }
}

#[test]
fn no_name_is_listed_as_unsupported_or_renamed() {
    redstart_modules::register();
    for directive in table() {
        for name in directive.names() {
            assert!(redstart_store::config::newer::find(name.as_bytes()).is_none(), "{name}");
            assert_eq!(lookup(name.as_bytes()), Some(directive));
        }
    }
}

#[test]
fn origins_match_redis_7_0_15() {
    redstart_modules::register();
    let in_redis: BTreeSet<&str> = redis_directives().iter().map(|redis| redis.name).collect();
    for directive in table() {
        assert_eq!(directive.origin == DirectiveOrigin::Redis70, in_redis.contains(directive.name), "{directive:?}");
    }
}

#[test]
fn help_is_one_sentence() {
    redstart_modules::register();
    for directive in table() {
        assert!(directive.help.ends_with('.') && !directive.help.contains(". "), "{directive:?}");
    }
}

#[test]
fn config_get_star_returns_the_names_of_redis_7_0_15_and_all_extensions() {
    redstart_modules::register();
    let reply = redstart_store::config::get_many(&Config::default(), &["*"]);
    let is_returned = |name: &str| reply.iter().any(|(returned, _)| returned == name.as_bytes());
    for redis in redis_directives() {
        assert_eq!(is_returned(redis.name), !redis.flags.contains("hidden"), "{}", redis.name);
    }
    let visible = table().filter(|directive| !directive.has(Flags::HIDDEN));
    assert_eq!(reply.len(), visible.flat_map(Directive::names).count());
}

/// A program for Redis 7.0 may copy the reply of `CONFIG GET *` into CONFIG SET, and skip only what is immutable there.
#[test]
fn listed_extensions_are_mutable() {
    redstart_modules::register();
    for directive in table().filter(|directive| directive.origin != DirectiveOrigin::Redis70) {
        assert!(directive.has(Flags::HIDDEN) || !directive.has(Flags::IMMUTABLE), "{directive:?}");
    }
}

#[test]
fn defaults_match_redis_7_0_15() {
    redstart_modules::register();
    let config = Config::default();
    for redis in redis_directives() {
        let directive = lookup(redis.name.as_bytes()).unwrap();
        let expected = match redis.name {
            "bind" => "* -::*",
            "port" => "6379",
            "dir" => "",
            _ => redis.default,
        };
        assert_eq!(text(directive, &config), expected, "{}", redis.name);
    }
}

#[test]
fn flags_match_redis_7_0_15() {
    redstart_modules::register();
    let names = [
        (Flags::IMMUTABLE, "immutable"),
        (Flags::MULTI_ARG, "multi_arg"),
        (Flags::SENSITIVE, "sensitive"),
        (Flags::HIDDEN, "hidden"),
        (Flags::PROTECTED, "protected"),
        (Flags::DENY_LOADING, "deny_loading"),
        (Flags::DEBUG, "debug"),
        (Flags::VOLATILE, "volatile"),
    ];
    for redis in redis_directives() {
        let directive = lookup(redis.name.as_bytes()).unwrap();
        let ours: BTreeSet<&str> =
            names.iter().filter(|(flag, _)| directive.has(*flag)).map(|(_, name)| *name).collect();
        let theirs: BTreeSet<&str> = redis.flags.split(',').filter(|name| *name != "-").collect();
        assert_eq!(ours, theirs, "{}", redis.name);
    }
}

#[test]
fn lookup_ignores_case_and_accepts_aliases() {
    redstart_modules::register();
    assert_eq!(lookup(b"SlaveOf").unwrap().name, "replicaof");
    assert_eq!(lookup(b"lua-time-limit").unwrap().name, "busy-reply-threshold");
    assert_eq!(lookup(b"hash-max-ziplist-value").unwrap().name, "hash-max-listpack-value");
    assert!(lookup(b"maxmemoryx").is_none());
    assert!(lookup(b"").is_none());
}

/// Returns a valid value for `directive` that differs from the one in `config`.
fn another_value(directive: &Directive, config: &Config) -> String {
    match directive.kind {
        Kind::YesNo { get, .. } => if get(config) { "no" } else { "yes" }.to_owned(),
        Kind::Number { get, min, max, format, .. } => format.format(if get(config) == max { min } else { max }),
        Kind::Choice { names, .. } => {
            let now = text(directive, config);
            names(config).into_iter().find(|name| *name != now).unwrap().to_owned()
        }
        Kind::Text { .. } if directive.name.ends_with("ipv4") => "192.0.2.1".to_owned(),
        Kind::Text { .. } if directive.name.ends_with("ipv6") => "2001:db8::1".to_owned(),
        Kind::Text { .. } | Kind::Bytes { .. } => "some-text".to_owned(),
        Kind::Module(ModuleNumber::Integer { default, min, max }) => if default == max { min } else { max }.to_string(),
        Kind::Module(ModuleNumber::Fraction { .. }) => "0.125".to_owned(),
        Kind::Module(ModuleNumber::Limit { .. }) => "12345".to_owned(),
        Kind::Module(ModuleNumber::YesNo { default }) => if default { "no" } else { "yes" }.to_owned(),
        Kind::ModuleText(_) => match directive.name {
            "search-on-timeout" => "return",
            "ts-compaction-policy" => "avg:1M:7d",
            "ts-duplicate-policy" => "last",
            "ts-encoding" => "uncompressed",
            "ts-query-scope" => "node",
            _ => "128",
        }
        .to_owned(),
        Kind::Special { .. } => match directive.name {
            "bind" | "metrics-bind" => "127.0.0.1 ::1",
            "cluster-secret" => "0123456789abcdef0123456789abcdef",
            "cluster-voters" => "021a8e142b5adbac3faf49576fc721cbfff566f3",
            "client-output-buffer-limit" => "normal 1 2 3 slave 4 5 6 pubsub 7 8 9",
            "hz" | "maxmemory" => "77",
            "latency-tracking-info-percentiles" => "1.5 100",
            "notify-keyspace-events" => "xKE",
            "oom-score-adj-values" => "-1 0 1",
            "replicaof" => "example.org 1234",
            "save" => "1 2 3 4",
            "shutdown-on-sigint" | "shutdown-on-sigterm" => "nosave now force",
            name => panic!("{name} needs a value here"),
        }
        .to_owned(),
    }
}

/// Returns all directives except `replicaof`, whose default as printed by CONFIG GET cannot be set again.
fn settable() -> impl Iterator<Item = &'static Directive> {
    table().filter(|directive| directive.name != "replicaof")
}

#[test]
fn formatted_values_round_trip() {
    redstart_modules::register();
    for directive in settable() {
        let mut config = Config::default();
        let default = text(directive, &config);
        set_text(directive, &mut config, &default).unwrap();
        assert_eq!(config, Config::default(), "{directive:?}");

        let other = another_value(directive, &config);
        assert_eq!(set_text(directive, &mut config, &other), Ok(Change::Changed), "{directive:?}");
        assert_eq!(text(directive, &config), other, "{directive:?}");
        let mut again = Config::default();
        set_text(directive, &mut again, &other).unwrap();
        assert_eq!(config, again, "{directive:?}");

        set_text(directive, &mut config, &default).unwrap();
        assert_eq!(config, Config::default(), "{directive:?}");
    }
}

#[test]
fn each_directive_sets_only_its_own_field() {
    redstart_modules::register();
    for directive in settable() {
        let mut config = Config::default();
        set_text(directive, &mut config, &another_value(directive, &Config::default())).unwrap();
        assert_ne!(config, Config::default(), "{directive:?}");
        for other in table().filter(|other| *other != directive) {
            assert_eq!(text(other, &config), text(other, &Config::default()), "{directive:?} changed {other:?}");
        }
    }
}

#[test]
fn numeric_bounds_are_enforced() {
    redstart_modules::register();
    for directive in table() {
        let Kind::Number { min, max, format, .. } = directive.kind else {
            continue;
        };
        let mut config = Config::default();
        for bound in [min, max] {
            let spelled = format.format(bound);
            set_text(directive, &mut config, &spelled).unwrap();
            assert_eq!(text(directive, &config), spelled, "{}", directive.name);
        }
        let before = config.clone();
        for beyond in [min - 1, max + 1] {
            assert!(set_text(directive, &mut config, &format.format(beyond)).is_err(), "{} {beyond}", directive.name);
        }
        assert_eq!(config, before, "{}", directive.name);
    }
}

#[test]
fn cluster_voters_requires_odd_number_of_distinct_nodes() {
    redstart_modules::register();
    let [a, b] = ["a".repeat(40), "b".repeat(40)];
    let set = |text: &str| set_text(lookup(b"cluster-voters").unwrap(), &mut Config::default(), text);
    assert_eq!(set(&a), Ok(Change::Changed));
    for wrong in [format!("{a} {b}"), format!("{a} {a} {b}")] {
        assert_eq!(set(&wrong), Err("argument must list an odd number of distinct node IDs".to_owned()));
    }
    for wrong in ["two", "auto masters", "AAAA"] {
        assert_eq!(set(wrong), Err("argument must be 'auto', 'masters' or a list of node IDs".to_owned()));
    }
}

#[test]
fn error_messages_match_redis_7_0_15() {
    redstart_modules::register();
    let cases = [
        ("port", "70000", "argument must be between 0 and 65535 inclusive"),
        ("port", "x", "argument couldn't be parsed into an integer"),
        ("maxclients", "0", "argument must be between 1 and 4294967295 inclusive"),
        ("maxmemory", "100xb", "argument must be a memory value"),
        ("maxmemory", "-1", "argument must be a memory value"),
        ("maxmemory-clients", "101%", "percentage argument must be less or equal to 100"),
        ("maxmemory-clients", "xx", "argument must be a memory or percent value"),
        ("unixsocketperm", "9", "argument couldn't be parsed as an octal number"),
        ("unixsocketperm", "1000", "argument must be between 0 and 777 inclusive"),
        ("appendonly", "on", "argument must be 'yes' or 'no'"),
        ("appendfsync", "x", "argument(s) must be one of the following: everysec, always, no"),
        ("oom-score-adj", "x", "argument(s) must be one of the following: no, yes, relative, absolute"),
        ("dbfilename", "a/b", "dbfilename can't be a path, just a filename"),
        ("proc-title-template", "{foo}", "template format is invalid or contains unknown variables"),
        ("hz", "-1", "argument must be between 0 and 2147483647 inclusive"),
    ];
    for (name, value, error) in cases {
        let directive = lookup(name.as_bytes()).unwrap();
        let outcome = set_text(directive, &mut Config::default(), value);
        assert_eq!(outcome, Err(error.to_owned()), "{name} {value}");
    }
}

#[test]
fn single_value_directive_rejects_two_arguments() {
    redstart_modules::register();
    let two = [b"1".to_vec(), b"2".to_vec()];
    let error = lookup(b"timeout").unwrap().set(&mut Config::default(), &two).unwrap_err();
    assert_eq!(error.to_string(), "wrong number of arguments");
}

#[test]
fn strings_must_be_utf8_but_passwords_are_binary_safe() {
    redstart_modules::register();
    let bytes = [vec![0xff, 0x00]];
    assert!(lookup(b"logfile").unwrap().set(&mut Config::default(), &bytes).is_err());
    let mut config = Config::default();
    lookup(b"requirepass").unwrap().set(&mut config, &bytes).unwrap();
    assert_eq!(config.requirepass, bytes[0]);
}

#[test]
fn setting_same_tls_cert_file_counts_as_a_change() {
    redstart_modules::register();
    let directive = lookup(b"tls-cert-file").unwrap();
    let mut config = Config::default();
    assert_eq!(set_text(directive, &mut config, "a.pem"), Ok(Change::Changed));
    assert_eq!(set_text(directive, &mut config, "a.pem"), Ok(Change::Changed));
    let port = lookup(b"port").unwrap();
    assert_eq!(set_text(port, &mut config, "6379"), Ok(Change::Same));
}

#[test]
fn maxmemory_clients_accepts_a_percentage_of_maxmemory() {
    redstart_modules::register();
    let mut config = Config { maxmemory: 1000, ..Config::default() };
    set_text(lookup(b"maxmemory-clients").unwrap(), &mut config, "5%").unwrap();
    assert_eq!(config.maxmemory_clients_bytes(), 50);
    set_text(lookup(b"maxmemory-clients").unwrap(), &mut config, "1kb").unwrap();
    assert_eq!(config.maxmemory_clients_bytes(), 1024);
}

#[test]
fn rewrite_of_all_parameters_round_trips() {
    redstart_modules::register();
    let config = Config { dir: "/".to_owned(), ..Config::default() };
    let new = String::from_utf8(rewrite(b"", &config, &[], true)).unwrap();
    assert!(new.starts_with("# Generated by CONFIG REWRITE\n"));
    assert!(new.lines().count() > 150);
    let loaded = crate::shipped::load(&new);
    assert!(loaded.findings.iter().all(|finding| finding.severity != Severity::Error), "{:?}", loaded.findings);
    assert_eq!(loaded.config, config);
}
