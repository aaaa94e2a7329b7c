//! Measures how long it takes to judge a request: to find its rule, its resource and its token. The gate does
//! this for every request. It also measures the readers of bodies, which only a rule with an id in the body needs.

use std::hint::black_box;
use std::io::Write;

use criterion::{Criterion, criterion_group, criterion_main};
use fencegate::internals::decide::rules::verdict::Verdict;
use fencegate::internals::decide::rules::{ClientIdentity, HttpRuleInput, RequestContent, RuleScratch};
use fencegate::internals::protocols;
use fencegate::internals::protocols::http::HttpSettings;
use flate2::Compression;
use flate2::write::GzEncoder;
use httparse::Header;

use fencegate::internals::wire::body::{BodyFormat, BodySelector, LazyBody};

const CONFIG: &str = r#"
store: { kind: memory }
listeners:
  - name: store
    bind: "127.0.0.1:8080"
    protocol: http
    upstream: { url: "http://127.0.0.1:9000" }
    rules:
      - name: locks
        match: { path: "/locks/{*name}" }
        resource: "lock/{name}"
        token: { header: Fencing-Token }
      - name: bucket
        match: { path: "/{bucket}/{*key}", methods: [PUT, DELETE] }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
"#;

fn judge(c: &mut Criterion) {
    let (config, _warnings) =
        protocols::parse("bench.yaml", CONFIG, &|_| None).expect("the text above is valid");
    let settings = config.listeners[0]
        .settings
        .as_any()
        .downcast_ref::<HttpSettings>();
    let rules = &settings.unwrap().rules;
    let field = |name, value: &'static str| Header {
        name,
        value: value.as_bytes(),
    };
    let fields = [
        field("Host", "store.test"),
        field("User-Agent", "bench/1"),
        field("Content-Type", "application/octet-stream"),
        field(
            "Authorization",
            "AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=host, Signature=0",
        ),
        field("X-Amz-Date", "20260101T000000Z"),
        field("X-Amz-Content-Sha256", "UNSIGNED-PAYLOAD"),
        field("Fencing-Token", "34"),
        field("Content-Length", "1024"),
    ];
    let mut scratch = RuleScratch::default();
    for (name, method, target) in [
        (
            "a write that the second rule takes",
            "PUT",
            "/orders/2026/11/29/0001.json",
        ),
        ("a write with percent-encoding", "PUT", "/orders/a%20b%2Cc"),
        ("a read without a token", "GET", "/orders/2026/11/29/0001.json"),
    ] {
        let fields = if method == "GET" {
            &fields[..6]
        } else {
            &fields[..]
        };
        let request = HttpRuleInput {
            method,
            target,
            host: "store.test",
            fields,
            from: ClientIdentity {
                ip: std::net::Ipv4Addr::LOCALHOST.into(),
                cert: None,
            },
        };
        rules.extract(&request, RequestContent::Unread, &mut scratch);
        assert!(!matches!(scratch.claims.verdict(), Verdict::Refuse(_)));
        c.bench_function(&format!("judge/{name}"), |b| {
            b.iter(|| {
                rules.extract(black_box(&request), RequestContent::Unread, &mut scratch);
                black_box(scratch.claims.verdict())
            });
        });
    }
}

fn read_json(c: &mut Criterion) {
    let fields = [("Content-Type", "application/json")];
    let members: String = order()
        .map(|(name, value)| format!(r#""{name}":"{value}","#))
        .collect();
    let json = format!(r#"{{{members}"id":7}}"#);
    let mut measure = |name, fields: &[_], bytes: &[u8], selectors: &[&str]| {
        measure_reader(c, name, fields, bytes, BodyFormat::Json, selectors);
    };
    measure("JSON of 1 KiB", &fields, json.as_bytes(), &["$.id"]);
    measure(
        "JSON of 1 KiB, 50 selectors",
        &fields,
        json.as_bytes(),
        &["$.id"; 50],
    );
    measure("JSON of 1 KiB without a type", &[], json.as_bytes(), &["$.id"]);
    let batch = format!("[{}]", vec![json.as_str(); 1000].join(","));
    measure(
        "JSON with 1000 orders of 1 KiB",
        &fields,
        batch.as_bytes(),
        &["$[*].id"],
    );
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(json.as_bytes()).unwrap();
    let fields = [fields[0], ("Content-Encoding", "gzip")];
    measure(
        "JSON of 1 KiB in gzip",
        &fields,
        &gzip.finish().unwrap(),
        &["$.id"],
    );
}

fn read_xml(c: &mut Criterion) {
    let element = |(name, value)| format!("<{name}>{value}</{name}>");
    let elements: String = order().take(24).map(element).collect();
    let xml = format!("<order>{elements}<id>7</id></order>");
    let fields = [("Content-Type", "text/xml")];
    measure_reader(
        c,
        "XML of 1 KiB",
        &fields,
        xml.as_bytes(),
        BodyFormat::Xml,
        &["//id"],
    );
}

fn read_forms(c: &mut Criterion) {
    let pairs: String = order().map(|(name, value)| format!("{name}={value}&")).collect();
    let form = format!("{pairs}id=7");
    measure_reader(
        c,
        "a form of 1 KiB",
        &[],
        form.as_bytes(),
        BodyFormat::Form,
        &["id"],
    );
    let part = |name| format!("--boundary\r\nContent-Disposition: form-data; name={name}\r\n\r\n");
    let file = part("file; filename=a") + &"x".repeat(1 << 20);
    let form = format!("{file}\r\n{}7\r\n--boundary--\r\n", part("id"));
    let fields = [("Content-Type", "multipart/form-data; boundary=boundary")];
    let name = "a form with a file of 1 MiB";
    measure_reader(c, name, &fields, form.as_bytes(), BodyFormat::Form, &["id"]);
}

/// The other fields of an order, with about 1 KiB in all.
fn order() -> impl Iterator<Item = (String, &'static str)> {
    (0..32).map(|number| (format!("field_{number:02}"), "an-ordinary-value-"))
}

/// Each round reads the body anew.
fn measure_reader(
    c: &mut Criterion,
    name: &str,
    fields: &[(&str, &str)],
    bytes: &[u8],
    format: BodyFormat,
    selectors: &[&str],
) {
    let fields: Vec<_> = fields
        .iter()
        .map(|(name, value)| Header {
            name,
            value: value.as_bytes(),
        })
        .collect();
    let selectors: Vec<_> = selectors
        .iter()
        .map(|text| BodySelector::parse(format, text).unwrap())
        .collect();
    c.bench_function(&format!("read/{name}"), |b| {
        b.iter(|| {
            let body = LazyBody::new(black_box(bytes), &fields, 1 << 20);
            for selector in &selectors {
                assert!(!black_box(body.select(selector)).unwrap().is_empty());
            }
        });
    });
}

criterion_group!(benches, judge, read_json, read_xml, read_forms);
criterion_main!(benches);
