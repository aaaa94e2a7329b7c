//! The tree that each format's reader makes: a flat list of nodes in the order of the body.
//!
//! A node holds no text, only its place in the *source*: the bytes that the reader has read. So a tree needs one
//! allocation, and a value that nobody selects is never decoded.

use std::iter;
use std::ops::Range;

use super::charset::Charset;
use super::unreadable::Unreadable;

/// How deep lists, objects or elements may be nested.
pub(crate) const DEPTH_MAX: usize = 128;

/// The node whose children are the JSON documents, the root element of XML, or the fields of a form.
pub(super) const ROOT: NodeId = 0;

/// The position of a node in its tree. The descendants of a node follow it directly.
pub(super) type NodeId = u32;

#[derive(Debug)]
pub(super) struct Tree {
    nodes: Vec<Node>,
    pub(super) charset: Charset,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Node {
    /// The key, or the name without its prefix. It still has its escapes.
    pub(super) name: Span,
    pub(super) content: Content,
}

/// In a node with children, `end` is the first node after its descendants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Content {
    List {
        end: NodeId,
    },
    Object {
        end: NodeId,
    },
    /// A string of JSON, without its quotes.
    String(Span),
    Number(Span),
    Bool(bool),
    Null,
    Element {
        end: NodeId,
        parent: NodeId,
    },
    Attribute(Span),
    /// A piece of an element's text.
    Text(Span),
    CData(Span),
    /// A field of a query, or of a form with the same encoding.
    Field {
        value: Span,
        plus_is_space: bool,
    },
    /// A field that shares its place between two `&` with a `;`.
    FieldBesideSemicolon {
        plus_is_space: bool,
    },
    /// A field of a multipart form.
    Part {
        value: Span,
        charset: Charset,
    },
    /// A part with a transfer encoding or a character set that only some stores decode.
    EncodedPart,
    File,
}

/// A range of the source.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Span {
    start: u32,
    end: u32,
}

impl Tree {
    /// A tree that has only its [`ROOT`].
    pub(super) fn new(source: &[u8], charset: Charset) -> Result<Tree, Unreadable> {
        if source.len() > SOURCE_BYTES_MAX {
            return Err(Unreadable::too_large("the body is larger than 1 GiB"));
        }
        let mut nodes = Vec::with_capacity(4 + source.len().min(4096) / 12);
        nodes.push(Node {
            name: Span::default(),
            content: Content::List { end: 1 },
        });
        Ok(Tree { nodes, charset })
    }

    #[inline]
    pub(super) fn push(&mut self, name: Span, content: Content) -> NodeId {
        let id = self.nodes.len() as NodeId;
        self.nodes.push(Node { name, content });
        id
    }

    /// Makes all nodes after `id` its descendants.
    pub(super) fn close(&mut self, id: NodeId) {
        let next = self.nodes.len() as NodeId;
        if let Content::List { end } | Content::Object { end } | Content::Element { end, .. } =
            &mut self.nodes[id as usize].content
        {
            *end = next;
        }
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id as usize]
    }

    /// The first node after `id` and its descendants.
    pub(super) fn end(&self, id: NodeId) -> NodeId {
        match self.node(id).content {
            Content::List { end } | Content::Object { end } | Content::Element { end, .. } => end,
            _ => id + 1,
        }
    }

    pub(super) fn children(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        let end = self.end(id);
        let if_inside = move |child| (child < end).then_some(child);
        iter::successors(if_inside(id + 1), move |child| if_inside(self.end(*child)))
    }

    /// The parent of an XML element. Other nodes have none.
    pub(super) fn parent(&self, id: NodeId) -> Option<NodeId> {
        match self.node(id).content {
            Content::Element { parent, .. } => Some(parent),
            _ => None,
        }
    }

    pub(super) fn is_element(&self, id: NodeId) -> bool {
        self.parent(id).is_some()
    }
}

impl Span {
    pub(super) fn new(range: Range<usize>) -> Span {
        Span {
            start: range.start as u32,
            end: range.end as u32,
        }
    }

    /// The place of `part`, which is empty or a slice of `source`.
    pub(super) fn locate(part: &[u8], source: &[u8]) -> Span {
        let Some(first) = part.first() else {
            return Span::default();
        };
        let start = source
            .element_offset(first)
            .expect("a reader only slices its source");
        Span::new(start..start + part.len())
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
