//! `requirepass` together with rewritten files, included files, the command line and ACL files, and the modes of
//! files that receive a secret.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Client, Server, TempDir, binary, free_port, status};

/// The passwords that the tests use. The empty one stands for a client that does not log in.
const PASSWORDS: [&str; 4] = ["", "old", "new", "extra"];

fn start_program(program: &Path, dir: TempDir, args: &[&str]) -> Server {
    let mut command = Command::new(program);
    command.arg(dir.join("redis.conf")).args(args).args(["--bind", "127.0.0.1"]);
    Server::on_port(dir, &mut command, free_port()).unwrap_or_else(|(_, exited)| panic!("{}", exited.output))
}

fn start(text: &str, args: &[&str]) -> Server {
    let dir = TempDir::new();
    dir.write("redis.conf", text);
    start_program(&binary(), dir, args)
}

fn restart(server: Server, args: &[&str]) -> Server {
    start_program(&binary(), server.into_dir(), args)
}

/// Replaces the `requirepass` line of the server's file, as an operator does. An empty password removes the line.
fn edit(server: &Server, password: &str) {
    let text = server.dir.read("redis.conf");
    let others: String = text.split_inclusive('\n').filter(|line| !line.starts_with("requirepass")).collect();
    let line = if password.is_empty() { String::new() } else { format!("requirepass {password}\n") };
    server.dir.write("redis.conf", &(line + &others));
}

fn login(server: &Server, password: &str) -> Option<Client> {
    let mut client = server.client();
    let reply = if password.is_empty() { client.call(&["PING"]) } else { client.call(&["AUTH", password]) };
    [status("OK"), status("PONG")].contains(&reply).then_some(client)
}

fn accepted(server: &Server) -> Vec<&'static str> {
    PASSWORDS.into_iter().filter(|password| login(server, password).is_some()).collect()
}

#[track_caller]
fn run(server: &Server, password: &str, requests: &[&str]) {
    let mut client = login(server, password).unwrap();
    for request in requests {
        assert_eq!(client.call(&request.split(' ').collect::<Vec<_>>()), status("OK"), "{request}");
    }
}

#[test]
fn requirepass_can_be_added_changed_and_removed_after_a_rewrite() {
    for (args, save) in [(&[][..], "CONFIG REWRITE"), (&["--sentinel"], "SENTINEL FLUSHCONFIG")] {
        let (mut server, mut current) = (start("", args), "");
        for next in ["old", "new", ""] {
            run(&server, current, &[save]);
            edit(&server, next);
            (server, current) = (restart(server, args), next);
            assert_eq!(accepted(&server), [next], "{save}");
        }
    }
}

#[test]
fn requirepass_applies_to_the_default_user_that_other_releases_have_written() {
    for rules in ["~* &* +@all", "sanitize-payload ~* &* +@all", "sanitize-payload ~* &* alldbs +@all"] {
        for password in ["nopass", ">old"] {
            let server = start(&format!("requirepass old\nuser default on {password} {rules}\n"), &[]);
            assert_eq!(accepted(&server), ["old"]);
            run(&server, "old", &["CONFIG REWRITE"]);
            assert_eq!(server.dir.read("redis.conf").contains("user default"), password != "nopass", "{rules}");
            edit(&server, "new");
            assert_eq!(accepted(&restart(server, &[])), ["new"], "{password} {rules}");
        }
    }
}

#[test]
fn edited_requirepass_keeps_the_rules_and_other_passwords_of_the_default_user() {
    let server = start("requirepass old\n", &[]);
    run(&server, "old", &["ACL SETUSER default -flushall (+get ~a) >extra", "CONFIG REWRITE"]);
    edit(&server, "new");
    let server = restart(server, &[]);
    assert_eq!(accepted(&server), ["new", "extra"]);
    assert!(login(&server, "new").unwrap().call(&["FLUSHALL"]).text().starts_with("NOPERM"));
}

#[test]
fn removed_requirepass_leaves_the_password_that_the_user_line_shows() {
    let server = start("requirepass old\nuser default on >old ~* &* +@all -flushall\n", &[]);
    run(&server, "old", &["CONFIG REWRITE"]);
    edit(&server, "");
    let server = restart(server, &[]);
    assert_eq!(accepted(&server), ["old"]);
    run(&server, "old", &["ACL SETUSER default nopass", "CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &[])), [""]);
}

#[test]
fn rewrite_keeps_a_user_line_that_repeats_requirepass() {
    for (args, save) in [(&[][..], "CONFIG REWRITE"), (&["--sentinel"], "SENTINEL FLUSHCONFIG")] {
        let mut server = start("requirepass old\nuser default on >old ~* &* +@all\n", args);
        for (current, edited) in [("old", "new"), ("new", "")] {
            run(&server, current, &[save, save]);
            edit(&server, edited);
            server = restart(server, args);
            assert_eq!(accepted(&server), ["new"], "{save}");
        }
    }
    let server = start("requirepass old\nuser default on >old ~* &* +@all\n", &[]);
    run(&server, "old", &["ACL SETUSER default nopass", "CONFIG REWRITE"]);
    assert!(!server.dir.read("redis.conf").contains("user default"));
    assert_eq!(accepted(&restart(server, &[])), [""]);
}

#[test]
fn password_in_a_marked_user_line_can_be_replaced_by_hand() {
    for requirepass in ["old", "new", ""] {
        let server = start("requirepass old\nuser default on >old ~* &* +@all\n", &[]);
        run(&server, "old", &["CONFIG REWRITE"]);
        let text = server.dir.read("redis.conf");
        let digits = &text.split_once(" !").unwrap().1[..64];
        server.dir.write("redis.conf", &text.replacen(&format!("#{digits}"), "", 1));
        let check = Command::new(binary()).arg("--check-config").arg(server.dir.join("redis.conf")).output().unwrap();
        assert!(!check.status.success(), "a line without a password locks every client out");
        server.dir.write("redis.conf", &text.replacen(&format!("#{digits}"), ">new", 1));
        edit(&server, requirepass);
        assert_eq!(accepted(&restart(server, &[])), ["new"], "{requirepass}");
    }
}

#[test]
fn config_set_outranks_an_edited_include() {
    for passwords in [&["new", "old"][..], &["old"], &[""]] {
        let private = TempDir::new();
        let server = start(&format!("include {}\n", private.write("private.conf", "requirepass old\n")), &[]);
        private.write("private.conf", "requirepass new\n");
        let changes: Vec<_> = passwords.iter().map(|password| format!("CONFIG SET requirepass {password}")).collect();
        run(&server, "old", &changes.iter().map(String::as_str).chain(["CONFIG REWRITE"]).collect::<Vec<_>>());
        assert_eq!(accepted(&restart(server, &[])), passwords[passwords.len() - 1..]);
    }
}

#[test]
fn rewritten_file_keeps_a_password_from_the_command_line() {
    let private = TempDir::new();
    let included = private.write("private.conf", "requirepass old\n");
    for args in [["--requirepass", "old"], ["--include", &included]] {
        let server = start("", &args);
        run(&server, "old", &["ACL SETUSER default -flushall", "CONFIG REWRITE"]);
        assert_eq!(accepted(&restart(server, &[])), ["old"], "{args:?}");
    }
}

#[test]
fn revoked_requirepass_does_not_return_at_a_restart() {
    let server = start("requirepass old\n", &[]);
    run(&server, "old", &["ACL SETUSER default >new <old", "CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &[])), ["new"]);

    let args = ["--requirepass", "old"];
    let server = start("", &args);
    run(&server, "old", &["CONFIG SET requirepass new", "CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &args)), ["new"]);
}

#[test]
fn requirepass_on_the_command_line_can_be_changed_after_a_rewrite() {
    let server = start("", &["--requirepass", "old"]);
    run(&server, "old", &["CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &["--requirepass", "new"])), ["new"]);
}

#[test]
fn included_requirepass_is_not_copied_and_can_be_edited() {
    let private = TempDir::new();
    let server = start(&format!("include {}\n", private.write("private.conf", "requirepass old\n")), &[]);
    run(&server, "old", &["CONFIG REWRITE"]);
    private.write("private.conf", "requirepass new\n");
    run(&server, "old", &["CONFIG REWRITE"]);
    let text = server.dir.read("redis.conf");
    assert!(!text.contains("requirepass") && !text.contains("user default"), "{text}");
    let server = restart(server, &[]);
    assert_eq!(accepted(&server), ["new"]);
    run(&server, "new", &["CONFIG SET requirepass extra", "CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &[])), ["extra"]);
}

#[test]
fn config_rewrite_saves_the_secrets_that_the_included_files_have_lost() {
    let private = TempDir::new();
    for (file, text) in [("redis.conf", ""), ("private.conf", ""), ("private.conf", "requirepass ''\n")] {
        let included = private.write("private.conf", "requirepass old\nmasterauth extra\n");
        let server = start(&format!("requirepass new\ninclude {included}\n"), &[]);
        (if file == "redis.conf" { &server.dir } else { &private }).write(file, text);
        run(&server, "old", &["CONFIG REWRITE"]);
        assert!(server.dir.read("redis.conf").contains("masterauth \"extra\""), "{file}: {text}");
        assert_eq!(accepted(&restart(server, &[])), ["old"], "{file}: {text}");
    }
}

#[test]
fn config_rewrite_leaves_no_copy_of_a_secret_that_an_included_file_has_now() {
    let private = TempDir::new();
    for (before, after) in [("", ""), ("requirepass changeme\n", ""), ("", "requirepass old\nmasterauth old\n")] {
        let included = private.write("private.conf", "requirepass old\nmasterauth old\n");
        let server = start(&format!("{before}include {included}\n{after}"), &[]);
        for password in ["old", "new"] {
            private.write("private.conf", &format!("requirepass {password}\nmasterauth {password}\n"));
            let change = format!("CONFIG SET requirepass {password} masterauth {password}");
            run(&server, "old", &[&change, "CONFIG REWRITE"]);
            let text = server.dir.read("redis.conf");
            assert!(!["requirepass", "masterauth", "user default"].iter().any(|name| text.contains(name)), "{text}");
        }
        assert_eq!(accepted(&restart(server, &[])), ["new"]);
    }
}

#[test]
fn config_rewrite_overrides_an_included_default_user() {
    let common = TempDir::new();
    let server = start(&format!("include {}\n", common.write("common.conf", "user default on >old ~* &* +@all")), &[]);
    run(&server, "old", &["CONFIG SET requirepass new", "CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &[])), ["new"]);
}

#[test]
fn acl_setuser_nopass_lasts_until_requirepass_is_set_again() {
    let server = start("requirepass old\n", &[]);
    run(&server, "old", &["ACL SETUSER default nopass", "CONFIG SET requirepass old"]);
    assert_eq!(accepted(&server), ["old"]);
    run(&server, "old", &["ACL SETUSER default nopass", "CONFIG REWRITE"]);
    assert_eq!(accepted(&restart(server, &[])), [""]);
}

#[test]
fn acl_file_without_a_default_password_keeps_requirepass() {
    let dir = TempDir::new();
    for text in ["user app on >extra\n", "user default on nopass ~* &* +@all\n"] {
        let server = start(&format!("requirepass old\naclfile {}\n", dir.write("users.acl", text)), &[]);
        assert_eq!(accepted(&server), ["old"]);
        run(&server, "old", &["ACL LOAD"]);
        assert_eq!(accepted(&server), ["old"]);
    }
}

#[test]
fn outdated_requirepass_never_overrides_the_acl_file() {
    let dir = TempDir::new();
    let server = start(&format!("requirepass old\naclfile {}\n", dir.write("users.acl", "")), &[]);
    run(&server, "old", &["CONFIG SET requirepass new", "CONFIG REWRITE", "ACL SAVE"]);
    edit(&server, "old");
    let server = restart(server, &[]);
    assert_eq!(accepted(&server), ["new"]);
    assert!(server.log().contains("requirepass has no effect"));
}

#[test]
fn acl_save_keeps_a_password_that_the_configuration_file_lacks() {
    let dir = TempDir::new();
    let server = start(&format!("requirepass old\naclfile {}\n", dir.write("users.acl", "")), &[]);
    run(&server, "old", &["CONFIG SET requirepass new", "ACL SAVE"]);
    assert_eq!(accepted(&restart(server, &[])), ["new"]);
}

#[test]
fn redis_demands_the_password_from_a_rewritten_file() {
    let Some(redis) = redis7_binary("redis-server") else { return };
    for rules in ["", "-flushall"] {
        let server = start(&format!("requirepass old\nuser default on nopass ~* &* +@all {rules}\n"), &[]);
        run(&server, "old", &["CONFIG REWRITE"]);
        assert_eq!(accepted(&start_program(&redis, server.into_dir(), &[])), ["old"], "{rules}");
    }
}

/// Makes `file` readable for all users, runs the requests, and returns the file's mode.
fn mode_after(server: &Server, file: &Path, requests: &[&str]) -> u32 {
    fs::set_permissions(file, Permissions::from_mode(0o664)).unwrap();
    run(server, "old", requests);
    file.metadata().unwrap().permissions().mode() & 0o777
}

#[test]
fn config_rewrite_that_adds_a_secret_removes_access_for_others() {
    let server = start("", &["--requirepass", "old"]);
    let file = server.dir.join("redis.conf");
    assert_eq!(mode_after(&server, &file, &["CONFIG REWRITE"]), 0o660);
    for (change, mode) in [
        ("CONFIG SET timeout 5", 0o664),
        ("CONFIG SET masterauth new", 0o660),
        ("ACL SETUSER app on >extra", 0o660),
        ("ACL SETUSER app +get", 0o664),
    ] {
        assert_eq!(mode_after(&server, &file, &[change, "CONFIG REWRITE"]), mode, "{change}");
    }
    fs::remove_file(&file).unwrap();
    run(&server, "old", &["CONFIG REWRITE"]);
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o007, 0);
}

#[test]
fn sentinel_that_saves_a_new_secret_removes_access_for_others() {
    let sentinel = start("requirepass old\nsentinel monitor main 127.0.0.1 1 2\n", &["--sentinel"]);
    for (change, mode) in [
        ("SENTINEL SET main quorum 3", 0o664),
        ("SENTINEL SET main auth-pass new", 0o660),
        ("SENTINEL CONFIG SET sentinel-pass extra", 0o660),
    ] {
        assert_eq!(mode_after(&sentinel, &sentinel.dir.join("redis.conf"), &[change]), mode, "{change}");
    }
}

#[test]
fn acl_save_that_adds_a_password_removes_access_for_others() {
    let dir = TempDir::new();
    let server = start(&format!("requirepass old\naclfile {}\n", dir.write("users.acl", "user app on ~it's\n")), &[]);
    for (change, mode) in [("+get", 0o660), ("+set", 0o664), (">extra", 0o660)] {
        let requests = [&format!("ACL SETUSER app {change}"), "ACL SAVE"];
        assert_eq!(mode_after(&server, &dir.join("users.acl"), &requests), mode, "{change}");
    }
}
