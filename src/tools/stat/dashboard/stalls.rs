//! The latest stalls of each server, with their causes.

use serde_json::{Value, json};

use crate::stat::fleet::Member;
use crate::stat::slowness::{Explanation, explain};

/// Returns an entry for each server that answers. A stall's time is null if the server does not report it.
pub fn json(members: &[Member]) -> Value {
    let of_server = |member: &Member| {
        let sample = member.current()?;
        let stalls = sample.stalls.all().map(|stall| {
            let Explanation { word, what, remedy } = explain(stall, &sample.info);
            let time = (stall.unix_ms > 0).then(|| stall.unix_ms as f64 / 1e3);
            json!({ "time": time, "us": stall.us, "cause": word, "what": what, "remedy": remedy })
        });
        let limits = sample.stalls.limits.as_ref().map(|limits| format!("{}; {}", limits.what, limits.remedy));
        Some(json!({ "server": member.name, "stalls": stalls.collect::<Vec<_>>(), "limits": limits }))
    };
    members.iter().filter_map(of_server).collect()
}
