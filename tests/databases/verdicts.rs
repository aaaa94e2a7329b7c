//! One table of cases runs through all five protocols, and through `fencegate explain` for each of them.
//!
//! Each case has one rule with two fences, `a` and `b`, and one write. The test looks at what the client is
//! told, at what the store has got, and at the decision that the gate counts. A listener that only observes must
//! report the same refusals.

use std::io::Read;

use crate::databases::database::{Database, insert};
use crate::harness::gate::sessions::{self, Backend, Manners};
use crate::harness::gate::{Front, Gate, Setup, Stub, ask, wait_until};
use crate::harness::redis;
use crate::traffic;

struct Case {
    /// Further keys of the rule.
    keys: &'static str,
    /// The resource of the second fence. That of the first is `one`.
    second: &'static str,
    /// The mark of `one`; 0 for none.
    mark: u64,
    /// The tokens for both fences; empty for none.
    tokens: [&'static str; 2],
    /// `Ok`: the write lands. Both sides have the decision in the metrics.
    outcome: Result<&'static str, &'static str>,
    /// How the decision of `explain` begins.
    explained: &'static str,
}

const fn case(
    (keys, second): (&'static str, &'static str),
    mark: u64,
    tokens: [&'static str; 2],
    outcome: Result<&'static str, &'static str>,
    explained: &'static str,
) -> Case {
    Case {
        keys,
        second,
        mark,
        tokens,
        outcome,
        explained,
    }
}

const APART: (&str, &str) = ("", "two");
const SAME: (&str, &str) = ("", "one");
const PASS: &str = "missing: pass,";
const UNTIL: &str = "missing: pass_until_fenced,";
const ELSEWHERE: &str = "allow: { cidr: [10.0.0.0/8] }, missing: pass,";
const OBSERVE: &str = "mode: observe,";
const OBSERVE_ELSEWHERE: &str = "mode: observe, allow: { cidr: [10.0.0.0/8] },";

#[rustfmt::skip]
const CASES: &[Case] = &[
    case(APART, 34, ["34", "1"], Ok("raised"), "compared"),
    case(APART, 34, ["33", "1"], Err("stale-token"), "compared"),
    case(APART, 0, ["", ""], Err("missing-token"), "missing-token"),
    case(APART, 0, ["34", ""], Err("missing-token"), "missing-token"),
    case(APART, 0, ["", "34"], Err("missing-token"), "missing-token"),
    case(APART, 0, ["34", "x"], Err("malformed-token"), "malformed-token"),
    case(SAME, 34, ["34", "34"], Ok("admitted"), "compared"),
    case(SAME, 34, ["34", "35"], Err("bad-request"), "bad-request"),
    case(SAME, 34, ["35", "34"], Err("bad-request"), "bad-request"),
    case((PASS, "one"), 34, ["", ""], Ok("passed"), "counts as older"),
    case((PASS, "one"), 34, ["34", ""], Ok("admitted"), "compared"),
    case((PASS, "one"), 34, ["", "33"], Err("stale-token"), "compared"),
    case((PASS, "two"), 34, ["34", "x"], Err("malformed-token"), "malformed-token"),
    case((UNTIL, "two"), 0, ["", ""], Ok("passed"), "has seen one"),
    case((UNTIL, "two"), 34, ["", ""], Err("missing-token"), "has seen one"),
    case((UNTIL, "one"), 0, ["34", ""], Err("missing-token"), "missing-token"),
    case((UNTIL, "one"), 0, ["", "34"], Err("missing-token"), "missing-token"),
    case((ELSEWHERE, "two"), 0, ["", ""], Ok("passed"), "counts as older"),
    case((ELSEWHERE, "two"), 0, ["", "34"], Err("not-allowed"), "not-allowed"),
    case(("allow: { cidr: [10.0.0.0/8] },", "two"), 0, ["34", ""], Err("missing-token"), "missing-token"),
    case((OBSERVE, "two"), 0, ["34", "1"], Ok("raised"), "observe"),
    case((OBSERVE, "two"), 0, ["", ""], Ok("missing"), "missing-token"),
    case((OBSERVE, "two"), 0, ["34", "x"], Ok("malformed"), "malformed-token"),
    case((OBSERVE, "one"), 0, ["34", "35"], Ok("malformed"), "bad-request"),
    case((OBSERVE_ELSEWHERE, "two"), 0, ["34", "1"], Ok("unmatched"), "not-allowed"),
];

/// A store, and how a client of its protocol sends two tokens.
trait Protocol {
    /// Where the rule finds the token with this letter.
    fn source(&self, letter: &str) -> String;
    fn setup(&self, rule: &str) -> Setup;
    fn port(&self) -> u16;
    /// Sends one write. The error is the text of the refusal.
    fn write(&self, gate: &Gate, tokens: &[(&str, &str)]) -> Result<(), String>;
    /// How many writes the store has got.
    fn landed(&self) -> usize;
    /// The arguments of `explain`; `None` if they can't describe these tokens.
    fn question(&self, tokens: &[(&str, &str)]) -> Option<Vec<String>>;
}

fn run(protocol: &dyn Protocol) {
    for case in CASES {
        let fence = |resource, letter| {
            format!(
                "{{ resource: {resource}, token: {{ {} }} }}",
                protocol.source(letter)
            )
        };
        let fences = [fence("one", "a"), fence(case.second, "b")].join(", ");
        let rule = format!("name: all, {} fences: [{fences}]", case.keys);
        let gate = protocol.setup(&rule).start(protocol.port());
        if case.mark > 0 {
            gate.raise("one", case.mark);
        }
        let tokens = ["a", "b"].into_iter().zip(case.tokens);
        let tokens: Vec<_> = tokens.filter(|(_, token)| !token.is_empty()).collect();
        let about = format!("{rule}, mark {}, {tokens:?}", case.mark);
        let before = protocol.landed();
        match (protocol.write(&gate, &tokens), case.outcome) {
            (Ok(()), Ok(decision)) => {
                crate::harness::gate::wait_until(&format!("{about}: {decision}"), || {
                    gate.decided("all", decision) >= 1.0
                });
            }
            (Err(text), Err(reason)) => assert!(text.contains(reason), "{about}: {text}"),
            (told, wanted) => panic!("{about}: {told:?} instead of {wanted:?}"),
        }
        assert_eq!(
            protocol.landed() - before,
            usize::from(case.outcome.is_ok()),
            "{about}"
        );
        if let Some(question) = protocol.question(&tokens) {
            let text = gate.explain(&question.iter().map(String::as_str).collect::<Vec<_>>());
            let decision = text
                .lines()
                .find(|line| line.starts_with("decision"))
                .unwrap_or_default();
            assert!(decision.contains(case.explained), "{about}: {text}");
            assert_eq!(
                decision.contains("observe"),
                case.keys.contains("observe"),
                "{about}: {text}"
            );
        }
        if !case.keys.contains("observe") {
            observe(protocol, case, &rule, &tokens);
        }
    }
}

/// A listener that only observes lets the write land, and reports the refusal of the enforcing one.
fn observe(protocol: &dyn Protocol, case: &Case, rule: &str, tokens: &[(&str, &str)]) {
    let setup = protocol.setup(rule).listener(traffic::OBSERVE);
    let gate = setup.start(protocol.port());
    if case.mark > 0 {
        let mark = case.mark.to_string();
        let second = if case.second == "one" { &mark } else { "1" };
        protocol.write(&gate, &[("a", &mark), ("b", second)]).unwrap();
    }
    let before = protocol.landed();
    assert_eq!(protocol.write(&gate, tokens), Ok(()), "{rule}, {tokens:?}");
    assert_eq!(protocol.landed(), before + 1, "{rule}, {tokens:?}");
    let mut reasons = traffic::reasons(&gate);
    // A login counts beside its statement.
    reasons.dedup();
    assert_eq!(reasons, Vec::from_iter(case.outcome.err()), "{rule}, {tokens:?}");
}

fn listed(rule: &str) -> String {
    format!("\n      - {{ {rule} }}")
}

/// `--token`, which gives one token to all fences.
fn one_token(tokens: &[(&str, &str)]) -> Option<Vec<String>> {
    match tokens {
        [] => Some(Vec::new()),
        [(_, a), (_, b)] if a == b => Some(vec!["--token".into(), (*a).into()]),
        _ => None,
    }
}

impl Protocol for Stub {
    fn source(&self, letter: &str) -> String {
        format!("header: Token-{letter}")
    }

    fn port(&self) -> u16 {
        self.port
    }

    fn setup(&self, rule: &str) -> Setup {
        let rule = format!("match: {{ path: '/{{*all}}' }}, {rule}");
        Setup::rules(&listed(&rule)).front(Front::Http1)
    }

    fn write(&self, gate: &Gate, tokens: &[(&str, &str)]) -> Result<(), String> {
        let add = |put: crate::harness::gate::Ask, (letter, token): &(&str, &str)| {
            put.field(&format!("Token-{letter}"), token)
        };
        let reply = gate.send(tokens.iter().fold(ask("PUT", "/b/k").body("x"), add));
        if reply.status == 200 {
            Ok(())
        } else {
            Err(reply.reason().to_owned())
        }
    }

    fn landed(&self) -> usize {
        self.journal().len()
    }

    fn question(&self, tokens: &[(&str, &str)]) -> Option<Vec<String>> {
        let fields = tokens
            .iter()
            .map(|(letter, token)| format!("-HToken-{letter}: {token}"));
        Some(fields.chain(["PUT".into(), "/b/k".into()]).collect())
    }
}

impl Protocol for redis::Server {
    fn source(&self, letter: &str) -> String {
        format!(r"connection: true, pattern: '{letter}=(\w+)'")
    }

    fn port(&self) -> u16 {
        self.port
    }

    fn setup(&self, rule: &str) -> Setup {
        redis::setup(&listed(&format!("match: {{ keys: '*' }}, {rule}")))
    }

    fn write(&self, gate: &Gate, tokens: &[(&str, &str)]) -> Result<(), String> {
        let mut client = redis::Client::of(gate.port);
        let name: Vec<_> = tokens
            .iter()
            .map(|(letter, token)| format!("{letter}={token}"))
            .collect();
        assert_eq!(
            client.ask(&format!("CLIENT SETNAME job,{}", name.join(","))),
            "+OK"
        );
        let reply = client.ask("RPUSH writes x");
        if reply.starts_with(':') {
            Ok(())
        } else {
            Err(reply.replace(' ', "-"))
        }
    }

    fn landed(&self) -> usize {
        self.client().ask("LLEN writes")[1..].parse().unwrap()
    }

    fn question(&self, tokens: &[(&str, &str)]) -> Option<Vec<String>> {
        Some(
            [
                one_token(tokens)?,
                ["RPUSH", "writes", "x"].map(String::from).into(),
            ]
            .concat(),
        )
    }
}

impl Protocol for Backend {
    fn source(&self, letter: &str) -> String {
        format!("proxy_tlv: 0xE{letter}")
    }

    fn port(&self) -> u16 {
        self.port
    }

    fn setup(&self, rule: &str) -> Setup {
        sessions::tcp(&listed(rule))
    }

    fn write(&self, gate: &Gate, tokens: &[(&str, &str)]) -> Result<(), String> {
        let kind = |letter: &str| u8::from_str_radix(&format!("E{letter}"), 16).unwrap();
        let tlvs: Vec<_> = tokens
            .iter()
            .map(|(letter, token)| (kind(letter), token.as_bytes()))
            .collect();
        let mut session = sessions::open(gate, &[&sessions::header(&tlvs)[..], b"x"].concat());
        // A refused client is only reset. The log has the reason.
        session.read_exact(&mut [0]).map_err(|_| {
            wait_until("the refusal", || gate.log().contains("reason="));
            gate.log()
        })
    }

    fn landed(&self) -> usize {
        self.came().iter().map(|came| came.bytes.len()).sum()
    }

    fn question(&self, tokens: &[(&str, &str)]) -> Option<Vec<String>> {
        one_token(tokens)
    }
}

impl Protocol for Database {
    fn source(&self, letter: &str) -> String {
        format!("SOURCE: fencegate.{letter}")
    }

    fn port(&self) -> u16 {
        self.port
    }

    fn setup(&self, rule: &str) -> Setup {
        self.setup_with(&[rule])
    }

    fn write(&self, gate: &Gate, tokens: &[(&str, &str)]) -> Result<(), String> {
        let login = tokens
            .iter()
            .fold(self.login(gate.port), |login, (letter, token)| {
                login.with(&format!("fencegate.{letter}"), token)
            });
        login.ask(&insert(1)).map(drop)
    }

    fn landed(&self) -> usize {
        self.writes().len()
    }

    fn question(&self, tokens: &[(&str, &str)]) -> Option<Vec<String>> {
        let settings = tokens
            .iter()
            .map(|(letter, token)| format!("fencegate.{letter}={token}"));
        Some(
            settings
                .chain(["user=job".into(), format!("database={}", self.name)])
                .collect(),
        )
    }
}

#[test]
fn http_gives_the_verdicts_of_the_table() {
    run(&Stub::start());
}

#[test]
fn redis_gives_the_verdicts_of_the_table() {
    run(&redis::Server::start());
}

#[test]
fn tcp_gives_the_verdicts_of_the_table() {
    run(&Backend::start(Manners {
        echoes: true,
        ..Manners::default()
    }));
}

#[test]
fn postgres_gives_the_verdicts_of_the_table() {
    run(&Database::postgres());
}

#[test]
fn mysql_gives_the_verdicts_of_the_table() {
    run(&Database::mysql());
}
