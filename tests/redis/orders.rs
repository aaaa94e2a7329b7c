//! A lock for each order at several active gates: what it costs etcd, and what is left afterwards.

use parking_lot::Mutex;

use crate::harness::etcd::Etcd;
use crate::harness::gate::{Gate, Setup, ask};
use crate::harness::redis::{Client, Server, assert_contains, setup, until};

const PREFIX: &str = "/orders/";
/// Each test keeps three servers busy. Side by side on two cores, etcd would miss the gates' deadline.
static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

fn start(more: &str) -> (Etcd, Server, [Gate; 2]) {
    let (etcd, server) = (Etcd::one(), Server::start());
    // On a busy machine, the hundreds of raises of one pipeline outlast the default `drain_timeout`.
    let usual = "token: { connection: true }, drain_timeout: 1m";
    let rules = format!(
        r#"
      - {{ name: orders, match: {{ keys: "o:{{id}}" }}, resource: "o/{{id}}", {usual}, {more} }}
      - {{ name: kept, match: {{ keys: "k:{{id}}" }}, resource: "k/{{id}}", {usual}, forget_after: 1h }}
      - {{ name: jobs, match: {{ keys: "j:{{id}}" }}, resource: "j/{{id}}", {usual} }}
"#
    );
    let gates = [(); 2].map(|()| {
        let store = format!(
            "{{ kind: etcd, endpoints: {:?}, prefix: {PREFIX}, active: all }}",
            etcd.endpoints()
        );
        let gate = Setup {
            store,
            ..setup(&rules)
        }
        .start(server.port);
        until(|| ask("GET", "/readyz").send(gate.admin).status == 200);
        gate
    });
    (etcd, server, gates)
}

fn count(etcd: &Etcd, folder: &str) -> i64 {
    etcd.control().count(&format!("{PREFIX}{folder}"))
}

/// Sends `command` once for each number, which stands for `#`.
fn pipeline(client: &mut Client, command: &str, numbers: impl Iterator<Item = usize>) {
    let commands: Vec<String> = numbers.map(|n| command.replace('#', &n.to_string())).collect();
    client.send_all(&commands.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(client.replies(commands.len()), vec!["+OK"; commands.len()]);
}

/// The gate stays at a job for the usual time. So an order that it joins later and leaves sooner was left early.
fn assert_leaves_early(etcd: &Etcd, client: &mut Client, command: &str, staying: i64) {
    assert_eq!(client.ask(command), "+OK");
    let mut uses = 0;
    until(|| {
        uses = count(etcd, "use:");
        uses <= staying
    });
    assert_eq!(uses, staying);
}

#[test]
fn a_gate_leaves_an_order_early_and_stays_if_its_holder_comes_again() {
    let _turn = ONE_AT_A_TIME.lock();
    let (etcd, _server, [one, two]) = start("forget_after: 1h");
    let old = &mut Client::holder(&one, 5);
    assert_eq!(old.ask("SET j:1 x"), "+OK");
    assert_leaves_early(&etcd, old, "SET o:1 x", 1);
    pipeline(old, "MSET j:1 x o:1 x", 0..1);
    assert_leaves_early(&etcd, old, "SET o:2 x", 2);
    pipeline(&mut Client::holder(&two, 6), "SET o:# y", 1..3);
    for order in 1..3 {
        assert_contains(&old.ask(&format!("SET o:{order} late")), &["stale token 5 < 6"]);
    }
}

#[test]
fn a_gate_with_many_resources_leaves_early_also_without_forgetting() {
    let _turn = ONE_AT_A_TIME.lock();
    let (etcd, _server, [one, _]) = start("");
    let client = &mut Client::holder(&one, 5);
    pipeline(client, "SET o:# x", 0..64);
    assert_leaves_early(&etcd, client, "SET o:64 x", 64);
}

#[test]
fn a_pipeline_takes_resources_from_another_gate_in_shared_transactions() {
    let _turn = ONE_AT_A_TIME.lock();
    let (etcd, _server, [one, two]) = start("");
    for (token, command) in [(5, "SET o:# x"), (7, "MSET o:# x j:# x")] {
        // The first gate only joins, so it stays.
        pipeline(&mut Client::holder(&two, token), command, 0..300);
        let old = &mut Client::holder(&one, token);
        pipeline(old, command, 0..300);
        let before = etcd.control().revision();
        pipeline(&mut Client::holder(&two, token + 1), command, 0..300);
        let revisions = etcd.control().revision() - before;
        assert!(revisions < 250, "{command}: {revisions}");
        assert_contains(&old.ask("SET o:299 late"), &["stale token"]);
    }
}

#[test]
fn a_pipeline_that_comes_back_to_its_orders_joins_them_again_together() {
    let _turn = ONE_AT_A_TIME.lock();
    let (etcd, _server, [one, _]) = start("forget_after: 1h");
    let before = etcd.control().revision();
    pipeline(&mut Client::holder(&one, 5), "SET o:# x", (0..400).chain(0..400));
    let revisions = etcd.control().revision() - before;
    assert!(revisions < 70, "{revisions}");
}

#[test]
fn no_request_of_the_present_holder_fails_around_an_early_leave() {
    let _turn = ONE_AT_A_TIME.lock();
    let (_etcd, _server, gates) = start("forget_after: 1h");
    std::thread::scope(|scope| {
        for (order, gate) in gates.iter().cycle().take(4).enumerate() {
            let mut client = Client::of(gate.port);
            scope.spawn(move || {
                for token in 1..60 {
                    assert_eq!(client.ask(&format!("FENCE {token}")), "+OK");
                    for _ in 0..2 {
                        assert_eq!(client.ask(&format!("SET o:{order} x")), "+OK");
                        std::thread::sleep(std::time::Duration::from_millis(token % 10));
                    }
                }
            });
        }
    });
}

#[test]
fn many_marks_go_with_few_writes_of_the_floors_and_each_by_its_own_rule() {
    let _turn = ONE_AT_A_TIME.lock();
    let (etcd, _server, [one, two]) = start("forget_after: 4s");
    // More than two pages, whose names begin alike for different lengths.
    let names = (0..5000).map(|n| format!("o/a/long/beginning/{n}"));
    let names = names.chain(["o/a", "o/a/m", "o/\u{10ffff}", "k/1", "j/1"].map(String::from));
    let keys: Vec<String> = names.map(|name| format!("{PREFIX}mark/{name}")).collect();
    let mark = r#"{"format":1,"token":"9","token_format":"integer","raised_at_ms":1}"#;
    let busy = &mut Client::holder(&two, 20);
    assert_eq!(busy.ask("SET o:busy x"), "+OK");
    etcd.control().put_all(&keys, mark);
    until(|| {
        assert_eq!(busy.ask("SET o:busy x"), "+OK");
        count(&etcd, "mark/o/") == 1
    });
    assert_eq!(count(&etcd, "mark/"), 3);
    let floors = etcd
        .control()
        .must(async |mut etcd| etcd.get(format!("{PREFIX}floors"), None).await);
    assert_eq!(floors.kvs()[0].version(), 1);
    for gate in [&one, &two] {
        assert_contains(
            &Client::holder(gate, 8).ask("SET o:a late"),
            &["stale token 8 < 9", "the floor"],
        );
    }
}

#[test]
fn each_raise_of_a_pipeline_counts_as_one() {
    let _alone = ONE_AT_A_TIME.lock();
    let (_etcd, _server, gates) = start("forget_after: 1h");
    for token in 1..=6 {
        let mut client = Client::holder(&gates[usize::from(token % 3 == 0)], token);
        pipeline(&mut client, "SET o:# x", 0..200);
        pipeline(&mut client, "SET j:# x", 0..200);
    }
    for rule in ["orders", "jobs"] {
        let raised: f64 = gates.iter().map(|gate| gate.decided(rule, "raised")).sum();
        assert_eq!(raised, 1200.0, "{rule}");
    }
}
