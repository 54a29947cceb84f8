//! Tab completion of key names.
//!
//! Detects whether the word being typed is a key, and finds the keys with that prefix using SCAN.
//!
//! Invariants: each search uses its own connection, so the prompt's connection is unaffected. A search is limited to a
//! short time and a few requests, regardless of the number of keys. Errors and timeouts are silent.
//!
//! Counterpart in C Redis: none.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use redstart_base::quote::split_args;
use redstart_base::resp::{Argv, encode, reader};
use redstart_server::commands::specs;
use redstart_store::call::Args;
use redstart_store::spec::extract_keys;

use super::escape::{Charset, is_printable};
use super::reply::Reply;
use crate::connection::{Endpoint, Login, Session};

/// The time limit of one search for key name completions. The next constants limit the number of matches and SCAN
/// requests, and set SCAN's COUNT.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_MATCHES: usize = 100;
const MAX_REQUESTS: usize = 10;
const SCAN_COUNT: &[u8] = b"1000";
/// A size limit well above that of any expected SCAN reply.
const MAX_REPLY_LEN: usize = 16 << 20;

/// The server and login used to look up key names.
pub struct KeySource {
    pub endpoint: Endpoint,
    pub login: Login,
}

impl KeySource {
    /// Returns the start offset and the completions of the last word of `line`, or `None` if that word is not a key.
    pub fn complete(&self, line: &str) -> Option<(usize, Vec<String>)> {
        let (start, prefix) = typed_key(line)?;
        let mut names = Vec::new();
        // Completion is best effort, so errors are ignored.
        let _ = self.search(&prefix, &mut names);
        names.sort();
        names.dedup();
        Some((start, names.iter().map(|name| quote_if_needed(name)).collect()))
    }

    /// Sends one command on a new connection and returns its reply.
    pub fn call(&self, words: &[&[u8]]) -> io::Result<Reply> {
        let until = Instant::now() + SEARCH_TIMEOUT;
        let mut session = Session::open_with_timeout(&self.endpoint, SEARCH_TIMEOUT)?;
        let (mut bytes, handshake_replies) = self.login.handshake();
        encode::request(&mut bytes, words.iter().copied());
        session.send(&bytes)?;
        for _ in 0..handshake_replies {
            read_reply(&mut session, until)?;
        }
        read_reply(&mut session, until)
    }

    fn search(&self, prefix: &[u8], names: &mut Vec<Vec<u8>>) -> io::Result<()> {
        let until = Instant::now() + SEARCH_TIMEOUT;
        let mut session = Session::open_with_timeout(&self.endpoint, SEARCH_TIMEOUT)?;
        let (mut bytes, handshake_replies) = self.login.handshake();
        // On a large dataset the limited SCAN may miss the key that equals the prefix, so check for it directly.
        encode::request(&mut bytes, [b"EXISTS", prefix].into_iter());
        session.send(&bytes)?;
        let replies =
            (0..=handshake_replies).map(|_| read_reply(&mut session, until)).collect::<io::Result<Vec<Reply>>>()?;
        // Stop if SELECT, the last handshake command, has failed. AUTH errors are ignored, because a server without a
        // password rejects AUTH.
        if self.login.database != 0 && replies[replies.len() - 2].error().is_some() {
            return Ok(());
        }
        names.extend((replies.last() == Some(&Reply::Int(1))).then(|| prefix.to_vec()));
        let (pattern, mut cursor) = (pattern(prefix), b"0".to_vec());
        for _ in 0..MAX_REQUESTS {
            bytes.clear();
            encode::request(
                &mut bytes,
                [b"SCAN".as_slice(), &cursor, b"MATCH", &pattern, b"COUNT", SCAN_COUNT].into_iter(),
            );
            session.send(&bytes)?;
            let reply = read_reply(&mut session, until)?;
            let [next, keys] = reply.elements() else { return Ok(()) };
            names.extend(keys.elements().iter().filter_map(|key| key.text().map(<[u8]>::to_vec)));
            cursor = next.text().unwrap_or(b"0").to_vec();
            if cursor == b"0" || names.len() >= MAX_MATCHES {
                break;
            }
        }
        Ok(())
    }
}

fn read_reply(session: &mut Session, until: Instant) -> io::Result<Reply> {
    let left = until.saturating_duration_since(Instant::now());
    session.wait(false, Some(left))?.ok_or(ErrorKind::TimedOut)?;
    let bytes = reader::read(session.input(), MAX_REPLY_LEN)?;
    Reply::parse(&bytes).ok_or_else(|| ErrorKind::InvalidData.into())
}

/// Returns a MATCH pattern for all keys that start with `prefix`.
pub fn pattern(prefix: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in prefix {
        if b"*?[]\\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

/// Formats a key name as it must be typed, quoting it if needed.
pub fn quote_if_needed(name: &[u8]) -> String {
    let is_plain = |c: char| is_printable(c) && !matches!(c, ' ' | '"' | '\'');
    match str::from_utf8(name) {
        Ok(name) if !name.is_empty() && name.chars().all(is_plain) => name.to_owned(),
        _ => Charset::Utf8.quoted(name),
    }
}

/// Returns the start offset and text of the last word of `line`, if the command takes a key at that position. After a
/// trailing space the word is empty.
fn typed_key(line: &str) -> Option<(usize, Vec<u8>)> {
    let (start, words) = words(line)?;
    let at = words.len() - 1;
    let table = specs::table();
    let spec = table.lookup(&words[0], words.get(1).map(Vec::as_slice)).ok()?.spec;
    let mut args = Argv::from_args(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    // Key positions are only defined for complete commands, so append empty arguments until the last typed word is
    // recognized as a key.
    let is_key = (0..16).any(|_| {
        let is_found = extract_keys(spec, Args::of(&args)).iter().any(|(index, _)| *index == at);
        args.push(b"");
        is_found
    });
    (at > 0 && is_key).then(|| (start, words[at].clone()))
}

/// Splits a partially typed line. Returns the start offset of the last word, and all words.
pub fn words(line: &str) -> Option<(usize, Vec<Vec<u8>>)> {
    // The line may end inside a quoted word, so also try it with each closing quote appended.
    let closed = |end: &'static str| Some((end, split_args(&[line, end].concat().into_bytes())?));
    let (end, mut words) = ["", "\"", "'"].into_iter().find_map(closed)?;
    let ends_word = |before: &str| before.is_empty() || before.ends_with([' ', '\t']);
    if end.is_empty() && ends_word(line) {
        words.push(Vec::new());
        return Some((line.len(), words));
    }
    let begins = |at: &usize| {
        let before = &line[..*at];
        ends_word(before) && split_args(before.as_bytes()).is_some_and(|before| before.len() + 1 == words.len())
    };
    let start = (0..line.len()).rev().filter(|at| line.is_char_boundary(*at)).find(begins)?;
    Some((start, words))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_argument_positions_are_detected() {
        for (line, start, prefix) in [
            ("get us", 4, "us"),
            ("GET ", 4, ""),
            ("smove a b", 8, "b"),
            ("mset a 1 b", 9, "b"),
            ("blpop a b", 8, "b"),
            ("object encoding k", 16, "k"),
            ("eval x 2 a b", 11, "b"),
            ("xread count 1 streams s", 22, "s"),
            ("get \"a b", 4, "a b"),
            ("get 'a", 4, "a"),
            ("get \u{e9}", 4, "\u{e9}"),
        ] {
            assert_eq!(typed_key(line), Some((start, prefix.as_bytes().to_vec())), "{line}");
        }
        for line in
            ["", "get", "get a b", "mset a 1", "publish c", "eval x 0 a", "config get x", "nothing a", "get \"a\"b"]
        {
            assert_eq!(typed_key(line), None, "{line}");
        }
    }

    #[test]
    fn key_names_are_escaped_for_match_and_for_input() {
        assert_eq!(pattern(b"a*[\\"), b"a\\*\\[\\\\*");
        for name in [b"user:{1}\\".as_slice(), "\u{e9}".as_bytes(), b"a b", b"", b"it's", b"\x00\xff", b"\"", b"a\x7f"]
        {
            assert_eq!(split_args(quote_if_needed(name).as_bytes()), Some(vec![name.to_vec()]));
        }
        assert_eq!((quote_if_needed(b"user:1"), quote_if_needed(b"a b")), ("user:1".to_owned(), "\"a b\"".to_owned()));
    }

    #[test]
    fn completion_times_out_on_unresponsive_server() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = silent.local_addr().expect("an address").port();
        let source =
            KeySource { endpoint: Endpoint::Tcp { host: "127.0.0.1".to_owned(), port }, login: Login::default() };
        assert_eq!(source.complete("get a"), Some((4, Vec::new())));
    }
}
