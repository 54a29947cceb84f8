//! `Stall`: a period in which a server kept its clients waiting, as a line of `INFO stalls`.
//!
//! The server writes these lines, and redis-stat reads them.
//!
//! Invariants: a line has no space, quote or colon, and has `,` and `=` only as separators, so that every client library
//! can split it. A reader ignores parts that it does not know, and takes a cause that it does not know as `Unknown`.

use std::fmt;

use super::info::part;

/// The shortest stall that is recorded. It equals the default threshold of the slow log.
pub const THRESHOLD_US: u64 = 10_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cause {
    Fork,
    /// An fsync of the AOF.
    Fsync,
    /// Another operation on a file, such as a write to the AOF.
    Disk,
    Expiry,
    Eviction,
    Defrag,
    Command,
    Script,
    /// Many commands arrived at once, and none of them explains the stall alone.
    Queue,
    /// The server was ready to run, but the kernel ran something else.
    Cpu,
    Loading,
    #[default]
    Unknown,
}

impl Cause {
    /// The work that the server times apart from commands. A cause's discriminant is its index here.
    pub const TIMED: [Cause; 6] =
        [Cause::Fork, Cause::Fsync, Cause::Disk, Cause::Expiry, Cause::Eviction, Cause::Defrag];
    const OTHERS: [Cause; 5] = [Cause::Command, Cause::Script, Cause::Queue, Cause::Cpu, Cause::Loading];

    pub fn name(self) -> &'static str {
        match self {
            Cause::Fork => "fork",
            Cause::Fsync => "fsync",
            Cause::Disk => "disk",
            Cause::Expiry => "expiry",
            Cause::Eviction => "evict",
            Cause::Defrag => "defrag",
            Cause::Command => "command",
            Cause::Script => "script",
            Cause::Queue => "queue",
            Cause::Cpu => "cpu",
            Cause::Loading => "loading",
            Cause::Unknown => "unknown",
        }
    }

    /// Returns the cause of a slow call of the command with this lower-case name.
    pub fn of_command(name: &str) -> Cause {
        match name.trim_suffix("_ro") {
            "eval" | "evalsha" | "fcall" => Cause::Script,
            _ => Cause::Command,
        }
    }
}

/// A slow call. A field is empty if it does not apply, or if the user may not read it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlowCall {
    pub command: String,
    /// The SHA-1 of a script, or the name of a function.
    pub script: Vec<u8>,
    /// The start of the first key.
    pub key: Vec<u8>,
    pub address: Vec<u8>,
    pub client_name: Vec<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Stall {
    pub cause: Cause,
    /// The Unix time of the end, in milliseconds.
    pub unix_ms: i64,
    pub us: u64,
    /// The part of `us` in which the server waited for a CPU, or 0 if the kernel does not report that.
    pub cpu_wait_us: u64,
    /// The number of commands that ran during the stall.
    pub commands: u64,
    pub call: Option<Box<SlowCall>>,
}

impl Stall {
    pub fn parse(line: &str) -> Option<Stall> {
        let number = |name| part(line, name)?.parse::<u64>().ok();
        let bytes = |name| part(line, name).map(unescape).unwrap_or_default();
        let name = part(line, "cause")?;
        let call = part(line, "command").map(|command| SlowCall {
            command: String::from_utf8_lossy(&unescape(command)).into_owned(),
            script: bytes("script"),
            key: bytes("key"),
            address: bytes("addr"),
            client_name: bytes("name"),
        });
        Some(Stall {
            cause: Cause::TIMED.into_iter().chain(Cause::OTHERS).find(|it| it.name() == name).unwrap_or_default(),
            unix_ms: part(line, "time_ms")?.parse().ok()?,
            us: number("usec")?,
            cpu_wait_us: number("cpu_wait_usec").unwrap_or(0),
            commands: number("commands").unwrap_or(0),
            call: call.map(Box::new),
        })
    }

    /// Returns the stall without the data of clients.
    pub fn redacted(&self) -> Stall {
        let name_only = |call: &SlowCall| Box::new(SlowCall { command: call.command.clone(), ..SlowCall::default() });
        Stall { call: self.call.as_deref().map(name_only), ..*self }
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stall { cause, unix_ms, us, cpu_wait_us, commands, call } = self;
        let cause = cause.name();
        write!(f, "cause={cause},time_ms={unix_ms},usec={us},cpu_wait_usec={cpu_wait_us},commands={commands}")?;
        let Some(SlowCall { command, script, key, address, client_name }) = call.as_deref() else { return Ok(()) };
        let parts: [(&str, &[u8]); 5] = [
            ("command", command.as_bytes()),
            ("script", script),
            ("key", key),
            ("addr", address),
            ("name", client_name),
        ];
        for (name, bytes) in parts.into_iter().filter(|(_, bytes)| !bytes.is_empty()) {
            write!(f, ",{name}=")?;
            for &byte in bytes {
                match byte.is_ascii_alphanumeric() || b"-._|/{}".contains(&byte) {
                    true => write!(f, "{}", char::from(byte))?,
                    false => write!(f, "%{byte:02X}")?,
                }
            }
        }
        Ok(())
    }
}

/// Reverses the percent-encoding.
fn unescape(text: &str) -> Vec<u8> {
    let mut pieces = text.split('%');
    let mut bytes = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for (digits, rest) in pieces.filter_map(|piece| piece.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(digits, 16).ok());
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_line_carries_any_bytes_without_separators() {
        let call = SlowCall { command: "del".to_owned(), key: (0..=255).collect(), ..SlowCall::default() };
        let stall = Stall { cause: Cause::Command, us: 7, call: Some(Box::new(call)), ..Stall::default() };
        let line = stall.to_string();
        assert!(!line.contains([':', ' ', '"', '\r', '\n']) && line.matches(',').count() == 6, "{line}");
        assert!(stall.redacted().to_string().ends_with(",command=del"));
        assert_eq!(Stall::parse(&line), Some(stall));
        assert_eq!(Stall::parse("cause=new,time_ms=0,usec=0,more=%"), Some(Stall::default()));
        assert!(Cause::TIMED.iter().enumerate().all(|(index, cause)| *cause as usize == index));
    }
}
