//! In-memory tests for round trips, corruption and malicious lengths. `tests/rdb.rs` covers files written by Redis.

use std::assert_matches;
use std::io::{self, Read};

use redstart_base::hash::HashSeed;
use redstart_base::millis::Millis;
use redstart_base::rng::Rng;
use redstart_base::{buffered, crc64};

use super::*;
use crate::ds::listpack::Listpack;
use crate::value::list::End;
use crate::value::{Hash, Limits, List, Typed, Value};

/// An owned, comparable form of an item that is written or read.
#[derive(Clone, Debug, PartialEq)]
enum TestItem {
    Db(u64),
    Size(u64, u64),
    Aux(Vec<u8>, Vec<u8>),
    Function(Vec<u8>),
    Entry(Vec<u8>, TestValue, Option<Millis>, Option<Access>),
    Empty(Vec<u8>),
}

#[derive(Clone, Debug, PartialEq)]
enum TestValue {
    Int(i64),
    Bytes(Vec<u8>),
    List(Vec<Vec<u8>>),
    /// Any other type, which a corrupted type byte can produce.
    Other(&'static str),
}

impl TestValue {
    fn of(value: ValueOwned) -> TestValue {
        match value {
            ValueOwned::Int(value) => TestValue::Int(value),
            ValueOwned::Bytes(bytes) => TestValue::Bytes(bytes),
            ValueOwned::Object(value) => {
                let mut elements = Vec::new();
                let Some(list) = List::of((*value).as_ref()) else {
                    return TestValue::Other((*value).as_ref().type_name());
                };
                list.for_each(|element| elements.push(element.to_vec()));
                TestValue::List(elements)
            }
        }
    }

    fn to_value(&self) -> ValueOwned {
        match self {
            TestValue::Int(value) => ValueOwned::Int(*value),
            TestValue::Bytes(bytes) => ValueOwned::Bytes(bytes.clone()),
            TestValue::List(elements) => {
                let mut list = List::new();
                let limits = Limits::new(HashSeed::new(0));
                elements.iter().for_each(|element| list.push(End::Right, element, &limits));
                ValueOwned::Object(Box::new(list.into_value()))
            }
            TestValue::Other(name) => unreachable!("no {name} is written here"),
        }
    }
}

fn parse(payload: &[u8]) -> Result<ValueOwned, PayloadError> {
    parse_payload(payload, &Limits::new(HashSeed::new(7)), true)
}

fn write(items: &[TestItem], options: WriteOptions) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), options);
    let mut db = 0;
    for item in items {
        match item {
            TestItem::Db(id) => db = *id,
            TestItem::Size(keys, expires) => writer.begin_db(db, *keys, *expires).unwrap(),
            TestItem::Aux(name, value) => writer.aux(name, value).unwrap(),
            TestItem::Function(source) => writer.function(source).unwrap(),
            TestItem::Entry(key, value, expire, access) => {
                writer.entry(key, value.to_value().as_ref(), *expire, *access).unwrap();
            }
            TestItem::Empty(_) => unreachable!("empty keys are never written"),
        }
    }
    let position = writer.progress().bytes;
    let (bytes, count) = writer.finish().unwrap();
    assert_eq!((count, position + 9), (bytes.len() as u64, bytes.len() as u64));
    bytes
}

fn to_test_item(item: Item<'_>) -> Result<TestItem, Checksum> {
    Ok(match item {
        Item::SelectDb(id) => TestItem::Db(id),
        Item::ResizeDb { keys, expires } => TestItem::Size(keys, expires),
        Item::Aux { name, value } => TestItem::Aux(name.to_vec(), value.to_vec()),
        Item::Function(source) => TestItem::Function(source.to_vec()),
        Item::Entry(Entry { key, value, expire, idle, frequency, .. }) => {
            let access = idle.map(Access::Idle).or(frequency.map(Access::Frequency));
            assert!(matches!(&value, Loaded::Owned(v) if v.len() > OWNED_FROM) || !matches!(value, Loaded::Owned(_)));
            TestItem::Entry(key.to_vec(), TestValue::of(value.into_owned()), expire, access)
        }
        Item::EmptyKey { key } => TestItem::Empty(key.to_vec()),
        Item::Eof(checksum) => return Err(checksum),
        other => panic!("{other:?}"),
    })
}

fn read_from(input: impl Read, options: ReadOptions) -> Result<(Vec<TestItem>, Checksum), RdbError> {
    let mut reader = Reader::new(input, options);
    let mut items = Vec::new();
    loop {
        match to_test_item(reader.next_item()?) {
            Ok(item) => items.push(item),
            Err(checksum) => return Ok((items, checksum)),
        }
    }
}

/// Reads a file, and checks that the fast path for strings gives the same items or the same error.
fn read(bytes: &[u8]) -> Result<(Vec<TestItem>, Checksum), RdbError> {
    let result = read_from(bytes, strict_options(bytes));
    let comparable = |result: &Result<_, RdbError>| result.as_ref().map_err(RdbError::to_string).cloned();
    assert_eq!(comparable(&result), comparable(&read_with_fast_path(bytes)));
    result
}

/// Reads as the server's loader does.
fn read_with_fast_path(bytes: &[u8]) -> Result<(Vec<TestItem>, Checksum), RdbError> {
    let mut reader = Reader::new(bytes, strict_options(bytes));
    let mut items = Vec::new();
    reader.header()?;
    loop {
        let (before, mut end) = (items.len(), reader.offset());
        for entry in reader.peek_strings() {
            let access = entry.idle.map(Access::Idle).or(entry.frequency.map(Access::Frequency));
            let value = TestValue::of(entry.value().into_owned());
            items.push(TestItem::Entry(entry.key.to_vec(), value, entry.expire, access));
            end = entry.end;
        }
        reader.consume_strings(items.len() - before, end)?;
        match to_test_item(reader.next_item()?) {
            Ok(item) => items.push(item),
            Err(checksum) => return Ok((items, checksum)),
        }
    }
}

fn strict_options(bytes: &[u8]) -> ReadOptions {
    ReadOptions { limit: Some(bytes.len() as u64), trailing: Trailing::Refuse, ..ReadOptions::default() }
}

fn random_bytes(rng: &mut Rng) -> Vec<u8> {
    let len = match rng.below(20) {
        0 => rng.index(40_000),
        1..=4 => rng.index(300),
        _ => rng.index(30),
    };
    match rng.below(3) {
        0 => (0..len).map(|_| rng.next_u64() as u8).collect(),
        1 => (0..len).map(|_| b'a' + rng.below(3) as u8).collect(),
        _ => vec![b'z'; len],
    }
}

fn random_value(rng: &mut Rng) -> TestValue {
    match rng.below(4) {
        0 => TestValue::Int(rng.next_u64() as i64 >> rng.below(64)),
        1 => {
            let elements = (0..=rng.index(20)).map(|_| match rng.below(3) {
                0 => (rng.next_u64() as i64 >> rng.below(64)).to_string().into_bytes(),
                _ => random_bytes(rng),
            });
            TestValue::List(elements.collect())
        }
        _ => {
            let bytes = random_bytes(rng);
            let int = redstart_base::num::parse_i64(&bytes);
            int.map_or(TestValue::Bytes(bytes), TestValue::Int)
        }
    }
}

fn random_items(rng: &mut Rng, entries: usize) -> Vec<TestItem> {
    let mut items = vec![TestItem::Aux(b"name".to_vec(), random_bytes(rng)), TestItem::Function(random_bytes(rng))];
    for db in [0, 1, 70_000] {
        items.extend([TestItem::Db(db), TestItem::Size(entries as u64, 0)]);
        for _ in 0..entries {
            let expire = (rng.below(3) == 0).then(|| Millis(rng.next_u64() as i64));
            let access = match rng.below(3) {
                0 => Some(Access::Idle(rng.next_u64() >> rng.below(64))),
                1 => Some(Access::Frequency(rng.next_u64() as u8)),
                _ => None,
            };
            items.push(TestItem::Entry(random_bytes(rng), random_value(rng), expire, access));
        }
    }
    items
}

#[test]
#[ignore = "slow"]
fn random_items_round_trip() {
    for seed in 0..40 {
        let mut rng = Rng::new(seed);
        let items = random_items(&mut rng, 60);
        for (compress, checksum) in [(true, true), (true, false), (false, true), (false, false)] {
            let options = WriteOptions { compress, checksum, version: 9 + rng.below(4) as u32 };
            let (seen, status) = read(&write(&items, options)).unwrap();
            assert_eq!(seen, items, "seed {seed}");
            assert_eq!(status, if checksum { Checksum::Verified } else { Checksum::NotWritten });
        }
    }
}

#[test]
fn strings_larger_than_the_buffers_round_trip() {
    let mut rng = Rng::new(2);
    for len in [buffered::BUFFER_BYTES - 1, buffered::BUFFER_BYTES, source::BUFFER_BYTES + 1, 3_000_000] {
        let random: Vec<u8> = (0..len).map(|_| rng.next_u64() as u8).collect();
        let entry = |key: &[u8], value| TestItem::Entry(key.to_vec(), value, None, None);
        let items = [
            entry(b"before", TestValue::Int(1)),
            entry(b"random", TestValue::Bytes(random.clone())),
            entry(b"between", TestValue::Int(2)),
            entry(b"repeated", TestValue::Bytes(b"repeated".repeat(len / 8))),
            entry(&random, TestValue::List(vec![random.clone(), b"after".to_vec()])),
        ];
        let bytes = write(&items, WriteOptions::default());
        for options in [strict_options(&bytes), ReadOptions::default()] {
            assert_eq!(read_from(&bytes[..], options).unwrap(), (items.to_vec(), Checksum::Verified), "{len}");
        }
    }
}

#[test]
fn compression_resumes_after_incompressible_strings() {
    let mut rng = Rng::new(4);
    let entry = |value| TestItem::Entry(b"k".to_vec(), TestValue::Bytes(value), None, None);
    let mut items: Vec<_> = (0..500).map(|_| entry((0..100).map(|_| rng.next_u64() as u8).collect())).collect();
    let random = write(&items, WriteOptions::default()).len();
    items.extend((0..100).map(|_| entry(vec![b'x'; 500])));
    let both = write(&items, WriteOptions::default()).len();
    assert!(both < random + 8 * 510 + 92 * 30, "{random} {both}");
}

/// A reader that returns short reads and random `Interrupted` errors.
struct Trickle<'a>(&'a [u8], Rng);

impl Read for Trickle<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.1.below(4) == 0 {
            return Err(io::ErrorKind::Interrupted.into());
        }
        let len = (1 + self.1.index(700)).min(self.0.len()).min(buf.len());
        buf[..len].copy_from_slice(&self.0[..len]);
        self.0 = &self.0[len..];
        Ok(len)
    }
}

#[test]
fn short_reads_give_same_result_with_and_without_limit() {
    for seed in 0..10 {
        let items = random_items(&mut Rng::new(seed), 60);
        let bytes = write(&items, WriteOptions::default());
        for options in [strict_options(&bytes), ReadOptions::default()] {
            let (seen, status) = read_from(Trickle(&bytes, Rng::new(seed)), options).unwrap();
            assert_eq!((seen, status), (items.clone(), Checksum::Verified), "seed {seed}");
        }
    }
}

#[test]
fn trailing_bytes_are_left_unread_or_returned() {
    let mut bytes = write(&random_items(&mut Rng::new(1), 3), WriteOptions::default());
    let len = bytes.len();
    bytes.extend_from_slice(b"*1\r\n$4\r\nPING\r\n");

    let mut input = &bytes[..];
    read_from(&mut input, ReadOptions { limit: Some(len as u64), ..ReadOptions::default() }).unwrap();
    assert_eq!(input, b"*1\r\n$4\r\nPING\r\n");

    let mut reader = Reader::new(&bytes[..], ReadOptions::default());
    while !matches!(reader.next_item().unwrap(), Item::Eof(_)) {}
    assert_matches!(reader.next_item().unwrap(), Item::Eof(Checksum::Verified));
    assert_eq!(reader.offset(), len as u64);
    let (rest, read_ahead) = reader.into_parts();
    assert_eq!([&read_ahead[..], rest].concat(), b"*1\r\n$4\r\nPING\r\n");

    let error = read(&bytes).unwrap_err();
    assert_matches!(error.kind, RdbErrorKind::TrailingBytes(14), "{error}");
}

fn small_file(checksum: bool) -> Vec<u8> {
    let entry = |key: &[u8], value| TestItem::Entry(key.to_vec(), value, None, None);
    let items = [
        TestItem::Aux(b"redis-ver".to_vec(), b"7.0.15".to_vec()),
        TestItem::Function(b"#!lua name=x".to_vec()),
        TestItem::Db(0),
        TestItem::Size(6, 1),
        entry(b"int", TestValue::Int(1 << 40)),
        entry(b"short", TestValue::Int(-7)),
        entry(b"packed", TestValue::Bytes(b"abc".repeat(100))),
        entry(b"list", TestValue::List(vec![b"a".to_vec(), b"300".to_vec(), vec![b'x'; 70]])),
        TestItem::Entry(
            b"late".to_vec(),
            TestValue::Bytes(vec![0, 255]),
            Some(Millis(1 << 41)),
            Some(Access::Idle(9000)),
        ),
        TestItem::Entry(b"used".to_vec(), TestValue::Bytes(b"v".to_vec()), None, Some(Access::Frequency(3))),
    ];
    write(&items, WriteOptions { checksum, ..WriteOptions::default() })
}

#[test]
fn every_truncation_is_an_error() {
    for checksum in [true, false] {
        let bytes = small_file(checksum);
        for len in 0..bytes.len() {
            read(&bytes[..len]).unwrap_err();
            let error = read_from(&bytes[..len], ReadOptions::default()).unwrap_err();
            assert_matches!(error.kind, RdbErrorKind::ShortRead, "{len}: {error}");
            assert!(error.offset <= len as u64);
        }
    }
}

#[test]
fn flipped_bit_fails_checksum_and_never_panics() {
    for checksum in [true, false] {
        let mut bytes = small_file(checksum);
        for bit in 0..bytes.len() * 8 {
            bytes[bit / 8] ^= 1 << (bit % 8);
            let result = read(&bytes);
            assert!(!checksum || result.is_err(), "bit {bit}");
            bytes[bit / 8] ^= 1 << (bit % 8);
        }
        read(&bytes).unwrap();
    }
}

#[test]
#[ignore = "slow"]
fn random_corruption_never_panics() {
    let mut rng = Rng::new(5);
    let mut survived = 0;
    for _ in 0..20_000 {
        let mut bytes = small_file(false);
        for _ in 0..=rng.below(4) {
            let at = 9 + rng.index(bytes.len() - 9);
            bytes[at] = rng.next_u64() as u8;
        }
        let options = ReadOptions { unsupported: Unsupported::Skip, checksum: false, ..strict_options(&bytes) };
        survived += u32::from(check(&bytes[..], options, Millis(0), |_, _| {}).is_ok());
    }
    assert!((1..20_000).contains(&survived));
}

fn file_of(items: &[u8]) -> Vec<u8> {
    [b"REDIS0010", items, b"\xff", &[0; 8]].concat()
}

/// An entry that declares a length beyond the end of the file is rejected immediately, whether or not the file size is
/// known.
#[test]
fn huge_declared_lengths_do_not_allocate() {
    let huge = b"\x81\x7f\xff\xff\xff\xff\xff\xff\xff";
    for head in [&b"\x00"[..], b"\x00\x01k", b"\x01\x01k", b"\x0e\x01k", b"\x12\x01k", b"\x12\x01k\x01\x01", b"\xfa"] {
        let bytes = file_of(&[head, huge].concat());
        let error = read(&bytes).unwrap_err();
        assert_matches!(error.kind, RdbErrorKind::LengthTooLarge { len: 0x7fff_ffff_ffff_ffff, .. }, "{error}");
        let result = read_from(&bytes[..], ReadOptions::default());
        assert!(result.is_err(), "{}", head.escape_ascii());
    }
    // A few bytes of LZF data that declare a huge uncompressed length.
    let bytes = file_of(&[b"\x00\x01k\xc3\x04", &huge[..], b"\x00aaa"].concat());
    let error = read(&bytes).unwrap_err();
    assert_matches!(error.kind, RdbErrorKind::BadCompression(_), "{error}");
}

#[test]
fn resizedb_hints_are_capped_by_remaining_input() {
    let bytes = file_of(b"\xfb\x80\xff\xff\xff\xff\x80\xff\xff\xff\xff");
    let (items, _) = read(&bytes).unwrap();
    assert_eq!(items, [TestItem::Size(3, 0)]);
    let (items, _) = read_from(&bytes[..], ReadOptions::default()).unwrap();
    let [TestItem::Size(keys, expires)] = items[..] else { panic!("{items:?}") };
    assert!(keys <= 1 << 20 && expires <= keys);
}

#[test]
fn error_messages_describe_each_kind_of_corruption() {
    let cases: [(&[u8], &str); 13] = [
        (b"", "unexpected end of data (at byte 0)"),
        (b"REDAS0010", "not an RDB file: it begins with 'REDAS0010' (at byte 9)"),
        (b"VALKEY079", "RDB format version 79 cannot be read by this server (at byte 9)"),
        (b"REDIS0000", "RDB format version 0 cannot be read by this server (at byte 9)"),
        (b"REDIS0010\xf1", "unknown object type or opcode 241 (at byte 10)"),
        (b"REDIS0010\x08\x01k", "unknown object type or opcode 8 (at byte 10)"),
        (
            b"REDIS0010\x06\x01k",
            "key 'k': the value is of type 6 (module-value-v1), which this server cannot load (at byte 12)",
        ),
        (
            b"REDIS0010\x02\x01k\x02\x01a\x01a",
            "key 'k': Set value integrity check failed: a value with dup elements (at byte 17)",
        ),
        (b"REDIS0010\x00\xa0", "unknown length encoding 0xa0 (at byte 11)"),
        (b"REDIS0010\xfe\xc0", "unknown length encoding 0xc0 (at byte 11)"),
        (b"REDIS0010\x00\xc5", "unknown string encoding 5 (at byte 11)"),
        (b"REDIS0010\x12\x01k\x01\x03", "key 'k': unknown quicklist node container 3 (at byte 14)"),
        (
            b"REDIS0010\xff\x01\x02\x03\x04\x05\x06\x07\x08",
            "wrong checksum: computed eb7ea789fe37fda9, stored 0807060504030201 (at byte 18)",
        ),
    ];
    for (bytes, text) in cases {
        assert_eq!(read(bytes).unwrap_err().to_string(), text);
    }
    assert_eq!(
        RdbError { offset: 0, kind: RdbErrorKind::DuplicateKey { db: 3 }, key: Some(b"a\n"[..].into()) }.to_string(),
        r"duplicate key 'a\n' in DB 3 (at byte 0)"
    );
}

#[test]
fn an_error_in_a_value_of_any_type_names_its_key() {
    for code in (0..=u8::MAX).filter(|code| type_name(*code).is_some()) {
        let error = read(&[b"REDIS0015", &[code][..], b"\x03job"].concat()).unwrap_err();
        assert!(error.to_string().starts_with("key 'job': "), "type {code}: {error}");
    }
}

#[test]
fn reads_older_newer_and_valkey_versions() {
    // Version 3 has expire times in seconds and no checksum.
    let bytes = b"REDIS0003\xfe\x00\xfd\x80\x00\x00\x00\x00\x01k\x01v\xff";
    let (items, status) = read(bytes).unwrap();
    let entry = TestItem::Entry(b"k".to_vec(), TestValue::Bytes(b"v".to_vec()), Some(Millis(128_000)), None);
    assert_eq!((items, status), (vec![TestItem::Db(0), entry], Checksum::NotInThisVersion));
    // A Valkey file with a SLOT_INFO record.
    let bytes = b"VALKEY080\xf4\x01\x02\x03\xff\0\0\0\0\0\0\0\0";
    assert_eq!(read(bytes).unwrap().0, []);
    assert_eq!(Reader::new(&bytes[..], ReadOptions::default()).header().unwrap(), VALKEY_VERSION);
    // A Redis 8.8 file. Valkey uses the opcode of Redis's key metadata for something else.
    assert_eq!(read(b"REDIS0014\xff\0\0\0\0\0\0\0\0").unwrap().0, []);
    let refused = read(b"REDIS0014\xf3\x01kmet\x02\x05\x00\x00\x01k\x01v").unwrap_err();
    assert_matches!(refused.kind, RdbErrorKind::KeyMeta, "{refused}");
    assert_eq!(refused.key.as_deref(), Some(&b"k"[..]));
    let importing = read(b"VALKEY080\xf3\x02id\x02\x01\x02\x4c\xe4\x4c\xe4\xff\0\0\0\0\0\0\0\0").unwrap().0;
    assert_eq!(importing, [TestItem::Aux(b"slot-import".to_vec(), b"id 1-2 3300-3300".to_vec())]);
    // A library in the format of Redis 7.0-rc1 is rejected, as in Redis 7.0.
    let refused = read(&file_of(b"\xf6\x02ab\x03LUA\x01\x04desc\x04code")).unwrap_err();
    assert_matches!(refused.kind, RdbErrorKind::PreReleaseFunction, "{refused}");
}

#[test]
fn attributes_of_empty_key_do_not_apply_to_next_key() {
    let (items, _) = read(&file_of(b"\xf9\x09\x01\x01e\x00\x00\x01k\x01v")).unwrap();
    let entry = TestItem::Entry(b"k".to_vec(), TestValue::Bytes(b"v".to_vec()), None, None);
    assert_eq!(items, [TestItem::Empty(b"e".to_vec()), entry]);
}

#[test]
fn module_aux_data_is_skipped() {
    // The module id of "ABCDEFGH-", version 1, followed by one item of each opcode.
    let id = (0..9).fold(0u64, |id, i| id << 6 | if i == 8 { 62 } else { i }) << 10 | 1;
    let parts = b"\x02\x01\x01\x05\x02\x05\x031234\x0412345678\x05\x03abc\x00";
    let bytes = file_of(&[b"\xf7\x81", &id.to_be_bytes()[..], parts].concat());
    let mut reader = Reader::new(&bytes[..], strict_options(&bytes));
    assert_matches!(reader.next_item().unwrap(), Item::ModuleAux { module, .. } if &module == b"ABCDEFGH-");
    assert_matches!(reader.next_item().unwrap(), Item::Eof(Checksum::NotWritten));
}

#[test]
fn progress_is_reported_at_key_and_byte_intervals() {
    let mut writer = Writer::new(io::sink(), WriteOptions { compress: false, ..WriteOptions::default() });
    let mut reports = Vec::new();
    for i in 0..100 {
        let len = if i == 50 { 300_000 } else { 10 };
        writer.entry(b"key", View::Str(&vec![b'v'; len]), None, None).unwrap();
        reports.extend(writer.progress_every(40, 100_000).map(|progress| progress.keys));
    }
    assert_eq!(reports, [40, 51, 91]);
}

#[test]
fn io_errors_are_propagated() {
    struct Full;
    impl io::Write for Full {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::StorageFull.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut writer = Writer::new(Full, WriteOptions::default());
    writer.entry(b"key", View::Int(1), None, None).unwrap();
    assert_eq!(writer.finish().map(|_| ()).unwrap_err().kind(), io::ErrorKind::StorageFull);

    struct Broken;
    impl Read for Broken {
        fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
            Err(io::ErrorKind::ConnectionReset.into())
        }
    }
    let input = (&b"REDIS0010"[..]).chain(Broken);
    let error = read_from(input, ReadOptions::default()).unwrap_err();
    assert_matches!(&error.kind, RdbErrorKind::Io(e) if e.kind() == io::ErrorKind::ConnectionReset, "{error}");
}

fn payload(body: &[u8], version: u16) -> Vec<u8> {
    let mut payload = [body, &version.to_le_bytes()].concat();
    payload.extend(crc64::update(0, &payload).to_le_bytes());
    payload
}

/// The payloads are DUMP replies from Redis 7.0.15.
#[test]
fn dump_payloads_match_redis() {
    let list = TestValue::List(vec![b"a".to_vec(), b"300".to_vec(), b"".to_vec()]);
    let cases: [(&[u8], TestValue); 4] = [
        (b"\x00\x05hello\x0a\x00cr\xdfve4 \n", TestValue::Bytes(b"hello".to_vec())),
        (b"\x00\xc1\xc7\xcf\n\x00g\xed\xa26\xb4\xdb&\xd0", TestValue::Int(-12_345)),
        (b"\x00\xc3\n@\xc8\x02aba\xe0\xba\x01\x01ab\n\x00$\xa6\xe8Ap\xc0\xc6\x8c", TestValue::Bytes(b"ab".repeat(100))),
        (
            b"\x12\x01\x02\x0f\x0f\x00\x00\x00\x03\x00\x81a\x02\xc1,\x02\x80\x01\xff\n\x00\x8b\xd8J\x84\x88p\xc3\xe8",
            list,
        ),
    ];
    for (bytes, value) in &cases {
        assert_eq!(TestValue::of(parse(bytes).unwrap()), *value);
    }
    for (bytes, value) in &cases[..2] {
        assert_eq!(dump_payload(value.to_value().as_ref(), true), *bytes);
    }
}

#[test]
fn dump_payloads_round_trip_and_errors_are_classified() {
    let mut rng = Rng::new(9);
    for _ in 0..500 {
        let value = random_value(&mut rng);
        let bytes = dump_payload(value.to_value().as_ref(), rng.below(2) == 0);
        assert_eq!(TestValue::of(parse(&bytes).unwrap()), value);
        let mut damaged = bytes.clone();
        damaged[rng.index(bytes.len())] ^= 1 << rng.below(8);
        assert_matches!(parse(&damaged), Err(PayloadError::VersionOrChecksum));
        let cut = &bytes[..rng.index(bytes.len())];
        assert_matches!(parse(cut), Err(PayloadError::VersionOrChecksum));
    }
    for version in [6, 16, 17, 82] {
        parse(&payload(b"\x00\x01v", version)).unwrap();
        // Only Redis 8.12 and later begin a payload with the marker of BLESS.
        assert_eq!(parse(&payload(b"\xf1\x00\x01v", version)).is_ok(), matches!(version, 16 | 17));
    }
    for (body, text) in [
        (&b""[..], "Bad data format: unexpected end of data (at byte 0)"),
        (b"\x00\x02v", "Bad data format: unexpected end of data (at byte 2)"),
        (b"\x01\x00", "Bad data format: a collection has no elements (at byte 2)"),
        (b"\x00\x01vx", "Bad data format: 1 bytes follow the end of the data (at byte 3)"),
        (
            b"\x06\x01a",
            "Bad data format: the value is of type 6 (module-value-v1), which this server cannot load (at byte 1)",
        ),
    ] {
        assert_eq!(parse(&payload(body, 10)).unwrap_err().to_string(), text);
    }
}

#[test]
fn newer_payloads_are_downgraded_for_redis_7() {
    let (hash, _) = hash_with_field_ttls(3);
    assert!(
        matches!(downgrade_payload(&dump_payload(View::Object(hash.as_ref()), true)), DowngradedPayload::NeedsRedump),
        "field expiry"
    );
    assert!(matches!(downgrade_payload(&payload(b"\x00\x01v", 10)), DowngradedPayload::Unchanged));
    assert!(matches!(downgrade_payload(&payload(b"\x14\x00", 11)), DowngradedPayload::NeedsRedump), "a packed set");
    let DowngradedPayload::NewFooter(bytes) = downgrade_payload(&payload(b"\x00\x01v", 80)) else {
        panic!("a string needs only a new footer")
    };
    assert_eq!(bytes, payload(b"\x00\x01v", 10));
}

/// This payload stalls servers that size a table by the declared element count.
#[test]
fn payload_with_huge_count_is_rejected_immediately() {
    for code in [1, 2, 3, 4, 5, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27] {
        let body = [&[code], &b"\x81\x00\x00\x00\x0f\xff\xff\xff\xff"[..]].concat();
        assert_matches!(parse(&payload(&body, 10)), Err(PayloadError::BadData(_)));
    }
}

/// A hash field's name, value and expire time.
type ExpiringField = (Vec<u8>, Vec<u8>, Option<Millis>);

fn hash_with_field_ttls(fields: usize) -> (Value, Vec<ExpiringField>) {
    let limits = Limits::new(HashSeed::new(7));
    let (mut hash, mut expected) = (Hash::default(), Vec::new());
    for n in 0..fields as i64 {
        let (field, value) = (format!("f{n}").into_bytes(), n.to_string().into_bytes());
        hash.set(&field, &value, &limits);
        let at = (n % 3 != 1).then_some(Millis(1_700_000_000_000 + n * n));
        at.map(|at| hash.set_expire(&field, Some(at), limits.seed));
        expected.push((field, value, at));
    }
    expected.sort();
    (hash.into_value(), expected)
}

fn expiring_fields(value: &ValueOwned) -> Vec<ExpiringField> {
    let ValueOwned::Object(value) = value else { panic!("a hash is an object") };
    let hash = Hash::of((**value).as_ref()).unwrap();
    let mut fields: Vec<_> = hash.iter().map(|(f, v)| (f.to_vec(), v.to_vec(), hash.expire_at(&f.to_vec()))).collect();
    fields.sort();
    fields
}

#[test]
fn hash_field_ttls_round_trip() {
    for fields in [1, 20, 1_000] {
        let (value, expected) = hash_with_field_ttls(fields);
        let payload = dump_payload(View::Object(value.as_ref()), true);
        assert_eq!(payload[0], 24);
        assert_eq!(expiring_fields(&parse(&payload).unwrap()), expected);
    }
}

#[test]
fn hash_field_ttls_round_trip_in_valkey_format() {
    for fields in [1, 20, 1_000] {
        let (value, expected) = hash_with_field_ttls(fields);
        let options = WriteOptions { version: VALKEY_VERSION, ..WriteOptions::default() };
        let mut writer = Writer::new(Vec::new(), options);
        writer.entry(b"h", View::Object(value.as_ref()), None, None).unwrap();
        let (bytes, _) = writer.finish().unwrap();
        assert_eq!(bytes[..10], *b"VALKEY080\x16");
        let mut reader = Reader::new(&bytes[..], strict_options(&bytes));
        let Item::Entry(entry) = reader.next_item().unwrap() else { panic!("an entry was written") };
        assert_eq!(expiring_fields(&entry.value.into_owned()), expected);
        assert_matches!(reader.next_item().unwrap(), Item::Eof(Checksum::Verified));
    }
}

#[test]
fn reads_listpack_hashes_with_field_ttls() {
    let first = 1_700_000_000_000i64;
    let body = |elements: &[&str]| {
        let mut listpack = Listpack::new();
        elements.iter().for_each(|element| listpack.push(element.as_bytes()));
        let bytes = listpack.into_bytes();
        [&[25], &first.to_le_bytes()[..], &[bytes.len() as u8], &bytes].concat()
    };
    let read = |elements: &[&str]| parse(&payload(&body(elements), 10));
    let at = first.to_string();
    let expected = vec![(b"a".to_vec(), b"1".to_vec(), Some(Millis(first))), (b"b".to_vec(), b"2".to_vec(), None)];
    assert_eq!(expiring_fields(&read(&["a", "1", &at, "b", "2", "0"]).unwrap()), expected);
    let narrow = Limits { hash_max_listpack_value: 1, ..Limits::new(HashSeed::new(7)) };
    let long = payload(&body(&["field", "value", &at]), 10);
    let Ok(ValueOwned::Object(hash)) = parse_payload(&long, &narrow, true) else { panic!("it is a hash") };
    assert_eq!((*hash).as_ref().encoding(), "listpackex", "a listpack must keep its encoding");
    for damaged in [&["a", "1"][..], &["a", "1", "x"], &["a", "1", "-1"], &["a", "1", "0", "a", "2", "0"]] {
        assert_matches!(read(damaged), Err(PayloadError::BadData(_)), "{damaged:?}");
    }
    let beyond = [&[24], &i64::MAX.to_le_bytes()[..], &[1, 2, 1, b'f', 1, b'v']].concat();
    assert_matches!(parse(&payload(&beyond, 10)), Err(PayloadError::BadData(_)), "the expire time overflows");
}

#[test]
fn absolute_field_ttls_are_decoded_by_dialect() {
    let at = 1_700_000_000_000i64;
    let expected = vec![(b"a".to_vec(), b"1".to_vec(), Some(Millis(at))), (b"b".to_vec(), b"2".to_vec(), None)];
    let mut listpack = Listpack::new();
    ["a", "1", &at.to_string(), "b", "2", "0"].iter().for_each(|element| listpack.push(element.as_bytes()));
    let listpack = listpack.into_bytes();
    let redis = [&b"\x16\x01h\x02\x81"[..], &at.to_be_bytes(), b"\x01a\x011\x00\x01b\x012"].concat();
    let redis_packed = [&b"\x17\x01h"[..], &[listpack.len() as u8], &listpack].concat();
    let (at, none) = (at.to_le_bytes(), (-1i64).to_le_bytes());
    let valkey = [&b"\x16\x01h\x02\x01a\x011"[..], &at, b"\x01b\x012", &none].concat();
    let file = |signature: &[u8], entry: &[u8]| [signature, entry, b"\xff\0\0\0\0\0\0\0\0"].concat();
    for bytes in [file(b"REDIS0012", &redis), file(b"REDIS0012", &redis_packed), file(b"VALKEY080", &valkey)] {
        let mut reader = Reader::new(&bytes[..], strict_options(&bytes));
        let Item::Entry(entry) = reader.next_item().unwrap() else { panic!("an entry comes first") };
        assert_eq!(expiring_fields(&entry.value.into_owned()), expected);
        assert_matches!(reader.next_item().unwrap(), Item::Eof(Checksum::NotWritten));
    }
    for (signature, entry) in [(b"REDIS0012", &valkey), (b"VALKEY080", &redis), (b"VALKEY080", &redis_packed)] {
        assert!(read(&file(signature, entry)).is_err());
    }
    // A DUMP payload's version selects the Redis or Valkey format. Its body is the RDB entry without the key.
    let body = |entry: &[u8]| [&entry[..1], &entry[3..]].concat();
    for (entry, version) in [(&redis, 12), (&redis_packed, 12), (&valkey, 80), (&valkey, 81), (&valkey, 82)] {
        assert_eq!(expiring_fields(&parse(&payload(&body(entry), version)).unwrap()), expected);
    }
    for (entry, version) in [(&redis, 80), (&valkey, 12), (&valkey, 79), (&redis, 82)] {
        assert!(parse(&payload(&body(entry), version)).is_err(), "{version}");
    }
    assert_eq!(read(b"VALKEY081\xff\0\0\0\0\0\0\0\0").unwrap().0, []);
    assert!(read(b"VALKEY081\x17\x01k").unwrap_err().to_string().starts_with("key 'k': the value is a path hash"));
    assert_matches!(read(b"VALKEY081\xf2").unwrap_err().kind, RdbErrorKind::NewerRecord(242));
    assert_matches!(
        read(b"VCS\x01\x02\x00\x01\x28\xb5\x2f\xfd\x04").unwrap_err().kind,
        RdbErrorKind::UnsupportedCompression
    );
}

/// As in Redis 7.0, only the element count of a loaded listpack is checked against the limits.
#[test]
fn loaded_listpack_keeps_encoding_despite_long_elements() {
    let wide = Limits::new(HashSeed::new(7));
    let narrow = Limits { zset_max_listpack_value: 2, hash_max_listpack_value: 2, ..wide };
    let mut zset = crate::value::Zset::new();
    zset.insert(b"member", 1.0, &wide);
    let mut hash = Hash::default();
    hash.set(b"field", b"value", &wide);
    for value in [zset.into_value(), hash.into_value()] {
        let payload = dump_payload(View::Object(value.as_ref()), true);
        let Ok(ValueOwned::Object(back)) = parse_payload(&payload, &narrow, true) else { panic!("it is a collection") };
        assert_eq!((*back).as_ref().encoding(), "listpack");
    }
}

#[test]
fn redis_7_compatibility_is_detected_from_header() {
    let heads = [b"REDIS0001", b"REDIS0010", b"REDIS0011", b"REDIS0000", b"VALKEY080", b"REDIS 010"];
    assert_eq!(heads.map(is_redis7_compatible), [true, true, false, false, false, false]);
}

#[test]
fn later_versions_are_read_with_a_warning() {
    let warnings = |header: &[u8]| {
        let bytes = [header, b"\x00\x01k\x01v\xff", &[0; 8]].concat();
        let mut reader = Reader::new(&bytes[..], ReadOptions::default());
        assert_matches!(reader.next_item(), Ok(Item::Entry(Entry { key: b"k", .. })));
        assert_matches!(reader.next_item(), Ok(Item::Eof(_)));
        reader.warnings().collect::<Vec<_>>()
    };
    assert_eq!([warnings(b"REDIS0015"), warnings(b"VALKEY081")], [[], []]);
    for (header, version) in [(b"REDIS0016", 16), (b"REDIS0099", 99), (b"VALKEY082", 82)] {
        assert_eq!(warnings(header), [RdbWarning::NewerVersion(version)]);
    }
}

#[test]
fn every_unknown_type_of_a_later_version_is_refused_with_its_key() {
    for (header, first_unknown) in [(b"REDIS0017", 33), (b"VALKEY082", 23)] {
        for code in first_unknown..128 {
            let error = read(&[header, &[code][..], b"\x03job\x01x\xff", &[0; 8]].concat()).unwrap_err();
            assert!(error.to_string().starts_with("key 'job': "), "type {code}: {error}");
        }
    }
    // Valkey has no templates and no BLESS, and uses one of their opcodes for something else.
    for bytes in [b"REDIS0017\xf0\x03job", b"VALKEY082\xf1\x03job", b"VALKEY082\xf2\x03job"] {
        let error = read(bytes).unwrap_err();
        assert!(matches!(error.kind, RdbErrorKind::NewerRecord(_)) && error.key.is_none(), "{error}");
    }
}
