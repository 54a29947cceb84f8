//! The data set that a master sends to a replica.
//!
//! *Duty:* ask for it, read how it will come, and hand it on piece by piece. *Does not know:* the format of a snapshot.
//! *Invariant:* it ends where the master says, or with an error. *Counterpart in C Redis:* `sendSync`, `sendReplconf`.

use std::io::{self, BufRead, ErrorKind, Read};

use super::CliError;
use super::client::Client;
use super::reply::Reply;
use super::stdio::eprint_line;
use crate::base::errors::reason;
use crate::base::num;

/// How the end of the data set is known.
pub enum PayloadEnd {
    Length(u64),
    /// Behind it stand these bytes, which are no part of it.
    EofMarker(Vec<u8>),
    /// There is none: the master goes on where the replica was.
    None,
}

/// `REPLCONF name value`. False: the server does not know it, which has been told.
pub fn send_replconf(client: &mut Client, name: &str, value: &str) -> Result<bool, CliError> {
    eprint_line(format_args!("sending REPLCONF {name} {value}"));
    let reply = client.call(&[b"REPLCONF", name.as_bytes(), value.as_bytes()])?;
    if let Reply::Error(text) = &reply {
        eprint_line(format_args!("REPLCONF {name} error: {}", String::from_utf8_lossy(text)));
    }
    Ok(reply.error().is_none())
}

/// Reads what comes before the data set; SYNC or PSYNC has been sent.
pub fn read_header(client: &mut Client) -> Result<PayloadEnd, CliError> {
    loop {
        let mut line = Vec::new();
        client.with_session(|session| match session.input().take(4096).read_until(b'\n', &mut line)? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        })?;
        match line.trim_ascii_end() {
            // The master is still preparing it.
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
                return Err(CliError::new(format!("SYNC with master failed: it answers '{text}'")));
            }
        }
    }
}

/// Reads the data set up to its end; returns its length.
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
            // The master says nothing behind the mark before it is told that the data set has come.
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
