//! A reload gives a resource another name. An old holder stays shut out, and the present holder goes on.

use crate::harness::gate::sessions::{self, Backend, Manners};
use crate::harness::gate::{Gate, RULE, Setup, Stub, ask, put, rule_with, start_with, wait_until};
use crate::harness::ports::free_port;
use crate::harness::redis::{self, Client};

fn change_rules(gate: &mut Gate, from: &str, to: &str) {
    assert!(gate.setup.rules.contains(from), "{from}");
    gate.setup.rules = gate.setup.rules.replace(from, to);
    gate.reload();
}

#[test]
fn each_fence_of_a_request_keeps_its_own_token() {
    for (format, controller) in [("pair", "1.1"), ("integer", "100")] {
        let rules = r#"
      - name: both
        match: { path: "/{bucket}" }
        fences:
          - { resource: controller, token: { header: Controller, format: FORMAT } }
          - { resource: "old/{bucket}", token: { header: Leader } }
"#;
        let (_stub, mut gate) = start_with(Setup::rules(&rules.replace("FORMAT", format)));
        let write = |field, token: u64| {
            ask("PUT", "/a")
                .field("Controller", controller)
                .field(field, token)
        };
        gate.send(write("Leader", 34)).assert_ok();
        change_rules(&mut gate, "old/", "new/");
        gate.send(write("Leader", 33)).assert_status(412, "stale-token");
        change_rules(&mut gate, "Leader", "Epoch");
        gate.send(write("Epoch", 33)).assert_status(412, "stale-token");
        gate.send(write("Epoch", 34)).assert_ok();
    }
}

#[test]
fn a_later_rule_with_the_same_path_can_rename_too() {
    let rules = r#"
      - { name: puts, match: { path: "/{bucket}", methods: [PUT] }, resource: old, token: { header: Fencing-Token } }
      - { name: rest, match: { path: "/{bucket}" }, resource: old, token: { header: Fencing-Token } }
"#;
    let (_stub, mut gate) = start_with(Setup::rules(rules));
    gate.send(put("/a", 34)).assert_ok();
    change_rules(&mut gate, "\" }, resource: old", "\" }, resource: new");
    gate.send(ask("DELETE", "/a").token(33))
        .assert_status(412, "stale-token");
}

#[test]
fn old_names_outlast_a_configuration_that_does_not_fence_them() {
    for pause in [
        RULE.replace("/{bucket}/{*key}", "/z/{bucket}"),
        rule_with(RULE, "mode: observe"),
    ] {
        let rule = RULE.replace("/{bucket}/{*key}", "/a/{bucket}");
        let (_stub, mut gate) = start_with(Setup::rules(&rule));
        gate.send(put("/a/k", 34)).assert_ok();
        change_rules(&mut gate, &rule, &pause);
        change_rules(&mut gate, &pause, &rule.replace("bucket/", "new/"));
        gate.send(put("/a/k", 33)).assert_status(412, "stale-token");
    }
}

/// A further listener for the stub, to follow the rules of the first one.
fn listener(name: &str, bind: &str, stub: &Stub, resource: &str) -> String {
    let rules = RULE.replace("bucket/{bucket}", resource);
    let url = format!("http://127.0.0.1:{}", stub.port);
    format!("\n  - name: {name}\n    bind: {bind:?}\n    upstream: {{ url: {url:?} }}\n    rules:{rules}")
}

#[test]
fn a_listener_with_a_new_name_gives_its_resources_to_no_other_one() {
    let restart: fn(&mut Gate) = |gate| {
        gate.stop();
        gate.start_on_its_ports();
    };
    for apply in [restart, |gate| gate.reload()] {
        let (stub, port) = (Stub::start(), free_port());
        let rules = [
            RULE.to_owned(),
            listener("one", &format!("127.0.0.1:{port}"), &stub, "job-a"),
            listener("two", &format!("127.0.0.2:{port}"), &stub, "job-b"),
        ];
        let mut gate = Setup::rules(&rules.concat()).start(stub.port);
        put("/a/k", 100).send(port).assert_ok();
        for (from, to) in [("name: one", "name: first"), ("name: first", "name: one")] {
            gate.setup.rules = gate.setup.rules.replace(from, to);
            apply(&mut gate);
            gate.send(put("/b/k", 5)).assert_ok();
            put("/a/k", 99).send(port).assert_status(412, "stale-token");
            assert!(!gate.log().contains("new names"), "{}", gate.log());
        }
    }
}

#[test]
fn a_listener_that_moves_to_the_port_of_a_removed_one_is_not_its_only_successor() {
    let stub = Stub::start();
    let [first, second] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port()));
    let rules = [
        RULE.to_owned(),
        listener("one", &first, &stub, "job-a"),
        listener("two", &second, &stub, "job-b"),
    ];
    let mut gate = Setup::rules(&rules.concat()).start(stub.port);
    gate.raise("job-a", 100);
    gate.stop();
    gate.setup.rules = RULE.to_owned() + &listener("two", &first, &stub, "job-b");
    gate.start_on_its_ports();
    gate.send(put("/a/k", 99)).assert_status(412, "stale-token");
}

#[test]
fn a_path_that_the_earlier_rules_refused_has_its_old_name_too() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.send(put("/a/k/x", 34)).assert_ok();
    gate.setup.listener.push("paths: lenient".into());
    change_rules(&mut gate, "bucket/", "new/");
    gate.send(put("/a/k%2Fx", 33)).assert_status(412, "stale-token");
    gate.send(put("/a/k%2Fx", 34)).assert_ok();
}

#[test]
fn a_destination_has_its_old_name_too() {
    let (_stub, mut gate) = start_with(Setup::default());
    gate.send(put("/b/k", 34)).assert_ok();
    change_rules(&mut gate, "bucket/{bucket}", "all");
    let move_with = |token: u64| ask("MOVE", "/a/k").field("Destination", "/b/k").token(token);
    gate.send(move_with(33)).assert_status(412, "stale-token");
    gate.send(move_with(34)).assert_ok();
}

#[test]
fn a_rule_that_only_observed_leaves_no_old_name() {
    let observing = rule_with(RULE, "mode: observe").replace("bucket/{bucket}", "all");
    let (_stub, mut gate) = start_with(Setup::rules(&observing));
    change_rules(&mut gate, &observing, RULE);
    gate.send(put("/a/k", 34)).assert_ok();
    gate.send(put("/b/k", 5)).assert_ok();
}

#[test]
fn every_kind_of_redis_write_keeps_its_old_names_with_their_own_tokens() {
    let rules = r#"
      - { name: seen, match: { keys: "x:*" }, mode: observe, resource: x, token: { connection: true, pattern: 'c=(\d+)' } }
      - { name: flush, match: { commands: [FLUSHALL] }, resource: old, token: { connection: true, pattern: 'l=(\d+)' } }
      - name: both
        match: { keys: "o:*" }
        fences:
          - { resource: controller, token: { connection: true, pattern: 'c=(\d+)' } }
          - { resource: old, token: { connection: true, pattern: 'l=(\d+)' } }
"#;
    let (_server, mut gate) = redis::start_with(redis::setup(rules));
    let [mut old, mut new] = [33, 34].map(|token| {
        let mut client = Client::of(gate.port);
        assert_eq!(client.ask(&format!("CLIENT SETNAME c=100,l={token}")), "+OK");
        client
    });
    assert_eq!(new.ask("SET o:1 v"), "+OK");
    change_rules(&mut gate, "old", "new");
    let commands = ["FLUSHALL", "SET o:1 v", "MSET x:1 v o:1 v"];
    for command in commands {
        let reply = old.ask(command);
        assert!(reply.contains("stale token 33 < 34"), "{command}: {reply}");
    }
    assert_eq!(commands.map(|command| new.ask(command)), ["+OK"; 3]);
}

#[test]
fn each_fence_of_a_tcp_session_keeps_its_own_token() {
    let rules = "
      - name: both
        fences:
          - { resource: controller, token: { proxy_tlv: 0xE0 } }
          - { resource: old, token: { proxy_tlv: 0xE1 } }
";
    let backend = Backend::start(Manners::default());
    let mut gate = sessions::tcp(rules).start(backend.port);
    gate.raise("old", 34);
    change_rules(&mut gate, "old", "new");
    let open = |leader: &[u8]| sessions::open(&gate, &sessions::header(&[(0xE0, b"100"), (0xE1, leader)]));
    sessions::assert_reset(&mut open(b"33"));
    let _holder = open(b"34");
    wait_until("the holder", || gate.decided("both", "raised") > 0.0);
}
