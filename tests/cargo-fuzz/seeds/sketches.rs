//! Seeds and checks that the fuzz targets of the probabilistic types share.

use redstart_base::crc64;
use redstart_base::millis::Millis;
use redstart_base::resp::{Argv, Proto, ReplyBuf};
use redstart_store::call::{Args, Call, Caller, Effects};
use redstart_store::keyspace::Keyspace;

/// The commands that create one value of each type under the key `k`.
const CREATE: [&str; 5] = [
    "bf.insert k capacity 2 error 0.1 items a b c d e",
    "cf.reserve k 4 expansion 2;cf.insert k items a b c d e f g",
    "cms.initbydim k 3 2;cms.incrby k a 5",
    "topk.reserve k 3 2 2 0.9;topk.add k a b a",
    "tdigest.create k compression 1;tdigest.add k 1 2 3 4 5 6 7 8 9 8 7 6 5 4 3 2 1",
];

/// Reads and writes of all types. Those of the other types fail with WRONGTYPE.
const EXERCISE: &str = "bf.mexists k a z;bf.madd k q r s t u v w x y z;bf.info k;bf.debug k;bf.scandump k 0;\
    bf.scandump k 2;cf.count k a;cf.insert k items a a q r s t;cf.del k a;cf.del k b;cf.compact k;cf.info k;\
    cf.scandump k 0;cf.scandump k 2;cms.incrby k a 1 b 4294967295;cms.merge k 2 k k weights 3 -2;cms.query k a;\
    cms.info k;topk.incrby k z 100000 a 1 y 7;topk.count k a z;topk.list k withcount;topk.query k a;\
    tdigest.quantile k 0 0.1 0.5 1;tdigest.cdf k -inf 0 3.5;tdigest.add k 1e308 -1e308 0;tdigest.merge k 1 k;\
    tdigest.revrank k 2;tdigest.byrank k 1;tdigest.trimmed_mean k 0.2 0.7";

/// A keyspace with 1 MiB of free memory.
pub struct Database(Keyspace);

impl Default for Database {
    fn default() -> Database {
        let mut keyspace = Keyspace::new(1, 1);
        keyspace.settings.memory_limit.bytes = 1 << 20;
        Database(keyspace)
    }
}

impl Database {
    /// Runs a command and returns its RESP2 reply, or `None` if it fails.
    pub fn run(&mut self, words: &[&[u8]]) -> Option<Vec<u8>> {
        let mut commands =
            redstart_store::command::FAMILIES.iter().chain(&redstart_modules::COMMANDS).copied().flatten();
        let command = commands.find(|command| command.spec.name.as_bytes() == words[0]).expect("a data command");
        let (argv, caller) = (Argv::from_args(words), Caller::default());
        let (reply, fx) = (&mut ReplyBuf::new(Proto::Resp2), &mut Effects::default());
        let mut call = Call { args: Args::of(&argv), caller: &caller, now: Millis(0), woken_by: None, reply, fx };
        let result = (command.run)(&mut self.0, &mut call);
        assert!(result.is_ok() || (reply.is_empty() && fx.dirty == 0), "a failed command had an effect");
        result.ok().map(|()| reply.bytes().to_vec())
    }

    /// Runs commands that are separated by semicolons, and returns their replies.
    pub fn run_all(&mut self, lines: &str) -> Vec<Option<Vec<u8>>> {
        lines.split(';').map(|line| self.run(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())).collect()
    }

    /// Returns the DUMP payload of `k` without its footer.
    pub fn dump(&mut self) -> Vec<u8> {
        let payload = last_bulk(&self.run(&[b"dump", b"k"]).expect("DUMP succeeds"));
        payload[..payload.len() - 10].to_vec()
    }

    /// Restores `k` from a payload without a footer. Returns true if the payload was accepted.
    pub fn restore(&mut self, body: &[u8]) -> bool {
        let mut payload = [body, &[10, 0]].concat();
        payload.extend(crc64::update(0, &payload).to_le_bytes());
        self.run(&[b"restore", b"k", b"0", &payload]).is_some()
    }

    /// Checks that the value of `k` accepts commands, and that a restored copy behaves identically.
    pub fn check(mut self) {
        if self.run(&[b"tdigest.min", b"k"]).is_some() {
            // Saving compresses a t-digest, which changes how later values are merged into it.
            let payload = self.dump();
            self = Database::default();
            assert!(self.restore(&payload), "a saved value cannot be loaded");
        }
        let mut copy = Database::default();
        assert!(copy.restore(&self.dump()), "a saved value cannot be loaded");
        assert_eq!(self.run_all(EXERCISE), copy.run_all(EXERCISE));
        assert_eq!(self.dump(), copy.dump());
        assert!(Database::default().restore(&self.dump()), "a modified value cannot be loaded");
    }
}

/// Returns the contents of the only bulk string in a reply, which it must end with.
fn last_bulk(reply: &[u8]) -> Vec<u8> {
    let header = reply.iter().position(|byte| *byte == b'$').expect("a bulk string");
    let start = header + reply[header..].iter().position(|byte| *byte == b'\n').expect("a line end") + 1;
    reply[start..reply.len() - 2].to_vec()
}

fn created(commands: &str) -> Database {
    let mut database = Database::default();
    assert!(database.run_all(commands).iter().all(Option::is_some));
    database
}

/// Returns a DUMP payload of each type, without its footer.
pub fn payloads() -> Vec<Vec<u8>> {
    CREATE.iter().map(|commands| created(commands).dump()).collect()
}

/// Returns an input of the `loadchunk` target for each kind of filter.
pub fn chunks() -> Vec<Vec<u8>> {
    let input = |kind: u8, scandump: &[u8]| {
        let reply = created(CREATE[usize::from(kind)]).run(&[scandump, b"k", b"0"]).expect("SCANDUMP succeeds");
        let header = last_bulk(&reply);
        [&[kind, header.len() as u8], &header[..], &5i64.to_le_bytes(), b"data"].concat()
    };
    vec![input(0, b"bf.scandump"), input(1, b"cf.scandump")]
}
