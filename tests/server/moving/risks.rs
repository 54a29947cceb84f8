//! `redis-cli --migrate-from` does not cut over to a target that is known to lack something, unless `--accept` names it.

use crate::fixtures::nodes::Cluster;
use crate::harness::{Reply, Server, binary, status, wait_until};
use crate::moving::compare_tool::run;
use crate::moving::follow::{cut_over, follow};
use crate::moving::migration_tool::{assert_says, migrate, start};

#[test]
fn cutover_is_refused_until_each_risk_is_accepted_by_name() {
    for (on_source, on_target, name, remedy) in [
        ("CONFIG SET appendonly yes", "", "durability", "appendonly yes, appendfsync everysec"),
        ("CONFIG SET appendonly yes appendfsync always", "CONFIG SET appendonly yes", "durability", "always."),
        ("CONFIG SET appendonly yes; ACL SETUSER default -config", "", "durability", "persistence: appendonly yes."),
        ("CONFIG SET notify-keyspace-events KEx", "CONFIG SET notify-keyspace-events KA", "events", "to 'xKE'"),
        ("", "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru", "eviction-policy", "to noeviction"),
        (
            "CONFIG SET maxmemory-policy allkeys-lru",
            "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru",
            "eviction-policy",
            "to noeviction",
        ),
        (
            "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru",
            "CONFIG SET maxmemory 1gb",
            "eviction-policy",
            "lru.",
        ),
        ("ACL SETUSER default -config", "", "durability", "would lose all data"),
        ("FT.CREATE i SCHEMA t TEXT; ACL SETUSER default -psync", "", "aliases", "PSYNC"),
    ] {
        let (source, target) = (start(), start());
        run(&mut source.client(), on_source, "");
        run(&mut target.client(), on_target, "");
        let option = format!("add: --accept {name}\n");
        for mode in ["--cutover", "--follow"] {
            let output = migrate(target.port, source.port, &[mode, "--accept", "replicaof"]);
            [&option, remedy, "Nothing was changed"].iter().for_each(|text| assert_says(&output, 1, text));
        }
        assert_says(&migrate(target.port, source.port, &[]), 0, &option);
        assert_says(&migrate(target.port, source.port, &["--cutover", "--accept", name]), 0, "is complete");
    }
    assert_says(&migrate(1, 2, &["--accept", "events,all"]), 1, "The names are: durability, ");
}

#[test]
fn cutover_needs_no_option_if_the_target_does_more_or_the_source_hides_its_settings() {
    for (on_source, on_target) in [
        ("CONFIG SET notify-keyspace-events Ex", "CONFIG SET notify-keyspace-events KEA appendonly yes"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "CONFIG SET maxmemory 1gb"),
        ("ACL SETUSER default -config", "CONFIG SET appendonly yes"),
        ("CONFIG SET notify-keyspace-events x maxmemory-policy allkeys-lru", ""),
        ("CONFIG SET appendonly yes; ACL SETUSER default -config", "CONFIG SET appendonly yes"),
    ] {
        let (source, target) = (start(), start());
        run(&mut source.client(), on_source, "");
        run(&mut target.client(), on_target, "");
        assert_says(&migrate(target.port, source.port, &["--cutover"]), 0, "is complete");
    }
}

#[test]
fn risk_that_appears_while_following_can_be_accepted_at_the_prompt() {
    let (source, target) = (start(), start());
    let mut following = follow(target.port, source.port, &[]);
    run(&mut source.client(), "CONFIG SET notify-keyspace-events Ex appendonly yes", "");
    following.send("cutover\n");
    following.wait_for("add: --accept durability,events\n", 1);
    following.send("cutover --accept durability,events\n");
    assert_says(&following.wait_for_exit(), 0, "is complete");
}

#[test]
fn configured_replicaof_is_still_known_after_a_rehearsal() {
    for options in [&[][..], &["--no-psync"]] {
        let source = start();
        let target = Server::with_config(&format!("save \"\"\nreplicaof 127.0.0.1 {}\n", source.port));
        wait_until("the link to be up", || target.client().info("master_link_status") == "up");
        for _ in 0..2 {
            assert_says(&migrate(target.port, source.port, options), 0, "--accept replicaof");
        }
        assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "--accept replicaof");
    }
}

#[test]
fn cutover_is_refused_until_replicaof_is_removed_from_the_files() {
    let (source, target) = (start(), start());
    run(&mut source.client(), "SET key 1", "");
    let path = target.client().info("config_file");
    let (original, included) = (std::fs::read_to_string(&path).unwrap(), format!("{path}.included"));
    let assert_refused = |file: &str| {
        assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, &format!("lines from {file} there"));
    };
    assert_says(&migrate(target.port, source.port, &[]), 0, "keeps following");
    assert_eq!(target.client().call(&["CONFIG", "REWRITE"]), status("OK"));
    assert_refused(&path);
    std::fs::write(&path, format!("{original}\ninclude {included}\n")).unwrap();
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 1, "was a replica before this run");
    std::fs::write(&included, "slaveof 127.0.0.1 1\n").unwrap();
    assert_refused(&included);

    std::fs::write(&path, &original).unwrap();
    assert_eq!(target.client().call(&["CONFIG", "RESETSTAT"]), status("OK"));
    assert_says(&migrate(target.port, source.port, &["--cutover"]), 0, "is complete");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), original);
    assert!(!target.client().call(&["INFO", "everything"]).text().contains("restart_role"));
}

#[test]
fn cutover_is_refused_if_a_replica_cannot_tell_its_role_after_a_restart() {
    for accepts in [false, true] {
        let (source, target) = (start(), start());
        let path = target.client().info("config_file");
        let original = std::fs::read(&path).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_says(&migrate(target.port, source.port, &[]), 0, "keeps following");
        assert_says(&migrate(target.port, source.port, &[]), 0, "add: --accept replicaof\n");
        for mode in ["--cutover", "--follow"] {
            let output = migrate(target.port, source.port, &[mode]);
            for text in ["Let it read its configuration files", "add: --accept replicaof\n", "Nothing was changed"] {
                assert_says(&output, 1, text);
            }
        }
        let options = if accepts {
            &["--cutover", "--accept", "replicaof"][..]
        } else {
            std::fs::write(&path, original).unwrap();
            &["--cutover"]
        };
        assert_says(&migrate(target.port, source.port, options), 0, "is complete");
    }
}

#[test]
fn unknown_role_after_a_restart_is_no_risk_if_this_run_makes_the_target_a_replica() {
    let (source, target) = (start(), start());
    std::fs::remove_file(target.client().info("config_file")).unwrap();
    let output = migrate(target.port, source.port, &["--cutover"]);
    ["Copying by replication", "is complete"].iter().for_each(|text| assert_says(&output, 0, text));
}

#[test]
fn new_alias_needs_no_permission_to_remove_one() {
    let (source, target) = (start(), Cluster::form(vec![binary()], 1));
    run(&mut source.client(), "FT.CREATE i SCHEMA t TEXT; FT.ALIASADD a i", "");
    run(&mut target[0].client(), "ACL SETUSER default -ft._aliasdelifx", "");
    assert_says(&migrate(target[0].port, source.port, &["--cutover"]), 0, "is complete");
    assert_eq!(target[0].call(&["FT.INFO", "a"]).list()[1].text(), "i");
}

#[test]
fn stream_copies_aliases_and_dictionaries_with_their_changes() {
    let (source, target) = (start(), Cluster::form(vec![binary(); 2], 2));
    let mut client = source.client();
    run(&mut client, "FT.CREATE i SCHEMA t TEXT; FT.CREATE j SCHEMA t TEXT; FT.DICTADD words a b", "");
    run(&mut client, "FT.ALIASADD kept i; FT.ALIASADD moved i; FT.ALIASADD deleted i", "");
    let following = follow(target[0].port, source.port, &[]);
    run(&mut client, "FT.ALIASUPDATE moved j; FT.ALIASDEL deleted; FT.ALIASADD new j; FT.DICTDEL words a", "");
    cut_over(following);
    for node in &target.0 {
        let index_of = |alias| match node.call(&["FT.INFO", alias]) {
            Reply::Error(_) => String::new(),
            info => info.list()[1].text(),
        };
        wait_until("the aliases", || ["kept", "moved", "deleted", "new"].map(index_of) == ["i", "j", "", "j"]);
        wait_until("the dictionary", || node.call(&["FT.DICTDUMP", "words"]).list().iter().map(Reply::text).eq(["b"]));
    }
}

#[test]
fn cutover_is_refused_if_a_replica_of_the_source_is_gone() {
    let (mut source, target) = (Cluster::form(vec![binary(); 2], 1), start());
    source.0[1].kill();
    let output = migrate(target.port, source[0].port, &["--cutover", "--no-psync", "--accept", "durability"]);
    assert_says(&output, 1, "--accept source-replicas");
    assert_eq!(source[0].call(&["SET", "key", "1"]), status("OK"));
}
