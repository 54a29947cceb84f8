//! DEBUG subcommands that affect the process, and related settings: restarts, the watchdog, CPU affinity and crash
//! reports.

use crate::harness::*;

const DEBUG: &str = "enable-debug-command local\nsave \"\"\n";

#[test]
fn debug_restart_keeps_the_pid_and_the_saved_data() {
    let server = Server::with_config("enable-debug-command local\nsave 900 1\nwatchdog-period 500\n");
    let pid = server.client().info("process_id");
    server.client().call(&["SET", "saved", "1"]);
    assert_eq!(server.client().call(&["CONFIG", "SET", "maxmemory-clients", "20mb"]), status("OK"));
    let old_run = server.client().info("run_id");
    let mut client = server.client();
    client.send(&["DEBUG", "RESTART", "10"]);
    client.read_until_closed();
    wait_until("the new run", || server.log().matches("Ready to accept connections").count() == 2);
    let mut client = server.client();
    assert_eq!((client.info("process_id"), client.info("run_id") == old_run), (pid.clone(), false));
    assert_eq!(client.call(&["GET", "saved"]), bulk("1"));
    assert_eq!(client.config("maxmemory-clients"), "20971520");
    client.call(&["SET", "lost", "1"]);
    client.send(&["DEBUG", "CRASH-AND-RECOVER"]);
    client.read_until_closed();
    wait_until("the third run", || server.log().matches("Ready to accept connections").count() == 3);
    let mut client = server.client();
    assert_eq!((client.info("process_id"), client.call(&["EXISTS", "saved", "lost"])), (pid, Reply::Int(1)));
}

#[test]
fn watchdog_logs_a_stack_trace_when_the_event_loop_stalls() {
    let server = Server::with_config(&format!("{DEBUG}hz 100\n"));
    let mut client = server.client();
    assert_eq!(client.call(&["CONFIG", "SET", "watchdog-period", "50"]), status("OK"));
    client.call(&["DEBUG", "SLEEP", "0.3"]);
    let log = server.log();
    let report = log.split("--- WATCHDOG TIMER EXPIRED ---").nth(1).expect("a report");
    assert!(report.contains("------ STACK TRACE ------"), "{report}");
    wait_until("the symbolized stack trace", || server.log().contains("::debugCommand"));
    let log = server.log();
    assert_eq!(client.call(&["CONFIG", "SET", "watchdog-period", "0"]), status("OK"));
    client.call(&["DEBUG", "SLEEP", "0.3"]);
    assert_eq!(server.log().matches("WATCHDOG").count(), log.matches("WATCHDOG").count());
}

#[test]
fn cpulist_directives_set_thread_affinity() {
    let own = std::fs::read_to_string("/proc/self/status").unwrap();
    let allowed = |status: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        line.unwrap().trim().to_owned()
    };
    let all = allowed(&own);
    let (first, last) = (all.split([',', '-']).next().unwrap(), all.rsplit([',', '-']).next().unwrap());
    let server = Server::with_config(&format!("server_cpulist {first}\nbio_cpulist {last}\n"));
    let threads = || {
        let tasks = std::fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
        let mut found: Vec<(String, String)> = tasks
            .map(|task| {
                let read = |name: &str| std::fs::read_to_string(task.as_ref().unwrap().path().join(name)).unwrap();
                (read("comm").trim().to_owned(), allowed(&read("status")))
            })
            // Skip jemalloc's background thread, which is not pinned to a CPU.
            .filter(|(name, _)| !name.starts_with("jemalloc"))
            .collect();
        found.sort();
        found
    };
    // A new thread sets its name shortly after it starts, so poll.
    wait_until("all threads to have their CPU affinity", || {
        let found = threads();
        let background = ["bio-close", "bio-free", "bio-fsync"].map(|name| (name.to_owned(), last.to_owned()));
        found.len() == 4 && found[..3] == background && found[3].1 == first
    });
}

#[test]
fn use_exit_on_panic_exits_with_code_1() {
    let mut server = Server::with_config(&format!("{DEBUG}use-exit-on-panic yes\n"));
    let mut client = server.client();
    client.send(&["DEBUG", "PANIC"]);
    client.read_until_closed();
    assert_eq!(server.wait(), Some(1));
    assert!(server.log().contains("REDIS BUG REPORT END"));
}

#[test]
fn crash_report_includes_the_current_client_info_and_client_list() {
    let mut server = Server::with_config(DEBUG);
    let (mut client, mut other) = (server.client(), server.client());
    other.call(&["CLIENT", "SETNAME", "bystander"]);
    client.call(&["CLIENT", "SETNAME", "culprit"]);
    client.send(&["DEBUG", "SEGFAULT"]);
    client.read_until_closed();
    server.wait();
    let log = server.log();
    let section = |title: &str| {
        let (_, rest) =
            log.split_once(&format!("------ {title} ------\n")).unwrap_or_else(|| panic!("{title} in {log}"));
        rest.split("------ ").next().unwrap().to_owned()
    };
    let current = section("CURRENT CLIENT INFO");
    assert!(current.contains("name=culprit") && !current.contains("bystander"), "{current}");
    assert!(section("INFO OUTPUT").contains("redis_version:"));
    assert!(section("CLIENT LIST OUTPUT").contains("name=bystander"));
}

#[test]
fn debug_leak_deny_scripts_and_client_eviction_subcommands_reply() {
    let server = Server::with_config(DEBUG);
    let mut client = server.client();
    assert_eq!(client.call(&["DEBUG", "LEAK", "x"]), status("OK"));
    assert_eq!(client.call(&["DEBUG", "SET-DISABLE-DENY-SCRIPTS", "1"]), status("OK"));
    assert_eq!(client.call(&["DEBUG", "CLIENT-EVICTION"]), error("ERR maxmemory-clients is disabled."));
    client.call(&["CONFIG", "SET", "maxmemory-clients", "10mb"]);
    let table = client.call(&["DEBUG", "CLIENT-EVICTION"]).text();
    assert_eq!(table.lines().count(), 19);
    assert!(table.starts_with("bucket          0 -      32767: tot-mem: "), "{table}");
    assert!(table.lines().next().unwrap().ends_with(", clients: 1"), "{table}");
}

#[test]
fn restart_resolves_relative_paths_as_the_first_start_did() {
    let arguments = |root: &TempDir, port: u16| {
        std::fs::create_dir_all(root.join("data/other")).unwrap();
        root.write("included.conf", "maxclients 77\n");
        root.write("redis.conf", &format!("port {port}\n{DEBUG}include included.conf\ndir ./data\n"));
        ["./redis.conf", "--enable-protected-configs", "yes"].map(String::from).to_vec()
    };
    let server = Server::launch(TempDir::new(), arguments, &[]);
    let mut runs = 1;
    let mut restart = |how: &str| {
        let mut client = server.client();
        let dir = client.config("dir");
        client.send(&["DEBUG", how]);
        client.read_until_closed();
        runs += 1;
        wait_until("the next run", || server.log().matches("Ready to accept connections").count() == runs);
        let mut client = server.client();
        assert_eq!((client.config("dir"), client.config("maxclients")), (dir, "77".to_owned()), "{how}");
    };
    restart("CRASH-AND-RECOVER");
    assert_eq!(server.client().call(&["CONFIG", "SET", "dir", "other"]), status("OK"));
    restart("CRASH-AND-RECOVER");
    restart("RESTART");
}
