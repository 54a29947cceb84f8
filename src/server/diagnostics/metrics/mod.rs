//! The HTTP endpoint on `metrics-port`: `/metrics`, `/healthz` and `/readyz`.
//!
//! The event loop serves the endpoint like any other socket. Loading and scripts also call `poll`, so that probes are
//! answered even while clients are not. `connections` performs the I/O, and `report` produces the answers.
//!
//! Invariants: a request changes nothing and never blocks. The metrics are rendered at most once per event loop
//! iteration or `poll`, however many scrapers ask. While the port is 0, there is no socket and nothing is recorded.
//!
//! Counterpart in C Redis: none.

mod connections;
mod report;

use std::os::fd::RawFd;

use redstart_base::errors::reason;
use redstart_os::net::Listener;
use redstart_os::net::http::{self, Request};
use redstart_os::sys::clock::monotonic_ns;
use redstart_os::sys::process;
use redstart_store::config::Config;
use redstart_store::metrics::lag::PendingOffsets;

use crate::Server;
use crate::runtime::event_loop::{Reactor, Route};
use crate::startup::{RESERVED_FDS, open_on_each_address};
use connections::{Connections, MAX_CONNECTIONS};

/// The minimum interval between two runs of `poll`.
const POLL_INTERVAL_NS: u64 = 50_000_000;
/// Maximum connections accepted from one listener at a time. `poll` accepts the rest.
const MAX_ACCEPTS: usize = 128;

#[derive(Default)]
pub struct Endpoint {
    listeners: Vec<(Listener, mio::Token)>,
    connections: Connections,
    next_poll_ns: u64,
    /// The latest response to `/metrics`, and the event loop iteration that rendered it. `poll` frees it.
    rendered: Vec<u8>,
    rendered_in: u64,
    /// The replication offsets that are not applied yet, with monotonic times in nanoseconds.
    pending: PendingOffsets<u64>,
}

/// Opens the listening sockets for `metrics-port` on every `metrics-bind` address.
pub fn open_listeners(config: &Config) -> Result<Vec<Listener>, String> {
    let open = |address| Listener::tcp(address, config.tcp_backlog);
    open_on_each_address(&config.metrics_bind, config.metrics_port, open)
        .map_err(|error| format!("{error} Check 'metrics-port' and 'metrics-bind'."))
}

/// Raises the open file limit, so that HTTP connections take no descriptors from clients or from persistence. If the
/// limit cannot be raised far enough, allows fewer connections.
pub fn reserve_descriptors(srv: &mut Server) {
    if srv.config.metrics_port != 0 {
        let taken = u64::from(srv.config.maxclients) + RESERVED_FDS + srv.config.metrics_bind.len() as u64;
        let limit = process::adjust_nofile_limit(taken + MAX_CONNECTIONS as u64).map_or(0, |limit| limit.got);
        srv.diagnostics.metrics.connections.spare_descriptors = limit.saturating_sub(taken) as usize;
    }
}

impl Endpoint {
    pub fn listeners(&self) -> impl Iterator<Item = &Listener> {
        self.listeners.iter().map(|(listener, _)| listener)
    }

    /// Returns the descriptors that a forked child must close.
    pub fn descriptors(&self) -> impl Iterator<Item = RawFd> {
        self.listeners().map(Listener::fd).chain(self.connections.descriptors())
    }

    /// Closes all sockets, and then listens on `listeners`.
    pub fn replace_listeners(&mut self, net: &mut Reactor, config: &Config, listeners: Vec<Listener>) {
        self.connections.close_all(net);
        self.listeners.drain(..).for_each(|(mut listener, token)| net.remove(&mut listener, token));
        (self.rendered, self.pending) = Default::default();
        for mut listener in listeners {
            crate::startup::mark_listener(&listener, config);
            match net.add(&mut listener, Route::MetricsListener) {
                Ok(token) => self.listeners.push((listener, token)),
                Err(error) => log::error!("Can't watch the socket of 'metrics-port': {}", reason(&error)),
            }
        }
    }
}

/// Does the endpoint's periodic work, if it is enabled and the work is due. Also serves the sockets without the event
/// loop, which may not be running.
#[inline]
pub fn poll(srv: &mut Server) {
    let endpoint = &srv.diagnostics.metrics;
    if !endpoint.listeners.is_empty() && monotonic_ns() >= endpoint.next_poll_ns {
        poll_now(srv);
    }
}

fn poll_now(srv: &mut Server) {
    let (now_ns, offsets) = (monotonic_ns(), report::replication_offsets(&srv.replication));
    let endpoint = &mut srv.diagnostics.metrics;
    endpoint.next_poll_ns = now_ns + POLL_INTERVAL_NS;
    endpoint.rendered = Vec::new();
    endpoint.pending.record(now_ns, offsets);
    accept(srv);
    (0..MAX_CONNECTIONS).for_each(|index| serve(srv, index));
    srv.diagnostics.metrics.connections.close_expired(&mut srv.net, now_ns);
}

/// Accepts the pending connections, and answers those whose request has already arrived.
pub fn accept(srv: &mut Server) {
    for listener in 0..srv.diagnostics.metrics.listeners.len() {
        for _ in 0..MAX_ACCEPTS {
            let endpoint = &mut srv.diagnostics.metrics;
            // After an error, such as a lack of descriptors, `poll` tries again.
            let Ok(Some(stream)) = endpoint.listeners[listener].0.accept() else { break };
            if let Some(index) = endpoint.connections.add(&mut srv.net, stream, monotonic_ns()) {
                serve(srv, index);
            }
        }
    }
}

/// Reads from or writes to a connection as far as its socket allows.
pub fn serve(srv: &mut Server, index: usize) {
    let connections = &mut srv.diagnostics.metrics.connections;
    let Some(head) = connections.read(&mut srv.net, index) else { return connections.write(&mut srv.net, index) };
    match Request::parse(&head) {
        Some(Ok(request)) => respond(srv, index, &request),
        Some(Err(refusal)) => connections.respond(&mut srv.net, index, &refusal),
        None => {}
    }
}

fn respond(srv: &mut Server, index: usize, request: &Request<'_>) {
    let response = match request.path {
        _ if !matches!(request.method, "GET" | "HEAD") => {
            &http::text_response("405 Method Not Allowed", "Allow: GET, HEAD\r\n", "only GET and HEAD are supported")
        }
        "/metrics" => {
            render_if_outdated(srv);
            &srv.diagnostics.metrics.rendered
        }
        "/healthz" => &http::text_response("200 OK", "", "ok"),
        "/readyz" => &match report::unready_reason(srv) {
            None => http::text_response("200 OK", "", "ok"),
            Some(why) => http::text_response("503 Service Unavailable", "", why),
        },
        _ => &http::text_response("404 Not Found", "", "the only paths are /metrics, /healthz and /readyz"),
    };
    let response = if request.method == "HEAD" { http::without_body(response) } else { response };
    srv.diagnostics.metrics.connections.respond(&mut srv.net, index, response);
}

fn render_if_outdated(srv: &mut Server) {
    let (endpoint, iteration) = (&mut srv.diagnostics.metrics, srv.event_loop.iterations);
    if endpoint.rendered_in == iteration && !endpoint.rendered.is_empty() {
        return;
    }
    // Free the old response first, so that the memory metrics do not include it.
    (endpoint.rendered, endpoint.rendered_in) = (Vec::new(), iteration);
    let now_ns = monotonic_ns();
    endpoint.pending.record(now_ns, report::replication_offsets(&srv.replication));
    let pending_s = endpoint.pending.oldest().map_or(0.0, |at| (now_ns - at) as f64 / 1e9);
    srv.diagnostics.metrics.rendered = http::metrics_response(report::render(srv, pending_s));
}
