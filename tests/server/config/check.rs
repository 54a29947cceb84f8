//! `--check-config` next to running servers, and its warnings about directives without effect.

use std::net::TcpListener;

use crate::harness::{ExitInfo, Server, TempDir, cluster_ports, free_port, program, run, status};

/// Runs `--check-config` on a new configuration file in an empty directory. The file sets a free port, which `lines`
/// may override.
fn check(lines: &str) -> ExitInfo {
    let dir = TempDir::new();
    let file = dir.write("new.conf", &format!("bind 127.0.0.1\nport {}\n{lines}\n", free_port()));
    let checked = run(&dir, &["--check-config", &file]);
    assert!(!dir.join("appendonlydir").exists() && !dir.join(".dump.rdb.lock").exists());
    checked
}

#[track_caller]
fn assert_result(checked: &ExitInfo, code: i32, text: &str) {
    assert!(checked.code == Some(code) && checked.output.contains(text), "{text}: {}", checked.output);
}

fn started(config: &str) -> Server {
    let server = Server::with_config(&format!("bind 127.0.0.1\n{config}"));
    server.client().call(&["PING"]);
    server
}

#[test]
fn check_config_reports_ports_and_files_of_another_server() {
    let server = started("appendonly yes\nunixsocket redis.sock\npidfile redis.pid\n");
    let (port, dir) = (server.port, server.dir.path().display());
    let holder = format!("is already in use by process {}", server.pid());
    assert_result(&check(&format!("port {port}\nappendonly yes")), 1, &format!("error: Port {port} {holder}"));
    assert_result(&check(&format!("cluster-enabled yes\ncluster-port {port}")), 1, &holder);
    assert_result(&check(&format!("unixsocket {dir}/redis.sock")), 1, &holder);
    assert_result(&check(&format!("dir {dir}")), 1, "Change 'dbfilename dump.rdb'");
    assert_result(&check(&format!("dir {dir}\nappendonly yes")), 1, "Change 'appendfilename appendonly.aof'");
    let second_instance = format!("port {port}\ndir {dir}\ndbfilename second.rdb");
    assert_result(&check(&second_instance), 1, &format!("error: Port {port} {holder}"));
    // A server could start with each of these configurations, so `--check-config` exits with 0.
    assert_result(&check(&format!("pidfile {dir}/redis.pid")), 0, "warning: The PID file");
    assert_result(&check(&format!("dir {dir}\nfile-lock no")), 0, ": usable");
    assert_result(&check(&format!("port {port}\nbind 127.0.0.2")), 0, ": usable");
    assert_eq!(server.client().call(&["PING"]), status("PONG"));
}

#[test]
fn check_config_reports_a_port_of_another_program_or_of_a_server_without_locks() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_result(&check(&format!("port {}", listener.local_addr().unwrap().port())), 1, "already in use");
    let cache = started("save \"\"\n");
    assert_result(&check(&format!("port {}", cache.port)), 1, "already in use");
    // This server holds no file lock and refuses INFO, so `--check-config` cannot find out which configuration file it
    // uses and only warns.
    let protected = started("save \"\"\nrequirepass secret\n");
    assert_result(&check(&format!("port {}", protected.port)), 0, "warning: Port");
}

#[test]
fn check_config_reports_the_cluster_config_file_of_another_node() {
    let cluster = |bus_port: u16| format!("cluster-enabled yes\ncluster-port {bus_port}\n");
    let node = started(&cluster(cluster_ports(1)));
    assert_result(&run(&node.dir, &["--check-config", "redis.conf"]), 0, "redis.conf: usable");
    let lines = format!("{}dir {}\nsave \"\"", cluster(free_port()), node.dir.path().display());
    assert_result(&check(&lines), 1, "nodes.conf is already in use");
}

#[test]
#[ignore = "slow"]
fn check_config_passes_the_file_of_a_running_server_also_when_edited_or_copied() {
    for config in ["", "save \"\"\n", "appendonly yes\nrequirepass 0123456789abcdef\npidfile redis.pid\n"] {
        let server = started(config);
        let text = server.dir.read("redis.conf");
        // Configuration management tools validate a temporary copy of a running server's configuration file. It is
        // therefore not an error that the port is in use.
        assert_result(&check(&text), 0, "note: Port");
        for edit in [String::new(), format!("port {}", free_port())] {
            server.dir.write("redis.conf", &format!("{text}{edit}\n"));
            let checked = run(&server.dir, &["--check-config", "redis.conf"]);
            assert_eq!((checked.code, checked.output.as_str()), (Some(0), "redis.conf: usable\n"), "{config}{edit}");
        }
    }
}

#[test]
fn check_config_warns_if_the_running_server_uses_another_directory() {
    for config in ["", "save \"\"\n", "save \"\"\nrequirepass secret\n", "appendonly yes\npidfile redis.pid\n"] {
        let server = started(config);
        let file = server.dir.write("redis.conf", &format!("bind 127.0.0.1\nport {}\n{config}dir ./\n", server.port));
        let warning = format!("keeps its data in {}", server.dir.path().display());
        assert_result(&run(&TempDir::new(), &["--check-config", &file]), 0, &warning);
        assert!(!run(&server.dir, &["--check-config", &file]).output.contains("warning"), "{config}");
    }
}

#[test]
fn check_config_warns_of_directives_without_effect() {
    assert_result(&check("io-threads 4"), 0, "warning: io-threads 4 has no effect");
    assert_result(&check("gopher-enabled no"), 0, "Redis 6.2 was the last release");
    for line in [
        "list-max-ziplist-entries 512",
        "list-max-ziplist-value 64",
        "lua-replicate-commands yes",
        "io-threads-do-reads no",
    ] {
        assert_result(&check(line), 0, "Redis 8 also accepts and ignores it");
    }
}

#[test]
fn check_config_explains_typing_errors() {
    for (line, text) in [
        ("maxmemory=100mb", "did you mean: maxmemory 100mb"),
        ("maxmemory\u{a0}100mb", "zero-width space, did you mean: maxmemory 100mb"),
        ("maxmemory\u{3000}100xb", "use an ordinary space"),
        ("replicaof 127.0.0.1:6380", "did you mean: replicaof 127.0.0.1 6380"),
        ("save \u{201c}\u{201d}", "curly quotes, did you mean: save \"\""),
    ] {
        assert_result(&check(line), 1, text);
    }
}

#[test]
fn check_config_only_warns_of_typing_errors_that_redis_accepts() {
    assert_result(&check("requirepass \u{201c}secret\u{201d}"), 0, "warning: the curly quotes are part of the value");
    assert_result(&check("requirepass secret\u{3000}"), 0, "warning: an invisible character is part of the value");
    let quoted = check("requirepass \"\u{201c}secret\u{201d}\"");
    assert!(quoted.code == Some(0) && !quoted.output.contains("curly"), "{}", quoted.output);
}

#[test]
fn check_config_names_the_wrong_word_of_an_acl_rule() {
    assert_result(&check("user app on >secret allkey +@all"), 1, "'app': Syntax error ('allkey' is not an ACL rule");
    let dir = TempDir::new();
    dir.write("users.acl", "user a on\nuser b on ~* @read\n");
    let line = format!("aclfile {}", dir.join("users.acl").display());
    assert_result(&check(&line), 1, "users.acl:2: note: '@read' is not an ACL rule");
}

#[test]
fn typing_error_in_a_valid_acl_file_is_named_by_the_check_and_in_the_log() {
    let dir = TempDir::new();
    let line =
        format!("aclfile {}", dir.write("users.acl", "user default on nopass +@all\nuser app on >hunter2\u{a0}\n"));
    for text in [check(&line).output, started(&line).log()] {
        assert!(text.contains("users.acl:2: warning: an invisible character") && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn startup_errors_about_typing_errors_omit_passwords() {
    let dir = TempDir::new();
    let lines =
        "requirepass=hunter2\nmasterauth \u{201c}hunter2 b\u{201d}\nrequirepass hunter2 # text\nuser app on hunter2\n";
    let exited = run(&dir, &[&dir.write("redis.conf", lines), "--port", "0"]);
    assert_result(&exited, 1, "--check-config names the wrong word");
    assert!(!exited.output.contains("hunter2"), "{}", exited.output);
}

#[test]
fn check_config_fixes_the_file_although_its_output_is_closed() {
    let dir = TempDir::new();
    let file = dir.write("new.conf", &format!("bind 127.0.0.1\nport={}\n", free_port()));
    let (_, output) = std::io::pipe().unwrap();
    let mut command = std::process::Command::new(program("redis-server"));
    command.args(["--check-config", &file, "--fix"]).current_dir(dir.path()).stdout(output);
    assert_eq!(command.status().unwrap().code(), Some(0));
}

const IGNORED: &str = "requirepass has no effect";

#[test]
fn requirepass_that_another_password_overrides_is_reported() {
    let user = "user default on >old ~* &* +@all";
    let edited = format!("{user}\nrequirepass new\n");
    let checked = check(&edited);
    assert_result(&checked, 0, "new.conf:3 overrides it");
    for text in [checked.output, started(&edited).log()] {
        assert!(text.contains("does not accept this password") && !text.contains("easy to guess"), "{text}");
    }
    let repaired = started(&format!("{user} resetpass >new\nrequirepass new\n"));
    assert_eq!(repaired.client().call(&["AUTH", "new"]), status("OK"));
    assert!(!repaired.log().contains(IGNORED));
    assert!(!check("user default on nopass ~* &* +@all\nrequirepass new").output.contains(IGNORED));
}

#[test]
fn requirepass_that_an_acl_file_overrides_is_reported() {
    let dir = TempDir::new();
    dir.write("users.acl", "user default on >secret ~* &* +@all\n");
    let config = format!("requirepass secret\naclfile {}\n", dir.join("users.acl").display());
    let server = started(&config);
    assert!(!server.log().contains(IGNORED) && !check(&config).output.contains(IGNORED));
    dir.write("users.acl", "user default on >other ~* &* +@all\n");
    let mut client = server.client();
    client.call(&["AUTH", "secret"]);
    assert_eq!(client.call(&["ACL", "LOAD"]), status("OK"));
    for text in [server.log(), started(&config).log(), check(&config).output] {
        assert!(text.contains("users.acl overrides it") && !text.contains("secret"), "{text}");
    }
}

#[test]
fn check_config_judges_the_resulting_default_user() {
    let open = "bind *\nprotected-mode no\nuser default on +@all";
    assert_result(&check(&format!("{open} nopass")), 0, "warning: everyone who reaches");
    assert!(!check(&format!("{open} >secret")).output.contains("warning"));
    assert_result(&check("requirepass secret\nuser default off"), 0, "the default user is disabled");
    let dir = TempDir::new();
    let file = dir.write("sentinel.conf", &format!("port {}\nrequirepass x\nuser default on >y\n", free_port()));
    assert_result(&run(&dir, &["--check-config", &file, "--sentinel"]), 0, IGNORED);
}
