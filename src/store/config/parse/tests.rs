//! Tests of the configuration parser: precedence, quoting, includes, stored lines and errors.

use super::*;
use crate::config::arguments::command_line;
use crate::config::finding::{fatal_text, is_fatal};
use crate::config::values::SavePoint;

fn no_files(_: Include<'_>) -> Result<Vec<(String, Vec<u8>)>, String> {
    Err("No such file or directory".to_owned())
}

fn load_with(text: &[u8], args: &[&str], read: &mut ReadInclude<'_>) -> LoadedConfig {
    let mut loader = Loader::new(Mode::Server);
    parse_lines(text, "redis.conf", &mut loader, read);
    parse_lines(&command_line(args).options, ARGUMENTS, &mut loader, read);
    loader.finish()
}

fn load(text: &str) -> LoadedConfig {
    load_with(text.as_bytes(), &[], &mut no_files)
}

/// Parses `text` and asserts that it causes no errors, warnings or notes.
fn config(text: &str) -> Config {
    let loaded = load(text);
    assert_eq!(loaded.findings, [], "{text}");
    loaded.config
}

/// Parses `text`, which must cause exactly one error or warning. Returns its line number, reason and suggestion.
fn finding(text: &str) -> (u32, String, String) {
    let findings = load(text).findings;
    assert_eq!(findings.len(), 1, "{findings:?}");
    let only = findings.into_iter().next().unwrap();
    (only.line, only.reason, only.suggestion.unwrap_or_default())
}

fn points(config: &Config) -> Vec<(u64, u64)> {
    config.save.iter().map(|point| (point.seconds, point.changes)).collect()
}

#[test]
fn empty_file_gives_the_default_config() {
    assert_eq!(config(""), Config::default());
    assert_eq!(config("# port 1\n\n  \t# x\n"), Config::default());
}

#[test]
fn tabs_crlf_bom_and_trailing_spaces_are_accepted() {
    let parsed = load_with(b"\xef\xbb\xbfport\t6380\r\n  timeout 300 \t\r\nloglevel\t \tdebug", &[], &mut no_files);
    assert_eq!(parsed.findings, []);
    let expected = Config { port: 6380, timeout: 300, loglevel: crate::config::LogLevel::Debug, ..Config::default() };
    assert_eq!(parsed.config, expected);
}

#[test]
fn names_and_aliases_ignore_case_and_last_line_wins() {
    assert_eq!(config("Port 1\nPORT 2\n").port, 2);
    assert_eq!(config("hash-max-listpack-entries 20\nhash-max-ziplist-entries 21\n").hash_max_listpack_entries, 21);
}

#[test]
fn quoting_follows_the_inline_protocol() {
    assert_eq!(config(r#"requirepass "a \"b\" \x00\xff""#).requirepass, b"a \"b\" \x00\xff");
    assert_eq!(config("logfile ''").logfile, "");
    assert_eq!(config(r#"proc-title-template 'it\'s {port}'"#).proc_title_template, "it's {port}");
    assert_eq!(finding("port 1\nuser \"x").1, "Unbalanced quotes in configuration line");
}

#[test]
fn save_lines_replace_the_defaults_and_accumulate() {
    assert_eq!(points(&config("port 1\n")), [(3600, 1), (300, 100), (60, 10_000)]);
    assert_eq!(points(&config("save 100 100\n")), [(100, 100)]);
    assert_eq!(points(&config("save \"900 1\"\nsave 60 2 30 5\n")), [(900, 1), (60, 2), (30, 5)]);
    assert_eq!(points(&config("save 900 1\nsave \"\"\n")), []);
    assert_eq!(points(&config("save \"\"\nsave 900 0\n")), [(900, 0)]);
    assert_eq!(points(&config("save\n")), []);
    assert_eq!(points(&config("save 900 1\nsave\n")), [(900, 1)]);
    assert_eq!(load("save 9001\n").config.save, Config::default().save, "a bad line changes nothing");
}

#[test]
fn run_together_save_points_are_refused_with_the_exact_suggestion() {
    let text = "daemonize no\nsave 9001\nsave 30010\nsave 6010000\nsave 1234\n";
    let loaded = load(text);
    assert!(is_fatal(&loaded.findings));
    let reported: Vec<(u32, &str, Option<&str>)> =
        loaded.findings.iter().map(|f| (f.line, f.reason.as_str(), f.suggestion.as_deref())).collect();
    let reason = "Invalid save parameters";
    assert_eq!(
        reported,
        [
            (2, reason, Some("seconds and changes ran together, did you mean: save 900 1")),
            (3, reason, Some("seconds and changes ran together, did you mean: save 300 10")),
            (4, reason, Some("seconds and changes ran together, did you mean: save 60 10000")),
            (5, reason, None),
        ]
    );
}

#[test]
fn each_error_prints_a_redis_7_0_15_fatal_block() {
    let loaded = load_with(b"# c\nsave 9001\nfoo bar\n", &["--port", "--bla"], &mut no_files);
    let text = fatal_text(&loaded.findings, "redis.conf", "7.0.15");
    let expected = "\n*** FATAL CONFIG FILE ERROR (Redis 7.0.15) ***\n\
         Location: redis.conf:2\nReading the configuration file, at line 2\n>>> 'save 9001'\nInvalid save parameters\n\
         seconds and changes ran together, did you mean: save 900 1\n\
         \n*** FATAL CONFIG FILE ERROR (Redis 7.0.15) ***\n\
         Location: redis.conf:3\n\
         Reading the configuration file, at line 3\n>>> 'foo bar'\nBad directive or wrong number of arguments\n\
         \n*** FATAL CONFIG FILE ERROR (Redis 7.0.15) ***\n\
         Reading the configuration file, at line 1 of the arguments\n>>> 'port \"--bla\"'\n\
         argument couldn't be parsed into an integer\n";
    assert_eq!(text, expected);
}

#[test]
fn obsolete_directives_are_accepted_with_one_warning_each() {
    let loaded = load("glueoutputbuf yes\nshareobjects no\nshareobjectspoolsize 1024\nGlueOutputBuf no\n");
    assert_eq!(loaded.config, Config::default());
    let lines: Vec<String> = loaded.findings.iter().map(ToString::to_string).collect();
    assert_eq!(lines.len(), 3);
    let expected = "redis.conf:1: warning: 'glueoutputbuf' has no effect: Redis 2.4 was the last release that \
                    accepted it (replies are always batched before they are sent)";
    assert_eq!(lines[0], expected);
    assert!(lines[1].contains("Redis 1.3 was"), "{}", lines[1]);
}

#[test]
fn default_lines_of_the_newest_releases_load_without_a_warning() {
    config("hash-min-template-entries 0\nhash-rdb-load-template-disassembly-threshold 0\npreload-file \"\"\n");
    config("backupdirname backupdir\nbitmap-default-roaring no\nstream-stats no\nrepl-compression no\n");
    config("off-cpu-tracking no\njson-legacy-rdb-depth-limit no\njson-auto-create-deep-paths NO\n");
}

#[test]
fn newer_directives_that_protect_or_select_data_are_refused_with_their_release() {
    for (line, release) in [
        ("preload-file rdb:/backup/dump.rdb", "Redis 8.10"),
        ("tls-expected-peer-name node.example", "Redis 8.10"),
        ("json-auto-create-deep-paths yes", "Redis 8.12"),
        ("tls-groups X25519", "Redis 8.12"),
        ("role reader +@read ~*", "Valkey 9.2"),
        ("cluster-replica-no-failover if-empty", "Valkey 9.2"),
    ] {
        assert!(is_fatal(&load(line).findings), "{line}");
        assert!(finding(line).1.contains(release), "{line}");
    }
}

#[test]
fn newer_directives_load_and_warn_if_not_default() {
    let loaded = load("set-max-listpack-entries 128\nhash-seed \"\"\nprimaryauth x\n");
    assert!(loaded.findings.is_empty(), "{:?}", loaded.findings);
    let unsupported = [("hash-seed".into(), b"".to_vec()), ("set-max-listpack-entries".into(), b"128".to_vec())].into();
    assert_eq!(loaded.config, Config { masterauth: b"x".to_vec(), unsupported, ..Config::default() });
    let loaded = load("unixsocketgroup www\nbio-cpulist 0-1\nmptcp no\n");
    let lines: Vec<String> = loaded.findings.iter().map(ToString::to_string).collect();
    let expected = "redis.conf:1: warning: 'unixsocketgroup' has no effect: it was added in Valkey and is not \
                    supported by this server";
    assert_eq!((lines, loaded.config.bio_cpulist.as_str()), (vec![expected.to_owned()], "0-1"));
}

#[test]
fn newer_values_fall_back_to_the_closest_supported_value() {
    let loaded = load("repl-diskless-load FlushDB\n");
    assert_eq!(loaded.config.repl_diskless_load, crate::config::ReplDisklessLoad::OnEmptyDb);
    let expected = "redis.conf:1: warning: 'repl-diskless-load flushdb' was added in Redis 8 and is not \
                    supported: using 'on-empty-db' instead";
    assert_eq!((loaded.findings.len(), loaded.findings[0].to_string()), (1, expected.to_owned()));
    assert_eq!(finding("maxmemory-policy lru").1.split(':').next(), Some("argument(s) must be one of the following"));
}

#[test]
fn config_obsolete_applies_to_earlier_lines() {
    let text = "vm-enabled no\nport x\nlist-max-ziplist-entries 5\n";
    let severities = |more: &str| {
        let findings = load(&format!("{text}{more}")).findings;
        findings.into_iter().map(|finding| (finding.line, finding.severity)).collect::<Vec<_>>()
    };
    let (error, warning) = (Severity::Error, Severity::Warning);
    assert_eq!(severities(""), [(1, warning), (2, error), (3, warning)]);
    assert_eq!(severities("config-obsolete refuse\n"), [(1, error), (2, error), (3, error)]);
    assert_eq!(severities("config-obsolete silent\n"), [(2, error)]);
}

#[test]
fn obsolete_directive_in_the_table_still_sets_its_field() {
    let loaded = load("io-threads-do-reads yes\n");
    assert!(loaded.config.io_threads_do_reads);
    assert_eq!(loaded.findings.len(), 1);
}

#[test]
fn all_errors_in_a_file_are_reported() {
    let loaded = load("port x\ntimeout 1 2\nmaxmemory 100xb\nloglevel loud\nmaxmemory 12.5gb\n");
    let reasons: Vec<&str> = loaded.findings.iter().map(|finding| finding.reason.as_str()).collect();
    assert_eq!(
        reasons,
        [
            "argument couldn't be parsed into an integer",
            "wrong number of arguments",
            "argument must be a memory value",
            "argument(s) must be one of the following: debug, verbose, notice, warning, nothing",
        ]
    );
    assert_eq!(loaded.config.maxmemory, 13_421_772_800);
}

#[test]
fn suggestions_name_the_nearest_directive_the_units_and_stray_comments() {
    let (_, reason, suggestion) = finding("maxmemroy 1gb");
    assert_eq!(reason, "Bad directive or wrong number of arguments");
    assert_eq!(suggestion, "there is no directive 'maxmemroy', did you mean: maxmemory");
    assert!(finding("maxmemory 100xb").2.starts_with("units are b, k, kb"));
    assert_eq!(finding("save 900 1 # text").2, "a comment needs a line of its own, did you mean: save 900 1");
    assert_eq!(finding("rabbitmq-url x").2, "");
    assert_eq!(finding("rename-command a").2, "", "the name is known");
}

#[test]
fn include_is_expanded_in_place() {
    let mut requests = Vec::new();
    let mut read = |include: Include<'_>| {
        requests.push((include.pattern.to_owned(), include.dir.to_owned()));
        match include.pattern {
            "conf.d/*" => Ok(vec![
                ("conf.d/a".to_owned(), b"port 2\ntimeout 2\n".to_vec()),
                ("conf.d/b".to_owned(), b"port 3\nfoo\n".to_vec()),
            ]),
            _ => Err("No such file or directory".to_owned()),
        }
    };
    let text = b"port 1\ndir /var\ninclude conf.d/*\ntimeout 4\ninclude /nope\ninclude a b\n";
    let loaded = load_with(text, &[], &mut read);
    assert_eq!((loaded.config.port, loaded.config.timeout), (3, 4));
    assert_eq!(requests, [("conf.d/*".to_owned(), "/var".to_owned()), ("/nope".to_owned(), "/var".to_owned())]);
    let reported: Vec<String> = loaded.findings.iter().map(ToString::to_string).collect();
    assert_eq!(
        reported,
        [
            "conf.d/b:2: error: Bad directive or wrong number of arguments",
            "redis.conf:5: error: Fatal error, can't open config file '/nope': No such file or directory",
            "redis.conf:6: error: Bad directive or wrong number of arguments",
        ]
    );
    assert!(fatal_text(&loaded.findings, "redis.conf", "7.0.15").contains("at line 2 of conf.d/b\n"));
}

#[test]
fn included_save_points_are_replaced_by_later_save_lines() {
    let mut read = |include: Include<'_>| {
        let text = if include.pattern == "a" { "save 1 1\n" } else { "save 2 2\nsave 3 3\n" };
        Ok(vec![(include.pattern.to_owned(), text.as_bytes().to_vec())])
    };
    let mut points_of = |text: &str, args: &[&str]| points(&load_with(text.as_bytes(), args, &mut read).config);
    assert_eq!(points_of("include b\n", &[]), [(2, 2), (3, 3)]);
    assert_eq!(points_of("save 9 9\ninclude a\ninclude b\n", &[]), [(9, 9), (1, 1), (2, 2), (3, 3)]);
    assert_eq!(points_of("include a\nport 1\nsave 8 8\nsave 9 9\n", &[]), [(8, 8), (9, 9)]);
    assert_eq!(points_of("include a\n", &["--save", "9 9"]), [(9, 9)]);
    assert_eq!(points_of("save 8 8\n", &["--save", "9 9"]), [(8, 8), (9, 9)]);
}

#[test]
fn relative_dir_is_resolved_against_previous_dir() {
    let dir = |text: &str, args: &[&str]| load_with(text.as_bytes(), args, &mut no_files).config.dir;
    assert_eq!(dir("dir data\n", &[]), "data");
    assert_eq!(dir("dir /data\ndir ./6380\n", &[]), "/data/./6380");
    assert_eq!(dir("dir /data\n", &["--dir", "6380"]), "/data/6380");
    assert_eq!(dir("dir /data\ndir /other\n", &[]), "/other");
}

#[test]
fn include_cycle_is_an_error() {
    let mut read = |_: Include<'_>| Ok(vec![("self.conf".to_owned(), b"include self.conf\n".to_vec())]);
    let loaded = load_with(b"include self.conf\n", &[], &mut read);
    assert_eq!(loaded.findings.len(), 1);
    assert_eq!(loaded.findings[0].reason, "include is nested more than 16 deep; check for a file that includes itself");
}

#[test]
fn lines_for_other_subsystems_are_stored_with_their_origin() {
    let parsed = config(
        "user alice on >secret ~*\nrename-command FLUSHALL \"\"\nloadmodule /m.so a b\nuser bob off\nmod.par 1 2\n",
    );
    assert_eq!(parsed.user.len(), 2);
    assert_eq!(parsed.user[0].words, [&b"alice"[..], b"on", b">secret", b"~*"]);
    assert_eq!(parsed.user[1].origin.line, 4);
    assert_eq!(parsed.rename_command[0].words, [&b"FLUSHALL"[..], b""]);
    assert_eq!(parsed.loadmodule[0].words, [&b"/m.so"[..], b"a", b"b"]);
    assert_eq!(parsed.module_parameters[0].words, [&b"mod.par"[..], b"1", b"2"]);
    assert_eq!(finding("mod.par").1, "Module config specified without value");
}

#[test]
fn sentinel_lines_require_sentinel_mode() {
    let (line, reason, hint) = finding("port 1\nsentinel monitor m 1.2.3.4 1 2\nsentinel down-after-milliseconds m 9");
    assert_eq!((line, reason.as_str()), (2, "sentinel directive while not in sentinel mode"));
    assert!(hint.contains("--sentinel"), "{hint}");
    assert_eq!(config("sentinel\n"), Config::default());
    let mut loader = Loader::new(Mode::Sentinel);
    parse_lines(b"sentinel monitor m 1.2.3.4 1 2\n", "s.conf", &mut loader, &mut no_files);
    assert_eq!(loader.finish().config.sentinel[0].words[0], b"monitor");
}

#[test]
fn replicaof_is_rejected_in_cluster_mode() {
    let (line, reason, _) = finding("cluster-enabled yes\nreplicaof a 1\n");
    assert_eq!((line, reason.as_str()), (2, "replicaof directive not allowed in cluster mode"));
    let block = load("cluster-enabled yes\nreplicaof a 1\n").findings[0].fatal_block("redis.conf", "7.0.15");
    assert!(block.contains(">>> 'replicaof a 1'\nreplicaof directive not allowed in cluster mode\n"), "{block}");
}

#[test]
fn arguments_override_the_file() {
    let args = ["redis.conf", "--maxmemory 700mb", "--save", "--shutdown-on-sigint", "nosave", "force", "now"];
    let loaded = load_with(b"maxmemory 1gb\nsave 900 1\n", &args, &mut no_files);
    assert_eq!(loaded.findings, []);
    assert_eq!(loaded.config.maxmemory, 700 << 20);
    assert_eq!(loaded.config.save, [] as [SavePoint; 0]);
    assert_eq!(loaded.config.shutdown_on_sigint.text(), "nosave now force");
    assert_eq!(loaded.origin_of("maxmemory").unwrap().source, ARGUMENTS);
    assert!(loaded.origin_of("port").is_none());
}

/// Parses the command line `args`. Returns the offending line and the reason of the first error.
fn first_error(args: &[&str]) -> String {
    let findings = load_with(b"", args, &mut no_files).findings;
    format!("'{}' {}", findings[0].text, findings[0].reason)
}

#[test]
fn invalid_arguments_are_reported_as_config_lines() {
    assert_eq!(first_error(&["--port"]), "'port' wrong number of arguments");
    assert_eq!(first_error(&["--port", "6379", "6380"]), "'port \"6379\" \"6380\"' wrong number of arguments");
    assert_eq!(
        first_error(&["--port", "--loglevel", "verbose"]),
        "'port \"--loglevel\" \"verbose\"' wrong number of arguments"
    );
    assert!(first_error(&["--shutdown-on-sigint"]).starts_with("'shutdown-on-sigint' argument(s) must be one of"));
    assert_eq!(
        first_error(&["--replicaof", "--127.0.0.1", "abc"]),
        "'replicaof \"--127.0.0.1\" \"abc\"' Invalid master port"
    );
    assert_eq!(
        first_error(&["--replicaof", "--127.0.0.1", "--abc"]),
        "'replicaof \"--127.0.0.1\"' wrong number of arguments"
    );
}

#[test]
fn arguments_without_dashes_and_single_strings_work_as_in_7_0_15() {
    let args = ["redis.conf", "loglevel", "verbose", "--maxmemory '7mb'", "--slaveof", "10.5.6.195 6379"];
    let loaded = load_with(b"", &args, &mut no_files);
    assert_eq!(loaded.findings, []);
    assert_eq!(loaded.config.loglevel, crate::config::LogLevel::Verbose);
    assert_eq!(loaded.config.maxmemory, 7 << 20);
    assert_eq!(loaded.config.replicaof.unwrap().host, "10.5.6.195");
}

#[test]
fn broken_sample_file_loads_after_fix() {
    let text = "daemonize\tyes\nport\t6379\nrequirepass\tjohnny\ntimeout\t300\nloglevel\tdebug\nlogfile\tredis.log\n\
                databases\t16\nsave\t9001\nsave\t30010\nsave\t6010000\nrdbcompression\tyes\ndbfilename\tdump.rdb\n\
                appendonly\tno\nappendfsync\talways\nglueoutputbuf\tyes\nshareobjects\tno\n\
                shareobjectspoolsize\t1024\n";
    let loaded = load(text);
    let errors: Vec<u32> =
        loaded.findings.iter().filter(|f| f.severity == Severity::Error).map(|finding| finding.line).collect();
    assert_eq!(errors, [8, 9, 10]);
    let (fixed, corrections) = crate::config::fix::fix(text.as_bytes(), "redis.conf");
    assert_eq!(corrections.len(), 6);
    let loaded = load(std::str::from_utf8(&fixed).unwrap());
    assert_eq!(loaded.findings, []);
    assert_eq!(points(&loaded.config), [(900, 1), (300, 10), (60, 10_000)]);
}
