//! [`List`]: who decides, and while that changes, who will.
//!
//! *Duty:* majorities. *Does not know:* nodes, time. *Invariant:* while a list changes, what it decides takes a majority of
//! both sets.

use crate::base::millis::Millis;
use crate::cluster::NodeId;

/// `cluster-voters`: who should decide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Policy {
    /// The masters with slots. Where they are too few to replace one of them, a list of nodes.
    Auto,
    Masters,
    /// These nodes, however many masters there are.
    These(Vec<NodeId>),
}

/// A node with a say. Its token was made with its file, so one that has lost its disk has lost its seat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seat {
    pub node: NodeId,
    pub token: u32,
}

/// Of two lists the one with the higher number counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Number {
    /// In which it was made by whoever was elected to do so. 0: there was none yet.
    pub epoch: u64,
    pub is_settled: bool,
}

impl Default for Number {
    fn default() -> Number {
        Number { epoch: 0, is_settled: true }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct List {
    pub number: Number,
    /// Nobody: the masters with slots decide.
    pub seats: Vec<Seat>,
    /// While it changes: who comes.
    pub next: Vec<Seat>,
    /// With this change the masters with slots decide again.
    pub ends: bool,
    /// An administrator has chosen these voters with CLUSTER VOTERS.
    pub is_pinned: bool,
}

impl List {
    pub fn is_on(&self) -> bool {
        !self.seats.is_empty()
    }

    fn sets(&self) -> impl Iterator<Item = &Vec<Seat>> {
        [&self.seats, &self.next].into_iter().filter(|seats| !seats.is_empty())
    }

    pub fn all(&self) -> impl Iterator<Item = &Seat> {
        self.seats.iter().chain(&self.next)
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.all().any(|seat| seat.node == node)
    }

    /// How many of the list decide.
    pub fn quorum(&self) -> usize {
        self.seats.len() / 2 + 1
    }

    /// Whether a majority of each set does.
    pub fn agrees(&self, does: impl Fn(&Seat) -> bool) -> bool {
        self.is_on() && self.sets().all(|seats| seats.iter().filter(|seat| does(seat)).count() > seats.len() / 2)
    }

    /// Since when a majority of each set has done something.
    pub fn since(&self, when: impl Fn(&Seat) -> Option<Millis>) -> Option<Millis> {
        let of_set = |seats: &Vec<Seat>| {
            let mut times: Vec<Option<Millis>> = seats.iter().map(&when).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times[seats.len() / 2]
        };
        self.sets().map(of_set).min()?
    }

    /// What the change leads to.
    pub fn settled(&self) -> List {
        let seats = if self.ends { Vec::new() } else { self.next.clone() };
        List { number: Number { is_settled: true, ..self.number }, seats, next: Vec::new(), ends: false, ..*self }
    }
}
