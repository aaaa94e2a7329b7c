# fencegate in front of WebHDFS. Each top-level folder of HDFS is one resource. Tried with Hadoop 3.4.1.
#
# The upstream is HttpFS. For a NameNode, use hdfs.yaml: a NameNode redirects uploads to the DataNodes, past this
# listener. Clients must write `op` in capital letters, as Hadoop's own do.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: hdfs
    bind: "127.0.0.1:8080"
    upstream:
      url: "${WEBHDFS_URL:-http://127.0.0.1:14000}"
      settle_after: 60s

    rules:
      # /.reserved/raw/reports/a and /.reserved/.inodes/16390 are other names for /reports/a, and so is a link.
      - { name: reserved, match: { path: "/webhdfs/v1/.reserved/{*rest}" }, action: deny }
      - { name: links, match: { query: { op: CREATESYMLINK } }, action: deny }
      # The answer would have a DataNode's address in its body.
      - { name: datanode, match: { query: { noredirect: "true" } }, action: deny }

      # A rename writes at two places, and its token must be good for both. The rule sees destination=/reports/a as
      # /webhdfs/v1/reports/a. A token raises both marks, so give each lock its own staging folder.
      - name: rename
        match: { path: "/webhdfs/v1/{folder}/{*rest}", query: { op: RENAME } }
        fences:
          - { resource: "folder/{folder}", token: { header: Fencing-Token } }
          - { resource: "folder/{folder}", path_from: { query: destination }, token: { header: Fencing-Token } }

      # All other writes. HDFS takes the sources of a CONCAT only from the folder of its target. No rule matches a
      # top-level folder itself, so clients can't delete or rename one.
      - name: folder
        match: { path: "/webhdfs/v1/{folder}/{*rest}" }
        resource: "folder/{folder}"
        token: { header: Fencing-Token }
