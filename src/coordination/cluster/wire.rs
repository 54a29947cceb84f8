//! Encoding and decoding of cluster bus messages, protocol version 1.
//!
//! `length` does the framing; `Message::parse` and `Message::to_bytes` convert whole messages. Numbers are big-endian,
//! and strings are padded with zeros.
//!
//! Invariants: every length and count is checked before it is used. A message whose parts do not add up to its declared
//! length is rejected. Unknown extensions and flags are ignored.
//!
//! Counterpart in C Redis: `clusterMsg`, `clusterBuildMessageHdr`, `clusterIsValidPacket`.
//!
//! ```text
//!    0 "RCmb"   4 length u32   8 version u16   10 port u16   12 type u16   14 count u16
//!   16 current epoch u64      24 config epoch u64           32 replication offset u64
//!   40 sender [40]            80 slots [2048]             2128 master [40]
//! 2168 address [46]         2214 extensions u16           2216 reserved [30]
//! 2246 secondary port u16   2248 bus port u16             2250 node's flags u16
//! 2252 state u8             2253 flags [3]                2256 type-specific body
//! ```

use core::net::{Ipv4Addr, Ipv6Addr};
use std::fmt;
use std::num::NonZeroU16;

use redstart_base::ids::RunId;
use redstart_base::slots::{Slot, SlotSet};

use super::NodeId;
use super::access::Access;
use super::addresses::ClientAddress;
use super::nodes::{Address, Flags, Host};
use super::voters::ConfigVersion;

mod ack_group;
mod data_report;
pub(crate) mod voters;

pub(crate) use ack_group::{GroupMessage, GroupRequest};
pub use data_report::DataReport;
pub use voters::ReconfigMsg;

/// The length of the header, which is also the minimum length of a message.
pub(crate) const HEADER: usize = 2256;
/// The number of leading bytes from which the function `length` can read a message's total length.
pub(crate) const PREFIX: usize = 8;
const VERSION: u16 = 1;
const SIGNATURE: &[u8; 4] = b"RCmb";
const GOSSIP: usize = 104;
const EXTENSION: usize = 8;
/// Message flag: extensions may follow the gossip. Since Redis 7.2, nodes send extensions only to peers that set this
/// flag.
const HAS_EXTENSIONS: u8 = 4;
/// The number of reserved header bytes, which Redis and Valkey set to zero and ignore.
const RESERVED: usize = 30;
/// Marks a `LeaseHeader` in the reserved bytes of the message header. It is followed by a flags byte, the epoch of the
/// voter configuration, the request time, the incarnation number, a CRC-16, a second flags byte and two
/// `HistoryTag`s.
const LEASE_MAGIC: &[u8; 2] = b"RS";
/// Redstart 0.8.0 always sets bit 16 of the first flags byte and bit 1 of the second, so neither can get a meaning yet.
const COMMITTED: u8 = 1;
const GRANTED: u8 = 2;
const RELEASED: u8 = 4;
const LEASED: u8 = 8;
const ELIGIBLE: u8 = 32;
const HAS_SYNCED: u8 = 64;
const NEEDS_NEW_EPOCH: u8 = 128;
/// This and the following flags are in the second flags byte.
const ACK_GROUP: u8 = 2;
const SLOT_DATA: u8 = 4;
/// Always set, because Redstart 0.8.0 warns about a node without this bit.
const QUERY_REVISION_2: u8 = 8;
const EMPTY: u8 = 16;
/// The position of the two bits of `Access`.
const ACCESS_SHIFT: u8 = 5;
const CANDIDATE: u8 = 128;
/// Valkey's extension types for `cluster-announce-client-*`. Redis 8 uses type 4 for a secret, so these are never sent
/// to Redis.
const CLIENT_IPV4: u16 = 4;
const CLIENT_IPV6: u16 = 5;
const CLIENT_PORT: u16 = 6;
const CLIENT_TLS_PORT: u16 = 7;
/// Redstart's extension type for open slot migrations. It is not sent to Redis or Valkey, which would log it as
/// unknown.
const MIGRATIONS: u16 = 0x5253;
const MIGRATION_BYTES: usize = 3 + RunId::LEN;
const PAUSED: u8 = 1;
const FORCED: u8 = 2;

/// A bus message: the header fields that describe the sender, and the body.
#[derive(Clone, Debug, PartialEq)]
pub struct Message {
    pub sender: NodeId,
    pub current_epoch: u64,
    /// The sender's config epoch, or its master's if the sender is a replica.
    pub config_epoch: u64,
    pub(crate) offset: u64,
    /// The sender's slots, or its master's if the sender is a replica.
    pub(crate) slots: SlotSet,
    /// The sender's master, if the sender is a replica.
    pub master: Option<NodeId>,
    /// The sender's address. If the host is empty, the receiver uses the connection's remote address.
    pub(crate) address: Address,
    pub(crate) flags: Flags,
    /// The cluster state is `ok` in the sender's view.
    pub(crate) is_ok: bool,
    /// The sender has paused writes for a manual failover.
    pub(crate) is_paused: bool,
    /// In a vote request: vote even though the master has not failed.
    pub is_forced: bool,
    /// Present if the sender is a Redstart node.
    pub lease_header: Option<LeaseHeader>,
    pub body: Body,
}

/// Redstart's extension of the bus message header, with the fields for the masters' write leases and the voter
/// configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseHeader {
    /// The version of the sender's voter configuration.
    pub(crate) config_version: ConfigVersion,
    /// When the write lease or vote was requested, on the requester's clock. A reply echoes this time.
    pub(crate) request_time: u64,
    /// The sender's incarnation, which changes when the sender loses its voter state file.
    pub(crate) incarnation: u32,
    /// In a reply: the sender grants the receiver a write lease.
    pub is_granted: bool,
    /// The sender has stopped accepting writes and gives up its write lease.
    pub is_released: bool,
    /// The sender is a master that holds a write lease from the voters.
    pub(crate) is_leased: bool,
    /// The sender is a replica that would stand for election if its master failed.
    pub(crate) is_eligible: bool,
    /// The sender is a replica that has synchronized with its shard since it started.
    pub(crate) has_synced: bool,
    /// In a reply: the sender has voted on the receiver's slots in a newer epoch. It therefore refuses the receiver a
    /// write lease.
    pub needs_new_epoch: bool,
    /// The sender may still win an election for which it has requested votes.
    pub(crate) is_candidate: bool,
    /// The sender has `min-replicas-to-ack` set.
    pub(crate) has_ack_group: bool,
    /// The sender has not lost the keys of an imported slot in a recent restart. See `moved_slots`.
    pub(crate) has_slot_data: bool,
    /// The sender has no keys.
    pub(crate) is_empty: bool,
    pub(crate) access: Access,
    /// The replication id to which the sender's offset refers.
    pub(crate) history: Option<HistoryTag>,
    /// The replication id that the sender had before that one.
    pub(crate) previous_history: Option<HistoryTag>,
}

/// A 16-bit hash of a replication id. The message header has no room for whole ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryTag(NonZeroU16);

impl HistoryTag {
    pub fn of(id: RunId) -> HistoryTag {
        HistoryTag(NonZeroU16::new(checksum(id.as_bytes())).unwrap_or(NonZeroU16::MAX))
    }
}

impl LeaseHeader {
    /// The length of the part that the CRC covers.
    const CHECKED_BYTES: usize = 23;

    fn parse(bytes: &[u8]) -> Option<LeaseHeader> {
        let mut fields = Fields(bytes.strip_prefix(LEASE_MAGIC)?);
        let [bits] = *fields.array().ok()?;
        let (epoch, request_time, incarnation) = (fields.u64().ok()?, fields.u64().ok()?, fields.u32().ok()?);
        let sum = fields.u16().ok()?;
        let [more_bits] = *fields.array().ok()?;
        let history = NonZeroU16::new(fields.u16().ok()?).map(HistoryTag);
        let previous_history = NonZeroU16::new(fields.u16().ok()?).map(HistoryTag);
        (sum == checksum(&bytes[..LeaseHeader::CHECKED_BYTES])).then_some(LeaseHeader {
            config_version: ConfigVersion { epoch, is_committed: bits & COMMITTED != 0 },
            request_time,
            incarnation,
            is_granted: bits & GRANTED != 0,
            is_released: bits & RELEASED != 0,
            is_leased: bits & LEASED != 0,
            is_eligible: bits & ELIGIBLE != 0,
            has_synced: bits & HAS_SYNCED != 0,
            needs_new_epoch: bits & NEEDS_NEW_EPOCH != 0,
            is_candidate: more_bits & CANDIDATE != 0,
            has_ack_group: more_bits & ACK_GROUP != 0,
            has_slot_data: more_bits & SLOT_DATA != 0,
            is_empty: more_bits & EMPTY != 0,
            access: Access::from_bits(more_bits >> ACCESS_SHIFT),
            history,
            previous_history,
        })
    }

    fn put(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        let bits = [
            (self.config_version.is_committed, COMMITTED),
            (self.is_granted, GRANTED),
            (self.is_released, RELEASED),
            (self.is_leased, LEASED),
            (self.is_eligible, ELIGIBLE),
            (self.has_synced, HAS_SYNCED),
            (self.needs_new_epoch, NEEDS_NEW_EPOCH),
        ];
        out.extend(LEASE_MAGIC);
        out.push(pack_flags(&bits));
        out.extend(self.config_version.epoch.to_be_bytes());
        out.extend(self.request_time.to_be_bytes());
        out.extend(self.incarnation.to_be_bytes());
        put16(out, [checksum(&out[begin..])]);
        out.push(pack_flags(&[
            (true, QUERY_REVISION_2),
            (self.has_ack_group, ACK_GROUP),
            (self.has_slot_data, SLOT_DATA),
            (self.is_empty, EMPTY),
            (self.is_candidate, CANDIDATE),
            (true, (self.access as u8) << ACCESS_SHIFT),
        ]));
        put16(out, [self.history, self.previous_history].map(|tag| tag.map_or(0, |tag| tag.0.get())));
    }
}

fn checksum(bytes: &[u8]) -> u16 {
    crc16::State::<crc16::XMODEM>::calculate(bytes)
}

fn pack_flags(bits: &[(bool, u8)]) -> u8 {
    bits.iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, mark)| all | mark)
}

#[derive(Clone, Debug, PartialEq)]
pub enum Body {
    Ping(PingPayload),
    Pong(PingPayload),
    /// A ping that asks the receiver to add the sender to its cluster.
    Meet(PingPayload),
    /// A majority of the voting nodes agrees that the named node has failed.
    Fail(NodeId),
    Publish {
        is_sharded: bool,
        channel: Vec<u8>,
        message: Vec<u8>,
    },
    VoteRequest,
    Vote,
    /// Names the actual owner of these slots, to correct a node that advertises them with an outdated config epoch. If
    /// the receiver is the named owner, the message hands the slots over to it.
    Update {
        node: NodeId,
        config_epoch: u64,
        slots: SlotSet,
    },
    /// From a replica: asks the master to pause writes, so that the replica can take over without data loss. From a
    /// master that has restarted with older data: asks the replica to take over.
    ManualFailover,
    /// A message between Redstart nodes that changes the set of voting nodes. Redis and Valkey see it as a message for
    /// an unknown module.
    Voters(ReconfigMsg),
    /// A message between nodes that have `min-replicas-to-ack` set. It is sent as a module message too.
    AckGroup(Box<GroupMessage>),
    /// How much data `master` had `age_ms` ago. The master sends this at its shutdown, and a voter to a candidate that
    /// lacks that data. It is a module message too.
    DataReport {
        master: NodeId,
        age_ms: u32,
        report: DataReport,
    },
    /// A module message, which Redstart ignores.
    Module,
}

/// The body of PING, PONG and MEET: the gossip section and the extensions.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PingPayload {
    pub(crate) gossip: Vec<Gossip>,
    pub(crate) hostname: Option<Vec<u8>>,
    pub(crate) human_name: Option<Vec<u8>>,
    pub(crate) shard: Option<NodeId>,
    pub(crate) client_address: ClientAddress,
    /// Blacklisted nodes, each with its remaining time in seconds.
    pub(crate) forgotten: Vec<(NodeId, u64)>,
    /// The open slot migrations, sent by a Redstart master to its Redstart replicas. `None` if the extension is absent.
    pub(crate) migrations: Option<Vec<SlotMigration>>,
}

/// A slot that is being migrated to, or imported from, the node `other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotMigration {
    pub slot: Slot,
    pub is_migrating: bool,
    pub other: NodeId,
}

/// A gossip entry: the sender's view of another node. Times are Unix seconds.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Gossip {
    pub node: NodeId,
    pub ping_sent: u32,
    pub pong_received: u32,
    pub address: Address,
    pub flags: Flags,
}

/// An error in decoding a bus message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WireError {
    NoSignature,
    UnknownVersion(u16),
    UnknownType(u16),
    /// The parts of the message do not add up to its declared length.
    Length,
    /// A node id is not 40 hexadecimal digits, or a host or slot is invalid.
    Name,
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WireError::NoSignature => f.write_str("missing cluster bus signature"),
            WireError::UnknownVersion(version) => {
                write!(f, "unsupported protocol version {version} (expected {VERSION})")
            }
            WireError::UnknownType(kind) => write!(f, "unknown message type {kind}"),
            WireError::Length => f.write_str("the message's contents do not match the declared length"),
            WireError::Name => f.write_str("invalid node id or address"),
        }
    }
}

/// Returns the length of the message that starts with these bytes, or `None` if there are fewer than `PREFIX` bytes.
pub fn length(bytes: &[u8]) -> Result<Option<usize>, WireError> {
    let Some((prefix, _)) = bytes.split_first_chunk::<PREFIX>() else { return Ok(None) };
    if !prefix.starts_with(SIGNATURE) {
        return Err(WireError::NoSignature);
    }
    let length = u32::from_be_bytes(prefix[4..].try_into().expect("four bytes")) as usize;
    if length < HEADER { Err(WireError::Length) } else { Ok(Some(length)) }
}

impl Body {
    fn number(&self) -> u16 {
        match self {
            Body::Ping(_) => 0,
            Body::Pong(_) => 1,
            Body::Meet(_) => 2,
            Body::Fail(_) => 3,
            Body::Publish { is_sharded: false, .. } => 4,
            Body::VoteRequest => 5,
            Body::Vote => 6,
            Body::Update { .. } => 7,
            Body::ManualFailover => 8,
            Body::Module | Body::Voters(_) | Body::AckGroup(_) | Body::DataReport { .. } => 9,
            Body::Publish { is_sharded: true, .. } => 10,
        }
    }

    /// Returns the message type, as counted in `CLUSTER INFO`.
    pub fn kind(&self) -> Kind {
        Kind(self.number())
    }

    pub(crate) fn ping_payload(&self) -> Option<&PingPayload> {
        match self {
            Body::Ping(payload) | Body::Pong(payload) | Body::Meet(payload) => Some(payload),
            _ => None,
        }
    }
}

/// A message type: a number below `Kind::COUNT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind(u16);

impl Kind {
    pub const COUNT: usize = 11;

    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    pub fn name(index: usize) -> &'static str {
        [
            "ping",
            "pong",
            "meet",
            "fail",
            "publish",
            "auth-req",
            "auth-ack",
            "update",
            "mfstart",
            "module",
            "publishshard",
        ][index]
    }
}

/// A cursor that reads fields from the front of a byte slice.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Result<&'a [u8], WireError> {
        let (head, rest) = self.0.split_at_checked(length).ok_or(WireError::Length)?;
        self.0 = rest;
        Ok(head)
    }

    fn array<const N: usize>(&mut self) -> Result<&'a [u8; N], WireError> {
        let (head, rest) = self.0.split_first_chunk().ok_or(WireError::Length)?;
        self.0 = rest;
        Ok(head)
    }

    fn u16(&mut self) -> Result<u16, WireError> {
        self.array().map(|bytes| u16::from_be_bytes(*bytes))
    }

    fn u32(&mut self) -> Result<u32, WireError> {
        self.array().map(|bytes| u32::from_be_bytes(*bytes))
    }

    fn u64(&mut self) -> Result<u64, WireError> {
        self.array().map(|bytes| u64::from_be_bytes(*bytes))
    }

    fn node(&mut self) -> Result<NodeId, WireError> {
        RunId::parse(self.array::<{ RunId::LEN }>()?).ok_or(WireError::Name)
    }

    fn host(&mut self) -> Result<Host, WireError> {
        Host::parse(until_nul(self.array::<{ Host::MAX + 1 }>()?)).ok_or(WireError::Name)
    }

    fn slots(&mut self) -> Result<SlotSet, WireError> {
        self.array().map(SlotSet::from_bytes)
    }
}

/// Returns the bytes before the first zero.
fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|b| *b == 0).next().unwrap_or_default()
}

impl Message {
    /// Parses `bytes`, which must hold exactly one message.
    pub fn parse(bytes: &[u8]) -> Result<Message, WireError> {
        if length(bytes)? != Some(bytes.len()) {
            return Err(WireError::Length);
        }
        let mut fields = Fields(&bytes[PREFIX..]);
        let version = fields.u16()?;
        if version != VERSION {
            return Err(WireError::UnknownVersion(version));
        }
        let (port, kind, count) = (fields.u16()?, fields.u16()?, fields.u16()?);
        let (current_epoch, config_epoch, offset) = (fields.u64()?, fields.u64()?, fields.u64()?);
        let (sender, slots) = (fields.node()?, fields.slots()?);
        let master = until_nul(fields.array::<{ RunId::LEN }>()?);
        // For "no master", most servers send zero bytes and some send `0` digits.
        let master = if master.is_empty() { None } else { Some(RunId::parse(master).ok_or(WireError::Name)?) };
        let (host, extensions) = (fields.host()?, fields.u16()?);
        let lease_header = LeaseHeader::parse(fields.take(RESERVED)?);
        let (secondary_port, bus_port, flags) = (fields.u16()?, fields.u16()?, Flags::from_bits_retain(fields.u16()?));
        let &[state, bits, _, _] = fields.array()?;
        let extensions = if bits & HAS_EXTENSIONS == 0 { 0 } else { extensions };
        let body = parse_body(kind, count, extensions, &mut fields)?;
        if !fields.0.is_empty() {
            return Err(WireError::Length);
        }
        Ok(Message {
            sender,
            current_epoch,
            config_epoch,
            offset,
            slots,
            master: master.filter(|master| *master != RunId::ZERO),
            address: Address { host, port, secondary_port, bus_port },
            flags,
            is_ok: state == 0,
            is_paused: bits & PAUSED != 0,
            is_forced: bits & FORCED != 0,
            lease_header,
            body,
        })
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER + 512);
        out.extend(SIGNATURE);
        out.extend([0; 4]);
        put16(&mut out, [VERSION, self.address.port, self.body.number(), self.body.count()]);
        for number in [self.current_epoch, self.config_epoch, self.offset] {
            out.extend(number.to_be_bytes());
        }
        out.extend(self.sender.as_bytes());
        out.extend(self.slots.as_bytes());
        match &self.master {
            Some(master) => out.extend(master.as_bytes()),
            None => out.extend([0; RunId::LEN]),
        }
        put_padded(&mut out, self.address.host.as_bytes(), Host::MAX + 1);
        put16(&mut out, [self.body.ping_payload().map_or(0, PingPayload::extensions)]);
        let reserved = out.len() + RESERVED;
        if let Some(header) = &self.lease_header {
            header.put(&mut out);
        }
        out.resize(reserved, 0);
        put16(&mut out, [self.address.secondary_port, self.address.bus_port, self.flags.bits()]);
        let bits =
            [(self.is_paused, PAUSED), (self.is_forced, FORCED), (self.body.ping_payload().is_some(), HAS_EXTENSIONS)];
        out.extend([u8::from(!self.is_ok), pack_flags(&bits), 0, 0]);
        debug_assert_eq!(out.len(), HEADER);
        self.body.put(&mut out);
        let length = out.len() as u32;
        out[4..PREFIX].copy_from_slice(&length.to_be_bytes());
        out
    }
}

fn parse_body(kind: u16, count: u16, extensions: u16, fields: &mut Fields<'_>) -> Result<Body, WireError> {
    Ok(match kind {
        0 => Body::Ping(PingPayload::parse(count, extensions, fields)?),
        1 => Body::Pong(PingPayload::parse(count, extensions, fields)?),
        2 => Body::Meet(PingPayload::parse(count, extensions, fields)?),
        3 => Body::Fail(fields.node()?),
        4 | 10 => {
            let (channel, message) = (fields.u32()? as usize, fields.u32()? as usize);
            let (channel, message) = (fields.take(channel)?.to_vec(), fields.take(message)?.to_vec());
            Body::Publish { is_sharded: kind == 10, channel, message }
        }
        5 => Body::VoteRequest,
        6 => Body::Vote,
        7 => {
            let config_epoch = fields.u64()?;
            Body::Update { node: fields.node()?, config_epoch, slots: fields.slots()? }
        }
        8 => Body::ManualFailover,
        9 if fields.0.starts_with(ack_group::MODULE) => ack_group::parse(fields)?.map_or(Body::Module, Body::AckGroup),
        9 if fields.0.starts_with(data_report::MODULE) => data_report::parse(fields)?,
        9 => voters::parse(fields)?.map_or(Body::Module, Body::Voters),
        _ => return Err(WireError::UnknownType(kind)),
    })
}

impl PingPayload {
    fn parse(count: u16, extensions: u16, fields: &mut Fields<'_>) -> Result<PingPayload, WireError> {
        let mut payload = PingPayload::default();
        for _ in 0..count {
            payload.gossip.push(Gossip::parse(fields)?);
        }
        for _ in 0..extensions {
            let (length, kind) = (fields.u32()? as usize, fields.u16()?);
            fields.take(2)?;
            let body = fields.take(length.checked_sub(EXTENSION).ok_or(WireError::Length)?)?;
            let named = |bytes: &[u8]| RunId::parse(bytes.get(..RunId::LEN)?);
            let host = |is_valid: fn(&str) -> bool| Host::parse(until_nul(body)).filter(|host| is_valid(host.as_str()));
            let (client, port) = (&mut payload.client_address, Fields(body).u16().unwrap_or(0));
            match kind {
                CLIENT_IPV4 => client.ipv4 = host(|ip| ip.parse::<Ipv4Addr>().is_ok()).unwrap_or_default(),
                CLIENT_IPV6 => client.ipv6 = host(|ip| ip.parse::<Ipv6Addr>().is_ok()).unwrap_or_default(),
                CLIENT_PORT => client.port = port,
                CLIENT_TLS_PORT => client.tls_port = port,
                0 => payload.hostname = Some(until_nul(body).to_vec()),
                1 => payload.human_name = Some(until_nul(body).to_vec()),
                2 => {
                    let seconds = body.get(RunId::LEN..RunId::LEN + 8).and_then(|b| b.try_into().ok());
                    let forgotten = named(body).zip(seconds.map(u64::from_be_bytes));
                    payload.forgotten.push(forgotten.ok_or(WireError::Name)?);
                }
                3 => payload.shard = Some(named(body).ok_or(WireError::Name)?),
                MIGRATIONS => payload.migrations = Some(parse_migrations(body)?),
                _ => {}
            }
        }
        Ok(payload)
    }

    fn extensions(&self) -> u16 {
        let single =
            [self.hostname.is_some(), self.human_name.is_some(), self.shard.is_some(), self.migrations.is_some()];
        let client = &self.client_address;
        let client = [!client.ipv4.is_empty(), !client.ipv6.is_empty(), client.port != 0, client.tls_port != 0];
        single.iter().chain(&client).filter(|is_there| **is_there).count() as u16 + self.forgotten.len() as u16
    }

    fn put(&self, out: &mut Vec<u8>) {
        self.gossip.iter().for_each(|gossip| gossip.put(out));
        // Names are NUL-terminated.
        for (kind, name) in [(0, &self.hostname), (1, &self.human_name)] {
            if let Some(name) = name {
                put_extension(out, kind, &[name, b"\0"]);
            }
        }
        for (node, seconds) in &self.forgotten {
            put_extension(out, 2, &[node.as_bytes(), &seconds.to_be_bytes()]);
        }
        if let Some(shard) = &self.shard {
            put_extension(out, 3, &[shard.as_bytes()]);
        }
        let client = &self.client_address;
        for (kind, host) in [(CLIENT_IPV4, client.ipv4), (CLIENT_IPV6, client.ipv6)] {
            if !host.is_empty() {
                put_extension(out, kind, &[host.as_bytes(), b"\0"]);
            }
        }
        for (kind, port) in [(CLIENT_PORT, client.port), (CLIENT_TLS_PORT, client.tls_port)] {
            if port != 0 {
                put_extension(out, kind, &[&port.to_be_bytes()]);
            }
        }
        if let Some(migrations) = &self.migrations {
            let mut body = (migrations.len() as u16).to_be_bytes().to_vec();
            for migration in migrations {
                body.extend((migration.slot.index() as u16).to_be_bytes());
                body.push(u8::from(migration.is_migrating));
                body.extend(migration.other.as_bytes());
            }
            put_extension(out, MIGRATIONS, &[&body]);
        }
    }
}

fn parse_migrations(body: &[u8]) -> Result<Vec<SlotMigration>, WireError> {
    let mut fields = Fields(body);
    let count = usize::from(fields.u16()?);
    let mut migrations = Vec::with_capacity(count.min(fields.0.len() / MIGRATION_BYTES));
    for _ in 0..count {
        let slot = Slot::new(fields.u16()?.into()).ok_or(WireError::Name)?;
        let &[is_migrating] = fields.array()?;
        migrations.push(SlotMigration { slot, is_migrating: is_migrating != 0, other: fields.node()? });
    }
    Ok(migrations)
}

impl Gossip {
    fn parse(fields: &mut Fields<'_>) -> Result<Gossip, WireError> {
        let node = fields.node()?;
        let (ping_sent, pong_received, host) = (fields.u32()?, fields.u32()?, fields.host()?);
        let (port, bus_port, flags) = (fields.u16()?, fields.u16()?, Flags::from_bits_retain(fields.u16()?));
        let secondary_port = fields.u16()?;
        fields.take(2)?;
        Ok(Gossip { node, ping_sent, pong_received, address: Address { host, port, secondary_port, bus_port }, flags })
    }

    fn put(&self, out: &mut Vec<u8>) {
        let begin = out.len();
        out.extend(self.node.as_bytes());
        out.extend(self.ping_sent.to_be_bytes());
        out.extend(self.pong_received.to_be_bytes());
        put_padded(out, self.address.host.as_bytes(), Host::MAX + 1);
        put16(out, [self.address.port, self.address.bus_port, self.flags.bits(), self.address.secondary_port, 0]);
        debug_assert_eq!(out.len() - begin, GOSSIP);
    }
}

impl Body {
    fn count(&self) -> u16 {
        self.ping_payload().map_or(0, |payload| payload.gossip.len() as u16)
    }

    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Body::Ping(payload) | Body::Pong(payload) | Body::Meet(payload) => payload.put(out),
            Body::Fail(node) => out.extend(node.as_bytes()),
            Body::Publish { channel, message, .. } => {
                out.extend((channel.len() as u32).to_be_bytes());
                out.extend((message.len() as u32).to_be_bytes());
                out.extend(channel);
                out.extend(message);
            }
            Body::Update { node, config_epoch, slots } => {
                out.extend(config_epoch.to_be_bytes());
                out.extend(node.as_bytes());
                out.extend(slots.as_bytes());
            }
            Body::Voters(reconfig) => reconfig.put(out),
            Body::AckGroup(message) => message.put(out),
            Body::DataReport { master, age_ms, report } => report.put(*master, *age_ms, out),
            Body::VoteRequest | Body::Vote | Body::ManualFailover | Body::Module => {}
        }
    }
}

fn put16<const N: usize>(out: &mut Vec<u8>, numbers: [u16; N]) {
    numbers.iter().for_each(|number| out.extend(number.to_be_bytes()));
}

fn put_padded(out: &mut Vec<u8>, text: &[u8], width: usize) {
    out.extend(text);
    out.resize(out.len() + width - text.len(), 0);
}

/// Appends an extension, padded to a multiple of eight bytes. Its length field includes the padding.
fn put_extension(out: &mut Vec<u8>, kind: u16, parts: &[&[u8]]) {
    let length = EXTENSION + parts.iter().map(|part| part.len()).sum::<usize>();
    let (end, padded) = (out.len() + length, length.next_multiple_of(8));
    out.extend((padded as u32).to_be_bytes());
    put16(out, [kind, 0]);
    parts.iter().for_each(|part| out.extend(*part));
    out.resize(end + padded - length, 0);
}

#[cfg(test)]
mod tests;
