//! Reads the keys in the XML body of S3's `DeleteObjects`. The request deletes up to 1,000 objects that its path
//! doesn't name, and each of them has to be fenced.
//!
//! Stores read this XML with all kinds of parsers. So only the plain form that SDKs write is accepted: UTF-8,
//! the known elements in their places, one `Key` in each `Object`, and no comment, CDATA, DTD or prefix.

use quick_xml::Reader;
use quick_xml::escape::resolve_xml_entity;
use quick_xml::events::{BytesDecl, BytesRef, BytesStart, Event};

use super::MalformedError;

/// The largest body. It has room for the maximum number of keys of the maximum length.
pub(crate) const BODY_BYTES_MAX: usize = 2 << 20;
/// S3 accepts no more keys in one request.
const KEYS_MAX: usize = 1000;
const KEY_BYTES_MAX: usize = 1024;

/// The element whose content is being read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DeleteXmlState {
    /// Before the root.
    Prolog,
    Delete,
    Quiet,
    Object {
        has_key: bool,
    },
    Key,
    /// Another element of an object.
    Detail {
        has_key: bool,
    },
    /// After the root.
    Epilog,
}

/// Reads the keys, in order. There is at least one, and none is empty.
///
/// # Errors
/// The body is not XML, or a store could find other keys in it.
pub fn keys(body: &[u8]) -> Result<Vec<String>, MalformedError> {
    let text = std::str::from_utf8(body).map_err(|_| NOT_UTF8)?;
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut state = DeleteXmlState::Prolog;
    let mut keys = Vec::new();
    let mut key = String::new();
    let mut detail = String::new();
    loop {
        let is_first = reader.buffer_position() == 0;
        match (reader.read_event().map_err(|_| NOT_XML)?, state) {
            (Event::Decl(declaration), _) if is_first => check_declaration(&declaration)?,
            (Event::Start(element), _) => state = state.enter(&element)?,
            (Event::Text(text), DeleteXmlState::Key) => key += &text,
            (Event::GeneralRef(reference), DeleteXmlState::Key) => key.push(resolve(&reference)?),
            (Event::GeneralRef(reference), DeleteXmlState::Detail { .. }) => {
                detail.push(resolve(&reference)?)
            }
            (Event::Text(text), DeleteXmlState::Detail { .. }) => detail += &text,
            (Event::End(_), DeleteXmlState::Detail { .. }) => {
                // SeaweedFS makes a path of a version's ID.
                if std::mem::take(&mut detail)
                    .split(['/', '\\'])
                    .any(|part| part.trim() == "..")
                {
                    return Err(INVALID_VERSION_ID);
                }
                state = state.leave()?;
            }
            (Event::Text(_), DeleteXmlState::Quiet) => {}
            (Event::Text(text), _) if text.trim_ascii().is_empty() => {}
            (Event::End(_), DeleteXmlState::Key) if !(1..=KEY_BYTES_MAX).contains(&key.len()) => {
                return Err(NEEDS_ONE_KEY);
            }
            (Event::End(_), DeleteXmlState::Key) if keys.len() == KEYS_MAX => return Err(WRONG_KEY_COUNT),
            (Event::End(_), DeleteXmlState::Key) => {
                keys.push(std::mem::take(&mut key));
                state = DeleteXmlState::Object { has_key: true };
            }
            (Event::End(_), _) => state = state.leave()?,
            (Event::Eof, DeleteXmlState::Epilog) if keys.is_empty() => return Err(WRONG_KEY_COUNT),
            (Event::Eof, DeleteXmlState::Epilog) => return Ok(keys),
            (Event::Eof, _) => return Err(NOT_XML),
            _ => return Err(NOT_PLAIN),
        }
    }
}

impl DeleteXmlState {
    fn enter(self, element: &BytesStart<'_>) -> Result<DeleteXmlState, MalformedError> {
        for attribute in element.attributes() {
            let attribute = attribute.map_err(|_| NOT_XML)?;
            let is_namespace = attribute.key.as_namespace_binding().is_some();
            if !is_namespace || attribute.value.contains(['<', '>', '&']) {
                return Err(NOT_PLAIN);
            }
        }
        match (self, element.name().as_ref()) {
            (DeleteXmlState::Prolog, "Delete") => Ok(DeleteXmlState::Delete),
            (DeleteXmlState::Delete, "Quiet") => Ok(DeleteXmlState::Quiet),
            (DeleteXmlState::Delete, "Object") => Ok(DeleteXmlState::Object { has_key: false }),
            (DeleteXmlState::Object { has_key: false }, "Key") => Ok(DeleteXmlState::Key),
            (DeleteXmlState::Object { has_key: true }, "Key") => Err(NEEDS_ONE_KEY),
            (DeleteXmlState::Object { has_key }, "VersionId" | "ETag" | "LastModifiedTime" | "Size") => {
                Ok(DeleteXmlState::Detail { has_key })
            }
            _ => Err(NOT_PLAIN),
        }
    }

    fn leave(self) -> Result<DeleteXmlState, MalformedError> {
        match self {
            DeleteXmlState::Delete => Ok(DeleteXmlState::Epilog),
            DeleteXmlState::Quiet | DeleteXmlState::Object { has_key: true } => Ok(DeleteXmlState::Delete),
            DeleteXmlState::Detail { has_key } => Ok(DeleteXmlState::Object { has_key }),
            DeleteXmlState::Object { has_key: false } => Err(NEEDS_ONE_KEY),
            DeleteXmlState::Prolog | DeleteXmlState::Key | DeleteXmlState::Epilog => Err(NOT_XML),
        }
    }
}

fn check_declaration(declaration: &BytesDecl<'_>) -> Result<(), MalformedError> {
    // A store that searches for `<Key>` with a regular expression would also find it inside the declaration.
    if declaration.contains(['<', '>']) {
        return Err(NOT_PLAIN);
    }
    if !declaration.version().is_ok_and(|version| version == "1.0") {
        return Err(NOT_PLAIN);
    }
    match declaration.encoding() {
        None => Ok(()),
        Some(Ok(name)) if name.eq_ignore_ascii_case("utf-8") => Ok(()),
        Some(_) => Err(NOT_UTF8),
    }
}

fn resolve(reference: &BytesRef<'_>) -> Result<char, MalformedError> {
    let named = || resolve_xml_entity(reference)?.chars().next();
    let numbered = reference.resolve_char_ref().map_err(|_| NOT_XML)?;
    numbered.or_else(named).ok_or(NOT_XML)
}

const NOT_UTF8: MalformedError = MalformedError("the body of a DeleteObjects must be UTF-8");
const NOT_XML: MalformedError = MalformedError("the body of a DeleteObjects is not well-formed XML");
const NOT_PLAIN: MalformedError = MalformedError(
    "stores could find different keys in this DeleteObjects; send XML 1.0 with only the elements of S3, and without \
     comments, CDATA, attributes, prefixes and a DTD",
);
const NEEDS_ONE_KEY: MalformedError =
    MalformedError("each Object of a DeleteObjects needs exactly one Key of 1 to 1024 bytes");
const INVALID_VERSION_ID: MalformedError =
    MalformedError("a VersionId has a .. segment; send the ID that the store has given");
const WRONG_KEY_COUNT: MalformedError = MalformedError("a DeleteObjects needs 1 to 1000 keys");

#[cfg(test)]
mod tests {
    use super::keys;

    fn with(objects: &str) -> String {
        format!("<Delete>{objects}</Delete>")
    }

    #[test]
    fn the_forms_of_the_sdks_give_their_keys() {
        let pretty = "\u{feff}<?xml version=\"1.0\" encoding=\"utf-8\"?>\r\n\
            <Delete xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">\n  <Object>\n    <Key>t/a</Key>\n    \
            <VersionId/>\n  </Object>\n  <Object><ETag>&quot;1&quot;</ETag><Key> t&#x2F;&lt;&#34;é&amp;amp; </Key></Object>\n  \
            <Quiet>true</Quiet>\n</Delete>\n";
        assert_eq!(keys(pretty.as_bytes()).unwrap(), ["t/a", " t/<\"é&amp; "]);
        let most = with(&"<Object><Key>a</Key></Object>".repeat(1000));
        assert_eq!(keys(most.as_bytes()).unwrap().len(), 1000);
    }

    #[test]
    fn what_a_store_could_read_in_another_way_is_refused() {
        let one = "<Object><Key>a</Key></Object>";
        let objects = [
            "",
            "<Object/>",
            "<Object><Key/></Object>",
            "<Object><Key>a</Key><Key>b</Key></Object>",
            "<Object><Key>a<!-- -->b</Key></Object>",
            "<Object><Key>a<b>c</b></Key></Object>",
            "<Object><Key><![CDATA[a]]></Key></Object>",
            "<Object><Key>a<?x y?>b</Key></Object>",
            "<Object><Key>&nbsp;</Key></Object>",
            "<Object><Key>a&b</Key></Object>",
            "<Object><Key>&#0;</Key></Object>",
            "<Object><key>a</key></Object>",
            "<Object><Key>a</Key><x:Key xmlns:x='y'>b</x:Key></Object>",
            "<Object Key='b'><Key>a</Key></Object>",
            "<Object xmlns='<Key>b</Key>'><Key>a</Key></Object>",
            "<Object>b<Key>a</Key></Object>",
            "<Object><Key>a</Key><VersionId><Key>b</Key></VersionId></Object>",
            "<Object><Key>a</Object></Key>",
            "<Key>a</Key>",
            &one.repeat(1001),
            &one.replace('a', &"a".repeat(1025)),
            &"<Object>".repeat(100_000),
        ];
        let whole = with(one);
        let bodies = [
            String::new(),
            whole.repeat(2),
            format!("{whole}x"),
            format!("<Delete>{one}"),
            format!("<!DOCTYPE Delete [<!ENTITY a 'b'>]>{whole}"),
            format!("<?xml version='1.0' encoding='ISO-8859-1'?>{whole}"),
            format!("<?xml version='1.1'?>{whole}"),
            format!("<?xml version='1.0' <Key>b</Key> ?>{whole}"),
            format!("{whole}<?xml version='1.0'?>"),
        ];
        for body in objects.map(with).iter().chain(&bodies) {
            assert!(keys(body.as_bytes()).is_err(), "{body:.200}");
        }
        assert!(keys(b"<Delete><Object><Key>\xff</Key></Object></Delete>").is_err());
    }
}
