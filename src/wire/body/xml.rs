//! Reads well-formed XML without a DOCTYPE. It resolves no namespace: a name is its part after the prefix.
//!
//! quick-xml finds the tags and checks that they pair. This file checks the rest, because parsers that go on after a
//! mistake don't agree on what they find.

use std::borrow::Cow;

use memchr::memmem;
use quick_xml::Reader;
use quick_xml::escape::{resolve_xml_entity, unescape_with};
use quick_xml::events::{BytesStart, Event};
use smallvec::SmallVec;

use super::charset::{self, Charset, Label};
use super::tree::{Content, DEPTH_MAX, NodeId, ROOT, Span, Tree};
use super::unreadable::Unreadable;

pub(super) fn read(source: &[u8], charset: Charset) -> Result<Tree, Unreadable> {
    if let Some(at) = source.iter().position(|byte| !is_character(char::from(*byte))) {
        return Err(ill_formed("it has a control character").at_offset(source, at));
    }
    let mut builder = XmlBuilder {
        source,
        tree: Tree::new(source, charset)?,
        open: ROOT,
        depth: 0,
        has_root: false,
    };
    let mut reader = Reader::from_reader(source);
    reader.config_mut().check_comments = true;
    // quick-xml skips the mark, and doesn't count it.
    let mark_length = source.len() - charset::without_mark(source).len();
    loop {
        let at = mark_length + reader.buffer_position() as usize;
        let result = match reader.read_event() {
            Ok(Event::Eof) => return builder.finish().map_err(|error| error.at_offset(source, at)),
            Ok(Event::Decl(_)) if at == mark_length => Ok(()),
            Ok(event) => builder.add(
                &event,
                &source[at..mark_length + reader.buffer_position() as usize],
            ),
            Err(error) => Err(explain(&error)),
        };
        result.map_err(|error| error.at_offset(source, at))?;
    }
}

/// The character set in the XML declaration.
pub(super) fn label(source: &[u8]) -> Result<Option<Label>, Unreadable> {
    let Ok(Event::Decl(declaration)) = Reader::from_reader(source).read_event() else {
        return Ok(None);
    };
    match (declaration.version(), declaration.encoding().transpose()) {
        (Ok(_), Ok(name)) => name.as_deref().map(Label::named).transpose(),
        _ => Err(ill_formed("its declaration is invalid").at_offset(source, 0)),
    }
}

/// The characters that a node with text stands for, as XML 1.0 defines them. Other nodes have none.
pub(super) fn decode(content: Content, source: &[u8], charset: Charset) -> Result<Cow<'_, str>, Unreadable> {
    let (Content::Attribute(span) | Content::Text(span) | Content::CData(span)) = content else {
        return Ok(Cow::Borrowed(""));
    };
    let text = charset.decode(span.of(source))?;
    if !text.contains(['&', '\t', '\r', '\n']) {
        return Ok(text);
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Ok(Cow::Owned(match content {
        Content::Attribute(_) => unescape(&text.replace(['\t', '\n'], " "))?.into_owned(),
        Content::Text(_) => unescape(&text)?.into_owned(),
        _ => text,
    }))
}

struct XmlBuilder<'s> {
    source: &'s [u8],
    tree: Tree,
    /// The innermost element that has not ended, or [`ROOT`].
    open: NodeId,
    depth: usize,
    has_root: bool,
}

impl XmlBuilder<'_> {
    /// `written` is the whole event in the source.
    fn add(&mut self, event: &Event<'_>, written: &[u8]) -> Result<(), Unreadable> {
        match event {
            Event::Start(tag) => self.start(tag),
            Event::Empty(tag) => self.start(tag).map(|()| self.end()),
            Event::End(_) => {
                self.end();
                Ok(())
            }
            Event::Text(_) if self.open == ROOT && written.trim_ascii().is_empty() => Ok(()),
            Event::Text(_) if memmem::find(written, b"]]>").is_some() => Err(ill_formed("a text has ]]>")),
            Event::Text(_) => self.text(Content::Text(self.locate(written))),
            Event::GeneralRef(_) => {
                check_references(written).and(self.text(Content::Text(self.locate(written))))
            }
            Event::CData(text) => self.text(Content::CData(self.locate(text))),
            Event::Comment(_) | Event::PI(_) | Event::Eof => Ok(()),
            Event::Decl(_) => Err(ill_formed("its declaration is not at the start")),
            Event::DocType(_) => Err(Unreadable::new("the gate reads no XML with a DOCTYPE")),
        }
    }

    fn start(&mut self, tag: &BytesStart<'_>) -> Result<(), Unreadable> {
        if self.open == ROOT && self.has_root {
            return Err(ill_formed("it has a second root element"));
        }
        if self.depth == DEPTH_MAX {
            return Err(Unreadable::new(format_args!(
                "the XML is nested deeper than {DEPTH_MAX} levels"
            )));
        }
        let name = self.local_name(tag.name().as_ref())?;
        let parent = self.open;
        self.open = self.tree.push(name, Content::Element { end: 0, parent });
        self.depth += 1;
        self.has_root = true;
        self.attributes(tag)
    }

    fn attributes(&mut self, tag: &BytesStart<'_>) -> Result<(), Unreadable> {
        let mut names = SmallVec::<[&[u8]; 8]>::new();
        for attribute in tag.attributes().with_checks(false) {
            let attribute = attribute.map_err(|_| ill_formed("an attribute is not name=\"value\""))?;
            let name = self.local_name(attribute.key.as_ref())?;
            if attribute.value.contains(&b'<') {
                return Err(ill_formed("an attribute has a <"));
            }
            check_references(&attribute.value)?;
            if attribute.key.as_namespace_binding().is_none() {
                self.tree
                    .push(name, Content::Attribute(self.locate(&attribute.value)));
            }
            names.push(attribute.key.into_inner());
        }
        names.sort_unstable();
        if names.array_windows().any(|[name, next]| name == next) {
            return Err(ill_formed("an element has the same attribute twice"));
        }
        Ok(())
    }

    /// quick-xml has checked that the element is open.
    fn end(&mut self) {
        self.tree.close(self.open);
        self.open = self.tree.parent(self.open).unwrap_or(ROOT);
        self.depth -= 1;
    }

    fn text(&mut self, content: Content) -> Result<(), Unreadable> {
        if self.open == ROOT {
            return Err(ill_formed("it has text outside its root element"));
        }
        self.tree.push(Span::default(), content);
        Ok(())
    }

    fn finish(mut self) -> Result<Tree, Unreadable> {
        if self.open != ROOT || !self.has_root {
            return Err(ill_formed("it ends too early"));
        }
        self.tree.close(ROOT);
        Ok(self.tree)
    }

    fn local_name(&self, name: &[u8]) -> Result<Span, Unreadable> {
        let mut parts = name.rsplitn(2, |byte| *byte == b':');
        let local = parts.next().unwrap_or_default();
        if !is_name(local) || !parts.all(is_name) {
            return Err(Unreadable::about(
                "the body is not XML: it has the invalid name",
                name,
            ));
        }
        Ok(self.locate(local))
    }

    fn locate(&self, part: &[u8]) -> Span {
        Span::locate(part, self.source)
    }
}

/// Whether this is a name without a prefix. Any character outside ASCII counts as a letter.
pub(super) fn is_name(name: &[u8]) -> bool {
    let is_letter = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_' || !byte.is_ascii();
    let may_follow = |byte: &u8| is_letter(byte) || matches!(byte, b'0'..=b'9' | b'-' | b'.');
    name.first().is_some_and(is_letter) && name.iter().all(may_follow)
}

fn check_references(text: &[u8]) -> Result<(), Unreadable> {
    if text.contains(&b'&') {
        unescape(&String::from_utf8_lossy(text))?;
    }
    Ok(())
}

fn unescape(text: &str) -> Result<Cow<'_, str>, Unreadable> {
    let resolved = unescape_with(text, resolve_xml_entity).ok();
    let valid = resolved.filter(|resolved| resolved.chars().all(is_character));
    valid.ok_or_else(|| {
        Unreadable::about(
            "the body is not XML: it has an unknown reference in",
            text.as_bytes(),
        )
    })
}

fn is_character(character: char) -> bool {
    character >= ' ' || matches!(character, '\t' | '\r' | '\n')
}

/// The texts of quick-xml can quote any amount of the body.
fn explain(error: &quick_xml::Error) -> Unreadable {
    use quick_xml::errors::IllFormedError::{MismatchedEndTag, UnclosedReference, UnmatchedEndTag};
    ill_formed(match error {
        quick_xml::Error::IllFormed(MismatchedEndTag { .. } | UnmatchedEndTag(_)) => {
            "an end tag has no start tag"
        }
        quick_xml::Error::IllFormed(UnclosedReference) => "an & begins no reference",
        _ => "a tag or a comment is invalid or has no end",
    })
}

fn ill_formed(cause: &str) -> Unreadable {
    Unreadable::new(format_args!("the body is not XML: {cause}"))
}
