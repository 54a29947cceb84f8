//! What belongs to one running server, and what a service manager hears of it.

use std::fs;
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::time::Duration;

use crate::harness::{Folder, Server, free_port, run, status};

/// The port is open before the rest of a start is done; an answer comes after that.
#[track_caller]
fn wait_for_start(server: &Server) {
    assert_eq!(server.client().ask(&["PING"]), status("PONG"));
}

#[test]
fn a_unix_socket_and_a_pid_file_belong_to_who_made_them() {
    let mut first =
        Server::with_config("save \"\"\nunixsocket redis.sock\npidfile redis.pid\nenable-protected-configs yes\n");
    wait_for_start(&first);
    let dir = first.folder.path().display().to_string();
    let text = format!("port {}\ndir {dir}\nsave \"\"\nunixsocket redis.sock\n", free_port());
    let second = run(&first.folder, &[&first.folder.write("second.conf", &text)]);
    assert!(second.code == Some(1) && second.output.contains("unixsocket"), "{}", second.output);
    let mut second = Server::with_config(&format!("save \"\"\npidfile {dir}/redis.pid\n"));
    assert!(second.log().contains("belongs to another running server"));
    assert_eq!(second.stop(), Some(0));
    assert_eq!(first.folder.read("redis.pid").trim(), first.pid().to_string());
    assert!(UnixStream::connect(first.folder.join("redis.sock")).is_ok());
    // Where they are does not depend on where the data are by now.
    fs::create_dir(first.folder.join("elsewhere")).unwrap();
    assert_eq!(first.client().ask(&["CONFIG", "SET", "dir", "elsewhere"]), status("OK"));
    assert_eq!(first.stop(), Some(0));
    assert!(!first.folder.join("redis.sock").exists() && !first.folder.join("redis.pid").exists());
}

#[test]
fn what_a_killed_server_left_is_taken_over() {
    let text = "save \"\"\nunixsocket redis.sock\npidfile redis.pid\n";
    let killed = Server::with_config(text);
    wait_for_start(&killed);
    let folder = killed.into_folder();
    assert!(folder.join("redis.sock").exists() && folder.join("redis.pid").exists());
    let server = Server::in_folder(folder, text);
    wait_for_start(&server);
    assert_eq!(server.folder.read("redis.pid").trim(), server.pid().to_string());
    assert!(UnixStream::connect(server.folder.join("redis.sock")).is_ok());
}

fn next(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 512];
    let length = socket.recv(&mut bytes).expect("a message to the service manager");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

#[test]
fn systemd_hears_that_the_server_is_ready_although_it_listens_late() {
    let folder = Folder::new();
    let path = folder.join("notify");
    let args =
        |_: &Folder, port: u16| ["--supervised", "systemd", "--port", &port.to_string()].map(str::to_owned).to_vec();
    let mut server = Server::launch(folder, args, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    wait_for_start(&server);
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    assert_eq!(next(&socket), "READY=1");
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn who_is_not_asked_to_tells_a_service_manager_nothing() {
    let folder = Folder::new();
    let path = folder.join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_nonblocking(true).unwrap();
    let args = |_: &Folder, port: u16| ["--port", &port.to_string()].map(str::to_owned).to_vec();
    let mut server = Server::launch(folder, args, &[("NOTIFY_SOCKET", path.to_str().unwrap())]);
    assert_eq!(server.stop(), Some(0));
    assert!(socket.recv(&mut [0; 512]).is_err());
}

#[test]
fn supervision_by_nobody_is_none() {
    // Upstart would let the server go on after it has stopped itself; here nobody would.
    for manager in ["upstart", "systemd", "auto"] {
        let server = Server::with_config(&format!("save \"\"\nsupervised {manager}\n"));
        assert_eq!(server.client().ask(&["PING"]), status("PONG"), "{manager}");
    }
}

#[test]
fn the_check_of_a_file_and_the_start_agree() {
    let folder = Folder::new();
    fs::create_dir(folder.join("folder")).unwrap();
    folder.write("bad.acl", "user default on nopass ~* +nosuchcommand\n");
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
        "logfile folder",
        "unixsocket missing/redis.sock",
        "unixsocket bad.acl",
        &long,
        "dir missing",
        "bind 192.0.2.1",
        "appendonly yes\nappenddirname bad.acl",
        "bind ''",
    ];
    for line in lines {
        let text = format!("port {}\nbind 127.0.0.1\nsave \"\"\n{line}\n", free_port());
        let conf = folder.write("redis.conf", &text);
        let (checked, started) = (run(&folder, &["--check-config", &conf]), run(&folder, &[&conf]));
        assert_eq!((checked.code, started.code), (Some(1), Some(1)), "{line}: {}", checked.output);
        assert!(checked.output.contains("not usable"), "{line}: {}", checked.output);
        let reason = started.output.trim_end().lines().last().unwrap();
        assert!(checked.output.contains(reason), "{line}: {reason:?} in {}", checked.output);
    }
    let server = Server::in_folder(folder, "save \"\"\nunixsocket redis.sock\npidfile redis.pid\nlogfile redis.log\n");
    let conf = server.folder.join("redis.conf");
    let checked = run(&server.folder, &["--check-config", conf.to_str().unwrap()]);
    assert_eq!(checked.code, Some(0), "the file of a running server is good: {}", checked.output);
    assert!(UnixStream::connect(server.folder.join("redis.sock")).is_ok(), "and nothing was taken from it");
}

#[test]
fn all_that_is_wrong_is_told_at_once() {
    let folder = Folder::new();
    let conf =
        folder.write("redis.conf", "port 1x\ndir missing\nloadmodule x.so\nrename-command NOSUCH x\nsave 9001\n");
    for args in [&["--check-config", &conf][..], &[&conf]] {
        let output = run(&folder, args).output;
        for part in ["couldn't be parsed", "Can't chdir to 'missing'", "modules are not", "'NOSUCH'", "ran together"] {
            assert!(output.contains(part), "{part}: {output}");
        }
    }
}

#[test]
fn a_mended_file_keeps_its_owner_its_mode_and_its_link() {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
    let folder = Folder::new();
    let file = folder.write("real.conf", &format!("save 9001\nport {}\n", free_port()));
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    let owner = if nix::unistd::geteuid().is_root() { 65_534 } else { nix::unistd::geteuid().as_raw() };
    chown(&file, Some(owner), None).unwrap();
    symlink("real.conf", folder.join("redis.conf")).unwrap();
    let fixed = run(&folder, &["--check-config", "redis.conf", "--fix"]);
    assert_eq!(fixed.code, Some(0), "{}", fixed.output);
    assert!(folder.read("real.conf").contains("save 900 1"));
    assert!(fs::symlink_metadata(folder.join("redis.conf")).unwrap().is_symlink());
    let meta = fs::metadata(&file).unwrap();
    assert_eq!((meta.uid(), meta.permissions().mode() & 0o777), (owner, 0o640));
}
