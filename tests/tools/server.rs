//! redis-check-rdb and redis-check-aof agree with the server: the server loads exactly the files that they accept.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use redstart_base::rng::Rng;
use redstart_store::aof::checksum::{HEADER, RunningChecksum};

use crate::harness::{CHECK_AOF, CHECK_DUMP, ProcessOutput, TempDir, command, commands, snapshot};

const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";
const BASE: &str = "appendonlydir/appendonly.aof.1.base.aof";
const INCR: &str = "appendonlydir/appendonly.aof.1.incr.aof";

fn incr_file() -> Vec<u8> {
    let mut all = commands(&[&["SELECT", "0"], &["SET", "key", "value"], &["RPUSH", "list", "a", "b", "c"]]);
    all.extend_from_slice(b"#TS:1700000000\r\n");
    all.extend(commands(&[&["MULTI"], &["HSET", "hash", "f", "v"], &["XGROUP", "CREATE", "s", "g", "0", "MKSTREAM"]]));
    all.extend(commands(&[&["EXEC"], &["ZADD", "zset", "1", "m"], &["DEL", "key"]]));
    all
}

/// Creates a data directory with a multi-part AOF.
fn data_dir(base: &[u8], incr: &[u8]) -> TempDir {
    let dir = TempDir::new();
    fs::create_dir(dir.path().join("appendonlydir")).unwrap();
    let lines = "file appendonly.aof.1.base.aof seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n";
    dir.write(MANIFEST, lines.as_bytes());
    dir.write(BASE, base);
    dir.write(INCR, incr);
    dir
}

/// Returns true if a server starts with this directory. The server is stopped immediately.
fn loads(dir: &TempDir) -> bool {
    let args = ["--port", "0", "--unixsocket", "s", "--appendonly", "yes", "--aof-load-truncated", "no", "--save", ""];
    let mut server = Command::new(crate::harness::SERVER)
        .args(args)
        .current_dir(dir.path())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut log = BufReader::new(server.stdout.take().unwrap()).lines().map_while(Result::ok);
    let ready = log.any(|line| line.contains("Ready to accept connections"));
    let _ = server.kill();
    let code = server.wait().unwrap().code();
    assert!(ready || code == Some(1), "a failed start must exit with code 1, not {code:?}");
    ready
}

fn check_aof(dir: &TempDir) -> ProcessOutput {
    dir.run(CHECK_AOF, &[MANIFEST], "")
}

#[test]
#[ignore = "slow"]
fn check_aof_accepts_exactly_what_the_server_loads() {
    let whole = incr_file();
    assert!(loads(&data_dir(&command(&["SET", "a", "b"]), &whole)) && loads(&data_dir(&snapshot("lists.rdb"), &whole)));
    let mut rng = Rng::new(23);
    let (mut good, mut bad) = (0, 0);
    for round in 0..60 {
        let mut bytes = whole.clone();
        let at = rng.index(bytes.len());
        match round % 4 {
            0 => bytes.truncate(at),
            _ => bytes[at] ^= 1 << rng.below(8),
        }
        let dir = data_dir(&snapshot("lists.rdb"), &bytes);
        let result = check_aof(&dir);
        let loaded = loads(&dir);
        assert_eq!(result.code == Some(0), loaded, "round {round}, byte {at}: {}", result.out);
        if loaded { good += 1 } else { bad += 1 }
    }
    assert!(good > 5 && bad > 5, "too few of one kind: {good} valid and {bad} invalid files");
}

#[test]
fn aof_with_checksum_mismatch_loads_after_fix() {
    let mut bytes = incr_file();
    let dir = data_dir(b"", &bytes);
    let mut chain = RunningChecksum::new();
    let mut records = HEADER.to_vec();
    let half = bytes.windows(4).position(|w| w == b"#TS:").unwrap();
    for group in [&bytes[..half], &bytes[half..]] {
        chain.update(group);
        records.extend_from_slice(&chain.record());
    }
    let checksum_file = format!("{INCR}.sum");
    dir.write(&checksum_file, &records);
    assert!(check_aof(&dir).code == Some(0) && loads(&dir));
    dir.write(&checksum_file, &records);
    let at = bytes.windows(4).position(|w| w == b"hash").unwrap();
    bytes[at] ^= 1;
    dir.write(INCR, &bytes);
    assert!(check_aof(&dir).code == Some(1) && !loads(&dir));
    let result = dir.run(CHECK_AOF, &["--fix", MANIFEST], "y\n");
    assert!(result.code == Some(0) && result.out.contains("Successfully truncated AOF"), "{}", result.out);
    assert_eq!(dir.read(INCR), bytes[..half]);
    assert!(check_aof(&dir).code == Some(0) && loads(&dir));
}

#[test]
fn checkers_fail_well_formed_snapshots_that_the_server_refuses() {
    let library = |code: &str| [&[0xf5, 0x40, code.len() as u8], code.as_bytes()].concat();
    let valid = library("#!lua name=a\nredis.register_function('f', function() return 1 end)");
    let module_id = b"\x81\x69\xc9\x9e\xfa\xdc\xa9\x78\x00".as_slice();
    let cases: [(Vec<u8>, Option<&str>); 9] = [
        ([b"\x07\x01k", module_id, b"\x02\x02\x00"].concat(), Some("Key 'k' in DB 0 has a module type")),
        ([b"\xf7", module_id, b"\x02\x02\x02\x07\x00"].concat(), Some("data of the module type")),
        ([b"\xf7", module_id, b"\x02\x02\x02\x00\x00"].concat(), None),
        (b"\x00\x01k\x01a\x00\x01k\x01b".to_vec(), Some("Key 'k' occurs twice in DB 0")),
        (b"\x00\x01k\x01a\xfe\x01\x00\x01k\x01b".to_vec(), None),
        (b"\xfe\x80\xff\xff\xff\xff".to_vec(), Some("largest value of 'databases'")),
        (library("#!js name=a\n"), Some("A function library fails to load")),
        (valid.repeat(2), Some("Library 'a' already exists")),
        (valid, None),
    ];
    for (records, error) in cases {
        let dir = data_dir(&[b"REDIS0010\xfe\x00", &records[..], b"\xff", &[0; 8]].concat(), b"");
        for result in [dir.run(CHECK_DUMP, &[BASE], ""), check_aof(&dir)] {
            assert_eq!(result.code, Some(i32::from(error.is_some())), "{result:?}");
            assert_eq!(result.out.contains("RDB looks OK"), error.is_none(), "{result:?}");
            assert!(
                error.is_none_or(|error| result.out.contains(error) && !result.out.contains(" valid\n")),
                "{result:?}"
            );
        }
        assert_eq!(loads(&dir), error.is_none(), "{error:?}");
    }
}
