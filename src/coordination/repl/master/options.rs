//! [`Options`]: the settings that a connection has sent with REPLCONF, before or after becoming a replica.
//!
//! Invariants: as in Redis, options that precede an invalid one remain applied.
//!
//! Counterpart in C Redis: `replconfCommand`, `slave_capa`, `slave_req`.

use redstart_base::ids::RunId;
use redstart_base::num;
use redstart_base::quote::split_args;

use crate::repl::group::{self, Hello};
use crate::repl::replica::ANNOUNCED_VALKEY_VERSION;
use crate::repl::restart::Claim;

/// The maximum length of `ip-address`, one byte less than the buffer in C Redis.
const ADDRESS_MAX: usize = 255;

/// The major version of Valkey that introduced hash field TTLs, with an RDB encoding of its own.
const FIRST_VALKEY_WITH_FIELD_TTLS: u64 = 9;

/// What the snapshot for a replica's full sync omits, and which encoding it uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub exclude_data: bool,
    pub exclude_functions: bool,
    /// Write hashes with field TTLs in Valkey's encoding, which Redis cannot read.
    pub for_valkey: bool,
}

impl Filter {
    pub(crate) fn is_any(self) -> bool {
        self.exclude_data || self.exclude_functions || self.for_valkey
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The replica's port, or 0 if it has not sent one.
    pub listening_port: i64,
    pub ip_address: Option<Vec<u8>>,
    /// `capa eof`: the replica accepts an RDB transfer that ends with an EOF mark instead of having a known length.
    /// `capa psync2` (next field): the replica accepts a new replication id in `+CONTINUE`.
    pub(crate) eof: bool,
    pub psync2: bool,
    /// The replica requests only the RDB, not the stream.
    pub rdb_only: bool,
    pub(crate) filter: Filter,
    /// The replica is a Valkey server that reads hashes with field TTLs only in Valkey's encoding.
    pub(crate) valkey: bool,
    /// The replica's cluster node id. A replica that sends it understands `CLUSTER FAILOVER REPLICAID`.
    pub node_id: Option<RunId>,
    /// `ack-group`: the state of a replica that has `min-replicas-to-ack` set.
    pub group: Option<Hello>,
    /// The data that the replica has received from this address before it lost its link.
    pub claim: Option<Claim>,
}

/// The offsets reported by REPLCONF ACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acked {
    /// The offset that the replica has applied.
    pub(crate) offset: i64,
    /// The offset that the replica has fsynced to its AOF (`FACK`, since Redis 7.2).
    pub(crate) on_disk: Option<i64>,
}

/// The outcome of REPLCONF, which determines the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replconf {
    Ok,
    /// REPLCONF ACK, which gets no reply. Record the offsets if the sender is a replica. Holds `None` if the offset is
    /// not a number.
    Ack(Option<Acked>),
    /// REPLCONF GETACK, which gets no reply. If the sender is this server's master, send it an ACK.
    GetAck,
}

impl Options {
    /// Returns the capabilities that every Redstart server has.
    pub fn of_redstart() -> Options {
        Options { eof: true, psync2: true, ..Options::default() }
    }

    /// Applies the arguments after `REPLCONF`. The error message has no `ERR ` prefix.
    pub fn apply(&mut self, args: &[&[u8]]) -> Result<Replconf, String> {
        let (pairs, []) = args.as_chunks::<2>() else { return Err("syntax error".to_string()) };
        for pair in pairs {
            let value = pair[1];
            match pair[0].to_ascii_lowercase().as_slice() {
                b"listening-port" => self.listening_port = integer(value)?,
                b"ip-address" if value.len() <= ADDRESS_MAX => self.ip_address = Some(value.to_vec()),
                b"ip-address" => {
                    let len = value.len();
                    return Err(format!("REPLCONF ip-address provided by replica instance is too long: {len} bytes"));
                }
                b"capa" if value.eq_ignore_ascii_case(b"eof") => self.eof = true,
                b"capa" if value.eq_ignore_ascii_case(b"psync2") => self.psync2 = true,
                b"capa" => self.claim = Claim::parse(value).or(self.claim),
                b"version" => {
                    self.valkey = value != ANNOUNCED_VALKEY_VERSION && major(value) >= FIRST_VALKEY_WITH_FIELD_TTLS
                }
                b"set-cluster-node-id" => self.node_id = Some(RunId::parse(value).ok_or("Invalid node id")?),
                b"ack-group" => self.group = Some(group::parse(value).ok_or("Invalid ack-group")?),
                b"ack" => return Ok(Replconf::Ack(acked(args))),
                b"getack" => return Ok(Replconf::GetAck),
                b"rdb-only" => match integer(value)? {
                    only @ 0..=1 => self.rdb_only = only == 1,
                    _ => return Err("value is out of range, value must between 0 and 1".to_string()),
                },
                b"rdb-filter-only" => self.filter_only(value)?,
                _ => return Err(format!("Unrecognized REPLCONF option: {}", String::from_utf8_lossy(pair[0]))),
            }
        }
        Ok(Replconf::Ok)
    }

    /// Applies `rdb-filter-only`: the snapshot for this replica omits everything except the parts that `value` names.
    fn filter_only(&mut self, value: &[u8]) -> Result<(), String> {
        let parts = split_args(value).ok_or("Missing rdb-filter-only values")?;
        self.filter = Filter { exclude_data: true, exclude_functions: true, ..self.filter };
        for part in parts {
            if !part.eq_ignore_ascii_case(b"functions") {
                return Err(format!("Unsupported rdb-filter-only option: {}", String::from_utf8_lossy(&part)));
            }
            self.filter.exclude_functions = false;
        }
        Ok(())
    }
}

/// Parses `ACK offset [FACK offset]` and ignores any arguments that follow.
fn acked(args: &[&[u8]]) -> Option<Acked> {
    let at = args.iter().position(|word| word.eq_ignore_ascii_case(b"ack"))?;
    let offset = num::parse_i64(args.get(at + 1)?)?;
    let on_disk = match args.get(at + 2..at + 4) {
        Some([word, value]) if word.eq_ignore_ascii_case(b"fack") => num::parse_i64(value),
        _ => None,
    };
    Some(Acked { offset, on_disk })
}

/// Returns the major version number.
fn major(version: &[u8]) -> u64 {
    version.split(|byte| *byte == b'.').next().and_then(num::parse_u64).unwrap_or(0)
}

fn integer(text: &[u8]) -> Result<i64, String> {
    num::parse_i64(text).ok_or_else(|| "value is not an integer or out of range".to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(options: &mut Options, line: &str) -> Result<Replconf, String> {
        let args = split_args(line.as_bytes()).unwrap();
        options.apply(&args.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    #[test]
    fn replconf_parses_options_and_acks() {
        let mut options = Options::default();
        for line in ["listening-port 6380", "IP-address 10.0.0.9", "capa eof capa PSYNC2 capa other", "rdb-only 1"] {
            assert_eq!(apply(&mut options, line), Ok(Replconf::Ok), "{line}");
        }
        let ip_address = Some(b"10.0.0.9".to_vec());
        let expected =
            Options { listening_port: 6380, ip_address, eof: true, psync2: true, rdb_only: true, ..Options::default() };
        assert_eq!(options, expected);
        assert_eq!(apply(&mut options, "rdb-filter-only functions"), Ok(Replconf::Ok));
        assert_eq!(options.filter, Filter { exclude_data: true, ..Filter::default() });
        assert_eq!(apply(&mut options, "rdb-filter-only ''"), Ok(Replconf::Ok));
        assert!(options.filter.exclude_functions && options.filter.is_any());
        // Only Valkey 9 and later needs its own RDB encoding. Redstart announces 9.0.255 and also reads the Redis one.
        for (version, valkey) in [("9.1.0", true), ("8.1.4", false), ("10.0.0", true), ("x", false), ("9.0.255", false)]
        {
            assert_eq!(apply(&mut options, &format!("version {version}")), Ok(Replconf::Ok));
            assert_eq!(options.valkey, valkey, "{version}");
        }
        assert_eq!(apply(&mut options, "ack 77"), Ok(Replconf::Ack(Some(Acked { offset: 77, on_disk: None }))));
        let both = Acked { offset: 77, on_disk: Some(70) };
        assert_eq!(apply(&mut options, "ACK 77 FACK 70"), Ok(Replconf::Ack(Some(both))));
        assert_eq!(apply(&mut options, "ack x"), Ok(Replconf::Ack(None)));
        assert_eq!(apply(&mut options, "getack *"), Ok(Replconf::GetAck));
    }

    #[test]
    fn replconf_errors_match_redis() {
        let long = format!("ip-address {}", "1".repeat(256));
        for (line, error) in [
            ("capa", "syntax error"),
            ("listening-port x", "value is not an integer or out of range"),
            ("rdb-only 2", "value is out of range, value must between 0 and 1"),
            ("rdb-filter-only keys", "Unsupported rdb-filter-only option: keys"),
            ("rdb-filter-only '\"open'", "Missing rdb-filter-only values"),
            ("nothing 1", "Unrecognized REPLCONF option: nothing"),
            (&long, "REPLCONF ip-address provided by replica instance is too long: 256 bytes"),
        ] {
            assert_eq!(apply(&mut Options::default(), line), Err(error.to_string()), "{line}");
        }
    }
}
