# Two active gates in front of one S3 store, three members of etcd for their marks, and HAProxy, which sends requests to
# the gates in turn. Clients connect to http://127.0.0.1:8080. With Podman, write `podman-compose` for `docker compose`.
#
# This example shows what happens when one part fails. It doesn't protect against the loss of the machine, because all
# parts run on it. It has no TLS. S3_ACCESS_KEY and S3_SECRET_KEY set other keys for the store. Try:
#
#   docker compose up --build -d
#   S3='curl -sS -i --aws-sigv4 aws:amz:us-east-1:s3 --user fencegate:not-a-secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD'
#   URL=http://127.0.0.1:8080
#   $S3 -X PUT -H 'Fencing-Token: 33' $URL/orders                         # 200: creates a bucket
#   $S3 -T README.md -H 'Fencing-Token: 33' $URL/orders/1                 # 200
#   $S3 -T README.md -H 'Fencing-Token: 34' $URL/orders/1                 # 200: a new holder
#   $S3 -T README.md -H 'Fencing-Token: 33' $URL/orders/1                 # 412: the token is stale
#   docker compose kill gate-1
#   $S3 -T README.md -H 'Fencing-Token: 34' $URL/orders/1                 # 200: the holder goes on at gate-2
#   $S3 -T README.md -H 'Fencing-Token: 33' $URL/orders/1                 # 412
#   docker compose exec gate-2 fencegate fences gates -c /etc/fencegate/fencegate.yaml   # gate-1 is retired after 5 s
#   docker compose exec etcd-1 etcdctl get --prefix /fencegate/compose/
#   docker compose down -v
#
# If gate-1 was using a bucket when it was killed, a new holder of that bucket waits until 72 s after gate-1 is retired.
name: fencegate

# The members have no health check, because podman-compose runs each check in a shell, and this image has none.
# A gate waits for etcd by itself, and is ready only after it has reached etcd.
x-etcd: &etcd
  image: quay.io/coreos/etcd:v3.6.12
  restart: unless-stopped
  networks: [marks]
  stop_grace_period: 15s

x-etcd-environment: &etcd-environment
  ETCD_DATA_DIR: /data
  ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
  ETCD_INITIAL_CLUSTER_STATE: new
  ETCD_INITIAL_CLUSTER_TOKEN: fencegate
  # Removes old revisions. fencegate needs only the latest one of each key.
  ETCD_AUTO_COMPACTION_MODE: periodic
  ETCD_AUTO_COMPACTION_RETENTION: 1h

x-gate: &gate
  # The service gate-1 builds this image.
  image: fencegate:local
  pull_policy: never
  restart: unless-stopped
  networks: [front, store, marks]
  volumes: ["./config/compose/fencegate.yaml:/etc/fencegate/fencegate.yaml:ro"]
  # At each start, a gate makes a new token for its admin address. The token never leaves the container's memory.
  tmpfs: [/tmp]
  environment: { ADMIN_TOKEN_FILE: /tmp/admin-token }
  entrypoint: ["sh", "-euc"]
  command:
    - |
      umask 077
      head -c 24 /dev/urandom | base64 > /tmp/admin-token
      exec fencegate serve -c /etc/fencegate/fencegate.yaml
  depends_on:
    etcd-1: { condition: service_started }
    etcd-2: { condition: service_started }
    etcd-3: { condition: service_started }
    s3: { condition: service_healthy }
  # `up` waits for this. The image's own check doesn't ask whether the gate is ready, and Podman's build drops it.
  healthcheck:
    test: ["CMD", "fencegate", "health", "--ready", "-c", "/etc/fencegate/fencegate.yaml"]
    interval: 2s
    timeout: 6s
    retries: 30
  # Longer than drain_delay (3s) and shutdown_timeout (75s) together. If a gate is killed earlier, the stop counts as a
  # crash.
  stop_grace_period: 90s
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  etcd-1:
    <<: *etcd
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-1
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-1:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-1:2380
    volumes: ["etcd-1:/data"]

  etcd-2:
    <<: *etcd
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-2
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-2:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-2:2380
    volumes: ["etcd-2:/data"]

  etcd-3:
    <<: *etcd
    environment:
      <<: *etcd-environment
      ETCD_NAME: etcd-3
      ETCD_ADVERTISE_CLIENT_URLS: http://etcd-3:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: http://etcd-3:2380
    volumes: ["etcd-3:/data"]

  # The store: a folder that is served as S3. Only the gates can reach it, so every write goes through them.
  s3:
    image: docker.io/versity/versitygw:v1.8.0
    restart: unless-stopped
    networks: [store]
    command: ["--port", ":7070", "--health", "/health", "posix", "/data"]
    environment:
      ROOT_ACCESS_KEY: ${S3_ACCESS_KEY:-fencegate}
      ROOT_SECRET_KEY: ${S3_SECRET_KEY:-not-a-secret}
    volumes: ["objects:/data"]
    healthcheck:
      test: ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:7070/health"]
      interval: 2s
      timeout: 5s
      retries: 15

  gate-1:
    <<: *gate
    build: .

  gate-2:
    <<: *gate

  balancer:
    image: docker.io/library/haproxy:3.2.23-alpine
    restart: unless-stopped
    networks: [front]
    ports: ["127.0.0.1:8080:8080"]
    volumes: ["./config/compose/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg:ro"]
    depends_on:
      gate-1: { condition: service_healthy }
      gate-2: { condition: service_healthy }
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

networks:
  # Clients reach only the load balancer.
  front:
  # `internal`: these two networks have no connection to the outside.
  store: { internal: true }
  marks: { internal: true }

volumes:
  etcd-1:
  etcd-2:
  etcd-3:
  objects:
