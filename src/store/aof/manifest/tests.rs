//! Tests for manifest parsing, serialization and transitions.

use super::*;
use crate::samples;

const FULL: &[u8] = b"file appendonly.aof.2.base.rdb seq 2 type b
file appendonly.aof.1.base.rdb seq 1 type h
file appendonly.aof.1.incr.aof seq 1 type h
file appendonly.aof.2.incr.aof seq 2 type i
file appendonly.aof.4.incr.aof seq 4 type i
";

fn text(manifest: &Manifest) -> String {
    String::from_utf8(manifest.to_text()).unwrap()
}

fn error_message(text: &[u8]) -> &'static str {
    Manifest::parse(text).unwrap_err().message
}

#[test]
fn manifest_round_trips() {
    let manifest = Manifest::parse(FULL).unwrap();
    assert_eq!(manifest.to_text(), FULL);
    assert_eq!(manifest.base.as_ref().map(|f| f.seq), Some(2));
    assert_eq!((manifest.obsolete.len(), manifest.incr.len()), (2, 2));
    let order: Vec<_> = manifest.to_load().map(|f| (f.seq, f.kind)).collect();
    assert_eq!(order, [(2, FileKind::Base), (2, FileKind::Incr), (4, FileKind::Incr)]);
    assert_eq!(Manifest::parse(&manifest.to_text()), Ok(manifest));
}

#[test]
fn parse_ignores_comments_case_order_whitespace_and_unknown_keys() {
    let written = b"# a comment\n \t TYPE i FILE a.1.incr.aof color red Seq +1x \r\n#\n";
    let manifest = Manifest::parse(written).unwrap();
    assert_eq!(text(&manifest), "file a.1.incr.aof seq 1 type i\n");
    assert_eq!(manifest.base, None);
    // Only the first letter of the type matters, and the last value of a repeated key wins.
    let manifest = Manifest::parse(b"file x file y seq 2 seq 3 type base\n").unwrap();
    assert_eq!(text(&manifest), "file y seq 3 type b\n");
    assert!(Manifest::parse(b"# nothing but a comment").unwrap().is_empty());
}

#[test]
fn parse_errors_match_redis_messages() {
    assert_eq!(error_message(b""), "Found an empty AOF manifest");
    for invalid in [
        &b"\n"[..],
        b"  \t\r\n",
        b"file a seq 1 type\n",
        b"file a seq 1\n",
        b"file a seq 1 type b extra\n",
        b"file \"a seq 1 type b\n",
        b"file a seq x type b\n",
        b"file a seq 0 type b\n",
        b"file a seq 1 type \"\"\n",
        b"name a seq 1 type b\n",
        b"seq 1 seq 1 type b\n",
    ] {
        assert_eq!(error_message(invalid), "Invalid AOF manifest file format", "{}", invalid.escape_ascii());
    }
    assert_eq!(error_message(b"file a/b seq 1 type b\n"), "File can't be a path, just a filename");
    assert_eq!(error_message(b"file \"a\\\\b\" seq 1 type b\n"), "File can't be a path, just a filename");
    assert_eq!(error_message(b"file a seq 1 type x\n"), "Unknown AOF file type");
    assert_eq!(error_message(b"file a seq 1 type b\nfile b seq 2 type b\n"), "Found duplicate base file information");
    for seqs in [("1", "1"), ("2", "1"), ("-1", "1"), ("9223372036854775807", "99999999999999999999")] {
        let lines = format!("file a seq {} type i\nfile b seq {} type i\n", seqs.0, seqs.1);
        assert_eq!(error_message(lines.as_bytes()), "Found a non-monotonic sequence number", "{lines}");
    }
}

#[test]
fn parse_error_includes_line_when_redis_does() {
    let error = Manifest::parse(b"# c\nfile a seq 1 type b\n  file b seq 2 type q \r\n").unwrap_err();
    assert_eq!((error.line_number, error.line.as_deref()), (3, Some(&b"file b seq 2 type q"[..])));
    let error = Manifest::parse(b"file a seq 1 type b").unwrap_err();
    assert_eq!((error.line_number, error.line), (1, None));
}

#[test]
fn lines_are_limited_to_1024_bytes() {
    let line = |len: usize| {
        let tail = " seq 1 type b\n";
        format!("file {}{tail}", "n".repeat(len - 5 - tail.len())).into_bytes()
    };
    assert!(Manifest::parse(&line(1024)).is_ok());
    let long = "The AOF manifest file contains too long line";
    assert_eq!(error_message(&line(1025)), long);
    assert_eq!(error_message(b"file a seq 1 type b"), long);
    assert_eq!(error_message(b"file a\0 seq 1 type b\n"), long);
    // The limit does not apply to comments.
    let comment = |tail: &str| format!("#{}{tail}", "c".repeat(1023)).into_bytes();
    assert_eq!(Manifest::parse(&comment("\n")), Ok(Manifest::default()));
    assert_eq!(Manifest::parse(&comment("file a seq 1 type b\n")), Ok(Manifest::default()));
}

#[test]
fn names_with_special_characters_are_quoted() {
    let names: [(&[u8], &str); 5] = [
        (b"a b", r#""a b""#),
        (b"tab\there", r#""tab\there""#),
        (b"it's", r#""it's""#),
        (b"\xc3\xa9\x01\"", r#""\xc3\xa9\x01\"""#),
        (b"#plain-name_1.aof", "#plain-name_1.aof"),
    ];
    for (name, shown) in names {
        let base = Some(File { name: name.to_vec(), seq: 7, kind: FileKind::Base });
        let manifest = Manifest { base, base_seq: 7, ..Manifest::default() };
        assert_eq!(text(&manifest), format!("file {shown} seq 7 type b\n"));
        assert_eq!(Manifest::parse(&manifest.to_text()), Ok(manifest));
    }
}

/// Simulates the manifest of a server that starts empty, rewrites its AOF twice, and disables the AOF in between.
#[test]
fn rewrite_marks_old_files_as_obsolete() {
    let mut manifest = Manifest::default();
    assert!(manifest.is_empty());
    assert_eq!(manifest.new_base("a.aof", true).name, b"a.aof.1.base.rdb");
    assert_eq!(manifest.new_incr("a.aof").name, b"a.aof.1.incr.aof");
    assert_eq!(manifest.new_incr("a.aof").name, b"a.aof.2.incr.aof");
    assert_eq!(manifest.new_incr("a.aof").name, b"a.aof.3.incr.aof");
    assert_eq!(manifest.new_base("a.aof", false).name, b"a.aof.2.base.aof");
    manifest.retire_incrs(true);
    let after = "file a.aof.2.base.aof seq 2 type b
file a.aof.1.incr.aof seq 1 type h
file a.aof.2.incr.aof seq 2 type h
file a.aof.1.base.rdb seq 1 type h
file a.aof.3.incr.aof seq 3 type i
";
    assert_eq!(text(&manifest), after);
    let gone: Vec<i64> = manifest.take_obsolete().iter().map(|f| f.seq).collect();
    assert_eq!(gone, [1, 2, 1]);
    manifest.retire_incrs(false);
    assert_eq!((manifest.incr.len(), manifest.last_incr()), (0, None));
    manifest.retire_incrs(true);
    assert_eq!(manifest.new_incr("a.aof").seq, 4);
}

#[test]
fn single_file_aof_becomes_the_base() {
    let mut manifest = Manifest::default();
    manifest.adopt_single_file("appendonly.aof");
    assert_eq!(text(&manifest), "file appendonly.aof seq 1 type b\n");
    let mut manifest = Manifest::parse(&manifest.to_text()).unwrap();
    assert_eq!(manifest.new_base("appendonly.aof", true).name, b"appendonly.aof.2.base.rdb");
    assert_eq!(manifest.new_incr("appendonly.aof").name, b"appendonly.aof.1.incr.aof");
}

#[test]
fn new_names_do_not_collide_with_obsolete_files() {
    let obsolete = b"file a.1.incr.aof seq 1 type h\nfile a.1.base.rdb seq 1 type h\n";
    let mut manifest = Manifest::parse(obsolete).unwrap();
    assert_eq!(manifest.new_incr("a").name, b"a.2.incr.aof");
    assert_eq!(manifest.new_base("a", true).name, b"a.2.base.rdb");
}

#[test]
fn manifest_and_temp_file_names() {
    assert_eq!(manifest_name("a.aof"), "a.aof.manifest");
    assert_eq!(temp_manifest_name("a.aof"), "temp-a.aof.manifest");
    assert_eq!(temp_incr_name("a.aof"), "temp-a.aof.incr");
    assert_eq!(temp_base_name("a.aof"), "temp-a.aof.base");
}

#[test]
fn from_names_rebuilds_manifest_only_if_unambiguous() {
    let of = |names: &[&str]| Manifest::from_names("a.aof", names.iter().map(|name| name.as_bytes()));
    let clear =
        of(&["a.aof.3.incr.aof", "a.aof.3.incr.aof.sum", "b.aof.1.base.rdb", "a.aof.2.base.rdb", "a.aof.2.incr.aof"]);
    let expected = "file a.aof.2.base.rdb seq 2 type b
file a.aof.2.incr.aof seq 2 type i
file a.aof.3.incr.aof seq 3 type i
";
    assert_eq!(text(clear.as_ref().unwrap()), expected);
    assert_eq!(Manifest::parse(expected.as_bytes()).unwrap(), clear.unwrap());
    assert_eq!(
        text(&of(&["a.aof", "a.aof.1.incr.aof"]).unwrap()),
        "file a.aof seq 1 type b\nfile a.aof.1.incr.aof seq 1 type i\n"
    );
    assert_eq!(of(&["temp-a.aof.incr", "a.aof.manifest", "a.aof.x.incr.aof"]), Ok(Manifest::default()));
    for ambiguous in [
        &["a.aof.1.base.rdb", "a.aof.2.base.rdb", "a.aof.2.incr.aof"][..],
        &["a.aof.1.base.rdb", "a.aof.1.incr.aof", "a.aof.3.incr.aof"],
        &["a.aof.1.incr.aof"],
    ] {
        let mut numbers = of(ambiguous).unwrap_err();
        assert!(numbers.is_empty());
        let next = [numbers.new_base("a.aof", true).name.clone(), numbers.new_incr("a.aof").name.clone()];
        assert!(next.iter().all(|name| !ambiguous.contains(&std::str::from_utf8(name).unwrap())), "{ambiguous:?}");
    }
}

#[test]
fn manifest_without_files_round_trips() {
    let text = Manifest::default().to_text();
    assert_eq!(Manifest::parse(&text), Ok(Manifest::default()));
}

#[test]
fn snapshot_fingerprint_is_kept_in_comment_until_new_base() {
    let mut manifest = Manifest::default();
    manifest.new_base("a", true);
    manifest.newer_snapshot = Some(0xab);
    assert_eq!(text(&manifest), "file a.1.base.rdb seq 1 type b\n#newer-snapshot 00000000000000ab\n");
    assert_eq!(Manifest::parse(&manifest.to_text()), Ok(manifest.clone()));
    manifest.is_snapshot_equal = true;
    assert_eq!(text(&manifest), "file a.1.base.rdb seq 1 type b\n#equal-snapshot 00000000000000ab\n");
    assert_eq!(Manifest::parse(&manifest.to_text()), Ok(manifest.clone()));
    manifest.new_base("a", true);
    assert_eq!((manifest.newer_snapshot, manifest.is_snapshot_equal), (None, false));
}

#[test]
fn manifest_annotations_match_format_samples() {
    samples::check("aof.Manifest", |bytes| Manifest::parse(bytes).ok().map(|it| (format!("{it:?}"), it.to_text())));
    samples::check("aof.placeholder", |bytes| is_placeholder(bytes).then(|| ("placeholder".into(), bytes.to_vec())));
}
