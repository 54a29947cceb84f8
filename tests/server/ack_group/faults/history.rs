//! Checks the clients' writes against the final dataset.
//!
//! All values are unique, so that no write hides the loss of another. Clients append to a list with RPUSH, and read and
//! write registers with GETSET. They do not use GET, because a deposed master may serve stale reads.

use std::collections::{HashMap, HashSet};
use std::time::Instant;

use crate::harness::{Reply, bulk};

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

/// A GETSET, with its times in nanoseconds since the first request. The empty string stands for a missing key.
#[derive(Clone, Debug)]
struct Swap {
    /// `None` if the client got no reply.
    old: Option<String>,
    new: String,
    sent: i64,
    ended: i64,
}

/// Returns true if `history`, in which no value is written twice, is linearizable.
///
/// A swap directly follows the swap that wrote its old value. The swaps thus form chains, which begin at the missing key
/// or at a swap without a reply, and which cannot interleave. Each chain must agree with real time. The chains can then
/// be ordered unless two of them must each precede the other, because every longer cycle contains such a pair.
fn is_linearizable(history: &[Swap]) -> bool {
    let readers: HashMap<&String, &Swap> = history.iter().filter_map(|swap| Some((swap.old.as_ref()?, swap))).collect();
    let initial = Swap { old: None, new: String::new(), sent: -1, ended: -1 };
    let (mut chains, mut chained) = (Vec::new(), 0);
    for head in history.iter().filter(|swap| swap.old.is_none()).chain([&initial]) {
        let (mut first_ended, mut last_sent) = (head.ended, head.sent);
        for swap in std::iter::successors(Some(head), |swap| readers.get(&swap.new).copied()) {
            if swap.ended < last_sent {
                return false;
            }
            (first_ended, last_sent) = (first_ended.min(swap.ended), last_sent.max(swap.sent));
            chained += 1;
        }
        if chains.iter().any(|&(ended, sent)| ended < last_sent && first_ended < sent) {
            return false;
        }
        chains.push((first_ended, last_sent));
    }
    // A swap is in no chain if its old value was never written, or if another swap read that value too.
    chained == history.len() + 1
}

/// An independent checker, which searches for a linearization.
#[cfg(feature = "porcupine")]
mod porcupine {
    use porcupine_rs::{CheckResult, Model, Operation, check_operations_timeout};

    use super::Swap;
    use crate::harness::TEST_TIMEOUT;

    /// The sequential specification of a register.
    #[derive(Clone, Debug)]
    struct Register;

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

    pub(super) fn is_linearizable(history: &[Swap]) -> bool {
        let operation = |swap: &Swap| Operation::<Register> {
            client_id: None,
            call_time: swap.sent,
            return_time: swap.ended,
            op: swap.clone(),
            metadata: None,
        };
        match check_operations_timeout(&history.iter().map(operation).collect::<Vec<_>>(), TEST_TIMEOUT) {
            CheckResult::Ok => true,
            CheckResult::Illegal => false,
            CheckResult::Unknown => panic!("porcupine timed out on a history of {} writes", history.len()),
        }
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
    let final_read = Swap { old: Some(text(last)), new: "final read".to_owned(), sent: i64::MAX - 1, ended: i64::MAX };
    let mut history = vec![final_read];
    for write in writes {
        let ended = match write.outcome {
            Outcome::Acknowledged(_) => time(write.ended),
            Outcome::Unknown if observed.contains(&write.value) => i64::MAX - 2,
            // A write that no reply has observed cannot change the result, but doubles porcupine's search space.
            Outcome::Unknown | Outcome::Refused => continue,
        };
        history.push(Swap { old: old_value(write), new: write.value.clone(), sent: time(write.sent), ended });
    }
    let is_valid = is_linearizable(&history);
    #[cfg(feature = "porcupine")]
    assert_eq!(is_valid, porcupine::is_linearizable(&history), "the checkers disagree about register {key}");
    (!is_valid).then(|| format!("the history of register {key} is not linearizable"))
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

#[test]
fn register_check_requires_real_time_order() {
    let read = |value: &str| Outcome::Acknowledged(bulk(value));
    let first = || Outcome::Acknowledged(Reply::Nil);
    let mut writes = sequential_writes("a", &[first(), read("3"), read("1")]);
    assert!(check_register(&writes, "a", &bulk("2")).is_some(), "a value was read before it was sent");
    writes[1].ended = writes[2].ended;
    assert_eq!(check_register(&writes, "a", &bulk("2")), None, "concurrent writes may take effect in either order");
    let writes = sequential_writes("a", &[first(), Outcome::Unknown, read("2"), read("1"), read("3")]);
    assert!(check_register(&writes, "a", &bulk("5")).is_some(), "an overwritten value came back");
}
