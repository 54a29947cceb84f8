//! What the nodes of an acknowledgement group store and tell each other, and the text form of each.
//!
//! Every text is a list of words separated by spaces. A parser ignores words after the last one that it knows, so that
//! a later version can add some.

use std::fmt;
use std::num::ParseIntError;
use std::str::{FromStr, Split};

use super::{GroupId, Lineage, Membership, NodeId, Term};

/// The error for a text that cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidText;

impl From<ParseIntError> for InvalidText {
    fn from(_: ParseIntError) -> InvalidText {
        InvalidText
    }
}

/// An optional word at the end of a [`Hello`].
const MAY_CHANGE_GROUP: &str = " may-change-group";
/// The last word of every [`Hello`]. A master of Redstart 0.8.0 warns about a replica that omits it.
const KNOWS_LEAVE: &str = " knows-leave";

/// A node's part in the term of its record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Replica,
    Master,
    /// A master that has had no members in its term. It has acknowledged nothing under the guarantee, and no other node
    /// knows that term.
    LoneMaster,
}

impl Role {
    pub(super) fn of_master(membership: &Membership) -> Role {
        if membership.is_empty() { Role::LoneMaster } else { Role::Master }
    }
}

/// The state of a node that survives a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub id: NodeId,
    /// The node replicates from no master of a lower term than this.
    pub promised: Term,
    /// The latest term in which the node has been the master or has acknowledged writes.
    pub term: Term,
    pub(crate) role: Role,
    pub membership: Membership,
    /// A word that the master sets and that travels like the membership. It is the group's [`Lineage`], or in a
    /// cluster the shard record. Both begin with the group's id.
    pub(crate) attachment: String,
}

/// The state of a node, which sentinels read from INFO.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub record: Record,
    /// The replication offset in `record.term` up to which the node has all writes. `None` if the node may have lost
    /// writes that it has acknowledged, for example in a restart.
    pub offset: Option<u64>,
    /// True while the node is the master of `record.term`.
    pub is_leading: bool,
}

/// What a replica tells its master before PSYNC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// A random value that identifies this connection in a [`Marker`].
    pub session: u64,
    /// False for a replica with priority 0, which never becomes a member.
    pub is_eligible: bool,
    pub report: Report,
    /// True if the replica may give up its data for this master, because an administrator has told it to or it has none.
    pub(crate) may_change_group: bool,
}

/// An entry in the replication stream that states the master's term and the membership from there on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    pub(crate) term: Term,
    pub membership: Membership,
    /// The sessions of the connected replicas. A replica that finds its own session knows that it has caught up with
    /// everything that it can have acknowledged over an earlier connection.
    pub(crate) sessions: Vec<u64>,
    pub(crate) attachment: String,
}

impl Record {
    /// Returns the record of a node that has never been in a group.
    pub fn new(id: NodeId) -> Record {
        let (none, membership) = (Term::default(), Membership::default());
        Record { id, promised: none, term: none, role: Role::Replica, membership, attachment: String::new() }
    }

    /// Returns true if the node was the master of `term`.
    pub fn has_led(&self) -> bool {
        self.role != Role::Replica
    }

    /// Returns `None` in a cluster, and for a group without an id.
    pub fn lineage(&self) -> Option<Lineage> {
        self.attachment.parse().ok()
    }

    /// Returns the record with which this node begins a term that an administrator has decided on. That starts a new
    /// generation of its group. A shard record is left out, because its slots may no longer be current.
    pub fn successor(&self, term: Term) -> Record {
        debug_assert!(term > self.promised);
        let mut record = Record { promised: term, term, role: Role::LoneMaster, ..Record::new(self.id) };
        if let Some(mut lineage) = self.lineage() {
            lineage.generation = term.number();
            // No other node could compare its position with one in the term of a lone master.
            if !self.is_lone_master() {
                lineage.previous_term = self.term;
            }
            record.attachment = lineage.to_string();
        }
        record
    }

    /// Returns the id of the node's group. A record that Redstart 0.2.0 stored has one only in a cluster.
    pub fn group_id(&self) -> Option<GroupId> {
        self.attachment.split(';').next()?.parse().ok()
    }

    /// Returns true if `other` belongs to another group than this master, or to a later generation. If one of them
    /// has no id, they need a common member.
    pub(crate) fn is_of_other_group(&self, other: &Record) -> bool {
        if let (Some(own), Some(theirs)) = (self.group_id(), other.group_id()) {
            let generation = |record: &Record| record.lineage().map(|lineage| lineage.generation);
            return own != theirs || generation(other) > generation(self);
        }
        if self.is_lone_master() {
            return other.lineage().is_some();
        }
        !self.membership.is_empty() && !other.membership.is_empty() && !self.membership.overlaps(&other.membership)
    }

    pub fn is_lone_master(&self) -> bool {
        self.role == Role::LoneMaster
    }

    /// Returns true for a lone master whose term an administrator has started, and no election has ended.
    pub fn is_resumable(&self) -> bool {
        self.is_lone_master() && !self.term.is_first() && self.promised == self.term
    }
}

impl Report {
    /// The offset that a master reports after a crash, if its files hold every acknowledged write of its term.
    pub const RESTORED: u64 = u64::MAX;
}

struct Words<'a>(Split<'a, char>);

impl<'a> Words<'a> {
    fn text(&mut self) -> Result<&'a str, InvalidText> {
        self.0.next().ok_or(InvalidText)
    }

    fn value<T: FromStr>(&mut self) -> Result<T, InvalidText> {
        self.text()?.parse().map_err(|_| InvalidText)
    }

    fn flag(&mut self) -> Result<bool, InvalidText> {
        Ok(self.value::<u8>()? != 0)
    }

    /// Reads the optional last word, which begins with `@`.
    fn attachment(&mut self) -> String {
        self.0.next().and_then(|word| word.strip_prefix('@')).unwrap_or_default().to_owned()
    }

    /// Reads a record without its attachment.
    fn record(&mut self) -> Result<Record, InvalidText> {
        let id = self.value()?;
        let promised = self.value()?;
        let term = self.value()?;
        let has_led = self.flag()?;
        let membership = self.value()?;
        let role = if has_led { Role::of_master(&membership) } else { Role::Replica };
        Ok(Record { id, promised, term, role, membership, attachment: String::new() })
    }

    fn report(&mut self) -> Result<Report, InvalidText> {
        let record = self.record()?;
        let offset = match self.text()? {
            "-" => None,
            number => Some(number.parse()?),
        };
        let is_leading = self.flag()?;
        Ok(Report { record: Record { attachment: self.attachment(), ..record }, offset, is_leading })
    }
}

fn write_record(f: &mut fmt::Formatter<'_>, record: &Record) -> fmt::Result {
    write!(f, "{} {} {} {} {}", record.id, record.promised, record.term, u8::from(record.has_led()), record.membership)
}

fn write_attachment(f: &mut fmt::Formatter<'_>, attachment: &str) -> fmt::Result {
    if attachment.is_empty() { Ok(()) } else { write!(f, " @{attachment}") }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_record(f, self)?;
        write_attachment(f, &self.attachment)
    }
}

impl FromStr for Record {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Record, InvalidText> {
        let mut words = Words(text.split(' '));
        let record = words.record()?;
        Ok(Record { attachment: words.attachment(), ..record })
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let offset = self.offset.map_or_else(|| "-".to_owned(), |offset| offset.to_string());
        write_record(f, &self.record)?;
        write!(f, " {offset} {}", u8::from(self.is_leading))?;
        write_attachment(f, &self.record.attachment)
    }
}

impl FromStr for Report {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Report, InvalidText> {
        Words(text.split(' ')).report()
    }
}

impl fmt::Display for Hello {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.session, u8::from(self.is_eligible), self.report)?;
        f.write_str(if self.may_change_group { MAY_CHANGE_GROUP } else { "" })?;
        f.write_str(KNOWS_LEAVE)
    }
}

impl FromStr for Hello {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Hello, InvalidText> {
        let mut words = Words(text.split(' '));
        let may_change_group = text.contains(MAY_CHANGE_GROUP);
        let (session, is_eligible) = (words.value()?, words.flag()?);
        Ok(Hello { session, is_eligible, report: words.report()?, may_change_group })
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "group {} {} {}", self.term, self.membership, self.sessions.len())?;
        self.sessions.iter().try_for_each(|session| write!(f, " {session}"))?;
        write_attachment(f, &self.attachment)
    }
}

impl FromStr for Marker {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Marker, InvalidText> {
        let mut words = Words(text.strip_prefix("group ").ok_or(InvalidText)?.split(' '));
        let (term, membership, count) = (words.value()?, words.value()?, words.value::<usize>()?);
        let sessions = (0..count).map(|_| words.value()).collect::<Result<_, _>>()?;
        Ok(Marker { term, membership, sessions, attachment: words.attachment() })
    }
}

/// Parses an argument of a command or the value of an INFO field.
pub fn parse<T: FromStr>(bytes: &[u8]) -> Option<T> {
    std::str::from_utf8(bytes).ok()?.parse().ok()
}
