//! Tests of the export format: an export is read back as it was written, and every damaged one is refused.

use super::*;
use crate::base::Token;

fn contents() -> LedgerContents {
    let mark = |token, format| Mark {
        token: Token(token),
        format,
        raised_at_ms: 1_700_000_000_123,
    };
    let found = RunMarker {
        clean: false,
        settle_after: Duration::from_millis(61_500),
    };
    let highest = u128::from(u64::MAX);
    let marks = [
        ("a".into(), mark(highest, TokenFormat::Integer)),
        ("b\n\"\u{1}ß".into(), mark(255, TokenFormat::Hex)),
        ("c".into(), mark(highest << 64 | 7, TokenFormat::Pair)),
    ]
    .into();
    let resets = vec![AuditEntry {
        sequence: 3,
        name: "a".into(),
        mark: mark(9, TokenFormat::Integer),
        audit: ResetAudit {
            from: "12".into(),
            reason: "größer, \"so\"\n".into(),
            by: "127.0.0.1:9".into(),
        },
    }];
    LedgerContents {
        marks,
        resets,
        found,
        floors: Floors::default(),
    }
}

fn written(contents: &LedgerContents) -> Vec<u8> {
    let mut out = Vec::new();
    write(&mut out, "file", 1_700_000_000_000, contents, &[].into()).unwrap();
    out
}

/// An export of these lines, with the right counts and checksum at its end.
fn sealed_len(lines: &[&str]) -> Vec<u8> {
    let body: String = lines.iter().map(|line| format!("{line}\n")).collect();
    let count = |kind: &str| lines.iter().filter(|line| line.contains(kind)).count();
    let sum = hex(aws_lc_rs::digest::digest(&SHA256, body.as_bytes()).as_ref());
    let marks = count("\"is\":\"mark\"");
    let resets = count("\"is\":\"reset\"");
    let end = format!("{{\"is\":\"end\",\"marks\":{marks},\"resets\":{resets},\"sha256\":\"{sum}\"}}\n");
    [body, end].concat().into_bytes()
}

const FIRST: &str = r#"{"is":"export","format":1,"version":"9.9.9","kind":"file","clean":true,"settle_after_ms":1,"at":"now"}"#;
const FLOOR: &str = r#"{"is":"floor","pattern":"a/*","token":"7","format":"integer","raised_at_ms":0}"#;
const A: &str = r#"{"is":"mark","resource":"a","token":"7","format":"integer","raised_at_ms":1}"#;
const B: &str = r#"{"is":"mark","resource":"b","token":"ff","format":"hex","raised_at_ms":1}"#;
const RESET: &str = r#"{"is":"reset","sequence":0,"resource":"a","token":"1","format":"integer","at_ms":1,"from":"","reason":"r","by":"b"}"#;

#[test]
fn what_is_written_is_read_back() {
    for contents in [contents(), LedgerContents::default()] {
        let export = read(&*written(&contents)).unwrap();
        assert_eq!(export.contents, contents);
        assert_eq!((&*export.kind, &*export.at), ("file", "2023-11-14T22:13:20.000Z"));
    }
}

#[test]
fn an_export_cut_anywhere_is_refused() {
    let bytes = written(&contents());
    // Without its last line feed, it is still complete.
    for len in 0..bytes.len() - 1 {
        assert!(read(&bytes[..len]).is_err(), "length {len}");
    }
}

#[test]
fn an_export_with_any_bit_changed_is_refused() {
    let bytes = written(&contents());
    for at in 0..bytes.len() * 8 {
        let mut changed = bytes.clone();
        changed[at / 8] ^= 1 << (at % 8);
        assert!(read(&*changed).is_err(), "bit {at}");
    }
}

#[test]
fn lines_added_removed_or_in_another_order_are_refused() {
    let snapshot = String::from_utf8(written(&contents())).unwrap();
    let lines: Vec<&str> = snapshot.lines().collect();
    let refused = |lines: &[&str]| read((lines.join("\n") + "\n").as_bytes()).is_err();
    assert!(!refused(&lines));
    for at in 0..lines.len() {
        let mut fewer = lines.clone();
        fewer.remove(at);
        assert!(refused(&fewer), "without line {at}");
        let mut more = lines.clone();
        more.insert(at, lines[at]);
        assert!(refused(&more), "line {at} twice");
        if at > 0 {
            let mut other = lines.clone();
            other.swap(at - 1, at);
            assert!(refused(&other), "lines {at} and the one before");
        }
    }
    let (line, wrong) = read((snapshot.clone() + "x\n").as_bytes()).unwrap_err();
    assert_eq!(line, lines.len() + 1);
    assert!(wrong.to_string().contains("more after the last line"), "{wrong}");
}

#[test]
fn what_is_not_known_is_refused_with_its_line_also_where_the_checksum_is_right() {
    assert!(read(&*sealed_len(&[FIRST, A, B, RESET])).is_ok());
    let of = |lines: &[&str]| read(&*sealed_len(lines)).unwrap_err();
    let second = |line: &str| of(&[FIRST, line]);
    let first_with = |old: &str, new: &str| of(&[&FIRST.replace(old, new)]);
    let mark_with = |old: &str, new: &str| second(&A.replace(old, new));
    let with_floors = FIRST.replace("\"format\":1", "\"format\":2");
    let cases = [
        (of(&[A]), 1, "first line of the export is missing"),
        (first_with("\"format\":1", "\"format\":5"), 1, "has format 5"),
        (second(FLOOR), 2, "format 1 has no floors"),
        (of(&[&with_floors, FLOOR, FLOOR]), 3, "appears twice"),
        (
            of(&[&with_floors, &FLOOR.replace('*', "***")]),
            2,
            "is not a pattern",
        ),
        (of(&[&with_floors, FLOOR]), 3, "number of lines is wrong"),
        (first_with("\"format\":1,", ""), 1, "missing field `format`"),
        (of(&["x"]), 1, "column 1"),
        (of(&[FIRST, B, A]), 3, "not sorted by the bytes"),
        (of(&[FIRST, A, A]), 3, "a name appears twice"),
        (of(&[FIRST, RESET, A]), 3, "marks come first"),
        (of(&[FIRST, RESET, RESET]), 3, "not sorted by their sequence"),
        (of(&[FIRST, A, FIRST]), 3, "a second export"),
        (mark_with("\"7\"", "\"07\""), 2, "\"07\" is not a token"),
        (mark_with("\"7\"", "\" 7\""), 2, "is not a token"),
        (mark_with("\"7\"", "7"), 2, "invalid type"),
        (second(&B.replace("ff", "FF")), 2, "is not a token"),
        (second(&B.replace("hex", "octal")), 2, "integer, hex or pair"),
        (mark_with("}", ",\"owner\":1}"), 2, "unknown field `owner`"),
        (mark_with("}", ",\"token\":\"8\"}"), 2, "duplicate field `token`"),
        (mark_with("mark\"", "note\""), 2, "unknown variant `note`"),
        (second("[]"), 2, "not a line"),
    ];
    for ((line, wrong), expected, words) in cases {
        assert_eq!(line, expected, "{wrong}");
        assert!(wrong.to_string().contains(words), "{wrong}");
    }
}

#[test]
fn a_line_without_an_end_is_not_read_into_memory() {
    let endless = io::Read::chain(&b"{\""[..], io::repeat(b'x'));
    let (line, wrong) = read(io::BufReader::new(endless)).unwrap_err();
    assert_eq!(line, 1);
    assert!(wrong.to_string().contains("longer than"), "{wrong}");
}
