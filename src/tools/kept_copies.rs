//! The doctors' finding about data files that a server has kept instead of replacing them.

use std::path::Path;

use redstart_store::aof::kept::{KeptKind, restore_advice};
use redstart_store::metrics::info::Info;

/// Returns a finding and its advice for each copy that INFO reports.
pub fn describe(info: &Info) -> Vec<(String, String)> {
    let address = format!("-p {}", info.text("tcp_port").unwrap_or("PORT"));
    let mut found = Vec::new();
    for (kind, noun) in [(KeptKind::Snapshot, "a snapshot"), (KeptKind::Aof, "an AOF")] {
        for (_, path) in info.with_prefix(kind.info_prefix()) {
            let what = format!("{noun} that may have data which the server lacks is kept in {path}");
            found.push((what, format!("on that machine, {}", restore_advice(kind, Path::new(path), &address))));
        }
    }
    found
}
