//! Formatting and parsing of nodes.conf, and formatting of CLUSTER NODES, which uses the same node lines.
//!
//! Parse errors carry a line number. The caller performs the file I/O.
//!
//! Invariant: the format is compatible with Redis 7.0 in both directions.
//!
//! Counterpart in C Redis: `clusterLoadConfig`, `clusterGenNodeDescription`.
//!
//! ```text
//! ID HOST:PORT@BUSPORT[,HOSTNAME] FLAGS MASTER PING-SENT PONG-RECEIVED CONFIG-EPOCH LINK SLOTS...
//! vars currentEpoch N lastVoteEpoch N shardId ID [hadKeys 1] [foreignKeys 1] [staleAof 1]
//!     [uncheckedFiles 1] [votersEpoch N] [votersPinned 1] [openVote ID,EPOCH,SLOTS...]...
//! ```

use std::collections::BTreeMap;

use redstart_base::ids::RunId;
use redstart_base::millis::Millis;
use redstart_base::num;
use redstart_base::slots::{Slot, SlotSet};

use super::NodeId;
use super::access::Trust;
use super::addresses::ClientTransport;
use super::core::{Cluster, Facts, Level, Settings};
use super::nodes::{Address, Flags, Host, Link, MYSELF, Node, Peer};
use super::open_votes::OpenVote;

const FLAG_NAMES: &[(Flags, &str)] = &[
    (Flags::MYSELF, "myself"),
    (Flags::MASTER, "master"),
    (Flags::REPLICA, "slave"),
    (Flags::PFAIL, "fail?"),
    (Flags::FAIL, "fail"),
    (Flags::HANDSHAKE, "handshake"),
    (Flags::NO_ADDRESS, "noaddr"),
    (Flags::NO_FAILOVER, "nofailover"),
];

/// An error in nodes.conf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError {
    /// The 1-based line number, or 0 if the error concerns the whole file.
    pub line: usize,
    pub(crate) message: String,
}

impl std::fmt::Display for ParseError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.line > 0 {
            write!(f, "line {}: ", self.line)?;
        }
        f.write_str(&self.message)
    }
}

fn write_text(out: &mut Vec<u8>, separator: u8, text: &[u8]) {
    out.push(separator);
    out.extend_from_slice(text);
}

fn write_number(out: &mut Vec<u8>, separator: u8, number: u64) {
    out.push(separator);
    num::write_u64(out, number);
}

/// Appends a space and a node's flags as a comma-separated list.
fn write_flags(out: &mut Vec<u8>, flags: Flags) {
    let mut words = FLAG_NAMES.iter().filter(|(flag, _)| flags.has(*flag)).map(|(_, word)| *word);
    write_text(out, b' ', words.next().unwrap_or("noflags").as_bytes());
    words.for_each(|word| write_text(out, b',', word.as_bytes()));
}

impl Cluster {
    /// Appends a node's line of CLUSTER NODES for `client`, or its line of nodes.conf if `client` is `None`. The line
    /// has no terminator. It avoids `std::fmt`, because clients poll CLUSTER NODES and it can have thousands of ranges.
    pub fn write_node_line(
        &self,
        out: &mut Vec<u8>,
        facts: &Facts,
        peer: Peer,
        ranges: impl IntoIterator<Item = (Slot, Slot)>,
        client: Option<ClientTransport>,
    ) {
        let node = &self.nodes()[peer];
        let (host, port) =
            client.map_or((node.address.host, node.address.port), |client| self.client_address(node, client));
        out.extend_from_slice(node.id.as_bytes());
        write_text(out, b' ', host.as_bytes());
        write_number(out, b':', port.into());
        write_number(out, b'@', node.address.bus_port.into());
        if !node.hostname.is_empty() {
            write_text(out, b',', String::from_utf8_lossy(&node.hostname).as_bytes());
        }
        write_flags(out, node.flags);
        write_text(out, b' ', node.master.map_or(b"-".as_slice(), |master| self.nodes()[master].id.as_bytes()));
        for at in [node.ping_sent, node.pong_received] {
            out.push(b' ');
            // Convert monotonic time to Unix time.
            num::write_i64(out, at.map_or(0, |at| facts.wall.plus(at.since(facts.now)).0));
        }
        let epoch = match client {
            None => self.epoch_to_exceed(node.master.unwrap_or(peer)),
            Some(_) => self.nodes[node.master.unwrap_or(peer)].config_epoch,
        };
        write_number(out, b' ', epoch);
        let link = if peer == MYSELF || matches!(node.link, Link::Up { .. }) { "connected" } else { "disconnected" };
        write_text(out, b' ', link.as_bytes());
        for (first, last) in ranges {
            write_number(out, b' ', first.index() as u64);
            if last != first {
                write_number(out, b'-', last.index() as u64);
            }
        }
        // A replica omits open slot migrations from CLUSTER NODES. The replica's list of them lags behind the master's,
        // and tools would mistake a stale entry for an unfinished migration.
        if peer == MYSELF && (node.is_master() || client.is_none()) {
            for (moves, arrow) in [(&self.owners().migrating, "->-"), (&self.owners().importing, "-<-")] {
                for (slot, other) in moves {
                    write_text(out, b' ', format!("[{slot}{arrow}{}]", self.nodes()[*other].id).as_bytes());
                }
            }
        }
    }

    /// Returns one line per node, with the `added` slots on this node's line. For nodes.conf (`client` is `None`), nodes
    /// in handshake are omitted.
    pub fn node_lines(&self, facts: &Facts, added: Option<&SlotSet>, client: Option<ClientTransport>) -> Vec<u8> {
        const LINE_CAPACITY: usize = 160;
        let ranges = self.owners().ranges_by_owner();
        let mut out = Vec::with_capacity(LINE_CAPACITY * self.nodes().len());
        for (peer, _) in self.nodes().iter().filter(|(_, node)| !(client.is_none() && node.is_in_handshake())) {
            if let Some(added) = added.filter(|_| peer == MYSELF) {
                let mut own = added.clone();
                ranges.of(peer).for_each(|(first, last)| own.insert_range(first, last));
                self.write_node_line(&mut out, facts, peer, own.ranges(), client);
            } else {
                self.write_node_line(&mut out, facts, peer, ranges.of(peer), client);
            }
            out.push(b'\n');
        }
        out
    }

    /// Returns the contents of nodes.conf.
    pub fn config_text(&self, facts: &Facts) -> String {
        self.config_text_with_slots(facts, &SlotSet::default())
    }

    /// Returns the contents of nodes.conf, with the `added` slots on this node's line.
    pub fn config_text_with_slots(&self, facts: &Facts, added: &SlotSet) -> String {
        let (current, voted) = (self.epoch_to_store(), self.last_vote_epoch());
        let keys = match self.data.had_keys {
            true if self.data.has_position_file => " hadKeys 1 positionFile 1",
            true => " hadKeys 1",
            false => "",
        };
        let foreign = if self.data.is_foreign { " foreignKeys 1" } else { "" };
        let aof = if self.data.is_aof_stale { " staleAof 1" } else { "" };
        let unchecked = if self.data.has_unchecked_files { " uncheckedFiles 1" } else { "" };
        let pinned = if self.voters.config.is_pinned { " votersPinned 1" } else { "" };
        let voters_epoch = self.voter_config_epoch().map_or_else(String::new, |epoch| format!(" votersEpoch {epoch}"));
        let shard = self.nodes().me().shard.map_or_else(String::new, |id| format!(" shardId {id}"));
        let rest = format!("{unchecked}{voters_epoch}{pinned}{}{}", self.open_vote_vars(), self.access_vars());
        let vars = format!("vars currentEpoch {current} lastVoteEpoch {voted}{shard}{keys}{foreign}{aof}{rest}\n");
        String::from_utf8_lossy(&self.node_lines(facts, Some(added), None)).into_owned() + &vars
    }

    /// Returns the slots on this node's line of a nodes.conf, or `None` if that line is missing or invalid.
    pub fn own_slots_in(&self, text: &[u8]) -> Option<SlotSet> {
        let mut lines = text.split(|b| *b == b'\n').filter_map(|line| Line::parse(&split_words(line)).ok());
        let own = lines.find(|line| line.flags.has(Flags::MYSELF) && line.id == self.nodes().me().id)?;
        let mut slots = SlotSet::default();
        for word in own.slots.iter().filter(|word| !word.starts_with(b"[")) {
            let (first, last) = parse_range(word)?;
            slots.insert_range(first, last);
        }
        Some(slots)
    }

    /// Restores the cluster state from the contents of nodes.conf, which must be durable.
    pub fn load(text: &[u8], settings: Settings, seed: u64, now: Millis) -> Result<Cluster, ParseError> {
        let lines: Vec<&[u8]> = text.split(|b| *b == b'\n').collect();
        let mut nodes = Vec::new();
        let mut epochs = None;
        for (at, line) in lines.iter().enumerate() {
            let words = split_words(line);
            let line_error = |message: String| ParseError { line: at + 1, message };
            match words.first() {
                None => {}
                Some(&b"vars") => epochs = Some(parse_vars(&words[1..]).map_err(line_error)?),
                Some(_) => nodes.push((at + 1, Line::parse(&words).map_err(line_error)?)),
            }
        }
        let file_error = |message: &str| ParseError { line: 0, message: message.to_owned() };
        let vars = epochs.ok_or_else(|| file_error("the final 'vars' line is missing: the file is truncated"))?;
        let own = nodes.iter().position(|(_, node)| node.flags.has(Flags::MYSELF));
        let own = nodes.remove(own.ok_or_else(|| file_error("no line is marked 'myself'"))?);
        if let Some((line, _)) = nodes.iter().find(|(_, node)| node.flags.has(Flags::MYSELF)) {
            return Err(ParseError { line: *line, message: format!("line {} is already marked 'myself'", own.0) });
        }
        // Reject `myself,handshake`: nodes in handshake are not saved, so the next nodes.conf would lack this node's
        // line.
        if own.1.flags.has(Flags::HANDSHAKE) {
            return Err(ParseError { line: own.0, message: "a node cannot be both 'myself' and 'handshake'".into() });
        }
        let mut cluster = Cluster::new(own.1.id, settings, seed, now);
        (cluster.current_epoch, cluster.last_vote_epoch) = (vars.current_epoch, vars.last_vote_epoch);
        (cluster.data.had_keys, cluster.data.is_foreign) = (vars.had_keys, vars.is_foreign);
        cluster.data.is_aof_stale = vars.is_aof_stale;
        cluster.data.has_position_file = vars.has_position_file;
        cluster.data.has_unchecked_files = vars.has_unchecked_files;
        cluster.voters.config.is_pinned = vars.is_pinned;
        cluster.expect_voter_config(vars.voters_epoch);
        let all: Vec<(usize, Line<'_>)> = std::iter::once(own).chain(nodes).collect();
        for (line, node) in &all {
            cluster.load_node(node, now).map_err(|message| ParseError { line: *line, message })?;
            // As in Redis, repair an edited file whose current epoch is below a config epoch.
            cluster.current_epoch = cluster.current_epoch.max(node.config_epoch);
        }
        cluster.access.has_begun_pairing = vars.is_bus_closed.is_some();
        cluster.access.is_closed = vars.is_bus_closed == Some(true);
        for (_, node) in cluster.nodes.iter_mut() {
            node.trust = vars.trust.get(&node.id).copied().unwrap_or_default();
        }
        let me = cluster.nodes.me_mut();
        me.shard = vars.shard.or(me.shard);
        // Process this node's own line last. If a manual edit has given it a slot that another node also lists, the
        // other node keeps the slot.
        let mut duplicates = SlotSet::default();
        for (line, node) in all.iter().skip(1).chain(&all[..1]) {
            cluster
                .load_master_and_slots(node, now, &mut duplicates)
                .map_err(|message| ParseError { line: *line, message })?;
        }
        if !duplicates.is_empty() {
            let text = format!(
                "The cluster config file assigns these slots to two nodes: {duplicates}. Another node's \
                 assignment takes precedence over this node's."
            );
            cluster.log(Level::Warning, text);
        }
        cluster.open_votes = vars.open_votes;
        cluster.storage.durable_epoch = cluster.current_epoch;
        cluster.data.loaded_epoch = cluster.current_epoch;
        Ok(cluster)
    }

    /// Raises the loaded epochs to those of `durable`, the last durable version of nodes.conf. A node whose file has lost
    /// a part of these numbers could otherwise vote twice in one epoch.
    pub fn raise_epochs_to(&mut self, durable: &Cluster) {
        self.last_vote_epoch = self.last_vote_epoch.max(durable.last_vote_epoch);
        self.current_epoch = self.current_epoch.max(durable.current_epoch);
        // `loaded_epoch` stays, because it shows whether the file was restored from before an election.
        self.storage.durable_epoch = self.current_epoch;
    }

    fn load_node(&mut self, line: &Line<'_>, now: Millis) -> Result<(), String> {
        let is_own = line.flags.has(Flags::MYSELF);
        if !is_own && self.nodes().find(line.id).is_some() {
            return Err(format!("duplicate node {}", line.id));
        }
        let mut node = Node::new(line.id, line.flags, line.address, now);
        node.hostname = line.hostname.to_vec();
        node.config_epoch = line.config_epoch;
        node.failed_at = line.flags.has(Flags::FAIL).then_some(now);
        if is_own {
            let me = self.nodes.me_mut();
            node.shard = line.shard.or(me.shard);
            *me = node;
        } else {
            self.nodes.insert(node);
        }
        Ok(())
    }

    /// Looks up a node, and creates it without an address if nodes.conf has no line for it. Such a node was still in
    /// handshake when the file was written; gossip will supply its address.
    fn find_or_insert_node(&mut self, id: NodeId, now: Millis) -> Peer {
        let unknown = || Node::new(id, Flags::MASTER.or(Flags::NO_ADDRESS), Address::default(), now);
        self.nodes.find(id).unwrap_or_else(|| self.nodes.insert(unknown()))
    }

    /// Applies the master, slots and open migrations from one line of nodes.conf. Slots that already have another owner
    /// are added to `duplicates`.
    fn load_master_and_slots(&mut self, line: &Line<'_>, now: Millis, duplicates: &mut SlotSet) -> Result<(), String> {
        let peer = self.nodes().find(line.id).expect("all nodes were inserted in the first pass");
        if let Some(master) = line.master {
            let master = self.find_or_insert_node(master, now);
            self.nodes.set_master(peer, Some(master));
        }
        for word in &line.slots {
            let wrong = || format!("'{}' is not a valid slot, slot range or migration", word.escape_ascii());
            if let Some(inside) = word.strip_circumfix(b"[", b"]") {
                let (slot, other) = parse_migration(inside).ok_or_else(wrong)?;
                let is_migrating = inside.windows(3).any(|arrow| arrow == b"->-");
                let other = self.find_or_insert_node(other, now);
                let moves = if is_migrating { &mut self.owners.migrating } else { &mut self.owners.importing };
                moves.insert(slot, other);
                continue;
            }
            let (first, last) = parse_range(word).ok_or_else(wrong)?;
            for slot in Slot::range(first, last) {
                if self.owners.of(slot).is_some_and(|owner| owner != peer) {
                    duplicates.insert(slot);
                } else {
                    self.owners.assign(&mut self.nodes, slot, Some(peer));
                }
            }
        }
        Ok(())
    }
}

struct Line<'a> {
    id: NodeId,
    address: Address,
    hostname: &'a [u8],
    shard: Option<NodeId>,
    flags: Flags,
    master: Option<NodeId>,
    config_epoch: u64,
    slots: Vec<&'a [u8]>,
}

impl<'a> Line<'a> {
    fn parse(words: &[&'a [u8]]) -> Result<Line<'a>, String> {
        let [id, address, flags, master, _ping, _pong, epoch, _link, slots @ ..] = words else {
            return Err(format!("found {} fields, but a node needs at least 8", words.len()));
        };
        let wrong = |word: &[u8], what: &str| format!("'{}' is not a valid {what}", word.escape_ascii());
        let mut parts = address.split(|b| *b == b',');
        let host_and_ports = parts.next().unwrap_or_default();
        // Redis 7.2 appends `key=value` pairs after the host name.
        let hostname = parts.next().filter(|name| !name.contains(&b'=')).unwrap_or_default();
        let shard = address.split(|b| *b == b',').find_map(|pair| RunId::parse(pair.strip_prefix(b"shard-id=")?));
        Ok(Line {
            id: RunId::parse(id).ok_or_else(|| wrong(id, "node id"))?,
            address: parse_address(host_and_ports)
                .ok_or_else(|| wrong(host_and_ports, "address (expected HOST:PORT@BUSPORT)"))?,
            hostname,
            shard,
            flags: parse_flags(flags).map_err(|word| wrong(word, "node flag"))?,
            master: match *master {
                b"-" => None,
                id => Some(RunId::parse(id).ok_or_else(|| wrong(id, "master id"))?),
            },
            config_epoch: num::parse_u64(epoch).ok_or_else(|| wrong(epoch, "epoch"))?,
            slots: slots.to_vec(),
        })
    }
}

fn split_words(line: &[u8]) -> Vec<&[u8]> {
    line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()).collect()
}

fn parse_address(text: &[u8]) -> Option<Address> {
    let colon = text.iter().rposition(|b| *b == b':')?;
    let (host, ports) = (Host::parse(&text[..colon])?, &text[colon + 1..]);
    let number = |text: &[u8]| num::parse_u64(text).and_then(|number| u16::try_from(number).ok());
    let (port, bus_port) = match ports.iter().position(|b| *b == b'@') {
        Some(at) => (number(&ports[..at])?, number(&ports[at + 1..])?),
        // Before Redis 4.0 the bus port was always at a fixed offset.
        None => number(ports).and_then(|port| Some((port, port.checked_add(super::BUS_PORT_OFFSET)?)))?,
    };
    Some(Address { host, port, secondary_port: 0, bus_port })
}

fn parse_flags(text: &[u8]) -> Result<Flags, &[u8]> {
    let mut flags = Flags::NONE;
    for word in text.split(|b| *b == b',').filter(|word| *word != b"noflags") {
        let (flag, _) = FLAG_NAMES.iter().find(|(_, name)| name.as_bytes() == word).ok_or(word)?;
        flags.set(*flag, true);
    }
    Ok(flags)
}

fn parse_slot(text: &[u8]) -> Option<Slot> {
    num::parse_u64(text).and_then(Slot::new)
}

fn parse_range(text: &[u8]) -> Option<(Slot, Slot)> {
    let mut ends = text.splitn(2, |b| *b == b'-');
    let first = parse_slot(ends.next()?)?;
    let last = ends.next().map_or(Some(first), parse_slot)?;
    (first <= last).then_some((first, last))
}

/// Parses `93->-ID` or `93-<-ID`.
fn parse_migration(text: &[u8]) -> Option<(Slot, NodeId)> {
    let at = text.iter().position(|b| *b == b'-')?;
    let (slot, rest) = text.split_at(at);
    Some((parse_slot(slot)?, RunId::parse(rest.get(3..)?)?))
}

/// The final `vars` line. Redis and Valkey skip variables that they do not know.
#[derive(Debug, Default)]
struct Vars {
    current_epoch: u64,
    last_vote_epoch: u64,
    had_keys: bool,
    is_foreign: bool,
    is_aof_stale: bool,
    has_position_file: bool,
    has_unchecked_files: bool,
    is_pinned: bool,
    voters_epoch: u64,
    shard: Option<NodeId>,
    is_bus_closed: Option<bool>,
    trust: BTreeMap<NodeId, Trust>,
    open_votes: Vec<OpenVote>,
}

fn parse_vars(words: &[&[u8]]) -> Result<Vars, String> {
    let mut vars = Vars::default();
    for pair in words.chunks(2) {
        let [name, value] = pair else { return Err("a variable in 'vars' has no value".to_owned()) };
        let number = num::parse_u64(value).ok_or_else(|| format!("'{}' is not a valid epoch", value.escape_ascii()));
        match *name {
            b"currentEpoch" => vars.current_epoch = number?,
            b"lastVoteEpoch" => vars.last_vote_epoch = number?,
            b"hadKeys" => vars.had_keys = number? > 0,
            b"foreignKeys" => vars.is_foreign = number? > 0,
            b"staleAof" => vars.is_aof_stale = number? > 0,
            b"positionFile" => vars.has_position_file = number? > 0,
            b"uncheckedFiles" => vars.has_unchecked_files = number? > 0,
            b"votersPinned" => vars.is_pinned = number? > 0,
            b"votersEpoch" => vars.voters_epoch = number?,
            b"shardId" => vars.shard = RunId::parse(value),
            b"openVote" => vars.open_votes.extend(OpenVote::parse(value)),
            b"busClosed" => vars.is_bus_closed = Some(number? > 0),
            // A damaged key is skipped, because the two nodes can pair again.
            _ => vars.trust.extend(name.strip_prefix(b"busKey-").and_then(RunId::parse).zip(Trust::parse(value))),
        }
    }
    Ok(vars)
}

#[cfg(test)]
mod tests;
