//! Memory usage statistics for INFO, MEMORY STATS and MEMORY DOCTOR.
//!
//! `MemoryReport` covers three levels: what was requested from the allocator, what the allocator obtained from the
//! kernel, and what is resident. It also splits used memory into dataset and overhead. `entry_bytes` gives the size of
//! one key, rounded to the allocator's size classes.
//!
//! Invariants: dataset and overhead add up to used memory. The memory of an empty server is overhead.
//!
//! Counterpart in C Redis: `getMemoryOverheadData`, `objectComputeSize`, `getMemoryDoctorReport`.

use redstart_os::sys::alloc::{self, AllocatorStats, size_class};
use redstart_store::call::DbId;
use redstart_store::ds::blocks::SMALL_MAX;
use redstart_store::keyspace::{Db, EntryRef};
use redstart_store::metrics::info::Info;
use redstart_store::metrics::memory::{Part, Parts, Shortage};

use crate::Server;
use crate::diagnostics::stats::Footprint;

#[derive(Clone, Debug)]
pub struct MemoryReport {
    pub used: u64,
    pub peak: u64,
    /// Used memory at startup, before any key was loaded.
    pub startup: u64,
    pub clients: u64,
    pub cluster_links: u64,
    /// Memory of the replication stream: the backlog and the extra data retained for slow replicas.
    pub stream: redstart_coordination::repl::backlog::Memory,
    pub aof_buffer: u64,
    /// Bytes used by the source code of cached scripts and of function libraries.
    pub scripts: u64,
    pub functions: u64,
    pub overhead: u64,
    pub dataset: u64,
    pub keys: u64,
    /// For each non-empty database, the bytes used by its hash table, its expiry index and its slot index.
    pub tables: Vec<(DbId, [u64; 3])>,
    pub allocator: AllocatorStats,
    pub rss: u64,
}

/// The amount by which one memory size exceeds another, as a ratio and in bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Excess {
    pub ratio: f64,
    pub bytes: i64,
}

impl Excess {
    fn of(more: u64, less: u64) -> Excess {
        Excess { ratio: ratio(more, less), bytes: more as i64 - less as i64 }
    }
}

/// Returns `part / whole`, or 0 if `whole` is 0.
pub fn ratio(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { part as f64 / whole as f64 }
}

impl MemoryReport {
    /// Returns the growth in used memory since startup.
    pub fn grown(&self) -> u64 {
        self.used.saturating_sub(self.startup)
    }

    pub fn dataset_percent(&self) -> f64 {
        (ratio(self.dataset, self.grown().max(1)) * 100.0).min(100.0)
    }

    pub fn peak_percent(&self) -> f64 {
        ratio(self.used, self.peak) * 100.0
    }

    pub fn bytes_per_key(&self) -> u64 {
        self.grown().checked_div(self.keys).unwrap_or(0)
    }

    /// Returns the overhead of partially filled allocator pages.
    pub fn allocator_fragmentation(&self) -> Excess {
        Excess::of(self.allocator.active as u64, self.allocator.allocated as u64)
    }

    /// Returns the overhead of unused pages that the allocator retains.
    pub fn allocator_rss(&self) -> Excess {
        Excess::of(self.allocator.resident as u64, self.allocator.active as u64)
    }

    /// Returns the resident memory outside the allocator: code, stacks and other libraries.
    pub fn rss_overhead(&self) -> Excess {
        Excess::of(self.rss, self.allocator.resident as u64)
    }

    pub fn fragmentation(&self) -> Excess {
        Excess::of(self.rss, self.used)
    }
}

impl Server {
    /// Returns `used_memory`: all allocations, minus free arena space and the Lua states. Lua is excluded so that its
    /// uncollected garbage does not cause evictions.
    pub fn used_memory(&self) -> usize {
        let others = self.ks.spare_bytes() + self.lua_allocated_memory();
        alloc::used_memory().saturating_sub(others)
    }

    /// Returns the part of used memory that does not count toward `maxmemory`: replica and AOF buffers.
    pub fn mem_not_counted_for_evict(&self) -> usize {
        self.persistence.aof.buffer_memory()
            + self.replication.backlog.memory().not_counted as usize
            + crate::cluster::slot_migration::export::buffer_memory(self)
    }

    pub fn memory_report(&self) -> MemoryReport {
        let used = self.used_memory() as u64;
        let startup = self.stats.startup_memory as u64;
        let clients = self.clients.memory() as u64;
        let with_keys = self.ks.dbs().iter().enumerate().filter(|(_, db)| !db.is_empty());
        let tables = with_keys.map(|(i, db)| {
            let bytes = [db.entries.table().memory_usage(), db.wheel_bytes(), db.entries.by_slot_bytes()];
            (DbId(i as u32), bytes.map(|bytes| bytes as u64))
        });
        // Count only the growth of the hash tables, because their initial size is already part of the startup memory.
        let grown_tables = self.ks.table_memory().saturating_sub(self.stats.startup_tables) as u64;
        let stream = self.replication.backlog.memory();
        let aof_buffer = self.persistence.aof.buffer_memory() as u64;
        let (scripts, functions) = (self.scripts.cache().memory() as u64, self.functions.libraries().memory() as u64);
        let cluster_links = self.bus_memory() as u64;
        let indexes = grown_tables + self.ks.eviction_history.memory() as u64 + self.ks.compression_stats().memory;
        let not_data = startup + clients + cluster_links + indexes + stream.total + aof_buffer + scripts + functions;
        let overhead = not_data.min(used);
        let Footprint { mut allocator, rss } = self.stats.footprint(self.clock.mono_us());
        // The allocator counts all of a keyspace arena as allocated. Subtract the arenas' free space, so it shows as
        // fragmentation.
        allocator.allocated = allocator.allocated.saturating_sub(self.ks.spare_bytes());
        MemoryReport {
            used,
            peak: used.max(self.stats.peak_memory as u64),
            startup,
            clients,
            cluster_links,
            stream,
            aof_buffer,
            scripts,
            functions,
            overhead,
            dataset: used - overhead,
            keys: self.ks.total_keys() as u64,
            tables: tables.collect(),
            allocator,
            rss,
        }
    }
}

/// Hash table overhead per key: a 6-byte handle plus a share of unused bucket space and overflow nodes, as measured
/// with 300,000 keys.
const TABLE_OVERHEAD: usize = 10;

/// Returns the bytes used by a key, its value and their share of the indexes.
pub fn entry_bytes(db: &Db, entry: EntryRef<'_>) -> usize {
    let block = match entry.block_size() {
        small @ ..=SMALL_MAX => small,
        large => size_class(large),
    };
    let own_buffer = match entry.external_len() {
        0 => 0,
        len if entry.is_string() => size_class(len),
        len => len,
    };
    let expiry_overhead = if entry.expires_at().is_some() { db.wheel_bytes() / db.volatile().max(1) } else { 0 };
    block + own_buffer + TABLE_OVERHEAD + expiry_overhead.min(EXPIRY_OVERHEAD_MAX)
}

/// Upper bound on the timing wheel overhead reported per key. Without it, the few keys of a nearly empty wheel would be
/// charged for the wheel's whole fixed cost.
const EXPIRY_OVERHEAD_MAX: usize = 16;

/// Used memory below which MEMORY DOCTOR does no analysis.
const DOCTOR_MIN_USED: u64 = 5 << 20;
/// MEMORY DOCTOR ignores fragmentation or other overhead up to this many bytes, however high its ratio is.
const TOLERATED: i64 = 10 << 20;
/// Average memory per client above which MEMORY DOCTOR reports a problem.
const LARGE_CLIENT: u64 = 200 << 10;

/// Names the largest part of the memory if the server is nearly full, or if that part is large and is not the keys.
fn largest_part(info: &Info) -> Option<String> {
    if let Some(shortage) = Shortage::of(info) {
        let (percent, largest, remedy) = (shortage.percent(), shortage.largest, shortage.remedy());
        return Some(format!("Limit: {percent:.0} % of maxmemory is used, and {largest}. To make room, {remedy}."));
    }
    let parts = Parts::of(info);
    let largest = parts.largest_counted();
    let is_remarkable =
        !matches!(largest.part, Part::Keys | Part::Server) && parts.bytes(largest.part) > TOLERATED as f64;
    is_remarkable.then(|| format!("Usage: {largest}. To reduce it, {}.", largest.part.remedy()))
}

/// Returns the MEMORY DOCTOR report. `info` has the sections `memory` and `keyspace`.
pub fn doctor(report: &MemoryReport, info: &Info, clients: u64) -> String {
    let largest = largest_part(info);
    if report.used < DOCTOR_MIN_USED && largest.is_none() {
        return "This instance holds too little data for a meaningful memory analysis.\n".to_owned();
    }
    let exceeds = |excess: Excess, ratio: f64| excess.ratio > ratio && excess.bytes > TOLERATED;
    let findings = [
        (
            ratio(report.peak, report.used) > 1.5,
            "Peak: memory usage once exceeded 150% of the current usage. The allocator may still hold that \
             memory, which inflates the fragmentation ratio. MEMORY PURGE releases as much of it as possible.",
        ),
        (
            exceeds(report.fragmentation(), 1.4),
            "Fragmentation: the resident size of the process is more than 1.4 times the used memory. This is \
             due to the causes listed below or to an earlier peak. A restart removes the fragmentation.",
        ),
        (
            exceeds(report.allocator_fragmentation(), 1.1),
            "Allocator fragmentation: more than 10% of the memory in use is lost in gaps between allocations. \
             This typically happens after many values were replaced by values of other sizes.",
        ),
        (
            exceeds(report.allocator_rss(), 1.1),
            "Allocator: unused pages are being retained for later use. MEMORY PURGE returns them to the \
             operating system.",
        ),
        (
            exceeds(report.rss_overhead(), 1.1),
            "Process: much of the resident memory was not obtained through the allocator. It is used by \
             libraries and other system allocations.",
        ),
        (
            report.clients / clients.max(1) > LARGE_CLIENT,
            "Clients: connections use more than 200 kB each on average, for incomplete requests or unread replies. \
             Check qbuf and omem in CLIENT LIST, and use client-output-buffer-limit to cap the replies.",
        ),
    ];
    let found =
        findings.iter().filter(|(applies, _)| *applies && report.used >= DOCTOR_MIN_USED).map(|(_, text)| *text);
    let found: Vec<&str> = largest.as_deref().into_iter().chain(found).collect();
    if found.is_empty() {
        return "There is nothing remarkable about the memory of this instance.\n".to_owned();
    }
    found.iter().map(|text| format!("* {text}\n")).collect()
}

#[cfg(test)]
mod tests {
    use redstart_base::hash::HashSeed;
    use redstart_base::millis::Millis;
    use redstart_store::keyspace::{Expire, NewValue};

    use super::*;

    fn report() -> MemoryReport {
        MemoryReport {
            cluster_links: 0,
            used: 100 << 20,
            peak: 100 << 20,
            startup: 1 << 20,
            clients: 1 << 10,
            stream: Default::default(),
            aof_buffer: 0,
            scripts: 0,
            functions: 0,
            overhead: 10 << 20,
            dataset: 90 << 20,
            keys: 10,
            tables: Vec::new(),
            allocator: AllocatorStats { allocated: 100 << 20, active: 101 << 20, resident: 102 << 20, retained: 0 },
            rss: 104 << 20,
        }
    }

    #[test]
    fn memory_doctor_reports_each_kind_of_problem() {
        let healthy = report();
        let doctor = |report: &MemoryReport, clients| doctor(report, &Info::default(), clients);
        assert!(doctor(&healthy, 1).starts_with("There is nothing remarkable"));
        assert!(doctor(&MemoryReport { used: 1 << 20, ..healthy.clone() }, 1).starts_with("This instance holds"));
        assert!(doctor(&MemoryReport { peak: 151 << 20, ..healthy.clone() }, 1).starts_with("* Peak"));
        assert!(doctor(&MemoryReport { clients: 1 << 20, ..healthy.clone() }, 2).starts_with("* Clients"));
        assert!(doctor(&MemoryReport { clients: 1 << 20, ..healthy.clone() }, 6).starts_with("There"));
        let swollen = doctor(&MemoryReport { rss: 200 << 20, ..healthy }, 1);
        assert!(swollen.contains("* Fragmentation") && swollen.contains("* Process"));
    }

    #[test]
    fn memory_ratios_are_zero_when_the_divisor_is_zero() {
        let empty = MemoryReport { used: 0, startup: 1, keys: 0, peak: 0, dataset: 0, ..report() };
        assert_eq!((empty.bytes_per_key(), empty.peak_percent(), empty.dataset_percent()), (0, 0.0, 0.0));
        assert_eq!(report().bytes_per_key(), (99 << 20) / 10);
    }

    #[test]
    fn entry_bytes_includes_block_buffer_and_table_overhead() {
        let mut db = Db::new(HashSeed::new(1));
        let mut put = |key: &str, len: usize| {
            db.put(key.as_bytes(), NewValue::Bytes(&vec![b'x'; len]), Expire::Clear, 0, Millis(0));
            let entry = db.entries.get(db.entries.hash(key.as_bytes()), key.as_bytes()).unwrap();
            entry_bytes(&db, entry)
        };
        // Header, key length, key, value length and value (4 + 1 + 1 + 1 + 3 bytes) fit in the smallest block.
        assert_eq!(put("a", 3), 16 + TABLE_OVERHEAD);
        assert_eq!(put("b", 20), 32 + TABLE_OVERHEAD);
        // 4 + 1 + 1 + 4 + 2000 bytes is too large for the arena, so the block comes from the allocator.
        assert_eq!(put("c", 2000), 2048 + TABLE_OVERHEAD);
        // The value has its own buffer, referenced by an entry of 4 + 1 + 1 + 24 bytes.
        assert_eq!(put("d", 10_000), 32 + 10_240 + TABLE_OVERHEAD);
    }
}
