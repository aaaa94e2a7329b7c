# The rules for each of the services. `required` is off: it would also refuse a write whose id the gate has misread.
store: { kind: file, path: ./marks }
admin: { bind: "127.0.0.1:${ADMIN}" }
locks:
  - { name: orders, lock: "order/{id}", resource: "order/{id}" }
  - { name: carts, lock: "cart/{id}", resource: "cart/{id}" }
x-order: &order { resource: "order/{id}", token: &token { header: Fencing-Token } }
x-cart: &cart { resource: "cart/{id}", token: *token }
listeners:
  - name: shop
    bind: "127.0.0.1:${GATE}"
    upstream: { url: "http://127.0.0.1:${PORT}", settle_after: 1s }
    unmatched: { reads: deny, writes: deny }
    rules:
      - { name: quote, match: { path: "/orders/{_id:int}/quote", methods: [POST] }, action: pass }
      - { <<: *order, name: order, match: { path: "/orders/{id:int}" } }
      - { <<: *order, name: step, match: { path: "/orders/{id:int}/{_step}" } }
      - { <<: *order, name: batch, match: { path: /orders/batch }, captures: { id: { json: "$.orders[*].id", type: int } } }
      - { <<: *order, name: update, match: { path: /orders/update }, captures: &form { id: { form: id, type: int } } }
      - { <<: *order, name: old-page, match: { path: /order.php }, safe_methods: [], captures: *form }
      - { <<: *order, name: show, match: { path: /order }, safe_methods: [POST], captures: *form }
      - { <<: *order, name: refund, match: { path: /refunds }, captures: { id: { json: "$.id", type: int } } }
      - { <<: *order, name: soap, match: { path: /soap }, captures: { id: { xml: "//OrderId", type: int } } }
      - { <<: *cart, name: cart, match: { path: "/carts/{id:uuid}" } }
      - { <<: *cart, name: new-cart, match: { path: /carts }, captures: { id: { json: "$.id", type: uuid } } }

      - <<: *order
        name: json-rpc-read
        match: { path: /rpc, json: { "$.method": "order.get*" } }
        safe_methods: [POST]
        captures: &params { id: { json: ["$.params.id", "$[*].params.id"], type: int } }
      - { <<: *order, name: json-rpc, match: { path: /rpc }, captures: *params }

      - <<: *order
        name: xml-rpc-read
        match: { path: /RPC2, xml: { /methodCall/methodName: "order.get*" } }
        safe_methods: [POST]
        captures: &first { id: { xml: "/methodCall/params/param[1]/value/*", type: int } }
      - <<: *order
        name: xml-rpc-multicall
        match: { path: /RPC2, xml: { /methodCall/methodName: system.multicall } }
        captures: { id: { xml: "//member/value/array/data/value[1]/*", type: int } }
      - { <<: *order, name: xml-rpc, match: { path: /RPC2 }, captures: *first }
