//! `Durability`, which says how a server saves its data, and the snapshots of a target without an AOF.
//!
//! Counterpart in C Redis: none.

use std::thread;
use std::time::{Duration, Instant};

use super::Copier;
use crate::cli::cluster::output;
use crate::cli::deployment::{Failure, Node, Pair};

/// How long the target may take for its first snapshot of the copy.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The values of `appendfsync`, from the least to the most durable.
const FSYNC_POLICIES: [&str; 3] = ["no", "everysec", "always"];

/// How a server saves its data. `None` means that it does not show the directive.
pub struct Durability {
    pub has_aof: bool,
    /// An index into `FSYNC_POLICIES`.
    pub fsync: Option<usize>,
    /// The seconds and changes of each save point.
    pub save_points: Option<Vec<(u64, u64)>>,
}

impl Durability {
    pub fn read(node: &mut Node) -> Result<Durability, Failure> {
        let parse_points = |text: String| {
            let numbers: Vec<u64> = text.split(' ').filter_map(|word| word.parse().ok()).collect();
            numbers.as_chunks::<2>().0.iter().map(|point| (point[0], point[1])).collect()
        };
        Ok(Durability {
            has_aof: node.info("persistence")?.text("aof_enabled") != "0",
            fsync: node.config("appendfsync")?.and_then(|name| FSYNC_POLICIES.iter().position(|known| *known == name)),
            save_points: node.config("save")?.map(parse_points),
        })
    }

    fn relies_on_snapshots(&self) -> bool {
        !self.has_aof && self.save_points.as_ref().is_some_and(|points| !points.is_empty())
    }

    /// Returns true if the server is known to have neither an AOF nor a save point.
    pub fn saves_nothing(&self) -> bool {
        !self.has_aof && self.save_points.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns true if a crash is known to lose more here than in `source`.
    pub fn is_known_to_be_below(&self, source: &Durability) -> bool {
        let is_known = match (source.has_aof, self.has_aof) {
            (true, true) => self.fsync.is_some() && source.fsync.is_some(),
            (false, false) => self.save_points.is_some() && source.save_points.is_some(),
            _ => true,
        };
        is_known && !self.covers(source)
    }

    /// Returns the directives that decide what a crash loses.
    pub fn describe(&self) -> String {
        match (self.has_aof, self.fsync, &self.save_points) {
            (true, Some(fsync), _) => format!("appendonly yes, appendfsync {}", FSYNC_POLICIES[fsync]),
            (true, None, _) => "appendonly yes".to_owned(),
            (false, _, None) => "appendonly no".to_owned(),
            (false, _, Some(points)) => {
                let points: Vec<_> = points.iter().map(|(seconds, changes)| format!("{seconds} {changes}")).collect();
                format!("appendonly no, save \"{}\"", points.join(" "))
            }
        }
    }

    /// Returns true if a crash is known to lose no more here than in `source`.
    pub fn covers(&self, source: &Durability) -> bool {
        if source.has_aof {
            return self.has_aof && self.fsync.unwrap_or(0) >= source.fsync.unwrap_or(FSYNC_POLICIES.len() - 1);
        }
        let is_covered = |(seconds, changes): &(u64, u64)| {
            self.save_points
                .iter()
                .flatten()
                .any(|(own_seconds, own_changes)| own_seconds <= seconds && own_changes <= changes)
        };
        self.has_aof || source.save_points.as_ref().is_some_and(|points| points.iter().all(is_covered))
    }
}

/// Starts a snapshot on a master of the target that relies on save points, of which the next may be an hour away.
pub fn start_snapshot(target: &mut Node) -> Result<(), Failure> {
    if Durability::read(target)?.relies_on_snapshots() {
        target.call(&[b"BGSAVE"])?;
    }
    Ok(())
}

/// Fails if a master of the target cannot save the copy. It would reject all writes soon after the cutover.
pub fn check_snapshots(pair: &mut Pair<'_>, copier: &mut dyn Copier) -> Result<(), Failure> {
    for at in 0..pair.target.masters.len() {
        let target = &mut pair.target.masters[at];
        if !Durability::read(target)?.relies_on_snapshots() {
            continue;
        }
        let is_saving =
            |node: &mut Node| Ok::<_, Failure>(node.info("persistence")?.number("rdb_bgsave_in_progress") == 1);
        if target.try_call(&[b"BGSAVE"])?.error().is_some() && !is_saving(target)? {
            output::warn(format!(
                "It is unknown whether {} can save its data, because it refuses BGSAVE.",
                target.name
            ));
            continue;
        }
        let deadline = Instant::now() + SNAPSHOT_WAIT;
        while is_saving(&mut pair.target.masters[at])? && Instant::now() < deadline {
            copier.keep_up(pair)?;
            pair.keep_alive()?;
            thread::sleep(POLL_INTERVAL);
        }
        let target = &mut pair.target.masters[at];
        if Instant::now() >= deadline || target.info("persistence")?.text("rdb_last_bgsave_status") != "ok" {
            return Err(Failure::Fatal(format!("BGSAVE has not succeeded on {}. See its log.", target.name)));
        }
    }
    Ok(())
}
