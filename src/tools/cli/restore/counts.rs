//! `Counts`, the outcome of a restore, and its report.
//!
//! Counterpart in C Redis: none.

use crate::cli::cluster::output;
use crate::cli::options::Options;

#[derive(Default)]
pub struct Counts {
    /// The keys that the target lacked.
    pub restored: u64,
    pub equal: u64,
    /// The keys that differ and were left as they are.
    pub kept: u64,
    pub replaced: u64,
    /// The keys that `--replace` has deleted, because their saved value has expired.
    pub removed: u64,
    pub expired: u64,
    pub excluded: u64,
    pub of_other_shards: u64,
    pub failed: u64,
}

impl Counts {
    fn different(&self) -> u64 {
        self.kept + self.replaced + self.removed
    }

    /// Returns the number of keys that the target still lacks, or has with another value.
    pub fn unrepaired(&self, options: &Options) -> u64 {
        if options.source.dry_run { self.restored + self.different() } else { self.kept }
    }

    pub fn print(&self, options: &Options) {
        let Counts { restored, equal, kept, replaced, expired, .. } = self;
        output::line(format!("In the target: {restored} missing, {equal} equal, {} different.", self.different()));
        let prefix = if options.source.dry_run { "Dry run, nothing was changed. " } else { "" };
        let conflicts = if options.source.replace { format!("{replaced} replaced") } else { format!("{kept} kept") };
        let mut text = format!("{prefix}Keys: {restored} restored, {conflicts}, {expired} expired");
        for (count, label) in [
            (self.removed, "removed"),
            (self.excluded, "not selected"),
            (self.of_other_shards, "skipped as copies from a slot migration"),
            (self.failed, "failed"),
        ] {
            if count > 0 {
                text += &format!(", {count} {label}");
            }
        }
        output::line(text + ".");
    }
}
