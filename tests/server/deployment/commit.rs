//! The Git commit of a build: how `scripts/source-commit` finds it, and where the server reports it.

use crate::harness::{Server, TempDir, binary, skip_missing};
use std::process::Command;

#[test]
fn commit_is_reported_in_version_info_log_and_crash_report() {
    let built = option_env!("REDSTART_GIT_SHA1").unwrap_or("00000000");
    let sha1 = built.trim_end_matches("-dirty");
    let dirty = u8::from(built.ends_with("-dirty"));

    let version = String::from_utf8(Command::new(binary()).arg("--version").output().unwrap().stdout).unwrap();
    assert!(version.contains(&format!(" sha={sha1}:{dirty} ")), "{version}");

    let mut server = Server::with_config("enable-debug-command yes\n");
    let mut client = server.client();
    assert_eq!(client.info("redis_git_sha1"), sha1);
    assert_eq!(client.info("redis_git_dirty"), dirty.to_string());

    client.send(&["DEBUG", "SEGFAULT"]);
    client.read_until_closed();
    server.wait();
    let log = server.log();
    assert!(log.contains(&format!(" commit={sha1}, modified={dirty}, ")), "{log}");
    assert!(log.contains(&format!("\nredis_git_sha1:{sha1}\nredis_git_dirty:{dirty}\n")), "{log}");
}

#[test]
fn source_commit_marks_changes_and_ignores_an_enclosing_repository() {
    if Command::new("git").arg("--version").output().is_err() {
        return skip_missing("git");
    }
    let dir = TempDir::new();
    let run = |script: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script, env!("CARGO_MANIFEST_DIR")]).current_dir(dir.path());
        let output = shell.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).output().unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap().trim_end().to_owned()
    };
    run("mkdir scripts; cp \"$0/scripts/source-commit\" scripts; touch tracked");
    assert_eq!(run("scripts/source-commit"), "00000000");
    assert_eq!(run("REDSTART_GIT_SHA1=0123abcd scripts/source-commit"), "0123abcd");
    assert_eq!(run("git init -q; scripts/source-commit"), "00000000");

    run("git add .; git -c user.name=test -c user.email=test@localhost commit -m test");
    let clean = run("git rev-parse --short=8 HEAD");
    let dirty = format!("{clean}-dirty");
    assert_eq!(run("REDSTART_GIT_SHA1=0123abcd scripts/source-commit"), clean);
    assert_eq!(run("touch nodes.conf; scripts/source-commit"), clean);
    assert_eq!(run("touch build.rs; scripts/source-commit; rm build.rs"), dirty);
    assert_eq!(run("echo change >tracked; scripts/source-commit"), dirty);
    assert_eq!(run("git add tracked; scripts/source-commit"), dirty);
    assert_eq!(run("mkdir inner; cp -r scripts inner; inner/scripts/source-commit"), "00000000");
}
