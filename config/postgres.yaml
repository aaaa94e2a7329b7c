# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of PostgreSQL. When a newer holder logs in, older holders can't run any statement, not even COMMIT.
# docs/protocols.md explains how.
#
# With these rules, a pooler between the clients and the gate would mix their tokens. For that, see docs/pools.md.
#
# A client sends its token with the login:
#   PGOPTIONS='-c fencegate.token=34' psql -h 127.0.0.1 -p 5433 -U app ledger
# This command says what the rules do with a login:
#   fencegate explain -c config/postgres.yaml --token 34 database=ledger user=app
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: postgres
    protocol: postgres
    bind: "127.0.0.1:5433"
    #tls: { cert_file: /etc/fencegate/cert.pem, key_file: /etc/fencegate/key.pem }   # clients must then use TLS
    upstream:
      url: "${POSTGRES_URL:-tcp://127.0.0.1:5432}"
      # How long a statement may still take effect after its connection was lost. Set the server's statement_timeout
      # below this time. But statement_timeout doesn't limit a COMMIT, which can run deferred triggers or wait for a
      # synchronous replica. So this time must also be longer than your slowest COMMIT.
      settle_after: 30s
      #tls: { ca_file: /etc/fencegate/server-ca.pem }
    # The first rule that matches a login takes the session. A session that no rule takes is refused.
    # Keep `database` in each match: from another database, a stale holder could drop this one.
    rules:
      # This user needs no token. Give it no right to write: a client can leave the read-only mode.
      - name: readers
        match: { database: ledger, user: reports }
        resource: "pg/{database}"
        token: { startup_option: fencegate.token }
        read_only_without_token: true

      - name: writers
        match: { database: ledger }
        resource: "pg/{database}"
        token: { startup_option: fencegate.token }
        # For a client that can set only its name, as in PGAPPNAME='nightly token=34':
        # token: { application_name: true, pattern: 'token=(\d+)' }
