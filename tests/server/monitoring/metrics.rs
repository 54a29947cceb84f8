//! `metrics-port`: the metrics, the probes, the limits on HTTP connections, and changes at runtime.

use std::assert_matches;

use crate::cluster::admin::fixture::{SHORT_TIMEOUT, form};
use crate::fixtures::nodes::Node;
use crate::harness::{Client, Reply, Server, TempDir, binary, cluster_ports, free_port, run, status, wait_until};
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

/// The port of a server's HTTP endpoint.
#[derive(Clone, Copy)]
struct Http(u16);

impl Http {
    /// Returns a port below the ephemeral range, which no outgoing connection can take before the server binds it.
    fn new() -> Http {
        Http(cluster_ports(1))
    }

    fn connect(self) -> TcpStream {
        let stream = TcpStream::connect(("127.0.0.1", self.0)).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream
    }

    fn exchange(self, request: &[u8]) -> String {
        let mut stream = self.connect();
        stream.write_all(request).unwrap();
        read_to_end(&mut stream)
    }

    /// Returns the status code and the body.
    fn get(self, path: &str) -> (u16, String) {
        let response = self.exchange(format!("GET {path} HTTP/1.1\r\nHost: db1\r\n\r\n").as_bytes());
        let (head, body) = response.split_once("\r\n\r\n").expect("a response");
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{head}");
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    /// Returns the value of the first sample that starts with `series`.
    fn metric(self, series: &str) -> Option<f64> {
        value(&self.get("/metrics").1, series)
    }

    fn is_ready(self) -> bool {
        self.get("/readyz").0 == 200
    }
}

fn read_to_end(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    if let Err(error) = stream.read_to_end(&mut bytes) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
    }
    String::from_utf8(bytes).unwrap()
}

fn value(metrics: &str, series: &str) -> Option<f64> {
    metrics.lines().find(|line| line.starts_with(series))?.rsplit(' ').next()?.parse().ok()
}

fn config(http: Http, more: &str) -> String {
    format!("save \"\"\nenable-debug-command yes\nrepl-diskless-sync-delay 0\nmetrics-port {}\n{more}", http.0)
}

fn start(more: &str) -> (Server, Http) {
    let http = Http::new();
    (Server::with_config(&config(http, more)), http)
}

fn call_ok(client: &mut Client, command: &str) {
    assert_eq!(client.call(&command.split(' ').collect::<Vec<_>>()), status("OK"), "{command}");
}

fn listens(host: &str, http: Http) -> bool {
    TcpStream::connect((host, http.0)).is_ok()
}

#[test]
fn metrics_agree_with_commands_and_show_no_keys_values_or_secrets() {
    let (server, http) = start("requirepass hidden-password\nlatency-monitor-threshold 1\nslowlog-log-slower-than 0\n");
    let mut client = server.client();
    for command in ["AUTH hidden-password", "CLIENT SETNAME hidden-name", "SET hidden-key hidden-value"] {
        call_ok(&mut client, command);
    }
    client.call(&["EVAL", "return redis.error_reply(KEYS[1] .. ' failed')", "1", "hidden-key"]);
    client.call(&["LLEN", "hidden-key"]);
    ["DEBUG SLEEP 0", "DEBUG SLEEP 0.02"].iter().for_each(|command| call_ok(&mut client, command));
    let (code, metrics) = http.get("/metrics");
    assert!(code == 200 && !metrics.contains("hidden"), "{metrics}");
    for (series, expected) in [
        ("redis_up ", 1.0),
        ("redis_connected_clients ", 1.0),
        ("redis_db_keys{db=\"db0\"}", 1.0),
        ("redis_db_keys{db=\"db15\"}", 0.0),
        ("redis_commands_total{cmd=\"set\"}", 1.0),
        ("redis_errors_total{err=\"WRONGTYPE\"}", 1.0),
        ("redis_errors_total{err=\"other\"}", 1.0),
        ("redis_commands_latencies_usec_bucket{cmd=\"debug\",le=\"+Inf\"}", 2.0),
        ("redis_slowlog_length ", 7.0),
    ] {
        assert_eq!(value(&metrics, series), Some(expected), "{series}");
    }
    assert!(value(&metrics, "redis_last_slow_execution_duration_seconds ") >= Some(0.02));
    assert!(value(&metrics, "redis_latency_spike_duration_seconds{event_name=\"command\"}").is_some());
    let histogram = client.call(&["LATENCY", "HISTOGRAM", "debug"]);
    for bucket in histogram.list()[1].list()[3].list().chunks(2) {
        let [Reply::Int(bound), Reply::Int(calls)] = bucket else { panic!("{bucket:?}") };
        let series = format!("redis_commands_latencies_usec_bucket{{cmd=\"debug\",le=\"{bound}\"}}");
        assert_eq!(value(&metrics, &series), Some(*calls as f64), "{series}");
    }
}

#[test]
fn metrics_port_rejects_other_requests() {
    let (_server, http) = start("");
    let long = [b"GET /metrics HTTP/1.1\r\nCookie: ".as_slice(), &[b'x'; 9000]].concat();
    for (request, expected) in [
        (b"GET /keys HTTP/1.1\r\n\r\n".as_slice(), "404"),
        (b"POST /metrics HTTP/1.1\r\n\r\n", "405"),
        (b"*1\r\n$8\r\nFLUSHALL\r\n", "400"),
        (&long, "431"),
        (b"GET /healthz?verbose HTTP/1.0\r\n\r\n", "200"),
    ] {
        assert_eq!(&http.exchange(request)[9..12], expected);
    }
    let head = http.exchange(b"HEAD /metrics HTTP/1.1\r\n\r\n");
    assert!(head.starts_with("HTTP/1.1 200 ") && head.ends_with("\r\n\r\n"), "{head}");
}

#[test]
fn metrics_port_replaces_the_oldest_connection_when_it_is_full() {
    let (server, http) = start("");
    let mut idle: Vec<TcpStream> = (0..100).map(|_| http.connect()).collect();
    let mut slow = http.connect();
    slow.write_all(b"GET /healthz HT").unwrap();
    assert_eq!(http.get("/healthz"), (200, "ok\n".to_owned()));
    assert_eq!(server.client().call(&["PING"]), status("PONG"));
    assert!(std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().count() < 64);
    assert_eq!(read_to_end(&mut idle[0]), "");
    slow.write_all(b"TP/1.1\r\n\r\n").unwrap();
    slow.shutdown(Shutdown::Write).unwrap();
    assert!(read_to_end(&mut slow).ends_with("\r\n\r\nok\n"));
}

#[test]
#[allow(unsafe_code, reason = "the pre_exec hook runs between fork and exec")]
fn metrics_connections_leave_descriptors_for_files_if_the_file_limit_is_low() {
    const CAP_SYS_RESOURCE: libc::c_ulong = 24;
    let (dir, http) = (TempDir::new(), Http::new());
    let mut command = Command::new(binary());
    command.arg(dir.write("redis.conf", &config(http, "")));
    // SAFETY: the closure only makes system calls.
    unsafe {
        command.pre_exec(|| {
            // Root could raise the hard limit again. For other users, this call fails and is not needed.
            libc::prctl(libc::PR_CAPBSET_DROP, CAP_SYS_RESOURCE);
            Ok(setrlimit(Resource::RLIMIT_NOFILE, 64, 64)?)
        })
    };
    let server = Server::from_command(dir, &mut command).unwrap_or_else(|(_, exit)| panic!("{}", exit.output));
    let mut clients: Vec<Client> = (0..30).map(|_| server.client()).collect();
    assert_eq!(clients[29].info("maxclients"), "32");
    let _idle: Vec<TcpStream> = (0..40).map(|_| http.connect()).collect();
    assert!(http.is_ready());
    call_ok(&mut clients[0], "SAVE");
    assert_eq!(clients[0].info("rdb_last_bgsave_status"), "ok");
    assert!(std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap().count() < 56);
}

#[test]
fn metrics_list_replicas_with_the_same_address_once() {
    let (master, http) = start("");
    let follow = format!("replicaof 127.0.0.1 {}\nreplica-announce-port 6379\n", master.port);
    let replicas = [start(&follow), start(&follow)];
    let mut client = master.client();
    wait_until("both replicas", || client.call(&["INFO", "replication"]).text().matches("state=online").count() == 2);
    wait_until("the first sync", || replicas[1].1.is_ready());
    replicas[1].0.signal(Signal::SIGSTOP);
    call_ok(&mut client, "SET key value");
    assert_eq!(client.call(&["WAIT", "1", "0"]), Reply::Int(1));
    let (_, metrics) = http.get("/metrics");
    replicas[1].0.signal(Signal::SIGCONT);
    assert_eq!(metrics.matches("redis_connected_slave_lag_bytes{").count(), 1);
    assert!(value(&metrics, "redis_connected_slave_lag_bytes{") > Some(0.0), "the stopped replica is listed");
}

#[test]
fn metrics_port_answers_during_a_script_before_and_after_the_busy_threshold() {
    for threshold_ms in ["1", "600000"] {
        let (server, http) = start(&format!("busy-reply-threshold {threshold_ms}\n"));
        let mut client = server.client();
        client.send(&["EVAL", "redis.call('ping') while true do end", "0"]);
        wait_until("the script", || http.metric("redis_commands_total{cmd=\"ping\"}").is_some());
        assert_eq!(http.get("/healthz").0, 200);
    }
}

#[test]
fn metrics_show_a_busy_script_or_function_while_the_server_stays_ready() {
    let (server, http) = start("busy-reply-threshold 1\n");
    let (mut runner, mut admin) = (server.client(), server.client());
    let library = "#!lua name=lib\nredis.register_function('spin', function() while true do end end)";
    assert_eq!(admin.call(&["FUNCTION", "LOAD", library]).text(), "lib");
    let busy = || http.metric("redis_script_busy ");
    assert_eq!(busy(), Some(0.0));
    for (request, kill) in
        [(["EVAL", "while true do end", "0"], "SCRIPT KILL"), (["FCALL", "spin", "0"], "FUNCTION KILL")]
    {
        runner.send(&request);
        wait_until("the busy script", || busy() == Some(1.0));
        // A request is answered either together with the clients or by the periodic poll. Both must report the script.
        (0..50).for_each(|_| assert_eq!(busy(), Some(1.0)));
        assert!(http.is_ready());
        call_ok(&mut admin, kill);
        assert_matches!(runner.reply(), Reply::Error(_));
        wait_until("the end of the script", || busy() == Some(0.0));
    }
}

#[test]
fn metrics_do_not_show_a_script_as_busy_before_the_threshold() {
    for threshold_ms in ["0", "600000"] {
        let (server, http) = start(&format!("busy-reply-threshold {threshold_ms}\n"));
        let mut client = server.client();
        client.send(&["EVAL", "redis.call('ping') while true do end", "0"]);
        wait_until("the script", || http.metric("redis_commands_total{cmd=\"ping\"}").is_some());
        assert_eq!(http.metric("redis_script_busy "), Some(0.0));
    }
}

#[test]
fn metrics_have_the_names_and_types_of_redis_exporter() {
    let (server, http) = start("availability-zone east\n");
    let mut client = server.client();
    for command in ["HSET h f v", "HEXPIRE h 1000 FIELDS 1 f", "WATCH a b", "FT.CREATE index SCHEMA f TAG"] {
        assert!(!matches!(client.call(&command.split(' ').collect::<Vec<_>>()), Reply::Error(_)), "{command}");
    }
    let (_, metrics) = http.get("/metrics");
    let gauges = "hz configured_hz total_blocking_keys total_blocking_keys_on_nokey memory_used_scripts_eval_bytes \
                  memory_used_functions_bytes memory_used_vm_eval_bytes memory_used_vm_functions_bytes \
                  memory_used_vm_total number_of_libraries lazyfreed_objects current_eviction_exceeded_time_ms \
                  instantaneous_eventloop_cycles_per_sec instantaneous_eventloop_duration_usec \
                  rdb_last_load_loaded_keys rdb_last_load_expired_keys search_used_memory_indexes_bytes \
                  search_global_total_user";
    let counters = "eventloop_duration_cmd_sum_usec_total reply_buffer_shrinks_total reply_buffer_expands_total \
                    expired_fields_total expire_cycle_cpu_time_ms_total evicted_scripts_total \
                    eviction_exceeded_time_ms_total";
    for (kind, names) in [("gauge", gauges), ("counter", counters)] {
        for name in names.split(' ') {
            assert!(metrics.contains(&format!("# TYPE redis_{name} {kind}\n")), "{name}: {metrics}");
        }
    }
    for (series, expected) in [
        ("redis_total_watched_keys ", 2.0),
        ("redis_search_number_of_indexes ", 1.0),
        ("redis_db_keys_with_expiring_items{db=\"db0\"}", 1.0),
    ] {
        assert_eq!(value(&metrics, series), Some(expected), "{series}");
    }
    assert!(metrics.contains(",availability_zone=\"east\"} 1\n"), "{metrics}");
}

#[test]
fn metrics_count_disconnections_for_unread_output() {
    let (_server, http) = start("");
    let (name, (_, metrics)) = ("redis_client_unread_output_disconnections_total", http.get("/metrics"));
    assert!(metrics.contains(&format!("# TYPE {name} counter\n{name} 0\n")), "{metrics}");
}

#[test]
fn metrics_port_reports_a_loading_server_as_alive_but_not_ready() {
    let (server, http) = start("");
    ["DEBUG POPULATE 20000", "SAVE"].iter().for_each(|command| call_ok(&mut server.client(), command));
    assert!(http.is_ready());
    let slow_load = "key-load-delay 5000\nloading-process-events-interval-bytes 1024\n";
    let _server = Server::start_loading(server.into_dir(), &config(http, slow_load));
    wait_until("the port", || listens("127.0.0.1", http));
    assert_eq!(http.get("/readyz"), (503, "the dataset is loading\n".to_owned()));
    assert_eq!((http.get("/healthz").0, http.metric("redis_loading_dump_file ")), (200, Some(1.0)));
}

#[test]
fn metrics_port_follows_a_replica_through_sync_lag_and_disconnection() {
    let (mut master, master_http) = start("");
    master.signal(Signal::SIGSTOP);
    let (replica, http) = start(&format!("replicaof 127.0.0.1 {}\n", master.port));
    assert_eq!(http.get("/readyz"), (503, "the replica has not synchronized with its master yet\n".to_owned()));
    master.signal(Signal::SIGCONT);
    wait_until("the first sync", || http.is_ready());
    wait_until("no lag", || master_http.metric("redis_replication_lag_seconds ") == Some(0.0));

    // A paused replica still sends acknowledgements, so only the age of the write reveals the lag.
    call_ok(&mut replica.client(), "CLIENT PAUSE 600000 WRITE");
    call_ok(&mut master.client(), "SET key value");
    for own in [master_http, http] {
        wait_until("lag", || own.metric("redis_replication_lag_seconds ") >= Some(1.0));
    }
    assert!(master_http.metric("redis_connected_slave_lag_bytes{") > Some(0.0));
    call_ok(&mut replica.client(), "CLIENT UNPAUSE");
    wait_until("no lag", || master_http.metric("redis_replication_lag_seconds ") == Some(0.0));

    master.stop();
    wait_until("the link to go down", || http.metric("redis_master_link_up{") == Some(0.0));
    assert!(http.is_ready(), "the replica still serves its data");
    call_ok(&mut replica.client(), "CONFIG SET replica-serve-stale-data no");
    assert!(!http.is_ready());
}

#[test]
fn metrics_port_reports_a_cluster_node_as_ready_only_while_the_cluster_is_up() {
    let http = Http::new();
    let mut node = Node::new(binary()).with(&format!("--metrics-port {}", http.0));
    node.start();
    assert_eq!(http.get("/readyz"), (503, "the cluster is down\n".to_owned()));
    node.call_ok(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    wait_until("the cluster", || http.is_ready());
    assert_eq!(
        ["redis_cluster_state ", "redis_cluster_failover_possible "].map(|s| http.metric(s)),
        [1.0, 0.0].map(Some)
    );
}

#[test]
fn metrics_port_reports_the_state_of_the_cluster_secret() {
    let http = Http::new();
    let mut node = Node::new(binary()).with(&format!("--metrics-port {} --cluster-secret {}", http.0, "a1".repeat(32)));
    node.start();
    assert_eq!(http.metric("redis_cluster_bus_secret_used "), Some(1.0));
    assert_eq!(http.metric("redis_cluster_bus_secret_required "), Some(0.0));
    assert_eq!(http.metric("redis_cluster_bus_plain_links "), Some(0.0));
}

#[test]
#[ignore = "slow"]
fn metrics_port_reports_no_possible_failover_once_a_master_has_no_replica() {
    let http = Http::new();
    let mut cluster = form(2, 2, SHORT_TIMEOUT);
    cluster[1].ok(&format!("CONFIG SET metrics-port {}", http.0));
    cluster.wait("a possible failover", || http.metric("redis_cluster_failover_possible ") == Some(1.0));
    cluster[0].kill();
    cluster.wait("a failover after which the other master can still be replaced", || {
        http.metric("redis_cluster_masters_without_replicas ") == Some(1.0)
            && cluster[1].cluster_info("cluster_failover_possible") == "1"
    });
    assert_eq!(http.metric("redis_cluster_failover_possible "), Some(0.0));
    cluster[0].start();
    cluster.wait("the returned replica", || http.metric("redis_cluster_failover_possible ") == Some(1.0));
}

#[test]
fn metrics_port_of_a_sentinel_shows_whether_a_failover_is_possible() {
    let (master, _) = start("");
    let (mut replica, replica_http) = start(&format!("replicaof 127.0.0.1 {}\n", master.port));
    wait_until("the first sync", || replica_http.is_ready());
    let (dir, http) = (TempDir::new(), Http::new());
    let monitor = format!("sentinel monitor m 127.0.0.1 {} 1\nsentinel down-after-milliseconds m 30000\n", master.port);
    let mut command = Command::new(binary());
    command.arg(dir.write("sentinel.conf", &format!("metrics-port {}\n{monitor}", http.0))).arg("--sentinel");
    let sentinel =
        Server::on_port(dir, &mut command, free_port()).unwrap_or_else(|(_, exit)| panic!("{}", exit.output));
    let possible = || http.metric("redis_sentinel_master_failover_possible{master_name=\"m\"");
    wait_until("a possible failover", || possible() == Some(1.0));
    assert!(http.is_ready() && http.metric("redis_sentinel_master_ok_slaves{") == Some(1.0));
    replica.stop();
    wait_until("an impossible failover", || possible() == Some(0.0));
    call_ok(&mut sentinel.client(), &format!("SENTINEL MONITOR m,status=odown 127.0.0.1 {} 1", master.port));
    assert_eq!(http.metric("redis_sentinel_master_status{master_name=\"m,status=odown\","), Some(1.0));
    assert!(sentinel.dir().read("sentinel.conf").contains(&format!("metrics-port {}\n", http.0)));
}

#[test]
fn alert_rules_cover_outages_of_a_server_that_still_answers() {
    let rules = include_str!("../../../conf/prometheus-alerts.yml");
    let http = Http::new();
    let mut node = Node::new(binary()).with(&format!("--metrics-port {}", http.0));
    node.start();
    assert!(http.metric("redis_cluster_state ") == Some(0.0) && rules.contains("redis_cluster_state == 0"));

    let (server, http) = start("min-replicas-to-write 1\n");
    server.client().call(&["SET", "key", "1"]);
    assert_eq!(http.metric("redis_errors_total{err=\"NOREPLICAS\"}"), Some(1.0));
    assert!(rules.lines().any(|line| line.contains("redis_errors_total") && line.contains("NOREPLICAS")));

    assert_eq!(http.metric("redis_clients_paused "), Some(0.0));
    call_ok(&mut server.client(), "CLIENT PAUSE 600000 ALL");
    assert!(http.metric("redis_clients_paused ") == Some(1.0) && rules.contains("redis_clients_paused == 1"));
}

#[test]
fn metrics_port_can_be_changed_and_rewritten() {
    let (server, http) = (Server::start(), Http::new());
    let mut client = server.client();
    call_ok(&mut client, &format!("CONFIG SET metrics-port {}", http.0));
    assert!(http.is_ready() && !listens("127.0.0.2", http));
    call_ok(&mut client, "CONFIG SET metrics-bind *");
    assert!(listens("127.0.0.2", http));
    assert_eq!(client.call(&["CONFIG", "SET", "metrics-bind", "127.0.0.1 127.0.0.3"]), status("OK"));
    for (name, value) in [("metrics-port", server.port.to_string().as_str()), ("metrics-bind", "")] {
        assert!(client.call(&["CONFIG", "SET", name, value]).text().starts_with("ERR CONFIG SET failed"), "{name}");
        assert!(http.is_ready());
    }
    call_ok(&mut client, "CONFIG REWRITE");
    let rewritten = server.dir().read("redis.conf");
    assert!(
        rewritten.contains(&format!("\nmetrics-port {}\nmetrics-bind 127.0.0.1 127.0.0.3\n", http.0)),
        "{rewritten}"
    );
    call_ok(&mut client, "CONFIG SET metrics-port 0");
    assert!(!listens("127.0.0.1", http));
}

#[test]
fn metrics_port_in_use_is_reported_by_check_config_and_at_startup() {
    let ((_server, http), dir) = (start(""), TempDir::new());
    // Without a TCP port for clients, the only possible conflict is that of `metrics-port`.
    let file = dir.write("redis.conf", &config(http, "port 0\nunixsocket s\n"));
    let checked = run(&dir, &["--check-config", &file]).output;
    assert!(checked.contains(&format!("Port {} is already in use", http.0)), "{checked}");
    let exit = run(&dir, &[&file]);
    assert!(exit.code == Some(1) && exit.output.contains("'metrics-port'"), "{}", exit.output);
}

#[test]
fn metrics_sockets_are_not_kept_by_a_child_process() {
    let (server, http) = start("rdb-key-save-delay 1000000\n");
    let (mut client, mut idle) = (server.client(), http.connect());
    call_ok(&mut client, "DEBUG POPULATE 1000");
    // The server accepts connections in order, so it has accepted `idle` once it answers.
    assert!(http.is_ready());
    client.call(&["BGSAVE"]);
    call_ok(&mut client, "CONFIG SET metrics-port 0");
    assert_eq!(read_to_end(&mut idle), "");
    wait_until("the port to close", || !listens("127.0.0.1", http));
    assert_eq!(client.info("rdb_bgsave_in_progress"), "1");
}

#[test]
fn info_reports_a_client_pause() {
    let server = Server::start();
    let mut client = server.client();
    let fields = |client: &mut Client| ["paused_reason", "paused_actions"].map(|field| client.info(field));
    assert_eq!(fields(&mut client), ["none", "none"]);
    assert_eq!(client.info("paused_timeout_milliseconds"), "0");
    call_ok(&mut client, "CLIENT PAUSE 600000 WRITE");
    assert_eq!(fields(&mut client), ["client_pause", "write"]);
    assert!((500_000..=600_000).contains(&client.info("paused_timeout_milliseconds").parse().unwrap()));
    ["MULTI", "CLIENT PAUSE 1 ALL", "INFO clients"]
        .iter()
        .for_each(|c| _ = client.call(&c.split(' ').collect::<Vec<_>>()));
    assert!(client.call(&["EXEC"]).list()[1].text().contains("paused_actions:all\r\n"));
}
