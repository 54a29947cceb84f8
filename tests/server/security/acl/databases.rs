//! The database rules of Valkey 9.1: `db=`, `alldbs` and `resetdbs`.

use std::assert_matches;

use super::{call, login, ok, users};
use crate::harness::{Client, Reply, Server, bulk, error, status, wait_until};

const NO_DATABASE: &str = "NOPERM No permissions to access database";

/// Starts a server with the user `app`, and returns it with a client of the default user and a client of `app`.
fn with_user(rules: &str) -> (Server, Client, Client) {
    let server = Server::start();
    let mut admin = server.client();
    ok(&mut admin, &format!("ACL SETUSER app on nopass ~* +@all {rules}"));
    let app = login(&server, "app", "any");
    (server, admin, app)
}

#[track_caller]
fn assert_denied(client: &mut Client, lines: &[&str]) {
    for line in lines {
        assert_eq!(call(client, line), error(NO_DATABASE), "{line}");
    }
}

#[test]
fn database_rules_cover_the_selected_and_the_named_databases() {
    let (_server, mut admin, mut app) = with_user("db=1,2");
    assert_eq!(call(&mut app, "PING"), status("PONG"));
    assert_denied(&mut app, &["GET k", "DBSIZE", "SCAN 0", "WATCH k", "FLUSHDB", "MOVE k 1", "COPY k c DB 1"]);
    ok(&mut app, "SELECT 1");
    ok(&mut app, "SET k v");
    assert_denied(&mut app, &["SELECT 0", "MOVE k 3", "SWAPDB 1 3", "SWAPDB 3 1", "FLUSHALL", "COPY k c DB 2 DB 3"]);
    assert_eq!(call(&mut app, "SELECT 16"), error("ERR DB index is out of range"));
    assert_eq!(call(&mut app, "COPY k c REPLACE DB 2"), Reply::Int(1));
    ok(&mut app, "SWAPDB 1 2");
    assert_eq!(admin.info("acl_access_denied_db"), "13");
    let log = call(&mut admin, "ACL LOG 1");
    let entry = log.list()[0].list();
    assert_eq!((&entry[3], &entry[7]), (&bulk("database"), &bulk("3")));
    assert!(call(&mut admin, "ACL DRYRUN app CLUSTER GETKEYSINSLOT 1 1").text().contains("no permissions"));
    assert_eq!(call(&mut admin, "ACL DRYRUN app SELECT 5"), bulk("User app has no permissions to access database 5"));
}

#[test]
fn database_rules_follow_select_in_transactions_and_scripts() {
    let (_server, mut admin, mut app) = with_user("db=1");
    ok(&mut app, "MULTI");
    for line in ["SELECT 1", "SET k v"] {
        assert_eq!(call(&mut app, line), status("QUEUED"));
    }
    assert_eq!(call(&mut app, "EXEC").list(), [status("OK"), status("OK")]);
    let script = app.call(&["EVAL", "redis.call('select', 3) redis.call('set', 'k', 'v')", "0"]);
    assert!(script.text().contains("No permissions to access database"), "{script:?}");
    assert_eq!(app.call(&["EVAL", "return redis.acl_check_cmd('select', 3)", "0"]), Reply::Nil);

    ok(&mut app, "MULTI");
    assert_eq!(call(&mut app, "SET k changed"), status("QUEUED"));
    ok(&mut admin, "ACL SETUSER app db=2");
    assert!(call(&mut app, "EXEC").list()[0].text().ends_with("no permission to access the database"));
}

#[test]
fn database_rules_are_checked_again_when_a_client_is_unblocked() {
    let (_server, mut admin, mut app) = with_user("alldbs");
    app.send(&["BLPOP", "list", "0"]);
    wait_until("the client blocks", || admin.info("blocked_clients") == "1");
    ok(&mut admin, "ACL SETUSER app resetdbs");
    call(&mut admin, "RPUSH list x");
    assert_eq!(app.reply(), error(NO_DATABASE));
}

#[test]
fn each_selector_has_its_own_databases() {
    let (_server, mut admin, mut app) = with_user("db=3 DB=1,0,1 (~* +get +select db=2) (resetdbs)");
    ok(&mut app, "SELECT 2");
    assert_eq!(call(&mut app, "GET k"), Reply::Nil);
    assert!(call(&mut app, "SET k v").text().starts_with("NOPERM"));
    let expected = "user app on nopass ~* resetchannels db=0,1 +@all (~* resetchannels db=2 -@all +get +select) \
                    (resetchannels resetdbs -@all)";
    assert_eq!(users(&mut admin), [expected, "user default on nopass ~* &* +@all"]);
    assert_eq!(call(&mut admin, "ACL GETUSER app").list()[12..], [bulk("databases"), bulk("db=0,1")]);
    ok(&mut admin, "ACL SETUSER app alldbs");
    ok(&mut app, "FLUSHALL");
}

#[test]
fn search_and_label_queries_work_in_an_allowed_database() {
    let (_server, mut admin, mut app) = with_user("db=0");
    ok(&mut app, "FT.CREATE books SCHEMA title TEXT");
    ok(&mut app, "TS.CREATE series LABELS kind t");
    assert_eq!(call(&mut app, "FT.SEARCH books *").list(), [Reply::Int(0)]);
    assert_eq!(call(&mut app, "TS.QUERYINDEX kind=t").list(), [bulk("series")]);
    ok(&mut admin, "ACL SETUSER app db=1");
    ok(&mut app, "SELECT 1");
    assert_matches!(call(&mut app, "FT.SEARCH books *"), Reply::Error(_));
}
