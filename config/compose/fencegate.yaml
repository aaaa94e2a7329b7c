# Both gates of docker-compose.yml use this file. The defaults are names of Docker services. To use the file without
# Docker, set the variables to your own addresses.

store:
  kind: etcd
  # Both gates take requests. If one fails, present holders go on at the other.
  active: all
  endpoints:
    - "${ETCD_1:-http://etcd-1:2379}"
    - "${ETCD_2:-http://etcd-2:2379}"
    - "${ETCD_3:-http://etcd-3:2379}"
  prefix: /fencegate/compose/
  # A gate that can't reach etcd stops writing after this time.
  owner_ttl: 10s

# A gate that stops takes requests for this long. HAProxy needs about a second to see that the gate isn't ready.
drain_delay: 3s

# HAProxy asks /readyz, which needs no token. All other requests need one. The containers don't use TLS with each other,
# so send the token only inside a gate's container, with `docker compose exec`.
admin:
  bind: "${ADMIN_BIND:-0.0.0.0:9901}"
  token_file: "${ADMIN_TOKEN_FILE:-/var/lib/fencegate/admin-token}"

log: { format: json, level: info }

listeners:
  - name: s3
    bind: "${GATE_BIND:-0.0.0.0:8080}"
    # This example checks no login, so each container that reaches a gate can raise marks. For real use, add `clients`.
    allow: { cidr: [10.0.0.0/8, 172.16.0.0/12, 192.168.0.0/16, 127.0.0.0/8] }
    # IP addresses and localhost always work. Add each other name by which clients reach the gates.
    s3: { domains: [balancer] }
    upstream:
      url: "${S3_URL:-http://s3:7070}"
      # At least the longest time that the store works on one request. After a gate fails, new holders of the
      # resources that it used wait for owner_ttl and then this long.
      settle_after: 60s
    rules:
      - name: bucket
        match: { path: "/{bucket}" }
        resource: "bucket/{bucket}"
        token: &token { header: Fencing-Token }
        # Longer than the wait after a gate's failure, so that a new holder gets no 503.
        drain_timeout: 85s
      - name: object
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: *token
        drain_timeout: 85s
