//! Discovers the cluster nodes to benchmark, and a hash tag for each that maps to one of its slots.
//!
//! The topology comes from CLUSTER NODES.
//!
//! Invariants: a slot that is migrating to another node is never chosen.
//!
//! Counterpart in C Redis: `fetchClusterConfiguration`, `crc16_slottable.h`.

use std::io;

use redstart_base::resp::reader::Element;
use redstart_base::slots::Slot;

use super::load::{Load, Node};
use crate::cli::cluster::nodes::NodeInfo;
use crate::connection::{Endpoint, ResolvedAddr, Session, elements, reason};

/// Which cluster nodes receive requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeSelection {
    Masters,
    /// Only replicas. They serve reads on connections that have sent READONLY.
    Replicas,
    All,
}

impl NodeSelection {
    /// Parses the value of `--rfr`.
    pub fn from_name(name: &str) -> Option<NodeSelection> {
        match name {
            "no" => Some(NodeSelection::Masters),
            "yes" => Some(NodeSelection::Replicas),
            "all" => Some(NodeSelection::All),
            _ => None,
        }
    }

    /// Returns the description of these nodes for messages.
    pub fn name(self) -> &'static str {
        match self {
            NodeSelection::Masters => "master nodes",
            NodeSelection::Replicas => "replica nodes",
            NodeSelection::All => "nodes",
        }
    }

    fn includes(self, member: &Member) -> bool {
        match self {
            NodeSelection::Masters => !member.is_replica,
            NodeSelection::Replicas => member.is_replica,
            NodeSelection::All => true,
        }
    }
}

/// A master with slots, or a replica of one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: String,
    pub address: Endpoint,
    pub tag: [u8; 5],
    pub is_replica: bool,
}

/// Returns the selected nodes, as seen by the node at `at`.
pub fn fetch_members(session: &mut Session, at: &Endpoint, selection: NodeSelection) -> Result<Vec<Member>, String> {
    let reply = session.call(&[b"CLUSTER", b"NODES"]).map_err(|error| format!("Error: {}", reason(&error)))?;
    match elements(&reply).first() {
        Some(Element::Bulk(text) | Element::Verbatim { text, .. }) => {
            let mut members = parse_members(&String::from_utf8_lossy(text), at)?;
            members.retain(|member| selection.includes(member));
            Ok(members)
        }
        Some(Element::Error(text)) => {
            Err(format!("Cluster node {at} replied with error:\n{}", String::from_utf8_lossy(text)))
        }
        _ => Err("Invalid CLUSTER NODES reply.".to_owned()),
    }
}

/// Parses CLUSTER NODES and returns the masters first. `own` is the address of the queried node, which may not know its
/// own IP address.
fn parse_members(text: &str, own: &Endpoint) -> Result<Vec<Member>, String> {
    let (mut masters, mut replicas) = (Vec::<Member>::new(), Vec::new());
    let own_host = if let Endpoint::Tcp { host, .. } = own { host } else { "127.0.0.1" };
    for line in text.lines() {
        let node = NodeInfo::parse(line).ok_or("Invalid CLUSTER NODES reply.")?;
        let is_replica = node.has("slave");
        // Skip failed replicas. Keep a failed master, so that the benchmark reports an error for its unavailable slots.
        if is_replica && ["fail", "noaddr", "handshake"].into_iter().any(|flag| node.has(flag)) {
            continue;
        }
        let place = node.endpoint(own_host).ok_or("Invalid CLUSTER NODES reply: missing addr.")?;
        if is_replica {
            replicas.push((node.id, place, node.master));
            continue;
        }
        match find_tag(&node) {
            Some(tag) => masters.push(Member { id: node.id, address: place, tag, is_replica }),
            None => eprintln!("WARNING: Master node {place} has no slots, skipping..."),
        }
    }
    let of_replica = |(id, address, master): (String, Endpoint, Option<String>)| {
        let tag = masters.iter().find(|known| Some(&known.id) == master.as_ref())?.tag;
        Some(Member { id, address, tag, is_replica: true })
    };
    let replicas: Vec<Member> = replicas.into_iter().filter_map(of_replica).collect();
    Ok([masters, replicas].concat())
}

/// Returns a hash tag, three characters in braces, whose slot the node owns and is not migrating.
fn find_tag(node: &NodeInfo) -> Option<[u8; 5]> {
    const LETTERS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let is_stable = |slot| node.slots.has(slot) && node.migrating.iter().all(|open| open.slot != slot);
    let tags = LETTERS.iter().flat_map(|a| LETTERS.iter().flat_map(move |b| LETTERS.iter().map(move |c| [*a, *b, *c])));
    tags.into_iter().find(|tag| is_stable(Slot::of(tag))).map(|[a, b, c]| [b'{', a, b, c, b'}'])
}

/// Fetches the current topology and returns a new hash tag for each node of `load`.
pub fn refresh_tags(resolved_addr: &ResolvedAddr, load: &Load) -> Result<Vec<[u8; 5]>, String> {
    let failed = |error: io::Error| format!("Failed to update cluster slots configuration: {}", reason(&error));
    let address = resolved_addr.endpoint();
    let mut session = Session::open(&address, load.connect_options).map_err(failed)?;
    if let Some(auth) = load.login.auth() {
        session.call(&auth).map_err(failed)?;
    }
    // Unless only masters were selected, search all nodes, so that a node whose role has changed is still found. The
    // connections have sent READONLY, so the node serves reads in either role.
    let selection = if load.selection == NodeSelection::Masters { NodeSelection::Masters } else { NodeSelection::All };
    let members = fetch_members(&mut session, &address, selection)?;
    let tag_of = |node: &Node| {
        let member = members.iter().find(|member| member.id == node.id);
        member.map(|member| member.tag).ok_or_else(|| format!("Error: {} no longer has any slots", node.name))
    };
    load.nodes.iter().map(tag_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_parsed_and_tags_map_to_their_slots() {
        let text = "ee 127.0.0.1:7004@17004 slave,fail aa 0 0 1 disconnected\n\
                    dd 127.0.0.1:7003@17003 slave,fail? aa 0 0 1 connected\n\
                    aa 127.0.0.1:7000@17000 myself,master - 0 0 1 connected 0-5460 [5000->-bb]\n\
                    bb :7001@17001,host master - 0 0 2 connected 5461-10922 10924\n\
                    cc 127.0.0.1:7002@17002 master - 0 0 3 connected\n\
                    ff 127.0.0.1:7005@17005 slave cc 0 0 3 connected\n";
        let own = Endpoint::Tcp { host: "::1".to_owned(), port: 7000 };
        let found = parse_members(text, &own).unwrap();
        let addresses = |selection: NodeSelection| {
            let found = found.iter().filter(|member| selection.includes(member));
            found.map(|member| member.address.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(addresses(NodeSelection::Masters), ["127.0.0.1:7000", "[::1]:7001"]);
        assert_eq!(addresses(NodeSelection::Replicas), ["127.0.0.1:7003"]);
        assert_eq!(addresses(NodeSelection::All), ["127.0.0.1:7000", "[::1]:7001", "127.0.0.1:7003"]);
        assert!(Slot::of(&found[0].tag).index() <= 5460 && (5461..=10922).contains(&Slot::of(&found[1].tag).index()));
        assert_eq!(found[2].tag, found[0].tag);
        assert!(
            parse_members("nonsense\n", &own).is_err()
                && parse_members("aa x master - 0 0 3 connected\n", &own).is_err()
        );
    }

    #[test]
    fn tag_is_found_for_single_slot_unless_migrating() {
        let find_tag = |slots: &[&str]| {
            find_tag(&NodeInfo::parse(&format!("aa :1@2 master - 0 0 1 connected {}", slots.join(" ")))?)
        };
        for slot in ["0", "93", "16383"] {
            assert_eq!(Slot::of(&find_tag(&[slot]).unwrap()).to_string(), slot);
        }
        assert_eq!(find_tag(&["93", "[93->-bb]"]), None);
        assert_eq!(find_tag(&["16384"]), None);
        assert_eq!(find_tag(&["9-3"]), None);
    }
}
