//! A token that a client sends takes effect, or is an error. After the error, the older token doesn't count.

use crate::harness::backends;
use crate::harness::redis::{Client, RULES, assert_contains, setup, start, start_with};

#[test]
fn token_counts_in_each_spelling_of_its_command() {
    let (_server, gate) = start();
    assert_eq!(Client::holder(&gate, 34).ask("SET orders:1 a"), "+OK");
    for commands in [
        "fEnCe \"33\"\n",
        "Client SetName 'a,fencing-token=33'\r\n",
        "hello 2 setname fencing-token=34 SETNAME fencing-token=33\r\n",
        "MULTI\r\nFENCE 33\r\nDISCARD\r\n",
    ] {
        let mut client = Client::holder(&gate, 34);
        client.send_bytes(commands.as_bytes());
        client.replies(commands.lines().count());
        assert_contains(&client.ask("SET orders:1 late"), &["-FENCED stale token 33"]);
    }
}

#[test]
fn token_in_a_form_that_no_rule_reads_is_an_error() {
    let (_server, gate) = start();
    let (_other, with_pattern) = start_with(setup(
        &RULES
            .replace("true }", r"true, pattern: 'holder-(\d+)' }")
            .replace(
                r"undeclared_keys: true, pattern: 'holder-(\d+)'",
                "undeclared_keys: true",
            ),
    ));
    for (gate, command) in [
        (&gate, "CLIENT SETNAME Fencing-Token=33"),
        (&gate, "CLIENT SETNAME app,fencing_token=33"),
        (&gate, "HELLO 2 SETNAME fencegate.token:33"),
        (&gate, "CLIENT SETINFO LIB-NAME fencing-token=33"),
        (&gate, "AUTH fencing-token=33 secret"),
        (&with_pattern, "CLIENT SETNAME fencing-token=33"),
    ] {
        let mut client = Client::of(gate.port);
        assert_eq!(client.ask("FENCE 34"), "+OK");
        assert_contains(&client.ask(command), &["-FENCED malformed token"]);
        assert_contains(&client.ask("SET orders:1 late"), &["-FENCED m"]);
    }
    let mut client = Client::holder(&gate, 34);
    assert!(!client.ask("CLIENT SETINFO LIB-VER 5.0.1").contains("FENCED"));
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
}

#[test]
fn after_a_refused_token_nothing_passes_until_the_next_one() {
    let (server, gate) = start();
    for (commands, replies) in [
        ("CLIENT SETNAME \"a fencing-token=33\"\n", 1),
        ("CLIENT SETNAME a fencing-token=33\n", 1),
        ("HELLO 4 SETNAME fencing-token=33\n", 1),
        ("FENCE orders/1 33\n", 1),
        ("MULTI\nCLIENT SETNAME fencing-token=33\nEXEC\n", 3),
        // `fencegate hold` sends its token like this. The rules here read no pairs.
        ("CLIENT REPLY SKIP\nFENCE 3.3\n", 0),
    ] {
        let mut client = Client::holder(&gate, 34);
        client.send_bytes(commands.as_bytes());
        assert!(
            replies == 0 || client.replies(replies).pop().unwrap().starts_with('-'),
            "{commands}"
        );
        for write in ["SET orders:1 late", "SET free:1 late"] {
            assert_contains(&client.ask(write), &["-FENCED malformed token"]);
        }
        assert_eq!(client.ask("FENCE 34"), "+OK");
        assert_eq!(client.ask("DEL orders:1 free:1"), ":0");
    }
    let mut client = Client::holder(&gate, 34);
    assert_contains(&client.ask("HELLO 4 SETNAME fencing-token=34"), &["NOPROTO"]);
    assert_eq!(client.ask("SET orders:1 a"), "+OK");
    assert_eq!(server.client().ask("DBSIZE"), ":1");
}

#[test]
fn redis_py_reports_a_misspelt_name() {
    let (server, gate) = start();
    let script = format!(
        "import redis\ntry: redis.Redis(port={}, client_name='fencing_token=33').set('free:1', 'a')\nexcept redis.ResponseError as error: print(error)",
        gate.port
    );
    let folder = tempfile::tempdir().unwrap();
    let said = backends::run(
        backends::program(&backends::python_with(&["redis"]), folder.path()).args(["-c", &script]),
    );
    assert_contains(&said.out, &["FENCED malformed token"]);
    assert_eq!(server.client().ask("DBSIZE"), ":0");
}
