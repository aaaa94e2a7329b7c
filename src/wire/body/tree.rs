//! The parse tree of a request's body, for JSON, XML and forms alike: a flat list of nodes in the order of the body.
//!
//! A node holds no text, only a range of the *source*, which is the bytes that were parsed. So a tree needs one
//! allocation, and a value that no rule selects is never decoded.

use std::iter;
use std::ops::Range;

use super::charset::Charset;
use super::unreadable::UnreadableBodyError;

/// How deep lists, objects or elements may be nested.
pub const DEPTH_MAX: usize = 128;

/// The node whose children are the JSON documents, the root element of XML, or the fields of a form.
pub(super) const ROOT: BodyNodeId = 0;

/// The position of a node in its tree. The descendants of a node follow it directly.
pub(super) type BodyNodeId = u32;

#[derive(Debug)]
pub(super) struct BodyTree {
    nodes: Vec<BodyNode>,
    pub(super) charset: Charset,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct BodyNode {
    /// The key, or the name without its prefix. It still has its escapes.
    pub(super) name: BodySpan,
    pub(super) content: NodeContent,
}

/// The kind and the value of a node. In a node with children, `end` is the first node after its descendants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NodeContent {
    List {
        end: BodyNodeId,
    },
    Object {
        end: BodyNodeId,
    },
    /// A string of JSON, without its quotes.
    String(BodySpan),
    Number(BodySpan),
    Bool(bool),
    Null,
    Element {
        end: BodyNodeId,
        parent: BodyNodeId,
    },
    Attribute(BodySpan),
    /// A piece of an element's text.
    Text(BodySpan),
    CData(BodySpan),
    /// A field of a query, or of a form with the same encoding.
    Field {
        value: BodySpan,
        plus_is_space: bool,
    },
    /// A field whose text between two `&` contains a `;`. Only some stores split a form at a `;`.
    FieldBesideSemicolon {
        plus_is_space: bool,
    },
    /// A field of a multipart form.
    Part {
        value: BodySpan,
        charset: Charset,
    },
    /// A part with a transfer encoding or a character set that only some stores decode.
    EncodedPart,
    File,
}

/// A range of the source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct BodySpan {
    start: u32,
    end: u32,
}

impl BodyTree {
    /// A tree that has only its [`ROOT`].
    pub(super) fn new(source: &[u8], charset: Charset) -> Result<BodyTree, UnreadableBodyError> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(UnreadableBodyError::too_large("the body is larger than 1 GiB"));
        }
        let mut nodes = Vec::with_capacity(4 + source.len().min(4096) / 12);
        nodes.push(BodyNode {
            name: BodySpan::default(),
            content: NodeContent::List { end: 1 },
        });
        Ok(BodyTree { nodes, charset })
    }

    #[inline]
    pub(super) fn push(&mut self, name: BodySpan, content: NodeContent) -> BodyNodeId {
        let id = self.nodes.len() as BodyNodeId;
        self.nodes.push(BodyNode { name, content });
        id
    }

    /// Makes all nodes after `id` its descendants.
    pub(super) fn close(&mut self, id: BodyNodeId) {
        let next = self.nodes.len() as BodyNodeId;
        if let NodeContent::List { end } | NodeContent::Object { end } | NodeContent::Element { end, .. } =
            &mut self.nodes[id as usize].content
        {
            *end = next;
        }
    }

    pub(super) fn node(&self, id: BodyNodeId) -> &BodyNode {
        &self.nodes[id as usize]
    }

    /// The first node after `id` and its descendants.
    pub(super) fn end(&self, id: BodyNodeId) -> BodyNodeId {
        match self.node(id).content {
            NodeContent::List { end } | NodeContent::Object { end } | NodeContent::Element { end, .. } => end,
            _ => id + 1,
        }
    }

    pub(super) fn children(&self, id: BodyNodeId) -> impl Iterator<Item = BodyNodeId> {
        let end = self.end(id);
        let if_inside = move |child| (child < end).then_some(child);
        iter::successors(if_inside(id + 1), move |child| if_inside(self.end(*child)))
    }

    /// The parent of an XML element. Other nodes have none.
    pub(super) fn parent(&self, id: BodyNodeId) -> Option<BodyNodeId> {
        match self.node(id).content {
            NodeContent::Element { parent, .. } => Some(parent),
            _ => None,
        }
    }

    pub(super) fn is_element(&self, id: BodyNodeId) -> bool {
        self.parent(id).is_some()
    }
}

impl BodySpan {
    pub(super) fn new(range: Range<usize>) -> BodySpan {
        BodySpan {
            start: range.start as u32,
            end: range.end as u32,
        }
    }

    /// The place of `part`, which is empty or a slice of `source`.
    pub(super) fn locate(part: &[u8], source: &[u8]) -> BodySpan {
        let Some(first) = part.first() else {
            return BodySpan::default();
        };
        let start = source
            .element_offset(first)
            .expect("a reader only slices its source");
        BodySpan::new(start..start + part.len())
    }

    pub(super) fn of(self, source: &[u8]) -> &[u8] {
        &source[self.start as usize..self.end as usize]
    }

    pub(super) fn before(self, source: &[u8]) -> &[u8] {
        &source[..self.start as usize]
    }
}

/// Up to this size, offsets and the numbers of nodes fit into 32 bits.
const SOURCE_BYTES_MAX: usize = 1 << 30;
