//! Randomized simulation of the journal on a disk with I/O errors, lost pages and power failures.
//!
//! Each simulation applies changes to a list, as a server does to its databases, and appends them to the journal. After
//! each step it checks what a restart would load after a kill or a power failure. The result must be a prefix of the
//! list that includes every acknowledged change, without duplicates or gaps, and with each change in the right
//! database. Manifest updates advance by one operation per step, so every other event and a crash can occur between any
//! two of them. `REDSTART_JOURNAL_WORLDS` sets the number of seeds.

use std::collections::BTreeMap;
use std::io;

use redstart_base::rng::Rng;

use super::*;
use crate::aof::manifest::FileKind;

const NAME: &str = "a.aof";
const MANIFEST: &[u8] = b"manifest";

#[derive(Clone, Debug, Default)]
struct SimFile {
    bytes: Vec<u8>,
    synced: usize,
    /// An fsync has failed, so the bytes that were unsynced at that time may be lost permanently.
    has_hole: bool,
}

/// Directory entries, mapping a file name to an index into `Disk::files`.
type Names = BTreeMap<Vec<u8>, usize>;

#[derive(Clone, Debug, Default)]
struct SimDir {
    names: Names,
    /// The entries as of the last directory fsync.
    synced: Names,
}

#[derive(Clone, Debug)]
struct Disk {
    files: Vec<SimFile>,
    dirs: [SimDir; 2],
    /// Index of the AOF directory in use. After the AOF has moved, a power failure falls back to `previous_dir` until
    /// the new directory is fsynced.
    current_dir: usize,
    previous_dir: Option<usize>,
    /// Closed files that wait for a background fsync, in order.
    closing: Vec<(usize, AofOffset)>,
    /// The temporary base file that the rewrite child wrote. `None` once it has been renamed.
    base: Option<usize>,
    /// Percentage of operations that fail.
    failure_percent: u64,
    rng: Rng,
}

impl Disk {
    fn attempt(&mut self) -> io::Result<()> {
        if self.rng.below(100) < self.failure_percent { Err(io::Error::other("injected disk error")) } else { Ok(()) }
    }

    fn add(&mut self, bytes: Vec<u8>) -> usize {
        self.files.push(SimFile { synced: bytes.len(), bytes, has_hole: false });
        self.files.len() - 1
    }

    fn names(&mut self) -> &mut Names {
        &mut self.dirs[self.current_dir].names
    }

    /// Appends `bytes` to a simulated file. A failed write may leave a prefix of them in the file. Returns the number
    /// of bytes written.
    fn append(&mut self, file: usize, bytes: &[u8]) -> usize {
        let written = match self.attempt() {
            Ok(()) => bytes.len(),
            Err(_) if self.rng.below(3) == 0 => self.rng.index(bytes.len()),
            Err(_) => 0,
        };
        self.files[file].bytes.extend_from_slice(&bytes[..written]);
        written
    }

    fn sync(&mut self, file: usize) -> io::Result<()> {
        let attempt = self.attempt();
        let content = &mut self.files[file];
        match attempt {
            Ok(()) if !content.has_hole => content.synced = content.bytes.len(),
            Ok(()) => {}
            Err(_) => content.has_hole |= content.synced < content.bytes.len(),
        }
        attempt
    }

    fn perform(&mut self, op: &FileOp) -> io::Result<()> {
        self.attempt()?;
        let (name, file) = match op {
            FileOp::RenameBase(name) => (&name[..], self.base.take()),
            FileOp::RenameIncr(name) => (&name[..], self.names().remove(temp_incr_name(NAME).as_bytes())),
            FileOp::WriteManifest(text) | FileOp::UnlistObsolete(text) => (MANIFEST, Some(self.add(text.clone()))),
            FileOp::SyncNewNames | FileOp::SyncDir => {
                self.dirs[self.current_dir].synced = self.names().clone();
                self.previous_dir.take_if(|_| *op == FileOp::SyncDir);
                return Ok(());
            }
        };
        self.names().insert(name.to_vec(), file.expect("the renamed file exists"));
        Ok(())
    }

    /// Removes a file. The removal may reach the disk before earlier changes of the directory.
    fn remove(&mut self, name: &[u8]) {
        self.names().remove(name);
        self.dirs[self.current_dir].synced.remove(name);
    }

    /// Returns the changes that a restart would load. After a power failure, only fsynced data and a random prefix of
    /// the remaining writes survive. The returned `bool` is false if a failed fsync may have left a gap.
    fn recover(&self, power_fails: bool, rng: &mut Rng) -> (Vec<Change>, bool) {
        let dir = &self.dirs[self.previous_dir.filter(|_| power_fails).unwrap_or(self.current_dir)];
        // Each change of the directory may reach the disk without the others.
        let find = |name: &[u8], rng: &mut Rng| {
            if power_fails && rng.below(2) == 0 { dir.synced.get(name) } else { dir.names.get(name) }
        };
        let Some(&manifest) = find(MANIFEST, rng) else { return (Vec::new(), true) };
        let manifest = Manifest::parse(&self.files[manifest].bytes).expect("the manifest is valid");
        let mut parts = Vec::new();
        let (mut cut, mut intact) = (false, true);
        for file in manifest.to_load() {
            let number = find(&file.name, rng).unwrap_or_else(|| panic!("{} is missing", file.name.escape_ascii()));
            let SimFile { bytes, synced, has_hole } = &self.files[*number];
            let kept = match power_fails {
                true if cut => *synced,
                true => synced + rng.index(bytes.len() - synced + 1),
                false => bytes.len(),
            };
            cut |= kept < bytes.len();
            intact &= !power_fails || !has_hole;
            parts.push((file.kind, &bytes[..kept]));
        }
        let mut changes = Vec::new();
        for (i, (kind, bytes)) in parts.iter().enumerate() {
            let whole = read(bytes, &mut changes);
            let is_last = parts[i + 1..].iter().all(|(_, later)| later.is_empty());
            assert!(!intact || whole || is_last && *kind == FileKind::Incr, "torn in the middle: {manifest:?}");
        }
        (changes, intact)
    }
}

impl AofDir for Disk {
    type File = usize;

    fn create(&mut self, name: &[u8], _: &Manifest) -> io::Result<usize> {
        self.attempt()?;
        let file = self.add(Vec::new());
        self.names().insert(name.to_vec(), file);
        Ok(file)
    }

    fn link_or_copy(&mut self, file: &mut usize, name: &[u8]) -> io::Result<usize> {
        self.attempt()?;
        // Copy the file, as a move to another file system would.
        let copy = self.add(self.files[*file].bytes.clone());
        self.names().insert(name.to_vec(), copy);
        Ok(copy)
    }

    fn close(&mut self, file: usize, upto: AofOffset) {
        self.closing.push((file, upto));
    }

    fn discard(&mut self, file: usize) {
        for dir in &mut self.dirs {
            dir.names.retain(|_, known| *known != file);
        }
    }
}

/// A database index and a unique change number.
type Change = (u8, u16);

/// Parses a file's commands (`s` selects a database, `a` adds a number). Returns false if the file ends inside a
/// command.
fn read(mut bytes: &[u8], changes: &mut Vec<Change>) -> bool {
    let mut db = 0;
    loop {
        match bytes {
            [] => return true,
            [b's', selected, rest @ ..] => (db, bytes) = (*selected, rest),
            [b'a', low, high, rest @ ..] => {
                changes.push((db, u16::from_le_bytes([*low, *high])));
                bytes = rest;
            }
            _ => return false,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    BeginRewrite,
    EndRewrite,
    Other,
}

/// A manifest update on the background thread.
struct SimUpdate {
    remaining: Vec<FileOp>,
    outcome: UpdateOutcome,
    purpose: Purpose,
}

struct Simulation {
    update: Option<SimUpdate>,
    journal: Journal<usize>,
    disk: Disk,
    /// The in-memory dataset. `offsets` holds the log offset that the client of each change waits for.
    memory: Vec<Change>,
    offsets: Vec<AofOffset>,
    selected: Option<u8>,
    /// Number of changes in the base file of the running rewrite child.
    child: Option<usize>,
    /// Index of the directory that the `dir` directive selects.
    configured_dir: usize,
    /// Number of changes acknowledged to clients. `durable` is the number that the journal reported as durable.
    acknowledged: usize,
    durable: usize,
    rng: Rng,
}

impl Simulation {
    fn new(seed: u64) -> Simulation {
        let mut rng = Rng::new(seed);
        let disk = Disk {
            files: Vec::new(),
            dirs: Default::default(),
            current_dir: 0,
            previous_dir: None,
            closing: Vec::new(),
            base: None,
            failure_percent: 0,
            rng: Rng::new(rng.next_u64()),
        };
        Simulation {
            update: None,
            journal: Journal::default(),
            disk,
            memory: Vec::new(),
            offsets: Vec::new(),
            selected: None,
            child: None,
            configured_dir: 0,
            acknowledged: 0,
            durable: 0,
            rng,
        }
    }

    fn change(&mut self) {
        let change = (self.rng.below(3) as u8, self.memory.len() as u16);
        self.memory.push(change);
        if self.journal.current_incr().is_some() {
            if self.journal.take_needs_select() {
                self.selected = None;
            }
            let selected = &mut self.selected;
            self.journal.append(|buffer| {
                if selected.replace(change.0) != Some(change.0) {
                    buffer.extend([b's', change.0]);
                }
                buffer.push(b'a');
                buffer.extend(change.1.to_le_bytes());
            });
        }
        self.offsets.push(self.journal.end_offset());
    }

    /// Writes the buffered changes and, if that succeeds, acknowledges them.
    fn flush(&mut self) {
        if self.journal.needs_dir_sync() {
            return;
        }
        if let Some((file, bytes)) = self.journal.previous_tail() {
            let whole = bytes.len();
            let written = self.disk.append(*file, bytes);
            self.journal.on_previous_tail_written(written, &mut self.disk);
            if written < whole {
                return;
            }
        }
        let Some(&file) = self.journal.current_incr() else { return };
        let bytes = self.journal.take_buffer(Vec::new());
        let written = self.disk.append(file, &bytes);
        self.journal.on_appended(&bytes, written);
        if written == bytes.len() && self.journal.state() == State::On {
            self.acknowledged = self.memory.len();
        }
    }

    /// Fsyncs on the main thread, after completing all pending background fsyncs.
    fn sync(&mut self) {
        while !self.disk.closing.is_empty() {
            self.sync_closed();
        }
        let Some(&file) = self.journal.current_incr() else { return };
        let upto = self.journal.written_offset();
        match self.disk.sync(file) {
            Ok(()) if !self.journal.has_previous_tail() => self.journal.on_synced(upto),
            Ok(()) => {}
            Err(_) => drop(self.journal.on_sync_failed(upto)),
        }
    }

    /// Lets the background thread fsync the closed files and the current one. It reports only its last success.
    fn sync_in_background(&mut self) {
        let current = self.journal.current_incr().filter(|_| !self.journal.has_previous_tail());
        self.disk.closing.extend(current.map(|file| (*file, self.journal.written_offset())));
        let mut synced = AofOffset(0);
        for (file, upto) in std::mem::take(&mut self.disk.closing) {
            match self.disk.sync(file) {
                Ok(()) => synced = upto,
                Err(_) => drop(self.journal.on_sync_failed(upto)),
            }
        }
        self.journal.on_background_synced(synced);
    }

    fn sync_closed(&mut self) {
        if self.disk.closing.is_empty() {
            return;
        }
        let (file, upto) = self.disk.closing.remove(0);
        match self.disk.sync(file) {
            Ok(()) => self.journal.on_background_synced(upto),
            Err(_) => drop(self.journal.on_sync_failed(upto)),
        }
    }

    fn start_update(&mut self, ops: Vec<FileOp>, purpose: Purpose) {
        self.update = Some(SimUpdate { remaining: ops, outcome: UpdateOutcome::Durable, purpose });
    }

    /// Performs the next operation of the update, or else applies and returns its outcome.
    fn advance_update(&mut self) -> Option<UpdateOutcome> {
        let update = self.update.as_mut()?;
        if !update.remaining.is_empty() {
            let op = update.remaining.remove(0);
            if self.disk.perform(&op).is_err() {
                (update.remaining, update.outcome) = (Vec::new(), op.outcome_of_failure());
            }
            return None;
        }
        let SimUpdate { outcome, purpose, .. } = self.update.take()?;
        let is_listed = purpose == Purpose::BeginRewrite && outcome != UpdateOutcome::Unchanged;
        if is_listed {
            self.flush();
        }
        for file in self.journal.on_updated(outcome, &mut self.disk) {
            self.disk.remove(&file.name);
        }
        if is_listed && self.journal.current_incr().is_some() {
            self.fork();
        } else if purpose != Purpose::Other {
            self.journal.abort_rewrite(&mut self.disk);
        }
        Some(outcome)
    }

    /// Ends an update with a rename of the manifest whose result is unknown.
    fn lose_manifest_result(&mut self) {
        if let Some(update) = &mut self.update
            && let Some(op @ FileOp::WriteManifest(_)) = update.remaining.first()
        {
            if self.rng.below(2) == 0 {
                let _ = self.disk.perform(op);
            }
            (update.remaining, update.outcome) = (Vec::new(), UpdateOutcome::NotSynced);
        }
    }

    fn finish_update(&mut self) -> UpdateOutcome {
        let mut outcome = None;
        while self.update.is_some() {
            outcome = self.advance_update();
        }
        outcome.unwrap_or_default()
    }

    /// Starts to write a manifest again that may not be durable, or to remove the obsolete files.
    fn maintain(&mut self) {
        let ops = match self.journal.needs_dir_sync() {
            true => Some(self.journal.prepare_manifest(self.journal.manifest().clone())),
            false => self.journal.prepare_cleanup(),
        };
        ops.into_iter().for_each(|ops| self.start_update(ops, Purpose::Other));
    }

    fn begin_rewrite(&mut self) {
        if self.child.is_some() {
            return;
        }
        match self.journal.prepare_rewrite(NAME, &mut self.disk) {
            Ok(Some(ops)) => self.start_update(ops, Purpose::BeginRewrite),
            Ok(None) => self.fork(),
            Err(_) => {}
        }
    }

    fn fork(&mut self) {
        if self.journal.begin_rewrite(NAME, &mut self.disk).is_ok() {
            self.child = Some(self.memory.len());
        }
    }

    fn end_rewrite(&mut self) {
        let Some(changes) = self.child.take() else { return };
        if self.disk.attempt().is_err() {
            return self.journal.abort_rewrite(&mut self.disk);
        }
        let mut bytes = Vec::new();
        for (db, number) in &self.memory[..changes] {
            bytes.extend([b's', *db, b'a']);
            bytes.extend(number.to_le_bytes());
        }
        self.disk.base = Some(self.disk.add(bytes));
        let before = self.disk.current_dir;
        let moves = before != self.configured_dir && self.journal.state() != State::Off;
        self.disk.current_dir = if moves { self.configured_dir } else { before };
        let options = BaseOptions { rdb: false, moves, removes_obsolete: self.rng.below(4) > 0 };
        match self.journal.prepare_base(NAME, options, &mut self.disk) {
            Ok(ops) => self.start_update(ops, Purpose::EndRewrite),
            Err(_) => self.journal.abort_rewrite(&mut self.disk),
        }
        if moves {
            match self.finish_update() {
                UpdateOutcome::Unchanged => self.disk.current_dir = before,
                UpdateOutcome::NotSynced => _ = self.disk.previous_dir.get_or_insert(before),
                UpdateOutcome::Durable => {}
            }
        }
    }

    fn switch(&mut self) {
        // The server waits for the update, and kills the child.
        self.finish_update();
        self.child = None;
        if self.journal.state() == State::Off {
            return self.journal.switch_on();
        }
        self.flush();
        self.journal.switch_off(&mut self.disk);
    }

    fn step(&mut self) {
        match self.rng.below(120) {
            80..92 | 95 | 100.. if self.update.is_some() => _ = self.advance_update(),
            0..40 => self.change(),
            40..65 => self.flush(),
            65..75 => self.sync(),
            75..78 => self.sync_closed(),
            78..80 => self.sync_in_background(),
            80..86 => self.begin_rewrite(),
            86..92 => self.end_rewrite(),
            92..94 => self.switch(),
            94 => self.configured_dir = 1 - self.configured_dir,
            95 | 100..110 => self.maintain(),
            96 => self.lose_manifest_result(),
            110.. => self.change(),
            _ => self.disk.failure_percent = [0, 0, 0, 20, 60][self.rng.index(5)],
        }
        let durable = self.offsets.iter().take_while(|offset| self.journal.is_durable(**offset)).count();
        self.durable = self.durable.max(durable);
    }

    /// Asserts that a restart would load a prefix of the log. The prefix must include all acknowledged changes after a
    /// kill, and all durable changes after a power failure.
    fn check(&mut self, seed: u64, step: usize) {
        for (power_fails, guaranteed) in [(false, self.acknowledged), (true, self.durable)] {
            let (found, intact) = self.disk.recover(power_fails, &mut self.rng);
            let context = format!("seed {seed}, step {step}, power fails: {power_fails}");
            assert!(found.len() >= guaranteed, "{context}: {} of {guaranteed} changes are there", found.len());
            let sure = if intact { found.len() } else { guaranteed };
            assert!(sure <= self.memory.len() && found[..sure] == self.memory[..sure], "{context}: {found:?}");
        }
    }
}

#[test]
fn background_fsync_of_the_current_file_covers_the_closed_files() {
    let mut sim = Simulation::new(0);
    sim.journal.open(sim.disk.create(b"first", &Manifest::default()).unwrap());
    sim.change();
    sim.begin_rewrite();
    sim.finish_update();
    sim.change();
    sim.flush();
    sim.sync_in_background();
    assert!(sim.journal.is_durable(sim.journal.end_offset()));
}

#[test]
#[ignore = "slow"]
fn journal_recovers_acknowledged_changes_under_random_faults() {
    let seeds = std::env::var("REDSTART_JOURNAL_WORLDS").map_or(500, |text| text.parse().expect("a number"));
    let (mut acknowledged, mut durable) = (0, 0);
    for seed in 0..seeds {
        let mut sim = Simulation::new(seed);
        let file = sim.disk.create(b"first", &Manifest::default()).unwrap();
        let mut manifest = Manifest::default();
        let name = manifest.new_incr(NAME).name.clone();
        sim.disk.names().insert(name, file);
        let ops = sim.journal.prepare_manifest(manifest);
        sim.start_update(ops, Purpose::Other);
        sim.finish_update();
        sim.journal.open(file);
        for step in 0..300 {
            sim.step();
            sim.check(seed, step);
        }
        // Once the disk works again, the journal must recover without intervention.
        sim.disk.failure_percent = 0;
        if sim.journal.state() == State::Off {
            sim.switch();
        }
        sim.finish_update();
        for act in [Simulation::end_rewrite, Simulation::begin_rewrite, Simulation::end_rewrite] {
            act(&mut sim);
            sim.finish_update();
        }
        sim.flush();
        sim.sync();
        sim.change();
        sim.flush();
        sim.sync();
        acknowledged += sim.acknowledged;
        durable += sim.durable;
        assert!(sim.journal.is_durable(sim.journal.end_offset()), "seed {seed}: {:?}", sim.journal);
        sim.check(seed, 300);
    }
    assert!(
        durable > 40 * seeds as usize && acknowledged > durable,
        "{durable} of {acknowledged}: too few changes became durable"
    );
}
