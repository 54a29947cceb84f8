//! Decides whether an AOF can provide the data of the time that `--truncate-to-timestamp` names.
//!
//! Counterpart in C Redis: none. Redis's tool reports success for a time that the AOF does not cover.

use std::fs::File;
use std::os::unix::fs::MetadataExt;

/// What the files that were scanned so far reveal about the time of their writes.
#[derive(Default)]
pub struct TimeCoverage {
    /// The last timestamp annotation that is not later than the wanted time.
    last_timestamp: Option<i64>,
    /// True if a gap follows that annotation.
    pub is_in_gap: bool,
    last_modified: i64,
}

impl TimeCoverage {
    pub fn on_file(&mut self, file: &File) {
        self.last_modified = self.last_modified.max(file.metadata().map_or(i64::MAX, |file| file.mtime()));
    }

    pub fn on_timestamp(&mut self, time: i64) {
        self.last_timestamp = Some(time);
        self.is_in_gap = false;
    }

    /// Returns true if the scanned commands give the data at `time`. `has_later_timestamp` is false if the scan has
    /// reached the end of the AOF.
    pub fn covers(&self, time: i64, has_later_timestamp: bool) -> bool {
        let is_enclosed = has_later_timestamp && self.last_timestamp.is_some() && !self.is_in_gap;
        is_enclosed || self.last_timestamp == Some(time) || self.last_modified <= time
    }
}
