# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of an OpenSearch cluster whose clients find the nodes by sniffing (docs/clusters.md):
#   fencegate hold --lock etcd://127.0.0.1:2379/nightly --claim tcp://127.0.0.1:7002/opensearch \
#       --catch '*:9200=tcp://127.0.0.1:7002/opensearch' --direct none -- ./nightly.sh
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: opensearch
    protocol: tcp
    bind: "${GATE_BIND:-127.0.0.1:7002}"
    upstream:
      destinations: ["${NODES_CIDR:-10.0.1.0/24}:9200"]
      # A node closes the connection at once, but goes on with a write. By default, a write waits a minute for its shard.
      after_close: in_doubt
      # Set more than your longest write takes. With --claim, a new holder waits this time out before its job starts.
      settle_after: "${SETTLE_AFTER:-90s}"
    rules:
      - name: cluster
        resource: opensearch
        token: { preface: true }
        missing: deny
        allow: { cidr: ["${JOBS_CIDR:-127.0.0.0/8}"] }
        drain_timeout: 185s             # more than twice settle_after
