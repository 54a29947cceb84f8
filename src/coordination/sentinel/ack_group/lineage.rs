//! Which servers belong to the monitored group, and how a sentinel learns that group's id and generation.
//!
//! Invariants: a sentinel learns both only from the monitored master. A server of another group or a detached copy is
//! neither fenced, counted nor elected.

use std::cmp::Ordering;

use crate::repl::group::{GroupId, Lineage, NodeId, Record, Report, Term};
use crate::sentinel::core::{Action, Sentinel};
use crate::sentinel::instance::{Key, Master, Role, Server};

/// How the data of a server relates to that of the monitored master.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    /// The server has the same generation, or one of the two generations is unknown.
    Current,
    /// The master has continued without this server. It counts in an election, but is no candidate.
    FormerMember,
    /// An administrator has replaced the master by promoting this server or its master directly.
    Successor,
    /// An administrator has promoted this server or its master, but the monitored master is not replaced.
    DetachedCopy,
    OtherGroup,
}

impl Server {
    fn record(&self) -> Option<&Record> {
        self.info.ack_report.as_ref().map(|report| &report.record)
    }

    /// Returns true if the server's lineage satisfies `matches`, or is not known yet.
    fn may_have_lineage(&self, matches: impl Fn(Lineage) -> bool) -> bool {
        self.info_at.is_none() || self.info.is_loading || self.record().and_then(Record::lineage).is_some_and(matches)
    }
}

impl Master {
    pub(super) fn relation(&self, server: &Server) -> Relation {
        let Some(record) = server.record() else { return Relation::Current };
        let is_of_other_group = match (self.group_id, record.group_id()) {
            (Some(own), Some(theirs)) => own != theirs,
            _ => self.server.record().is_some_and(|master| master.is_of_other_group(record)),
        };
        if is_of_other_group {
            return Relation::OtherGroup;
        }
        let (Some(lineage), Some(generation)) = (record.lineage(), self.generation) else { return Relation::Current };
        match lineage.generation.cmp(&generation) {
            Ordering::Less => Relation::FormerMember,
            Ordering::Equal => Relation::Current,
            Ordering::Greater if self.is_replaced_by(record, lineage) => Relation::Successor,
            Ordering::Greater => Relation::DetachedCopy,
        }
    }

    /// Returns true if the later generation of `theirs` has formed a group, and the master has not worked without it.
    fn is_replaced_by(&self, theirs: &Record, lineage: Lineage) -> bool {
        if theirs.membership.is_empty() {
            return false;
        }
        let is_running = self.server.down_since.is_none();
        let Some(own) = self.server.record() else { return !is_running };
        let has_removed_them = !own.membership.is_empty() && !own.membership.overlaps(&theirs.membership);
        let has_continued =
            self.acknowledges_writes(own) || lineage.is_detached_from(own.term, self.server.info.ack_progress);
        !(has_removed_them || is_running && has_continued)
    }

    /// Returns true if the master, whose record is `own`, is forced or still has a write quorum.
    fn acknowledges_writes(&self, own: &Record) -> bool {
        // The master notices only after a timeout that replicas are cut off, so their own reports must confirm it.
        let follows = |server: &Server, id: NodeId| {
            let is_connected = server.down_since.is_none() && server.info.is_link_up;
            is_connected && server.record().is_some_and(|record| record.id == id && record.term == own.term)
        };
        let is_present = |id: NodeId| id == own.id || self.replicas.values().any(|it| follows(&it.server, id));
        let accepts_writes = self.server.role == Role::Master && !self.server.info.ack_rejects_writes;
        accepts_writes && (own.is_lone_master() || own.membership.has_write_quorum(is_present))
    }

    /// Returns true if the server takes no part in an election.
    pub(in crate::sentinel) fn is_foreign(&self, server: &Server) -> bool {
        matches!(self.relation(server), Relation::OtherGroup | Relation::DetachedCopy)
    }

    pub(in crate::sentinel) fn is_successor(&self, server: &Server) -> bool {
        self.relation(server) == Relation::Successor
    }

    pub(super) fn is_former_member(&self, server: &Server) -> bool {
        self.relation(server) == Relation::FormerMember
    }

    /// Returns the server's last report, unless the server is foreign.
    pub(in crate::sentinel) fn report_of<'a>(&self, server: &'a Server) -> Option<&'a Report> {
        server.info.ack_report.as_ref().filter(|_| !self.is_foreign(server))
    }

    /// Returns true if this replica of the master needs a REPLICAOF command that lets it leave another group.
    pub(in crate::sentinel) fn must_change_group(&self, replica: &Server) -> bool {
        if replica.info.is_link_up || replica.info.is_syncing {
            return false;
        }
        // A master that has started its group by itself may be the one that was recreated.
        let is_confirmed = self.report_of(&self.server).is_some_and(|report| !report.record.term.is_founding());
        match self.relation(replica) {
            Relation::DetachedCopy => true,
            Relation::OtherGroup => is_confirmed || !replica.info.has_data(),
            Relation::Current | Relation::FormerMember | Relation::Successor => false,
        }
    }

    /// Returns true if the monitored master's report with another id shows that the old group has ended. It may instead
    /// come from a recreated server, or from the master of another group that has got this address.
    fn may_adopt(&self, id: GroupId, term: Term) -> bool {
        let Some(own) = self.group_id.filter(|own| *own != id) else { return true };
        // Only an administrator starts a group by a command or with the keys of a backup.
        let is_deliberate = term.has_named(id) && (!term.is_first() || self.server.info.has_loaded_keys);
        self.replicas.values().all(|replica| {
            let is_gone = is_deliberate && replica.server.down_since.is_some();
            is_gone || !replica.server.may_have_lineage(|lineage| lineage.id == own)
        })
    }

    fn may_any_replica_have(&self, matches: impl Fn(Lineage) -> bool) -> bool {
        self.replicas.values().any(|replica| replica.server.may_have_lineage(&matches))
    }

    fn update_lineage(&mut self) {
        let has_loaded = self.server.info_at.is_some() && !self.server.info.is_loading;
        let Some(record) = self.server.record() else {
            if has_loaded {
                self.on_master_without_directive();
            }
            return;
        };
        if let Some(lineage) = record.lineage() {
            if self.may_adopt(lineage.id, record.term) {
                self.group_id = Some(lineage.id);
                self.generation = Some(lineage.generation);
            }
        } else if has_loaded && !self.may_any_replica_have(|lineage| Some(lineage.generation) == self.generation) {
            // The master has lost its record, so the former members have the newest data that is left.
            self.generation = None;
        }
    }

    /// A master without the directive reports no generation, but it has left the one that absent replicas still have.
    fn on_master_without_directive(&mut self) {
        if self.group_id.take().is_some() {
            self.generation = self.generation.map(|generation| generation.saturating_add(1));
        }
        if !self.may_any_replica_have(|_| true) {
            self.generation = None;
        }
    }
}

impl Sentinel {
    /// Stores the id and the generation that the master reports, unless a replica may have the data of another group.
    pub(in crate::sentinel) fn learn_group_id(&mut self, key: Key) {
        let master = self.masters.get_mut(&key).expect("master exists");
        let (id, generation) = (master.group_id, master.generation);
        master.update_lineage();
        if master.group_id != id || master.generation != generation {
            // No generation precedes the first one, so its loss in a crash cannot get a former member elected.
            let sync = master.group_id != id || master.generation > Some(0);
            self.push_action(Action::Save { sync });
        }
    }
}
