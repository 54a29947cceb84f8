//! Iterators over the nodes and entries of a stream, in both directions.
//!
//! Invariants: no entry outside the requested id range is yielded.
//!
//! Counterpart in C Redis: `streamIterator`.

use std::collections::btree_map;

use super::id::StreamId;
use super::node::{Entry, Node};

/// A double-ended iterator over nodes in id order.
#[derive(Clone)]
pub struct Nodes<'a> {
    sealed: btree_map::Range<'a, StreamId, Box<Node>>,
    tail: Option<&'a Node>,
}

impl<'a> Nodes<'a> {
    pub(super) fn new(sealed: btree_map::Range<'a, StreamId, Box<Node>>, tail: Option<&'a Node>) -> Nodes<'a> {
        Nodes { sealed, tail }
    }
}

impl<'a> Iterator for Nodes<'a> {
    type Item = &'a Node;

    fn next(&mut self) -> Option<&'a Node> {
        self.sealed.next().map(|(_, node)| node.as_ref()).or_else(|| self.tail.take())
    }
}

impl<'a> DoubleEndedIterator for Nodes<'a> {
    fn next_back(&mut self) -> Option<&'a Node> {
        self.tail.take().or_else(|| self.sealed.next_back().map(|(_, node)| node.as_ref()))
    }
}

/// An iterator over entries in ascending id order.
pub struct Forward<'a> {
    nodes: Nodes<'a>,
    /// The current node, the offset of its next entry and the end offset of its entries.
    at: Option<(&'a Node, usize, usize)>,
    start: StreamId,
    end: StreamId,
}

impl<'a> Forward<'a> {
    pub(super) fn new(nodes: Nodes<'a>, start: StreamId, end: StreamId) -> Forward<'a> {
        Forward { nodes, at: None, start, end }
    }
}

impl<'a> Iterator for Forward<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            match &mut self.at {
                Some((node, at, end)) if *at < *end => {
                    let (entry, next) = node.entry(*at);
                    if entry.id > self.end {
                        *at = *end;
                        self.nodes = Nodes::new(Default::default(), None);
                        return None;
                    }
                    *at = next;
                    return Some(entry);
                }
                _ => {
                    let node = self.nodes.next()?;
                    self.at = Some((node, node.seek(self.start), node.span().1));
                }
            }
        }
    }
}

/// An iterator over entries in descending id order.
pub struct Backward<'a> {
    nodes: Nodes<'a>,
    /// The current node, the offset of its first entry and the end offset of the next entry to yield.
    at: Option<(&'a Node, usize, usize)>,
    start: StreamId,
    end: StreamId,
}

impl<'a> Backward<'a> {
    pub(super) fn new(nodes: Nodes<'a>, start: StreamId, end: StreamId) -> Backward<'a> {
        Backward { nodes, at: None, start, end }
    }
}

impl<'a> Iterator for Backward<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        loop {
            match &mut self.at {
                Some((node, begin, end)) if *begin < *end => {
                    let at = node.before(*end);
                    let (entry, _) = node.entry(at);
                    *end = at;
                    if entry.id < self.start {
                        *end = *begin;
                        self.nodes = Nodes::new(Default::default(), None);
                        return None;
                    }
                    if entry.id <= self.end {
                        return Some(entry);
                    }
                }
                _ => {
                    let node = self.nodes.next_back()?;
                    let (begin, end) = node.span();
                    self.at = Some((node, begin, end));
                }
            }
        }
    }
}
