//! The input is a form in the encoding of a query. Each value that a simple store finds must be among the gate's
//! values, whether or not that store also splits at a semicolon.

use percent_encoding::percent_decode;

use super::selection::{BodyFormat, BodySelector, body, check_other_uses, content_type, includes, select};

const LABEL: &[u8] = b"application/x-www-form-urlencoded";
/// Each selector, and names that stores take for it.
const SELECTORS: [(&str, &[&str]); 3] = [
    ("id", &["id", "id[]", "id[0]", "[id]", " id", "ID"]),
    ("order_id", &["order_id", "order.id", "order id", "order[id"]),
    ("o[][id]", &["o[][id]", "o[1][id]", "o[0].id", "o[a][id]"]),
];

pub fn check(data: &[u8]) {
    check_other_uses(data, LABEL, BodyFormat::Form, "id");
    let fields = [content_type(LABEL)];
    let body = body(data, &fields);
    for (selector, names) in SELECTORS {
        let Some(values) = select(&body, BodyFormat::Form, selector) else {
            continue;
        };
        assert!(includes(&values, &simply_read(data, b"&", names)), "{selector}");
        assert!(includes(&values, &simply_read(data, b"&;", names)), "{selector}");
        if let Ok(query) = str::from_utf8(data) {
            let selector = BodySelector::parse(BodyFormat::Form, selector).unwrap();
            assert_eq!(selector.in_query(query, true), Ok(values));
        }
    }
    if select(&body, BodyFormat::Json, "$.id").is_some() || select(&body, BodyFormat::Xml, "//id").is_some() {
        assert!(data.contains(&0) || simply_read(data, b"&", &["id"]).is_empty());
    }
}

fn simply_read(form: &[u8], separators: &[u8], names: &[&str]) -> Vec<Vec<u8>> {
    let spaced: Vec<u8> = form
        .iter()
        .map(|&byte| if byte == b'+' { b' ' } else { byte })
        .collect();
    let value = |pair: &[u8]| {
        let halves = pair.splitn(2, |byte| *byte == b'=');
        let mut decoded = halves.map(|half| percent_decode(half).collect::<Vec<u8>>());
        let name = decoded.next()?;
        let is_wanted = names.iter().any(|wanted| wanted.as_bytes() == name);
        is_wanted.then(|| decoded.next().unwrap_or_default())
    };
    spaced
        .split(|byte| separators.contains(byte))
        .filter_map(value)
        .collect()
}
