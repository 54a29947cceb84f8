//! INFO memory.
//!
//! The values are computed in `server::keys::memory`.
//!
//! Counterpart in C Redis: the memory section of `genRedisInfoString`.

use redstart_os::sys::{alloc, kernel};
use redstart_store::config::Choice;
use redstart_store::metrics::memory::SEARCH_INDEXES_FIELD;

use super::InfoWriter;
use crate::Server;
use crate::cluster::slot_migration::{export, import};
use crate::keys::memory::MemoryReport;

pub fn write(srv: &Server, out: &mut InfoWriter) {
    let (report, stream) = (srv.memory_report(), srv.replication.backlog.memory());
    out.bytes("used_memory", report.used);
    out.bytes("used_memory_rss", report.rss);
    out.bytes("used_memory_peak", report.peak);
    out.line("used_memory_peak_perc", format_args!("{:.2}%", report.peak_percent()));
    out.line("used_memory_overhead", report.overhead);
    out.line("used_memory_startup", report.startup);
    out.line("used_memory_dataset", report.dataset);
    out.line("used_memory_dataset_perc", format_args!("{:.2}%", report.dataset_percent()));
    out.numbers(&[
        ("allocator_allocated", report.allocator.allocated as u64),
        ("allocator_active", report.allocator.active as u64),
        ("allocator_resident", report.allocator.resident as u64),
    ]);
    out.bytes("total_system_memory", kernel::total_ram());
    scripts(srv, out);
    out.bytes("maxmemory", srv.config.maxmemory);
    out.line("maxmemory_policy", srv.config.maxmemory_policy.name());
    fragmentation(&report, out);
    out.numbers(&[
        ("mem_not_counted_for_evict", srv.mem_not_counted_for_evict() as u64),
        ("mem_replication_backlog", stream.backlog),
        ("mem_total_replication_buffers", stream.total),
        ("mem_clients_slaves", stream.replicas),
        ("mem_clients_normal", report.clients),
        ("mem_cluster_links", report.cluster_links),
        ("mem_cluster_slot_import", import::buffer_memory(srv) as u64),
        ("mem_cluster_slot_export", export::buffer_memory(srv) as u64),
        ("mem_aof_buffer", srv.persistence.aof.buffer_memory() as u64),
        ("mem_eviction_history", srv.ks.eviction_history.memory() as u64),
        (SEARCH_INDEXES_FIELD, srv.subscribers.modules.index_memory() as u64),
    ]);
    out.line("mem_allocator", alloc::allocator_name());
    out.line("mem_huge_pages", srv.huge_pages.bytes());
    out.numbers(&[
        ("active_defrag_running", srv.defrag.running_percent()),
        ("lazyfree_pending_objects", srv.bio.pending_objects() as u64),
        ("lazyfreed_objects", srv.bio.dropped_objects() - srv.stats.lazyfreed_before),
    ]);
    let compression = srv.ks.compression_stats();
    out.numbers(&[
        ("compressed_values", compression.compressed.values),
        ("compressed_values_bytes", compression.compressed.stored_bytes),
        ("compression_saved_bytes", compression.compressed.saved_bytes()),
        ("compression_dictionaries", compression.dictionaries),
        ("compression_conversion_in_progress", u64::from(srv.ks.conversion_pass().is_some())),
        ("mem_compression", compression.memory),
    ]);
}

/// Writes the memory fields of the Lua states, scripts and functions.
fn scripts(srv: &Server, out: &mut InfoWriter) {
    let (vm, scripts_memory) = (srv.scripts.vm_memory() as u64, srv.scripts.cache().memory() as u64);
    let (functions_vm, functions) = (srv.functions.vm_memory() as u64, srv.functions.libraries());
    let functions_memory = functions.memory() as u64;
    out.numbers(&[("used_memory_lua", vm), ("used_memory_vm_eval", vm)]);
    out.human("used_memory_lua", vm);
    out.numbers(&[
        ("used_memory_scripts_eval", scripts_memory),
        ("number_of_cached_scripts", srv.scripts.cache().len() as u64),
        ("number_of_functions", functions.function_count() as u64),
        ("number_of_libraries", functions.len() as u64),
        ("used_memory_vm_functions", functions_vm),
    ]);
    out.bytes("used_memory_vm_total", vm + functions_vm);
    out.line("used_memory_functions", functions_memory);
    out.bytes("used_memory_scripts", scripts_memory + functions_memory);
}

fn fragmentation(report: &MemoryReport, out: &mut InfoWriter) {
    let excesses = [
        ("allocator_frag", report.allocator_fragmentation()),
        ("allocator_rss", report.allocator_rss()),
        ("rss_overhead", report.rss_overhead()),
        ("mem_fragmentation", report.fragmentation()),
    ];
    for (name, excess) in excesses {
        out.line(format_args!("{name}_ratio"), format_args!("{:.2}", excess.ratio));
        out.line(format_args!("{name}_bytes"), excess.bytes);
    }
}
