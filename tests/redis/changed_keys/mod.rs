//! The real server is the judge of what a command writes. Each command runs through the gate, and the keys
//! that have changed in the server are compared with the keys whose marks the gate has raised.

mod cases;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_json::Value;

use self::cases::{DATA, OF_THE_MODULE, READS, WIDER, WITHOUT_KEYS, WRITES, lines, shuffled};
use crate::harness::backends::{free_port, installed, program, run};
use crate::harness::gate::dice::{Dice, rounds, seed};
use crate::harness::gate::{Gate, is_long_run};
use crate::harness::pages;
use crate::harness::programs::c_compiler;
use crate::harness::redis::{
    Client, Server, assert_contains, fences, lacks_before_7, newer_server, setup, until, written,
};

/// Each key is a resource, and only a write raises its mark.
const RULES: &str = r#"
      - { name: each, match: { keys: "{key}" }, resource: "{key}", token: { connection: true }, reads: ignore }
"#;

const DEBIAN: &str = "/usr/bin/redis-server";

#[test]
fn redis_7_changes_only_fenced_keys() {
    if lacks_before_7("PEXPIRETIME, functions and key specifications for modules") {
        return;
    }
    try_everything(Path::new(installed(DEBIAN)));
}

#[test]
fn redis_8_changes_only_fenced_keys() {
    if let Some(program) = newer_server("redis-server") {
        try_everything(&program);
    }
}

#[test]
fn valkey_changes_only_fenced_keys() {
    if let Some(program) = newer_server("valkey-server") {
        try_everything(&program);
    }
}

fn try_everything(program: &Path) {
    let folder = tempfile::tempdir().unwrap();
    let module = folder.path().join("module.so");
    let mut compiler = c_compiler();
    compiler.arg("-o").arg(&module);
    run(compiler.arg(pages::at("tests/harness/redis_module.c"))).assert_success();

    let mut trial = Trial::start(program, &[], &[&format!("loadmodule {}", module.display())]);
    trial.try_writes(|_| true);
    trial.try_shuffled();
    trial.try_others();
    trial.require_a_case_for_each_command();
    trial.assert_no_faults();

    // The server lists a renamed command under its first name.
    let renamed = &[
        "SORT",
        "GEORADIUS",
        "GEORADIUSBYMEMBER",
        "XREADGROUP",
        "XGROUP",
        "MIGRATE",
        "COPY",
    ];
    let mut trial = Trial::start(program, renamed, &[]);
    trial.try_writes(|case| renamed.iter().any(|name| case.starts_with(name)));
    trial.try_shuffled();
    trial.assert_no_faults();
}

#[test]
fn a_waiting_xreadgroup_takes_no_message_of_a_newer_holder() {
    let server = Server::start();
    let gate = setup(RULES).start(server.port);
    let (mut old, mut new) = (Client::holder(&gate, 33), Client::holder(&gate, 34));
    assert_eq!(old.ask("XGROUP CREATE x g $ MKSTREAM"), "+OK");
    old.send("XREADGROUP GROUP g old block\0 0 STREAMS x >");
    until(|| server.client().ask("INFO clients").contains("blocked_clients:1"));
    assert_eq!(new.ask("XADD x 1-0 f v"), "1-0");
    assert_contains(&old.reply(), &["-FENCED stale token 33 < 34"]);
    assert_eq!(
        new.ask("XREADGROUP GROUP g new STREAMS x >"),
        "[[x [[1-0 [f v]]]]]"
    );
}

/// `PFCOUNT` saves its result in the key, which changes the key's bytes but not its elements.
#[test]
fn pfcount_needs_no_token_and_changes_no_element() {
    let server = Server::start();
    let gate = setup(RULES).start(server.port);
    let mut holder = Client::holder(&gate, 34);
    assert_eq!(holder.ask("PFADD hll a b"), ":1");
    let registers = holder.ask("PFDEBUG DECODE hll");
    assert_eq!(Client::of(gate.port).ask("PFCOUNT hll"), ":2");
    assert_eq!(holder.ask("PFDEBUG DECODE hll"), registers);
}

type Keys = BTreeSet<String>;

/// A server, a gate in front of it, and what has gone wrong so far.
struct Trial {
    server: Server,
    /// The target of `MIGRATE`.
    other: Server,
    gate: Gate,
    direct: Client,
    holder: Client,
    /// A client of the gate without a token.
    stranger: Client,
    token: u64,
    /// The commands whose first letter is replaced by `_`. Redis tells XREADGROUP from XREAD by its length.
    renamed: &'static [&'static str],
    /// The entries of the server's table by their names, such as `set` and `xgroup create`.
    table: BTreeMap<String, Value>,
    /// The commands for which a case has shown something.
    shown: BTreeSet<String>,
    faults: Vec<String>,
}

/// Returns each key of two databases with a digest of its content and its expiry. `DUMP` has all of a value,
/// also the consumers of a stream.
const SNAPSHOT: &str = "local all = {}
    for db = 0, 1 do
        redis.call('SELECT', db)
        for _, key in ipairs(redis.call('KEYS', '*')) do
            local content = redis.call('DUMP', key) .. redis.call('PEXPIRETIME', key)
            all[#all + 1] = key .. '=' .. db .. redis.sha1hex(content)
        end
    end
    return table.concat(all, ' ')";

const LIBRARY: &str = "#!lua name=library
    redis.register_function('put', function(keys) return redis.call('SET', keys[1], 'x') end)
    redis.register_function{ function_name = 'look', flags = { 'no-writes' },
        callback = function(keys) return redis.pcall('DEL', keys[1]).ok end }";

impl Trial {
    fn start(program: &Path, renamed: &'static [&'static str], more: &[&str]) -> Trial {
        let renames = renamed
            .iter()
            .map(|name| format!("rename-command {name} _{}\n", &name[1..]));
        let config = renames.collect::<String>() + &more.join("\n");
        let server = Server::of(program, free_port(), &[&config]);
        let mut setup = setup(RULES);
        setup.store = "{ kind: memory }".into();
        let gate = setup.start(server.port);
        let mut direct = server.client();
        direct.send_bytes(&written(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]));
        assert_eq!(direct.reply(), "library");
        Trial {
            other: Server::of(program, free_port(), &["user KEYS on >KEYS ~* +@all"]),
            table: table_of(&server),
            holder: Client::of(gate.port),
            stranger: Client::of(gate.port),
            token: 0,
            shown: BTreeSet::new(),
            faults: Vec::new(),
            server,
            gate,
            direct,
            renamed,
        }
    }

    fn try_writes(&mut self, is_wanted: impl Fn(&str) -> bool) {
        let cases = [WRITES, WIDER, OF_THE_MODULE].into_iter().flat_map(lines);
        for line in cases.filter(|line| is_wanted(line)) {
            let (case, keys) = match line.split_once(" => ") {
                Some((case, keys)) => (case, Some(keys.split(' ').map(String::from).collect())),
                None => (line, None),
            };
            if self.name_of(case).is_some() {
                self.try_write(case, keys.as_ref(), false);
                if keys.is_some() || is_long_run() {
                    self.try_write(case, keys.as_ref(), true);
                }
            }
        }
    }

    fn try_shuffled(&mut self) {
        let mut dice = Dice::new(seed());
        for _ in 0..rounds(60, 2000) {
            let (case, keys) = shuffled(&mut dice);
            self.try_write(&case, Some(&keys.into_iter().map(String::from).collect()), false);
        }
    }

    /// Runs a command as a new holder. The gate must fence all keys that it changes, and no others than those
    /// of `named`. Before that, a client without a token must change nothing with it.
    fn try_write(&mut self, case: &str, named: Option<&Keys>, in_transaction: bool) {
        let before = self.reset();
        let command = self.bytes_of(case);
        ask(&mut self.stranger, &command, in_transaction);
        let unfenced = changed(&before, &self.snapshot());
        if !unfenced.is_empty() {
            return self
                .faults
                .push(format!("{case}: changes {unfenced:?} without a token"));
        }
        self.token += 1;
        assert_eq!(self.holder.ask(&format!("FENCE {}", self.token)), "+OK");
        let reply = ask(&mut self.holder, &command, in_transaction);
        let (changed, fenced) = (changed(&before, &self.snapshot()), self.fenced());
        // An older server doesn't know every option.
        if reply.contains("-ERR syntax error") && changed.is_empty() && named.is_none() {
            return;
        }
        if !changed.is_subset(&fenced) || fenced != *named.unwrap_or(&changed) || is_error(&reply) {
            let fault = format!("{case}: changes {changed:?}, fenced are {fenced:?}, the reply is {reply}");
            self.faults.push(fault);
        }
        if !changed.is_empty() {
            self.shown.extend(self.name_of(case));
        }
    }

    /// Reads pass without a token. Writes without keys are refused, also for a holder.
    fn try_others(&mut self) {
        let before = self.reset();
        let reads = lines(READS).map(|case| (case, true));
        for (case, is_read) in reads.chain(lines(WITHOUT_KEYS).map(|case| (case, false))) {
            let Some(name) = self.name_of(case) else { continue };
            let command = self.bytes_of(case);
            let client = if is_read {
                &mut self.stranger
            } else {
                &mut self.holder
            };
            let reply = ask(client, &command, false);
            let changed = changed(&before, &self.snapshot());
            let is_right = match is_read {
                true => !is_error(&reply),
                false => reply.starts_with("-FENCED unmatched write"),
            };
            if !is_right || !changed.is_empty() {
                self.faults
                    .push(format!("{case}: changes {changed:?}, the reply is {reply}"));
            }
            // A write needs a case in which it writes.
            if !is_read || !has(&self.table[&name][2], "write") {
                self.shown.insert(name);
            }
        }
    }

    fn require_a_case_for_each_command(&mut self) {
        for (name, entry) in &self.table {
            let mut specs = entry[8].as_array().unwrap().iter();
            let has_keys = specs.any(|spec| !has(&spec["flags"], "not_key"));
            if (has(&entry[2], "write") || has_keys) && !self.shown.contains(name) {
                self.faults
                    .push(format!("{name}: no case in cases.rs shows what it changes"));
            }
        }
    }

    #[track_caller]
    fn assert_no_faults(mut self) {
        self.faults.dedup();
        // Without this, the end of the gate's log would hide the faults.
        drop(self.gate);
        assert!(
            self.faults.is_empty(),
            "{}",
            self.faults.join("\n").replace('\0', "\\0")
        );
    }

    /// The name of a case's command in the table. `None` if the server doesn't have it.
    fn name_of(&self, case: &str) -> Option<String> {
        let words: Vec<String> = case.split(' ').take(2).map(str::to_lowercase).collect();
        let has_subcommands = self.table.get(&words[0])?[9] != Value::Array(Vec::new());
        let name = if has_subcommands {
            words.join(" ")
        } else {
            words[0].clone()
        };
        self.table.contains_key(&name).then_some(name)
    }

    fn bytes_of(&mut self, case: &str) -> Vec<u8> {
        let case = case.replace("{other}", &format!("127.0.0.1 {}", self.other.port));
        let words = case.split(' ').enumerate().map(|(at, word)| match word {
            _ if at == 0 && self.renamed.contains(&word) => format!("_{}", &word[1..]).into_bytes(),
            "\"\"" => Vec::new(),
            "{sha}" => self
                .direct
                .ask("SCRIPT LOAD return(redis.call('del',KEYS[1]))")
                .into(),
            "{sha_ro}" => self
                .direct
                .ask("SCRIPT LOAD return(redis.pcall('del',KEYS[1]).ok)")
                .into(),
            "{dump}" => {
                let mut cli = program("/usr/bin/redis-cli", self.server.folder.path());
                let dump = cli.args(["-p", &self.server.port.to_string(), "--raw", "DUMP", "s"]);
                dump.output()
                    .unwrap()
                    .stdout
                    .strip_suffix(b"\n")
                    .unwrap()
                    .to_vec()
            }
            _ => word.replace("{nul}", "\0").into_bytes(),
        });
        let words: Vec<Vec<u8>> = words.collect();
        written(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    /// Gives the server the data of [`DATA`], and returns their snapshot.
    fn reset(&mut self) -> Keys {
        let commands: Vec<Vec<u8>> = lines(DATA).map(|line| self.bytes_of(line)).collect();
        self.direct.send("FLUSHALL");
        self.direct.send_bytes(&commands.concat());
        for reply in self.direct.replies(commands.len() + 1) {
            assert!(!is_error(&reply) || reply.contains("unknown command"), "{reply}");
        }
        self.snapshot()
    }

    fn snapshot(&mut self) -> Keys {
        self.direct
            .send_bytes(&written(&[b"EVAL", SNAPSHOT.as_bytes(), b"0"]));
        let reply = self.direct.reply();
        assert!(!is_error(&reply), "{reply}");
        reply.split_whitespace().map(String::from).collect()
    }

    /// The keys whose marks the present token has raised.
    fn fenced(&self) -> Keys {
        let (fences, token) = (fences(&self.gate), self.token.to_string());
        let raised = fences.iter().filter(|fence| fence["mark"] == *token);
        raised
            .map(|fence| fence["resource"].as_str().unwrap().to_owned())
            .collect()
    }
}

/// Sends a command, and returns its reply. For a transaction, these are the replies to all its parts.
fn ask(client: &mut Client, command: &[u8], in_transaction: bool) -> String {
    if !in_transaction {
        client.send_bytes(command);
        return client.reply();
    }
    client.send_bytes(&[&written(&[b"MULTI"]), command, &written(&[b"EXEC"])].concat());
    client.replies(3).join(" ")
}

fn is_error(reply: &str) -> bool {
    reply.starts_with('-') || reply.starts_with("+OK -") || reply.starts_with("+OK +QUEUED [-")
}

/// The keys that differ between two snapshots.
fn changed(before: &Keys, after: &Keys) -> Keys {
    let different = before.symmetric_difference(after);
    different
        .map(|entry| entry.rsplit_once('=').unwrap().0.to_owned())
        .collect()
}

fn table_of(server: &Server) -> BTreeMap<String, Value> {
    let mut cli = program("/usr/bin/redis-cli", server.folder.path());
    let printed = run(cli.args(["-p", &server.port.to_string(), "--json", "COMMAND"]));
    let commands: Vec<Value> = serde_json::from_str(&printed.assert_success().out).unwrap();
    let entries = commands
        .iter()
        .flat_map(|entry| entry[9].as_array().unwrap().iter().chain([entry]));
    let name = |entry: &Value| entry[0].as_str().unwrap().to_lowercase().replace('|', " ");
    entries.map(|entry| (name(entry), entry.clone())).collect()
}

fn has(flags: &Value, flag: &str) -> bool {
    flags.as_array().unwrap().contains(&flag.into())
}
