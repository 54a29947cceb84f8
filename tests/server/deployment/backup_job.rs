//! `redstart-backup`, the installed backup job.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Output};

use crate::harness::{Server, TempDir, binary, bulk, cluster_ports, status};

const CONFIG: &str = "requirepass secret\nrepl-diskless-sync-delay 0\n";

/// Returns a directory with the job, its programs and a password file.
fn installation() -> TempDir {
    let dir = TempDir::new();
    dir.write_executable("redstart-backup", include_str!("../../../scripts/redstart-backup"));
    symlink(binary().with_file_name("redis-cli"), dir.join("redis-cli")).unwrap();
    symlink(binary().with_file_name("redis-check-dump"), dir.join("redis-check-rdb")).unwrap();
    dir.write("password", "secret\n");
    dir
}

/// Adds an old backup, a renamed one, one of another server, and one from a time at which the clock was wrong.
fn add_earlier_backups(dir: &TempDir, port: u16) -> [String; 4] {
    let names = [
        format!("20200101T030000Z-{port}"),
        format!("20200102T030000Z-{port}-renamed"),
        "20200103T030000Z-1".to_owned(),
        format!("29990101T030000Z-{port}"),
    ];
    for name in &names {
        fs::create_dir_all(dir.join("my backups").join(name)).unwrap();
        dir.write(&format!("my backups/{name}/dump.rdb"), "");
    }
    names
}

/// Runs the job in the environment of cron.
fn run_job(dir: &TempDir, server: &Server, options: &str) -> Output {
    let mut command = Command::new(dir.join("redstart-backup"));
    command.env_clear().env("PATH", "/usr/bin:/bin").current_dir(dir.path()).args(["--dir", "my backups"]);
    command.args(options.split(' ')).args((!options.contains("-- ")).then_some("--"));
    command.args(["-p", &server.port.to_string()]).output().unwrap()
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[test]
fn backup_job_saves_the_data_and_deletes_only_its_surplus_backups() {
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    client.call(&["AUTH", "secret"]);
    client.call(&["SET", "key", "value"]);
    for (keep, kept) in [("", 0..4), (" --keep 2", 1..4), (" --keep 1", 1..3)] {
        let dir = installation();
        let earlier = add_earlier_backups(&dir, server.port);
        let output = run_job(&dir, &server, &format!("--password-file password{keep}"));
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        let backup = Path::new(str::from_utf8(&output.stdout).unwrap().trim_end());
        assert_eq!(backup.metadata().unwrap().permissions().mode() & 0o777, 0o700);
        let mut others = names_in(&dir.join("my backups"));
        others.retain(|name| !backup.ends_with(name));
        assert_eq!(others, earlier[kept]);

        let data = TempDir::new();
        fs::copy(backup.join("dump.rdb"), data.join("dump.rdb")).unwrap();
        assert_eq!(Server::in_dir(data, "").client().call(&["GET", "key"]), bulk("value"));
    }
}

#[test]
fn backup_job_deletes_neither_added_files_nor_a_linked_backup() {
    let dir = installation();
    let server = Server::with_config(CONFIG);
    let [old, _, _, linked] = add_earlier_backups(&dir, server.port).map(|name| dir.join("my backups").join(name));
    fs::write(old.join("recovered.rdb"), "").unwrap();
    fs::rename(&linked, dir.join("archive")).unwrap();
    symlink(dir.join("archive"), &linked).unwrap();
    let output = run_job(&dir, &server, "--password-file password --keep 1");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(names_in(&old), ["recovered.rdb"]);
    assert_eq!(names_in(&linked), ["dump.rdb"]);
}

#[test]
fn backup_job_copies_the_files_that_the_server_names() {
    let dir = installation();
    let users = dir.write("accounts", "user default on >secret ~* &* +@all\n");
    let cluster = format!("cluster-enabled yes\ncluster-config-file shard.conf\ncluster-port {}", cluster_ports(1));
    let server = Server::with_config(&format!("{CONFIG}{cluster}\naclfile {users}\n"));
    let output = run_job(&dir, &server, "--password-file password");
    assert!(output.status.success(), "{output:?}");
    let backup = Path::new(str::from_utf8(&output.stdout).unwrap().trim_end());
    for (name, text) in [("redis.conf", "shard.conf"), ("nodes.conf", "myself"), ("users.acl", "user default")] {
        assert!(fs::read_to_string(backup.join(name)).unwrap().contains(text), "{name}");
    }
}

#[test]
fn backup_job_finds_the_files_without_config_get() {
    let dir = installation();
    let users = dir.write("my accounts", "user default on >secret ~* &* +@all\n");
    let included = dir.write("more.conf", &format!("cluster-config-file\tshard.conf\r\nACLFILE \"{users}\""));
    let cluster = format!("cluster-enabled yes\ncluster-config-file unused.conf\ncluster-port {}", cluster_ports(1));
    let server = Server::with_config(&format!("{CONFIG}{cluster}\ninclude {included}\nrename-command CONFIG \"\"\n"));
    let saved = |output: &Output| names_in(Path::new(str::from_utf8(&output.stdout).unwrap().trim_end()));
    let output = run_job(&dir, &server, "--password-file password");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
    assert_eq!(saved(&output), ["dump.rdb", "nodes.conf", "redis.conf", "users.acl"]);

    fs::remove_file(users).unwrap();
    let output = run_job(&dir, &server, "--password-file password --dir other --keep 1");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("the backup lacks users.acl"), "{output:?}");
    assert_eq!(saved(&output), ["dump.rdb", "nodes.conf", "redis.conf"]);

    let foreign = dir.write("foreign.conf", &format!("{:040} :0@0 myself,master - 0 0 0 connected\n", 1));
    dir.write("more.conf", &format!("cluster-config-file {foreign}\n"));
    let output = run_job(&dir, &server, "--password-file password --dir third");
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("the file of another node"), "{output:?}");
    assert_eq!(saved(&output), ["dump.rdb", "redis.conf"]);
}

#[test]
fn backup_job_that_fails_says_why_and_changes_nothing() {
    let dir = installation();
    let server = Server::with_config(CONFIG);
    let mut client = server.client();
    client.call(&["AUTH", "secret"]);
    assert_eq!(client.call(&["ACL", "SETUSER", "default", "-sync", "-psync"]), status("OK"));
    let earlier = add_earlier_backups(&dir, server.port);
    for (options, reason) in [
        ("--keep 1", "NOAUTH"),
        ("--keep 1 --password-file password", "NOPERM"),
        ("--keep 1 --password-file missing", "cannot read the password"),
        ("--keep 0", "needs a number"),
        ("--days 1", "unknown option"),
    ] {
        let output = run_job(&dir, &server, options);
        assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
        assert_eq!(names_in(&dir.join("my backups")), earlier);
    }
}

#[test]
fn backup_job_hides_a_password_option_from_the_process_list() {
    let server = Server::with_config(&format!("{CONFIG}user ann on >se@cret\\n ~* &* +@all\n"));
    for login in ["-a secret", "-u redis://secret@127.0.0.1", "-u redis://ann:se%40cret\\n@127.0.0.1/0"] {
        let dir = installation();
        // The job runs each redis-cli under `timeout`.
        let record = "#!/bin/sh\ncat /proc/$PPID/cmdline /proc/$$/cmdline >>shown\nshift 2\nexec \"$@\"\n";
        dir.write_executable("timeout", record);
        let output = run_job(&dir, &server, &format!("--keep 1 -- {login}"));
        assert!(output.status.success(), "{output:?}");
        let shown = dir.read("shown");
        assert!(shown.contains("redstart-backup") && !shown.contains("cret"), "{shown}");
    }
}
