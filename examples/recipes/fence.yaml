listeners:
  - name: postgres
    bind: "127.0.0.1:5433"
    protocol: postgres
    upstream: { url: "tcp://127.0.0.1:5432", settle_after: 30s, username: gate, password_file: gate.password }
    rules:
      - name: orders
        scope: transaction
        match: { user: app }
        resource: { startup_option: fencegate.resource }
        token: { startup_option: fencegate.token }
        forget_after: 1h
  - name: mysql
    bind: "127.0.0.1:3307"
    protocol: mysql
    upstream: { url: "tcp://127.0.0.1:3306", settle_after: 30s, username: gate, password_file: gate.password }
    rules:
      - name: orders
        scope: transaction
        match: { user: app }
        resource: { connection_attribute: fencing_resource }
        token: { connection_attribute: fencing_token }
        forget_after: 1h
  - name: redis
    bind: "127.0.0.1:6380"
    protocol: redis
    upstream: { url: "tcp://127.0.0.1:6379" }
    rules:
      - name: orders
        scope: transaction
        match: { keys: "orders:{id}*" }
        resource: "orders/{id}"
        token: { connection: true }
        forget_after: 1h
