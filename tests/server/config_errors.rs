//! Configuration errors name the file and the line, and suggest `--check-config --fix` only where it would help.

use crate::harness::{Folder, Server, run};

#[test]
fn errors_name_file_and_line_and_the_suggested_commands_fix_them() {
    let folder = Folder::new();
    folder.write("redis.conf", "port 0\nsave 9001\nsave 30010\ninclude \"more settings\"\nunixsocket socket\n");
    folder.write("more settings", "\n\ntimeout 300 # five minutes\n");
    let commands =
        ["redis-server --check-config redis.conf --fix", "redis-server --check-config 'more settings' --fix"];
    for args in [&["redis.conf"][..], &["--check-config", "redis.conf"]] {
        let ended = run(&folder, args);
        assert_eq!(ended.code, Some(1));
        for text in ["redis.conf:2", "redis.conf:3", "more settings:3"].iter().chain(&commands) {
            assert_eq!(ended.output.matches(text).count(), 1, "{text}: {}", ended.output);
        }
    }
    run(&folder, &["--check-config", "more settings", "--fix"]);
    let ended = run(&folder, &["--check-config", "redis.conf", "--fix"]);
    assert!(ended.code == Some(0) && !ended.output.contains("--fix"), "{}", ended.output);
}

#[test]
fn errors_that_fix_cannot_correct_have_a_location_and_no_hint() {
    let folder = Folder::new();
    for line in ["maxmemroy 1gb", "dir /nonexistent", "user bob on +nosuchcommand", "slaveof a 1\ncluster-enabled yes"]
    {
        folder.write("redis.conf", &format!("port 0\n{line}\n"));
        let ended = run(&folder, &["redis.conf"]);
        assert_eq!(ended.code, Some(1));
        assert!(ended.output.contains("redis.conf:2") && !ended.output.contains("--fix"), "{}", ended.output);
    }
    let ended = run(&folder, &["--save", "9001"]);
    assert!(ended.code == Some(1) && !ended.output.contains("--fix"), "{}", ended.output);
}

#[test]
fn a_start_with_obsolete_directives_suggests_fix_once() {
    let server = Server::with_config("glueoutputbuf yes\nshareobjects no\n");
    assert_eq!(server.log().matches("--fix").count(), 1, "{}", server.log());
}
