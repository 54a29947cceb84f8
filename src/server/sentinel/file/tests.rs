//! Tests of reading sentinel.conf: the shipped example file, the order of lines, and the files that a sentinel writes.

use std::collections::BTreeSet;

use redstart_coordination::sentinel::{Action, Address, Certainty, LinkEvent, Purpose};
use redstart_store::config::Mode;
use redstart_store::config::parse::{Loader, parse_lines};
use redstart_store::config::rewrite::rewrite_sentinel;

use super::*;

const SHIPPED: &str = include_str!("../../../../conf/sentinel.conf");

fn load(text: impl AsRef<[u8]>) -> LoadedConfig {
    let mut loader = Loader::new(Mode::Sentinel);
    parse_lines(text.as_ref(), "sentinel.conf", &mut loader, &mut |_| Ok(Vec::new()));
    let mut loaded = loader.finish();
    validate(&mut loaded);
    loaded
}

fn lines(loaded: &LoadedConfig) -> Vec<Vec<u8>> {
    let facts = Facts { now: Millis(0), wall: Millis(0), is_executable: |_| true };
    let unresolved = |_: &str| Ipv4Addr::UNSPECIFIED.into();
    read(&loaded.config.sentinel, &facts, &mut Rng::new(1), unresolved).0.config_lines()
}

#[test]
fn shipped_sentinel_conf_has_defaults_and_valid_examples() {
    let (loaded, bare) = (load(SHIPPED), load("sentinel monitor mymaster 127.0.0.1 6379 2"));
    assert_eq!(loaded.findings, []);
    assert_eq!(lines(&loaded), lines(&bare), "a default is not written");
    let plain =
        |loaded: &LoadedConfig| redstart_store::config::Config { sentinel: Vec::new(), ..loaded.config.clone() };
    assert_eq!(plain(&loaded), plain(&bare));
    let names = ["sentinel ", "requirepass ", "pidfile ", "dir "];
    let examples = SHIPPED.lines().filter_map(|line| line.strip_prefix("# "));
    let examples: Vec<&str> = examples.filter(|line| names.iter().any(|name| line.starts_with(name))).collect();
    assert!(examples.len() > 10, "{examples:?}");
    let all = load(format!("{SHIPPED}\n{}", examples.join("\n")));
    assert_eq!(all.findings, []);
}

#[test]
fn sentinel_lines_are_applied_in_dependency_order() {
    let text = "sentinel down-after-milliseconds a 5\nsentinel monitor a nowhere.example 1 2\n\
                sentinel resolve-hostnames yes\nsentinel quorum a 1\n";
    let wrong: Vec<(u32, String)> = load(text).findings.into_iter().map(|it| (it.line, it.reason)).collect();
    assert_eq!(wrong, [(4, "Unrecognized sentinel configuration statement.".to_owned())]);
}

const NAMES: [&str; 2] = ["a", "b"];
const HOSTS: [&str; 7] = ["10.0.0.1", "10.0.0.2", "::1", "one.example", "ONE.example", "two.example", "three.example"];
const VALUES: [&[u8]; 12] =
    [b"1", b"5000", b"yes", b"no", b"", b"a b", b"\"", b"'x'", b"#", b"line\r\nbreak", b"\0\xff", b"\\x41"];
const OPTIONS: [&str; 11] = [
    "down-after-milliseconds",
    "failover-timeout",
    "parallel-syncs",
    "quorum",
    "master-reboot-down-after-period",
    "lease",
    "notification-script",
    "client-reconfig-script",
    "auth-pass",
    "auth-user",
    "rename-command",
];
const SETTINGS: [&str; 6] =
    ["resolve-hostnames", "announce-hostnames", "announce-ip", "announce-port", "sentinel-user", "sentinel-pass"];

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[rng.index(all.len())]
}

/// Fake DNS lookup that picks from a few addresses, so that different hostnames often share one. 0.0.0.0 stands for a
/// name that does not resolve.
fn resolve(rng: &mut Rng) -> IpAddr {
    pick(rng, &["10.0.0.1", "10.0.0.2", "10.0.0.3", "0.0.0.0"]).parse().unwrap()
}

/// Applies one random command or event to the sentinel. A command may be rejected, which is not a test failure.
fn step(core: &mut Sentinel, facts: &Facts, rng: &mut Rng) {
    let (name, host, port) = (pick(rng, &NAMES), pick(rng, &HOSTS), 1 + rng.below(2) as u16);
    match rng.below(12) {
        0 => {
            let ip = host.parse().unwrap_or_else(|_| resolve(rng));
            _ = core.monitor(facts, name, Address { host: host.to_owned(), ip, port }, 1);
        }
        1 if rng.below(4) == 0 => _ = core.remove(name),
        1 => _ = core.reset(facts, name.as_bytes()),
        2 | 3 => {
            let args = [pick(rng, &OPTIONS).as_bytes(), pick(rng, &VALUES), pick(rng, &VALUES)];
            _ = core.set(facts, name, &args.map(<[u8]>::to_vec));
        }
        4 => _ = core.config_set(pick(rng, &SETTINGS).as_bytes(), pick(rng, &VALUES)),
        5 | 6 => core.set_address(pick(rng, &HOSTS[3..]), resolve(rng)),
        7..=9 => {
            let (id, epoch) = (pick(rng, &["s1", "s2", "\"s3", "s'4"]), core.current_epoch() + rng.below(2));
            let hello = format!("{},{port},{id},{epoch},{name},{host},{port},{epoch}", pick(rng, &HOSTS));
            core.on_hello(facts, hello.as_bytes());
        }
        _ => core.tick(facts),
    }
}

/// Simulates servers that accept every connection and list a random replica in INFO.
fn answer(core: &mut Sentinel, facts: &Facts, rng: &mut Rng) {
    while let Some(action) = core.take_action() {
        match action {
            Action::Connect { link, to, purpose: Purpose::Commands } => {
                core.on_link(facts, link, LinkEvent::Up { remote: to.ip, local: to.ip });
            }
            Action::Send(link, _) => {
                let info = format!("slave0:ip={},port={},state=online\r\n", pick(rng, &HOSTS), rng.below(3));
                core.on_reply(facts, link, format!("${}\r\n{info}\r\n", info.len()).as_bytes(), Certainty::Final);
            }
            _ => {}
        }
    }
}

/// Returns the sentinel.conf lines that do not depend on DNS results.
fn settings(core: &Sentinel) -> BTreeSet<Vec<u8>> {
    let has_address = |line: &Vec<u8>| line.starts_with(b"sentinel known-") || line.starts_with(b"sentinel monitor");
    core.config_lines().into_iter().filter(|line| !has_address(line)).collect()
}

/// Property test over random sequences of commands, hellos and DNS changes.
#[test]
#[ignore = "slow"]
fn sentinel_starts_from_every_file_that_it_writes() {
    let mut replicas = 0;
    for seed in 0..60 {
        let (mut rng, mut dns) = (Rng::new(seed), Rng::new(!seed));
        let mut facts = Facts { now: Millis(0), wall: Millis(0), is_executable: |_| true };
        let mut file = b"sentinel resolve-hostnames yes\nsentinel deny-scripts-reconfig no\n\
                         sentinel monitor a one.example 1 2\n"
            .to_vec();
        let mut loaded = load(&file);
        let mut core = read(&loaded.config.sentinel, &facts, &mut rng, |_| resolve(&mut dns)).0;
        for _ in 0..20 {
            for _ in 0..10 {
                facts.now = facts.now.plus(500);
                step(&mut core, &facts, &mut rng);
                answer(&mut core, &facts, &mut rng);
            }
            let lines = core.config_lines();
            file = rewrite_sentinel(&file, &loaded.config, &[], &lines);
            let context = format!("seed {seed}:\n{}", String::from_utf8_lossy(&file));
            assert_eq!(lines.iter().collect::<BTreeSet<_>>().len(), lines.len(), "Redis refuses duplicates; {context}");
            replicas += lines.iter().filter(|line| line.starts_with(b"sentinel known-replica")).count();
            loaded = load(&file);
            let (restarted, findings) = read(&loaded.config.sentinel, &facts, &mut rng, |_| resolve(&mut dns));
            assert!(loaded.findings.is_empty() && findings.is_empty(), "{:?} {findings:?}; {context}", loaded.findings);
            assert_eq!(settings(&restarted), settings(&core), "{context}");
            if rng.below(4) == 0 {
                core = restarted;
            }
        }
    }
    assert!(replicas > 500, "the sequences produce only {replicas} replicas");
}
