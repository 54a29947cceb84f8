//! What a crash report tells of the server.
//!
//! *Duty:* who was served when it happened, INFO, and all clients, in this order: what is read first is the least that may
//! be damaged. *Does not know:* when a report is made, or how it is written (`sys::crash`).
//! *Counterpart in C Redis:* `logServerInfo`, `logCurrentClient`.

use crate::server::{Server, info};
use crate::sys::crash;

/// From now on reports tell of this server, which stays where it is.
pub fn register_crash_sections(srv: &Server) {
    crash::register_section("CURRENT CLIENT INFO", srv, |srv| clients(srv, |slot| srv.clients[slot].executing));
    crash::register_section("INFO OUTPUT", srv, |srv| {
        String::from_utf8_lossy(&info::generate(srv, [b"everything".as_slice()].into_iter())).replace('\r', "")
    });
    crash::register_section("CLIENT LIST OUTPUT", srv, |srv| clients(srv, |_| true));
}

/// A line for each client of a choice, as CLIENT LIST has them.
fn clients(srv: &Server, filter: impl Fn(usize) -> bool) -> String {
    let chosen = srv.clients.iter().map(|(slot, _)| slot).filter(|slot| filter(*slot));
    chosen.map(|slot| srv.describe(slot) + "\n").collect()
}
