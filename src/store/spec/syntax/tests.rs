//! Tests of the syntax parser.
//!
//! Expected trees are written as `TOKEN name:type#key@since{flags}(parts)`. `server::commands::specs` checks the syntax strings
//! of all commands.

use super::*;
use crate::spec::KeySpec;

fn format_tree(arguments: &[Argument]) -> String {
    let one = |a: &Argument| {
        let token = a.token.map_or(String::new(), |token| format!("{token:?} "));
        let key = a.key_spec.map_or(String::new(), |index| format!("#{index}"));
        let since = a.since.map_or(String::new(), |since| format!("@{since}"));
        let flags: Vec<&str> = a.flags().collect();
        let flags = if flags.is_empty() { String::new() } else { format!("{{{}}}", flags.join(",")) };
        let parts = if a.arguments.is_empty() { String::new() } else { format!("({})", format_tree(&a.arguments)) };
        let since = a.deprecated_since.map_or(since.clone(), |release| format!("{since}!{release}"));
        format!("{token}{}:{}{key}{since}{flags}{parts}", a.name, a.kind.name())
    };
    arguments.iter().map(one).collect::<Vec<_>>().join(" ")
}

fn tree(syntax: &'static str, keys: &[KeySpec]) -> String {
    let spec = Spec { name: "name", syntax, keys: keys.to_vec().leak(), ..Spec::BASE };
    try_parse(&spec).map_or_else(|error| format!("error: {error}"), |arguments| format_tree(&arguments))
}

const FIRST: &[KeySpec] = &[KeySpec::one(1, KeyFlags::RO)];

#[test]
fn syntax_infers_types_from_names_and_keys_from_positions() {
    assert_eq!(tree("key offset value", FIRST), "key:key#0 offset:integer value:string");
    assert_eq!(tree("key", &[]), "key:string");
    assert_eq!(
        tree("source destination index1", &[FIRST[0], KeySpec::one(2, KeyFlags::OW)]),
        "source:key#0 destination:key#1 index1:integer"
    );
    assert_eq!(tree("key1 key2", &[KeySpec::range(1, 1, 1, KeyFlags::RO)]), "key1:key#0 key2:key#0");
    assert_eq!(
        tree("at unix-time-seconds increment:double ip:port!2.8.12", &[]),
        "at:string unix-time-seconds:unix-time increment:double ip:port:string!2.8.12"
    );
    assert_eq!(
        tree("destination numkeys key [key ...]", &[FIRST[0], KeySpec::numkeys(2, KeyFlags::RO)]),
        "destination:key#0 numkeys:integer key:key#1{multiple}"
    );
}

#[test]
fn syntax_ellipsis_repeats_preceding_items() {
    assert_eq!(
        tree("key value [key value ...]", &[KeySpec::range(1, -1, 2, KeyFlags::OW)]),
        "key_value:block{multiple}(key:key#0 value:string)"
    );
    assert_eq!(tree("a [b [b ...]]", &[]), "a:string b:string{optional,multiple}");
    assert_eq!(
        tree("[GET pattern [GET pattern ...]]", &[]),
        "\"GET\" pattern:pattern{optional,multiple,multiple_token}"
    );
    assert_eq!(tree("[WEIGHTS weight ...]", &[]), "\"WEIGHTS\" weight:integer{optional,multiple}");
}

#[test]
fn syntax_token_attaches_to_following_argument() {
    assert_eq!(
        tree("[LIMIT offset count] REV x [FULL [COUNT count]]", &[]),
        "\"LIMIT\" offset_count:block{optional}(offset:integer count:integer) \"REV\" x:string \
         \"FULL\" full:block{optional}(\"COUNT\" count:integer{optional})"
    );
    assert_eq!(
        tree("[COUNT count@6.2.0] [ALPHA:sorting]", &[]),
        "\"COUNT\" count:integer@6.2.0{optional} \"ALPHA\" sorting:pure-token{optional}"
    );
    assert_eq!(
        tree("<host port|(NO ONE):no-one>:args", &[]),
        "args:oneof(host_port:block(host:string port:integer) no-one:block(\"NO\" no:pure-token \"ONE\" one:pure-token))"
    );
    assert_eq!(
        tree("[(COUNT count [ANY]):count]", &[]),
        "count:block{optional}(\"COUNT\" count:integer \"ANY\" any:pure-token{optional})"
    );
}

#[test]
fn syntax_names_groups_by_annotation_convention_or_contents() {
    assert_eq!(
        tree("[<NX|XX>@2.6.12] <LEFT|RIGHT>:wherefrom <HARD|SOFT>", &[]),
        "condition:oneof@2.6.12{optional}(\"NX\" nx:pure-token \"XX\" xx:pure-token) \
         wherefrom:oneof(\"LEFT\" left:pure-token \"RIGHT\" right:pure-token) \
         hard_soft:oneof(\"HARD\" hard:pure-token \"SOFT\" soft:pure-token)"
    );
    assert_eq!(
        tree("<*:auto_id|id> <=:equal|~:approximately>:operator <key|\"\":empty_string>", &[]),
        "auto_id_id:oneof(\"*\" auto_id:pure-token id:string) \
         operator:oneof(\"=\" equal:pure-token \"~\" approximately:pure-token) \
         key_empty_string:oneof(key:string \"\" empty_string:pure-token)"
    );
}

#[test]
fn syntax_marks_keys_by_keyword_and_annotation() {
    const STREAMS: &[KeySpec] = &[KeySpec {
        begin: Begin::Keyword { word: "STREAMS", from: 1 },
        find: Find::Range { last: -1, step: 1, limit: 2 },
        flags: KeyFlags::RO,
    }];
    assert_eq!(
        tree("[BLOCK milliseconds] STREAMS (key [key ...] id [id ...]):streams", STREAMS),
        "\"BLOCK\" milliseconds:integer{optional} \"STREAMS\" streams:block(key:key#0{multiple} id:string{multiple})"
    );
    assert_eq!(
        tree("key [BY pattern#1] [STORE destination:key#2]", FIRST),
        "key:key#0 \"BY\" pattern:pattern#1{optional} \"STORE\" destination:key#2{optional}"
    );
}

#[test]
fn syntax_rejects_malformed_strings() {
    for line in ["[a", "a]", "<a|b", "a|b", "[]", "<|a>", "...", "a#x", "(a]"] {
        assert!(tree(line, &[]).starts_with("error: "), "{line}: {}", tree(line, &[]));
    }
}
