//! The server state included in a crash report.
//!
//! The sections are the current client, INFO and the client list, ordered so that the state least likely to be corrupt
//! is read first. `sys::crash` writes the report.
//!
//! Counterpart in C Redis: `logServerInfo`, `logCurrentClient`.

use redstart_os::sys::crash;
use redstart_store::call::ClientIndex;

use crate::Server;
use crate::diagnostics::info;

/// Registers the crash report sections for `srv`, which must not move afterwards.
pub fn register_crash_sections(srv: &Server) {
    crash::register_section("CURRENT CLIENT INFO", srv, |srv| {
        clients(srv, |client_index| srv.clients[client_index].executing)
    });
    crash::register_section("INFO OUTPUT", srv, |srv| {
        String::from_utf8_lossy(&info::generate(srv, [b"everything".as_slice()].into_iter(), None)).replace('\r', "")
    });
    crash::register_section("CLIENT LIST OUTPUT", srv, |srv| clients(srv, |_| true));
}

/// Returns a CLIENT LIST line for each client whose index passes `filter`.
fn clients(srv: &Server, filter: impl Fn(ClientIndex) -> bool) -> String {
    let chosen = srv.clients.iter().map(|(client_index, _)| client_index).filter(|client_index| filter(*client_index));
    chosen.map(|client_index| srv.describe(client_index) + "\n").collect()
}
