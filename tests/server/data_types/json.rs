//! The JSON.* commands. The paths and the representation of documents have unit tests in `src/modules/json/`.

use crate::harness::{Client, Reply, Server, TempDir, bulk, encode_request, status, wait_until};

/// Formats a reply on one line: `+OK`, `-ERR ...`, `:1`, `,1.5`, `nil`, the text of a bulk string, or `(a b)` for an array.
fn render(reply: &Reply) -> String {
    match reply {
        Reply::Status(text) => format!("+{text}"),
        Reply::Error(text) => format!("-{text}"),
        Reply::Int(value) => format!(":{value}"),
        Reply::Other(kind, text) => format!("{kind}{text}"),
        Reply::Nil => "nil".to_string(),
        Reply::Bulk(_) => reply.text(),
        _ => format!("({})", reply.list().iter().map(render).collect::<Vec<_>>().join(" ")),
    }
}

/// Runs lines of the form `COMMAND ARGUMENTS => REPLY`. An expected error has to match only the start of the message.
#[track_caller]
fn check(client: &mut Client, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" => ").unwrap();
        let actual = render(&client.call(&command.split(' ').collect::<Vec<_>>()));
        let is_expected = actual == expected || (expected.starts_with('-') && actual.starts_with(expected));
        assert!(is_expected, "{line:.300}\ngot {actual:.300}");
    }
}

#[track_caller]
fn check_on_new_server(script: &str) {
    check(&mut Server::start().client(), script);
}

fn nested_arrays(depth: usize) -> String {
    format!("{}1{}", "[".repeat(depth), "]".repeat(depth))
}

fn wide_object(members: usize) -> String {
    format!("{{{}}}", (0..members).map(|i| format!("\"m{i}\":{i}")).collect::<Vec<_>>().join(","))
}

#[test]
fn json_set_creates_replaces_and_adds_members() {
    check_on_new_server(
        r#"
        JSON.SET k $.a 1 => -ERR new objects must be created at the root
        JSON.SET k $ 1 XX => nil
        JSON.SET k $ {"a":1,"b":[{"a":2},3]} NX => +OK
        JSON.SET k . 1 NX => nil
        TYPE k => +ReJSON-RL
        JSON.SET k $.a 2 NX => nil
        JSON.SET k $.c 2 XX => nil
        JSON.SET k $.x.y 2 => nil
        JSON.SET k $.a.y 2 => nil
        JSON.SET k $.b[2] 2 => -ERR array index out of range
        JSON.SET k $..x 2 => -ERR wrong static path
        JSON.SET k $.a 2 NX XX => -ERR syntax error
        JSON.SET k $.a {x => -ERR key must be a string at line 1 column 2
        JSON.SET k $..a {"a":2.0} => +OK
        JSON.SET k $..a true => +OK
        JSON.SET k c [0.33333333,1] FPHA fp16 => +OK
        JSON.SET k c [1e9] FPHA FP16 => -ERR value out of range for F16
        JSON.GET k => {"a":true,"b":[{"a":true},3],"c":[0.3333,1.0]}
        SET string 1 => +OK
        JSON.SET string $ 1 => -WRONGTYPE
        GET k => -WRONGTYPE
        "#,
    );
}

#[test]
fn json_get_replies_by_path_syntax_and_formats_text() {
    check_on_new_server(
        r#"
        JSON.SET k $ {"a":1,"b":{"a":[2.5,"s",null,true,{}]}} => +OK
        JSON.GET missing => nil
        JSON.GET k $.a => [1]
        JSON.GET k ..a => 1
        JSON.GET k $.x => []
        JSON.GET k .x => -ERR Path does not exist
        JSON.GET k $[ => -ERR invalid path
        JSON.GET k b.a[0] a a => {"b.a[0]":2.5,"a":1}
        JSON.GET k a x => -ERR Path does not exist
        JSON.GET k a $.x NOESCAPE => {"a":[1],"$.x":[]}
        JSON.GET k INDENT _ NEWLINE | SPACE ~ b => {|_"a":~[|__2.5,|__"s",|__null,|__true,|__{}|_]|}
        SET string 1 => +OK
        JSON.MGET k missing string $.a => ([1] nil nil)
        JSON.MGET k .x => (nil)
        JSON.RESP k b => (+{ a (+[ 2.5 s nil +true (+{)))
        JSON.TYPE k $.b.a[*] => (number string null boolean object)
        JSON.TYPE k a => integer
        JSON.TYPE k x => nil
        JSON.OBJKEYS k => (a b)
        JSON.OBJKEYS k $.* => (nil (a))
        JSON.OBJLEN k $.* => (nil :1)
        JSON.OBJLEN k x => nil
        JSON.OBJLEN k a => -WRONGTYPE
        JSON.ARRLEN k $..a => (nil :5)
        JSON.ARRLEN k a => -ERR Path does not exist or not an array
        JSON.STRLEN k b.a[1] => :1
        JSON.STRLEN missing => nil
        JSON.STRLEN missing $ => -ERR could not perform this operation
        JSON.DEBUG MEMORY k $.a => (:1)
        JSON.DEBUG MEMORY missing => :0
        "#,
    );
}

#[test]
fn json_replies_differ_in_resp3_for_types_and_numbers() {
    let server = Server::start();
    let mut client = server.client();
    client.call(&["HELLO", "3"]);
    check(
        &mut client,
        r#"
        JSON.SET k $ {"a":1,"b":1.5,"c":"s"} => +OK
        JSON.TYPE k a => (integer)
        JSON.TYPE k $.a => ((integer))
        JSON.TYPE missing => (nil)
        JSON.NUMINCRBY k $.* 1 => (:2 ,2.5 nil)
        JSON.NUMINCRBY k a 1 => (:3)
        JSON.NUMINCRBY k x 1 => ()
        JSON.RESP k b => ,2.5
        "#,
    );
}

#[test]
fn json_scalar_commands_update_every_suitable_match() {
    check_on_new_server(
        r#"
        JSON.SET k $ [2,1.5,"a",true,"b",false] => +OK
        JSON.NUMINCRBY k $[0,2,0] 1 => [3,null,4]
        JSON.NUMMULTBY k [*] 2 => 3.0
        JSON.NUMPOWBY k $[0] 2 => [64]
        JSON.NUMINCRBY k [2] 1 => -ERR Path does not exist or does not contains a number
        JSON.NUMINCRBY k [0] "1" => -ERR bad input number
        JSON.NUMPOWBY k $[*] 11 => -ERR numeric overflow
        JSON.NUMMULTBY k $[*] 1e307 => -ERR result is not a number
        JSON.NUMINCRBY missing $ 1 => -ERR could not perform this operation
        JSON.TOGGLE k $[2:] => (nil :0 nil :1)
        JSON.TOGGLE k [3] => true
        JSON.STRAPPEND k $[1:3] "é" => (nil :3)
        JSON.STRAPPEND k [4] 1 => -WRONGTYPE
        JSON.STRAPPEND k "x" => -ERR Path does not exist or not a string
        JSON.GET k => [64,3.0,"aé",true,"b",true]
        "#,
    );
}

#[test]
fn json_array_commands_handle_indexes_and_nested_matches() {
    check_on_new_server(
        r#"
        JSON.SET k $ {"a":[[1],2],"b":0} => +OK
        JSON.ARRINSERT k $..* 0 0 => (:3 nil :2 nil nil)
        JSON.ARRINSERT k $..* 3 9 => -ERR index out of bounds
        JSON.ARRINSERT k a -1 1.0 1 => :5
        JSON.ARRAPPEND k $.* {"x":1} => (:6 nil)
        JSON.ARRAPPEND k b 1 => -ERR Path does not exist or not an array
        JSON.GET k a => [0,[0,1],1.0,1,2,{"x":1}]
        JSON.ARRINDEX k a 1 => :3
        JSON.ARRINDEX k $.* {"x":1} -2 0 => (:5 nil)
        JSON.ARRINDEX k a 2 0 -2 => :-1
        JSON.ARRPOP k a => {"x":1}
        JSON.ARRPOP k $.* -99 => (0 nil)
        JSON.ARRTRIM k a 1 -2 => :2
        JSON.GET k a => [1.0,1]
        JSON.ARRTRIM k $.a 2 9 => (:0)
        JSON.ARRPOP k a => nil
        "#,
    );
}

#[test]
fn json_del_clear_and_merge_remove_values() {
    check_on_new_server(
        r#"
        JSON.SET k $ {"a":{"a":1},"b":[1,2,3],"c":"s","d":4,"e":0} => +OK
        JSON.DEL k $..a => :1
        JSON.FORGET k $.b[0,2,0] => :2
        JSON.DEL k x => :0
        JSON.GET k => {"e":0,"b":[2],"c":"s","d":4}
        JSON.CLEAR k $..* => :2
        JSON.MERGE k $ {"c":null,"e":{"x":null,"y":[null]}} => +OK
        JSON.MERGE k $.f 1 => +OK
        JSON.MERGE k $.x.y 1 => nil
        JSON.GET k => {"e":{"y":[null]},"b":[],"d":0,"f":1}
        JSON.DEL k $.* => :4
        EXISTS k => :0
        JSON.MERGE k $ {} => +OK
        JSON.DEL k $.* => :0
        JSON.DEL k => :1
        JSON.DEL k => :0
        "#,
    );
}

#[test]
fn json_mset_applies_all_assignments_in_order_or_none() {
    check_on_new_server(
        r#"
        JSON.MSET a $ {} a $.x {} b $ [1] a $.x.y 1 a $.no.no 1 => +OK
        SET string 1 => +OK
        JSON.MSET a $.x 2 a $.z 3 c $ 1 a $.x[0] 1 => -ERR array index out of range
        JSON.MSET a $ 2 b $[0] 2 string $ 1 => -WRONGTYPE
        JSON.MSET a $ 2 c $.x 1 => -ERR new objects must be created at the root
        JSON.MSET a $ 2 b $ } => -ERR expected value
        JSON.MSET a $ 2 b => -ERR wrong number of arguments
        JSON.MGET a b c . => ({"x":{"y":1}} [1] nil)
        "#,
    );
}

#[test]
fn json_writes_keep_the_ttl_and_notify_only_when_they_change_something() {
    let server = Server::with_config("notify-keyspace-events Kd\n");
    let (mut client, mut subscriber) = (server.client(), server.client());
    subscriber.call(&["SUBSCRIBE", "__keyspace@0__:k"]);
    let large = wide_object(1000);
    check(
        &mut client,
        &format!(
            r#"
            JSON.SET k $ 1 => +OK
            EXPIREAT k 9999999999 => :1
            JSON.SET k $ {large} => +OK
            JSON.MSET k $ {{"a":[],"n":1}} => +OK
            WATCH k => +OK
            JSON.SET k $.n 2 NX => nil
            JSON.ARRPOP k a => nil
            JSON.TOGGLE k $.n => (nil)
            JSON.DEL k x => :0
            JSON.MSET k $.n 2 other $.x 1 => -ERR
            MULTI => +OK
            JSON.NUMINCRBY k n 1 => +QUEUED
            EXEC => (2)
            WATCH k => +OK
            JSON.ARRAPPEND k a {large} => :1
            MULTI => +OK
            EXEC => nil
            JSON.MERGE k $ {{"a":null}} => +OK
            EXPIRETIME k => :9999999999
            JSON.FORGET k n => :1
            "#
        ),
    );
    for event in ["set", "set", "mset", "numincrby", "arrappend", "merge", "del"] {
        assert_eq!(subscriber.reply().list()[2], bulk(&format!("json.{event}")));
    }
}

#[test]
fn json_updates_cannot_exceed_the_depth_that_can_be_loaded() {
    let server = Server::with_config("enable-debug-command yes\n");
    let [fits, too_deep] = [125, 126].map(nested_arrays);
    check(
        &mut server.client(),
        &format!(
            r#"
            JSON.SET k $ [[{too_deep}]] => -ERR recursion limit exceeded
            JSON.SET k $ {{"a":[1],"b":{{}}}} => +OK
            JSON.SET k $.a[0] {too_deep} => -ERR recursion limit exceeded
            JSON.SET k $.*.* {too_deep} => -ERR recursion limit exceeded
            JSON.MSET k $.c [1] k $.c[0] {too_deep} => -ERR recursion limit exceeded
            JSON.MERGE k $.b {{"x":{too_deep}}} => -ERR recursion limit exceeded
            JSON.ARRAPPEND k $.a 1 {too_deep} => -ERR recursion limit exceeded
            JSON.ARRAPPEND k $.a {fits} => (:2)
            JSON.SET k $.b.x {fits} => +OK
            DEBUG RELOAD => +OK
            JSON.GET k => {{"a":[1,{fits}],"b":{{"x":{fits}}}}}
            EVAL return#redis.call('JSON.RESP','k') 0 => :5
            "#
        ),
    );
}

#[test]
#[ignore = "slow"]
fn json_commands_fail_without_changes_when_a_path_explodes() {
    let server = Server::start();
    let (deep, long) = (nested_arrays(127), "x".repeat(1 << 20));
    let zeros = format!("[0{}]", ",0".repeat(999));
    let repeats = format!("$[0{}]", ",0".repeat(999));
    let keys = "text ".repeat(120);
    check(
        &mut server.client(),
        &format!(
            r#"
            JSON.MSET deep $ {deep} zeros $ {zeros} text $ [{{"{long}":1}}] => +OK
            JSON.TYPE deep $..*..*..*..*..* => -ERR the path has too many matches
            JSON.DEL deep $..*..*..*..*..* => -ERR the path takes too many steps
            JSON.GET deep INDENT {long} => -ERR the reply would be too large
            JSON.RESP text {repeats} => -ERR the reply would be too large
            JSON.OBJKEYS text {repeats} => -ERR the reply would be too large
            JSON.MGET {keys}$ => -ERR the reply would be too large
            JSON.SET zeros $[*] "{long}" => -ERR the value would be copied to too many matches
            CONFIG SET maxmemory 200mb => +OK
            JSON.SET zeros $[:230] "{long}" => -OOM
            JSON.MGET deep zeros . => ({deep} {zeros})
            "#
        ),
    );
}

#[test]
fn json_mget_compiles_a_regular_expression_once_for_all_keys() {
    let keys: Vec<String> = (0..200).map(|number| format!("user:{number}")).collect();
    let sets: String = keys.iter().map(|key| format!("JSON.SET {key} $ [\"Ann@x.org\",\"?\"] => +OK\n")).collect();
    let (keys, replies) = (keys.join(" "), [r#"["Ann@x.org"]"#; 200].join(" "));
    check_on_new_server(&format!(r"{sets}JSON.MGET {keys} $[?@=~'(?i)^[a-z]+@x\\.org'] => ({replies})"));
}

#[test]
#[ignore = "slow"]
fn json_commands_from_the_aof_have_no_work_limit() {
    // The path visits every chain of four values and then fails to find `x`, which takes more steps than a client has.
    let (deep, path) = (nested_arrays(110), "$[?@..*..*..*..x||@==0]");
    let set = format!("JSON.SET k $ [{deep},0,2]");
    let server = Server::start();
    check(&mut server.client(), &format!("{set} => +OK\nJSON.DEL k {path} => -ERR the path takes too many steps"));
    check(&mut start_with_aof(&format!("{set}\nJSON.DEL k {path}")).client(), "JSON.GET k $[1:] => [2]");
}

/// Starts a server whose AOF has one command for each line of `commands`. `_` stands for a space within an argument.
fn start_with_aof(commands: &str) -> Server {
    let mut aof = Vec::new();
    for line in commands.trim().lines() {
        let words: Vec<String> = line.trim().split(' ').map(|word| word.replace('_', " ")).collect();
        aof.extend(encode_request(&words.iter().map(String::as_str).collect::<Vec<_>>()));
    }
    let dir = TempDir::new();
    std::fs::write(dir.join("appendonly.aof"), aof).unwrap();
    Server::in_dir(dir, "appendonly yes\n")
}

#[test]
fn json_commands_from_the_aof_may_use_the_lenient_syntax_of_redisjson() {
    let server = start_with_aof(
        r#"
        JSON.SET k $ {"l":[1,2,3,4,5],"s":"a","n":9223372036854775807} FORMAT STRING
        JSON.MERGE k $.m 1 FORMAT STRING FORMAT JSON
        JSON.SET k $.m__ 2
        JSON.SET k $_ 3
        JSON.ARRPOP k $.l last
        JSON.ARRPOP k l_ 0 extra
        JSON.ARRPOP k FORMAT EXPAND $.l 1
        JSON.STRAPPEND k $.s "b" "extra"
        JSON.NUMINCRBY k $.n 1
        JSON.MSET a $ {"x":{"z":[1,2]}} b $ {"x":1}
        JSON.MSET a $.x {} a $.x.z[1] 5 a $.x.* 6 b $.x 7
        "#,
    );
    check(
        &mut server.client(),
        r#"
        JSON.GET k => {"l":[2,4],"s":"ab","n":-9223372036854775808,"m":2,"$":3}
        JSON.MGET a b .x => ({} 7)
        JSON.ARRPOP k $.l last => -ERR
        JSON.NUMINCRBY k $.n -1 => -ERR numeric overflow
        "#,
    );
    assert!(!server.log().contains("returned an error"), "{}", server.log());
}

#[test]
fn json_commands_from_the_aof_can_update_a_document_that_json_del_has_emptied() {
    let server = start_with_aof(
        r#"
        JSON.MSET set $ {"a":1} mset $ {"a":1} merge $ {"a":1} root $ [1] append $ [1] insert $ [1] gone $ [1]
        JSON.DEL set $.a
        JSON.SET set $.b 2
        JSON.DEL mset $.a
        JSON.MSET mset b 2
        JSON.DEL merge $.a
        JSON.MERGE merge $.b 2
        JSON.DEL root $[0]
        JSON.SET root $ 2 XX
        JSON.DEL append $[0]
        JSON.ARRAPPEND append $ 2
        JSON.DEL insert $[0]
        JSON.ARRINSERT insert . 0 2
        JSON.DEL gone $[0]
        "#,
    );
    check(
        &mut server.client(),
        r#"
        JSON.MGET set mset merge root append insert gone . => ({"b":2} {"b":2} {"b":2} 2 [2] [2] nil)
        JSON.ARRAPPEND gone $ 1 => -ERR could not perform this operation
        "#,
    );
}

#[test]
fn json_documents_are_the_same_on_a_replica_and_after_a_restart() {
    let config = "appendonly yes\naof-use-rdb-preamble no\nrepl-diskless-sync-delay 0\nenable-debug-command yes\n";
    let mut master = Server::with_config(config);
    let mut writer = master.client();
    assert_eq!(
        writer.call(&["JSON.MSET", "wide", "$", &wide_object(500), "small", "$", "{\"a\":[0.1]}"]),
        status("OK")
    );
    writer.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite has ended", || writer.info("aof_rewrite_in_progress") == "0");
    let replica = Server::with_config(&format!("replicaof 127.0.0.1 {}\nenable-debug-command yes\n", master.port));
    let mut reader = replica.client();
    wait_until("the link is up", || reader.info("master_link_status") == "up");
    check(
        &mut writer,
        r#"
        JSON.DEL wide $[?@<400] => :400
        JSON.MERGE wide $ {"m450":null,"new":{"b":true}} => +OK
        COPY wide copy => :1
        JSON.TOGGLE copy new.b => false
        JSON.NUMINCRBY small $..* 0.2 => [null,0.30000000000000004]
        JSON.SET last $ 1 => +OK
        "#,
    );
    wait_until("the writes have arrived", || reader.call(&["EXISTS", "last"]) == Reply::Int(1));
    let digest = writer.call(&["DEBUG", "DIGEST"]);
    assert_eq!(reader.call(&["DEBUG", "DIGEST"]), digest);
    master.stop();
    assert_eq!(Server::in_dir(master.into_dir(), config).client().call(&["DEBUG", "DIGEST"]), digest);
}

#[test]
fn json_small_document_takes_less_memory_than_its_text() {
    let server = Server::start();
    let mut client = server.client();
    let text = r#"{"id":123456,"name":"user654321","email":"user123456@example.com","active":true,"plan":"basic",
                   "created_at":"2026-01-02T10:00:00Z","visits":123,"tags":["a","b"]}"#
        .replace([' ', '\n'], "");
    client.call(&["JSON.SET", "document", "$", &text]);
    client.call(&["JSON.ARRAPPEND", "document", "$.tags", "1"]);
    client.call(&["SET", "a-string", &text]);
    let [Reply::Int(document), Reply::Int(string)] =
        ["document", "a-string"].map(|key| client.call(&["MEMORY", "USAGE", key]))
    else {
        panic!("both keys exist")
    };
    assert!(document < string, "{document} {string}");
}

#[test]
fn json_commands_check_every_key_against_the_acl() {
    check_on_new_server(
        r#"
        ACL SETUSER u on nopass +@json ~a => +OK
        AUTH u any => +OK
        JSON.SET a $ 1 => +OK
        JSON.MGET a . => (1)
        JSON.DEBUG MEMORY a => :1
        JSON.MGET a b . => -NOPERM
        JSON.MSET a $ 1 b $ 1 => -NOPERM
        JSON.DEBUG MEMORY b => -NOPERM
        "#,
    );
}

#[test]
fn json_error_names_a_byte_order_mark() {
    let server = Server::with_config("");
    for text in ["\u{feff}{}", "{\0}\0"] {
        let reply = format!("{:?}", server.client().call(&["JSON.SET", "key", "$", text]));
        assert!(reply.contains("byte order mark"), "{reply}");
    }
}
