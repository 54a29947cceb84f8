//! Sends random commands of every type to two servers, undoes a mistake that only one has had, and compares them.
//!
//! The control server receives each later command as docs/undo.md describes its replay: a pop removes the
//! elements that it took, and a command that did nothing has no effect unless it is a removal.

use std::collections::BTreeSet;

use redstart_base::rng::Rng;

use super::{HISTORY, Incident, START, assert_says, follow, late_replica, rewrite, run_advised, send};
use crate::harness::running::ProcessOutput;
use crate::harness::{Client, Reply, Server, encode_request};

/// `@NAME` is one of the keys of a type, `%` one of a few small numbers, and `#` a number that is never repeated.
const WRITES: &str = "SET @str %;SET @str % EXAT 4000000000;SET @str % NX;SETNX @str %;MSET @str % @str %;\
    MSETNX @str % @str %;GETSET @str %;INCR @str;DECRBY @str %;INCRBYFLOAT @float %.5;APPEND @text %;SETRANGE @text % x;\
    SETBIT @text % 1;BITOP OR @text @text @text;BITFIELD @text INCRBY u8 0 %;RENAME @str @str;RENAMENX @set @set;\
    COPY @hash @hash REPLACE;COPY @str @str;EXPIREAT @any 400000000%;PERSIST @any;\
    HSET @hash % %;HSETNX @hash % %;HINCRBY @hash % %;HINCRBYFLOAT @sums % %.5;HSETEX @hash EXAT 4000000000 FIELDS 1 % %;\
    RPUSH @list # #;LPUSH @list #;RPUSHX @list #;LSET @log 0 %;LPUSH @log % %;LTRIM @log 0 3;SORT @set STORE @log;\
    LPOP @list 2;RPOP @list;LMOVE @list @list LEFT RIGHT;\
    SADD @set % %;SMOVE @set @set %;SUNIONSTORE @set @set @set;SDIFFSTORE @set @set @set;SPOP @set 2;\
    ZADD @zset % %;ZINCRBY @zset % %;ZUNIONSTORE @zset 2 @zset @zset;ZREMRANGEBYSCORE @zset % %;ZPOPMIN @zset;\
    GEOADD @geo % % %;PFADD @hll #;PFMERGE @hll @hll;XADD @stream #-1 f %;XADD @stream MAXLEN 4 #-1 f %;\
    XGROUP CREATE @stream g 0 MKSTREAM;XREADGROUP GROUP g c COUNT 1 STREAMS @stream >;\
    JSON.SET @json $ {\"n\":%,\"a\":[]};JSON.NUMINCRBY @json $.n %;JSON.ARRAPPEND @json $.a %;\
    ARSET @array % %;ARINSERT @array %;VADD @vectors VALUES 2 % 1 %;TS.ADD @series # %;FT.SUGADD @words % 1;\
    BF.ADD @bloom #;CF.ADD @cuckoo #;CMS.INITBYDIM @cms 8 2;CMS.INCRBY @cms % 1;TOPK.RESERVE @top 3 500 2 0.9;\
    TOPK.ADD @top %;TDIGEST.CREATE @digest;TDIGEST.ADD @digest %";
const REMOVALS: &str = "DEL @any @any;UNLINK @any;GETDEL @str;EXPIRE @any 0;HDEL @hash %;HGETDEL @hash FIELDS 2 % %;\
    SREM @set %;ZREM @zset %;LREM @log 1 %;JSON.DEL @json $.n;ARDEL @array %;VREM @vectors %;FT.SUGDEL @words %";
const KEYS_PER_TYPE: u64 = 3;

struct Generator {
    rng: Rng,
    last_number: u64,
    keys: Vec<String>,
}

impl Generator {
    fn new(seed: u64) -> Generator {
        let types: BTreeSet<&str> = WRITES.split([' ', ';']).filter_map(|word| word.strip_prefix('@')).collect();
        let keys = types.iter().flat_map(|name| (0..KEYS_PER_TYPE).map(move |n| format!("{name}{n}"))).collect();
        Generator { rng: Rng::new(seed), last_number: 0, keys }
    }

    fn command(&mut self, templates: &str) -> String {
        let templates: Vec<&str> = templates.split(';').collect();
        let template = templates[self.rng.next_u64() as usize % templates.len()];
        template.split(' ').map(|word| self.word(word)).collect::<Vec<_>>().join(" ")
    }

    fn word(&mut self, template: &str) -> String {
        let random = self.rng.next_u64();
        self.last_number += 1;
        match template.strip_prefix('@') {
            Some("any") => self.keys[random as usize % self.keys.len()].clone(),
            Some(name) => format!("{name}{}", random % KEYS_PER_TYPE),
            None => template.replace('%', &(random % 6).to_string()).replace('#', &self.last_number.to_string()),
        }
    }
}

fn call(client: &mut Client, command: &str) -> Reply {
    client.call(&command.split(' ').collect::<Vec<_>>())
}

fn write_to_both(generator: &mut Generator, server: &mut Client, control: &mut Client) {
    let is_removal = generator.rng.next_u64().is_multiple_of(8);
    let command = generator.command(if is_removal { REMOVALS } else { WRITES });
    let aof_size = |client: &mut Client| {
        let info = call(client, "INFO persistence").text();
        info.lines().find(|line| line.starts_with("aof_current_file_size")).unwrap().to_owned()
    };
    let old_size = aof_size(server);
    let reply = call(server, &command);
    if !is_removal && aof_size(server) == old_size {
        return;
    }
    let take = |control: &mut Client, head: String, elements: &[Reply]| {
        elements.iter().map(|element| call(control, &format!("{head} {}", element.text()))).collect::<Vec<_>>()
    };
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["LPOP", key, _] => _ = take(control, format!("LREM {key} 1"), reply.list()),
        ["RPOP", key] => _ = take(control, format!("LREM {key} 1"), &[reply]),
        ["SPOP", key, _] => _ = take(control, format!("SREM {key}"), reply.list()),
        ["ZPOPMIN", key] => _ = take(control, format!("ZREM {key}"), &reply.list()[..1]),
        ["LMOVE", from, to, ..] => {
            if call(control, &format!("LREM {from} 1 {}", reply.text())) == Reply::Int(1) {
                call(control, &format!("RPUSH {to} {}", reply.text()));
            }
        }
        _ => _ = call(control, &command),
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Scenario {
    Plain,
    /// A job runs twice, with correct writes in between. Its runs are undone separately, in either order.
    TwoParts,
    /// The same, but the undo of the later run is reverted for a pattern, because those writes were correct.
    PartlyReverted,
    /// The undo of a flush must refuse because of a later one, and name the command for both.
    TwoFlushes,
    /// `FT.DROPINDEX DD` removes the hashes and their index.
    DroppedIndex,
    /// A replica receives the second half of the mistake after the period. Its undo must name the master.
    LateReplica,
    /// The server restarts during the mistake.
    Restart,
    /// The mistake sets TTLs, and clients write in the second in which those end.
    Expiry,
    /// The same on a master whose clock is ahead. The undo runs on its promoted replica.
    ExpiryWithOtherClock,
}

/// The seconds by which the master's clock is ahead in `Scenario::ExpiryWithOtherClock`.
const CLOCK_LEAD: u64 = 3;

impl Scenario {
    fn mistake(self, seed: u64) -> String {
        let expire_ms = |lead| (START + 18 + lead) * 1000 + 500;
        match self {
            Scenario::Plain | Scenario::Restart => ["FLUSHALL", "DEL @any", REMOVALS, WRITES][seed as usize % 4].into(),
            Scenario::TwoParts => {
                ["SET @str #;MSET @str # @text #;HSET @hash % #", WRITES][seed as usize / 2 % 2].into()
            }
            Scenario::PartlyReverted => "SET @str #;SET @text #;HSET @hash % #".into(),
            Scenario::TwoFlushes => "FLUSHALL".into(),
            Scenario::DroppedIndex => "FT.DROPINDEX hashes DD".into(),
            Scenario::LateReplica => "DEL @any".into(),
            Scenario::Expiry => format!("PEXPIREAT @any {}", expire_ms(0)),
            Scenario::ExpiryWithOtherClock => format!("PEXPIREAT @any {}", expire_ms(CLOCK_LEAD)),
        }
    }

    /// Runs the undo as its output advises. Returns the output of each run that must list the keys that stay wrong.
    fn undo(self, it: &Incident, seed: u64) -> Vec<ProcessOutput> {
        match self {
            Scenario::TwoParts => {
                let order = if seed.is_multiple_of(2) { [10, 15] } else { [15, 10] };
                order.map(|second| it.undo(second, second + 1, "--yes")).into()
            }
            Scenario::PartlyReverted => {
                let later = it.undo(15, 16, "--yes");
                let revert = it.revert(&later, "--pattern str*");
                vec![later, revert, it.undo(10, 11, "--yes")]
            }
            Scenario::TwoFlushes => {
                let digest = || it.server.client().call(&["DEBUG", "DIGEST"]);
                let options = format!("--from {} --until {} --command FLUSHALL --yes", START + 10, START + 11);
                let (before, first) =
                    (it.tick().client().call(&["DEBUG", "DIGEST"]), super::undo(&it.server, &options));
                assert_says(&first, 1, "A later flush");
                assert_eq!(digest(), before);
                it.tick();
                vec![run_advised(&first, "A later flush")]
            }
            Scenario::DroppedIndex => vec![it.undo(10, 11, "--command DEL --pattern hash* --yes")],
            Scenario::LateReplica => {
                let options = format!("--from {} --until {} --command DEL --dry-run", START + 10, START + 16);
                vec![run_advised(&super::undo(&it.server, &options), "Try 127.0.0.1")]
            }
            _ => vec![it.undo(10, 16, "--yes")],
        }
    }
}

/// Sends correct writes to the master and to `control`, and the mistake from second 10 to 15 only to the master.
/// Returns the node on which the undo runs, and its master if that is another node.
fn run_incident(
    scenario: Scenario,
    seed: u64,
    generator: &mut Generator,
    control: &mut Client,
) -> Option<(Incident, Option<Incident>)> {
    let mut it = Incident::new(&["SET ticks 0"])?;
    let mut master = None;
    if matches!(scenario, Scenario::ExpiryWithOtherClock | Scenario::LateReplica) {
        late_replica::follow_with_history(&it, master.insert(Incident::new(&["SET ticks 0"])?));
    }
    // Returns a client of the master.
    let go_to = |it: &Incident, second| {
        if let Some(master) = &master {
            master.server.client().wait_until_replicas_have_read();
            master.send_at(if scenario == Scenario::LateReplica { second } else { second + CLOCK_LEAD }, "PING");
        }
        it.send_at(if (scenario, second) == (Scenario::LateReplica, 15) { 17 } else { second }, "PING");
        master.as_ref().unwrap_or(it).server.client()
    };
    let (mistake, mut server) = (scenario.mistake(seed), go_to(&it, 0));
    for client in [&mut server, &mut *control] {
        call(client, "FT.CREATE hashes PREFIX 1 hash SCHEMA 1 TAG");
    }
    (0..400).for_each(|_| write_to_both(generator, &mut server, control));
    for second in [10, 15] {
        match (scenario, second) {
            (Scenario::Restart, 15) => it = it.restart_at(13, HISTORY),
            (Scenario::LateReplica, 15) => late_replica::interrupt(&it, 11, 14),
            (Scenario::TwoParts | Scenario::PartlyReverted | Scenario::TwoFlushes, 15) => {
                let mut server = go_to(&it, 12);
                (0..30).for_each(|_| write_to_both(generator, &mut server, control));
            }
            _ => {}
        }
        let mut server = go_to(&it, second);
        for command in (0..20).map(|_| generator.command(&mistake)) {
            call(&mut server, &command);
            if (scenario, second) == (Scenario::PartlyReverted, 15) && command.starts_with("SET str") {
                call(control, &command);
            }
        }
    }
    let mut server = go_to(&it, 18);
    for _ in 0..10 {
        let removal = generator.command("DEL @any;UNLINK @any");
        [&mut server, &mut *control].into_iter().for_each(|client| _ = call(client, &removal));
    }
    let mut server = go_to(&it, 20);
    // This deletes the expired keys, which `write_to_both` would take for the effect of a command.
    call(&mut server, &format!("EXISTS {}", generator.keys.join(" ")));
    rewrite(it.server.client());
    (0..150).for_each(|_| write_to_both(generator, &mut server, control));
    go_to(&it, 21);
    if scenario != Scenario::LateReplica {
        call(&mut it.server.client(), "REPLICAOF NO ONE");
        master = None;
    }
    Some((it, master))
}

/// Returns the numbers of the keys that differ before and after the undo.
fn check_seed(scenario: Scenario, seed: u64) -> Option<[usize; 2]> {
    let (control_server, mut generator) = (Server::with_config("enable-debug-command yes\n"), Generator::new(seed));
    let mut control = control_server.client();
    let (it, master) = run_incident(scenario, seed, &mut generator, &mut control)?;
    let mut server = master.as_ref().unwrap_or(&it).server.client();
    let mut differing_keys = || {
        let reads = |key| [format!("DEBUG DIGEST-VALUE {key}"), format!("EXPIRETIME {key}")];
        let differs =
            |key: &String| reads(key.clone()).iter().any(|read| call(&mut server, read) != call(&mut control, read));
        generator.keys.clone().into_iter().filter(differs).collect::<Vec<_>>()
    };
    let before = differing_keys();
    let outputs = scenario.undo(&it, seed);
    let after = differing_keys();
    let text: String = outputs.iter().map(|output| format!("{}{}", output.out, output.error)).collect();
    for key in &after {
        let is_listed = outputs.iter().any(|output| output.error.contains(&format!("\"{key}\"")));
        assert!(is_listed, "seed {seed}: {key} differs\n{text}");
    }
    for ProcessOutput { code, error, .. } in &outputs {
        let has_problem = error.contains("repaired, because") || error.contains("A later ");
        assert_eq!(*code, Some(i32::from(has_problem)), "seed {seed}: {text}");
    }
    assert_eq!(call(&mut server, "FT._LIST"), call(&mut control, "FT._LIST"), "seed {seed}: {text}");
    Some([before.len(), after.len()])
}

fn check_seeds(scenario: Scenario, default_count: u64) {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let (mut damaged, mut remaining) = (0, 0);
    for seed in (number("REDSTART_SEED", 0)..).take(number("REDSTART_SEEDS", default_count) as usize) {
        let Some([before, after]) = check_seed(scenario, seed) else { return };
        damaged += before;
        remaining += after;
    }
    println!("the mistakes changed {damaged} keys, of which {remaining} are listed as not repaired");
    assert!(remaining * 3 < damaged);
}

#[test]
fn undo_after_random_commands_lists_every_key_that_differs_from_a_control_server() {
    check_seeds(Scenario::Plain, 8);
}

#[test]
fn undo_after_random_commands_handles_a_mistake_in_two_parts() {
    check_seeds(Scenario::TwoParts, 4);
}

#[test]
fn undo_after_random_commands_follows_a_revert_with_a_pattern() {
    check_seeds(Scenario::PartlyReverted, 3);
}

#[test]
fn undo_after_random_commands_names_the_command_for_two_flushes() {
    check_seeds(Scenario::TwoFlushes, 2);
}

#[test]
fn undo_after_random_commands_restores_a_dropped_index() {
    check_seeds(Scenario::DroppedIndex, 3);
}

#[test]
fn undo_after_random_commands_names_the_master_of_a_late_replica() {
    check_seeds(Scenario::LateReplica, 2);
}

#[test]
fn undo_after_random_commands_spans_a_restart() {
    check_seeds(Scenario::Restart, 4);
}

#[test]
fn undo_after_random_commands_distinguishes_expiries_from_removals() {
    check_seeds(Scenario::Expiry, 4);
}

#[test]
fn undo_after_random_commands_recognizes_the_expiries_of_another_clock() {
    check_seeds(Scenario::ExpiryWithOtherClock, 4);
}

#[test]
fn undo_history_adds_at_most_the_request_to_what_a_command_propagates() {
    let (servers, mut generator) = ([HISTORY, "appendonly yes\n"].map(Server::with_config), Generator::new(0));
    let replicas = [(); 2].map(|()| Server::start());
    replicas.iter().zip(&servers).for_each(|(replica, server)| follow(replica, server));
    let mut clients = servers.each_ref().map(Server::client);
    let members: String = (0..100).map(|n| format!(" {n}")).collect();
    // After a partial SPOP, the two servers would have different members.
    let templates = format!("{};{REMOVALS};SADD @set{members}", WRITES.replace("SPOP @set 2", "SPOP @set 999"));
    // Neither a PING nor the first SELECT must count for a command.
    servers.iter().for_each(|server| send(server.client(), "CONFIG SET repl-ping-replica-period 3600;SET first 1"));
    for _ in 0..1000 {
        let command = generator.command(&templates);
        let [with_history, without] = clients.each_mut().map(|client| {
            let offset = |client: &mut Client| client.info("master_repl_offset").parse::<usize>().unwrap();
            let before = offset(client);
            call(client, &command);
            offset(client) - before
        });
        let request = encode_request(&command.split(' ').collect::<Vec<_>>());
        assert!(with_history <= without + request.len(), "{command}: {with_history} bytes instead of {without}");
    }
}
