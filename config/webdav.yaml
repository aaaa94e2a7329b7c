# fencegate in front of a WebDAV server. Each share (top-level folder) is one resource.
#
# LOCK is a write for fencegate, so it needs a token too. docs/protocols.md shows how clients send a token.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: files
    bind: "127.0.0.1:8080"
    upstream:
      url: "${DAV_URL:-http://127.0.0.1:9000}"
      settle_after: 60s
      # commit_point: first_byte        # set this if the server keeps half an upload, as `rclone serve webdav` does

    rules:
      # A MOVE writes at two places, and its token must be good for both. The Destination must be on the same host and
      # match the same path, or the request is refused.
      - name: move
        match: { path: "/{share}/{*rest}", methods: [MOVE] }
        fences:
          - { resource: "share/{share}", token: { header: Fencing-Token } }
          - { resource: "share/{share}", path_from: { header: Destination }, token: { header: Fencing-Token } }
        # fold_case: true               # set this in all three rules if the server ignores case (Windows, macOS)

      # A COPY writes only at its Destination.
      - name: copy
        match: { path: "/{share}/{*rest}", methods: [COPY] }
        fences:
          - { resource: "share/{share}", path_from: { header: Destination }, token: { header: Fencing-Token } }

      # All other writes: PUT, DELETE, MKCOL, PROPPATCH, LOCK, UNLOCK. No rule matches a share itself, so clients can't
      # create or delete one.
      - name: share
        match: { path: "/{share}/{*rest}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }
