//! The HTTP resources of redis-stat: the page, its event stream and the metrics.
//!
//! Routes and authorizes a request and builds the response; the caller performs the I/O.
//!
//! Invariants: a request with an unknown name in `Host` is rejected, which prevents DNS rebinding. An IP address is
//! accepted because it cannot be rebound, and so is any request with the token, which a foreign page does not have. The
//! page contains no data; data requires the token if there is one. The browser may run only the script embedded in the
//! page.

use std::net::IpAddr;

use sha2::{Digest, Sha256};

use crate::net::http::{Request, head, response, text_response};

const PAGE: &str = include_str!("page.html");

/// The resource that a request asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resource {
    Page,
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
    /// Whether the page and its event stream are served in addition to the metrics.
    pub has_page: bool,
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
    let resource = match request.path {
        "/" if policy.has_page => return Ok(Resource::Page),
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
    if has_token || policy.token.is_none() {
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

pub fn page() -> Vec<u8> {
    let hash = |from: &str, to: &str| {
        let part = PAGE.split_once(from).and_then(|(_, rest)| rest.split_once(to)).map_or("", |(part, _)| part);
        base64(&Sha256::digest(part.as_bytes()))
    };
    let policy = format!(
        "Content-Security-Policy: default-src 'none'; connect-src 'self'; base-uri 'none'; form-action 'none'; \
         frame-ancestors 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'\r\n",
        hash("<script>", "</script>"),
        hash("<style>", "</style>")
    );
    response("200 OK", "text/html; charset=utf-8", &policy, PAGE.as_bytes())
}

/// Returns the response head of the server-sent event stream, which has no length.
pub fn events() -> Vec<u8> {
    head("200 OK", "text/event-stream", "X-Accel-Buffering: no\r\n")
}

fn base64(bytes: &[u8]) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let group = |three: &[u8]| {
        let bits = (0..3).fold(0u32, |bits, at| bits << 8 | u32::from(*three.get(at).unwrap_or(&0)));
        let letter = |at: usize| if at <= three.len() { LETTERS[(bits >> (18 - 6 * at)) as usize & 63] } else { b'=' };
        (0..4).map(letter).map(char::from).collect::<String>()
    };
    bytes.chunks(3).map(group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::http::MAX_HEAD_LEN;

    fn status(head: &str, policy: &AccessPolicy) -> String {
        match parse_request(format!("{head}\r\n\r\n").as_bytes(), policy).unwrap() {
            Ok(wanted) => format!("{wanted:?}"),
            Err(answer) => String::from_utf8(answer).unwrap()[9..12].to_owned(),
        }
    }

    #[test]
    fn unknown_host_header_is_rejected() {
        let policy = AccessPolicy { name: Some("db.local".to_owned()), token: None, has_page: true };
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
        let policy = AccessPolicy { name: None, token: Some("s3cret".to_owned()), has_page: true };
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

    #[test]
    fn page_complies_with_content_security_policy() {
        assert_eq!([&b""[..], b"f", b"fo", b"foo", b"foob"].map(base64), ["", "Zg==", "Zm8=", "Zm9v", "Zm9vYg=="]);
        assert_eq!((PAGE.matches("<script").count(), PAGE.matches("<style").count()), (1, 1));
        // The page must never interpret server data as markup or load anything from another origin.
        for word in
            ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "://", " style=", "onclick="]
        {
            let allowed = if word == "://" { PAGE.matches("http://www.w3.org/2000/svg").count() } else { 0 };
            assert_eq!(PAGE.matches(word).count(), allowed, "{word}");
        }
    }
}
