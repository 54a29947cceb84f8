//! DEBUG subcommands that inspect data: OBJECT, SDSLEN, HTSTATS, HTSTATS-KEY, LISTPACK and QUICKLIST.
//!
//! None of them counts as a key access, and all of them see logically expired keys.
//!
//! Counterpart in C Redis: the same branches of `debugCommand`.

use std::convert::Infallible;
use std::fmt::Write;
use std::io::Write as _;

use redstart_base::num;
use redstart_store::call::{Call, CmdError, CmdResult};
use redstart_store::ds::element::Elem;
use redstart_store::ds::listpack::Listpack;
use redstart_store::ds::quicklist::PackRun;
use redstart_store::ds::table::TableStats;
use redstart_store::keyspace::{EntryRef, ValueBuf, View};
use redstart_store::rdb::dump_payload;
use redstart_store::value::zset::write_listpack;
use redstart_store::value::{HashRef, Limits, ListRef, ValueRef, ZsetRef};

use crate::Server;
use crate::keys::memory::entry_bytes;

pub(super) fn find<'s>(srv: &'s Server, call: &Call<'_>, key: &[u8]) -> Option<EntryRef<'s>> {
    let entries = &srv.ks.db(call.db()).entries;
    entries.get(entries.hash(key), key)
}

/// Bytes that a DUMP payload adds around the value: type, version and checksum.
const PAYLOAD_FRAME: usize = 1 + 2 + 8;

pub(super) fn object(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let entry = find(srv, call, call.arg(2)).ok_or(CmdError::NoSuchKey)?;
    let mut buf = ValueBuf::new();
    let value = entry.view(&mut buf);
    // Report the same refcount as OBJECT REFCOUNT. Redstart never shares values, but imitates Redis, which reports the
    // maximum refcount for its shared small integers.
    let shared = matches!(value, View::Int(i) if (0..srv.ks.settings.shared_integers).contains(&i));
    let line = format!(
        "Value at:{:#x} refcount:{} encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{}{}",
        entry.address(),
        if shared { i32::MAX } else { 1 },
        entry.encoding(),
        dump_payload(value, srv.config.rdbcompression).len() - PAYLOAD_FRAME,
        redstart_store::keyspace::access::lru_field(entry.access()),
        srv.ks.access.idle_seconds(entry.access()),
        match value {
            View::Object(ValueRef::List(list)) => list_stats(list, &srv.ks.settings.limits),
            _ => String::new(),
        },
    );
    call.reply.status(&line);
    Ok(())
}

fn list_stats(list: ListRef<'_>, limits: &Limits) -> String {
    let shape = list.node_limits(limits);
    format!(
        " ql_nodes:{} ql_avg_node:{:.2} ql_listpack_max:{} ql_compressed:{} ql_uncompressed_size:{}",
        list.node_count(),
        list.len() as f64 / list.node_count() as f64,
        shape.fill,
        u8::from(shape.depth > 0),
        list.encoded_len(),
    )
}

/// Implements DEBUG QUICKLIST, which prints the nodes of a list to stdout.
pub(super) fn quicklist(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let entry = find(srv, call, call.arg(2)).ok_or(CmdError::NoSuchKey)?;
    let Some(ValueRef::List(list)) = entry.uncompressed_collection() else {
        return Err(CmdError::Fixed("ERR Not a quicklist encoded object."));
    };
    let full = call.args.opt(3).is_some_and(|arg| num::parse_i64(arg).is_some_and(|n| n != 0));
    let mut text = format!("{{count : {}}}\n{{nodes: {}}}\n", list.len(), list.node_count());
    let shape = list.node_limits(&srv.ks.settings.limits);
    writeln!(text, "{{fill: {}}}\n{{compress: {}}}", shape.fill, shape.depth).expect("writing to a String cannot fail");
    let mut number = 0;
    let Ok(()) = list.each_node(|run| {
        let kind = if run.is_plain { "PLAIN" } else { "PACKED" };
        writeln!(text, "{{quicklist node({number})\n {{container: {kind}, count: {}}}}}", run.count)
            .expect("writing to a String cannot fail");
        number += 1;
        if full {
            dump_elements(&mut text, run.iter());
        }
        Ok::<(), Infallible>(())
    });
    print_out(&text);
    call.reply.status("Quicklist structure printed on stdout");
    Ok(())
}

/// Implements DEBUG LISTPACK, which prints the elements of a listpack-encoded collection to stdout.
pub(super) fn listpack(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let entry = find(srv, call, call.arg(2)).ok_or(CmdError::NoSuchKey)?;
    let mut listpack = Listpack::new();
    match entry.view(&mut ValueBuf::new()) {
        View::Object(ValueRef::Hash(hash @ HashRef::Packed(pack))) if hash.as_listpack().is_some() => {
            listpack.append_run(PackRun::of(pack));
        }
        View::Object(ValueRef::Zset(ZsetRef::Packed(pack))) => write_listpack(pack, &mut listpack),
        _ => return Err(CmdError::Fixed("ERR Not a listpack encoded object.")),
    }
    let pack = listpack.as_ref();
    let mut text = format!("{{total bytes {}}} {{num entries {}}}\n", pack.byte_len(), pack.len());
    dump_elements(&mut text, pack.iter().map(|(_, elem)| elem));
    print_out(&text);
    call.reply.status("Listpack structure printed on stdout");
    Ok(())
}

fn dump_elements<'a>(text: &mut String, elements: impl Iterator<Item = Elem<'a>>) {
    for (i, elem) in elements.enumerate() {
        let what = if elem.as_int().is_some() { "int" } else { "str" };
        writeln!(text, "{{{i}}} [{what}] {}", elem.to_vec().escape_ascii()).expect("writing to a String cannot fail");
    }
}

/// Writes to stdout, ignoring errors such as a closed or full stream.
fn print_out(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}

pub(super) fn string_lengths(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let db = srv.ks.db(call.db());
    let entry = find(srv, call, call.arg(2)).ok_or(CmdError::NoSuchKey)?;
    let mut buf = ValueBuf::new();
    let View::Str(value) = entry.view(&mut buf) else {
        return Err(CmdError::Fixed("ERR Not an sds encoded string."));
    };
    // Only a value with its own buffer has spare capacity. An inline value shares the key's allocation and reports
    // none.
    let spare = entry.external_len().saturating_sub(value.len());
    call.reply.status(&format!(
        "key_sds_len:{}, key_sds_avail:0, key_zmalloc: {}, val_sds_len:{}, val_sds_avail:{spare}, val_zmalloc: {}",
        entry.key().len(),
        entry.block_size(),
        value.len(),
        entry_bytes(db, entry) - entry.block_size(),
    ));
    Ok(())
}

pub(super) fn htstats(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let db = u64::try_from(call.args.int(2)?).ok().and_then(|db| srv.ks.database(db));
    let db = srv.ks.db(db.ok_or(CmdError::Fixed("ERR Out of range database"))?);
    let mut text = String::from("[Dictionary HT]\n");
    write_table_stats(&db.entries.table().stats(), &mut text);
    text.push_str("[Expires HT]\n");
    writeln!(text, " number of elements: {}\n wheel bytes: {}", db.volatile(), db.wheel_bytes())
        .expect("writing to a String cannot fail");
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}

fn write_table_stats(stats: &TableStats, text: &mut String) {
    let mut line =
        |name: &str, value: usize| writeln!(text, " {name}: {value}").expect("writing to a String cannot fail");
    line("table size", stats.buckets);
    line("number of elements", stats.len);
    line("table bytes", stats.memory_bytes);
    line("overflow nodes", stats.overflow_nodes);
    line("elements in overflow nodes", stats.overflow_entries);
    line("max chain length", stats.longest_chain);
    text.push_str(" Chain length distribution:\n");
    for (length, count) in stats.chains.iter().enumerate().filter(|(_, count)| **count > 0) {
        let share = 100.0 * *count as f64 / stats.buckets as f64;
        writeln!(text, "   {length}: {count} ({share:.2}%)").expect("writing to a String cannot fail");
    }
}

pub(super) fn htstats_key(srv: &mut Server, call: &mut Call<'_>) -> CmdResult {
    let entry = find(srv, call, call.arg(2)).ok_or(CmdError::NoSuchKey)?;
    let stats = match entry.view(&mut ValueBuf::new()) {
        View::Object(ValueRef::Hash(hash)) => hash.table_stats(srv.ks.settings.limits.seed),
        View::Object(ValueRef::Set(set)) => set.table_stats(srv.ks.settings.limits.seed),
        View::Object(ValueRef::Zset(ZsetRef::Tree(ranked))) => Some(ranked.table().stats()),
        _ => None,
    };
    let Some(stats) = stats else {
        return Err(CmdError::Fixed(
            "ERR The value stored at the specified key is not represented using an hash table",
        ));
    };
    let mut text = String::new();
    write_table_stats(&stats, &mut text);
    call.reply.verbatim("txt", text.as_bytes());
    Ok(())
}
