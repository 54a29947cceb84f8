//! `--pipe`, which sends standard input to the server unchanged, for mass insertion.
//!
//! Counts the replies and prints errors. An ECHO of random bytes follows the input, and its reply marks the end.
//!
//! Counterpart in C Redis: `pipeMode`.

use std::io::{self, BufRead, ErrorKind, Read, Write};
use std::time::Duration;

use redstart_base::errors::reason;
use redstart_base::resp::encode;
use redstart_base::resp::reader::{self, Element, ReplyScanner};
use redstart_base::rng::Rng;
use redstart_os::sys::clock;

use super::client::Client;
use super::options::Options;
use super::stdio::{LenientStdout, eprint_line};
use super::{CliError, connect, utf8_text};

#[derive(Default)]
struct Count {
    replies: u64,
    errors: u64,
}

pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut client = connect(options)?;
    let mut rng = Rng::new(clock::monotonic_ns());
    let marker: Vec<u8> = (0..20).map(|_| b'a' + rng.below(26) as u8).collect();
    let (mut to_send, mut arrived, mut count, mut has_ended) = (Vec::new(), Vec::new(), Count::default(), false);
    let timeout = match options.pipe_timeout_s {
        0 => None,
        seconds => Some(Duration::from_secs(seconds)),
    };
    let mut is_first_read = true;
    loop {
        let Some((can_read, can_write)) = ready(&mut client, !has_ended || !to_send.is_empty(), timeout)? else {
            eprint_line(format_args!("No replies for {} seconds: exiting.", options.pipe_timeout_s));
            count.errors += 1;
            break;
        };
        if can_read {
            client.with_session(|session| {
                let bytes = session.input().fill_buf()?;
                let len = bytes.len();
                arrived.extend_from_slice(bytes);
                session.input().consume(len);
                if len == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
            })?;
            if consume_replies(&mut arrived, &marker, &mut count)? {
                writeln!(LenientStdout, "Last reply received from server.")?;
                break;
            }
        }
        if can_write {
            if to_send.is_empty() {
                let read = if std::mem::take(&mut is_first_read) { fill_first } else { fill };
                has_ended = read(&mut to_send)? == 0;
                if has_ended {
                    // The input may lack a final line ending, so add one before the ECHO.
                    to_send.extend_from_slice(b"\r\n");
                    encode::request(&mut to_send, [b"ECHO".as_slice(), &marker].into_iter());
                    writeln!(LenientStdout, "All data transferred. Waiting for the last reply...")?;
                }
            }
            client.send_bytes(&to_send)?;
            to_send.clear();
        }
    }
    writeln!(LenientStdout, "errors: {}, replies: {}", count.errors, count.replies)?;
    Ok(i32::from(count.errors > 0))
}

/// Waits and returns whether the connection is readable and writable. Returns `None` if all input has been sent and no
/// reply arrived within `timeout`.
fn ready(client: &mut Client, wants_write: bool, timeout: Option<Duration>) -> Result<Option<(bool, bool)>, CliError> {
    Ok(client.with_session(|session| session.wait(wants_write, timeout.filter(|_| !wants_write)))?)
}

/// Reads the next chunk of standard input into `to_send`. Returns its length, or 0 at EOF.
fn fill(to_send: &mut Vec<u8>) -> Result<usize, CliError> {
    to_send.resize(16 << 10, 0);
    let len = io::stdin().lock().read(to_send);
    let len = len.map_err(|error| CliError::new(format!("Error reading from stdin: {}", reason(&error))))?;
    to_send.truncate(len);
    Ok(len)
}

/// Like [`fill`], for the start of the input: removes a byte order mark, which the returned length still includes.
fn fill_first(to_send: &mut Vec<u8>) -> Result<usize, CliError> {
    // Read at least four bytes, which are needed to recognize a byte order mark and may arrive in several reads.
    let (mut start, mut chunk) = (Vec::new(), Vec::new());
    while start.len() < 4 && fill(&mut chunk)? > 0 {
        start.append(&mut chunk);
    }
    to_send.extend_from_slice(utf8_text(&start, "standard input")?);
    Ok(start.len())
}

/// Consumes and counts the complete replies in `arrived`. Returns true once the final ECHO reply is found.
fn consume_replies(arrived: &mut Vec<u8>, marker: &[u8], count: &mut Count) -> Result<bool, CliError> {
    let malformed = |_| CliError::new("Error reading replies from server");
    let mut at = 0;
    while let Some(len) = ReplyScanner::default().find_end(&arrived[at..]).map_err(malformed)? {
        match reader::next(&arrived[at..]).map_err(malformed)? {
            Some((Element::Bulk(text), _)) if text == marker => return Ok(true),
            Some((Element::Error(text), _)) => {
                eprint_line(format_args!("{}", String::from_utf8_lossy(text)));
                count.errors += 1;
            }
            _ => {}
        }
        count.replies += 1;
        at += len;
    }
    arrived.drain(..at);
    Ok(false)
}
