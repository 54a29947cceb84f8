//! Tests of the path parser and the evaluator.

use crate::json::tests::{parse, show};
use crate::json::{Budget, Path};

/// Returns the matches separated by spaces, or the error message.
fn select(document: &str, path: &str) -> Result<String, String> {
    let root = parse(document);
    let mut budget = Budget::for_document(root.as_ref().size());
    match Path::parse(path.as_bytes()).and_then(|path| path.select(root.as_ref(), &mut budget)) {
        Ok(matches) => Ok(matches.iter().map(|value| show(&value.to_node())).collect::<Vec<_>>().join(" ")),
        Err(error) => Err(String::from_utf8_lossy(&error.message()).into()),
    }
}

fn check(document: &str, cases: &[(&str, &str)]) {
    for (path, expected) in cases {
        assert_eq!(select(document, path).as_deref(), Ok(*expected), "{path}");
    }
}

#[test]
fn json_path_selects_names_indexes_slices_and_descendants() {
    let document = r#"{"a":[0,1,2,3,4],"b":{"a":5,"x-y:$":6,"é\n":7," s":8},"$c":9}"#;
    #[rustfmt::skip]
    check(document, &[
        ("$.b.a", "5"), (".b.a", "5"), ("b.a", "5"), ("['b'][\"a\"]", "5"), ("$.['b'] .a", "5"), ("$c", "9"),
        ("$.b.x-y:$", "6"), ("$.b['\\u00e9\\n']", "7"), ("$.b['\\u0020s']", "8"), ("$.b[' a']", "5"),
        ("$.missing.a", ""), ("$.a.a", ""), ("$.b[0]", ""), ("$.b.*", "5 6 7 8"), ("*.a", "5"),
        ("$.a[-1]", "4"), ("$.a[-9]", "0"), ("$.a[5]", ""), ("$.a[99999999999999999999]", ""),
        ("$.a[3,0,3]", "3 0 3"), ("$.a[1:3]", "1 2"), ("$.a[-2:]", "3 4"), ("$.a[::2]", "0 2 4"),
        ("$.a[::-2]", "4 2 0"), ("$.a[3:1:-1]", "3 2"), ("$.a[::0]", ""), ("$.a[1::99999999999999999999]", "1"),
        ("$..a", "[0,1,2,3,4] 5"), ("..[1]", "1"), ("$.a[ 4 , :1 ]", "4 0"),
    ]);
}

#[test]
fn json_path_filters_compare_combine_and_match() {
    let document = r#"[{"i":0,"n":1,"s":"Öl"},{"i":1,"n":2.0,"s":"ab\nc","l":[1,2]},{"i":2,"l":[1,2.0],"z":null}]"#;
    #[rustfmt::skip]
    check(document, &[
        ("$[?(@.n==2)].i", "1"), ("$[?@.n!=2].i", "0 2"), ("$[?@.n<=1e0].i", "0"), ("$[?@.s>'b'].i", "0"),
        ("$[?@.z].i", "2"), ("$[?!@.z].i", "0 1"), ("$[?@.z>=null].i", "2"), ("$[?@.x==@.y].i", ""),
        ("$[?@.l==$[1].l].i", "1 2"), ("$[?@.l[*]==1].i", ""), ("$[?@.l[?@>1]].i", "1 2"),
        ("$[?@.z||@.n&&@.l].i", "1 2"), ("$[?(@.z||@.n)&&!(@.l)].i", "0"), ("$[0][?@==1]", "1"),
        ("$[?@.s=~'(?i)^ö'].i", "0"), ("$[?@.s=~'('].i", ""), ("$[?@.n=~'1'].i", ""), ("$[?@.s=~$[0].s].i", "0"),
        ("$[?match(@.s,'\\\\p{Lu}.')].i", "0"), ("$[?match(@.s,'ab')].i", ""), ("$[?search(@.s,'ab')].i", "1"),
        ("$[?length(@.s)==2].i", "0"), ("$[?count(@.*)==3].i", "0 2"), ("$[?value(@..z)==null].i", "2"),
    ]);
}

#[test]
fn json_path_syntax_errors_are_reported() {
    #[rustfmt::skip]
    let paths = [
        "", "$.", "$..", "$...a", "$ ", "$[", "$[]", "$[1,]", "$[01]", "$[-]", "$['a]", "$['\\q']", "$['\\ud800']",
        "$.a b", "$[1:2:3:4]", "$[?]", "$[?(@.a]", "$[?@.a==]", "$[?@.a==1.]", "$[?length(@)]", "$[?length(@.*)>1]",
    ];
    for path in paths {
        assert!(select("{}", path).unwrap_err().starts_with("ERR invalid path: expected"), "{path}");
    }
    assert!(Path::parse(b"$.\xff").is_err());
}

#[test]
fn json_path_nesting_is_limited() {
    let deep = format!("{}1{}", "[".repeat(127), "]".repeat(127));
    let nested = |open: &str, close: &str, count| format!("$[?{}@{}]", open.repeat(count), close.repeat(count));
    assert_eq!(select("[1]", &nested("(", ")", 63)).as_deref(), Ok("1"));
    assert!(select(&deep, &nested("@[?", "]", 63)).is_ok());
    for (open, close) in [("(", ")"), ("!(", ")"), ("@[?", "]"), ("length(", ")")] {
        assert!(select("[1]", &nested(open, close, 100_000)).unwrap_err().contains("nested"));
    }
    assert_eq!(select(&deep, &format!("${}", "[*]".repeat(127))).as_deref(), Ok("1"));
    assert_eq!(select(&deep, &format!("${}", ".*".repeat(100_000))).as_deref(), Ok(""));
    for levels in [7, 126] {
        let restart = format!("${}[?", "..*".repeat(levels));
        assert!(select(&deep, &nested(&restart, "]", 63)).unwrap_err().contains("384 levels"));
    }
    assert!(select("[1]", &format!("$[?{}@]", "@&&".repeat(50_000))).is_ok());
}

#[test]
fn json_path_regular_expressions_are_limited() {
    let document = format!(r#"["{}"]"#, "a".repeat(10_000));
    assert_eq!(select(&document, "$[?@=~'(a+)+b']").as_deref(), Ok(""));
    assert!(select(&document, "$[?@=~'(a?){9000}b']").unwrap_err().contains("too many steps"));
    let case_folding = format!("$[?@=~'(?i){}']", r"\\p{Any}".repeat(100));
    assert!(select(&document, &case_folding).unwrap_err().contains("too many steps"));
    assert!(select(&document, "$[?@=~'((a{999}){999}){999}']").unwrap_err().contains("too large"));
    assert!(
        select(&document, &format!("$[?@=~'{}{}']", "(".repeat(99), ")".repeat(99))).unwrap_err().contains("nested")
    );
}

#[test]
fn json_path_is_independent_of_a_write_only_if_they_name_different_members() {
    for (read, written, expected) in [
        ("$.list[*].tag", "$.visits", true),
        ("$.list[*].tag", "list[3].visits", true),
        ("$.list[*].tag", "$.list[?(@.tag==1)].visits", true),
        ("$.a..b", "$.c..b", true),
        ("$.list[*].tag", "$.list[3].tag", false),
        ("$.list[1].tag", "$.list[0]", false),
        ("$.a", "$.a.b", false),
        ("$.a", "$", false),
        ("$.*.b", "$.a.b", false),
        ("$.a", "$['b','a']", false),
        ("$..a.b", "$.c.a.b", false),
        ("$.c.a.b", "$..a.b", false),
        ("$.list[?(@.id==$.chosen)].tag", "$.chosen", false),
        ("$.list[?(@.on==true)].tag", "$.list[0].on", false),
    ] {
        let [path, other] = [read, written].map(|text| Path::parse(text.as_bytes()).unwrap());
        assert_eq!(path.is_independent_of(&other), expected, "{read} {written}");
    }
}
