//! `compat-version`: the reported version, the format of doubles and the wording of ACL errors.

use std::assert_matches;

use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

const LONG: &str = "0.10000000000000001";

fn set_version(client: &mut Client, version: &str) {
    assert_eq!(client.call(&["CONFIG", "SET", "compat-version", version]), status("OK"));
}

#[test]
fn compat_version_selects_the_version_in_info_hello_and_scripts() {
    let server = Server::start();
    let mut client = server.client();
    let library = "#!lua name=lib\nlocal at_load = redis.REDIS_VERSION\n\
                   redis.register_function('versions', function() return {at_load, redis.REDIS_VERSION} end)";
    assert_eq!(client.config("compat-version"), "7.0");
    for (setting, version, number) in [
        ("8.0", "8.0.0", 0x08_0000),
        ("8.8", "8.8.0", 0x08_0800),
        ("7.0", "7.4.0", 0x07_0400),
        ("3.0", "7.4.0", 0x07_0400),
    ] {
        set_version(&mut client, setting);
        assert_eq!(client.config("compat-version"), setting);
        assert_eq!(client.info("redis_version"), version);
        assert_eq!(client.call(&["HELLO"]).list()[3], bulk(version));
        let script = client.call(&["EVAL", "return {redis.REDIS_VERSION, redis.REDIS_VERSION_NUM}", "0"]);
        assert_eq!(script.list(), [bulk(version), Reply::Int(number)]);
        assert_eq!(client.call(&["FUNCTION", "LOAD", "REPLACE", library]), bulk("lib"));
        assert_eq!(client.call(&["FCALL", "versions", "0"]).list(), [bulk("7.4.0"), bulk(version)]);
    }
    assert_matches!(client.call(&["CONFIG", "SET", "compat-version", "9.0"]), Reply::Error(_));
}

#[test]
fn compat_version_selects_the_format_of_doubles_from_the_next_command_on() {
    let server = Server::start();
    let (mut client, mut blocked) = (server.client(), server.client());
    blocked.send(&["BZPOPMIN", "queue", "0"]);
    wait_until("the client is blocked", || client.info("blocked_clients") == "1");
    client.call(&["ZADD", "z", "0.1", "a"]);
    client.call(&["GEOADD", "g", "13.361389", "38.115556", "a"]);
    client.call(&["MULTI"]);
    client.call(&["ZSCORE", "z", "a"]);
    client.call(&["CONFIG", "SET", "compat-version", "8.0"]);
    client.call(&["ZSCORE", "z", "a"]);
    assert_eq!(client.call(&["EXEC"]).list(), [bulk(LONG), status("OK"), bulk("0.1")]);
    assert_eq!(client.call(&["ZSCAN", "z", "0"]).list()[1].list()[1], bulk("0.1"));
    assert_eq!(client.call(&["GEOPOS", "g", "a"]).list()[0].list()[0], bulk("13.361389338970184"));
    for script in ["return redis.call('ZSCORE', 'z', 'a')", "return redis.call('ECHO', 0.1)", "return {double = 0.1}"] {
        assert_eq!(client.call(&["EVAL", script, "0"]), bulk("0.1"), "{script}");
    }
    client.call(&["ZADD", "queue", "0.1", "a"]);
    assert_eq!(blocked.reply().list()[2], bulk("0.1"));
}

#[test]
fn compat_version_may_differ_between_master_and_replica() {
    let master = Server::with_config("compat-version 8.8\nrepl-diskless-sync-delay 0\nenable-debug-command yes\n");
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\nenable-debug-command yes\n", master.port));
    let (mut writer, mut reader) = (master.client(), replica.client());
    wait_until("the link is up", || reader.info("master_link_status") == "up");
    let script = "redis.call('SET', 'score', redis.call('ZINCRBY', 'z', 0.1, 0.1)) \
                  redis.call('SET', 'version', redis.REDIS_VERSION)";
    writer.call(&["EVAL", script, "0"]);
    wait_until("the writes have arrived", || reader.call(&["GET", "version"]) == bulk("8.8.0"));
    assert_eq!(reader.call(&["DEBUG", "DIGEST"]), writer.call(&["DEBUG", "DIGEST"]));
    assert_eq!((reader.call(&["GET", "score"]), reader.call(&["ZSCORE", "z", "0.1"])), (bulk("0.1"), bulk(LONG)));
}

#[test]
fn compat_version_does_not_change_what_a_script_in_the_aof_writes() {
    let dir = crate::harness::TempDir::new();
    let script = ["EVAL", "redis.call('MSET', 'number', 0.1, 'version', redis.REDIS_VERSION)", "0"];
    std::fs::write(dir.join("appendonly.aof"), crate::harness::encode_request(&script)).unwrap();
    let server = Server::in_dir(dir, "appendonly yes\ncompat-version 8.8\n");
    assert_eq!(server.client().call(&["MGET", "number", "version"]).list(), [bulk(LONG), bulk("7.4.0")]);
}

#[test]
fn compat_version_is_rewritten_only_if_it_is_not_the_default() {
    let server = Server::with_config("");
    let mut client = server.client();
    let file = client.info("config_file");
    for (version, line) in [("7.0", None), ("8.8", Some("compat-version 8.8"))] {
        set_version(&mut client, version);
        assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
        let text = std::fs::read_to_string(&file).unwrap();
        assert_eq!(text.lines().find(|line| line.starts_with("compat-version")), line);
    }
}

#[test]
fn compat_version_8_words_acl_errors_as_redis_8() {
    let server = Server::with_config("compat-version 8.8\nuser u on nopass ~a &a +get +publish +eval\n");
    let mut admin = server.client();
    let mut client = server.client();
    client.call(&["AUTH", "u", "any"]);
    for (command, reason) in [
        (&["SET", "a", "b"][..], "User u has no permissions to run the 'set' command"),
        (&["GET", "b"], "No permissions to access a key"),
        (&["PUBLISH", "b", "c"], "No permissions to access a channel"),
    ] {
        assert_eq!(client.call(command), error(&format!("NOPERM {reason}")));
        let script = [&["EVAL", "return redis.pcall(unpack(ARGV))", "0"], command].concat();
        assert_eq!(client.call(&script), error(&format!("ERR ACL failure in script: {reason}")));
    }
    assert_eq!(admin.call(&["ACL", "LOG"]).list().len(), 6);
    let dry_run = admin.call(&["ACL", "DRYRUN", "u", "GET", "b"]);
    assert_eq!(dry_run, bulk("User u has no permissions to access the 'b' key"));
}
