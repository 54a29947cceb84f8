//! Runs examples and recipes of the manual, as they are written there.
//!
//! A transcript is a fenced block whose commands follow the prompt `> `. The transcripts of one page run in order on a
//! new server, each in its own redis-cli. A block with any other prompt is not run.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::running::RunningProcess;
use crate::harness::{Reply, Server, TempDir, bulk, program, status, wait_until};

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

/// Returns the path and text of each page for users.
fn pages() -> Vec<(String, String)> {
    let mut paths = vec!["README.md".to_owned()];
    for dir in ["docs", "docs/tools"] {
        let entries = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(dir)).unwrap();
        paths.extend(entries.map(|entry| format!("{dir}/{}", entry.unwrap().file_name().to_string_lossy())));
    }
    paths.retain(|path| path.ends_with(".md"));
    paths.sort();
    paths.into_iter().map(|path| (path.clone(), read(&path))).collect()
}

/// Returns the lines of each transcript of a page, without the indentation of its fence.
fn transcripts(page: &str) -> Vec<Vec<&str>> {
    let is_fence = |line: &str| line.trim_start().starts_with("```");
    let (mut lines, mut blocks) = (page.lines(), Vec::new());
    while let Some(fence) = lines.find(|line| is_fence(line)) {
        let indent = fence.len() - fence.trim_start().len();
        let block = lines.by_ref().take_while(|line| !is_fence(line));
        blocks.push(block.map(|line| line.get(indent..).unwrap_or("")).collect::<Vec<_>>());
    }
    blocks.retain(|block| block.first().is_some_and(|line| line.starts_with("> ")));
    blocks
}

/// Returns the lines of replies without what depends on the clock. Each generated stream ID becomes a serial number, so
/// that equal IDs stay equal. The duration that redis-cli prints after a slow command is dropped.
fn comparable<'a>(replies: impl Iterator<Item = &'a str>) -> Vec<String> {
    let is_number = |text: &str| text.parse::<f64>().is_ok();
    let is_duration = |line: &str| line.strip_circumfix('(', "s)").is_some_and(is_number);
    let is_id =
        |text: &str| text.split_once('-').is_some_and(|(ms, n)| ms.len() == 13 && is_number(ms) && is_number(n));
    let (mut ids, mut lines) = (Vec::new(), Vec::new());
    for line in replies.filter(|line| !is_duration(line)) {
        let mut line = line.trim_end().to_owned();
        if let Some(id) = line.split('"').find(|text| is_id(text)).map(str::to_owned) {
            ids.push(id.clone());
            line = line.replace(&id, &format!("ID {}", ids.iter().position(|seen| *seen == id).unwrap()));
        }
        lines.push(line);
    }
    lines
}

#[test]
#[ignore = "slow"]
fn transcripts_get_the_replies_that_they_show() {
    let (mut count, mut failures) = (0, String::new());
    for (path, page) in pages().iter().filter(|(_, page)| !transcripts(page).is_empty()) {
        let server = Server::start();
        for block in transcripts(page) {
            let commands: Vec<&str> = block.iter().filter_map(|line| line.strip_prefix("> ")).collect();
            let mut cli = Command::new(program("redis-cli"));
            cli.args(["--no-raw", "-p", &server.port.to_string()]);
            let output = RunningProcess::new(&mut cli, (commands.join("\n") + "\n").as_bytes()).wait_for_exit();
            let shown = block.iter().copied().filter(|line| !line.starts_with("> "));
            if comparable(output.out.lines()) != comparable(shown) {
                failures += &format!("{path} shows\n{}\nbut got\n{}{}\n", block.join("\n"), output.out, output.error);
            }
            count += 1;
        }
    }
    assert!(failures.is_empty(), "{failures}");
    assert!(count >= 10, "only {count} transcripts were found");
}

/// redis-cli has no comments, so it would send the words of one as arguments.
#[test]
fn no_example_command_ends_with_a_comment() {
    let server = Server::start();
    let reply = server.client().call(&["COMMAND", "LIST"]);
    let commands: Vec<String> = reply.list().iter().map(|name| name.text().to_ascii_uppercase()).collect();
    for (path, page) in pages() {
        for line in page.lines().filter(|line| line.contains(" # ")) {
            let first_word = line.split_whitespace().find(|word| !word.ends_with('>')).unwrap();
            assert!(!commands.iter().any(|name| name == first_word), "{path}: {line}");
        }
    }
}

/// Returns the rules of each example user that is limited to some keys.
fn confined_users(text: &str) -> Vec<Vec<&str>> {
    let mut users = Vec::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().map(|word| word.trim_matches('\'')).collect();
        let start = words.iter().position(|word| *word == "user" || word.eq_ignore_ascii_case("setuser"));
        let rules = start.and_then(|start| words.get(start + 2..)).unwrap_or(&[]);
        if rules.first() == Some(&"on") && rules.iter().any(|rule| rule.starts_with('~') && *rule != "~*") {
            users.push(rules.iter().copied().take_while(|rule| *rule != "#").collect());
        }
    }
    users
}

#[test]
fn example_users_cannot_erase_other_data_or_disturb_other_clients() {
    let server = Server::start();
    let mut admin = server.client();
    let text: String = pages().into_iter().map(|(_, page)| page).chain([read("conf/redis.conf")]).collect();
    let users = confined_users(&text);
    assert!(users.len() >= 2, "{users:?}");
    for rules in users {
        assert_eq!(admin.call(&[&["ACL", "SETUSER", "example", "reset"], &rules[..]].concat()), status("OK"));
        let mut may_run = |command: &str| {
            let request: Vec<&str> = ["ACL", "DRYRUN", "example"].into_iter().chain(command.split(' ')).collect();
            let reply = admin.call(&request);
            assert!(!matches!(reply, Reply::Error(_)), "{command}: {reply:?}");
            reply == status("OK")
        };
        let own_key = rules.iter().find_map(|rule| rule.strip_prefix('~')).unwrap().replace('*', "1");
        assert!(may_run(&format!("SET {own_key} 1")) && may_run(&format!("GET {own_key}")), "{rules:?}");
        for command in [
            "INFO",
            "CLUSTER INFO",
            "CLUSTER SLOTS",
            "CLUSTER SHARDS",
            "CLUSTER NODES",
            "COMMAND",
            "ASKING",
            "READONLY",
        ] {
            assert!(may_run(command), "{rules:?} denies {command}, which cluster clients need");
        }
        let on_data = ["DEL other", "FLUSHALL", "FLUSHDB", "SWAPDB 0 1", "FUNCTION FLUSH", "FT.DROPINDEX other DD"];
        for command in on_data.into_iter().chain(["CLIENT KILL TYPE normal", "CLIENT PAUSE 1"]) {
            assert!(!may_run(command), "{rules:?} allows {command}");
        }
    }
}

/// Runs the commands under a heading of the backup page on the directories `data` and `backup`. The commands that need
/// the installed service do nothing.
fn run_recipe(heading: &str, data: &TempDir, backup: &TempDir) {
    let page = read("docs/backup.md");
    let section = page.lines().skip_while(|line| *line != heading).skip(1).take_while(|line| !line.starts_with('#'));
    let steps = section.filter_map(|line| line.strip_prefix("    ")).collect::<Vec<_>>().join("\n");
    let steps = steps.replace("/backup", "\"$BACKUP\"").replace("/var/lib/redis", "\"$DATA\"");
    let script = format!("for name in systemctl chown redis-cli; do eval \"$name() {{ :; }}\"; done\n{steps}");
    let mut shell = Command::new("bash");
    shell.args(["-c", &script]).env("DATA", data.path()).env("BACKUP", backup.path());
    RunningProcess::new(&mut shell, b"").wait_for_exit();
}

/// Returns the key `state` of a server that starts from the files in `dir`.
fn state_in(dir: &Path, appendonly: &str) -> Reply {
    let server = Server::with_config(&format!("appendonly {appendonly}\ndir {}\n", dir.display()));
    server.client().call(&["GET", "state"])
}

/// Sets the key `state` in both the snapshot and the AOF in `dir`.
fn set_state(dir: &TempDir, state: &str) {
    let mut server = Server::with_config(&format!("appendonly yes\ndir {}\n", dir.path().display()));
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "state", state]), status("OK"));
    assert_eq!(client.call(&["SAVE"]), status("OK"));
    server.stop();
}

#[test]
fn aof_backup_leaves_out_the_history_and_can_be_restored() {
    let (data, backup) = (TempDir::new(), TempDir::new());
    let config = format!("appendonly yes\naof-history-seconds 86400\ndir {}\n", data.path().display());
    let server = Server::with_config(&config);
    let mut client = server.client();
    assert_eq!(client.call(&["SET", "state", "rewritten"]), status("OK"));
    client.call(&["BGREWRITEAOF"]);
    wait_until("the rewrite has left a history", || client.info("aof_history_size") != "0");
    assert_eq!(client.call(&["SET", "state", "backup"]), status("OK"));
    run_recipe("## Back up the AOF", &data, &backup);
    let history = "appendonlydir.appendonly.aof.history";
    assert!(data.join(history).is_dir() && !backup.join(history).exists());
    assert!(fs::read_dir(backup.join("appendonlydir")).unwrap().all(|entry| entry.unwrap().path().is_file()));

    let restored = TempDir::new();
    run_recipe("## Restore the AOF", &restored, &backup);
    assert_eq!(state_in(restored.path(), "yes"), bulk("backup"));
}

#[test]
#[ignore = "slow"]
fn repeated_restores_load_the_backup_and_keep_all_replaced_files() {
    let backup = TempDir::new();
    set_state(&backup, "backup");
    for heading in ["## Restore a snapshot", "## Restore the AOF"] {
        let (data, states) = (TempDir::new(), ["first", "second", "third"]);
        for state in states {
            set_state(&data, state);
            run_recipe(heading, &data, &backup);
            assert_eq!(state_in(data.path(), "yes"), bulk("backup"), "{heading}, {state} run");
        }
        let dirs = fs::read_dir(data.path()).unwrap().map(|entry| entry.unwrap().path());
        let dirs = dirs.filter(|dir| dir.join("dump.rdb").exists() && dir.join("appendonlydir").exists());
        let kept: Vec<_> = dirs.map(|dir| (state_in(&dir, "no"), state_in(&dir, "yes"))).collect();
        for state in states {
            assert!(kept.contains(&(bulk(state), bulk(state))), "{heading}: {state} is not in {kept:?}");
        }
    }
}
