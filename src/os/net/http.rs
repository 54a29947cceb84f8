//! A minimal HTTP/1 implementation, for the server's `metrics-port` and for redis-stat.
//!
//! Parses a request head with `httparse` and builds responses; the caller performs the I/O. No framework is needed,
//! because each connection carries one request without a body, and nothing is negotiated.
//!
//! Invariants: every response closes the connection and forbids caching.

use std::borrow::Cow;

/// The size at which an incomplete request head is rejected.
pub const MAX_HEAD_LEN: usize = 8192;

/// A complete request head.
pub struct Request<'a> {
    pub method: &'a str,
    /// The request target without its query string.
    pub path: &'a str,
    query: &'a str,
    headers: Vec<httparse::Header<'a>>,
}

impl<'a> Request<'a> {
    /// Parses a request head. Returns `None` if it is incomplete. An `Err` holds the complete error response.
    pub fn parse(bytes: &'a [u8]) -> Option<Result<Request<'a>, Vec<u8>>> {
        let mut headers = vec![httparse::EMPTY_HEADER; memchr::memchr_iter(b'\n', bytes).count()];
        let mut request = httparse::Request::new(&mut headers);
        let (status, why) = match request.parse(bytes) {
            Ok(httparse::Status::Complete(_)) => {
                let (method, target) = (request.method.unwrap_or_default(), request.path.unwrap_or_default());
                let (path, query) = target.split_once('?').unwrap_or((target, ""));
                return Some(Ok(Request { method, path, query, headers: request.headers.to_vec() }));
            }
            Ok(httparse::Status::Partial) if bytes.len() < MAX_HEAD_LEN => return None,
            Ok(httparse::Status::Partial) => ("431 Request Header Fields Too Large", "too long"),
            Err(httparse::Error::Version) => ("400 Bad Request", "not an HTTP/1 request"),
            Err(_) => ("400 Bad Request", "not an HTTP request"),
        };
        Some(Err(text_response(status, "", why)))
    }

    /// Returns the values of all headers with this name.
    pub fn header_values(&self, name: &str) -> Vec<Cow<'a, str>> {
        let headers = self.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        headers.map(|header| String::from_utf8_lossy(header.value)).collect()
    }

    /// Returns the percent-decoded value of a query parameter, or `None` if it is missing or malformed.
    pub fn parameter(&self, name: &str) -> Option<String> {
        let encoded = self.query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
        String::from_utf8(percent_decode(encoded.replace('+', " ").as_bytes()).ok()?).ok()
    }
}

/// Decodes percent escapes, such as `%41` for `A`.
pub fn percent_decode(text: &[u8]) -> Result<Vec<u8>, String> {
    let (mut bytes, mut rest) = (Vec::new(), text);
    while let [first, tail @ ..] = rest {
        (bytes, rest) = match (first, tail) {
            (b'%', [high, low, tail @ ..]) => {
                let digit = |byte: u8| char::from(byte).to_digit(16).ok_or("Illegal character in URI encoding");
                bytes.push((digit(*high)? << 4 | digit(*low)?) as u8);
                (bytes, tail)
            }
            (b'%', _) => return Err("Incomplete URI encoding".to_owned()),
            _ => {
                bytes.push(*first);
                (bytes, tail)
            }
        };
    }
    Ok(bytes)
}

/// Returns a response whose body is one line of plain text.
pub fn text_response(status: &str, extra_headers: &str, line: &str) -> Vec<u8> {
    response(status, "text/plain; charset=utf-8", extra_headers, format!("{line}\n").as_bytes())
}

/// Turns metrics in the Prometheus text format into a response. The text is large, so its buffer is reused.
pub fn metrics_response(mut text: Vec<u8>) -> Vec<u8> {
    let length = format!("Content-Length: {}\r\n", text.len());
    text.splice(..0, head("200 OK", "text/plain; version=0.0.4; charset=utf-8", &length));
    text
}

pub fn response(status: &str, kind: &str, extra_headers: &str, body: &[u8]) -> Vec<u8> {
    let mut bytes = head(status, kind, &format!("Content-Length: {}\r\n{extra_headers}", body.len()));
    bytes.extend_from_slice(body);
    bytes
}

pub fn head(status: &str, kind: &str, extra_headers: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\n{extra_headers}Cache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n\
         Referrer-Policy: no-referrer\r\nConnection: close\r\n\r\n"
    )
    .into_bytes()
}

/// Returns a response without its body, as the method HEAD requires.
pub fn without_body(response: &[u8]) -> &[u8] {
    memchr::memmem::find(response, b"\r\n\r\n").map_or(response, |at| &response[..at + 4])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_request_is_incomplete_until_its_last_byte() {
        let head = b"GET /a?b HTTP/1.1\r\nHost: x\r\nAccept: y\r\n\r\n";
        assert!((0..head.len()).all(|len| Request::parse(&head[..len]).is_none()));
        let request = Request::parse(head).unwrap().unwrap();
        assert_eq!((request.method, request.path), ("GET", "/a"));
        assert_eq!(request.header_values("accept"), ["y"]);
    }

    #[test]
    fn http_query_parameters_are_decoded() {
        let target = |query: &str| {
            let head = format!("GET /?{query} HTTP/1.1\r\n\r\n");
            Request::parse(head.as_bytes()).unwrap().unwrap().parameter("target")
        };
        assert_eq!(target("targets=x&target=%5B%3a%3A1%5D:7+").as_deref(), Some("[::1]:7 "));
        assert_eq!(["", "target", "target=%4", "target=%zz", "target=%ff"].map(target), [const { None }; 5]);
    }
}
