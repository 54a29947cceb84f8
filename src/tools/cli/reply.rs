//! `Reply`, an owned tree of a parsed RESP reply.
//!
//! Invariants: a tree is never deeper than `DEPTH_MAX`, so recursion needs little stack. RESP3 attributes are
//! discarded.
//!
//! Counterpart in C Redis: hiredis' `redisReply`.

use redstart_base::resp::reader::{self, Element};

const DEPTH_MAX: usize = 128;

#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Status(Vec<u8>),
    Error(Vec<u8>),
    Int(i64),
    Bulk(Vec<u8>),
    Verbatim(Vec<u8>),
    Nil,
    Bool(bool),
    Double(Vec<u8>),
    BigNumber(Vec<u8>),
    Array(Vec<Reply>),
    Set(Vec<Reply>),
    /// Alternating keys and values.
    Map(Vec<Reply>),
    Push(Vec<Reply>),
}

impl Reply {
    /// Parses `bytes`, which must be exactly one complete reply. Returns `None` if it is nested too deeply.
    pub fn parse(bytes: &[u8]) -> Option<Reply> {
        parse_next(&mut &*bytes, 0)
    }

    pub fn text(&self) -> Option<&[u8]> {
        match self {
            Reply::Status(text) | Reply::Bulk(text) | Reply::Verbatim(text) => Some(text),
            _ => None,
        }
    }

    pub fn int(&self) -> Option<i64> {
        match self {
            Reply::Int(value) => Some(*value),
            _ => None,
        }
    }

    pub fn error(&self) -> Option<&[u8]> {
        match self {
            Reply::Error(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the value for `name` in a RESP3 map or a flat RESP2 array of pairs.
    pub fn field(&self, name: &str) -> Option<&Reply> {
        self.elements()
            .as_chunks::<2>()
            .0
            .iter()
            .find(|pair| pair[0].text() == Some(name.as_bytes()))
            .map(|pair| &pair[1])
    }

    /// Returns the elements of an aggregate reply, or an empty slice for a scalar.
    pub fn elements(&self) -> &[Reply] {
        match self {
            Reply::Array(parts) | Reply::Set(parts) | Reply::Map(parts) | Reply::Push(parts) => parts,
            _ => &[],
        }
    }
}

fn parse_next(rest: &mut &[u8], depth: usize) -> Option<Reply> {
    if depth > DEPTH_MAX {
        return None;
    }
    let (element, remaining) = reader::next(rest).ok()??;
    *rest = remaining;
    let mut many = |count: usize| (0..count).map(|_| parse_next(rest, depth + 1)).collect::<Option<Vec<Reply>>>();
    Some(match element {
        Element::Status(text) => Reply::Status(text.to_vec()),
        Element::Error(text) => Reply::Error(text.to_vec()),
        Element::Int(value) => Reply::Int(value),
        Element::Bulk(text) => Reply::Bulk(text.to_vec()),
        Element::Null | Element::NullBulk | Element::NullArray => Reply::Nil,
        Element::Boolean(value) => Reply::Bool(value),
        Element::Double(text) => Reply::Double(text.to_vec()),
        Element::BigNumber(text) => Reply::BigNumber(text.to_vec()),
        Element::Verbatim { text, .. } => Reply::Verbatim(text.to_vec()),
        Element::Array(len) => Reply::Array(many(len)?),
        Element::Push(len) => Reply::Push(many(len)?),
        Element::Set(len) => Reply::Set(many(len)?),
        Element::Map(pairs) => Reply::Map(many(2 * pairs)?),
        Element::Attribute(pairs) => {
            many(2 * pairs)?;
            return parse_next(rest, depth + 1);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_replies_are_parsed_up_to_the_depth_limit() {
        let bytes = b"|1\r\n+ttl\r\n:9\r\n%1\r\n+a\r\n*2\r\n:1\r\n$-1\r\n";
        let parts = vec![Reply::Int(1), Reply::Nil];
        assert_eq!(Reply::parse(bytes), Some(Reply::Map(vec![Reply::Status(b"a".to_vec()), Reply::Array(parts)])));
        assert_eq!(Reply::parse("*1\r\n".repeat(100_000).as_bytes()), None);
    }
}
