//! Users and permissions: ACL, AUTH, ACL files, and which clients are disconnected when permissions change.
//!
//! These tests also pass on Redis 7.0.15 (`REDSTART_TEST_SERVER`), except for the Redis 7.2 fields in ACL LOG and INFO,
//! the database rules, the recheck of blocked clients, and the ACL file with an unmatched parenthesis, which crashes
//! Redis.

mod databases;

use std::assert_matches;

use crate::harness::{Client, Reply, Server, TempDir, bulk, error, run, status, wait_until};

const NO_KEY: &str = "NOPERM this user has no permissions to access one of the keys used as arguments";
const NO_CHANNEL: &str = "NOPERM this user has no permissions to access one of the channels used as arguments";
const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";

#[track_caller]
fn ok(client: &mut Client, line: &str) {
    assert_eq!(call(client, line), status("OK"), "{line}");
}

fn call(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

fn noperm_command(name: &str) -> Reply {
    error(&format!("NOPERM this user has no permissions to run the '{name}' command"))
}

/// Returns a connection that is authenticated as `user`.
fn login(server: &Server, user: &str, password: &str) -> Client {
    let mut client = server.client();
    ok(&mut client, &format!("AUTH {user} {password}"));
    client
}

/// Returns the lines of ACL LIST.
fn users(client: &mut Client) -> Vec<String> {
    call(client, "ACL LIST").list().iter().map(Reply::text).collect()
}

fn is_closed(mut client: Client) -> bool {
    client.try_call(&[&["PING"]]).is_none()
}

#[test]
fn key_permissions_cover_every_key_and_option_of_a_request() {
    let server = Server::start();
    ok(&mut server.client(), "ACL SETUSER bob on >pw +@all ~own* %W~write* %R~read* (~other* +@all)");
    let mut bob = login(&server, "bob", "pw");
    for allowed in ["SET write v", "MSET own read write read", "MSET other1 v other2 v"] {
        ok(&mut bob, allowed);
    }
    for denied in [
        "SET write v GET",
        "MSET own v read v",
        "MSET own v other v",
        "RENAME own read",
        "BITOP AND own own write",
        "GEORADIUS own 0 0 1 m STORE own STORE read",
        "EVAL return 2 own read",
    ] {
        assert_eq!(call(&mut bob, denied), error(NO_KEY), "{denied}");
    }
}

#[test]
fn pfmerge_without_a_source_obeys_key_permissions() {
    let server = Server::start();
    ok(&mut server.client(), "ACL SETUSER bob on >pw +@all ~own*");
    let mut bob = login(&server, "bob", "pw");
    ok(&mut bob, "PFMERGE own");
    assert_eq!(call(&mut bob, "PFMERGE other"), error(NO_KEY));
    assert_matches!(call(&mut bob, "EVAL redis.call('pfmerge','other') 0"), Reply::Error(_));
    assert_eq!(call(&mut server.client(), "EXISTS other"), Reply::Int(0));
}

#[test]
fn rules_restrict_commands_keys_and_channels() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER bob on >pw ~a* %R~r* +@read +set +select|1 -mget +config|get &news.*");
    let mut bob = login(&server, "bob", "pw");
    assert_eq!(call(&mut bob, "ACL WHOAMI"), noperm_command("acl|whoami"));
    ok(&mut bob, "SET a 1");
    assert_eq!(call(&mut bob, "GET r"), Reply::Nil);
    assert_eq!(call(&mut bob, "SET r 1"), error(NO_KEY));
    assert_eq!(call(&mut bob, "GET b"), error(NO_KEY));
    assert_eq!(call(&mut bob, "MGET a"), noperm_command("mget"));
    assert_eq!(call(&mut bob, "DEL a"), noperm_command("del"));
    assert_eq!(call(&mut bob, "CONFIG SET port 1"), noperm_command("config|set"));
    assert_eq!(call(&mut bob, "CONFIG GET port").list().len(), 2);
    ok(&mut bob, "SELECT 1");
    assert_eq!(call(&mut bob, "SELECT 2"), noperm_command("select"));
    assert_eq!(call(&mut bob, "NOSUCH"), error("ERR unknown command 'NOSUCH', with args beginning with: "));
    // Commands that need no authentication are allowed for every user.
    assert_eq!(call(&mut bob, "RESET"), status("RESET"));
    assert_eq!(call(&mut bob, "ACL WHOAMI"), bulk("default"));
    ok(&mut admin, "ACL SETUSER bob +publish +subscribe +psubscribe");
    let mut bob = login(&server, "bob", "pw");
    assert_eq!(call(&mut bob, "PUBLISH news.a x"), Reply::Int(0));
    assert_eq!(call(&mut bob, "PUBLISH old x"), error(NO_CHANNEL));
    assert_eq!(call(&mut bob, "PSUBSCRIBE news.a*"), error(NO_CHANNEL));
    assert_eq!(call(&mut bob, "PSUBSCRIBE news.*").list()[0], bulk("psubscribe"));
}

#[test]
fn dryrun_checks_keys_at_every_argument_position() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER k +@all %R~r* %W~w* %RW~b*");
    let denied = |key: &str| bulk(&format!("This user has no permissions to access the '{key}' key"));
    for line in [
        "COPY r w",
        "SORT r STORE w",
        "GEORADIUS r 1 2 3 m STORE w",
        "XREAD STREAMS r r 0 0",
        "XREADGROUP GROUP g c STREAMS b 0",
        "MIGRATE h 1 b 0 10",
        "ZUNIONSTORE w 2 r r",
        "SET w x",
        "SINTERCARD 2 r r",
        "BITFIELD r GET u4 0",
        "LMOVE b w LEFT LEFT",
        "EXISTS w",
    ] {
        assert_eq!(call(&mut admin, &format!("ACL DRYRUN k {line}")), status("OK"), "{line}");
    }
    for (line, key) in [
        ("COPY w r", "w"),
        ("COPY r r2", "r2"),
        ("SORT r STORE r3", "r3"),
        ("GEORADIUS r 1 2 3 m STOREDIST r4", "r4"),
        ("XREAD STREAMS r w 0 0", "w"),
        ("MIGRATE h 1 r 0 10", "r"),
        ("ZUNIONSTORE w 2 r w2", "w2"),
        ("SET w x GET", "w"),
        ("SINTERCARD 2 r w", "w"),
        ("BITFIELD r SET u4 0 1", "r"),
        ("MGET r x", "x"),
        ("EXISTS x", "x"),
    ] {
        assert_eq!(call(&mut admin, &format!("ACL DRYRUN k {line}")), denied(key), "{line}");
    }
    let no_run = bulk("This user has no permissions to run the 'get' command");
    ok(&mut admin, "ACL SETUSER k -get");
    assert_eq!(call(&mut admin, "ACL DRYRUN k GET r"), no_run);
    assert_eq!(call(&mut admin, "ACL DRYRUN x GET r"), error("ERR User 'x' not found"));
    assert_eq!(call(&mut admin, "ACL DRYRUN k NOSUCH r"), error("ERR Command 'NOSUCH' not found"));
    assert_eq!(call(&mut admin, "ACL DRYRUN k GET"), error("ERR wrong number of arguments for 'get' command"));
}

#[test]
fn sort_by_and_get_require_read_access_to_all_keys() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER s on nopass ~l +@all");
    let mut sorter = login(&server, "s", "x");
    let (by, get) = ("ERR BY option of SORT denied due to insufficient ACL permissions.", "ERR GET option of SORT");
    assert_eq!(call(&mut sorter, "SORT l BY nosort"), Reply::Array(vec![]));
    assert_eq!(call(&mut sorter, "SORT l BY w_*"), error(by));
    assert!(call(&mut sorter, "SORT l GET #").text().starts_with(get));
    assert_eq!(call(&mut sorter, "SORT l LIMIT a b BY w_*"), error("ERR value is not an integer or out of range"));
    assert_eq!(call(&mut sorter, "SORT l NOSUCH BY w_*"), error("ERR syntax error"));
    assert_eq!(call(&mut sorter, "SORT x BY w_*"), error(NO_KEY));
    ok(&mut sorter, "MULTI");
    assert_eq!(call(&mut sorter, "SORT l BY w_*"), status("QUEUED"));
    assert_eq!(call(&mut sorter, "EXEC"), Reply::Array(vec![error(by)]));
    ok(&mut admin, "ACL SETUSER s %R~*");
    assert_eq!(call(&mut sorter, "SORT l BY w_* GET #"), Reply::Array(vec![]));
}

#[test]
fn exec_rechecks_permissions() {
    let server = Server::start();
    let mut admin = server.client();
    for (rule, reason) in [
        ("-incr", "no permission to run the command"),
        ("resetkeys", "no permission to use its keys"),
        ("resetchannels", "no permission to use its channels"),
    ] {
        ok(&mut admin, "ACL SETUSER w reset on nopass ~k +@all &c");
        let mut w = login(&server, "w", "x");
        ok(&mut w, "MULTI");
        assert_eq!(call(&mut w, "INCR k"), status("QUEUED"));
        assert_eq!(call(&mut w, "PUBLISH c x"), status("QUEUED"));
        ok(&mut admin, &format!("ACL SETUSER w {rule}"));
        let Reply::Array(replies) = call(&mut w, "EXEC") else { panic!("an array") };
        let refused = error(&format!("NOPERM ACLs rules changed after this command was queued: {reason}"));
        assert_eq!(replies.iter().filter(|reply| **reply == refused).count(), 1, "{rule}: {replies:?}");
        let entry = call(&mut admin, "ACL LOG 1").list()[0].clone();
        assert_eq!(entry.list()[5], bulk("multi"));
    }
    ok(&mut admin, "ACL SETUSER w reset on nopass ~k +@all");
    let mut w = login(&server, "w", "x");
    ok(&mut w, "MULTI");
    assert_eq!(call(&mut w, "GET other"), error(NO_KEY));
    assert_eq!(call(&mut w, "EXEC"), error("EXECABORT Transaction discarded because of previous errors."));
}

#[test]
fn invalid_setuser_or_deluser_changes_nothing() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on ~a +get");
    let before = users(&mut admin);
    for (rules, why) in [
        ("+set nonsense", "ERR Error in ACL SETUSER modifier 'nonsense': Syntax error"),
        ("+set +nosuch", "ERR Error in ACL SETUSER modifier '+nosuch': Unknown command or category name in ACL"),
        ("off (~b +x)", "ERR Error in ACL SETUSER modifier '(~b +x)': Unknown command or category name in ACL"),
    ] {
        assert_eq!(call(&mut admin, &format!("ACL SETUSER u {rules}")), error(why));
        assert_eq!(call(&mut admin, &format!("ACL SETUSER new {rules}")), error(why));
    }
    let open = admin.call(&["ACL", "SETUSER", "u", "off", "(~b", "+get"]);
    assert!(open.text().starts_with("ERR Unmatched parenthesis in acl selector starting at '"));
    assert_eq!(users(&mut admin), before);
    let spaces = error("ERR Usernames can't contain spaces or null characters");
    assert_eq!(admin.call(&["ACL", "SETUSER", "a b"]), spaces);
    assert_eq!(call(&mut admin, "ACL DELUSER u default"), error("ERR The 'default' user cannot be removed"));
    assert_eq!(users(&mut admin), before);
    assert_eq!(call(&mut admin, "ACL DELUSER none u u"), Reply::Int(1));
    assert_eq!(users(&mut admin), ["user default on nopass ~* &* +@all"]);
}

#[test]
fn getuser_replies_in_resp2_and_resp3() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on >x %R~r ~a resetchannels &c -@all +get (+set ~b)");
    let hash = "2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881";
    let line = format!("user u on #{hash} %R~r ~a resetchannels &c -@all +get (~b resetchannels -@all +set)");
    assert_eq!(users(&mut admin)[1], line);
    let bulks = |words: &[&str]| words.iter().map(|word| bulk(word)).collect::<Vec<_>>();
    let rules = ["commands", "-@all +get", "keys", "%R~r ~a", "channels", "&c"];
    let selector = bulks(&["commands", "-@all +set", "keys", "~b", "channels", ""]);
    let shown = |flags: Reply, selector: Reply| {
        let head = vec![bulk("flags"), flags, bulk("passwords"), Reply::Array(bulks(&[hash]))];
        [head, bulks(&rules), vec![bulk("selectors"), Reply::Array(vec![selector])]].concat()
    };
    let expected = shown(Reply::Array(bulks(&["on"])), Reply::Array(selector.clone()));
    assert_eq!(call(&mut admin, "ACL GETUSER u"), Reply::Array(expected));
    assert_eq!(call(&mut admin, "ACL GETUSER none"), Reply::Nil);
    call(&mut admin, "HELLO 3");
    let expected = shown(Reply::Set(bulks(&["on"])), Reply::Map(selector));
    assert_eq!(call(&mut admin, "ACL GETUSER u"), Reply::Map(expected));
}

#[test]
fn acl_log_records_and_counts_denials() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on >x ~a +get +client|setname");
    let mut u = login(&server, "u", "x");
    ok(&mut u, "CLIENT SETNAME me");
    for line in ["GET b", "GET b", "SET a 1", "GET b"] {
        assert!(call(&mut u, line).text().starts_with("NOPERM"));
    }
    assert_eq!(call(&mut u, "AUTH u wrong"), error(WRONGPASS));
    let Reply::Array(entries) = call(&mut admin, "ACL LOG") else { panic!("an array") };
    let fields = |entry: &Reply, at: &[usize]| at.iter().map(|at| entry.list()[*at].text()).collect::<Vec<_>>();
    assert_eq!(entries.len(), 3);
    assert_eq!(fields(&entries[0], &[3, 5, 7, 9]), ["auth", "toplevel", "AUTH", "u"]);
    assert_eq!(fields(&entries[1], &[3, 5, 7, 9]), ["key", "toplevel", "b", "u"]);
    assert_eq!(entries[1].list()[1], Reply::Int(3));
    assert_eq!(fields(&entries[2], &[3, 5, 7, 9]), ["command", "toplevel", "set", "u"]);
    assert!(entries[1].list()[11].text().parse::<f64>().unwrap() < 60.0);
    let client = entries[1].list()[13].text();
    assert!(client.contains(" name=me ") && client.contains(" user=u ") && client.contains(" cmd=get "), "{client}");
    assert_eq!(call(&mut admin, "ACL LOG 1").list().len(), 1);
    assert_eq!(call(&mut admin, "ACL LOG -1").list().len(), 0);
    ok(&mut admin, "ACL LOG RESET");
    assert_eq!(call(&mut admin, "ACL LOG").list().len(), 0);
    ok(&mut admin, "CONFIG SET acllog-max-len 2");
    ["GET x", "GET y", "GET z"].iter().for_each(|line| {
        call(&mut u, line);
    });
    assert_eq!(call(&mut admin, "ACL LOG").list().len(), 2);
}

#[test]
fn info_counts_acl_denials() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on >x ~a &c +get +publish");
    let mut u = login(&server, "u", "x");
    for line in ["GET b", "GET b", "SET a 1", "PUBLISH d x", "AUTH u wrong"] {
        call(&mut u, line);
    }
    let counts = ["auth", "cmd", "key", "channel"].map(|what| admin.info(&format!("acl_access_denied_{what}")));
    assert_eq!(counts, ["1", "1", "2", "1"]);
    assert_eq!(admin.info("errorstat_NOPERM"), "count=4");
}

#[test]
fn acl_log_has_the_redis_7_2_fields() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on nopass");
    let mut u = login(&server, "u", "x");
    call(&mut u, "GET a");
    call(&mut u, "GET a");
    call(&mut u, "SET a 1");
    call(&mut admin, "HELLO 3");
    let entries = call(&mut admin, "ACL LOG");
    let entry = entries.list()[1].list();
    let names: Vec<String> = entry.iter().step_by(2).map(Reply::text).collect();
    let new = ["client-info", "entry-id", "timestamp-created", "timestamp-last-updated"];
    assert_eq!(names[..6], ["count", "reason", "context", "object", "username", "age-seconds"]);
    assert_eq!(names[6..], new);
    assert_eq!((&entry[1], &entry[15]), (&Reply::Int(2), &Reply::Int(0)));
    assert_eq!(entries.list()[0].list()[15], Reply::Int(1));
}

#[test]
fn client_is_disconnected_when_its_channel_or_user_is_removed() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER p on nopass +@all ~* &a &b");
    let (mut stays, mut goes, plain) = (login(&server, "p", "x"), login(&server, "p", "x"), login(&server, "p", "x"));
    call(&mut stays, "SUBSCRIBE a");
    call(&mut goes, "SUBSCRIBE a b");
    goes.reply();
    ok(&mut admin, "ACL SETUSER p resetchannels &a");
    assert!(!call(&mut admin, "CLIENT LIST").text().contains("sub=2"));
    assert!(is_closed(goes));
    assert_eq!(call(&mut stays, "PING"), Reply::Array(vec![bulk("pong"), bulk("")]));
    let mut own = login(&server, "p", "x");
    assert_eq!(call(&mut own, "ACL DELUSER p"), Reply::Int(1));
    assert!(is_closed(own) && is_closed(stays) && is_closed(plain));
    assert_eq!(call(&mut admin, "AUTH p x"), error(WRONGPASS));
    assert_eq!(call(&mut admin, "PING"), status("PONG"));
}

#[test]
fn client_list_and_kill_identify_clients_by_user() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on nopass +@all ~* &*");
    let u = login(&server, "u", "x");
    assert!(call(&mut admin, "CLIENT LIST").text().contains(" user=u "));
    assert!(call(&mut admin, "CLIENT INFO").text().contains(" user=default "));
    assert_eq!(call(&mut admin, "CLIENT KILL USER none"), error("ERR No such user 'none'"));
    assert_eq!(call(&mut admin, "CLIENT KILL USER u"), Reply::Int(1));
    assert!(is_closed(u));
}

#[test]
fn requirepass_and_setuser_both_set_the_default_password() {
    let server = Server::with_config("requirepass one\n");
    let mut admin = server.client();
    assert_eq!(call(&mut admin, "PING"), error("NOAUTH Authentication required."));
    ok(&mut admin, "AUTH one");
    ok(&mut admin, "CONFIG SET requirepass two");
    assert_eq!(call(&mut server.client(), "AUTH one"), error(WRONGPASS));
    ok(&mut server.client(), "AUTH two");
    ok(&mut admin, "ACL SETUSER default >three");
    ok(&mut server.client(), "AUTH three");
    assert_eq!(admin.config("requirepass"), "two");
    ok(&mut admin, "CONFIG SET requirepass four");
    assert_eq!(call(&mut server.client(), "AUTH three"), error(WRONGPASS));
    admin.call(&["CONFIG", "SET", "requirepass", ""]);
    assert_eq!(call(&mut server.client(), "PING"), status("PONG"));
    ok(&mut admin, "ACL SETUSER default off");
    assert_eq!(call(&mut server.client(), "PING"), error("NOAUTH Authentication required."));
}

#[test]
fn rules_use_the_original_names_of_renamed_commands() {
    let server = Server::with_config("rename-command get fetch\nrename-command set \"\"\nrename-command type TYPE\n");
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on nopass ~* +get +set");
    let mut u = login(&server, "u", "x");
    assert_eq!(call(&mut u, "FETCH a"), Reply::Nil);
    ok(&mut admin, "ACL SETUSER u -get");
    assert_eq!(call(&mut u, "FETCH a"), noperm_command("get"));
    assert_eq!(users(&mut admin)[1], "user u on nopass ~* resetchannels -@all +set -get");
    let unknown = error("ERR Error in ACL SETUSER modifier '+fetch': Unknown command or category name in ACL");
    assert_eq!(call(&mut admin, "ACL SETUSER u +fetch"), unknown);
}

#[test]
fn slowlog_redacts_passwords() {
    let server = Server::with_config("slowlog-log-slower-than 0\n");
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on >hidden");
    call(&mut admin, "AUTH u hidden");
    let mut again = server.client();
    let calls = call(&mut again, "SLOWLOG GET");
    let seen: Vec<String> = calls.list().iter().flat_map(|call| call.list()[3].list()).map(Reply::text).collect();
    assert!(!seen.iter().any(|word| word.contains("hidden")) && seen.contains(&"SETUSER".to_owned()), "{seen:?}");
}

#[test]
fn config_rewrite_persists_users() {
    let server = Server::with_config("user default on nopass ~* +@all\nuser u on >x ~a +get\nuser v on +@all\n");
    let mut admin = server.client();
    assert_eq!(users(&mut admin).len(), 3);
    ok(&mut admin, "ACL SETUSER u -get +set");
    assert_eq!(call(&mut admin, "ACL DELUSER v"), Reply::Int(1));
    ok(&mut admin, "CONFIG REWRITE");
    let before = users(&mut admin);
    let dir = server.into_dir();
    let text = dir.read("redis.conf");
    assert_eq!(text.lines().filter(|line| line.starts_with("user ")).collect::<Vec<_>>(), before);
    let server =
        Server::with_args(dir, |port| ["redis.conf".to_owned(), "--port".to_owned(), port.to_string()].to_vec());
    assert_eq!(users(&mut server.client()), before);
}

#[test]
fn aclfile_is_saved_and_loaded_atomically() {
    let dir = TempDir::new();
    let path = dir.write("users.acl", "user a on >x ~a +get +ping\nuser b on nopass +@all\n");
    let server = Server::in_dir(dir, &format!("aclfile {path}\n"));
    let mut admin = server.client();
    assert_eq!(users(&mut admin).len(), 3);
    let a = login(&server, "a", "x");
    ok(&mut admin, "ACL SETUSER a +set");
    ok(&mut admin, "ACL SAVE");
    assert_eq!(server.dir.read("users.acl").lines().collect::<Vec<_>>(), users(&mut admin));
    ok(&mut admin, "CONFIG REWRITE");
    assert!(!server.dir.read("redis.conf").contains("\nuser "));
    server.dir.write("users.acl", "user a on\nnonsense\nuser b +nosuch (\nuser a off\n");
    let text = call(&mut admin, "ACL LOAD").text();
    for part in [
        &format!("ERR {path}:2 should start with user keyword followed by the username. "),
        &format!("{path}:3: Unmatched parenthesis in selector definition."),
        "WARNING: Duplicate user 'a' found on line 4. ",
        "WARNING: ACL errors detected, so all users keep their current rules",
    ] {
        assert!(text.contains(part), "{part} in {text}");
    }
    assert_eq!(users(&mut admin).len(), 3);
    server.dir.write("users.acl", "user c on nopass +@all\n");
    ok(&mut admin, "ACL LOAD");
    assert!(is_closed(a));
    let names: Vec<String> = call(&mut admin, "ACL USERS").list().iter().map(Reply::text).collect();
    assert_eq!(names, ["c", "default"]);
    std::fs::remove_file(&path).unwrap();
    let missing = format!("ERR Error loading ACLs, opening file '{path}': No such file or directory");
    assert_eq!(call(&mut admin, "ACL LOAD"), error(&missing));
    assert_eq!(call(&mut admin, "ACL USERS").list().len(), 2);
}

#[test]
fn acl_load_disconnects_only_clients_that_lose_their_user_or_channel() {
    let dir = TempDir::new();
    let path = dir.write("users.acl", "user a on nopass +@all ~* &*\nuser b on nopass +@all ~* &*\n");
    let server = Server::in_dir(dir, &format!("aclfile {path}\n"));
    let mut admin = login(&server, "a", "x");
    let [mut plain, mut subscriber, mut lost, gone] = ["a", "a", "a", "b"].map(|user| login(&server, user, "x"));
    call(&mut subscriber, "SUBSCRIBE one");
    call(&mut lost, "SUBSCRIBE two");
    ok(&mut admin, "ACL LOAD");
    assert_eq!(call(&mut admin, "PUBLISH two m"), Reply::Int(1));
    assert_eq!(lost.reply().list().len(), 3);
    server.dir.write("users.acl", "user a on nopass +@all -set ~* &one\nuser c on nopass +@all ~*\n");
    ok(&mut admin, "ACL LOAD");
    assert!(is_closed(lost) && is_closed(gone));
    assert_eq!(call(&mut admin, "PUBLISH one m"), Reply::Int(1));
    assert_eq!(subscriber.reply().list().len(), 3);
    assert_eq!(call(&mut plain, "ACL WHOAMI"), bulk("a"));
    assert_eq!(call(&mut plain, "SET k v"), noperm_command("set"));
}

#[test]
fn acl_load_and_save_fail_without_an_aclfile() {
    let server = Server::start();
    for line in ["ACL LOAD", "ACL SAVE"] {
        let text = call(&mut server.client(), line).text();
        assert!(text.starts_with("ERR This Redis instance is not configured to use an ACL file."), "{text}");
    }
}

#[test]
fn startup_fails_on_invalid_user_definitions() {
    let cases = [
        ("user u on nonsense\n", "Error in user declaration 'u': Syntax error"),
        ("user u on\nuser u off\n", "Error in user declaration 'u': Duplicate user found. Merge its definitions"),
        ("user u on +nosuch\n", "Error loading ACL rule '+nosuch' for the user named 'u': Unknown command or category"),
        ("user \"a b\" on\n", "Spaces not allowed in ACL usernames"),
        ("user u on\naclfile x.acl\n", "has both 'user' lines and 'aclfile'"),
        ("aclfile missing.acl\n", "Aborting Redis startup because of ACL errors: Error loading ACLs, opening file"),
    ];
    for (text, reason) in cases {
        let dir = TempDir::new();
        let name = dir.write("redis.conf", text);
        let exited = run(&dir, &[&name, "--port", "0"]);
        assert_eq!(exited.code, Some(1), "{text}");
        assert!(exited.output.contains(reason), "{reason} in {}", exited.output);
    }
}

#[test]
fn blocked_client_permissions_are_rechecked_when_its_key_is_ready() {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, "ACL SETUSER u on nopass ~l +blpop +ping");
    let mut u = login(&server, "u", "x");
    u.send(&["BLPOP", "l", "0"]);
    wait_until("the client to block", || admin.info("blocked_clients") == "1");
    ok(&mut admin, "ACL SETUSER u -blpop");
    assert_eq!(call(&mut admin, "RPUSH l x"), Reply::Int(1));
    assert_eq!(u.reply(), noperm_command("blpop"));
    assert_eq!(call(&mut u, "PING"), status("PONG"));
    assert_eq!(call(&mut admin, "LLEN l"), Reply::Int(1));
    assert_eq!(call(&mut admin, "ACL LOG").list()[0].list()[7], bulk("blpop"));
}

#[test]
fn replica_authenticates_as_masteruser() {
    let master =
        Server::with_config("user default off\nuser sync on >pw +psync +replconf +ping\nuser a on nopass ~* +@all\n");
    let text = format!("replicaof 127.0.0.1 {}\nmasteruser sync\nmasterauth pw\n", master.port);
    let replica = Server::with_config(&text);
    let mut a = login(&master, "a", "x");
    ok(&mut a, "SET k v");
    let mut reader = replica.client();
    wait_until("the key to arrive", || call(&mut reader, "GET k") == bulk("v"));
    // The replica's own ACL rules do not apply to commands from the master.
    ok(&mut reader, "ACL SETUSER default resetkeys -set");
    ok(&mut a, "SET k w");
    ok(&mut reader, "ACL SETUSER default +get ~k");
    wait_until("the change to arrive", || call(&mut reader, "GET k") == bulk("w"));
}

#[test]
fn hello_uses_the_last_auth_and_setname_and_changes_nothing_on_error() {
    let server = Server::start();
    let mut admin = server.client();
    for user in ["one", "two"] {
        assert_eq!(call(&mut admin, &format!("ACL SETUSER {user} on >pw +@all")), status("OK"));
    }
    let mut client = server.client();
    call(&mut client, "CLIENT SETNAME first");
    call(&mut client, "HELLO 2 AUTH one wrong AUTH two pw AUTH one pw SETNAME a SETNAME b");
    let identity = |client: &mut Client| (call(client, "ACL WHOAMI").text(), call(client, "CLIENT GETNAME").text());
    assert_eq!(identity(&mut client), ("one".to_owned(), "b".to_owned()));
    for refused in [
        "HELLO 2 SETNAME c AUTH two pw AUTH one wrong",
        "HELLO 2 AUTH two pw NOSUCH",
        "HELLO 2 AUTH two pw SETNAME c SETNAME c\u{fc}",
        "HELLO 9 AUTH two pw",
    ] {
        assert_matches!(call(&mut client, refused), Reply::Error(_), "{refused}");
        assert_eq!(identity(&mut client), ("one".to_owned(), "b".to_owned()), "{refused}");
    }
}
