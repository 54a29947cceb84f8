//! [`Lease`]: the master's side of fencing, which determines until when the master may accept writes.
//!
//! Applies the FAILOVER LEASE commands that the sentinels send (see `renewal`). A majority of the sentinels is needed
//! to start a lease, and half of them to keep it, because the other half cannot win an election. When renewals are late
//! or the lease has expired, a write may still be acknowledged once every failover candidate has it
//! ([`Lease::candidates`]).
//!
//! The lease is disabled automatically when a sentinel that grants no leases is present, or when most sentinels have
//! left. Under `lease auto` it also ends when the sentinels seem to be gone, or when one leaves whose grant it needs.
//!
//! Invariants: a grant runs from a timestamp that this server issued, so no two clocks are compared. A sentinel with
//! `lease yes` grants to one server at a time, so two servers never hold a majority at the same time.
//!
//! Counterpart in C Redis: none.

use std::collections::{BTreeMap, BTreeSet};

use redstart_base::millis::Millis;

use super::fail_point::FailPoint;
use super::lease_command::{LeaseCommand, OffReason, Renewal, Status};

/// A master assumes that a sentinel still monitors it for this long after that sentinel's last message.
const PRESENT_MS: i64 = 10_000;
/// A master assumes that a sentinel grants no write leases if that sentinel publishes hellos for this long without
/// sending FAILOVER LEASE.
const HELLOS_ONLY_MS: i64 = 1_500;
/// The maximum time between a sentinel's announcement that this server will be promoted and the promotion itself.
const PROMOTION_MS: i64 = 30_000;
/// How long a master waits for its first write lease after a restart or a promotion, before it accepts writes without
/// one.
const FIRST_LEASE_MS: i64 = 60_000;
/// How long a restarted master waits for its sentinels to connect. Applies under `lease auto`, and if the lease file
/// may belong to another server. Sentinels reconnect every second.
const UNCONFIRMED_MS: i64 = 1_500;
/// For this long after a restart, writes wait instead of failing, because the sentinels reconnect one by one.
const RECONNECT_MS: i64 = 3_000;
/// The minimum time for which the replicas must follow a master without a lease before the sentinels count as gone.
const ABANDONED_MS: i64 = 60_000;
/// A running server notices the expiry of its lease within this time, which is a little more than one timer period.
const JUST_EXPIRED_MS: i64 = 150;
/// The maximum number of sentinels that a master tracks. Bounds the memory that clients can occupy with invented
/// sentinel ids.
const SENTINELS_MAX: usize = 100;
/// A sentinel's renewal of the write lease is late after this many renewal periods, counted from the timestamp in its
/// last renewal. That timestamp is already one or two periods old when it arrives.
const LATE_PERIODS: i64 = 5;

/// The first sentence of the lease file, for `lease yes` and for `lease auto`.
const STRICT_HEADING: &str = "After a restart this master waits for a lease from its sentinels.\n";
const AUTO_HEADING: &str = "After a restart this master waits briefly for its sentinels.\n";
/// Delimiters of the list of promotable replicas in the lease file, so that a truncated list is detected.
const LIST_START: &str = "replicas ";
const LIST_END: &str = " end\n";

/// Returns the interval at which a sentinel renews a write lease that lasts `ms` milliseconds.
pub(super) fn period(ms: i64) -> i64 {
    (ms / 8).clamp(100, 1_000)
}

/// A master's record of one sentinel that has sent it FAILOVER LEASE.
#[derive(Clone, Debug)]
struct Grantor {
    seen_at: Millis,
    last: Renewal,
    granted_until: Option<Millis>,
    /// The time from which this sentinel's next renewal of the write lease counts as late.
    on_time_until: Option<Millis>,
}

/// The part of the write lease state that is reset whenever the server is promoted or demoted.
#[derive(Clone, Debug, Default)]
struct Term {
    /// When this term as master began. Lease grants with an older timestamp are ignored: they were meant for an earlier
    /// term or process.
    since: Option<Millis>,
    until: Option<Millis>,
    on_time_until: Option<Millis>,
    has_held: bool,
    /// The failover candidates: the replicas that could be promoted. `None` while the master cannot know all of them.
    candidates: Option<BTreeSet<String>>,
    /// The total number of sentinels, from which the majority needed for the write lease is computed.
    group_size: usize,
    /// True if `group_size`, the number of sentinels, was reported by the leader that promoted this server.
    is_elected: bool,
    /// True if renewals from half of the sentinels, rather than a majority, are enough to keep the write lease. Set
    /// when a majority renews and no sentinel reports more than `group_size` sentinels.
    keeps_with_half: bool,
    /// When a sentinel began to report that there are fewer sentinels than `group_size`.
    smaller_since: Option<Millis>,
    /// How many sentinels have stopped monitoring this master, and have neither returned nor been replaced.
    departed: usize,
    /// If the master has not obtained a write lease by this time, it accepts writes without one.
    wait_until: Option<Millis>,
    /// True if the server restarted as a master and has not held a write lease since.
    is_restarted: bool,
    is_unconfirmed: bool,
    /// After a restart under `lease auto`: from this time on, the master waits only if a sentinel withholds its grant.
    short_wait_until: Option<Millis>,
}

#[derive(Clone, Debug)]
pub struct Lease {
    /// Why the master accepts writes without a lease from the sentinels; `None` while it needs one.
    off: Option<OffReason>,
    grantors: BTreeMap<String, Grantor>,
    /// For each sentinel, the times of its first and last hello message since it last sent FAILOVER LEASE.
    hellos: BTreeMap<String, (Millis, Millis)>,
    /// Set when a sentinel announces that it will promote this server: when that announcement expires, and the total
    /// number of sentinels that it reported.
    promotion: Option<(Millis, usize)>,
    term: Term,
    /// True if none of the sentinels that were present at the last renewal has `lease yes`.
    is_auto: bool,
    pub(super) fail_point: Option<FailPoint>,
}

impl Default for Lease {
    fn default() -> Lease {
        Lease {
            off: Some(OffReason::NotOffered),
            grantors: BTreeMap::new(),
            hellos: BTreeMap::new(),
            promotion: None,
            term: Term::default(),
            is_auto: false,
            fail_point: None,
        }
    }
}

impl Lease {
    /// Restores the lease state of a restarted master from the output of [`Lease::to_file`]. The master may have been
    /// replaced while it was down, so it first waits for a write lease. If `is_confirmed` is false, the file may belong
    /// to another server. The file then applies only if a sentinel that grants leases connects within `UNCONFIRMED_MS`.
    /// With a file of `lease auto`, that sentinel must also withhold its grant, because the others may never return.
    pub fn resume(now: Millis, text: &str, is_confirmed: bool) -> Lease {
        let is_auto = Lease::is_auto_file(text);
        let is_confirmed = is_confirmed && !is_auto;
        let list = text.strip_suffix(LIST_END).and_then(|text| text.rsplit('\n').next()?.strip_prefix(LIST_START));
        let term = Term {
            since: Some(now),
            candidates: list.map(|list| list.split_whitespace().map(str::to_string).collect()),
            wait_until: Some(now.plus(if is_confirmed { FIRST_LEASE_MS } else { UNCONFIRMED_MS })),
            is_restarted: true,
            is_unconfirmed: !is_confirmed,
            short_wait_until: is_auto.then_some(now.plus(UNCONFIRMED_MS)),
            ..Term::default()
        };
        Lease { off: None, term, is_auto, ..Lease::default() }
    }

    /// Returns true if `text` is the lease file of a master whose sentinels have `lease auto`.
    pub fn is_auto_file(text: &str) -> bool {
        text.starts_with(AUTO_HEADING)
    }

    /// Returns the text of the lease file, from which a restarted master learns that it needs a write lease. Returns
    /// `None` if it needs none.
    pub fn to_file(&self) -> Option<String> {
        if self.fails_at(FailPoint::NoLeaseFile) {
            return None;
        }
        self.is_on().then(|| {
            let list = self.term.candidates.iter().map(|all| {
                let all: Vec<&str> = all.iter().map(String::as_str).collect();
                format!("{LIST_START}{}{LIST_END}", all.join(" "))
            });
            format!("{}{}", if self.is_auto { AUTO_HEADING } else { STRICT_HEADING }, list.collect::<String>())
        })
    }

    /// Returns true if the master needs a lease from the sentinels to accept writes.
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

    /// Returns true if the master holds the write lease and the sentinels' renewals arrive on time.
    pub fn is_on_time(&self, now: Millis) -> bool {
        let is_renewed = self.term.on_time_until.is_some_and(|until| now < until);
        self.is_held(now) && (is_renewed || self.fails_at(FailPoint::IgnoresLateRenewals))
    }

    /// Returns true if the master has restarted so recently that running sentinels may not have reconnected yet.
    pub fn awaits_reconnection(&self, now: Millis) -> bool {
        self.term.is_restarted && self.term.since.is_some_and(|since| now.since(since) < RECONNECT_MS)
    }

    /// Returns false if the lease has only just expired or no replica could be promoted, so that a failover is
    /// unlikely to have happened.
    pub fn may_be_replaced(&self, now: Millis) -> bool {
        !self.is_held(now.plus(-JUST_EXPIRED_MS)) && self.candidates().is_none_or(|all| !all.is_empty())
    }

    /// Returns true if sentinels monitor this master, or have granted it a write lease before.
    pub fn is_monitored(&self, now: Millis) -> bool {
        let has_hello = self.hellos.values().any(|(_, last)| now.since(*last) < PRESENT_MS);
        self.off != Some(OffReason::NotOffered) || !self.grantors.is_empty() || has_hello
    }

    /// Returns the replicas that the sentinels could promote, if known. While the write lease is not held, a write is
    /// acknowledged only once all of them have it.
    pub fn candidates(&self) -> Option<&BTreeSet<String>> {
        self.term.candidates.as_ref()
    }

    /// Lets the master accept writes without a lease if its wait for the first lease has timed out. Returns true if
    /// this call ended the wait.
    pub fn stop_waiting_if_due(&mut self, now: Millis) -> bool {
        let Some(until) = self.term.wait_until else { return false };
        // A sentinel that knows of a newer master sends renewals without a timestamp, which grant nothing.
        let is_undisputed = self.is_auto && self.grantors.values().all(|grantor| grantor.last.stamp > 0);
        let reason = match now >= until {
            true if self.term.is_unconfirmed => OffReason::NotOffered,
            true => OffReason::TimedOut,
            false if is_undisputed && self.term.short_wait_until.is_some_and(|it| now >= it) => OffReason::NoMajority,
            false => return false,
        };
        self.start_term(now, reason);
        true
    }

    /// Ends a lease of `lease auto` if all failover candidates have followed this master since `covered_since`, long
    /// after the lease expired. Running sentinels would have promoted one of them by then. Returns true if it ended.
    pub fn end_if_abandoned(&mut self, now: Millis, covered_since: Millis) -> bool {
        let limit = self.grantors.values().map(|grantor| grantor.last.ms).fold(ABANDONED_MS, i64::max);
        let is_abandoned = self.is_auto && now.since(covered_since) >= limit;
        if is_abandoned {
            self.start_term(now, OffReason::Abandoned);
        }
        is_abandoned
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

    /// Updates the write lease state when this server becomes a replica.
    pub fn on_demotion(&mut self, now: Millis) {
        self.promotion = None;
        self.hellos.clear();
        self.start_term(now, OffReason::NotOffered);
    }

    fn start_term(&mut self, now: Millis, reason: OffReason) {
        self.off = Some(reason);
        self.term = Term { since: Some(now), ..Term::default() };
        if self.fails_at(FailPoint::AssumesNoCandidates) {
            self.term.candidates = Some(BTreeSet::new());
        }
        self.grantors.values_mut().for_each(|grantor| (grantor.granted_until, grantor.on_time_until) = (None, None));
    }

    /// Stops requiring a write lease. Unlike `start_term`, keeps the sentinels' lease grants, so that the lease resumes
    /// as soon as `reason` no longer applies.
    fn turn_off(&mut self, reason: OffReason) {
        self.off = Some(reason);
        self.term = Term { since: self.term.since, departed: self.term.departed, ..Term::default() };
    }

    /// Handles a hello that a sentinel published on this master. Hellos reveal the sentinels that cannot send FAILOVER
    /// LEASE at all: Redis sentinels, and those whose ACL user may not run FAILOVER.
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

    /// Handles FAILOVER LEASE. A replica ignores every form except the one that announces its promotion.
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
                let granted = if self.fails_at(FailPoint::LeaseFromArrival) { now } else { Millis(renewal.stamp) };
                let counts = renewal.stamp > 0 && renewal.ms > 0 && granted <= now && Some(granted) >= self.term.since;
                if let Some(grantor) = self.grantors.get_mut(&renewal.sentinel).filter(|_| counts) {
                    let late_at = granted.plus(LATE_PERIODS * period(renewal.ms));
                    grantor.granted_until = grantor.granted_until.max(Some(granted.plus(renewal.ms)));
                    grantor.on_time_until = grantor.on_time_until.max(Some(late_at));
                }
                self.shorten_grant(now, renewal);
                self.update(now);
            }
        }
    }

    /// Cuts an earlier grant to the duration in `renewal`. After `down-after-milliseconds` has been lowered, the
    /// sentinel could otherwise replace this master while the lease is still valid.
    fn shorten_grant(&mut self, now: Millis, renewal: &Renewal) {
        let Some(grantor) = self.grantors.get_mut(&renewal.sentinel).filter(|_| renewal.ms > 0) else { return };
        let limit = Some(now.plus(renewal.ms));
        if grantor.granted_until > limit {
            grantor.granted_until = limit;
            grantor.on_time_until = grantor.on_time_until.min(Some(now.plus(LATE_PERIODS * period(renewal.ms))));
            // `update` computes both again from the grants.
            (self.term.until, self.term.on_time_until) = (None, None);
        }
    }

    fn on_leave(&mut self, now: Millis, sentinel: &str) {
        self.hellos.remove(sentinel);
        if self.grantors.remove(sentinel).is_none() {
            return;
        }
        self.term.departed += 1;
        // While the lease is held, the sentinels that do not grant it are too few to elect a leader. One that stops
        // does not join them, so the master has not been replaced, even if it never saw the others leave.
        let granting = self.grantors.values().filter(|grantor| grantor.granted_until > Some(now)).count();
        let was_needed = self.is_auto && self.is_held(now) && granting < self.grants_needed();
        let most_have_left = self.term.departed + self.grants_needed() > self.term.group_size.max(2);
        if self.grantors.is_empty() && (self.term.has_held || !self.is_on()) {
            self.start_term(now, OffReason::NotOffered);
        } else if was_needed || self.is_on() && most_have_left {
            self.turn_off(OffReason::NoMajority);
        }
    }

    fn record(&mut self, now: Millis, renewal: &Renewal) {
        self.hellos.remove(&renewal.sentinel);
        // A sentinel can return with another id. Counting too few departures is safe, because the lease stays on.
        if !self.grantors.contains_key(&renewal.sentinel) {
            self.term.departed = self.term.departed.saturating_sub(1);
        }
        let new = || Grantor { seen_at: now, last: Renewal::default(), granted_until: None, on_time_until: None };
        let grantor = self.grantors.entry(renewal.sentinel.clone()).or_insert_with(new);
        (grantor.seen_at, grantor.last) = (now, renewal.clone());
        if self.grantors.len() > SENTINELS_MAX {
            let oldest = self.grantors.iter().min_by_key(|(_, grantor)| grantor.seen_at).map(|(id, _)| id.clone());
            oldest.and_then(|id| self.grantors.remove(&id));
        }
        let is_auto = self.present(now).all(|grantor| grantor.last.is_auto);
        self.is_auto = is_auto;
    }

    fn present(&self, now: Millis) -> impl Iterator<Item = &Grantor> {
        self.grantors.values().filter(move |grantor| now.since(grantor.seen_at) < PRESENT_MS)
    }

    /// Returns a reason to disable the write lease if some sentinel grants no leases. Such a sentinel could promote a
    /// replica without waiting for this master's lease to expire.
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

    /// Updates `group_size`, the total number of sentinels, to the smallest number that any sentinel reports. Larger
    /// numbers may include dead sentinels, which are remembered until SENTINEL RESET. However, a sentinel that was just
    /// reset or lost its configuration file reports too few. The number therefore shrinks only after `PRESENT_MS`, and
    /// only if at least that many sentinels are renewing the write lease.
    fn update_group_size(&mut self, now: Millis) {
        let sizes = || self.present(now).map(|grantor| grantor.last.sentinels);
        let (smallest, largest, present) = (sizes().min().unwrap_or(0), sizes().max().unwrap_or(0), sizes().count());
        let granting = self.grantors.values().filter(|grantor| grantor.on_time_until > Some(now)).count();
        let shrinks_at_once = self.fails_at(FailPoint::TrustsSmallestGroupSize);
        let term = &mut self.term;
        if !term.has_held && !term.is_elected {
            term.group_size = smallest;
        } else if smallest >= term.group_size {
            (term.group_size, term.smaller_since) = (term.group_size.max(smallest.min(present)), None);
        } else if now.since(*term.smaller_since.get_or_insert(now)) >= PRESENT_MS && granting >= smallest
            || shrinks_at_once
        {
            (term.group_size, term.smaller_since) = (smallest, None);
        }
        if granting > term.group_size / 2 {
            term.keeps_with_half = largest <= term.group_size;
        }
        term.departed = term.departed.min(term.group_size.saturating_sub(present));
    }

    fn grants_needed(&self) -> usize {
        if self.fails_at(FailPoint::OneGrantSuffices) {
            return 1;
        }
        let term = &self.term;
        let keeps_with_half = term.keeps_with_half || self.fails_at(FailPoint::TrustsSmallestGroupSize);
        if term.has_held && keeps_with_half { term.group_size.div_ceil(2) } else { term.group_size / 2 + 1 }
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

    /// Returns the write lease state that is reported in the reply to FAILOVER LEASE.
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
