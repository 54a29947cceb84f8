//! `--restore-from`, which writes the keys of snapshot files to a running server or cluster.
//!
//! Reads each file twice. The first pass verifies it, because the checksum is at its end. The second pass compares the
//! keys with the target's, and sends them.
//!
//! Invariants: nothing changes before all files have been verified. Without `--replace`, no existing key changes, so a
//! run that has failed can be repeated. Only one batch of keys is in memory.
//!
//! Counterpart in C Redis: none.

mod counts;
mod files;
mod keys;
mod missing_definitions;

use super::CliError;
use super::cluster::output;
use super::deployment::{Deployment, Failure};
use super::options::Options;
use super::progress::Progress;
use super::source_options::Risk;
use counts::Counts;
use files::{Contents, Snapshot};
use keys::KeyWriter;

const KEPT_KEYS_WARNING: &str = "\
Warning: the keys that are listed as kept differ from the snapshot, and their earlier contents are NOT restored.
To combine those contents with the later writes, run redis-cli --undo (docs/undo.md).
To discard the later writes instead, add --replace, and limit it with --pattern.";

pub fn run(options: &Options, names: &[Vec<u8>]) -> Result<i32, CliError> {
    let unchanged = |failure: Failure| CliError::new(format!("Error: {}\nNothing was changed.", failure.text()));
    // A wrong address or password must not show up only after the files have been read.
    let mut contents = Contents::default();
    open_target(options, &contents).map_err(unchanged)?;
    let snapshots = names.iter().map(|name| Snapshot::verify(name, options, &mut contents));
    let snapshots = snapshots.collect::<Result<Vec<_>, _>>().map_err(unchanged)?;
    let mut target = open_target(options, &contents).map_err(unchanged)?;

    let mut counts = Counts::default();
    let outcome = restore(options, &mut target, &snapshots, &contents, &mut counts);
    counts.print(options);
    if counts.kept > 0 {
        output::warn(KEPT_KEYS_WARNING);
    }
    match outcome {
        Ok(()) if counts.failed > 0 => {
            Err(CliError::new("Error: The keys and definitions that are listed as failed were not restored."))
        }
        Ok(()) if options.source.strict && counts.unrepaired(options) > 0 => {
            Err(CliError::new("Error: The target still differs from the snapshots."))
        }
        Ok(()) if counts.kept > 0 && !options.source.dry_run && !options.source.accepted.contains(&Risk::KeptKeys) => {
            Err(CliError::new("Error: The kept keys were not restored. If that is intended, add: --accept kept-keys"))
        }
        Ok(()) => Ok(0),
        Err(failure) if options.source.dry_run => Err(unchanged(failure)),
        Err(failure) => Err(CliError::new(format!(
            "Error: {}\nThe restore is incomplete. The same command can be run again.",
            failure.text()
        ))),
    }
}

/// Connects to the target, and checks that it can take `contents`.
fn open_target<'a>(options: &'a Options, contents: &Contents) -> Result<Deployment<'a>, Failure> {
    let mut target = Deployment::open_alone("target", &options.server)?;
    for (info, node) in target.infos("default")?.iter().zip(&target.masters) {
        if info.is_replica() {
            return Err(Failure::Fatal(format!("Cannot write to {}, which is a replica.", node.name)));
        }
        if info.version() < (7, 0) {
            return Err(Failure::Fatal(format!("Cannot restore into {}, which is older than Redis 7.0.", node.name)));
        }
    }
    if !target.try_select(contents.highest_db)? {
        return Err(Failure::Fatal(format!(
            "The snapshots have keys in database {}, which the target lacks. --source-db restores a single database.",
            contents.highest_db
        )));
    }
    target.select(0)?;
    Ok(target)
}

fn restore(
    options: &Options,
    target: &mut Deployment<'_>,
    snapshots: &[Snapshot],
    contents: &Contents,
    counts: &mut Counts,
) -> Result<(), Failure> {
    // The definitions come first, so that the target indexes each key as it arrives.
    if options.pattern.is_none() && snapshots.iter().any(|snapshot| snapshot.restores_database(0)) {
        counts.failed += contents.definitions.restore_missing(options, target)?;
        if contents.has_skipped_indexes && !options.source.accepted.contains(&Risk::Indexes) {
            output::warn("failed: the search indexes of an unknown format. To go without them, add: --accept indexes");
            counts.failed += 1;
        }
    } else {
        contents.definitions.warn_of_missing(options, target)?;
    }
    let mut writer = KeyWriter::new(options, target, counts)?;
    let mut progress = Progress::new(contents.keys);
    let mut done = 0;
    for snapshot in snapshots {
        snapshot.read_keys(options, |db, key| {
            done += 1;
            if done % 1024 == 0 {
                progress.show(done, "restoring");
            }
            writer.add(db, key)
        })?;
        // The next file may have the same keys, which must be compared with the result of this one.
        writer.send_batch()?;
    }
    // A failover may have lost keys that the former master had acknowledged.
    target.check_layout()
}
