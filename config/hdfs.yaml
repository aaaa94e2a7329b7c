# yaml-language-server: $schema=./fencegate.schema.json
# fencegate in front of HDFS, for Hadoop's own protocol and for WebHDFS. The whole cluster is one resource.
# Tested with Hadoop 3.5.0, without Kerberos and TLS. The job keeps its addresses:
#
#   fencegate hold --lock etcd://127.0.0.1:2379/nightly --claim tcp://127.0.0.1:7002/hdfs \
#     --catch '*:8020,*:9870,*:9866,*:9867,*:9864=tcp://127.0.0.1:7002/hdfs' --direct none -- ./nightly.sh
#
# A file that an older holder was writing stays open, and its length is not final. Call recoverLease, and wait until
# the file is closed, before you read it or append to it. A WebHDFS upload that is cut keeps its first part.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: hdfs
    protocol: tcp
    bind: "${GATE_BIND:-127.0.0.1:7002}"
    upstream:
      # Compare these ports with your hdfs-site.xml. A port that --catch lacks is not fenced.
      destinations:
        - "${NODES_CIDR:-10.0.1.0/24}:8020"   # NameNodes: RPC
        - "${NODES_CIDR:-10.0.1.0/24}:9870"   # NameNodes: WebHDFS. With HTTPS, 9871
        - "${NODES_CIDR:-10.0.1.0/24}:9866"   # DataNodes: data transfer
        - "${NODES_CIDR:-10.0.1.0/24}:9867"   # DataNodes: RPC, for the length of an open file
        - "${NODES_CIDR:-10.0.1.0/24}:9864"   # DataNodes: WebHDFS. With HTTPS, 9865
      # A node goes on with a write after it has closed the connection.
      after_close: in_doubt
      # Set more than the longest pause of a node, and more than a failover takes.
      settle_after: "${SETTLE_AFTER:-30s}"
    rules:
      - name: cluster
        resource: hdfs
        token: { preface: true }
        missing: deny
        allow: { cidr: ["${JOBS_CIDR:-127.0.0.0/8}"] }
        drain_timeout: 70s                    # more than twice settle_after
