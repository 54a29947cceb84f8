//! Configuration errors name the file and the line, and suggest `--check-config --fix` only where it would help.

use crate::harness::{Server, TempDir, run, status};

#[test]
fn errors_name_file_and_line_and_the_suggested_commands_fix_them() {
    let dir = TempDir::new();
    dir.write("redis.conf", "port 0\nsave 9001\nsave 30010\ninclude \"more settings\"\nunixsocket socket\n");
    dir.write("more settings", "\n\ntimeout 300 # five minutes\n");
    let commands =
        ["redis-server --check-config redis.conf --fix", "redis-server --check-config 'more settings' --fix"];
    for args in [&["redis.conf"][..], &["--check-config", "redis.conf"]] {
        let exited = run(&dir, args);
        assert_eq!(exited.code, Some(1));
        for text in ["redis.conf:2", "redis.conf:3", "more settings:3"].iter().chain(&commands) {
            assert_eq!(exited.output.matches(text).count(), 1, "{text}: {}", exited.output);
        }
    }
    run(&dir, &["--check-config", "more settings", "--fix"]);
    let exited = run(&dir, &["--check-config", "redis.conf", "--fix"]);
    assert!(exited.code == Some(0) && !exited.output.contains("--fix"), "{}", exited.output);
}

#[test]
fn errors_that_fix_cannot_correct_have_a_location_and_no_hint() {
    let dir = TempDir::new();
    for line in ["maxmemroy 1gb", "dir /nonexistent", "user bob on +nosuchcommand", "slaveof a 1\ncluster-enabled yes"]
    {
        dir.write("redis.conf", &format!("port 0\n{line}\n"));
        let exited = run(&dir, &["redis.conf"]);
        assert_eq!(exited.code, Some(1));
        assert!(exited.output.contains("redis.conf:2") && !exited.output.contains("--fix"), "{}", exited.output);
    }
    let exited = run(&dir, &["--save", "9001"]);
    assert!(exited.code == Some(1) && !exited.output.contains("--fix"), "{}", exited.output);
}

#[test]
fn a_start_with_obsolete_directives_suggests_fix_once() {
    let server = Server::with_config("glueoutputbuf yes\nshareobjects no\n");
    assert_eq!(server.log().matches("--fix").count(), 1, "{}", server.log());
}

#[test]
fn files_with_a_byte_order_mark_or_cr_line_endings_are_parsed() {
    for (mark, end) in [("\u{feff}", "\n"), ("", "\r"), ("\u{feff}", "\r"), ("\u{feff}", "\r\n")] {
        let dir = TempDir::new();
        let file = |lines: &[&str]| format!("{mark}{}{end}", lines.join(end));
        dir.write("users.acl", &file(&["user default on >secret ~* &* +@all", "user app on >other +ping"]));
        dir.write("more.conf", &file(&["# Included", "timeout 77"]));
        dir.write("main.conf", &file(&["# Main", "save \"\"", "aclfile users.acl", "include more.conf", "hz 11"]));
        let server = Server::with_args(dir, |port| vec!["main.conf".into(), "--port".into(), port.to_string()]);
        let mut client = server.client();
        assert!(client.call(&["PING"]).text().starts_with("NOAUTH"));
        assert_eq!(server.client().call(&["AUTH", "app", "other"]), status("OK"));
        assert_eq!(client.call(&["AUTH", "secret"]), status("OK"));
        assert_eq!((client.config("timeout"), client.config("hz")), ("77".into(), "11".into()));
        client.call(&["CONFIG", "SET", "hz", "12"]);
        assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
        let rewritten = server.dir.read("main.conf");
        assert!(rewritten.contains("\nhz 12\n") && !rewritten.contains("hz 11"), "{rewritten:?}");
    }
}

#[test]
fn utf16_files_are_refused_with_the_name_of_the_encoding() {
    let dir = TempDir::new();
    for text in ["\u{feff}# A comment\r\n", "# A comment\r\n"] {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            std::fs::write(dir.join("wide"), text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>()).unwrap();
            for args in [&["wide"][..], &["--check-config", "wide", "--fix"], &["--port", "0", "--aclfile", "wide"]] {
                let exited = run(&dir, args);
                assert!(exited.code == Some(1) && exited.output.contains("UTF-16"), "{args:?}: {}", exited.output);
            }
        }
    }
}
