//! Tests that the gate finds the keys of commands, with entries recorded from real Redis servers. Each line of the files
//! beside this one is what `redis-cli -2 --json COMMAND INFO NAME` prints between its outer brackets.

use crate::decide::rules::redis::{CommandSpec, CommandTable, KeyAccess, KeyLookup};
use crate::wire::resp::RespValue;

/// Some commands of Redis 7.
pub(crate) fn redis_7() -> CommandTable {
    recorded(include_str!("redis-7.0.15.jsonl"))
}

fn recorded(lines: &str) -> CommandTable {
    let entries = lines
        .lines()
        .map(|line| value(&serde_json::from_str(line).unwrap()));
    super::read(&RespValue::List(entries.collect())).unwrap()
}

fn value(json: &serde_json::Value) -> RespValue {
    match json {
        serde_json::Value::Array(elements) => RespValue::List(elements.iter().map(value).collect()),
        serde_json::Value::String(text) => RespValue::Text(text.clone().into()),
        number => RespValue::Integer(number.as_i64().unwrap()),
    }
}

/// The keys of a call, with a `!` after each written one. `?` if they are unknown.
fn keys(command: &CommandSpec, call: &str) -> String {
    let words: Vec<&[u8]> = call.split(' ').map(str::as_bytes).collect();
    let show = |(at, access): &(usize, KeyAccess)| {
        words[*at].escape_ascii().to_string() + if *access == KeyAccess::Write { "!" } else { "" }
    };
    match command.find_keys(&words, words.len()) {
        KeyLookup::Keys(keys) => keys.iter().map(show).collect::<Vec<_>>().join(" "),
        KeyLookup::Unclear => "?".into(),
        KeyLookup::Later => panic!("all words are there"),
    }
}

fn entry<'t>(table: &'t CommandTable, call: &str) -> &'t CommandSpec {
    table
        .find(call.split(' ').next().unwrap().as_bytes(), None)
        .unwrap()
}

/// The entry of a command under another name, as a module could describe a command of its own.
fn like(name: &str) -> CommandSpec {
    CommandSpec {
        name: "other".into(),
        ..entry(&redis_7(), name).clone()
    }
}

#[track_caller]
fn assert_keys(table: &CommandTable, cases: &[(&str, &str)]) {
    for (call, wanted) in cases {
        assert_eq!(keys(entry(table, call), call), *wanted, "{call}");
    }
}

#[test]
fn keys_are_found_by_the_specifications_of_the_server() {
    assert_keys(
        &redis_7(),
        &[
            ("SET a 1 GET", "a!"),
            ("MSET a 1 b 2", "a! b!"),
            ("COPY a b", "a b!"),
            ("BLPOP a b 0", "a! b!"),
            ("XREAD COUNT 1 streams a STREAMS 0 0", "a STREAMS"),
            ("EVAL s 2 a b x", "a! b!"),
            ("EVAL s 0 x", ""),
            ("EVAL s -1 a", "?"),
            ("EVAL s 3 a b", "?"),
            ("EVAL s x", "?"),
            ("EVAL s", "?"),
            ("EVAL s 99999999999999999999", "?"),
            ("PFCOUNT a", "a"),
            ("WATCH a", "a"),
            ("PUBLISH c m", ""),
        ],
    );
}

#[test]
fn a_script_is_a_write_also_under_another_name() {
    let table = redis_7();
    for script in [entry(&table, "eval"), &like("eval")] {
        assert!(script.writes() && script.is_script());
    }
    for other in ["pfcount", "publish", "watch", "xread"] {
        assert!(!entry(&table, other).writes(), "{other}");
    }
}

#[test]
fn keys_and_values_that_look_like_options_are_no_options() {
    assert_keys(
        &redis_7(),
        &[
            ("XREADGROUP GROUP g c streams a b 0 0", "a! b!"),
            ("XREADGROUP COUNT 1 GROUP STREAMS c STREAMS a >", "a!"),
            ("SORT a BY STORE ALPHA", "a"),
            ("SORT a STORE GET STORE b", "a GET! b!"),
            ("GEORADIUS a 1 2 3 km STORE STOREDIST ASC", "a STOREDIST!"),
            ("GEORADIUS a 1 2 3 km STORE\0x b", "a b!"),
            ("MIGRATE h 1 a 0 9 AUTH KEYS COPY", "a!"),
            ("MIGRATE h 1  0 9 KEYS a KEYS b", "a! KEYS! b!"),
        ],
    );
}

#[test]
fn a_command_that_ends_early_has_the_keys_that_it_names() {
    assert_keys(
        &redis_7(),
        &[
            ("SORT", ""),
            ("SORT a STORE", "a"),
            ("SORT a LIMIT 0", "a"),
            ("MIGRATE h 1", ""),
            ("XREADGROUP GROUP g c STREAMS", ""),
            ("XREADGROUP GROUP g c STREAMS a", "a!"),
        ],
    );
}

#[test]
fn after_an_unknown_option_the_keys_of_every_reading_count() {
    assert_keys(
        &redis_7(),
        &[
            ("SORT a NEW GET STORE b", "a b!"),
            ("SORT a NEW STORE STORE b", "a STORE! b!"),
            ("XREADGROUP GROUP g c NEW 1 STREAMS a >", "a!"),
            ("XREADGROUP GROUP g c NEW STREAMS STREAMS a >", "STREAMS! a! >!"),
            ("MIGRATE h 1  0 9 NEW KEYS COPY", "! COPY!"),
        ],
    );
}

#[test]
fn a_write_counts_the_keys_after_each_of_its_keywords() {
    assert_eq!(
        keys(&like("georadius"), "X a 1 2 3 km STORE b STORE c"),
        "a b! c!"
    );
    assert_eq!(
        keys(&like("xreadgroup"), "X 1 2 3 STREAMS c STREAMS a >"),
        "c! STREAMS! a! >!"
    );
    assert_eq!(keys(&like("sort"), "X a STORE b"), "?");
}

#[test]
fn a_write_that_claims_to_change_no_key_changes_all() {
    assert_eq!(keys(&like("xreadgroup"), "X GROUP g c STREAMS a b 0 0"), "a! b!");
    assert_eq!(keys(&like("georadius"), "X a 1 2 3 km"), "a!");
}

#[test]
fn earlier_servers_do_not_say_which_keys_are_only_read() {
    let table = recorded(include_str!("redis-6.2.6.jsonl"));
    assert_keys(
        &table,
        &[
            ("SET a x", "a!"),
            ("BLPOP a b 0", "a! b!"),
            ("ZUNIONSTORE a 1 b", "?"),
            ("EVAL s 1 a", "a!"),
            ("XREADGROUP GROUP g c STREAMS a >", "a!"),
            ("SORT a STORE b", "a b!"),
            ("WATCH a", "a"),
        ],
    );
    let of_a_module = CommandSpec {
        name: "other".into(),
        ..entry(&table, "watch").clone()
    };
    assert!(of_a_module.writes());
}

#[test]
fn keys_after_a_large_value_are_waited_for() {
    let table = redis_7();
    let words: [&[u8]; 2] = [b"X", b"a"];
    let touched = |name, count| entry(&table, name).find_keys(&words, count);
    assert!(matches!(touched("set", 3), KeyLookup::Keys(keys) if keys.len() == 1));
    assert!(matches!(touched("mset", 3), KeyLookup::Keys(keys) if keys.len() == 1));
    assert_eq!(touched("mset", 5), KeyLookup::Later);
    assert_eq!(touched("sort", 4), KeyLookup::Later);
    let words: [&[u8]; 8] = [b"X", b"a", b"1", b"2", b"3", b"km", b"STORE", b"b"];
    assert_eq!(like("georadius").find_keys(&words, 11), KeyLookup::Later);
}
