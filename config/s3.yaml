# fencegate in front of an S3 store (MinIO, Ceph, Garage). Each bucket is one resource.
#
# Signed requests stay valid, because fencegate forwards them unchanged. docs/clients.md shows how clients send a token.
#
# These rules read the bucket from the path. If the store also accepts the bucket in the host name
# (BUCKET.s3.example.com), a stale holder gets past them: they take the first part of the object's key for the bucket.
# Turn this off in the store (MinIO: don't set MINIO_DOMAIN), or use the rule at the end of this file.
version: 1
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: s3
    bind: "127.0.0.1:8080"
    # Object keys may contain // and %2F. This is safe here, because no resource is named after an object key.
    paths: lenient
    # Refusals are XML that S3 clients understand. Its codes tell them when it is useless to try again.
    errors: s3
    upstream:
      url: "${S3_URL:-http://127.0.0.1:9000}"
      response_timeout: 60s
      settle_after: 60s                 # at least the store's longest request, often a CompleteMultipartUpload

    rules:
      # DeleteObjects names its keys in the body, and fencegate doesn't read bodies. If you need DeleteObjects, you can
      # remove this rule here: the next rule then fences it by its bucket. If your resources are smaller than a bucket,
      # keep the rule.
      - name: bulk-delete
        match: { path: "/{bucket}", methods: [POST], query: { delete: "" } }
        action: deny

      # Requests to the bucket itself: its creation, its policy, form uploads. A listing with a token waits for older
      # writes, so that a new holder sees the final list.
      - name: bucket
        match: { path: "/{bucket}" }
        resource: "bucket/{bucket}"
        token: &token { header: Fencing-Token }
        # For a client that can only set its User-Agent:
        #   token: { header: User-Agent, pattern: 'app/fencing-token\.(\d+)' }

      # Requests to objects: PUT, DELETE and all requests of a multipart upload. A copy only reads its source.
      - name: object
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: *token

      # If the host name contains the bucket (BUCKET.s3.example.com), use one rule instead of the last two. Writes to
      # other host names are then refused:
      #   match: { host: "*.s3.example.com" }
      #   resource: "bucket/{host}"
