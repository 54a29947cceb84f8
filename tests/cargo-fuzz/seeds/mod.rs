//! Seed inputs for the fuzz targets. Each target writes its seeds at startup, so no corpus is committed.

#[allow(dead_code)]
#[path = "../../fuzz/corpus.rs"]
pub mod rdb_corpus;
pub mod sketches;
pub mod vector_sets;

use std::path::Path;

use redstart_store::value::module::{ItemReader, LoadError};

const IDS: [&str; 3] = [
    "0123456789abcdef0123456789abcdef01234567",
    "1111111111111111111111111111111111111111",
    "ffffffffffffffffffffffffffffffffffffffff",
];

/// Prepares a target: registers the modules, and writes the seeds to the directory that `FUZZ_SEED_DIR` names, if it is
/// set.
pub fn write(seeds: fn() -> Vec<Vec<u8>>) {
    redstart_modules::register();
    let Some(dir) = std::env::var_os("FUZZ_SEED_DIR") else { return };
    for (index, seed) in seeds().iter().enumerate() {
        std::fs::write(Path::new(&dir).join(format!("seed-{index}")), seed).expect("cannot write a seed");
    }
}

/// Returns one multibulk request for each line of space-separated words.
fn requests(lines: &str) -> Vec<u8> {
    let encode = |line: &str| {
        let args: String = line.split(' ').map(|arg| format!("${}\r\n{arg}\r\n", arg.len())).collect();
        format!("*{}\r\n{args}", line.split(' ').count())
    };
    lines.lines().map(encode).collect::<String>().into_bytes()
}

pub fn resp() -> Vec<Vec<u8>> {
    let streams = [
        requests("SET key value\nGET key"),
        requests(&"PING\n".repeat(40)),
        requests(&format!("MSET {} {} k v", "k".repeat(4200), "v".repeat(300))),
        requests(&format!("DEL{}", " k".repeat(1100))),
        b"PING\r\n\r\n*0\r\n*-1\r\nSET \"a\\x41\\n\" 'b\\'c'\nGET\ta\r\n".to_vec(),
        b"*9\r\n+OK\r\n-ERR no\r\n:-3\r\n$1\r\na\r\n$-1\r\n*-1\r\n_\r\n#t\r\n,1.5\r\n".to_vec(),
        b">3\r\n(12\r\n=5\r\ntxt:a\r\n|1\r\n+a\r\n:9\r\n~1\r\n%1\r\n+a\r\n!2\r\nno\r\n".to_vec(),
    ];
    streams.iter().flat_map(|stream| [0, 1, 3].map(|flags| [&[flags, 7], &stream[..]].concat())).collect()
}

/// Builds a cluster bus message. The fuzz target fills in the length field.
fn bus_message(kind: u8, gossip_count: u8, extension_count: u8, body: &[u8]) -> Vec<u8> {
    let mut header = vec![0; 2256];
    header[..4].copy_from_slice(b"RCmb");
    (header[9], header[13], header[15], header[2215], header[2253]) = (1, kind, gossip_count, extension_count, 4);
    header[40..80].copy_from_slice(IDS[0].as_bytes());
    header[2168..2177].copy_from_slice(b"192.0.2.1");
    // Fill in Redstart's extension of the bus header, which carries the write lease fields, and its CRC-16.
    header[2216..2219].copy_from_slice(b"RS\x15");
    let checksum = crc16::State::<crc16::XMODEM>::calculate(&header[2216..2239]);
    header[2239..2241].copy_from_slice(&checksum.to_be_bytes());
    [&header, body].concat()
}

pub fn bus() -> Vec<Vec<u8>> {
    let (id, epoch, slots) = (IDS[1].as_bytes(), &[1; 8][..], &[0x0f; 2048][..]);
    let gossip = [id, &[0; 8], b"192.0.2.2", &[0; 37], &[1; 10]].concat();
    let extensions: [(u16, &[u8]); 9] = [
        (0, b"host.example\0"),
        (1, b"name\0"),
        (2, &[id, epoch].concat()),
        (3, id),
        (4, b"192.0.2.3\0"),
        (5, b"2001:db8::1\0"),
        (6, &[1, 2]),
        (7, &[1, 3]),
        (0x5253, &[&[0, 1, 0, 9, 1], id].concat()),
    ];
    let extensions = extensions
        .map(|(kind, body)| [&(body.len() as u32 + 8).to_be_bytes()[..], &kind.to_be_bytes(), &[0; 2], body].concat());
    let ping = [gossip, extensions.concat()].concat();
    let mut seeds: Vec<_> = (0..3).map(|kind| bus_message(kind, 1, 9, &ping)).collect();

    let (publish, update) = (b"\0\0\0\x02\0\0\0\x03chmsg", [epoch, id, slots].concat());
    let bodies: [(u8, &[u8]); 7] = [(3, id), (4, publish), (5, b""), (6, b""), (7, &update), (8, b""), (10, publish)];
    seeds.extend(bodies.map(|(kind, body)| bus_message(kind, 0, 0, body)));

    let voters = [&[0, 1], id, &[7; 4]].concat();
    let state = [&[0, 1], id, epoch, slots, &[0, 1], epoch, slots].concat();
    let accept = [epoch, &[1], &voters, &voters, &[0; 4]].concat();
    for (kind, body) in (0..).zip([voters, state, accept, [epoch, &[1]].concat()]) {
        let body = [&b"RSvoters"[..], &(body.len() as u32).to_be_bytes(), &[kind], &body].concat();
        seeds.push(bus_message(9, 0, 0, &body));
    }
    seeds
}

pub fn rdb() -> Vec<Vec<u8>> {
    let mut seeds = Vec::new();
    for body in rdb_corpus::bodies().iter().filter(|body| body.len() < 3000) {
        let header = b"REDIS0011\xfa\x01a\x01b\xfe\x00\xfb\x01\x01\xfc\x01\x01\x01\x01\x01\x01\0\0\xf8\x05\xf9\x07";
        seeds.push([&[0], &body[..]].concat());
        seeds.push([&[1], &header[..], &body[..1], b"\x03key", &body[1..], b"\xff\0\0\0\0\0\0\0\0"].concat());
    }
    seeds.push(b"\x01REDIS0010\xf5\x04code\xf7\x05\x02\x02\x01\x01\x05\x01x\x00\xff\0\0\0\0\0\0\0\0".to_vec());
    seeds.push(b"\x01VALKEY080\xfe\x00\x00\x01k\x01v\xff\0\0\0\0\0\0\0\0".to_vec());
    seeds
}

pub fn aof() -> Vec<Vec<u8>> {
    let commands = requests(&format!("SELECT 0\nMULTI\nSET key {}\nINCR n\nEXEC", "v".repeat(120)));
    let files: [&[u8]; 4] = [
        &[&commands[..], b"#TS:1700000000\r\n", &commands].concat(),
        &requests(&"DEL k\n".repeat(40)),
        b"file a.1.base.rdb seq 1 type b\nfile \"a b\" seq 1 type h\nfile a.2.incr.aof seq 2 type i\n\
          #newer-snapshot 00000000000000ff\n#equal-snapshot 01\n",
        b"RSAOFSUM\x01\0\0\0\0\0\0\0\x10\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    ];
    files.iter().map(|file| [&[7, 0, 9], *file].concat()).collect()
}

pub fn config() -> Vec<Vec<u8>> {
    let all_directives = redstart_store::config::rewrite::rewrite(b"", &Default::default(), &[], true);
    let lines: Vec<&[u8]> = all_directives.split_inclusive(|byte| *byte == b'\n').collect();
    let mut seeds: Vec<_> = lines.chunks(2).map(<[_]>::concat).collect();
    let others: [&[u8]; 7] = [
        b"port 1\ninclude other.conf\nsave 60 1\n\xffport 2\nsave 1 1\n",
        b"user alice on >secret ~* +@all\nrename-command KEYS \"\"\nloadmodule m.so a\nm.option 1\n",
        b"sentinel monitor main 192.0.2.1 6379 2\nsentinel down-after-milliseconds main 5000\n",
        b"\xef\xbb\xbfmaxmemory 1 gb\r\ntimeout 5 # seconds\r\nappendonly true\r\nport=1\r\n",
        b"vm-enabled no\nglueoutputbuf yes\nslaveof 192.0.2.1 6379\nhash-max-zipmap-entries 64\n",
        b"bind 192.0.2.1 -::1\nrequirepass \"a\\x00 b\"\nmasterauth 'x y'\nnotify-keyspace-events KEA\n",
        b"dual-channel-replication-enabled yes\nextended-redis-compatibility no\nmaxmemory-clients 10%\n",
    ];
    seeds.extend(others.map(<[u8]>::to_vec));
    seeds
}

pub fn nodes_conf() -> Vec<Vec<u8>> {
    let [a, b, c] = IDS;
    let three_nodes = format!(
        "{a} 192.0.2.1:7000@17000,,shard-id={b} myself,master - 0 0 7 connected 0-49 [9->-{b}] [51-<-{b}]\n\
         {b} 192.0.2.2:7001@17001,two.example master,fail - 0 1 2 connected 50-100 16383\n\
         {c} 192.0.2.3:7002 slave,fail?,nofailover {a} 1 2 7 disconnected\n\
         vars currentEpoch 9 lastVoteEpoch 8 shardId {c} hadKeys 1 foreignKeys 1 votersEpoch 3 votersPinned 1\n"
    );
    let replica = format!(
        "{a} :0@0 myself,slave {b} 0 0 0 connected\n{c} :0@0 handshake,noaddr,noflags - 0 0 0 connected\n\
         vars currentEpoch 0 lastVoteEpoch 0\n"
    );
    vec![three_nodes.into_bytes(), replica.into_bytes()]
}

pub fn json_path() -> Vec<Vec<u8>> {
    let paths = [
        "$",
        "a[4].b",
        r#"$['a',"\u0062"][-1,0:4:2,::-1,*]"#,
        "$..a..*",
        "$.a[?(@ > 1 && !(@ == 2.5e0) || @.b[?@] || @ =~ $.b.a)]",
        r"$..[?length(@) >= count(@.*) && (match(@, '\\p{Ll}+') || search(value(@..a), '(?i)[^x]'))]",
        "$[?@.k != null].k\0[{\"k\":1},{\"k\":null},[]]",
    ];
    paths.map(|path| path.as_bytes().to_vec()).into()
}

pub fn json_load() -> Vec<Vec<u8>> {
    let members: Vec<_> = (0..200).map(|index| format!("\"m{}\":[{index}]", index % 150)).collect();
    let inputs: [&[u8]; 6] = [
        b"\x00\x20\x01\x80a\xfe\x40\x05\x01\x02s\xfe\x04\0\0\0\0\0\0\0\x40\x08\xff\x101\xfe",
        b"\x02[1]\xfe\x01key\xfeindex",
        b"\x03{\"a\":[null,true,-1,2.0,1e21,18446744073709551615],\"\\u00e9\\n\":{}}",
        b"\x04\xa2\x61a\x9f\xf6\xf5\x38\xff\xf9\x41\x00\xfa\x47\xc3\x50\x00\xff\x61b\xd8\x4d\x42\x00\x80",
        b"\x04\x83\xd8\x54\x42\x66\x32\xda\x00\x01\x00\x00\x42\x4d\x3e\xd8\x55\x44\xcd\xcc\x4c\x3e",
        &format!("\x03{{{}}}", members.join(",")).into_bytes(),
    ];
    inputs.map(<[u8]>::to_vec).into()
}

/// Supplies whichever kind of item the loader asks for. An integer is one byte, and a string ends at the byte 0xfe.
pub struct Items<'a>(pub &'a [u8]);

impl Items<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], LoadError> {
        Ok(self.0.split_off(..N).ok_or("the input has ended")?.try_into().unwrap())
    }
}

impl ItemReader for Items<'_> {
    fn unsigned(&mut self) -> Result<u64, LoadError> {
        self.take().map(|[byte]| if byte == u8::MAX { u64::MAX } else { byte.into() })
    }

    fn float(&mut self) -> Result<f32, LoadError> {
        self.take().map(f32::from_le_bytes)
    }

    fn double(&mut self) -> Result<f64, LoadError> {
        self.take().map(f64::from_le_bytes)
    }

    fn string(&mut self) -> Result<Vec<u8>, LoadError> {
        self.0.first().ok_or("the input has ended")?;
        let string = self.0.split(|&byte| byte == 0xfe).next().unwrap();
        self.0 = self.0.get(string.len() + 1..).unwrap_or_default();
        Ok(string.to_vec())
    }
}

pub fn search_query() -> Vec<Vec<u8>> {
    let queries = [
        "*",
        r#"-run ~"quiet sea" | @t|u:(riv* *ea *ui* %%se%% w'r?n*' $w) @u:"""#,
        r#"@g:{a | b\ c | "" | $w | a*} @n:[(-1.5e0 +inf] @n>=$n ismissing(@n) @p:[-179 60 500 km]"#,
        "(sea quiet)=>{$weight: 2; $slop: 1; $inorder: false} | @v:[VECTOR_RANGE 0.5 $v]=>{$yield_distance_as: r}",
        "(@t:sea | -@n:[1 1])=>[KNN $n @v $v EF_RUNTIME 5 AS d]=>{$hybrid_policy: batches}",
    ];
    queries.map(|query| query.as_bytes().to_vec()).into()
}

pub fn search_load() -> Vec<Vec<u8>> {
    const ONE: &[u8] = b"\0\0\0\0\0\0\xf0\x3f";
    let fields =
        [b"\x04t\xfe\0\x01\0\xff\0", ONE, b"g\xfe\x01u\xfe\x08\0\xff\x06,\xfen\xfe\0\x02\x21\0v\xfe\0\x10\0\xff\x02"]
            .concat();
    // The version, the parameters of the vector field, and the item that later versions have after the language.
    type Version<'a> = (u8, &'a [&'a [u8]], &'a [u8]);
    let versions: [Version<'_>; 3] = [
        (20, &[b"\0\x04\x02\x02\0\0"], b""),
        (23, &[b"\x02\x01\0\x04\x02\x02\0\0\x10\x20\x0a"], b""),
        (27, &[b"\x02\x01\0\x04\x02\x02\0\x10\x20\x0a", ONE, b"\0"], b"\0"),
    ];
    let input = |(version, vector, index_all): (u8, &[&[u8]], &[u8])| {
        let (rule, rest) = (b"HASH\xfe\x01\xfe\0\0\x01n\xfe\0", b"\x01the\xfe\0\x01alias\xfe");
        [&[version][..], b"\x01i\xfe\x5b", &fields, &vector.concat(), rule, ONE, b"\0", index_all, rest].concat()
    };
    versions.map(input).into()
}

/// Returns expressions of FT.AGGREGATE that use every operator and function.
pub fn expression() -> Vec<Vec<u8>> {
    let expressions = [
        "(@a + 1.5e3) * -2 / .5 % 7 ^ +inf - 1",
        "!exists(@a) || @a <= 1 && @b != 'x\\'y' || @a > 2 == (@b >= NULL) < 1",
        "case(@a, abs(ceil(exp(@a))), floor(log(log2(sqrt(@b)))))",
        "format(\"%s%%%s\", upper(lower(@a)), substr(to_str(@b), -3, to_number('2')))",
        "contains(@a, 'a') + startswith(@a, 'c') + strlen(@a) + exists(split(@a, ',(', ' '))",
        "parsetime(timefmt(@a, '%c %j %s %z %-d %G%V'), '%c %j %s %z')",
        "minute(hour(day(month(@a)))) + year(@a) + dayofweek(@a) + dayofmonth(@a) + dayofyear(@a) + monthofyear(@a)",
        "geodistance('13.4,52.5', @a, 48.85)",
    ];
    expressions.iter().map(|expression| expression.as_bytes().to_vec()).collect()
}
