//! S3: a body that the gate accepts has the same keys for a store that only looks for `<Key>`. A write that the
//! gate accepts is fenced by the table in which a store would put it, with the token of that table's lock.

use std::sync::LazyLock;

use fencegate::internals::gate::{ExplainQuery, GateConfig};
use fencegate::internals::protocols;
use fencegate::internals::wire::delete_objects;

const CONFIG: &str = r#"
locks: [{ name: tables, lock: "tables/{table}", resource: "table/{table}" }]
listeners:
  - name: lake
    bind: "127.0.0.1:8080"
    s3: { domains: [s3.test] }
    upstream: { url: "http://127.0.0.1:9000" }
    unmatched: { writes: pass }
    rules: [{ name: table, match: { path: "/lake/{table}/{*key}" }, resource: "table/{table}", token: { header: Fencing-Token } }]
"#;

/// The input is the body of a `DeleteObjects`, or `METHOD HOST TARGET` with a header field on each further line.
pub fn check(data: &[u8]) {
    let keys = delete_objects::keys(data);
    let Ok(text) = std::str::from_utf8(data) else {
        return assert!(keys.is_err());
    };
    match keys {
        Ok(keys) => assert_eq!(keys, keys_by_search(text)),
        Err(_) => _ = check_request(text),
    }
}

fn keys_by_search(text: &str) -> Vec<String> {
    let keys = text.split("<Key").skip(1).map(|rest| {
        let (_, rest) = rest.split_once('>').unwrap();
        let mut parts = rest.split_once("</Key").unwrap().0.split('&');
        let first = parts.next().unwrap().to_owned();
        parts.fold(first, |key, part| {
            let (name, rest) = part.split_once(';').unwrap();
            format!("{key}{}{rest}", character(name))
        })
    });
    keys.collect()
}

fn character(name: &str) -> char {
    let named = [
        ("lt", '<'),
        ("gt", '>'),
        ("amp", '&'),
        ("quot", '"'),
        ("apos", '\''),
    ];
    if let Some((_, character)) = named.into_iter().find(|(known, _)| *known == name) {
        return character;
    }
    let number = match name.strip_prefix("#x") {
        Some(hex) => u32::from_str_radix(hex, 16),
        None => name.strip_prefix('#').unwrap().parse(),
    };
    char::from_u32(number.unwrap()).unwrap()
}

fn check_request(text: &str) -> Option<()> {
    static GATE: LazyLock<GateConfig> =
        LazyLock::new(|| protocols::parse("gate.yaml", CONFIG, &|_| None).unwrap().0);
    let mut lines = text.split('\n');
    let (method, rest) = lines.next()?.split_once(' ')?;
    let (host, target) = rest.split_once(' ')?;
    let mut fields: Vec<String> = lines.map(str::to_owned).collect();
    fields.push(format!("Host: {host}"));
    let asked = ExplainQuery {
        words: vec![method.to_owned(), target.to_owned()],
        resource: None,
        token: None,
        fields,
        body: None,
        from: [127, 0, 0, 1].into(),
    };
    let one = &GATE.listeners[0];
    let said = one.settings.explain(&one.listener, &asked).ok()?;
    if !["PUT", "POST", "DELETE"].contains(&method)
        || !target.starts_with('/')
        || said.contains("\ndecision  refused")
    {
        return None;
    }
    let path = path_in_store(host.trim(), target);
    let ["lake", table, _, ..] = path.iter().map(String::as_str).collect::<Vec<_>>()[..] else {
        return None;
    };
    assert!(
        said.contains(&format!("\nresource  table/{table}\n")),
        "{path:?}: {said}"
    );
    let names_of = |field: &str| {
        let values = asked.fields.iter().filter_map(|line| line.split_once(':'));
        let mut values = values.filter(|(name, _)| name.eq_ignore_ascii_case(field));
        values.next().map(|(_, value)| decoded(value))
    };
    let named: Vec<String> = ["fencing-lock", "fencing-tokens"]
        .into_iter()
        .filter_map(names_of)
        .collect();
    let own = format!("tables/{table}");
    assert!(
        named.is_empty() || named.iter().any(|names| names.contains(&own)),
        "{said}"
    );
    Some(())
}

/// The bucket and the segments of the key, for a store that keeps objects as files.
fn path_in_store(host: &str, target: &str) -> Vec<String> {
    let bucket = host
        .split(':')
        .next()
        .and_then(|name| name.strip_suffix(".s3.test"));
    let mut path: Vec<String> = bucket.map(str::to_owned).into_iter().collect();
    for segment in decoded(target.split('?').next().unwrap()).split(['/', '\\']) {
        match segment {
            "" | "." => {}
            ".." => _ = path.pop(),
            name => path.push(name.to_owned()),
        }
    }
    path
}

fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        match part.get(..2).and_then(|hex| u8::from_str_radix(hex, 16).ok()) {
            Some(byte) => bytes.extend([&[byte], &part.as_bytes()[2..]].concat()),
            None => bytes.extend([b"%", part.as_bytes()].concat()),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
