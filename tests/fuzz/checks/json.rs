//! The input is a body in JSON. The gate must take the same bodies as serde_json, and find the same values in them.

use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value as Json};

use super::selection::{BodyFormat, BodyValue, DEPTH_MAX, body, check_other_uses, content_type, select};

const LABEL: &[u8] = b"application/json";
/// Each selector, and the same path as JSON Pointers with a `*` between them.
const SELECTORS: [(&str, &str); 7] = [
    ("$", ""),
    ("$.id", "/id"),
    ("$.order.sku", "/order/sku"),
    ("$[1]", "/1"),
    ("$[*]", "*"),
    ("$.orders[*].id", "/orders*/id"),
    ("$[*].ids[*]", "*/ids*"),
];

pub fn check(data: &[u8]) {
    check_other_uses(data, LABEL, BodyFormat::Json, "$.id");
    if data.starts_with(b"\xff\xfe") || data.starts_with(b"\xfe\xff") || data.is_empty() {
        return;
    }
    let fields = [content_type(LABEL)];
    let body = body(data, &fields);
    let text = data.strip_prefix(b"\xef\xbb\xbf").unwrap_or(data);
    let may_be_too_deep = text.iter().filter(|byte| b"[{".contains(byte)).count() > DEPTH_MAX;
    let is_read = body.read_as(BodyFormat::Json).is_ok();
    assert!(is_read == is_json_lines(text) || !is_read && may_be_too_deep);
    // `Json` can't hold a huge number or a lone surrogate.
    let documents: Result<Vec<Json>, _> = Deserializer::from_slice(text).into_iter().collect();
    for (selector, path) in SELECTORS {
        if let (Some(values), Ok(documents)) = (select(&body, BodyFormat::Json, selector), &documents) {
            let found: Vec<Json> = values.iter().filter_map(as_json).collect();
            let expected: Vec<Json> = documents.iter().flat_map(|json| follow(json, path)).collect();
            assert_eq!(found, expected, "{selector}");
        }
    }
}

fn is_json_lines(text: &[u8]) -> bool {
    let mut documents = Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    while let Some(Ok(_)) = documents.next() {
        let rest = &text[documents.byte_offset()..];
        let space = rest.iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        if space == rest.len() || !rest[..space].contains(&b'\n') {
            return space == rest.len();
        }
    }
    false
}

/// An empty list stands for each nested value.
fn follow(json: &Json, path: &str) -> Vec<Json> {
    let Some((pointer, rest)) = path.split_once('*') else {
        return match json.pointer(path) {
            Some(Json::Array(_) | Json::Object(_)) => vec![Json::Array(Vec::new())],
            scalar => Vec::from_iter(scalar.cloned()),
        };
    };
    let items = json
        .pointer(pointer)
        .and_then(Json::as_array)
        .into_iter()
        .flatten();
    items.flat_map(|item| follow(item, rest)).collect()
}

fn as_json(value: &BodyValue<'_>) -> Option<Json> {
    Some(match value {
        BodyValue::Text(text) => Json::from(&**text),
        BodyValue::Number(number) => serde_json::from_str(number).unwrap(),
        BodyValue::Bool(value) => Json::Bool(*value),
        BodyValue::Null => Json::Null,
        BodyValue::Nested => Json::Array(Vec::new()),
        BodyValue::Absent => return None,
    })
}
