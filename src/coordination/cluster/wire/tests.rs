//! Tests for bus messages: round trips, the message sizes of Redis 7.0, and malformed input.

use redstart_base::rng::Rng;

use super::voters::VoterState;
use super::*;
use crate::cluster::voters::{VoterConfig, VoterId};
use crate::samples;

fn address(rng: &mut Rng) -> Address {
    let host = format!("10.{}.0.1", rng.below(250));
    let mut port = || rng.below(65_536) as u16;
    Address { host: Host::parse(host.as_bytes()).unwrap(), port: port(), secondary_port: port(), bus_port: port() }
}

fn slots(rng: &mut Rng) -> SlotSet {
    (0..rng.below(50)).filter_map(|_| Slot::new(rng.below(16_384))).collect()
}

fn ping_payload(rng: &mut Rng) -> PingPayload {
    let gossip = (0..rng.below(4)).map(|_| Gossip {
        node: RunId::random(rng),
        ping_sent: rng.next_u64() as u32,
        pong_received: rng.next_u64() as u32,
        address: address(rng),
        flags: Flags::from_bits_retain(rng.below(1024) as u16),
    });
    let gossip = gossip.collect();
    let mut perhaps = |text: &str| (rng.below(2) == 0).then(|| text.as_bytes().to_vec());
    let (hostname, human_name) = (perhaps("node-1.example.org"), perhaps("first"));
    let migrations = (rng.below(2) == 0).then(|| {
        let slot = Slot::new(rng.below(16_384)).unwrap();
        vec![SlotMigration { slot, is_migrating: rng.below(2) == 0, other: RunId::random(rng) }]
    });
    let shard = (rng.below(2) == 0).then(|| RunId::random(rng));
    let forgotten = (0..rng.below(3)).map(|_| (RunId::random(rng), rng.next_u64())).collect();
    let mut host = |text: &[u8]| Host::parse(text).filter(|_| rng.below(2) == 0).unwrap_or_default();
    let (ipv4, ipv6) = (host(b"192.0.2.1"), host(b"2001:db8::1"));
    let client_address = ClientAddress { ipv4, ipv6, port: rng.below(2) as u16, tls_port: 6_380 * rng.below(2) as u16 };
    PingPayload { gossip, hostname, human_name, shard, client_address, forgotten, migrations }
}

fn version(rng: &mut Rng) -> ConfigVersion {
    ConfigVersion { epoch: rng.next_u64(), is_committed: rng.below(2) == 0 }
}

fn lease_header(rng: &mut Rng) -> LeaseHeader {
    let mut coin = || rng.below(2) == 0;
    let (is_granted, is_released, is_leased) = (coin(), coin(), coin());
    let (is_eligible, has_synced, needs_new_epoch) = (coin(), coin(), coin());
    let (config_version, request_time, incarnation) = (version(rng), rng.next_u64(), rng.next_u64() as u32);
    LeaseHeader {
        access: Access::from_bits(rng.next_u64() as u8),
        config_version,
        request_time,
        incarnation,
        is_granted,
        is_released,
        is_leased,
        is_eligible,
        has_synced,
        needs_new_epoch,
        is_candidate: rng.below(2) == 0,
        has_ack_group: rng.below(2) == 0,
        has_slot_data: rng.below(2) == 0,
        is_empty: rng.below(2) == 0,
        history: (rng.below(2) == 0).then(|| HistoryTag::of(RunId::random(rng))),
        previous_history: (rng.below(2) == 0).then(|| HistoryTag::of(RunId::random(rng))),
    }
}

fn group_message(rng: &mut Rng) -> GroupMessage {
    let fence = GroupRequest::Fence("3.a.0".parse().unwrap());
    GroupMessage {
        report: "2 3.a.0 2.b.1 1 1+2+5 70 0 @slots".parse().unwrap(),
        is_committed: rng.below(2) == 0,
        is_eligible: rng.below(2) == 0,
        request: [GroupRequest::None, GroupRequest::Report, fence, GroupRequest::TakeOver][rng.index(4)],
    }
}

fn reconfig_message(rng: &mut Rng) -> ReconfigMsg {
    let state = VoterState {
        owners: (0..rng.below(3)).map(|_| (RunId::random(rng), rng.next_u64(), slots(rng))).collect(),
        voted: (0..rng.below(3)).map(|_| (rng.next_u64(), slots(rng))).collect(),
    };
    let mut voters = |most| {
        (0..rng.below(most)).map(|_| VoterId { node: RunId::random(rng), incarnation: rng.next_u64() as u32 }).collect()
    };
    let (now, next) = (voters(6), voters(4));
    match rng.below(4) {
        0 => ReconfigMsg::Prepare,
        1 => ReconfigMsg::Promise(state),
        2 => ReconfigMsg::Accept(
            VoterConfig {
                version: version(rng),
                members: now,
                next,
                ends: rng.below(2) == 0,
                is_pinned: rng.below(2) == 0,
            },
            state,
        ),
        _ => ReconfigMsg::Accepted(version(rng)),
    }
}

fn message(rng: &mut Rng) -> Message {
    let body = match rng.below(11) {
        0 => Body::Ping(ping_payload(rng)),
        1 => Body::Pong(ping_payload(rng)),
        2 => Body::Meet(ping_payload(rng)),
        3 => Body::Fail(RunId::random(rng)),
        4 => Body::Publish { is_sharded: rng.below(2) == 0, channel: b"news".to_vec(), message: vec![7; 300] },
        5 => Body::VoteRequest,
        6 => Body::Vote,
        7 => Body::Update { node: RunId::random(rng), config_epoch: rng.next_u64(), slots: slots(rng) },
        8 => Body::ManualFailover,
        9 if rng.below(2) == 0 => Body::AckGroup(Box::new(group_message(rng))),
        9 if rng.below(2) == 0 => {
            let [history, equal_history] = [(); 2].map(|()| NonZeroU16::new(rng.below(3) as u16).map(HistoryTag));
            let report = DataReport { offset: rng.next_u64(), history, equal_history, is_final: rng.below(2) == 0 };
            Body::DataReport { master: RunId::random(rng), age_ms: rng.next_u64() as u32, report }
        }
        9 => Body::Voters(reconfig_message(rng)),
        _ => Body::Module,
    };
    Message {
        sender: RunId::random(rng),
        current_epoch: rng.next_u64(),
        config_epoch: rng.next_u64(),
        offset: rng.next_u64(),
        slots: slots(rng),
        master: (rng.below(2) == 0).then(|| RunId::random(rng)),
        address: address(rng),
        flags: Flags::from_bits_retain(rng.below(1024) as u16),
        is_ok: rng.below(2) == 0,
        is_paused: rng.below(2) == 0,
        is_forced: rng.below(2) == 0,
        lease_header: (rng.below(2) == 0).then(|| lease_header(rng)),
        body,
    }
}

#[test]
fn random_messages_round_trip() {
    let mut rng = Rng::new(1);
    for _ in 0..2_000 {
        let message = message(&mut rng);
        let bytes = message.to_bytes();
        assert_eq!(length(&bytes), Ok(Some(bytes.len())));
        assert_eq!(Message::parse(&bytes), Ok(message));
    }
}

/// The expected values are the sizes of Redis's structs, which Redis compares with a message's declared length.
#[test]
fn message_lengths_match_redis() {
    let mut rng = Rng::new(2);
    let mut length = |body: Body| Message { body, ..message(&mut rng) }.to_bytes().len();
    let bare = PingPayload::default();
    assert_eq!([length(Body::Vote), length(Body::Ping(bare.clone()))], [2256, 2256]);
    assert_eq!(length(Body::Fail(RunId::ZERO)), 2256 + 40);
    assert_eq!(length(Body::Update { node: RunId::ZERO, config_epoch: 1, slots: SlotSet::default() }), 2256 + 2096);
    assert_eq!(length(Body::Publish { is_sharded: false, channel: vec![0; 3], message: vec![0; 5] }), 2256 + 16);
    // An extension has an eight-byte header and is padded to a multiple of eight bytes.
    assert_eq!(length(Body::Ping(PingPayload { hostname: Some(vec![b'a'; 7]), ..bare.clone() })), 2256 + 16);
    assert_eq!(length(Body::Ping(PingPayload { hostname: Some(vec![b'a'; 8]), ..bare })), 2256 + 24);
}

#[test]
fn malformed_messages_are_rejected_without_panic() {
    let mut rng = Rng::new(3);
    assert_eq!(length(b"GET / HT"), Err(WireError::NoSignature));
    assert_eq!(length(b"RCmb\0\0\0\x10"), Err(WireError::Length));
    assert_eq!(length(b"RCmb"), Ok(None));
    for _ in 0..20_000 {
        let mut bytes = message(&mut rng).to_bytes();
        for _ in 0..1 + rng.below(4) {
            let at = rng.index(bytes.len());
            bytes[at] = rng.next_u64() as u8;
        }
        bytes.truncate(bytes.len() - rng.index(3) * rng.index(bytes.len()) / 3);
        // Any message that parses must survive another round trip.
        if let Ok(message) = Message::parse(&bytes) {
            assert!(Message::parse(&message.to_bytes()).is_ok());
        }
    }
}

/// Returns the bytes of `message` with the two bits of the lease header that Redstart 0.8.0 sets and does not read.
fn with_unused_bits(message: &Message) -> Vec<u8> {
    const LEASE_HEADER: usize = 2216;
    let mut bytes = message.to_bytes();
    if message.lease_header.is_some() {
        let (checked, rest) = bytes[LEASE_HEADER..].split_at_mut(LeaseHeader::CHECKED_BYTES);
        checked[2] |= 16;
        rest[..2].copy_from_slice(&checksum(checked).to_be_bytes());
        rest[2] |= 1;
    }
    bytes
}

#[test]
fn prepare_is_accepted_without_its_list_of_voters() {
    let message = Message { body: Body::Voters(ReconfigMsg::Prepare), ..message(&mut Rng::new(1)) };
    let mut bytes = message.to_bytes();
    // The message ends with the length of its body, its kind and the empty list.
    bytes.truncate(bytes.strip_suffix(&[0, 0, 0, 2, 0, 0, 0]).unwrap().len());
    bytes.extend([0; 5]);
    let length = bytes.len() as u32;
    bytes[4..8].copy_from_slice(&length.to_be_bytes());
    assert_eq!(Message::parse(&bytes), Ok(message));
}

#[test]
fn bus_extensions_match_format_samples() {
    samples::check("bus.LeaseHeader", |bytes| {
        let message = Message::parse(bytes).ok()?;
        Some((format!("{message:?}"), with_unused_bits(&message)))
    });
    for name in ["bus.SlotMigration", "bus.ReconfigMsg", "bus.GroupRequest", "bus.DataReport"] {
        samples::check(name, |bytes| {
            let message = Message::parse(bytes).ok()?;
            let value = match &message.body {
                Body::Ping(payload) | Body::Pong(payload) | Body::Meet(payload) => format!("{payload:?}"),
                Body::Voters(reconfig) => format!("{reconfig:?}"),
                Body::AckGroup(group) => format!("{:?} in {group:?}", group.request),
                Body::DataReport { .. } => format!("{:?}", message.body),
                // Redis defines these. There is no wildcard, so that a new kind of message is given a sample.
                Body::Fail(_) | Body::Publish { .. } | Body::Update { .. } | Body::Module => return None,
                Body::VoteRequest | Body::Vote | Body::ManualFailover => return None,
            };
            Some((value, with_unused_bits(&message)))
        });
    }
}
