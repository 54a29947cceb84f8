//! The commands of the built-in tests, and `Request`, a pre-encoded batch.
//!
//! A `Request` holds a command repeated to the pipeline depth, with the offsets of the placeholders that get new
//! numbers for each batch.
//!
//! Invariants: nothing is allocated between two batches.
//!
//! Counterpart in C Redis: the end of `main` in `redis-benchmark.c`, `randomizeClientKey`.

use redstart_base::num;
use redstart_base::resp::encode;
use redstart_base::rng::Rng;

use super::functions;

/// The placeholder for a 12-digit number.
const NUMBER: &[u8] = b"__rand_int__";
/// Numbered variants of the `__rand_int__` placeholder. All occurrences of one variant in a command get the same
/// number.
const NAMED_NUMBERS: [&[u8]; 9] = [
    b"__rand_1st__",
    b"__rand_2nd__",
    b"__rand_3rd__",
    b"__rand_4th__",
    b"__rand_5th__",
    b"__rand_6th__",
    b"__rand_7th__",
    b"__rand_8th__",
    b"__rand_9th__",
];
/// The placeholder for the `-d` payload in a custom command.
const DATA: &[u8] = b"__data__";
/// The placeholder for the hash tag that selects a slot of a cluster node.
const TAG: &[u8] = b"{tag}";
/// The hash tag placeholder with the colon that separates it from a key's prefix, as in `key:{tag}`.
pub const NODE_TAG: &str = ":{tag}";
/// The separator between the commands of a sequence.
const SEPARATOR: &[u8] = b";";
/// The maximum repeat count of a command in a sequence.
const MAX_REPEATS: u64 = 100_000;

/// One benchmark test, which produces one block of the report.
#[derive(Clone, Debug, Default)]
pub struct Test {
    pub title: String,
    /// The encoded command or command sequence.
    pub bytes: Vec<u8>,
    /// The number of commands in `bytes`.
    pub commands: u64,
    /// The payload size shown in the report.
    pub payload: usize,
    /// A command to run on each server before the test.
    pub setup: Option<Vec<Vec<u8>>>,
}

impl Test {
    /// Builds a test from a custom command line, `[N] COMMAND ARGS... [; [N] COMMAND ARGS...]...`, and fills in
    /// `__data__`. If `hides_last` is set, the last word came from standard input and is left out of the title because
    /// it may be long.
    pub fn with_data(words: &[Vec<u8>], size: usize, hides_last: bool) -> Result<Test, String> {
        let filled = |word: &Vec<u8>| {
            let mut word = word.clone();
            for at in find_all(&word, DATA).into_iter().rev() {
                word.splice(at..at + DATA.len(), data(size));
            }
            word
        };
        let (own, input) = words.split_at(words.len() - usize::from(hides_last));
        let mut sequence: Vec<Vec<Vec<u8>>> =
            own.split(|word| word == SEPARATOR).map(|command| command.iter().map(filled).collect()).collect();
        sequence.last_mut().expect("split yields at least one part").extend_from_slice(input);
        let mut test = Test { title: title(own), ..Test::default() };
        for command in sequence.iter().filter(|command| !command.is_empty()) {
            let (times, command) = match command.split_first() {
                Some((first, rest)) if !rest.is_empty() => {
                    num::parse_u64(first).map_or((1, &command[..]), |n| (n, rest))
                }
                _ => (1, &command[..]),
            };
            if !(1..=MAX_REPEATS).contains(&times) {
                return Err(format!("The repeat count before a command must be 1 to {MAX_REPEATS}, not {times}"));
            }
            test.bytes.extend(Test::from_command(command).bytes.repeat(times as usize));
            test.commands += times;
        }
        test.payload = test.bytes.len();
        if test.commands == 0 { Err("There is no command between the semicolons".to_owned()) } else { Ok(test) }
    }

    /// Builds a test that sends one command unchanged.
    pub fn from_command(words: &[Vec<u8>]) -> Test {
        let mut bytes = Vec::new();
        encode::request(&mut bytes, words.iter().map(Vec::as_slice));
        Test { title: title(words), payload: bytes.len(), bytes, commands: 1, setup: None }
    }

    /// Returns true if the command has a `{tag}` placeholder, so that its keys can be routed to a node.
    pub fn has_tag(&self) -> bool {
        !find_all(&self.bytes, TAG).is_empty()
    }
}

fn title(words: &[Vec<u8>]) -> String {
    words.iter().map(|word| String::from_utf8_lossy(word)).collect::<Vec<_>>().join(" ")
}

/// The built-in tests: names for `-t`, title and command. `MEMBER`, `DATA` and `SCORE` are replaced according to the
/// options.
const TESTS: &[(&[&str], &str, &str)] = &[
    (&["ping_inline", "ping"], "PING_INLINE", ""),
    (&["ping_mbulk", "ping"], "PING_MBULK", "PING"),
    (&["set"], "SET", "SET key{}:__rand_int__ DATA"),
    (&["get"], "GET", "GET key{}:__rand_int__"),
    (&["incr"], "INCR", "INCR counter{}:__rand_int__"),
    (&["lpush"], "LPUSH", "LPUSH mylist{} DATA"),
    (&["rpush"], "RPUSH", "RPUSH mylist{} DATA"),
    (&["lpop"], "LPOP", "LPOP mylist{}"),
    (&["rpop"], "RPOP", "RPOP mylist{}"),
    (&["sadd"], "SADD", "SADD myset{} element:__rand_int__"),
    (&["hset"], "HSET", "HSET myhash{} element:__rand_int__ DATA"),
    (&["spop"], "SPOP", "SPOP myset{}"),
    (&["zadd"], "ZADD", "ZADD myzset{} SCORE MEMBER"),
    (&["zpopmin"], "ZPOPMIN", "ZPOPMIN myzset{}"),
    (
        &["lrange", "lrange_100", "lrange_300", "lrange_500", "lrange_600"],
        "LPUSH (needed to benchmark LRANGE)",
        "LPUSH mylist{} DATA",
    ),
    (&["lrange", "lrange_100"], "LRANGE_100 (first 100 elements)", "LRANGE mylist{} 0 99"),
    (&["lrange", "lrange_300"], "LRANGE_300 (first 300 elements)", "LRANGE mylist{} 0 299"),
    (&["lrange", "lrange_500"], "LRANGE_500 (first 500 elements)", "LRANGE mylist{} 0 499"),
    (&["lrange", "lrange_600"], "LRANGE_600 (first 600 elements)", "LRANGE mylist{} 0 599"),
    (&["mset"], "MSET (10 keys)", "MSET"),
    (&["mget"], "MGET (10 keys)", "MGET"),
    (&["xadd"], "XADD", "XADD mystream{} * myfield DATA"),
];

/// Returns true if `name` is a valid test name for `-t`.
pub fn is_known(name: &str) -> bool {
    TESTS.iter().any(|(names, ..)| names.contains(&name)) || functions::NAMES.contains(&name)
}

/// Returns the tests named in `chosen`, or all tests. If `random` is set, scores are random too. If `tagged` is set,
/// keys contain a hash tag.
pub fn tests(chosen: Option<&[String]>, data: &[u8], random: bool, tagged: bool) -> Vec<Test> {
    let is_chosen =
        |names: &[&str]| chosen.is_none_or(|chosen| chosen.iter().any(|name| names.contains(&name.as_str())));
    let tag = if tagged { NODE_TAG } else { "" };
    let word = |word: &str| match word {
        "DATA" => data.to_vec(),
        "SCORE" if random => NUMBER.to_vec(),
        "SCORE" => b"0".to_vec(),
        // Use a different placeholder for the member than for the score. With `--sequential`, equal placeholders share
        // one counter, so the member would get only every second number.
        "MEMBER" => [b"element:".as_slice(), if random { NAMED_NUMBERS[0] } else { NUMBER }].concat(),
        _ => word.replace("{}", tag).into_bytes(),
    };
    let made = TESTS.iter().filter(|(names, ..)| is_chosen(names)).map(|(_, title, command)| {
        let mut words: Vec<Vec<u8>> = command.split_ascii_whitespace().map(word).collect();
        match *title {
            "MSET (10 keys)" => (0..10).for_each(|_| words.extend([word("key{}:__rand_int__"), data.to_vec()])),
            "MGET (10 keys)" => (0..10).for_each(|_| words.push(word("key{}:__rand_int__"))),
            _ => {}
        }
        let bytes = if words.is_empty() { b"PING\r\n".to_vec() } else { Test::from_command(&words).bytes };
        Test { title: (*title).to_owned(), bytes, commands: 1, payload: data.len(), setup: None }
    });
    made.collect()
}

/// Returns the payload of the tests: a fixed pseudo-random string, so that it does not compress well.
pub fn data(len: usize) -> Vec<u8> {
    let mut rng = Rng::new(1234);
    (0..len).map(|_| b'0' + rng.below(64) as u8).collect()
}

/// One pipelined batch of requests, encoded as RESP.
#[derive(Clone, Debug)]
pub struct Request {
    bytes: Vec<u8>,
    numbers: Vec<Placeholder>,
    /// The exclusive upper bound of the numbers that replace placeholders such as `__rand_int__` (`-r`).
    range: u64,
    /// Whether the numbers that replace placeholders are sequential instead of random.
    sequential: bool,
}

/// One occurrence of a number placeholder, such as `__rand_int__`, in an encoded batch of requests.
#[derive(Clone, Debug)]
struct Placeholder {
    at: usize,
    /// Whether this placeholder gets the same number as the previous one.
    repeats_previous: bool,
    /// With `--sequential`: how many numbers each command takes from this placeholder's counter. `offset` says which of
    /// the batch's numbers from that counter this placeholder gets.
    step: u64,
    offset: u64,
}

/// Returns the placeholders of a batch that repeats `command` `pipeline` times.
fn placeholders(command: &[u8], pipeline: usize) -> Vec<Placeholder> {
    let own = find_all(command, NUMBER);
    let same = NAMED_NUMBERS.map(|word| find_all(command, word));
    let mut found = Vec::new();
    for copy in 0..pipeline {
        let (begin, copy, step) = (copy * command.len(), copy as u64, own.len() as u64);
        found.extend(own.iter().zip(0..).map(|(at, index)| Placeholder {
            at: begin + at,
            repeats_previous: false,
            step,
            offset: copy * step + index,
        }));
        for offsets in &same {
            let numbers = offsets.iter().enumerate();
            found.extend(numbers.map(|(index, at)| Placeholder {
                at: begin + at,
                repeats_previous: index > 0,
                step: 1,
                offset: copy,
            }));
        }
    }
    found
}

impl Request {
    /// Builds a batch that repeats `command` `pipeline` times. Number placeholders are filled only if there is a
    /// `range`. `tag` replaces the five bytes of each `{tag}`.
    pub fn new(
        command: &[u8],
        pipeline: usize,
        range: Option<u64>,
        sequential: bool,
        tag: Option<&[u8; 5]>,
    ) -> Request {
        let mut command = command.to_vec();
        if let Some(tag) = tag {
            find_all(&command, TAG).into_iter().for_each(|at| command[at..at + TAG.len()].copy_from_slice(tag));
        }
        let numbers = if range.is_some() { placeholders(&command, pipeline) } else { Vec::new() };
        Request { bytes: command.repeat(pipeline), numbers, range: range.unwrap_or(0), sequential }
    }

    /// Replaces the placeholders with new numbers and returns the encoded batch. `before` is how many times all threads
    /// together have sent the command so far.
    #[inline]
    pub fn next(&mut self, rng: &mut Rng, before: u64) -> &[u8] {
        let mut value = 0;
        for Placeholder { at, repeats_previous, step, offset } in &self.numbers {
            if self.sequential {
                value = before.wrapping_mul(*step).wrapping_add(*offset) % self.range.max(1);
            } else if !repeats_previous {
                value = rng.below(self.range);
            }
            let mut number = value;
            for digit in self.bytes[*at..at + NUMBER.len()].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
        &self.bytes
    }
}

/// Returns the offsets of all occurrences of `word` in `text`.
fn find_all(text: &[u8], word: &[u8]) -> Vec<usize> {
    let mut found = Vec::new();
    let mut at = 0;
    while let Some(next) = text[at..].windows(word.len()).position(|part| part == word) {
        found.push(at + next);
        at += next + word.len();
    }
    found
}

#[cfg(test)]
mod checks {
    use super::*;

    fn titles(chosen: &[&str]) -> Vec<String> {
        let chosen: Vec<String> = chosen.iter().map(|name| (*name).to_owned()).collect();
        tests(Some(&chosen), b"xyz", false, false).into_iter().map(|test| test.title).collect()
    }

    #[test]
    fn tests_are_selected_by_name() {
        assert_eq!(tests(None, b"xyz", false, false).len(), TESTS.len());
        assert_eq!(titles(&["ping", "get"]), ["PING_INLINE", "PING_MBULK", "GET"]);
        let lrange = ["LPUSH (needed to benchmark LRANGE)", "LRANGE_300 (first 300 elements)"];
        assert_eq!(titles(&["lrange_300"]), lrange);
        assert!(titles(&["none"]).is_empty() && is_known("xadd") && !is_known("none"));
    }

    #[test]
    fn builtin_tests_encode_complete_requests() {
        let text = |name: &str, random, tagged| {
            let test = tests(Some(&[name.to_owned()]), b"xyz", random, tagged).remove(0);
            String::from_utf8(test.bytes).unwrap().replace("\r\n", " ")
        };
        assert_eq!(text("ping_inline", false, false), "PING ");
        assert_eq!(text("set", false, false), "*3 $3 SET $16 key:__rand_int__ $3 xyz ");
        assert_eq!(text("lpop", false, true), "*2 $4 LPOP $12 mylist:{tag} ");
        assert!(text("zadd", true, false).contains(" $12 __rand_int__ "));
        assert!(text("mset", false, false).starts_with("*21 $4 MSET $16 key:__rand_int__ $3 xyz $16 "));
    }

    #[test]
    fn each_batch_gets_new_random_numbers() {
        let mut rng = Rng::new(1);
        let command = b"GET a__rand_int__{tag}\r\n";
        let mut request = Request::new(command, 2, Some(1000), false, Some(b"{x}}}"));
        let lines = String::from_utf8(request.next(&mut rng, 0).to_vec()).unwrap();
        let numbers: Vec<u64> = lines.lines().map(|line| line["GET a".len()..][..12].parse().unwrap()).collect();
        assert!(numbers.len() == 2 && numbers[0] != numbers[1] && numbers.iter().all(|n| *n < 1000), "{lines}");
        assert!(lines.lines().all(|line| line.ends_with("{x}}}")));
        assert_ne!(request.next(&mut rng, 0), lines.as_bytes());
        // Without a key range (`-r`), placeholders are not replaced, so all requests use the same key.
        assert_eq!(Request::new(command, 1, None, false, None).next(&mut rng, 0), command);
    }

    #[test]
    fn named_placeholders_share_a_number_and_sequential_counts_up() {
        let command = b"__rand_1st__ __rand_int__ __rand_1st__ __rand_int__\n";
        let numbers = |counts, before| {
            let mut request = Request::new(command, 2, Some(1_000_000), counts, None);
            let text = String::from_utf8(request.next(&mut Rng::new(1), before).to_vec()).unwrap();
            text.split_ascii_whitespace().map(|number| number.parse::<u64>().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(numbers(true, 0), [0, 0, 0, 1, 1, 2, 1, 3]);
        assert_eq!(numbers(true, 6), [6, 12, 6, 13, 7, 14, 7, 15]);
        let random = numbers(false, 0);
        assert!(random[0] == random[2] && random[4] == random[6] && random[0] != random[4] && random[1] != random[3]);
    }

    #[test]
    fn data_placeholder_is_replaced_with_payload() {
        let words = [b"SET".to_vec(), b"k".to_vec(), b"<__data__>".to_vec()];
        let test = Test::with_data(&words, 20, false).unwrap();
        assert!(test.bytes.ends_with(&[b"<", data(20).as_slice(), b">\r\n"].concat()));
        let test = Test::with_data(&words, 20, true).unwrap();
        assert_eq!(
            (test.title.as_str(), test.bytes.ends_with(b"<__data__>\r\n")),
            ("SET k", true),
            "standard input is sent unchanged"
        );
    }

    #[test]
    fn command_sequence_is_one_test() {
        let of = |line: &str, hides_last| {
            let words: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
            let test = Test::with_data(&words, 3, hides_last)?;
            Ok((test.commands, test.title, String::from_utf8(test.bytes).unwrap().replace("\r\n", " ")))
        };
        let text = "*1 $5 MULTI *2 $4 INCR $1 a *2 $4 INCR $1 a *1 $4 EXEC ";
        assert_eq!(of("MULTI ; 2 INCR a ; EXEC ;", false), Ok((4, "MULTI ; 2 INCR a ; EXEC ;".into(), text.into())));
        // An argument read from standard input is always a value, even if it is the command separator `;`.
        assert_eq!(of("ECHO ;", true), Ok((1, "ECHO".into(), "*2 $4 ECHO $1 ; ".into())));
        assert_eq!(of("5", false), Ok((1, "5".into(), "*1 $1 5 ".into())));
        assert_eq!(of("; ;", false), Err("There is no command between the semicolons".to_owned()));
        assert!(of("0 PING a", false).is_err() && of("100001 PING", false).is_err());
    }
}
