# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of services with any protocol over TCP. It fences whole sessions: when a newer holder connects,
# fencegate ends the sessions of older holders. docs/protocols.md explains how.
#
# This command says what a rule does with a session:
#   fencegate explain -c config/tcp.yaml --listener anything --resource orders/1 --token 34
store: { kind: file, path: ./fencegate-data }

listeners:
  # The resource and the token come in a PROXY header, version 2. A load balancer adds it (HAProxy 2.9 and newer, with
  # set-proxy-v2-tlv-fmt), or the client itself.
  - name: anything
    protocol: tcp
    bind: "127.0.0.1:7001"
    # accept_proxy: true                # needed if a load balancer adds a PROXY header before a FENCE line
    # TLS to clients. The PROXY header comes before TLS, so it is not encrypted.
    #tls: { cert_file: /etc/fencegate/cert.pem, key_file: /etc/fencegate/key.pem, client_ca_file: /etc/fencegate/clients.pem }
    upstream:
      url: "${BACKEND_URL:-tcp://127.0.0.1:7000}"     # or unix:/run/backend.sock
      # How long the bytes of a session may still take effect after its connection was lost. When fencegate ends a
      # session, it also waits this long for the store to close its side. Set more than the store's longest pause.
      settle_after: 30s
      #tls: { ca_file: /etc/fencegate/backend-ca.pem }   # TLS to the store. Not together with proxy_protocol
      proxy_protocol: v2                # sends the client's address to the store. The default is none
      # connect_timeout: 2s
      # max_connections: 1024
    # Without idle_timeout, a session may be idle forever.
    # limits: { header_timeout: 10s, max_header_bytes: 64KiB, max_waiting: 1024 }
    # A TCP listener has exactly one rule.
    rules:
      - name: by-tlv
        resource: { proxy_tlv: 0xE0 }   # as UTF-8
        token: { proxy_tlv: 0xE1 }      # as text. `format` can be integer, hex or pair
        # Who may send tokens. This is the address that really connects, not the one in the PROXY header.
        allow: { cidr: [127.0.0.0/8, "::1", 10.0.0.0/8] }
        # missing: deny                 # for sessions without a token. Also: pass, pass_until_fenced
        # drain_timeout: 35s            # how long a new holder waits for older sessions before it is refused

  # For a client that can't send a PROXY header. Its first line is `FENCE orders/1 34`.
  - name: by-first-line
    protocol: tcp
    bind: "127.0.0.1:7002"
    upstream: { url: "${BACKEND_URL:-tcp://127.0.0.1:7000}", settle_after: 30s }
    rules:
      - { name: by-preface, resource: { preface: true }, token: { preface: true } }

  # The whole store is one resource. Clients without a FENCE line pass until the first client sends one.
  # It is another store than above. Otherwise a stale holder of orders/1 could write through this listener.
  - name: one-resource
    protocol: tcp
    bind: "127.0.0.1:7003"
    upstream: { url: "${WHOLE_BACKEND_URL:-tcp://127.0.0.1:7010}", settle_after: 30s }
    rules:
      - { name: whole, resource: backend, token: { preface: true }, missing: pass_until_fenced }
