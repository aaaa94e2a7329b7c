# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of a MongoDB replica set. The job keeps its connection string and its TLS (docs/clusters.md):
#   fencegate hold --lock etcd://127.0.0.1:2379/nightly --claim tcp://127.0.0.1:7002/mongodb \
#       --catch '*:27017=tcp://127.0.0.1:7002/mongodb' --direct none -- ./nightly.sh
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: mongodb
    protocol: tcp
    bind: "${GATE_BIND:-127.0.0.1:7002}"
    upstream:
      destinations: ["${NODES_CIDR:-10.0.1.0/24}:27017"]
      # mongod finishes a write before it closes the connection. Secondaries can get the write later, so a new holder
      # must read from the primary. Set more than your longest write takes.
      settle_after: "${SETTLE_AFTER:-30s}"
    rules:
      - name: replica-set
        resource: mongodb
        token: { preface: true }
        missing: deny
        allow: { cidr: ["${JOBS_CIDR:-127.0.0.0/8}"] }
        drain_timeout: 65s              # more than twice settle_after
