//! Ordinary spellings in a configuration give the same result as the clean ones, and the schema accepts them.
//! A text with two readings is refused with a hint.

use std::fs;
use std::process::Command;

use fencegate::internals::gate::GateConfig;
use fencegate::internals::{protocols, server};

use crate::harness::gate::{self, Conn, Setup, Stub, program, put};

const CLEAN: &str = r#"store: { kind: etcd, endpoints: ["http://127.0.0.1:2379"], owner_ttl: 60s }
admin: { bind: "127.0.0.1:9901" }
log: { level: info, file: /home/me/gate.log }
reload_on_change: true
drain_delay: 1s
locks:
  - { name: jobs, url: "etcd://127.0.0.1:2379", lock: "l/{b}", resource: "b/{b}", watch: false }
listeners:
  - name: störe
    bind: "0.0.0.0:8080"
    protocol: http
    upstream: { url: "unix:/home/me/s.sock", settle_after: 60s }
    limits: { max_header_bytes: 64KiB }
    rules:
      - { name: one, match: { path: "/{b}" }, resource: "b/{b}", token: { header: T }, mode: enforce }
  - name: queue
    bind: "127.0.0.1:8081"
    protocol: tcp
    upstream: { url: "tcp://127.0.0.1:7000" }
    rules:
      - { name: all, resource: q, token: { preface: true } }
"#;

fn parse(text: &str) -> Result<GateConfig, String> {
    let environment = |name: &str| (name == "HOME").then(|| "/home/me".to_owned());
    let loaded = protocols::parse("f", text, &environment);
    loaded
        .map(|(config, _)| config)
        .map_err(|problems| problems.to_string())
}

/// `CLEAN` with another value in `pair`, which is `KEY: VALUE`.
fn with(pair: &str, value: &str) -> String {
    assert!(CLEAN.contains(pair), "{pair}");
    let (key, _) = pair.split_once(": ").unwrap();
    CLEAN.replacen(pair, &format!("{key}: {value}"), 1)
}

#[track_caller]
fn assert_same(clean: &str, other: &str) {
    let [clean, config] = [clean, other].map(|text| parse(text).unwrap_or_else(|why| panic!("{text}{why}")));
    assert_eq!(config.as_json(), clean.as_json(), "{other}");
    assert_eq!(server::compare(&clean, &config), ["nothing differs"], "{other}");
    // What is shown is also what the gate runs with.
    let values = |config: &GateConfig| {
        let listeners = config.listeners.iter().map(|one| &one.listener);
        let listeners: Vec<_> = listeners
            .map(|one| (one.bind, one.upstream.settle_after, one.upstream.url.clone()))
            .collect();
        let watch: Vec<_> = config.locks.iter().map(|service| service.watch).collect();
        let process = (
            config.admin.bind,
            config.log.file.clone(),
            config.reload_on_change,
            config.drain_delay,
        );
        (listeners, watch, process, config.store.clone())
    };
    assert_eq!(values(&config), values(&clean), "{other}");
}

#[test]
fn all_ipv6_addresses_on_the_port_of_an_ipv4_address_get_a_warning() {
    for (port, count) in [(8081, 1), (9901, 1), (8080, 0)] {
        let text = with("bind: \"0.0.0.0:8080\"", &format!("\"[::]:{port}\""));
        let (_, warnings) = protocols::parse("f", &text, &|_| None).unwrap();
        let told = warnings
            .iter()
            .filter(|one| one.message.contains("takes IPv4 too"));
        assert_eq!(told.count(), count, "{warnings:?}");
    }
}

#[test]
fn each_spelling_of_a_value_gives_the_result_of_the_clean_one() {
    let settle = "settle_after: 60s";
    let size = "max_header_bytes: 64KiB";
    let table: &[(&str, &str, &[&str])] = &[
        (
            settle,
            "90s",
            &[
                "1m30s",
                "1m 30s",
                "90 s",
                "90sec",
                "90S",
                "1.5m",
                "1 min 30 seconds",
                "1M30S",
                "PT1M30S",
            ],
        ),
        (
            settle,
            "1500ms",
            &["1.5s", "1.500s", "1s500ms", "1500 MS", "1500000us"],
        ),
        (settle, "300ms", &["0.3s", ".3s", "0.005m"]),
        (settle, "65s", &["1m05s"]),
        (settle, "2m", &["2min", "2 Minutes"]),
        (settle, "90m", &["1.5h", "1h 30m", "1H30M"]),
        (settle, "720h", &["30d", "4w2d"]),
        ("owner_ttl: 60s", "60s", &["60 s", "1m0s"]),
        ("drain_delay: 1s", "0s", &["0.0s", "0 sec"]),
        (size, "64KiB", &["64 KiB", "64Ki", "64kib", "0.0625MiB"]),
        (size, "1536B", &["1.5KiB", "1536 bytes"]),
        (
            "bind: \"0.0.0.0:8080\"",
            "0.0.0.0:8080",
            &["\":8080\"", "\"*:8080\""],
        ),
        (
            "bind: \"127.0.0.1:8081\"",
            "127.0.0.1:8081",
            &["localhost:8081", "LocalHost:8081"],
        ),
        ("bind: \"127.0.0.1:9901\"", "127.0.0.1:9901", &["localhost:9901"]),
        ("reload_on_change: true", "true", &["TRUE", "True", "yes", "On"]),
        ("watch: false", "false", &["FALSE", "False", "no", "OFF"]),
        ("preface: true", "true", &["TRUE", "yes"]),
        ("level: info", "info", &["INFO"]),
        ("mode: enforce", "enforce", &["Enforce"]),
        ("protocol: tcp", "tcp", &["TCP"]),
        (
            "file: /home/me/gate.log",
            "/home/me/gate.log",
            &["~/gate.log", "$HOME/gate.log", "\"%h/gate.log\""],
        ),
        (
            "url: \"unix:/home/me/s.sock\"",
            "unix:/home/me/s.sock",
            &["unix:~/s.sock"],
        ),
    ];
    for (pair, clean, others) in table {
        for other in *others {
            let text = with(pair, other);
            assert_same(&with(pair, clean), &text);
            assert_eq!(crate::command_line::schema::problems(&text), [""; 0], "{other}");
        }
    }
}

#[test]
fn the_same_amount_in_another_unit_is_shown_as_written_and_is_no_change() {
    let other = CLEAN
        .replace("60s", "1m")
        .replace("64KiB", "65536")
        .replace("1s", "1000ms");
    let (clean, other) = (parse(CLEAN).unwrap(), parse(&other).unwrap());
    assert_eq!(other.as_json()["store"]["owner_ttl"], "1m");
    assert_eq!(server::compare(&clean, &other), ["nothing differs"]);
    let longer = parse(&with("drain_delay: 1s", "1.001s")).unwrap();
    assert_eq!(server::compare(&clean, &longer), ["changed: drain_delay"]);
}

#[test]
fn a_value_without_one_reading_is_refused_once_and_with_its_hint() {
    let (settle, size) = ("settle_after: 60s", "max_header_bytes: 64KiB");
    let (url, endpoints) = (
        "url: \"unix:/home/me/s.sock\"",
        "endpoints: [\"http://127.0.0.1:2379\"]",
    );
    let long_path = "/a".repeat(3000);
    let huge = format!("{}h1s", "9".repeat(60));
    let table: &[(&str, &[&str], &str)] = &[
        (settle, &["60", "1.5", "0", "1m30"], "has no unit"),
        (
            settle,
            &[
                "s",
                "-1s",
                "1e3s",
                "\"1,5s\"",
                "1..5s",
                "1 000ms",
                "3 parsecs",
                "１s",
                "1:30",
            ],
            "as 500ms, 3s, 2m or 1h",
        ),
        (settle, &["30s1m", "1m1m"], "the largest first"),
        (settle, &["1M"], "write 1m for minutes"),
        (
            settle,
            &["0.0005s", "1ns", "1.00000000000000000000000000000000000000001s"],
            "whole number of milliseconds",
        ),
        (settle, &["721h", "720h1ms", &huge], "the maximum is 720h"),
        (settle, &["~", "Null", "NULL"], "this is empty"),
        ("owner_ttl: 60s", &["2.5s"], "whole seconds"),
        (size, &["64k", "64KB", "64 kb"], "write 64KiB"),
        (size, &["1.5MiB", "1GiB", "1"], "1KiB to 1MiB"),
        (size, &["1.0001KiB"], "whole number of bytes"),
        (size, &["-1", "KiB", "1KiB 1B"], "is not a size"),
        (
            "bind: \"0.0.0.0:8080\"",
            &["8080", "example.test:80", "\":\"", "localhost", "\":65536\""],
            "or :8080",
        ),
        ("bind: \"127.0.0.1:8081\"", &["localhost:8080"], "is taken by"),
        (
            "bind: \"127.0.0.1:9901\"",
            &["\":9901\""],
            "is not a loopback address",
        ),
        (
            "bind: \"0.0.0.0:8080\"",
            &["[::]:8080", "*:8080", "{port}", "{host}:80"],
            "in quotes",
        ),
        ("file: /home/me/gate.log", &["\"${A:-${B:-x}}\""], "can't nest"),
        ("header: T", &["T, pattern: '(\\w{1,32})'"], "write [0-9] and"),
        ("path: \"/{b}\"", &[&long_path], "can have 4096 bytes"),
        ("watch: false", &["1", "y", "maybe"], "neither true nor false"),
        ("preface: true", &["no"], "leave the key out"),
        (
            "file: /home/me/gate.log",
            &["~you/gate.log"],
            "write the whole path",
        ),
        (
            url,
            &[
                "http://me:hunter2",
                "http://h?password=hunter2",
                "http://me:hunter2/x",
                "unix:me:hunter2@h",
            ],
            "write it as",
        ),
        (
            endpoints,
            &["[\"http://me:hunter2\"]", "[\"http://h:1?password=hunter2\"]"],
            "write it as",
        ),
    ];
    for (pair, values, hint) in table {
        for value in *values {
            let said = parse(&with(pair, value)).unwrap_err();
            assert!(
                said.contains(hint) && said.lines().count() == 1,
                "{value}: {said}"
            );
            assert!(!said.contains("hunter2"), "{said}");
        }
    }
}

#[test]
fn a_path_in_the_syntax_of_another_tool_gets_a_warning() {
    for path in [
        "$(DIR)/log",
        "'{{ dir }}/log'",
        "C:\\log",
        ".\\log",
        "stdout",
        "'-'",
        "off",
    ] {
        let (_, warnings) = protocols::parse("f", &with("file: /home/me/gate.log", path), &|_| None).unwrap();
        assert!(
            warnings
                .iter()
                .any(|warning| warning.message.contains("log.file")),
            "{path}"
        );
    }
}

#[test]
fn the_scheme_of_a_backend_can_have_capitals() {
    let config = parse(&CLEAN.replace("tcp://", "TCP://")).unwrap();
    assert_eq!(config.listeners[1].listener.upstream.url.scheme, "tcp");
}

const RULE: &str =
    r#"{ name: one, match: { path: "/{b}" }, resource: "b/{b}", token: { header: T }, mode: enforce }"#;
const ANCHORS: &str = r#"x-a: &a { match: { path: "/{b}" }, resource: "b/{b}", mode: enforce }
x-b: &b { name: other, token: { header: T }, mode: observe }
x-both: &both [*a, *b]
x-nested: &nested { <<: *both, name: one }
x-wrong: &wrong { mode: maybe }
"#;

fn with_rule(rule: &str) -> String {
    format!("{ANCHORS}{}", CLEAN.replacen(RULE, rule, 1))
}

#[test]
fn a_merge_adds_keys_and_own_and_earlier_ones_win() {
    for rule in [
        "{ <<: *a, name: one, token: { header: T } }",
        "{ name: one, <<: [*a, *b] }",
        "{ mode: enforce, <<: [*b, *a], name: one }",
        "{ <<: [{ name: one }, *a, *b] }",
        "{ <<: *nested }",
        "<<: { <<: *both }\n        name: one",
    ] {
        assert_same(CLEAN, &with_rule(rule));
    }
}

#[test]
fn a_wrong_merge_is_told_at_the_line_that_has_to_change() {
    for (rule, line, words) in [
        ("{ <<: [*wrong, *nested] }", 5, "listeners[0].rules[0].mode"),
        ("{ <<: *nested, \"<<\": *a }", 20, "unknown key"),
        ("{ <<: *nested, <<: *a }", 20, "<<: [*a, *b]"),
        ("{ <<: [*nested, a] }", 20, "merges maps only"),
        ("{ <<: *nested, name: a, name: b }", 20, "is here twice"),
    ] {
        let said = parse(&with_rule(rule)).unwrap_err();
        assert!(
            said.starts_with(&format!("f:{line}:")) && said.contains(words),
            "{rule}: {said}"
        );
    }
}

/// The text in UTF-8, UTF-16 and UTF-32, in both byte orders, with a byte order mark.
fn encodings(text: &str) -> [Vec<u8>; 5] {
    let text = format!("\u{feff}{text}");
    [
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.chars().flat_map(|c| u32::from(c).to_le_bytes()).collect(),
        text.chars().flat_map(|c| u32::from(c).to_be_bytes()).collect(),
        text.into_bytes(),
    ]
}

#[test]
fn a_file_is_read_in_each_encoding_and_between_document_markers() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("c.yaml");
    let load = |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        protocols::load(&path).map(|(config, _)| config.as_json())
    };
    let clean = load(CLEAN.as_bytes()).unwrap();
    let windows = encodings(&CLEAN.replace('\n', "\r\n"));
    let marked = ["---\n{}...\n", "{}---\n", "---\n---\n{}---\n# end\n"]
        .map(|form| form.replace("{}", CLEAN).into_bytes());
    for bytes in windows.iter().chain(&marked) {
        assert_eq!(load(bytes).unwrap(), clean);
    }
    assert_eq!(
        load(&windows[0][2..]).unwrap(),
        clean,
        "without a byte order mark"
    );
    for half_a_character in [&[0x00, 0xd8][..], b"a"] {
        let said = load(&[&windows[0], half_a_character].concat())
            .unwrap_err()
            .to_string();
        assert!(
            said.contains(":22:1: the configuration is not UTF-16 here"),
            "{said}"
        );
    }
}

#[test]
fn a_secret_is_read_in_each_encoding() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("secret");
    let text = CLEAN
        .replace("9901\"", &format!("9901\", token_file: {path:?}"))
        .replace("watch: false", &format!("password_file: {path:?}"));
    for bytes in encodings("0123456789abcdef\r\n") {
        fs::write(&path, bytes).unwrap();
        let config = parse(&text).unwrap();
        for secret in [&config.admin.token, &config.locks[0].url.password] {
            assert_eq!(secret.as_ref().unwrap().reveal(), "0123456789abcdef");
        }
    }
}

#[test]
fn a_running_gate_and_its_commands_take_the_other_spellings() {
    let stub = Stub::start();
    let setup = Setup {
        host: "localhost".into(),
        ..Setup::default()
            .settle_after("1m30s")
            .url("http://127.0.0.1:{port}")
    };
    let gate = setup.start(stub.port);
    gate.send(put("/a/b", 34)).assert_ok();
    let ask = |method: &str, path: &str| {
        let request = gate::ask(method, path).field("Content-Type", "application/json");
        let text = String::from_utf8(request.body("{}").bytes()).unwrap();
        let host = text.lines().find(|line| line.starts_with("Host:")).unwrap();
        Conn::open(gate.admin)
            .send(text.replace(host, "Host: localhost"))
            .reply()
            .json()
    };
    let before = ask("GET", "/api/v1/config");
    let text = fs::read_to_string(gate.folder.path().join("fencegate.yaml")).unwrap();
    let text = text.replace("1m30s", "90 s").replace("localhost:", "127.0.0.1:");
    let text = text.replacen("127.0.0.1:", "localhost:", 1);
    fs::copy(
        gate.folder.path().join("fencegate.yaml"),
        gate.folder.path().join("old.yaml"),
    )
    .unwrap();
    fs::write(gate.folder.path().join("fencegate.yaml"), &encodings(&text)[0]).unwrap();
    assert_eq!(
        ask("POST", "/api/v1/config/reload")["changed"],
        serde_json::json!([])
    );
    assert_eq!(ask("GET", "/api/v1/config"), before);
    let admin = gate.admin;
    for (arguments, words) in [
        (
            "check --config=~/old.yaml --against ~/fencegate.yaml".into(),
            "nothing differs",
        ),
        ("fences list -c ~/fencegate.yaml".into(), "bucket/a"),
        (format!("fences list --admin localhost:{admin}"), "bucket/a"),
        (
            format!("fences raise bucket/a 35 --timeout 1m0.5s --admin :{admin}"),
            "35",
        ),
    ] {
        let mut command = Command::new(program());
        let output = command
            .args(arguments.split(' '))
            .env("HOME", gate.folder.path())
            .output()
            .unwrap();
        assert!(
            output.status.success() && String::from_utf8_lossy(&output.stdout).contains(words),
            "{output:?}"
        );
    }
}

#[test]
fn flags_of_hold_take_the_durations_of_the_configuration() {
    let hold = |ttl: &str| {
        let flags = [
            "--ttl",
            ttl,
            "--wait",
            "1.5s",
            "--grace",
            "1 s",
            "--at-least",
            "0.001sec",
        ];
        let mut command = Command::new(program());
        command
            .args(["hold", "--lock", "exec:echo 7"])
            .args(flags)
            .args(["--", "true"]);
        command.output().unwrap()
    };
    assert!(hold("1m30s").status.success(), "{:?}", hold("1m30s"));
    assert!(String::from_utf8_lossy(&hold("60").stderr).contains("has no unit"));
}
