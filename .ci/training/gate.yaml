# The gates of the training. run.py sets the variables, and adds `store`.
admin: { bind: "127.0.0.1:${ADMIN}" }
log: { level: info }
drain_delay: 0s
locks:
  - { name: tables, lock: "tables/{table}", resource: "table/{table}" }

listeners:
  - name: files
    bind: "127.0.0.1:${HTTP}"
    upstream: &files { url: "http://127.0.0.1:${NGINX}", settle_after: 3s }
    rules: &file_rules
      - { name: archive, match: { path: "/archive/{*rest}" }, action: deny }
      - name: reports
        match: { path: "/teams/{team}/reports/{*rest}" }
        resource: "team/{team}"
        token: { header: Fencing-Token }
      - { name: notes, match: { path: "/notes/{id}" }, resource: "note/{id}", token: { header: Fencing-Token } }
      - name: parcel
        match: { path: "/parcels/{parcel:int}" }
        resource: &parcel "parcel/{parcel}"
        token: { header: Fencing-Token }
      - name: tours
        match: { path: "/tours/{_driver}" }
        captures: { parcel: { json: "$.tour.stops[*].parcel", type: int } }
        resource: *parcel
        token: { header: Fencing-Token }
      - name: scans
        match: { path: "/scans/{_driver}" }
        captures: { parcel: { form: parcel, type: int } }
        resource: *parcel
        token: { header: Fencing-Token }
      - name: customs
        match: { path: "/customs/{_driver}" }
        captures: { parcel: { xml: "//Parcel/@number", type: int } }
        resource: *parcel
        token: { header: Fencing-Token }

  - name: files-tls
    bind: "127.0.0.1:${HTTPS}"
    tls: { cert_file: ../cert.pem, key_file: ../key.pem }
    upstream: *files
    rules: *file_rules

  - name: lake
    bind: "127.0.0.1:${S3}"
    upstream: *files
    s3: { domains: [s3.test] }
    clients: [{ name: job, s3: { access_key_file: ../secret, secret_key_file: ../secret } }]
    rules:
      - name: tables
        match: { path: "/warehouse/{table}/{*key}" }
        resource: "table/{table}"
        token: { header: Fencing-Token }

  - name: cache
    bind: "127.0.0.1:${REDIS}"
    protocol: redis
    upstream: { url: "tcp://127.0.0.1:${REDIS_SERVER}", settle_after: 3s }
    rules:
      - { name: carts, match: { keys: "cart:{user}:*" }, resource: "cart/{user}", token: { connection: true } }
      - { name: visits, match: { keys: "visit.{id}" }, resource: "visit/{id}", token: { connection: true } }
      - { name: queues, match: { keys: "queue-*" }, resource: queues, token: { connection: true }, missing: pass }

  - name: invoices
    bind: "127.0.0.1:${REDIS_TRANSACTIONS}"
    protocol: redis
    upstream: { url: "tcp://127.0.0.1:${REDIS_SERVER}", settle_after: 3s }
    rules:
      - name: invoices
        scope: transaction
        forget_after: 1h
        match: { keys: "invoice:{id}:*" }
        resource: "invoice/{id}"
        token: { connection: true }

  - name: postgres
    bind: "127.0.0.1:${POSTGRES}"
    protocol: postgres
    upstream: { url: "tcp://127.0.0.1:${POSTGRES_SERVER}", settle_after: 3s }
    rules:
      - name: pool
        match: { user: pool }
        scope: transaction
        resource: { startup_option: fencegate.resource }
        token: { startup_option: fencegate.token }
      - { name: job, match: { user: job }, resource: "pg/{database}", token: { startup_option: fencegate.token } }

  - name: mysql
    bind: "127.0.0.1:${MYSQL}"
    protocol: mysql
    upstream: { url: "tcp://127.0.0.1:${MYSQL_SERVER}", settle_after: 3s }
    rules:
      - name: pool
        match: { user: pool }
        scope: transaction
        resource: { connection_attribute: fencing_resource }
        token: { connection_attribute: fencing_token }
      - name: job
        match: { user: job }
        resource: "mysql/{database}"
        token: { connection_attribute: program_name, pattern: 'token=(\d+)' }

  - name: streams
    bind: "127.0.0.1:${TCP}"
    protocol: tcp
    upstream: { url: "tcp://127.0.0.1:${REDIS_SERVER}", settle_after: 3s }
    rules:
      - { name: streams, resource: { preface: true }, token: { preface: true } }
