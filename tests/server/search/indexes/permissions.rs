//! The key permissions that creating and changing an index need.

use super::{call, start, try_call};
use crate::harness::{Client, Reply, Server, wait_until};

fn is_denied(client: &mut Client, command: &str) -> bool {
    matches!(try_call(client, command), Reply::Error(text) if text.contains("NOPERM"))
}

#[test]
fn search_create_requires_read_permission_for_all_prefixes() {
    let (server, admin) = &mut start("");
    for (rules, prefixes, is_allowed) in [
        ("~x:*", "PREFIX 1 x:", true),
        ("%R~x:*", "PREFIX 2 x:a x:b", true),
        ("~x:* (~y:*·+@all)", "PREFIX 2 x: y:", true),
        ("%R~*", "ON HASH", true),
        ("~x:*", "PREFIX 1 y:", false),
        ("~x:*", "PREFIX 1 x", false),
        ("~x:*", "PREFIX 2 x: y:", false),
        ("~x:*", "ON JSON", false),
        ("~x:*", "PREFIX 0", false),
        ("%W~x:*", "PREFIX 1 x:", false),
        ("~x:* (%W~y:*·+@all)", "PREFIX 1 y:", false),
    ] {
        call(admin, &format!("ACL SETUSER u reset on nopass +@all {rules}"));
        let client = &mut server.client();
        call(client, "AUTH u x");
        for name in
            ["FT.CREATE", "FT._CREATEIFNX", "_FT._CREATEIFNX", "EVAL return(redis.call(unpack(ARGV))) 0 FT.CREATE"]
        {
            let command = format!("{name} i {prefixes} SCHEMA t TEXT");
            assert_eq!(is_denied(client, &command), !is_allowed, "{rules}: {command}");
            assert_eq!(call(admin, "FT._LIST").list().len(), usize::from(is_allowed), "{rules}: {command}");
            call(admin, "FT._DROPINDEXIFX i");
        }
    }
}

#[test]
fn search_changes_of_an_index_require_read_permission_for_its_prefixes() {
    let (_server, client) = &mut start("user u on nopass ~x:* +@all\n");
    call(client, "FT.CREATE i PREFIX 1 y: SCHEMA t TEXT; FT.ALIASADD alias i");
    call(client, "AUTH u x; FT.CREATE own PREFIX 1 x: SCHEMA t TEXT");
    for command in [
        "FT.ALTER i SCHEMA ADD n NUMERIC",
        "FT.ALTER alias SCHEMA ADD n NUMERIC",
        "FT.ALIASADD other i",
        "FT.ALIASUPDATE other i",
        "FT.ALIASUPDATE alias own",
        "FT.ALIASDEL alias",
        "FT.SYNUPDATE i group a b",
        "FT.DROPINDEX i",
    ] {
        assert!(is_denied(client, command), "{command}");
    }
}

#[test]
fn search_stored_and_replicated_definitions_load_whatever_the_users_may_read() {
    const USERS: &str = "user default on nopass ~x:* &* +@all\nuser admin on nopass ~* &* +@all\n";
    let has_both = |server: &Server| call(&mut server.client(), "FT._LIST").list().len() == 2;
    for preamble in ["yes", "no"] {
        let config = format!("{USERS}appendonly yes\naof-use-rdb-preamble {preamble}\n");
        let (mut master, mut admin) = start(&config);
        call(&mut admin, "AUTH admin x; FT.CREATE first SCHEMA t TEXT; BGREWRITEAOF");
        wait_until("the AOF is rewritten", || admin.info("aof_rewrite_in_progress") == "0");
        let (replica, mut client) = start(&format!("{USERS}replicaof 127.0.0.1 {}\n", master.port));
        wait_until("the full sync", || client.info("master_link_status") == "up");
        call(&mut admin, "FT.CREATE second PREFIX 1 y: SCHEMA t TEXT");
        wait_until("the replica has both indexes", || has_both(&replica));
        master.stop();
        assert!(has_both(&Server::in_dir(master.into_dir(), &config)));
    }
}
