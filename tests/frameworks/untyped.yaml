# A rule that reads no types and no bodies. The test must find the late writes that it lets through.
store: { kind: file, path: ./marks }
admin: { bind: "127.0.0.1:${ADMIN}" }
listeners:
  - name: shop
    bind: "127.0.0.1:${GATE}"
    upstream: { url: "http://127.0.0.1:${PORT}", settle_after: 1s }
    rules:
      - { name: order, match: { path: "/orders/{id}" }, resource: "order/{id}", token: { header: Fencing-Token } }
