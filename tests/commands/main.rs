//! Runs the transcripts in `tests/commands/*.txt` in-process and checks the command table.
//!
//! Each block runs on an empty keyspace with its own simulated clock, without a server or connection. The replies, and
//! the effects if the block lists them, must match the file. `BLESS=1 cargo test --test commands` writes the actual
//! results to the files instead. tests/commands/FORMAT.md describes the format.
//!
//! Suggested reading order: `transcript` (parsing), `executor` (running a request), `reply` (rendering replies),
//! `table`.

#[path = "../common/seeds.rs"]
mod seeds;

mod executor;
mod keys;
mod models;
mod newer;
mod replay;
mod reply;
mod table;
mod transcript;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use executor::{Executor, Outcome};
use redstart_store::value::compression::CompressionMode;
use transcript::{Action, Block, Step};

fn files() -> Vec<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/commands");
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = entries.filter(|path| path.extension().is_some_and(|e| e == "txt")).collect();
    files.sort();
    files
}

/// Result of replaying a transcript: a description of each mismatch, and the correct outcome lines keyed by the step's
/// line number.
#[derive(Default)]
struct Findings {
    differences: Vec<String>,
    corrected: BTreeMap<usize, Vec<String>>,
}

fn replay(name: &str, blocks: &[Block]) -> Findings {
    replay_with(CompressionMode::Off, name, blocks)
}

fn replay_with(mode: CompressionMode, name: &str, blocks: &[Block]) -> Findings {
    let mut findings = Findings::default();
    for block in blocks {
        let mut executor = Executor::new(block.resp3);
        executor.set_compression_mode(mode);
        for step in &block.steps {
            let outcome = match &step.action {
                Action::Request(line) => executor.request(line),
                Action::Advance(ms) => executor.advance(*ms),
                Action::Expire => executor.expire(),
            };
            findings.compare(name, block, step, outcome);
        }
    }
    findings
}

impl Findings {
    fn compare(&mut self, name: &str, block: &Block, step: &Step, outcome: Outcome) {
        let reply_is_right = reply::matches(&step.reply, &outcome.reply);
        let effects = if block.effects { outcome.effects } else { step.effects.clone() };
        let effects_are_right = effects == step.effects;
        if !reply_is_right || !effects_are_right {
            let mut text = format!("{name}:{}: {}", step.line, step.text);
            for (right, expected, got) in
                [(reply_is_right, &step.reply, &outcome.reply), (effects_are_right, &step.effects, &effects)]
            {
                if !right {
                    text += &format!("\n    expected  {}", expected.join("\n              "));
                    text += &format!("\n    got       {}", got.join("\n              "));
                }
            }
            self.differences.push(text);
        }
        let reply = if reply_is_right { step.reply.clone() } else { outcome.reply };
        self.corrected.insert(step.line, [reply, effects].concat());
    }
}

#[test]
fn transcripts_match_actual_behavior() {
    let files = files();
    assert!(!files.is_empty(), "no transcripts found");
    let bless = std::env::var_os("BLESS").is_some();
    let mut differences = Vec::new();
    for path in files {
        let name = format!("tests/commands/{}", path.file_name().unwrap().to_string_lossy());
        let text = fs::read_to_string(&path).unwrap();
        let blocks = transcript::parse(&text).unwrap_or_else(|why| panic!("{name}:{why}"));
        let findings = replay(&name, &blocks);
        if bless && !findings.differences.is_empty() {
            fs::write(&path, transcript::with_outcomes(&text, &findings.corrected)).unwrap();
        } else {
            differences.extend(findings.differences);
        }
    }
    assert!(differences.is_empty(), "{} difference(s)\n{}\n", differences.len(), differences.join("\n"));
}

#[test]
fn transcripts_match_with_every_string_compressed() {
    for path in files() {
        let blocks = transcript::parse(&fs::read_to_string(&path).unwrap()).unwrap();
        let differences = replay_with(CompressionMode::Always, &path.to_string_lossy(), &blocks).differences;
        assert!(differences.is_empty(), "{}", differences.join("\n"));
    }
}

#[test]
fn every_command_appears_in_a_transcript() {
    let mut requests = Vec::new();
    for path in files() {
        let blocks = transcript::parse(&fs::read_to_string(&path).unwrap()).unwrap();
        requests.extend(blocks.into_iter().flat_map(|block| block.steps).filter_map(|step| match step.action {
            Action::Request(line) => Some(line),
            _ => None,
        }));
    }
    table::assert_all_commands_covered(&requests);
}

#[test]
fn transcript_mismatch_is_detected_and_can_be_blessed() {
    let text = "effects\n# a comment\n> SET k v\n< +ok\n~ event set k\n> GET k\n< $ \"v\"\n";
    let right =
        "effects\n# a comment\n> SET k v\n< +OK\n~ op SET k v\n~ event new k\n~ event set k\n> GET k\n< $ \"v\"\n";
    let findings = replay("test", &transcript::parse(text).unwrap());
    assert_eq!(findings.differences.len(), 1, "{:?}", findings.differences);
    assert!(findings.differences[0].starts_with("test:3: > SET k v\n    expected  < +ok"));
    assert_eq!(transcript::with_outcomes(text, &findings.corrected), right);
    assert!(replay("test", &transcript::parse(right).unwrap()).differences.is_empty());
}

#[test]
fn transcript_header_needs_a_known_reference_or_a_reason() {
    let parse = |header: &str| transcript::parse(&format!("{header}\n> GET k\n< _\n"));
    for header in ["reference: redis 8.8", "reference: valkey 9.1", "only redstart: the reply is random"] {
        assert!(parse(header).is_ok(), "{header}");
    }
    let both = "reference: redis 8.8\nonly redstart: the reply is random";
    for header in ["only redstart", "only redstart:", "only redstart:  ", "reference: redis 9", both] {
        assert!(parse(header).is_err(), "{header}");
    }
}
