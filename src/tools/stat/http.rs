//! The HTTP resources of redis-stat: the page, its state, the event stream and the metrics.
//!
//! Routes and authorizes a request and builds the response; the caller performs the I/O.
//!
//! Invariants: a request with an unknown name in `Host` is rejected, which prevents DNS rebinding. An IP address is
//! accepted because it cannot be rebound, and so is any request with the token, which a foreign page does not have. The
//! page contains no data; its data requires the token if there is one.

use std::net::IpAddr;

use redstart_os::net::http::{Request, head, response, text_response};

use super::dashboard::assets::{Asset, SECURITY_HEADER};

/// The resource that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Asset(&'static Asset),
    /// The state of the page, with the history after this Unix time in milliseconds.
    State(u64),
    Events,
    Metrics,
    /// The metrics of the one server that the parameter `target` names.
    Scrape(String),
}

/// The access rules for requests.
#[derive(Clone, Debug, Default)]
pub struct AccessPolicy {
    /// A host name to accept in addition to `localhost`.
    pub name: Option<String>,
    pub token: Option<String>,
    /// Whether the page, its state and the event stream are served in addition to the metrics.
    pub has_page: bool,
    /// Whether the metrics, which contain no keys or values, are served without the token.
    pub has_open_metrics: bool,
}

/// Parses and authorizes a request. Returns `None` if the head is incomplete. An `Err` holds the complete error
/// response.
pub fn parse_request(bytes: &[u8], policy: &AccessPolicy) -> Option<Result<Resource, Vec<u8>>> {
    let parsed = Request::parse(bytes)?;
    Some(parsed.and_then(|request| route(&request, policy).map_err(|(status, why)| error_response(status, why))))
}

/// Returns the resource that a complete request asks for, or the status and the reason for rejecting the request.
fn route(request: &Request<'_>, policy: &AccessPolicy) -> Result<Resource, (&'static str, &'static str)> {
    let has_token = policy.token.as_ref().is_some_and(|token| {
        request.header_values("authorization").iter().any(|value| {
            value
                .split_once(' ')
                .is_some_and(|(kind, own)| kind.eq_ignore_ascii_case("bearer") && constant_time_eq(own.trim(), token))
        })
    });
    match &request.header_values("host")[..] {
        [host] if has_token || is_allowed_host(host, policy.name.as_deref()) => {}
        _ => {
            return Err((
                "421 Misdirected Request",
                "unknown Host: use an IP address, localhost or the name given to --server, or send the token",
            ));
        }
    }
    if request.method != "GET" {
        return Err(("405 Method Not Allowed", "only GET is supported"));
    }
    if let Some(asset) = Asset::find(request.path).filter(|_| policy.has_page) {
        return Ok(Resource::Asset(asset));
    }
    let resource = match request.path {
        "/state" if policy.has_page => {
            Resource::State(request.parameter("after").and_then(|ms| ms.parse().ok()).unwrap_or(0))
        }
        "/events" if policy.has_page => Resource::Events,
        "/metrics" => Resource::Metrics,
        "/scrape" => Resource::Scrape(request.parameter("target").unwrap_or_default()),
        _ => {
            return Err((
                "404 Not Found",
                "the only paths are /metrics, /scrape and, with --server, the web page at /",
            ));
        }
    };
    let is_open = policy.has_open_metrics && matches!(resource, Resource::Metrics | Resource::Scrape(_));
    if has_token || policy.token.is_none() || is_open {
        Ok(resource)
    } else {
        Err(("401 Unauthorized", "the Authorization: Bearer TOKEN header is missing or wrong"))
    }
}

/// Returns true if a `Host` value is an IP address, `localhost` or `name`, with or without a port.
fn is_allowed_host(host: &str, name: Option<&str>) -> bool {
    let bare = match host.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
        Some((address, _)) => address,
        None => host.rsplit_once(':').map_or(host, |(host, _)| host),
    };
    bare.parse::<IpAddr>().is_ok()
        || bare.eq_ignore_ascii_case("localhost")
        || name.is_some_and(|name| bare.eq_ignore_ascii_case(name))
}

/// Compares two strings in a time that does not depend on where they differ.
fn constant_time_eq(a: &str, b: &str) -> bool {
    let differing = a.bytes().zip(b.bytes()).fold(0, |all, (a, b)| all | (a ^ b));
    a.len() == b.len() && differing == 0
}

fn error_response(status: &str, why: &str) -> Vec<u8> {
    let extra_headers = if status.starts_with("401") { "WWW-Authenticate: Bearer\r\n" } else { "" };
    text_response(status, extra_headers, why)
}

pub fn asset(asset: &Asset) -> Vec<u8> {
    response("200 OK", asset.content_type(), SECURITY_HEADER, asset.body.as_bytes())
}

pub fn json(text: &str) -> Vec<u8> {
    response("200 OK", "application/json", "", text.as_bytes())
}

/// Returns the response head of the server-sent event stream, which has no length.
pub fn events() -> Vec<u8> {
    head("200 OK", "text/event-stream", "X-Accel-Buffering: no\r\n")
}

#[cfg(test)]
mod tests {
    use redstart_os::net::http::MAX_HEAD_LEN;

    use super::*;

    fn status(head: &str, policy: &AccessPolicy) -> String {
        match parse_request(format!("{head}\r\n\r\n").as_bytes(), policy).unwrap() {
            Ok(Resource::Asset(_)) => "Page".to_owned(),
            Ok(wanted) => format!("{wanted:?}"),
            Err(answer) => String::from_utf8(answer).unwrap()[9..12].to_owned(),
        }
    }

    #[test]
    fn unknown_host_header_is_rejected() {
        let policy =
            AccessPolicy { name: Some("db.local".to_owned()), token: None, has_page: true, has_open_metrics: false };
        for host in ["127.0.0.1:63790", "localhost", "LOCALHOST:1", "[::1]:8", "10.0.0.1", "db.local:63790"] {
            assert_eq!(status(&format!("GET / HTTP/1.1\r\nHost: {host}"), &policy), "Page", "{host}");
        }
        for host in ["evil.example", "127.0.0.1.evil.example:63790", "", "localhost.evil.example", "db.local.x"] {
            assert_eq!(status(&format!("GET / HTTP/1.1\r\nHost: {host}"), &policy), "421", "{host}");
        }
        assert_eq!(status("GET / HTTP/1.1", &policy), "421");
        assert_eq!(status("GET / HTTP/1.1\r\nHost: localhost\r\nhost: evil.example", &policy), "421");
    }

    #[test]
    fn data_requires_token_but_page_does_not() {
        let policy =
            AccessPolicy { name: None, token: Some("s3cret".to_owned()), has_page: true, has_open_metrics: false };
        let get = |path: &str, more: &str| status(&format!("GET {path} HTTP/1.1\r\nHost: localhost{more}"), &policy);
        assert_eq!(get("/", ""), "Page");
        for (more, expected) in [
            ("", "401"),
            ("\r\nAuthorization: Bearer s3cre", "401"),
            ("\r\nAuthorization: Bearer s3cret1", "401"),
            ("\r\nAuthorization: Basic s3cret", "401"),
            ("\r\nauthorization: bearer s3cret", "Events"),
        ] {
            assert_eq!(get("/events", more), expected, "{more}");
        }
        assert_eq!([get("/state", ""), get("/state?after=7", "\r\nAuthorization: Bearer s3cret")], ["401", "State(7)"]);
        assert_eq!(get("/metrics?x=1", "\r\nAuthorization: Bearer s3cret"), "Metrics");
        assert_eq!(get("/metrics?token=s3cret", ""), "401");
        // Prometheus may use any host name for this machine, so an unknown `Host` is accepted with the correct access
        // token.
        let by_name = |token: &str| format!("GET /metrics HTTP/1.1\r\nHost: db1:9121\r\nAuthorization: Bearer {token}");
        assert_eq!([by_name("s3cret"), by_name("s3cre")].map(|head| status(&head, &policy)), ["Metrics", "421"]);
    }

    #[test]
    fn unsupported_requests_are_rejected() {
        let policy = AccessPolicy::default();
        let request = |first: &str| status(&format!("{first}\r\nHost: localhost"), &policy);
        assert_eq!((request("GET / HTTP/1.1"), request("GET /events HTTP/1.1")), ("404".to_owned(), "404".to_owned()));
        assert_eq!(
            (request("POST /metrics HTTP/1.1"), request("GET /metrics HTTP/2")),
            ("405".to_owned(), "400".to_owned())
        );
        assert_eq!((request("PING"), request("GET /../x HTTP/1.0")), ("400".to_owned(), "404".to_owned()));
        assert!(parse_request(b"GET / HTTP/1.1\r\nHost: localhost\r\n", &policy).is_none());
        assert!(parse_request(&[b'x'; MAX_HEAD_LEN], &policy).unwrap().unwrap_err().starts_with(b"HTTP/1.1 431 "));
        assert_eq!(request("GET /metrics HTTP/1.1\r\nno colon"), "400");
        assert_eq!(request(&format!("GET /metrics HTTP/1.1{}", "\r\na:".repeat(2000))), "Metrics");
    }
}
