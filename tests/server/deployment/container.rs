//! Tests `packaging/docker-entrypoint.sh`, the first process of the container, without a container.
//!
//! Covers argument handling, the user that the server runs as, and a read-only root file system. The last two need root
//! and `unshare`. The Dockerfile itself is not tested.

use std::path::PathBuf;
use std::process::Command;

use crate::harness::{Server, TempDir, binary, skip_missing, status};

fn entrypoint() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("packaging/docker-entrypoint.sh")
}

/// Writes an executable script to the `bin` subdirectory, and returns a `PATH` that starts with that directory.
fn on_path(dir: &TempDir, name: &str, script: &str) -> String {
    std::fs::create_dir_all(dir.join("bin")).unwrap();
    dir.write_executable(&format!("bin/{name}"), script);
    format!("{}:{}", dir.join("bin").display(), std::env::var("PATH").unwrap())
}

#[test]
fn entrypoint_passes_arguments_to_the_server_or_runs_a_command() {
    let dir = TempDir::new();
    on_path(&dir, "id", "#!/bin/sh\necho 1000\n");
    let path = on_path(&dir, "redis-server", "#!/bin/sh\necho redis-server \"$@\"\n");
    dir.write("plain.conf", "port 7000\n");
    dir.write("guarded.conf", "port 7000\n  Protected-Mode yes\n");
    dir.write("parts.conf", "include other.conf\n");
    for (args, expected) in [
        ("", "redis-server --protected-mode no"),
        ("redis-server", "redis-server --protected-mode no"),
        ("--port 7000", "redis-server --port 7000 --protected-mode no"),
        ("redis-server --protected-mode yes", "redis-server --protected-mode yes"),
        ("plain.conf --port 1", "redis-server plain.conf --port 1 --protected-mode no"),
        ("guarded.conf", "redis-server guarded.conf"),
        ("parts.conf", "redis-server parts.conf"),
        ("redis-server guarded.conf --port 1", "redis-server guarded.conf --port 1"),
        ("--include plain.conf --include guarded.conf", "redis-server --include plain.conf --include guarded.conf"),
        ("--include plain.conf", "redis-server --include plain.conf --protected-mode no"),
        ("redis-server --port 1 -", "redis-server --port 1 -"),
        ("echo redis-cli -p 7000", "redis-cli -p 7000"),
    ] {
        let mut command = Command::new(entrypoint());
        let output = command.args(args.split_whitespace()).env("PATH", &path).current_dir(dir.path()).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout).trim_end(), expected, "{args}");
    }
}

/// Starts the server through the entry point in a mount namespace. `prepare` is a shell command that runs first, and
/// `wrapper` is a command prefix. The `data` subdirectory stands in for `/data`.
fn start_in_namespace(prepare: &str, wrapper: &str) -> Option<Server> {
    let dir = TempDir::new();
    let (server, entrypoint) = (dir.copy_program(&binary()), dir.copy_program(&entrypoint()));
    let path = on_path(&dir, "redis-server", &format!("#!/bin/sh\nexec '{}' \"$@\"\n", server.display()));
    std::fs::create_dir(dir.join("data")).unwrap();
    dir.write("data/of-root", "");
    let script = format!(
        "mount --bind '{0}/data' '{0}/data' && {prepare} && cd '{0}/data' && exec {wrapper} '{1}' \"$@\"",
        dir.path().display(),
        entrypoint.display()
    );
    let possible = Command::new("unshare").args(["-m", "mount", "--bind", "/tmp", "/tmp"]).status();
    if !possible.is_ok_and(|status| status.success()) {
        skip_missing("root, `unshare` or permission to mount");
        return None;
    }
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-c", &script, "sh", "--bind", "127.0.0.1"]).env("PATH", path);
    Some(Server::from_command(dir, &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output)))
}

/// Returns the server's user id according to `/proc`.
fn user(server: &Server) -> u32 {
    server.proc_status("Uid").parse().unwrap()
}

#[test]
fn entrypoint_works_as_any_user_with_a_read_only_root() {
    let read_only = "chown 12345 . data && mount -o remount,bind,ro /";
    let prepare = format!("cd \"$(dirname \"$(command -v redis-server)\")/..\" && {read_only}");
    let Some(mut server) = start_in_namespace(&prepare, "setpriv --reuid 12345 --regid 0 --clear-groups") else {
        return;
    };
    assert_eq!(user(&server), 12345);
    assert_eq!(server.client().call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(server.stop(), Some(0), "a signal reaches the server");
    assert!(server.dir.join("data/dump.rdb").exists());
}

#[test]
fn entrypoint_as_root_chowns_the_data_and_switches_to_user_redis() {
    // Use a copy of `/etc`, so that the users of this machine are not modified.
    let prepare = "cp -a /etc \"$(dirname \"$(command -v redis-server)\")/etc\" && \
        mount --bind \"$(dirname \"$(command -v redis-server)\")/etc\" /etc && { id redis >/dev/null || useradd -r redis; }";
    let Some(mut server) = start_in_namespace(prepare, "") else { return };
    let user = user(&server);
    assert_ne!(user, 0);
    assert_eq!(server.client().call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(server.stop(), Some(0));
    for name in ["data/of-root", "data/dump.rdb"] {
        let owner = std::os::unix::fs::MetadataExt::uid(&server.dir.join(name).metadata().unwrap());
        assert_eq!(owner, user, "{name}");
    }
}
