//! Checks the clients' writes against the final dataset.
//!
//! All values are unique, so that no write hides the loss of another. Clients append to a list with RPUSH, and read and
//! write registers with GETSET. They do not use GET, because a deposed master may serve stale reads.

use std::collections::HashSet;
use std::time::Instant;

use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

use crate::harness::{Reply, TEST_TIMEOUT, bulk};

/// In a cluster, the hash tag puts all keys into the slot `SLOT`.
pub const LIST: &str = "{b}list";
pub const REGISTERS: [&str; 3] = ["{b}1", "{b}2", "{b}3"];
pub const SLOT: &str = "3300";

#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Acknowledged(Reply),
    /// The server replied with an error, so the write must not have taken effect.
    Refused,
    /// No reply arrived. The write may take effect at any later time, or never.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Write {
    pub key: &'static str,
    pub value: String,
    pub server: usize,
    pub follows_master: bool,
    pub sent: Instant,
    pub ended: Instant,
    pub outcome: Outcome,
}

/// Returns the ways in which the final `list` contradicts the replies to RPUSH.
pub fn check_list(writes: &[Write], list: &[String]) -> Vec<String> {
    let present: HashSet<&String> = list.iter().collect();
    let (mut lost, mut moved, mut refused) = (Vec::new(), Vec::new(), Vec::new());
    for write in writes.iter().filter(|write| write.key == LIST) {
        let is_at = |length: i64| list.get(length as usize - 1) == Some(&write.value);
        match (&write.outcome, present.contains(&write.value)) {
            (Outcome::Acknowledged(_), false) => lost.push(write),
            (Outcome::Acknowledged(Reply::Int(length)), true) if is_at(*length) => {}
            (Outcome::Acknowledged(_), true) => moved.push(write),
            (Outcome::Refused, true) => refused.push(write),
            (Outcome::Refused, false) | (Outcome::Unknown, _) => {}
        }
    }
    let describe = |(writes, what): (Vec<&Write>, &str)| {
        let Write { value, server, .. } = writes.first()?;
        Some(format!("{} {what}, first {value} on server {server}", writes.len()))
    };
    let kinds = [
        (lost, "acknowledged writes are lost"),
        (moved, "values are not at the acknowledged index"),
        (refused, "refused writes took effect"),
    ];
    let duplicates = (present.len() < list.len()).then(|| "the list has duplicates".to_owned());
    kinds.into_iter().filter_map(describe).chain(duplicates).collect()
}

/// The sequential specification of a register.
#[derive(Clone, Debug)]
struct Register;

/// A GETSET. The empty string stands for a missing key.
#[derive(Clone, Debug)]
struct Swap {
    /// `None` if the client got no reply.
    old: Option<String>,
    new: String,
}

impl Model for Register {
    type State = String;
    type Op = Swap;
    type Metadata = ();

    fn init() -> String {
        String::new()
    }

    fn step(state: &String, swap: &Swap) -> (bool, String) {
        (swap.old.as_ref().is_none_or(|old| old == state), swap.new.clone())
    }
}

/// Returns a problem unless the history of the register `key`, which ends with the value `last`, is linearizable.
pub fn check_register(writes: &[Write], key: &str, last: &Reply) -> Option<String> {
    let text = |reply: &Reply| if *reply == Reply::Nil { String::new() } else { reply.text() };
    let old_value = |write: &Write| match &write.outcome {
        Outcome::Acknowledged(reply) => Some(text(reply)),
        Outcome::Refused | Outcome::Unknown => None,
    };
    let writes: Vec<&Write> = writes.iter().filter(|write| write.key == key).collect();
    let observed: HashSet<String> = writes.iter().filter_map(|write| old_value(write)).chain([text(last)]).collect();
    let start = writes.iter().map(|write| write.sent).min()?;
    let time = |at: Instant| (at - start).as_nanos() as i64;
    let operation = |call_time, return_time, op| Operation::<Register> {
        client_id: None,
        call_time,
        return_time,
        op,
        metadata: None,
    };
    let mut history = vec![operation(i64::MAX - 1, i64::MAX, Swap { old: Some(text(last)), new: String::new() })];
    for write in writes {
        let ended = match write.outcome {
            Outcome::Acknowledged(_) => time(write.ended),
            Outcome::Unknown if observed.contains(&write.value) => i64::MAX - 2,
            // A write that no reply has observed cannot change the result, but it would double the search space.
            Outcome::Unknown | Outcome::Refused => continue,
        };
        history.push(operation(time(write.sent), ended, Swap { old: old_value(write), new: write.value.clone() }));
    }
    match check_operations_timeout(&history, TEST_TIMEOUT) {
        CheckResult::Ok => None,
        CheckResult::Illegal => Some(format!("the history of register {key} is not linearizable")),
        CheckResult::Unknown => Some(format!("the check of register {key} timed out")),
    }
}

/// Returns writes of the values 1, 2 and so on that do not overlap in time.
fn sequential_writes(key: &'static str, outcomes: &[Outcome]) -> Vec<Write> {
    let start = Instant::now();
    let at = |ms| start + std::time::Duration::from_millis(ms);
    let write = |(number, outcome): (u64, &Outcome)| Write {
        key,
        value: number.to_string(),
        server: 0,
        follows_master: true,
        sent: at(2 * number),
        ended: at(2 * number + 1),
        outcome: outcome.clone(),
    };
    (1..).zip(outcomes).map(write).collect()
}

#[test]
fn list_check_accepts_only_lists_that_match_the_replies() {
    let writes = sequential_writes(LIST, &[Outcome::Acknowledged(Reply::Int(1)), Outcome::Unknown, Outcome::Refused]);
    let is_valid = |list: &str| check_list(&writes, &list.chars().map(String::from).collect::<Vec<_>>()).is_empty();
    assert_eq!(["1", "12"].map(is_valid), [true; 2]);
    assert_eq!(["", "2", "21", "13", "122"].map(is_valid), [false; 5]);
}

#[test]
fn register_check_accepts_only_linearizable_histories() {
    let is_valid = |second: Outcome, third_read: &str, last: &str| {
        let outcomes = [Outcome::Acknowledged(Reply::Nil), second, Outcome::Acknowledged(bulk(third_read))];
        check_register(&sequential_writes("a", &outcomes), "a", &bulk(last)).is_none()
    };
    assert!(is_valid(Outcome::Acknowledged(bulk("1")), "2", "3"));
    assert!(is_valid(Outcome::Unknown, "1", "3") && is_valid(Outcome::Unknown, "2", "3"));
    assert!(is_valid(Outcome::Unknown, "1", "2"), "a write without a reply may take effect late");
    assert!(!is_valid(Outcome::Acknowledged(bulk("1")), "1", "3"), "the second write is lost");
    assert!(!is_valid(Outcome::Acknowledged(bulk("1")), "2", "2"), "the last write is lost");
    assert!(!is_valid(Outcome::Refused, "2", "3"), "a refused write took effect");
}
