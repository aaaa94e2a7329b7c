# fencegate in front of a document store with an HTTP API, such as CouchDB. Each database is one resource.
#
# In Elasticsearch and OpenSearch, one path can mean several indices: `/a,b`, `/logs-*`, or an alias. Use one resource
# for the whole cluster there: `resource: "cluster"` in every rule.
store: { kind: file, path: ./fencegate-data }

# If your jobs have different locks, say which one guards a database. Otherwise one job's read shuts out another.
#locks: [{ name: jobs, lock: "jobs/{database}", resource: "database/{database}" }]

listeners:
  - name: documents
    bind: "127.0.0.1:8080"
    upstream:
      url: "${DOCUMENTS_URL:-http://127.0.0.1:5984}"
      settle_after: 60s

    # Keep `writes: deny`. No rule matches POST /_replicate, for example, which can write to any database.
    unmatched: { reads: pass, writes: deny }

    rules:
      # A document in _replicator starts a replication. The store then writes to other databases by itself, and
      # fencegate doesn't see these writes.
      - name: replicator
        match: { path: "/_replicator/{*rest}" }
        action: deny

      # Below /_node, an administrator can change every database. The last rule would take _node for a database's name.
      - name: node
        match: { path: "/_node/{*rest}" }
        action: deny

      # Login and logout change no database, so they need no fence.
      - name: session
        match: { path: "/_session", methods: [POST, DELETE] }
        action: pass

      # A feed can go on for ever, so no holder must wait for it. A holder that writes back what it reads there must first
      # shut out older ones, as `hold --claim` does.
      - name: feed
        match: { path: "/{database}/_changes", methods: [POST] }
        action: pass

      # A query is a POST, so fencegate counts it as a write. It passes without a token. With a token it waits for older
      # writes, so that a new holder reads final data.
      - name: query
        match: { path: "/{database}/_find", methods: [POST] }
        resource: "database/{database}"
        token: &token { header: [Fencing-Token, X-Lock-Epoch] }     # a request has one of the two
        missing: pass

      # Creates and deletes a database. For POST /DATABASE, add a rule with that database's own name in its path: here it
      # would also match /_replicate.
      - name: database
        match: { path: "/{database}", methods: [PUT, DELETE] }
        resource: "database/{database}"
        token: *token

      # Documents, attachments, design documents, and /{database}/_bulk_docs, which changes only this database.
      - name: document
        match: { path: "/{database}/{*document}" }
        resource: "database/{database}"
        token: *token
