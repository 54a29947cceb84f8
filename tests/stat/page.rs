//! The web page in a real browser: its figures, and what it shows before, during and after a failover in a cluster.

use nix::sys::signal::Signal;

use crate::browser::Browser;
use crate::checks::{replica_of, server_with};
use crate::harness::{Client, Server, TempDir, wait_until};
use crate::program::start;
use crate::web::port;

const TOKEN: &str = "0123456789abcdef";
/// A key and client name that creates an element and runs a script if it is parsed as markup.
const HOSTILE: &str = "</td><img/id=injected/src=x/onerror=alert(1)>";

/// Starts a cluster of one master and two replicas. The master comes first.
pub fn start_cluster() -> Vec<Server> {
    let nodes = Server::cluster_nodes(3);
    let mut master = nodes[0].client();
    master.call(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
    master.call(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
    let id = master.call(&["CLUSTER", "MYID"]).text();
    for node in &nodes[1..] {
        let mut client = node.client();
        client.call(&["CLUSTER", "MEET", "127.0.0.1", &nodes[0].port.to_string()]);
        wait_until("the master to be known", || client.call(&["CLUSTER", "REPLICATE", &id]).text() == "OK");
    }
    wait_until("the cluster", || master.call(&["SET", HOSTILE, "value"]).text() == "OK");
    nodes
}

pub fn set_node_timeout(nodes: &[Server], ms: &str) {
    for node in nodes {
        assert_eq!(node.client().call(&["CONFIG", "SET", "cluster-node-timeout", ms]).text(), "OK");
    }
}

fn read_hostile_key(client: &mut Client, times: usize) {
    (0..times).for_each(|_| client.send(&["GET", HOSTILE]));
    (0..times).for_each(|_| assert_eq!(client.reply().text(), "value"));
}

fn log_in(browser: &mut Browser, url: &str) {
    browser.open(&format!("{url}#wrong"));
    browser.wait_for("#login", "This token is wrong");
    assert_eq!((browser.text("main"), browser.eval("location.hash")), (String::new(), "".into()));
    browser.eval(&format!("document.querySelector('#token').value = '{TOKEN}'"));
    browser.eval("document.querySelector('#login button').click()");
}

fn check_hostile_names_stay_text(browser: &mut Browser, master: &Server) {
    let mut client = master.client();
    client.call(&["CLIENT", "SETNAME", HOSTILE]);
    // In a transaction, no command of redis-stat can displace the entry from the slow log.
    let threshold = |us| ["CONFIG", "SET", "slowlog-log-slower-than", us];
    for command in [&["MULTI"][..], &threshold("0"), &["GET", HOSTILE], &threshold("-1"), &["EXEC"]] {
        client.call(command);
    }
    browser.wait_for("#slow-log", &format!("GET {HOSTILE}"));
    browser.wait_for("#slow-log .detail", HOSTILE);
    browser.wait_for("#big-keys", HOSTILE);
    wait_until("the hot key", || {
        read_hostile_key(&mut client, 20);
        browser.text("#hot-keys").contains(HOSTILE)
    });
    assert_eq!(browser.eval("document.querySelectorAll('#injected, main img').length"), 0);
}

fn check_charts(browser: &mut Browser) {
    wait_until("the tooltip", || {
        browser.hover(".u-over", 2.0);
        browser.text("#tooltip").ends_with("/s")
    });
    browser.wait_for("#cursor", "Values at ");
    assert_eq!(browser.eval("document.querySelectorAll('.u-cursor-x:not(.u-off)').length"), 10, "the cursor is shared");
    // The tooltip names the failover when the cursor is on its mark.
    let mut insets = (1..200).step_by(4).cycle();
    wait_until("the mark of the failover", || {
        browser.hover(".u-over", f64::from(insets.next().unwrap()));
        browser.text("#tooltip").contains("Failover")
    });
}

#[test]
#[ignore = "slow"]
fn page_shows_a_cluster_failover() {
    let Some(mut browser) = Browser::start() else { return };
    let (nodes, dir) = (start_cluster(), TempDir::new());
    let old = format!("127.0.0.1:{}", nodes[0].port);
    dir.write("token", TOKEN);
    let options = format!("--server=127.0.0.1:0 --hotkeys --bigkeys --token-file={}", dir.join("token").display());
    let stat = start(&format!("--cluster {old} 0.5 {options}"), &[]);
    let url = format!("http://127.0.0.1:{}/", port(&stat));
    // The key must be in use throughout the first HOTKEYS session, because the next one begins only 25 seconds later.
    let mut client = nodes[0].client();
    wait_until("the end of a HOTKEYS session", || {
        read_hostile_key(&mut client, 20);
        client.call(&["INFO", "commandstats"]).text().contains("hotkeys|reset")
    });
    log_in(&mut browser, &url);
    browser.wait_for("#deployment", "Cluster of 3 nodes");
    check_hostile_names_stay_text(&mut browser, &nodes[0]);
    browser.wait_for("#verdict", "Healthy All 3 servers answer. The master can be replaced.");
    browser.wait_for("#topology", "3 of 3 voters reachable, 2 needed");
    browser.wait_for(".shard", &format!("Slots 0–16383 100% {old} master voter"));

    // The frozen master accepts connections but never answers. The page must still advance.
    nodes[0].signal(Signal::SIGSTOP);
    browser.wait_for("#verdict", "Critical 2 of 3 servers answer. A failover is pending.");
    browser.wait_for(".slots", "16,384 slots without a working master");
    set_node_timeout(&nodes[1..], "500");
    browser.wait_for("#events", &format!("Took over from {old} as master of 16384 slots"));
    set_node_timeout(&nodes[1..], "15000");
    browser.wait_for("#verdict", "Degraded");
    browser.wait_for(".shard", "Failover not possible");
    browser.wait_for(".others", &old);
    let new = nodes[1..].iter().find(|node| node.client().info("role") == "master").unwrap();
    browser.wait_for(".shard .master", &format!("127.0.0.1:{} master", new.port));

    nodes[0].signal(Signal::SIGCONT);
    browser.wait_for(".shard .replicas", &format!("{old} replica"));
    browser.wait_for("#verdict", "Healthy");
    browser.wait_for(".slots", "All slots are assigned");

    // A page that is opened later has the events and their marks too.
    browser.open(&format!("{url}?again"));
    wait_until("the new page", || browser.eval("location.search") == "?again");
    for event in
        [format!("Unreachable {old}"), format!("Failover 127.0.0.1:{}", new.port), format!("Reachable again {old}")]
    {
        browser.wait_for("#events", &event);
    }
    check_charts(&mut browser);

    drop(stat);
    browser.wait_for("#outdated", "redis-stat does not respond. This page shows the state at ");
    assert_eq!(browser.errors, [""; 0]);
}

#[test]
#[ignore = "slow"]
fn page_counts_replicated_writes_once_and_merges_snapshots() {
    let Some(mut browser) = Browser::start() else { return };
    let master = server_with("");
    let (replica, mut client) = (replica_of(&master, ""), master.client());
    let stat = start(&format!("127.0.0.1:{} 127.0.0.1:{} 0.2 --server=127.0.0.1:0", master.port, replica.port), &[]);
    browser.open(&format!("http://127.0.0.1:{}/", port(&stat)));
    browser.wait_for("#charts", "CPU busiest server main thread");
    wait_until("the fragmentation", || browser.text(".chart:last-of-type .legend").matches('×').count() == 2);

    // The master executes as many reads as writes. The replica repeats only the writes.
    wait_until("equal numbers of calls", || {
        let table = browser.text("#commands");
        let calls = |name| table.split(' ').skip_while(|word| *word != name).nth(1);
        // Commands before the first sample are not counted, so they may have to be sent again.
        if calls("WAIT").is_none() {
            for command in [&["MULTI"][..], &["INCR", "key"], &["GET", "key"], &["EXEC"], &["WAIT", "1", "0"]] {
                client.call(command);
            }
        }
        calls("WAIT").is_some() && calls("GET").is_some() && calls("GET") == calls("INCR")
    });
    let values = "[{ master: 1, commands: 100, replicated: 0 }, { master: 0, commands: 70, replicated: 60 }]";
    browser.eval(&format!("import('./history.js').then(({{ commands }}) => {{ window.sum = commands({values}) }})"));
    wait_until("the total without replicated writes", || browser.eval("window.sum") == 110);

    wait_until("merged snapshots", || {
        for server in [&master, &replica] {
            server.client().call(&["SAVE"]);
        }
        browser.text("#events li:first-child").starts_with("Snapshot saved 2 servers ×")
    });
    assert_eq!(browser.errors, [""; 0]);
}
