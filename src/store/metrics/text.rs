//! `Text`: a writer for the Prometheus text format.
//!
//! Invariants: all samples of a metric family follow its single header, and a family without samples has no header.
//! Label values are escaped.

use std::io::Write;

use redstart_base::{float, num};

use super::{BUCKETS_USEC, Source};

pub type Labels<'a> = [(&'a str, &'a str)];

#[derive(Clone, Copy)]
pub enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
            Kind::Summary => "summary",
        }
    }
}

pub struct Text<'a> {
    out: Vec<u8>,
    sources: &'a [Source<'a>],
}

/// Writes the samples that one server contributes to one metric family.
pub struct Samples<'a> {
    out: &'a mut Vec<u8>,
    name: &'a str,
    server: Option<&'a str>,
}

/// Estimates of the text's size per server and per command, which save reallocations.
const SERVER_BYTES: usize = 35_000;
const COMMAND_BYTES: usize = 2_400;

impl<'a> Text<'a> {
    pub fn new(sources: &'a [Source<'a>]) -> Text<'a> {
        let size = sources.iter().map(|source| SERVER_BYTES + COMMAND_BYTES * source.histograms.len()).sum();
        Text { out: Vec::with_capacity(size), sources }
    }

    pub fn sources(&self) -> &'a [Source<'a>] {
        self.sources
    }

    /// Writes one metric family. `write` is called for each server.
    pub fn family(&mut self, name: &str, kind: Kind, help: &str, write: impl Fn(&Source<'_>, &mut Samples<'_>)) {
        let start = self.out.len();
        self.header(name, kind, help);
        let header_end = self.out.len();
        for source in self.sources {
            write(source, &mut Samples { out: &mut self.out, name, server: source.name });
        }
        if self.out.len() == header_end {
            self.out.truncate(start);
        }
    }

    /// Writes a metric family that has at most one sample per server.
    pub fn single(&mut self, name: &str, kind: Kind, help: &str, value: impl Fn(&Source<'_>) -> Option<f64>) {
        self.family(name, kind, help, |source, samples| samples.put(&[], value(source)));
    }

    /// Writes `redis_up`, the only family that also covers the servers that do not answer.
    pub fn up(&mut self, unreachable: &[Option<&str>]) {
        const NAME: &str = "redis_up";
        self.header(NAME, Kind::Gauge, "1 if the server answers");
        let answering = self.sources.iter().map(|source| (source.name, 1.0));
        for (server, value) in answering.chain(unreachable.iter().map(|name| (*name, 0.0))) {
            Samples { out: &mut self.out, name: NAME, server }.put(&[], Some(value));
        }
    }

    fn header(&mut self, name: &str, kind: Kind, help: &str) {
        for piece in ["# HELP ", name, " ", help, "\n# TYPE ", name, " ", kind.name(), "\n"] {
            self.out.extend_from_slice(piece.as_bytes());
        }
    }

    pub fn finish(self) -> Vec<u8> {
        self.out
    }
}

impl Samples<'_> {
    /// Writes a sample, unless `value` is `None`.
    pub fn put(&mut self, labels: &Labels<'_>, value: Option<f64>) {
        self.put_suffixed("", labels, value);
    }

    /// Writes a sample whose name has a suffix such as `_sum`, unless `value` is `None`.
    pub fn put_suffixed(&mut self, suffix: &str, labels: &Labels<'_>, value: Option<f64>) {
        let Some(value) = value.filter(|value| value.is_finite()) else { return };
        let has_labels = self.begin(suffix, labels);
        self.out.extend_from_slice(if has_labels { b"} " } else { b" " });
        match float::as_whole(value) {
            Some(whole) => num::write_i64(self.out, whole),
            None => write!(self.out, "{value}").expect("writing to memory cannot fail"),
        }
        self.out.push(b'\n');
    }

    /// Writes the buckets and the count of a histogram. Buckets are most of the text, so the name and labels are
    /// formatted once and then copied.
    pub fn put_histogram(&mut self, labels: &Labels<'_>, cumulative: &[u64; BUCKETS_USEC.len()], count: u64) {
        let start = self.out.len();
        let has_labels = self.begin("_bucket", labels);
        self.out.extend_from_slice(if has_labels { b",le=\"" } else { b"{le=\"" });
        let prefix = start..self.out.len();
        for (bound, calls) in BUCKETS_USEC.iter().zip(cumulative) {
            num::write_u64(self.out, *bound);
            self.out.extend_from_slice(b"\"} ");
            num::write_u64(self.out, *calls);
            self.out.push(b'\n');
            self.out.extend_from_within(prefix.clone());
        }
        self.out.extend_from_slice(b"+Inf\"} ");
        num::write_u64(self.out, count);
        self.out.push(b'\n');
        self.put_suffixed("_count", labels, Some(count as f64));
    }

    /// Writes a sample's name and labels without the closing brace. Returns true if there are labels.
    fn begin(&mut self, suffix: &str, labels: &Labels<'_>) -> bool {
        self.out.extend_from_slice(self.name.as_bytes());
        self.out.extend_from_slice(suffix.as_bytes());
        let mut separator = b'{';
        for (name, value) in self.server.map(|server| ("server", server)).iter().chain(labels) {
            self.out.push(std::mem::replace(&mut separator, b','));
            self.out.extend_from_slice(name.as_bytes());
            self.out.extend_from_slice(b"=\"");
            for byte in value.bytes() {
                match byte {
                    b'\\' | b'"' => self.out.extend_from_slice(&[b'\\', byte]),
                    b'\n' => self.out.extend_from_slice(b"\\n"),
                    _ => self.out.push(byte),
                }
            }
            self.out.push(b'"');
        }
        separator == b','
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_escape_label_values() {
        let mut out = Vec::new();
        Samples { out: &mut out, name: "up", server: Some("a\"} 1\nup{x=\"\\") }.put(&[("db", "0")], Some(0.5));
        assert_eq!(String::from_utf8(out).unwrap(), "up{server=\"a\\\"} 1\\nup{x=\\\"\\\\\",db=\"0\"} 0.5\n");
    }
}
