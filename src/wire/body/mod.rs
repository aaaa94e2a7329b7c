//! Finds values in the body of an HTTP request: in JSON, in XML, and in both encodings of a form. Rules use them to
//! name the resource that a request writes, for example by the `id` in its JSON.
//!
//! If the gate and the store found different ids, a write would be fenced under the wrong resource. So this module
//! returns every value that an ordinary web framework could read for a field, or it fails. Fields that no rule selects
//! may hold anything that their format allows.
//!
//! Each format's reader makes a [`BodyTree`], at most once for each body. [`evaluate`] runs the steps of a [`BodySelector`]
//! on that tree, and decodes only the names and values that it needs. This folder imports nothing from the crate, so
//! that the fuzzer and the benchmarks can compile it too.

mod charset;
mod coding;
mod evaluate;
mod field_name;
mod form;
mod headers;
mod json;
mod multipart;
mod selector;
#[cfg(test)]
mod tests;
mod tree;
mod unreadable;
mod xml;

use std::cell::OnceCell;

use httparse::Header;
use memchr::memmem;

use self::charset::{Charset, CharsetLabel};
#[allow(unused_imports, reason = "only messages and tests name the limits")]
pub use self::evaluate::BodyValue;
use self::evaluate::SelectorEvaluator;
#[allow(unused_imports, reason = "only messages and tests name the limits")]
pub(crate) use self::evaluate::VALUES_MAX;
use self::field_name::FormFieldName;
use self::headers::{ContentType, MediaKind};
use self::selector::SelectorStep;
pub use self::selector::{BodyFormat, BodySelector};
use self::tree::BodyTree;
#[allow(unused_imports, reason = "only messages and tests name the limits")]
pub use self::tree::DEPTH_MAX;
pub use self::unreadable::UnreadableBodyError;

/// The body of a request. It is decoded and parsed when that is first needed.
#[derive(Debug)]
pub struct LazyBody<'a> {
    bytes: &'a [u8],
    fields: &'a [Header<'a>],
    bytes_max: usize,
    /// `None` if the body isn't compressed.
    inflated: OnceCell<Result<Option<Vec<u8>>, UnreadableBodyError>>,
    /// The parse result for each [`BodyFormat`].
    parsed: [OnceCell<Result<ParsedBody, UnreadableBodyError>>; 3],
}

/// A body, parsed in one format.
#[derive(Debug)]
struct ParsedBody {
    tree: BodyTree,
    /// If the body is in UTF-16: its text in UTF-8. The tree then points into these bytes.
    transcoded: Option<Vec<u8>>,
    media_kind: MediaKind,
}

impl<'a> LazyBody<'a> {
    /// `fields` are the header fields of the request. `bytes_max` bounds the size after gzip.
    pub fn new(bytes: &'a [u8], fields: &'a [Header<'a>], bytes_max: usize) -> LazyBody<'a> {
        LazyBody {
            bytes,
            fields,
            bytes_max,
            inflated: OnceCell::new(),
            parsed: Default::default(),
        }
    }

    /// Whether a store may read the body of a request with these header fields as a form.
    pub(crate) fn is_labelled_as_form(fields: &[Header<'_>]) -> bool {
        ContentType::of(fields).map_or(true, |label| {
            label.kind() != MediaKind::Other || label.is_multipart()
        })
    }

    /// Whether this is a multipart body that the gate can't read as a form, and that contains `name`. A store might
    /// still find such a field: Rack does so in every kind of multipart body, even without a boundary.
    pub(crate) fn may_hide_part(&self, name: &str) -> bool {
        let is_multipart = ContentType::of(self.fields).map_or(true, |label| label.is_multipart());
        let begins_word = |at: usize| {
            self.bytes[..at]
                .last()
                .is_none_or(|byte| !byte.is_ascii_alphanumeric())
        };
        is_multipart
            && self.read_as(BodyFormat::Form).is_err()
            && memmem::find_iter(self.bytes, name).any(begins_word)
    }

    /// Checks that the body is valid in this format. An empty body is valid in every format, and has no values.
    pub fn read_as(&self, format: BodyFormat) -> Result<(), UnreadableBodyError> {
        let content = self.content().map_err(UnreadableBodyError::clone)?;
        if content.is_empty() {
            return Ok(());
        }
        let parsed = self.parse(format, content).map_err(UnreadableBodyError::clone)?;
        if format == BodyFormat::Form && parsed.is_mislabelled_document(content) {
            return Err(UnreadableBodyError::new(
                "the body begins like JSON or XML, so it is not a form",
            ));
        }
        Ok(())
    }

    /// Whether decompression has shown that the body is too large.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self.inflated.get(), Some(Err(error)) if error.is_too_large())
    }

    /// The selected values, in the order of the body. There are none if the selector's format doesn't read the body.
    ///
    /// # Errors
    /// Stores could find different values, or there are more than [`VALUES_MAX`].
    pub fn select(&self, selector: &BodySelector) -> Result<Vec<BodyValue<'_>>, UnreadableBodyError> {
        let Ok(content @ [_, ..]) = self.content() else {
            return Ok(Vec::new());
        };
        let Ok(parsed) = self.parse(selector.format(), content) else {
            return Ok(Vec::new());
        };
        let values = parsed.evaluator(content).select(selector.steps())?;
        let is_also_a_form = match selector.format() {
            BodyFormat::Form => !values.is_empty() && parsed.is_mislabelled_document(content),
            BodyFormat::Json | BodyFormat::Xml => {
                parsed.media_kind.is_form() && self.has_matching_form_field(selector, parsed, content)
            }
        };
        if is_also_a_form {
            return Err(UnreadableBodyError::new(ALSO_A_FORM));
        }
        Ok(values)
    }

    /// Whether a store that trusts `Content-Type` would find a form field with the selector's first or last name.
    fn has_matching_form_field(
        &self,
        selector: &BodySelector,
        document: &ParsedBody,
        content: &[u8],
    ) -> bool {
        let Ok(form) = self.parse(BodyFormat::Form, content) else {
            // A store may find fields in a form that we refuse, but not in the bytes of UTF-16.
            return match document.media_kind {
                MediaKind::Multipart => multipart::may_have_parts(content),
                MediaKind::UrlEncoded | MediaKind::Other => document.transcoded.is_none(),
            };
        };
        let evaluator = form.evaluator(content);
        let has_field =
            |name| evaluator.select(&[SelectorStep::Field(FormFieldName::literal(name))]) != Ok(Vec::new());
        let mut names = selector.steps().iter().filter_map(SelectorStep::name);
        names.next().is_some_and(has_field) || names.next_back().is_some_and(has_field)
    }

    /// The bytes without their `Content-Encoding`.
    fn content(&self) -> Result<&[u8], &UnreadableBodyError> {
        let inflate = || coding::inflate(self.bytes, self.fields, self.bytes_max);
        let inflated = self.inflated.get_or_init(inflate).as_ref()?;
        Ok(inflated.as_deref().unwrap_or(self.bytes))
    }

    fn parse(&self, format: BodyFormat, content: &[u8]) -> Result<&ParsedBody, &UnreadableBodyError> {
        let read = || ParsedBody::new(format, content, self.fields);
        self.parsed[format as usize].get_or_init(read).as_ref()
    }
}

impl BodySelector {
    /// The values of a form's selector in the query of a URL.
    pub fn in_query<'q>(
        &self,
        query: &'q str,
        plus_is_space: bool,
    ) -> Result<Vec<BodyValue<'q>>, UnreadableBodyError> {
        let tree = form::read(query.as_bytes(), Charset::Utf8, plus_is_space)?;
        SelectorEvaluator::new(&tree, query.as_bytes()).select(self.steps())
    }
}

impl ParsedBody {
    fn new(
        format: BodyFormat,
        content: &[u8],
        fields: &[Header<'_>],
    ) -> Result<ParsedBody, UnreadableBodyError> {
        let content_type = ContentType::of(fields)?;
        let label = content_type.charset()?.map(CharsetLabel::named).transpose()?;
        let transcoded = match format {
            BodyFormat::Json | BodyFormat::Xml => charset::transcode_utf16(content, label)?,
            BodyFormat::Form => None,
        };
        let source = transcoded.as_deref().unwrap_or(content);
        let bom = match transcoded {
            Some(_) => Some(CharsetLabel::Utf16),
            None => CharsetLabel::of_bom(content),
        };
        let tree = match format {
            BodyFormat::Json => json::read(source, Charset::of(source, &[bom, label])?)?,
            BodyFormat::Xml => xml::read(source, Charset::of(source, &[bom, label, xml::label(source)?])?)?,
            BodyFormat::Form => read_form(source, &content_type, [bom, label])?,
        };
        Ok(ParsedBody {
            tree,
            transcoded,
            media_kind: content_type.kind(),
        })
    }

    fn evaluator<'b>(&'b self, content: &'b [u8]) -> SelectorEvaluator<'b, 'b> {
        SelectorEvaluator::new(&self.tree, self.transcoded.as_deref().unwrap_or(content))
    }

    /// Whether the body is JSON or XML, but has a form's `Content-Type`. Many clients send that type for every body.
    fn is_mislabelled_document(&self, content: &[u8]) -> bool {
        self.media_kind == MediaKind::UrlEncoded && form::begins_like_a_document(content)
    }
}

fn read_form(
    source: &[u8],
    content_type: &ContentType<'_>,
    labels: [Option<CharsetLabel>; 2],
) -> Result<BodyTree, UnreadableBodyError> {
    let charset = || Charset::of_form(source, &labels);
    match content_type.kind() {
        MediaKind::UrlEncoded => form::read(source, charset()?, true),
        MediaKind::Multipart => multipart::read(source, content_type.boundary()?, charset()?),
        MediaKind::Other => Err(UnreadableBodyError::about(
            "the body is not labelled as a form, but as",
            content_type.media_type(),
        )),
    }
}

const ALSO_A_FORM: &str = "the body is JSON or XML, but a store that reads it as a form finds this field too; \
                           send the right Content-Type";
