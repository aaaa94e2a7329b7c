# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of a Kafka cluster. Brokers and clients keep their addresses. docs/clusters.md explains how.
#
#   fencegate hold --lock etcd://127.0.0.1:2379/nightly --claim tcp://127.0.0.1:7002/events \
#       --catch '*:9092=tcp://127.0.0.1:7002/events' --direct none -- ./nightly.sh
store: { kind: file, path: ./fencegate-data }

listeners:
  # The gate sees no topics. Jobs with another lock need another listener and resource.
  - name: kafka
    protocol: tcp
    bind: "${GATE_BIND:-127.0.0.1:7002}"
    upstream:
      # The bootstrap servers, and each address that the brokers advertise to clients.
      destinations: ["${NODES_CIDR:-10.0.1.0/24}:9092"]
      # When a broker closes a connection, its records are in the log. But readers see them only after replication.
      # `settled` saves the wait below. It is enough if a holder never reads what the holder before it has written.
      after_close: in_doubt
      # A slow follower can hide records for 1.5 times replica.lag.time.max.ms. With --claim, hold waits this long
      # before it starts the next job. Without it, the job's client may give up.
      settle_after: "${SETTLE_AFTER:-45s}"
    rules:
      - name: cluster
        resource: events
        token: { preface: true }
        missing: deny
        allow: { cidr: ["${JOBS_CIDR:-127.0.0.0/8}"] }
        drain_timeout: 100s             # more than twice settle_after
