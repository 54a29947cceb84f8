//! [`Parts`]: divides a server's memory by what uses it, from the fields of INFO.
//!
//! MEMORY DOCTOR and redis-stat use this division, so that they name the same largest part and the same remedy.
//!
//! Invariants: no part is negative, and the parts add up to the total. The keys get whatever `used_memory` has beyond
//! the other parts, because no server counts their bytes separately.

use super::info::{Info, part_number};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Keys,
    SearchIndexes,
    Clients,
    Backlog,
    Scripts,
    /// The memory of an empty server, and its small internal tables.
    Server,
    ReplicaBuffers,
    AofBuffer,
    LuaHeaps,
    /// The resident memory that no other part explains. It includes the program's code.
    Fragmentation,
}

/// The parts of `used_memory` other than the keys, and the fields that add up to each.
const FIELDS: [(Part, &[&str]); 7] = [
    (Part::Server, &["used_memory_startup", "mem_cluster_links", "mem_eviction_history", "mem_compression"]),
    (Part::Clients, &["mem_clients_normal"]),
    (Part::Backlog, &["mem_replication_backlog"]),
    (Part::ReplicaBuffers, &["mem_clients_slaves", "mem_cluster_slot_import", "mem_cluster_slot_export"]),
    (Part::AofBuffer, &["mem_aof_buffer"]),
    (Part::Scripts, &["used_memory_scripts"]),
    (Part::SearchIndexes, &[SEARCH_INDEXES_FIELD]),
];

/// The field of INFO memory that has the size of the search indexes.
pub const SEARCH_INDEXES_FIELD: &str = "mem_search_indexes";

impl Part {
    pub const ALL: [Part; 10] = [
        Part::Keys,
        Part::SearchIndexes,
        Part::Clients,
        Part::Backlog,
        Part::Scripts,
        Part::Server,
        Part::ReplicaBuffers,
        Part::AofBuffer,
        Part::LuaHeaps,
        Part::Fragmentation,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Part::Keys => "keys",
            Part::SearchIndexes => "search indexes",
            Part::Clients => "client buffers",
            Part::Backlog => "replication backlog",
            Part::Scripts => "scripts and functions",
            Part::Server => "server overhead",
            Part::ReplicaBuffers => "replica buffers",
            Part::AofBuffer => "AOF buffer",
            Part::LuaHeaps => "Lua heaps",
            Part::Fragmentation => "fragmentation and code",
        }
    }

    /// Returns how to make this part smaller.
    pub fn remedy(self) -> &'static str {
        match self {
            Part::Keys => "remove keys or give them a TTL (redis-stat keys lists them by prefix)",
            Part::SearchIndexes => "drop an unneeded index with FT.DROPINDEX (FT._LIST and FT.INFO show the sizes)",
            Part::Clients => "close the clients with a large tot-mem in CLIENT LIST and set maxmemory-clients",
            Part::Backlog => "lower repl-backlog-size",
            Part::Scripts | Part::LuaHeaps => "remove unneeded scripts with SCRIPT FLUSH or FUNCTION DELETE",
            Part::Server => "allow for the memory that an empty server needs",
            Part::ReplicaBuffers => "find the replica that lags in INFO replication",
            Part::AofBuffer => "check why the disk does not keep up with the AOF",
            Part::Fragmentation => "run MEMORY PURGE or restart the server",
        }
    }

    fn counts_toward_maxmemory(self) -> bool {
        !matches!(self, Part::ReplicaBuffers | Part::AofBuffer | Part::LuaHeaps | Part::Fragmentation)
    }
}

/// The bytes of each part, for one server or the sum of several.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Parts([f64; Part::ALL.len()]);

impl Parts {
    pub fn of(info: &Info) -> Parts {
        let number = |name: &str| info.number(name).unwrap_or(0.0).max(0.0);
        let (mut parts, mut rest) = (Parts::default(), number("used_memory"));
        for (part, fields) in FIELDS {
            // Some fields are estimates or are updated late, so their sum can exceed `used_memory`.
            let bytes = fields.iter().map(|field| number(field)).sum::<f64>().min(rest);
            parts.0[part as usize] = bytes;
            rest -= bytes;
        }
        parts.0[Part::Keys as usize] = rest;
        // `used_memory` excludes the Lua heaps. Before Redis 7.0, there is only the heap of EVAL.
        parts.0[Part::LuaHeaps as usize] = number("used_memory_vm_total").max(number("used_memory_lua"));
        parts.0[Part::Fragmentation as usize] = (number("used_memory_rss") - parts.total()).max(0.0);
        parts
    }

    pub fn bytes(&self, part: Part) -> f64 {
        self.0[part as usize]
    }

    /// Returns the resident memory, or the allocated memory if that is more.
    pub fn total(&self) -> f64 {
        self.0.iter().sum()
    }

    /// Returns `used_memory`.
    pub fn used(&self) -> f64 {
        self.total() - self.bytes(Part::LuaHeaps) - self.bytes(Part::Fragmentation)
    }

    pub fn add(&mut self, other: &Parts) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, bytes)| *sum += bytes);
    }

    /// Returns the largest part of the total.
    pub fn largest(&self) -> Largest {
        self.largest_of(|_| true)
    }

    /// Returns the largest part of the memory that counts toward `maxmemory`.
    pub fn largest_counted(&self) -> Largest {
        self.largest_of(Part::counts_toward_maxmemory)
    }

    fn largest_of(&self, is_included: fn(Part) -> bool) -> Largest {
        let included = || Part::ALL.into_iter().filter(|part| is_included(*part));
        let part = included().fold(Part::Keys, |a, b| if self.bytes(b) > self.bytes(a) { b } else { a });
        let sum: f64 = included().map(|part| self.bytes(part)).sum();
        Largest { part, percent: self.bytes(part) / sum.max(1.0) * 100.0 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Largest {
    pub part: Part,
    pub percent: f64,
}

impl std::fmt::Display for Largest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the largest part is {} ({:.0} %)", self.part.name(), self.percent)
    }
}

/// A server that uses at least 90% of `maxmemory` and cannot evict. A full cache is normal, and is no shortage.
#[derive(Clone, Copy, Debug)]
pub struct Shortage {
    /// The bytes that count toward `maxmemory`.
    pub used: f64,
    pub maxmemory: f64,
    pub largest: Largest,
}

impl Shortage {
    pub fn of(info: &Info) -> Option<Shortage> {
        let maxmemory = info.number("maxmemory").filter(|maxmemory| *maxmemory > 0.0)?;
        let used = info.number("used_memory")? - info.number("mem_not_counted_for_evict").unwrap_or(0.0);
        let has_any = |field| info.databases().any(|(_, parts)| part_number(parts, field).is_some_and(|n| n > 0.0));
        let can_evict = match info.text("maxmemory_policy") {
            Some("noeviction") => false,
            Some(policy) if policy.starts_with("volatile-") => has_any("expires"),
            Some(_) => has_any("keys"),
            None => true,
        };
        let is_short = !can_evict && used >= maxmemory * 0.9;
        is_short.then(|| Shortage { used, maxmemory, largest: Parts::of(info).largest_counted() })
    }

    pub fn percent(&self) -> f64 {
        self.used / self.maxmemory * 100.0
    }

    pub fn remedy(&self) -> String {
        let others = match self.largest.part {
            Part::Keys => "raise maxmemory, or choose a maxmemory-policy that evicts",
            _ => "or raise maxmemory",
        };
        format!("{}, {others}", self.largest.part.remedy())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn info(fields: &str) -> Info {
        Info::parse(fields.replace(' ', "\n").as_bytes())
    }

    #[test]
    fn memory_parts_add_up_to_the_total() {
        let fields = "used_memory:100 used_memory_startup:10 mem_clients_normal:5 used_memory_lua:7";
        let parts = Parts::of(&info(&format!("{fields} used_memory_rss:150 mem_search_indexes:60")));
        assert_eq!([Part::Keys, Part::Fragmentation].map(|part| parts.bytes(part)), [25.0, 43.0]);
        assert_eq!((parts.total(), parts.used()), (150.0, 100.0));
        // Allocated memory need not be resident, and an estimate can be too high.
        let parts = Parts::of(&info(&format!("{fields} used_memory_rss:50 mem_search_indexes:200")));
        assert_eq!((parts.total(), parts.bytes(Part::SearchIndexes), parts.bytes(Part::Keys)), (107.0, 85.0, 0.0));
    }

    #[test]
    fn memory_shortage_names_the_largest_part_that_counts() {
        let full = "used_memory:400 used_memory_rss:2000 mem_aof_buffer:300 mem_not_counted_for_evict:300 \
                    maxmemory:100 maxmemory_policy:noeviction";
        for (field, part) in [
            ("mem_search_indexes", Part::SearchIndexes),
            ("mem_clients_normal", Part::Clients),
            ("mem_replication_backlog", Part::Backlog),
            ("used_memory_scripts", Part::Scripts),
        ] {
            let shortage = Shortage::of(&info(&format!("{full} {field}:75"))).unwrap();
            assert_eq!(shortage.largest, Largest { part, percent: 75.0 });
            assert!(!shortage.remedy().contains("keys"), "{}", shortage.remedy());
        }
        assert!(Shortage::of(&info(full)).unwrap().remedy().starts_with("remove keys"));
        assert_eq!(Parts::of(&info(full)).largest().part, Part::Fragmentation);
    }
}
