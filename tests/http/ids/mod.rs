//! Rules for an API as it really is: typed ids, ids and conditions in bodies, a rule's own `safe_methods`, and `required`.

mod bounds;
mod captures;
mod conditions;
mod files;
mod renames;
mod spellings;
mod types;

use std::cell::Cell;

use crate::harness::gate::{self, Ask, Gate, Setup, Stub, ask, start_with};

const SHOP: &str = r#"
      - { name: order, match: { path: "/orders/{id:int}" }, resource: "order/{id}", token: &token { header: Fencing-Token } }
      - name: batch
        match: { path: /orders/batch }
        captures: { id: { json: "$.orders[*].id", type: int } }
        resource: "order/{id}"
        token: *token
      - name: page
        match: { path: /order.php }
        safe_methods: []
        captures: { id: { form: id, type: int } }
        resource: "order/{id}"
        token: *token
      - name: rpc-read
        match: { path: /rpc, json: { "$.method": "order.get*" } }
        safe_methods: [POST]
        captures: { id: { json: "$.params.id", type: int } }
        resource: "order/{id}"
        token: *token
      - name: rpc
        match: { path: /rpc, json: { "$.method": "order.*" } }
        captures: { id: { json: "$.params.id", type: int } }
        resource: "order/{id}"
        token: *token
      - name: soap
        match: { path: /soap }
        captures: { id: { xml: "//OrderId", type: int } }
        resource: "order/{id}"
        token: *token
"#;
const JSON: &str = "application/json";
const FORM: &str = "application/x-www-form-urlencoded";

fn post(target: &str, kind: &str, body: impl Into<Vec<u8>>) -> Ask {
    ask("POST", target).field("Content-Type", kind).body(body)
}

fn batch(ids: &[&str]) -> Ask {
    let orders: Vec<_> = ids.iter().map(|id| format!(r#"{{"id":{id}}}"#)).collect();
    post(
        "/orders/batch",
        JSON,
        format!(r#"{{"orders":[{}]}}"#, orders.join(",")),
    )
}

/// A gate and its store. Each request gets a higher token than those before it.
struct Shop {
    store: Stub,
    gate: Gate,
    token: Cell<u64>,
}

impl Shop {
    fn new(setup: Setup) -> Shop {
        let (store, gate) = start_with(setup);
        let token = Cell::new(100);
        Shop { store, gate, token }
    }

    fn with(rules: &str) -> Shop {
        Shop::new(Setup::rules(rules))
    }

    /// The request reaches the store, and raises exactly these marks.
    #[track_caller]
    fn assert_raises(&self, request: Ask, resources: &[&str]) {
        let shown = String::from_utf8_lossy(&request.bytes()).into_owned();
        let (reply, has_arrived, raised) = self.send(request);
        assert!(has_arrived, "{shown:.300}: {reply:?}");
        assert_eq!(raised, resources, "{shown:.300}");
    }

    /// The gate refuses the request with these words, raises nothing, and sends nothing.
    #[track_caller]
    fn assert_refuses(&self, request: Ask, reason: &str, words: &str) {
        let shown = String::from_utf8_lossy(&request.bytes()).into_owned();
        let (reply, has_arrived, raised) = self.send(request);
        assert!(!has_arrived && raised.is_empty(), "{shown:.300}: {raised:?}");
        let detail = reply.json()["detail"].as_str().unwrap().to_owned();
        assert!(
            reply.reason() == reason && detail.contains(words),
            "{shown:.300}: {} {detail}",
            reply.reason()
        );
    }

    fn send(&self, request: Ask) -> (gate::Reply, bool, Vec<String>) {
        let token = self.token.replace(self.token.get() + 1).to_string();
        let arrivals = || self.store.look(|state| state.arrived.len());
        let before = arrivals();
        let reply = self.gate.send(request.token(&token));
        let raised = gate::fences(&self.gate)
            .into_iter()
            .filter(|fence| fence["highest"] == *token);
        let names = raised.map(|fence| fence["resource"].as_str().unwrap().to_owned());
        (reply, arrivals() > before, names.collect())
    }
}
