//! Names of keys, to complete one that is being typed.
//!
//! *Duty:* whether a key is being typed, and which keys begin so (SCAN). *Does not know:* who types.
//! *Invariants:* the connection of the prompt is left alone, since each search has its own. A search takes a moment and a
//! few short requests, however many keys there are. If it is refused or late, nothing is found and nothing said.
//! *Counterpart in C Redis:* none.

use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use super::reply::Reply;
use crate::base::quote::{repr, split_args};
use crate::call::Args;
use crate::resp::{Argv, encode, reader};
use crate::server::specs;
use crate::spec::extract_keys;
use crate::tools::connection::{Login, Place, Session};

/// When a search ends: it took so long, so many keys were found, or so many requests have looked at so many keys each.
const PATIENCE: Duration = Duration::from_millis(250);
const ENOUGH: usize = 100;
const REQUESTS: usize = 10;
const KEYS: &[u8] = b"1000";
/// More than the names of one reply.
const LONGEST_REPLY: usize = 16 << 20;

/// Where keys are looked for, and as whom.
pub struct Shelf {
    pub place: Place,
    pub login: Login,
}

impl Shelf {
    /// What the last word of a line may become, and where it begins. `None`: it is no key.
    pub fn complete(&self, line: &str) -> Option<(usize, Vec<String>)> {
        let (start, beginning) = typed_key(line)?;
        let mut names = Vec::new();
        // Who completes a word wants no explanation.
        let _ = self.search(&beginning, &mut names);
        names.sort();
        names.dedup();
        Some((start, names.iter().map(|name| written(name)).collect()))
    }

    fn search(&self, beginning: &[u8], names: &mut Vec<Vec<u8>>) -> io::Result<()> {
        let until = Instant::now() + PATIENCE;
        let mut session = Session::open_within(&self.place, PATIENCE)?;
        let (mut bytes, greetings) = self.login.greeting();
        // On a large server SCAN may find longer names only, and not the one that is there already.
        encode::request(&mut bytes, [b"EXISTS", beginning].into_iter());
        session.send(&bytes)?;
        let replies = (0..=greetings).map(|_| answer(&mut session, until)).collect::<io::Result<Vec<Reply>>>()?;
        // SELECT is the last greeting. A server without passwords refuses AUTH, which means nothing.
        if self.login.database != 0 && replies[replies.len() - 2].error().is_some() {
            return Ok(());
        }
        names.extend((replies.last() == Some(&Reply::Int(1))).then(|| beginning.to_vec()));
        let (pattern, mut cursor) = (pattern(beginning), b"0".to_vec());
        for _ in 0..REQUESTS {
            bytes.clear();
            encode::request(&mut bytes, [b"SCAN".as_slice(), &cursor, b"MATCH", &pattern, b"COUNT", KEYS].into_iter());
            session.send(&bytes)?;
            let reply = answer(&mut session, until)?;
            let [next, keys] = reply.parts() else { return Ok(()) };
            names.extend(keys.parts().iter().filter_map(|key| key.text().map(<[u8]>::to_vec)));
            cursor = next.text().unwrap_or(b"0").to_vec();
            if cursor == b"0" || names.len() >= ENOUGH {
                break;
            }
        }
        Ok(())
    }
}

fn answer(session: &mut Session, until: Instant) -> io::Result<Reply> {
    let left = until.saturating_duration_since(Instant::now());
    session.wait(false, Some(left))?.ok_or(ErrorKind::TimedOut)?;
    let bytes = reader::read(session.input(), LONGEST_REPLY)?;
    Reply::of(&bytes).ok_or_else(|| ErrorKind::InvalidData.into())
}

/// All that begins so, as MATCH has it.
fn pattern(beginning: &[u8]) -> Vec<u8> {
    let mut pattern = Vec::new();
    for byte in beginning {
        if b"*?[]\\".contains(byte) {
            pattern.push(b'\\');
        }
        pattern.push(*byte);
    }
    pattern.push(b'*');
    pattern
}

/// A name as it is typed: in quotes if it needs them.
fn written(name: &[u8]) -> String {
    let is_plain = |c: char| !c.is_whitespace() && !c.is_control() && !matches!(c, '"' | '\'');
    match str::from_utf8(name) {
        Ok(name) if !name.is_empty() && name.chars().all(is_plain) => name.to_owned(),
        _ => {
            let mut quoted = Vec::new();
            repr(&mut quoted, name);
            String::from_utf8_lossy(&quoted).into_owned()
        }
    }
}

/// The last word of a line, if the command takes a key there, and where it begins. With a blank at the end it is empty.
fn typed_key(line: &str) -> Option<(usize, Vec<u8>)> {
    let (start, words) = words(line)?;
    let at = words.len() - 1;
    let table = specs::table();
    let spec = table.lookup(&words[0], words.get(1).map(Vec::as_slice)).ok()?.spec;
    let mut args = Argv::from_args(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
    // Keys are found in whole requests, so what is still to come is made up.
    let is_key = (0..16).any(|_| {
        let is_found = extract_keys(spec, Args::of(&args)).iter().any(|(place, _)| *place == at);
        args.push(b"");
        is_found
    });
    (at > 0 && is_key).then(|| (start, words[at].clone()))
}

/// The words of a line that is being typed, and where the last one begins.
fn words(line: &str) -> Option<(usize, Vec<Vec<u8>>)> {
    // A quote may still be open.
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
    fn a_key_is_known_where_the_command_takes_one() {
        for (line, start, beginning) in [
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
            assert_eq!(typed_key(line), Some((start, beginning.as_bytes().to_vec())), "{line}");
        }
        for line in
            ["", "get", "get a b", "mset a 1", "publish c", "eval x 0 a", "config get x", "nothing a", "get \"a\"b"]
        {
            assert_eq!(typed_key(line), None, "{line}");
        }
    }

    #[test]
    fn a_name_is_found_and_typed_as_it_is() {
        assert_eq!(pattern(b"a*[\\"), b"a\\*\\[\\\\*");
        for name in [b"user:{1}\\".as_slice(), "\u{e9}".as_bytes(), b"a b", b"", b"it's", b"\x00\xff", b"\"", b"a\x7f"]
        {
            assert_eq!(split_args(written(name).as_bytes()), Some(vec![name.to_vec()]));
        }
        assert_eq!((written(b"user:1"), written(b"a b")), ("user:1".to_owned(), "\"a b\"".to_owned()));
    }

    #[test]
    fn a_server_that_does_not_answer_holds_nobody_up() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = silent.local_addr().expect("an address").port();
        let shelf = Shelf { place: Place::Tcp { host: "127.0.0.1".to_owned(), port }, login: Login::default() };
        let begun = Instant::now();
        assert_eq!(shelf.complete("get a"), Some((4, Vec::new())));
        assert!(begun.elapsed() < 20 * PATIENCE);
    }
}
