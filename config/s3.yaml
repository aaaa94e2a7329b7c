# fencegate in front of an S3 store (MinIO, Ceph, Garage). Each bucket is one resource. For a fence for each folder of
# a bucket, see data-lake.yaml.
#
# Signed requests stay valid, because fencegate forwards them unchanged. docs/protocols.md shows how clients send a token.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: s3
    bind: "127.0.0.1:8080"
    # The host names under which clients reach the store. The rules see BUCKET.s3.example.com/KEY as /BUCKET/KEY.
    # Other names are refused, except IP addresses and localhost.
    s3: { domains: [s3.example.com] }
    upstream:
      url: "${S3_URL:-http://127.0.0.1:9000}"
      settle_after: 60s                 # at least the store's longest request, often a CompleteMultipartUpload

    rules:
      # Requests to the bucket itself: its creation, its policy, form uploads. A listing with a token waits for older
      # writes, so that a new holder sees the final list.
      - name: bucket
        match: { path: "/{bucket}" }
        resource: "bucket/{bucket}"
        token: &token { header: Fencing-Token }
        # For a client that can only set its User-Agent:
        #   token: { header: User-Agent, pattern: 'app/fencing-token\.(\d+)' }

      # Requests to objects: PUT, DELETE, all requests of a multipart upload, and each key of a DeleteObjects.
      - name: object
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: *token
