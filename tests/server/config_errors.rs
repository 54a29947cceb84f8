//! Configuration errors name the file and the line, and suggest `--check-config --fix` only where it would help.

use crate::harness::{Folder, Server, run, status};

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

#[test]
fn files_with_a_byte_order_mark_or_cr_line_ends_are_obeyed() {
    for (mark, end) in [("\u{feff}", "\n"), ("", "\r"), ("\u{feff}", "\r"), ("\u{feff}", "\r\n")] {
        let folder = Folder::new();
        let file = |lines: &[&str]| format!("{mark}{}{end}", lines.join(end));
        folder.write("users.acl", &file(&["user default on >secret ~* &* +@all", "user app on >other +ping"]));
        folder.write("more.conf", &file(&["# Included", "timeout 77"]));
        folder.write("main.conf", &file(&["# Main", "save \"\"", "aclfile users.acl", "include more.conf", "hz 11"]));
        let server = Server::with_args(folder, |port| vec!["main.conf".into(), "--port".into(), port.to_string()]);
        let mut client = server.client();
        assert!(client.ask(&["PING"]).text().starts_with("NOAUTH"));
        assert_eq!(server.client().ask(&["AUTH", "app", "other"]), status("OK"));
        assert_eq!(client.ask(&["AUTH", "secret"]), status("OK"));
        assert_eq!((client.config("timeout"), client.config("hz")), ("77".into(), "11".into()));
        client.ask(&["CONFIG", "SET", "hz", "12"]);
        assert_eq!(client.ask(&["CONFIG", "REWRITE"]), status("OK"));
        let rewritten = server.folder.read("main.conf");
        assert!(rewritten.contains("\nhz 12\n") && !rewritten.contains("hz 11"), "{rewritten:?}");
    }
}

#[test]
fn utf16_files_are_refused_with_the_name_of_the_encoding() {
    let folder = Folder::new();
    for text in ["\u{feff}# A comment\r\n", "# A comment\r\n"] {
        for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
            std::fs::write(folder.join("wide"), text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>()).unwrap();
            for args in [&["wide"][..], &["--check-config", "wide", "--fix"], &["--port", "0", "--aclfile", "wide"]] {
                let ended = run(&folder, args);
                assert!(ended.code == Some(1) && ended.output.contains("UTF-16"), "{args:?}: {}", ended.output);
            }
        }
    }
}
