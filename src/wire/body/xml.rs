//! Parses a request's body as XML, so that rules can select ids in it. The XML must be well formed and have no DOCTYPE.
//! Namespaces are not resolved: a name is compared without its prefix.
//!
//! quick-xml finds the tags. This file checks that they pair, and the rest, because parsers that continue after
//! a mistake don't agree on what they find.

use std::borrow::Cow;

use memchr::memmem;
use quick_xml::Reader;
use quick_xml::escape::{resolve_xml_entity, unescape_with};
use quick_xml::events::attributes::{Attribute, Attributes};
use quick_xml::events::{BytesDecl, BytesStart, Event};
use quick_xml::name::QName;
use smallvec::SmallVec;

use super::charset::{self, Charset, CharsetLabel};
use super::tree::{BodyNodeId, BodySpan, BodyTree, DEPTH_MAX, NodeContent, ROOT};
use super::unreadable::UnreadableBodyError;

pub(super) fn read(source: &[u8], charset: Charset) -> Result<BodyTree, UnreadableBodyError> {
    if let Some(at) = source.iter().position(|byte| !is_character(char::from(*byte))) {
        return Err(ill_formed("it has a control character").at_offset(source, at));
    }
    let tree = BodyTree::new(source, charset)?;
    let text = as_utf8(source);
    let mut builder = XmlBuilder::new(source, &text, tree);
    let mut reader = Reader::from_str(&text);
    let config = reader.config_mut();
    config.check_comments = true;
    // Names that differ in the source can be equal in `text`, so the builder pairs the tags.
    config.check_end_names = false;
    config.allow_unmatched_ends = true;
    // quick-xml skips the byte order mark, and doesn't count it in its positions.
    let bom_length = source.len() - charset::without_bom(source).len();
    let mut end = bom_length;
    loop {
        let start = end;
        let event = reader.read_event();
        end = bom_length + reader.buffer_position() as usize;
        let with_place = |error: UnreadableBodyError| error.at_offset(source, start);
        match event.map_err(explain).map_err(with_place)? {
            Event::Eof => return builder.finish().map_err(with_place),
            // `label` has already checked the declaration, if it is UTF-8.
            Event::Decl(_) if start == bom_length && source[start..end].is_ascii() => {}
            Event::Decl(_) if start == bom_length => return Err(with_place(ill_formed(INVALID_DECLARATION))),
            event => builder.add(&event, &text[start..end]).map_err(with_place)?,
        }
    }
}

/// The text for quick-xml, which reads only UTF-8. In any other source, each byte above 127 becomes a `_`. That counts
/// as a letter too, and all offsets stay the same.
fn as_utf8(source: &[u8]) -> Cow<'_, str> {
    if let Ok(text) = str::from_utf8(source) {
        return Cow::Borrowed(text);
    }
    let content = charset::without_bom(source);
    let mut text = String::with_capacity(source.len());
    if content.len() < source.len() {
        text.push('\u{feff}');
    }
    let replaced = |byte: &u8| if byte.is_ascii() { char::from(*byte) } else { '_' };
    text.extend(content.iter().map(replaced));
    Cow::Owned(text)
}

/// The character set in the XML declaration.
pub(super) fn label(source: &[u8]) -> Result<Option<CharsetLabel>, UnreadableBodyError> {
    let Ok(Event::Decl(declaration)) = Reader::from_reader(source).read_event() else {
        return Ok(None);
    };
    if !is_valid_declaration(&declaration) {
        return Err(ill_formed(INVALID_DECLARATION).at_offset(source, 0));
    }
    let name = declaration.encoding().and_then(Result::ok);
    name.map(|name| CharsetLabel::named(name.as_bytes())).transpose()
}

/// The characters that a node with text stands for, as XML 1.0 defines them. Other nodes have none.
pub(super) fn decode(
    content: NodeContent,
    source: &[u8],
    charset: Charset,
) -> Result<Cow<'_, str>, UnreadableBodyError> {
    let (NodeContent::Attribute(span) | NodeContent::Text(span) | NodeContent::CData(span)) = content else {
        return Ok(Cow::Borrowed(""));
    };
    let text = charset.decode(span.of(source))?;
    if !text.contains(['&', '\t', '\r', '\n']) {
        return Ok(text);
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Ok(Cow::Owned(match content {
        NodeContent::Attribute(_) => unescape(&text.replace(['\t', '\n'], " "))?.into_owned(),
        NodeContent::Text(_) => unescape(&text)?.into_owned(),
        _ => text,
    }))
}

struct XmlBuilder<'s> {
    source: &'s [u8],
    /// What quick-xml reads: see [`as_utf8`].
    text: &'s str,
    tree: BodyTree,
    /// The innermost element that has not ended, or [`ROOT`].
    open: BodyNodeId,
    /// The names of all elements that have not ended, with their prefixes.
    open_names: SmallVec<&'s [u8], 8>,
    has_root: bool,
}

impl<'s> XmlBuilder<'s> {
    fn new(source: &'s [u8], text: &'s str, tree: BodyTree) -> XmlBuilder<'s> {
        XmlBuilder {
            source,
            text,
            tree,
            open: ROOT,
            open_names: SmallVec::new(),
            has_root: false,
        }
    }

    /// `written` is the whole event in the text.
    fn add(&mut self, event: &Event<'_>, written: &str) -> Result<(), UnreadableBodyError> {
        match event {
            Event::Start(tag) => self.start(tag),
            Event::Empty(tag) => self.start(tag).and_then(|()| self.end(tag.name())),
            Event::End(tag) => self.end(tag.name()),
            Event::Text(_) if self.open == ROOT && written.trim_ascii().is_empty() => Ok(()),
            Event::Text(_) if memmem::find(written.as_bytes(), b"]]>").is_some() => {
                Err(ill_formed("a text has ]]>"))
            }
            Event::Text(_) => self.text(NodeContent::Text(self.locate(written))),
            Event::GeneralRef(_) => check_references(self.original(written))
                .and(self.text(NodeContent::Text(self.locate(written)))),
            Event::CData(text) => self.text(NodeContent::CData(self.locate(text))),
            Event::PI(instruction) => self.local_name(instruction.target()).map(drop),
            Event::Comment(_) | Event::Eof => Ok(()),
            Event::Decl(_) => Err(ill_formed("its declaration is not at the start")),
            Event::DocType(_) => Err(UnreadableBodyError::new("the gate reads no XML with a DOCTYPE")),
        }
    }

    fn start(&mut self, tag: &BytesStart<'_>) -> Result<(), UnreadableBodyError> {
        if self.open == ROOT && self.has_root {
            return Err(ill_formed("it has a second root element"));
        }
        if self.open_names.len() == DEPTH_MAX {
            return Err(UnreadableBodyError::new(format_args!(
                "the XML is nested deeper than {DEPTH_MAX} levels"
            )));
        }
        let name = self.local_name(tag.name().as_ref())?;
        let parent = self.open;
        self.open = self.tree.push(name, NodeContent::Element { end: 0, parent });
        self.open_names.push(self.original(tag.name().as_ref()));
        self.has_root = true;
        self.attributes(tag)
    }

    fn attributes(&mut self, tag: &BytesStart<'_>) -> Result<(), UnreadableBodyError> {
        let mut names = SmallVec::<&[u8], 8>::new();
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.map_err(|_| ill_formed("an attribute is not name=\"value\""))?;
            self.attribute(&attribute)?;
            names.push(self.original(attribute.key.as_ref()));
        }
        names.sort_unstable();
        if names.array_windows().any(|[name, next]| name == next) {
            return Err(ill_formed("an element has the same attribute twice"));
        }
        Ok(())
    }

    fn attribute(&mut self, attribute: &Attribute<'_>) -> Result<(), UnreadableBodyError> {
        let name = self.local_name(attribute.key.as_ref())?;
        let before = self.locate(attribute.key.as_ref()).before(self.source);
        if !before.last().is_some_and(u8::is_ascii_whitespace) || attribute.value.contains('<') {
            return Err(ill_formed("an attribute has a <, or no space before it"));
        }
        check_references(self.original(&attribute.value))?;
        if attribute.key.as_namespace_binding().is_none() {
            self.tree
                .push(name, NodeContent::Attribute(self.locate(&attribute.value)));
        }
        Ok(())
    }

    /// Closes the innermost element, which must have this name.
    fn end(&mut self, name: QName<'_>) -> Result<(), UnreadableBodyError> {
        if self.open_names.pop() != Some(self.original(name.as_ref())) {
            return Err(ill_formed("an end tag has no start tag"));
        }
        self.tree.close(self.open);
        self.open = self.tree.parent(self.open).unwrap_or(ROOT);
        Ok(())
    }

    fn text(&mut self, content: NodeContent) -> Result<(), UnreadableBodyError> {
        if self.open == ROOT {
            return Err(ill_formed("it has text outside its root element"));
        }
        self.tree.push(BodySpan::default(), content);
        Ok(())
    }

    fn finish(mut self) -> Result<BodyTree, UnreadableBodyError> {
        if self.open != ROOT || !self.has_root {
            return Err(ill_formed("it ends too early"));
        }
        self.tree.close(ROOT);
        Ok(self.tree)
    }

    fn local_name(&self, name: &str) -> Result<BodySpan, UnreadableBodyError> {
        let name = self.original(name);
        let mut parts = name.rsplitn(2, |byte| *byte == b':');
        let local = parts.next().unwrap_or_default();
        if !is_name(local) || !parts.all(is_name) {
            return Err(UnreadableBodyError::about(
                "the body is not XML: it has the invalid name",
                name,
            ));
        }
        Ok(BodySpan::locate(local, self.source))
    }

    fn locate(&self, part: &str) -> BodySpan {
        BodySpan::locate(part.as_bytes(), self.text.as_bytes())
    }

    /// The bytes of the source that a part of the text stands for.
    fn original(&self, part: &str) -> &'s [u8] {
        self.locate(part).of(self.source)
    }
}

/// Whether this is a name without a prefix. Any character outside ASCII counts as a letter.
pub(super) fn is_name(name: &[u8]) -> bool {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_' || !byte.is_ascii();
    let may_follow = |byte: &u8| is_letter(byte) || matches!(byte, b'0'..=b'9' | b'-' | b'.');
    name.first().is_some_and(is_letter) && name.iter().all(may_follow)
}

fn is_valid_declaration(declaration: &BytesDecl<'_>) -> bool {
    let mut keys = ["version", "encoding", "standalone"].into_iter();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_next = |attribute: Attribute<'_>| {
        keys.any(|key| key == attribute.key.as_ref()) && attribute.value.bytes().all(is_plain)
    };
    let attributes: Result<Vec<_>, _> = Attributes::new(declaration, "xml".len()).take(4).collect();
    declaration.version().is_ok() && attributes.is_ok_and(|all| all.into_iter().all(is_next))
}

fn check_references(text: &[u8]) -> Result<(), UnreadableBodyError> {
    if text.contains(&b'&') {
        unescape(&String::from_utf8_lossy(text))?;
    }
    Ok(())
}

fn unescape(text: &str) -> Result<Cow<'_, str>, UnreadableBodyError> {
    let resolved = unescape_with(text, resolve_xml_entity).ok();
    let valid = resolved.filter(|resolved| resolved.chars().all(is_character));
    valid.ok_or_else(|| {
        UnreadableBodyError::about(
            "the body is not XML: it has an unknown reference in",
            text.as_bytes(),
        )
    })
}

fn is_character(character: char) -> bool {
    character >= ' ' || matches!(character, '\t' | '\r' | '\n')
}

/// Gives an error of quick-xml a fixed text, because its own texts can quote any amount of the body.
fn explain(error: quick_xml::Error) -> UnreadableBodyError {
    use quick_xml::errors::IllFormedError::UnclosedReference;
    ill_formed(match error {
        quick_xml::Error::IllFormed(UnclosedReference) => "an & begins no reference",
        _ => "a tag or a comment is invalid or has no end",
    })
}

fn ill_formed(cause: &str) -> UnreadableBodyError {
    UnreadableBodyError::new(format_args!("the body is not XML: {cause}"))
}

const INVALID_DECLARATION: &str = "its declaration is invalid";
