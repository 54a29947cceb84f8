//! The bytes of a file, as programs see them and as the disk has them.

use std::collections::VecDeque;

use super::random::Random;

/// A disk overwrites this many bytes at once, or none of them.
const SECTOR: usize = 512;

enum Change {
    Write { offset: usize, bytes: Vec<u8> },
    SetLength(usize),
}

impl Change {
    fn apply(&self, target: &mut Vec<u8>) {
        match self {
            Change::Write { offset, bytes } => write_at(target, *offset, bytes),
            Change::SetLength(length) => target.resize(*length, 0),
        }
    }
}

fn write_at(target: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    let end = offset + bytes.len();
    if target.len() < end {
        target.resize(end, 0);
    }
    target[offset..end].copy_from_slice(bytes);
}

/// What a power cut does to the changes that were not fsynced.
#[derive(Clone, Copy, Debug)]
pub enum Outcome {
    Lost,
    Kept,
    /// The changes up to a random point are kept.
    Torn,
    /// Like `Torn`, but the file has its full length, and ends with zeros.
    Zeroed,
}

impl Outcome {
    pub const ALL: [Outcome; 4] = [Outcome::Lost, Outcome::Kept, Outcome::Torn, Outcome::Zeroed];
}

#[derive(Default)]
pub struct Content {
    current: Vec<u8>,
    durable: Vec<u8>,
    /// The changes that are not durable, each with its sequence number, oldest first.
    unsynced: VecDeque<(u64, Change)>,
    /// A failed fsync has left bytes that are readable but not on the disk.
    pub has_dropped_bytes: bool,
}

impl Content {
    pub fn bytes(&self) -> &[u8] {
        &self.current
    }

    pub fn durable_bytes(&self) -> &[u8] {
        &self.durable
    }

    pub fn write(&mut self, sequence: u64, offset: usize, bytes: &[u8]) {
        self.change(sequence, Change::Write { offset, bytes: bytes.to_vec() });
    }

    pub fn set_length(&mut self, sequence: u64, length: usize) {
        self.change(sequence, Change::SetLength(length));
    }

    fn change(&mut self, sequence: u64, change: Change) {
        change.apply(&mut self.current);
        self.unsynced.push_back((sequence, change));
    }

    /// Makes the changes up to this sequence number durable.
    pub fn sync(&mut self, last: u64) {
        while let Some(change) = self.take_unsynced(last) {
            change.apply(&mut self.durable);
        }
    }

    /// Handles a failed fsync as Linux does: the written bytes stay readable, but no later fsync stores them.
    pub fn fail_sync(&mut self, last: u64) {
        while let Some(change) = self.take_unsynced(last) {
            match change {
                Change::SetLength(_) => change.apply(&mut self.durable),
                Change::Write { .. } => self.has_dropped_bytes = true,
            }
        }
    }

    fn take_unsynced(&mut self, last: u64) -> Option<Change> {
        if self.unsynced.front()?.0 > last {
            return None;
        }
        self.unsynced.pop_front().map(|(_, change)| change)
    }

    pub fn cut_power(&mut self, outcome: Outcome, random: &mut Random) {
        match outcome {
            _ if self.unsynced.is_empty() => {}
            Outcome::Lost => {}
            Outcome::Kept => self.sync(u64::MAX),
            Outcome::Torn => self.tear(random),
            Outcome::Zeroed => {
                self.tear(random);
                self.durable.resize(self.durable.len().max(self.current.len()), 0);
            }
        }
        self.unsynced.clear();
        self.has_dropped_bytes = false;
        self.current.clone_from(&self.durable);
    }

    /// Makes some of the oldest changes durable, and a part of the next one.
    fn tear(&mut self, random: &mut Random) {
        let complete = random.index(self.unsynced.len());
        for (_, change) in self.unsynced.drain(..complete) {
            change.apply(&mut self.durable);
        }
        if let (_, Change::Write { offset, bytes }) = &self.unsynced[0] {
            let mut end = offset + random.index(bytes.len());
            if end < self.durable.len() {
                end = (end - end % SECTOR).max(*offset);
            }
            write_at(&mut self.durable, *offset, &bytes[..end - offset]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_power_cut(outcome: Outcome, seed: u64) -> Vec<u8> {
        let mut content = Content::default();
        content.write(1, 0, b"synced");
        content.write(2, 6, b" later");
        content.sync(1);
        content.cut_power(outcome, &mut Random::new(seed));
        content.bytes().to_vec()
    }

    #[test]
    fn power_cut_affects_only_unsynced_bytes() {
        assert_eq!(after_power_cut(Outcome::Lost, 0), b"synced");
        assert_eq!(after_power_cut(Outcome::Kept, 0), b"synced later");
        for seed in 0..50 {
            let torn = after_power_cut(Outcome::Torn, seed);
            assert!((6..12).contains(&torn.len()) && b"synced later".starts_with(&torn));
            let mut zeroed = torn;
            zeroed.resize(12, 0);
            assert_eq!(after_power_cut(Outcome::Zeroed, seed), zeroed);
        }
    }

    #[test]
    fn overwrite_tears_between_sectors() {
        let new_lengths = (0..50).map(|seed| {
            let mut content = Content::default();
            content.write(1, 0, &[1; 2 * SECTOR]);
            content.sync(1);
            content.write(2, 0, &[2; 2 * SECTOR]);
            content.cut_power(Outcome::Torn, &mut Random::new(seed));
            content.bytes().iter().filter(|&&byte| byte == 2).count()
        });
        assert_eq!(new_lengths.collect::<std::collections::BTreeSet<_>>(), [0, SECTOR].into());
    }

    #[test]
    fn later_fsync_does_not_store_the_bytes_of_a_failed_one() {
        let mut content = Content::default();
        content.write(1, 0, b"ab");
        content.fail_sync(1);
        content.write(2, 2, b"cd");
        content.sync(2);
        assert_eq!(content.bytes(), b"abcd");
        content.cut_power(Outcome::Kept, &mut Random::new(0));
        assert_eq!(content.bytes(), b"\0\0cd");
    }
}
