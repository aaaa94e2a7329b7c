# Going live, step 2 of 3: fencegate compares tokens. A share accepts writes without a token until it has seen its first
# token. From then on it refuses them (428). So the teams can move one by one.
#
# docs/going-live.md explains the steps, and says when to go on to adoption-3-deny.yaml.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: files
    bind: "127.0.0.1:8080"
    upstream:
      url: "${STORE_URL:-http://127.0.0.1:9000}"
      settle_after: 60s

    unmatched: { reads: pass, writes: pass }

    rules:
      - name: share
        match: { path: "/{share}/{*rest}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }
        missing: pass_until_fenced

      # The share's own folder belongs to the same resource, because a DELETE of it removes all its files.
      - name: whole-share
        match: { path: "/{share}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }
        missing: pass_until_fenced

      # These requests would change all shares at once.
      - name: root
        match: { path: "/", methods: [DELETE, MOVE, COPY] }
        action: deny
