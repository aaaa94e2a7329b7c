version: 1
store: { kind: file, path: "/run/data/gate/fence.marks" }   # the highest tokens: never delete or restore it
admin: { token_file: "/run/data/gate/fence.admin-token", open_reads: true }
locks:
  - { name: store-1, lock: nightly, resource: "s3/reports/own" }
listeners:
  - name: s3
    bind: "192.0.2.12:8080"
    allow: { cidr: ["192.0.2.13/32"] }
    s3: { domains: [store] }
    clients:
      - name: job
        s3: { access_key_file: "/run/data/gate/fence.s3-job-access-key", secret_key_file: "/run/data/gate/fence.s3-job-secret-key" }
    upstream:
      url: "http://store:9000"
      credentials:
        s3:
          region: us-east-1
          host: "store:9000"
          access_key_file: "/run/data/gate/fence.s3-access-key"
          secret_key_file: "/run/data/gate/fence.s3-secret-key"
    rules:
      - { name: job, match: { path: "/reports/own/{*key}" }, resource: "s3/reports/own", token: { header: Fencing-Token } }
