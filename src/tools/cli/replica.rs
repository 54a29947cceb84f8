//! A replica that keeps nothing: it shows the commands that its master sends.
//!
//! *Duty:* `--replica`, and what follows after SYNC or PSYNC as a command. *Does not know:* how a data set arrives.
//! *Counterpart in C Redis:* `slaveMode`.

use std::io::{self, Write};
use std::time::Duration;

use super::client::Client;
use super::format::{self, Output};
use super::options::Options;
use super::stdio::eprint_line;
use super::transfer::{self, PayloadEnd};
use super::{CliError, connect};

pub fn run(options: &Options) -> Result<i32, CliError> {
    let mut client = connect(options)?;
    transfer::send_replconf(&mut client, "capa", "eof")?;
    // A data set of nothing, where the master knows how.
    transfer::send_replconf(&mut client, "rdb-filter-only", "")?;
    client.send_bytes(b"SYNC\r\n")?;
    print_stream(&mut client, options)?;
    Ok(0)
}

/// The request has been sent. Ends only with the connection.
pub fn print_stream(client: &mut Client, options: &Options) -> Result<(), CliError> {
    let end = transfer::read_header(client)?;
    match &end {
        PayloadEnd::Length(len) => {
            eprint_line(format_args!("SYNC with master, discarding {len} bytes of bulk transfer..."))
        }
        PayloadEnd::EofMarker(_) => {
            eprint_line("SYNC with master, discarding bytes of bulk transfer until EOF marker...")
        }
        PayloadEnd::None => {}
    }
    let len = transfer::copy(client, &end, |_| Ok(()))?;
    match end {
        PayloadEnd::EofMarker(_) => {
            eprint_line(format_args!("SYNC done after {len} bytes. Logging commands from master."))
        }
        _ => eprint_line("SYNC done. Logging commands from master."),
    }
    let mut out = io::stdout().lock();
    loop {
        // The master begins to send when it hears that its data have come, and may not listen yet the first time.
        while !client.is_readable(Duration::from_secs(1))? {
            client.send(&[b"REPLCONF", b"ACK", b"0"])?;
        }
        out.write_all(&format::render(&client.read()?, Output::Csv, false, &options.delimiters))?;
        out.flush()?;
    }
}
