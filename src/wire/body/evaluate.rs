//! Runs a selector, such as the JSON path `$.orders[*].id`, on the parsed body of a request, and decodes the selected
//! values. Rules build resource names from them. If stores could find different values, the result is an error.
//!
//! Each step leads from one list of nodes to the next, and visits each node only a few times. So the time is linear in the
//! size of the tree, also for `//a//b`.

use std::borrow::Cow;

use smallvec::SmallVec;

use super::charset::is_same_ignoring_case;
use super::field_name::{FormFieldName, NameRelation};
use super::selector::SelectorStep;
use super::tree::{BodyNodeId, BodyTree, NodeContent, ROOT};
use super::unreadable::UnreadableBodyError;
use super::{form, json, xml};

/// How many values one selector may select.
pub(crate) const VALUES_MAX: usize = 10_000;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BodyValue<'a> {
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

pub(super) struct SelectorEvaluator<'t, 's> {
    tree: &'t BodyTree,
    source: &'s [u8],
}

/// A position in the tree that the selector's steps have reached so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TreeCursor {
    At(BodyNodeId),
    /// This field of a form names something inside the selected field.
    Inside(BodyNodeId),
    /// The path has ended early, at this node.
    Absent(BodyNodeId),
}

type TreeCursors = SmallVec<TreeCursor, 8>;

impl<'t, 's> SelectorEvaluator<'t, 's> {
    pub(super) fn new(tree: &'t BodyTree, source: &'s [u8]) -> SelectorEvaluator<'t, 's> {
        SelectorEvaluator { tree, source }
    }

    pub(super) fn select(&self, steps: &[SelectorStep]) -> Result<Vec<BodyValue<'s>>, UnreadableBodyError> {
        if self.is_single_call(steps) {
            return Ok(Vec::new());
        }
        let cursors = self.walk(steps)?;
        if cursors.len() > VALUES_MAX {
            return Err(UnreadableBodyError::new(format_args!(
                "there are more than {VALUES_MAX} values"
            )));
        }
        let value = |cursor: &TreeCursor| match *cursor {
            TreeCursor::At(id) => self.value(id),
            TreeCursor::Inside(_) => Ok(BodyValue::Nested),
            TreeCursor::Absent(_) => Ok(BodyValue::Absent),
        };
        cursors.iter().map(value).collect()
    }

    fn walk(&self, steps: &[SelectorStep]) -> Result<TreeCursors, UnreadableBodyError> {
        let mut cursors: TreeCursors = SmallVec::from([TreeCursor::At(ROOT)]);
        for (position, step) in steps.iter().enumerate() {
            let before = &steps[..position];
            let mut next = self.advance(&cursors, step)?;
            if matches!(step, SelectorStep::Element { .. } | SelectorStep::Attribute(_)) {
                if position + 1 == steps.len() && before.last() != Some(&SelectorStep::Descend) {
                    self.add_lacking_siblings(&cursors, step, &mut next)?;
                }
                // After `//`, one element can be inside another. Their children are then out of order.
                next.sort_unstable_by_key(|cursor| cursor.node());
            }
            // If no JSON document in the body has the path, there are no values. `Absent` is only for a batch in
            // which some items lack the value.
            if !before.contains(&SelectorStep::Each)
                && next.iter().all(|cursor| matches!(cursor, TreeCursor::Absent(_)))
            {
                return Ok(TreeCursors::new());
            }
            cursors = next;
        }
        Ok(cursors)
    }

    fn advance(
        &self,
        cursors: &[TreeCursor],
        step: &SelectorStep,
    ) -> Result<TreeCursors, UnreadableBodyError> {
        let mut next = TreeCursors::new();
        let mut descended_to = ROOT;
        for &cursor in cursors {
            match cursor {
                // This node and its descendants were already added as descendants of an earlier node.
                TreeCursor::At(id) if id < descended_to => {}
                TreeCursor::At(id) => self.follow(id, step, &mut next)?,
                TreeCursor::Inside(_) | TreeCursor::Absent(_) => next.push(cursor),
            }
            if *step == SelectorStep::Descend {
                descended_to = descended_to.max(self.tree.end(cursor.node()));
            }
        }
        Ok(next)
    }

    /// Adds the nodes to which the step leads from `id`.
    fn follow(
        &self,
        id: BodyNodeId,
        step: &SelectorStep,
        next: &mut TreeCursors,
    ) -> Result<(), UnreadableBodyError> {
        let or_absent = |child: Option<BodyNodeId>| child.map_or(TreeCursor::Absent(id), TreeCursor::At);
        match step {
            SelectorStep::Documents => next.extend(self.tree.children(id).map(TreeCursor::At)),
            SelectorStep::Key(key) => next.push(or_absent(self.member(id, key)?)),
            SelectorStep::Index(index) => next.push(or_absent(self.item(id, *index)?)),
            SelectorStep::Each => self.items(id, next)?,
            SelectorStep::Descend => {
                let below = (id..self.tree.end(id)).filter(|node| *node == id || self.tree.is_element(*node));
                next.extend(below.map(TreeCursor::At));
            }
            SelectorStep::Element { name, index } => self.elements(id, name.as_deref(), *index, next)?,
            SelectorStep::Attribute(name) => self.attributes(id, name, next)?,
            SelectorStep::Field(name) => self.fields(id, name, next)?,
        }
        Ok(())
    }

    fn value(&self, id: BodyNodeId) -> Result<BodyValue<'s>, UnreadableBodyError> {
        let charset = self.tree.charset;
        let content = self.tree.node(id).content;
        Ok(match content {
            NodeContent::List { .. } | NodeContent::Object { .. } | NodeContent::File => BodyValue::Nested,
            NodeContent::String(span) => {
                let text = json::unescape(charset.decode(span.of(self.source))?);
                BodyValue::Text(
                    text.ok_or_else(|| UnreadableBodyError::new("the string has a lone surrogate"))?,
                )
            }
            NodeContent::Number(span) => BodyValue::Number(charset.decode(span.of(self.source))?),
            NodeContent::Bool(value) => BodyValue::Bool(value),
            NodeContent::Null => BodyValue::Null,
            NodeContent::Element { .. } => self.element_value(id)?,
            NodeContent::Attribute(_) | NodeContent::Text(_) | NodeContent::CData(_) => {
                BodyValue::Text(xml::decode(content, self.source, charset)?)
            }
            NodeContent::Field { value, plus_is_space } => {
                BodyValue::Text(form::decode(value.of(self.source), plus_is_space, charset)?)
            }
            NodeContent::Part { value, charset } => BodyValue::Text(charset.decode(value.of(self.source))?),
            NodeContent::FieldBesideSemicolon { .. } => {
                return Err(UnreadableBodyError::new(BESIDE_SEMICOLON));
            }
            NodeContent::EncodedPart => return Err(UnreadableBodyError::new(ENCODED_PART)),
        })
    }

    /// The name of a node, as it is written.
    fn name(&self, id: BodyNodeId) -> &'s [u8] {
        self.tree.node(id).name.of(self.source)
    }
}

/// JSON.
impl SelectorEvaluator<'_, '_> {
    fn member(&self, id: BodyNodeId, key: &str) -> Result<Option<BodyNodeId>, UnreadableBodyError> {
        match self.tree.node(id).content {
            NodeContent::Object { .. } => {}
            NodeContent::List { .. } if key.parse::<usize>().is_ok() => {
                return Err(UnreadableBodyError::new(LIST_AS_OBJECT));
            }
            _ => return Ok(None),
        }
        let mut found = None;
        for child in self.tree.children(id) {
            if self.has_key(child, key)? && found.replace(child).is_some() {
                return Err(UnreadableBodyError::about(
                    "an object has this key twice:",
                    self.name(child),
                ));
            }
        }
        Ok(found)
    }

    fn has_key(&self, id: BodyNodeId, key: &str) -> Result<bool, UnreadableBodyError> {
        let written = self.name(id);
        if written == key.as_bytes() && written.iter().all(is_literal) {
            return Ok(true);
        }
        if begins_differently(written, key) {
            return Ok(false);
        }
        match json::unescape(self.tree.charset.decode_name(written, key.is_ascii())?) {
            Some(name) if name == key => Ok(true),
            Some(name) if is_same_ignoring_case(&name, key) => {
                Err(UnreadableBodyError::about(SIMILAR_KEY, written))
            }
            _ => Ok(false),
        }
    }

    fn item(&self, id: BodyNodeId, index: usize) -> Result<Option<BodyNodeId>, UnreadableBodyError> {
        match self.tree.node(id).content {
            NodeContent::List { .. } => Ok(self.tree.children(id).nth(index)),
            NodeContent::Object { .. } if self.member(id, &index.to_string())?.is_some() => {
                Err(UnreadableBodyError::new(NO_LIST))
            }
            _ => Ok(None),
        }
    }

    /// Whether a selector `$[*].name`, meant for a batch, meets a single object that no store would read as a list.
    /// Many APIs accept one call or a list of calls at the same URL. The rule has another selector for a single call.
    fn is_single_call(&self, steps: &[SelectorStep]) -> bool {
        let is_object = |id: BodyNodeId| matches!(self.tree.node(id).content, NodeContent::Object { .. });
        let is_call = |id: BodyNodeId| is_object(id) && !self.tree.children(id).all(is_object);
        matches!(
            steps,
            [
                SelectorStep::Documents,
                SelectorStep::Each,
                SelectorStep::Key(_),
                ..
            ]
        ) && self.tree.children(ROOT).all(is_call)
    }

    /// Adds the elements of a list. Any other value but null is an error: PHP iterates over an object as over a
    /// list, and Jackson can treat a single value as a list.
    fn items(&self, id: BodyNodeId, next: &mut TreeCursors) -> Result<(), UnreadableBodyError> {
        match self.tree.node(id).content {
            NodeContent::List { .. } => next.extend(self.tree.children(id).map(TreeCursor::At)),
            NodeContent::Null => next.push(TreeCursor::Absent(id)),
            _ => return Err(UnreadableBodyError::new(NO_LIST)),
        }
        Ok(())
    }
}

/// XML.
impl<'s> SelectorEvaluator<'_, 's> {
    fn elements(
        &self,
        id: BodyNodeId,
        name: Option<&str>,
        index: Option<usize>,
        next: &mut TreeCursors,
    ) -> Result<(), UnreadableBodyError> {
        let mut count = 0;
        for child in self.child_elements(id) {
            if name.map_or(Ok(true), |name| self.has_name(child, name))? {
                next.extend(
                    index
                        .is_none_or(|index| index == count)
                        .then_some(TreeCursor::At(child)),
                );
                count += 1;
            }
        }
        Ok(())
    }

    fn attributes(
        &self,
        id: BodyNodeId,
        name: &str,
        next: &mut TreeCursors,
    ) -> Result<(), UnreadableBodyError> {
        let is_attribute =
            |child: &BodyNodeId| matches!(self.tree.node(*child).content, NodeContent::Attribute(_));
        for child in self.tree.children(id).take_while(is_attribute) {
            if self.has_name(child, name)? {
                next.push(TreeCursor::At(child));
            }
        }
        Ok(())
    }

    fn has_name(&self, id: BodyNodeId, name: &str) -> Result<bool, UnreadableBodyError> {
        if name.is_ascii() {
            return Ok(self.name(id) == name.as_bytes());
        }
        Ok(self.tree.charset.decode(self.name(id))? == name)
    }

    /// Adds [`TreeCursor::Absent`] for each element that lacks the step's child or attribute, if a sibling has it.
    fn add_lacking_siblings(
        &self,
        elements: &[TreeCursor],
        step: &SelectorStep,
        next: &mut TreeCursors,
    ) -> Result<(), UnreadableBodyError> {
        let mut lacking = Vec::new();
        let mut parents = SmallVec::<Option<BodyNodeId>, 4>::new();
        for element in elements {
            if self.advance(&[*element], step)?.is_empty() {
                lacking.push(element.node());
            } else {
                parents.push(self.tree.parent(element.node()));
            }
        }
        parents.sort_unstable();
        lacking.retain(|id| parents.binary_search(&self.tree.parent(*id)).is_ok());
        next.extend(lacking.into_iter().map(TreeCursor::Absent));
        Ok(())
    }

    fn element_value(&self, id: BodyNodeId) -> Result<BodyValue<'s>, UnreadableBodyError> {
        let mut children = self.child_elements(id);
        match (children.next(), children.next()) {
            (None, _) => self.own_text(id).map(BodyValue::Text),
            (Some(only), None) if self.is_rpc_scalar(id, only) && self.own_text(id)?.is_empty() => {
                self.element_value(only)
            }
            _ => Ok(BodyValue::Nested),
        }
    }

    /// Whether `child` only gives the type of an XML-RPC value. `<value><int>7</int></value>` and
    /// `<value>7</value>` are the same to a store, and one selector must find both.
    fn is_rpc_scalar(&self, id: BodyNodeId, child: BodyNodeId) -> bool {
        self.name(ROOT + 1) == b"methodCall"
            && self.name(id) == b"value"
            && matches!(self.name(child), b"int" | b"i4" | b"i8" | b"string")
    }

    /// The pieces of text directly in an element, joined and trimmed.
    fn own_text(&self, id: BodyNodeId) -> Result<Cow<'s, str>, UnreadableBodyError> {
        let mut text = Cow::Borrowed("");
        for child in self.tree.children(id) {
            if let content @ (NodeContent::Text(_) | NodeContent::CData(_)) = self.tree.node(child).content {
                text += xml::decode(content, self.source, self.tree.charset)?;
            }
        }
        Ok(match text {
            Cow::Borrowed(text) => Cow::Borrowed(text.trim_ascii()),
            Cow::Owned(text) => Cow::Owned(text.trim_ascii().to_owned()),
        })
    }

    fn child_elements(&self, id: BodyNodeId) -> impl Iterator<Item = BodyNodeId> {
        self.tree
            .children(id)
            .filter(|child| self.tree.is_element(*child))
    }
}

/// Forms.
impl SelectorEvaluator<'_, '_> {
    fn fields(
        &self,
        id: BodyNodeId,
        wanted: &FormFieldName,
        next: &mut TreeCursors,
    ) -> Result<(), UnreadableBodyError> {
        for child in self.tree.children(id) {
            match self.relation(child, wanted)? {
                NameRelation::Same => next.push(TreeCursor::At(child)),
                NameRelation::Inside => next.push(TreeCursor::Inside(child)),
                NameRelation::Similar => {
                    return Err(UnreadableBodyError::about(SIMILAR_FIELD, self.name(child)));
                }
                NameRelation::Other => {}
            }
        }
        Ok(())
    }

    fn relation(&self, id: BodyNodeId, wanted: &FormFieldName) -> Result<NameRelation, UnreadableBodyError> {
        let written = self.name(id);
        let relation =
            |name: &[u8]| Ok(wanted.relation(&self.tree.charset.decode_name(name, wanted.is_ascii())?));
        if let NodeContent::Field { plus_is_space, .. }
        | NodeContent::FieldBesideSemicolon { plus_is_space } = self.tree.node(id).content
        {
            return relation(&form::unescape(written, plus_is_space));
        }
        // Only some stores resolve escapes in the name of a part.
        let mut unescaped = form::unescape(written, false);
        if unescaped.contains(&b'\\') {
            unescaped.to_mut().retain(|byte| *byte != b'\\');
        }
        match relation(written)? {
            NameRelation::Other if unescaped != written && relation(&unescaped)? != NameRelation::Other => {
                Ok(NameRelation::Similar)
            }
            as_written => Ok(as_written),
        }
    }
}

impl TreeCursor {
    fn node(self) -> BodyNodeId {
        let (TreeCursor::At(id) | TreeCursor::Inside(id) | TreeCursor::Absent(id)) = self;
        id
    }
}

/// Whether a JSON key surely differs from `wanted`. This quick test decodes nothing, and rules out most keys.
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
