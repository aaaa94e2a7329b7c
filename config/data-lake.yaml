# One bucket with many tables, and one lock for each table. docs/data-lake.md explains it.
#
#   fencegate hold --lock etcd://127.0.0.1:2379/tables/report --via AWS_ENDPOINT_URL_S3=http://127.0.0.1:8080 -- ./report.sh
#
# DuckDB, mc, restic and some set-ups of other tools ignore this variable. That page has their settings.
store: { kind: file, path: ./fencegate-data }

# A job may read every table. It may write only those whose lock it holds.
locks:
  - { name: tables, lock: "tables/{table}", resource: "table/{table}" }

listeners:
  - name: lake
    bind: "127.0.0.1:8080"
    s3: { domains: [s3.example.com] }   # the host names under which clients reach the store
    upstream:
      url: "${S3_URL:-http://127.0.0.1:9000}"
      settle_after: 60s                 # at least the store's longest request, often a CompleteMultipartUpload
    rules:
      - name: table
        match: { path: "/lake/{table}/{*key}" }
        resource: "table/{table}"
        token: { header: Fencing-Token }
