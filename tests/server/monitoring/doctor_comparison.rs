//! The doctors compare the users and settings of a replica with those of its master, and with the server's files.

use std::process::Command;

use crate::harness::{Server, TempDir, program, status, wait_until};
use crate::sentinel::basics::redstart_sentinel;

const BASE: &str = "bind 127.0.0.1\nrepl-diskless-sync-delay 0\n";

/// Returns the exit code and the report, without line breaks.
fn run(name: &str, args: &str) -> (i32, String) {
    let output = Command::new(program(name)).args(args.split(' ')).output().unwrap();
    let report = String::from_utf8(output.stdout).unwrap();
    (output.status.code().unwrap(), report.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn doctor(servers: &[&Server]) -> (i32, String) {
    let addresses: Vec<String> = servers.iter().map(|server| format!("localhost:{}", server.port)).collect();
    run("redis-stat", &format!("doctor {} 0.01", addresses.join(" ")))
}

#[track_caller]
fn send(server: &Server, request: &str) {
    assert_eq!(server.client().call(&request.split(' ').collect::<Vec<_>>()), status("OK"), "{request}");
}

fn pair(master_lines: &str, replica_lines: &str) -> (Server, Server) {
    let master = Server::with_config(&format!("{BASE}{master_lines}\n"));
    let replica = Server::with_config(&format!("{BASE}replicaof 127.0.0.1 {}\n{replica_lines}\n", master.port));
    wait_until("the sync", || replica.client().info("master_link_status") == "up");
    (master, replica)
}

#[test]
fn doctor_compares_a_replica_with_its_master() {
    let app = "user app on >secret ~a ~b +get +set";
    for (on_master, on_replica, code, text) in [
        (app, "", 1, "'app' is missing or disabled on this replica"),
        (app, "user app off >secret ~a ~b +get +set", 1, "'app' is missing or disabled on this replica"),
        (app, "user app on >other ~a ~b +get +set", 1, "'app' rejects a login"),
        (app, "user app on >secret ~a +get +set", 1, "'app' has other permissions for get, set on"),
        (app, "user app on >secret ~a ~b +get +set +del", 1, "ACL SETUSER with reset"),
        (app, "user app on >secret >other ~a ~b +get +set", 0, "'app' accepts more passwords"),
        (app, "replica-priority 0", 0, "'app' is missing"),
        ("", app, 0, "'app' is enabled on this replica"),
        ("maxmemory 1gb\nmaxmemory-policy allkeys-lru", "maxmemory 1gb", 1, "maxmemory-policy is 'noeviction' on"),
        ("notify-keyspace-events Ex", "", 1, "notify-keyspace-events is '' on"),
        ("notify-keyspace-events Sh", "", 1, "notify-keyspace-events is '' on"),
        ("notify-keyspace-events Exa", "notify-keyspace-events AKE", 0, "notify-keyspace-events is 'AKE' on"),
        ("", "appendonly yes", 0, "appendonly is 'yes' on this replica"),
        ("", "rename-command CONFIG \"\"", 0, "the settings were not compared"),
        ("", "user default on nopass ~* &* +@all -config|get", 1, "the settings were not compared"),
        (app, "user default on nopass ~* &* +@all -acl|list", 1, "the users were not compared"),
    ] {
        let (master, replica) = pair(on_master, on_replica);
        let (actual, report) = doctor(&[&master, &replica]);
        assert!(actual == code && report.contains(text), "{on_master} / {on_replica}: {actual} {report}");
        // The second string begins the SHA-256 hash of the password.
        assert!(!report.contains("secret") && !report.contains("2bb80d53"), "{report}");
    }
}

#[test]
fn doctor_is_quiet_about_equivalent_users_and_settings() {
    let (master, replica) = pair(
        "user app on >x >y ~a %R~b +@transaction -watch +get -keys +set\nuser old off\nmaxmemory 1000mb",
        "user app on >y >x %R~b ~a +set +post +multi +exec -host: +discard +unwatch +get\nmaxmemory 1001mb\nappendfsync always",
    );
    send(&master, "CONFIG SET slowlog-max-len 5");
    let (code, report) = doctor(&[&master, &replica]);
    assert!(code == 0 && !report.contains("this replica") && !report.contains("would lose"), "{report}");
}

#[test]
fn doctor_compares_the_servers_of_a_sentinel_group() {
    let (master, replica) = pair("user billing on >x", "");
    let sentinel = redstart_sentinel(&format!(
        "sentinel monitor main 127.0.0.1 {} 1\nsentinel known-replica main 127.0.0.1 {}\n",
        master.port, replica.port
    ));
    let (code, report) = run("redis-stat", &format!("doctor --sentinel main 127.0.0.1:{} 0.01", sentinel.port));
    assert!(code == 1 && report.contains("'billing' is missing"), "{report}");
}

#[test]
fn cluster_doctor_names_a_user_that_the_replicas_lack() {
    let nodes = Server::cluster_nodes(4);
    nodes.iter().for_each(|node| send(node, "CONFIG SET repl-diskless-sync-delay 0"));
    let addresses: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.port)).collect();
    let created =
        run("redis-cli", &format!("--cluster create {} --cluster-replicas 1 --cluster-yes", addresses.join(" ")));
    assert_eq!(created.0, 0, "{}", created.1);
    let doctor = || run("redis-cli", &format!("--cluster doctor {}", addresses[0]));
    wait_until("a healthy cluster", || doctor().0 == 0);
    let (masters, replicas): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| node.client().info("role") == "master");
    masters.iter().for_each(|node| send(node, "ACL SETUSER billing on >x"));
    let (code, report) = doctor();
    assert!(code == 1 && report.matches("'billing' is missing").count() == 2, "{report}");
    replicas.iter().for_each(|node| send(node, "ACL SETUSER billing on >x"));
    wait_until("a healthy cluster", || doctor().0 == 0);
    send(replicas[0], "CONFIG SET appendonly yes min-replicas-to-ack 1");
    let (_, report) = doctor();
    assert!(report.contains("appendonly is 'yes'") && report.contains("a power cut of all machines"), "{report}");
}

#[test]
fn doctor_names_what_a_restart_would_lose() {
    let dir = TempDir::new();
    let users = dir.write("users.acl", "user kept on >x ~* +@read\n");
    let included = dir.write("included.conf", "maxmemory 60%\nmaxmemory-policy allkeys-lfu\n");
    for (lines, save) in
        [("user kept on >x (+get ~a)".to_owned(), None), (format!("aclfile {users}"), Some("ACL SAVE"))]
    {
        let server = Server::with_config(&format!("{BASE}include {included}\n{lines}\n"));
        send(&server, "ACL SETUSER billing on >x +json.get");
        send(&server, "CONFIG SET notify-keyspace-events AKE");
        let (code, report) = doctor(&[&server]);
        // Without an ACL file, the command line may define the user.
        assert!(code == i32::from(save.is_some()) && report.matches("a restart would lose").count() == 2, "{report}");
        assert!(report.contains("user 'billing'") && report.contains("notify-keyspace-events 'AKE'"), "{report}");
        save.into_iter().chain(["CONFIG REWRITE"]).for_each(|request| send(&server, request));
        let (_, report) = doctor(&[&server]);
        assert!(!report.contains("a restart would lose"), "{report}");
    }
}

#[test]
fn doctor_ignores_the_mark_of_a_replaced_password_as_the_server_does() {
    // The SHA-256 hash of `secret`.
    let hash = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
    let user = format!("user default on >new ~* &* +@all !{hash} #{hash} >secret");
    let server = Server::with_config(&format!("{BASE}requirepass other\n{user}\n"));
    let login = format!("-p {} -a new --no-auth-warning", server.port);
    assert_eq!(run("redis-cli", &format!("{login} CONFIG SET notify-keyspace-events AKE")).1, "OK");
    let (_, report) = run("redis-stat", &format!("doctor -a new localhost:{} 0.01", server.port));
    assert!(report.contains("would lose notify-keyspace-events") && !report.contains("user 'default'"), "{report}");
}

#[test]
fn doctor_fails_if_a_restart_would_bring_back_a_deleted_user() {
    let dir = TempDir::new();
    let users = dir.write("users.acl", "user former on >x\n");
    for (lines, save) in [("user former on >x".to_owned(), "CONFIG REWRITE"), (format!("aclfile {users}"), "ACL SAVE")]
    {
        let server = Server::with_config(&format!("{BASE}{lines}\n"));
        server.client().call(&["ACL", "DELUSER", "former"]);
        let (code, report) = doctor(&[&server]);
        assert!(code == 1 && report.contains("bring back the deleted user 'former'"), "{report}");
        send(&server, save);
        assert_eq!(doctor(&[&server]).0, 0);
    }
}

#[test]
fn doctor_accepts_saved_users_after_a_change_of_the_default_for_channels() {
    let dir = TempDir::new();
    let users = dir.write("users.acl", "user app on >x ~* +@all\n");
    let server = Server::with_config(&format!("{BASE}aclfile {users}\n"));
    send(&server, "CONFIG SET acl-pubsub-default allchannels");
    let (code, report) = doctor(&[&server]);
    assert_eq!(code, 0, "{report}");
}

#[test]
fn doctor_fails_if_it_may_not_complete_a_check() {
    for denied in ["-config|get", "-acl|getuser", "-client|info"] {
        let server = Server::with_config(&format!("{BASE}user default on nopass ~* &* +@all {denied}\n"));
        send(&server, "CONFIG SET hz 11");
        assert_eq!(doctor(&[&server]).0, 1, "{denied}");
    }
}

#[test]
fn doctor_warns_of_a_power_cut_with_durable_writes_and_everysec() {
    let server = Server::with_config(&format!("{BASE}appendonly yes\nmin-replicas-to-ack 1\n"));
    assert!(doctor(&[&server]).1.contains("waits for an administrator"));
    send(&server, "CONFIG SET appendfsync always");
    assert!(!doctor(&[&server]).1.contains("power cut"));
}
