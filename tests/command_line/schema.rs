//! The published JSON schema of the configuration: it accepts all examples, and rejects wrong keys and
//! values.
//!
//! The validator in this file knows only the few keywords that the schema uses, and fails on any other. A
//! crate for all keywords would bring two dozen more dependencies.

use std::cell::RefCell;
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use fencegate::internals::config::json_schema;
use fencegate::internals::protocols::PROTOCOLS;
use regex::Regex;
use saphyr_parser::{Event, Parser, ScalarStyle};
use serde_json::{Map, Value, json};

use crate::harness::pages;

#[test]
fn every_example_fits_the_schema() {
    let mut examples: Vec<(String, String)> = fs::read_dir(repository_path("config"))
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .filter(|path| path.extension().is_some_and(|kind| kind == "yaml"))
        .map(|path| (path.display().to_string(), fs::read_to_string(path).unwrap()))
        .collect();
    for (path, text) in pages::all() {
        let blocks = pages::blocks(&text)
            .into_iter()
            // The files of Kubernetes have their own schema.
            .filter(|block| block.language == "yaml" && !block.text.contains("apiVersion:"))
            .filter(|block| !has_only_keys_of_a_job(&block.text));
        examples.extend(blocks.map(|block| (path.clone(), block.text)));
    }
    assert!(examples.len() > 1);
    for (name, text) in examples {
        assert_eq!(problems(&text), [] as [String; 0], "{name}");
    }
}

fn has_only_keys_of_a_job(yaml: &str) -> bool {
    let reference = pages::page("docs/job-file.md");
    let is_key = |key: &String| reference.contains(&format!("\n| `{key}` |"));
    as_json(yaml)
        .as_object()
        .is_some_and(|map| map.keys().all(is_key))
}

#[test]
fn anchors_have_room_at_the_top() {
    assert_eq!(
        problems(&format!("x-any: {{ thing: [1] }}\n{SMALL}")),
        [] as [String; 0]
    );
}

#[test]
fn what_is_wrong_or_not_built_does_not_fit() {
    for (from, to) in [
        ("listeners:", "version: 3\nlisteners:"),
        ("memory", "disk"),
        ("kind: memory", "kind: memory, endpoints: a"),
        ("settle_after: 3s", "settle_after: 3"),
        ("settle_after: 3s", "settle_after: soon"),
        ("settle_after: 3s", "settle_afterr: 3s"),
        ("settle_after: 3s", "max_connections: 0"),
        ("settle_after: 3s", "max_connections: many"),
        ("settle_after: 3s", "tls: { ca_fil: a }"),
        ("http://", "ftp://"),
        ("\"127.0.0.1:8080\"", "8080"),
        ("name: store", "name: store\n    protocol: redis"),
        ("name: store", "name: store\n    upgrades: maybe"),
        ("name: store", "name: store\n    forwarded: maybe"),
        (
            "name: store",
            "name: store\n    limits: { max_header_bytes: 64kb }",
        ),
        ("path: \"/{b}/{*k}\"", "path: \"/{b}/{*k}\", keys: \"a\""),
        ("path: \"/{b}/{*k}\"", "path: \"/{b}/{*k}\", methods: [\"*\"]"),
        ("path: \"/{b}/{*k}\"", "path: \"/{b}/{*k}\", methods: []"),
        ("path: \"/{b}/{*k}\"", "path: \"/{b}/{*k}\", methods: PUT"),
        ("resource:", "action: perhaps\n        resource:"),
        ("listeners:", "admin: { tls: { cert_file: a } }\nlisteners:"),
        ("resource:", "allow: { cidr: [everywhere] }\n        resource:"),
        ("name: store", "name: store\n    protocol: tcp"),
    ] {
        assert!(!problems(&small_with(from, to)).is_empty(), "{from} -> {to}");
    }
}

#[test]
fn a_variable_may_stand_wherever_a_value_may() {
    for (from, to) in [
        ("settle_after: 3s", "settle_after: \"${SETTLE}\""),
        ("settle_after: 3s", "max_connections: \"${N:-7}\""),
        ("settle_after: 3s", "commit_point: \"${POINT}\""),
        ("\"127.0.0.1:8080\"", "\"${BIND}\""),
        ("\"127.0.0.1:8080\"", "\"127.0.0.1:${PORT}\""),
        ("name: store", "name: store\n    forwarded: \"${FORWARDED}\""),
    ] {
        assert_eq!(
            problems(&small_with(from, to)),
            [] as [String; 0],
            "{from} -> {to}"
        );
    }
}

#[test]
fn every_key_says_what_it_means() {
    fn look(schema: &Value, path: &str) {
        for (name, below) in schema["properties"].as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            assert!(below["description"].is_string(), "{path}");
            look(below, &path);
            look(&below["items"], &path);
        }
    }
    let schema = schema();
    let listeners = schema["properties"]["listeners"]["items"]["anyOf"]
        .as_array()
        .unwrap();
    assert!(listeners.len() > 1);
    for listener in listeners {
        assert!(listener["properties"]["rules"].is_object());
        look(listener, "");
    }
    look(schema, "");
}

// ---- helpers

const SMALL: &str = r#"store: { kind: memory }
listeners:
  - name: store
    bind: "127.0.0.1:8080"
    upstream: { url: "http://127.0.0.1:9000", settle_after: 3s }
    rules:
      - name: bucket
        match: { path: "/{b}/{*k}" }
        resource: "bucket/{b}"
        token: { header: Fencing-Token, max_step: 1000 }
"#;

fn small_with(from: &str, to: &str) -> String {
    assert!(SMALL.contains(from), "{from}");
    SMALL.replacen(from, to, 1)
}

/// Another test checks that `config/fencegate.schema.json` has this text.
fn schema() -> &'static Value {
    static SCHEMA: LazyLock<Value> = LazyLock::new(|| serde_json::from_str(&json_schema(PROTOCOLS)).unwrap());
    &SCHEMA
}

/// Each pattern is compiled once, because the tests validate many texts.
fn matches(pattern: &str, text: &str) -> bool {
    thread_local!(static KNOWN: RefCell<HashMap<String, Regex>> = RefCell::default());
    KNOWN.with_borrow_mut(|known| {
        let regex = known
            .entry(pattern.into())
            .or_insert_with(|| Regex::new(pattern).unwrap());
        regex.is_match(text)
    })
}

pub fn problems(yaml: &str) -> Vec<String> {
    let mut found = Vec::new();
    validate(schema(), &as_json(yaml), "", &mut found);
    found
}

fn repository_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Validates `value`. It supports the part of JSON Schema 2020-12 that the schema uses. `path` is the path to
/// the value, for messages.
fn validate(schema: &Value, value: &Value, path: &str, found: &mut Vec<String>) {
    for (keyword, expected) in schema.as_object().unwrap() {
        let fits = match keyword.as_str() {
            "$schema" | "title" | "description" | "default" => true,
            "type" => match expected.as_array() {
                Some(types) => types.iter().any(|one| is_of_type(value, one)),
                None => is_of_type(value, expected),
            },
            "enum" => expected.as_array().unwrap().contains(value),
            "minLength" => value
                .as_str()
                .is_none_or(|text| text.len() as u64 >= expected.as_u64().unwrap()),
            "minItems" => value
                .as_array()
                .is_none_or(|list| list.len() as u64 >= expected.as_u64().unwrap()),
            "minimum" => value
                .as_i64()
                .is_none_or(|number| number >= expected.as_i64().unwrap()),
            "maximum" => value
                .as_i64()
                .is_none_or(|number| number <= expected.as_i64().unwrap()),
            "pattern" => value
                .as_str()
                .is_none_or(|text| matches(expected.as_str().unwrap(), text)),
            "required" => {
                let there = |key: &Value| value.get(key.as_str().unwrap()).is_some();
                !value.is_object() || expected.as_array().unwrap().iter().all(there)
            }
            "anyOf" => expected.as_array().unwrap().iter().any(|one| {
                let mut found = Vec::new();
                validate(one, value, path, &mut found);
                found.is_empty()
            }),
            "items" => {
                for (index, item) in value.as_array().into_iter().flatten().enumerate() {
                    validate(expected, item, &format!("{path}[{index}]"), found);
                }
                true
            }
            "properties" => {
                for (key, below) in value.as_object().into_iter().flatten() {
                    if let Some(schema) = expected.get(key) {
                        validate(schema, below, &format!("{path}.{key}"), found);
                    }
                }
                true
            }
            "patternProperties" => {
                assert_eq!(*expected, json!({ "^x-": {} }));
                true
            }
            "minProperties" => value
                .as_object()
                .is_none_or(|map| map.len() as u64 >= expected.as_u64().unwrap()),
            "additionalProperties" if expected.is_object() => {
                assert!(
                    schema.get("properties").is_none(),
                    "such a map has keys of the user only"
                );
                for (key, below) in value.as_object().into_iter().flatten() {
                    validate(expected, below, &format!("{path}.{key}"), found);
                }
                true
            }
            "additionalProperties" => {
                assert_eq!(*expected, json!(false));
                let known = |key: &String| {
                    schema["properties"].get(key).is_some()
                        || (schema.get("patternProperties").is_some() && key.starts_with("x-"))
                };
                value.as_object().is_none_or(|map| map.keys().all(known))
            }
            other => panic!("the keyword {other} is not checked"),
        };
        if !fits {
            found.push(format!("{path}: {value} does not fit {keyword} {expected}"));
        }
    }
}

fn is_of_type(value: &Value, kind: &Value) -> bool {
    match kind.as_str().unwrap() {
        "object" => value.is_object(),
        "array" => value.is_array(),
        "string" => value.is_string(),
        "boolean" => value.is_boolean(),
        "number" => value.is_number(),
        "integer" => value.is_u64() || value.is_i64(),
        other => panic!("the type {other} is not checked"),
    }
}

/// Reads YAML as an editor does: the core schema gives plain scalars their type.
fn as_json(yaml: &str) -> Value {
    let mut yaml = Yaml {
        events: Parser::new_from_str(yaml).map(|event| event.unwrap().0),
        anchors: HashMap::new(),
    };
    loop {
        match yaml.events.next().unwrap() {
            Event::StreamStart | Event::DocumentStart(_) => {}
            event => return yaml.node(event),
        }
    }
}

struct Yaml<I> {
    events: I,
    anchors: HashMap<usize, Value>,
}

impl<'t, I: Iterator<Item = Event<'t>>> Yaml<I> {
    fn node(&mut self, event: Event<'t>) -> Value {
        let (anchor, value) = match event {
            Event::Scalar(text, ScalarStyle::Plain, anchor, _) => (anchor, plain(&text)),
            Event::Scalar(text, _, anchor, _) => (anchor, Value::String(text.into_owned())),
            Event::SequenceStart(anchor, _) => (anchor, self.list()),
            Event::MappingStart(anchor, _) => (anchor, self.map()),
            Event::Alias(anchor) => return self.anchors[&anchor].clone(),
            other => panic!("unexpected {other:?}"),
        };
        // 0 means that the node has no anchor. It is stored all the same, because no alias refers to it.
        self.anchors.insert(anchor, value.clone());
        value
    }

    fn list(&mut self) -> Value {
        let mut items = Vec::new();
        loop {
            match self.events.next().unwrap() {
                Event::SequenceEnd => return Value::Array(items),
                event => items.push(self.node(event)),
            }
        }
    }

    fn map(&mut self) -> Value {
        let mut map = Map::new();
        loop {
            match self.events.next().unwrap() {
                Event::MappingEnd => return Value::Object(map),
                Event::Scalar(key, ..) => {
                    let event = self.events.next().unwrap();
                    map.insert(key.into_owned(), self.node(event));
                }
                other => panic!("{other:?} as a key"),
            }
        }
    }
}

fn plain(text: &str) -> Value {
    match (text, text.parse::<u64>()) {
        ("true", _) => true.into(),
        ("false", _) => false.into(),
        ("" | "~" | "null", _) => Value::Null,
        (_, Ok(number)) => number.into(),
        (_, Err(_)) => text.into(),
    }
}
