//! Tests that Redstart starts wherever Redis 7.0 does, including restricted directories, file systems and sandboxes.
//!
//! Tests that need root or a private namespace are skipped with a notice if these are unavailable.

#![allow(unsafe_code, reason = "pre_exec hooks run between fork and exec")]

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::SigSet;
use nix::unistd::geteuid;

use crate::harness::{Client, Daemon, Server, TempDir, binary, bulk, free_port, run, skip_missing, status, wait_until};

const NOBODY: u32 = 65_534;

/// Returns a command that runs `script` in a private mount namespace and then starts the server there. Returns `None`
/// if mount namespaces are unavailable.
fn in_mount_namespace(script: &str) -> Option<Command> {
    let possible = Command::new("unshare").args(["-m", "true"]).status().is_ok_and(|status| status.success());
    if !possible {
        skip_missing("root, `unshare` or permission to mount");
        return None;
    }
    let mut command = Command::new("unshare");
    command.args(["-m", "sh", "-e", "-c", &format!("{script}\nexec \"$0\" \"$@\"")]).arg(binary());
    Some(command)
}

#[track_caller]
fn start_server(dir: TempDir, command: &mut Command) -> Server {
    Server::from_command(dir, command).unwrap_or_else(|(_, ended)| panic!("{:?}: {}", ended.code, ended.output))
}

fn lock_warning_count(server: &Server) -> usize {
    server.log().matches("Can't lock ").count()
}

#[test]
fn check_config_reports_a_socket_path_that_only_another_user_may_remove() {
    if !geteuid().is_root() {
        skip_missing("root, to switch to another user");
        return;
    }
    let dir = TempDir::new();
    fs::create_dir(dir.join("sticky")).unwrap();
    fs::set_permissions(dir.join("sticky"), fs::Permissions::from_mode(0o1777)).unwrap();
    dir.write("sticky/redis.sock", "");
    let conf = dir.write("redis.conf", "port 0\nsave \"\"\nunixsocket sticky/redis.sock\n");
    let mut command = Command::new(dir.copy_program(&binary()));
    let checked = command.current_dir(dir.path()).args(["--check-config", &conf]).uid(NOBODY).gid(NOBODY).output();
    let checked = checked.unwrap();
    let output = String::from_utf8([checked.stdout, checked.stderr].concat()).unwrap();
    assert!(!checked.status.success() && output.contains("Unix socket: bind: Operation not permitted"), "{output}");
}

#[test]
fn unwritable_dir_allows_startup_unless_aof_is_enabled() {
    if !geteuid().is_root() {
        skip_missing("root, to switch to another user");
        return;
    }
    let dir = TempDir::new();
    fs::create_dir(dir.join("data")).unwrap();
    let program = dir.copy_program(&binary());
    let mut command = Command::new(&program);
    command.args(["--dir", "data"]).uid(NOBODY).gid(NOBODY);
    let server = start_server(dir, &mut command);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
    assert_eq!(lock_warning_count(&server), 1, "{}", server.log());
    assert!(client.call(&["SAVE"]).text().starts_with("ERR"));

    let dir = server.into_dir();
    let mut command = Command::new(&program);
    command.args(["--dir", "data", "--appendonly", "yes"]).uid(NOBODY).gid(NOBODY);
    let (_, ended) =
        Server::from_command(dir, &mut command).err().expect("startup fails because the AOF cannot be created");
    assert_eq!(ended.code, Some(1));
    let message = "Can't open or create append-only dir appendonlydir: Permission denied";
    assert!(ended.output.contains(message), "{}", ended.output);
}

/// File names are arbitrary bytes and may use any encoding.
#[test]
fn non_utf8_paths_are_supported() {
    let dir = TempDir::new();
    let data = dir.path().join(OsStr::from_bytes(b"caf\xe9"));
    let config = data.join(OsStr::from_bytes(b"\xfc.conf"));
    fs::create_dir(&data).unwrap();
    fs::write(&config, "databases 7\n").unwrap();
    let script = "cd \"$1\"; shift; exec \"$0\" \"$@\"";
    let start = |dir| {
        let mut command = Command::new("sh");
        start_server(dir, command.args(["-c", script]).arg(binary()).arg(&data).arg(&config))
    };
    let server = start(dir);
    let mut client = server.client();
    assert_eq!(client.config("databases"), "7");
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "SET", "maxclients", "99"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert!(fs::read_to_string(&config).unwrap().contains("maxclients 99"));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    assert!(data.join("dump.rdb").exists());
    let server = start(server.into_dir());
    assert_eq!(server.client().call(&["GET", "a"]), bulk("1"));
}

#[test]
fn deleted_working_dir_only_breaks_saving() {
    let dir = TempDir::new();
    fs::create_dir(dir.join("gone")).unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "cd gone; rmdir ../gone; exec \"$0\" \"$@\""]).arg(binary());
    let server = start_server(dir, &mut command);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
    assert!(client.call(&["SAVE"]).text().starts_with("ERR"));
}

#[test]
fn read_only_or_full_file_system_allows_startup() {
    for options in ["ro", "nr_inodes=1"] {
        let dir = TempDir::new();
        fs::create_dir(dir.join("data")).unwrap();
        let Some(mut command) = in_mount_namespace(&format!("mount -t tmpfs -o {options} none data")) else { return };
        let server = start_server(dir, command.args(["--dir", "data"]));
        assert_eq!(server.client().call(&["SET", "a", "1"]), status("OK"), "{options}");
        assert_eq!(lock_warning_count(&server), 1, "{options}: {}", server.log());
    }
}

#[test]
fn file_system_can_be_remounted_read_only_while_running() {
    let dir = TempDir::new();
    fs::create_dir(dir.join("data")).unwrap();
    let Some(mut command) = in_mount_namespace("mount -t tmpfs none data") else { return };
    let server = start_server(dir, command.args(["--dir", "data"]));
    let data = server.dir.join("data");
    let inside = ["-t", &server.pid().to_string(), "-m", "mount", "-o", "remount,ro", data.to_str().unwrap()];
    assert!(Command::new("nsenter").args(inside).status().unwrap().success());
    assert_eq!(server.client().call(&["SET", "a", "1"]), status("OK"));
}

/// A file that is bind-mounted on its own, as with `docker run -v ./redis.conf:/etc/redis.conf`, cannot be replaced by
/// a rename.
#[test]
fn config_rewrite_and_acl_save_work_on_bind_mounted_files() {
    let dir = TempDir::new();
    dir.write("redis.conf", "# ours\nmaxclients 100\n");
    dir.write("users.acl", "user default on nopass ~* &* +@all\n");
    let mounts = "mount --bind redis.conf redis.conf && mount --bind users.acl users.acl";
    let Some(mut command) = in_mount_namespace(mounts) else { return };
    let server = start_server(dir, command.args(["redis.conf", "--aclfile", "users.acl"]));
    let mut client = server.client();
    assert_eq!(client.call(&["CONFIG", "SET", "maxclients", "99"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert_eq!(client.call(&["ACL", "SETUSER", "ann", "on"]), status("OK"));
    assert_eq!(client.call(&["ACL", "SAVE"]), status("OK"));
    let text = server.dir.read("redis.conf");
    assert!(text.starts_with("# ours\nmaxclients 99\n"), "{text}");
    assert!(server.dir.read("users.acl").contains("user ann on"));
}

/// Installs a seccomp filter between fork and exec that applies `action` to the system calls in `calls`.
fn add_seccomp_filter(command: &mut Command, calls: &[i64], action: u32) {
    let statement = |code: u16, k: u32| libc::sock_filter { code, jt: 0, jf: 0, k };
    let mut program = vec![statement(0x20, 0)];
    for call in calls {
        program.push(libc::sock_filter { code: 0x15, jt: 0, jf: 1, k: *call as u32 });
        program.push(statement(0x06, action));
    }
    program.push(statement(0x06, libc::SECCOMP_RET_ALLOW));
    let install = move || {
        let filter = libc::sock_fprog { len: program.len() as u16, filter: program.as_ptr().cast_mut() };
        // SAFETY: the kernel only reads the filter program, which this closure owns.
        let refused = unsafe {
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) != 0
                || libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const filter) != 0
        };
        if refused { Err(std::io::Error::last_os_error()) } else { Ok(()) }
    };
    // SAFETY: the `pre_exec` closure makes two system calls and does not allocate.
    unsafe { command.pre_exec(install) };
}

/// Exercises the server features that use files and child processes, then stops the server.
fn exercise_files_and_children(server: &mut Server) {
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "a", "1"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "SET", "appendfsync", "always"]), status("OK"));
    assert_eq!(client.call(&["SET", "a", "2"]), status("OK"));
    assert_eq!(client.call(&["CONFIG", "REWRITE"]), status("OK"));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    client.call(&["BGSAVE"]);
    wait_until("the snapshot", || client.info("rdb_bgsave_in_progress") == "0");
    assert_eq!(client.info("rdb_last_bgsave_status"), "ok", "{}", server.log());
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
    assert_eq!(client.info("aof_last_bgrewrite_status"), "ok", "{}", server.log());
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn server_makes_no_syscall_forbidden_by_systemd_filter() {
    // System calls that `SystemCallFilter=~ @privileged @resources` denies or that `@system-service` does not include.
    let forbidden = [
        libc::SYS_setpriority,
        libc::SYS_sched_setaffinity,
        libc::SYS_sched_setattr,
        libc::SYS_sched_setparam,
        libc::SYS_sched_setscheduler,
        libc::SYS_ioprio_set,
        libc::SYS_mbind,
        libc::SYS_set_mempolicy,
        libc::SYS_migrate_pages,
        libc::SYS_move_pages,
        libc::SYS_setrlimit,
        libc::SYS_fchown,
        libc::SYS_fchownat,
        libc::SYS_setuid,
        libc::SYS_setgroups,
        libc::SYS_mincore,
    ];
    let dir = TempDir::new();
    let lists = "server_cpulist 0\nbio_cpulist 0\nbgsave_cpulist 0\naof_rewrite_cpulist 0\n";
    let conf = dir.write("redis.conf", &format!("appendonly yes\n{lists}"));
    if geteuid().is_root() {
        // CONFIG REWRITE normally preserves the file's owner. The filter forbids that system call, so the server must
        // skip it.
        std::os::unix::fs::chown(&conf, Some(NOBODY), Some(NOBODY)).unwrap();
    }
    let mut command = Command::new(binary());
    add_seccomp_filter(&mut command, &forbidden, libc::SECCOMP_RET_KILL_PROCESS);
    exercise_files_and_children(&mut start_server(dir, command.arg(conf)));
}

#[test]
fn server_tolerates_failure_of_optional_syscalls() {
    let dispensable = [
        libc::SYS_prctl,
        libc::SYS_setsockopt,
        libc::SYS_flock,
        libc::SYS_prlimit64,
        libc::SYS_setpriority,
        libc::SYS_sched_setaffinity,
        libc::SYS_fchown,
        libc::SYS_madvise,
    ];
    for errno in [libc::EPERM, libc::ENOSYS] {
        let dir = TempDir::new();
        let conf = dir.write("redis.conf", "appendonly yes\nbio_cpulist 0\nbgsave_cpulist 0\n");
        let mut command = Command::new(binary());
        add_seccomp_filter(&mut command, &dispensable, libc::SECCOMP_RET_ERRNO | errno as u32);
        exercise_files_and_children(&mut start_server(dir, command.arg(conf)));
    }
}

#[test]
fn sigterm_works_when_blocked_in_inherited_signal_mask() {
    let mut command = Command::new(binary());
    // SAFETY: the `pre_exec` closure makes one system call and does not allocate.
    unsafe { command.pre_exec(|| Ok(SigSet::all().thread_set_mask()?)) };
    assert_eq!(start_server(TempDir::new(), command.args(["--save", ""])).stop(), Some(0));
}

#[test]
fn file_size_limit_does_not_kill_server() {
    let mut command = Command::new(binary());
    // SAFETY: the `pre_exec` closure makes one system call and does not allocate.
    unsafe { command.pre_exec(|| Ok(setrlimit(Resource::RLIMIT_FSIZE, 200_000, 200_000)?)) };
    let server = start_server(TempDir::new(), command.args(["--save", "", "--appendonly", "yes"]));
    let mut client = server.client();
    client.call(&["SET", "big", &"x".repeat(300_000)]);
    wait_until("the file to be full", || client.info("aof_last_write_status") == "err");
    assert_eq!(client.call(&["GET", "none"]), crate::harness::Reply::Nil);
}

#[test]
fn tcp_backlog_and_keepalive_are_clamped_to_kernel_limits() {
    let server = Server::with_config("save \"\"\ntcp-backlog 100000\ntcp-keepalive 100000\n");
    assert_eq!(server.client().call(&["PING"]), status("PONG"));
    assert_eq!(server.client().call(&["CONFIG", "SET", "tcp-keepalive", "2147483647"]), status("OK"));
    assert_eq!(server.client().call(&["PING"]), status("PONG"));
}

#[test]
fn empty_dbfilename_allows_startup() {
    let dir = TempDir::new();
    let args = ["--save", "", "--dbfilename", "", "--port"].map(str::to_owned);
    let server = Server::with_args(dir, |port| [&args[..], &[port.to_string()]].concat());
    assert_eq!(server.client().call(&["SET", "a", "1"]), status("OK"));
    assert!(server.client().call(&["SAVE"]).text().starts_with("ERR"));
}

#[test]
#[ignore = "slow"]
fn bind_and_replicaof_use_all_addresses_of_a_hostname() {
    let dir = TempDir::new();
    dir.write("hosts", "127.0.0.1 localhost\n127.77.0.2 twice\n127.77.0.3 twice\n");
    let hosts = "mount --bind hosts /etc/hosts";
    let Some(mut command) = in_mount_namespace(hosts) else { return };
    let server = start_server(dir, command.args(["--save", "", "--bind", "127.0.0.1", "twice", "127.77.0.3"]));
    for host in ["127.77.0.2", "127.77.0.3"] {
        assert!(std::net::TcpStream::connect((host, server.port)).is_ok(), "{host}");
    }
    server.client().call(&["SET", "a", "1"]);
    // Make the master listen on only the second address of the host name.
    server.client().call(&["CONFIG", "SET", "bind", "127.0.0.1 127.77.0.3"]);
    let dir = TempDir::new();
    fs::copy(server.dir.join("hosts"), dir.join("hosts")).unwrap();
    let mut command = in_mount_namespace(hosts).unwrap();
    let replicaof = ["--replicaof", "twice", &server.port.to_string()];
    let replica = start_server(dir, command.args(["--save", "", "--bind", "127.0.0.1"]).args(replicaof));
    let mut client = replica.client();
    wait_until("the link is up", || client.info("master_link_status") == "up");
    assert_eq!(client.call(&["GET", "a"]), bulk("1"));
}

#[test]
fn umask_determines_data_file_permissions() {
    for (umask, expected) in [("022", 0o640), ("007", 0o660), ("077", 0o600), ("000", 0o660)] {
        let mut command = Command::new("sh");
        command.args(["-c", &format!("umask {umask}; exec \"$0\" \"$@\"")]).arg(binary());
        let server = start_server(TempDir::new(), command.args(["--appendonly", "yes"]));
        let mut client = server.client();
        assert_eq!(client.call(&["SAVE"]), status("OK"));
        client.call(&["BGREWRITEAOF"]);
        wait_until("the rewrite", || client.info("aof_rewrite_in_progress") == "0");
        let mode = |path: &std::path::Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&server.dir.join("dump.rdb")), expected, "{umask}");
        for entry in fs::read_dir(server.dir.join("appendonlydir")).unwrap() {
            let path = entry.unwrap().path();
            let is_lock = path.extension().is_some_and(|kind| kind == "lock");
            assert!(is_lock || mode(&path) == expected, "{umask}: {}: {:o}", path.display(), mode(&path));
        }
    }
}

#[test]
fn containers_sharing_a_dir_use_distinct_temp_files() {
    let in_container = ["--pid", "--fork", "--kill-child", "--mount-proc"];
    let possible = Command::new("unshare").args(in_container).arg("true").status().is_ok_and(|status| status.success());
    if !possible {
        skip_missing("root, `unshare` or permission to create namespaces");
        return;
    }
    let shared = TempDir::new();
    let begin = |name: &str| {
        let mut command = Command::new("unshare");
        command.args(in_container).arg(binary()).args(["--dir", shared.path().to_str().unwrap(), "--save", ""]);
        let server = start_server(TempDir::new(), command.args(["--dbfilename", name, "--rdb-key-save-delay", "1000"]));
        let mut client = server.client();
        (0..300).for_each(|key| drop(client.call(&["SET", &format!("key:{key}"), &format!("for {name}")])));
        (server, client)
    };
    let mut both = ["one.rdb", "two.rdb"].map(begin);
    // Each in its own PID namespace, both BGSAVE children get the same pid. Temporary file names must not depend on the
    // pid alone.
    both.iter_mut().for_each(|(_, client)| drop(client.call(&["BGSAVE"])));
    for (at, name) in ["one.rdb", "two.rdb"].iter().enumerate() {
        let (server, client) = &mut both[at];
        wait_until("the snapshot", || client.info("rdb_bgsave_in_progress") == "0");
        assert_eq!(client.info("rdb_last_bgsave_status"), "ok", "{}", server.log());
        assert!(shared.read(name).contains(&format!("for {name}")));
    }
}

#[test]
fn daemonize_parent_exits_before_slow_load_finishes() {
    let server = Server::with_config("save \"\"\n");
    let mut client = server.client();
    for key in 0..1000 {
        client.call(&["SET", &format!("key:{key}"), &"x".repeat(100)]);
    }
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    let dir = server.into_dir();
    let port = crate::harness::free_port();
    // `key-load-delay` makes the whole load take ten seconds.
    let text = format!(
        "port {port}\ndir {}\nsave \"\"\ndaemonize yes\npidfile redis.pid\nlogfile redis.log\nkey-load-delay 10000\n\
         loading-process-events-interval-bytes 1024\nrdbcompression no\n",
        dir.path().display()
    );
    let parent = run(&dir, &[&dir.write("redis.conf", &text)]);
    let daemon = crate::harness::Daemon::from_pid_file(&dir, "redis.pid");
    assert_eq!(parent.code, Some(0), "{}", parent.output);
    assert!(parent.output.contains(&format!("process {} and is still loading", daemon.0)), "{}", parent.output);
    assert!(Client::connect(port).call(&["GET", "a"]).text().starts_with("LOADING "));
    daemon.stop();
    assert!(!dir.read("redis.log").contains("Ready to accept"), "the server must stop before it is ready");
}

#[test]
fn daemonize_works_with_empty_dev() {
    let dir = TempDir::new();
    let Some(mut command) = in_mount_namespace("mount -t tmpfs tmpfs /dev") else { return };
    let port = free_port().to_string();
    command.current_dir(dir.path()).args(["--daemonize", "yes", "--save", "", "--pidfile", "pid", "--port", &port]);
    assert!(command.status().unwrap().success(), "the parent exits successfully once the daemon runs");
    let daemon = Daemon::from_pid_file(&dir, "pid");
    assert!(daemon.is_alive());
    daemon.stop();
}

#[test]
fn startup_failure_is_reported_on_terminal_and_in_log() {
    let dir = TempDir::new();
    dir.write("dump.rdb", "REDIS0011\u{1}nonsense");
    for daemonize in ["no", "yes"] {
        let args = [
            "--daemonize",
            daemonize,
            "--logfile",
            "redis.log",
            "--port",
            "0",
            "--unixsocket",
            "s",
            "--pidfile",
            "redis.pid",
        ];
        let ended = run(&dir, &args);
        assert_eq!(ended.code, Some(1));
        assert!(ended.output.contains("[offset "), "{daemonize}: {}", ended.output);
        assert!(!dir.join("redis.pid").exists(), "no pid file is left behind");
    }
    run(&dir, &["--logfile", "redis.log", "--port", "0", "--unixsocket", "missing/redis.sock"]);
    assert!(dir.read("redis.log").contains("Failed opening Unix socket"), "the error is also in the log file");
}
