//! Runs the steps of a selector on a tree, and decodes the values that they lead to.
//!
//! Each step leads from one list of nodes to the next, and visits each node only a few times. So the time is linear in the
//! size of the tree, also for `//a//b`.

use std::borrow::Cow;

use smallvec::{SmallVec, smallvec};

use super::charset::is_same_ignoring_case;
use super::field_name::{FieldName, Relation};
use super::selector::Step;
use super::tree::{Content, NodeId, ROOT, Tree};
use super::unreadable::Unreadable;
use super::{form, json, xml};

/// How many values one selector may select.
pub(crate) const VALUES_MAX: usize = 10_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Value<'a> {
    /// A string of JSON, the trimmed text of an XML element, an attribute, or a field of a form.
    Text(Cow<'a, str>),
    /// A number of JSON, exactly as it is written.
    Number(Cow<'a, str>),
    Bool(bool),
    Null,
    /// A list, an object, an element with child elements, a field such as `id[x]`, or a file.
    Nested,
    /// One item of a batch lacks the value: an element under `[*]`, a line of JSON Lines, or an XML element whose
    /// sibling has it.
    Absent,
}

pub(super) struct Evaluator<'t, 's> {
    tree: &'t Tree,
    source: &'s [u8],
}

/// Where the steps have led so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cursor {
    At(NodeId),
    /// This field of a form names something inside the selected field.
    Inside(NodeId),
    /// The path has ended early, at this node.
    Absent(NodeId),
}

type Cursors = SmallVec<[Cursor; 8]>;

impl<'t, 's> Evaluator<'t, 's> {
    pub(super) fn new(tree: &'t Tree, source: &'s [u8]) -> Evaluator<'t, 's> {
        Evaluator { tree, source }
    }

    pub(super) fn select(&self, steps: &[Step]) -> Result<Vec<Value<'s>>, Unreadable> {
        if self.is_single_call(steps) {
            return Ok(Vec::new());
        }
        let cursors = self.walk(steps)?;
        if cursors.len() > VALUES_MAX {
            return Err(Unreadable::new(format_args!(
                "there are more than {VALUES_MAX} values"
            )));
        }
        let value = |cursor: &Cursor| match *cursor {
            Cursor::At(id) => self.value(id),
            Cursor::Inside(_) => Ok(Value::Nested),
            Cursor::Absent(_) => Ok(Value::Absent),
        };
        cursors.iter().map(value).collect()
    }

    fn walk(&self, steps: &[Step]) -> Result<Cursors, Unreadable> {
        let mut cursors: Cursors = smallvec![Cursor::At(ROOT)];
        for (position, step) in steps.iter().enumerate() {
            let before = &steps[..position];
            let mut next = self.advance(&cursors, step)?;
            if matches!(step, Step::Element { .. } | Step::Attribute(_)) {
                if position + 1 == steps.len() && before.last() != Some(&Step::Descend) {
                    self.add_lacking_siblings(&cursors, step, &mut next)?;
                }
                // After `//`, one element can be inside another. Their children are then out of order.
                next.sort_unstable_by_key(|cursor| cursor.node());
            }
            // If no document has the path, the body is no batch with gaps. It just lacks the field.
            if !before.contains(&Step::Each) && next.iter().all(|cursor| matches!(cursor, Cursor::Absent(_)))
            {
                return Ok(Cursors::new());
            }
            cursors = next;
        }
        Ok(cursors)
    }

    fn advance(&self, cursors: &[Cursor], step: &Step) -> Result<Cursors, Unreadable> {
        let mut next = Cursors::new();
        let mut descended_to = ROOT;
        for &cursor in cursors {
            match cursor {
                // An earlier node has brought this one and its descendants.
                Cursor::At(id) if id < descended_to => {}
                Cursor::At(id) => self.follow(id, step, &mut next)?,
                Cursor::Inside(_) | Cursor::Absent(_) => next.push(cursor),
            }
            if *step == Step::Descend {
                descended_to = descended_to.max(self.tree.end(cursor.node()));
            }
        }
        Ok(next)
    }

    /// Adds the nodes to which the step leads from `id`.
    fn follow(&self, id: NodeId, step: &Step, next: &mut Cursors) -> Result<(), Unreadable> {
        let or_absent = |child: Option<NodeId>| child.map_or(Cursor::Absent(id), Cursor::At);
        match step {
            Step::Documents => next.extend(self.tree.children(id).map(Cursor::At)),
            Step::Key(key) => next.push(or_absent(self.member(id, key)?)),
            Step::Index(index) => next.push(or_absent(self.item(id, *index)?)),
            Step::Each => self.items(id, next)?,
            Step::Descend => {
                let below = (id..self.tree.end(id)).filter(|node| *node == id || self.tree.is_element(*node));
                next.extend(below.map(Cursor::At));
            }
            Step::Element { name, index } => self.elements(id, name.as_deref(), *index, next)?,
            Step::Attribute(name) => self.attributes(id, name, next)?,
            Step::Field(name) => self.fields(id, name, next)?,
        }
        Ok(())
    }

    fn value(&self, id: NodeId) -> Result<Value<'s>, Unreadable> {
        let charset = self.tree.charset;
        let content = self.tree.node(id).content;
        Ok(match content {
            Content::List { .. } | Content::Object { .. } | Content::File => Value::Nested,
            Content::String(span) => {
                let text = json::unescape(charset.decode(span.of(self.source))?);
                Value::Text(text.ok_or_else(|| Unreadable::new("the string has a lone surrogate"))?)
            }
            Content::Number(span) => Value::Number(charset.decode(span.of(self.source))?),
            Content::Bool(value) => Value::Bool(value),
            Content::Null => Value::Null,
            Content::Element { .. } => self.element_value(id)?,
            Content::Attribute(_) | Content::Text(_) | Content::CData(_) => {
                Value::Text(xml::decode(content, self.source, charset)?)
            }
            Content::Field { value, plus_is_space } => {
                Value::Text(form::decode(value.of(self.source), plus_is_space, charset)?)
            }
            Content::Part { value, charset } => Value::Text(charset.decode(value.of(self.source))?),
            Content::FieldBesideSemicolon { .. } => return Err(Unreadable::new(BESIDE_SEMICOLON)),
            Content::EncodedPart => return Err(Unreadable::new(ENCODED_PART)),
        })
    }

    /// The name of a node, as it is written.
    fn name(&self, id: NodeId) -> &'s [u8] {
        self.tree.node(id).name.of(self.source)
    }
}

/// JSON.
impl Evaluator<'_, '_> {
    fn member(&self, id: NodeId, key: &str) -> Result<Option<NodeId>, Unreadable> {
        match self.tree.node(id).content {
            Content::Object { .. } => {}
            Content::List { .. } if key.parse::<usize>().is_ok() => {
                return Err(Unreadable::new(LIST_AS_OBJECT));
            }
            _ => return Ok(None),
        }
        let mut found = None;
        for child in self.tree.children(id) {
            if self.has_key(child, key)? && found.replace(child).is_some() {
                return Err(Unreadable::about(
                    "an object has this key twice:",
                    self.name(child),
                ));
            }
        }
        Ok(found)
    }

    fn has_key(&self, id: NodeId, key: &str) -> Result<bool, Unreadable> {
        let written = self.name(id);
        if written == key.as_bytes() && written.iter().all(is_literal) {
            return Ok(true);
        }
        if begins_differently(written, key) {
            return Ok(false);
        }
        match json::unescape(self.tree.charset.decode_name(written, key.is_ascii())?) {
            Some(name) if name == key => Ok(true),
            Some(name) if is_same_ignoring_case(&name, key) => Err(Unreadable::about(SIMILAR_KEY, written)),
            _ => Ok(false),
        }
    }

    fn item(&self, id: NodeId, index: usize) -> Result<Option<NodeId>, Unreadable> {
        match self.tree.node(id).content {
            Content::List { .. } => Ok(self.tree.children(id).nth(index)),
            Content::Object { .. } if self.member(id, &index.to_string())?.is_some() => {
                Err(Unreadable::new(NO_LIST))
            }
            _ => Ok(None),
        }
    }

    /// Whether `$[*].name` meets an object that is no list of objects for any store. Many APIs take one call or a list of
    /// calls at one URL, and another selector is for the single call.
    fn is_single_call(&self, steps: &[Step]) -> bool {
        let is_object = |id: NodeId| matches!(self.tree.node(id).content, Content::Object { .. });
        let is_call = |id: NodeId| is_object(id) && !self.tree.children(id).all(is_object);
        matches!(steps, [Step::Documents, Step::Each, Step::Key(_), ..])
            && self.tree.children(ROOT).all(is_call)
    }

    /// PHP goes through an object as through a list, and Jackson can take a single value for a list.
    fn items(&self, id: NodeId, next: &mut Cursors) -> Result<(), Unreadable> {
        match self.tree.node(id).content {
            Content::List { .. } => next.extend(self.tree.children(id).map(Cursor::At)),
            Content::Null => next.push(Cursor::Absent(id)),
            _ => return Err(Unreadable::new(NO_LIST)),
        }
        Ok(())
    }
}

/// XML.
impl<'s> Evaluator<'_, 's> {
    fn elements(
        &self,
        id: NodeId,
        name: Option<&str>,
        index: Option<usize>,
        next: &mut Cursors,
    ) -> Result<(), Unreadable> {
        let mut count = 0;
        for child in self.child_elements(id) {
            if name.map_or(Ok(true), |name| self.has_name(child, name))? {
                next.extend(
                    index
                        .is_none_or(|index| index == count)
                        .then_some(Cursor::At(child)),
                );
                count += 1;
            }
        }
        Ok(())
    }

    fn attributes(&self, id: NodeId, name: &str, next: &mut Cursors) -> Result<(), Unreadable> {
        let is_attribute = |child: &NodeId| matches!(self.tree.node(*child).content, Content::Attribute(_));
        for child in self.tree.children(id).take_while(is_attribute) {
            if self.has_name(child, name)? {
                next.push(Cursor::At(child));
            }
        }
        Ok(())
    }

    fn has_name(&self, id: NodeId, name: &str) -> Result<bool, Unreadable> {
        if name.is_ascii() {
            return Ok(self.name(id) == name.as_bytes());
        }
        Ok(self.tree.charset.decode(self.name(id))? == name)
    }

    /// Adds each of the elements from which the step leads nowhere, if it leads somewhere from a sibling.
    fn add_lacking_siblings(
        &self,
        elements: &[Cursor],
        step: &Step,
        next: &mut Cursors,
    ) -> Result<(), Unreadable> {
        let mut lacking = Vec::new();
        let mut parents = SmallVec::<[Option<NodeId>; 4]>::new();
        for element in elements {
            if self.advance(&[*element], step)?.is_empty() {
                lacking.push(element.node());
            } else {
                parents.push(self.tree.parent(element.node()));
            }
        }
        parents.sort_unstable();
        lacking.retain(|id| parents.binary_search(&self.tree.parent(*id)).is_ok());
        next.extend(lacking.into_iter().map(Cursor::Absent));
        Ok(())
    }

    fn element_value(&self, id: NodeId) -> Result<Value<'s>, Unreadable> {
        let mut children = self.child_elements(id);
        match (children.next(), children.next()) {
            (None, _) => self.own_text(id).map(Value::Text),
            (Some(only), None) if self.is_rpc_scalar(id, only) && self.own_text(id)?.is_empty() => {
                self.element_value(only)
            }
            _ => Ok(Value::Nested),
        }
    }

    /// In XML-RPC, `<value><int>7</int></value>` and `<value>7</value>` are the same to a store. No selector could
    /// take both if the first were nested.
    fn is_rpc_scalar(&self, id: NodeId, child: NodeId) -> bool {
        self.name(ROOT + 1) == b"methodCall"
            && self.name(id) == b"value"
            && matches!(self.name(child), b"int" | b"i4" | b"i8" | b"string")
    }

    /// The pieces of text directly in an element, joined and trimmed.
    fn own_text(&self, id: NodeId) -> Result<Cow<'s, str>, Unreadable> {
        let mut text = Cow::Borrowed("");
        for child in self.tree.children(id) {
            if let content @ (Content::Text(_) | Content::CData(_)) = self.tree.node(child).content {
                text += xml::decode(content, self.source, self.tree.charset)?;
            }
        }
        Ok(match text {
            Cow::Borrowed(text) => Cow::Borrowed(text.trim_ascii()),
            Cow::Owned(text) => Cow::Owned(text.trim_ascii().to_owned()),
        })
    }

    fn child_elements(&self, id: NodeId) -> impl Iterator<Item = NodeId> {
        self.tree
            .children(id)
            .filter(|child| self.tree.is_element(*child))
    }
}

/// Forms.
impl Evaluator<'_, '_> {
    fn fields(&self, id: NodeId, wanted: &FieldName, next: &mut Cursors) -> Result<(), Unreadable> {
        for child in self.tree.children(id) {
            match self.relation(child, wanted)? {
                Relation::Same => next.push(Cursor::At(child)),
                Relation::Inside => next.push(Cursor::Inside(child)),
                Relation::Similar => return Err(Unreadable::about(SIMILAR_FIELD, self.name(child))),
                Relation::Other => {}
            }
        }
        Ok(())
    }

    fn relation(&self, id: NodeId, wanted: &FieldName) -> Result<Relation, Unreadable> {
        let written = self.name(id);
        let relation =
            |name: &[u8]| Ok(wanted.relation(&self.tree.charset.decode_name(name, wanted.is_ascii())?));
        if let Content::Field { plus_is_space, .. } | Content::FieldBesideSemicolon { plus_is_space } =
            self.tree.node(id).content
        {
            return relation(&form::unescape(written, plus_is_space));
        }
        // Only some stores resolve escapes in the name of a part.
        let mut unescaped = form::unescape(written, false);
        if unescaped.contains(&b'\\') {
            unescaped.to_mut().retain(|byte| *byte != b'\\');
        }
        match relation(written)? {
            Relation::Other if unescaped != written && relation(&unescaped)? != Relation::Other => {
                Ok(Relation::Similar)
            }
            as_written => Ok(as_written),
        }
    }
}

impl Cursor {
    fn node(self) -> NodeId {
        let (Cursor::At(id) | Cursor::Inside(id) | Cursor::Absent(id)) = self;
        id
    }
}

/// Whether a JSON key is no spelling of `wanted`. This test decodes nothing, and it rules out most keys.
fn begins_differently(written: &[u8], wanted: &str) -> bool {
    let pairs = written.iter().zip(wanted.as_bytes());
    let mut comparable = pairs.take_while(|(left, right)| is_literal(left) && right.is_ascii());
    comparable.any(|(left, right)| !left.eq_ignore_ascii_case(right))
}

/// Whether this byte of a JSON string stands for itself in each character set.
fn is_literal(byte: &u8) -> bool {
    byte.is_ascii() && *byte != b'\\'
}

const SIMILAR_KEY: &str = "only some stores ignore letter case, and take the key";
const SIMILAR_FIELD: &str = "only some stores take this name for the field:";
const NO_LIST: &str = "the body has another value where the selector expects a list";
const LIST_AS_OBJECT: &str = "the body has a list where the selector expects an object";
const BESIDE_SEMICOLON: &str = "a ; stands beside the field, and only some stores split there; send & or %3B";
const ENCODED_PART: &str =
    "the part has a Content-Transfer-Encoding or a Content-Type that only some stores decode";
