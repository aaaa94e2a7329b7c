# An election with two levels, as in Kafka: the cluster elects a controller, and the controller names a leader for each
# partition. Each write to a partition carries both epochs.
#
# A new controller shuts out all leaders that the old controller named. A new leader shuts out the old leader of its own
# partition. If one of the two epochs is stale, the write is refused and raises no mark.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: log-segments
    bind: "127.0.0.1:8080"
    upstream:
      url: "${SEGMENTS_URL:-http://127.0.0.1:9000}"
      settle_after: 60s

    rules:
      # The controller's own writes carry only its epoch.
      - name: cluster
        match: { path: "/cluster/{*rest}" }
        resource: "controller"
        token: { header: Controller-Epoch }

      - name: partition
        match: { path: "/topics/{topic}/{partition:int}/{*segment}" }
        fences:
          - { resource: "controller", token: { header: Controller-Epoch } }
          - { resource: "partition/{topic}/{partition}", token: { header: Leader-Epoch } }
