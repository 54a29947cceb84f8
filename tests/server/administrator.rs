//! One server, as an administrator sets it up and runs it day by day.
//!
//! What people really write into their files belongs here, lost blanks and ended directives included.

use crate::harness::{Daemon, Folder, READY, Reply, Server, binary, bulk, error, free_port, run, status, wait_until};
use std::fs;
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

/// Lines of `text` that name `word` as a whole word.
fn lines_with(text: &str, word: &str) -> Vec<String> {
    let is_word = |line: &&str| line.split(|c: char| !(c.is_alphanumeric() || c == '-')).any(|w| w == word);
    text.lines().filter(is_word).map(str::to_string).collect()
}

#[test]
fn a9_without_a_file_the_defaults_hold_and_it_stays_in_the_foreground() {
    let server = Server::with_args(Folder::new(), |port| vec!["--port".to_string(), port.to_string()]);
    let mut client = server.client();
    assert_eq!(client.config("databases"), "16");
    assert_eq!(client.config("save"), "3600 1 300 100 60 10000");
    assert_eq!(client.config("appendonly"), "no");
    assert_eq!(client.config("dir"), server.folder.path().to_str().unwrap());
    assert_eq!(client.info("process_id"), server.pid().to_string());
    assert!(!server.log().contains("no config file"), "the port was given: {}", server.log());
}

#[test]
fn a10_tabs_carriage_returns_a_mark_and_blanks_at_the_end_are_read() {
    let server = Server::in_folder(Folder::new(), "databases\t8\t \r\n\tmaxclients\t \t77\r\n   # a comment\r\n\r\n");
    assert_eq!(server.client().config("databases"), "8");
    assert_eq!(server.client().config("maxclients"), "77");

    let folder = Folder::new();
    let name = folder.write("bom.conf", "\u{feff}databases 9\r\n");
    let server = Server::with_args(folder, |port| vec![name.clone(), "--port".to_string(), port.to_string()]);
    assert_eq!(server.client().config("databases"), "9");
}

#[test]
fn a_folder_of_files_is_included_whatever_else_is_in_it() {
    let folder = Folder::new();
    fs::create_dir_all(folder.join("conf.d/old")).unwrap();
    folder.write("conf.d/a.conf", "databases 7\n");
    let text = format!("include {}/*\n", folder.join("conf.d").display());
    let server = Server::in_folder(folder, &text);
    assert_eq!(server.client().config("databases"), "7");
    // What it leads to may hold the password.
    let folder = server.into_folder();
    std::os::unix::fs::symlink("nowhere", folder.join("conf.d/b.conf")).unwrap();
    let ended = run(&folder, &["redis.conf"]);
    assert_eq!(ended.code, Some(1));
    assert!(ended.output.contains("b.conf': No such file or directory"), "{}", ended.output);
}

#[test]
fn a_file_that_is_there_is_not_proposed_in_its_own_place() {
    let folder = Folder::new();
    fs::create_dir(folder.join("redis.conf")).unwrap();
    let ended = run(&folder, &["redis.conf"]);
    assert_eq!(ended.code, Some(1));
    assert!(ended.output.ends_with("Can't open config file 'redis.conf': Is a directory\n"), "{}", ended.output);
}

#[test]
fn children_that_a_script_has_left_are_collected() {
    let folder = Folder::new();
    let mut command = Command::new("sh");
    command.args(["-c", "sleep 0.1 & echo $! > left; exec \"$0\" \"$@\""]).arg(binary());
    let server = Server::by_command(folder, &mut command).unwrap_or_else(|(_, ended)| panic!("{}", ended.output));
    let left = format!("/proc/{}", server.folder.read("left").trim());
    wait_until("the end of the child", || !fs::exists(&left).unwrap());
}

#[test]
fn a11_daemonize_returns_0_only_when_the_server_is_ready() {
    let (folder, port) = (Folder::new(), free_port());
    let text = format!(
        "port {port}\ndir {}\ndaemonize yes\npidfile server.pid\nlogfile server.log\n",
        folder.path().display()
    );
    let conf = folder.write("redis.conf", &text);
    let parent = run(&folder, &[&conf]);
    assert_eq!(parent.code, Some(0), "{}", parent.output);
    // Ready means: at once, without waiting here.
    let daemon = Daemon::from_pid_file(&folder, "server.pid");
    let mut client = crate::harness::Client::connect(port);
    assert_eq!(client.ask(&["PING"]), status("PONG"));
    assert_eq!(client.info("process_id"), daemon.0.to_string());
    assert!(folder.read("server.log").contains(READY));
    daemon.stop();
    wait_until("the pid file to go", || !folder.join("server.pid").exists());
}

#[test]
fn a11_a_failed_start_in_the_background_is_told_by_the_parent() {
    let folder = Folder::new();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let text = format!(
        "bind 127.0.0.1\nport {port}\ndir {}\ndaemonize yes\npidfile server.pid\nlogfile server.log\n",
        folder.path().display()
    );
    let parent = run(&folder, &[&folder.write("redis.conf", &text)]);
    assert_eq!(parent.code, Some(1));
    assert!(parent.output.contains(&port.to_string()), "the reason on the terminal: {:?}", parent.output);
}

/// A server that systemd has started, and the socket on which it reports.
fn supervised(folder: Folder, save: &str) -> (Server, UnixDatagram) {
    let path = folder.join("notify");
    // That of an earlier start.
    let _ = std::fs::remove_file(&path);
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(15))).unwrap();
    let dir = folder.path().to_str().unwrap().to_owned();
    let args = |_: &Folder, port: u16| {
        let port = port.to_string();
        let own = ["--supervised", "systemd", "--enable-debug-command", "yes", "--dir", &dir];
        own.into_iter().chain(["--rdbcompression", "no", "--save", save, "--port", &port]).map(str::to_owned).collect()
    };
    (Server::launch(folder, args, &[("NOTIFY_SOCKET", path.to_str().unwrap())]), socket)
}

/// Reads until `what` is said; everything until then.
#[track_caller]
fn hear(socket: &UnixDatagram, what: &str) -> String {
    let mut told = String::new();
    while !told.contains(what) {
        let mut bytes = [0; 512];
        let length = socket.recv(&mut bytes).expect("a message to the service manager");
        told.push_str(&String::from_utf8_lossy(&bytes[..length]));
        told.push('\n');
    }
    told
}

#[test]
fn a11_systemd_is_notified() {
    let (mut server, socket) = supervised(Folder::new(), "");
    hear(&socket, "READY=1");
    assert_eq!(server.stop(), Some(0));
    hear(&socket, "STOPPING=1");
}

#[test]
fn systemd_goes_on_waiting_while_a_start_or_an_end_gets_ahead() {
    const MORE_TIME: &str = "EXTEND_TIMEOUT_USEC=";
    let (mut server, socket) = supervised(Folder::new(), "3600 1");
    assert!(!hear(&socket, "READY=1").contains(MORE_TIME), "there was nothing to load");
    // More than 2 MB in the file, after which a load first looks up.
    assert_eq!(server.client().ask(&["DEBUG", "POPULATE", "5000", "k", "1000"]), status("OK"));
    assert_eq!(server.stop(), Some(0));
    assert!(hear(&socket, "STOPPING=1").contains(MORE_TIME), "saving");
    let (_server, socket) = supervised(server.into_folder(), "3600 1");
    assert!(hear(&socket, "READY=1").contains(MORE_TIME), "loading");
}

#[test]
fn a12_requirepass_is_asked_for() {
    let server = Server::with_config("requirepass johnny\n");
    let mut client = server.client();
    assert_eq!(client.ask(&["GET", "k"]), error("NOAUTH Authentication required."));
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    assert_eq!(client.ask(&["AUTH", "jonny"]), error(wrong));
    assert_eq!(client.ask(&["AUTH", "johnny"]), status("OK"));
    assert_eq!(client.ask(&["GET", "k"]), Reply::Nil);
}

#[test]
fn a13_an_idle_client_is_closed_and_who_waits_for_news_is_not() {
    let server = Server::with_config("timeout 1\n");
    let (mut subscriber, mut replica, mut idle) = (server.client(), server.client(), server.client());
    subscriber.ask(&["SUBSCRIBE", "news"]);
    replica.send(&["PSYNC", "?", "-1"]);
    // The others have been silent for longer.
    wait_until("the replica to be one", || idle.info("connected_slaves") == "1");
    assert_eq!(idle.until_closed(), b"");
    assert_eq!(server.client().info("connected_slaves"), "1");
    assert_eq!(subscriber.ask(&["PING"]).list()[0].text(), "pong");
}

#[test]
fn a14_debug_tells_more_than_notice() {
    for (level, tells) in [("debug", true), ("notice", false)] {
        let server = Server::with_config(&format!("loglevel {level}\n"));
        assert_eq!(server.client().ask(&["PING"]), status("PONG"));
        assert_eq!(server.client().ask(&["PING"]), status("PONG"));
        assert_eq!(server.log().contains("Accepted 127.0.0.1:"), tells, "{level}");
    }
}

#[test]
fn a15_log_and_data_go_to_the_folder_that_dir_names() {
    let folder = Folder::new();
    fs::create_dir(folder.join("var")).unwrap();
    let text = format!("dir {}/var\nlogfile server.log\n", folder.path().display());
    let mut server = Server::in_folder(folder, &text);
    assert_eq!(server.client().ask(&["SAVE"]), status("OK"));
    assert!(server.folder.join("var/dump.rdb").exists());
    assert!(server.folder.read("var/server.log").contains(READY));
    assert_eq!(server.stop(), Some(0));
}

#[test]
fn a15_a_missing_folder_is_refused_with_path_and_user() {
    let folder = Folder::new();
    let ended = run(&folder, &["--port", &free_port().to_string(), "--dir", "/nonexistent/var"]);
    assert_eq!(ended.code, Some(1));
    assert!(ended.output.contains("/nonexistent/var"), "{}", ended.output);
    let user = nix::unistd::User::from_uid(nix::unistd::geteuid()).unwrap().unwrap().name;
    assert!(!lines_with(&ended.output, &user).is_empty(), "who tried it: {}", ended.output);
}

#[test]
fn a16_sixteen_databases() {
    let server = Server::with_config("databases 16\n");
    let mut client = server.client();
    assert_eq!(client.ask(&["SELECT", "15"]), status("OK"));
    assert_eq!(client.ask(&["SELECT", "16"]), error("ERR DB index is out of range"));
}

#[test]
fn databases_cost_nothing_before_they_are_used() {
    let used = |server: &Server| server.client().info("used_memory").parse::<u64>().unwrap();
    let few = used(&Server::with_config("databases 16\n"));
    let server = Server::with_config("databases 100000\nenable-debug-command local\n");
    let many = used(&server);
    assert!(many < few + 1_000_000, "{many} and {few} bytes");
    let mut client = server.client();
    assert_eq!(client.ask(&["SET", "k", "v"]), status("OK"));
    assert_eq!(client.ask(&["MOVE", "k", "300"]), Reply::Int(1));
    assert_eq!(client.ask(&["SWAPDB", "300", "4000"]), status("OK"));
    assert_eq!(client.ask(&["SELECT", "100000"]), error("ERR DB index is out of range"));
    assert_eq!(client.ask(&["DEBUG", "RELOAD"]), status("OK"));
    assert_eq!(client.ask(&["SELECT", "4000"]), status("OK"));
    assert_eq!(client.ask(&["GET", "k"]), bulk("v"));
}

const RUN_TOGETHER: &str = "save 9001\nsave 30010\nsave 6010000\n";

#[test]
fn a17_save_points_that_ran_together_are_refused_with_what_was_meant() {
    let folder = Folder::new();
    let conf = folder.write("redis.conf", &format!("port {}\n{RUN_TOGETHER}", free_port()));
    let ended = run(&folder, &[&conf]);
    assert_eq!(ended.code, Some(1));
    for meant in ["save 900 1", "save 300 10", "save 60 10000"] {
        assert!(ended.output.contains(&format!("did you mean: {meant}")), "{meant} in: {}", ended.output);
    }
    assert!(ended.output.contains("at line 2"), "{}", ended.output);
}

#[test]
fn a17_fix_writes_what_was_meant_and_keeps_the_old_line() {
    let folder = Folder::new();
    let port = format!("port {}", free_port());
    let original = format!("{RUN_TOGETHER}{port}\n");
    let conf = folder.write("redis.conf", &original);
    assert_eq!(run(&folder, &["--check-config", &conf]).code, Some(1));
    assert_eq!(folder.read("redis.conf"), original, "a check changes nothing");
    let fixed = run(&folder, &["--check-config", &conf, "--fix"]);
    assert_eq!(fixed.code, Some(0), "{}", fixed.output);
    let text = folder.read("redis.conf");
    let active: Vec<&str> = text.lines().filter(|line| !line.starts_with('#') && !line.is_empty()).collect();
    assert_eq!(active, ["save 900 1", "save 300 10", "save 60 10000", &port]);
    assert!(text.lines().any(|line| line.starts_with('#') && line.contains("save 6010000")), "{text}");
    assert_eq!(run(&folder, &["--check-config", &conf]).code, Some(0));
}

#[test]
fn a18_the_snapshot_has_the_name_it_was_given_and_is_compressed() {
    let server = Server::with_config("rdbcompression yes\ndbfilename other.rdb\n");
    assert_eq!(server.client().ask(&["SET", "long", &"again ".repeat(1000)]), status("OK"));
    assert_eq!(server.client().ask(&["SAVE"]), status("OK"));
    let snapshot = fs::read(server.folder.join("other.rdb")).unwrap();
    assert!(snapshot.starts_with(b"REDIS00") && snapshot.len() < 1000, "{} bytes", snapshot.len());
    assert!(!server.folder.join("dump.rdb").exists());
}

#[test]
fn a19_appendfsync_without_an_aof_starts_and_the_check_says_so() {
    let text = "appendonly no\nappendfsync always\n";
    let server = Server::with_config(text);
    assert_eq!(server.client().config("appendfsync"), "always");
    assert!(!server.folder.join("appendonlydir").exists());
    let checked = run(&server.folder, &["--check-config", "redis.conf"]);
    assert_eq!(checked.code, Some(0), "{}", checked.output);
    assert!(!lines_with(&checked.output, "appendfsync").is_empty(), "{}", checked.output);
}

#[test]
fn a20_ended_directives_are_accepted_with_one_warning_each() {
    let server = Server::with_config("glueoutputbuf yes\nshareobjects no\nshareobjectspoolsize 1024\n");
    assert_eq!(server.client().ask(&["PING"]), status("PONG"));
    for (name, last) in [("glueoutputbuf", "2.4"), ("shareobjects", "1.3"), ("shareobjectspoolsize", "1.3")] {
        let lines = lines_with(&server.log(), name);
        assert_eq!(lines.len(), 1, "{name}: {lines:?}");
        assert!(lines[0].contains(last), "the release it ended in: {}", lines[0]);
    }
}

/// A file as it was found in use, with port and folder of this test.
fn found_file(folder: &Folder, port: u16) -> String {
    let dir = folder.path().display();
    format!(
        "daemonize\tyes\npidfile\t{dir}/redis.pid\nrequirepass\tjohnny\nport\t{port}\ntimeout\t300\nloglevel\tdebug\n\
         logfile\t{dir}/redis.log\ndatabases\t16\n{RUN_TOGETHER}rdbcompression\tyes\ndbfilename\tdump.rdb\n\
         dir\t{dir}\nappendonly\tno\nappendfsync\talways\nglueoutputbuf\tyes\nshareobjects\tno\nshareobjectspoolsize\t1024\n"
    )
}

#[test]
fn a21_a_file_in_use_is_refused_then_mended_then_runs() {
    let (folder, port) = (Folder::new(), free_port());
    let conf = folder.write("redis.conf", &found_file(&folder, port));
    assert_eq!(run(&folder, &[&conf]).code, Some(1));
    let fixed = run(&folder, &["--check-config", &conf, "--fix"]);
    assert_eq!(fixed.code, Some(0), "{}", fixed.output);
    let started = run(&folder, &[&conf]);
    assert_eq!(started.code, Some(0), "{}", started.output);
    let daemon = Daemon::from_pid_file(&folder, "redis.pid");
    let mut telnet = crate::harness::Client::connect(port);
    telnet.send_raw(b"auth johnny\r\nping\r\n");
    assert_eq!(telnet.reply(), status("OK"));
    assert_eq!(telnet.reply(), status("PONG"));
    assert_eq!(telnet.config("save"), "900 1 300 10 60 10000");
    daemon.stop();
}

#[test]
fn a22_ps_shows_program_and_port() {
    let server = Server::start();
    let title = fs::read(format!("/proc/{}/cmdline", server.pid())).unwrap();
    let title = String::from_utf8_lossy(&title).trim_end_matches('\0').trim_end().to_string();
    assert!(title.ends_with(&format!("redis-server *:{}", server.port)), "{title:?}");
}
