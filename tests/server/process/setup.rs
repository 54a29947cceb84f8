//! Process setup: ownership of the Unix socket and pid file, service manager notifications, and `--check-config`.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Duration;

use crate::harness::{Server, TempDir, free_port, run, status};

/// Waits for a reply to PING, because the port opens before startup is complete.
#[track_caller]
fn wait_for_start(server: &Server) {
    assert_eq!(server.client().call(&["PING"]), status("PONG"));
}

#[test]
fn unix_socket_and_pid_file_of_a_running_server_are_not_taken_over() {
    let mut first =
        Server::with_config("save \"\"\nunixsocket redis.sock\npidfile redis.pid\nenable-protected-configs yes\n");
    wait_for_start(&first);
    let dir = first.dir.path().display().to_string();
    let text = format!("port {}\ndir {dir}\nsave \"\"\nunixsocket redis.sock\n", free_port());
    let second = run(&first.dir, &[&first.dir.write("second.conf", &text)]);
    assert!(second.code == Some(1) && second.output.contains("unixsocket"), "{}", second.output);
    let mut second = Server::with_config(&format!("save \"\"\npidfile {dir}/redis.pid\n"));
    assert!(second.log().contains("belongs to another running server"));
    assert_eq!(second.stop(), Some(0));
    assert_eq!(first.dir.read("redis.pid").trim(), first.pid().to_string());
    assert!(UnixStream::connect(first.dir.join("redis.sock")).is_ok());
    // Shutdown must remove both files even after `dir` has changed.
    fs::create_dir(first.dir.join("elsewhere")).unwrap();
    assert_eq!(first.client().call(&["CONFIG", "SET", "dir", "elsewhere"]), status("OK"));
    assert_eq!(first.stop(), Some(0));
    assert!(!first.dir.join("redis.sock").exists() && !first.dir.join("redis.pid").exists());
}

#[test]
fn stale_unix_socket_and_pid_file_are_taken_over() {
    let text = "save \"\"\nunixsocket redis.sock\npidfile redis.pid\n";
    let killed = Server::with_config(text);
    wait_for_start(&killed);
    let dir = killed.into_dir();
    assert!(dir.join("redis.sock").exists() && dir.join("redis.pid").exists());
    let server = Server::in_dir(dir, text);
    wait_for_start(&server);
    assert_eq!(server.dir.read("redis.pid").trim(), server.pid().to_string());
    assert!(UnixStream::connect(server.dir.join("redis.sock")).is_ok());
}

#[test]
fn unix_socket_replaces_an_empty_file_or_a_dangling_link() {
    for is_link in [false, true] {
        let dir = TempDir::new();
        let path = dir.join("redis.sock");
        if is_link { symlink("missing", &path) } else { fs::write(&path, "") }.unwrap();
        let conf = dir.write("check.conf", "port 0\nsave \"\"\nunixsocket redis.sock\n");
        let checked = run(&dir, &["--check-config", &conf]);
        assert_eq!(checked.code, Some(0), "{}", checked.output);
        assert!(path.symlink_metadata().is_ok(), "the check must not remove the file");
        let server = Server::in_dir(dir, "save \"\"\nunixsocket redis.sock\n");
        wait_for_start(&server);
        assert!(UnixStream::connect(&path).is_ok());
        assert!(!server.dir.join("missing").exists(), "the link must not be followed");
    }
}

fn next_notification(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 512];
    let length = socket.recv(&mut bytes).expect("a message to the service manager");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
fn systemd_gets_ready_notification_even_if_its_socket_appears_late() {
    let dir = TempDir::new();
    let path = dir.join("notify");
    let args =
        |_: &TempDir, port: u16| ["--supervised", "systemd", "--port", &port.to_string()].map(str::to_owned).to_vec();
    let mut server = Server::launch(dir, args, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    wait_for_start(&server);
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    assert_eq!(next_notification(&socket), "READY=1");
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn unsupervised_server_sends_no_notifications() {
    let dir = TempDir::new();
    let path = dir.join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_nonblocking(true).unwrap();
    let args = |_: &TempDir, port: u16| ["--port", &port.to_string()].map(str::to_owned).to_vec();
    let mut server = Server::launch(dir, args, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    assert_eq!(server.stop(), Some(0));
    assert!(socket.recv(&mut [0; 512]).is_err());
}

#[test]
fn supervised_is_ignored_without_a_service_manager() {
    // Under Upstart the server suspends itself until Upstart resumes it. Without Upstart it would hang.
    for manager in ["upstart", "systemd", "auto"] {
        let server = Server::with_config(&format!("save \"\"\nsupervised {manager}\n"));
        assert_eq!(server.client().call(&["PING"]), status("PONG"), "{manager}");
    }
}

#[test]
#[ignore = "slow"]
fn check_config_and_startup_report_the_same_errors() {
    let dir = TempDir::new();
    fs::create_dir(dir.join("directory")).unwrap();
    dir.write("bad.acl", "user default on nopass ~* +nosuchcommand\n");
    symlink("bad.acl", dir.join("link")).unwrap();
    let long = format!("unixsocket {}", "x".repeat(120));
    let lines = [
        "cluster-enabled yes\ncluster-config-file bad.acl",
        "tls-port 6390",
        "tls-port 6390\ntls-cert-file missing.crt\ntls-key-file missing.key",
        "loadmodule x.so",
        "rename-command NOSUCH x",
        "aclfile missing.acl",
        "aclfile bad.acl",
        "user bob on >x +nosuchcommand",
        "logfile missing/redis.log",
        "logfile directory",
        "unixsocket missing/redis.sock",
        "unixsocket bad.acl",
        "unixsocket directory",
        "unixsocket link",
        &long,
        "dir missing",
        "bind 192.0.2.1",
        "appendonly yes\nappenddirname bad.acl",
        "bind ''",
    ];
    for line in lines {
        let text = format!("port {}\nbind 127.0.0.1\nsave \"\"\n{line}\n", free_port());
        let conf = dir.write("redis.conf", &text);
        let (checked, started) = (run(&dir, &["--check-config", &conf]), run(&dir, &[&conf]));
        assert_eq!((checked.code, started.code), (Some(1), Some(1)), "{line}: {}", checked.output);
        assert!(checked.output.contains("not usable"), "{line}: {}", checked.output);
        let reason = started.output.trim_end().lines().last().unwrap();
        assert!(checked.output.contains(reason), "{line}: {reason:?} in {}", checked.output);
    }
    let server = Server::in_dir(dir, "save \"\"\nunixsocket redis.sock\npidfile redis.pid\nlogfile redis.log\n");
    let conf = server.dir.join("redis.conf");
    let checked = run(&server.dir, &["--check-config", conf.to_str().unwrap()]);
    assert_eq!(checked.code, Some(0), "the config of a running server must pass the check: {}", checked.output);
    assert!(
        UnixStream::connect(server.dir.join("redis.sock")).is_ok(),
        "the check must not remove the server's socket"
    );
}

#[test]
fn all_config_errors_are_reported_together() {
    let dir = TempDir::new();
    let conf = dir.write("redis.conf", "port 1x\ndir missing\nloadmodule x.so\nrename-command NOSUCH x\nsave 9001\n");
    for args in [&["--check-config", &conf][..], &[&conf]] {
        let output = run(&dir, args).output;
        for part in ["couldn't be parsed", "Can't chdir to 'missing'", "modules are not", "'NOSUCH'", "ran together"] {
            assert!(output.contains(part), "{part}: {output}");
        }
    }
}

#[test]
fn check_config_fix_preserves_owner_mode_and_symlink() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
    let dir = TempDir::new();
    let file = dir.write("real.conf", &format!("save 9001\nport {}\n", free_port()));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    let owner = if nix::unistd::geteuid().is_root() { 65_534 } else { nix::unistd::geteuid().as_raw() };
    chown(&file, Some(owner), None).unwrap();
    symlink("real.conf", dir.join("redis.conf")).unwrap();
    let fixed = run(&dir, &["--check-config", "redis.conf", "--fix"]);
    assert_eq!(fixed.code, Some(0), "{}", fixed.output);
    assert!(dir.read("real.conf").contains("save 900 1"));
    assert!(fs::symlink_metadata(dir.join("redis.conf")).unwrap().is_symlink());
    let meta = fs::metadata(&file).unwrap();
    assert_eq!((meta.uid(), meta.permissions().mode() & 0o777), (owner, 0o640));
}
