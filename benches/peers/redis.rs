//! The cases for Redis, with 50 connections and 1,000 keys. A rule matches each key, and gives it a resource of its
//! own unless the case's name says otherwise. haproxy runs in TCP mode.

use std::process::Command;

use crate::configs::PASSWORD;
use crate::options::is_selected;
use crate::process::{Process, attempt, free_port, output};
use crate::proxy::Setup;
use crate::table::Table;

/// The token comes from the user name, because redis-benchmark can't name its connections.
pub const LISTENER: &str = r#"    protocol: redis
    rules:
      - { name: keys, match: { keys: "key:{id}" }, resource: "key/{id}", token: { connection: true, pattern: 'holder-(\d+)' }, missing: pass }
      - { name: bare, match: { keys: "bare:{id}" }, resource: "bare/{id}", token: { connection: true, pattern: 'holder-(\d+)' }, missing: pass }
      - { name: one, match: { keys: "one:*" }, resource: one, token: { connection: true, pattern: 'holder-(\d+)' } }
"#;

/// The name, the user, the command, the bytes of its value, and the length of a pipeline.
type Case<'a> = (&'a str, &'a str, &'a str, usize, usize);

const CASES: [Case; 7] = [
    ("redis-p1-set", "holder-34", "set key", 3, 1),
    ("redis-p16-set", "holder-34", "set key", 3, 16),
    ("redis-p16-one-resource", "holder-34", "set one", 3, 16),
    ("redis-p16-get", "holder-34", "get key", 0, 16),
    ("redis-p16-1k", "holder-34", "set key", 1024, 16),
    ("redis-p16-no-token", "guest", "set key", 3, 16),
    ("redis-p16-no-mark", "guest", "set bare", 3, 16),
];

pub fn measure(table: &mut Table) {
    for case @ (name, .., pipeline) in CASES.into_iter().filter(|case| is_selected(case.0)) {
        let port = free_port();
        let _server = server(port);
        let proxies = Setup::tcp(port, LISTENER).start_all(&["haproxy"]);
        for proxy in &proxies {
            // The first token of each key is a raise, which must not be measured.
            benchmark(proxy.port, CASES[1], 20_000);
            for key in ["key:a", "one:a"] {
                output(client("redis-cli", proxy.port, "holder-34").args(["set", key, "x"]));
            }
            let (_, stale) =
                attempt(client("redis-cli", proxy.port, "holder-33").args(["set", "key:a", "x"]));
            assert_eq!(
                stale.contains("FENCED stale"),
                proxy.candidate.refuses_stale_tokens(),
                "{stale}"
            );
        }
        let commands = if pipeline == 1 { 40_000 } else { 480_000 };
        table.compare_in_slices(name, "command", &proxies, |proxy| {
            benchmark(proxy.port, case, commands);
            commands
        });
    }
}

/// Sets keys that begin with `prefix` and a colon, in pipelines and with a token.
pub fn set(port: u16, prefix: &str, commands: usize) {
    benchmark(port, ("", "holder-34", &format!("set {prefix}"), 3, 16), commands);
}

fn benchmark(port: u16, (_, user, command, len, pipeline): Case, commands: usize) {
    let value = "x".repeat(len);
    let options = format!("-c 50 -q -r 1000 -n {commands} -P {pipeline} {command}:__rand_int__ {value}");
    let report = output(client("redis-benchmark", port, user).args(options.split_whitespace()));
    assert!(
        report.contains("requests per second") && !report.contains("rror"),
        "{report}"
    );
}

fn client(program: &str, port: u16, user: &str) -> Command {
    let mut command = Command::new(program);
    command.args(format!("-h 127.0.0.1 -p {port} --user {user} -a {PASSWORD}").split(' '));
    command
}

pub fn server(port: u16) -> Process {
    let mut command = Command::new("redis-server");
    command.args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""]);
    for user in ["holder-33", "holder-34", "guest"] {
        command.args(["--user", user, "on", &format!(">{PASSWORD}"), "~*", "+@all"]);
    }
    Process::listening(&mut command, port)
}

/// The words of `text` as a command of Redis.
pub fn command(text: &str) -> String {
    let words: Vec<_> = text
        .split(' ')
        .map(|word| format!("${}\r\n{word}\r\n", word.len()))
        .collect();
    format!("*{}\r\n{}", words.len(), words.concat())
}
