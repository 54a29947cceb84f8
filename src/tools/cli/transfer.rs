//! Receives the RDB payload of a full sync.
//!
//! Configures the transfer, reads its header and passes the bytes to a callback without parsing them.
//!
//! Invariants: a transfer ends either where the master indicated or with an error.
//!
//! Counterpart in C Redis: `sendSync`, `sendReplconf`.

use std::io::{self, BufRead, ErrorKind, Read};

use redstart_base::errors::reason;
use redstart_base::num;

use super::CliError;
use super::client::Client;
use super::reply::Reply;
use super::stdio::eprint_line;

/// How the end of the RDB payload is detected.
pub enum PayloadEnd {
    Length(u64),
    /// The payload is followed by this EOF marker.
    EofMarker(Vec<u8>),
    /// There is no payload, because the master accepted a partial resync.
    None,
}

/// Sends `REPLCONF name value`. Prints the error and returns false if the server rejects it.
pub fn send_replconf(client: &mut Client, name: &str, value: &str) -> Result<bool, CliError> {
    eprint_line(format_args!("sending REPLCONF {name} {value}"));
    let reply = client.call(&[b"REPLCONF", name.as_bytes(), value.as_bytes()])?;
    if let Reply::Error(text) = &reply {
        eprint_line(format_args!("REPLCONF {name} error: {}", String::from_utf8_lossy(text)));
    }
    Ok(reply.error().is_none())
}

/// Reads the header that precedes the payload. SYNC or PSYNC must already have been sent.
pub fn read_header(client: &mut Client) -> Result<PayloadEnd, CliError> {
    loop {
        let mut line = Vec::new();
        client.with_session(|session| match session.input().take(4096).read_until(b'\n', &mut line)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        })?;
        match line.trim_ascii_end() {
            // A keepalive newline: the master is still preparing the snapshot.
            [] => {}
            [b'-', text @ ..] => {
                return Err(CliError::new(format!("SYNC with master failed: {}", String::from_utf8_lossy(text))));
            }
            [b'+', text @ ..] if text.starts_with(b"CONTINUE") => return Ok(PayloadEnd::None),
            [b'+', ..] => {}
            [b'$', b'E', b'O', b'F', b':', mark @ ..] => return Ok(PayloadEnd::EofMarker(mark.to_vec())),
            [b'$', len @ ..] if num::parse_u64(len).is_some() => {
                return Ok(PayloadEnd::Length(num::parse_u64(len).unwrap_or_default()));
            }
            other => {
                let text = String::from_utf8_lossy(other).into_owned();
                return Err(CliError::new(format!("SYNC with master failed: unexpected reply '{text}'")));
            }
        }
    }
}

/// Passes the payload to `sink` in chunks and returns its length.
pub fn copy(
    client: &mut Client,
    end: &PayloadEnd,
    mut sink: impl FnMut(&[u8]) -> io::Result<()>,
) -> Result<u64, CliError> {
    let (mut len, mut held) = (0, Vec::new());
    let mut emit =
        |bytes: &[u8]| sink(bytes).map_err(|e| CliError::new(format!("Error writing data to file: {}", reason(&e))));
    loop {
        let most = match end {
            PayloadEnd::None => return Ok(0),
            PayloadEnd::Length(total) if *total == len => return Ok(len),
            PayloadEnd::Length(total) => total - len,
            // No read limit is needed, because the master sends nothing after the EOF marker until it receives REPLCONF
            // ACK.
            PayloadEnd::EofMarker(_) => u64::MAX,
        };
        let before = held.len();
        client.with_session(|session| {
            let arrived = session.input().fill_buf()?;
            let taken = usize::try_from(most).unwrap_or(usize::MAX).min(arrived.len());
            held.extend_from_slice(&arrived[..taken]);
            session.input().consume(taken);
            if taken == 0 { Err(ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
        })?;
        let kept = match end {
            PayloadEnd::EofMarker(mark) if held.ends_with(mark) => {
                held.truncate(held.len() - mark.len());
                emit(&held)?;
                return Ok(len + held.len() as u64);
            }
            PayloadEnd::EofMarker(mark) => mark.len().min(held.len()),
            _ => 0,
        };
        debug_assert!(held.len() > before);
        let ready_len = held.len() - kept;
        emit(&held[..ready_len])?;
        len += ready_len as u64;
        held.drain(..ready_len);
    }
}
