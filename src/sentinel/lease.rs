//! [`Lease`]: the master's side of fencing, which determines until when the master may accept writes.
//!
//! Applies the FAILOVER LEASE commands that the sentinels send (see `renewal`). A majority of the sentinels is needed
//! to start a lease, and half of them to keep it, because the other half cannot win an election. When renewals are late
//! or the lease has expired, a write may still be acknowledged once every failover candidate has it
//! ([`Lease::candidates`]).
//!
//! The lease is disabled automatically when a sentinel that grants no leases is present, or when most sentinels have
//! left.
//!
//! Invariants: a grant runs from a timestamp that this server issued, so no two clocks are compared. A sentinel grants
//! to one server at a time, so two servers never hold a majority at the same time.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, BTreeSet};

use super::lease_command::{LeaseCommand, OffReason, Renewal, Status};
use crate::base::millis::Millis;

/// A sentinel counts as present for this long after its last message.
const PRESENT_MS: i64 = 10_000;
/// A sentinel is assumed to grant no leases if it publishes hellos for this long without sending a lease command.
const HELLOS_ONLY_MS: i64 = 1_500;
/// The maximum time between a sentinel's announcement that this server will be promoted and the promotion itself.
const PROMOTION_MS: i64 = 30_000;
/// The longest wait for the first lease after a restart or a promotion.
const FIRST_LEASE_MS: i64 = 60_000;
/// How long a restarted master waits for any sentinel that grants leases, if its lease file may belong to another
/// server. Sentinels reconnect every second.
const UNCONFIRMED_MS: i64 = 1_500;
/// Bounds the memory that clients can occupy with invented sentinel ids.
const SENTINELS_MAX: usize = 100;
/// A renewal is late after this many renewal periods, counted from the timestamp in the last grant. That timestamp is
/// already one or two periods old when the grant arrives.
const LATE_PERIODS: i64 = 5;

/// Delimiters of the list of failover candidates in the lease file, so that a truncated list is detected.
const LIST_START: &str = "replicas ";
const LIST_END: &str = " end\n";

/// Returns the interval between renewals of a lease that lasts `ms`.
pub(super) fn period(ms: i64) -> i64 {
    (ms / 8).clamp(100, 1_000)
}

/// A sentinel that has sent lease commands.
#[derive(Clone, Debug)]
struct Grantor {
    seen_at: Millis,
    last: Renewal,
    granted_until: Option<Millis>,
    /// The time from which this sentinel's next renewal counts as late.
    on_time_until: Option<Millis>,
}

/// The state that is reset at each change of role.
#[derive(Clone, Debug, Default)]
struct Term {
    /// Grants for timestamps before this time belong to an earlier term or process.
    since: Option<Millis>,
    until: Option<Millis>,
    on_time_until: Option<Millis>,
    has_held: bool,
    /// The failover candidates: the replicas that could be promoted. `None` while the master cannot know all of them.
    candidates: Option<BTreeSet<String>>,
    /// The number of sentinels from which the majority is computed.
    group_size: usize,
    /// True if the group size was reported by the sentinel that won the election.
    is_elected: bool,
    /// True if grants from half of the sentinels are enough to keep the lease. This requires that no sentinel reported
    /// a group larger than `group_size` when a majority last granted.
    keeps_with_half: bool,
    /// When a sentinel began to report a group smaller than `group_size`.
    smaller_since: Option<Millis>,
    /// How many sentinels have left since the group was last complete.
    departed: usize,
    /// The master continues without a lease if it has not held one by this time.
    wait_until: Option<Millis>,
    /// True if the term began with a restart and no lease has been held since.
    is_restarted: bool,
    is_unconfirmed: bool,
}

#[derive(Clone, Debug)]
pub struct Lease {
    /// Why the lease is disabled; `None` while writes depend on the lease.
    off: Option<OffReason>,
    grantors: BTreeMap<String, Grantor>,
    /// For each sentinel, the times of its first and last hello since its last lease command.
    hellos: BTreeMap<String, (Millis, Millis)>,
    /// An announced promotion: its time limit, and the size of the group that elected the announcing sentinel.
    promotion: Option<(Millis, usize)>,
    term: Term,
}

impl Default for Lease {
    fn default() -> Lease {
        let off = Some(OffReason::NotOffered);
        Lease { off, grantors: BTreeMap::new(), hellos: BTreeMap::new(), promotion: None, term: Term::default() }
    }
}

impl Lease {
    /// Restores the state of a restarted master from the output of [`Lease::to_file`]. The master may have been
    /// replaced while it was down, so it first waits for a lease. If `is_confirmed` is false, the file may belong to
    /// another server, and it applies only if a sentinel that grants leases connects within `UNCONFIRMED_MS`.
    pub fn resume(now: Millis, text: &str, is_confirmed: bool) -> Lease {
        let list = text.strip_suffix(LIST_END).and_then(|text| text.rsplit('\n').next()?.strip_prefix(LIST_START));
        let term = Term {
            since: Some(now),
            candidates: list.map(|list| list.split_whitespace().map(str::to_string).collect()),
            wait_until: Some(now.plus(if is_confirmed { FIRST_LEASE_MS } else { UNCONFIRMED_MS })),
            is_restarted: true,
            is_unconfirmed: !is_confirmed,
            ..Term::default()
        };
        Lease { off: None, term, ..Lease::default() }
    }

    /// Returns the text of the lease file, or `None` if the master needs no lease.
    pub fn to_file(&self) -> Option<String> {
        self.is_on().then(|| {
            let list = self.term.candidates.iter().map(|all| {
                let all: Vec<&str> = all.iter().map(String::as_str).collect();
                format!("{LIST_START}{}{LIST_END}", all.join(" "))
            });
            format!("After a restart this master waits for a lease from its sentinels.\n{}", list.collect::<String>())
        })
    }

    /// Returns true if writes depend on the lease.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.off.is_none()
    }

    pub fn off_reason(&self) -> Option<&OffReason> {
        self.off.as_ref()
    }

    pub fn is_held(&self, now: Millis) -> bool {
        self.is_on() && self.term.until.is_some_and(|until| now < until)
    }

    /// Returns true if the lease is held and its renewals arrive on time.
    pub fn is_on_time(&self, now: Millis) -> bool {
        self.is_held(now) && self.term.on_time_until.is_some_and(|until| now < until)
    }

    /// Returns true during the short wait after a restart in which the only reason to require a lease is a lease file
    /// that may belong to another server.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.term.is_unconfirmed
    }

    /// Returns true if sentinels monitor this master, or have used a lease on it.
    pub fn is_monitored(&self, now: Millis) -> bool {
        let has_hello = self.hellos.values().any(|(_, last)| now.since(*last) < PRESENT_MS);
        self.off != Some(OffReason::NotOffered) || !self.grantors.is_empty() || has_hello
    }

    /// Returns the replicas that must have a write before it is acknowledged without a lease, if they are known.
    pub fn candidates(&self) -> Option<&BTreeSet<String>> {
        self.term.candidates.as_ref()
    }

    /// Turns the lease off if the wait for the first lease has timed out. Returns true if it did.
    pub fn stop_waiting_if_due(&mut self, now: Millis) -> bool {
        let is_due = self.term.wait_until.is_some_and(|until| now >= until);
        if is_due {
            let reason = if self.term.is_unconfirmed { OffReason::NotOffered } else { OffReason::TimedOut };
            self.start_term(now, reason);
        }
        is_due
    }

    /// Handles REPLICAOF NO ONE. The server may be a master already (`was_master`): a master that was replaced but not
    /// demoted yet can be promoted again.
    pub fn on_promotion(&mut self, now: Millis, was_master: bool) {
        let announced = self.promotion.take().filter(|(until, _)| now < *until);
        if was_master && (self.is_held(now) || announced.is_none()) {
            return;
        }
        self.start_term(now, OffReason::NotOffered);
        if let Some((_, group_size)) = announced {
            self.off = None;
            (self.term.group_size, self.term.is_elected) = (group_size, true);
            self.term.wait_until = Some(now.plus(FIRST_LEASE_MS));
        }
    }

    /// Handles the change to a replica.
    pub fn on_demotion(&mut self, now: Millis) {
        self.promotion = None;
        self.hellos.clear();
        self.start_term(now, OffReason::NotOffered);
    }

    fn start_term(&mut self, now: Millis, reason: OffReason) {
        self.off = Some(reason);
        self.term = Term { since: Some(now), ..Term::default() };
        self.grantors.values_mut().for_each(|grantor| (grantor.granted_until, grantor.on_time_until) = (None, None));
    }

    /// Disables the lease. Unlike `start_term`, keeps the grants, so that the lease resumes as soon as `reason` no
    /// longer applies.
    fn turn_off(&mut self, reason: OffReason) {
        self.off = Some(reason);
        self.term = Term { since: self.term.since, ..Term::default() };
    }

    /// Handles a hello that a sentinel published on this master. Hellos reveal the sentinels that cannot send lease
    /// commands at all: Redis sentinels, and those whose ACL user may not run FAILOVER.
    pub fn on_hello(&mut self, now: Millis, sentinel: &str) {
        self.hellos.retain(|_, (_, last)| now.since(*last) < PRESENT_MS);
        if let Some((_, last)) = self.hellos.get_mut(sentinel) {
            *last = now;
        } else if self.hellos.len() < SENTINELS_MAX {
            self.hellos.insert(sentinel.to_string(), (now, now));
        }
        if let Some(reason) = self.non_granting(now).filter(|_| self.is_on()) {
            self.turn_off(reason);
        }
    }

    /// Handles FAILOVER LEASE. A replica only accepts the announcement of its promotion.
    pub fn on_command(&mut self, now: Millis, command: &LeaseCommand, is_master: bool) {
        match command {
            LeaseCommand::Promote(renewal) => {
                self.promotion = (renewal.ms > 0).then_some((now.plus(PROMOTION_MS), renewal.sentinels));
                self.record(now, renewal);
            }
            _ if !is_master => {}
            LeaseCommand::Off => self.start_term(now, OffReason::Command),
            LeaseCommand::Leave(sentinel) => self.on_leave(now, sentinel),
            LeaseCommand::Renew(renewal) => {
                if std::mem::take(&mut self.term.is_unconfirmed) {
                    self.term.wait_until = Some(now.plus(FIRST_LEASE_MS));
                }
                self.record(now, renewal);
                let granted = Millis(renewal.stamp);
                let counts = renewal.stamp > 0 && renewal.ms > 0 && granted <= now && Some(granted) >= self.term.since;
                if let Some(grantor) = self.grantors.get_mut(&renewal.sentinel).filter(|_| counts) {
                    let late_at = granted.plus(LATE_PERIODS * period(renewal.ms));
                    grantor.granted_until = grantor.granted_until.max(Some(granted.plus(renewal.ms)));
                    grantor.on_time_until = grantor.on_time_until.max(Some(late_at));
                }
                self.update(now);
            }
        }
    }

    fn on_leave(&mut self, now: Millis, sentinel: &str) {
        self.hellos.remove(sentinel);
        if self.grantors.remove(sentinel).is_none() {
            return;
        }
        self.term.departed += 1;
        if self.grantors.is_empty() && (self.term.has_held || !self.is_on()) {
            self.start_term(now, OffReason::NotOffered);
        } else if self.is_on() && self.term.departed + self.grants_needed() > self.term.group_size.max(2) {
            self.turn_off(OffReason::NoMajority);
        }
    }

    fn record(&mut self, now: Millis, renewal: &Renewal) {
        self.hellos.remove(&renewal.sentinel);
        let new = || Grantor { seen_at: now, last: Renewal::default(), granted_until: None, on_time_until: None };
        let grantor = self.grantors.entry(renewal.sentinel.clone()).or_insert_with(new);
        (grantor.seen_at, grantor.last) = (now, renewal.clone());
        if self.grantors.len() > SENTINELS_MAX {
            let oldest = self.grantors.iter().min_by_key(|(_, grantor)| grantor.seen_at).map(|(id, _)| id.clone());
            oldest.and_then(|id| self.grantors.remove(&id));
        }
    }

    fn present(&self, now: Millis) -> impl Iterator<Item = &Grantor> {
        self.grantors.values().filter(move |grantor| now.since(grantor.seen_at) < PRESENT_MS)
    }

    /// Looks for a sentinel that grants no leases. Such a sentinel could promote a replica without waiting for this
    /// lease to expire.
    fn non_granting(&self, now: Millis) -> Option<OffReason> {
        if let Some(grantor) = self.present(now).find(|grantor| grantor.last.ms == 0) {
            return Some(OffReason::Disabled(grantor.last.sentinel.clone()));
        }
        let sends_hellos_only = |(_, (first, last)): &(&String, &(Millis, Millis))| {
            last.since(*first) >= HELLOS_ONLY_MS && now.since(*last) < PRESENT_MS
        };
        let observed = self.hellos.iter().filter(sends_hellos_only).map(|(id, _)| id);
        let reported = self.present(now).flat_map(|grantor| &grantor.last.non_granting);
        let reported = reported.filter(|id| self.present(now).all(|grantor| grantor.last.sentinel != **id));
        observed.chain(reported).next().cloned().map(OffReason::Unsupported)
    }

    /// Updates the group size to the smallest size that a sentinel reports. Larger reports may include dead peers,
    /// which sentinels remember until SENTINEL RESET. However, a sentinel that was just reset or lost its configuration
    /// file reports too few. The size therefore shrinks only after `PRESENT_MS`, and only if at least as many sentinels
    /// as the new size are granting.
    fn update_group_size(&mut self, now: Millis) {
        let sizes = || self.present(now).map(|grantor| grantor.last.sentinels);
        let (smallest, largest, present) = (sizes().min().unwrap_or(0), sizes().max().unwrap_or(0), sizes().count());
        let granting = self.grantors.values().filter(|grantor| grantor.on_time_until > Some(now)).count();
        let term = &mut self.term;
        if !term.has_held && !term.is_elected {
            term.group_size = smallest;
        } else if smallest >= term.group_size {
            (term.group_size, term.smaller_since) = (term.group_size.max(smallest.min(present)), None);
        } else if now.since(*term.smaller_since.get_or_insert(now)) >= PRESENT_MS && granting >= smallest {
            (term.group_size, term.smaller_since) = (smallest, None);
        }
        if granting > term.group_size / 2 {
            term.keeps_with_half = largest <= term.group_size;
        }
        if present >= term.group_size {
            term.departed = 0;
        }
    }

    fn grants_needed(&self) -> usize {
        let term = &self.term;
        if term.has_held && term.keeps_with_half { term.group_size.div_ceil(2) } else { term.group_size / 2 + 1 }
    }

    fn update(&mut self, now: Millis) {
        self.update_group_size(now);
        let is_alone = self.term.group_size < 2;
        if let Some(reason) = self.non_granting(now).or(is_alone.then_some(OffReason::SingleSentinel)) {
            return self.turn_off(reason);
        }
        let quorum_time = |time: fn(&Grantor) -> Option<Millis>| {
            let mut times: Vec<Millis> = self.grantors.values().filter_map(time).collect();
            times.sort_unstable_by(|a, b| b.cmp(a));
            times.get(self.grants_needed() - 1).copied()
        };
        let (until, on_time_until) = (quorum_time(|it| it.granted_until), quorum_time(|it| it.on_time_until));
        self.term.until = self.term.until.max(until);
        self.term.on_time_until = self.term.on_time_until.max(on_time_until);
        let replicas = |grantor: &Grantor| grantor.last.replicas.clone();
        if self.term.until > Some(now) {
            self.off = None;
            (self.term.has_held, self.term.is_restarted, self.term.wait_until) = (true, false, None);
            let granting = self.grantors.values().filter(|grantor| grantor.granted_until > Some(now));
            self.term.candidates = Some(granting.flat_map(replicas).collect());
        } else if self.is_on() {
            let more: Vec<String> = self.present(now).flat_map(replicas).collect();
            self.term.candidates.iter_mut().for_each(|candidates| candidates.extend(more.iter().cloned()));
        } else if self.off != Some(OffReason::Command) {
            self.off = Some(OffReason::NoMajority);
        }
    }

    /// Returns the state for the reply to FAILOVER LEASE.
    pub fn status(&self, now: Millis) -> Status {
        let grantors = self.grantors.iter().map(|(id, grantor)| (id.clone(), grantor.granted_until > Some(now)));
        Status {
            off: self.off.as_ref().map(ToString::to_string),
            is_restarted: self.term.is_restarted,
            is_held: self.is_held(now),
            grantors: grantors.collect(),
        }
    }
}

#[cfg(test)]
mod tests;
