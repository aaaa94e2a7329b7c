# Going live, step 3 of 3: fencegate refuses writes without a token, and writes that no rule matches.
#
# Now close the direct way to the store. fencegate can't stop a write that doesn't go through it.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: files
    bind: "127.0.0.1:8080"
    upstream:
      url: "${STORE_URL:-http://127.0.0.1:9000}"
      settle_after: 60s

    unmatched: { reads: pass, writes: deny }

    rules:
      - name: share
        match: { path: "/{share}/{*rest}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }
        missing: deny

      # The share's own folder belongs to the same resource, because a DELETE of it removes all its files.
      - name: whole-share
        match: { path: "/{share}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }
        missing: deny
