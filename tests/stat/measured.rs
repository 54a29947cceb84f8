//! The web page in a real browser shows only what was measured: after stalls, outages, restarts and denied commands.

use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::browser::Browser;
use crate::checks::server_with;
use crate::dashboard::address;
use crate::harness::prerequisites::redis7_binary;
use crate::harness::{Server, TempDir, binary, free_port, wait_for, wait_until};
use crate::page::{set_node_timeout, start_cluster};
use crate::program::{RunningProcess, start};
use crate::web::port;

/// The positions of charts on the page.
const COMMANDS: usize = 0;
const LATENCY: usize = 1;
const MEMORY: usize = 3;

/// Starts redis-stat and opens its page. The global `plots` then holds the charts.
fn open(browser: &mut Browser, args: &str) -> RunningProcess {
    let listen = if args.contains("--server") { "" } else { "--server=127.0.0.1:0" };
    let stat = start(&format!("{args} {listen}"), &[]);
    browser.open(&format!("http://127.0.0.1:{}/", port(&stat)));
    browser.wait_for("#charts", "Latency");
    browser.eval("import('./uplot/uPlot.esm.js').then(uPlot => { window.plots = uPlot.default.sync('time').plots })");
    wait_until("the charts", || browser.eval("plots.length") == 10);
    stat
}

/// Returns the values of a line of a chart. Line 0 has the times.
fn line(browser: &mut Browser, chart: usize, line: usize) -> Vec<Option<f64>> {
    let values = browser.eval(&format!("plots[{chart}].data[{line}]"));
    values.as_array().unwrap().iter().map(Value::as_f64).collect()
}

fn wait_for_rounds(browser: &mut Browser, count: usize) {
    let before = line(browser, COMMANDS, 0).len();
    wait_until("more rounds", || line(browser, COMMANDS, 0).len() >= before + count);
}

/// Returns the opacity, from 0 to 255, that a chart has at the time and the value of two JavaScript expressions.
fn opacity(browser: &mut Browser, chart: usize, time: &str, value: &str) -> u64 {
    let position = format!("plot.valToPos({time}, 'x', true), plot.valToPos({value}, 'y', true)");
    browser
        .eval(&format!("(plot => plot.ctx.getImageData({position}, 1, 1).data[3])(plots[{chart}])"))
        .as_u64()
        .unwrap()
}

fn server_on(port: u16, command: &mut Command) -> Server {
    Server::on_port(TempDir::new(), command.args(["--save", "", "--enable-debug-command", "yes"]), port)
        .unwrap_or_else(|(_, ended)| panic!("{}", ended.output))
}

fn check_long_command_is_shown(browser: &mut Browser, server: &Server) {
    let _stat = open(browser, &format!("{} 0.5", address(server)));
    let mut client = server.client();
    wait_for_rounds(browser, 2);
    client.call(&["GET", "key"]);
    browser.wait_for("#commands", "GET");
    // The first duration exceeds only the histogram, the second also the time limit of a round, and the third that of
    // a reply.
    for seconds in [1.5, 2.5, 5.5] {
        wait_for_rounds(browser, 3);
        client.call(&["DEBUG", "SLEEP", &seconds.to_string()]);
        let at = wait_for("the spike", || {
            line(browser, LATENCY, 4).iter().position(|max| max.is_some_and(|max| max > seconds - 0.1))
        });
        assert!(line(browser, LATENCY, 4)[at] < Some(seconds + 0.9));
        wait_for_rounds(browser, 2);
        let [time, value] = [0, 4].map(|line| format!("plot.data[{line}][{at}]"));
        assert!(opacity(browser, LATENCY, &time, &value) > 200, "the isolated point is drawn");
    }
    assert!(browser.text("#commands tbody tr:first-child").starts_with("DEBUG"));
    assert!(browser.text("#commands").contains("GET"), "the earlier commands remain");
    browser.wait_for("#slow-log", "DEBUG SLEEP 5.5");
    browser.wait_for("#verdict", "Healthy");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn long_command_is_in_the_table_and_the_chart() {
    let Some(mut browser) = Browser::start() else { return };
    check_long_command_is_shown(&mut browser, &server_on(free_port(), &mut Command::new(binary())));
}

#[test]
#[ignore = "slow"]
fn long_command_of_redis_is_in_the_table_and_the_chart() {
    let Some((redis, mut browser)) = redis7_binary("redis-server").zip(Browser::start()) else { return };
    check_long_command_is_shown(&mut browser, &server_on(free_port(), &mut Command::new(redis)));
    assert_eq!(browser.text("#deployment"), "Single server · Redis 7.0.15");
}

#[test]
#[ignore = "slow"]
fn master_that_rejects_the_password_is_not_down() {
    let Some(mut browser) = Browser::start() else { return };
    let nodes = start_cluster();
    let _stat = open(&mut browser, &format!("--cluster {} 0.5", address(&nodes[1])));
    browser.wait_for("#verdict", "Healthy All 3 servers answer.");
    let mut master = nodes[0].client();
    master.call(&["ACL", "SETUSER", "default", ">other"]);
    master.call(&["CLIENT", "KILL", "TYPE", "normal"]);
    browser.wait_for("#verdict", "Needs attention 2 of 3 servers answer, and 1 rejects redis-stat. The master can be");
    browser.wait_for("#problems", "cannot be sampled: NOAUTH");
    browser.wait_for(".shard", "Runs, but rejects redis-stat");
    browser.wait_for(".slots", "All slots are assigned");
    browser.wait_for("#events", &format!("Rejects redis-stat {}", address(&nodes[0])));
    browser.wait_for("#slow-log", &format!("{}: not read", address(&nodes[0])));
    browser.wait_for("#figures", "only one replica");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn one_node_does_not_pass_for_its_cluster() {
    let Some(mut browser) = Browser::start() else { return };
    let mut nodes = start_cluster();
    let mut master = nodes[0].client();
    let other = Server::cluster_nodes(1).remove(0);
    let _stat = open(&mut browser, &format!("{} 0.5", address(&nodes[0])));
    browser.wait_for("#figures", "Keys 1 Clients");
    browser.wait_for("#figures", "only 1 of 3 servers");
    // With the higher epoch, the new node wins slot 0.
    other.client().call(&["CLUSTER", "SET-CONFIG-EPOCH", "100"]);
    other.client().call(&["CLUSTER", "ADDSLOTS", "0"]);
    master.call(&["CLUSTER", "MEET", "127.0.0.1", &other.port.to_string()]);
    browser.wait_for("#figures", "Keys 1 only 1 of 2 masters");
    nodes.remove(0);
    browser.wait_for("#problems", "Connection refused");
    browser.wait_for("#topology", "Outdated: last seen at ");
    browser.wait_for("#connection", "No data");
    let topology = browser.text("#topology");
    assert!(topology.contains("The state of the slots is unknown") && !topology.contains("reachable"), "{topology}");
    assert_eq!(topology.matches("State unknown").count(), 3, "{topology}");
    assert_eq!(topology.matches("Failover state unknown").count(), 2, "{topology}");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn totals_without_a_master_are_marked() {
    let Some(mut browser) = Browser::start() else { return };
    let (first, second) = (server_with(""), server_with(""));
    let _stat = open(&mut browser, &format!("{} {} 0.5", address(&first), address(&second)));
    browser.wait_for("#verdict", "All 2 servers answer");
    assert!(!browser.text("#figures, #charts").contains("only"));
    drop(second);
    browser.wait_for("#figures", "Keys 0 only 1 of 2 masters");
    browser.wait_for("#charts", "Memory only 1 of 2 masters");
    wait_for_rounds(&mut browser, 4);
    assert!(
        opacity(&mut browser, MEMORY, "plot.data[0].at(-2)", "plot.scales.y.max * 0.97") > 0,
        "the period is shaded"
    );
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn takeover_is_not_advised_during_an_automatic_failover() {
    let Some(mut browser) = Browser::start() else { return };
    let mut nodes = start_cluster();
    let _stat = open(&mut browser, &format!("--cluster {} 0.1", address(&nodes[1])));
    browser.wait_for("#verdict", "Healthy All 3 servers answer. The master can be replaced.");
    // The failover lasts about a second, so the page records everything that it shows.
    browser
        .eval("window.shown = ''; setInterval(() => { shown += document.querySelector('#problems').textContent }, 50)");
    set_node_timeout(&nodes[1..], "2000");
    nodes.remove(0);
    browser.wait_for("#events", "Took over from");
    let shown = browser.eval("shown").to_string();
    assert!(shown.contains("no answer") && !shown.contains("TAKEOVER"), "{shown}");
}

#[test]
#[ignore = "slow"]
fn pause_of_redis_stat_leaves_a_gap_and_no_spike() {
    let Some(mut browser) = Browser::start() else { return };
    let server = server_with("");
    let stat = open(&mut browser, &format!("{} 0.5", address(&server)));
    wait_for_rounds(&mut browser, 4);
    stat.signal(Signal::SIGSTOP);
    // Another server measures the pause, so that the monitored one gets no command from this test.
    server_with("").client().wait_server_ms(4000);
    let before = line(&mut browser, COMMANDS, 0).len();
    stat.signal(Signal::SIGCONT);
    // A slow page may first receive several rounds from before the pause.
    wait_until("the gap", || line(&mut browser, MEMORY, 1)[before..].contains(&None));
    wait_for_rounds(&mut browser, 4);
    // No rate exceeds that of one sample per round.
    let rates = line(&mut browser, COMMANDS, 1);
    assert!(rates[before..].iter().flatten().all(|rate| *rate < 40.0), "{rates:?}");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn history_ends_with_the_process_of_redis_stat() {
    let Some(mut browser) = Browser::start() else { return };
    let (first, second, port) = (server_with("maxmemory 1gb"), server_with(""), free_port());
    let stat = open(&mut browser, &format!("{} 0.5 --server=127.0.0.1:{port}", address(&first)));
    assert!(line(&mut browser, MEMORY, 2).iter().any(Option::is_some));
    drop(stat);
    let _stat = start(&format!("{} 0.5 --server=127.0.0.1:{port}", address(&second)), &[]);
    browser.wait_for("#topology", &address(&second));
    assert!(line(&mut browser, MEMORY, 2).iter().all(Option::is_none));
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn largest_keys_still_exist() {
    let Some(mut browser) = Browser::start() else { return };
    let server = server_with("");
    let port = server.port;
    server.client().call(&["MSET", "deleted", &"x".repeat(1000), "lost", "x"]);
    let _stat = open(&mut browser, &format!("{} 0.5 --bigkeys", address(&server)));
    browser.wait_for("#big-keys tbody tr:first-child", "deleted");
    server.client().call(&["DEL", "deleted"]);
    browser.wait_for("#big-keys tbody tr:first-child", "lost");
    drop(server);
    let _server = server_on(port, &mut Command::new(binary()));
    browser.wait_for("#events", "Restart");
    assert!(!browser.text("#big-keys").contains("lost"));
    browser.wait_for("#big-keys", "No keys found.");
}

#[test]
#[ignore = "slow"]
fn slow_log_is_complete_at_any_width_or_says_why_not() {
    let Some(mut browser) = Browser::start() else { return };
    let server = server_with("slowlog-log-slower-than -1");
    let (mut client, name) = (server.client(), "billing-worker-7d9f8b6c5-x2k4q.production.svc.cluster.local");
    let threshold = |us| ["CONFIG", "SET", "slowlog-log-slower-than", us];
    client.call(&["CLIENT", "SETNAME", name]);
    for command in [&threshold("0")[..], &["MGET", "a b", "c", "你\n好", &"长".repeat(50)], &threshold("-1")] {
        client.call(command);
    }
    let _stat =
        open(&mut browser, &format!("{} {} 0.5", address(&server), address(&server).replace("127.0.0.1", "localhost")));
    browser.wait_for("#slow-log", &format!(r#"MGET "a b" c "你\n好" {}… (24 more bytes)"#, "长".repeat(42)));
    for width in [1400, 700, 360] {
        browser.set_width(width);
        browser.wait_for("#slow-log td.detail", name);
        browser.wait_for("#slow-log td.detail", &address(&server));
        let cut = "[...document.querySelectorAll('html, #slow-log :is(.table, td, span)')]\
            .filter(element => element.scrollWidth > element.clientWidth)";
        wait_until("nothing to be cut off", || browser.eval(&format!("{cut}.length")) == json!(0));
    }
    client.call(&["ACL", "SETUSER", "default", "-slowlog"]);
    browser.wait_for("#slow-log", "The slow log cannot be read.");
    browser.wait_for("#slow-log", "not read, because SLOWLOG GET is denied or disabled");
    assert_eq!(browser.errors, [""; 0]);
}

/// Waits for the address that redis-stat prints, with its token.
fn printed_address(stat: &RunningProcess) -> String {
    wait_for("the address", || Some(stat.error().strip_circumfix("Serving ", '\n')?.to_owned()))
}

#[test]
#[ignore = "slow"]
fn generated_token_opens_the_page_of_a_tls_server_without_a_reload() {
    let Some(mut browser) = Browser::start() else { return };
    let (tls_port, files) = (free_port(), concat!(env!("CARGO_MANIFEST_DIR"), "/tests/data/tls"));
    let identity = format!("tls-cert-file {files}/server.crt\ntls-key-file {files}/server.key");
    let _server = server_with(&format!("tls-port {tls_port}\n{identity}\ntls-ca-cert-file {files}/ca.crt"));
    let tls = format!("--tls --cacert {files}/ca.crt --cert {files}/client.crt --key {files}/client.key");
    let args = format!("{tls} 127.0.0.1:{tls_port} 0.5 --bigkeys --server=127.0.0.1:{}", free_port());
    let stat = start(&args, &[]);
    let first = printed_address(&stat);
    browser.open(first.split_once('#').unwrap().0);
    browser.wait_for("#login", "A token is required");
    browser.eval("window.isSamePage = true; location.hash = '100%é'");
    browser.wait_for("#login", "This token is wrong");
    browser.open(&first);
    browser.wait_for("#verdict", "Healthy The server answers.");
    browser.wait_for("#big-keys", "No keys found.");

    drop(stat);
    let stat = start(&args, &[]);
    browser.wait_for("#login", "This token is wrong");
    browser.open(&printed_address(&stat));
    browser.wait_for("#verdict", "Healthy");
    assert_eq!(browser.eval("[window.isSamePage, location.hash]"), json!([true, ""]));
    assert_eq!((browser.text("#login"), &browser.errors[..]), (String::new(), &[][..]));
}
