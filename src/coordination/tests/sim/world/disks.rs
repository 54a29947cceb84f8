//! The data and the files of the nodes of one shard, kept as the server keeps them.
//!
//! `World` only advances and copies replication offsets. `Shard` turns each advance into a write or a PING, and gives a
//! restarted node what `assess` concludes from its files.
//!
//! Invariant: a node that may resync partially has only writes that its master has too.

use redstart_base::ids::RunId;
use redstart_coordination::cluster::SlotSet;
use redstart_coordination::cluster::data::LoadedFiles;
use redstart_coordination::repl::RdbReplInfo;
use redstart_coordination::repl::freshness::{ClusterEvidence, DataSource, Evidence, PositionUpdate, assess};
use redstart_coordination::repl::position::{IncrSize, Position};
use redstart_coordination::repl::shutdown_record::{Fingerprint, ShutdownRecord};

use super::World;

/// The size of a write in the AOF. `World` advances the offset by the same number.
const WRITE_BYTES: u64 = 10;
/// The write that stands for FLUSHALL. Every other write adds a key.
const FLUSH: u64 = 0;

/// A dataset, as the writes that have produced it.
pub type Writes = Vec<u64>;

pub fn keys(writes: &[u64]) -> &[u64] {
    writes.rsplit(|write| *write == FLUSH).next().unwrap()
}

fn fingerprint(writes: &[u64]) -> Fingerprint {
    let mut fingerprint = Fingerprint::default();
    writes.iter().for_each(|write| fingerprint.add_file(WRITE_BYTES, *write));
    fingerprint
}

#[derive(Clone, Debug, Default)]
pub struct Aof {
    seq: i64,
    /// How many of the writes are in the base file.
    base_len: usize,
    writes: Writes,
    is_shorter_than_checksums: bool,
}

impl Aof {
    fn incr_size(&self) -> IncrSize {
        IncrSize { seq: self.seq, bytes: (self.writes.len() - self.base_len) as u64 * WRITE_BYTES }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub aof: Option<Aof>,
    pub snapshot: Option<(Writes, RdbReplInfo)>,
    shutdown_record: Option<ShutdownRecord>,
    position: Option<Position>,
}

impl Disk {
    /// Returns the dataset that a start would load.
    pub fn writes(&self) -> Writes {
        let snapshot = self.snapshot.as_ref().map(|(writes, _)| writes);
        self.aof.as_ref().map(|aof| &aof.writes).or(snapshot).cloned().unwrap_or_default()
    }

    /// Removes up to `count` writes from the end of the INCR file.
    pub fn truncate(&mut self, count: usize) {
        if let Some(aof) = self.aof.as_mut().filter(|aof| aof.writes.len() > aof.base_len) {
            aof.writes.truncate(aof.writes.len().saturating_sub(count).max(aof.base_len));
            aof.is_shorter_than_checksums = true;
        }
    }

    /// Does what `redis-check-aof --accept` does. Returns false if there is no AOF.
    pub fn accept(&mut self) -> bool {
        let Some(aof) = &mut self.aof else { return false };
        (aof.is_shorter_than_checksums, self.position) = (false, None);
        true
    }

    fn source(&self) -> DataSource {
        match (&self.aof, &self.snapshot) {
            (Some(aof), _) if aof.is_shorter_than_checksums => DataSource::ShortenedAof,
            (Some(_), _) => DataSource::Aof,
            (None, Some(_)) => DataSource::Snapshot,
            (None, None) => DataSource::Nothing,
        }
    }
}

#[derive(Clone)]
pub struct Member {
    pub writes: Writes,
    pub disk: Disk,
    /// How often the position file has been written.
    pub position_updates: usize,
    id: RunId,
    /// The previous replication id, and the offset up to which it is valid.
    previous: Option<(RunId, u64)>,
    /// The replication offset, and the one after the last write.
    offset: u64,
    write_offset: u64,
    is_master: bool,
}

pub struct Shard {
    pub world: World,
    /// The shard's nodes. `members` is indexed by their numbers.
    pub numbers: Vec<usize>,
    pub members: Vec<Member>,
    /// If false, the master sends only PINGs.
    pub has_clients: bool,
    has_aof: bool,
    last_write: u64,
}

impl Shard {
    /// Forms a cluster, and models the data of its first shard.
    pub fn formed(masters: usize, replicas: usize, has_aof: bool, seed: u64) -> Shard {
        Shard::of(World::formed(masters, replicas, seed), masters, has_aof)
    }

    /// Models the data of the first shard of a cluster that has just been formed.
    pub fn of(mut world: World, masters: usize, has_aof: bool) -> Shard {
        let replicas = world.nodes.len() / masters - 1;
        let member = |number: usize| Member {
            writes: Vec::new(),
            disk: Disk { aof: has_aof.then(Aof::default), ..Disk::default() },
            position_updates: 0,
            id: RunId::random(&mut world.rng),
            previous: None,
            offset: world.nodes[number].offset,
            write_offset: world.nodes[number].offset,
            is_master: number < masters,
        };
        let members = (0..masters * (replicas + 1)).map(member).collect();
        let numbers: Vec<usize> = (0..=replicas).map(|index| index * masters).collect();
        for number in &numbers {
            world.apply(*number, |core, facts| {
                core.describe_files(LoadedFiles::default(), SlotSet::default());
                core.loaded(facts, &SlotSet::default());
            });
        }
        let mut shard = Shard { world, numbers, members, has_clients: false, has_aof, last_write: FLUSH };
        shard.settle();
        shard
    }

    /// Returns the node that accepts writes.
    pub fn master(&self) -> Option<usize> {
        self.numbers.iter().copied().find(|number| self.world.writes(*number))
    }

    pub fn run(&mut self, ms: i64) {
        for _ in 0..ms {
            self.world.run(1);
            let running = self.numbers.iter().copied().filter(|number| self.world.nodes[*number].is_up);
            let (masters, replicas): (Vec<_>, Vec<_>) =
                running.partition(|number| self.world.nodes[*number].core.nodes().me().is_master());
            masters.iter().for_each(|number| self.update_master(*number));
            replicas.iter().for_each(|number| self.update_replica(*number));
            masters.iter().chain(&replicas).for_each(|number| self.record_position(*number));
        }
    }

    /// Runs until a node accepts writes, and returns it.
    #[track_caller]
    pub fn await_master(&mut self) -> usize {
        let deadline = self.world.now + 20 * self.world.timeout;
        while self.master().is_none() && self.world.now < deadline {
            self.run(1);
        }
        self.world.until("the shard accepts writes", 0, |world| self.numbers.iter().any(|node| world.writes(*node)));
        self.master().unwrap()
    }

    /// Reconnects the replicas, and runs until the cluster is stable. Returns the master.
    #[track_caller]
    pub fn settle(&mut self) -> usize {
        let master = self.await_master();
        for number in self.numbers.iter().filter(|number| **number != master) {
            self.world.nodes[*number].source.get_or_insert(master);
        }
        self.run(3 * self.world.timeout);
        assert_eq!(self.master(), Some(master));
        assert!(self.numbers.iter().all(|number| self.members[*number].writes == self.members[master].writes));
        master
    }

    /// Breaks a replica's link to its master. The cluster bus still works.
    pub fn disconnect(&mut self, number: usize) {
        let node = &mut self.world.nodes[number];
        (node.source, node.is_in_sync) = (None, false);
    }

    pub fn flush(&mut self, master: usize) {
        self.world.nodes[master].offset += WRITE_BYTES;
        self.members[master].offset += WRITE_BYTES;
        self.append(master, FLUSH);
        self.record_position(master);
    }

    /// Rewrites the AOF, or saves a snapshot if the shard has no AOF.
    pub fn save(&mut self, number: usize) {
        let member = &mut self.members[number];
        let writes = member.writes.clone();
        if self.has_aof {
            let seq = member.disk.aof.as_ref().map_or(1, |aof| aof.seq + 1);
            member.disk.aof = Some(Aof { seq, base_len: writes.len(), writes, is_shorter_than_checksums: false });
        } else {
            member.disk.snapshot = Some((writes, RdbReplInfo { id: member.id, offset: member.offset, stream_db: 0 }));
        }
    }

    /// Shuts a node down cleanly.
    pub fn stop(&mut self, number: usize) {
        let offset = self.members[number].write_offset;
        self.world.input(number, |core, facts| core.announce_final_offset(facts, offset, None));
        self.world.stop(number);
        if !self.has_aof {
            return self.save(number);
        }
        let Member { id, offset, writes, disk, .. } = &mut self.members[number];
        let position = Some(RdbReplInfo { id: *id, offset: *offset, stream_db: 0 });
        let aof = Some(fingerprint(writes));
        disk.shutdown_record = Some(ShutdownRecord { keys: keys(writes).len(), aof, position, ..Default::default() });
    }

    /// Starts a node from its files, as `Server::load_at_start` and `Server::cluster_loaded` do.
    pub fn start(&mut self, number: usize) {
        self.world.start(number);
        let new_id = RunId::random(&mut self.world.rng);
        let (node, member) = (&mut self.world.nodes[number], &mut self.members[number]);
        let disk = &mut member.disk;
        member.writes = disk.writes();
        let incr_files = Vec::from_iter(disk.aof.as_ref().map(Aof::incr_size));
        let freshness = assess(&Evidence {
            source: disk.source(),
            keys: keys(&member.writes).len(),
            snapshot_position: disk.snapshot.as_ref().map(|(_, position)| *position),
            shutdown_record: disk.shutdown_record.take(),
            aof: disk.aof.as_ref().map(|aof| fingerprint(&aof.writes)),
            cluster: ClusterEvidence { position: disk.position, incr_files: &incr_files, ..node.core.evidence() },
            ..Evidence::default()
        });
        disk.position = match freshness.position_file {
            PositionUpdate::Keep => disk.position,
            PositionUpdate::Remove => None,
            PositionUpdate::MarkIncomplete => Some(Position::new(freshness.last_id.unwrap_or(new_id), None, None)),
        };
        if self.has_aof {
            disk.aof.get_or_insert_default().is_shorter_than_checksums = false;
        }
        let files = LoadedFiles::new(&freshness, true);
        node.core.describe_files(files, SlotSet::default());
        (node.offset, node.has_keys) = (files.offset, Some(!keys(&member.writes).is_empty()));
        let resume = freshness.resume.map(|position| (position.id, position.offset));
        member.is_master = node.core.nodes().me().is_master();
        member.id = resume.filter(|_| !member.is_master).map_or(new_id, |(id, _)| id);
        member.previous = resume.filter(|_| member.is_master);
        member.offset = resume.map_or(0, |(_, offset)| offset);
        member.write_offset = member.offset;
        node.loads_until = None;
        self.world.input(number, |core, facts| core.loaded(facts, &SlotSet::default()));
        self.world.nodes[number].offset = self.members[number].offset;
    }

    fn append(&mut self, number: usize, write: u64) {
        let member = &mut self.members[number];
        member.writes.push(write);
        member.disk.aof.iter_mut().for_each(|aof| aof.writes.push(write));
        member.write_offset = member.offset;
    }

    fn update_master(&mut self, number: usize) {
        let (member, offset) = (&mut self.members[number], self.world.nodes[number].offset);
        if !std::mem::replace(&mut member.is_master, true) {
            member.previous = Some((member.id, member.offset));
            member.id = RunId::random(&mut self.world.rng);
        }
        if std::mem::replace(&mut member.offset, offset) != offset && self.has_clients {
            self.last_write += 1;
            self.append(number, self.last_write);
        }
    }

    fn update_replica(&mut self, number: usize) {
        let (node, member) = (&self.world.nodes[number], &mut self.members[number]);
        if std::mem::take(&mut member.is_master)
            && let Some((id, _)) = member.previous.take_if(|(_, offset)| *offset == member.offset)
        {
            member.id = id;
        }
        let Some(source) = node.source.filter(|_| node.fresh_at == Some(self.world.now)) else { return };
        let (master, member) = (self.members[source].clone(), &self.members[number]);
        let continues = |(id, end): (RunId, u64)| id == member.id && member.offset <= end;
        if continues((master.id, master.offset)) || master.previous.is_some_and(continues) {
            assert!(master.writes.starts_with(&member.writes), "node {number} diverges after a partial resync");
            master.writes[member.writes.len()..].iter().for_each(|write| self.append(number, *write));
            self.members[number].write_offset = self.members[number].write_offset.max(master.write_offset);
        } else {
            let member = &mut self.members[number];
            (member.writes, member.id) = (master.writes, master.id);
            (member.offset, member.write_offset) = (master.offset, master.offset);
            self.save(number);
        }
        (self.members[number].id, self.members[number].offset) = (master.id, master.offset);
        self.world.nodes[number].offset = master.offset;
    }

    /// Does what `ClusterNode::record_position` does.
    fn record_position(&mut self, number: usize) {
        let (node, member) = (&mut self.world.nodes[number], &mut self.members[number]);
        node.has_keys = Some(!keys(&member.writes).is_empty());
        node.core.set_control_range(member.write_offset..member.offset);
        let incr = member.disk.aof.as_ref().map(Aof::incr_size);
        let position = Some(Position::new(member.id, Some(member.write_offset), incr));
        if node.core.has_accepted_files() {
            node.core.set_replication_id(member.id);
            member.position_updates += usize::from(std::mem::replace(&mut member.disk.position, position) != position);
        }
    }
}
