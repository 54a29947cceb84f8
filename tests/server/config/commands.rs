//! CONFIG GET, SET and REWRITE: values, errors, and that changes take effect.

mod log;
mod notifications;

use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use crate::harness::{Client, Reply, Server, TempDir, bulk, error, free_port, status, wait_until};

fn set(client: &mut Client, words: &[&str]) -> String {
    let request: Vec<&str> = ["CONFIG", "SET"].iter().chain(words).copied().collect();
    client.call(&request).text()
}

fn config_set_error(name: &str, reason: &str) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
}

#[test]
fn config_set_of_multiple_values_is_atomic() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(set(&mut client, &["timeout", "100", "maxmemory", "1gb"]), "OK");
    assert_eq!((client.config("timeout"), client.config("maxmemory")), ("100".into(), "1073741824".into()));
    let bad = set(&mut client, &["timeout", "1", "maxmemory-policy", "none"]);
    assert!(bad.starts_with("ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - "), "{bad}");
    assert_eq!(client.config("timeout"), "100");
    assert_eq!(
        set(&mut client, &["port", "1", "daemonize", "yes"]),
        config_set_error("daemonize", "can't set immutable config")
    );
    assert_eq!(set(&mut client, &["a", "1", "b"]), "ERR syntax error");
    assert_eq!(client.call(&["CONFIG", "GET", "nosuch"]).list(), []);
    assert_eq!(client.call(&["CONFIG", "GET", "timeou*", "MAXMEMORY"]).list().len(), 4);
}

#[test]
fn config_set_keeps_the_old_values_if_one_cannot_be_applied() {
    let server = Server::start();
    let mut client = server.client();
    let taken = Server::start();
    let port = taken.port.to_string();
    let text = config_set_error("port", "Unable to listen on this port. Check server logs.");
    assert_eq!(set(&mut client, &["maxmemory", "1gb", "port", &port]), text);
    assert_eq!((client.config("port"), client.config("maxmemory")), (server.port.to_string(), "0".into()));
    // The IP address used here is reserved for documentation, so no machine can bind to it.
    let text = config_set_error("bind", "Failed to bind to specified addresses.");
    assert_eq!(set(&mut client, &["bind", "192.0.2.1"]), text);
    assert_eq!(server.client().call(&["ECHO", "still here"]), bulk("still here"));
    let text = config_set_error("tls-port", "Unable to update TLS configuration. Check server logs.");
    assert_eq!(set(&mut client, &["tls-port", "1"]), text);
    assert_eq!(client.config("tls-port"), "0");
}

#[test]
fn maxclients_above_the_file_limit_is_rejected_with_a_usable_value() {
    let server = Server::start();
    let mut client = server.client();
    let text = set(&mut client, &["maxclients", "4000000000"]);
    let start = config_set_error(
        "maxclients",
        "The operating system is not able to handle the specified number of clients, try with ",
    );
    let fits = text.strip_prefix(&start).expect(&text);
    assert_eq!(client.config("maxclients"), "10000");
    assert_eq!(set(&mut client, &["maxclients", fits]), "OK");
}

#[test]
fn config_set_port_and_bind_keep_existing_connections() {
    let dir = TempDir::new();
    let socket = dir.join("socket");
    let server = Server::in_dir(dir, &format!("unixsocket {}\n", socket.display()));
    let mut client = server.client();
    let port = free_port();
    assert_eq!(set(&mut client, &["port", &port.to_string()]), "OK");
    assert!(TcpStream::connect(("127.0.0.1", server.port)).is_err());
    assert_eq!(Client::connect(port).call(&["ECHO", "a"]), bulk("a"));
    assert_eq!(set(&mut client, &["bind", "127.0.0.1 -192.0.2.1"]), "OK");
    assert_eq!(client.config("bind"), "127.0.0.1 -192.0.2.1");
    assert_eq!(Client::connect(port).call(&["ECHO", "b"]), bulk("b"));
    assert_eq!(client.info("listener0"), format!("name=tcp,bind=127.0.0.1,bind=-192.0.2.1,port={port}"));
    assert_eq!(set(&mut client, &["port", "0"]), "OK");
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
    use std::io::{Read, Write};
    let mut unix = std::os::unix::net::UnixStream::connect(&socket).unwrap();
    unix.write_all(b"ECHO unix\r\n").unwrap();
    let mut answer = [0; 10];
    unix.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"$4\r\nunix\r\n");
}

#[test]
fn dir_is_protected_and_absolute() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(set(&mut client, &["dir", "/"]), config_set_error("dir", "can't set protected config"));
    let server = Server::with_config("enable-protected-configs local\n");
    let mut client = server.client();
    let below = server.dir.join("below");
    std::fs::create_dir(&below).unwrap();
    assert_eq!(set(&mut client, &["dir", "below"]), "OK");
    assert_eq!(client.config("dir"), below.display().to_string());
    for missing in ["nosuch", ""] {
        assert_eq!(set(&mut client, &["dir", missing]), config_set_error("dir", "No such file or directory"));
    }
    assert_eq!(set(&mut client, &["dir", "../redis.conf"]), config_set_error("dir", "Not a directory"));
    assert_eq!(client.config("dir"), below.display().to_string());
}

#[test]
fn config_set_dir_rejects_files_locked_by_another_instance() {
    let holder = Server::with_config("save 900 1\n");
    let server = Server::with_config("save 900 1\nenable-protected-configs yes\n");
    let mut client = server.client();
    let theirs = holder.dir.path().display().to_string();
    let text = set(&mut client, &["dir", &theirs]);
    assert!(text.contains("Another running instance writes"), "{text}");
    assert_eq!(client.config("dir"), server.dir.path().display().to_string());
    assert_eq!(set(&mut client, &["dir", &theirs, "dbfilename", "other.rdb"]), "OK");
}

#[test]
fn config_set_takes_effect_immediately() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(set(&mut client, &["hz", "100", "dynamic-hz", "no"]), "OK");
    assert_eq!(client.info("hz"), "100");
    client.call(&["SET", "n", "5"]);
    assert_eq!(set(&mut client, &["maxmemory-policy", "allkeys-lfu", "maxmemory", "1gb"]), "OK");
    assert_eq!(client.call(&["OBJECT", "REFCOUNT", "n"]), crate::harness::Reply::Int(1));
    assert_eq!(set(&mut client, &["maxmemory", "1"]), "OK");
    assert_eq!(client.call(&["SET", "m", "5"]), error("OOM command not allowed when used memory > 'maxmemory'."));
    assert_eq!(set(&mut client, &["maxmemory", "0"]), "OK");
    assert_eq!(client.call(&["SET", "m", "5"]), status("OK"));
    assert_eq!(set(&mut client, &["proto-max-bulk-len", "1mb"]), "OK");
    assert_eq!(
        client.call(&["SETRANGE", "m", "1048576", "x"]).text(),
        "ERR string exceeds maximum allowed size (proto-max-bulk-len)"
    );
}

#[test]
fn config_set_enables_keyspace_notifications() {
    let server = Server::start();
    let (mut client, mut listener) = (server.client(), server.client());
    listener.call(&["SUBSCRIBE", "__keyevent@0__:set"]);
    client.call(&["SET", "before", "1"]);
    assert_eq!(set(&mut client, &["notify-keyspace-events", "KEA"]), "OK");
    assert_eq!(client.config("notify-keyspace-events"), "AKE");
    client.call(&["SET", "after", "1"]);
    assert_eq!(listener.reply().list()[2], bulk("after"));
}

#[test]
fn config_set_requirepass_affects_only_new_clients() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(set(&mut client, &["requirepass", "secret"]), "OK");
    assert_eq!(client.call(&["ECHO", "still in"]), bulk("still in"));
    let mut new_client = server.client();
    assert_eq!(new_client.call(&["ECHO", "x"]), error("NOAUTH Authentication required."));
    assert!(new_client.call(&["AUTH", "wrong"]).text().starts_with("WRONGPASS"));
    assert_eq!(new_client.call(&["AUTH", "secret"]), status("OK"));
    assert_eq!(client.info("acl_access_denied_auth"), "1");
}

#[test]
fn config_set_loglevel_changes_the_verbosity() {
    let server = Server::start();
    let mut client = server.client();
    drop(server.client());
    assert_eq!(set(&mut client, &["loglevel", "verbose"]), "OK");
    drop(server.client());
    wait_until("the line about a closed connection", || server.log().contains("Client closed connection"));
}

#[test]
fn config_rewrite_preserves_the_file_and_persists_the_values() {
    let text = "# mine\nmaxmemory 100mb\nsave 900 1\n\nrename-command FLUSHALL wipe\n";
    let mut server = Server::with_config(text);
    let mut client = server.client();
    let changes = ["CONFIG", "SET", "maxmemory", "1gb", "save", "60 1 30 5", "hash-max-ziplist-entries", "7"];
    assert_eq!(client.call(&changes), status("OK"));
    let path = server.dir.join("redis.conf");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640)).unwrap();
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o640);
    let written = server.dir.read("redis.conf");
    assert!(written.contains("\n# mine\nmaxmemory 1gb\nsave 60 1\n"), "{written}");
    assert!(written.contains("\n# Generated by CONFIG REWRITE\n"), "{written}");
    assert!(written.contains("\nrename-command FLUSHALL wipe\n"), "{written}");
    client.call(&["CONFIG", "SET", "save", ""]);
    assert_eq!(server.stop(), Some(0));
    let ours: Vec<&str> = written.lines().filter(|line| !line.starts_with("port ")).collect();
    let server = Server::in_dir(server.into_dir(), &ours.join("\n"));
    let mut client = server.client();
    assert_eq!(client.config("maxmemory"), "1073741824");
    assert_eq!(client.config("save"), "60 1 30 5");
    assert_eq!(client.config("hash-max-listpack-entries"), "7");
    assert_eq!(client.call(&["wipe"]), status("OK"));
}

/// Restarts a server with the same configuration file and port.
fn restart(mut server: Server) -> Server {
    assert_eq!(server.stop(), Some(0));
    let port = server.port;
    let dir = server.into_dir();
    let mut command = Command::new(crate::harness::binary());
    command.arg(dir.join("redis.conf"));
    Server::on_port(dir, &mut command, port).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

#[test]
fn config_rewrite_overrides_values_from_included_files() {
    let dir = TempDir::new();
    let common = "replicaof 127.0.0.1 1\nsave 900 1\ntimeout 5\nuser default on nopass ~* +@all\nuser ann on >a ~*\n";
    let included = dir.write("common.conf", common);
    let server = Server::in_dir(dir, &format!("include {included}\n"));
    let mut client = server.client();
    assert_eq!(client.call(&["REPLICAOF", "NO", "ONE"]), status("OK"));
    assert_eq!(set(&mut client, &["timeout", "0", "save", "60 5 30 9"]), "OK");
    assert_eq!(client.call(&["ACL", "SETUSER", "ann", "off"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    let server = restart(server);
    let mut client = server.client();
    assert_eq!(client.info("role"), "master");
    assert_eq!((client.config("timeout"), client.config("save")), ("0".into(), "60 5 30 9".into()));
    assert_eq!(client.call(&["AUTH", "ann", "a"]).text().split(' ').next(), Some("WRONGPASS"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert_eq!(restart(server).client().config("save"), "60 5 30 9");
}

#[test]
fn config_rewrite_follows_a_retargeted_symlink() {
    let dir = TempDir::new();
    let (one, two) = (dir.write("one.conf", "timeout 1\n"), dir.write("two.conf", "timeout 1\n"));
    let link = dir.join("current.conf");
    std::os::unix::fs::symlink(&one, &link).unwrap();
    let named = link.display().to_string();
    let server = Server::with_args(dir, |port| vec![named.clone(), "--port".into(), port.to_string()]);
    let mut client = server.client();
    assert_eq!(client.info("config_file"), named);
    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(&two, &link).unwrap();
    assert_eq!(set(&mut client, &["timeout", "2"]), "OK");
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert_eq!(server.dir.read("one.conf"), "timeout 1\n");
    assert!(server.dir.read("two.conf").starts_with("timeout 2\n"));
}

#[test]
fn hidden_directives_of_valkeys_test_harness_are_accepted_with_a_warning() {
    let server = Server::with_config("io-threads-always-active yes\nmin-io-threads-avoid-copy-reply 2\n");
    assert!(server.log().contains("'io-threads-always-active' has no effect"));
    assert_eq!(server.client().config("min-io-threads-avoid-copy-reply"), "2");
}

#[test]
fn directives_of_later_releases_are_accepted_and_survive_config_rewrite() {
    let text = "set-max-listpack-entries  256\nprimaryauth x\nmptcp no\n";
    let server = Server::with_config(text);
    let mut client = server.client();
    assert_eq!(
        ["set-max-listpack-entries", "mptcp", "RDB-version-check"].map(|name| client.config(name)),
        ["256", "no", "strict"]
    );
    assert_eq!(["masterauth", "primaryauth"].map(|name| client.config(name)), ["x", "x"]);
    assert_eq!(set(&mut client, &["primaryauth", "y", "key-memory-histograms", "yes", "mptcp", "no"]), "OK");
    assert_eq!(["masterauth", "key-memory-histograms"].map(|name| client.config(name)), ["y", "yes"]);
    assert!(server.log().contains("'key-memory-histograms' has no effect: it was added in Redis 8.6"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    let written = server.dir.read("redis.conf");
    assert!(written.contains("\nset-max-listpack-entries  256\nmasterauth \"y\"\nmptcp no\n"), "{written}");
    assert!(written.contains("\nkey-memory-histograms \"yes\"\n"), "{written}");
}

#[test]
fn unknown_search_directives_are_accepted_with_a_warning() {
    let server = Server::with_config("Search-On-OOM return\nsearch-threads 2\nsearch-timeout 77\n");
    let mut client = server.client();
    assert!(server.log().contains("'search-on-oom' has no effect"), "{}", server.log());
    assert!(!server.log().contains("'search-timeout' has no effect"), "{}", server.log());
    assert_eq!(client.call(&["CONFIG", "GET", "search-timout"]).list(), []);
    assert_eq!(set(&mut client, &["search-threads", "8"]), "OK");
    assert_eq!(["search-on-oom", "search-threads"].map(|name| client.config(name)), ["return", "8"]);
    assert!(set(&mut client, &["search-timout", "1"]).contains("Unknown option"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    let written = server.dir.read("redis.conf");
    assert!(written.contains("\nSearch-On-OOM return\n") && written.contains("\nsearch-threads \"8\"\n"), "{written}");
}

#[test]
fn config_set_refuses_a_protection_that_the_server_lacks() {
    let server = Server::start();
    let mut client = server.client();
    let reply = set(&mut client, &["timeout", "9", "tls-expected-peer-name", "node.example"]);
    assert!(reply.contains("CONFIG SET failed") && reply.contains("Redis 8.10"), "{reply}");
    assert_eq!(["timeout", "tls-expected-peer-name"].map(|name| client.config(name)), ["0", ""]);
}

#[test]
fn failed_config_rewrite_leaves_the_file_unchanged() {
    let server = Server::with_config("timeout 5\n");
    let mut client = server.client();
    let before = server.dir.read("redis.conf");
    client.call(&["CONFIG", "SET", "timeout", "6"]);
    // Create a directory at the path of the temporary file, so that CONFIG REWRITE fails.
    let temp_path = server.dir.join(&format!("redis.conf.{}.tmp", server.pid()));
    std::fs::create_dir(&temp_path).unwrap();
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), error("ERR Rewriting config file: File exists"));
    assert_eq!(server.dir.read("redis.conf"), before);
    std::fs::remove_dir(&temp_path).unwrap();
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert!(server.dir.read("redis.conf").contains("timeout 6\n"));
}

#[test]
fn config_set_acquires_the_new_file_lock_before_releasing_the_old() {
    let first = Server::with_config("save 900 1\nenable-protected-configs yes\n");
    let second = Server::with_config("save 900 1\nenable-protected-configs yes\n");
    let (mut client, dir) = (second.client(), second.dir.path().display().to_string());
    let theirs = first.dir.path().display().to_string();
    let Reply::Error(text) = client.call(&["CONFIG", "SET", "dir", &theirs]) else {
        panic!("CONFIG SET let two servers write the same file")
    };
    assert!(text.contains("Another running instance writes"), "{text}");
    assert_eq!(client.config("dir"), dir);
    assert!(second.dir.join(".dump.rdb.lock").exists(), "the rejected change must keep the old lock");
    assert_eq!(client.call(&["CONFIG", "SET", "dbfilename", "other.rdb"]), status("OK"));
    assert!(second.dir.join(".other.rdb.lock").exists() && !second.dir.join(".dump.rdb.lock").exists());
    assert_eq!(client.call(&["CONFIG", "SET", "save", ""]), status("OK"));
    assert!(!second.dir.join(".other.rdb.lock").exists());
}

/// Source of a locale that collates c before b, and b before a.
const BACKWARDS: &str = "LC_COLLATE\norder_start forward\n<U0063>\n<U0062>\n<U0061>\norder_end\nEND LC_COLLATE\n";

#[test]
fn sort_alpha_and_lua_use_the_collation_of_the_locale() {
    let dir = TempDir::new();
    let source = dir.write("backwards.src", BACKWARDS);
    let made = dir.join("backwards");
    // With `-c`, localedef warns about the missing categories but still creates the locale.
    let run = Command::new("localedef").args(["-c", "-i", &source]).arg(&made).output();
    if run.is_err() || !made.join("LC_COLLATE").exists() {
        return crate::harness::skip_missing("localedef and its character maps (the package locales)");
    }
    let path = dir.path().display().to_string();
    let args = |_: &TempDir, port: u16| ["--port", &port.to_string(), "--save", ""].map(str::to_owned).to_vec();
    let server = Server::launch(dir, args, &[("LOCPATH", &path), ("LC_ALL", "backwards")]);
    let mut client = server.client();
    client.call(&["RPUSH", "l", "a", "c", "b", "ca", "a2"]);
    client.call(&["MSET", "w_a", "b", "w_b", "c", "w_c", "a"]);
    let mut sorted = |request: &str| {
        let reply = client.call(&request.split(' ').collect::<Vec<_>>());
        reply.list().iter().map(Reply::text).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(sorted("SORT l ALPHA"), "c ca b a a2");
    assert_eq!(sorted("SORT l ALPHA DESC LIMIT 0 2"), "a2 a");
    assert_eq!(sorted("SORT l BY w_* ALPHA LIMIT 2 3"), "b a c");
    assert_eq!(sorted("EVAL return{tostring('b'<'a')} 0"), "true");
    // SORT STORE ignores the locale, so that every replica stores the same result.
    client.call(&["SORT", "l", "ALPHA", "STORE", "stored"]);
    assert_eq!(client.call(&["LINDEX", "stored", "0"]), bulk("a"));
    let refusal = "ERR CONFIG SET failed (possibly related to argument 'locale-collate') - Invalid locale name";
    assert_eq!(client.call(&["CONFIG", "SET", "locale-collate", "nowhere"]), error(refusal));
    assert_eq!(client.call(&["SORT", "l", "ALPHA", "LIMIT", "0", "1"]).list(), [bulk("c")]);
    assert_eq!(set(&mut client, &["locale-collate", "C"]), "OK");
    assert_eq!(client.call(&["SORT", "l", "ALPHA", "LIMIT", "0", "1"]).list(), [bulk("a")]);
}
