//! Setup and daily administration of a standalone server.
//!
//! Covers configuration files as they are found in practice, including missing spaces and obsolete directives.

use crate::harness::{Daemon, READY, Reply, Server, TempDir, binary, bulk, error, free_port, run, status, wait_until};
use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

/// Returns the lines of `text` that contain `word` as a whole word.
fn lines_with(text: &str, word: &str) -> Vec<String> {
    let is_word = |line: &&str| line.split(|c: char| !(c.is_alphanumeric() || c == '-')).any(|w| w == word);
    text.lines().filter(is_word).map(str::to_string).collect()
}

#[test]
fn startup_without_a_config_file_uses_defaults_and_stays_in_the_foreground() {
    let server = Server::with_args(TempDir::new(), |port| vec!["--port".to_string(), port.to_string()]);
    let mut client = server.client();
    assert_eq!(client.config("databases"), "16");
    assert_eq!(client.config("save"), "3600 1 300 100 60 10000");
    assert_eq!(client.config("appendonly"), "no");
    assert_eq!(client.config("dir"), server.dir.path().to_str().unwrap());
    assert_eq!(client.info("process_id"), server.pid().to_string());
    assert!(!server.log().contains("no config file"), "the port was given: {}", server.log());
}

#[test]
fn config_file_accepts_tabs_crlf_bom_and_trailing_spaces() {
    let server = Server::in_dir(TempDir::new(), "databases\t8\t \r\n\tmaxclients\t \t77\r\n   # a comment\r\n\r\n");
    assert_eq!(server.client().config("databases"), "8");
    assert_eq!(server.client().config("maxclients"), "77");

    let dir = TempDir::new();
    let name = dir.write("bom.conf", "\u{feff}databases 9\r\n");
    let server = Server::with_args(dir, |port| vec![name.clone(), "--port".to_string(), port.to_string()]);
    assert_eq!(server.client().config("databases"), "9");
}

#[test]
fn include_glob_skips_directories_but_fails_on_a_dangling_symlink() {
    let dir = TempDir::new();
    fs::create_dir_all(dir.join("conf.d/old")).unwrap();
    dir.write("conf.d/a.conf", "databases 7\n");
    let text = format!("include {}/*\n", dir.join("conf.d").display());
    let server = Server::in_dir(dir, &text);
    assert_eq!(server.client().config("databases"), "7");
    // A dangling symlink is an error, because its target might have set the password.
    let dir = server.into_dir();
    std::os::unix::fs::symlink("nowhere", dir.join("conf.d/b.conf")).unwrap();
    let exited = run(&dir, &["redis.conf"]);
    assert_eq!(exited.code, Some(1));
    assert!(exited.output.contains("b.conf': No such file or directory"), "{}", exited.output);
}

#[test]
fn unreadable_config_path_is_not_suggested_as_its_own_correction() {
    let dir = TempDir::new();
    fs::create_dir(dir.join("redis.conf")).unwrap();
    let exited = run(&dir, &["redis.conf"]);
    assert_eq!(exited.code, Some(1));
    assert!(exited.output.ends_with("Can't open config file 'redis.conf': Is a directory\n"), "{}", exited.output);
}

#[test]
fn children_inherited_from_a_wrapper_script_are_reaped() {
    let dir = TempDir::new();
    let mut command = Command::new("sh");
    command.args(["-c", "sleep 0.1 & echo $! > left; exec \"$0\" \"$@\""]).arg(binary());
    let server = Server::from_command(dir, &mut command).unwrap_or_else(|(_, exited)| panic!("{}", exited.output));
    let left = format!("/proc/{}", server.dir.read("left").trim());
    wait_until("the child to be reaped", || !fs::exists(&left).unwrap());
}

#[test]
fn daemonize_returns_0_only_when_the_server_is_ready() {
    let (dir, port) = (TempDir::new(), free_port());
    let text =
        format!("port {port}\ndir {}\ndaemonize yes\npidfile server.pid\nlogfile server.log\n", dir.path().display());
    let conf = dir.write("redis.conf", &text);
    let parent = run(&dir, &[&conf]);
    assert_eq!(parent.code, Some(0), "{}", parent.output);
    // The daemonizing parent exits only once the server is ready, so the test need not wait for startup.
    let daemon = Daemon::from_pid_file(&dir, "server.pid");
    let mut client = crate::harness::Client::connect(port);
    assert_eq!(client.call(&["PING"]), status("PONG"));
    assert_eq!(client.info("process_id"), daemon.0.to_string());
    assert!(dir.read("server.log").contains(READY));
    daemon.stop();
    wait_until("the pid file to be removed", || !dir.join("server.pid").exists());
}

#[test]
fn daemonize_parent_reports_a_startup_failure() {
    let dir = TempDir::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let text = format!(
        "bind 127.0.0.1\nport {port}\ndir {}\ndaemonize yes\npidfile server.pid\nlogfile server.log\n",
        dir.path().display()
    );
    let parent = run(&dir, &[&dir.write("redis.conf", &text)]);
    assert_eq!(parent.code, Some(1));
    assert!(
        parent.output.contains(&port.to_string()),
        "the reason must be printed to the terminal: {:?}",
        parent.output
    );
}

/// Starts a server with `supervised systemd`, and returns it with its notification socket.
fn supervised(dir: TempDir, save: &str) -> (Server, UnixDatagram) {
    let path = dir.join("notify");
    // Remove the socket of a previous start.
    let _ = std::fs::remove_file(&path);
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    let dir_path = dir.path().to_str().unwrap().to_owned();
    let args = |_: &TempDir, port: u16| {
        let port = port.to_string();
        let own = ["--supervised", "systemd", "--enable-debug-command", "yes", "--dir", &dir_path];
        own.into_iter().chain(["--rdbcompression", "no", "--save", save, "--port", &port]).map(str::to_owned).collect()
    };
    (Server::launch(dir, args, &[("NOTIFY_SOCKET", path.to_str().unwrap())]), socket)
}

/// Receives notifications until one contains `what`, and returns all of them.
#[track_caller]
fn receive_until(socket: &UnixDatagram, what: &str) -> String {
    let mut received = String::new();
    while !received.contains(what) {
        let mut bytes = [0; 512];
        let length = socket.recv(&mut bytes).expect("a message to the service manager");
        received.push_str(&String::from_utf8_lossy(&bytes[..length]));
        received.push('\n');
    }
    received
}

#[test]
fn systemd_is_notified_of_readiness_and_shutdown() {
    let (mut server, socket) = supervised(TempDir::new(), "");
    receive_until(&socket, "READY=1");
    assert_eq!(server.stop(), Some(0));
    receive_until(&socket, "STOPPING=1");
}

#[test]
fn systemd_timeout_is_extended_while_loading_or_saving() {
    const MORE_TIME: &str = "EXTEND_TIMEOUT_USEC=";
    let (mut server, socket) = supervised(TempDir::new(), "3600 1");
    assert!(!receive_until(&socket, "READY=1").contains(MORE_TIME), "there was nothing to load");
    // The RDB file must exceed 2 MB, because the server first reports loading progress after 2 MB.
    assert_eq!(server.client().call(&["DEBUG", "POPULATE", "5000", "k", "1000"]), status("OK"));
    assert_eq!(server.stop(), Some(0));
    assert!(receive_until(&socket, "STOPPING=1").contains(MORE_TIME), "saving");
    let (_server, socket) = supervised(server.into_dir(), "3600 1");
    assert!(receive_until(&socket, "READY=1").contains(MORE_TIME), "loading");
}

#[test]
fn systemd_timeout_is_not_extended_by_repeating_a_failed_save() {
    let (server, socket) = supervised(TempDir::new(), "3600 1");
    server.client().call(&["DEBUG", "POPULATE", "5000", "k", "1000"]);
    std::fs::create_dir(server.dir.join("dump.rdb")).unwrap();
    server.signal(nix::sys::signal::Signal::SIGTERM);
    assert!(receive_until(&socket, "can't exit").contains("EXTEND_TIMEOUT_USEC="));
    assert!(!receive_until(&socket, "can't exit").contains("EXTEND_TIMEOUT_USEC="));
}

#[test]
fn requirepass_requires_auth() {
    let server = Server::with_config("requirepass johnny\n");
    let mut client = server.client();
    assert_eq!(client.call(&["GET", "k"]), error("NOAUTH Authentication required."));
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    assert_eq!(client.call(&["AUTH", "jonny"]), error(wrong));
    assert_eq!(client.call(&["AUTH", "johnny"]), status("OK"));
    assert_eq!(client.call(&["GET", "k"]), Reply::Nil);
}

#[test]
fn timeout_closes_idle_clients_but_not_subscribers_or_replicas() {
    let server = Server::with_config("timeout 1\n");
    let (mut subscriber, mut replica, mut idle) = (server.client(), server.client(), server.client());
    subscriber.call(&["SUBSCRIBE", "news"]);
    replica.send(&["PSYNC", "?", "-1"]);
    // Poll through the client `idle`, so that it is the last one active. When it times out, the subscriber and the
    // replica have been idle for even longer.
    wait_until("the replica to be registered", || idle.info("connected_slaves") == "1");
    assert_eq!(idle.read_until_closed(), b"");
    assert_eq!(server.client().info("connected_slaves"), "1");
    assert_eq!(subscriber.call(&["PING"]).list()[0].text(), "pong");
}

#[test]
fn loglevel_debug_logs_connections_and_notice_does_not() {
    for (level, is_logged) in [("debug", true), ("notice", false)] {
        let server = Server::with_config(&format!("loglevel {level}\n"));
        assert_eq!(server.client().call(&["PING"]), status("PONG"));
        assert_eq!(server.client().call(&["PING"]), status("PONG"));
        assert_eq!(server.log().contains("Accepted 127.0.0.1:"), is_logged, "{level}");
    }
}

#[test]
fn logfile_and_rdb_are_written_to_dir() {
    let dir = TempDir::new();
    fs::create_dir(dir.join("var")).unwrap();
    let text = format!("dir {}/var\nlogfile server.log\n", dir.path().display());
    let mut server = Server::in_dir(dir, &text);
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    assert!(server.dir.join("var/dump.rdb").exists());
    assert!(server.dir.read("var/server.log").contains(READY));
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn missing_dir_error_names_the_path_and_the_user() {
    let dir = TempDir::new();
    let exited = run(&dir, &["--port", &free_port().to_string(), "--dir", "/nonexistent/var"]);
    assert_eq!(exited.code, Some(1));
    assert!(exited.output.contains("/nonexistent/var"), "{}", exited.output);
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap().name;
    assert!(!lines_with(&exited.output, &user).is_empty(), "the error must name the user: {}", exited.output);
}

#[test]
fn databases_directive_limits_select() {
    let server = Server::with_config("databases 16\n");
    let mut client = server.client();
    assert_eq!(client.call(&["SELECT", "15"]), status("OK"));
    assert_eq!(client.call(&["SELECT", "16"]), error("ERR DB index is out of range"));
}

#[test]
fn unused_databases_take_no_memory() {
    let used = |server: &Server| server.client().info("used_memory").parse::<u64>().unwrap();
    let few = used(&Server::with_config("databases 16\n"));
    let server = Server::with_config("databases 100000\nenable-debug-command local\n");
    let many = used(&server);
    assert!(many < few + 1_000_000, "{many} and {few} bytes");
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "k", "v"]), status("OK"));
    assert_eq!(client.call(&["MOVE", "k", "300"]), Reply::Int(1));
    assert_eq!(client.call(&["SWAPDB", "300", "4000"]), status("OK"));
    assert_eq!(client.call(&["SELECT", "100000"]), error("ERR DB index is out of range"));
    assert_eq!(client.call(&["DEBUG", "RELOAD"]), status("OK"));
    assert_eq!(client.call(&["SELECT", "4000"]), status("OK"));
    assert_eq!(client.call(&["GET", "k"]), bulk("v"));
}

const SAVE_LINES_WITHOUT_SPACES: &str = "save 9001\nsave 30010\nsave 6010000\n";

#[test]
fn save_points_without_a_space_are_rejected_with_a_suggestion() {
    let dir = TempDir::new();
    let conf = dir.write("redis.conf", &format!("port {}\n{SAVE_LINES_WITHOUT_SPACES}", free_port()));
    let exited = run(&dir, &[&conf]);
    assert_eq!(exited.code, Some(1));
    for suggestion in ["save 900 1", "save 300 10", "save 60 10000"] {
        assert!(exited.output.contains(&format!("did you mean: {suggestion}")), "{suggestion} in: {}", exited.output);
    }
    assert!(exited.output.contains("at line 2"), "{}", exited.output);
}

#[test]
fn check_config_fix_applies_suggestions_and_comments_out_old_lines() {
    let dir = TempDir::new();
    let port = format!("port {}", free_port());
    let original = format!("{SAVE_LINES_WITHOUT_SPACES}{port}\n");
    let conf = dir.write("redis.conf", &original);
    assert_eq!(run(&dir, &["--check-config", &conf]).code, Some(1));
    assert_eq!(dir.read("redis.conf"), original, "a check changes nothing");
    let fixed = run(&dir, &["--check-config", &conf, "--fix"]);
    assert_eq!(fixed.code, Some(0), "{}", fixed.output);
    let text = dir.read("redis.conf");
    let active: Vec<&str> = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).collect();
    assert_eq!(active, ["save 900 1", "save 300 10", "save 60 10000", &port]);
    assert!(text.lines().any(|line| line.starts_with('#') && line.contains("save 6010000")), "{text}");
    assert_eq!(run(&dir, &["--check-config", &conf]).code, Some(0));
}

#[test]
fn save_honors_dbfilename_and_rdbcompression() {
    let server = Server::with_config("rdbcompression yes\ndbfilename other.rdb\n");
    assert_eq!(server.client().call(&["SET", "long", &"again ".repeat(1000)]), status("OK"));
    assert_eq!(server.client().call(&["SAVE"]), status("OK"));
    let snapshot = fs::read(server.dir.join("other.rdb")).unwrap();
    assert!(snapshot.starts_with(b"REDIS00") && snapshot.len() < 1000, "{} bytes", snapshot.len());
    assert!(!server.dir.join("dump.rdb").exists());
}

#[test]
fn appendfsync_without_aof_is_accepted_and_check_config_mentions_it() {
    let text = "appendonly no\nappendfsync always\n";
    let server = Server::with_config(text);
    assert_eq!(server.client().config("appendfsync"), "always");
    assert!(!server.dir.join("appendonlydir").exists());
    let checked = run(&server.dir, &["--check-config", "redis.conf"]);
    assert_eq!(checked.code, Some(0), "{}", checked.output);
    assert!(!lines_with(&checked.output, "appendfsync").is_empty(), "{}", checked.output);
}

#[test]
fn obsolete_directives_are_accepted_with_one_warning_each() {
    let server = Server::with_config("glueoutputbuf yes\nshareobjects no\nshareobjectspoolsize 1024\n");
    assert_eq!(server.client().call(&["PING"]), status("PONG"));
    for (name, last) in [("glueoutputbuf", "2.4"), ("shareobjects", "1.3"), ("shareobjectspoolsize", "1.3")] {
        let lines = lines_with(&server.log(), name);
        assert_eq!(lines.len(), 1, "{name}: {lines:?}");
        assert!(lines[0].contains(last), "the warning must name the last release with the directive: {}", lines[0]);
    }
}

/// Returns a real-world legacy configuration file, with the port and directory of this test.
fn legacy_config(dir: &TempDir, port: u16) -> String {
    let dir_path = dir.path().display();
    format!(
        "daemonize\tyes\npidfile\t{dir_path}/redis.pid\nrequirepass\tjohnny\nport\t{port}\ntimeout\t300\nloglevel\tdebug\n\
         logfile\t{dir_path}/redis.log\ndatabases\t16\n{SAVE_LINES_WITHOUT_SPACES}rdbcompression\tyes\ndbfilename\tdump.rdb\n\
         dir\t{dir_path}\nappendonly\tno\nappendfsync\talways\nglueoutputbuf\tyes\nshareobjects\tno\nshareobjectspoolsize\t1024\n"
    )
}

#[test]
fn legacy_config_is_rejected_and_starts_after_check_config_fix() {
    let (dir, port) = (TempDir::new(), free_port());
    let conf = dir.write("redis.conf", &legacy_config(&dir, port));
    assert_eq!(run(&dir, &[&conf]).code, Some(1));
    let fixed = run(&dir, &["--check-config", &conf, "--fix"]);
    assert_eq!(fixed.code, Some(0), "{}", fixed.output);
    let started = run(&dir, &[&conf]);
    assert_eq!(started.code, Some(0), "{}", started.output);
    let daemon = Daemon::from_pid_file(&dir, "redis.pid");
    let mut telnet = crate::harness::Client::connect(port);
    telnet.send_raw(b"auth johnny\r\nping\r\n");
    assert_eq!(telnet.reply(), status("OK"));
    assert_eq!(telnet.reply(), status("PONG"));
    assert_eq!(telnet.config("save"), "900 1 300 10 60 10000");
    daemon.stop();
}

#[test]
fn process_title_shows_program_and_port() {
    let server = Server::start();
    let title = fs::read(format!("/proc/{}/cmdline", server.pid())).unwrap();
    let title = String::from_utf8_lossy(&title).trim_end_matches('\0').trim_end().to_string();
    assert!(title.ends_with(&format!("redis-server *:{}", server.port)), "{title:?}");
}
