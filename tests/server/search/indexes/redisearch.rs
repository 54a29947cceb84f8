//! Data of RediSearch loads, and queries give its answers.

use super::{CONFIG, call, found, index_info, start, try_call};
use crate::harness::{Reply, Server, TempDir, bulk, encode_request, status, wait_until};

const TEXT: u8 = 1;
const VECTOR: u8 = 16;

fn numbers(values: &[u8]) -> Vec<u8> {
    values.iter().flat_map(|value| [2, 0x40, *value]).collect()
}

fn text(value: &str) -> Vec<u8> {
    [&[5, value.len() as u8 + 1], value.as_bytes(), b"\0"].concat()
}

fn double(value: f64) -> Vec<u8> {
    [&[4], &value.to_le_bytes()[..]].concat()
}

fn module_id(name: &str, version: u64) -> Vec<u8> {
    let alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let id = name.chars().fold(0, |id, character| id << 6 | alphabet.find(character).unwrap() as u64);
    [&[0x81], &(id << 10 | version).to_be_bytes()[..]].concat()
}

/// An index with the one field `t`, in version 26 of `ft_index0`.
#[derive(Clone)]
struct SavedIndex {
    name: &'static str,
    /// The items of the field from its type on.
    field: Vec<u8>,
    key_type: &'static str,
    filter: &'static str,
    language: u8,
}

impl SavedIndex {
    fn named(name: &'static str) -> SavedIndex {
        let field = [numbers(&[TEXT, 0, 0, 0]), double(1.0)].concat();
        SavedIndex { name, field, key_type: "HASH", filter: "1", language: 0 }
    }

    fn items(&self) -> Vec<u8> {
        let schema = [text(self.name), numbers(&[0x53, 1]), text("t"), numbers(&[0]), self.field.clone()];
        let rule = [text(self.key_type), numbers(&[0, 1]), text(self.filter), numbers(&[0, 0, 0]), double(1.0)];
        [schema.concat(), rule.concat(), numbers(&[self.language, 0, 0, 0])].concat()
    }
}

fn start_with_file(name: &str, bytes: &[u8], config: &str) -> Server {
    let dir = TempDir::new();
    std::fs::write(dir.join(name), bytes).unwrap();
    Server::in_dir(dir, &format!("{CONFIG}{config}"))
}

fn start_with_records(records: &[u8]) -> Server {
    start_with_file("dump.rdb", &[b"REDIS0014", records, b"\xff", &[0; 8]].concat(), "")
}

/// Starts a server with these indexes, and the hash `d` whose field `t` is `running`.
fn start_with_indexes(indexes: &[SavedIndex]) -> Server {
    let items: Vec<u8> = indexes.iter().flat_map(SavedIndex::items).collect();
    let head = [vec![247], module_id("ft_index0", 26), vec![2, 1], numbers(&[indexes.len() as u8])].concat();
    start_with_records(&[&head[..], &items, b"\0\x04\x01d\x01\x01t\x07running"].concat())
}

#[test]
fn search_suggestions_of_version_2_load_and_are_saved_in_version_1() {
    let entry = |word, score, payload| [text(word), double(score), text(payload), numbers(&[0])].concat();
    let entries = [numbers(&[2]), entry("oak", 1.0, ""), entry("oat", 2.0, "grain")].concat();
    let server = start_with_records(&[b"\x07\x01s", &module_id("trietype0", 2)[..], &entries, b"\0"].concat());
    let client = &mut server.client();
    assert_eq!(
        call(client, "FT.SUGGET s oa WITHPAYLOADS").list(),
        [bulk("oat"), bulk("grain"), bulk("oak"), Reply::Nil]
    );
    call(client, "SAVE");
    let saved = std::fs::read(server.dir().join("dump.rdb")).unwrap();
    assert!(saved.windows(9).any(|bytes| bytes == module_id("trietype0", 1)));
}

#[test]
fn search_index_in_a_missing_language_loads_without_stemming() {
    for (language, warning) in [(29, "LANGUAGE tagalog"), (30, "LANGUAGE malay"), (200, "unknown language")] {
        let server = start_with_indexes(&[SavedIndex { language, ..SavedIndex::named("i") }]);
        let client = &mut server.client();
        assert!(server.log().contains(warning), "{}", server.log());
        for command in ["PING", "DEBUG RELOAD"] {
            call(client, command);
            assert_eq!([found(client, "running"), found(client, "run")], ["d", ""], "{language}");
        }
    }
    let create = "FT.CREATE i LANGUAGE elvish SCHEMA t TEXT";
    let aof = [create, "HSET d t running"].map(|line| encode_request(&line.split(' ').collect::<Vec<_>>()));
    let server = start_with_file("appendonly.aof", &aof.concat(), "appendonly yes\n");
    let client = &mut server.client();
    assert_eq!([found(client, "running"), found(client, "run")], ["d", ""]);
    call(client, "FT.DROPINDEX i");
    assert_eq!(try_call(client, create).text(), "Invalid language");
}

#[test]
fn search_index_with_an_unknown_part_is_skipped_and_the_keys_load() {
    let odd = SavedIndex::named("odd");
    let with_field = |items: &[u8]| SavedIndex { field: numbers(items), ..odd.clone() };
    let vector = |algorithm, element, metric| with_field(&[VECTOR, 0, 0, 8, algorithm, element, 2, metric, 0]);
    for (index, loaded) in [
        (SavedIndex { key_type: "ARRAY", ..odd.clone() }, &["i", "later"][..]),
        (SavedIndex { filter: "novel(@t)", ..odd.clone() }, &["i", "later"]),
        (vector(0, 50, 0), &["i", "later"]),
        (vector(0, 0, 50), &["i", "later"]),
        (vector(50, 0, 0), &["i"]),
        (with_field(&[64, 0, 0, 7]), &["i"]),
    ] {
        let server = start_with_indexes(&[SavedIndex::named("i"), index, SavedIndex::named("later")]);
        let client = &mut server.client();
        assert_eq!(call(client, "FT._LIST").list().iter().map(Reply::text).collect::<Vec<_>>(), loaded);
        assert_eq!(found(client, "run"), "d");
        let log = server.log();
        assert!(log.contains("Skipping the search index 'odd'") && log.contains("run FT.CREATE"), "{log}");
    }
}

#[test]
fn search_loaded_phonetic_field_matches_like_any_other() {
    let field = [numbers(&[TEXT, 8, 0, 0]), double(1.0)].concat();
    let server = start_with_indexes(&[SavedIndex { field, ..SavedIndex::named("i") }]);
    let client = &mut server.client();
    assert!(server.log().contains("uses PHONETIC"), "{}", server.log());
    assert_eq!([found(client, "running"), found(client, "@t:run"), found(client, "runing")], ["d", "d", ""]);
}

#[test]
fn search_indexall_survives_a_snapshot_and_an_aof_rewrite() {
    let (server, client) = &mut start("appendonly yes\naof-use-rdb-preamble no\n");
    let is_saved_in = |version| {
        call(&mut server.client(), "SAVE");
        let saved = std::fs::read(server.dir().join("dump.rdb")).unwrap();
        saved.windows(9).any(|bytes| bytes == module_id("ft_index0", version))
    };
    call(client, "FT.CREATE other INDEXALL DISABLE SCHEMA t TEXT");
    assert!(is_saved_in(23));
    call(client, "FT.CREATE i INDEXALL ENABLE SCHEMA t TEXT; BGREWRITEAOF");
    wait_until("the AOF is rewritten", || client.info("aof_rewrite_in_progress") == "0");
    assert!(is_saved_in(24));
    for command in ["DEBUG LOADAOF", "DEBUG RELOAD"] {
        call(client, command);
        let definition = index_info(client, "index_definition");
        assert!(definition.list().ends_with(&[status("indexes_all"), status("true")]), "{command}: {definition:?}");
    }
}

#[test]
fn search_index_filter_continues_after_a_comparison_with_a_missing_field() {
    let (_server, client) = &mut start("");
    call(client, "HSET a gone 1 n 1; HSET b gone 0; HSET c n 2");
    for (filter, keys) in [
        ("!(@gone==1)", "b c"),
        ("!(1==@gone)", "b c"),
        ("@gone!=1", "b"),
        ("1!=@gone", "b"),
        ("@gone<1", "b"),
        ("@gone==1||@n>1", "a c"),
        ("@none||@n>1", "c"),
        ("!(@n&&@none)", "a b c"),
        ("!(@none==lower(@other))", "a b c"),
        ("case(@gone==1,0,1)", "b c"),
        ("!(case(1,@gone,0)==1)", "b c"),
        ("!@none", ""),
        ("!(@gone+1==2)", "b"),
        ("!(abs(@gone)==1)", "b"),
    ] {
        call(client, &format!("FT.CREATE i FILTER {filter} SCHEMA gone NUMERIC n NUMERIC"));
        assert_eq!(found(client, "*"), keys, "{filter}");
        call(client, "DEBUG RELOAD");
        assert_eq!(found(client, "*"), keys, "{filter}");
        call(client, "FT.DROPINDEX i");
    }
    call(client, "FT.CREATE i SCHEMA gone NUMERIC");
    assert_eq!(call(client, "FT.ADD i c 1 REPLACE IF !(@gone==1) FIELDS n 3"), status("NOADD"));
}

#[test]
fn search_score_adds_exact_tags_and_the_best_expansion() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i SCHEMA g TAG; HSET a g red; HSET b g red,tan; HSET c g red,tan,taupe");
    assert_eq!(found(client, "@g:{red|tan|taupe}"), "c b a");
    let mut score = |tags: &str| -> f64 {
        let reply = call(client, &format!("FT.SEARCH i @g:{{{tags}}} INKEYS 1 c NOCONTENT WITHSCORES DIALECT 2"));
        reply.list()[2].text().parse().unwrap()
    };
    assert_eq!(score("ta*"), score("taupe"));
    assert_eq!(score("red|ta*"), score("red") + score("taupe"));
    assert_eq!(score("tan|ta*"), score("tan") + score("taupe"));
}

#[test]
fn search_russian_stemming_treats_yo_as_ye() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i LANGUAGE russian SCHEMA t TEXT; HSET a t Ёлка; HSET b t ёлки; HSET c t елка");
    for word in ["ёлка", "ёлки", "елка"] {
        assert_eq!(found(client, word).split(' ').count(), 3, "{word}");
    }
    assert_eq!(found(client, "ёлка VERBATIM"), "a");
}

#[test]
fn search_knn_accepts_a_valid_shard_k_ratio() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i SCHEMA v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC L2; HSET a v aa; HSET b v zz");
    let query = |ratio| format!("*=>[KNN·1·@v·$q]=>{{$SHARD_K_RATIO:{ratio}}} PARAMS 2 q yy");
    assert_eq!(found(client, &query("0.5")), "b");
    for ratio in ["0", "1.5", "half"] {
        let reply = try_call(client, &format!("FT.SEARCH i {} DIALECT 2", query(ratio)));
        assert!(matches!(reply, Reply::Error(_)) && reply.text().contains("SHARD_K_RATIO"), "{reply:?}");
    }
}
