//! `redis-cli --cluster undo`, and what a plain `--undo` says about the other shards.

use std::process::Command;

use super::{START, TestClock, assert_says, send};
use crate::fixtures::nodes::{Cluster, Node};
use crate::harness::running::{ProcessOutput, RunningProcess};
use crate::harness::{Reply, bulk, program, wait_until};

fn cli(words: &str) -> ProcessOutput {
    let words = words.replace('\'', "");
    RunningProcess::new(Command::new(program("redis-cli")).args(words.split_whitespace()), b"").wait_for_exit()
}

/// Runs the command that follows the first line with `text`.
fn run_printed(output: &ProcessOutput, text: &str) -> ProcessOutput {
    let command = output.out.lines().skip_while(|line| !line.contains(text)).nth(1).expect(&output.out);
    cli(&format!("{} --yes", command.strip_prefix("    redis-cli").unwrap()))
}

/// Two masters with 50 orders each, and their replicas.
struct Shop(Cluster);

impl Shop {
    fn new() -> Shop {
        let options = "--aof-history-seconds 600 --cluster-node-timeout 15000";
        let shop =
            Shop(Cluster::from_nodes((0..4).map(|_| Node::new(program("redis-server")).with(options)).collect(), 2));
        for master in 0..2 {
            wait_until("the replica's AOF", || {
                let info = shop.0[master + 2].call(&["INFO"]).text();
                info.contains("master_link_status:up") && info.contains("aof_current_file_size")
            });
            shop.send_in_own_second(master, &format!("MSET{}", shop.orders(master, " open")));
        }
        shop
    }

    fn orders(&self, master: usize, value: &str) -> String {
        let tag = self.0.tag_of(master);
        (0..50).map(|n| format!(" order:{n}:{{{tag}}}{value}")).collect()
    }

    fn send_in_own_second(&self, master: usize, commands: &str) {
        self.0[master].client().wait_server_ms(1000);
        send(self.0[master].client(), &format!("{commands};WAIT 1 0"));
    }

    fn undo(&self, options: &str) -> ProcessOutput {
        cli(&format!("--cluster undo 127.0.0.1:{} {options}", self.0[3].port))
    }

    fn assert_sizes(&self, sizes: [i64; 2]) {
        assert_eq!([0, 1].map(|master| self.0[master].call(&["DBSIZE"])), sizes.map(Reply::Int));
    }
}

#[test]
fn cluster_undo_repairs_and_reverts_a_deletion_that_reached_the_shards_in_turn() {
    let shop = Shop::new();
    (0..2).for_each(|master| shop.send_in_own_second(master, &format!("DEL{}", shop.orders(master, ""))));
    let output = run_printed(&shop.undo(""), r#"DEL on "order:*", 100 keys"#);
    assert_says(&output, 0, "Keys that return: 100");
    shop.assert_sizes([50, 50]);
    assert_says(&run_printed(&output, "To revert"), 0, "Keys repaired: 100.");
    shop.assert_sizes([0, 0]);

    let output = run_printed(&cli(&format!("-p {} --undo", shop.0[0].port)), "DEL on");
    assert_says(&output, 0, "redis-cli --cluster undo ");
    shop.assert_sizes([50, 0]);
    assert_says(&run_printed(&output, "had such writes too"), 0, "Keys repaired: 50.");
    shop.assert_sizes([50, 50]);
}

#[test]
fn cluster_undo_does_not_list_a_key_by_key_migration() {
    let shop = Shop::new();
    let (source, target) = (&shop.0[0], &shop.0[1]);
    let (port, orders) = (target.port.to_string(), shop.orders(0, ""));
    let Reply::Int(slot) = source.call(&["CLUSTER", "KEYSLOT", &shop.0.tag_of(0)]) else { panic!("no slot") };
    send(target.client(), &format!("CLUSTER SETSLOT {slot} IMPORTING {}", source.id()));
    send(source.client(), &format!("CLUSTER SETSLOT {slot} MIGRATING {}", target.id()));
    let options = ["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "KEYS"];
    source.client().wait_server_ms(1000);
    source.call_ok(&options.into_iter().chain(orders.split_whitespace()).collect::<Vec<_>>());
    for node in [target, source] {
        send(node.client(), &format!("CLUSTER SETSLOT {slot} NODE {}", target.id()));
    }
    shop.send_in_own_second(1, &format!("DEL{}", shop.orders(1, "")));
    let output = shop.undo("");
    assert_says(&output, 0, r#"DEL on "order:*", 50 keys"#);
    assert!(output.out.matches("DEL on").count() == 1 && !output.out.contains("RESTORE"), "{}", output.out);
}

#[test]
fn cluster_undo_lists_a_migrate_that_takes_keys_out_of_the_cluster() {
    let shop = Shop::new();
    let mut target = Node::new(program("redis-server")).with("--cluster-enabled no");
    target.start();
    let (port, orders) = (target.port.to_string(), shop.orders(0, ""));
    let options = ["MIGRATE", "127.0.0.1", &port, "", "0", "60000", "KEYS"];
    shop.0[0].client().wait_server_ms(1000);
    shop.0[0].call_ok(&options.into_iter().chain(orders.split_whitespace()).collect::<Vec<_>>());
    assert_says(&shop.undo(""), 0, r#"DEL on "order:*", 50 keys"#);
}

#[test]
fn cluster_undo_uses_a_replica_and_names_a_shard_that_it_cannot_check() {
    let shop = Shop::new();
    assert_says(&shop.undo("last-flush --yes"), 1, "no flush");
    assert_says(&shop.undo("flush-1"), 1, "belong to one node");
    shop.send_in_own_second(0, "FLUSHALL;CONFIG SET aof-history-seconds 0");
    let output = shop.undo("last-flush --yes");
    assert_says(&output, 0, &format!("No write matches on 127.0.0.1:{}", shop.0[1].port));
    shop.assert_sizes([50, 50]);
    assert_says(&run_printed(&output, "To revert"), 0, "Keys repaired: 50.");

    for node in [1, 3] {
        send(shop.0[node].client(), "CONFIG SET aof-history-seconds 0");
    }
    assert_says(&shop.undo("last-flush --yes"), 1, &format!("The shard of 127.0.0.1:{} is left out", shop.0[1].port));
    shop.assert_sizes([50, 50]);
}

#[test]
fn cluster_undo_prefers_a_node_that_was_up_during_the_whole_period() {
    let mut shop = Shop::new();
    let next_second = |node: &Node| {
        node.client().wait_server_ms(1000);
        node.call(&["TIME"]).list()[0].text()
    };
    let from = next_second(&shop.0[0]);
    shop.send_in_own_second(0, &format!("DEL{}", shop.orders(0, "")));
    next_second(&shop.0[0]);
    shop.0[2].stop();
    shop.0[0].client().wait_server_ms(3000);
    shop.0[2].start();
    wait_until("the partial sync", || shop.0[2].call(&["INFO"]).text().contains("master_link_status:up"));
    next_second(&shop.0[0]);
    let period = format!("--from {from} --until {} --command DEL --dry-run", next_second(&shop.0[0]));
    next_second(&shop.0[0]);
    shop.0[2].call_ok(&["CLUSTER", "FAILOVER"]);
    wait_until("the failover", || shop.0[0].is_replica_of(&shop.0[2]));
    shop.0.wait_until_healthy();

    let output = shop.undo(&period);
    assert_says(&output, 0, &format!("Reading the files of 127.0.0.1:{}", shop.0[0].port));
    assert_says(&output, 0, "Keys that return: 50");
    shop.0[0].call_ok(&["CONFIG", "SET", "aof-history-seconds", "0"]);
    assert_says(&shop.undo(&period), 0, "Keys that return: 50");
    send(shop.0[2].client(), &format!("SET {{{0}}} 1;DEL {{{0}}}", shop.0.tag_of(2)));
    assert_says(&shop.undo(&period), 1, "they may have arrived late");
}

#[test]
fn cluster_undo_of_a_second_part_knows_the_first_on_a_shard_where_that_has_changed_nothing() {
    let shop = Shop::new();
    let next_second = || {
        shop.0[0].client().wait_server_ms(1000);
        shop.0[0].call(&["TIME"]).list()[0].text()
    };
    let set = |master: usize, value| send(shop.0[master].client(), &format!("MSET{}", shop.orders(master, value)));
    let first = next_second();
    (0..2).for_each(|master| set(master, " lost"));
    let second = next_second();
    set(1, " void");
    let end = next_second();
    for (from, until) in [(&first, &second), (&second, &end)] {
        assert_says(&shop.undo(&format!("--from {from} --until {until} --yes")), 0, "Keys repaired: 50.");
    }
    shop.assert_sizes([50, 50]);
    assert_eq!(shop.0[1].call(&["GET", &format!("order:0:{{{}}}", shop.0.tag_of(1))]), bulk("open"));
}

#[test]
fn cluster_undo_restores_an_index_that_was_dropped_with_its_documents() {
    let shop = Shop::new();
    send(shop.0[0].client(), "FT.CREATE items PREFIX 1 item: SCHEMA name TAG");
    for master in 0..2 {
        shop.send_in_own_second(master, &format!("HSET item:{{{}}} name lamp", shop.0.tag_of(master)));
    }
    shop.0[0].client().wait_server_ms(1000);
    let now = || shop.0[0].call(&["TIME"]).list()[0].text();
    let from = now();
    send(shop.0[0].client(), "FT.DROPINDEX items DD");
    shop.0[0].client().wait_server_ms(1000);
    assert_says(&shop.undo(&format!("--from {from} --until {} --yes", now())), 0, "Restored the index");
    assert_eq!(shop.0[1].call(&["FT.SEARCH", "items", "@name:{lamp}"]).list()[0], Reply::Int(2));
}

#[test]
fn cluster_undo_fails_if_it_has_missed_the_flush_of_a_shard() {
    let shop = Shop::new();
    [0, 1, 0].into_iter().for_each(|master| shop.send_in_own_second(master, "FLUSHALL"));
    let output = shop.undo("last-flush --yes");
    assert_says(&output, 1, "is not undone");
    assert_says(&run_printed(&output, "To include it"), 0, "Keys repaired: 50.");
    shop.assert_sizes([50, 50]);
}

#[test]
fn cluster_undo_and_the_doctor_report_clocks_that_differ() {
    let (Some(first), Some(second)) = (TestClock::new(), TestClock::new()) else { return };
    let clocks = [first, second];
    let nodes = clocks.iter().map(|clock| Node::new(clock.program()).with("--aof-history-seconds 600"));
    let shop = Shop(Cluster::from_nodes(nodes.collect(), 2));
    let set_time = |second: u64| {
        for (master, lead) in [(0, 0), (1, 4)] {
            clocks[master].set(START + second + lead, [shop.0[master].client()]);
        }
    };
    for (second, command, value) in [(0, "MSET", " open"), (10, "DEL", "")] {
        set_time(second);
        (0..2).for_each(|master| send(shop.0[master].client(), &format!("{command}{}", shop.orders(master, value))));
    }
    // The files cover a period once a later write follows it.
    let write_at = |second| {
        set_time(second);
        (0..2).for_each(|master| send(shop.0[master].client(), &format!("DEL {{{}}}", shop.0.tag_of(master))));
    };
    write_at(12);
    let (address, ahead) =
        (format!("127.0.0.1:{}", shop.0[0].port), format!("clock of 127.0.0.1:{} is", shop.0[1].port));
    let output = cli(&format!("--cluster undo {address} --from {} --until {} --yes", START + 10, START + 11));
    assert_says(&output, 1, &ahead);
    assert_says(&run_printed(&output, "If they belong to the mistake"), 1, "3 s in the future");
    let wait = output.out.split_once(", wait ").and_then(|(_, rest)| rest.split(' ').next()?.parse::<u64>().ok());
    write_at(12 + wait.expect(&output.out));
    assert_says(&run_printed(&output, "If they belong to the mistake"), 0, "Keys repaired: 50.");
    shop.assert_sizes([50, 50]);
    assert!(cli(&format!("--cluster doctor {address}")).out.contains(&ahead));
}

#[test]
fn cluster_undo_fails_if_slots_have_moved_from_a_master_that_is_now_a_replica() {
    let nodes = (0..3).map(|_| Node::new(program("redis-server")).with("--aof-history-seconds 600"));
    let shop = Shop(Cluster::from_nodes(nodes.collect(), 3));
    let address = format!("127.0.0.1:{}", shop.0[0].port);
    let next_second = || {
        shop.0[0].client().wait_server_ms(1000);
        shop.0[0].call(&["TIME"]).list()[0].text()
    };
    let send_to = |master: usize, command, value| {
        send(shop.0[master].client(), &format!("{command}{}", shop.orders(master, value)));
    };
    [0, 2].into_iter().for_each(|master| send_to(master, "MSET", " open"));
    let from = next_second();
    [0, 2].into_iter().for_each(|master| send_to(master, "DEL", ""));
    let undo = format!("--cluster undo {address} --from {from} --until {} --command DEL --yes", next_second());
    let move_slots = |source: usize, first: &str, last: &str| {
        shop.0[source].call_ok(&["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", first, last, "NODE", &shop.0[0].id()]);
        wait_until("the migration", || {
            shop.0[source].call(&["CLUSTER", "GETSLOTMIGRATIONS"]).list().iter().any(is_success)
        });
    };
    move_slots(1, "6000", "6100");
    assert_says(&cli(&undo.replace("--yes", "--dry-run")), 0, "Keys that return: 100");
    move_slots(2, "10922", "16383");
    wait_until("the full sync", || shop.0[2].call(&["INFO"]).text().contains("master_link_status:up"));
    shop.0.wait_until_healthy();
    assert_says(&cli(&undo), 1, "Slots [10922-16383] have since moved");
    shop.assert_sizes([50, 0]);
    assert!(!cli(&format!("--cluster doctor {address}")).out.contains("clock"));
}

fn is_success(job: &Reply) -> bool {
    job.list().contains(&bulk("success"))
}
