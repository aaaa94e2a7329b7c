# Going live, step 1 of 3: fencegate only observes. `fencegate traffic` shows what it would refuse.
#
# docs/going-live.md explains the steps. The next one is adoption-2-pass-until-fenced.yaml.
store: { kind: file, path: ./fencegate-data }

listeners:
  - name: files
    bind: "127.0.0.1:8080"
    upstream:
      url: "${STORE_URL:-http://127.0.0.1:9000}"
      settle_after: 60s

    mode: observe
    unmatched: { reads: pass, writes: pass }

    rules:
      - name: share
        match: { path: "/{share}/{*rest}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }

      # The share's own folder belongs to the same resource, because a DELETE of it removes all its files.
      - name: whole-share
        match: { path: "/{share}" }
        resource: "share/{share}"
        token: { header: Fencing-Token }

      # These requests would change all shares at once.
      - name: root
        match: { path: "/", methods: [DELETE, MOVE, COPY] }
        action: deny
