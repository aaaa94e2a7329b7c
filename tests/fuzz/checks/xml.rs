//! The input is a body in XML. A second, simple reading counts its elements, and selectors with the same meaning must
//! agree. The input is also written as the text of an element, in many spellings, and must come back.

use super::Draw;
use super::selection::{BodyFormat, BodyValue, LazyBody, body, check_other_uses, content_type, select};

const LABEL: &[u8] = b"text/xml";

pub fn check(data: &[u8]) {
    check_other_uses(data, LABEL, BodyFormat::Xml, "//id");
    let fields = [content_type(LABEL)];
    let body = body(data, &fields);
    check_selectors(&body);
    if let (Some(elements), false) = (select(&body, BodyFormat::Xml, "//*"), data.contains(&0)) {
        assert_eq!(elements.len(), count_start_tags(data));
    }
    check_written(&String::from_utf8_lossy(data), &mut Draw::of(data));
}

fn check_selectors(body: &LazyBody<'_>) {
    let values = |text| select(body, BodyFormat::Xml, text);
    assert_eq!(values("//*//id"), values("/*//id"));
    assert_eq!(values("//*//@id"), values("//@id"));
    for (with_gaps, without) in [("//*/id", "/*//id"), ("//*/@id", "//@id")] {
        let mut found = values(with_gaps);
        if let Some(found) = &mut found {
            found.retain(|value| *value != BodyValue::Absent);
        }
        assert_eq!(found, values(without));
    }
}

/// The body is well-formed.
fn count_start_tags(mut rest: &[u8]) -> usize {
    let mut count = 0;
    while let Some(at) = rest.iter().position(|byte| *byte == b'<') {
        rest = &rest[at + 1..];
        let kinds = [("!--", "-->"), ("![CDATA[", "]]>"), ("?", "?>"), ("/", ">")];
        match kinds.iter().find(|(start, _)| rest.starts_with(start.as_bytes())) {
            Some((start, end)) => {
                rest = &rest[start.len()..];
                rest = &rest[memchr::memmem::find(rest, end.as_bytes()).unwrap()..];
            }
            None => count += 1,
        }
    }
    count
}

fn check_written(input: &str, draw: &mut Draw) {
    let text: String = input
        .chars()
        .filter(|character| *character >= ' ')
        .take(40)
        .collect();
    let written: String = text.chars().map(|character| spell(character, draw)).collect();
    let document = format!("\u{feff}<a xmlns:x='y'><x:id>\n{written} </x:id></a>");
    let bytes = match draw.below(3) {
        0 => document.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        1 => document.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        _ => document.into_bytes(),
    };
    let fields = [content_type(LABEL)];
    let expected = BodyValue::Text(text.trim_ascii().into());
    assert_eq!(
        select(&body(&bytes, &fields), BodyFormat::Xml, "/a/id"),
        Some(vec![expected])
    );
}

fn spell(character: char, draw: &mut Draw) -> String {
    let number = u32::from(character);
    match draw.below(8) {
        0 => format!("<![CDATA[{character}]]>"),
        1 => format!("<!-- <id>9</id> -->&#x{number:x};"),
        2.. if !"<>&".contains(character) => character.to_string(),
        _ => format!("&#{number};"),
    }
}
