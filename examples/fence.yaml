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
        missing: pass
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
        missing: pass
        forget_after: 1h
