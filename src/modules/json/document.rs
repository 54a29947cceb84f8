//! `Document`: the value of a JSON key, and its encodings in RDB files.
//!
//! | version | items | written by |
//! |---|---|---|
//! | 0 | a tree of typed nodes | ReJSON 1 |
//! | 2 | JSON text, then the remains of an index | previews of RedisJSON 2 |
//! | 3 | JSON text | RedisJSON 2.0 to 8.6, valkey-json, Redstart |
//! | 4 | CBOR | RedisJSON 8.8 |
//!
//! Invariants: a document that is small enough for the keyspace to store it inside the key's entry is tagged.

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use redstart_store::keyspace::NewValue;
use redstart_store::value::module::{ItemReader, ItemWriter, LoadError, ModuleValue};

use super::builder::Builder;
use super::node::Node;
use super::number::Number;
use super::packed::{ContainerKind, MAX_SIZE};
use super::view::JsonRef;
use super::{cbor, text};

const TAG: u8 = b'J';

#[derive(Clone, Debug)]
pub struct Document {
    root: Node,
    /// True if `root` is packed and has `TAG` in front of its bytes.
    is_tagged: bool,
}

impl Document {
    #[inline]
    pub(super) fn new(root: Node) -> Document {
        let mut document = Document { root, is_tagged: false };
        document.tag_if_small();
        document
    }

    #[inline]
    pub fn root(&self) -> JsonRef<'_> {
        self.as_inline().map_or_else(|| self.root.as_ref(), Document::view_inline)
    }

    /// Calls `change` with the root of the document.
    #[inline]
    pub(super) fn modify<R>(&mut self, change: impl FnOnce(&mut Node) -> R) -> R {
        if let (true, Node::Packed(bytes)) = (self.is_tagged, &mut self.root) {
            bytes.remove(0);
        }
        let result = change(&mut self.root);
        self.tag_if_small();
        result
    }

    #[inline]
    fn tag_if_small(&mut self) {
        self.is_tagged = false;
        if let Node::Packed(bytes) = &mut self.root
            && NewValue::fits(bytes)
        {
            bytes.insert(0, TAG);
            self.is_tagged = true;
        }
    }
}

impl<'a> From<&'a Document> for JsonRef<'a> {
    #[inline]
    fn from(document: &'a Document) -> JsonRef<'a> {
        document.root()
    }
}

impl ModuleValue for Document {
    const NAME: &'static str = "ReJSON-RL";
    const VERSION: u16 = 3;
    const INLINE_TAG: Option<u8> = Some(TAG);
    type Ref<'a> = JsonRef<'a>;

    fn load(input: &mut dyn ItemReader, version: u16) -> Result<Document, LoadError> {
        let root = match version {
            0 => {
                let mut builder = Builder::new(0);
                load_node(input, &mut builder)?;
                builder.finish().node
            }
            2 | 3 => text::parse(&input.string()?, None).map_err(|error| error.to_string())?.node,
            4 => cbor::parse(&input.string()?)?,
            _ => return Err(LoadError::unknown_version(version)),
        };
        if version == 2 && input.unsigned()? != 0 {
            input.string()?;
            input.string()?;
        }
        Ok(Document::new(root))
    }

    fn save(&self, out: &mut dyn ItemWriter) {
        out.string(&text::to_text(self.root()));
    }

    fn memory(&self) -> usize {
        self.root.memory()
    }

    fn free_effort(&self) -> usize {
        match &self.root {
            // A tree consists of many buffers of about this size.
            Node::Tree(tree) => tree.memory() / 512,
            Node::Packed(bytes) => 1 + bytes.capacity() / 4096,
        }
    }

    #[inline]
    fn as_inline(&self) -> Option<&[u8]> {
        match &self.root {
            Node::Packed(bytes) if self.is_tagged => Some(bytes),
            _ => None,
        }
    }

    fn to_inline(&self) -> Option<Cow<'_, [u8]>> {
        match &self.root {
            Node::Packed(bytes) if self.is_tagged => Some(Cow::Borrowed(bytes)),
            Node::Packed(bytes) if bytes.len() <= MAX_SIZE => Some(Cow::Owned([&[TAG], &bytes[..]].concat())),
            _ => None,
        }
    }

    fn from_inline(bytes: Vec<u8>) -> Document {
        Document { root: Node::Packed(bytes), is_tagged: true }
    }

    #[inline]
    fn view_inline(bytes: &[u8]) -> JsonRef<'_> {
        JsonRef::from_packed(&bytes[1..])
    }

    fn into_buffer(self) -> Vec<u8> {
        match self.root {
            Node::Packed(bytes) if self.is_tagged => bytes,
            _ => Vec::new(),
        }
    }
}

/// Reads one node of encoding version 0.
fn load_node(input: &mut dyn ItemReader, builder: &mut Builder) -> Result<(), LoadError> {
    const NULL: u64 = 1;
    const STRING: u64 = 2;
    const FLOAT: u64 = 4;
    const INTEGER: u64 = 8;
    const BOOLEAN: u64 = 16;
    const OBJECT: u64 = 32;
    const ARRAY: u64 = 64;
    const MEMBER: u64 = 128;
    match input.unsigned()? {
        NULL => builder.null(),
        STRING => builder.utf8_string(&input.string()?)?,
        FLOAT => builder.finite_float(input.double()?)?,
        INTEGER => builder.number(Number::Signed(input.unsigned()? as i64)),
        BOOLEAN => builder.boolean(input.string()?.starts_with(b"1")),
        node_type @ (OBJECT | ARRAY) => {
            let kind = if node_type == OBJECT { ContainerKind::Object } else { ContainerKind::Array };
            let mut container = builder.open(kind)?;
            for _ in 0..input.unsigned()? {
                if node_type == OBJECT {
                    if input.unsigned()? != MEMBER {
                        return Err(LoadError::expected("a member of an object"));
                    }
                    builder.utf8_string(&input.string()?)?;
                }
                load_node(input, builder)?;
                builder.end_item(&mut container);
            }
            builder.close(container);
        }
        node_type => return Err(format!("unknown node type {node_type}").into()),
    }
    Ok(())
}
