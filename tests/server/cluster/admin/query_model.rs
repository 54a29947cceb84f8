//! Plays seeded documents and queries against a single server and a cluster, and compares the answers.

use std::thread;

use redstart_base::rng::Rng;

use super::fixture::{LONG_TIMEOUT, close_slot, form_with, migrate, open_slot, slot_of};
use crate::fixtures::nodes::Cluster;
use crate::harness::{Client, Reply, Server};
use crate::seeds::first_seed;

/// A busy machine must not turn every answer into a timeout. The low limit on expansions makes patterns reach it.
const OPTIONS: &str = "--search-timeout 20000 --search-max-prefix-expansions 4";
const CREATE: &str = "FT.CREATE i PREFIX 1 d: SCHEMA t TEXT SORTABLE b TEXT WEIGHT 2 g TAG SORTABLE n NUMERIC SORTABLE \
                      v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
const WORDS: [&str; 14] =
    ["run", "runs", "running", "rust", "rule", "ruby", "rumor", "rural", "cat", "cats", "car", "cart", "dog", "river"];
const SCORERS: [&str; 6] = ["BM25STD", "BM25STD", "BM25STD.NORM", "BM25", "TFIDF", "DISMAX"];
/// The keys share this many hash tags, so that a migration can stop in the middle of a slot.
const TAGS: u64 = 24;

struct Model {
    cluster: Cluster,
    single: Server,
    rng: Rng,
}

/// Runs one command. Its words are separated by spaces, and `·` stands for a space within a word.
fn call(client: &mut Client, command: &str) -> Reply {
    let words: Vec<_> = command.split(' ').map(|word| word.replace('·', " ")).collect();
    client.call(&words.iter().map(String::as_str).collect::<Vec<_>>())
}

/// Like `call`, but returns the rows of all batches of a cursor, and only the number of documents of FT.INFO.
fn answer(client: &mut Client, command: &str) -> Reply {
    let (mut reply, mut rows) = (call(client, command), Vec::new());
    while command.contains("WITHCURSOR") {
        let Reply::Array(parts) = &reply else { return reply };
        let is_resp2 = matches!(parts[0], Reply::Array(_));
        rows.extend_from_slice(if is_resp2 { &parts[0].list()[1..] } else { parts[0].list()[5].list() });
        match parts[1] {
            Reply::Int(0) => return Reply::Array(rows),
            Reply::Int(id) => reply = call(client, &format!("FT.CURSOR READ i {id}")),
            _ => panic!("{command}: {reply:?}"),
        }
    }
    if command.starts_with("FT.HYBRID")
        && let Reply::Array(items) | Reply::Map(items) = &mut reply
    {
        // The last value is the execution time.
        items.pop();
    }
    if command.starts_with("FT.INFO") && !matches!(reply, Reply::Error(_)) {
        return reply.list().chunks(2).find(|pair| pair[0].text() == "num_docs").unwrap()[1].clone();
    }
    reply
}

fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Array(items) | Reply::Map(items) => {
            format!("[{}]", items.iter().map(shown).collect::<Vec<_>>().join(" "))
        }
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        other => format!("{other:?}"),
    }
}

fn pick<'a>(rng: &mut Rng, choices: &[&'a str]) -> &'a str {
    choices[rng.index(choices.len())]
}

fn text(rng: &mut Rng) -> String {
    (0..=rng.below(4)).map(|_| pick(rng, &WORDS)).collect::<Vec<_>>().join("·")
}

/// Returns two floats whose bytes are letters. There are few different ones, so that distances are often equal.
fn vector(rng: &mut Rng) -> String {
    format!("aa{}Aaa{}A", pick(rng, &["a", "f", "k", "p", "z"]), pick(rng, &["a", "h", "q"]))
}

fn write(rng: &mut Rng) -> String {
    let (tag, number) = (rng.below(TAGS), rng.below(12));
    match rng.below(10) {
        0 => format!("DEL d:{{{tag}}}{number}"),
        1 => format!("HDEL d:{{{tag}}}{number} {}", pick(rng, &["t", "n", "g"])),
        2 | 3 => {
            let (time, value) = (1 + rng.below(20), rng.below(100));
            format!("TS.ADD s:{{{tag}}} {time} {value} ON_DUPLICATE LAST LABELS all 1 group {}", tag % 3)
        }
        _ => {
            let fields = format!("t {} b {} g {}", text(rng), text(rng), pick(rng, &WORDS));
            format!("HSET d:{{{tag}}}{number} {fields} n {} v {}", rng.below(50), vector(rng))
        }
    }
}

fn condition(rng: &mut Rng, depth: u32) -> String {
    let (word, other) = (pick(rng, &WORDS), pick(rng, &WORDS));
    match rng.below(if depth == 0 { 8 } else { 12 }) {
        0 | 1 => word.to_owned(),
        2 => format!("@t:{word}"),
        3 => format!("{}{}*", pick(rng, &["", "@b:"]), &word[..2]),
        4 => format!("%{word}%"),
        5 => format!("@g:{{{word}|{}*}}", &other[..2]),
        6 => format!("@n:[{}·+inf]", rng.below(50)),
        7 => format!("\"{word}·{other}\""),
        8 | 9 => format!("({}|{})", condition(rng, depth - 1), condition(rng, depth - 1)),
        _ => format!("({}·{}{})", condition(rng, depth - 1), pick(rng, &["", "-", "~"]), condition(rng, depth - 1)),
    }
}

fn hybrid_query(rng: &mut Rng) -> String {
    let text = if rng.below(8) == 0 { "*".to_owned() } else { condition(rng, 2) };
    let scorer = pick(rng, &SCORERS);
    let method = match rng.below(4) {
        0 => String::new(),
        1 => format!(" RANGE 2 RADIUS 0.{}", rng.below(10)),
        _ => format!(" KNN 2 K {}", 1 + rng.below(40)),
    };
    let filter = if rng.below(2) == 0 { String::new() } else { format!(" FILTER {}", condition(rng, 1)) };
    let combine = pick(rng, &["RRF 2", "RRF 4 CONSTANT 1.5", "LINEAR 2", "LINEAR 6 ALPHA 0.8 BETA 0.2"]);
    let steps = [
        "LIMIT 0 10",
        "NOSORT",
        "LOAD * LIMIT 3 20",
        "LOAD 3 @__key @__score @b FILTER exists(@n)&&@n>20 LIMIT 1 5",
        "APPLY case(exists(@near),@near,0)+@__score AS sum SORTBY 2 @sum ASC",
        "SORTBY 4 @t DESC @n ASC LIMIT 0 30",
        "GROUPBY 1 @g REDUCE SUM 1 @__score REDUCE TOLIST 1 @__key REDUCE FIRST_VALUE 1 @n",
    ];
    let (window, steps, vector) = (1 + rng.below(50), pick(rng, &steps), vector(rng));
    format!(
        "FT.HYBRID i SEARCH {text} SCORER {scorer} YIELD_SCORE_AS text VSIM @v $q{method}{filter} YIELD_SCORE_AS near \
         COMBINE {combine} WINDOW {window} {steps} PARAMS 2 q {vector}"
    )
}

fn query(rng: &mut Rng) -> String {
    if rng.below(8) == 0 {
        return hybrid_query(rng);
    }
    let filter = if rng.below(4) == 0 { "*".to_owned() } else { format!("({})", condition(rng, 2)) };
    let (text, parameters) = match rng.below(5) {
        0 => (format!("{filter}=>[KNN·{}·@v·$q·AS·d]", 1 + rng.below(30)), format!(" PARAMS 2 q {}", vector(rng))),
        _ => (filter, String::new()),
    };
    let scorer = pick(rng, &SCORERS);
    let tail = format!(" SCORER {scorer}{parameters} DIALECT 2");
    let page = format!("LIMIT {} {}", pick(rng, &["0", "0", "3", "70"]), pick(rng, &["0", "5", "10", "500"]));
    match rng.below(10) {
        0..=4 => {
            let order = pick(rng, &["", "", " SORTBY n DESC", " SORTBY t WITHSORTKEYS", " SORTBY b DESC"]);
            let contents = pick(rng, &["", " NOCONTENT", " RETURN 2 n t", " RETURN 1 b HIGHLIGHT"]);
            format!("FT.SEARCH i {text} WITHSCORES {page}{order}{contents}{tail}")
        }
        5..=8 => {
            let steps = [
                "GROUPBY 1 @g REDUCE COUNT 0 REDUCE SUM 1 @n REDUCE AVG 1 @n REDUCE MIN 1 @n REDUCE MAX 1 @n",
                "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @t REDUCE QUANTILE 2 @n 0.3 REDUCE RANDOM_SAMPLE 2 @n 0",
                // The last digits of a standard deviation depend on the order of the rows.
                "GROUPBY 1 @g REDUCE STDDEV 1 @n AS s APPLY floor(@s*1000+0.371) AS s SORTBY 2 @s DESC MAX 5",
                "GROUPBY 1 @n REDUCE TOLIST 1 @g REDUCE FIRST_VALUE 3 @t BY @g",
                "FILTER exists(@n) APPLY @n%7 AS r GROUPBY 1 @r REDUCE COUNT 0 AS c GROUPBY 1 @c REDUCE COUNT 0",
                "ADDSCORES LOAD 1 @b SORTBY 4 @__score DESC @n ASC LIMIT 2 9",
                "LOAD * LIMIT 4 6 SORTBY 1 @n",
                "ADDSCORES LOAD 1 @__key FILTER exists(@g) APPLY matched_terms() AS m",
                "ADDSCORES LOAD 2 @__key @t FILTER exists(@n) LIMIT 3 60 WITHCURSOR COUNT 25",
                "LOAD 1 @b SORTBY 1 @n MAX 40 WITHCURSOR COUNT 15",
            ];
            format!("FT.AGGREGATE i {text} {}{tail}", pick(rng, &steps))
        }
        _ => {
            let others = [
                "FT.INFO i",
                "FT.TAGVALS i g",
                "TS.QUERYINDEX all=1",
                "TS.MGET WITHLABELS FILTER group=1",
                "TS.MREVRANGE - + COUNT 3 FILTER all=1 group!=0",
                "TS.MRANGE - + WITHLABELS COUNT 4 AGGREGATION max 3 FILTER all=1 GROUPBY group REDUCE avg",
            ];
            pick(rng, &others).to_owned()
        }
    }
}

/// Sends a random query to a random node. Returns the node's error, and panics if it gives a wrong answer.
fn compare(cluster: &Cluster, single: &Server, rng: &mut Rng) -> Result<(), String> {
    compare_command(cluster, single, &query(rng), rng)
}

/// Like `compare`, for a given query.
fn compare_command(cluster: &Cluster, single: &Server, command: &str, rng: &mut Rng) -> Result<(), String> {
    let nodes: Vec<_> = cluster.running().collect();
    let mut clients = [single.client(), nodes[rng.index(nodes.len())].client()];
    if rng.below(3) == 0 {
        clients.iter_mut().for_each(|client| _ = client.call(&["HELLO", "3"]));
    }
    match clients.map(|mut client| answer(&mut client, command)) {
        [Reply::Error(error), _] => panic!("{command}: {error}"),
        [_, Reply::Error(error)] => return Err(format!("{command}: {error}")),
        [expected, actual] => assert!(actual == expected, "{command}\n{}\n{}", shown(&expected), shown(&actual)),
    }
    Ok(())
}

impl Model {
    /// Forms three masters, of which the first has the replica 3, and fills them. `REDSTART_SEED` overrides `seed`.
    fn new(seed: u64) -> Model {
        Model::of(form_with(3, 1, LONG_TIMEOUT, OPTIONS), seed)
    }

    fn of(cluster: Cluster, seed: u64) -> Model {
        let single = Server::with_config(&OPTIONS.replace("--", "\n"));
        let seed = first_seed(seed);
        let mut model = Model { cluster, single, rng: Rng::new(seed) };
        call(&mut model.single.client(), CREATE);
        model.cluster[1].ok(CREATE);
        model.write(400);
        model
    }

    fn write(&mut self, count: usize) {
        let mut single = self.single.client();
        let mut clients: Vec<_> = self.cluster.running().map(|node| (node.address(), node.client())).collect();
        for command in (0..count).map(|_| write(&mut self.rng)) {
            let mut reply = call(&mut clients[0].1, &command);
            while let Reply::Error(redirect) = &reply {
                let target = clients.iter_mut().find(|(address, _)| redirect.ends_with(&**address));
                let (_, client) = target.unwrap_or_else(|| panic!("{command}: {redirect}"));
                client.call(&["ASKING"]);
                reply = call(client, &command);
            }
            assert_eq!(reply, call(&mut single, &command), "{command}");
        }
    }

    /// Waits until every node answers, and then requires equal answers without errors.
    fn assert_equal(&mut self, queries: usize) {
        let answers = |node: &crate::fixtures::nodes::Node| !matches!(node.run("FT.INFO i"), Reply::Error(_));
        self.cluster.wait("every node answers", || self.cluster.running().all(answers));
        (0..queries).for_each(|_| compare(&self.cluster, &self.single, &mut self.rng).unwrap());
    }

    /// Requires equal answers or errors while `administer` runs. Returns the errors.
    fn compare_during(&mut self, administer: impl FnOnce(&Cluster) + Send) -> Vec<String> {
        let Model { cluster, single, rng } = self;
        thread::scope(|scope| {
            let (administrator, mut errors) = (scope.spawn(|| administer(cluster)), Vec::new());
            while !administrator.is_finished() {
                errors.extend(compare(cluster, single, rng).err());
            }
            errors
        })
    }
}

/// Returns the slots of the hash tags that the master at `index` owns.
fn used_slots(cluster: &Cluster, index: usize) -> Vec<u16> {
    let (id, slots) = (cluster[index].id(), (0..TAGS).map(|tag| slot_of(&tag.to_string())));
    slots.filter(|slot| cluster[index].owner_of(*slot).as_ref() == Some(&id)).collect()
}

fn keys_in(cluster: &Cluster, index: usize, slot: u16) -> Vec<String> {
    cluster[index].run(&format!("CLUSTER GETKEYSINSLOT {slot} 100")).list().iter().map(Reply::text).collect()
}

#[test]
#[ignore = "slow"]
fn cluster_answers_like_a_single_server_while_slots_move() {
    let mut model = Model::new(1);
    model.assert_equal(250);

    let half_moved = used_slots(&model.cluster, 0)[0];
    let (source, target) = (&model.cluster[0], &model.cluster[1]);
    open_slot(half_moved, source, target);
    keys_in(&model.cluster, 0, half_moved).iter().step_by(2).for_each(|key| migrate(key, source, target));
    model.write(100);
    model.assert_equal(100);

    let errors = model.compare_during(|cluster| {
        for slot in used_slots(cluster, 0) {
            open_slot(slot, &cluster[0], &cluster[1]);
            keys_in(cluster, 0, slot).iter().for_each(|key| migrate(key, &cluster[0], &cluster[1]));
            close_slot(slot, &cluster[0], &cluster[1]);
        }
        for slot in used_slots(cluster, 2).into_iter().take(3) {
            let target = cluster[0].id();
            cluster[2].ok(&format!("CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {target}"));
            cluster.wait("the slot has moved", || cluster[2].owner_of(slot).as_ref() == Some(&target));
        }
    });
    assert_eq!(errors, Vec::<String>::new());
    model.write(100);
    model.assert_equal(100);
}

#[test]
#[ignore = "slow"]
fn cluster_answers_like_a_single_server_or_fails_during_failovers() {
    let mut model = Model::new(2);
    model.cluster.wait_replicated(0, 3);
    model.compare_during(|cluster| cluster.fail_over(0, 3));
    model.assert_equal(50);
    model.write(100);
    model.cluster.wait_replicated(3, 0);

    model.cluster[3].kill();
    assert!((0..20).all(|_| compare(&model.cluster, &model.single, &mut model.rng).is_err()));
    model.compare_during(|cluster| {
        cluster[0].ok("CLUSTER FAILOVER TAKEOVER");
        cluster.wait("the cluster accepts writes", || cluster.is_writable());
    });
    model.assert_equal(100);
}

#[test]
#[ignore = "slow"]
fn hybrid_queries_on_two_masters_with_replicas_answer_like_a_single_server() {
    let mut model = Model::of(form_with(2, 2, LONG_TIMEOUT, OPTIONS), 3);
    model.assert_equal(0);
    for _ in 0..5 {
        for _ in 0..100 {
            let command = hybrid_query(&mut model.rng);
            compare_command(&model.cluster, &model.single, &command, &mut model.rng).unwrap();
        }
        model.write(40);
    }
}
