//! INFO sentinel.
//!
//! Monitoring tools and some clients discover the masters from these lines.
//!
//! Counterpart in C Redis: `sentinelInfoCommand`.

use super::InfoWriter;
use crate::Server;

pub fn write(srv: &Server, out: &mut InfoWriter) {
    let Some(node) = &srv.sentinel else { return };
    let (core, simulated) = (&node.core, node.core.simulated());
    let masters = core.summaries();
    let (running, queued) = node.script_counts();
    out.line("sentinel_masters", masters.len());
    out.flag("sentinel_tilt", core.tilt_since().is_some());
    let tilt_ms = core.tilt_since().map(|since| srv.clock.mono_ms().since(since));
    out.line("sentinel_tilt_since_seconds", tilt_ms.map_or(-1, |ms| ms / 1000));
    out.line("sentinel_running_scripts", running);
    out.line("sentinel_scripts_queue_length", queued);
    let flags = u8::from(simulated.crash_after_election) | u8::from(simulated.crash_after_promotion) << 1;
    out.line("sentinel_simulate_failure_flags", flags);
    for (number, master) in masters.iter().enumerate() {
        let (name, status, address) = (&master.name, master.status, &master.address);
        let (replicas, sentinels) = (master.replicas, master.sentinels);
        out.line(
            format_args!("master{number}"),
            format_args!("name={name},status={status},address={address},slaves={replicas},sentinels={sentinels}"),
        );
    }
}
